//! Leader election with a Lease. `decide` and `next_spec` are pure; `Election` sends the requests.
//!
//! As in client-go, a replica never trusts another replica's clock: it measures the time since *it* saw the Lease change. The leader may
//! write until the renew deadline, counted from the moment at which it sent its last successful update of the Lease. The Lease expires
//! later than that, so writes that are still in flight at the deadline can finish.
//!
//! A leader keeps renewing the Lease even if its watches are broken, because the same fault may also affect every other replica.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::PostParams;
use kube::{Api, Client};
use service_client::api::{RequestError, RequestResult};
use service_client::bounded::bounded;
use service_client::cause::Cause;
use service_client::leadership::{Leadership, Moment};
use service_client::status::request_error_of;
use service_client::watch::health::WatchHealth;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::readiness::{LEASE_CHECK, Pending, Readiness};
use crate::report::failures::Subject;
use crate::report::log::{Failure, FailureLog, RequestDetails};

/// The minimum time that a request needs for a fair chance to complete. A shutdown waits this long for a request in flight. If an attempt
/// had less time than this, its timeout is not reported as a failure.
const MIN_ATTEMPT_TIME: Duration = Duration::from_secs(1);
/// If a sleep overruns by more than this, the process must have been stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// A replica with incomplete or stale caches waits this many retry periods before it takes a free Lease, so that another replica can take
/// the Lease first.
const DEFERRED_PERIODS: u32 = 2;

/// The Lease, the identity of this replica, and the timing of the election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Namespace of the Lease.
    pub namespace: String,
    /// Name of the Lease.
    pub name: String,
    /// The unique name of this replica.
    pub identity: String,
    /// How long the Lease is valid after a renewal.
    pub duration: Duration,
    /// How long the leader may write after a renewal.
    pub renew_deadline: Duration,
    /// The time between two attempts.
    pub retry_period: Duration,
}

/// What to do with a Lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    /// This replica holds it.
    Renew,
    /// It has no holder, or has expired.
    Take,
    /// Another replica holds it.
    Wait,
}

fn decide(spec: &LeaseSpec, unchanged_for: Duration, candidate: &Candidate) -> Decision {
    let holder = spec.holder_identity.as_deref().unwrap_or_default();
    if holder == candidate.identity {
        return Decision::Renew;
    }
    let seconds = spec.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let duration = seconds.map_or(candidate.duration, Duration::from_secs);
    if holder.is_empty() || unchanged_for >= duration { Decision::Take } else { Decision::Wait }
}

/// The Lease after this replica has taken or renewed it.
fn next_spec(spec: Option<&LeaseSpec>, candidate: &Candidate, now: Timestamp, renewed: bool) -> LeaseSpec {
    let now = MicroTime(now);
    let acquired = spec.and_then(|spec| spec.acquire_time.clone()).filter(|_| renewed);
    let transitions = spec.and_then(|spec| spec.lease_transitions).unwrap_or_default();
    LeaseSpec {
        holder_identity: Some(candidate.identity.clone()),
        // The duration is rounded up, because a standby must not take over before the renew deadline.
        lease_duration_seconds: Some(
            i32::try_from(candidate.duration.as_nanos().div_ceil(1_000_000_000).max(1)).unwrap_or(i32::MAX),
        ),
        acquire_time: Some(acquired.unwrap_or_else(|| now.clone())),
        renew_time: Some(now),
        // As in client-go, taking a Lease that was released counts as a transition too.
        lease_transitions: Some(transitions.saturating_add(i32::from(spec.is_some() && !renewed))),
        ..LeaseSpec::default()
    }
}

/// This replica's part in an election.
#[derive(Debug)]
pub struct Election {
    api: Api<Lease>,
    candidate: Candidate,
    leadership: Leadership,
    /// The Lease as it was last read, and when this replica first saw it in that state.
    seen: Option<(LeaseSpec, Instant)>,
    /// The Lease as this replica last stored it.
    stored: Option<Lease>,
    /// Whether the last update returned an error but may still have been stored. If so, the next attempt reads the Lease first, because
    /// repeating a stored update would cause a conflict.
    is_update_in_doubt: bool,
    /// When this replica began to wait for another replica to take the free Lease. See `DEFERRED_PERIODS`.
    deferring_since: Option<Instant>,
    /// The error of the last attempt.
    error: Option<RequestError>,
    failures: Arc<FailureLog>,
    watches: WatchHealth,
    caches_filled: Option<CancellationToken>,
    readiness: Readiness,
    /// Keeps the process unready until it has read the Lease, and whenever access to the Lease is forbidden.
    unready: Option<Pending>,
}

