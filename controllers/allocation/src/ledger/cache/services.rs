//! The cached Services, and the set of pending Services. A Service is pending while it still needs a cluster IP or a node port.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{Seconds, Value};
use service_client::text::Uid;
use service_controller::report::trigger::Event;

use super::{LedgerCache, Mode};
use crate::ledger::log;
use crate::ledger::record::version_of;
use crate::ledger::service::CachedService;

/// How many pending Services are enqueued when a value is released. Only one Service gets the value, but several are enqueued in case
/// some are deleted before their reconcile.
const ENQUEUED_PER_RELEASE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Services {
    pub(super) by_key: HashMap<ServiceKey, Box<CachedService>>,
    /// The Services that were cached when the current list began. The listed version replaces such a Service even if it is older,
    /// because etcd may have been restored from a backup.
    awaiting_relist: HashSet<ServiceKey>,
    /// The distinct sets of label keys that the Services have, so that each set is stored only once.
    label_keys: HashSet<Arc<str>>,
    /// The Services that still need a value.
    pending: BTreeSet<ServiceKey>,
    /// The pending Service that was enqueued last. Pending Services are enqueued in turn, starting after this key.
    last_enqueued: Option<ServiceKey>,
    /// Whether the values that Services get and release are logged.
    logs_values: bool,
}

impl LedgerCache {
    /// A cached Service.
    pub fn service(&self, key: &ServiceKey) -> Option<&CachedService> {
        self.services.by_key.get(key).map(|cached| &**cached)
    }

