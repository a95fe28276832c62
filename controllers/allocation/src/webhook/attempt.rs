//! One attempt to decide a request from the cache and the known claims, and the check that the decision is still valid after the
//! replicas have exchanged their claims.
//!
//! * A *claim* lists the values that a replica has admitted for a request. While the claim *holds* them, no other request gets them.
//! * A request is *superseded* if another write changes the Service before the webhook decides the request. The webhook rejects a
//!   superseded update, so the API server frees its values. Those values are *rolled back*.
//! * An update is *overtaken* if the other write comes after the webhook has admitted the update. The API server may then *leak* the
//!   update's values: they stay allocated although no Service has them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use rand::Rng;
use service_allocators::ServiceKey;
use service_allocators::pools::{Hints, Kind, Seconds, Value, values_of};
use tokio::time::Instant;

use super::claim::{Claim, LONGEST_WRITE, Millis, Outcome};
use super::claims::{Claims, MAX_OVERTAKEN};
use super::decide::{Decision, Input, WaitReason};
use super::duplicate;
use super::review::{Change, Stage};
use crate::ledger::{LONGEST_REQUEST, LedgerCache, SLOW_RELEASE};

/// A request waits at most this long for the watches to deliver a change that has already happened.
const WATCH_LAG: Duration = Duration::from_millis(250);
/// A request for the last values of a pool waits this long, so that the claim of a failed request can expire.
const CLAIM_WAIT: Duration = Duration::from_millis(5600);
/// How long a request waits for the API server to respond, or for a leftover IPAddress to be deleted.
pub(super) const API_WAIT: Duration = Duration::from_secs(3);
/// The shortest timeout of a call to the API server. It applies even if the admission request has reached its deadline.
pub(super) const MIN_CALL_TIME: Duration = Duration::from_millis(500);
/// Requests for one Service are admitted one at a time: each has a *turn*, during which the next request waits (see `Claim::turn`). If a
/// claim expires at the end of its turn, other Services get this long to take its values before a retry claims them again.
const HEAD_START: Duration = Duration::from_millis(200);

/// The parts of a namespace that a decision depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NamespaceState {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) required_pool: Option<String>,
}

impl NamespaceState {
    fn cached(cache: &LedgerCache, name: &str) -> Self {
        Self {
            labels: cache.namespaces.labels(name).clone(),
            required_pool: cache.namespaces.required_pool(name).map(str::to_owned),
        }
    }
}

/// A request that awaits its decision.
#[derive(Debug, Clone)]
pub(super) struct Job {
    pub(super) stage: Stage,
    pub(super) change: Arc<Change>,
    pub(super) arrived: Instant,
    pub(super) deadline: Instant,
    /// The namespace, once it has been read from the API server.
    pub(super) namespace: Option<NamespaceState>,
    /// The version of the Service that was cached when a read from the API server last showed the request to be still valid.
    pub(super) checked_version: u64,
    /// Whether the Service was written after the request read it. The API server cannot store such an update. Such a create is a
    /// duplicate, which the module `duplicate` describes.
    pub(super) is_superseded: bool,
}

impl Job {
    pub(super) fn new(stage: Stage, change: Arc<Change>, deadline: Instant) -> Self {
        let arrived = Instant::now();
        Self { stage, change, arrived, deadline, namespace: None, checked_version: 0, is_superseded: false }
    }

    /// If the request creates a Service that is already cached, the create may be a duplicate. Returns the cached version in that case,
    /// unless that version has already been checked.
    pub(super) fn unchecked_version(&self, cache: &LedgerCache) -> Option<u64> {
        let version = cache.service(&self.change.key)?.version;
        (self.stage == Stage::Mutate
            && self.change.old.is_none()
            && !self.is_superseded
            && cache.tracker.has_rules()
            && version > self.checked_version)
            .then_some(version)
    }

    /// Whether the request can still wait for this reason before it is decided again. Each reason has its own time limit.
    fn can_wait_for(&self, wait_reason: WaitReason) -> bool {
        let until = match wait_reason {
            WaitReason::CacheMayLag => self.arrived + WATCH_LAG,
            WaitReason::LeftoverIpAddress => self.arrived + API_WAIT,
            WaitReason::PendingClaims => self.arrived + CLAIM_WAIT,
        };
        Instant::now() < until.min(self.deadline)
    }

