//! Decides which Service gets the traffic if several Services claim the same address and port.

use std::collections::HashMap;

use service_api::address::Family;

use super::{from_outside, outcome_from_outside};
use crate::{
    endpoint::ServiceKey,
    nft::model::Key,
    rank::{Outcome, Rank},
    track::Cluster,
};

/// The owner of each frontend, for back ends that render the whole cluster in each sync. The owner is the Service that has the address as
/// its cluster IP, or else the oldest of the Services that can answer on this node.
///
/// The nftables [`Table`](crate::nft::diff::Table) applies the same order incrementally.
#[derive(Debug)]
pub(crate) struct Owners(HashMap<Key, (Rank, ServiceKey)>);

impl Owners {
    /// Determines the owners of all frontends of one family.
    pub(crate) fn of(cluster: &Cluster, family: Family) -> Self {
        let mut owners = HashMap::new();
        for (key, service) in cluster.services() {
            let Some(cluster_ip) = service.cluster_ip(family) else { continue };
            for port in &service.ports {
                let ips = service.external_ips.iter().chain(&service.vips).chain([&cluster_ip]);
                let addresses =
                    ips.map(|ip| (Key::AddressAndPort(*ip, port.protocol, port.port), *ip != cluster_ip));
                let node_port = port.node_port.map(|number| (Key::Port(port.protocol, number), true));
                // Most ports have only a cluster IP, which they own with or without endpoints.
                let outcome = if from_outside(service, port) {
                    outcome_from_outside(cluster.mode(), service, cluster.slices(key), port, family)
                } else {
                    Outcome::Served
                };
                for (frontend, is_external) in addresses.chain(node_port) {
                    let claim = (Rank { is_external, outcome, created: service.created }, key.clone());
                    if owners.get(&frontend).is_none_or(|owner| claim < *owner) {
                        owners.insert(frontend, claim);
                    }
                }
            }
        }
        Self(owners)
    }

    /// Whether `service` gets the traffic to `frontend`.
    pub(crate) fn owns(&self, service: &ServiceKey, frontend: Key) -> bool {
        self.0.get(&frontend).is_some_and(|(_, owner)| owner == service)
    }
}
