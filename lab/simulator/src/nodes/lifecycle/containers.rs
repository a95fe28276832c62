//! The lifecycle of one container in a simulated pod: when it runs, when it is started and ready, how often it restarted, and how often
//! each probe failed. A *run* lasts from a start of the container until its next termination. The module does no I/O.

use jiff::Timestamp;

use super::super::probes::{
    self, BACK_OFF, FIRST_RESTART_DELAY, FailingProbe, KILLED_EXIT_CODE, Probe, ProbeKind, probe,
};
use super::{after, millis_between};
use serde_json::Value;

/// How each run of a container ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunEnd {
    /// The duration of the run, in milliseconds.
    pub(crate) after: i64,
    /// The exit code.
    pub(crate) exit_code: i64,
    /// The probe whose failure killed the container, if any.
    pub(crate) killed_by: Option<ProbeKind>,
}

/// The predetermined behavior of a container in each run.
#[derive(Clone, Debug)]
pub(super) struct Timeline {
    /// When the first run begins, or `None` if it never does.
    pub(crate) begins: Option<Timestamp>,
    /// How each run ends, or `None` if the container keeps running.
    pub(crate) ending: Option<RunEnd>,
    /// Whether the container is restarted after a run.
    pub(crate) restarts: bool,
    /// The milliseconds from the beginning of a run until the container counts as started, or `None` if it never does.
    pub(crate) started_after: Option<i64>,
    /// The milliseconds from the beginning of a run until the container is ready, or `None` if it never becomes ready.
    pub(crate) ready_after: Option<i64>,
    /// The probes that can never pass.
    failing: Vec<(ProbeKind, FailingProbe)>,
}

/// The state of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Its first run has not begun.
    Waiting,
    /// It is running.
    Running,
    /// It is waiting to be restarted.
    AwaitingRestart,
    /// It has terminated and will not be restarted.
    Termination,
}

/// The state of a container at one point in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// The current state.
    pub(crate) state: State,
    /// When the latest run began.
    pub(crate) begun: Timestamp,
    /// When the latest run ended, if it has.
    pub(crate) ended: Option<Timestamp>,
    /// The number of runs before the latest.
    pub(crate) restarts: i64,
    /// Whether the container is running and its startup probe has passed.
    pub(crate) started: bool,
    /// Whether the container is started and its readiness probe passes.
    pub(crate) ready: bool,
    /// When its readiness last changed.
    pub(crate) since: Timestamp,
    /// When its state changes next.
    pub(crate) next: Option<Timestamp>,
}

/// How often a probe of a container failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failures {
    /// The type of the probe.
    pub(crate) kind: ProbeKind,
    /// The message of the last failure.
    pub(crate) message: String,
    /// The number of failures over all runs.
    pub(crate) count: i64,
    /// The number of times that the container was killed because of these failures.
    pub(crate) kills: i64,
    /// When the probe fails next.
    pub(crate) next: Option<Timestamp>,
}

impl Timeline {
    /// Returns the timeline of a container whose first run starts at the time `begins`. Each run ends as `ending` specifies, unless a
    /// failing probe kills the container earlier.
    pub(super) fn of(
        container: &Value,
        begins: Option<Timestamp>,
        ending: Option<RunEnd>,
        restarts: bool,
    ) -> Self {
        let probes = [ProbeKind::Startup, ProbeKind::Liveness, ProbeKind::Readiness]
            .map(|kind| (kind, probe(container, kind)));
        let time_to_pass = |wanted_kind: ProbeKind| match probes.iter().find(|(kind, _)| *kind == wanted_kind)
        {
            Some((_, Probe::PassesAfter(time))) => Some(*time),
            _ => None,
        };
        let started_after = time_to_pass(ProbeKind::Startup);
        let mut timeline = Self {
            begins,
            ending,
            restarts,
            started_after,
            ready_after: started_after
                .and_then(|start| Some(start.saturating_add(time_to_pass(ProbeKind::Readiness)?))),
            failing: Vec::new(),
        };
        for (kind, probe) in probes {
            let Probe::NeverPasses(mut failing) = probe else { continue };
            // The other probes begin once the startup probe has passed.
            let begin = if kind == ProbeKind::Startup { Some(0) } else { started_after };
            let Some(begin) = begin else { continue };
            failing.first = failing.first.saturating_add(begin);
            timeline.failing.push((kind, failing));
            let kills = kind != ProbeKind::Readiness;
            if kills && timeline.ending.is_none_or(|ending| failing.threshold_time() < ending.after) {
                timeline.ending = Some(RunEnd {
                    after: failing.threshold_time(),
                    exit_code: KILLED_EXIT_CODE,
                    killed_by: Some(kind),
                });
            }
        }
        timeline
    }

