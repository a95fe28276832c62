//! Scripts, which are sequences of events such as rollouts and crashes, and a model of the cluster state that the events produce.
//!
//! A node holds a load balancer address while the node's announcer answers ARP and NDP requests for that address.

use std::collections::BTreeSet;

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// The number in a node's name.
pub(super) type Node = u8;

pub(super) const NODES: [Node; 3] = [1, 2, 3];
const EVENTS_PER_SCRIPT: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    Local,
    Cluster,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum ServiceProxy {
    Ours,
    /// kube-proxy, with this value of `--proxy-mode`.
    KubeProxy(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timers {
    /// The announcer's default timers. With them, a stall causes a failover, and load on the test machine can also cause a failover.
    Default,
    /// The slower timers that the other tests use. With them, only a script's event moves an address.
    Slow,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Event {
    /// New pods of the `Local` Service start, and the old pods drain. If `has_gap` is set, the old pods stop serving two seconds before the
    /// new pods start.
    Rollout {
        to: Vec<Node>,
        has_gap: bool,
    },
    /// The draining pods exit. This is the optional second half of a rollout.
    EndOfDrain,
    Cordon(Node),
    Uncordon(Node),
    /// The announcer pauses for half a second.
    Stall(Node),
    /// The announcer is killed, and starts again a second later.
    Crash(Node),
    /// Each announcer is replaced in the way that the DaemonSet replaces it: the new process starts before the old process stops.
    Upgrade,
    /// The node loses power and stays off. If it had the last ready pod, a new pod starts on another node.
    PowerLoss(Node),
    /// All switch ports lose their carrier for five seconds. With spanning tree, the ports then block traffic for another four seconds.
    SwitchRestart {
        has_spanning_tree: bool,
    },
    ConntrackFlush(Node),
    /// Five seconds pass, so that timers from the previous event can expire.
    Wait,
}

/// A sequence of events, and the cluster that it runs on. At the start, node 1 holds every address.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) name: String,
    pub(super) proxy: ServiceProxy,
    pub(super) timers: Timers,
    /// The nodes on which the initial pods of the `Local` Service run.
    pub(super) pods: Vec<Node>,
    pub(super) events: Vec<Event>,
}

impl Script {
    /// Sequences in which release 0.3.0 reset connections or made them hang.
    pub(super) fn regressions() -> Vec<Self> {
        vec![
            Self {
                name: "switch restart".to_owned(),
                proxy: ServiceProxy::Ours,
                timers: Timers::Slow,
                pods: NODES.to_vec(),
                events: vec![
                    Event::SwitchRestart { has_spanning_tree: true },
                    Event::Cordon(1),
                    Event::Upgrade,
                ],
            },
            Self {
                name: "stall".to_owned(),
                proxy: ServiceProxy::KubeProxy("nftables"),
                timers: Timers::Default,
                pods: vec![1],
                events: vec![
                    Event::Stall(1),
                    Event::Rollout { to: vec![2], has_gap: true },
                    Event::ConntrackFlush(2),
                ],
            },
            Self {
                name: "finished rollout".to_owned(),
                proxy: ServiceProxy::Ours,
                timers: Timers::Slow,
                pods: vec![1],
                events: vec![
                    Event::Cordon(3),
                    Event::Rollout { to: vec![2, 3], has_gap: false },
                    Event::EndOfDrain,
                    Event::ConntrackFlush(2),
                    Event::Uncordon(3),
                    Event::Cordon(2),
                    Event::PowerLoss(3),
                ],
            },
        ]
    }

    /// Ordinary rollouts, in which release 0.9.0 made packets loop.
    pub(super) fn rollouts() -> Self {
        let (name, events) = ("rollouts".to_owned(), rollouts_around_the_nodes());
        Self { name, proxy: ServiceProxy::Ours, timers: Timers::Slow, pods: vec![1], events }
    }

    pub(super) fn generate(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let proxy = match seed % 4 {
            1 => ServiceProxy::KubeProxy("nftables"),
            3 => ServiceProxy::KubeProxy("iptables"),
            _ => ServiceProxy::Ours,
        };
        let pods: Vec<_> = NODES.into_iter().filter(|node| *node == 1 || rng.random_bool(0.4)).collect();
        let mut state = State::new(&pods);
        let mut events = if seed.is_multiple_of(3) { rollouts_around_the_nodes() } else { Vec::new() };
        for event in &events {
            state.apply(event);
        }
        for _ in 0..EVENTS_PER_SCRIPT {
            let event = state.choose_event(&mut rng);
            let ends_drain = matches!(event, Event::Rollout { .. }) && rng.random();
            for event in [event].into_iter().chain(ends_drain.then_some(Event::EndOfDrain)) {
                state.apply(&event);
                events.push(event);
            }
        }
        events.push(Event::Wait);
        let has_stall = events.iter().any(|event| matches!(event, Event::Stall(_)));
        let timers = if has_stall || rng.random() { Timers::Default } else { Timers::Slow };
        Self { name: format!("seed {seed}"), proxy, timers, pods, events }
    }
}

/// Moves the only pod of the `Local` Service twice around the nodes.
fn rollouts_around_the_nodes() -> Vec<Event> {
    let rollout = |node| [Event::Rollout { to: vec![node], has_gap: false }, Event::EndOfDrain];
    [2, 3, 1, 2, 3, 1].into_iter().flat_map(rollout).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Ready,
    Draining { is_serving: bool },
    Gone,
}

/// A pod of the `Local` Service.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pod {
    pub(super) node: Node,
    pub(super) phase: Phase,
}

impl Pod {
    pub(super) fn is_serving(self) -> bool {
        matches!(self.phase, Phase::Ready | Phase::Draining { is_serving: true })
    }
}

#[derive(Debug)]
pub(super) struct State {
    /// The nodes that have power.
    pub(super) nodes: Vec<Node>,
    cordoned: BTreeSet<Node>,
    /// Pods are never removed from this list, so an index identifies a pod.
    pub(super) pods: Vec<Pod>,
}

impl State {
    pub(super) fn new(pods: &[Node]) -> Self {
        let mut state = Self { nodes: NODES.to_vec(), cordoned: BTreeSet::new(), pods: Vec::new() };
        state.add_pods(pods);
        state
    }

    pub(super) fn apply(&mut self, event: &Event) {
        match event {
            Event::Rollout { to, has_gap } => {
                self.set_phase(Phase::Draining { is_serving: !has_gap }, |pod| pod.phase == Phase::Ready);
                self.add_pods(to);
            }
            Event::EndOfDrain => self.set_phase(Phase::Gone, |pod| pod.phase != Phase::Ready),
            Event::Cordon(node) => _ = self.cordoned.insert(*node),
            Event::Uncordon(node) => _ = self.cordoned.remove(node),
            Event::PowerLoss(node) => {
                self.nodes.retain(|other| other != node);
                self.set_phase(Phase::Gone, |pod| pod.node == *node);
                if self.pods.iter().all(|pod| pod.phase != Phase::Ready) {
                    self.add_pods(&self.best_holders(Policy::Cluster)[..1]);
                }
            }
            _ => {}
        }
    }

    /// Returns the nodes that are the best candidates to hold the address of a Service with this traffic policy.
    pub(super) fn best_holders(&self, policy: Policy) -> Vec<Node> {
        let rank = |node: &Node| {
            let has_pod = self.pods.iter().any(|pod| pod.node == *node && pod.phase == Phase::Ready);
            (policy == Policy::Cluster || has_pod, !self.cordoned.contains(node))
        };
        let best = self.nodes.iter().map(rank).max();
        self.nodes.iter().copied().filter(|node| Some(rank(node)) == best).collect()
    }

    fn add_pods(&mut self, nodes: &[Node]) {
        self.pods.extend(nodes.iter().map(|&node| Pod { node, phase: Phase::Ready }));
    }

    fn set_phase(&mut self, phase: Phase, is_affected: impl Fn(&Pod) -> bool) {
        for pod in self.pods.iter_mut().filter(|pod| is_affected(pod)) {
            pod.phase = phase;
        }
    }

    /// Chooses a random event. It prefers the node that probably holds the addresses, because an event on a node without connections tests
    /// little.
    fn choose_event(&self, rng: &mut StdRng) -> Event {
        let any_node = *self.nodes.choose(rng).unwrap();
        let node = if rng.random() { self.best_holders(Policy::Local)[0] } else { any_node };
        let to: Vec<_> =
            self.nodes.iter().copied().filter(|node| *node == any_node || rng.random_bool(0.2)).collect();
        let mut events = vec![
            Event::Rollout { to: to.clone(), has_gap: false },
            Event::Rollout { to, has_gap: true },
            Event::Stall(node),
            Event::Crash(node),
            Event::Upgrade,
            Event::SwitchRestart { has_spanning_tree: rng.random() },
            Event::ConntrackFlush(node),
        ];
        events.extend((!self.cordoned.contains(&node)).then_some(Event::Cordon(node)));
        events.extend(self.cordoned.iter().copied().map(Event::Uncordon));
        events.extend((self.nodes.len() > 1).then_some(Event::PowerLoss(node)));
        events.choose(rng).unwrap().clone()
    }
}
