//! A protobuf encoder that takes field numbers.
#![allow(deprecated, reason = "it implements the deprecated type")]

use std::{fmt::Display, io::Write as _};

use crate::protobuf::MAGIC;

/// The key of a length-delimited field: a string, bytes or a message.
const fn delimited(number: usize) -> usize {
    number << 3 | 2
}

/// Appends the fields of a message. Each method takes the field's number first.
#[deprecated(note = "use `protobuf::encode` with the messages of `objects::messages`")]
#[derive(Debug)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// The body that carries the object whose fields `object` writes.
    pub fn body(api_version: &str, kind: &str, object: impl FnOnce(&mut Self)) -> Vec<u8> {
        let mut out = Self(Vec::with_capacity(2048));
        out.0.extend_from_slice(MAGIC);
        out.message(1, |types| {
            types.text(1, api_version);
            types.text(2, kind);
        });
        out.message(2, object);
        out.0
    }

    /// A nested message.
    pub fn message(&mut self, field: usize, content: impl FnOnce(&mut Self)) {
        self.varint(delimited(field));
        let start = self.0.len();
        self.0.push(0);
        content(self);
        self.set_length(start);
    }

    /// A string.
    pub fn text(&mut self, field: usize, text: &str) {
        self.bytes(field, text.as_bytes());
    }

    /// A string, if there is one.
    pub fn optional(&mut self, field: usize, text: Option<&str>) {
        if let Some(text) = text {
            self.text(field, text);
        }
    }

    /// A string that is already encoded.
    pub fn bytes(&mut self, field: usize, bytes: &[u8]) {
        self.varint(delimited(field));
        self.varint(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    /// A value as a string.
    pub fn display(&mut self, field: usize, value: impl Display) {
        // Writing to a vector cannot fail.
        self.message(field, |out| drop(write!(out.0, "{value}")));
    }

    /// An `int32` or a `bool`, if there is one.
    pub fn number(&mut self, field: usize, value: Option<impl Into<i32>>) {
        if let Some(value) = value {
            self.varint(field << 3);
            self.varint((value.into() as isize).cast_unsigned());
        }
    }

    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
    }

    /// Replaces the byte at `start` by the length of what follows it.
    fn set_length(&mut self, mut start: usize) {
        let mut length = self.0.len() - start - 1;
        while length >= 0x80 {
            self.0.insert(start, length.to_le_bytes()[0] | 0x80);
            (start, length) = (start + 1, length >> 7);
        }
        self.0[start] = length.to_le_bytes()[0];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{PortWire, messages::EndpointSlice};

    #[rstest::rstest]
    fn it_agrees_with_prost(
        #[values(0, 1, 117, 127, 128, 16_384, 1 << 21)] length: usize,
        #[values(None, Some(0), Some(65_535), Some(-1))] port: Option<i32>,
    ) {
        let name = "n".repeat(length);
        let written = Writer::body("v1", "Kind", |out| {
            out.message(1, |_| {});
            out.message(3, |out| {
                out.display(1, &name);
                out.optional(2, None);
                out.number(3, port);
            });
            out.text(4, "IPv4");
        });
        let ports = vec![PortWire { name: Some(name), port, ..PortWire::default() }];
        let message = EndpointSlice { ports, address_type: "IPv4".to_owned(), ..EndpointSlice::default() };
        assert!(written == crate::protobuf::encode("v1", "Kind", &message));
    }
}
