//! Decides whether a run had faults. It relies on the recorded requests, a test webhook's observations and kube-apiserver's Events, and
//! never on the reasons that our own components give.
//!
//! - The *bare* server is a kube-apiserver without our components that gets the same requests.
//! - A value has *leaked* if it is allocated but no Service has it.
//! - A *member* is a Service that the pool selects. The *ledger* is our set of controllers that audit allocations.
//! - Our webhook *claims* the values that it chooses for a request, so that other requests avoid them.
//! - A *lost attempt* is a pass through admission after which kube-apiserver kept the allocations but did not store the Service.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use service_allocators::pools::{Kind, Value};

use super::client::Record;
use super::exemptions::Exemption;
use super::remains::{Leak, Warning};
use super::script::{Pool, Sequence, Variation, Verb};
use super::witness::Values;

/// According to the manual, a failed request may keep its values claimed for this long.
const CLAIM_LIFETIME: Duration = Duration::from_secs(5);
/// According to the manual, a released value stays unused for this long. A pool's cool-down is counted in whole seconds, so rounding can
/// add one more second.
const RELEASE_DELAY: Duration = Duration::from_secs(1);
/// The ledger reports an inconsistency that has lasted this long.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(2);
const KINDS: [Kind; 3] = [Kind::V4, Kind::V6, Kind::Port];

/// Everything that was observed on one server.
#[derive(Default)]
pub(super) struct Run<'a> {
    /// The requests and their outcomes. Their order is the same in every run of the same seeds.
    pub(super) records: Vec<Record<'a>>,
    pub(super) leaks: BTreeSet<Leak>,
    pub(super) warnings: Vec<Warning>,
    /// The periods in which kube-apiserver may have called a replica that was killed.
    pub(super) outages: Vec<Range<Duration>>,
}

fn overlap(a: &Range<Duration>, b: &Range<Duration>) -> bool {
    a.start <= b.end && b.start <= a.end
}

impl<'a> Run<'a> {
    /// Returns the faults of this run. A failed request is not a fault if it has the same status code in `bare`, the bare server's run.
    pub(super) fn faults_not_explained_by(&self, bare: &Self) -> Vec<String> {
        [
            self.duplicates(),
            self.unexplained_leaks(),
            self.unjustified_events(),
            self.differences(bare),
            self.misplacements(),
        ]
        .concat()
    }

    /// Returns the exemptions (accepted differences from the bare server) that the requests of this run needed.
    pub(super) fn exemptions(&self, bare: &Self) -> Vec<Exemption> {
        let outcomes =
            self.records_with_different_codes(bare).filter_map(|(ours, _)| self.exemption_for_outcome(ours));
        let placements =
            self.records_with_misplaced_values().filter_map(|record| self.exemption_for_placement(record));
        outcomes.chain(placements).collect()
    }

    /// Finds values that two Services held at the same time. It replays the writes in the order of their revisions, so that even a brief
    /// duplicate is found.
    pub(super) fn duplicates(&self) -> Vec<String> {
        let nothing = Values::new();
        let mut writes = BTreeMap::new();
        for record in &self.records {
            writes.extend(record.observation.deleted_at.map(|revision| (revision, (record, &nothing))));
            writes.extend(record.revision.map(|revision| (revision, (record, &record.after))));
        }
        let mut holders: BTreeMap<Value, &Record<'_>> = BTreeMap::new();
        let mut faults = Vec::new();
        for (record, values) in writes.into_values() {
            holders.retain(|_, holder| !holder.is_for(record.sequence));
            for value in values {
                if let Some(holder) = holders.insert(*value, record) {
                    faults.push(format!("duplicate of {value}: {record}\n    after {holder}"));
                }
            }
        }
        faults
    }

    /// Returns the leaks that kube-apiserver did not cause. kube-apiserver causes a leak in two cases: an attempt is lost, or its repair
    /// loop reads an outdated cache and allocates a released value again.
    pub(super) fn unexplained_leaks(&self) -> Vec<String> {
        let by_server = self.leaked_by_server(Duration::MAX);
        let unexplained = self.leaks.iter().filter(|leak| leak.is_ours || !by_server.contains(&leak.value));
        unexplained.map(|leak| format!("leak: {leak:?}{}", self.last_use(&[leak.value].into()))).collect()
    }

