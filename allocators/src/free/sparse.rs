//! The taken numbers of a range that is too large for bitmaps, such as an IPv6 /64.
//!
//! The numbers are kept sorted, in short blocks, so that an insertion moves only a few of them. If `t` taken numbers are below `n`, then
//! `n - t` free numbers are below `n`. A binary search over the blocks, and another within one block, can therefore find the `k`-th free
//! number.

use super::fenwick::Fenwick;
use super::search::partition_point;

/// A block that grows beyond this length is split in two.
const BLOCK_MAX: usize = 128;

/// A sorted set of taken numbers.
#[derive(Debug, Clone)]
pub(crate) struct Sparse {
    /// The numbers in ascending order, within each block and from one block to the next. No block is empty.
    blocks: Vec<Vec<u64>>,
    /// The first number of each block.
    first_numbers: Vec<u64>,
    /// The length of each block.
    lengths: Fenwick,
}

impl Sparse {
    pub(crate) fn new() -> Self {
        Self { blocks: Vec::new(), first_numbers: Vec::new(), lengths: Fenwick::new(std::iter::empty()) }
    }

    pub(crate) fn contains(&self, n: u64) -> bool {
        self.block_of(n).is_some_and(|block| self.blocks[block].binary_search(&n).is_ok())
    }

    pub(crate) fn insert(&mut self, n: u64) -> bool {
        let Some(block) = self.block_of(n) else {
            // `n` is smaller than every taken number, so it goes first.
            if self.blocks.is_empty() {
                self.blocks.push(Vec::with_capacity(BLOCK_MAX));
                self.first_numbers.push(n);
                self.rebuild_lengths();
            }
            self.first_numbers[0] = n;
            self.insert_at(0, 0, n);
            return true;
        };
        match self.blocks[block].binary_search(&n) {
            Ok(_) => false,
            Err(position) => {
                self.insert_at(block, position, n);
                true
            }
        }
    }

    pub(crate) fn remove(&mut self, n: u64) -> bool {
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
        true
    }

    /// How many numbers below `n` are taken.
    pub(crate) fn taken_rank(&self, n: u64) -> u64 {
        self.block_of(n).map_or(0, |block| {
            self.lengths.sum(block) + self.blocks[block].partition_point(|&x| x < n) as u64
        })
    }

    /// The `k`-th free number, counted from 0.
    pub(crate) fn select_free(&self, k: u64) -> u64 {
        if self.first_numbers.first().is_none_or(|&first| first > k) {
            return k;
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
        k + in_earlier_blocks + in_block as u64
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.blocks.iter().flatten().copied()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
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
