//! Tests the findings whose cause is outside the Service: in its containers, its clients, a NetworkPolicy or an object that refers to the
//! Service.

use rstest::rstest;
use service_client::objects::ObjectKind;

use super::{
    DEPLOYMENT, ENDPOINTS, POD, SELECTOR, SERVICE, STORED_SERVICE, assert_first, ingress, input, object,
    report,
};
use crate::check::{Scope, check};
use crate::explain::{self, Settings, Subject};
use crate::simulate::{ServiceFilter, Simulator};

fn server(container: &str) -> String {
    format!("{SERVICE}\n{}", DEPLOYMENT.replace("name: c", container))
}

fn client(container: &str) -> String {
    DEPLOYMENT.replace("web", "shop").replace("name: c, ports: [{containerPort: 80}]", container)
}

#[rstest]
#[case("image: 'nginx:1'", "")]
#[case("image: 'docker.io/library/redis:7'", "Warning NotListening: 6379 by default")]
#[case("image: example.com/redis", "")]
#[case("image: redis, args: [--port, '80']", "")]
#[case("image: tomcat, volumeMounts: [{name: v, mountPath: /opt/conf}]", "")]
#[case("env: [{name: PORT, value: '3000'}]", "Warning NotListening: PORT sets port 3000")]
#[case("env: [{name: DB_PORT, value: '5432'}]", "")]
#[case("args: [--host, db, --port, '5432']", "")]
#[case("args: ['--listen=:9000']", "Warning NotListening: --listen sets port 9000")]
#[case("env: [{name: COLLECTOR_ZIPKIN_HOST_PORT, value: ':9411'}]", "")]
#[case("args: [server, --console-address, ':9001']", "")]
#[case("args: ['--metrics-addr=:9000']", "")]
#[case("command: [sh, -c, 'while true; do sleep 5; done']", "Warning NotListening: no server")]
#[case("command: [sh, -c, 'sleep 5; serve']", "")]
#[case("command: [flask, run]", "Warning ListensOnLoopback: flask run")]
#[case("command: [flask, run, --host=0.0.0.0]", "")]
#[case("readinessProbe: {httpGet: {port: 8080}}", "Warning ProbePortNotDeclared")]
#[case("readinessProbe: {httpGet: {port: 81}}", "Note ProbePortNotDeclared: port 81")]
#[case("readinessProbe: {httpGet: {port: 81}}, args: ['--health=:81']", "")]
#[case("livenessProbe: {httpGet: {port: http}}", "Note ProbePortMissing")]
#[case("containerPort: 80", "Problem UnknownField")]
fn the_listening_port_is_inferred_from_the_container(#[case] container: &str, #[case] expected: &str) {
    assert_first(&server(container), "", expected);
}

#[rstest]
#[case(r"server {\n  listen 8080;\n}", "Warning NotListening: 8080")]
#[case(r"api:\n  port: 8090", "Warning NotListening: 8090")]
#[case(r"database:\n  host: localhost\n  port: 5432", "")]
#[case(r"bind 127.0.0.1\nport 80", "Warning ListensOnLoopback: app.conf")]
#[case(r"# bind 127.0.0.1\nport 80", "")]
fn the_listening_port_is_inferred_from_a_configuration_file(#[case] text: &str, #[case] expected: &str) {
    let config_map =
        format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: m}}, data: {{app.conf: \"{text}\"}}}}");
    let manifests = server("volumeMounts: [{name: v}]")
        .replace("containers", "volumes: [{name: v, configMap: {name: m}}], containers");
    assert_first(&format!("{manifests}\n{config_map}"), "", expected);
}

