//! A binary search whose predicate receives an index. The predicate of the standard library's `partition_point` receives only the element.

use std::hint;

/// The first index in `0..length` for which `predicate` is false, or `length` if there is no such index. The predicate must also be false
/// for every later index.
///
/// Callers search for a random position, so a branch on the predicate would often be mispredicted. The loop therefore has no such branch.
pub(crate) fn partition_point(length: usize, predicate: impl Fn(usize) -> bool) -> usize {
    let (mut base, mut size) = (0, length);
    while size > 1 {
        let half = size / 2;
        base = hint::select_unpredictable(predicate(base + half), base + half, base);
        size -= half;
    }
    base + usize::from(size > 0 && predicate(base))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_point_finds_every_boundary() {
        for length in 0..70 {
            for boundary in 0..=length {
                assert_eq!(partition_point(length, |i| i < boundary), boundary);
            }
        }
    }
}
