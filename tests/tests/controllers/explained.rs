//! Checks that the log explains how a Service's endpoints were derived from its pods.

use serde_json::{Value, json};
use service_tests::servers::{
    account::Account,
    external_controllers::{EVENTS, ExternalControllers, PODS, SERVICES},
    lab::service,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

fn pod(name: &str, node: &str, containers: &Value) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": {"nodeName": node, "containers": containers}})
}

fn container(name: &str, port: i32, port_name: &str) -> Value {
    json!({"name": name, "image": "i", "ports": [{"name": port_name, "containerPort": port}]})
}

/// Covers the report `tests/reports/P12-named-ports.yaml`. The log must name three pods: one lacks the target port, one has two ports of
/// that name, and one is left out because its node does not exist.
#[tokio::test]
async fn p12_missing_and_duplicate_target_ports_are_logged() {
    let objects = [
        ("/api/v1/nodes", json!({"metadata": {"name": "n"}})),
        (PODS, pod("two-ports", "n", &json!([container("a", 5001, "grpc"), container("b", 5002, "grpc")]))),
        (PODS, pod("no-port", "n", &json!([container("a", 5001, "http")]))),
        (PODS, pod("nodeless", "absent", &json!([container("a", 5001, "grpc")]))),
    ];
    let cluster = ExternalControllers::start(
        BINARY,
        Account::Controllers,
        &objects,
        &["--leader-elect=false", "--v=4"],
    )
    .await
    .unwrap();
    for (number, name) in ["two-ports", "no-port", "nodeless"].into_iter().enumerate() {
        let ip = format!("10.1.0.{}", number + 1);
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        cluster.send("PATCH", &format!("{PODS}/{name}/status"), &status).await.unwrap();
    }
    let ports = json!([{"port": 80, "targetPort": "grpc"}]);
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": ports}));
    cluster.send("POST", SERVICES, &web).await.unwrap();
    for words in [
        ["two-ports has grpc/TCP more than once", "using 5001, ignoring 5002"],
        ["no-port has no port grpc/TCP", "service=\"web\""],
        ["nodeless is left out", "its node absent does not exist"],
    ] {
        cluster.until_logged(&words).await.unwrap();
    }
    // A problem that permanently excludes a pod is also reported as an Event, regardless of the log level.
    let has_all_words = |event: &Value| {
        let message = event["message"].as_str().unwrap_or_default();
        message.contains("skipping Pod nodeless") && message.contains("Node absent Not Found")
    };
    cluster
        .until("the Event", EVENTS, |list| {
            list["items"].as_array().is_some_and(|events| events.iter().any(has_all_words))
        })
        .await
        .unwrap();
    cluster.stop().await.unwrap();
}
