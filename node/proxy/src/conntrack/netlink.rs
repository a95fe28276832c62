//! The kernel's connection tracking over netlink.

use std::net::IpAddr;

use netlink_bindings::{
    conntrack::{IterableTupleAttrs, OpGetDump},
    utils::find_attr,
};
use service_api::address::Family;
use service_netlink::{
    attributes::Attributes as _,
    message::{ACK, DUMP, family_number, message, netfilter_attributes, netfilter_header},
    socket::{Socket, SocketError, Subsystem},
};

use super::Flow;
use crate::endpoint::{EndpointAddress, Protocol};

const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const GET_STATISTICS: u16 = 1 << 8 | 5;
/// Attributes of an entry (`enum ctattr_type`).
const TUPLE_ORIGINAL: u16 = 1;
const ZONE: u16 = 18;
/// The number of deletions that are sent together.
const DELETE_BATCH_SIZE: usize = 256;

/// A conntrack entry, with the attributes that identify it to the kernel.
#[derive(Debug, Clone)]
pub(super) struct TrackedFlow {
    pub(super) flow: Flow,
    original: Vec<u8>,
    zone: Option<Vec<u8>>,
}

/// A netlink connection to conntrack.
#[derive(Debug)]
pub(super) struct Conntrack(Socket);

impl Conntrack {
    pub(super) fn open() -> Result<Self, SocketError> {
        Socket::open(Subsystem::Netfilter).map(Self)
    }

    /// Checks that conntrack responds, with a request whose cost does not depend on the number of entries.
    pub(super) fn check(&mut self) -> Result<(), SocketError> {
        self.0.request(&message(GET_STATISTICS, ACK, &netfilter_header(0), |_| {}), |_| {})
    }

    /// Lists the UDP entries of a family for which `keep` returns true.
    pub(super) fn udp_entries(
        &mut self,
        family: Family,
        keep: impl Fn(&Flow) -> bool,
    ) -> Result<Vec<TrackedFlow>, SocketError> {
        let request = message(GET, DUMP, &netfilter_header(family_number(family)), |_| {});
        self.0.collect(&request, |body| udp_entry(body).filter(|entry| keep(&entry.flow)))
    }

    /// Deletes entries. It is not an error if an entry has already expired.
    pub(super) fn delete(&mut self, family: Family, entries: &[TrackedFlow]) -> Result<(), SocketError> {
        for part in entries.chunks(DELETE_BATCH_SIZE) {
            let mut buffer = Vec::new();
            for entry in part {
                buffer.extend(message(DELETE, 0, &netfilter_header(family_number(family)), |body| {
                    body.nested(TUPLE_ORIGINAL, |tuple| {
                        tuple.extend_from_slice(&entry.original);
                        tuple
                    });
                    if let Some(zone) = &entry.zone {
                        body.bytes(ZONE, zone);
                    }
                }));
            }
            match self.0.transact(&buffer) {
                Err(SocketError::Rejected { source, .. })
                    if source.kind() == std::io::ErrorKind::NotFound => {}
                done => done?,
            }
        }
        Ok(())
    }
}

fn udp_entry(body: &[u8]) -> Option<TrackedFlow> {
    let raw_attrs = netfilter_attributes(body);
    let (_, attrs) = OpGetDump::decode_request(body);
    let original = attrs.get_tuple_orig().ok()?;
    if original.get_tuple_proto().ok()?.get_proto_num().ok()? != Protocol::Udp.number() {
        return None;
    }
    let (destination, _) = destination_and_source(&original)?;
    let (_, reply_source) = destination_and_source(&attrs.get_tuple_reply().ok()?)?;
    Some(TrackedFlow {
        flow: Flow { destination, reply_source },
        original: find_attr(raw_attrs, TUPLE_ORIGINAL)?.to_vec(),
        zone: find_attr(raw_attrs, ZONE).map(<[u8]>::to_vec),
    })
}

/// Returns the destination and the source of a tuple.
fn destination_and_source(tuple: &IterableTupleAttrs<'_>) -> Option<(EndpointAddress, EndpointAddress)> {
    let (ip, ports) = (tuple.get_tuple_ip().ok()?, tuple.get_tuple_proto().ok()?);
    let v4 = |of: Result<std::net::Ipv4Addr, _>| of.ok().map(IpAddr::V4);
    let v6 = |of: Result<std::net::Ipv6Addr, _>| of.ok().map(IpAddr::V6);
    let to = v4(ip.get_ip_v4_dst()).or_else(|| v6(ip.get_ip_v6_dst()))?;
    let from = v4(ip.get_ip_v4_src()).or_else(|| v6(ip.get_ip_v6_src()))?;
    let to = EndpointAddress { ip: to, port: ports.get_proto_dst_port().ok()? };
    let from = EndpointAddress { ip: from, port: ports.get_proto_src_port().ok()? };
    Some((to, from))
}
