//! The addresses that are allocated to Services, according to the `IPAddress` objects (KEP-1880).

use std::net::IpAddr;

use service_api::keys;
use service_client::objects::IpAddressWire;
use service_client::objects::metadata::label;
use service_client::text::Text;

/// The Service that an address belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Parent {
    /// Namespace.
    pub namespace: Text,
    /// Name.
    pub name: Text,
}

/// Returns the address and the Service of an `IPAddress` if a Service allocator created it. As in upstream, the ServiceCIDR controller ignores all other
/// `IPAddress` objects.
pub fn service_address(wire: &IpAddressWire) -> Option<(IpAddr, Parent)> {
    let ip: IpAddr = wire.metadata.name.parse().ok()?;
    let family = if ip.is_ipv6() { "IPv6" } else { "IPv4" };
    let is_managed = label(&wire.metadata, keys::IPADDRESS_MANAGED_BY) == Some(keys::IPADDRESS_MANAGER);
    let parent = &wire.spec.parent_ref;
    let parent = || Parent { namespace: parent.namespace.as_str().into(), name: parent.name.as_str().into() };
    (is_managed && label(&wire.metadata, keys::IP_FAMILY) == Some(family)).then(|| (ip, parent()))
}
