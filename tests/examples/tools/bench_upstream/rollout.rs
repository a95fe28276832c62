//! Measures how much data the rollout of one large Service sends to each watcher of the Service's slices, and how soon pod changes are
//! published.

use std::{
    path::Path,
    str::FromStr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::try_join_all;
use http::{HeaderValue, header::ACCEPT};
use http_body_util::BodyExt as _;
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::Value;
use service_tests::{
    measure::{
        load::{LoadRequest, percentile, send_all},
        readiness::SliceWatch,
        usage,
        workload::{Workload, first_pod_of_revision},
    },
    servers::{
        api_server::ranges,
        http::{Client, request},
        launch::kubeconfig_text,
        real_server::RealServer,
    },
};
use tokio::time::sleep;

use super::scenario::{CONNECTIONS, spawn};
use super::{BenchResult, parse_turn};

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/crowd-0/endpointslices";
const TIMEOUT: Duration = Duration::from_mins(2);
/// A *turn* (one measured rollout with one controller manager) ends when no slice has been written for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// The time from when a new pod gets its address until it is ready.
const STARTUP: Duration = Duration::from_secs(2);
/// The time from the deletion of an old pod until it stops serving.
const SHUTDOWN: Duration = Duration::from_secs(1);
/// The time from when an old pod stops serving until the Pod object is removed.
const CLEANUP: Duration = Duration::from_millis(300);
const MEASURES: [&str; 5] =
    ["kB for each watcher", "Slice writes", "Removal p99, ms", "Addition p99, ms", "Own CPU, ms"];

struct Rollout {
    workload: Workload,
    client: Client,
    slice_watch: SliceWatch,
    per_second: u32,
    is_graceful: bool,
}

fn env_or<T: FromStr>(name: &str, default: T) -> BenchResult<T> {
    let Ok(text) = std::env::var(name) else { return Ok(default) };
    Ok(text.parse().map_err(|_| format!("{name} has the invalid value {text:?}"))?)
}

pub(crate) async fn compare(assets: &Path) -> BenchResult<()> {
    let workload = Workload { name: "rollout", services: 1, pods: env_or("PODS", 5000)?, namespaces: 1 };
    let replaced = env_or("REPLACED", 300_usize)?.min(workload.pods);
    let per_second = env_or("RATE", 14_u32)?.max(1);
    let is_graceful = env_or("GRACEFUL", true)?;
    let (server, dir) = (RealServer::start(assets, &ranges()).await?, tempfile::tempdir()?);
    std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&server.target.url()))?;
    for requests in workload.setup() {
        send_all(&server.target, requests, CONNECTIONS).await?;
    }
    let slice_watch = SliceWatch::follow(&server.target).await?;
    let rollout = Rollout {
        workload,
        client: Client::new(server.target.clone()),
        slice_watch,
        per_second,
        is_graceful,
    };

    println!(
        "\n| {replaced} of {} pods replaced, {per_second} a second | {} |",
        workload.pods,
        MEASURES.join(" | ")
    );
    println!("|{}", " --- |".repeat(MEASURES.len() + 1));
    let mut pods: Vec<usize> = (0..workload.pods).collect();
    let mut new_pods = workload.pods..;
    let mut rng = StdRng::seed_from_u64(1);
    let mut first_turn_costs = None;
    for (turn, line) in std::io::stdin().lines().enumerate() {
        // A complete rollout replaces the pods with those of a new revision.
        if replaced == workload.pods {
            new_pods = first_pod_of_revision(turn)..;
        }
        let line = line?;
        let (name, command) = parse_turn(&line)?;
        pods.shuffle(&mut rng);
        let pairs = pods[..replaced]
            .iter_mut()
            .zip(&mut new_pods)
            .map(|(old, new)| (std::mem::replace(old, new), new));
        let costs = rollout.measure_turn(command, dir.path(), pairs.collect()).await?;
        print!("| {name} |");
        for (cost, baseline) in costs.iter().zip(*first_turn_costs.get_or_insert(costs)) {
            print!(" {cost:.0} ({:.2}) |", cost / baseline);
        }
        println!();
    }
    Ok(server.stop().await?)
}

