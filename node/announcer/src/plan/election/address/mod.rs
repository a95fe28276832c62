//! The election for one address. The module `holder` has the election step of the process that answers for the address, and the module
//! `candidate` has the step of all other processes.
//!
//! The *holder* is the process that answers for the address, and the *candidates* are the nodes that may hold it. The holder lists the
//! address in its heartbeats. That entry is its *claim*, and includes the *term*, a number that increases with each move of the address. A
//! node's *rank* says how well the node can serve the address. Its *attachment* says how directly it is connected to the address's subnet.
//!
//! ```text
//! Standby -> Waiting (for its turn) -> Probing (there is no holder) --> `take` -> Holding
//!                                   `> Preparing (a planned move) --^
//! ```
//!
//! * Each node computes only its own rank, with one exception. A holder may not know yet that its cache is stale, so a candidate also
//!   computes the holder's rank from the candidate's cache. If the candidate ranks higher, it takes over after 10 s. The replaced holder
//!   may take the address back in the same way, but only after its own cache has changed.
//! * Of two holders on one link, the higher term wins. If only one of the two holders has an interface in the address's subnet,
//!   it raises its term so that it wins.
//! * Claims are also sent on the link of the default route. That way, even nodes outside the address's link know the holder.

mod candidate;
mod forwarding;
mod holder;
mod hosts;

use std::net::IpAddr;

use forwarding::Forwarding;

use super::peers::{PeerClaim, Peers};
use super::round::Round;
use crate::plan::candidates::Eligibility;
use crate::plan::model::{
    Candidate, Caveat, Claim, ElectionResult, ForwardingRule, Holder, Intent, LinkId, Mac, NodeId,
    Predecessor, ProcessId, Stage,
};
use crate::plan::rank::{Attachment, Placement, ProxyState, Rank};
use crate::plan::timers::{ENDPOINT_TIMEOUT, Millis, Timers};

/// The time between probes of an address if a host answers for the address but sends no heartbeats.
const REPROBE_INTERVAL: Millis = 1000;
/// How often the holder probes another host that answers for its address. The host is forgotten after three intervals without a reply.
const RIVAL_PROBE_INTERVAL: Millis = 3000;
/// Real terms stay far below this limit. A higher term is not remembered, because the terms that follow it could soon reach `u32::MAX`.
const MAX_PLAUSIBLE_TERM: u32 = u32::MAX / 2;

/// The inputs of an address's election, which come from the cluster's objects and this node's interfaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddressSetup {
    pub(crate) eligibility: Eligibility,
    /// The links with carrier on which this process would answer.
    pub(crate) links: Vec<LinkId>,
    pub(crate) link_names: Vec<String>,
    pub(crate) attachment: Attachment,
    /// Whether the kernel cannot serve the address's clients on one of those links.
    pub(crate) has_unusable_link: bool,
    /// Whether the address is the broadcast address of one of those links.
    pub(crate) is_broadcast: bool,
    /// Whether those links were chosen only because they have a direct route to the address.
    pub(crate) is_direct_route_only: bool,
    /// The interface of this node on which the address is configured, if any.
    pub(crate) configured_on: Option<String>,
    /// Whether this node is waiting for its Service proxy to report that the rules for a new local endpoint are installed.
    pub(crate) awaits_proxy: bool,
}

#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    #[default]
    Standby,
    Waiting {
        since: Millis,
    },
    Probing {
        sent: u8,
        next: Millis,
    },
    Preparing {
        since: Millis,
        next_probe: Millis,
    },
    Holding(HolderState),
}

#[derive(Debug, Clone, Copy)]
struct HolderState {
    term: u32,
    intent: Intent,
    rank: Rank,
    taken_at: Millis,
    releasing_since: Option<Millis>,
    /// When the current series of announcements began, and how many of them were sent.
    series_began: Millis,
    series_sent: usize,
    /// Whether a single announcement is due, outside a series.
    must_repeat: bool,
    last_defended: Millis,
    rivals_last_probed: Millis,
    /// The second holder that has won against this process. It is set when that holder's ARP or NDP message arrives.
    beaten_by: Option<Holder>,
    /// The time since which a second holder has kept the address although it should have yielded to this process.
    ignored_since: Option<Millis>,
}

impl HolderState {
    const fn restart_series(&mut self, now: Millis) {
        self.series_began = now;
        self.series_sent = 0;
    }
}

/// Another host that answers for the address.
#[derive(Debug, Clone, Copy)]
struct Rival {
    mac: Mac,
    heard: Millis,
}

