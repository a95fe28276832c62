//! Encodes the registry in the format that Kubernetes components serve to scrapers (Prometheus text format 0.0.4).

use prometheus_client::encoding::prometheus_text::{self, encode};
use prometheus_client::registry::Registry;

/// The `Content-Type` of the response to a scrape.
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Encodes all series, with upstream's names.
///
/// # Errors
/// If a metric cannot be written.
pub fn exposition(registry: &Registry) -> Result<String, std::fmt::Error> {
    let mut text = String::new();
    encode(&mut text, registry)?;
    Ok(service_api::metrics_text::with_upstream_names(&text))
}
