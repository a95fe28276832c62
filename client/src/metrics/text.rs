//! The registry as text, in the format that Kubernetes' components answer scrapes with (Prometheus text format 0.0.4).
//!
//! The library writes OpenMetrics only, in which a counter's name ends with `_total`. Upstream has counters without it, and
//! dashboards ask for those.

use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

/// What the answer to a scrape says it is.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// All series, with upstream's names.
///
/// # Errors
/// If a metric cannot be written.
pub fn exposition(registry: &Registry) -> Result<String, std::fmt::Error> {
    let mut open = String::new();
    encode(&mut open, registry)?;
    Ok(service_api::metrics_text::plain(&open))
}
