//! Converts YAML bodies to JSON. Keys are sorted, as in Go's converter.

use serde_json::Value;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{DuplicateKeyPolicy, Error};

/// The number of bytes that aliases may add, in addition to an allowance that grows with the document's length.
const ALIAS_EXTRA_BYTES: usize = 64 << 10;
/// The number of values that aliases may add, in addition to an allowance that grows with the document's length.
const ALIAS_EXTRA_VALUES: usize = 10_000;

/// The maximum nesting depth of a document. The parser recurses for each level, and a thread has a stack of 2 MiB.
const MAX_DEPTH: usize = 64;

/// Converts a YAML document to JSON. Also returns Go's message for the first duplicate key, if there is one.
///
/// If a key appears several times, the last value wins.
///
/// # Errors
/// Returns the parser's message if the body is not valid YAML.
pub fn to_json(body: &[u8]) -> Result<(Vec<u8>, Vec<String>), String> {
    let text = std::str::from_utf8(body).map_err(|_| "yaml: invalid leading UTF-8 octet".to_owned())?;
    let text = first_document(text);
    let mut duplicate_key_errors = Vec::new();
    let value = match parse(text, DuplicateKeyPolicy::Error) {
        Err(Error::DuplicateMappingKey { key, location }) => {
            duplicate_key_errors.push(format!(
                "{DUPLICATE_KEY_PREFIX}line {}: key {:?} already set in map",
                location.line(),
                key.unwrap_or_default()
            ));
            parse(text, DuplicateKeyPolicy::LastWins)
        }
        other => other,
    };
    let value = value.map_err(|error| describe_error(&error))?;
    let json = serde_json::to_vec(&value).map_err(|e| e.to_string())?;
    Ok((json, duplicate_key_errors))
}

/// The prefix of a duplicate-key message when it is reported as an error.
const DUPLICATE_KEY_PREFIX: &str = "yaml: unmarshal errors:\n  ";

/// Converts a strict decoding error to the text of a `Warning` header.
pub(crate) fn warning(finding: String) -> String {
    match finding.strip_prefix(DUPLICATE_KEY_PREFIX) {
        Some(text) => text.to_owned(),
        None => finding,
    }
}

/// Describes a parse error. Errors about limits and aliases use Go's messages. Other errors use the parser's message.
fn describe_error(error: &Error) -> String {
    match error {
        Error::AliasError { error, .. } => describe_error(error),
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } => {
            format!("yaml: exceeded max depth of {MAX_DEPTH}")
        }
        Error::Budget {
            breach: BudgetBreach::ScalarBytes { .. } | BudgetBreach::RecordedAnchorBytes { .. },
            ..
        }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasReplayCounterOverflow { .. }
        | Error::AliasReplayStackDepthExceeded { .. }
        | Error::AliasExpansionLimitExceeded { .. } => {
            "yaml: document contains excessive aliasing".to_owned()
        }
        Error::Budget { .. } => "yaml: document has too many nodes, anchors, aliases or merges".to_owned(),
        Error::RecursiveReferencesRequireWeakTypes { location } => {
            format!("yaml: line {}: an anchor's value contains itself", location.line())
        }
        Error::NonFiniteFloat { value, location } => {
            format!("yaml: line {}: json: unsupported value: {value}", location.line())
        }
        other => format!("yaml: {}", service_yaml::describe(other)),
    }
}

/// Returns the first YAML document of `text`. It ends before a `...` line, or before the `---` line that starts a second document.
fn first_document(text: &str) -> &str {
    let is_marker = |line: &str, marker: &str| {
        line.strip_prefix(marker).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t']))
    };
    let (mut at, mut has_content, mut has_start_marker) = (0, false, false);
    for line in text.split_inclusive('\n') {
        let bare = line.trim_end_matches(['\n', '\r']);
        if is_marker(bare, "...") && has_content {
            return &text[..at];
        }
        if is_marker(bare, "---") {
            if has_content || has_start_marker {
                return &text[..at];
            }
            has_start_marker = true;
            has_content = bare.len() > 4 && !bare[4..].trim_start().starts_with('#');
        } else if !has_content {
            let content = bare.trim_start();
            has_content = !(content.is_empty() || content.starts_with('#') || bare.starts_with('%'));
        }
        at += line.len();
    }
    text
}

