//! Decides requests in batches, so that concurrent requests share one write of the Lease and one read of each namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use parking_lot::Mutex;
use serde_json::json;
use service_allocators::pools::{Hints, Seconds, Share, Value, values_of};
use service_client::error::with_causes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::claims::{Claim, Claims};
use super::decide::{Decision, Doubt, Input};
use super::metrics::WebhookMetrics;
use super::review::{Change, Stage};
use crate::client::request_error_of;
use crate::ledger::{Known, LONGEST_REQUEST, Ledger};
use crate::objects::Stored;

/// The most new requests in a batch.
pub(super) const BATCH: usize = 64;
/// How long watches get to deliver a change that has already happened.
pub(super) const WATCH_LAG: Duration = Duration::from_millis(250);
/// How often a waiting request is decided again.
pub(super) const RETRY: Duration = Duration::from_millis(50);
/// How long a request waits for the API server to respond, or for a leftover IPAddress to be deleted.
const API_WAIT: Duration = Duration::from_secs(3);
/// The time that the API server gets even when a request has reached its deadline.
const LAST_CALL: Duration = Duration::from_millis(500);
const MANAGER: &str = "service-webhook";

type Labels = BTreeMap<String, String>;

/// A request that awaits its decision.
#[derive(Debug, Clone)]
pub(super) struct Job {
    stage: Stage,
    change: Arc<Change>,
    pub(super) arrived: Instant,
    deadline: Instant,
    /// The labels of the namespace, once they have been read from the API server.
    namespace: Option<Labels>,
    /// Whether a pool that is full in the cache counts as full. Otherwise such a decision is provisional and claims nothing.
    pub(super) confirmed: bool,
    /// Whether it creates a Service that exists.
    pub(super) duplicate: bool,
}

/// A job and where its decision goes.
pub(super) type Queued = (Job, oneshot::Sender<Decision>);

impl Job {
    pub(super) fn new(stage: Stage, change: Arc<Change>, deadline: Instant) -> Self {
        let arrived = Instant::now();
        Self { stage, change, arrived, deadline, namespace: None, confirmed: false, duplicate: false }
    }

    fn waits_for(&self, doubt: Doubt) -> bool {
        let until = match doubt {
            Doubt::Cache => self.arrived + WATCH_LAG,
            Doubt::Leftover => self.arrived + API_WAIT,
            Doubt::Claims => self.deadline,
        };
        Instant::now() < until.min(self.deadline)
    }
}

/// The deadline for a call to the API server on behalf of a request with this deadline.
pub(super) fn call_deadline(request: Instant) -> Instant {
    let now = Instant::now();
    request.clamp(now + LAST_CALL, now + API_WAIT)
}

/// A decision that holds if the labels were current and no other replica was first.
pub(super) struct Attempt {
    namespace: Labels,
    pub(super) decision: Decision,
    claim: Option<Claim>,
    /// The overdue values that were known at the time.
    overdue: Vec<Value>,
    waits: bool,
}

