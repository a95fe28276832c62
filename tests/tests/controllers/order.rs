//! Tests that no stale state remains when events arrive in an unusual order, such as a slice before its Service. The tests use real
//! watches, and run on either kube-apiserver or the lab.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};
use service_tests::servers::process::clean_command;
use service_tests::{
    eventually::eventually,
    servers::{
        account::Account,
        external_controllers::{ENDPOINTS, ExternalControllers, OWN, PODS, SERVICES, SLICES},
        lab::{SERVICE_CIDRS, service},
    },
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const NODES: &str = "/api/v1/nodes";
const POD_IP: &str = "10.1.0.2";

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// Returns a slice as if restored from a backup. It has no owner, and lists the address of a pod that no longer exists.
pub(crate) fn restored_slice(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"kubernetes.io/service-name": name,
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 80}],
        "endpoints": [{"addresses": ["10.1.0.99"], "conditions": {"ready": true}}]})
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": name}},
        "spec": {"nodeName": name, "containers": [{"name": "c", "image": "x"}]}})
}

fn service_with_selector(name: &str) -> Value {
    service(name, &json!({"type": "NodePort", "selector": {"app": name}, "ports": [{"port": 80}]}))
}

/// Creates an object. If the object is a pod, also marks it as ready.
async fn create(cluster: &ExternalControllers, path: &str, object: &Value) {
    cluster.send("POST", path, object).await.unwrap();
    if path == PODS {
        let status = json!({"status": {"phase": "Running", "podIP": POD_IP, "podIPs": [{"ip": POD_IP}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        let name = object["metadata"]["name"].as_str().unwrap();
        cluster.send("PATCH", &format!("{PODS}/{name}/status"), &status).await.unwrap();
    }
}

pub(crate) fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Waits until the slices and the Endpoints of a Service both have exactly these addresses.
async fn until_published(cluster: &ExternalControllers, name: &str, wanted: &[&str]) {
    let in_endpoints = |object: &Value| {
        let addresses = elements(&object["subsets"]).flat_map(|subset| elements(&subset["addresses"]));
        addresses.filter_map(|address| address["ip"].as_str()).eq(wanted.iter().copied())
    };
    cluster.until("the Endpoints", &format!("{ENDPOINTS}/{name}"), in_endpoints).await.unwrap();
    let in_slices = |list: &Value| {
        let endpoints = elements(&list["items"]).flat_map(|slice| elements(&slice["endpoints"]));
        endpoints.filter_map(|endpoint| endpoint["addresses"][0].as_str()).eq(wanted.iter().copied())
    };
    let path = format!("{SLICES}?labelSelector=kubernetes.io/service-name%3D{name}");
    cluster.until("the slices", &path, in_slices).await.unwrap();
}

#[tokio::test]
async fn stale_addresses_are_removed_after_a_restore() {
    let cluster = ExternalControllers::start(BINARY, Account::Controllers, &[], &["--leader-elect=false"])
        .await
        .unwrap();
    create(&cluster, NODES, &named("web")).await;
    create(&cluster, PODS, &pod("web")).await;
    create(&cluster, SLICES, &restored_slice("web")).await;
    // The pause is part of the test case: it lets the controller reconcile the slice while there is no Service.
    tokio::time::sleep(Duration::from_secs(1)).await;
    create(&cluster, SERVICES, &service_with_selector("web")).await;
    until_published(&cluster, "web", &[POD_IP]).await;
    cluster.stop().await.unwrap();
}

/// Enables the default controllers, and the audit, range and pool controllers. The API server allocates addresses and node ports itself.
const ALL_CONTROLLERS: &str = "--controllers=*,ip-address-audit-controller,node-port-audit-controller,\
    node-port-range-controller,service-pool-controller";

#[tokio::test]
async fn after_a_shuffled_restore_a_fresh_process_has_nothing_to_write() {
    let flags = ["--leader-elect=false", ALL_CONTROLLERS];
    let mut cluster = ExternalControllers::start(BINARY, Account::Admin, &[], &flags).await.unwrap();
    let (ranges, pools) = (format!("{OWN}/nodeportranges"), format!("{OWN}/servicepools"));
    let names = ["a", "b", "c", "d", "e", "f"];
    let mut objects = Vec::new();
    for (n, name) in names.into_iter().enumerate() {
        let custom = |kind: &str, spec: Value| json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        let (address, port) = (format!("10.96.{}.0", 16 + n), 31000 + 10 * n);
        let mut service = service_with_selector(name);
        service["spec"]["clusterIP"] = json!(address);
        service["spec"]["ports"][0]["nodePort"] = json!(port);
        objects.extend([
            (NODES, named(name)),
            (PODS, pod(name)),
            (SLICES, restored_slice(name)),
            (SERVICES, service),
            (
                SERVICE_CIDRS,
                json!({"metadata": {"name": name}, "spec": {"cidrs": [format!("198.18.{n}.0/24")]}}),
            ),
            (ranges.as_str(), custom("NodePortRange", json!({"firstPort": port, "lastPort": port + 9}))),
            (pools.as_str(), custom("ServicePool", json!({"addresses": [format!("{address}/28")]}))),
        ]);
    }
    let mut rng = StdRng::seed_from_u64(1);
    objects.shuffle(&mut rng);
    for (step, (path, object)) in objects.iter().enumerate() {
        create(&cluster, path, object).await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..80))).await;
        if step == objects.len() / 3 {
            cluster = ExternalControllers::on(cluster.kill().await.unwrap(), BINARY, Account::Admin, &flags)
                .await
                .unwrap();
        }
    }
    for name in names {
        until_published(&cluster, name, &[POD_IP]).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, cluster.server.kubeconfig()).unwrap();
    eventually("an empty diff", async || {
        let mut diff = clean_command(BINARY);
        diff.args(["diff", ALL_CONTROLLERS, "--shadow-grace=1s", "--kubeconfig"]).arg(&kubeconfig);
        let output = diff.output().await.unwrap();
        println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        output.status.success().then_some(())
    })
    .await;
    cluster.stop().await.unwrap();
}
