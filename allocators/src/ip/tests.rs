//! Tests tiny, overlapping, full and huge ranges, and compares random operations with a simple model.
//!
//! The lower *band* is the first part of a range, which automatic allocation uses last. The upper band is the rest.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rstest::rstest;

use super::*;
use crate::bands::address_band;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn rng() -> StdRng {
    StdRng::seed_from_u64(7)
}

fn ledger(ranges: &[(&str, &[&str])]) -> AddressLedger {
    let mut ledger = AddressLedger::new();
    for (name, cidrs) in ranges {
        let nets: Vec<_> = cidrs.iter().map(|c| net(c)).collect();
        ledger.set_range(name, &nets, RangeState::Ready).unwrap();
    }
    ledger
}

/// The CIDR of every range, with its counts of allocated and available addresses.
fn usage(ledger: &AddressLedger) -> Vec<(String, u64, u64)> {
    ledger.usage().map(|u| (u.prefix.to_string(), u.allocated, u.available)).collect()
}

#[rstest]
#[case("10.96.4.0/24", 254)]
#[case("10.96.4.0/26", 62)]
#[case("10.20.0.32/27", 30)]
#[case("10.20.0.16/28", 14)]
#[case("10.20.0.8/29", 6)]
#[case("10.20.0.4/30", 2)]
#[case("10.20.0.2/31", 0)]
#[case("10.20.0.1/32", 0)]
#[case("fd00:21::/120", 255)]
#[case("fd00:21::/124", 15)]
#[case("fd00:21::/125", 7)]
#[case("fd00:21::/126", 3)]
#[case("fd00:21::/127", 1)]
#[case("fd00:21::/128", 0)]
fn choose_exhausts_the_upper_band_first(#[case] cidr: &str, #[case] usable: u64) {
    let mut ledger = ledger(&[("r", &[cidr])]);
    let prefix: ServicePrefix = cidr.parse().unwrap();
    let band = address_band(prefix.size());
    let mut rng = rng();
    for step in 0..usable {
        let address = ledger.choose(prefix.family(), &mut rng).unwrap();
        let is_upper = prefix.offset(address).unwrap() >= band;
        assert_eq!(is_upper, step < usable - band, "{address} in step {step}");
        assert_eq!(ledger.check(address), Ok(()));
        assert!(ledger.insert(address), "{address} was chosen twice");
        assert_eq!(usage(&ledger), [(cidr.to_owned(), step + 1, usable - step - 1)]);
    }
    assert_eq!(ledger.choose(prefix.family(), &mut rng), Err(AddressError::Full));
    if let Some(last) = prefix.last() {
        ledger.remove(last);
        assert_eq!(ledger.choose(prefix.family(), &mut rng), Ok(last));
    }
}

#[rstest]
#[case("fd00::/64")]
#[case("ffff:ffff:ffff:ffff::/64")]
#[case("10.0.0.0/8")]
fn choose_starts_in_the_upper_band_of_a_huge_range(#[case] cidr: &str) {
    let mut ledger = ledger(&[("r", &[cidr])]);
    let prefix: ServicePrefix = cidr.parse().unwrap();
    let mut rng = rng();
    for _ in 0..2000 {
        let address = ledger.choose(prefix.family(), &mut rng).unwrap();
        assert!(prefix.offset(address).unwrap() >= 256);
        assert!(ledger.insert(address));
    }
    for address in [prefix.first().unwrap(), prefix.last().unwrap()] {
        assert!(ledger.insert(address));
        assert_eq!(ledger.check(address), Err(AddressError::Allocated));
    }
    assert_eq!(usage(&ledger), [(cidr.to_owned(), 2002, prefix.usable() - 2002)]);
}

