//! Tests the proxy's upgrade and rollback. A change of the mode stands for an upgrade that moves the NAT rules to other priorities.

use std::{sync::mpsc, time::Duration};

use rstest::rstest;

use super::CLUSTER_CIDR_CONFIG;
use crate::node::{
    BINARY, CLUSTER_IP, NODE_PORT, Node, OBJECTS, SERVING, connect, from_client, in_namespace, sh, until,
    until_logged,
};

fn has_early_chains() -> bool {
    sh("nft list chains").contains("early/")
}

/// Adds a Service with affinity at 10.96.0.78, and one with round robin at 10.96.0.79. Each has two endpoints.
async fn add_services_with_chains_of_their_own(node: &Node) {
    sh("ip -n pod addr add 10.244.1.3/24 dev eth0
        ip netns exec pod nft 'add table ip t; add chain ip t c { type nat hook prerouting priority 0; }; add rule ip t c dnat to 10.244.1.2'");
    let objects = OBJECTS
        .rsplit_once("---")
        .unwrap()
        .0
        .replace("n1}]", "n1}, {addresses: [10.244.1.3], nodeName: n1}]");
    let sticky = objects
        .replace("web", "sticky")
        .replace("77", "78")
        .replace("type: Node", "sessionAffinity: ClientIP, type: Node");
    let in_turn = objects.replace("web", "in-turn").replace("77", "79");
    node.lab.ok_with("create -f -", &format!("{sticky}---{in_turn}")).await;
    node.lab.ok("annotate service in-turn service-control-plane.io/scheduler=round-robin").await;
}

/// Mode `nftables` writes no `KUBE-FORWARD`, so the next mode adds the jump.
#[rstest]
#[case::ban("iptables", "-s 192.0.2.2 -j REJECT", false)]
#[case::legacy_ban("iptables-legacy", "-s 192.0.2.2 -j REJECT", false)]
#[case::firewall("iptables", "-j REJECT", true)]
#[case::ban_and_firewall("iptables", "-s 192.0.2.2 -j REJECT; iptables -A FORWARD -j REJECT", false)]
#[case::ban_and_policy("iptables", "-s 192.0.2.2 -j REJECT; iptables -P FORWARD DROP", false)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_upgrade_does_not_bypass_a_rule_that_blocks_a_client(
    #[case] tool: &str,
    #[case] rule: &str,
    #[case] is_node_port_reachable: bool,
) {
    let node = Node::start().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    // The kubelet's chain stays in legacy iptables when a node switches to iptables-nft.
    sh(&format!(
        "{tool} -N KUBE-KUBELET-CANARY; {tool} -I FORWARD {rule}
        iptables-legacy -S KUBE-KUBELET-CANARY || iptables-legacy -N KUBE-KUBELET-CANARY"
    ));
    for mode in ["nftables", "iptables"] {
        let mut proxy = node.spawn(BINARY, &format!("proxy --proxy-mode={mode}"));
        until_logged(&mut proxy, SERVING).await;
        proxy.signal("TERM").await.unwrap();
        proxy.ended().await.unwrap();
    }
    let rules = sh(&format!("{tool} -S FORWARD"));
    assert!(rules.contains("KUBE-FORWARD"), "{rules}");
    assert_eq!(from_client(NODE_PORT).is_some(), is_node_port_reachable, "{rules}");
}

