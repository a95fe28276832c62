//! Validates `metadata` for the kinds that are handled as plain JSON.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use service_api::errors::{self, FieldErrors};
use service_api::meta::{
    Naming, validate_object_meta, validate_object_meta_update, validate_object_meta_update_common,
};

/// Validates the metadata of a new object.
pub(super) fn create_errors(object: &Value, naming: Naming) -> FieldErrors {
    match parse_metadata(object) {
        Ok(metadata) => validate_object_meta(&metadata, naming),
        Err(field_errors) => field_errors,
    }
}

/// Validates the metadata of an update.
pub(super) fn update_errors(new: &Value, old: &Value) -> FieldErrors {
    match (parse_metadata(new), parse_metadata(old)) {
        (Ok(new), Ok(old)) => validate_object_meta_update(&new, &old),
        (Err(field_errors), _) | (_, Err(field_errors)) => field_errors,
    }
}

/// Validates the metadata of an update with only the checks that all kinds share. Use it for kinds that have no metadata validation of
/// their own. Unlike [`update_errors`], it reports each error only once.
pub(super) fn common_update_errors(new: &Value, old: &Value) -> FieldErrors {
    match (parse_metadata(new), parse_metadata(old)) {
        (Ok(new), Ok(old)) => validate_object_meta_update_common(&new, &old),
        (Err(field_errors), _) | (_, Err(field_errors)) => field_errors,
    }
}

fn parse_metadata(object: &Value) -> Result<ObjectMeta, FieldErrors> {
    use serde::Deserialize;
    match object.get("metadata") {
        Some(metadata) => ObjectMeta::deserialize(metadata)
            .map_err(|error| errors::internal("metadata", error.to_string()).into()),
        None => Ok(ObjectMeta::default()),
    }
}