/// The election state of one address in one process.
#[derive(Debug, Default)]
pub(super) struct AddressElection {
    setup: AddressSetup,
    election_result: Option<ElectionResult>,
    phase: Phase,
    highest_term: u32,
    last_holder: Option<NodeId>,
    /// The last holder with a term above 0. Such a term shows that the holder was not cut off from the network.
    last_connected_holder: Option<NodeId>,
    /// When a heartbeat that claims the address last arrived on one of the address's links.
    last_claim: Option<Millis>,
    last_attachment: Attachment,
    /// The time since which no announcer has held the address.
    vacant_since: Option<Millis>,
    /// The time since which the current candidates could have taken the address.
    electing_since: Option<Millis>,
    /// Whether an announcer ran on one of the candidates in the last round without a holder.
    had_candidate: bool,
    /// Until this time, a new candidate may be waiting for its Service proxy. Heartbeats do not report that wait.
    proxy_wait_end: Millis,
    /// The time since which this process has tried to take the address while it has no holder.
    competing_since: Option<Millis>,
    /// When this process began to wait for its forwarding rules, which is the last step before it takes the address.
    installing_since: Option<Millis>,
    /// The holder that this process outranks, and since when.
    outranked_holder: Option<(ProcessId, Millis)>,
    /// Whether this process has lost the address since the candidates last changed, which suggests that its cache is wrong.
    is_cache_suspect: bool,
    /// A peer that answered for the address, and the time until which that peer counts as its holder.
    answering_holder: Option<(Holder, Millis)>,
    last_answer: Option<Millis>,
    /// The earliest time for the next probe while this process is not trying to take the address.
    next_standby_probe: Millis,
    /// How many conflict checks by other hosts have delayed the first announcement of the address.
    conflict_check_delays: u8,
    rival: Option<Rival>,
    /// The host that kept the announcers from taking the address.
    blocked_by: Option<Mac>,
    /// The last host that blocked the address. It gets the address back whenever it returns.
    earlier_host: Option<Mac>,
    forwarding: Forwarding,
}

impl AddressElection {
    pub(super) fn set(&mut self, setup: AddressSetup, now: Millis) {
        // If the address was vacant, forget that result so that it is reported again. Restart the timer too, so that new candidates have
        // time to take the address before it is reported as vacant.
        if self
            .election_result
            .take_if(|election_result| matches!(election_result, ElectionResult::Vacant { .. }))
            .is_some()
        {
            self.electing_since = None;
        }
        if setup.links.iter().any(|link| !self.uses_link(*link)) {
            self.announce_again(now);
        }
        if !setup.links.is_empty() {
            self.forwarding.links.clone_from(&setup.links);
        } else if let Some(node) = self.last_connected_holder.filter(|_| self.term() == Some(0)) {
            // The kernel can report a loss of carrier late. This process has then mistaken its own outage for a failure of the holder, so
            // record that holder again.
            self.record_move(node, now);
        }
        let has_new_candidate =
            setup.eligibility.candidates.iter().any(|new| self.placement(new.node).is_none());
        if has_new_candidate && setup.eligibility.local_endpoints.is_some() {
            self.proxy_wait_end = now + ENDPOINT_TIMEOUT;
        }
        self.is_cache_suspect &= setup.eligibility.candidates == self.setup.eligibility.candidates;
        self.setup = setup;
    }

    /// Whether this process would answer on a link.
    pub(super) fn uses_link(&self, link: LinkId) -> bool {
        self.setup.links.contains(&link)
    }

    /// This process's term, if it currently answers for the address.
    pub(super) const fn term(&self) -> Option<u32> {
        match self.phase {
            Phase::Holding(HolderState { term, beaten_by: None, .. }) => Some(term),
            _ => None,
        }
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        match self.phase {
            Phase::Holding(HolderState { term, intent, rank, .. }) => {
                Some(Claim::Holds { term, intent, rank })
            }
            _ => self.rival.filter(|_| self.is_new_or_given_back()).map(|rival| Claim::Conflict(rival.mac)),
        }
    }

    /// The nodes and the host that had the address earlier. Empty unless this process holds it.
    pub(super) fn predecessors(&self) -> impl Iterator<Item = Predecessor> {
        let nodes = self.forwarding.previous_holders().map(Predecessor::Node);
        nodes.chain(self.earlier_host.map(Predecessor::Host)).filter(|_| self.term().is_some())
    }

    pub(super) fn forwarding_rules(&self) -> &[ForwardingRule] {
        &self.forwarding.rules
    }

    /// The address's forwarding rules that are installed in the kernel.
    pub(super) const fn installed_mut(&mut self) -> &mut Vec<ForwardingRule> {
        &mut self.forwarding.installed
    }

    /// Starts a new series of announcements, if this process holds the address.
    pub(super) const fn announce_again(&mut self, now: Millis) {
        if let Phase::Holding(state) = &mut self.phase {
            state.restart_series(now);
        }
    }

