//! A log line in the form in which a process keeps it for the web UI, and serves it to browsers and to the command `logs`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use service_controller::report::format::{
    MISSING_ENDPOINTS, SLICES_CURRENT, STALE_ENDPOINTS, ServiceState, Verdict,
};
use tracing::Level;

use crate::logs::Line;
use crate::timeline::{EARLIER_LINES_DROPPED, LogLine, Millis};

/// A log line that its process has kept in memory.
#[derive(Debug, Serialize, Deserialize)]
pub struct CapturedLine {
    /// The lines of a process are numbered from 1.
    #[serde(rename = "n")]
    pub number: u64,
    /// When the line was written.
    pub at: Millis,
    level: String,
    /// Its fields, including `message`.
    pub fields: Map<String, Value>,
    /// The numbers of the writes of Endpoints that this line shows to repeat a write of slices. Its own number can be among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hides: Vec<u64>,
}

impl CapturedLine {
    /// Creates a line that has no number yet.
    #[must_use]
    pub fn new(at: Millis, level: &str, fields: Map<String, Value>) -> Self {
        Self { number: 0, at, level: level.to_owned(), fields, hides: Vec::new() }
    }

    /// Whether the line shows that its Service is in an outage, or `None` if it says nothing about that. Shadow mode's comparisons count as
    /// an outage, because they can begin one or change its cause.
    #[must_use]
    pub fn is_in_outage(&self) -> Option<bool> {
        let text = |name| self.fields.get(name).and_then(Value::as_str);
        let state = text("state").map(|state| Verdict::parse(state).state);
        let is_comparison =
            matches!(text("message"), Some(STALE_ENDPOINTS | MISSING_ENDPOINTS | SLICES_CURRENT));
        is_comparison
            .then_some(true)
            .or(state.map(|state| !state.is_ordinary() && state != ServiceState::Deleted))
    }

    /// Replaces the line with one that tells readers that it, and the earlier lines of its outage, were dropped.
    #[must_use]
    pub fn into_marker(mut self) -> Self {
        self.fields.retain(|name, _| matches!(name.as_str(), "controller" | "namespace" | "service"));
        self.fields.insert("message".to_owned(), EARLIER_LINES_DROPPED.into());
        self
    }

    /// Converts the line to the form of a line from a file.
    #[must_use]
    pub fn to_line(&self) -> Line {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let fields = self.fields.iter().filter(|(name, _)| *name != "message");
        Line {
            time: Timestamp::from_millisecond(self.at).unwrap_or_default(),
            level: self.level.parse().unwrap_or(Level::INFO),
            message: self.fields.get("message").map_or_default(text),
            fields: fields.map(|(name, value)| (name.clone(), text(value))).collect(),
        }
    }

    /// Lends the line to `read` in the form that the timeline takes.
    pub fn read<T>(&self, read: impl FnOnce(&LogLine<'_>) -> T) -> T {
        read(&LogLine { number: self.number, ..LogLine::of(&self.to_line(), 0) })
    }
}
