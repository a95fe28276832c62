//! What works after a move from kube-proxy still works after a reboot, or is reported before the move.

use rstest::rstest;
use service_tests::person::has;

use crate::node::{
    BINARY, CLUSTER_IP, NODE_PORT, Node, WAITING, connect, from_client, sh, until, until_status,
};

const PODS: &str = "clusterCIDR: 10.244.0.0/16";

fn sysctls() -> String {
    sh("cd /proc/sys/net; grep . netfilter/nf_conntrack_tcp_* ipv4/conf/all/route_localnet")
}

/// Returns the namespace's rules, connections and sysctls to their state before any proxy ran.
fn reboot(iptables: &str, initial_sysctls: &str) {
    sh(&format!(
        "for table in filter nat mangle; do {iptables} -t $table -F; {iptables} -t $table -X; done; nft flush ruleset; conntrack -F"
    ));
    for (name, value) in initial_sysctls.lines().filter_map(|line| line.split_once(':')) {
        std::fs::write(format!("/proc/sys/net/{name}"), value).unwrap();
    }
}

#[rstest]
#[case::policy("iptables-nft", "-P FORWARD DROP")]
#[case::user_chain(
    "iptables-nft",
    "-N user || true; for rule in 'FORWARD -j user' 'user -i to-client -j DROP' 'user -j RETURN'; do iptables-nft -A $rule; done"
)]
#[case::rule("iptables-legacy", "-A FORWARD -j REJECT")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_migration_behind_a_firewall_survives_a_reboot(#[case] iptables: &str, #[case] rule: &str) {
    let node = Node::start().await;
    node.configure(PODS, "");
    node.use_iptables(iptables.trim_start_matches("iptables-"));
    let (firewall, initial) = (format!("{iptables} {rule}"), sysctls());
    let observe = || {
        let rules =
            sh(&format!("{iptables}-save -t filter | grep -e '^-A.*KUBE-FORWARD' | grep -v INVALID || true"));
        ([CLUSTER_IP, NODE_PORT].map(from_client), connect("127.0.0.1:30077").ok(), rules, sysctls())
    };
    sh(&firewall);
    let upstream = node.kube_proxy().await;
    let expected = observe();
    assert!(expected.0.iter().all(Option::is_some), "{expected:?}");
    upstream.terminate().await.unwrap();
    node.ours("").await.terminate().await.unwrap();
    assert_eq!(observe(), expected);

    reboot(iptables, &initial);
    sh(&firewall);
    let ours = node.ours("--sync-period=1s").await;
    assert_eq!(observe(), expected);
    // kube-proxy looks for its jump in this way when it returns.
    sh(&format!("{iptables} -C FORWARD -m comment --comment 'kubernetes forwarding rules' -j KUBE-FORWARD"));

    sh(&format!("{iptables} -F; {firewall}"));
    until("the rules return after the firewall reloads", || observe() == expected).await;
    ours.terminate().await.unwrap();
    assert!(node.spawn(BINARY, "proxy --cleanup").ended().await.unwrap().0.success());
    assert!(!sh(&format!("{iptables}-save")).contains("KUBE-FORWARD"));
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn what_the_proxy_does_not_provide_is_named_while_kube_proxy_serves() {
    let node = Node::start().await;
    node.configure(PODS, "");
    let _upstream = node.kube_proxy().await;
    let remedy = "iptables -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT";
    sh("iptables -P FORWARD DROP; iptables -N zone; iptables -A zone -j REJECT; iptables -A INPUT -i to-client -j zone
        iptables -t nat -N CNI-DN-1; iptables -t nat -A CNI-DN-1 -j KUBE-MARK-MASQ; iptables-legacy -N own");
    // Like the image, which has no tools.
    let proxy = format!(
        "PATH=/nonexistent {BINARY} proxy --proxy-mode=nftables --probe-bind-address=127.0.0.1:10300"
    );
    let preflight = async || node.spawn("env", &format!("{proxy} --preflight")).ended().await.unwrap().1;
    let waiting = node.spawn("env", &proxy);
    until_status("127.0.0.1:10300/startupz", "200").await;
    has(&waiting.output(), &[WAITING]);
    for log in [waiting.output(), preflight().await] {
        has(&log, &[remedy, "the INPUT chain", "CNI-DN-1", "iptables-legacy -S", "192.0.2.9"]);
    }
    sh(remedy);
    let log = preflight().await;
    assert!(log.contains("the proxy can run") && !log.contains(remedy), "{log}");
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_nftables_firewall_that_ipvs_bypasses_is_named() {
    let node = Node::start().await;
    sh("ip link add kube-ipvs0 type veth; nft add table inet own");
    let chains = [
        ("by_policy", "policy drop; ct state established accept", true),
        ("by_drop", "ct state established accept; counter drop", true),
        ("by_reject", "log; reject", true),
        ("too_late", "drop; ct status dnat accept", true),
        ("only_invalid", "ct state invalid drop", false),
        ("remedied", "policy drop; ct status dnat counter accept", false),
        ("like_firewalld", "ct status dnat accept; reject", false),
    ];
    for (name, rules, _) in chains {
        sh(&format!(
            "echo 'table inet own {{ chain {name} {{ type filter hook forward priority 0; {rules}; }}; }}' | nft -f -"
        ));
    }
    let (_, log) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
    for (name, _, is_named) in chains {
        assert_eq!(log.contains(&format!("inet own {name}")), is_named, "{name}: {log}");
    }
}
