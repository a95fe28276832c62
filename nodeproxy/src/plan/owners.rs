//! Decides which Service gets the traffic if several Services claim the same address and port. This module is used by back ends that render
//! the whole cluster in each sync.

use std::collections::HashMap;

use service_api::address::Family;

use crate::{endpoint::ServiceKey, nft::model::Key, track::Cluster};

/// The owner of each frontend (an address and port, or a node port). The owner is the Service that has the address as its cluster IP, or
/// else the oldest Service. So the lowest tuple `(is not a cluster IP, creation time, Service)` wins.
///
/// The nftables [`Table`](crate::nft::diff::Table) applies the same order incrementally.
#[derive(Debug)]
pub struct Owners(HashMap<Key, (bool, i64, ServiceKey)>);

impl Owners {
    /// Determines the owners of all frontends of one family.
    pub fn of(cluster: &Cluster, family: Family) -> Self {
        let mut owners = HashMap::new();
        for (key, service) in cluster.services() {
            let Some(cluster_ip) = service.cluster_ip(family) else { continue };
            for port in &service.ports {
                let ips = service.external_ips.iter().chain(&service.vips).chain([&cluster_ip]);
                let addresses =
                    ips.map(|ip| (Key::AddressAndPort(*ip, port.protocol, port.port), *ip != cluster_ip));
                let node_port = port.node_port.map(|number| (Key::Port(port.protocol, number), true));
                for (frontend, external) in addresses.chain(node_port) {
                    let claim = (external, service.created, key.clone());
                    if owners.get(&frontend).is_none_or(|owner| claim < *owner) {
                        owners.insert(frontend, claim);
                    }
                }
            }
        }
        Self(owners)
    }

    /// Whether `service` gets the traffic to `frontend`.
    pub fn owns(&self, service: &ServiceKey, frontend: Key) -> bool {
        self.0.get(&frontend).is_some_and(|(.., owner)| owner == service)
    }
}
