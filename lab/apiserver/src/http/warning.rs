//! Writes `Warning` headers (RFC 7234, code 299). Both successful responses and error responses can have them.

use std::collections::HashSet;

use http::header::{HeaderMap, HeaderValue, WARNING};

/// Formats a warning as the value of one header.
fn header_value(text: &str) -> Option<HeaderValue> {
    let mut out = String::with_capacity(text.len() + 10);
    out.push_str("299 - \"");
    for c in text.chars() {
        match c {
            '"' | '\\' => {
                out.push('\\');
                out.push(c);
            }
            c if c.is_control() => out.push(' '),
            c => out.push(c),
        }
    }
    out.push('"');
    HeaderValue::from_bytes(out.as_bytes()).ok()
}

/// The maximum number of characters in all warnings together. Upstream has the same limit.
const MAX_TOTAL: usize = 4096;
/// The number of characters to which each warning is truncated if the total is too long.
const TRUNCATED_LENGTH: usize = 256;

/// Adds a header for each distinct warning. As in kube-apiserver, if the warnings together are too long, each warning is truncated
/// and the last warnings are omitted.
pub(crate) fn append(headers: &mut HeaderMap, texts: &[String]) {
    let mut seen = HashSet::new();
    let distinct = || texts.iter().filter(|text| !text.is_empty());
    let mut total = 0_usize;
    // Counting stops as soon as the total exceeds the limit.
    let is_within_limit = distinct().all(|text| {
        total += if seen.insert(text) { text.chars().take(MAX_TOTAL + 1).count() } else { 0 };
        total <= MAX_TOTAL
    });
    let (mut seen, mut written) = (HashSet::new(), 0);
    for text in distinct() {
        if written >= MAX_TOTAL && !is_within_limit {
            return;
        }
        if !seen.insert(text) {
            continue;
        }
        let text: String =
            text.chars().take(if is_within_limit { MAX_TOTAL } else { TRUNCATED_LENGTH }).collect();
        written += text.chars().count();
        if let Some(value) = header_value(&text) {
            headers.append(WARNING, value);
        }
    }
}

/// Inserts a warning before the existing ones.
pub(crate) fn prepend(headers: &mut HeaderMap, text: &str) {
    let rest: Vec<HeaderValue> = headers.get_all(WARNING).iter().cloned().collect();
    headers.remove(WARNING);
    for value in header_value(text).into_iter().chain(rest) {
        headers.append(WARNING, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_truncated_when_the_total_is_too_long() {
        let texts: Vec<String> = (0..10_000).map(|at| format!("{at} {}", "x".repeat(1000))).collect();
        let mut headers = HeaderMap::new();
        append(&mut headers, &texts);
        let all: Vec<&HeaderValue> = headers.get_all(WARNING).iter().collect();
        assert_eq!(all.len(), 16);
        assert!(all.iter().all(|value| value.len() == 256 + 8));
        // A single warning within the total limit is not truncated.
        let mut headers = HeaderMap::new();
        append(&mut headers, &texts[..1]);
        assert_eq!(headers[WARNING].len(), 1002 + 8);
    }

    #[test]
    fn warnings_are_quoted_and_deduplicated() {
        let mut headers = HeaderMap::new();
        append(&mut headers, &["unknown field \"a\"".to_owned(), "x".to_owned(), "x".to_owned()]);
        let all: Vec<_> = headers.get_all(WARNING).iter().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(all, ["299 - \"unknown field \\\"a\\\"\"", "299 - \"x\""]);
    }
}
