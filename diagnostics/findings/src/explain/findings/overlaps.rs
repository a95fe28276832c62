//! ServiceCIDRs that overlap the networks of pods or nodes, and node port ranges that overlap the ephemeral ports.
//!
//! The overlaps come from the report that `ranges` prints, so `check` and `ranges` always agree.

use service_allocators::ranges::{self, Objects, ReportOptions};
use service_client::objects::ObjectKind;

use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::ObjectId;
use crate::explain::snapshot::Snapshot;
use crate::server_range::Source;

/// The maximum number of overlaps listed in one finding. A ServiceCIDR can overlap the pod network of every Node.
const MAX_NAMED: usize = 3;

/// One finding for each CIDR and each node port range that has an overlap.
pub(crate) fn check(snapshot: &Snapshot) -> Vec<(ObjectId, Finding)> {
    let objects = Objects {
        cidrs: snapshot.cidrs.clone(),
        nodes: snapshot.node_objects(),
        port_ranges: snapshot.port_ranges.clone(),
        ..Objects::default()
    };
    let node_ports = Some(snapshot.server_range())
        .filter(|range| range.source != Source::Default)
        .map_or_default(|range| range.ports);
    let report = ranges::report(&objects, &ReportOptions { node_ports, ..ReportOptions::default() });
    let mut findings = Vec::new();
    for range in report.service_cidrs.iter().filter(|range| !range.clashes.is_empty()) {
        let finding = Code::RangeOverlaps.warning(format!(
            "ServiceCIDR {} ({}) {}. A Service can get the address of a pod or a node, and a proxy in nftables mode drops traffic to \
             the unallocated addresses of the range.",
            range.name,
            range.cidr,
            summary(&range.clashes)
        ));
        findings.push((ObjectId::new(ObjectKind::Cidrs.name(), "", &range.name), finding));
    }
    // The API does not publish the nodes' ephemeral port range, so an overlap with the assumed range is only a note.
    for range in report.node_port_ranges.iter().filter(|range| !range.clashes.is_empty()) {
        let finding = Code::RangeOverlaps.note(format!(
            "NodePortRange {} ({}) {}. This assumes Linux's default ephemeral range.",
            range.name,
            range.ports,
            summary(&range.clashes)
        ));
        let id = ObjectId::new(ObjectKind::NodePortRanges.name(), "", &range.name);
        findings.push((id, finding.with_fix(Fix::ReservePorts)));
    }
    findings
}

fn summary(overlaps: &[String]) -> String {
    let named = overlaps[..overlaps.len().min(MAX_NAMED)].join(", and ");
    if overlaps.len() > MAX_NAMED {
        format!("{named} (`ranges` lists {} more)", overlaps.len() - MAX_NAMED)
    } else {
        named
    }
}
