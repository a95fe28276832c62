//! Schedules a pod's probes and evaluates their results, when probes are executed instead of simulated (`lab --network`).
//!
//! Probing begins when a container starts running. The startup probe goes first, and the other probes wait until it has passed. A failed
//! liveness or startup probe kills and restarts the container. A *run* lasts from a start of the container until its next termination.
//!
//! This module does no I/O, so the caller executes the probes.

use jiff::Timestamp;
use serde_json::Value;

use super::probes::{BACK_OFF, FIRST_RESTART_DELAY, KILLED_EXIT_CODE, ProbeKind};

/// The result of one probe attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The probe passed.
    Passed,
    /// The probe failed, with this message for the Event.
    Failed(String),
}

/// The exit of a container or the eviction of a pod, as reported under `lab --network`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Termination {
    /// A container exited by itself.
    Container {
        /// The container's name.
        name: String,
        /// The exit code.
        code: i64,
    },
    /// The pod was evicted with this message, because it exceeded a limit.
    Evicted(String),
}

/// A probe that is due to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProbeAttempt {
    /// The index of the container among the pod's sidecars and main containers.
    pub(crate) container: usize,
    /// The type of the probe.
    pub(crate) kind: ProbeKind,
    /// Which run of the container is probed. The number starts at 0 and increases each time the container terminates.
    pub(crate) run: i64,
}

/// The end of a run, either because a probe killed the container or because it exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stop {
    /// When the run began.
    pub(crate) begun: Timestamp,
    /// When it ended.
    pub(crate) ended: Timestamp,
    /// The exit code.
    pub(crate) exit_code: i64,
    /// When the next run begins, or `None` if the container is not restarted.
    pub(crate) restarts_at: Option<Timestamp>,
}

/// The state of a container according to its probes and exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Observed {
    /// How often the container has terminated.
    pub(crate) stops: i64,
    /// The most recent termination.
    pub(crate) stop: Option<Stop>,
    /// Whether the startup probe has passed.
    pub(crate) started: bool,
    /// Whether the readiness probe passes.
    pub(crate) ready: bool,
    /// When readiness last changed, or `None` if it has not changed since the container started.
    pub(crate) since: Option<Timestamp>,
    /// For each probe: its type, the number of failures, the number of kills that it caused, and the last failure message.
    pub(crate) failures: Vec<(ProbeKind, i64, i64, String)>,
}

#[derive(Debug)]
struct ProbeState {
    kind: ProbeKind,
    /// The initial delay in milliseconds.
    delay: i64,
    /// The interval between attempts in milliseconds.
    period: i64,
    /// The number of consecutive successes that the probe needs to pass.
    success_threshold: i64,
    /// The number of consecutive failures after which the probe counts as failed.
    failure_threshold: i64,
    /// When the probe runs next, or `None` while it is disabled or in flight.
    next: Option<Timestamp>,
    /// The number of consecutive attempts with the same result.
    streak: i64,
    last_attempt_passed: bool,
    /// Whether the probe counts as passing, or `None` until a threshold is reached.
    passes: Option<bool>,
    /// When `passes` last changed.
    since: Option<Timestamp>,
    total_failures: i64,
    kills: i64,
    last_failure: String,
}

/// The restart policy of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    Always,
    OnFailure,
    Never,
}

#[derive(Debug)]
struct Container {
    name: String,
    restart: Restart,
    run: i64,
    begun: Option<Timestamp>,
    stop: Option<Stop>,
    probes: Vec<ProbeState>,
}

/// The probes of a pod.
#[derive(Debug)]
pub(super) struct ProbeTracker {
    containers: Vec<Container>,
    deleted: bool,
    /// When the pod was evicted, and why.
    eviction: Option<(Timestamp, String)>,
}

impl ProbeState {
    fn of(container: &Value, kind: ProbeKind) -> Option<Self> {
        let probe = container.get(kind.field()).filter(|probe| probe.is_object())?;
        let number = |field: &str, default: i64, minimum: i64| {
            probe.get(field).and_then(Value::as_i64).unwrap_or(default).max(minimum)
        };
        Some(Self {
            kind,
            delay: number("initialDelaySeconds", 0, 0).saturating_mul(1000),
            period: number("periodSeconds", 10, 1).saturating_mul(1000),
            success_threshold: number("successThreshold", 1, 1),
            failure_threshold: number("failureThreshold", 3, 1),
            next: None,
            streak: 0,
            last_attempt_passed: false,
            passes: None,
            since: None,
            total_failures: 0,
            kills: 0,
            last_failure: String::new(),
        })
    }

