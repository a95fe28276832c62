//! The allocators' report, with pool violations and with what the input leaves unknown.

use jiff::Timestamp;
use serde::Serialize;
use service_allocators::ranges::{self, Many, Questions, Report};
use service_controllers::explain::pools::PoolReport;

use super::load::Input;

#[derive(Debug, Serialize)]
pub(super) struct FullReport {
    #[serde(flatten)]
    pub(super) ranges: Report,
    pub(super) violations: Many<Violation>,
    #[serde(rename = "loadBalancerPools")]
    pub(super) load_balancer_pools: Vec<PoolReport>,
    /// Kinds that the input does not cover. Counts that depend on them are lower bounds.
    unknown: Vec<&'static str>,
}

/// An address or port that a pool, a reservation or an excluded range does not allow.
#[derive(Debug, Serialize)]
pub(super) struct Violation {
    pub(super) service: String,
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) remedy: &'static str,
    /// The pool permits it, with `fallback: Allowed`.
    pub(super) fallback: bool,
}

impl FullReport {
    pub(super) fn of(input: Input, questions: &Questions, now: Timestamp) -> Self {
        let Input { objects, pools, namespaces, knows_services, notes } = input;
        let mut report = ranges::survey(&objects, questions);
        report.notes.splice(0..0, notes);
        let mut found = ranges::violations(&objects, questions, &namespaces, now.as_second());
        found.sort_by_key(|(_, violation)| violation.is_fallback());
        let first = found.iter().take(questions.shown).map(|(service, violation)| Violation {
            service: service.to_string(),
            reason: violation.reason(),
            message: violation.to_string(),
            remedy: violation.remedy(),
            fallback: violation.is_fallback(),
        });
        let known = [
            ("Service", knows_services),
            ("IPAddress", objects.addresses.is_some()),
            ("ServiceCIDR", !objects.cidrs.is_empty()),
        ];
        Self {
            ranges: report,
            violations: Many { count: found.len(), first: first.collect() },
            load_balancer_pools: pools.report_in(
                &objects.cidrs,
                &objects.services,
                &namespaces,
                now.as_second(),
            ),
            unknown: known.into_iter().filter(|(_, known)| !known).map(|(kind, _)| kind).collect(),
        }
    }

    pub(super) fn knows(&self, kind: &str) -> bool {
        !self.unknown.contains(&kind)
    }
}
