//! The cached Services, and those that are waiting for a value.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{Seconds, Value};

use super::{Known, Mode};
use crate::ledger::entry::version_of;
use crate::ledger::log;
use crate::ledger::services::Facts;
use crate::report::trigger::Event;
use crate::text::Uid;

/// How many waiting Services are enqueued when a value is released. Only one gets it, but others may be deleted meanwhile.
const WOKEN: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Services {
    pub(super) by_key: HashMap<ServiceKey, Box<Facts>>,
    /// Those that were cached when the current list began. Any version replaces them, because etcd may have been restored.
    stale: HashSet<ServiceKey>,
    /// The keys of their labels, so that each is stored once.
    label_keys: HashSet<Arc<str>>,
    /// Those that lack a value.
    waiting: BTreeSet<ServiceKey>,
    /// The waiting Services are enqueued in turn, and this was the last.
    last_woken: Option<ServiceKey>,
    /// Whether their allocations and releases are logged.
    are_logged: bool,
}

pub(super) fn key_of(service: &Service) -> ServiceKey {
    let meta = &service.metadata;
    ServiceKey::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
}

impl Known {
    /// A cached Service.
    pub fn service(&self, key: &ServiceKey) -> Option<&Facts> {
        self.services.by_key.get(key).map(|facts| &**facts)
    }

    /// All Services.
    pub fn services(&self) -> impl Iterator<Item = (&ServiceKey, &Facts)> {
        self.services.by_key.iter().map(|(key, facts)| (key, &**facts))
    }

    /// Whether a cached Service has the value. An IPAddress alone may belong to a request that is never stored.
    pub(crate) fn is_stored(&self, value: Value) -> bool {
        match value {
            Value::Address(address) => !self.live.services_with(address).is_empty(),
            Value::Port(port) => !self.allocations().ports.holders(port).is_empty(),
        }
    }

    /// The Services that lack a value.
    pub fn lacking(&self) -> &BTreeSet<ServiceKey> {
        &self.services.waiting
    }

    /// Logs the allocations and releases from now on.
    pub(crate) const fn log_values(&mut self) {
        self.services.are_logged = true;
    }

    /// Records that a list of Services begins.
    pub(in crate::ledger) fn relist_services(&mut self) {
        self.services.stale = self.services.by_key.keys().cloned().collect();
    }

    /// Adds or updates a Service, unless the cache has the same version or a newer one.
    pub fn set_service(&mut self, service: &Service, now: Seconds) {
        let key = key_of(service);
        let version = version_of(&service.metadata);
        let uid = Uid::from(service.metadata.uid.as_deref().unwrap_or_default());
        let is_stale = self.services.stale.remove(&key);
        self.releases.cursor.services = self.releases.cursor.services.max(version);
        // The response to a write usually arrives before the watch delivers the same version.
        let is_same = |old: &Facts| old.version == version && version < u64::MAX && old.uid == uid;
        if !is_stale && self.service(&key).is_some_and(|old| old.version > version || is_same(old)) {
            return;
        }
        // The Service shares the memory of its key with its entries.
        let key = self.entries.table.shared_key(&key).cloned().unwrap_or(key);
        let mut facts = Box::new(Facts::of(&key, uid, service));
        if let Some(labels) = &mut facts.labels {
            labels.share_keys(&mut self.services.label_keys);
        }
        if is_stale && self.service(&key) == Some(&facts) {
            return;
        }
        let old = self.services.by_key.remove(&key);
        self.move_values(&key, old.as_deref(), Some(&facts), now);
        self.services.by_key.insert(key.clone(), facts);
        self.recheck_service(&key, now);
        let event = if old.is_some() { Event::ServiceChanged } else { Event::ServiceAdded };
        self.changes.service(&key, &(event, None));
    }

    /// Removes a Service that a watch or a list shows to be deleted at `version`. A newer Service of that name stays.
    pub(in crate::ledger) fn service_gone(&mut self, key: &ServiceKey, version: Option<u64>, now: Seconds) {
        let is_stale = self.services.stale.contains(key);
        let is_older = |cached: &Facts| is_stale || version.is_none_or(|gone| cached.version <= gone);
        if self.service(key).is_some_and(is_older) {
            self.remove_service(key, now);
        }
    }

    /// Removes a Service, whatever its version.
    pub fn remove_service(&mut self, key: &ServiceKey, now: Seconds) {
        self.services.stale.remove(key);
        let Some(old) = self.services.by_key.remove(key) else { return };
        self.move_values(key, Some(&old), None, now);
        self.recheck_service(key, now);
        self.changes.service(key, &(Event::ServiceDeleted, None));
        self.changes.usage();
        for address in old.addresses() {
            self.notify_address_holders(*address, &(Event::CameFree, None));
        }
        for (port, _) in old.ports() {
            self.notify_port_holders(*port, &(Event::CameFree, None));
        }
        self.wake_waiting();
    }

    /// Updates every index of values for a Service that changes from `old` to `new`.
    fn move_values(&mut self, key: &ServiceKey, old: Option<&Facts>, new: Option<&Facts>, now: Seconds) {
        // The allocation controller logs the values that it fills in.
        let is_filled_in = self.mode == Mode::Allocate
            && old.and_then(Facts::lacking).is_some()
            && new.is_some_and(|new| new.lacking().is_none());
        if self.services.are_logged && !is_filled_in {
            log::changed_values(&self.live.pools, key, old, new);
        }
        let is_kept = |value| new.is_some_and(|new| new.values().any(|kept| kept == value));
        for value in old.into_iter().flat_map(Facts::values).filter(|value| !is_kept(*value)) {
            self.entries.forget_loss(value);
        }
        if let Some(old) = old.filter(|_| self.mode == Mode::Admit) {
            self.releases.supersede(old.version);
            if new.is_none_or(|new| new.values().ne(old.values())) {
                self.releases.change_values(key, old.version);
            }
            for value in old.values().filter(|value| !is_kept(*value)) {
                self.releases.record(value).services = old.version;
            }
        }
        self.users.update(&self.live.pools, key, old, new);

        let old_ports = old.and_then(Facts::held);
        let new_ports = new.and_then(Facts::held);
        let old_addresses = old.map(Facts::addresses).unwrap_or_default();
        let new_addresses = new.map(Facts::addresses).unwrap_or_default();
        self.live.set_service(old_ports, new_ports, now);
        self.live.move_addresses(key, old_addresses, new_addresses, now);
        self.update_unbound(old_addresses.iter().chain(new_addresses).copied());
        if old_addresses != new_addresses || old_ports.is_some() || new_ports.is_some() {
            self.changes.usage();
        }

        if new.and_then(Facts::lacking).is_some() {
            self.services.waiting.insert(key.clone());
        } else {
            self.services.waiting.remove(key);
        }
    }

    /// Enqueues the next few Services that lack a value, because one may have become available.
    pub(super) fn wake_waiting(&mut self) {
        let Services { waiting, last_woken, .. } = &mut self.services;
        let from = last_woken.take().map_or(Bound::Unbounded, Bound::Excluded);
        for key in waiting.range((from, Bound::Unbounded)).chain(waiting.iter()).take(WOKEN) {
            self.changes.service(key, &(Event::CameFree, None));
            *last_woken = Some(key.clone());
        }
    }
}
