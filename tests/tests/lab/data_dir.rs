//! Checks that the lab can still use a data directory in version 1 of the storage format. Never regenerate the fixture; add another fixture
//! for a new format.
//!
//! The fixture was written by `lab --data-dir` at the released commit 1cebba0, and the lab was stopped with SIGTERM. The CA's files, the
//! process ID in `lock` and the zeros at the end of the journal were then removed.

use std::{fs, path::Path};

use serde_json::json;
use service_tests::{
    eventually::eventually,
    servers::{external_controllers::OWN, lab::Lab},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

fn copy_of_format_1_fixture() -> tempfile::TempDir {
    let data = tempfile::tempdir().unwrap();
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/data-dir-format-1"), data.path());
    // Git stores no empty directories.
    fs::create_dir_all(data.path().join("objects/keyspaces/1/tables")).unwrap();
    data
}

#[tokio::test]
async fn format_1_keeps_its_services_allocations_and_pools() {
    let data = copy_of_format_1_fixture();
    let flags = ["--controllers=none", "--data-dir", data.path().to_str().unwrap()];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/16"], "30000-32767", &flags).await.unwrap();

    let (_, web) = lab.service("web").await.unwrap();
    assert_eq!(web["spec"]["clusterIP"], "10.96.16.7");
    assert_eq!(lab.service("deleted").await.unwrap().0, 404);
    let (_, port) = lab.client.get(&format!("{OWN}/nodeports/33001")).await.unwrap();
    assert_eq!(port["spec"]["parentRef"]["name"], "web");

    let on_port = |port: u16| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    assert_eq!(lab.create("taken", &on_port(33001)).await.unwrap().0, 422);
    let (_, reserved) = lab.create("reserved", &on_port(33002)).await.unwrap();
    assert_eq!(
        reserved["spec"]["clusterIP"], "10.96.16.5",
        "the stored pool should provide the address: {reserved}"
    );

    let lab = lab.restart().await.unwrap();
    assert_eq!(lab.service("web").await.unwrap().1, web);
    assert_eq!(lab.service("reserved").await.unwrap().1, reserved);
    assert_eq!(lab.violations().await.unwrap(), [] as [&str; 0]);
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn a_format_1_directory_gets_the_load_balancer_pool_crd_and_keeps_edits_to_it() {
    const CRD: &str =
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/loadbalancerpools.service-control-plane.io";
    let data = copy_of_format_1_fixture();
    let flags = ["--controllers=load-balancer-controller", "--data-dir", data.path().to_str().unwrap()];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/16"], "30000-32767", &flags).await.unwrap();
    assert_eq!(lab.service("web").await.unwrap().1["spec"]["clusterIP"], "10.96.16.7");
    let new_address = async |lab: &Lab, name: &str| {
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
        assert_eq!(lab.create(name, &spec).await.unwrap().0, 201);
        let address =
            async || lab.service(name).await.unwrap().1.pointer("/status/loadBalancer/ingress/0/ip").cloned();
        eventually("an address", address).await
    };

    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "LoadBalancerPool",
        "metadata": {"name": "own"}, "spec": {"addresses": ["192.0.2.1-192.0.2.2"]}});
    assert_eq!(lab.client.call("POST", &format!("{OWN}/loadbalancerpools"), &pool).await.unwrap().0, 201);
    let first = new_address(&lab, "first").await;
    let edit = json!({"spec": {"names": {"shortNames": ["mine"]}}});
    let edited = lab.client.call("PATCH", CRD, &edit).await.unwrap();
    assert_eq!(edited.0, 200, "{edited:?}");

    let lab = lab.restart().await.unwrap();
    assert_eq!(lab.client.get(CRD).await.unwrap(), edited);
    assert_eq!([first, new_address(&lab, "second").await], ["192.0.2.1", "192.0.2.2"]);
    lab.stop().await.unwrap();
}
