//! The frames of a watch: a 32-bit big-endian length, then an event.
//!
//! tokio-util's `LengthDelimitedCodec` is not used because it allocates memory for a whole frame before the frame's data has arrived.

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message;

use super::DecodeError;

const HEADER_BYTES: usize = size_of::<u32>();
/// The maximum size of an event, which is far above etcd's default limit of 1.5 MiB for an object.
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

/// Removes the first frame from `data`, if it is complete, and returns its encoded [`Event`].
pub(crate) fn pop_frame(data: &mut BytesMut) -> Result<Option<Bytes>, DecodeError> {
    let Some(header) = data.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(*header) as usize;
    if length > LONGEST_EVENT {
        return Err(DecodeError::Oversized);
    }
    if data.len() < HEADER_BYTES + length {
        return Ok(None);
    }
    data.advance(HEADER_BYTES);
    Ok(Some(data.split_to(length).freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case(64 << 20, Ok(false))]
    #[case((64 << 20) + 1, Err(DecodeError::Oversized))]
    #[case(u32::MAX, Err(DecodeError::Oversized))]
    fn pop_frame_does_not_allocate_the_length_that_a_header_declares(
        #[case] length: u32,
        #[case] expected: Result<bool, DecodeError>,
    ) {
        let mut data = BytesMut::from(&[&length.to_be_bytes()[..], b"abc"].concat()[..]);
        assert_eq!(pop_frame(&mut data).map(|event| event.is_some()), expected);
        assert!(data.capacity() < 1024);
    }
}
