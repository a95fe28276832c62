//! Compares Services with the allocations and the configured ranges.
//!
//! The inputs are small structs, so that tens of thousands of whole objects need not be in memory together: a [`Claim`] for each Service,
//! and an [`AddressRecord`] for each IPAddress. An address is *leaked* if it is allocated to a Service that does not exist or does not use
//! the address. The audit only reports; repairs are up to the caller.

mod finding;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_api::service::{spec_of, stored_cluster_ips};

use crate::plan::Allocations;
use crate::port::{PortRanges, PortSharing, Protocols};
use crate::prefix::ServicePrefix;
use crate::service_key::ServiceKey;
use crate::spec;

pub use finding::Finding;

/// The cluster IPs and node ports in one Service's spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The Service.
    pub service: ServiceKey,
    /// Its cluster IPs.
    pub addresses: Vec<IpAddr>,
    /// The entries of its cluster IP list that are not valid addresses.
    pub invalid: Vec<String>,
    /// Its distinct node ports, including the health check node port.
    pub ports: Vec<(u16, Protocols)>,
}

impl Claim {
    /// The claim of a stored Service. The claim is empty if the Service has no cluster IP and no node port.
    pub fn of(service: &Service) -> Self {
        Self::with_key(ServiceKey::of(service), service)
    }

    /// Like [`Self::of`], for a caller that already has the Service's key.
    pub fn with_key(key: ServiceKey, service: &Service) -> Self {
        let spec = spec_of(service);
        let texts: &[String] = if spec::holds_addresses(spec) { stored_cluster_ips(spec) } else { &[] };
        let mut claim = Self {
            service: key,
            addresses: Vec::with_capacity(texts.len()),
            invalid: Vec::new(),
            ports: spec::held_ports(spec).into_iter().collect(),
        };
        for text in texts {
            match spec::address(text) {
                Some(address) => claim.addresses.push(address),
                None => claim.invalid.push(text.clone()),
            }
        }
        claim
    }
}

/// The content of one IPAddress object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRecord {
    /// The address, which is the object's name.
    pub address: IpAddr,
    /// The Service that holds the address, or `None` if the object's parent is not a Service.
    pub parent: Option<ServiceKey>,
    /// Whether an allocator, rather than a user, created the object. Only an allocator's addresses are reported as leaked.
    pub managed: bool,
}

/// The configuration that Services are checked against: the address ranges, the port ranges and the setting for port sharing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The ranges of all ServiceCIDRs, whether or not they are ready.
    pub ranges: Vec<ServicePrefix>,
    /// The ranges from which node ports may be allocated.
    pub node_ports: PortRanges,
    /// Whether several Services may hold one port.
    pub port_sharing: PortSharing,
}

impl Limits {
    /// The ranges and the port sharing setting that `allocations` is configured with.
    pub fn of(allocations: &Allocations) -> Self {
        Self {
            ranges: allocations.addresses.usage().map(|range| range.prefix).collect(),
            node_ports: allocations.ports.ranges(),
            port_sharing: allocations.ports.sharing(),
        }
    }
}

/// Compares the claims of Services with the allocations and the ranges.
///
/// Of two conflicting claims, the earlier one wins. Findings about addresses are in the order of the claims. Leaked addresses
/// follow in ascending order, and findings about ports come last. The result is empty for a consistent cluster.
///
/// ```
/// use service_allocators::{AddressRecord, Claim, Finding, Limits, PortRanges, PortSharing, ServiceKey, audit};
///
/// let limits = Limits {
///     ranges: vec!["10.96.0.0/24".parse()?],
///     node_ports: PortRanges(vec!["30000-32767".parse()?]),
///     port_sharing: PortSharing::WithinService,
/// };
/// let service = serde_json::from_value(serde_json::json!({
///     "metadata": {"namespace": "shop", "name": "web"},
///     "spec": {"type": "ClusterIP", "clusterIPs": ["10.96.0.20"]},
/// }))?;
///
/// // The Service's address has no IPAddress, and the only IPAddress belongs to a Service that no longer exists.
/// let (address, leaked) = ("10.96.0.20".parse()?, "10.96.0.21".parse()?);
/// let deleted = ServiceKey::new("shop", "deleted");
/// let records = [AddressRecord { address: leaked, parent: Some(deleted.clone()), managed: true }];
///
/// assert_eq!(
///     audit(&[Claim::of(&service)], &records, &limits),
///     [
///         Finding::AddressNotAllocated { service: ServiceKey::new("shop", "web"), address },
///         Finding::AddressLeaked { address: leaked, parent: deleted },
///     ]
/// );
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn audit(claims: &[Claim], records: &[AddressRecord], limits: &Limits) -> Vec<Finding> {
    let mut findings = check_addresses(claims, records, limits);
    findings.extend(check_ports(claims, limits));
    findings
}

