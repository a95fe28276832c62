//! Chooses the interfaces on which an address is announced.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::model::{LinkId, Mac};
use super::rank::Attachment;

/// An Ethernet interface of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) index: LinkId,
    pub(crate) name: String,
    pub(crate) mac: Mac,
    pub(crate) has_carrier: bool,
    /// The interface's addresses, each with its prefix length.
    pub(crate) subnets: Vec<IpNet>,
    /// Those of its IPv6 addresses that failed duplicate address detection. The kernel does not use them.
    pub(crate) duplicates: Vec<IpAddr>,
    /// The subnets that the kernel routes through the interface. If several interfaces are in the same subnet, only one of them has that
    /// subnet in this list.
    pub(crate) routed_subnets: Vec<IpNet>,
    /// The next hops of the preferred default routes that use the interface. A route without a next hop has the unspecified address.
    pub(crate) gateways: Vec<IpAddr>,
    /// Whether an IPv4 route of any table uses the interface, apart from the main table's routes to subnets and its default routes.
    pub(crate) has_other_ipv4_route: bool,
    /// Whether the sysctl `rp_filter` is on, in either mode.
    pub(crate) has_rp_filter: bool,
}

/// The interfaces that the pool or the L2Advertisements of an address allow. Both the named interfaces and the automatically chosen
/// interfaces are used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AllowedInterfaces {
    pub(crate) named: Vec<String>,
    /// Whether to choose interfaces automatically. The first choice is the interfaces whose subnet contains the address, the second is the
    /// interface with a direct route to the address, and the last is the interface of the default route.
    pub(crate) automatic: bool,
    /// If true, the interface of the default route is not used as a fallback. This is set for an address whose pool is no longer known.
    pub(crate) needs_subnet: bool,
}

impl Interface {
    /// The prefix length of the interface's most specific route to an address.
    fn route_prefix_length(&self, address: IpAddr) -> Option<u8> {
        self.routed_subnets.iter().filter(|subnet| subnet.contains(&address)).map(IpNet::prefix_len).max()
    }

    pub(crate) fn owns(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.addr() == address)
    }

    /// The addresses that this node may use as a source.
    pub(crate) fn usable_addresses(&self) -> impl DoubleEndedIterator<Item = IpAddr> {
        self.subnets.iter().map(IpNet::addr).filter(|address| !self.duplicates.contains(address))
    }

    /// Whether the kernel can serve the clients of an address here.
    ///
    /// For IPv6, it needs a link-local address to resolve them. A tentative one counts, because duplicate address detection normally ends
    /// within two seconds. Without an IPv4 address, even the loose `rp_filter` accepts only the sources that are routed through the interface.
    pub(crate) fn is_usable_for(&self, address: IpAddr) -> bool {
        if address.is_ipv6() {
            return self
                .usable_addresses()
                .any(|own| matches!(own, IpAddr::V6(own) if own.is_unicast_link_local()));
        }
        !self.has_rp_filter
            || self.has_other_ipv4_route
            || self.subnets.iter().chain(&self.routed_subnets).any(|subnet| subnet.addr().is_ipv4())
            || self.gateways.iter().any(IpAddr::is_ipv4)
    }

    fn has_subnet_of(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// Whether packets to a host need a gateway. Returns false for an interface without an address, because its address may be changing.
    pub(crate) fn is_in_other_subnet(&self, host: Ipv4Addr) -> bool {
        let has_address = self.subnets.iter().any(|subnet| subnet.addr().is_ipv4());
        has_address && !self.has_subnet_of(host.into()) && self.route_prefix_length(host.into()).is_none()
    }

    /// Returns the interface's own IPv4 address in the subnet that contains `address`.
    pub(crate) fn ipv4_in_subnet_of(&self, address: IpAddr) -> Option<Ipv4Addr> {
        self.subnets.iter().find_map(|subnet| match subnet {
            IpNet::V4(own) if subnet.contains(&address) => Some(own.addr()),
            _ => None,
        })
    }

    /// Whether an address is the broadcast address of one of the interface's subnets. A /31 has no broadcast address.
    pub(crate) fn has_broadcast_address(&self, address: IpAddr) -> bool {
        address.is_ipv4()
            && self.subnets.iter().any(|subnet| subnet.prefix_len() < 31 && subnet.broadcast() == address)
    }

    /// How directly this interface is connected to the address's subnet. `all` lists every interface of the node.
    fn attachment(&self, address: IpAddr, all: &[Self]) -> Option<Attachment> {
        let is_best = |length| {
            all.iter().all(|interface| {
                !interface.has_subnet_of(address) && interface.route_prefix_length(address) <= Some(length)
            })
        };
        if self.has_subnet_of(address) || self.route_prefix_length(address).is_some_and(is_best) {
            Some(Attachment::Attached)
        } else if self.gateways.iter().any(|gateway| gateway.is_ipv4() == address.is_ipv4()) {
            Some(Attachment::DefaultRoute)
        } else {
            (!self.gateways.is_empty()).then_some(Attachment::OtherFamily)
        }
    }
}