fn parse(text: &str, duplicate_keys: DuplicateKeyPolicy) -> Result<Value, Error> {
    let length = text.len();
    // Each alias expands to the size of its anchor, so the total expansion is limited in proportion to the body's length.
    let options = serde_saphyr::options! {
        duplicate_keys: duplicate_keys,
        budget: serde_saphyr::budget! {
            max_depth: MAX_DEPTH,
            max_total_scalar_bytes: 4 * length + ALIAS_EXTRA_BYTES,
            max_recorded_anchor_bytes: 4 * length + ALIAS_EXTRA_BYTES,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: length + ALIAS_EXTRA_VALUES },
    };
    service_yaml::parse(text, options)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("b: 1\na: x\n", r#"{"a":"x","b":1}"#)]
    #[case("80: x\n", r#"{"80":"x"}"#)]
    #[case("a: yes\nb: \"yes\"\n", r#"{"a":true,"b":"yes"}"#)]
    #[case("a: &x {b: 1}\nc: *x\n", r#"{"a":{"b":1},"c":{"b":1}}"#)]
    #[case("a: 1.5\nb: 0x10\nc: ~\n", r#"{"a":1.5,"b":16,"c":null}"#)]
    #[case("{\"a\": [1, 2]}", r#"{"a":[1,2]}"#)]
    #[case("port: 0120\ncommit: 12e3456\n", r#"{"commit":"12e3456","port":80}"#)]
    #[case(&format!("ports:\n{}- 80\n", "# - 81\n".repeat(33)), r#"{"ports":[80]}"#)]
    #[case(&format!("[&x 1{}]", ",*x".repeat(200)), &format!("[1{}]", ",1".repeat(200)))]
    #[case("port: 80.0\n", r#"{"port":80}"#)]
    #[case("a: 1\n---\nb: 2\n", r#"{"a":1}"#)]
    #[case("# note\n---\na: 1\n--- # next\nb: [\n", r#"{"a":1}"#)]
    #[case("---\n# none\n---\na: 1\n", "null")]
    #[case("a: |\n  x\n  ---\n  y\n...\nb: 2\n", r#"{"a":"x\n---\ny\n"}"#)]
    fn the_first_document_is_converted_to_json(#[case] yaml: &str, #[case] json: &str) {
        let (text, duplicate_key_errors) = to_json(yaml.as_bytes()).unwrap();
        assert_eq!(String::from_utf8(text).unwrap(), json);
        assert!(duplicate_key_errors.is_empty());
    }

    #[test]
    fn the_last_duplicate_key_wins() {
        let (text, duplicate_key_errors) = to_json(b"a: 1\nb: 2\na: 3\n").unwrap();
        assert_eq!(text, br#"{"a":3,"b":2}"#);
        assert_eq!(duplicate_key_errors, ["yaml: unmarshal errors:\n  line 3: key \"a\" already set in map"]);
        assert_eq!(warning(duplicate_key_errors[0].clone()), "line 3: key \"a\" already set in map");
    }

    #[test]
    fn excessive_alias_expansion_is_rejected() {
        let mut lines = vec!["a0: &a0 x".to_owned()];
        for at in 1..8 {
            let uses = vec![format!("*a{}", at - 1); 10].join(",");
            lines.push(format!("a{at}: &a{at} [{uses}]"));
        }
        let excessive = "yaml: document contains excessive aliasing";
        assert_eq!(to_json(lines.join("\n").as_bytes()).unwrap_err(), excessive);
        let long = format!("a: &a {}\nb: [{}]\n", "x".repeat(50_000), vec!["*a"; 90].join(","));
        assert_eq!(to_json(long.as_bytes()).unwrap_err(), excessive);
    }

    #[test]
    fn a_document_with_too_many_anchors_is_rejected() {
        let many: Vec<String> = (0..80_000).map(|at| format!("k{at}: &a{at} x")).collect();
        let error = to_json(many.join("\n").as_bytes()).unwrap_err();
        assert!(error.starts_with("yaml: document has too many nodes, anchors"), "{error}");
    }

    #[rstest]
    #[case::lists("[", "]")]
    #[case::maps("{a: ", "}")]
    #[case::both("[{b: ", "}]")]
    fn nesting_depth_is_limited(#[case] open: &'static str, #[case] close: &'static str) {
        let nested = |depth: usize| format!("a: {}1{}", open.repeat(depth), close.repeat(depth));
        let levels = open.matches(['[', '{']).count();
        // Three quarters of a thread's default stack are enough, even in an unoptimized build.
        let builder = std::thread::Builder::new().stack_size(3 << 19);
        let parser = builder.spawn(move || to_json(nested((MAX_DEPTH - 1) / levels).as_bytes())).unwrap();
        assert!(parser.join().unwrap().is_ok());
        let nested = |depth: usize| format!("a: {}1{}", open.repeat(depth), close.repeat(depth));
        let error = to_json(nested(MAX_DEPTH).as_bytes()).unwrap_err();
        assert_eq!(error, "yaml: exceeded max depth of 64");
        assert!(to_json(nested(100_000).as_bytes()).is_err());
    }

    #[rstest]
    #[case("a: [", "yaml: ")]
    #[case("a: b: c", "yaml: ")]
    #[case("a: *b", "yaml: ")]
    #[case("b: 1\na: &a [*a]", "yaml: line 2: an anchor's value contains itself")]
    #[case("a: .nan", "yaml: line 1: json: unsupported value: .nan")]
    fn invalid_yaml_is_rejected(#[case] yaml: &str, #[case] expected_prefix: &str) {
        let found = to_json(yaml.as_bytes()).unwrap_err();
        assert!(found.starts_with(expected_prefix), "{found}");
    }
}
