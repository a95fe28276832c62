//! Logs what a plan achieved: one line for each allocated value, and a summary for the reconcile's own log line.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated.
//!
//! The lines and the summary describe only the writes that were stored, so a plan that failed or lost a race is never logged as an
//! allocation.

use service_allocators::ServiceKey;
use service_allocators::pools::{Allocated, Reason, object_name};
use service_controller::controller::ControllerId;
use service_controller::line_of;
use service_controller::reconcile::Attempt;

use super::plan::Plan;
use crate::desired::DesiredRecord;
use crate::ledger::{Ledger, LedgerCache, Record, RecordKind};
use crate::summary::summarize;

/// The writes of a plan that the API server has stored.
#[derive(Debug, Default)]
pub(super) struct StoredWrites<'a> {
    pub(super) created: Vec<&'a DesiredRecord>,
    pub(super) reclaimed: Vec<&'a DesiredRecord>,
    pub(super) patched: bool,
    pub(super) released: Vec<&'a Record>,
}

impl StoredWrites<'_> {
    pub(super) fn log(&self, attempt: &Attempt, ledger: &Ledger, key: &ServiceKey, plan: &Plan) {
        if !attempt.is_reported() {
            return;
        }
        let knows_requested_values = !ledger.with(|cache| is_allocated_by_server(cache, key));
        for allocated in self.allocations(plan) {
            if allocated.reason == Reason::Requested && !knows_requested_values {
                continue;
            }
            let value = allocated.subject.value;
            let pool = ledger.with(|cache| cache.pool_state().pool_of(value).map(str::to_owned));
            line_of!(
                ControllerId::Allocation,
                info,
                controller = ControllerId::Allocation.name(),
                namespace = key.namespace(),
                service = key.name(),
                servicepool = pool,
                objects = object_name(value),
                rule = allocated.reason.rule(),
                id = %attempt.id(),
                "{allocated}"
            );
        }
        // An empty summary would replace the summary of the previous plan.
        let summary = self.summary(key);
        if !summary.is_empty() {
            attempt.decided(|| summary);
        }
    }

    /// The allocations of `plan` that these writes have completed.
    pub(super) fn allocations<'p>(&self, plan: &'p Plan) -> impl Iterator<Item = &'p Allocated> {
        let has_record =
            |value| self.created.iter().chain(&self.reclaimed).any(|record| record.value() == Some(value));
        let requested = plan.requested.iter().filter(move |requested| has_record(requested.subject.value));
        requested.chain(plan.chosen.iter().filter(|_| self.patched))
    }

    /// For example, `recorded 10.96.0.5, 30005; updated Service web; released 30006`.
    fn summary(&self, key: &ServiceKey) -> String {
        summarize([
            ("recorded", self.created.iter().map(|record| &*record.name).collect()),
            ("reclaimed", self.reclaimed.iter().map(|record| &*record.name).collect()),
            ("updated Service", self.patched.then(|| key.name()).into_iter().collect()),
            ("released", self.released.iter().map(|record| &*record.name).collect()),
        ])
    }
}

/// Whether the API server allocated the values of this Service, in which case its spec does not show which values the user requested.
///
/// There are two signs of this: an IPAddress lacks the Service's UID, or the server is too old to have IPAddresses at all.
///
/// Call this after the writes. If our create request collides with the server's IPAddress, we read that IPAddress into the cache, so the
/// result is correct even if the watch lags.
pub(super) fn is_allocated_by_server(cache: &LedgerCache, key: &ServiceKey) -> bool {
    let is_from_server = |record: &Record| record.kind == RecordKind::Address && record.parent_uid.is_none();
    !cache.kinds.serves("ipaddresses") || cache.records_of(key).any(is_from_server)
}
