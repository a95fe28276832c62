//! Compares the set with a `BTreeSet`, and checks its memory use.
//!
//! The *universe* of a set is the range of numbers that the set can contain.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Step {
    Take(u64),
    Free(u64),
    /// Takes consecutive numbers.
    TakeRun(u64, u16),
    /// Frees consecutive numbers.
    FreeRun(u64, u16),
    /// Takes one of the free numbers. The argument gives its position among them, as a fraction of 2^32.
    TakeNth(u32),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        any::<u64>().prop_map(Step::Take),
        any::<u64>().prop_map(Step::Free),
        (any::<u64>(), 0_u16..3000).prop_map(|(n, len)| Step::TakeRun(n, len)),
        (any::<u64>(), 0_u16..3000).prop_map(|(n, len)| Step::FreeRun(n, len)),
        any::<u32>().prop_map(Step::TakeNth),
    ];
    prop::collection::vec(step, 0..30)
}

fn universes() -> impl Strategy<Value = u64> {
    prop_oneof![
        Just(0_u64),
        1_u64..40,
        1_u64..5000,
        Just(65_536_u64),
        65_000_u64..200_000,
        Just(1_u64 << 24),
        Just(u64::MAX - 256),
        Just(u64::MAX),
    ]
}

/// The numbers to check: both ends of the universe, its middle, and a sample near the taken numbers. A universe can be too large to check
/// every number.
fn sample_points(model: &BTreeSet<u64>, universe: u64) -> BTreeSet<u64> {
    let near = model.iter().flat_map(|&n| [n.saturating_sub(1), n, n.saturating_add(1)]);
    near.step_by(7)
        .chain([0, 1, universe / 2, universe.saturating_sub(1)])
        .filter(|&n| n < universe)
        .collect()
}

fn check(set: &FreeSet, model: &BTreeSet<u64>) -> Result<(), TestCaseError> {
    prop_assert_eq!(set.taken(), model.len() as u64);
    prop_assert!(set.iter().eq(model.iter().copied()));
    let taken: Vec<u64> = model.iter().copied().collect();
    for n in sample_points(model, set.universe()) {
        let taken_below = taken.partition_point(|&x| x < n) as u64;
        prop_assert_eq!(set.contains(n), model.contains(&n));
        prop_assert_eq!(set.taken_rank(n), taken_below);
        prop_assert_eq!(set.free_rank(n), n - taken_below);
        if !model.contains(&n) {
            prop_assert_eq!(set.select_free(n - taken_below), Some(n));
        }
    }
    prop_assert_eq!(set.select_free(set.free()), None);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn random_operations_match_a_btree_set(universe in universes(), steps in steps()) {
        let mut set = FreeSet::new(universe);
        let mut model = BTreeSet::new();
        for step in steps {
            match step {
                _ if universe == 0 => prop_assert!(!set.insert(0)),
                Step::Take(n) => prop_assert_eq!(set.insert(n % universe), model.insert(n % universe)),
                Step::Free(n) => prop_assert_eq!(set.remove(n % universe), model.remove(&(n % universe))),
                Step::TakeRun(n, len) => {
                    for n in (n % universe..universe).take(usize::from(len)) {
                        prop_assert_eq!(set.insert(n), model.insert(n));
                    }
                }
                Step::FreeRun(n, len) => {
                    for n in (n % universe..universe).take(usize::from(len)) {
                        prop_assert_eq!(set.remove(n), model.remove(&n));
                    }
                }
                Step::TakeNth(fraction) => {
                    let k = u64::try_from((u128::from(set.free()) * u128::from(fraction)) >> 32).unwrap();
                    if let Some(n) = set.select_free(k) {
                        prop_assert!(model.insert(n), "{n} was not free");
                        prop_assert!(set.insert(n));
                    }
                }
            }
        }
        check(&set, &model)?;
        for n in model.clone() {
            prop_assert!(set.remove(n));
        }
        check(&set, &BTreeSet::new())?;
    }
}

#[test]
fn select_free_reaches_both_ends_of_the_largest_universe() {
    let mut set = FreeSet::new(u64::MAX);
    for n in 0..1000 {
        set.insert(n);
        set.insert(u64::MAX - 1 - n);
    }
    assert_eq!(set.select_free(0), Some(1000));
    assert_eq!(set.select_free(set.free() - 1), Some(u64::MAX - 1001));
    assert_eq!(set.free_rank(u64::MAX), set.free());
}

#[test]
fn heap_bytes_stays_small_in_the_largest_universe() {
    let mut set = FreeSet::new(u64::MAX);
    for n in 0..50_000_u64 {
        set.insert(n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    }
    assert!(set.heap_bytes() < 1 << 20, "{} bytes", set.heap_bytes());
}

#[test]
fn heap_bytes_follows_the_count_of_taken_numbers() {
    let mut set = FreeSet::new(1 << 16);
    // Ascending numbers are the worst case, because they leave every block half empty.
    for n in 0..1 << 16 {
        set.insert(n);
    }
    assert_eq!(set.free(), 0);
    assert!(set.heap_bytes() < 18 << 16, "{} bytes", set.heap_bytes());
    for n in 0..1 << 16 {
        set.remove(n);
    }
    assert!(set.heap_bytes() < 1 << 16, "{} bytes", set.heap_bytes());
}