/// Every free address of the upper band is chosen about as often as any other.
#[rstest]
#[case(&["10.0.0.0/24"])]
#[case(&["10.0.0.0/25", "10.0.0.128/25"])]
#[case(&["10.0.0.0/24", "10.0.0.64/26", "10.0.0.64/27"])]
fn choose_is_uniform(#[case] cidrs: &[&str]) {
    let mut ledger = AddressLedger::new();
    for cidr in cidrs {
        ledger.set_range(cidr, &[net(cidr)], RangeState::Ready).unwrap();
    }
    for n in (40..250).step_by(3) {
        ledger.insert(ip(&format!("10.0.0.{n}")));
    }
    let mut counts = std::collections::BTreeMap::<IpAddr, u32>::new();
    let mut rng = rng();
    let draws = 40_000_u32;
    for _ in 0..draws {
        *counts.entry(ledger.choose(Family::V4, &mut rng).unwrap()).or_default() += 1;
    }
    let expected = f64::from(draws) / f64::from(u32::try_from(counts.len()).unwrap());
    let chi_square: f64 = counts.values().map(|&n| (f64::from(n) - expected).powi(2) / expected).sum();
    let degrees_of_freedom = f64::from(u32::try_from(counts.len() - 1).unwrap());
    assert!(counts.len() > 100, "only {} addresses were ever chosen", counts.len());
    // The mean of the statistic is `degrees_of_freedom`, and its variance is twice the mean. The limit allows four standard deviations.
    assert!(
        chi_square < degrees_of_freedom + 4.0 * (2.0 * degrees_of_freedom).sqrt(),
        "chi-square is {chi_square} for {degrees_of_freedom} degrees of freedom"
    );
}

#[test]
fn usage_counts_an_address_in_each_overlapping_range() {
    let mut ledger =
        ledger(&[("wide", &["10.0.0.0/24"]), ("narrow", &["10.0.0.128/26"]), ("far", &["10.9.0.0/28"])]);
    // The narrow range's network and broadcast addresses are ordinary addresses of the wide range.
    for address in ["10.0.0.128", "10.0.0.130", "10.0.0.191", "10.0.0.5"] {
        assert_eq!(ledger.check(ip(address)), Ok(()));
        assert!(ledger.insert(ip(address)));
        assert_eq!(ledger.check(ip(address)), Err(AddressError::Allocated));
    }
    let counts = |wide, narrow, far| {
        vec![
            ("10.0.0.0/24".to_owned(), wide, 254 - wide),
            ("10.0.0.128/26".to_owned(), narrow, 62 - narrow),
            ("10.9.0.0/28".to_owned(), far, 14 - far),
        ]
    };
    assert_eq!(usage(&ledger), counts(4, 1, 0));
    ledger.remove(ip("10.0.0.130"));
    assert_eq!(usage(&ledger), counts(3, 0, 0));
}

#[test]
fn choose_uses_a_lower_band_last_even_if_it_overlaps_an_upper_band() {
    let mut ledger = ledger(&[("wide", &["10.0.0.0/24"]), ("narrow", &["10.0.0.128/25"])]);
    let mut rng = rng();
    let is_in_lower_band = |a: &IpAddr| {
        ["10.0.0.0/24", "10.0.0.128/25"].iter().any(|c| {
            let prefix: ServicePrefix = c.parse().unwrap();
            prefix.offset(*a).is_some_and(|o| o < address_band(prefix.size()))
        })
    };
    let order: Vec<_> = std::iter::from_fn(|| {
        let address = ledger.choose(Family::V4, &mut rng).ok()?;
        ledger.insert(address).then_some(address)
    })
    .collect();
    assert_eq!(order.len(), 254);
    assert_eq!(order.iter().position(is_in_lower_band), Some(254 - 32));
    assert!(order[254 - 32..].iter().all(is_in_lower_band));
}

#[rstest]
#[case::lower_band("10.0.0.16", Some(("10.0.0.0/24", Some(Band::Lower))))]
#[case::upper_band("10.0.0.17", Some(("10.0.0.0/24", Some(Band::Upper))))]
#[case::lower_band_of_a_larger_range("10.0.0.5", Some(("10.0.0.0/24", Some(Band::Lower))))]
#[case::smallest_range("10.0.0.200", Some(("10.0.0.128/25", Some(Band::Upper))))]
#[case::ready_range("10.0.0.65", Some(("10.0.0.0/24", Some(Band::Upper))))]
#[case::no_lower_band("10.1.0.1", Some(("10.1.0.0/28", None)))]
#[case::network_address("10.0.0.0", None)]
fn range_of_names_the_range_that_decides_the_band(
    #[case] address: &str,
    #[case] expected: Option<(&str, Option<Band>)>,
) {
    let mut ledger = ledger(&[("r", &["10.0.0.0/24", "10.0.0.0/29", "10.0.0.128/25", "10.1.0.0/28"])]);
    ledger.set_range("old", &[net("10.0.0.64/26")], RangeState::Deleting).unwrap();
    assert_eq!(ledger.range_of(ip(address)), expected.map(|(cidr, band)| (cidr.parse().unwrap(), band)));
}