    /// Schedules one announcement if this process holds the address. A holder that receives no frames does not announce, because another
    /// node may have taken over without its knowledge.
    pub(super) fn schedule_announcement(&mut self, peers: &Peers) {
        // A host that had the address earlier may be returning unnoticed, and would treat the announcement as a conflict.
        if self.earlier_foreign_host(peers).is_none()
            && let Phase::Holding(state) = &mut self.phase
        {
            state.must_repeat |= state.rank.receives_frames;
        }
    }

    pub(super) fn remember_term(&mut self, term: u32) {
        if term < MAX_PLAUSIBLE_TERM {
            self.highest_term = self.highest_term.max(term);
        }
    }

    /// Returns a term that is higher than every remembered term, and higher than the term of the holder that is being replaced.
    fn next_term(&mut self, replaced: Option<Holder>) -> u32 {
        let term = self.highest_term.max(replaced.map_or(0, |holder| holder.term)).saturating_add(1);
        self.remember_term(term);
        term
    }

    /// Records that another announcer has answered for the address.
    pub(super) fn record_holder_answer(
        &mut self,
        other: Holder,
        own: ProcessId,
        timers: Timers,
        now: Millis,
    ) {
        self.remember_term(other.term);
        self.last_answer = Some(now);
        match &mut self.phase {
            Phase::Holding(state) if other > (Holder { term: state.term, process: own }) => {
                state.beaten_by = Some(other);
            }
            Phase::Holding(state) => return state.restart_series(now),
            _ => {}
        }
        let was_requested = matches!(self.phase, Phase::Probing { .. });
        let lifetime = if was_requested { REPROBE_INTERVAL.max(timers.timeout) } else { timers.timeout };
        self.answering_holder = Some((other, now + lifetime));
    }

    fn candidates(&self) -> impl Iterator<Item = &Candidate> + Clone {
        self.setup.eligibility.candidates.iter()
    }

    /// Whether a running peer could take over the address.
    pub(super) fn has_successor(&self, peers: &Peers) -> bool {
        self.candidates().any(|candidate| peers.processes_on(candidate.node, Stage::Running).next().is_some())
    }

    /// The part of a node's rank that follows from the cluster's objects, or `None` if the node is not a candidate.
    fn placement(&self, node: NodeId) -> Option<Placement> {
        self.candidates().find(|candidate| candidate.node == node).map(|candidate| candidate.placement)
    }

    /// This node's rank.
    fn rank(&self, round: &Round<'_>) -> Rank {
        Rank {
            attachment: self.setup.attachment,
            can_serve_clients: !self.setup.has_unusable_link,
            receives_frames: round.links.receives_frames(&self.setup.links),
            health: round.health,
            placement: self.placement(round.own.node).unwrap_or_default(),
        }
    }

    /// Advances the election, and returns its result for this address if that has changed.
    pub(super) fn advance(&mut self, address: IpAddr, round: &mut Round<'_>) -> Option<ElectionResult> {
        let claims = round.peers.claims(address, &self.setup.links);
        let claim = claims.iter().copied().max_by_key(|claim| (claim.is_on_link, claim.holder));
        self.remember_term(claim.map_or(0, |claim| claim.holder.term));
        if self.answering_holder.is_some_and(|(answering_holder, until)| {
            let is_listed = claim.is_some_and(|claim| claim.is_on_link && claim.holder >= answering_holder);
            is_listed || round.is_due(until)
        }) {
            self.answering_holder = None;
        }
        if let Phase::Holding(state) = self.phase {
            self.phase =
                self.advance_holder(address, state, &claims, round).map_or(Phase::Standby, Phase::Holding);
        }
        if !matches!(self.phase, Phase::Holding(_)) {
            match claim {
                Some(claim) => self.learn_from_holder(address, claim, round),
                None => self.learn_of_conflict(address, round),
            }
            self.phase = self.compete(address, claim, round);
        }
        let election_result = self.current_result(address, claim, round);
        self.update_forwarding(address, round);
        (self.election_result.as_ref() != Some(&election_result))
            .then(|| self.election_result.insert(election_result).clone())
    }

    /// Records what this process needs from the holder's claim, either to succeed the holder or to act as a previous holder.
    fn learn_from_holder(&mut self, address: IpAddr, claim: PeerClaim, round: &Round<'_>) {
        let is_fallback = !self.setup.links.is_empty() && claim.is_less_attached_than(self.setup.attachment);
        if !claim.is_current || self.answering_holder.is_some() || is_fallback {
            return;
        }
        let holder = claim.holder.process;
        let contacts = self.setup.links.iter().filter_map(|link| round.peers.contact(holder.node, *link));
        self.last_claim = contacts.map(|contact| contact.heard).max();
        self.last_holder = Some(holder.node);
        let mut nodes = Vec::new();
        for predecessor in round.peers.predecessors(holder, address) {
            match *predecessor {
                Predecessor::Node(node) => nodes.push(node),
                Predecessor::Host(mac) => self.earlier_host = Some(mac),
            }
        }
        self.forwarding.adopt(nodes.into_iter(), round.now);
    }

