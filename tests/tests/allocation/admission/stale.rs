//! Tests a webhook whose watch is failing while the API server otherwise works.

use super::*;

const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const POOL_CRD: &str =
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/servicepools.service-control-plane.io";

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_webhook_is_down_while_its_cache_of_node_ports_is_stale() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let client = &cluster.server.client;
    cluster.wait_until_synced().await;
    remove(client, &format!("{BINDINGS}/service-webhook")).await;
    let crd = POOL_CRD.replace("servicepools", "nodeports");
    call_ok(client, "PATCH", &crd, &json!({"spec": {"names": {"shortNames": ["renamed"]}}})).await;
    let logged = |text: &str| cluster.replicas.lock()[0].output().contains(text).then_some(());
    eventually("the failure of the watch", async || logged("missing RBAC permission")).await;

    cluster.assert_rejects("default", "web", &node_port(31003), "failed calling webhook").await;
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_failure_policy_decides_while_the_cache_of_pools_is_stale() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let client = &cluster.server.client;
    cluster.create_team_pool("gold", json!({"nodePorts": [span(31000, 31007)], "exclusive": true})).await;
    cluster.wait_until_synced().await;
    cluster.assert_rejects("default", "web", &node_port(31003), "exclusive").await;

    let mut binding = call_ok(client, "GET", &format!("{BINDINGS}/service-webhook"), &Value::Null).await;
    remove(client, &format!("{BINDINGS}/service-webhook")).await;
    // An open watch continues after its permission is revoked, so change the CRD, which closes the watch.
    call_ok(client, "PATCH", POOL_CRD, &json!({"spec": {"names": {"shortNames": ["renamed"]}}})).await;
    let logged = |text: &str| cluster.replicas.lock()[0].output().contains(text).then_some(());
    eventually("the failure of the watch", async || logged("missing RBAC permission")).await;
    remove(client, &format!("{OWN}/servicepools/gold")).await;
    cluster.create_team_pool("late", json!({"nodePorts": [span(31010, 31017)], "exclusive": true})).await;

    // The cache would admit the first request and reject the second, and both would be wrong.
    cluster.assert_rejects("default", "web", &node_port(31013), "its cache of servicepools is stale").await;
    cluster.assert_rejects("default", "web", &node_port(31003), "failed calling webhook").await;
    cluster.configure(&json!({"failurePolicy": "Ignore"})).await;
    eventually("the failure policy", async || {
        (cluster.post("default", "web", &node_port(31003)).await.code == 201).then_some(())
    })
    .await;
    assert!(logged("its cache of servicepools is stale").is_some());
    let chosen = cluster.post("kube-system", "system", &node_port(0)).await;
    assert_eq!(chosen.code, 201, "{}", chosen.json());
    assert!(chosen.headers["warning"].to_str().unwrap().contains("cache of servicepools is stale"));

    binding["metadata"] = json!({"name": "service-webhook"});
    call_ok(client, "POST", BINDINGS, &binding).await;
    cluster.wait_until_synced().await;
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_pool_is_forgotten_if_its_crd_was_deleted_while_the_watch_was_failing() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let client = &cluster.server.client;
    cluster.create_team_pool("gold", json!({"nodePorts": [span(31000, 31007)], "exclusive": true})).await;
    cluster.wait_until_synced().await;

    let mut binding = call_ok(client, "GET", &format!("{BINDINGS}/service-webhook"), &Value::Null).await;
    remove(client, &format!("{BINDINGS}/service-webhook")).await;
    call_ok(client, "PATCH", POOL_CRD, &json!({"spec": {"names": {"shortNames": ["renamed"]}}})).await;
    let logged = |text: &str| cluster.replicas.lock()[0].output().contains(text).then_some(());
    eventually("the failure of the watch", async || logged("missing RBAC permission")).await;
    remove(client, POOL_CRD).await;
    eventually("the deletion of the CRD", async || {
        (send(client, "GET", &format!("{OWN}/servicepools"), &Value::Null).await.code == 404).then_some(())
    })
    .await;

    binding["metadata"] = json!({"name": "service-webhook"});
    call_ok(client, "POST", BINDINGS, &binding).await;
    eventually("the pool's port", async || {
        (cluster.post("default", "web", &node_port(31003)).await.code == 201).then_some(())
    })
    .await;
}
