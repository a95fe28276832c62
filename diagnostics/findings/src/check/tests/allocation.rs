//! Tests the findings about Services that still wait for an IP or a node port, about full ranges, and about slices that proxies ignore.

use std::fmt::Write as _;

use rstest::rstest;
use service_client::objects::ObjectKind;

use super::codes::edited;
use super::{
    CIDR, DEPLOYMENT, ENDPOINTS, POD, SELECTOR, SERVICE, STORED_SERVICE, assert_first, input, report,
};
use crate::check::Diagnostic;
use crate::explain::report::others::AllocationState;
use crate::explain::{self, Settings, Subject, range};

// A string of the form `from => to` is a text replacement, which `edited` applies to the test objects.
const NO_CLUSTER_IP: &str = "clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9],  => ";
const NO_NODE_PORT: &str = ", nodePort: 30080 => ";
const LOCAL_LOAD_BALANCER: &str = "NodePort, => LoadBalancer, externalTrafficPolicy: Local,";
const ALLOCATOR_FLAG: &str = "--controllers '*,service-allocation-controller'";
const SLICE: &str = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: web-1, namespace: default, \
    uid: e, labels: {service.kubernetes.io/headless: '', kubernetes.io/service-name: web, \
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}}, ports: [{port: 80}], \
    endpoints: [{addresses: [10.1.0.1], targetRef: {kind: Pod, namespace: default, name: web-5d-x, uid: p}}]}";
const NO_HEADLESS_LABEL: &str = "service.kubernetes.io/headless: '',  => ";

fn stored_object(version: &str, kind: &str, name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: {version}, kind: {kind}, metadata: {{name: '{name}', resourceVersion: '1'}}, spec: {spec}}}\n"
    )
}

fn custom_resource(kind: &str, name: &str, spec: &str) -> String {
    stored_object("service-control-plane.io/v1alpha1", kind, name, spec)
}

/// Returns a ServiceCIDR with six addresses (10.96.0.8/29) and a NodePortRange with four ports (30080-30083). The arguments specify how
/// many addresses and ports, counted from the end of each range, are allocated to another Service.
fn ranges(addresses: u16, ports: u16) -> String {
    let parent_ref = "parentRef: {resource: services, namespace: a, name: b}";
    let mut text = CIDR.replace("10.96.0.0/16", "10.96.0.8/29") + "\n";
    text += &custom_resource("NodePortRange", "kubernetes", "{firstPort: 30080, lastPort: 30083}");
    for host in 15 - addresses..15 {
        text += &stored_object(
            "networking.k8s.io/v1",
            "IPAddress",
            &format!("10.96.0.{host}"),
            &format!("{{{parent_ref}}}"),
        );
    }
    for port in 30084 - ports..30084 {
        text +=
            &custom_resource("NodePort", &port.to_string(), &format!("{{protocols: [TCP], {parent_ref}}}"));
    }
    text
}

fn findings_with_code(objects: &str, codes: &[&str]) -> Vec<Diagnostic> {
    report(objects, "").findings.into_iter().filter(|found| codes.contains(&found.code)).collect()
}

fn pending_findings(edits: &[&str], others: &str) -> Vec<Diagnostic> {
    findings_with_code(
        &[&edited(&[STORED_SERVICE], edits), POD, others].join("\n"),
        &["NoClusterIP", "NoNodePort"],
    )
}