#[rstest]
#[case("http://web/a", "")]
#[case("web.default.svc.example.org:80", "")]
#[case("https://web.com", "")]
#[case("http://web.$(NAMESPACE):81", "")]
#[case("http://unrelated", "")]
#[case("amqp://user:hunter2@web:81/a", "Warning ClientPortMismatch: uses web:81 (API_HOST)")]
#[case("web'}, {name: API_PORT, value: '81", "Warning ClientPortMismatch: web:81")]
#[case("web-svc", "Warning ClientHostMismatch: web.default.svc")]
#[case("http://web.prod.svc.cluster.local", "Warning ClientHostMismatch")]
#[case("web.svc.cluster.local", "Warning ClientHostMismatch")]
#[case("web-0.web", "Warning ClientHostMismatch: no DNS record")]
fn addresses_in_client_settings_are_checked(#[case] value: &str, #[case] expected: &str) {
    let manifests =
        [server("name: c"), client(&format!("env: [{{name: API_HOST, value: '{value}'}}]"))].join("\n");
    assert_first(&manifests, "", expected);
    assert!(!format!("{:?}", report(&manifests, "")).contains("hunter2"));
}

#[rstest]
#[case("web", "ingress: [{from: [{podSelector: {matchLabels: {app: shop}}}]}]", "")]
#[case(
    "web",
    "ingress: [{from: [{podSelector: {matchLabels: {app: x}}}]}]",
    "Warning NetworkPolicyBlocks: Deployment shop"
)]
#[case("shop", "egress: [{to: [{podSelector: {}}]}]", "Warning EgressBlocked: DNS")]
#[case("shop", "egress: [{ports: [{port: 53, protocol: UDP}]}]", "Warning EgressBlocked: port 80")]
#[case("shop", "egress: [{ports: [{port: 53, protocol: UDP}, {port: 80}]}]", "")]
#[case("nothing", "ingress: []", "Note NetworkPolicySelectsNothing")]
fn network_policies_between_client_and_server_are_checked(
    #[case] app: &str,
    #[case] rules: &str,
    #[case] expected: &str,
) {
    let policy = object(
        "networking.k8s.io/v1",
        "NetworkPolicy",
        &format!("{{podSelector: {{matchLabels: {{app: {app}}}}}, {rules}}}"),
    );
    assert_first(&[server("name: c"), client("args: ['http://web']"), policy].join("\n"), "", expected);
}

fn route(port: &str) -> String {
    object("route.openshift.io/v1", "Route", &format!("{{to: {{name: web}}, port: {{targetPort: {port}}}}}"))
}

fn monitor(spec: &str) -> String {
    object("monitoring.coreos.com/v1", "ServiceMonitor", spec)
}

fn second_deployment(metadata: &str) -> String {
    DEPLOYMENT.replace("name: web", metadata).replace("name: c", "image: other")
}

#[rstest]
#[case(route("80"), "")]
#[case(route("http"), "Problem IngressPortMissing: Route other")]
#[case(monitor("{selector: {}, endpoints: [{port: http}]}"), "Warning MonitorPortMissing")]
#[case(monitor("{selector: {matchLabels: {app: web}}}"), "Note MonitorSelectsNothing")]
#[case(
    object("apiregistration.k8s.io/v1", "APIService", "{service: {name: web, namespace: default}}"),
    "Problem IngressPortMissing: 443"
)]
#[case(
    object(
        "networking.istio.io/v1",
        "VirtualService",
        "{http: [{route: [{destination: {host: web, port: {number: 81}}}]}]}"
    ),
    "Problem IngressPortMissing"
)]
#[case(
    object("v1", "Service", "{type: ExternalName, externalName: web.default}"),
    "Warning ExternalNameIncomplete"
)]
#[case(ENDPOINTS.to_owned(), "Warning EndpointsOverwritten")]
#[case(ENDPOINTS.replace("web", "db"), "Note EndpointsWithoutService")]
#[case(second_deployment("name: db"), "Warning MixedBackends: different images")]
#[case(second_deployment("name: v2").replace("app: web", "app: web, version: v2"), "")]
#[case(second_deployment("name: init, annotations: {helm.sh/hook: post-install}").replace("apps/v1, kind: Deployment", "batch/v1, kind: Job"), "Warning MixedBackends: hook")]
#[case(client("name: c") + "\n" + &SERVICE.replace("name: web", "name: shop-svc"), "Warning WrongWorkload")]
#[case(client("args: ['http://web']").replace("containers", "hostNetwork: true, containers"), "Warning ClientWithoutClusterDNS")]
#[case(client("env: [{name: REACT_APP_API, value: 'http://web'}]"), "Warning ClientOutsideCluster")]
#[case(client("args: ['http://web-{0...3}.web.default.svc']"), "Warning ClientHostMismatch")]
#[case(client("args: ['http://$(NAME).default.svc']"), "")]
#[case(
    monitor("{selector: {}, endpoints: [{targetPort: http}]}"),
    "Warning MonitorPortMissing: container port"
)]
#[case(ingress("{name: web}"), "Problem IngressPortMissing")]
fn related_manifests_are_checked(#[case] other: String, #[case] expected: &str) {
    assert_first(&[SERVICE, DEPLOYMENT, &other].join("\n"), "", expected);
}

