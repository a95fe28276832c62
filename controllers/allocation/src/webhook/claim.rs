//! A claim: the values that the webhook has admitted for one request, and what the watches show about the outcome of that request.
//!
//! While a claim *holds* a value, no other request gets it. A value is *leaked* if it stays allocated in the API server although no Service
//! has it.
//!
//! kube-apiserver undoes the allocations of a create that fails, so the deletion of an IPAddress ends a create's claim. An update is
//! different. The server commits the update's allocations first, and then stores the Service only if the Service still has the version
//! that the update was based on. After a conflict, the server repeats admission and leaks the values that it had allocated. Meanwhile its
//! repair loop may delete the new IPAddress of an update that then succeeds. So only the Service itself shows how an update ended.
//!
//! Claims have these rules and limits:
//!
//! * A slow request can outlast its claim. So until the claim is a minute old, its values are chosen only if no other values are free.
//! * In a pool, requests for one Service are admitted one at a time, because only one of them can be stored. Each has a *turn* of one
//!   second, during which the next request waits. A Service with two claims reuses the newer claim's values. If admission takes longer
//!   than a turn, concurrent requests can therefore leak a value or fail.
//! * Each replica publishes its claims in one annotation of a shared Lease, limited to 16 KiB. An update's claim of an address is exempt
//!   from that limit, because nothing else protects the address. Clients get a warning while the claim of another request in flight
//!   is omitted. All annotations together are limited to 256 KiB.
//! * A released node port is not used for one second, and other ports are preferred for ten minutes, because no API shows when
//!   kube-apiserver frees it.

use std::fmt;
use std::time::Duration;

use service_allocators::ServiceKey;
use service_allocators::pools::Value;

use crate::ledger::{LONGEST_REQUEST, LedgerCache, MAX_LEAK_DURATION, RELEASE_DELAY, ResourceVersions};

/// Milliseconds since 1970.
pub(super) type Millis = i64;

/// If the watches show no outcome of a request, its claim holds the values for this long. After that, the claim is *overdue*.
const LIFETIME: Duration = Duration::from_secs(5);
/// The lifetime for a request that is expected to fail. The API server allocates the values before it validates the request, so they are
/// briefly in use.
const SHORT_LIFETIME: Duration = Duration::from_secs(1);
/// The length of a request's *turn*: how long the next request for the same Service waits. By then, a request that has not been stored
/// was probably denied.
const TURN: Duration = Duration::from_secs(1);
/// kube-apiserver abandons a write after 34 s. Until then, only the claim stops a second Service from getting an update's address.
pub(super) const LONGEST_WRITE: Duration = Duration::from_secs(35);
/// If a Service changes this soon after an update was admitted, the update may have conflicted with that change. This duration is a
/// webhook's default timeout.
const CONFLICT_WINDOW: Duration = Duration::from_secs(10);
/// A claim that is dated this far in the future, or further, comes from a wrong clock and is ignored.
const MAX_CLOCK_SKEW: Millis = 20_000;

// In the text of a claim, these fields come after the values. All replicas read that text, even during a rolling upgrade.
const BASE_FIELD: &str = "base=";
const OUTCOME_FIELDS: [(Outcome, &str); 3] = [
    (Outcome::ExpectedToFail, "failing"),
    (Outcome::Conflicted, "conflicted"),
    (Outcome::Rejected, "rejected"),
];

/// The outcome of a request as far as one replica knows it. Other replicas cannot learn this from their watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Unknown,
    /// The API server is expected to reject the request, and so to free the values.
    ExpectedToFail,
    /// Another write overtook the update after it was admitted.
    Conflicted,
    /// The webhook's validating stage rejected the update. If that response reaches the API server, the server frees the values.
    Rejected,
}

/// The values of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claim {
    /// When the claim was made.
    pub(super) at: Millis,
    /// The newest resource versions that the replica had seen when it made the claim. A newer object with one of the values is the
    /// outcome of this request.
    pub(super) seen: ResourceVersions,
    pub(super) service: ServiceKey,
    pub(super) values: Vec<Value>,
    /// For an update, the resource version of the Service that it changes.
    pub(super) base: Option<u64>,
    pub(super) outcome: Outcome,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The API server has not validated the name yet.
        let name: String =
            self.service.to_string().chars().filter(char::is_ascii_graphic).take(127).collect();
        write!(f, "{} {} {} {name}", self.at, self.seen.services, self.seen.addresses)?;
        self.values.iter().try_for_each(|value| write!(f, " {value}"))?;
        if let Some(base) = self.base {
            write!(f, " {BASE_FIELD}{base}")?;
        }
        if let Some((_, field)) = OUTCOME_FIELDS.iter().find(|(outcome, _)| *outcome == self.outcome) {
            write!(f, " {field}")?;
        }
        Ok(())
    }
}

