//! Keeps the proxy from taking over a node on which no other proxy runs, if a takeover check has failed.

use std::time::Duration;

use super::{Handover, SearchResult};
use crate::migrate;

/// How long a stopped kube-proxy counts as restarting. Its rules keep serving the node meanwhile.
const RESTART_LIMIT: Duration = Duration::from_mins(2);

impl Handover {
    /// Records the result of the takeover checks. It counts only if kube-proxy runs, and then outlasts kube-proxy.
    pub(crate) fn record_checks(&mut self, has_failed: bool) {
        if let Some(mode) = self.predecessor_mode() {
            self.failed_in_mode = has_failed.then_some(mode);
        }
    }

    /// Whether this search is the first that misses the kube-proxy for which the proxy waits.
    pub(crate) fn loses_predecessor(&self, search_result: &SearchResult) -> bool {
        search_result.found.is_none() && self.predecessor_mode().is_some()
    }

    /// Whether kube-proxy has stopped while a check failed.
    pub(crate) const fn awaits_kube_proxy(&self) -> bool {
        self.kube_proxy.is_none() && self.failed_in_mode.is_some()
    }

    pub(crate) const fn is_holding_back(&self) -> bool {
        self.is_holding_back
    }

    /// Whether the check `proxy-mode` fails. No time limit ends that, because a takeover would open ports.
    pub(super) fn lacks_mode(&self) -> bool {
        self.needs_mode && migrate::has_rules_of_mode_nftables(&self.families, self.proxy_name.as_deref())
    }

    /// Whether the proxy must not take over, although no other proxy runs.
    pub(super) async fn holds_back(&mut self) -> bool {
        let reason = if self.lacks_mode() {
            "no proxy updates the node's rules, which are of mode nftables; this proxy changes nothing until it has a mode, so set --proxy-mode"
        } else if let Some(mode) = self.failed_in_mode
            && self.last_seen.elapsed() < RESTART_LIMIT
            && migrate::has_kube_proxy_rules(self.used_families(), mode).await
        {
            "kube-proxy has stopped while a takeover check failed, and may be restarting; this proxy takes over in two minutes, or once \
             kube-proxy's rules are gone"
        } else {
            (self.is_holding_back, self.failed_in_mode) = (false, None);
            return false;
        };
        if !std::mem::replace(&mut self.is_holding_back, true) {
            tracing::warn!("waiting: {reason}");
        }
        true
    }
}
