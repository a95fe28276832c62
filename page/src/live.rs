//! Tracks the viewers, and runs the watches while there is at least one viewer.
//!
//! The first viewer starts the watches. Some time after the last viewer has left, the watches stop and their cache is dropped. All viewers
//! read from one bounded queue, and a viewer that falls behind reloads all rows.

use std::{sync::Arc, time::Duration};

use kube::Client;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::{follow, run::Run};

/// How long changes are batched before they are sent to the browsers.
const BATCH_PERIOD: Duration = Duration::from_millis(250);
/// The maximum number of concurrent viewers.
pub(crate) const MAX_VIEWERS: usize = 64;

/// The number of viewers, the time of their last activity, and the state of the running watches.
#[derive(Debug)]
struct Viewers {
    count: usize,
    last: Instant,
    run: Option<Arc<Run>>,
}

/// Starts and stops the watches.
pub(crate) struct Live {
    client: Client,
    linger: Duration,
    shutdown: CancellationToken,
    viewers: Mutex<Viewers>,
}

impl Live {
    /// The watches use `client`. They stop `linger` after the last viewer has left, or immediately on `shutdown`.
    pub(crate) fn new(client: Client, linger: Duration, shutdown: CancellationToken) -> Arc<Self> {
        let viewers = Mutex::new(Viewers { count: 0, last: Instant::now(), run: None });
        Arc::new(Self { client, linger, shutdown, viewers })
    }

    /// Records a single request and returns the current run. It starts the watches if they are not running.
    pub(crate) fn touch(self: &Arc<Self>) -> Arc<Run> {
        let mut viewers = self.viewers.lock();
        viewers.last = Instant::now();
        if let Some(run) = &viewers.run {
            return Arc::clone(run);
        }
        let run = Arc::new(Run::new());
        viewers.run = Some(Arc::clone(&run));
        tokio::spawn(Arc::clone(self).work(Arc::clone(&run)));
        run
    }

    /// Registers a viewer until the result is dropped. Returns `None` if there are too many viewers.
    pub(crate) fn add_viewer(self: &Arc<Self>) -> Option<Viewer> {
        let run = self.touch();
        let mut viewers = self.viewers.lock();
        if viewers.count >= MAX_VIEWERS {
            return None;
        }
        viewers.count += 1;
        Some(Viewer { live: Arc::clone(self), run })
    }

    /// Returns when the watches will stop unless another request arrives, or `None` while there is a viewer.
    fn end(&self) -> Option<Instant> {
        let viewers = self.viewers.lock();
        (viewers.count == 0).then(|| viewers.last + self.linger)
    }

    /// Ends the run if it has had no viewers for `linger`, and returns whether it did.
    fn stop_if_idle(&self) -> bool {
        let mut viewers = self.viewers.lock();
        let is_idle = viewers.count == 0 && viewers.last + self.linger <= Instant::now();
        if is_idle {
            viewers.run = None;
        }
        is_idle
    }

    async fn work(self: Arc<Self>, run: Arc<Run>) {
        tracing::debug!("web UI opened; starting its watches");
        let mut watches = std::pin::pin!(follow::all(&self.client, &run));
        loop {
            let end = self.end().unwrap_or_else(|| Instant::now() + self.linger);
            tokio::select! {
                () = self.shutdown.cancelled() => break,
                () = &mut watches => break,
                () = sleep_until(end) => if self.stop_if_idle() {
                    break;
                },
                () = run.changed.notified() => {
                    sleep(BATCH_PERIOD).await;
                    run.publish();
                }
            }
        }
        tracing::debug!("web UI has no viewers; stopping its watches");
    }
}

/// A connected viewer.
pub(crate) struct Viewer {
    live: Arc<Live>,
    /// The run that the viewer reads.
    pub(crate) run: Arc<Run>,
}

impl Drop for Viewer {
    fn drop(&mut self) {
        let mut viewers = self.live.viewers.lock();
        viewers.count -= 1;
        viewers.last = Instant::now();
    }
}
