//! A webhook that cooperates with other replicas, and checks its cache against the API server where that matters.
//!
//! A *claim* sets the values of a request aside until the Service is stored. A request is *superseded* if another write changes the Service
//! first. The API server may then *leak* its values: they stay allocated although no Service has them.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use kube::{Api, Client};
use service_allocators::ServiceKey;
use service_api::names::dns_label;
use service_client::objects::Stored;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::attempt::Job;
use super::batch::{Batcher, MAX_BATCH_SIZE, Queued, RETRY_INTERVAL, call_deadline};
use super::confirm::Confirmer;
use super::decide::Decision;
use super::review::{Change, Malformed, Subject};
use super::{Request, Stage, Webhook, duplicate, holders};
use crate::ledger::version_of;

/// The kinds of object that define which values a Service may not use. kube-apiserver does not know the NodePorts that users create.
pub(super) const KINDS_WITH_RULES: [&str; 3] = ["nodeportranges", "nodeports", "servicepools"];

/// Why a review gets no response. The API server then applies the `failurePolicy`.
#[derive(Debug, thiserror::Error)]
pub enum ReviewError {
    /// The request is not a valid AdmissionReview.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The caches are not synced, or the replica is shutting down.
    #[error("the webhook is not ready")]
    NotReady,
    /// The decision would rest on a cache whose watch is failing.
    #[error(
        "the webhook cannot check the Service, because its cache of {0} is stale; the webhook's log names the cause"
    )]
    Stale(&'static str),
    /// Only a claim keeps other Services from the address that an update adds, and the Lease could not be written.
    #[error("the webhook cannot add an address to the Service, because it cannot write its Lease")]
    Unclaimed,
}

/// One of any number of replicas of the webhook.
#[derive(Clone)]
pub struct Replica {
    webhook: Webhook,
    client: Client,
    /// The namespace of the webhook itself.
    namespace: Arc<str>,
    confirmer: Arc<Confirmer>,
    queue: mpsc::Sender<Queued>,
}

impl Replica {
    /// A replica that shares its claims in the Lease `namespace/lease`. No rule rejects the Services of that namespace. The future makes the
    /// decisions; it has to be polled, and ends when the last clone of the replica is dropped.
    pub fn new(
        webhook: Webhook,
        client: Client,
        namespace: &str,
        lease: &str,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (queue, jobs) = mpsc::channel(MAX_BATCH_SIZE);
        let confirmer = Arc::new(Confirmer::new(client.clone(), webhook.ledger.clone()));
        let batcher = Batcher {
            ledger: webhook.ledger.clone(),
            claims: Arc::clone(&webhook.claims),
            leases: Api::namespaced(client.clone(), namespace),
            lease: lease.to_owned(),
            namespaces: Api::all(client.clone()),
            metrics: webhook.metrics.clone(),
            random: webhook.random.clone(),
            is_isolated: false,
        };
        (Self { webhook, client, namespace: namespace.into(), confirmer, queue }, batcher.run(jobs))
    }

    /// Responds to an AdmissionReview. `timeout` is how long the API server waits for the response.
    pub async fn review(&self, stage: Stage, body: &[u8], timeout: Duration) -> Result<Vec<u8>, ReviewError> {
        let request = Request::read(stage, body, &self.namespace)?;
        let deadline = request.arrived + timeout * 7 / 10;
        let decision = match (self.webhook.cached_decision(&request), &request.subject) {
            (Some(decision), _) => decision,
            (None, Subject::Change(change)) => {
                let mut decision = self.decide_unless_stale(stage, change, deadline).await?;
                if decision.is_unclaimed {
                    return Err(ReviewError::Unclaimed);
                }
                if stage == Stage::Mutate {
                    holders::warn(&mut decision, change, &self.webhook.ledger, &self.client, deadline).await;
                }
                decision
            }
            (None, Subject::Undecodable { key, is_system, error }) => {
                self.wait_for_caches(deadline).await?;
                self.webhook.decide_undecodable(key, *is_system, error)
            }
            (None, Subject::Other) => Decision::default(),
        };
        Ok(self.webhook.respond(&request, decision))
    }

