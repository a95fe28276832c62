//! Tests that the output of `nft list ruleset` loads at boot, before the node's interfaces exist. Administrators save their firewall in
//! this way, and one rule that does not load rejects the whole file.

use serde_json::json;
use service_tests::eventually::eventually;

use super::lan::{V4, V6};
use super::loops::{move_to, start};
use super::site::{SERVICES, Server, Site};
use crate::node::{SERVING, sh, until, until_logged};

/// Loads a node's rules and a table of the administrator into an empty network namespace. `expected` must be among the rules.
#[track_caller]
fn assert_loads(node: &str, expected: &[&str]) {
    let rules = sh(&format!(
        "ip netns exec {node} nft 'add table inet firewall'; ip netns exec {node} nft list ruleset"
    ));
    assert!(expected.iter().all(|part| rules.contains(part)), "{expected:?} is not in:\n{rules}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, rules).unwrap();
    let tables = sh(&format!("unshare --net sh -ec 'nft -f {}; nft list tables'", file.path().display()));
    assert!(tables.contains("inet firewall") && !tables.contains("service-announcer"), "{tables}");
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn the_rules_of_each_role_of_an_announcer_load() {
    let mut site = start(false).await;
    site.start_announcers("").await;
    let until_in_both_families = async |node: &str, part: &str| {
        until(part, || {
            let rules = sh(&format!("ip netns exec {node} nft list ruleset"));
            let tables = rules.split("table ").filter(|table| table.contains("service-announcer"));
            tables.filter(|table| table.contains(part)).count() == 2
        })
        .await;
    };
    move_to(&site, "n1", &[]).await;
    until_in_both_families("n1", "chain untranslated").await;
    assert_loads("n1", &[V4, V6]);
    move_to(&site, "n2", &["n1"]).await;
    // The holder, the previous holder, and a node that never had the addresses.
    for (node, part) in [("n2", "set 192"), ("n1", "set 194"), ("n3", "chain untranslated")] {
        until_in_both_families(node, part).await;
        assert_loads(node, &[V4, V6]);
    }
    move_to(&site, "n3", &["n1", "n2"]).await;
    until_in_both_families("n3", "set 188").await;
    assert_loads("n3", &[V4, V6]);
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn the_rules_of_each_mode_and_layout_of_the_proxy_load() {
    let site = Site::without_announcers(Server::Lab, 2).await;
    site.create_pool(json!({"addresses": ["192.0.2.100-192.0.2.109", "fd00:1::100-fd00:1::109"]})).await;
    let services = [
        ("random", json!({"externalIPs": ["192.0.2.200", "fd00:1::200"], "sessionAffinity": "ClientIP"})),
        ("round-robin", json!({"externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local"})),
        ("source-hash", json!({"loadBalancerSourceRanges": ["192.0.2.0/24", "fd00:1::/64"]})),
    ];
    for (scheduler, mut spec) in services {
        let common = json!({"ipFamilyPolicy": "RequireDualStack", "allocateLoadBalancerNodePorts": true});
        json_patch::merge(&mut spec, &common);
        let metadata = json!({"annotations": {"service-control-plane.io/scheduler": scheduler}});
        site.set_endpoints(scheduler, &[("n1", "ready"), ("n2", "ready")]).await;
        site.create_service(scheduler, json!({"metadata": metadata, "spec": spec})).await;
    }
    let ports =
        json!([{"name": "u", "port": 53, "protocol": "UDP"}, {"name": "s", "port": 54, "protocol": "SCTP"}]);
    let spec =
        json!({"ipFamilyPolicy": "RequireDualStack", "allocateLoadBalancerNodePorts": true, "ports": ports});
    site.create_service("empty", json!({"spec": spec})).await;
    until_assigned(&site, 4).await;

    for (mode, detection) in [
        ("nftables", "--cluster-cidr=10.244.0.0/16,fd00:244::/56"),
        ("iptables", "--detect-local-mode=BridgeInterface --pod-bridge-interface=cni0"),
        ("ipvs", "--detect-local-mode=InterfaceNamePrefix --pod-interface-name-prefix=veth"),
    ] {
        for layout in ["kube-proxy", "shared"] {
            sh("ip netns exec n1 nft flush ruleset");
            let flags = format!("--proxy-mode={mode} --rule-layout={layout} {detection}");
            let mut proxy = site.spawn(
                "n1",
                "",
                &format!("proxy --hostname-override=n1 --conntrack-max-per-core=0 {flags}"),
            );
            until_logged(&mut proxy, SERVING).await;
            println!("{flags}");
            assert_loads("n1", &["192.0.2.103", "fd00:1::103", "192.0.2.12", "fd00:1::12"]);
            proxy.kill().await.unwrap();
        }
    }
}

async fn until_assigned(site: &Site, count: usize) {
    eventually("the addresses of all Services", async || {
        let services = site.get(SERVICES).await;
        let assigned = services["items"]
            .as_array()?
            .iter()
            .filter(|service| service["status"]["loadBalancer"]["ingress"][1].is_object());
        (assigned.count() == count).then_some(())
    })
    .await;
}
