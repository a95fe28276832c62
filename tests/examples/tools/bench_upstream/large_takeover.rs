//! Compares a planned change of leader with a cold start of the same program, in a cluster with one large Service.
//!
//! In both cases, a pod becomes unready while no replica is the leader. The benchmark measures the time until the pod's EndpointSlice shows
//! the change.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use service_tests::measure::load::send_all;
use service_tests::measure::ready_addresses::ReadyAddressWatch;
use service_tests::measure::usage;
use service_tests::measure::workload::{self, Workload};
use service_tests::servers::api_server::ranges;
use service_tests::servers::http::Client;
use service_tests::servers::launch::kubeconfig_text;
use service_tests::servers::process::Process;
use service_tests::servers::real_server::RealServer;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::scenario::{CONNECTIONS, QUIET_PERIOD, spawn_with};
use super::takeover::{ELECTION_FLAGS, LEASE_PATH, NAMESPACE, RETRY_PERIOD, TIMEOUT};
use super::{BenchResult, median, parse_turn};

const MEASURES: [&str; 7] = [
    "Cold start: until the write, s",
    "Takeover: from acquiring the Lease until the write, s",
    "Ratio of takeover to cold start: time",
    "Cold start: peak memory, MiB",
    "Takeover: peak memory, MiB",
    "Ratio of takeover to cold start: memory",
    "From SIGTERM until the write, s",
];

/// The [`MEASURES`] of one *turn*, which is one measured run of a command: a cold start, followed by a change of leader.
type Turn = [f64; MEASURES.len()];

struct Cluster<'a> {
    server: &'a RealServer,
    client: Client,
    workload: Workload,
    /// The ready addresses in the Service's EndpointSlices.
    slices: ReadyAddressWatch,
    /// How many pods have been made unready.
    unready_pods: usize,
}

pub(crate) async fn compare(assets: &Path) -> BenchResult<()> {
    let pods = std::env::var("PODS").map_or(Ok(5000), |pods| pods.parse())?;
    let workload = Workload { name: "large", services: 1, pods, namespaces: 1 };
    let server = RealServer::start(assets, &ranges()).await?;
    for requests in workload.setup() {
        send_all(&server.target, requests, CONNECTIONS).await?;
    }
    let [slices, _] = ReadyAddressWatch::watch_slices_and_endpoints(&server.target, NAMESPACE).await?;
    let mut cluster = Cluster {
        server: &server,
        client: Client::new(server.target.clone()),
        workload,
        slices,
        unready_pods: 0,
    };
    let mut results: Vec<(String, Vec<Turn>)> = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse_turn(&line)?;
        let stuck = |_| format!("`{command}` is stuck");
        if results.is_empty() {
            timeout(TIMEOUT, cluster.create_slices(command)).await.map_err(stuck)??;
        }
        let turn = timeout(TIMEOUT, cluster.measure_turn(command)).await.map_err(stuck)??;
        eprintln!("{name}: {turn:.2?}");
        match results.iter_mut().find(|(existing, _)| existing == name) {
            Some((_, turns)) => turns.push(turn),
            None => results.push((name.to_owned(), vec![turn])),
        }
    }
    print_table(pods, &results);
    // An open watch would delay the shutdown.
    drop(cluster);
    Ok(server.stop().await?)
}

fn print_table(pods: usize, results: &[(String, Vec<Turn>)]) {
    let names: Vec<&str> = results.iter().map(|(name, _)| name.as_str()).collect();
    println!(
        "\n| A Service with {pods} pods | {} |\n|{}",
        names.join(" | "),
        " --- |".repeat(names.len() + 1)
    );
    for (row, measure) in MEASURES.iter().enumerate() {
        print!("| {measure} |");
        for (_, turns) in results {
            print!(" {:.2} |", median(turns.iter().map(|turn| turn[row])));
        }
        println!();
    }
}

