//! Checks that `run --shadow` and `diff` write nothing, and instead report the writes that the controllers would make.

use serde_json::{Value, json};
use service_tests::servers::process::clean_command;
use service_tests::servers::{
    account::Account,
    api_server::ApiServer,
    external_controllers::{ExternalControllers, PODS, SERVICES, SLICES},
    lab::service,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CONTROLLERS: &str = "--controllers=endpointslice-controller";

/// Runs `diff` against a server, and returns its exit status and standard output.
async fn diff(server: &ApiServer, extra_flags: &[&str]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    let url = server.target.url();
    std::fs::write(&kubeconfig, server.kubeconfig_of(Account::Shadow, &url).await.unwrap()).unwrap();
    let mut command = clean_command(BINARY);
    // Pass the kubeconfig through `KUBECONFIG`, as for kubectl.
    command.args(["diff", CONTROLLERS, "--shadow-grace=1s"]).args(extra_flags).env("KUBECONFIG", &kubeconfig);
    let output = command.output().await.unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test]
async fn a_lasting_difference_is_reported_and_nothing_is_written() {
    let cluster = ExternalControllers::start(
        BINARY,
        Account::Shadow,
        &[],
        &[CONTROLLERS, "--shadow", "--shadow-grace=1s"],
    )
    .await
    .unwrap();
    let namespace = &cluster.server.namespace;
    let slices = format!("{namespace}/endpointslices");
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    cluster.send("POST", SERVICES, &web).await.unwrap();
    cluster.until_logged(&["would create", &slices, ".addressType"]).await.unwrap();
    let writes: Vec<_> = cluster
        .proxy
        .requests()
        .into_iter()
        .filter(|request| !["get", "list", "watch"].contains(&request.verb))
        .collect();
    assert!(writes.is_empty(), "{writes:?}");
    assert!(!cluster.output().contains("overloaded"), "{}", cluster.output());

    let (code, output) = diff(&cluster.server, &["-n", namespace, "-o", "json"]).await;
    assert_eq!(code, Some(1), "{output}");
    assert_eq!(serde_json::from_str::<Value>(&output).unwrap()["differences"][0]["method"], "POST");
    assert!(
        output.contains(&format!("would create /apis/discovery.k8s.io/v1/namespaces/{slices}")),
        "{output}"
    );
    let (code, output) = diff(&cluster.server, &["-n", "other"]).await;
    assert_eq!((code, output.as_str()), (Some(0), ""), "another namespace should have no differences");
    cluster.send("DELETE", &format!("{SERVICES}/web"), &Value::Null).await.unwrap();
    let (code, output) = diff(&cluster.server, &[]).await;
    assert_eq!((code, output.as_str()), (Some(0), ""));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn diff_runs_an_optional_controller() {
    let server = ApiServer::start(BINARY).await.unwrap();
    let web = service("web", &json!({"type": "LoadBalancer", "ports": [{"port": 80}]}));
    server.send("POST", SERVICES, &web).await.unwrap();
    let kubeconfig = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&kubeconfig, server.kubeconfig()).unwrap();
    let mut command = clean_command(BINARY);
    command.args(["diff", "--controllers=load-balancer-controller", "--shadow-grace=1s"]);
    let output = command.env("KUBECONFIG", kubeconfig.path()).output().await.unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("services/web/status"), "{output:?}");

    let others = "--controllers=service-allocation,ip-address-audit,node-port-audit,node-port-range,service-pool,endpoint-health";
    for (controllers, code, message) in
        [(others, 0, ": 0 differences"), ("--controllers=none", 2, "selects no controller")]
    {
        let mut command = clean_command(BINARY);
        command.args(["diff", controllers, "--shadow-grace=0s", "--namespace=other"]);
        let output = command.env("KUBECONFIG", kubeconfig.path()).output().await.unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
    }
    server.stop().await.unwrap();
}

/// The request that creates a slice names the Service only in its body. Shadow mode must therefore be able to read that body, even if the
/// API server supports protobuf.
#[tokio::test]
async fn each_missing_slice_is_reported_with_its_service() {
    let flags = [CONTROLLERS, "--shadow", "--shadow-grace=1s"];
    let cluster = ExternalControllers::start(BINARY, Account::Shadow, &[], &flags).await.unwrap();
    for name in ["frontend", "database"] {
        let object = service(name, &json!({"selector": {"app": name}, "ports": [{"port": 80}]}));
        cluster.send("POST", SERVICES, &object).await.unwrap();
        cluster.until_logged(&[name]).await.unwrap();
    }
    assert_eq!(cluster.output().matches("would create").count(), 2, "{}", cluster.output());
    assert!(!cluster.output().contains("protobuf"), "{}", cluster.output());
    cluster.stop().await.unwrap();
}

/// The role in `manifests/` does not allow the watch of Leases, which must not keep the controllers from writing.
#[tokio::test]
async fn a_withdrawn_pod_is_no_difference_and_only_writing_controllers_watch_leases() {
    const WITHDRAW: &str = "--withdraw-unreachable-nodes";
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    let objects = [("/api/v1/nodes", json!({"metadata": {"name": "n"}})), (SERVICES, web)];
    let flags = [CONTROLLERS, WITHDRAW, "--leader-elect=false"];
    let writer = ExternalControllers::start(BINARY, Account::Controllers, &objects, &flags).await.unwrap();
    for (name, ip) in [("a", "10.0.0.1"), ("b", "10.0.0.2")] {
        let pod = json!({"metadata": {"name": name, "labels": {"app": "web"}},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
        writer.send("POST", PODS, &pod).await.unwrap();
        let status =
            json!({"phase": "Running", "podIP": ip, "conditions": [{"type": "Ready", "status": "True"}]});
        writer.send("PATCH", &format!("{PODS}/{name}/status"), &json!({"status": status})).await.unwrap();
    }
    let path = format!("{SLICES}?labelSelector=kubernetes.io%2Fservice-name%3Dweb");
    writer.until("both endpoints", &path, |list| list["items"][0]["endpoints"][1].is_object()).await.unwrap();
    writer.until_requested("list", "leases").await.unwrap();
    let server = writer.kill().await.unwrap();

    let mut slice = server.send("GET", &path, &Value::Null).await.unwrap()["items"][0].take();
    slice["endpoints"][0]["conditions"] = json!({"ready": false, "serving": false, "terminating": false});
    let path = format!("{SLICES}/{}", slice["metadata"]["name"].as_str().unwrap());
    server.send("PATCH", &path, &json!({"endpoints": slice["endpoints"]})).await.unwrap();
    assert_eq!(diff(&server, &["-n", &server.namespace]).await.0, Some(1));
    assert_eq!(diff(&server, &["-n", &server.namespace, WITHDRAW]).await, (Some(0), String::new()));
    let flags = [CONTROLLERS, WITHDRAW, "--shadow"];
    let shadow = ExternalControllers::on(server, BINARY, Account::Shadow, &flags).await.unwrap();
    shadow.until_logged(&["possibly withdrawn"]).await.unwrap();
    assert!(shadow.proxy.requests().iter().all(|request| request.resource != "leases"));
    shadow.stop().await.unwrap();
}
