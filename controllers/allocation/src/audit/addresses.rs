//! Compares the cluster IPs of one Service with the IPAddresses and ServiceCIDRs, and plans the repairs. This module does no I/O.
//!
//! A record is a cached IPAddress object. It names a Service as its parent, and is *leaked* if that Service does not use the address.
//! A record is *managed* if kube-apiserver or our controllers created it, and *assumed* while our create request awaits its response.

use std::net::IpAddr;

use service_allocators::pools::{Seconds, Value};
use service_allocators::{AddressRecord, Claim, Finding, ServiceKey, audit};
use smallvec::SmallVec;

use super::plan::{AuditPlan, is_about_to_be_assigned, limits};
use crate::desired::DesiredRecord;
use crate::ledger::{CachedService, LedgerCache, Record, RecordKind};

/// An unused IPAddress from kube-apiserver counts as leaked only once it is this old. Upstream allows the same time.
pub(super) const LEAK_GRACE: Seconds = 60;

/// Audits the addresses of a Service. With `protect`, a finalizer keeps each IPAddress for as long as the Service has the address.
pub(super) fn audit_addresses(
    cache: &LedgerCache,
    key: &ServiceKey,
    protect: bool,
    now: Seconds,
) -> AuditPlan {
    let mut plan = AuditPlan::default();
    // A Service that is being deleted keeps its addresses until it is gone.
    if !cache.knows_addresses() || cache.service(key).is_some_and(|service| service.is_being_deleted) {
        return plan;
    }
    if !is_consistent(cache, key) {
        find_inconsistencies(cache, key, now, &mut plan);
        plan_repairs(cache, key, &mut plan);
    }
    plan_finalizers(cache, key, protect, &mut plan);
    plan
}

/// Whether the cluster IPs of a Service match its records exactly, and are all in a range. This is true of nearly every Service.
fn is_consistent(cache: &LedgerCache, key: &ServiceKey) -> bool {
    let Some(service) = cache.service(key) else { return false };
    let addresses = service.addresses();
    let recorded: SmallVec<Option<IpAddr>, 2> = address_records_of(cache, key).map(Record::address).collect();
    service.invalid().is_empty()
        && recorded.len() == addresses.len()
        && addresses
            .iter()
            .all(|ip| recorded.contains(&Some(*ip)) && cache.allocations().addresses.is_usable(*ip))
}

/// Compares the Service with the IPAddresses that record its addresses or name it as their parent. Skips the IPAddresses that a request in
/// flight may need.
fn find_inconsistencies(cache: &LedgerCache, key: &ServiceKey, now: Seconds, plan: &mut AuditPlan) {
    let service = cache.service(key);
    let addresses = service.map_or_default(CachedService::addresses);
    let records_of_own_addresses =
        addresses.iter().filter_map(|ip| cache.record(RecordKind::Address, &ip.to_string()));
    let mut compared: Vec<AddressRecord> = Vec::new();
    for record in records_of_own_addresses.chain(address_records_of(cache, key)) {
        let Some(address) = record.address() else { continue };
        let is_unused = !addresses.contains(&address);
        if compared.iter().any(|earlier| earlier.address == address)
            || (is_unused && is_about_to_be_assigned(service, record))
        {
            continue;
        }
        let remaining_grace = LEAK_GRACE - (now - record.created);
        if is_unused && record.managed && remaining_grace > 0 {
            // The grace period protects kube-apiserver's requests in flight. Those requests never depend on an IPAddress from our
            // controllers, so such an IPAddress is released immediately. Only our controllers set `parent_uid`.
            //
            // Example: a slow update of the Service deletes the IPAddress, and the audit recreates it. The update is then stored
            // without the address, so the new IPAddress is unused.
            if record.parent_uid.is_some() && !record.is_assumed() && !record.is_being_deleted {
                plan.releases.push(record.clone());
            }
            plan.recheck_after = Some(plan.recheck_after.unwrap_or(LEAK_GRACE).min(remaining_grace));
            continue;
        }
        let managed = record.managed && !record.is_being_deleted;
        compared.push(AddressRecord { address, parent: record.parent.clone(), managed });
    }
    let claim = service.map(|service| Claim { ports: Vec::new(), ..service.claim() });
    plan.findings = audit(claim.as_slice(), &compared, &limits(cache, addresses));
    plan.findings.retain(|finding| match finding {
        Finding::AddressLeaked { parent, .. } => parent == key,
        other => other.service() == Some(key),
    });
}

/// Plans the two repairs that cannot harm a Service: creating a missing IPAddress, and deleting a leaked IPAddress.
fn plan_repairs(cache: &LedgerCache, key: &ServiceKey, plan: &mut AuditPlan) {
    for finding in &plan.findings {
        match finding {
            Finding::AddressNotAllocated { address, .. } => {
                plan.creates.extend(
                    cache.service(key).map(|service| DesiredRecord::for_address(key, service, *address)),
                );
            }
            Finding::AddressLeaked { address, .. } => {
                plan.releases.extend(cache.record(RecordKind::Address, &address.to_string()).cloned());
            }
            _ => {}
        }
    }
}

/// Plans the finalizers. An IPAddress loses its finalizer if `protect` is false, or if the IPAddress is being deleted and no longer in use.
fn plan_finalizers(cache: &LedgerCache, key: &ServiceKey, protect: bool, plan: &mut AuditPlan) {
    let is_in_use =
        |address| cache.service(key).is_some_and(|service| service.has_value(Value::Address(address)));
    for record in address_records_of(cache, key) {
        let needs_finalizer = protect && record.address().is_some_and(is_in_use);
        match (needs_finalizer, record.has_finalizer) {
            (true, false) if !record.is_being_deleted && !record.is_assumed() => {
                plan.add_finalizers.push(record.clone());
            }
            (false, true) if record.is_being_deleted || !protect => {
                plan.remove_finalizers.push(record.clone());
            }
            _ => {}
        }
    }
}

/// The IPAddresses that name this Service as their parent.
fn address_records_of<'a>(cache: &'a LedgerCache, key: &ServiceKey) -> impl Iterator<Item = &'a Record> {
    cache.records_of(key).filter(|record| record.kind == RecordKind::Address)
}
