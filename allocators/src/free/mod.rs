//! A set of taken numbers that can also find the `k`-th free number.
//!
//! A number is the offset of an address or a port in its range, whose size is called the *universe*. To choose uniformly among the free
//! numbers, draw a random `k` below [`FreeSet::free`] and call [`FreeSet::select_free`].
//!
//! The taken numbers are kept sorted, in short blocks, so that an insertion moves only a few of them. If `t` taken numbers are below `n`,
//! then `n - t` free numbers are below `n`. A binary search over the blocks, and another within one block, can therefore find the `k`-th
//! free number. Time and memory depend only on how many numbers are taken, so an IPv6 /64 costs no more than a small range.

mod fenwick;
mod search;

use fenwick::Fenwick;
use search::partition_point;

/// A block that grows beyond this length is split in two.
const BLOCK_MAX: usize = 128;

/// The numbers `0..universe`, each taken or free.
#[derive(Debug, Clone)]
pub struct FreeSet {
    universe: u64,
    taken: u64,
    /// The taken numbers in ascending order, within each block and from one block to the next. No block is empty.
    blocks: Vec<Vec<u64>>,
    /// The first number of each block.
    first_numbers: Vec<u64>,
    /// The length of each block.
    lengths: Fenwick,
}

impl FreeSet {
    /// A set in which all of `0..universe` are free.
    pub fn new(universe: u64) -> Self {
        let lengths = Fenwick::new(std::iter::empty());
        Self { universe, taken: 0, blocks: Vec::new(), first_numbers: Vec::new(), lengths }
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
        self.block_of(n).is_some_and(|block| self.blocks[block].binary_search(&n).is_ok())
    }

    /// Takes `n`, and returns whether it was free. A number outside the universe is ignored.
    pub fn insert(&mut self, n: u64) -> bool {
        if n >= self.universe {
            return false;
        }
        if self.blocks.is_empty() {
            self.blocks.push(Vec::new());
            self.first_numbers.push(n);
            self.rebuild_lengths();
        }
        // A number that is smaller than every taken number goes into the first block.
        let block = self.block_of(n).unwrap_or(0);
        let Err(position) = self.blocks[block].binary_search(&n) else { return false };
        self.first_numbers[block] = self.first_numbers[block].min(n);
        self.insert_at(block, position, n);
        self.taken += 1;
        true
    }

    /// Frees `n`, and returns whether it was taken.
    pub fn remove(&mut self, n: u64) -> bool {
        let Some(block) = self.block_of(n) else { return false };
        let Ok(position) = self.blocks[block].binary_search(&n) else { return false };
        self.blocks[block].remove(position);
        if let Some(&first) = self.blocks[block].first() {
            self.first_numbers[block] = first;
            self.lengths.decrement(block);
        } else {
            self.blocks.remove(block);
            self.first_numbers.remove(block);
            self.rebuild_lengths();
        }
        self.merge_with_next(block);
        self.taken -= 1;
        true
    }

    /// How many numbers below `n` are free.
    pub fn free_rank(&self, n: u64) -> u64 {
        n.min(self.universe) - self.taken_rank(n)
    }

    /// How many numbers below `n` are taken.
    pub fn taken_rank(&self, n: u64) -> u64 {
        self.block_of(n).map_or(0, |block| {
            self.lengths.sum(block) + self.blocks[block].partition_point(|&x| x < n) as u64
        })
    }

    /// The `k`-th free number, counted from 0, or `None` if there are not that many.
    pub fn select_free(&self, k: u64) -> Option<u64> {
        if k >= self.free() {
            return None;
        }
        if self.first_numbers.first().is_none_or(|&first| first > k) {
            return Some(k);
        }
        // Whether the taken number `n` comes before the result, given how many taken numbers are below `n`.
        let precedes_result = |n: u64, taken_below: u64| n - taken_below <= k;
        // Find the last block that starts before the result.
        let (block, in_earlier_blocks) = self.lengths.longest_prefix(|block, taken_below| {
            self.first_numbers.get(block).is_some_and(|&first| precedes_result(first, taken_below))
        });
        let numbers = &self.blocks[block];
        let in_block =
            partition_point(numbers.len(), |i| precedes_result(numbers[i], in_earlier_blocks + i as u64));
        // Each taken number before the result increases the result by one.
        Some(k + in_earlier_blocks + in_block as u64)
    }

    /// The taken numbers, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.blocks.iter().flatten().copied()
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<Vec<u64>>()
            + self.blocks.iter().map(|block| block.capacity() * size_of::<u64>()).sum::<usize>()
            + self.first_numbers.capacity() * size_of::<u64>()
            + self.lengths.heap_bytes()
    }

    /// The block in which `n` belongs, or `None` if `n` is smaller than every taken number.
    fn block_of(&self, n: u64) -> Option<usize> {
        self.first_numbers.partition_point(|&first| first <= n).checked_sub(1)
    }

    /// Inserts `n` into a block, and splits the block if it becomes too long.
    fn insert_at(&mut self, block: usize, position: usize, n: u64) {
        self.blocks[block].insert(position, n);
        if self.blocks[block].len() <= BLOCK_MAX {
            self.lengths.increment(block);
            return;
        }
        let mut right = Vec::with_capacity(BLOCK_MAX + 1);
        right.extend(self.blocks[block].drain(BLOCK_MAX / 2..));
        self.first_numbers.insert(block + 1, right[0]);
        self.blocks.insert(block + 1, right);
        self.rebuild_lengths();
    }

    /// Merges a block with the next one if both have become short.
    fn merge_with_next(&mut self, block: usize) {
        if block + 1 >= self.blocks.len()
            || self.blocks[block].len() + self.blocks[block + 1].len() > BLOCK_MAX / 4
        {
            return;
        }
        let right = self.blocks.remove(block + 1);
        self.first_numbers.remove(block + 1);
        self.blocks[block].extend(right);
        self.rebuild_lengths();
    }

    /// Rebuilds the tree of block lengths, which is necessary whenever the number of blocks changes.
    fn rebuild_lengths(&mut self) {
        self.lengths = Fenwick::new(self.blocks.iter().map(|block| block.len() as u64));
    }
}

#[cfg(test)]
mod tests;
