//! Measures the embedded API server as a whole process, and prints tables without asserting anything. `hack/bench/lab.sh` runs it.

use std::{
    error::Error,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use service_tests::{
    case::ServerOptions,
    measure::{
        load::{creations, deletions, percentile, send_all},
        usage, watch_latency,
    },
    servers::launch::{Launcher, Server},
};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const NAMESPACE: &str = "default";
const CONNECTIONS: usize = 8;
/// The number of usable addresses in a /16.
const ADDRESSES: usize = 65_534;

const HELP: &str = "usage: tools bench_lab BINARY [fill] [rate] [start] [watch]   (default: all)";

struct Bench {
    launcher: Launcher,
    options: ServerOptions,
}

impl Bench {
    async fn start_server(&self, data_dir: Option<&str>) -> BenchResult<Server> {
        let mut flags = vec!["--controllers", "none"];
        flags.extend(data_dir.iter().flat_map(|dir| ["--data-dir", dir]));
        Ok(self.launcher.start(&self.options, &flags).await?)
    }
}

fn pid(server: &Server) -> u32 {
    server.process.id().unwrap_or_default()
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Measures the server's CPU time to create and delete one Service, at several utilisation levels of a /16.
async fn measure_cpu_by_utilisation(bench: &Bench) -> BenchResult<()> {
    const SERVICES_PER_LEVEL: usize = 4_000;
    println!("## Server CPU per Service created and deleted, /16, {CONNECTIONS} connections\n");
    println!(
        "| addresses in use | CPU, ms per create and delete | create p99, ms | delete p99, ms | memory, MiB |"
    );
    println!("| --- | --- | --- | --- | --- |");
    let server = bench.start_server(None).await?;
    let mut allocated = 0;
    for percent in [0, 10, 50, 90] {
        let wanted = ADDRESSES * percent / 100;
        send_all(&server.target, creations(NAMESPACE, "f", allocated..wanted), CONNECTIONS).await?;
        allocated = wanted;
        let before = usage::cpu(pid(&server))?;
        let created =
            send_all(&server.target, creations(NAMESPACE, "x", 0..SERVICES_PER_LEVEL), CONNECTIONS).await?;
        let deleted =
            send_all(&server.target, deletions(NAMESPACE, "x", 0..SERVICES_PER_LEVEL), CONNECTIONS).await?;
        let cpu = usage::cpu(pid(&server))?.saturating_sub(before);
        println!(
            "| {percent} % | {:.3} | {:.2} | {:.2} | {:.0} |",
            millis(cpu) / SERVICES_PER_LEVEL as f64,
            millis(created.percentile(0.99)),
            millis(deleted.percentile(0.99)),
            mib(usage::memory(pid(&server))?.resident)
        );
    }
    server.stop().await?;
    println!();
    Ok(())
}

/// Measures the rate and the latency of creates.
async fn measure_create_rate(bench: &Bench) -> BenchResult<()> {
    const SERVICES: usize = 20_000;
    println!("## {SERVICES} Services created over {CONNECTIONS} connections, empty /16\n");
    println!(
        "| storage | creates/s | p50, ms | p99, ms | max, ms | CPU, ms per create |\n| --- | --- | --- | --- | --- | --- |"
    );
    let dir = tempfile::tempdir()?;
    let path = dir.path().to_string_lossy().into_owned();
    for (name, data_dir) in [("memory", None), ("data directory", Some(path.as_str()))] {
        let server = bench.start_server(data_dir).await?;
        let before = usage::cpu(pid(&server))?;
        let timings = send_all(&server.target, creations(NAMESPACE, "r", 0..SERVICES), CONNECTIONS).await?;
        let cpu = usage::cpu(pid(&server))?.saturating_sub(before);
        println!(
            "| {name} | {:.0} | {:.2} | {:.2} | {:.2} | {:.3} |",
            timings.rate(),
            millis(timings.percentile(0.5)),
            millis(timings.percentile(0.99)),
            millis(timings.percentile(1.0)),
            millis(cpu) / SERVICES as f64
        );
        server.stop().await?;
    }
    println!();
    Ok(())
}

/// Measures the time from the start of the process until `/readyz` succeeds, and the memory usage.
async fn measure_startup(bench: &Bench) -> BenchResult<()> {
    const SERVICES: usize = 50_000;
    println!("## Start and memory\n");
    println!("| what | ready after, s | resident, MiB | peak, MiB |\n| --- | --- | --- | --- |");
    let dir = tempfile::tempdir()?;
    let path = dir.path().to_string_lossy().into_owned();
    let print_row = |title: &str, ready: Option<Duration>, server: &Server| -> BenchResult<()> {
        let memory = usage::memory(pid(server))?;
        let ready = ready.map_or("-".to_owned(), |ready| format!("{:.2}", ready.as_secs_f64()));
        println!("| {title} | {ready} | {:.0} | {:.0} |", mib(memory.resident), mib(memory.peak));
        Ok(())
    };
    let started = Instant::now();
    let server = bench.start_server(None).await?;
    print_row("empty, in memory", Some(started.elapsed()), &server)?;
    send_all(&server.target, creations(NAMESPACE, "m", 0..SERVICES), CONNECTIONS).await?;
    print_row(&format!("{SERVICES} Services created, in memory"), None, &server)?;
    server.stop().await?;
    let started = Instant::now();
    let server = bench.start_server(Some(&path)).await?;
    print_row("empty, data directory", Some(started.elapsed()), &server)?;
    send_all(&server.target, creations(NAMESPACE, "m", 0..SERVICES), CONNECTIONS).await?;
    print_row(&format!("{SERVICES} Services created, data directory"), None, &server)?;
    server.stop().await?;
    let started = Instant::now();
    let server = bench.start_server(Some(&path)).await?;
    print_row(&format!("started with {SERVICES} Services"), Some(started.elapsed()), &server)?;
    server.stop().await?;
    println!();
    Ok(())
}

/// Measures the delay and the loss of watch events while Services are created.
async fn measure_watch_latency(bench: &Bench) -> BenchResult<()> {
    const WATCHERS: usize = 10;
    const RATE: u32 = 2_000;
    const SERVICES: usize = 20_000;
    println!("## {WATCHERS} watchers of Services while creating {SERVICES} at {RATE}/s\n");
    println!(
        "| creates/s | events | lost | p50, ms | p99, ms | max, ms |\n| --- | --- | --- | --- | --- | --- |"
    );
    let server = bench.start_server(None).await?;
    let requests = creations(NAMESPACE, "w", 0..SERVICES);
    let observed =
        watch_latency::watch_while_creating(&server.target, NAMESPACE, requests, WATCHERS, RATE).await?;
    println!(
        "| {:.0} | {} | {} | {:.2} | {:.2} | {:.2} |\n",
        observed.rate,
        observed.delays.len(),
        observed.lost,
        millis(percentile(&observed.delays, 0.5)),
        millis(percentile(&observed.delays, 0.99)),
        millis(percentile(&observed.delays, 1.0))
    );
    server.stop().await?;
    Ok(())
}

async fn run_benchmarks(binary: PathBuf, chosen: &[String]) -> BenchResult<()> {
    let options = ServerOptions {
        service_cidrs: vec!["10.96.0.0/16".to_owned()],
        node_port_range: "30000-32767".to_owned(),
    };
    let bench = Bench { launcher: Launcher::Binary(binary), options };
    let is_selected = |name: &str| chosen.is_empty() || chosen.iter().any(|chosen| chosen == name);
    if is_selected("fill") {
        measure_cpu_by_utilisation(&bench).await?;
    }
    if is_selected("rate") {
        measure_create_rate(&bench).await?;
    }
    if is_selected("start") {
        measure_startup(&bench).await?;
    }
    if is_selected("watch") {
        measure_watch_latency(&bench).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> ExitCode {
    let mut arguments = crate::command_line().skip(1);
    let Some(binary) = arguments.next().filter(|argument| !argument.starts_with('-')) else {
        eprintln!("{HELP}");
        return ExitCode::from(2);
    };
    match run_benchmarks(PathBuf::from(binary), &arguments.collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
