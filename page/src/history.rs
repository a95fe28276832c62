//! Builds the history of one Service for the browser, without I/O: its timeline, its last log lines, and the reasons why the history may be
//! incomplete. The source is the in-memory buffer of this process's recent log lines.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tracing::Level;

use crate::reconciles::Excerpt;
use crate::timeline::{Builder, LogLine, Millis, Timeline};

/// A timeline with more endpoints than this merges several endpoints into one row.
const MAX_ROWS: usize = 16;
/// The number of log lines that are shown until the viewer selects a change on the timeline.
const RECENT_LINES: usize = 10;

/// The part of a timeline that a viewer has zoomed to.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub(crate) struct Window {
    pub(crate) start: Option<Millis>,
    pub(crate) end: Option<Millis>,
}

/// A line of the buffer, decoded.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    #[serde(rename = "n")]
    number: u64,
    at: Millis,
    level: String,
    fields: Map<String, Value>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    /// `None` if the buffer has no line about the Service.
    timeline: Option<Timeline>,
    /// The Service's last lines, oldest first.
    recent: Vec<Line>,
    /// Lines that are older than this time have been dropped from the buffer.
    dropped_before: Option<Millis>,
    /// The replica that leads, if this process is on standby.
    leader: Option<String>,
    now: Millis,
}

/// Builds the history of a Service from an excerpt of the buffer.
pub(crate) fn of_service(
    namespace: &str,
    name: &str,
    excerpt: &Excerpt,
    window: Window,
    now: Millis,
) -> History {
    let mut lines: Vec<Line> =
        excerpt.lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let mut builder = Builder::new(namespace, name);
    for line in &lines {
        let fields: Vec<_> = line.fields.iter().map(|(key, value)| (key.clone(), text_of(value))).collect();
        builder.push(&LogLine {
            at: line.at,
            level: line.level.parse().unwrap_or(Level::INFO),
            message: line.fields.get("message").and_then(Value::as_str).unwrap_or_default(),
            fields: &fields,
            source: 0,
            number: line.number,
        });
    }
    let timeline = (!builder.is_empty())
        .then(|| builder.build(Some(now)).between(window.start, window.end).grouped(MAX_ROWS));
    let leader = other_leader(&lines);
    lines.retain(|line| line.fields.contains_key("service"));
    let recent = lines.split_off(lines.len().saturating_sub(RECENT_LINES));
    History { timeline, recent, dropped_before: excerpt.dropped_before, leader, now }
}

/// Returns the leader if it is another replica. A standby logs the holder of the Lease as `leader`, and logs its own `identity` when it
/// takes over.
fn other_leader(lines: &[Line]) -> Option<String> {
    let since_takeover = lines.iter().rev().take_while(|line| !line.fields.contains_key("identity"));
    since_takeover.filter_map(|line| line.fields.get("leader")).map(text_of).next()
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Reconciles;

    fn record(buffer: &Reconciles, at: Millis, fields: Value) {
        buffer.record(at, "INFO", serde_json::from_value(fields).unwrap());
    }

    fn allocation(service: &str) -> Value {
        json!({"namespace": "demo", "service": service, "objects": "ipaddresses/10.96.0.5",
            "message": "allocated clusterIP 10.96.0.5"})
    }

    fn history(buffer: &Reconciles) -> Value {
        let excerpt = buffer.excerpt("demo", "web");
        serde_json::to_value(of_service("demo", "web", &excerpt, Window::default(), 9000)).unwrap()
    }

    #[test]
    fn history_has_only_the_lines_of_its_service() {
        let buffer = Reconciles::default();
        record(&buffer, 1000, allocation("web-lb"));
        assert_eq!(history(&buffer)["timeline"], Value::Null);
        record(&buffer, 2000, allocation("web"));
        let history = history(&buffer);
        let changes = history["timeline"]["changes"].as_array().unwrap();
        assert_eq!(changes.len(), 1);
        assert_eq!((&changes[0]["kind"], &changes[0]["lines"]), (&json!("allocation"), &json!([2])));
        assert_eq!((&history["recent"][0]["n"], &history["droppedBefore"]), (&json!(2), &Value::Null));
    }

    #[test]
    fn history_reports_lines_that_the_buffer_dropped() {
        let buffer = Reconciles::default();
        record(&buffer, 1000, allocation("web"));
        for _ in 0..crate::reconciles::MAX_LINES {
            record(&buffer, 2000, allocation("other"));
        }
        let history = history(&buffer);
        assert_eq!((&history["timeline"], &history["droppedBefore"]), (&Value::Null, &json!(2000)));
    }

    #[test]
    fn history_names_the_leader_until_this_process_takes_over() {
        let buffer = Reconciles::default();
        record(&buffer, 1000, json!({"lease": "l", "leader": "replica-1", "message": "standing by"}));
        assert_eq!(history(&buffer)["leader"], "replica-1");
        record(&buffer, 2000, json!({"lease": "l", "identity": "replica-2", "message": "leading"}));
        assert_eq!(history(&buffer)["leader"], Value::Null);
    }
}
