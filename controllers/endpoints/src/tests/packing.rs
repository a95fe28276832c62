//! Compares the number of writes and the sizes of the slices with a model of Kubernetes' packing, starting from random existing slices. The
//! model covers only the choices that Kubernetes does not make arbitrarily.
//!
//! Packing is the assignment of endpoints to slices. A port group is a set of pods with the same ports, which can therefore share a slice.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use service_api::keys;
use service_client::objects::{
    EndpointConditionsWire, EndpointWire, MetaWire, OwnerWire, Pair, Pairs, PortWire, RefWire, SliceWire,
};

use super::server::{Sim, named_port, pod, service, with_ports};

const MAX: usize = 4;
/// The ID of the port group that has no ports. Pods are in the groups 0 and 1, and group 2 has a port that no pod has.
const PORTLESS_GROUP: u8 = 3;

/// An existing slice. Each entry of `members` has a pod's ID, and a flag that says whether the pod's endpoint is up to date.
#[derive(Clone, Debug)]
struct ExistingSlice {
    group: u8,
    members: Vec<(u8, bool)>,
    /// Whether the slice's labels are up to date.
    has_current_labels: bool,
    /// Whether the Service owns the slice.
    owned: bool,
}

fn slice() -> impl Strategy<Value = ExistingSlice> {
    let members = prop::collection::vec((0..24_u8, prop::bool::weighted(0.8)), 0..7);
    let (has_current_labels, owned) = (prop::bool::weighted(0.75), prop::bool::weighted(0.8));
    (0..=PORTLESS_GROUP, members, has_current_labels, owned).prop_map(
        |(group, members, has_current_labels, owned)| ExistingSlice {
            group,
            members,
            has_current_labels,
            owned,
        },
    )
}

/// Generates slices in which no pod appears twice, because Kubernetes would choose arbitrarily which copy to remove.
fn slices_without_duplicates() -> impl Strategy<Value = Vec<ExistingSlice>> {
    prop::collection::vec(slice(), 0..6).prop_map(|mut existing_slices| {
        let mut used = BTreeSet::new();
        for slice in &mut existing_slices {
            slice.members.retain(|(pod, _)| used.insert(*pod));
        }
        existing_slices
    })
}

/// The numbers of writes by verb, and the sizes of the resulting slices in each port group.
#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    creates: usize,
    updates: usize,
    deletes: usize,
    sizes: BTreeMap<u8, Vec<usize>>,
}

fn fill(size: &mut usize, unplaced: &mut usize) {
    let more = MAX.saturating_sub(*size).min(*unplaced);
    *size += more;
    *unplaced -= more;
}

/// The model of Kubernetes' packing. `desired` has the pods of each port group.
fn model(desired: &BTreeMap<u8, BTreeSet<u8>>, existing_slices: &[ExistingSlice]) -> Outcome {
    let mut outcome = Outcome::default();
    let mut deleted: Vec<&ExistingSlice> = existing_slices.iter().filter(|s| !s.owned).collect();
    let mut created: Vec<(u8, usize)> = Vec::new();
    for (group, pods) in desired {
        let (mut written, mut unchanged, mut unplaced) = (Vec::new(), Vec::new(), pods.len());
        for slice in existing_slices.iter().filter(|s| s.owned && s.group == *group) {
            let kept: Vec<_> = slice.members.iter().filter(|(pod, _)| pods.contains(pod)).collect();
            unplaced -= kept.len();
            let changed = kept.len() != slice.members.len() || kept.iter().any(|(_, is_current)| !is_current);
            match (changed, kept.len()) {
                (true, 0) => deleted.push(slice),
                (false, size) if slice.has_current_labels => unchanged.push(size),
                (_, size) => written.push(size),
            }
        }
        written.sort_unstable_by(|a, b| b.cmp(a));
        for size in &mut written {
            fill(size, &mut unplaced);
        }
        while unplaced > 0 {
            let fits = |size: &&mut usize| unplaced < MAX && **size + unplaced <= MAX;
            if let Some(best) = unchanged.iter_mut().filter(fits).max() {
                written.push(*best + unplaced);
                let taken = *best;
                unchanged.remove(unchanged.iter().position(|size| *size == taken).unwrap());
                unplaced = 0;
            } else {
                created.push((*group, unplaced.min(MAX)));
                unplaced -= unplaced.min(MAX);
            }
        }
        outcome.updates += written.len();
        outcome.sizes.entry(*group).or_default().extend(written.into_iter().chain(unchanged));
    }
    deleted.extend(existing_slices.iter().filter(|s| s.owned && !desired.contains_key(&s.group)));
    if existing_slices.len() == deleted.len() && created.is_empty() {
        match deleted[..] {
            [only] if only.group == PORTLESS_GROUP && only.members.is_empty() && only.has_current_labels => {
                outcome.sizes.entry(PORTLESS_GROUP).or_default().push(0);
                deleted.clear();
            }
            _ => created.push((PORTLESS_GROUP, 0)),
        }
    }
    let reused = deleted.iter().filter(|s| s.owned).count().min(created.len());
    outcome.updates += reused;
    outcome.creates = created.len() - reused;
    outcome.deletes = deleted.len() - reused;
    for (group, size) in created {
        outcome.sizes.entry(group).or_default().push(size);
    }
    for sizes in outcome.sizes.values_mut() {
        sizes.sort_unstable();
    }
    outcome.sizes.retain(|_, sizes| !sizes.is_empty());
    outcome
}

