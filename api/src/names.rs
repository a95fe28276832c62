//! Validation of names, labels and ports. Each function returns upstream's error messages, and returns no messages if the input is valid.
//!
//! The rules are at <https://kubernetes.io/docs/concepts/overview/working-with-objects/names/>.

const LABEL_FORMAT: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN_FORMAT: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const QUALIFIED_FORMAT: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const LABEL_VALUE_FORMAT: &str = "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?";
const CONFIG_MAP_KEY_FORMAT: &str = "[-._a-zA-Z0-9]+";

const QUALIFIED_MESSAGE: &str = "must consist of alphanumeric characters, '-', '_' or '.', \
    and must start and end with an alphanumeric character";

/// A function that returns the errors in a name.
pub type NameRule = fn(&str) -> Vec<String>;

fn too_long(length: usize) -> String {
    format!("must be no more than {length} characters")
}

fn too_long_bytes(length: usize) -> String {
    format!("must be no more than {length} bytes")
}

fn regex_mismatch_message(explanation: &str, format: &str, examples: &[&str]) -> String {
    if examples.is_empty() {
        return format!("{explanation} (regex used for validation is '{format}')");
    }
    let examples: Vec<_> = examples.iter().map(|e| format!("'{e}', ")).collect();
    format!("{explanation} (e.g. {}regex used for validation is '{format}')", examples.join(" or "))
}

fn is_lower_alphanumeric(b: u8) -> bool {
    b.is_ascii_lowercase() || b.is_ascii_digit()
}

fn is_label(s: &str) -> bool {
    let bytes = s.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else {
        return false;
    };
    is_lower_alphanumeric(*first)
        && is_lower_alphanumeric(*last)
        && bytes.iter().all(|b| is_lower_alphanumeric(*b) || *b == b'-')
}

fn is_subdomain(s: &str) -> bool {
    s.split('.').all(is_label)
}

