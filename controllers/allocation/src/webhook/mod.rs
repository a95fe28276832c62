//! The admission webhook, which applies ServicePools and NodePortRanges to kube-apiserver.
//!
//! ```text
//!   watches --> ledger --+
//!                        v
//!   review --> batch --> decide (pure) --> claim in the Lease --> response
//!                  ^      |
//!                  +- confirm that a pool is full, before rejecting
//! ```
//!
//! The webhook fills in values before the API server would choose them, and rejects values that a rule forbids. The API server still makes
//! every allocation. Until the Service is stored, a *claim* sets its values aside. The replicas share their claims through a Lease. The
//! module `claim` describes when the API server's IPAddresses cannot be relied on.

mod annotation;
mod attempt;
mod batch;
mod claim;
mod claims;
mod confirm;
mod decide;
mod duplicate;
mod holders;
mod log;
mod metrics;
mod patch;
pub mod readiness;
mod replica;
mod responses;
mod review;
pub mod rotation;
pub mod server;
pub mod tls;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use service_allocators::pools::{Hints, Seconds};
use service_allocators::{NodePortRange, PortSharing, Random, ServiceKey};
use service_api::names::dns_label;
use tokio::time::Instant;

use claims::Claims;
use decide::{Decision, Input};
use responses::RecentResponses;
use review::{Change, Subject, Verdict};

use crate::ledger::{Changes, Ledger, Mode};

pub use batch::CLAIM_NOT_WRITTEN;
pub use metrics::WebhookMetrics;
pub use replica::{Replica, ReviewError};
pub use review::{Malformed, Stage};

/// How long a response is remembered.
const RESPONSE_LIFETIME: Seconds = 5;

/// The settings of a webhook.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The node port range, unless the API server's answer or a NodePortRange named `kubernetes` replaces it.
    pub node_ports: NodePortRange,
    /// The generator with which free addresses and ports are chosen.
    pub random: Random,
}

impl Default for Settings {
    fn default() -> Self {
        Self { node_ports: NodePortRange::default(), random: Random::new(rand::random) }
    }
}

/// The webhook's state: its cache, its claims and its recent responses. Clones share it, and a [`Replica`] serves it.
#[derive(Clone)]
pub struct Webhook {
    ledger: Ledger,
    /// When both locks are needed, lock the ledger first and the claims second.
    claims: Arc<Mutex<Claims>>,
    responses: Arc<Mutex<RecentResponses>>,
    random: Random,
    metrics: WebhookMetrics,
}

impl Webhook {
    /// A webhook with an empty cache, which [`crate::ledger::watch_cluster`] fills.
    pub fn new(settings: &Settings, metrics: WebhookMetrics) -> Self {
        let ledger = Ledger::new(settings.node_ports, PortSharing::WithinService, |_: Changes| {}).muted();
        ledger.with(|cache| cache.set_mode(Mode::Admit));
        let claims = Arc::new(Mutex::new(Claims::new(rand::random())));
        Self { ledger, claims, responses: Arc::default(), random: settings.random.clone(), metrics }
    }

    /// Its cache.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Rejects a Service that cannot be decoded. It is admitted only if it is a system Service or the cluster has no rules.
    fn decide_undecodable(&self, key: &ServiceKey, is_system: bool, error: &str) -> Decision {
        if is_system || !self.ledger.with(|cache| cache.tracker.has_rules()) {
            return Decision::default();
        }
        let message = format!(
            "the Service cannot be checked against ServicePools and NodePortRanges, because it cannot be decoded: {error}"
        );
        tracing::warn!(
            namespace = key.namespace(),
            service = key.name(),
            decision = message,
            "{}",
            service_api::log_messages::SERVICE_REJECTED
        );
        Decision { verdict: Verdict::Reject(message), ..Decision::default() }
    }

    /// Whether the request can be admitted without a decision. The API server rejects an invalid namespace itself.
    fn is_trivial(&self, stage: Stage, change: &Change) -> bool {
        let namespace = change.key.namespace();
        let now = Timestamp::now().as_second();
        let is_namespace_invalid = !dns_label(namespace).is_empty();
        is_namespace_invalid
            || self.ledger.with(|cache| {
                let (namespace, required_pool) =
                    (cache.namespaces.labels(namespace), cache.namespaces.required_pool(namespace));
                Input { cache, change, namespace, required_pool, hints: &Hints::default(), now }
                    .is_trivial(stage, &mut self.random.clone())
            })
    }

    /// The earlier decision, if the API server has repeated this request. A repeated request must not claim more values.
    fn cached_decision(&self, request: &Request) -> Option<Decision> {
        let mut responses = self.responses.lock();
        responses.drop_expired(Timestamp::now().as_second());
        responses
            .find(&request.uid, request.fingerprint)
            .map(|verdict| Decision { verdict, ..Decision::default() })
    }

    /// Records a decision and encodes its response.
    fn respond(&self, request: &Request, mut decision: Decision) -> Vec<u8> {
        let Request { stage, uid, fingerprint, subject, arrived } = request;
        if !decision.claim.is_empty() {
            let until = Timestamp::now().as_second() + RESPONSE_LIFETIME;
            self.responses.lock().remember(uid.clone(), *fingerprint, decision.verdict.clone(), until);
        }
        self.metrics.count(*stage, &decision.verdict, arrived.elapsed());
        if let Subject::Change(change) = subject {
            log::decision(*stage, change, &decision);
            let withdrawal = &change.withdrawn.patch;
            decision.verdict = match decision.verdict {
                Verdict::Admit if !withdrawal.is_empty() => Verdict::Patch(withdrawal.clone()),
                Verdict::Patch(patch) => Verdict::Patch([withdrawal.clone(), patch].concat()),
                verdict => verdict,
            };
        }
        review::respond(uid, &decision.verdict, &decision.warnings)
    }
}

/// A decoded AdmissionReview.
struct Request {
    stage: Stage,
    uid: String,
    fingerprint: u64,
    subject: Subject,
    arrived: Instant,
}

impl Request {
    fn read(stage: Stage, body: &[u8], own_namespace: &str) -> Result<Self, Malformed> {
        let arrived = Instant::now();
        let mut hasher = DefaultHasher::new();
        (stage, body).hash(&mut hasher);
        let (uid, subject) = review::read(stage, body, own_namespace)?;
        Ok(Self { stage, uid, fingerprint: hasher.finish(), subject, arrived })
    }
}

#[cfg(test)]
mod tests;
