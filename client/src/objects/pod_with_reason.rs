//! A pod as the endpoint controllers watch it: the fields that endpoints depend on, and why it is stopped.

use serde::Deserialize;

use super::{
    ConditionWire, IdentityWire, IpWire, ObjectKind, PodMetaWire, PodSpecWire, PodStatusWire, PodWire,
    Watched, list, messages,
};
use crate::protobuf::Decoder;

const READY: &str = "Ready";

/// A pod, and the reason that its status gives for stopping it.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Pod")]
#[non_exhaustive]
pub struct PodWithReason {
    /// The pod, with only its `Ready` condition.
    pub pod: PodWire,
    /// `status.reason`, such as `Evicted`, or else the reason of the condition `DisruptionTarget`. It is usually empty.
    pub reason: String,
}

impl Watched for PodWithReason {
    const KIND: ObjectKind = ObjectKind::Pods;
    const PROTOBUF: Option<Decoder<Self>> =
        Some(|raw| messages::pod_with_reason(raw, Some(READY)).map(|(pod, reason)| Self { pod, reason }));

    fn version(&self) -> &str {
        self.pod.version()
    }

    fn identity(&self) -> IdentityWire {
        self.pod.identity()
    }
}

/// The JSON form. The released [`PodWire`] cannot gain fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Pod {
    metadata: PodMetaWire,
    spec: PodSpecWire,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: String,
    reason: String,
    #[serde(rename = "podIP")]
    pod_ip: String,
    #[serde(rename = "podIPs", deserialize_with = "list")]
    pod_ips: Vec<IpWire>,
    #[serde(deserialize_with = "list")]
    conditions: Vec<Condition>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    r#type: String,
    status: String,
    reason: String,
    last_transition_time: Option<String>,
}

impl From<Condition> for ConditionWire {
    fn from(Condition { r#type, status, last_transition_time, .. }: Condition) -> Self {
        Self { r#type, status, last_transition_time }
    }
}

impl From<Pod> for PodWithReason {
    fn from(Pod { metadata, spec, status }: Pod) -> Self {
        let Status { phase, reason, pod_ip, pod_ips, conditions } = status;
        let reason = messages::choose_reason(
            reason,
            conditions.iter().map(|one| [&one.r#type, &one.status, &one.reason]),
        );
        let conditions =
            conditions.into_iter().filter(|one| one.r#type == READY).map(ConditionWire::from).collect();
        let status = PodStatusWire { phase, pod_ip, pod_ips, conditions };
        Self { pod: PodWire { metadata, spec, status }, reason }
    }
}
