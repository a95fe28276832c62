//! Elects one holder for each address, by heartbeats on the links where the addresses are announced.
//!
//! The *holder* of an address is the process that answers ARP or NDP for it. Each process lists the addresses that it holds in its
//! heartbeats, and those entries are its *claims*. A *round* is one pass of the election over all addresses.
//!
//! [`Election`] is the state of one process. The caller passes in the frames that arrive, and [`Election::advance`] returns the frames to
//! send. While nothing changes, the election only sends heartbeats and does not process the addresses.

mod address;
mod delivery;
mod heard;
mod hops;
mod links;
mod peers;
mod round;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use address::AddressElection;
pub(crate) use address::AddressSetup;
use delivery::Delivery;
use heard::HeardHosts;
use hops::NextHopChecks;
use links::Links;
use peers::Peers;
pub(crate) use round::OutgoingFrame;
use round::Round;

use super::model::{
    Claim, ClaimPage, ElectionResult, Families, ForwardingRule, Heartbeat, Holder, LinkId, Mac, Membership,
    Neighbour, NodeId, Predecessor, ProcessId, Stage,
};
use super::rank::{Health, ProxyState};
use super::timers::{Millis, Timers};

/// The shortest time between two rounds.
const MIN_ROUND_INTERVAL: Millis = 4;
/// How many addresses may send frames in one round. Larger bursts overflow socket buffers.
const ROUND_BUDGET: usize = 100;
/// The time between announcements of an address that does not move. These announcements repair faults that no announcer has noticed.
const REANNOUNCE_INTERVAL: Millis = 60_000;
/// After an outage of the API server, a peer may recover this much later than this node, because of the peer's retry backoff.
const PEER_RECOVERY_TIME: Millis = 60_000;

/// What a step of the election sends and reports.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The heartbeats to send on every link.
    pub(crate) heartbeats: Vec<Heartbeat>,
    pub(crate) outgoing_frames: Vec<(LinkId, IpAddr, OutgoingFrame)>,
    /// The links on which to probe the gateway, whose reply shows that this node is not cut off.
    pub(crate) gateway_probes: BTreeSet<LinkId>,
    /// All forwarding rules, if they have changed. Report their installation with [`Election::set_installed`].
    pub(crate) forwarding_rules: Option<Vec<ForwardingRule>>,
    pub(crate) election_results: Vec<(IpAddr, ElectionResult)>,
    pub(crate) membership: Option<Membership>,
}

/// The election as one process sees it.
#[derive(Debug)]
pub(crate) struct Election {
    own: ProcessId,
    timers: Timers,
    stage: Stage,
    is_stale: bool,
    /// Until this time, peers may still be recovering from an outage of the API server, so a stale cache is no reason to replace a holder.
    peers_recovering_until: Millis,
    proxy: ProxyState,
    can_forward: Families,
    forwarding_rules: Vec<ForwardingRule>,
    /// The IP families in which a forwarded packet has ever arrived at this node.
    arrivals: Families,
    /// For IPv4 and for IPv6: the check of whether forwarded packets reach the other nodes.
    delivery: [Delivery; 2],
    /// The cluster's Nodes, once they are known.
    nodes: Option<BTreeSet<NodeId>>,
    peers: Peers,
    addresses: BTreeMap<IpAddr, AddressElection>,
    links: Links,
    hosts: HeardHosts,
    hops: NextHopChecks,
    membership: Membership,
    /// Until this time, this process only listens.
    listens_until: Millis,
    leaves_at: Option<Millis>,
    next_reannouncement: Millis,
    last_round: Millis,
    next_round: Millis,
    /// When `advance` is due.
    next_step: Millis,
    sender: HeartbeatSender,
}

/// The content and the schedule of this process's heartbeats.
#[derive(Debug, Default)]
struct HeartbeatSender {
    claims: Vec<(IpAddr, Claim)>,
    predecessors: Vec<(IpAddr, Predecessor)>,
    generation: u32,
    next_heartbeat: Millis,
    next_claim_list: Millis,
    last_claim_list: Millis,
    wants_reply: bool,
    yielded_until: Millis,
}