#[test]
fn a_wrong_probe_port_is_reported_before_the_unready_pods() {
    let pod = POD.replace("[{ports", "[{readinessProbe: {tcpSocket: {port: 81}}, ports");
    assert_first(&[STORED_SERVICE, &pod].join("\n"), "", "");
    let failing = pod.replace("'True'}]", "'False'}], containerStatuses: [{state: {running: {}}}]");
    assert_first(&[STORED_SERVICE, &failing].join("\n"), "", "Problem ProbePortNotDeclared");
}

#[rstest]
#[case::liveness(&[], "probable cause: Liveness probe failed: 404.")]
#[case::startup(&["Liveness => Startup"], "probable cause: Startup probe failed")]
#[case::later_events_were_dropped(&["10:05:10 => 10:01:00"], "probable cause: Liveness")]
#[case::fails_during_shutdown(&["exitCode: 0 => exitCode: 1"], "probable cause: Liveness")]
#[case::restarted(&["waiting: {reason: CrashLoopBackOff} => running: {startedAt: '2026-01-01T10:05:30Z'}"], "probable cause: Liveness")]
#[case::was_ready_since(&["waiting: {reason: CrashLoopBackOff} => running: {startedAt: '2026-01-01T10:05:15Z'}"], "last warning")]
#[case::crashes_for_a_new_reason(&["exitCode: 0 => exitCode: 1", "10:05:10 => 10:01:00"], "last warning")]
#[case::crashes_while_starting(&["exitCode: 0 => exitCode: 1", "Liveness => Startup"], "last warning")]
#[case::out_of_memory(&["exitCode: 0 => exitCode: 137, reason: OOMKilled"], "last warning")]
#[case::image_is_gone(&["CrashLoopBackOff => ImagePullBackOff"], "last warning")]
#[case::other_container(&["{main} => {sidecar}"], "last warning")]
#[case::cannot_restart(
    &["message: 'Back-off restarting failed container' => reason: Failed, message: no secret"],
    "no secret; probable cause: Liveness probe failed: 404. That was last reported"
)]
#[case::earlier_pod(&["uid: p, fieldPath => uid: q, fieldPath"], "exit code 0).")]
fn the_probe_that_kills_a_container_is_named(#[case] edits: &[&str], #[case] expected: &str) {
    let pod = POD.replace(
        "'True'}]",
        "'False', lastTransitionTime: '2026-01-01T10:05:20Z'}], containerStatuses: [{name: main, \
         state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 0, startedAt: '2026-01-01T10:05:00Z'}}}]",
    );
    let event = |name: &str, time: &str, message: &str| {
        format!(
            "{{apiVersion: v1, kind: Event, metadata: {{name: {name}}}, type: Warning, message: '{message}', lastTimestamp: '2026-01-01T{time}Z', \
             involvedObject: {{kind: Pod, namespace: default, name: web-5d-x, uid: p, fieldPath: 'spec.containers{{main}}'}}}}"
        )
    };
    let probe = event("a", "10:05:10", "Liveness probe failed: 404");
    let back_off = event("b", "10:06:00", "Back-off restarting failed container");
    let objects = super::codes::edited(&[STORED_SERVICE, &pod, &probe, &back_off], edits);
    assert_first(&objects, "", &format!("Problem NoReadyEndpoint: {expected}"));
}

