//! The metrics of the controller.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::health::results::ProbeResult;

/// The metrics of endpoint-health-controller. Only the leader sends probes, so the other replicas export no time series for these metrics.
#[derive(Clone, Debug, Default)]
pub struct HealthMetrics {
    probes: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) unhealthy: Family<Vec<(&'static str, String)>, Gauge>,
}

impl HealthMetrics {
    /// Registers the metrics.
    pub fn register(registry: &mut Registry) -> Self {
        let new = Self::default();
        registry.register("service_endpoint_health_probes", "Probes, by result", new.probes.clone());
        registry.register(
            "service_endpoint_health_unhealthy",
            "An endpoint that fails its check, and why",
            new.unhealthy.clone(),
        );
        new
    }

    pub(crate) fn count(&self, result: ProbeResult) {
        let label = match result {
            ProbeResult::Passed => "success",
            ProbeResult::Failed(_) => "failure",
            ProbeResult::NotSent(_) => "local_error",
        };
        self.probes.get_or_create(&[("result", label)]).inc();
    }
}
