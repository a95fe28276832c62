//! Tests that each index of the cache gives the same results as a linear search.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use service_client::objects::{EndpointWire, MetaWire, RefWire, SliceWire};
use service_client::text::{Labels, Text};

use super::server::{node, pod, service};
use crate::cache::Index;
use crate::cache::pods::PodIndex;
use crate::cache::slice_set::SliceSet;
use crate::objects::{Interners, Pod, Slice};

type Pairs = Vec<(Text, Text)>;

fn labels() -> impl Strategy<Value = Pairs> {
    prop::collection::btree_map("[abc]", "[xy]", 0..3)
        .prop_map(|map| map.into_iter().map(|(k, v)| (k.into(), v.into())).collect())
}

#[derive(Clone, Debug)]
enum Op {
    /// Stores the pod with this number and these labels.
    Pod(u8, Pairs),
    DeletePod(u8),
    /// Sets or removes the selector of the Service with this number.
    Select(u8, Option<Pairs>),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (0..8_u8, labels()).prop_map(|(i, l)| Op::Pod(i, l)),
        1 => (0..8_u8).prop_map(Op::DeletePod),
        2 => (0..4_u8, prop::option::of(labels().prop_filter("empty", |l| !l.is_empty()))).prop_map(|(i, l)| Op::Select(i, l)),
    ]
}

proptest! {
    #[test]
    fn the_pod_index_matches_a_linear_search(ops in prop::collection::vec(op(), 1..60)) {
        let mut shared = Interners::default();
        let mut pod_index = PodIndex::default();
        let mut pods: Vec<Option<Labels>> = vec![None; 8];
        let mut selectors: Vec<Option<Labels>> = vec![None; 4];
        for op in ops {
            let before = linear_search(&pods, &selectors);
            let notified: BTreeSet<String> = match op {
                Op::Pod(i, pairs) => {
                    let labels: Labels = pairs.into_iter().collect();
                    let (new, _) = Pod::read(&pod(&format!("p{i}"), "", "10.0.0.1"), &mut shared);
                    pods[usize::from(i)] = Some(labels.clone());
                    pod_index.apply(new, &labels).services.iter().map(|(s, _)| s.to_string()).collect()
                }
                Op::DeletePod(i) => {
                    pods[usize::from(i)] = None;
                    pod_index.remove(&format!("p{i}")).services.iter().map(|(s, _)| s.to_string()).collect()
                }
                Op::Select(i, pairs) => {
                    let selector: Option<Labels> = pairs.map(|p| p.into_iter().collect());
                    pod_index.select(&format!("s{i}").into(), selector.as_ref());
                    selectors[usize::from(i)] = selector;
                    (0..4).map(|i| format!("s{i}")).collect()
                }
            };
            let after = linear_search(&pods, &selectors);
            for i in 0..4 {
                let name = format!("s{i}");
                let found: BTreeSet<String> = pod_index.pods_of(&name).map(|p| p.name.to_string()).collect();
                prop_assert_eq!(&found, &after[i]);
                prop_assert_eq!(pod_index.count(&name), found.len());
                for p in 0..8 {
                    let pod = format!("p{p}");
                    prop_assert_eq!(pod_index.pod_of(&name, &pod).is_some(), found.contains(&pod));
                }
                if before[i] != after[i] {
                    prop_assert!(notified.contains(&name), "{} was not notified", name);
                }
            }
        }
    }
}

fn linear_search(pods: &[Option<Labels>], selectors: &[Option<Labels>]) -> Vec<BTreeSet<String>> {
    let matching = |selector: &Option<Labels>| {
        let Some(selector) = selector else { return BTreeSet::new() };
        let is_selected = |labels: &Option<Labels>| labels.as_ref().is_some_and(|l| l.contain_all(selector));
        pods.iter().enumerate().filter(|(_, l)| is_selected(l)).map(|(i, _)| format!("p{i}")).collect()
    };
    selectors.iter().map(matching).collect()
}

#[derive(Clone, Debug)]
enum SliceOp {
    /// Stores a slice: its number, whether it is IPv6, and the pods of its endpoints.
    Put(u8, bool, BTreeSet<u8>),
    Remove(u8),
}

