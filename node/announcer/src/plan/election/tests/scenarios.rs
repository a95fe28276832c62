//! Tests of specific faults, and of planned moves of an address from one node to another.
//!
//! The *holder* of an address is the node that announces it. A *rival* is another host that answers for the same address. A node is *stale*
//! if it cannot reach the API server. All times are in milliseconds.

use std::net::IpAddr;

use rand::RngExt as _;

use super::world::{LAN, RIVAL, SECOND_LINK, SETTLE_TIME, Service, World, ipv4, neighbour};
use crate::plan::candidates::EndpointState::{NotServing, Ready, Terminating};
use crate::plan::election::REANNOUNCE_INTERVAL;
use crate::plan::model::{
    Caveat, Claim, ClaimPage, ElectionResult, Families, ForwardingRule, Heartbeat, Host, Intent, Mac, NodeId,
    ProcessId, Stage,
};
use crate::plan::rank::{Health, Rank};
use crate::plan::timers::ENDPOINT_TIMEOUT;
use crate::quick_or_full;

fn first_address() -> IpAddr {
    ipv4(LAN, 0)
}

/// A world with one address, and the node that holds it.
fn world_with_holder(nodes: u64) -> (World, u64) {
    let world = World::settled(0, nodes, 1);
    let holder = world.client_cache[&first_address()];
    (world, holder)
}

fn set_rival(world: &mut World, has_rival: bool) {
    world.services.get_mut(&first_address()).unwrap().has_rival = has_rival;
}

#[test]
fn after_any_faults_each_address_has_one_holder_and_announcements_stop() {
    for seed in 0..quick_or_full(12, 60) {
        let nodes = 2 + seed % 4;
        let mut world = World::new(seed, nodes, 4);
        world.has_gateway = seed % 3 != 0;
        world.start_all();
        world.run(seed % 2 * SETTLE_TIME);
        for _ in 0..12 {
            let node = world.random.random_range(0..nodes);
            let resume = world.now + world.random.random_range(50..2000);
            match world.random.random_range(0..9) {
                0 => world.loss = world.random.random_range(0.0..0.6),
                1 => world.edit_node(node, |node| node.is_isolated = true),
                2 => world.edit_nodes(|node| node.is_isolated = false),
                3 => world.processes_on(node).for_each(|process| process.paused_until = resume),
                4 => world.kill(node),
                5 => world.start(node),
                6 => world.terminate(node),
                7 => world.blocks_heartbeats ^= true,
                _ => world.edit_node(node, |node| node.is_cordoned ^= true),
            }
            let time = world.random.random_range(1..1500);
            world.run(time);
        }
        world.loss = 0.0;
        world.blocks_heartbeats = false;
        world.edit_nodes(|node| node.is_isolated = false);
        world.run(SETTLE_TIME);
        world.settle();
        assert!(world.services.keys().all(|address| world.holders(*address).len() == 1), "seed {seed}");
        // If a holder was cut off together with its peers, it cannot know that the gateway now sends the traffic to another node. Only
        // the next periodic announcement corrects that.
        world.run(if world.clients_reach_all_addresses() { 0 } else { REANNOUNCE_INTERVAL });
        assert!(world.clients_reach_all_addresses(), "seed {seed}");
        let outgoing_frames = world.outgoing_frames;
        world.run_without_gap(5000);
        assert!(world.outgoing_frames <= outgoing_frames + world.services.len(), "seed {seed}");
    }
}

