//! A fast path from kubectl's YAML to JSON: block mappings and sequences, one-line scalars and literal blocks.
//! It saves about 70 % of the CPU time for a dump of 4,000 pods.
//!
//! The fast path returns either the same result as the YAML library, or `None`. After `None`, the caller parses the text with the library.

mod scalar;

use std::ops::Range;

use self::scalar::{double_quoted, plain, single_quoted};

/// Deeper objects are left to the library.
const MAX_DEPTH: usize = 64;
/// YAML limits a key without `?` to 1,024 characters.
const MAX_KEY_LENGTH: usize = 1000;

/// Converts a YAML object to JSON. Returns `None` if the text uses syntax that the fast path does not support.
pub(super) fn to_json(text: &str) -> Option<Vec<u8>> {
    // If the text ends with a literal block, a missing final line break changes the block's value. The library handles that case.
    if !text.ends_with('\n') {
        return None;
    }
    let mut reader = Reader { rest: text, line: None, out: Vec::with_capacity(text.len()), keys: Vec::new() };
    reader.next_line()?;
    let indent = reader.line?.indent;
    reader.block(indent, 0)?;
    reader.line.is_none().then_some(reader.out)
}

/// A line without its indentation.
#[derive(Clone, Copy)]
struct Line<'a> {
    indent: usize,
    text: &'a str,
}

struct Reader<'a> {
    /// The text after the current line.
    rest: &'a str,
    /// The current line, or `None` at the end of the text.
    line: Option<Line<'a>>,
    out: Vec<u8>,
    /// Where the keys of the open mappings are in `out`.
    keys: Vec<Range<usize>>,
}

impl<'a> Reader<'a> {
    /// Advances to the next line that is not blank.
    fn next_line(&mut self) -> Option<()> {
        loop {
            let Some(raw) = self.take_raw_line() else {
                self.line = None;
                return Some(());
            };
            let text = raw.trim_start_matches(' ');
            if text.is_empty() {
                continue;
            }
            // Comments, tabs, directives and the like are left to the library.
            if text.starts_with(['#', '\t', '%']) || text.ends_with([' ', '\t', '\r']) {
                return None;
            }
            self.line = Some(Line { indent: raw.len() - text.len(), text });
            return Some(());
        }
    }

