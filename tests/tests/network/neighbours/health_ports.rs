//! Tests the chain `KUBE-NODEPORTS`, which lets health check node ports through a firewall that drops input.

use rstest::rstest;
use service_tests::cli::user::has;

use crate::node::{
    BINARY, NODE_PORT, Node, SERVING, WAITING, exchange, from_client, in_namespace, sh, until, until_logged,
};

pub(super) const CLOSED: &str = "does not open health check node ports";
const FLAGS: &str = "--cluster-cidr=10.244.0.0/16 --sync-period=1s";
const RULE: &str = "-A KUBE-NODEPORTS -p tcp -m tcp --dport 30078 -j ACCEPT\n";

/// Starts a node whose Service has the health check node port 30078, and whose firewall accepts loopback traffic.
async fn start_node(variant: &str) -> Node {
    let node = Node::start().await;
    node.use_iptables(variant);
    sh(&format!("iptables-{variant} -A INPUT -i lo -j ACCEPT"));
    set_policy(&node, r#""Local","healthCheckNodePort":30078"#).await;
    node
}

async fn set_policy(node: &Node, policy: &str) {
    let spec = format!(r#"{{"spec":{{"type":"LoadBalancer","externalTrafficPolicy":{policy}}}}}"#);
    node.lab.ok(&format!("patch service web -p {spec}")).await;
}

/// Whether a host outside the node can reach the health check node port.
fn is_reachable_from(host: &str) -> bool {
    let response = in_namespace(host, || exchange("192.0.2.1:30078", "GET / HTTP/1.0\r\n\r\n", 1));
    response.join().unwrap().is_ok_and(|response| response.contains("200 OK"))
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_port_is_open_only_while_its_service_has_it(#[values("nft", "legacy")] variant: &str) {
    let node = start_node(variant).await;
    let rules = || sh(&format!("iptables-{variant} -S; ip6tables-{variant} -S"));
    sh(&format!("iptables-{variant} -P INPUT DROP"));
    let ours = node.start_our_proxy(&FLAGS.replace("=1s", "=1h")).await;
    assert!(is_reachable_from("client") && rules().contains(RULE), "{}", rules());
    assert_eq!(rules().matches("-A KUBE-NODEPORTS").count(), 1);
    set_policy(&node, r#""Cluster""#).await;
    until("the port closes", || !rules().contains("-A KUBE-NODEPORTS")).await;
    set_policy(&node, r#""Local","healthCheckNodePort":30078"#).await;
    until("the port opens", || is_reachable_from("client")).await;
    assert!(!ours.output().contains("WARN"), "{}", ours.output());
    ours.terminate().await.unwrap();

    let ours = node.start_our_proxy(FLAGS).await;
    // A firewall can restore an outdated chain.
    sh(&format!("iptables-{variant} -R KUBE-NODEPORTS 1 -p tcp --dport 22 -j ACCEPT"));
    until("the chain is repaired", || rules().contains(RULE) && !rules().contains("--dport 22")).await;
    assert!(ours.output().matches("wrote KUBE-NODEPORTS").count() <= 2, "{}", ours.output());
    ours.terminate().await.unwrap();
    assert!(node.spawn(BINARY, "proxy --cleanup").ended().await.unwrap().0.success());
    assert!(!rules().contains("KUBE-"), "{}", rules());

    node.start_our_proxy(FLAGS).await.terminate().await.unwrap();
    has(&node.start_our_proxy(&format!("{FLAGS} --proxy-mode=nftables")).await.output(), &[CLOSED]);
    assert!(!rules().contains("KUBE-NODEPORTS"), "{}", rules());
}

/// The client is banned, and the pod stands for a load balancer. Deleting the jump simulates a proxy that did not write it.
#[rstest]
#[case::policy("nft", "-P INPUT DROP")]
#[case::any_interface("nft", "-A INPUT -i + -j REJECT")]
#[case::last_rules(
    "nft",
    "-A INPUT -p tcp --syn -m state --state NEW -j REJECT; iptables-nft -A INPUT -j REJECT"
)]
#[case::legacy_last_rule("legacy", "-A INPUT -j REJECT")]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_upgrade_opens_the_port_but_keeps_a_ban(#[case] variant: &str, #[case] firewall: &str) {
    let node = start_node(variant).await;
    node.start_our_proxy(FLAGS).await.terminate().await.unwrap();
    // The first new rule only counts packets.
    for rule in
        ["-F INPUT", "-A INPUT -i lo -j ACCEPT", "-A INPUT", "-A INPUT -s 192.0.2.2 -j REJECT", firewall]
    {
        sh(&format!("iptables-{variant} {rule}"));
    }
    let ours = node.start_our_proxy(FLAGS).await;
    assert!(
        is_reachable_from("pod") && !is_reachable_from("client"),
        "{}",
        sh(&format!("iptables-{variant} -S"))
    );
    assert!(!ours.output().contains("WARN"), "{}", ours.output());
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn the_jump_keeps_its_position_through_takeovers() {
    let node = start_node("nft").await;
    // kube-proxy's mode `ipvs` has its own chain for these ports.
    sh("iptables -P INPUT DROP; iptables -N KUBE-NODE-PORT; iptables -I INPUT -j KUBE-NODE-PORT
        iptables -I INPUT -s 192.0.2.2 -j REJECT");
    let assert_position = async || {
        until("the port is open", || is_reachable_from("pod")).await;
        let input = sh("iptables -S INPUT");
        assert!(!is_reachable_from("client") && input.matches("KUBE-NODEPORTS").count() == 1, "{input}");
    };
    let mut ours = node.start_our_proxy(FLAGS).await;
    assert_position().await;
    ours.terminate().await.unwrap();
    let upstream = node.start_kube_proxy().await;
    assert_position().await;
    ours = node.spawn(BINARY, &format!("proxy {FLAGS}"));
    until_logged(&mut ours, WAITING).await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, SERVING).await;
    assert_position().await;

    // This kube-proxy neither updates nor removes the chain, so the port would outlast its Service.
    let dir = node.dir.path().display();
    sh(&format!("for program in iptables iptables-restore; do ln -sf /bin/false {dir}/$program; done"));
    node.configure("mode: nftables", "");
    let upstream = node.start_kube_proxy().await;
    until("the chain is empty", || sh("iptables -S KUBE-NODEPORTS") == "-N KUBE-NODEPORTS\n").await;
    // With working programs, it removes the jump.
    sh("iptables -D INPUT -m comment --comment 'kubernetes health check service ports' -j KUBE-NODEPORTS");
    upstream.terminate().await.unwrap();
    assert_position().await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, Python and network tools"]
async fn a_proxy_that_cannot_write_the_table_filter_warns_once_and_serves() {
    let node = start_node("nft").await;
    sh("iptables -P INPUT DROP");
    let mut ours = node.spawn_without("match", FLAGS);
    until_logged(&mut ours, CLOSED).await;
    set_policy(&node, r#""Cluster""#).await;
    until("the Service has changed", || from_client(NODE_PORT).as_deref() == Some("10.244.1.1")).await;
    ours.signal("TERM").await.unwrap();
    let (_, log) = ours.ended().await.unwrap();
    assert!(log.contains(SERVING) && log.matches("cannot maintain").count() == 1, "{log}");
}
