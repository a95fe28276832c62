//! Tests that only one proxy writes a node's rules, even when our proxy runs alongside kube-proxy or another instance of itself.

mod checks;
mod faults;
mod ipvs_firewall;
mod matrix;
mod upgrade;

use rstest::rstest;
use service_tests::{cli::user::has, require};

use crate::node::{
    BINARY, CLUSTER_IP, NODE_PORT, Node, OBJECTS, SERVING, WAITING, from_client, get, sh, until,
    until_logged, until_status,
};

const PROBES: &str = "127.0.0.1:10300";
const CLUSTER_CIDR_CONFIG: &str = "clusterCIDR: 10.244.0.0/16";

async fn until_probes(waiting: bool) {
    until_status(&format!("{PROBES}/startupz"), "200").await;
    until_status(&format!("{PROBES}/readyz"), if waiting { "503" } else { "200" }).await;
    has(&get(&format!("{PROBES}/livez")), &["# 200"]);
    has(
        &get(&format!("{PROBES}/metrics")),
        &[&format!("kubeproxy_waiting_for_other_proxy {}", u8::from(waiting))],
    );
}

#[rstest]
#[case::by_its_metrics_port("mode: nftables\nhealthzBindAddress: 127.0.0.1:20256", "", false)]
#[case::by_its_health_port("metricsBindAddress: 127.0.0.1:20249", "", false)]
#[case::by_our_settings(
    "healthzBindAddress: 192.0.2.1:20256\nmetricsBindAddress: 127.0.0.1:20249",
    "--healthz-bind-address=192.0.2.1:20256",
    false
)]
#[case::on_the_address_of_the_node(
    "healthzBindAddress: 192.0.2.1:10256\nmetricsBindAddress: 192.0.2.1:10249",
    "",
    false
)]
#[case::by_its_process("healthzBindAddress: 127.0.0.1:20256\nmetricsBindAddress: 127.0.0.1:20249", "", true)]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_running_kube_proxy_is_found_and_nothing_changes(
    #[case] fields: &str,
    #[case] flags: &str,
    #[case] is_process_visible: bool,
) {
    let node = Node::start().await;
    node.configure(fields, "");
    let upstream = if is_process_visible {
        node.start_kube_proxy_as(&require::variable("KUBE_PROXY_BINARY")).await
    } else {
        node.start_kube_proxy().await
    };
    node.configure(CLUSTER_CIDR_CONFIG, "udpTimeout: 45s");
    let state = || sh("nft -s list ruleset; cat /proc/sys/net/netfilter/nf_conntrack_udp_timeout");
    let before = state();
    let flags = format!("proxy --probe-bind-address={PROBES} --bind-address-hard-fail {flags}");
    let mut ours = node.spawn(BINARY, &flags);
    until_logged(&mut ours, WAITING).await;
    until_probes(true).await;
    assert_eq!(ours.output().matches("WARN").count(), 1, "{}", ours.output());
    assert!(ours.terminate().await.unwrap().success());
    assert_eq!(state(), before);

    let mut ours = node.spawn(BINARY, &flags);
    until_probes(true).await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, SERVING).await;
    until_probes(false).await;
    assert!(state().ends_with("45\n") && from_client(NODE_PORT).is_some());
    has(&get("127.0.0.1:10249/configz"), &["kubeproxy.config.k8s.io", "10.244.0.0/16"]);
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_waiting_proxy_responds_on_a_health_port_of_its_own() {
    let node = Node::start().await;
    let _first = node.start_our_proxy("").await;
    let _second = node.spawn(BINARY, "proxy --healthz-bind-address=127.0.0.1:20256");
    for (path, status) in [("readyz", "503"), ("healthz", "503"), ("livez", "200")] {
        until_status(&format!("127.0.0.1:20256/{path}"), status).await;
    }
}

#[rstest]
#[case::stopped_immediately("nft", "", true)]
#[case::legacy("legacy", "", false)]
#[case::stopped_during_a_suspicion("legacy", "", true)]
#[case::legacy_back_end("legacy", "--backend=iptables --sync-period=1s", false)]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn our_table_is_removed_when_kube_proxy_returns(
    #[case] variant: &str,
    #[case] flags: &str,
    #[case] stops_immediately: bool,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    let mut ours = node.start_our_proxy(&format!("--probe-bind-address={PROBES} {flags}")).await;
    let _upstream = node.start_kube_proxy().await;
    if stops_immediately {
        assert!(ours.terminate().await.unwrap().success());
        assert!(!sh("nft list tables").contains("kube-proxy"));
    } else {
        until_logged(&mut ours, WAITING).await;
        until_probes(true).await;
        until("our table is gone", || !sh("nft list tables").contains("kube-proxy")).await;
    }
    assert!(from_client(NODE_PORT).is_some());
    node.lab.ok("delete service web").await;
    until("kube-proxy applies changes", || from_client(NODE_PORT).is_none()).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn the_table_of_a_killed_predecessor_is_removed() {
    let node = Node::start().await;
    node.start_our_proxy("").await.terminate().await.unwrap();
    let saved = node.dir.path().join("saved").display().to_string();
    sh(&format!("nft list table ip kube-proxy >{saved}"));
    let _upstream = node.start_kube_proxy().await;
    sh(&format!("nft -f {saved}"));
    let _ours = node.spawn(BINARY, "proxy");
    until("the table is gone", || !sh("nft list tables").contains("kube-proxy\n")).await;
    assert!(from_client(NODE_PORT).is_some());
}

/// A named proxy is started with `--service-proxy-name`. It serves only the Services whose label `service.kubernetes.io/service-proxy-name`
/// has that name. The main proxy serves the Services without the label.
#[rstest]
#[case("")]
#[case("--backend=iptables")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_named_proxy_coexists_with_each_main_proxy(#[case] backend: &str) {
    const EDGE: [&str; 2] = ["10.96.0.78:80", "192.0.2.1:30078"];
    let node = Node::start().await;
    let (objects, _) = OBJECTS.rsplit_once("---").unwrap();
    let label = "{name: edge, labels: {service.kubernetes.io/service-proxy-name: edge}}";
    node.lab
        .ok_with(
            "create -f -",
            &objects.replace("{name: web}", label).replace("web", "edge").replace("77", "78"),
        )
        .await;
    let flags = format!(
        "--service-proxy-name=edge --healthz-bind-address= --metrics-bind-address= --sync-period=1s {backend}"
    );
    let all_work =
        |addresses: &[&'static str]| addresses.iter().all(|address| from_client(address).is_some());
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let named = node.start_our_proxy(&flags).await;
    for main in ["mode: nftables", "mode: iptables", "", "--backend=iptables"] {
        let process = if main.starts_with("mode") {
            node.configure(main, "");
            node.start_kube_proxy().await
        } else {
            node.start_our_proxy(main).await
        };
        assert!(all_work(&[CLUSTER_IP, NODE_PORT]) && all_work(&EDGE), "alongside {main:?}");
        process.terminate().await.unwrap();
    }
    assert!(!named.output().contains("WARN"), "{}", named.output());
    let _main = node.start_our_proxy("").await;
    named.terminate().await.unwrap();
    let named = node.start_our_proxy(&flags).await;
    assert!(all_work(&[CLUSTER_IP, NODE_PORT]) && all_work(&EDGE));
    named.terminate().await.unwrap();
    sh(&format!("{BINARY} proxy --cleanup {flags}"));
    assert!(all_work(&[CLUSTER_IP, NODE_PORT]) && !sh("nft list ruleset").contains("10.96.0.78"));
}