#[test]
fn a_failed_holder_is_replaced_in_time_and_no_address_moves_when_it_returns() {
    let large = (0, 2, quick_or_full(100, 1000));
    for (seed, nodes, addresses) in (0..24).map(|seed| (seed, 2 + seed % 3, 6)).chain([large]) {
        let mut world = World::settled(seed, nodes, addresses);
        let failed = world.client_cache[&first_address()];
        let held = world.client_cache.values().filter(|node| **node == failed).count();
        world.edit_node(failed, |node| node.is_isolated = true);
        if seed % 2 == 1 {
            world.kill(failed);
        }
        world.run(450);
        assert!(world.clients_reach_all_addresses(), "seed {seed}");
        world.run(SETTLE_TIME);
        world.edit_node(failed, |node| node.is_isolated = false);
        world.start_all();
        world.run(SETTLE_TIME);
        assert!(world.clients_reach_all_addresses(), "seed {seed}");
        assert_eq!(world.moves, held, "seed {seed}");
    }
}

#[test]
fn a_node_whose_bridge_regains_its_uplink_does_not_displace_the_holder() {
    let cases = [(2, false, false), (3, false, false), (3, true, false), (2, true, true), (3, false, true)];
    for (nodes, has_second_link, was_holder) in cases {
        let (mut world, first) = world_with_holder(nodes);
        world.edit_nodes(|node| node.has_second_link = has_second_link);
        world.settle();
        let isolated = if was_holder { first } else { (first + 1) % nodes };
        world.edit_node(isolated, |node| node.lacks_uplink = true);
        if was_holder {
            world.run(1000);
        }
        let holder = world.client_cache[&first_address()];
        assert_ne!(holder, isolated);
        let assert_holder_is_kept = |world: &World| assert!(world.holders(first_address()).contains(&holder));
        world.run_checking(2 * SETTLE_TIME, assert_holder_is_kept);
        world.edit_node(isolated, |node| node.lacks_uplink = false);
        world.run_checking(SETTLE_TIME, assert_holder_is_kept);
        assert!(world.clients_reach_all_addresses());
    }
}

#[test]
fn no_address_moves_during_blocked_heartbeats_light_loss_or_a_stall_of_all_nodes() {
    for seed in 0..12 {
        let mut world = World::settled(seed, 2 + seed % 3, 4);
        let resume = world.now + 5000;
        match seed / 4 {
            0 => world.blocks_heartbeats = true,
            1 => world.loss = 0.02,
            _ => world
                .processes
                .values_mut()
                .for_each(|process| process.paused_until = resume + 20 * process.node),
        }
        world.run_checking(20_000, |world| assert!(world.clients_reach_all_addresses(), "seed {seed}"));
        assert_eq!(world.moves, 0);
        let is_reported = world.processes.values().any(|process| process.blocked_peers > 0);
        assert_eq!(is_reported, world.blocks_heartbeats, "seed {seed}");
    }
}

#[test]
fn no_address_moves_during_ten_minutes_of_lost_broadcasts() {
    for (seed, nodes, loss) in [(0, 2, 0.2), (1, 3, 0.2), (2, 3, 0.5), (3, 2, 1.0)] {
        let mut world = World::settled(seed, nodes, 3);
        world.has_gateway = nodes > 2;
        world.broadcast_loss = loss;
        world.run_checking(600_000, |world| {
            assert!(world.clients_reach_all_addresses(), "seed {seed} at {}", world.now);
        });
    }
}

#[test]
fn nodes_agree_on_one_holder_although_heartbeats_are_blocked() {
    let mut world = World::new(0, 3, 4);
    world.blocks_heartbeats = true;
    world.set_endpoints(ipv4(LAN, 1), &[(2, Ready)]);
    world.settle();
    assert!(world.clients_reach_all_addresses());
    assert_eq!(world.election_results(ipv4(LAN, 1))[..2], [&ElectionResult::HeldBy(NodeId(2), None); 2]);
    world.services.get_mut(&ipv4(LAN, 1)).unwrap().endpoints = None;
    world.update_all();
    world.kill(world.client_cache[&first_address()]);
    world.run(1500);
    assert!(world.clients_reach_all_addresses());
}

