//! Decides which addresses must not be probed. A user who can write a slice must not be able to reach the cluster's own addresses through
//! this controller's probes.

use std::collections::HashMap;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use service_client::objects::{Lenient, PodWire, Watched};
use service_client::watch::cache::Cache;
use service_client::watch::stream::WatchEvent;

use crate::sockets::is_special;

/// Why an address is not probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The address is special, such as a loopback address, and never belongs to another host.
    #[error("is a loopback, link-local, multicast or otherwise special address")]
    Special,
    /// The administrator has not allowed the address.
    #[error("is outside --health-check-cidrs")]
    NotAllowed,
    /// The cluster itself uses the address.
    #[error("belongs to a node, a pod or a Service")]
    Internal,
}

/// Returns the reason to refuse probes of an address, if any. It does not check whether the cluster itself uses the address.
pub fn rejection(address: IpAddr, allowed: &[IpNet]) -> Option<Rejection> {
    if is_special(address) {
        return Some(Rejection::Special);
    }
    (!allowed.iter().any(|net| net.contains(&address))).then_some(Rejection::NotAllowed)
}

/// An object that has addresses inside the cluster.
pub(crate) trait HasClusterAddresses: Watched {
    /// Its addresses and CIDRs.
    fn addresses(self) -> Vec<String>;
}

impl HasClusterAddresses for Node {
    fn addresses(self) -> Vec<String> {
        let node_addresses =
            self.status.and_then(|status| status.addresses).into_iter().flatten().map(|entry| entry.address);
        node_addresses.chain(self.spec.and_then(|spec| spec.pod_cidrs).into_iter().flatten()).collect()
    }
}

impl HasClusterAddresses for PodWire {
    fn addresses(self) -> Vec<String> {
        // A finished pod keeps its addresses in its status, but no longer uses them.
        if matches!(&*self.status.phase, "Succeeded" | "Failed") {
            return Vec::new();
        }
        self.status.pod_ips.into_iter().map(|entry| entry.ip).chain([self.status.pod_ip]).collect()
    }
}

impl HasClusterAddresses for Service {
    fn addresses(self) -> Vec<String> {
        let spec = self.spec.unwrap_or_default();
        let ingress = self.status.and_then(|status| status.load_balancer?.ingress);
        let ingress = ingress.into_iter().flatten().filter_map(|entry| entry.ip);
        let listed = [spec.cluster_ips, spec.external_ips].into_iter().flatten().flatten();
        // A Service that was stored before Kubernetes supported dual stack has only `clusterIP`.
        listed.chain(spec.cluster_ip).chain(ingress).collect()
    }
}

impl HasClusterAddresses for ServiceCIDR {
    fn addresses(self) -> Vec<String> {
        self.spec.and_then(|spec| spec.cidrs).unwrap_or_default()
    }
}

/// The allowed ranges, and the parts of them that the cluster uses.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    allowed: Vec<IpNet>,
    by_kind: HashMap<&'static str, Cache<Vec<IpNet>>>,
    /// How many objects have each address or CIDR.
    internal: HashMap<IpNet, usize>,
}

impl Addresses {
    pub(crate) fn new(allowed: Vec<IpNet>) -> Self {
        Self { allowed, ..Self::default() }
    }

    pub(crate) fn allowed(&self) -> &[IpNet] {
        &self.allowed
    }

    pub(crate) fn rejection(&self, address: IpAddr) -> Option<Rejection> {
        let mut enclosing = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        rejection(address, &self.allowed)
            .or(enclosing.any(|net| self.internal.contains_key(&net)).then_some(Rejection::Internal))
    }

    /// Applies an event, and returns the addresses and CIDRs that were added or removed.
    pub(crate) fn apply<K: HasClusterAddresses>(&mut self, event: WatchEvent<Lenient<K>>) -> Vec<IpNet> {
        let cache = self.by_kind.entry(K::KIND.resource()).or_default();
        let mut changed = Vec::new();
        let is_allowed =
            |net: &IpNet| self.allowed.iter().any(|allowed| allowed.contains(net) || net.contains(allowed));
        let allowed_nets_of = |object: K| {
            let parse =
                |text: String| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
            let nets: Vec<IpNet> = object
                .addresses()
                .into_iter()
                .filter_map(parse)
                .map(|net| net.trunc())
                .filter(is_allowed)
                .collect();
            (!nets.is_empty()).then_some(nets)
        };
        for (name, old) in cache.apply(event, allowed_nets_of) {
            for net in cache.get(&name).into_iter().flatten() {
                *self.internal.entry(*net).or_default() += 1;
                changed.push(*net);
            }
            for net in old.into_iter().flatten() {
                if let Some(count) = self.internal.remove(&net).filter(|count| *count > 1) {
                    self.internal.insert(net, count - 1);
                }
                changed.push(net);
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_ip_of_a_service_from_before_dual_stack_is_internal() {
        let service = serde_json::json!({"spec": {"clusterIP": "10.96.0.5"}});
        assert_eq!(serde_json::from_value::<Service>(service).unwrap().addresses(), ["10.96.0.5"]);
    }

    #[test]
    fn special_addresses_are_refused_even_if_everything_is_allowed() {
        let everything = ["0.0.0.0/0", "::/0"].map(|net| net.parse().unwrap());
        for special in
            ["127.0.0.2", "169.254.0.9", "0.0.0.0", "224.0.0.1", "::", "::1", "fe80::1", "::ffff:192.0.2.1"]
        {
            assert_eq!(
                rejection(special.parse().unwrap(), &everything),
                Some(Rejection::Special),
                "{special}"
            );
        }
        let ordinary = "192.0.2.1".parse().unwrap();
        assert_eq!(
            [rejection(ordinary, &everything), rejection(ordinary, &[])],
            [None, Some(Rejection::NotAllowed)]
        );
    }
}
