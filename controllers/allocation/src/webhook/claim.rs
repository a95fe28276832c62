//! A claim: the values that the webhook has admitted for one request, and what the watches show about the outcome of that request.
//!
//! kube-apiserver undoes the allocations of a create that fails, so the deletion of an IPAddress ends a create's claim. An update is
//! different. The server commits the update's allocations first, and then stores the Service only if the Service still has the version
//! that the update was based on. After a conflict, the server repeats admission and leaks the values that it had allocated. Meanwhile its
//! repair loop may delete the new IPAddress of an update that then succeeds. So only the Service itself shows how an update ended.
//!
//! * A slow request can outlast its claim, so for a minute its values are chosen only if no other values are free.
//! * In a pool, requests for one Service take turns of one second, because only one of them can be stored. A Service with two claims
//!   reuses the newer claim's values. If admission takes longer than a turn, concurrent requests can therefore leak a value or fail.
//! * A replica's annotation in the Lease is limited to 16 KiB. Claims of addresses for updates are exempt from that limit, because
//!   nothing else protects those addresses. The whole Lease holds 256 KiB.
//! * A released node port is not used for one second, and other ports are preferred for ten minutes, because no API shows when
//!   kube-apiserver frees it.

use std::fmt;
use std::time::Duration;

use service_allocators::ServiceKey;
use service_allocators::pools::Value;

use crate::ledger::{LONGEST_REQUEST, LedgerCache, MAX_LEAK_DURATION, RELEASE_DELAY, ResourceVersions};

/// Milliseconds since 1970.
pub(super) type Millis = i64;

/// How long a claim keeps its values from other requests if the watches show no outcome of its request. After that, the claim is
/// *overdue*.
const LIFETIME: Duration = Duration::from_secs(5);
/// The lifetime for a request that is expected to fail. The API server allocates its values for a moment, before it validates.
const SHORT_LIFETIME: Duration = Duration::from_secs(1);
/// The length of a request's *turn*: how long the next request for the same Service waits. By then, a request that has not been stored
/// was probably denied.
const TURN: Duration = Duration::from_secs(1);
/// kube-apiserver abandons a write after 34 s. Until then, only the claim keeps an update's address from a second Service.
pub(super) const LONGEST_WRITE: Duration = Duration::from_secs(35);
/// If a Service changes this soon after an update was admitted, the update may have conflicted with that change. This duration is a
/// webhook's default timeout.
const CONFLICT_WINDOW: Duration = Duration::from_secs(10);
/// A claim from further in the future comes from a wrong clock, and is ignored.
const MAX_CLOCK_SKEW: Millis = 20_000;

// These fields follow the values, where releases before 0.4.0 ignore them.
const BASE_FIELD: &str = "base=";
const OUTCOME_FIELDS: [(Outcome, &str); 3] =
    [(Outcome::Failing, "failing"), (Outcome::Conflicted, "conflicted"), (Outcome::Rejected, "rejected")];

/// The outcome of a request as far as one replica knows it. Other replicas cannot learn this from their watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Unknown,
    /// The API server is expected to reject the request, and so to free the values.
    Failing,
    /// Another write overtook the update after it was admitted.
    Conflicted,
    /// The validating stage rejected the update, so the API server frees the values if the response reaches it.
    Rejected,
}

/// The values of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claim {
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
        if self.outcome == Outcome::Failing { SHORT_LIFETIME } else { LIFETIME }
    }

    pub(super) fn is_current(&self, now: Millis) -> bool {
        self.age(now) <= self.lifetime()
    }

    /// How long the next request for the Service waits at most. The denial of a create shows in the deletion of its IPAddress, which ends
    /// the wait early. So the turn of a create that has an address can last for the claim's whole lifetime.
    pub(super) fn turn(&self) -> Duration {
        if self.base.is_none() && self.has_address() { self.lifetime() } else { TURN }
    }

    pub(super) fn has_had_its_turn(&self, now: Millis) -> bool {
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
    /// The earlier request had its turn and left the Service unchanged, so it was probably rejected. But it may only be slow, so the
    /// retry replaces it only if the retry takes over the addresses that the earlier claim holds.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        let is_retry = self.base == earlier.base && self.is_for(&earlier.service) && earlier.at < self.at;
        let holds_addresses = earlier.is_valid_update() && earlier.age(self.at) < LONGEST_WRITE;
        let stays_safe = |value: &Value| {
            matches!(value, Value::Port(_)) || (self.is_valid_update() && self.values.contains(value))
        };
        is_retry
            && ![self.outcome, earlier.outcome].contains(&Outcome::Rejected)
            && earlier.has_had_its_turn(self.at)
            && (!holds_addresses || earlier.values.iter().all(stays_safe))
    }

    /// Whether this claim records the rejection of the update for which the mutating stage made `claim`.
    pub(super) fn cancels(&self, claim: &Self) -> bool {
        self.outcome == Outcome::Rejected
            && claim.is_valid_update()
            && self.base == claim.base
            && claim.values.iter().any(|value| self.values.contains(value))
    }

    /// Whether the request may still be stored.
    pub(super) fn is_open(&self, cache: &LedgerCache) -> bool {
        self.outcome != Outcome::Rejected
            && self.time_since_end(cache).is_none()
            && !self.is_superseded(cache)
    }

    /// The values that the claim keeps from other requests.
    pub(super) fn held(&self, cache: &LedgerCache, now: Millis) -> impl Iterator<Item = Value> {
        let holds_all =
            self.is_current(now) && self.time_since_end(cache).is_none_or(|ago| ago < RELEASE_DELAY);
        let holds_addresses = self.is_valid_update() && self.age(now) < LONGEST_WRITE && self.is_open(cache);
        self.values.iter().copied().filter(move |value| match value {
            Value::Port(_) => holds_all,
            Value::Address(_) => holds_addresses || (holds_all && !self.is_rolled_back(*value, cache)),
        })
    }

    /// Whether this is the claim of an address for an update that is recent enough to be stored, and is not known to have failed.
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
    pub(super) fn matters(&self, cache: &LedgerCache, now: Millis) -> bool {
        self.is_current(now)
            || self.is_overdue(cache, now)
            || (self.age(now) < LONGEST_WRITE && self.is_valid_update() && self.is_open(cache))
            || self.leaked(cache, now).next().is_some()
    }

    pub(super) const fn is_valid_update(&self) -> bool {
        self.base.is_some() && matches!(self.outcome, Outcome::Unknown | Outcome::Conflicted)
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

    /// How long ago the create was rolled back or the Service released a value, if that has been seen.
    fn time_since_end(&self, cache: &LedgerCache) -> Option<Duration> {
        let is_released = |value: &&Value| {
            self.was_stored_and_released(**value, cache) || self.is_rolled_back(**value, cache)
        };
        let (_, at) = cache.releases.recent.get(self.values.iter().find(is_released)?)?;
        Some(at.elapsed())
    }

    fn was_stored_and_released(&self, value: Value, cache: &LedgerCache) -> bool {
        cache.releases.recent.get(&value).is_some_and(|(by, _)| by.services > self.seen.services)
    }

    fn is_rolled_back(&self, value: Value, cache: &LedgerCache) -> bool {
        self.base.is_none()
            && cache.releases.recent.get(&value).is_some_and(|(by, _)| by.addresses > self.seen.addresses)
    }
}