#[rstest]
#[case(&[NO_CLUSTER_IP], "Problem NoClusterIP: its clusterIP (IPv4).")]
#[case(&["[IPv4] => [IPv4, IPv6]", "SingleStack => RequireDualStack"], "Problem NoClusterIP: its clusterIP (IPv6).")]
#[case(&[NO_NODE_PORT], "Problem NoNodePort: its nodePort (port 80).")]
#[case(&["30080 => 0"], "Problem NoNodePort: its nodePort (port 80).")]
#[case(&[LOCAL_LOAD_BALANCER], "Problem NoNodePort: its healthCheckNodePort.")]
#[case(&[NO_CLUSTER_IP, NO_NODE_PORT, LOCAL_LOAD_BALANCER], "Problem NoClusterIP: its clusterIP (IPv4), healthCheckNodePort, nodePort (port 80).")]
#[case(&[NO_NODE_PORT, LOCAL_LOAD_BALANCER, "Local, => Local, allocateLoadBalancerNodePorts: false,"], "Problem NoNodePort: its healthCheckNodePort.")]
fn a_pending_service_has_one_finding_for_all_missing_ips_and_ports(
    #[case] edits: &[&str],
    #[case] expected: &str,
) {
    assert_first(&[&edited(&[STORED_SERVICE], edits), POD].join("\n"), "", expected);
    let found = pending_findings(edits, "");
    assert!(found.len() == 1 && found[0].fix.contains(ALLOCATOR_FLAG), "{found:#?}");
}

#[rstest]
#[case::without_node_ports(&[NO_NODE_PORT, "NodePort, => LoadBalancer, allocateLoadBalancerNodePorts: false,"])]
#[case::cluster_ip(&[NO_NODE_PORT, "NodePort, => ClusterIP,"])]
#[case::headless(&[NO_NODE_PORT, "NodePort, => ClusterIP,", "10.96.0.9 => None", "[IPv4] => [IPv4, IPv6]"])]
#[case::external_name(&[NO_CLUSTER_IP, NO_NODE_PORT, "NodePort, => ExternalName, externalName: example.com,"])]
#[case::manifest(&[NO_CLUSTER_IP, NO_NODE_PORT, LOCAL_LOAD_BALANCER, ", uid: s => "])]
fn a_service_that_needs_no_further_ip_or_port_is_not_pending(#[case] edits: &[&str]) {
    assert!(pending_findings(edits, "").is_empty());
}

fn pool(values: &str, fallback: &str) -> String {
    custom_resource("ServicePool", "gold", &format!("{{{values}, fallback: {fallback}}}"))
}

fn event(reason: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Event, type: Warning, reason: {reason}, involvedObject: {{kind: Service, namespace: default, name: web}}}}"
    )
}

const LAST_PORT: &str = "nodePorts: [{firstPort: 30083, lastPort: 30083}]";
const TWO_PORTS: &str = "{port: 80} => {name: a, port: 80}, {name: b, port: 81}";
const TWO_PROTOCOLS: &str = "{port: 80} => {name: a, port: 80}, {name: b, port: 80, protocol: UDP}";

#[rstest]
#[case(&[], ranges(5, 3), "no allocator is running", ALLOCATOR_FLAG)]
#[case(&[], ranges(6, 1), "10.96.0.8/29 (ServiceCIDR kubernetes) has 6 of 6", "another ServiceCIDR")]
#[case(&[], ranges(1, 4), "4 of the 4 node ports 30080-30083", "node port range")]
#[case(&[TWO_PORTS], ranges(1, 3), "the Service requests the rest", "node port range")]
#[case(&[LOCAL_LOAD_BALANCER], ranges(1, 3), "the Service requests the rest", "node port range")]
#[case(&[TWO_PROTOCOLS], ranges(1, 3), "no allocator is running", ALLOCATOR_FLAG)]
#[case(&["[IPv4] => [IPv6]"], ranges(1, 1), "no IPv6 range is ready", "another ServiceCIDR")]
#[case(&[], ranges(1, 1) + &pool(LAST_PORT, "Forbidden"), "ServicePool gold", "Enlarge")]
#[case(&[], ranges(1, 1) + &pool(LAST_PORT, "Allowed"), "no allocator is running", ALLOCATOR_FLAG)]
#[case(&[], event("PortRangeFull"), "reports a full range", "node port range")]
#[case(&[], ranges(1, 1) + &event("PortRangeFull"), "no allocator is running", ALLOCATOR_FLAG)]
fn the_fix_for_a_pending_service_fits_the_cause(
    #[case] edits: &[&str],
    #[case] others: String,
    #[case] cause: &str,
    #[case] fix: &str,
) {
    let found = pending_findings(&[&[NO_CLUSTER_IP, NO_NODE_PORT], edits].concat(), &others).remove(0);
    assert!(found.message.contains(cause) && found.fix.contains(fix), "{found:#?}");
}

