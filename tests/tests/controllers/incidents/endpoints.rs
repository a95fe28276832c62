//! Incidents in which a Service loses endpoints. Each function causes one incident, and checks that the log explains it.

use serde_json::json;
use service_tests::eventually::eventually;
use service_tests::servers::external_controllers::{PODS, SERVICES};

use super::cluster::{Cluster, NODE, readiness};

pub(super) async fn wrong_selector(cluster: &Cluster) {
    cluster.deploy("alder", &[(11, NODE), (12, NODE)]).await;
    cluster.patch(&format!("{SERVICES}/alder"), json!({"spec": {"selector": {"app": "adler"}}})).await;
    for object in ["alder", "10.244.0.12"] {
        cluster
            .assert_log_explains(
                object,
                &["selector app=alder -> app=adler", "alder-12 (not selected)", "0 of 0 ready"],
            )
            .await;
    }
}

pub(super) async fn deleted_service(cluster: &Cluster) {
    cluster.deploy("birch", &[(21, NODE)]).await;
    cluster.delete(SERVICES, "birch").await;
    let shown = cluster.assert_log_explains("birch", &["the Service was deleted"]).await;
    assert_eq!(shown.matches("the Service was deleted").count(), 1);
}

/// A Node stops reporting, so the node lifecycle controller marks the Node and then its pods as not ready. On another Node, the readiness
/// probe of a pod fails.
pub(super) async fn failed_node(cluster: &Cluster) {
    cluster.deploy("cedar", &[(31, "node-2"), (32, NODE), (33, NODE)]).await;
    cluster.patch("/api/v1/nodes/node-2/status", json!({"status": readiness("Unknown")})).await;
    // Wait until the controller has seen the new status of node-2. To detect that moment, create another Node with a pod, and wait until
    // the pod is published. The controller receives Node events in order, and publishes a pod only after it has seen the pod's Node.
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "node-4"}})).await;
    cluster.deploy("marker", &[(39, "node-4")]).await;

    cluster.set_status("cedar-31", readiness("False")).await;
    for object in ["cedar", "node-2", "10.244.0.31"] {
        cluster
            .assert_log_explains(object, &["cedar-31 (its Node is not ready) at 10.244.0.31 on node-2"])
            .await;
    }
    cluster.set_status("cedar-32", readiness("False")).await;
    cluster.assert_log_explains("cedar", &["cedar-32 (not ready)"]).await;
}

/// A webhook denies the slice writes of three Services. A warning is logged only for the first Service.
pub(super) async fn blocked_writes(cluster: &Cluster) {
    let apps = [("hazel", 41), ("holly", 42), ("larch", 43)];
    for (app, number) in apps {
        cluster.deploy(app, &[(number, NODE)]).await;
        cluster.denials.lock().insert(app.to_owned(), 0);
    }
    for (app, number) in apps {
        cluster.set_status(&format!("{app}-{number}"), readiness("False")).await;
        eventually("a denied retry", async || (cluster.denials.lock()[app] >= 2).then_some(())).await;
    }
    cluster.denials.lock().clear();
    for (app, _) in apps {
        cluster
            .assert_log_explains(
                app,
                &["0 of 1 ready", "delayed=", "tries=", "admission webhook", "test.example.com"],
            )
            .await;
    }
    cluster.set_status("holly-42", readiness("True")).await;
    let shown = cluster.assert_log_explains("holly", &["now ready"]).await;
    assert_eq!(
        shown.matches("delayed=").count(),
        1,
        "only the write that was denied should be logged as delayed"
    );
}

pub(super) async fn renamed_port(cluster: &Cluster) {
    cluster.deploy("maple", &[(51, NODE), (52, NODE)]).await;
    for (old, new) in [(51, 53), (52, 54)] {
        cluster.add_pod("maple", new, NODE, "web").await;
        cluster.until_logged(&[&format!("joined=\"maple-{new}")]).await;
        cluster.delete(PODS, &format!("maple-{old}")).await;
    }
    cluster.assert_log_explains("maple", &["WARN", "targetPort http/TCP", "web/TCP"]).await;
    cluster.assert_log_explains("maple", &["2 of 2 ready (2 without a targetPort)"]).await;

    // Add a Service port with a target port that no pod has. No slice changes, but the problem must still be logged.
    cluster.deploy("olive", &[(55, NODE), (56, NODE)]).await;
    let ports = json!([{"name": "a", "port": 80, "targetPort": "http"}]);
    cluster.patch(&format!("{SERVICES}/olive"), json!({"spec": {"ports": ports}})).await;
    cluster.until_logged(&["olive", "-> a:8080/TCP"]).await;
    let ports = json!([ports[0], {"name": "b", "port": 81, "targetPort": "admin"}]);
    cluster.patch(&format!("{SERVICES}/olive"), json!({"spec": {"ports": ports}})).await;
    let shown = cluster.assert_log_explains("olive", &["WARN", "targetPort admin/TCP", "affected=2"]).await;
    assert_eq!(shown.matches("lacks the targetPort").count(), 1);
}

/// The kubelet evicts one pod, another exits cleanly, and a third crashes.
pub(super) async fn stopped_pods(cluster: &Cluster) {
    cluster.deploy("poplar", &[(61, NODE), (62, NODE), (63, NODE)]).await;
    let unready = json!({"type": "Ready", "status": "False"});
    let disrupted = json!({"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"});
    for (pod, status, reason) in [
        (
            "poplar-61",
            json!({"phase": "Failed", "reason": "Evicted", "conditions": [disrupted, unready]}),
            "failed: Evicted",
        ),
        ("poplar-62", json!({"phase": "Succeeded", "conditions": [unready]}), "stopped by its kubelet"),
        ("poplar-63", json!({"phase": "Failed", "conditions": [unready]}), "failed"),
    ] {
        cluster.set_status(pod, status).await;
        cluster.assert_log_explains("poplar", &[&format!("{pod} ({reason})")]).await;
    }
}

/// `kubectl drain` evicts a pod. The log must be searchable by the pod's IP address, because a client's errors show only that address.
pub(super) async fn drained_node(cluster: &Cluster) {
    cluster.deploy("rowan", &[(71, "node-3"), (72, NODE)]).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "rowan-71"}});
    cluster.create(&format!("{PODS}/rowan-71/eviction"), eviction).await;
    for object in ["10.244.0.71", "node-3"] {
        cluster.assert_log_explains(object, &["rowan-71 (terminating: EvictionByEvictionAPI)"]).await;
    }
}
