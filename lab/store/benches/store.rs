//! Benchmarks of the store: a put in memory and on disk, a large list, a fan-out to watches, and startup with 100,000 records. The
//! benchmark names include the object counts. A Service is about 1.6 KB with its managed fields, and an IPAddress about 0.9 KB.

#![allow(clippy::unwrap_used, missing_docs)]

use std::{
    fs,
    hint::black_box,
    sync::Arc,
    time::{Duration, Instant},
};

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use serde_json::{Value, json};
use service_lab_store::{Index, ObjectChange, ResourceId, Store, StoreOptions, Stored};
use tempfile::TempDir;

const SERVICES: ResourceId = ResourceId(0);
const ADDRESSES: ResourceId = ResourceId(1);
const OBJECT_COUNT: usize = 50_000;

/// An index that costs almost nothing, so that only the store itself is measured.
#[derive(Default)]
struct CountingIndex(usize);

impl Index for CountingIndex {
    fn apply(&mut self, change: &ObjectChange<'_>) {
        self.0 += usize::from(change.old.is_none());
    }
}

fn padded_object(kind: &str, namespace: Option<&str>, name: &str, bytes: usize) -> Value {
    let mut fields = serde_json::Map::new();
    let mut object = json!({
        "apiVersion": "v1",
        "kind": kind,
        "metadata": {"name": name, "labels": {"app": "bench"}, "resourceVersion": ""},
        "spec": {"clusterIP": "10.96.0.10", "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]},
    });
    if let Some(namespace) = namespace {
        object["metadata"]["namespace"] = namespace.into();
    }
    while object.to_string().len() + Value::Object(fields.clone()).to_string().len() < bytes {
        fields.insert(format!("f:field-{}", fields.len()), json!({"f:sub": {}, ".": {}}));
    }
    object["metadata"]["managedFields"] = json!([{"manager": "bench", "fieldsV1": fields}]);
    object
}

/// Templates of a Service and its IPAddress. `pair` returns copies of both with unique names.
struct Templates {
    service: Value,
    address: Value,
}

impl Templates {
    fn new() -> Self {
        Self {
            service: padded_object("Service", Some("default"), "service-000000", 1600),
            address: padded_object("IPAddress", None, "10.96.000.000", 900),
        }
    }

    fn pair(&self, n: usize) -> (Value, Value) {
        let (mut service, mut address) = (self.service.clone(), self.address.clone());
        service["metadata"]["namespace"] = format!("ns-{}", n % 100).into();
        service["metadata"]["name"] = format!("service-{n:06}").into();
        address["metadata"]["name"] = format!("10.{}.{}.{}", 96 + (n >> 16), (n >> 8) & 255, n & 255).into();
        (service, address)
    }
}

fn options(directory: Option<&TempDir>) -> StoreOptions {
    let data_dir = directory.map(|directory| directory.path().to_owned());
    StoreOptions { data_dir, ..StoreOptions::in_memory(["services", "ipaddresses"]) }
}

fn put_pair(store: &Store<CountingIndex>, (service, address): (Value, Value)) -> Arc<Stored> {
    let written = store.write(|tx| {
        tx.put(ADDRESSES, address)?;
        tx.put(SERVICES, service)
    });
    written.unwrap()
}

fn puts(criterion: &mut Criterion) {
    let templates = Templates::new();
    for (name, on_disk) in [("memory", false), ("disk", true)] {
        let directory = on_disk.then(|| TempDir::new().unwrap());
        let store = Store::open(&options(directory.as_ref()), CountingIndex::default()).unwrap();
        let mut n = 0;
        criterion.bench_function(&format!("put_service_and_address/{name}"), |bencher| {
            bencher.iter_batched(
                || {
                    n = (n + 1) % OBJECT_COUNT;
                    templates.pair(n)
                },
                |pair| put_pair(&store, pair),
                BatchSize::SmallInput,
            );
        });
    }
}

fn lists(criterion: &mut Criterion) {
    let store = Store::open(&options(None), CountingIndex::default()).unwrap();
    let templates = Templates::new();
    for n in 0..OBJECT_COUNT {
        put_pair(&store, templates.pair(n));
    }
    criterion.bench_function("list_50000/clone_all", |bencher| {
        bencher.iter(|| store.read(|view| view.list(SERVICES, None, None).cloned().collect::<Vec<_>>()));
    });
    criterion.bench_function("list_50000/page_of_500", |bencher| {
        bencher.iter(|| {
            store.read(|view| {
                let page = view.list(SERVICES, None, Some(("ns-5", "service-030005"))).take(500);
                page.cloned().collect::<Vec<_>>()
            })
        });
    });
    criterion.bench_function("get_of_50000", |bencher| {
        bencher.iter(|| store.read(|view| view.get(SERVICES, "ns-42", black_box("service-020042")).cloned()));
    });
}

fn fan_out(criterion: &mut Criterion) {
    let templates = Templates::new();
    let store = Store::open(&options(None), CountingIndex::default()).unwrap();
    let mut watches: Vec<_> = (0..10).map(|_| store.watch(SERVICES, store.revision()).unwrap()).collect();
    let mut n = 0;
    criterion.bench_function("put_and_10_watches_read", |bencher| {
        bencher.iter_batched(
            || {
                n = (n + 1) % OBJECT_COUNT;
                templates.pair(n)
            },
            |pair| {
                put_pair(&store, pair);
                watches.iter_mut().map(|watch| watch.poll().unwrap().len()).sum::<usize>()
            },
            BatchSize::SmallInput,
        );
    });
}

fn startup(criterion: &mut Criterion) {
    let directory = TempDir::new().unwrap();
    println!("memory before filling the store: {}", memory_usage());
    let store = Store::open(&options(Some(&directory)), CountingIndex::default()).unwrap();
    let templates = Templates::new();
    let mut latencies: Vec<Duration> = (0..OBJECT_COUNT)
        .map(|n| {
            let pair = templates.pair(n);
            let start = Instant::now();
            put_pair(&store, pair);
            start.elapsed()
        })
        .collect();
    latencies.sort_unstable();
    let total: Duration = latencies.iter().sum();
    println!(
        "writing 50000 Services with their IPAddresses to disk: {total:?}, p50 {:?}, p99 {:?}, p99.9 {:?}, max {:?}",
        latencies[OBJECT_COUNT / 2],
        latencies[OBJECT_COUNT * 99 / 100],
        latencies[OBJECT_COUNT * 999 / 1000],
        latencies[OBJECT_COUNT - 1]
    );
    println!("memory after filling the store: {}", memory_usage());
    store.close().unwrap();
    drop(store);
    println!("memory before opening a store with 100000 records: {}", memory_usage());
    let opened = Store::open(&options(Some(&directory)), CountingIndex::default()).unwrap();
    println!("memory after opening the store: {}", memory_usage());
    let stats = opened.read(|view| (view.stats(SERVICES), view.stats(ADDRESSES)));
    println!("{stats:?}");
    opened.close().unwrap();
    drop(opened);
    let mut group = criterion.benchmark_group("open");
    group.sample_size(10);
    group.bench_function("100000_records", |bencher| {
        bencher.iter_with_large_drop(|| {
            let store = Store::open(&options(Some(&directory)), CountingIndex::default()).unwrap();
            store.close().unwrap();
            store
        });
    });
    group.bench_function("empty", |bencher| {
        bencher.iter_batched(
            || TempDir::new().unwrap(),
            |directory| {
                (Store::open(&options(Some(&directory)), CountingIndex::default()).unwrap(), directory)
            },
            BatchSize::PerIteration,
        );
    });
    group.finish();
}

/// Returns the current and the peak resident memory, as Linux reports them.
fn memory_usage() -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let lines = status.lines().filter(|line| line.starts_with("VmRSS") || line.starts_with("VmHWM"));
    lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>().join(", ")
}

criterion_group!(benches, startup, puts, lists, fan_out);
criterion_main!(benches);