/// The container runs from 10:00:00 until `exit`. Its probes kill it after three failures, ten seconds apart. Each Event is written as
/// `time count message`.
#[rstest]
#[case::threshold_reached("10:05:12 1", &["10:05:10 3 Liveness probe failed: 404"], "probable cause: Liveness")]
#[case::slow_shutdown("10:05:40 137", &["10:05:10 3 Liveness probe failed: 404"], "probable cause: Liveness")]
#[case::ran_on("10:25:10 1", &["10:05:10 3 Liveness probe failed: 404"], "last warning")]
#[case::started_long_ago("10:25:10 2", &["10:00:10 3 Startup probe failed: 404"], "last warning")]
#[case::one_failure("10:05:12 1", &["10:05:10 1 Liveness probe failed: 404"], "last warning")]
#[case::exits_before_the_threshold("10:00:03 2", &["09:50:00 9 Liveness probe failed: 404"], "last warning")]
#[case::earlier_run("10:00:25 2", &["09:50:00 9 Liveness probe failed: 404"], "probable cause: Liveness")]
#[case::earlier_run_survived("10:00:25 2", &["09:50:00 1 Liveness probe failed: 404"], "last warning")]
#[case::stated("10:00:25 1", &["10:00:24 1 Container main failed startup probe, will be restarted"], "; cause: Startup probe failed, so the kubelet killed container main.")]
#[case::stated_for_a_sidecar("10:00:25 1", &["10:00:24 1 Init container main failed liveness probe"], "; cause: Liveness")]
#[case::stated_and_quoted(
    "10:00:25 0",
    &["10:00:24 1 Container main failed startup probe", "10:00:04 1 Startup probe failed: 404", "10:00:25 9 Liveness probe failed: 500"],
    "; cause: Startup probe failed: 404, so"
)]
#[case::stated_earlier("10:00:25 1", &["09:50:00 1 Container main failed startup probe"], "probable cause: Startup")]
#[case::stated_earlier_but_crashes_now("10:00:03 1", &["09:50:00 1 Container main failed startup probe"], "last warning")]
#[case::stopped_for_another_reason("10:00:25 0", &["10:00:24 1 Container main definition changed, will be restarted"], "last warning")]
fn a_probe_is_blamed_only_if_the_times_fit(
    #[case] exit: &str,
    #[case] events: &[&str],
    #[case] expected: &str,
) {
    let (time, code) = exit.split_once(' ').unwrap();
    let pod = POD.replace("[{ports", "[{name: main, livenessProbe: {exec: {}}, startupProbe: {exec: {}}, ports").replace(
        "'True'}]",
        &format!(
            "'False'}}], containerStatuses: [{{name: main, state: {{waiting: {{reason: CrashLoopBackOff}}}}, \
             lastState: {{terminated: {{exitCode: {code}, startedAt: '2026-01-01T10:00:00Z', finishedAt: '2026-01-01T{time}Z'}}}}}}]"
        ),
    );
    let events = events.iter().chain(&["10:30:00 1 Back-off"]).enumerate().map(|(number, event)| {
        let [time, count, message] = event.splitn(3, ' ').collect::<Vec<_>>().try_into().unwrap();
        let kind = if message.contains("ontainer") { "Normal, reason: Killing" } else { "Warning" };
        format!(
            "{{apiVersion: v1, kind: Event, metadata: {{name: e{number}}}, type: {kind}, message: '{message}', count: {count}, \
             lastTimestamp: '2026-01-01T{time}Z', involvedObject: {{kind: Pod, namespace: default, name: web-5d-x}}}}"
        )
    });
    let objects: Vec<String> = [STORED_SERVICE.to_owned(), pod].into_iter().chain(events).collect();
    assert_first(&objects.join("\n"), "", &format!("Problem NoReadyEndpoint: {expected}"));
}