impl Rollout {
    /// Deletes the slices and lets the command recreate them. Then replaces the first pod of each pair with the second pod, and returns the
    /// [`MEASURES`].
    async fn measure_turn(
        &self,
        command: &str,
        dir: &Path,
        pairs: Vec<(usize, usize)>,
    ) -> BenchResult<[f64; MEASURES.len()]> {
        self.client.call("DELETE", SLICES, &Value::Null).await?;
        self.until_ready(0).await?;
        let process = spawn(command, dir)?;
        self.until_ready(self.workload.pods)
            .await
            .map_err(|error| format!("{error}\n{}", process.output()))?;
        let cpu = || usage::cpu(process.id().unwrap_or_default());
        let (writes_before, cpu_before) = (self.slice_watch.events(), cpu()?);

        let mut watch = self.watch_as_kube_proxy().await?;
        let mut bytes = 0;
        let count_bytes = async {
            while let Some(Ok(frame)) = watch.frame().await {
                bytes += frame.data_ref().map_or(0, Bytes::len);
            }
        };
        let replace_all = async {
            let replacements =
                pairs.into_iter().zip(0..).map(|((old, new), number)| self.replace(number, old, new));
            let delays = try_join_all(replacements).await;
            self.until_quiet().await;
            delays
        };
        let (removals, additions): (Vec<_>, Vec<_>) = tokio::select! {
            delays = replace_all => delays?.into_iter().unzip(),
            () = count_bytes => return Err("the watch of the slices was closed".into()),
        };
        self.until_ready(self.workload.pods).await?;
        let cpu = cpu()?.saturating_sub(cpu_before);
        process.kill().await?;
        let writes = self.slice_watch.events() - writes_before;
        Ok([bytes as f64 / 1e3, writes as f64, p99(removals), p99(additions), cpu.as_secs_f64() * 1e3])
    }

    async fn watch_as_kube_proxy(&self) -> BenchResult<hyper::body::Incoming> {
        let (_, list) = self.client.get(&format!("{SLICES}?limit=1")).await?;
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let mut watch =
            request("GET", &format!("{SLICES}?watch=true&resourceVersion={version}"), Bytes::new())?;
        watch.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/vnd.kubernetes.protobuf"));
        Ok(self.client.open(watch).await?.into_body())
    }

    /// Replaces one pod, as a Deployment and the kubelets would. Returns how long the removal of the old endpoint and the addition of the
    /// new endpoint took to reach a watcher.
    async fn replace(&self, number: u64, old: usize, new: usize) -> BenchResult<(Duration, Duration)> {
        sleep(Duration::from_secs(number) / self.per_second).await;
        // A client sends one request at a time, so each replacement needs its own client.
        let client = &Client::new(self.client.target().clone());
        send(client, self.workload.creation(new)).await?;
        send(client, self.workload.status(new, false)).await?;
        sleep(STARTUP).await;
        let ready_at = Instant::now();
        send(client, self.workload.status(new, true)).await?;
        let deleted_at = Instant::now();
        let (deleted, removed, added) = tokio::join!(
            self.delete(client, old),
            self.slice_watch.until_removed(old, TIMEOUT),
            self.slice_watch.until(new, true, TIMEOUT)
        );
        deleted?;
        let (removed, added) =
            removed.zip(added).ok_or("the slices did not show the pod's replacement in time")?;
        Ok((removed - deleted_at, added - ready_at))
    }

    async fn delete(&self, client: &Client, pod: usize) -> BenchResult<()> {
        if self.is_graceful {
            send(client, self.workload.termination(pod)).await?;
            sleep(SHUTDOWN).await;
            send(client, self.workload.status(pod, false)).await?;
            sleep(CLEANUP).await;
        }
        send(client, self.workload.deletion(pod)).await
    }

    async fn until_ready(&self, pods: usize) -> BenchResult<()> {
        if self.slice_watch.until_ready(pods, TIMEOUT).await {
            return Ok(());
        }
        Err(format!("the slices have {} ready endpoints instead of {pods}", self.slice_watch.ready()).into())
    }

    async fn until_quiet(&self) {
        let (mut events, mut since) = (0, Instant::now());
        while since.elapsed() < QUIET_PERIOD {
            sleep(Duration::from_millis(100)).await;
            if self.slice_watch.events() > events {
                (events, since) = (self.slice_watch.events(), Instant::now());
            }
        }
    }
}

async fn send(client: &Client, LoadRequest { method, path, body }: LoadRequest) -> BenchResult<()> {
    let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body)? };
    match client.call(method.as_str(), &path, &body).await? {
        (200..300, _) => Ok(()),
        (code, response) => Err(format!("{method} {path}: {code} {response}").into()),
    }
}

/// Returns the 99th percentile of the delays, in milliseconds.
fn p99(mut delays: Vec<Duration>) -> f64 {
    delays.sort_unstable();
    percentile(&delays, 0.99).as_secs_f64() * 1e3
}
