//! Measures the cost of a change of leader. Many Services select the same pod. The benchmark stops the leader, and changes that pod
//! before the standby becomes the leader.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};
use service_tests::measure::load::{LoadRequest, send_all};
use service_tests::measure::ready_addresses::ReadyAddressWatch;
use service_tests::measure::usage;
use service_tests::measure::workload::Workload;
use service_tests::servers::api_server::ranges;
use service_tests::servers::http::Client;
use service_tests::servers::launch::kubeconfig_text;
use service_tests::servers::real_server::RealServer;
use tokio::time::{sleep, timeout};

use super::scenario::{CONNECTIONS, QUIET_PERIOD, spawn_with};
use super::{BenchResult, parse_turn, print_medians};

/// The number of Services that select the changed pod.
const CHANGED_SERVICES: usize = 200;
/// The other pods of the namespace. The server has to scan them when a controller lists the changed pod.
const OTHER_PODS: Workload = Workload { name: "others", services: 1, pods: 1000, namespaces: 1 };
pub(super) const NAMESPACE: &str = "crowd-0";
pub(super) const ELECTION_FLAGS: &str =
    "--leader-elect-resource-namespace=default --leader-elect-resource-name=takeover";
pub(super) const LEASE_PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases/takeover";
/// The default of `--leader-elect-retry-period` in our program and in kube-controller-manager.
pub(super) const RETRY_PERIOD: Duration = Duration::from_secs(2);
pub(super) const TIMEOUT: Duration = Duration::from_mins(5);

struct Takeover<'a> {
    server: &'a RealServer,
    client: Client,
    /// The ready addresses in the EndpointSlices, and in the Endpoints objects.
    published: [ReadyAddressWatch; 2],
    address_changes: usize,
}

/// What one change of leader cost.
struct Cost {
    /// From the signal until the standby holds the Lease.
    without_leader: Duration,
    /// From when the standby holds the Lease until all changes are published.
    catching_up: Duration,
    /// The CPU time of kube-apiserver and etcd while the new leader catches up.
    server_cpu: Duration,
}

pub(crate) async fn compare(assets: &Path) -> BenchResult<()> {
    let server = RealServer::start(assets, &ranges()).await?;
    let mut takeover = Takeover::create(&server).await?;
    let mut after_sigterm = Vec::new();
    let mut after_sigkill = Vec::new();
    let mut catch_up_times = Vec::new();
    let mut cpu_times = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse_turn(&line)?;
        let stuck = |_| format!("`{command}` is stuck");
        let terminated = timeout(TIMEOUT, takeover.measure_turn(command, "TERM")).await.map_err(stuck)??;
        let killed = timeout(TIMEOUT, takeover.measure_turn(command, "KILL")).await.map_err(stuck)??;
        eprintln!("{name}: {:.1?}, with {:.1?} of CPU", killed.catching_up, killed.server_cpu);
        after_sigterm.push((name.to_owned(), terminated.without_leader));
        after_sigkill.push((name.to_owned(), killed.without_leader));
        catch_up_times.push((name.to_owned(), killed.catching_up));
        cpu_times.push((name.to_owned(), killed.server_cpu));
    }
    print_medians("The leader gets SIGTERM", "Time until the standby leads", &after_sigterm);
    print_medians("The leader gets SIGKILL", "Time until the standby leads", &after_sigkill);
    let title = format!("A takeover with {CHANGED_SERVICES} changed Services");
    print_medians(&title, "Time from getting the Lease", &catch_up_times);
    print_medians(&title, "CPU of kube-apiserver and etcd", &cpu_times);
    // An open watch would delay the shutdown.
    drop(takeover);
    Ok(server.stop().await?)
}

