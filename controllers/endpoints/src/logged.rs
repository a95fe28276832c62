//! What a controller remembers about a Service for the log. A healthy Service has neither an outage nor a failed write.

use std::collections::BTreeSet;
use std::sync::Arc;

use service_client::text::Labels;
use service_controllers_runtime::cache::Slice;
use tokio::time::Instant;

/// A client can put any word into a pod's status, so the number of reasons that are logged during one outage is limited.
const MAX_REASONS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Logged {
    pub(crate) outage: Option<Box<Outage>>,
    pub(crate) failed_write: Option<Box<FailedWrite>>,
}

/// A period in which a Service has no ready endpoint.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// The selector whose pods were scanned for the reasons why they are not ready. After that scan, the watch events of the pods keep the
    /// reasons current.
    pub(crate) selector: Option<Labels>,
    reasons: BTreeSet<String>,
}

impl Outage {
    /// Records a pod's reason, and returns whether it should be logged.
    pub(crate) fn add_reason(&mut self, reason: &str) -> bool {
        self.reasons.len() < MAX_REASONS
            && !self.reasons.contains(reason)
            && self.reasons.insert(reason.to_owned())
    }
}

/// Records that a write has failed, and that no reconcile has succeeded since. The API server may have stored the write nevertheless.
#[derive(Debug)]
pub(crate) struct FailedWrite {
    /// When the first reconcile with a failed write began.
    pub(crate) since: Instant,
    /// The state of the slices that the log has reported so far.
    pub(crate) slices: Vec<Arc<Slice>>,
}
