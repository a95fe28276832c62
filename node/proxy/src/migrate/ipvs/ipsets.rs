//! kube-proxy's ipsets. They list the frontends that kube-proxy served last, and so identify kube-proxy's virtual servers.

use std::{
    collections::{BTreeSet, HashSet},
    net::IpAddr,
};

use netlink_bindings::utils::find_attr;
use service_api::address::Family;
use service_netlink::{
    attributes::{Attributes as _, address_of, fixed, items},
    message::{ACK, DUMP, message, netfilter_attributes, netfilter_header},
    socket::{Socket, SocketError, Subsystem},
};

use super::plan::Frontend;
use crate::{conntrack::FrontendAddress, endpoint::Protocol};

// From `linux/netfilter/ipset/ip_set.h`, without the prefix `IPSET_`.
const SUBSYSTEM: u16 = 6;
const PROTOCOL_MIN: u8 = 6;
const MAXNAMELEN: usize = 32;
const CMD_DESTROY: u16 = 3;
const CMD_FLUSH: u16 = 4;
const CMD_LIST: u16 = 7;
const ATTR_PROTOCOL: u16 = 1;
const ATTR_SETNAME: u16 = 2;
const ATTR_ADT: u16 = 8;
const ATTR_IP: u16 = 1;
const ATTR_PORT: u16 = 4;
const ATTR_PROTO: u16 = 7;

/// The name of an ipset of frontends, with a protocol if the ipset holds only port numbers.
type FrontendSet = (&'static str, Option<Protocol>);

const EXTERNAL: [FrontendSet; 3] =
    [("EXTERNAL-IP", None), ("EXTERNAL-IP-LOCAL", None), ("LOAD-BALANCER", None)];
const CLUSTER_IPS_AND_NODE_PORTS: [FrontendSet; 4] = [
    ("CLUSTER-IP", None),
    ("NODE-PORT-SCTP-HASH", None),
    ("NODE-PORT-TCP", Some(Protocol::Tcp)),
    ("NODE-PORT-UDP", Some(Protocol::Udp)),
];
/// kube-proxy's remaining sets. Network policy controllers use the prefix `KUBE-` too, so every set is listed by name.
const OTHERS: [&str; 10] = [
    "HEALTH-CHECK-NODE-PORT",
    "IPVS-IPS",
    "LOAD-BALANCER-FW",
    "LOAD-BALANCER-LOCAL",
    "LOAD-BALANCER-SOURCE-CIDR",
    "LOAD-BALANCER-SOURCE-IP",
    "LOOP-BACK",
    "NODE-PORT-LOCAL-SCTP-HASH",
    "NODE-PORT-LOCAL-TCP",
    "NODE-PORT-LOCAL-UDP",
];

pub(super) fn frontends() -> Result<HashSet<Frontend>, SocketError> {
    read(&frontend_sets())
}

/// The external IPs and load balancer addresses.
pub(super) fn external_ips() -> Result<BTreeSet<IpAddr>, SocketError> {
    let ips = read(&EXTERNAL)?.into_iter().filter_map(|(_, frontend)| match frontend {
        FrontendAddress::Address(ip, _) => Some(ip),
        FrontendAddress::NodePort(..) => None,
    });
    Ok(ips.collect())
}

fn frontend_sets() -> Vec<FrontendSet> {
    [EXTERNAL.as_slice(), &CLUSTER_IPS_AND_NODE_PORTS].concat()
}

fn read(sets: &[FrontendSet]) -> Result<HashSet<Frontend>, SocketError> {
    let (mut socket, mut found) = (Socket::open(Subsystem::Netfilter)?, HashSet::new());
    for family in [Family::V4, Family::V6] {
        for &(set, protocol) in sets {
            request(&mut socket, CMD_LIST, family, set, |entry| {
                found.extend(frontend(entry, family, protocol));
            })?;
        }
    }
    Ok(found)
}

/// Deletes the sets. A set that a rule still uses is only emptied.
pub(super) fn remove() -> Result<(), SocketError> {
    let mut socket = Socket::open(Subsystem::Netfilter)?;
    for family in [Family::V4, Family::V6] {
        for set in frontend_sets().into_iter().map(|(set, _)| set).chain(OTHERS) {
            request(&mut socket, CMD_FLUSH, family, set, |_| {})?;
            request(&mut socket, CMD_DESTROY, family, set, |_| {})?;
        }
    }
    Ok(())
}

fn frontend(entry: &[u8], family: Family, protocol: Option<Protocol>) -> Option<Frontend> {
    let port = u16::from_be_bytes(fixed(entry, ATTR_PORT)?);
    if let Some(protocol) = protocol {
        return Some((protocol, FrontendAddress::NodePort(family, port)));
    }
    let ip = address_of(items(find_attr(entry, ATTR_IP)?).next()?)?;
    let [protocol] = fixed(entry, ATTR_PROTO)?;
    Some((Protocol::by_number(protocol)?, FrontendAddress::Address(ip, port)))
}

/// Sends a command about one set, and passes the entries of the response to `each`.
fn request(
    socket: &mut Socket,
    command: u16,
    family: Family,
    set: &str,
    mut each: impl FnMut(&[u8]),
) -> Result<(), SocketError> {
    let mut name = format!("KUBE-{}{set}", if family == Family::V6 { "6-" } else { "" });
    name.truncate(MAXNAMELEN - 1);
    let flags = if command == CMD_LIST { DUMP } else { ACK };
    let request = message(SUBSYSTEM << 8 | command, flags, &netfilter_header(0), |attrs| {
        attrs.bytes(ATTR_PROTOCOL, &[PROTOCOL_MIN]).text(ATTR_SETNAME, &name);
    });
    let result = socket.request(&request, |body| {
        let entries = find_attr(netfilter_attributes(body), ATTR_ADT);
        items(entries.unwrap_or_default()).for_each(&mut each);
    });
    match result {
        // The set is missing or in use, or the kernel has no ipsets.
        Err(SocketError::Rejected { .. }) => Ok(()),
        result => result,
    }
}
