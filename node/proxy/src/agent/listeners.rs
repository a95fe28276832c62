//! The proxy's own servers, and which of them run in each role.

use std::net::SocketAddr;

use tokio::runtime::Handle;

use super::Settings;
use crate::{
    handover::{HEALTH_PORT, METRICS_PORT, Role},
    health::{BindError, Routes, Server},
};

pub(super) struct Listeners {
    health: Server,
    metrics: Server,
    _probes: Server,
    hard_fail: bool,
    has_tried_non_default_ports: bool,
}

impl Listeners {
    /// Starts only the probe server, whose port no other proxy uses.
    pub(super) fn new(
        settings: &Settings,
        probes: Option<SocketAddr>,
        routes: Routes,
        runtime: &Handle,
    ) -> Result<Self, BindError> {
        let server = |address, flag, router| Server::new(address, flag, router, runtime.clone());
        let mut probes = server(probes, "probe-bind-address", routes.probes);
        start(&mut probes, settings.bind_hard_fail)?;
        Ok(Self {
            health: server(settings.health, "healthz-bind-address", routes.health),
            metrics: server(settings.metrics, "metrics-bind-address", routes.metrics),
            _probes: probes,
            hard_fail: settings.bind_hard_fail,
            has_tried_non_default_ports: false,
        })
    }

    /// Starts or stops the health and metrics servers as `role` requires.
    pub(super) fn apply_role(&mut self, role: Role) -> Result<(), BindError> {
        // In the role `Suspecting`, this proxy leaves one port free. If a starting kube-proxy binds that port, this proxy detects it.
        // The free port is the metrics port, because load balancers depend on the health port. If there is no metrics port, the health port
        // is left free.
        let serves_health =
            role == Role::Serving || (role == Role::Suspecting && self.metrics.address.is_some());
        for (server, desired) in
            [(&mut self.health, serves_health), (&mut self.metrics, role == Role::Serving)]
        {
            if desired {
                start(server, self.hard_fail)?;
            } else {
                server.stop();
            }
        }
        Ok(())
    }

    /// Starts each server that has a non-default port, if that port is free. Call this while the proxy waits for another proxy. Only the
    /// first call tries to bind the ports.
    pub(super) fn start_on_non_default_ports(&mut self) {
        if std::mem::replace(&mut self.has_tried_non_default_ports, true) {
            return;
        }
        for (server, default_port) in [(&mut self.health, HEALTH_PORT), (&mut self.metrics, METRICS_PORT)] {
            if server.address.is_some_and(|address| address.port() != default_port) {
                let _ = server.try_start();
            }
        }
    }
}

fn start(server: &mut Server, hard_fail: bool) -> Result<(), BindError> {
    if hard_fail {
        return server.try_start();
    }
    server.start();
    Ok(())
}
