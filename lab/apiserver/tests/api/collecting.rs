//! Tests garbage collection and namespace deletion, with the server's built-in controllers running.

use std::time::Duration;

use rstest::rstest;
use serde_json::{Value, json};
use service_lab_apiserver::{gc, namespace_lifecycle};
use tokio_util::sync::CancellationToken;

use super::support::*;

fn dependent_config_map(name: &str, owner: &Value, block_owner_deletion: bool) -> Value {
    let mut map = config_map(name);
    map["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "v1", "kind": "ConfigMap", "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
        "blockOwnerDeletion": block_owner_deletion,
    }]);
    map
}

/// Waits until the watch reports that the object was deleted.
async fn wait_for_deletion(watch: &mut Watch, name: &str) {
    let seen = async {
        while let Some(event) = watch.next().await {
            if event["type"] == "DELETED" && event["object"]["metadata"]["name"] == name {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), seen).await.unwrap();
}

struct ControllersGuard(CancellationToken);

impl Drop for ControllersGuard {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

fn start_controllers(client: &Client) -> ControllersGuard {
    let closing = CancellationToken::new();
    tokio::spawn(gc::run(client.shared_api(), closing.clone()));
    tokio::spawn(namespace_lifecycle::run(client.shared_api(), closing.clone()));
    ControllersGuard(closing)
}

#[tokio::test]
async fn dependents_are_deleted_after_their_owner() {
    let client = client();
    let _running = start_controllers(&client);
    let mut watch = client.open_watch(&format!("{CONFIG_MAPS}?watch=1")).await;
    let owner = client.post(CONFIG_MAPS, &config_map("owner")).await.expect(201);
    let child = client.post(CONFIG_MAPS, &dependent_config_map("child", &owner, false)).await.expect(201);
    client.post(CONFIG_MAPS, &dependent_config_map("grandchild", &child, false)).await.expect(201);
    client.delete(&path(CONFIG_MAPS, "owner")).await.expect(200);
    wait_for_deletion(&mut watch, "child").await;
    wait_for_deletion(&mut watch, "grandchild").await;
}

#[tokio::test]
async fn a_dependent_of_a_missing_owner_is_deleted() {
    let client = client();
    let _running = start_controllers(&client);
    let mut watch = client.open_watch(&format!("{CONFIG_MAPS}?watch=1")).await;
    let missing_owner = json!({"metadata": {"name": "ghost", "uid": "11111111-2222-3333-4444-555555555555"}});
    client.post(CONFIG_MAPS, &dependent_config_map("child", &missing_owner, false)).await.expect(201);
    wait_for_deletion(&mut watch, "child").await;
}

#[tokio::test]
async fn a_foreground_deletion_waits_for_its_dependents() {
    let client = client();
    let _running = start_controllers(&client);
    let mut watch = client.open_watch(&format!("{CONFIG_MAPS}?watch=1")).await;
    let owner = client.post(CONFIG_MAPS, &config_map("owner")).await.expect(201);
    let mut child = dependent_config_map("child", &owner, true);
    child["metadata"]["finalizers"] = json!(["example.com/hold"]);
    client.post(CONFIG_MAPS, &child).await.expect(201);
    client.delete(&format!("{}?propagationPolicy=Foreground", path(CONFIG_MAPS, "owner"))).await.expect(200);
    let marked = async {
        loop {
            let event = watch.next().await.unwrap();
            let metadata = &event["object"]["metadata"];
            if metadata["name"] == "child" && metadata["deletionTimestamp"].is_string() {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), marked).await.unwrap();
    client.get(&path(CONFIG_MAPS, "owner")).await.expect(200);
    client
        .merge_patch(&path(CONFIG_MAPS, "child"), &json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    wait_for_deletion(&mut watch, "child").await;
    wait_for_deletion(&mut watch, "owner").await;
}

#[tokio::test]
async fn an_orphan_delete_keeps_dependents_and_removes_their_owner_references() {
    let client = client();
    let _running = start_controllers(&client);
    let mut watch = client.open_watch(&format!("{CONFIG_MAPS}?watch=1")).await;
    let owner = client.post(CONFIG_MAPS, &config_map("owner")).await.expect(201);
    client.post(CONFIG_MAPS, &dependent_config_map("child", &owner, true)).await.expect(201);
    client.delete(&format!("{}?propagationPolicy=Orphan", path(CONFIG_MAPS, "owner"))).await.expect(200);
    wait_for_deletion(&mut watch, "owner").await;
    let child = client.get(&path(CONFIG_MAPS, "child")).await.expect(200);
    assert_eq!(child["metadata"].get("ownerReferences"), None);
}

#[rstest]
#[case(false)]
#[case(true)]
#[tokio::test]
async fn a_namespace_is_deleted_once_it_is_empty(#[case] has_finalizer: bool) {
    let client = client();
    let _running = start_controllers(&client);
    let mut watch = client.open_watch("/api/v1/namespaces?watch=1").await;
    let namespace = json!({"metadata": {"name": "shop"}});
    client.post("/api/v1/namespaces", &namespace).await.expect(201);
    let mut map = config_map("a");
    if has_finalizer {
        map["metadata"]["finalizers"] = json!(["example.com/hold"]);
    }
    client.post("/api/v1/namespaces/shop/configmaps", &map).await.expect(201);
    client.post("/api/v1/namespaces/shop/services", &service("a")).await.expect(201);
    client.delete("/api/v1/namespaces/shop").await.expect(200);
    if has_finalizer {
        let reports_remaining_content = async {
            loop {
                let event = watch.next().await.unwrap();
                let text = event.to_string();
                if text.contains("configmaps. has 1 resource instances") {
                    return;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), reports_remaining_content).await.unwrap();
        let remove_finalizers = json!({"metadata": {"finalizers": null}});
        client.merge_patch("/api/v1/namespaces/shop/configmaps/a", &remove_finalizers).await.expect(200);
    }
    wait_for_deletion(&mut watch, "shop").await;
    client.get("/api/v1/namespaces/shop/services/a").await.expect(404);
}