fn second_cidr(cidr: &str) -> String {
    stored_object("networking.k8s.io/v1", "ServiceCIDR", "extra", &format!("{{cidrs: ['{cidr}']}}"))
}

fn second_port_range(role: &str) -> String {
    custom_resource("NodePortRange", "extra", &format!("{{firstPort: 31000, lastPort: 31009, role: {role}}}"))
}

/// `STORED_SERVICE` uses the first address and the first port, in addition to those that `ranges` allocates.
#[rstest]
#[case(ranges(3, 2), "")]
#[case(
    ranges(5, 2),
    "Warning RangeFull: ServiceCIDR kubernetes (10.96.0.8/29) is full: 6 of 6 IPv4 addresses"
)]
#[case(ranges(5, 2) + &second_cidr("10.97.0.0/24"), "Note RangeFull: from ServiceCIDR extra")]
#[case(ranges(5, 2) + &second_cidr("fd00::/112"), "Warning RangeFull: new Services get none")]
#[case(ranges(3, 3), "Warning RangeFull: NodePortRange kubernetes (30080-30083) is full")]
#[case(ranges(3, 3) + &second_port_range("Dynamic"), "Note RangeFull: from NodePortRange extra")]
#[case(ranges(3, 3) + &second_port_range("StaticOnly"), "Warning RangeFull: new Services get none")]
#[case(ranges(3, 2) + &second_port_range("Excluded"), "")]
#[case(ranges(3, 2) + &pool("nodePorts: [{firstPort: 30080, lastPort: 30080}]", "Forbidden"), "Warning RangeFull: ServicePool gold is full")]
#[case(ranges(3, 2) + &pool("nodePorts: [{firstPort: 30080, lastPort: 30080}]", "Allowed"), "Note RangeFull: fall back")]
#[case(
    ranges(3, 2) + &pool("nodePorts: [{firstPort: 30080, lastPort: 30081}], reservations: [{nodePort: 30081, namespace: a, name: c}]", "Forbidden"),
    "Warning RangeFull: 1 of 2 node ports are allocated, with 1 reserved"
)]
fn a_full_range_is_reported_by_check_and_explain(#[case] ranges: String, #[case] expected: &str) {
    let objects = [STORED_SERVICE, POD, &ranges].join("\n");
    assert_first(&objects, "", expected);

    let (snapshot, settings) = (input(Subject::All, &objects, "").finish(0), Settings::default());
    let mut explained = explain::cidr(&snapshot, "kubernetes", &settings).unwrap().message;
    for (kind, name) in [(ObjectKind::NodePortRanges, "kubernetes"), (ObjectKind::Pools, "gold")] {
        for found in
            range::range(&snapshot, kind, name, &settings).into_iter().flat_map(|range| range.findings)
        {
            write!(explained, " {}", found.message).unwrap();
        }
    }
    match findings_with_code(&objects, &["RangeFull"]).first() {
        Some(found) => assert!(explained.contains(&found.message), "{explained}"),
        None => assert_eq!(explained, "Ready for allocation."),
    }
}

const SET_ASIDE: &str = "parentRef: {group: apps, resource: statefulsets, namespace: a, name: b}";

#[rstest]
#[case::set_aside(SET_ASIDE, AllocationState::Held)]
#[case::other_group(
    "parentRef: {group: serving.knative.dev, resource: services, namespace: a, name: b}",
    AllocationState::Held
)]
#[case::missing_service("parentRef: {resource: services, namespace: a, name: b}", AllocationState::Orphaned)]
fn a_value_that_a_user_has_allocated_is_not_left_to_the_audit(
    #[case] parent: &str,
    #[case] expected: AllocationState,
) {
    let port = custom_resource("NodePort", "32100", &format!("{{protocols: [TCP], {parent}}}"));
    let address = stored_object("networking.k8s.io/v1", "IPAddress", "10.96.0.7", &format!("{{{parent}}}"));
    let snapshot = input(Subject::All, &[STORED_SERVICE, CIDR, &port, &address].join("\n"), "").finish(0);
    let (port, address) =
        (explain::node_port(&snapshot, 32100), explain::address(&snapshot, [10, 96, 0, 7].into()));
    for (holding, advice) in [(port.holding, port.frees), (address.holding, address.frees)] {
        assert!(holding == expected && !advice.contains("audit"), "{holding:?}: {advice}");
    }
}

