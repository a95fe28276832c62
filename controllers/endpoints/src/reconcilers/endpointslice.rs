//! The reconciler of the EndpointSlice controller. It reads the cache, calls the pure planner and sends the planned writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use service_client::objects::ObjectKind;
use service_client::text::Text;
use service_controllers_runtime::cache::{Seconds, Service, Slice, SliceManager};
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::index::{Index, Namespace};
use service_controllers_runtime::reconcile::{Attempt, Error, Outcome, Reconciler};
use service_controllers_runtime::report::events::ObjectEvent;
use service_controllers_runtime::report::format::FOUND_CHANGES;
use service_controllers_runtime::report::metrics::Planned;
use service_controllers_runtime::report::trigger::Event;

use crate::context::Context;
use crate::endpointslice::authors::SliceAuthors;
use crate::endpointslice::explain::explain;
use crate::endpointslice::inputs::{Inputs, Scope};
use crate::endpointslice::plan::{self, SlicePlan};
use crate::kept;
use crate::mirroring;
use crate::requests::slices::SliceWrite;
use crate::silent;
use crate::slices::changes_traffic;
use crate::state::State;
use crate::verdict::EndpointRules;

/// The log target that `--vmodule` selects for this controller.
const TARGET: &str = Controller::Slices.names().target;

pub(crate) struct SliceController(pub(crate) Arc<Context>);

/// The writes of one reconcile.
#[derive(Default)]
struct PlannedWrites {
    writes: Vec<SliceWrite>,
    /// The numbers of changed endpoints, for the metrics.
    counts: Planned,
    trigger_time: Option<Seconds>,
    is_from_pods: bool,
    lost_selector: Option<LostSelector>,
}

/// A Service whose selector was removed. `mirror` has the slices that mirrored its Endpoints object when the plan was made.
struct LostSelector {
    service: Arc<Service>,
    mirror: Vec<Arc<Slice>>,
}

impl Reconciler for SliceController {
    fn enqueue_all(&self) {
        self.0.update(|state| {
            state.start(Controller::Slices, |namespace| namespace.services.keys().collect());
            state.log().start(Controller::Slices, self.0.api.is_shadow());
        });
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let Self(context) = self;
        // 1. Make sure that the cache can be trusted. After a failed write or a change of leader, it may be stale.
        context.refresh_slices(attempt).await?;
        context.require_usable_caches(attempt)?;

        // 2. Plan the writes.
        let mut plan = self.plan(attempt);
        if plan.lost_selector.is_some() {
            self.spare_edited_slices(attempt, &mut plan).await?;
        }

        // 3. Back off if another client keeps undoing the writes.
        if !plan.writes.is_empty()
            && let Some(delay) = context.delay_of_repair(attempt, || changes_traffic(&plan.writes)).await
        {
            return Ok(Some(delay));
        }

        // 4. Send the writes. If a write fails, the runtime retries the whole reconcile.
        let is_from_pods = plan.is_from_pods;
        let result = self.apply(attempt, plan).await;
        context.state.lock().key_state(attempt.key()).has_attempted_pods = is_from_pods;
        result?;
        context.state.lock().synced(attempt.key());
        Ok(None)
    }
}

