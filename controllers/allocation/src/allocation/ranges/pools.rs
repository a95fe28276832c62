//! Decides the status of a ServicePool. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::json;
use service_allocators::pools::{Availability, Kind, Level, Seconds};
use service_api::crds::cooling::{self, CoolingPort};
use service_api::crds::servicepool::{MAX_COOLING, User};
use service_api::crds::{BandFill, Fill, ServicePool, ServicePoolStatus};

use super::plan::{RangeDecision, WantedCondition, Write, compliance, with_condition};
use crate::ledger::LedgerCache;
use crate::report::words::few;

/// How many of the namespaces that use the most values are named in a pool's status and Events.
const MAX_NAMED_USERS: usize = 5;
/// The condition that reports how full a pool is.
const FILLING: &str = "Filling";

type Usage = BTreeMap<Kind, Availability>;

/// When the status of a pool may next change without any event. That is when one of its reservations or cool-downs ends, or when a
/// violation of any pool expires.
pub(crate) fn next_change(cache: &LedgerCache, name: &str, now: Seconds) -> Option<Seconds> {
    let usage = cache.pool_state().availability(name, cache.allocations(), now);
    let releases = usage.into_values().filter_map(|values| values.withheld.first_available);
    cache.violations().filter_map(|(_, violation)| violation.until).chain(releases).min()
}

/// Decides the status patch and the Event for one pool.
pub(crate) fn decide(cache: &LedgerCache, pool: &ServicePool, now: Timestamp) -> RangeDecision {
    let name = pool.metadata.name.as_deref().unwrap_or_default();
    let usage = cache.pool_state().availability(name, cache.allocations(), now.as_second());
    let before = pool.status.clone().unwrap_or_default();
    let ready = ready(cache, name, &usage);
    let users = |kind| cache.largest_users(name, kind, MAX_NAMED_USERS).map(user).collect::<Vec<User>>();
    let filling = filling(&usage, level_in(&before.conditions));
    let generation = pool.metadata.generation;
    let has_risen = filling.level > level_in(&before.conditions);
    let event =
        has_risen.then(|| (filling.level.reason(), fill_message(&filling.text, &users(filling.kind))));
    let filling_condition = WantedCondition {
        kind: FILLING,
        is_true: filling.level != Level::Normal,
        reason: filling.level.reason().to_owned(),
        message: filling.text,
    };
    let used = if filling_condition.message.is_empty() {
        String::new()
    } else {
        format!(", {}", filling_condition.message)
    };
    let summary = format!("{}{used}", ready.summary());
    let conditions = with_condition(&before.conditions, ready, generation, now);
    let conditions = with_condition(&conditions, filling_condition, generation, now);
    let fill = |kind| usage.get(&kind).map(band_fill);
    let mut status = ServicePoolStatus {
        observed_generation: generation,
        conditions: with_condition(&conditions, compliant(cache, name), generation, now),
        v4: fill(Kind::V4),
        v6: fill(Kind::V6),
        node_ports: fill(Kind::Port),
        largest_users: users(None),
        cooling_down: Vec::new(),
    };
    let cooling = cache.pool_state().cooling_down(name, now.as_second(), MAX_COOLING);
    // The expiry of a cool-down needs no write of its own, because readers can compute it from the time in the status.
    let is_new = cooling.iter().any(|value| !before.cooling_down.contains(value));
    status.cooling_down.clone_from(if is_new { &cooling } else { &before.cooling_down });
    let differs = pool.status.as_ref() != Some(&status);
    status.cooling_down = cooling;
    let status = differs.then(|| {
        let ports = cache.pool_state().cooling_ports(name, now.as_second(), MAX_COOLING);
        Write { patch: status_patch(&status, &ports), summary }
    });
    RangeDecision { finalizers: None, status, event }
}

/// A pool is ready if it has usable values of every kind that it lists.
fn ready(cache: &LedgerCache, name: &str, usage: &Usage) -> WantedCondition {
    let faults = cache.pool_state().faults().iter().filter(|fault| fault.pool == name);
    let faults: Vec<&str> = faults.map(|fault| fault.text.as_str()).collect();
    let empty = usage.iter().find(|(_, values)| values.total_size() == 0);
    let is_ready = faults.is_empty() && empty.is_none();
    let (reason, message) = match empty {
        _ if !faults.is_empty() => ("Faulty", faults.join("; ")),
        Some((Kind::V4 | Kind::V6, _)) if !cache.knows_addresses() => ("AddressesUnsupported",
            "spec.addresses is ignored: it needs the ServiceCIDR API of Kubernetes 1.33 or later; node ports are unaffected".to_owned()),
        Some((kind, _)) => ("OutsideOfRanges", format!("none of the pool's {} can be allocated automatically{}", kind.noun(), outside_ranges_suffix(cache, name))),
        None => ("InUse", format!("the pool is in use{}", outside_ranges_suffix(cache, name))),
    };
    WantedCondition { kind: "Ready", is_true: is_ready, reason: reason.to_owned(), message }
}

/// Whether every stored Service follows the pool's rules.
fn compliant(cache: &LedgerCache, name: &str) -> WantedCondition {
    let mut found: Vec<_> =
        cache.violations().filter(|(_, violation)| violation.pool() == Some(name)).collect();
    found.sort_by_key(|(_, violation)| violation.is_fallback());
    compliance(&found)
}

