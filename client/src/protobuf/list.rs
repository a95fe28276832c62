//! Decodes a list while it arrives, so that memory does not grow with its length.
//!
//! This module only finds where each field of the envelope and of the list ends. prost decodes the fields.

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message;

use super::{DecodeError, Envelope, LONGEST_EVENT, MAGIC, delimited, fields::Extent};

/// The key of `Unknown.raw`.
const RAW: usize = delimited(2);
/// Items borrow the buffer, so growing it copies the incomplete one. It grows by at least this much.
const BLOCK: usize = 64 << 10;

/// A list of any kind. The items stay encoded, so that a bad one affects only itself.
#[derive(Message)]
pub(crate) struct List {
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: ListMeta,
    #[prost(bytes = "bytes", repeated, tag = 2)]
    pub(crate) items: Vec<Bytes>,
}

#[derive(Message)]
pub(crate) struct ListMeta {
    #[prost(string, tag = 2)]
    pub(crate) resource_version: String,
    #[prost(string, tag = 3)]
    pub(crate) r#continue: String,
}

/// A list as far as it has arrived. The caller removes the items.
#[derive(Debug, Default)]
pub(crate) struct ListReader {
    pub(crate) envelope: Envelope,
    pub(crate) list: List,
    /// The start of an incomplete field.
    buffer: BytesMut,
    has_magic: bool,
    /// The bytes of `Unknown.raw` that remain to be decoded; zero outside it.
    raw_left: usize,
}

impl ListReader {
    /// Decodes the fields that `data` completes.
    pub(crate) fn push(&mut self, data: &[u8]) -> Result<(), DecodeError> {
        if self.buffer.capacity() - self.buffer.len() < data.len() {
            self.buffer.reserve(data.len().max(BLOCK));
        }
        self.buffer.extend_from_slice(data);
        if !self.has_magic {
            match self.buffer.get(..MAGIC.len()) {
                Some(MAGIC) => self.buffer.advance(MAGIC.len()),
                Some(_) => return Err(DecodeError::NoPrefix),
                None => return Ok(()),
            }
            self.has_magic = true;
        }
        while let Some(Extent { key, header, content }) = Extent::peek(&self.buffer)? {
            if self.raw_left == 0 && key == RAW {
                self.buffer.advance(header);
                self.raw_left = content;
            } else if content > LONGEST_EVENT {
                return Err(DecodeError::OversizedItem);
            } else if self.buffer.len() < header + content {
                break;
            } else if self.raw_left == 0 {
                self.envelope.merge(self.buffer.split_to(header + content).freeze())?;
            } else {
                self.raw_left = self.raw_left.checked_sub(header + content).ok_or(DecodeError::Truncated)?;
                self.list.merge(self.buffer.split_to(header + content).freeze())?;
            }
        }
        Ok(())
    }

    /// Checks that the list is complete.
    pub(crate) fn finish(&self) -> Result<(), DecodeError> {
        if self.raw_left > 0 || !self.buffer.is_empty() {
            Err(DecodeError::Truncated)
        } else {
            self.envelope.check()
        }
    }
}