const UNREADY: &str = "'True' => 'False'";
const PUBLISHED: &str = "type: NodePort => type: NodePort, publishNotReadyAddresses: true";
const NAMED_PORT: &str = "port: 80, => port: 80, targetPort: http,";
const OTHER_POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web-5d-y, namespace: default, uid: q, labels: {app: web}}, \
    spec: {nodeName: n1, containers: [{ports: [{containerPort: 80}]}]}, status: {podIP: 10.1.0.2, conditions: [{type: Ready, status: \"True\"}]}}";
const CUSTOM_SLICE: &str = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: a, namespace: default, \
    uid: e, labels: {kubernetes.io/service-name: web}}, ports: [{port: 80}], endpoints: [{addresses: [192.0.2.1]}]}";

#[rstest]
#[case::published("", &[UNREADY, PUBLISHED], "Problem NoReadyEndpoint: Unready pods still receive traffic")]
#[case::peers("", &[UNREADY, PUBLISHED, "10.96.0.9 => None", "NodePort => ClusterIP", ", nodePort: 30080 => "], "Note NoReadyEndpoint: each other")]
#[case::some_published(OTHER_POD, &[UNREADY, PUBLISHED], "Warning PodsNotReady: 1 of 2")]
#[case::published_and_serving("", &[PUBLISHED, "uid: p => uid: p, deletionTimestamp: '2026-01-01T00:00:00Z'"], "")]
#[case::only_unready_pods_have_the_port(OTHER_POD, &[UNREADY, NAMED_PORT], "Problem NamedPortMissing: No ready pod")]
#[case::headless_without_the_port("", &[NAMED_PORT, "name: http => name: a", "10.96.0.9 => None", "NodePort => ClusterIP", ", nodePort: 30080 => "], "Warning NamedPortMissing: http")]
#[case::other_family(CUSTOM_SLICE, &["selector: {app: web},  => ", "Type: IPv4 => Type: IPv6", "192.0.2.1 => '2001:db8::1'"], "Problem NoReadyEndpoint: No IPv4")]
#[case::other_backends(CUSTOM_SLICE, &[UNREADY], "Warning NoReadyEndpoint: EndpointSlice a")]
fn a_service_is_broken_if_no_working_backend_gets_its_traffic(
    #[case] other: &str,
    #[case] edits: &[&str],
    #[case] expected: &str,
) {
    let objects = super::codes::edited(&[STORED_SERVICE, POD, other], edits);
    let snapshot = input(Subject::All, &objects, "").finish(0);
    let service = explain::service(&snapshot, "default", "web", &Settings::default()).unwrap();
    let first = service.findings.iter().find(|found| found.fix.is_some());
    let (label, fragment) = expected.split_once(": ").unwrap_or_default();
    assert_eq!(first.map_or_default(|found| format!("{} {}", found.severity, found.reason)), label);
    assert!(first.is_none_or(|found| found.message.contains(fragment)), "{first:?}");
    let pod = explain::pod(&snapshot, "default", "web-5d-x", &Settings::default()).unwrap();
    assert_eq!(pod.findings.iter().any(|found| found.reason == "NotReady"), edits.contains(&UNREADY));
}

/// The pod in another namespace belongs to another installation of the same application.
#[rstest]
#[case::not_elected("role: master", "", "election")]
#[case::failover("role: master", "role: replica", "election")]
#[case::no_replica("role: replica", "role: primary", "election")]
#[case::flag("vault-active: 'true'", "vault-active: 'false'", "election")]
#[case::starting("spilo-role: master", "spilo-role: uninitialized", "election")]
#[case::branch("version: master", "version: main", "spec.selector")]
#[case::renamed_role("role: master", "role: primary", "spec.selector")]
#[case::typo("role: master", "role: mastr", "spec.selector")]
#[case::other_label("tier: a", "", "spec.selector")]
fn removing_a_role_from_a_selector_is_not_advised(
    #[case] wanted: &str,
    #[case] label: &str,
    #[case] fix: &str,
) {
    let with = |object: &str, label: &str| object.replace("app: web", &format!("app: web, {label}"));
    for elsewhere in [String::new(), with(POD, wanted).replace("default", "staging")] {
        let found = report(&[with(STORED_SERVICE, wanted), with(POD, label), elsewhere].join("\n"), "")
            .findings
            .remove(0);
        assert_eq!(format!("{} {}", found.severity, found.code), "Problem NoPods");
        assert!(found.fix.contains(fix), "{found:?}");
        assert_eq!(found.message.contains("at run time"), fix == "election", "{found:?}");
    }
}

#[rstest]
fn a_role_alone_does_not_make_a_pod_a_candidate(#[values("app: web", "app: replica")] label: &str) {
    let objects = [STORED_SERVICE.replace("app: web", "app: primary"), POD.replace("app: web", label)];
    let found = report(&objects.join("\n"), "").findings.remove(0);
    assert!(found.fix.contains("spec.selector"), "{found:?}");
}

#[rstest]
#[case("Ingress", "No pods or workloads were found")]
#[case("Deployment", "No pods were found")]
fn unreadable_workloads_are_not_called_absent(#[case] unreadable: &'static str, #[case] expected: &str) {
    let mut input = input(Subject::All, STORED_SERVICE, "");
    input.snapshot().mark_known(ObjectKind::Pods);
    input.mark_related_missing(unreadable, "forbidden".to_owned());
    let report = check(&input.finish(0), &Scope::default(), &Settings::default());
    assert!(report.findings[0].message.contains(expected), "{report:?}");
}

#[test]
fn restarts_and_events_on_endpoints_are_notes() {
    let pod = POD.replace("podIP", "containerStatuses: [{restartCount: 12}], podIP");
    assert_first(&[STORED_SERVICE, &pod].join("\n"), "", "Note PodsRestarting: 12 times");
    let event = "{apiVersion: v1, kind: Event, type: Warning, reason: Failed, message: denied, involvedObject: {kind: Endpoints, namespace: default, name: web}}";
    assert_first(
        &[STORED_SERVICE, POD, event].join("\n"),
        "",
        "Note WarningEvent: Last warning: Failed: denied",
    );
}

#[test]
fn slices_without_the_serving_condition_are_compared_by_readiness() {
    let slice = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: web-1, namespace: default, uid: e, \
        labels: {kubernetes.io/service-name: web, endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}, \
        ownerReferences: [{apiVersion: v1, kind: Service, name: web, uid: s, controller: true}]}, \
        ports: [{name: '', port: 80, protocol: TCP}], endpoints: [{addresses: [10.1.0.1], conditions: {ready: true}}]}";
    assert_first(&[STORED_SERVICE, POD, slice].join("\n"), "", "");
    let stale = report(&[STORED_SERVICE, POD, &slice.replace("ready: true", "ready: false")].join("\n"), "");
    assert_eq!(stale.findings[0].code, "SlicesDiffer");
}

