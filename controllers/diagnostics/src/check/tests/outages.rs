//! Tests the findings that the list of outages shows, and those about endpoints that were written by hand.

use rstest::rstest;

use super::codes::edited;
use super::{ENDPOINTS, POD, SELECTOR, SERVICE, STORED_SERVICE, assert_first, report};

const STATEFUL_SET: &str = "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: default, uid: d}, spec: {replicas: 1, \
    template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c}]}}}}";
const EVENT: &str = "{apiVersion: v1, kind: Event, metadata: {name: e, namespace: default}, type: Warning, reason: FailedCreate, \
    involvedObject: {kind: StatefulSet, namespace: default, name: db, uid: d}, message: 'pods db-0 is forbidden: exceeded quota'}";

fn assert_summary(objects: &str, expected: &str) {
    let report = report(objects, "");
    let cause = report.outage_causes().remove("default/web");
    assert_eq!(cause.map(|cause| cause.summary).unwrap_or_default(), expected, "{report:#?}");
}

#[rstest]
#[case(&[], "StatefulSet db cannot create pods: exceeded quota")]
#[case(&["uid: d}, message => uid: earlier}, message"], "")]
#[case(&["replicas: 1 => replicas: 0"], "StatefulSet a is scaled to 0 replicas.")]
fn a_workload_that_wants_replicas_explains_the_lack_of_pods(#[case] edits: &[&str], #[case] expected: &str) {
    let old = edited(&[STATEFUL_SET], &["name: db => name: a", "replicas: 1 => replicas: 0"]);
    let other_pod = POD.replace("app: web", "app: other");
    assert_summary(&edited(&[STORED_SERVICE, &other_pod, &old, STATEFUL_SET, EVENT], edits), expected);
}

#[test]
fn a_changed_label_is_named_although_another_namespace_has_a_match() {
    let changed = POD.replace("app: web", "app: web2");
    let elsewhere = POD.replace("namespace: default", "namespace: staging");
    assert_summary(
        &edited(&[STORED_SERVICE, &changed, &elsewhere], &[]),
        "No pod matches the selector. The closest is pod web-5d-x, which has app=web2 instead of app=web.",
    );
}

#[rstest]
#[case("running: {}", "Unhealthy", "Pod web-5d-x: last warning: probe failed")]
#[case("waiting: {reason: ImagePullBackOff, message: no image}", "Failed", "Pod web-5d-x: no image")]
#[case("waiting: {reason: CrashLoopBackOff}", "BackOff", "")]
fn an_unready_pod_adds_only_what_the_log_lacks(
    #[case] state: &str,
    #[case] reason: &str,
    #[case] expected: &str,
) {
    let status = format!(
        "'True'}}] => 'False'}}], containerStatuses: [{{name: c, ready: false, state: {{{state}}}}}]"
    );
    let edits = [
        status.as_str(),
        &format!("FailedCreate => {reason}"),
        "StatefulSet, namespace: default, name: db, uid: d => Pod, namespace: default, name: web-5d-x, uid: p",
        "pods db-0 is forbidden: exceeded quota => probe failed",
    ];
    assert_summary(&edited(&[STORED_SERVICE, POD, EVENT], &edits), expected);
}

#[rstest]
#[case("", "Warning EndpointAddressesUnused: ignore 10.1.2.3.")]
#[case("clusterIP: None, ", "")]
fn only_the_first_address_of_an_endpoint_is_proxied(#[case] spec: &str, #[case] expected: &str) {
    let slice = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}], \
        metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}, endpoints: [{addresses: [10.4.5.6, 10.1.2.3]}]}";
    assert_first(&edited(&[&SERVICE.replace(SELECTOR, spec), slice], &[]), "", expected);
}

#[rstest]
#[case("", true)]
#[case(", targetRef: {kind: Pod, name: former}", false)]
fn only_an_address_without_a_pod_proves_an_edit(#[case] target: &str, #[case] is_edit: bool) {
    let edits = [
        "{name: web}, subsets => {name: web, namespace: default, uid: o, managedFields: [{manager: k3s}]}, subsets",
        &format!("192.0.2.1 => 192.0.2.1{target}"),
    ];
    let findings = report(&edited(&[STORED_SERVICE, POD, ENDPOINTS], &edits), "").findings;
    let finding = findings.iter().find(|finding| finding.code == "EndpointsDiffer").unwrap();
    assert_eq!(finding.message.contains("edited it"), is_edit, "{finding:?}");
    assert_eq!(finding.fix.contains("controller is running"), !is_edit, "{finding:?}");
}
