//! Tests the findings about load balancer pools and ServicePools. For a manifest, `check` predicts the load balancer address. For a Service
//! that is stored in a cluster, `check` reads the status conditions.

use rstest::rstest;
use service_client::objects::ObjectKind;

use super::codes::edited;
use super::{
    CIDR, DEPLOYMENT, POD, SERVICE, STORED_SERVICE, assert_first, input, other_service, project_resource,
    report,
};
use crate::check::{Scope, check};
use crate::explain::report::others::AllocationState;
use crate::explain::{self, Settings, Subject};

const METALLB_POOL: &str = "{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {name: lan}, spec: {addresses: [192.0.2.10-192.0.2.11]}}";
const ADVERTISEMENT: &str = "{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {name: l2}}";
const NODE: &str = "{apiVersion: v1, kind: Node, metadata: {name: n1, labels: {rack: a}}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}";
const SHARED_IP_ANNOTATIONS: &str =
    "annotations: {metallb.io/allow-shared-ip: key, metallb.io/loadBalancerIPs: 192.0.2.10}";
const ASSIGNED: &str = "AddressAssigned True Assigned";

fn pool(addresses: &str) -> String {
    project_resource("LoadBalancerPool", &format!("{{addresses: {addresses}}}"))
}

fn manifests(others: &[&str], edits: &[&str]) -> String {
    let service = SERVICE.replace("spec: {", "spec: {type: LoadBalancer, ");
    edited(&[&service, DEPLOYMENT, &others.join("\n")], edits)
}

fn second_load_balancer() -> String {
    other_service("type: LoadBalancer, ports: [{port: 80}]")
}

/// Returns the objects of a cluster with a pool and a LoadBalancer Service. The Service has `conditions`, each written as
/// `Type Status Reason`. Its load balancer address is `address`, or none if `address` is empty.
fn cluster(address: &str, conditions: &[&str]) -> String {
    let conditions = conditions.iter().map(|fragment| {
        let [type_, status, reason] = fragment.split(' ').collect::<Vec<_>>()[..] else { panic!("{fragment}") };
        format!(
            "{{type: service-control-plane.io/{type_}, status: '{status}', reason: {reason}, message: about {reason}, \
             lastTransitionTime: '2026-01-01T00:00:00Z'}}"
        )
    });
    let ingress = if address.is_empty() { String::new() } else { format!("{{ip: {address}}}") };
    let conditions = conditions.collect::<Vec<_>>().join(", ");
    let status =
        format!("30080}}]}}, status: {{loadBalancer: {{ingress: [{ingress}]}}, conditions: [{conditions}]}}");
    let service = STORED_SERVICE.replace("NodePort", "LoadBalancer").replace("30080}]}", &status);
    edited(
        &[&service, POD, METALLB_POOL, ADVERTISEMENT],
        &["name: lan => name: lan, uid: a", "name: l2 => name: l2, uid: b"],
    )
}

