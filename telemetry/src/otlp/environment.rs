//! Reads the OpenTelemetry environment variables for the endpoint, the timeout, the batch delay and the queue size, as kube-apiserver does.
//! We pass these settings to the SDK explicitly, so our defaults would override the variables if we did not read them here.
//!
//! The SDK itself reads the variables for headers, compression, the batch size and the resource. As in kube-apiserver, an invalid value is
//! ignored.

use std::time::Duration;

use super::config;

/// In this list and in `TIMEOUT_VARIABLES`, the first variable with a valid value takes precedence.
const ENDPOINT_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
const TIMEOUT_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"];
/// The upper limit for the queue size.
///
/// The Rust SDK allocates its whole queue at the start, with several hundred bytes for each span. The Go SDK needs only a pointer for each
/// span, so a size that suits kube-apiserver could exceed our memory limit.
const MAX_QUEUE_SIZE: usize = 65_536;

/// Reads variables through a replaceable function, so that tests need not change the environment of the process.
pub(super) struct Environment(fn(&str) -> Option<String>);

impl Environment {
    pub(super) fn of_process() -> Self {
        Self(|name| std::env::var(name).ok())
    }

    /// The URL of the collector.
    pub(super) fn endpoint(&self) -> Option<String> {
        ENDPOINT_VARIABLES.into_iter().find_map(|variable| {
            // Reject a URL with credentials. The exporter would not send them, and they would appear in the log as part of the endpoint.
            let url = config::url(&self.text(variable)?).ok().filter(|url| !url.contains('@'));
            if url.is_none() {
                // The value is not logged, because a URL can contain a password.
                tracing::warn!(
                    "ignoring {variable}, which is not http://HOST:PORT; spans are sent over gRPC without TLS"
                );
            }
            url
        })
    }

    /// The timeout of an export request.
    pub(super) fn timeout(&self) -> Option<Duration> {
        TIMEOUT_VARIABLES
            .into_iter()
            .find_map(|variable| self.positive_number(variable))
            .map(Duration::from_millis)
    }

    /// The longest time that a span waits before its batch is exported.
    pub(super) fn batch_delay(&self) -> Option<Duration> {
        self.positive_number("OTEL_BSP_SCHEDULE_DELAY").map(Duration::from_millis)
    }

    /// The maximum number of queued spans.
    pub(super) fn queue_size(&self) -> Option<usize> {
        let size = usize::try_from(self.positive_number("OTEL_BSP_MAX_QUEUE_SIZE")?).ok()?;
        Some(size.min(MAX_QUEUE_SIZE))
    }

    fn text(&self, variable: &str) -> Option<String> {
        self.0(variable).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    fn positive_number(&self, variable: &str) -> Option<u64> {
        self.text(variable)?.parse::<u32>().ok().filter(|number| *number > 0).map(u64::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_for_traces_take_precedence() {
        let environment = Environment(|name| match name {
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT" => Some(" http://traces:4317 ".to_owned()),
            "OTEL_EXPORTER_OTLP_ENDPOINT" => Some("http://general:4317".to_owned()),
            "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT" => Some("1500".to_owned()),
            _ => Some("7".to_owned()),
        });
        assert_eq!(environment.endpoint().as_deref(), Some("http://traces:4317/"));
        assert_eq!(environment.timeout(), Some(Duration::from_millis(1500)));
        assert_eq!(
            (environment.batch_delay(), environment.queue_size()),
            (Some(Duration::from_millis(7)), Some(7))
        );
    }

    #[test]
    fn queue_size_is_capped() {
        assert_eq!(Environment(|_| Some("2147483647".to_owned())).queue_size(), Some(MAX_QUEUE_SIZE));
    }

    #[test]
    fn endpoint_ignores_a_url_with_a_password() {
        assert_eq!(Environment(|_| Some("http://user:secret@collector:4317".to_owned())).endpoint(), None);
    }

    #[test]
    fn empty_and_invalid_values_are_ignored() {
        let environment = Environment(|name| match name {
            "OTEL_EXPORTER_OTLP_ENDPOINT" => Some("https://general:4317".to_owned()),
            "OTEL_EXPORTER_OTLP_TIMEOUT" => Some("5s".to_owned()),
            "OTEL_BSP_MAX_QUEUE_SIZE" => Some("0".to_owned()),
            _ => Some(String::new()),
        });
        assert_eq!(
            (environment.endpoint(), environment.timeout(), environment.queue_size()),
            (None, None, None)
        );
    }
}