#[test]
fn unknown_slices_and_redacted_addresses_are_not_faults() {
    let endpoints = ENDPOINTS
        .replace("name: web", "name: web, namespace: default, uid: e")
        .replace("192.0.2.1", "'***HIDDEN***'");
    let snapshot =
        input(Subject::All, &[STORED_SERVICE.replace(SELECTOR, ""), endpoints].join("\n"), "").finish(0);
    let found = explain::service(&snapshot, "default", "web", &Settings::default()).unwrap();
    assert_eq!(
        found.endpoints.unwrap().message,
        "managed manually; its EndpointSlices are unknown; 1 redacted address"
    );
}

#[test]
fn next_steps_list_the_causes_that_are_not_visible_in_objects() {
    let kinds: Vec<&str> =
        report(&[STORED_SERVICE, POD].join("\n"), "").unknown.iter().map(|unknown| unknown.kind).collect();
    assert_eq!(kinds, ["Client", "Node access", "Listener", "Network"]);
    let pod_with_probe = POD.replace("[{ports", "[{readinessProbe: {tcpSocket: {port: 80}}, ports");
    let service = STORED_SERVICE.replace("uid: s", "uid: s, creationTimestamp: '2026-01-01T00:00:00Z'");
    let steps = report(&[service, pod_with_probe].join("\n"), "").unknown;
    assert_eq!(
        steps[0].why,
        "pods connect to web (web.default from other namespaces) on port 80, and outside clients to NODE-IP:30080"
    );
    assert!(steps.iter().all(|step| step.is_next_step() && step.kind != "Listener"));
}

