//! A set of taken numbers that can also find the `k`-th free number.
//!
//! A number is the offset of an address or a port in its range. To choose uniformly among the free numbers, draw a random `k` below
//! [`FreeSet::free`] and call [`FreeSet::select_free`]. The search never tests numbers one by one, because the set keeps counts for groups
//! of numbers. It skips whole groups until it reaches the group with the `k`-th free number, and then searches that group in the same way.
//!
//! The size of the range, which is called the *universe*, decides how the numbers are stored:
//!
//! | Universe | Module | Storage | Cost of a lookup |
//! | --- | --- | --- | --- |
//! | Up to 2^24, such as an IPv4 /12 or the node ports | `dense` | Chunks of 65,536 numbers, each a list or a bitmap | Always bounded |
//! | Larger, such as an IPv6 /64 | `sparse` | The taken numbers, in sorted blocks | Logarithmic in the count of taken numbers |

mod bitmap;
mod chunk;
mod dense;
mod fenwick;
mod search;
mod sparse;

use dense::Dense;
use sparse::Sparse;

/// The largest universe that is stored in chunks. A cluster can fill a universe of this size, but uses only a tiny part of a larger
/// universe.
const DENSE_MAX: u64 = 1 << 24;

/// The numbers `0..universe`, each taken or free.
#[derive(Debug, Clone)]
pub struct FreeSet {
    universe: u64,
    taken: u64,
    representation: Representation,
}

#[derive(Debug, Clone)]
enum Representation {
    Dense(Dense),
    Sparse(Sparse),
}

impl FreeSet {
    /// A set in which all of `0..universe` are free.
    pub fn new(universe: u64) -> Self {
        let representation = if universe <= DENSE_MAX {
            Representation::Dense(Dense::new(universe))
        } else {
            Representation::Sparse(Sparse::new())
        };
        Self { universe, taken: 0, representation }
    }

    /// How many numbers there are, whether taken or free.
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

    /// Whether `n` is taken. A number outside the universe is never taken.
    pub fn contains(&self, n: u64) -> bool {
        n < self.universe
            && match &self.representation {
                Representation::Dense(set) => set.contains(n),
                Representation::Sparse(set) => set.contains(n),
            }
    }

    /// Takes `n`, and returns whether it was free. A number outside the universe is ignored.
    pub fn insert(&mut self, n: u64) -> bool {
        let changed = n < self.universe
            && match &mut self.representation {
                Representation::Dense(set) => set.insert(n),
                Representation::Sparse(set) => set.insert(n),
            };
        self.taken += u64::from(changed);
        changed
    }

    /// Frees `n`, and returns whether it was taken.
    pub fn remove(&mut self, n: u64) -> bool {
        let changed = n < self.universe
            && match &mut self.representation {
                Representation::Dense(set) => set.remove(n),
                Representation::Sparse(set) => set.remove(n),
            };
        self.taken -= u64::from(changed);
        changed
    }

    /// How many numbers below `n` are free.
    pub fn free_rank(&self, n: u64) -> u64 {
        if n >= self.universe {
            return self.free();
        }
        match &self.representation {
            Representation::Dense(set) => set.free_rank(n),
            Representation::Sparse(set) => n - set.taken_rank(n),
        }
    }

    /// How many numbers below `n` are taken.
    pub fn taken_rank(&self, n: u64) -> u64 {
        n.min(self.universe) - self.free_rank(n)
    }

    /// The `k`-th free number, counted from 0, or `None` if there are not that many.
    pub fn select_free(&self, k: u64) -> Option<u64> {
        (k < self.free()).then(|| match &self.representation {
            Representation::Dense(set) => set.select_free(k),
            Representation::Sparse(set) => set.select_free(k),
        })
    }

    /// The taken numbers, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let (dense, sparse) = match &self.representation {
            Representation::Dense(set) => (Some(set.iter()), None),
            Representation::Sparse(set) => (None, Some(set.iter())),
        };
        dense.into_iter().flatten().chain(sparse.into_iter().flatten())
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        match &self.representation {
            Representation::Dense(set) => set.heap_bytes(),
            Representation::Sparse(set) => set.heap_bytes(),
        }
    }
}

#[cfg(test)]
mod tests;
