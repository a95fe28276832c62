//! The handler of each watch, which updates the caches and returns the Services and pools to reconcile.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use service_allocators::ServiceKey;
use service_allocators::load_balancer::{
    ANNOUNCED_CONDITION, ASSIGNED_CONDITION, condition, is_load_balancer, is_served, recorded_pools,
};
use service_allocators::pools::Seconds;
use service_api::crds::LoadBalancerPool;
use service_api::crds::metallb::IPAddressPool;
use service_api::service::spec_of;
use service_client::objects::Lenient;
use service_client::watch::cache::ObjectName;
use service_client::watch::stream::WatchEvent;
use service_controller::controller::ControllerId;
use service_controller::reconcile::WorkItem;
use service_controller::report::trigger::{Event, Trigger};

use super::caches::Caches;
use super::metrics::LoadBalancerMetrics;
use super::plan::announcers::AnnouncerPod;
use super::plan::ownership::{Ownership, other_manager};
use super::triggers;

/// If another host answers ARP or NDP requests for an address, the allocator treats that address as a last resort for this long.
const AVOID_PERIOD: Seconds = 3600;

type Watched<K> = WatchEvent<Lenient<K>>;

pub(super) struct State {
    pub(super) class: Option<String>,
    pub(super) metrics: LoadBalancerMetrics,
    pub(super) caches: Caches,
}

impl State {
    pub(super) fn service_event(&mut self, event: Watched<Service>) -> Vec<WorkItem> {
        let changed = self.caches.services.apply(event, |mut service| {
            let has_condition = [ASSIGNED_CONDITION, ANNOUNCED_CONDITION]
                .iter()
                .any(|kind| condition(&service, kind).is_some());
            let manager = other_manager(&service, ControllerId::LoadBalancer.name());
            service.metadata.managed_fields = None;
            let has_external_ips = spec_of(&service).external_ips.as_ref().is_some_and(|ips| !ips.is_empty());
            (is_load_balancer(&service) || has_condition || has_external_ips)
                .then(|| (Arc::new(service), manager))
        });
        changed
            .into_iter()
            .flat_map(|(name, old)| self.service_changed(&name, old.as_ref().map(|(old, _)| &**old)))
            .collect()
    }

    fn service_changed(&mut self, name: &ObjectName, old: Option<&Service>) -> Vec<WorkItem> {
        let (new, class) = (self.caches.services.get(name).cloned(), self.class.clone());
        let is_served = |service: &Service| is_served(service, class.as_deref());
        let remembered = self.caches.ownership.remove(name);
        let held = remembered.as_ref().map_or_default(|ownership| ownership.addresses.clone());
        if let Some((new, manager)) = new.as_ref().filter(|(new, _)| is_served(new)) {
            let now = Timestamp::now().as_second();
            let ownership = match old.filter(|old| old.metadata.uid == new.metadata.uid).zip(remembered) {
                Some((old, mut ownership)) => {
                    ownership.observe(old, new, manager.as_deref(), now);
                    ownership
                }
                None => Ownership::of(new),
            };
            if let Some(address) = ownership.address_to_replace(new, now) {
                self.caches.allocator.avoid(address, now + AVOID_PERIOD);
            }
            self.caches.ownership.insert(name.clone(), ownership);
        }
        let new = new.as_ref().map(|(new, _)| &**new);
        if let Some(outage) = &mut self.caches.outage {
            match [old, new].map(|service| service.map(|service| condition(service, ANNOUNCED_CONDITION))) {
                [Some(old), Some(new)] if old != new => _ = outage.insert(name.clone()),
                [_, None] => _ = outage.remove(name),
                _ => {}
            }
        }
        let mut work = Vec::new();
        for (service, change) in [(old, -1), (new, 1)] {
            let Some(service) = service.filter(|service| is_served(service)) else { continue };
            self.metrics.count_service(service, change);
            work.extend(triggers::used_pools(&self.caches, &recorded_pools(service).collect::<Vec<_>>()));
        }
        work.extend(self.update_allocator(name));
        let event = match (old, new) {
            (None, _) => Event::ServiceAdded,
            (_, None) => Event::ServiceDeleted,
            _ => Event::ServiceChanged,
        };
        self.log_releases(name, &held, event);
        work.push(triggers::service(name, event));
        work
    }

    /// Logs each address in `held` that the Service no longer has. This cannot be left to the reconcile, which does nothing for a
    /// deleted Service.
    fn log_releases(&self, name: &ObjectName, held: &[IpAddr], event: Event) {
        let kept = self.caches.ownership.get(name).map_or(&[][..], |ownership| &ownership.addresses);
        for address in held.iter().filter(|address| !kept.contains(address)) {
            tracing::info!(
                target: ControllerId::LoadBalancer.names().target,
                controller = ControllerId::LoadBalancer.name(),
                namespace = &*name.namespace,
                service = &*name.name,
                pool = self.caches.allocator.pool_of(*address).map(|pool| pool.name.as_str()),
                trigger = Trigger::of(event).to_string(),
                "released load balancer address {address}"
            );
        }
    }