/// Decides jobs from the cache and claims their values in memory. Values in `share` are preferred.
pub(super) fn attempt<'a>(
    known: &mut Known,
    claims: &mut Claims,
    share: Share,
    jobs: impl IntoIterator<Item = &'a Job>,
) -> Vec<Attempt> {
    let time = Timestamp::now();
    let now = time.as_second();
    let at = time.as_millisecond();
    known.live.pools.advance(now, &known.live.ledger);
    known.releases.mark_used(claims.values());
    claims.expire(&known.releases, at, |value| known.allocations().contains(*value));
    known.live.pools.set_pending(claims.pending(&known.releases, at), &known.live.ledger);
    let mut hints = Hints::default();
    hints.avoided = claims.overdue(&known.releases, at);
    let unconfirmed = known.unbound_addresses().filter(|(_, since)| since.elapsed() < LONGEST_REQUEST);
    hints.unconfirmed = unconfirmed.map(|(address, _)| Value::Address(address)).collect();

    let attempt = |job: &Job| {
        let change = &*job.change;
        hints.preferred.clone_from(&change.withdrawn.values);
        hints.disposable = job.duplicate;
        let namespace =
            job.namespace.as_ref().unwrap_or_else(|| known.labels(change.key.namespace())).clone();
        let input = Input { known, change, namespace: &namespace, hints: &hints, now };
        let mut decision = input.decide(job.stage, share, &mut rand::rng());
        // Two creates of one Service are entitled to the same reserved or previous values. The second waits for the first.
        let is_claimed = |value| claims.count(value, &change.key, &known.releases, at) > 0;
        if change.old.is_none() && newly_chosen(change, &decision.claim).any(is_claimed) {
            decision.doubt = Some(Doubt::Claims);
        }
        let waits = decision.doubt.is_some_and(|doubt| job.waits_for(doubt));
        let is_final = !waits && (job.confirmed || decision.exhausted.is_empty());
        let claim = (is_final && !decision.claim.is_empty()).then(|| Claim {
            at,
            cursor: known.releases.cursor,
            service: change.key.clone(),
            values: decision.claim.clone(),
        });
        if let Some(claim) = &claim {
            for value in &claim.values {
                known.live.pools.hold(*value, Seconds::MAX);
            }
            claims.add(claim.clone());
        }
        Attempt { namespace, decision, claim, overdue: hints.avoided.clone(), waits }
    };
    jobs.into_iter().map(attempt).collect()
}

/// The values that neither the user nor an earlier invocation chose.
fn newly_chosen(change: &Change, values: &[Value]) -> impl Iterator<Item = Value> {
    let requested = values_of(&change.new);
    values
        .iter()
        .copied()
        .filter(move |value| !requested.contains(value) && !change.withdrawn.values.contains(value))
}

pub(super) struct Batcher {
    pub(super) ledger: Ledger,
    /// Locked after the ledger.
    pub(super) claims: Arc<Mutex<Claims>>,
    pub(super) leases: Api<Stored<Lease>>,
    pub(super) lease: String,
    pub(super) namespaces: Api<Stored<Namespace>>,
    pub(super) metrics: WebhookMetrics,
    /// Preferred while the Lease cannot be written.
    pub(super) share: Share,
    pub(super) isolated: bool,
}

