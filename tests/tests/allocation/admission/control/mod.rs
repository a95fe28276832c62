//! A control experiment. It sends the same concurrent requests to a kube-apiserver with our webhook and ledger, and to a *bare*
//! kube-apiserver without them.
//!
//! ```text
//! script (a seed) --> client --> kube-apiserver --> witness (a second webhook)
//!                       |             |                |
//!                       +-------- remains -------------+--> oracle
//! ```
//!
//! The diagram names the modules. `remains` reads the allocations and Events that are left at the end, and `oracle` finds the faults.
//!
//! `CONTROL_SEEDS` selects the random seeds, as a count or a range. A seed fixes the requests and their conflicts, but not the timing
//! between Services. Before the seeds, one fixed script leaks values, and all replicas of the webhook are restarted. That script runs
//! alone, because any other request could make a replica publish the leak. After the seeds, another fixed script creates Services
//! while their namesakes are being deleted.
//!
//! The test fails in these cases:
//!
//! - Two Services have the same value.
//! - A value stays allocated without a Service, and kube-apiserver did not cause this leak.
//! - The ledger (our controllers that audit allocations) emits an unfounded warning.
//! - A status code differs from the bare server's code.
//! - A member of a pool gets a value outside the pool, or another Service gets a value inside the pool.
//!
//! The last two checks have exemptions, such as a full pool or a killed webhook replica. The test counts and limits the exemptions.

mod client;
mod exemptions;
mod oracle;
mod remains;
mod script;
mod witness;

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::join_all;
use rstest::rstest;
use service_tests::faults::seeds::seeds_in;
use service_tests::servers::lab::SERVICE_CIDRS;
use tokio::time::sleep;

use self::client::{Clients, Record};
use self::oracle::{REPORT_DELAY, Run};
use self::script::{ADDED_CIDR, SEEDS_PER_SERVER, Script};
use self::witness::Witness;
use super::*;

/// The default number of seeds, which is enough for one seed of each scenario in the module `script`.
const DEFAULT_SEEDS: u64 = 4;
const CONCURRENT_SEEDS: usize = 4;
/// How long kube-apiserver may take to notice that a connection to a replica is closed.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// Creates the ServiceCIDR, the namespaces and the second webhook, which both runs need.
async fn prepare<'a, 'b>(
    server: &ApiServer,
    scripts: &[Script],
    earlier_records: &'b [Record<'a>],
) -> Clients<'a, 'b> {
    let range = json!({"metadata": {"name": "added"}, "spec": {"cidrs": [ADDED_CIDR]}});
    call_ok(&server.client, "POST", SERVICE_CIDRS, &range).await;
    for script in scripts {
        create_namespace(&server.client, &script.namespace, "control").await;
    }
    Clients { witness: Witness::install(server).await, started: Instant::now(), earlier_records }
}

async fn run_with_components<'a>(variable: &str, scripts: &'a [Script]) -> Run<'a> {
    let mut cluster = Cluster::start(variable, 2).await;
    // This way the requests during an outage allocate too, and the remaining replica has to cope with their values.
    cluster.fail_open().await;
    let clients = prepare(&cluster.server, scripts, &[]).await;
    for Script { namespace, pool, .. } in scripts {
        create_object(&cluster.server.client, "ServicePool", namespace, pool.spec(namespace)).await;
    }
    let mut ledger = cluster.start_ledger(&[]).await;
    cluster.wait_until_synced().await;

    let (leak, seeds) = scripts.split_first().unwrap();
    let records = Box::pin(clients.run_around(leak, restart_replicas(&cluster))).await;
    let mut run = Run { records, ..Run::default() };
    for batch in seeds.chunks(CONCURRENT_SEEDS) {
        let requests = join_all(batch.iter().map(|script| clients.run_script(script)));
        let (records, outages) = tokio::join!(requests, kill_replicas(&cluster, batch, clients.started));
        run.records.extend(records.into_iter().flatten());
        run.outages.extend(outages);
        // Wait for a fixed time, because there is no signal that the ledger has finished its repairs and emitted all its Events.
        sleep(REPORT_DELAY + Duration::from_secs(1)).await;
        let is_empty = |list: &Value| list["items"] == json!([]);
        cluster
            .server
            .until("the release of all NodePorts", &format!("{OWN}/nodeports"), is_empty)
            .await
            .unwrap();
        run.leaks.extend(remains::leaks(&mut cluster.server).await);
    }
    assert!(run.leaks.iter().any(|found| leak.pool.contains(found.value)), "the first script leaked nothing");
    run.warnings = remains::warnings(&cluster.server).await;
    ledger.check_running().unwrap();
    for replica in &mut *cluster.replicas.lock() {
        replica.check_running().unwrap();
    }
    run
}

