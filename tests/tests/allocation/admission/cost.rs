//! Measures the time and the reads that the webhook adds to a create. These tests are also the benchmark `hack/bench/admission.sh`.
//!
//! `SCM_TEST_SAMPLES` sets how often each measurement is repeated. `SCM_TEST_PREFILL` sets how many addresses are allocated first.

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
            call_ok(&client, "POST", &services_path(namespace), &body).await;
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

/// Allocates every second address from the start of the /16. It creates only IPAddresses, which are much cheaper than Services. That is
/// enough, because kube-apiserver and the webhook both read the IPAddresses to learn which addresses are in use.
async fn prefill(server: &Target) {
    let parent = json!({"group": "example.com", "resource": "gateways", "name": "prefill"});
    join_all((0..CLIENTS).map(async |index| {
        let client = Client::new(server.clone());
        for number in (index..size_from_env("SCM_TEST_PREFILL", 30)).step_by(CLIENTS) {
            let name = format!("10.96.{}.{}", number / 128, number % 128 * 2);
            let address = json!({"metadata": {"name": name}, "spec": {"parentRef": parent}});
            call_ok(&client, "POST", IP_ADDRESSES, &address).await;
        }
    }))
    .await;
}

/// Starts a server without our components. The server has a mutating and a validating webhook that admit everything, and it calls them
/// only for the namespace `no-op`.
async fn start_baseline_server() -> RealServer {
    let assets = require::variable("KUBEBUILDER_ASSETS");
    let server = RealServer::start(Path::new(&assets), &server_options(CIDRS)).await.unwrap();
    let client = Client::new(server.target.clone());
    create_namespace(&client, "no-op", "no-op").await;
    for kind in ["Mutating", "Validating"] {
        let path =
            test_webhook::install(&client, kind, "no-op", |_| async { json!({"allowed": true}) }).await;
        let mut configuration = call_ok(&client, "GET", &path, &Value::Null).await;
        configuration["webhooks"][0]["namespaceSelector"] = json!({"matchLabels": {"team": "no-op"}});
        call_ok(&client, "PUT", &path, &configuration).await;
    }
    server
}

/// Prints the median times of a create. The three setups are measured alternately, so that a change in the machine's load affects them
/// alike.
async fn compare(case: &str, baseline: &Target, ours: &Target, namespace: &str) {
    let setups = [(baseline, "default"), (baseline, "no-op"), (ours, namespace)];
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
    let stored = call_ok(&cluster.server.client, "GET", &services_path(namespace), &Value::Null).await;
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
    let baseline = start_baseline_server().await;
    let ours = &cluster.server.target;
    tokio::join!(prefill(ours), prefill(&baseline.target));
    compare("no pool", &baseline.target, ours, "default").await;
    cluster
        .create_team_pool("load", json!({"addresses": [CIDRS[0]], "lowerBand": {"addresses": 32768}}))
        .await;
    cluster.wait_until_synced().await;
    compare("/16 pool", &baseline.target, ours, "load").await;
    for address in addresses_in(&cluster, "load").await {
        assert!(address.octets()[2] >= 128, "{address} is in the lower band");
    }
}