impl Election {
    /// An election whose results are recorded in `leadership`.
    #[must_use]
    pub fn new(
        client: &Client,
        candidate: Candidate,
        leadership: Leadership,
        failures: Arc<FailureLog>,
    ) -> Self {
        // One request on a dead connection must not use up all the time until the renew deadline.
        let limit = (candidate.renew_deadline / 2).max(MIN_ATTEMPT_TIME);
        Self {
            api: Api::namespaced(bounded(client, limit), &candidate.namespace),
            candidate,
            leadership,
            seen: None,
            stored: None,
            is_update_in_doubt: false,
            deferring_since: None,
            error: None,
            failures,
            watches: WatchHealth::default(),
            caches_filled: None,
            readiness: Readiness::default(),
            unready: None,
        }
    }

    /// Makes this replica wait before it takes a free Lease if one of `watches` is failing. Another replica can then take the Lease first.
    #[must_use]
    pub fn requiring_fresh(self, watches: WatchHealth) -> Self {
        Self { watches, ..self }
    }

    /// While its caches are not filled, this replica waits before it takes a free Lease, so that another replica can take it first. The
    /// caller cancels `filled` when the caches are filled.
    #[must_use]
    pub fn requiring_filled(self, filled: CancellationToken) -> Self {
        Self { caches_filled: Some(filled), ..self }
    }

    /// Makes the process ready only while it is allowed to use the Lease, because a process without that permission can never lead.
    #[must_use]
    pub fn reporting_to(self, readiness: &Readiness) -> Self {
        Self { readiness: readiness.clone(), unready: Some(readiness.wait_for(LEASE_CHECK)), ..self }
    }

    /// Waits until this replica leads. Returns `false` if `shutdown` comes first.
    pub async fn win(&mut self, shutdown: &CancellationToken) -> bool {
        let mut logged_leader = None;
        loop {
            match self.attempt("take", self.candidate.renew_deadline, shutdown).await {
                Some(Attempt::Leads(sent)) => {
                    self.leadership.begin(sent, self.candidate.renew_deadline);
                    let Candidate { name, identity, .. } = &self.candidate;
                    tracing::info!(lease = name, identity, "{}", crate::report::format::LEADING);
                    // The Lease was just read over a working connection, but the watches may still use an older connection that is dead.
                    self.watches.reopen_all();
                    return true;
                }
                Some(Attempt::AnotherLeads) => self.log_leader(&mut logged_leader),
                Some(Attempt::Undecided) | None => {}
            }
            if shutdown.run_until_cancelled(sleep(self.candidate.retry_period)).await.is_none() {
                return false;
            }
        }
    }

    /// Logs each leader once.
    fn log_leader(&self, logged: &mut Option<String>) {
        let leader = self.seen.as_ref().and_then(|(spec, _)| spec.holder_identity.clone());
        if *logged != leader {
            let lease = &*self.candidate.name;
            tracing::info!(lease, leader = leader.as_deref(), "standing by: another replica leads");
            *logged = leader;
        }
    }

    /// Keeps renewing the Lease until it is lost or `shutdown` is cancelled. At shutdown, it releases the Lease.
    pub async fn hold(&mut self, shutdown: &CancellationToken) -> TermEnd {
        let end = self.renew(shutdown).await;
        self.leadership.end();
        if end == TermEnd::Released {
            self.release().await;
        }
        end
    }

    async fn renew(&mut self, shutdown: &CancellationToken) -> TermEnd {
        let Candidate { renew_deadline, retry_period, .. } = self.candidate;
        // As in client-go, the leader waits one retry period after a renewal, and then keeps trying for `renew_deadline`.
        // The controllers stop writing earlier, when the last renewal is `renew_deadline` old. They resume if an attempt succeeds.
        let renew_timeout = renew_deadline + retry_period;
        let mut renewed_at = Moment::now();
        let mut pause = retry_period;
        loop {
            let sleep_started = Moment::now();
            if shutdown.run_until_cancelled(sleep(pause)).await.is_none() {
                return TermEnd::Released;
            }
            let remaining = renew_timeout.saturating_sub(renewed_at.elapsed());
            if remaining.is_zero() {
                return self.overdue(sleep_started.elapsed().saturating_sub(pause));
            }
            let started = Moment::now();
            let attempt = self.attempt("renew", remaining, shutdown).await;
            if attempt.is_none() && started.elapsed() > remaining + STALL_THRESHOLD {
                return self.overdue(started.elapsed());
            }
            let interval = match (attempt, &self.error) {
                (Some(Attempt::Leads(sent)), _) => {
                    self.leadership.begin(sent, renew_deadline);
                    renewed_at = Moment::now();
                    retry_period
                }
                (Some(Attempt::AnotherLeads), _) => return TermEnd::Taken,
                // `Retry-After` is capped at one retry period, because a longer wait could lose the Lease.
                (None, Some(RequestError::Busy { after: Some(after), .. })) => {
                    (*after).clamp(retry_period / 2, retry_period)
                }
                _ => retry_period / 2,
            };
            pause = interval
                .saturating_sub(started.elapsed())
                .min(renew_timeout.saturating_sub(renewed_at.elapsed()));
        }
    }

