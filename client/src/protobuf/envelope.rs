//! The envelope around the object in a body: a magic number and `runtime.Unknown`.

use bytes::Bytes;
use prost::Message;

use super::{ContentType, DecodeError};
use crate::error::in_a_line;

pub(crate) const MAGIC: &[u8] = b"k8s\0";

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

    /// Checks that the content is plain protobuf.
    fn check(&self) -> Result<(), DecodeError> {
        if self.content_encoding.is_empty() && self.content_type.parse() == Ok(ContentType::Protobuf) {
            return Ok(());
        }
        Err(DecodeError::Content(in_a_line(&format!("{} {}", self.content_type, self.content_encoding))))
    }

    /// Whether the envelope holds metadata instead of whole objects.
    pub(crate) fn is_partial(&self) -> bool {
        self.types.kind.starts_with("PartialObjectMetadata")
    }
}

/// The body that carries `object`.
pub fn encode(api_version: &str, kind: &str, object: &impl Message) -> Vec<u8> {
    let types = TypeMeta { api_version: api_version.to_owned(), kind: kind.to_owned() };
    let envelope = Envelope { types, raw: object.encode_to_vec().into(), ..Envelope::default() };
    [MAGIC, &envelope.encode_to_vec()].concat()
}
