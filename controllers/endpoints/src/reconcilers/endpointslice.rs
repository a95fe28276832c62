//! The reconciler of the EndpointSlice controller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use service_client::text::Text;
use service_controllers_runtime::cache::{Seconds, Service, Slice, SliceKeeper};
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::index::{Index, Namespace};
use service_controllers_runtime::reconcile::{Attempt, Error, Outcome, Reconciler};
use service_controllers_runtime::report::metrics::Planned;
use service_controllers_runtime::report::note::Note;
use service_controllers_runtime::report::trigger::Event;

use crate::context::Context;
use crate::endpointslice::explain::explain;
use crate::endpointslice::inputs::{Inputs, Scope};
use crate::endpointslice::plan::repack::repack;
use crate::endpointslice::plan::{self, SlicePlan};
use crate::mirroring;
use crate::requests::slices::SliceWrite;
use crate::slices::changes_traffic;
use crate::stale_nodes::assume_all_exist;
use crate::state::State;

/// Slices that could be fewer are merged when their Service has had no write for this long.
pub(crate) const REPACK_AFTER: Duration = Duration::from_mins(1);
/// The pause between merging one slice and the next.
const REPACK_INTERVAL: Duration = Duration::from_secs(1);
/// The log target that `--vmodule` selects for this controller.
const TARGET: &str = Controller::Slices.names().target;

pub(crate) struct SliceController(pub(crate) Arc<Context>);

/// The writes of one reconcile.
#[derive(Default)]
struct Job {
    writes: Vec<SliceWrite>,
    planned: Planned,
    trigger_time: Option<Seconds>,
    /// The Service, if the writes delete its slices because its selector was removed.
    lost_selector: Option<Arc<Service>>,
    is_repack: bool,
    /// The time until a deferred write is due.
    deferred_for: Option<Duration>,
}

impl Reconciler for SliceController {
    fn enqueue_all(&self) {
        self.0
            .update(|state| state.start(Controller::Slices, |namespace| namespace.services.keys().collect()));
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let Self(context) = self;
        context.refresh_slices(attempt).await?;
        context.require_usable_caches(attempt)?;
        let job = self.plan(attempt);
        if !job.writes.is_empty()
            && let Some(delay) = context.delay_of_repair(attempt, || changes_traffic(&job.writes)).await
        {
            return Ok(Some(delay));
        }
        let event = match &job.lost_selector {
            Some(service) if !context.api.is_shadow() => Some(self.require_mirror(attempt, service).await?),
            _ => None,
        };
        context.write_slices(attempt, job.writes, &job.planned, context.max_per_slice).await?;
        if let Some(event) = event {
            attempt.emit(event);
        }
        observe_latency(attempt, &job.planned, job.trigger_time);
        let repack_in = self.finish(attempt, job.is_repack);
        Ok(job.deferred_for.or(repack_in))
    }

    fn repeat_warnings(&self) {
        self.0.update(|state| {
            state.repeat_warnings(Controller::Slices, |key| key.slice_events.forget_warnings());
        });
    }
}

impl SliceController {
    fn plan(&self, attempt: &Attempt) -> Job {
        let (key, max_per_slice) = (attempt.key(), self.0.max_per_slice);
        let state = &mut *self.0.state.lock();
        let slices = state.slices(key);
        let State { index, keys, nodes_are_stale, .. } = state;
        let (Some(namespace), Some(service)) =
            (index.namespace(&key.namespace), index.service(&key.namespace, &key.name))
        else {
            // The garbage collector deletes the slices of a deleted Service.
            return Job::default();
        };
        let state = keys.entry(key.clone()).or_default();
        if !service.has_slices() {
            state.begin_plan_without_pods();
            let mut job = Job::new(plan::without_pods(service, &slices), service);
            job.lost_selector =
                (!service.external_name && !job.writes.is_empty()).then(|| Arc::clone(service));
            return job;
        }

        let changed = state.begin_plan(service, &namespace.pods);
        let live: Vec<Arc<Slice>> = slices.iter().filter(|slice| !slice.deleting).cloned().collect();
        let assumed =
            nodes_are_stale.then(|| assume_all_exist(namespace.pods.pods_of(&service.name), &index.nodes));
        let nodes = assumed.as_ref().unwrap_or(&index.nodes);
        let trigger = state.trigger_time;
        let inputs =
            Inputs { service, slices: &live, nodes, topology: &index.topology, max_per_slice, trigger };
        // The cache knows which slice holds each pod, but only by its position among the cached slices.
        let is_indexed = state.slices.is_empty() && live.len() == slices.len();
        let mut plan = plan_from_pods(&inputs, namespace, changed.as_ref().filter(|_| is_indexed));

        let events = &mut state.slice_events;
        let warnings = [
            events.left_out(service, &namespace.pods, &plan, changed.as_ref()),
            events.incomplete_zones(service, &namespace.pods, index),
        ];
        events
            .hints(service, &plan)
            .into_iter()
            .chain(warnings.into_iter().flatten())
            .for_each(|event| attempt.emit(event));
        log_pods_left_out(index, service);

        if !plan.writes.is_empty() {
            state.repack_at = None;
        } else if state.repack_at.is_some_and(|at| at <= attempt.started())
            && let Some(merge) = repack(service, &slices, max_per_slice)
        {
            attempt.set_trigger(Event::Packing);
            let writes = merge.fill.into_iter().chain([merge.drop]).collect();
            return Job {
                is_repack: true,
                ..Job::new(SlicePlan { writes, ..SlicePlan::default() }, service)
            };
        }
        // Only changes of pods may wait. Automatic hints are balanced across all slices, so those are written together.
        let mut deferred_for = None;
        if changed.is_some() && !service.topology_auto && !self.0.api.is_shadow() {
            deferred_for = state.deferral.defer(&mut plan, &live, attempt.started());
            state.replan_deferred(&namespace.pods);
        }
        Job { trigger_time: trigger, deferred_for, ..Job::new(plan, service) }
    }

