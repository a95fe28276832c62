//! Tests deletion: finalizers, grace periods, preconditions, propagation policies, collections and namespaces.

use super::support::*;
use rstest::rstest;
use serde_json::{Value, json};

fn config_map_with_finalizer(name: &str) -> Value {
    let mut map = config_map(name);
    map["metadata"]["finalizers"] = json!(["example.com/hold"]);
    map
}

#[tokio::test]
async fn a_finalizer_blocks_deletion_until_a_put_or_patch_removes_it() {
    let client = client();
    for (name, by_put) in [("a", true), ("b", false)] {
        let object_path = path(CONFIG_MAPS, name);
        client.post(CONFIG_MAPS, &config_map_with_finalizer(name)).await.expect(201);
        let marked = client.delete(&object_path).await.expect(200);
        assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 0);
        let second_delete = client.delete(&object_path).await.expect(200);
        assert_eq!(version(&second_delete), version(&marked), "a second delete writes nothing");
        let without_finalizer = if by_put {
            client.put(&object_path, &config_map(name)).await
        } else {
            client.merge_patch(&object_path, &json!({"metadata": {"finalizers": null}})).await
        };
        assert_eq!(version(&without_finalizer.expect(200)), version(&marked));
        client.get(&object_path).await.expect(404);
    }
}

#[tokio::test]
async fn a_terminating_object_can_still_be_updated() {
    let client = client();
    let object_path = path(CONFIG_MAPS, "a");
    client.post(CONFIG_MAPS, &config_map_with_finalizer("a")).await.expect(201);
    client.delete(&object_path).await.expect(200);
    let patch = json!({"metadata": {"deletionTimestamp": null}, "data": {"x": "y"}});
    let changed = client.merge_patch(&object_path, &patch).await.expect(200);
    assert_eq!(changed["data"]["x"], "y");
    assert!(changed["metadata"]["deletionTimestamp"].is_string());
}

#[tokio::test]
async fn null_delete_options_are_accepted() {
    let client = client();
    client.post(CONFIG_MAPS, &config_map("a")).await.expect(201);
    client.delete_with(&path(CONFIG_MAPS, "a"), &Value::Null).await.expect(200);
    client.get(&path(CONFIG_MAPS, "a")).await.expect(404);
}

#[rstest]
#[case(json!({"preconditions": {"uid": "other"}}), 409)]
#[case(json!({"preconditions": {"resourceVersion": "1"}}), 409)]
#[case(json!({"propagationPolicy": "Sideways"}), 422)]
#[case(json!({"propagationPolicy": "Orphan", "orphanDependents": true}), 422)]
#[case(json!({"dryRun": ["Some"]}), 422)]
#[case(json!({"kind": "Pod"}), 400)]
#[case(json!([]), 400)]
#[case(json!({"gracePeriodSeconds": "1"}), 400)]
#[case(json!({"dryRun": ["All"]}), 200)]
#[tokio::test]
async fn rejected_and_dry_run_deletes_write_nothing(#[case] options: Value, #[case] code: u16) {
    let client = client();
    client.post(CONFIG_MAPS, &config_map("a")).await.expect(201);
    let before = client.revision();
    client.delete_with(&path(CONFIG_MAPS, "a"), &options).await.expect(code);
    assert_eq!(client.revision(), before);
    client.get(&path(CONFIG_MAPS, "a")).await.expect(200);
}

#[tokio::test]
async fn a_bound_pod_gets_a_grace_period() {
    let client = client();
    let object_path = path(PODS, "p");
    client.post(PODS, &pod("p", "node")).await.expect(201);
    let marked = client.delete(&object_path).await.expect(200);
    assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 30);
    let second_delete = client.delete(&object_path).await.expect(200);
    assert_eq!(version(&second_delete), version(&marked));
    let shortened = client.delete_with(&object_path, &json!({"gracePeriodSeconds": 5})).await.expect(200);
    assert_eq!(shortened["metadata"]["deletionGracePeriodSeconds"], 5);
    assert!(
        shortened["metadata"]["deletionTimestamp"].as_str()
            < marked["metadata"]["deletionTimestamp"].as_str()
    );
    let not_extended = client.delete(&format!("{object_path}?gracePeriodSeconds=60")).await.expect(200);
    assert_eq!(not_extended["metadata"]["deletionGracePeriodSeconds"], 5);
    client.delete(&format!("{object_path}?gracePeriodSeconds=0")).await.expect(200);
    client.get(&object_path).await.expect(404);
    client.post(PODS, &pod("q", "")).await.expect(201);
    client.delete(&path(PODS, "q")).await.expect(200);
    client.get(&path(PODS, "q")).await.expect(404);
}

