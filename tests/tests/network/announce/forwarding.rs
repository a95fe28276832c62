//! Tests the forwarding of established connections after a load balancer address has moved to another node.
//!
//! The holder of an address is the node that announces it. A new holder forwards the packets of older connections to the previous holder.
//! In these cases, each connection must survive or be reset, and must not hang.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use rstest::rstest;
use serde_json::json;
use service_tests::eventually::eventually;

use super::connections::{LARGE_REPLY, PORT, connect, round_trip, serve_lines, start_proxies};
use super::lan::{V4, V6};
use super::site::{Server, Site, TIMERS, fetch, until_metric};
use crate::node::{BINARY, sh, until, until_logged};

/// Starts three nodes with proxies, and creates a dual-stack Service with `externalTrafficPolicy: Local`. Its only pod is on n1.
async fn start(binary: &str) -> Site {
    let mut site = Site::without_announcers(Server::Lab, 3).await;
    binary.clone_into(&mut site.announcer_binary);
    start_proxies(&mut site, false);
    add_service_and_announcers(site).await
}

async fn add_service_and_announcers(mut site: Site) -> Site {
    site.has_net_admin = true;
    ["n1", "n2", "n3"].into_iter().for_each(serve_lines);
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    site.set_endpoints("web", &[("n1", "ready")]).await;
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local", "ports": [{"port": PORT}]});
    site.create_service("web", json!({"spec": spec})).await;
    site.start_announcers("").await;
    site
}

/// Makes the pod on `node` the only ready pod, which moves the Service's addresses to that node.
async fn make_only_ready(site: &Site, node: &str) {
    let endpoints = ["n1", "n2", "n3"].map(|host| (host, if host == node { "ready" } else { "terminating" }));
    site.set_endpoints("web", &endpoints).await;
}

/// One connection in each IP family, from behind the router to the pod on a node.
struct Connections {
    node: &'static str,
    streams: [TcpStream; 2],
}

impl Connections {
    async fn to(node: &'static str) -> Self {
        Self { node, streams: [connect("far", V4, node).await, connect("far", V6, node).await] }
    }

    /// Makes the pod on `node` the only ready pod, and connects to that pod.
    async fn after_move(site: &Site, node: &'static str) -> Self {
        make_only_ready(site, node).await;
        Self::to(node).await
    }

    /// Cordons all nodes except `holder`, and connects through that node to the pod on n3.
    async fn through(site: &Site, holder: &str) -> Self {
        for node in ["n3", "n2", "n1"] {
            site.patch_node(node, json!({"spec": {"unschedulable": node != holder}})).await;
        }
        until_metric(holder, "addresses{state=\"announced\"} 2").await;
        Self::to("n3").await
    }

    #[track_caller]
    fn assert_alive(&self) {
        for stream in &self.streams {
            assert_eq!(
                round_trip(stream, 1).map_err(|error| error.kind()),
                Ok(self.node.to_owned()),
                "{stream:?}"
            );
        }
    }

    #[track_caller]
    fn assert_reset(self) {
        for stream in &self.streams {
            assert_eq!(
                round_trip(stream, 1).map_err(|error| error.kind()),
                Err(ErrorKind::ConnectionReset),
                "{stream:?}"
            );
        }
    }
}

async fn until_packets(node: &str, direction: &str) {
    let series = format!("service_announcer_forwarded_packets_total{{direction=\"{direction}\"}} ");
    eventually(&format!("packets {direction} on {node}"), async || {
        let metrics = fetch(node, "/metrics").await;
        metrics.lines().filter_map(|line| line.strip_prefix(&series)).any(|count| count != "0").then_some(())
    })
    .await;
}

fn remove_direct_routes(node: &str, to_ipv4: &str) {
    sh(&format!("ip -n {node} route del fe80::/64 dev eth0; ip -n {node} route add {to_ipv4} via 192.0.2.1"));
}

/// Starts to count the packets that come from the client `far` and are sent back to the router by a node.
fn count_packets_to_router() {
    sh(
        "nft 'table bridge router { counter packets_back { }; chain forward { type filter hook forward priority 0; \
        oifname router ip saddr 198.51.100.2 counter name packets_back; \
        oifname router ip6 saddr fd00:2::2 counter name packets_back; }; }'",
    );
}

