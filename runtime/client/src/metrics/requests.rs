//! Metrics of requests to the API server, with the same names as in client-go.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Method, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    code: String,
    method: String,
    host: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    verb: String,
    host: Arc<str>,
}

type HistogramsByVerb = Family<RequestLabels, Histogram, fn() -> Histogram>;

/// Creates a histogram of request durations in seconds.
fn duration_histogram() -> Histogram {
    Histogram::new([0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0])
}

/// Creates a histogram of body sizes, from 64 bytes to 16 MiB.
fn size_histogram() -> Histogram {
    Histogram::new([
        64.0,
        256.0,
        512.0,
        1024.0,
        4096.0,
        16384.0,
        65536.0,
        262_144.0,
        1_048_576.0,
        4_194_304.0,
        16_777_216.0,
    ])
}

/// The metrics of requests to the API server.
#[derive(Clone, Debug)]
pub struct RequestMetrics {
    host: Arc<OnceLock<Arc<str>>>,
    responses: Family<ResponseLabels, Counter>,
    duration: HistogramsByVerb,
    sent: HistogramsByVerb,
    received: HistogramsByVerb,
    rate_limiter_wait: HistogramsByVerb,
}

impl Default for RequestMetrics {
    /// Creates metrics that are not exported.
    fn default() -> Self {
        Self::register(&mut Registry::default())
    }
}

impl RequestMetrics {
    /// Creates the metrics and adds them to `registry`.
    #[must_use]
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            host: Arc::default(),
            responses: Family::default(),
            duration: Family::new_with_constructor(duration_histogram),
            sent: Family::new_with_constructor(size_histogram),
            received: Family::new_with_constructor(size_histogram),
            rate_limiter_wait: Family::new_with_constructor(duration_histogram),
        };
        registry.register("rest_client_requests", "Requests to the API server", metrics.responses.clone());
        for (name, help, family) in [
            ("request_duration_seconds", "Time from a request to its response headers", &metrics.duration),
            ("request_size_bytes", "Request body size", &metrics.sent),
            ("response_size_bytes", "Response body size, excluding watches", &metrics.received),
            (
                "rate_limiter_duration_seconds",
                "Time spent waiting for the --kube-api-qps limit",
                &metrics.rate_limiter_wait,
            ),
        ] {
            registry.register(format!("rest_client_{name}"), help, family.clone());
        }
        metrics
    }

    /// Sets the API server's name for the `host` label. Only the first call has an effect.
    pub fn name_host(&self, host: &str) {
        let _ = self.host.set(host.into());
    }

    /// Creates the counters of common failures with the value zero. Otherwise, Prometheus' `rate` function would miss the first failure.
    /// Call this method after [`Self::name_host`].
    pub fn export_failures(&self) {
        for code in ["<error>", "401", "403", "404", "409", "422", "429", "500", "503", "504"] {
            for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
                let label =
                    ResponseLabels { code: code.to_owned(), method: method.to_owned(), host: self.host() };
                drop(self.responses.get_or_create(&label));
            }
        }
    }

    fn host(&self) -> Arc<str> {
        self.host.get().cloned().unwrap_or_else(|| "".into())
    }

    fn request_labels(&self, method: &Method) -> RequestLabels {
        RequestLabels { verb: method.as_str().to_owned(), host: self.host() }
    }

    /// Records that a request with a body of `size` bytes was sent.
    #[allow(clippy::cast_precision_loss)] // Body sizes are far below 2^53.
    pub fn sent(&self, method: &Method, size: u64) {
        self.sent.get_or_create(&self.request_labels(method)).observe(size as f64);
    }

    /// Records a response whose headers arrived after `took`. `code` is `None` if there was no response.
    pub fn answered(&self, method: &Method, code: Option<StatusCode>, took: Duration) {
        let code = code.map_or_else(|| "<error>".to_owned(), |code| code.as_str().to_owned());
        let label = ResponseLabels { code, method: method.as_str().to_owned(), host: self.host() };
        self.responses.get_or_create(&label).inc();
        self.duration.get_or_create(&self.request_labels(method)).observe(took.as_secs_f64());
    }

    /// Records that a response body had `size` bytes.
    #[allow(clippy::cast_precision_loss)] // Body sizes are far below 2^53.
    pub fn received(&self, method: &Method, size: u64) {
        self.received.get_or_create(&self.request_labels(method)).observe(size as f64);
    }

    /// Records how long the rate limiter delayed a request.
    pub fn limited(&self, method: &Method, waited: Duration) {
        self.rate_limiter_wait.get_or_create(&self.request_labels(method)).observe(waited.as_secs_f64());
    }
}
