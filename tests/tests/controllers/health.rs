//! Tests endpoint-health-controller on kube-apiserver, with its RBAC role from the manifests. The controller probes servers in a private
//! network namespace.

use std::panic::AssertUnwindSafe;
use std::process::{Command, Stdio};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use rustls::server::Acceptor;
use serde_json::{Value, json};
use service_api::keys;
use service_endpoints::health::annotation::{HEALTH_CHECK, ORIGINAL_CONDITIONS};
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};
use service_tests::servers::external_controllers::{EVENTS, ExternalControllers, PODS, SERVICES, SLICES};
use service_tests::servers::http::{Client, request};
use service_tests::servers::lab::service;
use service_tests::servers::launch::{secure_port, start_controllers};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;

use crate::order::elements;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const HTTP_CHECK: &str =
    "httpGet: {port: api, path: /up}\nperiodSeconds: 1\ntimeoutSeconds: 30\nfailureThreshold: 2\n";
const FLAGS: [&str; 4] = [
    "--controllers=endpoint-health-controller",
    "--leader-elect=false",
    "--authorization-always-allow-paths=/readyz,/metrics",
    "--health-check-cidrs=192.0.2.0/25,203.0.113.0/24,2001:db8::/64",
];

/// An HTTP server on 192.0.2.N:8080. The tuple has the status code that the server responds with, and the paths of the requests so far.
#[derive(Clone)]
struct Backend(Arc<Mutex<(u16, Vec<String>)>>);

impl Backend {
    async fn start(number: u8) -> Self {
        let (backend, listener) = (
            Self(Arc::new(Mutex::new((200, Vec::new())))),
            TcpListener::bind(format!("192.0.2.{number}:8080")),
        );
        let (listener, state) = (listener.await.unwrap(), Arc::clone(&backend.0));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let length = stream.read(&mut request).await.unwrap_or_default();
                let path = String::from_utf8_lossy(&request[..length])
                    .split(' ')
                    .nth(1)
                    .unwrap_or_default()
                    .to_owned();
                state.lock().1.push(path);
                let code = state.lock().0;
                let _ = stream
                    .write_all(format!("HTTP/1.1 {code} X\r\nLocation: /moved\r\n\r\nsecret").as_bytes())
                    .await;
            }
        });
        backend
    }

    fn respond(&self, code: u16) {
        self.0.lock().0 = code;
    }

    async fn until_probed(&self, times: usize) {
        let enough = self.0.lock().1.len() + times;
        eventually("more probes", async || (self.0.lock().1.len() >= enough).then_some(())).await;
    }
}

async fn server() -> ApiServer {
    require::private_namespaces();
    let script = "ip address add 192.0.2.1/24 dev lo && ip link add out type veth && ip address add 198.51.100.1/24 dev out \
        && ip link set veth0 up && ip link set out up && ip route add default via 198.51.100.2 \
        && ip neighbour add 198.51.100.2 lladdr 02:00:00:00:00:02 dev out \
        && echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6";
    assert!(Command::new("sh").args(["-c", script]).status().unwrap().success());
    ApiServer::real(require::variable(ASSETS).into(), &ranges()).await.unwrap()
}

async fn start(server: ApiServer) -> ExternalControllers {
    ExternalControllers::on(server, BINARY, Account::EndpointHealth, &FLAGS).await.unwrap()
}

async fn apply(server: &ApiServer, name: &str, check: &str, hosts: &[u8]) -> String {
    server.apply(&slice(server, name, check, hosts)).await.unwrap()
}

/// A slice with the health check `check` and an endpoint 192.0.2.N for each N in `hosts`. It belongs to the Service of the same name.
fn slice(server: &ApiServer, name: &str, check: &str, hosts: &[u8]) -> Value {
    let endpoints: Vec<_> =
        hosts.iter().map(|host| json!({"addresses": [format!("192.0.2.{host}")]})).collect();
    json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": name, "namespace": server.namespace, "annotations": {HEALTH_CHECK: check},
            "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "ports": [{"name": "api", "port": 8080}], "endpoints": endpoints})
}