#[rstest]
#[case("", manifests(&[], &[]))]
#[case("", manifests(&[ADVERTISEMENT], &["LoadBalancer => LoadBalancer, loadBalancerIP: 192.0.2.1"]))]
#[case("", manifests(&[METALLB_POOL, ADVERTISEMENT, NODE, &second_load_balancer()], &[]))]
#[case("", manifests(&[METALLB_POOL, ADVERTISEMENT], &["L2Adv => BGPAdv"]))]
#[case("", manifests(&[&pool("['fd00::/120']")], &["LoadBalancer, s => LoadBalancer, loadBalancerClass: example.com/x, s"]))]
#[case("", manifests(&[ADVERTISEMENT], &["l2} => l2}, spec: {interfaces: eth0}"]))]
#[case("", manifests(&[&pool("['${RANGE}']")], &[]))]
#[case("", manifests(&[METALLB_POOL, ADVERTISEMENT], &["LoadBalancer => LoadBalancer, loadBalancerIP: '${IP}'"]))]
#[case("Problem PoolInvalid: beyond its prefix", manifests(&[&pool("[192.0.2.9/24, 192.0.2.9]")], &[]))]
#[case("Problem PoolInvalid: spec.addresses: invalid type", manifests(&[&pool("192.0.2.9")], &[]))]
#[case("Problem PoolInvalid: metadata.name", manifests(&[METALLB_POOL, ADVERTISEMENT], &["name: lan => "]))]
#[case("Problem PoolInvalid: missing or empty", manifests(&[METALLB_POOL, ADVERTISEMENT], &["192.0.2.10-192.0.2.11 => "]))]
#[case("Problem UnknownField: spec.adresses", manifests(&[METALLB_POOL, ADVERTISEMENT], &["addresses => adresses"]))]
#[case("Warning PoolOverlaps: IPAddressPool lan", manifests(&[&pool("[192.0.2.8/29]"), METALLB_POOL, ADVERTISEMENT], &[]))]
#[case("Warning PoolOverlaps: Node n1", manifests(&[&pool("[192.0.2.0/29]"), NODE], &[]))]
#[case("Warning PoolOverlaps: ServiceCIDR", manifests(&[&pool("[10.96.0.0/15]"), CIDR], &[]))]
#[case("Problem AddressNotAssigned: PoolFull", manifests(&[&pool("[192.0.2.9]"), &second_load_balancer()], &[]))]
#[case("Problem AddressNotAssigned: InvalidRequest", manifests(&[METALLB_POOL, ADVERTISEMENT], &["{name: web}, spec: {type => {name: web, annotations: {metallb.io/loadBalancerIPs: x}}, spec: {type"]))]
#[case("Problem AddressNotAssigned: both use port 80/TCP", manifests(&[METALLB_POOL, ADVERTISEMENT, &second_load_balancer()], &[&format!("}}, spec: {{type => , {SHARED_IP_ANNOTATIONS}}}, spec: {{type"), &format!("other}} => other, {SHARED_IP_ANNOTATIONS}}}")]))]
#[case("Warning AddressNotAssigned: in no pool", manifests(&[METALLB_POOL, ADVERTISEMENT], &["LoadBalancer => LoadBalancer, loadBalancerIP: 192.0.2.1"]))]
#[case("Warning AddressNotAnnounced: pool's addresses", edited(&[SERVICE, DEPLOYMENT, METALLB_POOL], &[]))]
fn load_balancer_manifests_are_checked_against_the_pools(#[case] expected: &str, #[case] objects: String) {
    assert_first(&objects, "", expected);
}

#[rstest]
#[case("no L2Advertisement selects IPAddressPool lan;", manifests(&[METALLB_POOL], &[]))]
#[case("no L2Advertisement selects", manifests(&[METALLB_POOL, ADVERTISEMENT], &["l2} => l2}, spec: {ipAddressPools: [wan]}"]))]
#[case("and this Service", manifests(&[METALLB_POOL, ADVERTISEMENT], &["l2} => l2}, spec: {serviceSelectors: [{matchLabels: {a: b}}]}"]))]
#[case("no node matches the nodeSelectors", manifests(&[METALLB_POOL, ADVERTISEMENT, NODE], &["l2} => l2}, spec: {nodeSelectors: [{matchLabels: {rack: b}}]}"]))]
#[case("no node matches the nodeSelector of", manifests(&[&pool("[192.0.2.10], nodeSelector: {matchLabels: {rack: b}}"), NODE], &[]))]
#[case("has the label node.kubernetes.io/exclude", manifests(&[METALLB_POOL, ADVERTISEMENT, NODE], &["rack => node.kubernetes.io/exclude-from-external-load-balancers"]))]
#[case("about NoAdvertisement", cluster("192.0.2.10", &[ASSIGNED, "Announced False NoAdvertisement"]))]
#[case("about NoEligibleNode", cluster("192.0.2.10", &[ASSIGNED, "Announced False NoEligibleNode"]))]
fn explain_names_a_missing_advertisement_or_the_exclusion_of_every_node(
    #[case] cause: &str,
    #[case] objects: String,
) {
    let snapshot = input(Subject::All, &objects, "").finish(0);
    let first =
        explain::service(&snapshot, "default", "web", &Settings::default()).unwrap().findings.remove(0);
    assert_eq!(first.reason, "AddressNotAnnounced");
    assert!(first.message.contains(cause), "{first:?}");
    let address = explain::address(&snapshot, "192.0.2.10".parse().unwrap());
    assert!(address.message.contains(cause), "{address:?}");
}

