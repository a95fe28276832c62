//! Maps between field paths and positions in YAML or JSON text. Each call parses the text again.

use std::fmt::Write as _;

use serde_saphyr::granit_parser::Event;

use crate::events;

/// A one-based line number and a zero-based column, counted in characters.
type Position = (usize, usize);

/// An open mapping or sequence.
struct Level {
    is_mapping: bool,
    /// The length of the path of this mapping or sequence.
    path_length: usize,
    /// Children so far; in a mapping, keys and values alternate.
    children: usize,
}

/// Calls `visit` with the path and the start position of every field and element. Also calls it at the end of every mapping and sequence.
fn walk(text: &str, visit: &mut dyn FnMut(&str, Position)) {
    walk_values(text, visit, &mut |_, _| {});
}

/// Like [`walk`], and also calls `visit_scalar` with the path and the text of every scalar value.
fn walk_values(text: &str, visit: &mut dyn FnMut(&str, Position), visit_scalar: &mut dyn FnMut(&str, &str)) {
    let (mut path, mut open) = (String::new(), Vec::<Level>::new());
    for (event, span) in events(text) {
        let (line, column) = (span.start.line(), span.start.col());
        let key: &str = match &event {
            Event::MappingEnd | Event::SequenceEnd => {
                path.truncate(open.pop().map_or(0, |level| level.path_length));
                visit(&path, (line, column + 1));
                continue;
            }
            Event::Scalar(text, ..) => text,
            Event::MappingStart(..) | Event::SequenceStart(..) | Event::Alias(_) => "?",
            _ => continue,
        };
        if let Some(parent) = open.last_mut() {
            if !parent.is_mapping || parent.children.is_multiple_of(2) {
                path.truncate(parent.path_length);
                let dot = if path.is_empty() { "" } else { "." };
                let _ = if parent.is_mapping {
                    write!(path, "{dot}{key}")
                } else {
                    write!(path, "[{}]", parent.children)
                };
                visit(&path, (line, column));
            }
            if matches!(event, Event::Scalar(..))
                && (!parent.is_mapping || !parent.children.is_multiple_of(2))
            {
                visit_scalar(&path, key);
            }
            parent.children += 1;
        }
        let is_mapping = matches!(event, Event::MappingStart(..));
        if is_mapping || matches!(event, Event::SequenceStart(..)) {
            open.push(Level { is_mapping, path_length: path.len(), children: 0 });
        }
    }
}

/// The path of the field at which deserializing `json` failed; empty if it is unknown.
pub fn field_of(json: &[u8], error: &serde_json::Error) -> String {
    let line = json.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let column = String::from_utf8_lossy(&line[..error.column().min(line.len())]).chars().count();
    let mut field = String::new();
    walk(&String::from_utf8_lossy(json), &mut |path, position| {
        if position <= (error.line(), column) {
            path.clone_into(&mut field);
        }
    });
    field
}

/// The number of lines above a field, or above the field's closest ancestor if the text lacks the field.
pub fn lines_above(text: &str, field: &str) -> usize {
    let (mut longest_match, mut line_offset) = (0, 0);
    walk(text, &mut |path, (line, _)| {
        let is_on_path =
            field.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
        if is_on_path && path.len() > longest_match {
            (longest_match, line_offset) = (path.len(), line - 1);
        }
    });
    line_offset
}

/// The scalar at `field`, as it is written.
pub fn scalar_at(text: &str, field: &str) -> Option<String> {
    let mut found = None;
    walk_values(text, &mut |_, _| {}, &mut |path, scalar| {
        if path == field {
            found = Some(scalar.to_owned());
        }
    });
    found
}

/// The number of lines above each element of the sequence at `field`.
pub fn lines_above_elements(text: &str, field: &str) -> Vec<usize> {
    let (mut lines, mut next) = (Vec::new(), format!("{field}[0]"));
    walk(text, &mut |path, (line, _)| {
        if path == next {
            lines.push(line - 1);
            next = format!("{field}[{}]", lines.len());
        }
    });
    lines
}

/// Whether YAML text defines an anchor. The text is parsed only if it has an `&` in a position where an anchor could be.
pub fn has_anchor(text: &[u8]) -> bool {
    let could_be_anchor = |at: usize| {
        text[..at].trim_ascii_end().last().is_none_or(|byte| b":-[{,".contains(byte))
            && text.get(at + 1).is_some_and(|byte| !b"& \n".contains(byte))
    };
    memchr::memchr_iter(b'&', text).any(could_be_anchor)
        && events(&String::from_utf8_lossy(text)).any(|(event, _)| {
            matches!(
                event,
                Event::Scalar(_, _, 1.., _)
                    | Event::MappingStart(_, 1.., _)
                    | Event::SequenceStart(_, 1.., _)
            )
        })
}
