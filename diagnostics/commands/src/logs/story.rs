//! The default output of `logs`. Each entry shows the time, the object and what the controller decided, followed by the cause and the pods.

use std::fmt::Write as _;

use jiff::{civil::Date, tz::TimeZone};
use service_client::terminal::printable;
use service_controller::report::format::{POLICY, ServiceState};
use service_controller::report::logfmt;
use service_history::logs::Line;
use tracing::Level;

use crate::{
    paint::{Paint, Style},
    wrap::wrap,
};

/// The fields that list pods. Each pod gets a row.
const POD_LISTS: [(&str, Style); 4] =
    [("left", Style::Red), ("unready", Style::Yellow), ("waiting", Style::Yellow), ("joined", Style::Green)];
/// The fields that say why something failed. They follow the message of a warning or an error.
const ERROR_FIELDS: [&str; 2] = ["error", "why"];
/// The fields that name a line's object.
const OBJECT_FIELDS: [&str; 6] =
    ["namespace", "service", "servicecidr", "servicepool", "pool", "nodeportrange"];
/// The fields that only `-o wide` shows.
const WIDE_ONLY_FIELDS: [&str; 17] = [
    "writes",
    "versions",
    "gathering",
    "queued",
    "planning",
    "writing",
    "id",
    "key",
    "transitions",
    "newest",
    "unconfirmed_ms",
    "was_ms",
    "lasted_ms",
    "deleted",
    "event",
    "changed",
    "selected",
];
/// The fields that are hidden in routine lines about an object. Warnings and errors show them, because they locate the problem.
const FIELDS_HIDDEN_BELOW_WARN: [&str; 4] = ["controller", "slices", "objects", "rule"];
const INDENT: &str = "    ";
const CONTINUATION_INDENT: &str = "      ";

/// Formats the lines of one log for a person.
pub(super) struct HumanFormatter {
    paint: Paint,
    /// The width of the terminal, or `None` for a pipe. To suit `grep` and `sort`, piped entries are not wrapped and have a date and level.
    width: Option<usize>,
    /// The date that was last printed as a heading. Only output to a terminal has such headings.
    date: Option<Date>,
}

impl HumanFormatter {
    pub(super) const fn new(paint: Paint, width: Option<usize>) -> Self {
        Self { paint, width, date: None }
    }

    /// Formats a line, including the trailing newline.
    pub(super) fn render(&mut self, line: &Line) -> String {
        let mut out = String::new();
        let date = TimeZone::UTC.to_datetime(line.time).date();
        if self.width.is_some() && self.date.replace(date) != Some(date) {
            let _ = writeln!(out, "{}", self.paint.text(Style::Faint, &format!("{date} (UTC)")));
        }
        let (mut headline, mut others) = (headline(line), other_fields(line));
        // A routine line about the process, such as `leading`, is short enough for one row.
        if line.object().is_none() && !is_problem(line) {
            headline += &std::mem::take(&mut others);
        }
        out += &self.paragraph("", &self.labels(line), &headline, "; ");
        let state = line.field("state").and_then(|state| match line.field("was") {
            Some(was) => Some(format!("{was} -> {state}")),
            None => (state != ServiceState::Up.name()).then(|| state.to_owned()),
        });
        let cause = [
            ("because", line.field("trigger")),
            ("endpoints", line.field("endpoints")),
            ("state", state.as_deref()),
        ];
        let cause: Vec<String> =
            cause.into_iter().filter_map(|(label, text)| Some(format!("{label}: {}", text?))).collect();
        if !cause.is_empty() {
            out += &self.paragraph(INDENT, &[], &cause.join("; "), "; ");
        }
        for (name, style) in POD_LISTS {
            for pod in line.field(name).into_iter().flat_map(|pods| pods.split(", ")) {
                out += &self.paragraph(INDENT, &[(style, format!("{name}:"))], pod, ") ");
            }
        }
        if !others.is_empty() {
            out += &self.paragraph(INDENT, &[], others.trim_start(), " ");
        }
        out
    }

    /// The time, the level and the object.
    fn labels(&self, line: &Line) -> Vec<(Style, String)> {
        let style = match line.level {
            Level::ERROR => Style::Red,
            Level::WARN => Style::Yellow,
            _ => Style::Faint,
        };
        let (format, level) = match self.width {
            Some(_) => ("%H:%M:%S.%3f", (line.level != Level::INFO).then(|| line.level.to_string())),
            None => ("%Y-%m-%dT%H:%M:%S.%3fZ", Some(format!("{:>5}", line.level.as_str()))),
        };
        let time = Some(line.time.strftime(format).to_string());
        let labels = [(Style::Faint, time), (style, level), (Style::Bold, line.object())];
        labels.into_iter().filter_map(|(style, text)| Some((style, text?))).collect()
    }

