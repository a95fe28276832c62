//! The real kube-proxy takes over a table that this proxy wrote.

use rstest::rstest;
use serde_json::json;
use service_proxy::plan::RuleLayout::{self, KubeProxy, Shared};

use crate::{
    kube_proxy,
    network::{Network, request},
    proxy::{frontends, start_syncer},
    scene::{ready_endpoint, sample_fixture},
};

/// If the Node has no address in a family, kube-proxy deletes that family's set `nodeport-ips`. kube-proxy's sync would fail if one of this
/// proxy's leftover chains still used the set.
#[rstest]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn kube_proxy_syncs_both_families_on_a_single_stack_node(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
    #[values("192.168.7.1", "fd00:7::1")] address: &str,
) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    fixture.set_node_addresses(&[address]);
    start_syncer(&network.node, layout, &fixture);
    for ip in ["10.7.0.9", "fd00:70::9"] {
        fixture.set_slice("plain", "TCP", &json!([ready_endpoint(ip, "one")]));
    }
    drop(kube_proxy::KubeProxy::start(&network, &fixture));
    assert_eq!(request(&network.pod, "10.96.0.1:80"), "client from 10.7.0.2");
    assert_eq!(request(&network.pod, "[fd00:96::1]:80"), "client from fd00:70::2");
}

#[rstest]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn a_pod_with_affinity_reaches_itself_after_kube_proxy_takes_over(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    fixture.set_slice("sticky", "TCP", &json!([ready_endpoint("10.7.0.2", "one")]));
    fixture.set_slice("sticky", "TCP", &json!([{"addresses": ["fd00:70::2"]}]));
    start_syncer(&network.node, layout, &fixture);
    drop(kube_proxy::KubeProxy::start(&network, &fixture));
    assert_eq!(request(&network.pod, "10.96.0.6:80"), "pod from 192.168.7.1");
    assert_eq!(request(&network.pod, "[fd00:96::6]:80"), "pod from fd00:7::1");
}

#[test]
#[ignore = "needs root, ip, nft and KUBE_PROXY_BINARY"]
fn inspection_ignores_the_shared_maps_after_kube_proxy_takes_over() {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    start_syncer(&network.node, Shared, &fixture);
    fixture.delete_service("plain");
    drop(kube_proxy::KubeProxy::start(&network, &fixture));
    assert_eq!(frontends(&network.node, "plain"), []);
    assert_eq!(frontends(&network.node, "np").len(), 4);
}
