//! Tests a freshly booted node, on which kube-proxy has not loaded any kernel modules yet. The tests in `guest` share one virtual
//! machine and run in alphabetical order, so `boot` runs first and gets the fresh kernel.

use service_tests::cli::user::has;

use super::require_guest;
use crate::node::{BINARY, CLUSTER_IP, NODE_PORT, Node, from_client, sh};

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn the_proxy_loads_its_kernel_modules_and_reports_a_missing_module() {
    require_guest();
    let node = Node::start().await;
    assert!(!sh("cat /proc/modules").contains("nf_"), "this test must run first");
    assert!(node.spawn(BINARY, "proxy --init-only").ended().await.unwrap().0.success());
    assert_eq!(sh("cat /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"), "3600\n");

    sh("iptables -P FORWARD DROP");
    let ours = node.start_our_proxy("--cluster-cidr=10.244.0.0/16 --rule-layout=shared").await;
    assert!(from_client(CLUSTER_IP).is_some() && from_client(NODE_PORT).is_some());
    assert!(!ours.output().contains("WARN"), "{}", ours.output());
    assert!(!sh("cat /proc/modules").contains("ip_vs"));
    ours.terminate().await.unwrap();

    sh(
        "modprobe -r nf_conntrack_netlink; echo install nf_conntrack_netlink /bin/false >/etc/modprobe.d/test.conf",
    );
    let (_, output) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
    sh("rm /etc/modprobe.d/test.conf");
    has(&output, &["CONFIG_NF_CT_NETLINK"]);
}
