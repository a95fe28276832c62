//! Pods and Nodes.

use prost::Message;

use super::{Entry, ObjectMeta, Time, convert, meta::pairs};
use crate::objects::{
    AllocatableWire, ConditionWire, IgnoredValue, IpWire, NodeStatusWire, NodeWire, PodMetaWire, PodSpecWire,
    PodStatusWire, PodWire,
};
use crate::protobuf::DecodeError;

#[derive(Message)]
struct Pod {
    #[prost(message, required, tag = 1)]
    metadata: PodMeta,
    #[prost(message, required, tag = 2)]
    spec: PodSpecWire,
    #[prost(message, required, tag = 3)]
    status: PodStatus,
}

#[derive(Message)]
struct PodMeta {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 3)]
    namespace: String,
    #[prost(string, tag = 5)]
    uid: String,
    #[prost(string, tag = 6)]
    resource_version: String,
    #[prost(message, optional, tag = 9)]
    deletion_timestamp: Option<Time>,
    #[prost(message, repeated, tag = 11)]
    labels: Vec<Entry>,
}

#[derive(Message)]
struct PodStatus {
    #[prost(string, tag = 1)]
    phase: String,
    #[prost(message, repeated, tag = 2)]
    conditions: Vec<Condition>,
    #[prost(string, tag = 4)]
    reason: String,
    #[prost(string, tag = 6)]
    pod_ip: String,
    #[prost(message, repeated, tag = 12)]
    pod_ips: Vec<IpWire>,
}

/// Decodes a pod with all its conditions, or with those of one type.
pub(crate) fn pod(raw: &[u8], condition_type: Option<&str>) -> Result<PodWire, DecodeError> {
    pod_with_reason(raw, condition_type).map(|(pod, _)| pod)
}

/// Like [`pod`], with the reason for stopping it.
pub(crate) fn pod_with_reason(
    raw: &[u8],
    condition_type: Option<&str>,
) -> Result<(PodWire, String), DecodeError> {
    let Pod { metadata, spec, status: PodStatus { phase, mut conditions, reason, pod_ip, pod_ips } } =
        Pod::decode(raw)?;
    let metadata = PodMetaWire {
        name: metadata.name,
        namespace: metadata.namespace,
        uid: metadata.uid,
        resource_version: metadata.resource_version,
        deletion_timestamp: metadata.deletion_timestamp.map(|_| IgnoredValue),
        labels: pairs(metadata.labels),
    };
    let reason = choose_reason(reason, conditions.iter().map(|one| [&one.r#type, &one.status, &one.reason]));
    conditions.retain(|condition| condition_type.is_none_or(|wanted| condition.r#type == wanted));
    let status = PodStatusWire { phase, pod_ip, pod_ips, conditions: convert(conditions) };
    Ok((PodWire { metadata, spec, status }, reason))
}

/// Chooses between `status.reason` and the conditions, each given as its type, status and reason.
pub(crate) fn choose_reason<'a>(
    of_status: String,
    mut conditions: impl Iterator<Item = [&'a String; 3]>,
) -> String {
    match conditions.find(|[kind, status, _]| *kind == "DisruptionTarget" && *status == "True") {
        Some([_, _, reason]) if of_status.is_empty() => reason.clone(),
        _ => of_status,
    }
}

/// `PodCondition` or `NodeCondition`.
#[derive(Message)]
struct Condition {
    #[prost(string, tag = 1)]
    r#type: String,
    #[prost(string, tag = 2)]
    status: String,
    #[prost(message, required, tag = 4)]
    last_transition_time: Time,
    #[prost(string, tag = 5)]
    reason: String,
}

impl From<Condition> for ConditionWire {
    fn from(Condition { r#type, status, last_transition_time, .. }: Condition) -> Self {
        Self { r#type, status, last_transition_time: last_transition_time.rfc3339() }
    }
}

#[derive(Message)]
pub(crate) struct Node {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, required, tag = 3)]
    status: NodeStatus,
}

#[derive(Message)]
struct NodeStatus {
    #[prost(message, repeated, tag = 2)]
    allocatable: Vec<Resource>,
    #[prost(message, repeated, tag = 4)]
    conditions: Vec<Condition>,
}

#[derive(Message)]
struct Resource {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(message, required, tag = 2)]
    quantity: Quantity,
}

#[derive(Message)]
struct Quantity {
    #[prost(string, tag = 1)]
    text: String,
}

impl From<Node> for NodeWire {
    fn from(Node { metadata, status }: Node) -> Self {
        let cpu = status.allocatable.into_iter().find(|resource| resource.name == "cpu");
        let allocatable = AllocatableWire { cpu: cpu.map(|cpu| cpu.quantity.text) };
        Self {
            metadata: metadata.into(),
            status: NodeStatusWire { allocatable, conditions: convert(status.conditions) },
        }
    }
}
