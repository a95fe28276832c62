//! The values that replicas have handed out, and that the API server may not have stored yet.
//!
//! A *claim* lists the values of one request, and *holds* them so that no other request gets them. An update is *overtaken* if another
//! write changes the Service first. The API server may then *leak* the update's values: they stay allocated although no Service has them.
//!
//! Each replica lists its claims in its own annotation of one Lease. The response to its patch shows the other replicas' claims as of
//! that write, so if two replicas claim the same value, the second replica finds out before it responds to the API server.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use service_allocators::ServiceKey;
use service_allocators::pools::Value;

use super::annotation;
use super::claim::{Claim, LONGEST_WRITE, Millis, Outcome};
use crate::ledger::{LedgerCache, RELEASE_DELAY};

/// A replica starts a new annotation this often, so that old annotations can be removed without racing their writers.
const EPOCH: Millis = 20_000;
/// If this many consecutive updates of one Service seem overtaken, they were probably denied instead, so their values have not leaked.
///
/// A quota or another webhook may deny an update. If another write follows, the denial looks like a conflict. But real conflicts rarely
/// happen more than twice in a row.
pub(super) const MAX_OVERTAKEN: usize = 3;
const PREFIX: &str = "claims.service-control-plane.io/";

/// Claims by Service, and then by base, which is the resource version that an update changes.
///
/// A Service whose updates keep being denied can have thousands of claims, but only claims with the same base replace or cancel each
/// other.
#[derive(Debug, Default)]
struct ByService(HashMap<ServiceKey, BTreeMap<Option<u64>, Vec<Claim>>>);

impl ByService {
    fn of(&self, service: &ServiceKey) -> impl Iterator<Item = &Claim> {
        self.0.get(service).into_iter().flat_map(BTreeMap::values).flatten()
    }

    fn of_mut(&mut self, service: &ServiceKey) -> impl Iterator<Item = &mut Claim> {
        self.0.get_mut(service).into_iter().flat_map(BTreeMap::values_mut).flatten()
    }

    /// The claims with the same Service and base as `claim`.
    fn related_to(&self, claim: &Claim) -> &[Claim] {
        self.0.get(&claim.service).and_then(|by_base| by_base.get(&claim.base)).map_or(&[], Vec::as_slice)
    }

    fn contains(&self, claim: &Claim) -> bool {
        self.related_to(claim).contains(claim)
    }

    fn has_conflicts_of(&self, other: &Self) -> bool {
        other.iter().filter(|claim| claim.outcome == Outcome::Conflicted).all(|claim| self.contains(claim))
    }

    fn push(&mut self, claim: Claim) {
        self.0.entry(claim.service.clone()).or_default().entry(claim.base).or_default().push(claim);
    }

    fn remove(&mut self, claim: &Claim) {
        if let Some(related) = self.0.get_mut(&claim.service).and_then(|by_base| by_base.get_mut(&claim.base))
        {
            related.retain(|other| other != claim);
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Claim> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }
}

/// The claims of all replicas, as one replica knows them.
#[derive(Debug, Default)]
pub(super) struct Claims {
    replica: String,
    /// The claims that this replica publishes. Its annotation may omit some of them.
    own: ByService,
    others: ByService,
    /// The keys of the old annotations that the next patch removes.
    obsolete: Vec<String>,
    /// Whether this replica has added or dropped a conflict since it last wrote the Lease. A replica that starts later can learn of a
    /// conflict only from the Lease.
    pub(super) must_publish: bool,
    /// Whether the Lease lacks the claim of a request in flight, because it did not fit.
    pub(super) are_incomplete: bool,
}

impl Claims {
    pub(super) fn new(replica: u64) -> Self {
        Self { replica: format!("{replica:016x}"), ..Self::default() }
    }

    pub(super) fn add(&mut self, claim: Claim) {
        self.own.push(claim);
    }

    pub(super) fn withdraw(&mut self, claim: &Claim) {
        self.own.remove(claim);
    }

    /// Removes values from this replica's claims for a Service, because the webhook was invoked again and chose other values.
    pub(super) fn release(&mut self, service: &ServiceKey, is_unused: impl Fn(&Value) -> bool) {
        for claim in self.own.of_mut(service) {
            claim.values.retain(|value| !is_unused(value));
        }
    }