impl Election {
    pub(crate) fn new(own: ProcessId, timers: Timers, now: Millis) -> Self {
        Self {
            own,
            timers,
            stage: Stage::Starting,
            is_stale: false,
            peers_recovering_until: now,
            proxy: ProxyState::Healthy,
            can_forward: Families::default(),
            forwarding_rules: Vec::new(),
            arrivals: Families::default(),
            delivery: Default::default(),
            nodes: None,
            peers: Peers::default(),
            addresses: BTreeMap::new(),
            links: Links::default(),
            hosts: HeardHosts::default(),
            hops: NextHopChecks::default(),
            membership: Membership::default(),
            listens_until: now + timers.timeout,
            leaves_at: None,
            next_reannouncement: now + REANNOUNCE_INTERVAL,
            last_round: now,
            next_round: now,
            next_step: now,
            sender: HeartbeatSender::default(),
        }
    }

    /// Sets the links with carrier on which heartbeats are exchanged. The value in `links` says whether the link has a gateway.
    pub(crate) fn set_links(&mut self, links: &BTreeMap<LinkId, bool>, now: Millis) {
        if self.links.set(links, now) {
            self.listens_until = now + self.timers.timeout;
            self.sender.wants_reply = true;
            self.send_claims_soon();
        }
        self.schedule_round();
    }

    pub(crate) fn set_address(&mut self, address: IpAddr, setup: AddressSetup, now: Millis) {
        self.addresses.entry(address).or_default().set(setup, now);
        self.schedule_round();
    }

    /// Sets the cluster's Nodes. A sender that is not one of these Nodes takes no part in the election.
    pub(crate) fn set_nodes(&mut self, mut nodes: BTreeSet<NodeId>) {
        nodes.insert(self.own.node);
        self.peers.retain(&nodes);
        self.nodes = Some(nodes);
        self.schedule_round();
    }

    /// Whether a sender counts as a Node of the cluster. A stale cache may lack a new Node, so every sender counts while the cache is
    /// stale.
    fn is_node(&self, node: NodeId) -> bool {
        self.is_stale || self.nodes.as_ref().is_none_or(|nodes| nodes.contains(&node))
    }

    pub(crate) const fn set_proxy(&mut self, proxy: ProxyState) {
        self.proxy = proxy;
        self.schedule_round();
    }

    pub(crate) const fn set_can_forward(&mut self, families: Families) {
        self.can_forward = families;
        self.schedule_round();
    }

    /// Records that the kernel has these rules. An address that was waiting for them can then move to this node.
    pub(crate) fn set_installed(&mut self, rules: &[ForwardingRule]) {
        self.addresses.values_mut().for_each(|state| state.installed_mut().clear());
        for rule in rules {
            self.addresses.entry(rule.address).and_modify(|state| state.installed_mut().push(rule.clone()));
        }
        self.schedule_round();
    }

    /// Records a reading of the packet counters, and returns the families in which the network drops forwarded packets.
    pub(crate) fn count_traffic(&mut self, sent: Families, arrivals: Families, now: Millis) -> Families {
        self.arrivals = arrivals;
        self.record_arrivals(arrivals);
        let [ipv4, ipv6] = [(false, sent.ipv4), (true, sent.ipv6)].map(|(is_ipv6, has_sent)| {
            let rules = self.forwarding_rules.iter().filter(|rule| rule.address.is_ipv6() == is_ipv6);
            let heard = rules.filter_map(|rule| {
                let (target, _) = rule.previous.first()?;
                let contact = self.peers.contact(*target, rule.link)?;
                Some(contact.forwards_at(rule.address, now).then_some(contact.heard))
            });
            self.delivery[usize::from(is_ipv6)].is_lost(has_sent, heard.min().flatten(), now)
        });
        Families { ipv4, ipv6 }
    }

    fn record_arrivals(&mut self, arrivals: Families) {
        let [ipv4, ipv6] = &mut self.delivery;
        ipv4.has_confirmed_arrival |= arrivals.ipv4;
        ipv6.has_confirmed_arrival |= arrivals.ipv6;
    }

    pub(crate) fn is_peer(&self, mac: Mac) -> bool {
        self.peers.node_of(mac).is_some()
    }

    /// The addresses for which this process answers.
    pub(crate) fn held(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().filter(|(_, state)| state.term().is_some()).map(|(address, _)| *address)
    }

    pub(crate) fn remove_address(&mut self, address: IpAddr) {
        self.addresses.remove(&address);
        self.schedule_round();
    }

    /// Announces the held addresses on a link again, for example after a brief loss of carrier.
    pub(crate) fn announce_again(&mut self, link: LinkId, now: Millis) {
        for state in self.addresses.values_mut().filter(|state| state.uses_link(link)) {
            state.announce_again(now);
        }
        self.schedule_round();
    }

