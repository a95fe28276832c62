//! Checks whether this proxy can replace the previous proxy. If it cannot, the health probes report the reason.

use super::Agent;
use crate::{
    agent::{
        overlaps,
        preflight::{closed_addresses, node_warnings, replacement},
    },
    sync::PlanInputs,
};

/// The progress of replacing the previous proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Takeover {
    Unchecked,
    /// The kernel does not support the rules, or the Node is unusable. Each resync checks this again.
    Impossible,
    Possible,
    /// The kernel rejects this proxy's rules for some Services. The previous proxy's rules may still serve those Services, so they are
    /// kept.
    Partial,
    Complete,
}

impl Agent {
    /// Checks the kernel and the Node while another proxy serves the node. `/startupz` passes only if both are usable.
    pub(super) async fn check_takeover(&mut self) {
        self.log_node_warnings().await;
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        let obstacle = self.dataplane.check_support(inputs).await.err().map(|error| error.to_string());
        if let Some(obstacle) = &obstacle {
            self.reporter.warn_once(format!(
                "this proxy cannot take over, so do not stop the other proxy: {obstacle}"
            ));
            self.takeover = Takeover::Impossible;
        } else if self.node_readiness_problem().is_some() {
            self.takeover = Takeover::Impossible;
        } else {
            if self.settings.sysctls.are_read_only() {
                tracing::info!(
                    "this container cannot set sysctls, and a reboot resets the values that kube-proxy has set; unless an init container \
                     runs --init-only, as the chart's does by default, add them to /etc/sysctl.d"
                );
            }
            self.health.set_started();
            self.takeover = Takeover::Possible;
        }
        self.health.set_obstacle(obstacle);
        self.log_kernel_warnings();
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
