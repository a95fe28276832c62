//! Tests `diff` alongside several versions of kube-controller-manager, and on a large cluster without any controller.

use std::path::{Path, PathBuf};

use futures::{StreamExt as _, stream};
use rstest::rstest;
use serde_json::json;
use service_tests::require;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};
use service_tests::servers::lab::service;
use service_tests::servers::process::Process;
use tokio::process::Command;

use super::{BINARY, Namespace, server, until_published, watch_slices_and_endpoints};

const CONTROLLERS: &str = "--controllers=endpointslice,endpoint,endpointslicemirroring";
const POD_IPS: [&str; 3] = ["10.1.0.1", "10.1.0.2", "10.1.0.3"];

/// Runs `diff` with the RBAC permissions of `run --shadow`. Returns its exit status, standard output and standard error.
async fn diff(server: &ApiServer, dir: &Path) -> (Option<i32>, String, String) {
    let kubeconfig = dir.join("shadow");
    std::fs::write(&kubeconfig, server.kubeconfig_of(Account::Shadow, &server.target.url()).await.unwrap())
        .unwrap();
    let mut command = Command::new(BINARY);
    let output = command
        .args(["diff", CONTROLLERS, "--shadow-grace=1s", "--kubeconfig"])
        .arg(kubeconfig)
        .output()
        .await
        .unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[rstest]
#[case::v1_30("KUBE_BIN_1_30")]
#[case::v1_32("KUBE_BIN_1_32")]
#[case::v1_34(ASSETS)]
#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager in three versions"]
async fn diff_reports_only_what_upstream_has_not_published(#[case] binaries: &str) {
    let binaries = PathBuf::from(require::variable(binaries));
    let server = ApiServer::real(binaries.clone(), &ranges()).await.unwrap();
    // Create the account early, because RBAC needs a moment before new roles take effect.
    server.kubeconfig_of(Account::Shadow, "").await.unwrap();
    let node = json!({"metadata": {"name": "node", "labels": {"topology.kubernetes.io/zone": "a"}}});
    server.send("POST", "/api/v1/nodes", &node).await.unwrap();
    let (namespace, watches) = (Namespace::of(&server), watch_slices_and_endpoints(&server).await);
    for (number, address) in POD_IPS.iter().enumerate() {
        namespace.add_pod(&format!("web-{number}"), "web", address).await;
    }
    let ports = json!([{"name": "z", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "a", "port": 53}]);
    let selector = json!({"app": "web"});
    let services = [
        ("several-ports", json!({"selector": selector, "ports": ports})),
        ("headless", json!({"selector": selector, "clusterIP": "None"})),
        ("prefer-close", json!({"selector": selector, "ports": ports, "trafficDistribution": "PreferClose"})),
        ("manual", json!({"ports": ports})),
    ];
    for (name, spec) in &services {
        namespace.send("POST", "services", &service(name, spec)).await;
    }
    let subsets = json!([{"addresses": POD_IPS.map(|ip| json!({"ip": ip})), "ports": ports}]);
    namespace.send("POST", "endpoints", &json!({"metadata": {"name": "manual"}, "subsets": subsets})).await;

    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("admin"), server.kubeconfig()).unwrap();
    let mut command = Command::new(binaries.join("kube-controller-manager"));
    command
        .args([CONTROLLERS, "--secure-port=0", "--leader-elect=false", "--kubeconfig"])
        .arg(dir.path().join("admin"));
    let upstream = Process::start(command, &dir.path().join("log")).unwrap();
    for (name, _) in &services {
        until_published(&watches, name, &POD_IPS).await;
    }
    let (code, out, err) = diff(&server, dir.path()).await;
    assert_eq!((code, out.as_str()), (Some(0), ""), "{err}");
    assert!(err.contains("compared 5 Services: 0 differences"), "{err}");

    upstream.kill().await.unwrap();
    namespace.set_status("web-0", POD_IPS[0], false).await;
    let (code, out, err) = diff(&server, dir.path()).await;
    assert_eq!((code, out.matches("would update").count()), (Some(1), 6), "{out}{err}");
    for unchanged in [POD_IPS[1], "UDP", "managed-by", "differences.md"] {
        assert!(!out.contains(unchanged), "{unchanged}: {out}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn diff_reports_all_of_14000_differences() {
    let server = server().await;
    let namespace = Namespace::of(&server);
    let create = |number| async move {
        let spec = json!({"selector": {"app": format!("web-{number}")}, "clusterIP": "None"});
        namespace.send("POST", "services", &service(&format!("web-{number}"), &spec)).await;
    };
    stream::iter(0..7000).for_each_concurrent(8, create).await;
    let (code, out, err) = diff(&server, tempfile::tempdir().unwrap().path()).await;
    assert_eq!((code, out.matches("would create").count()), (Some(1), 14_000), "{err}");
    assert!(err.contains("compared 7001 Services: 14000 differences"), "{err}");
}
