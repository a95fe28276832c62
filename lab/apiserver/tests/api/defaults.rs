//! Tests the defaults in the schema of a CRD.

use serde_json::{Value, json};

use crate::support::{Client, client};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

fn definition(properties: &Value) -> Value {
    json!({"metadata": {"name": "widgets.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}}]}})
}

fn widget(spec: &Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": spec})
}

async fn with_definition(properties: &Value) -> Client {
    let client = client();
    client.post(CRDS, &definition(properties)).await.expect(201);
    client
}

#[tokio::test]
async fn defaults_fill_missing_and_null_fields_at_any_depth() {
    let port = json!({"type": "object", "properties": {"protocol": {"default": "TCP"}}});
    let client = with_definition(&json!({
        "spec": {"type": "object", "properties": {
            "given": {"default": 1}, "missing": {"default": 2}, "null": {"default": 3}, "nullable": {"default": 4, "nullable": true},
            "absent": port, "list": {"items": port}, "map": {"additionalProperties": port}}},
        "status": {"type": "object", "default": {}, "properties": {"phase": {"default": "Pending"}}},
    }))
    .await;
    let spec = json!({"given": 0, "null": null, "nullable": null, "list": [{}, {"protocol": "UDP"}], "map": {"a": {}}});
    let created = client.post(WIDGETS, &widget(&spec)).await.expect(201);
    let expected = json!({"given": 0, "missing": 2, "null": 3, "nullable": null,
        "list": [{"protocol": "TCP"}, {"protocol": "UDP"}], "map": {"a": {"protocol": "TCP"}}});
    assert_eq!((&created["spec"], &created["status"]), (&expected, &json!({"phase": "Pending"})));
    let patched =
        client.merge_patch(&format!("{WIDGETS}/a"), &json!({"spec": {"given": null}})).await.expect(200);
    assert_eq!(patched["spec"]["given"], 1);
}

#[tokio::test]
async fn a_new_default_appears_in_stored_objects() {
    let client = with_definition(&json!({"spec": {"type": "object"}})).await;
    client.post(WIDGETS, &widget(&json!({}))).await.expect(201);
    let newer = definition(&json!({"spec": {"type": "object", "properties": {"size": {"default": 1}}}}));
    client.merge_patch(&format!("{CRDS}/widgets.example.com"), &newer).await.expect(200);
    assert_eq!(client.get(&format!("{WIDGETS}/a")).await.expect(200)["spec"], json!({"size": 1}));
    assert_eq!(client.get(WIDGETS).await.expect(200)["items"][0]["spec"], json!({"size": 1}));
}

#[tokio::test]
async fn defaults_that_grow_without_bounds_are_rejected() {
    let mut schema = json!({"default": "x".repeat(100_000)});
    for _ in 0..10 {
        schema = json!({"default": vec![json!({}); 10], "items": {"properties": {"a": schema}}});
    }
    let client = with_definition(&json!({"spec": {"type": "object", "properties": {"a": schema}}})).await;
    let status = client.post(WIDGETS, &widget(&json!({}))).await.expect(422);
    assert!(status["message"].as_str().unwrap().contains("may add at most"), "{status}");
}
