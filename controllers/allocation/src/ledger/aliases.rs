//! Aliases for renamed items, so that the names from earlier releases still work. New code uses the current names.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::Seconds;

pub use super::{
    CachedService as Facts, CachedVersion as Mark, ChangeCause as Happened, LedgerCache as Known,
    Record as Entry, RecordKind as EntryKind, Trimmed as Lean, WatchOptions as Wanted, WatchProgress as Fed,
    watch_cluster as feed,
};
use super::{CachedService, CachedVersion, LedgerCache, Record, RecordKind};

impl CachedService {
    /// The name that earlier releases used for [`Self::pending`].
    pub fn lacking(&self) -> Option<&Service> {
        self.pending()
    }
}

impl LedgerCache {
    /// The name that earlier releases used for [`Self::pending_services`].
    pub fn lacking(&self) -> &BTreeSet<ServiceKey> {
        self.pending_services()
    }

    /// The name that earlier releases used for [`Self::record`].
    pub fn entry(&self, kind: RecordKind, name: &str) -> Option<&Record> {
        self.record(kind, name)
    }

    /// The name that earlier releases used for [`Self::records`].
    pub fn entries(&self) -> impl Iterator<Item = &Record> {
        self.records()
    }

    /// The name that earlier releases used for [`Self::records_of`].
    pub fn entries_of(&self, key: &ServiceKey) -> impl Iterator<Item = &Record> {
        self.records_of(key)
    }

    /// The name that earlier releases used for [`Self::set_record`].
    pub fn set_entry(&mut self, record: Record, now: Seconds) {
        self.set_record(record, now);
    }

    /// The name that earlier releases used for [`Self::remove_record`].
    pub fn remove_entry(&mut self, kind: RecordKind, name: &str, now: Seconds) {
        self.remove_record(kind, name, now);
    }

    /// The name that earlier releases used for [`Self::apply_service_response`].
    pub fn answer_service(&mut self, service: &Service, now: Seconds) -> bool {
        self.apply_service_response(service, now)
    }

    /// The name that earlier releases used for [`Self::apply_record_response`].
    pub fn answer_entry(&mut self, record: Record, now: Seconds) -> bool {
        self.apply_record_response(record, now)
    }

    /// The name that earlier releases used for [`Self::service_version`].
    pub fn mark_of_service(&self, key: &ServiceKey) -> CachedVersion {
        self.service_version(key)
    }

    /// The name that earlier releases used for [`Self::record_version`].
    pub fn mark_of_entry(&self, kind: RecordKind, name: &str) -> CachedVersion {
        self.record_version(kind, name)
    }

    /// The name that earlier releases used for [`Self::record_not_found`].
    pub fn entry_not_found(
        &mut self,
        kind: RecordKind,
        name: &str,
        before: &CachedVersion,
        now: Seconds,
    ) -> bool {
        self.record_not_found(kind, name, before, now)
    }
}
