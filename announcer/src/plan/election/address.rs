//! The election of one address.
//!
//! ```text
//! Standby -> Waiting (for its turn) -> Probing -> Holding
//!               `------ the holder offers it -------^
//! ```

use std::net::IpAddr;

use super::peers::{PeerClaim, Peers};
use crate::plan::model::{Candidate, Claim, Holder, Intent, LinkId, Mac, NodeId, ProcessId, Stage, Standing};
use crate::plan::timers::{Millis, Timers};

/// When announcements are sent, after the first.
const REPEATS: [Millis; 5] = [200, 1000, 2000, 3500, 5000];
/// The probes of an address that no announcer has held recently.
const FIRST_PROBES: u8 = 3;
/// For this long after its holder is gone, an address is taken over even if another host answers for it.
const ESTABLISHED: Millis = 30_000;
/// The time between two probes of an address for which somebody answers without heartbeats.
const PROBE_AGAIN: Millis = 1000;
/// The time between two probes of a host that answers for a held address. It is forgotten after three.
const RIVAL_PROBE: Millis = 3000;
/// The shortest time between two defences of an address against such a host, as in RFC 5227.
const DEFEND: Millis = 10_000;
/// Later candidates share one turn, so that many nodes without a suitable interface cannot delay a failover further.
const LAST_TURN: usize = 10;

/// A frame about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    /// Asks who answers for it.
    Probe,
    /// Tells the neighbours that this process answers for it.
    Announce(Holder),
}

/// What all addresses share in one pass over them.
pub(super) struct Round<'a> {
    pub(super) now: Millis,
    pub(super) own: ProcessId,
    pub(super) timers: Timers,
    pub(super) peers: &'a Peers,
    /// `Starting` also while this process listens before it takes part.
    pub(super) stage: Stage,
    pub(super) is_stale: bool,
    /// Whether a new process on this node is about to take over.
    pub(super) awaits_replacement: bool,
    pub(super) connected_since: Option<Millis>,
    /// When another host was last heard on a link.
    pub(super) last_heard: &'a dyn Fn(LinkId) -> Option<Millis>,
    /// How many more frames may be sent.
    pub(super) budget: usize,
    pub(super) notices: Vec<(LinkId, IpAddr, Notice)>,
    pub(super) next: Millis,
    pub(super) wants_witness: bool,
    pub(super) has_yielded: bool,
}

impl Round<'_> {
    /// Whether a time has come. Otherwise there will be a round at that time.
    fn is_due(&mut self, time: Millis) -> bool {
        if time > self.now {
            self.next = self.next.min(time);
        }
        time <= self.now
    }

    /// Sends a notice if its time has come and the budget allows it.
    fn send_at(&mut self, time: Millis, address: IpAddr, links: &[LinkId], notice: Notice) -> bool {
        if !self.is_due(time) {
            return false;
        }
        // Either the budget is spent, or the next step has to be scheduled.
        self.next = self.now;
        if self.budget == 0 {
            return false;
        }
        self.budget -= 1;
        self.notices.extend(links.iter().map(|link| (*link, address, notice)));
        true
    }

    /// Whether a running peer on this node could succeed `holder`.
    fn has_successor_on(&self, node: NodeId, holder: Option<ProcessId>) -> bool {
        self.peers.on(node, Stage::Running).any(|process| Some(process) != holder)
    }
}

#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    #[default]
    Standby,
    Waiting {
        since: Millis,
    },
    Probing {
        since: Millis,
        left: u8,
        next: Millis,
    },
    Holding(Hold),
}

#[derive(Debug, Clone, Copy)]
struct Hold {
    term: u32,
    intent: Intent,
    releasing_since: Option<Millis>,
    /// When the current series of announcements began, and how many of them were sent.
    announced: (Millis, usize),
    /// A stronger holder whose ARP or NDP message has arrived.
    beaten_by: Option<Holder>,
}

/// Another host that answers for the address.
#[derive(Debug, Clone, Copy)]
struct Rival {
    mac: Mac,
    heard: Millis,
    probed: Millis,
}

