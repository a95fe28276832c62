//! The watches and the reconciler of the ServiceCIDR controller.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kube::Api;
use kube::runtime::controller::Action;
use kube::runtime::finalizer::{self, finalizer};
use parking_lot::Mutex;
use service_client::api::{Answer, RequestError, Resource, Verb};
use service_client::keys;
use service_client::objects::{IpAddressWire, Lenient, ObjectKind, Read};
use service_client::status::request_error_of;
use service_client::text::{Text, Uid};
use service_client::watch::stream::WatchEvent;
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::Index;
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{
    Attempt, Error, Outcome, Patcher, Reconciler, WorkItem, WorkQueue, WriteTarget,
};
use service_controllers_runtime::report::note::Note;
use service_controllers_runtime::report::trigger::Event;
use service_controllers_runtime::startup::{Runtime, Watch};

use super::object::{Ready, ServiceCidr};
use super::plan::{self, Hold, Range};

/// The condition of a blocked deletion names Services, which may be deleted one after the other. It is updated at most this often.
const CONDITION_INTERVAL: Duration = Duration::from_secs(1);

/// Adds the controller and its watches to `runtime`, if it has a queue there. Allocators get `grace` to notice a deletion.
pub fn add_to(runtime: &mut Runtime, grace: Duration) {
    let Some(queue) = runtime.queues().remove(&Controller::Cidrs) else { return };
    let (addresses, cidrs) = (runtime.watch(ObjectKind::Addresses), runtime.watch(ObjectKind::Cidrs));
    let controller = Arc::new(CidrController {
        api: Api::all(runtime.api().fenced_client()),
        patcher: runtime.patcher(),
        cache: Mutex::default(),
        addresses: addresses.clone(),
        queue,
        grace,
    });
    let (of_addresses, of_cidrs) = (Arc::clone(&controller), Arc::clone(&controller));
    runtime.follow(addresses, &[], move |event| of_addresses.address_event(event));
    runtime.follow(cidrs, &[], move |event| of_cidrs.cidr_event(event));
    runtime.add_controller(Controller::Cidrs, controller);
}

struct CidrController {
    /// For kube's finalizer helper.
    api: Api<ServiceCidr>,
    patcher: Patcher,
    cache: Mutex<Cache>,
    addresses: Watch,
    queue: Arc<WorkQueue>,
    grace: Duration,
}

#[derive(Default)]
struct Cache {
    cidrs: BTreeMap<Text, Arc<ServiceCidr>>,
    /// The ServiceCIDRs that the list in progress has not delivered yet.
    unlisted: BTreeSet<Text>,
    /// The ServiceCIDRs whose cached version we have replaced. They are left alone until their next event.
    outdated: BTreeSet<Text>,
    /// The ServiceCIDRs whose finalizer we have decided to remove. No other range may rely on them until their next event.
    released: BTreeSet<Text>,
    /// Holds the IPAddresses.
    index: Index,
}

impl Reconciler for CidrController {
    fn enqueue_all(&self) {
        self.enqueue(|_| true);
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let Some(cidr) = self.current(&attempt.key().name) else { return Ok(None) };
        let result = match (cidr.deleted().is_some(), cidr.has_finalizer()) {
            (false, false) => self.toggle_finalizer(attempt, &cidr, "add the finalizer").await,
            (false, true) => self.set_condition(attempt, &cidr, &plan::usable(&cidr.prefixes())).await,
            (true, true) => match self.hold(&cidr) {
                Hold::Free => self.toggle_finalizer(attempt, &cidr, "remove the finalizer").await,
                Hold::Notice(wait) => return Ok(Some(wait)),
                Hold::Addresses { count, parents } => {
                    let result = self.set_condition(attempt, &cidr, &plan::blocked(count, &parents)).await;
                    if result.is_ok() && !cidr.is_terminating() {
                        attempt.emit(in_use(&cidr, &plan::holders(count, &parents)));
                    }
                    result
                }
            },
            (true, false) => Ok(()),
        };
        match result {
            Ok(()) | Err(RequestError::NotFound(_)) => Ok(None),
            Err(error) => Err(Error::Request(error)),
        }
    }
}

impl CidrController {
    fn cidr_event(&self, event: WatchEvent<ServiceCidr>) {
        let mut cache = self.cache.lock();
        match event {
            WatchEvent::ListBegins => return cache.unlisted = cache.cidrs.keys().cloned().collect(),
            WatchEvent::Restored => return,
            WatchEvent::Seen(cidr) => {
                let name = cidr.name();
                cache.unlisted.remove(&name);
                cache.outdated.remove(&name);
                cache.released.remove(&name);
                cache.cidrs.insert(name, Arc::new(cidr));
            }
            WatchEvent::Gone(cidr) => cache.remove(&cidr.name()),
            WatchEvent::ListEnds => {
                for name in std::mem::take(&mut cache.unlisted) {
                    cache.remove(&name);
                }
            }
        }
        drop(cache);
        // Ranges cover each other's addresses, and there are few of them.
        self.enqueue_all();
    }

    fn address_event(&self, event: WatchEvent<Lenient<IpAddressWire>>) {
        let kind = ObjectKind::Addresses;
        let mut cache = self.cache.lock();
        match event {
            WatchEvent::ListBegins => return cache.index.list_begins(kind),
            WatchEvent::Restored => return,
            WatchEvent::Seen(address) => match &address.read {
                Read::Whole(address) => _ = cache.index.apply_address(address),
                Read::Partial(_) => {}
                Read::Unreadable(unreadable) => cache.index.is_there(kind, "", &unreadable.0.name),
            },
            WatchEvent::Gone(address) => _ = cache.index.delete_address(&address.identity().name),
            WatchEvent::ListEnds => {
                for (_, name) in cache.index.list_ends(kind) {
                    cache.index.delete_address(&name);
                }
                drop(cache);
                return self.enqueue_all();
            }
        }
        drop(cache);
        self.enqueue(|cidr| cidr.deleted().is_some());
    }

