//! The metrics of the webhook.

use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::review::{Stage, Verdict};

/// The outcome of a request. The names of the variants are the values of the label `outcome`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum ResponseKind {
    /// The webhook chose nothing, and the request broke no rule.
    LeftAlone,
    /// The webhook set cluster IPs or node ports.
    Steered,
    /// The webhook rejected the request.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    webhook: Stage,
    outcome: ResponseKind,
}

/// The webhook's metrics. Clones share the same series.
#[derive(Debug, Clone)]
pub struct WebhookMetrics {
    requests: Family<Labels, Counter>,
    seconds: Histogram,
    claim_failures: Counter,
}

impl WebhookMetrics {
    /// Adds the series to a registry.
    pub fn register(registry: &mut Registry) -> Self {
        let buckets = [0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.05, 0.1, 0.5, 2.0];
        let metrics = Self {
            requests: Family::default(),
            seconds: Histogram::new(buckets),
            claim_failures: Counter::default(),
        };
        registry.register(
            "service_webhook_claim_failures",
            "Failed writes of the Lease in which replicas claim values",
            metrics.claim_failures.clone(),
        );
        registry.register(
            "service_webhook_requests",
            "Admission requests, by outcome",
            metrics.requests.clone(),
        );
        registry.register(
            "service_webhook_decision_duration_seconds",
            "Time taken to decide an admission request",
            metrics.seconds.clone(),
        );
        metrics
    }

    pub(super) fn claim_failed(&self) {
        self.claim_failures.inc();
    }

    pub(super) fn count(&self, webhook: Stage, verdict: &Verdict, took: Duration) {
        let outcome = match verdict {
            Verdict::Admit | Verdict::AlreadyExists(_) | Verdict::Superseded => ResponseKind::LeftAlone,
            Verdict::Patch(_) => ResponseKind::Steered,
            Verdict::Reject(_) => ResponseKind::Refused,
        };
        self.requests.get_or_create(&Labels { webhook, outcome }).inc();
        self.seconds.observe(took.as_secs_f64());
    }
}
