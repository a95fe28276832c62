//! The actions of the event loop when the proxy takes over the node, waits for another proxy, or exits.

use std::time::Instant;

use super::{Agent, takeover::Takeover};
use crate::{
    agent::{AgentError, backend::Dataplane, port_handback::PortHandback},
    conntrack::UdpServices,
    handover::Role,
    sync::PlanInputs,
};

impl Agent {
    /// Sets the ports and the data plane up for the current role.
    pub(super) async fn apply_role_change(&mut self) -> Result<(), AgentError> {
        let role = self.handover.role();
        let before = std::mem::replace(&mut self.role, role);
        if role == before {
            return Ok(());
        }
        if before.holds_health_ports() && !role.holds_health_ports() {
            match role {
                Role::ReleasingAllPorts => self.port_handback.close_briefly(&mut self.health_ports),
                // kube-proxy has already tried to bind the ports, and tries again only after the next change.
                Role::Waiting => self.health_ports.forget_failures(),
                _ => self.port_handback.close(&mut self.health_ports, self.settings.min_sync_period),
            }
            self.metrics.health_ports_failed.set(0);
        }
        self.listeners.apply_role(role)?;
        if role == Role::Waiting || before == Role::Waiting {
            self.health.set_standby(role == Role::Waiting);
            self.metrics.waiting.set((role == Role::Waiting).into());
            self.forget_rules().await?;
        }
        if role.holds_health_ports() && !before.holds_health_ports() {
            self.port_handback = PortHandback::default();
            self.is_full_sync = true;
        }
        if role == Role::Waiting {
            self.end_or_cancel_drain();
            self.hand_firewall_over().await;
        }
        if role == Role::Serving {
            self.families_to_migrate.clone_from(&self.settings.families);
            self.prepare_drain();
            self.reporter.log_repairs();
            self.resync().await;
        }
        if role.holds_health_ports()
            && self.is_full_sync
            && self.first_synced_at.is_some()
            && self.dataplane.is_settled()
        {
            self.after_sync().await;
        }
        Ok(())
    }

    /// Returns to the state before the first sync.
    async fn forget_rules(&mut self) -> Result<(), AgentError> {
        self.dataplane = Dataplane::open(&self.settings).await?;
        self.first_synced_at = None;
        self.last_sync = None;
        self.sysctls_applied = false;
        self.takeover = Takeover::Unchecked;
        self.health.set_obstacle(None);
        self.reporter.forget_repairs();
        self.udp = UdpServices::in_mode(self.settings.mode);
        self.lagging_families.clear();
        self.trigger_times.clear();
        // Some of these Services may be deleted before the next sync. Marking them as changed makes that sync close their health check
        // node ports.
        self.changed_services
            .extend(self.health_ports.services().chain(self.ports_without_local_endpoints.keys()).cloned());
        self.metrics.rejected.set(0);
        self.update_node_view();
        Ok(())
    }

    /// Does the work of a proxy that waits for another proxy and has synced its caches. This includes checking the pod ranges, so that a
    /// wrong range is reported before the takeover.
    pub(super) async fn stand_by(&mut self) {
        if self.takeover == Takeover::Unchecked {
            self.check_takeover().await;
        }
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        for key in std::mem::take(&mut self.changed_services) {
            self.reporter.check_pod_ranges(inputs, &key, &self.settings.families);
            self.metrics.count_unserved_ports(
                &self.ports_without_local_endpoints.remove(&key).unwrap_or_default(),
                -1,
            );
        }
        if self.handover.other_proxy_has_bound_ports() {
            self.listeners.start_on_non_default_ports();
        }
    }

    pub(super) async fn retry_health_ports(&mut self) {
        if self.role.holds_health_ports() {
            let failed_ports = self.health_ports.failed_ports();
            for (key, desired) in failed_ports {
                self.set_health_port(&key, Some(desired)).await;
            }
        } else {
            let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
            self.port_handback.reopen(&mut self.health_ports, inputs).await;
        }
    }

    /// Whether the event loop continues. `exit_deadline` is set once the proxy has been told to stop. A proxy that suspects kube-proxy then
    /// keeps serving until it knows whether it must hand the node over.
    pub(super) fn keeps_running(&self, exit_deadline: Option<Instant>) -> bool {
        exit_deadline
            .is_none_or(|deadline| self.handover.role() == Role::Suspecting && Instant::now() < deadline)
    }

    /// Prepares the exit. The proxy either leaves its rules in place for a successor, or hands the node back to kube-proxy.
    pub(super) async fn prepare_exit(&mut self, deadline: Instant) {
        if self.handover.role() == Role::Waiting && !self.health_ports.is_empty() {
            tracing::warn!(
                "kube-proxy has not bound all health check node ports, and does so only when a Service or its endpoints \
                 change; restart kube-proxy to open them now"
            );
        }
        if self.handover.role() != Role::Serving {
            // Stopping servers cannot fail.
            let _ = self.listeners.apply_role(Role::Waiting);
            self.health_ports.close_all();
        }
        self.handover.finish(deadline).await;
        if self.handover.role() == Role::Waiting {
            self.end_or_cancel_drain();
            self.hand_firewall_over().await;
        }
        if self.handover.role().writes_rules() {
            self.dataplane.finish().await;
            tracing::info!("leaving the rules in place; use --cleanup to remove them");
        }
    }
}
