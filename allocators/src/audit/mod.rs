//! Compares Services with the allocations and the configured ranges.
//!
//! The inputs are small structs, so that tens of thousands of whole objects need not be in memory together. The audit only
//! reports; repairs are up to the caller.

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

/// The values in one Service's spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The Service.
    pub service: ServiceKey,
    /// Its cluster IPs.
    pub addresses: Vec<IpAddr>,
    /// Those of its cluster IPs that are not valid addresses.
    pub invalid: Vec<String>,
    /// Its distinct node ports, including the health check node port.
    pub ports: Vec<(u16, Protocols)>,
}

impl Claim {
    /// The values of a stored Service. The claim is empty if it has no cluster IP and no node port.
    pub fn of(service: &Service) -> Self {
        Self::with_key(spec::key(service), service)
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
pub struct Holding {
    /// The address, which is the object's name.
    pub address: IpAddr,
    /// The Service that holds it, or `None` if its parent is of another kind.
    pub parent: Option<ServiceKey>,
    /// Whether an allocator created it, and not a user. Only such an address can leak.
    pub managed: bool,
}

/// What may be allocated.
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
    /// The limits of these allocations.
    pub fn of(ledger: &Allocations) -> Self {
        Self {
            ranges: ledger.addresses.usage().map(|range| range.prefix).collect(),
            node_ports: ledger.ports.ranges(),
            port_sharing: ledger.ports.sharing(),
        }
    }
}

/// Compares the claims of Services with the allocations and the ranges.
///
/// Of two conflicting claims, the earlier one wins. Findings about addresses are in the order of the claims. Leaked addresses
/// follow in ascending order, and findings about ports come last. The result is empty for a consistent cluster.
pub fn audit(claims: &[Claim], holdings: &[Holding], limits: &Limits) -> Vec<Finding> {
    let holders: HashMap<IpAddr, Option<&ServiceKey>> =
        holdings.iter().map(|holding| (holding.address, holding.parent.as_ref())).collect();
    let mut confirmed = HashSet::new();
    let mut findings = Vec::new();
    for claim in claims {
        let service = || claim.service.clone();
        for text in &claim.invalid {
            findings.push(Finding::AddressNotValid { service: service(), text: text.clone() });
        }
        for &address in &claim.addresses {
            match holders.get(&address) {
                None => findings.push(Finding::AddressNotAllocated { service: service(), address }),
                Some(Some(holder)) if **holder == claim.service => {
                    confirmed.insert(address);
                }
                Some(holder) => {
                    let holder = holder.cloned();
                    findings.push(Finding::AddressOfAnother { service: service(), address, holder });
                }
            }
            if !limits.ranges.iter().any(|range| range.offset(address).is_some()) {
                let edge_of = limits.ranges.iter().copied().find(|range| range.covers(address));
                findings.push(Finding::AddressOutOfRange { service: service(), address, edge_of });
            }
        }
    }
    findings.extend(leaked(holdings, &confirmed));
    findings.extend(ports(claims, limits));
    findings
}

fn leaked(holdings: &[Holding], confirmed: &HashSet<IpAddr>) -> impl Iterator<Item = Finding> {
    let unused = |holding: &&Holding| holding.managed && !confirmed.contains(&holding.address);
    let mut leaked: Vec<(IpAddr, &ServiceKey)> = holdings
        .iter()
        .filter(unused)
        .filter_map(|holding| Some((holding.address, holding.parent.as_ref()?)))
        .collect();
    leaked.sort_unstable();
    leaked.into_iter().map(|(address, parent)| Finding::AddressLeaked { address, parent: parent.clone() })
}

fn ports(claims: &[Claim], limits: &Limits) -> Vec<Finding> {
    let mut held: BTreeMap<u16, Vec<(&ServiceKey, Protocols)>> = BTreeMap::new();
    let mut findings = Vec::new();
    for claim in claims {
        for &(port, protocols) in &claim.ports {
            let service = || claim.service.clone();
            if !limits.node_ports.has(port) {
                let ranges = limits.node_ports.clone();
                findings.push(Finding::PortOutOfRange { service: service(), port, ranges });
            }
            let holders = held.entry(port).or_default();
            let in_the_way = holders.iter().find(|(_, others)| {
                limits.port_sharing == PortSharing::WithinService || others.overlap(protocols)
            });
            if let Some((holder, _)) = in_the_way {
                let holder = (*holder).clone();
                findings.push(Finding::PortOfAnother { service: service(), port, holder });
            }
            holders.push((&claim.service, protocols));
        }
    }
    findings
}

#[cfg(test)]
mod tests;
