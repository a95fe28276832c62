//! Tests that the severity of a finding depends on its evidence, and that the report says what could not be checked.

use rstest::rstest;

use super::{
    DEPLOYMENT, ENDPOINTS, POD, SELECTOR, SERVICE, STORED_SERVICE, assert_first, ingress, input, object,
    policy, report,
};
use crate::check::{Scope, check};
use crate::explain::{Settings, Subject};
use crate::simulate::{ServiceFilter, Simulator};

fn service_with_selector(labels: &str) -> String {
    SERVICE.replace("{app: web}", labels)
}

fn named_object(version: &str, kind: &str, name: &str, spec: &str) -> String {
    object(version, kind, spec).replace("name: other", &format!("name: {name}"))
}

fn client(container: &str) -> String {
    DEPLOYMENT.replace("web", "shop").replace("name: c, ports: [{containerPort: 80}]", container)
}

/// Adds a UID to a workload, so that it is treated as an object from a cluster and not as a manifest.
fn exported(workload: &str) -> String {
    workload.replacen("metadata: {", "metadata: {uid: d, ", 1)
}

fn prometheus(kind: &str, name: &str) -> String {
    named_object("monitoring.coreos.com/v1", kind, name, "{replicas: 2}")
}

#[rstest]
#[case(
    "{app: frontend}",
    named_object("bitnami.com/v1alpha1", "SealedSecret", "frontend", "{template: {}}"),
    "Problem NoPods"
)]
#[case(
    "{app: frontend}",
    named_object("kafka.strimzi.io/v1", "KafkaTopic", "orders", "{replicas: 1}"),
    "Problem NoPods"
)]
#[case("{app: frontend}", prometheus("Alertmanager", "main"), "Problem NoPods")]
#[case("{prometheus: k8s}", prometheus("Alertmanager", "main") + "\n" + &prometheus("Prometheus", "k8s"), "Note NoPods: Prometheus k8s")]
#[case(
    "{strimzi.io/kind: broker}",
    named_object("kafka.strimzi.io/v1", "Kafka", "a", "{kafka: {}}"),
    "Note NoPods: Kafka a"
)]
#[case(
    "{app: db-primary}",
    named_object("helm.toolkit.fluxcd.io/v2", "HelmRelease", "db", "{chart: {}}"),
    "Note NoPods: HelmRelease db"
)]
#[case(
    "{instance: db}",
    named_object("example.com/v1", "Database", "db", "{router: {image: x}}"),
    "Note NoPods: Database db"
)]
#[case("{app: frontend}", prometheus("Prometheus", "frontend") + "\n" + DEPLOYMENT, "Problem NoPods: Deployment web")]
fn only_a_related_custom_resource_downgrades_no_pods_to_a_note(
    #[case] labels: &str,
    #[case] other: String,
    #[case] expected: &str,
) {
    let objects = [service_with_selector(labels), client("name: c"), other].join("\n");
    assert_first(&objects, "", expected);
    let first = &report(&objects, "").findings[0];
    assert_eq!(first.fix.contains("spec.selector"), expected.starts_with("Problem"), "{first:?}");
}

#[rstest]
#[case("", "", "")]
#[case(SELECTOR, "selector: {app: wbe}, ", "Problem NoPods: app=web instead of app=wbe")]
#[case(SELECTOR, "selector: {app: frontend}, ", "Problem NoPods: Deployment web")]
#[case("port: 80", "port: 80, targetPort: nope", "Problem NamedPortMissing")]
fn a_service_is_compared_with_a_workload_if_either_is_exported(
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected: &str,
) {
    let stored = exported(DEPLOYMENT);
    for objects in [[STORED_SERVICE, &stored], [STORED_SERVICE, DEPLOYMENT], [SERVICE, &stored]] {
        assert_first(&objects.join("\n").replace(from, to), "", expected);
    }
}

