//! The proxy's compact cache of the cluster, which also determines the Services that each change affects.
//!
//! It holds the Services, slices, ServiceCIDRs and the Node, and is updated one watch event at a time. It does no planning and no I/O, and
//! has no clock. After a relist, the objects that the list did not contain are removed from the cache.

mod node;
mod service;
mod slice;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::IpAddr,
    sync::Arc,
};

use ipnet::IpNet;
use service_api::{
    address::{Cidr, Family},
    keys,
};
use service_client::{
    objects::{IdentityWire, NodeWire, metadata::label},
    watch::listing::Listing,
};

pub use node::NodeInfo;
pub(crate) use service::PortInfo;
pub use service::ServiceInfo;
pub(crate) use slice::EndpointInfo;
pub use slice::SliceInfo;

use crate::{
    endpoint::ServiceKey,
    mode::Mode,
    objects::{ServiceCidrWire, ServiceWire, SliceWire},
    scheduler::Scheduler,
};

/// An event of a watch.
#[derive(Debug)]
pub enum WatchEvent<K> {
    /// A list begins.
    ListStarted,
    /// An object that was listed, added or modified.
    Object(K),
    /// An object that exists but cannot be decoded. Its last decoded version stays cached.
    Undecodable(IdentityWire),
    /// An object that was deleted.
    Deleted(IdentityWire),
    /// The list is complete. A cached object that was not listed no longer exists in the cluster.
    ListEnded,
}

/// The parts of the rules that an event affects.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// The Services whose definition or endpoints changed.
    pub services: BTreeSet<ServiceKey>,
    /// Whether the rules of all Services may have changed, because the Node changed.
    pub everything: bool,
    /// Whether the rules that all Services share may have changed.
    pub base: bool,
}

impl Touched {
    /// Whether nothing changed.
    pub(crate) fn is_empty(&self) -> bool {
        self.services.is_empty() && !self.everything && !self.base
    }
}

/// The slices of a Service by name.
pub type Slices = BTreeMap<Arc<str>, SliceInfo>;

/// One node's cache of the cluster.
#[derive(Debug)]
pub struct Cluster {
    node_name: Arc<str>,
    /// The proxy name that a Service must have in its label. `None` selects the Services without the label.
    proxy_name: Option<String>,
    mode: Mode,
    services: HashMap<ServiceKey, ServiceInfo>,
    /// How many Services have a cluster IP of each family.
    family_counts: HashMap<Family, usize>,
    /// The scheduler of a Service without a valid annotation.
    default_scheduler: Scheduler,
    /// The load balancer addresses that `load-balancer-controller` assigned and that a node announces on its network.
    load_balancer_ips: HashMap<ServiceKey, Vec<IpAddr>>,
    slices: HashMap<ServiceKey, Slices>,
    /// The Service of each slice, by the slice's `namespace/name`. This is needed because a deleted slice may have lost its label.
    owners: HashMap<Arc<str>, ServiceKey>,
    /// A hash of the `resourceVersion` at which each slice last changed.
    versions: HashMap<Arc<str>, u64>,
    node: Option<NodeInfo>,
    /// Whether the Node has been seen since its last list began.
    node_listed: bool,
    cidrs: BTreeMap<String, Vec<IpNet>>,
    services_listed: Listing<ServiceKey>,
    slices_listed: Listing<Arc<str>>,
    cidrs_listed: Listing<String>,
}

impl Cluster {
    /// Creates an empty cache for the node with this name.
    pub fn new(node_name: &str) -> Self {
        Self {
            node_name: node_name.into(),
            proxy_name: None,
            mode: Mode::default(),
            services: HashMap::new(),
            family_counts: HashMap::new(),
            default_scheduler: Scheduler::default(),
            load_balancer_ips: HashMap::new(),
            slices: HashMap::new(),
            owners: HashMap::new(),
            versions: HashMap::new(),
            node: None,
            node_listed: true,
            cidrs: BTreeMap::new(),
            services_listed: Listing::default(),
            slices_listed: Listing::default(),
            cidrs_listed: Listing::default(),
        }
    }

