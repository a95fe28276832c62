//! Nodes that are not ready, and ranges that overlap the networks of Nodes.

use rstest::rstest;

use super::codes::edited;
use super::{
    CIDR, DEPLOYMENT, POD, SELECTOR, SERVICE, STORED_SERVICE, assert_first, input, project_resource, report,
};
use crate::check::{Scope, check};
use crate::explain::code::Code;
use crate::explain::{self, Settings, Subject};

const NODE: &str = "{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDR: 10.1.0.0/24}, status: {\
    addresses: [{type: InternalIP, address: 192.0.2.5}], conditions: [{type: Ready, reason: KubeletReady, status: \"True\"}]}}";
const SLICE: &str = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: web-1, namespace: default, \
    uid: e, labels: {kubernetes.io/service-name: web, endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}}, \
    ports: [{port: 80}], endpoints: [{addresses: [10.1.0.1], nodeName: n1}]}";
// A string of the form `from => to` is a text replacement, which `edited` applies to the test objects.
const UNREACHABLE: &str = "KubeletReady, status: \"True\" => NodeStatusUnknown, status: Unknown";
const NOT_READY: &str = "KubeletReady, status: \"True\" => KubeletNotReady, status: 'False'";
/// Changes the conditions of a ready pod as the node lifecycle controller does when it marks the pod as not ready.
const MARKED_NOT_READY: &str = "'True'}] => 'False'}, {type: ContainersReady, status: 'True'}]";
const CRASHING: &str =
    "'True'}] => 'False'}], containerStatuses: [{name: c, state: {waiting: {reason: Error}}}]";
const EVICTED: &str = "uid: p => uid: p, deletionTimestamp: '2026-01-01T00:00:00Z'";
const PUBLISH_NOT_READY: &str = "type: NodePort => type: NodePort, publishNotReadyAddresses: true";

#[rstest]
#[case(&[UNREACHABLE, MARKED_NOT_READY], "Problem NoReadyEndpoint: not ready: its node n1 is not ready (Ready is Unknown: NodeStatusUnknown).")]
#[case(&[NOT_READY, CRASHING], "Problem NoReadyEndpoint: (Ready is False: KubeletNotReady); last reported: Error in container c.")]
#[case(&[UNREACHABLE, MARKED_NOT_READY, EVICTED], "Problem NoReadyEndpoint: terminating; its node n1 is not ready")]
#[case(&[UNREACHABLE, MARKED_NOT_READY, "podIP: 10.1.0.1,  => "], "Problem NoReadyEndpoint: no IP address yet; its node n1")]
#[case(&[UNREACHABLE, MARKED_NOT_READY, "{nodeName => {readinessGates: [{conditionType: a}], nodeName"], "Problem NoReadyEndpoint: its node n1")]
#[case(&[UNREACHABLE], "Warning NodeNotReady: 1 ready endpoint (web-5d-x) may be lost: node n1 is not ready")]
#[case(&[NOT_READY], "Warning NodeNotReady: Ready is False")]
#[case(&[UNREACHABLE, MARKED_NOT_READY, PUBLISH_NOT_READY], "Problem NoReadyEndpoint: its node n1")]
fn a_failed_node_is_named_as_the_cause(#[case] edits: &[&str], #[case] expected: &str) {
    let objects = edited(&[STORED_SERVICE, POD, NODE], edits);
    assert_first(&objects, "", expected);
    assert_eq!(report(&objects, "").findings[0].fix, Code::NodeNotReady.fix());

    let snapshot = input(Subject::All, &objects, "").finish(0);
    let finding =
        explain::pod(&snapshot, "default", "web-5d-x", &Settings::default()).unwrap().findings.remove(0);
    assert_eq!(finding.message.matches("its node n1 is not ready").count(), 1, "{finding:?}");
    assert_eq!(finding.fix, Some(Code::NodeNotReady.fix()));
}

