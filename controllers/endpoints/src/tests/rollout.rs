//! What the rollout of a large Service costs, and which of its changes may wait.

use std::time::Duration;

use rstest::rstest;
use service_client::keys;
use service_client::objects::IgnoredValue;
use service_controllers_runtime::controller::{Controller, Key};
use tokio::time::advance;

use super::objects::{annotation, ready_since};
use super::server::{Fate, Sim, node, pod, service};

const PODS: usize = 600;
/// Small slices keep the tests fast.
const PER_SLICE: usize = 20;

fn add_pod(sim: &mut Sim, number: usize, is_ready: bool) {
    let name = format!("p{number}");
    let mut pod = pod(&name, "web", &format!("10.0.{}.{}", number / 250, number % 250));
    pod.spec.node_name = format!("n{}", number % 100);
    sim.pod(pod);
    sim.set_ready(&name, is_ready);
}

fn terminate(sim: &mut Sim, name: &str) {
    sim.change_pod(name, |pod| pod.metadata.deletion_timestamp = Some(IgnoredValue));
}

fn reconcile(sim: &mut Sim) -> Option<Duration> {
    sim.reconcile(&Key::new(Controller::Slices, &"default".into(), &"web".into()))
}

fn is_current(sim: &Sim) -> bool {
    sim.listed("web") == sim.wanted("web")
}

/// A Service that has just been written, with the unready pods p0 and p1000 in different slices.
fn busy(pods: usize) -> Sim {
    let mut sim = Sim::new(PER_SLICE);
    for number in 0..100 {
        sim.node(node(&format!("n{number}"), None));
    }
    for number in 0..pods {
        add_pod(&mut sim, number, number > 0);
    }
    sim.service(service("web", "web"));
    reconcile(&mut sim);
    add_pod(&mut sim, 1000, false);
    reconcile(&mut sim);
    assert!(is_current(&sim));
    sim
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn a_replaced_pod_costs_little_more_than_its_two_removals(#[values(false, true)] slow_watch: bool) {
    const REPLACED: usize = 30;
    let mut sim = busy(PODS);
    sim.slow_watch = slow_watch;
    sim.writes.clear();
    for tick in 0..REPLACED + 20 {
        for stage in 0..5 {
            let Some(number) = tick.checked_sub(stage * 5).filter(|number| *number < REPLACED) else {
                continue;
            };
            let old = format!("p{}", (1 + number * 217) % PODS);
            match stage {
                0 => add_pod(&mut sim, PODS + number, false),
                1 => sim.set_ready(&format!("p{}", PODS + number), true),
                2 => terminate(&mut sim, &old),
                3 => sim.set_ready(&old, false),
                _ => sim.remove_pod(&old),
            }
            reconcile(&mut sim);
            if matches!(stage, 2 | 3) {
                let mut endpoints = sim.slices_of("web").flat_map(|slice| &slice.endpoints);
                let found = endpoints.find(|endpoint| endpoint.addresses[0] == sim.pods[&old].status.pod_ip);
                let conditions = &found.unwrap().conditions;
                assert_eq!((conditions.ready, conditions.serving), (Some(false), Some(stage == 2)));
            }
        }
        sim.catch_up();
        advance(Duration::from_millis(70)).await;
    }
    let writes: usize = sim.writes.values().sum();
    assert!(writes <= REPLACED * 5 / 2, "{writes} writes for {} changes", REPLACED * 5);
    assert_eq!(sim.slices.len(), PODS / PER_SLICE + 2, "the new pods share two slices");
    advance(Duration::from_secs(4)).await;
    reconcile(&mut sim);
    assert!(is_current(&sim));
}

#[tokio::test(start_paused = true)]
async fn a_deferred_change_keeps_its_deadline_and_its_trigger_time() {
    const READY_AT: &str = "2031-01-01T00:00:09Z";
    let mut sim = busy(PODS);
    sim.remove_pod("p0");
    sim.change_pod("p1000", |pod| ready_since(pod, true, READY_AT));
    for remaining in [500, 250, 3500] {
        assert_eq!(reconcile(&mut sim), Some(Duration::from_millis(remaining)));
        advance(Duration::from_millis(250)).await;
    }
    let slice = sim.slices_of("web").find(|slice| slice.endpoints.len() == 1).unwrap();
    assert_eq!(slice.endpoints[0].conditions.ready, Some(true));
    assert_eq!(annotation(&slice.metadata, keys::TRIGGER_TIME), Some(READY_AT));
}

#[rstest]
#[case::in_a_small_service(400, |_: &mut Sim| {})]
#[case::if_its_node_loses_an_endpoint(PODS, |sim: &mut Sim| terminate(sim, "p100"))]
#[case::if_many_pods_leave(PODS, |sim: &mut Sim| (1..99).for_each(|number| terminate(sim, &format!("p{number}"))))]
#[case::after_a_restart(PODS, Sim::restart)]
#[case::after_a_failed_write(PODS, |sim: &mut Sim| {
    terminate(sim, "p1");
    sim.fates = vec![Fate::Conflict];
    reconcile(sim);
})]
#[tokio::test(start_paused = true)]
async fn a_ready_pod_does_not_wait(#[case] pods: usize, #[case] event: fn(&mut Sim)) {
    let mut sim = busy(pods);
    sim.set_ready("p1000", true);
    event(&mut sim);
    reconcile(&mut sim);
    assert!(is_current(&sim));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pod_does_not_hide_the_new_owner_of_its_address() {
    let mut sim = busy(PODS);
    sim.remove_pod("p0");
    reconcile(&mut sim);
    assert!(!is_current(&sim));
    sim.pod(pod("successor", "web", "10.0.0.0"));
    reconcile(&mut sim);
    assert!(is_current(&sim));
}
