//! A controlled experiment on the real kernel. It runs the same sequence of events twice: once with announcers that forward established
//! connections to the node that held an address before, and once without that forwarding.
//!
//! A seed chooses three events, such as a rollout, a crash or a power loss. It also chooses our proxy or kube-proxy in mode
//! `nftables` or `iptables`, with `--nodeport-addresses=primary`. The three nodes are network namespaces, the API server is the
//! lab, and an upgrade keeps the same release.
//!
//! Connections are opened before each event, for both traffic policies and both IP families. The test fails if a connection hangs for 30 s,
//! or if a connection is reset without an accepted cause, such as the exit of its pod or a lost conntrack entry.
//!
//! A long run needs an otherwise idle machine, because under heavy load the ports of the test's switch go down seconds apart.

mod cluster;
mod oracle;
mod report;
mod script;
mod traffic;
mod trial;

use std::thread;

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use service_tests::faults::seeds::seeds_in;

use self::{report::Report, script::Script, trial::Trial};

/// A script spends most of its time waiting, so this many scripts can run concurrently on two cores.
const CONCURRENT_SCRIPTS: usize = 8;

#[test]
#[ignore = "needs root, kube-proxy and network tools"]
fn no_connection_hangs_or_is_reset_without_a_cause() {
    // The sockets of all trials exceed the usual soft limit of 1,024.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let seeds = seeds_in("ANNOUNCER_SEEDS", 0);
    let scripts =
        if seeds.is_empty() { Script::regressions() } else { seeds.map(Script::generate).collect() };
    let queue = Mutex::new(scripts.iter());
    let next = || queue.lock().next();
    let report = Mutex::new(Report::default());
    thread::scope(|scope| {
        for _ in 0..CONCURRENT_SCRIPTS {
            scope.spawn(|| {
                while let Some(script) = next() {
                    match run_trials(script) {
                        [Ok(with), Ok(without)] => report.lock().add(script, &with, &without),
                        _ => report.lock().failed.push(format!("{script:?} panicked")),
                    }
                }
            });
        }
    });
    let report = report.into_inner();
    report.print_totals();
    assert!(report.failed.is_empty(), "faults in {:#?}", report.failed);
}

/// Runs a script twice, with and without forwarding. Each run has its own network.
fn run_trials(script: &Script) -> [thread::Result<Trial>; 2] {
    thread::scope(|scope| {
        let trials = [true, false].map(|has_forwarding| {
            let thread =
                thread::Builder::new().name(format!("{}, forwarding: {has_forwarding}", script.name));
            thread.spawn_scoped(scope, move || trial::run(script, has_forwarding)).unwrap()
        });
        trials.map(thread::ScopedJoinHandle::join)
    })
}
