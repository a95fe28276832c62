//! The nftables transactions that install forwarding rules.
//!
//! The *holder* of a load balancer address is the node that announces it. After the address has moved, the holder *offers* (forwards) each
//! packet of an unknown connection to the previous holders, one after the other. A previous holder sends the packet back unless it knows
//! the connection. In the listing, `FIRST` and `SECOND` are previous holders. Each IP family has a table such as this:
//!
//! ```text
//! table ip service-announcer-1f2e3d4c { flags owner
//!     chain prerouting { type filter hook prerouting priority -150
//!         OFFERED  counter name arrived
//!         meta l4proto tcp  tcp flags & (syn | ack) != syn  ct state new,invalid  jump stray
//!         icmp type 3-12  ct state invalid  jump stray
//!         OFFERED  tcp flags & (fin | syn | rst) == 0  ct expiration <= 119s  jump stray
//!         OFFERED  meta l4proto tcp  jump offered
//!         OFFERED  ct state established  counter name received }
//!     chain offered {
//!         fib saddr oif missing  jump stray }  # If IP forwarding is off, the jump is unconditional.
//!     chain forward { type filter hook forward priority 2147483646
//!         ip daddr @addresses  jump untranslated }  # The set has each ADDRESS.
//!     chain untranslated {
//!         ct status dnat  ip daddr ADDRESS  ct original ip daddr != ADDRESS  accept  # The address is an endpoint of another Service.
//!         ip ttl 159-192  jump discard
//!         iifname LINK  ip daddr ADDRESS  oifname LINK  jump discard }  # Only on the holder, and also for the link of its default route.
//!     chain discard {
//!         meta l4proto tcp  ct status & (confirmed | dnat) == confirmed  reject with tcp reset
//!         drop }
//!     chain postrouting { type filter hook postrouting priority 2147483646
//!         icmp type redirect  jump redirects
//!         ip ttl 160-193  ct state untracked  jump leaving }
//!     chain redirects {
//!         REDIRECTED_ADDRESS ADDRESS  drop }
//!     chain leaving {
//!         rt ip nexthop NODE  counter name sent  accept  # For each of HOLDER, FIRST and SECOND.
//!         ip daddr ADDRESS  drop }
//!     chain stray {  # Each rule begins with `iifname LINK  ip daddr ADDRESS`, and ends with `device iif  drop`.
//!         # On a previous holder:
//!         OFFERED  counter name diverted  dup to HOLDER
//!         RETURNED  ether daddr != HOLDER  counter name diverted  dup to HOLDER
//!         ip ttl != 160-193  ether daddr != HOLDER  ip ttl set 194  counter name diverted  dup to HOLDER
//!         # On the holder:
//!         not MARKED  ip ttl set 192  counter name diverted  dup to FIRST
//!         ip ttl >= 188  ip ttl set 188  counter name diverted  dup to SECOND }
//! }
//! ```
//!
//! A *stray* packet belongs to a connection that this node does not know or cannot route. The packet's TTL records which previous holders
//! have seen it:
//!
//! * `MARKED` matches the TTLs from 160 to 191. Hosts send packets with a TTL of 64, 128 or 255, so a client's packet is never marked.
//! * Each previous holder is assigned four of the marked TTLs. An offered packet arrives with the highest of the four, and `OFFERED`
//!   matches that TTL.
//! * `dup` subtracts one from the TTL, so a returned packet arrives with the second highest, which `RETURNED` matches.
//! * If a previous holder relays a client's packet to the holder, the packet arrives with the TTL 193, which counts as unmarked.
//! * No rule raises a TTL from 160 to 193. The chain `untranslated` keeps the kernel from routing such a packet on, which could lower its
//!   TTL until it looks like a client's packet. Decision 0032 explains why no packet can therefore loop.
//!
//! `dup` follows the routing table. Without a direct route to the target node, the copy of the packet would go to a router. The router
//! would send the client an ICMP redirect, which can make connections hang. The chain `leaving` drops such a copy.
//!
//! The kernel sends its own redirect before the chain `untranslated` can drop a packet. For IPv6, that redirect has the MAC address of this
//! node's neighbour entry, which may be outdated and would send the client to the wrong node.
//!
//! The status `dnat` alone does not show that a packet was translated. A firewall reload removes the proxy's chains, and conntrack entries
//! keep that status while nothing translates their packets. Such packets are only dropped, because the proxy will repair its rules. An
//! entry that was confirmed without NAT, while the Service did not exist, can never be translated, so its connection is reset.
//!
//! An administrator may save the output of `nft list ruleset`, and load it at boot, where one error rejects the whole file. So no rule
//! uses an interface's index, which `nft` resolves while it loads the file, or looks up raw payload in a typed set.
//!
//! The numeric constants come from the kernel's `linux/netfilter/nf_tables.h`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use netlink_bindings::builtin::Nlmsghdr;
use netlink_bindings::utils::{align, chop_header, finalize_nested_header, push_nested_header, write_header};

