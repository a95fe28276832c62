//! Tests bad input and faults. Each failure is reported in one line or as a Kubernetes Status, and no data is lost or changed.

use std::{path::Path, process::Stdio};

use serde_json::{Value, json};
use service_tests::{
    eventually::eventually,
    servers::{
        http::{Client, request},
        invariants,
        lab::{Lab, SERVICES, service},
        launch::{TOKEN, kubeconfig_text, start_controllers},
    },
};
use tokio::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CIDRS: [&str; 1] = ["10.96.0.0/16"];
const PORTS: &str = "30000-32767";

/// Runs the binary, asserts that it fails with a single error line, and returns that line.
async fn expect_error_line(arguments: &[&str]) -> String {
    let mut command = Command::new(BINARY);
    service_tests::servers::process::clear_settings(&mut command);
    command.args(arguments).args(["--v", "0"]).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{arguments:?} succeeded unexpectedly");
    let stderr: Vec<&str> = err.lines().filter(|line| line.starts_with("error: ")).collect();
    assert_eq!((stderr.len(), err.lines().last()), (1, stderr.first().copied()), "{err}");
    stderr[0].to_owned()
}

#[tokio::test]
async fn the_final_error_is_json_with_the_json_log_format() {
    let mut command = Command::new(BINARY);
    service_tests::servers::process::clear_settings(&mut command);
    command.args([
        "run",
        "--log-format",
        "json",
        "--secure-port",
        "0",
        "--kubeconfig",
        "/nowhere/kubeconfig",
    ]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await.unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8(output.stderr).unwrap();
    let lines: Vec<Value> = stderr.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let last = lines.last().unwrap();
    assert_eq!(last["level"], "ERROR", "{stderr}");
    assert!(last["fields"]["message"].as_str().unwrap().contains("/nowhere/kubeconfig"), "{stderr}");
}

#[tokio::test]
async fn startup_fails_if_the_port_is_in_use() {
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let stderr = expect_error_line(&["lab", "--secure-port", &port, "--controllers", "none"]).await;
    assert!(stderr.contains(&port) && stderr.contains("--secure-port"), "{stderr}");
}

#[tokio::test]
async fn startup_fails_with_a_missing_token_file_or_an_invalid_token() {
    let stderr = expect_error_line(&["lab", "--secure-port", "0", "--token-file", "/nowhere/token"]).await;
    assert!(stderr.contains("--token-file /nowhere/token"), "{stderr}");
    let stderr = expect_error_line(&["lab", "--secure-port", "0", "--token", "a b c d"]).await;
    assert!(stderr.contains("token"), "{stderr}");
}

#[tokio::test]
async fn startup_fails_if_the_data_directory_is_in_use() {
    let lab = Lab::start_on_disk(BINARY, &CIDRS, PORTS).await.unwrap_or_else(|error| panic!("{error}"));
    let dir = lab.data_dir().unwrap().to_str().unwrap().to_owned();
    let stderr =
        expect_error_line(&["lab", "--secure-port", "0", "--controllers", "none", "--data-dir", &dir]).await;
    assert!(stderr.contains(&dir), "{stderr}");
    assert_eq!(lab.create("after-failed-start", &json!({"ports": [{"port": 80}]})).await.unwrap().0, 201);
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn startup_fails_if_the_data_directory_is_not_a_directory() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for path in [file.path().to_str().unwrap(), "/dev/null/nothing"] {
        let stderr =
            expect_error_line(&["lab", "--secure-port", "0", "--controllers", "none", "--data-dir", path])
                .await;
        assert!(stderr.contains(path), "{stderr}");
    }
}

/// Returns the path and content of every file under a directory.
fn file_contents(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(file_contents(&path));
        } else {
            found.push((path.display().to_string(), std::fs::read(&path).unwrap()));
        }
    }
    found.sort();
    found
}

