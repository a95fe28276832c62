//! endpoint-health-controller with its shipped role on kube-apiserver, probing servers in a private network namespace.

use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use service_controllers::health::annotation::HEALTH_CHECK;
use service_tests::account::Account;
use service_tests::api_server::{ASSETS, ApiServer, ranges};
use service_tests::beside::{Beside, EVENTS, SLICES};
use service_tests::eventually::eventually;
use service_tests::require;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::order::each;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const HTTP: &str =
    "httpGet: {port: api, path: /up}\nperiodSeconds: 1\ntimeoutSeconds: 30\nfailureThreshold: 2\n";

/// An HTTP server on 192.0.2.N:8080, whose status code can be set. It records the paths of its requests.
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
        && ip link set veth0 up && ip link set out up && ip route add default via 198.51.100.2";
    assert!(Command::new("sh").args(["-c", script]).status().unwrap().success());
    ApiServer::real(require::variable(ASSETS).into(), &ranges()).await.unwrap()
}

async fn start(server: ApiServer) -> Beside {
    let flags = [
        "--controllers=endpoint-health-controller",
        "--leader-elect=false",
        "--authorization-always-allow-paths=/readyz,/metrics",
        "--health-check-cidrs=192.0.2.0/25",
    ];
    Beside::on(server, BINARY, Account::EndpointHealth, &flags).await.unwrap()
}

/// Applies a slice of the Service of the same name.
async fn apply(server: &ApiServer, name: &str, check: &str, hosts: &[u8]) -> String {
    let endpoints: Vec<_> =
        hosts.iter().map(|host| json!({"addresses": [format!("192.0.2.{host}")]})).collect();
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": name, "namespace": server.namespace, "annotations": {HEALTH_CHECK: check},
            "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "ports": [{"name": "api", "port": 8080}], "endpoints": endpoints});
    server.apply(&slice).await.unwrap()
}

/// Waits until the endpoints are ready (`+`) or not (`-`), and returns the slice.
async fn until(server: &ApiServer, name: &str, expected: &str) -> Value {
    let sign = |endpoint: &Value| if endpoint["conditions"]["ready"] == false { '-' } else { '+' };
    let holds = |slice: &Value| each(&slice["endpoints"]).map(sign).eq(expected.chars());
    server.until(expected, &format!("{SLICES}/{name}"), holds).await.unwrap()
}

/// Waits for an Event, and returns the messages of all with that reason.
async fn until_event(server: &ApiServer, name: &str, reason: &str) -> Vec<String> {
    let messages = |list: &Value| -> Vec<String> {
        let events = each(&list["items"])
            .filter(|event| event["involvedObject"]["name"] == name && event["reason"] == reason);
        events.map(|event| event["message"].as_str().unwrap().to_owned()).collect()
    };
    messages(&server.until(reason, EVENTS, |list| !messages(list).is_empty()).await.unwrap())
}

#[tokio::test]
#[ignore = "needs root and KUBEBUILDER_ASSETS"]
async fn readiness_follows_the_probes_across_a_reapply_and_a_restart_and_forbidden_addresses_are_left_alone()
{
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
    apply(&server, "forbidden", HTTP, &[21, 22, 200]).await;
    apply(&server, "invalid", "tcpSocket: {port: 22}", &[13]).await;
    apply(
        &server,
        "closed",
        r#"{"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1, "failOpen": false}"#,
        &[13],
    )
    .await;
    let path = apply(&server, "db", HTTP, &[11, 12]).await;
    let run = start(server).await;
    until(&run.server, "closed", "-").await;

    second.respond(302);
    first.respond(503);
    assert_eq!(
        until(&run.server, "db", "-+").await["endpoints"][0]["conditions"],
        json!({"ready": false, "serving": false})
    );
    assert_eq!(
        until_event(&run.server, "db", "EndpointUnhealthy").await,
        ["the health check failed: 192.0.2.11:8080 (HTTP status 503)"]
    );
    run.until_logged(&["wrote endpoint health", "192.0.2.11 is not ready"]).await.unwrap();
    let metrics = run.ask_controllers("/metrics", None).await.unwrap().1;
    assert!(
        metrics.contains(r#"service="db",address="192.0.2.11",reason="HTTP status 503"} 1"#),
        "{metrics}"
    );
    apply(&run.server, "db", HTTP, &[11, 12]).await;
    let marked = until(&run.server, "db", "-+").await;
    let refused = until_event(&run.server, "forbidden", "HealthCheckAddressNotAllowed").await;
    assert!(
        refused.len() == 1 && refused[0].matches("belongs to").count() == 2 && refused[0].contains("outside"),
        "{refused:?}"
    );
    assert_eq!(until_event(&run.server, "invalid", "InvalidHealthCheck").await.len(), 1);

    let run = start(run.kill().await.unwrap()).await;
    first.until_probed(3).await;
    assert_eq!(until(&run.server, "db", "-+").await, marked, "a new leader writes nothing");
    second.respond(500);
    let open = until(&run.server, "db", "++").await;
    assert!(until_event(&run.server, "db", "AllEndpointsUnhealthy").await[0].contains("stay ready"));
    let run = start(run.kill().await.unwrap()).await;
    first.until_probed(3).await;
    assert_eq!(until(&run.server, "db", "++").await, open, "nor does it while all endpoints fail");
    first.respond(200);
    until(&run.server, "db", "+-").await;
    second.respond(200);
    until_event(&run.server, "db", "EndpointsHealthy").await;
    until(&run.server, "db", "++").await;
    second.respond(500);
    until(&run.server, "db", "+-").await;

    assert!(!run.output().contains("secret"));
    let server = run.kill().await.unwrap();
    server.send("PATCH", &path, &json!({"metadata": {"annotations": {HEALTH_CHECK: null}}})).await.unwrap();
    let run = start(server).await;
    until(&run.server, "db", "++").await;
    assert!(second.0.lock().1.iter().all(|path| path != "/moved"), "a redirect is not followed");
    assert!([node, pod, outside].iter().all(|backend| backend.0.lock().1.is_empty()));
    for (name, readiness) in [("forbidden", "+++"), ("invalid", "+")] {
        assert_eq!(until(&run.server, name, readiness).await["metadata"]["generation"], 1);
    }

    // With a period of one second, a namespace has room for 1,000 endpoints. These never begin to be probed.
    let (hosts, delayed): (Vec<u8>, _) = ((28..128).collect(), format!("{HTTP}initialDelaySeconds: 3600"));
    for number in 0..10 {
        apply(&run.server, &format!("flood-{number}"), &delayed, &hosts).await;
    }
    run.until_logged(&["HealthCheckLimited", "flood-"]).await.unwrap();
}