#[rstest]
#[case("", cluster("192.0.2.10", &[ASSIGNED, "Announced True Announced"]))]
#[case("", cluster("192.0.2.10", &[]))]
#[case("", cluster("192.0.2.10", &[ASSIGNED, "Announced False NoAdvertisement"]).replace("L2Adv", "BGPAdv"))]
#[case("Warning LoadBalancerPending: no controller has written", cluster("", &[]))]
#[case("Warning AddressNotAnnounced: no announcer has written", cluster("192.0.2.10", &[ASSIGNED]))]
#[case("Problem AddressNotAnnounced: about NoInterface", cluster("192.0.2.10", &[ASSIGNED, "Announced False NoInterface"]))]
#[case("Problem AddressNotAnnounced: is unknown (NoAnnouncer)", cluster("192.0.2.10", &[ASSIGNED, "Announced Unknown NoAnnouncer"]))]
#[case("Problem AddressNotAssigned: about PoolFull", cluster("", &["AddressAssigned False PoolFull"]))]
#[case("Warning AddressDisputed: about OtherController", cluster("203.0.113.1", &["AddressAssigned False OtherController"]))]
fn findings_for_a_stored_service_come_from_its_conditions(#[case] expected: &str, #[case] objects: String) {
    assert_first(&objects, "", expected);
}

#[rstest]
#[case("192.0.2.20", "")]
#[case("192.0.2.10", "Warning ReservationUnused: 192.0.2.20 for Service default/web is unused")]
fn a_missed_load_balancer_address_is_reported(#[case] address: &str, #[case] expected: &str) {
    let pool = pool("[192.0.2.20/32], reservations: [{address: 192.0.2.20, namespace: default, name: web}]");
    assert_first(
        &format!("{}\n{pool}", cluster(address, &[ASSIGNED, "Announced True Announced"])),
        "",
        expected,
    );
}

#[rstest]
#[case::current("about Announced", "Warning AddressNotAnnounced: may get no response: about Announced")]
#[case::ended("about an earlier fault", "")]
fn an_announcer_warning_is_reported_only_while_the_condition_has_the_same_message(
    #[case] message: &str,
    #[case] expected: &str,
) {
    let event = format!(
        "{{apiVersion: v1, kind: Event, type: Warning, reason: AnnouncerDegraded, message: {message}, \
         involvedObject: {{kind: Service, namespace: default, name: web}}}}"
    );
    let objects = [cluster("192.0.2.10", &[ASSIGNED, "Announced True Announced"]), event].join("\n");
    assert_first(&objects, "", expected);
}

#[test]
fn changes_are_planned_around_the_addresses_in_use() {
    let cluster = cluster("192.0.2.11", &[ASSIGNED, "Announced True Announced"]);
    let requested = other_service("type: LoadBalancer, loadBalancerIP: 192.0.2.11, ports: [{port: 80}]");
    let reapplied = SERVICE.replace("spec: {", "spec: {type: LoadBalancer, ");
    let found = report(&cluster, &format!("{reapplied}\n{requested}")).findings;
    assert!(found[0].message.contains("is used by Service default/web"), "{found:?}");

    let snapshot = input(Subject::All, &cluster, &METALLB_POOL.replace("-192.0.2.11", "")).finish(0);
    let found =
        check(&snapshot, &Scope { only_changed: true, ..Scope::default() }, &Settings::default()).findings;
    assert_eq!((found[0].code, &*found[0].name), ("AddressDisputed", "web"));
}

#[test]
fn an_incomplete_list_of_pools_produces_no_findings() {
    let mut input =
        input(Subject::All, &manifests(&[METALLB_POOL, &second_load_balancer()], &["-192.0.2.11 => "]), "");
    input.mark_pools_incomplete();
    let report = check(&input.finish(0), &Scope::default(), &Settings::default());
    assert!(report.findings.is_empty(), "{report:?}");
}

