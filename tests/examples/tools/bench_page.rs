//! Measures how much it costs the `run` subcommand to serve the web UI, and prints a table without asserting anything.
//! `hack/bench/page.sh` runs it.

use std::{
    error::Error,
    path::Path,
    process::ExitCode,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::{Value, json};
use service_tests::{
    case::ServerOptions,
    measure::{
        load::{LoadRequest, percentile, send_all},
        usage,
    },
    servers::{
        http::{Client, Target},
        lab::service,
        launch::{Launcher, kubeconfig_text, secure_port, start_controllers},
        process::Process,
    },
};
use tokio::{process::Command, time::sleep};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const CONNECTIONS: usize = 4;
const SERVICES: usize = 10_000;
/// The duration of each CPU measurement.
const WINDOW: Duration = Duration::from_secs(30);
/// The number of Service changes per second while a viewer is connected.
const CHANGES_PER_SECOND: u64 = 10;
const SAMPLES: usize = 50;

/// Returns the requests that create `count` Services, each with an EndpointSlice of three endpoints.
fn creation_requests(count: usize) -> Vec<LoadRequest> {
    let mut requests = Vec::with_capacity(2 * count);
    for n in 0..count {
        let name = format!("service-{n}");
        let spec = json!({"type": if n % 8 == 0 { "NodePort" } else { "ClusterIP" }, "ports": [{"port": 80}], "selector": {"app": name}});
        requests.push(post("/api/v1/namespaces/default/services", &service(&name, &spec)));
        let endpoints: Vec<_> = (0..3).map(|e| json!({"addresses": [format!("10.{}.{}.{e}", 1 + n / 250, n % 250)], "conditions": {"ready": e != 2}, "zone": "a"})).collect();
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints,
            "metadata": {"name": format!("{name}-x"), "labels": {"kubernetes.io/service-name": name}},
        });
        requests.push(post("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", &slice));
    }
    requests
}

fn post(path: &str, body: &Value) -> LoadRequest {
    LoadRequest { method: http::Method::POST, path: path.to_owned(), body: Bytes::from(body.to_string()) }
}

/// A client that reads the web UI's stream of server-sent events.
struct Viewer {
    body: Incoming,
    text: String,
}

impl Viewer {
    async fn connect(client: &Client) -> BenchResult<Self> {
        let response = client.open(Request::builder().uri("/page/events").body(Bytes::new())?).await?;
        Ok(Self { body: response.into_body(), text: String::new() })
    }

    /// Reads events until they contain `expected`.
    async fn read_until(&mut self, expected: &str) -> BenchResult<()> {
        while !self.text.contains(expected) {
            let frame = self.body.frame().await.ok_or("the event stream closed")??;
            self.text += &String::from_utf8_lossy(frame.data_ref().unwrap_or(&Bytes::new()));
        }
        self.text.clear();
        Ok(())
    }
}

