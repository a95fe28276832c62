//! Validates an applied object against the schema, with the error messages of upstream's structured merge.

use std::collections::HashSet;

use serde_json::Value;
use service_api::cut::cut;

use crate::managed_fields::compare::{item_element, key_default};
use crate::managed_fields::set::element_text;
use crate::patch::PatchFieldError;
use crate::patch::go::text as go_text;
use crate::schema::{KindSchema, ListKind, ListType, Scalar, Type};

/// Validates the object in a server-side apply request.
///
/// # Errors
/// Returns the schema violations in upstream's order.
pub(in crate::patch) fn validate(
    kind: &'static KindSchema,
    object: &Value,
) -> Result<(), Vec<PatchFieldError>> {
    let mut errors = SchemaErrors::default();
    for (name, value) in object.as_object().into_iter().flatten() {
        let path = FieldPath { parent: None, segment: Segment::Member(name) };
        match kind.root().field(name) {
            Some((_, field)) => check(&field.ty, value, &path, &mut errors),
            None => errors.push(&path, INVALID, UNDECLARED),
        }
    }
    errors.0.is_empty().ok_or(errors.0)
}

const UNDECLARED: &str = "field not declared in schema";
const INVALID: &str = "FieldValueInvalid";
const TYPE_INVALID: &str = "FieldValueTypeInvalid";
const DUPLICATE: &str = "FieldValueDuplicate";

/// Joins the errors into one message, as upstream does.
pub(in crate::patch) fn join_errors(errors: &[PatchFieldError]) -> String {
    let text = |error: &PatchFieldError| match error.field.as_str() {
        "" => error.detail.clone(),
        field => format!(".{field}: {}", error.detail),
    };
    match errors {
        [one] => text(one),
        many => std::iter::once("errors:".to_owned())
            .chain(many.iter().map(|error| format!("  {}", text(error))))
            .collect::<Vec<_>>()
            .join("\n"),
    }
}

/// The maximum number of errors that are listed.
const MAX_ERRORS: usize = 100;

/// The path of the value that is being checked. It is formatted only for an error, because most values are valid.
struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    segment: Segment<'a>,
}

enum Segment<'a> {
    Member(&'a str),
    Index(usize),
    /// The keys that identify a list item, in upstream's format, such as `[port=80,protocol="TCP"]`.
    Item(&'a str),
}

impl<'a> FieldPath<'a> {
    fn child(&'a self, segment: Segment<'a>) -> FieldPath<'a> {
        FieldPath { parent: Some(self), segment }
    }

    fn text(&self) -> String {
        let parent = self.parent.map_or_else(String::new, FieldPath::text);
        match self.segment {
            Segment::Member(name) => format!("{parent}.{}", cut(name)),
            Segment::Index(at) => format!("{parent}[{at}]"),
            Segment::Item(text) => format!("{parent}{text}"),
        }
    }
}

#[derive(Default)]
struct SchemaErrors(Vec<PatchFieldError>);

impl SchemaErrors {
    fn push(&mut self, path: &FieldPath<'_>, reason: &'static str, detail: &str) {
        match self.0.len() {
            ..MAX_ERRORS => {
                let field = path.text();
                let field = field.trim_prefix('.').to_owned();
                self.0.push(PatchFieldError { field, reason, detail: cut(detail).to_string() });
            }
            MAX_ERRORS => {
                let detail = format!("there are more errors, but only the first {MAX_ERRORS} are listed");
                self.0.push(PatchFieldError { field: String::new(), reason, detail });
            }
            _ => {}
        }
    }
}