impl SliceController {
    /// Plans from the cache, and emits the Events that follow from the plan. It sends no request.
    fn plan(&self, attempt: &Attempt) -> PlannedWrites {
        let key = attempt.key();
        let state = &mut *self.0.state.lock();
        let slices = state.slices(key);
        if let Some(changes) = state.log().unlogged_changes(attempt, &slices) {
            changes.log(key, Some(attempt.id()), FOUND_CHANGES);
        }
        let State { index, keys, nodes_are_stale, .. } = state;
        if *nodes_are_stale {
            index.assume_nodes_of_pods(&key.namespace, &key.name);
        }
        let (Some(namespace), Some(service)) =
            (index.namespace(&key.namespace), index.service(&key.namespace, &key.name))
        else {
            // The garbage collector deletes the slices of a deleted Service.
            return PlannedWrites::default();
        };
        let service_state = keys.entry(key.clone()).or_default();
        if !service.selects_pods() {
            service_state.begin_plan_without_pods();
            service_state.depends_on_all_pods = false;
            return PlannedWrites::without_selector(
                index,
                service,
                &slices,
                namespace.slices_of(SliceManager::Mirrors, &key.name),
            );
        }

        let rules = EndpointRules::new(index, service);
        kept::warn(attempt, index, &rules);
        silent::warn_of_traffic(attempt, index, &rules);
        if self.0.api.is_shadow() {
            silent::warn_of_assumption(attempt, &rules);
        }
        if std::mem::replace(&mut service_state.depends_on_all_pods, rules.depends_on_all_pods())
            || rules.depends_on_all_pods()
        {
            service_state.plan_all_pods();
        }

        let changed_pods = service_state.begin_plan(service, &namespace.pods);
        let live: Vec<Arc<Slice>> = slices.iter().filter(|slice| !slice.deleting).cloned().collect();
        let inputs = Inputs {
            service,
            rules: &rules,
            slices: &live,
            nodes: &index.nodes,
            topology: &index.topology_for(&rules),
            max_per_slice: self.0.max_per_slice,
            trigger: service_state.trigger_time,
        };

        // The cache's index gives the position of each pod's slice in the cached list. An incremental plan therefore works only if the
        // planned slices are exactly the cached slices.
        let cache_has_our_writes = service_state.slices.is_empty();
        let slices_match_cache = cache_has_our_writes && live.len() == slices.len();
        let plan = changed_pods
            .as_ref()
            .filter(|_| slices_match_cache)
            .and_then(|changed| incremental_plan(&inputs, namespace, changed))
            .unwrap_or_else(|| full_plan(&inputs, namespace));

        if !std::mem::replace(&mut service_state.has_synced_hints, true) {
            service_state.synced_hints.clone_from(&plan.hinted);
        }

        let events = service_state.slice_events.for_plan(
            service,
            &namespace.pods,
            index,
            &plan,
            changed_pods.as_ref(),
            &mut attempt.warnings(),
        );
        for event in events {
            attempt.emit(event);
        }
        log_pods_left_out(index, service);
        PlannedWrites {
            trigger_time: inputs.trigger,
            is_from_pods: true,
            ..PlannedWrites::new(plan, service)
        }
    }

    /// Drops the writes of the slices in which a user may have written an address. The cache has no managed fields, so they are read from
    /// the API server.
    async fn spare_edited_slices(&self, attempt: &Attempt, plan: &mut PlannedWrites) -> Result<(), Error> {
        let stored: Vec<SliceAuthors> = self.0.list(attempt, ObjectKind::Slices).await?;
        let stored: BTreeMap<_, _> =
            stored.iter().map(|slice| (slice.metadata.name.as_str(), slice)).collect();
        for write in std::mem::take(&mut plan.writes) {
            let (Some(old), new) = write.before_and_after() else { continue };
            let stored = stored
                .get(&*old.name)
                .filter(|slice| slice.metadata.resource_version.parse() == Ok(old.version));
            if stored.ok_or(Error::Postponed)?.are_controllers() == Some(true) {
                plan.writes.push(write);
            } else {
                plan.counts.removed -= old.endpoints.len() - new.map_or(0, |new| new.endpoints.len());
            }
        }
        plan.lost_selector.take_if(|_| plan.writes.is_empty());
        Ok(())
    }

    async fn apply(&self, attempt: &Attempt, plan: PlannedWrites) -> Result<(), Error> {
        let Self(context) = self;
        let selector_removed = match &plan.lost_selector {
            Some(lost) if !context.api.is_shadow() => {
                if !self.require_mirror(attempt, lost).await? {
                    return Ok(());
                }
                Some(lost.event())
            }
            _ => None,
        };
        context.write_slices(attempt, plan.writes, &plan.counts, context.max_per_slice).await?;
        if let Some(event) = selector_removed {
            attempt.emit(event);
        }
        observe_latency(attempt, &plan.counts, plan.trigger_time);
        Ok(())
    }

