//! The reconcilers of NodePortRanges and ServicePools.

use std::time::Duration;

use jiff::Timestamp;
use service_client::api::RequestResult;
use service_client::objects::ObjectKind;
use service_client::text::Text;
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{Attempt, Outcome, Patcher, Reconciler};
use service_controllers_runtime::report::events::ObjectEvent;
use service_controllers_runtime::report::trigger::Event;

use super::plan::{self, PlannedPatch, RangeDecision};
use super::pools;
use crate::allocation::work::{Queues, Subject};
use crate::ledger::Ledger;

/// A pool is reconciled again when its status is due to change, for example when a reservation expires. The wait is at most this long.
const LONGEST_WAIT: Duration = Duration::from_hours(24);

/// The reconciler of either node-port-range-controller or service-pool-controller, depending on `controller`.
pub(crate) struct RangeController {
    pub(crate) controller: Controller,
    pub(crate) patcher: Patcher,
    pub(crate) ledger: Ledger,
    pub(crate) queues: Queues,
}

impl Reconciler for RangeController {
    fn enqueue_all(&self) {
        self.enqueue_each(Event::Start);
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        match Subject::of(attempt) {
            Subject::Everything(event) => {
                self.enqueue_each(event);
                Ok(None)
            }
            Subject::One(pool) if self.controller == Controller::Pools => {
                self.reconcile_pool(attempt, pool.name()).await
            }
            Subject::One(range) => self.reconcile_range(attempt, range.name()).await,
        }
    }
}

impl RangeController {
    fn enqueue_each(&self, event: Event) {
        let names: Vec<String> = self.ledger.with(|cache| match self.controller {
            Controller::Pools => cache.pools().keys().cloned().collect(),
            _ => cache.port_ranges().keys().cloned().collect(),
        });
        for name in names {
            self.queues.enqueue(
                Key::new(self.controller, &Text::default(), &name.into()),
                Urgency::Now,
                event,
            );
        }
    }

    /// Updates the status of a pool. Returns the time until the status may change by itself, for example because a reservation expires.
    async fn reconcile_pool(&self, attempt: &Attempt, name: &str) -> Outcome {
        let now = Timestamp::now();
        let planned = self.ledger.with(|cache| {
            cache.count_users();
            cache.index_violations(now.as_second());
            let pool = cache.pools().get(name)?;
            let expiry = pools::next_change(cache, name, now.as_second());
            Some((pools::decide(cache, pool, now), pool.clone(), expiry))
        });
        let Some((decision, pool, expiry)) = planned else { return Ok(None) };
        self.apply(attempt, ObjectKind::Pools, &pool, decision).await?;
        Ok(expiry.map(|until| Duration::from_secs(until.abs_diff(now.as_second())).min(LONGEST_WAIT)))
    }

    async fn reconcile_range(&self, attempt: &Attempt, name: &str) -> Outcome {
        let now = Timestamp::now();
        let planned = self.ledger.with(|cache| {
            cache.index_violations(now.as_second());
            let range = cache.port_ranges().get(name)?;
            Some((plan::decide(cache, range, now), range.clone()))
        });
        if let Some((decision, range)) = planned {
            self.apply(attempt, ObjectKind::NodePortRanges, &range, decision).await?;
        }
        Ok(None)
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
