use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use service_allocators::load_balancer::{Advertisement, Labels, Pool};

use super::candidates::{CachedNode, EndpointState, Obstacle, ServiceInputs, find_candidates};
use super::condition::{AddressState, WritingProcess, decide_condition};
use super::interfaces::{AllowedInterfaces, Interface, restore_down_interfaces};
use super::model::{ElectionResult, Host, Mac, Membership, NodeId};
use super::rank::Attachment;
use super::timers::{Timers, TimersError};

/// Returns which of the nodes 0 to 2 may announce an address. Each node has a label `n` whose value is the node's number.
///
/// `services` has one entry for each Service that uses the address: its endpoints by node under the `Local` policy, or `None` under the
/// `Cluster` policy.
fn candidates(
    services: &[Option<&[(u64, EndpointState)]>],
    advertisements: &[Advertisement],
) -> Result<Vec<u64>, Obstacle> {
    let nodes = [0, 1, 2].map(|number| CachedNode {
        id: NodeId(number),
        labels: [("n".to_owned(), number.to_string())].into(),
        addresses: Vec::new(),
        is_excluded: false,
        is_cordoned: false,
        is_ready: true,
    });
    let labels = Labels::new();
    let service_inputs = services.iter().map(|endpoints| ServiceInputs {
        labels: &labels,
        served_ports: BTreeMap::new(),
        local_endpoints: endpoints
            .map(|all| all.iter().map(|(node, state)| (NodeId(*node), *state)).collect()),
    });
    let found =
        find_candidates(&service_inputs.collect::<Vec<_>>(), advertisements, nodes.iter(), (NodeId(0), 0))?;
    Ok(found.candidates.iter().map(|candidate| candidate.node.0).collect())
}

fn advertisements(specs: &[Value]) -> Vec<Advertisement> {
    let object = |spec: &Value| json!({"metadata": {"name": "lan"}, "spec": spec});
    let pool = serde_json::from_value(object(&json!({}))).unwrap();
    let all: Vec<_> = specs.iter().map(|spec| serde_json::from_value(object(spec)).unwrap()).collect();
    Pool::all([], [&pool], &all).remove(0).advertisements
}

#[test]
fn the_local_policy_selects_the_nodes_that_serve_the_most_services_and_prefers_ready_endpoints() {
    use EndpointState::{LacksPorts, NotServing, Ready, Terminating};
    let candidates_for =
        |services: &[Option<&[(u64, EndpointState)]>]| candidates(services, &[Advertisement::default()]);
    assert_eq!(candidates_for(&[Some(&[(0, Terminating), (1, Ready)])]), Ok(vec![1, 0]));
    assert_eq!(candidates_for(&[Some(&[(0, Terminating)])]), Ok(vec![0]));
    assert_eq!(
        candidates_for(&[Some(&[(0, Ready), (1, Ready)]), Some(&[(1, Terminating), (2, Ready)])]),
        Ok(vec![1])
    );
    assert_eq!(candidates_for(&[Some(&[(2, Ready)]), Some(&[])]), Ok(vec![2]));
    assert_eq!(
        candidates_for(&[Some(&[(7, Ready)])]),
        Err(Obstacle::NoLocalEndpoint { is_on_ineligible_node: true })
    );
    assert_eq!(candidates_for(&[Some(&[])]), Err(Obstacle::NoLocalEndpoint { is_on_ineligible_node: false }));
    assert_eq!(candidates_for(&[Some(&[(0, LacksPorts), (1, Terminating)])]), Ok(vec![1]));
    assert_eq!(candidates_for(&[Some(&[(0, LacksPorts)]), Some(&[(1, Ready)])]), Ok(vec![1]));
    assert_eq!(candidates_for(&[Some(&[(0, LacksPorts), (7, Ready)])]), Ok(vec![0]));
    assert_eq!(candidates_for(&[Some(&[(0, LacksPorts), (1, NotServing)])]).map(|all| all.len()), Ok(2));
    assert!(candidates_for(&[Some(&[(0, NotServing), (7, LacksPorts)])]).is_err());
    assert_eq!(candidates_for(&[Some(&[]), None]).map(|all| all.len()), Ok(3));
}

#[test]
fn advertisements_are_combined_and_order_the_nodes_by_preference() {
    let node = |number: &str| json!({"matchLabels": {"n": number}});
    let candidates_for = |specs: &[Value]| candidates(&[None], &advertisements(specs));
    for (first, second) in [(1, 2), (2, 1)] {
        let preferred = json!([{"weight": 5, "preference": node(&first.to_string())}]);
        let specs = ["1", "2"]
            .map(|text| json!({"nodeSelectors": [node(text)], "preferredNodeSelectors": preferred}));
        assert_eq!(candidates_for(&specs), Ok(vec![first, second]));
    }
    assert_eq!(candidates_for(&[json!({"nodeSelectors": [node("9")]})]), Err(Obstacle::NoEligibleNode));
    assert_eq!(candidates_for(&[json!({"serviceSelectors": [node("1")]})]), Err(Obstacle::NoAdvertisement));
}

