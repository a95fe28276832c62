//! Encodes the registry in the format that Kubernetes components serve to scrapers (Prometheus text format 0.0.4).
//!
//! `prometheus_client` writes only OpenMetrics, in which a counter's name ends with `_total`. Some upstream counters lack that suffix, and
//! dashboards query them without it, so the library's output is converted.

use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

/// The `Content-Type` of the response to a scrape.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Encodes all series, with upstream's names.
///
/// # Errors
/// If a metric cannot be written.
pub fn exposition(registry: &Registry) -> Result<String, std::fmt::Error> {
    let mut open_metrics = String::new();
    encode(&mut open_metrics, registry)?;
    Ok(service_api::metrics_text::plain(&open_metrics))
}