    fn reset(&mut self) {
        (self.next, self.streak, self.passes, self.since) = (None, 0, None, None);
    }

    /// Counts a result. If this changes `passes`, returns the new value.
    fn count(&mut self, result: &ProbeResult, now: Timestamp) -> Option<bool> {
        let passed = *result == ProbeResult::Passed;
        if let ProbeResult::Failed(message) = result {
            self.total_failures += 1;
            self.last_failure.clone_from(message);
        }
        self.streak = if self.last_attempt_passed == passed { self.streak + 1 } else { 1 };
        self.last_attempt_passed = passed;
        let reached_threshold =
            self.streak >= if passed { self.success_threshold } else { self.failure_threshold };
        if !reached_threshold || self.passes == Some(passed) {
            return None;
        }
        self.passes = Some(passed);
        self.since = Some(now);
        Some(passed)
    }
}

impl Container {
    fn of(spec: &Value, restart: Restart) -> Self {
        let kinds = [ProbeKind::Startup, ProbeKind::Liveness, ProbeKind::Readiness];
        Self {
            name: spec.get("name").and_then(Value::as_str).unwrap_or_default().to_owned(),
            restart,
            run: 0,
            begun: None,
            stop: None,
            probes: kinds.into_iter().filter_map(|kind| ProbeState::of(spec, kind)).collect(),
        }
    }

    fn started(&self) -> bool {
        self.probes.iter().all(|probe| probe.kind != ProbeKind::Startup || probe.passes == Some(true))
    }

    /// Schedules the first attempt of each probe that is now enabled.
    fn schedule_enabled_probes(&mut self, now: Timestamp) {
        let (started, begun) = (self.started(), self.begun);
        for probe in self.probes.iter_mut().filter(|probe| (probe.kind == ProbeKind::Startup) != started) {
            let from = begun.map_or(now, |begun| after(begun, probe.delay));
            probe.next.get_or_insert(from.max(now));
        }
    }

    fn end_run(&mut self, exit_code: i64, killed_by_probe: bool, now: Timestamp) {
        let Some(begun) = self.begun.take() else { return };
        let pause = if killed_by_probe && self.run == 0 { FIRST_RESTART_DELAY } else { BACK_OFF };
        let should_restart =
            self.restart == Restart::Always || (self.restart == Restart::OnFailure && exit_code != 0);
        let restarts_at = should_restart.then(|| after(now, pause));
        self.stop = Some(Stop { begun, ended: now, exit_code, restarts_at });
        self.run += 1;
        self.probes.iter_mut().for_each(ProbeState::reset);
    }
}

impl ProbeTracker {
    /// Creates the state for a pod's probes, none of which has run yet.
    pub(super) fn of(pod: &Value) -> Self {
        let list = |name: &str| {
            let all = pod.pointer(&format!("/spec/{name}")).and_then(Value::as_array);
            all.into_iter().flatten()
        };
        let policy = match pod.pointer("/spec/restartPolicy").and_then(Value::as_str) {
            Some("Never") => Restart::Never,
            Some("OnFailure") => Restart::OnFailure,
            _ => Restart::Always,
        };
        let is_sidecar = |spec: &&Value| spec["restartPolicy"] == "Always";
        let sidecars =
            list("initContainers").filter(is_sidecar).map(|spec| Container::of(spec, Restart::Always));
        let mains = list("containers").map(|spec| Container::of(spec, policy));
        Self { containers: sidecars.chain(mains).collect(), deleted: false, eviction: None }
    }

    /// Records the running containers and their start times. If the pod is being `deleted`, failed probes no longer kill containers.
    pub(super) fn record_running<'a>(
        &mut self,
        running: impl Iterator<Item = (&'a str, Timestamp)>,
        deleted: bool,
        now: Timestamp,
    ) {
        self.deleted = deleted;
        for (name, begun) in running {
            let Some(container) = self.containers.iter_mut().find(|container| container.name == name) else {
                continue;
            };
            if container.begun != Some(begun) {
                container.probes.iter_mut().for_each(ProbeState::reset);
                container.begun = Some(begun);
                container.schedule_enabled_probes(now);
            }
        }
    }

