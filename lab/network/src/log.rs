//! A pod's log: its most recent lines with timestamps, and a notification for each new line.

use std::collections::VecDeque;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The number of lines that a log keeps.
const MAX_LINES: usize = 10_000;

/// The lines that a pod has written.
#[derive(Debug)]
pub(crate) struct Log {
    /// The number, timestamp and text of each line.
    lines: Mutex<VecDeque<(u64, Timestamp, String)>>,
    written: watch::Sender<Written>,
}

/// How many lines have been written to a log, and whether more can follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Written {
    /// The number of the last line.
    pub(crate) last: u64,
    /// Whether the log is closed, so that no more lines will follow.
    pub(crate) closed: bool,
}

impl Default for Log {
    fn default() -> Self {
        Self { lines: Mutex::default(), written: watch::Sender::new(Written::default()) }
    }
}

impl Log {
    /// Adds a line.
    pub(crate) fn write(&self, line: String) {
        let mut lines = self.lines.lock();
        let number = self.written.borrow().last + 1;
        lines.push_back((number, Timestamp::now(), line));
        if lines.len() > MAX_LINES {
            lines.pop_front();
        }
        self.written.send_modify(|written| written.last = number);
    }

    /// Closes the log, because the pod has terminated or was deleted.
    pub(crate) fn close(&self) {
        self.written.send_modify(|written| written.closed = true);
    }

    /// Returns the lines after line `number`, together with the number of the last line and whether the log is closed.
    pub(crate) fn after(&self, number: u64) -> (Vec<(Timestamp, String)>, Written) {
        let lines = self.lines.lock();
        let new = lines.iter().filter(|(line_number, ..)| *line_number > number);
        (new.map(|(_, time, line)| (*time, line.clone())).collect(), *self.written.borrow())
    }

    /// Returns a receiver that is notified of each new line.
    pub(crate) fn watch(&self) -> watch::Receiver<Written> {
        self.written.subscribe()
    }

    /// Returns the number of receivers.
    #[cfg(test)]
    pub(crate) fn listeners(&self) -> usize {
        self.written.receiver_count()
    }
}
