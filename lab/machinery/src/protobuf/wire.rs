//! The protobuf wire format: numbered fields, each with a wire type.

/// The maximum nesting depth of groups. Groups are a deprecated protobuf feature that no Kubernetes message uses.
const MAX_GROUP_DEPTH: usize = 64;

/// Why bytes are not a valid message of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid protobuf: {0}")]
pub struct DecodeError(pub(super) &'static str);

const TRUNCATED: DecodeError = DecodeError("the data ends too early");
pub(super) const TOO_DEEP: DecodeError = DecodeError("the nesting is too deep");

/// The content of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// An integer or a boolean.
    Varint(u64),
    /// A string, bytes, a message or packed numbers.
    Bytes(&'a [u8]),
    /// A wire type that no field of the API uses. The content was skipped.
    Other,
}

/// An iterator over the fields of a message. It stops after the first error.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Reads a varint, which has seven bits in each byte, least significant first.
    pub(super) fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut out = 0;
        for at in 0..10 {
            let (byte, rest) = self.rest.split_first().ok_or(TRUNCATED)?;
            self.rest = rest;
            out |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                return Ok(out);
            }
        }
        Err(DecodeError("a number has more than 64 bits"))
    }

    /// Returns whether all input has been read.
    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    fn bytes(&mut self, length: u64) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(length).map_err(|_| TRUNCATED)?;
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn content(&mut self, wire_type: u64) -> Result<Token<'a>, DecodeError> {
        Ok(match wire_type {
            0 => Token::Varint(self.varint()?),
            1 => self.bytes(8).map(|_| Token::Other)?,
            2 => {
                let length = self.varint()?;
                Token::Bytes(self.bytes(length)?)
            }
            3 => self.group().map(|()| Token::Other)?,
            5 => self.bytes(4).map(|_| Token::Other)?,
            _ => return Err(DecodeError("a wire type is invalid")),
        })
    }

    /// Skips to the end of the current group.
    fn group(&mut self) -> Result<(), DecodeError> {
        let mut depth = 1_usize;
        while depth > 0 {
            match self.varint()? & 7 {
                3 => depth += 1,
                4 => depth -= 1,
                wire_type => self.content(wire_type).map(|_| ())?,
            }
            if depth > MAX_GROUP_DEPTH {
                return Err(TOO_DEEP);
            }
        }
        Ok(())
    }

    fn field(&mut self) -> Result<(u64, Token<'a>), DecodeError> {
        let key = self.varint()?;
        let (number, wire_type) = (key >> 3, key & 7);
        if number == 0 {
            return Err(DecodeError("a field has the number 0"));
        }
        Ok((number, self.content(wire_type)?))
    }
}

impl<'a> Iterator for Reader<'a> {
    type Item = Result<(u64, Token<'a>), DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            self.rest = &[];
        }
        Some(field)
    }
}
