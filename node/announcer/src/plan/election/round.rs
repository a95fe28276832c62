//! The state that all addresses share during a *round*, which is one pass of the election over all addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::heard::HeardHosts;
use super::hops::{HopState, NextHopChecks};
use super::links::Links;
use super::peers::Peers;
use crate::plan::model::{Families, Holder, LinkId, Mac, NodeId, ProcessId, Stage};
use crate::plan::rank::{Health, ProxyState};
use crate::plan::timers::{Millis, Timers};

/// An ARP or NDP frame that the election sends about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutgoingFrame {
    /// An ARP or NDP request for the address, to one host or to all. Unicast is more reliable, because Wi-Fi and storm control drop
    /// broadcasts much sooner than unicast frames.
    Probe(Option<Mac>),
    /// A request to a node's kernel for the node's own address.
    Resolve(Mac),
    /// Tells one host, or all hosts, that this process answers for the address.
    Announce(Holder, Option<Mac>),
}

pub(super) struct Round<'a> {
    pub(super) now: Millis,
    pub(super) own: ProcessId,
    pub(super) timers: Timers,
    pub(super) peers: &'a Peers,
    pub(super) links: &'a Links,
    pub(super) hosts: &'a HeardHosts,
    pub(super) hops: &'a mut NextHopChecks,
    /// The stage of this process. It is also `Starting` while the process listens before it takes part.
    pub(super) stage: Stage,
    pub(super) health: Health,
    pub(super) proxy: ProxyState,
    /// Whether this node's watches have worked for a while. After an API server outage, the other nodes should have recovered by then too.
    pub(super) is_recovery_over: bool,
    pub(super) can_forward: Families,
    /// Whether a new process on this node is about to take over.
    pub(super) awaits_replacement: bool,
    /// The time since which heartbeats from another node have arrived without interruption.
    pub(super) connected_since: Option<Millis>,
    /// How many more addresses may send frames in this round.
    pub(super) budget: usize,
    pub(super) outgoing_frames: Vec<(LinkId, IpAddr, OutgoingFrame)>,
    pub(super) gateway_probes: BTreeSet<LinkId>,
    /// When the next round is due.
    pub(super) next: Millis,
    pub(super) wants_connectivity_check: bool,
    /// Whether this process has lost an address to another announcer, which should therefore announce the address again.
    pub(super) has_yielded: bool,
}

impl Round<'_> {
    /// Whether `time` has been reached. If not, a round is scheduled for that time.
    pub(super) fn is_due(&mut self, time: Millis) -> bool {
        if time > self.now {
            self.next = self.next.min(time);
        }
        time <= self.now
    }

    /// Whether frames that are due at `time` may be sent now. If so, they count against the budget.
    pub(super) fn may_send_at(&mut self, time: Millis) -> bool {
        if !self.is_due(time) {
            return false;
        }
        // Another round is needed in either case: to retry if the budget is spent, or else to schedule the address's next step.
        self.next = self.now;
        let is_allowed = self.budget > 0;
        self.budget = self.budget.saturating_sub(1);
        is_allowed
    }

    pub(super) fn send(&mut self, address: IpAddr, links: &[LinkId], outgoing: OutgoingFrame) {
        self.outgoing_frames.extend(links.iter().map(|link| (*link, address, outgoing)));
    }

    /// Announces an address by unicast to all known hosts except `excluded`.
    pub(super) fn announce_to_all_except(
        &mut self,
        excluded: Mac,
        address: IpAddr,
        links: &[LinkId],
        holder: Holder,
    ) {
        for &link in links {
            for host in self.hosts.hosts_on(link).filter(|host| *host != excluded) {
                self.outgoing_frames.push((link, address, OutgoingFrame::Announce(holder, Some(host))));
                self.budget = self.budget.saturating_sub(1);
            }
            // If the gateway is not among the known hosts yet, its reply to this probe adds it, so that it gets the next announcement.
            self.gateway_probes.insert(link);
        }
    }

    /// Probes a node by unicast, on the links where its heartbeats have arrived.
    pub(super) fn probe_node(&mut self, address: IpAddr, links: &[LinkId], node: NodeId) {
        for link in links {
            if let Some(contact) = self.peers.contact(node, *link) {
                self.outgoing_frames.push((
                    *link,
                    address,
                    OutgoingFrame::Probe(Some(contact.neighbour.mac)),
                ));
            }
        }
    }

    /// The best health among the running peers on `node`, other than `holder`.
    pub(super) fn best_peer_health_on(&self, node: NodeId, holder: Option<ProcessId>) -> Option<Health> {
        let others = self.peers.processes_on(node, Stage::Running).filter(|process| Some(*process) != holder);
        others.filter_map(|process| self.peers.health(process)).max()
    }

    /// Whether this process could forward an address's connections to another node.
    pub(super) fn can_forward_to(&self, address: IpAddr, links: &[LinkId], node: NodeId) -> bool {
        let mut contacts = links.iter().filter_map(|link| self.peers.contact(node, *link));
        self.can_forward.includes(address)
            && node != self.own.node
            && contacts.any(|contact| contact.neighbour.next_hop(address).is_some())
    }

    /// Continues the ARP or NDP check of a node. Returns the node's own address in the family of `address`, and the node's state. Only
    /// frames that arrived at `since` or later confirm that the node is alive.
    pub(super) fn check_hop(
        &mut self,
        address: IpAddr,
        link: LinkId,
        node: NodeId,
        since: Millis,
    ) -> Option<(IpAddr, HopState)> {
        let contact = self.peers.contact(node, link).filter(|_| self.can_forward.includes(address))?;
        let hop = contact.neighbour.next_hop(address)?;
        // After a restart of the switch, the other node's switch port may start to forward frames later than this node's port.
        let settled_at = self.links.settled_at(&[link], self.timers).unwrap_or(Millis::MAX);
        let check = self.hops.check(link, hop);
        if self.now >= check.next_request(since) {
            let unanswered = check.unanswered();
            let has_missed = unanswered.is_some_and(|requested| {
                requested >= settled_at.max(since) && self.links.has_worked_since(link, requested)
            });
            check.record_request(has_missed, self.now);
            self.outgoing_frames.push((link, hop, OutgoingFrame::Resolve(contact.neighbour.mac)));
            // The gateway's reply shows whether the link is at fault.
            self.gateway_probes.extend(unanswered.map(|_| link));
        }
        self.next = self.next.min(check.next_request(since));

        // The node's announcer counts as stopped only if the node's kernel has replied after the last heartbeat expired.
        let heard = contact.heard.max(check.answered.unwrap_or(0));
        let state = if check.has_failed() {
            HopState::Gone
        } else if heard < since {
            HopState::Unconfirmed
        } else if contact.forwards_at(address, if heard < settled_at { contact.heard } else { heard }) {
            HopState::ReturnsPacket
        } else {
            HopState::KeepsPacket
        };
        Some((hop, state))
    }
}
