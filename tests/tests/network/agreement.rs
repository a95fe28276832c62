//! Checks that the conntrack clean-up, the health check node port, the announcer and `explain` agree with the proxy's rules on which
//! endpoints get traffic. Each part reads the same generated objects, and packets that are traced through the rules are the reference.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, from_value, json};
use service_allocators::load_balancer::Advertisement;
use service_announcer::{EndpointState, NodeId, Scope, find_candidates, to_cached_slice};
use service_api::address::Family;
use service_client::objects::ObjectKind;
use service_findings::explain::{self, Settings, Snapshot, Subject};
use service_proxy::{
    agent::health_port,
    config::{LocalTraffic, Mode, NodeView, RuleSettings},
    conntrack::{FrontendAddress, UdpServices},
    endpoint::{EndpointAddress, Protocol, ServiceKey},
    nft::{
        model::NatOrder,
        testing::trace::{Packet, TraceResult, Tracer},
    },
    plan::RuleLayout,
    sync::PlanInputs,
    track::{Cluster, WatchEvent},
};
use service_tests::faults::seeds::quick_or_full;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const PORTS: [u16; 2] = [53, 54];
const CLUSTER_IPS: [&str; 2] = ["10.96.0.1", "fd00:96::1"];
const BALANCER_IPS: [&str; 2] = ["192.0.2.5", "2001:db8::5"];
/// The clients, each with an IPv4 and an IPv6 address.
const OUTSIDE: [&str; 2] = ["203.0.113.9", "2001:db8:9::9"];
const POD: [&str; 2] = ["10.7.9.9", "fd00:7::9:9"];
const MAX_SLICES: usize = 6;
const MAX_ENDPOINTS: usize = 3;

/// A dual-stack UDP Service with two ports, and its slices.
#[derive(Clone)]
struct Scenario {
    seed: u64,
    layout: RuleLayout,
    service: Value,
    slices: Vec<Value>,
}

fn one_of<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

