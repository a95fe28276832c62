//! The reconciler of the Endpoints controller.

use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use service_client::api::{RequestError, RequestResult, Verb};
use service_client::objects::{MetaWire, ObjectKind};
use service_client::watch::cache::ObjectName;
use service_controller::controller::{ControllerId, Key};
use service_controller::reconcile::{Attempt, Error, Outcome, Reconciler, WorkItem, WriteTarget};

use crate::cache::endpoints::EndpointsObject;
use crate::context::state::State;
use crate::context::{Context, requires_read};
use crate::endpoints::plan::{self, Desired};
use crate::endpoints::triggers::end_requests;
use crate::objects;
use crate::requests::endpoints as requests;

/// If a Service has at most this many pods, every change is written immediately.
const MAX_PODS_WITHOUT_DELAY: u32 = 100;
/// Each plan rebuilds the Endpoints object from all pods, so the next reconcile of a larger Service is delayed by this much per pod.
const DELAY_PER_POD: Duration = Duration::from_micros(200);
const MAX_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct EndpointsController(pub(crate) Arc<Context>);

/// A write of an Endpoints object.
#[expect(clippy::large_enum_variant, reason = "each reconcile has only one value of this type")]
enum PlannedWrite {
    /// Creates the object, or updates `old`. `new` has the metadata, and `desired` the addresses.
    Put { old: Option<EndpointsObject>, new: EndpointsObject, desired: Desired },
    /// Deletes the object of a deleted Service, unless another client has written the object since the plan.
    Delete(EndpointsObject),
}

impl PlannedWrite {
    fn changes_traffic(&self) -> bool {
        !matches!(self, Self::Put { old: Some(old), new, .. } if old.digest == new.digest)
    }
}

impl Reconciler for EndpointsController {
    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>> {
        self.start()
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let Self(context) = self;
        let refreshed = self.refresh(attempt).await;
        let needs_check = needs_orphan_check(&mut context.state.lock(), attempt.key());
        refreshed?;
        if needs_check {
            self.confirm_orphan(attempt).await?;
        }
        context.require_usable_caches(attempt)?;
        if let Some(planned) = self.plan(attempt) {
            if let Some(delay) = context.delay_of_repair(attempt, || planned.changes_traffic()).await {
                return Ok(Some(delay));
            }
            self.write(attempt, &planned).await?;
        }
        context.state.lock().synced(attempt.key());
        Ok(None)
    }
}

impl EndpointsController {
    /// Returns every Service, and every Endpoints object without a Service. As in upstream, an object that has no Service at start-up is
    /// treated as a leftover.
    pub(crate) fn start(&self) -> Vec<WorkItem> {
        let state = &mut *self.0.state.lock();
        state.shadows_endpoints = self.0.api.is_shadow();
        let work = state.start(ControllerId::Endpoints, |namespace| {
            let objects = namespace.endpoints.iter().filter(|(_, object)| !object.is_lock());
            namespace.services.keys().chain(objects.map(|(name, _)| name)).collect()
        });
        for (key, memory) in
            state.memories.iter_mut().filter(|(key, _)| key.controller == ControllerId::Endpoints)
        {
            memory.is_orphaned = state.index.service(&key.namespace, &key.name).is_none();
            memory.needs_orphan_check = memory.is_orphaned && !state.relists.is_empty();
        }
        work
    }

    /// Reads the object again if a failed write or a relist has left its state in doubt.
    async fn refresh(&self, attempt: &Attempt) -> RequestResult<()> {
        let key = attempt.key();
        let Some(cached) =
            self.0.update(|state| state.memory(key).endpoints.begin_read().then(|| state.endpoints(key)))
        else {
            return Ok(());
        };
        let found = self.0.read_endpoints(attempt).await;
        self.0.update(|state| {
            let overlay = &mut state.memory(key).endpoints;
            match (&found, &cached) {
                (Ok(Some(found)), _) => overlay.stored(&key.name, found.clone()),
                (Ok(None), Some(cached)) => overlay.deleted(&key.name, cached),
                (Ok(None), None) => {}
                (Err(_), _) => overlay.invalidate(),
            }
            end_requests(state, key);
        });
        found.map(drop)
    }