#[rstest]
#[case::ready(&[STORED_SERVICE, POD, NODE], &[], "")]
#[case::without_a_condition(&[STORED_SERVICE, POD, NODE], &[UNREACHABLE, "Ready, reason => DiskPressure, reason"], "")]
#[case::recovered(&[STORED_SERVICE, POD, NODE], &[MARKED_NOT_READY], "Problem NoReadyEndpoint: its node probably is or was not ready")]
#[case::not_read(&[STORED_SERVICE, POD], &[MARKED_NOT_READY], "Problem NoReadyEndpoint: its node probably is or was not ready")]
#[case::predicted_pods(&[SERVICE, DEPLOYMENT, NODE], &[UNREACHABLE, "Deployment => DaemonSet"], "")]
fn a_node_is_not_reported_as_the_cause_without_evidence(
    #[case] objects: &[&str],
    #[case] edits: &[&str],
    #[case] expected: &str,
) {
    assert_first(&edited(objects, edits), "", expected);
}

#[rstest]
#[case::pods_not_read(&[UNREACHABLE])]
#[case::manually_managed(&[UNREACHABLE, &format!("{SELECTOR} => "), "endpointslice-controller.k8s.io => admin"])]
fn a_published_endpoint_on_a_failed_node_is_reported(#[case] edits: &[&str]) {
    let objects = edited(&[STORED_SERVICE, SLICE, NODE], edits);
    assert_first(&objects, "", "Warning NodeNotReady: (10.1.0.1)");
    let snapshot = input(Subject::All, &objects, "").finish(0);
    let slice = explain::slice(&snapshot, "default", "web-1", &Settings::default()).unwrap();
    assert_eq!(slice.findings[0].reason, "NodeNotReady");
}

#[rstest]
#[case(&[UNREACHABLE, MARKED_NOT_READY], "Problem EndpointsKept")]
#[case(&[MARKED_NOT_READY], "Problem EndpointsKept")]
#[case(&[UNREACHABLE, MARKED_NOT_READY, EVICTED], "Problem EndpointsKept")]
#[case(&[NOT_READY, CRASHING], "Problem NoReadyEndpoint")]
fn a_service_with_kept_endpoints_is_never_healthy(#[case] edits: &[&str], #[case] expected: &str) {
    let event = "{apiVersion: v1, kind: Event, type: Warning, reason: EndpointsKept, involvedObject: {kind: Service, namespace: default, name: web}}";
    let mut snapshot =
        input(Subject::All, &edited(&[STORED_SERVICE, POD, NODE, SLICE, event], edits), "").finish(0);
    snapshot.index.options.keep_during_node_disruption = true;
    let settings = Settings::default();
    let found = check(&snapshot, &Scope::default(), &settings).findings;
    let first = &found[0];
    assert_eq!(format!("{} {}", first.severity, first.code), expected);
    assert_eq!(found.iter().any(|found| found.code == "WarningEvent"), first.code != "EndpointsKept");

    let of_pod = explain::pod(&snapshot, "default", "web-5d-x", &settings).unwrap().findings;
    let of_slice = explain::slice(&snapshot, "default", "web-1", &settings).unwrap().findings;
    for findings in [of_pod, of_slice] {
        assert_eq!(findings[0].reason == "EndpointsKept", first.code == "EndpointsKept");
    }
}

const SILENT: &str = "{apiVersion: v1, kind: Event, metadata: {name: n1.2}, type: Warning, reason: NodeSilent, \
    lastTimestamp: '2026-01-01T00:00:05Z', involvedObject: {kind: Node, name: n1}}";
const ANSWERS: &str = "{apiVersion: v1, kind: Event, metadata: {name: n1.1}, type: Normal, reason: NodeAnswers, \
    lastTimestamp: '2026-01-01T00:00:05Z', involvedObject: {kind: Node, name: n1}}";

