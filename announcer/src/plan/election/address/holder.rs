//! The election step of the process that answers ARP or NDP for an address.

use std::net::IpAddr;

use super::{Address, HolderState, RIVAL_PROBE_INTERVAL, should_offer};
use crate::plan::election::peers::PeerClaim;
use crate::plan::election::round::{OutgoingFrame, Round};
use crate::plan::model::{Holder, Intent, Stage};
use crate::plan::timers::Millis;

/// The times at which the announcements of a series are sent, counted from its start. For IPv6, RFC 4861 allows three announcements, at
/// least a second apart.
const ARP_SERIES: &[Millis] = &[0, 200, 1000, 2000, 3500, 5000];
const NDP_SERIES: &[Millis] = &[0, 1000, 5000];

impl Address {
    /// Advances the holder's state. Returns `None` if this process stops answering for the address.
    pub(super) fn advance_holder(
        &mut self,
        address: IpAddr,
        mut hold: HolderState,
        claims: &[PeerClaim],
        round: &mut Round<'_>,
    ) -> Option<HolderState> {
        if self.setup.links.is_empty() || self.setup.eligible.candidates.is_empty() {
            return None;
        }
        let is_candidate = self.placement(round.own.node).is_some();
        hold.rank = self.rank(round);
        hold.intent = if !is_candidate || (round.stage == Stage::Leaving && !round.awaits_replacement) {
            Intent::Release
        } else if should_offer(hold.rank, round) {
            Intent::Offer
        } else {
            Intent::Keep
        };
        if self.must_yield(&mut hold, claims, round) {
            // Only after a planned move is it certain that the neighbours have cached the winner's MAC address. In every other case,
            // `has_yielded` tells the winner to announce the address again.
            round.has_yielded |= hold.intent == Intent::Keep || hold.beaten_by.is_none();
            self.is_cache_suspect = true;
            return None;
        }
        hold.releasing_since = (!is_candidate).then(|| hold.releasing_since.unwrap_or(round.now));
        if hold.releasing_since.is_some_and(|since| round.is_due(since + round.timers.handover_timeout())) {
            return None;
        }
        // A holder with term 0 may be cut off. It takes a regular term once it has been connected for so long that it would have heard a
        // second holder. The wait starts late, because peers that were heard before this node was isolated take a while to expire. A peer
        // on another link is no evidence that this node is connected, unless that peer is a holder that has failed.
        let has_other_failed = hold.rank.receives && claims.iter().any(|claim| !claim.seems_to_serve());
        let connected_since = if has_other_failed {
            round.connected_since
        } else {
            round.peers.connected_on_since(round.own.node, &self.setup.links)
        };
        let connected_since =
            connected_since.map(|since| since.max(hold.taken_at + round.timers.silence_timeout()));
        if hold.term == 0
            && connected_since.is_some_and(|since| round.is_due(since + round.timers.vacancy_timeout()))
        {
            hold.term = self.next_term(None);
        }
        self.announce(address, &mut hold, round);
        self.probe_rivals(address, &mut hold, round);
        Some(hold)
    }

    /// Resolves a conflict with other holders, and returns whether this process must give up the address.
    ///
    /// Between holders on the same link, the higher term wins. So if this process has the better attachment, it raises its term.
    fn must_yield(&mut self, hold: &mut HolderState, claims: &[PeerClaim], round: &mut Round<'_>) -> bool {
        let is_releasing = hold.intent == Intent::Release;
        let mut is_ignored = false;
        for other in claims.iter().filter(|other| other.is_current) {
            let is_stronger = other.holder > Holder { term: hold.term, process: round.own };
            let receives = other.rank.is_none_or(|rank| rank.receives);
            if other.is_less_attached_than(hold.rank.attachment) && !is_releasing {
                if is_stronger {
                    hold.term = self.next_term(Some(other.holder));
                    hold.beaten_by.take_if(|winner| winner.process == other.holder.process);
                    hold.restart_series(round.now);
                }
            } else if is_stronger {
                // A claim from another link counts only if this process cannot serve the address on its own link.
                if other.is_on_link || is_releasing || (receives && !hold.rank.receives) {
                    return true;
                }
            } else {
                is_ignored |= other.is_on_link && receives && other.intent != Intent::Release;
            }
        }
        // If a weaker holder receives frames and still keeps the address, this node's frames reach neither that holder nor the clients.
        if is_ignored && hold.ignored_since.is_none() {
            hold.must_repeat = hold.series_began + round.timers.timeout < round.now;
        }
        hold.ignored_since = is_ignored.then(|| hold.ignored_since.unwrap_or(round.now));
        hold.beaten_by.is_some()
            || hold
                .ignored_since
                .is_some_and(|since| round.is_due(since + 2 * round.timers.silence_timeout()))
    }

    fn announce(&self, address: IpAddr, hold: &mut HolderState, round: &mut Round<'_>) {
        let series = if address.is_ipv4() { ARP_SERIES } else { NDP_SERIES };
        let next = series.get(hold.series_sent).map(|delay| hold.series_began + delay);
        if next.or(hold.must_repeat.then_some(round.now)).is_some_and(|time| round.may_send_at(time)) {
            let holder = Holder { term: hold.term, process: round.own };
            // If the host that had the address earlier returns, it would treat a multicast announcement as a conflict, even before it has
            // sent anything itself. Unicast avoids that, but can miss a client. Only IPv6 guarantees that a missed client soon resolves the
            // address again, so only IPv6 uses unicast.
            match self.earlier_foreign_host(round.peers).filter(|_| address.is_ipv6()) {
                Some(host) => round.announce_except_to(host, address, &self.setup.links, holder),
                None => round.send(address, &self.setup.links, OutgoingFrame::Announce(holder, None)),
            }
            hold.series_sent += 1;
            hold.must_repeat = false;
        }
    }

    /// Finds out whether a second host still answers, or the earlier user of the address has returned.
    fn probe_rivals(&mut self, address: IpAddr, hold: &mut HolderState, round: &mut Round<'_>) {
        self.rival = self.rival.filter(|rival| round.now < rival.heard + 3 * RIVAL_PROBE_INTERVAL);
        let hosts = [self.rival.map(|rival| rival.mac), self.earlier_foreign_host(round.peers)];
        if hosts.iter().any(Option::is_some)
            && round.may_send_at(hold.rivals_last_probed + RIVAL_PROBE_INTERVAL)
        {
            for mac in hosts.into_iter().flatten() {
                round.send(address, &self.setup.links, OutgoingFrame::Probe(Some(mac)));
            }
            hold.rivals_last_probed = round.now;
        }
    }
}
