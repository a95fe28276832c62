//! The caches of the controller. Each watch event updates them and enqueues the Services that it affects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_client::objects::Lenient;
use service_client::text::Text;
use service_client::watch::cache::Cache;
use service_client::watch::cache::ObjectName;
use service_client::watch::stream::WatchEvent;
use service_controllers_runtime::reconcile::{WorkItem, WorkQueue, pacing::Urgency};
use service_controllers_runtime::report::trigger::Event;

use crate::addresses::{Addresses, HasClusterAddresses};
use crate::annotation::HEALTH_CHECK;
use crate::plan::{Kind, Reference};
use crate::slice::{Slice, address, endpoints};

pub(crate) struct Caches {
    queue: Arc<WorkQueue>,
    addresses: Addresses,
    slices: Cache<Slice>,
    /// The names of each Service's slices.
    slice_names: BTreeMap<ObjectName, BTreeSet<Text>>,
    /// The Services that have a checked slice. A slice counts as checked if it has a health check, or if this controller's metadata is
    /// left over from a removed check.
    checked: BTreeSet<ObjectName>,
    /// The Services that have the health check annotation by mistake. The annotation works only on slices.
    annotated_services: Cache<Reference>,
    /// The slices whose next watch event is the result of our own patch.
    pub(crate) patched: BTreeSet<ObjectName>,
}

impl Caches {
    pub(crate) fn new(allowed: Vec<IpNet>, queue: Arc<WorkQueue>) -> Self {
        Self {
            queue,
            addresses: Addresses::new(allowed),
            slices: Cache::default(),
            slice_names: BTreeMap::new(),
            checked: BTreeSet::new(),
            annotated_services: Cache::default(),
            patched: BTreeSet::new(),
        }
    }

    pub(crate) const fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    pub(crate) fn annotated_service(&self, service: &ObjectName) -> Option<&Reference> {
        self.annotated_services.get(service)
    }

    pub(crate) fn slices_of<'a>(&'a self, service: &'a ObjectName) -> impl Iterator<Item = &'a Slice> {
        let names = self.slice_names.get(service).into_iter().flatten();
        names.filter_map(|name| self.slices.get(&ObjectName::new(service.namespace.clone(), name.clone())))
    }

    pub(crate) fn enqueue_all(&self) {
        for service in self.checked.iter().chain(self.annotated_services.keys()) {
            self.enqueue(service, Event::Start);
        }
    }

    pub(crate) fn slice_event(&mut self, event: WatchEvent<Lenient<EndpointSlice>>) {
        let allowed = self.addresses.allowed();
        for (name, old) in self.slices.apply(event, |slice| Some(Slice::new(slice, allowed))) {
            let new = self.slices.get(&name).cloned();
            if let Some(old) = &old {
                self.remove_name(old);
            }
            if let Some(new) = &new {
                self.slice_names.entry(new.service.clone()).or_default().insert(new.name.clone());
            }
            let is_own_write = self.patched.remove(&name);
            // If the slice was deleted or moved to another Service, its former Service is affected too.
            let departed = old.filter(|old| new.as_ref().is_none_or(|new| new.service != old.service));
            for slice in departed.iter().chain(&new) {
                self.slice_changed(slice, is_own_write);
            }
        }
    }

    fn remove_name(&mut self, slice: &Slice) {
        let Some(names) = self.slice_names.get_mut(&slice.service) else { return };
        names.remove(&slice.name);
        if names.is_empty() {
            self.slice_names.remove(&slice.service);
        }
    }

    /// `slice` is the old or the new state of a slice that has changed.
    fn slice_changed(&mut self, slice: &Slice, is_own_write: bool) {
        let service = &slice.service;
        if slice.object.is_none() && !self.checked.contains(service) {
            return;
        }
        if self.slices_of(service).any(|slice| slice.object.is_some()) {
            self.checked.insert(service.clone());
        } else {
            self.checked.remove(service);
        }
        let mut item = WorkItem::new(service.clone(), Urgency::Now, Event::SliceChanged);
        if is_own_write {
            item.event = Event::Time;
            item.detail = Some("after the controller's own write".into());
        }
        self.queue.enqueue(item.about(Some(&slice.name)));
    }

    pub(crate) fn service_event(&mut self, event: WatchEvent<Lenient<Service>>) {
        let changed = self.annotated_services.apply(copy_of(&event), |service| {
            let is_annotated = service.metadata.annotations.as_ref()?.contains_key(HEALTH_CHECK);
            is_annotated.then(|| Reference::new(Kind::Service, &service.metadata))
        });
        for (service, _) in changed {
            self.enqueue(&service, Event::ServiceChanged);
        }
        self.address_event(event);
    }

    pub(crate) fn address_event<K: HasClusterAddresses>(&mut self, event: WatchEvent<Lenient<K>>) {
        let changed = self.addresses.apply(event);
        if changed.is_empty() {
            return;
        }
        let is_changed = |address: IpAddr| changed.iter().any(|net| net.contains(&address));
        for service in &self.checked {
            let objects = self.slices_of(service).filter_map(|slice| slice.object.as_deref());
            if objects.flat_map(endpoints).filter_map(address).any(is_changed) {
                self.enqueue(service, Event::RangeChanged);
            }
        }
    }

    fn enqueue(&self, service: &ObjectName, event: Event) {
        self.queue.enqueue(WorkItem::new(service.clone(), Urgency::Now, event));
    }
}

fn copy_of<O: Clone>(event: &WatchEvent<O>) -> WatchEvent<O> {
    match event {
        WatchEvent::ListBegins => WatchEvent::ListBegins,
        WatchEvent::Restored => WatchEvent::Restored,
        WatchEvent::Seen(object) => WatchEvent::Seen(object.clone()),
        WatchEvent::Gone(object) => WatchEvent::Gone(object.clone()),
        WatchEvent::ListEnds => WatchEvent::ListEnds,
    }
}
