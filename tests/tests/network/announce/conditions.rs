//! Tests the conditions and Events that the announcers report, and checks that the announcers write nothing else.
//!
//! An announcer runs on each node and answers ARP and NDP requests for load balancer addresses. The holder of an address is the node that
//! currently announces it.

use std::net::UdpSocket;
use std::time::Duration;

use rstest::rstest;
use serde_json::json;
use service_tests::{cli::user::has, eventually::eventually};
use tokio::time::sleep;

use super::lan::{V4, V6, responders, until_only_responder, until_reached};
use super::site::{METALLB, POOLS, SERVICES, Server, Site, condition_of, until_metric};
use crate::node::{BINARY, in_namespace, sh, until};

/// Waits until there has been no API write for longer than the intervals between heartbeats, probes and health checks.
async fn until_idle(site: &Site) {
    eventually("the end of the writes", async || {
        let last = site.proxy.last_write();
        sleep(Duration::from_secs(4)).await;
        (site.proxy.last_write() == last).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn idle_announcers_with_a_thousand_services_write_nothing() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    site.create_pool(json!({"addresses": ["10.1.0.0/22", "fd00:1::1:0/112"]})).await;
    for number in 0..1000 {
        let family = if number % 2 == 0 { "IPv4" } else { "IPv6" };
        site.create_service(&format!("s{number}"), json!({"spec": {"ipFamilies": [family]}})).await;
    }
    site.start_announcers("").await;
    eventually("a condition on every Service", async || {
        sleep(Duration::from_secs(1)).await;
        (site.proxy.last_write().elapsed().as_secs() >= 1).then_some(())?;
        let list = site.get(SERVICES).await;
        let announced = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|service| condition_of(service).starts_with("True"));
        (announced.count() == 1000).then_some(())
    })
    .await;
    until_idle(&site).await;
    sh("ip -n client route add 10.1.0.0/22 dev eth0");
    site.announcers.remove("n1").unwrap().kill().await.unwrap();
    until_metric("n2", "addresses{state=\"announced\"} 1000").await;
    for address in ["10.1.1.200", "fd00:1::1:1f0"] {
        until_only_responder(address, "n2").await;
    }
}

#[rstest]
#[case::lab(Server::Lab)]
#[case::kube_apiserver(Server::KubeApiserver)]
#[tokio::test]
#[ignore = "needs root, kube-apiserver and network tools"]
async fn the_condition_explains_why_an_address_is_not_announced(#[case] server: Server) {
    let mut site = Site::without_announcers(server, 2).await;
    site.start_announcers("").await;
    site.send("POST", "/api/v1/namespaces", json!({"metadata": {"name": "metallb-system"}})).await;
    site.create_metallb_object("IPAddressPool", "lan", json!({"addresses": [format!("{V4}/32")]})).await;
    site.create_service("web", json!({})).await;
    site.until_condition("web", "False NoAdvertisement").await;
    site.until_warning("web", "NoAdvertisement").await;
    assert!(responders(V4).await.is_empty());

    let spec = json!({"nodeSelectors": [{"matchLabels": {"name": "n2"}}]});
    site.create_metallb_object("L2Advertisement", "lan", spec).await;
    assert_eq!(site.until_holder("web", V4).await, "n2");

    let labels = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    site.patch_node("n2", json!({"metadata": {"labels": labels}})).await;
    site.until_condition("web", "False NoEligibleNode").await;
    assert!(responders(V4).await.is_empty());
    site.announcers.clear();
    site.start_announcers("--ignore-exclude-lb").await;
    assert_eq!(site.until_holder("web", V4).await, "n2");

    // A Service keeps its address when the pool is deleted, and loses the condition when its type changes.
    site.send("DELETE", &format!("{METALLB}/ipaddresspools/lan"), json!({})).await;
    until_idle(&site).await;
    until_only_responder(V4, "n2").await;
    let patch = json!({"spec": {"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}});
    site.send("PATCH", &format!("{SERVICES}/web"), patch).await;
    until_metric("n2", "addresses{state=\"announced\"} 0").await;
    eventually("the removal of the condition", async || site.condition("web").await.is_empty().then_some(()))
        .await;
    until_idle(&site).await;
    assert_eq!((site.condition("web").await, responders(V4).await), (String::new(), Vec::new()));
    assert_eq!(site.get(&format!("{SERVICES}/web")).await["metadata"]["annotations"], json!(null));
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn the_condition_reports_a_missing_interface_or_an_address_already_on_the_node() {
    let mut site = Site::without_announcers(Server::Lab, 1).await;
    sh(&format!("ip -n n1 addr add {V4}/32 dev eth0"));
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [V4, V6], "interfaces": ["eht0"]})).await;
    site.create_service("web", json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}})).await;
    site.until_condition("web", "False NoInterface").await;
    has(
        &site.condition("web").await,
        &["node n1 has it on eth0", "named eht0; connect one, or correct the pool"],
    );
}

