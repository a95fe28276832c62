//! Tests the annotation `require-pool`. The webhook and the lab must apply the same rule.

use service_allocators::pools::REQUIRE_POOL;
use service_tests::servers::lab::Lab;

use super::*;

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_webhook_makes_a_service_wait_for_its_pool() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    cluster.wait_until_synced().await;
    requests_that_allocate_wait_for_the_pool(&cluster.server.client).await;
}

#[tokio::test]
async fn the_lab_makes_a_service_wait_for_its_pool() {
    let lab = Lab::start(&binary(), &CIDRS, PORTS).await.unwrap();
    requests_that_allocate_wait_for_the_pool(&lab.client).await;
}

#[tokio::test]
async fn the_allocation_controller_leaves_a_service_pending_until_the_annotation_holds() {
    let flags = ["--allocation=reconcile", "--controllers=service-allocation-controller"];
    let lab = Lab::start_with(&binary(), &CIDRS, PORTS, &flags).await.unwrap();
    let client = &lab.client;
    let get = async |path: &str| call_ok(client, "GET", path, &Value::Null).await;
    for (namespace, pool) in [("shop", "gold"), ("bank", "silver")] {
        create_namespace(client, namespace, "gold").await;
        annotate(client, namespace, json!(pool)).await;
        call_ok(client, "POST", &services_path(namespace), &service("web", &node_port(0))).await;
        let events = format!("/api/v1/namespaces/{namespace}/events");
        eventually("the Event", async || {
            get(&events).await.to_string().contains("\"PoolRequired\"").then_some(())
        })
        .await;
        assert!(
            get(&format!("{}/web", services_path(namespace))).await["spec"]["clusterIP"]
                .as_str()
                .is_none_or(str::is_empty)
        );
    }
    let wait_for_address = async |namespace| {
        let path = format!("{}/web", services_path(namespace));
        let is_in_pool = |service: Value| {
            service["spec"]["clusterIP"].as_str().is_some_and(|ip| ip.starts_with("10.96.16."))
        };
        eventually("an address of the pool", async || is_in_pool(get(&path).await).then_some(())).await;
    };
    create_gold_pool(client).await;
    wait_for_address("shop").await;
    annotate(client, "bank", Value::Null).await;
    wait_for_address("bank").await;
}

async fn annotate(client: &Client, namespace: &str, pool: Value) {
    let patch = json!({"metadata": {"annotations": {REQUIRE_POOL: pool}}});
    call_ok(client, "PATCH", &format!("/api/v1/namespaces/{namespace}"), &patch).await;
}

async fn create_gold_pool(client: &Client) {
    let spec =
        json!({"namespaceSelector": {"matchLabels": {"team": "gold"}}, "addresses": ["10.96.16.0/24"]});
    create_object(client, "ServicePool", "gold", spec).await;
}

fn assert_rejected(response: &HttpResponse, parts: &[&str]) {
    let message = response.json()["message"].as_str().unwrap_or_default().to_owned();
    assert!(response.code == 403 && message.contains(REQUIRE_POOL), "{}", response.json());
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
}

async fn requests_that_allocate_wait_for_the_pool(client: &Client) {
    let post = async |namespace: &str, name: &str, pool: Option<&str>, spec: Value| {
        let mut body = service(name, &with(json!({"ports": [{"port": 80}]}), &spec));
        body["metadata"]["annotations"] = json!(pool.map(|pool| json!({REQUIRE_POOL: pool})));
        send(client, "POST", &services_path(namespace), &body).await
    };
    create_namespace(client, "shop", "gold").await;
    assert_eq!(post("shop", "old", None, json!({})).await.code, 201);
    let old = format!("{}/old", services_path("shop"));

    for (pool, cause) in
        [("gold", "does not exist; create the pool"), ("", "but is \"\""), ("Gold Pool", "must be the name")]
    {
        annotate(client, "shop", json!(pool)).await;
        assert_rejected(&post("shop", "web", None, json!({})).await, &["Namespace's", cause]);
        assert_rejected(&post("default", "web", Some(pool), json!({})).await, &["Service's", cause]);
        for spec in [json!({"type": "NodePort"}), json!({"ipFamilyPolicy": "PreferDualStack"})] {
            for path in [&format!("{old}?dryRun=All"), &old] {
                assert_rejected(&send(client, "PATCH", path, &json!({"spec": spec})).await, &[cause]);
            }
        }
        let allocates_nothing = json!({"metadata": {"labels": {"round": pool.len().to_string()}}, "spec": {"ports": [{"port": 81 + pool.len()}]}});
        call_ok(client, "PATCH", &format!("{old}?dryRun=All"), &allocates_nothing).await;
        call_ok(client, "PATCH", &old, &allocates_nothing).await;
    }
    assert_eq!(post("shop", "headless", Some(""), json!({"clusterIP": "None"})).await.code, 201);
    remove(client, &old).await;
    let system = post("kube-system", "add-on", Some("gold"), json!({})).await;
    assert!(system.code == 201 && system.warnings().concat().contains(REQUIRE_POOL), "{system:?}");

    annotate(client, "shop", json!("gold")).await;
    create_gold_pool(client).await;
    let web = eventually("the pool", async || {
        Some(post("shop", "web", Some("gold"), json!({})).await).filter(|web| web.code != 403)
    })
    .await;
    assert!(address_of(&web.json()["spec"]).starts_with("10.96.16."), "{}", web.json());
    assert_rejected(
        &post("shop", "both", Some("silver"), json!({})).await,
        &["ServicePool silver", "Flux and Helm"],
    );
    assert_rejected(
        &post("default", "web", Some("gold"), json!({})).await,
        &["does not select this Service"],
    );
}
