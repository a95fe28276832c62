//! Injects faults into the API requests of our controllers and of kube-controller-manager. Our process must not exit, and must not send
//! many more requests than kube-controller-manager.
//!
//! A cell is one test case: a resource, a verb, and the fault to inject into requests with that resource and verb.
//! This test runs only a few cells. `hack/bench/faults.sh` runs all cells and also compares the timings.

use std::path::PathBuf;

use futures::TryStreamExt as _;
use service_tests::faults::matrix::{Cell, Matrix, Miss, Outcome};
use service_tests::require;
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// Cells that finish quickly, and whose request counts do not depend on how busy the machine is.
const CELLS: [&str; 4] = [
    "endpointslices:update:429",
    "endpoints:create:lost",
    "endpointslices:delete:429",
    "servicecidrs:patch:429",
];

#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn controllers_survive_faults_without_excessive_requests() {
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
