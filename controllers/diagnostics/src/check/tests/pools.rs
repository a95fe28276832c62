//! Load balancer pools: planned for manifests, and read from the conditions of stored Services.

use rstest::rstest;

use super::codes::edited;
use super::{CIDR, DEPLOYMENT, POD, SERVICE, STORED, assert_first, input, other_service, ours, report};
use crate::check::{Scope, check};
use crate::explain::report::others::Holding;
use crate::explain::{self, Question, Subject};

const METALLB: &str = "{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {name: lan}, spec: {addresses: [192.0.2.10-192.0.2.11]}}";
const L2: &str = "{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {name: l2}}";
const NODE: &str = "{apiVersion: v1, kind: Node, metadata: {name: n1, labels: {rack: a}}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}";
const SHARED: &str = "annotations: {metallb.io/allow-shared-ip: key, metallb.io/loadBalancerIPs: 192.0.2.10}";
const ASSIGNED: &str = "AddressAssigned True Assigned";

fn pool(addresses: &str) -> String {
    ours("LoadBalancerPool", &format!("{{addresses: {addresses}}}"))
}

fn manifests(others: &[&str], edits: &[&str]) -> String {
    let service = SERVICE.replace("spec: {", "spec: {type: LoadBalancer, ");
    edited(&[&service, DEPLOYMENT, &others.join("\n")], edits)
}

fn rival() -> String {
    other_service("type: LoadBalancer, ports: [{port: 80}]")
}

/// A stored Service with this address, if any, and conditions written as `Type Status Reason`, and a stored pool.
fn cluster(address: &str, conditions: &[&str]) -> String {
    let conditions = conditions.iter().map(|words| {
        let [type_, status, reason] = words.split(' ').collect::<Vec<_>>()[..] else { panic!("{words}") };
        format!(
            "{{type: service-control-plane.io/{type_}, status: '{status}', reason: {reason}, message: about {reason}, \
             lastTransitionTime: '2026-01-01T00:00:00Z'}}"
        )
    });
    let ingress = if address.is_empty() { String::new() } else { format!("{{ip: {address}}}") };
    let conditions = conditions.collect::<Vec<_>>().join(", ");
    let status =
        format!("30080}}]}}, status: {{loadBalancer: {{ingress: [{ingress}]}}, conditions: [{conditions}]}}");
    let service = STORED.replace("NodePort", "LoadBalancer").replace("30080}]}", &status);
    edited(&[&service, POD, METALLB, L2], &["name: lan => name: lan, uid: a", "name: l2 => name: l2, uid: b"])
}

#[rstest]
#[case("", manifests(&[], &[]))]
#[case("", manifests(&[L2], &["LoadBalancer => LoadBalancer, loadBalancerIP: 192.0.2.1"]))]
#[case("", manifests(&[METALLB, L2, NODE, &rival()], &[]))]
#[case("", manifests(&[METALLB, L2], &["L2Adv => BGPAdv"]))]
#[case("", manifests(&[&pool("['fd00::/120']")], &["LoadBalancer, s => LoadBalancer, loadBalancerClass: example.com/x, s"]))]
#[case("", manifests(&[L2], &["l2} => l2}, spec: {interfaces: eth0}"]))]
#[case("", manifests(&[&pool("['${RANGE}']")], &[]))]
#[case("", manifests(&[METALLB, L2], &["LoadBalancer => LoadBalancer, loadBalancerIP: '${IP}'"]))]
#[case("Problem PoolInvalid: beyond its prefix", manifests(&[&pool("[192.0.2.9/24, 192.0.2.9]")], &[]))]
#[case("Problem PoolInvalid: spec.addresses: invalid type", manifests(&[&pool("192.0.2.9")], &[]))]
#[case("Problem PoolInvalid: metadata.name", manifests(&[METALLB, L2], &["name: lan => "]))]
#[case("Problem PoolInvalid: missing or empty", manifests(&[METALLB, L2], &["addresses => adresses"]))]
#[case("Warning PoolOverlaps: IPAddressPool lan", manifests(&[&pool("[192.0.2.8/29]"), METALLB, L2], &[]))]
#[case("Warning PoolOverlaps: Node n1", manifests(&[&pool("[192.0.2.0/29]"), NODE], &[]))]
#[case("Warning PoolOverlaps: ServiceCIDR", manifests(&[&pool("[10.96.0.0/15]"), CIDR], &[]))]
#[case("Problem AddressNotAssigned: PoolFull", manifests(&[&pool("[192.0.2.9]"), &rival()], &[]))]
#[case("Problem AddressNotAssigned: InvalidRequest", manifests(&[METALLB, L2], &["{name: web}, spec: {type => {name: web, annotations: {metallb.io/loadBalancerIPs: x}}, spec: {type"]))]
#[case("Problem AddressNotAssigned: both use port 80/TCP", manifests(&[METALLB, L2, &rival()], &[&format!("}}, spec: {{type => , {SHARED}}}, spec: {{type"), &format!("other}} => other, {SHARED}}}")]))]
#[case("Warning AddressNotAssigned: in no pool", manifests(&[METALLB, L2], &["LoadBalancer => LoadBalancer, loadBalancerIP: 192.0.2.1"]))]
#[case("Warning AddressNotAnnounced: pool's addresses", edited(&[SERVICE, DEPLOYMENT, METALLB], &[]))]
fn manifests_are_planned(#[case] expected: &str, #[case] objects: String) {
    assert_first(&objects, "", expected);
}