#[test]
fn planned_moves_leave_no_gap_and_install_forwarding_before_announcing() {
    let moves: [fn(&mut World, u64); 5] = [
        |world, holder| world.terminate(holder),
        |world, holder| world.edit_node(holder, |node| node.is_excluded = true),
        |world, holder| world.edit_node(holder, |node| node.is_cordoned = true),
        |world, holder| {
            world.set_endpoints(first_address(), &[(holder, Terminating), ((holder + 1) % 3, Ready)]);
        },
        |world, holder| {
            world.edit_node((holder + 1) % 3, |node| node.weight = 1);
            world.run(9900);
            assert_eq!(world.moves, 0);
        },
    ];
    for (index, start_move) in moves.into_iter().enumerate() {
        let (mut world, holder) = world_with_holder(3);
        let rule = ForwardingRule {
            address: first_address(),
            link: LAN,
            previous: vec![(NodeId(holder), neighbour(holder, LAN).ipv4.into())],
            holder: None,
            closed_links: [LAN].into(),
        };
        start_move(&mut world, holder);
        world.run_checking(500, |world| {
            assert!(!world.holders(first_address()).is_empty(), "move {index}");
            let successors = world.processes.values().filter(|process| process.node != holder);
            for process in
                successors.filter(|process| process.election.answer(LAN, first_address()).is_some())
            {
                assert_eq!(process.forwarding_rules, std::slice::from_ref(&rule), "move {index}");
            }
        });
        assert!(world.clients_reach_all_addresses(), "move {index}");
        assert_eq!(world.moves, 1, "move {index}");
        world.kill(holder);
        world.edit_node(holder, |node| node.is_isolated = true);
        world.run(3000);
        let rules: Vec<_> = world.processes.values().flat_map(|process| &process.forwarding_rules).collect();
        assert_eq!(rules, [&ForwardingRule { previous: Vec::new(), ..rule }], "move {index}");
    }
}

/// Returns the nodes to which the holder forwards the packets of unknown connections.
fn forwarding_targets(world: &mut World) -> Vec<u64> {
    let rules = world
        .processes_on(world.client_cache[&first_address()])
        .flat_map(|process| &process.forwarding_rules);
    rules.flat_map(|rule| &rule.previous).map(|(node, _)| node.0).collect()
}

#[test]
fn the_holder_forwards_only_to_previous_holders_that_would_not_drop_the_packets() {
    let mut world = World::new(0, 3, 1);
    world.set_endpoints(first_address(), &[(0, Ready)]);
    world.settle();
    for (holder, expected) in [(1, &[0][..]), (2, &[0, 1]), (1, &[0, 2])] {
        world.set_endpoints(
            first_address(),
            &[0, 1, 2].map(|node| (node, if node == holder { Ready } else { Terminating })),
        );
        world.run_without_gap(1000);
        assert_eq!(forwarding_targets(&mut world), expected);
        for node in expected {
            assert_eq!(
                world.processes_on(*node).next().unwrap().forwarding_rules[0].holder,
                Some((neighbour(holder, LAN).mac, neighbour(holder, LAN).ipv4.into()))
            );
        }
    }
    // Without its announcer, a node sends no packets back, so it becomes the last target.
    world.kill(0);
    world.run(5000);
    assert_eq!(forwarding_targets(&mut world), [2, 0]);
    world.set_endpoints(first_address(), &[(0, NotServing), (1, Ready), (2, NotServing)]);
    world.run(100);
    assert_eq!(forwarding_targets(&mut world), [2]);
    world.settle();
    assert_eq!(forwarding_targets(&mut world), [0, 2]);
    world.set_endpoints(first_address(), &[(0, NotServing), (1, Ready)]);
    world.run(100);
    assert_eq!(forwarding_targets(&mut world), [0]);
    world.run(3_600_000);
    assert!(forwarding_targets(&mut world).is_empty());
    assert!(world.processes.values().all(|process| process.node == 1 || process.forwarding_rules.is_empty()));
}

