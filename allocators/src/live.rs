//! Keeps the allocations and the pools up to date with the objects of a cluster.
//!
//! An address is allocated while an IPAddress of that name exists or a Service has it. A port is allocated while a NodePort of
//! that name exists or a Service has it. The caller watches the objects, and passes in each change and the time.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use service_api::crds;
use service_api::crds::nodeport::port_of;

use crate::families::ClusterFamilies;
use crate::plan::Allocations;
use crate::pools::{Freed, PoolFault, Pools, Seconds, Value};
use crate::port::PortLedger;
use crate::port::holds::PortHolds;
use crate::prefix::PrefixError;
use crate::service_key::ServiceKey;

/// The released name of [`AllocationTracker`].
pub use self::AllocationTracker as LiveLedger;

/// Keeps [`Allocations`] and [`Pools`] in step with a cluster's objects.
#[derive(Debug, Clone)]
pub struct AllocationTracker {
    /// The ranges and the allocated values.
    pub ledger: Allocations,
    /// The ServicePools, and the values that they withhold.
    pub pools: Pools,
    objects: BTreeMap<String, crds::ServicePool>,
    holds: PortHolds,
    addresses: HashMap<IpAddr, Hold>,
    /// Of addresses that several Services have, all of them; older servers wrote such objects.
    shared: BTreeMap<IpAddr, Vec<ServiceKey>>,
}

/// What takes an address. There is one for each that is taken: it is kept small.
#[derive(Debug, Clone, Default)]
struct Hold {
    /// There is an IPAddress of that name.
    object: bool,
    /// The Service that has it, or the first of several.
    service: Option<ServiceKey>,
}

impl AllocationTracker {
    /// A tracker without allocated values or pools. `ports` defines the node port ranges, and whether Services may share a port.
    pub fn new(families: ClusterFamilies, ports: PortLedger) -> Self {
        Self {
            ledger: Allocations::new(families, ports),
            pools: Pools::default(),
            objects: BTreeMap::new(),
            holds: PortHolds::default(),
            addresses: HashMap::new(),
            shared: BTreeMap::new(),
        }
    }

    /// The Services that have the address.
    pub fn services_with(&self, address: IpAddr) -> &[ServiceKey] {
        if let Some(all) = self.shared.get(&address) {
            return all;
        }
        self.addresses.get(&address).map_or(&[], |hold| hold.service.as_slice())
    }

    /// Records that an IPAddress of this name exists. A name that is not an address is ignored.
    pub fn set_address(&mut self, name: &str, now: Seconds) {
        if let Ok(address) = name.parse() {
            self.hold_address(address, |hold| hold.object = true, || None, now);
        }
    }

    /// Records that the IPAddress of this name was deleted. The address cools down if `owner` returns a Service.
    ///
    /// Callers of [`Self::move_addresses`] should return `None`, because kube-apiserver also deletes the IPAddresses of rejected
    /// creates.
    pub fn remove_address(&mut self, name: &str, owner: impl FnOnce() -> Option<ServiceKey>, now: Seconds) {
        if let Ok(address) = name.parse() {
            self.hold_address(address, |hold| hold.object = false, owner, now);
        }
    }

    /// Records that the addresses of a Service changed from `before` to `after`.
    pub fn move_addresses(
        &mut self,
        service: &ServiceKey,
        before: &[IpAddr],
        after: &[IpAddr],
        now: Seconds,
    ) {
        for address in before.iter().filter(|address| !after.contains(address)) {
            let first = self.without(*address, service);
            if first.is_none() {
                self.cool(Value::Address(*address), Freed::by(service, now));
            }
            self.hold_address(*address, |hold| hold.service = first, || None, now);
        }
        for address in after.iter().filter(|address| !before.contains(address)) {
            let first = self.with(*address, service);
            self.hold_address(*address, |hold| hold.service = Some(first), || None, now);
            self.pools.take(Value::Address(*address));
        }
    }

    /// Notes one more Service that has an address, and gives the first of them.
    fn with(&mut self, address: IpAddr, service: &ServiceKey) -> ServiceKey {
        let held = self.services_with(address);
        let Some(first) = held.first().cloned() else { return service.clone() };
        let all = [held, std::slice::from_ref(service)].concat();
        self.shared.insert(address, all);
        first
    }

