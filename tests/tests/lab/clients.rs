//! Tests the lab with third-party clients: the Python clients `kubernetes` and `kr8s`, the JavaScript client `@kubernetes/client-node`, and
//! Helm with its default storage driver.
//!
//! `hack/install-clients.sh` installs the pinned libraries into `CLIENTS_DIR`, so the tests download nothing.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use service_tests::case::ServerOptions;
use service_tests::servers::launch::{Launcher, Server};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// How long a script may take.
const SCRIPT_TIMEOUT: Duration = Duration::from_mins(5);

const KUBERNETES_SCRIPT: &str = include_str!("clients/kubernetes.py");
const KR8S_SCRIPT: &str = include_str!("clients/kr8s.py");
const JAVASCRIPT_SCRIPT: &str = include_str!("clients/client-node.mjs");

/// Runs a program. Returns standard output on success, and standard error on failure.
async fn run(program: &Path, arguments: &[&str], dir: &Path) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).current_dir(dir);
    // This keeps Helm's cache and configuration in the temporary directory too.
    for home in ["HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"] {
        command.env(home, dir);
    }
    command.env("KUBECONFIG", dir.join("kubeconfig"));
    let output = timeout(SCRIPT_TIMEOUT, command.output())
        .await
        .map_err(|_| format!("{} did not exit within {SCRIPT_TIMEOUT:?}", program.display()))?
        .map_err(|error| format!("{}: {error}", program.display()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn installed_path(path: &str) -> PathBuf {
    Path::new(&service_tests::require::variable("CLIENTS_DIR")).join(path)
}

/// Starts a lab with one node, and writes its kubeconfig to `dir`.
async fn lab(dir: &TempDir) -> Server {
    let kubeconfig = dir.path().join("kubeconfig");
    let options =
        ServerOptions { service_cidrs: vec!["10.96.0.0/12".into()], node_port_range: "30000-32767".into() };
    let extra_flags = ["--nodes", "1", "--kubeconfig-out", kubeconfig.to_str().unwrap()];
    Launcher::Binary(BINARY.into()).start(&options, &extra_flags).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs CLIENTS_DIR"]
async fn python_clients_work_with_the_lab() {
    let dir = tempfile::tempdir().unwrap();
    let programs = installed_path("venv/bin");
    let server = lab(&dir).await;
    for (name, script) in [("kubernetes", KUBERNETES_SCRIPT), ("kr8s", KR8S_SCRIPT)] {
        let printed = run(&programs.join("python"), &["-c", script], dir.path()).await;
        let printed = printed.unwrap_or_else(|error| panic!("{name}\n{error}"));
        assert!(printed.trim_end().ends_with("done"), "{name}: {printed}");
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs CLIENTS_DIR and node"]
async fn the_javascript_client_works_with_the_lab() {
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(installed_path("node_modules"), dir.path().join("node_modules")).unwrap();
    let script = dir.path().join("client.mjs");
    std::fs::write(&script, JAVASCRIPT_SCRIPT).unwrap();
    let server = lab(&dir).await;
    let printed = run(Path::new("node"), &[script.to_str().unwrap()], dir.path()).await;
    assert!(printed.as_ref().is_ok_and(|text| text.trim_end().ends_with("done")), "{printed:?}");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs helm"]
async fn helm_keeps_its_releases_in_the_lab() {
    let dir = tempfile::tempdir().unwrap();
    service_tests::require::programs(&["helm"]);
    let server = lab(&dir).await;
    let helm = async |line: &str| {
        let arguments: Vec<&str> = line.split_whitespace().collect();
        run(Path::new("helm"), &arguments, dir.path())
            .await
            .unwrap_or_else(|error| panic!("helm {line}\n{error}"))
    };
    helm("create chart").await;
    helm("install web chart --wait --timeout 60s").await;
    helm("upgrade web chart --set replicaCount=3,service.type=NodePort --wait --timeout 60s").await;
    helm("rollback web 1 --wait --timeout 60s").await;
    let history = helm("history web -o json").await;
    let history: serde_json::Value = serde_json::from_str(&history).unwrap();
    let states: Vec<&str> =
        history.as_array().unwrap().iter().map(|revision| revision["status"].as_str().unwrap()).collect();
    assert_eq!(states, ["superseded", "superseded", "deployed"]);
    helm("upgrade --install --atomic other chart --timeout 60s").await;
    let releases = helm("list -A -q").await;
    assert_eq!(releases.split_whitespace().collect::<Vec<_>>(), ["other", "web"]);
    let client = service_tests::servers::http::Client::new(server.target.clone());
    let secret = client.get("/api/v1/namespaces/default/secrets/sh.helm.release.v1.web.v3").await.unwrap().1;
    assert_eq!(secret["type"], "helm.sh/release.v1");
    helm("uninstall web other --wait").await;
    let secrets =
        client.get("/api/v1/namespaces/default/secrets?labelSelector=owner%3Dhelm").await.unwrap().1;
    assert_eq!(secrets["items"].as_array().map(Vec::len), Some(0), "{secrets}");
    let services = client.get("/api/v1/namespaces/default/services").await.unwrap().1;
    assert_eq!(
        services["items"].as_array().map(Vec::len),
        Some(1),
        "only `kubernetes` should remain: {services}"
    );
    server.stop().await.unwrap();
}
