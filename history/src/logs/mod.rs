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
pub use self::render::{Form, render, unreadable};
pub use self::scan::parse;
pub use self::select::{ObjectName, ObjectNameError, ObjectNames, Selection};
