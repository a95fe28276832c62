//! Sends packets through the rules in a real kernel, and checks which endpoint responds, which source address it sees, and which packets
//! are rejected or dropped.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, UdpSocket},
    time::Instant,
};

use rstest::rstest;
use serde_json::json;
use service_api::{address::Family, keys};
use service_proxy::{
    config::NodePortAddresses,
    conntrack::{Cleaner, UdpServices},
    endpoint::ServiceKey,
    nft::inspect,
    plan::RuleLayout,
    track::WatchEvent,
};

use crate::{
    iptables::Iptables,
    kube_proxy::KubeProxy,
    namespace::Namespace,
    network::{Network, request, request_with_short_timeout, wait_for_udp_response},
    proxy::{change_and_sync, frontends, start_syncer, sync_until_idle},
    scene::{Fixture, ready_endpoint, sample_fixture},
};

/// The implementation that programs the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Backend {
    Nftables(RuleLayout),
    Iptables,
    /// The real kube-proxy, in nftables mode.
    Upstream,
}

impl Backend {
    fn program(self, network: &Network, fixture: &Fixture) {
        match self {
            Self::Nftables(layout) => drop(start_syncer(&network.node, layout, fixture)),
            Self::Iptables => drop(Iptables::start(&network.node, fixture)),
            Self::Upstream => drop(KubeProxy::start(network, fixture)),
        }
    }
}

/// Returns the distinct responses to a few connections.
fn responses(from: &Namespace, to: &str) -> BTreeSet<String> {
    (0..12).map(|_| request(from, to)).collect()
}

/// Asserts the exact set of responses. Endpoints are chosen at random, so more connections are made while an expected response is missing.
fn assert_responses(from: &Namespace, to: &str, desired: &[&str]) {
    let mut seen = responses(from, to);
    for _ in 0..3 {
        if seen.len() < desired.len() {
            seen.extend(responses(from, to));
        }
    }
    assert_eq!(seen.iter().map(String::as_str).collect::<Vec<_>>(), desired, "to {to}");
}

const ENDPOINTS_OF_S24: &str = "\
FRONTEND                CLIENTS    ENDPOINTS
10.96.0.24:80/tcp       all        10.7.0.2:8080
<IPv4-node>:30024/tcp   internal   10.7.1.2:8080
<IPv4-node>:30024/tcp   external   10.7.0.2:8080
";

/// The sample Services, plus the NodePort Services `s20` to `s25`. Service `sN` has the cluster IP 10.96.0.N and the node port 30000 + N.
fn routing_fixture() -> Fixture {
    let mut fixture = sample_fixture();
    let (pod, remote) = (ready_endpoint("10.7.0.2", "one"), ready_endpoint("10.7.1.2", "two"));
    let terminating = json!({"addresses": ["10.7.0.2"], "nodeName": "one", "conditions": {"ready": false, "serving": true, "terminating": true}});
    let local = json!({"externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local"});
    let affinity = json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 600}}});
    for (n, protocol, mut spec, endpoints) in [
        (20, "TCP", json!({}), json!([pod])),
        (21, "TCP", json!({}), json!([{"addresses": ["10.7.0.9"]}])),
        (22, "UDP", json!({}), json!([remote])),
        (23, "TCP", local.clone(), json!([remote])),
        (24, "TCP", local, json!([remote, terminating])),
        (25, "TCP", affinity, json!([pod, remote])),
    ] {
        (spec["type"], spec["clusterIPs"]) = (json!("NodePort"), json!([format!("10.96.0.{n}")]));
        spec["ports"] = json!([{"name": "http", "protocol": protocol, "port": 80, "nodePort": 30_000 + n}]);
        fixture.set_service(&format!("s{n}"), &spec);
        fixture.set_slice(&format!("s{n}"), protocol, &endpoints);
    }
    fixture
}

