//! Starts the watches of load-balancer-controller, and reconciles Services and pools.
//!
//! A *native* pool is a LoadBalancerPool, as opposed to MetalLB's IPAddressPool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;
use service_allocators::load_balancer::{Labels, PoolKind, is_load_balancer};
use service_allocators::pools::Level;
use service_client::objects::{ObjectKind, Watched};
use service_client::watch::cache::ObjectName;
use service_client::watch::stream::Selectors;
use service_controller::controller::ControllerId;
use service_controller::reconcile::{Attempt, Outcome, Patcher, Queues, Reconciler, WorkItem};
use service_controller::report::events::ObjectEvent;
use service_controller::report::trigger::Event;
use service_controller::startup::Runtime;

use super::caches::Caches;
use super::metrics::LoadBalancerMetrics;
use super::plan::service::Decision;
use super::plan::{announcers, pool, service};
use super::state::State;
use super::triggers;
use crate::DesiredCondition;

const CONCURRENCY: usize = 8;
/// The shortest time between two writes of a pool's status.
const POOL_INTERVAL: Duration = Duration::from_secs(1);
/// If another controller keeps overwriting the status of a Service, we wait at least this long between our own writes.
const CONTESTED_INTERVAL: Duration = Duration::from_secs(10);

/// How load-balancer-controller runs.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The `spec.loadBalancerClass` that it serves. `None` serves the Services without a class.
    pub class: Option<String>,
    /// The namespace of MetalLB's IPAddressPools. `None` ignores them.
    pub metallb_namespace: Option<String>,
    /// Its metrics.
    pub metrics: LoadBalancerMetrics,
}

/// Adds the controller and its watches to `runtime`.
pub fn add_to(runtime: &mut Runtime, settings: Settings) {
    let service_queue = runtime.add_queue(ControllerId::LoadBalancer, CONCURRENCY, Duration::ZERO);
    let pool_queue = runtime.add_queue(ControllerId::LoadBalancerPool, CONCURRENCY, Duration::ZERO);
    let state = Arc::new(Mutex::new(State {
        class: settings.class,
        metrics: settings.metrics,
        caches: Caches::default(),
    }));
    runtime.follow_kind(Selectors::default(), &state, State::service_event);
    runtime.follow_kind(Selectors::default(), &state, State::namespace_event);
    runtime.follow_kind(Selectors::default(), &state, State::node_event);
    let announcer_pods = Selectors { labels: Some(announcers::POD_LABEL.to_owned()), fields: None };
    runtime.follow_kind(announcer_pods, &state, State::announcer_event);
    runtime.follow_kind(Selectors::default(), &state, State::cidr_event);
    runtime.follow_kind(Selectors::default(), &state, State::native_pool_event);
    if let Some(namespace) = settings.metallb_namespace {
        let selectors = Selectors { fields: Some(format!("metadata.namespace={namespace}")), labels: None };
        runtime.follow_kind(selectors, &state, State::metallb_pool_event);
    }
    let services =
        ServiceReconciler { state: Arc::clone(&state), patcher: runtime.patcher(), queues: runtime.queues() };
    runtime.add_controller(service_queue, Arc::new(services));
    runtime.add_controller(
        pool_queue,
        Arc::new(PoolReconciler { state, patcher: runtime.patcher(), levels: Mutex::default() }),
    );
}

struct ServiceReconciler {
    state: Arc<Mutex<State>>,
    patcher: Patcher,
    queues: Queues,
}

impl Reconciler for ServiceReconciler {
    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>> {
        triggers::all_services(&self.state.lock().caches, Event::Start)
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let (name, now) = (attempt.object(), Timestamp::now());
        let Some((service, decision)) = self.decide(name, now) else { return Ok(None) };
        if let Some(patch) = decision.patch {
            attempt.decided(|| {
                decision
                    .event
                    .as_ref()
                    .map_or("update the condition and annotations", |(_, message)| message)
                    .to_owned()
            });
            if decision.is_contested {
                attempt.hold_back(CONTESTED_INTERVAL);
            }
            if !self
                .patcher
                .merge(attempt, (ObjectKind::Services, service.as_ref()), Some("status"), patch)
                .await?
            {
                attempt.keep_warnings();
                return Ok(None);
            }
        }
        if let Some((reason, message)) = decision.event.filter(|_| decision.warnings.is_empty()) {
            attempt.emit(ObjectEvent::normal(service.as_ref(), reason, message));
        }
        for (reason, message) in decision.warnings {
            attempt.warn(ObjectEvent::warning(service.as_ref(), reason, message.clone()), message);
        }
        Ok(decision.recheck_at.map(|at| Duration::from_secs((at - now.as_second()).max(1).unsigned_abs())))
    }
}

