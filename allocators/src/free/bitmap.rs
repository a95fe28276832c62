//! A bitmap of 65,536 numbers, in which a set bit is a taken number.
//!
//! The bitmap has 16 blocks, a block has 16 groups, and a group has 4 words. Each block, group and word has a count of its taken numbers.
//! Finding the `k`-th free number reads at most 36 counts and one word, whereas a scan would read up to 1,024 words.

const WORDS: usize = 1024;
const WORD_BITS: u32 = 64;
const WORDS_PER_GROUP: usize = 4;
const GROUP_BITS: u32 = 256;
const GROUPS: usize = WORDS / WORDS_PER_GROUP;
const GROUPS_PER_BLOCK: usize = 16;
const BLOCK_BITS: u32 = 4096;
const BLOCKS: usize = GROUPS / GROUPS_PER_BLOCK;

/// 65,536 numbers, each taken or free.
#[derive(Debug, Clone)]
pub(crate) struct Bitmap {
    words: [u64; WORDS],
    /// How many numbers of each word are taken. Baseline x86-64 has no instruction that counts bits, so storing the counts is faster than
    /// computing them.
    word_counts: [u8; WORDS],
    /// How many numbers of each group are taken.
    group_counts: [u16; GROUPS],
    /// How many numbers of each block are taken.
    block_counts: [u16; BLOCKS],
}

impl Default for Bitmap {
    fn default() -> Self {
        Self {
            words: [0; WORDS],
            word_counts: [0; WORDS],
            group_counts: [0; GROUPS],
            block_counts: [0; BLOCKS],
        }
    }
}

impl Bitmap {
    pub(crate) fn contains(&self, n: u16) -> bool {
        self.words[usize::from(n >> 6)] & bit(n) != 0
    }

    pub(crate) fn insert(&mut self, n: u16) -> bool {
        let word = &mut self.words[usize::from(n >> 6)];
        if *word & bit(n) != 0 {
            return false;
        }
        *word |= bit(n);
        self.word_counts[usize::from(n >> 6)] += 1;
        self.group_counts[usize::from(n >> 8)] += 1;
        self.block_counts[usize::from(n >> 12)] += 1;
        true
    }

    pub(crate) fn remove(&mut self, n: u16) -> bool {
        let word = &mut self.words[usize::from(n >> 6)];
        if *word & bit(n) == 0 {
            return false;
        }
        *word &= !bit(n);
        self.word_counts[usize::from(n >> 6)] -= 1;
        self.group_counts[usize::from(n >> 8)] -= 1;
        self.block_counts[usize::from(n >> 12)] -= 1;
        true
    }

    /// How many numbers below `n` are taken.
    pub(crate) fn taken_rank(&self, n: u16) -> u32 {
        let (word, group, block) = (usize::from(n >> 6), usize::from(n >> 8), usize::from(n >> 12));
        let sum = |counts: &[u16]| counts.iter().map(|&c| u32::from(c)).sum::<u32>();
        sum(&self.block_counts[..block])
            + sum(&self.group_counts[block * GROUPS_PER_BLOCK..group])
            + self.word_counts[group * WORDS_PER_GROUP..word].iter().map(|&c| u32::from(c)).sum::<u32>()
            + (self.words[word] & (bit(n) - 1)).count_ones()
    }

    /// The `k`-th free number, counted from 0. The bitmap must have more than `k` free numbers.
    pub(crate) fn select_free(&self, k: u32) -> u16 {
        let (block, k) = find_part(&self.block_counts, 0, BLOCKS, BLOCK_BITS, k);
        let (group, k) =
            find_part(&self.group_counts, block * GROUPS_PER_BLOCK, GROUPS_PER_BLOCK, GROUP_BITS, k);
        let (word, k) = find_part(&self.word_counts, group * WORDS_PER_GROUP, WORDS_PER_GROUP, WORD_BITS, k);
        u16::try_from(word * 64).unwrap_or(0) + select_bit(!self.words[word], k)
    }
}

/// Searches `len` consecutive parts (blocks, groups or words), starting at index `first`, for the `k`-th free number among them.
///
/// Each part has `bits` numbers, and `taken` says how many of them are taken. Returns the index of the part that contains the free number,
/// and how many free numbers precede it in that part.
fn find_part<C: Copy + Into<u32>>(
    taken: &[C],
    first: usize,
    len: usize,
    bits: u32,
    mut k: u32,
) -> (usize, u32) {
    let last = first + len - 1;
    for (index, &count) in (first..).zip(&taken[first..last]) {
        let free = bits - count.into();
        if k < free {
            return (index, k);
        }
        k -= free;
    }
    (last, k)
}

/// The mask of `n` within its word.
fn bit(n: u16) -> u64 {
    1 << (n & 63)
}

/// The lowest bit of each byte. Multiplying a word by this constant adds each byte to all higher bytes, which turns counts into prefix
/// sums.
const LOW_BITS: u64 = 0x0101_0101_0101_0101;
/// The highest bit of each byte.
const HIGH_BITS: u64 = LOW_BITS << 7;

/// The position of the `k`-th set bit of `word`, counted from 0. `word` must have more than `k` set bits.
///
/// This treats a `u64` as eight one-byte counters, so that it needs no loop. It first finds the byte, and then the bit in that byte.
fn select_bit(word: u64, k: u32) -> u16 {
    // Count the set bits of each byte.
    let pairs = word - ((word >> 1) & 0x5555_5555_5555_5555);
    let nibbles = (pairs & 0x3333_3333_3333_3333) + ((pairs >> 2) & 0x3333_3333_3333_3333);
    let byte_counts = (nibbles + (nibbles >> 4)) & 0x0f0f_0f0f_0f0f_0f0f;

    let prefix_sums = byte_counts.wrapping_mul(LOW_BITS);
    let byte = count_at_most(prefix_sums, u64::from(k));
    let in_earlier_bytes = ((prefix_sums << 8) >> (byte * 8)) & 0xff;

    // Give each bit of that byte its own counter, which is 1 if the bit is set, and search in the same way.
    let spread = ((word >> (byte * 8)) & 0xff).wrapping_mul(LOW_BITS) & 0x8040_2010_0804_0201;
    let bit_counts = ((spread + (HIGH_BITS - LOW_BITS)) >> 7) & LOW_BITS;
    let bit = count_at_most(bit_counts.wrapping_mul(LOW_BITS), u64::from(k) - in_earlier_bytes);
    u16::try_from(byte * 8 + bit).unwrap_or(0)
}

/// How many of the eight bytes of `sums` are at most `k`. No byte may exceed 64.
fn count_at_most(sums: u64, k: u64) -> u64 {
    // The highest bit of a byte survives the subtraction only if that byte of `sums` is at most `k`.
    let at_most = (((k * LOW_BITS) | HIGH_BITS) - sums) & HIGH_BITS;
    (at_most >> 7).wrapping_mul(LOW_BITS) >> 56
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn select_bit_finds_each_set_bit(word in any::<u64>()) {
            let positions: Vec<u16> = (0..64).filter(|n| word & bit(*n) != 0).collect();
            for (k, position) in positions.into_iter().enumerate() {
                prop_assert_eq!(select_bit(word, u32::try_from(k).unwrap()), position);
            }
        }
    }
}