impl Batcher {
    /// Runs until all senders are dropped.
    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<Queued>) {
        let mut jobs = Vec::new();
        let mut pause = RETRY;
        loop {
            if jobs.is_empty() {
                if queue.recv_many(&mut jobs, BATCH).await == 0 {
                    return;
                }
            } else if timeout(pause, queue.recv_many(&mut jobs, BATCH)).await == Ok(0) {
                return;
            }
            jobs.retain(|(_, reply)| !reply.is_closed());
            (jobs, pause) = self.round(jobs).await;
        }
    }

    /// Returns the jobs that have to be decided again, and how soon.
    async fn round(&mut self, queued: Vec<Queued>) -> (Vec<Queued>, Duration) {
        let jobs: Vec<&Job> = queued.iter().map(|(job, _)| job).collect();
        let deadline = call_deadline(jobs.iter().map(|job| job.deadline).min().unwrap_or_else(Instant::now));
        let share = if self.isolated { self.share } else { Share::WHOLE };
        let (attempts, by_namespace) = self.ledger.with(|known| {
            let attempts = attempt(known, &mut self.claims.lock(), share, jobs.iter().copied());
            (attempts, known.pool_state().selects_namespaces())
        });
        let unread = jobs.iter().filter(|job| by_namespace && job.namespace.is_none());
        let unread = unread.map(|job| job.change.key.namespace().to_owned()).collect();
        let exchanges = attempts
            .iter()
            .any(|attempt| attempt.claim.is_some() || attempt.decision.doubt == Some(Doubt::Claims));
        let namespaces = self.namespaces.clone();
        let (labels, ()) = tokio::join!(read_labels(&namespaces, unread, deadline), async {
            if exchanges {
                self.exchange(deadline).await;
            }
        });

        let mut again = Vec::new();
        let mut pause = RETRY;
        for ((mut job, reply), attempt) in queued.into_iter().zip(attempts) {
            let Change { key, withdrawn, .. } = &*job.change;
            let current = job
                .namespace
                .get_or_insert_with(|| labels.get(key.namespace()).unwrap_or(&attempt.namespace).clone());
            if *current != attempt.namespace || self.is_contested(&job, &attempt) {
                if let Some(claim) = &attempt.claim {
                    self.claims.lock().withdraw(claim);
                }
                pause = Duration::ZERO;
                again.push((job, reply));
            } else if attempt.waits {
                again.push((job, reply));
            } else {
                let kept = &attempt.decision.claim;
                self.claims
                    .lock()
                    .release(key, |value| withdrawn.values.contains(value) && !kept.contains(value));
                // The API server may have given up.
                let _ = reply.send(attempt.decision);
            }
        }
        (again, pause)
    }

    /// Whether another replica was first to claim a value for which there may be an alternative.
    fn is_contested(&self, job: &Job, attempt: &Attempt) -> bool {
        let Some(claim) = &attempt.claim else { return false };
        let change = &*job.change;
        let key = &change.key;
        self.ledger.with(|known| {
            let claims = self.claims.lock();
            let pools = known.pool_state();
            // With an earlier time, this could find an overdue value that the next attempt does not avoid, and so never end.
            let overdue = claims.overdue(&known.releases, Timestamp::now().as_millisecond());
            newly_chosen(change, &claim.values).any(|value| {
                if pools.reserved_for(value) == Some(key) || pools.last_owner(value) == Some(key) {
                    let is_second = claims.count(value, key, &known.releases, claim.at) > 1;
                    return is_second && change.old.is_none() && job.waits_for(Doubt::Claims);
                }
                claims.is_contested(value, key, &known.releases, claim.at)
                    || (overdue.contains(&value) && !attempt.overdue.contains(&value))
            })
        })
    }

    /// Publishes this replica's claims and reads the others'.
    async fn exchange(&mut self, deadline: Instant) {
        let (error, forbidden) = match timeout_at(deadline, self.patch()).await {
            Ok(Ok(Stored(lease))) => {
                self.claims.lock().decode(lease.annotations(), Timestamp::now().as_millisecond());
                if std::mem::take(&mut self.isolated) {
                    tracing::info!(lease = self.lease, "sharing claims with other replicas again");
                }
                return;
            }
            Ok(Err(error)) => (
                with_causes(&request_error_of(&error)),
                matches!(error, kube::Error::Api(status) if status.code == 403),
            ),
            Err(_) => ("timed out".to_owned(), false),
        };
        self.metrics.claim_failed();
        if !std::mem::replace(&mut self.isolated, true) {
            let advice = if forbidden {
                "the webhook needs create and patch on it"
            } else {
                "check that the API server is healthy and that the FlowSchema service-webhook exists"
            };
            tracing::warn!(
                lease = self.lease,
                error,
                "failed to write claims to the Lease, so replicas may choose the same value; {advice}"
            );
        }
    }

    async fn patch(&self) -> kube::Result<Stored<Lease>> {
        let annotations = self.claims.lock().encode(Timestamp::now().as_millisecond());
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let params = PatchParams::apply(MANAGER);
        match self.leases.patch(&self.lease, &params, &patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                // Unlike a POST, an apply can be authorized for one name, and succeeds if another replica was first.
                let empty = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": self.lease}});
                self.leases.patch(&self.lease, &params, &Patch::Apply(empty)).await?;
                self.leases.patch(&self.lease, &params, &patch).await
            }
            result => result,
        }
    }
}

/// Reads labels from the API server: a namespace is often created or labelled just before its first Service. For a namespace
/// that cannot be read, the cache has to do.
async fn read_labels(
    api: &Api<Stored<Namespace>>,
    names: BTreeSet<String>,
    deadline: Instant,
) -> BTreeMap<String, Labels> {
    let reads = names.into_iter().map(|name| async move {
        let Stored(namespace) = timeout_at(deadline, api.get(&name)).await.ok()?.ok()?;
        Some((name, namespace.metadata.labels.unwrap_or_default()))
    });
    join_all(reads).await.into_iter().flatten().collect()
}