#[rstest]
#[case("no L2Advertisement selects IPAddressPool lan;", manifests(&[METALLB], &[]))]
#[case("no L2Advertisement selects", manifests(&[METALLB, L2], &["l2} => l2}, spec: {ipAddressPools: [wan]}"]))]
#[case("and this Service", manifests(&[METALLB, L2], &["l2} => l2}, spec: {serviceSelectors: [{matchLabels: {a: b}}]}"]))]
#[case("no node matches the nodeSelectors", manifests(&[METALLB, L2, NODE], &["l2} => l2}, spec: {nodeSelectors: [{matchLabels: {rack: b}}]}"]))]
#[case("no node matches the nodeSelector of", manifests(&[&pool("[192.0.2.10], nodeSelector: {matchLabels: {rack: b}}"), NODE], &[]))]
#[case("has the label node.kubernetes.io/exclude", manifests(&[METALLB, L2, NODE], &["rack => node.kubernetes.io/exclude-from-external-load-balancers"]))]
#[case("about NoAdvertisement", cluster("192.0.2.10", &[ASSIGNED, "Announced False NoAdvertisement"]))]
#[case("about NoEligibleNode", cluster("192.0.2.10", &[ASSIGNED, "Announced False NoEligibleNode"]))]
fn case_14_explain_names_a_missing_advertisement_or_the_exclusion_of_every_node(
    #[case] cause: &str,
    #[case] objects: String,
) {
    let snapshot = input(Subject::All, &objects, "").finish(0);
    let first =
        explain::service(&snapshot, "default", "web", &Question::default()).unwrap().findings.remove(0);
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
#[case("Problem AddressNotAssigned: about PoolFull", cluster("", &["AddressAssigned False PoolFull"]))]
#[case("Warning AddressDisputed: about OtherController", cluster("203.0.113.1", &["AddressAssigned False OtherController"]))]
fn the_conditions_of_a_stored_service_are_the_evidence(#[case] expected: &str, #[case] objects: String) {
    assert_first(&objects, "", expected);
}

#[test]
fn changes_are_planned_around_the_addresses_in_use() {
    let cluster = cluster("192.0.2.11", &[ASSIGNED, "Announced True Announced"]);
    let requested = other_service("type: LoadBalancer, loadBalancerIP: 192.0.2.11, ports: [{port: 80}]");
    let reapplied = SERVICE.replace("spec: {", "spec: {type: LoadBalancer, ");
    let found = report(&cluster, &format!("{reapplied}\n{requested}")).findings;
    assert!(found[0].message.contains("is used by Service default/web"), "{found:?}");

    let snapshot = input(Subject::All, &cluster, &METALLB.replace("-192.0.2.11", "")).finish(0);
    let found =
        check(&snapshot, &Scope { only_changed: true, ..Scope::default() }, &Question::default()).findings;
    assert_eq!((found[0].code, &*found[0].name), ("AddressDisputed", "web"));
}

#[test]
fn nothing_follows_from_pools_that_could_not_all_be_listed() {
    let mut input = input(Subject::All, &manifests(&[METALLB, &rival()], &["-192.0.2.11 => "]), "");
    input.miss_pools();
    let report = check(&input.finish(0), &Scope::default(), &Question::default());
    assert!(report.findings.is_empty(), "{report:?}");
}

#[test]
fn an_address_is_explained_with_its_pool_and_node() {
    let objects =
        cluster("192.0.2.10", &[ASSIGNED, "Announced True Announced"]).replace("[192.0.2.10-", "[192.0.2.1-");
    let snapshot = input(Subject::All, &format!("{objects}\n{NODE}"), "").finish(0);
    let web = explain::service(&snapshot, "default", "web", &Question::default()).unwrap();
    assert_eq!(web.addresses[1].origin.message, "from IPAddressPool lan; about Announced");
    for (address, holding, words) in [
        ("192.0.2.10", Holding::Held, "Service default/web; from IPAddressPool lan; about Announced"),
        ("192.0.2.11", Holding::Free, "in IPAddressPool lan"),
        ("192.0.2.1", Holding::Unavailable, "belongs to Node n1"),
    ] {
        let found = explain::address(&snapshot, address.parse().unwrap());
        assert!(found.holding == holding && found.message.contains(words), "{found:?}");
    }
}
