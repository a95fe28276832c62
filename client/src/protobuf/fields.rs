//! Finds the fields of a message without decoding them.

use super::DecodeError;

const LONGEST_VARINT: usize = 10;

/// The key of a length-delimited field: a string, bytes or a message.
pub(crate) const fn delimited(number: usize) -> usize {
    number << 3 | 2
}

/// The key of a field, and the lengths of its two parts.
pub(super) struct Extent {
    pub(super) key: usize,
    pub(super) header: usize,
    pub(super) content: usize,
}

impl Extent {
    /// `None` until the header is complete.
    #[inline(always)]
    #[allow(clippy::inline_always, reason = "builds that optimise for size make this a call for each field")]
    pub(super) fn peek(data: &[u8]) -> Result<Option<Self>, DecodeError> {
        let mut rest = data;
        let Some(key) = varint(&mut rest)? else { return Ok(None) };
        // The low bits are the wire type. prost rejects the remaining ones.
        let content = match key & 7 {
            0 => varint(&mut rest)?.map(|_| 0),
            1 => Some(size_of::<u64>()),
            2 => varint(&mut rest)?,
            5 => Some(size_of::<u32>()),
            _ => Some(0),
        };
        Ok(content.map(|content| Self { key, header: data.len() - rest.len(), content }))
    }
}

#[inline]
fn varint(data: &mut &[u8]) -> Result<Option<usize>, DecodeError> {
    let (value, rest) = match *data {
        [byte @ ..0x80, rest @ ..] => ((*byte).into(), rest),
        [low, high @ ..0x80, rest @ ..] => (usize::from(low & 0x7f) | usize::from(*high) << 7, rest),
        _ => return long_varint(data),
    };
    *data = rest;
    Ok(Some(value))
}

#[inline(never)]
fn long_varint(data: &mut &[u8]) -> Result<Option<usize>, DecodeError> {
    let incomplete = data.len() < LONGEST_VARINT && data.iter().all(|byte| byte & 0x80 != 0);
    Ok(if incomplete { None } else { Some(prost::decode_length_delimiter(data)?) })
}

/// One field of a message.
pub(crate) struct Field<'a> {
    pub(crate) key: usize,
    pub(crate) content: &'a [u8],
}

impl<'a> Field<'a> {
    /// Removes the first field of `message`. `None` if it is incomplete or malformed.
    #[inline]
    pub(crate) fn take(message: &mut &'a [u8]) -> Option<Self> {
        let Extent { key, header, content } = Extent::peek(message).ok()??;
        let encoded = message.split_off(..header.checked_add(content)?)?;
        Some(Self { key, content: &encoded[header..] })
    }
}

/// The contents of a repeated length-delimited field, up to any malformed one.
pub(crate) fn repeated(mut message: &[u8], number: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || Field::take(&mut message))
        .filter(move |field| field.key == delimited(number))
        .map(|field| field.content)
}
