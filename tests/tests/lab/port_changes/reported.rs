//! Checks that the lab falls into Kubernetes' traps with the patches that kubectl and Helm send, and explains a lost port.

use http::header::CONTENT_TYPE;
use rstest::rstest;
use serde_json::{Value, json};
use service_tests::servers::{
    http::request,
    lab::{Lab, SERVICES, service},
};

use super::{BINARY, manifest::labels};

const STRATEGIC: &str = "application/strategic-merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

fn port(name: &str) -> Value {
    match name {
        "https" => json!({"name": name, "port": 443, "protocol": "TCP"}),
        "quic" => json!({"name": name, "port": 443, "protocol": "UDP"}),
        _ => json!({"name": name, "port": 80, "protocol": "TCP"}),
    }
}

fn patch(order: &[u16], entry: &Value) -> Value {
    let order: Vec<Value> = order.iter().map(|number| json!({"port": number})).collect();
    json!({"spec": {"$setElementOrder/ports": order, "ports": [entry]}})
}

#[rstest]
#[case::helm_removes_quic(
    &["https", "quic", "http"], STRATEGIC,
    patch(&[443, 80], &json!({"$patch": "delete", "name": "https", "port": 443, "protocol": "TCP"})),
    200, "80/TCP", true)]
#[case::adds_quic(
    &["https", "http"], STRATEGIC, json!({"spec": {"ports": [port("quic"), port("https")]}}), 200, "443/TCP 80/TCP", true)]
#[case::removes_both_protocols(
    &["https", "quic", "http"], STRATEGIC, patch(&[80], &json!({"$patch": "delete", "port": 443})), 200, "80/TCP", false)]
#[case::changes_the_second_protocol(
    &["https", "quic"], STRATEGIC, json!({"spec": {"ports": [{"port": 443, "protocol": "UDP", "targetPort": 1}]}}),
    422, "443/TCP 443/UDP", false)]
#[case::renumbers_the_port_of_another_manager(
    &["http"], APPLY, service("edge", &json!({"ports": [{"name": "http", "port": 8080}]})), 422, "80/TCP", false)]
#[case::changes_another_number(
    &["https", "quic", "http"], STRATEGIC, patch(&[443, 443, 80], &json!({"port": 80, "targetPort": 1})),
    200, "443/TCP 443/UDP 80/TCP", false)]
#[tokio::test]
async fn ports_are_matched_as_in_kubernetes(
    #[case] before: &[&str],
    #[case] content_type: &str,
    #[case] body: Value,
    #[case] code: u16,
    #[case] after: &str,
    #[case] warns: bool,
) {
    let lab = Lab::start(BINARY, &["10.96.0.0/16"], "30000-32767").await.unwrap();
    let ports: Vec<Value> = before.iter().copied().map(port).collect();
    assert_eq!(lab.create("edge", &json!({"type": "NodePort", "ports": ports})).await.unwrap().0, 201);
    let query = if content_type == APPLY { "?fieldManager=other&force=true" } else { "" };
    let mut request = request("PATCH", &format!("{SERVICES}/edge{query}"), body.to_string().into()).unwrap();
    request.headers_mut().insert(CONTENT_TYPE, content_type.parse().unwrap());
    let response = lab.client.send(request).await.unwrap();
    assert_eq!(response.code, code, "{}", response.json());
    assert_eq!(Vec::from_iter(labels(&lab.service("edge").await.unwrap().1)).join(" "), after);
    let warnings = response.warnings().concat();
    assert_eq!(warnings.contains("loses a port with the number 443"), warns, "{warnings}");
    lab.stop().await.unwrap();
}
