//! From kube-proxy to the node proxy and back, under traffic, with the commands in `docs/nodeproxy.md`.

use crate::harness::Cluster;

const MANUAL: &str = include_str!("../../../docs/nodeproxy.md");
const NODES: [&str; 2] = ["n1", "n2"];

/// The first code block after this text.
fn commands(after: &str) -> &'static str {
    MANUAL.split_once(after).unwrap().1.split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap()
}

fn await_kube_proxy(cluster: &Cluster) {
    cluster.sh("kubectl -n kube-system rollout status daemonset/kube-proxy");
    for node in NODES {
        cluster.retry("kube-proxy has synced", || {
            let metrics =
                cluster.on_node(node, "curl -s 127.0.0.1:10249/metrics | grep _last_timestamp || true");
            (metrics.contains("IPv4"), metrics)
        });
    }
}

#[test]
#[ignore = "needs root and the tools of hack/install-tools.sh"]
fn migration_in_both_directions_fails_no_request() {
    let cluster = Cluster::start_with_controllers("*");
    let everywhere = |script: &str| NODES.map(|node| cluster.on_node(node, script)).concat();
    let (remove_proxy, start_kube_proxy) = commands("### Return to kube-proxy").split_once('\n').unwrap();
    let (copy_table, delete_copy) = commands("keep a copy of the table").split_once('\n').unwrap();
    let take_over = || {
        cluster.sh(commands("## Replace kube-proxy"));
        let log = cluster.sh("kubectl -n kube-system logs -l app.kubernetes.io/name=service-node-proxy --all-containers --tail=-1");
        assert!(log.contains("the rules are in the kernel") && !log.contains("sysctls were not"), "{log}");
        let saved = everywhere("iptables-save");
        assert!(!saved.contains("KUBE-S"), "{saved}");
        cluster.await_node_port("web");
    };
    let hand_back = |mode: &str| {
        cluster.sh(remove_proxy);
        cluster.sh(&format!("kubectl -n kube-system get configmap kube-proxy -o yaml | sed -E 's/mode: ..tables/mode: {mode}/' | kubectl replace -f -"));
        if mode == "iptables" {
            everywhere(copy_table);
        }
        cluster.sh(start_kube_proxy);
        await_kube_proxy(&cluster);
        assert_eq!(everywhere("curl -s 127.0.0.1:10249/proxyMode"), mode.repeat(2));
    };

    cluster.driver(&["kube-proxy", "iptables"]);
    cluster.deploy_web();
    cluster.await_node_port("web");
    let traffic = cluster.start_traffic();
    everywhere("echo 60 >/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait");
    take_over();
    assert_eq!(
        cluster.on_node("n2", "cat /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"),
        "3600"
    );
    hand_back("nftables");
    take_over();
    hand_back("iptables");
    everywhere(delete_copy);
    assert!(!everywhere("nft list tables").contains("kube-proxy"));
    cluster.await_node_port("web");
    traffic.assert_no_failures();

    cluster.sh(commands("## Replace kube-proxy").split_once("kubectl apply").unwrap().0);
    let image = concat!("service-controller-manager:", env!("CARGO_PKG_VERSION"));
    cluster.sh(&commands("has only the image").replace("IMAGE", image).replace("NODE", "n2"));
    assert!(!cluster.on_node("n2", "iptables-save").contains("KUBE-S"));
}
