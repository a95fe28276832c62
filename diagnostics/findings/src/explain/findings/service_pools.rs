//! ServicePools that are partly unusable, and exported reservations that cannot be honored.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use service_allocators::ServiceKey;
use service_allocators::pools::values_of;

use super::Lookup;
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::related::ObjectId;
use crate::words::listed;

/// Returns one finding for each partly unusable pool. If a pool has a Ready condition, only that condition says whether it is faulty.
pub(crate) fn check(lookup: &Lookup<'_>) -> Vec<(ObjectId, Finding)> {
    let snapshot = lookup.snapshot;
    let origins = &lookup.origins;
    let mut faults: BTreeMap<String, String> = BTreeMap::new();
    let outside = if origins.knows_ranges() { origins.pools.outside(&origins.ledger) } else { Vec::new() };
    for fault in origins.pools.faults().iter().chain(&outside) {
        faults.entry(fault.pool.clone()).or_insert_with(|| fault.text.clone());
    }
    let findings = snapshot.pools.iter().filter_map(|pool| {
        let name = pool.metadata.name.as_deref()?;
        let mut conditions = pool.status.iter().flat_map(|status| &status.conditions);
        let fault = match conditions.find(|condition| condition.type_ == "Ready") {
            Some(ready) if ready.status == "True" => None,
            Some(ready) => {
                Some(format!("The condition Ready is false ({}): {}.", ready.reason, ready.message))
            }
            None => faults.get(name).map(|fault| format!("A part of the pool cannot be used: {fault}.")),
        };
        let finding = fault.map(|message| Code::PoolNotReady.warning(message)).or_else(|| {
            let ties = origins.pools.ties(name);
            (!ties.is_empty()).then(|| Code::PoolOverlaps.note(format!("{}.", listed(ties))))
        })?;
        Some((ObjectId::new("ServicePool", "", name), finding))
    });
    findings.collect()
}

/// Returns a finding for each blocked reservation of an exported pool, with that pool and the namespace of the reservation's Service.
/// `namespace` is the one that is being checked, if any.
pub(crate) fn blocked_reservations(
    lookup: &Lookup<'_>,
    namespace: Option<&str>,
) -> Vec<(ObjectId, String, Finding)> {
    let (snapshot, balancers) = (lookup.snapshot, &lookup.balancers.allocator);
    let holders = LazyCell::new(|| {
        let all = snapshot
            .accepted_services()
            .flat_map(|(_, service)| values_of(service).into_iter().map(move |value| (value, service)));
        all.collect::<BTreeMap<_, _>>()
    });
    // The Services of other namespaces may be known only from their records.
    let recorded = |value| {
        let holder = lookup.origins.of(value, None).ledger?.holder;
        (holder.service().is_some() && namespace.is_some_and(|own| own != holder.namespace))
            .then(|| ServiceKey::new(holder.namespace, holder.name))
    };
    let holder_of =
        |value| holders.get(&value).map(|service| ServiceKey::of(service)).or_else(|| recorded(value));
    let of_pools = snapshot.pools.iter().map(|pool| {
        let mut blocked = lookup.origins.policy().blocked_reservations(pool, holder_of);
        blocked
            .retain(|blocked| lookup.origins.knows_ranges() || lookup.origins.ledger.contains(blocked.value));
        (ObjectId::new("ServicePool", "", pool.metadata.name.as_deref().unwrap_or_default()), blocked)
    });
    let of_balancers = (balancers
        .exported()
        .iter()
        .filter(|_| snapshot.is_from_server || balancers.pools().next().is_some()))
    .map(|pool| {
        (
            ObjectId::new("LoadBalancerPool", "", &pool.name),
            balancers.blocked_reservations(pool, snapshot.now),
        )
    });
    let findings = of_pools.chain(of_balancers).flat_map(|(id, blocked)| {
        blocked.into_iter().map(move |blocked| {
            (
                id.clone(),
                blocked.service.namespace().to_owned(),
                Code::ReservationBlocked.warning(format!("{blocked}.")),
            )
        })
    });
    findings.collect()
}