#[tokio::test]
async fn startup_fails_on_a_corrupt_data_directory_and_leaves_it_unchanged() {
    let mut lab = Lab::start_on_disk(BINARY, &CIDRS, PORTS).await.unwrap_or_else(|error| panic!("{error}"));
    for number in 0..50 {
        assert_eq!(
            lab.create(&format!("s{number}"), &json!({"ports": [{"port": 80}]})).await.unwrap().0,
            201
        );
    }
    let copy = tempfile::tempdir().unwrap();
    let dir = lab.data_dir().unwrap().to_owned();
    // After a graceful exit, all data is on disk.
    lab.server.process.signal("TERM").await.unwrap();
    eventually("the lab exits", async || lab.server.process.check_running().err()).await;
    let status = Command::new("cp").arg("-r").arg(&dir).arg(copy.path().join("data")).status().await.unwrap();
    assert!(status.success());
    let damaged = copy.path().join("data");
    for (path, text) in file_contents(&damaged)
        .into_iter()
        .filter(|(path, text)| !path.contains("ca.") && !path.ends_with("kubeconfig") && text.len() > 64)
    {
        let noise: Vec<u8> = text.iter().map(|byte| byte ^ 0x5a).collect();
        std::fs::write(path, noise).unwrap();
    }
    let before = file_contents(&damaged);
    let path = damaged.to_str().unwrap();
    let stderr =
        expect_error_line(&["lab", "--secure-port", "0", "--controllers", "none", "--data-dir", path]).await;
    assert!(stderr.contains(path), "{stderr}");
    let (before, after): (Vec<_>, Vec<_>) = (before, file_contents(&damaged));
    for file in before.iter().filter(|(path, _)| !path.ends_with("/lock")) {
        assert!(after.contains(file), "{} was changed by a start that failed", file.0);
    }
}

