//! Handles other hosts that use an address. The announcers never take an address from a host that had it before them.
//!
//! A host owns an address only if it really uses the address, and does not just answer as a proxy:
//!
//! An IPv4 host that replies must also answer a unicast ARP probe. The sender of that probe is 0.0.0.0, so Linux's proxy ARP ignores it. An
//! IPv6 reply must have the Override flag. A reply from a node is exempt, because MetalLB omits the flag just as a proxy does. A host that
//! only sends probes for the address owns nothing: its probes delay the first announcement, at most six times.
//!
//! A host that had an address before the announcers gets the address back when it returns. The holder's heartbeats name that host, so the
//! host is forgotten only if all announcers stop together.
//!
//! # Frames and their effect on other hosts
//!
//! A host gives up an IPv4 address if an ARP packet has that address as its sender (RFC 5227, 2.1.1 and 2.4). It also gives the address up
//! if an ARP probe, whose sender is 0.0.0.0, asks for the address while the host is checking it for conflicts. A host gives up a tentative
//! IPv6 address after an advertisement for that address, or after a solicitation from `::` (RFC 4862, 5.4.3 and 5.4.4).
//!
//! Announcers therefore use the node's own address as the sender of their requests. For an address outside the interface's subnets they
//! must send ARP probes instead, and they pause those probes while a host checks the address. A known host gets the probes by unicast.
//! dhcpcd ignores a unicast probe, but systemd-networkd still treats it as a conflict.
//!
//! A host waits for up to a second before it sends its first probe, and may already treat an announcement that arrives in that second as a
//! conflict. So an address that another host had earlier does not get the usual announcement once a minute. It is announced only for five
//! seconds after it moves or the holder's carrier returns.
//!
//! * In those five seconds, an IPv6 address is announced by unicast to the 256 hosts that the holder has heard most recently, except the
//!   host that had the address earlier. A client that gets no announcement finds the new holder through neighbour unreachability detection,
//!   within about a minute.
//! * An IPv4 address is still announced by broadcast, because a router that gets no announcement may keep its ARP entry for hours. dhcpcd
//!   starts to listen for conflicts only with its first probe, but systemd-networkd with `DuplicateAddressDetection=ipv4` gives the address
//!   up if it starts in those five seconds.

use std::net::IpAddr;

use super::{Address, Phase, REPROBE_INTERVAL, RIVAL_PROBE_INTERVAL, Rival};
use crate::plan::election::peers::Peers;
use crate::plan::election::round::Round;
use crate::plan::model::{Host, Mac};
use crate::plan::timers::Millis;

/// The shortest time between two announcements that defend an address against a conflicting host, as in RFC 5227.
const DEFENCE_INTERVAL: Millis = 10_000;
/// Under RFC 5227, a host sends its next probe or begins to use the address within 2 s.
const CONFLICT_CHECK_DURATION: Millis = 2500;
/// How often probes from other hosts may delay the first announcement. A host that wants an address sends three probes. A device that keeps
/// probing beyond this limit is only monitoring which addresses are in use.
const MAX_DELAYS: u8 = 6;

impl Address {
    /// Records that a host that is not an announcer has answered for the address.
    pub(in crate::plan::election) fn hear_rival(&mut self, Host { mac, node }: Host, now: Millis) {
        // A switch with ARP suppression replies on behalf of a node, so a node's MAC address does not mean that a host has returned.
        if self.earlier_user == Some(mac) && node.is_none() && self.last_holder.is_some() {
            self.yield_to_host(mac, now, REPROBE_INTERVAL);
        } else if let Phase::Holding(hold) = &mut self.phase
            && now >= hold.last_defended + DEFENCE_INTERVAL
        {
            hold.last_defended = now;
            hold.must_repeat = true;
        }
        // If several hosts answer, the host with the lowest MAC address is reported, so that the report does not keep changing.
        let known =
            self.rival.filter(|known| known.mac < mac && now < known.heard + 2 * RIVAL_PROBE_INTERVAL);
        self.rival = known.or(Some(Rival { mac, heard: now }));
        if self.is_new_or_given_back() {
            self.blocked_by = Some(mac);
            if matches!(self.phase, Phase::Probing { .. }) {
                self.phase = Phase::Waiting { since: now + REPROBE_INTERVAL };
            }
        }
    }

    /// Records that a host is checking the address for conflicts before using it. A reply or an ARP probe from this node would make that
    /// host give up the address.
    pub(in crate::plan::election) fn hear_conflict_check(&mut self, Host { mac, node }: Host, now: Millis) {
        if self.earlier_user == Some(mac) || (self.blocked_by == Some(mac) && node.is_none()) {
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
        self.earlier_user.filter(|mac| peers.node_of(*mac).is_none())
    }

    fn yield_to_host(&mut self, mac: Mac, now: Millis, pause: Millis) {
        self.phase = Phase::Waiting { since: now + pause };
        self.last_holder = None;
        self.blocked_by = Some(mac);
        self.rival = Some(Rival { mac, heard: now });
    }

    /// Records a conflicting host that a peer has found. If that peer is the last holder, it has given the address back to the host, so no
    /// other node should take over from it.
    pub(super) fn learn_of_conflict(&mut self, address: IpAddr, round: &Round<'_>) {
        for (node, mac) in round.peers.conflicts(address) {
            if self.last_holder.is_none_or(|holder| holder == node) {
                self.last_holder = None;
                self.blocked_by.get_or_insert(mac);
            }
        }
    }
}
