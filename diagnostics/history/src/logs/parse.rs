//! Parses our three log formats: text, JSON and logfmt.

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value};
use tracing::Level;

use super::Line;
use service_controller::report::logfmt::unquoted;

/// The length of an RFC 3339 timestamp with nanoseconds and an offset.
const MAX_TIMESTAMP_LENGTH: usize = 35;

/// The fields of the text format whose values may lack quotes. Such a value ends where the next field begins.
const UNQUOTED_FIELDS: &[&str] = &[
    "address",
    "affected",
    "again",
    "controller",
    "decision",
    "delayed",
    "deleted",
    "dropped",
    "endpoint",
    "error",
    "failed",
    "gathering",
    "id",
    "key",
    "kind",
    "lacked",
    "lacks",
    "lasted",
    "lasted_ms",
    "leader",
    "lease",
    "left",
    "level",
    "lost",
    "name",
    "namespace",
    "node",
    "nodeportrange",
    "object",
    "objects",
    "planning",
    "pod",
    "pool",
    "queued",
    "reason",
    "selected",
    "service",
    "servicecidr",
    "servicepool",
    "sizes",
    "slices",
    "span",
    "tries",
    "trigger",
    "unconfirmed_ms",
    "url",
    "verb",
    "versions",
    "watch",
    "why",
    "writes",
    "writing",
    "grace",
    "port",
    "path",
];

/// A line of the JSON format.
#[derive(Deserialize)]
pub(super) struct JsonLine {
    timestamp: String,
    level: String,
    fields: Map<String, Value>,
    #[serde(default)]
    spans: Vec<Map<String, Value>>,
}

impl JsonLine {
    pub(super) fn into_line(self) -> Option<Line> {
        let (time, level) = (self.timestamp.parse().ok()?, parse_level(&self.level.to_ascii_uppercase())?);
        let message = self.fields.get("message").and_then(Value::as_str).unwrap_or_default().to_owned();
        let mut line = Line { time, level, message, fields: Vec::new() };
        for (name, value) in std::iter::once(self.fields).chain(self.spans).flatten() {
            if name != "message" {
                line.add(&name, value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned));
            }
        }
        Some(line)
    }
}

/// The time and level with which a line of the text or logfmt format begins.
pub(super) struct Header<'a> {
    time: Timestamp,
    level: Level,
    is_logfmt: bool,
    /// The message and the fields.
    body: &'a str,
}

impl<'a> Header<'a> {
    /// Reads the header at the start of `text`. The scanner calls this at every character until it finds a log line, so it must fail
    /// quickly.
    pub(super) fn read(text: &'a str) -> Option<Self> {
        if let Some(rest) = text.strip_prefix("ts=") {
            let (time, rest) = leading_time(rest)?;
            let (name, rest) = rest.strip_prefix(" level=")?.split_once(' ')?;
            let level = parse_level(&name.to_ascii_uppercase())?;
            return Some(Self { time, level, is_logfmt: true, body: rest.strip_prefix("msg=")? });
        }
        let (time, rest) = leading_time(text)?;
        let (name, body) = rest.strip_prefix(' ')?.trim_start().split_once(' ')?;
        Some(Self { time, level: parse_level(name)?, is_logfmt: false, body })
    }

    /// Parses the rest of the line.
    pub(super) fn into_line(self) -> Option<Line> {
        let Self { time, level, is_logfmt, body } = self;
        if is_logfmt { parse_logfmt(time, level, body) } else { Some(parse_text(time, level, body)) }
    }
}

/// The RFC 3339 time that is the first word of `text`, and the remaining text.
pub(super) fn leading_time(text: &str) -> Option<(Timestamp, &str)> {
    if !matches!(text.as_bytes(), [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T', ..]) {
        return None;
    }
    let length = text.bytes().take(MAX_TIMESTAMP_LENGTH).take_while(|byte| *byte != b' ').count();
    let (time, rest) = text.split_at_checked(length)?;
    Some((time.parse().ok()?, rest))
}

fn parse_logfmt(time: Timestamp, level: Level, body: &str) -> Option<Line> {
    let (message, mut rest) = unquoted(body)?;
    let mut line = Line { time, level, message, fields: Vec::new() };
    while let Some(next) = rest.strip_prefix(' ') {
        let (name, value) = next.split_once('=').filter(|(name, _)| is_name(name))?;
        let (value, after) = unquoted(value)?;
        line.add(name, value);
        rest = after;
    }
    rest.is_empty().then_some(line)
}

fn parse_text(time: Timestamp, level: Level, body: &str) -> Line {
    let (spans, rest) = split_spans(body);
    let (message, mut rest) = rest.split_at(find_next_field(rest).unwrap_or(rest.len()));
    let mut line = Line { time, level, message: message.to_owned(), fields: Vec::new() };
    while let Some((name, value, after)) = parse_field(rest) {
        line.add(name, value);
        rest = after;
    }
    for mut span_fields in spans {
        while let Some((name, value, after)) = parse_field(span_fields) {
            line.add(name, value);
            span_fields = after;
        }
    }
    line
}

/// The fields of each span that precedes the message, and the remaining text.
fn split_spans(text: &str) -> (Vec<&str>, &str) {
    let (mut spans, mut rest) = (Vec::new(), text);
    while let Some((name, inside)) = rest.split_once('{')
        && is_name(name)
        && let Some(end) = inside.find("}:")
    {
        let fields_start = rest.len() - inside.len();
        spans.push(&rest[fields_start..fields_start + end]);
        rest = inside[end + 2..].trim_start();
    }
    (spans, rest)
}

/// The name and value of the first field, and the remaining text.
fn parse_field(text: &str) -> Option<(&str, String, &str)> {
    let (name, value) = text.trim_start().split_once('=').filter(|(name, _)| is_name(name))?;
    if value.starts_with('"') {
        let (value, rest) = unquoted(value)?;
        return Some((name, value, rest));
    }
    let end = find_next_field(value).unwrap_or(value.len());
    Some((name, value[..end].to_owned(), &value[end..]))
}

/// The position of the space before the next field.
fn find_next_field(text: &str) -> Option<usize> {
    text.match_indices(' ').map(|(at, _)| at).find(|at| {
        let name = text[at + 1..].split(' ').next().and_then(|word| word.split_once('='));
        name.is_some_and(|(name, value)| {
            UNQUOTED_FIELDS.contains(&name) || (is_name(name) && value.starts_with('"'))
        })
    })
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == '.')
}

