//! Whether the process is ready: a set of named checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::watch::health::WatchHealth;

/// A watch may fail for this long before the process is unready. A routine reconnect takes less.
const STALE_AFTER: Duration = Duration::from_secs(5);

/// The name of the check that this replica can use its Lease.
pub(crate) const LEASE_CHECK: &str = "lease";

/// The checks. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Readiness {
    checks: Arc<Mutex<BTreeMap<String, State>>>,
    watches: Arc<Mutex<WatchHealth>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Pending,
    Done,
}

/// A check that fails until this is dropped.
#[derive(Debug)]
#[must_use = "dropping it immediately makes the process ready"]
pub struct Pending {
    name: String,
    readiness: Readiness,
}

impl Readiness {
    /// Adds a failing check. If several have one name, it passes when the first is dropped.
    pub fn wait_for(&self, name: impl Into<String>) -> Pending {
        let name = name.into();
        self.checks.lock().insert(name.clone(), State::Pending);
        Pending { name, readiness: self.clone() }
    }

    /// Makes the process unready whenever one of these watches is stale.
    pub fn require_fresh(&self, watches: WatchHealth) {
        *self.watches.lock() = watches;
    }

    /// The stale kinds, if any. The errors are left to the log, because `/readyz` needs no authentication.
    fn stale(&self) -> Option<String> {
        let failures = self.watches.lock().failures();
        let stale = failures.iter().filter(|failure| failure.stale && failure.duration >= STALE_AFTER);
        let kinds: BTreeSet<&str> = stale.map(|failure| failure.kind.resource()).collect();
        (!kinds.is_empty()).then(|| kinds.into_iter().collect::<Vec<_>>().join(", "))
    }

    /// The names of the failing checks.
    pub fn pending(&self) -> Vec<String> {
        let checks = self.checks.lock();
        checks
            .iter()
            .filter(|(_, state)| **state == State::Pending)
            .map(|(name, _)| name.clone())
            .chain(self.stale().map(|_| "watches".to_owned()))
            .collect()
    }

    /// All checks in a line each, as Kubernetes' components write them.
    #[must_use]
    pub fn verbose(&self) -> String {
        let checks = self.checks.lock();
        let line = |(name, state): (&String, &State)| match state {
            State::Done => format!("[+]{name} ok\n"),
            State::Pending if name == LEASE_CHECK => {
                format!("[-]{name} failed: the Lease cannot be used; see the log\n")
            }
            State::Pending => format!("[-]{name} failed: its first list is not complete\n"),
        };
        let stale = self.stale().map(|kinds| format!("[-]watches failed: stale caches of {kinds}\n"));
        checks.iter().map(line).chain(stale).collect()
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.readiness.checks.lock().insert(std::mem::take(&mut self.name), State::Done);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_when_nothing_is_pending() {
        let readiness = Readiness::default();
        let pods = readiness.wait_for("pods");
        let nodes = readiness.wait_for("nodes");
        assert_eq!(readiness.pending(), ["nodes", "pods"]);
        drop(pods);
        assert_eq!(readiness.pending(), ["nodes"]);
        assert_eq!(readiness.verbose(), "[-]nodes failed: its first list is not complete\n[+]pods ok\n");
        drop(nodes);
        assert!(readiness.pending().is_empty());
    }
}
