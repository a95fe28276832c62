//! Converts one-line scalars to JSON. Each function returns `None` if the meaning of the scalar is at all ambiguous.

/// Words that some YAML version or parser reads as a boolean, a null or a number instead of a string.
const RESERVED_WORDS: [&str; 14] =
    ["true", "false", "null", "yes", "no", "on", "off", "y", "n", "inf", "nan", "infinity", "nil", "none"];

/// Characters that have or may have a special meaning at the start of a plain scalar.
const SPECIAL_FIRST_BYTES: &[u8] = b"!&*?|>@%`\"'#{}[],:=<~+.";

/// Writes `text` as a JSON string. Returns `None` if it has characters that some YAML parsers do not preserve.
pub(super) fn string(text: &str, out: &mut Vec<u8>) -> Option<()> {
    let is_unportable = |c: char| {
        matches!(c, '\u{7f}'..='\u{a0}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
    };
    let is_control = |byte: u8| byte < 0x20 && byte != b'\n';
    if text.bytes().any(is_control)
        || (!text.is_ascii() && text.chars().any(is_unportable))
        || text.contains('\u{7f}')
    {
        return None;
    }
    serde_json::to_writer(out, text).ok()
}

/// Writes a plain scalar.
pub(super) fn plain(text: &str, out: &mut Vec<u8>) -> Option<()> {
    if text.contains(": ") || text.ends_with(':') || text.contains(" #") {
        return None;
    }
    match text {
        "true" | "false" | "null" => out.extend_from_slice(text.as_bytes()),
        _ if is_integer(text) => out.extend_from_slice(text.as_bytes()),
        _ if is_unambiguous_string(text) => string(text, out)?,
        _ => return None,
    }
    Some(())
}

/// Writes a plain key, if it is unambiguously a string.
pub(super) fn key(text: &str, out: &mut Vec<u8>) -> Option<()> {
    // In managed fields, the key `.` represents the object itself.
    if text == "." || (is_unambiguous_string(text) && !text.contains(" #")) {
        string(text, out)
    } else {
        None
    }
}

/// Whether every version of YAML reads `text` as the same integer.
fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let decimal =
        !digits.is_empty() && digits.len() <= 15 && digits.bytes().all(|byte| byte.is_ascii_digit());
    decimal && (text == "0" || !digits.starts_with('0'))
}

/// Whether every version of YAML reads `text` as a string.
fn is_unambiguous_string(text: &str) -> bool {
    let bytes = text.as_bytes();
    let Some(first) = bytes.first() else { return false };
    // Whitespace around a plain scalar is not part of it.
    if SPECIAL_FIRST_BYTES.contains(first) || *first == b' ' || text.ends_with(' ') {
        return false;
    }
    if *first == b'-' {
        // Accept a command-line flag, such as `-c` or `--v=6`.
        let name = text.trim_start_matches('-');
        return name.as_bytes().first().is_some_and(u8::is_ascii_alphabetic) && !is_reserved_word(name);
    }
    if first.is_ascii_digit() {
        return is_address(text) || is_uid(bytes) || has_non_numeric_letter(bytes);
    }
    !is_reserved_word(text)
}

fn is_reserved_word(text: &str) -> bool {
    text.len() <= 8 && RESERVED_WORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Whether a scalar that starts with a digit, such as `100m`, has a letter that rules out both a number and a timestamp.
fn has_non_numeric_letter(bytes: &[u8]) -> bool {
    let starts_like_a_date = bytes.len() > 4 && bytes[..4].iter().all(u8::is_ascii_digit) && bytes[4] == b'-';
    let has_radix_prefix = bytes[0] == b'0' && bytes.get(1).is_some_and(u8::is_ascii_alphabetic);
    let is_non_numeric_letter = |byte: &u8| byte.is_ascii_alphabetic() && !b"eExXoOTtZzINFinf".contains(byte);
    !starts_like_a_date && !has_radix_prefix && bytes.iter().any(is_non_numeric_letter)
}

/// Whether `bytes` is a UUID.
fn is_uid(bytes: &[u8]) -> bool {
    let is_expected_byte = |(at, byte): (usize, &u8)| match at {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    bytes.len() == 36 && bytes.iter().enumerate().all(is_expected_byte)
}

/// Whether `text` is an IPv4 address or CIDR, which has too many dots to be a number.
fn is_address(text: &str) -> bool {
    let is_number =
        |part: &str| (1..=3).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
    let (address, length) = text.split_once('/').unwrap_or((text, "0"));
    is_number(length) && address.split('.').count() == 4 && address.split('.').all(is_number)
}

/// Returns the position after the closing quote of the quoted string at the start of `text`.
pub(super) fn quote_end(text: &str, quote: u8) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut at = 1;
    loop {
        let byte = bytes.get(at)?;
        if *byte == b'\\' && quote == b'"' {
            at += 2;
        } else if *byte == quote {
            if quote == b'\'' && bytes.get(at + 1) == Some(&quote) {
                at += 2;
            } else {
                return Some(at + 1);
            }
        } else {
            at += 1;
        }
    }
}

/// Writes a double-quoted string, if it ends on the same line and uses only escapes that JSON also has.
pub(super) fn double_quoted(text: &str, out: &mut Vec<u8>) -> Option<()> {
    if quote_end(text, b'"')? != text.len() || !text.is_ascii() {
        return None;
    }
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => match bytes.next()? {
                b'"' | b'\\' | b'n' | b't' | b'r' | b'b' | b'f' => {}
                _ => return None,
            },
            0x20..0x7f => {}
            _ => return None,
        }
    }
    out.extend_from_slice(text.as_bytes());
    Some(())
}

/// Writes a single-quoted string, if it ends on the same line.
pub(super) fn single_quoted(text: &str, out: &mut Vec<u8>) -> Option<()> {
    if text.len() < 2 || quote_end(text, b'\'')? != text.len() {
        return None;
    }
    string(&text[1..text.len() - 1].replace("''", "'"), out)
}