/// What one process knows about one address.
#[derive(Debug, Default)]
pub(super) struct Address {
    /// In order of preference.
    candidates: Vec<Candidate>,
    /// The links with carrier on which this process would answer.
    pub(super) links: Vec<LinkId>,
    standing: Option<Standing<LinkId>>,
    phase: Phase,
    highest_term: u32,
    last_holder: Option<NodeId>,
    /// Since when no announcer holds it.
    vacant_since: Option<Millis>,
    /// Since when the present candidates could have taken it.
    electing_since: Option<Millis>,
    /// A peer that answered for it, and until when that counts as holding it.
    answered: Option<(Holder, Millis)>,
    /// The peer that displaced this process without being heard on its links. Taking the address back would never end.
    displaced_by: Option<ProcessId>,
    rival: Option<Rival>,
}

impl Address {
    pub(super) fn set(&mut self, candidates: &[Candidate], links: Vec<LinkId>) {
        // A vacancy is reported again, and new candidates first get the time to fill it.
        if self.standing.take_if(|standing| matches!(standing, Standing::Vacant { .. })).is_some() {
            self.electing_since = None;
        }
        (self.candidates, self.links) = (candidates.to_vec(), links);
    }

    pub(super) const fn term(&self) -> Option<u32> {
        match self.phase {
            Phase::Holding(Hold { term, beaten_by: None, .. }) => Some(term),
            _ => None,
        }
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        match self.phase {
            Phase::Holding(Hold { term, intent, .. }) => Some(Claim::Holds { term, intent }),
            _ => self.rival.map(|rival| Claim::Conflict(rival.mac)),
        }
    }

    /// Starts a new series of announcements, if this process holds the address.
    pub(super) const fn announce_again(&mut self, now: Millis) {
        if let Phase::Holding(hold) = &mut self.phase {
            hold.announced = (now, 0);
        }
    }

    /// Repeats the last announcement, if this process holds the address and its series has ended.
    pub(super) fn refresh(&mut self) {
        if let Phase::Holding(hold) = &mut self.phase {
            hold.announced.1 = hold.announced.1.min(REPEATS.len());
        }
    }

    /// Another announcer has answered for the address.
    pub(super) fn hear_holder(&mut self, other: Holder, own: ProcessId, timers: Timers, now: Millis) {
        self.highest_term = self.highest_term.max(other.term);
        match &mut self.phase {
            Phase::Holding(hold) if other > (Holder { term: hold.term, process: own }) => {
                hold.beaten_by = Some(other);
            }
            Phase::Holding(_) => return self.announce_again(now),
            _ => {}
        }
        let was_asked = matches!(self.phase, Phase::Probing { .. });
        let valid = if was_asked { PROBE_AGAIN.max(timers.timeout) } else { timers.timeout };
        self.answered = Some((other, now + valid));
    }

    /// A host that is no announcer has answered for the address.
    pub(super) fn hear_rival(&mut self, mac: Mac, now: Millis) {
        // Of several hosts, always the same one is reported.
        let known = self.rival.filter(|known| known.mac < mac && now < known.heard + 2 * RIVAL_PROBE);
        self.rival = known.or(Some(Rival { mac, heard: now, probed: now }));
        let is_established = self.is_established(now);
        match self.phase {
            Phase::Holding(hold) if now >= hold.announced.0 + DEFEND => self.announce_again(now),
            Phase::Probing { .. } if !is_established => {
                self.phase = Phase::Waiting { since: now + PROBE_AGAIN }
            }
            _ => {}
        }
    }

    fn is_established(&self, now: Millis) -> bool {
        self.last_holder.is_some() && self.vacant_since.is_none_or(|since| now < since + ESTABLISHED)
    }

    /// Whether a running peer could take the address over.
    pub(super) fn has_successor(&self, peers: &Peers) -> bool {
        self.candidates.iter().any(|candidate| peers.on(candidate.node, Stage::Running).next().is_some())
    }