#[test]
fn set_range_counts_addresses_that_are_already_allocated() {
    let mut ledger = AddressLedger::new();
    assert_eq!(ledger.choose(Family::V4, &mut rng()), Err(AddressError::Full));
    for address in ["10.1.0.3", "10.1.0.0", "10.1.0.15", "192.168.0.1", "0.0.0.0", "fd00::3"] {
        assert!(ledger.insert(ip(address)));
        assert!(!ledger.insert(ip(address)));
    }
    ledger.set_range("late", &[net("10.1.0.0/28"), net("fd00::/125")], RangeState::Ready).unwrap();
    let expected_usage = [("10.1.0.0/28".to_owned(), 1, 13), ("fd00::/125".to_owned(), 1, 6)];
    assert_eq!(usage(&ledger), expected_usage);
    ledger.remove_range("late");
    assert_eq!(usage(&ledger), []);
    assert!(ledger.contains(ip("10.1.0.3")));
    ledger.set_range("again", &[net("10.1.0.0/28"), net("fd00::/125")], RangeState::Ready).unwrap();
    assert_eq!(usage(&ledger), expected_usage);
    assert!(ledger.remove(ip("0.0.0.0")) && !ledger.remove(ip("0.0.0.0")));
}

#[test]
fn set_range_extends_a_full_range() {
    let mut ledger = ledger(&[("kubernetes", &["10.97.0.0/28"])]);
    for n in 1..15 {
        ledger.insert(ip(&format!("10.97.0.{n}")));
    }
    assert_eq!(ledger.choose(Family::V4, &mut rng()), Err(AddressError::Full));
    ledger.set_range("more", &[net("10.97.8.0/26")], RangeState::Ready).unwrap();
    let chosen = ledger.choose(Family::V4, &mut rng()).unwrap();
    assert!(net("10.97.8.0/26").contains(&chosen));
    let message = "provided IP cannot be allocated to a Service; \
                    the usable addresses of 10.97.8.0/26 are 10.97.8.1 to 10.97.8.62";
    for address in ["10.97.8.0", "10.97.8.63"] {
        assert_eq!(ledger.check(ip(address)).unwrap_err().to_string(), message);
    }
    assert_eq!(ledger.check(ip("10.97.8.1")), Ok(()));
}

#[rstest]
#[case("10.96.0.0/12", "10.96.0.0")]
#[case("10.96.0.0/12", "10.111.255.255")]
#[case("10.96.0.0/12", "10.112.0.1")]
#[case("10.96.0.0/12", "fd00::1")]
#[case("fd00:21::/124", "fd00:21::")]
fn check_rejects_an_address_outside_the_only_range(#[case] cidr: &str, #[case] address: &str) {
    let ledger = ledger(&[("kubernetes", &[cidr])]);
    assert_eq!(
        ledger.check(ip(address)).unwrap_err().to_string(),
        "the provided network does not match the current range"
    );
}

#[rstest]
#[case(RangeState::NotReady)]
#[case(RangeState::Deleting)]
fn choose_and_check_skip_a_range_that_is_not_ready(#[case] state: RangeState) {
    let mut ledger = ledger(&[("r", &["10.0.0.0/28"])]);
    ledger.insert(ip("10.0.0.3"));
    ledger.set_range("r", &[net("10.0.0.0/28")], state).unwrap();
    assert_eq!(ledger.choose(Family::V4, &mut rng()), Err(AddressError::Full));
    assert_eq!(ledger.check(ip("10.0.0.4")), Err(AddressError::MismatchedNetwork));
    assert_eq!(ledger.usage().next().map(|u| (u.ready, u.allocated)), Some((false, 1)));
    assert!(ledger.remove(ip("10.0.0.3")), "an address of a range that is not ready can still be released");
    // A second ServiceCIDR with the same CIDR makes the range usable again, and the CIDR is still reported once.
    ledger.set_range("s", &[net("10.0.0.0/28")], RangeState::Ready).unwrap();
    assert_eq!(ledger.check(ip("10.0.0.4")), Ok(()));
    assert_eq!(usage(&ledger), [("10.0.0.0/28".to_owned(), 0, 14)]);
}

