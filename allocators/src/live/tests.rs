//! Tests the tracker with objects that arrive in different orders.
//!
//! After a value is released, it *cools down*: for a while, only its last owner can get it.

use serde_json::json;

use super::*;
use crate::plan::Source;
use crate::pools::{Chooser, Kind};
use crate::{Family, PortSharing};

fn tracker() -> AllocationTracker {
    let ports = PortLedger::without_ranges(PortSharing::WithinService);
    let mut tracker = AllocationTracker::new(ClusterFamilies::single(Family::V4), ports);
    let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/24"]}});
    tracker.set_cidr(&serde_json::from_value(cidr).unwrap()).unwrap();
    let range = json!({"metadata": {"name": "a"}, "spec": {"firstPort": 30000, "lastPort": 30009}});
    assert!(tracker.set_port_range(&serde_json::from_value(range).unwrap()));
    tracker
}

#[test]
fn pool_usage_counts_values_allocated_before_and_after_the_pool_was_created() {
    let mut tracker = tracker();
    tracker.set_address("10.96.0.20", 0);
    let pool = json!({"metadata": {"name": "p"}, "spec": {
        "addresses": ["10.96.0.16/28"], "nodePorts": [{"firstPort": 30000, "lastPort": 30004}]}});
    assert_eq!(tracker.set_pool(&serde_json::from_value(pool).unwrap()), []);
    tracker.set_address("10.96.0.21", 0);
    let service: Service = serde_json::from_value(json!({
        "metadata": {"namespace": "a", "name": "b"},
        "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30001}]},
    }))
    .unwrap();
    tracker.set_service(None, Some(&service), 0);
    let used = |tracker: &AllocationTracker, kind| {
        let (_, name) = tracker.pools.names().next().unwrap();
        tracker.pools.availability(name, &tracker.ledger, 0)[&kind].total_used()
    };
    assert_eq!((used(&tracker, Kind::V4), used(&tracker, Kind::Port)), (2, 1));
    tracker.set_service(Some(&service), None, 0);
    tracker.remove_address("10.96.0.20", || None, 0);
    assert_eq!((used(&tracker, Kind::V4), used(&tracker, Kind::Port)), (1, 0));
    let web = ServiceKey::new("shop", "web");
    let address = ["10.96.0.21".parse().unwrap()];
    tracker.move_addresses(&web, &[], &address, 0);
    tracker.remove_address("10.96.0.21", || None, 0);
    assert!(
        tracker.ledger.addresses.contains(address[0]),
        "the address stays allocated while a Service has it"
    );
    assert_eq!(tracker.services_with(address[0]).first(), Some(&web));
    tracker.move_addresses(&web, &address, &[], 0);
    assert_eq!(used(&tracker, Kind::V4), 0);
    tracker.remove_pool("p");
    assert!(tracker.pools.is_empty());
}

#[test]
fn set_pool_restores_cool_downs_from_the_status_of_the_pool() {
    let mut pool: crds::ServicePool = serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {
        "addresses": ["10.96.0.16/28"], "nodePorts": [{"firstPort": 30000, "lastPort": 30004}],
        "coolDownSeconds": 60}}))
    .unwrap();
    // `before` is the tracker before a restart, and `after` is the tracker after it.
    let mut before = tracker();
    before.set_pool(&pool);
    let (web, api) = (ServiceKey::new("shop", "web"), ServiceKey::new("shop", "api"));
    let [first, second]: [IpAddr; 2] = ["10.96.0.20".parse().unwrap(), "10.96.0.21".parse().unwrap()];
    before.move_addresses(&web, &[], &[first, second], 100);
    before.move_addresses(&web, &[first, second], &[], 100);
    let port: crds::NodePort = serde_json::from_value(json!({"metadata": {"name": "30002"}, "spec": {
        "protocols": ["TCP"], "parentRef": {"resource": "services", "namespace": "shop", "name": "api"}}}))
    .unwrap();
    before.set_port(&port, 100);
    before.remove_port("30002", 130);
    let cooling = before.pools.cooling_down("p", 130, 10);
    let values: Vec<&str> = cooling.iter().map(|cooling| cooling.value.as_str()).collect();
    assert_eq!(values, ["30002", "10.96.0.21", "10.96.0.20"], "the most recently released value comes first");
    assert_eq!((cooling[0].service.as_str(), cooling[0].since), ("shop/api", 130));
    assert_eq!(before.pools.cooling_down("p", 160, 10).len(), 1, "the addresses have cooled down");
    assert_eq!(before.pools.cooling_down("p", 130, 2).len(), 2);

    // After a restart, the pool and the IPAddresses may arrive in any order.
    pool.status = Some(crds::ServicePoolStatus { cooling_down: cooling, ..Default::default() });
    let mut after = tracker();
    after.set_address("10.96.0.21", 0);
    after.set_pool(&pool);
    let is_withheld = |tracker: &AllocationTracker, value: Value, key: &ServiceKey, now| {
        let mut rng = rand::rng();
        let service = json!({"metadata": {"namespace": key.namespace(), "name": key.name()}});
        let service = serde_json::from_value(service).unwrap();
        let chooser = Chooser::new(&tracker.pools, &service, &BTreeMap::new(), now, &mut rng);
        match value {
            Value::Address(address) => Source::admit_address(&chooser, address).is_err(),
            Value::Port(port) => Source::admit_port(&chooser, port).is_err(),
        }
    };
    assert!(is_withheld(&after, Value::Address(first), &api, 140));
    assert!(
        !is_withheld(&after, Value::Address(first), &web, 140),
        "the last owner of the address may have it again"
    );
    assert!(!is_withheld(&after, Value::Address(first), &api, 160));
    assert!(is_withheld(&after, Value::Port(30002), &web, 140));
    assert_eq!(after.pools.cooling_down("p", 140, 10).len(), 2, "an allocated value does not cool down");
    // A stale status does not override a later release.
    after.remove_address("10.96.0.21", || Some(api.clone()), 150);
    after.set_pool(&pool);
    assert_eq!(after.pools.cooling_down("p", 150, 1)[0].since, 150);
}

