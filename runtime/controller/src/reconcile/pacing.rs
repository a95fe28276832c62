//! Spreads the writes of one Service over time. This module does no I/O.
//!
//! Every write of a slice reaches every node, so the cost of a rollout is its number of writes. For each key:
//!
//! * The removal of an endpoint is written as soon as [`BURST`] has passed since the last write.
//! * An addition is written immediately if the key was idle. Otherwise, each write of the last second delays it by one [`STEP`], up to
//!   [`STEPS`] steps.
//! * Each write includes all pending changes.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use service_client::watch::cache::ObjectName;

/// Removals are batched for this long after a write.
pub(crate) const BURST: Duration = Duration::from_millis(20);
/// After a write, an addition waits this long multiplied by the number of writes in the last second.
pub(crate) const STEP: Duration = Duration::from_micros(62_500);
/// The largest number of steps that an addition waits.
pub(crate) const STEPS: usize = 4;
/// How long a write counts towards the delay of later writes.
const WINDOW: Duration = Duration::from_secs(1);

/// How urgent a key is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Immediately: the Service or one of its Nodes changed.
    Now,
    /// A removal: a usable endpoint must no longer get traffic.
    Removal,
    /// An addition, or any other change of an endpoint.
    Update,
    /// After a delay that lets the changes settle: another client is editing the objects, or their owner may have been deleted.
    Debounced,
    /// Behind all other work: no event has announced a change.
    Resync,
}

/// The recent writes of one key.
#[derive(Clone, Copy, Debug, Default)]
struct RecentWrites {
    /// The last writes, the latest first.
    writes: [Option<Instant>; STEPS],
    /// The key is not reconciled before this time.
    paused_until: Option<Instant>,
}

impl RecentWrites {
    fn has_expired(&self, now: Instant) -> bool {
        self.writes[0].is_none_or(|last| now.duration_since(last) >= WINDOW)
            && self.paused_until.is_none_or(|until| until <= now)
    }
}

/// The recent writes of all keys.
#[derive(Debug, Default)]
pub(crate) struct WriteHistory {
    recent: HashMap<ObjectName, RecentWrites>,
    /// The keys, in the order in which their records can expire.
    expiry_order: VecDeque<(Instant, ObjectName)>,
}

impl WriteHistory {
    /// When a key that is enqueued at `now` is due.
    #[must_use]
    pub(crate) fn due(&self, key: &ObjectName, urgency: Urgency, now: Instant) -> Instant {
        let Some(recent) = self.recent.get(key) else { return now };
        let Some(last) = recent.writes[0] else { return self.defer_past_pause(key, now) };
        let due = match urgency {
            Urgency::Now | Urgency::Debounced | Urgency::Resync => now,
            Urgency::Removal => last + BURST,
            Urgency::Update => {
                let recent_writes =
                    recent.writes.iter().flatten().filter(|at| now.duration_since(**at) < WINDOW);
                last + STEP * u32::try_from(recent_writes.count()).unwrap_or_default()
            }
        };
        self.defer_past_pause(key, due.max(now))
    }

    /// Returns `at`, or the end of the key's pause if that is later.
    #[must_use]
    pub(crate) fn defer_past_pause(&self, key: &ObjectName, at: Instant) -> Instant {
        let until = self.recent.get(key).and_then(|recent| recent.paused_until);
        until.map_or(at, |until| until.max(at))
    }

    /// Records that `writes` writes were sent for a key.
    pub(crate) fn record_writes(&mut self, key: &ObjectName, writes: usize, now: Instant) {
        self.remove_expired(now);
        let recent = self.recent.entry(key.clone()).or_default();
        for _ in 0..writes.min(STEPS) {
            recent.writes.rotate_right(1);
            recent.writes[0] = Some(now);
        }
        self.expiry_order.push_back((now + WINDOW, key.clone()));
    }