#[test]
fn a_node_that_is_not_ready_gets_packets_only_while_its_announcer_reaches_the_api_server() {
    let failures: [fn(&mut World, u64); 2] =
        [World::kill, |world, node| world.edit_node(node, |node| node.is_stale = true)];
    for (fail, is_excluded) in failures.into_iter().flat_map(|fail| [(fail, false), (fail, true)]) {
        let (mut world, holder) = world_with_holder(3);
        world.edit_node(holder, |node| (node.is_not_ready, node.is_excluded) = (true, is_excluded));
        world.run(SETTLE_TIME);
        assert_eq!(forwarding_targets(&mut world), [holder]);
        fail(&mut world, holder);
        world.run(5000);
        assert!(forwarding_targets(&mut world).is_empty(), "is_excluded: {is_excluded}");
    }
}

#[test]
fn a_previous_holder_keeps_returning_packets_while_the_holder_restarts() {
    let (mut world, first) = world_with_holder(3);
    world.edit_node(first, |node| node.is_cordoned = true);
    world.settle();
    let second = world.client_cache[&first_address()];
    world.kill(second);
    world.spawn(second);
    world.run_checking(2000, |world| {
        let processes = world.processes.values().filter(|process| process.node == first);
        assert!(processes.flat_map(|process| &process.forwarding_rules).any(|rule| rule.holder.is_some()));
    });
    assert_eq!(forwarding_targets(&mut world), [first, second]);
}

#[test]
fn a_failover_forwards_only_to_a_kernel_that_answers() {
    for has_power in [true, false] {
        let (mut world, holder) = world_with_holder(3);
        world.kill(holder);
        world.edit_node(holder, |node| node.is_isolated = !has_power);
        world.run(400);
        assert!(world.clients_reach_all_addresses());
        assert_eq!(forwarding_targets(&mut world), has_power.then_some(holder).as_slice());
    }
}

#[test]
fn a_restart_of_the_switch_moves_nothing_and_keeps_the_forwarding_rules() {
    for seed in 0..quick_or_full(8, 48) {
        let mut world = World::settled(seed, 3, 6);
        let first = world.client_cache[&first_address()];
        for is_cordoned in [true, false] {
            world.edit_node(first, |node| node.is_cordoned = is_cordoned);
            world.settle();
        }
        let holder = world.client_cache[&first_address()];
        let run = |world: &mut World, times: &[u64]| {
            let time = times[world.random.random_range(0..times.len())];
            world.run_checking(time, |world| {
                let processes = world.processes.values().filter(|process| process.node == holder);
                let mut rules = processes.flat_map(|process| &process.forwarding_rules);
                assert!(
                    rules.any(|rule| rule.address == first_address() && !rule.previous.is_empty()),
                    "seed {seed}"
                );
            });
        };
        // The loss of carrier may be reported late. The switch ports may start to forward frames long after the carrier has returned, and
        // one port after the other.
        world.edit_nodes(|node| (node.cannot_receive, node.cannot_send) = (true, true));
        run(&mut world, &[0, 1000]);
        world.edit_nodes(|node| node.lacks_carrier = true);
        run(&mut world, &[100, 5000, 90_000]);
        world.edit_nodes(|node| node.lacks_carrier = false);
        run(&mut world, &[0, 4000, 30_000]);
        for node in 0..3 {
            world.edit_node((node + seed) % 3, |node| {
                (node.cannot_receive, node.cannot_send) = (false, false);
            });
            run(&mut world, &[0, 1500]);
        }
        run(&mut world, &[SETTLE_TIME]);
        assert!(world.clients_reach_all_addresses(), "seed {seed}");
        assert_eq!(world.moves, 0, "seed {seed}");
    }
}

#[test]
fn a_holder_that_stays_down_after_a_switch_restart_is_replaced() {
    let (mut world, holder) = world_with_holder(2);
    world.edit_nodes(|node| node.lacks_carrier = true);
    world.kill(holder);
    world.run(5000);
    world.edit_node(1 - holder, |node| node.lacks_carrier = false);
    world.run(6000);
    assert!(world.clients_reach_all_addresses());
}