    /// The claims of other requests for the same Service, if those requests may still be stored.
    fn earlier_claims(&self, claims: &Claims, cache: &LedgerCache, now: Millis) -> Vec<Claim> {
        let Change { key, new, withdrawn, .. } = &*self.change;
        if self.is_superseded || !withdrawn.values.is_empty() {
            return Vec::new();
        }
        // Skip a claim if this request specifies all of its values. It may be the request's own claim, from an earlier invocation.
        let requested = values_of(new);
        let mut earlier = claims.in_flight(key, cache, now);
        earlier.retain(|claim| !claim.values.iter().all(|value| requested.contains(value)));
        earlier
    }

    /// The values that the request may take over from earlier claims, even though those claims still hold them.
    fn inherited(&self, earlier: &[Claim], cache: &LedgerCache, now: Millis) -> Vec<Value> {
        let mut inherited = Vec::new();
        // A Service with two current claims reuses the newer claim's values, so that its retries cannot fill a pool.
        let current = earlier.iter().filter(|claim| claim.is_current(now));
        if current.clone().count() > 1
            && self.deadline > self.arrived
            && let Some(newest) = current.max_by_key(|claim| claim.at)
        {
            inherited.extend(newest.values.iter().copied().filter(|value| cache.is_in_a_pool(*value)));
        }
        // Apart from that case, only addresses are reused. New ports are chosen, because the API server may have rejected the earlier
        // ports for a reason that no watch shows.
        for claim in earlier.iter().filter(|claim| claim.is_valid_update() && claim.age(now) < LONGEST_WRITE)
        {
            let is_reusable = |address: &Value| {
                !claim.is_current(now) || (claim.is_turn_over(now) && cache.is_in_a_pool(*address))
            };
            let addresses = claim.values.iter().copied().filter(|value| value.kind() != Kind::Port);
            inherited.extend(addresses.filter(is_reusable));
        }
        inherited
    }
}

/// A tentative decision. It becomes final if the cached namespace was current and no other replica claimed the same values first.
pub(super) struct Attempt {
    pub(super) namespace: NamespaceState,
    pub(super) decision: Decision,
    pub(super) claim: Option<Claim>,
    /// Whether the request waits to be decided again, instead of getting this decision.
    pub(super) must_wait: bool,
    at: Millis,
    hints: Hints,
    earlier: Vec<Claim>,
    /// The values that were chosen although another Service's claim holds them. This happens, for example, if a value is reserved for this
    /// Service. Another attempt would choose the same values, so they cause no retry.
    chosen_despite_claims: Vec<Value>,
}

/// Decides jobs from the cache and claims their values in memory.
pub(super) fn attempt<'a>(
    cache: &mut LedgerCache,
    claims: &mut Claims,
    jobs: impl IntoIterator<Item = &'a Job>,
    rng: &mut impl Rng,
) -> Vec<Attempt> {
    let time = Timestamp::now();
    let at = time.as_millisecond();
    cache.tracker.pools.advance(time.as_second(), &cache.tracker.ledger);
    cache.releases.mark_used(claims.all().flat_map(|claim| claim.values.iter().copied()));
    claims.expire(cache, at);
    let pending = claims.pending(cache, at);
    cache.tracker.pools.set_pending(pending, &cache.tracker.ledger);

    let mut hints = Hints::default();
    hints.avoided = claims.overdue(cache, at);
    hints.avoided.extend(cache.releases.ports_released_within(SLOW_RELEASE));
    hints.leaked = claims.leaked(cache, at);
    hints.unconfirmed = cache
        .unbound
        .addresses()
        .filter(|(_, since)| since.elapsed() < LONGEST_REQUEST)
        .map(|(address, _)| Value::Address(address))
        .filter(|address| !hints.leaked.contains(address))
        .collect();

    let decide_and_claim = |job| {
        let attempt = Attempt::new(job, cache, claims, hints.clone(), time, rng);
        // A dry run claims nothing, but it fails if another request takes its values meanwhile. So other requests should avoid them.
        cache.releases.mark_used(attempt.decision.chosen.iter().copied());
        if let Some(claim) = &attempt.claim {
            for value in &claim.values {
                cache.tracker.pools.hold(*value, Seconds::MAX);
            }
            claims.add(claim.clone());
        }
        attempt
    };
    jobs.into_iter().map(decide_and_claim).collect()
}

