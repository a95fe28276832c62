//! The cached records, which are the IPAddress and NodePort objects.
//!
//! Each record marks one value as allocated to its parent. A record is *managed* if kube-apiserver or our controllers created it. An
//! *assumed* record is a placeholder for an object whose create request has had no response yet.

use std::collections::BTreeSet;
use std::net::IpAddr;

use foldhash::HashSet;
use k8s_openapi::api::networking::v1::IPAddress;
use service_allocators::ServiceKey;
use service_allocators::pools::{Seconds, Value};
use service_api::crds::NodePort;

use super::record_table::RecordTable;
use super::{ChangeCause, LedgerCache, Mode};
use crate::ledger::record::{Record, RecordChange, RecordKind};

/// The suffixes that can follow the number in the name of a NodePort.
const PORT_SUFFIXES: [&str; 4] = ["", "-sctp", "-tcp", "-udp"];

/// The kind and name of a record.
type RecordId = (RecordKind, Box<str>);

#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) table: RecordTable,
    /// The records that were cached when the current list began. The listed version replaces such a record even if it is older,
    /// because etcd may have been restored from a backup.
    awaiting_relist: HashSet<RecordId>,
    /// The records that were deleted while their Service still had their value. A record stays in this set until it is recreated.
    lost: BTreeSet<RecordId>,
    /// The names of the managed NodePorts that were added after the first lists.
    ///
    /// A cool-down is the time for which a pool withholds a released port. For these ports, the watch of Services starts the cool-down
    /// when a Service releases the port. For an older NodePort, that watch may have missed the release, so the deletion of the NodePort
    /// starts the cool-down.
    ports_added_after_sync: HashSet<Box<str>>,
}

impl Records {
    fn awaits_relist(&self, kind: RecordKind, name: &str) -> bool {
        !self.awaiting_relist.is_empty() && self.awaiting_relist.contains(&(kind, name.into()))
    }

    /// Removes a record from `awaiting_relist`. Returns whether it was in that set.
    fn mark_relisted(&mut self, kind: RecordKind, name: &str) -> bool {
        !self.awaiting_relist.is_empty() && self.awaiting_relist.remove(&(kind, name.into()))
    }

    /// A record is no longer lost once its Service has released the value.
    pub(super) fn forget_loss(&mut self, value: Value) {
        match value {
            Value::Address(address) => {
                self.lost.remove(&(RecordKind::Address, address.to_string().into()));
            }
            Value::Port(port) => {
                for suffix in PORT_SUFFIXES {
                    self.lost.remove(&(RecordKind::Port, format!("{port}{suffix}").into()));
                }
            }
        }
    }
}

impl LedgerCache {
    /// The records whose parent is this Service.
    pub fn records_of(&self, key: &ServiceKey) -> impl Iterator<Item = &Record> {
        self.records.table.of(key)
    }

    /// The record of a value.
    pub fn record(&self, kind: RecordKind, name: &str) -> Option<&Record> {
        self.records.table.get(kind, name)
    }

