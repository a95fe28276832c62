//! For each pool, counts the values that each namespace uses.
//!
//! The counts are updated for each value that is allocated or released, so finding the largest users needs no pass over all
//! Services.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::value::Kind;

/// How many values each namespace uses in each pool. The map is keyed by the name of the pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolUsers(HashMap<Box<str>, PoolCounts>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct PoolCounts {
    total: Counts,
    by_kind: BTreeMap<Kind, Counts>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Counts {
    by_namespace: HashMap<Box<str>, u64>,
    /// The same counts, largest first and then by name.
    largest: BTreeSet<(Reverse<u64>, Box<str>)>,
}

impl PoolUsers {
    /// Records that a Service in `namespace` was allocated a value of `pool`.
    pub fn add(&mut self, pool: &str, kind: Kind, namespace: &str) {
        if !self.0.contains_key(pool) {
            self.0.insert(pool.into(), PoolCounts::default());
        }
        if let Some(PoolCounts { total, by_kind }) = self.0.get_mut(pool) {
            total.adjust(namespace, 1);
            by_kind.entry(kind).or_default().adjust(namespace, 1);
        }
    }

    /// Records that a Service in `namespace` released a value of `pool`.
    pub fn remove(&mut self, pool: &str, kind: Kind, namespace: &str) {
        let Some(PoolCounts { total, by_kind }) = self.0.get_mut(pool) else { return };
        total.adjust(namespace, -1);
        by_kind.entry(kind).or_default().adjust(namespace, -1);
        if total.by_namespace.is_empty() {
            self.0.remove(pool);
        }
    }

    /// The namespaces that use the most values of `pool`, with their counts, largest first. At most `limit` namespaces are returned. If
    /// `kind` is set, only values of that kind are counted.
    pub fn largest(&self, pool: &str, kind: Option<Kind>, limit: usize) -> impl Iterator<Item = (&str, u64)> {
        let counts = self
            .0
            .get(pool)
            .and_then(|counts| kind.map_or(Some(&counts.total), |kind| counts.by_kind.get(&kind)));
        let sorted = counts.into_iter().flat_map(|counts| &counts.largest);
        sorted.take(limit).map(|(Reverse(count), namespace)| (&**namespace, *count))
    }
}

impl Counts {
    fn adjust(&mut self, namespace: &str, change: i64) {
        let before = self.by_namespace.get(namespace).copied().unwrap_or_default();
        let after = before.saturating_add_signed(change);
        self.largest.remove(&(Reverse(before), namespace.into()));
        if after == 0 {
            self.by_namespace.remove(namespace);
        } else {
            self.by_namespace.insert(namespace.into(), after);
            self.largest.insert((Reverse(after), namespace.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn largest_sorts_by_count_and_omits_namespaces_without_values() {
        let mut users = PoolUsers::default();
        for namespace in ["b", "a", "c", "c", "a", "c", "d"] {
            users.add("gold", Kind::V4, namespace);
        }
        users.add("gold", Kind::Port, "b");
        users.add("other", Kind::V4, "b");
        users.remove("gold", Kind::V4, "d");
        assert_eq!(users.largest("gold", Some(Kind::V4), 2).collect::<Vec<_>>(), [("c", 3), ("a", 2)]);
        assert_eq!(users.largest("gold", None, 9).collect::<Vec<_>>(), [("c", 3), ("a", 2), ("b", 2)]);
        assert_eq!(users.largest("gold", Some(Kind::Port), 9).collect::<Vec<_>>(), [("b", 1)]);
        users.remove("other", Kind::V4, "b");
        users.remove("other", Kind::V4, "b");
        assert_eq!(
            (users.largest("other", None, 9).count(), users.0.len()),
            (0, 1),
            "a pool without users has no entry"
        );
    }

    proptest! {
        #[test]
        fn largest_matches_a_recount_after_random_changes(changes in prop::collection::vec((0..3_u8, 0..4_u8, any::<bool>()), 0..200)) {
            let (mut users, mut model) = (PoolUsers::default(), BTreeMap::<(u8, u8), u64>::new());
            for (pool, namespace, is_added) in changes {
                let count = model.entry((pool, namespace)).or_default();
                let (pool, namespace) = (format!("p{pool}"), format!("n{namespace}"));
                if is_added {
                    *count += 1;
                    users.add(&pool, Kind::V6, &namespace);
                } else {
                    *count = count.saturating_sub(1);
                    users.remove(&pool, Kind::V6, &namespace);
                }
            }
            for pool in 0..3 {
                let mut expected: Vec<(u64, String)> = model
                    .iter()
                    .filter(|((entry_pool, _), count)| *entry_pool == pool && **count > 0)
                    .map(|((_, namespace), count)| (*count, format!("n{namespace}")))
                    .collect();
                expected.sort_by(|(x, a), (y, b)| y.cmp(x).then_with(|| a.cmp(b)));
                let name = format!("p{pool}");
                let found: Vec<(u64, String)> =
                    users.largest(&name, None, 9).map(|(namespace, count)| (count, namespace.to_owned())).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
