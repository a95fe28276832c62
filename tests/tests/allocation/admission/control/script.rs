//! Generates a test script from a random seed. A script has one ServicePool and a sequence of requests for each Service.
//!
//! A *member* is a Service that the pool selects. The *second webhook* is the test's own validating webhook in the module `witness`.

use std::ops::Range;
use std::time::Duration;

use ipnet::IpNet;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value as Json, json};
use service_allocators::pools::{Kind, Value};

use crate::admission::span;

/// A second ServiceCIDR. Kubernetes 1.33 records the addresses of the default ServiceCIDR in a bitmap as well as in IPAddresses, so an
/// added ServiceCIDR behaves differently.
pub(super) const ADDED_CIDR: &str = "10.97.0.0/16";
/// How many consecutive seeds can share a server, because their pools do not overlap.
pub(super) const SEEDS_PER_SERVER: u16 = 56;
const MAX_PORTS: u16 = 24;
const STEPS: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Create,
    Apply,
    Patch,
    Replace,
    Delete,
}

/// The variation or fault that applies to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variation {
    Plain,
    DryRun,
    /// kube-apiserver rejects the request as invalid after it has allocated the values.
    Invalid,
    /// The second webhook rejects the request.
    Denied,
    /// The second webhook delays the request.
    Slow,
    /// Another client annotates the Service while the request is in admission for the first time.
    ConcurrentPatch,
    /// Another client deletes the Service while the request is in admission for the first time.
    ConcurrentDelete,
    /// The request specifies a resource version, and another client annotates the Service after our webhook has admitted the request. So
    /// the request leaks its values and fails, and no further attempt reaches our webhook.
    LateConflict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    ExternalName,
    ClusterIP,
    NodePort,
    LoadBalancer,
}

/// One request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) pause: Duration,
    pub(super) verb: Verb,
    pub(super) variation: Variation,
    pub(super) service_type: Type,
    pub(super) ports: usize,
    pub(super) dual_stack: bool,
}

impl Step {
    pub(super) const DELETE: Self = Self {
        pause: Duration::ZERO,
        verb: Verb::Delete,
        variation: Variation::Plain,
        service_type: Type::ExternalName,
        ports: 0,
        dual_stack: false,
    };

    pub(super) fn spec(&self) -> Json {
        let ports: Json =
            (1..=self.ports).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
        let mut spec = json!({"type": format!("{:?}", self.service_type), "ports": ports});
        if self.service_type == Type::ExternalName {
            spec["externalName"] = "example.com".into();
        } else {
            spec["ipFamilyPolicy"] = if self.dual_stack { "RequireDualStack" } else { "SingleStack" }.into();
        }
        if self.service_type == Type::LoadBalancer {
            spec["externalTrafficPolicy"] = "Local".into();
        }
        if self.variation == Variation::Invalid {
            spec["loadBalancerSourceRanges"] = json!(["10.0.0.1"]);
        }
        spec
    }

    /// How many values of a kind the Service has if the request succeeds.
    pub(super) fn needs(&self, kind: Kind) -> usize {
        match (kind, self.service_type) {
            (_, Type::ExternalName) | (Kind::Port, Type::ClusterIP) => 0,
            (Kind::V4, _) => 1,
            (Kind::V6, _) => self.dual_stack.into(),
            (Kind::Port, Type::NodePort) => self.ports,
            (Kind::Port, Type::LoadBalancer) => self.ports + 1,
        }
    }
}

/// An exclusive ServicePool: only members may use its values. Other pools are not tested, because the manual says that their values can
/// collide with the values that kube-apiserver chooses itself.
#[derive(Debug)]
pub(super) struct Pool {
    networks: [IpNet; 2],
    ports: Range<u16>,
    pub(super) allows_fallback: bool,
    pub(super) cool_down: Duration,
    /// The values that are reserved for the Service [`Self::RESERVATION_OWNER`].
    pub(super) reserved: Vec<Value>,
}

impl Pool {
    pub(super) const RESERVATION_OWNER: &str = "member-0";

    pub(super) fn contains(&self, value: Value) -> bool {
        match value {
            Value::Address(address) => self.networks.iter().any(|network| network.contains(&address)),
            Value::Port(port) => self.ports.contains(&port),
        }
    }

    pub(super) fn size(&self, kind: Kind) -> usize {
        match kind {
            Kind::V4 | Kind::V6 => 1 << (32 - self.networks[0].prefix_len()),
            Kind::Port => self.ports.len(),
        }
    }