    /// Describes why the Lease was not renewed in time. `overrun` is how much longer than planned the last wait took.
    fn overdue(&self, overrun: Duration) -> TermEnd {
        let cause = match &self.error {
            _ if overrun > STALL_THRESHOLD => {
                format!("this process did not run for {overrun:.1?} (stopped, suspended or starved of CPU)")
            }
            Some(error) => error.to_string(),
            None => "no update was stored in time".to_owned(),
        };
        TermEnd::Overdue(format!("it was not renewed within {:?}: {cause}", self.candidate.renew_deadline))
    }

    /// Tries once to take or renew the Lease, and reports a failure. At shutdown, the request in flight gets a moment to finish,
    /// because the request may acquire the Lease, which this replica then has to release.
    async fn attempt(
        &mut self,
        verb: &'static str,
        limit: Duration,
        shutdown: &CancellationToken,
    ) -> Option<Attempt> {
        let abandoned = async {
            shutdown.cancelled().await;
            sleep(MIN_ATTEMPT_TIME).await;
        };
        let result = tokio::select! {
            () = abandoned => return None,
            result = timeout(limit, self.take_or_renew()) => result,
        };
        let subject = Subject::Lease(self.candidate.name.as_str().into());
        let error = match result {
            Ok(Ok(attempt)) => {
                self.error = None;
                self.unready = None;
                self.failures.record_success(&subject);
                return Some(attempt);
            }
            Ok(Err(error)) => error,
            Err(_) if limit < MIN_ATTEMPT_TIME => return None,
            Err(_) => RequestError::Unreachable(format!("timed out after {limit:.1?}")),
        };
        if matches!(error, RequestError::Rejected { code: 403, .. }) {
            self.unready.get_or_insert_with(|| self.readiness.wait_for(LEASE_CHECK));
        }
        let details = RequestDetails { verb: Some(verb), ..RequestDetails::default() };
        let failure = Failure { details, cause: &Cause::of(&error), why: &error };
        self.failures.record_failure(&subject, &[failure], Some(self.candidate.retry_period));
        self.error = Some(error);
        None
    }

    async fn take_or_renew(&mut self) -> RequestResult<Attempt> {
        // As in client-go, the leader reads the Lease only after a conflict or a failed update.
        let must_read = std::mem::take(&mut self.is_update_in_doubt);
        if !must_read
            && let Some(stored) = self.stored.clone()
            && let attempt @ Attempt::Leads(_) = self.store(Some(stored), true).await?
        {
            return Ok(attempt);
        }
        let lease = self.api.get_opt(&self.candidate.name).await.map_err(|error| request_error_of(&error))?;
        let spec = lease.as_ref().and_then(|lease| lease.spec.clone()).unwrap_or_default();
        self.seen.take_if(|(seen, _)| *seen != spec);
        let (spec, since) = self.seen.get_or_insert_with(|| (spec, Instant::now()));
        match decide(spec, since.elapsed(), &self.candidate) {
            Decision::Wait => {
                self.deferring_since = None;
                Ok(Attempt::AnotherLeads)
            }
            Decision::Take if self.should_defer() => Ok(Attempt::Undecided),
            decision => self.store(lease, decision == Decision::Renew).await,
        }
    }

    /// Whether this replica should wait before it takes a free Lease, because its caches are incomplete or stale.
    fn should_defer(&mut self) -> bool {
        let is_filling = self.caches_filled.as_ref().is_some_and(|filled| !filled.is_cancelled());
        let is_impaired = is_filling || !self.watches.failures().is_empty();
        let since = self.deferring_since.get_or_insert_with(Instant::now);
        let is_standby = self.leadership.check().is_err();
        is_impaired && is_standby && since.elapsed() < self.candidate.retry_period * DEFERRED_PERIODS
    }

