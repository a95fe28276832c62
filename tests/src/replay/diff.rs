//! Formats mismatches for display, with one line each for the path, the expected value and the actual value.

use std::fmt::Write as _;

use serde_json::Value;

use crate::replay::matcher::Mismatch;

const MAX_MISMATCHES: usize = 12;
const MAX_VALUE_LENGTH: usize = 600;

/// Formats mismatches, with `-` before the expected value and `+` before the actual value.
pub fn render(mismatches: &[Mismatch]) -> String {
    let mut out = String::new();
    for mismatch in mismatches.iter().take(MAX_MISMATCHES) {
        let path = if mismatch.path.is_empty() { "(whole response)" } else { &mismatch.path };
        let note = if mismatch.note.is_empty() { String::new() } else { format!("   ({})", mismatch.note) };
        // Writing to a string does not fail.
        let _ = writeln!(out, "    {path}{note}");
        let _ = writeln!(out, "      - {}", display(mismatch.expected.as_ref()));
        let _ = writeln!(out, "      + {}", display(mismatch.got.as_ref()));
    }
    if mismatches.len() > MAX_MISMATCHES {
        let _ = writeln!(out, "    and {} more", mismatches.len() - MAX_MISMATCHES);
    }
    out
}

fn display(value: Option<&Value>) -> String {
    let text = value.map_or_else(|| "(absent)".to_owned(), Value::to_string);
    match text.char_indices().nth(MAX_VALUE_LENGTH) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], text.len()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn render_prints_three_lines_for_each_mismatch() {
        let mismatch = Mismatch {
            path: "spec.type".into(),
            expected: Some(json!("A")),
            got: None,
            note: "a note".into(),
        };
        assert_eq!(render(&[mismatch]), "    spec.type   (a note)\n      - \"A\"\n      + (absent)\n");
    }
}
