//! Emits one Event for each persistent violation of a pool, a reservation or an excluded range, and for each reservation that a Service
//! has missed.
//!
//! A *violation* means that a Service uses a cluster IP or node port that one of those rules forbids.

use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use service_allocators::ServiceKey;
use service_allocators::pools::{Kind, Value};
use service_controller::controller::ControllerId;
use service_controller::reconcile::Attempt;
use tokio::time::Instant;

use super::REPORT_DELAY;
use crate::ledger::{Ledger, LedgerCache};
use crate::work::service_warning;
use crate::writes::now;

/// The reason of the Event and the condition about a Service that has missed its reservation.
pub(crate) const RESERVATION_UNUSED: &str = "ReservationUnused";

/// A violation or a missed reservation.
#[derive(Debug, PartialEq)]
struct Report {
    value: Value,
    /// The name of the pool or range.
    object: String,
    reason: &'static str,
    message: String,
}

/// Reports, each with the time at which its Event is due.
type Schedule = Vec<(Report, Instant)>;

/// The reports that an audit has seen.
#[derive(Debug, Default)]
pub(crate) struct PolicyAudit(Mutex<HashMap<ServiceKey, Schedule>>);

/// Returns the reports of `controller` about a Service. The node port audit reports on ports, and the address audit on addresses.
fn reports(controller: ControllerId, cache: &LedgerCache, key: &ServiceKey) -> Vec<Report> {
    let violations = cache.violations_of(key, now()).into_iter().map(|violation| Report {
        value: violation.value,
        reason: violation.reason(),
        message: format!("{violation}; {}", violation.remedy()),
        object: violation.object,
    });
    let missed = cache.missed_reservations(key, now()).into_iter().filter_map(|unused| {
        Some(Report {
            value: unused.value?,
            object: unused.pool,
            reason: RESERVATION_UNUSED,
            message: unused.message,
        })
    });
    let is_own =
        |report: &Report| (report.value.kind() == Kind::Port) == (controller == ControllerId::NodePorts);
    violations.chain(missed).filter(is_own).collect()
}

impl PolicyAudit {
    /// Whether there is anything to report about the Service, or was at its last audit.
    pub(crate) fn has_or_had_reports(
        &self,
        controller: ControllerId,
        cache: &LedgerCache,
        key: &ServiceKey,
    ) -> bool {
        !reports(controller, cache, key).is_empty() || self.0.lock().contains_key(key)
    }

    /// Emits the Events that are due. Returns when to check again.
    pub(crate) fn reconcile(&self, attempt: &Attempt, ledger: &Ledger, key: &ServiceKey) -> Option<Duration> {
        let controller = attempt.key().controller;
        let (found, uid) = ledger.with(|cache| {
            (reports(controller, cache, key), cache.service(key).map(|cached| cached.uid.clone()))
        });
        let previous_schedule = self.0.lock().remove(key).unwrap_or_default();
        let uid = uid.filter(|_| !found.is_empty())?;
        let (mut schedule, now) = (Schedule::new(), Instant::now());
        for report in found {
            // The delay lets the watches of namespaces and pools catch up with the watch of Services.
            let due = previous_schedule
                .iter()
                .find(|(seen, _)| *seen == report)
                .map_or(now + REPORT_DELAY, |(_, due)| *due);
            if due <= now {
                let event = service_warning(key, uid.clone(), report.reason, report.message.clone());
                attempt.warn(event, (report.value, &report.object));
            }
            schedule.push((report, due));
        }
        let next = schedule.iter().map(|(_, due)| *due).filter(|due| *due > now).min();
        self.0.lock().insert(key.clone(), schedule);
        next.map(|due| due - now)
    }
}
