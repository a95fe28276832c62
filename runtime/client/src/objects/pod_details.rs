//! Derives from a pod's status why the pod is not ready.

use super::containers::{ContainerStatus, is_single_word};
use super::pod::ReadinessGate;
use super::{ConditionWire, PodSpecWire, PodStatusWire, PodWire};

/// The maximum number of containers that a reason names.
const MAX_NAMED_CONTAINERS: usize = 4;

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

impl PodWire {
    /// The facts that explain the pod's status.
    #[must_use]
    pub fn details(&self) -> PodDetails {
        self.status.details(&self.spec)
    }
}

impl PodStatusWire {
    fn details(&self, spec: &PodSpecWire) -> PodDetails {
        let runs_to_completion = matches!(spec.restart_policy.as_deref(), Some("Never" | "OnFailure"));
        let is_gated = || {
            self.condition("PodScheduled", "False")
                .is_some_and(|scheduled| scheduled.reason == "SchedulingGated")
        };
        PodDetails {
            may_stay_unready: self.condition("Ready", "True").is_none() && (runs_to_completion || is_gated()),
            runs_to_completion,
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

    fn condition(&self, kind: &str, status: &str) -> Option<&ConditionWire> {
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