    /// Takes the next line, including its indentation.
    fn take_raw_line(&mut self) -> Option<&'a str> {
        if self.rest.is_empty() {
            return None;
        }
        let end = memchr::memchr(b'\n', self.rest.as_bytes());
        let (raw, rest) = match end {
            Some(end) => (&self.rest[..end], &self.rest[end + 1..]),
            None => (self.rest, ""),
        };
        self.rest = rest;
        Some(raw)
    }

    fn block(&mut self, indent: usize, depth: usize) -> Option<()> {
        if self.line?.text.starts_with("- ") { self.list(indent, depth) } else { self.mapping(indent, depth) }
    }

    fn mapping(&mut self, indent: usize, depth: usize) -> Option<()> {
        if depth > MAX_DEPTH {
            return None;
        }
        self.out.push(b'{');
        let first_key = self.keys.len();
        while let Some(line) = self.line.filter(|line| line.indent == indent && !line.text.starts_with("- "))
        {
            if self.keys.len() > first_key {
                self.out.push(b',');
            }
            let start = self.out.len();
            let value = self.key(line.text)?;
            self.keys.push(start..self.out.len());
            self.out.push(b':');
            self.value(value, indent, true, depth)?;
        }
        self.out.push(b'}');
        self.close_keys(first_key)?;
        // The next line must have less indentation or be a list item. Otherwise it fits into no enclosing mapping or list.
        self.line.is_none_or(|line| line.indent < indent || line.text.starts_with("- ")).then_some(())
    }

    /// Removes the keys of a finished mapping from `keys`, starting at index `first`. Returns `None` if a key occurs twice.
    fn close_keys(&mut self, first: usize) -> Option<()> {
        let text = |key: &Range<usize>| &self.out[key.clone()];
        let keys = &mut self.keys[first..];
        keys.sort_unstable_by_key(text);
        let unique = keys.windows(2).all(|pair| text(&pair[0]) != text(&pair[1]));
        self.keys.truncate(first);
        unique.then_some(())
    }

    fn list(&mut self, indent: usize, depth: usize) -> Option<()> {
        self.out.push(b'[');
        let mut first = true;
        while let Some(line) = self.line.filter(|line| line.indent == indent && line.text.starts_with("- ")) {
            if !std::mem::take(&mut first) {
                self.out.push(b',');
            }
            let text = &line.text[2..];
            if text.starts_with(' ') || text.starts_with("- ") {
                return None;
            }
            if starts_with_key(text) {
                // The mapping starts on the line of its dash. Parse it as if it started on the line below.
                self.line = Some(Line { indent: indent + 2, text });
                self.mapping(indent + 2, depth + 1)?;
            } else {
                self.value(text, indent, false, depth)?;
            }
        }
        self.out.push(b']');
        self.line.is_none_or(|line| line.indent <= indent).then_some(())
    }

    /// Writes the key at the start of a line, and returns the text after it.
    fn key(&mut self, text: &'a str) -> Option<&'a str> {
        let end = key_end(text).filter(|end| *end < MAX_KEY_LENGTH)?;
        let (key, value) = (&text[..end], &text[end + 1..]);
        match key.as_bytes().first()? {
            b'"' => double_quoted(key, &mut self.out)?,
            b'\'' => single_quoted(key, &mut self.out)?,
            _ => scalar::key(key, &mut self.out)?,
        }
        Some(value.strip_prefix(' ').unwrap_or(value))
    }

    /// Writes the value that follows a key or the dash of a list item. `indent` is the indentation of that line.
    fn value(&mut self, text: &'a str, indent: usize, follows_key: bool, depth: usize) -> Option<()> {
        if text.is_empty() {
            self.next_line()?;
            return match self.line {
                Some(line) if line.indent > indent => self.block(line.indent, depth + 1),
                Some(line) if follows_key && line.indent == indent && line.text.starts_with("- ") => {
                    self.list(indent, depth + 1)
                }
                _ if follows_key => {
                    self.out.extend_from_slice(b"null");
                    Some(())
                }
                _ => None,
            };
        }
        match text {
            "{}" | "[]" => self.out.extend_from_slice(text.as_bytes()),
            "|" | "|-" => return self.literal(indent, text == "|"),
            _ => match text.as_bytes()[0] {
                b'"' => double_quoted(text, &mut self.out)?,
                b'\'' => single_quoted(text, &mut self.out)?,
                _ => plain(text, &mut self.out)?,
            },
        }
        self.next_line()?;
        // A line with more indentation would continue the scalar, which is left to the library.
        self.line.is_none_or(|line| line.indent <= indent).then_some(())
    }

    /// Writes a literal block. `indent` is the indentation of the line that introduces it.
    fn literal(&mut self, indent: usize, keeps_final_newline: bool) -> Option<()> {
        let mut lines: Vec<&str> = Vec::new();
        let mut block_indent: Option<usize> = None;
        loop {
            let before = self.rest;
            let Some(raw) = self.take_raw_line() else { break };
            let text = raw.trim_start_matches(' ');
            let line_indent = raw.len() - text.len();
            if text.is_empty() {
                // Leading blank lines, and lines of only spaces, have special rules that are left to the library.
                if block_indent.is_none() || !raw.is_empty() {
                    return None;
                }
                lines.push("");
                continue;
            }
            let content_indent = *block_indent.get_or_insert(line_indent);
            if content_indent <= indent || line_indent < content_indent {
                if line_indent > indent {
                    return None;
                }
                self.rest = before;
                break;
            }
            lines.push(&raw[content_indent..]);
        }
        block_indent.filter(|block_indent| *block_indent > indent)?;
        while lines.last().is_some_and(|line| line.is_empty()) {
            lines.pop();
        }
        let mut text = lines.join("\n");
        if keeps_final_newline {
            text.push('\n');
        }
        scalar::string(&text, &mut self.out)?;
        self.next_line()
    }
}

/// Whether a text begins with a key of a mapping.
fn starts_with_key(text: &str) -> bool {
    key_end(text).is_some()
}

/// Returns the position of the colon that ends a key.
fn key_end(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let search_start = match bytes.first()? {
        quote @ (b'"' | b'\'') => scalar::quote_end(text, *quote)?,
        _ => 0,
    };
    let mut at = search_start;
    loop {
        at += memchr::memchr(b':', &bytes[at..])?;
        if matches!(bytes.get(at + 1), None | Some(b' ')) {
            // If the key is quoted, the colon must immediately follow the closing quote.
            return (search_start == 0 || at == search_start).then_some(at);
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests;
