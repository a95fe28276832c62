//! Plans the writes for a Service and its records. This module does no I/O: the time and the random number generator are arguments.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated. A Service is *pending* while it lacks a value that it
//! needs.
//!
//! | The Service | The plan |
//! | --- | --- |
//! | Needs a value | Choose one, create or reclaim its record, and then patch the Service |
//! | Has a value | Create its record if that is missing |
//! | No longer has a value | Annotate the Service, and then delete the record |
//! | Was not patched, because the API server rejected the values | Annotate the Service, and then delete their records |
//! | Is deleted | Delete its records |
//!
//! To *reclaim* a record is to patch it so that it stays with this Service.
//!
//! Two replicas can briefly both act as the leader, and one of them may delete a record while the other assigns its value. Every
//! patch and delete has a resource version as its precondition, so each replica first changes the object that the other is about to write:
//!
//! * Before we assign the value of an existing record, we reclaim the record, so the other leader's delete fails.
//! * Before we delete a record, we patch the Service, so the other leader's assignment fails.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use rand::Rng;
use serde_json::json;
use service_allocators::ServiceKey;
use service_allocators::admission::{Admitted, Warning};
use service_allocators::pools::{Allocated, Seconds, Value};
use service_api::service::spec_of;

use super::choose::{fill_in_values, inherited_addresses};
use super::problem::Problem;
use crate::desired::{DesiredRecord, desired_records};
use crate::ledger::{CachedService, CachedVersion, LedgerCache, Record, RecordKind};

/// The annotation that lists the values most recently released by a Service.
const RELEASED: &str = "service-control-plane.io/released";
/// For this many seconds after its creation, a recreated Service waits for its previous address if a finalizer delays the release.
const FINALIZER_WAIT: u64 = 5;

/// The writes for a Service, in the order in which they are sent, and what to report.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The records to create.
    pub(super) creates: Vec<DesiredRecord>,
    /// The existing records to reclaim, each with the content that it should have.
    pub(super) reclaims: Vec<(Record, DesiredRecord)>,
    /// A merge patch of the Service.
    pub(super) patch: Option<serde_json::Value>,
    /// The records to delete, because the Service no longer has their values.
    pub(super) releases: Vec<Record>,
    /// The UID and version of the Service when the plan was made, which are the preconditions of the patch. `None` if the Service is
    /// deleted.
    pub(super) service_version: CachedVersion,
    /// The values that were chosen for the Service. They are allocated once the patch is stored.
    pub(super) chosen: Vec<Allocated>,
    /// The values that the Service requests. Each is allocated once its record is stored.
    pub(super) requested: Vec<Allocated>,
    /// Whether the Service is waiting for another Service to release the record of a value.
    pub(super) awaits_release: bool,
    pub(super) problems: BTreeSet<Problem>,
    /// The warnings about the chosen values.
    pub(super) warnings: Vec<Warning>,
    /// A warning that none of the Service's reserved node ports is tied to one of its ports.
    pub(super) unmatched_ties: Option<String>,
}

impl Plan {
    pub(super) fn has_writes(&self) -> bool {
        !self.creates.is_empty()
            || !self.reclaims.is_empty()
            || self.patch.is_some()
            || !self.releases.is_empty()
    }
}

/// Decides the writes for one Service. `rejected` are the values that the API server has not accepted for it.
pub(super) fn decide(
    cache: &LedgerCache,
    key: &ServiceKey,
    rejected: &[Value],
    now: Seconds,
    rng: &mut impl Rng,
) -> Plan {
    let Some(service) = cache.service(key) else {
        return Plan { releases: unused_records(cache, key, &[]), ..Plan::default() };
    };
    let plan = Plan { service_version: cache.service_version(key), ..Plan::default() };
    let mut planner = Planner { cache, key, service, now, plan };

    let filled_in = planner.choose_missing_values(rejected, rng);
    let planned = filled_in.as_ref().unwrap_or(service);
    if cache.pool_state().has_reservations(key) {
        let unmatched = cache.policy(now).unmatched_ties(&planned.to_service());
        planner.plan.unmatched_ties = unmatched.map(|unused| unused.message);
    }
    let desired = desired_records(cache, key, planned);
    for record in &desired {
        planner.ensure_record(record);
    }
    planner.release_unused_records(&desired);
    planner.plan
}

