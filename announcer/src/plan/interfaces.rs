//! Chooses the interfaces on which an address is announced.

use std::net::IpAddr;

use ipnet::IpNet;

use super::model::{LinkId, Mac};

/// An Ethernet interface of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) index: LinkId,
    pub(crate) name: String,
    pub(crate) mac: Mac,
    pub(crate) has_carrier: bool,
    /// Its addresses, each with its prefix length.
    pub(crate) subnets: Vec<IpNet>,
    /// The next hops of the preferred default routes that use it. A route without one has the unspecified address.
    pub(crate) gateways: Vec<IpAddr>,
}

/// Which interfaces the advertisements of an address allow. The two parts add up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Allowed {
    pub(crate) named: Vec<String>,
    /// Those whose subnet contains the address, or else that of the default route.
    pub(crate) automatic: bool,
}

impl Allowed {
    /// The interfaces for an address, with or without carrier. A failed link is not replaced by an unrelated one.
    pub(crate) fn choose<'a>(&self, address: IpAddr, all: &'a [Interface]) -> Vec<&'a Interface> {
        let rules: [&dyn Fn(&Interface) -> bool; 3] = [
            &|one| one.subnets.iter().any(|subnet| subnet.contains(&address)),
            &|one| one.gateways.iter().any(|gateway| gateway.is_ipv4() == address.is_ipv4()),
            &|one| !one.gateways.is_empty(),
        ];
        let automatic = rules.into_iter().find(|rule| self.automatic && all.iter().any(rule));
        let chosen = all
            .iter()
            .filter(|one| self.named.contains(&one.name) || automatic.is_some_and(|rule| rule(one)));
        // The kernel answers for an interface's own address.
        chosen.filter(|one| one.subnets.iter().all(|subnet| subnet.addr() != address)).collect()
    }
}

/// Restores what the kernel removes from an interface that goes down, so that the choice of interfaces stays the same.
pub(crate) fn remember_failed(interfaces: &mut [Interface], before: &[Interface]) {
    for interface in interfaces.iter_mut().filter(|interface| !interface.has_carrier) {
        if let Some(known) = before.iter().find(|known| known.index == interface.index) {
            interface.subnets.clone_from(&known.subnets);
            interface.gateways.clone_from(&known.gateways);
        }
    }
}
