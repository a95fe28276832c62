//! Decodes protobuf request bodies. Some kubectl commands, such as `create service` and `create namespace`, send such bodies.
//!
//! A body is converted to the equivalent JSON and then handled like a JSON body. Responses are never encoded as protobuf, because every
//! client that sends protobuf also accepts JSON. The field numbers are in `messages.txt`, with one message on each line.
//! `hack/protobuf-messages` generates that file.

mod read;
mod schema;
mod time;
mod wire;

#[cfg(test)]
mod tests;

use serde_json::{Map, Value};

pub use wire::DecodeError;
use wire::{Reader, Token};

/// The prefix of every Kubernetes protobuf body.
const MAGIC: &[u8] = b"k8s\0";

/// The reason why a body cannot be decoded, and how far decoding got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyError {
    /// The envelope is invalid, so the kind is unknown.
    Envelope(DecodeError),
    /// The envelope is valid, but its content is not an object of the declared kind.
    Object {
        /// The declared `apiVersion`, or the expected one if the body has none.
        api_version: String,
        /// The declared `kind`, or the expected one if the body has none.
        kind: String,
        /// The decoding error.
        fault: DecodeError,
    },
}

/// The wrapper around the object in a body (`runtime.Unknown`).
#[derive(Debug, Default)]
struct Envelope<'a> {
    api_version: String,
    kind: String,
    raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    fn read(body: &'a [u8]) -> Result<Self, DecodeError> {
        let body = body.strip_prefix(MAGIC).filter(|rest| !rest.is_empty());
        let body = body.ok_or(DecodeError("expected the prefix k8s\\0, followed by an object"))?;
        let mut out = Self::default();
        for field in Reader::new(body) {
            match field? {
                (1, Token::Bytes(meta)) => out.read_meta(meta)?,
                (2, Token::Bytes(bytes)) => out.raw = bytes,
                _ => {}
            }
        }
        Ok(out)
    }

    fn read_meta(&mut self, meta: &[u8]) -> Result<(), DecodeError> {
        for field in Reader::new(meta) {
            match field? {
                (1, Token::Bytes(text)) => read::utf8(text)?.clone_into(&mut self.api_version),
                (2, Token::Bytes(text)) => read::utf8(text)?.clone_into(&mut self.kind),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Converts a protobuf body to JSON. If the body has no `apiVersion` or `kind`, the argument of the same name is used. If `messages.txt`
/// has no message for the kind, the result has only `apiVersion` and `kind`.
///
/// # Errors
/// Fails if the body is malformed.
pub fn to_json(body: &[u8], api_version: &str, kind: &str) -> Result<Value, BodyError> {
    let mut envelope = Envelope::read(body).map_err(BodyError::Envelope)?;
    if envelope.api_version.is_empty() {
        api_version.clone_into(&mut envelope.api_version);
    }
    if envelope.kind.is_empty() {
        kind.clone_into(&mut envelope.kind);
    }
    let Envelope { api_version, kind, raw } = envelope;
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    let mut object = Map::new();
    if let Some(message) = schema::of_kind(group, &kind)
        && let Err(fault) = read::message(message, raw, 0, &mut object)
    {
        return Err(BodyError::Object { api_version, kind, fault });
    }
    object.insert("apiVersion".to_owned(), Value::String(api_version));
    object.insert("kind".to_owned(), Value::String(kind));
    Ok(Value::Object(object))
}
