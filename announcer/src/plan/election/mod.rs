//! Elects one holder for each address, by heartbeats on the links where the addresses are announced.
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
mod simulation;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use address::Address;
pub(crate) use address::Setup;
use delivery::Delivery;
use heard::HeardHosts;
use hops::Hops;
use links::Links;
use peers::Peers;
pub(crate) use round::OutgoingFrame;
use round::Round;

use super::model::{
    Claim, ElectionResult, Families, Forward, Heartbeat, Holder, LinkId, Mac, Membership, Neighbour, NodeId,
    Page, Predecessor, ProcessId, Stage,
};
use super::rank::{Health, ProxyState};
use super::timers::{Millis, Timers};

/// The shortest time between two rounds (passes over all addresses), and how many addresses may send frames in one round. Larger bursts
/// overflow socket buffers.
const MIN_ROUND_INTERVAL: Millis = 4;
const ROUND_BUDGET: usize = 100;
/// The time between announcements of an address that does not move. These announcements repair faults that no announcer has noticed.
const REANNOUNCE_INTERVAL: Millis = 60_000;
/// How much later than this node another node may recover from an outage of the API server, because of that node's retry backoff.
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
    pub(crate) forwards: Option<Vec<Forward>>,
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
    /// Until this time, this node does not replace a holder merely because its own cache is fresh and the holder's cache is stale.
    recovers_until: Millis,
    proxy: ProxyState,
    can_forward: Families,
    forwards: Vec<Forward>,
    arrivals: Families,
    /// The delivery state of IPv4 and of IPv6.
    delivery: [Delivery; 2],
    /// The cluster's Nodes, once they are known.
    nodes: Option<BTreeSet<NodeId>>,
    peers: Peers,
    addresses: BTreeMap<IpAddr, Address>,
    links: Links,
    hosts: HeardHosts,
    hops: Hops,
    membership: Membership,
    /// Until this time, this process only listens.
    listens_until: Millis,
    leaves_at: Option<Millis>,
    next_refresh: Millis,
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
            recovers_until: now,
            proxy: ProxyState::Healthy,
            can_forward: Families::default(),
            forwards: Vec::new(),
            arrivals: Families::default(),
            delivery: Default::default(),
            nodes: None,
            peers: Peers::default(),
            addresses: BTreeMap::new(),
            links: Links::default(),
            hosts: HeardHosts::default(),
            hops: Hops::default(),
            membership: Membership::default(),
            listens_until: now + timers.timeout,
            leaves_at: None,
            next_refresh: now + REANNOUNCE_INTERVAL,
            last_round: now,
            next_round: now,
            next_step: now,
            sender: HeartbeatSender::default(),
        }
    }

    /// Sets the links with carrier on which heartbeats are exchanged, each with whether it has a gateway.
    pub(crate) fn set_links(&mut self, links: &BTreeMap<LinkId, bool>, now: Millis) {
        if self.links.set(links, now) {
            self.listens_until = now + self.timers.timeout;
            self.sender.wants_reply = true;
            self.send_claims_soon();
        }
        self.schedule_round();
    }

    pub(crate) fn set_address(&mut self, address: IpAddr, setup: Setup, now: Millis) {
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

    /// Records that the kernel has these rules, so that the moves that wait for them can proceed.
    pub(crate) fn set_installed(&mut self, rules: &[Forward]) {
        self.addresses.values_mut().for_each(|state| state.installed_mut().clear());
        for rule in rules {
            self.addresses.entry(rule.address).and_modify(|state| state.installed_mut().push(rule.clone()));
        }
        self.schedule_round();
    }

    /// Records a reading of the packet counters, and returns the families in which the network drops forwarded packets.
    pub(crate) fn count_traffic(&mut self, sent: Families, arrivals: Families, now: Millis) -> Families {
        self.arrivals = arrivals;
        self.hear_arrivals(arrivals);
        let [ipv4, ipv6] = [(false, sent.ipv4), (true, sent.ipv6)].map(|(is_ipv6, has_sent)| {
            let rules = self.forwards.iter().filter(|rule| rule.address.is_ipv6() == is_ipv6);
            let heard = rules.filter_map(|rule| {
                let (target, _) = rule.previous.first()?;
                let contact = self.peers.contact(*target, rule.link)?;
                Some(contact.forwards_at(rule.address, now).then_some(contact.heard))
            });
            self.delivery[usize::from(is_ipv6)].is_lost(has_sent, heard.min().flatten(), now)
        });
        Families { ipv4, ipv6 }
    }

    fn hear_arrivals(&mut self, arrivals: Families) {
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
        for state in self.addresses.values_mut().filter(|state| state.is_on(link)) {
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
            self.recovers_until = now + PEER_RECOVERY_TIME;
        }
        self.is_stale = is_stale;
        self.schedule_round();
    }

    /// Begins to hand all addresses over.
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

    fn awaits_replacement(&self, now: Millis) -> bool {
        self.leaves_at.is_some_and(|end| now + self.timers.vacancy_timeout() < end)
            && self.peers.processes_on(self.own.node, Stage::Starting).next().is_some()
    }

    /// Returns this process as the holder, if it answers for the address on this link.
    pub(crate) fn answer(&self, link: LinkId, address: IpAddr) -> Option<Holder> {
        let state = self.addresses.get(&address).filter(|state| state.is_on(link))?;
        Some(Holder { term: state.term()?, process: self.own })
    }

    /// Records that a frame from another host has arrived.
    pub(crate) fn hear_link(&mut self, link: LinkId, host: Mac, now: Millis) {
        self.links.hear(link, now);
        self.hosts.hear(link, host, now);
    }

    /// Records that a link's gateway has answered a probe.
    pub(crate) fn hear_gateway(&mut self, link: LinkId) {
        self.links.hear_gateway(link);
    }

    pub(crate) fn hear_heartbeat(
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
            self.links.hear_node_or_gateway(link);
        }
        if heartbeat.wants_reply {
            self.send_claims_soon();
        }
        if heartbeat.sender.node != self.own.node && self.peers.connected_since(self.own.node).is_none() {
            // While this node was isolated, its neighbours may have cached another holder. Before this node announces again, it requests
            // the peers' claims to learn whether that holder still has the address.
            self.sender.wants_reply = true;
            self.send_claims_soon();
            self.next_refresh = self.next_refresh.min(now + self.timers.vacancy_timeout());
        }
        self.hear_arrivals(heartbeat.arrivals);
        let change = self.peers.hear(link, from, heartbeat, now);
        if change.has_yielded {
            self.announce_again(link, now);
        } else if change.is_change {
            self.schedule_round();
        }
    }

    /// Records that a host has answered for an address. `signer` is present if the frame has the signature of an announcer of this cluster.
    pub(crate) fn hear_answer(
        &mut self,
        link: LinkId,
        address: IpAddr,
        mac: Mac,
        signer: Option<Holder>,
        now: Millis,
    ) {
        if self.hops.hear(link, address, now) {
            self.schedule_round();
        }
        let holder = signer.filter(|holder| self.is_node(holder.process.node));
        let Some(state) = self.addresses.get_mut(&address).filter(|state| state.is_on(link)) else { return };
        match holder {
            Some(holder) if holder.process == self.own => return,
            Some(holder) => {
                state.hear_holder(holder, self.own, self.timers, now);
                self.peers.hear_answer(holder.process.node, now);
            }
            None => {
                // The announcer of a deleted Node still yields to a higher term.
                state.remember_term(signer.map_or(0, |signer| signer.term));
                state.hear_rival(self.peers.host(mac), now);
            }
        }
        self.schedule_round();
    }

    /// Records that a host is checking whether it may use an address, by an ARP probe or duplicate address detection.
    pub(crate) fn hear_conflict_check(&mut self, link: LinkId, address: IpAddr, mac: Mac, now: Millis) {
        let host = self.peers.host(mac);
        // The probes of announcers before release 0.4 look like such a check. Those announcers never report that they forward.
        let may_be_old_announcer = host.node.is_some_and(|node| {
            self.peers.processes_on(node, Stage::Running).next().is_some()
                && self.peers.contact(node, link).is_some_and(|contact| !contact.forwards_at(address, now))
        });
        if !may_be_old_announcer
            && let Some(state) = self.addresses.get_mut(&address).filter(|state| state.is_on(link))
        {
            state.hear_conflict_check(host, now);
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
            // While a link was silent, its clients may have cached another holder, so announce again. The delay lets this process hear that
            // holder first, if that holder still has the address.
            self.next_refresh = self.next_refresh.min(now + self.timers.vacancy_timeout());
            self.schedule_round();
        }
        if self.holds_any() {
            output.gateway_probes.extend(self.links.take_due_gateway_probes(self.timers, now));
        }
        if now >= self.next_refresh {
            self.next_refresh = now + REANNOUNCE_INTERVAL;
            self.addresses.values_mut().for_each(|state| state.refresh(&self.peers));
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
            trusts_cache: !self.is_stale && now >= self.recovers_until,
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
        round.is_due(self.recovers_until);
        let mut claims = Vec::new();
        let mut predecessors = Vec::new();
        let mut forwards = Vec::new();
        for (&address, state) in &mut self.addresses {
            output
                .election_results
                .extend(state.advance(address, &mut round).map(|election_result| (address, election_result)));
            claims.extend(state.claim().map(|claim| (address, claim)));
            predecessors.extend(state.predecessors().map(|one| (address, one)));
            forwards.extend_from_slice(state.forwards());
        }
        let Round {
            stage, outgoing_frames, gateway_probes, next, wants_connectivity_check, has_yielded, ..
        } = round;
        output.outgoing_frames = outgoing_frames;
        output.gateway_probes.extend(gateway_probes);
        self.hops.forget_unused();
        self.last_round = now;
        self.next_round = next.max(now + MIN_ROUND_INTERVAL);
        if forwards != self.forwards {
            self.forwards.clone_from(&forwards);
            output.forwards = Some(forwards);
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
        Health { has_proxy: self.proxy == ProxyState::Healthy, is_fresh: !self.is_stale }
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
            health: Some(self.health()),
            // Until its caches are synced, this process knows no address whose packets it could return.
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
        let count = entries.div_ceil(Page::CAPACITY).max(1).try_into().unwrap_or(u16::MAX);
        let mut chunks = claims.chunks(Page::CAPACITY);
        let mut predecessors = predecessors.iter().copied();
        let pages = (0..count).map(|index| {
            let claims = chunks.next().unwrap_or_default().to_vec();
            let predecessors = predecessors.by_ref().take(Page::CAPACITY - claims.len()).collect();
            Page { index, count, claims, predecessors }
        });
        pages.map(|page| Heartbeat { page: Some(page), ..heartbeat.clone() }).collect()
    }
}
