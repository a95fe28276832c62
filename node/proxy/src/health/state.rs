//! The proxy's health. It is healthy unless changes have been pending for too long.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;

#[derive(Debug)]
struct Inner {
    max_pending: Duration,
    /// The time since which changes have been pending.
    pending_since: Option<Instant>,
    updated: Option<Timestamp>,
    eligible: bool,
    /// Another proxy serves the node.
    standby: bool,
    started: bool,
    /// Why the proxy cannot serve all of the node's Services.
    obstacle: Option<String>,
    /// Like `obstacle`, for a cause in the Node object.
    node_obstacle: Option<String>,
}

/// The health state, shared by the event loop, which updates it, and the servers, which report it.
#[derive(Debug, Clone)]
pub(crate) struct Health(Arc<Mutex<Inner>>);

/// The response body of `/healthz` and `/livez`, in kube-proxy's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HealthResponse {
    /// The current time if the check passes, and otherwise the time of the last successful sync.
    pub(crate) last_updated: String,
    /// The current time.
    pub(crate) current_time: String,
    /// Whether load balancers should send traffic to this node; only on `/healthz`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node_eligible: Option<bool>,
    /// Whether the check passes.
    pub(crate) healthy: bool,
}

impl Health {
    /// Creates a state without pending changes. The proxy is unhealthy once changes have been pending for `max_pending`.
    pub(crate) fn new(max_pending: Duration) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            max_pending,
            pending_since: None,
            updated: None,
            eligible: true,
            standby: false,
            started: false,
            obstacle: None,
            node_obstacle: None,
        })))
    }

    /// Creates a state whose `max_pending` is derived from the sync periods. The limit is long enough for a sync and its retries, even if
    /// the minimum sync period delays them.
    pub(crate) fn for_sync_periods(sync_period: Duration, min_sync_period: Duration) -> Self {
        Self::new(sync_period.max(min_sync_period) * 2 + Duration::from_secs(5))
    }

    /// Records that changes are pending.
    pub(crate) fn queued(&self, now: Instant) {
        self.0.lock().pending_since.get_or_insert(now);
    }

    /// Records that the rules are up to date.
    pub(crate) fn updated(&self) {
        let mut inner = self.0.lock();
        inner.pending_since = None;
        inner.updated = Some(Timestamp::now());
    }

    /// Whether the proxy serves the node and has synced since it took over.
    pub(crate) fn is_ready(&self) -> bool {
        self.0.lock().updated.is_some()
    }

    /// Starts or ends the wait for another proxy. A waiting proxy is live, but neither ready nor healthy.
    pub(crate) fn set_standby(&self, standby: bool) {
        let mut inner = self.0.lock();
        (inner.standby, inner.pending_since, inner.updated) = (standby, None, None);
    }

    /// Sets whether the proxy has served the node, or could take over.
    pub(crate) fn set_started(&self, started: bool) {
        self.0.lock().started = started;
    }

    /// Sets the reason why the proxy cannot serve. The reason makes `/readyz` fail, and is the body of a failed `/readyz` or `/startupz`.
    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) {
        self.0.lock().obstacle = obstacle;
    }

    /// Like [`Self::set_obstacle`], for a cause that is set and cleared when the Node changes, rather than by a sync.
    pub(crate) fn set_node_obstacle(&self, obstacle: Option<String>) {
        self.0.lock().node_obstacle = obstacle;
    }

    pub(crate) fn obstacle(&self) -> Option<String> {
        let inner = self.0.lock();
        inner.obstacle.as_ref().or(inner.node_obstacle.as_ref()).cloned()
    }

    pub(super) fn has_started(&self) -> bool {
        self.0.lock().started
    }

    /// Sets whether load balancers should send traffic to the node.
    pub(crate) fn set_eligible(&self, eligible: bool) {
        self.0.lock().eligible = eligible;
    }

    /// Whether the proxy is healthy. It is unhealthy while a change has been pending for too long.
    pub(crate) fn is_healthy(&self, now: Instant) -> bool {
        let inner = self.0.lock();
        inner.pending_since.is_none_or(|since| now.saturating_duration_since(since) < inner.max_pending)
    }

    /// Builds the response. With `check_node_eligibility`, the node's eligibility counts as well, as on `/healthz`.
    pub(crate) fn show(&self, check_node_eligibility: bool) -> HealthResponse {
        let is_up_to_date = self.is_healthy(Instant::now());
        let (updated, eligible, standby) = {
            let inner = self.0.lock();
            (inner.updated, inner.eligible, inner.standby)
        };
        let healthy = is_up_to_date && (!check_node_eligibility || (eligible && !standby));
        let now = Timestamp::now();
        let at = if healthy { Some(now) } else { updated };
        HealthResponse {
            last_updated: at.map_or_else(String::new, |at| at.to_string()),
            current_time: now.to_string(),
            node_eligible: check_node_eligibility.then_some(eligible),
            healthy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_is_unhealthy_while_changes_are_pending_for_too_long() {
        let health = Health::new(Duration::from_mins(1));
        let start = Instant::now();
        health.queued(start);
        health.queued(start + Duration::from_secs(50));
        assert!(health.is_healthy(start + Duration::from_secs(59)));
        assert!(!health.is_healthy(start + Duration::from_mins(1)));
        health.updated();
        assert!(health.is_healthy(start + Duration::from_hours(1)));
    }

    #[test]
    fn is_healthy_while_a_change_waits_for_the_minimum_sync_period() {
        let min_sync_period = Duration::from_mins(2);
        let health = Health::for_sync_periods(Duration::from_secs(30), min_sync_period);
        let start = Instant::now();
        health.queued(start);
        assert!(health.is_healthy(start + min_sync_period));
        assert!(!health.is_healthy(start + min_sync_period * 3));
    }

    #[test]
    fn an_ineligible_node_passes_livez_and_fails_healthz() {
        let health = Health::new(Duration::from_mins(1));
        health.set_eligible(false);
        assert!(!health.show(true).healthy);
        assert!(health.show(false).healthy);
        assert!(serde_json::to_string(&health.show(true)).unwrap().contains("\"nodeEligible\":false"));
    }
}
