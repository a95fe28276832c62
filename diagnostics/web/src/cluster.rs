//! The watched objects. Each change updates the affected rows, and the overview of the ranges is built from a copy of the objects.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::identity,
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Namespace, Node, NodeSpec, NodeStatus, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use kube::{Resource, api::ObjectMeta};
use serde::Deserialize;
use serde_json::json;
use service_api::crds::{LoadBalancerPool, NodePort, NodePortRange, ServicePool, metallb::IPAddressPool};
use service_api::keys::LAST_APPLIED;
use service_client::objects::{IdentityWire, Lenient, ObjectKind, Watched};
use service_client::watch::cache::{Cache, ObjectName};
use service_client::watch::stream::WatchEvent;
use service_findings::ranges::Input;

use crate::rows::{self, Slice, row};
use crate::tables::{State, Tables};

type Event<K> = WatchEvent<Lenient<K>>;

/// An IPAddress with all its fields.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
pub(crate) struct Address(IPAddress);

impl Watched for Address {
    const KIND: ObjectKind = ObjectKind::Addresses;

    fn version(&self) -> &str {
        self.0.metadata.resource_version.as_deref().unwrap_or_default()
    }

    fn identity(&self) -> IdentityWire {
        (&self.0.metadata).into()
    }
}

/// The cached objects and their rows.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) tables: Tables,
    services: Cache<Arc<Service>>,
    slices: Cache<Slice>,
    /// The slices of each Service.
    slices_of: BTreeMap<ObjectName, BTreeSet<ObjectName>>,
    addresses: Cache<Arc<IPAddress>>,
    cidrs: Cache<Arc<ServiceCIDR>>,
    node_ports: Cache<Arc<NodePort>>,
    port_ranges: Cache<Arc<NodePortRange>>,
    pools: Cache<Arc<ServicePool>>,
    balancer_pools: Cache<Arc<LoadBalancerPool>>,
    metallb_pools: Cache<Arc<IPAddressPool>>,
    nodes: Cache<Arc<Node>>,
    namespaces: Cache<Arc<Namespace>>,
}

/// A kind of object that [`Cluster`] caches.
pub(crate) trait Cached: Watched {
    fn apply(cluster: &mut Cluster, event: Event<Self>);
}

/// Implements [`Cached`] for the kinds whose row depends only on the object: `type: cache, what is kept, row`.
macro_rules! cached {
    ($($kind:ty: $cache:ident, $keep:expr, $row:expr;)*) => {$(
        impl Cached for $kind {
            fn apply(cluster: &mut Cluster, event: Event<Self>) {
                for (name, _) in cluster.$cache.apply(event, |object| Some(trimmed($keep(object)))) {
                    cluster.tables.set(Self::KIND, &name, cluster.$cache.get(&name).map(|object| &**object).map($row));
                }
            }
        }
    )*};
}

cached! {
    Address: addresses, |address: Address| address.0, rows::address;
    ServiceCIDR: cidrs, identity, rows::cidr;
    NodePort: node_ports, identity, |port| row(port, json!({"spec": port.spec}));
    NodePortRange: port_ranges, identity, rows::port_range;
    ServicePool: pools, identity, |pool| row(pool, json!({"spec": pool.spec, "conditions": pool.status.as_ref().map(|status| &status.conditions)}));
    LoadBalancerPool: balancer_pools, identity, |pool| row(pool, json!({"spec": pool.spec, "conditions": pool.status.as_ref().map(|status| &status.conditions)}));
    IPAddressPool: metallb_pools, identity, |pool| row(pool, json!({"spec": pool.spec}));
    Node: nodes, networks_of, rows::node;
    Namespace: namespaces, identity, |namespace| row(namespace, json!({}));
}

impl Cached for Service {
    fn apply(cluster: &mut Cluster, event: Event<Self>) {
        for (name, _) in cluster.services.apply(event, |service| Some(trimmed(service))) {
            cluster.update_service(&name);
        }
    }
}

