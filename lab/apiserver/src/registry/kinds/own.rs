//! Helpers that validate objects of the project's own kinds, such as NodePortRange. The request decoder is less strict with these kinds
//! than with the built-in kinds, so an unknown enum value is first detected here.

use serde::de::DeserializeOwned;
use serde_json::Value;
use service_api::errors::{BadValue, FieldErrors, invalid};

use super::typed;

/// Deserializes a new object into its Rust type and validates it.
pub(super) fn validate_as<T: DeserializeOwned>(
    object: &Value,
    rules: impl FnOnce(&T) -> FieldErrors,
) -> FieldErrors {
    read(object).map_or_else(|field_errors| field_errors, |typed| rules(&typed))
}

/// Deserializes both versions of an updated object into their Rust type and validates the update.
pub(super) fn validate_update_as<T: DeserializeOwned>(
    new: &Value,
    old: &Value,
    rules: impl FnOnce(&T, &T) -> FieldErrors,
) -> FieldErrors {
    match (read(new), typed::read(old)) {
        (Ok(new), Ok(old)) => rules(&new, &old),
        (Err(field_errors), _) | (_, Err(field_errors)) => field_errors,
    }
}

fn read<T: DeserializeOwned>(object: &Value) -> Result<T, FieldErrors> {
    T::deserialize(object).map_err(|error| {
        let spec = object.get("spec").map_or(BadValue::Null, BadValue::json);
        invalid("spec", spec, error.to_string()).into()
    })
}
