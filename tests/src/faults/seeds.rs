//! Selects the random seeds with which a randomised test runs.

/// Chooses a test's number of seeds or its size: `full` if `FULL_TESTS` is set, as in CI, and `quick` otherwise.
pub fn quick_or_full<T>(quick: T, full: T) -> T {
    if std::env::var_os("FULL_TESTS").is_some() { full } else { quick }
}

/// Returns the seeds that an environment variable specifies, as a count (`100`) or a range (`8..12`). If the variable is unset, returns
/// `0..default`.
///
/// # Panics
/// If the variable's value is neither a count nor a range.
pub fn seeds_in(variable: &str, default: u64) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var(variable) else { return 0..default };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    let seeds = first.parse().and_then(|first| Ok(first..end.parse()?));
    assert!(seeds.is_ok(), "${variable} must be a count or a range such as 8..12, not {text:?}");
    seeds.unwrap_or_default()
}
