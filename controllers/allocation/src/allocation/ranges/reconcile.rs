//! The reconcilers of NodePortRanges and ServicePools.

use std::fmt::Debug;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Patch, PatchParams};
use kube::core::ClusterResourceScope;
use kube::{Api, Client};
use serde::de::DeserializeOwned;
use serde_json::json;
use service_api::crds::{NodePortRange, ServicePool};
use service_client::api::{Answer, Resource, Verb};
use service_client::status::request_error_of;
use service_client::text::{Text, Uid};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{Attempt, Outcome, Reconciler, WriteTarget};
use service_controllers_runtime::report::note::Note;
use service_controllers_runtime::report::trigger::Event;

use super::plan::{self, RangeDecision};
use super::pools;
use crate::allocation::work::{Queues, Subject};
use crate::allocation::writes::{unless_overtaken, version};
use crate::ledger::Ledger;

const API_VERSION: &str = "service-control-plane.io/v1alpha1";
/// The longest wait for a violation to expire.
const LONGEST_WAIT: Duration = Duration::from_hours(24);

/// node-port-range-controller or service-pool-controller.
pub(crate) struct RangeController {
    pub(crate) controller: Controller,
    pub(crate) client: Client,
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
        let names: Vec<String> = self.ledger.with(|known| match self.controller {
            Controller::Pools => known.pools().keys().cloned().collect(),
            _ => known.port_ranges().keys().cloned().collect(),
        });
        for name in names {
            self.queues.enqueue(
                Key::new(self.controller, &Text::default(), &name.into()),
                Urgency::Now,
                event,
            );
        }
    }

    /// Returns when a violation expires, which changes the status without any event.
    async fn reconcile_pool(&self, attempt: &Attempt, name: &str) -> Outcome {
        let now = Timestamp::now();
        let planned = self.ledger.with(|known| {
            known.count_users();
            known.index_violations(now.as_second());
            let pool = known.pools().get(name)?;
            let expiry = known.violations().filter_map(|(_, violation)| violation.until).min();
            Some((pools::decide(known, pool, now), pool.metadata.clone(), expiry))
        });
        let Some((decision, metadata, expiry)) = planned else { return Ok(None) };
        self.apply::<ServicePool>(attempt, ("ServicePool", Resource::Pools), metadata, decision).await?;
        Ok(expiry.map(|until| Duration::from_secs(until.abs_diff(now.as_second())).min(LONGEST_WAIT)))
    }

    async fn reconcile_range(&self, attempt: &Attempt, name: &str) -> Outcome {
        let now = Timestamp::now();
        let planned = self.ledger.with(|known| {
            known.index_violations(now.as_second());
            let range = known.port_ranges().get(name)?;
            Some((plan::decide(known, range, now), range.metadata.clone()))
        });
        if let Some((decision, metadata)) = planned {
            self.apply::<NodePortRange>(
                attempt,
                ("NodePortRange", Resource::NodePortRanges),
                metadata,
                decision,
            )
            .await?;
        }
        Ok(None)
    }

    /// Patches the object and then its status, and emits the Event.
    async fn apply<K>(
        &self,
        attempt: &Attempt,
        (kind, resource): (&'static str, Resource),
        mut metadata: ObjectMeta,
        decision: RangeDecision,
    ) -> Answer<()>
    where
        K: kube::Resource<Scope = ClusterResourceScope, DynamicType = ()> + Clone + DeserializeOwned + Debug,
    {
        let (api, name, params) =
            (Api::<K>::all(self.client.clone()), &attempt.key().name, PatchParams::default());
        attempt.decided(|| decision.words.join("; "));
        for (patch, is_status) in [(decision.object, false), (decision.status, true)] {
            let Some(mut patch) = patch else { continue };
            patch["metadata"]["uid"] = json!(metadata.uid);
            patch["metadata"]["resourceVersion"] = json!(metadata.resource_version);
            let request = async {
                let patch = Patch::Merge(&patch);
                let stored = if is_status {
                    api.patch_status(name, &params, &patch).await
                } else {
                    api.patch(name, &params, &patch).await
                };
                stored.map(|stored| stored.meta().clone()).map_err(|error| request_error_of(&error))
            };
            let target = WriteTarget::new(Verb::Merge, resource, name, version(&metadata));
            let response =
                attempt.write(target, request, |stored, written| written.after = version(stored)).await;
            let Some(stored) = unless_overtaken(response)? else { return Ok(()) };
            metadata.resource_version = stored.resource_version;
        }
        if let Some((reason, message)) = decision.event {
            attempt.emit(Note {
                kind,
                api_version: API_VERSION,
                namespace: Text::default(),
                name: name.clone(),
                uid: Uid::from(metadata.uid.as_deref().unwrap_or_default()),
                warning: true,
                reason,
                message,
                controller: self.controller,
            });
        }
        Ok(())
    }
}
