//! Health checks of EndpointSlices, and the scheduler annotation.

use rstest::rstest;

use super::codes::edited;
use super::{DEPLOYMENT, SELECTOR, SERVICE, STORED_SERVICE, assert_first, input, report};
use crate::check::{Scope, check};
use crate::explain::{self, Settings, Subject};

const SLICE: &str = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: db, \
    namespace: default, uid: e, labels: {kubernetes.io/service-name: web}, \
    annotations: {service-control-plane.io/health-check: '{tcpSocket: {port: 80}}'}}, ports: [{port: 80}], \
    endpoints: [{addresses: [192.0.2.1]}, {addresses: [192.0.2.2], conditions: {ready: false}}]}";

/// Returns a Service, a slice with a health check, and one Event on the slice for each of `reasons`. The Events have the same timestamp,
/// and their names give their order. Each of `edits` is a text replacement, written as `from => to`.
fn cluster(reasons: &[&str], edits: &[&str]) -> String {
    let events = reasons.iter().enumerate().rev().map(|(number, reason)| {
        let type_ = if matches!(*reason, "EndpointsHealthy" | "HealthCheckResumed") { "Normal" } else { "Warning" };
        format!(
            "{{apiVersion: v1, kind: Event, metadata: {{name: db.{number}}}, type: {type_}, reason: {reason}, message: about {number}, \
             lastTimestamp: '1970-01-01T00:00:00Z', involvedObject: {{uid: e, kind: EndpointSlice, namespace: default, name: db}}}}"
        )
    });
    edited(&[&STORED_SERVICE.replace(SELECTOR, ""), SLICE, &events.collect::<Vec<_>>().join("\n")], edits)
}

#[rstest]
#[case("", &[], &[])]
#[case("Warning InvalidHealthCheck: port 81", &["EndpointUnhealthy"], &["{port: 80}}' => {port: 81}}'"])]
#[case("Warning EndpointNotProbed: 169.254.0.1 is a loopback, link-local", &[], &["192.0.2.1 => 169.254.0.1"])]
#[case("Warning EndpointNotProbed: about 0", &["HealthCheckAddressNotAllowed"], &[])]
#[case("Warning EndpointNotProbed: about 0", &["HealthCheckLimited"], &[])]
#[case("Warning EndpointNotProbed: about 0", &["HealthCheckImpossible"], &[])]
#[case("", &["HealthCheckLimited", "HealthCheckResumed"], &[])]
#[case("Warning EndpointUnhealthy: about 1", &["AllEndpointsUnhealthy", "EndpointUnhealthy"], &[])]
#[case("Problem AllEndpointsUnhealthy: about 1", &["EndpointUnhealthy", "AllEndpointsUnhealthy"], &["false => true"])]
#[case("", &["AllEndpointsUnhealthy", "EndpointsHealthy"], &[])]
#[case("", &["EndpointUnhealthy"], &["false => true"])]
#[case("", &["AllEndpointsUnhealthy"], &["{uid: e => {uid: earlier"])]
#[case("", &["AllEndpointsUnhealthy"], &["health-check => other"])]
fn only_current_events_are_reported(
    #[case] expected: &str,
    #[case] reasons: &[&str],
    #[case] edits: &[&str],
) {
    assert_first(&cluster(reasons, edits), "", expected);
}

const ENDPOINTS: &str = "{apiVersion: v1, kind: Endpoints, metadata: {name: web, namespace: default, uid: old}, \
    subsets: [{addresses: [{ip: 192.0.2.2}], ports: [{port: 80}]}]}";
const SLICE_WITHOUT_CHECK: &str = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: copy, \
    namespace: default, uid: c, labels: {kubernetes.io/service-name: web}}, ports: [{port: 80}], \
    endpoints: [{addresses: [192.0.2.2]}]}";

#[rstest]
#[case(ENDPOINTS.into(), Some("Endpoints web keeps"))]
#[case(SLICE_WITHOUT_CHECK.into(), Some("EndpointSlice copy keeps"))]
#[case(SLICE_WITHOUT_CHECK.replace("web}", "web, endpointslice.kubernetes.io/managed-by: endpointslicemirroring-controller.k8s.io}"), Some("Endpoints web keeps"))]
#[case(SLICE_WITHOUT_CHECK.replace("192.0.2.2", "192.0.2.3"), None)]
#[case(SLICE_WITHOUT_CHECK.replace("{port: 80}", "{name: other, port: 81}"), None)]
#[case(ENDPOINTS.replace("uid: old", "uid: old, labels: {endpointslice.kubernetes.io/skip-mirror: 'true'}"), None)]
fn a_health_checked_address_that_is_also_published_without_a_check_is_reported(
    #[case] other: String,
    #[case] expected: Option<&str>,
) {
    let found = report(&edited(&[&STORED_SERVICE.replace(SELECTOR, ""), SLICE, &other], &[]), "").findings;
    let mut messages = found
        .iter()
        .filter(|finding| finding.code == "HealthCheckIneffective")
        .map(|finding| &finding.message);
    assert_eq!(messages.next().and_then(|message| message.split(" these").next()), expected, "{found:?}");
}

#[rstest]
#[case("kind: Service, metadata: {", "Move the annotation")]
#[case("kind: Endpoints, metadata: {", "delete the Endpoints object")]
fn an_annotation_on_another_kind_is_reported(#[case] start: &str, #[case] fix: &str) {
    let annotated = format!("{start}annotations: {{service-control-plane.io/health-check: x}}, ");
    let objects = edited(&[&STORED_SERVICE.replace(SELECTOR, ""), ENDPOINTS], &[]).replace(start, &annotated);
    let found = report(&objects, "").findings;
    assert!(
        found.iter().any(|finding| finding.code == "InvalidHealthCheck" && finding.fix.contains(fix)),
        "{found:?}"
    );
}

#[rstest]
#[case(1800, true)]
#[case(3000, false)]
fn a_warning_event_expires_when_it_is_no_longer_repeated(#[case] now: i64, #[case] is_reported: bool) {
    let mut snapshot = input(Subject::All, &cluster(&["AllEndpointsUnhealthy"], &[]), "").finish(now);
    snapshot.is_from_server = true;
    let first = explain::slice(&snapshot, "default", "db", &Settings::default()).unwrap().findings.remove(0);
    assert_eq!(first.reason == "AllEndpointsUnhealthy", is_reported, "{first:?}");
}

#[test]
fn a_manifest_is_checked_against_the_given_cidrs_even_without_its_service() {
    assert!(report("", SLICE).findings.is_empty());
    let mut input = input(Subject::All, "", SLICE);
    input.set_health_check_cidrs(Some(vec!["192.0.2.1/32".parse().unwrap()]));
    let found = check(&input.finish(0), &Scope::default(), &Settings::default()).findings;
    assert_eq!((found.len(), &*found[0].kind, found[0].line), (1, "EndpointSlice", Some(1)));
    assert!(found[0].message.ends_with("probed: 192.0.2.2 is outside --health-check-cidrs."), "{found:?}");
}

#[rstest]
#[case("", "source-hash")]
#[case("Warning InvalidScheduler: rr", "rr")]
fn the_scheduler_annotation_is_checked(#[case] expected: &str, #[case] value: &str) {
    let annotated = format!("web, annotations: {{service-control-plane.io/scheduler: {value}}}}}, spec");
    assert_first(&edited(&[&SERVICE.replace("web}, spec", &annotated), DEPLOYMENT], &[]), "", expected);
}
