//! Decides requests in batches, so that concurrent requests share one write of the Lease and one read of each namespace.
//!
//! A *claim* lists the values that a replica has admitted for a request that is not stored yet. The replicas exchange their claims through
//! the Lease, so that they do not choose the same values.
//!
//! After an update, a batch also runs without a request. It publishes the update's conflict as soon as the cache shows it, so that the
//! knowledge of the leaked values survives a restart of all replicas.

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
use service_allocators::Random;
use service_allocators::pools::{Kind, required_pool};
use service_client::error::with_causes;
use service_client::objects::Stored;
use service_client::status::request_error_of;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::attempt::{API_WAIT, Attempt, Job, MIN_CALL_TIME, NamespaceState, attempt};
use super::claims::Claims;
use super::decide::Decision;
use super::metrics::WebhookMetrics;
use super::review::Change;
use crate::ledger::Ledger;

/// A batch takes at most this many new requests from the queue.
pub(super) const MAX_BATCH_SIZE: usize = 64;
/// How often a waiting request is decided again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before another attempt to publish a conflict, if the Lease could not be written.
const PUBLISH_BACKOFF: Duration = Duration::from_secs(5);
const MANAGER: &str = "service-webhook";
/// The start of the warning that a client gets if its values could not be claimed in the Lease. The `verify` command fails when it sees
/// this text, even from a webhook of another release, so the text must not change.
pub const CLAIM_NOT_WRITTEN: &str = "the webhook could not write its claim";
const CLAIMS_OMITTED: &str = "the claims of all requests in flight do not fit the webhook's Lease, so two replicas may choose the same value";

/// A job, and the channel for its decision. The channel gets `None` if another write to the Service may have made the request obsolete.
pub(super) type Queued = (Job, oneshot::Sender<Option<Decision>>);

/// Derives the deadline of a call to the API server from the deadline of the admission request.
pub(super) fn call_deadline(request: Instant) -> Instant {
    let now = Instant::now();
    request.clamp(now + MIN_CALL_TIME, now + API_WAIT)
}

pub(super) struct Batcher {
    pub(super) ledger: Ledger,
    /// When both locks are needed, lock the ledger first and the claims second.
    pub(super) claims: Arc<Mutex<Claims>>,
    pub(super) leases: Api<Stored<Lease>>,
    pub(super) lease: String,
    pub(super) namespaces: Api<Stored<Namespace>>,
    pub(super) metrics: WebhookMetrics,
    pub(super) random: Random,
    /// Whether the last write of the Lease failed, so that this replica cannot exchange claims with the others.
    pub(super) is_isolated: bool,
}

