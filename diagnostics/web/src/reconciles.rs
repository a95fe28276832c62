//! A bounded buffer of the recent log lines about reconciles, allocations and leader election.
//!
//! The module stores the latest lines with all their fields, and broadcasts new lines to subscribers. Half of the buffer holds the newest
//! lines. The other half holds older lines, and drops those of the busiest Service first, so that it cannot erase the history of others.
//! The lines that say when the controllers were running outlast all older lines, because a timeline without them would hide its gaps.
//!
//! The lines of an outage are kept in addition, until the line that ends it is dropped. So an open outage stays listed, and an ended one
//! goes as a whole, because its last lines alone would suggest a wrong cause.

use std::{
    cmp::Reverse,
    collections::{HashMap, VecDeque},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use serde_json::{Map, Value};
use service_controller::report::format::{INTERRUPTED, LEADING, STARTED, WATCHING};
use service_history::{captured::CapturedLine, timeline::LoggedWrite};
use tokio::sync::broadcast;

/// The number of lines that are kept.
pub(crate) const MAX_LINES: usize = 2000;
/// The number of additional lines for each Service that is in an outage.
const MAX_OUTAGE_LINES: usize = 8;
/// A string field with more bytes than this is truncated. The timeline needs complete lists of endpoints, and a list of twenty endpoints
/// with the longest possible names fits into this size.
const MAX_FIELD_BYTES: usize = 16_000;
/// The number of lines that are buffered for a slow viewer.
const MAX_QUEUED_LINES: usize = 512;

/// A [`CapturedLine`] as JSON, as it is sent to the browser.
pub(crate) type Line = Arc<str>;

/// The most recent log lines. Clones share the same lines.
#[derive(Debug, Clone)]
pub struct Reconciles(Arc<Buffer>);

#[derive(Debug)]
struct Buffer {
    entries: Mutex<Entries>,
    next_number: AtomicU64,
    sender: broadcast::Sender<Line>,
}

#[derive(Debug, Default)]
struct Entries {
    newest: VecDeque<Entry>,
    older: HashMap<Subject, OlderLines>,
    /// For each Service whose last dropped state is an outage, the last lines of that outage.
    outages: HashMap<Subject, VecDeque<Entry>>,
    /// The number of lines in `newest` and `older`.
    count: usize,
    /// The time of the latest line whose Service lost all its older lines with it.
    forgotten_at: Option<i64>,
    /// The time of the latest line that any Service has lost.
    dropped_at: Option<i64>,
}

#[derive(Debug)]
struct OlderLines {
    entries: VecDeque<Entry>,
    /// The time of the latest line that this Service may have lost.
    dropped_at: Option<i64>,
}

impl Entries {
    fn push(&mut self, entry: Entry) {
        self.newest.push_back(entry);
        if self.newest.len() > MAX_LINES / 2
            && let Some(entry) = self.newest.pop_front()
        {
            let none = OlderLines { entries: VecDeque::new(), dropped_at: self.forgotten_at };
            self.older.entry(entry.subject.clone()).or_insert(none).entries.push_back(entry);
        }
        if self.count < MAX_LINES {
            self.count += 1;
            return;
        }
        let busiest = self.older.iter_mut().max_by_key(|(subject, lines)| {
            let count = if **subject == Subject::Process { 1 } else { lines.entries.len() };
            (count, Reverse(lines.entries.front().map(|oldest| oldest.number)))
        });
        if let Some((subject, lines)) = busiest
            && let Some(dropped) = lines.entries.pop_front()
        {
            lines.dropped_at = Some(dropped.at);
            if *subject != Subject::Other {
                self.dropped_at = self.dropped_at.max(lines.dropped_at);
            }
            lines.entries.shrink_to(2 * lines.entries.len());
            if lines.entries.is_empty() {
                self.forgotten_at = Some(dropped.at);
                self.older.remove(&dropped.subject);
            }
            self.keep_if_in_outage(dropped);
        }
    }

    fn keep_if_in_outage(&mut self, entry: Entry) {
        match (&entry.subject, entry.is_in_outage) {
            // Without this line, an outage from before a gap would seem to continue.
            (Subject::Process, Some(false)) => self.outages.retain(|_, lines| {
                lines.retain(|line| line.number > entry.number);
                !lines.is_empty()
            }),
            (Subject::Service(_), Some(false)) => drop(self.outages.remove(&entry.subject)),
            (Subject::Service(_), Some(true)) => {
                let lines = self.outages.entry(entry.subject.clone()).or_default();
                lines.push_back(entry);
                if lines.len() > MAX_OUTAGE_LINES {
                    lines.pop_front();
                    let first = serde_json::from_str(&lines[0].line).map(CapturedLine::into_marker);
                    lines[0].line =
                        first.and_then(|marker| serde_json::to_string(&marker)).unwrap_or_default().into();
                }
            }
            _ => {}
        }
    }

    /// The numbers of the writes of Endpoints that are repeats because of the new line `number`.
    fn repeats(&self, number: u64, write: &LoggedWrite) -> Vec<u64> {
        let near =
            self.newest.iter().rev().take_while(|entry| write.at - entry.at <= LoggedWrite::MAX_DISTANCE);
        let repeat = |entry: &Entry| {
            let other = entry.write.as_ref()?;
            if write.repeats(other) { Some(number) } else { other.repeats(write).then_some(entry.number) }
        };
        let mut numbers: Vec<u64> = near.filter_map(repeat).collect();
        numbers.dedup();
        numbers
    }

    fn select(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Line> {
        let older = self.older.values().map(|lines| &lines.entries);
        let all = self.outages.values().chain(older).flatten().chain(&self.newest);
        let mut wanted: Vec<&Entry> = all.filter(|entry| is_wanted(entry)).collect();
        wanted.sort_by_key(|entry| entry.number);
        wanted.into_iter().map(|entry| Arc::clone(&entry.line)).collect()
    }
}

/// What a line is about. With this, a query need not decode the lines of other Services.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Subject {
    /// The Service, as `namespace/name`.
    Service(String),
    /// The controllers start, take the Lease or lose sight of the cluster.
    Process,
    Other,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    at: i64,
    subject: Subject,
    write: Option<LoggedWrite>,
    is_in_outage: Option<bool>,
    line: Line,
}

/// The lines about one Service or about all, and the lines that name no Service, such as the start of a controller.
#[derive(Debug)]
pub(crate) struct Excerpt {
    lines: Vec<Line>,
    /// The buffer may have dropped the Service's lines until this time.
    pub(crate) dropped_before: Option<i64>,
}

impl Excerpt {
    pub(crate) fn decoded(&self) -> impl Iterator<Item = CapturedLine> {
        self.lines.iter().filter_map(|line| serde_json::from_str(line).ok())
    }
}

impl Default for Reconciles {
    fn default() -> Self {
        let sender = broadcast::Sender::new(MAX_QUEUED_LINES);
        Self(Arc::new(Buffer { entries: Mutex::default(), next_number: AtomicU64::new(1), sender }))
    }
}

impl Reconciles {
    /// Records a line with its time in milliseconds since 1970, its level and its fields.
    pub fn record(&self, at: i64, level: &str, fields: Map<String, Value>) {
        let fields = fields.into_iter().map(|(name, value)| (name, truncate(value))).collect::<Map<_, _>>();
        let text = |key: &str| fields.get(key).and_then(Value::as_str);
        let subject = match (text("namespace"), text("service"), text("message")) {
            (Some(namespace), Some(name), _) => Subject::Service(format!("{namespace}/{name}")),
            (.., Some(STARTED | WATCHING | INTERRUPTED | LEADING)) => Subject::Process,
            _ => Subject::Other,
        };
        let begins_gap = text("message") == Some(INTERRUPTED);
        let mut line = CapturedLine::new(at, level, fields);
        let write = line.read(LoggedWrite::of);
        let is_in_outage = if begins_gap { Some(false) } else { line.is_in_outage() };
        let mut entries = self.0.entries.lock();
        let number = self.0.next_number.fetch_add(1, Relaxed);
        line.number = number;
        line.hides = write.as_ref().map_or_default(|write| entries.repeats(number, write));
        let line: Line = serde_json::to_string(&line).unwrap_or_default().into();
        entries.push(Entry { number, at, subject, write, is_in_outage, line: Arc::clone(&line) });
        // Sending fails only if there are no subscribers.
        let _ = self.0.sender.send(line);
    }

    /// The lines with a number above `after`, as a JSON list.
    pub fn since(&self, after: u64) -> String {
        self.lines_in_range(after.saturating_add(1)..=u64::MAX)
    }

    /// The lines with these numbers, as a JSON list.
    pub(crate) fn lines_in_range(&self, numbers: RangeInclusive<u64>) -> String {
        let lines = self.0.entries.lock().select(|entry| numbers.contains(&entry.number));
        json_list(&lines)
    }

    /// The lines from which a Service's timeline is built.
    pub(crate) fn excerpt(&self, namespace: &str, name: &str) -> Excerpt {
        let service = Subject::Service(format!("{namespace}/{name}"));
        let entries = self.0.entries.lock();
        Excerpt {
            lines: entries
                .select(|entry| entry.subject == service || !matches!(entry.subject, Subject::Service(_))),
            dropped_before: entries
                .older
                .get(&service)
                .map_or(entries.forgotten_at, |lines| lines.dropped_at),
        }
    }

    /// The lines from which the list of outages is built.
    pub(crate) fn all(&self) -> Excerpt {
        let entries = self.0.entries.lock();
        Excerpt { lines: entries.select(|_| true), dropped_before: entries.dropped_at }
    }

    /// Subscribes to new lines.
    pub(crate) fn subscribe_to_lines(&self) -> broadcast::Receiver<Line> {
        self.0.sender.subscribe()
    }
}

/// Lines as a JSON list.
pub(crate) fn json_list(lines: &[Line]) -> String {
    format!("[{}]", lines.iter().map(|line| &**line).collect::<Vec<_>>().join(","))
}

fn truncate(value: Value) -> Value {
    match value {
        Value::String(text) if text.len() > MAX_FIELD_BYTES => {
            Value::String(format!("{}…", &text[..text.floor_char_boundary(MAX_FIELD_BYTES)]))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn numbers(lines: &str) -> Vec<u64> {
        let lines: Vec<Value> = serde_json::from_str(lines).unwrap();
        lines.iter().map(|line| line["n"].as_u64().unwrap()).collect()
    }

    fn fields(text: &str) -> Map<String, Value> {
        Map::from_iter([("decision".to_owned(), json!(text))])
    }

    #[test]
    fn the_last_lines_are_kept() {
        let lines = Reconciles::default();
        for _ in 0..MAX_LINES + 3 {
            lines.record(7, "INFO", fields("update 1"));
        }
        let kept = numbers(&lines.since(0));
        assert_eq!((kept.len(), kept[0]), (MAX_LINES, 4));
        assert_eq!(numbers(&lines.since(MAX_LINES as u64 + 1)), [MAX_LINES as u64 + 2, MAX_LINES as u64 + 3]);
    }

    #[test]
    fn interruptions_outlast_the_lines_before_them() {
        let lines = Reconciles::default();
        let record = |fields: Value| lines.record(7, "INFO", serde_json::from_value(fields).unwrap());
        record(json!({"namespace": "demo", "service": "web"}));
        (0..=MAX_LINES / 2).for_each(|_| record(json!({"message": INTERRUPTED})));
        (0..MAX_LINES / 2).for_each(|_| record(json!({"message": "other"})));
        assert_eq!(numbers(&lines.since(0))[..2], [3, 4]);
    }

    /// The mirroring controller can log its first verdicts before the start of the EndpointSlice controller.
    #[rstest::rstest]
    #[case::start(STARTED, 1)]
    #[case::gap(INTERRUPTED, 3)]
    fn only_a_gap_ends_an_outage_that_is_kept(#[case] message: &str, #[case] first_kept: u64) {
        let lines = Reconciles::default();
        let record = |fields: Value| lines.record(7, "INFO", serde_json::from_value(fields).unwrap());
        record(json!({"namespace": "demo", "service": "manual", "state": "down"}));
        record(json!({"message": message}));
        (0..MAX_LINES).for_each(|number| record(json!({"namespace": "demo", "service": number.to_string()})));
        assert_eq!(numbers(&lines.since(0))[0], first_kept);
    }

    #[test]
    fn a_long_field_is_truncated_at_a_character_boundary() {
        let lines = Reconciles::default();
        let mut subscriber = lines.subscribe_to_lines();
        lines.record(7, "INFO", fields(&"é".repeat(MAX_FIELD_BYTES)));
        let line: Value = serde_json::from_str(&subscriber.try_recv().unwrap()).unwrap();
        let text = line["fields"]["decision"].as_str().unwrap();
        assert!(text.ends_with("é…") && text.len() < MAX_FIELD_BYTES + 5);
        assert_eq!((&line["at"], &line["level"]), (&json!(7), &json!("INFO")));
    }
}