impl Cached for EndpointSlice {
    fn apply(cluster: &mut Cluster, event: Event<Self>) {
        for (name, old) in cluster.slices.apply(event, |slice| Some(Slice::of(&slice))) {
            let service_of =
                |slice: &Slice| Some(ObjectName::new(name.namespace.clone(), slice.service.as_deref()?));
            let new = cluster.slices.get(&name);
            cluster.tables.set(Self::KIND, &name, new.map(|slice| slice.row.clone()));
            let (before, after) = (old.as_ref().and_then(service_of), new.and_then(service_of));
            if let Some(service) = before.filter(|before| after.as_ref() != Some(before)) {
                let slices = cluster.slices_of.entry(service.clone()).or_default();
                slices.remove(&name);
                if slices.is_empty() {
                    cluster.slices_of.remove(&service);
                }
                cluster.update_service(&service);
            }
            if let Some(service) = after {
                cluster.slices_of.entry(service.clone()).or_default().insert(name);
                cluster.update_service(&service);
            }
        }
    }
}

impl Cluster {
    pub(crate) fn set_state(&mut self, kind: ObjectKind, state: State) {
        let ends_wait = kind == ObjectKind::Slices && self.tables.is_loading(kind);
        self.tables.set_state(kind, state);
        if ends_wait {
            let names: Vec<ObjectName> = self.services.keys().cloned().collect();
            for name in &names {
                self.update_service(name);
            }
        }
    }

    /// A Service's row counts its endpoints, so it waits for the first list of slices.
    fn update_service(&mut self, name: &ObjectName) {
        if self.tables.is_loading(ObjectKind::Slices) {
            return;
        }
        let slices =
            self.slices_of.get(name).into_iter().flatten().filter_map(|slice| self.slices.get(slice));
        let row = self.services.get(name).map(|service| rows::service(service, slices));
        self.tables.set(ObjectKind::Services, name, row);
    }

    /// Returns a function that copies the objects, so that the caller need not hold a lock meanwhile.
    pub(crate) fn input(&self) -> impl FnOnce() -> Input + use<> {
        let (services, addresses, cidrs) = (copy(&self.services), copy(&self.addresses), copy(&self.cidrs));
        let (node_ports, port_ranges, pools) =
            (copy(&self.node_ports), copy(&self.port_ranges), copy(&self.pools));
        let (balancer_pools, metallb_pools) = (copy(&self.balancer_pools), copy(&self.metallb_pools));
        let (nodes, namespaces) = (copy(&self.nodes), copy(&self.namespaces));
        let unknown = self.tables.unread();
        move || {
            let mut input = Input {
                node_ports: node_ports.collect(),
                namespaces: namespaces.collect(),
                ..Input::default()
            };
            let objects = &mut input.objects;
            (objects.services, objects.cidrs, objects.nodes) =
                (services.collect(), cidrs.collect(), nodes.collect());
            (objects.port_ranges, objects.pools) = (port_ranges.collect(), pools.collect());
            objects.addresses = Some(addresses.collect()).filter(|addresses: &Vec<_>| !addresses.is_empty());
            for node in &objects.nodes {
                input.pools.add_node(json!(node).to_string().as_bytes());
            }
            let own = balancer_pools.map(|pool| ("LoadBalancerPool", json!(pool)));
            for (kind, pool) in own.chain(metallb_pools.map(|pool| ("IPAddressPool", json!(pool)))) {
                if let Err(error) = input.pools.add(kind, pool.to_string().as_bytes()) {
                    input.notes.push(format!("an invalid {kind} is left out: {error}"));
                }
            }
            input.finish(|_, kind| unknown.iter().all(|unknown| unknown.name() != kind))
        }
    }
}

fn copy<T: Clone>(cache: &Cache<Arc<T>>) -> impl Iterator<Item = T> + use<T> {
    cache.values().cloned().collect::<Vec<_>>().into_iter().map(Arc::unwrap_or_clone)
}

/// Drops the two parts that make up most of an object's size.
fn trimmed<K: Resource>(mut object: K) -> Arc<K> {
    let meta = object.meta_mut();
    meta.managed_fields = None;
    meta.annotations.iter_mut().for_each(|annotations| drop(annotations.remove(LAST_APPLIED)));
    Arc::new(object)
}

/// Keeps a Node's labels, pod networks and addresses, so that its heartbeats change nothing.
fn networks_of(node: Node) -> Node {
    Node {
        metadata: ObjectMeta {
            name: node.metadata.name,
            labels: node.metadata.labels,
            ..ObjectMeta::default()
        },
        spec: node.spec.map(|spec| NodeSpec {
            pod_cidr: spec.pod_cidr,
            pod_cidrs: spec.pod_cidrs,
            ..NodeSpec::default()
        }),
        status: node.status.map(|status| NodeStatus { addresses: status.addresses, ..NodeStatus::default() }),
    }
}
