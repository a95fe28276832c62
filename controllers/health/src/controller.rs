//! The watches, and the reconcile of one Service: start and stop its probers, write its slices, and report.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use parking_lot::Mutex;
use serde_json::json;
use service_client::api::Resource;
use service_client::keys::SERVICE_NAME;
use service_client::objects::{Lenient, PodWire};
use service_client::text::Text;
use service_client::watch::cache::Cache;
use service_client::watch::stream::{Selectors, WatchEvent};
use service_controllers_runtime::controller::{ControllerId, ObjectName};
use service_controllers_runtime::reconcile::{
    Attempt, Outcome, Patcher, Reconciler, WorkItem, WorkQueue, pacing::Urgency,
};
use service_controllers_runtime::report::{note::ObjectEvent, trigger::Event, words::few};
use service_controllers_runtime::startup::Runtime;

use crate::addresses::{Addresses, Internal};
use crate::annotation::{HEALTH_CHECK, HealthCheck};
use crate::plan::{self, Health, Overall, address, endpoints};
use crate::prober::{HealthMetrics, Prober};

const CONCURRENCY: usize = 8;
/// What a namespace may use, in endpoints that are probed every 10 s or less often. A shorter period counts in proportion.
const NAMESPACE_LIMIT: usize = 10_000;
/// How soon a slice beyond that limit is considered again.
const LIMITED_RETRY: Duration = Duration::from_secs(30);

// The reasons of warnings.
const SOME_FAIL: &str = "EndpointUnhealthy";
const ALL_FAIL: &str = "AllEndpointsUnhealthy";
const NOT_ALLOWED: &str = "HealthCheckAddressNotAllowed";
const LIMITED: &str = "HealthCheckLimited";
/// Warnings, and the reason and message of the Event that says that they have ended.
const ENDS: [([&str; 2], &str, &str); 2] = [
    (
        [SOME_FAIL, ALL_FAIL],
        "EndpointsHealthy",
        "the failed endpoints have recovered, or are no longer checked",
    ),
    ([NOT_ALLOWED, LIMITED], "HealthCheckResumed", "no endpoint is excluded from a health check any more"),
];

/// How endpoint-health-controller runs.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The only addresses that may be probed.
    pub cidrs: Vec<IpNet>,
    /// Its metrics.
    pub metrics: HealthMetrics,
}

/// Adds the controller and its watches to `runtime`.
pub fn add_to(runtime: &mut Runtime, Settings { cidrs, metrics }: Settings) {
    let queue = runtime.add_queue(ControllerId::EndpointHealth, CONCURRENCY, Duration::ZERO);
    let (slices, by_service, checked, load) = Default::default();
    let addresses = Addresses::new(cidrs);
    let state = State { queue: Arc::clone(&queue), metrics, addresses, slices, by_service, checked, load };
    let state = Arc::new(Mutex::new(state));
    runtime.follow_kind(Selectors::default(), &state, State::slice_event);
    runtime.follow_kind(Selectors::default(), &state, State::address_event::<Node>);
    runtime.follow_kind(Selectors::default(), &state, State::address_event::<PodWire>);
    runtime.follow_kind(Selectors::default(), &state, State::address_event::<Service>);
    runtime.follow_kind(Selectors::default(), &state, State::address_event::<ServiceCIDR>);
    runtime.add_reconciler(queue, HealthController { state, patcher: runtime.patcher() });
}

struct HealthController {
    state: Arc<Mutex<State>>,
    patcher: Patcher,
}

impl Reconciler<ObjectName> for HealthController {
    fn enqueue_all(&self) {
        let state = self.state.lock();
        for slice in state.slices.values().filter(|slice| slice.object.is_some()) {
            state.enqueue(&slice.service, Event::Start);
        }
    }