#[test]
fn advice_covers_probes_and_rollouts() {
    let manifests = server("readinessProbe: {tcpSocket: {port: 80}}, livenessProbe: {tcpSocket: {port: 80}}");
    let snapshot =
        input(Subject::All, &manifests.replace("replicas", "strategy: {type: Recreate}, replicas"), "")
            .finish(0);
    let report = check(&snapshot, &Scope { advice: true, ..Scope::default() }, &Settings::default());
    let codes: Vec<&str> = report.findings.iter().map(|found| found.code).collect();
    assert_eq!(codes, ["IdenticalProbes", "RecreateStrategy", "NoNetworkPolicy"]);
}

#[rstest]
#[case("", "Client", &["cluster IP"])]
#[case("clusterIP: None,", "Client", &[])]
#[case("type: ExternalName, externalName: example.com,", "Client", &[])]
#[case("type: NodePort,", "Client", &["cluster IP", "outside", "NODE-IP"])]
#[case("externalIPs: [192.0.2.7],", "External IP", &["cluster IP", "outside", "NAT"])]
fn next_steps_name_only_addresses_that_exist(
    #[case] spec: &str,
    #[case] first: &str,
    #[case] expected: &[&str],
) {
    let service = SERVICE.replace(SELECTOR, &format!("{SELECTOR}{spec} "));
    for second in [String::new(), service.replace("name: web", "name: two").replace(".7", ".8")] {
        let mut steps = report(&[&service, DEPLOYMENT, &second].join("\n"), "").unknown;
        steps.retain(explain::report::Unknown::is_next_step);
        assert_eq!(steps[0].kind, first);
        let text = format!("{steps:?}");
        for word in ["cluster IP", "outside", "NODE-IP", "NAT"] {
            assert_eq!(text.contains(word), expected.contains(&word), "{word}: {text}");
        }
    }
}

#[test]
fn a_protocol_mismatch_is_not_reported_as_a_wrong_port_name() {
    let udp = SERVICE.replace("port: 80", "port: 80, protocol: UDP, targetPort: http");
    assert_first(
        &[&udp.replace(SELECTOR, ""), ENDPOINTS].join("\n"),
        "",
        "Problem EndpointPortMismatch: protocols differ",
    );
    assert_first(&[&udp, POD].join("\n"), "", "Problem NamedPortMissing: is UDP, but");
}

#[rstest]
#[case("clusterIP: 10.96.0.10, ", true)]
#[case("sessionAffinity: Sticky, ", false)]
fn recreating_is_advised_only_for_immutable_fields(#[case] field: &str, #[case] is_advised: bool) {
    let found = report(&[STORED_SERVICE, POD].join("\n"), &SERVICE.replace(SELECTOR, field)).findings;
    assert_eq!((found[0].code, found[0].fix.contains("recreate")), ("Rejected", is_advised));
}

#[rstest]
#[case("kubernetes, namespace: default", "Do not delete")]
#[case("kube-dns, namespace: kube-system", "Do not delete")]
#[case("kubernetes, namespace: shop", "To free it, delete")]
fn deleting_an_essential_service_is_not_advised(#[case] name: &str, #[case] advice: &str) {
    let ip = "10.96.0.9".parse().unwrap();
    let snapshot =
        input(Subject::Address(ip), &STORED_SERVICE.replace("web, namespace: default", name), "").finish(0);
    let how_to_free = explain::address(&snapshot, ip).frees;
    assert!(how_to_free.starts_with(advice), "{how_to_free}");
}

#[test]
fn a_finding_does_not_reveal_the_value_of_a_command_line_flag() {
    let manifests = [server("name: c"), client("args: ['--auth:hunter2', 'http://web:81']")].join("\n");
    assert_first(&manifests, "", "Warning ClientPortMismatch: uses web:81 (its command)");
}

