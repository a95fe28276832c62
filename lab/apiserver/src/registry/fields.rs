//! Reading and setting fields of objects that are kept as JSON.

use serde_json::{Map, Value};

/// The text at a JSON pointer; empty when there is none.
pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The integer at a JSON pointer; zero when there is none.
pub fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

/// The boolean at a JSON pointer; false when there is none.
pub(crate) fn flag(object: &Value, pointer: &str) -> bool {
    object.pointer(pointer).and_then(Value::as_bool).unwrap_or_default()
}

/// The list at a JSON pointer; empty when there is none.
pub fn list<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Iterates mutably over the list at a JSON pointer. The iterator is empty if there is no list.
pub(crate) fn each_mut<'a>(object: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Whether the field is absent, null, or an empty string, list or map.
pub(crate) fn is_unset(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(Value::Object(fields)) => fields.is_empty(),
        Some(_) => false,
    }
}

/// Returns the object at a path of field names, and creates any missing objects. Returns `None` if a value on the path is neither
/// an object nor null.
pub(crate) fn object_at<'a>(object: &'a mut Value, path: &[&str]) -> Option<&'a mut Map<String, Value>> {
    let mut current = object;
    for field in path {
        let map = current.as_object_mut()?;
        let next = map.entry(*field).or_insert(Value::Null);
        if next.is_null() {
            *next = Value::Object(Map::new());
        }
        current = next;
    }
    current.as_object_mut()
}

/// Sets fields that are absent or null.
pub(crate) fn default_fields<'a>(object: &mut Value, fields: impl IntoIterator<Item = (&'a str, Value)>) {
    let Some(map) = object.as_object_mut() else { return };
    for (field, value) in fields {
        let current = map.entry(field).or_insert(Value::Null);
        if current.is_null() {
            *current = value;
        }
    }
}

/// Sets fields that are absent, null or empty.
pub(crate) fn default_texts<const N: usize>(object: &mut Value, fields: [(&str, &str); N]) {
    let Some(map) = object.as_object_mut() else { return };
    for (field, value) in fields {
        if is_unset(map.get(field)) {
            map.insert(field.to_owned(), Value::String(value.to_owned()));
        }
    }
}

/// Copies a top-level field from `old`, or removes it if `old` does not have it.
pub(crate) fn copy_field(new: &mut Value, old: &Value, field: &str) {
    let Some(map) = new.as_object_mut() else { return };
    match old.get(field) {
        Some(value) => map.insert(field.to_owned(), value.clone()),
        None => map.remove(field),
    };
}

/// Copies a field of `metadata` from `old`, or removes it if `old` does not have it.
pub(crate) fn copy_metadata_field(new: &mut Value, old: &Value, field: &str) {
    let Some(map) = object_at(new, &["metadata"]) else { return };
    match old.get("metadata").and_then(|metadata| metadata.get(field)) {
        Some(value) => map.insert(field.to_owned(), value.clone()),
        None => map.remove(field),
    };
}

/// Sets `metadata.generation`.
pub(crate) fn set_generation(object: &mut Value, generation: i64) {
    if let Some(metadata) = object_at(object, &["metadata"]) {
        metadata.insert("generation".to_owned(), generation.into());
    }
}

/// Sets the generation of `new` to the generation of `old`, plus one if `changed` is set.
pub(crate) fn bump_generation(new: &mut Value, old: &Value, changed: bool) {
    let before = number(old, "/metadata/generation");
    set_generation(new, before + i64::from(changed));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_do_not_overwrite() {
        let mut object = json!({"a": 0, "b": null, "c": ""});
        default_fields(&mut object, [("a", json!(1)), ("b", json!(2)), ("d", json!(3))]);
        default_texts(&mut object, [("c", "x")]);
        assert_eq!(object, json!({"a": 0, "b": 2, "c": "x", "d": 3}));
    }

    #[test]
    fn copy_field_removes_a_field_that_was_absent() {
        let mut new = json!({"status": {"x": 1}, "spec": {}});
        copy_field(&mut new, &json!({"spec": {"y": 1}}), "status");
        copy_field(&mut new, &json!({"spec": {"y": 1}}), "spec");
        assert_eq!(new, json!({"spec": {"y": 1}}));
    }

    #[test]
    fn object_at_creates_paths_without_overwriting_values() {
        let mut object = json!({"a": null, "t": "text"});
        assert!(object_at(&mut object, &["a", "b"]).is_some());
        assert!(object_at(&mut object, &["t", "b"]).is_none());
        assert_eq!(object, json!({"a": {"b": {}}, "t": "text"}));
    }
}