/// Parses a level in upper case only. journalctl prints the host's name after the time, so a host named `debug` would otherwise be mistaken
/// for a level.
fn parse_level(name: &str) -> Option<Level> {
    [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE]
        .into_iter()
        .find(|level| level.as_str() == name)
}

#[cfg(test)]
pub(super) mod tests {
    use rstest::rstest;

    use super::super::parse;
    use super::*;

    pub(in crate::logs) const TEXT: &str = r#"2026-11-30T13:59:57.903820Z  INFO wrote slices controller="endpointslice-controller" namespace="demo" service="hello" trigger="pod web-1 not ready and 2 more events" decision="1 endpoint no longer ready; 1 slice updated, 3/100 full" writes=1 slices="hello-x" versions="7->9" queued=87µs planning=12µs writing=1.23ms id=00c0ffee00c0ffee"#;
    pub(in crate::logs) const JSON: &str = r#"{"timestamp":"2026-11-30T13:59:57.903820Z","level":"INFO","fields":{"message":"wrote slices","controller":"endpointslice-controller","namespace":"demo","service":"hello","trigger":"pod web-1 not ready and 2 more events","decision":"1 endpoint no longer ready; 1 slice updated, 3/100 full","writes":1,"slices":"hello-x","versions":"7->9","queued":"87µs","planning":"12µs","writing":"1.23ms","id":"00c0ffee00c0ffee"},"target":"service_controllers::endpointslice"}"#;
    pub(in crate::logs) const LOGFMT: &str = r#"ts=2026-11-30T13:59:57.903820Z level=info msg="wrote slices" controller=endpointslice-controller namespace=demo service=hello trigger="pod web-1 not ready and 2 more events" decision="1 endpoint no longer ready; 1 slice updated, 3/100 full" writes=1 slices=hello-x versions=7->9 queued=87µs planning=12µs writing=1.23ms id=00c0ffee00c0ffee"#;

    fn parse_with_sorted_fields(text: &str) -> Option<Line> {
        let mut line = parse(text)?;
        line.fields.sort();
        Some(line)
    }

    #[test]
    fn all_formats_give_the_same_line() {
        let line = parse_with_sorted_fields(TEXT).unwrap();
        assert_eq!((line.level, line.message.as_str()), (Level::INFO, "wrote slices"));
        assert_eq!(line.object().as_deref(), Some("demo/hello"));
        assert_eq!(line.field("trigger"), Some("pod web-1 not ready and 2 more events"));
        assert_eq!(line.field("id"), Some("00c0ffee00c0ffee"));
        assert_eq!(parse_with_sorted_fields(JSON).as_ref(), Some(&line));
        assert_eq!(parse_with_sorted_fields(LOGFMT).as_ref(), Some(&line));
    }

    #[test]
    fn an_unquoted_value_ends_where_the_next_field_begins() {
        let text = "2026-11-30T13:59:57Z  WARN a permission is missing watch=\"pods\" why=rejected with code 403: a = b again=1.5s";
        let line = parse(text).unwrap();
        assert_eq!(line.message, "a permission is missing");
        assert_eq!(line.field("why"), Some("rejected with code 403: a = b"));
        assert_eq!(line.field("again"), Some("1.5s"));
    }

    #[test]
    fn colours_are_stripped_and_span_fields_are_added_to_the_line() {
        let text = "\u{1b}[2m2026-11-30T13:59:57Z\u{1b}[0m \u{1b}[34mDEBUG\u{1b}[0m \u{1b}[1mreconcile\u{1b}[0m{controller=\"c\" namespace=demo name=hello}: sent \u{1b}[3mverb\u{1b}[0m\u{1b}[2m=\u{1b}[0m\"create\"";
        let line = parse(text).unwrap();
        assert_eq!((line.level, line.message.as_str()), (Level::DEBUG, "sent"));
        assert_eq!(line.field("namespace"), Some("demo"));
        assert_eq!(line.field("verb"), Some("create"));
    }

    #[rstest]
    #[case("")]
    #[case("thread 'main' panicked at src/main.rs:1")]
    #[case("2026-11-30T13:59:57Z")]
    #[case("{\"level\":\"INFO\"}")]
    #[case("{\"timestamp\":\"2026-11-30T13:59:57Z\",\"level\":\"INFO\",\"fie")]
    #[case("ts=2026-11-30T13:59:57Z level=info msg=\"open")]
    #[case("ts=yesterday level=info msg=x")]
    #[case("I1130 13:59:57.903820       1 controller.go:1] klog")]
    fn other_text_is_not_recognized(#[case] text: &str) {
        assert_eq!(parse(text), None);
    }
}
