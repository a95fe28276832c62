//! The election step of a process that does not hold an address. The process either takes an address that has no holder, or replaces a
//! holder that it outranks.
//!
//! The two cases differ only in the checks that come first. Both cases finish with `take`.
//!
//! * The *holder* of an address is the process that answers ARP or NDP for it. The *candidates* are the nodes that may hold the address.
//! * A *claim* is the entry in a heartbeat with which a peer states that it holds the address.
//! * The *term* is a number that increases with each move of the address. Of two holders, the holder with the higher term wins.
//! * A node's *attachment* says how directly the node is connected to the address's subnet.
//! * A node's *rank* says how well the node can serve the address. Its *placement* is the part of the rank that follows from the cluster's
//!   objects.
//! * A *rival* is a host that answers for the address but is not an announcer.
//! * A process *hears* a host when a frame from that host arrives.
//! * A *round* is one pass of the election over all addresses.

use std::cmp::Reverse;
use std::net::IpAddr;

use super::{AddressElection, HolderState, Phase, REPROBE_INTERVAL, RIVAL_PROBE_INTERVAL};
use crate::plan::election::peers::PeerClaim;
use crate::plan::election::round::{OutgoingFrame, Round};
use crate::plan::model::{Holder, Intent, ProcessId, Stage};
use crate::plan::rank::{Attachment, Rank};
use crate::plan::timers::Millis;

/// Candidates try to take an address one after the other, each in its own time slot (its *turn*). All candidates from this position on
/// share the last turn. Otherwise, a long list of candidates without a suitable interface would delay a failover.
const LAST_TURN: usize = 10;
/// How many candidates probe a new address concurrently. The remaining candidates wait for the outcome of those probes.
const EARLY_TURNS: usize = 3;

/// The result of checking whether this process may take an address.
struct CheckOutcome {
    /// The phase of the process until it takes the address.
    phase: Phase,
    /// `None` if the process may not take the address yet.
    term: Option<TermChoice>,
}

/// The term with which an address may be taken now.
#[derive(Clone, Copy)]
enum TermChoice {
    Next,
    /// Term 0. This node may be cut off, and must not displace a holder when it reconnects.
    Lowest,
}

impl From<Phase> for CheckOutcome {
    fn from(phase: Phase) -> Self {
        Self { phase, term: None }
    }
}

/// The probes that check whether another host uses an address, before this process takes the address.
#[derive(Debug, Clone, Copy)]
struct Probes {
    count: u8,
    interval: Millis,
    /// The wait after the last probe.
    wait: Millis,
}

impl Probes {
    /// RFC 5227, section 2.1.1.
    const FIRST_USE: Self = Self { count: 3, interval: 1000, wait: 2000 };
    /// Used if another host is known to use the address. Probing takes longer, so that a brief absence does not cost the host its address.
    const AFTER_CONFLICT: Self = Self { count: 9, ..Self::FIRST_USE };

    fn duration(self) -> Millis {
        Millis::from(self.count - 1) * self.interval + self.wait
    }
}

