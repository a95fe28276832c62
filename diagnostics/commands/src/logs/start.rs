//! Finds out why a process has not begun to log the history of Services.

use service_controller::report::format::{LISTENING, STARTED, WATCHING, WITHOUT_NODES};
use service_history::logs::Entry;
use tracing::Level;

use crate::shadow::OPTIONAL_IN_SHADOW;

/// Follows the starts in a log. Shadow mode may append several runs to one file.
#[derive(Default)]
pub(super) struct Start {
    /// The index of the log with the latest start of a history, and whether shadow mode wrote it.
    latest: Option<(usize, bool)>,
    is_running: bool,
    /// Whether shadow mode has ever started without access to Nodes.
    pub(super) lacks_nodes: bool,
    /// The last error or warning of a process whose history has not started.
    problem: Option<String>,
}

impl Start {
    pub(super) fn push(&mut self, entry: &Entry, log: usize) {
        match entry {
            Ok(line) if [STARTED, WATCHING].contains(&line.message.as_str()) => {
                self.latest = Some((log, line.message == WATCHING));
                self.lacks_nodes |= line.field(WITHOUT_NODES).is_some();
                (self.is_running, self.problem) = (true, None);
            }
            // The warnings of a standby or of another component explain nothing.
            _ if self.latest.is_some_and(|latest| latest != (log, true)) => {}
            Ok(line) if line.message == LISTENING => (self.is_running, self.problem) = (false, None),
            Ok(line) => {
                let is_optional = line.field("watch").is_some_and(|kind| OPTIONAL_IN_SHADOW.contains(&kind));
                if line.level <= Level::WARN && !self.is_running && !is_optional {
                    let why = line.field("why").or(line.field("error"));
                    self.problem = Some(line.message.clone() + &why.map_or_default(|why| format!(": {why}")));
                }
            }
            // The program prints some fatal errors without a time.
            Err(record) => {
                if let Some(error) = record.bytes.strip_prefix(b"error: ") {
                    self.problem = Some(String::from_utf8_lossy(error).into_owned());
                }
            }
        }
    }

    /// Whether the log has the start of a controller, which logs the Services that are already down.
    pub(super) const fn is_in_log(&self) -> bool {
        self.latest.is_some()
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }
}
