//! Tests the proxy's warnings about firewalls and network plugins in cases that the parent module does not cover: the proxy uses another
//! mode than kube-proxy, the iptables tools are missing, or the node changes after the proxy has started.

use rstest::rstest;
use service_tests::cli::user::has;

use super::CALICO_WARNING;
use crate::node::{BINARY, NODE_PORT, Node, WAITING, from_client, sh, until, until_logged, until_status};

const CLUSTER_CIDR_CONFIG: &str = "clusterCIDR: 10.244.0.0/16";

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn changes_after_the_start_are_reported() {
    let node = Node::start().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let mut ours = node.start_our_proxy("--sync-period=1s").await;
    assert!(!ours.output().contains("WARN"), "{}", ours.output());
    // This firewall comes before the jump to `KUBE-NODEPORTS`.
    sh(
        "iptables -N zone; iptables -A zone -j REJECT; iptables -I INPUT -i lo -j ACCEPT; iptables -I INPUT 2 -j zone",
    );
    let spec =
        r#"{"spec":{"type":"LoadBalancer","externalTrafficPolicy":"Local","healthCheckNodePort":30078}}"#;
    node.lab.ok(&format!("patch service web -p {spec}")).await;
    until_logged(&mut ours, "30078 of default/web").await;
    node.lab.ok(r#"patch service web -p {"spec":{"externalTrafficPolicy":"Cluster"}}"#).await;

    sh(r"printf '*filter\n-A FORWARD -j REJECT\nCOMMIT\n' | iptables-restore");
    until_logged(&mut ours, "at the top of FORWARD again").await;
    until("the node port works", || from_client(NODE_PORT).is_some()).await;
    // When kube-proxy returns to the node, it uses this command to check for its jump rule.
    sh("iptables -C FORWARD -m comment --comment 'kubernetes forwarding rules' -j KUBE-FORWARD");
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn unsupported_setups_are_reported_while_kube_proxy_serves() {
    let node = Node::start().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let _upstream = node.start_kube_proxy().await;
    let remedy = "iptables -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT";
    sh("iptables -P FORWARD DROP
        iptables -t nat -N CNI-DN-1; iptables -t nat -A CNI-DN-1 -j KUBE-MARK-MASQ; iptables-legacy -N own");
    // This proxy has no iptables programs.
    let proxy = format!(
        "PATH=/nonexistent {BINARY} proxy --proxy-mode=nftables --probe-bind-address=127.0.0.1:10300"
    );
    let preflight = async || node.spawn("env", &format!("{proxy} --preflight")).ended().await.unwrap().1;
    let waiting = node.spawn("env", &proxy);
    until_status("127.0.0.1:10300/startupz", "200").await;
    has(&waiting.output(), &[WAITING]);
    for log in [waiting.output(), preflight().await] {
        has(&log, &[remedy, "this warning stays", "CNI-DN-1", "iptables-legacy -S", "192.0.2.9"]);
    }
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_nat_chain_before_kube_services_is_reported_unless_it_is_harmless() {
    let node = Node::start().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let _upstream = node.start_kube_proxy().await;
    sh("iptables -t nat -N plugin; iptables -t nat -N inner
        iptables -t nat -A plugin -j inner; iptables -t nat -I PREROUTING -j plugin");
    for (target, is_reported) in
        [("RETURN", false), ("ACCEPT", true), ("REDIRECT", true), ("MARK --or-mark 0x4000", true)]
    {
        sh(&format!("iptables -t nat -F inner; iptables -t nat -A inner -s 192.0.2.2 -j {target}"));
        let (status, log) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
        assert!(status.success(), "{log}");
        assert_eq!(log.contains("the target plugin before KUBE-SERVICES"), is_reported, "{target}: {log}");
    }
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_nftables_firewall_that_ipvs_bypasses_is_reported() {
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
    has(&log, &["a takeover opens the node ports"]);
    for (name, _, is_reported) in chains {
        assert_eq!(log.contains(&format!("inet own {name}")), is_reported, "{name}: {log}");
    }
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn the_iptables_chains_of_calico_are_reported_before_the_takeover(
    #[values("nft", "legacy")] variant: &str,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    let _upstream = node.start_kube_proxy().await;
    let warns = async |flags: &str| {
        let (status, log) = node.spawn(BINARY, &format!("proxy --preflight {flags}")).ended().await.unwrap();
        assert!(status.success(), "{log}");
        log.contains(CALICO_WARNING)
    };
    assert!(!warns("").await);
    sh(&format!("iptables-{variant} -N cali-FORWARD; iptables-{variant} -I FORWARD -j cali-FORWARD"));
    assert!(warns("").await);
    // Neither of these creates the table `kube-proxy`.
    assert!(!warns("--backend=iptables").await && !warns("--service-proxy-name=edge").await);
    until_logged(&mut node.spawn(BINARY, "proxy"), CALICO_WARNING).await;
}
