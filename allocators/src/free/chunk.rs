//! A chunk of up to 65,536 consecutive numbers, each taken or free. The numbers are counted from the start of the chunk.
//!
//! A nearly empty chunk lists its taken numbers, and a nearly full chunk lists its free numbers. Any other chunk is a bitmap. So the lists
//! stay short, and empty and full parts of a range need almost no memory.

use super::bitmap::Bitmap;
use super::search::partition_point;

/// A list with more entries than this becomes a bitmap.
const LIST_MAX: usize = 128;
/// A bitmap becomes a list if the list would have fewer entries than this. This limit is well below [`LIST_MAX`], so that
/// repeatedly taking and freeing one number does not convert the chunk each time.
const LIST_MIN: u32 = 64;

/// The numbers `0..size`, each taken or free.
#[derive(Debug, Clone)]
pub(crate) struct Chunk {
    /// At most 65,536.
    size: u32,
    taken: u32,
    representation: Representation,
}

#[derive(Debug, Clone)]
enum Representation {
    /// The taken numbers, in ascending order.
    Taken(Vec<u16>),
    /// The free numbers, in ascending order.
    Free(Vec<u16>),
    Bitmap(Box<Bitmap>),
}

impl Chunk {
    /// A chunk in which all of `0..size` are free.
    pub(crate) fn new(size: u32) -> Self {
        Self { size, taken: 0, representation: Representation::Taken(Vec::new()) }
    }

    /// How many numbers are free.
    pub(crate) fn free(&self) -> u32 {
        self.size - self.taken
    }

    /// Whether `n` is taken.
    pub(crate) fn contains(&self, n: u16) -> bool {
        match &self.representation {
            Representation::Taken(list) => list.binary_search(&n).is_ok(),
            Representation::Free(list) => list.binary_search(&n).is_err(),
            Representation::Bitmap(bitmap) => bitmap.contains(n),
        }
    }

    /// Takes `n`, and returns whether it was free.
    pub(crate) fn insert(&mut self, n: u16) -> bool {
        let changed = match &mut self.representation {
            Representation::Taken(list) => insert_sorted(list, n),
            Representation::Free(list) => remove_sorted(list, n),
            Representation::Bitmap(bitmap) => bitmap.insert(n),
        };
        if changed {
            self.taken += 1;
            self.convert_if_needed();
        }
        changed
    }

    /// Frees `n`, and returns whether it was taken.
    pub(crate) fn remove(&mut self, n: u16) -> bool {
        let changed = match &mut self.representation {
            Representation::Taken(list) => remove_sorted(list, n),
            Representation::Free(list) => insert_sorted(list, n),
            Representation::Bitmap(bitmap) => bitmap.remove(n),
        };
        if changed {
            self.taken -= 1;
            self.convert_if_needed();
        }
        changed
    }

    /// How many numbers below `n` are free.
    pub(crate) fn free_rank(&self, n: u16) -> u32 {
        match &self.representation {
            Representation::Taken(list) => u32::from(n) - count_below(list, n),
            Representation::Free(list) => count_below(list, n),
            Representation::Bitmap(bitmap) => u32::from(n) - bitmap.taken_rank(n),
        }
    }

    /// The `k`-th free number, counted from 0. `k` must be less than [`Self::free`].
    pub(crate) fn select_free(&self, k: u32) -> u16 {
        match &self.representation {
            Representation::Taken(list) => to_u16(nth_missing(list, k)),
            Representation::Free(list) => list.get(k as usize).copied().unwrap_or(u16::MAX),
            Representation::Bitmap(bitmap) => bitmap.select_free(k),
        }
    }

    /// The taken numbers, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        let listed = match &self.representation {
            Representation::Taken(list) => Some(list.iter().copied()),
            _ => None,
        };
        let scanned = listed.is_none().then(|| (0..self.size).map(to_u16).filter(|n| self.contains(*n)));
        listed.into_iter().flatten().chain(scanned.into_iter().flatten())
    }

    /// Bytes on the heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.representation {
            Representation::Taken(list) | Representation::Free(list) => list.capacity() * size_of::<u16>(),
            Representation::Bitmap(bitmap) => size_of_val(&**bitmap),
        }
    }

    /// Switches between a list and a bitmap when a threshold is crossed.
    fn convert_if_needed(&mut self) {
        let next = match &self.representation {
            Representation::Taken(list) | Representation::Free(list) if list.len() > LIST_MAX => {
                self.to_bitmap()
            }
            Representation::Bitmap(_) if self.taken < LIST_MIN => {
                Representation::Taken(self.iter().collect())
            }
            Representation::Bitmap(_) if self.free() < LIST_MIN => {
                Representation::Free(self.iter_free().collect())
            }
            _ => return,
        };
        self.representation = next;
    }

    fn to_bitmap(&self) -> Representation {
        let mut bitmap = Box::<Bitmap>::default();
        for n in self.iter() {
            bitmap.insert(n);
        }
        Representation::Bitmap(bitmap)
    }

    fn iter_free(&self) -> impl Iterator<Item = u16> + '_ {
        (0..self.size).map(to_u16).filter(|n| !self.contains(*n))
    }
}

