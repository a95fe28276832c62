//! The addresses that are allocated to Services, according to the `IPAddress` objects (KEP-1880).

use std::net::IpAddr;

use super::Index;
use crate::cache::label;
use crate::keys;
use crate::objects::IpAddressWire;
use crate::text::Text;

/// The Service that an address belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Parent {
    /// Namespace.
    pub namespace: Text,
    /// Name.
    pub name: Text,
}

/// Returns the address of an `IPAddress` if a Service allocator created it. As in upstream, the ServiceCIDR controller ignores all other
/// `IPAddress` objects.
pub fn service_address(wire: &IpAddressWire) -> Option<IpAddr> {
    let ip: IpAddr = wire.metadata.name.parse().ok()?;
    let family = if ip.is_ipv6() { "IPv6" } else { "IPv4" };
    let is_managed = label(&wire.metadata, keys::IPADDRESS_MANAGED_BY) == Some(keys::IPADDRESS_MANAGER);
    (is_managed && label(&wire.metadata, keys::IP_FAMILY) == Some(family)).then_some(ip)
}

impl Index {
    /// Adds or updates an `IPAddress`. Returns its address if the call added that address to `self.addresses` or removed it.
    pub fn apply_address(&mut self, wire: &IpAddressWire) -> Option<IpAddr> {
        let name = self.shared.texts.text(&wire.metadata.name);
        self.listings.addresses.see("", &name);
        let Some(ip) = service_address(wire) else { return self.delete_address(&name) };
        let parent = &wire.spec.parent_ref;
        let (namespace, name) = self.names(&parent.namespace, &parent.name);
        self.addresses.insert(ip, Parent { namespace, name }).is_none().then_some(ip)
    }

    /// Removes an `IPAddress`. Returns its address if the address was allocated to a Service.
    pub(crate) fn delete_address(&mut self, name: &str) -> Option<IpAddr> {
        let ip: IpAddr = name.parse().ok()?;
        self.addresses.remove(&ip).map(|_| ip)
    }
}
