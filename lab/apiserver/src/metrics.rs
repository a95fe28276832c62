//! The allocator metrics in `/metrics`: the usage of the IP and node port ranges, and the number of allocations.
//!
//! The gauges have no state of their own. Each scrape reads the counters of the ledger (the index of allocated addresses and ports), so the
//! gauges are correct from the first scrape, and a deleted range has no series. The names and labels are upstream's.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry as Metrics;

use crate::registry::LabIndex;
use crate::registry::ledger_index::Usage;
use crate::store::Store;

/// Returns all allocator metrics of the lab in Prometheus' text format.
pub(crate) fn render(store: &Store<LabIndex>) -> Result<String, fmt::Error> {
    let mut metrics = Metrics::default();
    let usage = store.read(|view| {
        view.index().services.attempts.register(&mut metrics);
        view.index().services.usage()
    });
    metrics.register_collector(Box::new(Allocations(usage)));
    let mut text = String::new();
    prometheus_client::encoding::prometheus_text::encode(&mut text, &metrics)?;
    Ok(text)
}

/// A snapshot of the usage of all ranges.
#[derive(Debug)]
struct Allocations(Usage);

impl Collector for Allocations {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let Usage { ranges, allocated_ports, available_ports } = &self.0;
        let ready = || ranges.iter().filter(|range| range.ready);
        let mut encode_ip_gauge =
            |name: &str, help: &str, count: fn(&service_allocators::RangeUsage) -> u64| {
                let mut family =
                    encoder.encode_descriptor(name, help, None, ConstGauge::new(0_i64).metric_type())?;
                for range in ready() {
                    let gauge = ConstGauge::new(i64::try_from(count(range)).unwrap_or(i64::MAX));
                    gauge.encode(family.encode_family(&[("cidr", range.prefix.to_string())])?)?;
                }
                Ok::<(), fmt::Error>(())
            };
        encode_ip_gauge(
            "kube_apiserver_clusterip_allocator_allocated_ips",
            "Gauge measuring the number of allocated IPs for Services",
            |range| range.allocated,
        )?;
        encode_ip_gauge(
            "kube_apiserver_clusterip_allocator_available_ips",
            "Gauge measuring the number of available IPs for Services",
            |range| range.available,
        )?;
        let mut encode_port_gauge = |name: &str, help: &str, count: u64| {
            let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)
        };
        encode_port_gauge(
            "kube_apiserver_nodeport_allocator_allocated_ports",
            "Gauge measuring the number of allocated NodePorts for Services",
            *allocated_ports,
        )?;
        encode_port_gauge(
            "kube_apiserver_nodeport_allocator_available_ports",
            "Gauge measuring the number of available NodePorts for Services",
            *available_ports,
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::registry::testing::lab;

    fn series(text: &str) -> Vec<&str> {
        text.lines().filter(|line| !line.starts_with('#')).collect()
    }

    #[test]
    fn gauges_update_immediately_and_disappear_with_their_range() {
        let lab = lab(&["10.96.0.0/16"]);
        let text = render(&lab.store).unwrap();
        let gauges: Vec<&str> =
            series(&text).into_iter().filter(|line| !line.contains("_allocation_")).collect();
        assert_eq!(
            gauges,
            [
                "kube_apiserver_clusterip_allocator_allocated_ips{cidr=\"10.96.0.0/16\"} 1",
                "kube_apiserver_clusterip_allocator_available_ips{cidr=\"10.96.0.0/16\"} 65533",
                "kube_apiserver_nodeport_allocator_allocated_ports 0",
                "kube_apiserver_nodeport_allocator_available_ports 2768",
            ]
        );
        let extra = json!({"metadata": {"name": "extra"}, "spec": {"cidrs": ["10.99.0.0/28"]}});
        lab.create("networking.k8s.io", "servicecidrs", extra).unwrap();
        for spec in [
            json!({"clusterIP": "10.99.0.5", "ports": [{"port": 80}]}),
            json!({"type": "NodePort", "ports": [{"port": 80}]}),
        ] {
            let name = spec["type"].as_str().unwrap_or("plain").to_lowercase();
            lab.create(
                "",
                "services",
                json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec}),
            )
            .unwrap();
        }
        let text = render(&lab.store).unwrap();
        assert!(text.contains("allocated_ips{cidr=\"10.99.0.0/28\"} 1"), "{text}");
        assert!(text.contains("available_ips{cidr=\"10.99.0.0/28\"} 13"), "{text}");
        assert!(text.contains("allocated_ports 1\n") && text.contains("available_ports 2767\n"), "{text}");
        lab.delete(("networking.k8s.io", "servicecidrs", "", "extra"));
        let text = render(&lab.store).unwrap();
        assert!(!text.contains("allocated_ips{cidr=\"10.99.0.0/28\"}"), "{text}");
    }
}
