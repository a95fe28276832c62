//! Measures how long it takes to publish that a pod is unready, while many Services of another namespace are queued for a reconcile.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use http::Method;
use serde_json::json;
use service_tests::{
    measure::{
        load::{LoadConnection, LoadRequest, send_all},
        readiness::SliceWatch,
        workload::Workload,
    },
    servers::{api_server::ranges, http::Client, launch::kubeconfig_text, real_server::RealServer},
};
use tokio::time::sleep;

use super::scenario::{CONNECTIONS, QUIET_PERIOD, revision, spawn};
use super::{BenchResult, parse_turn, print_medians};

/// The number of Services that are queued for a reconcile.
const QUEUED_SERVICES: usize = 600;
/// The Service whose first pod becomes unready.
const MEASURED: Workload = Workload { name: "victim", services: 1, pods: 2, namespaces: 1 };
const NAMESPACE_PATH: &str = "/api/v1/namespaces/backlog";
const TIMEOUT: Duration = Duration::from_mins(5);

struct Backlog {
    client: Client,
    connection: LoadConnection,
    slice_watch: SliceWatch,
    address_changes: usize,
}

pub(crate) async fn compare(assets: &Path) -> BenchResult<()> {
    let (server, dir) = (RealServer::start(assets, &ranges()).await?, tempfile::tempdir()?);
    std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&server.target.url()))?;
    let mut backlog = Backlog::create(&server).await?;
    let mut turns = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse_turn(&line)?;
        let process = spawn(command, dir.path())?;
        let (wait, other_writes) =
            backlog.measure_turn().await.map_err(|error| format!("{error}\n{}", process.output()))?;
        process.kill().await?;
        eprintln!("{name}: the pod waited {wait:.0?}, while {other_writes} other slices were written");
        turns.push((name.to_owned(), wait));
    }
    print_medians(
        &format!("An unready pod behind {QUEUED_SERVICES} Services"),
        "Time until published as unready",
        &turns,
    );
    // An open watch would delay the shutdown.
    drop(backlog);
    Ok(server.stop().await?)
}

impl Backlog {
    /// Creates the `MEASURED` Service, the Services that will be queued, and one pod that all of the queued Services select.
    async fn create(server: &RealServer) -> BenchResult<Self> {
        let (target, labels) = (&server.target, json!({"app": "shared"}));
        let namespace =
            LoadRequest::json(Method::POST, "/api/v1/namespaces", &json!({"metadata": {"name": "backlog"}}));
        let pod = json!({"metadata": {"name": "shared", "labels": labels},
            "spec": {"nodeName": "node-0", "containers": [{"name": "c", "image": "x"}]}});
        let services = (0..QUEUED_SERVICES).map(|number| {
            let service = json!({"metadata": {"name": format!("s{number}")},
                "spec": {"selector": labels, "ports": [{"port": 80}]}});
            LoadRequest::json(Method::POST, &format!("{NAMESPACE_PATH}/services"), &service)
        });
        let objects = services
            .chain([LoadRequest::json(Method::POST, &format!("{NAMESPACE_PATH}/pods"), &pod)])
            .collect();
        for requests in MEASURED.setup().into_iter().chain([vec![namespace], objects]) {
            send_all(target, requests, CONNECTIONS).await?;
        }
        let (connection, slice_watch) =
            (LoadConnection::connect(target).await?, SliceWatch::follow(target).await?);
        let mut backlog =
            Self { client: Client::new(target.clone()), connection, slice_watch, address_changes: 0 };
        backlog.change_shared_pod().await?;
        Ok(backlog)
    }

    /// Measures one run of a controller manager (a *turn*). Returns the time until the slice showed the pod as unready, and how many other
    /// slices were written in that time.
    async fn measure_turn(&mut self) -> BenchResult<(Duration, usize)> {
        // Once both readiness changes are published, the controller manager is known to be running.
        self.set_ready(false).await?;
        self.set_ready(true).await?;
        self.until_quiet().await?;
        let (before, started) = (self.slice_watch.events(), Instant::now());
        self.change_shared_pod().await?;
        while self.slice_watch.events() == before {
            if started.elapsed() > TIMEOUT {
                return Err("no slice was updated after the shared pod changed".into());
            }
            sleep(Duration::from_millis(1)).await;
        }
        let events_before_change = self.slice_watch.events();
        let wait = self.set_ready(false).await?;
        let other_writes = self.slice_watch.events() - events_before_change - 1;
        self.set_ready(true).await?;
        self.until_quiet().await?;
        Ok((wait, other_writes))
    }

    /// Gives the shared pod a new address. All of the queued Services select this pod, so all of their slices have to be updated.
    async fn change_shared_pod(&mut self) -> BenchResult<()> {
        self.address_changes += 1;
        let ip = format!("10.1.0.{}", 1 + self.address_changes % 2);
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        Ok(self
            .connection
            .send(&LoadRequest::json(Method::PATCH, &format!("{NAMESPACE_PATH}/pods/shared/status"), &status))
            .await?)
    }

    /// Sets the readiness of the first pod of `MEASURED`, and returns the time until the pod's slice shows the change.
    async fn set_ready(&mut self, ready: bool) -> BenchResult<Duration> {
        let sent = Instant::now();
        self.connection.send(&MEASURED.status(0, ready)).await?;
        Ok(self
            .slice_watch
            .until(0, ready, TIMEOUT)
            .await
            .ok_or("the slice did not show the pod's new readiness")?
            - sent)
    }

    /// Waits until the server has stored no write for `QUIET_PERIOD`.
    async fn until_quiet(&self) -> BenchResult<()> {
        let mut last = 0;
        while std::mem::replace(&mut last, revision(&self.client).await?) != last {
            sleep(QUIET_PERIOD).await;
        }
        Ok(())
    }
}