#[rstest]
#[case::ipv4(V4, "IPv4", 32)]
#[case::ipv6(V6, "IPv6", 128)]
#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_address_conflict_is_reported_but_does_not_stop_a_working_service(
    #[case] address: &str,
    #[case] family: &str,
    #[case] bits: u8,
) {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    let change_router_address = |verb| sh(&format!("ip -n router addr {verb} {address}/{bits} dev eth0"));
    let mac = sh("ip netns exec router cat /sys/class/net/eth0/address");
    change_router_address("add");
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{address}/{bits}")]})).await;
    site.create_service("web", json!({"spec": {"ipFamilies": [family]}})).await;
    site.until_condition(
        "web",
        &format!("False AddressConflict: {address} is not announced: the host {}", mac.trim()),
    )
    .await;
    site.until_warning("web", "AddressConflict").await;
    until_only_responder(address, "router").await;

    change_router_address("del");
    let first = site.until_holder("web", address).await;
    // The announcers remember the router as the address's previous owner, and would give the address back to it. With a new MAC address,
    // the router counts as an unrelated host. The new holder then detects it as a conflict during the failover.
    let mac = "02:00:00:00:00:01";
    sh(&format!("ip -n router link set eth0 address {mac}"));
    change_router_address("add");
    site.announcers.remove(&first).unwrap().kill().await.unwrap();
    site.until_condition("web", &format!("but the host {mac} answers for it too")).await;
    assert!(site.condition("web").await.starts_with("True Announced"));
    eventually("two replies", async || (responders(address).await.len() == 2).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn node_addresses_and_addresses_outside_the_pools_are_not_announced() {
    let mut site = Site::start(Server::Lab, 2).await;
    site.until_holder("web", V4).await;
    site.control_plane.pop();
    // A Node may list the address of a load balancer as its own external address.
    let addresses =
        json!([{"type": "InternalIP", "address": "192.0.2.11"}, {"type": "ExternalIP", "address": V4}]);
    site.send("PATCH", "/api/v1/nodes/n1/status", json!({"status": {"addresses": addresses}})).await;
    site.send("PATCH", &format!("{POOLS}/lan"), json!({"spec": {"addresses": ["192.0.2.11-192.0.2.109"]}}))
        .await;
    for (name, address) in [("node", "192.0.2.11"), ("outside", "192.0.2.200")] {
        site.create_service(name, json!({})).await;
        let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}});
        site.send("PATCH", &format!("{SERVICES}/{name}/status"), status).await;
    }
    site.until_condition(
        "node",
        "False AddressConflict: 192.0.2.11 is not announced: it is an address of Node n1",
    )
    .await;
    until_only_responder("192.0.2.11", "n1").await;
    site.until_holder("web", V4).await;
    assert_eq!(
        (site.condition("outside").await, responders("192.0.2.200").await),
        (String::new(), Vec::new())
    );

    site.send(
        "PATCH",
        &format!("{SERVICES}/node/status"),
        json!({"status": {"loadBalancer": {"ingress": null}}}),
    )
    .await;
    eventually("the removal of the condition", async || {
        site.condition("node").await.is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn probes_reach_a_new_process_that_listens_on_all_addresses() {
    let mut site = Site::without_announcers(Server::Lab, 1).await;
    site.start_announcers("--bind-address=127.0.0.1").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    site.create_service("web", json!({})).await;
    until_metric("n1", "takeovers_total 1").await;
    let _new = site.announcer("n1", "--bind-address=0.0.0.0").await;
    until_metric("n1", "takeovers_total 0").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn malformed_heartbeats_are_counted_and_a_missing_capability_is_reported() {
    let site = Site::start(Server::Lab, 1).await;
    site.until_holder("web", V4).await;
    let send = || {
        let socket = UdpSocket::bind("192.0.2.2:0").unwrap();
        socket.set_broadcast(true).and(socket.set_ttl(255)).unwrap();
        for payload in [&b""[..], b"SCA1", &[0xff; 1400]] {
            socket.send_to(payload, "255.255.255.255:10267").unwrap();
        }
    };
    in_namespace("client", send).join().unwrap();
    until_metric("n1", "malformed_packets_total 3").await;
    until_reached("far", V4, |node| node == "n1").await;

    let unprivileged =
        site.spawn("n1", "setpriv --bounding-set=-all --inh-caps=-all", "announce --node-name=n1");
    let (status, output) = unprivileged.ended().await.unwrap();
    assert_eq!(status.code(), Some(1));
    has(&output, &["cannot open a packet socket", "NET_RAW"]);
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn the_last_announcer_corrects_a_condition_that_it_has_not_seen_yet() {
    let mut site = Site::without_announcers(Server::Lab, 1).await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    site.create_service("web", json!({})).await;
    let port = site.proxy.url().rsplit(':').next().unwrap().to_owned();
    // As soon as the announcer sends a PATCH request (a TCP segment that begins with "PATC"), drop the API server's responses and watch
    // events. The announcer then does not see the condition that it wrote.
    sh(&format!(
        "ip netns exec n1 nft 'table ip delay {{ set ports {{ type inet_service; flags dynamic; }}; \
         chain in {{ type filter hook input priority 0; tcp dport {port} @th,256,32 0x50415443 add @ports {{ tcp dport }}; \
         tcp sport @ports ip length > 100 drop; }}; }}'"
    ));
    site.replace_announcer("n1").await;
    site.until_condition("web", "True Announced").await;
    has(&sh("ip netns exec n1 nft list set ip delay ports"), &[&port]);
    let announcer = site.announcers.remove("n1").unwrap();
    announcer.signal("TERM").await.unwrap();
    until("the end of the election", || announcer.output().contains("no longer announcing")).await;
    sh("ip netns exec n1 nft delete table ip delay");
    assert!(announcer.ended().await.unwrap().0.success());
    assert!(site.condition("web").await.starts_with("False NoAnnouncer"));
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_service_that_prefers_dual_stack_says_why_it_has_one_address() {
    let site = Site::without_announcers(Server::Lab, 1).await;
    site.create_pool(json!({"addresses": [V4, "fd00:1::100-fd00:1::109"]})).await;
    let kubeconfig = site.kubeconfig();
    for (name, requested, expected) in [
        ("requesting", Some(V4), "only an IPv4 address, because it requests one address"),
        ("late", None, "only the IPv6 address fd00:1::100"),
    ] {
        let spec = json!({"ipFamilyPolicy": "PreferDualStack", "loadBalancerIP": requested});
        site.create_service(name, json!({"spec": spec})).await;
        let assigned = eventually("the condition", async || {
            let service = site.get(&format!("{SERVICES}/{name}")).await;
            service["status"]["conditions"].get(0).cloned()
        })
        .await;
        assert_eq!(assigned["status"], "True");
        has(assigned["message"].as_str().unwrap(), &[expected]);
        let explain = format!(
            "{BINARY} explain service default/{name} --kubeconfig '{}' || true",
            kubeconfig.display()
        );
        let report = tokio::task::spawn_blocking(move || sh(&explain)).await.unwrap();
        has(&report.split_whitespace().collect::<Vec<_>>().join(" "), &[expected]);
    }
    site.until_warning("late", "PoolFull").await;
}
