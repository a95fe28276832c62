//! Runs several elections on a simulated link with loss, partitions, pauses and restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Election, Notice, REFRESH};
use crate::plan::model::{Candidate, Heartbeat, Holder, LinkId, Mac, NodeId, ProcessId, Standing};
use crate::plan::timers::{Millis, Timers};

const LINK: LinkId = 1;
const RIVAL: Mac = Mac([2, 0, 0, 0, 0, 9]);
/// Long enough for every election, and for the announcements that follow it.
const SETTLE: Millis = 8000;

#[derive(Clone)]
enum Frame {
    Heartbeat(Heartbeat),
    Probe(usize, IpAddr),
    Signed(IpAddr, Holder),
    Rival(IpAddr),
    Gateway,
}

struct Process {
    node: u64,
    election: Election,
    inbox: Vec<(u64, Frame)>,
    paused_until: Millis,
    standings: BTreeMap<IpAddr, Standing<LinkId>>,
}

/// A link with a gateway, whose neighbour cache decides where traffic goes.
struct World {
    random: StdRng,
    now: Millis,
    processes: BTreeMap<usize, Process>,
    started: usize,
    candidates: BTreeMap<IpAddr, Vec<Candidate>>,
    /// The nodes on the other side of a partition from the gateway.
    cut: BTreeSet<u64>,
    loss: f64,
    blocks_heartbeats: bool,
    has_gateway: bool,
    rivals: BTreeSet<IpAddr>,
    cache: BTreeMap<IpAddr, u64>,
    /// How often an entry of the cache has changed.
    moves: usize,
    notices: usize,
}