impl AllowedInterfaces {
    /// Whether the interfaces in `chosen` were chosen only because they have a direct route to the address. This is false if one of them is
    /// named explicitly or is in the address's subnet.
    pub(crate) fn is_direct_route_only<'a>(
        &self,
        address: IpAddr,
        chosen: impl Iterator<Item = &'a Interface>,
    ) -> bool {
        let mut chosen = chosen.peekable();
        chosen.peek().is_some()
            && chosen.all(|interface| {
                interface.route_prefix_length(address).is_some()
                    && !interface.has_subnet_of(address)
                    && !self.named.contains(&interface.name)
            })
    }

    /// Chooses the interfaces for an address. Interfaces without carrier are included, so that a failed link is not replaced by an
    /// unrelated link.
    pub(crate) fn choose(&self, address: IpAddr, all: &[Interface]) -> Vec<(LinkId, Attachment)> {
        // If an interface does not even have a link-local address, IPv6 is disabled on it.
        let usable = all.iter().filter(|interface| {
            address.is_ipv4() || interface.subnets.iter().any(|own| own.addr().is_ipv6())
        });
        let best = usable.clone().filter_map(|interface| interface.attachment(address, all)).max();
        let automatic =
            best.filter(|best| self.automatic && (*best == Attachment::Attached || !self.needs_subnet));
        let attachment = |interface: &Interface| {
            if self.named.contains(&interface.name) {
                Some(Attachment::Attached)
            } else {
                automatic.filter(|_| interface.attachment(address, all) == automatic)
            }
        };
        let allowed: Vec<_> =
            usable.filter_map(|interface| Some((interface, attachment(interface)?))).collect();
        // If several interfaces are in the subnet, the reverse path filter accepts packets only on the interface that has the route.
        let best_route =
            allowed.iter().filter_map(|(interface, _)| interface.route_prefix_length(address)).max();
        allowed
            .into_iter()
            .filter(|(interface, _)| {
                !interface.has_subnet_of(address) || interface.route_prefix_length(address) == best_route
            })
            // Skip an interface on which the address is configured, because the kernel already answers there.
            .filter(|(interface, _)| !interface.owns(address))
            .map(|(interface, attachment)| (interface.index, attachment))
            .collect()
    }
}

/// If an interface is down, copies its addresses and routes from `before`. The kernel removes them from such an interface, and that must
/// not change which interfaces are chosen.
pub(crate) fn restore_down_interfaces(interfaces: &mut [Interface], before: &[Interface]) {
    for interface in interfaces.iter_mut().filter(|interface| !interface.has_carrier) {
        if let Some(old) = before.iter().find(|old| old.index == interface.index) {
            interface.subnets.clone_from(&old.subnets);
            interface.duplicates.clone_from(&old.duplicates);
            interface.routed_subnets.clone_from(&old.routed_subnets);
            interface.gateways.clone_from(&old.gateways);
            interface.has_other_ipv4_route = old.has_other_ipv4_route;
        }
    }
}
