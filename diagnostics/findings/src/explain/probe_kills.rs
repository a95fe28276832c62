//! Finds the liveness or startup probe for which the kubelet kills a container.
//!
//! A pod's status shows only that the container exited. An Event names the probe, but newer Events about the back-off and the readiness
//! probe follow it. A `Killing` Event from the container's last run states the cause. The kubelet drops most Events of a noisy pod, so
//! without one, a probe is the probable cause if its failures and its settings fit the time of the exit.

use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition};
use k8s_openapi::jiff::Timestamp;

use super::report::EventSummary;
use super::wire::{InvolvedWire, PodSpecDetail, ProbeWire};
use crate::words::age;

/// The usual exit codes of a killed container: a graceful shutdown, a Go program without a signal handler, SIGKILL and SIGTERM.
const EXIT_CODES_AFTER_SIGNAL: [i32; 4] = [0, 2, 137, 143];
/// The kubelet may restart a container this many seconds before it reports the pod as not ready. It also covers the rounding of times.
const REPORTING_DELAY_SECONDS: i64 = 2;
/// The time that the kubelet and the runtime may need to stop a container, beyond its grace period.
const STOPPING_SECONDS: i64 = 10;
/// Once the kubelet drops the Events of a pod, it still sends one in each such period.
const EVENT_INTERVAL_SECONDS: i64 = 300;
const DEFAULT_GRACE_SECONDS: i64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    /// A startup probe also fails during a normal start, so it is weaker evidence.
    Startup,
    Liveness,
}

impl Probe {
    /// The start of the kubelet's message about a failure. No other field of the Event tells the probes apart.
    pub(super) const fn summary(self) -> &'static str {
        match self {
            Self::Startup => "Startup probe failed",
            Self::Liveness => "Liveness probe failed",
        }
    }

    /// The words in the kubelet's `Killing` Event.
    const fn kill(self) -> &'static str {
        match self {
            Self::Startup => " failed startup probe",
            Self::Liveness => " failed liveness probe",
        }
    }
}

/// An Event about a failed liveness or startup probe.
#[derive(Clone, Debug)]
pub(super) struct ProbeFailure {
    pub(crate) probe: Probe,
    pub(crate) message: String,
    /// Whether the kubelet states that it kills the container for this probe.
    is_kill: bool,
    /// The time of the last occurrence, in seconds since the Unix epoch.
    time: Option<i64>,
    count: i64,
    pod_uid: String,
    /// The container, as in `spec.containers{app}`.
    field_path: String,
}

impl ProbeFailure {
    pub(super) fn read(object: &InvolvedWire, event: &EventSummary) -> Option<Self> {
        let message = event.message.trim_start_matches("(combined from similar events): ");
        let is_kill = event.reason == "Killing";
        let probe = [Probe::Liveness, Probe::Startup].into_iter().find(|probe| {
            if is_kill { message.contains(probe.kill()) } else { message.starts_with(probe.summary()) }
        })?;
        (object.kind == "Pod").then(|| Self {
            probe,
            message: if is_kill { probe.summary() } else { message }.to_owned(),
            is_kill,
            time: event.time.parse().ok().map(Timestamp::as_second),
            count: event.count,
            pod_uid: object.uid.clone(),
            field_path: object.field_path.clone(),
        })
    }

    fn is_about(&self, pod_uid: &str, container: &str) -> bool {
        (self.pod_uid.is_empty() || self.pod_uid == pod_uid)
            && (self.field_path.is_empty() || self.field_path.ends_with(&format!("{{{container}}}")))
    }
}

/// The last exit of a container that has not been ready since. Times are in seconds since the Unix epoch.
#[derive(Debug)]
pub(super) struct Exit {
    container: String,
    code: i32,
    started_at: Option<i64>,
    finished_at: Option<i64>,
    startup: ProbeWire,
    liveness: ProbeWire,
    grace_seconds: i64,
}

