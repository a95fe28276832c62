//! Which endpoint a connection reaches under each scheduler.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr, TcpListener},
    ops::Range,
    time::Duration,
};

use rstest::rstest;
use rustix::net::{self, AddressFamily, SocketType, sockopt};
use serde_json::json;
use service_api::{
    address::Family::{self, V4, V6},
    keys,
};
use service_proxy::{
    plan::RuleLayout::{self, KubeProxy, Shared},
    track::Touched,
};

use crate::{
    iptables::Iptables,
    kube_proxy,
    namespace::Namespace,
    network::Network,
    proxy::{
        BOTH_FAMILIES, assert_programmed, change_and_sync, delete_unused_chains, frontends, start_syncer,
    },
    rules::{list_table, sorted_blocks},
    scene::{Fixture, ready_endpoint},
};

const ENDPOINT_NETWORK: u8 = 8;
const CLIENT_NETWORK: u8 = 9;
const CLUSTER_IP_NETWORK: u8 = 96;

fn address(family: Family, network: u8, host: u16) -> IpAddr {
    let [high, low] = host.to_be_bytes();
    match family {
        V4 => [10, network, high, low].into(),
        V6 => [0xfd00, network.into(), 0, 0, 0, 0, 0, host].into(),
    }
}

/// Sets the dual-stack Service `sN`, which has the node port 30000 + N.
fn set_service(
    fixture: &mut Fixture,
    n: u16,
    scheduler: &str,
    affinity: &str,
    endpoints: Range<u16>,
) -> Touched {
    let name = format!("s{n}");
    let mut touched = fixture.set_service(
        &name,
        &json!({"type": "NodePort", "clusterIPs": BOTH_FAMILIES.map(|family| address(family, CLUSTER_IP_NETWORK, n)),
            "ports": [{"name": "http", "port": 80, "nodePort": 30_000 + n}], "sessionAffinity": affinity,
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 600}}, "annotations": {keys::SCHEDULER: scheduler}}),
    );
    for family in BOTH_FAMILIES {
        let endpoints = endpoints
            .clone()
            .map(|host| ready_endpoint(&address(family, ENDPOINT_NETWORK, host).to_string(), "two"));
        touched
            .services
            .extend(fixture.set_slice_with_port(&name, "TCP", 9090, &endpoints.collect()).services);
    }
    touched
}

/// A node with a range of clients on one side and a range of endpoints on the other.
struct Node {
    network: Network,
    endpoints: TcpListener,
}

impl Node {
    fn new() -> Self {
        let network = Network::new();
        for (namespace, link, range, via) in [
            (&network.remote, "remote", "10.8.0.0/16", "10.7.1.2"),
            (&network.remote, "remote", "fd00:8::/64", "fd00:70::1:2"),
            (&network.outside, "outside", "10.9.0.0/16", "203.0.113.9"),
            (&network.outside, "outside", "fd00:9::/64", "2001:db8:9::9"),
        ] {
            network.node.ip(&["route", "add", range, "via", via, "dev", link]);
            namespace.ip(&["route", "add", "local", range, "dev", "lo"]);
        }
        network.outside.run("sysctl", &["-qw", "net.ipv6.ip_nonlocal_bind=1"]);
        let endpoints = network.remote.enter(|| TcpListener::bind("[::]:9090").unwrap());
        Self { network, endpoints }
    }

    /// Connects each client to its frontend, one after the other, and returns the endpoint that each connection reached.
    fn connect_all(&self, connections: impl Iterator<Item = (u16, SocketAddr)> + Send) -> Vec<IpAddr> {
        let connect = |(client, to): (u16, SocketAddr)| {
            let domain = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
            let socket = net::socket(domain, SocketType::STREAM, None).unwrap();
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(Duration::from_secs(20)))
                .unwrap();
            net::bind(&socket, &SocketAddr::new(address(Family::of(to.ip()), CLIENT_NETWORK, client), 0))
                .unwrap();
            net::connect(&socket, &to).unwrap();
            self.endpoints.accept().unwrap().0.local_addr().unwrap().ip().to_canonical()
        };
        self.network.outside.enter(|| connections.map(connect).collect())
    }
}