#[rstest]
#[case::silent(&[], "Problem EndpointsOnSilentNode: (web-5d-x) may be lost: node n1 is silent")]
#[case::exempt(&[PUBLISH_NOT_READY], "Problem EndpointsOnSilentNode")]
#[case::earlier_heartbeat(&["KubeletReady => KubeletReady, lastHeartbeatTime: '2026-01-01T00:00:00Z'"], "Problem EndpointsOnSilentNode")]
#[case::later_heartbeat(&["KubeletReady => KubeletReady, lastHeartbeatTime: '2026-01-01T00:00:09Z'"], "")]
#[case::answers_again(&["n1.1 => n1.3"], "")]
#[case::event_of_a_tenant(&["kind: Node, name => kind: Node, namespace: shop, name"], "")]
#[case::shut_down(&[NOT_READY], "Problem EndpointsOnSilentNode")]
#[case::marked(&[UNREACHABLE, MARKED_NOT_READY], "Problem NoReadyEndpoint: its node n1 is not ready")]
fn a_service_on_a_silent_node_is_not_healthy(#[case] edits: &[&str], #[case] expected: &str) {
    assert_first(&edited(&[STORED_SERVICE, POD, NODE, SILENT, ANSWERS], edits), "", expected);
}

#[rstest]
#[case::answers_again(&[NODE, ANSWERS], 60, "")]
#[case::events_of_nodes_not_read(&[NODE], 60, "Warning EndpointsOnSilentNode")]
#[case::nodes_not_read(&[SILENT], 60, "Warning EndpointsOnSilentNode")]
#[case::old(&[], 61, "Note WarningEvent")]
fn the_event_of_a_service_on_a_silent_node_counts_only_without_better_evidence(
    #[case] objects: &[&str],
    #[case] now: i64,
    #[case] expected: &str,
) {
    let event = "{apiVersion: v1, kind: Event, type: Warning, reason: EndpointsOnSilentNode, \
        lastTimestamp: '1970-01-01T00:00:00Z', involvedObject: {kind: Service, namespace: default, name: web}}";
    let objects = [&[STORED_SERVICE, POD, event], objects].concat().join("\n");
    let snapshot = input(Subject::All, &objects, "").finish(now);
    let found = check(&snapshot, &Scope::default(), &Settings { now, ..Settings::default() }).findings;
    let labels = found.iter().map(|found| format!("{} {}", found.severity, found.code)).collect::<Vec<_>>();
    assert_eq!(labels.join(", "), expected);
}

#[rstest]
#[case::event(true, SILENT, &[], "web-5d-y: Ready, but withdrawn; its node n1 is silent")]
#[case::event_without_the_flag(false, SILENT, &[], "web-5d-y: Ready, but withdrawn; its node n1 is silent")]
#[case::deleted_node(false, SILENT, &["{name: n1}, spec => {name: n3}, spec", "[10.1.0.2] => [10.1.0.2], nodeName: n1"], "Ready, but withdrawn; its node n1 is silent")]
#[case::no_event(true, ANSWERS, &[], "possibly withdrawn because its node n1 does not answer; otherwise no EndpointSlice controller")]
#[case::neither(false, ANSWERS, &[], "--withdraw-unreachable-nodes, they may have withdrawn pod web-5d-y because its node n1")]
#[case::exempt(true, ANSWERS, &["type: NodePort => type: NodePort, internalTrafficPolicy: Local"], "")]
#[case::too_few_remain(true, ANSWERS, &["nodeName: n2}] => conditions: {ready: false, serving: false}, targetRef: {kind: Pod, namespace: default, name: web-5d-x}}]"], "")]
fn a_ready_pod_that_does_not_serve_is_called_withdrawn_only_with_evidence(
    #[case] has_flag: bool,
    #[case] event: &str,
    #[case] edits: &[&str],
    #[case] expected: &str,
) {
    let [live_pod, live_node, slice] = [POD, NODE, SLICE].map(|object| object.replace("n1", "n2"));
    let other = POD.replace("web-5d-x", "web-5d-y").replace("10.1.0.1", "10.1.0.2");
    let idle = "{addresses: [10.1.0.2], conditions: {ready: false, serving: false}, targetRef: {kind: Pod, namespace: default, name: web-5d-y}}";
    let slice = slice.replace("endpoints: [", &format!("endpoints: [{idle}, "));
    let objects = edited(&[STORED_SERVICE, &live_pod, &other, NODE, &live_node, &slice, event], edits);
    let mut snapshot = input(Subject::All, &objects, "").finish(0);
    snapshot.index.options.withdraw_unreachable_nodes = has_flag;
    let found = check(&snapshot, &Scope::default(), &Settings::default()).findings;
    let message = found.iter().map(|found| &found.message).find(|message| message.contains("withdrawn"));
    assert_eq!(
        message.map(|message| message.contains(expected)),
        (!expected.is_empty()).then_some(true),
        "{found:?}"
    );
}