    /// Forgets the claims that can no longer affect which values the webhook chooses.
    ///
    /// The claim of a retry or a rejection overrides an earlier claim. The overriding claim is kept while another replica still publishes
    /// the earlier claim, which would otherwise look like a leak.
    pub(super) fn expire(&mut self, cache: &LedgerCache, now: Millis) {
        let mut kept = ByService::default();
        for claim in self.own.iter().filter(|claim| !self.is_cancelled(claim)) {
            let is_needed =
                || claim.can_affect_a_choice(cache, now) || self.overrides_another(claim, cache, now);
            if claim.is_current(now) || (is_needed() && !self.is_replaced(claim)) {
                kept.push(claim.clone());
            }
        }
        // Every replica that has seen a conflict publishes it. Another replica's current claim is skipped, because that replica may still
        // withdraw it.
        let mut conflicts = BTreeMap::new();
        for claim in self.effective(cache, now).filter(|claim| claim.leaked(cache, now).next().is_some()) {
            if kept.contains(claim) || !claim.is_current(now) {
                kept.remove(claim);
                let newest = conflicts.entry((&claim.service, &claim.values)).or_insert(claim);
                if newest.at <= claim.at {
                    *newest = claim;
                }
            }
        }
        for claim in conflicts.into_values() {
            kept.push(Claim { outcome: Outcome::Conflicted, ..claim.clone() });
        }
        self.must_publish |= !kept.has_conflicts_of(&self.own) || !self.own.has_conflicts_of(&kept);
        self.own = kept;
    }

    fn overrides_another(&self, claim: &Claim, cache: &LedgerCache, now: Millis) -> bool {
        let mut others = self.others.related_to(claim).iter();
        others.any(|other| {
            (claim.replaces(other) || claim.cancels(other)) && other.can_affect_a_choice(cache, now)
        })
    }

    fn is_replaced(&self, claim: &Claim) -> bool {
        self.related_to(claim).any(|later| later.replaces(claim))
    }

    fn is_cancelled(&self, claim: &Claim) -> bool {
        claim.is_valid_update() && self.related_to(claim).any(|rejection| rejection.cancels(claim))
    }

    /// All known claims, including claims that have ended.
    pub(super) fn all(&self) -> impl Iterator<Item = &Claim> {
        self.own.iter().chain(self.others.iter())
    }

    /// The claims of one Service. A Service whose name is yet to be generated has no claims.
    pub(super) fn of(&self, service: &ServiceKey) -> impl Iterator<Item = &Claim> {
        let claims = self.own.of(service).chain(self.others.of(service));
        claims.take_while(move |claim| claim.is_for(service))
    }

    /// The claims that can replace or cancel this claim.
    fn related_to(&self, claim: &Claim) -> impl Iterator<Item = &Claim> {
        let claims = self.own.related_to(claim).iter().chain(self.others.related_to(claim));
        claims.take_while(|other| other.is_for(&claim.service))
    }

    /// Whether a claim can still affect a choice, and has been neither replaced nor cancelled.
    fn is_effective(&self, claim: &Claim, cache: &LedgerCache, now: Millis) -> bool {
        (claim.is_current(now) || (claim.can_affect_a_choice(cache, now) && !self.is_replaced(claim)))
            && !self.is_cancelled(claim)
    }

    fn effective(&self, cache: &LedgerCache, now: Millis) -> impl Iterator<Item = &Claim> {
        self.all().filter(move |claim| self.is_effective(claim, cache, now))
    }

    /// The values that the webhook must not choose: those that claims hold, and node ports that were just released.
    pub(super) fn pending(&self, cache: &LedgerCache, now: Millis) -> Vec<Value> {
        let recent = self.all().filter(|claim| claim.age(now) < LONGEST_WRITE);
        let held = recent
            .filter(|claim| self.is_effective(claim, cache, now))
            .flat_map(|claim| claim.held(cache, now));
        held.chain(cache.releases.ports_released_within(RELEASE_DELAY)).collect()
    }

    /// The values of expired claims whose requests may still be in flight.
    pub(super) fn overdue(&self, cache: &LedgerCache, now: Millis) -> Vec<Value> {
        let overdue =
            self.all().filter(|claim| claim.is_overdue(cache, now) && self.is_effective(claim, cache, now));
        overdue.flat_map(|claim| claim.values.iter().copied()).collect()
    }

