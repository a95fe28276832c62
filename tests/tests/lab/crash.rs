//! Kills the lab under write load, and checks that no acknowledged write is lost. `hack/crash-loop.sh` runs a longer version of this test.

use std::path::PathBuf;

use service_tests::{faults::crash, servers::launch::Launcher};

const ROUNDS: usize = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_kill() {
    let launcher = Launcher::Binary(PathBuf::from(env!("CARGO_BIN_EXE_control-plane-under-test")));
    let dir = tempfile::tempdir().unwrap();
    let tally = crash::run(&launcher, dir.path(), ROUNDS, 1).await.unwrap_or_else(|error| panic!("{error}"));
    println!("{tally:?}");
    assert_eq!(tally.kills, ROUNDS);
    assert!(tally.acknowledged > ROUNDS, "hardly anything was written: {tally:?}");
}