#[test]
fn the_state_of_the_cluster_takes_precedence_over_exported_pod_templates() {
    let first_code =
        |objects: &[&str]| report(&objects.join("\n"), "").findings.first().map(|found| found.code);
    let (workload, endpoints) =
        (exported(DEPLOYMENT), ENDPOINTS.replace("web", "web, namespace: default, uid: e"));
    assert_eq!(first_code(&[STORED_SERVICE, &workload, &endpoints]), None);
    let unready = endpoints.replace("addresses", "notReadyAddresses");
    assert_eq!(first_code(&[STORED_SERVICE, &workload, &unready]), Some("NoReadyEndpoint"));
    assert_eq!(
        first_code(&[&STORED_SERVICE.replace("NodePort", "LoadBalancer"), &workload]),
        Some("LoadBalancerPending")
    );
    assert_eq!(
        first_code(&[STORED_SERVICE, &exported(&client("name: c"))]),
        None,
        "the export may omit the Service's workload"
    );
}

const WITH_METRICS_PORT: &str = "[{name: a, port: 80}, {name: b, port: 9101}]";
const SIDECAR_INJECTION_LABEL: &str = "metadata: {labels: {sidecar.istio.io/inject: 'true', app";

#[rstest]
#[case(&[("[{port: 80}]", WITH_METRICS_PORT)], "Note TargetPortNotDeclared")]
#[case(&[("port: 80}", "port: 9101}"), ("name: c", "env: [{name: METRIC_PORT, value: '9101'}]")], "Note TargetPortNotDeclared")]
#[case(&[("port: 80}", "port: 80, targetPort: http-envoy-prom}"), ("metadata: {labels: {app", SIDECAR_INJECTION_LABEL)], "Note NamedPortMissing: sidecar")]
#[case(&[("port: 80}", "port: 80, targetPort: htpp}"), ("metadata: {labels", "metadata: {annotations: {linkerd.io/inject: enabled}, labels")], "Warning NamedPortMissing")]
#[case(&[("port: 80}", "port: 80, targetPort: envoy}"), ("metadata: {labels: {app", SIDECAR_INJECTION_LABEL), ("'true'", "'false'")], "Problem NamedPortMissing")]
#[case(&[("{port: 80}", "{name: https, port: 443, targetPort: 9443}"), ("containerPort: 80", "name: http, containerPort: 9443")], "")]
#[case(&[(SELECTOR, "")], "Problem NoEndpoints: Deployment web has the pod labels app=web")]
#[case(&[("Service, metadata: {", "Service, metadata: {annotations: {service-control-plane.io/ignore: NoPod}, ")], "Note IgnoreMisspelled: \"NoPod\"")]
fn edited_manifests_get_the_severity_that_the_evidence_supports(
    #[case] edits: &[(&str, &str)],
    #[case] expected: &str,
) {
    let manifests = edits.iter().fold(format!("{SERVICE}\n{DEPLOYMENT}"), |text, (from, to)| {
        assert!(text.contains(from), "{from}");
        text.replace(from, to)
    });
    assert_first(&manifests, "", expected);
}

#[rstest]
#[case("until nc -z web 80; do sleep 1; done", "Warning WaitsForItself")]
#[case("while ! wget -q http://web.default.svc.cluster.local/ok; do sleep 1; done", "Warning WaitsForItself")]
#[case("./wait-for-it.sh web:80", "Warning WaitsForItself")]
#[case("until pg_isready -h db -U web; do echo waiting for web 80; done", "")]
#[case("until nslookup web; do sleep 1; done", "")]
#[case("if nc -z web 80; then touch /join; fi", "")]
fn an_init_container_that_waits_for_its_own_service_is_reported(
    #[case] script: &str,
    #[case] expected: &str,
) {
    let init = format!("initContainers: [{{command: [sh, -c, '{script}']}}], containers");
    assert_first(&[SERVICE, &DEPLOYMENT.replace("containers", &init)].join("\n"), "", expected);
}

fn route(kind: &str, backend: &str) -> String {
    object("gateway.networking.k8s.io/v1", kind, &format!("{{rules: [{{backendRefs: [{backend}]}}]}}"))
}

fn old_ingress(version: &str) -> String {
    object(version, "Ingress", "{rules: [{http: {paths: [{backend: {serviceName: web, servicePort: 80}}]}}]}")
}

fn client_of(address: &str) -> String {
    client(&format!("args: ['{address}']"))
}