    /// The container at `now`.
    pub(super) fn at(&self, now: Timestamp) -> Run {
        let waiting = Run {
            state: State::Waiting,
            begun: now,
            ended: None,
            restarts: 0,
            started: false,
            ready: false,
            since: now,
            next: self.begins,
        };
        let Some(begins) = self.begins.filter(|begins| *begins <= now) else { return waiting };
        let (restarts, begun, pause) = self.run_at(begins, now);
        let end = self.ending.map(|ending| after(begun, ending.after));
        let run = Run { begun, restarts, ..waiting };
        match end {
            Some(end) if end <= now && self.restarts => Run {
                state: State::AwaitingRestart,
                ended: Some(end),
                since: end,
                next: Some(after(end, pause)),
                ..run
            },
            Some(end) if end <= now => {
                Run { state: State::Termination, ended: Some(end), since: end, next: None, ..run }
            }
            _ => self.running(run, end, now),
        }
    }

    fn running(&self, run: Run, end: Option<Timestamp>, now: Timestamp) -> Run {
        let started_at = self.started_after.map(|time| after(run.begun, time));
        let ready_at = self.ready_after.map(|time| after(run.begun, time));
        let is_reached = |time: &Timestamp| *time <= now;
        let ready = ready_at.filter(is_reached);
        Run {
            state: State::Running,
            started: started_at.is_some_and(|time| is_reached(&time)),
            ready: ready.is_some(),
            since: ready.unwrap_or(run.begun),
            next: [end, started_at, ready_at].into_iter().flatten().filter(|time| *time > now).min(),
            ..run
        }
    }

    /// Returns the index of the run at `now`, its start time, and the length of the pause after it.
    fn run_at(&self, begins: Timestamp, now: Timestamp) -> (i64, Timestamp, i64) {
        let Some(ending) = self.ending.filter(|_| self.restarts) else { return (0, begins, 0) };
        let pause = self.pause(0);
        let (first, later_cycle) =
            (ending.after.saturating_add(pause), ending.after.saturating_add(self.pause(1)).max(1));
        let age = millis_between(begins, now);
        if age < first {
            return (0, begins, pause);
        }
        let later_runs = (age - first) / later_cycle;
        (later_runs + 1, after(begins, first + later_runs * later_cycle), self.pause(1))
    }

    /// Returns the length of the pause after a run. If a probe killed the container, its first restart has no backoff.
    fn pause(&self, run_index: i64) -> i64 {
        let killed = self.ending.is_some_and(|ending| ending.killed_by.is_some());
        if run_index == 0 && killed { FIRST_RESTART_DELAY } else { BACK_OFF }
    }

    /// Returns the start and end times of the run before the latest.
    pub(super) fn previous_run(&self, run: &Run) -> Option<(Timestamp, Timestamp)> {
        let ending = self.ending.filter(|_| run.restarts > 0)?;
        let ended = after(run.begun, -self.pause(run.restarts - 1));
        Some((after(ended, -ending.after), ended))
    }

    /// Returns whether a run ended for lack of memory. Probes, deadlines and evictions kill with the same exit code.
    pub(super) fn ran_out_of_memory(&self, begun: Timestamp, ended: Timestamp) -> bool {
        let after = millis_between(begun, ended);
        self.ending == Some(RunEnd { after, exit_code: KILLED_EXIT_CODE, killed_by: None })
    }

    /// Returns whether the pause after this run is a restart backoff.
    pub(super) fn backs_off(&self, run: &Run) -> bool {
        self.pause(run.restarts) == BACK_OFF
    }

