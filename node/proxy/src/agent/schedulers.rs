//! Checks the scheduler annotation of a Service, without I/O.

use service_api::keys::SCHEDULER;

use crate::{config::Backend, endpoint::ServiceKey, scheduler::Scheduler, track::Cluster};

/// How many characters of an invalid value are quoted in the warning.
const MAX_QUOTED_CHARS: usize = 64;

/// Why a Service does not get the scheduler that it selects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SchedulerProblem {
    #[error(
        "invalid value {0:?} for the annotation {SCHEDULER}: expected random, round-robin or source-hash; using the default"
    )]
    Invalid(String),
    #[error(
        "the iptables back end does not support the scheduler source-hash and chooses endpoints at random; use \
         --backend=nftables, or sessionAffinity: ClientIP"
    )]
    Unsupported,
}

impl SchedulerProblem {
    pub(crate) fn of(cluster: &Cluster, key: &ServiceKey, backend: Backend) -> Option<Self> {
        let value = cluster.scheduler_annotation(key)?;
        match Scheduler::parse(value) {
            None => Some(Self::Invalid(value.chars().take(MAX_QUOTED_CHARS).collect())),
            Some(Scheduler::SourceHash) if backend == Backend::Iptables => Some(Self::Unsupported),
            Some(_) => None,
        }
    }

    /// The reason of the Event.
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Invalid(_) => "InvalidScheduler",
            Self::Unsupported => "UnsupportedScheduler",
        }
    }
}