/// Returns how many reads the server has served for the resources that the webhook's decisions depend on. The count includes a few reads by
/// kube-apiserver itself.
async fn count_reads(cluster: &Cluster) -> u32 {
    let metrics = call_ok(&cluster.server.client, "GET", "/metrics", &Value::Null).await;
    let has_label = |line: &str, label: &str, values: &[&str]| {
        values.iter().any(|value| line.contains(&format!(",{label}=\"{value}\"")))
    };
    let lines = metrics.as_str().unwrap().lines();
    lines
        .filter(|line| {
            line.starts_with("apiserver_request_total{") && has_label(line, "verb", &["GET", "LIST"])
        })
        .filter(|line| {
            has_label(
                line,
                "resource",
                &["services", "ipaddresses", "namespaces", "servicepools", "nodeports"],
            )
        })
        .map(|line| line.rsplit_once(' ').unwrap().1.parse::<u32>().unwrap())
        .sum()
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_fallback_from_a_full_pool_takes_at_most_two_reads() {
    const CREATES: u8 = 10;
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    cluster.create_team_pool("full", json!({"addresses": ["10.96.16.0/24"], "fallback": "Allowed"})).await;
    cluster.wait_until_synced().await;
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

async fn create_pin(cluster: &Cluster, number: usize) {
    let address = Ipv4Addr::from_bits(0x0a60_0002 + u32::try_from(number).unwrap());
    let spec =
        json!({"reservations": [{"namespace": "db", "name": format!("s{number}"), "address": address}]});
    create_object(&cluster.server.client, "ServicePool", &format!("pin-{number}"), spec).await;
}

/// `SCM_TEST_POOLS` is the number of pools. Two servers take turns.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_time_of_a_create_next_to_many_pools_that_only_reserve() {
    let (one, many) =
        tokio::join!(Cluster::start("KUBEBUILDER_ASSETS", 1), Cluster::start("KUBEBUILDER_ASSETS", 1));
    let pools = size_from_env("SCM_TEST_POOLS", 20);
    create_pin(&one, 0).await;
    for number in 0..pools {
        create_pin(&many, number).await;
    }
    tokio::join!(one.wait_until_synced(), many.wait_until_synced());
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..size_from_env("SCM_TEST_SAMPLES", 2) {
        for (cluster, times) in [&one, &many].into_iter().zip(&mut times) {
            times.extend(time_creates(&cluster.server.target, "default", 1, 3).await);
        }
    }
    let [one, many_pools] = times.map(median);
    println!("| A create next to 1 pool that only reserves, and to {pools} | {one:.1?} | {many_pools:.1?} |");
    create_namespace(&many.server.client, "db", "db").await;
    assert_eq!(address_of(&many.create("db", "s7", &json!({})).await), "10.96.0.9");
}

/// `SCM_TEST_EXPORTED` is the number of exported Services, at most 32,766.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS and kubectl"]
async fn the_longest_create_while_an_export_is_applied_and_deleted() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let (shell, count) =
        (super::shell::Shell::new(&[("new", &cluster)]), size_from_env("SCM_TEST_EXPORTED", 1100));
    let mut backup = String::new();
    for number in 0..u32::try_from(count).unwrap() {
        let spec = json!({"clusterIP": Ipv4Addr::from_bits(0x0a60_0002 + number)});
        backup += &service(&format!("e{number}"), &spec).to_string();
        backup.push('\n');
    }
    std::fs::write(shell.directory().join("backup.json"), backup).unwrap();
    shell.ok("service-controller-manager ranges --export -f backup.json > export.yaml");
    // The webhook rejects a create whose address is reserved while it is in flight, so the timed creates stay clear of the export.
    cluster.create_team_pool("timed", json!({"addresses": ["10.96.128.0/17"]})).await;
    cluster.wait_until_synced().await;
    for verb in ["apply", "delete"] {
        let stop = tokio_util::sync::CancellationToken::new();
        let (target, stopped) = (cluster.server.target.clone(), stop.clone());
        let creates = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            for _ in (0..3000).take_while(|_| !stopped.is_cancelled()) {
                longest = longest.max(time_creates(&target, "timed", 1, 1).await[0]);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            longest
        });
        shell.ok(&format!("kubectl {verb} -f export.yaml"));
        cluster.wait_until_synced().await;
        stop.cancel();
        println!(
            "| The longest create during kubectl {verb} of an export of {count} Services | {:.1?} |",
            creates.await.unwrap()
        );
        let response =
            cluster.post("default", verb, &json!({"clusterIP": "10.96.0.77"})).await.json().to_string();
        assert_eq!(response.contains("is reserved for"), verb == "apply", "{response}");
    }
}