#[tokio::test]
async fn a_propagation_policy_adds_its_finalizer() {
    let client = client();
    for (policy, finalizer) in [("Foreground", "foregroundDeletion"), ("Orphan", "orphan")] {
        let object_path = path(CONFIG_MAPS, "a");
        client.post(CONFIG_MAPS, &config_map("a")).await.expect(201);
        let marked = client.delete(&format!("{object_path}?propagationPolicy={policy}")).await.expect(200);
        assert_eq!(marked["metadata"]["finalizers"], json!([finalizer]));
        client.delete(&format!("{object_path}?propagationPolicy=Background")).await.expect(200);
        client.get(&object_path).await.expect(404);
    }
}

#[tokio::test]
async fn orphan_dependents_false_returns_202_while_the_object_exists() {
    let client = client();
    let mut with_finalizer = config_map("a");
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/hold"]);
    client.post(CONFIG_MAPS, &with_finalizer).await.expect(201);
    client.delete(&format!("{}?orphanDependents=false", path(CONFIG_MAPS, "a"))).await.expect(202);
    client.post(CONFIG_MAPS, &config_map("b")).await.expect(201);
    client.delete(&format!("{}?orphanDependents=false", path(CONFIG_MAPS, "b"))).await.expect(200);
}

#[tokio::test]
async fn an_unknown_policy_is_rejected_with_the_supported_values() {
    let client = client();
    client.post(CONFIG_MAPS, &config_map("a")).await.expect(201);
    let rejected =
        client.delete(&format!("{}?propagationPolicy=Now", path(CONFIG_MAPS, "a"))).await.expect(422);
    assert_eq!(
        rejected["details"]["causes"][0]["message"],
        "Unsupported value: \"Now\": supported values: \"Foreground\", \"Background\", \"Orphan\", \"nil\""
    );
}

#[tokio::test]
async fn delete_collection_applies_the_selector() {
    let client = client();
    for name in ["a", "b", "c"] {
        client.post(CONFIG_MAPS, &config_map(name)).await.expect(201);
    }
    let deleted = client.delete(&format!("{CONFIG_MAPS}?fieldSelector=metadata.name!%3Db")).await.expect(200);
    assert_eq!((&deleted["kind"], names(&deleted)), (&json!("ConfigMapList"), vec!["a", "c"]));
    assert_eq!(names(&client.get(CONFIG_MAPS).await.expect(200)), ["b"]);
    client.delete("/api/v1/configmaps").await.expect(405);
}

#[tokio::test]
async fn a_terminating_namespace_rejects_new_objects() {
    let client = client();
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    client.post("/api/v1/namespaces", &namespace).await.expect(201);
    let marked = client.delete("/api/v1/namespaces/shop").await.expect(200);
    assert_eq!(marked["status"]["phase"], "Terminating");
    let rejected = client.post("/api/v1/namespaces/shop/configmaps", &config_map("a")).await.expect(403);
    assert_eq!(rejected["details"]["causes"][0]["reason"], "NamespaceTerminating");
    let mut finalized = marked.clone();
    finalized["spec"]["finalizers"] = json!([]);
    client.put("/api/v1/namespaces/shop/finalize", &finalized).await.expect(200);
    client.get("/api/v1/namespaces/shop").await.expect(404);
    for protected in ["default", "kube-system", "kube-public"] {
        client.delete(&format!("/api/v1/namespaces/{protected}")).await.expect(403);
    }
}