/// Returns an interface with these addresses. The kernel routes the subnets of the addresses through this interface.
fn interface(index: u32, addresses: &[&str], gateways: &[&str]) -> Interface {
    let subnets: Vec<ipnet::IpNet> = addresses.iter().map(|address| address.parse().unwrap()).collect();
    Interface {
        index,
        name: format!("eth{index}"),
        mac: Mac([2; 6]),
        has_carrier: true,
        routed_subnets: subnets.iter().map(ipnet::IpNet::trunc).collect(),
        subnets,
        duplicates: Vec::new(),
        gateways: gateways.iter().map(|gateway| gateway.parse().unwrap()).collect(),
        has_other_ipv4_route: false,
        has_rp_filter: true,
    }
}

#[test]
fn rp_filter_makes_an_interface_unusable_only_without_an_ipv4_address_or_route() {
    let bare = || interface(1, &["fe80::1/64"], &["fe80::2"]);
    let all = [
        bare(),
        Interface { has_rp_filter: false, ..bare() },
        Interface { routed_subnets: vec!["192.0.2.0/24".parse().unwrap()], ..bare() },
        interface(1, &["10.0.0.1/32"], &[]),
        interface(1, &[], &["192.0.2.1"]),
    ];
    let usable = all.map(|interface| interface.is_usable_for([192, 0, 2, 100].into()));
    assert_eq!(usable, [false, true, true, true, true]);
    assert!(bare().is_usable_for("fd00::100".parse().unwrap()));
}

fn chosen(all: &[Interface], address: &str, named: &[&str], automatic: bool) -> Vec<(u32, Attachment)> {
    let named = named.iter().map(ToString::to_string).collect();
    AllowedInterfaces { named, automatic, needs_subnet: false }.choose(address.parse().unwrap(), all)
}

#[test]
fn an_interface_is_chosen_by_name_subnet_or_default_route_and_stays_chosen_when_it_fails() {
    use Attachment::{Attached, DefaultRoute, OtherFamily};
    let before =
        [interface(0, &["192.0.2.5/24", "fe80::1/64"], &["192.0.2.1"]), interface(1, &["fd00::5/64"], &[])];
    let mut all = before.clone();
    all[1] = Interface { has_carrier: false, ..interface(1, &[], &[]) };
    restore_down_interfaces(&mut all, &before);
    assert_eq!(chosen(&all, "fd00::9", &[], true), [(1, Attached)]);
    assert_eq!(chosen(&all, "fd01::9", &[], true), [(0, OtherFamily)]);
    assert_eq!(chosen(&all, "10.0.0.9", &[], true), [(0, DefaultRoute)]);
    assert_eq!(chosen(&all, "192.0.2.9", &["eth1", "missing"], false), [(1, Attached)]);
    assert_eq!(chosen(&all, "192.0.2.9", &["eth1"], true), [(0, Attached), (1, Attached)]);
    assert_eq!(chosen(&all, "192.0.2.5", &[], true), []);
    let without_pool = AllowedInterfaces { named: Vec::new(), automatic: true, needs_subnet: true };
    assert_eq!(without_pool.choose([10, 0, 0, 9].into(), &all), []);
}

#[test]
fn choose_prefers_an_interface_in_the_subnet_and_then_the_most_specific_direct_route() {
    let with_route = |index, route: &str| Interface {
        routed_subnets: vec![route.parse().unwrap()],
        ..interface(index, &["fd00::5/128"], &[])
    };
    let before = [
        interface(0, &["10.0.0.5/24", "fe80::1/64"], &["10.0.0.1", "fe80::2"]),
        with_route(1, "10.0.0.0/8"),
        with_route(2, "10.2.0.0/24"),
        with_route(3, "10.0.0.8/29"),
        with_route(4, "fd00::/64"),
    ];
    let mut all = before.clone();
    all[4] = Interface { has_carrier: false, ..interface(4, &[], &[]) };
    restore_down_interfaces(&mut all, &before);
    for (address, link) in [("10.0.0.9", 0), ("10.1.0.9", 1), ("10.2.0.9", 2), ("fd00::9", 4)] {
        assert_eq!(chosen(&all, address, &[], true), [(link, Attachment::Attached)], "{address}");
    }
}

#[test]
fn is_direct_route_only_is_false_for_a_named_interface_or_an_interface_in_the_subnet() {
    let with_broad_route =
        Interface { routed_subnets: vec!["10.200.0.0/13".parse().unwrap()], ..interface(1, &[], &[]) };
    let is_direct_route_only = |chosen: &[Interface], named: &[&str]| {
        let named = named.iter().map(ToString::to_string).collect();
        AllowedInterfaces { named, automatic: true, needs_subnet: false }
            .is_direct_route_only([10, 201, 7, 40].into(), chosen.iter())
    };
    assert!(is_direct_route_only(std::slice::from_ref(&with_broad_route), &[]));
    assert!(!is_direct_route_only(&[with_broad_route], &["eth1"]));
    assert!(!is_direct_route_only(&[interface(0, &["10.201.7.1/24"], &[])], &[]));
    assert!(!is_direct_route_only(&[interface(0, &["192.0.2.5/24"], &["192.0.2.1"])], &[]));
    assert!(!is_direct_route_only(&[], &[]));
}

