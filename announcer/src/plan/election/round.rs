//! The state that all addresses share during one pass over them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::heard::HeardHosts;
use super::hops::{HopState, Hops};
use super::links::Links;
use super::peers::Peers;
use crate::plan::model::{Families, Holder, LinkId, Mac, NodeId, ProcessId, Stage};
use crate::plan::rank::{Health, ProxyState};
use crate::plan::timers::{Millis, Timers};

/// An ARP or NDP frame that the election wants to send about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutgoingFrame {
    /// An ARP or NDP request for the address, to one host or to all. Wi-Fi and storm control drop broadcasts much sooner than they drop
    /// unicast frames.
    Probe(Option<Mac>),
    /// A request to a node's kernel for the node's own address.
    Resolve(Mac),
    /// An announcement, to one host or to all, that this process answers for the address.
    Announce(Holder, Option<Mac>),
}

pub(super) struct Round<'a> {
    pub(super) now: Millis,
    pub(super) own: ProcessId,
    pub(super) timers: Timers,
    pub(super) peers: &'a Peers,
    pub(super) links: &'a Links,
    pub(super) hosts: &'a HeardHosts,
    pub(super) hops: &'a mut Hops,
    /// The stage of this process. It is also `Starting` while the process listens before it takes part.
    pub(super) stage: Stage,
    pub(super) health: Health,
    pub(super) proxy: ProxyState,
    /// Whether this node's watches work, and have worked for so long that the other nodes' watches should have recovered too.
    pub(super) trusts_cache: bool,
    pub(super) can_forward: Families,
    /// Whether a new process on this node is about to take over.
    pub(super) awaits_replacement: bool,
    pub(super) connected_since: Option<Millis>,
    /// How many more addresses may send frames in this round.
    pub(super) budget: usize,
    pub(super) outgoing_frames: Vec<(LinkId, IpAddr, OutgoingFrame)>,
    pub(super) gateway_probes: BTreeSet<LinkId>,
    pub(super) next: Millis,
    pub(super) wants_connectivity_check: bool,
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
    pub(super) fn announce_except_to(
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

    /// Probes a node by unicast, on the links where it has been heard.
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

    /// The best health among the running peers on `node`, other than `holder`. A peer that reports no health counts as being as healthy as
    /// this process.
    pub(super) fn best_peer_health_on(&self, node: NodeId, holder: Option<ProcessId>) -> Option<Health> {
        let others = self.peers.processes_on(node, Stage::Running).filter(|process| Some(*process) != holder);
        others.map(|process| self.peers.health(process).unwrap_or(self.health)).max()
    }

    /// Whether this process could forward an address's connections to another node.
    pub(super) fn can_forward_to(&self, address: IpAddr, links: &[LinkId], node: NodeId) -> bool {
        let mut contacts = links.iter().filter_map(|link| self.peers.contact(node, *link));
        self.can_forward.includes(address)
            && node != self.own.node
            && contacts.any(|contact| contact.neighbour.next_hop(address).is_some())
    }

    /// Continues the ARP or NDP check of a node. Returns the node's own address in the family of `address`, and its state. Only frames that
    /// were heard at `since` or later confirm that the node is alive.
    pub(super) fn check_hop(
        &mut self,
        address: IpAddr,
        link: LinkId,
        node: NodeId,
        since: Millis,
    ) -> Option<(IpAddr, HopState)> {
        let contact = self.peers.contact(node, link).filter(|_| self.can_forward.includes(address))?;
        let hop = contact.neighbour.next_hop(address)?;
        // After a restart of the switch, the other node's port may take longer to forward frames than this node's.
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

        // Missing heartbeats show that the announcer has stopped only if the node's kernel still replies.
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