    /// Returns the probes that are due. Each is scheduled again when its result is recorded.
    pub(super) fn take_due(&mut self, now: Timestamp) -> Vec<ProbeAttempt> {
        let mut all = Vec::new();
        for (number, container) in self.containers.iter_mut().enumerate() {
            let run = container.run;
            for probe in &mut container.probes {
                if probe.next.is_some_and(|next| next <= now) {
                    probe.next = None;
                    all.push(ProbeAttempt { container: number, kind: probe.kind, run });
                }
            }
        }
        all
    }

    /// When the next probe is due.
    pub(super) fn next_due_at(&self) -> Option<Timestamp> {
        self.containers.iter().flat_map(|container| &container.probes).filter_map(|probe| probe.next).min()
    }

    /// Records the result of a probe.
    pub(super) fn record_result(&mut self, attempt: &ProbeAttempt, result: &ProbeResult, now: Timestamp) {
        let deleted = self.deleted;
        let Some(container) = self.containers.get_mut(attempt.container) else { return };
        if container.run != attempt.run || container.begun.is_none() {
            return;
        }
        let Some(probe) = container.probes.iter_mut().find(|probe| probe.kind == attempt.kind) else {
            return;
        };
        let verdict = probe.count(result, now);
        let startup_finished = probe.kind == ProbeKind::Startup && probe.passes == Some(true);
        probe.next = (!startup_finished).then(|| after(now, probe.period));
        match (attempt.kind, verdict) {
            (ProbeKind::Startup | ProbeKind::Liveness, Some(false)) if !deleted => {
                probe.kills += 1;
                container.end_run(KILLED_EXIT_CODE, true, now);
            }
            (ProbeKind::Startup, Some(true)) => container.schedule_enabled_probes(now),
            _ => {}
        }
    }

    /// Records that a container exited by itself.
    pub(super) fn exited(&mut self, name: &str, exit_code: i64, now: Timestamp) {
        if let Some(container) = self.containers.iter_mut().find(|container| container.name == name) {
            container.end_run(exit_code, false, now);
        }
    }

    /// Records that the pod was evicted. Only the first eviction is kept.
    pub(super) fn evicted(&mut self, message: &str, now: Timestamp) {
        self.eviction.get_or_insert_with(|| (now, message.to_owned()));
    }

    /// When and why the pod was evicted, or `None` if it was not evicted.
    pub(super) const fn eviction(&self) -> Option<&(Timestamp, String)> {
        self.eviction.as_ref()
    }

    /// The name of a container.
    pub(super) fn container_name(&self, container: usize) -> &str {
        self.containers.get(container).map_or_default(|container| container.name.as_str())
    }

    /// Returns the observed state of a container.
    pub(super) fn observed(&self, name: &str) -> Option<Observed> {
        let container = self.containers.iter().find(|container| container.name == name)?;
        let readiness = container.probes.iter().find(|probe| probe.kind == ProbeKind::Readiness);
        let startup = container.probes.iter().find(|probe| probe.kind == ProbeKind::Startup);
        let summary =
            |probe: &ProbeState| (probe.kind, probe.total_failures, probe.kills, probe.last_failure.clone());
        Some(Observed {
            stops: container.run,
            stop: container.stop,
            started: container.started(),
            ready: container.started() && readiness.is_none_or(|probe| probe.passes == Some(true)),
            since: readiness.or(startup).and_then(|probe| probe.since),
            failures: container.probes.iter().map(summary).collect(),
        })
    }
}

