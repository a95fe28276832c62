//! How a rejected value is printed in an error message. Text is quoted as in Go, numbers are printed without quotes, and anything else is
//! printed as Go's JSON encoder would write it.

use serde::Serialize;
use serde_json::Value;

use crate::cut::{PrefixBuffer, cut, cut_owned};

/// The value that a [`crate::errors::FieldError`] rejects. A long value is truncated (see [`crate::cut`]).
#[derive(Debug, Clone, PartialEq)]
pub enum BadValue {
    /// Nothing is printed.
    Omitted,
    /// Printed as `null`, as Go prints a nil pointer or list.
    Null,
    /// A plain string; printed in Go's quotes.
    Text(String),
    /// A whole number.
    Number(i64),
    /// A boolean.
    Bool(bool),
    /// Encoded JSON, with the keys in the order in which they are printed.
    Json(String),
}

impl BadValue {
    /// A value printed as JSON. Keys keep the order of `T`'s fields, which upstream's messages
    /// depend on. A value that cannot be written as JSON is printed as `null`.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Self {
        let mut beginning = PrefixBuffer::default();
        let written = serde_json::to_writer(&mut beginning, value);
        let json = String::from_utf8_lossy(&beginning.bytes);
        match written {
            Ok(()) => Self::Json(json.into_owned()),
            Err(error) if error.is_io() => Self::Json(format!("{json}... (cut)")),
            Err(_) => Self::Null,
        }
    }

    /// Creates the value of a string enum, which is a named type in Go. Upstream prints named types as JSON, so unusual characters are
    /// escaped differently than in a plain string.
    pub fn named(value: &str) -> Self {
        Self::json(value)
    }

    /// Returns the value as it appears in an error message, or `None` if the message omits the value.
    pub fn render(&self) -> Option<String> {
        match self {
            Self::Omitted => None,
            Self::Null => Some("null".to_owned()),
            Self::Text(text) => Some(go_quote(text)),
            Self::Number(n) => Some(n.to_string()),
            Self::Bool(b) => Some(b.to_string()),
            Self::Json(json) => Some(escape_html(json)),
        }
    }
}

impl From<&str> for BadValue {
    fn from(text: &str) -> Self {
        Self::Text(cut(text).into_owned())
    }
}

impl From<String> for BadValue {
    fn from(text: String) -> Self {
        Self::Text(cut_owned(text))
    }
}

impl From<&String> for BadValue {
    fn from(text: &String) -> Self {
        Self::Text(cut(text).into_owned())
    }
}

impl From<i32> for BadValue {
    fn from(n: i32) -> Self {
        Self::Number(i64::from(n))
    }
}

impl From<i64> for BadValue {
    fn from(n: i64) -> Self {
        Self::Number(n)
    }
}

impl From<bool> for BadValue {
    fn from(b: bool) -> Self {
        Self::Bool(b)
    }
}

impl From<Value> for BadValue {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::String(text) => text.into(),
            Value::Bool(b) => Self::Bool(b),
            other => Self::json(&other),
        }
    }
}

impl<T: Into<BadValue>> From<Option<T>> for BadValue {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl From<&[String]> for BadValue {
    fn from(list: &[String]) -> Self {
        Self::json(list)
    }
}

/// Escapes the characters that are unsafe in HTML, as Go's JSON encoder does.
fn escape_html(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '<' => out.push_str("\\u003c"),
            '>' => out.push_str("\\u003e"),
            '&' => out.push_str("\\u0026"),
            '\u{2028}' => out.push_str("\\u2028"),
            '\u{2029}' => out.push_str("\\u2029"),
            other => out.push(other),
        }
    }
    out
}

/// Quotes `text` as Go's `%q` does.
pub fn go_quote(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        push_quoted(&mut out, c);
    }
    out.push('"');
    out
}

fn push_quoted(out: &mut String, c: char) {
    match c {
        '"' => out.push_str("\\\""),
        '\\' => out.push_str("\\\\"),
        '\u{7}' => out.push_str("\\a"),
        '\u{8}' => out.push_str("\\b"),
        '\u{c}' => out.push_str("\\f"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\u{b}' => out.push_str("\\v"),
        c if is_printable(c) => out.push(c),
        c => out.push_str(&escaped(c)),
    }
}

fn escaped(c: char) -> String {
    let code = u32::from(c);
    match code {
        0..0x20 | 0x7f => format!("\\x{code:02x}"),
        0x80..0x1_0000 => format!("\\u{code:04x}"),
        _ => format!("\\U{code:08x}"),
    }
}

/// Whether `c` is a letter, mark, number, punctuation mark, symbol or the ASCII space. Other spaces, and control, format and private-use
/// characters, are not printable.
fn is_printable(c: char) -> bool {
    if c == ' ' {
        return true;
    }
    let invisible = c.is_control()
        || c.is_whitespace()
        || matches!(c,
            '\u{ad}'
            | '\u{600}'..='\u{605}'
            | '\u{61c}'
            | '\u{180e}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}'
            | '\u{fff9}'..='\u{fffb}'
            | '\u{e000}'..='\u{f8ff}'
            | '\u{e0000}'..='\u{e007f}'
            | '\u{f0000}'..='\u{10ffff}');
    !invisible
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;
    use serde_json::json;

    #[rstest]
    #[case(BadValue::from("a\"b\\c\n\u{1}"), "\"a\\\"b\\\\c\\n\\x01\"")]
    #[case(BadValue::from("é漢\u{a0}\u{1f600}"), "\"é漢\\u00a0\u{1f600}\"")]
    #[case(BadValue::from(-5), "-5")]
    #[case(BadValue::from(true), "true")]
    #[case(BadValue::from(None::<&str>), "null")]
    #[case(BadValue::from(Some("x")), "\"x\"")]
    #[case(BadValue::from(json!(["<a>", "&"])), "[\"\\u003ca\\u003e\",\"\\u0026\"]")]
    #[case(BadValue::from(None::<&[String]>), "null")]
    #[case(BadValue::named("<\u{1}"), "\"\\u003c\\u0001\"")]
    fn values_are_printed_as_go_prints_them(#[case] value: BadValue, #[case] expected: &str) {
        assert_eq!(value.render().as_deref(), Some(expected));
    }
}
