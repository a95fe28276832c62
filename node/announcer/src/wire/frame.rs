//! ARP (RFC 826 and 5227), neighbour discovery (RFC 4861), and the UDP broadcasts that carry heartbeats.
//!
//! An announcer adds a *signature* to its replies to identify itself. The signature follows the ARP packet, or is in an NDP option, and
//! other hosts ignore it. Announcers use it to distinguish each other from foreign hosts. Even if heartbeats are blocked, it also lets them
//! agree on the *holder* of an address, which is the one announcer that answers for the address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{
    ArpEthIpv4Packet, ArpHardwareId, ArpOperation, ArpPacket, EtherType, Ethernet2Header, Icmpv6Slice,
    Icmpv6Type, IpNumber, Ipv4Slice, Ipv6Slice, PacketBuilder, UdpSlice,
};

use super::{Malformed, heartbeat, require, take};
use crate::plan::model::{ClusterId, Heartbeat, Holder, Mac, Neighbour};

/// The UDP port of heartbeats.
pub(crate) const PORT: u16 = 10267;
/// Every router lowers the hop limit, so a packet that arrives with this value was sent on the same link.
const ON_LINK_HOP_LIMIT: u8 = 255;
const BROADCAST: Mac = Mac([0xff; 6]);
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOURCE_MAC_OPTION: u8 = 1;
const TARGET_MAC_OPTION: u8 = 2;
/// An option type that RFC 4727 reserves for experiments.
const SIGNATURE_OPTION: u8 = 253;

/// The content of a frame. An ARP request is both a request for its target and a statement about its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) source: Mac,
    pub(crate) query: Option<Query>,
    pub(crate) statement: Option<Statement>,
    pub(crate) heartbeat: Option<(Neighbour, Heartbeat)>,
}

/// An ARP request or a neighbour solicitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) address: IpAddr,
    requester: IpAddr,
    pub(crate) requester_mac: Mac,
    /// Whether the requester is checking the address for conflicts because it wants to use it. A reply would make the requester give the
    /// address up.
    pub(crate) is_conflict_check: bool,
}

/// A host's statement that it has an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Statement {
    pub(crate) address: IpAddr,
    pub(crate) mac: Mac,
    /// Present if the host is an announcer of this cluster.
    pub(crate) holder: Option<Holder>,
    /// The recipient of the reply. It is set only if the reply may come from an ARP or NDP proxy, which answers for addresses that it does
    /// not use itself.
    pub(crate) proxy_reply_recipient: Option<IpAddr>,
}

/// The identity and the source addresses of this announcer on one interface.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) mac: Mac,
    /// The source of heartbeats and ARP requests. It may be unspecified.
    pub(crate) ipv4: Ipv4Addr,
    /// The source of neighbour solicitations. It may be unspecified.
    pub(crate) ipv6: Ipv6Addr,
}

/// The multicast group in which an address is solicited.
pub(crate) const fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(0xff02_0000_0000_0000_0000_0001_ff00_0000 | (address.to_bits() & 0xff_ffff))
}

const fn multicast_mac(group: Ipv6Addr) -> Mac {
    let octets = group.octets();
    Mac([0x33, 0x33, octets[12], octets[13], octets[14], octets[15]])
}

const fn is_multicast(mac: Mac) -> bool {
    mac.0[0] & 1 == 1
}

impl LinkIdentity {
    pub(crate) fn read(&self, frame: &[u8]) -> Result<Received, Malformed> {
        let (ethernet, payload) = Ethernet2Header::from_slice(frame).map_err(|_| Malformed)?;
        let mut received =
            Received { source: Mac(ethernet.source), query: None, statement: None, heartbeat: None };
        require(!is_multicast(received.source))?;
        match ethernet.ether_type {
            EtherType::ARP => self.read_arp(payload, &mut received)?,
            EtherType::IPV6 => self.read_ndp(payload, &mut received)?,
            EtherType::IPV4 => received.heartbeat = self.read_heartbeat(received.source, payload)?,
            _ => {}
        }
        // Ignore requests that are addressed to another host. They can arrive here because a switch floods frames with an unknown
        // destination, such as the MAC address of a failed holder.
        let destination = Mac(ethernet.destination);
        received.query = received.query.filter(|_| destination == self.mac || is_multicast(destination));
        Ok(received)
    }

