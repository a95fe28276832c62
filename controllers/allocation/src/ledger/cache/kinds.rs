//! Which kinds have been listed, which are stale, and which the API server does not serve. Kinds are given by their plural names.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::LedgerCache;

#[derive(Debug, Default)]
pub(super) struct Kinds {
    /// The kinds whose first list is not complete yet.
    unlisted: BTreeSet<&'static str>,
    not_served: BTreeSet<&'static str>,
    /// The kinds whose watches have failed and have not recovered yet.
    stale: BTreeSet<&'static str>,
}

impl LedgerCache {
    /// Whether every kind has been listed once, or is known not to be served.
    pub(crate) fn is_complete(&self) -> bool {
        self.kinds.unlisted.is_empty()
    }

    /// Records that the watch of a kind has started.
    pub(crate) fn expect_list(&mut self, kind: &'static str) {
        self.kinds.unlisted.insert(kind);
    }

    /// Records that a list of a kind is complete.
    pub(in crate::ledger) fn mark_listed(&mut self, kind: &'static str) {
        self.kinds.unlisted.remove(kind);
        self.releases.listed = Some(Instant::now());
        if self.kinds.not_served.remove(kind) {
            // The server has begun to serve this kind, so existing Services may now need objects of it, such as NodePorts.
            self.changes.note_range_change();
        }
    }

    /// Records that the server does not serve a kind.
    pub(in crate::ledger) fn mark_not_served(&mut self, kind: &'static str) {
        self.kinds.unlisted.remove(kind);
        self.kinds.not_served.insert(kind);
    }

    /// Records whether the watch of a kind is failing.
    pub(in crate::ledger) fn set_stale(&mut self, kind: &'static str, is_stale: bool) {
        if is_stale {
            self.kinds.stale.insert(kind);
        } else {
            self.kinds.stale.remove(kind);
        }
    }

    /// The kinds whose watches are failing.
    pub(crate) fn stale_kinds(&self) -> impl Iterator<Item = &'static str> {
        self.kinds.stale.iter().copied()
    }

    /// Whether the server serves a kind. That is assumed until a list shows otherwise.
    pub(crate) fn serves(&self, kind: &str) -> bool {
        !self.kinds.not_served.contains(kind)
    }

    /// Whether cluster IPs can be checked: the server has IPAddresses and ServiceCIDRs (Kubernetes 1.33), and a ServiceCIDR is cached.
    pub(crate) fn knows_addresses(&self) -> bool {
        self.serves("ipaddresses") && self.serves("servicecidrs") && !self.cidrs().is_empty()
    }
}
