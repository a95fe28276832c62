//! Runs the same test with our controllers and with upstream's, to show that a fault does no more harm with ours.

use std::time::Duration;

use rstest::rstest;
use serde_json::json;
use service_api::keys::{ENDPOINTS_MANAGED_BY, ENDPOINTS_MANAGER};
use service_tests::servers::lab::service;

use super::{Namespace, server, until_published, watch_slices_and_endpoints};
use crate::differential::CONTROLLERS;
use crate::readers::Program;

const POD_IP: &str = "10.1.0.1";
const MANUAL_IP: &str = "198.51.100.7";

/// Creates Endpoints with the label that the backup of a Service has if that Service once had a selector.
async fn restore_endpoints(namespace: Namespace<'_>, name: &str) {
    let endpoints = json!({"metadata": {"name": name, "labels": {ENDPOINTS_MANAGED_BY: ENDPOINTS_MANAGER}},
        "subsets": [{"addresses": [{"ip": MANUAL_IP}], "ports": [{"port": 80}]}]});
    namespace.send("POST", "endpoints", &endpoints).await;
}

async fn add_service_without_selector(namespace: Namespace<'_>, name: &str) {
    namespace.send("POST", "services", &service(name, &json!({"ports": [{"port": 80}]}))).await;
}

#[rstest]
#[case::ours(Program::Ours)]
#[case::upstream(Program::Upstream)]
#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn pods_replace_a_mirror_that_fills_the_quota(#[case] program: Program) {
    let (server, dirs) = (server().await, [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let (namespace, watches) = (Namespace::of(&server), watch_slices_and_endpoints(&server).await);
    namespace.add_pod("web", "web", POD_IP).await;
    add_service_without_selector(namespace, "web").await;
    restore_endpoints(namespace, "web").await;
    let _controllers = program.start(&server, dirs[0].path(), &[CONTROLLERS]);
    until_published(&watches, "web", &[MANUAL_IP]).await;
    let resource = "count/endpointslices.discovery.k8s.io";
    let quota = json!({"metadata": {"name": "slices"}, "spec": {"hard": {resource: "1"}}});
    namespace.send("POST", "resourcequotas", &quota).await;
    let _quotas =
        Program::Upstream.start(&server, dirs[1].path(), &["--controllers=resourcequota-controller"]);
    let path = server.path("", "resourcequotas/slices");
    server.until("a full quota", &path, |quota| quota["status"]["used"][resource] == "1").await.unwrap();

    namespace.send("PATCH", "services/web", &json!({"spec": {"selector": {"app": "web"}}})).await;
    until_published(&watches, "web", &[POD_IP]).await;
}

#[rstest]
#[case::ours(Program::Ours)]
#[case::upstream(Program::Upstream)]
#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn endpoints_without_a_service_survive_a_restart_of_the_server(#[case] program: Program) {
    let (mut server, dir) = (server().await, tempfile::tempdir().unwrap());
    let _controllers = program.start(&server, dir.path(), &[CONTROLLERS]);
    let (namespace, watches) = (Namespace::of(&server), watch_slices_and_endpoints(&server).await);
    namespace.add_pod("web", "web", POD_IP).await;
    namespace.add_service("web", "web").await;
    until_published(&watches, "web", &[POD_IP]).await;
    restore_endpoints(namespace, "db").await;
    // This write makes the resource version of the controllers' watch too old for the restarted server, so they have to relist.
    namespace.add_pod("other", "other", POD_IP).await;

    server.real_server().unwrap().restart().await.unwrap();
    let (namespace, watches) = (Namespace::of(&server), watch_slices_and_endpoints(&server).await);
    // The marker is mirrored only after the relist. The pause then leaves time for a debounced deletion.
    add_service_without_selector(namespace, "marker").await;
    restore_endpoints(namespace, "marker").await;
    until_published(&watches, "marker", &[MANUAL_IP]).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    namespace.send("GET", "endpoints/db", &json!(null)).await;
    add_service_without_selector(namespace, "db").await;
    until_published(&watches, "db", &[MANUAL_IP]).await;
}
