//! The result depends on the cluster's state, never on the order of events: a running controller converges to the same state as a newly
//! started one. The exceptions are upstream's: a deleted Node and edited Endpoints wait for the next change of the Service.
//!
//! A history is a random sequence of operations. Set `PROPTEST_CASES` to run more histories.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use service_api::keys;
use service_client::objects::{EndpointsWire, MetaWire, Pair, SliceWire};

use super::objects::{endpoints, only_slice, service_without_selector, sim_with_two_pods, touch};
use super::server::{Sim, WriteOutcome, node, pod, service};

const SERVICES: [&str; 2] = ["web", "db"];

#[derive(Clone, Copy, Debug)]
enum ServiceVariant {
    Selector,
    PreferClose,
    TopologyMode,
    NoSelector,
    ExternalName,
    ExternalNameWithSelector,
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Service(&'static str, ServiceVariant),
    /// Gives the Service a new UID without a delete event. That is how a restored Service appears in a relist.
    ReplaceService(&'static str),
    DeleteService(&'static str),
    Pod {
        id: usize,
        app: &'static str,
        node: usize,
        ready: bool,
    },
    DeletePod(usize),
    Node(usize, Option<&'static str>),
    DeleteNode(usize),
    UserEndpoints(&'static str, usize),
    DeleteEndpoints(&'static str),
    DeleteSlice(usize),
    StripOwners(usize),
    Relabel(usize, &'static str, &'static str),
    Backup,
    RestoreSlice {
        choice: usize,
        keep_owners: bool,
    },
    RestoreEndpoints(usize),
    NextWrite(WriteOutcome),
    /// Delivers the next pending watch event.
    DeliverOne,
    ReconcileOne(usize),
    /// Lets the watches and the controllers catch up, and then checks the result.
    SettleAndCheck,
    Relist,
    Restart,
}

fn op() -> impl Strategy<Value = Op> {
    use prop::sample::select;
    let name = || select(SERVICES.to_vec());
    let variant = select(vec![
        ServiceVariant::Selector,
        ServiceVariant::PreferClose,
        ServiceVariant::TopologyMode,
        ServiceVariant::NoSelector,
        ServiceVariant::ExternalName,
        ServiceVariant::ExternalNameWithSelector,
    ]);
    let manager = select(vec![keys::SLICE_MANAGER, keys::MIRROR_MANAGER, "other.example.test"]);
    let (small_number, nodes) = (|| 0..6_usize, || 1..4_usize);
    prop_oneof![
        5 => (name(), variant).prop_map(|(name, variant)| Op::Service(name, variant)),
        1 => name().prop_map(Op::ReplaceService),
        1 => name().prop_map(Op::DeleteService),
        6 => (small_number(), name(), nodes(), any::<bool>()).prop_map(|(id, app, node, ready)| Op::Pod { id, app, node, ready }),
        1 => small_number().prop_map(Op::DeletePod),
        2 => (nodes(), select(vec![None, Some("zone-a"), Some("zone-b")])).prop_map(|(id, zone)| Op::Node(id, zone)),
        1 => nodes().prop_map(Op::DeleteNode),
        2 => (name(), small_number()).prop_map(|(name, host)| Op::UserEndpoints(name, host)),
        1 => name().prop_map(Op::DeleteEndpoints),
        1 => small_number().prop_map(Op::DeleteSlice),
        1 => small_number().prop_map(Op::StripOwners),
        1 => (small_number(), name()).prop_map(|(choice, name)| Op::Relabel(choice, keys::SERVICE_NAME, name)),
        1 => (small_number(), manager).prop_map(|(choice, manager)| Op::Relabel(choice, keys::MANAGED_BY, manager)),
        1 => Just(Op::Backup),
        3 => (small_number(), any::<bool>()).prop_map(|(choice, keep_owners)| Op::RestoreSlice { choice, keep_owners }),
        2 => small_number().prop_map(Op::RestoreEndpoints),
        1 => select(vec![WriteOutcome::ResponseLost, WriteOutcome::Timeout, WriteOutcome::Busy]).prop_map(Op::NextWrite),
        5 => Just(Op::DeliverOne),
        9 => small_number().prop_map(Op::ReconcileOne),
        4 => Just(Op::SettleAndCheck),
        1 => Just(Op::Relist),
        1 => Just(Op::Restart),
    ]
}

/// A cluster whose watches lag, and a backup from which objects are restored one at a time.
struct History {
    sim: Sim,
    slices: Vec<SliceWire>,
    endpoints: Vec<EndpointsWire>,
    steps: usize,
    /// Whether a Node was deleted or Endpoints were edited since the last check.
    awaits_change: bool,
}

fn pick<'a, T: Clone + 'a>(all: impl Iterator<Item = &'a T> + Clone, choice: usize) -> Option<T> {
    all.cycle().nth(choice).cloned()
}

fn has_label(meta: &MetaWire, key: &str, value: &str) -> bool {
    meta.labels.0.iter().any(|Pair(k, v)| k == key && v == value)
}

impl History {
    /// Starts with an empty cluster. The backup comes from another cluster, so it refers to pods that do not exist.
    fn new() -> Self {
        let mut old = sim_with_two_pods();
        old.service(service_without_selector("db"));
        old.put_endpoints_as_other_client(endpoints("db", &["10.1.0.9"]));
        old.settle();
        let rename = |mut slice: SliceWire| {
            slice.metadata.name += "-old";
            slice
        };
        let mut sim = Sim::new(2);
        sim.slow_watch = true;
        Self {
            sim,
            slices: old.slices.into_values().map(rename).collect(),
            endpoints: old.endpoints.into_values().collect(),
            steps: 0,
            awaits_change: false,
        }
    }

    /// Applies an operation, unless the object that it needs is missing.
    fn apply(&mut self, op: Op) -> Option<()> {
        self.steps += 1;
        self.awaits_change |=
            matches!(op, Op::DeleteNode(_) | Op::UserEndpoints(..) | Op::RestoreEndpoints(_));
        let (sim, uid) = (&mut self.sim, format!("uid-{}", self.steps));
        match op {
            Op::Service(name, variant) => {
                let selectorless =
                    matches!(variant, ServiceVariant::NoSelector | ServiceVariant::ExternalName);
                let mut new = if selectorless { service_without_selector(name) } else { service(name, name) };
                new.metadata.uid = sim.services.get(name).map_or(uid, |old| old.metadata.uid.clone());
                match variant {
                    ServiceVariant::Selector | ServiceVariant::NoSelector => {}
                    ServiceVariant::PreferClose => new.spec.traffic_distribution = Some("PreferClose".into()),
                    ServiceVariant::TopologyMode => {
                        new.metadata.annotations.0.push(Pair(keys::TOPOLOGY_MODE.into(), "Auto".into()));
                    }
                    ServiceVariant::ExternalName | ServiceVariant::ExternalNameWithSelector => {
                        new.spec.r#type = "ExternalName".into();
                    }
                }
                sim.service(new);
            }
            Op::ReplaceService(name) => {
                sim.services.get(name)?;
                sim.change_service(name, |service| service.metadata.uid = uid);
            }
            Op::DeleteService(name) => {
                sim.services.remove(name)?;
                sim.service_deleted(name);
            }
            Op::Pod { id, app, node, ready } => {
                let mut new = pod(&format!("p{id}"), app, &format!("10.2.{node}.{id}"));
                new.spec.node_name = format!("n{node}");
                new.status.conditions[0].status = if ready { "True" } else { "False" }.into();
                sim.pod(new);
            }
            Op::DeletePod(choice) => sim.remove_pod(&pick(sim.pods.keys(), choice)?),
            Op::Node(id, zone) => sim.node(node(&format!("n{id}"), zone)),
            Op::DeleteNode(id) => {
                let old = sim.nodes.remove(&format!("n{id}"))?;
                sim.node_deleted(&old.metadata.name);
            }
            Op::UserEndpoints(name, host) => {
                let mut new = endpoints(name, &[&format!("192.0.2.{host}")]);
                new.metadata.uid = sim.endpoints.get(name).map_or(uid, |old| old.metadata.uid.clone());
                sim.put_endpoints_as_other_client(new);
            }
            Op::DeleteEndpoints(name) => {
                sim.endpoints.get(name)?;
                sim.delete_endpoints_as_other_client(name);
            }
            Op::DeleteSlice(choice) => sim.delete_slice_as_other_client(&pick(sim.slices.keys(), choice)?),
            Op::StripOwners(choice) => {
                let mut slice = pick(sim.slices.values(), choice)?;
                slice.metadata.owner_references.clear();
                sim.put_slice_as_other_client(slice);
            }
            Op::Relabel(choice, key, value) => {
                let mut slice = pick(sim.slices.values(), choice)?;
                slice.metadata.labels.0.iter_mut().find(|Pair(k, _)| k == key)?.1 = value.into();
                slice.metadata.generation += 1;
                sim.put_slice_as_other_client(slice);
            }
            Op::Backup => {
                self.slices = sim.slices.values().cloned().collect();
                self.endpoints = sim.endpoints.values().cloned().collect();
            }
            Op::RestoreSlice { choice, keep_owners } => {
                let mut slice = pick(self.slices.iter(), choice)?;
                if sim.slices.contains_key(&slice.metadata.name) {
                    sim.delete_slice_as_other_client(&slice.metadata.name);
                }
                slice.metadata.uid = uid;
                slice.metadata.owner_references.retain(|_| keep_owners);
                sim.put_slice_as_other_client(slice);
            }
            Op::RestoreEndpoints(choice) => {
                let mut object = pick(self.endpoints.iter(), choice)?;
                if sim.endpoints.contains_key(&object.metadata.name) {
                    sim.delete_endpoints_as_other_client(&object.metadata.name);
                }
                object.metadata.uid = uid;
                sim.put_endpoints_as_other_client(object);
            }
            Op::NextWrite(outcome) => sim.write_outcomes.push(outcome),
            Op::DeliverOne => _ = sim.deliver_next(),
            Op::ReconcileOne(choice) => sim.reconcile_one(choice),
            Op::SettleAndCheck => self.settle_and_check(),
            Op::Relist => sim.interrupt_watches(),
            Op::Restart => sim.restart(),
        }
        Some(())
    }

    /// Waits until the watches have caught up and the controllers are idle, then checks the result.
    fn settle_and_check(&mut self) {
        self.sim.slow_watch = false;
        self.sim.catch_up();
        if std::mem::take(&mut self.awaits_change) {
            for name in self.sim.services.clone().keys() {
                touch(&mut self.sim, name);
            }
        }
        self.sim.settle();
        self.sim.slow_watch = true;
        for name in SERVICES {
            self.check_addresses(name);
        }
        let mut fresh = Sim::new(2);
        fresh.services.clone_from(&self.sim.services);
        fresh.pods.clone_from(&self.sim.pods);
        fresh.nodes.clone_from(&self.sim.nodes);
        fresh.restore(&self.sim.backup());
        // Endpoints objects that have no Service are hidden from the fresh controller. It would delete them at start-up, as upstream does.
        // A running controller keeps them, because a restore from a backup creates the Endpoints before the Service.
        fresh.endpoints.retain(|name, _| self.sim.services.contains_key(name));
        fresh.restart();
        assert_eq!(fresh.settle(), 0, "a fresh controller wrote {:?}", fresh.writes);
    }

    /// Checks that the slices and the Endpoints agree with the pods.
    fn check_addresses(&self, name: &str) {
        let sim = &self.sim;
        let Some(service) = sim.services.get(name) else { return };
        let sorted = |mut addresses: Vec<String>| {
            addresses.sort();
            addresses
        };
        let managed_by = |manager: &str| {
            let slices = sim.slices_of(name).filter(|s| has_label(&s.metadata, keys::MANAGED_BY, manager));
            sorted(slices.flat_map(|s| &s.endpoints).map(|e| e.addresses[0].clone()).collect())
        };
        let endpoints_addresses = sorted(sim.endpoints_addresses(name));
        let mirrored = if service.spec.selector.is_empty() { &endpoints_addresses[..] } else { &[] };
        assert_eq!(managed_by(keys::MIRROR_MANAGER), mirrored, "mirror of {name}");
        if !service.spec.selector.is_empty() && service.spec.r#type != "ExternalName" {
            let pods = sim.expected_endpoints(name).into_iter();
            let on_nodes =
                pods.clone().filter(|(pod, ..)| sim.nodes.contains_key(&sim.pods[pod].spec.node_name));
            assert_eq!(
                managed_by(keys::SLICE_MANAGER),
                sorted(on_nodes.map(|(_, ip, _)| ip).collect()),
                "slices of {name}"
            );
            assert_eq!(
                endpoints_addresses,
                sorted(pods.map(|(_, ip, _)| ip).collect()),
                "Endpoints of {name}"
            );
        }
    }
}

fn run(ops: &[Op]) {
    let mut history = History::new();
    for op in ops {
        history.apply(*op);
    }
    history.settle_and_check();
}

fn seeded() -> ProptestConfig {
    let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn any_order_of_events_converges_to_the_state_of_a_fresh_controller(
        ops in prop::collection::vec(op(), 1..80),
    ) {
        run(&ops);
    }
}

const POD: Op = Op::Pod { id: 0, app: "web", node: 1, ready: true };
const WEB: Op = Op::Service("web", ServiceVariant::Selector);

#[rstest::rstest]
#[case::slice_before_service(&[Op::RestoreSlice { choice: 1, keep_owners: false }, Op::SettleAndCheck, POD, WEB])]
#[case::mirror_before_endpoints(&[Op::RestoreSlice { choice: 0, keep_owners: false }])]
#[case::endpoints_replaced_during_a_relist(&[POD, WEB, Op::SettleAndCheck, Op::RestoreEndpoints(1), Op::Relist])]
#[case::node_deleted(&[POD, WEB, Op::SettleAndCheck, Op::DeleteNode(1)])]
#[case::external_name_without_selector(&[POD, WEB, Op::SettleAndCheck, Op::Service("web", ServiceVariant::ExternalName)])]
fn selected_event_orders_converge_to_the_state_of_a_fresh_controller(#[case] ops: &[Op]) {
    run(ops);
}

#[test]
fn deleting_a_service_with_cascade_orphan_keeps_its_slice() {
    let mut sim = sim_with_two_pods();
    sim.change_service("web", |s| s.metadata.deletion_timestamp = Some("2031-01-01T00:00:00Z".into()));
    let mut slice = only_slice(&sim, "web").clone();
    slice.metadata.owner_references.clear();
    sim.put_slice_as_other_client(slice);
    assert_eq!(sim.settle(), 0);
}
