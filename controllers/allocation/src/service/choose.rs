//! Chooses the values that a pending Service needs. This module does no I/O.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated. A Service is *pending* while it lacks a value that it
//! needs.
//!
//! A value that already has a record for the Service is reused. Such a record exists after a crash between creating the record and
//! patching the Service. The other values come from the planner of `service-allocators`, which applies the ServicePools and prefers the
//! upper band of a range.

use k8s_openapi::api::core::v1::Service;
use rand::Rng;
use service_allocators::plan::PriorAllocations;
use service_allocators::pools::{Chooser, Hints, Seconds, Value, is_system_service};
use service_allocators::{AddressError, FailureCause, PlanError, PortError, ServiceKey};
use service_api::crds::nodeport::Purpose;
use service_api::service::{ports, spec_of};
use service_client::text::Uid;

use super::problem::{Problem, Reason};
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
) -> Result<Service, Problem> {
    let (labels, required) =
        (cache.namespaces.labels(key.namespace()), cache.namespaces.required_pool(key.namespace()));
    if let Err(unmet) = cache.pool_state().check_required(pending, Some(labels), required)
        && !is_system_service(key)
    {
        return Err(Problem { reason: Reason::PoolRequired, message: unmet.to_string(), cause: None });
    }
    // `hints.leaked` lists values that look free but that the API server will probably refuse. The `Chooser` avoids them, so the rejected
    // values go there.
    let mut hints = Hints::default();
    hints.leaked = rejected.to_vec();
    hints.inherited = inherited_addresses(cache, key, uid)
        .filter(|record| !record.is_being_deleted)
        .filter_map(Record::value)
        .collect();
    let mut plan_with = |reusable: &PriorAllocations| {
        let chooser = Chooser::new(cache.pool_state(), pending, labels, now, rng);
        let mut service = pending.clone();
        let planned =
            cache.allocations().plan_missing(&mut service, reusable, &mut chooser.with_hints(&hints));
        planned.map(|()| service).map_err(problem_of)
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

fn problem_of(error: PlanError) -> Problem {
    let PlanError::Internal { message, cause } = error else {
        return Problem { reason: Reason::AllocationFailed, message: error.to_string(), cause: None };
    };
    let reason = match cause {
        FailureCause::Address(_, AddressError::Full) => Reason::ServiceCidrFull,
        FailureCause::Port(PortError::Full) => Reason::PortRangeFull,
        _ => Reason::AllocationFailed,
    };
    let cause = match cause {
        FailureCause::Address(family, error) => format!("{family}: {error}"),
        FailureCause::Port(error) => error.to_string(),
    };
    Problem { reason, message, cause: Some(cause) }
}