    fn leaked_by_server(&self, until: Duration) -> Values {
        let earlier = self.records.iter().filter(|record| record.time.start <= until);
        let lost = earlier.flat_map(Record::lost_attempts).flat_map(|attempt| &attempt.allocated);
        lost.copied().chain(self.repaired_by_server(&["ClusterIPNotAllocated", "PortNotAllocated"])).collect()
    }

    /// Returns the values that kube-apiserver has repaired, according to its Events with one of the given `reasons`.
    ///
    /// kube-apiserver merges the Events about one revision of a Service. So an Event that names one address stands for all addresses of
    /// that revision, and an Event that names one port stands for all of its ports.
    fn repaired_by_server(&self, reasons: &[&str]) -> Values {
        let is_port = |value: &Value| value.kind() == Kind::Port;
        let mut repaired = Values::new();
        for warning in
            self.warnings.iter().filter(|event| !event.is_ours && reasons.contains(&&*event.reason))
        {
            for named in warning.values() {
                let of_service = self.records.iter().filter(|record| record.sequence.name == warning.object);
                let revisions =
                    of_service.map(|record| &record.after).filter(|values| values.contains(&named));
                repaired.extend(revisions.flatten().filter(|value| is_port(value) == is_port(&named)));
                repaired.insert(named);
            }
        }
        repaired
    }

    fn last_use(&self, values: &Values) -> String {
        let users = self.records.iter().filter(|record| !record.before.is_disjoint(values));
        let last = users.max_by_key(|record| record.time.end);
        last.map_or_default(|record| format!("\n    last held until {record}"))
    }

    fn unjustified_events(&self) -> Vec<String> {
        let unjustified =
            self.warnings.iter().filter(|warning| warning.is_ours && !self.is_justified(warning));
        unjustified
            .map(|warning| format!("false Event: {warning:?}{}", self.last_use(&warning.values())))
            .collect()
    }

    fn is_justified(&self, warning: &Warning) -> bool {
        let candidates: Values = match &*warning.reason {
            "ClusterIPNotAllocated" => self.freed_while_in_use(),
            "IPAddressNotAllocated" | "IPAddressWrongReference" => self.leaked_by_server(Duration::MAX),
            "OutsidePool" | "PoolFallback" | "ExclusivePoolViolated" => {
                self.records.iter().flat_map(misplaced).collect()
            }
            // The Event names the value that the Service got instead of its reserved one.
            "ReservationUnused" if warning.object == Pool::RESERVATION_OWNER => {
                let of_owner = self.records.iter().filter(|record| record.sequence.name == warning.object);
                of_owner.flat_map(misplaced).collect()
            }
            "EightyPercentUsed" | "NinetyPercentUsed" | "Full" => {
                return self.reached_eighty_percent(&warning.object);
            }
            _ => return false,
        };
        !candidates.is_disjoint(&warning.values())
    }

    /// Returns the values that kube-apiserver may have freed while a Service still had them, for longer than is normal during an update.
    fn freed_while_in_use(&self) -> Values {
        let mut values = self.repaired_by_server(&["IPAddressWrongReference"]);
        for record in &self.records {
            values.extend(record.lost_attempts().iter().flat_map(|attempt| &attempt.released));
            if record.time.start + REPORT_DELAY <= record.time.end {
                values.extend(&record.before - &record.after);
            }
        }
        values
    }

    /// Whether the demand for a pool ever reached 80% of the pool's size.
    fn reached_eighty_percent(&self, name: &str) -> bool {
        self.records.iter().filter(|record| record.script.namespace == name).any(|record| {
            KINDS.into_iter().any(|kind| 5 * self.demand(record, kind) >= 4 * record.script.pool.size(kind))
        })
    }

