//! Tracks which Service owns each UDP frontend, and which frontends may have stale conntrack entries after a change. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use service_api::address::Family;

use super::{FrontendAddress, UdpFrontends, frontends};
use crate::{
    config::Mode,
    endpoint::{EndpointAddress, Protocol, ServiceKey},
    plan::outcome_from_outside,
    rank::Rank,
    track::{ServiceInfo, Slices},
};

/// The Services that claim one frontend, each with its serving endpoints. A Service claims a frontend by listing its address and port.
///
/// The first entry owns the frontend. The order is the same as in the packet rules.
type Claims = BTreeMap<(Rank, ServiceKey), BTreeSet<EndpointAddress>>;

/// Returns the rank of a Service's claim to one of its frontends.
fn rank(mode: Mode, frontend: FrontendAddress, service: &ServiceInfo, slices: Option<&Slices>) -> Rank {
    let mut udp_ports = service.ports.iter().filter(|port| port.protocol == Protocol::Udp);
    let (port, family) = match frontend {
        FrontendAddress::Address(ip, number) => (udp_ports.find(|port| port.port == number), Family::of(ip)),
        FrontendAddress::NodePort(family, number) => {
            (udp_ports.find(|port| port.node_port == Some(number)), family)
        }
    };
    Rank {
        is_external: !matches!(frontend, FrontendAddress::Address(ip, _) if service.cluster_ips.contains(&ip)),
        outcome: port.map_or_default(|port| outcome_from_outside(mode, service, slices, port, family)),
        created: service.created,
    }
}

/// The frontends and endpoints of all UDP Services.
#[derive(Debug, Default)]
pub struct UdpServices {
    mode: Mode,
    by_service: HashMap<ServiceKey, Vec<FrontendAddress>>,
    by_port: HashMap<u16, BTreeMap<FrontendAddress, Claims>>,
    suspects: BTreeSet<FrontendAddress>,
}

impl UdpServices {
    /// Creates an empty set for a proxy in this mode.
    pub fn in_mode(mode: Mode) -> Self {
        Self { mode, ..Self::default() }
    }

    /// Records the current state of a Service.
    ///
    /// A frontend becomes suspect, meaning that it may have stale entries, if it loses an endpoint or disappears. It also becomes suspect
    /// when it gets its first endpoints, because earlier flows have entries without NAT.
    pub fn update(&mut self, key: &ServiceKey, service: Option<&ServiceInfo>, slices: Option<&Slices>) {
        let mode = self.mode;
        let new_frontends = service.map_or_default(|service| frontends(mode, service, slices));
        self.claim(key, new_frontends, |frontend| {
            service.map_or_default(|service| rank(mode, frontend, service, slices))
        });
    }

    pub(super) fn claim(
        &mut self,
        key: &ServiceKey,
        new_frontends: UdpFrontends,
        rank: impl Fn(FrontendAddress) -> Rank,
    ) {
        let old = self.by_service.remove(key).unwrap_or_default();
        let before: BTreeMap<_, _> = old
            .iter()
            .chain(new_frontends.keys())
            .map(|frontend| (*frontend, self.serving_endpoints(*frontend).cloned()))
            .collect();
        for frontend in old {
            self.release(key, frontend);
        }
        for (frontend, endpoints) in new_frontends {
            self.by_service.entry(key.clone()).or_default().push(frontend);
            let claims = self.by_port.entry(frontend.port()).or_default().entry(frontend).or_default();
            claims.insert((rank(frontend), key.clone()), endpoints);
        }
        for (frontend, before) in before {
            let before = before.unwrap_or_default();
            let is_suspect = self.serving_endpoints(frontend).is_none_or(|after| {
                if before.is_empty() { !after.is_empty() } else { !before.is_subset(after) }
            });
            self.suspects.extend(is_suspect.then_some(frontend));
        }
    }