#[test]
fn an_address_is_explained_with_its_pool_and_node() {
    let objects =
        cluster("192.0.2.10", &[ASSIGNED, "Announced True Announced"]).replace("[192.0.2.10-", "[192.0.2.1-");
    let snapshot = input(Subject::All, &format!("{objects}\n{NODE}"), "").finish(0);
    let web = explain::service(&snapshot, "default", "web", &Settings::default()).unwrap();
    assert_eq!(web.addresses[1].origin.message, "from IPAddressPool lan; about Announced");
    for (address, availability, fragment) in [
        ("192.0.2.10", AllocationState::Held, "Service default/web; from IPAddressPool lan; about Announced"),
        ("192.0.2.11", AllocationState::Free, "in IPAddressPool lan"),
        ("192.0.2.1", AllocationState::Unavailable, "belongs to Node n1"),
    ] {
        let found = explain::address(&snapshot, address.parse().unwrap());
        assert!(found.holding == availability && found.message.contains(fragment), "{found:?}");
    }
}

fn service_pool(fields: &str) -> String {
    project_resource("ServicePool", &format!("{{addresses: [10.96.16.0/24], {fields}}}"))
}

#[rstest]
#[case("", service_pool("nodePorts: [], serviceSelector: {matchLabels: {any: thing}}"))]
#[case("Problem UnknownField: spec.exclusiv", service_pool("exclusiv: true"))]
#[case("Problem UnknownField: spec.namespaceSelector.team", service_pool("namespaceSelector: {team: gold}"))]
#[case("Problem UnknownField: spec.nodePorts[0].port", service_pool("nodePorts: [{port: 1}]"))]
#[case("Problem UnknownField: \"sepc\"", service_pool("").replace("spec", "sepc"))]
#[case("Problem Rejected: 10.96.300.0/24", service_pool("").replace(".16.", ".300."))]
#[case("Problem Rejected: lastPort", service_pool("nodePorts: [{firstPort: 31099, lastPort: 31000}]"))]
#[case(
    "Problem Rejected: lastPort",
    project_resource("NodePortRange", "{firstPort: 31099, lastPort: 31000}")
)]
#[case("Problem UnknownKind: LoadBalancerPool", pool("[192.0.2.9]").replace("Balancer", "balancer"))]
#[case("Problem UnknownKind: ServicePool", project_resource("ServicesPools", "{}"))]
#[case("Problem UnknownKind: service-control-plane.io/v1alpha1", service_pool("").replace("control-plane", "controlplane"))]
#[case("Problem UnknownField: spec.autoassign", pool("[192.0.2.9], autoassign: false"))]
#[case(
    "Problem UnknownField: spec.serviceSelector.public",
    pool("[192.0.2.9], serviceSelector: {public: 'yes'}")
)]
#[case(
    "Problem Rejected: spec.coolDownSeconds: must be at least 0",
    pool("[192.0.2.9], coolDownSeconds: -1")
)]
#[case("Problem UnknownKind: IPAddressPool", METALLB_POOL.replace("IPA", "IpA"))]
#[case("Problem UnknownField: spec.autoassign", METALLB_POOL.replace("addresses", "autoassign: false, addresses"))]
#[case("", METALLB_POOL.replace("IPAddressPool", "AddressPool"))]
#[case("Warning PoolNotReady: cannot be used", service_pool("") + "\n" + &service_pool("").replace("other", "two"))]
#[case(
    "Warning PoolNotReady: OutsideOfRanges",
    service_pool(
        "}, status: {conditions: [{type: Ready, status: 'False', reason: OutsideOfRanges, message: m, lastTransitionTime: '2026-01-01T00:00:00Z'}]"
    )
)]
fn a_mistake_in_a_pool_gives_one_finding(#[case] expected: &str, #[case] pool: String) {
    let objects = manifests(&[&pool], &[]);
    assert_first(&objects, "", expected);
    assert!(report(&objects, "").findings.len() <= 1, "{:#?}", report(&objects, ""));
}

#[test]
fn a_new_service_pool_affects_the_services_that_would_violate_it() {
    let snapshot =
        input(Subject::All, &[STORED_SERVICE, POD, CIDR].join("\n"), &service_pool("fallback: Forbidden"))
            .finish(0);
    let scope = Scope { only_changed: true, namespaces_read: Some([].into()), ..Scope::default() };
    let report = check(&snapshot, &scope, &Settings::default());
    assert_eq!((report.findings[0].code, report.unchecked_selectors), ("OutsidePool", 0));
}

