//! Measures how the cost grows with the number of ServiceCIDRs and of ServicePools. Each has one Service, so the time per element should
//! be about the same at both sizes.
#![allow(clippy::unwrap_used, missing_docs)]

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use service_allocators::pools::Policy;
use service_allocators::ranges::{Objects, ReportOptions, report};
use service_allocators::{
    AllocationTracker, ClusterFamilies, Family, NodePortRange, PortLedger, PortSharing,
};

/// The first three bytes of a /24 in 10.96.0.0/12.
fn network(index: u64) -> String {
    format!("10.{}.{}", 96 + index / 256, index % 256)
}

fn many<T: DeserializeOwned>(count: u64, spec: impl Fn(u64) -> Value) -> Vec<T> {
    let object =
        |index| json!({"metadata": {"name": format!("n{index}"), "namespace": "a"}, "spec": spec(index)});
    (0..count).map(|index| serde_json::from_value(object(index)).unwrap()).collect()
}

fn with_services(count: u64, objects: Objects) -> Objects {
    Objects {
        services: many(count, |index| json!({"clusterIP": format!("{}.20", network(index))})),
        ..objects
    }
}

fn service_cidrs(count: u64) -> Objects {
    let cidrs = many(count, |index| json!({"cidrs": [format!("{}.0/24", network(index))]}));
    with_services(count, Objects { cidrs, ..Objects::default() })
}

fn service_pools(count: u64) -> Objects {
    let pools = many(count, |index| {
        json!({"namespaceSelector": {"matchLabels": {"team": index.to_string()}}, "exclusive": true,
            "addresses": [format!("{}.0/24", network(index))]})
    });
    let cidrs = many(1, |_| json!({"cidrs": ["10.96.0.0/12"]}));
    with_services(count, Objects { cidrs, pools, ..Objects::default() })
}

/// What the ledger does when it starts: it loads the lists, checks each Service, and counts the values of each pool.
fn start(objects: &Objects) {
    let ports = PortLedger::new(NodePortRange::default(), PortSharing::WithinService);
    let mut tracker = AllocationTracker::new(ClusterFamilies::single(Family::V4), ports);
    tracker.ledger.addresses.set_service_cidrs(&objects.cidrs);
    for service in &objects.services {
        tracker.ledger.insert_existing(service);
    }
    tracker.set_pools(&objects.pools);
    let policy = Policy { pools: &tracker.pools, ledger: &tracker.ledger, now: 0 };
    for (index, service) in objects.services.iter().enumerate() {
        black_box(
            policy.violations(service, Some(&BTreeMap::from([("team".to_owned(), index.to_string())]))),
        );
    }
    for (_, name) in tracker.pools.names() {
        black_box(tracker.pools.availability(name, &tracker.ledger, 0));
    }
}

fn load(c: &mut Criterion) {
    let mut group = c.benchmark_group("load");
    group.warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(1)).sample_size(20);
    for (shape, count, objects) in [
        ("ServiceCIDRs", 100, service_cidrs(100)),
        ("ServiceCIDRs", 1000, service_cidrs(1000)),
        ("ServicePools", 200, service_pools(200)),
        ("ServicePools", 2000, service_pools(2000)),
    ] {
        group.throughput(Throughput::Elements(count));
        group.bench_function(BenchmarkId::new(format!("{shape}/start"), count), |b| {
            b.iter(|| start(&objects));
        });
        group.bench_function(BenchmarkId::new(format!("{shape}/report"), count), |b| {
            b.iter(|| report(&objects, &ReportOptions::default()));
        });
    }
    group.finish();
}

criterion_group!(benches, load);
criterion_main!(benches);