    /// The values that the API server may have leaked, in ascending order.
    pub(super) fn leaked(&self, cache: &LedgerCache, now: Millis) -> Vec<Value> {
        let mut overtaken_counts: HashMap<ServiceKey, usize> = HashMap::default();
        let mut was_denied = |claim: &Claim| {
            let count = || self.overtaken(&claim.service, cache, now).len();
            claim.base.is_some_and(|base| cache.releases.kept_values_since(&claim.service, base))
                && *overtaken_counts.entry(claim.service.clone()).or_insert_with(count) >= MAX_OVERTAKEN
        };
        let mut leaked = BTreeSet::new();
        for claim in self.all().filter(|claim| claim.is_valid_update()) {
            let values: Vec<Value> = claim.leaked(cache, now).collect();
            if !values.is_empty() && self.is_effective(claim, cache, now) && !was_denied(claim) {
                leaked.extend(values);
            }
        }
        leaked.into_iter().collect()
    }

    /// The claims for this Service whose requests may still be stored.
    pub(super) fn in_flight(&self, service: &ServiceKey, cache: &LedgerCache, now: Millis) -> Vec<Claim> {
        let effective_claims = self.of(service).filter(|claim| self.is_effective(claim, cache, now));
        effective_claims.filter(|claim| claim.may_still_be_stored(cache)).cloned().collect()
    }

    /// The values that the API server frees because an update of this Service has just been rejected.
    pub(super) fn rolled_back(&self, service: &ServiceKey, cache: &LedgerCache, now: Millis) -> Vec<Value> {
        self.of(service)
            .filter(|claim| claim.outcome == Outcome::Rejected && claim.is_current(now))
            .flat_map(|claim| claim.never_stored(cache))
            .collect()
    }

    /// The values of each update of this Service that another write overtook, keyed by the update's base version. Only updates since the
    /// last change of the Service's values count.
    pub(super) fn overtaken(
        &self,
        service: &ServiceKey,
        cache: &LedgerCache,
        now: Millis,
    ) -> BTreeMap<u64, Vec<Value>> {
        self.of(service)
            .filter(|claim| self.is_effective(claim, cache, now))
            .filter_map(|claim| Some((claim.base?, claim.leaked(cache, now).collect::<Vec<_>>())))
            .filter(|(base, values)| !values.is_empty() && cache.releases.kept_values_since(service, *base))
            .collect()
    }

    /// Whether any replica holds the value for another Service.
    pub(super) fn is_contested(
        &self,
        value: Value,
        service: &ServiceKey,
        cache: &LedgerCache,
        now: Millis,
    ) -> bool {
        self.all()
            .filter(|claim| claim.values.contains(&value) && !claim.is_for(service))
            .filter(|claim| (claim.is_current(now) || !self.is_replaced(claim)) && !self.is_cancelled(claim))
            .any(|claim| claim.held(cache, now).any(|held| held == value))
    }

    /// The annotations to merge into the Lease; `None` removes an annotation.
    pub(super) fn encode(&self, cache: &LedgerCache, now: Millis) -> BTreeMap<String, Option<String>> {
        let text = annotation::text(self.own.iter(), cache, now);
        let own = (format!("{PREFIX}{}-{}", self.replica, now / EPOCH), Some(text));
        self.obsolete.iter().map(|key| (key.clone(), None)).chain([own]).collect()
    }

