use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::frame::{LinkIdentity, Statement};
use super::{Malformed, heartbeat};
use crate::plan::election::{AddressSetup, Election};
use crate::plan::model::{
    Claim, ClaimPage, ClusterId, Families, Heartbeat, Holder, Intent, Mac, Neighbour, NodeId, Predecessor,
    ProcessId, Stage,
};
use crate::plan::rank::{Attachment, Health, Placement, Rank};
use crate::plan::timers::Timers;

const CLUSTER: ClusterId = ClusterId(7);
const HOLDER: Holder = Holder { term: 3, process: ProcessId { node: NodeId(5), instance: 9 } };

fn announcer(number: u8) -> LinkIdentity {
    let ipv6 = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, number.into());
    LinkIdentity {
        cluster: CLUSTER,
        mac: Mac([2, 0, 0, 0, 0, number]),
        ipv4: Ipv4Addr::new(192, 0, 2, number),
        ipv6,
    }
}

#[test]
fn a_gratuitous_arp_reply_is_not_mistaken_for_proxy_arp() {
    let mut frame = announcer(2).announcement([192, 0, 2, 100].into(), HOLDER, None);
    let (operation, target_mac) = (20..22, 32..38);
    frame[operation].copy_from_slice(&etherparse::ArpOperation::REPLY.0.to_be_bytes());
    for mac in [[0xff; 6], [0; 6], announcer(2).mac.0] {
        frame[target_mac.clone()].copy_from_slice(&mac);
        assert_eq!(
            announcer(1).read(&frame).unwrap().statement.unwrap().proxy_reply_recipient,
            None,
            "{mac:?}"
        );
    }
}

fn addresses() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<[u8; 3]>().prop_map(|[a, b, c]| IpAddr::from([10, a, b, c])),
        any::<[u16; 2]>().prop_map(|[a, b]| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, a, b])),
    ]
}

fn neighbour(number: u8) -> Neighbour {
    let LinkIdentity { mac, ipv4, ipv6, .. } = announcer(number);
    Neighbour { mac, ipv4, ipv6 }
}

fn healths() -> impl Strategy<Value = Health> {
    any::<[bool; 2]>()
        .prop_map(|[has_healthy_proxy, has_fresh_cache]| Health { has_healthy_proxy, has_fresh_cache })
}

fn ranks() -> impl Strategy<Value = Rank> {
    let attachments =
        prop::sample::select(&[Attachment::OtherFamily, Attachment::DefaultRoute, Attachment::Attached]);
    (attachments, healths(), any::<([bool; 5], u8, i32)>()).prop_map(
        |(attachment, health, (flags, ready_services, weight))| {
            let [can_serve_clients, receives_frames, is_node_ready, serves_most_ports, is_schedulable] =
                flags;
            let placement =
                Placement { is_node_ready, serves_most_ports, ready_services, is_schedulable, weight };
            Rank { attachment, can_serve_clients, receives_frames, health, placement }
        },
    )
}

fn heartbeats() -> impl Strategy<Value = Heartbeat> {
    let intents = prop_oneof![Just(Intent::Keep), Just(Intent::Release)];
    let claims = prop_oneof![
        (any::<u32>(), intents, ranks()).prop_map(|(term, intent, rank)| Claim::Holds { term, intent, rank }),
        any::<[u8; 6]>().prop_map(|mac| Claim::Conflict(Mac(mac))),
    ];
    let predecessors = prop_oneof![
        any::<u64>().prop_map(|node| Predecessor::Node(NodeId(node))),
        any::<[u8; 6]>().prop_map(|mac| Predecessor::Host(Mac(mac))),
    ];
    let claims = prop::collection::vec((addresses(), claims), 0..=ClaimPage::CAPACITY);
    let predecessors = prop::collection::vec((addresses(), predecessors), 0..5);
    let pages =
        (0..3_u16, 1..3_u16, claims, predecessors).prop_map(|(index, more, claims, mut predecessors)| {
            predecessors.truncate(ClaimPage::CAPACITY - claims.len());
            ClaimPage { index, count: index + more, claims, predecessors }
        });
    let stages = prop_oneof![Just(Stage::Starting), Just(Stage::Running), Just(Stage::Leaving)];
    (any::<(u64, u32, [bool; 4], u32)>(), stages, 0..=60_000_u64, prop::option::of(pages), healths())
        .prop_map(
            |(
                (node, instance, [wants_reply, has_yielded, ipv4, ipv6], generation),
                stage,
                lifetime,
                page,
                health,
            )| {
                let sender = ProcessId { node: NodeId(node), instance };
                Heartbeat {
                    sender,
                    stage,
                    health,
                    can_forward: Families { ipv4, ipv6 },
                    arrivals: Families { ipv4: ipv6, ipv6: !ipv4 },
                    lifetime,
                    wants_reply,
                    has_yielded,
                    generation,
                    page,
                }
            },
        )
}