fn slice_op() -> impl Strategy<Value = SliceOp> {
    prop_oneof![
        3 => (0..4_u8, any::<bool>(), prop::collection::btree_set(0..6_u8, 0..4))
            .prop_map(|(i, v6, pods)| SliceOp::Put(i, v6, pods)),
        1 => (0..4_u8).prop_map(SliceOp::Remove),
    ]
}

fn slice_of(name: u8, v6: bool, pods: &BTreeSet<u8>, shared: &mut Interners) -> Arc<Slice> {
    let endpoint = |pod: &u8| EndpointWire {
        addresses: vec![if v6 { format!("fd00::{pod}") } else { format!("10.0.0.{pod}") }],
        target_ref: Some(RefWire {
            kind: Some("Pod".into()),
            namespace: Some("default".into()),
            name: Some(format!("p{pod}")),
            ..RefWire::default()
        }),
        ..EndpointWire::default()
    };
    let metadata = MetaWire { name: format!("s{name}"), namespace: "default".into(), ..MetaWire::default() };
    let wire = SliceWire {
        metadata,
        address_type: if v6 { "IPv6" } else { "IPv4" }.into(),
        endpoints: pods.iter().map(endpoint).collect(),
        ..SliceWire::default()
    };
    Arc::new(Slice::read(wire, shared))
}

proptest! {
    #[test]
    fn a_set_of_slices_finds_the_slices_of_a_pod(ops in prop::collection::vec(slice_op(), 1..40)) {
        let (mut shared, mut set) = (Interners::default(), SliceSet::indexed());
        let mut model: BTreeMap<u8, (bool, BTreeSet<u8>)> = BTreeMap::new();
        for op in ops {
            match op {
                SliceOp::Put(i, v6, pods) => {
                    set.put(slice_of(i, v6, &pods, &mut shared));
                    model.insert(i, (v6, pods));
                }
                SliceOp::Remove(i) => {
                    prop_assert_eq!(set.remove(&format!("s{i}")).is_some(), model.remove(&i).is_some());
                }
            }
            let is_duplicated = |family: bool, pod: u8| {
                model.values().filter(|(v6, pods)| *v6 == family && pods.contains(&pod)).count() > 1
            };
            let has_duplicates = (0..6).any(|pod| is_duplicated(false, pod) || is_duplicated(true, pod));
            set.settle();
            for pod in 0..6_u8 {
                let name: Text = format!("p{pod}").into();
                let found = set.holding(std::iter::once(&name));
                if has_duplicates {
                    prop_assert_eq!(found, None, "duplicates require a full scan");
                    continue;
                }
                let found: BTreeSet<String> =
                    found.unwrap().into_iter().map(|at| set.slices()[at].name.to_string()).collect();
                let holds = model.iter().filter(|(_, (_, pods))| pods.contains(&pod));
                let expected: BTreeSet<String> = holds.map(|(i, _)| format!("s{i}")).collect();
                prop_assert_eq!(set.holds(&name), !expected.is_empty());
                prop_assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn nodes_are_counted_by_zone_and_found_by_their_pods(
        ops in prop::collection::vec((0..4_u8, prop::option::of(prop::option::of("[ab]"))), 1..40),
        node_numbers in prop::collection::vec(0..5_u8, 6),
    ) {
        let mut index = Index::default();
        index.apply_service(&service("web", "web"));
        for (i, number) in node_numbers.iter().enumerate() {
            let mut placed = pod(&format!("p{i}"), "web", &format!("10.0.0.{i}"));
            placed.spec.node_name = format!("n{number}");
            index.apply_pod(&placed);
        }
        let mut model: BTreeMap<u8, Option<String>> = BTreeMap::new();
        // The outer `None` deletes the Node. The inner `None` stores the Node without a zone.
        for (i, zone) in ops {
            let name = format!("n{i}");
            let (change, before) = if let Some(zone) = zone {
                (index.apply_node(&node(&name, zone.as_deref())), model.insert(i, zone))
            } else {
                (index.delete_node(&name), model.remove(&i))
            };
            prop_assert_eq!(index.all_nodes_have_zones(), model.values().all(Option::is_some));
            let is_relevant = before != model.get(&i).cloned() && node_numbers.contains(&i);
            prop_assert_eq!(!change.services.is_empty(), is_relevant);
        }
    }
}
