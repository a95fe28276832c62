//! Sends random requests to a lab, restarts it, and compares its state with a simple model. No address or port may be allocated twice, or
//! stay allocated without a Service. A rejected request must change nothing.

use std::path::PathBuf;

use service_tests::{
    faults::{model, seeds::quick_or_full},
    servers::launch::Launcher,
};

const OPERATIONS: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_matches_a_simple_model() {
    let launcher = Launcher::Binary(PathBuf::from(env!("CARGO_BIN_EXE_control-plane-under-test")));
    for seed in 1..=quick_or_full(1, 2) {
        let dir = tempfile::tempdir().unwrap();
        let seen = model::run(&launcher, dir.path(), OPERATIONS, seed)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        println!("seed {seed}: {seen:?}");
        assert!(seen.written > 80 && seen.deleted > 30, "{seen:?}");
        assert!(
            seen.taken > 5 && seen.full > 5 && seen.restarts > 4,
            "the run had too few allocation conflicts, full ranges or restarts: {seen:?}"
        );
    }
}
