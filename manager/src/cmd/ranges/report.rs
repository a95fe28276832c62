//! The report that `ranges` prints. It starts from the usage report of `service_allocators`, and adds the Services that violate a pool's
//! rules and the kinds of objects that are missing from the input.
//!
//! After a value is released, it cools down: its pool waits before reusing it.

use jiff::Timestamp;
use serde::Serialize;
use service_allocators::pools::ReservedPort;
use service_allocators::ranges::{BandUsage, Inventory, Report, ReportOptions, TruncatedList};
use service_api::crds::servicepool::User;
use service_controllers_diagnostics::explain::capacity::{self, Usage};
use service_controllers_diagnostics::explain::pools::PoolReport;

use super::load::Input;

#[derive(Debug, Serialize)]
pub(super) struct FullReport {
    #[serde(flatten)]
    pub(super) ranges: Report,
    #[serde(rename = "poolValues")]
    pub(super) pool_values: Vec<PoolValues>,
    #[serde(rename = "reservedPorts")]
    pub(super) reserved_ports: TruncatedList<ReservedPort>,
    /// The ranges and ServicePools that have run out of addresses or ports.
    pub(super) full: Vec<Usage>,
    /// The ranges and ServicePools of which at least 80% is used or withheld, including the full ones.
    pub(super) filling: Vec<Filling>,
    /// The names of the NodePortRanges that are being deleted.
    #[serde(skip)]
    pub(super) deleting_port_ranges: Vec<String>,
    pub(super) violations: TruncatedList<Violation>,
    #[serde(rename = "loadBalancerPools")]
    pub(super) load_balancer_pools: Vec<PoolReport>,
    /// The kinds of objects that are missing from the input. Any count that depends on these kinds may be too low.
    unknown: Vec<&'static str>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Filling {
    #[serde(flatten)]
    pub(super) usage: Usage,
    largest_users: Vec<User>,
}

/// Counts the unallocated values in a ServicePool, for one type of value such as node ports.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PoolValues {
    pub(super) pool: String,
    pub(super) kind: &'static str,
    pub(super) free: u64,
    pub(super) reserved: u64,
    pub(super) cooling_down: u64,
    /// The usage of the lower and the upper part of the pool's range. It is shown only in the text output.
    #[serde(skip)]
    pub(super) bands: [BandUsage; 2],
}

/// Subtracts the values that are reserved or cooling down from the pools' free values. Returns the resulting counts for each pool and type
/// of value.
fn split_free_values(report: &mut Report, inventory: &Inventory<'_>, now: Timestamp) -> Vec<PoolValues> {
    let mut availability = inventory.availability(now.as_second());
    let mut rows = Vec::new();
    for pool in &mut report.pools {
        for (kind, values) in availability.remove(&pool.name).unwrap_or_default() {
            let Some(bands) = pool.kinds.get_mut(kind.name()) else { continue };
            rows.push(PoolValues {
                pool: pool.name.clone(),
                kind: kind.name(),
                free: values.total_free(),
                reserved: values.withheld.reserved,
                cooling_down: values.withheld.cooling,
                bands: *bands,
            });
            for (band, free) in bands.iter_mut().zip(values.free) {
                band.free = free;
            }
        }
    }
    rows
}

/// A Service's address or port that conflicts with a pool, a reservation or an excluded range.
#[derive(Debug, Serialize)]
pub(super) struct Violation {
    pub(super) service: String,
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) remedy: &'static str,
    /// Whether the value is tolerated because the pool sets `fallback: Allowed`.
    pub(super) fallback: bool,
}

impl FullReport {
    pub(super) fn of(input: Input, options: &ReportOptions, now: Timestamp) -> Self {
        let Input { objects, node_ports, pools, namespaces, knows_services, notes, .. } = input;
        let inventory = Inventory::new(&objects, &node_ports, options);
        let mut report = inventory.report();
        report.notes.splice(0..0, notes);
        let pool_values = split_free_values(&mut report, &inventory, now);
        let mut filling = capacity::usage_of(&objects, inventory.allocations(), now.as_second());
        filling.retain(Usage::is_filling);
        let mut found = inventory.violations(&namespaces, now.as_second());
        found.sort_by_key(|(_, violation)| violation.is_fallback());
        let first = found.iter().take(options.shown).map(|(service, violation)| Violation {
            service: service.to_string(),
            reason: violation.reason(),
            message: violation.to_string(),
            remedy: violation.remedy(),
            fallback: violation.is_fallback(),
        });
        let coverage = [
            ("Service", knows_services),
            ("IPAddress", objects.addresses.is_some()),
            ("ServiceCIDR", !objects.cidrs.is_empty()),
        ];
        Self {
            ranges: report,
            pool_values,
            reserved_ports: inventory.reserved_ports(now.as_second()),
            full: filling.iter().filter(|usage| usage.free == 0).cloned().collect(),
            filling: (filling.into_iter())
                .map(|usage| Filling { largest_users: usage.largest_users.clone(), usage })
                .collect(),
            deleting_port_ranges: inventory.deleting_port_ranges().map(str::to_owned).collect(),
            violations: TruncatedList { count: found.len(), first: first.collect() },
            load_balancer_pools: pools.report(
                &objects.cidrs,
                &objects.services,
                &namespaces,
                now.as_second(),
            ),
            unknown: coverage
                .into_iter()
                .filter(|(_, is_covered)| !is_covered)
                .map(|(kind, _)| kind)
                .collect(),
        }
    }

    pub(super) fn knows(&self, kind: &str) -> bool {
        !self.unknown.contains(&kind)
    }
}
