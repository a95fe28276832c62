//! Tests the mirroring controller. It copies a user's Endpoints object into EndpointSlices, which are called the mirror.

use service_api::keys;
use service_client::objects::{AddressWire, Pair, RefWire};
use service_controller::controller::{ControllerId, Key};
use service_controller::reconcile::pacing::Urgency;

use super::objects::{endpoints, only_slice, service_without_selector};
use super::server::Sim;
use crate::mirroring::plan::plan;

#[test]
fn a_mirror_copies_the_resource_version_in_a_target_ref() {
    let mut sim = Sim::new(100);
    sim.service(service_without_selector("custom"));
    let mut custom = endpoints("custom", &["10.1.0.9"]);
    custom.subsets[0].addresses[0].target_ref = Some(RefWire {
        kind: Some("Pod".into()),
        namespace: Some("default".into()),
        name: Some("p9".into()),
        resource_version: Some("7".into()),
        ..RefWire::default()
    });
    sim.put_endpoints_as_other_client(custom.clone());
    sim.settle();
    let target = only_slice(&sim, "custom").endpoints[0].target_ref.clone();
    assert_eq!(target, custom.subsets[0].addresses[0].target_ref);
}

#[test]
fn custom_endpoints_are_mirrored_immediately_and_repairs_are_debounced() {
    let mut sim = Sim::new(100);
    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.9"]));
    let urgencies = |sim: &mut Sim| -> Vec<Urgency> {
        let work = sim.take_work().into_iter();
        work.filter(|(key, _)| key.controller == ControllerId::Mirrors).map(|(_, urgency)| urgency).collect()
    };
    assert_eq!(urgencies(&mut sim).last(), Some(&Urgency::Now));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.8"]));
    sim.settle();
    let mut edited = only_slice(&sim, "custom").clone();
    edited.endpoints.clear();
    sim.put_slice_as_other_client(edited);
    assert_eq!(urgencies(&mut sim), [Urgency::Debounced], "the repair is debounced");
}

#[test]
fn a_label_that_the_endpoints_do_not_have_is_removed_from_the_mirror() {
    let mut sim = Sim::new(100);
    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.9"]));
    sim.settle();
    let original = only_slice(&sim, "custom").metadata.labels.clone();
    let mut edited = only_slice(&sim, "custom").clone();
    edited.metadata.labels.0.push(Pair(keys::HEADLESS.into(), String::new()));
    sim.put_slice_as_other_client(edited);
    assert_eq!(sim.settle(), 1);
    assert_eq!(only_slice(&sim, "custom").metadata.labels, original);
}

#[test]
fn recreated_endpoints_adopt_the_existing_mirror() {
    let mut sim = Sim::new(100);
    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.9"]));
    sim.settle();
    let name = only_slice(&sim, "custom").metadata.name.clone();
    let mut recreated = endpoints("custom", &["10.1.0.9"]);
    recreated.metadata.uid = "uid-of-other-endpoints".into();
    sim.endpoints.insert("custom".into(), recreated.clone());
    sim.restart();
    sim.put_endpoints_as_other_client(recreated);
    assert_eq!(sim.settle(), 1);
    let slice = only_slice(&sim, "custom");
    assert_eq!(
        slice.metadata.name, name,
        "the slice is updated in place, so the Service keeps its endpoints"
    );
    assert_eq!(slice.metadata.owner_references[0].uid, "uid-of-other-endpoints");
}

#[test]
fn an_endpoint_is_identified_by_its_address_hostname_and_target() {
    type Change = fn(&mut AddressWire);
    // Each case has a description, a change of the first address, and the expected numbers of added and removed endpoints.
    let changes: [(&str, Change, (usize, usize)); 6] = [
        ("another object with the same name", |a| target(a).uid = Some("uid-of-another".into()), (0, 0)),
        ("another node", |a| a.node_name = Some("n2".into()), (0, 0)),
        ("another host name", |a| a.hostname = "db-1".into(), (1, 1)),
        ("another object", |a| target(a).name = Some("db-1".into()), (1, 1)),
        ("no object", |a| a.target_ref = None, (1, 1)),
        ("another address", |a| a.ip = "10.1.0.8".into(), (1, 1)),
    ];
    for (case, change, expected_counts) in changes {
        let mut sim = Sim::new(100);
        sim.service(service_without_selector("custom"));
        let mut custom = endpoints("custom", &["10.1.0.9", "10.1.0.10"]);
        let address = &mut custom.subsets[0].addresses[0];
        address.hostname = "db-0".into();
        address.target_ref = Some(RefWire {
            kind: Some("Database".into()),
            namespace: Some("default".into()),
            name: Some("db-0".into()),
            uid: Some("uid-of-db-0".into()),
            ..RefWire::default()
        });
        sim.put_endpoints_as_other_client(custom.clone());
        sim.settle();
        change(&mut custom.subsets[0].addresses[0]);
        sim.put_endpoints_as_other_client(custom);
        let state = sim.context.state.lock();
        let key = Key::new(ControllerId::Mirrors, &"default".into(), &"custom".into());
        let object = state.endpoints(&key).unwrap();
        let plan = plan(&key.name, &object, object.subsets.as_ref().unwrap(), &state.slices(&key), 1000);
        assert_eq!((plan.writes.len(), (plan.added, plan.removed)), (1, expected_counts), "{case}");
    }
}

fn target(address: &mut AddressWire) -> &mut RefWire {
    address.target_ref.as_mut().unwrap()
}