/// A proxy without the iptables programs writes nothing to a legacy firewall.
#[rstest]
#[case::open("ACCEPT", false)]
#[case::closed("DROP", false)]
#[case::after_a_failed_write("ACCEPT", true)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_proxy_that_gains_the_legacy_programs_does_not_bypass_a_ban(
    #[case] policy: &str,
    #[case] fails_once: bool,
) {
    let node = Node::start().await;
    sh(&format!(
        "iptables-legacy -N KUBE-KUBELET-CANARY; iptables-legacy -A FORWARD -s 192.0.2.2 -j REJECT; iptables-legacy -P FORWARD {policy}"
    ));
    let mut old = node.spawn("env", &format!("PATH=/nonexistent {BINARY} proxy"));
    until_logged(&mut old, SERVING).await;
    old.terminate().await.unwrap();
    let program = node.dir.path().join("iptables-legacy-restore").display().to_string();
    if fails_once {
        // This stands for a lock that another program holds.
        sh(&format!(
            r#"printf '%s\n' '#!/bin/sh' 'rules=$(cat); case $rules in *KUBE-FORWARD*) exit 4; esac' \
                'echo "$rules" | xtables-legacy-multi iptables-restore "$@"' >{program}; chmod +x {program}"#
        ));
    }
    let new = node.start_our_proxy("--sync-period=1s").await;
    assert_eq!(new.output().contains("cannot maintain KUBE-FORWARD"), fails_once);
    sh(&format!("rm -f {program}"));
    until("the jump exists", || sh("iptables-legacy -S FORWARD").contains("KUBE-FORWARD")).await;
    assert_eq!(from_client(NODE_PORT), None);
    sh("iptables-legacy -D FORWARD -s 192.0.2.2 -j REJECT; iptables-legacy -P FORWARD DROP");
    assert!(from_client(NODE_PORT).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn the_proxy_warns_if_the_jump_below_a_ban_is_unreachable() {
    let node = Node::start().await;
    sh(
        "iptables -N zone; iptables -A zone -s 192.0.2.2 -j REJECT; iptables -A zone -j REJECT; iptables -A FORWARD -j zone",
    );
    node.start_our_proxy("--proxy-mode=nftables").await.terminate().await.unwrap();
    let mut ours = node.start_our_proxy("--sync-period=1s").await;
    assert_eq!(from_client(NODE_PORT), None);
    until_logged(&mut ours, "they do not reach KUBE-FORWARD").await;
}

/// `SCM_OLD_BINARY` names the binary of a release to upgrade from, in mode `iptables`. If it is unset, the test upgrades from the current
/// build in mode `nftables`, whose NAT chains have other priorities.
#[rstest]
#[case::same_layout("shared", "shared")]
#[case::other_layout("shared", "kube-proxy")]
#[case::kube_proxy_layout("kube-proxy", "kube-proxy")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_change_of_the_nat_priorities_loses_no_request(#[case] old_layout: &str, #[case] new_layout: &str) {
    let node = Node::start().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    add_services_with_chains_of_their_own(&node).await;
    let release = std::env::var("SCM_OLD_BINARY").ok();
    let old = release
        .as_deref()
        .map_or((BINARY, "nftables", old_layout), |binary| (binary, "iptables", old_layout));
    let new = (BINARY, "iptables", new_layout);
    let run = async |(binary, mode, layout): (&str, &str, &str), is_new: bool| {
        let mut proxy = node.spawn(binary, &format!("proxy --proxy-mode={mode} --rule-layout={layout}"));
        until_logged(&mut proxy, SERVING).await;
        // The chains of another release depend on its version.
        if binary == BINARY {
            until("the chains have changed", || has_early_chains() == is_new).await;
        }
        // Simulate another program's transaction. The proxy must still recognize its own recreated chains afterwards. If it took them for
        // kube-proxy's chains, it would log a warning.
        sh("nft 'add table ip other; delete table ip other'");
        proxy.signal("TERM").await.unwrap();
        let (status, log) = proxy.ended().await.unwrap();
        assert!(status.success() && !log.contains("no kube-proxy was found"), "{log}");
    };
    run(old, false).await;
    let (stop, stopped) = mpsc::channel::<()>();
    let traffic = in_namespace("client", move || {
        let mut sources = Vec::new();
        while stopped.recv_timeout(Duration::from_millis(5)) == Err(mpsc::RecvTimeoutError::Timeout) {
            sources.extend(
                [CLUSTER_IP, NODE_PORT, "10.96.0.78:80", "192.0.2.1:30078", "10.96.0.79:80"].map(connect),
            );
        }
        sources
    });
    run(new, true).await;
    run(old, false).await;
    run(new, true).await;
    node.configure(&format!("{CLUSTER_CIDR_CONFIG}\nmode: nftables"), "");
    let _upstream = node.start_kube_proxy().await;
    drop(stop);
    let sources = traffic.join().unwrap();
    let failed: Vec<_> =
        sources.iter().filter(|source| !matches!(source.as_deref(), Ok("10.244.1.1"))).collect();
    println!("{} of {} requests failed", failed.len(), sources.len());
    assert!(failed.is_empty() && !sources.is_empty(), "{failed:?}");

    node.lab.ok("delete service web").await;
    until("kube-proxy applies changes", || from_client(NODE_PORT).is_none()).await;
}
