//! Tests that a packet which no node serves does not circle between the nodes after a load balancer address has moved.
//!
//! The holder of an address is the node that announces it.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use rstest::rstest;
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto};
use serde_json::{Value, json};
use service_tests::servers::process::Process;

use super::connections::{PORT, connect, round_trip, serve_lines, start_proxies};
use super::lan::{
    V4, V6, build, count_packets, counted_packets, serve, socket, until_reached, until_reached_on_port,
};
use super::site::{SERVICES, Server, Site, until_metric};
use crate::node::{exchange, in_namespace, sh, until, until_logged};

const UNUSED_PORT: u16 = 99;

/// Starts three nodes with proxies, and a dual-stack `Local` Service whose pod is on n1. The caller starts the announcers.
pub(super) async fn start(is_kube_proxy: bool) -> Site {
    let mut site = Site::without_announcers(Server::Lab, 3).await;
    site.has_net_admin = true;
    start_proxies(&mut site, is_kube_proxy);
    ["n1", "n2", "n3"].into_iter().for_each(serve_lines);
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    site.set_endpoints("web", &[("n1", "ready")]).await;
    create_service(&site).await;
    count_packets();
    site
}

async fn create_service(site: &Site) {
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local", "ports": [{"port": PORT}]});
    site.create_service("web", json!({"spec": spec})).await;
}

/// Moves the addresses to a node. The nodes in `draining` keep a pod, so the holder offers them the packets that it does not know.
pub(super) async fn move_to(site: &Site, holder: &str, draining: &[&str]) {
    let endpoints: Vec<_> =
        draining.iter().map(|node| (*node, "terminating")).chain([(holder, "ready")]).collect();
    site.set_endpoints("web", &endpoints).await;
    until_metric(holder, "addresses{state=\"announced\"} 2").await;
    for node in draining {
        let rules = || sh(&format!("ip netns exec {node} nft list ruleset"));
        until("the rules that relay", || rules().matches("set 194").count() == 2).await;
    }
}

/// Makes the kernel of `node` route the addresses to `neighbour`.
fn set_neighbour(node: &str, neighbour: &str) {
    sh(&format!(
        "mac=$(ip netns exec {neighbour} cat /sys/class/net/eth0/address)
        for address in {V4} {V6}; do ip -n {node} neigh replace $address dev eth0 lladdr $mac nud permanent; done"
    ));
}

/// Sends a FIN of a connection that no node knows.
fn send_fin(address: &'static str, port: u16) {
    let send = move || {
        let target = socket(address, 0);
        let family = if target.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let header = [&[0x80, 0][..], &port.to_be_bytes(), &[1; 8], &[0x50, 0x11], &[0; 6]].concat();
        let raw = rustix::net::socket(family, SocketType::RAW, Some(ipproto::TCP)).unwrap();
        sendto(raw, &header, SendFlags::empty(), &target).unwrap();
    };
    in_namespace("client", send).join().unwrap();
}

fn send_datagram(address: &'static str, port: u16) {
    let send = move || UdpSocket::bind("[::]:0").unwrap().send_to(b"", socket(address, port)).unwrap();
    in_namespace("client", send).join().unwrap();
}