impl Claim {
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        let at = fields.next()?.parse().ok()?;
        let seen = ResourceVersions {
            services: fields.next()?.parse().ok()?,
            addresses: fields.next()?.parse().ok()?,
        };
        let (namespace, name) = fields.next()?.split_once('/')?;
        let outcome = OUTCOME_FIELDS.iter().find(|(_, name)| fields.clone().any(|field| field == *name));
        Some(Self {
            at,
            seen,
            service: ServiceKey::new(namespace, name),
            values: fields.clone().filter_map(Value::parse).collect(),
            base: fields.find_map(|field| field.strip_prefix(BASE_FIELD)?.parse().ok()),
            outcome: outcome.map_or(Outcome::Unknown, |(outcome, _)| *outcome),
        })
    }

    pub(super) fn age(&self, now: Millis) -> Duration {
        if self.at >= now + MAX_CLOCK_SKEW {
            return Duration::MAX;
        }
        Duration::from_millis(u64::try_from(now.saturating_sub(self.at)).unwrap_or(0))
    }

    fn lifetime(&self) -> Duration {
        if self.outcome == Outcome::ExpectedToFail { SHORT_LIFETIME } else { LIFETIME }
    }

    pub(super) fn is_current(&self, now: Millis) -> bool {
        self.age(now) <= self.lifetime()
    }

    /// The longest time that the next request for the Service waits. For a create with an address, that is the claim's whole lifetime.
    /// Such a long turn is harmless: if the create is denied, the deletion of its IPAddress ends the wait early.
    pub(super) fn turn(&self) -> Duration {
        if self.base.is_none() && self.has_address() { self.lifetime() } else { TURN }
    }

    pub(super) fn is_turn_over(&self, now: Millis) -> bool {
        self.age(now) > self.turn()
    }

    fn has_address(&self) -> bool {
        self.values.iter().any(|value| matches!(value, Value::Address(_)))
    }

    /// Whether the request is for this Service. Requests for generated names have no name yet, and are all distinct.
    pub(super) fn is_for(&self, service: &ServiceKey) -> bool {
        self.service == *service && !service.name().is_empty()
    }

    /// Whether this claim is for a retry of `earlier`.
    ///
    /// The earlier request had its turn and left the Service unchanged, so it was probably rejected. But that request may just be slow, and
    /// its addresses must stay protected. So this claim replaces `earlier` only if it takes over the addresses that `earlier` holds.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        let is_retry = self.base == earlier.base && self.is_for(&earlier.service) && earlier.at < self.at;
        let holds_addresses = earlier.is_valid_update() && earlier.age(self.at) < LONGEST_WRITE;
        let stays_safe = |value: &Value| {
            matches!(value, Value::Port(_)) || (self.is_valid_update() && self.values.contains(value))
        };
        is_retry
            && ![self.outcome, earlier.outcome].contains(&Outcome::Rejected)
            && earlier.is_turn_over(self.at)
            && (!holds_addresses || earlier.values.iter().all(stays_safe))
    }

    /// Whether this claim records that an update was rejected, and `claim` is the mutating stage's claim for the same update.
    pub(super) fn cancels(&self, claim: &Self) -> bool {
        self.outcome == Outcome::Rejected
            && claim.is_valid_update()
            && self.base == claim.base
            && claim.values.iter().any(|value| self.values.contains(value))
    }

    /// Whether the request may still be stored.
    pub(super) fn may_still_be_stored(&self, cache: &LedgerCache) -> bool {
        self.outcome != Outcome::Rejected
            && self.time_since_end(cache).is_none()
            && !self.is_superseded(cache)
    }

    /// Whether the request may yet be stored, and only this claim shows its values to other replicas.
    pub(super) fn is_in_flight(&self, cache: &LedgerCache, now: Millis) -> bool {
        self.outcome == Outcome::Unknown
            && self.age(now) < LONGEST_WRITE
            && self.may_still_be_stored(cache)
            && self.never_stored(cache).next().is_some()
    }

    /// The values that the claim holds, so that no other request gets them.
    pub(super) fn held(&self, cache: &LedgerCache, now: Millis) -> impl Iterator<Item = Value> {
        let holds_all =
            self.is_current(now) && self.time_since_end(cache).is_none_or(|ago| ago < RELEASE_DELAY);
        let holds_addresses =
            self.is_valid_update() && self.age(now) < LONGEST_WRITE && self.may_still_be_stored(cache);
        self.values.iter().copied().filter(move |value| match value {
            Value::Port(_) => holds_all,
            Value::Address(_) => holds_addresses || (holds_all && !self.is_rolled_back(*value, cache)),
        })
    }

    /// Whether the request is an update that claims an address and may still succeed: it is recent, and no failure is known.
    pub(super) fn may_hold_address_of_update(&self, now: Millis) -> bool {
        self.base.is_some()
            && self.outcome == Outcome::Unknown
            && self.age(now) < LONGEST_WRITE
            && self.has_address()
    }

    /// Whether the claim has expired although its request may still be in flight.
    pub(super) fn is_overdue(&self, cache: &LedgerCache, now: Millis) -> bool {
        // The end of a claim that is older than the last list may have been missed.
        let time_since_list = || cache.releases.listed.map_or(Duration::MAX, |at| at.elapsed());
        !self.is_current(now)
            && self.age(now) < LONGEST_REQUEST
            && self.age(now) < time_since_list()
            && self.time_since_end(cache).is_none()
            && !self.values.iter().all(|value| cache.is_stored(*value))
    }

    /// The values that the API server may have leaked, because the update conflicted with another write.
    pub(super) fn leaked(&self, cache: &LedgerCache, now: Millis) -> impl Iterator<Item = Value> {
        self.may_have_conflicted(cache, now).then(|| self.never_stored(cache)).into_iter().flatten()
    }

    /// The values that no Service has had since the claim.
    pub(super) fn never_stored(&self, cache: &LedgerCache) -> impl Iterator<Item = Value> {
        self.values
            .iter()
            .copied()
            .filter(|value| !cache.is_stored(*value) && !self.was_stored_and_released(*value, cache))
    }

    /// Whether the claim can still affect a choice.
    pub(super) fn can_affect_a_choice(&self, cache: &LedgerCache, now: Millis) -> bool {
        self.is_current(now)
            || self.is_overdue(cache, now)
            || (self.age(now) < LONGEST_WRITE && self.is_valid_update() && self.may_still_be_stored(cache))
            || self.leaked(cache, now).next().is_some()
    }

    /// Whether the request is an update that has passed the webhook so far and is expected to pass the API server's validation.
    pub(super) const fn is_valid_update(&self) -> bool {
        self.base.is_some() && matches!(self.outcome, Outcome::Unknown | Outcome::Conflicted)
    }

    /// Whether the request is an update that is so recent that a write of its Service would count as a conflict.
    pub(super) fn may_yet_conflict(&self, now: Millis) -> bool {
        self.base.is_some() && self.outcome == Outcome::Unknown && self.age(now) < CONFLICT_WINDOW
    }

    fn may_have_conflicted(&self, cache: &LedgerCache, now: Millis) -> bool {
        let age = self.age(now);
        if !self.is_valid_update() || age >= MAX_LEAK_DURATION || !self.is_superseded(cache) {
            return false;
        }
        let superseded = self.base.and_then(|base| cache.releases.superseded_ago(base));
        superseded
            .map_or(self.outcome == Outcome::Conflicted, |ago| age.saturating_sub(ago) < CONFLICT_WINDOW)
    }

    /// Whether the Service has been written since the request read it, by this request or by another request.
    fn is_superseded(&self, cache: &LedgerCache) -> bool {
        match cache.service(&self.service) {
            Some(cached) => cached.version > self.base.unwrap_or(0),
            None => self.base.is_some_and(|base| base <= cache.releases.seen.services),
        }
    }

    /// The time since the claim ended, or `None` if the watches show no end. A claim ends when its create request is rolled back, or when
    /// the stored Service releases one of the values.
    fn time_since_end(&self, cache: &LedgerCache) -> Option<Duration> {
        let is_released = |value: &&Value| {
            self.was_stored_and_released(**value, cache) || self.is_rolled_back(**value, cache)
        };
        let (_, at) = cache.releases.recent.get(self.values.iter().find(is_released)?)?;
        Some(at.elapsed())
    }

    fn was_stored_and_released(&self, value: Value, cache: &LedgerCache) -> bool {
        cache
            .releases
            .recent
            .get(&value)
            .is_some_and(|(released_at, _)| released_at.services > self.seen.services)
    }

    fn is_rolled_back(&self, value: Value, cache: &LedgerCache) -> bool {
        self.base.is_none()
            && cache
                .releases
                .recent
                .get(&value)
                .is_some_and(|(released_at, _)| released_at.addresses > self.seen.addresses)
    }
}
