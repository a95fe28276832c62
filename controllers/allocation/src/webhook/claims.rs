//! The values that replicas have handed out, and that the API server may not have stored yet.
//!
//! Each replica lists its claims in its own annotation of one Lease. The response to its patch shows the other replicas'
//! claims as of that write, so of two replicas that claim one value, the second finds out before it responds.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use service_allocators::ServiceKey;
use service_allocators::pools::Value;

use crate::ledger::{Cursor, LONGEST_REQUEST, Releases};

/// Milliseconds since 1970.
pub(super) type Millis = i64;

/// How long a claim keeps its values from other requests if nothing is seen of its own. After that it is overdue.
const LIFETIME: Millis = 5000;
/// A replica starts a new annotation this often, so that old ones can be removed without racing their writers.
const EPOCH: Millis = 20_000;
/// kube-apiserver frees node ports only after the deletion of their Service shows in watches.
const RELEASE_DELAY: Duration = Duration::from_secs(1);
/// The size at which an annotation omits older claims. All annotations of an object are limited to 256 KiB.
const MAX_BYTES: usize = 16 * 1024;
const PREFIX: &str = "claims.service-control-plane.io/";

/// The values of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) at: Millis,
    /// What the replica had seen. A newer object with one of the values is the outcome of this request.
    pub(super) cursor: Cursor,
    pub(super) service: ServiceKey,
    pub(super) values: Vec<Value>,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The API server has not validated the name yet.
        let name: String =
            self.service.to_string().chars().filter(char::is_ascii_graphic).take(127).collect();
        write!(f, "{} {} {} {name}", self.at, self.cursor.services, self.cursor.addresses)?;
        self.values.iter().try_for_each(|value| write!(f, " {value}"))
    }
}

impl Claim {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        let at = fields.next()?.parse().ok()?;
        let cursor =
            Cursor { services: fields.next()?.parse().ok()?, addresses: fields.next()?.parse().ok()? };
        let (namespace, name) = fields.next()?.split_once('/')?;
        Some(Self {
            at,
            cursor,
            service: ServiceKey::new(namespace, name),
            values: fields.filter_map(Value::parse).collect(),
        })
    }

    fn is_current(&self, now: Millis) -> bool {
        (now - LIFETIME..now + EPOCH).contains(&self.at)
    }

    /// `None` if its request must have ended.
    fn age(&self, now: Millis) -> Option<Duration> {
        let age = Duration::from_millis(u64::try_from(now.saturating_sub(self.at)).unwrap_or(0));
        (age < LONGEST_REQUEST && self.at < now + EPOCH).then_some(age)
    }

    /// How long ago the request was rolled back or its Service deleted, if that has been seen.
    fn ended(&self, releases: &Releases) -> Option<Duration> {
        let mut released = self.values.iter().filter_map(|value| releases.recent.get(value));
        released
            .find(|(by, _)| by.services > self.cursor.services || by.addresses > self.cursor.addresses)
            .map(|(_, at)| at.elapsed())
    }

    /// The values that the claim still keeps from other requests.
    fn held(&self, releases: &Releases) -> impl Iterator<Item = Value> {
        let over = self.ended(releases).is_some_and(|ago| ago >= RELEASE_DELAY);
        self.values.iter().copied().filter(move |value| {
            !over && releases.recent.get(value).is_none_or(|(by, _)| by.addresses <= self.cursor.addresses)
        })
    }
}

/// The claims of all replicas, as one replica knows them.
#[derive(Debug)]
pub(super) struct Claims {
    replica: String,
    own: Vec<Claim>,
    others: Vec<Claim>,
    obsolete: Vec<String>,
}

impl Claims {
    pub(super) fn new(replica: u64) -> Self {
        Self { replica: format!("{replica:016x}"), own: Vec::new(), others: Vec::new(), obsolete: Vec::new() }
    }

    pub(super) fn add(&mut self, claim: Claim) {
        self.own.push(claim);
    }

    pub(super) fn withdraw(&mut self, claim: &Claim) {
        self.own.retain(|own| own != claim);
    }

    /// Gives up values that a reinvocation no longer chose.
    pub(super) fn release(&mut self, service: &ServiceKey, is_unused: impl Fn(&Value) -> bool) {
        for claim in self.own.iter_mut().filter(|claim| claim.service == *service) {
            claim.values.retain(|value| !is_unused(value));
        }
    }

    /// Forgets this replica's expired claims, except those of requests that may still be in flight.
    pub(super) fn expire(&mut self, releases: &Releases, now: Millis, is_stored: impl Fn(&Value) -> bool) {
        self.own.retain(|claim| {
            claim.is_current(now)
                || (claim.age(now).is_some()
                    && claim.ended(releases).is_none()
                    && !claim.values.iter().all(&is_stored))
        });
        self.others.retain(|claim| claim.age(now).is_some());
    }

    /// The values of expired claims whose requests may still be in flight. `now` must be the current time.
    pub(super) fn overdue(&self, releases: &Releases, now: Millis) -> Vec<Value> {
        // The end of a claim that is older than the last list may have been missed.
        let watched = releases.listed.map_or(Duration::MAX, |at| at.elapsed());
        let expired = self.own.iter().chain(&self.others).filter(|claim| !claim.is_current(now));
        expired
            .filter(|claim| {
                claim.age(now).is_some_and(|age| age < watched) && claim.ended(releases).is_none()
            })
            .flat_map(|claim| claim.values.iter().copied())
            .collect()
    }

