//! Tests `simulate` on manifests, and on a cluster whose controllers have converged. On such a cluster, it must predict no writes until
//! something changes.

use std::process::Stdio;

use serde_json::{Value, json};
use service_tests::servers::process::clean_command;
use service_tests::servers::{
    account::Account,
    external_controllers::{ENDPOINTS, ExternalControllers, PODS, SERVICES, SLICES},
};
use tokio::io::AsyncWriteExt as _;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

const MANIFESTS: &str = "\
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports:
  - {port: 80, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 4
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: c, image: i}]}
";

/// Runs `simulate` with `objects` on standard input. Returns standard output on success, and standard error on failure.
async fn simulate(objects: &str, arguments: &[&str]) -> Result<String, String> {
    let mut child = clean_command(BINARY)
        .arg("simulate")
        .args(arguments)
        .env_remove("KUBECONFIG")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The write can fail, because the command may exit without reading its input.
    let _ = child.stdin.take().unwrap().write_all(objects.as_bytes()).await;
    let output = child.wait_with_output().await.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[tokio::test]
async fn manifests_and_a_drained_node_are_simulated() {
    let arguments = [
        "-f",
        "-",
        "--set",
        "node.node-1=drained",
        "--set",
        "service.default/shop.trafficDistribution=PreferSameZone",
    ];
    let text = simulate(MANIFESTS, &arguments).await.unwrap();
    for words in [
        "Create EndpointSlice default/shop-sim",
        "create with 4 endpoints",
        "note: the input has no Nodes; simulating 3 in 3 zones",
        "note: simulating 4 ready pods for shop",
        "node node-1 drained: its pods terminate: 2 writes (1 EndpointSlice, 1 Endpoints)",
        "ready: true -> false; terminating: false -> true",
        "Service default/shop: spec.trafficDistribution = \"PreferSameZone\": 1 write (1 EndpointSlice)",
        "hints change",
    ] {
        assert!(text.contains(words), "{words:?} is not in\n{text}");
    }
    let report: Value = serde_json::from_str(
        &simulate(MANIFESTS, &[&arguments[..], &["-o", "json"]].concat()).await.unwrap(),
    )
    .unwrap();
    assert_eq!((report["kind"].as_str(), report["steps"].as_array().unwrap().len()), (Some("Simulation"), 4));
    let totals = &report["steps"][0]["totals"];
    assert_eq!((&totals["byKind"]["EndpointSlice"], &totals["eventsToNodes"]), (&json!(1), &json!(3)));
}

#[tokio::test]
async fn simulate_reports_invalid_input() {
    for (objects, arguments, words) in [
        ("", &[][..], "use -f FILE"),
        ("kind: Secret\napiVersion: v1\nmetadata: {name: a}\n", &["-f", "-"], "the input has no Services"),
        ("kind: Service\napiVersion: v1\nmetadata: {name: a}\nspec: 7\n", &["-f", "-"], "Service \"a\": "),
        (MANIFESTS, &["-f", "-", "--set", "pod.a=b"], "is not a known key"),
    ] {
        let stderr = simulate(objects, arguments).await.unwrap_err();
        assert!(stderr.contains(words), "{words:?} is not in {stderr}");
    }
}

#[tokio::test]
async fn simulate_predicts_no_writes_for_a_converged_cluster() {
    let node = json!({"metadata": {"name": "n1"}});
    let pod = json!({"metadata": {"name": "p", "labels": {"app": "shop"}}, "spec": {"nodeName": "n1", "containers": [
        {"name": "c", "image": "i"}]}});
    let objects = [("/api/v1/nodes", node), (PODS, pod)];
    let cluster =
        ExternalControllers::start(BINARY, Account::Controllers, &objects, &["--leader-elect=false"])
            .await
            .unwrap();
    let status = json!({"status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}], "conditions": [
        {"type": "Ready", "status": "True"}]}});
    cluster.send("PATCH", &format!("{PODS}/p/status"), &status).await.unwrap();
    let shop =
        json!({"metadata": {"name": "shop"}, "spec": {"ports": [{"port": 80}], "selector": {"app": "shop"}}});
    cluster.send("POST", SERVICES, &shop).await.unwrap();
    let has_ready_endpoint = |list: &Value| {
        let slices = list["items"].as_array().into_iter().flatten();
        slices
            .filter_map(|slice| slice["endpoints"].as_array())
            .flatten()
            .any(|e| e["conditions"]["ready"] == true && e["nodeName"] == "n1")
    };
    cluster.until("an endpoint", SLICES, has_ready_endpoint).await.unwrap();
    let is_published = |object: &Value| object["subsets"][0]["addresses"].is_array();
    cluster.until("Endpoints", &format!("{ENDPOINTS}/shop"), is_published).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    std::fs::write(&file, cluster.server.kubeconfig()).unwrap();
    let namespace = &cluster.server.namespace;
    let shop = format!("{namespace}/shop");
    let arguments = ["--from-server", "--kubeconfig", file.to_str().unwrap(), "-o", "json", "-n", namespace];
    let before = cluster.send("GET", SLICES, &Value::Null).await.unwrap();
    let no_pods = format!("service.{shop}.selector.app=other");
    let external = format!("service.{shop}=external-name:shop.example");
    let edits = ["--set", &no_pods, "--set", &external];
    let report = simulate("", &[&arguments[..], &edits].concat()).await.unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    let shop_writes_in_step = |step: usize| -> Vec<(String, String)> {
        let writes = report["steps"][step]["writes"].as_array().unwrap().iter();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        writes
            .filter(|w| w["service"] == shop.as_str())
            .map(|w| (text(&w["verb"]), text(&w["kind"])))
            .collect()
    };
    assert_eq!(shop_writes_in_step(0), [], "{report:#}");
    let updated = |kind: &str| ("Update".to_owned(), kind.to_owned());
    assert_eq!(shop_writes_in_step(1), [updated("EndpointSlice"), updated("Endpoints")], "{report:#}");
    assert_eq!(shop_writes_in_step(2), [], "{report:#}");
    // The simulation wrote nothing. Only the items are compared, because the list's resource version changes with any write to etcd.
    assert_eq!(cluster.send("GET", SLICES, &Value::Null).await.unwrap()["items"], before["items"]);
    cluster.stop().await.unwrap();
}
