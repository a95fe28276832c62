//! Computes when each container of a simulated pod starts, which containers are ready, and how the pod terminates. The module does no I/O.
//!
//! Init containers run in sequence. A sidecar (an init container with `restartPolicy: Always`) lets the next container begin as soon as the
//! sidecar has started. The sidecar then runs alongside the main containers until they terminate.

use jiff::Timestamp;
use serde_json::Value;

use super::super::probes::KILLED_EXIT_CODE;
use super::super::probing::{Observed, ProbeTracker};
use super::containers::{Failures, Run, RunEnd, State, Timeline};
use super::{
    DEADLINE_EXCEEDED, EVICTED, INIT_DURATION, START_AFTER, after, annotation, millis, millis_between,
    termination_time,
};

/// The role of a container in its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// An init container that completes before the main containers begin.
    Init,
    /// An init container that keeps running.
    Sidecar,
    /// One of `spec.containers`.
    Main,
}

/// A container and its state at one point in time.
#[derive(Clone, Debug)]
pub(super) struct PodContainer<'a> {
    pub(crate) spec: &'a Value,
    /// The list in the pod's spec that contains the container.
    pub(crate) list: &'static str,
    pub(crate) role: Role,
    /// The container's predetermined behavior: when it starts, becomes ready and exits.
    pub(crate) timeline: Timeline,
    /// The container's current state.
    pub(crate) run: Run,
    /// The exit code of the latest run that ended.
    pub(crate) exit_code: i64,
    /// The probe results, or `None` if probes are simulated instead of executed.
    observed: Option<Observed>,
}

impl PodContainer<'_> {
    /// Returns the container's name.
    pub(super) fn name(&self) -> &str {
        name_of(self.spec)
    }

    /// Returns the start time, end time and exit code of the run before the latest.
    pub(super) fn previous_run(&self) -> Option<(Timestamp, Timestamp, i64)> {
        match self.observed.as_ref().and_then(|observed| observed.stop) {
            Some(stop) if self.run.state == State::Running => Some((stop.begun, stop.ended, stop.exit_code)),
            Some(_) => None,
            None => {
                let code = self.timeline.ending.map_or(0, |ending| ending.exit_code);
                self.timeline.previous_run(&self.run).map(|(begun, ended)| (begun, ended, code))
            }
        }
    }

    /// Returns whether the pause before the container's next run is a restart backoff.
    pub(super) fn backs_off(&self) -> bool {
        match &self.observed {
            Some(observed) if observed.stop.is_some() => observed.backs_off(),
            _ => self.timeline.backs_off(&self.run),
        }
    }

    /// How often each of the container's probes failed up to `now`.
    pub(super) fn failures(&self, now: Timestamp) -> Vec<Failures> {
        match &self.observed {
            Some(observed) => observed.probe_failures(),
            None => self.timeline.failures(&self.run, now),
        }
    }
}

fn name_of(container: &Value) -> &str {
    container.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// Whether, how and when a pod terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodOutcome {
    /// The pod has not terminated.
    NotTerminated,
    /// All containers exited with status 0, the last one at this time.
    Succeeded(Timestamp),
    /// A container exited with a non-zero status.
    Failed(Timestamp),
    /// It was active for longer than `activeDeadlineSeconds`.
    DeadlineExceeded(Timestamp),
    /// It was evicted for exceeding a limit.
    Evicted(Timestamp),
}

impl PodOutcome {
    /// Returns the time at which the pod terminated.
    pub(super) fn time(self) -> Option<Timestamp> {
        match self {
            Self::NotTerminated => None,
            Self::Succeeded(time)
            | Self::Failed(time)
            | Self::DeadlineExceeded(time)
            | Self::Evicted(time) => Some(time),
        }
    }
}

/// The containers of a pod at one point in time.
#[derive(Clone, Debug)]
pub(super) struct PodContainers<'a> {
    /// Init containers first, as in the spec.
    pub(crate) all: Vec<PodContainer<'a>>,
    /// When the init containers finish, or `None` if they never will.
    pub(crate) initialized: Option<Timestamp>,
    /// Whether and how the pod terminated.
    pub(crate) outcome: PodOutcome,
    /// The reason and message, if a deadline or an eviction terminated the pod.
    pub(crate) termination_reason: Option<(&'static str, String)>,
    /// When the state of any container changes next.
    pub(crate) next: Option<Timestamp>,
}

