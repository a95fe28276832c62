//! Gauges for the usage and faults of load balancer pools, and for the number of Services with and without an address.

use crate::gauges::states;
use k8s_openapi::api::core::v1::Service;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use service_allocators::load_balancer::{ASSIGNED_CONDITION, PoolKind, Usage, condition};
use service_allocators::pools::Kind;

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

/// The metrics of load-balancer-controller. Only the leader has series.
#[derive(Clone, Debug, Default)]
pub struct LoadBalancerMetrics {
    addresses: Gauges,
    faults: Gauges,
    services: Gauges,
}

impl LoadBalancerMetrics {
    /// Creates the metrics and adds them to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let new = Self::default();
        for (name, help, family) in [
            ("pool_addresses", "The addresses of a pool, by IP family and state", &new.addresses),
            ("pool_faults", "Invalid entries and overlaps of a pool", &new.faults),
            (
                "services",
                "Services by whether they have an address, and by the reason of that condition",
                &new.services,
            ),
        ] {
            registry.register(format!("service_load_balancer_{name}"), help, family.clone());
        }
        new
    }

    /// Sets the series of a pool, or removes them if the pool is gone.
    pub(super) fn set_pool(&self, kind: PoolKind, name: &str, usage: Option<&Usage>) {
        let pool = vec![("kind", format!("{kind:?}")), ("pool", name.to_owned())];
        let set = |gauges: &Gauges, labels: &Vec<_>, value: Option<i64>| match value {
            Some(value) => _ = gauges.get_or_create(labels).set(value),
            None => _ = gauges.remove(labels),
        };
        set(&self.faults, &pool, usage.and_then(|usage| usage.faults.len().try_into().ok()));
        for (family, kind) in [("IPv4", Kind::V4), ("IPv6", Kind::V6)] {
            let values = usage.and_then(|usage| usage.families.get(&kind)).map(|(values, _)| *values);
            for (state, count) in states(&values.unwrap_or_default()) {
                let value = values.map(|_| i64::try_from(count).unwrap_or(i64::MAX));
                let labels =
                    [pool.clone(), vec![("family", family.to_owned()), ("state", state.to_owned())]].concat();
                set(&self.addresses, &labels, value);
            }
        }
    }

    /// Adds `change` (1 or -1) to the gauge that counts Services in this Service's state.
    pub(super) fn count_service(&self, service: &Service, change: i64) {
        if let Some(condition) = condition(service, ASSIGNED_CONDITION) {
            // The reason is sanitized, because other clients can write the condition and the encoder does not escape label values.
            let reason = condition.reason.chars().filter(char::is_ascii_alphanumeric).take(64).collect();
            let labels = vec![("assigned", (condition.status == "True").to_string()), ("reason", reason)];
            self.services.get_or_create(&labels).inc_by(change);
        }
    }
}
