//! Compares the annotation `last-change-trigger-time` with a model of Kubernetes' rule, on random sequences of changes.
//!
//! The rule: a reconcile considers the readiness transitions that are new since the Service's last reconcile, and writes the earliest time.

use std::collections::BTreeMap;

use proptest::prelude::*;
use service_api::keys;
use service_client::objects::metadata::rfc3339;
use service_client::objects::{EndpointsWire, IpWire, MetaWire, Pair, Pairs, PodWire, Time};

use super::server::{Sim, pod, service};

/// The creation time of the Service.
const CREATED: i64 = 1_893_456_000;

#[derive(Clone, Debug)]
enum Op {
    /// A pod is created. It has no status yet.
    Add(u8),
    Remove(u8),
    /// A pod's readiness changes at this time.
    ToggleReady(u8, i64),
    /// Only the transition time of a pod's Ready condition changes.
    SetTransitionTime(u8, i64),
    /// The pod gets or loses its address.
    ToggleAddress(u8),
    /// The pod joins or leaves the Service.
    ToggleSelected(u8),
    /// The Service's labels change.
    LabelService(u8),
    /// The Service is updated in a way that does not affect its endpoints.
    TouchService,
    /// Another client edits the Endpoints object.
    EditEndpoints,
}

fn op() -> impl Strategy<Value = Op> {
    let time = 1..60_i64;
    prop_oneof![
        4 => (0..5_u8).prop_map(Op::Add),
        2 => (0..5_u8).prop_map(Op::Remove),
        5 => (0..5_u8, time.clone()).prop_map(|(i, t)| Op::ToggleReady(i, t)),
        3 => (0..5_u8, time).prop_map(|(i, t)| Op::SetTransitionTime(i, t)),
        4 => (0..5_u8).prop_map(Op::ToggleAddress),
        2 => (0..5_u8).prop_map(Op::ToggleSelected),
        1 => (0..3_u8).prop_map(Op::LabelService),
        2 => Just(Op::TouchService),
        1 => Just(Op::EditEndpoints),
    ]
}

#[derive(Clone, Debug, Default)]
struct ModelPod {
    ready: bool,
    time: Option<i64>,
    has_address: bool,
    selected: bool,
}

/// The model of one controller: the content and the trigger time of its last write, and the transitions that it has seen.
#[derive(Debug, Default)]
struct ModelController {
    /// The first element is the Service's label value plus one, or 0 before the first write. The second has the ID and the readiness of
    /// each published pod.
    content: (u8, Vec<(u8, bool)>),
    trigger: Option<i64>,
    edited: bool,
    has_reconciled: bool,
    seen: BTreeMap<u8, i64>,
}

impl ModelController {
    fn reconcile(&mut self, pods: &BTreeMap<u8, ModelPod>, label: u8) {
        let selected: BTreeMap<u8, i64> =
            pods.iter().filter(|(_, p)| p.selected).filter_map(|(i, p)| Some((*i, p.time?))).collect();
        let unseen = selected.iter().filter(|(i, time)| self.seen.get(i).is_none_or(|seen| time > &seen));
        let earliest = unseen.map(|(_, time)| *time).min();
        self.seen = selected;
        let trigger =
            if std::mem::replace(&mut self.has_reconciled, true) { earliest } else { Some(CREATED) };
        let published = pods.iter().filter(|(_, p)| p.selected && p.has_address).map(|(i, p)| (*i, p.ready));
        let content = (label + 1, published.collect::<Vec<_>>());
        if self.content != content || self.edited {
            self.content = content;
            self.trigger = trigger;
            self.edited = false;
        }
    }
}

#[derive(Debug, Default)]
struct Model {
    pods: BTreeMap<u8, ModelPod>,
    label: u8,
    slice: ModelController,
    endpoints: ModelController,
}

impl Model {
    fn reconcile(&mut self) {
        self.slice.reconcile(&self.pods, self.label);
        self.endpoints.reconcile(&self.pods, self.label);
    }

    /// Applies a change to a pod of the model. `triggers_reconcile` specifies whether the real controllers reconcile after such a change.
    fn pod(&mut self, i: u8, triggers_reconcile: bool, change: impl FnOnce(&mut ModelPod)) {
        let Some(pod) = self.pods.get_mut(&i) else { return };
        let before = pod.selected;
        change(pod);
        if triggers_reconcile && (before || pod.selected) {
            self.reconcile();
        }
    }
}