    /// Checks with the API server that the Service of an apparently orphaned Endpoints object is really gone.
    ///
    /// The cache of Endpoints can be ahead of the cache of Services. If the Service exists but is not cached yet, the reconcile is
    /// postponed.
    async fn confirm_orphan(&self, attempt: &Attempt) -> Result<(), Error> {
        let (Self(context), key) = (self, attempt.key());
        let is_missing = context.state.lock().index.service(&key.namespace, &key.name).is_none();
        let version = || context.state.lock().endpoints(key).map(|object| object.version);
        let checked = version();
        let would_delete = is_missing && checked.is_some();
        // A version that arrives during the check may belong to a Service that was created after it.
        if would_delete
            && (!context.list::<IgnoredAny>(attempt, ObjectKind::Services).await?.is_empty()
                || version() != checked)
        {
            return Err(Error::Postponed);
        }
        // If the deletion fails, the Service may be created again before the retry.
        context.state.lock().memory(key).needs_orphan_check = would_delete;
        Ok(())
    }

    fn plan(&self, attempt: &Attempt) -> Option<PlannedWrite> {
        let key @ Key { namespace, name, .. } = attempt.key();
        let state = &mut *self.0.state.lock();
        let old = state.endpoints(key);
        let State { index, memories, .. } = state;
        let state = memories.entry(key.clone()).or_default();
        // This reconcile was requested before any edit, or after a later change.
        state.is_edited = false;
        if let Some(uid) = state.conflicting_orphan.take() {
            state.is_orphaned &= old.as_ref().is_some_and(|old| old.uid == uid);
        }
        let Some(service) = index.service(namespace, name) else {
            state.is_orphaned &=
                old.is_some() && !index.is_undecodable(ObjectKind::Services, namespace, name);
            return old.filter(|_| state.is_orphaned).map(PlannedWrite::Delete);
        };
        if !service.selects_pods() {
            state.begin_plan_without_pods();
            let leftover = old.filter(|old| state.is_leftover(old));
            if leftover.is_none() {
                // The object now belongs to the user, even if it still has our label.
                (state.is_orphaned, state.planned) = (false, None);
            }
            return leftover.map(PlannedWrite::Delete);
        }
        state.is_orphaned = false;
        let pods = &index.namespace(namespace)?.pods;
        attempt.hold_back(reconcile_delay(index.pods_of(namespace, name)));
        state.begin_plan(service, pods);
        let desired = plan::of_service(index, service);
        // `plan::after` returns the updated object, or `None` if no write is needed.
        let Some(new) = plan::after(old.as_ref(), &desired, state.trigger_time) else {
            state.planned = old.map(|old| (old.uid, old.digest));
            return None;
        };
        Some(PlannedWrite::Put { old, new, desired })
    }

    /// Sends a write, and records the response in the overlay. The overlay remembers our own writes until the watch delivers them.
    async fn write(&self, attempt: &Attempt, planned: &PlannedWrite) -> RequestResult<()> {
        let key @ Key { namespace, name, .. } = attempt.key();
        let (verb, old, (ready, not_ready)) = match planned {
            PlannedWrite::Put { old: None, desired, .. } => (Verb::Create, None, desired.addresses()),
            PlannedWrite::Put { old: Some(old), desired, .. } => {
                (Verb::Update, Some(old), desired.addresses())
            }
            PlannedWrite::Delete(old) => (Verb::Delete, Some(old), (0, 0)),
        };
        let encode = |content_type| match planned {
            PlannedWrite::Put { new, desired, .. } => requests::put(
                content_type,
                namespace,
                name,
                old,
                &new.labels,
                &new.annotations,
                &desired.subsets,
            ),
            PlannedWrite::Delete(old) => requests::delete(namespace, name, old),
        };
        attempt.wrote_addresses(ready, not_ready);
        self.0.state.lock().memory(key).endpoints.begin();
        let target = WriteTarget::new(verb, ObjectKind::Endpoints, name, old.map(|old| old.version));
        let response = attempt.write(target, self.0.api.store(&encode), |stored, written| {
            written.after = (verb != Verb::Delete).then(|| objects::version(stored));
        });
        let response = response.await;

        self.0.update(|state| {
            let result = record_response(state, key, planned, response);
            end_requests(state, key);
            if let (Err(error), Some(service)) = (&result, state.index.service(namespace, name)) {
                let (reason, message) = failure_event(verb, key, error);
                attempt.emit_on_failure(service.warning(reason, message));
            }
            result
        })
    }
}

