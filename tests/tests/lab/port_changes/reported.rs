//! Checks the text of the lab's warnings, with patches that kubectl and Helm send.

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
const BY_NUMBER: &str = "Kubernetes matches ports by number alone, so replace the object, or use server-side apply if no other field manager owns the ports";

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
    "443/TCP 80/TCP", Some(format!("also removes 443/TCP; {BY_NUMBER}")))]
#[case::adds_quic(
    &["https", "http"], STRATEGIC, json!({"spec": {"ports": [port("quic"), port("https")]}}),
    "443/TCP 443/UDP 80/TCP", Some(format!("does not add 443/UDP; {BY_NUMBER}")))]
#[case::changes_the_second_protocol(
    &["https", "quic"], STRATEGIC, json!({"spec": {"ports": [{"port": 443, "protocol": "UDP", "targetPort": 1}]}}),
    "443/TCP 443/UDP", Some("is rejected (spec.ports[1].nodePort: Duplicate value".to_owned()))]
#[case::renumbers_the_port_of_another_manager(
    &["http"], APPLY, service("edge", &json!({"ports": [{"name": "http", "port": 8080}]})),
    "8080/TCP", Some(r#"is rejected (spec.ports[1].name: Duplicate value: "http"); Kubernetes keeps an old port"#.to_owned()))]
#[case::repeats_a_port(
    &["https"], STRATEGIC, patch(&[443, 443], &port("https")), "443/TCP", Some(format!("is accepted; {BY_NUMBER}")))]
#[case::invalid_on_both(
    &["https", "quic"], STRATEGIC, patch(&[443, 443], &json!({"port": 443, "protocol": "UDP", "name": "\"\r\nX: y"})),
    "443/TCP 443/UDP", None)]
#[case::changes_another_number(
    &["https", "quic", "http"], STRATEGIC, patch(&[443, 443, 80], &json!({"port": 80, "targetPort": 1})),
    "443/TCP 443/UDP 80/TCP", None)]
#[tokio::test]
async fn a_warning_says_what_kubernetes_does(
    #[case] before: &[&str],
    #[case] content_type: &str,
    #[case] body: Value,
    #[case] after: &str,
    #[case] effect: Option<String>,
) {
    let lab = Lab::start(BINARY, &["10.96.0.0/16"], "30000-32767").await.unwrap();
    let ports: Vec<Value> = before.iter().copied().map(port).collect();
    assert_eq!(lab.create("edge", &json!({"type": "NodePort", "ports": ports})).await.unwrap().0, 201);
    let query = if content_type == APPLY { "?fieldManager=other&force=true" } else { "" };
    let mut request = request("PATCH", &format!("{SERVICES}/edge{query}"), body.to_string().into()).unwrap();
    request.headers_mut().insert(CONTENT_TYPE, content_type.parse().unwrap());
    let warnings = lab.client.send(request).await.unwrap().warnings();
    assert_eq!(Vec::from_iter(labels(&lab.service("edge").await.unwrap().1)).join(" "), after);
    assert_eq!(warnings.len(), usize::from(effect.is_some()), "{warnings:?}");
    if let Some(effect) = effect {
        let expected = format!(r#"Service "edge": on Kubernetes, this patch {effect}"#);
        assert!(warnings[0].starts_with(&expected), "{warnings:?}");
    }
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn a_warning_names_each_container_that_would_lose_a_port() {
    let lab = Lab::start(BINARY, &["10.96.0.0/16"], "30000-32767").await.unwrap();
    let spec = |ports: Value| {
        let containers = ["a", "b"].map(|name| json!({"name": name, "image": "a", "ports": ports}));
        let labels = json!({"app": "dns"});
        json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}}})
    };
    let path = "/apis/apps/v1/namespaces/default/statefulsets";
    let both = spec(json!([{"containerPort": 53}, {"containerPort": 53, "protocol": "UDP"}]));
    let object = json!({"metadata": {"name": "dns"}, "spec": both});
    assert_eq!(lab.client.call("POST", path, &object).await.unwrap().0, 201);
    let body = json!({"spec": spec(json!([{"$patch": "delete", "containerPort": 53, "protocol": "UDP"}]))});
    let mut request = request("PATCH", &format!("{path}/dns"), body.to_string().into()).unwrap();
    request.headers_mut().insert(CONTENT_TYPE, STRATEGIC.parse().unwrap());
    let effect = r#"also removes 53/TCP in the container "a", and also removes 53/TCP in the container "b""#;
    let expected = format!(r#"StatefulSet "dns": on Kubernetes, this patch {effect}; {BY_NUMBER}"#);
    let warnings = lab.client.send(request).await.unwrap().warnings();
    assert!(warnings.contains(&expected), "{warnings:?}");
    lab.stop().await.unwrap();
}