fn check(ty: &Type, value: &Value, path: &FieldPath<'_>, errors: &mut SchemaErrors) {
    if value.is_null() {
        return;
    }
    match (ty, value) {
        (Type::Scalar(scalar, _), _) => {
            if let Some(error) = check_scalar(*scalar, value) {
                errors.push(path, TYPE_INVALID, &error);
            }
        }
        (Type::List(list), Value::Array(items)) => check_items(list, items, path, errors),
        (Type::List(_), _) => {
            errors.push(path, TYPE_INVALID, &format!("expected list, got &{{{}}}", go_text(value)));
        }
        (Type::Struct(_), Value::Object(map)) => {
            let Some(struct_type) = ty.as_struct() else { return };
            for (name, value) in map {
                let path = path.child(Segment::Member(name));
                match struct_type.field(name) {
                    Some((_, field)) => check(&field.ty, value, &path, errors),
                    None => errors.push(&path, INVALID, UNDECLARED),
                }
            }
        }
        (Type::Map(map), Value::Object(entries)) => {
            for (name, value) in entries {
                check(&map.value, value, &path.child(Segment::Member(name)), errors);
            }
        }
        (Type::Struct(_) | Type::Map(_), _) => {
            errors.push(path, TYPE_INVALID, &format!("expected map, got &{{{}}}", go_text(value)));
        }
    }
}

fn check_scalar(scalar: Scalar, value: &Value) -> Option<String> {
    match scalar {
        Scalar::String | Scalar::Bytes if !value.is_string() => {
            Some(format!("expected string, got &value.valueUnstructured{{Value:{}}}", go_syntax(value)))
        }
        Scalar::Int32 | Scalar::Int64 | Scalar::Double if !value.is_number() => {
            Some(format!("expected numeric (int or float), got {}", go_type(value)))
        }
        Scalar::Bool if !value.is_boolean() => Some(format!("expected boolean, got &{{{}}}", go_text(value))),
        Scalar::IntOrString | Scalar::Quantity | Scalar::Time | Scalar::MicroTime
            if value.is_object() || value.is_array() =>
        {
            Some(format!("expected any scalar, got &{{{}}}", go_text(value)))
        }
        _ => None,
    }
}

/// The Go type of a decoded JSON value.
fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(n) if n.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

/// A value as Go's `%#v` prints it.
fn go_syntax(value: &Value) -> String {
    match value {
        Value::Object(map) => {
            let members: Vec<String> = map.iter().map(|(k, v)| format!("{k:?}:{}", go_syntax(v))).collect();
            format!("map[string]interface {{}}{{{}}}", members.join(", "))
        }
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(go_syntax).collect();
            format!("[]interface {{}}{{{}}}", items.join(", "))
        }
        other => other.to_string(),
    }
}

fn check_items(list: &ListType, items: &[Value], path: &FieldPath<'_>, errors: &mut SchemaErrors) {
    let mut seen = HashSet::new();
    for (at, item) in items.iter().enumerate() {
        if list.kind == ListKind::Atomic {
            check(&list.item, item, &path.child(Segment::Index(at)), errors);
            continue;
        }
        if let Some(error) = missing_key_error(list, item) {
            errors.push(path, TYPE_INVALID, &format!("element {at}: {error}"));
            continue;
        }
        let element = item_element(list, item);
        let text = element_text(&element);
        if !seen.insert(element) {
            errors.push(path, DUPLICATE, &format!("duplicate entries for key {text}"));
        }
        check(&list.item, item, &path.child(Segment::Item(&text)), errors);
    }
}

/// Returns the reason why an item has no key, or `None` if it has one.
fn missing_key_error(list: &ListType, item: &Value) -> Option<String> {
    match (&list.kind, item) {
        (ListKind::Map(keys), Value::Object(map)) => {
            let struct_type = list.item.as_struct()?;
            let missing = keys
                .iter()
                .find(|key| !map.contains_key(**key) && key_default(struct_type, key).is_none())?;
            Some(format!(
                "associative list with keys has an element that omits key field {missing:?} (and doesn't have default value)"
            ))
        }
        (ListKind::Map(_), Value::Null) => {
            Some("associative list with keys may not have a null element".to_owned())
        }
        (ListKind::Map(_), _) => Some("associative list with keys may not have non-map elements".to_owned()),
        (_, Value::Object(_)) => {
            Some("associative list without keys has an element that's a map type".to_owned())
        }
        (_, Value::Array(_)) => Some("not supported: associative list with lists as elements".to_owned()),
        (_, Value::Null) => {
            Some("associative list without keys has an element that's an explicit null".to_owned())
        }
        _ => None,
    }
}
