//! Formats log lines as human-readable text, JSON or logfmt.

use std::fmt::Write as _;

use serde_json::{Map, Value};
use service_client::terminal::printable;
use tracing::Level;

use super::Line;
use service_controller::report::logfmt;

/// The output format for log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Human-readable text, with or without colours.
    Text {
        /// Whether to use colours.
        colours: bool,
    },
    /// One JSON object per line, as `--log-format json` writes it.
    Json,
    /// As `--log-format logfmt` writes it.
    Logfmt,
}

/// Formats a log line, including the trailing newline.
#[must_use]
pub fn render(line: &Line, form: Form) -> String {
    match form {
        Form::Text { colours } => text(line, colours),
        Form::Json => json(line),
        Form::Logfmt => logfmt(line),
    }
}

/// Formats input that was not recognized as a log line, and appends a newline. The whole input is kept, and JSON or logfmt output
/// remains valid.
#[must_use]
pub fn unreadable(bytes: &[u8], form: Form) -> Vec<u8> {
    let record_text = String::from_utf8_lossy(bytes);
    match form {
        Form::Text { .. } => {
            let mut out = Vec::new();
            for chunk in bytes.utf8_chunks() {
                // Tabs indent stack traces.
                out.extend(chunk.valid().split('\t').map(printable).collect::<Vec<_>>().join("\t").bytes());
                out.extend(chunk.invalid());
            }
            out.push(b'\n');
            out
        }
        Form::Json => {
            format!("{}\n", Value::from_iter([("unreadable", record_text.into_owned())])).into_bytes()
        }
        Form::Logfmt => {
            let mut out = String::from("unreadable=");
            // Writing to a string does not fail.
            let _ = logfmt::quoted(&mut out, &record_text);
            (out + "\n").into_bytes()
        }
    }
}

/// The fields that have a fixed position in the text format. All others are appended as `key=value`.
const FIXED_POSITION_FIELDS: [&str; 19] = [
    "controller",
    "namespace",
    "service",
    "servicecidr",
    "servicepool",
    "pool",
    "nodeportrange",
    "decision",
    "trigger",
    "slices",
    "objects",
    "versions",
    "writes",
    "gathering",
    "queued",
    "planning",
    "writing",
    "id",
    "key",
];

