//! Tests the rule of `KUBE-FORWARD` that drops the packets that conntrack considers invalid.

use std::{
    io::Write as _,
    net::{TcpListener, TcpStream},
};

use rstest::rstest;

use crate::node::{
    BINARY, CLUSTER_IP, NETWORK, NODE_PORT, Node, OBJECTS, SERVING, from_client, in_namespace, sh, until,
    until_logged,
};

pub(super) const RULE: &str = "--ctstate INVALID -j DROP";

/// Connects to the Service, and returns whether the connection survives a segment of the pod that lies beyond the TCP window.
pub(super) async fn survives_a_stray_segment(pod: &TcpListener) -> bool {
    // The first two data segments get sequence numbers that are 2^31 apart, so one of them is ahead. A retransmission delivers the data.
    sh("ip netns exec pod nft 'flush ruleset; add table ip t; add chain ip t c { type filter hook output priority 0; }
        add rule ip t c tcp flags psh numgen inc mod 99 0 tcp sequence set 1 accept
        add rule ip t c tcp flags psh numgen inc mod 99 0 tcp sequence set 2147483649'");
    let client = in_namespace("client", || TcpStream::connect(CLUSTER_IP).unwrap()).join().unwrap();
    let (mut server, _) = pod.accept().unwrap();
    server.write_all(b"x").unwrap();
    client.set_nonblocking(true).unwrap();
    let has_data = || client.peek(&mut [0]).is_ok();
    until("the data arrives, or the pod is reset", || has_data() || server.peer_addr().is_err()).await;
    has_data()
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_segment_outside_the_window_resets_no_connection(#[values("nft", "legacy")] variant: &str) {
    let node = Node::with(NETWORK, OBJECTS).await;
    node.use_iptables(variant);
    let pod = in_namespace("pod", || TcpListener::bind("10.244.1.2:8080").unwrap()).join().unwrap();
    let resets = async || {
        let mut resets = 0;
        for _ in 0..6 {
            resets += usize::from(!survives_a_stray_segment(&pod).await);
        }
        resets
    };
    let upstream = node.start_kube_proxy().await;
    assert_eq!(resets().await, 0, "with kube-proxy");
    upstream.terminate().await.unwrap();
    let _ours = node.start_our_proxy("").await;
    assert_eq!(resets().await, 0, "with our proxy");

    // As with kube-proxy, an earlier rule exempts packets. This also shows that the segments do harm without the rule.
    sh(&format!("iptables-{variant} -I FORWARD -j ACCEPT"));
    assert!(!survives_a_stray_segment(&pod).await);
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn the_rule_exists_only_where_kube_proxy_has_it(#[values("nft", "legacy")] variant: &str) {
    let node = Node::start().await;
    node.use_iptables(variant);
    let has_rule = || {
        ["iptables", "ip6tables"]
            .map(|tool| sh(&format!("{tool}-{variant} -S KUBE-FORWARD 1")).contains(RULE))
    };
    let set_liberal =
        |value: u8| sh(&format!("echo {value} >/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal"));
    for flags in ["--proxy-mode=ipvs", "--proxy-mode=nftables", "--conntrack-tcp-be-liberal"] {
        node.start_our_proxy("").await.terminate().await.unwrap();
        assert_eq!(has_rule(), [true; 2]);
        node.start_our_proxy(flags).await.terminate().await.unwrap();
        assert_eq!(has_rule(), [false; 2], "{flags}");
    }
    let _ours = node.start_our_proxy("--sync-period=1s").await;
    assert_eq!(has_rule(), [false; 2], "the sysctl is still on");
    set_liberal(0);
    until("the rule is added", || has_rule() == [true; 2]).await;
    sh(&format!("iptables-{variant} -D KUBE-FORWARD 1"));
    until("the rule is repaired", || has_rule() == [true; 2]).await;
    set_liberal(1);
    until("the rule is removed", || has_rule() == [false; 2]).await;
}

/// kube-proxy's own rule would also keep a saved ruleset from loading.
#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn mode_nftables_removes_the_rule_of_kube_proxy(#[values("nft", "legacy")] variant: &str) {
    let node = Node::start().await;
    node.use_iptables(variant);
    let rules = || sh(&format!("iptables-{variant} -S KUBE-FORWARD"));
    node.start_kube_proxy().await.terminate().await.unwrap();
    assert!(rules().contains("INVALID"));
    let _ours = node.start_our_proxy("--proxy-mode=nftables").await;
    assert!(!rules().contains("INVALID") && rules().matches("ACCEPT").count() == 2, "{}", rules());
    sh("nft list ruleset | unshare --net nft -f -");
}

/// Without the programs, the proxy writes its chain to iptables-nft, where the exemptions of a legacy firewall do not apply.
#[rstest]
#[case::legacy_node("legacy", false)]
#[case::nft_node("nft", true)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn the_rule_is_not_written_outside_the_firewall_of_the_node(
    #[case] variant: &str,
    #[case] has_rule: bool,
) {
    let node = Node::start().await;
    sh(&format!("iptables-legacy -A FORWARD -j ACCEPT; iptables-{variant} -N KUBE-KUBELET-CANARY"));
    let mut ours = node.spawn("env", &format!("PATH=/nonexistent {BINARY} proxy"));
    until_logged(&mut ours, SERVING).await;
    assert_eq!(sh("iptables-nft -S KUBE-FORWARD").contains(RULE), has_rule);
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_rejected_rule_is_reported_once_and_the_node_still_serves() {
    let node = Node::start().await;
    let restore = node.dir.path().join("iptables-legacy-restore").display().to_string();
    // This program turns the rule into one that the kernel rejects.
    let script = "#!/bin/sh\nsed 's/INVALID -j DROP/INVALID -j MASQUERADE/' | xtables-legacy-multi iptables-restore \"$@\"\n";
    std::fs::write(&restore, script).unwrap();
    sh(&format!(
        "chmod +x {restore}; iptables-legacy -N KUBE-KUBELET-CANARY; iptables-legacy -P FORWARD DROP"
    ));
    let ours = node.start_our_proxy("--sync-period=1s --cluster-cidr=10.244.0.0/16").await;
    assert!(from_client(NODE_PORT).is_some());
    sh("iptables-legacy -F KUBE-FORWARD");
    until("a resync repairs the chain", || sh("iptables-legacy -S KUBE-FORWARD").contains("ACCEPT")).await;
    let log = ours.output();
    assert!(log.matches("WARN").count() == 1 && log.contains("drops invalid packets"), "{log}");
}
