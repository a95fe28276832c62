//! Generates the states that one Service and its pods pass through. This module does no I/O.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::rules::Endpoint;

/// Each pod has two container ports, `web` and `other`. The port number of `other` is higher by this amount.
pub(super) const OTHER_PORT_OFFSET: u16 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Scale,
    ScaleFromZero,
    Rollout,
    /// A rollout in which the named target port gets another port number.
    PortRollout,
    /// The Service gains or loses a second port.
    SecondPort,
    /// The Service's `targetPort` changes.
    TargetPort,
    /// Pods are replaced by others with the same names, as in a StatefulSet.
    ReuseNames,
    /// Pods are replaced by others with the same addresses, as on the host's network.
    ReuseAddresses,
    /// The Service loses its selector, so its Endpoints object is mirrored.
    RemoveSelector,
    GradualScale,
    GradualRollout,
    /// A second Deployment with one pod comes and goes.
    Canary,
    /// A Node gets some pods and is deleted, and then its pods are deleted too.
    LostNode,
    Idle,
}

/// The changes in which only one pod is added or changed at a time.
const GRADUAL: [Change; 4] = [Change::GradualScale, Change::GradualRollout, Change::Canary, Change::LostNode];

impl Change {
    pub(super) fn is_gradual(self) -> bool {
        GRADUAL.contains(&self)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Starting,
    Ready,
    Terminating,
}

#[derive(Clone)]
pub(super) struct Pod {
    pub name: String,
    /// The label `pod-template-hash`.
    pub hash: String,
    /// Whether it runs on the Node that `Change::LostNode` deletes.
    pub is_on_doomed_node: bool,
    pub ip: Ipv4Addr,
    /// The number of the container port `web`.
    pub port: u16,
    pub phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct ServicePorts {
    /// Whether the first port targets the container port `other` instead of `web`.
    pub targets_other_port: bool,
    /// Whether the Service has a second port.
    pub has_second_port: bool,
}

#[derive(Clone, Default)]
pub(super) struct Workload {
    pub ports: ServicePorts,
    pub is_selector_removed: bool,
    pub is_node_lost: bool,
    /// The pods, keyed by an ID that is never reused.
    pub pods: BTreeMap<u8, Pod>,
}

impl Workload {
    /// The endpoints that a controller must publish.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |pod: &Pod| {
            let port = if self.ports.targets_other_port { pod.port + OTHER_PORT_OFFSET } else { pod.port };
            Endpoint {
                pod: pod.name.clone(),
                address: SocketAddr::from((pod.ip, port)),
                ready: pod.phase == Phase::Ready,
                serving: pod.phase != Phase::Starting,
                port_count: 1 + usize::from(self.ports.has_second_port),
                mirrored: self.is_selector_removed,
            }
        };
        self.pods.values().filter(|pod| self.has_node(pod)).map(endpoint).collect()
    }

    pub(super) fn has_pods_without_node(&self) -> bool {
        !self.pods.values().all(|pod| self.has_node(pod))
    }

    fn has_node(&self, pod: &Pod) -> bool {
        !(self.is_node_lost && pod.is_on_doomed_node)
    }
}

/// A state of the workload. The controller must publish it before the next state is applied.
pub(super) struct Step {
    pub change: Change,
    pub workload: Workload,
}

/// Returns the steps for three controller processes that run one after another. Each first step is applied before its process starts.
pub(super) fn generate(seed: u64) -> [Vec<Step>; 3] {
    let mut generator = Generator {
        rng: StdRng::seed_from_u64(seed),
        workload: Workload::default(),
        states: Vec::new(),
        last_id: 0,
        hash: String::new(),
        port: 8000,
    };
    generator.next_revision();
    let mut changes = [
        Change::Scale,
        Change::ScaleFromZero,
        Change::Rollout,
        Change::PortRollout,
        Change::SecondPort,
        Change::TargetPort,
        Change::ReuseNames,
        Change::ReuseAddresses,
    ];
    changes.shuffle(&mut generator.rng);
    let mut gradual = GRADUAL;
    gradual.shuffle(&mut generator.rng);
    // The last change leaves slices that a controller might tidy up: partly filled slices, or slices with duplicate endpoints.
    let ending = if seed % 4 == 3 { Change::RemoveSelector } else { Change::Scale };
    let second = [&changes[..4], &gradual[..2]].concat();
    let last = [&changes[4..], &gradual[2..], &[ending]].concat();
    [&[Change::Scale][..], &second, &last].map(|changes| generator.steps_of_one_process(changes))
}

struct Generator {
    rng: StdRng,
    workload: Workload,
    /// The states that the workload passes through during the current change.
    states: Vec<Workload>,
    last_id: u8,
    /// The label `pod-template-hash` of new pods.
    hash: String,
    /// The container port of new pods.
    port: u16,
}

impl Generator {
    fn steps_of_one_process(&mut self, changes: &[Change]) -> Vec<Step> {
        let mut steps = Vec::new();
        for &change in changes {
            self.make(change);
            // The process starts partway through the first change, so it misses at least half (rounded down) of that change's states.
            let count = self.states.len();
            let missed = if steps.is_empty() { self.rng.random_range(count / 2..count) } else { 0 };
            steps.extend(self.states.drain(..).skip(missed).map(|workload| Step { change, workload }));
        }
        steps
    }