/// Converts `n` to `u16`. This loses nothing, because every number in a chunk is below 65,536.
fn to_u16(n: u32) -> u16 {
    (n & 0xffff) as u16
}

/// How many numbers of the sorted `list` are below `n`.
fn count_below(list: &[u16], n: u16) -> u32 {
    // A list is never longer than a chunk.
    u32::try_from(list.partition_point(|&x| x < n)).unwrap_or(u32::MAX)
}

/// The `k`-th number that is missing from the sorted `list`, counted from 0.
fn nth_missing(list: &[u16], k: u32) -> u32 {
    // Of the numbers below `list[i]`, `i` are in the list, and the other `list[i] - i` are missing.
    let precedes_result = |i: usize| list.get(i).is_some_and(|&n| usize::from(n) - i <= k as usize);
    // Each listed number before the result increases the result by one.
    k + u32::try_from(partition_point(list.len(), precedes_result)).unwrap_or(0)
}

fn insert_sorted(list: &mut Vec<u16>, n: u16) -> bool {
    match list.binary_search(&n) {
        Ok(_) => false,
        Err(at) => {
            list.insert(at, n);
            true
        }
    }
}

fn remove_sorted(list: &mut Vec<u16>, n: u16) -> bool {
    match list.binary_search(&n) {
        Ok(at) => {
            list.remove(at);
            true
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a chunk in a scattered order and empties it again. Checks the result of every step, and periodically compares the whole chunk
    /// with a `BTreeSet`.
    #[test]
    fn insert_and_remove_work_in_every_representation() {
        for size in [1_u32, 17, 300, 700, 5000, 65_536] {
            let mut chunk = Chunk::new(size);
            let scattered: Vec<u16> = (0..size)
                .map(|i| to_u16(u32::try_from(u64::from(i) * 40_503 % u64::from(size)).unwrap()))
                .collect();
            let distinct: std::collections::BTreeSet<u16> = scattered.iter().copied().collect();
            let mut taken = std::collections::BTreeSet::new();
            for (step, &n) in scattered.iter().enumerate() {
                assert_eq!(chunk.insert(n), taken.insert(n));
                assert!(!chunk.insert(n));
                if step % 16_381 == 0 {
                    check(&chunk, size, &taken);
                }
            }
            check(&chunk, size, &taken);
            assert_eq!(chunk.free() as usize, size as usize - distinct.len());
            for (step, &n) in scattered.iter().enumerate() {
                assert_eq!(chunk.remove(n), taken.remove(&n));
                if step % 16_381 == 0 {
                    check(&chunk, size, &taken);
                }
            }
            check(&chunk, size, &taken);
            assert!(
                chunk.heap_bytes() <= 256,
                "an empty chunk of size {size} uses {} bytes",
                chunk.heap_bytes()
            );
        }
    }

    fn check(chunk: &Chunk, size: u32, taken: &std::collections::BTreeSet<u16>) {
        assert_eq!(chunk.iter().collect::<Vec<_>>(), taken.iter().copied().collect::<Vec<_>>());
        let mut k = 0;
        for n in (0..size).map(to_u16) {
            assert_eq!(chunk.free_rank(n), k);
            if !taken.contains(&n) {
                assert_eq!(chunk.select_free(k), n);
                k += 1;
            }
        }
        assert_eq!(chunk.free(), k);
    }

    #[test]
    fn heap_bytes_is_small_for_a_full_chunk() {
        let mut chunk = Chunk::new(65_536);
        for n in 0..=u16::MAX {
            chunk.insert(n);
        }
        assert_eq!(chunk.free(), 0);
        assert!(chunk.heap_bytes() <= 256, "{} bytes", chunk.heap_bytes());
    }

    #[test]
    fn remove_keeps_the_bitmap_just_below_the_threshold() {
        let mut chunk = Chunk::new(65_536);
        for n in 0..=128 {
            chunk.insert(n);
        }
        assert!(matches!(chunk.representation, Representation::Bitmap(_)));
        chunk.remove(128);
        assert!(matches!(chunk.representation, Representation::Bitmap(_)));
    }
}