#[test]
fn a_manifest_cannot_request_a_port_that_is_set_aside() {
    let port = custom_resource("NodePort", "32100", &format!("{{protocols: [TCP], {SET_ASIDE}}}"));
    let service =
        edited(&[SERVICE], &["spec: { => spec: {type: NodePort, ", "port: 80 => port: 80, nodePort: 32100"]);
    assert_first(&[POD, &port].join("\n"), &service, "Problem Rejected: already allocated");
}

#[rstest]
#[case::reserved(30081, "reserved for Service a/c")]
#[case::cooling(30082, "cooling down for Service a/d until 1970-01-01T00:01:00Z")]
#[case::reserved_outside_the_pool(30090, "not used by any Service")]
fn a_port_is_explained_by_every_pool_that_lists_it(#[case] port: u16, #[case] expected: &str) {
    let spec = "{nodePorts: [{firstPort: 30080, lastPort: 30083}], coolDownSeconds: 60, \
        reservations: [{nodePort: 30081, namespace: a, name: c}, {nodePort: 30090, namespace: a, name: c}]}, \
        status: {coolingDown: [{value: '30082', service: a/d, since: 0}]}";
    let pools = custom_resource("ServicePool", "outer", spec)
        + &pool("nodePorts: [{firstPort: 30081, lastPort: 30082}]", "Allowed");
    let snapshot = input(Subject::All, &[STORED_SERVICE, &pools].join("\n"), "").finish(0);
    let message = explain::node_port(&snapshot, port).message;
    assert!(message.starts_with(expected), "{message}");
}

#[rstest]
#[case(0, "Note PoolOverlaps: 30080 belongs to ServicePool gold")]
#[case(-1, "")]
fn an_overlap_that_only_the_names_decide_is_reported(#[case] priority: i32, #[case] expected: &str) {
    let spec = format!("{{nodePorts: [{{firstPort: 30080, lastPort: 30089}}], priority: {priority}}}");
    let pools = custom_resource("ServicePool", "south", &spec)
        + &pool("nodePorts: [{firstPort: 30070, lastPort: 30080}]", "Allowed");
    assert_first(&[STORED_SERVICE, POD, &pools].join("\n"), "", expected);
}

#[rstest]
#[case::own("s", "Note WarningEvent: PortExcluded")]
#[case::unknown("''", "Note WarningEvent: PortExcluded")]
#[case::predecessor("earlier", "")]
fn a_service_has_only_its_own_events(#[case] uid: &str, #[case] expected: &str) {
    let event = event("PortExcluded").replace("name: web", &format!("name: web, uid: {uid}"));
    let objects = [&event, STORED_SERVICE, POD].join("\n");
    assert_first(&objects, "", expected);
    let snapshot = input(Subject::All, &objects, "").finish(0);
    let explained = explain::service(&snapshot, "default", "web", &Settings::default()).unwrap();
    assert_eq!(explained.events.is_empty(), expected.is_empty());
}

const IP_ADDRESS: &str = "{apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 10.96.0.9}, \
    spec: {parentRef: {resource: services, namespace: default, name: web}}}";
const NODE_PORT: &str = "{apiVersion: service-control-plane.io/v1alpha1, kind: NodePort, metadata: {name: '30080'}, \
    spec: {protocols: [TCP], parentRef: {resource: services, namespace: default, name: web}}}";

