//! Checks that our slice writes do not harm the programs that read EndpointSlices ("readers"), such as kube-proxy and Linkerd. A reader is
//! harmed if it ends up with wrong endpoints, or briefly has no endpoints. The test uses models of the readers.
//!
//! A seed determines the order of rollouts, a canary, scaling, a lost Node, port changes and recreated pods. Twice during these changes, a
//! new controller process takes over. Each seed runs with both controllers:
//!
//! - Our controller must harm no reader, except in the ways that follow from upstream's packing: see `follows_from_packing`.
//! - We cannot know every reader, so both controllers must also follow upstream's rules of packing whenever pods change one at a time.
//! - kube-controller-manager (upstream) validates the models and the rules. A model may report only harm that upstream's source code explains.
//!
//! The two runs of a seed are not compared with each other. Upstream assigns endpoints to slices in random order, so the same seed may
//! harm a reader in one run and not in the next.

mod objects;
mod packing;
mod rules;
mod script;
mod trial;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use rstest::rstest;
use service_tests::faults::seeds::seeds_in;
use service_tests::require;
use service_tests::servers::api_server::{ASSETS, ApiServer};
use service_tests::servers::process::Process;
use tokio::process::Command;

use self::rules::{KUBERESOLVER, NGINX};
use self::script::Change;
use self::trial::{Harm, Symptom, Trial};
use crate::faults::{BINARY, server};

/// With such small slices, a few pods fill several slices.
const MAX_PER_SLICE: usize = 3;
/// Both programs get these flags.
const FLAGS: [&str; 5] = [
    "--kube-api-qps=1000",
    "--kube-api-burst=2000",
    "--leader-elect=false",
    "--bind-address=127.0.0.1",
    "--secure-port=0",
];
const CONTROLLERS: &str = "--controllers=endpointslice-controller,endpointslice-mirroring-controller";
const CONCURRENT_SEEDS: usize = 16;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Program {
    Upstream,
    Ours,
}

impl Program {
    pub(crate) fn start(self, server: &ApiServer, dir: &Path, flags: &[&str]) -> Process {
        let mut command = match self {
            Self::Upstream => {
                Command::new(Path::new(&require::variable(ASSETS)).join("kube-controller-manager"))
            }
            Self::Ours => {
                let mut command = Command::new(std::env::var("SCM_BINARY").unwrap_or_else(|_| BINARY.into()));
                command.arg("run");
                command
            }
        };
        std::fs::write(dir.join("kubeconfig"), server.kubeconfig()).unwrap();
        command.args(FLAGS).args(flags);
        command.arg("--kubeconfig").arg(dir.join("kubeconfig"));
        Process::start(command, &dir.join("log")).unwrap()
    }
}

/// Runs every seed with three successive controller processes. Upstream writes the first slices, then `program` takes over, and finally a
/// second process of `program` takes over. `label` names the run in namespaces and in the output.
async fn run_seeds(server: &ApiServer, label: &str, program: Program, idle: Duration) -> Vec<Harm> {
    let dir = tempfile::tempdir().unwrap();
    let mut trials =
        join_all(seeds_in("READER_SEEDS", 4).map(|seed| Trial::create(server, label, seed))).await;
    let max_per_slice = format!("--max-endpoints-per-slice={MAX_PER_SLICE}");
    let mut running: Option<Process> = None;
    for (index, program) in [Program::Upstream, program, program].into_iter().enumerate() {
        if let Some(process) = running.take() {
            process.kill().await.unwrap();
        }
        stream::iter(&mut trials).for_each_concurrent(CONCURRENT_SEEDS, |trial| trial.prepare(index)).await;
        running = Some(program.start(server, dir.path(), &[CONTROLLERS, &max_per_slice]));
        stream::iter(&mut trials).for_each_concurrent(CONCURRENT_SEEDS, |trial| trial.run(index)).await;
    }
    // Wait for a fixed time, because no observable condition proves that a controller will not write again.
    tokio::time::sleep(idle).await;
    join_all(trials.iter_mut().map(|trial| trial.observe(Change::Idle, false))).await;
    let mut process = running.unwrap();
    process.check_running().unwrap();
    process.kill().await.unwrap();

    let harms: Vec<Harm> = trials.into_iter().flat_map(|trial| trial.harms).collect();
    let mut counts = BTreeMap::new();
    for harm in &harms {
        *counts.entry((harm.change, harm.reader, harm.symptom)).or_insert(0) += 1;
    }
    println!("{label}: steps that harmed a reader: {counts:?}");
    harms
}

/// Whether this harm is expected from both controllers.
fn follows_from_packing(harm: &Harm) -> bool {
    match harm.change {
        Change::SecondPort | Change::TargetPort | Change::RemoveSelector | Change::Idle => false,
        // Only a change that takes pods away can strand a reader.
        _ if harm.symptom == Symptom::Stranded => true,
        Change::ReuseNames
        | Change::ReuseAddresses
        | Change::Scale
        | Change::ScaleFromZero
        | Change::LostNode => is_misled(harm),
        Change::Rollout | Change::PortRollout => is_misled(harm) && harm.at_takeover,
        Change::GradualRollout | Change::GradualScale | Change::Canary => false,
    }
}

/// If ready pods vanish, their slice is deleted while it still lists them, which misleads these two readers.
fn is_misled(harm: &Harm) -> bool {
    harm.symptom == Symptom::WrongBackends && matches!(harm.reader, KUBERESOLVER | NGINX)
}

/// Whether this harm is expected from upstream alone. Upstream assigns endpoints to slices in random order, and also updates the slices in
/// random order.
fn upstream_can_cause(harm: &Harm) -> bool {
    match harm.change {
        Change::SecondPort => matches!(harm.reader, "Linkerd" | "Cilium"),
        Change::TargetPort => is_misled(harm) || harm.reader == "Linkerd",
        Change::ReuseNames => harm.at_takeover && harm.reader == "Linkerd",
        Change::ReuseAddresses => harm.at_takeover && harm.reader == "Cilium",
        Change::Rollout | Change::PortRollout => harm.symptom == Symptom::NoBackends,
        _ => false,
    }
}

#[rstest]
#[case::busy(Duration::from_millis(500))]
#[case::then_idle(Duration::from_secs(75))]
#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn no_reader_loses_a_ready_pod(#[case] idle: Duration) {
    let server = server().await;
    let upstream_harms = run_seeds(&server, "upstream", Program::Upstream, idle).await;
    let our_harms = run_seeds(&server, "ours", Program::Ours, idle).await;
    let unexpected = upstream_harms.iter().filter(|harm| !upstream_can_cause(harm));
    let unexpected = unexpected.chain(&our_harms).filter(|harm| !follows_from_packing(harm));
    let details: Vec<_> = unexpected.map(|harm| harm.details.as_str()).collect();
    assert!(details.is_empty(), "{}", details.join("\n"));
}