    fn make(&mut self, change: Change) {
        match change {
            Change::Scale => {
                self.scale_to(9);
                self.record();
                let replicas = self.rng.random_range(4..=6);
                self.scale_to(replicas);
            }
            Change::ScaleFromZero => {
                self.scale_to(0);
                self.record();
                self.scale_to(5);
            }
            Change::Rollout => self.roll_out(),
            Change::PortRollout => {
                self.port += 1;
                self.roll_out();
            }
            Change::SecondPort => self.workload.ports.has_second_port ^= true,
            Change::TargetPort => self.workload.ports.targets_other_port ^= true,
            Change::ReuseNames => {
                self.replace_pods(|old, new| (new.name, new.hash) = (old.name, old.hash));
            }
            Change::ReuseAddresses => self.replace_pods(|old, new| new.ip = old.ip),
            Change::RemoveSelector => self.workload.is_selector_removed = true,
            Change::GradualScale => {
                for _ in 0..3 {
                    self.add_pod(Phase::Ready);
                    self.record();
                }
                for id in &self.shuffled_pods()[..3] {
                    self.terminate(*id);
                }
            }
            Change::GradualRollout => self.roll_out_gradually(),
            Change::Canary => {
                let (hash, suffix) = (self.random_text(10), self.random_text(5));
                let canary = self.add_pod(Phase::Ready);
                (canary.name, canary.hash) = (format!("web-canary-{hash}-{suffix}"), hash);
                self.record();
                self.terminate(self.last_id);
            }
            Change::LostNode => {
                for _ in 0..4 {
                    self.add_pod(Phase::Ready).is_on_doomed_node = true;
                    self.record();
                }
                self.workload.is_node_lost = true;
                self.record();
                self.workload.pods.retain(|_, pod| !pod.is_on_doomed_node);
            }
            Change::Idle => {}
        }
        self.record();
    }

    fn scale_to(&mut self, replicas: usize) {
        for id in self.shuffled_pods().iter().skip(replicas) {
            self.workload.pods.remove(id);
        }
        while self.workload.pods.len() < replicas {
            self.add_pod(Phase::Ready);
        }
    }

    /// Replaces all pods in waves. Old pods terminate only after their successors are ready.
    fn roll_out(&mut self) {
        self.next_revision();
        let old = self.shuffled_pods();
        for wave in old.chunks(self.rng.random_range(2..=old.len())) {
            for _ in wave {
                self.add_pod(Phase::Starting);
            }
            self.record();
            for (id, pod) in &mut self.workload.pods {
                pod.phase = if wave.contains(id) { Phase::Terminating } else { Phase::Ready };
            }
            self.record();
            self.workload.pods.retain(|id, _| !wave.contains(id));
        }
    }

    /// Replaces all pods with `maxUnavailable: 0`, and a `maxSurge` of one or two.
    fn roll_out_gradually(&mut self) {
        self.next_revision();
        for wave in self.shuffled_pods().chunks(self.rng.random_range(1..=2)) {
            for _ in wave {
                self.add_pod(Phase::Starting);
                self.record();
                self.set_phase(self.last_id, Phase::Ready);
            }
            for id in wave {
                self.terminate(*id);
            }
        }
    }

    fn terminate(&mut self, id: u8) {
        self.set_phase(id, Phase::Terminating);
        self.workload.pods.remove(&id);
        self.record();
    }

    fn set_phase(&mut self, id: u8, phase: Phase) {
        self.workload.pods.get_mut(&id).unwrap().phase = phase;
        self.record();
    }

    /// Deletes three pods, and then adds a successor for each. `inherit` copies the name or the address of the deleted pod to its
    /// successor.
    fn replace_pods(&mut self, inherit: impl Fn(Pod, &mut Pod)) {
        self.next_revision();
        let ids = self.shuffled_pods();
        let deleted: Vec<Pod> = ids[..3].iter().filter_map(|id| self.workload.pods.remove(id)).collect();
        self.record();
        for old in deleted {
            inherit(old, self.add_pod(Phase::Ready));
        }
    }

    fn next_revision(&mut self) {
        self.hash = self.random_text(10);
    }

    /// Uses the alphabet of Kubernetes' generated names.
    fn random_text(&mut self, length: usize) -> String {
        (0..length)
            .map(|_| char::from(*b"bcdfghjklmnpqrstvwxz2456789".choose(&mut self.rng).unwrap()))
            .collect()
    }

    fn add_pod(&mut self, phase: Phase) -> &mut Pod {
        self.last_id += 1;
        let id = self.last_id;
        let (hash, suffix) = (self.hash.clone(), self.random_text(5));
        let (name, ip) = (format!("web-{hash}-{suffix}"), Ipv4Addr::new(10, 1, 0, id));
        let pod = Pod { name, hash, is_on_doomed_node: false, ip, port: self.port, phase };
        self.workload.pods.entry(id).or_insert(pod)
    }

    fn shuffled_pods(&mut self) -> Vec<u8> {
        let mut ids: Vec<u8> = self.workload.pods.keys().copied().collect();
        ids.shuffle(&mut self.rng);
        ids
    }

    fn record(&mut self) {
        self.states.push(self.workload.clone());
    }
}
