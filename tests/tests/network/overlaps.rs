//! Tests the proxy with pods and hosts whose IP addresses are inside the ServiceCIDR, or are also used by a Service.

use std::{
    io::Write as _,
    net::{TcpListener, TcpStream},
    thread,
};

use serde_json::json;
use service_tests::cli::user::has;

use crate::node::{
    BINARY, CLUSTER_IP, NETWORK, NODE_PORT, Node, OBJECTS, connect, in_namespace, sh, until_logged,
};

const POD: &str = "10.100.1.2:8080";
const CLUSTER_CIDR_CONFIG: &str = "clusterCIDR: 10.100.0.0/16";
/// The connections that work with kube-proxy in mode `iptables`. Each entry is the client's namespace (`None` for the node itself) and the
/// destination.
const PATHS: [(Option<&str>, &str); 8] = [
    (Some("pod"), CLUSTER_IP),
    (Some("client"), NODE_PORT),
    (Some("client"), POD),
    (None, POD),
    // The host `client` has the cluster IP of `web`, and listens on a port that the Service does not have.
    (Some("pod"), "10.96.0.77:8080"),
    // The main address of the host `client` is an external IP of the Service `empty`.
    (None, "192.0.2.2:8080"),
    // The node has the cluster IP of `empty`.
    (Some("client"), "10.96.0.78:8080"),
    (Some("pod"), "10.96.0.78:8080"),
];

fn serve(listener: TcpListener) {
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let _ = stream.write_all(b"ok");
        }
    });
}

async fn start_node() -> Node {
    let network = format!(
        "{}; ip addr add 10.96.0.78/32 dev lo; ip -n client addr add 10.96.0.77/32 dev eth0",
        NETWORK.replace("10.244", "10.100")
    );
    let node = Node::with(&network, &OBJECTS.replace("10.244", "10.100")).await;
    let empty = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "empty"},
        "spec": {"clusterIP": "10.96.0.78", "externalIPs": ["192.0.2.2"], "ports": [{"port": 8080}]}});
    node.lab.ok_with("create -f -", &empty.to_string()).await;
    let listen = || TcpListener::bind("0.0.0.0:8080").unwrap();
    serve(listen());
    for namespace in ["pod", "client"] {
        serve(in_namespace(namespace, listen).join().unwrap());
    }
    node
}

fn failing_paths() -> Vec<(Option<&'static str>, &'static str)> {
    let works = |(from, to): (Option<&str>, &'static str)| match from {
        Some(namespace) => in_namespace(namespace, move || connect(to).is_ok()).join().unwrap(),
        None => connect(to).is_ok(),
    };
    PATHS.into_iter().filter(|path| !works(*path)).collect()
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_takeover_in_mode_iptables_cuts_off_no_pod_or_host() {
    let node = start_node().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let upstream = node.start_kube_proxy().await;
    assert_eq!(failing_paths(), []);
    upstream.terminate().await.unwrap();
    for flags in ["", "--rule-layout=shared", "--backend=iptables"] {
        let ours = node.start_our_proxy(flags).await;
        assert_eq!(failing_paths(), [], "{flags}");
        assert!(!ours.output().contains("ServiceCIDR range"), "{}", ours.output());
        ours.terminate().await.unwrap();
    }
}

/// Mode `nftables` has a rule that drops traffic to unallocated cluster IPs.
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn mode_nftables_warns_of_an_overlap_and_the_other_modes_remove_its_rule() {
    const WARNING: &str = "10.96.0.0/12 overlaps the pod range 10.100.0.0/16";
    let node = start_node().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let (status, output) =
        node.spawn(BINARY, "proxy --proxy-mode=nftables --preflight").ended().await.unwrap();
    assert!(status.success(), "{output}");
    has(&output, &[WARNING]);
    for mode in ["iptables", "ipvs"] {
        let nftables_proxy = node.start_our_proxy("--proxy-mode=nftables").await;
        has(&nftables_proxy.output(), &[WARNING]);
        has(&sh("nft list chain ip kube-proxy cluster-ips-check"), &["10.96.0.0/12 drop"]);
        nftables_proxy.terminate().await.unwrap();
        node.start_our_proxy(&format!("--proxy-mode={mode}")).await.terminate().await.unwrap();
        assert!(connect(POD).is_ok() && connect(CLUSTER_IP).is_ok(), "{mode}");
    }
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn mode_nftables_warns_of_a_service_cidr_that_is_added_later() {
    let node = Node::start().await;
    node.configure("clusterCIDR: 10.244.0.0/16", "");
    let mut ours = node.start_our_proxy("--proxy-mode=nftables --sync-period=1s").await;
    let cidr = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
        "spec": {"cidrs": ["10.244.0.0/20"]}});
    node.lab.ok_with("create -f -", &cidr.to_string()).await;
    until_logged(&mut ours, "10.244.0.0/20 overlaps the pod range 10.244.0.0/16").await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn mode_iptables_does_not_masquerade_an_unused_port_of_a_cluster_ip() {
    let node = start_node().await;
    node.configure(CLUSTER_CIDR_CONFIG, "");
    let host = in_namespace("client", || TcpListener::bind("10.96.0.77:8081").unwrap()).join().unwrap();
    for layout in ["kube-proxy", "shared"] {
        let ours = node.start_our_proxy(&format!("--masquerade-all --rule-layout={layout}")).await;
        let client = in_namespace("pod", || TcpStream::connect("10.96.0.77:8081").unwrap()).join().unwrap();
        assert_eq!(host.accept().unwrap().1, client.local_addr().unwrap(), "{layout}");
        ours.terminate().await.unwrap();
    }
}
