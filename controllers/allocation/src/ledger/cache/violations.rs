//! An index of the Services whose cluster IPs or node ports break the rules of a ServicePool, a reservation or an excluded NodePortRange.
//!
//! The index is built on first use and after pools or ranges change. Otherwise only the entry of a Service that changes is updated.

use std::collections::BTreeMap;

use service_allocators::ServiceKey;
use service_allocators::pools::{Policy, Seconds, UnusedCause, UnusedReservation, Violation};
use service_controller::report::trigger::Event;

use super::LedgerCache;
use crate::ledger::labels::PackedLabels;

#[derive(Debug, Default)]
pub(super) struct Violations {
    pub(super) index: Option<BTreeMap<ServiceKey, Vec<Violation>>>,
}

impl LedgerCache {
    pub(crate) fn policy(&self, now: Seconds) -> Policy<'_> {
        self.tracker.policy(now)
    }

    /// The violations of one Service.
    pub(crate) fn violations_of(&self, key: &ServiceKey, now: Seconds) -> Vec<Violation> {
        let may_violate =
            self.service(key).filter(|cached| !self.pools().is_empty() || !cached.ports().is_empty());
        let Some(cached) = may_violate else { return Vec::new() };
        let labels = cached.labels.as_ref().map_or_default(PackedLabels::unpack);
        self.policy(now).check(key, &labels, self.namespaces.labels.get(key.namespace()), cached.values())
    }

    /// The valid and unexpired reservations of a Service that has other values instead. They are not violations, and are not indexed,
    /// because a pool lists its reservations itself.
    pub(crate) fn missed_reservations(&self, key: &ServiceKey, now: Seconds) -> Vec<UnusedReservation> {
        let cached = self.pool_state().has_reservations(key).then(|| self.service(key)).flatten();
        // A pending Service may still get its reserved values.
        let Some(cached) = cached.filter(|cached| cached.pending().is_none()) else { return Vec::new() };
        let mut unused = self.policy(now).unused_reservations(&cached.to_service(), None);
        unused.retain(|reservation| reservation.cause == UnusedCause::OtherValue);
        unused
    }

    /// Builds the index if it is missing or a violated reservation has expired.
    pub(crate) fn index_violations(&mut self, now: Seconds) {
        let expired =
            self.violations().any(|(_, violation)| violation.until.is_some_and(|until| until <= now));
        if expired || self.violations.index.is_none() {
            let all = self.services.by_key.keys().map(|key| (key.clone(), self.violations_of(key, now)));
            let index: BTreeMap<_, _> = all.filter(|(_, found)| !found.is_empty()).collect();
            if expired {
                // A value that is no longer reserved may now break the rule of another pool.
                self.changes.note_pools(index.values().flatten().filter_map(Violation::pool));
            }
            self.violations.index = Some(index);
        }
    }

    /// All violations, ordered by Service. The result is empty before [`Self::index_violations`] is called.
    pub(crate) fn violations(&self) -> impl Iterator<Item = (&ServiceKey, &Violation)> {
        self.violations
            .index
            .iter()
            .flatten()
            .flat_map(|(key, found)| found.iter().map(move |violation| (key, violation)))
    }

    pub(super) fn recheck_service(&mut self, key: &ServiceKey, now: Seconds) {
        if self.service(key).is_some() && !self.namespaces.labels.contains_key(key.namespace()) {
            self.namespaces.await_namespace(key.namespace(), self.services.by_key.keys());
        }
        let Some(mut index) = self.violations.index.take() else { return };
        let found = self.violations_of(key, now);
        let before = index.remove(key).unwrap_or_default();
        if before != found {
            self.changes.note_usage_change();
            self.changes.note_pools(before.iter().chain(&found).filter_map(Violation::pool));
        }
        if !found.is_empty() {
            index.insert(key.clone(), found);
        }
        self.violations.index = Some(index);
    }

    /// Sets the labels of a namespace, and checks its Services again if the labels changed.
    pub(crate) fn set_namespace(&mut self, namespace: &str, labels: BTreeMap<String, String>) {
        let has_changed = self.namespaces.set_labels(namespace, labels);
        if !has_changed || self.changes.is_muted() || !self.tracker.pools.selects_namespaces() {
            return;
        }
        let now = jiff::Timestamp::now().as_second();
        let keys: Vec<ServiceKey> =
            self.services.by_key.keys().filter(|key| key.namespace() == namespace).cloned().collect();
        for key in keys {
            self.recheck_service(&key, now);
            self.changes.note_service_change(&key, &(Event::RangesOrPools, None));
        }
    }
}
