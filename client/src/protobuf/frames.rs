//! The frames of a watch: a 32-bit big-endian length, then an event.
//!
//! tokio-util's `LengthDelimitedCodec` is not used because it reserves the length that a frame claims.

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;

use super::DecodeError;

const HEADER: usize = size_of::<u32>();
/// Far above etcd's default limit of 1.5 MiB for an object.
pub(crate) const LONGEST_EVENT: usize = 64 << 20;

/// `meta.v1.WatchEvent`.
#[derive(Message)]
pub(crate) struct Event {
    #[prost(string, tag = 1)]
    pub(crate) r#type: String,
    #[prost(message, required, tag = 2)]
    pub(crate) object: RawExtension,
}

#[derive(Message)]
pub(crate) struct RawExtension {
    /// An object in its envelope.
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) raw: Bytes,
}

/// Splits a stream into events. It holds only bytes that have arrived.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// A chunk that begins with a frame. Usually it is exactly one, which then needs no copy.
    chunk: Bytes,
    /// Used instead while frames span chunks.
    joined: BytesMut,
}

impl Frames {
    pub(crate) fn push(&mut self, data: Bytes) {
        if self.is_empty() {
            self.chunk = data;
        } else {
            self.joined.extend_from_slice(&std::mem::take(&mut self.chunk));
            self.joined.extend_from_slice(&data);
        }
    }

    /// The next encoded [`Event`], if it is complete.
    pub(crate) fn pop(&mut self) -> Result<Option<Bytes>, DecodeError> {
        if self.joined.is_empty() { pop(&mut self.chunk) } else { pop(&mut self.joined) }
    }

    /// Checks that the stream ended between two frames.
    pub(crate) fn finish(&self) -> Result<(), DecodeError> {
        if self.is_empty() { Ok(()) } else { Err(DecodeError::Truncated) }
    }

    fn is_empty(&self) -> bool {
        self.chunk.is_empty() && self.joined.is_empty()
    }
}

fn pop(data: &mut impl Buf) -> Result<Option<Bytes>, DecodeError> {
    let Some(header) = data.chunk().first_chunk::<HEADER>() else { return Ok(None) };
    let length = u32::from_be_bytes(*header) as usize;
    if length > LONGEST_EVENT {
        return Err(DecodeError::Oversized);
    }
    if data.remaining() < HEADER + length {
        return Ok(None);
    }
    data.advance(HEADER);
    Ok(Some(data.copy_to_bytes(length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case(64 << 20, Ok(false))]
    #[case((64 << 20) + 1, Err(DecodeError::Oversized))]
    #[case(u32::MAX, Err(DecodeError::Oversized))]
    fn a_claimed_length_is_not_allocated(#[case] length: u32, #[case] expected: Result<bool, DecodeError>) {
        let mut frames = Frames::default();
        frames.push(length.to_be_bytes().to_vec().into());
        frames.push("abc".into());
        assert_eq!(frames.pop().map(|event| event.is_some()), expected);
        assert!(frames.joined.capacity() < 1024);
        assert_eq!(frames.finish(), Err(DecodeError::Truncated));
    }
}