#[test]
fn a_returning_rival_gets_its_address_back_after_every_announcer_has_restarted() {
    let mut world = World::new(0, 3, 1);
    for has_rival in [true, false] {
        set_rival(&mut world, has_rival);
        world.settle();
    }
    for node in 0..3 {
        world.kill(node);
        world.settle();
    }
    world.run(400_000);
    for (mac, holders) in [(Mac([2; 6]), 1), (RIVAL, 0)] {
        for process in world.processes.values_mut() {
            process.election.record_conflict_check(LAN, first_address(), mac, world.now);
        }
        world.run_checking(8000, |world| assert_eq!(world.holders(first_address()).len(), holders));
    }
}

#[test]
fn without_forwarding_the_address_stays_on_the_node_of_a_terminating_pod() {
    let (mut world, holder) = world_with_holder(2);
    world.edit_nodes(|node| node.cannot_forward = true);
    world.set_endpoints(first_address(), &[(holder, Terminating), (1 - holder, Ready)]);
    world.run_without_gap(30_000);
    assert_eq!(world.moves, 0);
    world.set_endpoints(first_address(), &[(1 - holder, Ready)]);
    world.run_without_gap(500);
    assert_eq!(world.holders(first_address()), [1 - holder]);
}

#[test]
fn an_upgrade_moves_nothing_even_if_the_old_process_is_stopped_early() {
    for (seed, nodes) in [(0, 1), (1, 2), (2, 3)] {
        let mut world = World::settled(seed, nodes, 6);
        let new = world.spawn(0);
        world.run(200);
        world.terminate(0);
        world.run_without_gap(3000);
        // The new process's second link comes up late, so the process has to listen for a while longer before it takes part.
        world.nodes.get_mut(&0).unwrap().has_second_link = true;
        world.update(new);
        world.run_without_gap(1000);
        assert!(world.clients_reach_all_addresses() && world.processes_on(0).count() == 1, "{nodes} nodes");
        assert_eq!(world.moves, 0);
    }
}

#[test]
fn no_address_moves_if_a_proxy_restarts_or_all_nodes_have_the_same_fault() {
    let (mut world, holder) = world_with_holder(3);
    world.edit_node(holder, |node| node.has_dead_proxy = true);
    world.run_without_gap(9000);
    world.edit_node(holder, |node| node.has_dead_proxy = false);
    world.run_without_gap(5000);
    world.edit_nodes(|node| {
        node.is_cordoned = true;
        node.has_dead_proxy = true;
    });
    world.edit_nodes(|node| node.is_stale = true);
    world.run_without_gap(30_000);
    assert!(
        world.election_results(first_address()).iter().any(|result| matches!(
            result,
            ElectionResult::Held { caveat: Some(Caveat::UnhealthyProxy), .. }
        ))
    );
    // The holder is the last to reach the API server again.
    world.edit_node((holder + 1) % 3, |node| node.is_stale = false);
    world.run_without_gap(40_000);
    world.edit_nodes(|node| node.is_stale = false);
    world.run_without_gap(40_000);
    assert_eq!(world.moves, 0);
}

#[test]
fn a_node_with_a_failed_proxy_does_not_replace_a_cordoned_holder() {
    let (mut world, holder) = world_with_holder(2);
    world.edit_node(1 - holder, |node| node.has_dead_proxy = true);
    world.edit_node(holder, |node| node.is_cordoned = true);
    world.run_without_gap(30_000);
    assert_eq!(world.moves, 0);
}