/// Waits until the endpoints match `expected`, which has a `+` for each ready endpoint and a `-` for each unready one. Returns the slice.
async fn until_readiness(server: &ApiServer, name: &str, expected: &str) -> Value {
    let sign = |endpoint: &Value| if endpoint["conditions"]["ready"] == false { '-' } else { '+' };
    let has_expected_readiness = |slice: &Value| elements(&slice["endpoints"]).map(sign).eq(expected.chars());
    server.until(expected, &format!("{SLICES}/{name}"), has_expected_readiness).await.unwrap()
}

/// Waits for an Event with this reason about the object `name`, and returns the messages of all such Events.
async fn until_event(server: &ApiServer, name: &str, reason: &str) -> Vec<String> {
    let messages = |list: &Value| -> Vec<String> {
        let events = elements(&list["items"])
            .filter(|event| event["involvedObject"]["name"] == name && event["reason"] == reason);
        events.map(|event| event["message"].as_str().unwrap().to_owned()).collect()
    };
    messages(&server.until(reason, EVENTS, |list| !messages(list).is_empty()).await.unwrap())
}

#[tokio::test]
#[ignore = "needs root and KUBEBUILDER_ASSETS"]
async fn probes_of_allowed_addresses_set_readiness_across_reapplies_and_restarts() {
    let server = server().await;
    let [first, second, node, pod, outside] = [
        Backend::start(11).await,
        Backend::start(12).await,
        Backend::start(21).await,
        Backend::start(22).await,
        Backend::start(200).await,
    ];
    let object = json!({"metadata": {"name": "node"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.21"}]}});
    server.send("POST", "/api/v1/nodes", &object).await.unwrap();
    let pods = "/api/v1/namespaces/{namespace}/pods";
    server
        .send(
            "POST",
            pods,
            &json!({"metadata": {"name": "pod"}, "spec": {"containers": [{"name": "c", "image": "x"}]}}),
        )
        .await
        .unwrap();
    server
        .send("PATCH", &format!("{pods}/pod/status"), &json!({"status": {"podIP": "192.0.2.22"}}))
        .await
        .unwrap();
    apply(&server, "forbidden", HTTP_CHECK, &[21, 22, 200]).await;
    apply(&server, "invalid", "tcpSocket: {port: 22}", &[13]).await;
    apply(
        &server,
        "closed",
        r#"{"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1, "failOpen": false}"#,
        &[13],
    )
    .await;
    let path = apply(&server, "db", HTTP_CHECK, &[11, 12]).await;
    let run = start(server).await;
    until_readiness(&run.server, "closed", "-").await;

    second.respond(302);
    first.respond(503);
    assert_eq!(
        until_readiness(&run.server, "db", "-+").await["endpoints"][0]["conditions"],
        json!({"ready": false, "serving": false})
    );
    assert_eq!(
        until_event(&run.server, "db", "EndpointUnhealthy").await,
        ["the health check failed: 192.0.2.11:8080 (HTTP status 503)"]
    );
    run.until_logged(&["wrote endpoint health", "192.0.2.11 is not ready; 1 of 2 ready"]).await.unwrap();
    run.until_logged(&["HTTP status 503", r#"service="db""#]).await.unwrap();
    let metrics = run.get_from_controllers("/metrics", None).await.unwrap().1;
    assert!(
        metrics.contains(r#"service="db",address="192.0.2.11",reason="HTTP status 503"} 1"#),
        "{metrics}"
    );
    apply(&run.server, "db", HTTP_CHECK, &[11, 12]).await;
    let marked = until_readiness(&run.server, "db", "-+").await;
    let rejected = until_event(&run.server, "forbidden", "HealthCheckAddressNotAllowed").await;
    assert!(
        rejected.len() == 1
            && rejected[0].matches("belongs to").count() == 2
            && rejected[0].contains("outside"),
        "{rejected:?}"
    );
    assert_eq!(until_event(&run.server, "invalid", "InvalidHealthCheck").await.len(), 1);

    let run = start(run.kill().await.unwrap()).await;
    first.until_probed(3).await;
    assert_eq!(until_readiness(&run.server, "db", "-+").await, marked, "the new leader changed the slice");
    second.respond(500);
    let all_ready = until_readiness(&run.server, "db", "++").await;
    assert!(until_event(&run.server, "db", "AllEndpointsUnhealthy").await[0].contains("stay ready"));
    let run = start(run.kill().await.unwrap()).await;
    first.until_probed(3).await;
    assert_eq!(until_readiness(&run.server, "db", "++").await, all_ready, "the new leader changed the slice");
    first.respond(200);
    until_readiness(&run.server, "db", "+-").await;
    second.respond(200);
    until_event(&run.server, "db", "EndpointsHealthy").await;
    until_readiness(&run.server, "db", "++").await;
    run.until_logged(&["give up the ownership", r#"service="db""#, "scheduled recheck"]).await.unwrap();
    second.respond(500);
    until_readiness(&run.server, "db", "+-").await;

    assert!(!run.output().contains("secret"));
    let server = run.kill().await.unwrap();
    server.send("PATCH", &path, &json!({"metadata": {"annotations": {HEALTH_CHECK: null}}})).await.unwrap();
    let run = start(server).await;
    until_readiness(&run.server, "db", "++").await;
    assert!(second.0.lock().1.iter().all(|path| path != "/moved"), "a probe followed a redirect");
    assert!([node, pod, outside].iter().all(|backend| backend.0.lock().1.is_empty()));
    for (name, readiness) in [("forbidden", "+++"), ("invalid", "+")] {
        assert_eq!(until_readiness(&run.server, name, readiness).await["metadata"]["generation"], 1);
    }

    // A namespace may have at most 1,000 endpoints that are probed once per second. The slices below exceed that limit. The initial delay
    // keeps the added endpoints from being probed.
    let hosts: Vec<u8> = (28..128).collect();
    let delayed = format!("{HTTP_CHECK}initialDelaySeconds: 3600");
    for number in 0..10 {
        apply(&run.server, &format!("flood-{number}"), &delayed, &hosts).await;
    }
    run.until_logged(&["HealthCheckLimited", "flood-"]).await.unwrap();
}

/// The scenarios share one server, and each has a Service of its own.
#[tokio::test]
#[ignore = "needs root, openssl and KUBEBUILDER_ASSETS"]
async fn health_checks_handle_draining_misconfiguration_and_tls_safely() {
    let run = start(server().await).await;
    let server = &run.server;
    let scenarios = [
        a_failed_endpoint_stays_unready_while_the_last_healthy_endpoint_drains(server).boxed_local(),
        a_failed_endpoint_stays_unready_when_probing_it_becomes_forbidden(server).boxed_local(),
        an_endpoint_that_its_author_drained_stays_unready(server).boxed_local(),
        an_invalid_annotation_keeps_the_conditions(server).boxed_local(),
        a_finished_pod_does_not_block_its_address(server).boxed_local(),
        a_server_side_apply_succeeds_after_a_recovery(server).boxed_local(),
        users_of_endpoints_objects_are_warned(server).boxed_local(),
        a_missing_ip_family_is_reported(server).boxed_local(),
        any_certificate_passes_and_a_tls_failure_is_named(server).boxed_local(),
        the_host_header_is_sent_as_the_tls_server_name(server).boxed_local(),
    ];
    let results = join_all(scenarios.map(|scenario| AssertUnwindSafe(scenario).catch_unwind())).await;
    assert!(results.iter().all(Result::is_ok), "{}", run.output());
}

/// Starts a healthy backend on the address that ends in `host`, and a failing backend on the next address. Waits until the failing backend
/// is marked as not ready.
async fn one_of_two_fails(server: &ApiServer, name: &str, host: u8) -> [Backend; 2] {
    let backends = [Backend::start(host).await, Backend::start(host + 1).await];
    backends[1].respond(503);
    apply(server, name, HTTP_CHECK, &[host, host + 1]).await;
    until_readiness(server, name, "+-").await;
    backends
}

async fn patch(server: &ApiServer, name: &str, patch: Value) {
    server.send("PATCH", &format!("{SLICES}/{name}"), &patch).await.unwrap();
}

async fn a_failed_endpoint_stays_unready_while_the_last_healthy_endpoint_drains(server: &ApiServer) {
    let [healthy, _dead] = one_of_two_fails(server, "drain", 11).await;
    let mut endpoints = until_readiness(server, "drain", "+-").await["endpoints"].take();
    endpoints[0]["conditions"]["terminating"] = json!(true);
    patch(server, "drain", json!({"endpoints": endpoints})).await;
    healthy.until_probed(2).await;
    let slice = until_readiness(server, "drain", "--").await;
    assert_eq!(slice["endpoints"][0]["conditions"]["serving"], true);
}

async fn a_failed_endpoint_stays_unready_when_probing_it_becomes_forbidden(server: &ApiServer) {
    let _backends = one_of_two_fails(server, "taken", 21).await;
    let spec = json!({"ports": [{"port": 80}], "externalIPs": ["192.0.2.22"]});
    server.send("POST", SERVICES, &service("taker", &spec)).await.unwrap();
    let messages = until_event(server, "taken", "HealthCheckAddressNotAllowed").await;
    assert!(messages[0].ends_with("stay unready: 192.0.2.22"), "{messages:?}");
    until_readiness(server, "taken", "+-").await;
    patch(server, "taken", json!({"metadata": {"annotations": {HEALTH_CHECK: null}}})).await;
    let slice = until_readiness(server, "taken", "++").await;
    assert_eq!(slice["endpoints"][1]["conditions"], json!({}));
}

async fn an_endpoint_that_its_author_drained_stays_unready(server: &ApiServer) {
    let backends = [Backend::start(25).await, Backend::start(26).await];
    let mut manifest = slice(server, "drained", HTTP_CHECK, &[25, 26]);
    manifest["endpoints"][1]["conditions"] = json!({"ready": false});
    let path = server.apply(&manifest).await.unwrap();
    backends[1].until_probed(4).await;
    let slice = server.send("GET", &path, &Value::Null).await.unwrap();
    assert_eq!(slice["endpoints"][1]["conditions"], json!({"ready": false}));
}

async fn an_invalid_annotation_keeps_the_conditions(server: &ApiServer) {
    let _backends = one_of_two_fails(server, "typo", 31).await;
    let annotate = |value: Value| json!({"metadata": {"annotations": {HEALTH_CHECK: value}}});
    patch(server, "typo", annotate(json!("{tcpSocket: {port: api}, timeoutSecond: 1}"))).await;
    let messages = until_event(server, "typo", "InvalidHealthCheck").await;
    assert!(messages[0].contains("192.0.2.32"), "{messages:?}");
    until_readiness(server, "typo", "+-").await;
    patch(server, "typo", annotate(Value::Null)).await;
    until_readiness(server, "typo", "++").await;
    let does_not_mention_controller =
        |slice: &Value| !slice.to_string().contains("endpoint-health-controller");
    let slice =
        server.until("no trace", &format!("{SLICES}/typo"), does_not_mention_controller).await.unwrap();
    assert_eq!(slice["metadata"]["annotations"], Value::Null);
}

async fn a_finished_pod_does_not_block_its_address(server: &ApiServer) {
    let pod = json!({"metadata": {"name": "job"}, "spec": {"containers": [{"name": "c", "image": "x"}]}});
    server.send("POST", PODS, &pod).await.unwrap();
    let status = json!({"status": {"phase": "Succeeded", "podIP": "192.0.2.42"}});
    server.send("PATCH", &format!("{PODS}/job/status"), &status).await.unwrap();
    one_of_two_fails(server, "reused", 41).await;
}

async fn a_server_side_apply_succeeds_after_a_recovery(server: &ApiServer) {
    let backends = [Backend::start(51).await, Backend::start(52).await, Backend::start(53).await];
    let mut manifest = slice(server, "helm", HTTP_CHECK, &[51, 52, 53]);
    manifest["endpoints"][2]["conditions"] = json!({"ready": true});
    let path = server.apply(&manifest).await.unwrap();
    for (code, readiness) in [(503, "+--"), (200, "+++")] {
        backends[1].respond(code);
        backends[2].respond(code);
        until_readiness(server, "helm", readiness).await;
    }
    let is_released = |slice: &Value| slice["metadata"]["annotations"] == json!({HEALTH_CHECK: HTTP_CHECK});
    server.until("the release of the endpoints", &path, is_released).await.unwrap();
    let unforced = format!("{path}?fieldManager=service-tests");
    let mut apply = request("PATCH", &unforced, manifest.to_string().into()).unwrap();
    apply.headers_mut().insert("content-type", "application/apply-patch+yaml".parse().unwrap());
    let response = server.client.send(apply).await.unwrap();
    assert_eq!(response.code, 200, "{}", response.json());
}

async fn users_of_endpoints_objects_are_warned(server: &ApiServer) {
    let mut annotated = service("legacy", &json!({"ports": [{"name": "api", "port": 8080}]}));
    annotated["metadata"]["annotations"] = json!({HEALTH_CHECK: HTTP_CHECK});
    server.send("POST", SERVICES, &annotated).await.unwrap();
    let mut mirror = slice(server, "legacy", HTTP_CHECK, &[61, 62]);
    mirror["metadata"]["name"] = json!("legacy-mirror");
    mirror["metadata"]["labels"][keys::MANAGED_BY] = json!(keys::MIRROR_MANAGER);
    mirror["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Endpoints", "name": "legacy", "uid": "u", "controller": true}]);
    server.apply(&mirror).await.unwrap();
    let _backends = one_of_two_fails(server, "legacy", 61).await;
    let messages = until_event(server, "legacy", "HealthCheckIneffective").await;
    assert!(messages[0].contains("legacy-mirror") && messages[0].contains("192.0.2.62"), "{messages:?}");
    for kind in ["Service", "Endpoints"] {
        let is_expected_event = |event: &Value| {
            event["involvedObject"]["kind"] == kind && event["reason"] == "InvalidHealthCheck"
        };
        server.until(kind, EVENTS, |list| elements(&list["items"]).any(is_expected_event)).await.unwrap();
    }
}

/// The controller cannot probe an IPv6 endpoint, because the test's network namespace has no IPv6 address.
async fn a_missing_ip_family_is_reported(server: &ApiServer) {
    let mut manifest = slice(server, "six", HTTP_CHECK, &[]);
    manifest["addressType"] = json!("IPv6");
    manifest["endpoints"] = json!([{"addresses": ["2001:db8::1"]}]);
    server.apply(&manifest).await.unwrap();
    let messages = until_event(server, "six", "HealthCheckImpossible").await;
    assert!(messages[0].contains("2001:db8::1"), "{messages:?}");
}

const HTTPS_CHECK: &str = "httpGet: {port: api, scheme: HTTPS, httpHeaders: [{name: Host, value: 'api.example.com:8080'}]}\n\
    periodSeconds: 1\ntimeoutSeconds: 30\nfailureThreshold: 1\n";

async fn any_certificate_passes_and_a_tls_failure_is_named(server: &ApiServer) {
    require::programs(&["openssl"]);
    let directory = tempfile::tempdir().unwrap();
    // For each backend: the openssl arguments that create its certificate, and the options of its TLS server.
    let backends = [
        (
            "req -newkey rsa:2048 $REQUEST -out $HOST.csr; openssl x509 -req -in $HOST.csr -signkey $HOST.key",
            "",
        ),
        ("req -x509 -newkey rsa:1024 $REQUEST", "-tls1_2"),
        ("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 $REQUEST", ""),
        ("req -x509 -newkey ed25519 -addext 1.2.3.4=critical,ASN1:NULL $REQUEST", ""),
        ("req -x509 -newkey rsa:1024 $REQUEST", "-tls1_2 -cipher ECDHE-RSA-AES128-SHA@SECLEVEL=0"),
    ];
    let mut processes = Vec::new();
    for ((certificate, options), host) in backends.into_iter().zip(71..) {
        let script = format!(
            "set -e; HOST={host}; REQUEST=\"-nodes -subj /CN=test -keyout $HOST.key\"; openssl {certificate} > $HOST.crt
            exec openssl s_server -www -accept 192.0.2.$HOST:8080 -cert $HOST.crt -key $HOST.key -cipher DEFAULT@SECLEVEL=0 {options}"
        );
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", &script]).current_dir(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        processes.push(command.kill_on_drop(true).spawn().unwrap());
        let listens = async || TcpStream::connect(format!("192.0.2.{host}:8080")).await.ok();
        eventually("the TLS server", listens).await;
    }
    let mut manifest = slice(server, "tls", HTTPS_CHECK, &[71, 72, 73, 74, 75]);
    // The endpoints begin as if they had failed earlier, so only a passing probe makes them ready.
    let mut originals = json!({});
    for endpoint in manifest["endpoints"].as_array_mut().unwrap() {
        endpoint["conditions"] = json!({"ready": false, "serving": false});
        originals[endpoint["addresses"][0].as_str().unwrap()] = json!({});
    }
    manifest["metadata"]["annotations"][ORIGINAL_CONDITIONS] = json!(originals.to_string());
    server.apply(&manifest).await.unwrap();
    until_readiness(server, "tls", "++++-").await;
    let is_named = |list: &Value| list.to_string().contains("192.0.2.75:8080 (TLS handshake failed)");
    server.until("the TLS failure", EVENTS, is_named).await.unwrap();
}

async fn the_host_header_is_sent_as_the_tls_server_name(server: &ApiServer) {
    let listener = TcpListener::bind("192.0.2.81:8080").await.unwrap();
    apply(server, "sni", HTTPS_CHECK, &[81]).await;
    let (stream, _) = listener.accept().await.unwrap();
    let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await.unwrap();
    assert_eq!(handshake.client_hello().server_name(), Some("api.example.com"));
}

#[tokio::test]
#[ignore = "needs root, prlimit and KUBEBUILDER_ASSETS"]
async fn unresponsive_endpoints_do_not_exhaust_file_descriptors() {
    let server = server().await;
    // The default route leads to a gateway that does not exist, so each of these probes lasts until its timeout.
    let slow = "{tcpSocket: {port: api}, periodSeconds: 5, timeoutSeconds: 600}";
    for number in 0..4 {
        let mut manifest = slice(&server, &format!("silent-{number}"), slow, &[]);
        manifest["metadata"]["namespace"] = json!("default");
        manifest["endpoints"] =
            (1..=100).map(|host| json!({"addresses": [format!("203.0.113.{host}")]})).collect();
        server.apply(&manifest).await.unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let kubeconfig = directory.path().join("kubeconfig");
    let credentials = server.kubeconfig_of(Account::EndpointHealth, &server.target.url()).await.unwrap();
    std::fs::write(&kubeconfig, credentials).unwrap();
    let mut command = tokio::process::Command::new("prlimit");
    command.args(["--nofile=256", BINARY, "run"]).args(FLAGS).arg("--kubeconfig").arg(&kubeconfig);
    let process = start_controllers(command, &directory.path().join("log")).await.unwrap();
    let is_delayed = async || process.output().contains("probes are delayed").then_some(());
    eventually("the warning about delayed probes", is_delayed).await;

    one_of_two_fails(&server, "other-namespace", 11).await;
    let (code, metrics) = {
        let client = Client::new(secure_port(&process).unwrap());
        let response = client.send(request("GET", "/metrics", "".into()).unwrap()).await.unwrap();
        (response.code, String::from_utf8_lossy(&response.body).into_owned())
    };
    assert!(code == 200 && !metrics.contains("local_error"), "{metrics}");
}