#[test]
fn set_range_adds_a_second_family() {
    let mut ledger = ledger(&[("r", &["10.0.0.0/28"])]);
    assert!(!ledger.has_ranges(Family::V6));
    ledger.set_range("r", &[net("10.0.0.0/28"), net("fd00::/112")], RangeState::Ready).unwrap();
    assert!(ledger.has_ranges(Family::V6));
    assert!(net("fd00::/112").contains(&ledger.choose(Family::V6, &mut rng()).unwrap()));
}

#[test]
fn set_range_reports_an_oversized_cidr_and_uses_the_other() {
    let mut ledger = AddressLedger::new();
    let error = ledger.set_range("r", &[net("fd00::/48"), net("10.0.0.0/28")], RangeState::Ready);
    assert_eq!(error, Err(PrefixError::TooShort(48)));
    assert_eq!(usage(&ledger), [("10.0.0.0/28".to_owned(), 0, 14)]);
}

#[test]
fn dry_run_accepts_an_allocated_address() {
    let mut ledger = ledger(&[("r", &["10.96.0.0/12"]), ("s", &["10.200.0.0/24"])]);
    ledger.insert(ip("10.96.0.10"));
    assert_eq!(ledger.check_dry_run(ip("10.96.0.10")), Ok(()));
    assert_eq!(ledger.check_dry_run(ip("10.200.0.10")), Ok(()));
    assert_eq!(
        ledger.check_dry_run(ip("10.112.0.1")).unwrap_err().to_string(),
        "provided IP is not in the valid range. The range of valid IPs is 10.96.0.0/12"
    );
    assert_eq!(ledger.placeholder(Family::V4), Ok(ip("10.96.0.0")));
    assert_eq!(ledger.placeholder(Family::V6), Err(AddressError::Full));
}

#[rstest]
#[case(service_cidr(None, false), RangeState::Ready)]
#[case(service_cidr(Some("True"), false), RangeState::Ready)]
#[case(service_cidr(Some("False"), false), RangeState::NotReady)]
#[case(service_cidr(Some("True"), true), RangeState::Deleting)]
fn range_state_depends_on_the_ready_condition_and_the_deletion_timestamp(
    #[case] cidr: ServiceCIDR,
    #[case] expected: RangeState,
) {
    assert_eq!(RangeState::of(&cidr), expected);
    let mut ledger = AddressLedger::new();
    ledger.set_service_cidr(&cidr).unwrap();
    assert_eq!(ledger.check(ip("10.0.0.1")).is_ok(), expected == RangeState::Ready);
}

fn service_cidr(ready: Option<&str>, deleting: bool) -> ServiceCIDR {
    let time = "2026-01-01T00:00:00Z";
    let condition = ready.map(|status| {
        serde_json::json!([{"type": "Ready", "status": status, "reason": "", "message": "", "lastTransitionTime": time}])
    });
    serde_json::from_value(serde_json::json!({
        "metadata": {"name": "r", "deletionTimestamp": deleting.then_some(time)},
        "spec": {"cidrs": ["10.0.0.0/28"]},
        "status": {"conditions": condition},
    }))
    .unwrap()
}

/// A random number generator that counts its draws.
struct CountingRng {
    inner: StdRng,
    draws: u32,
}

impl rand::rand_core::TryRng for CountingRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        self.draws += 1;
        self.inner.try_next_u32()
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        self.draws += 1;
        self.inner.try_next_u64()
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.draws += 1;
        self.inner.try_fill_bytes(bytes)
    }
}

