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
        readiness::EndpointsSeen,
        usage,
        workload::Workload,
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
use super::{Outcome, parse};

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/crowd-0/endpointslices";
const TIMEOUT: Duration = Duration::from_mins(2);
/// A turn ends when no slice has been written for this long.
const QUIET: Duration = Duration::from_secs(5);
/// `STARTUP` is the time from when a new pod gets its address until it is ready. `SHUTDOWN` is the time from the deletion of an old pod
/// until it stops serving, and `CLEANUP` is the time from then until the pod is gone.
const STARTUP: Duration = Duration::from_secs(2);
const SHUTDOWN: Duration = Duration::from_secs(1);
const CLEANUP: Duration = Duration::from_millis(300);
const MEASURES: [&str; 5] =
    ["kB for each watcher", "Slice writes", "Removal p99, ms", "Addition p99, ms", "Own CPU, ms"];

struct Rollout {
    workload: Workload,
    client: Client,
    seen: EndpointsSeen,
    per_second: u32,
    is_graceful: bool,
}

fn setting<T: FromStr>(name: &str, default: T) -> Outcome<T> {
    let Ok(text) = std::env::var(name) else { return Ok(default) };
    Ok(text.parse().map_err(|_| format!("{name} has the invalid value {text:?}"))?)
}

pub(crate) async fn compare(assets: &Path) -> Outcome<()> {
    let workload = Workload { name: "rollout", services: 1, pods: setting("PODS", 5000)?, namespaces: 1 };
    let replaced = setting("REPLACED", 300_usize)?.min(workload.pods);
    let per_second = setting("RATE", 14_u32)?.max(1);
    let is_graceful = setting("GRACEFUL", true)?;
    let (server, dir) = (RealServer::start(assets, &ranges()).await?, tempfile::tempdir()?);
    std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&server.target.url()))?;
    for requests in workload.setup() {
        send_all(&server.target, requests, CONNECTIONS).await?;
    }
    let seen = EndpointsSeen::follow(&server.target).await?;
    let rollout =
        Rollout { workload, client: Client::new(server.target.clone()), seen, per_second, is_graceful };

    println!(
        "\n| {replaced} of {} pods replaced, {per_second} a second | {} |",
        workload.pods,
        MEASURES.join(" | ")
    );
    println!("|{}", " --- |".repeat(MEASURES.len() + 1));
    let mut pods: Vec<usize> = (0..workload.pods).collect();
    let mut new_pods = workload.pods..;
    let mut rng = StdRng::seed_from_u64(1);
    let mut reference = None;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse(&line)?;
        pods.shuffle(&mut rng);
        let pairs = pods[..replaced]
            .iter_mut()
            .zip(&mut new_pods)
            .map(|(old, new)| (std::mem::replace(old, new), new));
        let costs = rollout.turn(command, dir.path(), pairs.collect()).await?;
        print!("| {name} |");
        for (cost, first) in costs.iter().zip(*reference.get_or_insert(costs)) {
            print!(" {cost:.0} ({:.2}) |", cost / first);
        }
        println!();
    }
    Ok(server.stop().await?)
}

impl Rollout {
    /// Deletes the slices and lets the command recreate them. Then replaces the first pod of each pair with the second pod, and returns the
    /// [`MEASURES`].
    async fn turn(
        &self,
        command: &str,
        dir: &Path,
        pairs: Vec<(usize, usize)>,
    ) -> Outcome<[f64; MEASURES.len()]> {
        self.client.call("DELETE", SLICES, &Value::Null).await?;
        self.until_ready(0).await?;
        let process = spawn(command, dir)?;
        self.until_ready(self.workload.pods)
            .await
            .map_err(|error| format!("{error}\n{}", process.output()))?;
        let cpu = || usage::cpu(process.id().unwrap_or_default());
        let (writes_before, cpu_before) = (self.seen.events(), cpu()?);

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
        let writes = self.seen.events() - writes_before;
        Ok([bytes as f64 / 1e3, writes as f64, p99(removals), p99(additions), cpu.as_secs_f64() * 1e3])
    }

    async fn watch_as_kube_proxy(&self) -> Outcome<hyper::body::Incoming> {
        let (_, list) = self.client.get(&format!("{SLICES}?limit=1")).await?;
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let mut watch =
            request("GET", &format!("{SLICES}?watch=true&resourceVersion={version}"), Bytes::new())?;
        watch.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/vnd.kubernetes.protobuf"));
        Ok(self.client.open(watch).await?.into_body())
    }

    /// Replaces one pod, as a Deployment and the kubelets would. Returns how long the removal of the old endpoint and the addition of the
    /// new endpoint took to reach a watcher.
    async fn replace(&self, number: u64, old: usize, new: usize) -> Outcome<(Duration, Duration)> {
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
            self.seen.until_removed(old, TIMEOUT),
            self.seen.until(new, true, TIMEOUT)
        );
        deleted?;
        let (removed, added) = removed.zip(added).ok_or("the slices did not follow the pods")?;
        Ok((removed - deleted_at, added - ready_at))
    }

    async fn delete(&self, client: &Client, pod: usize) -> Outcome<()> {
        if self.is_graceful {
            send(client, self.workload.termination(pod)).await?;
            sleep(SHUTDOWN).await;
            send(client, self.workload.status(pod, false)).await?;
            sleep(CLEANUP).await;
        }
        send(client, self.workload.deletion(pod)).await
    }

    async fn until_ready(&self, pods: usize) -> Outcome<()> {
        if self.seen.until_ready(pods, TIMEOUT).await {
            return Ok(());
        }
        Err(format!("the slices have {} ready endpoints instead of {pods}", self.seen.ready()).into())
    }

    async fn until_quiet(&self) {
        let (mut events, mut since) = (0, Instant::now());
        while since.elapsed() < QUIET {
            sleep(Duration::from_millis(100)).await;
            if self.seen.events() > events {
                (events, since) = (self.seen.events(), Instant::now());
            }
        }
    }
}

async fn send(client: &Client, LoadRequest { method, path, body }: LoadRequest) -> Outcome<()> {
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
