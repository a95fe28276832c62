//! Finds pod and node addresses inside a ServiceCIDR. Mode `nftables` drops new connections to such addresses. No I/O.

use ipnet::IpNet;
use service_api::address::Family;

use super::Settings;
use crate::{
    config::{Backend, Mode},
    sync::PlanInputs,
};

/// Whether the proxy has the rule that drops traffic to the unallocated addresses of the ServiceCIDRs.
pub(super) fn drops_service_ranges(settings: &Settings) -> bool {
    settings.mode == Mode::Nftables && settings.backend == Backend::Nftables && settings.proxy_name.is_none()
}

/// Returns a warning for each ServiceCIDR that overlaps the pod range, and for each that contains an address of the Node.
pub(super) fn warnings(PlanInputs { cluster, node, settings }: PlanInputs<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for family in [Family::V4, Family::V6] {
        // `--cluster-cidr` is optional, so the Node's own pod ranges are checked too.
        let pod_ranges = [node.pod_nets(settings, family), node.info.pod_cidrs.clone()].concat();
        for range in cluster.cidrs(family) {
            if let Some(pods) = pod_ranges.iter().find(|pods| range.contains(*pods) || pods.contains(&range))
            {
                warnings.push(warning(range, &format!("overlaps the pod range {pods}"), "pods"));
            }
            if let Some(ip) = node.info.addresses.iter().find(|ip| range.contains(*ip)) {
                warnings.push(warning(range, &format!("contains the Node's address {ip}"), "hosts"));
            }
        }
    }
    warnings
}

fn warning(range: IpNet, overlap: &str, affected: &str) -> String {
    format!(
        "the ServiceCIDR range {range} {overlap}, and mode nftables drops new connections to {affected} in that range; use \
         --proxy-mode=iptables, or change one of the ranges"
    )
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;
    use crate::{
        config::{LocalTraffic, NodeView, RuleSettings},
        track::{Cluster, WatchEvent},
    };

    #[rstest]
    #[case::disjoint("10.244.0.0/16", "10.244.1.0/24", "192.0.2.1", None)]
    #[case::pods_inside("10.100.0.0/16", "10.100.1.0/24", "192.0.2.1", Some("pod range 10.100.0.0/16"))]
    #[case::pods_around("10.0.0.0/8", "10.244.1.0/24", "192.0.2.1", Some("pod range 10.0.0.0/8"))]
    #[case::pods_of_the_node("10.244.0.0/16", "fd00:96::/64", "192.0.2.1", Some("pod range fd00:96::/64"))]
    #[case::node_inside("10.244.0.0/16", "10.244.1.0/24", "10.111.0.1", Some("address 10.111.0.1"))]
    fn warnings_name_the_overlap(
        #[case] cluster_cidr: &str,
        #[case] pod_cidr: &str,
        #[case] address: &str,
        #[case] expected: Option<&str>,
    ) {
        let mut cluster = Cluster::new("one");
        let cidr =
            json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/12", "fd00:96::/112"]}});
        cluster.on_cidr(WatchEvent::Object(serde_json::from_value(cidr).unwrap()));
        let mut node = NodeView::default();
        node.info.pod_cidrs.push(pod_cidr.parse().unwrap());
        node.info.addresses.push(address.parse().unwrap());
        let local_traffic = LocalTraffic::ClusterCidrs(vec![cluster_cidr.parse().unwrap()]);
        let settings = RuleSettings { local_traffic, ..RuleSettings::default() };

        let found = warnings(PlanInputs { cluster: &cluster, node: &node, settings: &settings });

        assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
        assert!(expected.is_none_or(|part| found[0].contains(part)), "{found:?}");
    }
}
