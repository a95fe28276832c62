//! Protobuf decoding errors, with the messages of upstream's generated unmarshalers.

/// The reason why bytes are not a valid message of the expected type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The body is empty.
    #[error("empty data")]
    NoData,
    /// The body does not start with the four-byte magic number.
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    NoPrefix,
    /// Nothing follows the magic number.
    #[error("empty body")]
    NoBody,
    /// The input is truncated.
    #[error("unexpected EOF")]
    BreaksOff,
    /// A number of more than 64 bits.
    #[error("proto: integer overflow")]
    Overflow,
    /// A length of more than 63 bits.
    #[error("proto: negative length found during unmarshaling")]
    Length,
    /// An invalid wire type.
    #[error("proto: illegal wireType {0}")]
    Shape(u64),
    /// A field with the number zero.
    #[error("proto: {message}: illegal tag 0 (wire type {shape})")]
    Number {
        /// The message that contains the field.
        message: &'static str,
        /// The wire type of the field.
        shape: u64,
    },
    /// An end-group tag without a start-group tag.
    #[error("proto: {0}: wiretype end group for non-group")]
    GroupEnd(&'static str),
    /// A field whose wire type does not match its declared type.
    #[error("proto: wrong wireType = {shape} for field {field}")]
    Type {
        /// The wire type that was sent.
        shape: u64,
        /// The Go name of the field.
        field: String,
    },
    /// A string that is not valid UTF-8.
    #[error("string field contains invalid UTF-8")]
    Text,
    /// A time beyond the year 9999.
    #[error("the time is out of range")]
    Time,
    /// A `fieldsV1` that is not valid JSON.
    #[error("fieldsV1 is not valid JSON")]
    Json,
    /// Messages or groups are nested too deeply.
    #[error("proto: exceeded max depth")]
    Depth,
}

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
