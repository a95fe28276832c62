//! Tests which node becomes the holder of a load balancer address, that is, the node that announces it.
//!
//! Nodes are ranked by how well they can serve the address. A better node must take over even if the holder still sends heartbeats.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use service_tests::eventually::eventually;

use super::lan::{SECONDARY_V4, V4, V6, add_secondary_network, build, until_only_responder, until_reached};
use super::site::{POOLS, Server, Site, until_metric};
use crate::node::{exchange, in_namespace, sh, until, until_logged};

/// Serves a fake proxy health check on a node, and returns the flag that decides whether the check passes.
fn health_check(node: &str) -> Arc<AtomicBool> {
    let listener = in_namespace(node, || TcpListener::bind("127.0.0.1:10256").unwrap()).join().unwrap();
    let is_healthy = Arc::new(AtomicBool::new(true));
    let health_flag = Arc::clone(&is_healthy);
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let status = if is_healthy.load(Ordering::Relaxed) { 200 } else { 503 };
            let response = format!("HTTP/1.0 {status} \r\n\r\n");
            let _ = stream.read(&mut [0; 100]).and_then(|_| stream.write_all(response.as_bytes()));
        }
    });
    health_flag
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_node_in_the_subnet_is_preferred_to_a_node_with_only_a_default_route() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    add_secondary_network("1");
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{SECONDARY_V4}/32")]})).await;
    site.create_service("web", json!({})).await;
    let announced_by = |node| format!("node {node} announces {SECONDARY_V4} on eth1");
    site.until_condition("web", &announced_by("n1")).await;

    site.announcers["n1"].signal("STOP").await.unwrap();
    site.until_condition("web", "on eth0, the interface of its default route").await;
    site.patch_node("n1", json!({"spec": {"unschedulable": true}})).await;
    site.announcers["n1"].signal("CONT").await.unwrap();
    site.until_condition("web", &announced_by("n1")).await;
    until_metric("n2", "addresses{state=\"standby\"} 1").await;
    until_reached("client", SECONDARY_V4, |node| node == "n1").await;

    // The holder loses its own address, as when a DHCP lease expires.
    site.patch_node("n1", json!({"spec": {"unschedulable": false}})).await;
    build("plug n2 eth1 side n2-eth1 203.0.113.12/24 fd00:3::12/64; ip -n n1 -4 addr flush dev eth1");
    until_reached("client", SECONDARY_V4, |node| node == "n2").await;
    site.until_condition("web", &announced_by("n2")).await;
    sh("ip -n n2 link set eth1 down; ip -n n2 link set eth1 name side0 up");
    site.until_condition("web", "on side0").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_address_that_has_left_its_pool_follows_the_node_selector_of_that_pool() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    site.start_announcers("").await;
    let only = |node| json!({"matchLabels": {"name": node}});
    site.create_pool(json!({"addresses": [format!("{V4}/32")], "nodeSelector": only("n1")})).await;
    site.create_service("web", json!({})).await;
    until_only_responder(V4, "n1").await;

    for spec in [json!({"addresses": ["192.0.2.200/32"]}), json!({"nodeSelector": only("n2")})] {
        site.send("PATCH", &format!("{POOLS}/lan"), json!({"spec": spec})).await;
    }
    until_only_responder(V4, "n2").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_address_keeps_its_interface_and_nodes_when_its_pool_shrinks_or_is_deleted() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    add_secondary_network("1 2");
    sh("for n in 1 2; do ip -n n$n -4 addr flush dev eth1; done");
    site.start_announcers("").await;
    let selector = json!({"matchLabels": {"name": "n2"}});
    site.create_pool(
        json!({"addresses": [format!("{SECONDARY_V4}/32")], "interfaces": ["eth1"], "nodeSelector": selector}),
    )
    .await;
    site.create_service("web", json!({})).await;
    until_only_responder(SECONDARY_V4, "n2-eth1").await;

    site.send("PATCH", &format!("{POOLS}/lan"), json!({"spec": {"addresses": ["203.0.113.200/32"]}})).await;
    site.announcers.clear();
    site.start_announcers("").await;
    until_only_responder(SECONDARY_V4, "n2-eth1").await;
    site.send("DELETE", &format!("{POOLS}/lan"), json!({})).await;
    until_only_responder(SECONDARY_V4, "n2-eth1").await;

    // Restarted announcers cannot know which interface the deleted pool named, so they do not announce the address.
    site.announcers.clear();
    site.start_announcers("").await;
    site.until_condition("web", "False NoInterface").await;
    site.until_condition("web", "put the address in a pool again").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_address_stays_in_its_subnet_when_its_pool_moves_to_another_network() {
    let mut site = Site::without_announcers(Server::Lab, 1).await;
    add_secondary_network("1");
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")], "interfaces": ["eth0"]})).await;
    site.create_service("web", json!({})).await;
    until_only_responder(V4, "n1").await;

    let spec = json!({"addresses": [format!("{SECONDARY_V4}/32")], "interfaces": ["eth1"]});
    site.send("PATCH", &format!("{POOLS}/lan"), json!({"spec": spec})).await;
    site.announcers.clear();
    site.start_announcers("").await;
    until_only_responder(V4, "n1").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_node_answers_only_for_enabled_ip_families_and_on_the_interface_with_the_route() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    build(
        "ip netns exec n1 sh -c 'echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6'
        plug n2 eth1 lan n2-eth1 192.0.2.22/24 fd00:1::22/64",
    );
    site.patch_node("n2", json!({"spec": {"unschedulable": true}})).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    site.create_service("web", json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}})).await;
    until_only_responder(V4, "n1").await;
    until_only_responder(V6, "n2").await;
    assert!(site.announcers.remove("n1").unwrap().terminate().await.unwrap().success());
    until_only_responder(V4, "n2").await;
    sh("ip -n n2 route del 192.0.2.0/24 dev eth0");
    until_only_responder(V4, "n2-eth1").await;

    assert!(site.announcers.remove("n2").unwrap().terminate().await.unwrap().success());
    assert!(site.condition("web").await.starts_with("False NoAnnouncer"));
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_node_without_a_usable_link_local_address_holds_an_ipv6_address_only_as_a_last_resort() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    sh("ip -n client addr add fe80::99/64 dev eth0
        for node in n1 n2; do
            ip netns exec $node sh -ec 'cd /proc/sys/net/ipv6/conf/eth0; echo 1 >accept_dad; echo 255 >dad_transmits'
            ip -n $node -6 addr flush dev eth0 scope link
        done
        ip -n n1 addr add fe80::99/64 dev eth0");
    until("the failure of the address", || sh("ip -n n1 addr").contains("dadfailed")).await;
    site.patch_node("n2", json!({"spec": {"unschedulable": true}})).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    site.create_service("web", json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}})).await;
    let caveat = "although it has no usable IPv6 link-local address";
    site.until_condition("web", &format!("node n1 announces {V6} on eth0, {caveat}")).await;
    site.until_warning("web", "AnnouncerDegraded").await;

    // This address stays tentative throughout the test.
    sh("ip -n n2 addr add fe80::12/64 dev eth0");
    until_only_responder(V6, "n2").await;
    assert_eq!(site.until_holder("web", V4).await, "n1");
    assert!(!site.condition("web").await.contains(caveat));

    // The holder of the IPv4 address writes the condition, so it reports the other holder's fault too.
    site.patch_node("n2", json!({"spec": {"unschedulable": false}})).await;
    sh("ip -n n2 addr del fe80::12/64 dev eth0");
    site.until_condition("web", &format!("node n2 announces {V6}, {caveat}")).await;
    sh("ip -n n1 addr add fe80::11/64 dev eth0 nodad");
    until_reached("far", V6, |node| node == "n1").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_holder_is_replaced_if_its_proxy_is_unhealthy_or_it_receives_no_packets() {
    let mut site = Site::without_announcers(Server::Lab, 3).await;
    let checks = ["n1", "n2", "n3"].map(|node| (node, health_check(node)));
    site.start_announcers("--proxy-healthz-address=127.0.0.1:10256").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    site.create_service("web", json!({})).await;
    let first = site.until_holder("web", V4).await;

    for (node, is_healthy) in &checks {
        is_healthy.store(*node != first, Ordering::Relaxed);
    }
    let second = until_reached("client", V4, |node| node != first).await;
    until_logged(site.announcers.get_mut(&first).unwrap(), "this node's proxy is unhealthy").await;

    sh(&format!(
        "nft 'table bridge block {{ chain post {{ type filter hook postrouting priority 0; oifname {second} drop; }}; }}'"
    ));
    let third = until_reached("client", V4, |node| node != second).await;
    assert_ne!(third, first);
    assert_eq!(site.until_holder("web", V4).await, third);
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_holder_cut_off_from_the_api_server_is_replaced_when_its_pod_moves() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    site.set_endpoints("web", &[("n1", "ready")]).await;
    site.create_service("web", json!({"spec": {"externalTrafficPolicy": "Local"}})).await;
    assert_eq!(site.until_holder("web", V4).await, "n1");

    sh("ip -n n1 link set lo down");
    site.set_endpoints("web", &[("n2", "ready")]).await;
    until_only_responder(V4, "n2").await;
    site.until_condition("web", "node n2 announces").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_interface_without_an_address_works_with_the_settings_of_the_guide() {
    let mut site = Site::without_announcers(Server::Lab, 1).await;
    add_secondary_network("1");
    build(
        "ip -n n1 -4 addr flush dev eth1; plug router eth2 side router-eth2 203.0.113.1/24 fd00:3::1/64
        ip netns exec n1 nft insert rule inet test pre tcp dport 80 dnat ip to 192.0.2.11:8000
        ip netns exec router sh -c 'echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter'",
    );
    let set_rp_filter = |mode| {
        sh(&format!(
            "ip netns exec n1 sh -c 'cd /proc/sys/net/ipv4/conf; echo {mode} | tee all/rp_filter eth1/rp_filter'"
        ))
    };
    set_rp_filter(2);
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{SECONDARY_V4}/32")], "interfaces": ["eth1"]})).await;
    site.create_service("web", json!({})).await;
    until_only_responder(SECONDARY_V4, "n1-eth1").await;
    let attempt = in_namespace("far", || exchange(&format!("{SECONDARY_V4}:80"), "", 1));
    assert_eq!(attempt.join().unwrap().unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    site.until_condition("web", "on eth1, although rp_filter drops").await;
    site.until_warning("web", "AnnouncerDegraded").await;
    sh("ip -n n1 route add 198.51.100.0/24 via 203.0.113.1 dev eth1 onlink");
    eventually("the effect of the return route", async || {
        site.condition("web").await.ends_with("on eth1").then_some(())
    })
    .await;
    sh("ip -n n1 route del 198.51.100.0/24");
    site.until_condition("web", "on eth1, although rp_filter drops").await;
    set_rp_filter(0);
    until_reached("far", SECONDARY_V4, |node| node == "n1").await;
    eventually("the end of the warning", async || {
        site.condition("web").await.ends_with("on eth1").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_node_whose_rp_filter_drops_the_clients_holds_an_address_only_as_a_last_resort() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    add_secondary_network("1 2");
    sh("ip -n n1 -4 addr flush dev eth1
        for node in n1 n2; do ip netns exec $node sh -c 'echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter'; done");
    site.patch_node("n2", json!({"spec": {"unschedulable": true}})).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{SECONDARY_V4}/32")], "interfaces": ["eth1"]})).await;
    site.create_service("web", json!({})).await;
    until_reached("client", SECONDARY_V4, |node| node == "n2").await;

    assert!(site.announcers.remove("n2").unwrap().terminate().await.unwrap().success());
    site.until_condition("web", &format!("node n1 announces {SECONDARY_V4} on eth1, although rp_filter"))
        .await;
}