    pub(super) fn spec(&self, namespace: &str) -> Json {
        let reservation = |value: &Value| match value {
            Value::Address(address) => {
                json!({"address": address, "namespace": namespace, "name": Self::RESERVATION_OWNER})
            }
            Value::Port(port) => {
                json!({"nodePort": port, "namespace": namespace, "name": Self::RESERVATION_OWNER})
            }
        };
        json!({
            "serviceSelector": {"matchLabels": {"pool": namespace}},
            "addresses": self.networks.map(|network| network.to_string()),
            "nodePorts": [span(self.ports.start, self.ports.end - 1)],
            "exclusive": true,
            "fallback": if self.allows_fallback { "Allowed" } else { "Forbidden" },
            "coolDownSeconds": self.cool_down.as_secs(),
            "reservations": self.reserved.iter().map(reservation).collect::<Json>(),
        })
    }
}

/// The requests for one Service, which are sent in order.
#[derive(Debug)]
pub(super) struct Sequence {
    pub(super) name: String,
    pub(super) is_member: bool,
    pub(super) steps: Vec<Step>,
}

/// The mix of operations that a seed concentrates on. An even mixture of all operations would rarely put any one mechanism under pressure.
struct Scenario {
    members: usize,
    /// The number of host bits in each network of the pool.
    address_bits: u8,
    /// The number of node ports in the pool.
    ports: u16,
    fewest_service_ports: usize,
    /// If set, every Service is created with this type, so that it gets its values from a later update and not from the create.
    initial_type: Option<Type>,
    types: &'static [Type],
    variations: &'static [Variation],
    has_retrying_client: bool,
    kills_replica: bool,
}

const MIXED: Scenario = Scenario {
    members: 4,
    address_bits: 4,
    ports: MAX_PORTS,
    fewest_service_ports: 1,
    initial_type: None,
    types: &[Type::ExternalName, Type::ClusterIP, Type::NodePort, Type::LoadBalancer],
    variations: &[
        Variation::Plain,
        Variation::Plain,
        Variation::DryRun,
        Variation::Invalid,
        Variation::Denied,
        Variation::Slow,
        Variation::ConcurrentPatch,
        Variation::ConcurrentDelete,
    ],
    has_retrying_client: false,
    kills_replica: false,
};

const SCENARIOS: [Scenario; 4] = [
    // Updates that are repeated after a conflict.
    Scenario {
        members: 3,
        ports: 16,
        types: &[Type::ClusterIP, Type::NodePort, Type::ExternalName],
        variations: &[Variation::Plain, Variation::ConcurrentPatch, Variation::ConcurrentPatch],
        ..MIXED
    },
    // A client that retries an invalid update, in a pool that has just enough ports for all its members.
    Scenario {
        members: 1,
        ports: 6,
        initial_type: Some(Type::ExternalName),
        fewest_service_ports: 2,
        types: &[Type::ExternalName, Type::LoadBalancer],
        variations: &[Variation::Plain],
        has_retrying_client: true,
        ..MIXED
    },
    // Slow updates that compete for too few addresses.
    Scenario {
        members: 6,
        address_bits: 2,
        initial_type: Some(Type::ExternalName),
        types: &[Type::ExternalName, Type::ClusterIP],
        variations: &[Variation::Slow],
        ..MIXED
    },
    Scenario { kills_replica: true, ..MIXED },
];

impl Scenario {
    fn pool(&self, slot: u16, rng: &mut StdRng) -> Pool {
        let range = if rng.random_bool(0.7) { 97 } else { 96 };
        let networks: [IpNet; 2] = [
            format!("10.{range}.{}.0/{}", 100 + slot, 32 - self.address_bits),
            format!("fd00:96::{:x}00/{}", 100 + slot, 128 - self.address_bits),
        ]
        .map(|network| network.parse().unwrap());
        let first_port = 31000 + slot * MAX_PORTS;
        let mut reserved = vec![Value::Port(first_port), Value::Address(networks[0].addr())];
        reserved.retain(|_| rng.random());
        Pool {
            networks,
            ports: first_port..first_port + self.ports,
            allows_fallback: rng.random(),
            cool_down: Duration::from_secs(if rng.random_bool(0.25) { 2 } else { 0 }),
            reserved,
        }
    }

    fn steps(&self, rng: &mut StdRng) -> Vec<Step> {
        let pauses = if self.has_retrying_client { [1000, 1500, 2000] } else { [0, 100, 500] };
        let mut steps = Vec::new();
        let mut stored_type = None;
        for _ in 0..STEPS {
            let verbs: &[Verb] = match stored_type {
                None => &[Verb::Create, Verb::Apply],
                Some(_) => &[Verb::Patch, Verb::Patch, Verb::Apply, Verb::Replace],
            };
            let keeps_type = rng.random_bool(0.2);
            let mut types = self.types.to_vec();
            types.retain(|next| stored_type.is_none_or(|stored| keeps_type == (stored == *next)));
            let step = Step {
                pause: Duration::from_millis(*pauses.choose(rng).unwrap()),
                verb: *verbs.choose(rng).unwrap(),
                variation: *self.variations.choose(rng).unwrap(),
                service_type: self
                    .initial_type
                    .filter(|_| stored_type.is_none())
                    .unwrap_or(*types.choose(rng).unwrap()),
                ports: rng.random_range(self.fewest_service_ports..=3),
                dual_stack: rng.random_bool(0.3),
            };
            steps.push(step);
            // Whether a Service outlives the other client's delete depends on the verb, so the script deletes the Service again to reach a
            // known state.
            if step.variation == Variation::ConcurrentDelete || rng.random_bool(0.1) {
                steps.push(Step::DELETE);
                stored_type = None;
            } else if !matches!(step.variation, Variation::DryRun | Variation::Invalid | Variation::Denied) {
                stored_type = Some(step.service_type);
            }
        }
        steps
    }
}

