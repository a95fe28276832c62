//! Checks whether this proxy can replace the previous proxy. If it cannot, the health probes report the reason.

use super::Agent;
use crate::{
    agent::{
        overlaps,
        preflight::{closed_addresses, node_warnings, replacement, takeover_checks},
    },
    sync::PlanInputs,
};

/// The progress of replacing the previous proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Takeover {
    Unchecked,
    /// The kernel does not support the rules, the Node is unusable, or a takeover check fails. Each resync checks this again. The proxy still
    /// takes over if the other proxy stops, unless a failed check holds it back.
    Impossible,
    Possible,
    /// The kernel rejects this proxy's rules for some Services. The previous proxy's rules may still serve those Services, so they are
    /// kept.
    Partial,
    Complete,
}

impl Agent {
    /// Checks the kernel, the Node and the effects of a takeover while another proxy serves the node. `/startupz` passes only if all pass.
    pub(super) async fn check_takeover(&mut self) {
        self.log_node_warnings().await;
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        let unsupported = self.dataplane.check_support(inputs).await.err().map(|error| error.to_string());
        let obstacles: Vec<String> = unsupported.into_iter().chain(self.failed_checks().await).collect();
        let advice = if self.handover.is_holding_back() { "" } else { ", so do not stop the other proxy" };
        for obstacle in &obstacles {
            self.reporter.warn_once(format!("this proxy cannot take over{advice}: {obstacle}"));
        }
        if !obstacles.is_empty() || self.node_readiness_problem().is_some() {
            self.takeover = Takeover::Impossible;
        } else {
            if self.settings.sysctls.are_read_only() {
                tracing::info!(
                    "this container cannot set sysctls, and a reboot resets the values that kube-proxy has set; unless an init container \
                     runs --init-only, as the chart's does by default, add them to /etc/sysctl.d"
                );
            }
            self.takeover = Takeover::Possible;
        }
        self.health.set_started(self.takeover == Takeover::Possible);
        self.health.set_obstacle((!obstacles.is_empty()).then(|| obstacles.join("\n")));
        self.log_kernel_warnings();
    }

    /// Schedules another [`Self::check_takeover`] if the last one failed, or if a firewall, a route or a Service that has appeared since
    /// then fails a takeover check.
    pub(super) async fn recheck_takeover(&mut self) {
        if (self.takeover == Takeover::Possible && !self.failed_checks().await.is_empty())
            || (self.takeover == Takeover::Impossible && !self.handover.awaits_kube_proxy())
        {
            self.takeover = Takeover::Unchecked;
        }
    }

    /// Repeats the checks when kube-proxy has just stopped. Their result decides the takeover, and the last one can be a sync period old.
    pub(super) async fn check_takeover_at_stop(&mut self) {
        self.recheck_takeover().await;
        if self.takeover == Takeover::Unchecked {
            self.check_takeover().await;
        }
    }

    /// Returns the messages of the failed takeover checks, and logs the findings of the ignored ones.
    async fn failed_checks(&mut self) -> Vec<String> {
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        let (ignored, failed) =
            takeover_checks(inputs, &self.settings, self.handover.predecessor_mode()).await;
        for warning in ignored {
            self.reporter.warn_once(warning);
        }
        self.handover.record_checks(!failed.is_empty());
        failed
    }

    /// Updates the state after a sync. Returns whether the previous proxy's rules have just become unnecessary.
    pub(super) fn assess_takeover(&mut self) -> bool {
        let before = self.takeover;
        let mut obstacle = self.dataplane.missing_support().map(|error| error.to_string());
        if before != Takeover::Complete {
            self.log_kernel_warnings();
            let rejected = self.dataplane.rejected();
            if let Some(service) = rejected.first().filter(|_| self.handover.has_previous_rules()) {
                let cause = format!(
                    "the kernel rejects the Service {service}, so kube-proxy's last rules stay; see the Service's Events"
                );
                self.reporter.warn_once(cause.clone());
                obstacle.get_or_insert(cause);
                self.takeover = Takeover::Partial;
            } else if self.dataplane.lagging_families().is_empty() {
                self.takeover = Takeover::Complete;
            } else {
                self.takeover = Takeover::Possible;
            }
        }
        self.health.set_obstacle(obstacle);
        before == Takeover::Partial && self.takeover != Takeover::Partial
    }

    /// Logs warnings about the node's setup. Call this before the first sync, while the previous proxy's rules are still on the node.
    pub(super) async fn log_node_warnings(&mut self) {
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        for warning in node_warnings(inputs, &self.settings).await {
            self.reporter.warn_once(warning);
        }
        if let Some(addresses) = closed_addresses(inputs, &self.settings).await {
            self.reporter.warn_of_closed_addresses(&addresses);
        }
    }

    /// Logs the overlaps of ServiceCIDRs. This is repeated because a ServiceCIDR, or the Node's pod range, can be added at any time.
    pub(super) fn log_overlap_warnings(&mut self) {
        if !overlaps::drops_service_ranges(&self.settings) {
            return;
        }
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        for warning in overlaps::warnings(inputs) {
            self.reporter.warn_once(warning);
        }
    }

    /// Logs warnings about firewalls. This is repeated because a firewall, or a Service with a health check node port, can appear at any
    /// time.
    pub(super) async fn log_firewall_warnings(&mut self) {
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        let Some(mut replacement) = replacement(inputs, &self.settings) else { return };
        replacement.opens_health_ports &= !self.firewall.has_failed;
        for warning in replacement.firewall_warnings().await {
            self.reporter.warn_once(warning);
        }
    }

    fn log_kernel_warnings(&mut self) {
        for warning in self.dataplane.warnings() {
            self.reporter.warn_once(warning);
        }
    }
}
