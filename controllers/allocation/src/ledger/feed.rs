//! The watches that fill the ledger, one for each kind.
//!
//! A completed list replaces the cached objects, whatever their versions; only writes that are newer than the list survive it.
//! An object that cannot be decoded stays as it was cached. Everything else works without a kind that the server lacks.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use kube::{Client, ResourceExt as _};
use service_allocators::ServiceKey;
use service_api::crds::{NodePort, NodePortRange};
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use super::Ledger;
use super::entry::{EntryKind, version_in};
use super::known::Known;
use super::lean::Lean;
use super::pool::WatchedPool;
use crate::api::WatchError;
use crate::objects::{IdentityWire, Lenient, ObjectKind, Read, Watched};
use crate::report::cause::Cause;
use crate::report::failures::Subject;
use crate::report::log::{About, Failure, FailureLog};
use crate::report::metrics::WatchMetrics;
use crate::watch::guard::{Guard, Observer};
use crate::watch::outage::Outage;
use crate::watch::stream::{WatchEvent, follow};

/// The namespace and name of an object; no namespace for one of the cluster.
type Name = (String, String);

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
    /// What was cached when it began.
    before: HashMap<Name, u64>,
    listed: HashSet<Name>,
    /// How many listed objects are older than the cached ones were.
    older: usize,
    /// Whether it follows a restore that set resource versions back.
    restored: bool,
}

/// What [`feed`] starts.
#[derive(Debug)]
pub struct Fed {
    /// Cancelled when every kind was listed once, or is known not to be there.
    pub complete: CancellationToken,
}

/// Which kinds are watched beside Services, IPAddresses, NodePorts and the ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    /// ServicePools, and the namespaces that they select.
    pub pools: bool,
}

/// Keeps `ledger` knowing what the server says until `shutdown`; lists, failures and what cannot be read are counted in
/// `metrics`, and `failures` tells of those. The future is the work; what it gives with is `Fed`.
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
        // The guards of the watches end what takes too long.
        client: client.clone(),
        ledger: ledger.clone(),
        complete: complete.clone(),
        failures,
        metrics,
        outage: Outage::default(),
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
    let work = async move {
        // Each in a task of its own; they end with this one.
        let mut watches: JoinSet<()> = all.into_iter().collect();
        // A server that stops with us ends its watches, which is nothing to warn of.
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            ended = watches.join_next() => raise(ended),
        }
    };
    (Fed { complete }, work)
}

/// A watch ends by a panic alone, which ends the work.
fn raise(ended: Option<Result<(), JoinError>>) {
    if let Some(Err(error)) = ended
        && let Ok(panic) = error.try_into_panic()
    {
        std::panic::resume_unwind(panic);
    }
}

fn now() -> i64 {
    Timestamp::now().as_second()
}

fn of_cluster<'a>(names: impl Iterator<Item = &'a str>) -> HashMap<Name, u64> {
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
        cached: |known| of_cluster(known.namespaces()),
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
        cached: |known| of_cluster(known.cidrs().keys().map(String::as_str)),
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
        cached: |known| of_cluster(known.port_ranges().keys().map(String::as_str)),
        set: |known, range| known.set_port_range(&range),
        remove: |known, (_, name), _| known.remove_port_range(name),
        begin_list: |_| {},
    }
}

fn pools() -> Handlers<WatchedPool> {
    Handlers {
        cached: |known| of_cluster(known.pools().keys().map(String::as_str)),
        set: |known, WatchedPool(pool, ports)| {
            known.set_pool(pool);
            known.live.pools.restore_ports(ports);
        },
        remove: |known, (_, name), _| known.remove_pool(name),
        begin_list: |_| {},
    }
}

/// What the watches share.
struct Source {
    client: Client,
    ledger: Ledger,
    complete: CancellationToken,
    failures: Arc<FailureLog>,
    metrics: WatchMetrics,
    outage: Outage,
}

impl Source {
    /// The work of one kind.
    fn follow<K: Watched>(self: &Arc<Self>, handlers: Handlers<K>) -> BoxFuture<'static, ()> {
        self.ledger.with(|known| known.awaits(K::KIND.resource()));
        let source = Arc::clone(self);
        Box::pin(async move {
            let observer: Arc<dyn Observer> = source.clone();
            let guard = source.metrics.health().guard(K::KIND, observer, None);
            let mut list = None;
            let take = |event| source.take(&handlers, event, &mut list, &guard);
            follow(&source.client, &guard, &source.outage, take).await;
        })
    }

    fn take<K: Watched>(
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
                let (List { listed, older, restored, .. }, version) =
                    (list.take().unwrap_or_default(), guard.resource_version());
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
                    let (name, version) = (name_of(object.identity()), version_in(object.version()));
                    list.older += usize::from(list.before.get(&name).is_some_and(|cached| version < *cached));
                    list.listed.insert(name);
                }
                match object.read {
                    Read::Whole(whole) => self.ledger.with(|known| (handlers.set)(known, *whole)),
                    Read::Unreadable(unreadable) => self.pass_over(K::KIND, &unreadable.0, &unreadable.1),
                    // Nobody asks for metadata alone.
                    Read::Partial(_) => {}
                }
            }
            WatchEvent::Gone(object) => {
                let version = version_in(object.version());
                let name = name_of(object.identity());
                self.ledger.with(|known| (handlers.remove)(known, &name, Some(version)));
            }
        }
    }

    /// Counts and names an object that cannot be read; what was known of it stays.
    fn pass_over(&self, kind: ObjectKind, identity: &IdentityWire, error: &str) {
        self.metrics.unreadable(kind);
        identity.log_undecodable(kind, error);
    }

    fn settle(&self, kind: ObjectKind, said: fn(&mut Known, &'static str)) {
        let complete = self.ledger.with(|known| {
            said(known, kind.resource());
            known.is_complete()
        });
        if complete && !self.complete.is_cancelled() {
            let sizes = self.ledger.with(|known| {
                let [addresses, ports] =
                    [EntryKind::Address, EntryKind::Port].map(|kind| known.names_of(kind).count());
                let (services, pools) = (known.services().count(), known.pools().len());
                format!(
                    "Services: {services}, IPAddresses: {addresses}, NodePorts: {ports}, ServicePools: {pools}"
                )
            });
            tracing::info!(sizes, "ledger caches are filled");
            self.complete.cancel();
        }
    }

    fn server_answered(&self) {
        self.failures.answered();
        self.outage.answered();
    }
}

impl Observer for Source {
    fn answered(&self, _: ObjectKind) {
        self.server_answered();
    }

    fn listed(&self, kind: ObjectKind) {
        self.metrics.listed(kind);
    }

    fn works(&self, kind: ObjectKind) {
        self.failures.works(&Subject::LedgerWatch(kind));
    }

    fn failed(&self, kind: ObjectKind, error: &WatchError, again: Duration) {
        if error.is_not_served(kind) {
            self.failures.works(&Subject::LedgerWatch(kind));
            return self.settle(kind, Known::lacks);
        }
        self.metrics.failed(kind);
        let failure = Failure { about: About::default(), cause: &Cause::of_watch(error), why: error };
        self.failures.failed(&Subject::LedgerWatch(kind), &[failure], Some(again));
    }
}

fn name_of(identity: IdentityWire) -> Name {
    (identity.namespace, identity.name)
}
