//! Updates the cache as soon as the API server responds to one of our requests, without waiting for the watches.
//!
//! A *record* is an IPAddress or NodePort object. It is *assumed*, with version 0, while the request that creates it is in flight.
//!
//! The object from a response stays cached until a watch event or a new list replaces it. If the watch has already delivered the deletion
//! of an object, a response never brings that object back.

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::Seconds;
use service_client::text::Uid;

use super::LedgerCache;
use crate::ledger::record::{Record, RecordKind};

/// The UID and version of a cached object. It is taken before a request, to see afterwards whether the cache has changed.
pub(crate) type CachedVersion = Option<(Uid, u64)>;

impl LedgerCache {
    /// Updates a cached Service from a response, and returns true. Returns false if the Service is not cached. In that case, the watch
    /// has already delivered its deletion, or will deliver its creation.
    pub(crate) fn apply_service_response(&mut self, service: &Service, now: Seconds) -> bool {
        let is_cached = self.service(&ServiceKey::of(service)).is_some();
        if is_cached {
            self.set_service(service, now);
        }
        is_cached
    }

    /// The UID and version of a cached Service.
    pub(crate) fn service_version(&self, key: &ServiceKey) -> CachedVersion {
        self.service(key).map(|cached| (cached.uid.clone(), cached.version))
    }

    /// Removes a Service that a request did not find, and returns true. If the cached Service has changed since `before`, this keeps it
    /// and returns false.
    pub(crate) fn service_not_found(
        &mut self,
        key: &ServiceKey,
        before: &CachedVersion,
        now: Seconds,
    ) -> bool {
        let is_unchanged = self.service_version(key) == *before;
        if is_unchanged {
            self.remove_service(key, now);
        }
        is_unchanged
    }

    /// Like [`apply_service_response`](Self::apply_service_response), for a record. An assumed record counts as cached.
    pub(crate) fn apply_record_response(&mut self, record: Record, now: Seconds) -> bool {
        let is_cached = self.record(record.kind, &record.name).is_some();
        if is_cached {
            self.set_record(record, now);
        }
        is_cached
    }

    /// The UID and version of a cached record.
    pub(crate) fn record_version(&self, kind: RecordKind, name: &str) -> CachedVersion {
        self.record(kind, name).map(|cached| (cached.uid.clone(), cached.version))
    }

    /// Like [`service_not_found`](Self::service_not_found), for a record. Also used after our own request has deleted the record.
    pub(crate) fn record_not_found(
        &mut self,
        kind: RecordKind,
        name: &str,
        before: &CachedVersion,
        now: Seconds,
    ) -> bool {
        let is_unchanged = self.record_version(kind, name) == *before;
        if is_unchanged {
            self.remove_record(kind, name, now);
        }
        is_unchanged
    }

    /// Removes a record that we have deleted or failed to create, unless the cache has another version of it.
    pub(crate) fn forget_record(&mut self, record: &Record, now: Seconds) {
        self.record_not_found(record.kind, &record.name, &Some((record.uid.clone(), record.version)), now);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use service_allocators::PortSharing;
    use service_controller::report::trigger::Event;

    use super::*;
    use crate::ledger::{Changes, Ledger};

    const NOW: Seconds = 1_000_000;

    fn ledger() -> Ledger {
        Ledger::new("30000-30009".parse().unwrap(), PortSharing::WithinService, |_: Changes| {})
    }

    fn service(version: u64) -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "a", "namespace": "shop", "uid": "uid-a", "resourceVersion": version.to_string()},
            "spec": {"type": "ClusterIP", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"]}}))
        .unwrap()
    }

    fn record(uid: &str, version: u64) -> Record {
        let address = json!({"metadata": {"name": "10.96.0.5", "uid": uid, "resourceVersion": version.to_string()},
            "spec": {"parentRef": {"resource": "services", "namespace": "shop", "name": "a"}}});
        Record::of_address(&serde_json::from_value(address).unwrap())
    }

    fn assumed_record() -> Record {
        record("", 0)
    }

    fn key() -> ServiceKey {
        ServiceKey::new("shop", "a")
    }

    #[test]
    fn a_response_does_not_restore_a_deleted_object() {
        ledger().with(|cache| {
            cache.set_service(&service(5), NOW);
            cache.service_deleted(&key(), Some(7), NOW);
            assert!(!cache.apply_service_response(&service(6), NOW));
            assert!(cache.service(&key()).is_none());
            cache.set_record(record("record-uid", 5), NOW);
            cache.record_deleted(RecordKind::Address, "10.96.0.5", Some(7), NOW);
            assert!(!cache.apply_record_response(record("record-uid", 6), NOW));
            assert!(cache.record(RecordKind::Address, "10.96.0.5").is_none());
        });
    }

    #[test]
    fn not_found_keeps_an_object_that_changed_during_the_request() {
        ledger().with(|cache| {
            cache.set_service(&service(5), NOW);
            let before = cache.service_version(&key());
            cache.set_service(&service(8), NOW);
            assert!(!cache.service_not_found(&key(), &before, NOW));
            let before = cache.service_version(&key());
            assert!(cache.service_not_found(&key(), &before, NOW) && cache.service(&key()).is_none());
            cache.set_record(record("old", 5), NOW);
            let before = cache.record_version(RecordKind::Address, "10.96.0.5");
            cache.record_deleted(RecordKind::Address, "10.96.0.5", Some(6), NOW);
            cache.set_record(record("new", 9), NOW);
            assert!(!cache.record_not_found(RecordKind::Address, "10.96.0.5", &before, NOW));
            assert!(cache.record(RecordKind::Address, "10.96.0.5").is_some());
        });
    }