#[test]
fn an_evicted_pod_is_described_as_kept_only_in_its_own_family() {
    let dual_stack = "[IPv4] => [IPv4, IPv6]";
    let objects = edited(&[STORED_SERVICE, POD, NODE], &[MARKED_NOT_READY, EVICTED, dual_stack]);
    let mut snapshot = input(Subject::All, &objects, "").finish(0);
    snapshot.index.options.keep_during_node_disruption = true;
    let findings = explain::pod(&snapshot, "default", "web-5d-x", &Settings::default()).unwrap().findings;
    for expected in ["is known to be ready in IPv4.", "terminating; receives traffic"] {
        assert!(findings.iter().any(|finding| finding.message.contains(expected)), "{findings:?}");
    }
}

const POD_CIDR_IN_SERVICE_CIDR: &str = "10.1.0.0/24 => 10.96.7.0/24";

#[rstest]
#[case(&[], "")]
#[case(&[POD_CIDR_IN_SERVICE_CIDR], "Warning RangeOverlaps: kubernetes (10.96.0.0/16) overlaps the pod network 10.96.7.0/24.")]
#[case(&["10.1.0.0/24 => 10.0.0.0/8"], "Warning RangeOverlaps: the pod network 10.0.0.0/8")]
#[case(&["192.0.2.5 => 10.96.9.5"], "Warning RangeOverlaps: contains the address 10.96.9.5 of Node n1")]
#[case(&["podCIDR: 10.1.0.0/24 => podCIDRs: ['fd00::/64']", "0/16 => 0/16, 'fd00::/112'"], "Warning RangeOverlaps: (fd00::/112)")]
fn an_overlapping_service_cidr_is_reported(#[case] edits: &[&str], #[case] expected: &str) {
    let objects = edited(&[STORED_SERVICE, POD, NODE, CIDR], edits);
    assert_first(&objects, "", expected);
    let snapshot = input(Subject::All, &objects, "").finish(0);
    let parts = explain::cidr(&snapshot, "kubernetes", &Settings::default()).unwrap().parts;
    assert_eq!(parts.iter().flat_map(|part| &part.clashes).count(), usize::from(!expected.is_empty()));
}

#[test]
fn a_namespaced_check_reports_an_overlap_only_if_the_service_cidr_is_a_manifest() {
    let cluster = edited(&[STORED_SERVICE, POD, NODE], &[POD_CIDR_IN_SERVICE_CIDR]);
    let scope = Scope { namespace: Some("default".to_owned()), ..Scope::default() };
    let findings = |objects: &str, changes: &str| {
        check(&input(Subject::All, objects, changes).finish(0), &scope, &Settings::default()).findings
    };
    assert!(findings(&format!("{cluster}\n{CIDR}"), "").is_empty());
    assert_eq!(findings(&cluster, CIDR)[0].file.as_deref(), Some("change.yaml"));
}

#[test]
fn an_annotation_on_the_service_cidr_silences_its_overlap() {
    let ignored =
        "name: kubernetes => name: kubernetes, annotations: {service-control-plane.io/ignore: RangeOverlaps}";
    let report =
        report(&edited(&[STORED_SERVICE, POD, NODE, CIDR], &[POD_CIDR_IN_SERVICE_CIDR, ignored]), "");
    assert_eq!((report.findings.len(), report.silenced), (0, 1));
}

#[rstest]
#[case("Dynamic", "Note RangeOverlaps: (40000-40009) overlaps the ephemeral ports")]
#[case("Excluded", "")]
fn a_node_port_range_among_the_ephemeral_ports_is_noted(#[case] role: &str, #[case] expected: &str) {
    let range =
        project_resource("NodePortRange", &format!("{{firstPort: 40000, lastPort: 40009, role: {role}}}"));
    assert_first(&[STORED_SERVICE, POD, &range].join("\n"), "", expected);
}