/// Formats one line that describes the event. A reconcile gets a second line with its trigger, the written objects and the timings.
fn text(line: &Line, colours: bool) -> String {
    let paint = |text: &str, code: &str| {
        if colours { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
    };
    let level = match line.level {
        Level::ERROR => paint("ERROR", "1;31"),
        Level::WARN => paint(" WARN", "33"),
        Level::INFO => paint(" INFO", "32"),
        Level::DEBUG => paint("DEBUG", "34"),
        Level::TRACE => paint("TRACE", "35"),
    };
    let time = line.time.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string();
    let mut out = format!("{} {level} ", paint(&time, "2"));
    if let Some(object) = line.object() {
        out.push_str(&paint(&printable(&object), "1"));
        out.push(' ');
    }
    let mut message = line.message.clone();
    if let Some(decision) = line.field("decision") {
        let _ = write!(message, ": {decision}");
    }
    for (name, value) in
        line.fields.iter().filter(|(name, _)| !FIXED_POSITION_FIELDS.contains(&name.as_str()))
    {
        let _ = logfmt::pair(&mut message, name, value);
    }
    out.push_str(&printable(&message));
    out.push('\n');
    let details_line = details_line(line);
    if !details_line.is_empty() {
        let _ = writeln!(out, "{:26}{}", "", paint(&printable(&details_line), "2"));
    }
    out
}

/// Formats the second line. The result is empty if the log line has none of the fields that the second line shows.
fn details_line(line: &Line) -> String {
    let labeled = |name: &str, label: &str| line.field(name).map(|value| format!("{label}{value}"));
    let objects = line.field("slices").or_else(|| line.field("objects"));
    let objects = objects.map(|objects| match line.field("versions") {
        Some(versions) => format!("{objects} ({versions})"),
        None => objects.to_owned(),
    });
    let times =
        [("gathering", "gathered "), ("queued", "queued "), ("planning", "planned "), ("writing", "wrote ")];
    let times: Vec<String> = times.into_iter().filter_map(|(name, label)| labeled(name, label)).collect();
    let parts = [
        labeled("trigger", "because: "),
        labeled("controller", ""),
        objects.or_else(|| labeled("versions", "versions ")),
        (!times.is_empty()).then(|| times.join(", ")),
        labeled("id", "id "),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn json(line: &Line) -> String {
    let mut fields = Map::from_iter([("message".to_owned(), line.message.clone().into())]);
    fields.extend(line.fields.iter().map(|(name, value)| (name.clone(), value.clone().into())));
    let time: Value = line.time.to_string().into();
    let level: Value = line.level.as_str().into();
    let value = Value::from_iter([("timestamp", time), ("level", level), ("fields", fields.into())]);
    format!("{value}\n")
}

fn logfmt(line: &Line) -> String {
    let mut out = format!("ts={} level={}", line.time, line.level.as_str().to_ascii_lowercase());
    let pairs = line.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, value) in std::iter::once(("msg", line.message.as_str())).chain(pairs) {
        let _ = logfmt::pair(&mut out, name, value);
    }
    out.push('\n');
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::parse;
    use super::*;

    const RECONCILE_LINE: &str = r#"2026-11-30T13:59:57.903820Z  INFO wrote slices controller="endpointslice-controller" namespace="demo" service="hello" trigger="pod web-1 not ready" decision="1 endpoint no longer ready; 1 slice updated, 3/100 full" writes=1 slices="hello-x" versions="7->9" gathering=20ms queued=87µs planning=12µs writing=1.23ms id=00c0ffee00c0ffee"#;

    #[test]
    fn a_reconcile_is_rendered_as_two_lines_of_text() {
        let rendered = render(&parse(RECONCILE_LINE).unwrap(), Form::Text { colours: false });
        assert_eq!(
            rendered,
            "2026-11-30T13:59:57.903Z  INFO demo/hello wrote slices: 1 endpoint no longer ready; 1 slice updated, 3/100 full\n                          because: pod web-1 not ready; endpointslice-controller; hello-x (7->9); gathered 20ms, queued 87µs, planned 12µs, wrote 1.23ms; id 00c0ffee00c0ffee\n"
        );
        let coloured = render(&parse(RECONCILE_LINE).unwrap(), Form::Text { colours: true });
        assert!(coloured.contains("\u{1b}[1mdemo/hello\u{1b}[0m"), "{coloured}");
    }

    #[test]
    fn a_rejection_shows_its_reason() {
        let line = r#"2026-11-30T13:59:57Z  INFO rejected a Service namespace="demo" service="web" decision="the pool is full""#;
        let rendered = render(&parse(line).unwrap(), Form::Text { colours: false });
        assert!(rendered.contains("demo/web rejected a Service: the pool is full"), "{rendered}");
    }

    #[test]
    fn an_unrecognized_record_is_rendered_in_every_format() {
        let bytes = b"panicked at \"x\"\xff";
        assert_eq!(unreadable(bytes, Form::Text { colours: false }), [&bytes[..], b"\n"].concat());
        let json: Value = serde_json::from_slice(&unreadable(bytes, Form::Json)).unwrap();
        assert_eq!(json["unreadable"], "panicked at \"x\"\u{fffd}");
        let logfmt = String::from_utf8(unreadable(bytes, Form::Logfmt)).unwrap();
        assert_eq!(logfmt, "unreadable=\"panicked at \\\"x\\\"\u{fffd}\"\n");
    }

    proptest! {
        #[test]
        fn json_and_logfmt_output_parses_back_to_the_same_line(
            message in any::<String>(),
            values in proptest::collection::vec(any::<String>(), 0..4),
            second in 0_i64..4_000_000_000,
        ) {
            let names = ["decision", "trigger", "why", "x.y_1"];
            let fields = names.iter().map(ToString::to_string).zip(values).collect();
            let time = jiff::Timestamp::from_second(second).unwrap();
            let line = Line { time, level: Level::WARN, message, fields };
            for form in [Form::Json, Form::Logfmt] {
                let rendered = render(&line, form);
                prop_assert_eq!(rendered.lines().count(), 1);
                prop_assert_eq!(parse(&rendered), Some(line.clone()), "{}", rendered);
            }
        }
    }
}
