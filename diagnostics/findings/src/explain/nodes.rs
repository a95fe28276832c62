//! The fields of a Node that the controllers' index does not keep: its labels, networks, taints and the reason why it is not ready.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{self as core, NodeAddress, NodeSpec, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use service_allocators::load_balancer::Labels;
use service_client::objects::list;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub(crate) metadata: NodeMeta,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeMeta {
    pub(crate) name: String,
    pub(crate) labels: Labels,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct NodeStatus {
    #[serde(deserialize_with = "list")]
    addresses: Vec<NodeAddress>,
    #[serde(deserialize_with = "list")]
    conditions: Vec<NodeCondition>,
    node_info: NodeInfo,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct NodeCondition {
    r#type: String,
    status: String,
    reason: Option<String>,
    last_heartbeat_time: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct NodeInfo {
    os_image: String,
}

impl Node {
    /// The Node's condition Ready, if its status is False or Unknown. A Node without this condition does not count as failed. The
    /// controllers' logs follow the same rule.
    fn failed_condition(&self) -> Option<&NodeCondition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.r#type == "Ready" && condition.status != "True")
    }

    /// Describes a Node that has failed, as in `node n1 is not ready (Ready is Unknown: NodeStatusUnknown)`.
    pub(crate) fn failure(&self) -> Option<String> {
        let NodeCondition { status, reason, .. } = self.failed_condition()?;
        let reason = reason.as_deref().filter(|reason| !reason.is_empty());
        let reason = reason.map_or_default(|reason| format!(": {reason}"));
        Some(format!("node {} is not ready (Ready is {status}{reason})", self.metadata.name))
    }

    /// When the kubelet last reported the Node's status. It does that at least every five minutes by default.
    pub(crate) fn heartbeat(&self) -> Option<Timestamp> {
        let ready = self.status.conditions.iter().find(|condition| condition.r#type == "Ready")?;
        ready.last_heartbeat_time.as_ref()?.parse().ok()
    }

    /// Whether the Node accepts new pods: it has not failed, is not cordoned, and has none of Kubernetes' own taints, such as the taint of
    /// control plane nodes.
    pub(crate) fn is_schedulable(&self) -> bool {
        let blocks_scheduling = |taint: &Taint| {
            taint.effect != "PreferNoSchedule"
                && matches!(
                    taint.key.split_once('/'),
                    Some(("node.kubernetes.io" | "node-role.kubernetes.io", _))
                )
        };
        self.failed_condition().is_none()
            && self.spec.unschedulable != Some(true)
            && !self.spec.taints.iter().flatten().any(blocks_scheduling)
    }

    /// Whether the Node is a simulated node that the `lab` command created.
    pub(crate) fn is_simulated(&self) -> bool {
        self.status.node_info.os_image == "simulated"
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.status.addresses.iter().filter_map(|entry| entry.address.parse().ok())
    }

    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.addresses().any(|candidate| candidate == address)
    }

    /// Converts the Node to the API type, with only the fields that the `ranges` report reads: its name, pod networks and addresses.
    pub(crate) fn to_object(&self) -> core::Node {
        let addresses = Some(self.status.addresses.clone());
        core::Node {
            metadata: ObjectMeta { name: Some(self.metadata.name.clone()), ..ObjectMeta::default() },
            spec: Some(self.spec.clone()),
            status: Some(core::NodeStatus { addresses, ..core::NodeStatus::default() }),
        }
    }
}
