//! Responses to our own requests, as an overlay on the watches.
//!
//! A response updates a cached object until the watch delivers a newer version or begins a list. It never restores an object
//! whose deletion the watch has delivered.

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::Seconds;

use super::Known;
use super::services::key_of;
use crate::ledger::entry::{Entry, EntryKind};
use crate::text::Uid;

/// The UID and version of a cached object. It is taken before a request, to see afterwards whether the cache has changed.
pub type Mark = Option<(Uid, u64)>;

impl Known {
    /// Applies a Service from a response, and returns true. If it is not cached, it is ignored: the watch has either delivered
    /// its deletion or will deliver its creation.
    pub fn answer_service(&mut self, service: &Service, now: Seconds) -> bool {
        let is_cached = self.service(&key_of(service)).is_some();
        if is_cached {
            self.set_service(service, now);
        }
        is_cached
    }

    /// The mark of a Service.
    pub fn mark_of_service(&self, key: &ServiceKey) -> Mark {
        self.service(key).map(|cached| (cached.uid.clone(), cached.version))
    }

    /// Removes a Service that a request did not find, and returns true. If it has changed in the cache since `mark`, it stays.
    pub fn service_not_found(&mut self, key: &ServiceKey, mark: &Mark, now: Seconds) -> bool {
        let is_unchanged = self.mark_of_service(key) == *mark;
        if is_unchanged {
            self.remove_service(key, now);
        }
        is_unchanged
    }

    /// Like [`answer_service`](Self::answer_service), for an entry. One that is about to be created counts as cached.
    pub fn answer_entry(&mut self, entry: Entry, now: Seconds) -> bool {
        let is_cached = self.entry(entry.kind, &entry.name).is_some();
        if is_cached {
            self.set_entry(entry, now);
        }
        is_cached
    }

    /// The mark of an entry.
    pub fn mark_of_entry(&self, kind: EntryKind, name: &str) -> Mark {
        self.entry(kind, name).map(|cached| (cached.uid.clone(), cached.version))
    }

