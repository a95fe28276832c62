//! Gauges for the usage of ranges and pools, the time until they are full, and the audits' findings. They are computed at each
//! scrape.
//!
//! The gauges read the ledger, the cache of allocated cluster IPs and node ports. A finding is an inconsistency in those allocations.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use service_allocators::pools::{Availability, Kind, Withheld};
use tokio::time::Instant;

use crate::ledger::Ledger;
use crate::trend::Trend;

/// Counts the findings of the audits, by reason.
type FindingCounter = Box<dyn Fn() -> BTreeMap<&'static str, usize> + Send + Sync>;

/// The gauges. They have no series until the controllers run.
#[derive(Clone, Default)]
pub struct Gauges(Arc<OnceLock<Sources>>);

/// The sources of the gauges, and the history of usage.
struct Sources {
    ledger: Ledger,
    findings: FindingCounter,
    /// The trends measure time from this instant.
    started: Instant,
    /// The trends of the address ranges and of the node port ranges.
    trends: Mutex<[Trends; 2]>,
}

type Trends = BTreeMap<String, Trend>;

/// The name and the counts of a range.
type RangeUsage = (String, Availability);

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gauges")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RangeStateLabels {
    range: String,
    state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RangeLabels {
    range: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PoolLabels {
    pool: String,
    kind: &'static str,
    state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SharedLabels {
    kind: &'static str,
    state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FindingLabels {
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ViolationLabels {
    reason: &'static str,
    object: String,
}

impl Gauges {
    /// Creates the gauges and registers them.
    pub fn register(registry: &mut Registry) -> Self {
        let gauges = Self::default();
        registry.register_collector(Box::new(gauges.clone()));
        gauges
    }

    pub(crate) fn attach(&self, ledger: Ledger, findings: FindingCounter) {
        let (started, trends) = (Instant::now(), Mutex::default());
        let _ = self.0.set(Sources { ledger, findings, started, trends });
    }
}

#[allow(clippy::cast_possible_wrap)] // The count is clamped to `i64::MAX` first.
fn set(gauge: &Gauge, count: u64) {
    gauge.set(count.min(i64::MAX as u64) as i64);
}

/// The count for each value of the label `state`.
pub(crate) fn states(values: &Availability) -> [(&'static str, u64); 4] {
    let Withheld { reserved, cooling, .. } = values.withheld;
    [
        ("used", values.total_used()),
        ("free", values.total_free()),
        ("reserved", reserved),
        ("cooling", cooling),
    ]
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(Sources { ledger, findings, started, trends }) = self.0.get() else { return Ok(()) };
        let (mut addresses, mut ports) = (Vec::new(), Vec::new());
        let pools: Family<PoolLabels, Gauge> = Family::default();
        let shared: Family<SharedLabels, Gauge> = Family::default();
        let pending: Gauge = Gauge::default();
        let violations: Family<ViolationLabels, Gauge> = Family::default();
        ledger.with(|cache| {
            let now = crate::writes::now();
            cache.index_violations(now);
            for (_, violation) in cache.violations() {
                violations
                    .get_or_create(&ViolationLabels {
                        reason: violation.reason(),
                        object: violation.object.clone(),
                    })
                    .inc();
            }
            let policy = cache.policy(now);
            for range in policy.ledger.addresses.usage() {
                addresses.push((range.prefix.to_string(), policy.availability_in_cidr(range.prefix)));
            }
            for (name, ..) in policy.ledger.ports.named_ranges() {
                ports.extend(policy.availability_in_port_range(name).map(|values| (name.to_owned(), values)));
            }
            for (_, pool) in policy.pools.names() {
                for (kind, values) in policy.pools.availability(pool, policy.ledger, now) {
                    for (state, count) in states(&values) {
                        set(
                            &pools.get_or_create(&PoolLabels {
                                pool: pool.to_owned(),
                                kind: kind.name(),
                                state,
                            }),
                            count,
                        );
                    }
                }
            }
            for kind in Kind::ALL {
                for (state, count) in policy.shared(kind).iter().flat_map(states) {
                    set(&shared.get_or_create(&SharedLabels { kind: kind.name(), state }), count);
                }
            }
            set(&pending, cache.pending_services().len() as u64);
        });
        let found: Family<FindingLabels, Gauge> = Family::default();
        for (reason, count) in findings() {
            set(&found.get_or_create(&FindingLabels { reason }), count as u64);
        }
        let mut trends = trends.lock();
        let [address_trends, port_trends] = &mut *trends;
        let now = started.elapsed();
        encode_usage(
            &mut encoder,
            ("service_ledger_addresses", "addresses of ServiceCIDRs"),
            &addresses,
            (address_trends, now),
        )?;
        encode_usage(
            &mut encoder,
            ("service_ledger_node_ports", "node ports of ranges"),
            &ports,
            (port_trends, now),
        )?;
        encode_metric(&mut encoder, "service_pool_values", "Values of ServicePools by state", &pools)?;
        let help = "Values that a Service without a pool can get automatically, by state";
        encode_metric(&mut encoder, "service_ledger_shared_values", help, &shared)?;
        encode_metric(&mut encoder, "service_ledger_findings", "Current audit findings, by reason", &found)?;
        let help = "Values of Services that violate a ServicePool or NodePortRange";
        encode_metric(&mut encoder, "service_ledger_policy_violations", help, &violations)?;
        let name = "service_ledger_services_without_values";
        pending.encode(encoder.encode_descriptor(
            name,
            "Services waiting for a cluster IP or node port",
            None,
            pending.metric_type(),
        )?)
    }
}

/// Encodes the usage of each range, and the time until it is full. `name` is the name of the metric, and `noun` goes into its help text.
fn encode_usage(
    encoder: &mut DescriptorEncoder<'_>,
    (name, noun): (&str, &str),
    ranges: &[RangeUsage],
    (trends, now): (&mut Trends, Duration),
) -> fmt::Result {
    let counts: Family<RangeStateLabels, Gauge> = Family::default();
    let forecasts: Family<RangeLabels, Gauge> = Family::default();
    trends.retain(|range, _| ranges.iter().any(|(other, _)| other == range));
    for (range, values) in ranges {
        // A range that is closed to every Service is not running out, so it has no series that an alert would read that way.
        let is_closed = values.usable == 0 && values.size != [0, 0];
        for (state, count) in states(values).into_iter().take(if is_closed { 1 } else { usize::MAX }) {
            set(&counts.get_or_create(&RangeStateLabels { range: range.clone(), state }), count);
        }
        let trend = trends.entry(range.clone()).or_default();
        if let Some(time_until_full) =
            trend.time_until_full(now, values.total_used(), values.total_free()).filter(|_| !is_closed)
        {
            set(&forecasts.get_or_create(&RangeLabels { range: range.clone() }), time_until_full.as_secs());
        }
    }
    encode_metric(encoder, name, &format!("The {noun}, by state"), &counts)?;
    let help = format!("Seconds until the {noun} are exhausted, at the last day's rate");
    encode_metric(encoder, &format!("{name}_full_in_seconds"), &help, &forecasts)
}

fn encode_metric(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    metric: &impl EncodeMetric,
) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}
