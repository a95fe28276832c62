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

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use netlink_bindings::nftables::{PushSetAttrs, PushSetelemListAttrs, PushTableAttrs};
use netlink_bindings::utils::find_attr;
use service_api::address::Family;
use service_netlink::attributes::{Attributes as _, address_bytes, fixed};
use service_netlink::expressions::Header::{Network, Transport};
use service_netlink::expressions::Operator::{AtLeast, AtMost, Different, Equal};
use service_netlink::expressions::{COUNTER_OBJECT, Expr, REG1, RawVerdict, ct, meta};
use service_netlink::message::{ACK, CREATE, family_number, netfilter_attributes};
use service_netlink::nftables::{Batch, Kind, hook, push_rule};

use super::rule::{Rule, TCP, destination_field};
use crate::plan::model::{ForwardingRule, LinkId};

// The attributes of a named counter, from `linux/netfilter/nf_tables.h`.
const OBJECT_NAME: u16 = 2;
const OBJECT_TYPE: u16 = 3;
const OBJECT_DATA: u16 = 4;
const COUNTER_PACKETS: u16 = 2;
/// A table with this flag belongs to the socket that created it. Only that socket can change the table, and closing the socket deletes it.
const OWNER: u32 = 2;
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

const REG2: u32 = 2;
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// In both IP families, an ICMP redirect has the address to which it applies at this offset.
const REDIRECTED_ADDRESS_OFFSET: u32 = 24;
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const TCP_ACK: u8 = 0x10;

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
        let mut out = Batch::begin(self.family(), &self.name);
        if !exists {
            self.create(&mut out);
        }
        if forwarding_rules.is_empty() {
            out.add(Kind::DeleteTable, 0, |_| {});
        } else {
            for chain in REPLACED_CHAINS {
                out.delete_rules(chain, None);
            }
            out.add(Kind::DeleteElement, 0, |set| {
                drop(PushSetelemListAttrs::new(set).push_set_bytes(ADDRESSES.as_bytes()));
            });
            add_rule(&mut out, OFFERED_CHAIN, |rule| {
                if settings.has_ip_forwarding {
                    rule.match_no_route_to_source();
                }
                rule.jump(STRAY)
            });
            // The kernel has already subtracted one from the TTL.
            add_rule(&mut out, UNTRANSLATED, |rule| {
                self.load_ttl(rule).compare(AtLeast, &[LOWEST_TTL - 1]).compare(AtMost, &[RELAYED_TTL - 1]);
                rule.jump(DISCARD)
            });
            self.add_addresses(&mut out, &[], forwarding_rules, settings);
        }
        out.end()
    }

    /// Builds a transaction that adds the rules of new addresses to a table that has the rules `installed`.
    pub(crate) fn extend(
        &self,
        installed: &[ForwardingRule],
        added: &[ForwardingRule],
        settings: &KernelSettings,
    ) -> Vec<u8> {
        let mut out = Batch::begin(self.family(), &self.name);
        self.add_addresses(&mut out, installed, added, settings);
        out.end()
    }

    fn add_addresses(
        &self,
        out: &mut Batch<'_>,
        installed: &[ForwardingRule],
        added: &[ForwardingRule],
        settings: &KernelSettings,
    ) {
        self.add_loop_guard(out, added, settings);
        self.add_next_hop_check(out, installed, added);
        for forward in added {
            if let Some(link) = settings.link_names.get(&forward.link) {
                self.add_forward(out, forward, link);
            }
        }
    }

    /// A request for a counter. [`packet_count`] reads the reply.
    pub(crate) fn get_counter(&self, name: &str) -> Vec<u8> {
        Kind::GetObject.request(ACK, family_number(self.family()), &self.name, |object| {
            object.text(OBJECT_NAME, name).number(OBJECT_TYPE, COUNTER_OBJECT);
        })
    }

    const fn family(&self) -> Family {
        if self.is_ipv4 { Family::V4 } else { Family::V6 }
    }

    fn create(&self, out: &mut Batch<'_>) {
        out.add(Kind::NewTable, CREATE, |table| drop(PushTableAttrs::new(table).push_flags(OWNER)));
        for name in [DIVERTED, SENT, ARRIVED, RECEIVED] {
            out.add(Kind::NewObject, CREATE, |object| {
                object
                    .text(OBJECT_NAME, name)
                    .number(OBJECT_TYPE, COUNTER_OBJECT)
                    .nested(OBJECT_DATA, |data| data);
            });
        }
        let (key_type, id) = (if self.is_ipv4 { IPV4_KEY } else { IPV6_KEY }, out.set_id());
        let (offset, length) = destination_field(self.is_ipv4);
        out.add(Kind::NewSet, CREATE, |set| {
            let set = PushSetAttrs::new(set).push_name_bytes(ADDRESSES.as_bytes());
            set.push_key_type(key_type).push_key_len(length).push_id(id.to_be());
        });
        for name in REPLACED_CHAINS.into_iter().chain([DISCARD]) {
            out.add_chain(name);
        }
        out.add_filter_chain("prerouting", hook::PREROUTING, PRIORITY);
        // The chain `forward` comes last, because that is also where a proxy rejects the packets of a Service without endpoints.
        out.add_filter_chain("forward", hook::FORWARD, AFTER_FIREWALLS);
        out.add_filter_chain("postrouting", hook::POSTROUTING, AFTER_FIREWALLS);
        add_rule(out, "prerouting", |rule| self.load_ttl(rule).compare_masked(Equal, OFFERED).count(ARRIVED));
        add_rule(out, "prerouting", |rule| {
            rule.load_tcp_flags().compare_masked(Different, (SYN | TCP_ACK, SYN));
            rule.match_state(ct::NEW | ct::INVALID).jump(STRAY)
        });
        let (icmp, first_error, last_error) = if self.is_ipv4 { (ICMP, 3, 12) } else { (ICMPV6, 1, 4) };
        add_rule(out, "prerouting", |rule| {
            rule.match_protocol(icmp);
            rule.load_payload(Transport, 0, 1)
                .compare(AtLeast, &[first_error])
                .compare(AtMost, &[last_error]);
            rule.match_state(ct::INVALID).jump(STRAY)
        });
        add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(Equal, OFFERED);
            rule.load_tcp_flags().compare_masked(Equal, (FIN | SYN | RST, 0));
            rule.load_expiration().compare(AtMost, &CLOSED_EXPIRATION.to_be_bytes()).jump(STRAY)
        });
        add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(Equal, OFFERED);
            rule.match_protocol(TCP).jump(OFFERED_CHAIN)
        });
        add_rule(out, "prerouting", |rule| {
            self.load_ttl(rule).compare_masked(Equal, OFFERED).match_state(ct::ESTABLISHED).count(RECEIVED)
        });
        add_rule(out, "forward", |rule| {
            rule.load_payload(Network, offset, length).look_up(ADDRESSES).jump(UNTRANSLATED)
        });
        add_rule(out, "postrouting", |rule| {
            let redirect = if self.is_ipv4 { 5 } else { 137 };
            rule.match_protocol(icmp);
            rule.load_payload(Transport, 0, 1).compare(Equal, &[redirect]).jump(REDIRECTS)
        });
        add_rule(out, "postrouting", |rule| {
            self.load_ttl(rule).compare(AtLeast, &[LOWEST_TTL]).compare(AtMost, &[RELAYED_TTL]);
            rule.match_state(ct::UNTRACKED).jump(LEAVING)
        });
        if self.can_reset {
            add_rule(out, DISCARD, |rule| {
                rule.match_protocol(TCP).load_conntrack(ct::STATUS);
                rule.mask(&(ct::CONFIRMED | ct::DNAT).to_ne_bytes())
                    .compare(Equal, &ct::CONFIRMED.to_ne_bytes());
                rule.push(Expr::Reset)
            });
        }
        add_rule(out, DISCARD, |rule| rule.set_verdict(RawVerdict::Drop));
    }

    const fn ttl_offset(&self) -> u32 {
        if self.is_ipv4 { 8 } else { 7 }
    }

    fn load_ttl<'a>(&self, rule: &'a mut Rule) -> &'a mut Rule {
        rule.load_payload(Network, self.ttl_offset(), 1)
    }

    /// Sets the TTL. The header's checksum needs no update here, because the kernel computes it when it sends the copy of the packet.
    fn set_ttl<'a>(&self, rule: &'a mut Rule, ttl: u8) -> &'a mut Rule {
        let set = Expr::PayloadSet { header: Network, offset: self.ttl_offset(), len: 1, from: REG1 };
        rule.load(&[ttl]).push(set)
    }

    /// Adds the rules that drop a packet which no proxy has translated, if routing it could bring it back to this node.
    fn add_loop_guard(
        &self,
        out: &mut Batch<'_>,
        forwarding_rules: &[ForwardingRule],
        settings: &KernelSettings,
    ) {
        let (_, length) = destination_field(self.is_ipv4);
        let addresses: BTreeSet<_> = forwarding_rules.iter().map(|forward| forward.address).collect();
        for address in addresses {
            let key = address_bytes(address);
            out.add(Kind::NewElement, CREATE, |set| {
                let set = PushSetelemListAttrs::new(set).push_set_bytes(ADDRESSES.as_bytes());
                set.nested_elements().nested_elem().nested_key().push_value(&key);
            });
            prepend_rule(out, UNTRANSLATED, |rule| {
                rule.match_translated_to(address).set_verdict(RawVerdict::Accept)
            });
            add_rule(out, REDIRECTS, |rule| {
                rule.load_payload(Transport, REDIRECTED_ADDRESS_OFFSET, length);
                rule.compare(Equal, &key).set_verdict(RawVerdict::Drop)
            });
        }
        for forward in forwarding_rules {
            let Some(link) = settings.link_names.get(&forward.link) else { continue };
            for closed in forward.closed_links.iter().filter_map(|closed| settings.link_names.get(closed)) {
                add_rule(out, UNTRANSLATED, |rule| {
                    rule.match_arrival(link, forward.address)
                        .match_interface(meta::OIFNAME, closed)
                        .jump(DISCARD)
                });
            }
        }
    }

    fn add_next_hop_check(
        &self,
        out: &mut Batch<'_>,
        installed: &[ForwardingRule],
        added: &[ForwardingRule],
    ) {
        for &node in next_hops(added).difference(&next_hops(installed)) {
            prepend_rule(out, LEAVING, |rule| {
                rule.push(Expr::NextHop { is_ipv4: self.is_ipv4, to: REG1 });
                rule.compare(Equal, &address_bytes(node)).count(SENT).set_verdict(RawVerdict::Accept)
            });
        }
        for forward in added {
            add_rule(out, LEAVING, |rule| {
                rule.match_destination(forward.address).set_verdict(RawVerdict::Drop)
            });
        }
    }

    fn add_forward(&self, out: &mut Batch<'_>, forward: &ForwardingRule, link: &str) {
        let arrival = (link, forward.address);
        if let Some((mac, holder)) = forward.holder {
            self.add_diversion(out, arrival, holder, |ttl| ttl.compare_masked(Equal, OFFERED));
            if forward.previous.is_empty() {
                // The next rules relay packets from nodes and clients that have not noticed the move yet. They skip frames that are
                // addressed to the holder. If the switch floods such a frame, a bridge passes it to this node too. If these frames were
                // relayed, the previous holders would multiply each other's copies.
                self.add_diversion(out, arrival, holder, |ttl| {
                    ttl.compare_masked(Equal, RETURNED).match_frame_not_to(mac)
                });
                self.add_diversion(out, arrival, holder, |rule| {
                    rule.compare(Different, &[RELAYED_TTL]).compare(Different, &[FIRST_TTL]);
                    rule.compare_masked(Different, MARKED).match_frame_not_to(mac);
                    self.set_ttl(rule, RELAYED_TTL + 1)
                });
            }
        }
        for ((_, next_hop), ttl) in forward.previous.iter().zip((0..=FIRST_TTL).rev().step_by(TTL_STEP)) {
            self.add_diversion(out, arrival, *next_hop, |rule| {
                if ttl == FIRST_TTL {
                    rule.compare_masked(Different, MARKED);
                } else {
                    rule.compare(AtLeast, &[ttl]);
                }
                self.set_ttl(rule, ttl)
            });
        }
    }

    /// Adds a rule that sends stray packets to another node. The packet's TTL is in the register when the expressions of `condition` run.
    fn add_diversion(
        &self,
        out: &mut Batch<'_>,
        (link, address): (&str, IpAddr),
        next_hop: IpAddr,
        condition: impl FnOnce(&mut Rule) -> &mut Rule,
    ) {
        add_rule(out, STRAY, |rule| {
            condition(self.load_ttl(rule.match_arrival(link, address))).count(DIVERTED);
            rule.load(&address_bytes(next_hop)).push(Expr::Meta { key: meta::IIF, to: REG2 });
            rule.push(Expr::Duplicate { address: REG1, interface: REG2 }).set_verdict(RawVerdict::Drop)
        });
    }
}

fn add_rule(out: &mut Batch<'_>, chain: &str, build: impl FnOnce(&mut Rule) -> &mut Rule) {
    out.add_rule(chain, &build(&mut Rule::default()).0);
}

fn prepend_rule(out: &mut Batch<'_>, chain: &str, build: impl FnOnce(&mut Rule) -> &mut Rule) {
    out.add(Kind::NewRule, CREATE, |body| push_rule(body, chain, &build(&mut Rule::default()).0, &[]));
}

fn next_hops(forwarding_rules: &[ForwardingRule]) -> BTreeSet<IpAddr> {
    let mut nodes = BTreeSet::new();
    for forward in forwarding_rules {
        nodes.extend(forward.previous.iter().map(|(_, next_hop)| *next_hop));
        nodes.extend(forward.holder.map(|(_, next_hop)| next_hop));
    }
    nodes
}

/// The number of packets in the reply to [`Table::get_counter`].
pub(crate) fn packet_count(reply: &[u8]) -> Option<u64> {
    fixed(find_attr(netfilter_attributes(reply), OBJECT_DATA)?, COUNTER_PACKETS).map(u64::from_be_bytes)
}
