//! A deterministic fault simulation of the controllers and the webhook, on the lab under paused time.
//!
//! ```text
//! scenario (churn) ------------------------+
//!                                          v
//! run (processes, faults) --> server --> history (the lab) --> invariants, progress
//! ```
//!
//! Each seed runs in a child process without address space randomization. The preloaded library `deterministic.c` replaces the clocks and
//! the entropy source. An exact replay needs all of this, because kube-runtime and tokio randomize the order of their own work.
//!
//! The simulation checks that:
//!
//! * These invariants hold at every revision, except in the 30 s after a restore of etcd:
//!   * Ready pods stay *published*, which means listed in their Service's endpoints.
//!   * The published state of a pod never reverts to an older state.
//!   * The controllers keep the metadata that other clients have added.
//!   * No address or port has two owners.
//! * Each change is published within a deadline. A fault may delay only the work that it directly affects.
//! * The leader exits only if it is cut off from its Lease or the server is restored.
//! * The leader never abandons a write that is still in admission.
//! * The controllers stay within a budget of requests when they are throttled, when a new leader takes over, and when another client undoes
//!   their writes.
//! * In the end, a freshly started controller has nothing to write, and the webhook can allocate every free address and port of its pool.
//!
//! A failure prints the command that replays it. The simulation needs Linux 5.6, `cc`, `setarch`, `unshare`, and either root or
//! user namespaces. Code under simulation must not start threads.

mod call;
mod endpoints;
mod episodes;
mod faults;
mod history;
mod ledger;
mod progress;
mod published;
mod registry;
mod run;
pub(crate) mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use parking_lot::Mutex;
use service_tests::require;
use tempfile::TempDir;

use faults::Fault;

/// The environment variable that passes the seed to a child process.
const CHILD: &str = "SIMULATION_CHILD";
/// The environment variable that selects a single seed to run. The trace of that seed is printed.
const SEED: &str = "SIMULATION_SEED";
/// The environment variable that lists the faults to enable, such as `Lag,Restart`, instead of the faults that the seed chooses.
const FAULTS: &str = "SIMULATION_FAULTS";
const TEST: &str = "simulation::no_seed_breaks_an_invariant";
const SEEDS: u64 = 200;

/// Starts child processes.
struct Simulator(TempDir);

struct Outcome {
    trace: String,
    failure: Option<String>,
}

impl Simulator {
    fn build() -> Self {
        require::programs(&["cc", "setarch", "timeout", "unshare"]);
        let dir = tempfile::tempdir().unwrap();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/allocation/simulation/deterministic.c");
        let mut cc = Command::new("cc");
        let output = cc.args(["-shared", "-fPIC", source, "-o"]).arg(dir.path().join("preload.so")).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
        Self(dir)
    }

    fn run(&self, seed: u64) -> Outcome {
        let mut child = Command::new("timeout");
        // This timeout ends a busy loop, during which virtual time stands still.
        child.arg("300");
        // Leader election reads the kernel's boot clock and monotonic clock without libc. If the boot clock is ahead, the election
        // counts the difference as time spent in suspend. A preemption between the two reads would therefore add real time to the
        // simulation. In this time namespace, the boot clock is never ahead.
        child.args(["unshare", "--time", "--monotonic=1000000000", "--kill-child"]);
        if !rustix::process::geteuid().is_root() {
            child.arg("--user");
        }
        child.args(["setarch", "-R", "env", &format!("{CHILD}={seed}")]);
        child.arg(format!("LD_PRELOAD={}", self.0.path().join("preload.so").display()));
        child.arg(env::current_exe().unwrap());
        let output =
            child.args([TEST, "--exact", "--ignored", "--nocapture", "--test-threads=1"]).output().unwrap();
        let trace = String::from_utf8_lossy(&output.stdout).into_owned();
        let passed = output.status.success() && trace.contains("1 passed");
        let failure = || format!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status);
        Outcome { trace, failure: (!passed).then(failure) }
    }
}

