//! The result of an audit, and the helpers that the address audit and the node port audit share.
//! A record is an IPAddress or NodePort object. This module does no I/O.

use std::net::IpAddr;

use service_allocators::pools::Seconds;
use service_allocators::{Finding, Limits, PortRanges};
use service_api::crds::Role;

use crate::desired::DesiredRecord;
use crate::ledger::{CachedService, LedgerCache, Record, RecordKind};
use crate::summary::summarize;

/// The findings about one Service, and their repairs.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct AuditPlan {
    /// The inconsistencies.
    pub(super) findings: Vec<Finding>,
    /// The records that are missing.
    pub(super) creates: Vec<DesiredRecord>,
    /// The records whose content is wrong, each with the content that it should have.
    pub(super) reclaims: Vec<(Record, DesiredRecord)>,
    /// The records whose address or port is not used by any Service.
    pub(super) releases: Vec<Record>,
    /// The IPAddresses that get the finalizer.
    pub(super) add_finalizers: Vec<Record>,
    /// The IPAddresses that lose the finalizer.
    pub(super) remove_finalizers: Vec<Record>,
    /// In how many seconds the Service should be audited again.
    pub(super) recheck_after: Option<Seconds>,
}

impl AuditPlan {
    /// Whether there is nothing to report or repair.
    pub(super) fn is_clean(&self) -> bool {
        !self.needs_confirmation() && self.add_finalizers.is_empty()
    }

    /// Whether a fresh read from the API server must confirm the plan. Only adding a finalizer needs no confirmation.
    pub(super) fn needs_confirmation(&self) -> bool {
        let has_repairs = !self.creates.is_empty() || !self.reclaims.is_empty() || !self.releases.is_empty();
        has_repairs || !self.findings.is_empty() || !self.remove_finalizers.is_empty()
    }

    /// The repairs for the log, such as `record 10.96.0.5; release 30005`.
    pub(super) fn summary(&self) -> String {
        summarize([
            ("remove the finalizer from", names(&self.remove_finalizers)),
            ("record", self.creates.iter().map(|desired| &*desired.name).collect()),
            ("reclaim", self.reclaims.iter().map(|(record, _)| &*record.name).collect()),
            ("release", names(&self.releases)),
        ])
    }
}

pub(super) fn names(records: &[Record]) -> Vec<&str> {
    records.iter().map(|record| &*record.name).collect()
}

/// Whether the allocation controller created the record for a Service that still lacks a cluster IP or node port. The controller may be
/// about to assign the record's address or port to the Service, even if the record is old.
pub(super) fn is_about_to_be_assigned(service: Option<&CachedService>, record: &Record) -> bool {
    service.is_some_and(|service| {
        service.pending().is_some() && record.parent_uid.as_ref() == Some(&service.uid)
    })
}

/// The ranges that cover `addresses`, and those in which node ports are valid. Both include ranges that are being deleted.
pub(super) fn limits(cache: &LedgerCache, addresses: &[IpAddr]) -> Limits {
    let allocations = cache.allocations();
    let covering = addresses.iter().flat_map(|address| allocations.addresses.covering(*address));
    let mut limits = Limits {
        ranges: covering.map(|(prefix, _)| prefix).collect(),
        node_ports: allocations.ports.ranges(),
        port_sharing: allocations.ports.sharing(),
    };
    let being_deleted = cache
        .port_ranges()
        .values()
        .filter(|range| range.metadata.deletion_timestamp.is_some() && range.spec.role != Role::Excluded);
    let span = |range: &service_api::crds::NodePortRange| {
        let to_u16 = |port: i32| u16::try_from(port).ok();
        service_allocators::NodePortRange::new(to_u16(range.spec.first_port)?, to_u16(range.spec.last_port)?)
    };
    let PortRanges(ranges) = &mut limits.node_ports;
    ranges.extend(being_deleted.filter_map(span));
    limits
}

/// The kind and name of the record that a finding is about.
pub(super) fn record_of(finding: &Finding) -> Option<(RecordKind, String)> {
    let address = |ip: &IpAddr| Some((RecordKind::Address, ip.to_string()));
    match finding {
        Finding::AddressNotAllocated { address: ip, .. }
        | Finding::AddressOfAnother { address: ip, .. }
        | Finding::AddressOutOfRange { address: ip, .. }
        | Finding::AddressLeaked { address: ip, .. } => address(ip),
        Finding::PortNotAllocated { entry: name, .. } => Some((RecordKind::Port, name.clone())),
        Finding::PortOfAnother { port, .. } | Finding::PortOutOfRange { port, .. } => {
            Some((RecordKind::Port, port.to_string()))
        }
        Finding::AddressNotValid { .. } => None,
    }
}