impl Attempt {
    fn new(
        job: &Job,
        cache: &LedgerCache,
        claims: &Claims,
        mut hints: Hints,
        time: Timestamp,
        rng: &mut impl Rng,
    ) -> Self {
        let (change, at) = (&*job.change, time.as_millisecond());
        let earlier = job.earlier_claims(claims, cache, at);
        let overtaken = claims.overtaken(&change.key, cache, at);
        let mut rolled_back = claims.rolled_back(&change.key, cache, at);
        let was_overtaken_before = !overtaken.is_empty() || !rolled_back.is_empty();
        let is_contested = |value: &Value| claims.is_contested(*value, &change.key, cache, at);
        rolled_back.retain(|value| !hints.leaked.contains(value) && !is_contested(value));
        let awaits_rollback = rolled_back.iter().any(|value| cache.allocations().contains(*value));
        let mut retried = retried_values(&change.key, &overtaken, cache);
        retried.retain(|value| !is_contested(value));
        // With new values for each attempt, an update that keeps conflicting would fill its pool.
        let (in_pools, outside_pools) = rolled_back.into_iter().partition(|value| cache.is_in_a_pool(*value));
        hints.preferred =
            [change.withdrawn.values.clone(), job.inherited(&earlier, cache, at), in_pools, retried].concat();
        hints.rolled_back = outside_pools;
        let is_rejected = job.is_superseded && change.old.is_some();
        let is_duplicate = job.is_superseded && change.old.is_none();
        let namespace =
            job.namespace.clone().unwrap_or_else(|| NamespaceState::cached(cache, change.key.namespace()));
        let required_pool = namespace.required_pool.as_deref();
        let input = Input {
            cache,
            change,
            namespace: &namespace.labels,
            required_pool,
            hints: &hints,
            now: time.as_second(),
        };
        let mut decision =
            if is_rejected && job.stage == Stage::Validate && Instant::now() + MIN_CALL_TIME > job.deadline {
                // The API server may ignore a rejection that comes this late. The update's values would then leak, although the Lease
                // would show them as free. So the update is admitted instead.
                Decision::default()
            } else if is_rejected {
                input.reject_superseded(job.stage)
            } else {
                input.decide(job.stage, rng)
            };
        if is_duplicate {
            decision = duplicate::restrict(decision, change, cache, &hints.leaked);
        }
        // The API server will leak these values, so they are claimed like those of an update that has conflicted.
        let will_leak = is_duplicate && chooses_from_a_pool(&decision, cache);

        // A request whose pool is full normally waits for the cache before it takes a value from elsewhere. An update that has already
        // lost to another write skips that wait. Otherwise it could lose again during every wait.
        if was_overtaken_before && !decision.rejects() {
            decision.wait_reason =
                decision.wait_reason.filter(|wait_reason| *wait_reason != WaitReason::CacheMayLag);
        }
        if awaits_rollback && chooses_from_a_pool(&decision, cache) {
            decision.wait_reason = decision.wait_reason.max(Some(WaitReason::CacheMayLag));
        }

        // In a pool, requests for one Service take turns. Only one request can be stored, so the other requests would leak or withhold
        // values.
        let is_in_flight = |claim: &Claim| claim.age(at) <= claim.turn() + HEAD_START;
        if chooses_from_a_pool(&decision, cache) && !change.dry_run && earlier.iter().any(is_in_flight) {
            decision.wait_reason = Some(WaitReason::PendingClaims);
        }
        if !decision.chosen.is_empty() && change.withdrawn.values.is_empty() && !job.is_superseded {
            decision.warnings.extend(wrong_range_warning(change, cache, claims));
        }
        let must_wait = decision.wait_reason.is_some_and(|wait_reason| job.can_wait_for(wait_reason));
        let claim = (!must_wait && !decision.claim.is_empty()).then(|| Claim {
            at,
            seen: cache.releases.seen,
            service: change.key.clone(),
            values: decision.claim.clone(),
            base: if will_leak { Some(0) } else { change.base() },
            outcome: if is_rejected {
                Outcome::Rejected
            } else if will_leak {
                Outcome::Conflicted
            } else if is_duplicate || input.is_expected_to_fail() {
                Outcome::ExpectedToFail
            } else {
                Outcome::Unknown
            },
        });
        let chosen_despite_claims = decision.chosen.iter().copied().filter(is_contested).collect();
        Self { namespace, decision, claim, must_wait, at, hints, earlier, chosen_despite_claims }
    }

