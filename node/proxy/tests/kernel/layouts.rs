//! Tests that are specific to the shared layout, and tests of switching between layouts.

use std::collections::BTreeMap;

use rstest::rstest;
use serde_json::json;
use service_proxy::{
    endpoint::{Protocol, ServiceKey},
    names::port_base,
    plan::RuleLayout::{self, KubeProxy, Shared},
};

use crate::{
    kube_proxy,
    namespace::{Namespace, repeat_during},
    network::{Network, request},
    proxy::{change_and_sync, delete_unused_chains, start_syncer},
    rules::{list_table, sorted_blocks},
    scene::{Fixture, ready_endpoint, remote_endpoints, sample_fixture},
};

#[test]
#[ignore = "needs root, ip and nft"]
fn adding_services_creates_no_maps_and_changing_endpoints_writes_only_elements() {
    let (namespace, mut fixture) = (Namespace::new(), Fixture::new());
    let without_elements = |what| namespace.run("nft", &["--terse", "--handle", "list", what]);
    start_syncer(&namespace, Shared, &fixture);
    let declared = (without_elements("sets"), without_elements("maps"));
    fixture = sample_fixture();
    // Only a Service with affinity has sets of its own.
    fixture.delete_service("sticky");
    let mut syncer = start_syncer(&namespace, Shared, &fixture);
    assert_eq!((without_elements("sets"), without_elements("maps")), declared);
    let rules = without_elements("ruleset");
    change_and_sync(&mut syncer, &mut fixture, |fixture| fixture.add_services(50));
    let mut scale = |range| {
        change_and_sync(&mut syncer, &mut fixture, |fixture| {
            fixture.set_slice("plain", "TCP", &remote_endpoints(range))
        })
        .steps
    };
    scale(0..0);
    scale(0..30);
    assert_eq!(scale(0..31), 1);
    assert_eq!(scale(1..31), 3, "the last endpoint must move into the slot of the removed endpoint");
    assert_eq!(without_elements("ruleset"), rules);
}

