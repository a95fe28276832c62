//! Objects that kube-apiserver stores although k8s-openapi's types reject them. Every component must treat them like any other object.

use service_tests::servers::lab::SERVICE_CIDRS;

use super::*;

const NAMESPACE: &str = "odd";

/// Returns the unusual Services. Each entry has the name of a Service, and the subresource and merge patch that make it unusual.
fn unusual_services() -> Vec<(&'static str, &'static str, Value)> {
    let deep = (0..200).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let entry = json!({"manager": "deep", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": deep});
    vec![
        ("no-timestamp", "/status", condition_at(None)),
        ("latest-timestamp", "/status", condition_at(Some("9999-12-31T23:59:59Z"))),
        ("deep", "", json!({"metadata": {"managedFields": [entry]}})),
    ]
}

fn condition_at(time: Option<&str>) -> Value {
    let condition = json!({"type": "Example", "status": "True", "reason": "Example", "message": "", "lastTransitionTime": time});
    json!({"status": {"conditions": [condition]}})
}

/// Returns the status code and the body as text, because serde_json cannot parse the deeply nested Service.
async fn call(cluster: &Cluster, method: &str, path: &str, body: &Value) -> (u16, String) {
    let response = send(&cluster.server.client, method, path, body).await;
    (response.code, String::from_utf8_lossy(&response.body).into_owned())
}

async fn patch(cluster: &Cluster, name: &str, subresource: &str, body: &Value) -> (u16, String) {
    call(cluster, "PATCH", &format!("{}/{name}{subresource}", services_path(NAMESPACE)), body).await
}

/// Waits until a Service has a load balancer address, and returns it.
async fn ingress_of(cluster: &Cluster, name: &str) -> String {
    let path = format!("{}/{name}", services_path(NAMESPACE));
    eventually(&format!("the address of {name}"), async || {
        let (_, text) = call(cluster, "GET", &path, &Value::Null).await;
        let (_, rest) = text.split_once(r#""ingress":[{"ip":""#)?;
        rest.split('"').next().map(str::to_owned)
    })
    .await
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn every_component_decodes_unusual_objects_that_kube_apiserver_stores() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    create_namespace(&cluster.server.client, NAMESPACE, NAMESPACE).await;
    for (name, subresource, unusual_patch) in unusual_services() {
        cluster.create(NAMESPACE, name, &json!({})).await;
        let (code, text) = patch(&cluster, name, subresource, &unusual_patch).await;
        assert_eq!(code, 200, "{text}");
    }
    pool_rules_apply_and_ports_are_recorded(&cluster).await;
    load_balancer_addresses_keep_one_owner(&cluster).await;
    commands_read_the_cluster(&cluster).await;
}

async fn pool_rules_apply_and_ports_are_recorded(cluster: &Cluster) {
    let reservation =
        json!({"nodePort": 30409, "namespace": NAMESPACE, "name": "later", "until": "9999-12-31T23:59:59Z"});
    let pool = json!({"namespaceSelector": {"matchLabels": {"team": NAMESPACE}}, "fallback": "Forbidden",
        "nodePorts": [span(30400, 30409)], "reservations": [reservation]});
    create_object(&cluster.server.client, "ServicePool", NAMESPACE, pool).await;
    let ledger = cluster.start_ledger(&[]).await;
    cluster.wait_until_synced().await;
    cluster
        .assert_rejects("default", "thief", &node_port(30409), "reserved for a Service in another namespace")
        .await;
    for ((name, ..), port) in unusual_services().into_iter().zip(30400..) {
        let (code, text) = patch(cluster, name, "", &json!({"spec": node_port(30420)})).await;
        assert!(code == 403 && text.contains("ServicePool odd"), "{name}: {text}");
        let (code, text) = patch(cluster, name, "", &json!({"spec": node_port(port)})).await;
        assert_eq!(code, 200, "{name}: {text}");
        let is_recorded = |record: &Value| record["spec"]["parentRef"]["name"] == name;
        cluster.server.until("the NodePort", &format!("{OWN}/nodeports/{port}"), is_recorded).await.unwrap();
    }
    let is_counted = |pool: &Value| {
        let used = |band: &str| pool["status"]["nodePorts"][band]["used"].as_u64().unwrap_or_default();
        used("lower") + used("upper") == 3
    };
    cluster.server.until("the pool's usage", &format!("{OWN}/servicepools/odd"), is_counted).await.unwrap();
    let log = ledger.output();
    assert!(!log.contains("skipping an object") && !log.contains("unexpected response"), "{log}");
}

async fn load_balancer_addresses_keep_one_owner(cluster: &Cluster) {
    let flags = ["run", "--controllers=load-balancer-controller", "--leader-elect=false"];
    let controller = cluster.start_load_balancer(&["192.0.2.1-192.0.2.4"]).await;
    let mut addresses = Vec::new();
    for (name, ..) in unusual_services() {
        let (code, text) = patch(cluster, name, "", &json!({"spec": {"type": "LoadBalancer"}})).await;
        assert_eq!(code, 200, "{name}: {text}");
        addresses.push(ingress_of(cluster, name).await);
    }

    controller.kill().await.unwrap();
    let controller = cluster.spawn(Account::LoadBalancer, &flags).await;
    cluster.create(NAMESPACE, "new", &json!({"type": "LoadBalancer"})).await;
    addresses.push(ingress_of(cluster, "new").await);
    addresses.sort();
    assert_eq!(addresses, ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"]);
    assert!(!controller.output().contains("skipping an object"), "{}", controller.output());
    let (_, text) =
        call(cluster, "GET", &format!("{}/no-timestamp", services_path(NAMESPACE)), &Value::Null).await;
    assert!(text.contains(r#""lastTransitionTime":null"#), "another client's condition is kept: {text}");
}

async fn commands_read_the_cluster(cluster: &Cluster) {
    // kube-apiserver stores this time, but rejects every later merge patch of the object. So the test only reads it.
    cluster.create(NAMESPACE, "year-10000", &json!({})).await;
    let condition = condition_at(Some("9999-12-31T23:59:59-12:00"));
    assert_eq!(patch(cluster, "year-10000", "/status", &condition).await.0, 200);
    let status = format!("{SERVICE_CIDRS}/kubernetes/status");
    assert_eq!(call(cluster, "PATCH", &status, &condition_at(None)).await.0, 200);
    let kubeconfig = cluster.dir.path().join("admin");
    std::fs::write(&kubeconfig, cluster.server.kubeconfig()).unwrap();
    let runs = [
        ("ranges", "kubernetes"),
        ("explain servicecidr/kubernetes", "Ready for allocation"),
        ("explain service/no-timestamp -n odd", "30400"),
        ("explain service/latest-timestamp -n odd", "30401"),
        ("explain service/year-10000 -n odd", "ClusterIP"),
        ("explain service/deep -n odd", "30402"),
        ("check -n odd", "no-timestamp"),
    ];
    for (arguments, expected) in runs {
        let mut command = Command::new(binary());
        command.args(arguments.split(' ')).arg("--kubeconfig").arg(&kubeconfig);
        let output = command.output().await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains(expected) && !errors.contains("error:"), "{arguments}: {output:?}");
    }
}
