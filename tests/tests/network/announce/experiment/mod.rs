//! Tests what happens to established connections when a load balancer address moves to another node. The test uses the real kernel.
//!
//! A script is a sequence of events. Each script runs twice, and each run is a trial. In one trial, the node that takes over an address
//! forwards the packets of established connections to the previous node. In the other trial, forwarding is off.
//!
//! A seed chooses three events, such as a rollout, a crash or a power loss. Every third seed first moves a pod twice around the nodes. It also chooses our proxy or kube-proxy in mode `nftables` or
//! `iptables`, with `--nodeport-addresses=primary`. The three nodes are network namespaces, and the API server is the lab. Each node runs
//! an announcer, which answers ARP and NDP requests for load balancer addresses. The upgrade event restarts the announcers with the same
//! binary.
//!
//! Connections are opened before each event, for both traffic policies and both IP families. The test fails if a connection hangs for 30 s,
//! or if a connection is reset without an accepted cause. Accepted causes include the exit of its pod and a lost conntrack entry. It also
//! fails if the nodes pass on many more packets than the clients sent. The only accepted hang is a collision of ports in the kernel's
//! masquerading, which the test confirms on the node and the pod.
//!
//! A script that fails leaves its events, the logs, and the nodes' rules after each event in a directory, which the failure names.
//!
//! A long run needs an otherwise idle machine. The ports of the test's switch should go down together, but under heavy load they go down
//! seconds apart.

mod cluster;
mod oracle;
mod report;
mod script;
mod traffic;
mod trial;

use std::{fs, path::Path, thread};

use parking_lot::Mutex;
use service_tests::faults::seeds::seeds_in;

use self::{report::Report, script::Script, trial::Trial};

/// A script spends most of its time waiting, so this many scripts can run concurrently on two cores.
const CONCURRENT_SCRIPTS: usize = 8;

#[test]
#[ignore = "needs root, kube-proxy and network tools"]
fn no_connection_hangs_or_is_reset_without_a_cause() {
    let seeds = seeds_in("ANNOUNCER_SEEDS", 0);
    let scripts =
        if seeds.is_empty() { Script::regressions() } else { seeds.map(Script::generate).collect() };
    assert_no_fault(&scripts);
}

#[test]
#[ignore = "needs root and network tools"]
fn no_packet_loops_in_rollouts_around_the_nodes() {
    assert_no_fault(&[Script::rollouts()]);
}

fn assert_no_fault(scripts: &[Script]) {
    let queue = Mutex::new(scripts.iter());
    let next = || queue.lock().next();
    let report = Mutex::new(Report::default());
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..CONCURRENT_SCRIPTS {
            scope.spawn(|| {
                while let Some(script) = next() {
                    let name = format!("announce-{}-{}", script.name.replace(' ', "-"), std::process::id());
                    let evidence = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
                    let faults = match run_trials(script, &evidence) {
                        [Ok(with_forwarding), Ok(without_forwarding)] => {
                            report.lock().add(script, &with_forwarding, &without_forwarding)
                        }
                        _ => vec![format!("{} panicked", script.name)],
                    };
                    if faults.is_empty() {
                        fs::remove_dir_all(evidence).unwrap();
                    } else {
                        fs::write(
                            evidence.join("faults.txt"),
                            format!("{script:#?}\n{}\n", faults.join("\n")),
                        )
                        .unwrap();
                        failed.lock().push(format!(
                            "{}; the evidence is in {}",
                            faults[0],
                            evidence.display()
                        ));
                    }
                }
            });
        }
    });
    report.into_inner().print_totals();
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Runs a script twice, with and without forwarding. Each run has its own network, and its own directory in `evidence`.
fn run_trials(script: &Script, evidence: &Path) -> [thread::Result<Trial>; 2] {
    thread::scope(|scope| {
        let trials = [true, false].map(|has_forwarding| {
            let thread =
                thread::Builder::new().name(format!("{}, forwarding: {has_forwarding}", script.name));
            let evidence =
                evidence.join(if has_forwarding { "with-forwarding" } else { "without-forwarding" });
            fs::create_dir_all(&evidence).unwrap();
            thread.spawn_scoped(scope, move || trial::run(script, has_forwarding, evidence)).unwrap()
        });
        trials.map(thread::ScopedJoinHandle::join)
    })
}
