//! The step of a process that does not hold an address: it fills a vacancy, or replaces a holder that it outranks.

use std::cmp::Reverse;
use std::net::IpAddr;

use super::{Address, Forwarding, Hold, PROBE_AGAIN, Phase, RIVAL_PROBE, should_offer};
use crate::plan::election::peers::PeerClaim;
use crate::plan::election::round::{Notice, Round};
use crate::plan::model::{Holder, Intent, ProcessId, Stage};
use crate::plan::rank::{Attachment, Rank};
use crate::plan::timers::Millis;

/// Later candidates share one turn, so that many nodes without a suitable interface cannot delay a failover further.
const LAST_TURN: usize = 10;
/// How many candidates probe a new address concurrently. The others wait for the outcome.
const EARLY_TURNS: usize = 3;
/// For how long a host that had an address before the announcers gets it back.
const PROBATION: Millis = 300_000;
/// How long a planned move waits for its forwarding rule.
const INSTALLATION: Millis = 2000;

/// How an address is checked for another user before it is taken.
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
    /// Outlasts a short absence of the host that is known to use the address.
    const AFTER_CONFLICT: Self = Self { count: 9, ..Self::FIRST_USE };

    fn duration(self) -> Millis {
        Millis::from(self.count - 1) * self.interval + self.wait
    }
}

