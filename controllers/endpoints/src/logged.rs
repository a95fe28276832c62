//! What a controller remembers about a Service for the log. Both parts are absent while the Service is healthy.

use std::collections::BTreeSet;
use std::sync::Arc;

use service_client::text::Labels;
use service_controllers_runtime::cache::Slice;
use tokio::time::Instant;

/// A client can put any word into a pod's status, so the reasons that one outage logs are limited.
const MAX_REASONS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Logged {
    pub(crate) outage: Option<Box<Outage>>,
    pub(crate) failed_write: Option<Box<FailedWrite>>,
}

/// A period in which a Service has no ready endpoint.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// The selector whose pods were searched for reasons. After that search, their events keep the reasons current.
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

/// A write has failed, and no reconcile has succeeded since. The API server may have stored it nevertheless.
#[derive(Debug)]
pub(crate) struct FailedWrite {
    /// When the first such reconcile began.
    pub(crate) since: Instant,
    /// The slices according to the log.
    pub(crate) slices: Vec<Arc<Slice>>,
}
