//! Checks that no ordinary edit makes our controllers take away an address that upstream's controllers keep.
//!
//! Each program has its own kube-apiserver. A trial is a namespace on both servers that gets the same two edits, one in each step. When a
//! step has settled, each ready address that upstream lists must be ready in ours too, unless `is_intended` says otherwise.

mod edits;
mod published;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use service_tests::eventually::eventually;
use service_tests::faults::seeds::seeds_in;
use service_tests::servers::api_server::ApiServer;

use self::edits::{ADDED_ADDRESS, Edit, OWN_ADDRESS, Objects, PODS};
use self::published::{Address, Published};
use crate::faults::server;
use crate::readers::Program;

const CONTROLLERS: &str =
    "--controllers=endpoints-controller,endpointslice-controller,endpointslice-mirroring-controller";
const CONCURRENT_TRIALS: usize = 16;
/// Upstream repairs an edited slice after one second.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// A starved controller can seem settled, so a loss counts only if it remains after this many comparisons.
const COMPARISONS: usize = 5;
/// These pairs always run. They belong to rows C2, C3 and C12 of `docs/differences.md`.
const KNOWN_PAIRS: [[Edit; 2]; 3] = [
    [Edit::DeleteNodes, Edit::RegisterNode],
    [Edit::RemoveSelector, Edit::DeleteEndpoints],
    [Edit::ReplaceAddresses, Edit::RemoveSelector],
];

/// Returns the edits of each trial. A seed is a position in a shuffled list of all pairs, and each pair runs in both orders.
fn trials() -> Vec<[Edit; 2]> {
    let mut pairs = Vec::new();
    for (index, first) in Edit::ALL.into_iter().enumerate() {
        pairs.extend(Edit::ALL[index + 1..].iter().map(|second| [first, *second]));
    }
    pairs.shuffle(&mut StdRng::seed_from_u64(0));
    let seeds = seeds_in("EDIT_SEEDS", 30);
    let chosen = (0..).zip(pairs).filter(|(seed, _)| seeds.contains(seed)).map(|(_, pair)| pair);
    chosen.chain(KNOWN_PAIRS).flat_map(|[first, second]| [[first, second], [second, first]]).collect()
}

fn namespace(trial: usize) -> String {
    format!("trial-{trial}")
}

/// Whether `docs/differences.md` says that we do not list `address` after these edits.
fn is_intended(address: &Address, edits: &[Edit], upstream: &Published, ours: &Published) -> bool {
    let is_pod = PODS.iter().any(|(_, _, ip, _)| *ip == address.ip);
    // Row C4: an ExternalName loses the slices that it owns, and Endpoints that still have the controller's label.
    let is_external_name = edits.ends_with(&[Edit::ExternalName])
        && address.ip != OWN_ADDRESS
        && (address.is_in_slice || edits[0] != Edit::ReplaceEndpoints);
    // Row C3: the mirror replaces the pod on each of its ports.
    let mut pod_ports = upstream.ready.iter().filter(|other| other.is_in_slice && other.ip == address.ip);
    let is_replaced = address.is_in_slice
        && is_pod
        && ours.mirrored.iter().all(|mirrored| mirrored.ip != address.ip)
        && pod_ports.all(|port| ours.mirrored.iter().any(|mirrored| mirrored.port_name == port.port_name));
    // Either row has deleted the old slice, so the second edit found none to write to.
    let was_never_written = address.ip == ADDED_ADDRESS
        && matches!(edits, [Edit::MoveToEndpoints | Edit::ExternalName, Edit::AddToSlice]);
    is_external_name || is_replaced || was_never_written
}

/// Waits until neither program changes an address any more. Returns the addresses of upstream's namespaces and of ours.
async fn settled(servers: &[ApiServer; 2]) -> [BTreeMap<String, Published>; 2] {
    let read =
        async || [published::by_namespace(&servers[0]).await, published::by_namespace(&servers[1]).await];
    eventually("controllers that have settled", async || {
        let before = read().await;
        tokio::time::sleep(QUIET_PERIOD).await;
        (read().await == before).then_some(before)
    })
    .await
}

/// Describes each trial in which we lack an address after `step`. `intended` keeps each trial's intended removals for the next step.
async fn losses(
    servers: &[ApiServer; 2],
    trials: &[[Edit; 2]],
    step: usize,
    intended: &mut [BTreeSet<Address>],
) -> Vec<String> {
    let [mut upstream, mut ours] = settled(servers).await;
    let mut losses = Vec::new();
    for (trial, (edits, intended)) in trials.iter().zip(intended).enumerate() {
        let edits = &edits[..=step];
        let upstream = upstream.remove(&namespace(trial)).unwrap_or_default();
        let ours = ours.remove(&namespace(trial)).unwrap_or_default();
        let missing = &upstream.ready - &ours.ready;
        // The pods must return when the Service is no longer an ExternalName.
        if edits == [Edit::ExternalName, Edit::NodePort] {
            intended.clear();
        }
        intended
            .extend(missing.iter().filter(|address| is_intended(address, edits, &upstream, &ours)).cloned());
        let lost = &missing - intended;
        if !lost.is_empty() {
            losses.push(format!("after {edits:?}, only upstream lists {lost:?}"));
        }
    }
    losses
}

#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn no_pair_of_edits_removes_an_address_that_upstream_keeps() {
    let trials = trials();
    let servers: [_; 2] = tokio::join!(server(), server()).into();
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let mut objects = Vec::new();
    for server in &servers {
        let created = stream::iter(0..trials.len()).map(|trial| Objects::create(server, namespace(trial)));
        objects
            .extend(created.buffered(CONCURRENT_TRIALS).zip(stream::iter(&trials)).collect::<Vec<_>>().await);
    }
    let mut processes = [
        Program::Upstream.start(&servers[0], dirs[0].path(), &[CONTROLLERS]),
        Program::Ours.start(&servers[1], dirs[1].path(), &[CONTROLLERS]),
    ];
    for server in &servers {
        eventually("both pods in the slices and in the Endpoints of each trial", async || {
            let all = published::by_namespace(server).await;
            let is_complete =
                |trial| all.get(&namespace(trial)).is_some_and(|published| published.ready.len() == 4);
            (0..trials.len()).all(is_complete).then_some(())
        })
        .await;
    }

    let mut failures = Vec::new();
    let mut intended = vec![BTreeSet::new(); trials.len()];
    for step in 0..2 {
        stream::iter(&objects)
            .for_each_concurrent(CONCURRENT_TRIALS, |(objects, edits)| objects.apply(edits[step]))
            .await;
        let mut remaining = Vec::new();
        for _ in 0..COMPARISONS {
            remaining = losses(&servers, &trials, step, &mut intended).await;
            if remaining.is_empty() {
                break;
            }
        }
        failures.extend(remaining);
    }
    for process in &mut processes {
        process.check_running().unwrap();
    }
    failures.sort();
    failures.dedup();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
