//! Simulates two links, the nodes on them, and the clients' neighbour caches, which decide where the traffic of each address goes.
//!
//! The *holder* of an address is the node that announces it. A *rival* is another host that answers for the same address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use service_allocators::load_balancer::{Advertisement, Labels};

use crate::plan::candidates::{CachedNode, Eligibility, EndpointState, ServiceInputs, find_candidates};
use crate::plan::election::{AddressSetup, Election, OutgoingFrame};
use crate::plan::interfaces::{AllowedInterfaces, Interface};
use crate::plan::model::{
    Candidate, ElectionResult, Families, ForwardingRule, Heartbeat, Holder, LinkId, Mac, Neighbour, NodeId,
    ProcessId,
};
use crate::plan::rank::ProxyState;
use crate::plan::timers::{Millis, Timers};

/// `LAN` is the link of every node's default route. `SECOND_LINK` is a second link, which has no gateway.
pub(super) const LAN: LinkId = 1;
pub(super) const SECOND_LINK: LinkId = 2;
pub(super) const RIVAL: Mac = Mac([2, 0, 0, 0, 1, 0]);
/// The sender of all frames from the gateway and the clients.
const CLIENT: Mac = Mac([2, 0, 0, 0, 2, 0]);
/// Long enough for every election, and for the announcements that follow it.
pub(super) const SETTLE_TIME: Millis = 15_000;
/// How long a Linux client keeps a neighbour entry that gets no reply: 30 s as reachable, 5 s of delay, and three probes.
const ENTRY_LIFETIME: Millis = 38_000;
/// The time between the broadcast requests of a client without an entry.
const REQUEST_INTERVAL: Millis = 1000;

/// An IPv4 address in the subnet of a link.
pub(super) fn ipv4(link: LinkId, index: u32) -> IpAddr {
    Ipv4Addr::from_bits(0x0a00_0000 + (link << 16) + index).into()
}

pub(super) fn ipv6(link: LinkId, index: u32) -> IpAddr {
    Ipv6Addr::from_bits((0xfd00 << 112) + (u128::from(link) << 64) + u128::from(index)).into()
}