    /// Succeeds when the mirror of the Service's Endpoints is stored, or none is expected. Returns the Event to emit.
    ///
    /// It reads from the API server, because the caches may lag and another process may do the mirroring.
    async fn require_mirror(&self, attempt: &Attempt, service: &Service) -> Result<Note, Error> {
        let endpoints = self.0.read_endpoints(attempt).await?;
        if let Some(endpoints) =
            endpoints.as_ref().filter(|endpoints| mirroring::plan::is_mirrored(endpoints))
        {
            let mirror = self.0.read_slices(attempt, SliceKeeper::Mirrors).await?;
            let subsets = endpoints.subsets.as_deref().map_or(&[][..], Vec::as_slice);
            let missing =
                mirroring::plan::plan(&service.name, endpoints, subsets, &mirror, self.0.max_per_subset);
            if missing.added > 0 && !missing.writes.is_empty() {
                return Err(Error::Postponed);
            }
        }
        let advice = match endpoints {
            Some(_) => "the Endpoints object is no longer managed and is mirrored as it is",
            None => "create EndpointSlices to provide endpoints",
        };
        let message =
            format!("The selector was removed, so the EndpointSlices for its pods were deleted; {advice}");
        Ok(Note { warning: false, ..Note::on(service, Controller::Slices, "SelectorRemoved", message) })
    }

    /// Marks the key as synced. Returns the time until its slices are merged, if they could be fewer.
    fn finish(&self, attempt: &Attempt, was_repack: bool) -> Option<Duration> {
        let (key, now) = (attempt.key(), attempt.started());
        let state = &mut *self.0.state.lock();
        state.synced(key);
        let service =
            state.index.service(&key.namespace, &key.name).filter(|service| service.has_slices())?;
        // A merge changes no endpoint, so it is not a difference.
        let can_merge =
            !self.0.api.is_shadow() && repack(service, &state.slices(key), self.0.max_per_slice).is_some();
        let repack_at = &mut state.of(key).repack_at;
        *repack_at = can_merge.then(|| {
            if was_repack { now + REPACK_INTERVAL } else { repack_at.unwrap_or(now + REPACK_AFTER) }
        });
        repack_at.map(|at| at.saturating_duration_since(now))
    }
}

impl Job {
    fn new(plan: SlicePlan, service: &Service) -> Self {
        let SlicePlan { writes, added, removed, changed: updated, .. } = plan;
        let planned = Planned { added, updated, removed, hinting: service.hinting(), ..Planned::default() };
        Self { writes, planned, ..Self::default() }
    }
}

/// Plans from the `changed` pods if that is enough, and otherwise from all pods.
fn plan_from_pods(inputs: &Inputs<'_>, namespace: &Namespace, changed: Option<&BTreeSet<Text>>) -> SlicePlan {
    let (service, pods) = (&inputs.service.name, &namespace.pods);
    let changed =
        changed.filter(|_| !inputs.service.topology_auto && !plan::has_extra_empty_slice(inputs.slices));
    let incremental = changed.and_then(|changed| {
        let touched = namespace.slices.get(service)?.holding(changed.iter())?;
        let changed =
            changed.iter().map(|name| (name.clone(), pods.pod_of(service, name).map(Arc::as_ref))).collect();
        plan::plan(inputs, &Scope::Pods { changed, touched })
    });
    incremental
        .or_else(|| plan::plan(inputs, &Scope::All(pods.pods_of(service).map(Arc::as_ref).collect())))
        .unwrap_or_default()
}

fn log_pods_left_out(index: &Index, service: &Service) {
    if tracing::enabled!(target: TARGET, tracing::Level::DEBUG) {
        for line in explain(index, &service.namespace, &service.name) {
            tracing::debug!(target: TARGET, namespace = &*service.namespace, service = &*service.name, "{line}");
        }
    }
}

/// Records how long a change of endpoints took to be stored.
fn observe_latency(attempt: &Attempt, planned: &Planned, trigger_time: Option<Seconds>) {
    if planned.changes() > 0 {
        let pod_changed_at = trigger_time.filter(|_| attempt.first_event().is_some_and(Event::is_of_pod));
        let seconds = pod_changed_at
            .and_then(|at| u64::try_from(jiff::Timestamp::now().as_second().checked_sub(at)?).ok());
        attempt.metrics().in_slices(attempt.since_first_event(), seconds.map(Duration::from_secs));
    }
}
