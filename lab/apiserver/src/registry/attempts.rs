//! Counts successful and failed allocations of cluster IPs and node ports, with the same metric names and labels as kube-apiserver.
//!
//! The counts are derived from the values that a Service requested and from the result of the allocation. Counting has no effect on
//! allocation. The ledger is the allocator's table of allocated values.

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry as Metrics;
use service_allocators::admission::Refusal;
use service_allocators::{Allocations, FailureCause, Plan, ServicePrefix};
use service_api::service::{ports, spec_of, stored_cluster_ips};

/// Prometheus' default buckets, which upstream uses.
const BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Whether a value was requested (static) or chosen by the allocator (dynamic).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    Static,
    Dynamic,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RangeLabels {
    cidr: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AddressLabels {
    cidr: String,
    scope: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PortLabels {
    scope: &'static str,
}

impl Scope {
    const fn name(self) -> &'static str {
        match self {
            Self::Static => "static",
            Self::Dynamic => "dynamic",
        }
    }
}

/// The allocation metrics.
pub(crate) struct Attempts {
    addresses: Family<AddressLabels, Counter>,
    address_failures: Family<AddressLabels, Counter>,
    durations: Family<RangeLabels, Histogram>,
    ports: Family<PortLabels, Counter>,
    port_failures: Family<PortLabels, Counter>,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            addresses: Family::default(),
            address_failures: Family::default(),
            durations: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            ports: Family::default(),
            port_failures: Family::default(),
        }
    }
}

/// The values that a Service requests explicitly, before any are allocated.
#[derive(Debug, Default)]
pub(crate) struct ExplicitValues {
    addresses: Vec<IpAddr>,
    ports: Vec<i32>,
}

impl ExplicitValues {
    /// Returns the values that are requested in `new` and absent from `old`.
    pub(crate) fn of(new: &Service, old: Option<&Service>) -> Self {
        let previous = old.map_or_default(Self::all);
        let mut explicit = Self::all(new);
        explicit.addresses.retain(|address| !previous.addresses.contains(address));
        explicit.ports.retain(|port| !previous.ports.contains(port));
        explicit
    }

    fn all(service: &Service) -> Self {
        let spec = spec_of(service);
        let node_ports = ports(spec).iter().filter_map(|port| port.node_port);
        Self {
            addresses: stored_cluster_ips(spec).iter().filter_map(|text| text.parse().ok()).collect(),
            ports: node_ports.chain(spec.health_check_node_port).filter(|port| *port != 0).collect(),
        }
    }
}

/// Returns the smallest range that is ready and contains the address.
fn range_of(ledger: &Allocations, address: IpAddr) -> Option<ServicePrefix> {
    ledger.addresses.covering(address).filter_map(|(prefix, is_ready)| is_ready.then_some(prefix)).last()
}

impl Attempts {
    /// Counts the allocations of a successful plan. `duration` is the time spent on planning.
    pub(crate) fn count_success(
        &self,
        ledger: &Allocations,
        explicit: &ExplicitValues,
        plan: &Plan,
        duration: Duration,
    ) {
        for address in &plan.take_addresses {
            let Some(range) = range_of(ledger, *address) else { continue };
            let scope = if explicit.addresses.contains(address) { Scope::Static } else { Scope::Dynamic };
            let cidr = range.to_string();
            self.durations.get_or_create(&RangeLabels { cidr: cidr.clone() }).observe(duration.as_secs_f64());
            self.addresses.get_or_create(&AddressLabels { cidr, scope: scope.name() }).inc();
        }
        for claim in &plan.take_ports {
            // If the Service already has the port, using it for another protocol does not count as a new allocation.
            if ledger.ports.holders(claim.port).iter().any(|holder| holder.owner == plan.service) {
                continue;
            }
            let is_requested = explicit.ports.contains(&i32::from(claim.port));
            let scope = if is_requested { Scope::Static } else { Scope::Dynamic };
            self.ports.get_or_create(&PortLabels { scope: scope.name() }).inc();
        }
    }

    /// Counts a failed allocation. A validation error counts only if a requested value is unavailable.
    pub(crate) fn count_failure(&self, ledger: &Allocations, explicit: &ExplicitValues, refusal: &Refusal) {
        let count_address_failure = |range: &ServicePrefix, scope: Scope| {
            let labels = AddressLabels { cidr: range.to_string(), scope: scope.name() };
            self.address_failures.get_or_create(&labels).inc();
        };
        let count_port_failure = |scope: Scope| {
            self.port_failures.get_or_create(&PortLabels { scope: scope.name() }).inc();
        };
        match refusal {
            &Refusal::NoFreeValue { cause: FailureCause::Address(family, _), .. } => {
                let ready = ledger.addresses.usage().filter(|range| range.ready);
                let same_family = ready.filter(|range| range.prefix.family() == family);
                same_family.for_each(|range| count_address_failure(&range.prefix, Scope::Dynamic));
            }
            Refusal::NoFreeValue { cause: FailureCause::Port(_), .. } => count_port_failure(Scope::Dynamic),
            _ => {
                let taken =
                    explicit.addresses.iter().find(|address| ledger.addresses.check(**address).is_err());
                if let Some(taken) = taken {
                    if let Some(range) = range_of(ledger, *taken) {
                        count_address_failure(&range, Scope::Static);
                    }
                } else if explicit.ports.iter().any(|port| !is_free(ledger, *port)) {
                    count_port_failure(Scope::Static);
                }
            }
        }
    }