impl Cluster<'_> {
    /// Runs the command once to create the slices, so that even the first cold start finds existing slices.
    async fn create_slices(&self, command: &str) -> BenchResult<()> {
        let (process, _dir) = self.spawn(command)?;
        for pod in (0..self.workload.pods).step_by(50) {
            self.slices.until_ready_in(&self.address(pod).await?, 1).await?;
        }
        sleep(QUIET_PERIOD).await;
        Ok(process.kill().await?)
    }

    async fn measure_turn(&mut self, command: &str) -> BenchResult<Turn> {
        // Delete the Lease of the previous turn, or the first process would wait for that Lease to expire.
        self.client.call("DELETE", LEASE_PATH, &Value::Null).await?;
        let address = self.make_a_pod_unready().await?;
        self.collect_garbage().await?;
        let started = Instant::now();
        let (leader, _leader_dir) = self.spawn(command)?;
        let cold_start = self.slices.until_ready_in(&address, 0).await? - started;

        let (standby, _standby_dir) = self.spawn(command)?;
        sleep(cold_start + QUIET_PERIOD).await;
        let cold_memory = peak_memory(&leader)?;
        self.collect_garbage().await?;
        // The standby polls the Lease periodically. Without this random wait, SIGTERM would always arrive at the same point in that period.
        sleep(RETRY_PERIOD.mul_f64(rand::random())).await;
        let first_holder = self.lease_holder().await?;
        let signalled = Instant::now();
        leader.terminate().await?;
        let address = self.make_a_pod_unready().await?;
        // The measurement starts at the last poll that found no new holder, so that it includes all of the new leader's work.
        let mut elected = signalled;
        loop {
            let polled = Instant::now();
            let lease_holder = self.lease_holder().await?;
            if !lease_holder.is_empty() && lease_holder != first_holder {
                break;
            }
            elected = polled;
            sleep(Duration::from_millis(10)).await;
        }
        let written = self.slices.until_ready_in(&address, 0).await?;
        sleep(QUIET_PERIOD).await;
        let memory = peak_memory(&standby)?;
        standby.kill().await?;

        let [cold_start, takeover, from_signal] =
            [cold_start, written - elected, written - signalled].map(|time| time.as_secs_f64());
        Ok([
            cold_start,
            takeover,
            takeover / cold_start,
            cold_memory,
            memory,
            memory / cold_memory,
            from_signal,
        ])
    }

    fn spawn(&self, command: &str) -> BenchResult<(Process, TempDir)> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&self.server.target.url()))?;
        Ok((spawn_with(command, ELECTION_FLAGS, dir.path())?, dir))
    }

    /// Makes the next pod unready. Returns the pod's address, which is still published as ready.
    async fn make_a_pod_unready(&mut self) -> BenchResult<String> {
        let address = self.address(self.unready_pods).await?;
        self.slices.until_ready_in(&address, 1).await?;
        send_all(&self.server.target, vec![self.workload.status(self.unready_pods, false)], 1).await?;
        self.unready_pods += 1;
        Ok(address)
    }

    async fn address(&self, pod: usize) -> BenchResult<String> {
        let (_, pod) =
            self.client.get(&format!("/api/v1/namespaces/{NAMESPACE}/pods/{}", workload::name(pod))).await?;
        Ok(pod["status"]["podIP"].as_str().ok_or("PODS is too small for this many turns")?.to_owned())
    }

    async fn lease_holder(&self) -> BenchResult<String> {
        Ok(self.client.get(LEASE_PATH).await?.1["spec"]["holderIdentity"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    /// Makes kube-apiserver collect its garbage now, so that a collection is less likely to fall into one of the measurements.
    async fn collect_garbage(&self) -> BenchResult<()> {
        self.client.get("/debug/pprof/heap?gc=1").await?;
        Ok(())
    }
}

/// Returns the peak resident memory of a process, in MiB.
fn peak_memory(process: &Process) -> BenchResult<f64> {
    Ok(usage::memory(process.id().ok_or("the process has exited")?)?.peak as f64 / f64::from(1 << 20))
}
