//! Each revision of a Deployment fills its own slices.

use std::collections::BTreeSet;

use rstest::rstest;
use service_client::keys;

use super::server::{Sim, pod, service};

fn add_pod(sim: &mut Sim, revision: usize, number: usize, has_label: bool) {
    let mut pod = pod(&format!("web-r{revision}-{number}"), "web", &format!("10.0.{revision}.{number}"));
    pod.metadata.labels.0.extend(has_label.then(|| (keys::POD_TEMPLATE_HASH.into(), format!("r{revision}"))));
    sim.pod(pod);
}

fn mixed_slices(sim: &Sim) -> usize {
    let revisions = sim.slices_of("web").map(|slice| {
        slice
            .endpoints
            .iter()
            .map(|endpoint| endpoint.addresses[0].split('.').nth(2))
            .collect::<BTreeSet<_>>()
    });
    revisions.filter(|revisions| revisions.len() > 1).count()
}

/// Replaces every second pod, with slices of ten endpoints.
fn halfway_through_a_rollout(pods: usize, has_label: bool) -> Sim {
    let mut sim = Sim::new(10);
    sim.service(service("web", "web"));
    for number in 0..pods {
        add_pod(&mut sim, 1, number, has_label);
        sim.settle();
    }
    for number in (0..pods).step_by(2) {
        sim.remove_pod(&format!("web-r1-{number}"));
        add_pod(&mut sim, 2, number, has_label);
        sim.settle();
    }
    assert_eq!(sim.published_endpoints("web"), sim.expected_endpoints("web"));
    sim
}

#[rstest]
#[case::several_slices(40, true, (6, 0))]
#[case::one_slice(10, true, (1, 1))]
#[case::without_the_label(40, false, (4, 4))]
fn only_the_revisions_of_a_large_deployment_are_separated(
    #[case] pods: usize,
    #[case] has_label: bool,
    #[case] slices_and_mixed: (usize, usize),
) {
    let sim = halfway_through_a_rollout(pods, has_label);
    assert_eq!((sim.slices.len(), mixed_slices(&sim)), slices_and_mixed);
}

#[rstest]
#[case::ready_until_the_end(true, true, 1)]
#[case::unready_first(true, false, 0)]
#[case::without_the_label(false, true, 0)]
fn a_slice_is_emptied_before_its_deletion_if_a_ready_pod_has_vanished(
    #[case] has_label: bool,
    #[case] is_ready: bool,
    #[case] updates: usize,
) {
    let mut sim = Sim::new(1);
    sim.service(service("web", "web"));
    add_pod(&mut sim, 1, 0, has_label);
    add_pod(&mut sim, 2, 0, has_label);
    sim.set_ready("web-r1-0", is_ready);
    sim.settle();
    sim.writes.clear();

    sim.remove_pod("web-r1-0");
    sim.settle();
    let count = |verb| sim.writes.get(&("endpointslices", verb)).copied().unwrap_or_default();
    assert_eq!((count("update"), count("delete"), sim.slices.len()), (updates, 1, 1));
}

#[test]
fn a_reused_address_joins_the_slice_that_still_lists_it() {
    let mut sim = halfway_through_a_rollout(40, true);
    let mut successor = pod("web-r2-99", "web", "10.0.1.11");
    successor.metadata.labels.0.push((keys::POD_TEMPLATE_HASH.into(), "r2".into()));
    sim.pod(successor);
    sim.settle();
    let copies = sim
        .slices_of("web")
        .map(|slice| slice.endpoints.iter().filter(|endpoint| endpoint.addresses == ["10.0.1.11"]).count());
    assert_eq!(copies.max(), Some(2));
}

#[test]
fn taking_over_mixed_slices_writes_nothing() {
    let mut sim = halfway_through_a_rollout(40, false);
    for pod in sim.pods.values_mut() {
        pod.metadata.labels.0.push((keys::POD_TEMPLATE_HASH.into(), "any".into()));
    }
    sim.restart();
    assert_eq!(sim.settle(), 0);
}

#[rstest]
fn many_small_deployments_get_at_most_three_times_the_necessary_slices(
    #[values(1, 50)] pods_per_plan: usize,
) {
    let mut sim = Sim::new(10);
    sim.service(service("web", "web"));
    for revision in 1..=50 {
        add_pod(&mut sim, revision, 0, true);
        if revision % pods_per_plan == 0 {
            sim.settle();
        }
    }
    assert_eq!((sim.slices.len(), sim.published_endpoints("web").len()), (15, 50));
}