    async fn wait_for_caches(&self, deadline: Instant) -> Result<(), ReviewError> {
        while !self.webhook.ledger.with(|cache| cache.kinds.is_complete()) {
            timeout_at(deadline, sleep(RETRY_INTERVAL)).await.map_err(|_| ReviewError::NotReady)?;
        }
        Ok(())
    }

    /// A kind of object whose cache is stale. The kinds that define rules always count, and the others only with `any_kind`.
    fn stale_kind(&self, any_kind: bool) -> Option<&'static str> {
        let counts = |kind: &&str| any_kind || KINDS_WITH_RULES.contains(kind);
        self.webhook.ledger.with(|cache| cache.kinds.stale().find(counts))
    }

    /// Waits for failing watches, which resume within seconds after a restart of the API server.
    async fn wait_while_stale(
        &self,
        key: &ServiceKey,
        any_kind: bool,
        until: Instant,
    ) -> Result<(), ReviewError> {
        while let Some(kind) = self.stale_kind(any_kind) {
            if timeout_at(until, sleep(RETRY_INTERVAL)).await.is_err() {
                let error = ReviewError::Stale(kind);
                tracing::warn!(namespace = key.namespace(), service = key.name(), "{error}");
                return Err(error);
            }
        }
        Ok(())
    }

    /// Decides a request, but not by stale rules, unless it is for a system Service. Nor does it reject a request on the evidence of a stale
    /// cache: the pool may be gone, or have free values again. A stale cache of allocations is otherwise safe, because the API server
    /// rejects a value that is in use.
    async fn decide_unless_stale(
        &self,
        stage: Stage,
        change: &Arc<Change>,
        deadline: Instant,
    ) -> Result<Decision, ReviewError> {
        if stage == Stage::Mutate && !change.is_system {
            self.wait_while_stale(&change.logged_key(), false, deadline).await?;
        }
        let mut decision = self.decide(stage, change, deadline).await?;
        if !decision.rejects() {
            if let Some(kind) = self.stale_kind(true).filter(|_| !decision.claim.is_empty()) {
                decision.warnings.push(format!(
                    "the webhook's cache of {kind} is stale, so it may have chosen a value that is in use; the webhook's log names \
                     the cause"
                ));
            }
            return Ok(decision);
        }
        if self.stale_kind(decision.is_unconfirmed).is_none() {
            return Ok(decision);
        }
        self.wait_while_stale(&change.logged_key(), decision.is_unconfirmed, call_deadline(deadline)).await?;
        self.decide(stage, change, deadline).await
    }

    async fn decide(
        &self,
        stage: Stage,
        change: &Arc<Change>,
        deadline: Instant,
    ) -> Result<Decision, ReviewError> {
        self.wait_for_caches(deadline).await?;
        let mut job = Job::new(stage, Arc::clone(change), deadline);
        if stage == Stage::Validate
            && self.could_leak_from_a_pool(change)
            && let Some(superseded) = self.decide_if_superseded(&job).await?
        {
            return Ok(superseded);
        }
        if self.webhook.is_trivial(stage, change) {
            return Ok(Decision::default());
        }
        let mut decision = self.decide_job(&mut job).await?;
        if decision.rejects() && !decision.exhausted.is_empty() {
            let confirmation = self.confirmer.confirm(&decision.exhausted, job.arrived);
            let is_confirmed = timeout_at(call_deadline(deadline), confirmation).await == Ok(true);
            // Without a confirmation, the decision relies on the cache.
            decision = self.decide_job(&mut job).await?;
            decision.is_unconfirmed = !is_confirmed;
        }
        // The values may be unavailable only because a competing write of this same Service took them.
        if decision.rejects()
            && (change.old.is_none() || decision.names_a_pool())
            && let Some(superseded) = self.decide_if_superseded(&job).await?
        {
            return Ok(superseded);
        }
        Ok(decision)
    }

    /// Whether the request is an update that adds a pool's value. Leaks of values outside the pools are tolerated, because they also happen
    /// without the webhook.
    fn could_leak_from_a_pool(&self, change: &Change) -> bool {
        let added = change.requested();
        change.old.is_some()
            && !change.dry_run
            && !change.is_system
            && self.webhook.ledger.with(|cache| added.iter().any(|value| cache.is_in_a_pool(*value)))
    }

    /// Decides from the cache, but first reads the Service from the API server if the request would create a Service that is already
    /// cached.
    async fn decide_job(&self, job: &mut Job) -> Result<Decision, ReviewError> {
        loop {
            if let Some(version) = self.webhook.ledger.with(|cache| job.unchecked_version(cache)) {
                if let Some(decision) = self.decide_if_superseded(job).await? {
                    return Ok(decision);
                }
                job.checked_version = version;
            }
            if let Some(decision) = self.submit(job.clone()).await? {
                return Ok(decision);
            }
        }
    }

    async fn submit(&self, job: Job) -> Result<Option<Decision>, ReviewError> {
        let (reply, decided) = oneshot::channel();
        self.queue.send((job, reply)).await.map_err(|_| ReviewError::NotReady)?;
        decided.await.map_err(|_| ReviewError::NotReady)
    }

    /// Reads the Service, and decides the request if another write has superseded it.
    ///
    /// The API server would allocate values for such an update, fail to store the update, and leak the values. It frees the values if the
    /// update is rejected instead.
    async fn decide_if_superseded(&self, job: &Job) -> Result<Option<Decision>, ReviewError> {
        let (key, ledger) = (&job.change.key, &self.webhook.ledger);
        let is_name_invalid = !dns_label(key.name()).is_empty();
        if is_name_invalid {
            return Ok(None);
        }
        let version_before = ledger.with(|cache| cache.service_version(key));
        let Some(stored) = self.read(key, job.deadline).await else { return Ok(None) };
        match (job.change.base(), stored) {
            (None, None) => {
                // If a deleted Service of this name is still cached, remove it, so that the new Service can get its values.
                ledger.with(|cache| {
                    cache.service_not_found(key, &version_before, Timestamp::now().as_second())
                });
                Ok(None)
            }
            (None, Some(existing)) => self.decide_duplicate(job, &existing).await.map(Some),
            (Some(base), Some(stored)) if version_of(&stored.metadata) <= base => Ok(None),
            (Some(_), _) => self.decide_superseded(job).await.map(Some),
        }
    }

    async fn decide_superseded(&self, job: &Job) -> Result<Decision, ReviewError> {
        Ok(self.submit(Job { is_superseded: true, ..job.clone() }).await?.unwrap_or_default())
    }

    /// Decides a request to create a Service that already exists.
    ///
    /// The webhook never leaves the request unchanged for the API server to reject, because the server would first choose values without
    /// regard to the rules. At the validating stage, the request has already broken a rule.
    async fn decide_duplicate(&self, job: &Job, existing: &Service) -> Result<Decision, ReviewError> {
        let (change, ledger) = (&job.change, &self.webhook.ledger);
        if job.stage == Stage::Mutate
            && ledger.with(|cache| duplicate::may_be_decided(change, existing, cache, Timestamp::now()))
        {
            return self.decide_superseded(job).await;
        }
        Ok(duplicate::rejection(change))
    }

    /// Reads a Service. Returns `None` if the read fails or times out, and `Some(None)` if the Service does not exist.
    async fn read(&self, key: &ServiceKey, deadline: Instant) -> Option<Option<Service>> {
        let services = Api::<Stored<Service>>::namespaced(self.client.clone(), key.namespace());
        let found = timeout_at(call_deadline(deadline), services.get_opt(key.name())).await.ok()?.ok()?;
        Some(found.map(|Stored(service)| service))
    }
}
