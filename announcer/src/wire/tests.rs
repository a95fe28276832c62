use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::frame::{Statement, Station};
use super::{Malformed, heartbeat};
use crate::plan::election::Election;
use crate::plan::model::{Claim, ClusterId, Heartbeat, Holder, Intent, Mac, NodeId, Page, ProcessId, Stage};
use crate::plan::timers::Timers;

const CLUSTER: ClusterId = ClusterId(7);
const HOLDER: Holder = Holder { term: 3, process: ProcessId { node: NodeId(5), instance: 9 } };

fn station(number: u8) -> Station {
    let ipv6 = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, number.into());
    Station {
        cluster: CLUSTER,
        mac: Mac([2, 0, 0, 0, 0, number]),
        ipv4: Ipv4Addr::new(192, 0, 2, number),
        ipv6,
    }
}

fn addresses() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<[u8; 3]>().prop_map(|[a, b, c]| IpAddr::from([10, a, b, c])),
        any::<[u16; 2]>().prop_map(|[a, b]| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, a, b])),
    ]
}

fn heartbeats() -> impl Strategy<Value = Heartbeat> {
    let intents = prop_oneof![Just(Intent::Keep), Just(Intent::Offer), Just(Intent::Release)];
    let claims = prop_oneof![
        (any::<u32>(), intents).prop_map(|(term, intent)| Claim::Holds { term, intent }),
        any::<[u8; 6]>().prop_map(|mac| Claim::Conflict(Mac(mac))),
    ];
    let pages = (0..3_u16, 1..3_u16, prop::collection::vec((addresses(), claims), 0..=Page::CAPACITY))
        .prop_map(|(index, more, claims)| Page { index, count: index + more, claims });
    let stages = prop_oneof![Just(Stage::Starting), Just(Stage::Running), Just(Stage::Leaving)];
    (any::<(u64, u32, bool, bool, u32)>(), stages, 0..=60_000_u64, prop::option::of(pages)).prop_map(
        |((node, instance, wants_reply, has_yielded, generation), stage, lifetime, page)| {
            let sender = ProcessId { node: NodeId(node), instance };
            Heartbeat { sender, stage, lifetime, wants_reply, has_yielded, generation, page }
        },
    )
}

fn frames() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        heartbeats().prop_map(|heartbeat| station(1).heartbeat(&heartbeat)),
        addresses().prop_map(|address| station(1).probe(address)),
        addresses().prop_map(|address| station(1).announcement(address, HOLDER)),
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

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_heartbeat_is_read_as_written_and_only_by_its_cluster(heartbeat in heartbeats()) {
        let frame = station(1).heartbeat(&heartbeat);
        prop_assert!(frame.len() <= 1280);
        prop_assert_eq!(station(2).read(&frame).unwrap().heartbeat, Some(heartbeat));
        prop_assert_eq!(Station { cluster: ClusterId(8), ..station(2) }.read(&frame).unwrap().heartbeat, None);
    }

    #[test]
    fn a_probe_gets_a_signed_answer(address in addresses()) {
        let probe = station(2).read(&station(1).probe(address)).unwrap();
        prop_assert_eq!(probe.statement, None);
        let answer = station(2).answer(probe.question.unwrap(), HOLDER);
        let statement = Statement { address, mac: station(2).mac, holder: Some(HOLDER) };
        for frame in [answer, station(2).announcement(address, HOLDER)] {
            let received = station(1).read(&frame).unwrap();
            prop_assert_eq!((received.question, received.statement), (None, Some(statement)));
            let foreign = Station { cluster: ClusterId(8), ..station(1) }.read(&frame).unwrap();
            prop_assert_eq!(foreign.statement, Some(Statement { holder: None, ..statement }));
        }
    }

    #[test]
    fn a_damaged_frame_is_dropped_or_answered_with_a_valid_one(frame in frames(), edits: [(Index, u8); 2], length: Option<Index>) {
        if let Some(question) = station(2).read(&damage(frame, &edits, length)).ok().and_then(|read| read.question) {
            let answer = station(1).read(&station(2).answer(question, HOLDER));
            prop_assert!(answer.is_ok());
        }
    }

    /// Checksums would stop these before they reach the parser.
    #[test]
    fn a_damaged_heartbeat_is_dropped_or_harmless(beat in heartbeats(), edits: [(Index, u8); 3], length: Option<Index>) {
        if let Ok(Some(read)) = heartbeat::decode(CLUSTER, &damage(heartbeat::encode(CLUSTER, &beat), &edits, length)) {
            prop_assert_eq!(heartbeat::decode(CLUSTER, &heartbeat::encode(CLUSTER, &read)), Ok(Some(read.clone())));
            let mut election = Election::new(HOLDER.process, Timers::default(), 0);
            for (address, _) in read.page.iter().flat_map(|page| &page.claims) {
                election.set_address(*address, &[], vec![1], 0);
            }
            election.hear_heartbeat(1, read, 0);
            prop_assert!(election.advance(10).notices.is_empty());
        }
    }

    #[test]
    fn ndp_options_with_a_valid_checksum_are_read_only_if_their_lengths_add_up(options in prop::collection::vec(0..3_u8, 0..5), tail in 0..8_usize) {
        let target: Ipv6Addr = "fd00::1".parse().unwrap();
        let mut body = target.octets().to_vec();
        for units in &options {
            body.extend([253, *units].into_iter().chain(vec![0xff; usize::from(*units.max(&1)) * 8 - 2]));
        }
        body.extend(vec![1; tail]);
        let mut frame = vec![0; 62 + body.len()];
        etherparse::PacketBuilder::ethernet2(station(1).mac.0, station(2).mac.0)
            .ipv6(station(1).ipv6.octets(), target.octets(), 255)
            .icmpv6(etherparse::Icmpv6Type::NeighborSolicitation)
            .write_to_slice(&mut frame, &body)
            .unwrap();
        prop_assert_eq!(station(2).read(&frame).is_ok(), tail == 0 && !options.contains(&0));
    }

    #[test]
    fn a_forwarded_packet_is_malformed(heartbeat in heartbeats(), hops in 0..255_u8) {
        let (mut heartbeat, mut probe) = (station(1).heartbeat(&heartbeat), station(1).probe("fd00::1".parse().unwrap()));
        (heartbeat[22], probe[21]) = (hops, hops);
        prop_assert_eq!([station(2).read(&heartbeat), station(2).read(&probe)], [Err(Malformed), Err(Malformed)]);
    }
}
