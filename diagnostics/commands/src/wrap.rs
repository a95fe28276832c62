//! Breaks text into rows for a terminal.

/// The width to assume for a terminal that does not report its width.
const DEFAULT_WIDTH: usize = 80;

/// The number of columns of standard output, or `None` if it is not a terminal.
pub(crate) fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    Some(if size.ws_col == 0 { DEFAULT_WIDTH } else { size.ws_col.into() })
}

/// Breaks one line of text into rows. The first row has at most `first_width` characters, and each later row has at most `width`.
///
/// A row preferably ends after the last `separator` that fits, such as `"; "`. If the row would then be at most half full, it ends at
/// the last space instead. A word is split only if it is longer than a row.
pub fn wrap<'a>(text: &'a str, separator: &str, first_width: usize, width: usize) -> Vec<&'a str> {
    let mut rows = Vec::new();
    let (mut rest, mut room) = (text, first_width.max(1));
    while let Some((limit, next)) = rest.char_indices().nth(room) {
        // A space just beyond the limit also ends the row.
        let window = &rest[..limit + next.len_utf8()];
        let after_clause = window.rfind(separator).map(|start| start + separator.trim_end().len());
        let after_word = window.rfind(' ').filter(|end| *end > 0);
        let end = after_clause.filter(|end| *end > limit / 2).or(after_word).unwrap_or(limit);
        rows.push(rest[..end].trim_end());
        (rest, room) = (rest[end..].trim_start(), width.max(1));
    }
    if rows.is_empty() || !rest.is_empty() {
        rows.push(rest);
    }
    rows
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::empty("", &[""])]
    #[case::exact_fit("one two 10", &["one two 10"])]
    #[case::at_a_word("one two three four", &["one two", "three four"])]
    #[case::at_a_clause("three; a four", &["three;", "a four"])]
    #[case::clause_too_short("a; two three", &["a; two", "three"])]
    #[case::long_word("a größergrößer", &["a", "größergröß", "er"])]
    fn wrapping_prefers_clauses_and_then_words(#[case] text: &str, #[case] expected: &[&str]) {
        assert_eq!(wrap(text, "; ", 10, 10), expected);
    }
}