fn cluster_ip(family: Family, n: u16) -> SocketAddr {
    SocketAddr::new(address(family, CLUSTER_IP_NETWORK, n), 80)
}

fn node_port(family: Family, n: u16) -> SocketAddr {
    SocketAddr::new(if family == V4 { "192.168.7.1" } else { "fd00:7::1" }.parse().unwrap(), 30_000 + n)
}

/// A layout of `None` selects the iptables back end.
#[rstest]
#[ignore = "needs root, ip, nft and iptables"]
fn round_robin_keeps_a_separate_order_for_each_service(
    #[values(Some(KubeProxy), Some(Shared), None)] layout: Option<RuleLayout>,
) {
    let (node, mut fixture) = (Node::new(), Fixture::new());
    set_service(&mut fixture, 1, "round-robin", "None", 1..5);
    set_service(&mut fixture, 2, "round-robin", "None", 11..15);
    match layout {
        Some(layout) => drop(start_syncer(&node.network.node, layout, &fixture)),
        None => assert_eq!(Iptables::start(&node.network.node, &fixture).resync(&fixture).steps, 0),
    }
    for family in BOTH_FAMILIES {
        let frontends =
            [cluster_ip(family, 1), cluster_ip(family, 2), node_port(family, 1), node_port(family, 2)];
        let reached = node.connect_all((0..200).map(|n| (1, frontends[n % 4])));
        for (service, hosts) in [1..5, 11..15].into_iter().enumerate() {
            let reached: Vec<_> = reached.iter().copied().skip(service).step_by(2).collect();
            let endpoints = hosts.map(|host| address(family, ENDPOINT_NETWORK, host)).cycle();
            let desired: Vec<_> = endpoints.take(104).skip_while(|ip| *ip != reached[0]).take(100).collect();
            assert_eq!(reached, desired);
        }
    }
}

