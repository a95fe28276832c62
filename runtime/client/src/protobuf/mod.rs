//! Kubernetes' protobuf encoding, for the built-in kinds that have many objects.
//!
//! This module handles the envelope around each object and the frames of a watch. [`crate::objects`] defines the objects.
//!
//! Requests accept both encodings, and each response is decoded in the encoding that the server chose. See
//! `docs/decisions/0018-protobuf.md`.

mod content_type;
mod envelope;
mod frames;
mod list;

pub use content_type::{ContentType, UnknownContentType};
pub(crate) use content_type::{accept_both, accept_json_only};
pub(crate) use envelope::Envelope;
pub use envelope::encode;
pub(crate) use frames::{Event, LONGEST_EVENT, pop_frame};
pub(crate) use list::List;

/// Decodes an object that has no envelope.
pub type Decoder<T> = fn(&[u8]) -> Result<T, DecodeError>;

/// Why protobuf data cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The data does not start with the magic number.
    #[error("the data lacks the Kubernetes protobuf prefix")]
    NoPrefix,
    /// The envelope holds something other than plain protobuf.
    #[error("unsupported content in a protobuf envelope: {0}")]
    Content(String),
    /// The declared length of a watch frame exceeds the limit.
    #[error("a watch event exceeds 64 MiB")]
    Oversized,
    /// The response ends inside a frame or a list.
    #[error("the response is truncated")]
    Truncated,
    /// A watch event has an unknown type.
    #[error("not a watch event")]
    NotAnEvent,
    /// A message is malformed.
    #[error(transparent)]
    Message(#[from] prost::DecodeError),
}

/// The [`Decoder`] of the message `M`.
pub fn decode<M: prost::Message + Default>(raw: &[u8]) -> Result<M, DecodeError> {
    Ok(M::decode(raw)?)
}

/// `None` for a zero value. Kubernetes omits zero values from JSON, but includes them in protobuf.
pub fn non_zero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}
