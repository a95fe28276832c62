//! Combines the containers of a simulated pod: when each starts, which are ready, and how the pod terminates. Pure.
//!
//! Init containers run in sequence. A sidecar (an init container with `restartPolicy: Always`) lets the next container begin as soon as the
//! sidecar has started. It then runs alongside the main containers until they terminate.

use jiff::Timestamp;
use serde_json::Value;

use super::super::probes::KILLED_EXIT_CODE;
use super::super::probing::{Observed, Probing};
use super::containers::{Ending, Failures, Run, Script, State};
use super::{DEADLINE, EVICTED, INIT_DURATION, START_AFTER, after, annotation, between, ends_at, millis};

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
    pub spec: &'a Value,
    /// The list in the pod's spec that contains the container.
    pub list: &'static str,
    pub role: Role,
    pub script: Script,
    pub run: Run,
    /// The exit code of the latest run that ended.
    pub exit_code: i64,
    /// The probe results, if the probes really run.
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
                let code = self.script.ending.map_or(0, |ending| ending.exit_code);
                self.script.previous_run(&self.run).map(|(begun, ended)| (begun, ended, code))
            }
        }
    }

    /// Returns whether the pause before the container's next run is a restart backoff.
    pub(super) fn backs_off(&self) -> bool {
        match &self.observed {
            Some(observed) if observed.stop.is_some() => observed.backs_off(),
            _ => self.script.backs_off(&self.run),
        }
    }

    /// How often each of the container's probes failed up to `now`.
    pub(super) fn failures(&self, now: Timestamp) -> Vec<Failures> {
        match &self.observed {
            Some(observed) => observed.failed(),
            None => self.script.failures(&self.run, now),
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
    pub all: Vec<PodContainer<'a>>,
    /// When the init containers finish, or `None` if they never will.
    pub initialized: Option<Timestamp>,
    /// Whether and how the pod terminated.
    pub outcome: PodOutcome,
    /// The reason and message, if a deadline or an eviction terminated the pod.
    pub termination_reason: Option<(&'static str, String)>,
    /// When the state of any container changes next.
    pub next: Option<Timestamp>,
}

impl<'a> PodContainers<'a> {
    /// Returns the containers of a pod whose sandbox was created at `start`. `probing` has the probe results, if the probes really run.
    pub(super) fn of(pod: &'a Value, start: Timestamp, probing: Option<&Probing>, now: Timestamp) -> Self {
        let mut pod_containers = Self::scripted(pod, start, probing, now);
        let deadline = pod
            .pointer("/spec/activeDeadlineSeconds")
            .and_then(Value::as_i64)
            .map(|seconds| after(start, seconds.saturating_mul(1000)));
        let ends_pod_first =
            |time: &Timestamp| *time <= now && pod_containers.outcome.time().is_none_or(|end| *time < end);
        if let Some(deadline) = deadline.filter(ends_pod_first) {
            let mut pod_containers = Self::scripted(pod, start, probing, deadline);
            pod_containers.outcome = PodOutcome::DeadlineExceeded(deadline);
            pod_containers.termination_reason = Some((DEADLINE.0, DEADLINE.1.to_owned()));
            pod_containers.stop(deadline, KILLED_EXIT_CODE);
            return pod_containers;
        }
        let eviction = probing.and_then(Probing::eviction);
        if let Some((time, why)) = eviction.filter(|(time, _)| ends_pod_first(time)) {
            pod_containers.outcome = PodOutcome::Evicted(*time);
            pod_containers.termination_reason = Some((EVICTED, why.clone()));
            pod_containers.stop(*time, KILLED_EXIT_CODE);
            return pod_containers;
        }
        if let Some(end) = ends_at(pod).filter(ends_pod_first) {
            pod_containers.outcome = PodOutcome::Succeeded(end);
        }
        if let Some(time) = pod_containers.outcome.time() {
            pod_containers.stop(time, 0);
            return pod_containers;
        }
        let flap = annotation(pod, "flap").and_then(millis).map(|time| time.max(1));
        let next_toggle = flap.and_then(|period| pod_containers.flap(period, now));
        let runs = pod_containers.all.iter().filter_map(|container_info| container_info.run.next);
        let failures = pod_containers
            .all
            .iter()
            .flat_map(|container_info| container_info.failures(now))
            .filter_map(|failures| failures.next);
        pod_containers.next =
            runs.chain(failures).chain(next_toggle).chain(deadline).filter(|time| *time > now).min();
        pod_containers
    }

    /// Returns the containers as their scripts specify, ignoring deadlines, eviction and deletion.
    fn scripted(pod: &'a Value, start: Timestamp, probing: Option<&Probing>, now: Timestamp) -> Self {
        let plan = ContainerBuilder { pod, probing, now };
        let (mut all, initialized) = plan.init_containers(start);
        all.extend(plan.main_containers(initialized));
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
        let ended = |container_info: &PodContainer<'_>| {
            container_info.run.ended.filter(|_| container_info.run.state == State::Ended)
        };
        let failed_init = self
            .all
            .iter()
            .find(|container_info| container_info.role == Role::Init && container_info.exit_code != 0)
            .and_then(ended);
        if let Some(time) = failed_init {
            return PodOutcome::Failed(time);
        }
        let mains = || self.all.iter().filter(|container_info| container_info.role == Role::Main);
        let times: Option<Vec<Timestamp>> = mains().map(ended).collect();
        match times.and_then(|times| times.into_iter().max()) {
            None => PodOutcome::NotTerminated,
            Some(time) if mains().all(|container_info| container_info.exit_code == 0) => {
                PodOutcome::Succeeded(time)
            }
            Some(time) => PodOutcome::Failed(time),
        }
    }

    /// Terminates the containers that are running or waiting to restart.
    fn stop(&mut self, time: Timestamp, exit_code: i64) {
        for container_info in &mut self.all {
            if matches!(container_info.run.state, State::Running | State::AwaitingRestart) {
                if container_info.run.state == State::Running {
                    container_info.exit_code = exit_code;
                }
                let ended = container_info.run.ended.unwrap_or(time);
                let run = Run {
                    state: State::Ended,
                    ended: Some(ended),
                    ready: false,
                    started: false,
                    ..container_info.run
                };
                container_info.run = Run { since: time, next: None, ..run };
            }
        }
    }

    /// Returns whether all containers that affect the pod's readiness are ready.
    pub(super) fn ready(&self) -> bool {
        self.readiness_containers().all(|container_info| container_info.run.ready)
    }

    /// The containers that the pod's readiness depends on.
    pub(super) fn readiness_containers(&self) -> impl Iterator<Item = &PodContainer<'a>> {
        self.all.iter().filter(|container_info| container_info.role != Role::Init)
    }

    /// Toggles the readiness of the main containers periodically, once all are ready. Returns the time of the next change.
    fn flap(&mut self, period: i64, now: Timestamp) -> Option<Timestamp> {
        if !self.ready() {
            return None;
        }
        let first = self.readiness_containers().map(|container_info| container_info.run.since).max()?;
        let toggles = between(first, now) / period;
        let since = after(first, toggles * period);
        for container_info in
            self.all.iter_mut().filter(|container_info| container_info.role == Role::Main && toggles > 0)
        {
            container_info.run.ready = toggles % 2 == 0;
            container_info.run.since = since;
        }
        Some(after(since, period))
    }
}

