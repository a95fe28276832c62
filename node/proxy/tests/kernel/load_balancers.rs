//! Tests traffic that goes to a load balancer address but matches no Service port. The client is on the same link as the node.

use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use rstest::rstest;
use rustix::net::{self, AddressFamily, SocketType, ipproto};
use serde_json::{Value, json};
use service_proxy::{
    plan::RuleLayout::{self, KubeProxy, Shared},
    track::Touched,
};

use crate::{
    iptables::Iptables,
    kube_proxy,
    namespace::Namespace,
    network::{Network, request, request_with_short_timeout},
    proxy::{assert_programmed, change_and_sync, delete_unused_chains, start_syncer},
    rules::{list_table, sorted_blocks},
    scene::{Fixture, ready_endpoint},
};

const ADDRESSES: [&str; 2] = ["203.0.113.50", "2001:db8:9::50"];

/// Sets a Service with a local endpoint for IPv4 and a remote endpoint for IPv6. `assigned` is the status of the Service's
/// `AddressAssigned` condition.
pub(crate) fn set_service(fixture: &mut Fixture, assigned: &str) -> Touched {
    set_service_with_conditions(
        fixture,
        &[condition("AddressAssigned", assigned, "Assigned"), condition("Announced", "True", "Announced")],
    )
}

fn condition(kind: &str, status: &str, reason: &str) -> Value {
    json!({"type": format!("service-control-plane.io/{kind}"), "status": status, "reason": reason, "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"})
}

fn set_service_with_conditions(fixture: &mut Fixture, conditions: &[Value]) -> Touched {
    let ingress = [ADDRESSES[0], ADDRESSES[1], "203.0.113.51", "203.0.113.60", "192.168.7.1"]
        .map(|ip| json!({"ip": ip}));
    let mut touched = fixture.set_service(
        "pooled",
        &json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.50", "fd00:96::50"], "externalTrafficPolicy": "Local",
            "ports": [{"name": "http", "port": 80}], "annotations": {"service-control-plane.io/ip-allocated-from-pool": "lan"},
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}}),
    );
    touched
        .services
        .extend(fixture.set_slice("pooled", "TCP", &json!([ready_endpoint("10.7.0.2", "one")])).services);
    touched
        .services
        .extend(fixture.set_slice("pooled", "TCP", &json!([ready_endpoint("fd00:70::1:2", "two")])).services);
    touched
}

/// Whether an echo request is answered from the address that it was sent to.
fn ping(from: &Namespace, ip: IpAddr, wait: Duration) -> bool {
    from.run("sysctl", &["-qw", "net.ipv4.ping_group_range=0 0"]);
    let (domain, protocol, request) = if ip.is_ipv4() {
        (AddressFamily::INET, ipproto::ICMP, 8)
    } else {
        (AddressFamily::INET6, ipproto::ICMPV6, 128)
    };
    let socket =
        UdpSocket::from(from.enter(|| net::socket(domain, SocketType::DGRAM, Some(protocol)).unwrap()));
    socket.set_read_timeout(Some(wait)).unwrap();
    socket.send_to(&[request, 0, 0, 0, 0, 0, 0, 1], (ip, 0)).unwrap();
    socket.recv_from(&mut [0; 8]).is_ok_and(|(_, peer)| peer.ip() == ip)
}

