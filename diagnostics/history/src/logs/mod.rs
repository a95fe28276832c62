//! Reads, selects and formats log lines for the command `logs`.
//!
//! ```text
//! reader: bytes -> records (join fragments) -> scan (find our lines) -> parse -> Line -> select -> render
//! ```

mod address;
mod host;
mod line;
mod parse;
mod reader;
mod records;
mod render;
mod scan;
mod select;

pub use self::line::Line;
pub use self::reader::{Entry, Reader};
pub use self::records::Record;
pub use self::render::{Form, render, unreadable};
pub use self::scan::find_lines;
pub use self::select::{ObjectName, ObjectNameError, ObjectNames, Selection};

/// The first log line in `text`.
#[cfg(test)]
fn parse(text: &str) -> Option<Line> {
    find_lines(text).into_iter().next()
}
