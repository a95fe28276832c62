//! Tests random topologies and faults. If any node could serve an address, the clients of that address must be served within `MAX_OUTAGE`.
//!
//! The *holder* of an address is the node that announces it. A *rival* is a host outside the cluster that uses the same address.
//!
//! `ELECTION_SEEDS=10000` runs more seeds, and `ELECTION_SEEDS=7..8` replays only seed 7.

use std::net::IpAddr;
use std::ops::Range;

use rand::RngExt as _;

use super::world::{LAN, SECOND_LINK, Service, World, ipv4, ipv6};
use crate::plan::candidates::EndpointState;
use crate::plan::election::REANNOUNCE_INTERVAL;
use crate::plan::model::{ElectionResult, NodeId};
use crate::plan::timers::Millis;
use crate::quick_or_full;

/// The longest outage that one fault may cause.
const MAX_OUTAGE: Millis = 15_000;
const FAULTS: usize = 8;

fn seeds() -> Range<u64> {
    let text = std::env::var("ELECTION_SEEDS").unwrap_or_else(|_| quick_or_full("8", "200").to_owned());
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().unwrap()..end.parse().unwrap()
}

/// In every fourth cluster, rivals use some of the addresses. Such a cluster gets no link faults, because a node with a faulty link cannot
/// detect a rival.
const fn has_rivals(seed: u64) -> bool {
    seed % 4 == 1
}

fn topology(seed: u64) -> World {
    let mut world = World::new(seed, 2 + seed % 5, 0);
    world.clients_send_requests = true;
    world.has_gateway = world.random.random_bool(0.8);
    for node in world.nodes.values_mut() {
        node.has_second_link = world.random.random();
        node.lacks_ipv6 = world.random.random_bool(0.2);
        node.cannot_forward = world.random.random_bool(0.2);
    }
    for link in [LAN, SECOND_LINK] {
        for address in [ipv4(link, 1), ipv4(link, 2), ipv6(link, 1)] {
            let has_rival = has_rivals(seed) && world.random.random_bool(0.3);
            world.services.insert(address, Service { link, endpoints: None, has_rival });
        }
        move_endpoints(&mut world, ipv4(link, 2));
    }
    world
}

fn move_endpoints(world: &mut World, address: IpAddr) {
    let states = [None, None, Some(EndpointState::Ready), Some(EndpointState::Terminating)];
    let endpoints =
        world.nodes.keys().filter_map(|node| Some((*node, states[world.random.random_range(0..4)]?)));
    let endpoints: Vec<_> = endpoints.collect();
    world.set_endpoints(address, &endpoints);
}

/// Starts or ends a fault, and describes it.
fn inject_fault(world: &mut World, seed: u64) -> String {
    let node = world.random.random_range(0..world.nodes.len() as u64);
    let resume_at = world.now + world.random.random_range(400..3000);
    let kinds = if has_rivals(seed) { 9 } else { 15 };
    let kind = world.random.random_range(0..kinds);
    match kind {
        0 => world.kill(node),
        1 => world.terminate(node),
        2 => world.start_all(),
        3 => world.processes_on(node).for_each(|process| process.paused_until = resume_at),
        4 => world.edit_node(node, |node| node.is_cordoned ^= true),
        5 => move_endpoints(world, ipv4(LAN, 2)),
        6 => move_endpoints(world, ipv4(SECOND_LINK, 2)),
        7 => world.edit_node(node, |node| node.has_dead_proxy ^= true),
        8 => world.edit_node(node, |node| node.is_stale ^= true),
        9 => world.edit_node(node, |node| node.cannot_receive ^= true),
        10 => world.edit_node(node, |node| node.cannot_send ^= true),
        11 => world.edit_node(node, |node| node.lacks_second_link_address ^= true),
        12 => world.edit_node(node, |node| node.is_isolated ^= true),
        13 => world.edit_node(node, |node| node.weight ^= 1),
        _ => world.edit_node(node, |node| node.lacks_link_local_address ^= true),
    }
    format!("fault {kind} on node {node} at {}", world.now)
}