/// Plans the release of the values that were chosen for a Service but never reached its spec.
pub(super) fn withdraw_choice(cache: &LedgerCache, key: &ServiceKey, now: Seconds) -> Plan {
    let Some(service) = cache.service(key) else { return Plan::default() };
    let plan = Plan { service_version: cache.service_version(key), ..Plan::default() };
    let mut planner = Planner { cache, key, service, now, plan };
    planner.release_unused_records(&desired_records(cache, key, service));
    planner.plan
}

/// Builds the plan for a Service that exists.
struct Planner<'a> {
    cache: &'a LedgerCache,
    key: &'a ServiceKey,
    service: &'a CachedService,
    now: Seconds,
    plan: Plan,
}

impl Planner<'_> {
    /// Plans the patch that gives a pending Service all of its values. Returns the Service as it will be after that patch.
    fn choose_missing_values(&mut self, rejected: &[Value], rng: &mut impl Rng) -> Option<CachedService> {
        let (pending, uid) = (self.service.pending()?, &self.service.uid);
        let is_new = self.now.abs_diff(self.service.created) < FINALIZER_WAIT;
        if is_new && inherited_addresses(self.cache, self.key, uid).any(|record| record.is_being_deleted) {
            self.plan.awaits_release = true;
            return None;
        }
        let Admitted { service: complete, added, warnings, .. } =
            match fill_in_values(self.cache, self.key, uid, pending, rejected, self.now, rng) {
                Ok(admitted) => admitted,
                Err(problem) => {
                    self.plan.problems.insert(problem);
                    return None;
                }
            };
        self.plan.chosen = self.describe(&complete, &added, &[]);
        self.plan.patch = spec_patch(pending, &complete);
        self.plan.warnings = warnings;
        Some(CachedService::of(self.key, uid.clone(), &complete))
    }

    /// Plans the write, if any, that makes the record of a value match `desired`.
    fn ensure_record(&mut self, desired: &DesiredRecord) {
        match self.cache.record(desired.kind, &desired.name) {
            None => self.create(desired),
            Some(record) if record.parent.as_ref() == Some(self.key) => {
                self.reclaim_if_needed(record, desired);
            }
            Some(record) if is_about_to_be_released(self.cache, record) => self.plan.awaits_release = true,
            Some(record) => {
                self.plan.problems.insert(Problem::already_allocated(record, self.key.namespace()));
            }
        }
    }

    fn create(&mut self, desired: &DesiredRecord) {
        if let Some(Value::Address(address)) = desired.value()
            && !self.cache.allocations().addresses.is_in_range(address)
        {
            self.plan.problems.insert(Problem::out_of_range(address));
            return;
        }
        self.plan.creates.push(desired.clone());
        // Recreating a record that another client deleted is a repair, not an allocation.
        if !self.cache.was_lost(desired.kind, &desired.name) {
            self.add_if_requested(desired);
        }
    }

    /// Reclaims a record that names this Service, unless it is already correct and in use.
    fn reclaim_if_needed(&mut self, record: &Record, desired: &DesiredRecord) {
        // An IPAddress that an API server or a user created for the Service is left as it is.
        if record.kind == RecordKind::Address && record.parent_uid.is_none() {
            return;
        }
        let is_in_spec = desired.value().is_some_and(|value| self.service.has_value(value));
        let has_service_uid = record.parent_uid.as_ref() == Some(&self.service.uid);
        if !is_in_spec || !has_service_uid || record.port != desired.port || record.is_assumed() {
            self.plan.reclaims.push((record.clone(), desired.clone()));
        }
        // The record belonged to a deleted Service of the same name.
        if record.parent_uid.is_some() && !has_service_uid {
            self.add_if_requested(desired);
        }
    }

    /// Plans the deletion of the records that are not desired. Before a record with this Service's UID is deleted, the Service must get a
    /// new resource version, from the patch of its spec or else from an annotation.
    fn release_unused_records(&mut self, desired: &[DesiredRecord]) {
        let unused = unused_records(self.cache, self.key, desired);
        let has_service_uid = |record: &Record| record.parent_uid.as_ref() == Some(&self.service.uid);
        if self.plan.patch.is_none() && unused.iter().any(has_service_uid) {
            self.plan.patch = Some(release_annotation(&unused, self.now));
        }
        self.plan.releases = unused;
    }

    /// Adds the value of a record to the plan's requested values, if the Service's spec already has it.
    fn add_if_requested(&mut self, desired: &DesiredRecord) {
        let Some(value) = desired.value().filter(|value| self.service.has_value(*value)) else { return };
        // A node port can have one record for each protocol.
        if self.plan.requested.iter().all(|allocated| allocated.subject.value != value) {
            let described = self.describe(&self.service.to_service(), &[value], &[value]);
            self.plan.requested.extend(described);
        }
    }

    /// The field, range and band of each value, for the log.
    fn describe(&self, service: &Service, values: &[Value], requested: &[Value]) -> Vec<Allocated> {
        self.cache.policy(self.now).describe(
            service,
            self.cache.namespaces.labels(self.key.namespace()),
            values,
            requested,
        )
    }
}