#[rstest]
#[case(POD.replace("status: 'True'", "status: 'False', message: hunter2"))]
#[case(DEPLOYMENT.replace(
    "metadata: {name: web}",
    "metadata: {name: web, uid: d}, status: {conditions: [{type: ReplicaFailure, status: 'True', message: hunter2}]}",
))]
fn messages_about_pods_can_be_omitted(#[case] backend: String) {
    let objects = [STORED_SERVICE.to_owned(), POD.replace("web", "unrelated"), backend].join("\n");
    let mut snapshot = input(Subject::All, &objects, "").finish(0);
    let reveals = |snapshot: &explain::Snapshot| {
        format!("{:?}", check(snapshot, &Scope::default(), &Settings::default())).contains("hunter2")
    };
    assert!(reveals(&snapshot));
    snapshot.omit_pod_messages();
    assert!(!reveals(&snapshot));
}

/// The Deployment `web` has the port `db`, and a second Deployment has `other_port` instead.
#[rstest]
#[case::exporter("{name: metrics, containerPort: 9187}", "", "MixedBackends", "Add a label to spec.selector")]
#[case::unnamed_port("{containerPort: 80}", "", "NamedPortMissing", "Keep targetPort")]
#[case::one_port_each(
    "{name: metrics, containerPort: 9187}",
    ", {name: m, port: 81, targetPort: metrics}",
    "NamedPortMissing",
    "Keep targetPort"
)]
fn a_named_port_on_some_pods_does_not_lead_to_advice_to_change_the_target_port(
    #[case] other_port: &str,
    #[case] second_service_port: &str,
    #[case] code: &str,
    #[case] fix: &str,
) {
    let service = SERVICE
        .replace("{port: 80}", &format!("{{name: db, port: 80, targetPort: db}}{second_service_port}"));
    let database = DEPLOYMENT.replace("{containerPort", "{name: db, containerPort");
    let other = DEPLOYMENT.replace("name: web", "name: other").replace("{containerPort: 80}", other_port);
    let objects = [service, database, other].join("\n");
    let first = report(&objects, "").findings.remove(0);
    assert!(first.code == code && first.fix.starts_with(fix), "{first:?}");

    let snapshot = input(Subject::All, &objects, "").finish(0);
    let pod = explain::pod(&snapshot, "default", "other-0", &Settings::default()).unwrap();
    assert!(pod.findings[0].fix.unwrap().starts_with("Keep targetPort"), "{:?}", pod.findings);
}

#[test]
fn a_selector_without_a_near_match_is_compared_with_a_workload() {
    let service = SERVICE.replace("app: web", "app: shop-web-pod");
    let workload = DEPLOYMENT.replace("name: web", "name: shop").replace("app: web", "app: shop-web-app");
    let expected = "Problem NoPods: matches no pods. For comparison, Deployment shop has app=shop-web-app.";
    assert_first(&[service, workload].join("\n"), "", expected);
}

/// A mirrored slice inherits the annotations of its Endpoints object, and the slice in this test differs from the desired slice only in
/// those annotations.
#[test]
fn simulate_describes_a_write_that_changes_only_metadata() {
    let endpoints =
        ENDPOINTS.replace("name: web", "name: web, namespace: default, uid: e, annotations: {a: b}");
    let slice = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: web-1, namespace: default, \
        uid: m, ownerReferences: [{apiVersion: v1, kind: Endpoints, name: web, uid: e, controller: true}], labels: {\
        kubernetes.io/service-name: web, endpointslice.kubernetes.io/managed-by: endpointslicemirroring-controller.k8s.io}}, \
        ports: [{name: '', port: 80, protocol: TCP}], endpoints: [{addresses: [192.0.2.1], conditions: {ready: true}}]}";
    let objects = [STORED_SERVICE.replace(SELECTOR, ""), endpoints, slice.to_owned()].join("\n");
    let simulator = Simulator::new(input(Subject::All, &objects, ""), Vec::new(), 100);
    assert_eq!(
        simulator.run(&ServiceFilter::default(), 0, &|| {}).0.steps[0].writes[0].message,
        "metadata changed"
    );
}