fn frames() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        heartbeats().prop_map(|heartbeat| announcer(1).heartbeat(&heartbeat)),
        addresses().prop_map(|address| announcer(1).probe(address, None)),
        addresses().prop_map(|address| announcer(1).announcement(address, HOLDER, None)),
        prop::collection::vec(any::<u8>(), 1..200),
    ]
}

fn damage(mut bytes: Vec<u8>, edits: &[(Index, u8)], length: Option<Index>) -> Vec<u8> {
    for (index, byte) in edits {
        *index.get_mut(&mut bytes) = *byte;
    }
    bytes.truncate(length.map_or(usize::MAX, |length| length.index(bytes.len())));
    bytes
}

#[test]
fn the_heartbeat_encoding_is_compatible_with_release_0_12() {
    let encoding = |flags: u8| {
        let fields: &[&[u8]] = &[
            b"SCA1",
            &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 9],
            &[1, flags, 0, 0, 1, 44, 0, 0, 0, 2, 0, 1],
            &[0, 0, 1, 4, 192, 0, 2, 100, 0, 0, 0, 0, 3],
            &[2, 9, 1, 0, 0, 0, 6],
            &announcer(1).ipv6.octets(),
            &[1, 4, 192, 0, 2, 100, 0, 0, 0, 0, 0, 0, 0, 0, 1],
            &[64],
        ];
        fields.concat()
    };
    let address = IpAddr::from([192, 0, 2, 100]);
    let health = Health { has_healthy_proxy: true, has_fresh_cache: false };
    let rank = Rank {
        attachment: Attachment::Attached,
        can_serve_clients: true,
        receives_frames: true,
        health,
        placement: Placement {
            serves_most_ports: true,
            ready_services: 1,
            weight: 6,
            ..Placement::default()
        },
    };
    let heartbeat = Heartbeat {
        sender: HOLDER.process,
        stage: Stage::Running,
        health,
        can_forward: Families { ipv4: true, ipv6: false },
        arrivals: Families { ipv4: false, ipv6: true },
        lifetime: 300,
        wants_reply: true,
        has_yielded: false,
        generation: 2,
        page: Some(ClaimPage {
            index: 0,
            count: 1,
            claims: vec![(address, Claim::Holds { term: 3, intent: Intent::Keep, rank })],
            predecessors: vec![(address, Predecessor::Node(NodeId(1)))],
        }),
    };
    // Release 0.12 also sets a flag that has no meaning.
    let (flags, unknown_flag, ipv6) = (0b10_1001, 0b100, announcer(1).ipv6);
    assert_eq!(heartbeat::encode(CLUSTER, &heartbeat, ipv6), encoding(flags));
    for flags in [flags, flags | unknown_flag] {
        assert_eq!(heartbeat::decode(CLUSTER, &encoding(flags)), Ok(Some((heartbeat.clone(), ipv6))));
    }
}

#[test]
fn the_arp_probe_of_a_peer_is_not_mistaken_for_conflict_detection() {
    let frame =
        LinkIdentity { ipv4: Ipv4Addr::UNSPECIFIED, ..announcer(1) }.probe([192, 0, 2, 100].into(), None);
    let is_conflict_check = |frame| announcer(2).read(frame).unwrap().query.unwrap().is_conflict_check;
    assert!(!is_conflict_check(&frame));
    // Without the cluster ID that follows the ARP packet, the frame is the probe of an ordinary host.
    assert!(is_conflict_check(&frame[..42]));
}