/// A client that keeps retrying an invalid update, for longer than another request can wait for a value.
fn retrying_client() -> Sequence {
    let create = Step { verb: Verb::Create, service_type: Type::ClusterIP, ports: 1, ..Step::DELETE };
    let retry = Step {
        pause: Duration::from_millis(700),
        verb: Verb::Patch,
        variation: Variation::Invalid,
        service_type: Type::NodePort,
        ..create
    };
    let steps = std::iter::once(create).chain([retry; 12]).collect();
    Sequence { name: "retrying".to_owned(), is_member: true, steps }
}

/// The pool and the requests that one seed generates. The sequences run concurrently.
#[derive(Debug)]
pub(super) struct Script {
    /// The namespace of the Services, which is also the name of the pool.
    pub(super) namespace: String,
    pub(super) pool: Pool,
    pub(super) sequences: Vec<Sequence>,
    /// How long to wait before a replica of the webhook is killed, or `None` to kill no replica.
    pub(super) kill_after: Option<Duration>,
}

impl Script {
    pub(super) fn generate(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let slot = u16::try_from(seed % u64::from(SEEDS_PER_SERVER)).unwrap();
        let scenario = &SCENARIOS[usize::from(slot) % SCENARIOS.len()];
        let members = (0..scenario.members).map(|number| (format!("member-{number}"), true));
        let sequences = members
            .chain([("outsider".to_owned(), false)])
            .map(|(name, is_member)| Sequence { name, is_member, steps: scenario.steps(&mut rng) })
            .chain(scenario.has_retrying_client.then(retrying_client))
            .collect();
        Self {
            namespace: format!("seed-{seed}"),
            pool: scenario.pool(slot, &mut rng),
            sequences,
            kill_after: scenario.kills_replica.then(|| Duration::from_millis(rng.random_range(0..2000))),
        }
    }

    /// Each Service is created a second time, and another client deletes the first Service while that request is in admission.
    pub(super) fn create_during_deletion() -> Self {
        let create = Step { verb: Verb::Create, service_type: Type::NodePort, ports: 1, ..Step::DELETE };
        let steps = vec![create, Step { variation: Variation::ConcurrentDelete, ..create }];
        let sequences = [(Pool::RESERVATION_OWNER, true), ("member-1", true), ("outsider", false)]
            .map(|(name, is_member)| Sequence { name: name.to_owned(), is_member, steps: steps.clone() });
        let pool = Pool {
            networks: ["10.96.98.0/26", "fd00:96::6200/122"].map(|network| network.parse().unwrap()),
            ports: 30940..30980,
            allows_fallback: true,
            cool_down: Duration::ZERO,
            reserved: vec![Value::Port(30940)],
        };
        Self { namespace: "namesakes".to_owned(), pool, sequences: sequences.into(), kill_after: None }
    }

    /// A script for [`Clients::run_around`](super::client::Clients::run_around). Its first Service leaks a node port and an IPv6 address,
    /// and six more Services then need more values than the pool has left.
    pub(super) fn leak_before_restart() -> Self {
        let create = Step { verb: Verb::Create, service_type: Type::NodePort, ports: 1, ..Step::DELETE };
        let dual_stack = Step { dual_stack: true, ..create };
        let leak = Step { verb: Verb::Replace, variation: Variation::LateConflict, ports: 2, ..dual_stack };
        let steps = std::iter::once(vec![create, leak]).chain(vec![vec![dual_stack]; 6]);
        let sequence =
            |(number, steps)| Sequence { name: format!("member-{number}"), is_member: true, steps };
        let pool = Pool {
            networks: ["10.96.99.0/31", "fd00:96::6300/127"].map(|network| network.parse().unwrap()),
            ports: 30990..30994,
            allows_fallback: true,
            cool_down: Duration::ZERO,
            reserved: Vec::new(),
        };
        let sequences = steps.enumerate().map(sequence).collect();
        Self { namespace: "restart".to_owned(), pool, sequences, kill_after: None }
    }
}
