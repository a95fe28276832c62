//! Slows down the repairs of objects that another client keeps changing. Pure.
//!
//! Every write reaches every node, so two writers that undo each other's changes load the whole cluster.

use std::time::Duration;

use service_controllers_runtime::report::events::REPEAT_WARNINGS;
use tokio::time::Instant;

/// This many repairs may be undone before the next is delayed or reported.
const TOLERATED: u32 = 3;
/// A change this soon after a repair is a reaction to it. kube-controller-manager reacts after a second.
const REACTION: Duration = Duration::from_secs(2);
/// A change this long after a repair is unrelated to it.
const UNRELATED: Duration = Duration::from_mins(10);
/// The first delay, and the only one of a repair that changes where traffic goes. Upstream delays every repair by this much.
const SHORTEST_DELAY: Duration = Duration::from_secs(1);
const LONGEST_DELAY: Duration = Duration::from_secs(30);

/// The repairs of one controller's objects for one Service.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// Whether another client has changed an object since the last complete reconcile.
    is_pending: bool,
    last: Option<Instant>,
    /// How many repairs in a row were undone.
    undone: u32,
    /// How many of the latest of those were undone immediately.
    reactions: u32,
    reported: Option<Instant>,
}

impl Repairs {
    /// Another client has changed an object.
    pub(crate) fn changed_by_others(&mut self, now: Instant) {
        if std::mem::replace(&mut self.is_pending, true) {
            return;
        }
        match self.last.map(|last| now - last).filter(|since| *since < UNRELATED) {
            Some(since) => {
                self.undone = self.undone.saturating_add(1);
                self.reactions = if since < REACTION { self.reactions.saturating_add(1) } else { 0 };
            }
            None => *self = Self { is_pending: true, ..Self::default() },
        }
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Whether the pending repair is one of a series.
    pub(crate) const fn is_repeated(&self) -> bool {
        self.undone >= TOLERATED
    }

    /// How long the pending repair has to wait, if at all.
    pub(crate) fn delay(&self, changes_traffic: bool, now: Instant) -> Option<Duration> {
        let doublings = self.reactions.checked_sub(TOLERATED)?;
        let longest = if changes_traffic { SHORTEST_DELAY } else { LONGEST_DELAY };
        let due = self.last? + SHORTEST_DELAY.saturating_mul(2_u32.saturating_pow(doublings)).min(longest);
        (due > now).then(|| due - now)
    }

    /// The pending repair is sent. Returns whether to report the series now.
    pub(crate) fn send(&mut self, now: Instant) -> bool {
        self.last = Some(now);
        let is_due = self.is_repeated() && self.reported.is_none_or(|at| now - at >= REPEAT_WARNINGS);
        if is_due {
            self.reported = Some(now);
        }
        is_due
    }

    /// The objects are correct.
    pub(crate) const fn synced(&mut self) {
        self.is_pending = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which repairs are sent, and reported, if another client undoes each of them after `reaction`.
    fn contest(reaction: u64, changes_traffic: bool) -> (Vec<u64>, Vec<u64>) {
        let start = Instant::now();
        let mut now = start;
        let mut repairs = Repairs::default();
        let mut sent = Vec::new();
        let mut reported = Vec::new();
        for _ in 0..10 {
            repairs.changed_by_others(now);
            now += repairs.delay(changes_traffic, now).unwrap_or_default();
            let second = (now - start).as_secs();
            sent.push(second);
            reported.extend(repairs.send(now).then_some(second));
            repairs.synced();
            now += Duration::from_secs(reaction);
        }
        (sent, reported)
    }

    #[test]
    fn repairs_of_metadata_back_off() {
        assert_eq!(contest(0, false), (vec![0, 0, 0, 1, 3, 7, 15, 31, 61, 91], vec![1]));
    }

    #[test]
    fn traffic_waits_no_longer_than_with_upstream() {
        assert_eq!(contest(0, true).0, [0, 0, 0, 1, 2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn a_slow_writer_is_reported_but_not_waited_for() {
        assert_eq!(contest(60, false), ((0..10).map(|round| round * 60).collect(), vec![180]));
        assert!(contest(3600, false).1.is_empty());
    }
}
