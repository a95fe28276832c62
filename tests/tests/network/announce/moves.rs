//! Tests planned moves of a load balancer address to another node. No new connection may fail during such a move.
//!
//! The holder of an address is the node whose announcer answers ARP and NDP requests for it.

use serde_json::json;
use service_tests::eventually::eventually;

use super::lan::{
    Traffic, V4, responders, serve, socket, until_only_responder, until_reached, until_reached_on_port,
};
use super::site::{SERVICES, SLICES, Server, Site, fetch, until_metric};
use crate::node::until_logged;

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn new_connections_work_throughout_an_upgrade_a_cordon_and_a_shutdown() {
    let mut site = Site::start(Server::Lab, 3).await;
    let first = site.until_holder("web", V4).await;
    let traffic = Traffic::start(V4, 80);

    site.replace_announcer(&first).await;
    until_metric(&first, "addresses{state=\"announced\"} 2").await;

    site.patch_node(&first, json!({"spec": {"unschedulable": true}})).await;
    let second = until_reached("client", V4, |node| node != first).await;
    site.patch_node(&first, json!({"spec": {"unschedulable": false}})).await;
    site.until_condition("web", &format!("node {second} announces {V4}")).await;

    assert!(site.announcers.remove(&second).unwrap().terminate().await.unwrap().success());
    let third = until_reached("client", V4, |node| node != second).await;
    site.until_condition("web", &format!("node {third} announces {V4}")).await;
    assert_eq!(traffic.finish().await, [first, second, third]);
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_local_address_follows_its_pods_without_a_refused_connection() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    for node in site.nodes.clone() {
        let mut announcer = site.announcer(&node, "--proxy-healthz-address=127.0.0.1:10256").await;
        until_logged(&mut announcer, "waiting for this node's proxy").await;
        assert_eq!(fetch(&node, "/readyz").await, "");
        site.announcers.insert(node.clone(), announcer);
        let proxy =
            site.spawn(&node, "", &format!("proxy --hostname-override={node} --conntrack-max-per-core=0"));
        site.control_plane.push(Box::new(proxy));
    }
    site.until_all_peers_seen().await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    site.create_service("web", json!({"spec": {"externalTrafficPolicy": "Local", "ports": [{"port": 81}]}}))
        .await;
    site.until_condition("web", "False NoLocalEndpoint").await;
    assert!(responders(V4).await.is_empty());

    serve("n1", 8080);
    site.set_endpoints("web", &[("n1", "ready")]).await;
    assert_eq!(site.until_holder("web", V4).await, "n1");
    let until_served_by = async |node: &str| {
        for from in ["client", "far"] {
            until_reached_on_port(from, socket(V4, 81), |name| name == node).await;
        }
    };
    until_served_by("n1").await;
    let traffic = Traffic::start(V4, 81);
    // Without NET_ADMIN, the address stays on the node of a terminating pod for as long as that pod serves.
    site.set_endpoints("web", &[("n1", "terminating")]).await;
    until_only_responder(V4, "n1").await;
    serve("n2", 8080);
    site.set_endpoints("web", &[("n1", "terminating"), ("n2", "ready")]).await;
    until_only_responder(V4, "n1").await;
    site.set_endpoints("web", &[("n2", "ready")]).await;
    site.until_condition("web", "node n2").await;
    until_served_by("n2").await;
    assert_eq!(traffic.finish().await, ["n1", "n2"]);
    assert_eq!(site.announcers["n2"].output().matches("capability NET_ADMIN").count(), 1);
    until_only_responder(V4, "n2").await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_shared_address_has_one_holder_while_the_pods_of_one_service_restart() {
    let mut site = Site::without_announcers(Server::Lab, 3).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    for (name, port) in [("one", 81), ("two", 82)] {
        let metadata = json!({"annotations": {"metallb.io/allow-shared-ip": "key"}});
        let spec =
            json!({"externalTrafficPolicy": "Local", "selector": {"app": "both"}, "ports": [{"port": port}]});
        site.set_endpoints(name, &[("n1", "ready"), ("n2", "ready")]).await;
        site.create_service(name, json!({"metadata": metadata, "spec": spec})).await;
    }
    let first = site.until_holder("one", V4).await;
    assert_eq!(site.until_holder("two", V4).await, first);

    site.set_endpoints("two", &[]).await;
    site.until_condition("two", "False NoLocalEndpoint").await;
    assert_eq!(site.until_holder("one", V4).await, first);
    until_only_responder(V4, &first).await;
    let other = if first == "n1" { "n2" } else { "n1" };
    site.set_endpoints("two", &[(other, "ready"), ("n3", "ready")]).await;
    until_only_responder(V4, other).await;
    eventually("the same condition on both Services", async || {
        let expected = format!("True Announced: node {other} announces {V4} on eth0");
        (site.condition("one").await == expected && site.condition("two").await == expected).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn a_local_address_is_on_the_node_that_serves_its_ports() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32")]})).await;
    let worker = json!({"metadata": {"name": "worker", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["192.0.2.12"], "nodeName": "n2"}]});
    site.send("POST", SLICES, worker).await;
    site.create_service("web", json!({"spec": {"externalTrafficPolicy": "Local"}})).await;
    site.until_condition("web", "False NoLocalEndpoint").await;
    site.set_endpoints("web", &[("n1", "ready")]).await;
    assert_eq!(site.until_holder("web", V4).await, "n1");

    // The address stays while the slices lag behind a renamed port.
    let ports = json!([{"name": "http", "port": 80}, {"name": "https", "port": 443}]);
    site.send("PATCH", &format!("{SERVICES}/web"), json!({"spec": {"ports": ports}})).await;
    site.until_condition("web", "none of this Service's ports").await;
    site.send("PATCH", &format!("{SLICES}/web-ipv4"), json!({"ports": [ports[0]]})).await;
    assert_eq!(site.until_holder("web", V4).await, "n1");
    assert!(!site.announcers["n1"].output().contains("no longer announcing"));

    site.send("PATCH", &format!("{SLICES}/worker"), json!({"ports": ports})).await;
    until_only_responder(V4, "n2").await;

    // Some ports are better than none, although the endpoints do not show the failure.
    site.announcers.remove("n2").unwrap().kill().await.unwrap();
    until_reached("client", V4, |node| node == "n1").await;
    let _restarted = site.announcer("n2", "").await;
    until_reached("client", V4, |node| node == "n2").await;
}
