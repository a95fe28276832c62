//! Passes the health check node ports to a returning kube-proxy.
//!
//! kube-proxy tries to bind these ports only after a sync, and syncs only after a change. This proxy closes the ports whenever kube-proxy
//! is about to try, and then reopens the ports that kube-proxy did not bind.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::local;
use crate::{endpoint::ServiceKey, health::HealthPorts, sync::PlanInputs};

/// How long kube-proxy may take to sync, in addition to the minimum sync period.
const SYNC_ALLOWANCE: Duration = Duration::from_secs(2);
/// How long kube-proxy may take to bind the ports after it has written its rules.
const BIND_ALLOWANCE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct PortHandback {
    /// The Services whose ports this proxy has closed. kube-proxy may not have bound those ports yet.
    closed: BTreeSet<ServiceKey>,
    reopen_at: Option<Instant>,
}

impl PortHandback {
    /// Closes the ports for long enough that kube-proxy can sync and then bind them.
    pub(super) fn close(&mut self, ports: &mut HealthPorts, min_sync_period: Duration) {
        self.close_for(ports, SYNC_ALLOWANCE + min_sync_period);
    }

    /// Closes the ports when kube-proxy has already written the rules of a sync, and only has to bind the ports.
    pub(super) fn close_briefly(&mut self, ports: &mut HealthPorts) {
        self.close_for(ports, BIND_ALLOWANCE);
    }

    fn close_for(&mut self, ports: &mut HealthPorts, pause: Duration) {
        self.closed.extend(ports.services().cloned());
        ports.close_all();
        if self.is_pending() {
            self.reopen_at.get_or_insert_with(|| Instant::now() + pause);
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Once kube-proxy has had time to bind the ports, reopens the ports that are still free.
    pub(super) async fn reopen(&mut self, ports: &mut HealthPorts, inputs: PlanInputs<'_>) {
        if self.reopen_at.take_if(|at| *at <= Instant::now()).is_none() {
            return;
        }
        for key in std::mem::take(&mut self.closed) {
            let desired = inputs
                .cluster
                .service(&key)
                .and_then(|service| local::health_port(service, inputs.cluster.slices(&key)));
            // A bind error can be ignored: it means that kube-proxy has the port.
            let _ =
                ports.set(&key, desired, |family| inputs.node.node_port_ips(inputs.settings, family)).await;
        }
        ports.forget_failures();
    }
}
