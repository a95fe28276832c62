//! The fields of an EndpointSlice that one node's proxy caches.

use std::{net::IpAddr, sync::Arc};

use service_api::address::{Family, parse_lenient};
use smallvec::SmallVec;

use crate::{
    endpoint::Protocol,
    objects::{EndpointWire, SliceWire},
};

/// The cached fields of an IPv4 or IPv6 slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceInfo {
    /// The family of the slice's addresses.
    pub(crate) family: Family,
    /// The slice's ports.
    pub(crate) ports: SmallVec<SlicePort, 1>,
    /// The slice's endpoints.
    pub(crate) endpoints: Box<[EndpointInfo]>,
    /// The number of endpoints that are omitted because they have no valid address of this family.
    pub(crate) unusable: u32,
    /// The addresses of the endpoints that have no `nodeName`.
    pub(crate) addresses_without_node: Box<[IpAddr]>,
}

/// A port of a slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlicePort {
    /// The port's name, which matches the name of the Service's port.
    pub(crate) name: Arc<str>,
    /// The port's protocol.
    pub(crate) protocol: Protocol,
    /// The port number.
    pub(crate) port: u16,
}

/// An endpoint as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointInfo {
    /// The endpoint's address.
    pub(crate) ip: IpAddr,
    /// Whether the endpoint is ready for new connections.
    pub(crate) ready: bool,
    /// Whether the endpoint is serving, even if it is terminating.
    pub(crate) serving: bool,
    /// Whether the endpoint is terminating.
    pub(crate) terminating: bool,
    /// Whether the endpoint is on this node.
    pub(crate) local: bool,
    /// Whether the endpoint's node hints include this node, or `None` if it has no node hints.
    pub(crate) node_hint: Option<bool>,
    /// The zones in the endpoint's hints.
    pub(crate) zones: SmallVec<Arc<str>, 1>,
}

impl SliceInfo {
    /// Extracts the cached fields from a decoded slice, for the node with this name. Returns `None` for a slice of FQDNs.
    pub(crate) fn read(wire: &SliceWire, node: &str) -> Option<Self> {
        let family = Family::parse(&wire.address_type)?;
        let endpoints: Box<[_]> =
            wire.endpoints.iter().filter_map(|endpoint| EndpointInfo::read(endpoint, family, node)).collect();
        let unusable = u32::try_from(wire.endpoints.len() - endpoints.len()).unwrap_or(u32::MAX);
        let ports = wire.ports.iter().filter_map(|port| {
            Some(SlicePort {
                name: port.name.as_deref().unwrap_or_default().into(),
                protocol: Protocol::parse(port.protocol.as_deref())?,
                port: u16::try_from(port.port?).ok().filter(|port| *port != 0)?,
            })
        });
        Some(Self {
            family,
            ports: ports.collect(),
            endpoints,
            unusable,
            addresses_without_node: addresses_without_node(wire),
        })
    }
}

fn addresses_without_node(wire: &SliceWire) -> Box<[IpAddr]> {
    let endpoints =
        wire.endpoints.iter().filter(|endpoint| endpoint.node_name.as_deref().is_none_or(str::is_empty));
    endpoints.filter_map(|endpoint| parse_lenient(endpoint.addresses.first()?)).collect()
}

impl EndpointInfo {
    /// Whether the rules may choose this endpoint for a new connection.
    pub(crate) const fn is_usable(&self) -> bool {
        self.ready || (self.serving && self.terminating)
    }

    /// Whether existing flows may stay on this endpoint. With `publishNotReadyAddresses`, an endpoint can be ready but not serving.
    pub(crate) const fn keeps_flows(&self) -> bool {
        self.ready || self.serving
    }

    fn read(wire: &EndpointWire, family: Family, node: &str) -> Option<Self> {
        let ip = parse_lenient(wire.addresses.first()?).filter(|ip| Family::of(*ip) == family)?;
        let hints = wire.hints.as_ref();
        let nodes = hints.map_or(&[][..], |hints| &hints.for_nodes);
        Some(Self {
            ip,
            ready: wire.conditions.ready.unwrap_or(true),
            serving: wire.conditions.serving.unwrap_or(true),
            terminating: wire.conditions.terminating.unwrap_or(false),
            local: wire.node_name.as_deref() == Some(node),
            node_hint: (!nodes.is_empty()).then(|| nodes.iter().any(|hint| hint.name == node)),
            zones: hints
                .map_or(&[][..], |hints| &hints.for_zones)
                .iter()
                .map(|zone| zone.name.as_str().into())
                .collect(),
        })
    }
}
