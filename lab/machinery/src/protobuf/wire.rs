//! The protobuf wire format: numbered fields, each with a wire type.
//!
//! Decoding errors have the type `Fault`. In that type, "shape" means the wire type, and `BreaksOff` means that the input is truncated.

use super::fault::DecodeError;

/// The maximum nesting depth of groups. Groups are a deprecated protobuf feature that no Kubernetes message uses.
const MAX_GROUP_DEPTH: usize = 64;

/// The content of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// An integer or a boolean.
    Varint(u64),
    /// A string, bytes, a message or packed numbers.
    Bytes(&'a [u8]),
    /// A wire type that no field of the API uses. The content was skipped.
    Other(u64),
}

impl Token<'_> {
    /// Returns the number of the wire type.
    pub(super) fn wire_type(&self) -> u64 {
        match self {
            Self::Varint(_) => 0,
            Self::Bytes(_) => 2,
            Self::Other(wire_type) => *wire_type,
        }
    }
}

/// An iterator over the fields of a message. It stops after the first error.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    message: &'static str,
}

impl<'a> Reader<'a> {
    /// Creates a reader for a message. The name is used in errors.
    pub(super) fn new(message: &'static str, bytes: &'a [u8]) -> Self {
        Self { rest: bytes, message }
    }

    /// Reads a varint, which has seven bits in each byte, least significant first.
    pub(super) fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut out = 0;
        for at in 0..10 {
            let (byte, rest) = self.rest.split_first().ok_or(DecodeError::BreaksOff)?;
            self.rest = rest;
            out |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                return Ok(out);
            }
        }
        Err(DecodeError::Overflow)
    }

    /// Returns whether all input has been read.
    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    fn bytes(&mut self, length: u64) -> Result<&'a [u8], DecodeError> {
        let length = i64::try_from(length).map_err(|_| DecodeError::Length)?;
        let length = usize::try_from(length).map_err(|_| DecodeError::BreaksOff)?;
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::BreaksOff)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn content(&mut self, wire_type: u64) -> Result<Token<'a>, DecodeError> {
        Ok(match wire_type {
            0 => Token::Varint(self.varint()?),
            1 => self.bytes(8).map(|_| Token::Other(wire_type))?,
            2 => {
                let length = self.varint()?;
                Token::Bytes(self.bytes(length)?)
            }
            3 => self.group().map(|()| Token::Other(wire_type))?,
            5 => self.bytes(4).map(|_| Token::Other(wire_type))?,
            _ => return Err(DecodeError::Shape(wire_type)),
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
                return Err(DecodeError::Depth);
            }
        }
        Ok(())
    }

    fn field(&mut self) -> Result<(u64, Token<'a>), DecodeError> {
        let key = self.varint()?;
        let (number, wire_type) = (key >> 3, key & 7);
        if wire_type == 4 {
            return Err(DecodeError::GroupEnd(self.message));
        }
        if number == 0 {
            return Err(DecodeError::Number { message: self.message, shape: wire_type });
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
