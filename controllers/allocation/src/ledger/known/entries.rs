//! The cached entries, which are the IPAddress and NodePort objects.

use std::collections::BTreeSet;

use foldhash::HashSet;
use k8s_openapi::api::networking::v1::IPAddress;
use service_allocators::ServiceKey;
use service_allocators::pools::{Seconds, Value};
use service_api::crds::NodePort;

use super::entry_table::EntryTable;
use super::{Happened, Known, Mode};
use crate::ledger::entry::{Entry, EntryChange, EntryKind};

/// What can follow the number in the name of a NodePort.
const PORT_SUFFIXES: [&str; 4] = ["", "-sctp", "-tcp", "-udp"];

/// The kind and name of an entry.
type EntryId = (EntryKind, Box<str>);

#[derive(Debug, Default)]
pub(super) struct Entries {
    pub(super) table: EntryTable,
    /// Those that were cached when the current list began. Any version replaces them, because etcd may have been restored.
    stale: HashSet<EntryId>,
    /// Those that were deleted while their Service had their value, until they are recreated.
    lost: BTreeSet<EntryId>,
    /// The names of the NodePorts that users created.
    manual_ports: BTreeSet<Box<str>>,
}

impl Entries {
    fn is_stale(&self, kind: EntryKind, name: &str) -> bool {
        !self.stale.is_empty() && self.stale.contains(&(kind, name.into()))
    }

    /// Returns whether the entry was stale.
    fn clear_stale(&mut self, kind: EntryKind, name: &str) -> bool {
        !self.stale.is_empty() && self.stale.remove(&(kind, name.into()))
    }

    /// An entry is no longer missed once its Service has released the value.
    pub(super) fn forget_loss(&mut self, value: Value) {
        match value {
            Value::Address(address) => {
                self.lost.remove(&(EntryKind::Address, address.to_string().into()));
            }
            Value::Port(port) => {
                for suffix in PORT_SUFFIXES {
                    self.lost.remove(&(EntryKind::Port, format!("{port}{suffix}").into()));
                }
            }
        }
    }
}

/// Whether an entry only reserves its value for a create in flight. Adding or dropping one enqueues no Service: otherwise each
/// failed create would trigger the next one immediately, without any backoff.
const fn is_reservation(entry: &Entry) -> bool {
    entry.version == 0
}

impl Known {
    /// The entries whose parent is this Service.
    pub fn entries_of(&self, key: &ServiceKey) -> impl Iterator<Item = &Entry> {
        self.entries.table.of(key)
    }

    /// The entry of a value.
    pub fn entry(&self, kind: EntryKind, name: &str) -> Option<&Entry> {
        self.entries.table.get(kind, name)
    }