const RESERVATIONS_AND_COOL_DOWNS: &str = "exclusive: true, coolDownSeconds: 600, nodePorts: [{firstPort: 31000, lastPort: 31099}], reservations: [\
    {address: 10.96.16.5, namespace: shop, name: till}, {nodePort: 31005, namespace: shop, name: till}, \
    {address: 10.96.16.6, namespace: shop, name: old, until: '1970-01-01T00:00:01Z'}]}, status: {coolingDown: [\
    {value: 10.96.16.7, service: shop/gone, since: 900}, {value: 10.96.16.8, since: 1}, {value: '31007', since: 900}]";

#[rstest]
#[case("10.96.16.5", AllocationState::Unavailable, "reserved for Service shop/till")]
#[case("31005", AllocationState::Unavailable, "reserved for Service shop/till")]
#[case("10.96.16.7", AllocationState::Unavailable, "until 1970-01-01T00:25:00Z")]
#[case("31007", AllocationState::Unavailable, "shorten the coolDownSeconds of ServicePool")]
#[case("10.96.16.6", AllocationState::Free, "is exclusive")]
#[case("10.96.16.8", AllocationState::Free, "is exclusive")]
#[case("10.96.17.1", AllocationState::Free, "Request it")]
#[case("10.96.0.0", AllocationState::Unavailable, "Choose another")]
#[case("192.0.2.1", AllocationState::Unavailable, "an address of Node n1")]
fn an_unused_ip_or_port_is_not_always_free(
    #[case] value: &str,
    #[case] availability: AllocationState,
    #[case] fragment: &str,
) {
    let objects = [STORED_SERVICE, CIDR, NODE, &service_pool(RESERVATIONS_AND_COOL_DOWNS)].join("\n");
    let snapshot = input(Subject::All, &objects, "").finish(1000);
    let (found, text) = if let Ok(port) = value.parse() {
        let port = explain::node_port(&snapshot, port);
        (port.holding, format!("{} {}", port.message, port.frees))
    } else {
        let address = explain::address(&snapshot, value.parse().unwrap());
        (address.holding, format!("{} {}", address.message, address.frees))
    };
    assert!(
        found == availability && text.contains(fragment) && !text.contains("add a ServiceCIDR"),
        "{found:?} {text}"
    );
}

#[rstest]
#[case("10.96.0.0/24", "", "Lower", "in the lower band of ServicePool other, within ServiceCIDR kubernetes")]
#[case("10.96.0.8/30", "", "Upper", "in ServicePool other, within ServiceCIDR kubernetes")]
#[case(
    "10.96.0.8/30",
    "serviceSelector: {matchLabels: {a: b}}",
    "Lower",
    "in the lower band of 10.96.0.0/16 (ServiceCIDR kubernetes), part of ServicePool other"
)]
#[case(
    "10.96.0.8/30",
    "reservations: [{address: 10.96.0.9, namespace: default, name: web}]",
    "Upper",
    "in ServicePool other, within ServiceCIDR kubernetes; reserved for Service default/web"
)]
fn the_origin_of_an_address_in_a_pool_includes_its_band_and_reservation(
    #[case] addresses: &str,
    #[case] fields: &str,
    #[case] band: &str,
    #[case] message: &str,
) {
    let pool = project_resource("ServicePool", &format!("{{addresses: [{addresses}], {fields}}}"));
    let snapshot = input(Subject::All, &[STORED_SERVICE, CIDR, &pool].join("\n"), "").finish(0);
    let service = explain::service(&snapshot, "default", "web", &Settings::default()).unwrap();
    let origin = &service.addresses[0].origin;
    assert_eq!((origin.band, origin.message.as_str()), (Some(band), message));
    assert_eq!(*origin, explain::address(&snapshot, "10.96.0.9".parse().unwrap()).origin);
}

