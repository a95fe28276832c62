//! Tests the admission of pods and Services. The messages are those of kube-apiserver.

use rstest::rstest;
use serde_json::{Value, json};

use crate::support::{Client, client, pod};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const PODS: &str = "/api/v1/namespaces/default/pods";
const OWN: &str = "/apis/service-control-plane.io/v1alpha1";

fn service(name: &str, kind: &str, ports: u16) -> Value {
    let ports: Vec<Value> =
        (1..=ports).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    json!({"metadata": {"name": name}, "spec": {"type": kind, "ports": ports}})
}

async fn limit(client: &Client, hard: Value) {
    client.post(QUOTAS, &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await.expect(201);
}

#[tokio::test]
async fn a_pod_needs_its_service_account() {
    let client = client();
    client.post(PODS, &pod("plain", "")).await.expect(201);
    let mut pod = pod("", "");
    (pod["metadata"], pod["spec"]["serviceAccountName"]) = (json!({"generateName": "web-"}), json!("web"));
    assert_eq!(
        client.post(PODS, &pod).await.expect(403)["message"],
        r#"pods "web-" is forbidden: error looking up service account default/web: serviceaccount "web" not found"#
    );
    client
        .post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "web"}}))
        .await
        .expect(201);
    client.post(PODS, &pod).await.expect(201);
}

#[rstest]
#[case(json!({"services": "1"}), "ClusterIP", "requested: services=1, used: services=1, limited: services=1")]
#[case(json!({"count/services": 1}), "ClusterIP", "requested: count/services=1, used: count/services=1, limited: count/services=1")]
#[case(json!({"services": "1k", "services.nodeports": "1"}), "NodePort",
    "requested: services.nodeports=2, used: services.nodeports=0, limited: services.nodeports=1")]
#[case(json!({"services.loadbalancers": "0", "services.nodeports": "0"}), "LoadBalancer",
    "requested: services.loadbalancers=1,services.nodeports=2, used: services.loadbalancers=0,services.nodeports=0, \
     limited: services.loadbalancers=0,services.nodeports=0")]
#[tokio::test]
async fn a_service_beyond_a_quota_is_rejected(
    #[case] hard: Value,
    #[case] kind: &str,
    #[case] amounts: &str,
) {
    let client = client();
    limit(&client, hard).await;
    let before = client.revision();
    for query in ["", "?dryRun=All"] {
        let status = client.post(&format!("{SERVICES}{query}"), &service("a", kind, 2)).await.expect(403);
        assert_eq!(status["message"], format!(r#"services "a" is forbidden: exceeded quota: q, {amounts}"#));
    }
    assert_eq!(client.revision(), before);
}

#[tokio::test]
async fn a_service_that_exceeds_a_quota_can_change_but_not_grow() {
    let (client, path) = (client(), format!("{SERVICES}/a"));
    client.post(SERVICES, &service("a", "NodePort", 3)).await.expect(201);
    limit(&client, json!({"services": "0", "services.nodeports": "1"})).await;
    client.put(&path, &service("a", "LoadBalancer", 3)).await.expect(200);
    client.put(&path, &service("a", "NodePort", 2)).await.expect(200);
    client.put(&path, &service("a", "NodePort", 3)).await.expect(403);
    client.put(&path, &service("a", "ClusterIP", 3)).await.expect(200);
    client.put(&path, &service("a", "NodePort", 1)).await.expect(200);
}

#[rstest]
#[case::nothing_else("", Value::Null, false)]
#[case::a_pool("servicepools", json!({"serviceSelector": {}, "nodePorts": [{"firstPort": 31000, "lastPort": 31099}]}), true)]
#[case::a_pool_of_others("servicepools",
    json!({"serviceSelector": {"matchLabels": {"a": "b"}}, "nodePorts": [{"firstPort": 31000, "lastPort": 31099}]}), false)]
#[case::a_range("nodeportranges", json!({"firstPort": 33000, "lastPort": 33099}), true)]
#[tokio::test]
async fn a_renamed_port_keeps_its_node_port_only_if_the_webhook_would_choose(
    #[case] resource: &str,
    #[case] spec: Value,
    #[case] is_kept: bool,
) {
    let client = client();
    if !resource.is_empty() {
        client
            .post(&format!("{OWN}/{resource}"), &json!({"metadata": {"name": "a"}, "spec": spec}))
            .await
            .expect(201);
    }
    let mut service = service("a", "NodePort", 1);
    let before = client.post(SERVICES, &service).await.expect(201);
    service["spec"]["ports"][0]["name"] = json!("renamed");
    let after = client.put(&format!("{SERVICES}/a"), &service).await.expect(200);
    assert_eq!(before["spec"]["ports"][0]["nodePort"] == after["spec"]["ports"][0]["nodePort"], is_kept);
}
