//! Finds our log lines in the output of other programs.
//!
//! journald, container runtimes, kubectl, stern and grep all add a prefix to a line or wrap it in JSON. The scanner therefore skips text
//! until it recognizes one of our formats. It also decodes each JSON string or byte array on the way, and searches the decoded text.

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Line;
use super::parse::{Header, JsonLine};

/// Returns all of our log lines in a record, which is one line of input or several joined lines. Only a record that is a JSON document can
/// contain more than one log line.
#[must_use]
pub fn find_lines(record: &str) -> Vec<Line> {
    let text = without_colours(record);
    let mut rest = text.trim_end();
    let mut lines = Vec::new();
    while let Some(first) = rest.chars().next() {
        if let Some(header) = Header::read(rest) {
            lines.extend(header.into_line());
            break;
        }
        if first == '"' {
            // Stop at a truncated string. Searching it as plain text would misread its escapes.
            let Some((string, after)) = leading_json::<String>(rest) else { break };
            lines.extend(string.lines().flat_map(find_lines));
            rest = after;
        } else if first == '['
            && let Some((bytes, after)) = leading_json::<Vec<u8>>(rest)
        {
            lines.extend(find_lines(&String::from_utf8_lossy(&bytes)));
            rest = after;
        } else if first == '{'
            && let Some((json, after)) = leading_json::<Value>(rest)
            && let Ok(json) = serde_json::from_value::<JsonLine>(json)
        {
            // Parsing into `Value` limits the nesting depth. Without that limit, nested objects would take quadratic time.
            lines.extend(json.into_line());
            rest = after;
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    // A log collector may keep the original line next to its own copy.
    lines.dedup();
    lines
}

/// The JSON value at the start of `text`, and the remaining text.
fn leading_json<T: DeserializeOwned>(text: &str) -> Option<(T, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    let value = values.next()?.ok()?;
    Some((value, text.get(values.byte_offset()..)?))
}

/// Removes a terminal's control sequences. grep inserts them anywhere, even within a word.
fn without_colours(text: &str) -> Cow<'_, str> {
    if !text.contains('\u{1b}') {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, sequence)) = rest.split_once("\u{1b}[") {
        plain.push_str(before);
        let end = sequence.find(|c: char| c.is_ascii_alphabetic()).map_or(sequence.len(), |end| end + 1);
        rest = &sequence[end..];
    }
    plain.push_str(rest);
    Cow::Owned(plain)
}