    async fn reconcile(&self, attempt: &Attempt<ObjectName>) -> Outcome {
        let (patches, is_limited) = self.state.lock().plan(attempt);
        for (slice, endpoints, changes) in patches {
            let message = few(changes.into_iter());
            attempt.decided(|| message.clone());
            if self
                .patcher
                .merge(attempt, (Resource::Slices, &*slice), None, json!({"endpoints": endpoints}))
                .await?
            {
                attempt.event(ObjectEvent::normal(&*slice, "ReadinessChanged", message));
            }
        }
        Ok(is_limited.then_some(LIMITED_RETRY))
    }

    fn repeat_warnings(&self) {
        self.state.lock().checked.values_mut().for_each(|checked| checked.warnings.clear());
        self.enqueue_all();
    }
}

struct State {
    queue: Arc<WorkQueue>,
    metrics: HealthMetrics,
    addresses: Addresses,
    slices: Cache<Slice>,
    by_service: BTreeSet<(ObjectName, Text)>,
    checked: BTreeMap<ObjectName, Checked>,
    /// How much of [`NAMESPACE_LIMIT`] each namespace uses.
    load: HashMap<Text, usize>,
}

#[derive(Clone, PartialEq)]
struct Slice {
    service: ObjectName,
    address_type: String,
    has_ready: bool,
    /// Whether we were the last to change its endpoints. The managed fields keep that across a change of leader.
    has_our_conditions: bool,
    /// Only if it is annotated or has our conditions.
    object: Option<Arc<EndpointSlice>>,
}

/// What runs for one Service.
#[derive(Default)]
struct Checked {
    /// By slice and address.
    probers: BTreeMap<(Text, IpAddr), Prober>,
    load: usize,
    /// The warnings that have been emitted and still apply.
    warnings: Warnings,
    series: Vec<Vec<(&'static str, String)>>,
}

/// The slice, reason and message of each.
type Warnings = BTreeSet<(Text, &'static str, String)>;
/// A slice, its new endpoints, and the changes in words.
type Patch = (Arc<EndpointSlice>, Vec<Endpoint>, Vec<String>);

impl Slice {
    fn of(mut slice: EndpointSlice) -> Self {
        let (name, meta) = (ObjectName::of(&slice.metadata), &mut slice.metadata);
        let service = meta
            .labels
            .as_ref()
            .and_then(|labels| labels.get(SERVICE_NAME))
            .map_or(&*name.name, String::as_str);
        let has_our_conditions = meta.managed_fields.take().into_iter().flatten().any(|entry| {
            entry.manager.as_deref() == Some(ControllerId::EndpointHealth.name())
                && entry.fields_v1.is_some_and(|fields| fields.0.get("f:endpoints").is_some())
        });
        let is_annotated =
            meta.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(HEALTH_CHECK));
        Self {
            service: ObjectName::new(name.namespace.clone(), service),
            address_type: slice.address_type.clone(),
            has_ready: endpoints(&slice).iter().any(|endpoint| plan::conditions(endpoint).0),
            has_our_conditions,
            object: (is_annotated || has_our_conditions).then(|| Arc::new(slice)),
        }
    }
}

impl State {
    fn slice_event(&mut self, event: WatchEvent<Lenient<EndpointSlice>>) {
        for (name, old) in self.slices.apply(event, |slice| Some(Slice::of(slice))) {
            let new = self.slices.get(&name);
            if let Some(old) = &old {
                self.by_service.remove(&(old.service.clone(), name.name.clone()));
            }
            self.by_service.extend(new.map(|new| (new.service.clone(), name.name.clone())));
            for slice in old
                .iter()
                .chain(new)
                .filter(|one| one.object.is_some() || self.checked.contains_key(&one.service))
            {
                let item = WorkItem::new(slice.service.clone(), Urgency::Now, Event::SliceChanged);
                self.queue.enqueue(item.about(Some(&name.name)));
            }
        }
    }

    fn address_event<K: Internal>(&mut self, event: WatchEvent<Lenient<K>>) {
        let changed = self.addresses.apply(event);
        let is_changed = |address: IpAddr| changed.iter().any(|net| net.contains(&address));
        for service in self.checked.keys().take(if changed.is_empty() { 0 } else { usize::MAX }) {
            let objects = self.slices_of(service).filter_map(|(_, slice)| slice.object.as_deref());
            if objects.flat_map(endpoints).filter_map(address).any(is_changed) {
                self.enqueue(service, Event::RangeChanged);
            }
        }
    }

