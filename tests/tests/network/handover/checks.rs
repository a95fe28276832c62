//! Tests the takeover checks next to a real kube-proxy. The modules `ipvs_firewall` and `guest` test the checks of IPVS.

use std::{sync::mpsc, time::Duration};

use rstest::rstest;
use service_tests::{cli::user::has, require, servers::process::Process};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use super::PROBES;
use crate::node::{
    BINARY, CLUSTER_IP, NODE_PORT, Node, SERVING, connect, from_client, get, in_namespace, sh, until,
    until_logged, until_status,
};

/// The node port on an address that the Node does not list.
const SECOND_ADDRESS: &str = "192.0.2.9:30077";
pub(super) const HOLDING_BACK: &str = "kube-proxy has stopped while a takeover check failed";
const NEEDS_A_MODE: &str = "changes nothing until it has a mode";

/// Starts our proxy without iptables programs and without a configuration file.
fn spawn(node: &Node, flags: &str) -> Process {
    spawn_with_path(node, flags, "/nonexistent")
}

fn spawn_with_path(node: &Node, flags: &str, path: &str) -> Process {
    let mut command = Command::new(BINARY);
    command.args(["proxy", "--hostname-override=n1", "--conntrack-max-per-core=0", "--sync-period=1s"]);
    command.arg(format!("--probe-bind-address={PROBES}")).args(flags.split_whitespace());
    command.env("PATH", path).env("KUBECONFIG", &node.lab.kubectl.kubeconfig);
    let log = format!("log-{}", node.dir.path().read_dir().unwrap().count());
    Process::start(command, &node.dir.path().join(log)).unwrap()
}

async fn serve(node: &Node, flags: &str) -> Process {
    let mut ours = spawn(node, flags);
    until_logged(&mut ours, SERVING).await;
    ours
}

/// Starts our proxy, and waits until its startup probe names the failed check.
async fn start_failing(node: &Node, flags: &str, check: &str) -> Process {
    let mut ours = spawn(node, flags);
    let ignore = format!("--ignore-takeover-checks={check}");
    until("the probe names the check", || get(&format!("{PROBES}/startupz")).contains(&ignore)).await;
    has(&get(&format!("{PROBES}/startupz")), &["# 503"]);
    until_logged(&mut ours, &ignore).await;
    ours
}

/// The usual limit of a wait is as long as the hold, so it would also accept a hold that has run out.
pub(super) async fn until_the_hold_ends_early(ours: &mut Process) {
    timeout(Duration::from_secs(90), until_logged(ours, SERVING)).await.expect("the proxy still holds back");
}

async fn assert_fails(node: &Node, flags: &str, check: &str) -> String {
    let (status, log) = spawn(node, flags).ended().await.unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    has(&log, &[&format!("--ignore-takeover-checks={check}")]);
    log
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
#[case::legacy_iptables("legacy", "", "legacy-iptables")]
#[case::no_mode("nft", "mode: nftables", "proxy-mode")]
#[case::unreported_mode("nft", "mode: nftables\nmetricsBindAddress: 127.0.0.1:20249", "proxy-mode")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_harmful_takeover_fails_until_it_is_accepted(
    #[case] variant: &str,
    #[case] configuration: &str,
    #[case] check: &str,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    node.configure(configuration, "");
    let upstream = node.start_kube_proxy().await;
    let log = assert_fails(&node, "--preflight", check).await;
    assert_eq!(log.contains("conntrack.tcpBeLiberal"), variant == "legacy", "{log}");
    start_failing(&node, "--ignore-takeover-checks=ipvs-firewall", check).await.terminate().await.unwrap();

    let ignore = format!("--ignore-takeover-checks={check}");
    assert_passes(&node, &ignore).await;
    let mut ours = spawn(&node, &ignore);
    until_status(&format!("{PROBES}/startupz"), "200").await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, SERVING).await;
    until_status(&format!("{PROBES}/readyz"), "200").await;
    assert!(from_client(SECOND_ADDRESS).is_some() && !ours.output().contains(HOLDING_BACK));

    // The node has moved, so neither the preflight of an upgrade nor the next proxy fails.
    let (status, log) = spawn(&node, "--preflight").ended().await.unwrap();
    assert!(status.success(), "{log}");
    let _next = spawn(&node, "--probe-bind-address=127.0.0.1:10301");
    until_status("127.0.0.1:10301/startupz", "200").await;
}