use crate::plan::model::{ForwardingRule, LinkId, Mac};

const SUBSYSTEM: u8 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NEW_TABLE: u16 = 0xa00;
const DELETE_TABLE: u16 = 0xa02;
const NEW_CHAIN: u16 = 0xa03;
const NEW_RULE: u16 = 0xa06;
const DELETE_RULES: u16 = 0xa08;
const NEW_SET: u16 = 0xa09;
const NEW_ELEMENTS: u16 = 0xa0c;
const DELETE_ELEMENTS: u16 = 0xa0e;
const NEW_OBJECT: u16 = 0xa12;
const GET_OBJECT: u16 = 0xa13;
const COUNTER_OBJECT: u32 = 1;
const REQUEST: u16 = 1;
const CREATE: u16 = 0x400;
const APPEND: u16 = 0x800;
/// A table with this flag belongs to the socket that created it. Only that socket can change the table, and closing the socket deletes it.
const OWNER: u32 = 2;
const PREROUTING: u32 = 0;
const FORWARD: u32 = 2;
const POSTROUTING: u32 = 4;
const AFTER_FIREWALLS: i32 = i32::MAX - 1;
/// After connection tracking, and before the proxy rewrites the destination.
const PRIORITY: i32 = -150;
const STRAY: &str = "stray";
const LEAVING: &str = "leaving";
const OFFERED_CHAIN: &str = "offered";
const UNTRANSLATED: &str = "untranslated";
const DISCARD: &str = "discard";
const REDIRECTS: &str = "redirects";
/// The chains whose rules depend on the addresses.
const REPLACED_CHAINS: [&str; 5] = [STRAY, LEAVING, OFFERED_CHAIN, UNTRANSLATED, REDIRECTS];
const ADDRESSES: &str = "addresses";
/// With these key types, `nft` prints the elements of a set as addresses.
const IPV4_KEY: u32 = 7;
const IPV6_KEY: u32 = 8;

const VERDICT_REGISTER: u32 = 0;
const REGISTER: u32 = 1;
const SECOND_REGISTER: u32 = 2;
const META_IIF: u32 = 4;
const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const META_L4PROTO: u32 = 16;
const INTERFACE_NAME_BYTES: usize = 16;
const FIB_OUTPUT_INTERFACE: u32 = 1;
const FIB_SOURCE: u32 = 1;
const RT_NEXTHOP4: u32 = 1;
const RT_NEXTHOP6: u32 = 2;
const LINK_HEADER: u32 = 0;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const EQUAL: u32 = 0;
const DIFFERENT: u32 = 1;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;
const TO_NETWORK_ORDER: u32 = 1;
const DROP: i32 = 0;
const ACCEPT: i32 = 1;
const JUMP: i32 = -3;
const REJECT_WITH_RESET: u32 = 1;
const TCP: u8 = 6;
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// In both IP families, an ICMP redirect has the address to which it applies at this offset.
const REDIRECTED_ADDRESS_OFFSET: u32 = 24;
const TCP_FLAGS_OFFSET: u32 = 13;
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;
const CT_STATE: u32 = 0;
const CT_STATUS: u32 = 2;
const CT_EXPIRATION: u32 = 5;
const CT_DESTINATION_IPV4: u32 = 20;
const CT_DESTINATION_IPV6: u32 = 22;
const CT_ORIGINAL_DIRECTION: u8 = 0;
const CT_INVALID: u32 = 1;
const CT_ESTABLISHED: u32 = 2;
const CT_NEW: u32 = 8;
const CT_UNTRACKED: u32 = 64;
const CT_CONFIRMED: u32 = 8;
const CT_DESTINATION_NAT: u32 = 32;