    #[test]
    fn record_deleted_keeps_an_assumed_record_of_the_same_name() {
        ledger().with(|cache| {
            cache.set_record(assumed_record(), NOW);
            cache.record_deleted(RecordKind::Address, "10.96.0.5", Some(6), NOW);
            cache.record_deleted(RecordKind::Address, "10.96.0.5", None, NOW);
            assert!(cache.apply_record_response(record("record-uid", 9), NOW));
        });
    }

    #[test]
    fn a_failed_create_enqueues_no_service() {
        ledger().with(|cache| {
            let mut pending = service(5);
            pending.spec = Some(k8s_openapi::api::core::v1::ServiceSpec::default());
            cache.set_service(&pending, NOW);
            assert!(cache.pending_services().contains(&key()));
            cache.changes.take();
            cache.set_record(assumed_record(), NOW);
            cache.remove_record(RecordKind::Address, "10.96.0.5", NOW);
            assert!(cache.changes.take().services.is_empty());
        });
    }

    #[test]
    fn a_relist_replaces_cached_objects_even_with_older_versions() {
        ledger().with(|cache| {
            cache.set_service(&service(50), NOW);
            cache.set_record(record("record-uid", 50), NOW);
            cache.set_service(&service(8), NOW);
            assert_eq!(cache.service(&key()).map(|cached| cached.version), Some(50));
            cache.begin_service_list();
            cache.begin_record_list(RecordKind::Address);
            cache.set_service(&service(8), NOW);
            cache.set_record(record("record-uid", 7), NOW);
            let record = cache.record(RecordKind::Address, "10.96.0.5");
            assert_eq!(
                (cache.service(&key()).map(|cached| cached.version), record.map(|cached| cached.version)),
                (Some(8), Some(7))
            );
            cache.set_service(&service(3), NOW);
            assert_eq!(
                cache.service(&key()).map(|cached| cached.version),
                Some(8),
                "an older version replaces the cached Service only once per list"
            );
        });
    }

    #[test]
    fn a_write_survives_a_list_only_if_it_is_newer() {
        ledger().with(|cache| {
            cache.set_service(&service(5), NOW);
            cache.set_record(assumed_record(), NOW);
            cache.begin_service_list();
            cache.begin_record_list(RecordKind::Address);
            cache.apply_service_response(&service(21), NOW);
            cache.apply_record_response(record("record-uid", 22), NOW);
            // The list is at version 20.
            cache.set_service(&service(5), NOW);
            cache.record_deleted(RecordKind::Address, "10.96.0.5", Some(20), NOW);
            assert_eq!(cache.service(&key()).map(|cached| cached.version), Some(21));
            assert!(cache.record(RecordKind::Address, "10.96.0.5").is_some());
            // The response at version 23 arrives late: the Service was deleted before the list at version 30.
            cache.begin_service_list();
            cache.apply_service_response(&service(23), NOW);
            cache.service_deleted(&key(), Some(30), NOW);
            assert!(cache.service(&key()).is_none());
        });
    }

    #[test]
    fn changes_omit_unchanged_objects_and_keep_the_first_event() {
        ledger().with(|cache| {
            cache.set_service(&service(5), NOW);
            cache.set_record(record("record-uid", 6), NOW);
            let changes = cache.changes.take();
            assert_eq!(changes.services[&key()], (Event::ServiceAdded, None));
            cache.begin_service_list();
            cache.begin_record_list(RecordKind::Address);
            cache.set_service(&service(5), NOW);
            cache.set_record(record("record-uid", 6), NOW);
            assert!(cache.changes.take().is_empty());
            cache.set_record(record("record-uid", 7), NOW);
            cache.set_service(&service(8), NOW);
            let changes = cache.changes.take();
            assert_eq!(changes.services[&key()], (Event::AddressChanged, Some("10.96.0.5".into())));
            assert!(!changes.usage, "nothing was allocated or released");
        });
    }

    #[test]
    fn a_muted_ledger_caches_everything_and_notifies_only_of_later_changes() {
        let notified = std::sync::Arc::new(parking_lot::Mutex::new(Vec::new()));
        let received = std::sync::Arc::clone(&notified);
        let listener = move |changes: Changes| received.lock().extend(changes.services.into_keys());
        let ledger =
            Ledger::new("30000-30009".parse().unwrap(), PortSharing::WithinService, listener).muted();
        ledger.with(|cache| {
            cache.set_service(&service(5), NOW);
            cache.set_record(record("record-uid", 6), NOW);
        });
        ledger.unmute();
        ledger
            .with(|cache| assert!(cache.service(&key()).is_some() && cache.records_of(&key()).count() == 1));
        assert!(notified.lock().is_empty());
        ledger.with(|cache| cache.remove_record(RecordKind::Address, "10.96.0.5", NOW));
        assert_eq!(*notified.lock(), [key()]);
    }
}