    /// Makes this process take part in the election. Call this once all addresses are set.
    pub(crate) fn start(&mut self) {
        if self.stage == Stage::Starting {
            self.stage = Stage::Running;
            self.schedule_round();
        }
    }

    /// Sets whether the candidates may be outdated, because the API server cannot be watched.
    pub(crate) const fn set_stale(&mut self, is_stale: bool, now: Millis) {
        if self.is_stale && !is_stale {
            self.peers_recovering_until = now + PEER_RECOVERY_TIME;
        }
        self.is_stale = is_stale;
        self.schedule_round();
    }

    /// Begins to hand over all addresses to other processes.
    pub(crate) fn leave(&mut self, now: Millis) {
        self.stage = Stage::Leaving;
        self.leaves_at.get_or_insert(now + self.timers.handover_timeout());
        self.send_claims_soon();
        self.schedule_round();
    }

    /// After [`Self::leave`], returns the last heartbeat as soon as there is nothing left to wait for.
    pub(crate) fn final_heartbeat(&self, now: Millis) -> Option<Heartbeat> {
        let leaves_at = self.leaves_at?;
        let awaits_replacement = self.awaits_replacement(now);
        let mut held = self.addresses.values().filter(|state| state.term().is_some());
        let must_wait =
            now < leaves_at && held.any(|state| awaits_replacement || state.has_successor(&self.peers));
        (!must_wait).then(|| Heartbeat { lifetime: 0, ..self.heartbeat(now) })
    }

    /// Whether this process is exiting, and is waiting for a new process on the same node to finish starting.
    fn awaits_replacement(&self, now: Millis) -> bool {
        self.leaves_at.is_some_and(|end| now + self.timers.vacancy_timeout() < end)
            && self.peers.processes_on(self.own.node, Stage::Starting).next().is_some()
    }

    /// Returns this process as the holder, if it answers for the address on this link.
    pub(crate) fn answer(&self, link: LinkId, address: IpAddr) -> Option<Holder> {
        let state = self.addresses.get(&address).filter(|state| state.uses_link(link))?;
        Some(Holder { term: state.term()?, process: self.own })
    }

    /// Records that a frame from another host has arrived.
    pub(crate) fn record_frame_from_host(&mut self, link: LinkId, host: Mac, now: Millis) {
        self.links.record_frame(link, now);
        self.hosts.record_frame(link, host, now);
    }

    /// Records that a link's gateway has answered a probe.
    pub(crate) fn record_gateway_reply(&mut self, link: LinkId) {
        self.links.record_gateway_reply(link);
    }

    pub(crate) fn record_heartbeat(
        &mut self,
        link: LinkId,
        from: Neighbour,
        heartbeat: Heartbeat,
        now: Millis,
    ) {
        if heartbeat.sender == self.own || !self.is_node(heartbeat.sender.node) {
            return;
        }
        if heartbeat.sender.node != self.own.node {
            self.links.record_node_or_gateway_frame(link);
        }
        if heartbeat.wants_reply {
            self.send_claims_soon();
        }
        if heartbeat.sender.node != self.own.node && self.peers.connected_since(self.own.node).is_none() {
            // While this node was isolated, its neighbours may have cached the MAC address of another holder. Before this node announces
            // again, it requests the peers' claims to learn whether that holder still has the address.
            self.sender.wants_reply = true;
            self.send_claims_soon();
            self.next_reannouncement = self.next_reannouncement.min(now + self.timers.vacancy_timeout());
        }
        self.record_arrivals(heartbeat.arrivals);
        let change = self.peers.record_heartbeat(link, from, heartbeat, now);
        if change.has_yielded {
            self.announce_again(link, now);
        } else if change.has_changed {
            self.schedule_round();
        }
    }

    /// Records that a host has answered for an address. `signer` is present if the frame has the signature of an announcer of this cluster.
    pub(crate) fn record_answer(
        &mut self,
        link: LinkId,
        address: IpAddr,
        mac: Mac,
        signer: Option<Holder>,
        now: Millis,
    ) {
        if self.hops.record_reply(link, address, now) {
            self.schedule_round();
        }
        let holder = signer.filter(|holder| self.is_node(holder.process.node));
        let Some(state) = self.addresses.get_mut(&address).filter(|state| state.uses_link(link)) else {
            return;
        };
        match holder {
            Some(holder) if holder.process == self.own => return,
            Some(holder) => {
                state.record_holder_answer(holder, self.own, self.timers, now);
                self.peers.record_answer(holder.process.node, now);
            }
            None => {
                // The signer may be the announcer of a deleted Node. Remember its term, because it still yields to a higher term.
                state.remember_term(signer.map_or(0, |signer| signer.term));
                state.record_rival(self.peers.host(mac), now);
            }
        }
        self.schedule_round();
    }

