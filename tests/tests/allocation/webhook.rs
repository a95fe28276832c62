//! Tests the `webhook` command against a lab. The webhook must watch the lab's objects, serve HTTPS and shut down gracefully.

use std::time::Duration;

use serde_json::{Value, json};
use service_tests::{
    eventually::eventually,
    servers::{
        http::{Client, Target},
        lab::Lab,
        launch::{kubeconfig_text, start_controllers},
        process::Process,
        tls,
    },
};
use tokio::{process::Command, time::sleep};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CRD_API: &str = "/apis/service-control-plane.io/v1alpha1";

struct Webhook {
    process: Process,
    client: Client,
    url: String,
    _dir: tempfile::TempDir,
}

/// Starts a webhook that watches the lab, and waits until it is ready.
async fn start_webhook(lab: &Lab, extra_flags: &[&str]) -> Webhook {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&lab.server.target.url())).unwrap();
    let mut command = Command::new(BINARY);
    command
        .args(["webhook", "--webhook-port=0", "--bind-address=127.0.0.1", "--kubeconfig"])
        .arg(&kubeconfig)
        .args(extra_flags);
    let process = start_controllers(command, &dir.path().join("log")).await.unwrap_or_else(|e| panic!("{e}"));
    let output = process.output();
    let port = output.split_once("the webhook is listening address=127.0.0.1:").unwrap().1;
    let port: String = port.chars().take_while(char::is_ascii_digit).collect();
    let url = format!("https://127.0.0.1:{port}");
    let target = Target::new(&url, tls::trusting_any_server().unwrap(), None).unwrap();
    Webhook { process, client: Client::new(target), url, _dir: dir }
}

async fn send_review(webhook: &Webhook, uid: &str) -> Value {
    let object = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
        "spec": {"type": "ClusterIP", "ports": [{"port": 80, "protocol": "TCP"}]}});
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
        "uid": uid, "resource": {"group": "", "version": "v1", "resource": "services"}, "name": "web",
        "namespace": "default", "operation": "CREATE", "object": object, "oldObject": null, "dryRun": false}});
    let (code, response) = webhook.client.call("POST", "/mutate", &review).await.unwrap();
    assert_eq!(code, 200, "{response}");
    assert_eq!(response["response"]["uid"], uid);
    response["response"].clone()
}

#[tokio::test]
async fn the_webhook_applies_a_pool_that_is_created_while_it_runs() {
    let lab = Lab::start(BINARY, &["10.96.0.0/24"], "30000-30009").await.unwrap();
    let webhook = start_webhook(&lab, &[]).await;
    assert_eq!(send_review(&webhook, "before").await, json!({"uid": "before", "allowed": true}));
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool",
        "metadata": {"name": "gold"}, "spec": {"addresses": ["10.96.0.128/28"]}});
    lab.client.call("POST", &format!("{CRD_API}/servicepools"), &pool).await.unwrap();
    let mut tries = 0;
    while !send_review(&webhook, &format!("uid-{tries}")).await["patch"].is_string() {
        tries += 1;
        assert!(tries < 2000, "the webhook ignores the pool");
        sleep(Duration::from_millis(5)).await;
    }
    let (code, text) = webhook.client.call("POST", "/mutate", &json!({"kind": "Pod"})).await.unwrap();
    assert_eq!(code, 400, "{text}");
    webhook.process.terminate().await.unwrap();
    lab.stop().await.unwrap();
}

/// An API server that does not trust the webhook's certificate reports the failure only in its own log. The webhook therefore logs the
/// failure too, but only once.
#[tokio::test]
async fn a_client_that_distrusts_the_certificate_is_logged_once() {
    let lab = Lab::start(BINARY, &["10.96.0.0/24"], "30000-30009").await.unwrap();
    let webhook = start_webhook(&lab, &[]).await;
    let target = Target::new(&webhook.url, tls::trusting(b"").unwrap(), None).unwrap();
    for _ in 0..2 {
        let review = json!({"kind": "AdmissionReview"});
        Client::new(target.clone()).call("POST", "/mutate", &review).await.unwrap_err();
    }
    let log_count =
        || webhook.process.output().matches("a client does not trust the webhook's certificate").count();
    eventually("the warning", async || (log_count() > 0).then_some(())).await;
    assert_eq!(
        send_review(&webhook, "trusting-client").await["allowed"],
        true,
        "a client that trusts the certificate gets a response"
    );
    let output = webhook.process.output();
    assert_eq!(log_count(), 1, "{output}");
    assert!(output.contains("alert=UnknownCA") && output.contains("see caBundle"), "{output}");
    webhook.process.terminate().await.unwrap();
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn the_webhook_serves_new_connections_during_the_shutdown_delay() {
    let lab = Lab::start(BINARY, &["10.96.0.0/24"], "30000-30009").await.unwrap();
    let webhook = start_webhook(&lab, &["--shutdown-delay-duration=1h"]).await;
    webhook.process.signal("TERM").await.unwrap();
    eventually("the signal", async || webhook.process.output().contains("stopping").then_some(())).await;
    assert_eq!(send_review(&webhook, "late").await["allowed"], true);
    // A second signal ends the delay.
    assert_eq!(webhook.process.terminate().await.unwrap().code(), Some(130));
    lab.stop().await.unwrap();
}
