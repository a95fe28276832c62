//! How soon the controllers must do their work, and which work each fault may hold up.
//!
//! Each piece of work has its own deadline, which applies until that work is complete. A fault postpones only the deadlines of the
//! work that it directly affects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The longest retry delay, with its jitter.
const LONGEST_BACKOFF: Duration = Duration::from_secs(75);
/// The longest that work may wait behind a backlog.
const BEHIND_BACKLOG: Duration = Duration::from_secs(30);
/// The longest that the removal of an endpoint may wait behind a backlog. The limit is shorter because removals have priority.
const REMOVAL_BEHIND_BACKLOG: Duration = Duration::from_secs(12);

/// Something that the controllers have yet to do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Work {
    pub(super) kind: WorkKind,
    /// The resource to write. A write of an IPAddress or NodePort object counts as a write of its Service.
    pub(super) resource: &'static str,
    /// The key of the Service or ServiceCIDR.
    pub(super) key: String,
    /// What is still wrong, for the failure message.
    pub(super) goal: String,
    /// The resources that a controller must be able to read to do this work.
    pub(super) inputs: &'static [&'static str],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkKind {
    /// An endpoint is published as ready, but its pod is unready or gone.
    Removal,
    /// A terminating ServiceCIDR still exists, although none of its addresses are allocated. Its removal waits for its own grace period and
    /// for the grace period of a nested ServiceCIDR.
    RangeRemoval,
    /// Any other update, such as publishing a new pod or allocating a cluster IP.
    Change,
}

impl WorkKind {
    /// How long the work may take when nothing holds it up.
    const fn limit(self) -> Duration {
        Duration::from_secs(match self {
            Self::Removal => 2,
            Self::Change => 5,
            Self::RangeRemoval => 25,
        })
    }
}

/// The work that a fault may hold up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Nothing,
    Namespace(&'static str),
    /// Work that has this resource as an input.
    ReadersOf(&'static str),
    Everything,
}

impl Scope {
    fn covers(self, work: &Work) -> bool {
        match self {
            Self::Nothing => false,
            Self::Namespace(namespace) => work.key.split('/').next() == Some(namespace),
            Self::ReadersOf(resource) => work.inputs.contains(&resource),
            Self::Everything => true,
        }
    }
}

/// The failed writes of one object. Failures with a `Retry-After` header are not counted.
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    /// Returns the latest time for the next attempt, assuming that the retry delay starts at 100 ms and doubles with each failure.
    fn retry_by(&self) -> Instant {
        self.last + (Duration::from_millis(50) * (1 << self.count.min(11))).min(LONGEST_BACKOFF)
    }
}

#[derive(Default)]
pub(super) struct Progress {
    /// Since when each piece of work has been pending.
    pending: BTreeMap<Work, Instant>,
    allowed_delays: BTreeMap<Scope, Instant>,
    /// The failed writes, by resource and key.
    failures: BTreeMap<(String, String), Failures>,
    /// The end of the backlog. Until this time, there may be more work than the controllers can do.
    pub(super) backlog_until: Option<Instant>,
}

impl Progress {
    pub(super) fn set_pending(&mut self, pending: BTreeSet<Work>, now: Instant) {
        self.pending.retain(|work, _| pending.contains(work));
        for work in pending {
            self.pending.entry(work).or_insert(now);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn allow_delay(&mut self, scope: Scope, until: Instant) {
        let latest = self.allowed_delays.entry(scope).or_insert(until);
        *latest = until.max(*latest);
    }

    /// Returns the latest time until which work in a matching scope may be delayed, or `now` if that is later.
    pub(super) fn delay_allowed_until(&self, now: Instant, matches: impl Fn(Scope) -> bool) -> Instant {
        let matching = self.allowed_delays.iter().filter(|(scope, _)| matches(**scope));
        matching.map(|(_, until)| *until).fold(now, Instant::max)
    }

    /// Records that a write of the object `key` failed without a `Retry-After` header. The work on that object may then wait for a backoff.
    pub(super) fn write_failed(&mut self, resource: &str, key: String, now: Instant) {
        let first = Failures { count: 0, last: now };
        let failures = self.failures.entry((resource.to_owned(), key)).or_insert(first);
        // Start a new count if the last failure was long ago. Its retry was due well before now, so that retry has probably succeeded.
        if now > failures.retry_by() + LONGEST_BACKOFF {
            failures.count = 0;
        }
        failures.count += 1;
        failures.last = now;
    }

    /// Fails if some work is overdue.
    pub(super) fn check(&self, now: Instant) -> Result<(), String> {
        let Some((work, since)) =
            self.pending.iter().find(|(work, since)| now > self.deadline(work, **since))
        else {
            return Ok(());
        };
        let Work { kind, resource, key, goal, .. } = work;
        Err(format!("{kind:?} is overdue in the {resource} of {key} after {:?}: {goal}", now - *since))
    }

    fn deadline(&self, work: &Work, since: Instant) -> Instant {
        let mut start = self.delay_allowed_until(since, |scope| scope.covers(work));
        // The backoff does not postpone work that arose after the last failure, because a new change ends the backoff.
        let failures = self.failures.get(&(work.resource.to_owned(), work.key.clone()));
        if let Some(failures) = failures.filter(|failures| since <= failures.last + Duration::from_secs(1)) {
            start = start.max(failures.retry_by());
        }
        let behind_backlog = self.backlog_until.is_some_and(|until| start < until);
        start
            + match (behind_backlog, work.kind) {
                (false, kind) => kind.limit(),
                (true, WorkKind::Removal) => REMOVAL_BEHIND_BACKLOG,
                (true, _) => BEHIND_BACKLOG,
            }
    }
}