fn port_number(group: u8) -> i32 {
    8080 + i32::from(group)
}

fn slice_object(index: usize, existing: &ExistingSlice) -> SliceWire {
    let endpoint = |(i, is_current): &(u8, bool)| EndpointWire {
        addresses: vec![format!("10.1.0.{i}")],
        conditions: EndpointConditionsWire {
            ready: Some(*is_current),
            serving: Some(*is_current),
            terminating: Some(false),
        },
        target_ref: Some(RefWire {
            kind: Some("Pod".into()),
            namespace: Some("default".into()),
            name: Some(format!("p{i}")),
            uid: Some(format!("uid-of-p{i}-10.1.0.{i}")),
            ..RefWire::default()
        }),
        node_name: Some("n1".into()),
        zone: Some("zone-a".into()),
        ..EndpointWire::default()
    };
    let mut labels = vec![
        Pair(keys::MANAGED_BY.to_owned(), keys::SLICE_MANAGER.to_owned()),
        Pair(keys::SERVICE_NAME.to_owned(), "web".to_owned()),
    ];
    if !existing.has_current_labels {
        labels.push(Pair("odd".into(), "label".into()));
    }
    labels.sort();
    let owner = OwnerWire {
        api_version: "v1".into(),
        kind: "Service".into(),
        name: "web".into(),
        uid: if existing.owned { "uid-of-service-web" } else { "another" }.into(),
        ..OwnerWire::default()
    };
    let port = PortWire {
        name: Some(String::new()),
        protocol: Some("TCP".into()),
        port: Some(port_number(existing.group)),
        ..PortWire::default()
    };
    SliceWire {
        metadata: MetaWire {
            name: format!("existing-{index}"),
            namespace: "default".into(),
            uid: format!("uid-existing-{index}"),
            labels: Pairs(labels),
            owner_references: vec![owner],
            ..MetaWire::default()
        },
        address_type: "IPv4".into(),
        endpoints: existing.members.iter().map(endpoint).collect(),
        ports: if existing.group == PORTLESS_GROUP { Vec::new() } else { vec![port] },
    }
}

fn actual_outcome(pods: &BTreeSet<u8>, existing_slices: &[ExistingSlice]) -> Outcome {
    let mut sim = Sim::new(MAX);
    for i in pods {
        let pod = pod(&format!("p{i}"), "web", &format!("10.1.0.{i}"));
        sim.pod(with_ports(pod, &[("http", port_number(i % 2), "TCP")]));
    }
    for (index, existing) in existing_slices.iter().enumerate() {
        // The pods that are gone were unready, so no slice has to be emptied before its deletion.
        let members =
            existing.members.iter().map(|(pod, is_current)| (*pod, *is_current && pods.contains(pod)));
        let existing = ExistingSlice { members: members.collect(), ..existing.clone() };
        sim.put_slice_as_other_client(slice_object(index, &existing));
    }
    let mut web = service("web", "web");
    web.spec.ports = vec![named_port("", 80, "http")];
    sim.service(web);
    sim.settle();
    let count = |verb| sim.writes.get(&("endpointslices", verb)).copied().unwrap_or_default();
    let mut outcome = Outcome {
        creates: count("create"),
        updates: count("update"),
        deletes: count("delete"),
        sizes: BTreeMap::new(),
    };
    for slice in sim.slices_of("web") {
        let group =
            slice.ports.first().map_or(PORTLESS_GROUP, |p| u8::try_from(p.port.unwrap() - 8080).unwrap());
        outcome.sizes.entry(group).or_default().push(slice.endpoints.len());
    }
    for sizes in outcome.sizes.values_mut() {
        sizes.sort_unstable();
    }
    outcome
}

/// Applies the only intended difference from upstream. If all pods of a slice now have other ports, our controller updates the slice's
/// ports, whereas upstream redistributes the pods.
fn with_new_ports(desired: &BTreeMap<u8, BTreeSet<u8>>, slice: &ExistingSlice) -> ExistingSlice {
    let group_of = |pod: &u8| desired.iter().find(|(_, pods)| pods.contains(pod)).map(|(group, _)| *group);
    match slice.members.iter().find_map(|(pod, _)| group_of(pod)) {
        Some(group) if slice.members.iter().all(|(pod, _)| group_of(pod) != Some(slice.group)) => {
            ExistingSlice { group, has_current_labels: false, ..slice.clone() }
        }
        _ => slice.clone(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn slices_are_packed_with_the_same_writes_as_upstream(
        pods in prop::collection::btree_set(0..20_u8, 0..14),
        existing_slices in slices_without_duplicates(),
    ) {
        let mut desired: BTreeMap<u8, BTreeSet<u8>> = BTreeMap::new();
        for i in &pods {
            desired.entry(i % 2).or_default().insert(*i);
        }
        let updated: Vec<ExistingSlice> = existing_slices.iter().map(|slice| with_new_ports(&desired, slice)).collect();
        prop_assert_eq!(actual_outcome(&pods, &existing_slices), model(&desired, &updated));
    }
}
