//! Handles other hosts that use an address. The announcers never take an address from a host that had it before them.
//!
//! The *holder* of an address is the announcer that answers for it. A *rival* is any other host that answers for the address.
//!
//! A host owns an address only if it really uses the address, and does not just answer as a proxy:
//!
//! * An IPv4 host that replies must also answer a unicast ARP probe. Linux's proxy ARP ignores that probe, because its sender is 0.0.0.0.
//! * An IPv6 reply must have the Override flag, which a proxy omits. A reply from a node is exempt, because MetalLB omits the flag too.
//! * A host that only sends probes for the address does not own it. Its probes delay the first announcement, at most six times.
//!
//! If a host used an address before the announcers did, it gets the address back when it returns. The holder's heartbeats name that host,
//! so the announcers remember it as long as one of them keeps running.
//!
//! # Frames and their effect on other hosts
//!
//! These frames make a host give up its address:
//!
//! * An ARP packet whose sender is that address (RFC 5227, 2.1.1 and 2.4).
//! * An ARP probe for the address, while the host is still checking the address for conflicts.
//! * For a tentative IPv6 address: an advertisement for the address, or a solicitation from `::` (RFC 4862, 5.4.3 and 5.4.4).
//!
//! Announcers therefore use the node's own address as the sender of their requests. For an address outside the interface's subnets they
//! must send ARP probes instead, and they pause those probes while a host checks the address. A known host gets the probes by unicast.
//! dhcpcd ignores a unicast probe, but systemd-networkd still treats it as a conflict.
//!
//! A returning host is silent for up to a second before its first probe. During that second, it may already treat an announcement as a
//! conflict. So if another host had an address earlier, the holder skips the announcement that it usually sends once a minute. It announces
//! the address only for five seconds after a move, or after its own carrier returns.
//!
//! * In those five seconds, an IPv6 address is announced by unicast to the 256 most recently active hosts. The earlier host is left out.
//!   A client that gets no announcement finds the new holder within about a minute, through neighbour unreachability detection.
//! * An IPv4 address is still announced by broadcast, because a router that gets no announcement may keep its ARP entry for hours. This is
//!   safe for dhcpcd, which ignores conflicts until its first probe. But if systemd-networkd starts in those five seconds with
//!   `DuplicateAddressDetection=ipv4`, it gives the address up.

use std::net::IpAddr;

use super::{AddressElection, Phase, REPROBE_INTERVAL, RIVAL_PROBE_INTERVAL, Rival};
use crate::plan::election::peers::Peers;
use crate::plan::election::round::Round;
use crate::plan::model::{Host, Mac};
use crate::plan::timers::Millis;

/// The shortest time between two announcements that defend an address against a conflicting host, as in RFC 5227.
const DEFENCE_INTERVAL: Millis = 10_000;
/// Under RFC 5227, a host sends its next probe or begins to use the address within 2 s.
const CONFLICT_CHECK_DURATION: Millis = 2500;
/// Probes from other hosts may delay the first announcement at most this many times. A host that wants an address sends three probes. A
/// device that keeps probing beyond this limit is only monitoring which addresses are in use.
const MAX_DELAYS: u8 = 6;

impl AddressElection {
    /// Records that a rival has answered for the address.
    pub(in crate::plan::election) fn record_rival(&mut self, Host { mac, node }: Host, now: Millis) {
        // A switch with ARP suppression replies on behalf of a node, so a node's MAC address does not mean that a host has returned.
        if self.earlier_host == Some(mac) && node.is_none() && self.last_holder.is_some() {
            self.yield_to_host(mac, now, REPROBE_INTERVAL);
        } else if let Phase::Holding(state) = &mut self.phase
            && now >= state.last_defended + DEFENCE_INTERVAL
        {
            state.last_defended = now;
            state.must_repeat = true;
        }
        // If several hosts answer, the host with the lowest MAC address is reported, so that the report does not keep changing.
        let lower_rival =
            self.rival.filter(|rival| rival.mac < mac && now < rival.heard + 2 * RIVAL_PROBE_INTERVAL);
        self.rival = lower_rival.or(Some(Rival { mac, heard: now }));
        if self.is_new_or_given_back() {
            self.blocked_by = Some(mac);
            if matches!(self.phase, Phase::Probing { .. }) {
                self.phase = Phase::Waiting { since: now + REPROBE_INTERVAL };
            }
        }
    }

    /// Records that a host is checking the address for conflicts before using it. A reply or an ARP probe from this node would make that
    /// host give up the address.
    pub(in crate::plan::election) fn record_conflict_check(&mut self, Host { mac, node }: Host, now: Millis) {
        if self.earlier_host == Some(mac) || (self.blocked_by == Some(mac) && node.is_none()) {
            self.yield_to_host(mac, now, CONFLICT_CHECK_DURATION);
        } else if self.is_new_or_given_back() && node.is_none() && self.conflict_check_delays < MAX_DELAYS {
            self.conflict_check_delays += 1;
            self.next_standby_probe = now + CONFLICT_CHECK_DURATION;
            self.phase = Phase::Waiting { since: self.next_standby_probe };
        }
    }

    /// Returns the host that used the address before the announcers, unless that host is a node. On a node, the earlier user was most
    /// likely another load balancer, which is not expected to return.
    pub(super) fn earlier_foreign_host(&self, peers: &Peers) -> Option<Mac> {
        self.earlier_host.filter(|mac| peers.node_of(*mac).is_none())
    }

    fn yield_to_host(&mut self, mac: Mac, now: Millis, pause: Millis) {
        self.phase = Phase::Waiting { since: now + pause };
        self.last_holder = None;
        self.blocked_by = Some(mac);
        self.rival = Some(Rival { mac, heard: now });
    }

    /// Records a rival that a peer has found. If that peer is the last holder, it has given the address back to the rival. The other nodes
    /// must then leave the address alone too.
    pub(super) fn learn_of_conflict(&mut self, address: IpAddr, round: &Round<'_>) {
        for (node, mac) in round.peers.conflicts(address) {
            if self.last_holder.is_none_or(|holder| holder == node) {
                self.last_holder = None;
                self.blocked_by.get_or_insert(mac);
            }
        }
    }
}
