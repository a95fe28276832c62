//! Runs several replicas of the controllers as separate processes, to test which replica may write after the leader was paused.

use std::path::Path;

use serde_json::{Value, json};
use service_tests::eventually::eventually;
use service_tests::servers::{
    api_server::ApiServer, invariants::text, lab::service, launch::start_controllers, process::Process,
};
use tokio::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const SLICES: &str = "endpointslices?labelSelector=kubernetes.io%2Fservice-name%3Dweb";
const POD_COUNT: usize = 60;

/// The node that the pods are on.
const NODE: &str = "scm-test-replicas";

async fn replica(server: &ApiServer, dir: &Path, name: &str, extra_flags: &[&str]) -> Process {
    let mut command = Command::new(BINARY);
    command.args(["run", "--leader-elect-lease-duration=9s", "--leader-elect-renew-deadline=7s"]);
    command.args(["--leader-elect-retry-period=500ms", "--max-endpoints-per-slice=1"]);
    command.args(["--controllers=endpointslice-controller"]);
    command.arg(format!("--leader-elect-resource-namespace={}", server.namespace));
    command.args(extra_flags).arg("--kubeconfig").arg(dir.join("kubeconfig"));
    start_controllers(command, &dir.join(name)).await.unwrap()
}

async fn holder(server: &ApiServer) -> String {
    let (code, lease) = server
        .client
        .get(&server.path("coordination.k8s.io/v1", "leases/service-controller-manager"))
        .await
        .unwrap();
    if code == 200 { text(&lease["spec"], "holderIdentity") } else { String::new() }
}

async fn create_ready_pods(server: &ApiServer) {
    let pods = server.path("", "pods");
    for number in 0..POD_COUNT {
        let name = format!("p{number}");
        let pod = json!({"metadata": {"name": name, "labels": {"app": "web"}},
            "spec": {"nodeName": NODE, "containers": [{"name": "c", "image": "i"}]}});
        assert_eq!(server.client.call("POST", &pods, &pod).await.unwrap().0, 201);
        let ip = format!("10.0.0.{}", number + 1);
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        let (code, _) = server.client.call("PATCH", &format!("{pods}/{name}/status"), &status).await.unwrap();
        assert_eq!(code, 200);
    }
}

/// Waits until there are at least `at_least` slices, and returns their names and resource versions.
async fn wait_for_slices(server: &ApiServer, at_least: usize) -> Vec<(String, String)> {
    eventually("the slices", async || {
        let (_, list) = server.client.get(&server.path("discovery.k8s.io/v1", SLICES)).await.unwrap();
        let items = list["items"].as_array().cloned().unwrap_or_default();
        let meta = |slice: &Value, key: &str| text(&slice["metadata"], key);
        let versions = items.iter().map(|slice| (meta(slice, "name"), meta(slice, "resourceVersion")));
        (items.len() >= at_least).then(|| versions.collect())
    })
    .await
}

#[tokio::test]
async fn a_paused_leader_does_not_write_after_it_resumes() {
    let server = ApiServer::start(BINARY).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("kubeconfig"), server.kubeconfig()).unwrap();
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": NODE}})).await.unwrap();
    create_ready_pods(&server).await;
    // The low rate limit ensures that this leader still has pending writes when it is paused.
    let stale = replica(&server, dir.path(), "stale", &["--kube-api-qps=20", "--kube-api-burst=20"]).await;
    let first =
        eventually("a leader", async || Some(holder(&server).await).filter(|name| !name.is_empty())).await;
    let next = replica(&server, dir.path(), "next", &[]).await;
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    assert_eq!(server.client.call("POST", &server.path("", "services"), &web).await.unwrap().0, 201);
    assert!(
        wait_for_slices(&server, 1).await.len() < POD_COUNT,
        "the first leader wrote every slice before it could be paused"
    );
    stale.signal("STOP").await.unwrap();
    eventually("the next leader", async || (holder(&server).await != first).then_some(())).await;
    let created = wait_for_slices(&server, POD_COUNT).await;
    assert_eq!(created.len(), POD_COUNT, "the next leader should create exactly the missing slices");
    stale.signal("CONT").await.unwrap();
    let (status, output) = stale.ended().await.unwrap();
    assert!(!status.success());
    assert_eq!(wait_for_slices(&server, POD_COUNT).await, created, "{output}");
    assert!(output.contains("this process did not run"), "{output}");
    assert!(output.contains("pending writes are left to the next leader"), "{output}");
    let standby_log = next.output();
    assert!(standby_log.contains("another replica leads") && standby_log.contains(&first), "{standby_log}");
    next.terminate().await.unwrap();
    server.stop().await.unwrap();
}