const URL_IN_NGINX_VARIABLE: &str =
    "args: [\"set $up http://web.default.svc.cluster.local;\\nproxy_pass $up:80;\"]";

#[rstest]
#[case(route("HTTPRoute", "{name: web}"), "Problem IngressPortMissing: names no port")]
#[case(route("GRPCRoute", "{name: web}"), "Problem IngressPortMissing: names no port")]
#[case(old_ingress("networking.k8s.io/v1"), "Problem UnknownField: backend.serviceName")]
#[case(old_ingress("extensions/v1beta1"), "Warning RemovedApiVersion: 1.22")]
#[case(old_ingress("networking.k8s.io/v1beta1"), "Warning RemovedApiVersion: 1.22")]
#[case(policy("[{form: []}]"), "Problem UnknownField: spec.ingress[0].form")]
#[case(ingress("{name: grafana, port: {number: 80}}"), "Note ServiceMissing")]
#[case(client_of("http://cart.default.svc.cluster.local"), "Note ServiceMissing: cart")]
#[case(client_of("http://web.other.svc.clusterset.local"), "")]
#[case(client_of("http://webs.default.svc.cluster.local") + "\n" + &named_object("serving.knative.dev/v1", "Service", "webs", "{template: {}}"), "")]
#[case(client(&URL_IN_NGINX_VARIABLE.replace("http:", "https:")), "")]
#[case(client("env: [{name: API, value: 'https://web'}], args: ['$(API):80']"), "")]
#[case(policy("[]") + "\n" + &object("cilium.io/v2", "CiliumNetworkPolicy", "{}"), "Note NetworkPolicyBlocks: CiliumNetworkPolicy other")]
#[case(policy("[]") + "\n" + &policy("[]").replace("other", "b"), "Warning NetworkPolicyBlocks: NetworkPolicies b and other isolate ")]
#[case(policy("[]").replace("app: web", "prometheus: k8s") + "\n" + &prometheus("Prometheus", "k8s"), "Note NetworkPolicySelectsNothing: Prometheus k8s")]
#[case(policy("[{from: [{podSelector: {}}]}]"), "")]
#[case(client("args: ['--advertise=web:80']") + "\n" + &policy("[], policyTypes: [Egress]").replace("web", "shop"), "")]
fn related_manifests_get_the_severity_that_the_evidence_supports(
    #[case] other: String,
    #[case] expected: &str,
) {
    assert_first(&[SERVICE, DEPLOYMENT, &other].join("\n"), "", expected);
}

#[rstest]
#[case(object("argoproj.io/v1alpha1", "Rollout", "{workloadRef: {kind: Deployment, name: web}}"))]
#[case(object("keda.sh/v1alpha1", "ScaledObject", "{scaleTargetRef: {name: web}}"))]
fn a_workload_that_another_resource_scales_may_have_no_replicas(#[case] other: String) {
    assert_first(&[SERVICE, &DEPLOYMENT.replace("replicas: 2", "replicas: 0"), &other].join("\n"), "", "");
}

#[rstest]
#[case(ingress("{name: web, port: {number: 80}}"), 1, &[])]
#[case(ingress("{name: web, port: {number: 81}}"), 1, &["IngressPortMissing"])]
#[case(route("HTTPRoute", "{name: web, port: 81}"), 1, &["IngressPortMissing"])]
#[case(policy("[]"), 1, &["NetworkPolicyBlocks"])]
#[case(client_of("http://web:81"), 1, &["ClientPortMismatch"])]
#[case(object("monitoring.coreos.com/v1", "ServiceMonitor", "{selector: {matchLabels: {a: b}}}"), 1, &[])]
#[case(client("name: c"), 0, &[])]
fn a_change_is_checked_with_the_services_that_it_affects(
    #[case] change: String,
    #[case] services: usize,
    #[case] codes: &[&str],
) {
    let broken = STORED_SERVICE.replace("web", "old").replace("0.9", "0.8").replace("30080", "30081");
    let cluster = [&STORED_SERVICE.replace("uid: s", "uid: s, labels: {a: b}"), POD, &broken].join("\n");
    let scope = Scope { only_changed: true, ..Scope::default() };
    let report = check(&input(Subject::All, &cluster, &change).finish(0), &scope, &Settings::default());
    let found: Vec<&str> = report.findings.iter().map(|found| found.code).collect();
    assert_eq!((report.services, &found[..]), (services, codes));
}