    /// Postpones the reconcile until `lost.mirror` matches the Service's Endpoints object. Returns false if that object is no longer
    /// mirrored, so that the mirror is about to be deleted and replaces nothing.
    ///
    /// The Endpoints object is read from the API server, because the mirroring controller may run in another process.
    async fn require_mirror(&self, attempt: &Attempt, lost: &LostSelector) -> Result<bool, Error> {
        let LostSelector { service, mirror } = lost;
        let Some(endpoints) = self.0.read_endpoints(attempt).await?.filter(mirroring::plan::is_mirrored)
        else {
            return Ok(false);
        };
        let subsets = endpoints.subsets.as_deref().map_or(&[][..], Vec::as_slice);
        let pending =
            mirroring::plan::plan(&service.name, &endpoints, subsets, mirror, self.0.max_per_subset);
        if changes_traffic(&pending.writes) { Err(Error::Postponed) } else { Ok(true) }
    }
}

impl LostSelector {
    fn event(&self) -> ObjectEvent {
        let message = "The selector was removed, so the addresses that are mirrored from the Endpoints object have replaced the \
                       pods that it does not list";
        ObjectEvent {
            warning: false,
            ..ObjectEvent::on(&self.service, "SelectorRemoved", message.to_owned())
        }
    }
}

impl PlannedWrites {
    fn new(plan: SlicePlan, service: &Service) -> Self {
        let SlicePlan { writes, added, removed, changed: updated, .. } = plan;
        let counts = Planned { added, updated, removed, hinting: service.hinting(), ..Planned::default() };
        Self { writes, counts, ..Self::default() }
    }

    fn without_selector(
        index: &Index,
        service: &Arc<Service>,
        slices: &[Arc<Slice>],
        mirror: &[Arc<Slice>],
    ) -> Self {
        let plan = plan::without_selector(index, service, slices, mirror);
        let lost_selector = (!plan.writes.is_empty())
            .then(|| LostSelector { service: Arc::clone(service), mirror: mirror.to_vec() });
        Self { lost_selector, ..Self::new(plan, service) }
    }
}

/// Plans only the `changed` pods. Returns `None` if the result depends on the other pods too.
fn incremental_plan(
    inputs: &Inputs<'_>,
    namespace: &Namespace,
    changed: &BTreeSet<Text>,
) -> Option<SlicePlan> {
    if inputs.service.topology_auto || plan::has_extra_empty_slice(inputs.slices) {
        return None;
    }
    let (service, pods) = (&inputs.service.name, &namespace.pods);
    let touched = namespace.slices.get(service)?.holding(changed.iter())?;
    let changed =
        changed.iter().map(|name| (name.clone(), pods.pod_of(service, name).map(Arc::as_ref))).collect();
    plan::plan(inputs, &Scope::Pods { changed, touched })
}

fn full_plan(inputs: &Inputs<'_>, namespace: &Namespace) -> SlicePlan {
    let pods = namespace.pods.pods_of(&inputs.service.name).map(Arc::as_ref).collect();
    // Only an incremental plan can be `None`.
    plan::plan(inputs, &Scope::All(pods)).unwrap_or_default()
}

fn log_pods_left_out(index: &Index, service: &Service) {
    if tracing::enabled!(target: TARGET, tracing::Level::DEBUG) {
        for line in explain(index, &service.namespace, &service.name) {
            tracing::debug!(target: TARGET, namespace = &*service.namespace, service = &*service.name, "{line}");
        }
    }
}

/// Records the time between a change and the write of the affected endpoints.
fn observe_latency(attempt: &Attempt, planned: &Planned, trigger_time: Option<Seconds>) {
    if planned.changes() > 0 {
        let pod_changed_at = trigger_time.filter(|_| attempt.first_event().is_some_and(Event::is_of_pod));
        let seconds = pod_changed_at
            .and_then(|at| u64::try_from(jiff::Timestamp::now().as_second().checked_sub(at)?).ok());
        attempt.metrics().in_slices(attempt.since_first_event(), seconds.map(Duration::from_secs));
    }
}
