//! Prints the results of commands.
//!
//! This module implements JSON and YAML output. Each command provides its own text format.

use std::io::{self, Write as _};

use serde::Serialize;

use crate::flags::OutputFormat;

/// Formats a result in the requested output format. `text` produces the text format.
pub fn format_output<T: Serialize>(
    format: OutputFormat,
    result: &T,
    text: impl FnOnce() -> String,
) -> String {
    match format {
        OutputFormat::Text => text(),
        OutputFormat::Json => serde_json::to_string_pretty(result).map_or_default(|text| text + "\n"),
        OutputFormat::Yaml => {
            let value = serde_json::to_value(result).unwrap_or_default();
            serde_saphyr::to_string(&value).unwrap_or_default()
        }
    }
}

/// Writes to standard output. A reader that closes the pipe early is not an error.
pub fn to_stdout(text: &str) -> io::Result<()> {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}
