//! Measures the admission webhook as a whole process, and prints a table without asserting anything. `hack/bench/webhook.sh` runs it. The
//! *lab* is this project's embedded API server.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::cast_precision_loss)]

use std::{
    error::Error,
    path::Path,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use service_tests::{
    measure::{
        load::{creations, percentile, send_all},
        usage,
    },
    servers::{
        http::{Client, Target},
        lab::Lab,
        launch::{kubeconfig_text, start_controllers},
        process::Process,
        tls,
    },
};
use tokio::{process::Command, task::JoinSet, time::sleep_until};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const PROJECT_API_PATH: &str = "/apis/service-control-plane.io/v1alpha1";
const NAMESPACE: &str = "default";
const CONNECTIONS: usize = 16;
const REQUESTS_PER_SECOND: u32 = 500;
const REQUESTS: u32 = 5_000;

/// A ServicePool with a /20 and a thousand node ports. Its selector matches every Service that the benchmark sends to the webhook.
fn pool() -> Value {
    json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": "gold"},
        "spec": {"addresses": ["10.96.16.0/20"], "nodePorts": [{"firstPort": 31000, "lastPort": 31999}],
            "coolDownSeconds": 60, "serviceSelector": {"matchLabels": {"tier": "gold"}}}})
}

fn admission_review(uid: u32) -> Value {
    let object = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": format!("s{uid}"), "namespace": NAMESPACE, "labels": {"tier": "gold"}},
        "spec": {"type": "LoadBalancer", "ports": [
            {"name": "http", "port": 80, "protocol": "TCP"}, {"name": "https", "port": 443, "protocol": "TCP"}]}});
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
        "uid": format!("u{uid}"), "resource": {"group": "", "version": "v1", "resource": "services"},
        "name": format!("s{uid}"), "namespace": NAMESPACE, "operation": "CREATE", "object": object, "oldObject": null,
        // A dry run reserves no address or node port, so the pool does not become full.
        "dryRun": true}})
}

/// Starts the webhook against `lab`. Returns the webhook's process and URL.
async fn start_webhook(binary: &str, lab: &Lab, dir: &Path) -> BenchResult<(Process, String)> {
    let kubeconfig = dir.join("kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&lab.server.target.url()))?;
    let mut command = Command::new(std::path::absolute(binary)?);
    command
        .args(["webhook", "--webhook-port=0", "--bind-address=127.0.0.1", "--kubeconfig"])
        .arg(&kubeconfig);
    let process = start_controllers(command, &dir.join("log")).await?;
    let output = process.output();
    let port = output
        .split_once("the webhook is listening address=127.0.0.1:")
        .ok_or("the webhook did not log its port")?
        .1;
    let port: String = port.chars().take_while(char::is_ascii_digit).collect();
    Ok((process, format!("https://127.0.0.1:{port}")))
}

async fn measure(binary: &str, services: usize) -> BenchResult<()> {
    let lab = Lab::start(binary, &["10.96.0.0/12"], "30000-32767").await?;
    send_all(&lab.server.target, creations(NAMESPACE, "f", 0..services), 8).await?;
    lab.client.call("POST", &format!("{PROJECT_API_PATH}/servicepools"), &pool()).await?;
    let dir = tempfile::tempdir()?;
    let (process, url) = start_webhook(binary, &lab, dir.path()).await?;
    let target = Target::new(&url, tls::trusting_any_server()?, None)?;
    let clients: Vec<Arc<Client>> = (0..CONNECTIONS).map(|_| Arc::new(Client::new(target.clone()))).collect();
    for client in &clients {
        client.call("POST", "/mutate", &admission_review(u32::MAX)).await?;
    }
    let pid = process.id().unwrap_or_default();
    let cpu_before = usage::cpu(pid)?;
    let started = tokio::time::Instant::now();
    let mut tasks = JoinSet::new();
    for i in 0..REQUESTS {
        let due = started + Duration::from_secs(1) * i / REQUESTS_PER_SECOND;
        sleep_until(due).await;
        let client = Arc::clone(&clients[i as usize % CONNECTIONS]);
        tasks.spawn(async move {
            let started = Instant::now();
            let (code, response) = client.call("POST", "/mutate", &admission_review(i)).await?;
            let patched = code == 200 && response["response"]["patch"].is_string();
            Ok::<_, service_tests::servers::http::HttpError>((started.elapsed(), patched))
        });
    }
    let mut latencies = Vec::new();
    let mut patched = 0;
    while let Some(done) = tasks.join_next().await {
        let (time, is_patched) = done??;
        latencies.push(time);
        patched += u32::from(is_patched);
    }
    latencies.sort_unstable();
    let cpu = usage::cpu(pid)?.saturating_sub(cpu_before);
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    println!(
        "| {services} | {patched}/{REQUESTS} | {:.2} | {:.2} | {:.3} | {:.0} |",
        millis(percentile(&latencies, 0.5)),
        millis(percentile(&latencies, 0.99)),
        millis(cpu) / f64::from(REQUESTS),
        usage::memory(pid)?.resident as f64 / f64::from(1 << 20),
    );
    process.terminate().await?;
    lab.stop().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> ExitCode {
    let Some(binary) = std::env::args().nth(1) else {
        eprintln!("usage: bench_webhook BINARY");
        return ExitCode::FAILURE;
    };
    println!(
        "## {REQUESTS_PER_SECOND} admission requests a second over {CONNECTIONS} connections, each for two node ports and an address\n"
    );
    println!(
        "| Services | patched | p50, ms | p99, ms | CPU, ms per request | memory, MiB |\n| --- | --- | --- | --- | --- | --- |"
    );
    for services in [0, 5_000, 50_000] {
        if let Err(error) = measure(&binary, services).await {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