/// The addresses of a node on a link.
pub(super) fn neighbour(node: u64, link: LinkId) -> Neighbour {
    let number = u8::try_from(node).unwrap();
    let link = u8::try_from(link).unwrap();
    Neighbour {
        mac: Mac([2, 0, 0, 0, 0, number]),
        ipv4: Ipv4Addr::new(10, link, 255, number),
        ipv6: Ipv6Addr::new(0xfd00, 0, 0, link.into(), 1, 0, 0, number.into()),
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Node {
    pub(super) has_second_link: bool,
    /// The node's interface on the second link has carrier, but no address.
    pub(super) lacks_second_link_address: bool,
    pub(super) lacks_ipv6: bool,
    pub(super) lacks_link_local_address: bool,
    pub(super) has_dead_proxy: bool,
    /// The node cannot reach the API server, so its cache is not updated.
    pub(super) is_stale: bool,
    /// The node has not noticed yet that its cache is stale.
    pub(super) seems_fresh: bool,
    pub(super) is_cordoned: bool,
    pub(super) is_not_ready: bool,
    pub(super) is_excluded: bool,
    pub(super) weight: i32,
    /// The switch drops all frames to the node.
    pub(super) cannot_receive: bool,
    /// The switch drops all frames from the node.
    pub(super) cannot_send: bool,
    /// A partition separates the node from the clients and the gateway.
    pub(super) is_isolated: bool,
    /// The node's bridge on the first link has lost its uplink. The bridge keeps its carrier, and a guest on the bridge keeps sending
    /// frames.
    pub(super) lacks_uplink: bool,
    pub(super) lacks_carrier: bool,
    pub(super) cannot_forward: bool,
    /// The Service proxy has not reported a new local endpoint yet.
    pub(super) awaits_proxy: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Service {
    /// The link on which the Service's clients are.
    pub(super) link: LinkId,
    /// The nodes with endpoints of the Service, if it has the `Local` policy.
    pub(super) endpoints: Option<BTreeMap<NodeId, EndpointState>>,
    /// Whether a foreign host answers for the Service's address.
    pub(super) has_rival: bool,
}

#[derive(Clone)]
enum Frame {
    Heartbeat(Heartbeat),
    /// A request for an address, from the process with this ID.
    Probe(usize, IpAddr),
    /// A reply or an announcement from an announcer. The frame is *signed*, which means that it names the holder.
    Signed(IpAddr, Holder),
    /// A reply that does not come from an announcer.
    Reply(IpAddr, Mac),
    /// The gateway's reply to a probe.
    Gateway,
    /// A client's ARP or NDP request.
    Request,
}

pub(super) struct Process {
    pub(super) node: u64,
    pub(super) election: Election,
    /// The frames that have arrived. Each entry has the link, the sending node (`None` for other hosts) and the frame.
    inbox: Vec<(LinkId, Option<u64>, Frame)>,
    pub(super) paused_until: Millis,
    candidates: BTreeMap<IpAddr, Vec<Candidate>>,
    pub(super) election_results: BTreeMap<IpAddr, ElectionResult>,
    pub(super) forwarding_rules: Vec<ForwardingRule>,
    pub(super) blocked_peers: usize,
}

pub(super) struct World {
    pub(super) random: StdRng,
    pub(super) now: Millis,
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) services: BTreeMap<IpAddr, Service>,
    pub(super) processes: BTreeMap<usize, Process>,
    last_process_id: usize,
    pub(super) loss: f64,
    pub(super) broadcast_loss: f64,
    pub(super) blocks_heartbeats: bool,
    pub(super) has_gateway: bool,
    /// The switch answers broadcast probes itself, on behalf of the node that announced the address last.
    pub(super) suppresses_arp: bool,
    /// Whether the Services record which addresses have been announced.
    pub(super) records_announcements: bool,
    /// The MAC address of the rival. All Services with `has_rival` share this rival.
    pub(super) rival: Mac,
    /// The node to which the clients send the traffic of each address. Only an announcement changes it.
    pub(super) client_cache: BTreeMap<IpAddr, u64>,
    /// Whether clients broadcast requests for an address once their neighbour entry for it has failed. They still ignore the replies.
    pub(super) clients_send_requests: bool,
    /// When the node in each entry of `client_cache` last answered for the address.
    confirmed: BTreeMap<IpAddr, Millis>,
    next_requests: Millis,
    /// How often an entry of `client_cache` has changed.
    pub(super) moves: usize,
    /// How many probes and announcements the processes have sent.
    pub(super) outgoing_frames: usize,
}

impl World {
    /// Creates healthy nodes that run no announcer yet, and IPv4 addresses on the first link.
    pub(super) fn new(seed: u64, nodes: u64, addresses: u32) -> Self {
        let service = Service { link: LAN, endpoints: None, has_rival: false };
        Self {
            random: StdRng::seed_from_u64(seed),
            now: 0,
            nodes: (0..nodes).map(|node| (node, Node::default())).collect(),
            services: (0..addresses).map(|index| (ipv4(LAN, index), service.clone())).collect(),
            processes: BTreeMap::new(),
            last_process_id: 0,
            loss: 0.0,
            broadcast_loss: 0.0,
            blocks_heartbeats: false,
            has_gateway: true,
            suppresses_arp: false,
            records_announcements: true,
            rival: RIVAL,
            client_cache: BTreeMap::new(),
            clients_send_requests: false,
            confirmed: BTreeMap::new(),
            next_requests: 0,
            moves: 0,
            outgoing_frames: 0,
        }
    }

    pub(super) fn settled(seed: u64, nodes: u64, addresses: u32) -> Self {
        let mut world = Self::new(seed, nodes, addresses);
        world.settle();
        assert!(world.clients_reach_all_addresses());
        world
    }

    /// Starts the missing processes, and runs until the elections have finished.
    pub(super) fn settle(&mut self) {
        self.start_all();
        let phase = self.random.random_range(0..1000);
        self.run(SETTLE_TIME + phase);
        self.moves = 0;
    }

    pub(super) fn start_all(&mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            if self.processes_on(node).count() == 0 {
                self.start(node);
            }
        }
    }

    /// Starts a process whose caches are still empty.
    pub(super) fn spawn(&mut self, node: u64) -> usize {
        let own = ProcessId { node: NodeId(node), instance: self.random.random() };
        let mut election = Election::new(own, Timers::default(), self.now);
        election.set_links(&[(LAN, true)].into(), self.now);
        self.last_process_id += 1;
        let process = Process {
            node,
            election,
            inbox: Vec::new(),
            paused_until: 0,
            candidates: BTreeMap::new(),
            election_results: BTreeMap::new(),
            forwarding_rules: Vec::new(),
            blocked_peers: 0,
        };
        self.processes.insert(self.last_process_id, process);
        self.last_process_id
    }

    pub(super) fn start(&mut self, node: u64) {
        let id = self.spawn(node);
        self.update(id);
    }

    pub(super) fn processes_on(&mut self, node: u64) -> impl Iterator<Item = &mut Process> {
        self.processes.values_mut().filter(move |process| process.node == node)
    }

    pub(super) fn kill(&mut self, node: u64) {
        self.processes.retain(|_, process| process.node != node);
    }

    /// Starts the graceful shutdown of a node's oldest process.
    pub(super) fn terminate(&mut self, node: u64) {
        let now = self.now;
        self.processes_on(node).take(1).for_each(|process| process.election.leave(now));
    }

    pub(super) fn edit_node(&mut self, node: u64, edit: impl FnOnce(&mut Node)) {
        edit(self.nodes.get_mut(&node).unwrap());
        self.update_all();
    }

    pub(super) fn edit_nodes(&mut self, edit: impl FnMut(&mut Node)) {
        self.nodes.values_mut().for_each(edit);
        self.update_all();
    }

    /// Gives a Service the `Local` policy and these endpoints.
    pub(super) fn set_endpoints(&mut self, address: IpAddr, endpoints: &[(u64, EndpointState)]) {
        let endpoints = endpoints.iter().map(|(node, endpoint)| (NodeId(*node), *endpoint));
        self.services.get_mut(&address).unwrap().endpoints = Some(endpoints.collect());
        self.update_all();
    }

    pub(super) fn update_all(&mut self) {
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            self.update(id);
        }
    }

    pub(super) fn candidates(&self, address: IpAddr) -> Vec<Candidate> {
        let cached_nodes = self.nodes.iter().map(|(number, node)| CachedNode {
            id: NodeId(*number),
            labels: Labels::new(),
            addresses: Vec::new(),
            is_excluded: node.is_excluded,
            is_cordoned: node.is_cordoned,
            is_ready: !node.is_not_ready,
        });
        let cached_nodes: Vec<_> = cached_nodes.collect();
        let service = ServiceInputs {
            labels: &Labels::new(),
            served_ports: BTreeMap::new(),
            local_endpoints: self.services[&address].endpoints.clone(),
        };
        let seed = xxhash_rust::xxh3::xxh3_64(address.to_string().as_bytes());
        let found =
            find_candidates(&[service], &[Advertisement::default()], cached_nodes.iter(), (NodeId(0), seed));
        let mut candidates = found.unwrap_or_default().candidates;
        for candidate in &mut candidates {
            candidate.placement.weight = self.nodes[&candidate.node.0].weight;
        }
        candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.placement));
        candidates
    }

    fn interfaces(&self, number: u64) -> Vec<Interface> {
        let node = &self.nodes[&number];
        let interface = |link| {
            let own = neighbour(number, link);
            let mut subnets =
                vec![IpNet::new(own.ipv4.into(), 16).unwrap(), IpNet::new(own.ipv6.into(), 64).unwrap()];
            subnets.retain(|subnet| subnet.addr().is_ipv4() || !node.lacks_ipv6);
            subnets.retain(|_| link == LAN || !node.lacks_second_link_address);
            Interface {
                index: link,
                name: format!("eth{link}"),
                mac: own.mac,
                has_carrier: true,
                routed_subnets: subnets.clone(),
                subnets,
                duplicates: Vec::new(),
                gateways: if link == LAN { vec![ipv4(LAN, 0xfffe)] } else { Vec::new() },
                has_other_ipv4_route: false,
                has_rp_filter: false,
            }
        };
        [LAN, SECOND_LINK]
            .into_iter()
            .filter(|link| !node.lacks_carrier && (*link == LAN || node.has_second_link))
            .map(interface)
            .collect()
    }

    /// Passes the state of the cluster and of the process's node to a process.
    pub(super) fn update(&mut self, id: usize) {
        let number = self.processes[&id].node;
        let node = &self.nodes[&number];
        let interfaces = self.interfaces(number);
        let current = self.services.keys().map(|address| (*address, self.candidates(*address))).collect();
        let process = self.processes.get_mut(&id).unwrap();
        if !node.is_stale || process.candidates.is_empty() {
            process.candidates = current;
        }
        let election = &mut process.election;
        election.set_links(
            &interfaces.iter().map(|process| (process.index, process.index == LAN)).collect(),
            self.now,
        );
        election.set_stale(node.is_stale && !node.seems_fresh, self.now);
        election.set_proxy(if node.has_dead_proxy { ProxyState::Failed } else { ProxyState::Healthy });
        election.set_can_forward(Families { ipv4: !node.cannot_forward, ipv6: !node.cannot_forward });
        for (address, candidates) in &process.candidates {
            let chosen = AllowedInterfaces { automatic: true, ..AllowedInterfaces::default() }
                .choose(*address, &interfaces);
            let eligibility = Eligibility {
                candidates: candidates.clone(),
                was_announced: self.records_announcements && self.client_cache.contains_key(address),
                local_endpoints: self.services[address].endpoints.clone(),
                unready_nodes: self
                    .nodes
                    .iter()
                    .filter(|(_, node)| node.is_not_ready)
                    .map(|(number, _)| NodeId(*number))
                    .collect(),
                ..Eligibility::default()
            };
            let setup = AddressSetup {
                eligibility,
                links: chosen.iter().map(|(link, _)| *link).collect(),
                attachment: chosen.iter().map(|(_, attachment)| *attachment).max().unwrap_or_default(),
                has_unusable_link: address.is_ipv6() && node.lacks_link_local_address,
                awaits_proxy: node.awaits_proxy,
                ..AddressSetup::default()
            };
            election.set_address(*address, setup, self.now);
        }
        election.start();
    }

    /// Delivers a frame from one process to all other processes on a link, or only to the processes in `addressed` if that is given.
    /// `from` is the ID of the sending process and the number of its node.
    fn send(&mut self, from: (usize, u64), link: LinkId, addressed: Option<&BTreeSet<usize>>, frame: &Frame) {
        let sender = &self.nodes[&from.1];
        let loss = if addressed.is_some() { self.loss } else { self.loss.max(self.broadcast_loss) };
        let is_blocked =
            sender.cannot_send || (self.blocks_heartbeats && matches!(frame, Frame::Heartbeat(_)));
        for (id, process) in self.processes.iter_mut().filter(|(id, _)| **id != from.0) {
            let node = &self.nodes[&process.node];
            let is_on_link =
                if link == LAN { !sender.lacks_uplink && !node.lacks_uplink } else { node.has_second_link };
            let is_reached = is_on_link && sender.is_isolated == node.is_isolated && !node.cannot_receive;
            let arrives =
                process.node == from.1 || (is_reached && !is_blocked && !self.random.random_bool(loss));
            if arrives && addressed.is_none_or(|addressed| addressed.contains(id)) {
                process.inbox.push((link, Some(from.1), frame.clone()));
            }
        }
    }

    fn processes_at(&self, link: LinkId, mac: Mac) -> BTreeSet<usize> {
        let addressed = self.processes.iter().filter(|(_, process)| neighbour(process.node, link).mac == mac);
        addressed.map(|(id, _)| *id).collect()
    }

    fn step(&mut self, id: usize) {
        let now = self.now;
        let process = self.processes.get_mut(&id).unwrap();
        let number = process.node;
        let node = self.nodes[&number].clone();
        let election = &mut process.election;
        if node.lacks_uplink {
            election.record_frame_from_host(LAN, CLIENT, now);
        }
        let mut queries = Vec::new();
        for (link, from, frame) in std::mem::take(&mut process.inbox) {
            if from != Some(number) {
                let source = match frame {
                    Frame::Reply(_, mac) => mac,
                    _ => from.map_or(CLIENT, |node| neighbour(node, link).mac),
                };
                election.record_frame_from_host(link, source, now);
            }
            let sender = neighbour(from.unwrap_or_default(), link);
            match frame {
                Frame::Heartbeat(heartbeat) => election.record_heartbeat(link, sender, heartbeat, now),
                Frame::Probe(requester, address) => queries.push((link, requester, address)),
                Frame::Signed(address, holder) => {
                    election.record_answer(link, address, sender.mac, Some(holder), now);
                }
                Frame::Reply(address, mac) => election.record_answer(link, address, mac, None, now),
                Frame::Gateway => election.record_gateway_reply(link),
                Frame::Request => {}
            }
        }
        let output = election.advance(now);
        let final_heartbeat = election.final_heartbeat(now);
        let answers = queries.into_iter().filter_map(|(link, requester, address)| {
            Some((
                link,
                Some(BTreeSet::from([requester])),
                Frame::Signed(address, election.answer(link, address)?),
            ))
        });
        let mut frames: Vec<_> = answers.collect();
        if let Some(forwarding_rules) = output.forwarding_rules {
            election.set_installed(&forwarding_rules);
            process.forwarding_rules = forwarding_rules;
            // A real process wakes up when its rules have been installed. This dummy frame has the same effect.
            process.inbox.push((LAN, Some(number), Frame::Request));
        }
        process.election_results.extend(output.election_results);
        process.blocked_peers = output.membership.map_or(process.blocked_peers, |new| new.blocked_peers);
        let reaches_hosts = !node.is_isolated && !node.cannot_send && !node.lacks_uplink;
        let gets_replies = reaches_hosts && !node.cannot_receive;
        let mut replies = Vec::new();
        if output.gateway_probes.contains(&LAN) && self.has_gateway && gets_replies {
            replies.push((LAN, None, Frame::Gateway));
        }
        for (link, address, outgoing) in output.outgoing_frames {
            if let OutgoingFrame::Resolve(mac) = outgoing {
                if gets_replies && self.is_connected(mac.0[5].into()) {
                    replies.push((link, None, Frame::Reply(address, mac)));
                }
                continue;
            }
            // The unicast copies of an announcement count once, as a broadcast does.
            let is_copy = matches!(outgoing, OutgoingFrame::Announce(_, Some(host)) if host != CLIENT);
            self.outgoing_frames += usize::from(!is_copy);
            let service = &self.services[&address];
            match outgoing {
                OutgoingFrame::Probe(None) => {
                    if gets_replies && service.has_rival && link == service.link {
                        replies.push((link, None, Frame::Reply(address, self.rival)));
                    }
                    let cached = self.client_cache.get(&address).filter(|cached| **cached != number);
                    if let Some(cached) = cached.filter(|_| self.suppresses_arp) {
                        replies.push((link, None, Frame::Reply(address, neighbour(*cached, link).mac)));
                    }
                    frames.push((link, None, Frame::Probe(id, address)));
                }
                OutgoingFrame::Probe(Some(mac)) => {
                    if gets_replies && service.has_rival && link == service.link && mac == self.rival {
                        replies.push((link, None, Frame::Reply(address, mac)));
                    }
                    frames.push((link, Some(self.processes_at(link, mac)), Frame::Probe(id, address)));
                }
                OutgoingFrame::Resolve(_) => {}
                OutgoingFrame::Announce(holder, host) => {
                    let is_lost = self.random.random_bool(self.loss.max(self.broadcast_loss));
                    if reaches_hosts && link == service.link && !is_copy && !is_lost {
                        self.moves += usize::from(self.client_cache.insert(address, number) != Some(number));
                    }
                    frames.push((
                        link,
                        host.map(|mac| self.processes_at(link, mac)),
                        Frame::Signed(address, holder),
                    ));
                }
            }
        }
        self.processes.get_mut(&id).unwrap().inbox.extend(replies);
        if final_heartbeat.is_some() {
            self.processes.remove(&id);
        }
        for heartbeat in output.heartbeats.into_iter().chain(final_heartbeat) {
            if node.has_second_link {
                frames.push((SECOND_LINK, None, Frame::Heartbeat(heartbeat.clone())));
            }
            frames.push((LAN, None, Frame::Heartbeat(heartbeat)));
        }
        for (link, addressed, frame) in frames {
            self.send((id, number), link, addressed.as_ref(), &frame);
        }
    }

    /// Broadcasts the requests of the clients whose entry is missing or has failed.
    fn send_requests(&mut self) {
        for (address, service) in self.services.iter().filter(|(_, service)| !service.has_rival) {
            if self.client_cache.get(address).is_some_and(|node| self.holders(*address).contains(node)) {
                self.confirmed.insert(*address, self.now);
            }
            if self.confirmed.get(address).is_some_and(|at| self.now < at + ENTRY_LIFETIME) {
                continue;
            }
            for process in self.processes.values_mut() {
                let node = &self.nodes[&process.node];
                let is_on_link = if service.link == LAN { !node.lacks_uplink } else { node.has_second_link };
                if is_on_link && !node.is_isolated && !node.cannot_receive {
                    process.inbox.push((service.link, None, Frame::Request));
                }
            }
        }
    }

    /// Runs for a time, and calls `check` whenever something has happened.
    pub(super) fn run_checking(&mut self, time: Millis, mut check: impl FnMut(&Self)) {
        let end = self.now + time;
        let due = |process: &Process| {
            if process.inbox.is_empty() { process.election.next_step() } else { 0 }.max(process.paused_until)
        };
        let mut is_first = true;
        while self.now < end {
            for id in self.processes.keys().copied().collect::<Vec<_>>() {
                let process = &self.processes[&id];
                if due(process) <= self.now || (is_first && process.paused_until <= self.now) {
                    self.step(id);
                }
            }
            is_first = false;
            if self.clients_send_requests && self.now >= self.next_requests {
                self.next_requests = self.now + REQUEST_INTERVAL;
                self.send_requests();
            }
            check(self);
            self.now = self.processes.values().map(due).min().unwrap_or(end).clamp(self.now + 1, end);
        }
    }

    pub(super) fn run(&mut self, time: Millis) {
        self.run_checking(time, |_| {});
    }

    /// Runs for a time, and asserts that at every moment some node answers for each address.
    pub(super) fn run_without_gap(&mut self, time: Millis) {
        self.run_checking(time, |world| {
            for address in world.services.keys() {
                assert!(
                    !world.holders(*address).is_empty(),
                    "no node answers for {address} at {}",
                    world.now
                );
            }
        });
    }

    /// The nodes of the processes that would answer a client.
    pub(super) fn holders(&self, address: IpAddr) -> Vec<u64> {
        let link = self.services[&address].link;
        let holding =
            self.processes.values().filter(|process| process.election.answer(link, address).is_some());
        holding.map(|process| process.node).filter(|node| self.is_connected(*node)).collect()
    }

    pub(super) fn is_connected(&self, node: u64) -> bool {
        let node = &self.nodes[&node];
        !node.is_isolated && !node.cannot_receive && !node.cannot_send && !node.lacks_uplink
    }

    /// Whether an address has one holder, to which the clients send its traffic.
    pub(super) fn is_reached(&self, address: IpAddr) -> bool {
        self.client_cache.get(&address).is_some_and(|node| self.holders(address) == [*node])
    }

    pub(super) fn clients_reach_all_addresses(&self) -> bool {
        self.services.keys().all(|address| self.is_reached(*address))
    }

    pub(super) fn election_results(&self, address: IpAddr) -> Vec<&ElectionResult> {
        self.processes.values().map(|process| &process.election_results[&address]).collect()
    }
}
