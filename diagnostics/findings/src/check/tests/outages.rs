//! Tests the findings that the list of outages shows, and those about endpoints that were written by hand.

use rstest::rstest;

use super::codes::edited;
use super::{ENDPOINTS, POD, SELECTOR, SERVICE, STORED_SERVICE, assert_first, input, report};
use crate::check::{Scope, check};
use crate::explain::{Settings, Subject};

const STATEFUL_SET: &str = "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: default, uid: d}, spec: {replicas: 1, \
    template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c}]}}}}";
const EVENT: &str = "{apiVersion: v1, kind: Event, metadata: {name: e, namespace: default}, type: Warning, reason: FailedCreate, \
    involvedObject: {kind: StatefulSet, namespace: default, name: db, uid: d}, message: 'pods db-0 is forbidden: exceeded quota'}";

fn assert_summary(objects: &str, expected: &str) {
    let report = report(objects, "");
    let cause = report.outage_causes().remove("default/web");
    assert_eq!(cause.map_or_default(|cause| cause.summary), expected, "{report:#?}");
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
#[case::no_eligible_node(
    "observedGeneration: 1, ",
    "DaemonSet db wants no pods, because no Node is eligible."
)]
#[case::not_yet_reconciled("", "DaemonSet db cannot create pods: exceeded quota")]
fn the_status_of_a_daemon_set_overrides_its_event(#[case] observed: &str, #[case] expected: &str) {
    let status = format!(
        "uid: d}}, spec: {{replicas: 1, => uid: d, generation: 1}}, status: {{{observed}desiredNumberScheduled: 0}}, spec: {{"
    );
    let other_pod = POD.replace("app: web", "app: other");
    assert_summary(
        &edited(&[STORED_SERVICE, &other_pod, STATEFUL_SET, EVENT], &["StatefulSet => DaemonSet", &status]),
        expected,
    );
}

#[rstest]
#[case::neighbour(&["name: web, => name: orders,", "web-5d => orders-5d", "{app: web} => {app: web2}"])]
#[case::other_environment(&["namespace: default => namespace: staging"])]
fn a_pod_with_another_service_is_not_suggested_for_a_deleted_workload(#[case] edits: &[&str]) {
    let other = edited(&[STORED_SERVICE, POD], edits).replace("0.9", "0.8").replace("30080", "30081");
    let objects = [STORED_SERVICE, &other].join("\n");
    assert_summary(&objects, "");
    assert_first(&objects, "", "Problem NoPods");
    let finding = report(&objects, "").findings.remove(0);
    assert!(!finding.message.contains("-5d-x") && finding.fix.contains("was deleted"), "{finding:?}");
}

const CRASHING: &str = "containerStatuses: [{name: c, state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 2}}}]";
const STARTED: &str =
    "{type: PodScheduled, status: 'True'}, {type: PodReadyToStartContainers, status: 'True'}";

/// The pod has warnings with the given reasons, one a minute from ten minutes ago. Each message is `about REASON`, and each warning is about
/// the container `c`.
#[rstest]
#[case::probe(
    STARTED,
    "containerStatuses: [{name: c, state: {running: {}}}]",
    "Unhealthy Failed",
    "last warning (10 min ago): about Unhealthy"
)]
#[case::image(
    STARTED,
    "containerStatuses: [{name: c, state: {waiting: {reason: ImagePullBackOff, message: no image}}}]",
    "Failed",
    "no image"
)]
#[case::mount(
    "{type: PodReadyToStartContainers, status: 'False'}",
    "containerStatuses: [{name: c, state: {waiting: {reason: ContainerCreating}}}]",
    "FailedMount",
    "last warning (10 min ago): about FailedMount"
)]
#[case::gate(
    "{type: ContainersReady, status: 'True'}",
    "phase: Running",
    "Unhealthy",
    "readiness gate example.com/lb is not True"
)]
#[case::init(
    STARTED,
    "initContainerStatuses: [{name: wait-db, state: {running: {}}}]",
    "FailedMount Failed",
    "init container wait-db has not finished"
)]
#[case::sidecar(
    STARTED,
    "initContainerStatuses: [{name: mesh, state: {running: {}}}]",
    "Unhealthy",
    "last warning (10 min ago): about Unhealthy"
)]
#[case::container_that_has_recovered(
    STARTED,
    "containerStatuses: [{name: app, state: {running: {}}}, {name: c, ready: true, state: {running: {}}}]",
    "Unhealthy",
    "container app is running but has not passed its readiness or startup probe"
)]
#[case::secret_behind_a_back_off(
    STARTED,
    CRASHING,
    "Failed BackOff Unhealthy",
    "last warning (10 min ago): about Failed"
)]
#[case::secret_in_the_status(STARTED, &CRASHING.replace("CrashLoopBackOff", "CreateContainerConfigError, message: no secret"), "BackOff", "no secret")]
#[case::crash_after_a_slow_start(STARTED, CRASHING, "FailedScheduling FailedMount BackOff", "")]
fn an_unready_pod_adds_only_what_holds_now_and_the_log_lacks(
    #[case] conditions: &str,
    #[case] status: &str,
    #[case] reasons: &str,
    #[case] expected: &str,
) {
    let containers = if conditions.contains("ContainersReady") {
        ""
    } else {
        ", {type: ContainersReady, status: 'False'}"
    };
    let spec = "n1, => n1, readinessGates: [{conditionType: example.com/lb}], initContainers: [{name: mesh, restartPolicy: Always}],";
    let pod = edited(
        &[STORED_SERVICE, POD],
        &[&format!("'True'}}] => 'False'}}, {conditions}{containers}], {status}"), spec],
    );
    let events = reasons.split(' ').enumerate().map(|(minute, reason)| format!(
        "{{apiVersion: v1, kind: Event, metadata: {{name: e{minute}}}, type: Warning, reason: {reason}, message: about {reason}, \
         lastTimestamp: '1970-01-01T00:0{minute}:00Z', involvedObject: {{kind: Pod, namespace: default, name: web-5d-x, \
         fieldPath: 'spec.containers{{c}}'}}}}"
    ));
    let objects = [pod].into_iter().chain(events).collect::<Vec<_>>().join("\n");
    let report =
        check(&input(Subject::All, &objects, "").finish(600), &Scope::default(), &Settings::default());
    let summary = report.outage_causes().remove("default/web").map_or_default(|cause| cause.summary);
    assert_eq!(summary.trim_start_matches("Pod web-5d-x: "), expected, "{report:#?}");
    let is_quoted = report.findings[0].message.contains("last warning");
    assert_eq!(is_quoted, expected.contains("last warning") || reasons == "Failed", "{report:#?}");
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
