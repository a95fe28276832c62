//! A log line in the form in which a process keeps it for the web UI, and serves it to browsers and to the command `logs`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tracing::Level;

use crate::logs::Line;
use crate::timeline::{LogLine, Millis};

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