#[rstest]
#[case::kube_proxy_layout(Backend::Nftables(RuleLayout::KubeProxy))]
#[case::shared_layout(Backend::Nftables(RuleLayout::Shared))]
#[case::iptables(Backend::Iptables)]
#[case::upstream(Backend::Upstream)]
#[ignore = "needs root, ip, nft, iptables and KUBE_PROXY_BINARY"]
fn every_back_end_routes_packets_like_kube_proxy(#[case] backend: Backend) {
    let network = Network::new();
    backend.program(&network, &routing_fixture());
    let Network { node, pod, client, outside, .. } = &network;

    // Traffic to a cluster IP keeps its source address if it comes from a pod, and is masqueraded otherwise.
    assert_responses(client, "10.96.0.1:80", &["pod from 10.7.0.9", "remote from 10.7.0.9"]);
    assert_responses(node, "10.96.0.1:80", &["pod from 192.168.7.1", "remote from 192.168.7.1"]);
    assert_responses(outside, "10.96.0.1:80", &["pod from 192.168.7.1", "remote from 192.168.7.1"]);
    assert_responses(client, "[fd00:96::1]:80", &["pod from fd00:70::9", "remote from fd00:70::9"]);
    // A pod connects to its own Service.
    assert_responses(pod, "10.96.0.20:80", &["pod from 192.168.7.1"]);
    // No endpoints.
    assert_eq!(request(client, "10.96.0.7:80"), "refused");
    assert_eq!(request(outside, "192.168.7.1:30083"), "refused");
    assert_eq!(request(client, "[fd00:96::7]:80"), "refused");

    // Node ports under both policies.
    assert_responses(outside, "192.168.7.1:30080", &["pod from 192.168.7.1", "remote from 192.168.7.1"]);
    assert_responses(outside, "192.168.7.1:30081", &["pod from 203.0.113.9"]);
    assert_responses(client, "192.168.7.1:30081", &["pod from 10.7.0.9", "remote from 10.7.0.9"]);
    assert_responses(outside, "[fd00:7::1]:30081", &["pod from 2001:db8:9::9"]);
    assert_eq!(request(node, "127.0.0.1:30080"), "refused");
    // With `internalTrafficPolicy: Local`, traffic to the cluster IP stays on the node, but traffic to the external IP does not.
    assert_responses(client, "10.96.0.4:80", &["pod from 10.7.0.9"]);
    assert_responses(outside, "192.0.2.4:80", &["pod from 192.168.7.1", "remote from 192.168.7.1"]);
    // A load balancer with source ranges.
    assert_responses(node, "192.0.2.5:80", &["pod from 192.168.7.1", "remote from 192.168.7.1"]);
    assert_eq!(request_with_short_timeout(outside, "192.0.2.5:80"), "nothing");
    // With session affinity, a client keeps its endpoint.
    assert_eq!(responses(client, "10.96.0.6:80").len(), 1);
    assert_eq!(responses(client, "[fd00:96::6]:80").len(), 1);
    assert_responses(outside, "192.168.7.1:30025", &[&request(outside, "10.96.0.25:80")]);
    // An endpoint without a nodeName reaches itself, which it does not with kube-proxy since 1.36.
    if backend != Backend::Upstream {
        assert_responses(client, "10.96.0.21:80", &["client from 192.168.7.1"]);
    }
    // UDP.
    for (from, to, desired) in [
        (client, "10.96.0.22:80", "remote from 10.7.0.9"),
        (outside, "192.168.7.1:30022", "remote from 192.168.7.1"),
    ] {
        wait_for_udp_response(&from.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap()), to, desired).unwrap();
    }
    // A `Local` traffic policy drops packets if there is no local endpoint. If the only local endpoint is terminating, it is still used.
    assert_eq!(request_with_short_timeout(outside, "192.168.7.1:30023"), "nothing");
    assert_eq!(request_with_short_timeout(client, "10.96.0.23:80"), "nothing");
    assert_responses(client, "192.168.7.1:30023", &["remote from 10.7.0.9"]);
    assert_responses(outside, "192.168.7.1:30024", &["pod from 203.0.113.9"]);
    // Like kube-proxy's iptables mode, the iptables back end has no rules for unused ports and unallocated cluster IPs.
    if backend != Backend::Iptables {
        assert_eq!(request(client, "10.96.0.1:81"), "refused");
        assert_eq!(request(node, "10.96.0.1:81"), "refused");
        assert_eq!(request_with_short_timeout(client, "10.96.9.9:80"), "nothing");
        assert_eq!(inspect::table(&frontends(node, "s24")), ENDPOINTS_OF_S24);
    }
}

/// Turns `route_localnet` on, and routes 127.0.0.9 from the namespace `outside` to the node.
fn route_loopback(Network { node, outside, .. }: &Network) {
    for namespace in [node, outside] {
        namespace.run("sysctl", &["-qw", "net.ipv4.conf.all.route_localnet=1"]);
    }
    outside.ip(&["route", "add", "127.0.0.9", "via", "192.168.7.1", "table", "local"]);
    assert_eq!(request(outside, "127.0.0.9:1"), "refused");
}