    /// Like [`service_not_found`](Self::service_not_found), for an entry that a request did not find or has deleted.
    pub fn entry_not_found(&mut self, kind: EntryKind, name: &str, mark: &Mark, now: Seconds) -> bool {
        let is_unchanged = self.mark_of_entry(kind, name) == *mark;
        if is_unchanged {
            self.remove_entry(kind, name, now);
        }
        is_unchanged
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use service_allocators::PortSharing;

    use super::*;
    use crate::ledger::{Changes, Ledger};
    use crate::report::trigger::Event;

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

    fn entry(uid: &str, version: u64) -> Entry {
        let address = json!({"metadata": {"name": "10.96.0.5", "uid": uid, "resourceVersion": version.to_string()},
            "spec": {"parentRef": {"resource": "services", "namespace": "shop", "name": "a"}}});
        Entry::of_address(&serde_json::from_value(address).unwrap())
    }

    fn key() -> ServiceKey {
        ServiceKey::new("shop", "a")
    }

    #[test]
    fn an_answer_does_not_bring_back_what_a_watch_saw_go() {
        ledger().with(|known| {
            known.set_service(&service(5), NOW);
            known.service_gone(&key(), Some(7), NOW);
            assert!(!known.answer_service(&service(6), NOW));
            assert!(known.service(&key()).is_none());
            known.set_entry(entry("e", 5), NOW);
            known.entry_gone(EntryKind::Address, "10.96.0.5", Some(7), NOW);
            assert!(!known.answer_entry(entry("e", 6), NOW));
            assert!(known.entry(EntryKind::Address, "10.96.0.5").is_none());
        });
    }

    #[test]
    fn what_was_made_since_a_request_began_is_not_forgotten_for_its_answer() {
        ledger().with(|known| {
            known.set_service(&service(5), NOW);
            let mark = known.mark_of_service(&key());
            known.set_service(&service(8), NOW);
            assert!(!known.service_not_found(&key(), &mark, NOW));
            let mark = known.mark_of_service(&key());
            assert!(known.service_not_found(&key(), &mark, NOW) && known.service(&key()).is_none());
            known.set_entry(entry("old", 5), NOW);
            let mark = known.mark_of_entry(EntryKind::Address, "10.96.0.5");
            known.entry_gone(EntryKind::Address, "10.96.0.5", Some(6), NOW);
            known.set_entry(entry("new", 9), NOW);
            assert!(!known.entry_not_found(EntryKind::Address, "10.96.0.5", &mark, NOW));
            assert!(known.entry(EntryKind::Address, "10.96.0.5").is_some());
        });
    }

    #[test]
    fn an_entry_that_is_being_made_stays_when_one_before_it_is_told_to_be_gone() {
        ledger().with(|known| {
            known.set_entry(entry("", 0), NOW);
            known.entry_gone(EntryKind::Address, "10.96.0.5", Some(6), NOW);
            known.entry_gone(EntryKind::Address, "10.96.0.5", None, NOW);
            assert!(known.answer_entry(entry("e", 9), NOW));
        });
    }

    #[test]
    fn a_failed_create_enqueues_no_service() {
        ledger().with(|known| {
            let mut waiting = service(5);
            waiting.spec = Some(k8s_openapi::api::core::v1::ServiceSpec::default());
            known.set_service(&waiting, NOW);
            assert!(known.lacking().contains(&key()));
            known.take_changes();
            known.set_entry(entry("", 0), NOW);
            known.remove_entry(EntryKind::Address, "10.96.0.5", NOW);
            assert!(known.take_changes().services.is_empty());
        });
    }

    #[test]
    fn a_list_replaces_newer_objects() {
        ledger().with(|known| {
            known.set_service(&service(50), NOW);
            known.set_entry(entry("e", 50), NOW);
            known.set_service(&service(8), NOW);
            assert_eq!(known.service(&key()).map(|facts| facts.version), Some(50));
            known.relist_services();
            known.relist_entries(EntryKind::Address);
            known.set_service(&service(8), NOW);
            known.set_entry(entry("e", 7), NOW);
            let entry = known.entry(EntryKind::Address, "10.96.0.5");
            assert_eq!(
                (known.service(&key()).map(|f| f.version), entry.map(|e| e.version)),
                (Some(8), Some(7))
            );
            known.set_service(&service(3), NOW);
            assert_eq!(known.service(&key()).map(|facts| facts.version), Some(8), "once");
        });
    }

    #[test]
    fn a_write_survives_a_list_only_if_it_is_newer() {
        ledger().with(|known| {
            known.set_service(&service(5), NOW);
            known.set_entry(entry("", 0), NOW);
            known.relist_services();
            known.relist_entries(EntryKind::Address);
            known.answer_service(&service(21), NOW);
            known.answer_entry(entry("e", 22), NOW);
            // The list is at version 20.
            known.set_service(&service(5), NOW);
            known.entry_gone(EntryKind::Address, "10.96.0.5", Some(20), NOW);
            assert_eq!(known.service(&key()).map(|facts| facts.version), Some(21));
            assert!(known.entry(EntryKind::Address, "10.96.0.5").is_some());
            // A late response is about an object that was deleted before the next list.
            known.relist_services();
            known.answer_service(&service(23), NOW);
            known.service_gone(&key(), Some(30), NOW);
            assert!(known.service(&key()).is_none());
        });
    }

    #[test]
    fn what_is_known_already_calls_for_nothing_and_else_the_first_event_is_told() {
        ledger().with(|known| {
            known.set_service(&service(5), NOW);
            known.set_entry(entry("e", 6), NOW);
            let changes = known.take_changes();
            assert_eq!(changes.services[&key()], (Event::ServiceAdded, None));
            known.relist_services();
            known.relist_entries(EntryKind::Address);
            known.set_service(&service(5), NOW);
            known.set_entry(entry("e", 6), NOW);
            assert!(known.take_changes().is_empty());
            known.set_entry(entry("e", 7), NOW);
            known.set_service(&service(8), NOW);
            let changes = known.take_changes();
            assert_eq!(changes.services[&key()], (Event::AddressChanged, Some("10.96.0.5".into())));
            assert!(!changes.fill, "nothing was taken or given back");
        });
    }

    #[test]
    fn a_silent_ledger_knows_all_and_tells_only_of_what_comes_after_its_silence() {
        let told = std::sync::Arc::new(parking_lot::Mutex::new(Vec::new()));
        let heard = std::sync::Arc::clone(&told);
        let note = move |changes: Changes| heard.lock().extend(changes.services.into_keys());
        let ledger = Ledger::new("30000-30009".parse().unwrap(), PortSharing::WithinService, note).muted();
        ledger.with(|known| {
            known.set_service(&service(5), NOW);
            known.set_entry(entry("e", 6), NOW);
        });
        ledger.unmute();
        ledger
            .with(|known| assert!(known.service(&key()).is_some() && known.entries_of(&key()).count() == 1));
        assert!(told.lock().is_empty());
        ledger.with(|known| known.remove_entry(EntryKind::Address, "10.96.0.5", NOW));
        assert_eq!(*told.lock(), [key()]);
    }
}
