//! Measures the time and the reads that the webhook adds to a create. These tests are also the benchmark `hack/bench/admission.sh`.
//!
//! `SCM_TEST_SAMPLES` sets the number of rounds, and `SCM_TEST_PREFILL` the number of addresses that are allocated first.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::join_all;
use service_tests::servers::http::Target;
use service_tests::servers::lab::IP_ADDRESSES;
use service_tests::servers::real_server::RealServer;

use super::*;

const CLIENTS: usize = 32;

/// Creates `count` Services from concurrent clients. Returns how long each create took.
async fn time_creates(server: &Target, namespace: &str, clients: usize, count: usize) -> Vec<Duration> {
    let body = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 80}]}});
    let all = (0..clients).map(async |_| {
        let (client, mut times) = (Client::new(server.clone()), Vec::new());
        client.get("/version").await.unwrap();
        for _ in 0..count.div_ceil(clients) {
            let start = Instant::now();
            succeed(&client, "POST", &services(namespace), &body).await;
            times.push(start.elapsed());
        }
        times
    });
    join_all(all).await.concat()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Allocates every other address of the /16. kube-apiserver and the webhook both learn which addresses are in use from IPAddresses, which
/// are much cheaper to create than Services.
async fn prefill(server: &Target) {
    let parent = json!({"group": "example.com", "resource": "gateways", "name": "prefill"});
    join_all((0..CLIENTS).map(async |index| {
        let client = Client::new(server.clone());
        for number in (index..size_from_env("SCM_TEST_PREFILL", 30)).step_by(CLIENTS) {
            let name = format!("10.96.{}.{}", number / 128, number % 128 * 2);
            let address = json!({"metadata": {"name": name}, "spec": {"parentRef": parent}});
            succeed(&client, "POST", IP_ADDRESSES, &address).await;
        }
    }))
    .await;
}

/// Starts a server without our components. Only for the namespace `no-op`, the server calls a mutating and a validating webhook that admit
/// everything.
async fn start_control() -> RealServer {
    let assets = require::variable("KUBEBUILDER_ASSETS");
    let server = RealServer::start(Path::new(&assets), &server_options(CIDRS)).await.unwrap();
    let client = Client::new(server.target.clone());
    namespace(&client, "no-op", "no-op").await;
    for kind in ["Mutating", "Validating"] {
        let path =
            test_webhook::install(&client, kind, "no-op", |_| async { json!({"allowed": true}) }).await;
        let mut configuration = succeed(&client, "GET", &path, &Value::Null).await;
        configuration["webhooks"][0]["namespaceSelector"] = json!({"matchLabels": {"team": "no-op"}});
        succeed(&client, "PUT", &path, &configuration).await;
    }
    server
}

/// Prints the median times of a create. The three setups are measured alternately, so that a change in the machine's load affects them
/// alike.
async fn compare(case: &str, control: &Target, ours: &Target, namespace: &str) {
    let setups = [(control, "default"), (control, "no-op"), (ours, namespace)];
    for (clients, count) in [(1, 10), (CLIENTS, 2 * CLIENTS)] {
        let mut times = setups.map(|_| Vec::new());
        for _ in 0..size_from_env("SCM_TEST_SAMPLES", 1) {
            for ((server, namespace), times) in setups.into_iter().zip(&mut times) {
                times.extend(time_creates(server, namespace, clients, count).await);
            }
        }
        let [bare, no_op, ours] = times.map(median);
        println!(
            "{case}, {clients} clients: bare {bare:.1?}, no-op webhooks {no_op:.1?} ({:.2} times), ours {ours:.1?} ({:.2} times)",
            no_op.div_duration_f64(bare),
            ours.div_duration_f64(bare)
        );
    }
}

async fn addresses_in(cluster: &Cluster, namespace: &str) -> Vec<Ipv4Addr> {
    let stored = succeed(&cluster.server.client, "GET", &services(namespace), &Value::Null).await;
    stored["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|service| address_of(&service["spec"]).parse().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn generated_names_are_admitted_from_a_cluster_wide_pool() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    cluster.configure(&json!({"failurePolicy": "Fail", "timeoutSeconds": 8})).await;
    let control = start_control().await;
    let ours = &cluster.server.target;
    tokio::join!(prefill(ours), prefill(&control.target));
    compare("no pool", &control.target, ours, "default").await;
    cluster.team("load", json!({"addresses": [CIDRS[0]], "lowerBand": {"addresses": 32768}})).await;
    cluster.synced().await;
    compare("/16 pool", &control.target, ours, "load").await;
    for address in addresses_in(&cluster, "load").await {
        assert!(address.octets()[2] >= 128, "{address} is in the lower band");
    }
}

/// Returns how many reads the server has served for the resources that the webhook's decisions depend on. The count includes a few reads by
/// kube-apiserver itself.
async fn count_reads(cluster: &Cluster) -> u32 {
    let metrics = succeed(&cluster.server.client, "GET", "/metrics", &Value::Null).await;
    let has = |line: &str, label: &str, values: &[&str]| {
        values.iter().any(|value| line.contains(&format!(",{label}=\"{value}\"")))
    };
    let lines = metrics.as_str().unwrap().lines();
    lines
        .filter(|line| line.starts_with("apiserver_request_total{") && has(line, "verb", &["GET", "LIST"]))
        .filter(|line| {
            has(line, "resource", &["services", "ipaddresses", "namespaces", "servicepools", "nodeports"])
        })
        .map(|line| line.rsplit_once(' ').unwrap().1.parse::<u32>().unwrap())
        .sum()
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_fallback_from_a_full_pool_takes_at_most_two_reads() {
    const CREATES: u8 = 10;
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    cluster.team("full", json!({"addresses": ["10.96.16.0/24"], "fallback": "Allowed"})).await;
    cluster.synced().await;
    time_creates(&cluster.server.target, "full", 8, 256).await;

    let before = count_reads(&cluster).await;
    assert!(before > 0, "the server's metrics count no reads");
    let time = median(time_creates(&cluster.server.target, "full", 1, CREATES.into()).await);
    let average = f64::from(count_reads(&cluster).await - before) / f64::from(CREATES);
    println!("a fallback from a full /24 pool: {average:.1} reads, {time:.1?}");
    let outside =
        addresses_in(&cluster, "full").await.into_iter().filter(|address| address.octets()[2] != 16);
    assert_eq!(outside.count(), usize::from(CREATES));
    assert!(average <= 2.0, "{average} reads for each create");
}
