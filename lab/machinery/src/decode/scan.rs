//! Checks the syntax and the limits of a JSON body before it is decoded. The check builds no value and does not recurse.

use serde::de::IgnoredAny;

/// Go's maximum nesting depth for JSON.
const MAX_DEPTH: usize = 10_000;
/// The maximum number of objects and arrays in a document. Each object or array takes only three bytes of input, but about 2 KiB of memory
/// while the request is processed. Even the largest object that upstream stores (1.5 MiB) stays below this limit.
pub const MAX_CONTAINERS: usize = 1 << 17;

/// Why a text is not accepted as JSON.
#[derive(Debug, thiserror::Error)]
pub enum SyntaxError {
    /// The input ends too early. The message is upstream's, because an empty body is a common mistake.
    #[error("unexpected end of JSON input")]
    End,
    /// Any other syntax error.
    #[error(transparent)]
    Invalid(serde_json::Error),
    /// The input is nested more than 10,000 levels deep.
    #[error("exceeded max depth")]
    Depth,
    /// The input has more than [`MAX_CONTAINERS`] objects and arrays.
    #[error("more than {MAX_CONTAINERS} objects and lists")]
    Containers,
}

/// Checks that `text` is one JSON value within the limits.
pub fn check(text: &[u8]) -> Result<(), SyntaxError> {
    check_limits(text)?;
    match serde_json::from_slice(text) {
        Ok(IgnoredAny) => Ok(()),
        Err(error) if error.is_eof() => Err(SyntaxError::End),
        Err(error) => Err(SyntaxError::Invalid(error)),
    }
}

/// Counts the brackets outside strings.
fn check_limits(text: &[u8]) -> Result<(), SyntaxError> {
    let (mut depth, mut containers, mut in_string) = (0_usize, 0, false);
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'{' | b'[' if depth == MAX_DEPTH => return Err(SyntaxError::Depth),
            b'{' | b'[' if containers == MAX_CONTAINERS => return Err(SyntaxError::Containers),
            b'{' | b'[' => (depth, containers) = (depth + 1, containers + 1),
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("", "unexpected end of JSON input")]
    #[case("{", "unexpected end of JSON input")]
    #[case("{\"a\": \"b", "unexpected end of JSON input")]
    #[case("{\"a\"}", "expected `:` at line 1 column 5")]
    #[case("kind: x", "expected value at line 1 column 1")]
    #[case("{}\nx", "trailing characters at line 2 column 1")]
    fn a_syntax_error_has_a_message(#[case] text: &str, #[case] message: &str) {
        assert_eq!(check(text.as_bytes()).unwrap_err().to_string(), message);
    }

    /// The cursor validates nothing, so it relies on these rejections.
    #[rstest]
    fn invalid_syntax_is_rejected(
        #[values(
            "{]",
            "{\"a\":1,}",
            "[1,]",
            "[1 2]",
            "\"a\nb\"",
            r#""\x""#,
            r#""\u12g4""#,
            "01",
            "-x",
            "1.x",
            "nul1"
        )]
        text: &str,
    ) {
        std::assert_matches!(check(text.as_bytes()), Err(SyntaxError::Invalid(_)));
    }

    #[rstest]
    #[case::invalid_utf8(b"{\"\xff\": \"\xff\"}")]
    #[case::lone_surrogate(br#""\ud800""#)]
    #[case::huge_number(b"1e999")]
    fn what_go_accepts_is_accepted(#[case] text: &[u8]) {
        check(text).unwrap();
    }

    #[test]
    fn a_million_brackets_are_rejected_without_a_stack_overflow() {
        std::assert_matches!(check(&vec![b'['; 1_000_000]), Err(SyntaxError::Depth));
        check(&[vec![b'['; 10_000], vec![b']'; 10_000]].concat()).unwrap();
    }

    #[test]
    fn the_container_limit_ignores_brackets_in_strings() {
        let with_containers = |count: usize| format!("[{}]", vec!["{}"; count - 1].join(","));
        check(with_containers(MAX_CONTAINERS).as_bytes()).unwrap();
        std::assert_matches!(
            check(with_containers(MAX_CONTAINERS + 1).as_bytes()),
            Err(SyntaxError::Containers)
        );
        check(format!(r#"["\\", "\"{}"]"#, "[{".repeat(MAX_CONTAINERS)).as_bytes()).unwrap();
    }
}
