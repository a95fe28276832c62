//! Converts between JSON and the `k8s-openapi` types, for the kinds whose rules are written for those types.
//!
//! A condition without a transition time has `null` in JSON, which the Rust types do not accept. While an object is held in its Rust
//! type, the missing time is represented as in Go: as the first instant of year 1.

use std::borrow::Cow;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use service_api::errors::{self, FieldErrors};
use service_api::object::complete;

use crate::registry::object::{carry_meta, carry_system_fields};
use crate::registry::strategy::Findings;

const CONDITIONS: &str = "/status/conditions";
const TRANSITION: &str = "lastTransitionTime";
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// Converts missing transition times from one representation to the other.
fn convert_missing_times(object: &mut Value, from: &Value, to: &Value) {
    let conditions = object.pointer_mut(CONDITIONS).and_then(Value::as_array_mut);
    for time in conditions.into_iter().flatten().filter_map(|condition| condition.get_mut(TRANSITION)) {
        if time == from {
            time.clone_from(to);
        }
    }
}

fn deserialize<T: DeserializeOwned>(object: &Value) -> Result<T, serde_json::Error> {
    let conditions = object.pointer(CONDITIONS).and_then(Value::as_array);
    let lacks_time = |condition: &Value| condition.get(TRANSITION).is_some_and(Value::is_null);
    let mut object = Cow::Borrowed(object);
    if conditions.is_some_and(|conditions| conditions.iter().any(lacks_time)) {
        convert_missing_times(object.to_mut(), &Value::Null, &NO_TIME.into());
    }
    T::deserialize(&*object)
}

/// Deserializes the object into its type.
///
/// # Errors
/// If deserialization fails. The error is internal, because the request decoder should already have rejected such an object.
pub(super) fn read<T: DeserializeOwned>(object: &Value) -> Result<T, FieldErrors> {
    deserialize(object).map_err(|error| errors::internal("", error.to_string()).into())
}

/// Deserializes the object into its Rust type, edits it, and serializes it again. An object that cannot be deserialized is left
/// unchanged, and validation rejects it later.
pub(super) fn edit<T: DeserializeOwned + Serialize>(object: &mut Value, change: impl FnOnce(&mut T)) {
    let Ok(mut typed) = deserialize(object) else { return };
    change(&mut typed);
    write(object, &typed);
}

/// Edits the new version of an object, with both versions deserialized.
pub(super) fn edit_update<T: DeserializeOwned + Serialize>(
    new: &mut Value,
    old: &Value,
    change: impl FnOnce(&mut T, &T),
) {
    let (Ok(mut typed), Ok(before)) = (deserialize(new), deserialize(old)) else { return };
    change(&mut typed, &before);
    write(new, &typed);
}

/// Replaces the JSON with the typed object, serialized as Go would serialize it.
pub(super) fn write<T: Serialize>(object: &mut Value, typed: &T) {
    let Ok(mut value) = serde_json::to_value(typed) else { return };
    for field in ["apiVersion", "kind"] {
        if let (Some(existing), Some(out)) = (object.get(field), value.as_object_mut()) {
            out.insert(field.to_owned(), existing.clone());
        }
    }
    let kind = value.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
    complete(&kind, &mut value);
    convert_missing_times(&mut value, &NO_TIME.into(), &Value::Null);
    *object = value;
}

/// Prepares and validates a new object. The object is deserialized once and serialized once for both steps together.
pub(super) fn check_create<T: DeserializeOwned + Serialize>(
    object: &mut Value,
    prepare: impl FnOnce(&mut T),
    validator: impl FnOnce(&T) -> Findings,
) -> Findings {
    let prepare = |new: &mut T| {
        prepare(new);
        Ok::<(), !>(())
    };
    match allocate_create(object, prepare, validator) {
        Ok(findings) => findings,
        Err(never) => match never {},
    }
}

/// Like [`check_create`], but the preparation can fail.
///
/// # Errors
/// Any error that `allocate` returns.
pub(super) fn allocate_create<T: DeserializeOwned + Serialize, E>(
    object: &mut Value,
    allocate: impl FnOnce(&mut T) -> Result<(), E>,
    validator: impl FnOnce(&T) -> Findings,
) -> Result<Findings, E> {
    let mut typed = match read(object) {
        Ok(typed) => typed,
        Err(field_errors) => return Ok(Findings { faults: field_errors, warnings: Vec::new() }),
    };
    allocate(&mut typed)?;
    write(object, &typed);
    Ok(validator(&typed))
}

/// Copies the system fields from `old`, then prepares and validates the update. Each version is deserialized once, and the new
/// version is serialized once.
pub(super) fn check_update<T: DeserializeOwned + Serialize>(
    new: &mut Value,
    old: &Value,
    prepare: impl FnOnce(&mut T, &T),
    validator: impl FnOnce(&T, &T) -> Findings,
) -> Findings {
    let prepare = |new: &mut T, old: &T| {
        prepare(new, old);
        Ok::<(), !>(())
    };
    match allocate_update(new, old, prepare, validator) {
        Ok(findings) => findings,
        Err(never) => match never {},
    }
}

/// Like [`check_update`], but the preparation can fail.
///
/// # Errors
/// Any error that `allocate` returns.
pub(super) fn allocate_update<T: DeserializeOwned + Serialize, E>(
    new: &mut Value,
    old: &Value,
    allocate: impl FnOnce(&mut T, &T) -> Result<(), E>,
    validator: impl FnOnce(&T, &T) -> Findings,
) -> Result<Findings, E> {
    carry_meta(new, old, "generation");
    carry_system_fields(new, old);
    let (mut typed, before) = match (read(new), read(old)) {
        (Ok(typed), Ok(before)) => (typed, before),
        (Err(field_errors), _) | (_, Err(field_errors)) => {
            return Ok(Findings { faults: field_errors, warnings: Vec::new() });
        }
    };
    allocate(&mut typed, &before)?;
    write(new, &typed);
    Ok(validator(&typed, &before))
}

/// Deserializes an object and validates it.
pub(super) fn validate_as<T: DeserializeOwned>(
    object: &Value,
    rules: impl FnOnce(&T) -> FieldErrors,
) -> FieldErrors {
    read(object).map_or_else(|field_errors| field_errors, |typed| rules(&typed))
}
