//! The usage, problems and members of each pool.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde::Serialize;
use service_allocators::pools::{Kind as ValueKind, Pools};
use service_allocators::ranges::BandUsage;

use super::count::Count;
use crate::explain::Snapshot;
use crate::ranges::report::FullReport;
use crate::words::counted;

/// A ServicePool or a load balancer pool.
#[derive(Debug, Serialize)]
pub(super) struct Pool {
    kind: String,
    name: String,
    usage: Vec<Usage>,
    problems: Vec<String>,
    /// The Services that get values from a ServicePool, or `None` if that is unknown.
    members: Option<Vec<String>>,
}

/// The usage of one kind of value.
#[derive(Debug, Serialize)]
struct Usage {
    values: &'static str,
    total: Count,
    lower: Count,
    /// The number of values that are neither allocated, reserved nor cooling down.
    free: String,
}

pub(super) fn all(snapshot: &Snapshot, pools: &Pools, report: &FullReport) -> Vec<Pool> {
    let members = members(snapshot, pools);
    let service_pools = report.ranges.pools.iter().map(|pool| {
        let name = &pool.name;
        let usage = report.pool_values.iter().filter(|values| values.pool == *name).map(|values| Usage {
            values: values.kind,
            total: Count::of_bands(&values.bands),
            lower: Count::of_bands(&values.bands[..1]),
            free: values.free.to_string(),
        });
        let object = snapshot.pools.iter().find(|object| object.metadata.name.as_ref() == Some(name));
        let conditions = object.and_then(|object| object.status.as_ref()).map(|status| &*status.conditions);
        let filling = report.filling.iter().map(|filling| &filling.usage);
        let filling = filling.filter(|usage| usage.kind == "ServicePool" && usage.name == *name);
        let mut problems = faults("ServicePool", name, &pool.faults, conditions);
        problems.extend(filling.map(|usage| usage.message.clone()));
        problems.extend(pool.missed_reservations.iter().map(|missed| format!("{missed}.")));
        let violations = report
            .violations
            .first
            .iter()
            .filter(|found| !found.fallback && found.pool.as_ref() == Some(name));
        if let count @ 1.. = violations.count() {
            problems.push(format!("ServicePool {name} has {} of its rules.", counted(count, "violation")));
        }
        let members = members.as_ref().map(|members| members.get(name).cloned().unwrap_or_default());
        Pool { kind: "ServicePool".to_owned(), name: name.clone(), usage: usage.collect(), problems, members }
    });
    let balancer_pools = report.load_balancer_pools.iter().map(|pool| {
        let usage = pool.counts.iter().map(|(kind, counts)| {
            let (total, lower) = (Count::of_bands(&BandUsage::of(counts)), Count::of_bands(&[]));
            Usage { values: kind.name(), total, lower, free: counts.total_free().to_string() }
        });
        let object = snapshot.related.pools.load_balancer_pools.get(&pool.name);
        let status =
            object.filter(|_| pool.kind == "LoadBalancerPool").and_then(|object| object.status.as_ref());
        let mut problems =
            faults(&pool.kind, &pool.name, &pool.faults, status.map(|status| &*status.conditions));
        problems.extend(
            pool.shortages
                .iter()
                .cloned()
                .chain(pool.missed_reservations.iter().map(|missed| format!("{missed}."))),
        );
        Pool {
            kind: pool.kind.clone(),
            name: pool.name.clone(),
            usage: usage.collect(),
            problems,
            members: None,
        }
    });
    service_pools.chain(balancer_pools).collect()
}

/// Describes the faults that `ranges` reports. A pool without any may still have a false Ready condition, which `check` reports.
fn faults(kind: &str, name: &str, faults: &[String], conditions: Option<&[Condition]>) -> Vec<String> {
    let not_ready =
        conditions.into_iter().flatten().find(|ready| ready.type_ == "Ready" && ready.status != "True");
    let state = if not_ready.is_some() { " is not ready" } else { "" };
    let reasons = faults.iter().chain(not_ready.filter(|_| faults.is_empty()).map(|ready| &ready.message));
    reasons.map(|reason| format!("{kind} {name}{state}: {reason}")).collect()
}

/// The Services of each ServicePool. Returns `None` if a pool selects namespaces whose labels are unknown.
fn members(snapshot: &Snapshot, pools: &Pools) -> Option<BTreeMap<String, Vec<String>>> {
    let names: BTreeMap<_, _> = pools.names().collect();
    let (mut members, no_labels) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for ((namespace, name), service) in snapshot.services.iter().filter(|_| !pools.is_empty()) {
        let labels = service.metadata.labels.as_ref().unwrap_or(&no_labels);
        let membership = pools.membership(labels, &snapshot.labels_for_pools(namespace)?);
        let own: BTreeSet<_> =
            ValueKind::ALL.into_iter().filter_map(|kind| names.get(&membership.pool(kind)?)).collect();
        for pool in own {
            members.entry((*pool).to_owned()).or_default().push(format!("{namespace}/{name}"));
        }
    }
    Some(members)
}
