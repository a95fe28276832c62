//! Tests of the plan for one Service.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated. The *holder* is the Service that the record names as its
//! parent.

use rstest::rstest;
use serde_json::{Value, json};
use service_allocators::{PortSharing, ServiceKey, pools};

use super::log::{StoredWrites, is_allocated_by_server};
use super::plan::{Plan, decide};
use super::problem::Reason;
use super::rejections::Rejections;
use crate::desired::desired_records;
use crate::ledger::{CachedService, Changes, Ledger, LedgerCache, RecordKind};

/// A cache with the ranges 10.96.0.0/24 and 30000-32767.
fn with_cache(test: impl FnOnce(&mut LedgerCache)) {
    let ledger = Ledger::new("30000-32767".parse().unwrap(), PortSharing::WithinService, |_: Changes| {});
    ledger.with(|cache| {
        let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/24"]}});
        cache.set_cidr(&serde_json::from_value(cidr).unwrap());
        test(cache);
    });
}

fn key(name: &str) -> ServiceKey {
    ServiceKey::new("shop", name)
}

fn service(name: &str, uid: &str, spec: &Value) -> k8s_openapi::api::core::v1::Service {
    let metadata = json!({"name": name, "namespace": "shop", "uid": uid, "resourceVersion": "5"});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

/// A NodePort Service without values.
fn pending_spec() -> Value {
    json!({"type": "NodePort", "ports": [{"port": 80}]})
}

/// A NodePort Service with the cluster IP 10.96.0.77 and the node port 30011.
fn complete_spec() -> Value {
    json!({"type": "NodePort", "clusterIP": "10.96.0.77", "clusterIPs": ["10.96.0.77"],
        "ports": [{"port": 80, "nodePort": 30011}]})
}

/// Stores the records that the controller creates for this Service, but not the Service.
fn store_records(cache: &mut LedgerCache, name: &str, uid: &str, spec: &Value) {
    let cached = CachedService::of(&key(name), uid.into(), &service(name, uid, spec));
    for desired in desired_records(cache, &key(name), &cached) {
        let mut record = desired.assumed(0);
        record.version = 3;
        cache.set_record(record, 0);
    }
}

fn plan(cache: &LedgerCache, name: &str) -> Plan {
    decide(cache, &key(name), &[], 0, &mut rand::rng())
}

fn released(plan: &Plan) -> Vec<&str> {
    plan.releases.iter().map(|record| &*record.name).collect()
}

#[test]
fn decide_reuses_the_records_of_a_crashed_leader_for_the_same_fields() {
    with_cache(|cache| {
        let mut spec =
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]});
        cache.set_service(&service("web", "a", &spec), 0);
        spec["clusterIPs"] = json!(["10.96.0.77"]);
        spec["ports"][0]["nodePort"] = json!(32204);
        spec["healthCheckNodePort"] = json!(31000);
        store_records(cache, "web", "a", &spec);

        let plan = plan(cache, "web");
        assert_eq!((plan.creates.len(), plan.reclaims.len(), plan.releases.len()), (0, 3, 0));
        let chosen: Vec<String> = plan.chosen.iter().map(ToString::to_string).collect();
        let expected = [
            "allocated clusterIP 10.96.0.77 from the upper band of 10.96.0.0/24",
            "allocated nodePort 32204 from the upper band of 30000-32767",
            "allocated healthCheckNodePort 31000 from the upper band of 30000-32767",
        ];
        assert_eq!(chosen, expected);
    });
}

/// The records were created for the Service `holder` with the UID `a`. Each case gives that Service's current UID and spec, if it exists.
#[rstest]
#[case::deleted(None)]
#[case::recreated(Some(("b", pending_spec())))]
#[case::lost_a_race(Some(("a", pending_spec())))]
#[case::dropped_the_values(Some(("a", json!({"type": "ExternalName", "externalName": "example.com"}))))]
fn decide_waits_for_a_holder_that_does_not_have_the_value(#[case] holder: Option<(&str, Value)>) {
    with_cache(|cache| {
        store_records(cache, "holder", "a", &complete_spec());
        if let Some((uid, spec)) = holder {
            cache.set_service(&service("holder", uid, &spec), 0);
        }
        cache.set_service(&service("web", "c", &complete_spec()), 0);

        let waiting = plan(cache, "web");
        assert!(
            waiting.awaits_release && waiting.problems.is_empty() && !waiting.has_writes(),
            "{waiting:?}"
        );
        assert_eq!(released(&plan(cache, "holder")), ["10.96.0.77", "30011"]);

        cache.remove_record(RecordKind::Address, "10.96.0.77", 0);
        cache.remove_record(RecordKind::Port, "30011", 0);
        let requested: Vec<String> = plan(cache, "web").requested.iter().map(ToString::to_string).collect();
        let expected = [
            "allocated clusterIP 10.96.0.77 from the upper band of 10.96.0.0/24, as requested",
            "allocated nodePort 30011 from the lower band of 30000-32767, as requested",
        ];
        assert_eq!(requested, expected);
    });
}