    fn release(&mut self, key: &ServiceKey, frontend: FrontendAddress) {
        let Some(frontends_on_port) = self.by_port.get_mut(&frontend.port()) else { return };
        let claims = frontends_on_port.entry(frontend).or_default();
        claims.retain(|(_, claimant), _| claimant != key);
        if claims.is_empty() {
            frontends_on_port.remove(&frontend);
        }
        if frontends_on_port.is_empty() {
            self.by_port.remove(&frontend.port());
        }
    }

    fn serving_endpoints(&self, frontend: FrontendAddress) -> Option<&BTreeSet<EndpointAddress>> {
        self.by_port.get(&frontend.port())?.get(&frontend)?.values().next()
    }

    /// Marks frontends as suspect, even if no Service claims them.
    pub(crate) fn mark_possibly_stale(&mut self, frontends: impl IntoIterator<Item = FrontendAddress>) {
        self.suspects.extend(frontends);
    }

    pub(crate) fn mark_all_possibly_stale(&mut self) {
        self.suspects.extend(self.by_port.values().flat_map(BTreeMap::keys));
    }

    /// Returns the suspect frontends, each with the serving endpoints of its owner. Afterwards, no frontend is suspect.
    pub fn take_stale(&mut self) -> UdpFrontends {
        let mut stale = UdpFrontends::new();
        for frontend in std::mem::take(&mut self.suspects) {
            stale.insert(frontend, self.serving_endpoints(frontend).cloned().unwrap_or_default());
            // An external IP can be the node's address. Flows to that external IP must not be mistaken for flows to the node port.
            if let FrontendAddress::NodePort(_, port) = frontend {
                let others = self.by_port.get(&port).into_iter().flat_map(BTreeMap::keys);
                for &other in others.filter(|other| matches!(other, FrontendAddress::Address(..))) {
                    let served = self.serving_endpoints(other).filter(|endpoints| !endpoints.is_empty());
                    stale.extend(served.map(|endpoints| (other, endpoints.clone())));
                }
            }
        }
        stale
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value, json};

    use super::*;
    use crate::track::{Cluster, WatchEvent};

