//! The cached objects, and the allocator that is built from them.
//!
//! A *native* pool is a LoadBalancerPool, as opposed to MetalLB's IPAddressPool.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use service_allocators::load_balancer::{Exclusion, Labels, LoadBalancers, Pool};
use service_allocators::pools::Seconds;
use service_api::crds::LoadBalancerPool;
use service_api::crds::metallb::IPAddressPool;
use service_client::watch::cache::{Cache, ObjectName};

use super::plan::announcers::AnnouncerPod;
use super::plan::ownership::Ownership;

/// A Service without its managed fields, and the name of any field manager other than ours that wrote its load balancer status.
pub(super) type CachedService = (Arc<Service>, Option<String>);

#[derive(Default)]
pub(super) struct Caches {
    /// LoadBalancers of every class, and Services that have external IPs or still have one of our conditions.
    pub(super) services: Cache<CachedService>,
    pub(super) native_pools: Cache<LoadBalancerPool>,
    pub(super) metallb_pools: Cache<IPAddressPool>,
    pub(super) namespaces: Cache<Labels>,
    /// Each Node's addresses, and whether its kubelet has stopped reporting.
    pub(super) nodes: Cache<(Vec<IpAddr>, bool)>,
    pub(super) announcers: Cache<AnnouncerPod>,
    /// Present while no announcer is known to run. It has the Services whose condition `Announced` was written after that was reported.
    /// They are left alone, because an announcer that writes is alive.
    pub(super) outage: Option<BTreeSet<ObjectName>>,
    pub(super) cidrs: Cache<Vec<IpNet>>,
    /// The ownership of each Service that this controller serves.
    pub(super) ownership: BTreeMap<ObjectName, Ownership>,
    /// The Services that would take an address that became free.
    pub(super) waiting: BTreeSet<ObjectName>,
    pub(super) allocator: LoadBalancers,
    /// Whether the allocator reflects the cached pools, nodes and CIDRs. It is updated only on its next use, so a whole list of objects
    /// causes just one update.
    pub(super) is_allocator_current: bool,
}

impl Caches {
    pub(super) fn allocator(&mut self, now: Seconds) -> &LoadBalancers {
        if !std::mem::replace(&mut self.is_allocator_current, true) {
            self.allocator.set_pools(self.pools(), self.exclusions(), now);
        }
        self.allocator.advance(now);
        &self.allocator
    }

    pub(super) const fn current_allocator(&self) -> &LoadBalancers {
        &self.allocator
    }

    fn pools(&self) -> Vec<Pool> {
        Pool::all(self.native_pools.values(), self.metallb_pools.values(), [])
    }

    fn exclusions(&self) -> Vec<Exclusion> {
        let nodes = self
            .nodes
            .iter()
            .flat_map(|(node, (ips, _))| ips.iter().map(|ip| Exclusion::node(&node.name, *ip)));
        let cidrs = self
            .cidrs
            .iter()
            .flat_map(|(cidr, nets)| nets.iter().map(|net| Exclusion::service_cidr(&cidr.name, *net)));
        nodes.chain(cidrs).collect()
    }

    /// Adds a new native pool to the allocator. Returns false if the allocator has to be rebuilt instead.
    pub(super) fn try_add_pool(&mut self, name: &ObjectName) -> bool {
        let Some(object) = self.native_pools.get(name).filter(|_| self.is_allocator_current) else {
            return false;
        };
        let (pool, exclusions) = (Pool::from_load_balancer_pool(object), self.exclusions());
        self.allocator.try_add_pool(pool, &exclusions, Timestamp::now().as_second())
    }
}