/// With `has_served`, our proxy starts first and hands the node over, as it may when the node boots.
#[rstest]
#[case::legacy_iptables("legacy", "", "--proxy-mode=nftables", "legacy-iptables", false)]
#[case::no_mode("nft", "mode: nftables\nnodePortAddresses: [192.0.2.0/24]", "", "proxy-mode", false)]
#[case::after_a_hand_back("legacy", "", "--proxy-mode=nftables", "legacy-iptables", true)]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_failed_check_outlasts_a_restart_of_kube_proxy(
    #[case] variant: &str,
    #[case] configuration: &str,
    #[case] flags: &str,
    #[case] check: &str,
    #[case] has_served: bool,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    node.configure(configuration, "");
    let first = if has_served { Some(serve(&node, flags).await) } else { None };
    let upstream = node.start_kube_proxy().await;
    let mut ours = first.unwrap_or_else(|| spawn(&node, flags));
    until_logged(&mut ours, &format!("the takeover check {check} failed")).await;
    let log_before = ours.output().len();

    let (stop, stopped) = mpsc::channel::<()>();
    let traffic = in_namespace("client", move || {
        let mut results = Vec::new();
        while stopped.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout) {
            results.extend([CLUSTER_IP, SECOND_ADDRESS].map(connect));
        }
        results
    });
    upstream.terminate().await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let (startup, health) = (get(&format!("{PROBES}/startupz")), get("127.0.0.1:10256/healthz"));
    let _upstream = node.start_kube_proxy().await;
    drop(stop);
    let (passed, failed): (Vec<_>, Vec<_>) = traffic.join().unwrap().into_iter().partition(Result::is_ok);
    println!("{} of {} connections failed", failed.len(), failed.len() + passed.len());
    assert!(failed.is_empty() && !passed.is_empty(), "{failed:?}");
    assert!(!ours.output()[log_before..].contains("taking over"), "{}", ours.output());
    has(&startup, &[check, "# 503"]);
    assert_eq!(health, "# 000", "the health port is closed");
}

#[rstest]
#[case::legacy_iptables("legacy", "", "legacy-iptables", true)]
#[case::no_mode("nft", "mode: nftables", "proxy-mode", false)]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn after_two_minutes_without_kube_proxy_only_a_missing_mode_prevents_the_takeover(
    #[case] variant: &str,
    #[case] configuration: &str,
    #[case] check: &str,
    #[case] takes_over: bool,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    node.configure(configuration, "");
    let upstream = node.start_kube_proxy().await;
    let mut ours = start_failing(&node, "", check).await;
    upstream.terminate().await.unwrap();
    sleep(Duration::from_secs(100)).await;
    assert!(!ours.output().contains(SERVING), "{}", ours.output());
    if !takes_over {
        sleep(Duration::from_secs(30)).await;
        assert!(from_client(SECOND_ADDRESS).is_none() && from_client(NODE_PORT).is_some());
        sh("nft flush ruleset");
    }
    until_logged(&mut ours, SERVING).await;
    until_status(&format!("{PROBES}/readyz"), "200").await;
    assert!(from_client(SECOND_ADDRESS).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn without_a_mode_the_proxy_serves_what_kube_proxy_serves() {
    let node = Node::start().await;
    let reset =
        "nft flush ruleset; iptables -P FORWARD DROP; echo 0 >/proc/sys/net/ipv4/conf/all/route_localnet";
    let observe = || [from_client(NODE_PORT), from_client(SECOND_ADDRESS), connect("127.0.0.1:30077").ok()];
    sh(reset);
    let upstream = node.start_kube_proxy().await;
    let expected = observe();
    assert!(expected.iter().all(Option::is_some), "{expected:?}");
    upstream.terminate().await.unwrap();
    sh(reset);
    let _ours = serve(&node, "").await;
    assert_eq!(observe(), expected);
}

/// Before 0.12.0, a proxy without a mode used `nftables`.
#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_upgrade_without_a_mode_changes_nothing(
    #[values("", "--rule-layout=shared", "--service-proxy-name=edge")] flags: &str,
) {
    let node = Node::start().await;
    if flags.contains("edge") {
        node.lab
            .ok("label service/web endpointslice/web service.kubernetes.io/service-proxy-name=edge")
            .await;
    }
    let state = || sh("nft -s list ruleset; cat /proc/sys/net/ipv4/conf/all/route_localnet");
    let old = serve(&node, &format!("{flags} --proxy-mode=nftables")).await;
    let before = state();
    for action in ["--preflight", "--init-only", "--preflight --proxy-mode="] {
        has(
            &assert_fails(&node, &format!("{flags} {action}"), "proxy-mode").await,
            &["--proxy-mode=nftables"],
        );
    }
    old.terminate().await.unwrap();
    let new = start_failing(&node, flags, "proxy-mode").await;
    has(&new.output(), &[NEEDS_A_MODE]);
    assert!(!new.output().contains("other proxy"), "{}", new.output());
    assert!(new.terminate().await.unwrap().success());
    assert_eq!(state(), before);
    assert!(from_client(NODE_PORT).is_some() && from_client(SECOND_ADDRESS).is_none());

    // A file counts as a choice, even if it has no mode. The rules of mode `iptables` then need no mode.
    node.start_our_proxy(flags).await.terminate().await.unwrap();
    let _next = serve(&node, flags).await;
    assert!(from_client(SECOND_ADDRESS).is_some());
}

