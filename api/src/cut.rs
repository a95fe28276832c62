//! Truncates (*cuts*) a client's input before it is quoted in a message.

use std::borrow::Cow;

/// The maximum length in bytes of one piece of a message. A piece is a value, a field's path or a description.
pub const MAX_PIECE: usize = 2048;

/// Returns the text unchanged if it has at most `max` bytes. Otherwise returns the beginning of the text, followed by its full length.
pub fn cut_to(text: &str, max: usize) -> Cow<'_, str> {
    if text.len() <= max {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("{}... ({} bytes)", head(text, max), text.len()))
}

/// [`cut_to`] with the default length.
pub fn cut(text: &str) -> Cow<'_, str> {
    cut_to(text, MAX_PIECE)
}

/// Like [`cut`], for an owned string.
pub fn cut_owned(text: String) -> String {
    match cut(&text) {
        Cow::Owned(cut) => cut,
        Cow::Borrowed(_) => text,
    }
}

/// Returns the first `max` bytes, or slightly fewer if that would split a character.
pub fn head(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}

/// A buffer for the first bytes of a text. Writing beyond its capacity fails, which makes the serializer stop early.
#[derive(Debug, Default)]
pub(crate) struct PrefixBuffer {
    /// The bytes that fit.
    pub(crate) bytes: Vec<u8>,
}

impl std::io::Write for PrefixBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let fits = bytes.len().min(MAX_PIECE - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..fits]);
        if fits == 0 && !bytes.is_empty() {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        Ok(fits)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(cut_to("abc", 3), "abc");
        assert_eq!(cut_to("abcd", 3), "abc... (4 bytes)");
        assert_eq!(cut_to("aé漢", 4), "aé... (6 bytes)");
        let long = "x".repeat(MAX_PIECE + 1);
        assert!(cut(&long).len() < MAX_PIECE + 20);
        assert_eq!(cut_owned("x".to_owned()), "x");
    }
}
