//! What the readers of slices see when the pods of a Deployment come and go.

use rstest::rstest;
use service_client::api::Verb;
use service_client::objects::{EndpointWire, Pair, SliceWire};

use super::server::{Sim, pod, service};

const OLD: &str = "web-7c9d8f6b54";
const NEW: &str = "web-5f4b6d7c98";
const CANARY: &str = "web-canary-6b8f9c5d47";

fn name(replica_set: &str, number: u8) -> String {
    format!("{replica_set}-{number:05}")
}

fn add_pod(sim: &mut Sim, replica_set: &str, number: u8) {
    let subnet = [OLD, NEW, CANARY].iter().position(|known| *known == replica_set).unwrap();
    let mut pod = pod(&name(replica_set, number), "web", &format!("10.0.{subnet}.{number}"));
    let hash = replica_set.rsplit('-').next().unwrap();
    pod.metadata.labels.0.push(Pair("pod-template-hash".into(), hash.into()));
    sim.pod(pod);
}

fn deployment(replicas: u8, max_per_slice: usize) -> Sim {
    let mut sim = Sim::new(max_per_slice);
    for number in 0..replicas {
        add_pod(&mut sim, OLD, number);
    }
    sim.service(service("web", "web"));
    sim.settle();
    sim
}

/// Replaces the pods in waves, as with `maxUnavailable: 0` and `minReadySeconds`. Calls `check` whenever the slices have settled.
fn roll_out(sim: &mut Sim, replicas: u8, surge: usize, mut check: impl FnMut(&Sim)) {
    let steps: [fn(&mut Sim, u8); 3] = [
        |sim, number| add_pod(sim, NEW, number),
        |sim, number| sim.set_ready(&name(OLD, number), false),
        |sim, number| sim.remove_pod(&name(OLD, number)),
    ];
    for wave in (0..replicas).collect::<Vec<_>>().chunks(surge) {
        for step in steps {
            for number in wave {
                step(sim, *number);
            }
            sim.settle();
            check(sim);
        }
    }
}

fn ready_pods(slice: &SliceWire) -> Vec<String> {
    let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready == Some(true));
    ready.map(|endpoint| endpoint.target_ref.clone().unwrap().name.unwrap()).collect()
}

/// A reader that uses only the last slice written with ready pods, as gRPC's kuberesolver does.
#[derive(Default)]
struct LastSlice {
    version: u64,
    pods: Vec<String>,
}

impl LastSlice {
    fn read(&mut self, sim: &Sim) {
        for slice in sim.slices_of("web") {
            let (version, pods) = (slice.metadata.resource_version.parse().unwrap(), ready_pods(slice));
            if version > self.version && !pods.is_empty() {
                *self = Self { version, pods };
            }
        }
    }
}

#[test]
fn after_a_rollout_and_with_a_canary_the_last_slice_written_lists_many_live_pods() {
    let (mut sim, mut reader) = (deployment(140, 100), LastSlice::default());
    roll_out(&mut sim, 140, 35, |sim| reader.read(sim));
    let changes: [fn(&mut Sim); 3] =
        [|_| {}, |sim| add_pod(sim, CANARY, 0), |sim| sim.remove_pod(&name(CANARY, 0))];
    for change in changes {
        change(&mut sim);
        sim.settle();
        reader.read(&sim);
        assert!(
            reader.pods.len() >= 35 && reader.pods.iter().all(|pod| sim.pods.contains_key(pod)),
            "{:?}",
            reader.pods
        );
    }
}

#[rstest]
#[case::under_a_quota(|sim: &mut Sim| sim.admit = |verb, _| verb != Verb::Create)]
#[case::while_the_service_is_being_deleted(|sim: &mut Sim| {
    sim.change_service("web", |web| web.metadata.deletion_timestamp = Some("2031-01-01T00:00:00Z".into()));
})]
fn a_rollout_needs_no_new_slice_while_the_old_ones_have_room(#[case] forbid_creates: fn(&mut Sim)) {
    let mut sim = deployment(120, 100);
    forbid_creates(&mut sim);
    roll_out(&mut sim, 120, 12, |sim| {
        assert_eq!(sim.published_endpoints("web"), sim.expected_endpoints("web"));
    });
}

#[test]
fn the_slices_that_0_7_0_gave_each_revision_are_kept_and_refilled() {
    let mut sim = deployment(7, 10);
    for number in 0..12 {
        add_pod(&mut sim, NEW, number);
    }
    sim.settle();
    let slices: Vec<SliceWire> = std::mem::take(&mut sim.slices).into_values().collect();
    let mut endpoints: Vec<EndpointWire> = slices.iter().flat_map(|slice| slice.endpoints.clone()).collect();
    endpoints.sort_by_key(|endpoint| endpoint.addresses.clone());
    // The old revision's slices are draining, and the new revision is filling its second one.
    for (index, size) in [4, 3, 10, 2].into_iter().enumerate() {
        let mut slice = SliceWire { endpoints: endpoints.drain(..size).collect(), ..slices[0].clone() };
        slice.metadata.name = format!("web-{index}");
        slice.metadata.uid = format!("uid-{index}");
        sim.put_slice_as_other_client(slice);
    }
    let mut expected: Vec<_> = sim.slices_of("web").map(ready_pods).collect();
    sim.restart();
    assert_eq!(sim.settle(), 0);

    add_pod(&mut sim, NEW, 12);
    sim.settle();
    expected[0].push(name(NEW, 12));
    assert_eq!(sim.slices_of("web").map(ready_pods).collect::<Vec<_>>(), expected);
}