    /// Registers the metrics.
    pub(crate) fn register(&self, metrics: &mut Metrics) {
        metrics.register(
            "kube_apiserver_clusterip_allocator_allocation",
            "Number of Cluster IPs allocations",
            self.addresses.clone(),
        );
        metrics.register(
            "kube_apiserver_clusterip_allocator_allocation_errors",
            "Number of errors trying to allocate Cluster IPs",
            self.address_failures.clone(),
        );
        metrics.register(
            "kube_apiserver_clusterip_allocator_allocation_duration_seconds",
            "Duration in seconds to allocate a Cluster IP",
            self.durations.clone(),
        );
        metrics.register(
            "kube_apiserver_nodeport_allocator_allocation",
            "Number of NodePort allocations",
            self.ports.clone(),
        );
        metrics.register(
            "kube_apiserver_nodeport_allocator_allocation_errors",
            "Number of errors trying to allocate NodePort",
            self.port_failures.clone(),
        );
    }
}

fn is_free(ledger: &Allocations, port: i32) -> bool {
    let in_range = ledger.ports.check_range(port).is_ok();
    in_range && u16::try_from(port).is_ok_and(|port| ledger.ports.holders(port).is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::registry::testing::{Lab, lab};

    /// Creates a Service, and returns whether that succeeded.
    fn create(lab: &Lab, name: &str, spec: &Value) -> bool {
        let object = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
        lab.create("", "services", object).is_ok()
    }

    fn counter_lines(lab: &Lab) -> Vec<String> {
        let text = crate::metrics::render(&lab.store).unwrap();
        let lines = text.lines().filter(|line| line.contains("_allocation_") && !line.starts_with('#'));
        let mut lines: Vec<String> =
            lines.filter(|line| !line.contains("duration")).map(ToOwned::to_owned).collect();
        lines.sort();
        lines
    }

    #[test]
    fn allocations_and_errors_are_counted_by_scope() {
        let lab = lab(&["10.96.0.0/29"]);
        assert!(create(&lab, "static-ip", &json!({"clusterIP": "10.96.0.2", "ports": [{"port": 80}]})));
        let ports = json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81}]);
        assert!(create(&lab, "node-ports", &json!({"type": "NodePort", "ports": ports})));
        assert!(!create(&lab, "duplicate-ip", &json!({"clusterIP": "10.96.0.2", "ports": [{"port": 80}]})));
        assert!(!create(
            &lab,
            "duplicate-port",
            &json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]})
        ));
        let ip_metric = "kube_apiserver_clusterip_allocator_allocation";
        let port_metric = "kube_apiserver_nodeport_allocator_allocation";
        assert_eq!(
            counter_lines(&lab),
            [
                format!("{ip_metric}_errors_total{{cidr=\"10.96.0.0/29\",scope=\"static\"}} 1"),
                format!("{ip_metric}_total{{cidr=\"10.96.0.0/29\",scope=\"dynamic\"}} 1"),
                // One of the two static allocations is the address of the `kubernetes` Service.
                format!("{ip_metric}_total{{cidr=\"10.96.0.0/29\",scope=\"static\"}} 2"),
                format!("{port_metric}_errors_total{{scope=\"static\"}} 1"),
                format!("{port_metric}_total{{scope=\"dynamic\"}} 1"),
                format!("{port_metric}_total{{scope=\"static\"}} 1"),
            ]
        );
    }

    #[test]
    fn a_full_range_counts_as_a_dynamic_allocation_error() {
        let lab = lab(&["10.96.0.0/30"]);
        let created =
            (0..9).take_while(|at| create(&lab, &format!("s{at}"), &json!({"ports": [{"port": 80}]})));
        assert!(created.count() < 3);
        let errors = "kube_apiserver_clusterip_allocator_allocation_errors_total";
        let full = format!("{errors}{{cidr=\"10.96.0.0/30\",scope=\"dynamic\"}} 1");
        assert!(counter_lines(&lab).contains(&full), "{:?}", counter_lines(&lab));
    }
}
