//! Raises the limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit to set if there is no hard limit. macOS reports no hard limit, but rejects a soft limit above its `OPEN_MAX`.
const FALLBACK_SOFT_LIMIT: u64 = 10_240;

/// Raises the soft limit to the hard limit, as Go programs do. containerd 2 starts containers with a soft limit of 1,024. That can be
/// too low for the proxy's health check listeners, or for the sockets that probe endpoints.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let highest = limit.maximum.unwrap_or(FALLBACK_SOFT_LIMIT);
    if limit.current.is_some_and(|current| current < highest) {
        // A failure is ignored. Most commands work with the old limit. If a command does reach the limit, it reports which socket it
        // failed to open.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(highest), ..limit });
    }
}