impl World {
    fn new(seed: u64, nodes: u64, addresses: u32) -> Self {
        let order = |index: u32| {
            let node = move |turn| NodeId((turn + u64::from(index)) % nodes);
            (0..nodes).map(|turn| Candidate { node: node(turn), is_cordoned: false }).collect()
        };
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            now: 0,
            processes: BTreeMap::new(),
            started: 0,
            candidates: (0..addresses).map(|index| (address(index), order(index))).collect(),
            cut: BTreeSet::new(),
            loss: 0.0,
            blocks_heartbeats: false,
            has_gateway: true,
            rivals: BTreeSet::new(),
            cache: BTreeMap::new(),
            moves: 0,
            notices: 0,
        };
        (0..nodes).for_each(|node| world.start(node));
        world
    }

    fn settled(seed: u64, nodes: u64, addresses: u32) -> Self {
        let mut world = Self::new(seed, nodes, addresses);
        let phase = world.random.random_range(0..1000);
        world.run(SETTLE + phase);
        assert!(world.is_consistent());
        world.moves = 0;
        world
    }

    /// Starts a process whose caches are still empty.
    fn spawn(&mut self, node: u64) -> usize {
        let own = ProcessId { node: NodeId(node), instance: self.random.random() };
        let mut election = Election::new(own, Timers::default(), self.now);
        election.set_links(&[LINK].into(), self.now);
        self.started += 1;
        let process =
            Process { node, election, inbox: Vec::new(), paused_until: 0, standings: BTreeMap::new() };
        self.processes.insert(self.started, process);
        self.started
    }

    fn fill_caches(&mut self, id: usize) {
        let election = &mut self.processes.get_mut(&id).unwrap().election;
        for (address, candidates) in &self.candidates {
            election.set_address(*address, candidates, vec![LINK], self.now);
        }
        election.start();
    }

    fn start(&mut self, node: u64) {
        let id = self.spawn(node);
        self.fill_caches(id);
    }

    fn on(&mut self, node: u64) -> impl Iterator<Item = &mut Process> {
        self.processes.values_mut().filter(move |process| process.node == node)
    }

    fn kill(&mut self, node: u64) {
        self.processes.retain(|_, process| process.node != node);
    }

    /// Tells the oldest process of a node to stop.
    fn terminate(&mut self, node: u64) {
        let now = self.now;
        self.on(node).take(1).for_each(|process| process.election.leave(now));
    }

    fn edit_candidates(&mut self, edit: impl Fn(&mut Vec<Candidate>)) {
        self.candidates.values_mut().for_each(edit);
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            self.fill_caches(id);
        }
    }

    fn cordon(&mut self, node: u64) {
        self.edit_candidates(|all| all.iter_mut().for_each(|one| one.is_cordoned = one.node.0 == node));
    }

    fn send(&mut self, (sender, from): (usize, u64), only_to: Option<usize>, frame: &Frame) {
        for (id, process) in self.processes.iter_mut().filter(|(id, _)| **id != sender) {
            let is_blocked = self.blocks_heartbeats && matches!(frame, Frame::Heartbeat(_));
            let is_reached = self.cut.contains(&from) == self.cut.contains(&process.node) && !is_blocked;
            let arrives = process.node == from || (is_reached && !self.random.random_bool(self.loss));
            if arrives && only_to.is_none_or(|only| only == *id) {
                process.inbox.push((from, frame.clone()));
            }
        }
    }

    fn step(&mut self, id: usize) {
        let (now, process) = (self.now, self.processes.get_mut(&id).unwrap());
        let (node, election, mut questions) = (process.node, &mut process.election, Vec::new());
        for (from, frame) in std::mem::take(&mut process.inbox) {
            if from != node {
                election.hear_link(LINK, now);
            }
            match frame {
                Frame::Heartbeat(heartbeat) => election.hear_heartbeat(LINK, heartbeat, now),
                Frame::Probe(asker, address) => questions.push((asker, address)),
                Frame::Signed(address, holder) => election.hear_holder(LINK, address, holder, now),
                Frame::Rival(address) => election.hear_rival(LINK, address, RIVAL, now),
                Frame::Gateway => {}
            }
        }
        let output = election.advance(now);
        let farewell = election.farewell(now);
        let answers = questions.into_iter().filter_map(|(asker, address)| {
            Some((Some(asker), Frame::Signed(address, election.answer(LINK, address)?)))
        });
        let mut frames: Vec<_> = answers.collect();
        process.standings.extend(output.standings);
        let is_connected = !self.cut.contains(&node);
        if output.probes_gateways && self.has_gateway && is_connected {
            process.inbox.push((u64::MAX, Frame::Gateway));
        }
        self.notices += output.notices.len();
        for (_, address, notice) in output.notices {
            let Notice::Announce(holder) = notice else {
                if is_connected && self.rivals.contains(&address) {
                    process.inbox.push((u64::MAX, Frame::Rival(address)));
                }
                frames.push((None, Frame::Probe(id, address)));
                continue;
            };
            if is_connected && !self.random.random_bool(self.loss) {
                self.moves += usize::from(self.cache.insert(address, node) != Some(node));
            }
            frames.push((None, Frame::Signed(address, holder)));
        }
        if farewell.is_some() {
            self.processes.remove(&id);
        }
        frames
            .extend(output.heartbeats.into_iter().chain(farewell).map(|beat| (None, Frame::Heartbeat(beat))));
        for (only_to, frame) in frames {
            self.send((id, node), only_to, &frame);
        }
    }

    /// Runs for a time, and calls `check` whenever something has happened.
    fn run_checking(&mut self, time: Millis, mut check: impl FnMut(&Self)) {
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
            check(self);
            self.now = self.processes.values().map(due).min().unwrap_or(end).clamp(self.now + 1, end);
        }
    }

    fn run(&mut self, time: Millis) {
        self.run_checking(time, |_| {});
    }

    /// The nodes of the processes that would answer the gateway.
    fn holders(&self, address: IpAddr) -> Vec<u64> {
        let holding =
            self.processes.values().filter(|process| process.election.answer(LINK, address).is_some());
        holding.map(|process| process.node).filter(|node| !self.cut.contains(node)).collect()
    }

    /// Whether each address has one holder, to which the gateway sends its traffic.
    fn is_consistent(&self) -> bool {
        self.candidates
            .keys()
            .all(|address| self.cache.get(address).is_some_and(|node| self.holders(*address) == [*node]))
    }

    /// Runs for a time in which somebody must answer for each address at every moment.
    fn run_without_gap(&mut self, time: Millis) {
        self.run_checking(time, |world| {
            for address in world.candidates.keys() {
                assert!(!world.holders(*address).is_empty(), "nobody answers for {address} at {}", world.now);
            }
        });
    }

    fn standings(&self, address: IpAddr) -> Vec<&Standing<LinkId>> {
        self.processes.values().map(|process| &process.standings[&address]).collect()
    }
}