/// A layout of `None` selects the iptables back end.
#[rstest]
#[ignore = "needs root, ip, nft and iptables"]
fn an_assigned_address_answers_ping_and_rejects_unused_ports(
    #[values(Some(KubeProxy), Some(Shared), None)] layout: Option<RuleLayout>,
) {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    let wait = Duration::from_secs(20);
    // Neither the node's own services nor the address of the Node may be affected.
    let _node_listener = network.node.enter(|| std::net::TcpListener::bind("[::]:22").unwrap());
    set_service(&mut fixture, "True");
    match layout {
        Some(layout) => {
            start_syncer(&network.node, layout, &fixture);
            assert_programmed(&network.node, layout, &fixture);
        }
        None => assert_eq!(Iptables::start(&network.node, &fixture).resync(&fixture).steps, 0),
    }
    for ip in ADDRESSES.map(|ip| ip.parse::<IpAddr>().unwrap()) {
        for from in [&network.outside, &network.client, &network.node] {
            assert!(ping(from, ip, wait), "{ip} from {}", from.name());
            assert_eq!(
                request(from, &SocketAddr::new(ip, 22).to_string()),
                "refused",
                "{ip} from {}",
                from.name()
            );
        }
        let udp = network.client.enter(|| UdpSocket::bind("[::]:0").unwrap());
        udp.set_read_timeout(Some(wait)).unwrap();
        udp.connect((ip, 53)).and_then(|()| udp.send(b"?")).unwrap();
        assert_eq!(udp.recv(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionRefused, "{ip}");
    }
    assert_eq!(request(&network.outside, "203.0.113.50:80"), "pod from 203.0.113.9");
    assert_eq!(
        request_with_short_timeout(&network.outside, "[2001:db8:9::50]:80"),
        "nothing",
        "the traffic must be dropped, because the node has no IPv6 endpoint"
    );
    network.outside.enter(|| std::net::TcpStream::connect("192.168.7.1:22").unwrap());
}

#[rstest]
#[case::in_conflict("Assigned", Some(("False", "AddressConflict")))]
#[case::of_another_node("AddressExcluded", Some(("True", "Announced")))]
#[case::not_probed_yet("Assigned", None)]
#[ignore = "needs root, ip, nft and iptables"]
fn a_host_stays_reachable_when_a_service_is_assigned_the_same_address(
    #[case] assigned: &str,
    #[case] announced: Option<(&str, &str)>,
    #[values(Some(Shared), None)] layout: Option<RuleLayout>,
) {
    let network = Network::new();
    network.outside.ip(&["address", "add", &format!("{}/32", ADDRESSES[0]), "dev", "lo"]);
    let _server = network.outside.enter(|| std::net::TcpListener::bind("[::]:22").unwrap());
    let mut conditions = vec![condition("AddressAssigned", "True", assigned)];
    conditions.extend(announced.map(|(status, reason)| condition("Announced", status, reason)));
    let mut fixture = Fixture::new();
    set_service_with_conditions(&mut fixture, &conditions);
    match layout {
        Some(layout) => drop(start_syncer(&network.node, layout, &fixture)),
        None => drop(Iptables::start(&network.node, &fixture)),
    }
    network.node.enter(|| std::net::TcpStream::connect((ADDRESSES[0], 22)).unwrap());
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn the_load_balancer_rules_exist_only_while_the_address_is_assigned(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    let ip = ADDRESSES[0].parse().unwrap();
    set_service(&mut fixture, "False");
    let mut syncer = start_syncer(&network.node, layout, &fixture);
    let before = list_table(&network.node, "ip");
    assert!(!before.contains("load-balancer/") && !ping(&network.outside, ip, Duration::from_millis(300)));
    for assigned in ["True", "False", "True"] {
        change_and_sync(&mut syncer, &mut fixture, |fixture| set_service(fixture, assigned));
    }
    delete_unused_chains(&mut syncer);
    assert!(ping(&network.outside, ip, Duration::from_secs(20)));
    change_and_sync(&mut syncer, &mut fixture, |fixture| set_service(fixture, "False"));
    delete_unused_chains(&mut syncer);
    assert_eq!(sorted_blocks(&list_table(&network.node, "ip")), sorted_blocks(&before));
}

#[test]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn kube_proxy_disables_the_rules_when_it_takes_over() {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    set_service(&mut fixture, "True");
    start_syncer(&network.node, KubeProxy, &fixture);
    drop(kube_proxy::KubeProxy::start(&network, &fixture));
    let listing = list_table(&network.node, "ip");
    assert!(!listing.contains("goto load-balancer/") && !listing.contains("redirect"), "{listing}");
}