    fn read_arp(&self, payload: &[u8], received: &mut Received) -> Result<(), Malformed> {
        let mut packet = ArpPacket::from_slice(payload).map_err(|_| Malformed)?;
        // Linux accepts both hardware types on Ethernet.
        if packet.hw_addr_type == ArpHardwareId::IEEE802 {
            packet.hw_addr_type = ArpHardwareId::ETHERNET;
        }
        let arp = packet.try_eth_ipv4().map_err(|_| Malformed)?;
        let (sender, target, mac) = (arp.sender_ipv4_addr(), arp.target_ipv4_addr(), Mac(arp.sender_mac));
        if arp.operation != ArpOperation::REQUEST && arp.operation != ArpOperation::REPLY {
            return Ok(());
        }
        let trailer = payload.get(ArpEthIpv4Packet::LEN..).unwrap_or_default();
        if arp.operation == ArpOperation::REQUEST && sender != target {
            require(!is_multicast(mac))?;
            let is_conflict_check =
                sender.is_unspecified() && !trailer.starts_with(&self.cluster.0.to_be_bytes());
            received.query = Some(Query {
                address: target.into(),
                requester: sender.into(),
                requester_mac: mac,
                is_conflict_check,
            });
        }
        let holder = heartbeat::signer(self.cluster, trailer);
        // Two kinds of reply never come from an ARP proxy. The first is a reply to an ARP probe, because proxies ignore probes. The second
        // is a reply whose target equals its sender, such as a gratuitous reply, or the reply of some hosts to a probe.
        let may_be_from_proxy =
            !target.is_unspecified() && target != sender && arp.target_mac != arp.sender_mac;
        let proxy_reply_recipient =
            (arp.operation == ArpOperation::REPLY && may_be_from_proxy).then_some(target.into());
        let statement = Statement { address: sender.into(), mac, holder, proxy_reply_recipient };
        received.statement = (!sender.is_unspecified()).then_some(statement);
        Ok(())
    }