#[test]
fn an_interface_without_ipv6_is_not_used_for_ipv6() {
    let all = [interface(0, &["192.0.2.5/24"], &["192.0.2.1"])];
    assert_eq!(chosen(&all, "fd00::9", &["eth0"], true), []);
}

#[test]
fn only_an_ipv4_subnet_with_more_than_two_addresses_has_a_broadcast_address() {
    let link = interface(0, &["192.0.2.5/25", "198.51.100.0/31", "fd00::1/16"], &[]);
    let addresses = ["192.0.2.127", "192.0.2.126", "198.51.100.1", "fd00:ffff:ffff:ffff:ffff:ffff:ffff:ffff"];
    assert_eq!(
        addresses.map(|text| link.has_broadcast_address(text.parse().unwrap())),
        [true, false, false, false]
    );
}

#[test]
fn choose_prefers_the_interface_with_the_route_if_two_share_a_subnet() {
    let all = [
        Interface { routed_subnets: Vec::new(), ..interface(0, &["192.0.2.5/24"], &[]) },
        interface(1, &["192.0.2.6/24"], &[]),
    ];
    assert_eq!(chosen(&all, "192.0.2.9", &[], true), [(1, Attachment::Attached)]);
    assert_eq!(chosen(&all, "192.0.2.9", &["eth0", "eth1"], false), [(1, Attachment::Attached)]);
    assert_eq!(chosen(&all, "192.0.2.9", &["eth0"], false), [(0, Attachment::Attached)]);
}

#[test]
fn only_the_holder_of_the_first_address_or_a_connected_reporter_writes_the_condition() {
    // Returns the reason in the condition that this process writes, or `None` if it writes no condition. The holder of an address is the
    // process that announces it. The reporter is the process that writes the conditions for addresses without a holder.
    let reason = |election_results: &[ElectionResult], peers, has_link, is_reporter| {
        let states = election_results.iter().map(|election_result| AddressState {
            address: [10, 0, 0, 1].into(),
            obstacle: None,
            advertisements: None,
            election_result,
            holder_lacks_endpoint: false,
        });
        let membership = Membership { has_joined: true, peers, blocked_peers: 0, has_link, is_reporter };
        let writer = WritingProcess {
            node_name: "n1",
            membership,
            is_announced_by_other_process: true,
            name_of: &|_| Some("n2"),
        };
        decide_condition(&states.collect::<Vec<_>>(), &writer).map(|content| content.reason)
    };
    let held = ElectionResult::Held { interfaces: Vec::new(), rival: None, caveat: None, is_doubtful: false };
    let other = ElectionResult::HeldBy(NodeId(2), None);
    assert_eq!(reason(&[ElectionResult::Abandoned], 0, true, false), Some("NoAnnouncer"));
    assert_eq!(reason(&[held.clone(), other.clone()], 1, true, false), Some("Announced"));
    assert_eq!(reason(&[other, held.clone()], 1, true, true), None);
    assert_eq!(reason(&[held.clone(), ElectionResult::Electing], 1, true, true), None);
    assert_eq!(
        reason(&[held, ElectionResult::Conflict(Host { mac: Mac([2; 6]), node: None })], 1, true, false),
        Some("AddressConflict")
    );
    let [no_interface, no_node] =
        [true, false].map(|has_candidate| [ElectionResult::Vacant { has_candidate }]);
    assert_eq!(reason(&no_interface, 1, true, true), Some("NoInterface"));
    assert_eq!(reason(&no_interface, 1, true, false), None);
    assert_eq!(reason(&no_interface, 0, true, true), None);
    assert_eq!(reason(&no_node, 0, true, true), Some("NoEligibleNode"));
    assert_eq!(reason(&no_node, 0, false, true), None);
}

#[test]
fn timers_that_cannot_work_are_rejected() {
    let timers =
        |interval, timeout| Timers::new(Duration::from_millis(interval), Duration::from_millis(timeout));
    assert_eq!(timers(100, 300), Ok(Timers::default()));
    assert_eq!(timers(0, 300), Err(TimersError::Interval));
    assert_eq!([timers(100, 199), timers(100, 60_001)], [Err(TimersError::Timeout); 2]);
}

#[test]
fn is_in_other_subnet_is_false_for_an_interface_without_an_ipv4_address() {
    let is_in_other_subnet = |own| interface(1, &[own], &[]).is_in_other_subnet([10, 0, 0, 2].into());
    assert_eq!(["10.0.0.1/24", "10.0.1.1/24", "fe80::1/64"].map(is_in_other_subnet), [false, true, false]);
}
