//! Tests the kinds that the lab stores but does not act on: some built-in kinds, and custom resources.

use serde_json::{Value, json};

use super::support::*;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const V1BETA1_WIDGETS: &str = "/apis/example.com/v1beta1/namespaces/default/widgets";

fn definition(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object"}}}});
    let versions = ["v1alpha1", "v1beta1", "v1"].map(|name| {
        json!({"name": name, "served": name != "v1alpha1", "storage": name == "v1", "schema": schema, "subresources": {"status": {}}})
    });
    json!({"metadata": {"name": format!("{plural}.example.com")},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}})
}

fn widget() -> Value {
    json!({"metadata": {"name": "a"}, "spec": {"size": 0, "parts": [{"on": false}]}})
}

#[tokio::test]
async fn creating_an_unenforced_kind_returns_a_warning_and_keeps_zero_values() {
    let client = client();
    let role = json!({"metadata": {"name": "system:a"}});
    let response = client.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role).await;
    assert!(response.headers["warning"].to_str().unwrap().contains("does not enforce"));
    response.expect(201);
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets?fieldValidation=Strict";
    let budget = json!({"metadata": {"name": "a"}, "spec": {"maxUnavailable": 0, "selector": {}}});
    assert_eq!(client.post(budgets, &budget).await.expect(201)["spec"], budget["spec"]);
    client.post(budgets, &widget()).await.expect(400);
}

#[tokio::test]
async fn an_empty_object_of_any_kind_is_stored_or_rejected() {
    let client = client();
    for kind in service_lab_machinery::schema::stored_kinds() {
        let root = if kind.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", kind.group) };
        let scope = if kind.namespaced { "/namespaces/default" } else { "" };
        let collection = format!("{root}/{}{scope}/{}", kind.version, kind.resource);
        client.post(&collection, &json!({})).await.expect(422);
        let is_validated =
            matches!(kind.kind, "StatefulSet" | "DaemonSet" | "Job" | "CustomResourceDefinition");
        client.post(&collection, &json!({"metadata": {"name": "a"}})).await.expect(if is_validated {
            422
        } else {
            201
        });
    }
}

#[tokio::test]
async fn a_custom_resource_is_served_in_each_version_until_its_definition_is_deleted() {
    let client = client();
    client.post(CRDS, &definition("Widget")).await.expect(201);
    assert!(client.get("/apis").await.text.contains("example.com/v1beta1"));
    assert_eq!(client.get("/apis/example.com/v1alpha1/widgets").await.code, 404);
    let created = client.post(V1BETA1_WIDGETS, &widget()).await.expect(201);
    assert_eq!(
        (&created["apiVersion"], &created["spec"]),
        (&json!("example.com/v1beta1"), &widget()["spec"])
    );
    let change = json!({"spec": {"size": 1}, "status": {"ok": true}});
    let patched = client.merge_patch(&path(V1BETA1_WIDGETS, "a/status"), &change).await.expect(200);
    assert_eq!((&patched["spec"], &patched["status"]), (&widget()["spec"], &change["status"]));
    assert_eq!(
        client.merge_patch(&path(WIDGETS, "a"), &change).await.expect(200)["metadata"]["generation"],
        2
    );
    assert_eq!(client.get(WIDGETS).await.expect(200)["items"][0]["apiVersion"], "example.com/v1");
    let events = client.watch(&format!("{V1BETA1_WIDGETS}?watch=true"), 1).await;
    assert_eq!(events[0]["object"]["apiVersion"], "example.com/v1beta1");

    client.delete(&path(CRDS, "widgets.example.com")).await.expect(200);
    assert_eq!(client.get(WIDGETS).await.code, 404);
    client.post(CRDS, &definition("Widget")).await.expect(201);
    assert!(names(&client.get(WIDGETS).await.expect(200)).is_empty());
}

#[tokio::test]
async fn custom_resources_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config("10.96.0.0/12");
    config.data_dir = Some(directory.path().join("data"));
    let client = client_with_config(&config);
    // A restart loads Gadget before Widget. Create them in the opposite order, to check that each kind finds its objects whatever the
    // order of loading.
    for kind in ["Widget", "Gadget"] {
        client.post(CRDS, &definition(kind)).await.expect(201);
    }
    client.post(WIDGETS, &widget()).await.expect(201);
    drop(client);
    let client = client_with_config(&config);
    assert_eq!(names(&client.get(WIDGETS).await.expect(200)), ["a"]);
    assert!(names(&client.get("/apis/example.com/v1/gadgets").await.expect(200)).is_empty());
}

#[tokio::test]
async fn a_definition_cannot_replace_or_delete_a_built_in_kind() {
    let client = client();
    let mut shadow = definition("ServiceCIDR");
    shadow["metadata"]["name"] = json!("servicecidrs.networking.k8s.io");
    shadow["spec"]["group"] = json!("networking.k8s.io");
    client.post(CRDS, &shadow).await.expect(201);
    assert!(!client.get("/apis").await.text.contains("networking.k8s.io/v1beta1"));
    client.delete(&path(CRDS, "servicecidrs.networking.k8s.io")).await.expect(200);
    assert_eq!(
        names(&client.get("/apis/networking.k8s.io/v1/servicecidrs").await.expect(200)),
        ["kubernetes"]
    );
}
