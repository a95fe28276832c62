//! Pods and Nodes.

use prost::Message;
use serde::Deserialize;

use super::containers::{Container, ContainerStatus, is_single_word};
use super::{Entry, ObjectMeta, Time, convert, meta::pairs};
use crate::objects::kubelet::{DaemonEndpoints, NodeAddress};
use crate::objects::{
    AllocatableWire, ConditionWire, IgnoredValue, IpWire, NodeStatusWire, NodeWire, PodMetaWire, PodSpecWire,
    PodStatusWire, PodWire, list,
};
use crate::protobuf::DecodeError;

/// The maximum number of containers that a reason names.
const MAX_NAMED_CONTAINERS: usize = 4;

#[derive(Message)]
struct Pod {
    #[prost(message, required, tag = 1)]
    metadata: PodMeta,
    #[prost(message, required, tag = 2)]
    spec: PodSpec,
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

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    containers: Vec<Container>,
    #[prost(string, optional, tag = 3)]
    restart_policy: Option<String>,
    #[prost(string, tag = 10)]
    node_name: String,
    #[prost(string, tag = 16)]
    hostname: String,
    #[prost(string, tag = 17)]
    subdomain: String,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 20)]
    init_containers: Vec<Container>,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 28)]
    readiness_gates: Vec<ReadinessGate>,
}

impl PodSpec {
    /// Whether the containers are meant to exit, as those of a Job are.
    fn runs_to_completion(&self) -> bool {
        matches!(self.restart_policy.as_deref(), Some("Never" | "OnFailure"))
    }
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ReadinessGate {
    #[prost(string, tag = 1)]
    condition_type: String,
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodStatus {
    #[prost(string, tag = 1)]
    phase: String,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    conditions: Vec<Condition>,
    #[prost(string, tag = 4)]
    reason: String,
    #[serde(rename = "podIP")]
    #[prost(string, tag = 6)]
    pod_ip: String,
    #[serde(rename = "podIPs", deserialize_with = "list")]
    #[prost(message, repeated, tag = 12)]
    pod_ips: Vec<IpWire>,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 8)]
    container_statuses: Vec<ContainerStatus>,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 10)]
    init_container_statuses: Vec<ContainerStatus>,
}

/// The facts that explain the status of an unusual pod.
///
/// A pod's details are cached only if they differ from `PodDetails::default()`. A new field should therefore have its default value for
/// most pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the pod")]
pub struct PodDetails {
    /// Whether the phase is Failed.
    pub has_failed: bool,
    /// `status.reason`, such as `Evicted`. If that field is empty, the reason of the condition `DisruptionTarget` is used. A reason that is
    /// not a single word is ignored.
    pub reason: Option<String>,
    /// Why the pod is not ready, taken from the `reason` of a container or a condition, such as `OOMKilled` or `Unschedulable`. If the
    /// pod has several containers, the unready one is named, as in `OOMKilled in container db` or `container exporter`.
    pub unready_reason: Option<String>,
    /// Whether the pod was ready at its kubelet's last report, and is now unready only because its Node stopped being ready.
    pub is_unconfirmed: bool,
    /// Whether the pod is unready and not meant to keep running: it runs to completion, or waits behind a scheduling gate.
    pub may_stay_unready: bool,
    /// Whether the pod's containers are meant to exit, as those of a Job are.
    pub runs_to_completion: bool,
    /// Whether all containers run again, so that `unready_reason` describes an exit that is over.
    pub has_restarted: bool,
}

impl PodStatus {
    fn details(&self, spec: &PodSpec) -> PodDetails {
        let is_gated = || {
            self.condition("PodScheduled", "False")
                .is_some_and(|scheduled| scheduled.reason == "SchedulingGated")
        };
        PodDetails {
            may_stay_unready: self.condition("Ready", "True").is_none()
                && (spec.runs_to_completion() || is_gated()),
            runs_to_completion: spec.runs_to_completion(),
            has_restarted: self.active_containers().all(ContainerStatus::is_running)
                && self.container_reason().is_some(),
            has_failed: self.phase == "Failed",
            reason: self.reason(),
            unready_reason: self.unready_reason(),
            is_unconfirmed: self.is_unconfirmed(&spec.readiness_gates),
        }
    }

    /// The node lifecycle controller sets `Ready` to False and changes nothing else, whereas a kubelet always gives a reason. The gates
    /// are checked here because one can turn False while no kubelet is there to notice.
    fn is_unconfirmed(&self, gates: &[ReadinessGate]) -> bool {
        self.condition("Ready", "False").is_some_and(|ready| ready.reason.is_empty())
            && self.condition("ContainersReady", "True").is_some()
            && gates.iter().all(|gate| self.condition(&gate.condition_type, "True").is_some())
    }

    fn condition(&self, kind: &str, status: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.r#type == kind && condition.status == status)
    }

    fn reason(&self) -> Option<String> {
        let reason = if self.reason.is_empty() {
            &self.condition("DisruptionTarget", "True")?.reason
        } else {
            &self.reason
        };
        is_single_word(reason).then(|| reason.clone())
    }

