//! Generates the states that one Service and its pods pass through. This module does no I/O.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use rand::seq::SliceRandom as _;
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
    Idle,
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
    /// The label `pod-template-hash`. The pods of every third seed lack it.
    pub revision: Option<u8>,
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
        self.pods.values().map(endpoint).collect()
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
        revision: (seed % 3 != 2).then_some(0),
        port: 8000,
    };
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
    // The last change leaves slices that a controller might tidy up: partly filled slices, or slices with duplicate endpoints.
    let ending = if seed % 4 == 3 { Change::RemoveSelector } else { Change::Scale };
    let last = [&changes[4..], &[ending]].concat();
    [&[Change::Scale], &changes[..4], &last].map(|changes| generator.steps_of_one_process(changes))
}

struct Generator {
    rng: StdRng,
    workload: Workload,
    /// The states that the workload passes through during the current change.
    states: Vec<Workload>,
    last_id: u8,
    revision: Option<u8>,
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
                self.replace_pods(|old, new| (new.name, new.revision) = (old.name, old.revision));
            }
            Change::ReuseAddresses => self.replace_pods(|old, new| new.ip = old.ip),
            Change::RemoveSelector => self.workload.is_selector_removed = true,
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
        self.revision = self.revision.map(|revision| revision + 1);
    }

    fn add_pod(&mut self, phase: Phase) -> &mut Pod {
        self.last_id += 1;
        let id = self.last_id;
        // As in a Deployment, the order of the names is not the order of creation.
        let name = format!("web-{}-{}{id}", self.revision.unwrap_or(0), self.rng.random_range('a'..='z'));
        let pod =
            Pod { name, revision: self.revision, ip: Ipv4Addr::new(10, 1, 0, id), port: self.port, phase };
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