impl<'a> PodContainers<'a> {
    /// Returns the containers of a pod whose sandbox was created at `start`. `probing` has the probe results, if probes are executed.
    pub(super) fn of(
        pod: &'a Value,
        start: Timestamp,
        probing: Option<&ProbeTracker>,
        now: Timestamp,
    ) -> Self {
        let mut pod_containers = Self::from_timelines(pod, start, probing, now);
        let deadline = pod
            .pointer("/spec/activeDeadlineSeconds")
            .and_then(Value::as_i64)
            .map(|seconds| after(start, seconds.saturating_mul(1000)));
        let is_first_termination =
            |time: &Timestamp| *time <= now && pod_containers.outcome.time().is_none_or(|end| *time < end);
        if let Some(deadline) = deadline.filter(is_first_termination) {
            let mut pod_containers = Self::from_timelines(pod, start, probing, deadline);
            pod_containers.outcome = PodOutcome::DeadlineExceeded(deadline);
            pod_containers.termination_reason = Some((DEADLINE_EXCEEDED.0, DEADLINE_EXCEEDED.1.to_owned()));
            pod_containers.stop(deadline, KILLED_EXIT_CODE);
            return pod_containers;
        }
        let eviction = probing.and_then(ProbeTracker::eviction);
        if let Some((time, message)) = eviction.filter(|(time, _)| is_first_termination(time)) {
            pod_containers.outcome = PodOutcome::Evicted(*time);
            pod_containers.termination_reason = Some((EVICTED, message.clone()));
            pod_containers.stop(*time, KILLED_EXIT_CODE);
            return pod_containers;
        }
        if let Some(end) = termination_time(pod).filter(is_first_termination) {
            pod_containers.outcome = PodOutcome::Succeeded(end);
        }
        if let Some(time) = pod_containers.outcome.time() {
            pod_containers.stop(time, 0);
            return pod_containers;
        }
        let flap = annotation(pod, "flap").and_then(millis).map(|time| time.max(1));
        let next_toggle = flap.and_then(|period| pod_containers.flap(period, now));
        let runs = pod_containers.all.iter().filter_map(|container| container.run.next);
        let failures = pod_containers
            .all
            .iter()
            .flat_map(|container| container.failures(now))
            .filter_map(|failures| failures.next);
        pod_containers.next =
            runs.chain(failures).chain(next_toggle).chain(deadline).filter(|time| *time > now).min();
        pod_containers
    }

    /// Computes the state of each container from its timeline. Deadlines, eviction and deletion are ignored.
    fn from_timelines(
        pod: &'a Value,
        start: Timestamp,
        probing: Option<&ProbeTracker>,
        now: Timestamp,
    ) -> Self {
        let builder = ContainerBuilder { pod, probing, now };
        let (mut all, initialized) = builder.init_containers(start);
        all.extend(builder.main_containers(initialized));
        let mut pod_containers = Self {
            all,
            initialized,
            outcome: PodOutcome::NotTerminated,
            termination_reason: None,
            next: None,
        };
        pod_containers.outcome = pod_containers.outcome_from_containers();
        pod_containers
    }

    /// Returns the pod's outcome based only on its containers.
    fn outcome_from_containers(&self) -> PodOutcome {
        let ended = |container: &PodContainer<'_>| {
            container.run.ended.filter(|_| container.run.state == State::Termination)
        };
        let failed_init = self
            .all
            .iter()
            .find(|container| container.role == Role::Init && container.exit_code != 0)
            .and_then(ended);
        if let Some(time) = failed_init {
            return PodOutcome::Failed(time);
        }
        let mains = || self.all.iter().filter(|container| container.role == Role::Main);
        let times: Option<Vec<Timestamp>> = mains().map(ended).collect();
        match times.and_then(|times| times.into_iter().max()) {
            None => PodOutcome::NotTerminated,
            Some(time) if mains().all(|container| container.exit_code == 0) => PodOutcome::Succeeded(time),
            Some(time) => PodOutcome::Failed(time),
        }
    }

    /// Terminates the containers that are running or waiting to restart.
    fn stop(&mut self, time: Timestamp, exit_code: i64) {
        for container in &mut self.all {
            if matches!(container.run.state, State::Running | State::AwaitingRestart) {
                if container.run.state == State::Running {
                    container.exit_code = exit_code;
                }
                let ended = container.run.ended.unwrap_or(time);
                let run = Run {
                    state: State::Termination,
                    ended: Some(ended),
                    ready: false,
                    started: false,
                    ..container.run
                };
                container.run = Run { since: time, next: None, ..run };
            }
        }
    }

    /// Returns whether all containers that affect the pod's readiness are ready.
    pub(super) fn ready(&self) -> bool {
        self.readiness_containers().all(|container| container.run.ready)
    }

    /// The containers that the pod's readiness depends on.
    pub(super) fn readiness_containers(&self) -> impl Iterator<Item = &PodContainer<'a>> {
        self.all.iter().filter(|container| container.role != Role::Init)
    }

    /// Toggles the readiness of the main containers periodically, once all are ready. Returns the time of the next change.
    fn flap(&mut self, period: i64, now: Timestamp) -> Option<Timestamp> {
        if !self.ready() {
            return None;
        }
        let first = self.readiness_containers().map(|container| container.run.since).max()?;
        let toggles = millis_between(first, now) / period;
        let since = after(first, toggles * period);
        for container in self.all.iter_mut().filter(|container| container.role == Role::Main && toggles > 0) {
            container.run.ready = toggles % 2 == 0;
            container.run.since = since;
        }
        Some(after(since, period))
    }
}

