//! Measures how long an unready pod stays ready in its EndpointSlice while many Services of another namespace are queued for a reconcile.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use http::Method;
use serde_json::json;
use service_tests::{
    measure::{
        load::{LoadConnection, LoadRequest, send_all},
        readiness::EndpointsSeen,
        workload::Workload,
    },
    servers::{api_server::ranges, http::Client, launch::kubeconfig_text, real_server::RealServer},
};
use tokio::time::sleep;

use super::scenario::{CONNECTIONS, QUIET, revision, spawn};
use super::{Outcome, parse, print_medians};

const QUEUED: usize = 600;
/// The Service whose first pod becomes unready.
const MEASURED: Workload = Workload { name: "victim", services: 1, pods: 2, namespaces: 1 };
const NAMESPACE: &str = "/api/v1/namespaces/backlog";
const TIMEOUT: Duration = Duration::from_mins(5);

struct Backlog {
    client: Client,
    connection: LoadConnection,
    seen: EndpointsSeen,
    changes: usize,
}

pub(crate) async fn compare(assets: &Path) -> Outcome<()> {
    let (server, dir) = (RealServer::start(assets, &ranges()).await?, tempfile::tempdir()?);
    std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&server.target.url()))?;
    let mut backlog = Backlog::create(&server).await?;
    let mut turns = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse(&line)?;
        let process = spawn(command, dir.path())?;
        let (wait, ahead) = backlog.turn().await.map_err(|error| format!("{error}\n{}", process.output()))?;
        process.kill().await?;
        eprintln!("{name}: {wait:.0?}, behind {ahead} slices");
        turns.push((name.to_owned(), wait));
    }
    print_medians(&format!("An unready pod behind {QUEUED} Services"), "Time until it leaves", &turns);
    // An open watch would delay the shutdown.
    drop(backlog);
    Ok(server.stop().await?)
}

impl Backlog {
    /// Creates the `MEASURED` Service, the Services that will be queued, and one pod that all of the queued Services select.
    async fn create(server: &RealServer) -> Outcome<Self> {
        let (target, labels) = (&server.target, json!({"app": "shared"}));
        let namespace =
            LoadRequest::json(Method::POST, "/api/v1/namespaces", &json!({"metadata": {"name": "backlog"}}));
        let pod = json!({"metadata": {"name": "shared", "labels": labels},
            "spec": {"nodeName": "node-0", "containers": [{"name": "c", "image": "x"}]}});
        let services = (0..QUEUED).map(|number| {
            let service = json!({"metadata": {"name": format!("s{number}")},
                "spec": {"selector": labels, "ports": [{"port": 80}]}});
            LoadRequest::json(Method::POST, &format!("{NAMESPACE}/services"), &service)
        });
        let objects =
            services.chain([LoadRequest::json(Method::POST, &format!("{NAMESPACE}/pods"), &pod)]).collect();
        for requests in MEASURED.setup().into_iter().chain([vec![namespace], objects]) {
            send_all(target, requests, CONNECTIONS).await?;
        }
        let (connection, seen) =
            (LoadConnection::connect(target).await?, EndpointsSeen::follow(target).await?);
        let mut backlog = Self { client: Client::new(target.clone()), connection, seen, changes: 0 };
        backlog.change_shared_pod().await?;
        Ok(backlog)
    }

    /// Measures one run of a controller manager. Returns how long the pod's unreadiness took to be published, and how many other slices
    /// were written in that time.
    async fn turn(&mut self) -> Outcome<(Duration, usize)> {
        // Once both readiness changes are published, the controller manager is known to be running.
        self.set_ready(false).await?;
        self.set_ready(true).await?;
        self.until_quiet().await?;
        let (before, started) = (self.seen.events(), Instant::now());
        self.change_shared_pod().await?;
        while self.seen.events() == before {
            if started.elapsed() > TIMEOUT {
                return Err("no slice followed the shared pod".into());
            }
            sleep(Duration::from_millis(1)).await;
        }
        let queued = self.seen.events();
        let wait = self.set_ready(false).await?;
        let ahead = self.seen.events() - queued - 1;
        self.set_ready(true).await?;
        self.until_quiet().await?;
        Ok((wait, ahead))
    }

    /// Gives the shared pod a new address, which every Service that selects the pod has to publish.
    async fn change_shared_pod(&mut self) -> Outcome<()> {
        self.changes += 1;
        let ip = format!("10.1.0.{}", 1 + self.changes % 2);
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        Ok(self
            .connection
            .send(&LoadRequest::json(Method::PATCH, &format!("{NAMESPACE}/pods/shared/status"), &status))
            .await?)
    }

    /// Returns the time from sending the pod's status until the pod's slice shows the new readiness.
    async fn set_ready(&mut self, ready: bool) -> Outcome<Duration> {
        let sent = Instant::now();
        self.connection.send(&MEASURED.status(0, ready)).await?;
        Ok(self.seen.until(0, ready, TIMEOUT).await.ok_or("the slice did not follow its pod")? - sent)
    }

    async fn until_quiet(&self) -> Outcome<()> {
        let mut last = 0;
        while std::mem::replace(&mut last, revision(&self.client).await?) != last {
            sleep(QUIET).await;
        }
        Ok(())
    }
}
