//! Chooses the values that a pending Service needs. This module does no I/O.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated. A Service is *pending* while it lacks a value that it
//! needs.
//!
//! A value that already has a record for the Service is reused. Such a record exists after a crash between creating the record and
//! patching the Service. The other values come from [`admit`], which applies the ServicePools and prefers the
//! upper band of a range.

use k8s_openapi::api::core::v1::Service;
use rand::Rng;
use service_allocators::ServiceKey;
use service_allocators::admission::{Admitted, Choose, Enforcer, Request, admit};
use service_allocators::plan::PriorAllocations;
use service_allocators::pools::{Hints, Seconds, Value};
use service_api::crds::nodeport::Purpose;
use service_api::service::{ports, spec_of};
use service_client::text::Uid;

use super::problem::Problem;
use crate::ledger::{LedgerCache, Record};

/// Returns the Service with its cluster IPs, node ports and health check node port. It gets all of them or none.
///
/// The values in `rejected` are a last resort: they are chosen only when the Service's pool and its fallback ranges have no other free
/// value. The exception is a value that is reserved for the Service, which is chosen anyway.
pub(super) fn fill_in_values(
    cache: &LedgerCache,
    key: &ServiceKey,
    uid: &Uid,
    pending: &Service,
    rejected: &[Value],
    now: Seconds,
    rng: &mut impl Rng,
) -> Result<Admitted, Problem> {
    let request = Request {
        tracker: &cache.tracker,
        enforcer: &Enforcer::Server,
        new: pending,
        old: Some(pending),
        namespace_labels: Some(cache.namespaces.labels(key.namespace())),
        required_pool: cache.namespaces.required_pool(key.namespace()),
        now,
    };
    // `hints.leaked` lists values that look free but that the API server will probably refuse. Admission avoids them, so the rejected
    // values go there.
    let mut hints = Hints::default();
    hints.leaked = rejected.to_vec();
    hints.inherited = inherited_addresses(cache, key, uid)
        .filter(|record| !record.is_being_deleted)
        .filter_map(Record::value)
        .collect();
    let mut plan_with = |reusable: &PriorAllocations| {
        admit(&request, Choose::Missing { reusable, hints: &hints }, rng)
            .map_err(|refusal| Problem::of(&refusal))
    };
    // A value that another Service has requested in the meantime is left to that Service.
    let reusable_records = || {
        cache.records_of(key).filter(|record| {
            record.parent_uid.as_ref() == Some(uid)
                && !record.is_being_deleted
                && record.value().is_some_and(|value| !cache.is_held_by_another(value, key))
        })
    };
    // If an update has replaced one port with another, a firewall rule for the old node port must not expose the new port. So the old
    // node port is reused only if no other node port is free.
    let values_of_unchanged_ports =
        reusable_values(reusable_records().filter(|record| !is_for_another_port(record, pending)));
    plan_with(&values_of_unchanged_ports).or_else(|problem| {
        let all = reusable_values(reusable_records());
        if all == values_of_unchanged_ports { Err(problem) } else { plan_with(&all) }
    })
}

/// The IPAddresses in pools that are left from a deleted Service of the same name, and that no other Service has requested.
pub(super) fn inherited_addresses<'a>(
    cache: &'a LedgerCache,
    key: &'a ServiceKey,
    uid: &'a Uid,
) -> impl Iterator<Item = &'a Record> {
    cache.records_of(key).filter(move |record| {
        let is_inheritable = |value| cache.is_in_a_pool(value) && !cache.is_held_by_another(value, key);
        record.parent_uid.as_ref().is_some_and(|parent| parent != uid)
            && record.address().map(Value::Address).is_some_and(is_inheritable)
    })
}

/// Groups the values of these records by the Service field for which they were allocated.
fn reusable_values<'a>(records: impl Iterator<Item = &'a Record>) -> PriorAllocations {
    let mut reusable = PriorAllocations::default();
    for record in records {
        let is_health_check = record.port.as_ref().is_some_and(|spec| spec.purpose == Purpose::HealthCheck);
        match record.value() {
            Some(Value::Address(address)) => reusable.addresses.push(address),
            Some(Value::Port(port)) if is_health_check => reusable.health_checks.push(port),
            Some(Value::Port(port)) => reusable.ports.push(port),
            None => {}
        }
    }
    reusable
}

/// Whether the record is a NodePort whose Service port is gone or already has a node port. Service ports are matched by name.
fn is_for_another_port(record: &Record, pending: &Service) -> bool {
    let Some(spec) = record.port.as_ref().filter(|spec| spec.purpose != Purpose::HealthCheck) else {
        return false;
    };
    let mut unassigned_ports =
        ports(spec_of(pending)).iter().filter(|port| port.node_port.unwrap_or_default() == 0);
    !unassigned_ports.any(|port| match port.name.as_ref().filter(|name| !name.is_empty()) {
        Some(name) => spec.port_names.contains(name),
        None => spec.port_names.is_empty(),
    })
}
