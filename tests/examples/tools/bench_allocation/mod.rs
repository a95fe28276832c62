//! Measures the allocation controllers as whole processes, and prints tables. `hack/bench/allocation.sh` runs it.

mod stacks;

use std::{
    collections::HashMap,
    error::Error,
    path::Path,
    process::ExitCode,
    time::{Duration, Instant},
};

use http_body_util::BodyExt as _;
use serde_json::Value;
use service_tests::{
    measure::{
        load::{LoadConnection, LoadRequest, creations, percentile, send_all},
        usage,
    },
    servers::{
        http::{Client, Target, request},
        lab::Lab,
        launch::{kubeconfig_text, start_controllers},
        process::Process,
    },
};
use tokio::{process::Command, sync::mpsc, task::JoinSet, time::sleep};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const NAMESPACE: &str = "default";
const CONNECTIONS: usize = 16;
const AUDIT_CONTROLLERS: &str = "ip-address-audit-controller,node-port-audit-controller";
const ALLOCATION_CONTROLLERS: &str = "service-allocation-controller,ip-address-audit-controller,node-port-audit-controller,node-port-range-controller,service-pool-controller";

/// The time at which each Service was first seen with a cluster IP.
type AllocationTimes = HashMap<String, Instant>;

/// Watches Services until `count` of them have a cluster IP.
async fn observe(target: Target, count: usize, ready: mpsc::Sender<()>) -> Outcome<AllocationTimes> {
    let client = Client::new(target);
    let path = format!(
        "/api/v1/namespaces/{NAMESPACE}/services?watch=true&resourceVersion=0&allowWatchBookmarks=false"
    );
    let response = client.open(request("GET", &path, bytes::Bytes::new())?).await?;
    ready.send(()).await?;
    let mut body = response.into_body();
    let (mut pending, mut seen): (Vec<u8>, AllocationTimes) = (Vec::new(), HashMap::new());
    while seen.len() < count {
        let Some(frame) = body.frame().await else { return Err("the watch ended".into()) };
        pending.extend_from_slice(frame?.data_ref().map_or(&[][..], bytes::Bytes::as_ref));
        let now = Instant::now();
        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = pending.drain(..=end).collect();
            let event: Value = serde_json::from_slice(&line)?;
            let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default();
            if name.starts_with("s-") && event["object"]["spec"]["clusterIP"].is_string() {
                seen.entry(name.to_owned()).or_insert(now);
            }
        }
    }
    Ok(seen)
}

/// Sends requests at a fixed rate, or as fast as the server responds if `rate` is `None`. Returns the time at which each request was sent.
async fn send(target: &Target, requests: Vec<LoadRequest>, rate: Option<u32>) -> Outcome<Vec<Instant>> {
    let begun = Instant::now();
    let batch_size = requests.len().div_ceil(CONNECTIONS);
    let mut running = JoinSet::new();
    for (connection_index, batch) in requests.chunks(batch_size).enumerate() {
        let (batch, mut connection) = (batch.to_vec(), LoadConnection::connect(target).await?);
        running.spawn(async move {
            let mut sent = Vec::new();
            for (i, request) in batch.iter().enumerate() {
                if let Some(rate) = rate {
                    let request_index = u32::try_from(i * CONNECTIONS + connection_index).unwrap_or(u32::MAX);
                    let due = begun + Duration::from_secs(1) * request_index / rate;
                    sleep(due.saturating_duration_since(Instant::now())).await;
                }
                sent.push(Instant::now());
                connection.send(request).await?;
            }
            Ok::<_, service_tests::measure::load::LoadError>((connection_index, sent))
        });
    }
    let mut parts = Vec::new();
    while let Some(done) = running.join_next().await {
        parts.push(done??);
    }
    parts.sort_by_key(|(connection_index, _)| *connection_index);
    Ok(parts.into_iter().flat_map(|(_, sent)| sent).collect())
}