fn simulated_findings(objects: &str, edits: &[&str], service_filter: &ServiceFilter) -> Vec<String> {
    let edits = edits.iter().map(|edit| edit.parse().unwrap()).collect();
    let simulator = Simulator::new(input(Subject::All, objects, ""), edits, 100);
    let findings = simulator.run(service_filter, 0, &|| {}).1.findings;
    findings.iter().map(|found| format!("{} {} {}", found.severity, found.code, found.namespace)).collect()
}

#[rstest]
#[case(1, &["node.node-1=drained"], true)]
#[case(1, &["node.node-1=gone"], true)]
#[case(1, &["node.node-2=drained"], false)]
#[case(2, &["node.node-1=drained"], false)]
#[case(2, &["service.default/web.selector.app=x", "service.default/web.selector.app=web"], true)]
fn an_outage_in_any_step_is_reported(#[case] replicas: usize, #[case] edits: &[&str], #[case] outage: bool) {
    let objects = [SERVICE, &DEPLOYMENT.replace("replicas: 2", &format!("replicas: {replicas}"))].join("\n");
    let expected = Vec::from_iter(outage.then_some("Warning RemovesAllEndpoints default"));
    assert_eq!(simulated_findings(&objects, edits, &ServiceFilter::default()), expected);
}

#[test]
fn simulate_reports_only_the_requested_services() {
    let other = [SERVICE, DEPLOYMENT].join("\n").replace("name: web", "name: web, namespace: two");
    let other = other.replace("{port: 80", "{port: 80, targetPort: nope").replace("name: c", "port: 1");
    let objects = [&SERVICE.replace("name: web", "name: web, labels: {a: b}"), DEPLOYMENT, &other].join("\n");
    let namespace = |name: &str| ServiceFilter { namespace: Some(name.to_owned()), selector: None };
    let labeled =
        ServiceFilter { namespace: None, selector: service_api::labels::Selector::parse("a=b").ok() };
    for (service_filter, findings) in [(namespace("default"), 0), (namespace("two"), 2), (labeled, 0)] {
        assert_eq!(simulated_findings(&objects, &[], &service_filter).len(), findings, "{service_filter:?}");
    }
}

#[rstest]
#[case("nopods", Some(1))]
#[case("NoPods:default/web", Some(1))]
#[case("NoPods:web", Some(1))]
#[case("NoPods:default/*", Some(1))]
#[case("NoPods:shop/web", Some(0))]
#[case("NoEndpoints", Some(0))]
#[case("NoPod", None)]
#[case("NoPods:", None)]
#[case("NoPods:default/w*", None)]
fn an_ignore_rule_silences_only_matching_findings(#[case] rule: &str, #[case] silenced: Option<usize>) {
    let snapshot =
        input(Subject::All, &[&service_with_selector("{app: wbe}"), DEPLOYMENT].join("\n"), "").finish(0);
    let found = rule.parse().ok().map(|rule| {
        let report =
            check(&snapshot, &Scope { ignore: vec![rule], ..Scope::default() }, &Settings::default());
        assert_eq!(report.findings.len() + report.silenced, 1);
        report.silenced
    });
    assert_eq!(found, silenced);
}

#[rstest]
#[case([SERVICE, DEPLOYMENT].join("\n"), 0)]
#[case([STORED_SERVICE, &exported(DEPLOYMENT)].join("\n"), 0)]
#[case([STORED_SERVICE, &exported(&DEPLOYMENT.replace("app: web", "app: x"))].join("\n"), 0)]
#[case(SERVICE.to_owned(), 1)]
#[case([STORED_SERVICE, &exported(&client("name: c"))].join("\n"), 1)]
#[case([&service_with_selector("{app: web, role: primary}"), DEPLOYMENT].join("\n"), 1)]
fn selectors_without_evidence_are_counted(#[case] objects: String, #[case] unchecked: usize) {
    assert_eq!(report(&objects, "").unchecked_selectors, unchecked);
}