    /// Records the Service `name` with the creation year 2000 + `n`, the cluster IP `10.96.0.n` and the external IP 10.96.0.9. Each `x` in
    /// `endpoints` becomes the endpoint `10.1.0.x:53`.
    fn record_service(udp: &mut UdpServices, name: &str, n: u8, port: &Value, endpoints: &[u8]) {
        let metadata = json!({"namespace": "demo", "name": name, "creationTimestamp": format!("20{n:02}-01-01T00:00:00Z"),
            "labels": {"kubernetes.io/service-name": name}});
        let service = json!({"metadata": metadata,
            "spec": {"clusterIPs": [format!("10.96.0.{n}")], "externalIPs": ["10.96.0.9"], "ports": [port]}});
        let endpoints: Vec<_> =
            endpoints.iter().map(|x| json!({"addresses": [format!("10.1.0.{x}")]})).collect();
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints,
            "ports": [{"port": 53, "protocol": "UDP"}]});
        let (mut cluster, key) = (Cluster::new("one"), ServiceKey::new("demo", name));
        cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
        cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()));
        udp.update(&key, cluster.service(&key), cluster.slices(&key));
    }

    /// Returns the number of serving endpoints of the frontend `10.96.0.9:port`, or `None` if the frontend is not suspect.
    fn suspect_endpoint_count(udp: &mut UdpServices, port: u16) -> Option<usize> {
        udp.take_stale().get(&FrontendAddress::Address([10, 96, 0, 9].into(), port)).map(BTreeSet::len)
    }

    #[test]
    fn a_frontend_is_suspect_only_after_losing_an_endpoint_or_gaining_its_first() {
        let (mut udp, port) = (UdpServices::default(), json!({"port": 53, "protocol": "UDP"}));
        for (endpoints, suspect) in [(&[][..], None), (&[1], Some(1)), (&[1, 2, 3], None), (&[2, 3], Some(2))]
        {
            record_service(&mut udp, "dns", 1, &port, endpoints);
            assert_eq!(suspect_endpoint_count(&mut udp, 53), suspect, "{endpoints:?}");
        }
        udp.update(&ServiceKey::new("demo", "dns"), None, None);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), Some(0));
        assert!(udp.by_port.is_empty() && udp.by_service.is_empty());
    }

    #[rstest]
    #[case::external(Mode::Ipvs, "externalTrafficPolicy", &["10.96.0.9", "node port"])]
    #[case::internal(Mode::Ipvs, "internalTrafficPolicy", &["10.96.0.1"])]
    #[case::other_mode(Mode::Iptables, "externalTrafficPolicy", &[])]
    fn flows_return_to_a_new_local_endpoint_in_mode_ipvs(
        #[case] mode: Mode,
        #[case] policy: &str,
        #[case] expected: &[&str],
    ) {
        let metadata =
            json!({"namespace": "demo", "name": "dns", "labels": {"kubernetes.io/service-name": "dns"}});
        let service = json!({"metadata": metadata, "spec": {"type": "NodePort", "clusterIPs": ["10.96.0.1"], policy: "Local",
            "externalIPs": ["10.96.0.9"], "ports": [{"port": 53, "nodePort": 30053, "protocol": "UDP"}]}});
        let (mut cluster, key) = (Cluster::new("one"), ServiceKey::new("demo", "dns"));
        cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
        let mut udp = UdpServices::in_mode(mode);
        let mut stale_with = |endpoints: Value| {
            let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints,
                "ports": [{"port": 53, "protocol": "UDP"}]});
            cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()));
            udp.update(&key, cluster.service(&key), cluster.slices(&key));
            udp.take_stale()
        };
        let remote = json!({"addresses": ["10.1.0.2"], "nodeName": "two"});
        assert!(stale_with(json!([remote])).values().all(|endpoints| endpoints.len() == 1));

        let stale = stale_with(json!([remote, {"addresses": ["10.1.0.1"], "nodeName": "one"}]));

        let name = |frontend: &FrontendAddress| match frontend {
            FrontendAddress::Address(ip, _) => ip.to_string(),
            FrontendAddress::NodePort(..) => "node port".to_owned(),
        };
        assert_eq!(stale.keys().map(name).collect::<Vec<_>>(), expected);
        assert!(stale.values().flatten().all(|endpoint| endpoint.to_string() == "10.1.0.1:53"), "{stale:?}");
    }

    #[test]
    fn a_shared_frontend_has_only_the_endpoints_of_the_service_that_owns_it() {
        let (mut udp, port) = (UdpServices::default(), json!({"port": 53, "protocol": "UDP"}));
        record_service(&mut udp, "a-young", 2, &port, &[1]);
        record_service(&mut udp, "old", 1, &port, &[1, 2]);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), Some(2));
        udp.update(&ServiceKey::new("demo", "a-young"), None, None);
        record_service(&mut udp, "b-young", 3, &port, &[7]);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), None);
        // The younger Service owns the frontend while the older one has no endpoints.
        record_service(&mut udp, "old", 1, &port, &[]);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), Some(1));
        record_service(&mut udp, "old", 1, &port, &[1, 2]);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), Some(2));
        udp.update(&ServiceKey::new("demo", "old"), None, None);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), Some(1));
        record_service(&mut udp, "cluster-ip", 9, &port, &[1, 2, 3]);
        assert_eq!(suspect_endpoint_count(&mut udp, 53), Some(3));
    }

    #[test]
    fn flows_to_an_external_ip_are_not_mistaken_for_flows_to_a_node_port() {
        let mut udp = UdpServices::default();
        record_service(&mut udp, "address", 1, &json!({"port": 30053, "protocol": "UDP"}), &[1, 2]);
        udp.take_stale();
        record_service(
            &mut udp,
            "node-port",
            2,
            &json!({"port": 53, "nodePort": 30053, "protocol": "UDP"}),
            &[7],
        );
        assert_eq!(suspect_endpoint_count(&mut udp, 30053), Some(2));
    }
}
