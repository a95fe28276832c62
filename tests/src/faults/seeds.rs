//! Selects the seeds of a generated test.

/// The seeds that a variable gives as a count or a range.
///
/// # Panics
/// If its value is neither.
pub fn seeds_in(variable: &str, default: u64) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var(variable) else { return 0..default };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    let seeds = first.parse().and_then(|first| Ok(first..end.parse()?));
    assert!(seeds.is_ok(), "${variable} must be a count or a range such as 8..12, not {text:?}");
    seeds.unwrap_or_default()
}
