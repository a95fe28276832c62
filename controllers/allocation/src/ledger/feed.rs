//! The watches that fill the ledger, one for each kind.
//!
//! A completed list replaces the cached objects, whatever their versions; only writes that are newer than the list survive it.
//! An object that cannot be decoded stays as it was cached. Everything else works without a kind that the server lacks.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use kube::{Client, ResourceExt as _};
use service_allocators::ServiceKey;
use service_api::crds::{NodePort, NodePortRange};
use tokio_util::sync::CancellationToken;

use super::Ledger;
use super::entry::{EntryKind, version_in};
use super::known::Known;
use super::lean::Lean;
use super::pool::WatchedPool;
use crate::api::WatchError;
use crate::objects::{IdentityWire, Lenient, ObjectKind, Read, Watched};
use crate::report::log::FailureLog;
use crate::report::metrics::WatchMetrics;
use crate::report::watch::WatchReport;
use crate::watch::guard::{Guard, Observer};
use crate::watch::outage::Outage;
use crate::watch::set::WatchSet;
use crate::watch::stream::WatchEvent;

/// The namespace and name of an object. The namespace of a cluster-scoped object is empty.
type Name = (String, String);

/// Starts one watch.
type Start = Box<dyn FnOnce(&mut WatchSet) + Send>;

/// How the objects of a kind are cached.
struct Handlers<K> {
    /// The cached objects and their resource versions. The version is 0 for kinds that only the watch writes.
    cached: fn(&Known) -> HashMap<Name, u64>,
    set: fn(&mut Known, K),
    /// Removes an object that did not exist at this resource version.
    remove: fn(&mut Known, &Name, Option<u64>),
    /// Lets any version replace the cached objects.
    begin_list: fn(&mut Known),
}

/// A list in progress.
#[derive(Default)]
struct List {
    /// The objects that were cached when it began.
    before: HashMap<Name, u64>,
    listed: HashSet<Name>,
    /// How many listed objects are older than the cached ones were.
    older: usize,
    /// Whether it follows a restore that set resource versions back.
    restored: bool,
}

/// The progress of the watches that [`feed`] starts.
#[derive(Debug)]
pub struct Fed {
    /// Cancelled when every kind has been listed once, or is known not to be served.
    pub complete: CancellationToken,
}

/// Which kinds are watched in addition to Services, IPAddresses, NodePorts and the ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    /// ServicePools, and the namespaces that they select.
    pub pools: bool,
}

/// Keeps `ledger` up to date until `shutdown`. The caller must poll the returned future, which runs the watches and
/// propagates their panics.
///
/// Lists, failures and objects that cannot be decoded are counted in `metrics`, and failures are logged through `failures`.
pub fn feed(
    client: &Client,
    ledger: &Ledger,
    wanted: Wanted,
    metrics: WatchMetrics,
    failures: Arc<FailureLog>,
    shutdown: CancellationToken,
) -> (Fed, impl Future<Output = ()> + use<>) {
    let complete = CancellationToken::new();
    let source = Arc::new(Source {
        ledger: ledger.clone(),
        complete: complete.clone(),
        failures,
        metrics,
        outage: Arc::default(),
    });
    let mut all = vec![
        source.follow(services()),
        source.follow(addresses()),
        source.follow(cidrs()),
        source.follow(ports()),
        source.follow(port_ranges()),
    ];
    if wanted.pools {
        all.extend([source.follow(namespaces()), source.follow(pools())]);
    }
    let mut watches = WatchSet::new(client.clone(), Arc::clone(&source.outage), shutdown.clone());
    let work = async move {
        for start in all {
            start(&mut watches);
        }
        if let Some(error) = shutdown.run_until_cancelled(watches.panicked()).await {
            std::panic::resume_unwind(error.into_panic());
        }
    };
    (Fed { complete }, work)
}

fn now() -> i64 {
    Timestamp::now().as_second()
}