impl AddressElection {
    pub(super) fn compete(
        &mut self,
        address: IpAddr,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> Phase {
        let installing_since = self.installing_since.take().unwrap_or(round.now);
        let CheckOutcome { phase, term } = self.check_takeover(address, claim, round);
        let Some(term) = term else { return phase };
        if !self.is_ready_to_forward(address, installing_since, round) {
            self.installing_since = Some(installing_since);
            return phase;
        }
        self.take(term, claim.map(|claim| claim.holder), round)
    }

    fn check_takeover(
        &mut self,
        address: IpAddr,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> CheckOutcome {
        let previously_outranked = self.outranked_holder.take();
        let competing_since = self.competing_since.take();
        if round.stage != Stage::Running || self.setup.links.is_empty() || self.answering_holder.is_some() {
            return self.stand_by();
        }
        if self.placement(round.own.node).is_none() {
            self.probe_for_unheard_holder(address, round);
            return self.stand_by();
        }
        // A packet that arrives before the proxy's rules can get a conntrack entry without NAT, and its connection then hangs.
        if self.setup.awaits_proxy {
            return self.stand_by();
        }
        let rank = self.rank(round);
        match claim {
            Some(claim) if claim.is_on_link && !claim.is_less_attached_than(rank.attachment) => {
                let Some(delay) = self.takeover_delay(address, rank, claim, round) else {
                    return self.stand_by();
                };
                let holder = claim.holder.process;
                let since = previously_outranked
                    .filter(|(before, _)| *before == holder)
                    .map_or(round.now, |(_, since)| since);
                self.outranked_holder = Some((holder, since));
                // A stale cache may lack the best candidates, so nodes with a fresh cache go first.
                let extra_delay = if round.health.has_fresh_cache || delay == 0 {
                    0
                } else {
                    round.timers.vacancy_timeout()
                };
                if round.is_due(since + delay + extra_delay) {
                    self.check_planned_move(address, claim, round)
                } else {
                    self.stand_by()
                }
            }
            Some(claim) if claim.intent == Intent::Keep && claim.rank.attachment > rank.attachment => {
                self.stand_by()
            }
            None if self.awaits_last_holder(round) => Phase::Waiting { since: round.now }.into(),
            _ => self.check_vacancy(address, rank, claim, competing_since.unwrap_or(round.now), round),
        }
    }

    fn stand_by(&mut self) -> CheckOutcome {
        self.rival = None;
        Phase::Standby.into()
    }

    /// Whether to wait for the last holder. If this node lost its carrier after it last heard the holder, the switch may have restarted, so
    /// the holder gets time to return.
    fn awaits_last_holder(&mut self, round: &mut Round<'_>) -> bool {
        let links = &self.setup.links;
        let is_awaited =
            self.last_holder.is_some_and(|node| node != round.own.node && self.placement(node).is_some())
                && self.last_claim.max(self.last_answer) < round.links.opened(links)
                && round.links.settled_at(links, round.timers).is_some_and(|time| !round.is_due(time));
        if is_awaited && round.may_send_at(self.next_standby_probe) {
            round.wants_connectivity_check = true;
            self.next_standby_probe = round.now + REPROBE_INTERVAL;
        }
        is_awaited
    }

    /// Probes the address if this process receives no heartbeats at all, because only a probe can then reveal the address's holder.
    fn probe_for_unheard_holder(&mut self, address: IpAddr, round: &mut Round<'_>) {
        let is_alone = round.connected_since.is_none();
        if is_alone
            && !self.setup.eligibility.candidates.is_empty()
            && round.may_send_at(self.next_standby_probe)
        {
            round.send(address, &self.setup.links, OutgoingFrame::Probe(self.blocked_by));
            self.next_standby_probe = round.now + REPROBE_INTERVAL;
        }
    }

    /// How long this process must outrank a holder before it takes over. `None` if it leaves the address to the holder.
    fn takeover_delay(
        &self,
        address: IpAddr,
        rank: Rank,
        claim: PeerClaim,
        round: &Round<'_>,
    ) -> Option<Millis> {
        if claim.intent == Intent::Release {
            // If this node's cache is outdated, this node may no longer be a candidate.
            return (round.health.has_fresh_cache || claim.is_leaving).then_some(0);
        }
        let node = claim.holder.process.node;
        let can_forward = round.can_forward_to(address, &self.setup.links, node);
        let delay_against = |mut holder_rank: Rank| {
            // If this node has only just recovered from an outage of the API server, assume that the holder is about to recover too.
            holder_rank.health.has_fresh_cache |= rank.health.has_fresh_cache && !round.is_recovery_over;
            // Without forwarding, a move would reset the connections of a terminating pod that still serves. So having more ready
            // endpoints than the holder is no reason to take over.
            if !can_forward {
                holder_rank.placement.ready_services =
                    holder_rank.placement.ready_services.max(rank.placement.ready_services);
            }
            rank.takeover_delay(holder_rank, round.timers)
        };
        // The holder may not have noticed yet that its cache is outdated, so also compute the holder's rank from this node's cache.
        let is_outranked_in_cache = self
            .placement(node)
            .is_none_or(|placement| delay_against(Rank { placement, ..claim.rank }).is_some());
        let is_cache_reliable = round.health.has_fresh_cache && !self.is_cache_suspect;
        delay_against(claim.rank)
            .or((is_outranked_in_cache && is_cache_reliable).then(|| round.timers.handover_timeout()))
    }

    /// Checks whether a planned move may proceed. The holder keeps answering until it hears this process.
    fn check_planned_move(
        &mut self,
        address: IpAddr,
        claim: PeerClaim,
        round: &mut Round<'_>,
    ) -> CheckOutcome {
        self.rival = None;
        let node = claim.holder.process.node;
        let (since, mut next_probe) = match self.phase {
            Phase::Preparing { since, next_probe } => (since, next_probe),
            phase => {
                let since = if let Phase::Waiting { since } = phase { since } else { round.now };
                let turn = since + self.delay_until_turn(Some(claim.holder.process), 0, round);
                if !round.is_due(turn) {
                    return Phase::Waiting { since }.into();
                }
                (round.now, round.now)
            }
        };
        let has_answered = self.last_answer >= Some(since);
        let may_proceed = if claim.intent == Intent::Release {
            true
        } else if claim.rank.receives_frames {
            // The holder's reply proves that the frames of this node reach the link.
            has_answered
        } else if has_answered {
            // The holder reported that it receives no frames, yet it answered the probe. It has only missed some broadcasts, so it stays.
            self.outranked_holder = None;
            round.next = round.now;
            return Phase::Standby.into();
        } else {
            round.is_due(since + round.timers.timeout)
        };
        if !may_proceed && round.may_send_at(next_probe) {
            round.probe_node(address, &self.setup.links, node);
            next_probe = round.now + REPROBE_INTERVAL;
        }
        CheckOutcome {
            phase: Phase::Preparing { since, next_probe },
            term: may_proceed.then_some(TermChoice::Next),
        }
    }

    /// Checks whether this process may take an address that has no holder on this link. It may do so if its probes for the address get no
    /// reply.
    fn check_vacancy(
        &mut self,
        address: IpAddr,
        rank: Rank,
        other_claim: Option<PeerClaim>,
        competing_since: Millis,
        round: &mut Round<'_>,
    ) -> CheckOutcome {
        self.competing_since = Some(competing_since);
        self.rival = self.rival.filter(|rival| round.now < rival.heard + RIVAL_PROBE_INTERVAL);
        // A peer on the address's own link may have found a host that this node cannot hear.
        let peer_reports_conflict = self.rival.is_none() && round.peers.conflicts(address).next().is_some();
        if peer_reports_conflict && rank.attachment != Attachment::Attached && self.is_new_or_given_back() {
            return Phase::Standby.into();
        }
        let probes = self.probes(round);
        let holder: Option<Holder> = other_claim.map(|claim| claim.holder);
        let (mut sent, mut next) = match self.phase {
            Phase::Probing { sent, next } => (sent, next),
            phase => {
                let since = if let Phase::Waiting { since } = phase { since } else { round.now };
                let probing_time = if self.is_new_or_given_back() { probes.duration() } else { 0 };
                let turn =
                    since + self.delay_until_turn(holder.map(|holder| holder.process), probing_time, round);
                if !round.is_due(turn) {
                    return Phase::Waiting { since }.into();
                }
                (0, round.now)
            }
        };
        if let Some(node) = self.last_holder.filter(|node| *node != round.own.node) {
            // The last holder's kernel is queried during the probes, so that waiting for its reply does not delay the failover.
            for link in &self.setup.links {
                round.check_hop(address, *link, node, competing_since);
            }
        }
        if sent < probes.count && round.may_send_at(next) {
            // The host that blocked the address is probed by unicast. Only the last probe is a broadcast, to find any other host.
            // If the blocking host is a node, all probes are unicast, because a switch with ARP suppression would answer a broadcast on
            // behalf of an earlier holder.
            let host =
                self.blocked_by.filter(|mac| sent + 1 < probes.count || round.peers.node_of(*mac).is_some());
            round.send(address, &self.setup.links, OutgoingFrame::Probe(host));
            if let Some(node) = self.last_holder.filter(|node| *node != round.own.node) {
                round.probe_node(address, &self.setup.links, node);
            }
            round.wants_connectivity_check = true;
            sent += 1;
            next = round.now + if sent < probes.count { probes.interval } else { probes.wait };
        }
        if sent < probes.count || !round.is_due(next) {
            return Phase::Probing { sent, next }.into();
        }
        let has_received = round.links.is_heard_since(&self.setup.links, competing_since);
        let is_held_elsewhere =
            other_claim.is_some_and(|claim| !claim.is_less_attached_than(rank.attachment));
        if (is_held_elsewhere && !has_received) || (self.blocked_by.is_some() && !rank.receives_frames) {
            // The address is known to be in use, so the lack of replies may only mean that this node is cut off.
            round.next = round.now;
            return Phase::Waiting { since: round.now + REPROBE_INTERVAL }.into();
        }
        self.rival =
            self.rival.filter(|rival| rival.heard >= competing_since && !self.is_new_or_given_back());
        let is_connected = round.links.has_heard_node_or_gateway_since(&self.setup.links, competing_since);
        let should_displace_holder =
            other_claim.is_some_and(|claim| !is_held_elsewhere || !claim.seems_to_serve());
        let term = if is_connected || should_displace_holder { TermChoice::Next } else { TermChoice::Lowest };
        CheckOutcome { phase: Phase::Probing { sent, next }, term: Some(term) }
    }

    /// Whether the address has never been announced, or was given back to a rival. A rival can block the address only in these two cases.
    pub(super) const fn is_new_or_given_back(&self) -> bool {
        self.blocked_by.is_some() || (self.last_holder.is_none() && !self.setup.eligibility.was_announced)
    }

    fn probes(&self, round: &Round<'_>) -> Probes {
        // A rival may be only briefly unplugged, so it is probed for longer. A rival that is a node gets no extra time, because its silence
        // most likely means that another load balancer on that node was stopped.
        if self.blocked_by.is_some_and(|mac| round.peers.node_of(mac).is_none()) {
            Probes::AFTER_CONFLICT
        } else if self.is_new_or_given_back() {
            Probes::FIRST_USE
        } else {
            let count = if self.last_holder.is_some() { 1 } else { 3 };
            Probes { count, interval: round.timers.probe_timeout(), wait: round.timers.probe_timeout() }
        }
    }

    /// How long the candidates may need to take an address that has no holder.
    pub(super) fn longest_election(&self, round: &Round<'_>) -> Millis {
        round.timers.vacancy_timeout()
            + if self.is_new_or_given_back() { 2 * self.probes(round).duration() } else { 0 }
    }

    /// How long this process waits for the better candidates to take an address. `probing_time` is how long those candidates need to probe
    /// a new address.
    fn delay_until_turn(&self, holder: Option<ProcessId>, probing_time: Millis, round: &Round<'_>) -> Millis {
        let interval = round.timers.interval;
        // The interfaces of the other candidates are unknown. If this node's attachment is worse than the last holder's, or if it lacks a
        // link-local address, a better candidate may exist. This node then goes last.
        let goes_last = self.setup.attachment < self.last_attachment || self.setup.has_unusable_link;
        let extra_delay = if goes_last { (LAST_TURN as Millis + 1) * interval } else { 0 };
        // The node that last held the address gets the first chance to take it again, for example after an upgrade or a restart of the
        // switch.
        let head_start = match self.last_holder.filter(|node| self.placement(*node).is_some()) {
            Some(node) if node == round.own.node => return extra_delay,
            Some(node) if round.best_peer_health_on(node, holder).is_some() => round.timers.timeout,
            // Candidates that started together get time to discover each other first.
            _ if self.last_holder.is_none() => interval,
            _ => 0,
        };
        let candidates = self.candidates().map(|candidate| candidate.node);
        let own_place = candidates.clone().take_while(|node| *node != round.own.node).count();
        let goes_before_this_node = |(place, node): &(usize, _)| {
            let health = round.best_peer_health_on(*node, holder).filter(|_| *place != own_place);
            health.is_some_and(|health| (health, Reverse(*place)) > (round.health, Reverse(own_place)))
        };
        let turn = candidates.enumerate().filter(goes_before_this_node).take(LAST_TURN).count();
        extra_delay
            + head_start
            + turn as Millis * interval
            + if turn >= EARLY_TURNS { probing_time } else { 0 }
    }

    fn take(&mut self, term: TermChoice, replaced: Option<Holder>, round: &mut Round<'_>) -> Phase {
        self.record_move(round.own.node, round.now);
        round.next = round.now;
        self.outranked_holder = None;
        self.competing_since = None;
        Phase::Holding(HolderState {
            term: match term {
                TermChoice::Next => self.next_term(replaced),
                TermChoice::Lowest => 0,
            },
            intent: Intent::Keep,
            rank: self.rank(round),
            taken_at: round.now,
            releasing_since: None,
            series_began: round.now,
            series_sent: 0,
            must_repeat: false,
            last_defended: round.now,
            rivals_last_probed: round.now,
            beaten_by: None,
            ignored_since: None,
        })
    }
}
