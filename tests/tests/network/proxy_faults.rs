//! What the proxy does and reports when its settings are wrong or its node has a fault.

use std::{
    net::{TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use rstest::rstest;
use service_tests::cli::user::has;

use crate::node::{
    BINARY, CLUSTER_IP, METRICS, NODE_PORT, Node, SERVING, connect, from_client, get, in_namespace, sh,
    until, until_logged, until_status,
};

const CLUSTER_CIDR_FLAG: &str = "--cluster-cidr=10.244.0.0/16";

/// Checks that the log has exactly one warning, and that the warning contains all of `parts`.
fn assert_one_warning(log: &str, parts: &[&str]) {
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("WARN")).collect();
    assert_eq!(warnings.len(), 1, "{log}");
    has(warnings[0], parts);
}

#[rstest]
#[case::no_range("--cluster-cidr=fd00::/56", "10.244.1.0/24", "no IPv4 range")]
#[case::node(CLUSTER_CIDR_FLAG, "192.168.1.0/24", "podCIDR 192.168.1.0/24 is outside")]
#[case::endpoint(
    "--cluster-cidr=192.168.0.0/16",
    "192.168.1.0/24",
    "endpoint 10.244.1.2 of Service default/web"
)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_wrong_pod_range_is_reported(#[case] flags: &str, #[case] pod_cidr: &str, #[case] cause: &str) {
    let node = Node::start().await;
    node.lab
        .ok(&format!(r#"patch node n1 -p {{"spec":{{"podCIDR":"{pod_cidr}","podCIDRs":["{pod_cidr}"]}}}}"#))
        .await;
    assert_one_warning(&node.start_our_proxy(flags).await.output(), &[cause, "set --cluster-cidr"]);
    assert!(from_client(CLUSTER_IP).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_proxy_is_ready_only_once_it_knows_its_node() {
    const READY: &str = "127.0.0.1:10256/readyz";
    const HEALTH: &str = "127.0.0.1:10256/healthz";
    let node = Node::start().await;
    let set_addresses = async |addresses: &str| {
        let status = format!(r#"{{"status":{{"addresses":[{addresses}]}}}}"#);
        node.lab.ok(&format!("patch node n2 --subresource=status --type=merge -p {status}")).await;
    };
    let _ours = node
        .start_our_proxy(&format!("{CLUSTER_CIDR_FLAG} --proxy-mode=nftables --hostname-override=n2"))
        .await;
    assert!(from_client(CLUSTER_IP).is_some());
    has(&get(READY), &["check --hostname-override", "# 503"]);
    has(&get(HEALTH), &["# 503"]);

    node.lab.ok_with("create -f -", "apiVersion: v1\nkind: Node\nmetadata: {name: n2}").await;
    until("the report of the missing address", || get(READY).contains("has no address")).await;
    set_addresses(r#"{"type":"InternalIP","address":"192.0.2.1"}"#).await;
    until_status(READY, "200").await;
    until("the node port opens", || from_client(NODE_PORT).is_some()).await;

    // Once the proxy reacts to the taint, it must also have seen the earlier removal of the addresses.
    set_addresses("").await;
    node.lab.ok("taint node n2 ToBeDeletedByClusterAutoscaler:NoSchedule").await;
    until_status(HEALTH, "503").await;
    has(&get(READY), &["# 200"]);
    assert!(from_client(NODE_PORT).is_some());
}

#[rstest]
#[case::wrong_node_name("--hostname-override=n1.example.internal", "Cluster", CLUSTER_IP)]
#[case::local_node_port_of_another_node("", "Local", NODE_PORT)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_pod_that_seems_to_be_remote_reaches_itself(
    #[case] flags: &str,
    #[case] policy: &str,
    #[case] address: &'static str,
) {
    let node = Node::start().await;
    node.lab.ok(&format!(r#"patch service web -p {{"spec":{{"externalTrafficPolicy":"{policy}"}}}}"#)).await;
    node.lab
        .ok(r#"patch endpointslice web -p {"endpoints":[{"addresses":["10.244.1.2"],"nodeName":"n2"}]}"#)
        .await;
    let _ours = node.start_our_proxy(&format!("{CLUSTER_CIDR_FLAG} {flags}")).await;
    assert_eq!(in_namespace("pod", || connect(address)).join().unwrap().unwrap(), "10.244.1.1");
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn the_soft_limit_on_open_files_is_raised() {
    let node = Node::start().await;
    let mut ours = node.spawn("prlimit", &format!("--nofile=16:4096 {BINARY} proxy {CLUSTER_CIDR_FLAG}"));
    until_logged(&mut ours, SERVING).await;
    assert_eq!(
        sh(&format!("prlimit --pid {} --nofile --noheadings -o SOFT", ours.id().unwrap())).trim(),
        "4096"
    );
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_port_in_use_is_reported() {
    let node = Node::start().await;
    let _taken = TcpListener::bind("0.0.0.0:10256").unwrap();
    assert_one_warning(
        &node.start_our_proxy(CLUSTER_CIDR_FLAG).await.output(),
        &["0.0.0.0:10256", "change --healthz-bind-address"],
    );
    assert!(from_client(CLUSTER_IP).is_some());
}

#[rstest]
#[case("nft", "[]", "127.0.0.1, 192.0.2.9")]
#[case("nft", "[192.0.2.0/24]", "192.0.2.9")]
#[case("legacy", "[192.0.2.0/24]", "192.0.2.9")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn node_ports_that_a_takeover_closes_are_reported(
    #[case] variant: &str,
    #[case] node_port_addresses: &str,
    #[case] closed_addresses: &str,
) {
    let node = Node::start().await;
    node.use_iptables(variant);
    node.configure(&format!("nodePortAddresses: {node_port_addresses}"), "");
    node.start_kube_proxy().await.terminate().await.unwrap();
    node.configure("mode: nftables", "");
    let log = node.start_our_proxy(CLUSTER_CIDR_FLAG).await.output();
    assert_one_warning(&log, &[closed_addresses, "--nodeport-addresses"]);
    assert!(!log.contains("192.0.2.1"), "{log}");
}

#[rstest]
#[case::flush("", "nft flush ruleset", "make the firewall replace only")]
#[case::flush_iptables(
    "--backend=iptables --sync-period=1s",
    "nft flush ruleset",
    "make the firewall replace only"
)]
#[case::saved_with_kube_proxy("", "iptables-restore saved", "save its rules again")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_firewall_reload_is_not_mistaken_for_kube_proxy(
    #[case] flags: &str,
    #[case] reload: &str,
    #[case] remedy: &str,
) {
    let node = Node::start().await;
    let in_dir = |script| sh(&format!("cd {}; {script}", node.dir.path().display()));
    let upstream = node.start_kube_proxy().await;
    in_dir("iptables-save >saved");
    upstream.terminate().await.unwrap();
    let mut ours = node.start_our_proxy(&format!("{CLUSTER_CIDR_FLAG} {flags}")).await;
    in_dir(reload);
    until_logged(&mut ours, remedy).await;
    until_status(METRICS, "200").await;
    until("only our rules are left", || sh("iptables-save").contains("KUBE-SVC") != flags.is_empty()).await;
    assert!(from_client(NODE_PORT).is_some());
    until_status("127.0.0.1:10256/readyz", "200").await;
    assert_one_warning(&ours.output(), &["firewall", remedy]);
}

#[rstest]
#[case::nftables("", "nft add table ip6 kube-proxy '{ comment \"foreign\"; chain other {}; }'")]
#[case::iptables(
    "--backend=iptables",
    r"printf '#!/bin/sh\n! grep -q COMMIT' >ip6tables-restore; chmod +x ip6tables-restore"
)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn ipv4_rules_are_updated_while_the_ipv6_sync_fails(#[case] flags: &str, #[case] fault: &str) {
    let node = Node::start().await;
    sh(&format!("cd {}; {fault}; ip -n pod addr add 10.244.1.3/24 dev eth0", node.dir.path().display()));
    let spec =
        r#"{"spec":{"type":"LoadBalancer","externalTrafficPolicy":"Local","healthCheckNodePort":30078}}"#;
    node.lab.ok(&format!("patch service web -p {spec}")).await;
    let mut ours = node.spawn(BINARY, &format!("proxy --sync-period=1h {flags}"));
    until_logged(&mut ours, "failed to sync").await;
    let bind = |name, address: &'static str| {
        in_namespace(name, move || UdpSocket::bind(address).unwrap()).join().unwrap()
    };
    let client = bind("client", "0.0.0.0:0");
    for (ip, server, node_name, status) in
        [("10.244.1.2", "10.244.1.2:8080", "n1", "200"), ("10.244.1.3", "10.244.1.3:8080", "n2", "503")]
    {
        let server = bind("pod", server);
        server.set_nonblocking(true).unwrap();
        node.lab.ok(&format!(r#"patch endpointslice web -p {{"endpoints":[{{"addresses":["{ip}"],"nodeName":"{node_name}"}}]}}"#)).await;
        until_status("192.0.2.1:30078", status).await;
        until("the UDP flow reaches the new endpoint", || {
            client.send_to(b"x", "10.96.0.77:53").is_ok() && server.recv(&mut [0]).is_ok()
        })
        .await;
    }
    has(&get("127.0.0.1:10256/readyz"), &["# 503"]);
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn settings_of_newer_kube_proxies_are_honoured() {
    let node = Node::start().await;
    node.lab.ok(r#"patch service web -p {"spec":{"externalIPs":["203.0.113.7"]}}"#).await;
    node.lab.ok("label service web service.kubernetes.io/headless=").await;
    node.lab.ok("label endpointslice web service.kubernetes.io/service-proxy-name=other").await;
    // Returns whether the client reaches the external IP, the primary address and the secondary address, and whether localhost works.
    let reachable = || {
        (
            ["203.0.113.7:80", NODE_PORT, "192.0.2.9:30077"].map(|to| from_client(to).is_some()),
            connect("127.0.0.1:30077").is_ok(),
        )
    };
    node.configure("mode: nftables\nnodePortAddresses: [all, primary]", "");
    node.start_our_proxy("").await.terminate().await.unwrap();
    assert_eq!(reachable(), ([true; 3], false));
    let gates = "{AllowServiceExternalIPs: false, KubeProxyNFTablesLocalhostNodePorts: true}";
    node.configure(
        &format!("mode: nftables\nnodePortAddresses: [primary, localhost]\nfeatureGates: {gates}"),
        "",
    );
    let _ours = node.start_our_proxy("").await;
    assert_eq!(reachable(), ([false, true, false], true));
}

#[rstest]
#[case::nftables("")]
#[case::iptables("--backend=iptables")]
#[case::named("--service-proxy-name=edge")]
#[case::named_with_iptables("--service-proxy-name=edge --backend=iptables")]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_cleanup_does_not_expose_loopback_ports(#[case] flags: &str) {
    let node = Node::start().await;
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let connects = move || TcpStream::connect_timeout(&address, Duration::from_millis(500)).is_ok();
    let is_exposed = || in_namespace("client", connects).join().unwrap();
    let clean_up = async || {
        let (status, log) = node.spawn(BINARY, &format!("proxy --cleanup {flags}")).ended().await.unwrap();
        assert!(status.success(), "{log}");
    };
    // The client's own loopback interface is down, so its default route covers 127.0.0.1.
    sh("ip netns exec client sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet'");
    node.start_our_proxy(flags).await.terminate().await.unwrap();
    for _ in 0..2 {
        clean_up().await;
        assert!(!is_exposed() && connects());
    }

    sh("echo 0 >/proc/sys/net/ipv4/conf/all/route_localnet");
    clean_up().await;
    assert!(!sh("nft list tables").contains("loopback-guard"));
    // Without any rule, the client does reach the server.
    sh("nft flush ruleset; echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet");
    assert!(is_exposed());
}
