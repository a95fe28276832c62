//! Prepares JSON lists and events for kube's watcher.
//!
//! Normally, one undecodable object fails a whole page or event. To prevent that, each object can be quoted: wrapped in a JSON string,
//! which [`Lenient`] then decodes on its own. Quoting costs another pass over the data, so it starts only after a decoding failure.
//!
//! [`Lenient`]: crate::objects::Lenient

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use crate::protobuf::{DecodeError, LONGEST_EVENT};
use crate::watch::{line::Line, request::list_version};

/// Splits a watch into lines.
#[derive(Debug, Default)]
pub(super) struct Lines {
    /// The number of bytes at the start of the buffer that are known to contain no newline.
    searched: usize,
}

impl Lines {
    /// Removes the first line from `buffer`, if it is complete. At the end of the response, the last line needs no newline.
    pub(super) fn pop(&mut self, buffer: &mut BytesMut, at_end: bool) -> Result<Option<Bytes>, DecodeError> {
        let newline = memchr::memchr(b'\n', &buffer[self.searched..]);
        let length = newline.map_or(buffer.len(), |at| self.searched + at + 1);
        if length > LONGEST_EVENT {
            return Err(DecodeError::Oversized);
        }
        let is_complete = newline.is_some() || (at_end && length > 0);
        self.searched = if is_complete { 0 } else { length };
        Ok(is_complete.then(|| buffer.split_to(length).freeze()))
    }
}

/// Parses the event in a line, whatever the order of its fields. A line that is not an event is left for the watcher to report.
pub(super) fn event(line: &[u8], quote: bool) -> Line {
    #[derive(Deserialize)]
    struct Event<'a> {
        #[serde(borrow)]
        r#type: &'a RawValue,
        #[serde(borrow)]
        object: &'a RawValue,
    }
    let Ok(Event { r#type, object }) = serde_json::from_slice(line) else {
        return Line { json: format!("{}\n", String::from_utf8_lossy(line).trim_end()), bookmark: None };
    };
    let (event_type, object) = (r#type.get(), object.get());
    match event_type.trim_matches('"') {
        "BOOKMARK" => Line::new(event_type, object, list_version(object.as_bytes()).ok()),
        "ADDED" | "MODIFIED" | "DELETED" if quote => {
            Line::new(event_type, &Value::from(object).to_string(), None)
        }
        _ => Line::new(event_type, object, None),
    }
}

/// The list with each item quoted, or `None` if it is not a list.
pub(super) fn quote_items(body: &[u8]) -> Option<Bytes> {
    #[derive(Deserialize)]
    struct List<'a> {
        #[serde(borrow)]
        metadata: &'a RawValue,
        #[serde(borrow)]
        items: Vec<&'a RawValue>,
    }
    let list: List<'_> = serde_json::from_slice(body).ok()?;
    let items: Vec<&str> = list.items.iter().map(|item| item.get()).collect();
    Some(json!({"metadata": list.metadata, "items": items}).to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_splitting_is_independent_of_the_chunk_size() {
        let text = "first\n\nsecond\r\nlast";
        for size in 1..=text.len() {
            let (mut lines, mut buffer, mut found) = (Lines::default(), BytesMut::new(), Vec::new());
            for chunk in text.as_bytes().chunks(size).map(Some).chain([None]) {
                buffer.extend_from_slice(chunk.unwrap_or_default());
                found.extend(std::iter::from_fn(|| lines.pop(&mut buffer, chunk.is_none()).unwrap()));
            }
            assert_eq!(found, ["first\n", "\n", "second\r\n", "last"], "chunks of {size}");
        }
    }

    #[rstest::rstest]
    #[case::object_first(
        r#"{"object":{"type":"x"},"type":"ADDED"}"#,
        false,
        r#"{"type":"ADDED","object":{"type":"x"}}"#
    )]
    #[case::spaces("{ \"type\" : \"ADDED\", \"object\" : {} }\r\n", false, r#"{"type":"ADDED","object":{}}"#)]
    #[case::quoted(r#"{"type":"ADDED","object":{"a":7}}"#, true, r#"{"type":"ADDED","object":"{\"a\":7}"}"#)]
    #[case::error_is_not_quoted(r#"{"type":"ERROR","object":{}}"#, true, r#"{"type":"ERROR","object":{}}"#)]
    #[case::not_an_event("<html>\n", true, "<html>")]
    fn events_are_normalised(#[case] line: &str, #[case] quote: bool, #[case] expected: &str) {
        assert_eq!(event(line.as_bytes(), quote).json, format!("{expected}\n"));
    }
}