#[track_caller]
fn assert_router_got_nothing() {
    let counter = sh("nft list counter bridge router packets_back");
    assert!(counter.contains("packets 0 "), "{counter}");
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn connections_survive_endpoint_gaps_mtu_changes_conntrack_flushes_moves_and_upgrades() {
    let mut site = start(BINARY).await;
    let first = Connections::to("n1").await;
    site.set_endpoints("web", &[("n1", "stopping")]).await;
    until_metric("n2", "addresses{state=\"unannounced\"} 2").await;
    site.set_endpoints("web", &[("n1", "stopping"), ("n2", "ready")]).await;
    let second = Connections::to("n2").await;
    first.assert_alive();
    until_logged(site.announcers.get_mut("n2").unwrap(), "forwarding established connections").await;
    until_metric("n2", &format!("forwarding{{address=\"{V4}\",target=\"n1\"}} 1")).await;
    until_packets("n2", "sent").await;
    until_packets("n1", "received").await;

    sh("for host in 198.51.100.2 fd00:2::2; do ip -n router route add $host dev eth1 mtu lock 1420; done");
    for mut stream in &first.streams {
        stream.write_all(b"!").unwrap();
        stream.read_exact(&mut vec![0; LARGE_REPLY]).unwrap();
    }

    // After the flush, n2 must not forward the packets of its own connections to n1, because the proxy on n1 would drop them.
    sh("ip netns exec n2 conntrack -F");
    second.assert_alive();

    let third = Connections::after_move(&site, "n3").await;
    Connections::after_move(&site, "n2").await;
    for node in ["n2", "n1"] {
        site.replace_announcer(node).await;
        for connections in [&first, &second, &third] {
            connections.assert_alive();
        }
    }

    site.set_endpoints("web", &[("n1", "stopping"), ("n2", "ready"), ("n3", "terminating")]).await;
    sh("ip link set n3 down");
    third.assert_reset();
    first.assert_alive();
    until_logged(site.announcers.get_mut("n2").unwrap(), "no longer forwarding").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn connections_survive_a_stall_and_a_crash_of_the_holder() {
    let mut site = start(BINARY).await;
    let first = Connections::to("n1").await;
    site.set_endpoints("web", &[("n1", "ready"), ("n2", "ready")]).await;
    site.announcers["n1"].signal("STOP").await.unwrap();
    let second = Connections::to("n2").await;
    first.assert_alive();
    site.announcers["n1"].signal("CONT").await.unwrap();
    until_metric("n1", "addresses{state=\"standby\"} 2").await;
    first.assert_alive();

    // The forwarding rules disappear when n2's announcer is killed, so even a delayed ACK can reset the connections that n2 forwarded.
    drop(first);
    site.announcers.remove("n2").unwrap().kill().await.unwrap();
    Connections::to("n1").await;
    second.assert_alive();
    site.replace_announcer("n2").await;
    second.assert_alive();
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_firewall_that_drops_some_forwarded_packets_causes_a_reset_and_a_warning() {
    let mut site = start(BINARY).await;
    let blocked = Connections::to("n1").await;
    for address in [V4, V6] {
        let allowed = connect("client", address, "n1").await;
        thread::spawn(move || {
            while round_trip(&allowed, 1).is_ok() {
                thread::sleep(Duration::from_millis(50));
            }
        });
    }
    sh("ip netns exec n2 nft 'table inet firewall { chain out { type filter hook output priority 0; \
        ip saddr 198.51.100.2 drop; ip6 saddr fd00:2::2 drop; }; }'");
    Connections::after_move(&site, "n2").await;
    blocked.assert_reset();
    until_logged(site.announcers.get_mut("n2").unwrap(), "allow output to the pools' addresses").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_switch_that_filters_source_addresses_causes_a_reset_and_a_warning_in_that_family() {
    let mut site = start(BINARY).await;
    let [ipv4, ipv6] = Connections::to("n1").await.streams;
    sh("nft 'table bridge guard { chain pre { type filter hook prerouting priority 0; \
        iifname n2 ip saddr 198.51.100.2 drop; }; }'");
    Connections::after_move(&site, "n2").await;
    // The reset comes in response to a retransmission, and the interval between retransmissions doubles each time.
    ipv4.set_read_timeout(Some(Duration::from_mins(2))).unwrap();
    let filtered = thread::spawn(move || round_trip(&ipv4, 1).map_err(|error| error.kind()));
    until("the end of the IPv4 connection", || {
        assert_eq!(round_trip(&ipv6, 1).unwrap(), "n1");
        filtered.is_finished()
    })
    .await;
    assert_eq!(filtered.join().unwrap(), Err(ErrorKind::ConnectionReset));
    until_logged(site.announcers.get_mut("n2").unwrap(), "accept any source address").await;
}

#[rstest]
#[case::no_route_to_the_client("ip -4 route del default; ip -6 route del default")]
#[case::no_ip_forwarding(
    "cd /proc/sys/net; echo 0 >ipv4/conf/eth0/forwarding; echo 0 >ipv6/conf/all/forwarding"
)]
#[tokio::test]
#[ignore = "needs root and network tools"]
async fn only_the_connections_of_a_previous_holder_that_cannot_route_are_reset(#[case] fault: &str) {
    let site = start(BINARY).await;
    // The pods use the host's network, so a holder has to route packets only if the pod is on another node.
    let spec = json!({"externalTrafficPolicy": "Cluster"});
    site.send("PATCH", "/api/v1/namespaces/default/services/web", json!({"spec": spec})).await;
    site.set_endpoints("web", &[("n3", "ready")]).await;
    let first = Connections::through(&site, "n1").await;
    let second = Connections::through(&site, "n2").await;
    Connections::through(&site, "n3").await;
    first.assert_alive();
    sh(&format!("ip netns exec n1 sh -ec '{fault}'"));
    first.assert_reset();
    second.assert_alive();
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn no_packet_is_forwarded_through_the_router() {
    let mut site = start(BINARY).await;
    let moved = Connections::to("n1").await;
    let direct = Connections::after_move(&site, "n2").await;
    moved.assert_alive();
    count_packets_to_router();
    remove_direct_routes("n2", "192.0.2.11");
    moved.assert_reset();
    direct.assert_alive();
    assert_router_got_nothing();
    until_logged(site.announcers.get_mut("n2").unwrap(), "direct route").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_previous_holder_relays_packets_from_a_stale_router_only_over_a_direct_route() {
    let site = start(BINARY).await;
    let first = Connections::to("n1").await;
    Connections::after_move(&site, "n2").await;
    Connections::after_move(&site, "n3").await;
    until("the rules that relay", || sh("ip netns exec n2 nft list ruleset").matches("set 194").count() == 2)
        .await;
    sh(&format!(
        "mac=$(ip netns exec n2 cat /sys/class/net/eth0/address)
        for address in {V4} {V6}; do ip -n router neigh replace $address dev eth0 lladdr $mac nud permanent; done"
    ));
    first.assert_alive();
    count_packets_to_router();
    remove_direct_routes("n2", "192.0.2.13");
    first.assert_reset();
    assert_router_got_nothing();
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn connections_survive_a_move_when_they_reuse_the_source_ports_of_closed_connections() {
    // A client behind a NAT reuses the source ports of closed connections, with unrelated TCP sequence numbers. For about one new
    // connection in four, conntrack on the earlier holder mistakes the packets for part of the closed connection.
    let connect_through_nat = async |node| {
        sh("ip netns exec far nft 'table ip nat { chain post { type nat hook postrouting priority 100; \
                ip protocol tcp snat to 198.51.100.2:20000-20047; }; }'
            ip netns exec far conntrack -F");
        let mut streams = Vec::new();
        for _ in 0..32 {
            streams.push(connect("far", V4, node).await);
        }
        streams
    };
    let site = start(BINARY).await;
    connect("client", V4, "n1").await;
    drop(connect_through_nat("n1").await);
    until("closed connections that are over a second old", || {
        let entries = sh("ip netns exec n1 conntrack -L -p tcp -s 198.51.100.2");
        entries.lines().all(|entry| entry.split_whitespace().nth(2).unwrap().parse::<u32>().unwrap() < 119)
    })
    .await;
    make_only_ready(&site, "n2").await;
    connect("client", V4, "n2").await;
    let streams = connect_through_nat("n2").await;
    make_only_ready(&site, "n3").await;
    connect("client", V4, "n3").await;
    for stream in &streams {
        assert_eq!(round_trip(stream, 1).unwrap(), "n2");
    }
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn connections_survive_a_move_although_the_proxies_drop_invalid_packets() {
    let site = add_service_and_announcers(Site::without_announcers(Server::Lab, 3).await).await;
    let _proxies = ["n1", "n2", "n3"].map(|node| {
        site.spawn(
            node,
            "",
            &format!("proxy --proxy-mode=iptables --hostname-override={node} --conntrack-max-per-core=0"),
        )
    });
    for node in &site.nodes {
        let rules = || sh(&format!("ip netns exec {node} sh -c 'iptables-save; ip6tables-save'"));
        until("the rules that drop invalid packets", || rules().matches("INVALID").count() == 2).await;
    }
    // The pod is on another node than the holder, so that the packets pass the chain `KUBE-FORWARD`.
    let patch = json!({"spec": {"externalTrafficPolicy": "Cluster"}});
    site.send("PATCH", "/api/v1/namespaces/default/services/web", patch).await;
    site.set_endpoints("web", &[("n3", "ready")]).await;
    let first = Connections::through(&site, "n1").await;
    let second = Connections::through(&site, "n2").await;
    Connections::through(&site, "n3").await;
    for mut stream in first.streams.iter().chain(&second.streams) {
        assert_eq!(round_trip(stream, 2 << 20).unwrap(), "n3");
        stream.write_all(b"!").unwrap();
        stream.read_exact(&mut vec![0; LARGE_REPLY]).unwrap();
    }
    until_packets("n1", "received").await;
    until_packets("n2", "received").await;
}

#[tokio::test]
#[ignore = "needs root, Python and network tools"]
async fn a_kernel_that_cannot_reject_packets_forwards_connections_and_warns_once() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../hack/kernel-without.py");
    let mut site = start(BINARY).await;
    site.announcers.remove("n2").unwrap().terminate().await.unwrap();
    let mut announcer =
        site.spawn("n2", &format!("python3 {script} reject"), &format!("announce --node-name=n2 {TIMERS}"));
    until_logged(&mut announcer, "joined the election").await;
    let first = Connections::to("n1").await;
    Connections::after_move(&site, "n2").await;
    first.assert_alive();
    let log = announcer.output();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("CONFIG_NFT")).collect();
    std::assert_matches!(warnings[..], [warning] if warning.contains("WARN") && warning.contains("REJECT"));
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn connections_are_still_forwarded_after_the_interfaces_were_renamed() {
    let site = start(BINARY).await;
    let first = Connections::to("n1").await;
    Connections::after_move(&site, "n2").await;
    for node in ["n1", "n2"] {
        sh(&format!("ip -n {node} link set eth0 name lan0"));
        until("the rules for the new name", || {
            !sh(&format!("ip netns exec {node} nft list ruleset")).contains("eth0")
        })
        .await;
    }
    first.assert_alive();
}

/// `SCM_OLD_BINARY` names the binary of the release to upgrade from. By default, the test upgrades from the current build.
#[tokio::test]
#[ignore = "needs root and network tools"]
async fn addresses_move_with_their_connections_at_each_step_of_an_upgrade_and_a_rollback() {
    let previous = std::env::var("SCM_OLD_BINARY").unwrap_or_else(|_| BINARY.to_owned());
    let mut site = start(&previous).await;
    for binary in [BINARY, &previous] {
        binary.clone_into(&mut site.announcer_binary);
        for (node, next) in [("n1", "n2"), ("n2", "n3"), ("n3", "n1")] {
            let on_upgraded_node = Connections::after_move(&site, node).await;
            site.replace_announcer(node).await;
            assert_eq!(site.until_holder("web", V4).await, node);
            on_upgraded_node.assert_alive();
            let other = Connections::after_move(&site, next).await;
            on_upgraded_node.assert_alive();
            Connections::after_move(&site, node).await;
            on_upgraded_node.assert_alive();
            other.assert_alive();
        }
    }
}