    /// Updates the allocator with the current addresses of a Service. Returns the work for the other Services and the pools that they affect.
    pub(super) fn update_allocator(&mut self, name: &ObjectName) -> Vec<WorkItem> {
        let Caches { services, ownership, allocator, waiting, .. } = &mut self.caches;
        let (key, now) = (ServiceKey::new(&*name.namespace, &*name.name), Timestamp::now().as_second());
        let (mut neighbours, mut addresses) =
            (allocator.neighbours(&key), allocator.addresses(&key).to_vec());
        let freed = if let Some((service, _)) = services.get(name) {
            let held = ownership.get(name).cloned().unwrap_or_default().held(service);
            addresses = if held == addresses { Vec::new() } else { [addresses, held.clone()].concat() };
            allocator.set_service(service, &held, now)
        } else {
            waiting.remove(name);
            allocator.remove_service(&key, now)
        };
        neighbours.extend(allocator.neighbours(&key));
        let allocator = &self.caches.allocator;
        let pools: Vec<&str> = addresses
            .iter()
            .filter_map(|ip| allocator.pool_of(*ip))
            .chain(allocator.reserving_affected_by(&key, &addresses))
            .map(|pool| pool.name.as_str())
            .collect();
        let mut work = triggers::used_pools(&self.caches, &pools);
        work.extend(neighbours.iter().map(|other| triggers::neighbour(other, name)));
        if freed {
            work.extend(
                self.caches.waiting.iter().map(|other| triggers::service(other, Event::ValueReleased)),
            );
        }
        work
    }

    pub(super) fn native_pool_event(&mut self, event: Watched<LoadBalancerPool>) -> Vec<WorkItem> {
        let mut work = Vec::new();
        for (name, old) in self.caches.native_pools.apply(event, Some) {
            if old.is_none() && self.caches.try_add_pool(&name) {
                work.push(triggers::pool(&name, Event::RangesOrPools));
                work.extend(triggers::waiting_services(&self.caches));
                continue;
            }
            let has_same_spec = old
                .zip(self.caches.native_pools.get(&name))
                .is_some_and(|(old, new)| old.spec == new.spec && old.purpose() == new.purpose());
            work.extend(self.pool_changed(&name, has_same_spec));
        }
        work
    }

    pub(super) fn metallb_pool_event(&mut self, event: Watched<IPAddressPool>) -> Vec<WorkItem> {
        let mut work = Vec::new();
        for (name, old) in self.caches.metallb_pools.apply(event, Some) {
            let has_same_spec =
                old.map(|old| old.spec).as_ref() == self.caches.metallb_pools.get(&name).map(|new| &new.spec);
            work.extend(self.pool_changed(&name, has_same_spec));
        }
        work
    }

    fn pool_changed(&mut self, name: &ObjectName, has_same_spec: bool) -> Vec<WorkItem> {
        let mut work = vec![triggers::pool(name, Event::RangesOrPools)];
        if !has_same_spec {
            work.extend(self.invalidate());
        }
        work
    }

    pub(super) fn namespace_event(&mut self, event: Watched<Namespace>) -> Vec<WorkItem> {
        let mut work = Vec::new();
        for (namespace, _) in self.caches.namespaces.apply(event, |namespace| namespace.metadata.labels) {
            work.extend(triggers::services_in(&self.caches, &namespace.name));
        }
        work
    }

    pub(super) fn node_event(&mut self, event: Watched<Node>) -> Vec<WorkItem> {
        let keep = |node: Node| {
            let status = node.status?;
            let addresses = status.addresses.iter().flatten().filter_map(|entry| entry.address.parse().ok());
            let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
            Some((addresses.collect(), ready.is_some_and(|ready| ready.status == "Unknown")))
        };
        let mut work = Vec::new();
        for (name, old) in self.caches.nodes.apply(event, keep) {
            let mut addresses = old.iter().chain(self.caches.nodes.get(&name)).flat_map(|(ips, _)| ips);
            if addresses.any(|address| self.caches.allocator.pool_of(*address).is_some()) {
                work.extend(self.invalidate());
            }
            if self.caches.announcers.values().any(|pod| pod.runs_on.as_deref() == Some(&*name.name)) {
                work.extend(self.check_announcers(Event::NodeChanged));
            }
        }
        work
    }

    pub(super) fn announcer_event(&mut self, event: Watched<Pod>) -> Vec<WorkItem> {
        let changed = self.caches.announcers.apply(event, AnnouncerPod::of);
        if changed.is_empty() { Vec::new() } else { self.check_announcers(Event::PodChanged) }
    }

    /// Handles a report about an announcer's pod or its Node. If the announcers never had pods, there is none, and so no outage.
    fn check_announcers(&mut self, event: Event) -> Vec<WorkItem> {
        let Caches { announcers, nodes, outage, .. } = &mut self.caches;
        let is_silent = |node: &str| matches!(nodes.get(&ObjectName::new("", node)), Some((_, true)));
        let is_outage = announcers.values().filter_map(|pod| pod.runs_on.as_deref()).all(is_silent);
        *outage = is_outage.then(BTreeSet::new);
        if is_outage { triggers::all_services(&self.caches, event) } else { Vec::new() }
    }

    pub(super) fn cidr_event(&mut self, event: Watched<ServiceCIDR>) -> Vec<WorkItem> {
        let cidrs =
            |cidr: ServiceCIDR| Some(cidr.spec?.cidrs?.iter().filter_map(|text| text.parse().ok()).collect());
        if self.caches.cidrs.apply(event, cidrs).is_empty() { Vec::new() } else { self.invalidate() }
    }

    /// Handles a change of the pools or of the excluded addresses.
    fn invalidate(&mut self) -> Vec<WorkItem> {
        if !std::mem::take(&mut self.caches.is_allocator_current) {
            return Vec::new();
        }
        let mut work = triggers::all_services(&self.caches, Event::RangesOrPools);
        work.extend(triggers::all_pools(&self.caches, Event::RangesOrPools));
        work
    }
}