    /// Notes that a Service has an address no more, and gives the first of those that still do.
    fn without(&mut self, address: IpAddr, service: &ServiceKey) -> Option<ServiceKey> {
        let left = self.services_with(address).iter().filter(|held| *held != service);
        let left: Vec<ServiceKey> = left.cloned().collect();
        let first = left.first().cloned();
        if left.len() > 1 {
            self.shared.insert(address, left);
        } else {
            self.shared.remove(&address);
        }
        first
    }

    /// Changes what takes an address, and lets the ledger and the pools follow.
    fn hold_address(
        &mut self,
        address: IpAddr,
        change: impl FnOnce(&mut Hold),
        owner: impl FnOnce() -> Option<ServiceKey>,
        now: Seconds,
    ) {
        let hold = self.addresses.entry(address).or_default();
        change(hold);
        if hold.object || hold.service.is_some() {
            self.ledger.addresses.insert(address);
        } else {
            self.addresses.remove(&address);
            if self.ledger.addresses.remove(address) && !self.pools.is_empty() {
                self.cool_once(Value::Address(address), owner(), now);
            }
        }
        self.pools.follow(Value::Address(address), &self.ledger);
    }

    /// Records that the ports of a Service changed from `old` to `new`. `None` stands for a Service that does not exist. Use
    /// [`Self::move_addresses`] for its addresses.
    pub fn set_service(&mut self, old: Option<&Service>, new: Option<&Service>, now: Seconds) {
        let Some(service) = new.or(old) else { return };
        let plan = Allocations::port_changes(service, old, new);
        for port in &plan.release_ports {
            self.holds.set_service(&mut self.ledger.ports, *port, &plan.service, None);
            if self.ledger.ports.holders(*port).iter().all(|holder| holder.owner == plan.service) {
                self.cool(Value::Port(*port), Freed::by(&plan.service, now).on_port(old, *port));
            }
        }
        for claim in &plan.take_ports {
            self.holds.set_service(&mut self.ledger.ports, claim.port, &plan.service, Some(claim.protocols));
            self.pools.take(Value::Port(claim.port));
        }
    }

    /// Adds or updates a NodePort.
    pub fn set_port(&mut self, port: &crds::NodePort, now: Seconds) {
        let name = port.metadata.name.as_deref().unwrap_or_default();
        self.move_port(name, now, |holds, ledger| holds.set_object(ledger, port));
    }

    /// Removes the NodePort of this name.
    pub fn remove_port(&mut self, name: &str, now: Seconds) {
        self.move_port(name, now, |holds, ledger| holds.remove_object(ledger, name));
    }

    fn move_port(&mut self, name: &str, now: Seconds, change: impl FnOnce(&mut PortHolds, &mut PortLedger)) {
        let Some(port) = port_of(name) else { return };
        let owner = self.ledger.ports.holders(port).first().map(|holder| holder.owner.clone());
        change(&mut self.holds, &mut self.ledger.ports);
        if !self.ledger.ports.contains(port) {
            self.cool_once(Value::Port(port), owner, now);
        }
        self.pools.follow(Value::Port(port), &self.ledger);
    }

    /// Adds or updates a ServiceCIDR.
    ///
    /// # Errors
    /// If one of its CIDRs is not a valid range. The others are still used.
    pub fn set_cidr(&mut self, cidr: &ServiceCIDR) -> Result<(), PrefixError> {
        self.ledger.addresses.set_service_cidr(cidr)
    }

    /// Removes the ServiceCIDR of this name.
    pub fn remove_cidr(&mut self, name: &str) {
        self.ledger.addresses.remove_range(name);
    }

    /// Adds or updates a NodePortRange. Returns false if it has no valid ports, in which case it counts as deleted. No ports are
    /// allocated from a range that is being deleted.
    pub fn set_port_range(&mut self, range: &crds::NodePortRange) -> bool {
        let name = range.metadata.name.as_deref().unwrap_or_default();
        let valid = self.ledger.ports.set_range_object(range);
        if !valid || range.metadata.deletion_timestamp.is_some() {
            self.remove_port_range(name);
        }
        valid
    }

