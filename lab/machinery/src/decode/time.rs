//! Parses and formats times as Go does.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The layout in Go's error message for an invalid `metav1.Time`.
const LAYOUT: &str = "2006-01-02T15:04:05Z07:00";
/// The layout of a `metav1.MicroTime`, which has exactly six fractional digits.
const MICRO_LAYOUT: &str = "2006-01-02T15:04:05.000000Z07:00";

/// Formats a time in UTC with whole seconds (`metav1.Time`).
pub(crate) fn seconds(time: Timestamp) -> String {
    time.to_zoned(TimeZone::UTC).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a time in UTC with microseconds (`metav1.MicroTime`).
pub(crate) fn micros(time: Timestamp) -> String {
    time.to_zoned(TimeZone::UTC).strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
}

/// One numeric component of a time, such as the month. The fields are:
///
/// 1. The number of digits.
/// 2. The component's placeholder in Go's layout string.
/// 3. The separator that follows the component.
/// 4. The valid range and the component's name for the "out of range" error, if the range is fixed.
type Component = (usize, &'static str, &'static str, Option<(RangeInclusive<u32>, &'static str)>);

const COMPONENTS: [Component; 6] = [
    (4, "2006", "-", None),
    (2, "01", "-", Some((1..=12, "month"))),
    // The day has no fixed range. `parse_as` checks at the end whether the day exists in that month.
    (2, "02", "T", None),
    (2, "15", ":", Some((0..=23, "hour"))),
    (2, "04", ":", Some((0..=59, "minute"))),
    (2, "05", "", Some((0..=59, "second"))),
];

/// The number of fractional digits in a `metav1.MicroTime`.
const MICRO_DIGITS: usize = 6;

/// Parses an RFC 3339 time (`metav1.Time`). An error has Go's message.
pub(super) fn parse(text: &str) -> Result<Timestamp, String> {
    parse_as(text, LAYOUT)
}

/// Parses an RFC 3339 time with microseconds (`metav1.MicroTime`). An error has Go's message.
pub(super) fn parse_micros(text: &str) -> Result<Timestamp, String> {
    parse_as(text, MICRO_LAYOUT)
}

fn parse_as(text: &str, layout: &str) -> Result<Timestamp, String> {
    let cannot_parse = |rest: &str, part: &str| {
        Err(format!(
            "parsing time {} as {}: cannot parse {} as {}",
            quoted(text),
            quoted(layout),
            quoted(rest),
            quoted(part)
        ))
    };
    let invalid_time = |reason: &str| format!("parsing time {}: {reason}", quoted(text));
    let mut rest = text;
    for (digits, part, separator, range) in COMPONENTS {
        if rest.len() < digits || !rest.bytes().take(digits).all(|b| b.is_ascii_digit()) {
            return cannot_parse(rest, part);
        }
        let number = rest[..digits].parse().unwrap_or(u32::MAX);
        if let Some((_, name)) = range.filter(|(range, _)| !range.contains(&number)) {
            return Err(invalid_time(&format!("{name} out of range")));
        }
        rest = &rest[digits..];
        match rest.strip_prefix(separator) {
            Some(tail) => rest = tail,
            None => return cannot_parse(rest, separator),
        }
    }
    let zone = match rest.strip_prefix('.') {
        fraction if layout == MICRO_LAYOUT => {
            let digits = fraction.and_then(|fraction| fraction.get(..MICRO_DIGITS));
            if !digits.is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_digit())) {
                return cannot_parse(rest, ".000000");
            }
            &rest[1 + MICRO_DIGITS..]
        }
        Some(fraction) if fraction.starts_with(|c: char| c.is_ascii_digit()) => {
            fraction.trim_start_matches(|c: char| c.is_ascii_digit())
        }
        _ => rest,
    };
    let Some(length) = zone_length(zone) else { return cannot_parse(zone, "Z07:00") };
    let (_, extra) = zone.split_at(length);
    if !extra.is_empty() {
        return Err(invalid_time(&format!("extra text: {}", quoted(extra))));
    }
    text.parse().map_err(|_| invalid_time("day out of range"))
}

/// Returns the length of the zone offset at the start of `text`.
fn zone_length(text: &str) -> Option<usize> {
    match text.as_bytes() {
        [b'Z', ..] => Some(1),
        [b'+' | b'-', h, i, b':', m, n, ..] if [h, i, m, n].iter().all(|b| b.is_ascii_digit()) => Some(6),
        _ => None,
    }
}

fn quoted(text: &str) -> String {
    format!("{text:?}")
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z")]
    #[case("2026-01-02T03:04:05.6789Z", "2026-01-02T03:04:05Z")]
    #[case("2026-01-02T03:04:05+02:00", "2026-01-02T01:04:05Z")]
    fn prints_whole_seconds_in_utc(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(seconds(parse(text).unwrap()), expected);
    }

    #[rstest]
    #[case("x", r#"parsing time "x" as "2006-01-02T15:04:05Z07:00": cannot parse "x" as "2006""#)]
    #[case(
        "2026-01-02",
        r#"parsing time "2026-01-02" as "2006-01-02T15:04:05Z07:00": cannot parse "" as "T""#
    )]
    #[case("2026-02-31T00:00:00Z", r#"parsing time "2026-02-31T00:00:00Z": day out of range"#)]
    #[case("2026-13-01T00:00:00Z", r#"parsing time "2026-13-01T00:00:00Z": month out of range"#)]
    #[case("2026-01-01T24:00:00Z", r#"parsing time "2026-01-01T24:00:00Z": hour out of range"#)]
    #[case("2026-01-01T00:00:60Z", r#"parsing time "2026-01-01T00:00:60Z": second out of range"#)]
    #[case("2026-01-01T00:00:00Z[UTC]", r#"parsing time "2026-01-01T00:00:00Z[UTC]": extra text: "[UTC]""#)]
    #[case(
        "2026-01-01T00:00:00+0100",
        r#"parsing time "2026-01-01T00:00:00+0100" as "2006-01-02T15:04:05Z07:00": cannot parse "+0100" as "Z07:00""#
    )]
    fn parse_errors_have_go_messages(#[case] text: &str, #[case] message: &str) {
        assert_eq!(parse(text).unwrap_err(), message);
    }

    #[rstest]
    #[case("2026-01-02T03:04:05Z", Err(("Z", ".000000")))]
    #[case("2026-01-02T03:04:05.123Z", Err((".123Z", ".000000")))]
    #[case("2026-01-02T03:04:05.123456789Z", Err(("789Z", "Z07:00")))]
    #[case("2026-01-02T03:04:05.123456+01:00", Ok("2026-01-02T02:04:05.123456Z"))]
    fn micro_times_need_exactly_six_fractional_digits(
        #[case] text: &str,
        #[case] expected: Result<&str, (&str, &str)>,
    ) {
        let expected = expected.map(str::to_owned).map_err(|(rest, part)| {
            format!("parsing time {text:?} as \"2006-01-02T15:04:05.000000Z07:00\": cannot parse {rest:?} as {part:?}")
        });
        assert_eq!(parse_micros(text).map(micros), expected);
    }
}
