//! Tests the checks before and after a restore, and the states of reservations that they count.

use rstest::rstest;
use serde_json::{Value, json};
use service_allocators::admission::Enforcer;
use service_client::objects::ObjectKind;

use super::codes::edited;
use super::{CIDR, STORED_SERVICE};
use crate::check::{CheckReport, Scope, check};
use crate::explain::reservations::Reservations;
use crate::explain::{Lookup, Settings, Snapshot, Subject};
use crate::input::{Input, OTHER_SERVICES, Object, WEBHOOK_CONFIGURATIONS};

const EXPORT: &str = "{apiVersion: service-control-plane.io/v1alpha1, kind: ServicePool, metadata: {name: export-1, \
    labels: {service-control-plane.io/export: All}, annotations: {service-control-plane.io/reserved-ports: '30080=80'}}, spec: {reservations: \
    [{namespace: default, name: web, address: 10.96.0.9}, {namespace: default, name: web, nodePort: 30080}]}}";
const LABEL: &str = "service-control-plane.io/export: All => team: shop";
const BALANCER_EXPORT: &str = "{apiVersion: service-control-plane.io/v1alpha1, kind: LoadBalancerPool, metadata: {name: export-1, \
    labels: {service-control-plane.io/export: All}}, spec: {reservations: [{namespace: default, name: web, address: 192.0.2.7}]}}";
const LAN: &str = "{apiVersion: service-control-plane.io/v1alpha1, kind: LoadBalancerPool, metadata: {name: lan, uid: l}, spec: {addresses: [192.0.2.0/28]}}";
const OTHER_ADDRESS: &str = "10.96.0.9 => 10.96.0.10";
const SWAPPED_PORTS: &str = "{port: 80, nodePort: 30080} => {name: a, port: 80, nodePort: 30081}, {name: b, port: 81, nodePort: 30080}";
const PENDING: &str = "NodePort => LoadBalancer";
const ASSIGNED: &str = "30080}]} => 30080}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}";

/// A cluster with these objects, and files that are a change to it.
fn input(cluster: &[&str], files: &[&str]) -> Input {
    let mut input = Input::new(Snapshot::of_server(Subject::All), "default");
    input.snapshot().mark_known(ObjectKind::Pools);
    for (file, objects) in [("export.yaml", files), ("", cluster), ("", &[CIDR])] {
        for text in objects.iter().filter(|text| !text.is_empty()) {
            let value: Value = serde_saphyr::from_str(text).unwrap();
            let group = value["apiVersion"].as_str().unwrap().split_once('/').map_or("", |(group, _)| group);
            let json = value.to_string();
            let object =
                Object::new(group, value["kind"].as_str().unwrap(), json.as_bytes()).at(file, 1, &|_| 1);
            if file.is_empty() { input.add(object) } else { input.add_change(object) }.unwrap();
        }
    }
    input
}

fn of_files() -> Scope {
    Scope { only_changed: true, ..Scope::default() }
}

fn report(input: Input, scope: &Scope) -> CheckReport {
    check(&input.finish(0), scope, &Settings::default())
}

fn labels(report: &CheckReport) -> Vec<String> {
    let found = report.findings.iter().filter(|found| found.code.starts_with("Reservation"));
    found.map(|found| format!("{} {}", found.severity, found.code)).collect()
}

fn web(edits: &[&str]) -> String {
    edited(&[STORED_SERVICE], edits)
}

#[rstest]
#[case(web(&[PENDING, ASSIGNED]), ["has it", "has it", "has it"])]
#[case(String::new(), ["does not exist"; 3])]
#[case(web(&[OTHER_ADDRESS, SWAPPED_PORTS, PENDING]), ["has 10.96.0.10 instead", "has it on another port", "does not have it"])]
#[case(web(&[PENDING, ASSIGNED, "name: web => name: early"]), ["cannot get it: Service default/early has it"; 3])]
fn each_reservation_has_a_state_in_every_sort_of_pool(
    #[case] service: String,
    #[case] expected: [&str; 3],
    #[values(&[][..], &[LABEL], &[LABEL, "spec: { => spec: {addresses: [RANGE], "])] edits: &[&str],
) {
    let pool = edited(&[EXPORT], edits)
        .replace("RANGE]", "10.96.0.0/24], nodePorts: [{firstPort: 30080, lastPort: 30099}]");
    let balancer_pool = edited(&[BALANCER_EXPORT], edits).replace("RANGE", "192.0.2.7/32");
    let snapshot = input(&[&service, &pool, &balancer_pool, LAN], &[]).finish(0);
    let lookup = Lookup::new(&snapshot, 0, false);
    let reservations = Reservations::new(&lookup.origins, &lookup.balancers.allocator, None);
    let mut all = reservations.of_service_pool(&snapshot.pools[0]);
    all.extend(reservations.of_load_balancer_pool(&snapshot.related.pools.load_balancer_pools["export-1"]));
    assert_eq!(all.iter().map(|reserved| reserved.state.to_string()).collect::<Vec<_>>(), expected);
}

