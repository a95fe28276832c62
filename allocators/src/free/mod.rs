//! A compressed set of allocated numbers that also finds the k-th free one.
//!
//! To choose uniformly among the free numbers, draw a random `k` and call [`FreeSet::select_free`]. Its cost does not depend on
//! how full the set is, because it never probes for a free number.

mod bitmap;
mod blocks;
mod chunk;
mod dense;
mod fenwick;
mod search;

use blocks::Blocks;
use dense::Dense;

/// Universes up to this size are compressed, because they can fill up. Larger ones list the numbers that are taken.
const DENSE_MAX: u64 = 1 << 24;

/// The numbers `0..universe`, each taken or free.
#[derive(Debug, Clone)]
pub struct FreeSet {
    universe: u64,
    taken: u64,
    form: Representation,
}

#[derive(Debug, Clone)]
enum Representation {
    Dense(Dense),
    Sparse(Blocks),
}

impl FreeSet {
    /// A set in which all of `0..universe` are free.
    pub fn new(universe: u64) -> Self {
        let form = if universe <= DENSE_MAX {
            Representation::Dense(Dense::new(universe))
        } else {
            Representation::Sparse(Blocks::new())
        };
        Self { universe, taken: 0, form }
    }

    /// How many numbers there are.
    pub fn universe(&self) -> u64 {
        self.universe
    }

    /// How many numbers are taken.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// How many numbers are free.
    pub fn free(&self) -> u64 {
        self.universe - self.taken
    }

    /// Whether `n` is taken; numbers outside of the universe never are.
    pub fn contains(&self, n: u64) -> bool {
        n < self.universe
            && match &self.form {
                Representation::Dense(set) => set.contains(n),
                Representation::Sparse(set) => set.contains(n),
            }
    }

    /// Takes `n`, and returns whether it was free. A number outside the universe is ignored.
    pub fn insert(&mut self, n: u64) -> bool {
        let changed = n < self.universe
            && match &mut self.form {
                Representation::Dense(set) => set.insert(n),
                Representation::Sparse(set) => set.insert(n),
            };
        self.taken += u64::from(changed);
        changed
    }

    /// Frees `n`, and returns whether it was taken.
    pub fn remove(&mut self, n: u64) -> bool {
        let changed = n < self.universe
            && match &mut self.form {
                Representation::Dense(set) => set.remove(n),
                Representation::Sparse(set) => set.remove(n),
            };
        self.taken -= u64::from(changed);
        changed
    }

    /// The number of free numbers below `n`.
    pub fn free_rank(&self, n: u64) -> u64 {
        if n >= self.universe {
            return self.free();
        }
        match &self.form {
            Representation::Dense(set) => set.free_rank(n),
            Representation::Sparse(set) => n - set.taken_rank(n),
        }
    }

    /// The number of taken numbers below `n`.
    pub fn taken_rank(&self, n: u64) -> u64 {
        n.min(self.universe) - self.free_rank(n)
    }

    /// The `k`-th free number, counted from 0.
    pub fn select_free(&self, k: u64) -> Option<u64> {
        (k < self.free()).then(|| match &self.form {
            Representation::Dense(set) => set.select_free(k),
            Representation::Sparse(set) => set.select_free(k),
        })
    }

    /// The taken numbers, ascending.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let (dense, sparse) = match &self.form {
            Representation::Dense(set) => (Some(set.iter()), None),
            Representation::Sparse(set) => (None, Some(set.iter())),
        };
        dense.into_iter().flatten().chain(sparse.into_iter().flatten())
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        match &self.form {
            Representation::Dense(set) => set.heap_bytes(),
            Representation::Sparse(set) => set.heap_bytes(),
        }
    }
}

#[cfg(test)]
mod tests;