    /// Pauses a key, so that it is not reconciled for `duration`.
    pub(crate) fn pause(&mut self, key: &ObjectName, duration: Duration, now: Instant) {
        self.remove_expired(now);
        self.recent.entry(key.clone()).or_default().paused_until = Some(now + duration);
        self.expiry_order.push_back((now + duration.max(WINDOW), key.clone()));
    }

    /// Drops the keys that are no longer delayed.
    fn remove_expired(&mut self, now: Instant) {
        while let Some((_, key)) = self.expiry_order.pop_front_if(|(at, _)| *at <= now) {
            if self.recent.get(&key).is_some_and(|recent| recent.has_expired(now)) {
                self.recent.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn key() -> ObjectName {
        ObjectName::new("ns", "a")
    }

    /// Simulates a write whenever the key is due. Returns the number of writes and the longest wait.
    fn simulate_writes(events: &[(u64, Urgency)]) -> (usize, Duration) {
        let (mut pacing, begun) = (WriteHistory::default(), Instant::now());
        let (mut due, mut since): (Option<Instant>, Option<Instant>) = (None, None);
        let (mut writes, mut longest) = (0, Duration::ZERO);
        let end = events.last().map_or(0, |(at, _)| *at) + 2000;
        let mut events = events.iter().peekable();
        for now in (0..end).map(|at| begun + ms(at)) {
            while let Some((_, urgency)) = events.next_if(|(at, _)| begun + ms(*at) <= now) {
                let at = pacing.due(&key(), *urgency, now);
                due = Some(due.map_or(at, |due| due.min(at)));
                since.get_or_insert(now);
            }
            if due.is_some_and(|due| due <= now) {
                pacing.record_writes(&key(), 1, now);
                longest = longest.max(since.map_or(Duration::ZERO, |since| now.duration_since(since)));
                (due, since, writes) = (None, None, writes + 1);
            }
        }
        (writes, longest)
    }

    #[test]
    fn the_first_change_never_waits() {
        assert_eq!(simulate_writes(&[(0, Urgency::Update)]), (1, Duration::ZERO));
        assert_eq!(simulate_writes(&[(0, Urgency::Removal), (1500, Urgency::Update)]), (2, Duration::ZERO));
    }

    #[test]
    fn removals_are_batched_for_no_longer_than_20_ms() {
        let burst: Vec<_> = (0..100).map(|at| (at, Urgency::Removal)).collect();
        let (writes, longest) = simulate_writes(&burst);
        assert!(writes <= 6, "{writes} writes in 100 ms");
        assert!(longest <= BURST, "{longest:?}");
    }

    #[test]
    fn a_rollout_is_paced_to_four_writes_per_second() {
        // In 8 s, 350 pods each get an address and become ready a little later.
        let rollout: Vec<_> = (0..700).map(|n| (n * 8000 / 700, Urgency::Update)).collect();
        let (writes, longest) = simulate_writes(&rollout);
        assert!((32..=40).contains(&writes), "{writes} writes");
        assert!(longest <= STEP * 4, "{longest:?}");
    }

    #[test]
    fn old_writes_expire_from_the_history() {
        let (mut pacing, begun) = (WriteHistory::default(), Instant::now());
        for n in 0..1000_u64 {
            let key = ObjectName::new("ns", n.to_string());
            pacing.record_writes(&key, 3, begun + ms(n * 10));
        }
        assert!(pacing.recent.len() <= 101 && pacing.expiry_order.len() <= 101, "{}", pacing.recent.len());
    }

    #[test]
    fn a_pause_applies_to_every_urgency() {
        let (mut pacing, now) = (WriteHistory::default(), Instant::now());
        pacing.pause(&key(), ms(300), now);
        for urgency in [Urgency::Now, Urgency::Removal, Urgency::Update] {
            assert_eq!(pacing.due(&key(), urgency, now), now + ms(300));
        }
        assert_eq!(pacing.due(&key(), Urgency::Update, now + ms(400)), now + ms(400));
    }
}