    /// How often each of the container's probes failed up to `now`.
    pub(super) fn failures(&self, run: &Run, now: Timestamp) -> Vec<Failures> {
        if run.state == State::Waiting {
            return Vec::new();
        }
        let run_length = self.ending.map_or(i64::MAX, |ending| ending.after);
        let age = millis_between(run.begun, run.ended.unwrap_or(now)).min(run_length);
        self.failing
            .iter()
            .map(|(kind, probe)| {
                let this_run = probe.failures(age);
                let earlier = if run.restarts == 0 { 0 } else { probe.failures(run_length) * run.restarts };
                let killed = self.ending.is_some_and(|ending| ending.killed_by == Some(*kind));
                let ended_runs = i64::from(run.state != State::Running);
                let next =
                    after(run.begun, probe.first.saturating_add(probe.period.saturating_mul(this_run)));
                Failures {
                    kind: *kind,
                    message: probes::failure_message(probe.failure_kind).to_owned(),
                    count: earlier + this_run,
                    kills: if killed { run.restarts + ended_runs } else { 0 },
                    next: (run.state == State::Running && next > now).then_some(next),
                }
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn state_at(timeline: &Timeline, millis: i64) -> Run {
        timeline.at(after(Timestamp::UNIX_EPOCH, millis))
    }

    fn timeline(container: &Value, restarts: bool) -> Timeline {
        Timeline::of(container, Some(after(Timestamp::UNIX_EPOCH, 1000)), None, restarts)
    }

    fn next(run: &Run) -> Option<i64> {
        run.next.map(Timestamp::as_millisecond)
    }

    #[test]
    fn a_startup_probe_delays_the_other_probes() {
        let probed = json!({
            "startupProbe": {"httpGet": {"path": "/"}, "initialDelaySeconds": 5},
            "readinessProbe": {"httpGet": {"path": "/"}, "initialDelaySeconds": 2},
        });
        let timeline = timeline(&probed, true);
        let seen: Vec<_> = [999, 1000, 6000, 8000].map(|millis| state_at(&timeline, millis)).into();
        let states: Vec<_> =
            seen.iter().map(|run| (run.state == State::Running, run.started, run.ready)).collect();
        assert_eq!(
            states,
            [(false, false, false), (true, false, false), (true, true, false), (true, true, true)]
        );
        assert_eq!(seen.iter().map(next).collect::<Vec<_>>(), [Some(1000), Some(6000), Some(8000), None]);
    }

    #[test]
    fn a_failing_startup_probe_blocks_the_other_probes_and_kills_the_container() {
        let probed = json!({
            "startupProbe": {"httpGet": {"path": "/fail"}, "periodSeconds": 1, "failureThreshold": 3},
            "livenessProbe": {"httpGet": {"path": "/fail"}, "periodSeconds": 1, "failureThreshold": 1},
        });
        let timeline = timeline(&probed, true);
        assert!(!state_at(&timeline, 3900).ready);
        let failures = timeline.failures(&state_at(&timeline, 3900), after(Timestamp::UNIX_EPOCH, 3900));
        assert_eq!(
            failures.iter().map(|f| (f.kind, f.count, f.kills)).collect::<Vec<_>>(),
            [(ProbeKind::Startup, 2, 0)]
        );
        assert_eq!(state_at(&timeline, 4000).state, State::AwaitingRestart);
    }

    #[test]
    fn a_liveness_probe_that_never_passes_restarts_the_container() {
        let probed = json!({"livenessProbe": {"httpGet": {"path": "/fail"}, "periodSeconds": 5, "failureThreshold": 2}});
        let timeline = timeline(&probed, true);
        // The container runs for 6 s, pauses for 1 s, runs for 6 s, pauses for 10 s, and so on.
        let states: Vec<_> = [1000, 6999, 7000, 8000, 14_000, 23_999, 24_000]
            .map(|millis| state_at(&timeline, millis))
            .iter()
            .map(|run| (run.state, run.ready, run.restarts))
            .collect();
        assert_eq!(
            states,
            [
                (State::Running, true, 0),
                (State::Running, true, 0),
                (State::AwaitingRestart, false, 0),
                (State::Running, true, 1),
                (State::AwaitingRestart, false, 1),
                (State::AwaitingRestart, false, 1),
                (State::Running, true, 2),
            ]
        );
        // Returns the number of probe failures and the number of kills up to a time.
        let failures_and_kills = |millis| {
            let failures =
                timeline.failures(&state_at(&timeline, millis), after(Timestamp::UNIX_EPOCH, millis));
            (failures[0].count, failures[0].kills)
        };
        assert_eq!(
            [1000, 2000, 7000, 8000, 9000, 14_000].map(failures_and_kills),
            [(0, 0), (1, 0), (2, 1), (2, 1), (3, 1), (4, 2)]
        );
        let third_run = state_at(&timeline, 24_000);
        let (begun, ended) = timeline.previous_run(&third_run).unwrap();
        assert_eq!((begun.as_millisecond(), ended.as_millisecond()), (8000, 14_000));
    }

    #[test]
    fn a_killed_container_without_restarts_stays_terminated() {
        let probed = json!({"livenessProbe": {"httpGet": {"path": "/fail"}, "periodSeconds": 5, "failureThreshold": 2}});
        let ended = state_at(&timeline(&probed, false), 100_000);
        assert_eq!((ended.state, ended.restarts, ended.next), (State::Termination, 0, None));
        assert_eq!(ended.ended.map(Timestamp::as_millisecond), Some(7000));
    }
}
