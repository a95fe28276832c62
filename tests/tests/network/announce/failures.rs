//! Tests how the announcers handle failures of nodes, links and the API server.
//!
//! An announcer runs on each node. The holder of a load balancer address is the node whose announcer answers ARP and NDP requests for that
//! address. The other nodes are on standby.

use std::time::Duration;

use rstest::rstest;
use serde_json::json;
use service_tests::eventually::eventually;
use tokio::time::sleep;

use super::lan::{V4, V6, build, responders, until_only_responder, until_reached};
use super::site::{POOLS, Server, Site, fetch, until_metric};
use crate::node::{sh, until, until_logged};

/// Waits until connections to both addresses of `web` reach a node that `is_wanted` accepts, both from the local link and through the
/// router.
async fn until_reached_everywhere(is_wanted: impl Fn(&str) -> bool) {
    for (from, address) in [("client", V4), ("client", V6), ("far", V4), ("far", V6)] {
        until_reached(from, address, &is_wanted).await;
    }
}

#[rstest]
#[case::two_nodes(2)]
#[case::three_nodes(3)]
#[tokio::test]
#[ignore = "needs root and network tools"]
async fn addresses_fail_over_from_an_isolated_holder_and_do_not_move_back(#[case] nodes: usize) {
    let site = Site::start(Server::Lab, nodes).await;
    let first = site.until_holder("web", V4).await;
    until_reached_everywhere(|_| true).await;
    until_metric(&first, &format!("announced{{address=\"{V4}\",interface=\"eth0\"}} 1")).await;

    sh(&format!("ip link set {first} nomaster"));
    until_reached_everywhere(|node| node != first).await;
    until_metric(&first, "peers 0").await;
    // The isolated node announces both addresses, regardless of which addresses it held before.
    until_metric(&first, "addresses{state=\"announced\"} 2").await;
    let second = until_reached("far", V4, |_| true).await;

    sh(&format!("ip link set {first} master lan"));
    until_metric(&first, "addresses{state=\"standby\"} 2").await;
    until_only_responder(V4, &second).await;
    assert_eq!(site.until_holder("web", V4).await, second);
    until_reached_everywhere(|node| node != first).await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn one_node_answers_with_heartbeats_blocked_and_after_a_partition_or_a_pause() {
    let mut site = Site::start(Server::Lab, 3).await;
    let first = site.until_holder("web", V4).await;
    sh(
        "nft 'table bridge block { chain pre { type filter hook prerouting priority 0; udp dport 10267 drop; }; }'",
    );
    for node in &site.nodes {
        until_metric(node, "peers 0").await;
    }
    for (_, standby) in site.announcers.iter_mut().filter(|(node, _)| **node != first) {
        until_logged(standby, "UDP port 10267").await;
    }
    for address in [V4, V6] {
        until_only_responder(address, &site.until_holder("web", address).await).await;
    }
    sh("nft delete table bridge block");
    site.until_all_peers_seen().await;

    // Partition the network. The holder and one other node still exchange heartbeats, so the holder does not consider itself isolated.
    let holder = site.until_holder("web", V4).await;
    let others: Vec<_> = site.nodes.iter().filter(|node| **node != holder).collect();
    sh(&format!(
        "ip link add island up type bridge; for port in {holder} {}; do ip link set $port master island; done",
        others[0]
    ));
    until_reached_everywhere(|node| node == others[1]).await;
    sh(&format!("for port in {holder} {}; do ip link set $port master lan; done", others[0]));
    site.until_all_peers_seen().await;
    let holder = site.until_holder("web", V4).await;
    until_only_responder(V4, &holder).await;
    until_reached("far", V4, |node| node == holder).await;

    site.announcers[&holder].signal("STOP").await.unwrap();
    let successor = until_reached("far", V4, |node| node != holder).await;
    site.announcers[&holder].signal("CONT").await.unwrap();
    until_metric(&holder, "addresses{state=\"announced\"} 0").await;
    assert_eq!(site.until_holder("web", V4).await, successor);
    until_reached("far", V4, |node| node == successor).await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_holder_whose_broadcasts_are_lost_is_found_by_unicast() {
    let site = Site::start(Server::Lab, 2).await;
    let holder = site.until_holder("web", V4).await;
    site.until_holder("web", V6).await;
    let standby = site.nodes.iter().find(|node| **node != holder).unwrap();
    let takeovers = async || {
        let metrics = fetch(standby, "/metrics").await;
        metrics.lines().find(|line| line.starts_with("service_announcer_takeovers_total")).unwrap().to_owned()
    };
    let before = takeovers().await;
    sh("nft 'table bridge block { chain pre { type filter hook prerouting priority 0; \
        ether daddr & 01:00:00:00:00:00 == 01:00:00:00:00:00 drop; }; }'");
    until_metric(standby, "blocked_peers 1").await;
    assert_eq!(takeovers().await, before);
}

#[tokio::test]
#[ignore = "needs root, kube-apiserver and network tools"]
async fn addresses_fail_over_while_kube_apiserver_is_down() {
    let mut site = Site::start(Server::KubeApiserver, 3).await;
    let first = site.until_holder("web", V4).await;
    until_reached_everywhere(|_| true).await;
    let service = site.get("/api/v1/namespaces/default/services/web").await;
    assert_eq!(service["status"]["conditions"].as_array().unwrap().len(), 2, "{service}");

    site.control_plane.clear();
    for node in &site.nodes {
        eventually(&format!("a failed watch on {node}"), async || {
            let metrics = fetch(node, "/metrics").await;
            let mut ages =
                metrics.lines().filter(|line| line.starts_with("service_controller_watch_stale_seconds"));
            ages.any(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 2.0).then_some(())
        })
        .await;
    }
    until_only_responder(V4, &first).await;
    assert_eq!(fetch(&first, "/readyz").await.trim(), "ok");
    sh(&format!("ip link set {first} nomaster"));
    site.announcers.remove(&first).unwrap().kill().await.unwrap();
    until_reached_everywhere(|node| node != first).await;

    let second = until_reached("far", V4, |_| true).await;
    assert!(site.announcers.remove(&second).unwrap().terminate().await.unwrap().success());
    until_reached_everywhere(|node| node != first && node != second).await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_restart_of_the_switch_moves_nothing() {
    let site = Site::start(Server::Lab, 2).await;
    let holder = site.until_holder("web", V4).await;
    let standby = site.nodes.iter().find(|node| **node != holder).unwrap();
    sh("for port in n1 n2; do ip link set $port down; done; ip link del lan");
    site.until_condition("web", "False NoInterface").await;
    // Give the router wrong neighbour entries, which only a gratuitous ARP or NDP packet from the holder can correct.
    sh(&format!(
        "for address in {V4} {V6}; do ip -n router neigh replace $address lladdr 02:00:00:00:00:01 dev eth0 nud reachable; done
        ip link add lan up type bridge; ip link set {standby} up"
    ));
    // The standby node gets its carrier first, while no switch port forwards traffic yet.
    sleep(Duration::from_secs(3)).await;
    sh(&format!("for port in {holder} router client; do ip link set $port master lan up; done"));
    sh(&format!("ip link set {standby} master lan"));
    until_reached_everywhere(|_| true).await;
    assert_eq!(site.until_holder("web", V4).await, holder);
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn only_the_matching_interface_answers_and_losing_its_carrier_moves_the_address() {
    const ADDRESS: &str = "203.0.113.100";
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    // Both interfaces of a node are on one switch, so both receive the client's ARP request.
    build(
        "for n in 1 2; do plug n$n eth1 lan n$n-eth1 203.0.113.1$n/24 fd00:3::1$n/64; done
        ip -n client addr add 203.0.113.2/24 dev eth0",
    );
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{ADDRESS}/32")]})).await;
    site.create_service("web", json!({})).await;
    site.until_condition("web", &format!("announces {ADDRESS} on eth1")).await;
    let first = until_reached("client", ADDRESS, |_| true).await;
    until_only_responder(ADDRESS, &format!("{first}-eth1")).await;

    sh(&format!("ip link set {first}-eth1 down"));
    let second = until_reached("client", ADDRESS, |node| node != first).await;
    until_only_responder(ADDRESS, &format!("{second}-eth1")).await;
    sh(&format!("ip link set {second}-eth1 down"));
    site.until_condition("web", "False NoInterface").await;
    assert!(responders(ADDRESS).await.is_empty());

    site.send("PATCH", &format!("{POOLS}/lan"), json!({"spec": {"interfaces": ["eth0"]}})).await;
    site.until_condition("web", &format!("announces {ADDRESS} on eth0")).await;
    site.until_holder("web", ADDRESS).await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn multicast_and_unicast_solicitations_are_answered_under_mld_snooping() {
    let site = Site::start(Server::Lab, 2).await;
    sh("ip link set lan type bridge mcast_snooping 1 mcast_query_response_interval 50 mcast_startup_query_interval 100
        ip link set lan type bridge mcast_querier 1; for port in n1 n2; do bridge link set dev $port mcast_flood off; done");
    let holder = site.until_holder("web", V6).await;
    let is_joined = || sh("bridge mdb show").contains(&format!("port {holder} grp ff02::1:ff00:100"));
    until("the solicited-node group on the switch", is_joined).await;
    until_only_responder(V6, &holder).await;

    // The kernel confirms a neighbour entry in the state `probe` only with unicast solicitations.
    let mac = sh(&format!("ip netns exec {holder} cat /sys/class/net/eth0/address"));
    eventually("a reply to a unicast solicitation", async || {
        sh(&format!("ip -n client neigh replace {V6} lladdr {} dev eth0 nud probe", mac.trim()));
        sleep(Duration::from_millis(200)).await;
        sh(&format!("ip -n client neigh show {V6}")).contains("REACHABLE").then_some(())
    })
    .await;

    sh(&format!("ip netns exec client sh -c 'cd /proc/sys/net/ipv6; echo 1 >conf/eth0/accept_dad; echo 30 >conf/eth0/dad_transmits'
        ip -n client addr add {V6}/64 dev eth0"));
    until("a failed duplicate address detection", || sh("ip -n client addr").contains("dadfailed")).await;

    site.send("DELETE", "/api/v1/namespaces/default/services/web", json!({})).await;
    until("leaving the group", || !sh(&format!("ip -n {holder} maddr")).contains("ff02::1:ff00:100")).await;
}
