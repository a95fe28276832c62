//! A report on the ranges of a cluster, for an administrator who wants to change them.
//!
//! The report shows the usage of each range, the Services that block a range's removal, the Services whose values are outside all ranges,
//! overlaps with other networks, and the effect of switching to a different range. The objects for the report can come from an API server
//! or from a file.

mod inventory;
mod output;
mod overlap;
mod preview;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use service_api::crds;

use crate::port::NodePortRange;

pub use inventory::Inventory;
pub use output::{
    BandUsage, CidrReport, Holder, ListDisplay, ObjectName, OutOfRangeValue, PoolReport, PortRangeReport,
    RangePreview, Report, TruncatedList, as_text,
};

/// How many items of a long list are shown by default.
pub const DEFAULT_LIST_LIMIT: usize = 5;

/// The objects that a report is built from.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    /// All Services.
    pub services: Vec<Service>,
    /// All ServiceCIDRs.
    pub cidrs: Vec<ServiceCIDR>,
    /// All IPAddresses, or `None` if they are not known, as on a server without the IPAddress API. The Services' addresses are then used
    /// instead.
    pub addresses: Option<Vec<IPAddress>>,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// All NodePortRanges.
    pub port_ranges: Vec<crds::NodePortRange>,
    /// All ServicePools.
    pub pools: Vec<crds::ServicePool>,
}

/// The options of a report.
#[derive(Debug, Clone)]
pub struct ReportOptions {
    /// The API server's `--service-node-port-range`; see [`crate::PortLedger::effective`].
    pub node_ports: NodePortRange,
    /// The range from which nodes take the source ports of their own connections.
    pub ephemeral: NodePortRange,
    /// Proposed Service CIDRs. The report previews the effect of switching to each of them.
    pub if_cidrs: Vec<IpNet>,
    /// A proposed node port range. The report previews the effect of switching to it.
    pub if_node_ports: Option<NodePortRange>,
    /// How many items of a long list are shown.
    pub shown: usize,
    /// Restricts the lists to this namespace. The usage of ranges still counts all namespaces.
    pub namespace: Option<String>,
    /// The time at which reservations and cool-downs are evaluated.
    pub now: crate::pools::Seconds,
}

impl Default for ReportOptions {
    fn default() -> Self {
        Self {
            node_ports: NodePortRange::default(),
            ephemeral: NodePortRange::LINUX_EPHEMERAL,
            if_cidrs: Vec::new(),
            if_node_ports: None,
            shown: DEFAULT_LIST_LIMIT,
            namespace: None,
            now: 0,
        }
    }
}

impl Inventory<'_> {
    /// Builds the report.
    pub fn report(&self) -> Report {
        self.report_with(preview::previews(self))
    }
}

/// Builds the report for a cluster. Use an [`Inventory`] to count the ports that NodePorts set aside, too.
pub fn report(objects: &Objects, options: &ReportOptions) -> Report {
    Inventory::new(objects, &[], options).report()
}

#[cfg(test)]
mod tests;