/// A layout of `None` selects the iptables back end.
#[rstest]
#[ignore = "needs root, ip, nft and iptables"]
fn round_robin_does_not_return_to_the_lowest_address_after_each_change(
    #[values(Some(Shared), None)] layout: Option<RuleLayout>,
) {
    let node = Node::new();
    let mut fixture = Fixture::new();
    let mut first = BTreeSet::new();
    for last in 10..20 {
        set_service(&mut fixture, 1, "round-robin", "None", 1..last);
        match layout {
            Some(layout) => drop(start_syncer(&node.network.node, layout, &fixture)),
            None => drop(Iptables::start(&node.network.node, &fixture)),
        }
        first.extend(node.connect_all(std::iter::once((1, cluster_ip(V4, 1)))));
    }
    assert!(first.len() > 3, "{first:?}");
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn source_hash_agrees_between_nodes_and_moves_only_the_clients_of_a_removed_endpoint(
    #[values("None", "ClientIP")] affinity: &str,
) {
    let (nodes, mut fixture) = ([Node::new(), Node::new()], Fixture::new());
    set_service(&mut fixture, 1, "source-hash", affinity, 1..11);
    start_syncer(&nodes[0].network.node, KubeProxy, &fixture);
    let mut syncer = start_syncer(&nodes[1].network.node, Shared, &fixture);
    let reached = |node: &Node, to| node.connect_all((1..=500).map(|client| (client, to)));
    let before = BOTH_FAMILIES.map(|family| reached(&nodes[0], cluster_ip(family, 1)));
    for (family, before) in BOTH_FAMILIES.into_iter().zip(&before) {
        assert_eq!(before.iter().collect::<BTreeSet<_>>().len(), 10);
        assert_eq!(reached(&nodes[1], node_port(family, 1)), *before);
    }
    change_and_sync(&mut syncer, &mut fixture, |fixture| {
        set_service(fixture, 1, "source-hash", affinity, 2..11)
    });
    for (family, before) in BOTH_FAMILIES.into_iter().zip(before) {
        for (old, new) in before.into_iter().zip(reached(&nodes[1], cluster_ip(family, 1))) {
            assert_eq!(old != new, old == address(family, ENDPOINT_NETWORK, 1), "from {old} to {new}");
        }
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn round_robin_assigns_only_the_new_clients_of_a_service_with_affinity(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (node, mut fixture) = (Node::new(), Fixture::new());
    set_service(&mut fixture, 1, "round-robin", "ClientIP", 1..5);
    start_syncer(&node.network.node, layout, &fixture);
    let reached =
        node.connect_all([1, 1, 2, 1, 3, 2, 4, 5].into_iter().map(|client| (client, cluster_ip(V4, 1))));
    // Connections 0, 2, 4 and 6 are the first connections of the clients 1 to 4. Client 5 starts the next cycle of round robin.
    let first_endpoints = [0, 2, 4, 6].map(|connection| reached[connection]);
    assert_eq!(BTreeSet::from(first_endpoints).len(), 4);
    assert_eq!(reached, [0, 0, 1, 0, 2, 1, 3, 0].map(|index| first_endpoints[index]));
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn the_kernel_matches_the_plan_after_every_change_of_scheduler(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (namespace, mut fixture) = (Namespace::new(), Fixture::new());
    set_service(&mut fixture, 1, "random", "None", 1..4);
    let mut syncer = start_syncer(&namespace, layout, &fixture);
    let initial_table = sorted_blocks(&list_table(&namespace, "ip"));
    let states =
        ["random", "round-robin", "source-hash"].map(|name| [(name, "None"), (name, "ClientIP")]).concat();
    for pair in states.iter().flat_map(|from| states.iter().map(move |to| [from, to])) {
        // The first change happens while no proxy runs.
        set_service(&mut fixture, 1, pair[0].0, pair[0].1, 1..4);
        syncer = start_syncer(&namespace, layout, &fixture);
        change_and_sync(&mut syncer, &mut fixture, |fixture| {
            set_service(fixture, 1, pair[1].0, pair[1].1, 1..4)
        });
        assert_programmed(&namespace, layout, &fixture);
        let counts: Vec<_> =
            frontends(&namespace, "s1").iter().map(|frontend| frontend.endpoints.len()).collect();
        assert_eq!(counts, [3; 4], "{pair:?}");
    }
    change_and_sync(&mut syncer, &mut fixture, |fixture| {
        set_service(fixture, 1, "no-such-scheduler", "None", 1..4)
    });
    delete_unused_chains(&mut syncer);
    assert_eq!(sorted_blocks(&list_table(&namespace, "ip")), initial_table);
}

#[rstest]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn kube_proxy_takes_over_services_that_use_round_robin_or_source_hash(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (node, mut fixture) = (Node::new(), Fixture::new());
    set_service(&mut fixture, 1, "round-robin", "None", 1..3);
    set_service(&mut fixture, 2, "source-hash", "ClientIP", 1..3);
    start_syncer(&node.network.node, layout, &fixture);
    drop(kube_proxy::KubeProxy::start(&node.network, &fixture));
    let listing = list_table(&node.network.node, "ip");
    assert!(!listing.contains("numgen inc") && !listing.contains("jhash"), "{listing}");
    let endpoints = [1, 2].map(|host| address(V4, ENDPOINT_NETWORK, host));
    assert!(
        node.connect_all([1, 2].into_iter().map(|n| (1, node_port(V4, n))))
            .iter()
            .all(|ip| endpoints.contains(ip))
    );
}

/// Adds Services for the round-robin and source-hash schedulers, with and without affinity.
pub(crate) fn add_scheduler_services(fixture: &mut Fixture) {
    for (n, scheduler) in [(200, "round-robin"), (202, "source-hash")] {
        set_service(fixture, n, scheduler, "None", 1..4);
        set_service(fixture, n + 1, scheduler, "ClientIP", 1..4);
    }
}