#[test]
fn arp_with_the_hardware_type_of_ieee_802_is_answered() {
    let mut frame = announcer(1).probe([192, 0, 2, 100].into(), None);
    // Byte 15 is the low byte of the hardware type, and 6 means IEEE 802.
    frame[15] = 6;
    assert!(announcer(2).read(&frame).unwrap().query.is_some());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_heartbeat_survives_a_round_trip_and_is_ignored_by_other_clusters(heartbeat in heartbeats()) {
        let frame = announcer(1).heartbeat(&heartbeat);
        prop_assert!(frame.len() <= 1280);
        prop_assert_eq!(announcer(2).read(&frame).unwrap().heartbeat, Some((neighbour(1), heartbeat)));
        prop_assert_eq!(LinkIdentity { cluster: ClusterId(8), ..announcer(2) }.read(&frame).unwrap().heartbeat, None);
    }

    #[test]
    fn a_probe_gets_a_signed_reply(address in addresses(), is_unicast: bool) {
        let frame = announcer(1).probe(address, is_unicast.then_some(announcer(2).mac));
        prop_assert_eq!(announcer(3).read(&frame).unwrap().query.is_none(), is_unicast);
        let probe = announcer(2).read(&frame).unwrap();
        prop_assert_eq!(probe.statement.map(|sender| sender.address), address.is_ipv4().then(|| announcer(1).ipv4.into()));
        prop_assert!(!probe.query.unwrap().is_conflict_check);
        let answer = announcer(2).answer(probe.query.unwrap(), HOLDER);
        let requester = address.is_ipv4().then(|| announcer(1).ipv4.into());
        for (frame, proxy_reply_recipient) in [(answer, requester), (announcer(2).announcement(address, HOLDER, None), None)] {
            let statement = Statement { address, mac: announcer(2).mac, holder: Some(HOLDER), proxy_reply_recipient };
            let received = announcer(1).read(&frame).unwrap();
            prop_assert_eq!((received.query, received.statement), (None, Some(statement)));
            let foreign = LinkIdentity { cluster: ClusterId(8), ..announcer(1) }.read(&frame).unwrap();
            prop_assert_eq!(foreign.statement, Some(Statement { holder: None, ..statement }));
        }
    }

    #[test]
    fn a_damaged_frame_is_dropped_or_gets_a_valid_reply(frame in frames(), edits: [(Index, u8); 2], length: Option<Index>) {
        if let Some(query) = announcer(2).read(&damage(frame, &edits, length)).ok().and_then(|read| read.query) {
            let answer = announcer(1).read(&announcer(2).answer(query, HOLDER));
            prop_assert!(answer.is_ok());
        }
    }

    /// This test damages the payload directly, because in a whole frame the checksums would reject the damage before it reaches the parser.
    #[test]
    fn a_damaged_heartbeat_is_dropped_or_harmless(original in heartbeats(), edits: [(Index, u8); 3], length: Option<Index>) {
        let encoded = heartbeat::encode(CLUSTER, &original, announcer(1).ipv6);
        if let Ok(Some((read, ipv6))) = heartbeat::decode(CLUSTER, &damage(encoded, &edits, length)) {
            prop_assert_eq!(heartbeat::decode(CLUSTER, &heartbeat::encode(CLUSTER, &read, ipv6)), Ok(Some((read.clone(), ipv6))));
            let mut election = Election::new(HOLDER.process, Timers::default(), 0);
            for (address, _) in read.page.iter().flat_map(|page| &page.claims) {
                election.set_address(*address, AddressSetup { links: vec![1], ..AddressSetup::default() }, 0);
            }
            election.record_heartbeat(1, neighbour(1), read, 0);
            prop_assert!(election.advance(10).outgoing_frames.is_empty());
        }
    }

    #[test]
    fn read_rejects_ndp_options_with_invalid_lengths(options in prop::collection::vec(0..3_u8, 0..5), tail in 0..8_usize) {
        let target: Ipv6Addr = "fd00::1".parse().unwrap();
        let mut body = target.octets().to_vec();
        for units in &options {
            body.extend([253, *units].into_iter().chain(vec![0xff; usize::from(*units.max(&1)) * 8 - 2]));
        }
        body.extend(vec![1; tail]);
        let mut frame = vec![0; 62 + body.len()];
        etherparse::PacketBuilder::ethernet2(announcer(1).mac.0, announcer(2).mac.0)
            .ipv6(announcer(1).ipv6.octets(), target.octets(), 255)
            .icmpv6(etherparse::Icmpv6Type::NeighborSolicitation)
            .write_to_slice(&mut frame, &body)
            .unwrap();
        prop_assert_eq!(announcer(2).read(&frame).is_ok(), tail == 0 && !options.contains(&0));
    }

    #[test]
    fn read_rejects_a_packet_that_has_crossed_a_router(heartbeat in heartbeats(), hops in 0..255_u8) {
        let (mut heartbeat, mut probe) = (announcer(1).heartbeat(&heartbeat), announcer(1).probe("fd00::1".parse().unwrap(), None));
        // These bytes are the IPv4 TTL and the IPv6 hop limit.
        (heartbeat[22], probe[21]) = (hops, hops);
        prop_assert_eq!([announcer(2).read(&heartbeat), announcer(2).read(&probe)], [Err(Malformed), Err(Malformed)]);
    }
}
