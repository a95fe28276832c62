//! Starts watches, and supervises their tasks.

use std::sync::Arc;

use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use super::guard::Guard;
use super::outage::Outage;
use super::stream::{Followed, Selectors, WatchEvent, follow};

/// The watches of one component, and the tasks that belong to them. Dropping the set stops them.
///
/// A watch retries after every error, but a panic ends the watch, and its cache is then no longer updated. So the owner of the set must
/// await [`panicked`](Self::panicked).
#[must_use = "dropping the set stops its watches"]
pub struct WatchSet {
    client: kube::Client,
    outage: Arc<Outage>,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl WatchSet {
    /// An empty set, whose watches end at `shutdown`. The client needs no timeout, because each watch has its own timeout.
    pub fn new(client: kube::Client, outage: Arc<Outage>, shutdown: CancellationToken) -> Self {
        Self { client, outage, shutdown, tasks: JoinSet::new() }
    }

    /// Starts to watch all objects of a kind, and passes the events to `handle`.
    pub fn start<O: Followed>(
        &mut self,
        guard: Arc<Guard>,
        handle: impl FnMut(WatchEvent<O>) + Send + 'static,
    ) {
        self.start_after(async {}, guard, Selectors::default(), handle);
    }

    /// Like [`start`](Self::start), for the objects that match `selectors`, and only once `prerequisite` has completed.
    pub fn start_after<O: Followed>(
        &mut self,
        prerequisite: impl Future<Output = ()> + Send + 'static,
        guard: Arc<Guard>,
        selectors: Selectors,
        handle: impl FnMut(WatchEvent<O>) + Send + 'static,
    ) {
        let client = self.client.clone();
        let outage = Arc::clone(&self.outage);
        let shutdown = self.shutdown.clone();
        self.spawn(async move {
            prerequisite.await;
            // Check for shutdown first. In the lab, the API server stops together with the controllers and closes their watches. Those
            // closed watches should not be logged as failures.
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = follow(&client, &guard, &outage, &selectors, handle) => {}
            }
        });
    }

    /// Runs another task under the same supervision.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Waits until a task has panicked. This method is cancel safe.
    pub async fn panicked(&mut self) -> JoinError {
        loop {
            match self.tasks.join_next().await {
                Some(Err(error)) if error.is_panic() => return error,
                Some(_) => {}
                None => std::future::pending().await,
            }
        }
    }
}