#[rstest]
#[case(web(&[PENDING, ASSIGNED]), "", "restored", &[])]
#[case(web(&[PENDING, ASSIGNED, OTHER_ADDRESS]), "", "withOtherValues", &["Warning ReservationUnused"])]
#[case(web(&[PENDING, ASSIGNED, "port: 80, => port: 81,"]), "", "withOtherValues", &["Warning ReservationUnused"; 2])]
#[case::waits_for_its_address(web(&[PENDING]), "", "withOtherValues", &[])]
#[case(String::new(), "", "missing", &[])]
#[case(String::new(), "ReservationUnused:default/web", "excused", &[])]
#[case(web(&[OTHER_ADDRESS]), "ReservationUnused:default/*", "excused", &[])]
#[case(web(&[OTHER_ADDRESS, "uid: s => uid: s, annotations: {service-control-plane.io/ignore: ReservationUnused}"]), "", "excused", &[])]
#[case::silenced_everywhere(web(&[OTHER_ADDRESS]), "ReservationUnused", "withOtherValues", &[])]
fn an_exported_service_is_counted_once(
    #[case] service: String,
    #[case] ignore: &str,
    #[case] list: &str,
    #[case] findings: &[&str],
) {
    let mut expected = json!({"restored": [], "withOtherValues": [], "missing": [], "excused": []});
    expected[list] = json!(["default/web"]);
    let saved = EXPORT.replace("name: export-1", "name: export-1, uid: e");
    for (input, scope) in [
        (input(&[&service, LAN, EXPORT, BALANCER_EXPORT], &[]), Scope::default()),
        (input(&[&service, LAN], &[EXPORT, BALANCER_EXPORT]), of_files()),
    ] {
        let report = report(input, &Scope { ignore: Vec::from_iter(ignore.parse().ok()), ..scope });
        assert_eq!(json!(report.restore), expected);
        assert_eq!(labels(&report), findings);
        assert_eq!(report.restore.unwrap().is_complete(), matches!(list, "restored" | "excused"));
    }
    assert!(report(input(&[&service], &[&saved]), &of_files()).restore.is_some());
}

#[test]
fn a_manifest_is_not_a_restored_service() {
    let restore = report(input(&[], &[EXPORT, &web(&[", uid: s => "])]), &of_files()).restore.unwrap();
    assert_eq!(Vec::from_iter(restore.missing), ["default/web"]);
}

#[test]
fn a_blocked_value_of_an_excused_service_is_not_reported() {
    let export = edited(&[EXPORT], &["10.96.0.9 => 10.97.0.9"]);
    assert_eq!(labels(&report(input(&[], &[&export]), &of_files())), ["Warning ReservationBlocked"]);
    let scope = Scope { ignore: vec!["ReservationUnused:web".parse().unwrap()], ..of_files() };
    assert_eq!(labels(&report(input(&[], &[&export]), &scope)), [""; 0]);
}

#[test]
fn nothing_is_counted_from_a_partial_view() {
    let cluster = || input(&[STORED_SERVICE, EXPORT], &[]);
    let (mut hidden_pools, mut hidden_services) = (cluster(), input(&[STORED_SERVICE], &[EXPORT]));
    hidden_pools.mark_pools_incomplete();
    hidden_services.mark_related_missing(OTHER_SERVICES, "forbidden".to_owned());
    let misspelled = edited(&[BALANCER_EXPORT], &["address: => adress:"]);
    #[allow(clippy::useless_vec, reason = "the inputs are too large for the stack")]
    let cases = vec![
        (cluster(), Scope { namespace: Some("default".to_owned()), ..Scope::default() }),
        (cluster(), of_files()),
        (hidden_pools, Scope::default()),
        (hidden_services, of_files()),
        (input(&[STORED_SERVICE], &[EXPORT, &misspelled]), of_files()),
        (input(&[STORED_SERVICE, &edited(&[EXPORT], &[LABEL])], &[]), Scope::default()),
        (super::input(Subject::All, EXPORT, ""), Scope::default()),
    ];
    for (input, scope) in cases {
        assert_eq!(json!(report(input, &scope).restore), Value::Null, "{scope:?}");
    }
    assert!(super::report(&[STORED_SERVICE, EXPORT].join("\n"), "").restore.unwrap().is_complete());
}

