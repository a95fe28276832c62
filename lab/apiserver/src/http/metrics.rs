//! Request metrics with upstream's names, and the body of `/metrics`.

use std::fmt;
use std::time::Duration;

use http::StatusCode;
use http::request::Parts;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry as Metrics;

use crate::registry::{Registry, Store};

use super::resources::RequestInfo;

/// Upper bounds of the buckets of request durations, in seconds.
const BUCKETS: [f64; 12] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 60.0];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    code: u16,
    component: &'static str,
    dry_run: &'static str,
    group: &'static str,
    resource: &'static str,
    scope: &'static str,
    subresource: &'static str,
    verb: &'static str,
    version: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    group: &'static str,
    resource: &'static str,
    subresource: &'static str,
    verb: &'static str,
    version: &'static str,
}

/// The counts and durations of requests.
pub(crate) struct RequestMetrics {
    registry: Metrics,
    requests: Family<Labels, Counter>,
    durations: Family<DurationLabels, Histogram>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        let requests = Family::<Labels, Counter>::default();
        let durations = Family::<DurationLabels, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        let mut registry = Metrics::default();
        registry.register("apiserver_request", "Counter of apiserver requests", requests.clone());
        registry.register(
            "apiserver_request_duration_seconds",
            "Response latency distribution in seconds, excluding watches",
            durations.clone(),
        );
        Self { registry, requests, durations }
    }
}

impl RequestMetrics {
    /// Records a completed request.
    pub(crate) fn observe(
        &self,
        registry: &Registry,
        parts: &Parts,
        request: RequestInfo,
        code: StatusCode,
        duration: Duration,
    ) {
        let Some(info) = request.resource.map(|id| registry.info(id)) else { return };
        let verb = match request.verb {
            "create" => "POST",
            "update" => "PUT",
            "patch" => "PATCH",
            "delete" => "DELETE",
            "deletecollection" => "DELETECOLLECTION",
            "get" => "GET",
            "list" => "LIST",
            "watch" => "WATCH",
            other => other,
        };
        let is_dry_run = parts.uri.query().is_some_and(|query| query.contains("dryRun=All"));
        let scope = match verb {
            "LIST" | "WATCH" | "DELETECOLLECTION" if parts.uri.path().contains("/namespaces/") => "namespace",
            "LIST" | "WATCH" | "DELETECOLLECTION" => "cluster",
            _ => "resource",
        };
        let labels = Labels {
            code: code.as_u16(),
            component: "apiserver",
            dry_run: if is_dry_run { "All" } else { "" },
            group: info.group,
            resource: info.resource,
            scope,
            subresource: request.subresource,
            verb,
            version: info.version,
        };
        self.requests.get_or_create(&labels).inc();
        if verb != "WATCH" {
            let labels = DurationLabels {
                group: info.group,
                resource: info.resource,
                subresource: request.subresource,
                verb,
                version: info.version,
            };
            self.durations.get_or_create(&labels).observe(duration.as_secs_f64());
        }
    }

    /// Returns all series in Prometheus' text format. The gauges are read from the store during the call.
    pub(crate) fn render(&self, store: &Store) -> Result<String, fmt::Error> {
        let mut text = String::new();
        prometheus_client::encoding::prometheus_text::encode(&mut text, &self.registry)?;
        text.push_str(&crate::metrics::render(store)?);
        Ok(service_api::metrics_text::with_upstream_names(&text))
    }
}