#[rstest]
#[case::holder_has_the_values(true)]
#[case::records_of_another_client(false)]
fn decide_reports_a_record_that_will_not_be_released(#[case] has_holder: bool) {
    with_cache(|cache| {
        store_records(cache, "holder", "a", &complete_spec());
        if has_holder {
            cache.set_service(&service("holder", "a", &complete_spec()), 0);
        } else {
            for mut record in cache.records().cloned().collect::<Vec<_>>() {
                record.parent_uid = None;
                cache.set_record(record, 0);
            }
        }
        cache.set_service(&service("web", "c", &complete_spec()), 0);

        let plan = plan(cache, "web");
        let reasons: Vec<Reason> = plan.problems.iter().map(|problem| problem.reason).collect();
        assert_eq!(reasons, [Reason::ClusterIpAlreadyAllocated, Reason::PortAlreadyAllocated]);
        assert!(!plan.awaits_release);
    });
}

#[test]
fn decide_repairs_a_deleted_record_without_calling_it_an_allocation() {
    with_cache(|cache| {
        cache.set_service(&service("web", "a", &complete_spec()), 0);
        store_records(cache, "web", "a", &complete_spec());
        assert!(!plan(cache, "web").has_writes());
        cache.remove_record(RecordKind::Port, "30011", 0);

        let plan = plan(cache, "web");
        assert_eq!((plan.creates.len(), plan.requested.len()), (1, 0));
    });
}

#[test]
fn decide_reclaims_a_requested_record_if_its_create_got_no_response() {
    with_cache(|cache| {
        cache.set_service(&service("web", "a", &complete_spec()), 0);
        for desired in plan(cache, "web").creates {
            cache.set_record(desired.assumed(0), 0);
        }
        assert_eq!(plan(cache, "web").reclaims.len(), 2);
    });
}

#[rstest]
#[case::another_port_is_free(false, &["30011"])]
#[case::the_range_is_full(true, &[])]
fn decide_reuses_the_node_port_of_a_removed_port_only_if_the_range_is_full(
    #[case] is_full: bool,
    #[case] releases: &[&str],
) {
    with_cache(|cache| {
        let last_port = if is_full { 30011 } else { 30012 };
        let range =
            json!({"metadata": {"name": "kubernetes"}, "spec": {"firstPort": 30011, "lastPort": last_port}});
        cache.set_port_range(&serde_json::from_value(range).unwrap());
        let mut spec = complete_spec();
        spec["ports"][0]["name"] = json!("http");
        store_records(cache, "web", "a", &spec);
        spec["ports"] = json!([{"name": "admin", "port": 9000}]);
        cache.set_service(&service("web", "a", &spec), 0);

        let plan = plan(cache, "web");
        assert_eq!(released(&plan), releases);
        assert_eq!(plan.patch.unwrap()["spec"]["ports"][0]["nodePort"], last_port);
    });
}

#[test]
fn an_allocation_is_logged_only_once_its_last_write_is_stored() {
    with_cache(|cache| {
        let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30011}]});
        cache.set_service(&service("web", "a", &spec), 0);
        let plan = plan(cache, "web");
        let logged = |stored: &StoredWrites<'_>| -> Vec<String> {
            stored.allocations(&plan).map(|allocated| allocated.subject.field.to_string()).collect()
        };

        let mut stored = StoredWrites::default();
        assert!(logged(&stored).is_empty());
        stored.created.extend(&plan.creates);
        assert_eq!(logged(&stored), ["nodePort"], "a requested value is logged once its record is stored");
        stored.patched = true;
        assert_eq!(logged(&stored), ["nodePort", "clusterIP"]);
    });
}

#[test]
fn is_allocated_by_server_recognizes_an_ip_address_without_a_uid() {
    with_cache(|cache| {
        cache.set_service(&service("web", "a", &complete_spec()), 0);
        store_records(cache, "web", "a", &complete_spec());
        assert!(!is_allocated_by_server(cache, &key("web")));

        let mut address = cache.record(RecordKind::Address, "10.96.0.77").unwrap().clone();
        address.parent_uid = None;
        cache.set_record(address, 0);
        assert!(is_allocated_by_server(cache, &key("web")));
    });
}