#[rstest]
#[case::one_address("192.0.2.1/32")]
#[case::no_address("198.51.100.0/24")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn node_ports_that_kube_proxy_keeps_closed_need_a_setting(
    #[case] range: &str,
    #[values("nft", "legacy")] variant: &str,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    let spawn = |flags: &str| spawn_with_path(&node, flags, &require::variable("PATH"));
    let upstream = node.start_kube_proxy().await;
    assert!(spawn("--preflight").ended().await.unwrap().0.success());
    // A flush leaves the empty chains, and the rules of IPv6, which has no Service.
    let flush = format!("iptables-{variant} -t nat -F");
    sh(&flush);
    assert!(spawn("--preflight").ended().await.unwrap().0.success(), "no rules are not closed ports");
    upstream.terminate().await.unwrap();

    node.configure(&format!("nodePortAddresses: [{range}]"), "");
    let upstream = node.start_kube_proxy().await;
    for flags in
        ["--proxy-mode=iptables", "--nodeport-addresses=primary", "--ignore-takeover-checks=proxy-mode"]
    {
        let (status, log) = spawn(&format!("--preflight {flags}")).ended().await.unwrap();
        assert!(status.success(), "{flags}: {log}");
    }
    let (status, log) = spawn("--preflight").ended().await.unwrap();
    assert!(!status.success(), "{log}");
    has(&log, &["proxy-mode failed", "192.0.2.9", "--nodeport-addresses"]);

    let mut ours = spawn("");
    until_logged(&mut ours, "proxy-mode failed").await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, HOLDING_BACK).await;
    assert_eq!(from_client(SECOND_ADDRESS), None);
    sh(&flush);
    until_the_hold_ends_early(&mut ours).await;
}

/// kube-proxy empties the chains of our mode `iptables` when it takes the table over, but does not delete them yet.
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_table_that_kube_proxy_has_taken_over_needs_a_mode() {
    let node = Node::start().await;
    serve(&node, "").await.terminate().await.unwrap();
    node.configure("mode: nftables", "");
    node.start_kube_proxy().await.terminate().await.unwrap();
    assert_fails(&node, "--preflight", "proxy-mode").await;
}

#[rstest]
#[case::iptables("iptables", "")]
#[case::chosen_mode("iptables", "--proxy-mode=nftables")]
#[case::nftables("nftables", "--proxy-mode=nftables")]
#[case::opened_on_request("nftables", "--proxy-mode=iptables")]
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