/// Builds the timeline and state of each container in a pod.
struct ContainerBuilder<'a, 'b> {
    pod: &'a Value,
    probing: Option<&'b ProbeTracker>,
    now: Timestamp,
}

impl<'a> ContainerBuilder<'a, '_> {
    fn containers(&self, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        let pod: &'a Value = self.pod;
        pod.get("spec").and_then(|spec| spec.get(list)).and_then(Value::as_array).into_iter().flatten()
    }

    fn build_container(&self, spec: &'a Value, role: Role, timeline: Timeline) -> PodContainer<'a> {
        let mut run = timeline.at(self.now);
        let list = if role == Role::Main { "containers" } else { "initContainers" };
        let mut exit_code = timeline.ending.map_or(0, |ending| ending.exit_code);
        let observed = self.probing.and_then(|probing| probing.observed(name_of(spec)));
        if let Some(observed) = &observed {
            run = observed.apply_to(run, self.now);
            exit_code = observed.stop.map_or(exit_code, |stop| stop.exit_code);
        }
        PodContainer { spec, list, role, timeline, run, exit_code, observed }
    }

    /// Returns the spec from which a container's probes are simulated. If probes are executed, returns null, so that no probe is
    /// simulated.
    fn simulated_probe_spec(&self, spec: &'a Value) -> &'a Value {
        if self.probing.is_some() { &Value::Null } else { spec }
    }

    /// Returns the init containers, and the time at which the main containers can begin, or `None` if they never can.
    fn init_containers(&self, start: Timestamp) -> (Vec<PodContainer<'a>>, Option<Timestamp>) {
        let duration = |name: &str| annotation(self.pod, name).and_then(millis);
        let init_duration = duration("init-takes").unwrap_or(INIT_DURATION);
        let fails = annotation(self.pod, "init-fails") == Some("true");
        let policy = self.pod.pointer("/spec/restartPolicy").and_then(Value::as_str).unwrap_or("Always");
        let mut begins = Some(after(start, duration("start-after").unwrap_or(START_AFTER)));
        let mut containers = Vec::new();
        for spec in self.containers("initContainers") {
            if spec["restartPolicy"] == "Always" {
                let timeline = Timeline::of(self.simulated_probe_spec(spec), begins, None, true);
                let started = timeline.started_after;
                containers.push(self.build_container(spec, Role::Sidecar, timeline));
                begins = begins.and_then(|time| Some(after(time, started?)));
            } else {
                let ending = RunEnd { after: init_duration, exit_code: fails.into(), killed_by: None };
                let timeline = Timeline::of(
                    self.simulated_probe_spec(spec),
                    begins,
                    Some(ending),
                    fails && policy != "Never",
                );
                containers.push(self.build_container(spec, Role::Init, timeline));
                begins = begins.filter(|_| !fails).map(|time| after(time, init_duration));
            }
        }
        (containers, begins)
    }

    fn main_containers(&self, begins: Option<Timestamp>) -> Vec<PodContainer<'a>> {
        let duration = |name: &str| annotation(self.pod, name).and_then(millis);
        let ending = |time: i64, exit_code| RunEnd { after: time.max(1), exit_code, killed_by: None };
        let run_end = duration("fail")
            .map(|time| ending(time, 1))
            .or_else(|| duration("out-of-memory").map(|time| ending(time, KILLED_EXIT_CODE)))
            .or_else(|| duration("complete").map(|time| ending(time, 0)));
        let policy = self.pod.pointer("/spec/restartPolicy").and_then(Value::as_str).unwrap_or("Always");
        let is_never_ready = annotation(self.pod, "never-ready") == Some("true");
        let delay = duration("ready-after").unwrap_or_default();
        let build = |spec| {
            let mut timeline = Timeline::of(self.simulated_probe_spec(spec), begins, run_end, true);
            let failing = timeline.ending.is_some_and(|ending| ending.exit_code != 0);
            timeline.restarts = policy == "Always" || (policy == "OnFailure" && failing);
            timeline.ready_after =
                timeline.ready_after.filter(|_| !is_never_ready).map(|time| time.saturating_add(delay));
            self.build_container(spec, Role::Main, timeline)
        };
        self.containers("containers").map(build).collect()
    }
}