impl Exit {
    /// Returns `None` if the status shows that no probe has caused the container's current state.
    pub(super) fn read(
        status: &ContainerStatus,
        ready: Option<&PodCondition>,
        spec: &PodSpecDetail,
    ) -> Option<Self> {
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
        let container =
            spec.init_containers.iter().chain(&spec.containers).find(|other| other.name == status.name);
        Some(Self {
            container: status.name.clone(),
            code: exit.exit_code,
            started_at: exit.started_at.as_ref().map(|time| time.0.as_second()),
            finished_at: exit.finished_at.as_ref().map(|time| time.0.as_second()),
            startup: container.and_then(|container| container.startup_probe).unwrap_or_default(),
            liveness: container.and_then(|container| container.liveness_probe).unwrap_or_default(),
            grace_seconds: spec.termination_grace_period_seconds.unwrap_or(DEFAULT_GRACE_SECONDS),
        })
    }

    /// Names the probe that has caused this exit, or that probably has.
    pub(super) fn cause(&self, pod_uid: &str, failures: &[ProbeFailure], now: i64) -> Option<String> {
        let failures = failures.iter().filter(|failure| failure.is_about(pod_uid, &self.container));
        let of = |probe| failures.clone().filter(move |failure| failure.probe == probe);
        // A `Killing` Event does not say how the probe failed, so another Event is quoted if there is one.
        let quote = |probe| {
            let failure = of(probe).max_by_key(|failure| (!failure.is_kill, failure.time))?;
            Some(failure.message.trim_end().trim_end_matches(['.', ':']))
        };
        let when = |probe| {
            let age = age(of(probe).filter_map(|failure| failure.time).max(), now);
            age.map_or_default(|age| format!(". That was last reported {age}"))
        };
        // A kill in the second of the start has ended the previous run.
        let kills = failures.clone().filter(|failure| failure.is_kill && failure.time > self.started_at);
        if let Some(kill) = kills.max_by_key(|kill| kill.time) {
            return Some(format!(
                "cause: {}, so the kubelet killed container {}{}",
                quote(kill.probe)?,
                self.container,
                when(kill.probe)
            ));
        }
        let suspects = [Probe::Startup, Probe::Liveness].into_iter().filter_map(|probe| {
            let last = of(probe).map(|failure| failure.time).max()?;
            let (is_recent, has_killed) = (last >= self.started_at, of(probe).any(|failure| failure.is_kill));
            let count = of(probe).map(|failure| failure.count).fold(0, i64::saturating_add);
            let fits = self.fits(probe, last, if has_killed { i64::MAX } else { count });
            let is_supported = EXIT_CODES_AFTER_SIGNAL.contains(&self.code)
                || (probe == Probe::Liveness && is_recent)
                || (has_killed && fits.is_some());
            (is_supported && fits != Some(false)).then_some((is_recent, probe))
        });
        let (_, probe) = suspects.max()?;
        Some(format!("probable cause: {}{}", quote(probe)?, when(probe)))
    }

    /// Whether a probe that has failed `count` times until `last` could have ended the run when it ended. Returns `None` if a time is unknown.
    fn fits(&self, probe: Probe, last: Option<i64>, count: i64) -> Option<bool> {
        let (start, end, last) = (self.started_at?, self.finished_at?, last?);
        let settings = if probe == Probe::Startup { self.startup } else { self.liveness };
        let [delay, period, timeout, threshold] = [
            settings.initial_delay_seconds,
            settings.period_seconds,
            settings.timeout_seconds,
            settings.failure_threshold,
        ]
        .map(i64::from);
        let missing = (threshold - count.max(0)).max(0);
        let mut earliest = start + delay + (threshold - 1) * period;
        if missing > 0 {
            earliest = earliest.max(last + missing * period - timeout);
        }
        // The Events may all be from earlier runs. The probe must then have failed often enough, and from the start of this run.
        let failing = threshold * period.max(timeout);
        let latest =
            if last < start { start + delay + failing } else { last + failing.min(EVENT_INTERVAL_SECONDS) };
        let grace = settings.termination_grace_period_seconds.unwrap_or(self.grace_seconds);
        let possible = earliest - REPORTING_DELAY_SECONDS..=(latest + STOPPING_SECONDS).saturating_add(grace);
        Some(possible.contains(&end) && (last >= start || missing == 0))
    }
}