#[rstest]
#[case::kube_proxy_layout(Backend::Nftables(RuleLayout::KubeProxy))]
#[case::shared_layout(Backend::Nftables(RuleLayout::Shared))]
#[case::iptables(Backend::Iptables)]
#[ignore = "needs root, ip, nft and iptables"]
fn other_hosts_cannot_reach_loopback_even_if_localhost_node_ports_are_off(#[case] backend: Backend) {
    let network = Network::new();
    route_loopback(&network);
    backend.program(&network, &sample_fixture());
    assert_eq!(request_with_short_timeout(&network.outside, "127.0.0.9:1"), "nothing");
    assert_eq!(request(&network.node, "127.0.0.1:30080"), "refused");
}

#[test]
#[ignore = "needs root, ip and nft"]
fn enabling_route_localnet_adds_the_rule_that_protects_loopback() {
    let (network, fixture) = (Network::new(), sample_fixture());
    let mut syncer = start_syncer(&network.node, RuleLayout::KubeProxy, &fixture);
    route_loopback(&network);
    syncer.resync().unwrap();
    sync_until_idle(&mut syncer, &fixture, Instant::now());
    assert_eq!(request_with_short_timeout(&network.outside, "127.0.0.9:1"), "nothing");
}

/// The Service `first` has the node's address as its external IP, and its port number equals the node port of the Service `second`.
#[rstest]
#[case::kube_proxy_layout(Backend::Nftables(RuleLayout::KubeProxy))]
#[case::shared_layout(Backend::Nftables(RuleLayout::Shared))]
#[case::upstream(Backend::Upstream)]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn an_external_ip_takes_precedence_over_a_node_port(#[case] backend: Backend) {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    let cases = [(1, "Cluster", "ClientIP"), (2, "Local", "None"), (3, "Local", "ClientIP")];
    for (n, policy, affinity) in cases {
        let (first, second) = (format!("first-{n}"), format!("second-{n}"));
        fixture.set_service(
            &first,
            &json!({"clusterIPs": [format!("10.96.1.{n}")], "externalIPs": ["192.168.7.1"],
            "externalTrafficPolicy": policy, "ports": [{"name": "http", "port": 30_000 + n}]}),
        );
        fixture.set_slice(&first, "TCP", &json!([ready_endpoint("10.7.1.2", "two")]));
        fixture.set_service(
            &second,
            &json!({"type": "NodePort", "clusterIPs": [format!("10.96.2.{n}")],
            "sessionAffinity": affinity, "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 600}},
            "ports": [{"name": "http", "port": 80, "nodePort": 30_000 + n}]}),
        );
        fixture.set_slice(&second, "TCP", &json!([ready_endpoint("10.7.0.2", "one")]));
    }
    backend.program(&network, &fixture);
    let responses = [
        request(&network.outside, "192.168.7.1:30001"),
        request_with_short_timeout(&network.outside, "192.168.7.1:30002"),
        request_with_short_timeout(&network.outside, "192.168.7.1:30003"),
    ];
    assert_eq!(responses, ["remote from 192.168.7.1", "nothing", "nothing"]);
}

