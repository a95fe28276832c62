//! Measures the allocation controllers as whole processes, and prints tables. `hack/bench/allocation.sh` runs this tool.
//!
//! The API server is the lab.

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

type BenchResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

const NAMESPACE: &str = "default";
const CONNECTIONS: usize = 16;
const AUDIT_CONTROLLERS: &str = "ip-address-audit-controller,node-port-audit-controller";
const ALLOCATION_CONTROLLERS: &str = "service-allocation-controller,ip-address-audit-controller,node-port-audit-controller,node-port-range-controller,service-pool-controller";

/// The time at which each Service was first seen with a cluster IP.
type AllocationTimes = HashMap<String, Instant>;

/// Watches Services until `count` of them have a cluster IP. Sends a message on `ready` once the watch is open.
async fn watch_allocation_times(
    target: Target,
    count: usize,
    ready: mpsc::Sender<()>,
) -> BenchResult<AllocationTimes> {
    let client = Client::new(target);
    let path = format!(
        "/api/v1/namespaces/{NAMESPACE}/services?watch=true&resourceVersion=0&allowWatchBookmarks=false"
    );
    let response = client.open(request("GET", &path, bytes::Bytes::new())?).await?;
    ready.send(()).await?;
    let mut body = response.into_body();
    let (mut unparsed, mut allocated_at): (Vec<u8>, AllocationTimes) = (Vec::new(), HashMap::new());
    while allocated_at.len() < count {
        let Some(frame) = body.frame().await else { return Err("the watch ended".into()) };
        unparsed.extend_from_slice(frame?.data_ref().map_or(&[][..], bytes::Bytes::as_ref));
        let now = Instant::now();
        while let Some(end) = unparsed.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = unparsed.drain(..=end).collect();
            let event: Value = serde_json::from_slice(&line)?;
            let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default();
            if name.starts_with("s-") && event["object"]["spec"]["clusterIP"].is_string() {
                allocated_at.entry(name.to_owned()).or_insert(now);
            }
        }
    }
    Ok(allocated_at)
}

/// Sends requests at a fixed rate, or as fast as the server responds if `rate` is `None`. Returns the time at which each request was sent.
async fn send(target: &Target, requests: Vec<LoadRequest>, rate: Option<u32>) -> BenchResult<Vec<Instant>> {
    let started = Instant::now();
    let batch_size = requests.len().div_ceil(CONNECTIONS);
    let mut running = JoinSet::new();
    for (connection_index, batch) in requests.chunks(batch_size).enumerate() {
        let (batch, mut connection) = (batch.to_vec(), LoadConnection::connect(target).await?);
        running.spawn(async move {
            let mut sent = Vec::new();
            for (i, request) in batch.iter().enumerate() {
                if let Some(rate) = rate {
                    let request_index = u32::try_from(i * CONNECTIONS + connection_index).unwrap_or(u32::MAX);
                    let due = started + Duration::from_secs(1) * request_index / rate;
                    sleep(due.saturating_duration_since(Instant::now())).await;
                }
                sent.push(Instant::now());
                connection.send(request).await?;
            }
            Ok::<_, service_tests::measure::load::LoadError>((connection_index, sent))
        });
    }
    let mut send_times_by_connection = Vec::new();
    while let Some(done) = running.join_next().await {
        send_times_by_connection.push(done??);
    }
    send_times_by_connection.sort_by_key(|(connection_index, _)| *connection_index);
    Ok(send_times_by_connection.into_iter().flat_map(|(_, sent)| sent).collect())
}

/// Creates Services, and measures the time until each has a cluster IP.
async fn measure_allocation(binary: &str, mode: &str, count: usize, rate: Option<u32>) -> BenchResult<()> {
    let controllers = if mode.ends_with("reconcile") { "service-allocation-controller" } else { "none" };
    let flags = [&format!("--controllers={controllers}"), mode];
    let lab = Lab::start_with(binary, &["10.96.0.0/12"], "30000-32767", &flags).await?;
    let pid = lab.server.process.id().unwrap_or_default();
    let target = lab.server.target.clone();
    let (ready, mut watch_opened) = mpsc::channel(1);
    let observer = tokio::spawn(watch_allocation_times(target.clone(), count, ready));
    watch_opened.recv().await;
    let cpu_before = usage::cpu(pid)?;
    let requests = creations(NAMESPACE, "s", 0..count);
    let started = Instant::now();
    let sent = send(&target, requests, rate).await?;
    let allocated_at = observer.await??;
    let last = allocated_at.values().max().copied().unwrap_or(started);
    let cpu = usage::cpu(pid)?.saturating_sub(cpu_before);
    let mut latencies: Vec<Duration> = sent
        .iter()
        .enumerate()
        .filter_map(|(i, sent)| Some(allocated_at.get(&format!("s-{i}"))?.saturating_duration_since(*sent)))
        .collect();
    latencies.sort_unstable();
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    println!(
        "| {} | {} | {:.0} | {:.1} | {:.1} | {:.3} |",
        mode.trim_start_matches("--allocation="),
        rate.map_or("unthrottled".to_owned(), |rate| format!("{rate}/s")),
        count as f64 / last.duration_since(started).as_secs_f64(),
        millis(percentile(&latencies, 0.5)),
        millis(percentile(&latencies, 0.99)),
        millis(cpu) / count as f64,
    );
    lab.stop().await?;
    Ok(())
}

async fn start_controller_process(
    binary: &str,
    lab: &Lab,
    dir: &Path,
    controllers: &str,
) -> BenchResult<Process> {
    let kubeconfig = dir.join("kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&lab.server.target.url()))?;
    let mut command = Command::new(std::path::absolute(binary)?);
    command
        .args(["run", "--leader-elect=false", &format!("--controllers={controllers}"), "--kubeconfig"])
        .arg(&kubeconfig);
    Ok(start_controllers(command, &dir.join("log")).await?)
}

/// Waits until a process is idle, which means that it uses almost no CPU time for a second. Returns its total CPU time.
async fn cpu_until_idle(pid: u32) -> BenchResult<Duration> {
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

async fn measure_startup(binary: &str, lab: &Lab, services: usize) -> BenchResult<()> {
    for (title, controllers) in [
        ("both audit controllers", AUDIT_CONTROLLERS),
        ("all allocation controllers", ALLOCATION_CONTROLLERS),
    ] {
        let dir = tempfile::tempdir()?;
        let process = start_controller_process(binary, lab, dir.path(), controllers).await?;
        let pid = process.id().unwrap_or_default();
        let cpu = cpu_until_idle(pid).await?;
        let memory = usage::memory(pid)?;
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        println!(
            "| {title} | {services} | {:.2} | {:.0} | {:.0} |",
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

async fn measure(binary: &str) -> BenchResult<()> {
    println!("load average before: {}\n", load_average());
    println!(
        "| allocation | request rate | Services allocated/s | p50, ms | p99, ms | CPU of the lab, ms per Service |"
    );
    println!("| --- | --- | --- | --- | --- | --- |");
    for (mode, rate) in [
        ("--allocation=transaction", None),
        ("--allocation=reconcile", None),
        ("--allocation=reconcile", Some(500)),
    ] {
        measure_allocation(binary, mode, 5_000, rate).await?;
    }
    println!(
        "\n| controllers (the lab allocates) | Services | CPU from start until idle, s | memory, MiB | peak, MiB |"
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