#[test]
fn a_pool_report_counts_manifests_reservations_and_cool_downs() {
    let pool = serde_json::json!({"metadata": {"name": "lan"},
        "spec": {"addresses": ["192.0.2.1-192.0.2.4"], "coolDownSeconds": 600,
            "reservations": [{"address": "192.0.2.1", "namespace": "a", "name": "b"}]},
        "status": {"coolingDown": [{"value": "192.0.2.2", "service": "a/c", "since": 900}]}});
    let mut pools = explain::pools::PoolObjects::default();
    pools.add("LoadBalancerPool", pool.to_string().as_bytes()).unwrap();
    let report =
        pools.report(&[], &[serde_saphyr::from_str(&second_load_balancer()).unwrap()], &[], 1000).remove(0);
    assert_eq!((report.v4.unwrap().used, report.reserved, report.cooling_down), (1, 1, 1));
}

#[rstest]
#[case("Debian", Some("AddressNotAnnounced"))]
#[case("simulated", None)]
fn the_announced_condition_is_not_trusted_if_no_announcer_runs(
    #[case] image: &str,
    #[case] code: Option<&str>,
) {
    let node = NODE.replace("status: {", &format!("status: {{nodeInfo: {{osImage: {image}}}, "));
    let objects = [cluster("192.0.2.10", &[ASSIGNED, "Announced True Announced"]), node].join("\n");
    let mut input = input(Subject::All, &objects, "");
    input.mark_announcers_absent();
    let report = check(&input.finish(0), &Scope::default(), &Settings::default());
    assert_eq!(report.findings.first().map(|found| found.code), code);
}

#[test]
fn the_finding_lists_nodes_with_the_exclude_from_load_balancers_label() {
    let node = NODE.replace("rack", "node.kubernetes.io/exclude-from-external-load-balancers");
    let objects = [cluster("192.0.2.10", &[ASSIGNED, "Announced False NoLocalEndpoint"]), node].join("\n");
    assert_first(&objects, "", "Problem AddressNotAnnounced: without --ignore-exclude-lb: n1");
}

#[rstest]
#[case(None, "the cluster has no Nodes", false)]
#[case(Some("Debian"), "(NoAnnouncer)", true)]
#[case(Some("simulated"), "(NoAnnouncer)", false)]
fn advice_depends_on_the_nodes_of_the_cluster(
    #[case] os_image: Option<&str>,
    #[case] cause: &str,
    #[case] can_probe: bool,
) {
    let node = os_image
        .map(|os_image| NODE.replace("status: {", &format!("status: {{nodeInfo: {{osImage: {os_image}}}, ")));
    let objects = [cluster("192.0.2.10", &[ASSIGNED]), node.unwrap_or_default()].join("\n");
    let mut snapshot = input(Subject::All, &objects, "").finish(0);
    snapshot.is_from_server = true;
    snapshot.mark_known(ObjectKind::Nodes);
    let findings = check(&snapshot, &Scope::default(), &Settings::default()).findings;
    assert!(findings.iter().any(|finding| finding.message.contains(cause)), "{findings:?}");
    assert_eq!(snapshot.may_run_pods(), can_probe);
}

#[rstest]
#[case("NoEligibleNode", "")]
#[case("PoolFull", "")]
#[case("FailedToUpdateEndpoint", "Note WarningEvent: earlier")]
fn a_true_condition_supersedes_only_its_own_events(#[case] reason: &str, #[case] expected: &str) {
    let event = format!(
        "{{apiVersion: v1, kind: Event, type: Warning, reason: {reason}, message: earlier, \
         involvedObject: {{kind: Service, namespace: default, name: web}}}}"
    );
    let objects = [cluster("192.0.2.10", &[ASSIGNED, "Announced True Announced"]), event].join("\n");
    assert_first(&objects, "", expected);
}

#[rstest]
#[case(crate::check::tests::ENDPOINTS, "an endpoint in Endpoints web of Service default/web")]
#[case(
    "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}, \
     addressType: IPv4, endpoints: [{addresses: [192.0.2.1], conditions: {ready: false}}]}",
    "an endpoint in EndpointSlice web-1 of Service default/web"
)]
fn the_address_of_a_manual_endpoint_is_explained(#[case] backend: &str, #[case] expected: &str) {
    let ip = "192.0.2.1".parse().unwrap();
    let objects = [CIDR, &SERVICE.replace(super::SELECTOR, ""), backend].join("\n");
    assert_eq!(explain::address(&input(Subject::Address(ip), &objects, "").finish(0), ip).message, expected);
}
