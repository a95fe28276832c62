//! The ranges of a cluster, each divided into *zones*: runs of values that are allocated by the same rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Serialize;
use service_allocators::pools::{Kind as ValueKind, Origin as Placement, Value};
use service_allocators::prefix::number;
use service_allocators::ranges::{BandUsage, DEFAULT_LIST_LIMIT, Holder, ListDisplay, TruncatedList};
use service_allocators::{Family, NodePortRange};
use service_api::crds::Role;

use super::count::Count;
use crate::explain::Snapshot;
use crate::explain::origin::Origins;
use crate::ranges::report::FullReport;

/// A CIDR of a ServiceCIDR, a NodePortRange, or a range of a load balancer pool.
#[derive(Debug, Serialize)]
pub(super) struct Range {
    kind: String,
    name: String,
    span: String,
    /// `Ready`, `NotReady`, `Deleting`, `Full`, `StaticOnly` or `Excluded`.
    state: String,
    /// For a load balancer pool, this counts all of the pool's ranges of one IP family.
    total: Count,
    lower: Count,
    problems: Vec<String>,
    zones: Vec<Zone>,
}

#[derive(Debug, Serialize)]
struct Zone {
    first: String,
    last: String,
    #[serde(flatten)]
    rule: Rule,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Rule {
    /// `upper`, `lower`, `request`, `excluded` or `never`.
    choice: &'static str,
    /// The ServicePool that the values belong to.
    pool: Option<String>,
    message: String,
}

pub(super) fn all(snapshot: &Snapshot, report: &FullReport) -> Vec<Range> {
    let (origins, limits) = (Origins::new(snapshot), limits(snapshot, report));
    let range =
        |kind: &str, name: &str, span: &str, state: String, bands: [BandUsage; 2], problems: Vec<String>| {
            let mut filling = report.filling.iter().map(|filling| &filling.usage);
            let usage = filling.find(|usage| usage.name == name && usage.span.as_deref() == Some(span));
            let problems = problems.iter().map(|problem| format!("{kind} {name} ({span}) {problem}."));
            Some(Range {
                kind: kind.to_owned(),
                name: name.to_owned(),
                span: span.to_owned(),
                state: if usage.is_some_and(|usage| usage.free == 0) { "Full".to_owned() } else { state },
                total: Count::of_bands(&bands),
                lower: Count::of_bands(&bands[..1]),
                problems: usage.map(|usage| usage.message.clone()).into_iter().chain(problems).collect(),
                zones: zones(&origins, &limits, bounds(span)?),
            })
        };
    let problems = |clashes: &[String], blockers: &TruncatedList<Holder>, is_blocked: bool| {
        let first = blockers.first.iter().take(DEFAULT_LIST_LIMIT).collect();
        let named = TruncatedList { count: blockers.count, first };
        let blocked = is_blocked.then(|| format!("cannot be removed: it is used by {}", ListDisplay(&named)));
        clashes.iter().cloned().chain(blocked).collect()
    };
    let cidrs = report.ranges.service_cidrs.iter().filter_map(|cidr| {
        let problems =
            problems(&cidr.clashes, &cidr.blockers, cidr.state == "Deleting" && cidr.blockers.count > 0);
        range("ServiceCIDR", &cidr.name, &cidr.cidr, cidr.state.clone(), [cidr.lower, cidr.upper], problems)
    });
    let ports = report.ranges.node_port_ranges.iter().filter_map(|ports| {
        let is_deleting = report.deleting_port_ranges.contains(&ports.name);
        let state = match ports.role {
            _ if is_deleting => "Deleting".to_owned(),
            Role::Dynamic => "Ready".to_owned(),
            role => role.to_string(),
        };
        let problems = problems(&ports.clashes, &ports.blockers, is_deleting && ports.blockers.count > 0);
        range("NodePortRange", &ports.name, &ports.ports, state, [ports.lower, ports.upper], problems)
    });
    cidrs.chain(ports).chain(of_load_balancers(snapshot, report)).collect()
}

fn of_load_balancers(snapshot: &Snapshot, report: &FullReport) -> Vec<Range> {
    let objects = &snapshot.related.pools;
    let allocator = objects.allocator(&snapshot.cidrs, [], snapshot.now);
    let mut ranges = Vec::new();
    for (pool, usage) in allocator.pools().zip(&report.load_balancer_pools) {
        let auto_assign = if usage.kind == "LoadBalancerPool" {
            objects.load_balancer_pools.get(&pool.name).and_then(|object| object.spec.auto_assign)
        } else {
            objects.metallb.get(&pool.name).and_then(|object| object.spec.auto_assign)
        };
        let choice = if auto_assign == Some(false) { "request" } else { "upper" };
        for range in &pool.ranges {
            let fill = if range.first.is_ipv4() { usage.v4.as_ref() } else { usage.v6.as_ref() };
            let state = if fill.is_some_and(|fill| fill.free == 0) { "Full" } else { "Ready" };
            let rule = Rule { choice, pool: None, message: format!("in {pool}") };
            ranges.push(Range {
                kind: usage.kind.clone(),
                name: pool.name.clone(),
                span: range.to_string(),
                state: if usage.faults.is_empty() { state } else { "NotReady" }.to_owned(),
                total: fill.map_or_else(|| Count::of_bands(&[]), Count::of_fill),
                lower: Count::of_bands(&[]),
                problems: Vec::new(),
                zones: vec![Zone { first: range.first.to_string(), last: range.last.to_string(), rule }],
            });
        }
    }
    ranges
}

/// The kind of the values of a CIDR or a range of ports, and the numbers of the first and the last value.
type Bounds = (ValueKind, u128, u128);

fn bounds(span: &str) -> Option<Bounds> {
    if let Ok(net) = span.parse::<IpNet>() {
        return Some((ValueKind::of(Family::of(net.addr())), number(net.network()), number(net.broadcast())));
    }
    let ports: NodePortRange = span.parse().ok()?;
    Some((ValueKind::Port, ports.first().into(), ports.last().into()))
}

/// The numbers at which a range, a pool or the usable part of a CIDR begins or ends. Between two of them, a rule never recurs.
fn limits(snapshot: &Snapshot, report: &FullReport) -> BTreeSet<(ValueKind, u128)> {
    let mut spans: Vec<String> = report.ranges.service_cidrs.iter().map(|cidr| cidr.cidr.clone()).collect();
    spans.extend(report.ranges.node_port_ranges.iter().map(|range| range.ports.clone()));
    for pool in &snapshot.pools {
        spans.extend(pool.spec.addresses.iter().cloned());
        spans.extend(
            pool.spec.node_ports.iter().map(|span| format!("{}-{}", span.first_port, span.last_port)),
        );
    }
    let all = spans.iter().filter_map(|span| bounds(span));
    all.flat_map(|(kind, first, last)| {
        [first, first.saturating_add(1), last, last.saturating_add(1)].map(|limit| (kind, limit))
    })
    .collect()
}

/// Divides a range into zones. The limits of the bands are found by bisection, so they are exactly where `explain` reports them.
fn zones(
    origins: &Origins<'_>,
    limits: &BTreeSet<(ValueKind, u128)>,
    (kind, first, last): Bounds,
) -> Vec<Zone> {
    let value = |number: u128| match kind {
        ValueKind::Port => Value::Port(u16::try_from(number).unwrap_or_default()),
        ValueKind::V4 => Value::Address(IpAddr::V4(u32::try_from(number).unwrap_or_default().into())),
        ValueKind::V6 => Value::Address(IpAddr::V6(number.into())),
    };
    let mut zones: Vec<Zone> = Vec::new();
    let mut next = Some(first);
    while let Some(start) = next.filter(|start| *start <= last) {
        let rule = rule_of(origins, value(start));
        let limit = limits.range((kind, start)..=(kind, last)).find(|(_, limit)| *limit > start);
        let (mut end, mut latest) = (start, limit.map_or(last, |(_, limit)| limit - 1));
        while end < latest {
            let middle = end + (latest - end).div_ceil(2);
            if rule_of(origins, value(middle)) == rule {
                end = middle;
            } else {
                latest = middle - 1;
            }
        }
        match zones.last_mut().filter(|zone| zone.rule == rule) {
            Some(zone) => zone.last = value(end).to_string(),
            None => zones.push(Zone { first: value(start).to_string(), last: value(end).to_string(), rule }),
        }
        next = end.checked_add(1);
    }
    zones
}

fn rule_of(origins: &Origins<'_>, value: Value) -> Rule {
    let (origin, role) = match value {
        Value::Address(ip) => (origins.of_address(ip, None), None),
        Value::Port(port) => {
            let placement = Placement::in_ranges(&origins.ledger, value);
            (origins.of_port(port, None), origins.port_range(port, placement.as_ref()).map(|(.., role)| role))
        }
    };
    let choice = match (role, origin.band) {
        (Some(Role::Excluded), _) => "excluded",
        (_, None) => "never",
        (Some(Role::StaticOnly), _) => "request",
        (_, Some("Lower")) => "lower",
        _ => "upper",
    };
    Rule { choice, pool: origin.pool, message: origin.message }
}