    /// All records.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.table.iter()
    }

    /// The names of all records of a kind.
    pub(in crate::ledger) fn names_of(&self, kind: RecordKind) -> impl Iterator<Item = &str> {
        self.records().filter(move |record| record.kind == kind).map(|record| &*record.name)
    }

    /// Whether a record has been deleted although its Service still has the value.
    pub(crate) fn was_lost(&self, kind: RecordKind, name: &str) -> bool {
        self.records.lost.contains(&(kind, name.into()))
    }

    /// Ensures that a record does not count as lost when the audit itself deleted it. The record can be in `lost` if its Service took the
    /// value again during the deletion.
    pub(crate) fn note_deletion_by_audit(&mut self, record: &Record) {
        self.records.lost.remove(&(record.kind, record.name.clone()));
    }

    /// The user-created NodePort for `port`, unless its parent is this Service.
    pub(crate) fn manual_port(&self, port: u16, service: &ServiceKey) -> Option<&Record> {
        PORT_SUFFIXES
            .iter()
            .filter_map(|suffix| self.record(RecordKind::Port, &format!("{port}{suffix}")))
            .find(|record| !record.managed && record.parent.as_ref() != Some(service))
    }

    /// Notes that a list of IPAddresses or NodePorts begins. Assumed records are newer than any list, so `awaiting_relist` omits them.
    pub(in crate::ledger) fn begin_record_list(&mut self, kind: RecordKind) {
        let stored = self.records.table.iter().filter(|record| record.kind == kind && !record.is_assumed());
        self.records.awaiting_relist.extend(stored.map(|record| (kind, record.name.clone())));
    }

    /// Adds or updates an IPAddress, unless the cache has a newer version.
    pub(crate) fn set_address(&mut self, address: &IPAddress, now: Seconds) {
        self.set_record(Record::of_address(address), now);
    }

    /// Adds or updates a NodePort, unless the cache has a newer version.
    pub(crate) fn set_port(&mut self, port: &NodePort, now: Seconds) {
        let record = Record::of_port(port);
        if record.managed && self.mode == Mode::Admit {
            self.remove_record(record.kind, &record.name, now);
        } else {
            self.set_record(record, now);
        }
    }

    /// Adds or updates a record, unless the cache has a newer version. The record may be [assumed](Record::is_assumed).
    pub(crate) fn set_record(&mut self, mut record: Record, now: Seconds) {
        self.share_parent_key(&mut record);
        if record.kind == RecordKind::Address {
            self.releases.seen.addresses = self.releases.seen.addresses.max(record.version);
        }
        let awaits_relist = self.records.mark_relisted(record.kind, &record.name);
        let old = self.records.table.get(record.kind, &record.name);
        if old.is_some_and(|old| *old == record || (!awaits_relist && old.version > record.version)) {
            return;
        }
        if old.is_none_or(|old| old.port != record.port) {
            self.changes.note_values(&self.tracker.pools, record.value());
        }
        let change = if old.is_some() { RecordChange::Updated } else { RecordChange::Added };
        let name = (!self.changes.is_muted()).then(|| (*record.name).into());
        let cause = (record.kind.event(change), name);
        if let Some(old_parent) = old.and_then(|old| old.parent.as_ref()) {
            self.changes.note_service_change(old_parent, &cause);
        }
        if old.is_none() && record.kind == RecordKind::Port && record.managed && self.kinds.is_complete() {
            self.records.ports_added_after_sync.insert(record.name.clone());
        }
        self.track_value(&record, now);
        self.notify_services_of(&record, &cause);
        if !self.records.lost.is_empty() {
            self.records.lost.remove(&(record.kind, record.name.clone()));
        }
        let address = record.address();
        self.records.table.insert(record);
        self.update_unbound(address);
    }

    /// Removes a record because a watch or a list has shown its deletion at `version`. A newer record of that name stays, and so does an
    /// assumed record.
    pub(in crate::ledger) fn record_deleted(
        &mut self,
        kind: RecordKind,
        name: &str,
        version: Option<u64>,
        now: Seconds,
    ) {
        let awaits_relist = self.records.awaits_relist(kind, name);
        let is_older = |cached: &Record| {
            awaits_relist
                || (!cached.is_assumed()
                    && version.is_none_or(|deleted_version| cached.version <= deleted_version))
        };
        if self.record(kind, name).is_some_and(is_older) {
            self.remove_record(kind, name, now);
        }
    }

    /// Removes a record, whatever its version.
    pub(crate) fn remove_record(&mut self, kind: RecordKind, name: &str, now: Seconds) {
        self.records.mark_relisted(kind, name);
        let Some(old) = self.records.table.remove(kind, name) else { return };
        self.untrack_value(&old, now);
        self.update_unbound(old.address());
        if self.is_held_by_its_parent(&old) {
            self.records.lost.insert((kind, name.into()));
        }
        self.notify_services_of(&old, &(kind.event(RecordChange::Deleted), Some(name.into())));
        self.changes.note_values(&self.tracker.pools, old.value());
        if !old.is_assumed() {
            self.enqueue_pending();
        }
    }

    /// Replaces the record's parent key with the copy that is already cached, to save memory.
    fn share_parent_key(&self, record: &mut Record) {
        let Some(parent) = &mut record.parent else { return };
        let service_key = self.services.by_key.get_key_value(parent).map(|(key, _)| key);
        if let Some(key) = service_key.or_else(|| self.records.table.shared_key(parent)) {
            *parent = key.clone();
        }
    }

    /// Marks the value of a record as allocated.
    fn track_value(&mut self, record: &Record, now: Seconds) {
        if record.kind == RecordKind::Address {
            return self.tracker.set_address(&record.name, now);
        }

        if let Some(spec) = &record.port {
            self.tracker.set_port(&NodePort::new(&record.name, (**spec).clone()), now);
        }
    }

    /// Marks the value of a record as free, unless a Service has it.
    fn untrack_value(&mut self, record: &Record, now: Seconds) {
        if record.kind == RecordKind::Port {
            if self.records.ports_added_after_sync.remove(&record.name) {
                return self.tracker.remove_port_without_cool_down(&record.name);
            }
            return self.tracker.remove_port(&record.name, now);
        }
        self.tracker.remove_address(&record.name, || None, now);
        if let Some(address) = record.address().filter(|_| self.mode == Mode::Admit) {
            self.releases.note_deleted_ip_address(Value::Address(address), record.version);
        }
    }

    fn is_held_by_its_parent(&self, record: &Record) -> bool {
        let parent = record.parent.as_ref().and_then(|key| self.service(key));
        parent.zip(record.value()).is_some_and(|(parent, value)| parent.has_value(value))
    }

    /// Notifies the record's parent, and every Service that has its value, unless the record is only assumed.
    fn notify_services_of(&mut self, record: &Record, cause: &ChangeCause) {
        // A notification about an assumed record would retry each failed create immediately, without any backoff.
        if record.is_assumed() {
            return;
        }
        if let Some(parent) = &record.parent {
            self.changes.note_service_change(parent, cause);
        }
        if let Some(address) = record.address() {
            self.changes.note_address_holders(&self.tracker, address, cause);
        }
        if let Some(port) = record.number() {
            self.changes.note_port_holders(&self.tracker, port, cause);
        }
    }

    /// Must be called for the addresses whose Service or IPAddress has changed.
    pub(super) fn update_unbound(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        if self.mode != Mode::Admit {
            return;
        }
        for address in addresses {
            let is_unbound = self.tracker.services_with(address).is_empty()
                && self
                    .record(RecordKind::Address, &address.to_string())
                    .is_some_and(|record| record.managed);
            self.unbound.set(address, is_unbound);
        }
    }
}
