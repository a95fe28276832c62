//! Checks that `manifests/rbac.yaml` allows every request that the controllers send, and nothing else.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use service_tests::servers::{
    account::Account,
    external_controllers::{ENDPOINTS, ExternalControllers, PODS, SERVICES, SLICES},
    lab::{SERVICE_CIDRS, service},
    permissions::{RequestAttributes, format_permission},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const WEB_SELECTOR: &str = "labelSelector=kubernetes.io%2Fservice-name%3Dweb";
const MIRRORED: &str = "endpointslice.kubernetes.io%2Fmanaged-by%3Dendpointslicemirroring-controller.k8s.io";
/// No request uses these permissions directly. An admission plugin of the API server requires them when the controllers write an object.
const CHECKED_BY_ADMISSION: [&str; 2] = ["update /endpoints/finalizers", "update /services/finalizers"];

/// Creates a Service and a pod, changes the pod's readiness, removes and restores the selector, and deletes the Service.
async fn exercise_controllers(cluster: &ExternalControllers) {
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    cluster.send("POST", SERVICES, &web).await.unwrap();
    let pod = json!({"metadata": {"name": "p", "labels": {"app": "web"}},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
    cluster.send("POST", PODS, &pod).await.unwrap();
    for ready in ["True", "False"] {
        let status = json!({"status": {"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}],
                "conditions": [{"type": "Ready", "status": ready}]}});
        cluster.send("PATCH", &format!("{PODS}/p/status"), &status).await.unwrap();
        cluster
            .until("the endpoint", &format!("{SLICES}?{WEB_SELECTOR}"), |list| {
                list["items"][0]["endpoints"][0]["conditions"]["ready"] == (ready == "True")
            })
            .await
            .unwrap();
        cluster
            .until("the address", &format!("{ENDPOINTS}/web"), |object| {
                let key = if ready == "True" { "addresses" } else { "notReadyAddresses" };
                object["subsets"][0][key][0]["ip"] == "10.0.0.1"
            })
            .await
            .unwrap();
    }
    // Without zones, hints cannot be assigned, which causes an Event.
    let hints = json!({"metadata": {"annotations": {"service.kubernetes.io/topology-mode": "Auto"}}});
    cluster.send("PATCH", &format!("{SERVICES}/web"), &hints).await.unwrap();
    cluster.until_requested("create", "events").await.unwrap();
    // Removing the selector causes a `get` request, because the mirroring controller then reads the Endpoints object.
    cluster.send("PATCH", &format!("{SERVICES}/web"), &json!({"spec": {"selector": null}})).await.unwrap();
    cluster.until_requested("get", "endpoints").await.unwrap();
    // Restoring the selector makes that controller delete its slice. Keep the Service until then, or the garbage collector deletes it.
    let has_mirror = |list: &Value| list["items"][0].is_object();
    cluster.until("the mirror", &format!("{SLICES}?{WEB_SELECTOR},{MIRRORED}"), has_mirror).await.unwrap();
    cluster
        .send("PATCH", &format!("{SERVICES}/web"), &json!({"spec": {"selector": {"app": "web"}}}))
        .await
        .unwrap();
    cluster.until_requested("delete", "endpointslices").await.unwrap();
    cluster.send("DELETE", &format!("{SERVICES}/web"), &Value::Null).await.unwrap();
    cluster.until_requested("delete", "endpoints").await.unwrap();
}

/// Creates and deletes a ServiceCIDR.
async fn create_and_delete_service_cidr(cluster: &ExternalControllers) {
    let cidr = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": "more"}, "spec": {"cidrs": ["10.97.0.0/24"]}});
    cluster.send("POST", SERVICE_CIDRS, &cidr).await.unwrap();
    let path = format!("{SERVICE_CIDRS}/more");
    cluster
        .until("the range", &path, |cidr| cidr["status"]["conditions"][0]["status"] == "True")
        .await
        .unwrap();
    cluster.send("DELETE", &path, &Value::Null).await.unwrap();
    cluster.until("the deletion of the range", &path, |cidr| cidr["code"] == 404).await.unwrap();
}

#[tokio::test]
async fn the_role_allows_exactly_the_requests_of_the_controllers() {
    // Create the Endpoints of a Service that no longer exists, so that the controller has to delete them. Normally the API server deletes
    // the Endpoints together with the Service.
    let leftover = json!({"metadata": {"name": "leftover", "labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}}});
    let objects = [("/api/v1/nodes", json!({"metadata": {"name": "n"}})), (ENDPOINTS, leftover)];
    let cluster = ExternalControllers::start(BINARY, Account::Controllers, &objects, &[]).await.unwrap();
    exercise_controllers(&cluster).await;
    create_and_delete_service_cidr(&cluster).await;
    cluster.until_requested("update", "leases").await.unwrap();
    for token in [None, Some("a token")] {
        cluster.get_from_controllers("/metrics", token).await.unwrap();
    }
    let requests = cluster.proxy.requests();
    cluster.stop().await.unwrap();

    let rules = Account::Controllers.rules().unwrap();
    let rejected: Vec<&RequestAttributes> = requests.iter().filter(|request| !rules.allow(request)).collect();
    assert!(rejected.is_empty(), "the role does not allow {rejected:#?}");
    let used: BTreeSet<String> = requests
        .iter()
        .map(|request| format_permission(request.verb, &request.group, &request.resource))
        .collect();
    let unused: Vec<String> = rules.all().into_iter().filter(|rule| !used.contains(rule)).collect();
    assert_eq!(unused, CHECKED_BY_ADMISSION, "permissions that no request used");
}