    /// Removes the NodePortRange of this name.
    pub fn remove_port_range(&mut self, name: &str) {
        self.ledger.ports.remove_range(name);
    }

    /// Adds or updates a ServicePool. Returns the faults of all pools, or nothing if only its status has changed.
    pub fn set_pool(&mut self, pool: &crds::ServicePool) -> &[PoolFault] {
        let name = pool.metadata.name.clone().unwrap_or_default();
        let is_new = self.objects.get(&name).is_none_or(|known| known.spec != pool.spec);
        if is_new {
            self.objects.insert(name, pool.clone());
            self.make_pools();
        }
        self.pools.restore(pool, &self.ledger);
        if is_new { self.pools.faults() } else { &[] }
    }

    /// Removes the ServicePool of this name. Returns the faults of the remaining pools.
    pub fn remove_pool(&mut self, name: &str) -> &[PoolFault] {
        self.objects.remove(name);
        self.make_pools();
        self.pools.faults()
    }

    fn make_pools(&mut self) {
        let mut pools = Pools::new(self.objects.values());
        pools.adopt(&self.pools, &self.ledger);
        self.pools = pools;
    }

    fn cool(&mut self, value: Value, freed: Freed) {
        self.pools.advance(freed.at, &self.ledger);
        self.pools.cool(value, freed);
        self.pools.follow(value, &self.ledger);
    }