/// A conntrack entry with at most this many milliseconds left belongs to a closed connection, because data or an ACK renews the entry of an
/// open connection for at least two minutes.
///
/// If a packet matches such an entry, the client has reused the port. The rules need this check because conntrack does not always mark
/// that packet as invalid.
const CLOSED_EXPIRATION: u32 = 119_000;

const RELAYED_TTL: u8 = 193;
const FIRST_TTL: u8 = 192;
const LOWEST_TTL: u8 = 160;
const TTL_STEP: usize = 4;
/// Sets of TTLs, each as `(mask, value)`. A TTL is in the set if `ttl & mask == value`.
const MARKED: (u8, u8) = (0b1110_0000, 0b1010_0000);
const OFFERED: (u8, u8) = (0b1110_0011, 0b1010_0011);
const RETURNED: (u8, u8) = (0b1110_0011, 0b1010_0010);

/// Counts the packets that the rules have tried to send to another node.
pub(crate) const DIVERTED: &str = "diverted";
/// Counts the diverted packets that have passed this node's firewall and go directly to the other node.
pub(crate) const SENT: &str = "sent";
/// Counts the packets that a holder has offered to this node.
pub(crate) const ARRIVED: &str = "arrived";
/// Counts the offered packets that belong to a connection of this node.
pub(crate) const RECEIVED: &str = "received";

/// The table of one IP family.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) is_ipv4: bool,
    /// Whether the kernel has the expression `reject`.
    pub(crate) can_reset: bool,
}

/// The kernel's settings on which the rules depend.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KernelSettings {
    pub(crate) has_ip_forwarding: bool,
    /// The names of the rules' links. A link that no longer exists has no entry, and gets no rules.
    pub(crate) link_names: BTreeMap<LinkId, String>,
}

impl Table {
    /// Builds a transaction that replaces the table's rules. If `forwarding_rules` is empty, the transaction deletes the table.
    pub(crate) fn replace(
        &self,
        forwarding_rules: &[ForwardingRule],
        settings: &KernelSettings,
        exists: bool,
    ) -> Vec<u8> {
        let mut out = Vec::new();
        message(&mut out, BATCH_BEGIN, 0, [0, 0, 0, SUBSYSTEM], |_| {});
        if !exists {
            self.create(&mut out);
        }
        if forwarding_rules.is_empty() {
            self.message(&mut out, DELETE_TABLE, 0, |_| {});
        } else {
            for chain in REPLACED_CHAINS {
                self.message(&mut out, DELETE_RULES, 0, |rules| _ = rules.text(2, chain));
            }
            self.add_rule(&mut out, OFFERED_CHAIN, |rule| {
                if settings.has_ip_forwarding {
                    rule.match_no_route_to_source();
                }
                rule.jump(STRAY)
            });
            self.add_loop_guard(&mut out, forwarding_rules, settings);
        }
        self.add_next_hop_check(&mut out, forwarding_rules);
        for forward in forwarding_rules {
            if let Some(link) = settings.link_names.get(&forward.link) {
                self.add_forward(&mut out, forward, link);
            }
        }
        message(&mut out, BATCH_END, 0, [0, 0, 0, SUBSYSTEM], |_| {});
        out
    }

    /// A request for a counter. [`packet_count`] reads the reply.
    pub(crate) fn get_counter(&self, name: &str) -> Vec<u8> {
        let mut out = Vec::new();
        self.message(&mut out, GET_OBJECT, 0, |object| _ = object.text(2, name).number(3, COUNTER_OBJECT));
        out
    }

    /// Appends a message about this table. Every such message has the table's name in attribute 1.
    fn message(&self, out: &mut Vec<u8>, kind: u16, flags: u16, body: impl FnOnce(&mut Attributes)) {
        let family = if self.is_ipv4 { 2 } else { 10 };
        message(out, kind, flags, [family, 0, 0, 0], |attributes| body(attributes.text(1, &self.name)));
    }

