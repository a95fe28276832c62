//! The caches. A watch event marks the addresses that it affects, and only their candidates are computed again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_allocators::load_balancer::{Advertisement, Pool};
use service_api::crds::LoadBalancerPool;
use service_api::crds::metallb::{IPAddressPool, L2Advertisement};
use service_client::objects::Lenient;
use service_client::watch::cache::{Cache, ObjectName};
use service_client::watch::stream::WatchEvent;
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{WorkItem, WorkQueue};
use service_controllers_runtime::report::trigger::Event;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use super::facts::{self, Scope, ServiceFacts, SliceFacts};
use crate::metrics::AnnouncerMetrics;
use crate::node::Report;
use crate::plan::candidates::{Eligible, Endpoint, NodeFacts, Obstacle, User, eligible};
use crate::plan::condition::{AddressState, Verdict, Writer, verdict};
use crate::plan::model::{Membership, NodeId, Standing};

type Watched<K> = WatchEvent<Lenient<K>>;

/// An address that takes part in the election.
struct Tracked {
    eligible: Result<Eligible, Obstacle>,
    standing: Standing,
}

/// What the condition of a Service should be.
pub(super) enum Wanted {
    /// This process has no say.
    Unchanged,
    Absent,
    Present(Verdict),
}

pub(super) struct State {
    scope: Scope,
    metrics: AnnouncerMetrics,
    queue: Arc<WorkQueue>,
    pub(super) services: Cache<ServiceFacts>,
    slices: Cache<SliceFacts>,
    nodes: Cache<NodeFacts>,
    own_pools: Cache<LoadBalancerPool>,
    metallb_pools: Cache<IPAddressPool>,
    advertisements: Cache<L2Advertisement>,
    /// `None` after a change of the objects that define them.
    pools: Option<Vec<Pool>>,
    services_by_address: BTreeSet<(IpAddr, ObjectName)>,
    slices_by_service: BTreeSet<(ObjectName, ObjectName)>,
    tracked: BTreeMap<IpAddr, Tracked>,
    membership: Membership,
    /// The last condition that this process wrote for each Service, and how often in a row.
    pub(super) written: BTreeMap<ObjectName, (Verdict, u8)>,
    outdated: BTreeSet<IpAddr>,
    are_all_outdated: bool,
    changes: Vec<(IpAddr, Option<Eligible>)>,
    /// Notified when there is something for [`Self::take_changes`].
    pub(super) changed: Arc<Notify>,
}

impl State {
    pub(super) fn new(scope: Scope, metrics: AnnouncerMetrics, queue: Arc<WorkQueue>) -> Self {
        Self {
            scope,
            metrics,
            queue,
            services: Cache::default(),
            slices: Cache::default(),
            nodes: Cache::default(),
            own_pools: Cache::default(),
            metallb_pools: Cache::default(),
            advertisements: Cache::default(),
            pools: None,
            services_by_address: BTreeSet::new(),
            slices_by_service: BTreeSet::new(),
            tracked: BTreeMap::new(),
            membership: Membership::default(),
            written: BTreeMap::new(),
            outdated: BTreeSet::new(),
            are_all_outdated: false,
            changes: Vec::new(),
            changed: Arc::default(),
        }
    }

    pub(super) fn service_event(&mut self, event: Watched<Service>) {
        for (name, old) in self.services.apply(event, |service| self.scope.service(service)) {
            let new = self.services.get(&name);
            if old.as_ref().map(|old| &old.uid) != new.map(|new| &new.uid) {
                self.written.remove(&name);
            }
            for address in old.into_iter().flat_map(|old| old.addresses) {
                self.services_by_address.remove(&(address, name.clone()));
                self.outdated.insert(address);
            }
            if let Some(new) = new {
                self.services_by_address.extend(new.addresses.iter().map(|address| (*address, name.clone())));
                self.outdated.extend(&new.addresses);
                self.enqueue(&name, Event::ServiceChanged);
            }
            self.changed.notify_one();
        }
    }

    pub(super) fn slice_event(&mut self, event: Watched<EndpointSlice>) {
        for (name, old) in self.slices.apply(event, facts::slice) {
            let (old, new) =
                (old.map(|old| old.service), self.slices.get(&name).map(|new| new.service.clone()));
            if let Some(service) = &old {
                self.slices_by_service.remove(&(service.clone(), name.clone()));
            }
            self.slices_by_service.extend(new.clone().map(|service| (service, name)));
            let services = old.iter().chain(&new).filter_map(|service| self.services.get(service));
            for service in services.filter(|service| service.is_local) {
                self.outdated.extend(&service.addresses);
                self.changed.notify_one();
            }
        }
    }