/// Creates Services, and measures the time until each has a cluster IP.
async fn create(binary: &str, mode: &str, count: usize, rate: Option<u32>) -> Outcome<()> {
    let controllers = if mode.ends_with("reconcile") { "service-allocation-controller" } else { "none" };
    let flags = [&format!("--controllers={controllers}"), mode];
    let lab = Lab::start_with(binary, &["10.96.0.0/12"], "30000-32767", &flags).await?;
    let pid = lab.server.process.id().unwrap_or_default();
    let target = lab.server.target.clone();
    let (ready, mut is_ready) = mpsc::channel(1);
    let observer = tokio::spawn(observe(target.clone(), count, ready));
    is_ready.recv().await;
    let before = usage::cpu(pid)?;
    let requests = creations(NAMESPACE, "s", 0..count);
    let begun = Instant::now();
    let sent = send(&target, requests, rate).await?;
    let seen = observer.await??;
    let last = seen.values().max().copied().unwrap_or(begun);
    let cpu = usage::cpu(pid)?.saturating_sub(before);
    let mut times: Vec<Duration> = sent
        .iter()
        .enumerate()
        .filter_map(|(i, sent)| Some(seen.get(&format!("s-{i}"))?.saturating_duration_since(*sent)))
        .collect();
    times.sort_unstable();
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    println!(
        "| {} | {} | {:.0} | {:.1} | {:.1} | {:.3} |",
        mode.trim_start_matches("--allocation="),
        rate.map_or("unthrottled".to_owned(), |rate| format!("{rate}/s")),
        count as f64 / last.duration_since(begun).as_secs_f64(),
        millis(percentile(&times, 0.5)),
        millis(percentile(&times, 0.99)),
        millis(cpu) / count as f64,
    );
    lab.stop().await?;
    Ok(())
}

async fn start(binary: &str, lab: &Lab, dir: &Path, controllers: &str) -> Outcome<Process> {
    let kubeconfig = dir.join("kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&lab.server.target.url()))?;
    let mut command = Command::new(std::path::absolute(binary)?);
    command
        .args(["run", "--leader-elect=false", &format!("--controllers={controllers}"), "--kubeconfig"])
        .arg(&kubeconfig);
    Ok(start_controllers(command, &dir.join("log")).await?)
}

/// Waits until a process is idle, which means that it uses almost no CPU time for a second. Returns its total CPU time.
async fn cpu_until_idle(pid: u32) -> Outcome<Duration> {
    let mut used = usage::cpu(pid)?;
    loop {
        sleep(Duration::from_secs(1)).await;
        let now = usage::cpu(pid)?;
        if now.saturating_sub(used) < Duration::from_millis(20) {
            return Ok(now);
        }
        used = now;
    }
}

async fn measure_startup(binary: &str, lab: &Lab, services: usize) -> Outcome<()> {
    for (what, controllers) in
        [("both audits", AUDIT_CONTROLLERS), ("all controllers of the ledger", ALLOCATION_CONTROLLERS)]
    {
        let dir = tempfile::tempdir()?;
        let process = start(binary, lab, dir.path(), controllers).await?;
        let pid = process.id().unwrap_or_default();
        let cpu = cpu_until_idle(pid).await?;
        let memory = usage::memory(pid)?;
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        println!(
            "| {what} | {services} | {:.2} | {:.0} | {:.0} |",
            cpu.as_secs_f64(),
            mib(memory.resident),
            mib(memory.peak)
        );
        process.terminate().await?;
    }
    Ok(())
}

fn load_average() -> String {
    std::fs::read_to_string("/proc/loadavg").unwrap_or_default().trim().to_owned()
}

async fn measure(binary: &str) -> Outcome<()> {
    println!("load average before: {}\n", load_average());
    println!(
        "| allocation | created | Services/s until each has its address | p50, ms | p99, ms | CPU of the lab, ms each |"
    );
    println!("| --- | --- | --- | --- | --- | --- |");
    for (mode, rate) in [
        ("--allocation=transaction", None),
        ("--allocation=reconcile", None),
        ("--allocation=reconcile", Some(500)),
    ] {
        create(binary, mode, 5_000, rate).await?;
    }
    println!(
        "\n| against a lab that allocates | Services | CPU from start until idle, s | memory, MiB | peak, MiB |"
    );
    println!("| --- | --- | --- | --- | --- |");
    let lab = Lab::start(binary, &["10.96.0.0/12"], "30000-32767").await?;
    for services in [0, 50_000] {
        send_all(&lab.server.target, creations(NAMESPACE, "f", 0..services), CONNECTIONS).await?;
        measure_startup(binary, &lab, services).await?;
    }
    lab.stop().await?;
    println!("\nload average after: {}", load_average());
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let arguments: Vec<String> = crate::command_line().skip(1).collect();
    let result = match &arguments[..] {
        [binary] => measure(binary).await,
        [mode, binaries @ ..] if mode == "stacks" => stacks::compare(binaries).await,
        _ => Err("usage: tools bench_allocation BINARY, or tools bench_allocation stacks BINARY...".into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
