//! Reads the Services, IPAddresses and NodePorts of an API server, and finds inconsistencies between them.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::IPAddress;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt as _};
use service_allocators::Claim;
use service_api::crds::NodePort;

/// A snapshot of all objects that hold or record IP addresses and node ports.
pub(crate) struct Stored {
    pub(crate) services: Vec<Service>,
    pub(crate) addresses: Vec<IPAddress>,
    pub(crate) ports: Vec<NodePort>,
}

impl Stored {
    pub(crate) async fn read(client: &Client) -> Self {
        let all = ListParams::default();
        let services = Api::<Service>::all(client.clone()).list(&all).await.unwrap().items;
        let addresses = Api::<IPAddress>::all(client.clone()).list(&all).await.unwrap().items;
        let ports = Api::<NodePort>::all(client.clone()).list(&all).await.unwrap().items;
        Self { services, addresses, ports }
    }

    /// Returns the addresses and ports that more than one Service has.
    pub(crate) fn duplicates(&self) -> Vec<String> {
        let mut holders: BTreeMap<String, usize> = BTreeMap::new();
        for service in &self.services {
            let claim = Claim::of(service);
            let addresses = claim.addresses.iter().map(ToString::to_string);
            for value in addresses.chain(claim.ports.iter().map(|(port, _)| port.to_string())) {
                *holders.entry(value).or_default() += 1;
            }
        }
        holders.into_iter().filter(|(_, count)| *count > 1).map(|(value, _)| value).collect()
    }

    /// Returns the inconsistencies. They are meaningful only once no request is in flight.
    pub(crate) fn violations(&self) -> Vec<String> {
        let mut violations: Vec<String> =
            self.duplicates().into_iter().map(|v| format!("{v} is allocated twice")).collect();
        let mut used_by: BTreeMap<String, String> = BTreeMap::new();
        for service in &self.services {
            let (name, spec) = (service.name_any(), service.spec.as_ref().unwrap());
            let claim = Claim::of(service);
            let external = spec.type_.as_deref() == Some("ExternalName");
            if claim.addresses.is_empty() && !external && spec.cluster_ip.as_deref() != Some("None") {
                violations.push(format!("{name} has no address"));
            }
            let needs_node_ports = matches!(spec.type_.as_deref(), Some("NodePort" | "LoadBalancer"))
                && spec.allocate_load_balancer_node_ports != Some(false);
            if needs_node_ports && spec.ports.iter().flatten().any(|port| port.node_port.is_none()) {
                violations.push(format!("{name} has no port"));
            }
            let addresses = claim.addresses.iter().map(ToString::to_string);
            for value in addresses.chain(claim.ports.iter().map(|(port, _)| port.to_string())) {
                used_by.insert(value, name.clone());
            }
        }
        let addresses = self.addresses.iter().map(|a| (a.name_any(), a.spec.parent_ref.name.clone()));
        let ports = self.ports.iter().map(|p| (p.name_any(), p.spec.parent_ref.name.clone()));
        let recorded_for: BTreeMap<String, String> = addresses.chain(ports).collect();
        for (value, name) in used_by.iter().filter(|(value, name)| recorded_for.get(*value) != Some(name)) {
            violations
                .push(format!("{value} of Service {name} has no matching IPAddress or NodePort object"));
        }
        for (value, name) in recorded_for.iter().filter(|(value, name)| used_by.get(*value) != Some(name)) {
            violations.push(format!(
                "{value} has leaked: it is allocated to Service {name}, which does not use it"
            ));
        }
        violations
    }
}

/// Waits until the stored objects are consistent, and returns them.
pub(crate) async fn wait_until_consistent(client: &Client) -> Stored {
    let mut last = Vec::new();
    for _ in 0..2000 {
        let stored = Stored::read(client).await;
        last = stored.violations();
        if last.is_empty() {
            return stored;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the allocations did not become consistent: {last:#?}");
}