fn is_qualified_part(s: &str) -> bool {
    let bytes = s.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else {
        return false;
    };
    first.is_ascii_alphanumeric()
        && last.is_ascii_alphanumeric()
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// Checks that `name` is a lowercase RFC 1123 label of at most 63 characters.
pub fn dns_label(name: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if name.len() > 63 {
        messages.push(too_long(63));
    }
    if !is_label(name) {
        if is_subdomain(name) {
            messages.push("must not contain dots".to_owned());
        } else {
            messages.push(regex_mismatch_message(
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character",
                LABEL_FORMAT,
                &["my-name", "123-abc"],
            ));
        }
    }
    messages
}

/// Checks that `name` is a lowercase RFC 1123 subdomain of at most 253 characters.
pub fn dns_subdomain(name: &str) -> Vec<String> {
    subdomain(name, too_long(253))
}

fn subdomain(name: &str, too_long_message: String) -> Vec<String> {
    let mut messages = Vec::new();
    if name.len() > 253 {
        messages.push(too_long_message);
    }
    if !is_subdomain(name) {
        messages.push(regex_mismatch_message(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character",
            SUBDOMAIN_FORMAT,
            &["example.com"],
        ));
    }
    messages
}

/// Checks that `name` can be a segment of a URL path.
pub fn path_segment(name: &str) -> Vec<String> {
    match name {
        "." => return vec!["may not be '.'".to_owned()],
        ".." => return vec!["may not be '..'".to_owned()],
        _ => {}
    }
    ['/', '%'].into_iter().filter(|c| name.contains(*c)).map(|c| format!("may not contain '{c}'")).collect()
}

/// Validates a fully qualified domain name, which has at least two labels and may end with a dot. Returns the first error, together with
/// the part of the name that it applies to. An empty name is accepted.
pub fn fully_qualified_domain(name: &str) -> Option<(String, String)> {
    if name.is_empty() {
        return None;
    }
    let name = name.trim_suffix('.');
    let reject = |part: &str, messages: &[String]| Some((part.to_owned(), messages.join(",")));
    let messages = dns_subdomain(name);
    if !messages.is_empty() {
        return reject(name, &messages);
    }
    if !name.contains('.') {
        let explanation = "should be a domain with at least two segments separated by dots";
        return reject(name, &[explanation.to_owned()]);
    }
    name.split('.')
        .map(|label| (label, dns_label(label)))
        .find(|(_, messages)| !messages.is_empty())
        .and_then(|(label, messages)| reject(label, &messages))
}

/// Validates a label or annotation key: a name, optionally preceded by a DNS prefix and a slash.
pub fn qualified_name(name: &str) -> Vec<String> {
    let examples = ["MyName", "my.name", "123-abc"];
    let parts: Vec<&str> = name.split('/').collect();
    let mut messages = Vec::new();
    let part = match parts.as_slice() {
        [part] => *part,
        [prefix, part] => {
            if prefix.is_empty() {
                messages.push("prefix part must be non-empty".to_owned());
            } else {
                let prefixed = subdomain(prefix, too_long_bytes(253));
                messages.extend(prefixed.iter().map(|f| format!("prefix part {f}")));
            }
            *part
        }
        _ => {
            return vec![format!(
                "a valid label key {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
                regex_mismatch_message(QUALIFIED_MESSAGE, QUALIFIED_FORMAT, &examples)
            )];
        }
    };
    if part.is_empty() {
        messages.push("name part must be non-empty".to_owned());
    } else if part.len() > 63 {
        messages.push(format!("name part {}", too_long_bytes(63)));
    }
    if !is_qualified_part(part) {
        messages.push(format!(
            "name part {}",
            regex_mismatch_message(QUALIFIED_MESSAGE, QUALIFIED_FORMAT, &examples)
        ));
    }
    messages
}

/// Validates the value of a label.
pub fn label_value(value: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if value.len() > 63 {
        messages.push(too_long_bytes(63));
    }
    if !value.is_empty() && !is_qualified_part(value) {
        messages.push(regex_mismatch_message(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character",
            LABEL_VALUE_FORMAT,
            &["MyValue", "my_value", "12345"],
        ));
    }
    messages
}

/// Validates a port name according to RFC 6335 (IANA service names).
pub fn port_name(name: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if name.len() > 15 {
        messages.push(too_long(15));
    }
    if name.is_empty() || !name.bytes().all(|b| is_lower_alphanumeric(b) || b == b'-') {
        messages.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".to_owned());
    }
    if !name.bytes().any(|b| b.is_ascii_lowercase()) {
        messages.push("must contain at least one letter (a-z)".to_owned());
    }
    if name.contains("--") {
        messages.push("must not contain consecutive hyphens".to_owned());
    }
    if name.starts_with('-') || name.ends_with('-') {
        messages.push("must not begin or end with a hyphen".to_owned());
    }
    messages
}

/// Checks that `port` is between 1 and 65535.
pub fn port_number(port: i32) -> Vec<String> {
    if (1..=65535).contains(&port) {
        Vec::new()
    } else {
        vec!["must be between 1 and 65535, inclusive".to_owned()]
    }
}

/// Validates a key of a ConfigMap.
pub fn config_map_key(key: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if key.len() > 253 {
        messages.push(too_long(253));
    }
    let has_valid_characters =
        !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if !has_valid_characters {
        messages.push(regex_mismatch_message(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
            CONFIG_MAP_KEY_FORMAT,
            &["key.name", "KEY_NAME", "key-name"],
        ));
    }
    if key == "." {
        messages.push("must not be '.'".to_owned());
    }
    if key == ".." {
        messages.push("must not be '..'".to_owned());
    } else if key.starts_with("..") {
        messages.push("must not start with '..'".to_owned());
    }
    messages
}

/// Rewrites a `generateName` so that a trailing dash does not fail validation. As in upstream, the dash and the character before it are
/// replaced with one `a`. The dash is harmless, because the generated suffix will follow it.
pub fn without_trailing_dash(prefix: &str) -> String {
    if prefix.len() > 1 && prefix.ends_with('-') {
        let mut masked_prefix: String = prefix.chars().collect();
        masked_prefix.pop();
        masked_prefix.pop();
        masked_prefix.push('a');
        masked_prefix
    } else {
        prefix.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("a", true)]
    #[case("a-1", true)]
    #[case("1a", true)]
    #[case("", false)]
    #[case("-a", false)]
    #[case("a-", false)]
    #[case("A", false)]
    #[case("a.b", false)]
    fn dns_label_accepts_only_rfc_1123_labels(#[case] name: &str, #[case] is_valid: bool) {
        assert_eq!(dns_label(name).is_empty(), is_valid, "{:?}", dns_label(name));
    }

    #[test]
    fn a_dot_in_a_label_has_its_own_message() {
        assert_eq!(dns_label("a.b"), ["must not contain dots"]);
        assert_eq!(dns_label(&"a".repeat(64)), ["must be no more than 63 characters"]);
        let long = format!("{}.b", "a".repeat(64));
        assert_eq!(dns_label(&long).len(), 2);
    }

    #[rstest]
    #[case("a/b", 0)]
    #[case("/b", 1)]
    #[case("a/", 2)]
    #[case("A_/b", 1)]
    #[case("a/b/c", 1)]
    #[case("", 2)]
    fn qualified_name_reports_each_violation(#[case] name: &str, #[case] error_count: usize) {
        assert_eq!(qualified_name(name).len(), error_count, "{:?}", qualified_name(name));
    }

    #[rstest]
    #[case("a-1", 0)]
    #[case("12", 1)]
    #[case("a--b", 1)]
    #[case("", 2)]
    #[case("-", 2)]
    fn port_name_reports_each_violation(#[case] name: &str, #[case] error_count: usize) {
        assert_eq!(port_name(name).len(), error_count, "{:?}", port_name(name));
    }

    #[rstest]
    #[case("web-", "wea")]
    #[case("-", "-")]
    #[case("web", "web")]
    fn trailing_dashes_are_masked(#[case] prefix: &str, #[case] masked: &str) {
        assert_eq!(without_trailing_dash(prefix), masked);
    }

    #[rstest]
    #[case("a.b", None)]
    #[case("a.b.", None)]
    #[case("foo.", Some("foo"))]
    #[case("*.b", Some("*.b"))]
    fn fully_qualified_domain_returns_the_invalid_part(#[case] name: &str, #[case] rejected: Option<&str>) {
        let part = fully_qualified_domain(name).map(|(part, _)| part);
        assert_eq!(part.as_deref(), rejected);
    }

    #[test]
    fn an_overlong_domain_label_is_reported_without_the_rest_of_the_name() {
        let label = "a".repeat(64);
        let found = fully_qualified_domain(&format!("{label}.b"));
        let explanation = "must be no more than 63 characters".to_owned();
        assert_eq!(found, Some((label, explanation)));
    }

    #[rstest]
    #[case("a", 0)]
    #[case("..a", 1)]
    #[case(".", 1)]
    #[case("a b", 1)]
    fn config_map_key_rejects_invalid_keys(#[case] key: &str, #[case] error_count: usize) {
        assert_eq!(config_map_key(key).len(), error_count);
    }
}
