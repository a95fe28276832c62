//! Tests the allocation and sharing of node ports, and compares random operations with a simple model.
//!
//! The lower *band* is the first part of a range, which automatic allocation uses last. A Service *holds* the ports allocated to it.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rstest::rstest;

use super::*;

const UDP: Protocols = Protocols(2);

fn ledger(range: &str) -> PortLedger {
    PortLedger::new(range.parse().unwrap(), PortSharing::WithinService)
}

fn owner(name: &str) -> ServiceKey {
    ServiceKey::new("default", name)
}

#[rstest]
#[case("30000-32767", 86)]
#[case("30000-30127", 16)]
#[case("30000-30031", 16)]
#[case("30000-30016", 16)]
#[case("30000-30015", 0)]
#[case("30000-30005", 0)]
#[case("30000", 0)]
#[case("1-65535", 128)]
fn choose_exhausts_the_upper_band_first(#[case] range: &str, #[case] band: u16) {
    let mut ledger = ledger(range);
    let range = ledger.ranges().0[0];
    let (first, size) = (range.first(), range.size());
    assert_eq!((ledger.allocated(), ledger.available()), (0, u64::from(size)));
    let mut rng = StdRng::seed_from_u64(3);
    for step in 0..size {
        let port = ledger.choose(&[], &mut rng).unwrap();
        assert_eq!(port >= first + band, step < size - u32::from(band), "{port} in step {step}");
        assert!(!ledger.contains(port), "{port} was chosen twice");
        ledger.hold(port, &owner("a"), Protocols::TCP);
        assert_eq!(ledger.allocated(), u64::from(step) + 1);
    }
    assert_eq!(ledger.choose(&[], &mut rng), Err(PortError::Full));
    assert_eq!(ledger.available(), 0);
}

#[test]
fn choose_skips_excluded_ports_and_stays_uniform() {
    let mut ledger = ledger("30000-30031");
    ledger.hold(30020, &owner("a"), Protocols::TCP);
    let except = [30003, 30018, 30020, 30031];
    let mut counts = std::collections::BTreeMap::<u16, u32>::new();
    let mut rng = StdRng::seed_from_u64(3);
    for _ in 0..13_000 {
        *counts.entry(ledger.choose(&except, &mut rng).unwrap()).or_default() += 1;
    }
    let expected: Vec<u16> = (30016..=30031).filter(|p| ![30018, 30020, 30031].contains(p)).collect();
    assert_eq!(counts.keys().copied().collect::<Vec<_>>(), expected);
    assert!(counts.values().all(|n| (850..1150).contains(n)), "{counts:?}");
}

#[test]
fn choose_uses_the_lower_band_if_the_upper_is_excluded() {
    let ledger = ledger("30000-30031");
    let upper: Vec<u16> = (30016..=30031).collect();
    let port = ledger.choose(&upper, &mut StdRng::seed_from_u64(3)).unwrap();
    assert!(port < 30016);
    let all: Vec<u16> = (30000..=30031).collect();
    assert_eq!(ledger.choose(&all, &mut StdRng::seed_from_u64(3)), Err(PortError::Full));
}

#[rstest]
#[case(29999)]
#[case(32768)]
#[case(80)]
#[case(-5)]
#[case(70_000)]
fn check_range_rejects_numbers_outside_the_range(#[case] number: i32) {
    assert_eq!(
        ledger("30000-32767").check_range(number).unwrap_err().to_string(),
        "provided port is not in the valid range. The range of valid ports is 30000-32767"
    );
}

#[rstest]
#[case(Protocols::TCP, Protocols::TCP, "provided port is already allocated")]
#[case(UDP, Protocols::TCP, "provided port is already allocated: Service default/dns holds it for UDP")]
#[case(
    Protocols::TCP.and(UDP),
    UDP,
    "provided port is already allocated: Service default/dns holds it for TCP and UDP"
)]
fn check_holders_names_the_holder_if_the_protocols_differ(
    #[case] held: Protocols,
    #[case] requested: Protocols,
    #[case] message: &str,
) {
    let mut ledger = ledger("30000-32767");
    ledger.hold(30053, &owner("dns"), held);
    assert_eq!(
        ledger.check_holders(30053, requested, &owner("web"), false).unwrap_err().to_string(),
        message
    );
}

#[test]
fn per_protocol_sharing_lets_services_share_a_number() {
    let mut ledger = PortLedger::new(NodePortRange::default(), PortSharing::PerProtocol);
    let (a, b) = (owner("a"), owner("b"));
    ledger.hold(30053, &a, Protocols::TCP);
    assert!(ledger.check_holders(30053, Protocols::TCP, &b, true).is_err());
    assert!(ledger.check_holders(30053, Protocols::TCP.and(UDP), &b, true).is_err());
    assert_eq!(ledger.check_holders(30053, Protocols::TCP, &a, true), Ok(()));
    assert_eq!(ledger.check_holders(30053, UDP, &b, true), Ok(()));
    ledger.hold(30053, &b, UDP);
    assert_eq!(ledger.allocated(), 1, "a shared number counts once");
    ledger.release(30053, &a);
    assert!(ledger.contains(30053), "the other Service still holds it");
    assert_eq!(ledger.check_holders(30053, Protocols::TCP, &a, true), Ok(()));
    ledger.release(30053, &b);
    assert_eq!((ledger.contains(30053), ledger.allocated()), (false, 0));
}

#[test]
fn hold_records_a_port_outside_the_ranges_without_counting_it() {
    let mut ledger = ledger("30000-30031");
    ledger.hold(20000, &owner("old"), Protocols::TCP);
    assert_eq!(ledger.holders(20000).len(), 1);
    assert_eq!((ledger.allocated(), ledger.available()), (0, 32));
    ledger.release(20000, &owner("other"));
    assert!(ledger.contains(20000));
    ledger.release(20000, &owner("old"));
    assert!(!ledger.contains(20000) && ledger.held().next().is_none());
}

