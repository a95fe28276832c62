//! Starts the whole proxy, and checks which existing UDP flows it moves to another endpoint and which flows it leaves unchanged.

use std::{net::UdpSocket, thread::JoinHandle};

use rstest::rstest;
use serde_json::{Value, json};
use service_proxy::{
    agent::{self, Settings},
    config::{Backend, NodePortAddresses},
    plan::RuleLayout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    iptables::Iptables,
    kube_proxy::serve,
    namespace::Namespace,
    network::{Network, wait_for_udp_response},
    proxy::{BOTH_FAMILIES, start_syncer},
    scene::{Fixture, ready_endpoint},
};

/// The proxy on a thread in the node's namespace. The proxy stops when this value is dropped.
struct Agent(CancellationToken, Option<JoinHandle<()>>);

impl Agent {
    fn start(network: &Network, fixture: &Fixture, backend: Backend, layout: RuleLayout) -> Self {
        let server = format!("http://127.0.0.1:{}", serve(network, fixture));
        let settings = Settings {
            node_name: "one".to_owned(),
            families: BOTH_FAMILIES.to_vec(),
            rules: fixture.settings.clone(),
            backend,
            layout,
            ..Settings::default()
        };
        let shutdown = CancellationToken::new();
        let token = shutdown.clone();
        let run = async move {
            let client = kube::Config::new(server.parse().unwrap()).try_into().unwrap();
            let registry = prometheus_client::registry::Registry::default();
            agent::run(client, settings, registry, token).await.unwrap();
        };
        Self(shutdown, Some(network.node.enter(|| std::thread::spawn(|| crate::iptables::block_on(run)))))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.0.cancel();
        let _ = self.1.take().map(JoinHandle::join);
    }
}

/// A UDP Service on port 53 of 10.96.0.`n` and fd00:96::`n`, and on node port 30000 + `n`.
fn set_dns_service(fixture: &mut Fixture, n: u16, external_ips: &[&str], endpoints: &Value) {
    let name = format!("dns-{n}");
    fixture.set_service(
        &name,
        &json!({"type": "NodePort", "clusterIPs": [format!("10.96.0.{n}"), format!("fd00:96::{n}")], "externalIPs": external_ips,
        "ports": [{"name": "http", "port": 53, "protocol": "UDP", "nodePort": 30_000 + n}]}),
    );
    fixture.set_slice(&name, "UDP", endpoints);
}

/// Opens a UDP flow, and waits for a response from the server named `pod`.
fn open_flow(from: &Namespace, to: &str, pod: &str) -> UdpSocket {
    let socket = from.enter(|| UdpSocket::bind(if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" }));
    let socket = socket.unwrap();
    wait_for_udp_response(&socket, to, pod).unwrap();
    socket
}

#[rstest]
#[case("203.0.113.50", "203.0.113.50:30001", ["10.7.0.2", "10.7.1.2"])]
#[case("198.51.100.0/24", "198.51.100.7:30001", ["10.7.0.2", "10.7.1.2"])]
#[case("2001:db8:5::/64", "[2001:db8:5::7]:30001", ["fd00:70::2", "fd00:70::1:2"])]
#[ignore = "needs root, ip and nft"]
fn a_flow_to_a_node_port_on_a_local_route_is_moved_to_the_new_endpoint(
    #[case] route: &str,
    #[case] to: &str,
    #[case] pods: [&str; 2],
) {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    fixture.settings.node_port_addresses = NodePortAddresses::All;
    network.node.ip(&["route", "add", "local", route, "dev", "lo"]);
    set_dns_service(&mut fixture, 1, &[], &json!([ready_endpoint(pods[0], "one")]));
    start_syncer(&network.node, RuleLayout::KubeProxy, &fixture);
    let socket = open_flow(&network.outside, to, "pod");
    set_dns_service(&mut fixture, 1, &[], &json!([ready_endpoint(pods[1], "two")]));
    let _agent = Agent::start(&network, &fixture, Backend::Nftables, RuleLayout::KubeProxy);
    wait_for_udp_response(&socket, to, "remote").unwrap();
}

#[test]
#[ignore = "needs root, ip and nft"]
fn valid_flows_are_kept_if_two_services_claim_their_address() {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    let (pod, remote) = (ready_endpoint("10.7.0.2", "one"), ready_endpoint("10.7.1.2", "two"));
    set_dns_service(&mut fixture, 1, &["192.0.2.9"], &json!([pod]));
    set_dns_service(&mut fixture, 3, &[], &json!([pod]));
    start_syncer(&network.node, RuleLayout::KubeProxy, &fixture);
    let unaffected_flows: Vec<_> =
        (0..20).map(|_| open_flow(&network.outside, "192.0.2.9:53", "pod")).collect();
    let stale = open_flow(&network.outside, "10.96.0.3:53", "pod");
    set_dns_service(&mut fixture, 1, &["192.0.2.9"], &json!([pod, remote]));
    set_dns_service(&mut fixture, 2, &["192.0.2.9"], &json!([ready_endpoint("10.7.0.9", "one")]));
    set_dns_service(&mut fixture, 3, &[], &json!([remote]));
    let _agent = Agent::start(&network, &fixture, Backend::Nftables, RuleLayout::KubeProxy);
    // The proxy deletes all stale flows in one pass, so once this flow has moved, the cleanup is complete.
    wait_for_udp_response(&stale, "10.96.0.3:53", "remote").unwrap();
    for socket in unaffected_flows {
        wait_for_udp_response(&socket, "192.0.2.9:53", "pod").unwrap();
    }
}

#[rstest]
#[case(Backend::Nftables, RuleLayout::KubeProxy)]
#[case(Backend::Nftables, RuleLayout::Shared)]
#[case(Backend::Iptables, RuleLayout::KubeProxy)]
#[ignore = "needs root, ip, nft and iptables"]
fn the_flows_of_a_service_deleted_during_a_restart_are_removed(
    #[case] backend: Backend,
    #[case] layout: RuleLayout,
) {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    set_dns_service(&mut fixture, 1, &[], &json!([ready_endpoint("10.7.0.2", "one")]));
    match backend {
        Backend::Iptables => drop(Iptables::start(&network.node, &fixture)),
        Backend::Nftables => drop(start_syncer(&network.node, layout, &fixture)),
    }
    let flows = ["10.96.0.1:53", "192.168.7.1:30001"].map(|to| (open_flow(&network.client, to, "pod"), to));
    fixture.delete_service("dns-1");
    let _agent = Agent::start(&network, &fixture, backend, layout);
    for (socket, to) in flows {
        // The request is rejected or times out. Both are reported as errors of the operating system.
        wait_for_udp_response(&socket, to, "os error").unwrap();
    }
}