    /// Replaces `old`, or creates the Lease if `old` is `None`. After a conflict, the result is `Attempt::Undecided`.
    async fn store(&mut self, old: Option<Lease>, renews: bool) -> RequestResult<Attempt> {
        let Candidate { name, namespace, .. } = &self.candidate;
        let old_spec = old.as_ref().and_then(|old| old.spec.as_ref());
        let spec = Some(next_spec(old_spec, &self.candidate, Timestamp::now(), renews));
        let sent = Moment::now();
        let response = if let Some(old) = old {
            self.api.replace(name, &PostParams::default(), &Lease { spec, ..old }).await
        } else {
            let metadata = ObjectMeta {
                name: Some(name.clone()),
                namespace: Some(namespace.clone()),
                ..ObjectMeta::default()
            };
            self.api.create(&PostParams::default(), &Lease { metadata, spec }).await
        };
        self.is_update_in_doubt = match &response {
            Ok(_) => false,
            Err(kube::Error::Api(status)) => status.code >= 500,
            Err(_) => true,
        };
        match response.map_err(|error| request_error_of(&error)) {
            Ok(stored) => {
                self.stored = Some(stored);
                Ok(Attempt::Leads(sent))
            }
            Err(RequestError::Conflict(_) | RequestError::Exists(_)) => {
                self.stored = None;
                Ok(Attempt::Undecided)
            }
            Err(RequestError::NotFound(_)) if self.stored.take().is_some() => Ok(Attempt::Undecided),
            Err(error) => Err(error),
        }
    }

    /// Lets another replica take over immediately.
    async fn release(&self) {
        let release = async {
            let mut lease = self.api.get(&self.candidate.name).await?;
            if let Some(spec) = &mut lease.spec
                && spec.holder_identity.as_deref() == Some(self.candidate.identity.as_str())
            {
                spec.holder_identity = Some(String::new());
                spec.lease_duration_seconds = Some(1);
                self.api.replace(&self.candidate.name, &PostParams::default(), &lease).await?;
            }
            Ok::<_, kube::Error>(())
        };
        let why = match timeout(self.candidate.retry_period, release).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => request_error_of(&error).to_string(),
            Err(_) => "timed out".to_owned(),
        };
        tracing::warn!(why, "cannot release the lease; another replica can take it when it has expired");
    }
}

/// The result of an attempt in which the API server responded to every request.
#[derive(Debug, Clone, Copy)]
enum Attempt {
    /// This replica leads. The request that took or renewed the Lease was sent at this moment.
    Leads(Moment),
    /// Another replica leads.
    AnotherLeads,
    /// The update conflicted, or this replica left a free Lease to the others.
    Undecided,
}

/// How this replica's term as the leader ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TermEnd {
    /// Another replica has the Lease.
    Taken,
    /// The Lease was not renewed in time, for this reason.
    Overdue(String),
    /// The process is shutting down.
    Released,
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn candidate() -> Candidate {
        Candidate {
            namespace: "kube-system".into(),
            name: "lock".into(),
            identity: "me".into(),
            duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }

    fn held_by(holder: Option<&str>) -> LeaseSpec {
        LeaseSpec {
            holder_identity: holder.map(ToOwned::to_owned),
            lease_duration_seconds: Some(20),
            lease_transitions: Some(3),
            acquire_time: Some(MicroTime(Timestamp::UNIX_EPOCH)),
            ..LeaseSpec::default()
        }
    }

    #[rstest]
    #[case(Some("me"), 0, Decision::Renew)]
    #[case(Some("me"), 100, Decision::Renew)]
    #[case(Some("other"), 0, Decision::Wait)]
    #[case(Some("other"), 19, Decision::Wait)]
    #[case(Some("other"), 20, Decision::Take)]
    #[case(Some(""), 0, Decision::Take)]
    #[case(None, 0, Decision::Take)]
    fn decide_depends_on_the_holder_and_the_expiry(
        #[case] holder: Option<&str>,
        #[case] seen_for: u64,
        #[case] decision: Decision,
    ) {
        assert_eq!(decide(&held_by(holder), Duration::from_secs(seen_for), &candidate()), decision);
    }

    #[test]
    fn a_fractional_duration_is_rounded_up() {
        let candidate = Candidate { duration: Duration::from_millis(2900), ..candidate() };
        assert_eq!(next_spec(None, &candidate, Timestamp::UNIX_EPOCH, false).lease_duration_seconds, Some(3));
    }

    #[test]
    fn a_renewal_keeps_the_acquire_time_and_a_takeover_increments_the_transitions() {
        let now = Timestamp::from_second(1_000).unwrap();
        let renewed = next_spec(Some(&held_by(Some("me"))), &candidate(), now, true);
        assert_eq!(renewed.acquire_time, Some(MicroTime(Timestamp::UNIX_EPOCH)));
        assert_eq!((renewed.renew_time, renewed.lease_transitions), (Some(MicroTime(now)), Some(3)));
        let taken = next_spec(Some(&held_by(Some("other"))), &candidate(), now, false);
        assert_eq!(taken.acquire_time, Some(MicroTime(now)));
        assert_eq!(taken.lease_transitions, Some(4));
        assert_eq!(taken.lease_duration_seconds, Some(15));
        assert_eq!(next_spec(Some(&held_by(Some(""))), &candidate(), now, false).lease_transitions, Some(4));
        assert_eq!(next_spec(None, &candidate(), now, false).lease_transitions, Some(0));
    }
}
