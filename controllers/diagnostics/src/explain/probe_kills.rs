//! Finds the liveness or startup probe for which the kubelet kills a container.
//!
//! A pod's status shows only that the container exited. An Event names the probe, but newer Events about the back-off and the readiness
//! probe follow it. Events also outlive their cause, so an Event counts only if it fits the container's last exit.

use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition};
use k8s_openapi::jiff::Timestamp;

use super::report::EventFacts;
use super::wire::InvolvedWire;

/// The kubelet's messages start with these words. No other field of the Event tells the probes apart.
const LIVENESS: &str = "Liveness probe failed";
const STARTUP: &str = "Startup probe failed";
/// The usual exit codes of a killed container: a graceful shutdown, a Go program without a signal handler, SIGKILL and SIGTERM.
const EXIT_CODES_AFTER_SIGNAL: [i32; 4] = [0, 2, 137, 143];
/// The kubelet may restart a container this many seconds before it reports the pod as not ready.
const REPORTING_DELAY_SECONDS: i64 = 2;

/// An Event about a failed liveness or startup probe.
#[derive(Clone, Debug)]
pub(super) struct ProbeFailure {
    pub summary: &'static str,
    pub event: EventFacts,
    pod_uid: String,
    /// The container, as in `spec.containers{app}`.
    field_path: String,
}

impl ProbeFailure {
    pub(super) fn read(object: &InvolvedWire, event: &EventFacts) -> Option<Self> {
        let summary = [LIVENESS, STARTUP].into_iter().find(|summary| event.message.starts_with(summary))?;
        (object.kind == "Pod").then(|| Self {
            summary,
            event: event.clone(),
            pod_uid: object.uid.clone(),
            field_path: object.field_path.clone(),
        })
    }

    fn is_about(&self, pod_uid: &str, container: &str) -> bool {
        (self.pod_uid.is_empty() || self.pod_uid == pod_uid)
            && (self.field_path.is_empty() || self.field_path.ends_with(&format!("{{{container}}}")))
    }
}

/// The last exit of a container that has not been ready since.
#[derive(Debug)]
pub(super) struct Exit {
    container: String,
    code: i32,
    started_at: Option<Timestamp>,
}

impl Exit {
    /// Returns `None` if the status shows that no probe has caused the container's current state.
    pub(super) fn read(status: &ContainerStatus, ready: Option<&PodCondition>) -> Option<Self> {
        let state = status.state.as_ref().filter(|_| !status.ready)?;
        let is_restarting = match (&state.waiting, &state.running) {
            (Some(waiting), _) => waiting.reason.as_deref() == Some("CrashLoopBackOff"),
            (_, Some(running)) => {
                let unready_since = ready?.last_transition_time.as_ref()?.0.as_second();
                unready_since <= running.started_at.as_ref()?.0.as_second() + REPORTING_DELAY_SECONDS
            }
            _ => false,
        };
        let last_state = status.last_state.as_ref().filter(|_| is_restarting).unwrap_or(state);
        let exit =
            last_state.terminated.as_ref().filter(|exit| exit.reason.as_deref() != Some("OOMKilled"))?;
        let started_at = exit.started_at.as_ref().map(|time| time.0);
        Some(Self { container: status.name.clone(), code: exit.exit_code, started_at })
    }

    /// The failure that best explains this exit. It may be from an earlier run, because the kubelet drops most Events of a noisy pod.
    pub(super) fn cause<'a>(&self, pod_uid: &str, failures: &'a [ProbeFailure]) -> Option<&'a EventFacts> {
        let is_recent =
            |failure: &ProbeFailure| failure.event.time.parse::<Timestamp>().ok() >= self.started_at;
        // A startup probe also fails during a normal start, so it is weaker evidence.
        let is_liveness = |failure: &ProbeFailure| failure.summary == LIVENESS;
        failures
            .iter()
            .filter(|failure| failure.is_about(pod_uid, &self.container))
            .filter(|failure| {
                EXIT_CODES_AFTER_SIGNAL.contains(&self.code) || (is_liveness(failure) && is_recent(failure))
            })
            .max_by_key(|failure| (is_recent(failure), is_liveness(failure), &failure.event.time))
            .map(|failure| &failure.event)
    }
}