/// The end of the Ready message, which names the parts of a pool that are outside all ranges.
fn outside_ranges_suffix(cache: &LedgerCache, name: &str) -> String {
    let all = cache.pool_state().outside(cache.allocations());
    let of_this_pool: Vec<String> =
        all.into_iter().filter(|fault| fault.pool == name).map(|fault| fault.text).collect();
    if of_this_pool.is_empty() { String::new() } else { format!("; {}", few(of_this_pool.into_iter())) }
}

/// The merge patch that replaces a status, and so removes the fields that the new status omits.
fn status_patch(status: &ServicePoolStatus, ports: &[CoolingPort]) -> serde_json::Value {
    let mut patch = json!({"status": status});
    for field in ["ipv4", "ipv6", "nodePorts", "largestUsers", "coolingDown"] {
        // An explicit null deletes the field.
        if patch["status"].get(field).is_none() {
            patch["status"][field] = serde_json::Value::Null;
        }
    }
    patch["status"][cooling::FIELD] = json!((!ports.is_empty()).then_some(ports));
    patch
}

fn band_fill(values: &Availability) -> BandFill {
    let [lower, upper] = [0, 1].map(|band| Fill::of(values.used[band], values.free[band]));
    BandFill { lower, upper }
}

/// The level of usage that a pool's `Filling` condition records.
pub(crate) fn level_in(conditions: &[Condition]) -> Level {
    let filling = conditions.iter().find(|condition| condition.type_ == FILLING);
    filling.map(|condition| level_named(&condition.reason)).unwrap_or_default()
}

/// The level of usage that this reason of the `Filling` condition stands for.
pub(crate) fn level_named(reason: &str) -> Level {
    [Level::Eighty, Level::Ninety, Level::Full]
        .into_iter()
        .find(|level| level.reason() == reason)
        .unwrap_or_default()
}

/// How full a pool is, measured by its fullest kind of value (IPv4 addresses, IPv6 addresses or node ports).
#[derive(Debug, Default)]
struct Filling {
    level: Level,
    kind: Option<Kind>,
    text: String,
}

/// Finds the pool's fullest kind of value. `before` is the level of usage that the pool's status records.
fn filling(usage: &Usage, before: Level) -> Filling {
    let levels = usage.iter().filter(|(_, values)| values.total_size() > 0).map(|(kind, values)| {
        let (used, withheld) = (values.total_used(), values.withheld);
        let withheld_suffix =
            if withheld.count() == 0 { String::new() } else { format!(", with {withheld}") };
        Filling {
            level: before.next(used + withheld.count(), values.total_free()),
            kind: Some(*kind),
            text: format!("{used} of {} {} are used{withheld_suffix}", values.total_size(), kind.noun()),
        }
    });
    levels.max_by_key(|filling| filling.level).unwrap_or_default()
}

fn fill_message(fill: &str, users: &[User]) -> String {
    let users: Vec<String> =
        users.iter().map(|user| format!("{} ({})", user.namespace, user.values)).collect();
    if users.is_empty() { fill.to_owned() } else { format!("{fill}; largest users: {}", users.join(", ")) }
}

fn user((namespace, values): (&str, u64)) -> User {
    User { namespace: namespace.to_owned(), values: i64::try_from(values).unwrap_or(i64::MAX) }
}

#[cfg(test)]
mod tests {
    use service_allocators::PortSharing;

    use super::*;
    use crate::ledger::{Changes, Ledger};

    /// When a pool's ports run out, the Event names the namespaces that use its ports, not the namespaces with the most values of any
    /// kind.
    #[test]
    fn decide_names_the_users_of_the_full_kind_in_the_event() {
        let ledger = Ledger::new("30000-30099".parse().unwrap(), PortSharing::WithinService, |_: Changes| {});
        let pool = json!({"metadata": {"name": "gold"}, "spec": {"addresses": ["10.96.0.16/28"],
            "nodePorts": [{"firstPort": 30000, "lastPort": 30004}]}});
        let pool: ServicePool = serde_json::from_value(pool).unwrap();
        let service = |namespace: &str, number: i32| {
            let name = format!("s{number}");
            let ip = format!("10.96.0.{}", 16 + number);
            let version = number.to_string();
            let (kind, port) =
                if number < 8 { ("ClusterIP", None) } else { ("NodePort", Some(29992 + number)) };
            let object = json!({"metadata": {"name": name, "namespace": namespace, "uid": name, "resourceVersion": version},
                "spec": {"type": kind, "clusterIP": ip, "clusterIPs": [ip], "ports": [{"port": 80, "nodePort": port}]}});
            serde_json::from_value(object).unwrap()
        };
        let event = ledger.with(|cache| {
            let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/24"]}});
            cache.set_cidr(&serde_json::from_value(cidr).unwrap());
            cache.set_pool(pool.clone());
            for number in 0..12 {
                let namespace = if number < 8 { "addresses" } else { "ports" };
                cache.set_service(&service(namespace, number), 0);
            }
            cache.count_users();
            let decision = decide(cache, &pool, Timestamp::UNIX_EPOCH);
            let status = decision.status.unwrap().patch;
            let largest = &status["status"]["largestUsers"];
            assert_eq!(largest[0], json!({"namespace": "addresses", "values": 8}), "{status}");
            decision.event
        });
        let text = "4 of 5 node ports are used; largest users: ports (4)".to_owned();
        assert_eq!(event, Some(("EightyPercentUsed", text)));
    }
}