/// Builds the script and state of each container in a pod.
struct ContainerBuilder<'a, 'b> {
    pod: &'a Value,
    probing: Option<&'b Probing>,
    now: Timestamp,
}

impl<'a> ContainerBuilder<'a, '_> {
    fn containers(&self, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        let pod: &'a Value = self.pod;
        pod.get("spec").and_then(|spec| spec.get(list)).and_then(Value::as_array).into_iter().flatten()
    }

    fn build_container(&self, spec: &'a Value, role: Role, script: Script) -> PodContainer<'a> {
        let mut run = script.at(self.now);
        let list = if role == Role::Main { "containers" } else { "initContainers" };
        let mut exit_code = script.ending.map_or(0, |ending| ending.exit_code);
        let observed = self.probing.and_then(|probing| probing.observed(name_of(spec)));
        if let Some(observed) = &observed {
            run = observed.applied(run, self.now);
            exit_code = observed.stop.map_or(exit_code, |stop| stop.exit_code);
        }
        PodContainer { spec, list, role, script, run, exit_code, observed }
    }

    /// Returns the spec from which a container's probes are simulated. If the probes really run, it returns null, so that no probe is
    /// simulated.
    fn simulated_probe_spec(&self, spec: &'a Value) -> &'a Value {
        if self.probing.is_some() { &Value::Null } else { spec }
    }

    /// Returns the init containers, and the time at which the main containers can begin, or `None` if they never can.
    fn init_containers(&self, start: Timestamp) -> (Vec<PodContainer<'a>>, Option<Timestamp>) {
        let duration = |name: &str| annotation(self.pod, name).and_then(millis);
        let takes = duration("init-takes").unwrap_or(INIT_DURATION);
        let fails = annotation(self.pod, "init-fails") == Some("true");
        let policy = self.pod.pointer("/spec/restartPolicy").and_then(Value::as_str).unwrap_or("Always");
        let mut begins = Some(after(start, duration("start-after").unwrap_or(START_AFTER)));
        let mut out = Vec::new();
        for spec in self.containers("initContainers") {
            if spec["restartPolicy"] == "Always" {
                let script = Script::of(self.simulated_probe_spec(spec), begins, None, true);
                let started = script.started_after;
                out.push(self.build_container(spec, Role::Sidecar, script));
                begins = begins.and_then(|time| Some(after(time, started?)));
            } else {
                let ending = Ending { after: takes, exit_code: fails.into(), killed_by: None };
                let script = Script::of(
                    self.simulated_probe_spec(spec),
                    begins,
                    Some(ending),
                    fails && policy != "Never",
                );
                out.push(self.build_container(spec, Role::Init, script));
                begins = begins.filter(|_| !fails).map(|time| after(time, takes));
            }
        }
        (out, begins)
    }

    fn main_containers(&self, begins: Option<Timestamp>) -> Vec<PodContainer<'a>> {
        let duration = |name: &str| annotation(self.pod, name).and_then(millis);
        let ending = |time: i64, exit_code| Ending { after: time.max(1), exit_code, killed_by: None };
        let ends = duration("fail")
            .map(|time| ending(time, 1))
            .or_else(|| duration("complete").map(|time| ending(time, 0)));
        let policy = self.pod.pointer("/spec/restartPolicy").and_then(Value::as_str).unwrap_or("Always");
        let never = annotation(self.pod, "never-ready") == Some("true");
        let delay = duration("ready-after").unwrap_or_default();
        let build = |spec| {
            let mut script = Script::of(self.simulated_probe_spec(spec), begins, ends, true);
            let failing = script.ending.is_some_and(|ending| ending.exit_code != 0);
            script.restarts = policy == "Always" || (policy == "OnFailure" && failing);
            script.ready_after = script.ready_after.filter(|_| !never).map(|time| time.saturating_add(delay));
            self.build_container(spec, Role::Main, script)
        };
        self.containers("containers").map(build).collect()
    }
}