#[test]
fn choose_draws_one_random_number_even_in_a_nearly_full_range() {
    let mut ledger = ledger(&[("r", &["10.0.0.0/20"])]);
    let mut rng = CountingRng { inner: rng(), draws: 0 };
    let mut choices = 0;
    while let Ok(address) = ledger.choose(Family::V4, &mut rng) {
        ledger.insert(address);
        choices += 1;
        // To avoid a bias, `rand` may draw a second time, but only in about one of 2^40 choices.
        assert_eq!(rng.draws, choices, "draws after {choices} choices");
    }
    assert_eq!(choices, 4094);
}

/// Two /64 ranges have more free addresses than a `u64` can count.
#[rstest]
#[case(&["fd00::/64"], 1)]
#[case(&["fd00::/64", "ffff:ffff:ffff:ffff::/64"], 2)]
fn choose_is_uniform_in_the_largest_ipv6_ranges(#[case] cidrs: &[&str], #[case] draws_per_choice: u32) {
    let mut ledger = ledger(&[("r", cidrs)]);
    let mut rng = CountingRng { inner: rng(), draws: 0 };
    let choices = 4000 * u32::try_from(cidrs.len()).unwrap();
    // Counts the choices in each /66, which is a quarter of a range.
    let mut counts = std::collections::BTreeMap::<u128, u32>::new();
    for _ in 0..choices {
        let address = ledger.choose(Family::V6, &mut rng).unwrap();
        assert!(ledger.insert(address));
        *counts.entry(crate::prefix::number(address) >> 62).or_default() += 1;
    }
    assert_eq!(counts.len(), 4 * cidrs.len());
    assert!(counts.values().all(|count| (850..1150).contains(count)), "{counts:?}");
    // To avoid a bias in a range of nearly 2^64, `rand` may draw each number twice.
    assert!(rng.draws <= 2 * draws_per_choice * choices, "{} draws", rng.draws);
}

#[test]
fn heap_bytes_stays_small_in_a_large_range() {
    let mut ledger = ledger(&[("r", &["10.96.0.0/12"])]);
    let mut rng = rng();
    for _ in 0..50_000 {
        let address = ledger.choose(Family::V4, &mut rng).unwrap();
        ledger.insert(address);
    }
    assert!(ledger.heap_bytes() < 1 << 20, "{} bytes with 50,000 allocated", ledger.heap_bytes());
}

#[test]
fn a_large_range_is_full_once_every_address_is_allocated() {
    let (mut ledger, mut rng) = (ledger(&[("r", &["10.96.0.0/15"])]), rng());
    let prefix: ServicePrefix = "10.96.0.0/15".parse().unwrap();
    for address in (0..prefix.usable()).filter_map(|n| prefix.address(n)) {
        ledger.insert(address);
    }
    assert_eq!(ledger.choose(Family::V4, &mut rng), Err(AddressError::Full));
}

/// Nested and adjacent CIDRs, of both IP families. The test may also give the same CIDR to two ServiceCIDRs.
const CIDRS: [&str; 9] = [
    "10.0.0.0/26",
    "10.0.0.0/27",
    "10.0.0.32/27",
    "10.0.0.16/28",
    "10.0.0.60/30",
    "10.0.0.0/25",
    "fd00::/122",
    "fd00::20/123",
    "fd00::3c/127",
];

#[derive(Debug, Clone)]
enum Step {
    SetRange { name: u8, indices: Vec<usize>, state: RangeState },
    RemoveRange(u8),
    Insert(IpAddr),
    Remove(IpAddr),
    Choose(Family),
}

fn address() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        (0_u8..140).prop_map(|n| IpAddr::from([10, 0, 0, n])),
        (0_u16..70).prop_map(|n| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, n])),
    ]
}

fn family() -> impl Strategy<Value = Family> {
    prop_oneof![Just(Family::V4), Just(Family::V6)]
}

fn step() -> impl Strategy<Value = Step> {
    let state = prop_oneof![3 => Just(RangeState::Ready), 1 => Just(RangeState::NotReady), 1 => Just(RangeState::Deleting)];
    let indices = prop::collection::vec(0..CIDRS.len(), 1..3);
    prop_oneof![
        2 => (0_u8..4, indices, state).prop_map(|(name, indices, state)| Step::SetRange { name, indices, state }),
        1 => (0_u8..4).prop_map(Step::RemoveRange),
        4 => address().prop_map(Step::Insert),
        3 => address().prop_map(Step::Remove),
        6 => family().prop_map(Step::Choose),
    ]
}

