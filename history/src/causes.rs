//! Words the cause of a row that several Services share.

use std::collections::BTreeSet;

/// A shared row lists at most this many causes.
const MAX_CAUSES: usize = 3;

/// Lists the different causes of a shared row.
pub(crate) fn join_causes<'a>(causes: impl Iterator<Item = &'a str>) -> String {
    let causes: BTreeSet<&str> = causes.collect();
    let others = (causes.len() > MAX_CAUSES).then_some("and others");
    causes.into_iter().take(MAX_CAUSES).chain(others).collect::<Vec<_>>().join("; ")
}