    /// The requests that ended differently on the bare server, each paired with the bare server's record of the same request.
    fn records_with_different_codes<'r>(
        &'r self,
        bare: &'r Self,
    ) -> impl Iterator<Item = (&'r Record<'a>, &'r Record<'a>)> {
        self.records.iter().zip(&bare.records).filter(|(ours, bare)| ours.code != bare.code)
    }

    fn differences(&self, bare: &Self) -> Vec<String> {
        self.records_with_different_codes(bare)
            .filter(|(ours, _)| self.exemption_for_outcome(ours).is_none())
            .map(|(ours, bare)| {
                let leaks: Vec<String> = self
                    .leaks_behind_rejection(ours)
                    .map(|other| format!("\n    leaked by {other}"))
                    .collect();
                format!("different outcome: {ours}\n    bare: {bare}{}", leaks.concat())
            })
            .collect()
    }

    fn exemption_for_outcome(&self, record: &Record<'_>) -> Option<Exemption> {
        let pool = &record.script.pool;
        let must_use_pool = record.sequence.is_member && !pool.allows_fallback;
        let is_full = must_use_pool && KINDS.into_iter().any(|kind| self.demand_exceeds_pool(record, kind));
        // The webhook cannot know whether a value has leaked, so it may choose such a value, add a warning, and leave the rejection to
        // kube-apiserver.
        let webhook_explained_failure = record.code == 403 || (!record.succeeded() && record.has_warning);
        // If the call to our mutating webhook fails, kube-apiserver chooses the values itself, and our validating webhook may have to
        // reject them.
        let reached_allocation =
            !record.observation.attempts.is_empty() || record.step.variation == Variation::DryRun;
        let is_duplicate = record.step.verb == Verb::Create && !record.before.is_empty();
        if record.code == 409 && is_duplicate && record.sequence.is_member {
            Some(Exemption::Duplicate)
        } else if webhook_explained_failure && self.reservation_was_leaked(record) {
            Some(Exemption::LeakedReservation)
        } else if webhook_explained_failure && is_full {
            Some(Exemption::RejectedByFullPool)
        } else if record.code == 403 && reached_allocation && self.overlaps_outage(record) {
            Some(Exemption::RejectedInOutage)
        } else if self.failed_on_slow_release(record) {
            Some(Exemption::SlowRelease)
        } else {
            self.failed_on_leak_in_outage(record).then_some(Exemption::LeakedInOutage)
        }
    }

    /// Whether the request failed because kube-apiserver was slow to free a port.
    ///
    /// This is a documented limit. No watch shows when a port is freed, so an overloaded server can reject one of a pool's last ports.
    fn failed_on_slow_release(&self, request: &Record<'_>) -> bool {
        let is_pool_port = |value: &Value| value.kind() == Kind::Port && request.script.pool.contains(*value);
        let is_slow_release = |other: &Record<'_>| {
            other.time.start + RELEASE_DELAY < other.time.end
                && overlap(&other.time, &request.time)
                && other.before.difference(&other.after).any(is_pool_port)
        };
        matches!(request.code, 422 | 500)
            && self.demand_exceeds_pool(request, Kind::Port)
            && self.records.iter().any(is_slow_release)
    }

    /// Whether the request failed on a value that leaked when a replica was killed.
    ///
    /// This is a documented limit. The webhook learns of a leak from the update's claim, and has no claim for values that kube-apiserver
    /// chose in its place. And if a replica dies while it rejects an update, the values leak although the Lease records them as free.
    fn failed_on_leak_in_outage(&self, request: &Record<'_>) -> bool {
        self.leaks_behind_rejection(request).any(|other| self.overlaps_outage(other))
    }

    /// The requests that leaked a value for which kube-apiserver then rejected `request`.
    fn leaks_behind_rejection(&self, request: &Record<'_>) -> impl Iterator<Item = &Record<'a>> {
        self.records.iter().filter(|other| {
            let mut leaked = other.lost_attempts().iter().flat_map(|attempt| &attempt.allocated);
            other.time.start <= request.time.end
                && leaked.any(|value| request.was_rejected_as_allocated(*value))
        })
    }

    /// Whether kube-apiserver had leaked a value that is reserved for the request's Service. Such a Service is rejected instead of getting
    /// another value.
    fn reservation_was_leaked(&self, record: &Record<'_>) -> bool {
        let leaked = self.leaked_by_server(record.time.end);
        let is_leaked_and_needed =
            |value: &Value| leaked.contains(value) && record.step.needs(value.kind()) > 0;
        record.sequence.name == Pool::RESERVATION_OWNER
            && record.script.pool.reserved.iter().any(is_leaked_and_needed)
    }

    fn overlaps_outage(&self, record: &Record<'_>) -> bool {
        self.outages.iter().any(|outage| overlap(outage, &record.time))
    }

    /// Returns a fault for each request that has [`misplaced`] values and no exemption. Without this check, a webhook that does nothing
    /// would pass.
    fn misplacements(&self) -> Vec<String> {
        let faults = self
            .records_with_misplaced_values()
            .filter(|record| self.exemption_for_placement(record).is_none());
        faults.map(|record| format!("misplaced: {record}")).collect()
    }

    fn records_with_misplaced_values(&self) -> impl Iterator<Item = &Record<'a>> {
        self.records.iter().filter(|record| !misplaced(record).is_empty())
    }

    fn exemption_for_placement(&self, record: &Record<'_>) -> Option<Exemption> {
        let may_fall_back = record.sequence.is_member && record.script.pool.allows_fallback;
        let kinds = || misplaced(record).into_iter().map(Value::kind);
        let looks_full = |kind: Kind| {
            let demand = self.demand(record, kind) + self.interrupted_choices(record, kind);
            record.step.needs(kind) > 0 && demand > record.script.pool.size(kind)
        };
        if may_fall_back && kinds().all(|kind| self.demand_exceeds_pool(record, kind)) {
            Some(Exemption::FallbackFromFullPool)
        } else if self.overlaps_outage(record) {
            Some(Exemption::MisplacedInOutage)
        } else {
            (may_fall_back && kinds().all(looks_full)).then_some(Exemption::InterruptedChoice)
        }
    }

    /// Estimates how many of the pool's values the webhook wrongly treats as leaked.
    ///
    /// This is a documented limit. If a replica dies after it has claimed values for an update but before it responds, the claimed values
    /// look leaked, and kube-apiserver chooses replacements. So this function counts the replacements: the values outside the pool that
    /// members got in earlier updates during an outage.
    fn interrupted_choices(&self, request: &Record<'_>, kind: Kind) -> usize {
        let interrupted = self.records.iter().filter(|other| {
            other.script.namespace == request.script.namespace
                && other.sequence.is_member
                && other.step.verb != Verb::Create
                && other.time.start < request.time.start
                && !other.has_warning
                && self.overlaps_outage(other)
        });
        interrupted.flat_map(misplaced).filter(|value| value.kind() == kind).count()
    }

    fn demand_exceeds_pool(&self, record: &Record<'_>, kind: Kind) -> bool {
        record.step.needs(kind) > 0 && self.demand(record, kind) > record.script.pool.size(kind)
    }

    /// An upper bound on the number of the pool's values that were needed or unavailable during a request. A Service counts once, however
    /// many requests it sent.
    fn demand(&self, request: &Record<'_>, kind: Kind) -> usize {
        let pool = &request.script.pool;
        let mut unavailable = self.leaked_by_server(request.time.end);
        unavailable.extend(&pool.reserved);
        let reuse_delay =
            if pool.cool_down.is_zero() { RELEASE_DELAY } else { pool.cool_down + 2 * RELEASE_DELAY };
        for record in &self.records {
            // A request waits until a recently released value is usable, but it does not wait for a cool-down to end.
            let unusable_period = record.time.start..record.time.end + reuse_delay;
            if unusable_period.contains(&request.time.end) {
                unavailable.extend(&record.before - &record.after);
            }
        }
        unavailable.retain(|value| value.kind() == kind && pool.contains(*value));
        let members = request.script.sequences.iter().filter(|sequence| sequence.is_member);
        unavailable.len() + members.map(|member| self.peak_demand_of(member, request, kind)).sum::<usize>()
    }

    /// The largest number of values that a Service held or requested during `request`.
    fn peak_demand_of(&self, member: &Sequence, request: &Record<'_>, kind: Kind) -> usize {
        let member_records = || self.records.iter().filter(|record| record.is_for(member));
        let previous = member_records().rfind(|record| record.time.end < request.time.start);
        let held =
            previous.map_or(0, |record| record.after.iter().filter(|value| value.kind() == kind).count());
        let concurrent = member_records().filter(|record| {
            let keeps_claim = !record.succeeded() && record.step.variation != Variation::DryRun;
            let end = if keeps_claim { record.time.end + CLAIM_LIFETIME } else { record.time.end };
            overlap(&(record.time.start..end), &request.time)
        });
        concurrent.map(|record| record.step.needs(kind)).fold(held, usize::max)
    }

    pub(super) fn summary(&self) -> String {
        let mut codes = BTreeMap::<u16, usize>::new();
        for record in &self.records {
            *codes.entry(record.code).or_default() += 1;
        }
        let lost = self.records.iter().flat_map(Record::lost_attempts).count();
        let (duplicates, leaks) = (self.duplicates().len(), self.leaks.len());
        format!("responses {codes:?}, {lost} lost attempts, {leaks} leaked values, {duplicates} duplicates")
    }
}

/// Returns the values that a request placed wrongly: outside the pool for a Service that is a member of the pool, or inside the pool for
/// any other Service.
fn misplaced(record: &Record<'_>) -> Values {
    let added = record.after.difference(&record.before).copied();
    added.filter(|value| record.script.pool.contains(*value) != record.sequence.is_member).collect()
}