    /// Selects the Services whose label assigns them to the proxy with this name.
    #[must_use]
    pub(crate) fn for_proxy(mut self, name: Option<String>) -> Self {
        self.proxy_name = name;
        self
    }

    /// Sets the scheduler for the Services that have no valid scheduler annotation.
    #[must_use]
    pub(crate) const fn with_scheduler(mut self, scheduler: Scheduler) -> Self {
        self.default_scheduler = scheduler;
        self
    }

    /// Sets the mode in which the Services are served.
    #[must_use]
    pub const fn with_mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    pub(crate) const fn mode(&self) -> Mode {
        self.mode
    }

    pub(crate) fn scheduler_annotation(&self, key: &ServiceKey) -> Option<&str> {
        self.service(key)?.scheduler.as_deref()
    }

    pub(crate) fn scheduler(&self, key: &ServiceKey) -> Scheduler {
        self.scheduler_annotation(key).and_then(Scheduler::parse).unwrap_or(self.default_scheduler)
    }

    /// A number from which [`Scheduler::rotate`] chooses the endpoint at which round robin starts.
    ///
    /// It differs between nodes and after each change of the endpoints, but stays the same across a restart.
    pub(crate) fn salt(&self, key: &ServiceKey) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.node_name, key).hash(&mut hasher);
        for slice_key in self.slices(key).into_iter().flat_map(Slices::keys) {
            self.versions.get(slice_key).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// The addresses that `load-balancer-controller` assigned, sorted. The Node's own addresses are omitted, because the node also uses
    /// them for other traffic.
    pub(crate) fn assigned_addresses(&self, family: Family) -> Vec<IpAddr> {
        let is_node_address =
            |ip: &IpAddr| self.node.as_ref().is_some_and(|node| node.addresses.contains(ip));
        let all = self.load_balancer_ips.values().flatten().copied();
        let sorted: BTreeSet<IpAddr> =
            all.filter(|ip| Family::of(*ip) == family && !is_node_address(ip)).collect();
        sorted.into_iter().collect()
    }

    pub(crate) fn proxy_name(&self) -> Option<&str> {
        self.proxy_name.as_deref()
    }

    /// The node's name.
    pub(crate) fn node_name(&self) -> &str {
        &self.node_name
    }

    /// The Node, once it is known.
    pub const fn node(&self) -> Option<&NodeInfo> {
        self.node.as_ref()
    }

    /// Returns a cached Service.
    pub fn service(&self, key: &ServiceKey) -> Option<&ServiceInfo> {
        self.services.get(key)
    }

    pub(crate) fn service_uid(&self, key: &ServiceKey) -> Option<&str> {
        self.service(key)?.uid.as_deref()
    }

    /// All Services, in arbitrary order.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&ServiceKey, &ServiceInfo)> {
        self.services.iter()
    }

    /// Whether any Service has a cluster IP of this family.
    pub(crate) fn has_services(&self, family: Family) -> bool {
        self.family_counts.get(&family).is_some_and(|count| *count > 0)
    }

    /// The slices of a Service.
    pub fn slices(&self, key: &ServiceKey) -> Option<&Slices> {
        self.slices.get(key)
    }

    /// The addresses of a Service's endpoints whose node is unknown.
    pub(crate) fn addresses_without_node(&self, key: &ServiceKey) -> BTreeSet<IpAddr> {
        let slices = self.slices(key).into_iter().flat_map(Slices::values);
        slices.flat_map(|slice| &slice.addresses_without_node).copied().collect()
    }

    /// The ranges of one family from which cluster IPs are allocated, sorted.
    pub(crate) fn cidrs(&self, family: Family) -> Vec<IpNet> {
        let all: BTreeSet<IpNet> =
            self.cidrs.values().flatten().copied().filter(|net| Family::of(net.addr()) == family).collect();
        all.into_iter().collect()
    }

    /// Applies a watch event for a Service.
    pub fn on_service(&mut self, event: WatchEvent<ServiceWire>) -> Touched {
        let mut touched = Touched::default();
        match event {
            WatchEvent::ListStarted => self.services_listed.begin(),
            WatchEvent::Object(wire) => {
                let Some(key) = key_of(&wire.metadata.namespace, &wire.metadata.name) else { return touched };
                self.services_listed.see(|| key.clone());
                let ours = label(&wire.metadata, keys::PROXY_NAME) == self.proxy_name.as_deref();
                let info = ours.then(|| ServiceInfo::read(&wire)).flatten();
                self.put_service(key, info.map(|info| (info, &wire)), &mut touched);
            }
            WatchEvent::Undecodable(id) => {
                self.services_listed.see(|| ServiceKey::new(&id.namespace, &id.name));
            }
            WatchEvent::Deleted(id) => {
                self.put_service(ServiceKey::new(&id.namespace, &id.name), None, &mut touched);
            }
            WatchEvent::ListEnded => {
                for key in self.services_listed.end(self.services.keys().cloned()) {
                    self.put_service(key, None, &mut touched);
                }
            }
        }
        touched
    }

    /// Applies a watch event for an EndpointSlice.
    pub fn on_slice(&mut self, event: WatchEvent<SliceWire>) -> Touched {
        let mut touched = Touched::default();
        match event {
            WatchEvent::ListStarted => self.slices_listed.begin(),
            WatchEvent::Object(wire) => {
                let Some(slice) = key_of(&wire.metadata.namespace, &wire.metadata.name) else {
                    return touched;
                };
                let slice_key: Arc<str> = slice.as_str().into();
                self.slices_listed.see(|| Arc::clone(&slice_key));
                let owner = owner_of(&wire).filter(|_| label(&wire.metadata, keys::HEADLESS).is_none());
                // A slice whose label now names another Service is removed from its former Service.
                if self.owners.get(&slice_key) != owner.as_ref() {
                    self.drop_slice(&slice_key, &mut touched);
                }
                if let Some(owner) = owner
                    && let Some(info) = SliceInfo::read(&wire, &self.node_name)
                {
                    self.put_slice(slice_key, owner, info, &wire, &mut touched);
                }
            }
            WatchEvent::Undecodable(id) => self.slices_listed.see(|| id.key().into()),
            WatchEvent::Deleted(id) => self.drop_slice(&id.key(), &mut touched),
            WatchEvent::ListEnded => {
                for slice_key in self.slices_listed.end(self.owners.keys().cloned()) {
                    self.drop_slice(&slice_key, &mut touched);
                }
            }
        }
        touched
    }

    /// Applies a watch event for this node's Node. A deleted Node stays cached in its last state, because its addresses still reach this
    /// machine.
    pub fn on_node(&mut self, event: WatchEvent<NodeWire>) -> Touched {
        let mut touched = Touched::default();
        match event {
            WatchEvent::Object(wire) if *wire.metadata.name == *self.node_name => {
                self.node_listed = true;
                let info = NodeInfo::read(&wire);
                let before = self.node.replace(info.clone());
                touched.everything = before.as_ref().is_none_or(|before| {
                    before.zone != info.zone
                        || before.pod_cidrs != info.pod_cidrs
                        || before.addresses != info.addresses
                });
                touched.base = touched.everything;
            }
            WatchEvent::Undecodable(id) if *id.name == *self.node_name => self.node_listed = true,
            WatchEvent::Deleted(id) if *id.name == *self.node_name => {
                if let Some(node) = &mut self.node {
                    node.leaving = true;
                }
            }
            WatchEvent::ListStarted => self.node_listed = false,
            WatchEvent::ListEnded => {
                if let Some(node) = &mut self.node {
                    node.leaving |= !self.node_listed;
                }
            }
            _ => {}
        }
        touched
    }

    /// Applies a watch event for a ServiceCIDR.
    pub fn on_cidr(&mut self, event: WatchEvent<ServiceCidrWire>) -> Touched {
        let before = self.cidrs.clone();
        match event {
            WatchEvent::ListStarted => self.cidrs_listed.begin(),
            WatchEvent::Object(wire) => {
                self.cidrs_listed.see(|| wire.metadata.name.clone());
                let nets = wire.spec.cidrs.iter().filter_map(|text| net(text)).collect();
                self.cidrs.insert(wire.metadata.name, nets);
            }
            WatchEvent::Undecodable(id) => self.cidrs_listed.see(|| id.name),
            WatchEvent::Deleted(id) => drop(self.cidrs.remove(&id.name)),
            WatchEvent::ListEnded => {
                for name in self.cidrs_listed.end(self.cidrs.keys().cloned()) {
                    self.cidrs.remove(&name);
                }
            }
        }
        Touched { base: before != self.cidrs, ..Touched::default() }
    }

    fn put_service(
        &mut self,
        key: ServiceKey,
        service: Option<(ServiceInfo, &ServiceWire)>,
        touched: &mut Touched,
    ) {
        let (info, wire) = service.unzip();
        for ip in self.services.get(&key).iter().flat_map(|before| &before.cluster_ips) {
            self.family_counts.entry(Family::of(*ip)).and_modify(|count| *count -= 1);
        }
        for ip in info.iter().flat_map(|info| &info.cluster_ips) {
            *self.family_counts.entry(Family::of(*ip)).or_default() += 1;
        }
        let load_balancer_ips =
            info.as_ref().filter(|_| wire.is_some_and(|wire| wire.status.owns_addresses()));
        touched.base |=
            set_or_remove(&mut self.load_balancer_ips, &key, load_balancer_ips.map(|info| info.vips.clone()));
        if set_or_remove(&mut self.services, &key, info) {
            touched.services.insert(key);
        }
    }

    fn put_slice(
        &mut self,
        slice_key: Arc<str>,
        owner: ServiceKey,
        info: SliceInfo,
        wire: &SliceWire,
        touched: &mut Touched,
    ) {
        let slices = self.slices.entry(owner.clone()).or_default();
        if slices.get(&slice_key) != Some(&info) {
            slices.insert(Arc::clone(&slice_key), info);
            let mut version = DefaultHasher::new();
            wire.metadata.resource_version.hash(&mut version);
            self.versions.insert(Arc::clone(&slice_key), version.finish());
            touched.services.insert(owner.clone());
        }
        self.owners.insert(slice_key, owner);
    }

    fn drop_slice(&mut self, slice_key: &str, touched: &mut Touched) {
        let Some(owner) = self.owners.remove(slice_key) else { return };
        self.versions.remove(slice_key);
        if let Some(slices) = self.slices.get_mut(&owner) {
            slices.remove(slice_key);
            if slices.is_empty() {
                self.slices.remove(&owner);
            }
        }
        touched.services.insert(owner);
    }
}

/// Sets or removes a Service's entry in `map`, and returns whether the entry changed.
fn set_or_remove<T: PartialEq>(map: &mut HashMap<ServiceKey, T>, key: &ServiceKey, value: Option<T>) -> bool {
    let changed = map.get(key) != value.as_ref();
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    };
    changed
}

fn key_of(namespace: &str, name: &str) -> Option<ServiceKey> {
    (!namespace.is_empty() && !name.is_empty()).then(|| ServiceKey::new(namespace, name))
}

fn owner_of(wire: &SliceWire) -> Option<ServiceKey> {
    key_of(&wire.metadata.namespace, label(&wire.metadata, keys::SERVICE_NAME)?)
}

/// Parses a CIDR as leniently as the API server's validation, which accepts surrounding spaces and host bits.
pub(crate) fn net(text: &str) -> Option<IpNet> {
    let cidr = Cidr::parse_lenient(text.trim())?;
    IpNet::new(cidr.ip, cidr.prefix).ok().map(|net| net.trunc())
}

#[cfg(test)]
mod tests;
