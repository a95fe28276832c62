//! Notices when shadow mode has not seen changes as they happened: after a failed watch, a relist, or a pause such as a laptop's sleep.
//!
//! The watches catch up afterwards, but their events do not say when they happened. The log therefore declares that time unknown, and
//! then starts again as a new leader's does.

use std::time::Duration;

use jiff::Timestamp;
use service_client::objects::ObjectKind;
use service_controller::controller::ControllerId;
use service_controller::report::format::INTERRUPTED;
use service_controller::startup::Watch;

use super::{Log, Logger, Mode};

/// The process was paused if its checks, which come every second, are further apart than this.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The client's pings detect a dead connection within this time.
const MAX_DETECTION: Duration = Duration::from_secs(30);
/// The number of consecutive ticks at which the watches must work before the log starts again.
const TICKS_TO_CATCH_UP: u32 = 3;

/// The watches of Services and slices. The times are from the wall clock, because only that advances while the machine sleeps.
#[derive(Debug)]
pub(super) struct Watches {
    followed: Vec<Watch>,
    /// The watch of pods only adds causes, so its failure is no interruption.
    pods: Vec<Watch>,
    /// How long the slices may differ from the pods before they count as out of date.
    grace: Duration,
    has_started: bool,
    /// Their number of failures at the last check.
    failures: u64,
    last_check: Timestamp,
    last_event: Timestamp,
    working_ticks: u32,
}

impl Watches {
    fn count_failures(&self) -> u64 {
        self.followed.iter().map(Watch::failures).sum()
    }

    /// If the watches were interrupted since the last check, returns for how long they may have been.
    fn check(&mut self, is_relisting: bool) -> Option<Duration> {
        let (now, failures) = (Timestamp::now(), self.count_failures());
        let age = |time| Duration::try_from(now.duration_since(time)).unwrap_or_default();
        let pause =
            Some(age(std::mem::replace(&mut self.last_check, now))).filter(|pause| *pause > MAX_PAUSE);
        let has_failed = std::mem::replace(&mut self.failures, failures) != failures || is_relisting;
        pause.max(has_failed.then(|| age(self.last_event).min(MAX_DETECTION)))
    }
}

impl Log {
    /// Makes shadow mode log the history from these watches of Services, slices and pods.
    pub(crate) fn follow_upstream(&mut self, watches: Vec<Watch>, grace: Duration) {
        let (pods, followed) = watches.into_iter().partition(|watch| watch.kind() == ObjectKind::Pods);
        let never = Timestamp::UNIX_EPOCH;
        self.watches = Some(Watches {
            followed,
            pods,
            grace,
            has_started: false,
            failures: 0,
            last_check: never,
            last_event: never,
            working_ticks: 0,
        });
    }

    /// The grace period, if shadow mode's slices and pods are current enough to be compared.
    pub(super) fn grace_for_comparisons(&self) -> Option<Duration> {
        let watches = self.watches.as_ref().filter(|_| self.mode == Mode::Shadow)?;
        watches.pods.iter().all(Watch::is_steady).then_some(watches.grace)
    }
}

impl Logger<'_> {
    /// Starts the history of shadow mode, unless it has started already.
    pub(super) fn start_watching(&mut self) {
        let Some(watches) = self.log.watches.as_mut().filter(|watches| !watches.has_started) else { return };
        let now = Timestamp::now();
        watches.has_started = true;
        watches.failures = watches.count_failures();
        watches.last_check = now;
        watches.last_event = now;
        self.start_shadow();
    }

    /// Starts the history if only the Nodes cannot be listed, as with the role `view`. The comparison of slices goes on waiting for them.
    pub(super) fn start_without_nodes(&mut self) {
        let are_listed =
            |watches: &Watches| watches.followed.iter().chain(&watches.pods).all(Watch::has_objects);
        if self.index.nodes_are_unknown && self.log.watches.as_ref().is_some_and(are_listed) {
            self.start_watching();
        }
    }

    /// Call this before the cache gets any watch event.
    pub(crate) fn event_arrives(&mut self, kind: ObjectKind, begins_list: bool) {
        let is_followed = matches!(kind, ObjectKind::Services | ObjectKind::Slices);
        self.check_for_interruption(is_followed && begins_list);
        if let Some(watches) = self.log.watches.as_mut().filter(|_| is_followed) {
            watches.last_event = watches.last_check;
        }
        if kind == ObjectKind::Slices && begins_list {
            self.log.external.begin_list();
        }
    }

    pub(super) fn check_for_interruption(&mut self, is_relisting: bool) {
        let Some(watches) = &mut self.log.watches else { return };
        let Some(length) = watches.check(is_relisting) else { return };
        watches.working_ticks = 0;
        if std::mem::take(&mut self.log.mode) == Mode::Shadow {
            let (controller, unconfirmed_ms) =
                (ControllerId::Slices.name(), u64::try_from(length.as_millis()).ok());
            tracing::info!(target: ControllerId::Slices.names().target, controller, unconfirmed_ms, "{INTERRUPTED}");
        }
    }

    pub(super) fn resume_after_interruption(&mut self) {
        let Some(watches) = self.log.watches.as_mut().filter(|watches| watches.has_started) else { return };
        if self.log.mode == Mode::Off {
            let are_working = watches.followed.iter().all(Watch::is_steady);
            watches.working_ticks = if are_working { watches.working_ticks + 1 } else { 0 };
            if watches.working_ticks >= TICKS_TO_CATCH_UP {
                self.start_shadow();
            }
        }
    }
}
