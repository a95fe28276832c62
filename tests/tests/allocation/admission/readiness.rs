//! Tests that a replica leaves its Service while it refuses requests, and only then. The test does the work of the kubelet and of the
//! Service proxy.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use service_tests::servers::{http::Target, launch::secure_port};
use tokio::sync::watch;
use tokio::time::sleep;

use super::*;

const DEPLOYMENT: &str = include_str!("../../../../manifests/webhook/deployment.yaml");
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const BURST: usize = 30;

/// The network between one replica and the API server.
struct Link(watch::Sender<bool>);

impl Link {
    /// Starts a replica that reaches the API server through the link.
    async fn with_replica(cluster: &Cluster) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let (link, server) = (watch::Sender::new(false), cluster.server.target.authority.clone());
        let sender = link.clone();
        tokio::spawn(async move {
            loop {
                let (mut replica, _) = listener.accept().await.unwrap();
                let (mut is_cut, server) = (sender.subscribe(), server.clone());
                tokio::spawn(async move {
                    let forward = async {
                        tokio::io::copy_bidirectional(&mut replica, &mut TcpStream::connect(server).await?)
                            .await
                    };
                    if !*is_cut.borrow() {
                        tokio::select! {
                            _ = forward => return,
                            _ = is_cut.changed() => {}
                        }
                    }
                    let _ = is_cut.wait_for(|is_cut| !is_cut).await;
                });
            }
        });
        let kubeconfig = cluster.server.kubeconfig_of(Account::Webhook, &url).await.unwrap();
        cluster.add_to_load_balancer(cluster.spawn_with(&kubeconfig, &WEBHOOK).await);
        Self(link)
    }

    /// Drops all traffic silently.
    fn cut(&self) {
        self.0.send_replace(true);
    }

    /// Closes the open connections, and carries new ones.
    fn reset(&self) {
        self.0.send_replace(false);
    }
}

/// The readiness probes of a cluster's replicas.
struct Probes {
    /// The port of each replica, and a client of its `/readyz`.
    replicas: Vec<(u16, Client)>,
    endpoints: Arc<Mutex<VecDeque<u16>>>,
    has_failed: Cell<bool>,
}

impl Probes {
    fn of(cluster: &Cluster) -> Self {
        let client = |replica: &Process| (webhook_port(replica), Client::new(secure_port(replica).unwrap()));
        let replicas = cluster.replicas.lock().iter().map(client).collect();
        Self { replicas, endpoints: Arc::clone(&cluster.endpoints), has_failed: Cell::new(false) }
    }

    /// Keeps only the ready replicas in the load balancer until `work` is done. It probes as the shipped Deployment specifies.
    async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let deployment = account::documents(DEPLOYMENT).unwrap().pop().unwrap();
        let probe = &deployment["spec"]["template"]["spec"]["containers"][0]["readinessProbe"];
        let (period, threshold) =
            (probe["periodSeconds"].as_u64().unwrap(), probe["failureThreshold"].as_u64().unwrap_or(3));
        let probe_forever = async {
            let mut failures = vec![0; self.replicas.len()];
            loop {
                let mut ready = VecDeque::new();
                for ((port, client), failures) in self.replicas.iter().zip(&mut failures) {
                    *failures = if client.get("/readyz").await.unwrap().0 == 200 { 0 } else { *failures + 1 };
                    self.has_failed.set(self.has_failed.get() || *failures > 0);
                    ready.extend((*failures < threshold).then_some(*port));
                }
                *self.endpoints.lock() = ready;
                sleep(Duration::from_secs(period)).await;
            }
        };
        tokio::select! {
            result = work => result,
            () = probe_forever => unreachable!(),
        }
    }

    async fn wait_for_endpoints(&self, count: usize) {
        eventually("the endpoints", async || (self.endpoints.lock().len() == count).then_some(())).await;
    }
}

