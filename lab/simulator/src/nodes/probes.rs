//! Predicts the results of a simulated pod's probes without running them. The module does no I/O.

use serde_json::{Value, json};

/// The paths for which every simulated container returns 404. All other paths return 200.
const NOT_FOUND_PATHS: [&str; 5] = ["/nope", "/missing", "/404", "/fail", "/failing"];

/// The restart backoff of a terminated container, in milliseconds.
pub(super) const BACK_OFF: i64 = 10_000;
/// The delay before the first restart of a container that a probe killed, in milliseconds.
pub(super) const FIRST_RESTART_DELAY: i64 = 1_000;
/// The exit code of a container that is killed.
pub(super) const KILLED_EXIT_CODE: i64 = 137;

/// The type of a container probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeKind {
    /// Checks whether the container has started.
    Startup,
    /// Checks whether the container is alive.
    Liveness,
    /// Checks whether the container can receive traffic.
    Readiness,
}

impl ProbeKind {
    /// Returns the name of the probe's field in the container spec.
    pub(super) fn field(self) -> &'static str {
        match self {
            Self::Startup => "startupProbe",
            Self::Liveness => "livenessProbe",
            Self::Readiness => "readinessProbe",
        }
    }

    /// Returns the probe's name as it appears at the start of an Event message.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// The predicted outcome of a probe. Times are in milliseconds from when the probe is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// The probe passes after this time. If the container has no such probe, the time is 0.
    PassesAfter(i64),
    /// The probe can never pass.
    NeverPasses(FailingProbe),
}

/// A probe that can never pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FailingProbe {
    /// The time of the first attempt.
    pub(crate) first: i64,
    /// The interval between attempts.
    pub(crate) period: i64,
    /// The number of consecutive failures after which the probe counts as failed.
    pub(crate) threshold: i64,
    /// The way in which each attempt fails.
    pub(crate) failure_kind: FailureKind,
}

/// The way in which a probe fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// A 404 response.
    NotFound,
    /// A command that exits with a non-zero status and prints nothing.
    CommandFailed,
}

impl FailingProbe {
    /// Returns the number of failures `age` milliseconds after the probe was enabled.
    pub(super) fn failures(self, age: i64) -> i64 {
        if age < self.first { 0 } else { (age - self.first) / self.period + 1 }
    }

    /// Returns the time at which the probe reaches its failure threshold.
    pub(super) fn threshold_time(self) -> i64 {
        self.first.saturating_add(self.period.saturating_mul(self.threshold - 1))
    }
}

/// Predicts the outcome of one probe in a container's spec.
pub(super) fn probe(container: &Value, kind: ProbeKind) -> Probe {
    let Some(probe) = container.get(kind.field()).filter(|probe| probe.is_object()) else {
        return Probe::PassesAfter(0);
    };
    let number = |field: &str| probe.get(field).and_then(Value::as_i64).unwrap_or_default().max(0);
    let seconds = |field: &str| number(field).saturating_mul(1000);
    if let Some(failure_kind) = predict_failure(probe) {
        return Probe::NeverPasses(FailingProbe {
            first: seconds("initialDelaySeconds").saturating_add(1000),
            period: seconds("periodSeconds").max(1000),
            threshold: number("failureThreshold").max(1),
            failure_kind,
        });
    }
    let extra_attempts = number("successThreshold").max(1) - 1;
    Probe::PassesAfter(
        seconds("initialDelaySeconds")
            .saturating_add(extra_attempts.saturating_mul(seconds("periodSeconds"))),
    )
}

/// Returns the way in which a simulated probe fails, or `None` if it passes.
pub(super) fn predict_failure(probe: &Value) -> Option<FailureKind> {
    if let Some(path) = probe.pointer("/httpGet/path").and_then(Value::as_str) {
        let path = path.split('?').next().unwrap_or_default().trim_end_matches('/');
        return NOT_FOUND_PATHS.contains(&path).then_some(FailureKind::NotFound);
    }
    let command = probe.pointer("/exec/command").and_then(Value::as_array)?;
    let word = command.last().and_then(Value::as_str).unwrap_or_default().trim();
    let exits_with_error = word.strip_prefix("exit ").is_some_and(|code| code.trim() != "0");
    (exits_with_error || matches!(word, "false" | "/bin/false" | "/usr/bin/false"))
        .then_some(FailureKind::CommandFailed)
}

/// Returns the kubelet's message for a probe failure.
pub(super) fn failure_message(failure_kind: FailureKind) -> &'static str {
    match failure_kind {
        FailureKind::NotFound => "HTTP probe failed with statuscode: 404",
        FailureKind::CommandFailed => "",
    }
}

/// Returns the Event message for a failed probe.
pub(super) fn event_message(kind: ProbeKind, message: &str) -> String {
    format!("{} probe failed: {message}", kind.name())
}

/// Returns a container's path within its pod, for an Event's `fieldPath`.
pub(super) fn field_path(list: &str, container: &str) -> Value {
    json!(format!("spec.{list}{{{container}}}"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn never_passes(first: i64, period: i64, threshold: i64, failure_kind: FailureKind) -> Probe {
        Probe::NeverPasses(FailingProbe { first, period, threshold, failure_kind })
    }

    #[rstest]
    #[case(json!({}), Probe::PassesAfter(0))]
    #[case(json!({"readinessProbe": {"httpGet": {"path": "/"}, "initialDelaySeconds": 3}}), Probe::PassesAfter(3000))]
    #[case(json!({"readinessProbe": {"httpGet": {"path": "/ok"}, "successThreshold": 3, "periodSeconds": 5}}),
        Probe::PassesAfter(10_000))]
    #[case(json!({"readinessProbe": {"httpGet": {"path": "/nope"}, "periodSeconds": 5, "failureThreshold": 3}}),
        never_passes(1000, 5000, 3, FailureKind::NotFound))]
    #[case(json!({"readinessProbe": {"httpGet": {"path": "/fail/?a=b"}}}), never_passes(1000, 1000, 1, FailureKind::NotFound))]
    #[case(json!({"readinessProbe": {"exec": {"command": ["sh", "-c", "exit 1"]}}}),
        never_passes(1000, 1000, 1, FailureKind::CommandFailed))]
    #[case(json!({"readinessProbe": {"exec": {"command": ["sh", "-c", "exit 0"]}}}), Probe::PassesAfter(0))]
    #[case(json!({"readinessProbe": {"tcpSocket": {"port": 80}}}), Probe::PassesAfter(0))]
    fn probe_outcomes_are_predicted_from_the_spec(#[case] container: Value, #[case] expected: Probe) {
        assert_eq!(probe(&container, ProbeKind::Readiness), expected);
        assert_eq!(probe(&container, ProbeKind::Liveness), Probe::PassesAfter(0));
    }

    #[test]
    fn failures_are_counted_up_to_the_threshold() {
        let failing =
            FailingProbe { first: 1000, period: 5000, threshold: 3, failure_kind: FailureKind::NotFound };
        let counts: Vec<i64> =
            [999, 1000, 5999, 6000, 11_000].iter().map(|age| failing.failures(*age)).collect();
        assert_eq!(counts, [0, 1, 1, 2, 3]);
        assert_eq!(failing.threshold_time(), 11_000);
    }
}