/// Finds cluster IPs that are invalid, unallocated, allocated to another object or out of range, and then the leaked addresses.
fn check_addresses(claims: &[Claim], records: &[AddressRecord], limits: &Limits) -> Vec<Finding> {
    let parents: HashMap<IpAddr, Option<&ServiceKey>> =
        records.iter().map(|record| (record.address, record.parent.as_ref())).collect();
    let mut used_by_parent = HashSet::new();
    let mut findings = Vec::new();
    for claim in claims {
        let service = || claim.service.clone();
        for text in &claim.invalid {
            findings.push(Finding::AddressNotValid { service: service(), text: text.clone() });
        }
        for &address in &claim.addresses {
            match parents.get(&address) {
                None => findings.push(Finding::AddressNotAllocated { service: service(), address }),
                Some(Some(parent)) if **parent == claim.service => {
                    used_by_parent.insert(address);
                }
                Some(parent) => {
                    let holder = parent.cloned();
                    findings.push(Finding::AddressOfAnother { service: service(), address, holder });
                }
            }
            if !limits.ranges.iter().any(|range| range.offset(address).is_some()) {
                let edge_of = limits.ranges.iter().copied().find(|range| range.covers(address));
                findings.push(Finding::AddressOutOfRange { service: service(), address, edge_of });
            }
        }
    }
    findings.extend(find_leaks(records, &used_by_parent));
    findings
}

/// Finds the leaked addresses. Only records that were created by an allocator are considered.
fn find_leaks(records: &[AddressRecord], used_by_parent: &HashSet<IpAddr>) -> impl Iterator<Item = Finding> {
    let mut leaks: Vec<(IpAddr, &ServiceKey)> = records
        .iter()
        .filter(|record| record.managed && !used_by_parent.contains(&record.address))
        .filter_map(|record| Some((record.address, record.parent.as_ref()?)))
        .collect();
    leaks.sort_unstable();
    leaks.into_iter().map(|(address, parent)| Finding::AddressLeaked { address, parent: parent.clone() })
}

/// Finds node ports that are out of range, or that conflict with an earlier claim.
fn check_ports(claims: &[Claim], limits: &Limits) -> Vec<Finding> {
    let mut holders_by_port: BTreeMap<u16, Vec<(&ServiceKey, Protocols)>> = BTreeMap::new();
    let mut findings = Vec::new();
    for claim in claims {
        let service = || claim.service.clone();
        for &(port, protocols) in &claim.ports {
            if !limits.node_ports.has(port) {
                let ranges = limits.node_ports.clone();
                findings.push(Finding::PortOutOfRange { service: service(), port, ranges });
            }
            let holders = holders_by_port.entry(port).or_default();
            let conflicting = holders.iter().find(|(_, held)| {
                limits.port_sharing == PortSharing::WithinService || held.overlap(protocols)
            });
            if let Some(&(holder, _)) = conflicting {
                findings.push(Finding::PortOfAnother { service: service(), port, holder: holder.clone() });
            }
            holders.push((&claim.service, protocols));
        }
    }
    findings
}

#[cfg(test)]
mod tests;
