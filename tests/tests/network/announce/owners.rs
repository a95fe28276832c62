//! Tests conflicts in which another host on the network uses a load balancer address.
//!
//! If the host used the address before the address was first announced, the host owns it and the announcers do not serve it. If the host
//! started to use the address later, the announcers report the conflict and keep serving the address.

use rstest::rstest;
use serde_json::{Value, json};
use service_allocators::load_balancer::ANNOUNCED_RECORD;
use service_tests::{cli::user::has, eventually::eventually};

use super::lan::{V4, V6, build, socket, until_only_responder};
use super::site::{SERVICES, Server, Site};
use crate::node::{exchange, in_namespace, sh};

const PODS: &str = "/api/v1/namespaces/default/pods";

fn mac_of(host: &str) -> String {
    sh(&format!("ip netns exec {host} cat /sys/class/net/eth0/address")).trim().to_owned()
}

/// Adds three kinds of ARP proxy that answer for the pool's addresses.
///
/// The proxies are the router of a private VLAN, a server with two ports on the link, and a bridge that routes the subnet to its other
/// side. The router is also an NDP proxy.
fn add_proxies() {
    build(&format!(
        "host files; plug files eth0 lan files0 192.0.2.3/24 fd00:1::3/64; plug files eth1 lan files1 192.0.2.4/24 fd00:1::4/64
        host wifi; plug wifi eth1 wan wifi1 192.0.2.5/25 fd00:2::5/64; plug wifi eth0 lan wifi0 192.0.2.5/27 fd00:1::5/64
        for name in files wifi; do
            forward $name
            ip netns exec $name sh -ec 'cd /proc/sys/net/ipv4/conf; echo 0 | tee */rp_filter; echo 1 >all/proxy_arp'
        done
        ip netns exec router sh -ec 'cd /proc/sys/net; echo 1 | tee ipv4/conf/eth0/proxy_arp_pvlan ipv6/conf/*/proxy_ndp'
        for address in {V6} fd00:1::101; do ip -n router neigh add proxy $address dev eth0; done
        nft 'table bridge replies {{ set ports {{ type ifname; flags dynamic; }}; chain pre {{ type filter hook prerouting priority 0;
            arp operation reply arp saddr ip {V4} add @ports {{ iifname }}; }}; }}'"
    ));
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn conflict_detection_ignores_arp_and_ndp_proxies_but_finds_a_real_owner() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    add_proxies();
    build("host server; plug server eth0 lan server 192.0.2.101/24 fd00:1::101/64");
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": ["192.0.2.100/30", "fd00:1::100/126"]})).await;
    for (name, addresses) in [("web", &*format!("{V4},{V6}")), ("conflicting", "192.0.2.101,fd00:1::101")] {
        let metadata = json!({"annotations": {"service-control-plane.io/load-balancer-ips": addresses}});
        site.create_service(
            name,
            json!({"metadata": metadata, "spec": {"ipFamilyPolicy": "RequireDualStack"}}),
        )
        .await;
    }
    site.until_condition("web", V6).await;
    let condition = site.condition("web").await;
    assert!(condition.starts_with("True") && !condition.contains("the host"), "{condition}");
    has(&sh("nft list set bridge replies ports"), &["router", "files1", "wifi0"]);
    for address in [V4, V6] {
        // An ARP or NDP proxy replies after a random delay, so its reply occasionally arrives before the announcer's reply. The same
        // happens with the address of any other host.
        eventually(&format!("a connection to {address}"), async || {
            sh("ip -n client neigh flush all; for node in n1 n2; do ip -n $node neigh flush all; done");
            in_namespace("client", move || exchange(&socket(address, 80).to_string(), "", 1))
                .join()
                .unwrap()
                .ok()
        })
        .await;
    }
    for address in ["192.0.2.101", "fd00:1::101"] {
        site.until_condition(
            "conflicting",
            &format!("{address} is not announced: the host {}", mac_of("server")),
        )
        .await;
    }
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_conflict_replaces_only_the_address_that_has_it() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    build(&format!("host server; plug server eth0 lan server 192.0.2.104/24 {V6}/64"));
    sh("for last in 1 2 3; do ip -n server addr add fd00:1::10$last/64 dev eth0; done");
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": ["192.0.2.100-192.0.2.109", "fd00:1::100-fd00:1::109"]})).await;
    let dual_stack = json!({"ipFamilyPolicy": "RequireDualStack"});
    let services = [
        ("ready", dual_stack.clone()),
        ("late", json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local"})),
        ("requesting", json!({"ipFamilyPolicy": "RequireDualStack", "loadBalancerIP": "192.0.2.102"})),
        ("growing", json!({})),
        ("last", json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local"})),
    ];
    let addresses = async |name: &str| {
        site.get(&format!("{SERVICES}/{name}")).await["status"]["loadBalancer"]["ingress"].clone()
    };
    for (name, spec) in &services {
        site.create_service(name, json!({"spec": spec})).await;
        eventually("an address", async || addresses(name).await.is_array().then_some(())).await;
    }
    let kept_ipv6 = addresses("last").await[1].clone();
    sh(&format!("ip -n server addr flush dev eth0 to {}", kept_ipv6["ip"].as_str().unwrap()));
    for name in ["late", "last"] {
        site.until_condition(name, "False NoLocalEndpoint").await;
        site.set_endpoints(name, &[("n1", "ready")]).await;
    }
    site.until_condition("growing", "True Announced").await;
    site.send("PATCH", &format!("{SERVICES}/growing"), json!({"spec": dual_stack})).await;

    for ((name, _), last) in services.iter().zip([100, 101, 102, 103, 105]) {
        site.until_condition(name, "fd00:1::").await;
        site.until_condition(name, "True Announced").await;
        assert_eq!(addresses(name).await[0]["ip"], format!("192.0.2.{last}"), "{name}");
    }
    assert_eq!(addresses("last").await[1], kept_ipv6);
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_announced_address_is_not_checked_again_after_its_service_got_another_address() {
    let mut site = Site::without_announcers(Server::Lab, 1).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": ["192.0.2.100/31", V6]})).await;
    site.create_service("web", json!({})).await;
    site.until_condition("web", "True Announced").await;
    site.announcers.clear();
    build(&format!("host server; plug server eth0 lan server {V4}/24 fd00:1::3/64"));
    let dual_stack = json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}});
    site.send("PATCH", &format!("{SERVICES}/web"), dual_stack).await;
    site.until_condition("web", "False NewAddress").await;
    site.start_announcers("").await;
    site.until_condition("web", &format!("True Announced: node n1 announces {V4} on eth0, but the host"))
        .await;
}