#[test]
fn set_range_and_remove_range_keep_allocated_ports() {
    let mut ledger = ledger("30000-30009");
    let range = |text: &str| text.parse().unwrap();
    ledger.hold(30105, &owner("a"), Protocols::TCP);
    assert!(ledger.check_range(30105).is_err());
    ledger.set_range("more", range("30100-30109"), Role::Dynamic, Some(4));
    assert_eq!((ledger.allocated(), ledger.available()), (1, 19));
    assert_eq!(ledger.ranges().to_string(), "30000-30009, 30100-30109");
    let bands = ledger.bands("more").unwrap();
    assert_eq!([bands.lower(), bands.upper()].map(|band| ledger.segments().count(band)), [(0, 4), (1, 5)]);
    let mut rng = StdRng::seed_from_u64(3);
    for step in 0..19 {
        let port = ledger.choose(&[], &mut rng).unwrap();
        assert_eq!((30100..30104).contains(&port), step >= 15, "the lower band comes last: {port}");
        ledger.hold(port, &owner("b"), Protocols::TCP);
    }
    assert_eq!(ledger.choose(&[], &mut rng), Err(PortError::Full));
    ledger.remove_range("kubernetes");
    assert_eq!((ledger.allocated(), ledger.available()), (10, 0));
    assert!(ledger.contains(30001), "a port stays allocated without its range");
}

#[test]
fn set_range_applies_the_most_restrictive_role() {
    let mut ledger = ledger("30000-30019");
    let range = |text: &str| text.parse().unwrap();
    ledger.set_range("static", range("30005-30014"), Role::StaticOnly, None);
    ledger.set_range("excluded", range("30010-30012"), Role::Excluded, None);
    let mut rng = StdRng::seed_from_u64(3);
    for _ in 0..100 {
        let port = ledger.choose(&[], &mut rng).unwrap();
        assert!(!(30005..=30014).contains(&port), "{port}");
    }
    assert_eq!(ledger.check_range(30006), Ok(()));
    let message = ledger.check_range(30011).unwrap_err().to_string();
    assert_eq!(
        message,
        "provided port is not in the valid range. The range of valid ports is 30000-30019, 30005-30014"
    );
    ledger.set_range("excluded", range("30010-30012"), Role::Dynamic, None);
    assert_eq!(ledger.check_range(30011), Ok(()));
    assert_eq!(ledger.available(), 20);
}

#[rstest]
#[case::lower_band(30085, Some(("30000-32767", Role::Dynamic, Some(Band::Lower))))]
#[case::upper_band(30086, Some(("30000-32767", Role::Dynamic, Some(Band::Upper))))]
#[case::lower_band_of_a_larger_range(30005, Some(("30000-32767", Role::Dynamic, Some(Band::Lower))))]
#[case::no_lower_band(32000, Some(("32000-32009", Role::Dynamic, None)))]
#[case::static_only(31000, Some(("31000-31099", Role::StaticOnly, None)))]
#[case::excluded(31050, None)]
#[case::out_of_range(80, None)]
fn range_of_names_the_range_that_decides_the_band(
    #[case] port: u16,
    #[case] expected: Option<(&str, Role, Option<Band>)>,
) {
    let mut ledger = ledger("30000-32767");
    for (ports, role) in [
        ("30000-30009", Role::Dynamic),
        ("32000-32009", Role::Dynamic),
        ("31000-31099", Role::StaticOnly),
        ("31050-31059", Role::Excluded),
    ] {
        ledger.set_range(ports, ports.parse().unwrap(), role, None);
    }
    assert_eq!(
        ledger.range_of(port),
        expected.map(|(ports, role, band)| (ports.parse().unwrap(), role, band))
    );
}

#[rstest]
#[case("", "TCP")]
#[case("UDP", "UDP")]
#[case("SCTP", "SCTP")]
#[case("tcp", "an unknown protocol")]
fn protocols_display_their_names(#[case] name: &str, #[case] shown: &str) {
    assert_eq!(Protocols::named(name).to_string(), shown);
}

proptest! {
    #![proptest_config(crate::slow_property())]

    #[test]
    fn random_operations_match_the_model(
        steps in prop::collection::vec((0_u16..60, 0_usize..3, any::<bool>(), 1_u8..8), 1..120),
        seed in any::<u64>(),
    ) {
        let mut ledger = PortLedger::new("30000-30049".parse().unwrap(), PortSharing::PerProtocol);
        let owners = [owner("a"), owner("b"), owner("c")];
        let mut held = BTreeSet::new();
        let mut rng = StdRng::seed_from_u64(seed);
        for (port, index, allocates, protocols) in steps {
            let port = 29_995 + port;
            if allocates {
                ledger.hold(port, &owners[index], Protocols(protocols));
                held.insert((port, index));
            } else {
                ledger.release(port, &owners[index]);
                held.remove(&(port, index));
            }
            let ports: BTreeSet<u16> = held.iter().map(|(p, _)| *p).collect();
            let inside = ports.iter().filter(|p| (30_000..=30_049).contains(*p)).count() as u64;
            prop_assert_eq!((ledger.allocated(), ledger.available()), (inside, 50 - inside));
            for port in 29_990..30_070 {
                prop_assert_eq!(ledger.holders(port).len(), held.iter().filter(|(p, _)| *p == port).count());
            }
            if let Ok(port) = ledger.choose(&[], &mut rng) {
                prop_assert!(!ports.contains(&port));
                let upper_free = (30_016..=30_049).any(|p| !ports.contains(&p));
                prop_assert_eq!(port >= 30_016, upper_free);
            }
        }
    }
}