    fn create(&self, out: &mut Vec<u8>) {
        self.message(out, NEW_TABLE, CREATE, |table| _ = table.number(2, OWNER));
        for name in [DIVERTED, SENT, ARRIVED, RECEIVED] {
            self.message(out, NEW_OBJECT, CREATE, |object| {
                object.text(2, name).number(3, COUNTER_OBJECT).nested(4, |values| values);
            });
        }
        let (key_type, (offset, length)) =
            (if self.is_ipv4 { IPV4_KEY } else { IPV6_KEY }, destination_field(self.is_ipv4));
        // The kernel requires an ID, which is attribute 10, even for a set that has a name.
        self.message(out, NEW_SET, CREATE, |set| {
            set.text(2, ADDRESSES).number(4, key_type).number(5, length).number(10, 1);
        });
        for name in REPLACED_CHAINS.into_iter().chain([DISCARD]) {
            self.message(out, NEW_CHAIN, CREATE, |chain| _ = chain.text(3, name));
        }
        // The chain `forward` comes last, because that is also where a proxy rejects the packets of a Service without endpoints.
        for (name, number, priority) in [
            ("prerouting", PREROUTING, PRIORITY),
            ("forward", FORWARD, AFTER_FIREWALLS),
            ("postrouting", POSTROUTING, AFTER_FIREWALLS),
        ] {
            self.message(out, NEW_CHAIN, CREATE, |chain| {
                chain.text(3, name).text(7, "filter");
                chain.nested(4, |hook| hook.number(1, number).number(2, priority.cast_unsigned()));
            });
        }
        self.add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(EQUAL, OFFERED).count(ARRIVED)
        });
        self.add_rule(out, "prerouting", |rule| {
            rule.load_tcp_flags().compare_masked(DIFFERENT, (SYN | ACK, SYN));
            rule.match_state(CT_NEW | CT_INVALID).jump(STRAY)
        });
        let (icmp, first_error, last_error) = if self.is_ipv4 { (ICMP, 3, 12) } else { (ICMPV6, 1, 4) };
        self.add_rule(out, "prerouting", |rule| {
            rule.load_meta(META_L4PROTO).compare(EQUAL, &[icmp]);
            rule.load_payload(TRANSPORT_HEADER, 0, 1)
                .compare(AT_LEAST, &[first_error])
                .compare(AT_MOST, &[last_error]);
            rule.match_state(CT_INVALID).jump(STRAY)
        });
        self.add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(EQUAL, OFFERED);
            rule.load_tcp_flags().compare_masked(EQUAL, (FIN | SYN | RST, 0));
            rule.load_expiration().compare(AT_MOST, &CLOSED_EXPIRATION.to_be_bytes()).jump(STRAY)
        });
        self.add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(EQUAL, OFFERED);
            rule.load_meta(META_L4PROTO).compare(EQUAL, &[TCP]).jump(OFFERED_CHAIN)
        });
        self.add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(EQUAL, OFFERED).match_state(CT_ESTABLISHED).count(RECEIVED)
        });
        self.add_rule(out, "forward", |rule| {
            rule.load_payload(NETWORK_HEADER, offset, length).look_up(ADDRESSES).jump(UNTRANSLATED)
        });
        self.add_rule(out, "postrouting", |rule| {
            let redirect = if self.is_ipv4 { 5 } else { 137 };
            rule.load_meta(META_L4PROTO).compare(EQUAL, &[icmp]);
            rule.load_payload(TRANSPORT_HEADER, 0, 1).compare(EQUAL, &[redirect]).jump(REDIRECTS)
        });
        self.add_rule(out, "postrouting", |rule| {
            self.load_ttl(rule).compare(AT_LEAST, &[LOWEST_TTL]).compare(AT_MOST, &[RELAYED_TTL]);
            rule.match_state(CT_UNTRACKED).jump(LEAVING)
        });
        if self.can_reset {
            self.add_rule(out, DISCARD, |rule| {
                rule.load_meta(META_L4PROTO).compare(EQUAL, &[TCP]).load_conntrack(CT_STATUS);
                rule.mask(&(CT_CONFIRMED | CT_DESTINATION_NAT).to_ne_bytes())
                    .compare(EQUAL, &CT_CONFIRMED.to_ne_bytes());
                rule.expression("reject", |reject| reject.number(1, REJECT_WITH_RESET))
            });
        }
        self.add_rule(out, DISCARD, |rule| rule.set_verdict(DROP));
    }

    const fn ttl_offset(&self) -> u32 {
        if self.is_ipv4 { 8 } else { 7 }
    }

    fn load_ttl<'a>(&self, rule: &'a mut Attributes) -> &'a mut Attributes {
        rule.load_payload(NETWORK_HEADER, self.ttl_offset(), 1)
    }

    /// Sets the TTL. The header's checksum needs no update here, because the kernel computes it when it sends the copy of the packet.
    fn set_ttl<'a>(&self, rule: &'a mut Attributes, ttl: u8) -> &'a mut Attributes {
        rule.load(REGISTER, &[ttl]).expression("payload", |payload| {
            payload.number(5, REGISTER).number(2, NETWORK_HEADER).number(3, self.ttl_offset()).number(4, 1)
        })
    }

    /// Adds the rules that drop a packet which no proxy has translated, if routing it could bring it back to this node.
    fn add_loop_guard(
        &self,
        out: &mut Vec<u8>,
        forwarding_rules: &[ForwardingRule],
        settings: &KernelSettings,
    ) {
        self.message(out, DELETE_ELEMENTS, 0, |set| _ = set.text(2, ADDRESSES));
        let (_, length) = destination_field(self.is_ipv4);
        let addresses: BTreeSet<_> = forwarding_rules.iter().map(|forward| forward.address).collect();
        for address in addresses {
            let key = octets(address);
            self.message(out, NEW_ELEMENTS, CREATE, |set| {
                set.text(2, ADDRESSES).nested(3, |list| list.nested(1, |element| element.value(1, &key)));
            });
            self.add_rule(out, UNTRANSLATED, |rule| rule.match_translated_to(address).set_verdict(ACCEPT));
            self.add_rule(out, REDIRECTS, |rule| {
                rule.load_payload(TRANSPORT_HEADER, REDIRECTED_ADDRESS_OFFSET, length);
                rule.compare(EQUAL, &key).set_verdict(DROP)
            });
        }
        // The kernel has already subtracted one from the TTL.
        self.add_rule(out, UNTRANSLATED, |rule| {
            self.load_ttl(rule).compare(AT_LEAST, &[LOWEST_TTL - 1]).compare(AT_MOST, &[RELAYED_TTL - 1]);
            rule.jump(DISCARD)
        });
        for forward in forwarding_rules {
            let Some(link) = settings.link_names.get(&forward.link) else { continue };
            for closed in forward.closed_links.iter().filter_map(|closed| settings.link_names.get(closed)) {
                self.add_rule(out, UNTRANSLATED, |rule| {
                    rule.match_arrival(link, forward.address)
                        .match_interface(META_OIFNAME, closed)
                        .jump(DISCARD)
                });
            }
        }
    }

    fn add_next_hop_check(&self, out: &mut Vec<u8>, forwarding_rules: &[ForwardingRule]) {
        let key = if self.is_ipv4 { RT_NEXTHOP4 } else { RT_NEXTHOP6 };
        let mut nodes = BTreeSet::new();
        for forward in forwarding_rules {
            nodes.extend(forward.previous.iter().map(|(_, next_hop)| *next_hop));
            nodes.extend(forward.holder.map(|(_, next_hop)| next_hop));
        }
        for node in nodes {
            self.add_rule(out, LEAVING, |rule| {
                rule.expression("rt", |route| route.number(1, REGISTER).number(2, key));
                rule.compare(EQUAL, &octets(node)).count(SENT).set_verdict(ACCEPT)
            });
        }
        for forward in forwarding_rules {
            self.add_rule(out, LEAVING, |rule| rule.match_destination(forward.address).set_verdict(DROP));
        }
    }

    fn add_forward(&self, out: &mut Vec<u8>, forward: &ForwardingRule, link: &str) {
        let arrival = (link, forward.address);
        if let Some((mac, holder)) = forward.holder {
            self.add_diversion(out, arrival, holder, |ttl| ttl.compare_masked(EQUAL, OFFERED));
            if forward.previous.is_empty() {
                // The next rules relay packets from nodes and clients that have not noticed the move yet. They skip frames that are
                // addressed to the holder. If the switch floods such a frame, a bridge passes it to this node too. If these frames were
                // relayed, the previous holders would multiply each other's copies.
                self.add_diversion(out, arrival, holder, |ttl| {
                    ttl.compare_masked(EQUAL, RETURNED).match_frame_not_to(mac)
                });
                self.add_diversion(out, arrival, holder, |rule| {
                    rule.compare(DIFFERENT, &[RELAYED_TTL]).compare(DIFFERENT, &[FIRST_TTL]);
                    rule.compare_masked(DIFFERENT, MARKED).match_frame_not_to(mac);
                    self.set_ttl(rule, RELAYED_TTL + 1)
                });
            }
        }
        for ((_, next_hop), ttl) in forward.previous.iter().zip((0..=FIRST_TTL).rev().step_by(TTL_STEP)) {
            self.add_diversion(out, arrival, *next_hop, |rule| {
                if ttl == FIRST_TTL {
                    rule.compare_masked(DIFFERENT, MARKED);
                } else {
                    rule.compare(AT_LEAST, &[ttl]);
                }
                self.set_ttl(rule, ttl)
            });
        }
    }

    /// Adds a rule that sends stray packets to another node. The packet's TTL is in the register when the expressions of `condition` run.
    fn add_diversion(
        &self,
        out: &mut Vec<u8>,
        (link, address): (&str, IpAddr),
        next_hop: IpAddr,
        condition: impl FnOnce(&mut Attributes) -> &mut Attributes,
    ) {
        self.add_rule(out, STRAY, |rule| {
            condition(self.load_ttl(rule.match_arrival(link, address))).count(DIVERTED);
            rule.load(REGISTER, &octets(next_hop));
            rule.expression("meta", |meta| meta.number(1, SECOND_REGISTER).number(2, META_IIF));
            rule.expression("dup", |dup| dup.number(1, REGISTER).number(2, SECOND_REGISTER));
            rule.set_verdict(DROP)
        });
    }

    fn add_rule(
        &self,
        out: &mut Vec<u8>,
        chain: &str,
        expressions: impl FnOnce(&mut Attributes) -> &mut Attributes,
    ) {
        self.message(out, NEW_RULE, CREATE | APPEND, |rule| _ = rule.text(2, chain).nested(4, expressions));
    }
}