    fn enqueue(&self, service: &ObjectName, event: Event) {
        self.queue.enqueue(WorkItem::new(service.clone(), Urgency::Now, event));
    }

    fn slices_of<'a>(&'a self, service: &'a ObjectName) -> impl Iterator<Item = (&'a Text, &'a Slice)> {
        let from = self.by_service.range((service.clone(), Text::default())..);
        from.take_while(move |(owner, _)| owner == service).filter_map(|(_, name)| {
            Some((name, self.slices.get(&ObjectName::new(service.namespace.clone(), name.clone()))?))
        })
    }

    /// Updates the probers of a Service and emits its new warnings. Returns its patches, and whether a slice is over the limit.
    fn plan(&mut self, attempt: &Attempt<ObjectName>) -> (Vec<Patch>, bool) {
        let service = attempt.key();
        let slices: BTreeMap<Text, Slice> =
            self.slices_of(service).map(|(name, slice)| (name.clone(), slice.clone())).collect();
        let (mut old, mut new) = (self.checked.remove(service).unwrap_or_default(), Checked::default());
        let others = self.load.remove(&service.namespace).unwrap_or_default() - old.load;
        let mut is_limited = false;
        for (name, object) in slices.iter().filter_map(|(name, slice)| Some((name, slice.object.as_deref()?)))
        {
            is_limited |=
                !self.start_probers(service, (name, object), NAMESPACE_LIMIT - others, &mut old, &mut new);
        }
        self.load.extend(Some((service.namespace.clone(), others + new.load)).filter(|(_, load)| *load > 0));
        let patches = slices.keys().filter_map(|name| self.plan_slice(name, &slices, &mut new)).collect();

        for (name, reason, message) in new.warnings.difference(&old.warnings) {
            if let Some(object) = slices.get(name).and_then(|slice| slice.object.as_deref()) {
                attempt.event(ObjectEvent::warning(object, reason, message.clone()));
            }
        }
        for (name, object) in slices.iter().filter_map(|(name, slice)| Some((name, slice.object.as_deref()?)))
        {
            for (warnings, reason, message) in ENDS {
                let applies = |checked: &Checked| {
                    checked
                        .warnings
                        .iter()
                        .any(|(slice, reason, _)| slice == name && warnings.contains(reason))
                };
                if applies(&old) && !applies(&new) {
                    attempt.event(ObjectEvent::normal(object, reason, message.to_owned()));
                }
            }
        }
        for labels in &old.series {
            self.metrics.unhealthy.remove(labels);
        }
        for labels in &new.series {
            self.metrics.unhealthy.get_or_create(labels).set(1);
        }
        if !new.probers.is_empty() || !new.warnings.is_empty() {
            self.checked.insert(service.clone(), new);
        }
        (patches, is_limited)
    }