fn node_object(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn key() -> ServiceKey {
    ServiceKey::new("demo", "dns")
}

/// Generates a slice with any conditions. Its ports may be absent, lack a number, or have another name or protocol than the Service's.
fn generate_slice(random: &mut StdRng, number: usize) -> Value {
    let (family, network) = one_of(random, &[("IPv4", "10.7.0."), ("IPv6", "fd00:7::")]);
    let mut ports = Vec::new();
    for name in ["p53", "p54", "other"] {
        let (protocol, port) = match random.random_range(0..10) {
            0..3 => continue,
            3 => ("TCP", Some(5353)),
            4 => ("UDP", None),
            _ => ("UDP", Some(5353)),
        };
        ports.push(json!({"name": name, "protocol": protocol, "port": port}));
    }
    let mut endpoints = Vec::new();
    for index in 0..random.random_range(1..=MAX_ENDPOINTS) {
        let [ready, serving, terminating] =
            [(); 3].map(|()| one_of(random, &[None, Some(true), Some(false)]));
        let node = NODES.get(random.random_range(0..=NODES.len()));
        endpoints.push(json!({"addresses": [format!("{network}{number}{index}")], "nodeName": node,
            "conditions": {"ready": ready, "serving": serving, "terminating": terminating}}));
    }
    let labels = json!({"kubernetes.io/service-name": "dns", "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"});
    json!({"metadata": {"namespace": "demo", "name": format!("dns-{number}"), "uid": format!("slice-{number}"), "resourceVersion": "1",
        "labels": labels}, "addressType": family, "ports": ports, "endpoints": endpoints})
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let [internal, external] = [(); 2].map(|()| one_of(random, &["Cluster", "Local", "Local"]));
        let ports = PORTS.map(|port| json!({"name": format!("p{port}"), "protocol": "UDP", "port": port}));
        let service = json!({"metadata": {"namespace": "demo", "name": "dns", "uid": "service", "resourceVersion": "1"},
            "spec": {"type": "LoadBalancer", "selector": {"app": "dns"}, "ports": ports, "healthCheckNodePort": 30100,
                "clusterIP": CLUSTER_IPS[0], "clusterIPs": CLUSTER_IPS, "ipFamilies": ["IPv4", "IPv6"],
                "internalTrafficPolicy": internal, "externalTrafficPolicy": external},
            "status": {"loadBalancer": {"ingress": BALANCER_IPS.map(|ip| json!({"ip": ip}))}}});
        let slices =
            (1..=random.random_range(1..=MAX_SLICES)).map(|number| generate_slice(random, number)).collect();
        Self { seed, service, slices, layout: one_of(random, &[RuleLayout::KubeProxy, RuleLayout::Shared]) }
    }

    fn is_local(&self, policy: &str) -> bool {
        self.service["spec"][policy] == "Local"
    }

    /// The same scenario after an endpoint was removed.
    fn without(&self, ip: IpAddr) -> Self {
        let mut after = self.clone();
        for slice in &mut after.slices {
            slice["endpoints"]
                .as_array_mut()
                .unwrap()
                .retain(|endpoint| endpoint["addresses"] != json!([ip]));
        }
        after
    }

    fn is_ready(&self, ip: IpAddr) -> bool {
        let mut endpoints = self.slices.iter().flat_map(|slice| slice["endpoints"].as_array().unwrap());
        endpoints
            .any(|endpoint| endpoint["addresses"] == json!([ip]) && endpoint["conditions"]["ready"] != false)
    }

    fn proxy(&self, node: &str, mode: Mode) -> Cluster {
        let mut cluster = Cluster::new(node).with_mode(mode);
        cluster.on_node(WatchEvent::Object(from_value(node_object(node)).unwrap()));
        cluster.on_service(WatchEvent::Object(from_value(self.service.clone()).unwrap()));
        for slice in &self.slices {
            cluster.on_slice(WatchEvent::Object(from_value(slice.clone()).unwrap()));
        }
        cluster
    }

    /// Traces a client's packets to each port of an address, once for every choice of endpoint.
    fn trace(&self, cluster: &Cluster, client: [&str; 2], to: &str) -> Vec<(FrontendAddress, TraceResult)> {
        let destination: IpAddr = to.parse().unwrap();
        let source = client[usize::from(destination.is_ipv6())].parse().unwrap();
        let node = &NodeView { info: cluster.node().unwrap().clone(), interfaces: Vec::new() };
        let pods = ["10.7.0.0/16", "fd00:7::/64"].map(|range| range.parse().unwrap());
        let settings = &RuleSettings {
            local_traffic: LocalTraffic::ClusterCidrs(pods.into()),
            ..RuleSettings::default()
        };
        let table = PlanInputs { cluster, node, settings }.table(
            self.layout,
            NatOrder::Standard,
            Family::of(destination),
        );
        let mut tracer = Tracer::new(&table, []);
        let mut results = Vec::new();
        for port in PORTS {
            let packet = Packet {
                source,
                destination,
                protocol: Protocol::Udp,
                port,
                interface: Some("eth0".to_owned()),
            };
            for pick in 0..self.slices.len() * MAX_ENDPOINTS {
                results
                    .push((FrontendAddress::Address(destination, port), tracer.send(packet.clone(), pick)));
            }
        }
        results
    }

    /// The endpoints that a client reaches, for each port that works.
    fn reached(
        &self,
        cluster: &Cluster,
        client: [&str; 2],
        address: &str,
    ) -> BTreeMap<FrontendAddress, BTreeSet<EndpointAddress>> {
        let mut reached: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (frontend, result) in self.trace(cluster, client, address) {
            if let TraceResult::Sent { to, .. } = result {
                reached.entry(frontend).or_default().insert(to);
            }
        }
        reached
    }

    /// A flow stays on an endpoint that the rules choose, and is deleted when that endpoint is removed.
    fn check_conntrack(&self, mode: Mode, client: [&str; 2], address: &str) {
        let (cluster, seed) = (self.proxy(NODES[0], mode), self.seed);
        for (frontend, endpoints) in self.reached(&cluster, client, address) {
            let mut udp = UdpServices::in_mode(mode);
            let mut kept_by_cleanup = |cluster: &Cluster| {
                udp.update(&key(), cluster.service(&key()), cluster.slices(&key()));
                udp.take_stale().remove(&frontend)
            };
            let kept = kept_by_cleanup(&cluster).unwrap_or_default();
            assert!(
                endpoints.is_subset(&kept),
                "seed {seed}, {mode:?}: {frontend:?} reaches {endpoints:?}, but keeps {kept:?}"
            );
            let removed = endpoints.first().unwrap();
            let kept = kept_by_cleanup(&self.without(removed.ip).proxy(NODES[0], mode));
            assert!(
                kept.is_some_and(|kept| !kept.contains(removed)),
                "seed {seed}, {mode:?}: flows stay on {removed}"
            );
        }
    }

    /// The health check counts the ready endpoints that clients reach, and the candidates are the nodes on which any port works.
    fn check_health_and_announcer(&self, address: &str) {
        let (ip, seed) = (address.parse().unwrap(), self.seed);
        let scope = Scope {
            node_name: String::new(),
            class: None,
            metallb_namespace: None,
            ignore_exclude_label: false,
        };
        let service = scope.to_cached_service(from_value(self.service.clone()).unwrap()).unwrap();
        let slices: Vec<_> = self
            .slices
            .iter()
            .filter_map(|slice| to_cached_slice(from_value(slice.clone()).unwrap()))
            .collect();
        let inputs = service.inputs(slices.iter(), ip);
        let mut port_counts = BTreeMap::new();
        for node in NODES {
            let (cluster, id) = (self.proxy(node, Mode::Nftables), NodeId::of(node));
            let reached = self.reached(&cluster, OUTSIDE, address);
            if !reached.is_empty() {
                port_counts.insert(id, reached.len());
            }
            let health = health_port(cluster.service(&key()).unwrap(), cluster.slices(&key()));
            assert_eq!(health.is_some(), self.is_local("externalTrafficPolicy"), "seed {seed}");
            let Some(health) = health else { continue };
            let ready: BTreeSet<_> =
                reached.values().flatten().filter(|place| self.is_ready(place.ip)).collect();
            assert_eq!(health.endpoints[&Family::of(ip)], ready.len(), "seed {seed}: health check of {node}");
            assert_eq!(
                inputs.served_ports.contains_key(&id),
                !reached.is_empty(),
                "seed {seed}: condition with {node}"
            );
            let state = inputs.local_endpoints.as_ref().unwrap().get(&id);
            assert_eq!(
                state == Some(&EndpointState::Ready),
                !ready.is_empty(),
                "seed {seed}: rank of {node}"
            );
            // Any endpoint may have established connections, whatever its ports and conditions.
            let has_endpoint = (self.slices.iter())
                .filter(|slice| (slice["addressType"] == "IPv4") == ip.is_ipv4())
                .flat_map(|slice| slice["endpoints"].as_array().unwrap())
                .any(|endpoint| endpoint["nodeName"] == node);
            assert_eq!(state.is_some(), has_endpoint, "seed {seed}: forwarding to {node}");
        }
        if let Some(most) = port_counts.values().max() {
            let expected: BTreeMap<_, _> =
                port_counts.iter().map(|(node, count)| (*node, count == most)).collect();
            let nodes = NODES.map(|node| scope.to_cached_node(from_value(node_object(node)).unwrap()));
            let found =
                find_candidates(&[inputs], &[Advertisement::default()], nodes.iter(), (nodes[0].id, 0));
            let candidates: BTreeMap<_, _> = found
                .unwrap_or_default()
                .candidates
                .iter()
                .map(|candidate| (candidate.node, candidate.placement.serves_most_ports))
                .collect();
            assert_eq!(candidates, expected, "seed {seed}: candidates for {address}");
        }
    }

    /// `explain` lists the nodes that drop the traffic of some port, or that serve no port at all.
    fn check_explanation(&self, policy: &str, addresses: [&str; 2]) {
        let mut snapshot = Snapshot::of_server(Subject::All);
        let (nodes, service) = (NODES.map(node_object), std::slice::from_ref(&self.service));
        for (kind, objects) in [
            (ObjectKind::Services, service),
            (ObjectKind::Nodes, &nodes[..]),
            (ObjectKind::Slices, &self.slices[..]),
        ] {
            snapshot.mark_known(kind);
            for object in objects {
                snapshot.add(kind, object.to_string().as_bytes()).unwrap();
            }
        }
        let explanation = explain::service(&snapshot, "demo", "dns", &Settings::default()).unwrap();
        let summary = explanation.traffic_policies.into_iter().find(|summary| summary.policy == policy);
        let drops = |node: &&str| {
            let cluster = self.proxy(node, Mode::Nftables);
            let results = addresses.map(|to| self.trace(&cluster, OUTSIDE, to)).concat();
            results.iter().any(|(_, result)| *result == TraceResult::Dropped)
                || (self.is_local(policy)
                    && results.iter().all(|(_, result)| *result == TraceResult::Rejected))
        };
        let listed = summary.map_or_default(|summary| summary.nodes_that_drop.first);
        assert_eq!(
            listed,
            NODES.into_iter().filter(drops).collect::<Vec<_>>(),
            "seed {}: {policy}",
            self.seed
        );
    }
}

#[test]
fn every_part_agrees_with_the_rules_on_which_endpoints_get_traffic() {
    for scenario in (0..quick_or_full(10, 60)).map(Scenario::generate) {
        for (cluster_ip, balancer_ip) in CLUSTER_IPS.into_iter().zip(BALANCER_IPS) {
            for mode in [Mode::Nftables, Mode::Iptables, Mode::Ipvs] {
                for (client, address) in [(POD, cluster_ip), (POD, balancer_ip), (OUTSIDE, balancer_ip)] {
                    scenario.check_conntrack(mode, client, address);
                }
            }
            scenario.check_health_and_announcer(balancer_ip);
        }
        scenario.check_explanation("internalTrafficPolicy", CLUSTER_IPS);
        scenario.check_explanation("externalTrafficPolicy", BALANCER_IPS);
    }
}
