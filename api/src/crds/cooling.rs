//! `status.coolingPorts` of a ServicePool.
//!
//! A released node port *cools down*: for a while, it is withheld from other Services. This field records which Service port last used each
//! such node port.
//!
//! The field is in the CRD's schema but not in the struct `ServicePoolStatus`, because adding a field to that public struct would break the
//! code that constructs it.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The name of the field in `status`.
pub const FIELD: &str = "coolingPorts";

/// The Service port that last used a node port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CoolingPort {
    /// The node port.
    pub node_port: i32,
    /// The Service, as namespace/name.
    pub service: String,
    /// The name of the Service port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The number of the Service port. Unset for a health check node port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
    /// The protocol of the Service port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
}

/// Reads `status.coolingPorts` from a ServicePool. Returns an empty list if the field is missing or invalid.
pub fn ports_of(pool: &Value) -> Vec<CoolingPort> {
    Vec::deserialize(&pool["status"][FIELD]).unwrap_or_default()
}

pub(super) fn add_to_schema(status: &mut Schema) {
    let settings = SchemaSettings::openapi3().with(|settings| settings.inline_subschemas = true);
    let mut field = settings.into_generator().subschema_for::<Vec<CoolingPort>>().to_value();
    field["description"] = "The Service ports that used the node ports in coolingDown.".into();
    if let Some(properties) = status.get_mut("properties") {
        properties[FIELD] = field;
    }
}
