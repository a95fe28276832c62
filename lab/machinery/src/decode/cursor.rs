//! A cursor that reads the keys, items, strings and numbers of valid JSON in order.
//!
//! It validates nothing, because the input has already passed [`super::scan::check`].

use std::borrow::Cow;

/// A read position in a JSON document.
#[derive(Clone, Debug)]
pub(super) struct Cursor<'a> {
    text: &'a [u8],
    offset: usize,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor at the start of `text`, which must be valid JSON.
    pub(super) fn new(text: &'a [u8]) -> Self {
        Cursor { text, offset: 0 }
    }

    /// Advances by one byte.
    pub(super) fn step(&mut self) {
        self.offset += 1;
    }

    /// Skips white space and returns the next byte. The JSON is valid, so such a byte exists wherever this is called.
    pub(super) fn peek(&mut self) -> u8 {
        loop {
            match self.text.get(self.offset) {
                Some(b' ' | b'\t' | b'\n' | b'\r') => self.offset += 1,
                Some(c) => return *c,
                None => return 0,
            }
        }
    }

    /// Returns the next key of an object whose opening brace has been read, or `None` after the last key.
    ///
    /// `ended` is set once the closing brace has been read, so that later calls do not read past the object.
    pub(super) fn next_key(&mut self, ended: &mut bool) -> Option<Cow<'a, str>> {
        if *ended {
            return None;
        }
        if self.peek() == b',' {
            self.offset += 1;
        }
        if self.peek() != b'"' {
            self.offset += 1;
            *ended = true;
            return None;
        }
        let name = self.string();
        self.peek();
        self.offset += 1;
        Some(name)
    }

    /// Returns whether there is another item in an array whose opening bracket has been read.
    pub(super) fn next_item(&mut self) -> bool {
        if self.peek() == b',' {
            self.offset += 1;
        }
        if matches!(self.peek(), b']' | 0) {
            self.offset += 1;
            return false;
        }
        true
    }

    pub(super) fn string(&mut self) -> Cow<'a, str> {
        let start = self.offset;
        let mut end = start + 1;
        let mut is_escape_free = true;
        while let Some(c) = self.text.get(end) {
            match c {
                b'"' => break,
                b'\\' => {
                    is_escape_free = false;
                    end += 2;
                }
                _ => end += 1,
            }
        }
        self.offset = end + 1;
        if is_escape_free {
            return String::from_utf8_lossy(self.text.get(start + 1..end).unwrap_or_default());
        }
        let quoted = self.text.get(start..=end).unwrap_or_default();
        let quoted = String::from_utf8_lossy(quoted);
        // The JSON is valid, so serde fails only on a lone surrogate. Go replaces a lone surrogate with U+FFFD, and so does `unescape`.
        Cow::Owned(serde_json::from_str(&quoted).unwrap_or_else(|_| unescape(&quoted)))
    }

    pub(super) fn number(&mut self) -> &'a str {
        let start = self.offset;
        while let Some(b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9') = self.text.get(self.offset) {
            self.offset += 1;
        }
        self.text.get(start..self.offset).and_then(|t| std::str::from_utf8(t).ok()).unwrap_or_default()
    }

    /// Skips one value.
    pub(super) fn skip(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.peek() {
                b'"' => {
                    self.string();
                }
                b'{' | b'[' => {
                    depth += 1;
                    self.offset += 1;
                    continue;
                }
                b'}' | b']' => {
                    depth = depth.saturating_sub(1);
                    self.offset += 1;
                }
                b',' | b':' => {
                    self.offset += 1;
                    continue;
                }
                0 => return,
                _ => {
                    while self.text.get(self.offset).is_some_and(|c| !b",:]} \t\n\r".contains(c)) {
                        self.offset += 1;
                    }
                }
            }
            if depth == 0 {
                return;
            }
        }
    }
}

/// Unescapes a quoted JSON string. As in Go, lone surrogates become U+FFFD.
fn unescape(quoted: &str) -> String {
    let mut out = String::new();
    let mut rest = quoted.get(1..quoted.len().saturating_sub(1)).unwrap_or_default();
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        let escape = rest.as_bytes().get(at + 1).copied().unwrap_or(b'\\');
        if escape == b'u' {
            let end = (at + 6).min(rest.len());
            let pair = rest.get(at..(at + 12).min(rest.len())).unwrap_or_default();
            if let Ok(c) = serde_json::from_str::<String>(&format!("\"{pair}\""))
                && pair.len() == 12
                && c.chars().count() == 1
            {
                out.push_str(&c);
                rest = &rest[at + 12..];
                continue;
            }
            let sequence = rest.get(at..end).unwrap_or_default();
            out.push_str(
                &serde_json::from_str::<String>(&format!("\"{sequence}\""))
                    .unwrap_or_else(|_| "\u{fffd}".to_owned()),
            );
            rest = rest.get(end..).unwrap_or_default();
        } else {
            let sequence = rest.get(at..at + 2).unwrap_or_default();
            out.push_str(&serde_json::from_str::<String>(&format!("\"{sequence}\"")).unwrap_or_default());
            rest = rest.get(at + 2..).unwrap_or_default();
        }
    }
    out.push_str(rest);
    out
}
