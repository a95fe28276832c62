//! Parses the field selectors of list and watch requests, and matches objects against them.
//!
//! Each kind supports a fixed set of fields, which [`Selector::check`] enforces.

use std::borrow::Cow;

/// Why a field selector cannot be parsed. The messages are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldSelectorError {
    /// A part has no operator.
    #[error("invalid selector: '{selector}'; can't understand '{part}'")]
    NoOperator {
        /// The whole text.
        selector: String,
        /// The part without an operator.
        part: String,
    },
    /// A backslash precedes a character other than `\`, `,` or `=`.
    #[error("invalid field selector: invalid escape sequence: {0}")]
    Escape(String),
    /// A value contains an unescaped `,` or `=`. The number is the code point of that character.
    #[error("invalid field selector: unescaped character in value: {0}")]
    Unescaped(u32),
    /// Objects of this kind cannot be selected by this field.
    #[error("field label not supported: {0}")]
    NotSupported(String),
    /// The kind supports only `metadata.name` and `metadata.namespace`.
    #[error(
        "{quoted} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
        quoted = crate::bad_value::go_quote(.0)
    )]
    OnlyMetadata(String),
}

/// One condition of a selector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    /// The field, such as `spec.clusterIP`.
    pub field: String,
    /// The value to compare with.
    pub value: String,
    /// Whether the field must differ (`!=`).
    pub negated: bool,
}

/// A list of conditions that must all be met. A selector without conditions matches every object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    /// The conditions.
    pub terms: Vec<Term>,
}

impl Selector {
    /// Parses the text form.
    pub fn parse(text: &str) -> Result<Self, FieldSelectorError> {
        let mut parts = split_parts(text);
        parts.sort_unstable();
        let mut terms = Vec::new();
        for part in parts.into_iter().filter(|p| !p.is_empty()) {
            let Some((field, negated, value)) = split_term(part) else {
                return Err(FieldSelectorError::NoOperator {
                    selector: text.to_owned(),
                    part: part.to_owned(),
                });
            };
            let value = unescape(value)?;
            // A term with neither a field nor a value is ignored.
            if !(field.is_empty() && value.is_empty()) {
                terms.push(Term { field: field.to_owned(), value, negated });
            }
        }
        Ok(Self { terms })
    }

    /// Checks that `kind` supports every field in the selector, and replaces old field names with the current ones.
    pub fn check(&mut self, kind: &str) -> Result<(), FieldSelectorError> {
        for term in &mut self.terms {
            if kind == "Pod" && term.field == "spec.host" {
                "spec.nodeName".clone_into(&mut term.field);
            }
            check_field(kind, &term.field)?;
        }
        Ok(())
    }

    /// Whether an object matches. `value` returns the value of a field of the object, or `""` if the field is missing.
    pub fn matches<'a>(&self, value: impl Fn(&str) -> Cow<'a, str>) -> bool {
        self.terms.iter().all(|term| (value(&term.field) == term.value.as_str()) != term.negated)
    }

    /// Whether every object matches.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// If the selector requires `field` to equal a value, returns that value.
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.terms.iter().find(|t| t.field == field && !t.negated).map(|t| t.value.as_str())
    }
}

/// Returns the selectable fields that are specific to `kind`, such as `spec.type` for a Service, or `None` if it has no such fields.
fn fields_of(kind: &str) -> Option<&'static [&'static str]> {
    Some(match kind {
        "Service" => &["spec.clusterIP", "spec.type"],
        "Secret" => &["type"],
        "Node" => &["spec.unschedulable"],
        "Namespace" => &["status.phase"],
        "Pod" => &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ],
        "Event" => &[
            "involvedObject.kind",
            "involvedObject.namespace",
            "involvedObject.name",
            "involvedObject.uid",
            "involvedObject.apiVersion",
            "involvedObject.resourceVersion",
            "involvedObject.fieldPath",
            "reason",
            "reportingComponent",
            "source",
            "type",
        ],
        "ReplicaSet" => &["status.replicas"],
        _ => return None,
    })
}