    fn unready_reason(&self) -> Option<String> {
        if self.condition("Ready", "True").is_some() || self.phase == "Succeeded" {
            return None;
        }
        self.container_reason().or_else(|| self.containers_awaiting_probes()).or_else(|| {
            // Of the reasons for the condition `Ready`, only this one is useful. The others just repeat that a container is not ready.
            let readiness_gate =
                self.condition("Ready", "False").filter(|ready| ready.reason == "ReadinessGatesNotReady");
            let reason = &self.condition("PodScheduled", "False").or(readiness_gate)?.reason;
            is_single_word(reason).then(|| reason.clone())
        })
    }

    /// The reason why one of the containers is not ready. The reason is taken from a failed container if there is one, otherwise from a
    /// completed container, and otherwise from a container that is still starting.
    fn container_reason(&self) -> Option<String> {
        let unready_since =
            self.condition("Ready", "False").and_then(|ready| ready.last_transition_time.unix_seconds());
        let is_initializing = self.condition("Initialized", "False").is_some();
        let init = self.init_container_statuses.iter().map(|container| (container, is_initializing));
        let containers = init.chain(self.container_statuses.iter().map(|container| (container, false)));
        let reasons = containers.filter_map(|(container, is_init)| {
            Some((
                container.reason(unready_since).filter(|reason| is_single_word(reason))?,
                container,
                is_init,
            ))
        });
        let is_starting = |reason: &str| matches!(reason, "ContainerCreating" | "PodInitializing");
        let (reason, container, is_init) =
            reasons.min_by_key(|(reason, ..)| (is_starting(reason), *reason == "Completed"))?;
        let place = match container.name() {
            _ if is_starting(reason) => String::new(),
            Some(name) if is_init => format!(" in init container {name}"),
            None if is_init => " in an init container".to_owned(),
            Some(name) if self.active_containers().count() > 1 => format!(" in container {name}"),
            _ => String::new(),
        };
        Some(container.describe(reason) + &place)
    }

    /// Names the running containers that are not ready, unless the pod has only one container.
    fn containers_awaiting_probes(&self) -> Option<String> {
        let unready = self.active_containers().filter(|container| container.awaits_probe());
        let names: Vec<&str> = unready.filter_map(ContainerStatus::name).take(MAX_NAMED_CONTAINERS).collect();
        let noun = if names.len() == 1 { "container" } else { "containers" };
        // The names are not joined with commas, because those separate the pods of a log field.
        (!names.is_empty() && self.active_containers().count() > 1)
            .then(|| format!("{noun} {}", names.join(" and ")))
    }

    /// The containers, including sidecars and unfinished init containers.
    fn active_containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.container_statuses
            .iter()
            .chain(self.init_container_statuses.iter().filter(|init| !init.is_done()))
    }
}

/// A pod that was decoded from either encoding.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodParts {
    metadata: PodMetaWire,
    spec: PodSpec,
    status: PodStatus,
}

impl PodParts {
    /// Converts the pod to the public types. If `condition_type` is set, only the conditions of that type are kept.
    pub(crate) fn split(self, condition_type: Option<&str>) -> (PodWire, PodDetails) {
        let Self { metadata, spec, mut status } = self;
        let details = status.details(&spec);
        let spec = PodSpecWire {
            node_name: spec.node_name,
            hostname: spec.hostname,
            subdomain: spec.subdomain,
            containers: convert(spec.containers),
            init_containers: convert(spec.init_containers),
        };
        status.conditions.retain(|condition| condition_type.is_none_or(|wanted| condition.r#type == wanted));
        let status = PodStatusWire {
            phase: status.phase,
            pod_ip: status.pod_ip,
            pod_ips: status.pod_ips,
            conditions: convert(status.conditions),
        };
        (PodWire { metadata, spec, status }, details)
    }
}

/// Decodes a pod. If `condition_type` is set, only the conditions of that type are kept.
pub(crate) fn pod(raw: &[u8], condition_type: Option<&str>) -> Result<(PodWire, PodDetails), DecodeError> {
    let Pod { metadata, spec, status } = Pod::decode(raw)?;
    let metadata = PodMetaWire {
        name: metadata.name,
        namespace: metadata.namespace,
        uid: metadata.uid,
        resource_version: metadata.resource_version,
        deletion_timestamp: metadata.deletion_timestamp.map(|_| IgnoredValue),
        labels: pairs(metadata.labels),
    };
    Ok(PodParts { metadata, spec, status }.split(condition_type))
}

/// `PodCondition` or `NodeCondition`.
#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    #[prost(string, tag = 1)]
    r#type: String,
    #[prost(string, tag = 2)]
    status: String,
    #[serde(deserialize_with = "Time::from_json")]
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
    #[prost(message, repeated, tag = 5)]
    addresses: Vec<NodeAddress>,
    #[prost(message, optional, tag = 6)]
    daemon_endpoints: Option<DaemonEndpoints>,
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
            status: NodeStatusWire {
                allocatable,
                conditions: convert(status.conditions),
                addresses: status.addresses,
                daemon_endpoints: status.daemon_endpoints,
            },
        }
    }
}