fn after(time: Timestamp, millis: i64) -> Timestamp {
    time.saturating_add(jiff::SignedDuration::from_millis(millis)).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(millis: i64) -> Timestamp {
        after(Timestamp::UNIX_EPOCH, millis)
    }

    fn probing(container: Value) -> ProbeTracker {
        let mut container = container;
        container["name"] = json!("c");
        let mut probing = ProbeTracker::of(&json!({"spec": {"containers": [container]}}));
        probing.record_running([("c", at(1000))].into_iter(), false, at(1000));
        probing
    }

    /// Records `result` for every probe attempt up to the time `until`. Returns the number of attempts and the container's final state.
    fn run_probes_until(probing: &mut ProbeTracker, until: i64, result: &ProbeResult) -> (usize, Observed) {
        let mut attempts = 0;
        while let Some(next) = probing.next_due_at().filter(|next| *next <= at(until)) {
            for due in probing.take_due(next) {
                attempts += 1;
                probing.record_result(&due, result, next);
            }
        }
        (attempts, probing.observed("c").unwrap())
    }

    fn failed() -> ProbeResult {
        ProbeResult::Failed("HTTP probe failed with statuscode: 500".to_owned())
    }

    #[test]
    fn readiness_changes_at_the_success_and_failure_thresholds() {
        let mut probing = probing(json!({"readinessProbe": {"initialDelaySeconds": 2, "periodSeconds": 5,
            "successThreshold": 2, "failureThreshold": 3}}));
        assert_eq!(probing.next_due_at(), Some(at(3000)));
        assert!(!probing.observed("c").unwrap().ready);
        let (attempts, observed) = run_probes_until(&mut probing, 3000, &ProbeResult::Passed);
        assert_eq!((attempts, observed.ready), (1, false));
        let (_, observed) = run_probes_until(&mut probing, 8000, &ProbeResult::Passed);
        assert_eq!((observed.ready, observed.since), (true, Some(at(8000))));
        let (attempts, observed) = run_probes_until(&mut probing, 18_000, &failed());
        assert_eq!((attempts, observed.ready), (2, true));
        let (_, observed) = run_probes_until(&mut probing, 23_000, &failed());
        assert_eq!((observed.ready, observed.since, observed.stops), (false, Some(at(23_000)), 0));
        assert_eq!(
            observed.failures,
            [(ProbeKind::Readiness, 3, 0, "HTTP probe failed with statuscode: 500".to_owned())]
        );
    }

    #[test]
    fn a_failed_liveness_probe_restarts_the_container() {
        let mut probing = probing(json!({"livenessProbe": {"periodSeconds": 1, "failureThreshold": 2}}));
        let (_, observed) = run_probes_until(&mut probing, 1000, &ProbeResult::Passed);
        assert_eq!((observed.ready, observed.stops), (true, 0));
        let (attempts, observed) = run_probes_until(&mut probing, 60_000, &failed());
        let stop = Stop {
            begun: at(1000),
            ended: at(3000),
            exit_code: KILLED_EXIT_CODE,
            restarts_at: Some(at(4000)),
        };
        assert_eq!((attempts, observed.stops, observed.stop), (2, 1, Some(stop)));
        assert_eq!((observed.failures[0].1, observed.failures[0].2), (2, 1));
        // The second run is probed like the first, but the pause after it is longer.
        probing.record_running([("c", at(4000))].into_iter(), false, at(4000));
        let (_, observed) = run_probes_until(&mut probing, 60_000, &failed());
        assert_eq!(observed.stop.and_then(|stop| stop.restarts_at), Some(at(5000 + BACK_OFF)));
    }

    #[test]
    fn other_probes_wait_for_the_startup_probe() {
        let mut probing = probing(json!({"startupProbe": {"periodSeconds": 1, "failureThreshold": 30},
            "readinessProbe": {"periodSeconds": 1}, "livenessProbe": {"periodSeconds": 1}}));
        let (attempts, observed) = run_probes_until(&mut probing, 5000, &failed());
        assert_eq!((attempts, observed.started, observed.ready), (5, false, false));
        let (attempts, observed) = run_probes_until(&mut probing, 6000, &ProbeResult::Passed);
        assert_eq!((attempts, observed.started, observed.ready), (3, true, true));
    }

    #[test]
    fn results_for_an_earlier_run_are_ignored() {
        let mut probing = probing(json!({"readinessProbe": {}}));
        let due = probing.take_due(at(1000)).remove(0);
        probing.exited("c", 3, at(2000));
        probing.record_result(&due, &ProbeResult::Passed, at(2500));
        let observed = probing.observed("c").unwrap();
        assert_eq!((observed.ready, observed.stop.map(|stop| stop.exit_code)), (false, Some(3)));
        assert_eq!(probing.next_due_at(), None);
    }

    #[test]
    fn a_pod_that_is_deleted_is_not_killed_by_its_probes() {
        let mut probing = probing(json!({"livenessProbe": {"periodSeconds": 1, "failureThreshold": 1}}));
        probing.record_running(std::iter::empty(), true, at(1000));
        let (_, observed) = run_probes_until(&mut probing, 4000, &failed());
        assert_eq!(observed.stops, 0);
    }
}