#[tokio::test]
async fn run_fails_with_a_missing_kubeconfig_or_rejected_credentials() {
    let stderr =
        expect_error_line(&["run", "--secure-port", "0", "--kubeconfig", "/nowhere/kubeconfig"]).await;
    assert!(stderr.contains("kubeconfig /nowhere/kubeconfig"), "{stderr}");
    let lab = Lab::start(BINARY, &CIDRS, PORTS).await.unwrap_or_else(|error| panic!("{error}"));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    let wrong = kubeconfig_text(&lab.server.target.url()).replace(TOKEN, "another-token");
    std::fs::write(&file, wrong).unwrap();
    let stderr = expect_error_line(&[
        "run",
        "--secure-port",
        "0",
        "--leader-elect=false",
        "--kubeconfig",
        file.to_str().unwrap(),
    ])
    .await;
    assert!(stderr.contains("rejected the credentials"), "{stderr}");
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn a_leader_releases_its_lease_on_exit() {
    const LEASE: &str =
        "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/service-controller-manager";
    let lab = Lab::start(BINARY, &CIDRS, PORTS).await.unwrap_or_else(|error| panic!("{error}"));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    std::fs::write(&file, kubeconfig_text(&lab.server.target.url())).unwrap();
    let holder = async || {
        let (code, lease) = lab.client.get(LEASE).await.unwrap();
        (code == 200).then(|| invariants::text(&lease["spec"], "holderIdentity"))
    };
    // The second process becomes the leader as soon as the first releases the Lease, without waiting for the Lease to expire.
    for leader in ["first", "second"] {
        let mut command = Command::new(BINARY);
        service_tests::servers::process::clear_settings(&mut command);
        command.args(["run", "--leader-elect-lease-duration=1h", "--kubeconfig"]).arg(&file);
        let process = start_controllers(command, &dir.path().join(leader)).await.unwrap();
        eventually("a leader", async || holder().await.filter(|holder| !holder.is_empty())).await;
        process.terminate().await.unwrap();
        assert_eq!(holder().await.as_deref(), Some(""), "{leader}");
    }
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn run_fails_with_an_invalid_kubeconfig() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    let path = file.to_str().unwrap();
    for (text, part) in [
        ("clusters: 3\n".to_owned(), format!("kubeconfig {path}: ")),
        ("users: [\nclusters: }\n".to_owned(), format!("kubeconfig {path}: ")),
        (kubeconfig_text("apiserver"), "\"apiserver\" is not a valid http or https URL".to_owned()),
    ] {
        std::fs::write(&file, text).unwrap();
        let stderr =
            expect_error_line(&["run", "--secure-port", "0", "--leader-elect=false", "--kubeconfig", path])
                .await;
        assert!(stderr.contains(&part), "{stderr}");
    }
}

/// Each request must be rejected with its expected status code.
#[tokio::test]
async fn rejected_requests_change_nothing() {
    let lab = Lab::start(BINARY, &CIDRS, PORTS).await.unwrap_or_else(|error| panic!("{error}"));
    lab.create("existing", &json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}))
        .await
        .unwrap();
    let before = services_and_addresses(&lab).await;
    let big = json!({"metadata": {"name": "big", "annotations": {"a": "x".repeat(4 << 20)}}, "spec": {"ports": [{"port": 80}]}});
    let valid_body = service("a", &json!({"ports": [{"port": 80}]})).to_string();
    let deep = format!("{}1{}", "[".repeat(100_000), "]".repeat(100_000));
    let json_type = "application/json";
    let requests: Vec<(&str, String, &str, String, u16)> = vec![
        ("POST", SERVICES.into(), json_type, "{".into(), 400),
        ("POST", SERVICES.into(), json_type, deep, 400),
        ("POST", SERVICES.into(), json_type, "[]".into(), 400),
        ("POST", SERVICES.into(), json_type, "\u{0}".into(), 400),
        ("POST", SERVICES.into(), "application/yaml", "a: [".into(), 400),
        ("POST", SERVICES.into(), "text/plain", valid_body.clone(), 415),
        ("POST", format!("{SERVICES}?fieldValidation=Maybe"), json_type, valid_body.clone(), 422),
        ("POST", format!("{SERVICES}?dryRun=Some"), json_type, valid_body.clone(), 422),
        ("POST", "/api/v1/namespaces/nowhere/services".into(), json_type, valid_body.clone(), 404),
        ("POST", "/api/v1/namespaces/default/serviceses".into(), json_type, valid_body.clone(), 404),
        ("POST", "/apis/none.example.com/v1/things".into(), json_type, valid_body.clone(), 404),
        ("GET", format!("{SERVICES}/%2e%2e%2f"), json_type, String::new(), 404),
        ("GET", format!("{SERVICES}/a%00b"), json_type, String::new(), 404),
        ("GET", format!("{SERVICES}?labelSelector=%3D%3D"), json_type, String::new(), 400),
        ("GET", format!("{SERVICES}?limit=x"), json_type, String::new(), 400),
        ("PATCH", format!("{SERVICES}/existing"), json_type, "{}".into(), 415),
        ("PATCH", format!("{SERVICES}/existing"), "application/merge-patch+json", "x".into(), 400),
        (
            "PATCH",
            format!("{SERVICES}/existing"),
            "application/json-patch+json",
            "[{\"op\":\"fly\"}]".into(),
            422,
        ),
        ("PUT", format!("{SERVICES}/existing"), json_type, valid_body.clone(), 400),
        ("DELETE", format!("{SERVICES}/nothing"), json_type, String::new(), 404),
    ];
    for (method, path, kind, body, code) in requests {
        let mut sent = request(method, &path, body.clone().into()).unwrap();
        sent.headers_mut().insert("content-type", kind.parse().unwrap());
        let response = lab.client.send(sent).await.unwrap();
        let shown: String = body.chars().take(80).collect();
        let status = response.json();
        assert_eq!(response.code, code, "{method} {path} {shown}: {status}");
        if path.contains("none.example.com") {
            // A path outside the known API groups gets a plain-text 404 instead of a Status.
            assert_eq!(&response.body[..], b"404 page not found\n");
            continue;
        }
        let short: String = status.to_string().chars().take(300).collect();
        assert_eq!(
            (&status["kind"], &status["code"]),
            (&json!("Status"), &json!(code)),
            "{method} {path}: {short}"
        );
    }
    let (code, status) = lab.client.call("POST", SERVICES, &big).await.unwrap();
    assert_eq!((code, &status["reason"]), (413, &json!("RequestEntityTooLarge")), "{status}");
    assert_eq!(services_and_addresses(&lab).await, before);
    lab.stop().await.unwrap();
}

/// Lists all Services and all IPAddresses. Each list includes the store's revision, so any write changes the result.
async fn services_and_addresses(lab: &Lab) -> (Value, Value) {
    let services = lab.client.get("/api/v1/services").await.unwrap().1;
    let addresses = lab.client.get("/apis/networking.k8s.io/v1/ipaddresses").await.unwrap().1;
    (services, addresses)
}

#[tokio::test]
async fn a_wrong_or_missing_token_is_unauthorized() {
    let lab = Lab::start(BINARY, &CIDRS, PORTS).await.unwrap_or_else(|error| panic!("{error}"));
    for token in [None, Some("admintoken2"), Some("Admintoken"), Some("")] {
        let mut target = lab.server.target.clone();
        target.token = token.map(ToOwned::to_owned);
        let client = Client::new(target);
        let (code, status) = client.get(SERVICES).await.unwrap();
        assert_eq!(
            (code, invariants::text(&status, "reason")),
            (401, "Unauthorized".to_owned()),
            "{token:?}"
        );
        assert_eq!(client.call("POST", SERVICES, &service("a", &json!({}))).await.unwrap().0, 401);
    }
    lab.stop().await.unwrap();
}