    /// The values of all known claims, including those that have ended.
    pub(super) fn values(&self) -> impl Iterator<Item = Value> {
        self.own.iter().chain(&self.others).flat_map(|claim| claim.values.iter().copied())
    }

    /// The values that automatic choice has to avoid.
    pub(super) fn pending(&self, releases: &Releases, now: Millis) -> Vec<Value> {
        let releasing = releases
            .recent
            .iter()
            .filter(|(value, (_, at))| matches!(value, Value::Port(_)) && at.elapsed() < RELEASE_DELAY);
        self.own
            .iter()
            .chain(&self.others)
            .filter(|claim| claim.is_current(now))
            .flat_map(|claim| claim.held(releases))
            .chain(releasing.map(|(value, _)| *value))
            .collect()
    }

    /// Whether a request for this Service was admitted lately, and has not been seen to end.
    pub(super) fn names(&self, service: &ServiceKey, releases: &Releases, now: Millis) -> bool {
        self.open(service, releases, now).next().is_some()
    }

    fn open(&self, service: &ServiceKey, releases: &Releases, now: Millis) -> impl Iterator<Item = &Claim> {
        let named = self.own.iter().chain(&self.others).filter(move |claim| claim.service == *service);
        named.filter(move |claim| claim.is_current(now) && claim.ended(releases).is_none())
    }

    /// How many requests for this Service hold the value and have not been seen to end.
    pub(super) fn count(
        &self,
        value: Value,
        service: &ServiceKey,
        releases: &Releases,
        now: Millis,
    ) -> usize {
        self.open(service, releases, now).filter(|claim| claim.values.contains(&value)).count()
    }

    /// Whether another replica holds the value for another Service.
    pub(super) fn is_contested(
        &self,
        value: Value,
        service: &ServiceKey,
        releases: &Releases,
        now: Millis,
    ) -> bool {
        let mut rivals =
            self.others.iter().filter(|claim| claim.is_current(now) && claim.values.contains(&value));
        rivals.any(|claim| {
            (claim.service != *service || service.name().is_empty())
                && claim.held(releases).any(|held| held == value)
        })
    }

    /// The annotations to merge into the Lease; `None` removes one.
    pub(super) fn encode(&self, now: Millis) -> BTreeMap<String, Option<String>> {
        let mut text = String::new();
        for claim in self.own.iter().rev() {
            if text.len() >= MAX_BYTES {
                break;
            }
            text.extend([&claim.to_string(), "\n"]);
        }
        let own = (format!("{PREFIX}{}-{}", self.replica, now / EPOCH), Some(text));
        self.obsolete.iter().map(|key| (key.clone(), None)).chain([own]).collect()
    }

    /// Reads the annotations of the Lease.
    pub(super) fn decode(&mut self, annotations: &BTreeMap<String, String>, now: Millis) {
        self.others.clear();
        self.obsolete.clear();
        for (key, text) in annotations {
            let Some((replica, epoch)) = key.strip_prefix(PREFIX).and_then(|name| name.split_once('-'))
            else {
                continue;
            };
            let oldest = if replica == self.replica { now / EPOCH } else { now / EPOCH - 1 };
            if epoch.parse().unwrap_or(0) < oldest {
                self.obsolete.push(key.clone());
            } else if replica != self.replica {
                self.others
                    .extend(text.lines().filter_map(Claim::parse).filter(|claim| claim.age(now).is_some()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = 1_000_000;

    fn published(values: &[Value]) -> BTreeMap<String, String> {
        let mut first = Claims::new(1);
        let (cursor, service) = (Cursor { services: 7, addresses: 9 }, ServiceKey::new("shop", "web\n1 1"));
        first.add(Claim { at: NOW, cursor, service, values: values.to_vec() });
        first.encode(NOW).into_iter().map(|(key, text)| (key, text.unwrap())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_claim_binds_other_replicas_until_its_own_request_is_rolled_back() {
        let (address, port) = (Value::parse("fd00::5").unwrap(), Value::Port(30001));
        let (mut second, mut releases) = (Claims::new(2), Releases::default());
        second.decode(&published(&[address, port]), NOW);
        assert!(second.is_contested(port, &ServiceKey::new("shop", "api"), &releases, NOW));
        releases.record(address).addresses = 9;
        assert_eq!(second.pending(&releases, NOW), [address, port], "a late event about the previous holder");
        releases.record(address).addresses = 10;
        assert_eq!(second.pending(&releases, NOW), [port]);
        tokio::time::advance(RELEASE_DELAY).await;
        assert_eq!(second.pending(&releases, NOW), []);
    }

    #[test]
    fn another_replica_avoids_an_expired_claim_until_its_request_must_have_ended() {
        let (port, mut releases, late) = (Value::Port(30001), Releases::default(), NOW + LIFETIME + 1);
        let mut second = Claims::new(2);
        second.decode(&published(&[port]), late);
        assert_eq!((second.pending(&releases, late), second.overdue(&releases, late)), (vec![], vec![port]));
        assert_eq!(second.overdue(&releases, NOW + 60_000), []);
        releases.record(port).services = 8;
        assert_eq!(second.overdue(&releases, late), [], "its Service was stored and deleted");
    }

    #[test]
    fn the_claims_of_a_dead_replica_expire_and_are_removed() {
        let (mut second, lease) = (Claims::new(2), published(&[Value::Port(30001)]));
        second.decode(&lease, NOW);
        assert_eq!(second.pending(&Releases::default(), NOW + LIFETIME + 1), []);
        second.decode(&lease, NOW + 2 * EPOCH);
        assert_eq!(second.encode(NOW + 2 * EPOCH)[lease.keys().next().unwrap()], None);
    }
}