#[test]
fn a_long_list_is_cut() {
    let entries = (10..40)
        .map(|n| format!("{{namespace: shop, name: s{n}, address: 10.96.1.{n}}}, "))
        .collect::<Vec<_>>();
    let export = EXPORT.replace("reservations: [", &format!("reservations: [{}", entries.concat()));
    let restore = report(input(&[STORED_SERVICE], &[&export]), &of_files()).restore.unwrap();
    assert_eq!(restore.missing.len(), 30);
    assert_eq!(
        restore.describe(),
        [
            "The restore is incomplete: the values of 1 of 31 exported Services are back.",
            "Not created yet (30): shop/s10, shop/s11, shop/s12, shop/s13, shop/s14, shop/s15, shop/s16, shop/s17 and 22 more."
        ]
    );
}

#[rstest]
#[case(Some(Enforcer::Nothing), &["Problem ReservationsNotEnforced"])]
#[case(Some(Enforcer::Webhook { namespace: "kube-system".to_owned() }), &[])]
#[case(Some(Enforcer::Server), &[])]
#[case(None, &["Note ReservationsNotEnforced"])]
fn reservations_need_the_webhook(
    #[case] enforcer: Option<Enforcer>,
    #[case] expected: &[&str],
    #[values(&[][..], &[LABEL])] edits: &[&str],
) {
    let pool = edited(&[EXPORT], edits);
    let second = pool.replace("export-1", "export-2");
    #[allow(clippy::useless_vec, reason = "the inputs are too large for the stack")]
    let cases = vec![
        (input(&[], &[&pool, &second]), of_files(), true),
        (input(&[&pool, &second], &[]), Scope::default(), true),
        (input(&[&pool], &[]), of_files(), false),
        (input(&[&pool], &[]), Scope { namespace: Some("default".to_owned()), ..Scope::default() }, false),
        (input(&[LAN], &[BALANCER_EXPORT]), of_files(), false),
    ];
    for (mut input, scope, is_checked) in cases {
        assert_eq!(input.depends_on_enforcer(scope.is_cluster_wide()), is_checked);
        match enforcer.clone() {
            Some(enforcer) => input.snapshot().set_enforcer(enforcer),
            None => input.mark_related_missing(WEBHOOK_CONFIGURATIONS, "forbidden".to_owned()),
        }
        assert_eq!(labels(&report(input, &scope)), if is_checked { expected } else { &[] });
    }
}

#[test]
fn a_webhook_without_a_ready_pod_honors_nothing() {
    let mut input = input(&[], &[EXPORT]);
    input.snapshot().set_enforcer(Enforcer::Webhook { namespace: "kube-system".to_owned() });
    input.snapshot().mark_webhook_down();
    assert_eq!(labels(&report(input, &of_files())), ["Problem ReservationsNotEnforced"]);
}

#[test]
fn a_tie_of_another_pool_does_not_hide_swapped_ports() {
    let own = edited(&[EXPORT], &[LABEL, "export-1 => own", "30080=80 => 30080=81"]);
    let restore = report(input(&[&web(&[SWAPPED_PORTS]), &own], &[EXPORT]), &of_files()).restore.unwrap();
    assert_eq!(Vec::from_iter(restore.with_other_values), ["default/web"]);
}

#[test]
fn an_update_that_is_only_a_manifest_is_not_counted() {
    let (stored, manifest) = (web(&["30080 => 30081"]), web(&[", uid: s => "]));
    assert!(report(input(&[&stored], &[EXPORT, &manifest]), &of_files()).restore.is_none());
}

#[test]
fn an_address_is_not_called_blocked_if_the_other_pools_are_unknown() {
    let mut input = input(&[], &[BALANCER_EXPORT]);
    input.mark_pools_incomplete();
    assert_eq!(labels(&report(input, &of_files())), ["Note ReservationBlocked"]);
}

#[test]
fn explain_lists_the_reservations_of_a_pool_that_only_reserves() {
    let mut input = input(&[&web(&[OTHER_ADDRESS]), &edited(&[EXPORT], &[LABEL])], &[]);
    input.snapshot().mark_known(ObjectKind::Services);
    let explained =
        crate::explain::range(&input.finish(0), ObjectKind::Pools, "export-1", &Settings::default());
    assert_eq!(
        explained.unwrap().reservations,
        [
            "10.96.0.9 is reserved for Service default/web, which has 10.96.0.10 instead.",
            "30080 is reserved for Service default/web, which has it."
        ]
    );
}