#[rstest]
#[case("ClusterIPNotAllocated", IP_ADDRESS)]
#[case("PortNotAllocated", NODE_PORT)]
#[case("ReservationUnused", &pool("nodePorts: [{firstPort: 30080, lastPort: 30099}]", "Allowed"))]
fn an_event_is_no_finding_once_the_objects_disprove_it(#[case] reason: &str, #[case] proof: &str) {
    let objects = [&event(reason), STORED_SERVICE, POD].join("\n");
    assert_first(&objects, "", &format!("Note WarningEvent: {reason}"));
    assert_first(&format!("{objects}\n{proof}"), "", "");
}

#[rstest]
#[case::own("p", 1)]
#[case::static_pod("f1e2d3c4b5a69788f1e2d3c4b5a69788", 1)]
#[case::predecessor("earlier", 0)]
fn a_pod_has_only_its_own_events(#[case] uid: &str, #[case] expected: usize) {
    let event = event("BackOff").replace("Service", "Pod").replace("web", &format!("web-5d-x, uid: {uid}"));
    let subject = Subject::Pod { namespace: "default".into(), name: "web-5d-x".into() };
    let snapshot = input(subject, &[&event, POD].join("\n"), "").finish(0);
    let explained = explain::pod(&snapshot, "default", "web-5d-x", &Settings::default()).unwrap();
    assert_eq!(explained.events.len(), expected);
}

#[rstest]
#[case("80", "")]
#[case("https", "Warning ReservationUnused: 30080 is for port https, and the Service's ports are")]
fn ties_that_match_no_port_are_reported(#[case] tie: &str, #[case] expected: &str) {
    let pool = format!(
        "{{apiVersion: service-control-plane.io/v1alpha1, kind: ServicePool, \
         metadata: {{name: edge, annotations: {{service-control-plane.io/reserved-ports: '30080={tie}'}}}}, \
         spec: {{nodePorts: [{{firstPort: 30080, lastPort: 30099}}], reservations: [{{nodePort: 30080, namespace: default, name: web}}]}}}}"
    );
    let service = SERVICE.replace("spec: {", "spec: {type: NodePort, ");
    assert_first(&[&service, DEPLOYMENT, &pool].join("\n"), "", expected);
}

#[test]
fn manifests_may_fill_a_pool_exactly() {
    let service = SERVICE.replace("spec: {", "spec: {type: NodePort, ");
    assert_first(&[&service, DEPLOYMENT, &pool(LAST_PORT, "Forbidden")].join("\n"), "", "");
}

const MIRRORED: &str = "endpointslice-controller => endpointslicemirroring-controller";
const NO_MANAGED_BY_LABEL: &str =
    ", endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io => ";

#[rstest]
#[case::controller(&[], "Problem SliceLabeledHeadless", "delete the slices")]
#[case::no_selector(&["selector: {app: web},  => "], "Problem SliceLabeledHeadless", "No controller updates")]
#[case::mirrored(&[MIRRORED, "selector: {app: web},  => "], "Problem SliceLabeledHeadless", "from the Endpoints")]
#[case::custom(&[NO_MANAGED_BY_LABEL, "selector: {app: web},  => "], "Problem SliceLabeledHeadless", "from the EndpointSlice")]
#[case::unready(&["0.1], => 0.1], conditions: {ready: false},"], "Warning SliceLabeledHeadless", "delete the slices")]
fn a_headless_label_on_a_slice_is_reported(
    #[case] edits: &[&str],
    #[case] expected: &str,
    #[case] fix: &str,
) {
    let objects = edited(&[STORED_SERVICE, POD, SLICE], edits);
    let found = findings_with_code(&objects, &["SliceLabeledHeadless"]).remove(0);
    assert_eq!(format!("{} {}", found.severity, found.code), expected);
    assert!(found.message.contains("EndpointSlice web-1") && found.fix.contains(fix), "{found:#?}");

    let (snapshot, settings) = (input(Subject::All, &objects, "").finish(0), Settings::default());
    let service = explain::service(&snapshot, "default", "web", &settings).unwrap();
    let slice = explain::slice(&snapshot, "default", "web-1", &settings).unwrap();
    for findings in [&service.findings, &slice.findings] {
        assert!(findings.iter().any(|finding| finding.message == found.message), "{findings:#?}");
    }
}