fn cluster_scoped<'a>(names: impl Iterator<Item = &'a str>) -> HashMap<Name, u64> {
    names.map(|name| ((String::new(), name.to_owned()), 0)).collect()
}

fn entries(known: &Known, kind: EntryKind) -> HashMap<Name, u64> {
    let of_kind = known.entries().filter(|entry| entry.kind == kind);
    of_kind.map(|entry| ((String::new(), entry.name.to_string()), entry.version)).collect()
}

fn services() -> Handlers<Lean<Service>> {
    Handlers {
        cached: |known| {
            let name = |key: &ServiceKey| (key.namespace().to_owned(), key.name().to_owned());
            known.services().map(|(key, facts)| (name(key), facts.version)).collect()
        },
        set: |known, Lean(service)| known.set_service(&service, now()),
        remove: |known, (namespace, name), version| {
            known.service_gone(&ServiceKey::new(namespace.as_str(), name.as_str()), version, now());
        },
        begin_list: Known::relist_services,
    }
}

fn namespaces() -> Handlers<Namespace> {
    Handlers {
        cached: |known| cluster_scoped(known.namespaces()),
        set: |known, namespace| {
            known.set_namespace(namespace.name_any(), namespace.metadata.labels.unwrap_or_default());
        },
        remove: |known, (_, name), _| known.remove_namespace(name),
        begin_list: |_| {},
    }
}

fn addresses() -> Handlers<Lean<IPAddress>> {
    Handlers {
        cached: |known| entries(known, EntryKind::Address),
        set: |known, Lean(address)| known.set_address(&address, now()),
        remove: |known, (_, name), version| known.entry_gone(EntryKind::Address, name, version, now()),
        begin_list: |known| known.relist_entries(EntryKind::Address),
    }
}

fn cidrs() -> Handlers<ServiceCIDR> {
    Handlers {
        cached: |known| cluster_scoped(known.cidrs().keys().map(String::as_str)),
        set: |known, cidr| known.set_cidr(&cidr),
        remove: |known, (_, name), _| known.remove_cidr(name),
        begin_list: |_| {},
    }
}

fn ports() -> Handlers<NodePort> {
    Handlers {
        cached: |known| entries(known, EntryKind::Port),
        set: |known, port| known.set_port(&port, now()),
        remove: |known, (_, name), version| known.entry_gone(EntryKind::Port, name, version, now()),
        begin_list: |known| known.relist_entries(EntryKind::Port),
    }
}

fn port_ranges() -> Handlers<NodePortRange> {
    Handlers {
        cached: |known| cluster_scoped(known.port_ranges().keys().map(String::as_str)),
        set: |known, range| known.set_port_range(&range),
        remove: |known, (_, name), _| known.remove_port_range(name),
        begin_list: |_| {},
    }
}

fn pools() -> Handlers<WatchedPool> {
    Handlers {
        cached: |known| cluster_scoped(known.pools().keys().map(String::as_str)),
        set: |known, WatchedPool(pool, ports)| {
            known.set_pool(pool);
            known.live.pools.restore_ports(ports);
        },
        remove: |known, (_, name), _| known.remove_pool(name),
        begin_list: |_| {},
    }
}

/// The state that the watches share.
struct Source {
    ledger: Ledger,
    complete: CancellationToken,
    failures: Arc<FailureLog>,
    metrics: WatchMetrics,
    outage: Arc<Outage>,
}

impl Source {
    /// Declares the watch of one kind. The ledger is incomplete until that kind is listed.
    fn follow<K: Watched>(self: &Arc<Self>, handlers: Handlers<K>) -> Start {
        self.ledger.with(|known| known.awaits(K::KIND.resource()));
        let source = Arc::clone(self);
        Box::new(move |watches| {
            let report = WatchReport::new(K::KIND.resource(), &source.metrics, &source.failures);
            report.add_reader("the ledger");
            let observer = Arc::new(LedgerWatch { source: Arc::clone(&source), report });
            let guard = source.metrics.health().guard_of::<K>(observer);
            let mut list = None;
            watches
                .start(Arc::clone(&guard), move |event| source.handle(&handlers, event, &mut list, &guard));
        })
    }

