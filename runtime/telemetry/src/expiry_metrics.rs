//! The metrics for the certificates and tokens that the user supplied.

use std::fmt;

use jiff::Timestamp;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};
use service_tls::expiry::{Credential, monitored};

/// Encodes the series of the credentials that the process currently uses.
pub(crate) fn encode(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let credentials = monitored();
    let mut family = |name: &str, help: &str, time: fn(&Credential) -> Timestamp| -> fmt::Result {
        let mut series = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for credential in &credentials {
            let labels = [("usage", credential.usage.label()), ("file", credential.file.as_str())];
            ConstGauge::new(time(credential).as_second()).encode(series.encode_family(&labels)?)?;
        }
        Ok(())
    };
    family(
        "service_certificate_expiration_timestamp_seconds",
        "When a certificate or token expires, in seconds since 1970",
        |credential| credential.validity.not_after,
    )?;
    family(
        "service_certificate_renewal_timestamp_seconds",
        "When a certificate or token should have been renewed, in seconds since 1970",
        Credential::renewal_due,
    )
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;
    use service_client::metrics::exposition;
    use service_tls::{
        Validity,
        expiry::{Credential, Monitor, Renewal, Usage},
    };

    use crate::process_metrics::ProcessMetrics;

    #[test]
    fn a_monitored_certificate_is_exported_with_its_usage_and_file() {
        let monitor = Monitor::default();
        monitor.set([Credential::new(
            Usage::Ca,
            r#"/a"b"#,
            Validity::from_seconds(0, 1000),
            Renewal::Unknown,
        )]);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(ProcessMetrics));
        let text = exposition(&registry).unwrap();
        for series in [
            r#"service_certificate_expiration_timestamp_seconds{usage="ca",file="/a\"b"} 1000"#,
            r#"service_certificate_renewal_timestamp_seconds{usage="ca",file="/a\"b"} 900"#,
        ] {
            assert!(text.lines().any(|line| line == series), "{text}");
        }
    }
}
