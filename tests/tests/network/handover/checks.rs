//! Tests the takeover checks next to a real kube-proxy. The module `guest` tests the checks of IPVS.

use rstest::rstest;
use service_tests::{cli::user::has, servers::process::Process};
use tokio::process::Command;

use super::PROBES;
use crate::node::{
    BINARY, NODE_PORT, Node, SERVING, from_client, get, sh, until, until_logged, until_status,
};

/// Starts our proxy as in the image, which has no iptables programs, and without a configuration file.
fn spawn(node: &Node, flags: &str) -> Process {
    let mut command = Command::new(BINARY);
    command.args(["proxy", "--hostname-override=n1", "--conntrack-max-per-core=0", "--sync-period=1s"]);
    command.arg(format!("--probe-bind-address={PROBES}")).args(flags.split_whitespace());
    command.env("PATH", "/nonexistent").env("KUBECONFIG", &node.lab.kubectl.kubeconfig);
    let log = format!("log-{}", node.dir.path().read_dir().unwrap().count());
    Process::start(command, &node.dir.path().join(log)).unwrap()
}

async fn assert_passes(node: &Node, flags: &str) {
    let (status, log) = spawn(node, &format!("{flags} --preflight")).ended().await.unwrap();
    assert!(status.success(), "{flags}: {log}");
    let waiting = spawn(node, flags);
    until_status(&format!("{PROBES}/startupz"), "200").await;
    assert!(!waiting.output().contains("cannot take over"), "{}", waiting.output());
    waiting.terminate().await.unwrap();
}

#[rstest]
#[case::legacy_iptables("legacy", "", "--proxy-mode=iptables", "legacy-iptables")]
#[case::default_mode("nft", "", "", "proxy-mode")]
#[case::unreported_mode("nft", "metricsBindAddress: 127.0.0.1:20249", "", "proxy-mode")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_harmful_takeover_fails_until_it_is_accepted_or_kube_proxy_stops(
    #[case] variant: &str,
    #[case] configuration: &str,
    #[case] flags: &str,
    #[case] check: &str,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    node.configure(configuration, "");
    let upstream = node.start_kube_proxy().await;
    let ignore = format!("--ignore-takeover-checks={check}");
    let (status, log) = spawn(&node, &format!("{flags} --preflight")).ended().await.unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    has(&log, &[&ignore]);
    assert_eq!(log.contains("conntrack.tcpBeLiberal"), variant == "legacy", "{log}");
    assert_passes(&node, &format!("{flags} {ignore}")).await;

    let mut ours = spawn(&node, &format!("{flags} --ignore-takeover-checks=ipvs-firewall"));
    until_logged(&mut ours, &ignore).await;
    let startup = format!("{PROBES}/startupz");
    until("the probe names the check", || get(&startup).contains(&ignore)).await;
    has(&get(&startup), &["# 503"]);
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, SERVING).await;
    until_status(&format!("{PROBES}/readyz"), "200").await;
    assert!(get(&startup).ends_with("200") && from_client(NODE_PORT).is_some());

    // The node has moved, so neither the preflight of an upgrade nor the next proxy fails.
    let (status, log) = spawn(&node, &format!("{flags} --preflight")).ended().await.unwrap();
    assert!(status.success(), "{log}");
    let _next = spawn(&node, &format!("{flags} --probe-bind-address=127.0.0.1:10301"));
    until_status("127.0.0.1:10301/startupz", "200").await;
}

#[rstest]
#[case::iptables("iptables", "--proxy-mode=iptables")]
#[case::chosen_mode("iptables", "--proxy-mode=nftables")]
#[case::nftables("nftables", "")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn rules_in_nftables_pass_next_to_a_firewall_and_another_legacy_table(
    #[case] mode: &str,
    #[case] flags: &str,
) {
    let node = Node::start().await;
    sh(
        "iptables -P FORWARD DROP; iptables -A INPUT -p tcp --dport 22 -j DROP; iptables-legacy -t nat -N DOCKER",
    );
    node.configure(&format!("mode: {mode}"), "");
    let _upstream = node.start_kube_proxy().await;
    assert_passes(&node, flags).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn legacy_iptables_passes_with_its_programs() {
    let node = Node::start().await;
    node.use_iptables("legacy");
    let _upstream = node.start_kube_proxy().await;
    let (status, log) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
    assert!(status.success(), "{log}");
}
