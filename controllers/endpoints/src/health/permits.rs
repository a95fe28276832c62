//! Limits the probes in flight. Each probe needs a socket, and enough file descriptors must always remain for the API client and for the
//! process's own health endpoint.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::text::Text;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::sockets::max_in_flight;

/// The permits are divided into this many shares, and a namespace may hold at most one share. Unresponsive endpoints in one namespace then
/// do not delay the probes of other namespaces.
const SHARES: usize = 4;
/// The minimum time between two warnings that a namespace's probes are delayed.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// The permits for all probes of the process. A probe holds a permit while it is in flight.
pub(crate) struct Permits {
    all: Arc<Semaphore>,
    share: usize,
}

impl Permits {
    /// Allows probes to use up to half of the file descriptors that the process may open.
    pub(crate) fn within_file_limit() -> Self {
        let total = max_in_flight().max(SHARES);
        Self { all: Arc::new(Semaphore::new(total)), share: total / SHARES }
    }

    pub(crate) fn for_namespace(&self, namespace: Text) -> NamespacePermits {
        NamespacePermits {
            namespace,
            limit: self.share,
            per_namespace: Semaphore::new(self.share),
            all: Arc::clone(&self.all),
            last_warning: Mutex::default(),
        }
    }
}

/// One namespace's share of the permits.
pub(crate) struct NamespacePermits {
    namespace: Text,
    limit: usize,
    per_namespace: Semaphore,
    all: Arc<Semaphore>,
    last_warning: Mutex<Option<Instant>>,
}

impl NamespacePermits {
    /// Waits until a probe may be sent, and logs a warning if that takes longer than the probe's `period`.
    pub(crate) async fn acquire(&self, period: Duration) -> [Option<SemaphorePermit<'_>>; 2] {
        // The semaphores are never closed, so neither permit can be missing.
        let mut permits = std::pin::pin!(async {
            [self.per_namespace.acquire().await.ok(), self.all.acquire().await.ok()]
        });
        if let Ok(permits) = timeout(period, &mut permits).await {
            return permits;
        }
        self.warn_of_delay();
        permits.await
    }

    fn warn_of_delay(&self) {
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            tracing::warn!(
                namespace = &*self.namespace,
                limit = self.limit,
                "probes are delayed because too many are in flight; lower timeoutSeconds or raise periodSeconds"
            );
        }
    }
}