#[test]
fn the_only_node_in_the_subnet_keeps_or_regains_the_address_on_an_idle_link() {
    let address = ipv4(SECOND_LINK, 0);
    let mut world = World::new(0, 3, 0);
    world.services.insert(address, Service { link: SECOND_LINK, endpoints: None, has_rival: false });
    world.edit_node(0, |node| node.has_second_link = true);
    world.start(1);
    world.start(2);
    world.run(SETTLE_TIME);
    world.start(0);
    world.run(5000);
    assert!(world.clients_reach_all_addresses());
    world.edit_node(0, |node| node.is_cordoned = true);
    world.run_without_gap(SETTLE_TIME);
    let resume = world.now + 3000;
    world.processes_on(0).for_each(|process| process.paused_until = resume);
    world.run_without_gap(SETTLE_TIME);
    assert_eq!(world.election_results(address)[..2], [&ElectionResult::HeldBy(NodeId(0), None); 2]);
}

#[test]
fn a_stale_node_takes_over_only_when_the_holder_exits() {
    let (mut world, holder) = world_with_holder(2);
    world.edit_node(1 - holder, |node| node.is_stale = true);
    world.edit_node(holder, |node| node.is_excluded = true);
    world.run(5000);
    assert_eq!(world.holders(first_address()), [holder]);
    world.terminate(holder);
    world.run_without_gap(500);
    assert_eq!(world.holders(first_address()), [1 - holder]);
}

#[test]
fn a_holder_with_an_undetected_stale_cache_is_replaced_and_does_not_take_the_address_back() {
    let mut world = World::new(0, 2, 1);
    world.set_endpoints(first_address(), &[(0, Ready)]);
    world.settle();
    world.edit_node(0, |node| {
        node.is_stale = true;
        node.seems_fresh = true;
    });
    world.set_endpoints(first_address(), &[(1, Ready)]);
    world.run_without_gap(11_000);
    assert_eq!(world.holders(first_address()), [1]);
    world.run_without_gap(60_000);
    assert_eq!(world.moves, 1);
}

#[test]
fn a_heartbeat_from_another_link_or_an_unknown_node_does_not_displace_the_holder() {
    for (link, sender) in [(SECOND_LINK, 2), (LAN, 9)] {
        let mut world = World::new(0, 3, 1);
        world.edit_nodes(|node| node.has_second_link = true);
        world.start(0);
        world.start(1);
        world.run(SETTLE_TIME);
        let holder = world.client_cache[&first_address()];
        let health = Health { has_healthy_proxy: true, has_fresh_cache: true };
        let rank = Rank { can_serve_clients: true, receives_frames: true, health, ..Rank::default() };
        let claim = Claim::Holds { term: u32::MAX, intent: Intent::Keep, rank };
        let heartbeat = Heartbeat {
            sender: ProcessId { node: NodeId(sender), instance: 0 },
            stage: Stage::Running,
            health,
            can_forward: Families::default(),
            arrivals: Families::default(),
            lifetime: 3000,
            wants_reply: false,
            has_yielded: false,
            generation: 0,
            page: Some(ClaimPage {
                index: 0,
                count: 1,
                claims: vec![(first_address(), claim)],
                predecessors: Vec::new(),
            }),
        };
        for process in world.processes.values_mut() {
            process.election.set_nodes((0..3).map(NodeId).collect());
            process.election.record_heartbeat(link, neighbour(sender, link), heartbeat.clone(), world.now);
        }
        world.run_checking(5000, |world| assert_eq!(world.holders(first_address()), [holder]));
        for cordoned in [holder, 1 - holder] {
            world.edit_nodes(|node| node.is_cordoned = false);
            world.edit_node(cordoned, |node| node.is_cordoned = true);
            world.run_without_gap(1000);
            assert_eq!(world.holders(first_address()), [1 - cordoned]);
        }
    }
}

#[test]
fn a_node_that_receives_no_frames_does_not_take_the_address_of_a_rival() {
    let mut world = World::new(0, 2, 1);
    set_rival(&mut world, true);
    world.settle();
    world.edit_node(0, |node| node.cannot_receive = true);
    world.run(60_000);
    assert!(world.client_cache.is_empty());
}