/// Sends one packet in each IP family, and asserts that the nodes pass each on at most `limit` times.
async fn assert_passed_on_at_most(limit: u64, send: fn(&'static str, u16), port: u16) {
    for address in [V4, V6] {
        counted_packets();
        send(address, port);
        tokio::time::sleep(Duration::from_millis(100)).await;
        let [sent, passed_on] = counted_packets();
        assert_eq!(sent, 1, "{address}");
        assert!(passed_on <= limit, "the packet to {address} port {port} was passed on {passed_on} times");
    }
}

#[rstest]
#[case::our_proxy(false)]
#[case::kube_proxy(true)]
#[tokio::test]
#[ignore = "needs root, kube-proxy and network tools"]
async fn no_neighbour_entry_makes_a_packet_loop(#[case] is_kube_proxy: bool) {
    let mut site = start(is_kube_proxy).await;
    site.start_announcers("").await;
    move_to(&site, "n1", &[]).await;
    move_to(&site, "n2", &["n1"]).await;
    for node in ["n1", "n2"] {
        set_neighbour(node, "n3");
    }
    for draining in [&["n1", "n2"][..], &["n2"], &[]] {
        move_to(&site, "n3", draining).await;
        for node in ["n1", "n2"].into_iter().filter(|node| !draining.contains(node)) {
            let rules = || sh(&format!("ip netns exec {node} nft list ruleset"));
            until("the end of the forwarding", || !rules().contains("dup to")).await;
        }
        for stale in ["n1", "n2"] {
            set_neighbour("n3", stale);
            let limit = 2 * draining.len() as u64 + 2;
            assert_passed_on_at_most(limit, send_fin, PORT).await;
            assert_passed_on_at_most(limit, send_fin, UNUSED_PORT).await;
            assert_passed_on_at_most(limit, send_datagram, UNUSED_PORT).await;
        }
    }
    // A redirect would give the client the outdated neighbour entry.
    let received = sh("ip netns exec client cat /proc/net/snmp6");
    let redirects = received.lines().find_map(|line| line.strip_prefix("Icmp6InRedirects"));
    assert_eq!(redirects.map(str::trim), Some("0"));

    site.replace_announcer("n3").await;
    assert_passed_on_at_most(2, send_fin, PORT).await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn connections_survive_a_firewall_reload() {
    let mut site = start(false).await;
    site.start_announcers("").await;
    let forwarded = [connect("client", V4, "n1").await, connect("client", V6, "n1").await];
    move_to(&site, "n2", &["n1"]).await;
    let direct = [connect("client", V4, "n2").await, connect("client", V6, "n2").await];
    set_neighbour("n2", "n1");
    // The proxies are paused, so that the packets arrive before a proxy has repaired its rules.
    let signal_proxies = async |signal| {
        for process in site.control_plane.iter().filter_map(|part| part.downcast_ref::<Process>()) {
            process.signal(signal).await.unwrap();
        }
    };
    for (node, streams) in [("n1", forwarded), ("n2", direct)] {
        signal_proxies("STOP").await;
        sh(&format!("ip netns exec {node} nft flush ruleset"));
        for mut stream in &streams {
            stream.write_all(b"\n").unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        signal_proxies("CONT").await;
        let replies = tokio::task::spawn_blocking(move || streams.map(|stream| read_reply(&stream)));
        assert_eq!(replies.await.unwrap(), [Ok(node.to_owned()), Ok(node.to_owned())]);
    }
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn forwarded_connections_are_reset_after_their_service_was_recreated() {
    let mut site = start(false).await;
    site.start_announcers("").await;
    let mut streams = Vec::new();
    for (client, address) in [("client", V4), ("client", V6), ("far", V4), ("far", V6)] {
        streams.push(connect(client, address, "n1").await);
    }
    move_to(&site, "n2", &["n1"]).await;
    for stream in &streams {
        assert_eq!(round_trip(stream, 1).unwrap(), "n1");
    }
    site.send("DELETE", &format!("{SERVICES}/web"), Value::Null).await;
    until("the removal of the rules", || {
        let rules = sh("ip netns exec n2 nft list ruleset");
        !rules.contains(V4) && !rules.contains(V6)
    })
    .await;
    for mut stream in &streams {
        stream.write_all(b"\n").unwrap();
    }
    until("conntrack entries without NAT", || {
        sh(&format!("ip netns exec n2 conntrack -L -p tcp --dport {PORT}")).matches("UNREPLIED").count()
            == streams.len()
    })
    .await;
    create_service(&site).await;
    let replies = tokio::task::spawn_blocking(move || streams.iter().map(read_reply).collect::<Vec<_>>());
    assert_eq!(replies.await.unwrap(), vec![Err(ErrorKind::ConnectionReset); 4]);
}

fn read_reply(mut stream: &TcpStream) -> Result<String, ErrorKind> {
    let mut name = [0; 2];
    stream.read_exact(&mut name).map_err(|error| error.kind())?;
    Ok(String::from_utf8_lossy(&name).into_owned())
}

/// The pod's node has no proxy, so it does not translate the pod's packets.
#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_node_routes_untranslated_packets_to_the_holder_and_to_its_own_pods() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    site.has_net_admin = true;
    build(
        "ip netns exec n1 nft delete table inet test; ip link add pods up type bridge; host pod
        plug n1 eth1 pods n1-eth1 10.244.1.1/24 fd00:244:1::1/64; plug pod eth0 pods pod 10.244.1.2/24 fd00:244:1::2/64
        ip -n pod route add default via 10.244.1.1; ip -n pod route add default via fd00:244:1::1
        ip -n n2 route add 10.244.1.0/24 via 192.0.2.11; ip -n n2 route add fd00:244:1::/64 via fd00:1::11",
    );
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local"});
    site.create_service("web", json!({"spec": spec})).await;
    move_to(&site, "n1", &[]).await;
    // Some network plugins route a load balancer address to a proxy behind the node.
    serve("pod", 80);
    sh(&format!("ip -n n1 route add {V4} via 10.244.1.2; ip -n pod addr add {V4} dev lo"));
    until_reached("client", V4, |host| host == "pod").await;
    sh(&format!("ip -n n1 route del {V4}; ip -n pod addr del {V4}/32 dev lo"));

    move_to(&site, "n2", &["n1"]).await;
    for address in [V4, V6] {
        let request = in_namespace("pod", move || exchange(&socket(address, 80).to_string(), "", 20));
        assert_eq!(request.join().unwrap().unwrap(), "n2");
    }
}

/// The holder translates another address to its load balancer address, and routes that to a host on the same link.
#[tokio::test]
#[ignore = "needs root and network tools"]
async fn the_holder_routes_packets_that_were_translated_to_its_address() {
    let mut site = start(false).await;
    site.start_announcers("").await;
    move_to(&site, "n1", &[]).await;
    serve("router", 82);
    for (family, address, node, router) in
        [("ip", V4, "192.0.2.11", "192.0.2.1"), ("ip6", V6, "fd00:1::11", "fd00:1::1")]
    {
        sh(&format!(
            "ip -n router addr add {address} dev lo; ip -n n1 route add {address} via {router}
            ip netns exec n1 nft 'table {family} other {{
                chain pre {{ type nat hook prerouting priority -160; tcp dport 82 dnat to {address}; }};
                chain post {{ type nat hook postrouting priority 100; tcp dport 82 masquerade; }}; }}'"
        ));
        until_reached_on_port("client", socket(node, 82), |host| host == "router").await;
    }
}

#[tokio::test]
#[ignore = "needs root, Python and network tools"]
async fn a_node_whose_kernel_rejects_the_rules_against_loops_announces_without_forwarding() {
    let mut site = start(false).await;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../hack/kernel-without.py");
    let mut announcer = site.spawn("n2", &format!("python3 {script} filter@2"), "announce --node-name=n2");
    until_logged(&mut announcer, "joined the election").await;
    site.replace_announcer("n1").await;
    let first = connect("client", V4, "n1").await;
    site.set_endpoints("web", &[("n1", "stopping"), ("n2", "ready")]).await;
    connect("client", V4, "n2").await;
    assert_eq!(round_trip(&first, 1).unwrap_err().kind(), ErrorKind::ConnectionReset);
    let log = announcer.output();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("established connections")).collect();
    std::assert_matches!(warnings[..], [warning] if warning.contains("WARN"));
}