/// Creates Services concurrently, and returns the messages of those that failed.
async fn burst(cluster: &Cluster, namespace: &str) -> Vec<Value> {
    let body = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 80}]}});
    let create = async |_| send(&cluster.client(), "POST", &services_path(namespace), &body).await;
    let responses = join_all((0..BURST).map(create)).await;
    responses
        .iter()
        .filter(|response| response.code != 201)
        .map(|failed| failed.json()["message"].take())
        .collect()
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_replica_without_permissions_leaves_its_service_closes_its_connections_and_returns() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 0).await;
    let (client, link) = (&cluster.server.client, Link::with_replica(&cluster).await);
    let probes = Probes::of(&cluster);
    let (port, admin) = &probes.replicas[0];
    let webhook = Target { authority: format!("127.0.0.1:{port}"), ..admin.target().clone() };
    let is_logged = |parts: &[&str]| {
        let log = cluster.replicas.lock()[0].output();
        assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?}: {log}");
    };
    let scenario = async {
        let mut binding = call_ok(client, "GET", &format!("{BINDINGS}/service-webhook"), &Value::Null).await;
        remove(client, &format!("{BINDINGS}/service-webhook")).await;
        // An open watch continues after its permission is revoked.
        eventually("the failure of the watches", async || {
            link.reset();
            sleep(Duration::from_secs(2)).await;
            cluster.replicas.lock()[0].output().contains("missing RBAC permission").then_some(())
        })
        .await;
        let earlier = webhook.connect().await.unwrap();
        probes.wait_for_endpoints(0).await;
        is_logged(&["WARN", "this replica is unready", "forbidden"]);
        assert!(
            admin.get("/readyz?verbose").await.unwrap().1.to_string().contains("[-]rules failed: a watch")
        );
        assert_eq!(admin.get("/livez").await.unwrap().0, 200);
        // A slow Service proxy still sends it new connections.
        let later = webhook.connect().await.unwrap();
        let are_closed = async {
            while !(earlier.is_closed() && later.is_closed()) {
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), are_closed).await.unwrap();
        cluster.create("kube-system", "system", &json!({})).await;

        binding["metadata"] = json!({"name": "service-webhook"});
        call_ok(client, "POST", BINDINGS, &binding).await;
        probes.wait_for_endpoints(1).await;
        is_logged(&["INFO", "this replica is ready again"]);
        assert_eq!(burst(&cluster, "default").await, [""; 0]);
    };
    Box::pin(probes.during(scenario)).await;
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn no_create_fails_from_a_minute_after_one_of_two_replicas_was_cut_off() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let link = Link::with_replica(&cluster).await;
    let probes = Probes::of(&cluster);
    let scenario = async {
        // The API server keeps the connections of this burst, of which half lead to each replica.
        assert_eq!(burst(&cluster, "default").await, [""; 0]);
        link.cut();
        let start = Instant::now();
        let left = tokio::time::timeout(Duration::from_mins(1), probes.wait_for_endpoints(1)).await;
        println!("the replica left the Service after {:.1?}", left.ok().map(|()| start.elapsed()));
        sleep(Duration::from_mins(1).saturating_sub(start.elapsed())).await;
        let failures = [burst(&cluster, "default").await, burst(&cluster, "default").await].concat();
        println!("{} of {} creates failed with one of two replicas cut off", failures.len(), 2 * BURST);
        assert_eq!(failures, [""; 0]);

        link.reset();
        probes.wait_for_endpoints(2).await;
        assert_eq!(burst(&cluster, "default").await, [""; 0]);
    };
    Box::pin(probes.during(scenario)).await;
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_restart_of_the_api_server_makes_no_replica_unready_and_fails_no_create() {
    const LONGEST_RESTART: Duration = Duration::from_secs(30);
    let mut cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    let probes = Probes::of(&cluster);
    let scenario = async {
        let (mut last_restart, mut failures) = (Duration::ZERO, Vec::new());
        for is_long in [false, false, true] {
            let (server, start) = (cluster.server.real_server().unwrap(), Instant::now());
            if is_long {
                let pid = Pid::from_raw(server.pid().unwrap().try_into().unwrap()).unwrap();
                kill_process(pid, Signal::KILL).unwrap();
                sleep(LONGEST_RESTART.saturating_sub(last_restart)).await;
            }
            server.restart().await.unwrap();
            last_restart = start.elapsed();
            println!("the restart took {last_restart:.1?}");
            failures.extend(burst(&cluster, "default").await);
        }
        println!("{} of {} creates failed after a restart of the API server", failures.len(), 3 * BURST);
        assert_eq!(failures, [""; 0]);
    };
    Box::pin(probes.during(scenario)).await;
    assert!(!probes.has_failed.get(), "{}", cluster.replicas.lock()[0].output());
}