/// Whether this attempt must ask the API server before it deletes an orphaned Endpoints object.
///
/// The first attempt does not ask if the object is older than the deletion that the watch delivered, because such an object cannot belong to
/// a successor. Asking would delay the deletion by a round trip, in which a user who recreates the Service would still find the old object.
/// The two versions are comparable only if both kinds are in one etcd. Otherwise this may delete without asking, as upstream always does.
fn needs_orphan_check(state: &mut State, key: &Key) -> bool {
    let memory = state.memory(key);
    let deleted_at = memory.service_deleted_at.take();
    memory.needs_orphan_check && {
        let is_older = state.endpoints(key).is_some_and(|object| Some(object.version) < deleted_at);
        !(is_older && state.relists.is_empty())
    }
}

/// The reason and the message of the Event about a failed write. Both are the same as in upstream's controller.
fn failure_event(
    verb: Verb,
    Key { namespace, name, .. }: &Key,
    error: &RequestError,
) -> (&'static str, String) {
    if verb == Verb::Create {
        (
            "FailedToCreateEndpoint",
            format!("Failed to create endpoint for service {namespace}/{name}: {error}"),
        )
    } else {
        ("FailedToUpdateEndpoint", format!("Failed to update endpoint {namespace}/{name}: {error}"))
    }
}

fn record_response(
    state: &mut State,
    key: &Key,
    planned: &PlannedWrite,
    response: RequestResult<MetaWire>,
) -> RequestResult<()> {
    match (planned, response) {
        (PlannedWrite::Put { new, .. }, Ok(metadata)) => {
            // The metadata comes from the response, because admission may have added to it.
            let stored = EndpointsObject::read_metadata(&metadata, &mut state.index.shared);
            let state = state.memory(key);
            (state.last_written, state.planned) = (stored.version, Some((stored.uid.clone(), new.digest)));
            state.uncertain_writes.clear();
            state
                .endpoints
                .stored(&key.name, EndpointsObject { digest: new.digest, ready: new.ready, ..stored });
        }
        (PlannedWrite::Put { .. }, Err(RequestError::NamespaceTerminating)) => {}
        (PlannedWrite::Delete(old), Err(error @ RequestError::Conflict(_))) => {
            let state = state.memory(key);
            state.conflicting_orphan = Some(old.uid.clone());
            state.endpoints.invalidate();
            return Err(error);
        }
        (PlannedWrite::Delete(old), Ok(_) | Err(RequestError::NotFound(_))) => {
            let state = state.memory(key);
            state.endpoints.deleted(&key.name, old);
            state.is_orphaned = false;
        }
        (_, Err(error)) => {
            if let PlannedWrite::Put { new, .. } = planned
                && error.is_uncertain()
            {
                state.memory(key).uncertain_writes.insert(new.digest);
            }
            if requires_read(&error, matches!(planned, PlannedWrite::Put { old: Some(_), .. })) {
                state.memory(key).endpoints.invalidate();
            }
            return Err(error);
        }
    }
    Ok(())
}

fn reconcile_delay(pods: u32) -> Duration {
    if pods > MAX_PODS_WITHOUT_DELAY { (DELAY_PER_POD * pods).min(MAX_DELAY) } else { Duration::ZERO }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case(Verb::Create, "FailedToCreateEndpoint", "Failed to create endpoint for service shop/web")]
    #[case(Verb::Update, "FailedToUpdateEndpoint", "Failed to update endpoint shop/web")]
    fn the_event_of_a_failed_write_depends_on_its_verb(
        #[case] verb: Verb,
        #[case] reason: &str,
        #[case] message: &str,
    ) {
        let key = Key::new(ControllerId::Endpoints, &"shop".into(), &"web".into());
        let error = RequestError::Rejected { code: 403, message: "denied".to_owned() };
        assert_eq!(failure_event(verb, &key, &error), (reason, format!("{message}: {error}")));
    }

    #[test]
    fn only_large_services_delay_their_next_reconcile() {
        assert_eq!(
            [100, 500, 1_000_000].map(reconcile_delay),
            [Duration::ZERO, Duration::from_millis(100), MAX_DELAY]
        );
    }
}