    pub(super) fn node_event(&mut self, event: Watched<Node>) {
        if !self.nodes.apply(event, |node| Some(self.scope.node(node))).is_empty() {
            self.are_all_outdated = true;
            self.changed.notify_one();
        }
    }

    pub(super) fn own_pool_event(&mut self, event: Watched<LoadBalancerPool>) {
        let changes =
            self.own_pools.apply(event, |pool| Some(LoadBalancerPool { status: None, ..unversioned(pool) }));
        self.pools_changed(!changes.is_empty());
    }

    pub(super) fn metallb_pool_event(&mut self, event: Watched<IPAddressPool>) {
        let changes =
            self.metallb_pools.apply(event, |pool| Some(IPAddressPool { status: None, ..unversioned(pool) }));
        self.pools_changed(!changes.is_empty());
    }

    pub(super) fn advertisement_event(&mut self, event: Watched<L2Advertisement>) {
        let changes = self.advertisements.apply(event, |advertisement| Some(unversioned(advertisement)));
        self.pools_changed(!changes.is_empty());
    }

    fn pools_changed(&mut self, is_change: bool) {
        if is_change {
            (self.pools, self.are_all_outdated) = (None, true);
            self.changed.notify_one();
        }
    }

    pub(super) fn warn_of_unknown_node(&self) {
        let node = self.scope.node_name.as_str();
        if !self.nodes.contains_key(&ObjectName::new("", node)) {
            tracing::warn!(
                node,
                "no Node has this name, so this process announces nothing; check --node-name"
            );
        }
    }