/// A slow but obvious implementation of the ledger.
#[derive(Default)]
struct Model {
    /// Each CIDR, with the name (a number) and the state of its ServiceCIDR.
    ranges: Vec<(u8, ServicePrefix, RangeState)>,
    allocated: BTreeSet<IpAddr>,
}

impl Model {
    fn ready(&self) -> impl Iterator<Item = ServicePrefix> + '_ {
        self.ranges.iter().filter(|(_, _, state)| *state == RangeState::Ready).map(|(_, prefix, _)| *prefix)
    }

    /// The free addresses that may be chosen now: the free addresses of the upper bands or, if those bands are full, of the lower bands.
    fn candidates(&self, family: Family) -> BTreeSet<IpAddr> {
        let all: BTreeSet<IpAddr> = self
            .ready()
            .filter(|p| p.family() == family)
            .flat_map(|p| (0..p.usable()).filter_map(move |n| p.address(n)))
            .filter(|a| !self.allocated.contains(a))
            .collect();
        let is_lower =
            |a: &IpAddr| self.ready().any(|p| p.offset(*a).is_some_and(|o| o < address_band(p.size())));
        let upper: BTreeSet<_> = all.iter().copied().filter(|a| !is_lower(a)).collect();
        if upper.is_empty() { all } else { upper }
    }

    fn usage(&self) -> BTreeSet<(String, u64, u64)> {
        let count =
            |p: &ServicePrefix| self.allocated.iter().filter(|a| p.offset(**a).is_some()).count() as u64;
        self.ranges.iter().map(|(_, p, _)| (p.to_string(), count(p), p.usable() - count(p))).collect()
    }
}

proptest! {
    #![proptest_config(crate::slow_property())]

    #[test]
    fn random_operations_match_the_model(steps in prop::collection::vec(step(), 1..80), seed in any::<u64>()) {
        let mut ledger = AddressLedger::new();
        let mut model = Model::default();
        let mut rng = StdRng::seed_from_u64(seed);
        for step in steps {
            match step {
                Step::SetRange { name, indices, state } => {
                    let cidrs: BTreeSet<&str> = indices.iter().map(|&i| CIDRS[i]).collect();
                    let nets: Vec<IpNet> = cidrs.iter().map(|c| net(c)).collect();
                    ledger.set_range(&name.to_string(), &nets, state).unwrap();
                    model.ranges.retain(|(other_name, ..)| *other_name != name);
                    model.ranges.extend(cidrs.iter().map(|c| (name, c.parse().unwrap(), state)));
                }
                Step::RemoveRange(name) => {
                    ledger.remove_range(&name.to_string());
                    model.ranges.retain(|(other_name, ..)| *other_name != name);
                }
                Step::Insert(a) => prop_assert_eq!(ledger.insert(a), model.allocated.insert(a)),
                Step::Remove(a) => prop_assert_eq!(ledger.remove(a), model.allocated.remove(&a)),
                Step::Choose(family) => {
                    let candidates = model.candidates(family);
                    match ledger.choose(family, &mut rng) {
                        Ok(a) => {
                            prop_assert!(candidates.contains(&a), "{} is not one of {:?}", a, candidates);
                            prop_assert_eq!(ledger.check(a), Ok(()));
                            ledger.insert(a);
                            model.allocated.insert(a);
                        }
                        Err(error) => {
                            prop_assert_eq!(error, AddressError::Full);
                            prop_assert!(candidates.is_empty());
                        }
                    }
                }
            }
            let usage = usage(&ledger);
            prop_assert_eq!(usage.len(), model.usage().len(), "each CIDR is reported once");
            prop_assert_eq!(usage.into_iter().collect::<BTreeSet<_>>(), model.usage());
        }
        for n in 0..=255 {
            let a = IpAddr::from([10, 0, 0, n]);
            let usable = model.ready().any(|p| p.offset(a).is_some());
            prop_assert_eq!(ledger.contains(a), model.allocated.contains(&a));
            prop_assert_eq!(ledger.check(a).is_ok(), usable && !model.allocated.contains(&a));
        }
    }
}