    /// Whether the decision depends on the current claims of the other replicas.
    pub(super) fn needs_exchange(&self) -> bool {
        let is_final_choice = !self.must_wait && !self.decision.chosen.is_empty();
        self.claim.is_some()
            || is_final_choice
            || self.decision.wait_reason == Some(WaitReason::PendingClaims)
    }

    /// Whether the exchange with the other replicas revealed a claim that the decision should have taken into account.
    ///
    /// `now` must be the current time. With an earlier time, an expired claim could cause a retry. The next attempt would ignore that
    /// claim and could make the same choice, so the attempts would never end.
    pub(super) fn is_contested(&self, job: &Job, cache: &LedgerCache, claims: &Claims, now: Millis) -> bool {
        if self.must_wait || self.decision.chosen.is_empty() {
            return false;
        }
        let is_new_claim = |claim: &Claim| !self.earlier.contains(claim);
        if job.can_wait_for(WaitReason::PendingClaims)
            && chooses_from_a_pool(&self.decision, cache)
            && (job.earlier_claims(claims, cache, now).iter().any(is_new_claim)
                || self.avoided_a_disproved_leak(cache, claims))
        {
            return true;
        }
        let is_newly_contested = |value: &Value| {
            !self.chosen_despite_claims.contains(value)
                && claims.is_contested(*value, &job.change.key, cache, self.at)
        };
        if self.decision.chosen.iter().any(is_newly_contested) {
            return true;
        }
        let (overdue, leaked) = (claims.overdue(cache, now), claims.leaked(cache, now));
        let is_reused =
            |value: &Value| self.hints.preferred.contains(value) || self.hints.rolled_back.contains(value);
        let mut newly_chosen = self.decision.chosen.iter().filter(|value| !is_reused(value));
        newly_chosen.any(|value| {
            (overdue.contains(value) && !self.hints.avoided.contains(value))
                || (leaked.contains(value) && !self.hints.leaked.contains(value))
        })
    }

    /// Whether the decision avoided a value that seemed leaked, but the exchange of claims has shown that it did not leak.
    ///
    /// The check uses the time of the attempt, so a leak that has merely expired since then causes no retry. Otherwise the retries might
    /// never end, because a different leak could expire during each attempt.
    fn avoided_a_disproved_leak(&self, cache: &LedgerCache, claims: &Claims) -> bool {
        let leaked = claims.leaked(cache, self.at);
        self.hints.leaked.iter().any(|value| leaked.binary_search(value).is_err())
    }
}

/// Whether the decision gives the Service a pool's value, or a value from elsewhere because its pool is full.
fn chooses_from_a_pool(decision: &Decision, cache: &LedgerCache) -> bool {
    let falls_back = !decision.chosen.is_empty() && !decision.exhausted.is_empty();
    falls_back || decision.chosen.iter().any(|value| cache.is_in_a_pool(*value))
}

/// The values to choose again for a Service whose updates keep being denied. With new values each time, its claims would fill a pool.
fn retried_values(
    service: &ServiceKey,
    overtaken: &BTreeMap<u64, Vec<Value>>,
    cache: &LedgerCache,
) -> Vec<Value> {
    if overtaken.len() < MAX_OVERTAKEN {
        return Vec::new();
    }
    let pools = cache.pool_state();
    let mut values: Vec<Value> = overtaken.values().flatten().copied().collect();
    values.retain(|value| cache.is_in_a_pool(*value));
    values.sort_by_key(|value| (pools.last_owner(*value) != Some(service), *value));
    values.dedup();
    values
}

/// A warning that the webhook's `--service-node-port-range` may be wrong. The flag applies only while the server has not named its range,
/// and the only sign of a wrong flag is then that valid requests fail.
fn wrong_range_warning(change: &Change, cache: &LedgerCache, claims: &Claims) -> Option<String> {
    if cache.knows_server_ports() {
        return None;
    }
    let is_retried = |claim: &&Claim| claim.base == change.base() && claim.outcome == Outcome::Unknown;
    let mut never_stored =
        claims.of(&change.key).filter(is_retried).flat_map(|claim| claim.never_stored(cache));
    let port = never_stored.find(|value| value.kind() == Kind::Port && !cache.is_in_a_pool(*value))?;
    Some(format!(
        "an earlier request for this Service got node port {port} and was not stored; if that port was out of range, the webhook's \
         --service-node-port-range ({}) must be set to the API server's range",
        cache.server_ports()
    ))
}