impl ServiceReconciler {
    /// Decides the patch of a Service, and marks the chosen addresses as taken before another reconcile can choose them.
    fn decide(&self, name: &ObjectName, now: Timestamp) -> Option<(Arc<Service>, Decision)> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        // This call brings the allocator up to date for `current_allocator` below.
        state.caches.allocator(now.as_second());
        let caches = &state.caches;
        let (service, manager) = caches.services.get(name).cloned()?;
        if !is_load_balancer(&service) {
            return Some((Arc::clone(&service), service::clean_up(&service)));
        }
        let ownership =
            caches.ownership.get(name).filter(|_| service.metadata.deletion_timestamp.is_none())?;
        if caches.outage.as_ref().is_some_and(|written| !written.contains(name))
            && let Some(decision) = announcers::withdraw(&service, now)
        {
            return Some((service, decision));
        }
        let (unlabelled, namespace) = (Labels::new(), ObjectName::new("", name.namespace.clone()));
        let labels = caches.namespaces.get(&namespace).unwrap_or(&unlabelled);
        let decision = service::decide(
            caches.current_allocator(),
            (&service, manager.as_deref()),
            ownership,
            labels,
            now,
        );
        if decision.is_waiting {
            state.caches.waiting.insert(name.clone());
        } else {
            state.caches.waiting.remove(name);
        }
        if let Some((ownership, addresses)) =
            state.caches.ownership.get_mut(name).zip(decision.addresses.clone())
            && ownership.claim(addresses, decision.patch.is_some())
        {
            let work = state.update_allocator(name);
            drop(guard);
            self.queues.enqueue(work);
        }
        Some((service, decision))
    }
}

struct PoolReconciler {
    state: Arc<Mutex<State>>,
    patcher: Patcher,
    /// The last level of usage of each pool.
    levels: Mutex<BTreeMap<ObjectName, Level>>,
}

impl Reconciler for PoolReconciler {
    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>> {
        triggers::all_pools(&self.state.lock().caches, Event::Start)
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let (name, now) = (attempt.object(), Timestamp::now());
        let kind =
            if name.namespace.is_empty() { PoolKind::LoadBalancerPool } else { PoolKind::IPAddressPool };
        let (native_pool, metallb, usage, conditions) = {
            let State { caches, metrics, .. } = &mut *self.state.lock();
            let usage = caches.allocator(now.as_second()).usage(kind, &name.name, now.as_second());
            metrics.set_pool(kind, &name.name, usage.as_ref());
            let Some(usage) = usage else {
                self.levels.lock().remove(name);
                return Ok(None);
            };
            let (native_pool, metallb) =
                (caches.native_pools.get(name).cloned(), caches.metallb_pools.get(name).cloned());
            let stored = native_pool.as_ref().map_or_default(pool::stored_level);
            let level = *self.levels.lock().entry(name.clone()).or_insert(stored);
            let conditions = pool::conditions(
                &name.name,
                &usage,
                level,
                caches.services.values().map(|(service, _)| &**service),
            );
            (native_pool, metallb, usage, conditions)
        };
        // The first two conditions are `Ready` and `Filling` (how full the pool is).
        let events = self.new_events(attempt, &usage, &conditions[1]);
        attempt.decided(|| format!("{}, {}", conditions[0].summary(), conditions[1].message));
        attempt.hold_back(POOL_INTERVAL);
        let expiries = native_pool
            .iter()
            .flat_map(|pool| &pool.spec.reservations)
            .filter_map(|entry| entry.until.as_ref());
        let next_expiry =
            expiries.map(|until| until.0.as_second()).filter(|until| *until > now.as_second()).min();
        if let Some(object) = native_pool {
            self.apply(
                attempt,
                &object,
                events,
                pool::load_balancer_pool_patch(&object, &usage, conditions, now),
            )
            .await?;
        } else if let Some(object) = metallb {
            self.apply(attempt, &object, events, pool::metallb_pool_patch(&object, &usage)).await?;
        }
        let releases = usage.families.values().filter_map(|(values, _)| values.withheld.first_available);
        let next = releases.chain(next_expiry).min();
        Ok(next.map(|at| Duration::from_secs((at - now.as_second()).max(1).unsigned_abs())))
    }
}

impl PoolReconciler {
    /// The Events for new faults, and for a rise in the level of usage.
    fn new_events(
        &self,
        attempt: &Attempt,
        usage: &service_allocators::load_balancer::Usage,
        filling: &DesiredCondition,
    ) -> Vec<(&'static str, String)> {
        let level = crate::usage_level_of_reason(&filling.reason);
        let before = self.levels.lock().insert(attempt.object().clone(), level).unwrap_or_default();
        let mut new_faults: Vec<_> =
            usage.faults.iter().filter(|fault| attempt.warnings().state(&fault.message)).collect();
        new_faults.truncate(5);
        let usage_event = (level > before).then(|| (level.reason(), filling.message.clone()));
        new_faults.iter().map(|fault| (fault.reason, fault.message.clone())).chain(usage_event).collect()
    }

    async fn apply<K: Watched + kube::Resource<DynamicType = ()>>(
        &self,
        attempt: &Attempt,
        object: &K,
        events: Vec<(&'static str, String)>,
        patch: Option<serde_json::Value>,
    ) -> Outcome {
        for (reason, message) in events {
            attempt.emit(ObjectEvent::warning(object, reason, message));
        }
        if let Some(patch) = patch {
            self.patcher.merge(attempt, (K::KIND, object), Some("status"), patch).await?;
        }
        Ok(None)
    }
}