#[test]
fn a_conflicting_host_blocks_a_new_address_but_not_an_announced_address() {
    let host = Host { mac: RIVAL, node: None };
    let rivals = |world: &World| {
        let rival = |result: &ElectionResult| {
            if let ElectionResult::Held { rival, .. } = result { Some(*rival) } else { None }
        };
        world.election_results(first_address()).into_iter().filter_map(rival).collect::<Vec<_>>()
    };
    let mut world = World::new(0, 3, 1);
    world.start_all();
    // A short absence of the host changes nothing.
    for (has_rival, time) in [(true, SETTLE_TIME), (false, 7000), (true, SETTLE_TIME)] {
        set_rival(&mut world, has_rival);
        world.run_checking(time, |world| assert!(world.holders(first_address()).is_empty()));
    }
    assert_eq!(world.election_results(first_address()), [&ElectionResult::Conflict(host); 3]);
    set_rival(&mut world, false);
    world.run(SETTLE_TIME);
    assert!(world.clients_reach_all_addresses());

    // After a longer absence, the host gets the address back.
    set_rival(&mut world, true);
    world.run(4000);
    world.run_checking(60_000, |world| assert!(world.holders(first_address()).is_empty()));
    set_rival(&mut world, false);
    world.run(SETTLE_TIME);

    // A different host does not get the address.
    world.rival = Mac([2; 6]);
    let host = Host { mac: world.rival, node: None };
    set_rival(&mut world, true);
    world.kill(world.client_cache[&first_address()]);
    world.run(SETTLE_TIME);
    assert!(world.clients_reach_all_addresses());
    assert_eq!(rivals(&world), [Some(host)]);
    // RFC 5227 allows one defending announcement every 10 s. The other frames are probes: one for each host every 3 s.
    let outgoing_frames = world.outgoing_frames;
    world.run_without_gap(30_000);
    assert!(
        world.outgoing_frames - outgoing_frames <= 2 * 10 + 3 + 1,
        "{} frames were sent",
        world.outgoing_frames - outgoing_frames
    );
    set_rival(&mut world, false);
    world.run_without_gap(15_000);
    assert_eq!(rivals(&world), [None]);
}

#[test]
fn a_reply_from_a_node_blocks_an_address_unless_it_comes_from_arp_suppression() {
    for node_really_answers in [false, true] {
        let (mut world, holder) = world_with_holder(2);
        world.suppresses_arp = true;
        world.rival = neighbour(holder, LAN).mac;
        set_rival(&mut world, node_really_answers);
        world.processes.clear();
        world.records_announcements = false;
        world.set_endpoints(first_address(), &[(1 - holder, Ready)]);
        world.settle();
        world.run_checking(60_000, |world| {
            assert_eq!(world.clients_reach_all_addresses(), !node_really_answers);
        });
        assert_eq!(world.holders(first_address()).is_empty(), node_really_answers);
    }
}

#[test]
fn a_starting_candidate_is_not_reported_as_lacking_an_interface() {
    let mut world = World::new(0, 2, 1);
    world.set_endpoints(first_address(), &[(0, Ready)]);
    world.start(1);
    // The address is new only at the first start.
    for _ in 0..2 {
        world.run(SETTLE_TIME);
        assert_eq!(
            world.election_results(first_address()),
            [&ElectionResult::Vacant { has_candidate: false }]
        );
        world.start(0);
        world.run_checking(SETTLE_TIME, assert_no_missing_interface);
        assert!(world.clients_reach_all_addresses());
        world.kill(0);
    }
}

fn assert_no_missing_interface(world: &World) {
    let mut results = world.processes.values().flat_map(|process| process.election_results.values());
    assert!(
        results.all(|result| *result != ElectionResult::Vacant { has_candidate: true }),
        "at {}",
        world.now
    );
}

