//! Emits one Event for each persistent violation of a pool, a reservation or an excluded range.
//!
//! A *violation* means that a Service uses a cluster IP or node port that one of those rules forbids.

use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use service_allocators::ServiceKey;
use service_allocators::pools::{Kind, Violation};
use service_controllers_runtime::reconcile::Attempt;
use tokio::time::Instant;

use super::REPORT_DELAY;
use crate::allocation::work::service_warning;
use crate::allocation::writes::now;
use crate::controller::Controller;
use crate::ledger::{Ledger, LedgerCache};

/// Violations, each with the time from which it is reported.
type Schedule = Vec<(Violation, Instant)>;

/// The violations that an audit has seen.
#[derive(Debug, Default)]
pub(crate) struct PolicyAudit(Mutex<HashMap<ServiceKey, Schedule>>);

/// Returns the violations that `controller` reports for a Service. The node port audit reports those of ports, the address audit the rest.
fn violations(controller: Controller, cache: &LedgerCache, key: &ServiceKey) -> Vec<Violation> {
    let mut found = cache.violations_of(key, now());
    found.retain(|violation| (violation.value.kind() == Kind::Port) == (controller == Controller::NodePorts));
    found
}

impl PolicyAudit {
    /// Whether the Service has violations, or had violations at its last audit.
    pub(crate) fn has_or_had_violations(
        &self,
        controller: Controller,
        cache: &LedgerCache,
        key: &ServiceKey,
    ) -> bool {
        !violations(controller, cache, key).is_empty() || self.0.lock().contains_key(key)
    }

    /// Emits the Events that are due. Returns when to check again.
    pub(crate) fn reconcile(&self, attempt: &Attempt, ledger: &Ledger, key: &ServiceKey) -> Option<Duration> {
        let controller = attempt.key().controller;
        let (found, uid) = ledger.with(|cache| {
            (violations(controller, cache, key), cache.service(key).map(|cached| cached.uid.clone()))
        });
        let previous_schedule = self.0.lock().remove(key).unwrap_or_default();
        let uid = uid.filter(|_| !found.is_empty())?;
        let (mut schedule, now) = (Schedule::new(), Instant::now());
        for violation in found {
            // The delay lets the watches of namespaces and pools catch up with the watch of Services.
            let due = previous_schedule
                .iter()
                .find(|(seen, _)| *seen == violation)
                .map_or(now + REPORT_DELAY, |(_, due)| *due);
            if due <= now {
                let message = format!("{violation}; {}", violation.remedy());
                let event = service_warning(controller, key, uid.clone(), violation.reason(), message);
                attempt.warn(event, (violation.value, &violation.object));
            }
            schedule.push((violation, due));
        }
        let next = schedule.iter().map(|(_, due)| *due).filter(|due| *due > now).min();
        self.0.lock().insert(key.clone(), schedule);
        next.map(|due| due - now)
    }
}
