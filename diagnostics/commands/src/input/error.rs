//! Why input cannot be read, in one line that is safe to print.

use std::io;

use super::limits;
use service_client::error::single_line;
use service_client::terminal::printable;

/// Input that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// A file cannot be opened, read or decompressed.
    #[error("{file}: {}", single_line(&source.to_string()))]
    Read {
        /// The file.
        file: String,
        /// The cause.
        source: io::Error,
    },
    /// A file holds a damaged object or exceeds a limit.
    #[error("{file}:{line}: {reason}")]
    Text {
        /// The file.
        file: String,
        /// The line, from 1.
        line: usize,
        /// The cause.
        reason: String,
    },
    /// The input holds neither an object nor a list.
    #[error("{files}: no Kubernetes objects found{}", notes.iter().flat_map(|note| ["; ", note]).collect::<String>())]
    Empty {
        /// The paths that were read.
        files: String,
        /// What was skipped.
        notes: Vec<String>,
    },
    /// The operating system has no thread to spare.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// What is wrong with a piece of text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error("invalid JSON: {0}")]
    Json(String),
    #[error("invalid YAML: {0}")]
    Yaml(String),
    #[error("this looks like an unrendered template; render it first, for example with `helm template`")]
    Template,
    #[error("found a `//` or `/*` comment, which neither JSON nor YAML allows; remove it")]
    Comment,
    #[error("the text is not UTF-8, or UTF-16 with a byte order mark")]
    Encoding,
    #[error("the input is truncated: it ends in the middle of an object or list")]
    Truncated,
    #[error("the object has no {0}")]
    Missing(&'static str),
    #[error("the document exceeds the limit of {} MiB", limits::OBJECT_BYTES >> 20)]
    TooLarge,
    #[error("the parsed document would exceed the limit of {} MiB", limits::TREE_BYTES >> 20)]
    TreeTooLarge,
    #[error("nesting exceeds the limit of {} levels", limits::DEPTH)]
    TooDeep,
    #[error("the document exceeds the limit of {} values once its YAML aliases are expanded", limits::NODES)]
    TooManyNodes,
    #[error("YAML aliases expand beyond the limit of {} MiB", limits::ALIAS_BYTES >> 20)]
    Aliases,
    #[error("list items without a kind exceed the limit of {} MiB; dump with `-o json`", limits::UNTYPED_BYTES >> 20)]
    Untyped,
    #[error("{kind} {name:?}: {reason}")]
    Object { kind: String, name: String, reason: String },
}

impl Problem {
    /// Whether this problem is found only after a lot of parsing. Reading always stops at such a problem, because each later document
    /// could take just as long to reject.
    pub(super) const fn was_slow_to_reject(&self) -> bool {
        matches!(self, Self::Aliases | Self::TooManyNodes | Self::TreeTooLarge)
    }

    pub(super) fn at(&self, file: &str, line: usize) -> DumpError {
        DumpError::Text { file: file.to_owned(), line, reason: single_line(&printable(&self.to_string())) }
    }
}

/// Returns the message of a JSON error without its position. The position refers to the JSON of one object, not to the user's file.
pub(super) fn without_position(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    without_type_names(message.trim_suffix(&position))
}

/// Replaces the Rust type names in a serde error message with plain words, such as "an integer" for `i64`.
fn without_type_names(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else {
        return message
            .replace("out of range integral type conversion attempted", "the number is out of range");
    };
    let expected = match expected {
        "i32" if found.contains("invalid value") => "a 32-bit integer",
        "i32" | "i64" => "an integer",
        "u16" => "an integer from 0 to 65535",
        "u8" | "u32" | "u64" | "usize" => "a non-negative integer",
        "f32" | "f64" => "a number",
        "a sequence" => "a list",
        "IntOrString" | "Quantity" => "a number or a string",
        "Time" | "MicroTime" => "a timestamp",
        name if name.starts_with("enum ") || name == "a borrowed string" => "a string",
        name if name.starts_with("struct ") || name.starts_with(char::is_uppercase) => "a map",
        other => other,
    };
    format!(
        "{}, expected {expected}",
        found.replace("type: sequence", "type: list").replace("type: unit value", "type: null")
    )
}
