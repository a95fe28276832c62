//! Tests the severity of findings about missing objects. Two objects that contradict each other are always a fault. A missing object is
//! a fault only if it cannot come from elsewhere, such as a chart or a file that was not read.

use rstest::rstest;

use super::{DEPLOYMENT, SELECTOR, SERVICE, assert_first, ingress, input, object, policy, report};
use crate::check::{Scope, check};
use crate::explain::{Settings, Subject};
use crate::input::Object;

fn extra_service(spec: &str) -> String {
    object("v1", "Service", &format!("{{{spec} ports: [{{port: 9000}}]}}"))
}

/// `expected` has the first finding for each of three inputs: a complete input, an input that installs a chart, and an input with an unread
/// path.
#[rstest]
#[case(extra_service("selector: {app: grafana},"), ["Problem NoPods", "Note NoPods", "Note NoPods"])]
#[case(extra_service(""), ["Warning NoEndpoints", "Note NoEndpoints", "Note NoEndpoints"])]
#[case(
    [SERVICE, DEPLOYMENT].join("\n").replace("web", "idle").replace("replicas: 2", "replicas: 0"),
    ["Warning NoPods", "Note NoPods", "Note NoPods"]
)]
#[case(policy("[]"), ["Warning NetworkPolicyBlocks", "Note NetworkPolicyBlocks", "Note NetworkPolicyBlocks"])]
#[case(
    ingress("{name: web, port: {number: 80}}").replace("other", "other, namespace: edge"),
    ["Warning ServiceMissing", "Warning ServiceMissing", "Note ServiceMissing"]
)]
#[case(ingress("{name: wbe, port: {number: 80}}"), ["Warning ServiceMissing"; 3])]
#[case(ingress("{name: web, port: {number: 81}}"), ["Problem IngressPortMissing"; 3])]
#[case(SERVICE.replace("name: web", "name: web-headless").replace("app: web", "app: wbe"), ["Problem NoPods"; 3])]
#[case(extra_service("selector: {app: x},").replace("9000", "80") + "\n" + &DEPLOYMENT.replace("web", "shop"), ["Problem NoPods"; 3])]
#[case(SERVICE.replace("name: web", "name: two").replace("80", "80, targetPort: http"), ["Problem NamedPortMissing"; 3])]
fn severity_depends_on_how_complete_the_input_is(#[case] other: String, #[case] expected: [&str; 3]) {
    let objects = [SERVICE, DEPLOYMENT, &other].join("\n");
    assert_first(&objects, "", expected[0]);
    let release = object("helm.toolkit.fluxcd.io/v2", "HelmRelease", "{chart: {}}").replace("other", "stack");
    assert_first(&format!("{objects}\n{release}"), "", expected[1]);

    let mut input = input(Subject::All, &objects, "");
    input.mark_path_unread("Chart.yaml");
    let first = check(&input.finish(0), &Scope::default(), &Settings::default()).findings.remove(0);
    assert_eq!(format!("{} {}", first.severity, first.code), expected[2]);
    assert_eq!(first.message.contains("Chart.yaml"), expected[2].starts_with("Note"), "{first:?}");
}

/// Returns the first finding for an input with two files: `shop/all.yaml`, which contains `manifests`, and a file at the path `unparsable`,
/// which cannot be parsed.
fn first_finding_in_folder(manifests: &[&str], unparsable: &str) -> String {
    let mut input = input(Subject::All, "", "");
    for manifest in manifests {
        let value: serde_json::Value = serde_saphyr::from_str(manifest).unwrap();
        let group = value["apiVersion"].as_str().unwrap().split_once('/').map_or("", |(group, _)| group);
        let json = value.to_string();
        let object = Object::new(group, value["kind"].as_str().unwrap(), json.as_bytes());
        input.add(object.at("shop/all.yaml", 1, &|_| 1)).unwrap();
    }
    input.mark_manifest_unparsable(unparsable);
    let first = check(&input.finish(0), &Scope::default(), &Settings::default()).findings.remove(0);
    format!("{} {}: {}", first.severity, first.code, first.message)
}