impl Batcher {
    /// Runs until all senders are dropped.
    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<Queued>) {
        let mut jobs = Vec::new();
        let mut longest_wait = None;
        loop {
            let receive = queue.recv_many(&mut jobs, MAX_BATCH_SIZE);
            let is_closed = match longest_wait {
                Some(wait) => timeout(wait, receive).await == Ok(0),
                None => receive.await == 0,
            };
            if is_closed {
                return;
            }
            jobs.retain(|(_, reply)| !reply.is_closed());
            (jobs, longest_wait) = self.decide_batch(jobs).await;
        }
    }

    /// How soon to look for conflicts even if no request arrives, or `None` if there is no need. The claims that an exchange has just read
    /// have not been checked yet.
    fn next_conflict_check(&self, has_exchanged: bool) -> Option<Duration> {
        let claims = self.claims.lock();
        if claims.must_publish {
            return Some(PUBLISH_BACKOFF);
        }
        let now = Timestamp::now().as_millisecond();
        (has_exchanged || claims.all().any(|claim| claim.may_yet_conflict(now))).then_some(RETRY_INTERVAL)
    }

    /// Decides one batch. Returns the jobs that have to be decided again, and how soon the next batch is due.
    async fn decide_batch(&mut self, queued: Vec<Queued>) -> (Vec<Queued>, Option<Duration>) {
        let jobs: Vec<&Job> = queued.iter().map(|(job, _)| job).collect();
        let earliest = jobs.iter().map(|job| job.deadline).min().unwrap_or_else(|| Instant::now() + API_WAIT);
        let deadline = call_deadline(earliest);
        let (attempts, needs_namespace_labels) = self.ledger.with(|cache| {
            let attempts = attempt(cache, &mut self.claims.lock(), jobs.iter().copied(), &mut self.random);
            (attempts, cache.pool_state().selects_namespaces())
        });
        // Any namespace may require a pool, even if there is none yet.
        let unread = jobs
            .iter()
            .filter(|job| (needs_namespace_labels || job.change.may_allocate) && job.namespace.is_none());
        let unread = unread.map(|job| job.change.key.namespace().to_owned()).collect();
        // While the Lease is failing, requests do not wait for the publication of a conflict.
        let must_publish = self.claims.lock().must_publish && (jobs.is_empty() || !self.is_isolated);
        let must_exchange = must_publish || attempts.iter().any(Attempt::needs_exchange);
        let (namespaces, was_isolated) = (self.namespaces.clone(), self.is_isolated);
        let (read, ()) = tokio::join!(read_namespaces(&namespaces, unread, deadline), async {
            if must_exchange {
                // Without the Lease, replicas choose the same values. So a write that may just be slow gets all the time that is left.
                self.exchange(if was_isolated { deadline } else { deadline.max(earliest) }).await;
            }
        });

        let mut to_retry = Vec::new();
        let mut pause = RETRY_INTERVAL;
        for ((mut job, reply), mut attempt) in queued.into_iter().zip(attempts) {
            let Change { key, withdrawn, .. } = &*job.change;
            let current = job
                .namespace
                .get_or_insert_with(|| read.get(key.namespace()).unwrap_or(&attempt.namespace).clone());
            let has_namespace_changed = *current != attempt.namespace;
            // If the write of the Lease has just begun to fail, the claim was not compared with the other replicas' claims and could
            // collide with them. So the request is retried if it has time.
            let is_unchecked =
                self.is_isolated && !was_isolated && attempt.claim.is_some() && Instant::now() < job.deadline;
            // The decision is checked against all claims but its own.
            if let Some(claim) = &attempt.claim {
                self.claims.lock().withdraw(claim);
            }
            let (may_be_superseded, is_contested) = self.ledger.with(|cache| {
                let now = Timestamp::now().as_millisecond();
                (
                    job.unchecked_version(cache).is_some(),
                    attempt.is_contested(&job, cache, &self.claims.lock(), now),
                )
            });
            // Sending a reply fails if the API server has stopped waiting for it, and that is harmless.
            if may_be_superseded {
                let _ = reply.send(None);
            } else if has_namespace_changed || is_contested || is_unchecked {
                pause = Duration::ZERO;
                to_retry.push((job, reply));
            } else if attempt.must_wait {
                to_retry.push((job, reply));
            } else {
                if self.is_isolated && attempt.claim.is_some() && !job.is_superseded {
                    let adds_address = attempt.decision.chosen.iter().any(|value| value.kind() != Kind::Port);
                    if adds_address && job.change.old.is_some() && !job.change.is_system {
                        // The update fails without its values. A claim would withhold them, and could later look like a leak.
                        attempt.decision.is_unclaimed = true;
                        attempt.claim = None;
                    }
                    attempt.decision.warnings.push(format!(
                        "{CLAIM_NOT_WRITTEN} to the Lease {}, so another replica may choose the same values; the webhook's log \
                         names the cause",
                        self.lease
                    ));
                }
                let kept = &attempt.decision.claim;
                let mut claims = self.claims.lock();
                claims.release(key, |value| withdrawn.values.contains(value) && !kept.contains(value));
                if let Some(claim) = attempt.claim {
                    claims.add(claim);
                    attempt
                        .decision
                        .warnings
                        .extend(claims.are_incomplete.then(|| CLAIMS_OMITTED.to_owned()));
                }
                let _ = reply.send(Some(attempt.decision));
            }
        }
        let next = if to_retry.is_empty() { self.next_conflict_check(must_exchange) } else { Some(pause) };
        (to_retry, next)
    }

    /// Publishes this replica's claims and reads the claims of the other replicas.
    async fn exchange(&mut self, deadline: Instant) {
        let (error, code) = match timeout_at(deadline, self.publish()).await {
            Ok(Ok(Stored(lease))) => {
                let mut claims = self.claims.lock();
                claims.decode(lease.annotations(), Timestamp::now().as_millisecond());
                claims.must_publish = false;
                if std::mem::take(&mut self.is_isolated) {
                    tracing::info!(lease = self.lease, "sharing claims with other replicas again");
                }
                return;
            }
            Ok(Err(error)) => (
                with_causes(&request_error_of(&error)),
                if let kube::Error::Api(status) = &error { Some(status.code) } else { None },
            ),
            Err(_) => ("timed out".to_owned(), None),
        };
        self.metrics.claim_failed();
        if !std::mem::replace(&mut self.is_isolated, true) {
            let advice = match code {
                Some(403) => "the webhook needs create and patch permissions on the Lease",
                Some(422) => {
                    "if the Lease is full, stop the clients that keep retrying denied updates of Services"
                }
                _ => "check that the API server is healthy and that the FlowSchema service-webhook exists",
            };
            tracing::warn!(
                lease = self.lease,
                error,
                "failed to write claims to the Lease, so replicas may choose the same value; {advice}"
            );
        }
    }

    /// Patches the Lease. If the patch is rejected, the Lease may be full of obsolete annotations. In that case, this reads the Lease to
    /// learn which annotations to remove, and patches it again.
    async fn publish(&self) -> kube::Result<Stored<Lease>> {
        match self.patch().await {
            Err(kube::Error::Api(status)) if status.code == 422 => {
                // An empty patch reads the Lease without needing the RBAC permission to get it.
                let (params, empty) = (PatchParams::apply(MANAGER), Patch::Merge(json!({})));
                let Stored(lease) = self.leases.patch(&self.lease, &params, &empty).await?;
                self.claims.lock().decode(lease.annotations(), Timestamp::now().as_millisecond());
                self.patch().await
            }
            result => result,
        }
    }

    async fn patch(&self) -> kube::Result<Stored<Lease>> {
        let now = Timestamp::now().as_millisecond();
        let annotations = self.ledger.with(|cache| self.claims.lock().encode(cache, now));
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let params = PatchParams::apply(MANAGER);
        match self.leases.patch(&self.lease, &params, &patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                // Unlike a POST, an apply can be authorized for one name, and succeeds if another replica created the Lease first.
                let empty = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": self.lease}});
                self.leases.patch(&self.lease, &params, &Patch::Apply(empty)).await?;
                self.leases.patch(&self.lease, &params, &patch).await
            }
            result => result,
        }
    }
}

/// Reads namespaces from the API server. The cache may lag, because a namespace is often created, labelled or annotated just before its
/// first Service. A namespace that cannot be read is left out, and the caller uses the cached one.
async fn read_namespaces(
    api: &Api<Stored<Namespace>>,
    names: BTreeSet<String>,
    deadline: Instant,
) -> BTreeMap<String, NamespaceState> {
    let reads = names.into_iter().map(|name| async move {
        let Stored(namespace) = timeout_at(deadline, api.get(&name)).await.ok()?.ok()?;
        let required_pool = required_pool(namespace.metadata.annotations.as_ref()).map(str::to_owned);
        Some((name, NamespaceState { labels: namespace.metadata.labels.unwrap_or_default(), required_pool }))
    });
    join_all(reads).await.into_iter().flatten().collect()
}