    /// Records that a host is checking whether it may use an address, by an ARP probe or duplicate address detection.
    pub(crate) fn record_conflict_check(&mut self, link: LinkId, address: IpAddr, mac: Mac, now: Millis) {
        if let Some(state) = self.addresses.get_mut(&address).filter(|state| state.uses_link(link)) {
            state.record_conflict_check(self.peers.host(mac), now);
            self.schedule_round();
        }
    }

    /// When to call [`Self::advance`] again, unless a frame or an input arrives earlier.
    pub(crate) const fn next_step(&self) -> Millis {
        self.next_step
    }

    /// Does the work that is due. Call this after passing in all frames that have arrived.
    pub(crate) fn advance(&mut self, now: Millis) -> Output {
        let mut output = Output::default();
        if now > self.next_step + self.timers.interval {
            // This process was stalled. If the whole machine was stalled, the heartbeats of the peers could not arrive, so the peers get
            // more time.
            self.peers.extend_to(now + self.timers.interval);
            self.links.resume(now);
        }
        if self.peers.expire(now) {
            self.schedule_round();
        }
        if self.links.update(self.timers, now) {
            // While a link was silent, its clients may have cached another holder, so announce again. Wait a little first, in case that
            // holder still has the address and its heartbeats are about to arrive.
            self.next_reannouncement = self.next_reannouncement.min(now + self.timers.vacancy_timeout());
            self.schedule_round();
        }
        if self.holds_any() {
            output.gateway_probes.extend(self.links.take_due_gateway_probes(self.timers, now));
        }
        if now >= self.next_reannouncement {
            self.next_reannouncement = now + REANNOUNCE_INTERVAL;
            self.addresses.values_mut().for_each(|state| state.schedule_announcement(&self.peers));
            self.schedule_round();
        }
        if now >= self.next_round {
            self.round(now, &mut output);
        }
        output.heartbeats = self.heartbeats(now);
        let next_task = self.next_round.min(self.sender.next_heartbeat).min(self.sender.next_claim_list);
        self.next_step = self.peers.next_expiry().map_or(next_task, |expiry| expiry.min(next_task));
        output
    }

    const fn schedule_round(&mut self) {
        self.next_round = self.last_round + MIN_ROUND_INTERVAL;
    }

    fn send_claims_soon(&mut self) {
        self.sender.next_claim_list =
            self.sender.next_claim_list.min(self.sender.last_claim_list + self.timers.probe_timeout() / 2);
    }

    fn round(&mut self, now: Millis, output: &mut Output) {
        let is_listening = self.stage == Stage::Running && now < self.listens_until;
        let awaits_replacement = self.awaits_replacement(now);
        let health = self.health();
        let mut round = Round {
            now,
            own: self.own,
            timers: self.timers,
            peers: &self.peers,
            stage: if is_listening { Stage::Starting } else { self.stage },
            health,
            proxy: self.proxy,
            is_recovery_over: !self.is_stale && now >= self.peers_recovering_until,
            can_forward: self.can_forward,
            awaits_replacement,
            connected_since: self.peers.connected_since(self.own.node),
            links: &self.links,
            hosts: &self.hosts,
            hops: &mut self.hops,
            gateway_probes: BTreeSet::new(),
            budget: ROUND_BUDGET,
            outgoing_frames: Vec::new(),
            next: match (is_listening, awaits_replacement) {
                (true, _) => self.listens_until,
                (_, true) => now + self.timers.interval,
                _ => Millis::MAX,
            },
            wants_connectivity_check: false,
            has_yielded: false,
        };
        // This call only schedules a round for that time.
        round.is_due(self.peers_recovering_until);
        let mut claims = Vec::new();
        let mut predecessors = Vec::new();
        let mut forwarding_rules = Vec::new();
        for (&address, state) in &mut self.addresses {
            output
                .election_results
                .extend(state.advance(address, &mut round).map(|election_result| (address, election_result)));
            claims.extend(state.claim().map(|claim| (address, claim)));
            predecessors.extend(state.predecessors().map(|predecessor| (address, predecessor)));
            forwarding_rules.extend_from_slice(state.forwarding_rules());
        }
        let Round {
            stage, outgoing_frames, gateway_probes, next, wants_connectivity_check, has_yielded, ..
        } = round;
        output.outgoing_frames = outgoing_frames;
        output.gateway_probes.extend(gateway_probes);
        self.hops.forget_unused();
        self.last_round = now;
        self.next_round = next.max(now + MIN_ROUND_INTERVAL);
        if forwarding_rules != self.forwarding_rules {
            self.forwarding_rules.clone_from(&forwarding_rules);
            output.forwarding_rules = Some(forwarding_rules);
        }

        let nodes: BTreeSet<_> = self.peers.running().map(|process| process.node).collect();
        let membership = Membership {
            has_joined: stage == Stage::Running,
            peers: nodes.iter().filter(|node| **node != self.own.node).count(),
            blocked_peers: self.peers.blocked(now),
            has_link: self.links.ids().next().is_some(),
            is_reporter: stage == Stage::Running && self.peers.running().all(|other| other > self.own),
        };
        if membership.has_joined != self.membership.has_joined {
            self.send_claims_soon();
        }
        output.membership =
            (std::mem::replace(&mut self.membership, membership) != membership).then_some(membership);

        if has_yielded {
            self.sender.yielded_until = now + 3 * self.timers.idle_interval();
        }
        if wants_connectivity_check {
            output.gateway_probes = self.links.ids().collect();
            self.sender.wants_reply = true;
            self.send_claims_soon();
        }
        if claims != self.sender.claims || predecessors != self.sender.predecessors {
            self.sender.predecessors = predecessors;
            self.sender.claims = claims;
            self.sender.generation = self.sender.generation.wrapping_add(1);
            self.send_claims_soon();
        }
    }

