//! Reads from a slice's managed fields whether a controller wrote its endpoints. This module does no I/O.
//!
//! `endpoints` is an atomic list, so whoever changes any endpoint becomes the field manager of the whole list.

use serde::Deserialize;
use serde::de::IgnoredAny;
use service_api::keys;
use service_client::objects::list;

/// The field managers of upstream's EndpointSlice controller and of ours.
const CONTROLLERS: [&str; 2] = [keys::UPSTREAM_MANAGER, keys::USER_AGENT];

/// A slice, reduced to its identity and its field managers.
#[derive(Debug, Deserialize)]
pub struct SliceAuthors {
    /// Its metadata.
    pub metadata: Metadata,
}

/// The metadata of [`SliceAuthors`].
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    /// The name of the slice.
    pub name: String,
    /// The version of the slice.
    pub resource_version: String,
    #[serde(deserialize_with = "list")]
    managed_fields: Vec<Entry>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Entry {
    manager: String,
    fields_v1: Fields,
}

#[derive(Debug, Default, Deserialize)]
struct Fields {
    #[serde(rename = "f:endpoints")]
    endpoints: Option<IgnoredAny>,
}

impl SliceAuthors {
    /// Whether only controllers manage the endpoints. Returns `None` if the managed fields do not say.
    #[must_use]
    pub fn are_controllers(&self) -> Option<bool> {
        let managers =
            self.metadata.managed_fields.iter().filter(|entry| entry.fields_v1.endpoints.is_some());
        managers.map(|entry| CONTROLLERS.contains(&entry.manager.as_str())).min()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn owns(manager: &str, field: &str) -> Value {
        json!({"manager": manager, "fieldsV1": {field: {}}})
    }

    #[rstest::rstest]
    #[case(json!([owns("kube-controller-manager", "f:endpoints"), owns("kubectl-label", "f:metadata")]), Some(true))]
    #[case(json!([owns("service-controller-manager", "f:endpoints")]), Some(true))]
    #[case(json!([owns("service-controller-manager", "f:ports"), owns("kubectl-edit", "f:endpoints")]), Some(false))]
    #[case(json!([owns("service-controller-manager", "f:endpoints"), owns("helm", "f:endpoints")]), Some(false))]
    #[case(json!([owns("service-controller-manager", "f:ports")]), None)]
    #[case(Value::Null, None)]
    fn the_managers_of_the_endpoints_decide(#[case] entries: Value, #[case] expected: Option<bool>) {
        let slice: SliceAuthors =
            serde_json::from_value(json!({"metadata": {"managedFields": entries}})).unwrap();
        assert_eq!(slice.are_controllers(), expected);
    }
}
