//! The objects that a report on ranges needs, and what is unknown about them.

use k8s_openapi::api::core::v1::Namespace;
use service_allocators::pools::values_of;
use service_allocators::port::DEFAULT_RANGE;
use service_allocators::ranges::Objects;
use service_api::crds::NodePort;

use crate::explain::pools::PoolObjects;
use crate::installed::{InstalledRange, assumed_range};

/// The objects from which a report is built.
#[derive(Debug, Default)]
pub struct Input {
    /// The Services, ranges, ServicePools, IPAddresses and Nodes.
    pub objects: Objects,
    /// The NodePorts.
    pub node_ports: Vec<NodePort>,
    /// The load balancer pools.
    pub pools: PoolObjects,
    /// The Namespaces, whose labels pools select.
    pub namespaces: Vec<Namespace>,
    /// Whether the input shows which Services exist. An empty list of Services counts.
    pub knows_services: bool,
    /// What is missing from the input, or assumed about it.
    pub notes: Vec<String>,
    /// The node port range of the installed components.
    pub installed: InstalledRange,
}

impl Input {
    /// The API server's node port range, if the user has not specified it. A note says where it comes from, unless it is the default.
    pub fn find_node_port_range(&mut self) -> service_allocators::NodePortRange {
        let in_use = self.objects.services.iter().flat_map(values_of);
        let range = self.installed.range().unwrap_or_else(|| assumed_range(in_use, &self.objects.pools));
        let is_replaced = self
            .objects
            .port_ranges
            .iter()
            .any(|object| object.metadata.name.as_deref() == Some(DEFAULT_RANGE));
        if !is_replaced && range != service_allocators::NodePortRange::default() {
            self.notes.push(match self.installed.deployment() {
                Some(name) => format!("the node port range is taken from Deployment {name}"),
                None => "the node port range is unknown, so the default is widened to the ports in use; set --service-node-port-range".to_owned(),
            });
        }
        range
    }

    /// Adds notes about missing information. `covers(group, kind)` returns whether the input shows the objects of that kind.
    #[must_use]
    pub fn finish(mut self, covers: impl Fn(&str, &str) -> bool) -> Self {
        if covers("networking.k8s.io", "IPAddress") {
            self.objects.addresses.get_or_insert_default();
        }
        self.knows_services = covers("", "Service");
        if !self.knows_services {
            self.notes.push("the input has no Services: their addresses and ports are unknown".to_owned());
        }
        if !self.objects.pools.is_empty() && !covers("", "Namespace") {
            self.notes.push("no Namespaces found: pools that select namespaces are not checked".to_owned());
        }
        let specs = self.objects.services.iter().filter_map(|service| service.spec.as_ref());
        let addresses =
            specs.filter_map(|spec| spec.cluster_ip.as_deref()).filter(|ip| !matches!(*ip, "" | "None"));
        let unreadable = addresses.filter(|ip| ip.parse::<std::net::IpAddr>().is_err()).count();
        if unreadable > 0 {
            self.knows_services = false;
            self.notes.push(format!(
                "cluster IPs are redacted or invalid ({unreadable} found): the addresses in use are unknown"
            ));
        }
        self
    }
}
