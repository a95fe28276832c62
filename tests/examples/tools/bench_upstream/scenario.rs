//! Runs one controller manager against the server. Such a run is called a *turn*, and the cost of each of its phases is measured.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::Value;
use service_tests::{
    measure::{
        load::{LoadRequest, send_all, send_paced},
        readiness::SliceWatch,
        usage,
        workload::{WORKLOADS, Workload},
    },
    servers::{
        api_server::ranges, http::Client, launch::kubeconfig_text, process::Process, real_server::RealServer,
    },
};
use tempfile::TempDir;
use tokio::{process::Command, time::sleep};

use super::{BenchResult, relay::Relay};

pub(crate) const WORKLOAD: Workload = WORKLOADS[0];
pub(crate) const CONNECTIONS: usize = 8;
/// The number of pod updates in each phase, and the rate at which they are sent.
pub(crate) const UPDATES: usize = 500;
pub(crate) const PER_SECOND: u32 = 50;
/// A phase ends after this long without traffic.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// kube-controller-manager can pause while it starts its controllers, so a quiet period alone does not show that it has started.
const START_OF_ALL_CONTROLLERS: Duration = Duration::from_secs(20);
pub(crate) const PHASES: [&str; 4] = ["Cold start", "Restart", "Readiness changes", "Irrelevant updates"];
pub(crate) const MEASURES: [&str; 6] =
    ["CPU, ms", "API server CPU, ms", "sent, kB", "received, kB", "server writes", "peak memory, MiB"];

/// The [`MEASURES`] of one phase.
pub(crate) type Cost = [f64; MEASURES.len()];

pub(crate) struct Scenario {
    pub(crate) server: RealServer,
    client: Client,
    relay: Arc<Relay>,
    dir: TempDir,
    turns: usize,
}

/// Starts a controller manager without leader election. The process uses the file `kubeconfig` in `dir`.
pub(crate) fn spawn(command: &str, dir: &Path) -> BenchResult<Process> {
    spawn_with(command, "--leader-elect=false", dir)
}

/// Like `spawn`, but with the given leader election flags.
pub(crate) fn spawn_with(command: &str, election: &str, dir: &Path) -> BenchResult<Process> {
    spawn_command(
        &format!("{command} --controllers=endpointslice-controller,endpoints-controller {election}"),
        dir,
        "log",
    )
}

/// Starts a command that chooses its own controllers. It writes to the file `log` in `dir`.
fn spawn_command(command: &str, dir: &Path, log: &str) -> BenchResult<Process> {
    let mut shell = Command::new("sh");
    shell
        .arg("-c")
        .arg(format!("exec {command} --bind-address=127.0.0.1 --secure-port=0 --kubeconfig=\"$0\""))
        .arg(dir.join("kubeconfig"));
    Ok(Process::start(shell, &dir.join(log))?)
}

/// The number of writes that the server has stored.
pub(crate) async fn revision(client: &Client) -> BenchResult<u32> {
    let (_, list) = client.get("/api/v1/namespaces?limit=1").await?;
    Ok(list["metadata"]["resourceVersion"].as_str().unwrap_or_default().parse()?)
}

/// The prime 7919 scatters consecutive numbers over the workload's pods.
fn scattered_pod(number: usize) -> usize {
    number * 7919 % WORKLOAD.total_pods()
}

/// The first half of these updates makes pods unready, and the second half makes the same pods ready again.
fn readiness_changes() -> Vec<LoadRequest> {
    let half = UPDATES / 2;
    (0..UPDATES).map(|number| WORKLOAD.status(scattered_pod(number % half), number >= half)).collect()
}

