//! Compares a program's output with a transcript that has placeholders for the parts that vary, such as `{ip}` and `{age}`.
//!
//! Indentation is significant, but the width of columns is not. The comparison works for the output of any program.

use std::net::IpAddr;

use jiff::Timestamp;

/// A part of a transcript that varies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placeholder {
    /// An IP address.
    Ip,
    /// A time span as kubectl writes it: `5s`, `2m51s`, `4d10h`.
    Age,
    /// A generated string of lower-case letters and digits.
    Id,
    /// Digits.
    Number,
    /// A UUID.
    Uid,
    /// An RFC 3339 time.
    Time,
    /// The optional suffix ` from demo namespace`. Since version 1.34, kubectl appends it when it reports a deletion.
    FromNamespace,
}

const PLACEHOLDERS: [(&str, Placeholder); 7] = [
    ("{ip}", Placeholder::Ip),
    ("{age}", Placeholder::Age),
    ("{id}", Placeholder::Id),
    ("{number}", Placeholder::Number),
    ("{uid}", Placeholder::Uid),
    ("{time}", Placeholder::Time),
    ("{from}", Placeholder::FromNamespace),
];

impl Placeholder {
    fn accepts(self, text: &str) -> bool {
        let consists_of = |predicate: fn(char) -> bool| !text.is_empty() && text.chars().all(predicate);
        match self {
            Self::Ip => text.parse::<IpAddr>().is_ok(),
            Self::Age => is_age(text),
            Self::Id => consists_of(|c| c.is_ascii_lowercase() || c.is_ascii_digit()),
            Self::Number => consists_of(|c| c.is_ascii_digit()),
            Self::Uid => text.len() == 36 && consists_of(|c| c.is_ascii_hexdigit() || c == '-'),
            Self::Time => text.parse::<Timestamp>().is_ok(),
            Self::FromNamespace => text.is_empty() || text == " from demo namespace",
        }
    }
}

fn is_age(text: &str) -> bool {
    let mut parts = text.split_inclusive(|c: char| !c.is_ascii_digit());
    !text.is_empty()
        && parts.all(|part| {
            let number = part.trim_end_matches(['s', 'm', 'h', 'd', 'y']);
            number.len() + 1 == part.len() && number.parse::<u32>().is_ok()
        })
}

/// A difference between a text and its transcript.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The text lacks this line of the transcript, or has it in another position.
    #[error("missing or misplaced line {0:?}")]
    Missing(String),
    /// The text has this line, but the transcript does not.
    #[error("unexpected line {0:?}")]
    Extra(String),
}

/// Compares line by line, ignoring empty lines at the start and the end of the transcript.
pub fn compare(transcript: &str, text: &str) -> Result<(), Mismatch> {
    let mut actual_lines = text.lines();
    for expected in transcript.trim_matches('\n').lines() {
        if !actual_lines.next().is_some_and(|line| line_matches(expected, line)) {
            return Err(Mismatch::Missing(expected.to_owned()));
        }
    }
    actual_lines.next().map_or(Ok(()), |line| Err(Mismatch::Extra(line.to_owned())))
}

/// Like `compare`, but the lines may be in any order.
pub fn compare_unordered(transcript: &str, text: &str) -> Result<(), Mismatch> {
    let mut actual_lines: Vec<&str> = text.lines().collect();
    for expected in transcript.trim_matches('\n').lines() {
        let at = actual_lines.iter().position(|line| line_matches(expected, line));
        actual_lines.swap_remove(at.ok_or_else(|| Mismatch::Missing(expected.to_owned()))?);
    }
    actual_lines.first().map_or(Ok(()), |line| Err(Mismatch::Extra((*line).to_owned())))
}

fn line_matches(expected: &str, line: &str) -> bool {
    matches(&collapse_whitespace(expected), &collapse_whitespace(line))
}

/// Collapses each run of whitespace after a line's indentation into one space.
fn collapse_whitespace(line: &str) -> String {
    let text = line.trim_start();
    let indentation = &line[..line.len() - text.len()];
    indentation.to_owned() + &text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn matches(pattern: &str, text: &str) -> bool {
    let first = PLACEHOLDERS
        .iter()
        .filter_map(|(name, placeholder)| pattern.find(name).map(|at| (at, name.len(), *placeholder)))
        .min_by_key(|(at, ..)| *at);
    let Some((at, length, placeholder)) = first else { return pattern == text };
    let Some(rest) = text.strip_prefix(&pattern[..at]) else { return false };
    let mut ends = rest.char_indices().map(|(end, _)| end).chain([rest.len()]);
    ends.any(|end| placeholder.accepts(&rest[..end]) && matches(&pattern[at + length..], &rest[end..]))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(
        "hello   ClusterIP   {ip}   <none>   80/TCP   {age}",
        "hello ClusterIP  10.96.3.4 <none> 80/TCP 5s",
        true
    )]
    #[case("hello {ip}", "hello 10.96.3", false)]
    #[case("{ip}:8080,{ip}:8080", "10.1.2.3:8080,10.1.2.4:8080", true)]
    #[case("{age}", "2m51s", true)]
    #[case("{age}", "5", false)]
    #[case("pod/hello-{id}-{id} x", "pod/hello-6d5c6db6b4-7k5d9 x", true)]
    #[case("pod/hello-{id}-{id}", "pod/hello-6d5c6db6b4", false)]
    #[case("  - a: {number}", "- a: 3", false)]
    #[case("  time: \"{time}\"", "  time: \"2026-10-28T20:27:44Z\"", true)]
    #[case("svc \"x\" deleted{from}", "svc \"x\" deleted from demo namespace", true)]
    #[case("svc \"x\" deleted{from}", "svc \"x\" deleted", true)]
    #[case("svc \"x\" deleted{from}", "svc \"x\" deleted from space", false)]
    #[case("{\"clientIP\":{\"timeoutSeconds\":10800}}", "{\"clientIP\":{\"timeoutSeconds\":10800}}", true)]
    fn line_matches_handles_placeholders_and_whitespace(
        #[case] expected: &str,
        #[case] line: &str,
        #[case] should_match: bool,
    ) {
        assert_eq!(line_matches(expected, line), should_match);
    }

    #[test]
    fn compare_reports_missing_extra_and_moved_lines() {
        assert_eq!(compare("\na {ip}\nb\n", "a 10.0.0.1\nb\n"), Ok(()));
        assert_eq!(compare("a\nb", "a\n"), Err(Mismatch::Missing("b".into())));
        assert_eq!(compare("a", "a\nb\n"), Err(Mismatch::Extra("b".into())));
        assert_eq!(compare("a\nb", "b\na\n"), Err(Mismatch::Missing("a".into())));
        assert_eq!(compare_unordered("a\nb", "b\na\n"), Ok(()));
        assert_eq!(compare_unordered("a\na", "a\nb\n"), Err(Mismatch::Missing("a".into())));
        assert_eq!(compare_unordered("a", "a\na\n"), Err(Mismatch::Extra("a".into())));
    }
}
