//! The fault matrix, a benchmark that compares our controllers with kube-controller-manager under the same API server faults.
//!
//! ```text
//! ours     --> injector --+
//!                         +--> kube-apiserver <-- the benchmark changes pods and Services, and watches the endpoints
//! upstream --> injector --+
//! ```
//!
//! A *cell* is one case of the benchmark: a combination of a resource, a verb and a fault. The fault is injected into the matching API
//! requests. A cell has two *sides*: our controllers and kube-controller-manager. Each side has its own process, fault-injecting proxy
//! (the *injector*), namespace and Lease, so cells can run concurrently on one server.

mod cell;
mod injector;
mod outcome;
mod side;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use http::Method;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::sleep;

pub use self::cell::Cell;
pub use self::outcome::{Delays, HEADER, Measurement, Miss, Outcome};
use self::side::Side;
use crate::measure::load::{LoadConnection, LoadError, LoadRequest};
use crate::measure::ready_addresses::WatchClosed;
use crate::servers::http::{HttpError, Target};
use crate::servers::process::ProcessError;

/// The Node of all pods.
const NODE: &str = "node";
/// The wait before the fault begins, which lets both programs finish starting. It also keeps the fault from closing a watch in the watch's
/// first second, which client-go would treat as a failure.
const WARM_UP: Duration = Duration::from_secs(3);
/// The time from the start of the fault until the benchmark changes the pods and Services.
const DELAY_BEFORE_CHANGES: Duration = Duration::from_secs(1);
/// After both sides have recovered, the benchmark keeps counting requests and process exits for this long. A leader that has missed its
/// renew deadline exits within this time.
const OBSERVATION_AFTER_RECOVERY: Duration = Duration::from_secs(4);

/// An error that prevents the benchmark from measuring a cell.
#[derive(Debug, thiserror::Error)]
pub enum MatrixError {
    /// The server cannot be reached.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The server rejected a change.
    #[error(transparent)]
    Change(#[from] LoadError),
    /// The server closed a watch.
    #[error(transparent)]
    Watch(#[from] WatchClosed),
    /// A controller manager does not start.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A log cannot be written, or no port is free.
    #[error("cannot prepare a cell: {0}")]
    Io(#[from] std::io::Error),
}

#[derive(Clone, Debug)]
struct Program {
    name: &'static str,
    path: PathBuf,
    arguments: &'static [&'static str],
}

/// Runs cells on one kube-apiserver.
#[derive(Debug)]
pub struct Matrix {
    server: Target,
    ours: Program,
    upstream: Program,
    logs: PathBuf,
    /// The number of cells that have started. Cells start one at a time, because the start is the only part that takes much CPU.
    started: Mutex<usize>,
}

impl Matrix {
    /// Prepares a fresh server for the cells by creating a Node. The logs of each side go to a directory under `logs`.
    pub async fn new(
        server: &Target,
        ours: &Path,
        upstream: &Path,
        logs: &Path,
    ) -> Result<Self, MatrixError> {
        let node = LoadRequest::json(Method::POST, "/api/v1/nodes", &json!({"metadata": {"name": NODE}}));
        LoadConnection::connect(server).await?.send(&node).await?;
        Ok(Self {
            server: server.clone(),
            ours: Program { name: "ours", path: ours.to_owned(), arguments: &["run"] },
            upstream: Program { name: "upstream", path: upstream.to_owned(), arguments: &[] },
            logs: logs.to_owned(),
            started: Mutex::new(0),
        })
    }

    /// Runs up to `concurrency` cells at a time, and yields each outcome when its cell ends.
    pub fn run(
        &self,
        cells: Vec<Cell>,
        concurrency: usize,
    ) -> impl Stream<Item = Result<Outcome, MatrixError>> {
        futures::stream::iter(cells).map(|cell| self.run_cell(cell)).buffer_unordered(concurrency)
    }

    async fn start_sides(&self, cell: &Cell) -> Result<(Side, Side), MatrixError> {
        let mut started = self.started.lock().await;
        *started += 1;
        let start = async |program: &Program| {
            let namespace = format!("cell-{started}-{}", program.name);
            let dir = self.logs.join(cell.to_string().replace(['/', ':'], "-")).join(program.name);
            Side::start(&self.server, cell, program, namespace, dir).await
        };
        tokio::try_join!(start(&self.ours), start(&self.upstream))
    }

    async fn run_cell(&self, cell: Cell) -> Result<Outcome, MatrixError> {
        let (mut ours, mut upstream) = Box::pin(self.start_sides(&cell)).await?;
        sleep(WARM_UP).await;
        ours.injector.begin_fault();
        upstream.injector.begin_fault();
        let fault = async {
            sleep(cell.length()).await;
            ours.injector.end_fault();
            upstream.injector.end_fault();
        };
        let changes = async {
            sleep(DELAY_BEFORE_CHANGES).await;
            tokio::try_join!(ours.workload.change(&cell), upstream.workload.change(&cell))
        };
        // Both sides are observed for equally long, so that their requests can be compared.
        let observation = async {
            let ((), delays) = tokio::join!(fault, changes);
            sleep(OBSERVATION_AFTER_RECOVERY).await;
            delays
        };
        let (our_delays, upstream_delays) = tokio::select! {
            delays = observation => delays?,
            Err(error) = ours.manager.supervise() => return Err(error),
            Err(error) = upstream.manager.supervise() => return Err(error),
        };
        let (ours, upstream) = tokio::try_join!(ours.finish(our_delays), upstream.finish(upstream_delays))?;
        Ok(Outcome { cell, ours, upstream })
    }
}
