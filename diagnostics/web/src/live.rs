//! Tracks the viewers (the browser tabs that show the web UI), and runs the watches while there is at least one viewer.
//!
//! The first viewer starts the watches. Some time after the last viewer has left, the watches stop and their cache is dropped. All viewers
//! read from one bounded queue, and a viewer that falls behind reloads all rows.

use std::{sync::Arc, time::Duration};

use kube::Client;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::{follow, run::WatchState};

/// How long changes are batched before they are sent to the browsers.
const BATCH_PERIOD: Duration = Duration::from_millis(250);
/// The maximum number of concurrent viewers.
pub(crate) const MAX_VIEWERS: usize = 64;

/// The number of viewers, the time of their last activity, and the state of the running watches.
#[derive(Debug)]
struct Viewers {
    count: usize,
    last_activity: Instant,
    watch_state: Option<Arc<WatchState>>,
}

/// Starts and stops the watches.
pub(crate) struct Live {
    client: Client,
    linger: Duration,
    shutdown: CancellationToken,
    viewers: Mutex<Viewers>,
}

impl Live {
    /// The watches use `client`. They stop when there has been no viewer for the duration `linger`, or immediately on `shutdown`.
    pub(crate) fn new(client: Client, linger: Duration, shutdown: CancellationToken) -> Arc<Self> {
        let viewers = Mutex::new(Viewers { count: 0, last_activity: Instant::now(), watch_state: None });
        Arc::new(Self { client, linger, shutdown, viewers })
    }

    /// Records a single request and returns the state of the watches. It starts the watches if they are not running.
    pub(crate) fn record_request(self: &Arc<Self>) -> Arc<WatchState> {
        let mut viewers = self.viewers.lock();
        viewers.last_activity = Instant::now();
        if let Some(watch_state) = &viewers.watch_state {
            return Arc::clone(watch_state);
        }
        let watch_state = Arc::new(WatchState::new());
        viewers.watch_state = Some(Arc::clone(&watch_state));
        tokio::spawn(Arc::clone(self).run_watches(Arc::clone(&watch_state)));
        watch_state
    }

    /// Registers a viewer until the result is dropped. Returns `None` if there are too many viewers.
    pub(crate) fn add_viewer(self: &Arc<Self>) -> Option<Viewer> {
        let watch_state = self.record_request();
        let mut viewers = self.viewers.lock();
        if viewers.count >= MAX_VIEWERS {
            return None;
        }
        viewers.count += 1;
        Some(Viewer { live: Arc::clone(self), watch_state })
    }

    /// Returns the time at which the watches will stop if no further request arrives. Returns `None` while there is a viewer.
    fn stop_time(&self) -> Option<Instant> {
        let viewers = self.viewers.lock();
        (viewers.count == 0).then(|| viewers.last_activity + self.linger)
    }

    /// Drops the state of the watches if there has been no viewer for `linger`, and returns whether it did.
    fn stop_if_idle(&self) -> bool {
        let mut viewers = self.viewers.lock();
        let is_idle = viewers.count == 0 && viewers.last_activity + self.linger <= Instant::now();
        if is_idle {
            viewers.watch_state = None;
        }
        is_idle
    }

    async fn run_watches(self: Arc<Self>, watch_state: Arc<WatchState>) {
        tracing::debug!("web UI opened; starting its watches");
        let mut watches = std::pin::pin!(follow::watch_all_kinds(&self.client, &watch_state));
        loop {
            let stop_time = self.stop_time().unwrap_or_else(|| Instant::now() + self.linger);
            tokio::select! {
                () = self.shutdown.cancelled() => break,
                () = &mut watches => break,
                () = sleep_until(stop_time) => if self.stop_if_idle() {
                    break;
                },
                () = watch_state.changed.notified() => {
                    // The first viewer does not wait for the end of a batch.
                    let _ = timeout(BATCH_PERIOD, watch_state.loaded.notified()).await;
                    watch_state.publish();
                }
            }
        }
        tracing::debug!("web UI has no viewers; stopping its watches");
    }
}

/// A connected viewer.
pub(crate) struct Viewer {
    live: Arc<Live>,
    /// The state that the viewer reads.
    pub(crate) watch_state: Arc<WatchState>,
}

impl Drop for Viewer {
    fn drop(&mut self) {
        let mut viewers = self.live.viewers.lock();
        viewers.count -= 1;
        viewers.last_activity = Instant::now();
    }
}