/// The records that we created for a Service of this name, except those that are in `desired` or are already being deleted.
fn unused_records(cache: &LedgerCache, key: &ServiceKey, desired: &[DesiredRecord]) -> Vec<Record> {
    cache
        .records_of(key)
        .filter(|record| record.parent_uid.is_some() && !record.is_being_deleted)
        .filter(|record| !desired.iter().any(|desired| desired.is_for(record)))
        .cloned()
        .collect()
}

/// Whether the record's parent Service lacks the recorded value, so that its next reconcile will release the record.
///
/// The Service may be deleted or recreated, or may have dropped the value. It may also be pending, if we chose the value for it just as
/// a second Service requested that value. The second Service keeps the value, and the pending Service gets another.
fn is_about_to_be_released(cache: &LedgerCache, record: &Record) -> bool {
    // We release only the records that we created, which are the records annotated with a Service's UID.
    let (Some(holder), Some(_)) = (&record.parent, &record.parent_uid) else { return false };
    cache.service(holder).is_none_or(|service| {
        !desired_records(cache, holder, service).iter().any(|desired| desired.is_for(record))
    })
}

/// The merge patch from `pending` to `complete`, or `None` if their specs are equal.
fn spec_patch(pending: &Service, complete: &Service) -> Option<serde_json::Value> {
    let (before, after) = (spec_of(pending), spec_of(complete));
    if before == after {
        return None;
    }
    let mut spec = json!({
        "clusterIP": after.cluster_ip, "clusterIPs": after.cluster_ips,
        "ipFamilies": after.ip_families, "ipFamilyPolicy": after.ip_family_policy,
    });
    if before.ports != after.ports {
        spec["ports"] = json!(after.ports);
    }
    if before.health_check_node_port != after.health_check_node_port {
        spec["healthCheckNodePort"] = json!(after.health_check_node_port);
    }
    Some(json!({"spec": spec}))
}

/// The patch that annotates a Service with the values that it releases.
///
/// The time in the annotation is in whole seconds, so repeating the patch within one second changes nothing. That is intended. Each new
/// version of the Service triggers a reconcile, so if the text changed every time, a failing delete would be retried in a tight loop.
fn release_annotation(releases: &[Record], now: Seconds) -> serde_json::Value {
    let names: Vec<&str> = releases.iter().map(|record| &*record.name).collect();
    let text = format!("{} at {now}", names.join(" "));
    json!({"metadata": {"annotations": {RELEASED: text}}})
}
