//! The reconcilers of NodePortRanges and ServicePools.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::runtime::Controller;
use service_client::api::RequestResult;
use service_client::objects::ObjectKind;
use service_client::watch::cache::ObjectName;
use service_controller::controller::ControllerId;
use service_controller::reconcile::pacing::Urgency;
use service_controller::reconcile::{
    Attempt, Outcome, Patcher, Placeholder, Reconciler, WorkItem, WorkQueue,
};
use service_controller::report::events::ObjectEvent;
use service_controller::report::trigger::Event;

use super::plan::{self, PlannedPatch, RangeDecision};
use super::pools;
use crate::ledger::Ledger;
use crate::work::{Feeds, Subject, all_in_ranges, everything};

/// A pool or a range is reconciled again when its status is due to change, for example when a reservation expires. The wait is at most this long.
const LONGEST_WAIT: Duration = Duration::from_hours(24);

/// The reconciler of either node-port-range-controller or service-pool-controller, depending on `controller`.
pub(crate) struct RangeController {
    pub(crate) controller: ControllerId,
    pub(crate) patcher: Patcher,
    pub(crate) ledger: Ledger,
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) queue: Arc<WorkQueue>,
}

impl Reconciler for RangeController {
    fn wiring(self: &Arc<Self>, queue: &Arc<WorkQueue>) -> Controller<Placeholder> {
        let Feeds { ranges, usage, pools, .. } = &*self.feeds;
        if self.controller == ControllerId::Pools {
            Controller::for_stream(queue.track(pools.subscribe(), self, pool_itself), queue.store())
                .watches_stream(ranges.subscribe(), queue.mapper(self, all_in_ranges))
        } else {
            // A new range is reconciled immediately, because nothing protects it from deletion until it has its finalizer.
            let all_now = |_: &Self, ()| everything(Urgency::Now, Event::RangesOrPools);
            let all_soon = |_: &Self, ()| everything(Urgency::Debounced, Event::UsageChanged);
            let after_pool = |_: &Self, _| everything(Urgency::Debounced, Event::UsageChanged);
            Controller::for_stream(queue.track(ranges.subscribe(), self, all_now), queue.store())
                .watches_stream(usage.subscribe(), queue.mapper(self, all_soon))
                .watches_stream(pools.subscribe(), queue.mapper(self, after_pool))
        }
    }

    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>> {
        self.each(Event::Start)
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        match Subject::of(attempt) {
            Subject::Everything(event) => {
                self.queue.enqueue_all(self.each(event));
                Ok(None)
            }
            Subject::One(pool) if self.controller == ControllerId::Pools => {
                self.reconcile_pool(attempt, pool.name()).await
            }
            Subject::One(range) => self.reconcile_range(attempt, range.name()).await,
        }
    }
}

fn wait_until(expiry: Option<i64>, now: Timestamp) -> Option<Duration> {
    expiry.map(|until| Duration::from_secs(until.abs_diff(now.as_second())).min(LONGEST_WAIT))
}

fn pool_itself(_: &RangeController, (pool, event): (ObjectName, Event)) -> Vec<WorkItem<ObjectName>> {
    let urgency = if event == Event::UsageChanged { Urgency::Debounced } else { Urgency::Now };
    vec![WorkItem::new(pool, urgency, event)]
}

impl RangeController {
    fn each(&self, event: Event) -> Vec<WorkItem<ObjectName>> {
        let names: Vec<String> = self.ledger.with(|cache| match self.controller {
            ControllerId::Pools => cache.pools().keys().cloned().collect(),
            _ => cache.port_ranges().keys().cloned().collect(),
        });
        names.into_iter().map(|name| WorkItem::now(ObjectName::new("", name), event)).collect()
    }

    /// Updates the status of a pool. Returns the time until the status may change by itself, for example because a reservation expires.
    async fn reconcile_pool(&self, attempt: &Attempt, name: &str) -> Outcome {
        let now = Timestamp::now();
        let planned = self.ledger.with(|cache| {
            cache.count_users();
            cache.restore_unlisted(now.as_second());
            cache.tracker.pools.advance(now.as_second(), &cache.tracker.ledger);
            cache.index_violations(now.as_second());
            let pool = cache.pools().get(name)?;
            let expiry = pools::next_change(cache, name, now.as_second());
            Some((pools::decide(cache, pool, now), pool.clone(), expiry))
        });
        let Some((decision, pool, expiry)) = planned else { return Ok(None) };
        self.apply(attempt, ObjectKind::Pools, &pool, decision).await?;
        Ok(wait_until(expiry, now))
    }

    async fn reconcile_range(&self, attempt: &Attempt, name: &str) -> Outcome {
        let now = Timestamp::now();
        let planned = self.ledger.with(|cache| {
            cache.index_violations(now.as_second());
            let range = cache.port_ranges().get(name)?;
            let expiry =
                plan::availability(cache, range, now).and_then(|values| values.withheld.first_available);
            Some((plan::decide(cache, range, now), range.clone(), expiry))
        });
        let Some((decision, range, expiry)) = planned else { return Ok(None) };
        self.apply(attempt, ObjectKind::NodePortRanges, &range, decision).await?;
        Ok(wait_until(expiry, now))
    }

    /// Sends at most one patch. If it changes the finalizers, the watch delivers the new version of the object, and the reconcile of that
    /// version writes the status.
    async fn apply<K: kube::Resource<DynamicType = ()> + Sync>(
        &self,
        attempt: &Attempt,
        resource: ObjectKind,
        object: &K,
        decision: RangeDecision,
    ) -> RequestResult<()> {
        if let Some(PlannedPatch { patch, summary }) = decision.finalizers {
            attempt.decided(|| summary);
            return self.patcher.merge(attempt, (resource, object), None, patch).await.map(drop);
        }
        let Some(PlannedPatch { patch, summary }) = decision.status else { return Ok(()) };
        attempt.decided(|| summary);
        let is_stored = self.patcher.merge(attempt, (resource, object), Some("status"), patch).await?;
        if let Some((reason, message)) = decision.event.filter(|_| is_stored) {
            attempt.emit(ObjectEvent::warning(object, reason, message));
        }
        Ok(())
    }
}