/// Whether a node would deliver a client's connection to a pod.
fn would_deliver(world: &World, number: u64, address: IpAddr) -> bool {
    let node = &world.nodes[&number];
    let service = &world.services[&address];
    world.is_connected(number)
        && (service.link == LAN || (node.has_second_link && !node.lacks_second_link_address))
        && (address.is_ipv4() || !(node.lacks_ipv6 || node.lacks_link_local_address))
        && !node.has_dead_proxy
        && service.endpoints.as_ref().is_none_or(|all| all.contains_key(&NodeId(number)))
}

fn check_address(world: &World, address: IpAddr) -> Result<(), &'static str> {
    if world.services[&address].has_rival {
        return if world.holders(address).is_empty() {
            Ok(())
        } else {
            Err("the address was taken from another host")
        };
    }
    let with_fresh_cache = || world.processes.values().filter(|process| !world.nodes[&process.node].is_stale);
    let could_be_served = with_fresh_cache().any(|process| would_deliver(world, process.node, address));
    if world.is_reached(address) && would_deliver(world, world.client_cache[&address], address) {
        return Ok(());
    }
    if could_be_served {
        return Err("a node could serve the address, but the clients are not served");
    }
    // These processes write the condition as `True`, without any caveat in the message.
    let mut reporting_success = with_fresh_cache().filter(|process| {
        matches!(
            process.election_results[&address],
            ElectionResult::Held { caveat: None, is_doubtful: false, .. }
        )
    });
    // A partition or a one-way fault can hide a node from the clients. The node cannot notice this while it still receives heartbeats.
    let cannot_know = |node: u64| world.nodes[&node].is_isolated || world.nodes[&node].cannot_send;
    if reporting_success.any(|process| !cannot_know(process.node)) {
        return Err("the address is reported as announced, but the clients are not served");
    }
    Ok(())
}

fn run(seed: u64) -> Result<(), String> {
    let mut world = topology(seed);
    let mut history = Vec::new();
    world.settle();
    for _ in 0..FAULTS {
        for address in world.services.keys() {
            check_address(&world, *address).map_err(|problem| {
                let election_results: Vec<_> = world
                    .processes
                    .values()
                    .map(|process| (process.node, &process.election_results[address]))
                    .collect();
                let cached = world.client_cache.get(address);
                format!(
                    "seed {seed}: {address}: {problem}\n{history:?}\n{election_results:?}\n{cached:?}\n{:?}",
                    world.nodes
                )
            })?;
        }
        let count_blocked_senders =
            |world: &World| world.nodes.values().filter(|node| node.cannot_send).count();
        let blocked_senders_before = count_blocked_senders(&world);
        history.push(inject_fault(&mut world, seed));
        // A node cannot notice that the switch drops its outgoing frames, because nothing acknowledges an announcement. If it is the only
        // node that may announce an address, only its next periodic announcement repairs the clients' neighbour entry. So wait for that
        // announcement once the node can send again.
        let can_send_again = count_blocked_senders(&world) < blocked_senders_before;
        world.run(if can_send_again { REANNOUNCE_INTERVAL + MAX_OUTAGE } else { MAX_OUTAGE });
    }
    Ok(())
}

#[test]
fn a_failover_prefers_a_node_with_a_fresh_cache() {
    run(2598).unwrap();
    run(3644).unwrap();
}

#[test]
fn a_lone_holder_announces_again_once_it_can_receive_frames() {
    run(2600).unwrap();
    run(3830).unwrap();
}

#[test]
fn clients_are_served_whenever_a_node_could_serve_them() {
    let failures: Vec<_> = seeds().filter_map(|seed| run(seed).err()).collect();
    assert!(
        failures.is_empty(),
        "{} seeds failed:\n{}",
        failures.len(),
        failures[..failures.len().min(8)].join("\n\n")
    );
}