    /// All entries.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.table.iter()
    }

    /// The names of all entries of a kind.
    pub(in crate::ledger) fn names_of(&self, kind: EntryKind) -> impl Iterator<Item = &str> {
        self.entries().filter(move |entry| entry.kind == kind).map(|entry| &*entry.name)
    }

    /// Whether the entry of a value was deleted while its Service still has that value.
    pub fn was_lost(&self, kind: EntryKind, name: &str) -> bool {
        self.entries.lost.contains(&(kind, name.into()))
    }

    /// An entry that the audit deleted is not lost, even if its Service took the value again while the deletion was in flight.
    pub(crate) fn deleted_by_audit(&mut self, entry: &Entry) {
        self.entries.lost.remove(&(entry.kind, entry.name.clone()));
    }

    /// Whether users have created NodePorts to keep ports from Services.
    pub(crate) fn has_manual_ports(&self) -> bool {
        !self.entries.manual_ports.is_empty()
    }

    /// The NodePort that a user created to keep `port` for something other than this Service.
    pub(crate) fn manual_port(&self, port: u16, service: &ServiceKey) -> Option<&Entry> {
        PORT_SUFFIXES
            .iter()
            .filter_map(|suffix| self.entry(EntryKind::Port, &format!("{port}{suffix}")))
            .find(|entry| !entry.managed && entry.parent.as_ref() != Some(service))
    }

    /// Records that a list of entries begins. Those whose create awaits its response are newer than any list.
    pub(in crate::ledger) fn relist_entries(&mut self, kind: EntryKind) {
        let stored = self.entries.table.iter().filter(|entry| entry.kind == kind && entry.version > 0);
        self.entries.stale.extend(stored.map(|entry| (kind, entry.name.clone())));
    }

    /// Adds or updates an IPAddress, unless the cache has a newer version.
    pub fn set_address(&mut self, address: &IPAddress, now: Seconds) {
        self.set_entry(Entry::of_address(address), now);
    }

    /// Adds or updates a NodePort, unless the cache has a newer version.
    pub fn set_port(&mut self, port: &NodePort, now: Seconds) {
        let entry = Entry::of_port(port);
        if entry.managed && self.mode == Mode::Admit {
            self.remove_entry(entry.kind, &entry.name, now);
        } else {
            self.set_entry(entry, now);
        }
    }

    /// Adds or updates an entry, unless the cache has a newer version. One that is about to be created has version 0 and no UID.
    pub fn set_entry(&mut self, mut entry: Entry, now: Seconds) {
        self.share_parent_key(&mut entry);
        if entry.kind == EntryKind::Address {
            self.releases.cursor.addresses = self.releases.cursor.addresses.max(entry.version);
        }
        let is_stale = self.entries.clear_stale(entry.kind, &entry.name);
        let old = self.entries.table.get(entry.kind, &entry.name);
        if old.is_some_and(|old| *old == entry || (!is_stale && old.version > entry.version)) {
            return;
        }
        if old.is_none_or(|old| old.port != entry.port) {
            self.changes.usage();
        }
        let change = if old.is_some() { EntryChange::Updated } else { EntryChange::Added };
        let name = (!self.changes.is_muted()).then(|| (*entry.name).into());
        let happened = (entry.kind.event(change), name);
        if let Some(old_parent) = old.and_then(|old| old.parent.as_ref()) {
            self.changes.service(old_parent, &happened);
        }
        self.allocate(&entry, now);
        self.notify_services_of(&entry, &happened);
        if !self.entries.lost.is_empty() {
            self.entries.lost.remove(&(entry.kind, entry.name.clone()));
        }
        let address = entry.address();
        self.entries.table.insert(entry);
        self.update_unbound(address);
    }

    /// Removes an entry that a watch or a list shows to be deleted at `version`. A newer entry of that name stays, and so does one
    /// whose create awaits its response.
    pub(in crate::ledger) fn entry_gone(
        &mut self,
        kind: EntryKind,
        name: &str,
        version: Option<u64>,
        now: Seconds,
    ) {
        let is_stale = self.entries.is_stale(kind, name);
        let is_older = |cached: &Entry| {
            is_stale || (cached.version > 0 && version.is_none_or(|gone| cached.version <= gone))
        };
        if self.entry(kind, name).is_some_and(is_older) {
            self.remove_entry(kind, name, now);
        }
    }

    /// Removes an entry, whatever its version.
    pub fn remove_entry(&mut self, kind: EntryKind, name: &str, now: Seconds) {
        self.entries.clear_stale(kind, name);
        let Some(old) = self.entries.table.remove(kind, name) else { return };
        self.release(&old, now);
        self.update_unbound(old.address());
        if self.is_held_by_its_parent(&old) {
            self.entries.lost.insert((kind, name.into()));
        }
        self.notify_services_of(&old, &(kind.event(EntryChange::Deleted), Some(name.into())));
        self.changes.usage();
        if !is_reservation(&old) {
            self.wake_waiting();
        }
    }

    /// Makes the entry share the memory of its parent's key with the Service and its other entries.
    fn share_parent_key(&self, entry: &mut Entry) {
        let Some(parent) = &mut entry.parent else { return };
        let of_service = self.services.by_key.get_key_value(parent).map(|(key, _)| key);
        if let Some(key) = of_service.or_else(|| self.entries.table.shared_key(parent)) {
            *parent = key.clone();
        }
    }

    fn allocate(&mut self, entry: &Entry, now: Seconds) {
        if entry.kind == EntryKind::Address {
            return self.live.set_address(&entry.name, now);
        }
        if entry.managed {
            self.entries.manual_ports.remove(&entry.name);
        } else {
            self.entries.manual_ports.insert(entry.name.clone());
        }
        if let Some(spec) = &entry.port {
            self.live.set_port(&NodePort::new(&entry.name, (**spec).clone()), now);
        }
    }

    fn release(&mut self, entry: &Entry, now: Seconds) {
        if entry.kind == EntryKind::Port {
            self.entries.manual_ports.remove(&entry.name);
            return self.live.remove_port(&entry.name, now);
        }
        self.live.remove_address(&entry.name, || None, now);
        if let Some(address) = entry.address().filter(|_| self.mode == Mode::Admit) {
            self.releases.record(Value::Address(address)).addresses = entry.version;
        }
    }

    fn is_held_by_its_parent(&self, entry: &Entry) -> bool {
        let recorded = entry.address().map(Value::Address).or(entry.number().map(Value::Port));
        let parent = entry.parent.as_ref().and_then(|key| self.service(key));
        parent.is_some_and(|parent| parent.values().any(|value| Some(value) == recorded))
    }

    /// Notifies the entry's parent, and every Service that has its value.
    fn notify_services_of(&mut self, entry: &Entry, happened: &Happened) {
        if is_reservation(entry) {
            return;
        }
        if let Some(parent) = &entry.parent {
            self.changes.service(parent, happened);
        }
        if let Some(address) = entry.address() {
            self.notify_address_holders(address, happened);
        }
        if let Some(port) = entry.number() {
            self.notify_port_holders(port, happened);
        }
    }
}
