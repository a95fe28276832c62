//! The metrics that every component exports: its resource usage and the expiry of its credentials. The usage metrics have the names that
//! all Prometheus client libraries use.

use std::fmt;

use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};

/// Reads the usage at each scrape. A series is omitted if the operating system does not provide its value.
#[derive(Debug, Clone, Copy)]
pub struct ProcessMetrics;

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        #[cfg(target_os = "linux")]
        encode_usage(&mut encoder)?;
        crate::expiry_metrics::encode(&mut encoder)
    }
}

#[cfg(target_os = "linux")]
#[allow(clippy::cast_precision_loss)] // Prometheus stores every value as a float.
fn encode_usage(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    use prometheus_client::{
        encoding::EncodeMetric as _,
        metrics::{counter::ConstCounter, gauge::ConstGauge},
    };

    let usage = metrics_process::collector::collect();
    if let Some(seconds) = usage.cpu_seconds_total {
        let counter = ConstCounter::new(seconds);
        let help = "CPU time in user and system mode, in seconds";
        counter.encode(encoder.encode_descriptor(
            "process_cpu_seconds",
            help,
            None,
            counter.metric_type(),
        )?)?;
    }
    // The library reports "unlimited" as 0. Kubernetes' components export the largest number.
    let [max_memory, max_fds] = [usage.virtual_memory_max_bytes, usage.max_fds]
        .map(|limit| limit.map(|limit| if limit == 0 { u64::MAX } else { limit }));
    for (name, help, value) in [
        (
            "process_start_time_seconds",
            "When the process started, in seconds since 1970",
            usage.start_time_seconds,
        ),
        ("process_resident_memory_bytes", "Resident memory in bytes", usage.resident_memory_bytes),
        ("process_virtual_memory_bytes", "Virtual memory in bytes", usage.virtual_memory_bytes),
        ("process_virtual_memory_max_bytes", "Virtual memory limit in bytes", max_memory),
        ("process_open_fds", "Open file descriptors", usage.open_fds),
        ("process_max_fds", "Limit on open file descriptors", max_fds),
    ] {
        if let Some(value) = value {
            let gauge = ConstGauge::new(value as f64);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
    }
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use prometheus_client::registry::Registry;
    use service_client::metrics::exposition;

    use super::*;

    #[test]
    fn process_metrics_are_exported_with_plausible_values() {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(ProcessMetrics));
        let text = exposition(&registry).unwrap();
        let types: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        assert_eq!(
            types,
            [
                "process_cpu_seconds_total counter",
                "process_start_time_seconds gauge",
                "process_resident_memory_bytes gauge",
                "process_virtual_memory_bytes gauge",
                "process_virtual_memory_max_bytes gauge",
                "process_open_fds gauge",
                "process_max_fds gauge",
                "service_certificate_expiration_timestamp_seconds gauge",
                "service_certificate_renewal_timestamp_seconds gauge",
            ]
        );
        let value = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
            line.parse::<f64>().unwrap()
        };
        assert!(value("process_resident_memory_bytes") > 1e6 && value("process_open_fds") > 2.0, "{text}");
        assert!(value("process_start_time_seconds") > 1.6e9, "{text}");
        assert!(value("process_virtual_memory_max_bytes") >= value("process_virtual_memory_bytes"), "{text}");
    }
}
