//! Runs a few cells of the fault matrix (a resource, a verb and a fault each), and checks their counts of requests and exits.
//! `hack/bench/faults.sh` runs all cells and also compares the timings.

use std::path::PathBuf;

use futures::TryStreamExt as _;
use service_tests::faults::matrix::{Cell, Matrix, Miss, Outcome};
use service_tests::require;
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// Cells that finish quickly, and whose counts do not depend on how busy the machine is.
const CELLS: [&str; 4] = [
    "endpointslices:update:429",
    "endpoints:create:lost",
    "endpointslices:delete:429",
    "servicecidrs:patch:429",
];

#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn a_fault_causes_no_exit_and_few_more_requests_than_upstream_sends() {
    let assets = PathBuf::from(require::variable(ASSETS));
    let upstream = assets.join("kube-controller-manager");
    let server = ApiServer::real(assets, &ranges()).await.unwrap();
    let logs = tempfile::tempdir().unwrap();
    let matrix = Matrix::new(&server.target, BINARY.as_ref(), &upstream, logs.path()).await.unwrap();
    let mut cells = Cell::all().unwrap();
    cells.retain(|cell| CELLS.iter().any(|name| cell.matches(name)));

    let outcomes: Vec<Outcome> = matrix.run(cells, CELLS.len()).try_collect().await.unwrap();
    assert_eq!(outcomes.len(), CELLS.len());
    for outcome in outcomes {
        assert!(outcome.ours.affected > 0, "the fault affected nothing:\n{outcome}");
        assert!(outcome.ours.delays.iter().all(Option::is_some), "a change was not published:\n{outcome}");
        assert_eq!(outcome.ours.exits, 0, "\n{outcome}");
        assert!(!outcome.misses().contains(&Miss::Requests), "\n{outcome}");
    }
}
