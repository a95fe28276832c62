//! Quotes the values of logfmt lines, and reads them back.
//!
//! The format is the one that Go's `kr/logfmt` parses: values with spaces, quotes, `=` or control characters are quoted, with the escapes of
//! JSON.

use std::fmt;

/// Writes a space, followed by a key and its value.
pub fn pair(out: &mut impl fmt::Write, key: &str, value: &str) -> fmt::Result {
    write!(out, " {key}=")?;
    quoted(out, value)
}

/// Writes a value, in quotes if it needs them.
pub fn quoted(out: &mut impl fmt::Write, value: &str) -> fmt::Result {
    let plain = |c: char| !c.is_control() && !c.is_whitespace() && !matches!(c, '"' | '=' | '\\' | '\u{7f}');
    if !value.is_empty() && value.chars().all(plain) {
        return out.write_str(value);
    }
    out.write_char('"')?;
    for c in value.chars() {
        match c {
            '"' | '\\' => write!(out, "\\{c}")?,
            '\n' => out.write_str("\\n")?,
            '\r' => out.write_str("\\r")?,
            '\t' => out.write_str("\\t")?,
            c if c.is_control() => write!(out, "\\u{:04x}", u32::from(c))?,
            c => out.write_char(c)?,
        }
    }
    out.write_char('"')
}

/// Parses the value at the start of `text`, and returns it with the remaining text. Returns `None` if a quote is not closed or an escape is
/// invalid.
#[must_use]
pub fn unquoted(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find(' ').unwrap_or(text.len());
        return Some((text[..end].to_owned(), &text[end..]));
    };
    let (mut value, mut chars) = (String::new(), quoted.chars());
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                '0' => value.push('\0'),
                c @ ('"' | '\\' | '\'') => value.push(c),
                'u' => value.push(parse_unicode_escape(&mut chars)?),
                _ => return None,
            },
            c => value.push(c),
        }
    }
}

/// Parses the code point after `\u`: either four hex digits, or up to six in braces, as Rust writes it.
fn parse_unicode_escape(chars: &mut std::str::Chars<'_>) -> Option<char> {
    let text = chars.as_str();
    let (digits, rest) = match text.strip_prefix('{') {
        Some(braced) => braced.split_once('}')?,
        None => text.split_at_checked(4)?,
    };
    *chars = rest.chars();
    char::from_u32(u32::from_str_radix(digits, 16).ok()?)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn written(value: &str) -> String {
        let mut out = String::new();
        quoted(&mut out, value).unwrap();
        out
    }

    #[rstest]
    #[case("plain", "plain")]
    // Parsers trim whitespace from the end of a line, so a value that is whitespace must be quoted.
    #[case("\u{a0}", "\"\u{a0}\"")]
    #[case("10.0.0.1:80", "10.0.0.1:80")]
    #[case("", "\"\"")]
    #[case("two words", "\"two words\"")]
    #[case("a=b", "\"a=b\"")]
    #[case("he said \"no\"\\", r#""he said \"no\"\\""#)]
    #[case("a\nb\tc\u{1}", "\"a\\nb\\tc\\u0001\"")]
    #[case("größer", "größer")]
    fn values_are_quoted_if_they_need_it_and_read_back(#[case] value: &str, #[case] expected: &str) {
        let text = written(value);
        assert_eq!(text, expected);
        assert_eq!(unquoted(&format!("{text} rest=1")), Some((value.to_owned(), " rest=1")));
    }

    #[test]
    fn unclosed_quotes_and_invalid_escapes_are_rejected() {
        for text in ["\"open", "\"a\\", "\"a\\q\"", "\"\\u12\"", "\"\\ud800\"", "\"\\u{zz}\""] {
            assert_eq!(unquoted(text), None, "{text}");
        }
        assert_eq!(unquoted("\"\\u{e4}\\'\""), Some(("ä'".to_owned(), "")));
    }
}