fn address(index: u32) -> IpAddr {
    Ipv4Addr::from_bits(0x0a00_0000 + index).into()
}

#[test]
fn after_any_faults_each_address_has_one_holder_and_the_link_falls_silent() {
    for seed in 0..60 {
        let nodes = 2 + seed % 4;
        let mut world = World::new(seed, nodes, 4);
        world.has_gateway = seed % 3 != 0;
        for _ in 0..12 {
            let (node, now) = (world.random.random_range(0..nodes), world.now);
            let pause = world.random.random_range(50..2000);
            match world.random.random_range(0..9) {
                0 => world.loss = world.random.random_range(0.0..0.6),
                1 => _ = world.cut.insert(node),
                2 => world.cut.clear(),
                3 => world.on(node).for_each(|process| process.paused_until = now + pause),
                4 => world.kill(node),
                5 => world.start(node),
                6 => world.terminate(node),
                7 => world.blocks_heartbeats ^= true,
                _ => world.cordon(node),
            }
            let time = world.random.random_range(1..1500);
            world.run(time);
        }
        (world.loss, world.blocks_heartbeats, world.cut) = (0.0, false, BTreeSet::new());
        world.run(SETTLE);
        for node in 0..nodes {
            if world.on(node).count() == 0 {
                world.start(node);
            }
        }
        world.run(SETTLE);
        assert!(world.candidates.keys().all(|address| world.holders(*address).len() == 1), "seed {seed}");
        // A holder that was cut off together with its peers cannot know that the gateway has learned another.
        world.run(if world.is_consistent() { SETTLE } else { REFRESH });
        let holders: Vec<_> = world.candidates.keys().map(|address| world.holders(*address)).collect();
        assert!(world.is_consistent(), "seed {seed}: holders {holders:?}, cache {:?}", world.cache);
        let notices = world.notices;
        world.run_without_gap(5000);
        assert!(world.notices <= notices + world.candidates.len(), "seed {seed}");
    }
}

#[test]
fn a_failed_holder_is_replaced_in_time_and_its_return_moves_nothing() {
    for (seed, nodes, addresses) in (0..24).map(|seed| (seed, 2 + seed % 3, 6)).chain([(0, 2, 1000)]) {
        let mut world = World::settled(seed, nodes, addresses);
        let held = world.cache.values().filter(|node| **node == 0).count();
        let is_power_loss = seed % 2 == 1;
        world.cut.insert(0);
        if is_power_loss {
            world.kill(0);
        }
        world.run(450);
        assert!(world.is_consistent(), "seed {seed}");
        world.run(SETTLE);
        world.cut.clear();
        if is_power_loss {
            world.start(0);
        }
        world.run(SETTLE);
        assert!(world.is_consistent(), "seed {seed}");
        assert_eq!(world.moves, held, "seed {seed}");
    }
}

