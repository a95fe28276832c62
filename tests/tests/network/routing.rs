//! Tests that unusual routes and endpoints work as they do with kube-proxy, or that the preflight warns about them.

use std::{
    io::Write as _,
    net::{TcpListener, UdpSocket},
    thread,
};

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::cli::user::has;

use crate::node::{BINARY, CLUSTER_IP, NODE_PORT, Node, connect, from_client, in_namespace, sh, until};

async fn set_endpoints(node: &Node, endpoints: Value) {
    node.lab.ok(&format!("patch endpointslice web -p {}", json!({"endpoints": endpoints}))).await;
}

async fn preflight(node: &Node) -> String {
    let (status, log) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
    assert!(status.success(), "{log}");
    log
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn mode_ipvs_applies_the_local_policy_to_pods_and_the_node(
    #[values("", "--rule-layout=shared --ipvs-scheduler=random", "--backend=iptables")] flags: &str,
) {
    let node = Node::start().await;
    // The client counts as a pod. Nothing answers at the remote endpoint.
    node.configure("mode: ipvs\nclusterCIDR: 192.0.2.2/32", "");
    node.lab.ok(r#"patch service web -p {"spec":{"externalTrafficPolicy":"Local"}}"#).await;
    let remote = json!({"addresses": ["10.244.2.2"], "nodeName": "n2"});
    set_endpoints(&node, json!([{"addresses": ["10.244.1.2"], "nodeName": "n1"}, remote])).await;
    let _ours = node.start_our_proxy(flags).await;
    for _ in 0..20 {
        assert_eq!(from_client(NODE_PORT).as_deref(), Some("192.0.2.2"));
        assert_eq!(connect(NODE_PORT).unwrap(), "10.244.1.1");
    }
    if flags != "--backend=iptables" {
        let table = sh(&format!("{BINARY} proxy --show-endpoints default/web | grep :30077/"));
        assert!(table.lines().all(|row| row.ends_with(" 10.244.1.2:8080")), "{table}");
    }
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn mode_ipvs_masquerades_the_node_without_a_pod_range(
    #[values("", "--rule-layout=shared --ipvs-scheduler=random", "--backend=iptables")] flags: &str,
) {
    let node = Node::start().await;
    sh("ip -n pod route add blackhole 192.0.2.1");
    node.configure("mode: ipvs", "");
    let _ours = node.start_our_proxy(flags).await;
    assert_eq!(connect(CLUSTER_IP).unwrap(), "10.244.1.1");
    assert_eq!(from_client(CLUSTER_IP).as_deref(), Some("192.0.2.2"));
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn routing_that_depends_on_ipvs_is_reported_and_the_remedy_works() {
    let node = Node::start().await;
    // Some network plugins add a rule for each pod, which needs no warning.
    sh("ip link add kube-ipvs0 type bridge; ip rule add from 10.244.1.7 lookup 100");
    let log = preflight(&node).await;
    has(&log, &["use mode ipvs, or set clusterCIDR"]);
    assert!(!log.contains("ip rule"), "{log}");

    node.configure("mode: ipvs", "");
    sh("ip addr add 2001:db8::21/128 dev kube-ipvs0; ip -6 rule add from 2001:db8::/64 lookup 100");
    has(&preflight(&node).await, &["from 2001:db8::/64"]);

    // Only table 100 has a route to the client.
    sh("ip route add blackhole 192.0.2.2; ip route add 192.0.2.2 dev to-client table 100; ip rule add from 192.0.2.1 lookup 100
        sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.to-client.rp_filter=0");
    let replies = "-m conntrack --ctdir REPLY --ctorigdst 192.0.2.1/32";
    has(&preflight(&node).await, &[replies]);
    let _ours = node.start_our_proxy("").await;
    assert_eq!(from_client(NODE_PORT), None);
    sh(&format!(
        "iptables -t mangle -A PREROUTING {replies} -j MARK --or-mark 0x100; ip rule add fwmark 0x100/0x100 lookup 100"
    ));
    assert!(from_client(NODE_PORT).is_some());
}

/// WSL 2 with mirrored networking routes loopback traffic through an interface that returns it.
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn loopback_traffic_may_return_through_another_interface() {
    let node = Node::start().await;
    let listener = TcpListener::bind("127.0.0.1:2379").unwrap();
    thread::spawn(move || listener.accept().unwrap().0.write_all(b"relayed"));
    let _ours = node.start_our_proxy("").await;
    sh("ip link add relay-out up type veth peer relay-in address 02:00:00:00:00:01; ip link set relay-in up
        sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.relay-in.rp_filter=0 net.ipv4.conf.relay-in.accept_local=1
        ip route add 127.0.0.1 via 198.51.100.1 dev relay-out onlink src 127.0.0.1 table 127
        ip neigh add 198.51.100.1 lladdr 02:00:00:00:00:01 dev relay-out
        ip rule add pref 2 lookup local; ip rule delete pref 0; ip rule add pref 1 iif lo ipproto tcp dport 2379 lookup 127");
    assert_eq!(connect("127.0.0.1:2379").unwrap(), "relayed");
}

/// With `publishNotReadyAddresses`, an unready pod is ready as an endpoint, but not serving.
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_udp_flow_leaves_a_removed_endpoint_that_was_not_serving() {
    let node = Node::start().await;
    sh("ip -n pod addr add 10.244.1.3/24 dev eth0; ip -n pod addr add 10.244.1.4/24 dev eth0");
    let _ours = node.start_our_proxy("").await;
    let client = in_namespace("client", || UdpSocket::bind("0.0.0.0:0").unwrap()).join().unwrap();
    for ip in ["10.244.1.3", "10.244.1.4"] {
        let server = in_namespace("pod", move || UdpSocket::bind((ip, 8080)).unwrap()).join().unwrap();
        server.set_nonblocking(true).unwrap();
        set_endpoints(&node, json!([{"addresses": [ip], "conditions": {"ready": true, "serving": false}}]))
            .await;
        until(&format!("the flow reaches {ip}"), || {
            client.send_to(b"x", "10.96.0.77:53").is_ok() && server.recv(&mut [0]).is_ok()
        })
        .await;
    }
}
