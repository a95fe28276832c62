//! Validates the keys, size and immutability of ConfigMaps.

use serde_json::{Map, Value};
use service_api::errors::{self, FieldErrors, Path};
use service_api::meta::Naming;
use service_api::names::config_map_key;

use super::meta;
use crate::registry::fields::flag;
use crate::registry::strategy::{Strategy, Subresource};

/// The maximum total size of the values, in bytes.
const MAX_SIZE: usize = 1 << 20;

/// The rules of ConfigMap.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConfigMap;

impl Strategy for ConfigMap {
    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = meta::create_errors(obj, Naming::SUBDOMAIN);
        field_errors.extend(data_errors(obj));
        field_errors
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        let mut field_errors = meta::update_errors(new, old);
        if flag(old, "/immutable") {
            if !flag(new, "/immutable") {
                field_errors
                    .push(errors::forbidden("immutable", "field is immutable when `immutable` is set"));
            }
            for field in ["data", "binaryData"] {
                if entries(new, field) != entries(old, field) {
                    field_errors.push(errors::forbidden(field, "field is immutable when `immutable` is set"));
                }
            }
        }
        field_errors.extend(data_errors(new));
        field_errors
    }
}

fn entries<'a>(obj: &'a Value, field: &str) -> Option<&'a Map<String, Value>> {
    obj.get(field).and_then(Value::as_object).filter(|entries| !entries.is_empty())
}

fn data_errors(obj: &Value) -> FieldErrors {
    let mut field_errors = FieldErrors::new();
    let binary = entries(obj, "binaryData");
    let mut size = 0;
    for field in ["data", "binaryData"] {
        let path = Path::root(field);
        for (key, value) in entries(obj, field).into_iter().flatten() {
            let path = path.key(key);
            field_errors.extend(
                config_map_key(key).into_iter().map(|detail| errors::invalid(&path, key.as_str(), detail)),
            );
            if field == "data" && binary.is_some_and(|binary| binary.contains_key(key)) {
                let detail = "duplicate of key present in binaryData";
                field_errors.push(errors::invalid(&path, key.as_str(), detail));
            }
            let length = value.as_str().map_or(0, str::len);
            size += if field == "data" { length } else { length / 4 * 3 };
        }
    }
    if size > MAX_SIZE {
        field_errors.push(errors::too_long("", MAX_SIZE));
    }
    field_errors
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    #[rstest]
    #[case::valid(json!({"data": {"a.b-c_1": "x"}}), 0)]
    #[case::invalid_key(json!({"data": {"a/b": "x"}}), 1)]
    #[case::duplicate_key(json!({"data": {"a": "x"}, "binaryData": {"a": "eA=="}}), 1)]
    #[case::too_large(json!({"data": {"a": "x".repeat(MAX_SIZE + 1)}}), 1)]
    fn data_validation_checks_keys_and_size(#[case] object: Value, #[case] error_count: usize) {
        assert_eq!(data_errors(&object).len(), error_count);
    }

    #[test]
    fn an_immutable_config_map_rejects_changes() {
        let meta = json!({"name": "c", "namespace": "default", "resourceVersion": "1"});
        let old = json!({"metadata": meta, "immutable": true, "data": {"a": "1"}});
        let same = old.clone();
        assert_eq!(ConfigMap.validate_update(&same, &old, Subresource::None), []);
        let other = json!({"metadata": meta, "data": {"a": "2"}});
        let fields: Vec<String> = ConfigMap
            .validate_update(&other, &old, Subresource::None)
            .into_iter()
            .map(|error| error.field)
            .collect();
        assert_eq!(fields, ["immutable", "data"]);
    }
}