#[test]
fn blocked_heartbeats_light_loss_and_a_stall_of_all_nodes_move_nothing() {
    for seed in 0..12 {
        let mut world = World::settled(seed, 2 + seed % 3, 4);
        let resume = world.now + 5000;
        match seed / 4 {
            0 => world.blocks_heartbeats = true,
            1 => world.loss = 0.02,
            _ => world.processes.values_mut().for_each(|one| one.paused_until = resume + 20 * one.node),
        }
        world.run_checking(20_000, |world| assert!(world.is_consistent(), "seed {seed}"));
        assert_eq!(world.moves, 0);
    }
}

#[test]
fn nodes_that_never_hear_a_heartbeat_still_elect_one_holder() {
    let mut world = World::new(0, 3, 4);
    world.blocks_heartbeats = true;
    world.run(SETTLE);
    assert!(world.is_consistent());
    world.kill(world.cache[&address(0)]);
    world.run(1500);
    assert!(world.is_consistent());
}

#[test]
fn planned_moves_leave_no_gap() {
    let moves: [fn(&mut World); 3] = [
        |world| world.terminate(0),
        |world| world.edit_candidates(|all| all.retain(|one| one.node.0 != 0)),
        |world| world.cordon(0),
    ];
    for (seed, begin) in (0..).zip(moves) {
        let mut world = World::settled(seed, 3, 6);
        begin(&mut world);
        world.run_without_gap(500);
        assert!(world.is_consistent() && world.cache.values().all(|node| *node != 0), "move {seed}");
        assert_eq!(world.moves, 2);
    }
}

#[test]
fn an_upgrade_moves_nothing_even_if_the_old_process_is_stopped_early() {
    for (seed, nodes) in [(0, 1), (1, 2), (2, 3)] {
        let mut world = World::settled(seed, nodes, 6);
        let new = world.spawn(0);
        world.run(200);
        world.terminate(0);
        world.run_without_gap(3000);
        // Its link comes up late, so it still has to listen.
        let election = &mut world.processes.get_mut(&new).unwrap().election;
        election.set_links(&[LINK, LINK + 1].into(), world.now);
        world.fill_caches(new);
        world.run_without_gap(1000);
        assert!(world.is_consistent() && world.on(0).count() == 1, "{nodes} nodes");
        assert_eq!(world.moves, 0);
    }
}

#[test]
fn a_cordoned_node_keeps_an_address_that_nobody_else_can_take() {
    let mut world = World::settled(0, 2, 2);
    world.edit_candidates(|all| all.iter_mut().for_each(|one| one.is_cordoned = true));
    world.run_without_gap(30_000);
    assert_eq!(world.moves, 0);
}

#[test]
fn a_stale_node_takes_only_an_address_that_would_go_unanswered() {
    let mut world = World::settled(0, 2, 1);
    world.on(1).for_each(|process| process.election.set_stale(true));
    world.edit_candidates(|all| all.retain(|one| one.node.0 != 0));
    world.run(5000);
    assert_eq!(world.holders(address(0)), [0]);
    world.terminate(0);
    world.run_without_gap(500);
    assert_eq!(world.holders(address(0)), [1]);
}

#[test]
fn another_host_blocks_a_new_address_but_not_a_working_one() {
    let mut world = World::new(0, 3, 1);
    world.rivals.insert(address(0));
    world.run_checking(SETTLE, |world| assert!(world.holders(address(0)).is_empty()));
    assert_eq!(world.standings(address(0)), [&Standing::Conflict(RIVAL); 3]);
    world.rivals.clear();
    world.run(SETTLE);
    assert!(world.is_consistent());

    world.rivals.insert(address(0));
    world.kill(world.cache[&address(0)]);
    world.run(SETTLE);
    assert!(world.is_consistent());
    assert!(
        world.standings(address(0)).contains(&&Standing::Held { interfaces: vec![LINK], rival: Some(RIVAL) })
    );
    world.rivals.clear();
    world.run_without_gap(15_000);
    assert!(world.standings(address(0)).contains(&&Standing::Held { interfaces: vec![LINK], rival: None }));
}