#[rstest]
#[case::superfluous(&[], "Warning EndpointsDiffer: should not have the label")]
#[case::missing(&[NO_HEADLESS_LABEL, NO_NODE_PORT, "NodePort, => ClusterIP,", "10.96.0.9 => None"], "Warning EndpointsDiffer: lacks the label")]
#[case::correct(&[NO_HEADLESS_LABEL], "")]
fn the_headless_label_of_generated_endpoints_is_compared(#[case] edits: &[&str], #[case] expected: &str) {
    let metadata = "name: web, resourceVersion: '1', \
        labels: {service.kubernetes.io/headless: '', endpoints.kubernetes.io/managed-by: endpoint-controller}";
    let endpoints = ENDPOINTS.replace("192.0.2.1", "10.1.0.1").replace("name: web", metadata);
    assert_first(&edited(&[STORED_SERVICE, POD, &endpoints], edits), "", expected);
}

#[test]
fn a_headless_label_on_an_endpoints_manifest_is_reported() {
    let endpoints = ENDPOINTS.replace("name: web", "name: web, labels: {service.kubernetes.io/headless: ''}");
    let objects = [SERVICE.replace(SELECTOR, ""), endpoints].join("\n");
    assert_eq!(report(&objects, "").findings[0].code, "SliceLabeledHeadless");
}

#[rstest]
#[case::labeled(&[], "the proxies ignore its EndpointSlice", true)]
#[case::unlabeled(&[NO_HEADLESS_LABEL], "receives traffic", false)]
#[case::headless(&[NO_NODE_PORT, "NodePort, => ClusterIP,", "10.96.0.9 => None"], "receives traffic", false)]
#[case::pending(&[NO_CLUSTER_IP], "eligible for traffic", false)]
#[case::pending_and_unlabeled(&[NO_CLUSTER_IP, NO_HEADLESS_LABEL], "eligible for traffic", false)]
fn a_pod_receives_traffic_only_if_proxies_can_use_its_slice(
    #[case] edits: &[&str],
    #[case] message: &str,
    #[case] has_finding: bool,
) {
    let snapshot = input(Subject::All, &edited(&[STORED_SERVICE, POD, SLICE], edits), "").finish(0);
    let pod = explain::pod(&snapshot, "default", "web-5d-x", &Settings::default()).unwrap();
    assert_eq!(pod.services[0].verdict.message, message);
    assert_eq!(pod.findings.iter().any(|found| found.reason == "SliceLabeledHeadless"), has_finding);
}

#[rstest]
#[case::node_port(
    "type: NodePort, ports: [{port: 80, nodePort: 30080}]",
    "change the nodePort of Service default/web"
)]
#[case::not_allocating(
    "type: LoadBalancer, allocateLoadBalancerNodePorts: false, ports: [{port: 80, nodePort: 30080}]",
    "change or remove the nodePort of Service default/web"
)]
#[case::health_check(
    "type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 30080, ports: [{port: 80}]",
    "set the externalTrafficPolicy of Service default/web to Cluster"
)]
fn the_advice_for_a_node_port_names_a_change_that_frees_it(#[case] spec: &str, #[case] expected: &str) {
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: default, uid: s}}, spec: {{{spec}}}}}"
    );
    let advice = explain::node_port(&input(Subject::All, &service, "").finish(0), 30080).frees;
    assert_eq!(advice, format!("To free it, {expected}, or delete the Service."));
}

