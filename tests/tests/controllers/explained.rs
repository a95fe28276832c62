//! The log explains why a Service has the endpoints that it has.

use serde_json::{Value, json};
use service_tests::servers::{
    account::Account,
    external_controllers::{EVENTS, ExternalControllers, PODS, SERVICES},
    lab::service,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

fn pod(name: &str, node: &str, containers: &Value) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "mc"}}, "spec": {"nodeName": node, "containers": containers}})
}

fn container(name: &str, port: i32, port_name: &str) -> Value {
    json!({"name": name, "image": "i", "ports": [{"name": port_name, "containerPort": port}]})
}

/// Covers `tests/reports/P12-named-ports.yaml`. The log names a pod that lacks the target port, a pod whose second matching port is
/// ignored, and a pod that is not an endpoint.
#[tokio::test]
async fn p12_missing_and_duplicate_target_ports_are_logged() {
    let objects = [
        ("/api/v1/nodes", json!({"metadata": {"name": "n"}})),
        (PODS, pod("twice", "n", &json!([container("a", 5001, "grpc"), container("b", 5002, "grpc")]))),
        (PODS, pod("without", "n", &json!([container("a", 5001, "http")]))),
        (PODS, pod("lost", "gone", &json!([container("a", 5001, "grpc")]))),
    ];
    let cluster = ExternalControllers::start(
        BINARY,
        Account::Controllers,
        &objects,
        &["--leader-elect=false", "--v=4"],
    )
    .await
    .unwrap();
    for (number, name) in ["twice", "without", "lost"].into_iter().enumerate() {
        let ip = format!("10.1.0.{}", number + 1);
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        cluster.send("PATCH", &format!("{PODS}/{name}/status"), &status).await.unwrap();
    }
    let ports = json!([{"port": 80, "targetPort": "grpc"}]);
    let mc = service("mc", &json!({"selector": {"app": "mc"}, "ports": ports}));
    cluster.send("POST", SERVICES, &mc).await.unwrap();
    for words in [
        ["twice has grpc/TCP more than once", "using 5001, ignoring 5002"],
        ["without has no port grpc/TCP", "service=\"mc\""],
        ["lost is left out", "its node gone does not exist"],
    ] {
        cluster.until_logged(&words).await.unwrap();
    }
    // A problem that permanently excludes a pod is also reported as an Event, regardless of the log level.
    let has_all_words = |event: &Value| {
        let message = event["message"].as_str().unwrap_or_default();
        message.contains("skipping Pod lost") && message.contains("Node gone Not Found")
    };
    cluster
        .until("the Event", EVENTS, |list| {
            list["items"].as_array().is_some_and(|events| events.iter().any(has_all_words))
        })
        .await
        .unwrap();
    cluster.stop().await.unwrap();
}