/// A site whose only announcer has a running pod, and announces the dual-stack Service `web`.
async fn site_with_announcer_pod() -> Site {
    let site = Site::start(Server::Lab, 1).await;
    let pod = json!({"metadata": {"name": "announcer", "labels": {"app": "service-announcer"}},
        "spec": {"nodeName": "n1", "hostNetwork": true, "containers": [{"name": "announcer", "image": "announcer"}]}});
    site.until_condition("web", "True Announced").await;
    site.send("POST", PODS, pod).await;
    set_container_state(&site, json!({"running": {}})).await;
    site
}

async fn set_container_state(site: &Site, state: Value) {
    let status = json!({"containerStatuses": [{"name": "announcer", "state": state}]});
    site.send("PATCH", &format!("{PODS}/announcer/status"), json!({"status": status})).await;
}

/// Waits until `web` is announced, and the controller's watch has delivered that. It creates the Service `marker` to find out.
async fn until_controller_sees_announcement(site: &Site, marker: &str) {
    site.until_condition("web", "True Announced").await;
    site.create_service(marker, json!({})).await;
    site.until_condition(marker, "True Announced").await;
    site.until_condition("web", "True Announced").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn an_address_is_not_checked_again_after_the_controller_withdrew_its_condition() {
    let mut site = site_with_announcer_pod().await;
    until_controller_sees_announcement(&site, "marker").await;
    site.announcers.clear();
    set_container_state(&site, json!({"terminated": {"exitCode": 137}})).await;
    site.until_condition("web", "Unknown NoAnnouncer").await;

    build(&format!("host server; plug server eth0 lan server {V4}/24 {V6}/64"));
    site.start_announcers("").await;
    for address in [V4, V6] {
        site.until_condition("web", &format!("node n1 announces {address} on eth0, but the host")).await;
    }
    site.until_condition("web", "True Announced").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_live_announcer_restores_its_condition_whenever_its_kubelet_goes_silent() {
    let site = site_with_announcer_pod().await;
    let version = async || site.get(&format!("{SERVICES}/web")).await["metadata"]["resourceVersion"].clone();
    // There are more rounds than an announcer would write a condition that another announcer overwrites.
    for round in 0..6 {
        until_controller_sees_announcement(&site, &format!("marker-{round}")).await;
        let before = version().await;
        for status in ["True", "Unknown"] {
            let patch = json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
            site.send("PATCH", "/api/v1/nodes/n1/status", patch).await;
        }
        eventually("the withdrawal", async || (version().await != before).then_some(())).await;
    }
    site.until_condition("web", "True Announced").await;
    until_only_responder(V4, "n1").await;
}

#[rstest]
#[case::lab(Server::Lab)]
#[case::kube_apiserver(Server::KubeApiserver)]
#[tokio::test]
#[ignore = "needs root, kube-apiserver and network tools"]
async fn an_address_is_checked_only_before_its_first_announcement(#[case] server: Server) {
    let mut site = Site::without_announcers(server, 2).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": ["192.0.2.100/30", V6]})).await;
    let ready = [("n1", "ready"), ("n2", "ready")];
    site.set_endpoints("web", &ready).await;
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local"});
    site.create_service("web", json!({"spec": spec})).await;
    site.until_condition("web", "True Announced").await;

    // A host takes the addresses while the Service has no pod, and all announcers restart.
    site.set_endpoints("web", &[]).await;
    site.until_condition("web", "False NoLocalEndpoint").await;
    site.announcers.clear();
    build(&format!("host server; plug server eth0 lan server {V4}/24 {V6}/64"));
    site.start_announcers("").await;
    site.set_endpoints("web", &ready).await;
    site.until_condition("web", &format!("the host {} answers for it too", mac_of("server"))).await;
    site.until_condition("web", "True Announced").await;

    // The annotation `ANNOUNCED_RECORD` lists the addresses that were announced before. A working Service does not have this annotation.
    // If an outdated manifest adds the annotation to such a Service, the announcers ignore it.
    let path = format!("{SERVICES}/web");
    assert_eq!(site.get(&path).await["metadata"]["annotations"].get(ANNOUNCED_RECORD), None);
    site.announcers.clear();
    let outdated = json!({"metadata": {"annotations": {ANNOUNCED_RECORD: "192.0.2.101"}}});
    site.send("PATCH", &path, outdated).await;
    sh("ip -n server link set eth0 address 02:00:00:00:00:99");
    site.start_announcers("").await;
    site.until_condition("web", "the host 02:00:00:00:00:99 answers for it too").await;

    // When the Service gets a new address, that address is checked for conflicts, although the Service's condition is already true.
    sh("ip -n server addr add 192.0.2.101/24 dev eth0");
    let request = json!({"spec": {"loadBalancerIP": "192.0.2.101"}});
    site.send("PATCH", &path, request).await;
    site.until_condition("web", "False AddressConflict: 192.0.2.101 is not announced").await;
    until_only_responder("192.0.2.101", "server").await;
    assert_eq!(site.get(&path).await["metadata"]["annotations"][ANNOUNCED_RECORD], V6);

    // A new address is also checked if it appears in a status whose condition is already true. This happens when a Service is restored
    // from another cluster's backup, including its status.
    sh(&format!("ip -n server addr flush dev eth0 to {V4}/24"));
    site.create_service("restored", json!({})).await;
    site.until_condition("restored", "True Announced").await;
    sh("ip -n server addr add 192.0.2.103/24 dev eth0");
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.103"}]}}});
    site.send("PATCH", &format!("{SERVICES}/restored/status"), status).await;
    site.until_condition("restored", "False AddressConflict: 192.0.2.103 is not announced").await;
}
