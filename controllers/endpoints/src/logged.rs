//! The state that a controller keeps for logging a Service's current outage and its failed writes. A healthy Service has no such state.

use std::collections::BTreeSet;
use std::sync::Arc;

use service_client::text::Labels;
use service_controllers_runtime::cache::Slice;
use tokio::time::Instant;

/// During an outage, the log says why pods are not ready, but gives at most this many different reasons. A limit is needed because a
/// client can put any reason into a pod's status.
const MAX_REASONS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Logged {
    pub(crate) outage: Option<Box<Outage>>,
    pub(crate) failed_write: Option<Box<FailedWrite>>,
}

/// A period in which a Service has no ready endpoint.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// The Service's selector at the time of the last scan. A scan reads all selected pods to find out why they are not ready. It is
    /// repeated only if the selector changes, because the watch events of the pods keep the reasons current.
    pub(crate) selector: Option<Labels>,
    reasons: BTreeSet<String>,
}

impl Outage {
    /// Records why a pod is not ready, and returns whether that reason should be logged.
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
    /// The slices, as the log has last reported them.
    pub(crate) slices: Vec<Arc<Slice>>,
}