    /// Moves or starts the probers of a slice. Returns false if that would take the Service over `limit`.
    fn start_probers(
        &self,
        service: &ObjectName,
        (name, slice): (&Text, &EndpointSlice),
        limit: usize,
        old: &mut Checked,
        new: &mut Checked,
    ) -> bool {
        let mut warn = |reason, message| new.warnings.insert((name.clone(), reason, message));
        let check = match HealthCheck::of(slice) {
            Some(Ok(check)) => Arc::new(check),
            Some(Err(error)) => {
                warn("InvalidHealthCheck", format!("the annotation {HEALTH_CHECK} is ignored: {error}"));
                return true;
            }
            None => return true,
        };
        let (mut allowed, mut refused) = (BTreeMap::new(), Vec::new());
        for (address, endpoint) in
            endpoints(slice).iter().filter_map(|endpoint| Some((address(endpoint)?, endpoint)))
        {
            match self.addresses.refusal(address) {
                Some(refusal) => refused.push(format!("{address} {refusal}")),
                None => _ = allowed.insert(address, endpoint),
            }
        }
        if !refused.is_empty() {
            warn(NOT_ALLOWED, format!("not probed: {}", few(refused.into_iter())));
        }
        let load = allowed.len() * usize::try_from(10_u64.div_ceil(check.period.as_secs())).unwrap_or(1);
        if new.load + load > limit {
            let message = format!(
                "not probed: the namespace would exceed {NAMESPACE_LIMIT} endpoints or probes in 10 s; raise periodSeconds, or \
                 check fewer endpoints"
            );
            warn(LIMITED, message);
            return false;
        }
        new.load += load;
        for (address, endpoint) in allowed {
            let key = (name.clone(), address);
            let prober = match old.probers.remove(&key) {
                Some(running) if running.check == check => running,
                previous => {
                    let health =
                        previous.map_or_else(|| Health::of(endpoint), |previous| *previous.health.lock());
                    let target = (service.clone(), SocketAddr::new(address, check.port));
                    Prober::start(
                        target,
                        (Arc::clone(&check), health),
                        Arc::clone(&self.queue),
                        self.metrics.clone(),
                    )
                }
            };
            new.probers.insert(key, prober);
        }
        true
    }

    /// The patch of one slice, if it needs one. Its failing endpoints are added to the warnings and the series.
    fn plan_slice(
        &self,
        name: &Text,
        slices: &BTreeMap<Text, Slice>,
        checked: &mut Checked,
    ) -> Option<Patch> {
        let (slice, Checked { probers, warnings, series, .. }) = (slices.get(name)?, checked);
        let object = slice.object.as_ref()?;
        let prober = |name: &Text, endpoint: &Endpoint| probers.get(&(name.clone(), address(endpoint)?));
        let health =
            |name: &Text, endpoint: &Endpoint| prober(name, endpoint).map(|prober| *prober.health.lock());
        let of_family = slices.iter().filter(|(_, other)| other.address_type == slice.address_type);
        let overall = of_family.filter_map(|(name, other)| match &other.object {
            Some(other) => {
                endpoints(other).iter().map(|endpoint| Overall::of(endpoint, health(name, endpoint))).max()
            }
            None => other.has_ready.then_some(Overall::SomeWork),
        });
        let overall = overall.max()?;
        let check =
            endpoints(object).iter().find_map(|endpoint| prober(name, endpoint)).map(|prober| &*prober.check);
        let (new, changes) = plan::apply(object, |endpoint| {
            if let Some(check) = check {
                return overall.verdict(health(name, endpoint)?, check);
            }
            // The check has ended, so what it marked as failed is restored.
            let is_marked =
                slice.has_our_conditions && matches!(plan::conditions(endpoint), (false, false, _));
            (is_marked && self.addresses.refusal(address(endpoint)?).is_none()).then_some(true)
        });

        let failing =
            endpoints(object).iter().filter_map(|one| Some((address(one)?, health(name, one)?.failure?)));
        let mut named = Vec::new();
        for (address, failure) in failing {
            let ObjectName { namespace, name, .. } = &slice.service;
            let values = [namespace.to_string(), name.to_string(), address.to_string(), failure.to_string()];
            series.push(["namespace", "service", "address", "reason"].into_iter().zip(values).collect());
            named.push(format!("{} ({failure})", SocketAddr::new(address, check?.port)));
        }
        if let Some(check) = check.filter(|_| !named.is_empty()) {
            let (reason, effect) = match overall {
                Overall::AllFail if check.fails_open => (ALL_FAIL, "all endpoints fail, so they stay ready"),
                Overall::AllFail => (ALL_FAIL, "all endpoints fail, and failOpen is false"),
                _ => (SOME_FAIL, "the health check failed"),
            };
            warnings.insert((name.clone(), reason, format!("{effect}: {}", few(named.into_iter()))));
        }
        (!changes.is_empty()).then(|| (Arc::clone(object), new, changes))
    }
}
