//! The choice between JSON and protobuf.

use std::str::FromStr;

use http::{HeaderMap, HeaderValue, header};

use super::envelope::MAGIC;

/// An encoding of API objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ContentType {
    /// JSON, which every server and kind supports.
    Json,
    /// Protobuf.
    #[default]
    Protobuf,
}

/// A media type that is not a [`ContentType`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {}", ContentType::CHOICES)]
pub struct UnknownContentType;

impl ContentType {
    /// The supported media types, for messages.
    pub const CHOICES: &str = "application/vnd.kubernetes.protobuf or application/json";

    /// The media type.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }

    /// Detects the encoding of a body from the magic number with which protobuf bodies start. The body of a watch lacks that number, so
    /// check its `Content-Type` header instead.
    pub fn of(body: &[u8]) -> Self {
        if body.starts_with(MAGIC) { Self::Protobuf } else { Self::Json }
    }
}

impl FromStr for ContentType {
    type Err = UnknownContentType;

    /// Ignores parameters. Empty text selects the default encoding, as in Kubernetes' component configurations.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let media = text.split(';').next().unwrap_or_default().trim();
        [Self::Protobuf, Self::Json]
            .into_iter()
            .find(|candidate| text.is_empty() || candidate.as_str().eq_ignore_ascii_case(media))
            .ok_or(UnknownContentType)
    }
}

/// Takes an `Accept` header that lists JSON media types, and prepends the protobuf equivalent of the first type.
pub(crate) fn accept_both(json: &str) -> String {
    let first = json.split(',').next().unwrap_or(json);
    format!("{},{json}", first.replace(ContentType::Json.as_str(), ContentType::Protobuf.as_str()))
}

/// Reverses [`accept_both`].
pub(crate) fn accept_json_only(headers: &mut HeaderMap) {
    let without_protobuf = |accept: &HeaderValue| {
        let (_, json) =
            accept.to_str().ok()?.strip_prefix(ContentType::Protobuf.as_str())?.split_once(',')?;
        HeaderValue::from_str(json).ok()
    };
    if let Some(json) = headers.get(header::ACCEPT).and_then(without_protobuf) {
        headers.insert(header::ACCEPT, json);
    }
}
