//! Compares two *stacks*, which are sets of processes that store Services and allocate their cluster IPs and node ports. The first stack is
//! kube-apiserver with etcd. The second is our allocation controller with the lab, which only stores objects.
//!
//! One client creates a NodePort Service, waits until a watch shows its cluster IP and node port, and deletes the Service. The benchmark
//! alternates between the stacks.

use std::path::Path;
use std::time::{Duration, Instant};

use http::Method;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use service_tests::case::ServerOptions;
use service_tests::measure::load::{LoadConnection, LoadRequest, deletions, percentile, send_all};
use service_tests::measure::usage;
use service_tests::servers::http::{Client, Target, request};
use service_tests::servers::lab::{Lab, SERVICES, service};
use service_tests::servers::process::Process;
use service_tests::servers::real_server::RealServer;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::{BenchResult, CONNECTIONS, NAMESPACE, cpu_until_idle, load_average, start_controller_process};

const ROUNDS: usize = 5;
const SERVICES_PER_ROUND: usize = 200;

/// The ranges that the stacks allocate from, and the table rows that are measured with these ranges.
struct Scenario {
    cidr: &'static str,
    node_ports: &'static str,
    /// The title of each row, and the number of Services that exist while the row is measured.
    rows: [(&'static str, usize); 2],
}

const SCENARIOS: [Scenario; 2] = [
    Scenario {
        cidr: "10.96.0.0/22",
        node_ports: "30000-31021",
        rows: [("Empty ranges of 1,022 addresses and ports", 0), ("The same ranges, 99% full", 1011)],
    },
    Scenario {
        cidr: "10.96.0.0/16",
        node_ports: "10000-32767",
        rows: [("1,000 Services in a /16", 1000), ("10,000 Services in a /16", 10_000)],
    },
];

/// The processes of a stack. They are killed when this value is dropped.
enum Processes {
    Upstream(RealServer),
    Ours { lab: Box<Lab>, controller: Process, _dir: TempDir },
}

struct Stack {
    name: String,
    target: Target,
    processes: Processes,
    /// Receives a Service's name and the time of the event whenever the watch shows a Service with a cluster IP and a node port.
    allocated: mpsc::UnboundedReceiver<(String, Instant)>,
}

/// The CPU time and latencies of one stack, for one row of the printed table.
#[derive(Clone, Default)]
struct Cost {
    cpu: Duration,
    controller_cpu: Duration,
    latencies: Vec<Duration>,
}

/// Prints a table that compares kube-apiserver with each of `binaries`.
pub(super) async fn compare(binaries: &[String]) -> BenchResult<()> {
    let assets = std::env::var("KUBEBUILDER_ASSETS").map_err(|_| "KUBEBUILDER_ASSETS is not set")?;
    println!("load average before: {}\n", load_average());
    println!(
        "| Case | Stack | CPU, ms | Ratio | The controller's CPU, ms | p50, ms | p99, ms | Ratio at p99 |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- |");
    for scenario in &SCENARIOS {
        let mut stacks = vec![Stack::upstream(Path::new(&assets), scenario).await?];
        for binary in binaries {
            stacks.push(Stack::ours(binary, scenario).await?);
        }
        let mut existing = 0;
        for (row, services) in scenario.rows {
            for stack in &mut stacks {
                stack.add_background_services(existing..services).await?;
            }
            existing = services;
            let mut costs = vec![Cost::default(); stacks.len()];
            for round in 0..ROUNDS {
                for (stack, cost) in stacks.iter_mut().zip(&mut costs) {
                    stack.measure_round(&format!("measured-{existing}-{round}"), cost).await?;
                }
            }
            print_row(row, &stacks, costs);
        }
    }
    Ok(())
}

fn print_row(row: &str, stacks: &[Stack], mut costs: Vec<Cost>) {
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    let cpu_per_service = |cpu: Duration| millis(cpu) / (ROUNDS * SERVICES_PER_ROUND) as f64;
    for cost in &mut costs {
        cost.latencies.sort_unstable();
    }
    let latency = |cost: &Cost, quantile| millis(percentile(&cost.latencies, quantile));
    let upstream_cost = &costs[0];
    for (stack, cost) in stacks.iter().zip(&costs) {
        println!(
            "| {row} | {} | {:.2} | {:.2} | {:.2} | {:.1} | {:.1} | {:.2} |",
            stack.name,
            cpu_per_service(cost.cpu),
            cpu_per_service(cost.cpu) / cpu_per_service(upstream_cost.cpu),
            cpu_per_service(cost.controller_cpu),
            latency(cost, 0.5),
            latency(cost, 0.99),
            latency(cost, 0.99) / latency(upstream_cost, 0.99),
        );
    }
}

impl Stack {
    async fn upstream(assets: &Path, scenario: &Scenario) -> BenchResult<Self> {
        let options = ServerOptions {
            service_cidrs: vec![scenario.cidr.into()],
            node_port_range: scenario.node_ports.into(),
        };
        let server = RealServer::start(assets, &options).await?;
        Self::new("kube-apiserver and etcd", server.target.clone(), Processes::Upstream(server)).await
    }

    async fn ours(binary: &str, scenario: &Scenario) -> BenchResult<Self> {
        let flags = ["--allocation=reconcile", "--controllers=none"];
        let lab = Box::new(Lab::start_with(binary, &[scenario.cidr], scenario.node_ports, &flags).await?);
        let dir = tempfile::tempdir()?;
        let controller =
            start_controller_process(binary, &lab, dir.path(), "service-allocation-controller").await?;
        Self::new(binary, lab.server.target.clone(), Processes::Ours { lab, controller, _dir: dir }).await
    }

    async fn new(name: &str, target: Target, processes: Processes) -> BenchResult<Self> {
        let allocated = watch_allocations(&target).await?;
        Ok(Self { name: name.to_owned(), target, processes, allocated })
    }

    fn pids(&self) -> Vec<u32> {
        match &self.processes {
            Processes::Upstream(server) => server.pids().collect(),
            Processes::Ours { lab, controller, .. } => {
                lab.server.process.id().into_iter().chain(controller.id()).collect()
            }
        }
    }

    /// The CPU time of all processes, and of the controller alone.
    fn cpu(&self) -> BenchResult<(Duration, Duration)> {
        let all = self.pids().into_iter().map(usage::cpu).sum::<Result<Duration, _>>()?;
        let controller = match &self.processes {
            Processes::Upstream(_) => None,
            Processes::Ours { controller, .. } => controller.id().map(usage::cpu).transpose()?,
        };
        Ok((all, controller.unwrap_or_default()))
    }

    /// Adds Services that are not measured, and waits until the processes are idle again.
    async fn add_background_services(&mut self, numbers: std::ops::Range<usize>) -> BenchResult<()> {
        let names: Vec<String> = numbers.map(|number| format!("existing-{number}")).collect();
        send_all(&self.target, names.iter().map(|name| creation_request(name)).collect(), CONNECTIONS)
            .await?;
        for _ in &names {
            self.allocated.recv().await.ok_or("the watch closed")?;
        }
        for pid in self.pids() {
            // kube-apiserver is never quite idle in a large cluster, so the wait has a time limit.
            if let Ok(result) = tokio::time::timeout(Duration::from_secs(10), cpu_until_idle(pid)).await {
                result?;
            }
        }
        Ok(())
    }

    async fn measure_round(&mut self, prefix: &str, cost: &mut Cost) -> BenchResult<()> {
        let mut connection = LoadConnection::connect(&self.target).await?;
        let before = self.cpu()?;
        for (number, deletion) in deletions(NAMESPACE, prefix, 0..SERVICES_PER_ROUND).iter().enumerate() {
            let name = format!("{prefix}-{number}");
            let creation_request = creation_request(&name);
            let sent = Instant::now();
            connection.send(&creation_request).await?;
            let seen = loop {
                let (allocated, seen) = self.allocated.recv().await.ok_or("the watch closed")?;
                if allocated == name {
                    break seen;
                }
            };
            cost.latencies.push(seen - sent);
            connection.send(deletion).await?;
        }
        let after = self.cpu()?;
        cost.cpu += after.0.saturating_sub(before.0);
        cost.controller_cpu += after.1.saturating_sub(before.1);
        Ok(())
    }
}

fn creation_request(name: &str) -> LoadRequest {
    LoadRequest::json(
        Method::POST,
        SERVICES,
        &service(name, &json!({"type": "NodePort", "ports": [{"port": 80}]})),
    )
}

/// Reports each event that shows a Service with a cluster IP and a node port.
async fn watch_allocations(target: &Target) -> BenchResult<mpsc::UnboundedReceiver<(String, Instant)>> {
    let client = Client::new(target.clone());
    let path = format!("{SERVICES}?watch=true&resourceVersion=0");
    let mut body = client.open(request("GET", &path, bytes::Bytes::new())?).await?.into_body();
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut received = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            let now = Instant::now();
            received.extend_from_slice(frame.data_ref().map_or(&[][..], bytes::Bytes::as_ref));
            while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = received.drain(..=end).collect();
                let event: Value = serde_json::from_slice(&line).unwrap_or_default();
                let spec = &event["object"]["spec"];
                if event["type"] != "DELETED"
                    && spec["clusterIP"].is_string()
                    && spec["ports"][0]["nodePort"].is_number()
                    && let Some(name) = event["object"]["metadata"]["name"].as_str()
                    && sender.send((name.to_owned(), now)).is_err()
                {
                    return;
                }
            }
        }
    });
    Ok(receiver)
}