/// The number of packets in the reply to [`Table::get_counter`].
pub(crate) fn packet_count(reply: &[u8]) -> Option<u64> {
    let object = reply.get(Nlmsghdr::len() + 4..)?;
    Some(u64::from_be_bytes(*attribute(attribute(object, 4)?, 2)?.first_chunk()?))
}

fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let mut position = 0;
    std::iter::from_fn(|| chop_header(attributes, &mut position))
        .find_map(|(header, value)| (header.r#type == kind).then_some(value))
}

/// The offset and the length of the destination address in an IP header.
const fn destination_field(is_ipv4: bool) -> (u32, u32) {
    if is_ipv4 { (16, 4) } else { (24, 16) }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// `header` is the kernel's `struct nfgenmsg`.
fn message(out: &mut Vec<u8>, kind: u16, flags: u16, header: [u8; 4], body: impl FnOnce(&mut Attributes)) {
    let mut attributes = Attributes(header.to_vec());
    body(&mut attributes);
    let mut payload = attributes.0;
    align(&mut payload);
    let len = u32::try_from(Nlmsghdr::len() + payload.len()).unwrap_or(u32::MAX);
    out.extend(Nlmsghdr { len, r#type: kind, flags: flags | REQUEST, seq: 0, pid: 0 }.as_slice());
    out.extend(payload);
}

/// Appends netlink attributes.
struct Attributes(Vec<u8>);

impl Attributes {
    fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let start = write_header(&mut self.0, kind);
        self.0.extend(value);
        let length = u16::try_from(self.0.len() - start).unwrap_or(u16::MAX);
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self
    }

    fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    fn nested(&mut self, kind: u16, body: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        let start = push_nested_header(&mut self.0, kind);
        body(self);
        finalize_nested_header(&mut self.0, start);
        self
    }

    fn value(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.nested(kind, |data| data.bytes(1, value))
    }

    fn expression(&mut self, name: &str, body: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        self.nested(1, |expression| expression.text(1, name).nested(2, body))
    }

    fn load(&mut self, register: u32, value: &[u8]) -> &mut Self {
        self.expression("immediate", |immediate| immediate.number(1, register).value(2, value))
    }

    fn load_meta(&mut self, key: u32) -> &mut Self {
        self.expression("meta", |meta| meta.number(1, REGISTER).number(2, key))
    }

    fn load_payload(&mut self, header: u32, offset: u32, length: u32) -> &mut Self {
        self.expression("payload", |payload| {
            payload.number(1, REGISTER).number(2, header).number(3, offset).number(4, length)
        })
    }

    /// Loads the TCP flags. The rule does not match any other protocol.
    fn load_tcp_flags(&mut self) -> &mut Self {
        self.load_meta(META_L4PROTO).compare(EQUAL, &[TCP]);
        self.load_payload(TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1)
    }

    fn load_conntrack(&mut self, field: u32) -> &mut Self {
        self.expression("ct", |ct| ct.number(1, REGISTER).number(2, field))
    }

    /// Loads the remaining lifetime of the conntrack entry. It is converted to network byte order, because comparisons are bytewise.
    fn load_expiration(&mut self) -> &mut Self {
        self.load_conntrack(CT_EXPIRATION);
        self.expression("byteorder", |order| {
            order
                .number(1, REGISTER)
                .number(2, REGISTER)
                .number(3, TO_NETWORK_ORDER)
                .number(4, 4)
                .number(5, 4)
        })
    }

    fn mask(&mut self, mask: &[u8]) -> &mut Self {
        let length = u32::try_from(mask.len()).unwrap_or(u32::MAX);
        self.expression("bitwise", |bitwise| {
            bitwise.number(1, REGISTER).number(2, REGISTER).number(3, length);
            bitwise.value(4, mask).value(5, &vec![0; mask.len()])
        })
    }

    fn compare(&mut self, operator: u32, value: &[u8]) -> &mut Self {
        self.expression("cmp", |cmp| cmp.number(1, REGISTER).number(2, operator).value(3, value))
    }

    fn look_up(&mut self, set: &str) -> &mut Self {
        self.expression("lookup", |lookup| lookup.text(1, set).number(2, REGISTER))
    }

    fn compare_masked(&mut self, operator: u32, (mask, value): (u8, u8)) -> &mut Self {
        self.mask(&[mask]).compare(operator, &[value])
    }

    fn match_frame_not_to(&mut self, mac: Mac) -> &mut Self {
        self.load_payload(LINK_HEADER, 0, 6).compare(DIFFERENT, &mac.0)
    }

    fn match_destination(&mut self, address: IpAddr) -> &mut Self {
        let (offset, length) = destination_field(address.is_ipv4());
        self.load_payload(NETWORK_HEADER, offset, length).compare(EQUAL, &octets(address))
    }

    /// Matches the packets whose destination has been changed to `address`.
    fn match_translated_to(&mut self, address: IpAddr) -> &mut Self {
        let field = if address.is_ipv4() { CT_DESTINATION_IPV4 } else { CT_DESTINATION_IPV6 };
        self.match_conntrack(CT_STATUS, CT_DESTINATION_NAT).match_destination(address);
        self.expression("ct", |ct| {
            ct.number(1, REGISTER).number(2, field).bytes(3, &[CT_ORIGINAL_DIRECTION])
        });
        self.compare(DIFFERENT, &octets(address))
    }

    fn match_interface(&mut self, key: u32, name: &str) -> &mut Self {
        let mut padded = name.as_bytes().to_vec();
        padded.resize(INTERFACE_NAME_BYTES, 0);
        self.load_meta(key).compare(EQUAL, &padded)
    }

    /// Matches the packets to an address that have arrived on a link.
    fn match_arrival(&mut self, link: &str, address: IpAddr) -> &mut Self {
        self.match_interface(META_IIFNAME, link).match_destination(address)
    }

    fn match_no_route_to_source(&mut self) -> &mut Self {
        self.expression("fib", |fib| {
            fib.number(1, REGISTER).number(2, FIB_OUTPUT_INTERFACE).number(3, FIB_SOURCE)
        });
        self.compare(EQUAL, &[0; 4])
    }

    fn match_state(&mut self, states: u32) -> &mut Self {
        self.match_conntrack(CT_STATE, states)
    }

    /// Matches if a field of the packet's conntrack entry has any of these bits.
    fn match_conntrack(&mut self, field: u32, bits: u32) -> &mut Self {
        self.load_conntrack(field).mask(&bits.to_ne_bytes()).compare(DIFFERENT, &[0; 4])
    }

    fn count(&mut self, counter: &str) -> &mut Self {
        self.expression("objref", |reference| reference.number(1, COUNTER_OBJECT).text(2, counter))
    }

    fn set_verdict(&mut self, code: i32) -> &mut Self {
        self.verdict(|verdict| verdict.number(1, code.cast_unsigned()))
    }

    fn jump(&mut self, chain: &str) -> &mut Self {
        self.verdict(|verdict| verdict.number(1, JUMP.cast_unsigned()).text(2, chain))
    }

    fn verdict(&mut self, verdict: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        self.expression("immediate", |immediate| {
            immediate.number(1, VERDICT_REGISTER).nested(2, |data| data.nested(2, verdict))
        })
    }
}