    fn current_result(
        &mut self,
        address: IpAddr,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> ElectionResult {
        let peers = round.peers;
        let rival = self.rival.map(|rival| peers.host(rival.mac));
        if let Phase::Holding(HolderState { rank, term, .. }) = self.phase {
            self.set_holder(Holder { term, process: round.own }, rank.attachment, round.now);
            let is_attached = rank.attachment == Attachment::Attached;
            let caveat = if round.links.is_cut_off(&self.setup.links) {
                Some(Caveat::ReceivesNothing)
            } else if !rank.can_serve_clients {
                Some(Caveat::UnusableLink)
            } else if round.proxy == ProxyState::Failed {
                Some(Caveat::UnhealthyProxy)
            } else if self.setup.is_broadcast {
                Some(Caveat::BroadcastAddress)
            } else {
                self.subnet_caveat(rank.attachment)
            };
            let interfaces = self.setup.link_names.clone();
            let is_doubtful = !is_attached || !rank.receives_frames;
            return ElectionResult::Held { interfaces, rival, caveat, is_doubtful };
        }
        let holder = claim.map(|claim| claim.holder).max(self.answering_holder.map(|(holder, _)| holder));
        if let Some(holder) = holder {
            let rank = claim.map(|claim| claim.rank);
            let attachment = rank.map_or(self.setup.attachment, |rank| rank.attachment);
            self.electing_since = None;
            // A holder that fell back to its default route has not probed the link to which the address belongs. Another host may still
            // use the address there, so such a holder is not recorded.
            if attachment >= self.setup.attachment {
                self.set_holder(holder, attachment, round.now);
            }
            let caveat = match rank {
                Some(Rank { can_serve_clients: false, .. }) => Some(Caveat::UnusableLink),
                _ => self.subnet_caveat(attachment),
            };
            return ElectionResult::HeldBy(holder.process.node, caveat);
        }
        self.vacant_since.get_or_insert(round.now);
        let has_candidate = self.placement(round.own.node).is_some() || self.has_successor(peers);
        if !std::mem::replace(&mut self.had_candidate, has_candidate) && has_candidate {
            self.electing_since = Some(round.now);
        }
        let since = *self.electing_since.get_or_insert(round.now);
        let since = if has_candidate { since.max(self.proxy_wait_end) } else { since };
        let conflict = rival.or_else(|| peers.conflicts(address).next().map(|(_, mac)| peers.host(mac)));
        if let Some(host) = conflict.filter(|_| self.is_new_or_given_back()) {
            self.electing_since = None;
            return ElectionResult::Conflict(host);
        }
        let is_competing = !matches!(self.phase, Phase::Standby);
        let timeout =
            if self.setup.eligibility.candidates.is_empty() { 0 } else { self.longest_election(round) };
        if !is_competing && round.stage != Stage::Starting && round.is_due(since + timeout) {
            let interface = self.setup.configured_on.clone();
            return interface.map_or(ElectionResult::Vacant { has_candidate }, ElectionResult::Configured);
        }
        // A holder whose heartbeats are blocked is probed repeatedly, which must not be reported as a new election.
        let last = self.election_result.clone().filter(|last| matches!(last, ElectionResult::HeldBy(..)));
        last.unwrap_or(ElectionResult::Electing)
    }

    /// Returns a caveat if the holder's interface might not lead to the clients. `attachment` is the holder's attachment.
    ///
    /// Heartbeats do not say whether a holder is in the address's subnet or only has a direct route to it. If the holder is another node,
    /// it is therefore assumed to have the same routes as this node.
    fn subnet_caveat(&self, attachment: Attachment) -> Option<Caveat> {
        if attachment == Attachment::Attached {
            self.setup.is_direct_route_only.then_some(Caveat::DirectRouteOnly)
        } else {
            Some(Caveat::DefaultRouteOnly)
        }
    }

    fn set_holder(&mut self, holder: Holder, attachment: Attachment, now: Millis) {
        self.record_move(holder.process.node, now);
        if holder.term > 0 {
            self.last_connected_holder = self.last_holder;
        }
        self.last_attachment = attachment;
        self.vacant_since = None;
        self.electing_since = None;
        self.earlier_host = self.blocked_by.take().or(self.earlier_host);
    }
}
