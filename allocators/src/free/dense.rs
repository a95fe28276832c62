//! A set of taken numbers for a range of up to 2^24 numbers, which is divided into chunks.
//!
//! A Fenwick tree stores how many free numbers each chunk has. A search for the `k`-th free number uses the tree to find the right chunk,
//! and then searches inside that chunk.

use super::chunk::Chunk;
use super::fenwick::Fenwick;

const CHUNK_SIZE: u64 = 1 << 16;

/// The numbers `0..universe`, each taken or free.
#[derive(Debug, Clone)]
pub(crate) struct Dense {
    chunks: Vec<Chunk>,
    /// How many free numbers each chunk has.
    free: Fenwick,
}

impl Dense {
    pub(crate) fn new(universe: u64) -> Self {
        let chunks: Vec<Chunk> = (0..universe.div_ceil(CHUNK_SIZE))
            .map(|i| Chunk::new(u32::try_from((universe - i * CHUNK_SIZE).min(CHUNK_SIZE)).unwrap_or(0)))
            .collect();
        let free = Fenwick::new(chunks.iter().map(|c| u64::from(c.free())));
        Self { chunks, free }
    }

    pub(crate) fn contains(&self, n: u64) -> bool {
        let (chunk, offset) = locate(n);
        self.chunks[chunk].contains(offset)
    }

    pub(crate) fn insert(&mut self, n: u64) -> bool {
        let (chunk, offset) = locate(n);
        let changed = self.chunks[chunk].insert(offset);
        if changed {
            self.free.decrement(chunk);
        }
        changed
    }

    pub(crate) fn remove(&mut self, n: u64) -> bool {
        let (chunk, offset) = locate(n);
        let changed = self.chunks[chunk].remove(offset);
        if changed {
            self.free.increment(chunk);
        }
        changed
    }

    /// How many numbers below `n` are free.
    pub(crate) fn free_rank(&self, n: u64) -> u64 {
        let (chunk, offset) = locate(n);
        let in_chunk = self.chunks.get(chunk).map_or(0, |c| u64::from(c.free_rank(offset)));
        self.free.sum(chunk) + in_chunk
    }

    /// The `k`-th free number, counted from 0. The set must have more than `k` free numbers.
    pub(crate) fn select_free(&self, k: u64) -> u64 {
        let (chunk, free_before) = self.free.longest_prefix(|_, sum| sum <= k);
        let offset = self.chunks[chunk].select_free(u32::try_from(k - free_before).unwrap_or(0));
        chunk as u64 * CHUNK_SIZE + u64::from(offset)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.chunks
            .iter()
            .enumerate()
            .flat_map(|(i, chunk)| chunk.iter().map(move |offset| i as u64 * CHUNK_SIZE + u64::from(offset)))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.chunks.capacity() * size_of::<Chunk>()
            + self.chunks.iter().map(Chunk::heap_bytes).sum::<usize>()
            + self.free.heap_bytes()
    }
}

/// The index of the chunk that contains `n`, and the offset of `n` in it.
fn locate(n: u64) -> (usize, u16) {
    (usize::try_from(n / CHUNK_SIZE).unwrap_or(usize::MAX), u16::try_from(n % CHUNK_SIZE).unwrap_or(0))
}
