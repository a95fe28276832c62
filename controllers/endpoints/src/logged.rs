//! The state that a controller keeps for logging a Service's outage, failed writes, kept endpoints and changes of routing.

use std::collections::BTreeSet;
use std::sync::Arc;

use service_client::objects::TrafficPolicies;
use service_client::text::Labels;
use service_controllers_runtime::cache::{AddressType, Pod, Slice};
use tokio::time::Instant;

/// During an outage, the log says why pods are not ready, but gives at most this many different reasons. A limit is needed because a
/// client can put any reason into a pod's status.
const MAX_REASONS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Logged {
    /// Whether this process writes the Service's slices and logs its writes. Only then does it log the edits of other clients.
    pub(crate) is_active: bool,
    pub(crate) outage: Option<Box<Outage>>,
    pub(crate) failed_write: Option<Box<FailedWrite>>,
}

/// A period in which a Service has no ready endpoint.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// The IP families without a ready endpoint.
    pub(crate) families: Vec<AddressType>,
    /// The Service's selector at the time of the last scan. A scan reads all selected pods to find out why they are not ready. It is
    /// repeated only if the selector changes, because the watch events of the pods keep the reasons current.
    pub(crate) selector: Option<Labels>,
    reasons: BTreeSet<String>,
}

impl Outage {
    pub(crate) fn new(families: Vec<AddressType>) -> Self {
        Self { families, ..Self::default() }
    }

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

/// How many endpoints of a Service are kept during a node disruption.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    /// The number in the latest plan, for each IP family that has any.
    planned: Box<[(AddressType, usize)]>,
    /// Whether the log last said that endpoints are kept.
    pub(crate) is_logged: bool,
}

impl Kept {
    pub(crate) fn plan(&mut self, kept: &[(AddressType, Vec<&Pod>)]) {
        self.planned = kept.iter().map(|(family, pods)| (*family, pods.len())).collect();
    }

    pub(crate) fn is_planned(&self) -> bool {
        !self.planned.is_empty()
    }

    pub(crate) fn count(&self, family: AddressType) -> usize {
        self.planned.iter().find(|(planned, _)| *planned == family).map_or(0, |(_, count)| *count)
    }
}

/// The fields of a Service that only the proxies act on.
#[derive(Clone, Debug)]
pub(crate) struct Routing {
    pub(crate) policies: TrafficPolicies,
    /// The port numbers, in ascending order.
    pub(crate) ports: Box<[i32]>,
}