    fn health(&self) -> Health {
        Health { has_healthy_proxy: self.proxy == ProxyState::Healthy, has_fresh_cache: !self.is_stale }
    }

    fn holds_any(&self) -> bool {
        self.sender.claims.iter().any(|(_, claim)| matches!(claim, Claim::Holds { .. }))
    }

    /// Returns the time between heartbeats, and their lifetime. Heartbeats are frequent only if this process holds an address that another
    /// process could take over.
    fn heartbeat_timing(&self) -> (Millis, Millis) {
        let is_only_node = self.nodes.as_ref().is_some_and(|nodes| nodes.len() == 1);
        if self.holds_any() && (!is_only_node || self.peers.running().next().is_some()) {
            (self.timers.interval, self.timers.timeout)
        } else {
            (self.timers.idle_interval(), self.timers.timeout.max(3 * self.timers.idle_interval()))
        }
    }

    fn heartbeat(&self, now: Millis) -> Heartbeat {
        Heartbeat {
            sender: self.own,
            stage: match self.stage {
                Stage::Running if !self.membership.has_joined => Stage::Starting,
                stage => stage,
            },
            health: self.health(),
            // Until its caches are synced, this process knows no addresses, so it cannot send forwarded packets back to a holder.
            can_forward: if self.stage == Stage::Starting { Families::default() } else { self.can_forward },
            arrivals: self.arrivals,
            lifetime: self.heartbeat_timing().1,
            wants_reply: self.sender.wants_reply,
            has_yielded: now < self.sender.yielded_until,
            generation: self.sender.generation,
            page: None,
        }
    }

    fn heartbeats(&mut self, now: Millis) -> Vec<Heartbeat> {
        if now < self.sender.next_heartbeat.min(self.sender.next_claim_list) {
            return Vec::new();
        }
        let heartbeat = self.heartbeat(now);
        self.sender.next_heartbeat = now + self.heartbeat_timing().0;
        self.sender.wants_reply = false;
        if now < self.sender.next_claim_list {
            return vec![heartbeat];
        }
        self.sender.last_claim_list = now;
        self.sender.next_claim_list = now + self.timers.idle_interval();
        let HeartbeatSender { claims, predecessors, .. } = &self.sender;
        let entries = claims.len() + predecessors.len();
        let count = entries.div_ceil(ClaimPage::CAPACITY).max(1).try_into().unwrap_or(u16::MAX);
        let mut chunks = claims.chunks(ClaimPage::CAPACITY);
        let mut predecessors = predecessors.iter().copied();
        let pages = (0..count).map(|index| {
            let claims = chunks.next().unwrap_or_default().to_vec();
            let predecessors = predecessors.by_ref().take(ClaimPage::CAPACITY - claims.len()).collect();
            ClaimPage { index, count, claims, predecessors }
        });
        pages.map(|page| Heartbeat { page: Some(page), ..heartbeat.clone() }).collect()
    }
}