#[rstest]
#[case("app: x", "shop/x.yaml", "Note NoPods")]
#[case("app: x", "other/x.yaml", "Problem NoPods")]
#[case("app: wbe", "shop/x.yaml", "Problem NoPods")]
fn an_unparsable_manifest_in_the_same_folder_downgrades_no_pods_unless_there_is_a_typo(
    #[case] selector: &str,
    #[case] unparsable: &str,
    #[case] expected: &str,
) {
    let service = extra_service(&format!("selector: {{{selector}}},")).replace("9000", "80");
    let first = first_finding_in_folder(&[&service, DEPLOYMENT], unparsable);
    assert!(first.starts_with(expected), "{first}");
    assert_eq!(first.contains(unparsable), expected.starts_with("Note"), "{first}");
}

#[test]
fn the_pods_of_a_stateful_set_are_numbered_from_its_first_ordinal() {
    let set = DEPLOYMENT
        .replace("Deployment", "StatefulSet")
        .replace("replicas: 2", "replicas: 2, ordinals: {start: 5}");
    let objects = |ordinal: usize| {
        let labels = format!(
            "statefulset.kubernetes.io/pod-name: web-{ordinal}, apps.kubernetes.io/pod-index: '{ordinal}'"
        );
        [SERVICE.replace("app: web", &labels), set.clone()].join("\n")
    };
    let findings = report(&objects(6), "").findings;
    assert!(findings.is_empty(), "{findings:?}");
    assert_first(&objects(0), "", "Problem NoPods");
}

#[test]
fn a_service_without_an_api_version_is_rejected_as_input() {
    let json = br#"{"kind": "Service", "metadata": {"name": "a"}, "spec": {"mode": "WEB", "port": 80}}"#;
    let error = input(Subject::All, "", "").add(Object::new("", "Service", json)).unwrap_err();
    assert!(error.to_string().contains("no apiVersion"), "{error}");
}

#[rstest]
#[case("{port: 80, nodePort: 443}", "Warning Rejected: assumed")]
#[case("{port: 80, nodePort: 70000}", "Problem Rejected: 70000")]
#[case("{port: 80, nodePort: 443}, {port: 81, nodePort: 444}", "Problem Rejected: spec.ports[0].name")]
fn an_assumed_node_port_range_does_not_hide_other_errors(#[case] ports: &str, #[case] expected: &str) {
    let service = SERVICE.replace("[{port: 80}]", &format!("[{ports}], type: NodePort"));
    assert_first(&[&service, DEPLOYMENT].join("\n"), "", expected);
}

#[test]
fn a_placeholder_is_not_an_invalid_value() {
    assert_first(
        &[&SERVICE.replace("ports", "clusterIP: '${IP}', ports"), DEPLOYMENT].join("\n"),
        "",
        "Note Rejected",
    );
}

#[rstest]
#[case(SELECTOR, "selectors: {app: web}, ", "UnknownField")]
#[case("{port: 80}", "{port: 81, targetport: 80}", "UnknownField")]
#[case("{labels: {app: web}}", "{labels: {app: wbe}}", "Rejected")]
#[case(
    "name: c,",
    "name: c, env: [{name: A, value: '1'}, {name: B}, {name: DEBUG, value: true}],",
    "Rejected"
)]
#[case(
    "name: c, ports: [{containerPort: 80}]",
    "env: [{name: PORT, value: '81'}], ports: [{containerPort: 82}]",
    "TargetPortNotDeclared"
)]
fn one_cause_gives_one_finding(#[case] from: &str, #[case] to: &str, #[case] code: &str) {
    let report = report(&[SERVICE, DEPLOYMENT].join("\n").replace(from, to), "");
    assert_eq!(report.findings.iter().map(|found| found.code).collect::<Vec<_>>(), [code]);
}