    /// All Services.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&ServiceKey, &CachedService)> {
        self.services.by_key.iter().map(|(key, cached)| (key, &**cached))
    }

    /// Whether a cached Service has the address, or a cached Service or NodePort has the port. An IPAddress alone does not count,
    /// because it may belong to a request that is never stored.
    pub(crate) fn is_stored(&self, value: Value) -> bool {
        match value {
            Value::Address(address) => !self.tracker.services_with(address).is_empty(),
            Value::Port(port) => !self.allocations().ports.holders(port).is_empty(),
        }
    }

    /// Whether a Service other than `key` has the value. For a node port, the parent of its record counts too.
    pub(crate) fn is_held_by_another(&self, value: Value, key: &ServiceKey) -> bool {
        match value {
            Value::Address(address) => self.tracker.services_with(address).iter().any(|holder| holder != key),
            Value::Port(port) => {
                self.allocations().ports.holders(port).iter().any(|holder| holder.owner != *key)
            }
        }
    }

    /// The Services that still need a cluster IP or a node port.
    pub(crate) fn pending_services(&self) -> &BTreeSet<ServiceKey> {
        &self.services.pending
    }

    /// Logs the values that Services get and release from now on.
    pub(crate) const fn start_logging_values(&mut self) {
        self.services.logs_values = true;
    }

    /// Records that a list of Services begins.
    pub(in crate::ledger) fn begin_service_list(&mut self) {
        self.services.awaiting_relist = self.services.by_key.keys().cloned().collect();
    }

    /// Adds or updates a Service, unless the cache has the same or a newer version.
    pub(crate) fn set_service(&mut self, service: &Service, now: Seconds) {
        let key = ServiceKey::of(service);
        let version = version_of(&service.metadata);
        let uid = Uid::from(service.metadata.uid.as_deref().unwrap_or_default());
        let awaits_relist = self.services.awaiting_relist.remove(&key);
        self.releases.seen.services = self.releases.seen.services.max(version);
        // The response to a write usually arrives before the watch delivers the same version.
        let is_same = |old: &CachedService| old.version == version && version < u64::MAX && old.uid == uid;
        if !awaits_relist && self.service(&key).is_some_and(|old| old.version > version || is_same(old)) {
            return;
        }
        // The Service shares the memory of its key with its records.
        let key = self.records.table.shared_key(&key).cloned().unwrap_or(key);
        let mut cached = Box::new(CachedService::of(&key, uid, service));
        if let Some(labels) = &mut cached.labels {
            labels.share_keys(&mut self.services.label_keys);
        }
        if awaits_relist && self.service(&key) == Some(&cached) {
            return;
        }
        let old = self.services.by_key.remove(&key);
        self.update_indexes(&key, old.as_deref(), Some(&cached), now);
        self.services.by_key.insert(key.clone(), cached);
        self.recheck_service(&key, now);
        let event = if old.is_some() { Event::ServiceChanged } else { Event::ServiceAdded };
        self.changes.note_service_change(&key, &(event, None));
    }

    /// Removes a Service because a watch or a list has shown its deletion at `version`. A newer Service of that name stays.
    pub(in crate::ledger) fn service_deleted(
        &mut self,
        key: &ServiceKey,
        version: Option<u64>,
        now: Seconds,
    ) {
        let awaits_relist = self.services.awaiting_relist.contains(key);
        let is_older = |cached: &CachedService| {
            awaits_relist || version.is_none_or(|deleted_version| cached.version <= deleted_version)
        };
        if self.service(key).is_some_and(is_older) {
            self.remove_service(key, now);
        }
    }

    /// Removes a Service, whatever its version.
    pub(crate) fn remove_service(&mut self, key: &ServiceKey, now: Seconds) {
        self.services.awaiting_relist.remove(key);
        let Some(old) = self.services.by_key.remove(key) else { return };
        self.update_indexes(key, Some(&old), None, now);
        self.recheck_service(key, now);
        self.changes.note_service_change(key, &(Event::ServiceDeleted, None));
        // Another Service may be waiting for one of the released values.
        for address in old.addresses() {
            self.changes.note_address_holders(&self.tracker, *address, &(Event::ValueReleased, None));
        }
        for (port, _) in old.ports() {
            self.changes.note_port_holders(&self.tracker, *port, &(Event::ValueReleased, None));
        }
        self.enqueue_pending();
    }

    /// Updates every index of values for a Service that changes from `old` to `new`.
    fn update_indexes(
        &mut self,
        key: &ServiceKey,
        old: Option<&CachedService>,
        new: Option<&CachedService>,
        now: Seconds,
    ) {
        // The allocation controller logs the values that it allocates, so they are not logged again here.
        let is_allocated_by_controller = self.mode == Mode::Allocate
            && old.and_then(CachedService::pending).is_some()
            && new.is_some_and(|new| new.pending().is_none());
        if self.services.logs_values && !is_allocated_by_controller {
            log::changed_values(&self.tracker.pools, key, old, new);
        }
        let is_kept = |value| new.is_some_and(|new| new.has_value(value));
        for value in old.into_iter().flat_map(CachedService::values).filter(|value| !is_kept(*value)) {
            self.records.forget_loss(value);
        }
        if let Some(old) = old.filter(|_| self.mode == Mode::Admit) {
            self.releases.note_superseded(old.version);
            if new.is_none_or(|new| new.values().ne(old.values())) {
                self.releases.note_value_change(key, old.version);
            }
            for value in old.values().filter(|value| !is_kept(*value)) {
                self.releases.note_release_by_service(value, old.version);
            }
        }
        self.users.update(&self.tracker.pools, key, old, new);

        let old_ports = old.and_then(CachedService::port_spec);
        let new_ports = new.and_then(CachedService::port_spec);
        let old_addresses = old.map_or_default(CachedService::addresses);
        let new_addresses = new.map_or_default(CachedService::addresses);
        self.tracker.set_service(old_ports, new_ports, now);
        self.tracker.move_addresses(key, old_addresses, new_addresses, now);
        self.update_unbound(old_addresses.iter().chain(new_addresses).copied());
        if old_addresses != new_addresses || old_ports.is_some() || new_ports.is_some() {
            self.changes
                .note_values(&self.tracker.pools, old.into_iter().chain(new).flat_map(CachedService::values));
        }
        self.changes.note_pools(self.tracker.pools.reserving_for(key));

        if new.and_then(CachedService::pending).is_some() {
            self.services.pending.insert(key.clone());
        } else {
            self.services.pending.remove(key);
        }
    }

    /// Enqueues the next few pending Services, because a value may have become available.
    pub(super) fn enqueue_pending(&mut self) {
        let Services { pending, last_enqueued, .. } = &mut self.services;
        let from = last_enqueued.take().map_or(Bound::Unbounded, Bound::Excluded);
        for key in pending.range((from, Bound::Unbounded)).chain(pending.iter()).take(ENQUEUED_PER_RELEASE) {
            self.changes.note_service_change(key, &(Event::ValueReleased, None));
            *last_enqueued = Some(key.clone());
        }
    }

    /// Counts the values that each namespace has from each pool, unless the counts are current.
    pub(crate) fn count_users(&mut self) {
        self.users
            .count(&self.tracker.pools, self.services.by_key.iter().map(|(key, cached)| (key, &**cached)));
    }

    /// Sets the pool that a namespace requires, and enqueues the namespace's pending Services if that is a change.
    pub(crate) fn set_required_pool(&mut self, namespace: &str, pool: Option<&str>) {
        if self.namespaces.set_required_pool(namespace, pool) {
            for key in self.services.pending.iter().filter(|key| key.namespace() == namespace) {
                self.changes.note_service_change(key, &(Event::RangesOrPools, None));
            }
        }
    }
}
