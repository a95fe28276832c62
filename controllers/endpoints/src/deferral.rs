//! Lets the harmless changes of a large, busy Service wait for the next write of their slice. Pure.
//!
//! The changes of such a Service are spread over many slices, so delaying the whole reconcile would save few writes.

use std::sync::Arc;
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use service_client::text::Text;
use service_controllers_runtime::cache::{Endpoint, Slice};
use tokio::time::Instant;

use crate::endpointslice::plan::SlicePlan;
use crate::endpointslice::plan::packer::LARGE_SERVICE;
use crate::requests::slices::SliceWrite;

/// A Service is busy for this long after a write.
const BUSY: Duration = Duration::from_secs(1);
/// How long an endpoint may wait for its first traffic.
const ARRIVAL_DELAY: Duration = Duration::from_millis(500);
/// How long a change may wait if its endpoint gets no traffic before or after it.
const UNUSED_DELAY: Duration = Duration::from_secs(4);
/// With fewer ready endpoints for each change, the Service may need the new endpoints immediately.
const READY_PER_CHANGE: usize = 10;

/// An endpoint before and after a write.
type Change<'a> = (Option<&'a Endpoint>, Option<&'a Endpoint>);

/// The deferred changes of one Service.
#[derive(Debug, Default)]
pub(crate) struct Deferral {
    last_write: Option<Instant>,
    /// When the change of each pod has to be written.
    pub(crate) deadlines: HashMap<Text, Instant>,
}

impl Deferral {
    /// Removes the updates that can wait from a plan of `slices`. Returns the time until the first of them is due.
    pub(crate) fn defer(
        &mut self,
        plan: &mut SlicePlan,
        slices: &[Arc<Slice>],
        now: Instant,
    ) -> Option<Duration> {
        let earlier = std::mem::take(&mut self.deadlines);
        let is_busy = self.last_write.is_some_and(|last| now - last < BUSY);
        let required = LARGE_SERVICE.max(READY_PER_CHANGE * (plan.added + plan.changed + plan.removed));
        let mut ready =
            slices.iter().flat_map(|slice| &*slice.endpoints).filter(|endpoint| endpoint.is_ready());
        if is_busy && ready.nth(required).is_some() {
            self.keep_due_writes(plan, &earlier, now);
        }
        if !plan.writes.is_empty() {
            self.last_write = Some(now);
        }
        self.deadlines.values().min().map(|first| *first - now)
    }

    fn keep_due_writes(&mut self, plan: &mut SlicePlan, earlier: &HashMap<Text, Instant>, now: Instant) {
        let writes = std::mem::take(&mut plan.writes);
        let changes: Vec<Vec<Change<'_>>> = writes.iter().map(changes_of).collect();
        let all = || changes.iter().flatten();
        let losing_nodes: HashSet<_> = all().filter_map(|(old, _)| Some(&in_use(*old)?.node)).collect();
        let used_addresses: HashSet<_> =
            all().filter_map(|(_, new)| Some(&in_use(*new)?.addresses)).collect();
        let deadline = |&(old, new): &Change<'_>| {
            let endpoint = new.or(old)?;
            let delay = match (in_use(old), in_use(new)) {
                // With a Local traffic policy, a node needs the successor of an endpoint that it loses.
                (None, Some(_)) if !losing_nodes.contains(&endpoint.node) => ARRIVAL_DELAY,
                // Proxies keep one endpoint for each address, so a stale one could hide a new pod.
                (None, None) if !used_addresses.contains(&endpoint.addresses) => UNUSED_DELAY,
                _ => return None,
            };
            let pod = endpoint.pod()?;
            let deadline = earlier.get(pod).map_or(now + delay, |earlier| (now + delay).min(*earlier));
            (deadline > now).then(|| (pod.clone(), deadline))
        };
        for (write, changes) in writes.iter().zip(&changes) {
            let is_update = matches!(write, SliceWrite::Update { old, new } if old.ports == new.ports);
            let deadlines: Option<Vec<_>> = changes.iter().map(deadline).collect();
            let Some(deadlines) = deadlines.filter(|deadlines| is_update && !deadlines.is_empty()) else {
                plan.writes.push(write.clone());
                continue;
            };
            self.deadlines.extend(deadlines);
            // The metrics count a change when it is written.
            for change in changes {
                let count = match change {
                    (None, _) => &mut plan.added,
                    (_, None) => &mut plan.removed,
                    _ => &mut plan.changed,
                };
                *count = count.saturating_sub(1);
            }
        }
    }
}

/// The endpoint, if a proxy may send traffic to it.
fn in_use(endpoint: Option<&Endpoint>) -> Option<&Endpoint> {
    endpoint.filter(|endpoint| endpoint.is_ready() || endpoint.serving != Some(false))
}

/// The packer keeps the order of a slice's endpoints and appends new ones, so one pass pairs them.
fn changes_of(write: &SliceWrite) -> Vec<Change<'_>> {
    let (old, new) = write.before_and_after();
    let mut remaining = new.into_iter().flat_map(|slice| &*slice.endpoints).peekable();
    let mut changes = Vec::new();
    for before in old.into_iter().flat_map(|slice| &*slice.endpoints) {
        let after = remaining.next_if(|after| after.is_same(before));
        if !after.is_some_and(|after| after.equals_beside_hints(before) && after.hints == before.hints) {
            changes.push((Some(before), after));
        }
    }
    changes.extend(remaining.map(|added| (None, Some(added))));
    changes
}