fn check_field(kind: &str, field: &str) -> Result<(), FieldSelectorError> {
    let in_metadata = match field {
        "metadata.name" => true,
        "metadata.namespace" => kind != "Node" && kind != "Namespace",
        _ => false,
    };
    if in_metadata {
        return Ok(());
    }
    match fields_of(kind) {
        Some(fields) if fields.contains(&field) => Ok(()),
        Some(_) => Err(FieldSelectorError::NotSupported(field.to_owned())),
        None => Err(FieldSelectorError::OnlyMetadata(field.to_owned())),
    }
}

/// Splits the text at each unescaped comma.
fn split_parts(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut escaped = false;
    for (i, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                parts.push(&text[start..i]);
                start = i + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Splits a condition at its operator. Returns the field, a flag that is true for `!=`, and the value.
fn split_term(part: &str) -> Option<(&str, bool, &str)> {
    for (i, _) in part.char_indices() {
        let rest = &part[i..];
        for (operator, negated) in [("!=", true), ("==", false), ("=", false)] {
            if let Some(value) = rest.strip_prefix(operator) {
                return Some((&part[..i], negated, value));
            }
        }
    }
    None
}

fn unescape(value: &str) -> Result<String, FieldSelectorError> {
    let mut out = String::with_capacity(value.len());
    let mut escaped = false;
    for c in value.chars() {
        match (escaped, c) {
            (true, '\\' | ',' | '=') => {
                out.push(c);
                escaped = false;
            }
            (true, other) => return Err(FieldSelectorError::Escape(format!("\\{other}"))),
            (false, '\\') => escaped = true,
            (false, ',' | '=') => return Err(FieldSelectorError::Unescaped(u32::from(c))),
            (false, other) => out.push(other),
        }
    }
    if escaped {
        return Err(FieldSelectorError::Escape("\\".to_owned()));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("", true)]
    #[case("metadata.name=a", true)]
    #[case("metadata.name==a", true)]
    #[case("metadata.name!=a", false)]
    #[case("spec.type=,metadata.name=a", true)]
    #[case("spec.type!=,metadata.name=a", false)]
    #[case("=", true)]
    #[case("metadata.name=a,,=,!=", true)]
    fn a_selector_matches_if_all_terms_hold(#[case] text: &str, #[case] expected: bool) {
        let selector = Selector::parse(text).unwrap();
        let read = |field: &str| Cow::Borrowed(if field == "metadata.name" { "a" } else { "" });
        assert_eq!(selector.matches(read), expected);
    }

    #[rstest]
    #[case("a", "invalid selector: 'a'; can't understand 'a'")]
    #[case("a=b,c", "invalid selector: 'a=b,c'; can't understand 'c'")]
    #[case("a=\\x", "invalid field selector: invalid escape sequence: \\x")]
    #[case("a=b=c", "invalid field selector: unescaped character in value: 61")]
    fn parse_errors_have_upstream_messages(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(Selector::parse(text).unwrap_err().to_string(), expected);
    }

    #[test]
    fn escaped_characters_belong_to_the_value() {
        let selector = Selector::parse("a=x\\,y\\=z").unwrap();
        assert_eq!(selector.exact("a"), Some("x,y=z"));
    }

    #[rstest]
    #[case("Service", "spec.clusterIP=None", None)]
    #[case("Service", "spec.sessionAffinity=None", Some("field label not supported: spec.sessionAffinity"))]
    #[case(
        "ConfigMap",
        "data=x",
        Some("\"data\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
    )]
    #[case("Pod", "spec.host=n", None)]
    fn check_rejects_fields_that_the_kind_does_not_support(
        #[case] kind: &str,
        #[case] text: &str,
        #[case] expected: Option<&str>,
    ) {
        let mut selector = Selector::parse(text).unwrap();
        let found = selector.check(kind).err().map(|e| e.to_string());
        assert_eq!(found.as_deref(), expected);
    }
}
