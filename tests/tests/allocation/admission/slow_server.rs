//! Compares our webhook with webhooks that do nothing, in bursts of creates on a kube-apiserver that is short of CPU.
//!
//! `SCM_TEST_CPU_PERCENT` sets the server's share of a core, and `SCM_TEST_SAMPLES` the number of rounds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use service_tests::measure::usage;

use super::*;

const CREATES: usize = 200;

/// Pauses a process whenever it has used more than its share of a core, until `work` is done.
async fn throttled<T>(process: u32, work: impl Future<Output = T>) -> T {
    let percent = u32::try_from(size_from_env("SCM_TEST_CPU_PERCENT", 20)).unwrap();
    let pid = Pid::from_raw(process.try_into().unwrap()).unwrap();
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let throttle = tokio::task::spawn_blocking(move || {
        let (start, used_before) = (Instant::now(), usage::cpu(process).unwrap());
        while is_done.recv_timeout(Duration::from_millis(10))
            == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
        {
            let is_over = usage::cpu(process).unwrap() > used_before + start.elapsed() * percent / 100;
            kill_process(pid, if is_over { Signal::STOP } else { Signal::CONT }).unwrap();
        }
        kill_process(pid, Signal::CONT).unwrap();
    });
    let result = work.await;
    drop(done);
    throttle.await.unwrap();
    result
}

/// Returns how many creates failed. It deletes the other Services again.
async fn burst(cluster: &Cluster, process: u32, namespace: &str) -> usize {
    let (clients, path) = ([(); CREATES].map(|()| cluster.client()), services_path(namespace));
    join_all(clients.iter().map(async |client| client.get("/version").await.unwrap())).await;
    let body = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 80}]}});
    let start = Instant::now();
    let responses =
        throttled(process, join_all(clients.iter().map(|client| send(client, "POST", &path, &body)))).await;
    let mut failures = BTreeMap::<String, usize>::new();
    for response in responses.iter().filter(|response| response.code != 201) {
        let message = response.json()["message"].to_string();
        let cause = if message.contains("already allocated") { "already allocated" } else { &message };
        *failures.entry(cause.chars().take(80).collect()).or_default() += 1;
    }
    let warned = responses.iter().filter(|response| !response.warnings().is_empty()).count();
    println!("{namespace}: {:.1?}, {warned} warnings, failures: {failures:?}", start.elapsed());
    remove(&cluster.server.client, &path).await;
    failures.values().sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_slow_server_fails_no_more_creates_than_with_webhooks_that_do_nothing() {
    let mut cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    let process = cluster.server.real_server().unwrap().pid().unwrap();
    let client = &cluster.server.client;
    let not_no_op = json!({"matchExpressions": [{"key": "team", "operator": "NotIn", "values": ["no-op"]}]});
    cluster.configure(&json!({"namespaceSelector": not_no_op})).await;
    create_namespace(client, "no-op", "no-op").await;
    create_namespace(client, "no-pool", "no-pool").await;
    for kind in ["Mutating", "Validating"] {
        let path = test_webhook::install(client, kind, "no-op", |_| async { json!({"allowed": true}) }).await;
        let mut configuration = call_ok(client, "GET", &path, &Value::Null).await;
        // These webhooks get Kubernetes' default timeout.
        let fields = json!({"namespaceSelector": {"matchLabels": {"team": "no-op"}}, "timeoutSeconds": null});
        configuration["webhooks"][0] = with(configuration["webhooks"][0].take(), &fields);
        call_ok(client, "PUT", &path, &configuration).await;
    }

    let (namespaces, mut failed) = (["no-pool", "no-op", "pool"], [0; 3]);
    let rounds = size_from_env("SCM_TEST_SAMPLES", 1);
    create_namespace(client, "pool", "pool").await;
    for _ in 0..rounds {
        for (namespace, failed) in namespaces.into_iter().zip(&mut failed) {
            if namespace == "pool" {
                let selector = json!({"matchLabels": {"team": "pool"}});
                let spec = json!({"addresses": ["10.96.16.0/24"], "namespaceSelector": selector});
                create_object(client, "ServicePool", "pool", spec).await;
            }
            cluster.wait_until_synced().await;
            *failed += Box::pin(burst(&cluster, process, namespace)).await;
        }
        remove(client, &format!("{OWN}/servicepools/pool")).await;
    }
    let [no_pool, no_op, pool] = failed;
    println!(
        "of {} creates on a slow server, {no_op} failed with no-op webhooks, {no_pool} with ours, and {pool} with ours in a /24 pool",
        rounds * CREATES
    );
    assert!(no_pool.max(pool) <= no_op);
}