#[test]
fn a_restarting_candidate_is_not_reported_as_lacking_an_interface() {
    let mut world = World::new(0, 2, 1);
    world.set_endpoints(first_address(), &[(0, Ready)]);
    world.settle();
    for pause in (1500..3000).step_by(50) {
        world.kill(0);
        world.run_checking(pause, assert_no_missing_interface);
        world.start(0);
        world.run_checking(3000, assert_no_missing_interface);
        assert_eq!(world.holders(first_address()), [0]);
    }
}

#[test]
fn a_candidate_that_waits_for_its_proxy_is_not_reported_as_lacking_an_interface() {
    let mut world = World::new(0, 2, 1);
    world.set_endpoints(first_address(), &[(1, Ready)]);
    world.settle();
    world.set_endpoints(first_address(), &[]);
    world.run(SETTLE_TIME);
    world.edit_node(0, |node| node.awaits_proxy = true);
    world.set_endpoints(first_address(), &[(0, Ready)]);
    world.run_checking(ENDPOINT_TIMEOUT, assert_no_missing_interface);
    world.edit_node(0, |node| node.awaits_proxy = false);
    world.run_checking(SETTLE_TIME, assert_no_missing_interface);
    assert_eq!(world.holders(first_address()), [0]);
}

#[test]
fn a_lone_holder_on_a_silent_link_announces_after_a_client_request() {
    let (mut world, holder) = world_with_holder(2);
    world.has_gateway = false;
    world.edit_node(1 - holder, |node| node.cannot_send = true);
    world.kill(holder);
    world.edit_node(holder, |node| node.is_isolated = true);
    world.run(SETTLE_TIME);
    world.edit_node(1 - holder, |node| node.cannot_send = false);
    // The remaining node does not announce, because its announcements could take the traffic from a holder that it cannot hear.
    world.run(2 * REANNOUNCE_INTERVAL);
    assert_eq!(world.client_cache[&first_address()], holder);
    world.clients_send_requests = true;
    world.run(SETTLE_TIME);
    assert!(world.clients_reach_all_addresses());
}

#[test]
fn a_host_that_appears_after_the_first_announcement_cannot_block_the_address() {
    for (nodes, restarts) in [(1, true), (3, true), (1, false), (3, false)] {
        let (mut world, holder) = world_with_holder(nodes);
        set_rival(&mut world, true);
        world.set_endpoints(first_address(), &[]);
        world.run(100_000);
        if restarts {
            world.processes.clear();
            world.start_all();
        }
        world.set_endpoints(first_address(), &[(holder, Ready), (0, Ready), (1, Ready)]);
        world.run(1000);
        for process in world.processes.values_mut() {
            process.election.record_conflict_check(LAN, first_address(), RIVAL, world.now);
        }
        world.run_without_gap(SETTLE_TIME);
    }
}

#[test]
fn a_device_that_only_probes_delays_the_first_announcement_but_is_not_a_conflict() {
    for period in [1000, 5000, 30_000] {
        let mut world = World::new(0, 2, 1);
        world.start_all();
        world.run(3000);
        while world.now < 120_000 {
            for process in world.processes.values_mut() {
                process.election.record_conflict_check(LAN, first_address(), RIVAL, world.now);
            }
            world.run_checking(period, |world| {
                let election_results = world.election_results(first_address());
                assert!(!election_results.iter().any(|result| matches!(result, ElectionResult::Conflict(_))));
                assert!(world.now > 9000 || world.client_cache.is_empty(), "period {period}");
                assert!(world.now < 40_000 || world.clients_reach_all_addresses(), "period {period}");
            });
        }
    }
}

#[test]
fn a_holder_sends_frequent_heartbeats_only_if_the_cluster_has_another_node() {
    for (nodes, interval_and_lifetime) in [(1, (1000, 3000)), (2, (100, 300))] {
        let (mut world, holder) = world_with_holder(1);
        let election = &mut world.processes_on(holder).next().unwrap().election;
        election.set_nodes((0..nodes).map(NodeId).collect());
        assert_eq!(election.heartbeat_timing(), interval_and_lifetime);
    }
}
