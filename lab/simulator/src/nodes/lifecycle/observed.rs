//! The state of a container whose probes are executed instead of simulated (`lab --network`). The probe results override the simulated
//! timeline. The module does no I/O.

use jiff::Timestamp;

use super::super::probes::BACK_OFF;
use super::super::probing::Observed;
use super::containers::{Failures, Run, State};
use super::millis_between;

impl Observed {
    /// Returns the container's state at `now`. `run` is the simulated state, which is corrected with the observed probe results and exits.
    pub(super) fn apply_to(&self, run: Run, now: Timestamp) -> Run {
        let run = match self.stop {
            None => run,
            Some(stop) => {
                let ended = Run {
                    state: State::Termination,
                    begun: stop.begun,
                    ended: Some(stop.ended),
                    restarts: self.stops - 1,
                    started: false,
                    ready: false,
                    since: stop.ended,
                    next: stop.restarts_at,
                };
                match stop.restarts_at {
                    None => return ended,
                    Some(restarts_at) if now < restarts_at => {
                        return Run { state: State::AwaitingRestart, ..ended };
                    }
                    Some(restarts_at) => Run {
                        state: State::Running,
                        begun: restarts_at,
                        ended: None,
                        restarts: self.stops,
                        started: true,
                        ready: true,
                        since: restarts_at,
                        next: None,
                    },
                }
            }
        };
        if run.state != State::Running {
            return run;
        }
        let since = self.since.unwrap_or(run.begun).max(run.begun);
        let ready = run.ready && self.ready;
        let since = if ready { since.max(run.since) } else { since };
        Run { started: run.started && self.started, ready, since, ..run }
    }

    /// Returns whether the pause before the container's next run is a restart backoff.
    pub(super) fn backs_off(&self) -> bool {
        let pause = self.stop.and_then(|stop| Some(millis_between(stop.ended, stop.restarts_at?)));
        pause.is_some_and(|pause| pause >= BACK_OFF)
    }

    /// How often each of the container's probes failed.
    pub(super) fn probe_failures(&self) -> Vec<Failures> {
        let to_failures = |(kind, count, kills, message): &(_, i64, i64, String)| Failures {
            kind: *kind,
            message: message.clone(),
            count: *count,
            kills: *kills,
            next: None,
        };
        self.failures.iter().map(to_failures).collect()
    }
}
