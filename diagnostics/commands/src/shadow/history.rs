//! Tracks the latest plan of one key in shadow mode. This module does no I/O.
//!
//! A plan is the set of writes that a reconcile would have sent. Each such write is a difference between the plan and the cluster, and is
//! reported only if it stays in the plans for a grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::time::Instant;

use super::describe::changed_fields;
use super::write::Withheld;

/// How often a key with differences is planned again even if no event arrives. This is needed because some plans depend on the time.
const RESYNC: Duration = Duration::from_secs(30);

/// Identifies a write across plans. The string has its method and path. The number tells apart several creates in the same collection.
pub(super) type WriteId = (String, usize);

/// The writes of a key's latest reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan(pub(super) BTreeMap<WriteId, Difference>);

#[derive(Clone, Debug)]
pub(super) struct Difference {
    pub(super) write: Withheld,
    /// Every plan from `first_planned` to `last_planned` had this write.
    pub(super) first_planned: Instant,
    last_planned: Instant,
    pub(super) reported: bool,
    /// Whether the write has changed since it was last compared with the live object.
    pub(super) replanned: bool,
    /// The changed fields that every comparison since `first_planned` has found. It is `None` before the first comparison.
    fields: Option<BTreeSet<String>>,
    /// For a create, whether its namespace is terminating; `None` until that is read.
    pub(super) namespace_is_terminating: Option<bool>,
}

impl Plan {
    /// Replaces the writes. A write that was also in the previous plan keeps its age.
    pub(super) fn replace(&mut self, writes: Vec<Withheld>, now: Instant) {
        let mut previous = std::mem::take(&mut self.0);
        // The planner adds a missing endpoint to a slice that it has to write anyway, so the same difference can move to another slice. A
        // new update therefore inherits the age of the oldest update that disappeared. The next comparison with the live object shows
        // whether both updates are really the same difference.
        let moved = previous
            .values()
            .filter(|tracked| tracked.write.method == Method::PUT)
            .filter(|tracked| writes.iter().all(|write| write.path != tracked.write.path))
            .min_by_key(|tracked| tracked.first_planned)
            .cloned();
        for write in writes {
            let mut id = (format!("{} {}", write.method, write.path), 0);
            while self.0.contains_key(&id) {
                id.1 += 1;
            }
            let inherit = || moved.clone().filter(|_| write.method == Method::PUT);
            let difference = match previous.remove(&id).or_else(inherit) {
                Some(tracked) => Difference {
                    replanned: tracked.replanned || tracked.write != write,
                    write,
                    last_planned: now,
                    ..tracked
                },
                None => Difference::new(write, now),
            };
            self.0.insert(id, difference);
        }
    }

    /// The time until the key has to be planned again, which is when the next grace period ends.
    pub(super) fn time_until_replan(&self, grace: Duration) -> Option<Duration> {
        let remaining = self.0.values().map(|tracked| grace.saturating_sub(tracked.age()));
        remaining.map(|time| if time.is_zero() { RESYNC } else { time.min(RESYNC) }).min()
    }

    /// Compares a planned write with the live object. If they agree, the difference ends. The difference keeps its age as long as
    /// every comparison finds the same change in at least one field. Otherwise it counts as new, and its grace period restarts.
    pub(super) fn compare(&mut self, id: &WriteId, mut write: Withheld, live: &Value) {
        remove_transition_times(&mut write.body);
        let fields: BTreeSet<String> = changed_fields(&write, Some(live)).into_iter().collect();
        if fields.is_empty() {
            self.0.remove(id);
        } else if let Some(tracked) = self.0.get_mut(id) {
            match &mut tracked.fields {
                Some(earlier) if earlier.is_disjoint(&fields) => {
                    *earlier = fields;
                    (tracked.first_planned, tracked.reported) = (tracked.last_planned, false);
                }
                Some(earlier) => earlier.retain(|field| fields.contains(field)),
                None => tracked.fields = Some(fields),
            }
        }
    }
}

impl Difference {
    fn new(write: Withheld, now: Instant) -> Self {
        Self {
            write,
            first_planned: now,
            last_planned: now,
            reported: false,
            replanned: false,
            fields: None,
            namespace_is_terminating: None,
        }
    }

    fn age(&self) -> Duration {
        self.last_planned.duration_since(self.first_planned)
    }

    /// Whether this write was still planned after its grace period had ended.
    pub(super) fn outlasted(&self, grace: Duration) -> bool {
        self.age() >= grace
    }

    pub(super) fn needs_comparison(&self, grace: Duration) -> bool {
        let is_update = matches!(self.write.method, Method::PUT | Method::PATCH);
        is_update && (self.replanned || (self.outlasted(grace) && !self.reported))
    }

    pub(super) fn needs_namespace_check(&self, grace: Duration) -> bool {
        self.write.method == Method::POST
            && (self.namespace_is_terminating.is_none() || (self.outlasted(grace) && !self.reported))
    }
}

/// Removes `lastTransitionTime` from the conditions. Each plan stamps a new condition with the current time, so the same condition would
/// otherwise look like a new difference in every plan.
fn remove_transition_times(body: &mut Value) {
    let conditions = body.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        condition.remove("lastTransitionTime");
    }
}