impl Address {
    pub(super) fn compete(
        &mut self,
        address: IpAddr,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> Phase {
        let outranked = self.outranks.take();
        let competing_since = self.competing_since.take();
        if round.stage != Stage::Running || self.setup.links.is_empty() || self.answered.is_some() {
            return self.stand_by();
        }
        if self.placement(round.own.node).is_none() {
            self.look_for_unheard_holder(address, round);
            return self.stand_by();
        }
        let rank = self.rank(round);
        match claim {
            Some(claim) if claim.is_on_link && !claim.is_less_attached_than(rank.attachment) => {
                let Some(delay) = self.delay_over(address, rank, claim, round) else {
                    return self.stand_by();
                };
                let holder = claim.holder.process;
                let since =
                    outranked.filter(|(before, _)| *before == holder).map_or(round.now, |(_, since)| since);
                self.outranks = Some((holder, since));
                // A stale cache may lack the best candidates, so nodes with a fresh one go first.
                let handicap = if round.health.is_fresh || delay == 0 { 0 } else { round.timers.vacancy() };
                if round.is_due(since + delay + handicap) {
                    self.replace(address, rank, claim, round)
                } else {
                    self.stand_by()
                }
            }
            Some(PeerClaim { rank: Some(held), intent: Intent::Keep | Intent::Offer, .. })
                if held.attachment > rank.attachment =>
            {
                self.stand_by()
            }
            _ => self.fill_vacancy(address, rank, claim, competing_since.unwrap_or(round.now), round),
        }
    }

    const fn stand_by(&mut self) -> Phase {
        self.rival = None;
        Phase::Standby
    }

    /// Without any heartbeats, only a probe can show that the address has a holder.
    fn look_for_unheard_holder(&mut self, address: IpAddr, round: &mut Round<'_>) {
        let is_alone = round.connected_since.is_none();
        if is_alone && !self.setup.candidates.is_empty() && round.may_send_at(self.next_check) {
            round.send(address, &self.setup.links, Notice::Probe);
            self.next_check = round.now + PROBE_AGAIN;
        }
    }

    /// How long this process must outrank a holder before it takes over. `None` if it leaves the address to the holder.
    fn delay_over(&self, address: IpAddr, rank: Rank, claim: PeerClaim, round: &Round<'_>) -> Option<Millis> {
        if claim.intent == Intent::Release {
            // With an outdated cache, this node may no longer be the candidate that it seems to be.
            return (round.health.is_fresh || claim.is_leaving).then_some(0);
        }
        if self.setup.awaits_proxy {
            return None;
        }
        let node = claim.holder.process.node;
        let can_forward = round.forward_to(address, &self.setup.links, node).is_some();
        let compare = |mut held: Rank| {
            // The holder may be about to recover from the same outage of the API server.
            held.health.is_fresh |= rank.health.is_fresh && !round.trusts_cache;
            // A move would reset the connections of a terminating pod that still serves.
            if !can_forward {
                held.placement.ready_services =
                    held.placement.ready_services.max(rank.placement.ready_services);
            }
            rank.delay_over(held, round.timers)
        };
        let as_claimed = if let Some(held) = claim.rank {
            compare(held)
        } else {
            (claim.intent == Intent::Offer && round.health.is_fresh && !should_offer(rank, round))
                .then_some(0)
        };
        // The holder may not have noticed yet that its cache is outdated.
        let is_outranked_in_cache = self.placement(node).is_none_or(|placement| {
            claim.rank.is_some_and(|held| compare(Rank { placement, ..held }).is_some())
        });
        let is_credible = round.health.is_fresh && !self.is_overruled;
        as_claimed.or((is_outranked_in_cache && is_credible).then(|| round.timers.handover()))
    }

    /// A planned move. The holder answers until it hears this process.
    fn replace(&mut self, address: IpAddr, rank: Rank, claim: PeerClaim, round: &mut Round<'_>) -> Phase {
        self.rival = None;
        let node = claim.holder.process.node;
        let (since, mut next_probe) = match self.phase {
            Phase::Preparing { since, next_probe } => (since, next_probe),
            phase => {
                let since = if let Phase::Waiting { since } = phase { since } else { round.now };
                let turn = since + self.turn(Some(claim.holder.process), 0, round);
                if !round.is_due(turn) {
                    return Phase::Waiting { since };
                }
                (round.now, round.now)
            }
        };
        let has_answered = self.last_answer >= Some(since);
        let holder_receives = claim.rank.is_none_or(|held| held.receives);
        let may_proceed = match claim.rank {
            _ if claim.intent == Intent::Release => true,
            // Its answer proves that the frames of this node reach the link.
            _ if holder_receives => has_answered,
            // It has only missed some broadcasts.
            _ if has_answered => {
                self.outranks = None;
                round.next = round.now;
                return Phase::Standby;
            }
            _ => round.is_due(since + round.timers.timeout),
        };
        if !may_proceed {
            if round.may_send_at(next_probe) {
                round.probe_node(address, &self.setup.links, node);
                next_probe = round.now + PROBE_AGAIN;
            }
            return Phase::Preparing { since, next_probe };
        }
        if let Some(rule) = round.forward_to(address, &self.setup.links, node).filter(|_| holder_receives) {
            let new = Forwarding { node, rule, since: round.now, is_installed: false, is_used: false };
            let known = self.forwarding.filter(|known| known.rule == rule);
            let forwarding = self.forwarding.insert(known.unwrap_or(new));
            if !forwarding.is_installed && !round.is_due(forwarding.since + INSTALLATION) {
                return Phase::Preparing { since, next_probe };
            }
            forwarding.is_used = true;
        }
        let term = self.next_term(Some(claim.holder));
        self.take(term, rank, round)
    }

    /// Takes an address that no announcer holds on this link, unless a host answers its probes.
    fn fill_vacancy(
        &mut self,
        address: IpAddr,
        rank: Rank,
        elsewhere: Option<PeerClaim>,
        competing_since: Millis,
        round: &mut Round<'_>,
    ) -> Phase {
        self.competing_since = Some(competing_since);
        self.rival = self.rival.filter(|rival| round.now < rival.heard + RIVAL_PROBE);
        // A peer on the address's own link may have found a host that this node cannot hear.
        let is_reported = self.rival.is_none() && round.peers.conflicts(address).next().is_some();
        if is_reported && rank.attachment != Attachment::Attached && !self.is_established(round.now) {
            return Phase::Standby;
        }
        let probes = self.probes(round);
        let holder: Option<Holder> = elsewhere.map(|claim| claim.holder);
        let (mut sent, mut next) = match self.phase {
            Phase::Probing { sent, next } => (sent, next),
            phase => {
                let since = if let Phase::Waiting { since } = phase { since } else { round.now };
                let probing = if self.is_new() { probes.duration() } else { 0 };
                let turn = since + self.turn(holder.map(|holder| holder.process), probing, round);
                if !round.is_due(turn) {
                    return Phase::Waiting { since };
                }
                (0, round.now)
            }
        };
        if sent < probes.count && round.may_send_at(next) {
            // A switch that suppresses ARP answers broadcasts in the name of an earlier holder, so a node must confirm its answer.
            let blocking_node = self.blocked_by.filter(|mac| round.peers.node_of(*mac).is_some());
            round.send(address, &self.setup.links, blocking_node.map_or(Notice::Probe, Notice::ProbeHost));
            if let Some(node) = self.last_holder.filter(|node| *node != round.own.node) {
                round.probe_node(address, &self.setup.links, node);
            }
            round.wants_witness = true;
            sent += 1;
            next = round.now + if sent < probes.count { probes.interval } else { probes.wait };
        }
        if sent < probes.count || !round.is_due(next) {
            return Phase::Probing { sent, next };
        }
        let has_received = round.links.is_heard_since(&self.setup.links, competing_since);
        let is_held_elsewhere = elsewhere.is_some_and(|claim| !claim.is_less_attached_than(rank.attachment));
        if (is_held_elsewhere && !has_received) || (self.blocked_by.is_some() && !rank.receives) {
            // The address is in use, so the silence may only mean that this node is cut off.
            round.next = round.now;
            return Phase::Waiting { since: round.now + PROBE_AGAIN };
        }
        self.rival =
            self.rival.filter(|rival| rival.heard >= competing_since && self.is_established(round.now));
        // A node that may be cut off serves with the lowest term, so that its return displaces no holder.
        let is_witnessed = round.links.is_witnessed_since(&self.setup.links, competing_since);
        let is_holder_unfit = elsewhere.is_some_and(|claim| !is_held_elsewhere || !claim.seems_to_serve());
        let term = if is_witnessed || is_holder_unfit { self.next_term(holder) } else { 0 };
        self.take(term, rank, round)
    }

    /// Whether another host may be using the address, as far as this process knows.
    const fn is_new(&self) -> bool {
        self.blocked_by.is_some() || (self.last_holder.is_none() && !self.setup.was_announced)
    }

    fn probes(&self, round: &Round<'_>) -> Probes {
        // A node that stops answering has not been unplugged: another load balancer was stopped there.
        if self.blocked_by.is_some_and(|mac| round.peers.node_of(mac).is_none()) {
            Probes::AFTER_CONFLICT
        } else if self.is_new() {
            Probes::FIRST_USE
        } else {
            let count = if self.is_established(round.now) { 1 } else { 3 };
            Probes { count, interval: round.timers.probe(), wait: round.timers.probe() }
        }
    }

    /// How long the candidates may need to fill a vacancy.
    pub(super) fn longest_election(&self, round: &Round<'_>) -> Millis {
        round.timers.vacancy() + if self.is_new() { 2 * self.probes(round).duration() } else { 0 }
    }

    /// How long a candidate that has just started may need, because it takes the address for a new one.
    pub(super) fn first_election() -> Millis {
        Probes::FIRST_USE.duration()
    }

    /// How long this process leaves an address to the better candidates. `probing` is how long they check a new address.
    fn turn(&self, holder: Option<ProcessId>, probing: Millis, round: &Round<'_>) -> Millis {
        let interval = round.timers.interval;
        // Peers do not say how they are attached, so a node that is worse than the last holder lets all others go first.
        let is_less_attached = self.setup.attachment < self.last_attachment;
        let handicap = if is_less_attached { (LAST_TURN as Millis + 1) * interval } else { 0 };
        // The node that had the address keeps it if it can, as after an upgrade or a restart of the switch.
        let head_start = match self.last_holder.filter(|node| self.placement(*node).is_some()) {
            Some(node) if node == round.own.node => return handicap,
            Some(node) if round.successor_on(node, holder).is_some() => round.timers.timeout,
            // Candidates that have started together hear of each other first.
            _ if self.last_holder.is_none() => interval,
            _ => 0,
        };
        let candidates = self.setup.candidates.iter().map(|candidate| candidate.node);
        let own_place = candidates.clone().take_while(|node| *node != round.own.node).count();
        let is_before = |(place, node): &(usize, _)| {
            let health = round.successor_on(*node, holder).filter(|_| *place != own_place);
            health.is_some_and(|health| (health, Reverse(*place)) > (round.health, Reverse(own_place)))
        };
        let turn = candidates.enumerate().filter(is_before).take(LAST_TURN).count();
        handicap + head_start + turn as Millis * interval + if turn >= EARLY_TURNS { probing } else { 0 }
    }

    fn take(&mut self, term: u32, rank: Rank, round: &mut Round<'_>) -> Phase {
        round.next = round.now;
        self.outranks = None;
        self.competing_since = None;
        Phase::Holding(Hold {
            term,
            intent: Intent::Keep,
            rank,
            taken: round.now,
            releasing_since: None,
            series_began: round.now,
            series_sent: 0,
            must_repeat: false,
            defended: round.now,
            probed: round.now,
            beaten_by: None,
            ignored_since: None,
            earlier_user: self.blocked_by.map(|mac| (mac, round.now + PROBATION)),
        })
    }
}
