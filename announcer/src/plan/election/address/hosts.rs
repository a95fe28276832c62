//! Other hosts that use an address. One that had it before the announcers never loses it to them.
//!
//! Only a host that uses an address owns it. An IPv4 host that replies must also answer a unicast ARP probe, whose sender is
//! 0.0.0.0 and which Linux's proxy ARP ignores. An IPv6 reply needs the flag Override, unless it comes from a node, because
//! MetalLB omits the flag as a proxy does. A host's own probes only delay the first announcement, at most six times.
//!
//! A host that had an address before the announcers gets it back. The holder's heartbeats name that host, so it is forgotten only
//! if all announcers stop together.
//!
//! # Frames and their effect on other hosts
//!
//! A host gives up an IPv4 address if an ARP packet has it as the sender (RFC 5227, 2.1.1 and 2.4), or if an ARP probe, whose
//! sender is 0.0.0.0, asks for it during the host's own check. It gives up a tentative IPv6 address after an advertisement for
//! it, or a solicitation from `::` (RFC 4862, 5.4.3 and 5.4.4).
//!
//! So announcers ask from the node's own address. Outside the interface's subnets they must send ARP probes, which pause while a
//! host checks the address. A known host gets them by unicast, which dhcpcd ignores but systemd-networkd still treats as a
//! conflict.
//!
//! A host waits for up to a second before it sends its first probe, and may already count an announcement that arrives in that
//! second. So an address that another host had earlier is not announced once a minute, but only for five seconds after it moves
//! or the holder's carrier returns.
//!
//! * An IPv6 address is then announced by unicast to the 256 hosts that the holder has heard most recently, except the earlier
//!   one. A client that is missed finds the new holder through neighbour unreachability detection, within about a minute.
//! * An IPv4 address is still announced by broadcast, because a router that is missed may keep its ARP entry for hours. dhcpcd
//!   listens only from its first probe on, but systemd-networkd with `DuplicateAddressDetection=ipv4` gives the address up if it
//!   starts in those five seconds.

use std::net::IpAddr;

use super::{Address, PROBE_AGAIN, Phase, RIVAL_PROBE, Rival};
use crate::plan::election::peers::Peers;
use crate::plan::election::round::Round;
use crate::plan::model::{Host, Mac};
use crate::plan::timers::Millis;

/// The shortest time between two defences of an address, as in RFC 5227.
const DEFEND: Millis = 10_000;
/// Under RFC 5227, a host sends its next probe or begins to use the address within 2 s.
const HOST_CHECK: Millis = 2500;
/// A host that wants an address sends three probes. A device that keeps probing only tracks addresses.
const MAX_DELAYS: u8 = 6;

impl Address {
    /// Records that a host that is not an announcer has answered for the address.
    pub(in crate::plan::election) fn hear_rival(&mut self, Host { mac, node }: Host, now: Millis) {
        // A switch with ARP suppression replies on behalf of a node, so a node's MAC address does not mean that a host has returned.
        if self.earlier_user == Some(mac) && node.is_none() && self.last_holder.is_some() {
            self.leave_to(mac, now, PROBE_AGAIN);
        } else if let Phase::Holding(hold) = &mut self.phase
            && now >= hold.defended + DEFEND
        {
            hold.defended = now;
            hold.must_repeat = true;
        }
        // If several hosts answer, the same one is always reported.
        let known = self.rival.filter(|known| known.mac < mac && now < known.heard + 2 * RIVAL_PROBE);
        self.rival = known.or(Some(Rival { mac, heard: now }));
        if self.is_new() {
            self.blocked_by = Some(mac);
            if matches!(self.phase, Phase::Probing { .. }) {
                self.phase = Phase::Waiting { since: now + PROBE_AGAIN };
            }
        }
    }

    /// Records that a host is checking the address for conflicts before using it. A reply or an ARP probe would make it give up the
    /// address.
    pub(in crate::plan::election) fn hear_check(&mut self, Host { mac, node }: Host, now: Millis) {
        if self.earlier_user == Some(mac) || (self.blocked_by == Some(mac) && node.is_none()) {
            self.leave_to(mac, now, HOST_CHECK);
        } else if self.is_new() && node.is_none() && self.delays < MAX_DELAYS {
            self.delays += 1;
            self.next_check = now + HOST_CHECK;
            self.phase = Phase::Waiting { since: self.next_check };
        }
    }

    /// Returns the earlier user of the address, unless it is a node. On a node it was most likely another load balancer, which is not
    /// expected to return.
    pub(super) fn absent_host(&self, peers: &Peers) -> Option<Mac> {
        self.earlier_user.filter(|mac| peers.node_of(*mac).is_none())
    }

    fn leave_to(&mut self, mac: Mac, now: Millis, pause: Millis) {
        self.phase = Phase::Waiting { since: now + pause };
        self.last_holder = None;
        self.blocked_by = Some(mac);
        self.rival = Some(Rival { mac, heard: now });
    }

    /// Records a conflicting host that a peer has found. If that peer is the last holder, it has given the address back, and needs no
    /// successor.
    pub(super) fn learn_of_conflict(&mut self, address: IpAddr, round: &Round<'_>) {
        for (node, mac) in round.peers.conflicts(address) {
            if self.last_holder.is_none_or(|holder| holder == node) {
                self.last_holder = None;
                self.blocked_by.get_or_insert(mac);
            }
        }
    }
}
