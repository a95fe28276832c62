//! What all addresses share in one pass over them.

use std::net::IpAddr;

use super::links::Links;
use super::peers::Peers;
use crate::plan::model::{Families, Forward, Holder, LinkId, Mac, NodeId, ProcessId, Stage};
use crate::plan::rank::{Health, ProxyState};
use crate::plan::timers::{Millis, Timers};

/// A frame about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    /// Asks all hosts who answers for it.
    Probe,
    /// Asks one host. Wi-Fi and storm control drop broadcasts long before unicast.
    ProbeHost(Mac),
    /// Tells the neighbours that this process answers for it.
    Announce(Holder),
}

pub(super) struct Round<'a> {
    pub(super) now: Millis,
    pub(super) own: ProcessId,
    pub(super) timers: Timers,
    pub(super) peers: &'a Peers,
    pub(super) links: &'a Links,
    /// `Starting` also while this process listens before it takes part.
    pub(super) stage: Stage,
    pub(super) health: Health,
    pub(super) proxy: ProxyState,
    /// Whether the watches work, and have worked for long enough that those of the other nodes should have recovered too.
    pub(super) trusts_cache: bool,
    pub(super) can_forward: Families,
    /// Whether a new process on this node is about to take over.
    pub(super) awaits_replacement: bool,
    pub(super) connected_since: Option<Millis>,
    /// How many more addresses may send frames.
    pub(super) budget: usize,
    pub(super) notices: Vec<(LinkId, IpAddr, Notice)>,
    pub(super) next: Millis,
    pub(super) wants_witness: bool,
    pub(super) has_yielded: bool,
}

impl Round<'_> {
    /// Whether a time has come. Otherwise there will be a round at that time.
    pub(super) fn is_due(&mut self, time: Millis) -> bool {
        if time > self.now {
            self.next = self.next.min(time);
        }
        time <= self.now
    }

    /// Whether frames may be sent now that are due at a time. If so, they count against the budget.
    pub(super) fn may_send_at(&mut self, time: Millis) -> bool {
        if !self.is_due(time) {
            return false;
        }
        // Either the budget is spent, or the next step has to be scheduled.
        self.next = self.now;
        let is_allowed = self.budget > 0;
        self.budget = self.budget.saturating_sub(1);
        is_allowed
    }

    pub(super) fn send(&mut self, address: IpAddr, links: &[LinkId], notice: Notice) {
        self.notices.extend(links.iter().map(|link| (*link, address, notice)));
    }

    /// Probes a node by unicast, on the links where it has been heard.
    pub(super) fn probe_node(&mut self, address: IpAddr, links: &[LinkId], node: NodeId) {
        for link in links {
            if let Some((neighbour, _)) = self.peers.neighbour(node, *link) {
                self.notices.push((*link, address, Notice::ProbeHost(neighbour.mac)));
            }
        }
    }

    /// The health of a running peer on a node that could succeed `holder`. A peer that reports none counts as equal.
    pub(super) fn successor_on(&self, node: NodeId, holder: Option<ProcessId>) -> Option<Health> {
        let others = self.peers.on(node, Stage::Running).filter(|process| Some(*process) != holder);
        others.map(|process| self.peers.health(process).unwrap_or(self.health)).max()
    }

    /// The rule that passes an address's connections on to another node, if this process can install one.
    pub(super) fn forward_to(&self, address: IpAddr, links: &[LinkId], node: NodeId) -> Option<Forward> {
        let is_supported = if address.is_ipv4() { self.can_forward.ipv4 } else { self.can_forward.ipv6 };
        if !is_supported || node == self.own.node {
            return None;
        }
        links.iter().find_map(|&link| {
            let (neighbour, _) = self.peers.neighbour(node, link)?;
            let next_hop: IpAddr =
                if address.is_ipv4() { neighbour.ipv4.into() } else { neighbour.ipv6.into() };
            (!next_hop.is_unspecified()).then_some(Forward { address, link, next_hop })
        })
    }
}