    /// Advances the election, and returns the standing if it has changed.
    pub(super) fn advance(&mut self, address: IpAddr, round: &mut Round<'_>) -> Option<Standing<LinkId>> {
        let claim = round.peers.holder(address, &self.links);
        self.highest_term = self.highest_term.max(claim.map_or(0, |claim| claim.holder.term));
        let own = self.candidates.iter().find(|candidate| candidate.node == round.own.node).copied();
        if self.answered.is_some_and(|(answered, until)| {
            let is_listed = claim.is_some_and(|claim| claim.is_on_link && claim.holder >= answered);
            is_listed || round.is_due(until)
        }) {
            self.answered = None;
        }
        if let Phase::Holding(hold) = self.phase {
            self.phase = self.hold(address, hold, own, claim, round).map_or(Phase::Standby, Phase::Holding);
        }
        if !matches!(self.phase, Phase::Holding(_)) {
            self.phase = self.compete(address, own, claim, round);
        }
        let standing = self.current_standing(address, claim, round);
        (self.standing.as_ref() != Some(&standing)).then(|| self.standing.insert(standing).clone())
    }

    /// The step of a holder. Returns `None` if it stops answering.
    fn hold(
        &mut self,
        address: IpAddr,
        mut hold: Hold,
        own: Option<Candidate>,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> Option<Hold> {
        let mut holder = Holder { term: hold.term, process: round.own };
        let other = claim.filter(|claim| claim.is_current);
        if let Some(winner) =
            hold.beaten_by.or(other.map(|other| other.holder).filter(|other| *other > holder))
        {
            // Only in a planned move have the neighbours heard the winner last.
            round.has_yielded |= hold.intent == Intent::Keep || hold.beaten_by.is_none();
            self.displaced_by = Some(winner.process);
            return None;
        }
        if self.links.is_empty() || self.candidates.is_empty() {
            return None;
        }
        hold.intent = match own {
            Some(_) if round.stage == Stage::Leaving && !round.awaits_replacement => Intent::Release,
            Some(own) if own.is_cordoned => Intent::Offer,
            Some(_) => Intent::Keep,
            None => Intent::Release,
        };
        hold.releasing_since = own.is_none().then(|| hold.releasing_since.unwrap_or(round.now));
        if hold.releasing_since.is_some_and(|since| round.is_due(since + round.timers.handover())) {
            return None;
        }
        // A second holder would have been heard by now.
        if hold.term == 0
            && round.connected_since.is_some_and(|since| round.is_due(since + round.timers.vacancy()))
        {
            holder.term = self.next_term();
            hold.term = holder.term;
        }
        // A weaker holder that persists does not get this process's heartbeats, but may get its announcements.
        if other.is_some_and(|other| other.intent == Intent::Keep) && hold.announced.1 > REPEATS.len() {
            hold.announced = (round.now, 0);
        }
        let (began, sent) = hold.announced;
        let delay = sent.checked_sub(1).map_or(Some(0), |repeat| REPEATS.get(repeat).copied());
        if delay
            .is_some_and(|delay| round.send_at(began + delay, address, &self.links, Notice::Announce(holder)))
        {
            hold.announced.1 += 1;
        }
        self.rival = self.rival.filter(|rival| round.now < rival.heard + 3 * RIVAL_PROBE);
        if let Some(rival) = &mut self.rival
            && round.send_at(rival.probed + RIVAL_PROBE, address, &self.links, Notice::Probe)
        {
            rival.probed = round.now;
        }
        Some(hold)
    }

    /// The step of a process that does not hold the address.
    fn compete(
        &mut self,
        address: IpAddr,
        own: Option<Candidate>,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> Phase {
        if claim.is_some_and(|claim| claim.is_on_link) {
            self.displaced_by = None;
        }
        let can_hold = round.stage == Stage::Running && !self.links.is_empty();
        let Some(own) = own.filter(|_| can_hold && self.answered.is_none()) else {
            self.rival = None;
            return Phase::Standby;
        };
        let holder =
            claim.filter(|claim| claim.is_on_link || self.displaced_by == Some(claim.holder.process));
        if let Some(holder) = holder {
            self.rival = None;
            let is_offered = match holder.intent {
                Intent::Keep => false,
                Intent::Offer => !own.is_cordoned,
                Intent::Release => true,
            };
            // With an outdated cache, this node may no longer be the candidate that it seems to be.
            if !is_offered || (round.is_stale && !holder.is_leaving) {
                return Phase::Standby;
            }
        }
        let (since, mut left, mut next) = match self.phase {
            Phase::Probing { since, left, next } => (since, left, next),
            phase => {
                let since = if let Phase::Waiting { since } = phase { since } else { round.now };
                let turn = since + self.delay(claim.map(|claim| claim.holder.process), round);
                if !round.is_due(turn) {
                    return Phase::Waiting { since };
                }
                (since, if self.is_established(round.now) { 1 } else { FIRST_PROBES }, round.now)
            }
        };
        if holder.is_some() {
            return self.take(true, round);
        }
        if left > 0 && round.send_at(next, address, &self.links, Notice::Probe) {
            (left, next) = (left - 1, round.now + round.timers.probe());
            round.wants_witness = true;
        }
        if left > 0 || !round.is_due(next) {
            return Phase::Probing { since, left, next };
        }
        let is_witnessed = self.links.iter().any(|link| (round.last_heard)(*link) >= Some(since));
        if claim.is_some() && !is_witnessed {
            // The holder is alive on another link, so it may be this node that is cut off.
            round.next = round.now;
            return Phase::Waiting { since: round.now + PROBE_AGAIN };
        }
        self.rival = self.rival.filter(|rival| rival.heard >= since && self.is_established(round.now));
        self.take(is_witnessed, round)
    }

    /// How long this process leaves a vacant address to the candidates before it.
    fn delay(&self, holder: Option<ProcessId>, round: &Round<'_>) -> Millis {
        // The node that had the address keeps it if it can, as after an upgrade or a restart of the switch.
        let first = self.candidates.iter().find(|candidate| Some(candidate.node) == self.last_holder);
        let head_start = match first {
            Some(first) if first.node == round.own.node => return 0,
            Some(first) if round.has_successor_on(first.node, holder) => round.timers.timeout,
            // Candidates that have started together hear of each other first.
            _ if self.last_holder.is_none() => round.timers.interval,
            _ => 0,
        };
        let before = self.candidates.iter().take_while(|candidate| candidate.node != round.own.node);
        let turn =
            before.filter(|candidate| round.has_successor_on(candidate.node, holder)).take(LAST_TURN).count();
        head_start + turn as Millis * round.timers.interval
    }

    fn take(&mut self, is_witnessed: bool, round: &mut Round<'_>) -> Phase {
        round.next = round.now;
        Phase::Holding(Hold {
            term: if is_witnessed { self.next_term() } else { 0 },
            intent: Intent::Keep,
            releasing_since: None,
            announced: (round.now, 0),
            beaten_by: None,
        })
    }

    const fn next_term(&mut self) -> u32 {
        self.highest_term = self.highest_term.saturating_add(1);
        self.highest_term
    }

    fn current_standing(
        &mut self,
        address: IpAddr,
        claim: Option<PeerClaim>,
        round: &mut Round<'_>,
    ) -> Standing<LinkId> {
        let rival = self.rival.map(|rival| rival.mac);
        if matches!(self.phase, Phase::Holding(_)) {
            (self.last_holder, self.vacant_since, self.electing_since) = (Some(round.own.node), None, None);
            return Standing::Held { interfaces: self.links.clone(), rival };
        }
        let holder = claim.map(|claim| claim.holder).max(self.answered.map(|(holder, _)| holder));
        if let Some(Holder { process, .. }) = holder {
            (self.last_holder, self.vacant_since, self.electing_since) = (Some(process.node), None, None);
            return Standing::HeldBy(process.node);
        }
        self.vacant_since.get_or_insert(round.now);
        let since = *self.electing_since.get_or_insert(round.now);
        let conflict = rival.or_else(|| round.peers.conflict(address));
        if let Some(mac) = conflict.filter(|_| !self.is_established(round.now)) {
            return Standing::Conflict(mac);
        }
        let is_competing = !matches!(self.phase, Phase::Standby);
        let patience = if self.candidates.is_empty() { 0 } else { round.timers.vacancy() };
        if !is_competing && round.stage != Stage::Starting && round.is_due(since + patience) {
            let is_candidate = self.candidates.iter().any(|candidate| candidate.node == round.own.node);
            return Standing::Vacant { has_candidate: is_candidate || self.has_successor(round.peers) };
        }
        // A holder whose heartbeats are blocked is probed again and again, which is no news.
        self.standing.clone().filter(|last| matches!(last, Standing::HeldBy(_))).unwrap_or(Standing::Electing)
    }
}