    /// The addresses whose candidates have changed since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<(IpAddr, Option<Eligible>)> {
        self.refresh();
        std::mem::take(&mut self.changes)
    }

    /// Computes the candidates of the outdated addresses.
    pub(super) fn refresh(&mut self) {
        self.pools.get_or_insert_with(|| {
            Pool::all(self.own_pools.values(), self.metallb_pools.values(), self.advertisements.values())
        });
        if std::mem::take(&mut self.are_all_outdated) {
            self.outdated.extend(self.services_by_address.iter().map(|(address, _)| *address));
        }
        for address in std::mem::take(&mut self.outdated) {
            let new = self.eligible(address);
            if self.tracked.get(&address).map(|old| &old.eligible) == new.as_ref() {
                continue;
            }
            self.changes.push((address, new.clone().map(Result::unwrap_or_default)));
            let old = self.tracked.remove(&address).map(|old| old.standing);
            let standing = new.is_some().then(|| match &old {
                // The cause of the vacancy may be gone.
                None | Some(Standing::Vacant { .. }) => Standing::Electing,
                Some(standing) => standing.clone(),
            });
            self.record(address, old.as_ref(), standing.as_ref());
            self.tracked.extend(
                new.zip(standing).map(|(eligible, standing)| (address, Tracked { eligible, standing })),
            );
        }
    }

    fn users(&self, address: IpAddr) -> impl Iterator<Item = (&ObjectName, &ServiceFacts)> {
        let from = self.services_by_address.range((address, ObjectName::new("", ""))..);
        from.take_while(move |(used, _)| *used == address)
            .filter_map(|(_, name)| self.services.get_key_value(name))
    }

    /// Who may announce an address, or `None` if it is not ours.
    fn eligible(&self, address: IpAddr) -> Option<Result<Eligible, Obstacle>> {
        let pool = self.pools.iter().flatten().find(|pool| pool.contains(address));
        let services: Vec<_> =
            self.users(address).filter(|(_, service)| pool.is_some() || service.is_assigned).collect();
        let seed = xxh3_64(services.first()?.0.to_string().as_bytes());
        if let Some((name, _)) = self.nodes.iter().find(|(_, node)| node.addresses.contains(&address)) {
            return Some(Err(Obstacle::NodeAddress(name.to_string())));
        }
        let users = services.iter().map(|(name, service)| User {
            labels: &service.labels,
            local_endpoints: service.is_local.then(|| self.endpoints(name, address)),
        });
        let anywhere = [Advertisement::default()];
        let advertisements = pool.map_or(&anywhere[..], |pool| &pool.advertisements);
        let own = NodeId::of(&self.scope.node_name);
        Some(eligible(&users.collect::<Vec<_>>(), advertisements, self.nodes.values(), (own, seed)))
    }

    /// The best endpoint of a Service on each node, in the IP family of `address`.
    fn endpoints(&self, service: &ObjectName, address: IpAddr) -> BTreeMap<NodeId, Endpoint> {
        let from = self.slices_by_service.range((service.clone(), ObjectName::new("", ""))..);
        let slices =
            from.take_while(|(owner, _)| owner == service).filter_map(|(_, name)| self.slices.get(name));
        let mut best = BTreeMap::new();
        for (node, endpoint) in
            slices.filter(|slice| slice.is_ipv4 == address.is_ipv4()).flat_map(|slice| &slice.endpoints)
        {
            best.entry(*node)
                .and_modify(|best: &mut Endpoint| *best = *endpoint.max(best))
                .or_insert(*endpoint);
        }
        best
    }

    pub(super) fn apply(&mut self, report: Report) {
        match report {
            Report::Standings(standings) => {
                for (address, new) in standings {
                    let Some(tracked) = self.tracked.get_mut(&address) else { continue };
                    let old = std::mem::replace(&mut tracked.standing, new.clone());
                    self.record(address, Some(&old), Some(&new));
                }
            }
            Report::Membership(membership) => {
                self.metrics.peers.set(membership.peers.try_into().unwrap_or(i64::MAX));
                self.membership = membership;
                // A node that was cut off may have overwritten conditions, and has now stopped.
                self.written.values_mut().for_each(|(_, count)| *count = 0);
                self.enqueue_all(Event::NodeChanged);
            }
            Report::Failure { interface, error } => {
                tracing::warn!(interface, %error, "cannot listen on an interface");
            }
        }
    }

    /// Passes a new standing on to the log, the metrics and the writer.
    fn record(&self, address: IpAddr, old: Option<&Standing>, new: Option<&Standing>) {
        self.metrics.update(address, old, new);
        let node = self.scope.node_name.as_str();
        let user = self.users(address).next().map(|(name, _)| name);
        let (namespace, service) = user.map(|name| (&*name.namespace, &*name.name)).unzip();
        match (old, new) {
            (Some(Standing::Held { .. }), Some(Standing::Held { .. })) => {}
            (_, Some(Standing::Held { interfaces, .. })) => {
                tracing::info!(namespace, service, %address, node, interface = interfaces.join(","), "announcing");
            }
            (Some(Standing::Held { .. }), _) => {
                tracing::info!(namespace, service, %address, node, "no longer announcing");
            }
            _ => {}
        }
        for (name, _) in self.users(address) {
            self.enqueue(name, Event::AddressChanged);
        }
    }

    /// Call [`Self::refresh`] first.
    pub(super) fn wanted(&self, name: &ObjectName, service: &ServiceFacts) -> Wanted {
        let states = service.addresses.iter().filter_map(|&address| {
            let Tracked { eligible, standing } = self.tracked.get(&address)?;
            Some(AddressState { address, obstacle: eligible.as_ref().err(), standing })
        });
        let states: Vec<_> = states.collect();
        if states.is_empty() && self.membership.is_reporter {
            return Wanted::Absent;
        }
        let own_message = self.written.get(name).map(|(verdict, _)| &verdict.message);
        let writer = Writer {
            node_name: &self.scope.node_name,
            membership: self.membership,
            is_announced_elsewhere: (service.announced.as_ref())
                .is_some_and(|stored| stored.status == "True" && Some(&stored.message) != own_message),
            name_of: &|id| self.nodes.iter().find(|(_, node)| node.id == id).map(|(name, _)| &*name.name),
        };
        verdict(&states, &writer).map_or(Wanted::Unchanged, Wanted::Present)
    }

    pub(super) fn enqueue_all(&self, event: Event) {
        for name in self.services.keys() {
            self.enqueue(name, event);
        }
    }

    fn enqueue(&self, name: &ObjectName, event: Event) {
        self.queue.enqueue(WorkItem::new(name.clone(), Urgency::Now, event));
    }
}

/// An object without the metadata that a write of its status changes.
fn unversioned<K: kube::Resource>(mut object: K) -> K {
    let meta = object.meta_mut();
    (meta.resource_version, meta.managed_fields) = (None, None);
    object
}