/// Replaces both replicas of the webhook without an outage.
async fn restart_replicas(cluster: &Cluster) {
    tokio::join!(cluster.add_replica(), cluster.add_replica());
    for result in join_all([(); 2].map(|()| cluster.remove_replica().terminate())).await {
        result.unwrap();
    }
}

/// Kills and replaces the oldest replica of the webhook for each script that sets `kill_after`. Returns the periods in which requests may
/// have been affected.
async fn kill_replicas(cluster: &Cluster, scripts: &[Script], started: Instant) -> Vec<Range<Duration>> {
    let mut outages = Vec::new();
    for delay in scripts.iter().filter_map(|script| script.kill_after) {
        sleep(delay).await;
        let start = started.elapsed();
        cluster.remove_replica().kill().await.unwrap();
        outages.push(start..started.elapsed() + RECONNECT_DELAY);
        cluster.add_replica().await;
    }
    outages
}

async fn run_bare<'a>(variable: &str, scripts: &'a [Script], earlier_records: &[Record<'a>]) -> Run<'a> {
    let mut server =
        ApiServer::real(require::variable(variable).into(), &server_options(CIDRS)).await.unwrap();
    let clients = prepare(&server, scripts, earlier_records).await;
    let (leak, seeds) = scripts.split_first().unwrap();
    let mut run = Run { records: clients.run_around(leak, async {}).await, ..Run::default() };
    for batch in seeds.chunks(CONCURRENT_SEEDS) {
        let records = join_all(batch.iter().map(|script| clients.run_script(script))).await;
        run.records.extend(records.into_iter().flatten());
        run.leaks.extend(remains::leaks(&mut server).await);
    }
    // kube-apiserver writes its Events in the background.
    sleep(Duration::from_secs(1)).await;
    run.warnings = remains::warnings(&server).await;
    run
}

/// Prints the requests of each seed that is mentioned in `faults`.
fn print_traces(run: &Run<'_>, scripts: &[Script], faults: &[String]) {
    for Script { namespace, pool, .. } in scripts {
        if !faults.iter().any(|fault| fault.contains(&format!("{namespace}/"))) {
            continue;
        }
        println!("{namespace}: {pool:?}; replicas were killed at {:.2?}", run.outages);
        let mut records: Vec<_> =
            run.records.iter().filter(|record| record.script.namespace == *namespace).collect();
        records.sort_by_key(|record| record.time.start);
        for record in records {
            println!("  {record}");
        }
    }
}

#[rstest]
#[case::v1_34("KUBEBUILDER_ASSETS")]
#[case::v1_33("KUBE_BIN_1_33")]
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS and KUBE_BIN_1_33"]
async fn our_components_differ_from_a_bare_server_only_by_counted_exemptions(#[case] variable: &str) {
    let seeds: Vec<u64> = seeds_in("CONTROL_SEEDS", DEFAULT_SEEDS).collect();
    assert!(!seeds.is_empty(), "CONTROL_SEEDS selects no seed");
    let mut faults = Vec::new();
    let mut used_exemptions = Vec::new();
    for seeds in seeds.chunks(SEEDS_PER_SERVER.into()) {
        let mut scripts = vec![Script::leak_before_restart()];
        scripts.extend(seeds.iter().copied().map(Script::generate));
        scripts.push(Script::create_during_deletion());
        let scripts = scripts.as_slice();
        let ours = Box::pin(run_with_components(variable, scripts)).await;
        let bare = Box::pin(run_bare(variable, scripts, &ours.records)).await;
        faults.extend(ours.faults_not_explained_by(&bare));
        used_exemptions.extend(ours.exemptions(&bare));
        // The run on the bare server also tests the oracle, which must explain every value that kube-apiserver leaks without our
        // components.
        faults.extend(bare.unexplained_leaks().iter().map(|leak| format!("on the bare server, {leak}")));
        print_traces(&ours, scripts, &faults);
        println!("with our components: {}\nbare: {}", ours.summary(), bare.summary());
    }
    faults.extend(exemptions::report(&used_exemptions, seeds.len()));
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}