    fn handle<K: Watched>(
        &self,
        handlers: &Handlers<K>,
        event: WatchEvent<Lenient<K>>,
        list: &mut Option<List>,
        guard: &Guard,
    ) {
        match event {
            WatchEvent::ListBegins => self.ledger.with(|known| {
                (handlers.begin_list)(known);
                *list = Some(List { before: (handlers.cached)(known), ..List::default() });
            }),
            WatchEvent::Restored => {
                self.metrics.restored(K::KIND);
                list.get_or_insert_default().restored = true;
            }
            WatchEvent::ListEnds => {
                let List { listed, older, restored, .. } = list.take().unwrap_or_default();
                let version = guard.resource_version();
                self.ledger.with(|known| {
                    for name in (handlers.cached)(known).keys().filter(|name| !listed.contains(name)) {
                        (handlers.remove)(known, name, version);
                    }
                    known.releases.list_ended(K::KIND, version.unwrap_or_default(), restored);
                });
                // Lists are consistent reads, so only a restore of etcd makes one return older objects.
                if older > 0 {
                    self.metrics.restored(K::KIND);
                }
                self.settle(K::KIND, Known::has);
            }
            WatchEvent::Seen(object) => {
                if let Some(list) = list {
                    let name = name_of(object.identity());
                    let version = version_in(object.version());
                    list.older += usize::from(list.before.get(&name).is_some_and(|cached| version < *cached));
                    list.listed.insert(name);
                }
                if let Read::Whole(whole) = object.read {
                    self.ledger.with(|known| (handlers.set)(known, *whole));
                }
            }
            WatchEvent::Gone(object) => {
                let version = version_in(object.version());
                let name = name_of(object.identity());
                self.ledger.with(|known| (handlers.remove)(known, &name, Some(version)));
            }
        }
    }

    /// Records that a kind is listed or is not served, and reports when that holds for every kind.
    fn settle(&self, kind: ObjectKind, record: fn(&mut Known, &'static str)) {
        let complete = self.ledger.with(|known| {
            record(known, kind.resource());
            known.is_complete()
        });
        if complete && !self.complete.is_cancelled() {
            let sizes = self.ledger.with(|known| {
                let services = known.services().count();
                let addresses = known.names_of(EntryKind::Address).count();
                let ports = known.names_of(EntryKind::Port).count();
                let pools = known.pools().len();
                format!(
                    "Services: {services}, IPAddresses: {addresses}, NodePorts: {ports}, ServicePools: {pools}"
                )
            });
            tracing::info!(sizes, "ledger caches are filled");
            self.complete.cancel();
        }
    }
}

/// Observes the watch of one kind.
struct LedgerWatch {
    source: Arc<Source>,
    report: WatchReport,
}

impl Observer for LedgerWatch {
    fn answered(&self, kind: ObjectKind) {
        self.report.answered(kind);
        self.source.outage.answered();
    }

    fn listed(&self, kind: ObjectKind) {
        self.report.listed(kind);
    }

    fn undecodable(&self, kind: ObjectKind) {
        self.report.undecodable(kind);
    }

    fn works(&self, kind: ObjectKind) {
        self.report.works(kind);
        self.source.ledger.with(|known| known.set_stale(kind.resource(), false));
    }

    fn failed(&self, kind: ObjectKind, error: &WatchError, again: Duration) {
        self.report.failed(kind, error, again);
        let is_served = !error.is_not_served(kind);
        self.source.ledger.with(|known| known.set_stale(kind.resource(), is_served));
        if !is_served {
            self.source.settle(kind, Known::lacks);
        }
    }
}

fn name_of(identity: IdentityWire) -> Name {
    (identity.namespace, identity.name)
}
