//! Tests histories, which are random sequences of changes to a Service, its pods and its slices. Whenever the controllers become idle,
//! the slices must be correct and within the size limit. The controllers must not send unnecessary writes.

use proptest::prelude::*;
use service_client::objects::Pair;

use super::server::{Sim, pod, service};

/// One step of a history. The number selects the pod, the slice, the label value or the port.
#[derive(Clone, Debug)]
enum Op {
    AddPod(u8),
    RemovePod(u8),
    ToggleReady(u8),
    FinishPod(u8),
    RelabelPod(u8),
    ChangePodIp(u8),
    RelabelService(u8),
    ChangeServicePort(u8),
    ChangeSelector(bool),
    DeleteSlice(u8),
    EmptySlice(u8),
    DuplicateSlice(u8),
    Settle,
    Restart,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..40_u8).prop_map(Op::AddPod),
        4 => (0..40_u8).prop_map(Op::RemovePod),
        4 => (0..40_u8).prop_map(Op::ToggleReady),
        1 => (0..40_u8).prop_map(Op::FinishPod),
        1 => (0..40_u8).prop_map(Op::RelabelPod),
        1 => (0..40_u8).prop_map(Op::ChangePodIp),
        1 => (0..4_u8).prop_map(Op::RelabelService),
        1 => (0..3_u8).prop_map(Op::ChangeServicePort),
        1 => any::<bool>().prop_map(Op::ChangeSelector),
        1 => (0..9_u8).prop_map(Op::DeleteSlice),
        1 => (0..9_u8).prop_map(Op::EmptySlice),
        1 => (0..9_u8).prop_map(Op::DuplicateSlice),
        4 => Just(Op::Settle),
        1 => Just(Op::Restart),
    ]
}

fn name(i: u8) -> String {
    format!("p{i}")
}

fn apply(sim: &mut Sim, op: &Op) {
    let exists = |sim: &Sim, i: &u8| sim.pods.contains_key(&name(*i));
    let slice = |sim: &Sim, i: u8| sim.slices.keys().nth(usize::from(i)).cloned();
    match op {
        Op::AddPod(i) if !exists(sim, i) => sim.pod(pod(&name(*i), "web", &format!("10.0.0.{i}"))),
        Op::RemovePod(i) if exists(sim, i) => sim.remove_pod(&name(*i)),
        Op::ToggleReady(i) if exists(sim, i) => {
            let ready = sim.pods[&name(*i)].status.conditions[0].status != "True";
            sim.set_ready(&name(*i), ready);
        }
        Op::FinishPod(i) if exists(sim, i) => sim.change_pod(&name(*i), |p| p.status.phase = "Failed".into()),
        Op::RelabelPod(i) if exists(sim, i) => {
            sim.change_pod(&name(*i), |p| p.metadata.labels.0[0].1 = "other".into());
        }
        Op::ChangePodIp(i) if exists(sim, i) => {
            sim.change_pod(&name(*i), |p| p.status.pod_ips[0].ip = format!("10.0.1.{i}"));
        }
        Op::RelabelService(i) => {
            sim.change_service("web", |s| s.metadata.labels.0 = vec![Pair("team".into(), format!("t{i}"))]);
        }
        Op::ChangeServicePort(i) => sim.change_service("web", |s| s.spec.ports[0].port = 80 + i32::from(*i)),
        Op::ChangeSelector(web) => sim.change_service("web", |s| {
            s.spec.selector.0[0].1 = if *web { "web" } else { "other" }.into();
        }),
        Op::DeleteSlice(i) => {
            if let Some(name) = slice(sim, *i) {
                sim.delete_slice_as_other_client(&name);
            }
        }
        Op::EmptySlice(i) => {
            if let Some(name) = slice(sim, *i) {
                let mut slice = sim.slices[&name].clone();
                slice.endpoints.clear();
                sim.put_slice_as_other_client(slice);
            }
        }
        Op::DuplicateSlice(i) => {
            if let Some(name) = slice(sim, *i) {
                let mut slice = sim.slices[&name].clone();
                slice.metadata.name += "-again";
                slice.metadata.uid += "-again";
                if !sim.slices.contains_key(&slice.metadata.name) {
                    sim.put_slice_as_other_client(slice);
                }
            }
        }
        Op::Restart => sim.restart(),
        _ => {}
    }
}

fn check(sim: &mut Sim, max: usize) {
    sim.settle();
    assert_eq!(
        sim.published_endpoints("web"),
        sim.expected_endpoints("web"),
        "each pod appears once, with its current state"
    );
    assert!(sim.slices.values().all(|s| s.endpoints.len() <= max), "no slice exceeds the size limit");
    assert!(sim.slices_of("web").count() > 0, "a Service without endpoints has a placeholder");
    let empty = sim.slices.values().filter(|s| s.endpoints.is_empty() && s.ports.is_empty()).count();
    assert!(empty == 0 || sim.slices.len() == 1, "a placeholder is the only slice");
    sim.restart();
    assert_eq!(sim.settle(), 0, "a second reconcile writes nothing: {:?}", sim.writes);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn slices_are_correct_after_any_history(max in 1..6_usize, ops in prop::collection::vec(op(), 1..60)) {
        let mut sim = Sim::new(max);
        sim.service(service("web", "web"));
        sim.settle();
        for op in &ops {
            apply(&mut sim, op);
            if matches!(op, Op::Settle) {
                check(&mut sim, max);
            }
        }
        check(&mut sim, max);
    }

    #[test]
    fn a_change_of_one_pod_writes_one_slice(max in 1..6_usize, pods in 1..40_u8, pod_number in 0..40_u8) {
        let mut sim = Sim::new(max);
        for i in 0..pods {
            sim.pod(pod(&name(i), "web", &format!("10.0.0.{i}")));
        }
        sim.service(service("web", "web"));
        let writes = sim.settle();
        // One of the writes is for the Endpoints object.
        prop_assert_eq!(writes - 1, usize::from(pods).div_ceil(max), "no more slices than needed");
        sim.set_ready(&name(pod_number % pods), false);
        prop_assert_eq!(sim.settle(), 2);
        sim.remove_pod(&name(pod_number % pods));
        prop_assert_eq!(sim.settle(), 2);
        sim.pod(pod("new", "web", "10.0.2.1"));
        prop_assert_eq!(sim.settle(), 2);
    }
}
