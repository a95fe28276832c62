//! Handles the state that kube-proxy left behind. The event loop drains kube-proxy's IPVS virtual servers, which means that it removes each
//! server once the server is idle.

use std::time::{Duration, Instant};

use super::{Agent, takeover::Takeover};
use crate::{
    handover::Role,
    migrate::{Drain, DrainError},
    sync::PlanInputs,
};

/// The time between two steps of a drain.
const DRAIN_PERIOD: Duration = Duration::from_secs(5);
/// The maximum delay between a sync and the next step of the drain. Each step reads all virtual servers, so the delay batches changes.
pub(super) const DRAIN_DELAY: Duration = Duration::from_secs(1);

impl Agent {
    /// Looks for IPVS state to drain, and takes the first step. Call this whenever the proxy starts to serve the node.
    pub(super) fn prepare_drain(&mut self) {
        if self.settings.proxy_name.is_some() {
            return;
        }
        match Drain::find(&self.settings.ipvs, self.drain.as_ref()) {
            Ok(drain) => self.drain = drain,
            Err(error) => self.report_drain(Err(error)),
        }
        self.step_drain();
    }

    /// Takes one step of the IPVS drain. Call this before the first sync too, because that sync can already remove kube-proxy's protection
    /// of the Service addresses.
    pub(super) fn step_drain(&mut self) {
        // This process does not know the node ports until its caches are synced. Until then, the previous process's rules protect them.
        if !self.synced.complete() {
            self.drain_due = Instant::now() + DRAIN_PERIOD;
            return;
        }
        let Some(drain) = &mut self.drain else { return };
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        let has_replaced_kube_proxy = self.handover.role() == Role::Serving
            && self.takeover != Takeover::Partial
            && self.first_synced_at.is_some()
            && !self.families_to_migrate.iter().any(|family| self.cluster.has_services(*family));
        let protected = drain.protect(inputs);
        // A drain ends immediately if its protective rules are missing. So the drain does not advance after a kernel error, which may only
        // be an interrupted read.
        let must_retry = matches!(protected, Err(DrainError::Kernel(_)));
        let ended = if has_replaced_kube_proxy && !must_retry { drain.advance(inputs) } else { Ok(false) };
        if matches!(ended, Ok(true)) {
            self.drain = None;
        }
        self.report_drain(ended.and(protected));
        self.drain_due = Instant::now() + DRAIN_PERIOD;
    }

    /// Ends or cancels the drain, depending on whether kube-proxy may use IPVS. Call this once another proxy serves the node.
    pub(super) fn end_or_cancel_drain(&mut self) {
        let result = match (self.drain.take(), self.handover.kube_proxy_may_use_ipvs()) {
            // In mode `iptables`, kube-proxy would never delete the virtual servers.
            (Some(drain), Some(false)) => drain.end(),
            (drain, Some(true)) => {
                if drain.is_some() {
                    tracing::info!("kube-proxy has returned; cancelling the IPVS drain");
                }
                Drain::cancel()
            }
            _ => Ok(()),
        };
        self.report_drain(result);
    }

    fn report_drain(&mut self, result: Result<(), DrainError>) {
        if let Err(error) = result {
            self.reporter.warn_once(format!(
                "a step of the IPVS drain failed: {error}; if kube-ipvs0 stays, reboot the node"
            ));
        }
    }
}