#[rstest]
#[case::other_range("addresses: [10.112.16.0/24]", "", None)]
#[case::one_address("addresses: [172.20.0.7/32]", "", None)]
#[case::everything(
    "addresses: [0.0.0.0/0, '::/0'], nodePorts: [{firstPort: 1, lastPort: 65535}]",
    CIDR,
    None
)]
#[case::known_range("addresses: [10.112.16.0/24]", CIDR, Some("Problem"))]
#[case::assumed_ports("nodePorts: [{firstPort: 20000, lastPort: 20099}]", "", Some("Warning"))]
#[case::published_ports("nodePorts: [{firstPort: 20000, lastPort: 20099}]", &published("nodeportranges", "20000-22767"), None)]
#[case::other_published_ports("nodePorts: [{firstPort: 31000, lastPort: 31099}]", &published("nodeportranges", "20000-22767"), Some("Problem"))]
#[case::other_crd("nodePorts: [{firstPort: 31000, lastPort: 31099}]", &published("nodeports", "20000-22767"), None)]
#[case::unreadable("nodePorts: [{firstPort: 31000, lastPort: 31099}]", &published("nodeportranges", "some"), None)]
fn a_strict_pool_is_a_problem_only_outside_the_known_ranges(
    #[case] values: &str,
    #[case] other: &str,
    #[case] expected: Option<&str>,
) {
    let pool = custom_resource("ServicePool", "gold", &format!("{{{values}, fallback: Forbidden}}"));
    let service = edited(&[SERVICE], &["spec: { => spec: {type: NodePort, "]);
    let found = findings_with_code(&[&service, DEPLOYMENT, &pool, other].join("\n"), &["Rejected"]);
    assert_eq!(found.first().map(|found| found.severity.to_string()).as_deref(), expected, "{found:#?}");
}

#[rstest]
#[case::fact(20080, "The Service would be rejected")]
#[case::contradicted(30080, "The Service may be rejected")]
fn the_published_range_is_a_fact_unless_a_stored_service_contradicts_it(
    #[case] stored_port: u16,
    #[case] expected: &str,
) {
    let stored = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: old, namespace: default, uid: o}}, \
        spec: {{type: NodePort, clusterIP: 10.96.0.7, ports: [{{port: 80, nodePort: {stored_port}}}]}}}}"
    );
    let service =
        edited(&[SERVICE], &["spec: { => spec: {type: NodePort, ", "port: 80 => port: 80, nodePort: 8443"]);
    let objects = [&stored, &published("nodeportranges", "20000-22767"), DEPLOYMENT, &service].join("\n");
    let found = findings_with_code(&objects, &["Rejected"]);
    assert!(found[0].message.starts_with(expected), "{found:#?}");
}

/// One of our CRDs, with the annotation in which the ledger publishes the server's range.
fn published(plural: &str, range: &str) -> String {
    format!(
        "{{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {{name: {plural}.service-control-plane.io, \
        annotations: {{service-control-plane.io/server-node-port-range: {range}}}}}}}"
    )
}

fn exclusive_pool(first: u16, last: u16) -> String {
    let selector = "serviceSelector: {matchLabels: {tier: gold}}, exclusive: true";
    pool(&format!("nodePorts: [{{firstPort: {first}, lastPort: {last}}}], {selector}"), "Allowed")
}

#[rstest]
#[case(ranges(4, 2), "Warning RangeFilling: ServiceCIDR kubernetes (10.96.0.8/29) is filling: 5 of 6")]
#[case(ranges(1, 3) + &second_port_range("Dynamic") + &exclusive_pool(31001, 31009),
    "Warning RangeFilling: Services without a pool is filling: 4 of 5 node ports are used. ServicePool gold withholds the most, 9")]
#[case(ranges(1, 1) + &exclusive_pool(30081, 30082), "Warning RangeFull: Services without a pool is full: 2 of 2 node ports")]
fn a_shortage_for_services_without_a_pool_is_reported(#[case] ranges: String, #[case] expected: &str) {
    assert_first(&[STORED_SERVICE, POD, &ranges].join("\n"), "", expected);
}

const ALL_ADDRESSES: &str = "addresses: [10.96.0.8/29], exclusive: true";

fn gold_pool(values: &str) -> String {
    pool(&format!("{values}, serviceSelector: {{matchLabels: {{tier: gold}}}}"), "Allowed")
}

#[rstest]
#[case(exclusive_pool(1, 65535), "Note SharedRangeEmpty: get no node ports")]
#[case(gold_pool(ALL_ADDRESSES), "Note SharedRangeEmpty: get no IPv4 addresses")]
#[case(custom_resource("NodePortRange", "fixed", "{firstPort: 30080, lastPort: 30081, role: StaticOnly}") + &exclusive_pool(30082, 30083),
    "Note SharedRangeEmpty: get no node ports")]