impl Scenario {
    pub(crate) async fn start(assets: &Path) -> BenchResult<Self> {
        let server = RealServer::start(assets, &ranges()).await?;
        for requests in WORKLOAD.setup() {
            send_all(&server.target, requests, CONNECTIONS).await?;
        }
        let (relay, dir) = (Relay::start(server.target.authority.clone()).await?, tempfile::tempdir()?);
        std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&relay.url))?;
        Ok(Self { client: Client::new(server.target.clone()), server, relay, dir, turns: 0 })
    }

    /// Runs the shell command through the [`PHASES`].
    pub(crate) async fn measure_turn(&mut self, command: &str) -> BenchResult<[Cost; PHASES.len()]> {
        for namespace in 0..WORKLOAD.namespaces {
            for (group, resource) in [("apis/discovery.k8s.io", "endpointslices"), ("api", "endpoints")] {
                let path = format!("/{group}/v1/namespaces/crowd-{namespace}/{resource}");
                self.client.call("DELETE", &path, &Value::Null).await?;
            }
        }
        let (process, cold) = self.measure_startup(command).await?;
        process.kill().await?;
        self.expect_all_endpoints(command).await?;
        let [restart, readiness, irrelevant] = self.measure_warm_turn(command).await?;
        Ok([cold, restart, readiness, irrelevant])
    }

    /// Runs the shell command through the phases that follow the cold start.
    pub(crate) async fn measure_warm_turn(&mut self, command: &str) -> BenchResult<[Cost; 3]> {
        self.turns += 1;
        let (process, restart) = self.measure_startup(command).await?;
        let readiness = self.measure_updates(&process, readiness_changes()).await?;
        let irrelevant_updates =
            (0..UPDATES).map(|number| WORKLOAD.irrelevant_status(scattered_pod(number), self.turns));
        let irrelevant = self.measure_updates(&process, irrelevant_updates.collect()).await?;
        process.kill().await?;
        Ok([restart, readiness, irrelevant])
    }

    /// Runs the shell commands at the same time. Returns the cost of each process in the start, and in the readiness changes.
    pub(crate) async fn measure_together(&self, commands: &[&str]) -> BenchResult<Vec<[Cost; 2]>> {
        let before = self.begin_phase(None).await?;
        let mut processes = Vec::new();
        for (number, command) in commands.iter().enumerate() {
            processes.push(spawn_command(command, self.dir.path(), &format!("log-{number}"))?);
        }
        sleep(START_OF_ALL_CONTROLLERS).await;
        let mut starts = Vec::new();
        for process in &mut processes {
            process.check_running()?;
            starts.push(self.end_phase(process, before).await?);
        }
        let mut befores = Vec::new();
        for process in &processes {
            befores.push(self.begin_phase(process.id()).await?);
        }
        send_paced(&self.server.target, readiness_changes(), CONNECTIONS, PER_SECOND).await?;
        let mut costs = Vec::new();
        for ((process, start), before) in processes.iter().zip(starts).zip(befores) {
            costs.push([start, self.end_phase(process, before).await?]);
        }
        // Another controller could have deleted the pods, or marked them as unready.
        self.expect_all_endpoints(&commands.join(" & ")).await?;
        for process in processes {
            process.kill().await?;
        }
        Ok(costs)
    }

    async fn expect_all_endpoints(&self, command: &str) -> BenchResult<()> {
        let slice_watch = SliceWatch::follow(&self.server.target).await?;
        if !slice_watch.until_ready(WORKLOAD.total_pods(), Duration::from_mins(1)).await {
            return Err(format!("`{command}` published only {} endpoints", slice_watch.ready()).into());
        }
        Ok(())
    }

    async fn measure_startup(&self, command: &str) -> BenchResult<(Process, Cost)> {
        let before = self.begin_phase(None).await?;
        // Every pod is larger than 1 kB, so a process that lists the pods receives enough bytes to pass this threshold.
        let listing_threshold = self.relay.bytes().1 + WORKLOAD.total_pods() as u64 * 1000;
        let mut process = spawn(command, self.dir.path())?;
        while self.relay.bytes().1 < listing_threshold {
            process.check_running()?;
            sleep(Duration::from_millis(50)).await;
        }
        let cost = self.end_phase(&process, before).await?;
        Ok((process, cost))
    }

    async fn measure_updates(&self, process: &Process, requests: Vec<LoadRequest>) -> BenchResult<Cost> {
        let before = self.begin_phase(process.id()).await?;
        send_paced(&self.server.target, requests, CONNECTIONS, PER_SECOND).await?;
        self.end_phase(process, before).await
    }

    /// Begins a phase, and returns the current counters. The server first collects its garbage, so that this phase does not pay for the
    /// garbage of the previous phase.
    async fn begin_phase(&self, pid: Option<u32>) -> BenchResult<Cost> {
        self.client.get("/debug/pprof/heap?gc=1").await?;
        self.counters(pid).await
    }

    async fn end_phase(&self, process: &Process, before: Cost) -> BenchResult<Cost> {
        let (mut received, mut since) = (0, Instant::now());
        while since.elapsed() < QUIET_PERIOD {
            sleep(Duration::from_millis(50)).await;
            // Ignore small amounts of traffic, because pings and bookmarks arrive even when the process is idle.
            if self.relay.bytes().1 > received + 2000 {
                (received, since) = (self.relay.bytes().1, Instant::now());
            }
        }
        let after = self.counters(process.id()).await?;
        let mut cost: Cost = std::array::from_fn(|index| after[index] - before[index]);
        let [.., peak] = &mut cost;
        *peak = usage::memory(process.id().unwrap_or_default())?.peak as f64 / f64::from(1 << 20);
        Ok(cost)
    }

    /// Returns the running totals in the order of [`MEASURES`]. The peak memory is left at 0, because `end_phase` fills it in.
    async fn counters(&self, pid: Option<u32>) -> BenchResult<Cost> {
        let cpu =
            |pid: Option<u32>| pid.map_or(Ok(0.0), |pid| usage::cpu(pid).map(|cpu| cpu.as_secs_f64() * 1e3));
        let version = revision(&self.client).await?.into();
        let (sent, received) = self.relay.bytes();
        Ok([cpu(pid)?, cpu(self.server.pid())?, sent as f64 / 1e3, received as f64 / 1e3, version, 0.0])
    }
}