    fn enqueue(&self, is_affected: impl Fn(&ServiceCidr) -> bool) {
        for (name, _) in
            self.cache.lock().cidrs.iter().filter(|(_, cidr)| cidr.unreadable.is_none() && is_affected(cidr))
        {
            let key = Key::new(Controller::Cidrs, &Text::default(), name);
            self.queue.enqueue(WorkItem::new(key, Urgency::Now, Event::RangeChanged));
        }
    }

    /// The ServiceCIDR, if it can be reconciled. Without the IPAddresses, every range would look unused.
    fn current(&self, name: &Text) -> Option<Arc<ServiceCidr>> {
        let cache = self.cache.lock();
        let is_usable = self.addresses.has_objects() && !cache.outdated.contains(name);
        cache.cidrs.get(name).filter(|cidr| is_usable && cidr.unreadable.is_none()).cloned()
    }

    fn hold(&self, cidr: &Arc<ServiceCidr>) -> Hold {
        let mut cache = self.cache.lock();
        let can_stay = |other: &&Arc<ServiceCidr>| {
            other.deleted().is_none() || (other.has_finalizer() && !cache.released.contains(&other.name()))
        };
        let ranges: Vec<Range> = cache.cidrs.values().filter(can_stay).map(Range::of).collect();
        let now = jiff::Timestamp::now().as_duration().as_secs_f64();
        let hold = plan::hold(&Range::of(cidr), &ranges, &cache.index.addresses, self.grace, now);
        if hold == Hold::Free {
            cache.released.insert(cidr.name());
        }
        hold
    }

    /// Adds the finalizer to a live ServiceCIDR, or removes it from a deleted one.
    async fn toggle_finalizer(
        &self,
        attempt: &Attempt,
        cidr: &Arc<ServiceCidr>,
        decision: &str,
    ) -> Answer<()> {
        let nothing_else = |_| async { Ok::<_, Infallible>(Action::await_change()) };
        let patch = async {
            let patched =
                finalizer(&self.api, keys::SERVICE_CIDR_FINALIZER, Arc::clone(cidr), nothing_else).await;
            patched.map(drop).map_err(|error| match error {
                finalizer::Error::AddFinalizer(error) | finalizer::Error::RemoveFinalizer(error) => {
                    finalizer_error(&error)
                }
                error => RequestError::Unknown(error.to_string()),
            })
        };
        let name = cidr.name();
        let target =
            WriteTarget::new(Verb::Merge, Resource::ServiceCidrs, &name, cidr.version().parse().ok());
        attempt.decided(|| decision.to_owned());
        attempt.write(target, patch, |(), _| {}).await?;
        self.mark_outdated(cidr);
        Ok(())
    }

    async fn set_condition(&self, attempt: &Attempt, cidr: &Arc<ServiceCidr>, ready: &Ready) -> Answer<()> {
        if cidr.says(ready) {
            return Ok(());
        }
        if cidr.deleted().is_some() {
            attempt.hold_back(CONDITION_INTERVAL);
        }
        attempt.decided(|| if ready.usable { "set Ready" } else { "set Terminating" }.to_owned());
        let patch = cidr.saying(ready, jiff::Timestamp::now());
        if self.patcher.merge(attempt, (Resource::ServiceCidrs, &**cidr), Some("status"), patch).await? {
            self.mark_outdated(cidr);
        }
        Ok(())
    }

    /// Records that we have replaced this version, unless the watch has already delivered a newer one.
    fn mark_outdated(&self, cidr: &Arc<ServiceCidr>) {
        let name = cidr.name();
        let mut cache = self.cache.lock();
        if cache.cidrs.get(&name).is_some_and(|cached| Arc::ptr_eq(cached, cidr)) {
            cache.outdated.insert(name);
        }
    }
}

impl Cache {
    fn remove(&mut self, name: &Text) {
        self.cidrs.remove(name);
        self.outdated.remove(name);
        self.released.remove(name);
    }
}

/// Classifies the error of kube's finalizer patch. The patch first tests that the finalizers are unchanged, and a failed test
/// is a 422 that names no field.
pub(crate) fn finalizer_error(error: &kube::Error) -> RequestError {
    match (request_error_of(error), error) {
        (RequestError::Rejected { code: 422, message }, kube::Error::Api(status))
            if status.details.as_ref().is_none_or(|details| details.causes.is_empty()) =>
        {
            RequestError::Conflict(message)
        }
        (error, _) => error,
    }
}

/// The Event about a deletion that addresses block.
pub(crate) fn in_use(cidr: &ServiceCidr, holders: &str) -> Note {
    Note {
        kind: "ServiceCIDR",
        api_version: "networking.k8s.io/v1",
        namespace: "".into(),
        name: cidr.name(),
        uid: Uid::from(cidr.metadata.uid.as_deref().unwrap_or_default()),
        warning: true,
        reason: "ServiceCIDRInUse",
        message: format!(
            "The ServiceCIDR will be deleted when no allocated address depends on it: it has {holders}"
        ),
        controller: Controller::Cidrs,
    }
}