impl<'a> Takeover<'a> {
    async fn create(server: &'a RealServer) -> BenchResult<Self> {
        let labels = json!({"app": "shared"});
        let pod = json!({"metadata": {"name": "shared", "labels": labels},
            "spec": {"nodeName": "node-0", "containers": [{"name": "c", "image": "x"}]}});
        let mut objects = vec![LoadRequest::json(Method::POST, &path("pods"), &pod)];
        objects.extend((0..CHANGED_SERVICES).map(|number| {
            let service = json!({"metadata": {"name": format!("s{number}")},
                "spec": {"selector": labels, "ports": [{"port": 80}]}});
            LoadRequest::json(Method::POST, &path("services"), &service)
        }));
        let others = (0..OTHER_PODS.total_pods()).map(|pod| OTHER_PODS.creation(pod)).collect();
        for requests in [OTHER_PODS.nodes_and_namespaces(), others, objects] {
            send_all(&server.target, requests, CONNECTIONS).await?;
        }
        let published = ReadyAddressWatch::watch_slices_and_endpoints(&server.target, NAMESPACE).await?;
        Ok(Self { server, client: Client::new(server.target.clone()), published, address_changes: 0 })
    }

    /// Measures one change of leader (a *turn*). Starts a leader and a standby, and stops the leader with the signal that `signal` names.
    async fn measure_turn(&mut self, command: &str, signal: &str) -> BenchResult<Cost> {
        // Delete the Lease of the previous turn, or the first process would wait for that Lease to expire.
        self.client.call("DELETE", LEASE_PATH, &Value::Null).await?;
        let dirs = [tempfile::tempdir()?, tempfile::tempdir()?];
        for dir in &dirs {
            std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&self.server.target.url()))?;
        }
        let leader = spawn_with(command, ELECTION_FLAGS, dirs[0].path())?;
        let address = self.change_shared_pod().await?;
        self.until_published(&address).await?;
        let standby = spawn_with(command, ELECTION_FLAGS, dirs[1].path())?;
        // Our standby fills its caches during this wait. kube-controller-manager fills its caches only after it has become the leader.
        sleep(3 * QUIET_PERIOD).await;
        // The standby polls the Lease periodically. Without this random wait, the signal would always come at the same point in the period.
        sleep(RETRY_PERIOD.mul_f64(rand::random())).await;

        let first_holder = self.holder().await?;
        let signalled = Instant::now();
        leader.signal(signal).await?;
        leader.ended().await?;
        let address = self.change_shared_pod().await?;
        self.client.get("/debug/pprof/heap?gc=1").await?;
        // The measurement starts at the last poll that found no new holder, so that it includes all of the new leader's work.
        let mut before = (Instant::now(), self.server_cpu()?);
        loop {
            let polled = (Instant::now(), self.server_cpu()?);
            let holder = self.holder().await?;
            // A released Lease has no holder.
            if holder != first_holder && holder.as_str().is_some_and(|name| !name.is_empty()) {
                break;
            }
            before = polled;
            sleep(Duration::from_millis(20)).await;
        }
        self.until_published(&address).await?;
        let cost = Cost {
            without_leader: before.0 - signalled,
            catching_up: before.0.elapsed(),
            server_cpu: self.server_cpu()?.saturating_sub(before.1),
        };
        standby.kill().await?;
        Ok(cost)
    }

    /// Gives the shared pod a new address, and returns that address.
    async fn change_shared_pod(&mut self) -> BenchResult<String> {
        self.address_changes += 1;
        let ip = format!("10.1.0.{}", 1 + self.address_changes % 2);
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        send_all(
            &self.server.target,
            vec![LoadRequest::json(Method::PATCH, &path("pods/shared/status"), &status)],
            1,
        )
        .await?;
        Ok(ip)
    }

    async fn until_published(&self, address: &str) -> BenchResult<()> {
        try_join_all(
            self.published.iter().map(|resource| resource.until_ready_in(address, CHANGED_SERVICES)),
        )
        .await?;
        Ok(())
    }

    async fn holder(&self) -> BenchResult<Value> {
        Ok(self.client.get(LEASE_PATH).await?.1["spec"]["holderIdentity"].take())
    }

    fn server_cpu(&self) -> BenchResult<Duration> {
        Ok(self.server.pids().map(usage::cpu).sum::<Result<_, _>>()?)
    }
}

fn path(rest: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/{rest}")
}
