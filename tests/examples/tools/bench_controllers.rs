//! Measures the controllers as a separate process, and prints tables without asserting anything. `hack/bench/controllers.sh` runs it.

use std::{
    error::Error,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use service_tests::{
    case::ServerOptions,
    measure::{
        load::{LoadConnection, LoadRequest, percentile, send_all, send_paced},
        readiness::SliceWatch,
        usage,
        workload::{self, WORKLOADS, Workload},
    },
    servers::{
        http::{Client, Target},
        launch::{Launcher, Server, kubeconfig_text, start_controllers},
        process::Process,
    },
};
use tokio::{process::Command, task::JoinSet, time::sleep};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const CONNECTIONS: usize = 8;
const COLD_START_TIMEOUT: Duration = Duration::from_mins(2);
/// `replace_pods` replaces the first pods of the workload, in this many steps of `PODS_PER_STEP` pods each.
const REPLACEMENT_STEPS: usize = 80;
const PODS_PER_STEP: usize = 25;
/// The controllers count as idle after this long without using CPU.
const IDLE_AFTER: Duration = Duration::from_millis(1500);

const HELP: &str = "usage: tools bench_controllers BINARY [--controllers=NAMES] [medium] [medium1ns] [large] [huge] [limit]   (default: all)
Environment variables:
  FLIP_SECONDS    for how many seconds the readiness of pods is changed (default: 60)
  FLIPS_A_SECOND  the number of readiness changes per second (default: 50)
  IDLE_SECONDS    for how many seconds the idle CPU time is measured (default: 30)
  SERVER_BINARY   the binary that runs the API server (default: BINARY). Set it to compare two builds of the
                  controllers against the same server";

/// The process that runs the controllers.
struct Controllers {
    process: Process,
}

/// The state that a rollout waits for after each status update.
#[derive(Clone, Copy)]
enum WaitsFor {
    /// The pods only get their IP addresses, and the rollout does not wait.
    Nothing,
    /// The rollout waits until the slices show this readiness.
    Ready(bool),
}

/// The number of pods in a rollout.
const ROLLOUT_PODS: usize = 350;

struct Bench<'a> {
    binary: &'a Path,
    controllers: &'a str,
    workload: Workload,
    server: Server,
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

impl Controllers {
    fn pid(&self) -> u32 {
        self.process.id().unwrap_or_default()
    }

    fn cpu(&self) -> BenchResult<Duration> {
        Ok(usage::cpu(self.pid())?)
    }

    fn report_memory(&self) -> BenchResult<()> {
        let memory = usage::memory(self.pid())?;
        println!("| memory: peak / afterwards | {:.1} / {:.1} MiB |", mib(memory.peak), mib(memory.resident));
        Ok(())
    }

    /// Waits until the controllers are idle, and returns their total CPU time.
    async fn wait_until_idle(&self) -> BenchResult<Duration> {
        let (mut last, mut since) = (self.cpu()?, Instant::now());
        loop {
            sleep(Duration::from_millis(50)).await;
            let now = self.cpu()?;
            if now.saturating_sub(last) > Duration::from_millis(15) {
                (last, since) = (now, Instant::now());
            } else if since.elapsed() > IDLE_AFTER {
                return Ok(now);
            }
        }
    }
}

impl Bench<'_> {
    fn target(&self) -> &Target {
        &self.server.target
    }

    /// Starts the controllers, and waits until their caches are filled.
    async fn start_controller_process(&self, name: &str) -> BenchResult<Controllers> {
        let dir = self.server.dir.path();
        let kubeconfig = dir.join("bench.kubeconfig");
        std::fs::write(&kubeconfig, kubeconfig_text(&self.target().url()))?;
        let mut command = Command::new(self.binary);
        command
            .arg("run")
            .arg(format!("--kubeconfig={}", kubeconfig.display()))
            .arg(format!("--controllers={}", self.controllers))
            .arg("--leader-elect=false")
            .env("TMPDIR", dir);
        let process = start_controllers(command, &dir.join(format!("{name}.log"))).await?;
        Ok(Controllers { process })
    }

    /// Returns the server's current resource version, which increases by one with each write.
    async fn resource_version(&self) -> BenchResult<u64> {
        let list = Client::new(self.target().clone()).get("/api/v1/namespaces?limit=1").await?.1;
        let text = list["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
        Ok(text.parse()?)
    }

    /// Creates the objects of the workload, and returns the size of one pod as JSON, in KiB.
    async fn create_workload(&self) -> BenchResult<f64> {
        for requests in self.workload.setup() {
            send_all(self.target(), requests, CONNECTIONS).await?;
        }
        let client = Client::new(self.target().clone());
        let page = client.get("/api/v1/namespaces/crowd-0/pods?limit=1").await?.1;
        Ok(page["items"][0].to_string().len() as f64 / 1024.0)
    }

    /// Changes pods' readiness at a fixed rate. Returns:
    ///
    /// - the CPU time per change, in milliseconds;
    /// - the sorted delays from each patch to its slice update;
    /// - the number of changes that were never published.
    async fn change_readiness(
        &self,
        running: &Controllers,
        slice_watch: &Arc<SliceWatch>,
    ) -> BenchResult<(f64, Vec<Duration>, usize)> {
        let rate = u32::try_from(env_number("FLIPS_A_SECOND", 50))?;
        let changes = usize::try_from(env_number("FLIP_SECONDS", 60) * u64::from(rate))?;
        let before = running.wait_until_idle().await?;
        let (start, workload) = (Instant::now(), self.workload);
        let mut tasks = JoinSet::new();
        for offset in 0..CONNECTIONS {
            let (mut connection, slice_watch) =
                (LoadConnection::connect(self.target()).await?, Arc::clone(slice_watch));
            tasks.spawn(async move {
                let (mut delays, mut waiters) = (Vec::new(), JoinSet::new());
                for number in (offset..changes).step_by(CONNECTIONS) {
                    let due = start + Duration::from_secs(number as u64) / rate;
                    tokio::time::sleep_until(due.into()).await;
                    // Each pod first becomes unready, and later ready again. The prime 7919 scatters the changes over the workload.
                    let changed_pods = workload.total_pods().min(changes / 2).max(1);
                    let (pod, ready) = (
                        number % changed_pods * 7919 % workload.total_pods(),
                        number / changed_pods % 2 == 1,
                    );
                    let sent = Instant::now();
                    connection.send(&workload.status(pod, ready)).await?;
                    let slice_watch = Arc::clone(&slice_watch);
                    waiters.spawn(async move {
                        let at = slice_watch.until(pod, ready, Duration::from_secs(30)).await;
                        at.map(|at| at.saturating_duration_since(sent))
                    });
                }
                while let Some(delay) = waiters.join_next().await {
                    delays.push(delay.ok().flatten());
                }
                Ok::<_, service_tests::measure::load::LoadError>(delays)
            });
        }
        let mut delays = Vec::new();
        while let Some(done) = tasks.join_next().await {
            delays.extend(done??);
        }
        let lost = delays.iter().filter(|delay| delay.is_none()).count();
        let mut delays: Vec<Duration> = delays.into_iter().flatten().collect();
        delays.sort_unstable();
        let cpu = running.wait_until_idle().await?.saturating_sub(before);
        Ok((millis(cpu) / changes as f64, delays, lost))
    }

    /// For 15 s, sends pod status updates that affect no endpoint. Returns the CPU time per update, in milliseconds.
    async fn send_irrelevant_updates(&self, running: &Controllers, per_second: u32) -> BenchResult<f64> {
        let before = running.wait_until_idle().await?;
        let (workload, updates) = (self.workload, usize::try_from(per_second)? * 15);
        let requests = (0..updates)
            .map(|n| workload.irrelevant_status(n * 7919 % workload.total_pods(), n + 1))
            .collect();
        send_paced(self.target(), requests, CONNECTIONS, per_second).await?;
        let cpu = running.wait_until_idle().await?.saturating_sub(before);
        Ok(millis(cpu) / updates as f64)
    }

    /// Replaces 2,000 pods in 80 steps of 25, and returns the number of slice writes.
    async fn replace_pods(&self, running: &Controllers, slice_watch: &SliceWatch) -> BenchResult<usize> {
        let workload = self.workload;
        running.wait_until_idle().await?;
        let before = slice_watch.events();
        for step in 0..REPLACEMENT_STEPS {
            let old: Vec<usize> = (step * PODS_PER_STEP..(step + 1) * PODS_PER_STEP).collect();
            let new: Vec<usize> = old.iter().map(|pod| pod + workload.total_pods()).collect();
            let mut requests: Vec<LoadRequest> = old.iter().map(|pod| workload.deletion(*pod)).collect();
            requests.extend(new.iter().map(|pod| workload.creation(*pod)));
            send_all(self.target(), requests, CONNECTIONS).await?;
            send_all(self.target(), new.iter().map(|pod| workload.status(*pod, true)).collect(), CONNECTIONS)
                .await?;
            sleep(Duration::from_millis(500)).await;
        }
        running.wait_until_idle().await?;
        Ok(slice_watch.events() - before)
    }

    /// Measures a cold start, when no slices exist yet, and then stops the controllers.
    async fn report_cold_start(&self, slice_watch: &SliceWatch) -> BenchResult<()> {
        let started = Instant::now();
        let cold = self.start_controller_process("cold").await?;
        let pods = self.workload.total_pods();
        if !slice_watch.until_ready(pods, COLD_START_TIMEOUT).await {
            return Err(format!("only {} of {pods} endpoints were published", slice_watch.ready()).into());
        }
        let elapsed = started.elapsed();
        let cpu = cold.wait_until_idle().await?;
        println!(
            "| cold start, CPU | {:.2} s ({:.2} s until all slices exist) |",
            cpu.as_secs_f64(),
            elapsed.as_secs_f64()
        );
        cold.report_memory()?;
        cold.process.terminate().await?;
        Ok(())
    }

    /// Measures a restart, when everything is already up to date, and returns the running controllers.
    async fn report_restart(&self) -> BenchResult<Controllers> {
        let before = self.resource_version().await?;
        let running = self.start_controller_process("warm").await?;
        let cpu = running.wait_until_idle().await?;
        println!(
            "| restart: writes; CPU; peak memory | {}; {:.2} s; {:.1} MiB |",
            self.resource_version().await? - before,
            cpu.as_secs_f64(),
            mib(usage::memory(running.pid())?.peak)
        );
        Ok(running)
    }

    /// Rolls out 350 pods behind a new Service over 8 s. Each pod gets an IP address and becomes ready a second later. Afterwards, 100
    /// of the pods become unready. Prints the number of slice writes in the rollout, and how long readiness changes took to reach a slice.
    async fn report_roll_out(&self, running: &Controllers, slice_watch: &Arc<SliceWatch>) -> BenchResult<()> {
        running.wait_until_idle().await?;
        send_all(self.target(), vec![workload::roll_out_service()], 1).await?;
        let pods: Vec<usize> = (0..ROLLOUT_PODS).map(workload::roll_out_pod).collect();
        send_all(
            self.target(),
            pods.iter().map(|pod| workload::roll_out_creation(*pod)).collect(),
            CONNECTIONS,
        )
        .await?;
        running.wait_until_idle().await?;
        let before = slice_watch.events();
        let rate = u32::try_from(ROLLOUT_PODS)? / 8;
        let start = Instant::now();
        let (_, ready) = tokio::try_join!(
            self.measure_publish_delays(&pods, slice_watch, start, rate, WaitsFor::Nothing),
            self.measure_publish_delays(
                &pods,
                slice_watch,
                start + Duration::from_secs(1),
                rate,
                WaitsFor::Ready(true)
            ),
        )?;
        running.wait_until_idle().await?;
        println!("| {ROLLOUT_PODS} pods over 8 s: slice writes | {} |", slice_watch.events() - before);
        let unready = self
            .measure_publish_delays(&pods[..100], slice_watch, Instant::now(), 10, WaitsFor::Ready(false))
            .await?;
        for (readiness, delays) in [("ready", ready), ("not ready", unready)] {
            println!(
                "| {readiness}, status patch to slice: p50 / p99 | {:.1} / {:.1} ms |",
                millis(percentile(&delays, 0.5)),
                millis(percentile(&delays, 0.99))
            );
        }
        Ok(())
    }

    /// Patches the status of `rate` pods per second, starting at the time `start`. Returns the sorted delays until the slices show each
    /// change.
    async fn measure_publish_delays(
        &self,
        pods: &[usize],
        slice_watch: &Arc<SliceWatch>,
        start: Instant,
        rate: u32,
        waits_for: WaitsFor,
    ) -> BenchResult<Vec<Duration>> {
        let mut connection = LoadConnection::connect(self.target()).await?;
        let mut waiters = JoinSet::new();
        for (number, pod) in (0_u64..).zip(pods) {
            tokio::time::sleep_until((start + Duration::from_secs(number) / rate).into()).await;
            let ready = matches!(waits_for, WaitsFor::Ready(true));
            let sent = Instant::now();
            connection.send(&workload::roll_out_status(*pod, ready)).await?;
            if let WaitsFor::Ready(ready) = waits_for {
                let (slice_watch, pod) = (Arc::clone(slice_watch), *pod);
                waiters.spawn(async move {
                    let at = slice_watch.until(pod, ready, Duration::from_secs(30)).await;
                    at.map(|at| at.saturating_duration_since(sent))
                });
            }
        }
        let mut delays = Vec::new();
        while let Some(delay) = waiters.join_next().await {
            delays.extend(delay.ok().flatten());
        }
        delays.sort_unstable();
        Ok(delays)
    }

    async fn report_load(&self, running: &Controllers, slice_watch: &Arc<SliceWatch>) -> BenchResult<()> {
        let (idle, cpu_before) = (env_number("IDLE_SECONDS", 30), running.cpu()?);
        sleep(Duration::from_secs(idle)).await;
        println!(
            "| idle CPU in {idle} s | {:.2} s |",
            running.cpu()?.saturating_sub(cpu_before).as_secs_f64()
        );
        for per_second in [50, 200, 1000] {
            let cpu = self.send_irrelevant_updates(running, per_second).await?;
            println!("| irrelevant status update at {per_second}/s, CPU | {cpu:.3} ms |");
        }
        let (per_change, delays, lost) = self.change_readiness(running, slice_watch).await?;
        println!("| readiness change at {}/s, CPU | {per_change:.3} ms |", env_number("FLIPS_A_SECOND", 50));
        println!(
            "| status patch to slice: p50 / p99 / max; lost | {:.1} / {:.1} / {:.1} ms; {lost} |",
            millis(percentile(&delays, 0.5)),
            millis(percentile(&delays, 0.99)),
            millis(percentile(&delays, 1.0))
        );
        self.report_roll_out(running, slice_watch).await?;
        if self.workload.name == "huge" {
            let writes = self.replace_pods(running, slice_watch).await?;
            println!("| 2,000 pods replaced in 80 steps: slice writes | {writes} |");
        }
        running.report_memory()
    }
}

async fn bench_workload(binary: &Path, controllers: &str, workload: Workload) -> BenchResult<()> {
    let options = ServerOptions {
        service_cidrs: vec!["10.96.0.0/12".to_owned()],
        node_port_range: "30000-32767".to_owned(),
    };
    let server_binary = std::env::var_os("SERVER_BINARY").map_or_else(|| binary.to_owned(), PathBuf::from);
    let server = Launcher::Binary(server_binary).start(&options, &["--controllers", "none"]).await?;
    let bench = Bench { binary, controllers, workload, server };
    let size = bench.create_workload().await?;
    println!(
        "## {}: {} Services x {} pods in {} namespaces, a pod of {size:.1} KiB; {controllers}\n",
        workload.name, workload.services, workload.pods, workload.namespaces
    );
    println!("| what | figure |\n| --- | --- |");
    let slice_watch = Arc::new(SliceWatch::follow(bench.target()).await?);
    bench.report_cold_start(&slice_watch).await?;
    let running = bench.report_restart().await?;
    bench.report_load(&running, &slice_watch).await?;
    running.process.terminate().await?;
    println!();
    drop(slice_watch);
    bench.server.stop().await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> ExitCode {
    let (flags, mut names): (Vec<String>, Vec<String>) =
        crate::command_line().skip(1).partition(|argument| argument.starts_with('-'));
    let controllers = flags.iter().find_map(|flag| flag.strip_prefix("--controllers="));
    let controllers = controllers.unwrap_or("endpointslice-controller,endpoints-controller");
    if names.is_empty() || flags.iter().any(|flag| !flag.starts_with("--controllers=")) {
        eprintln!("{HELP}");
        return ExitCode::from(2);
    }
    let binary = PathBuf::from(names.remove(0));
    for workload in WORKLOADS {
        if (names.is_empty() || names.iter().any(|name| name == workload.name))
            && let Err(error) = bench_workload(&binary, controllers, workload).await
        {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