#[rstest]
#[case::never_in_a_service(false, 0)]
#[case::released_by_a_service(true, 1)]
fn remove_record_cools_down_only_a_node_port_that_a_service_had(
    #[case] was_patched: bool,
    #[case] cooling: usize,
) {
    with_cache(|cache| {
        let pool = json!({"metadata": {"name": "gold"}, "spec": {
            "nodePorts": [{"firstPort": 30011, "lastPort": 30012}], "coolDownSeconds": 600}});
        cache.tracker.set_pool(&serde_json::from_value(pool).unwrap());
        cache.set_service(
            &service("web", "a", &if was_patched { complete_spec() } else { pending_spec() }),
            0,
        );
        store_records(cache, "web", "a", &complete_spec());

        cache.remove_service(&key("web"), 0);
        cache.remove_record(RecordKind::Port, "30011", 0);
        assert_eq!(cache.pool_state().cooling_down("gold", 1, 10).len(), cooling);
    });
}

/// Recreates `web` in a pool with this spec. The records of the deleted Service still exist.
fn recreate_in_pool(cache: &mut LedgerCache, mut spec: Value) {
    spec["serviceSelector"] = json!({});
    spec["addresses"] = json!(["10.96.0.64/26"]);
    cache.set_pool(serde_json::from_value(json!({"metadata": {"name": "gold"}, "spec": spec})).unwrap());
    store_records(cache, "web", "a", &complete_spec());
    cache.set_service(&service("web", "b", &pending_spec()), 0);
}

#[rstest]
#[case::cool_down(json!({"coolDownSeconds": 300}), "10.96.0.77")]
#[case::reserved(json!({"reservations": [{"namespace": "shop", "name": "web", "address": "10.96.0.77"}]}), "10.96.0.77")]
#[case::another_is_reserved(json!({"reservations": [{"namespace": "shop", "name": "web", "address": "10.96.0.99"}]}), "10.96.0.99")]
fn decide_does_not_count_the_address_of_a_deleted_namesake_as_taken(
    #[case] pool: Value,
    #[case] expected: &str,
) {
    with_cache(|cache| {
        recreate_in_pool(cache, pool);
        let plan = plan(cache, "web");
        assert_eq!(released(&plan).contains(&"10.96.0.77"), expected != "10.96.0.77");
        assert_eq!(plan.patch.unwrap()["spec"]["clusterIP"], expected);
    });
}

#[test]
fn decide_waits_only_briefly_for_the_finalizer_of_the_previous_address() {
    with_cache(|cache| {
        recreate_in_pool(cache, json!({"coolDownSeconds": 300}));
        let mut address = cache.record(RecordKind::Address, "10.96.0.77").unwrap().clone();
        address.is_being_deleted = true;
        cache.set_record(address, 0);

        let waiting = plan(cache, "web");
        assert!(waiting.awaits_release && waiting.patch.is_none(), "{waiting:?}");
        let later = decide(cache, &key("web"), &[], 5, &mut rand::rng());
        assert_ne!(later.patch.unwrap()["spec"]["clusterIP"].as_str().unwrap(), "10.96.0.77");
    });
}

#[rstest]
#[case::the_port("nodePort: Invalid value: 30011: denied", &["30011"])]
#[case::the_address("failed to allocate IP 10.96.0.5.", &["10.96.0.5"])]
#[case::another_address("10.96.0.51 is reserved", &["10.96.0.5", "30011"])]
#[case::no_value("denied", &["10.96.0.5", "30011"])]
fn rejections_avoid_the_values_that_the_message_names_or_else_all_chosen_values(
    #[case] message: &str,
    #[case] expected: &[&str],
) {
    let mut rejections = Rejections::default();
    let chosen = [pools::Value::Address("10.96.0.5".parse().unwrap()), pools::Value::Port(30011)];
    rejections.record(&chosen, message);
    let avoided: Vec<String> = rejections.values().iter().map(ToString::to_string).collect();
    assert_eq!(avoided, expected);
}

#[test]
fn rejections_lengthen_the_pause_if_every_value_is_rejected() {
    let mut rejections = Rejections::default();
    let pauses: Vec<u64> = (30000..30022)
        .map(|port| rejections.record(&[pools::Value::Port(port)], &format!("{port} is denied")).as_secs())
        .collect();
    assert_eq!(pauses[15..], [0, 1, 2, 4, 8, 10, 10]);
}
