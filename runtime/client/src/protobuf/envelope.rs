//! The envelope around the object in a body: a magic number and `runtime.Unknown`.

use bytes::Bytes;
use prost::Message;

use super::{ContentType, DecodeError};
use crate::error::single_line;

pub(super) const MAGIC: &[u8] = b"k8s\0";

/// `runtime.Unknown`.
#[derive(Message)]
pub(crate) struct Envelope {
    #[prost(message, required, tag = 1)]
    pub(crate) types: TypeMeta,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) raw: Bytes,
    #[prost(string, tag = 3)]
    content_encoding: String,
    #[prost(string, tag = 4)]
    content_type: String,
}

#[derive(Message)]
pub(crate) struct TypeMeta {
    #[prost(string, tag = 1)]
    pub(crate) api_version: String,
    #[prost(string, tag = 2)]
    pub(crate) kind: String,
}

impl Envelope {
    /// Decodes a body without copying the object.
    pub(crate) fn open(body: &Bytes) -> Result<Self, DecodeError> {
        let rest = body.strip_prefix(MAGIC).ok_or(DecodeError::NoPrefix)?;
        let envelope = Self::decode(body.slice_ref(rest))?;
        envelope.check()?;
        Ok(envelope)
    }

    /// Estimates how many bytes follow the start of a body. Returns `None` if the start does not show that, or the object is complete.
    pub(crate) fn missing_bytes(start: &[u8]) -> Option<usize> {
        const TYPES_KEY: &[u8] = &[0x0a];
        const RAW_KEY: &[u8] = &[0x12];
        /// Room for the fields after `raw`, which are normally empty.
        const TRAILER: usize = 64;
        let mut rest = start.strip_prefix(MAGIC)?.strip_prefix(TYPES_KEY)?;
        let types_length = prost::decode_length_delimiter(&mut rest).ok()?;
        rest = rest.get(types_length..)?.strip_prefix(RAW_KEY)?;
        // Protobuf limits a message to 2 GiB.
        let raw_length = prost::decode_length_delimiter(&mut rest).ok().filter(|length| *length < 1 << 31)?;
        Some(raw_length.checked_sub(rest.len())? + TRAILER)
    }

    /// Checks that the content is plain protobuf.
    fn check(&self) -> Result<(), DecodeError> {
        if self.content_encoding.is_empty() && self.content_type.parse() == Ok(ContentType::Protobuf) {
            return Ok(());
        }
        Err(DecodeError::Content(single_line(&format!("{} {}", self.content_type, self.content_encoding))))
    }
}

/// The body that carries `object`.
pub fn encode(api_version: &str, kind: &str, object: &impl Message) -> Vec<u8> {
    let types = TypeMeta { api_version: api_version.to_owned(), kind: kind.to_owned() };
    let envelope = Envelope { types, raw: object.encode_to_vec().into(), ..Envelope::default() };
    [MAGIC, &envelope.encode_to_vec()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_start_of_a_body_announces_the_same_size_once_it_has_the_header() {
        let body = encode("v1", "PodList", &"x".repeat(300));
        let sizes: Vec<usize> =
            (0..body.len()).filter_map(|read| Some(read + Envelope::missing_bytes(&body[..read])?)).collect();
        assert_eq!(sizes, [body.len() + 64; 303]);
        assert_eq!(Envelope::missing_bytes(b"{}"), None);
        assert_eq!(Envelope::missing_bytes(b"k8s\0\x0a\0\x12\xff\xff\xff\xff\x7f"), None);
    }
}