#[case::one_port_is_shared(exclusive_pool(30080, 30082), "")]
#[case::not_exclusive(gold_pool("addresses: [10.96.0.8/29]"), "")]
#[case::every_service_has_a_pool(pool(ALL_ADDRESSES, "Allowed"), "")]
#[case::family_that_the_cluster_lacks(second_cidr("fd00::/112") + &gold_pool("addresses: ['fd00::/112'], exclusive: true"), "")]
fn an_empty_shared_range_is_a_note(#[case] others: String, #[case] expected: &str) {
    let objects = [STORED_SERVICE, POD, &ranges(1, 0), &others].join("\n");
    let found = findings_with_code(&objects, &["SharedRangeEmpty"]);
    let Some((label, text)) = expected.split_once(": ") else {
        return assert!(found.is_empty(), "{found:#?}");
    };
    let [found] = &found[..] else { panic!("{found:#?}") };
    assert!(
        format!("{} {}", found.severity, found.code) == label && found.message.contains(text),
        "{found:#?}"
    );
}

#[test]
fn a_warning_that_the_client_would_get_is_reported_for_a_cluster() {
    let objects =
        [POD, &ranges(1, 0), &pool("nodePorts: [{firstPort: 30082, lastPort: 30083}]", "Allowed")].join("\n");
    let manifest = edited(&[STORED_SERVICE], &[NO_CLUSTER_IP, NO_NODE_PORT, TWO_PORTS, ", uid: s => "]);
    let mut input = input(Subject::All, &objects, &manifest);
    input.snapshot().is_from_server = true;
    let found =
        crate::check::check(&input.finish(0), &crate::check::Scope::default(), &Settings::default()).findings;
    let warning = found.iter().find(|found| found.code == "AdmissionWarning").unwrap();
    assert!(
        warning.message.contains("ServicePool gold is filling: 0 of its 2 node ports are left"),
        "{warning:?}"
    );
}

#[rstest]
#[case("address: 10.96.0.9, namespace: default, name: web", "")]
#[case("address: 10.96.0.10, namespace: a, name: c", "")]
#[case(
    "address: 10.97.0.1, namespace: a, name: c",
    "Warning ReservationBlocked: a/c cannot get 10.97.0.1 back: it is excluded or outside"
)]
#[case(
    "address: 10.96.0.14, namespace: a, name: c",
    "Warning ReservationBlocked: it is allocated to another object"
)]
#[case(
    "address: 10.96.0.12, namespace: a, name: c",
    "Warning ReservationBlocked: ServicePool gold reserves 10.96.0.12 for Service a/d"
)]
#[case(
    "address: 10.96.0.10, namespace: a, name: d",
    "Warning ReservationBlocked: ServicePool gold reserves 10.96.0.12 for Service a/d"
)]
fn an_exported_pool_is_reported_only_if_a_value_cannot_come_back(
    #[case] reservation: &str,
    #[case] expected: &str,
) {
    let exported = custom_resource(
        "ServicePool",
        "export-1",
        &format!("{{addresses: [0.0.0.0/0], reservations: [{{{reservation}}}]}}"),
    )
    .replace("resourceVersion", "labels: {service-control-plane.io/export: All}, resourceVersion");
    let gold = pool(
        "addresses: [10.96.0.8/29], reservations: [{address: 10.96.0.12, namespace: a, name: d}]",
        "Allowed",
    );
    assert_first(&[STORED_SERVICE, POD, &ranges(1, 0), &gold, &exported].join("\n"), "", expected);
}

#[rstest]
#[case("Problem MoveInterrupted: has not finished")]
fn a_half_moved_service_is_reported(#[case] expected: &str) {
    let service = edited(
        &[STORED_SERVICE],
        &["uid: s => uid: s, annotations: {service-control-plane.io/before-move: '{}'}"],
    );
    assert_first(&[&service, POD].join("\n"), "", expected);
}