    /// Starts the cool-down when a ledger object is deleted, unless the deletion of its Service already did.
    fn cool_once(&mut self, value: Value, owner: Option<ServiceKey>, now: Seconds) {
        if let Some(owner) = owner
            && self.pools.last_owner(value).is_none()
        {
            self.cool(value, Freed::by(&owner, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pools::Kind;
    use crate::{Family, PortSharing};

    fn live() -> AllocationTracker {
        let ports = PortLedger::without_ranges(PortSharing::WithinService);
        let mut live = AllocationTracker::new(ClusterFamilies::single(Family::V4), ports);
        let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/24"]}});
        live.set_cidr(&serde_json::from_value(cidr).unwrap()).unwrap();
        let range = json!({"metadata": {"name": "a"}, "spec": {"firstPort": 30000, "lastPort": 30009}});
        assert!(live.set_port_range(&serde_json::from_value(range).unwrap()));
        live
    }

    #[test]
    fn pools_know_what_came_before_and_after_them() {
        let mut live = live();
        live.set_address("10.96.0.20", 0);
        let pool = json!({"metadata": {"name": "p"}, "spec": {
            "addresses": ["10.96.0.16/28"], "nodePorts": [{"firstPort": 30000, "lastPort": 30004}]}});
        assert_eq!(live.set_pool(&serde_json::from_value(pool).unwrap()), []);
        live.set_address("10.96.0.21", 0);
        let service: Service = serde_json::from_value(json!({
            "metadata": {"namespace": "a", "name": "b"},
            "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30001}]},
        }))
        .unwrap();
        live.set_service(None, Some(&service), 0);
        let used = |live: &AllocationTracker, kind| {
            live.pools.usage(&live.ledger).next().unwrap().total(kind).unwrap().0
        };
        assert_eq!((used(&live, Kind::V4), used(&live, Kind::Port)), (2, 1));
        live.set_service(Some(&service), None, 0);
        live.remove_address("10.96.0.20", || None, 0);
        assert_eq!((used(&live, Kind::V4), used(&live, Kind::Port)), (1, 0));
        let web = ServiceKey::new("shop", "web");
        let address = ["10.96.0.21".parse().unwrap()];
        live.move_addresses(&web, &[], &address, 0);
        live.remove_address("10.96.0.21", || None, 0);
        assert!(live.ledger.addresses.contains(address[0]), "its Service still has it");
        assert_eq!(live.services_with(address[0]).first(), Some(&web));
        live.move_addresses(&web, &address, &[], 0);
        assert_eq!(used(&live, Kind::V4), 0);
        live.remove_pool("p");
        assert!(live.pools.is_empty());
    }

    #[test]
    fn what_cools_down_survives_a_restart_in_the_status_of_its_pool() {
        let mut pool: crds::ServicePool = serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {
            "addresses": ["10.96.0.16/28"], "nodePorts": [{"firstPort": 30000, "lastPort": 30004}],
            "coolDownSeconds": 60}}))
        .unwrap();
        let mut before = live();
        before.set_pool(&pool);
        let (web, api) = (ServiceKey::new("shop", "web"), ServiceKey::new("shop", "api"));
        let [one, two]: [IpAddr; 2] = ["10.96.0.20".parse().unwrap(), "10.96.0.21".parse().unwrap()];
        before.move_addresses(&web, &[], &[one, two], 100);
        before.move_addresses(&web, &[one, two], &[], 100);
        let port: crds::NodePort = serde_json::from_value(json!({"metadata": {"name": "30002"}, "spec": {
            "protocols": ["TCP"], "parentRef": {"resource": "services", "namespace": "shop", "name": "api"}}}))
        .unwrap();
        before.set_port(&port, 100);
        before.remove_port("30002", 130);
        let cooling = before.pools.cooling_down("p", 130, 10);
        let said: Vec<&str> = cooling.iter().map(|cooling| cooling.value.as_str()).collect();
        assert_eq!(said, ["30002", "10.96.0.21", "10.96.0.20"], "the latest first");
        assert_eq!((cooling[0].service.as_str(), cooling[0].since), ("shop/api", 130));
        assert_eq!(before.pools.cooling_down("p", 160, 10).len(), 1, "the addresses have cooled down");
        assert_eq!(before.pools.cooling_down("p", 130, 2).len(), 2);

        // The next process reads the status, and what is taken in any order.
        pool.status = Some(crds::ServicePoolStatus { cooling_down: cooling, ..Default::default() });
        let mut after = live();
        after.set_address("10.96.0.21", 0);
        after.set_pool(&pool);
        let kept = |live: &AllocationTracker, value: Value, key: &ServiceKey, now| {
            let mut rng = rand::rng();
            let id = live.pools.names().next().map(|(id, _)| id);
            let (share, service) = (crate::pools::Share::WHOLE, key.clone());
            let steered =
                crate::pools::Steered { pools: &live.pools, pool: id, service, share, now, rng: &mut rng };
            match value {
                Value::Address(address) => crate::plan::Source::admit_address(&steered, address).is_err(),
                Value::Port(port) => crate::plan::Source::admit_port(&steered, port).is_err(),
            }
        };
        assert!(kept(&after, Value::Address(one), &api, 140));
        assert!(!kept(&after, Value::Address(one), &web, 140), "its last owner may have it");
        assert!(!kept(&after, Value::Address(one), &api, 160));
        assert!(kept(&after, Value::Port(30002), &web, 140));
        assert_eq!(after.pools.cooling_down("p", 140, 10).len(), 2, "what is taken does not cool down");
        // What was given back since is not made older by a status of before.
        after.remove_address("10.96.0.21", || Some(api.clone()), 150);
        after.set_pool(&pool);
        assert_eq!(after.pools.cooling_down("p", 150, 1)[0].since, 150);
    }

    #[test]
    fn an_address_is_taken_until_the_last_of_its_services_goes() {
        let mut live = live();
        let address = ["10.96.0.21".parse().unwrap()];
        let keys = ["a", "b", "c"].map(|name| ServiceKey::new("shop", name));
        for key in &keys {
            live.move_addresses(key, &[], &address, 0);
        }
        assert_eq!(live.services_with(address[0]), keys);
        for (i, left) in [(0, &keys[1..]), (2, &keys[1..2]), (1, &[])] {
            assert!(live.ledger.addresses.contains(address[0]));
            live.move_addresses(&keys[i], &address, &[], 0);
            assert_eq!(live.services_with(address[0]), left);
        }
        assert!(!live.ledger.addresses.contains(address[0]));
    }

    #[test]
    fn a_range_without_ports_is_none() {
        let mut live = live();
        let absurd = json!({"metadata": {"name": "a"}, "spec": {"firstPort": 9, "lastPort": 1}});
        assert!(!live.set_port_range(&serde_json::from_value(absurd).unwrap()));
        assert_eq!(live.ledger.ports.available(), 0);
        live.remove_cidr("kubernetes");
        assert!(!live.ledger.addresses.has_ranges(Family::V4));
    }
}