/// The shared layout picks a random map slot. The number of slots is the number of endpoints, rounded up to a power of two. Nine
/// endpoints are a hard case, because they leave 7 of 16 slots empty.
#[test]
#[ignore = "needs root, ip and nft"]
fn connections_are_spread_evenly() {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    network.node.ip(&["route", "add", "10.8.0.0/16", "via", "10.7.1.2"]);
    network.remote.ip(&["route", "add", "local", "10.8.0.0/16", "dev", "lo"]);
    let listener = network.remote.enter(|| std::net::TcpListener::bind("0.0.0.0:9090").unwrap());
    let mut syncer = start_syncer(&network.node, Shared, &fixture);
    for count in [9, 40] {
        change_and_sync(&mut syncer, &mut fixture, |fixture| {
            fixture.set_slice_with_port("plain", "TCP", 9090, &remote_endpoints(0..count))
        });
        let mut hits = BTreeMap::new();
        network.client.enter(|| {
            for _ in 0..200 * count {
                let _client = std::net::TcpStream::connect("10.96.0.1:80").unwrap();
                *hits.entry(listener.accept().unwrap().0.local_addr().unwrap()).or_insert(0) += 1;
            }
        });
        // Each endpoint expects 200 hits, and the range allows six standard deviations.
        assert!(
            hits.len() == usize::from(count) && hits.values().all(|hits| (115..290).contains(hits)),
            "{hits:?}"
        );
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn affinity_survives_changes_and_restarts(#[values(KubeProxy, Shared)] layout: RuleLayout) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    let (pod, remote) = (ready_endpoint("10.7.0.2", "one"), ready_endpoint("10.7.1.2", "two"));
    let assert_sticks_to = |name| {
        for _ in 0..20 {
            assert_eq!(request(&network.client, "10.96.0.6:80"), format!("{name} from 10.7.0.9"));
        }
    };
    // The client does not return to an endpoint that was removed and added again.
    for (endpoints, name) in [
        (json!([pod]), "pod"),
        (json!([pod, remote]), "pod"),
        (json!([remote]), "remote"),
        (json!([pod, remote]), "remote"),
    ] {
        let mut syncer = start_syncer(&network.node, layout, &fixture);
        change_and_sync(&mut syncer, &mut fixture, |fixture| fixture.set_slice("sticky", "TCP", &endpoints));
        assert_sticks_to(name);
        assert!(
            list_table(&network.node, "ip").matches("chain endpoint-").count()
                <= endpoints.as_array().unwrap().len()
        );
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn affinity_survives_a_change_of_the_port_number(#[values(KubeProxy, Shared)] layout: RuleLayout) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    let mut syncer = start_syncer(&network.node, layout, &fixture);
    let first = request(&network.client, "10.96.0.6:80");
    for port in 81..100 {
        let spec = json!({"clusterIPs": ["10.96.0.6"], "ports": [{"name": "http", "port": port}],
            "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 7200}}});
        change_and_sync(&mut syncer, &mut fixture, |fixture| fixture.set_service("sticky", &spec));
        assert_eq!(request(&network.client, &format!("10.96.0.6:{port}")), first);
    }
}

/// When a port's set of clients is full, no rule of a Service's own chain matches a new client.
#[test]
#[ignore = "needs root, ip and nft"]
fn a_client_that_matches_no_affinity_rule_falls_back_to_the_shared_maps() {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    fixture.set_service(
        "sticky",
        &json!({"type": "NodePort", "clusterIPs": ["10.96.0.6"], "sessionAffinity": "ClientIP",
        "ports": [{"name": "http", "port": 80, "nodePort": 30080}]}),
    );
    fixture.set_slice("sticky", "TCP", &json!([ready_endpoint("10.7.0.2", "one")]));
    start_syncer(&network.node, Shared, &fixture);
    let port = port_base(&ServiceKey::new("demo", "sticky"), Protocol::Tcp, "http");
    network.node.load(&format!("flush chain ip kube-proxy service-{port}"));
    assert_eq!(request(&network.client, "10.96.0.6:80"), "pod from 10.7.0.9");
    assert_eq!(request(&network.outside, "192.168.7.1:30080"), "pod from 192.168.7.1");
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn affinity_has_the_timeout_of_the_service(#[values(KubeProxy, Shared)] layout: RuleLayout) {
    let network = Network::new();
    start_syncer(&network.node, layout, &sample_fixture());
    request(&network.client, "10.96.0.6:80");
    let listing = list_table(&network.node, "ip");
    let clients: Vec<_> = listing.lines().filter(|line| line.contains("10.7.0.9")).collect();
    std::assert_matches!(clients[..], [line] if line.contains("expires 1h") || line.contains("expires 2h"));
}

/// Opens one connection along each kind of path. Each connection must arrive with the right source address.
pub(crate) fn assert_traffic_flows(network: &Network) {
    for (from, to, source) in [
        (&network.client, "10.96.0.1:80", "10.7.0.9"),
        (&network.client, "10.96.0.6:80", "10.7.0.9"),
        (&network.pod, "10.96.0.4:80", "192.168.7.1"),
        (&network.outside, "192.168.7.1:30080", "192.168.7.1"),
        (&network.outside, "192.168.7.1:30081", "203.0.113.9"),
    ] {
        let response = request(from, to);
        assert!(response.ends_with(source), "{to}: {response}");
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn switching_layouts_drops_no_connection_and_leaves_nothing_behind() {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    fixture.add_services(700);
    start_syncer(&network.node, KubeProxy, &fixture);
    let before = sorted_blocks(&list_table(&network.node, "ip6"));
    repeat_during(
        || assert_traffic_flows(&network),
        || {
            delete_unused_chains(&mut start_syncer(&network.node, Shared, &fixture));
            assert!(!network.node.run("nft", &["list", "chains"]).contains("demo/plain"));
            delete_unused_chains(&mut start_syncer(&network.node, KubeProxy, &fixture));
        },
    );
    assert_eq!(sorted_blocks(&list_table(&network.node, "ip6")), before);
}

#[rstest]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn traffic_continues_during_a_takeover_from_kube_proxy_and_back(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    fixture.add_services(300);
    drop(kube_proxy::KubeProxy::start(&network, &fixture));
    repeat_during(
        || assert_traffic_flows(&network),
        || {
            // The unused chains are not deleted afterwards, as if the proxy were killed.
            start_syncer(&network.node, layout, &fixture);
            let chains = network.node.run("nft", &["list", "chains"]);
            assert!(!chains.contains("demo/plain/tcp/http__"), "{chains}");
            drop(kube_proxy::KubeProxy::start(&network, &fixture));
        },
    );
    assert!(!network.node.run("nft", &["list chain ip kube-proxy nat-prerouting"]).contains("shared/"));
}
