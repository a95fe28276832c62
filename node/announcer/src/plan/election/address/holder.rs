//! The election step of the *holder* of an address, which is the process that answers ARP or NDP for it.
//!
//! * A *claim* is the entry in a heartbeat with which a peer states that it holds the address.
//! * The *term* is a number that increases with each move of the address. Of two holders, the *stronger* holder is the holder with the
//!   higher term, or with the higher process ID if the terms are equal.
//! * A node's *attachment* says how directly the node is connected to the address's subnet.
//! * A *rival* is a host that answers for the address but is not an announcer.
//! * A process *hears* a host when a frame from that host arrives.
//! * A *round* is one pass of the election over all addresses.

use std::net::IpAddr;

use super::{AddressElection, HolderState, RIVAL_PROBE_INTERVAL};
use crate::plan::election::peers::PeerClaim;
use crate::plan::election::round::{OutgoingFrame, Round};
use crate::plan::model::{Holder, Intent, Stage};
use crate::plan::rank::ProxyState;
use crate::plan::timers::Millis;

/// When each announcement of a series is sent, in milliseconds after the start of the series. For IPv6, RFC 4861 allows three
/// announcements, at least a second apart.
const ARP_SERIES: &[Millis] = &[0, 200, 1000, 2000, 3500, 5000];
const NDP_SERIES: &[Millis] = &[0, 1000, 5000];

impl AddressElection {
    /// Advances the holder's state. Returns `None` if this process stops answering for the address.
    pub(super) fn advance_holder(
        &mut self,
        address: IpAddr,
        mut state: HolderState,
        claims: &[PeerClaim],
        round: &mut Round<'_>,
    ) -> Option<HolderState> {
        if self.setup.links.is_empty() || self.setup.eligibility.candidates.is_empty() {
            return None;
        }
        let is_candidate = self.placement(round.own.node).is_some();
        state.rank = self.rank(round);
        state.intent = if !is_candidate || (round.stage == Stage::Leaving && !round.awaits_replacement) {
            Intent::Release
        } else {
            Intent::Keep
        };
        if self.must_yield(&mut state, claims, round) {
            // `has_yielded` tells the winner to announce the address again, because the neighbours may still use this node's MAC address.
            // After a planned move that is unnecessary, because they have already cached the winner's MAC address.
            let expects_successor = state.intent == Intent::Release
                || !state.rank.placement.is_schedulable
                || !state.rank.receives_frames
                || round.proxy == ProxyState::Failed;
            round.has_yielded |= !expects_successor || state.beaten_by.is_none();
            self.is_cache_suspect = true;
            return None;
        }
        state.releasing_since = (!is_candidate).then(|| state.releasing_since.unwrap_or(round.now));
        if state.releasing_since.is_some_and(|since| round.is_due(since + round.timers.handover_timeout())) {
            return None;
        }
        // Term 0 marks a holder that may be cut off from the network. Such a holder takes a regular term after it has heard its peers for
        // `vacancy_timeout`. By then it would also have heard any second holder.
        //
        // The first `silence_timeout` after taking the address does not count, because heartbeats from before the isolation take a while
        // to expire. Normally the peers must be on the address's links. If a second holder has stopped serving, any link will do.
        let has_other_holder_failed =
            state.rank.receives_frames && claims.iter().any(|claim| !claim.seems_to_serve());
        let connected_since = if has_other_holder_failed {
            round.connected_since
        } else {
            round.peers.connected_on_since(round.own.node, &self.setup.links)
        };
        let connected_since =
            connected_since.map(|since| since.max(state.taken_at + round.timers.silence_timeout()));
        if state.term == 0
            && connected_since.is_some_and(|since| round.is_due(since + round.timers.vacancy_timeout()))
        {
            state.term = self.next_term(None);
        }
        self.announce(address, &mut state, round);
        self.probe_rivals(address, &mut state, round);
        Some(state)
    }

    /// Resolves a conflict with other holders, and returns whether this process must give up the address.
    ///
    /// Between holders on the same link, the higher term wins. So if this process has the better attachment, it raises its term.
    fn must_yield(&mut self, state: &mut HolderState, claims: &[PeerClaim], round: &mut Round<'_>) -> bool {
        let is_releasing = state.intent == Intent::Release;
        let mut is_ignored = false;
        for other in claims.iter().filter(|other| other.is_current) {
            let is_stronger = other.holder > Holder { term: state.term, process: round.own };
            let receives_frames = other.rank.receives_frames;
            if other.is_less_attached_than(state.rank.attachment) && !is_releasing {
                if is_stronger {
                    state.term = self.next_term(Some(other.holder));
                    state.beaten_by.take_if(|winner| winner.process == other.holder.process);
                    state.restart_series(round.now);
                }
            } else if is_stronger {
                // A claim from another link counts only if this process cannot serve the address on its own link.
                if other.is_on_link || is_releasing || (receives_frames && !state.rank.receives_frames) {
                    return true;
                }
            } else {
                is_ignored |= other.is_on_link && receives_frames && other.intent != Intent::Release;
            }
        }
        // A weaker holder should give up the address when it hears this node. If that holder receives frames but keeps the address, then
        // this node's frames are getting lost. They would not reach the clients either, so this node gives up the address after a while.
        if is_ignored && state.ignored_since.is_none() {
            state.must_repeat = state.series_began + round.timers.timeout < round.now;
        }
        state.ignored_since = is_ignored.then(|| state.ignored_since.unwrap_or(round.now));
        state.beaten_by.is_some()
            || state
                .ignored_since
                .is_some_and(|since| round.is_due(since + 2 * round.timers.silence_timeout()))
    }

    fn announce(&self, address: IpAddr, state: &mut HolderState, round: &mut Round<'_>) {
        let series = if address.is_ipv4() { ARP_SERIES } else { NDP_SERIES };
        let next = series.get(state.series_sent).map(|delay| state.series_began + delay);
        if next.or(state.must_repeat.then_some(round.now)).is_some_and(|time| round.may_send_at(time)) {
            let holder = Holder { term: state.term, process: round.own };
            // Another host may have used the address before the announcers did. If that host is just returning, it would treat a multicast
            // announcement as a conflict. Unicast avoids that, but can miss a client. So unicast is used only for IPv6, where a missed
            // client soon resolves the address again.
            match self.earlier_foreign_host(round.peers).filter(|_| address.is_ipv6()) {
                Some(host) => round.announce_to_all_except(host, address, &self.setup.links, holder),
                None => round.send(address, &self.setup.links, OutgoingFrame::Announce(holder, None)),
            }
            state.series_sent += 1;
            state.must_repeat = false;
        }
    }

    /// Probes the current rival to find out whether it still answers. If a host used the address before the announcers did, that host is
    /// probed too, to detect its return.
    fn probe_rivals(&mut self, address: IpAddr, state: &mut HolderState, round: &mut Round<'_>) {
        self.rival = self.rival.filter(|rival| round.now < rival.heard + 3 * RIVAL_PROBE_INTERVAL);
        let hosts = [self.rival.map(|rival| rival.mac), self.earlier_foreign_host(round.peers)];
        if hosts.iter().any(Option::is_some)
            && round.may_send_at(state.rivals_last_probed + RIVAL_PROBE_INTERVAL)
        {
            for mac in hosts.into_iter().flatten() {
                round.send(address, &self.setup.links, OutgoingFrame::Probe(Some(mac)));
            }
            state.rivals_last_probed = round.now;
        }
    }
}