/// Simulates one seed. This runs in the child process.
fn simulate(seed: u64) {
    // Exit on any panic. Otherwise a task could swallow a panic of the code under test or of an invariant check.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{} at {}", panic.payload_as_str().unwrap_or_default(), panic.location().unwrap());
        std::process::exit(1);
    }));
    tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false).init();
    let faults = env::var(FAULTS).ok().map(|names| names.split_terminator(',').map(Fault::named).collect());
    // Run on a new thread, because the address of the main thread's stack depends on the environment, and hash maps derive their seeds from
    // stack addresses.
    let simulation = thread::Builder::new().stack_size(16 << 20).spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).on_thread_unpark(advance_system_clocks);
        runtime.build().unwrap().block_on(async {
            if seed % 3 == 2 {
                ledger::simulate(seed, faults).await;
            } else {
                endpoints::simulate(seed, faults).await;
            }
        });
    });
    simulation.unwrap().join().unwrap();
}

/// Advances the system's clocks until they catch up with tokio's clock. `deterministic.c` makes the sleep return immediately.
fn advance_system_clocks() {
    let behind = tokio::time::Instant::now().into_std().saturating_duration_since(std::time::Instant::now());
    if behind > Duration::ZERO {
        thread::sleep(behind);
    }
}

#[test]
#[ignore = "needs Linux, cc, setarch and unshare"]
fn no_seed_breaks_an_invariant() {
    if let Ok(seed) = env::var(CHILD) {
        return simulate(seed.parse().unwrap());
    }
    let single_seed = env::var(SEED).ok().map(|seed| seed.parse::<u64>().unwrap());
    let seeds = single_seed.map_or(crate::order_independence::seeds(SEEDS), |seed| seed..seed + 1);
    let (simulator, next) = (Simulator::build(), AtomicU64::new(seeds.start));
    let faults = Fault::ALL.map(|fault| format!("fault {fault:?}"));
    let effects =
        ["-> 403", "-> 409", "-> 410", "-> 429", "-> 500", "-> lost", "meets a conflict"].map(str::to_owned);
    let unseen = Mutex::new(faults.into_iter().chain(effects).collect::<BTreeSet<_>>());
    let failures = Mutex::new(BTreeMap::new());
    let run_seeds = || {
        while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| seeds.contains(seed))
        {
            let Outcome { trace, failure } = simulator.run(seed);
            unseen.lock().retain(|text| !trace.contains(text));
            let mut failures = failures.lock();
            if single_seed.is_some() || (failure.is_some() && failures.is_empty()) {
                println!("The trace of seed {seed}:\n{trace}");
            }
            failures.extend(failure.map(|failure| (seed, failure)));
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().unwrap().get() {
            scope.spawn(run_seeds);
        }
    });
    let failures = failures.into_inner();
    let faults_assignment = env::var(FAULTS).map_or_default(|faults| format!("{FAULTS}={faults} "));
    for (seed, failure) in &failures {
        println!("seed {seed}: {failure}");
        println!(
            "  replay: {faults_assignment}{SEED}={seed} cargo test --workspace --test allocation -- --ignored {TEST}"
        );
    }
    assert!(failures.is_empty(), "{} of {} seeds failed", failures.len(), seeds.end - seeds.start);
    if faults_assignment.is_empty() && seeds.end - seeds.start >= SEEDS {
        assert_eq!(
            unseen.into_inner(),
            BTreeSet::new(),
            "these faults and responses occurred in no seed's trace"
        );
    }
}

#[test]
#[ignore = "needs Linux, cc, setarch and unshare"]
fn a_seed_replays_exactly() {
    let (simulator, mut traces) = (Simulator::build(), BTreeSet::new());
    for seed in 0..9 {
        let [first, second] = [seed; 2].map(|seed| simulator.run(seed).trace);
        assert!(first.contains("watch=true"), "seed {seed} has no requests: {first}");
        let difference = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        assert!(first == second, "seed {seed}: {difference:#?}");
        assert!(traces.insert(first), "seed {seed} has the same trace as an earlier seed");
    }
}