    fn read_ndp(&self, payload: &[u8], received: &mut Received) -> Result<(), Malformed> {
        let packet = Ipv6Slice::from_slice(payload).map_err(|_| Malformed)?;
        let (header, payload) = (packet.header(), packet.payload());
        if payload.ip_number != IpNumber::IPV6_ICMP {
            return Ok(());
        }
        let icmp = Icmpv6Slice::from_slice(payload.payload).map_err(|_| Malformed)?;
        require(header.hop_limit() == ON_LINK_HOP_LIMIT && icmp.code_u8() == 0 && !payload.fragmented)?;
        require(icmp.is_checksum_valid(header.source(), header.destination()))?;
        let mut body = icmp.payload();
        let target = Ipv6Addr::from(take::<16>(&mut body)?);
        require(!target.is_multicast() && !header.source_addr().is_multicast())?;
        let (mut mac, mut holder) = (None, None);
        while !body.is_empty() {
            let [kind, units] = take(&mut body)?;
            let length = (usize::from(units) * 8).checked_sub(2).ok_or(Malformed)?;
            let (mut value, rest) = body.split_at_checked(length).ok_or(Malformed)?;
            match kind {
                SOURCE_MAC_OPTION | TARGET_MAC_OPTION => mac = Some(Mac(take(&mut value)?)),
                SIGNATURE_OPTION => holder = heartbeat::signer(self.cluster, value),
                _ => {}
            }
            body = rest;
        }
        let (address, requester) = (target.into(), header.source_addr());
        let is_duplicate_check = mac.is_none() && header.destination_addr() == solicited_node(target);
        let mac = mac.unwrap_or(received.source);
        match icmp.icmp_type() {
            Icmpv6Type::NeighborSolicitation => {
                let is_conflict_check = requester.is_unspecified();
                require((is_duplicate_check || !is_conflict_check) && !is_multicast(mac))?;
                received.query = Some(Query {
                    address,
                    requester: requester.into(),
                    requester_mac: mac,
                    is_conflict_check,
                });
            }
            Icmpv6Type::NeighborAdvertisement(flags) => {
                require(!(flags.solicited && header.destination_addr().is_multicast()))?;
                // An NDP proxy does not set the Override flag (RFC 4861, 7.2.8).
                let proxy_reply_recipient = (!flags.r#override).then(|| header.destination_addr().into());
                received.statement = Some(Statement { address, mac, holder, proxy_reply_recipient });
            }
            _ => {}
        }
        Ok(())
    }

    fn read_heartbeat(&self, mac: Mac, payload: &[u8]) -> Result<Option<(Neighbour, Heartbeat)>, Malformed> {
        let packet = Ipv4Slice::from_slice(payload).map_err(|_| Malformed)?;
        let (header, payload) = (packet.header().to_header(), packet.payload());
        require(
            header.time_to_live == ON_LINK_HOP_LIMIT
                && payload.ip_number == IpNumber::UDP
                && !payload.fragmented,
        )?;
        let udp = UdpSlice::from_slice(payload.payload).map_err(|_| Malformed)?;
        let checksum = udp.to_header().calc_checksum_ipv4(&header, udp.payload());
        require(udp.destination_port() == PORT && checksum.is_ok_and(|checksum| checksum == udp.checksum()))?;
        let ipv4 = header.source.into();
        let decoded = heartbeat::decode(self.cluster, udp.payload())?;
        Ok(decoded.map(|(heartbeat, ipv6)| (Neighbour { mac, ipv4, ipv6 }, heartbeat)))
    }

    /// Builds the frame of a heartbeat. Heartbeats use IPv4 even on a link without IPv4 addresses, which works because they bypass the
    /// kernel's IP stack.
    pub(crate) fn heartbeat(&self, heartbeat: &Heartbeat) -> Vec<u8> {
        let builder = PacketBuilder::ethernet2(self.mac.0, BROADCAST.0)
            .ipv4(self.ipv4.octets(), Ipv4Addr::BROADCAST.octets(), ON_LINK_HOP_LIMIT)
            .udp(PORT, PORT);
        let payload = heartbeat::encode(self.cluster, heartbeat, self.ipv6);
        let mut frame = vec![0; builder.size(payload.len())];
        // This fails only for a payload of more than 64 KiB.
        let _ = builder.write_to_slice(&mut frame, &payload);
        frame
    }

    /// Builds a request for an address, to one host or to all. It does not change what any neighbour has cached for the address.
    ///
    /// Without a source address, the request is an ARP probe. If another host is checking the same address, it sees that as a conflict.
    pub(crate) fn probe(&self, address: IpAddr, host: Option<Mac>) -> Vec<u8> {
        match address {
            IpAddr::V4(address) => {
                let mut frame =
                    self.arp(ArpOperation::REQUEST, self.ipv4, (host.unwrap_or(BROADCAST), address), None);
                if self.ipv4.is_unspecified() {
                    // The cluster ID distinguishes this probe from the probe of a host that wants the address.
                    frame.extend(self.cluster.0.to_be_bytes());
                }
                frame
            }
            IpAddr::V6(address) => {
                let group = solicited_node(address);
                let body = [&address.octets()[..], &[SOURCE_MAC_OPTION, 1], &self.mac.0].concat();
                // Even a unicast probe has the multicast group as its IPv6 destination. If the probed address were the destination, the
                // host's kernel would try to forward the packet.
                let to = (host.unwrap_or(multicast_mac(group)), group);
                self.ndp(Icmpv6Type::NeighborSolicitation, self.ipv6, to, &body)
            }
        }
    }

    /// Builds an announcement that this interface has an address. Announcements to one host and to all hosts differ only in the Ethernet
    /// destination.
    pub(crate) fn announcement(&self, address: IpAddr, holder: Holder, host: Option<Mac>) -> Vec<u8> {
        match address {
            IpAddr::V4(address) => {
                self.arp(ArpOperation::REQUEST, address, (host.unwrap_or(BROADCAST), address), Some(holder))
            }
            IpAddr::V6(address) => {
                self.advertisement(address, (host.unwrap_or(multicast_mac(ALL_NODES)), ALL_NODES), holder)
            }
        }
    }

    pub(crate) fn answer(&self, query: Query, holder: Holder) -> Vec<u8> {
        match (query.address, query.requester) {
            (IpAddr::V4(address), IpAddr::V4(requester)) => {
                self.arp(ArpOperation::REPLY, address, (query.requester_mac, requester), Some(holder))
            }
            (IpAddr::V6(address), IpAddr::V6(requester)) if !requester.is_unspecified() => {
                self.advertisement(address, (query.requester_mac, requester), holder)
            }
            (address, _) => self.announcement(address, holder, None),
        }
    }

    fn arp(
        &self,
        operation: ArpOperation,
        sender: Ipv4Addr,
        to: (Mac, Ipv4Addr),
        holder: Option<Holder>,
    ) -> Vec<u8> {
        let ethernet =
            Ethernet2Header { source: self.mac.0, destination: to.0.0, ether_type: EtherType::ARP };
        let arp = ArpEthIpv4Packet {
            operation,
            sender_mac: self.mac.0,
            sender_ipv4: sender.octets(),
            target_mac: if operation == ArpOperation::REQUEST { [0; 6] } else { to.0.0 },
            target_ipv4: to.1.octets(),
        };
        let signature = holder.map_or_default(|holder| heartbeat::signature(self.cluster, holder));
        [&ethernet.to_bytes()[..], &arp.to_bytes(), &signature].concat()
    }

    fn advertisement(&self, address: Ipv6Addr, to: (Mac, Ipv6Addr), holder: Holder) -> Vec<u8> {
        let flags =
            NeighborAdvertisementHeader { router: false, solicited: !to.1.is_multicast(), r#override: true };
        let signature = heartbeat::signature(self.cluster, holder);
        let body: [&[u8]; 6] = [
            &address.octets(),
            &[TARGET_MAC_OPTION, 1],
            &self.mac.0,
            &[SIGNATURE_OPTION, 4],
            &signature,
            &[0; 6],
        ];
        self.ndp(Icmpv6Type::NeighborAdvertisement(flags), address, to, &body.concat())
    }

    fn ndp(&self, kind: Icmpv6Type, source: Ipv6Addr, to: (Mac, Ipv6Addr), body: &[u8]) -> Vec<u8> {
        let builder = PacketBuilder::ethernet2(self.mac.0, to.0.0)
            .ipv6(source.octets(), to.1.octets(), ON_LINK_HOP_LIMIT)
            .icmpv6(kind);
        let mut frame = vec![0; builder.size(body.len())];
        // This fails only for a payload of more than 64 KiB.
        let _ = builder.write_to_slice(&mut frame, body);
        frame
    }
}