    /// Reads the annotations of the Lease. The next patch removes the annotations of idle or dead replicas, so this replica adopts their
    /// claims. That way the knowledge of a leak outlives the replica that admitted the update.
    pub(super) fn decode(&mut self, annotations: &BTreeMap<String, String>, now: Millis) {
        self.others = ByService::default();
        self.obsolete.clear();
        self.are_incomplete = false;
        for (key, text) in annotations {
            let Some((replica, epoch)) = key.strip_prefix(PREFIX).and_then(|name| name.split_once('-'))
            else {
                continue;
            };
            let oldest = if replica == self.replica { now / EPOCH } else { now / EPOCH - 1 };
            let is_obsolete = epoch.parse().unwrap_or(0) < oldest;
            if is_obsolete {
                self.obsolete.push(key.clone());
            } else if text.starts_with(annotation::INCOMPLETE) {
                self.are_incomplete = true;
            }
            if replica == self.replica {
                continue;
            }
            for claim in text.lines().filter_map(Claim::parse) {
                if is_obsolete && !self.own.contains(&claim) {
                    self.own.push(claim.clone());
                }
                // Every replica publishes the conflicts that it knows of, so duplicates are skipped.
                if claim.outcome != Outcome::Conflicted || !self.others.contains(&claim) {
                    self.others.push(claim);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rstest::rstest;
    use serde_json::json;
    use service_allocators::{NodePortRange, PortSharing};

    use super::*;
    use crate::ledger::{Changes, Ledger, Mode, ResourceVersions};

    const NOW: Millis = 1_000_000;
    const EXPIRED: Millis = NOW + 5001;
    const PORT: Value = Value::Port(30001);

    fn ledger() -> Ledger {
        let ledger = Ledger::new(NodePortRange::default(), PortSharing::WithinService, |_: Changes| {});
        ledger.with(|cache| cache.set_mode(Mode::Admit));
        ledger
    }

    fn create_claim(values: &[Value]) -> Claim {
        let (seen, service) =
            (ResourceVersions { services: 7, addresses: 9 }, ServiceKey::new("shop", "web"));
        Claim { at: NOW, seen, service, values: values.to_vec(), base: None, outcome: Outcome::Unknown }
    }

    fn update_claim(values: &[Value]) -> Claim {
        Claim { base: Some(7), ..create_claim(values) }
    }

    fn store_service(cache: &mut LedgerCache, version: u64, node_port: u16) {
        let metadata = json!({"namespace": "shop", "name": "web", "resourceVersion": version.to_string()});
        let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": node_port}]});
        cache.set_service(&serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap(), 0);
    }

    fn lease(claims: &Claims, now: Millis) -> BTreeMap<String, String> {
        let annotations = ledger().with(|cache| claims.encode(cache, now));
        annotations.into_iter().filter_map(|(key, text)| Some((key, text?))).collect()
    }

    /// A second replica that reads the first replica's claim from the Lease at `now`.
    fn replica_that_read(claim: Claim, now: Millis) -> Claims {
        let (mut first, mut second) = (Claims::new(1), Claims::new(2));
        first.add(claim);
        second.decode(&lease(&first, NOW), now);
        second
    }

    #[tokio::test(start_paused = true)]
    async fn other_replicas_respect_a_claim_until_its_request_is_rolled_back() {
        let (address, ledger) = (Value::parse("fd00::5").unwrap(), ledger());
        let service = ServiceKey::new("shop", "web\n1 1");
        let second = replica_that_read(Claim { service, ..create_claim(&[address, PORT]) }, NOW);
        ledger.with(|cache| {
            assert!(second.is_contested(PORT, &ServiceKey::new("shop", "api"), cache, NOW));
            cache.releases.note_deleted_ip_address(address, 9);
            assert_eq!(
                second.pending(cache, NOW),
                [address, PORT],
                "the deletion of an older IPAddress does not end the claim"
            );
            cache.releases.note_deleted_ip_address(address, 10);
            assert_eq!(second.pending(cache, NOW), [PORT]);
        });
        tokio::time::advance(RELEASE_DELAY).await;
        assert_eq!(ledger.with(|cache| second.pending(cache, NOW)), []);
    }

    #[test]
    fn another_replica_avoids_an_expired_claim_until_its_request_must_have_ended() {
        let second = replica_that_read(create_claim(&[PORT]), EXPIRED);
        ledger().with(|cache| {
            assert_eq!(
                (second.pending(cache, EXPIRED), second.overdue(cache, EXPIRED)),
                (vec![], vec![PORT])
            );
            assert_eq!(second.overdue(cache, NOW + 60_000), []);
            cache.releases.note_release_by_service(PORT, 8);
            assert_eq!(
                second.overdue(cache, EXPIRED),
                [],
                "the claim ends once its Service was stored and deleted"
            );
        });
    }

    #[test]
    fn an_update_holds_its_address_for_as_long_as_it_can_be_stored() {
        let address = Value::parse("10.96.0.5").unwrap();
        let second = replica_that_read(update_claim(&[address, PORT]), NOW);
        ledger().with(|cache| {
            store_service(cache, 7, 30000);
            cache.releases.note_deleted_ip_address(address, 10);
            assert_eq!(second.pending(cache, NOW), [address, PORT]);
            assert_eq!(second.pending(cache, NOW + 34_000), [address]);
            assert_eq!(second.pending(cache, NOW + 35_000), []);
        });
    }

    #[test]
    fn leaked_reports_only_a_valid_update_that_conflicted_with_another_write() {
        let valid = replica_that_read(update_claim(&[PORT]), NOW);
        let invalid =
            replica_that_read(Claim { outcome: Outcome::ExpectedToFail, ..update_claim(&[PORT]) }, NOW);
        ledger().with(|cache| {
            store_service(cache, 7, 30000);
            assert_eq!(valid.leaked(cache, NOW), [], "the update may still be stored");
            store_service(cache, 8, 30000);
            assert_eq!((valid.leaked(cache, NOW), invalid.leaked(cache, NOW)), (vec![PORT], vec![]));
            assert_eq!(valid.leaked(cache, NOW + 20_000), [], "the other write came long after the update");
            for (version, port) in [(9, 30001), (10, 30000)] {
                store_service(cache, version, port);
                assert_eq!(valid.leaked(cache, NOW), [], "the port has been allocated since");
            }
        });
    }

    #[rstest]
    #[case::after_requests_stop_waiting_for_it(NOW + 1001)]
    #[case::after_its_lifetime(EXPIRED)]
    #[tokio::test(start_paused = true)]
    async fn a_retry_on_another_replica_replaces_the_rejected_update(#[case] at: Millis) {
        let (mut second, ledger) = (replica_that_read(update_claim(&[PORT]), NOW), ledger());
        second.add(Claim { at, ..update_claim(&[Value::Port(30002)]) });
        let is_held =
            ledger.with(|cache| second.is_contested(PORT, &ServiceKey::new("shop", "api"), cache, at));
        assert_eq!(is_held, at < EXPIRED, "the first claim holds its port until it expires");
        ledger.with(|cache| {
            [(7, 30000), (8, 30002)].map(|(version, port)| store_service(cache, version, port))
        });
        tokio::time::advance(Duration::from_secs(10)).await;
        let now = EXPIRED + 10_000;
        ledger.with(|cache| {
            second.expire(cache, now);
            assert_eq!((second.leaked(cache, now), second.overdue(cache, now)), (vec![], vec![]));
        });
    }

    #[test]
    fn an_update_that_another_replica_rejected_has_not_leaked() {
        let mut second =
            replica_that_read(Claim { outcome: Outcome::Rejected, ..update_claim(&[PORT]) }, NOW);
        second.add(update_claim(&[PORT]));
        ledger().with(|cache| {
            store_service(cache, 7, 30000);
            store_service(cache, 8, 30000);
            assert_eq!((second.leaked(cache, NOW), second.pending(cache, NOW)), (vec![], vec![PORT]));
            assert_eq!(second.rolled_back(&ServiceKey::new("shop", "web"), cache, NOW), [PORT]);
            second.expire(cache, NOW);
            assert_eq!(second.own.iter().next(), None);
        });
    }

    #[test]
    fn a_conflict_must_be_published_once_when_it_is_seen_and_again_when_it_is_disproved() {
        let mut claims = Claims::new(1);
        claims.add(update_claim(&[PORT]));
        let must_publish = |claims: &mut Claims, cache: &LedgerCache| {
            claims.expire(cache, NOW);
            std::mem::take(&mut claims.must_publish)
        };
        ledger().with(|cache| {
            store_service(cache, 7, 30000);
            assert!(!must_publish(&mut claims, cache));
            store_service(cache, 8, 30000);
            assert_eq!([(); 2].map(|()| must_publish(&mut claims, cache)), [true, false]);
            claims.others.push(Claim { outcome: Outcome::Rejected, ..update_claim(&[PORT]) });
            assert_eq!([(); 2].map(|()| must_publish(&mut claims, cache)), [true, false]);
        });
    }

    #[test]
    fn an_old_claim_does_not_replace_a_new_one() {
        let mut second = replica_that_read(create_claim(&[PORT]), NOW);
        second.add(Claim { at: NOW - 100_000, ..create_claim(&[Value::Port(30002)]) });
        assert!(ledger().with(|cache| second.is_contested(
            PORT,
            &ServiceKey::new("shop", "api"),
            cache,
            NOW
        )));
    }

    #[test]
    fn a_retry_does_not_end_the_hold_on_an_address() {
        let address = Value::parse("10.96.0.5").unwrap();
        let mut second = replica_that_read(update_claim(&[address]), NOW);
        second.add(Claim { at: EXPIRED, outcome: Outcome::ExpectedToFail, ..update_claim(&[address]) });
        ledger().with(|cache| {
            store_service(cache, 7, 30000);
            assert_eq!(second.pending(cache, NOW + 20_000), [address]);
        });
    }

    #[test]
    fn a_new_replica_does_not_mistake_a_finished_update_for_a_leak() {
        ledger().with(|cache| {
            store_service(cache, 9, 30000);
            assert_eq!(replica_that_read(update_claim(&[PORT]), EXPIRED).leaked(cache, EXPIRED), []);
        });
    }

    #[test]
    fn a_replica_adopts_the_claims_of_a_dead_replica_and_still_reports_their_leaks() {
        let now = NOW + 5 * EPOCH;
        let (mut second, mut third) = (
            replica_that_read(Claim { outcome: Outcome::Conflicted, ..update_claim(&[PORT]) }, now),
            Claims::new(3),
        );
        ledger().with(|cache| {
            store_service(cache, 8, 30000);
            second.expire(cache, now);
            assert_eq!(second.encode(cache, now)[&format!("{PREFIX}{:016x}-{}", 1, NOW / EPOCH)], None);
            third.decode(&lease(&second, now), now);
            assert_eq!((third.pending(cache, now), third.leaked(cache, now)), (vec![], vec![PORT]));
            second.expire(cache, NOW + 600_000);
            assert_eq!(second.own.iter().next(), None);
        });
    }

    /// Outside the pools, each retry of a denied update claims a new port, and that claim is kept for ten minutes.
    #[test]
    fn leaked_ignores_thousands_of_denied_updates_but_reports_the_leak_of_another_service() {
        let mut claims = Claims::new(1);
        let service = ServiceKey::new("shop", "api");
        claims.add(Claim { service, base: Some(3), outcome: Outcome::Conflicted, ..update_claim(&[PORT]) });
        ledger().with(|cache| {
            store_service(cache, 99, 30000);
            for attempt in 100..2600 {
                store_service(cache, attempt.into(), 30000);
                claims.add(Claim {
                    base: Some(attempt.into()),
                    ..update_claim(&[Value::Port(30000 + attempt)])
                });
            }
            store_service(cache, 2600, 30000);
            claims.expire(cache, EXPIRED);
            assert_eq!(claims.overtaken(&ServiceKey::new("shop", "web"), cache, EXPIRED).len(), 2500);
            assert_eq!(claims.leaked(cache, EXPIRED), [PORT]);
        });
    }

    #[test]
    fn only_the_newest_conflict_over_the_same_values_is_kept() {
        let newest = Claim { at: NOW + 1, base: Some(8), ..update_claim(&[PORT]) };
        let mut second = replica_that_read(update_claim(&[PORT]), NOW);
        second.add(newest.clone());
        ledger().with(|cache| {
            for version in 7..=9 {
                store_service(cache, version, 30000);
            }
            second.expire(cache, EXPIRED);
        });
        let kept: Vec<&Claim> = second.own.iter().collect();
        assert_eq!(kept, [&Claim { outcome: Outcome::Conflicted, ..newest }]);
    }

    /// Adds more claims than an annotation can hold.
    fn overfill_annotation(claims: &mut Claims, claim: impl Fn(u16) -> Claim) {
        for number in 1..1000 {
            claims.add(Claim { values: vec![Value::Port(31000 + number)], ..claim(number) });
        }
    }

    fn read_by_another_replica(claims: &Claims, now: Millis) -> Claims {
        let mut reader = Claims::new(2);
        reader.decode(&lease(claims, now), now);
        reader
    }

    #[rstest]
    #[case::creates(None, Outcome::Unknown)]
    #[case::denied_updates(Some(3), Outcome::Conflicted)]
    fn a_full_annotation_keeps_the_addresses_claimed_by_updates(
        #[case] base: Option<u64>,
        #[case] outcome: Outcome,
    ) {
        let (mut claims, now) = (Claims::new(1), NOW + 30_000);
        let addresses: Vec<Value> =
            (1..500).map(|host| Value::parse(&format!("fd00::{host}")).unwrap()).collect();
        for address in &addresses {
            claims.add(update_claim(&[*address]));
        }
        overfill_annotation(&mut claims, |number| {
            let service = ServiceKey::new("shop", format!("api-{number}"));
            Claim { at: now - 1, service, base, outcome, ..create_claim(&[]) }
        });
        claims.add(Claim { at: now, service: ServiceKey::new("shop", "new"), ..create_claim(&[PORT]) });

        let reader = read_by_another_replica(&claims, now);
        let pending = ledger().with(|cache| {
            store_service(cache, 7, 30000);
            reader.pending(cache, now)
        });
        assert_eq!(addresses.iter().find(|address| !pending.contains(address)), None);
        assert!(pending.contains(&PORT), "the addresses do not displace a new claim");
        assert!(reader.all().count() < claims.all().count(), "some of the other claims are omitted");
    }

    #[test]
    fn the_denied_updates_of_one_service_do_not_displace_the_leak_of_another() {
        let (mut claims, now) = (Claims::new(1), NOW + 100_000);
        let leak = Claim { outcome: Outcome::Conflicted, ..update_claim(&[PORT]) };
        claims.add(leak.clone());
        overfill_annotation(&mut claims, |number| Claim {
            at: NOW + Millis::from(number),
            service: ServiceKey::new("shop", "api"),
            base: Some(number.into()),
            ..leak.clone()
        });
        assert!(read_by_another_replica(&claims, now).all().any(|claim| *claim == leak));
    }

    #[test]
    fn a_full_annotation_keeps_current_claims_before_older_ones() {
        let (mut claims, now) = (Claims::new(1), NOW + 100_000);
        overfill_annotation(&mut claims, |number| Claim {
            service: ServiceKey::new("shop", format!("api-{number}")),
            outcome: Outcome::Conflicted,
            ..update_claim(&[])
        });
        for port in 30000..30100 {
            claims.add(Claim {
                at: now,
                service: ServiceKey::new("shop", ""),
                ..create_claim(&[Value::Port(port)])
            });
        }
        let reader = read_by_another_replica(&claims, now);
        assert_eq!(reader.all().filter(|claim| claim.is_current(now)).count(), 100);
    }

    #[rstest]
    #[case::current(NOW, Outcome::Unknown, false, true)]
    #[case::overdue(EXPIRED, Outcome::Unknown, false, true)]
    #[case::abandoned_by_the_server(NOW + 35_000, Outcome::Unknown, false, false)]
    #[case::invalid(NOW, Outcome::ExpectedToFail, false, false)]
    #[case::stored_under_a_generated_name(NOW, Outcome::Unknown, true, false)]
    fn a_full_annotation_says_whether_it_omits_a_request_in_flight(
        #[case] now: Millis,
        #[case] outcome: Outcome,
        #[case] is_stored: bool,
        #[case] expected: bool,
    ) {
        let (mut claims, mut reader) = (Claims::new(1), Claims::new(2));
        claims.add(Claim { service: ServiceKey::new("shop", ""), outcome, ..create_claim(&[PORT]) });
        overfill_annotation(&mut claims, |number| Claim {
            at: NOW + 1,
            service: ServiceKey::new("shop", format!("api-{number}")),
            outcome: if now == NOW { Outcome::ExpectedToFail } else { Outcome::Conflicted },
            ..create_claim(&[])
        });
        let annotations = ledger().with(|cache| {
            store_service(cache, 8, if is_stored { 30001 } else { 30000 });
            claims.encode(cache, now + 2)
        });
        let annotations = annotations.into_iter().map(|(key, text)| (key, text.unwrap())).collect();
        reader.decode(&annotations, now);
        assert_eq!(reader.are_incomplete, expected);

        // The annotation stays in the Lease until the next request, which may come days after the burst.
        for replica in [&mut claims, &mut reader] {
            replica.decode(&annotations, now + 2 * EPOCH);
            assert!(!replica.are_incomplete);
        }
    }

    #[test]
    fn the_claims_of_release_0_3_are_read_as_creates() {
        assert_eq!(Claim::parse("1000000 7 9 shop/web 30001"), Some(create_claim(&[PORT])));
    }
}