#[test]
fn move_addresses_frees_a_shared_address_only_after_its_last_service() {
    let mut tracker = tracker();
    let address = ["10.96.0.21".parse().unwrap()];
    let keys = ["a", "b", "c"].map(|name| ServiceKey::new("shop", name));
    for key in &keys {
        tracker.move_addresses(key, &[], &address, 0);
    }
    assert_eq!(tracker.services_with(address[0]), keys);
    for (i, remaining) in [(0, &keys[1..]), (2, &keys[1..2]), (1, &[])] {
        assert!(tracker.ledger.addresses.contains(address[0]));
        tracker.move_addresses(&keys[i], &address, &[], 0);
        assert_eq!(tracker.services_with(address[0]), remaining);
    }
    assert!(!tracker.ledger.addresses.contains(address[0]));
}

#[test]
fn set_port_range_treats_an_invalid_range_as_deleted() {
    let mut tracker = tracker();
    let reversed = json!({"metadata": {"name": "a"}, "spec": {"firstPort": 9, "lastPort": 1}});
    assert!(!tracker.set_port_range(&serde_json::from_value(reversed).unwrap()));
    assert_eq!(tracker.ledger.ports.available(), 0);
    tracker.remove_cidr("kubernetes");
    assert!(!tracker.ledger.addresses.has_ranges(Family::V4));
}

fn team_pool(team: u8, priority: i32, first_port: u16) -> crds::ServicePool {
    let pool = json!({"metadata": {"name": format!("team-{team}")}, "spec": {
        "priority": priority, "coolDownSeconds": 60, "addresses": [format!("10.96.0.{}/28", 16 * team)],
        "nodePorts": [{"firstPort": first_port, "lastPort": first_port}],
        "namespaceSelector": {"matchExpressions": [{"key": "team", "operator": "In", "values": ["all", format!("t{team}")]}]}}});
    serde_json::from_value(pool).unwrap()
}

#[test]
fn pools_that_arrive_singly_equal_a_list() {
    let pools =
        [team_pool(2, 0, 30002), team_pool(3, 5, 30003), team_pool(1, 0, 30001), team_pool(4, 0, 30001)];
    let (mut singly, mut listed) = (tracker(), tracker());
    for tracker in [&mut singly, &mut listed] {
        tracker.set_address("10.96.0.20", 0);
    }
    for count in 1..=pools.len() {
        singly.set_pool(&pools[count - 1]);
        let mut listed = listed.clone();
        listed.set_pools(&pools[..count]);
        let state = |tracker: &AllocationTracker| {
            let pools = &tracker.pools;
            let name_of = |id| pools.names().find(|(other, _)| Some(*other) == id).map(|(_, name)| name);
            let members = ["all", "t1", "none"].map(|team| {
                let labels = BTreeMap::from([("team".to_owned(), team.to_owned())]);
                name_of(pools.membership(&BTreeMap::new(), &labels).pool(crate::pools::Kind::V4))
            });
            let usage: Vec<_> =
                pools.names().map(|(_, name)| (name, pools.availability(name, &tracker.ledger, 0))).collect();
            format!("{members:?} {usage:?} {:?} {:?}", pools.faults(), pools.keeper_of(Value::Port(30001)))
        };
        assert_eq!(state(&singly), state(&listed));
    }
}

#[test]
fn new_faults_returns_a_fault_once_for_each_time_that_it_appears() {
    let mut tracker = tracker();
    let mut faulty_after = |pool| {
        tracker.set_pool(&pool);
        tracker.new_faults().into_iter().map(|fault| fault.pool).collect::<String>()
    };
    assert_eq!(faulty_after(team_pool(1, 0, 30001)), "");
    assert_eq!(faulty_after(team_pool(2, 0, 30001)), "team-2");
    assert_eq!(faulty_after(team_pool(3, 0, 30003)), "");
    assert_eq!(faulty_after(team_pool(2, 0, 30002)), "");
    assert_eq!(faulty_after(team_pool(2, 0, 30001)), "team-2");
}