fn change(sim: &mut Sim, i: u8, change: impl FnOnce(&mut PodWire)) {
    if sim.pods.contains_key(&format!("p{i}")) {
        sim.change_pod(&format!("p{i}"), change);
    }
}

fn apply(op: &Op, sim: &mut Sim, model: &mut Model) {
    match *op {
        Op::Add(i) if !model.pods.contains_key(&i) => {
            let mut fresh = pod(&format!("p{i}"), "web", "");
            fresh.metadata.uid = format!("uid-{i}-{}", model.slice.seen.len());
            fresh.status.pod_ip = String::new();
            fresh.status.pod_ips = Vec::new();
            fresh.status.conditions[0].status = "False".into();
            fresh.status.conditions[0].last_transition_time = Time::default();
            sim.pod(fresh);
            model.pods.insert(i, ModelPod { selected: true, ..ModelPod::default() });
            model.reconcile();
        }
        Op::Remove(i) if model.pods.contains_key(&i) => {
            sim.remove_pod(&format!("p{i}"));
            if model.pods.remove(&i).is_some_and(|p| p.selected) {
                model.reconcile();
            }
        }
        Op::Add(_) | Op::Remove(_) => {}
        Op::ToggleReady(i, time) => {
            change(sim, i, |p| {
                let condition = &mut p.status.conditions[0];
                condition.status = if condition.status == "True" { "False" } else { "True" }.into();
                condition.last_transition_time = rfc3339(CREATED + time).as_str().into();
            });
            model.pod(i, true, |p| (p.ready, p.time) = (!p.ready, Some(CREATED + time)));
        }
        Op::SetTransitionTime(i, time) => {
            change(sim, i, |p| {
                p.status.conditions[0].last_transition_time = rfc3339(CREATED + time).as_str().into();
            });
            model.pod(i, false, |p| p.time = Some(CREATED + time));
        }
        Op::ToggleAddress(i) => {
            change(sim, i, |p| {
                let ips = if p.status.pod_ips.is_empty() { vec![format!("10.1.0.{i}")] } else { Vec::new() };
                p.status.pod_ip = ips.first().cloned().unwrap_or_default();
                p.status.pod_ips = ips.into_iter().map(|ip| IpWire { ip }).collect();
            });
            model.pod(i, true, |p| p.has_address = !p.has_address);
        }
        Op::ToggleSelected(i) => {
            change(sim, i, |p| {
                let app = if p.metadata.labels.0[0].1 == "web" { "other" } else { "web" };
                p.metadata.labels = Pairs(vec![Pair("app".into(), app.into())]);
            });
            model.pod(i, true, |p| p.selected = !p.selected);
        }
        Op::LabelService(value) => {
            sim.change_service("web", |s| {
                s.metadata.labels = Pairs(vec![Pair("value".into(), value.to_string())]);
            });
            model.label = value;
            model.reconcile();
        }
        Op::TouchService => {
            sim.change_service("web", |s| s.metadata.annotations.0.push(Pair("note".into(), "new".into())));
            model.reconcile();
        }
        Op::EditEndpoints => {
            let mut edited: EndpointsWire = sim.endpoints["web"].clone();
            edited.metadata.labels.0.push(Pair("edited".into(), "by-hand".into()));
            sim.put_endpoints_as_other_client(edited);
            model.endpoints.edited = true;
        }
    }
}

fn trigger(meta: &MetaWire) -> Option<String> {
    meta.annotations.0.iter().find(|Pair(key, _)| key == keys::TRIGGER_TIME).map(|Pair(_, time)| time.clone())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn the_trigger_time_is_the_earliest_change_not_seen_before(ops in prop::collection::vec(op(), 1..40)) {
        let mut sim = Sim::new(100);
        let mut web = service("web", "web");
        web.metadata.creation_timestamp = rfc3339(CREATED).as_str().into();
        web.metadata.labels = Pairs(vec![Pair("value".into(), "0".into())]);
        sim.service(web);
        let mut model = Model::default();
        model.reconcile();
        sim.settle();
        for op in &ops {
            apply(op, &mut sim, &mut model);
            sim.settle();
            let slice = sim.slices_of("web").next().map(|s| trigger(&s.metadata));
            prop_assert_eq!(slice, Some(model.slice.trigger.map(rfc3339)), "slice after {:?}", op);
            let endpoints = trigger(&sim.endpoints["web"].metadata);
            prop_assert_eq!(endpoints, model.endpoints.trigger.map(rfc3339), "Endpoints after {:?}", op);
        }
    }
}
