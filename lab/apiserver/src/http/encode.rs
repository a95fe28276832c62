//! Encodes objects and lists for responses. The stored bytes of an object are normally copied as they are. They are parsed only for
//! tables, partial metadata, YAML and pretty-printing.
//!
//! Stored bodies are complete JSON objects. Upstream prints list items without `kind` and `apiVersion`, so these two fields come
//! first in a stored body, where they can be stripped as a prefix.

use bytes::{BufMut, Bytes, BytesMut};
use serde_json::{Map, Value, json};

use super::negotiate::Format;

/// Serializes a value in the requested format.
pub(crate) fn value_text(value: &Value, format: Format, pretty: bool) -> Bytes {
    match format {
        Format::Json if pretty => {
            let mut text = serde_json::to_vec_pretty(value).unwrap_or_default();
            text.push(b'\n');
            text.into()
        }
        Format::Json => {
            let mut text = serde_json::to_vec(value).unwrap_or_default();
            text.push(b'\n');
            text.into()
        }
        Format::Yaml => serde_saphyr::to_string(value).unwrap_or_default().into(),
    }
}

/// Returns stored JSON in the requested format.
pub(crate) fn stored_text(body: &Bytes, format: Format, pretty: bool) -> Bytes {
    if format == Format::Json && !pretty {
        return body.clone();
    }
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    value_text(&value, format, pretty)
}

/// The `metadata` of a list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListMeta {
    /// The revision the list was read at.
    pub(crate) revision: u64,
    /// Where the next page starts, if there is one.
    pub(crate) continue_token: Option<String>,
    /// How many items follow, if known.
    pub(crate) remaining: Option<u64>,
}

impl ListMeta {
    /// Returns the metadata as JSON.
    pub(crate) fn value(&self) -> Value {
        let mut out = Map::new();
        out.insert("resourceVersion".to_owned(), Value::String(self.revision.to_string()));
        if let Some(token) = &self.continue_token {
            out.insert("continue".to_owned(), Value::String(token.clone()));
        }
        if let Some(remaining) = self.remaining {
            out.insert("remainingItemCount".to_owned(), Value::from(remaining));
        }
        Value::Object(out)
    }
}

/// Writes a JSON list item by item.
pub(crate) struct ListWriter {
    out: BytesMut,
    first: bool,
}

impl ListWriter {
    /// Creates a writer with a buffer of `capacity` bytes. `head` is the text before the first item.
    pub(crate) fn new(head: &str, capacity: usize) -> Self {
        let mut out = BytesMut::with_capacity(capacity);
        out.put_slice(head.as_bytes());
        Self { out, first: true }
    }

    /// Returns the buffer to write the next item to.
    pub(crate) fn item(&mut self) -> &mut BytesMut {
        if !std::mem::take(&mut self.first) {
            self.out.put_u8(b',');
        }
        &mut self.out
    }

    /// Takes the bytes written since the last call, so that a long list can be sent in chunks.
    pub(crate) fn take(&mut self) -> Bytes {
        self.out.split().freeze()
    }

    /// Returns the number of bytes written since the last [`Self::take`].
    pub(crate) fn pending(&self) -> usize {
        self.out.len()
    }

    /// Closes the list and returns the remaining bytes.
    pub(crate) fn finish(mut self) -> Bytes {
        self.out.put_slice(b"]}\n");
        self.out.freeze()
    }
}

/// Writes a stored object as a list item, omitting its leading `kind` and `apiVersion` fields.
pub(crate) fn put_item(out: &mut BytesMut, body: &[u8], prefix: &str) {
    match body.strip_prefix(prefix.as_bytes()) {
        Some(rest) => {
            out.put_u8(b'{');
            out.put_slice(rest);
        }
        None => out.put_slice(body),
    }
}

/// Writes a value as compact JSON.
pub(crate) fn put_value(out: &mut BytesMut, value: &Value) {
    // Writing to memory cannot fail, and a `Value` has only string keys.
    let _ = serde_json::to_writer(out.writer(), value);
}

/// Returns the `PartialObjectMetadata` of an object, with `version` as its `apiVersion`.
pub(crate) fn partial(object: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": version,
        "metadata": object.get("metadata").cloned().unwrap_or_else(|| json!({})),
    })
}