/// The flood comes from more addresses than any set of clients holds.
#[rstest]
#[case::kube_proxy_layout(Backend::Nftables(RuleLayout::KubeProxy))]
#[case::shared_layout(Backend::Nftables(RuleLayout::Shared))]
#[case::upstream(Backend::Upstream)]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn a_million_clients_of_one_service_do_not_end_the_affinity_of_another(#[case] backend: Backend) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    let spec = json!({"clusterIPs": ["10.96.0.30"], "ports": [{"name": "http", "port": 80, "protocol": "UDP"}],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 7200}}});
    fixture.set_service("crowded", &spec);
    fixture.set_slice("crowded", "UDP", &json!([ready_endpoint("10.7.1.2", "two")]));
    backend.program(&network, &fixture);
    let Network { node, outside, .. } = &network;
    outside.ip(&["route", "add", "local", "100.64.0.0/10", "dev", "lo"]);
    // A datagram that is dropped after NAT leaves no conntrack entry.
    node.load(
        "table ip flood { chain drops { type filter hook forward priority 0; udp dport 8080 drop; }; }",
    );
    outside.enter(|| {
        for client in 0..1_060_000 {
            let socket = UdpSocket::bind((Ipv4Addr::from_bits(0x6440_0001 + client), 9)).unwrap();
            socket.send_to(b"?", "10.96.0.30:80").unwrap();
        }
    });
    node.load("delete table ip flood");

    let keeps_its_pod = |client: &u8| {
        let source = format!("100.127.0.{client}");
        outside.ip(&["address", "add", &source, "dev", "up0"]);
        outside.ip(&["route", "replace", "10.96.0.6", "via", "192.168.7.1", "src", &source]);
        let responses = responses(outside, "10.96.0.6:80");
        responses.len() == 1 && responses.iter().all(|response| response.contains(" from "))
    };
    assert_eq!((1..=10).filter(keeps_its_pod).count(), 10);
    let late_client = outside.enter(|| UdpSocket::bind("100.127.0.1:0").unwrap());
    wait_for_udp_response(&late_client, "10.96.0.30:80", "remote from").unwrap();
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_slice_is_ignored_only_if_it_has_the_headless_label() {
    // The headless label has no effect on a Service, and the proxy name label has no effect on a slice.
    let (network, mut fixture) = (Network::new(), Fixture::new());
    let service = json!({"metadata": {"namespace": "demo", "name": "web", "labels": {keys::HEADLESS: ""}},
        "spec": {"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}});
    fixture.cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
    for (name, label, ip) in [("a", keys::PROXY_NAME, "10.7.0.2"), ("b", keys::HEADLESS, "10.7.1.2")] {
        let slice = json!({"metadata": {"namespace": "demo", "name": name, "labels": {keys::SERVICE_NAME: "web", label: "x"}},
            "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [ready_endpoint(ip, "two")]});
        fixture.cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()));
    }
    start_syncer(&network.node, RuleLayout::KubeProxy, &fixture);
    assert_eq!(frontends(&network.node, "web").len(), 1);
    assert_responses(&network.client, "10.96.0.1:80", &["pod from 10.7.0.9"]);
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn localhost_node_ports_do_not_expose_loopback(
    #[values(RuleLayout::KubeProxy, RuleLayout::Shared)] layout: RuleLayout,
) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    let Network { node, outside, .. } = &network;
    fixture.settings.node_port_addresses = NodePortAddresses::All;
    fixture.settings.localhost_node_ports = true;
    route_loopback(&network);
    start_syncer(node, layout, &fixture);
    assert_responses(node, "127.0.0.1:30080", &["pod from 192.168.7.1", "remote from 192.168.7.1"]);
    assert_eq!(request_with_short_timeout(outside, "127.0.0.9:1"), "nothing");
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn a_udp_client_moves_to_the_new_endpoint(
    #[values(RuleLayout::KubeProxy, RuleLayout::Shared)] layout: RuleLayout,
) {
    let network = Network::new();
    let mut fixture = Fixture::new();
    fixture.set_service(
        "dns",
        &json!({"clusterIPs": ["10.96.0.10"], "ports": [{"name": "http", "port": 53, "protocol": "UDP"}]}),
    );
    fixture.set_slice("dns", "UDP", &json!([ready_endpoint("10.7.0.2", "one")]));
    let mut syncer = start_syncer(&network.node, layout, &fixture);
    let (key, mut udp) = (ServiceKey::new("demo", "dns"), UdpServices::default());
    let mut take_stale_flows = |fixture: &Fixture| {
        udp.update(&key, fixture.cluster.service(&key), fixture.cluster.slices(&key));
        udp.take_stale()
    };
    take_stale_flows(&fixture);
    let socket = network.client.enter(|| UdpSocket::bind("10.7.0.9:0").unwrap());
    wait_for_udp_response(&socket, "10.96.0.10:53", "pod from").unwrap();
    change_and_sync(&mut syncer, &mut fixture, |fixture| {
        fixture.set_slice("dns", "UDP", &json!([ready_endpoint("10.7.1.2", "two")]))
    });
    let cleaner = network.node.enter(|| Cleaner::start(&[Family::V4], |_, _, _| {}).unwrap());
    cleaner.clean(take_stale_flows(&fixture), BTreeSet::new());
    wait_for_udp_response(&socket, "10.96.0.10:53", "remote from").unwrap();
}