    /// Formats the labels and then the text. If the text must be wrapped, it is preferably broken after `separator`.
    fn paragraph(&self, indent: &str, labels: &[(Style, String)], text: &str, separator: &str) -> String {
        let mut out = indent.to_owned();
        let mut used = indent.len();
        for (style, label) in labels {
            let _ = write!(out, "{} ", self.paint.text(*style, label));
            used += printable(label).chars().count() + 1;
        }
        let text = printable(text);
        let Some(width) = self.width else { return format!("{out}{text}\n") };
        let full_row = width.saturating_sub(CONTINUATION_INDENT.len());
        let mut room = width.saturating_sub(used);
        // A long object name can leave no room for the first word.
        if !labels.is_empty() && text.split(' ').next().is_some_and(|word| word.chars().count() > room) {
            out = format!("{}\n{CONTINUATION_INDENT}", out.trim_end());
            room = full_row;
        }
        let rows = wrap(&text, separator, room, full_row);
        format!("{out}{}\n", rows.join(&format!("\n{CONTINUATION_INDENT}")))
    }
}

fn is_problem(line: &Line) -> bool {
    // A more severe level compares as less.
    line.level <= Level::WARN
}

/// The line's message and its decision. For a warning or an error, the text of the error is included too.
fn headline(line: &Line) -> String {
    let errors = ERROR_FIELDS.into_iter().filter(|_| is_problem(line));
    let details = ["decision", POLICY].into_iter().chain(errors).filter_map(|name| line.field(name));
    [line.message.as_str()].into_iter().chain(details).collect::<Vec<_>>().join(": ")
}

/// Formats the fields that are worth showing and are not shown elsewhere in the entry, each as ` key=value`.
fn other_fields(line: &Line) -> String {
    let (has_object, is_problem) = (line.object().is_some(), is_problem(line));
    let is_omitted = |name: &str| {
        ["decision", POLICY, "trigger", "endpoints", "state", "was"].contains(&name)
            || POD_LISTS.iter().any(|(list, _)| *list == name)
            || WIDE_ONLY_FIELDS.contains(&name)
            || (is_problem && ERROR_FIELDS.contains(&name))
            || (has_object && OBJECT_FIELDS.contains(&name))
            || (has_object && !is_problem && FIELDS_HIDDEN_BELOW_WARN.contains(&name))
    };
    let mut out = String::new();
    for (name, value) in line.fields.iter().filter(|(name, _)| !is_omitted(name)) {
        let _ = logfmt::pair(&mut out, name, value);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_history::logs::find_lines;

    const SLICE_WRITE_LINE: &str = r#"2026-11-30T13:59:57.903820Z  INFO wrote slices controller="endpointslice-controller" namespace="demo" service="hello" trigger="pod web-1 not ready" decision="2 endpoints no longer ready; 1 slice updated, 3/100 full" endpoints="1 of 3 ready" state="up" left="web-1 (not ready: OOMKilled) at 10.0.0.1 on node-a, web-2 (terminating) at 10.0.0.2 on node-b" writes=1 slices="hello-x" versions="7->9" queued=87µs id=00c0ffee00c0ffee"#;

    fn render(width: Option<usize>, lines: &[&str]) -> String {
        let mut formatter = HumanFormatter::new(Paint::plain(), width);
        lines.iter().map(|line| formatter.render(&find_lines(line).remove(0))).collect()
    }

    #[test]
    fn piped_output_is_not_wrapped_and_includes_the_date_and_level() {
        let expected = "\
2026-11-30T13:59:57.903Z  INFO demo/hello wrote slices: 2 endpoints no longer ready; 1 slice updated, 3/100 full
    because: pod web-1 not ready; endpoints: 1 of 3 ready
    left: web-1 (not ready: OOMKilled) at 10.0.0.1 on node-a
    left: web-2 (terminating) at 10.0.0.2 on node-b
";
        assert_eq!(render(None, &[SLICE_WRITE_LINE]), expected);
    }

    #[test]
    fn terminal_output_is_wrapped_and_shows_each_date_once() {
        let later = ["2026-11-30T14:00:00Z  INFO stopping", "2026-12-01T00:00:00Z  INFO leading"];
        let expected = "\
2026-11-30 (UTC)
13:59:57.903 demo/hello wrote slices: 2 endpoints no longer ready;
      1 slice updated, 3/100 full
    because: pod web-1 not ready; endpoints: 1 of 3 ready
    left: web-1 (not ready: OOMKilled) at 10.0.0.1 on node-a
    left: web-2 (terminating) at 10.0.0.2 on node-b
14:00:00.000 stopping
2026-12-01 (UTC)
00:00:00.000 leading
";
        assert_eq!(render(Some(80), &[SLICE_WRITE_LINE, later[0], later[1]]), expected);
    }

    #[test]
    fn a_warning_keeps_its_error_and_its_other_fields() {
        let line = r#"2026-11-30T13:59:57Z  WARN a write failed controller="c" namespace="a" service="b" why="denied\n" again=1s"#;
        let expected =
            "2026-11-30T13:59:57.000Z  WARN a/b a write failed: denied\\n\n    controller=c again=1s\n";
        assert_eq!(render(None, &[line]), expected);
    }

    #[test]
    fn a_change_of_state_follows_the_count() {
        let line = SLICE_WRITE_LINE.replace(r#"state="up""#, r#"state="kept" was="up" was_ms=7"#);
        assert!(render(None, &[&line]).contains("1 of 3 ready; state: up -> kept\n    left"));
    }

    #[test]
    fn a_long_object_name_does_not_split_the_first_word() {
        let text = render(Some(80), &[&SLICE_WRITE_LINE.replace("demo", &"n".repeat(58))]);
        assert!(text.contains("/hello\n      wrote slices: "), "{text}");
    }
}