fn pid(process: &Process) -> u32 {
    process.id().unwrap_or_default()
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Returns the CPU usage of a process, in per cent of a core. The measurement lasts until `work` is done, but at least for `WINDOW`.
async fn cpu_percent(process: &Process, work: impl Future<Output = BenchResult<()>>) -> BenchResult<f64> {
    let (before, start) = (usage::cpu(pid(process))?, Instant::now());
    work.await?;
    sleep(WINDOW.saturating_sub(start.elapsed())).await;
    let used = usage::cpu(pid(process))?.saturating_sub(before);
    Ok(100.0 * used.as_secs_f64() / start.elapsed().as_secs_f64())
}

/// Changes Services at a fixed rate, and records in `delays` how long the sampled changes took to reach the viewer.
async fn change_services(
    api_server: &Client,
    count: usize,
    viewer: &mut Viewer,
    delays: &mut Vec<Duration>,
) -> BenchResult<()> {
    let start = Instant::now();
    for n in 0..WINDOW.as_secs() * CHANGES_PER_SECOND {
        let due = start + Duration::from_secs(n) / u32::try_from(CHANGES_PER_SECOND)?;
        sleep(due.saturating_duration_since(Instant::now())).await;
        let patch = json!({"spec": {"ports": [{"port": 1000 + n, "protocol": "TCP"}]}});
        let sent = Instant::now();
        api_server
            .call(
                "PATCH",
                &format!("/api/v1/namespaces/default/services/service-{}", usize::try_from(n)? * 31 % count),
                &patch,
            )
            .await?;
        // Wait for every tenth change only. The other changes are pushed to the viewer in the meantime.
        if n % 10 == 9 {
            viewer.read_until(&format!("\"port\":{}", 1000 + n)).await?;
            delays.push(sent.elapsed());
        }
    }
    Ok(())
}

async fn bench(binary: &Path, count: usize) -> BenchResult<()> {
    let options =
        ServerOptions { service_cidrs: vec!["10.96.0.0/12".into()], node_port_range: "30000-32767".into() };
    let server = Launcher::Binary(binary.into()).start(&options, &["--controllers=none"]).await?;
    send_all(&server.target, creation_requests(count), CONNECTIONS).await?;
    let kubeconfig = server.dir.path().join("bench.kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&server.target.url()))?;
    let mut command = Command::new(binary);
    command.arg("run").arg(format!("--kubeconfig={}", kubeconfig.display()));
    command.args(["--page", "--controllers=none", "--leader-elect=false"]);
    let process = start_controllers(command, &server.dir.path().join("run.log")).await?;
    let target = Target { token: server.target.token.clone(), ..secure_port(&process)? };
    let (web_ui, api_server) = (Client::new(target.clone()), Client::new(server.target.clone()));
    println!("| {count} Services, each with a slice and an IPAddress | |\n| --- | --- |");
    let idle_memory = usage::memory(pid(&process))?.resident;
    let cpu_without_viewer = cpu_percent(&process, async { Ok(()) }).await?;
    println!("| CPU without a viewer | {cpu_without_viewer:.2} % |");

    let start = Instant::now();
    let mut viewer = Viewer::connect(&web_ui).await?;
    // The response contains `"reading"` while the data is still loading. The event `anew` tells a viewer to fetch the data again.
    let body = loop {
        let response = web_ui.send(Request::builder().uri("/page/data").body(Bytes::new())?).await?;
        let text = String::from_utf8_lossy(&response.body);
        if !text[..2000.min(text.len())].contains("\"reading\"") {
            break response.body;
        }
        viewer.read_until("event: anew").await?;
    };
    let size = body.len();
    println!("| first viewer: until fully loaded | {:.0} ms |", millis(start.elapsed()));
    let mut latencies = Vec::with_capacity(SAMPLES);
    for n in 0..SAMPLES {
        // Change a Service before each request, so that the response has to be rebuilt.
        let patch = json!({"metadata": {"labels": {"n": n.to_string()}}, "spec": {"ports": [{"port": 500 + n, "protocol": "TCP"}]}});
        api_server.call("PATCH", "/api/v1/namespaces/default/services/service-1", &patch).await?;
        viewer.read_until(&format!("\"port\":{}", 500 + n)).await?;
        let start = Instant::now();
        web_ui.send(Request::builder().uri("/page/data").body(Bytes::new())?).await?;
        latencies.push(start.elapsed());
    }
    latencies.sort_unstable();
    println!(
        "| all rows, {:.2} MiB: p50 / p99 | {:.1} / {:.1} ms |",
        size as f64 / f64::from(1 << 20),
        millis(percentile(&latencies, 0.5)),
        millis(percentile(&latencies, 0.99))
    );
    let cpu_with_viewer = cpu_percent(&process, async { Ok(()) }).await?;
    println!("| CPU with one viewer and no changes | {cpu_with_viewer:.2} % |");
    let mut delays = Vec::new();
    let cpu_with_changes =
        Box::pin(cpu_percent(&process, change_services(&api_server, count, &mut viewer, &mut delays)))
            .await?;
    delays.sort_unstable();
    println!(
        "| CPU with one viewer and {CHANGES_PER_SECOND} Service changes a second | {cpu_with_changes:.2} % |"
    );
    println!(
        "| from a change to the browser: p50 / p99 | {:.0} / {:.0} ms |",
        millis(percentile(&delays, 0.5)),
        millis(percentile(&delays, 0.99))
    );
    let memory = usage::memory(pid(&process))?.resident;
    println!("| memory: no viewer / one viewer | {} / {} MiB |", idle_memory >> 20, memory >> 20);
    process.terminate().await?;
    server.stop().await?;
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let mut arguments = crate::command_line().skip(1);
    let Some(binary) = arguments.next() else {
        eprintln!("usage: tools bench_page BINARY [SERVICES]");
        return ExitCode::FAILURE;
    };
    let count = arguments.next().and_then(|text| text.parse().ok()).unwrap_or(SERVICES);
    match Box::pin(bench(Path::new(&binary), count)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
