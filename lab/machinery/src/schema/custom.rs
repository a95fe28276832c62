//! Converts the schemas of this project's CRDs to the format of `k8s-openapi`.
//!
//! A CustomResourceDefinition has one inline schema for each kind, but the schema tree is built from named definitions. This module gives
//! each nested object its own named definition. Conditions and label selectors use the existing definitions of `k8s-openapi` instead.

use k8s_openapi::api::networking::v1::ServiceCIDR;
use schemars::{JsonSchema as _, SchemaGenerator};
use serde_json::{Map, Value, json};
use service_api::crds;

/// The name of a kind's schema.
pub(super) fn id(kind: &str) -> String {
    format!("io.service-control-plane.{}.{kind}", crds::VERSION)
}

/// Adds the schemas of all of this project's CRDs.
pub(super) fn add(definitions: &mut Map<String, Value>) {
    for definition in crds::definitions().into_iter().chain([crds::load_balancer_definition()]) {
        let kind = definition.spec.names.kind;
        for version in definition.spec.versions {
            let schema = version.schema.and_then(|s| s.open_api_v3_schema);
            let Some(Ok(schema)) = schema.map(serde_json::to_value) else { continue };
            extract_definitions(schema, &kind, "", definitions);
            let root = definitions.entry(id(&kind)).or_insert(Value::Null);
            for (field, schema) in type_meta() {
                root["properties"][field] = schema;
            }
        }
    }
}

/// Returns the schemas of `apiVersion`, `kind` and `metadata`, which are the same for every kind.
fn type_meta() -> Vec<(String, Value)> {
    let schema = ServiceCIDR::json_schema(&mut SchemaGenerator::default()).to_value();
    let property = |field: &str| Some((field.to_owned(), schema.get("properties")?.get(field)?.clone()));
    ["apiVersion", "kind", "metadata"].into_iter().filter_map(property).collect()
}

/// Moves an object's schema into the definitions and returns a reference to the new definition. Schemas of other types stay inline.
fn extract_definitions(
    schema: Value,
    name: &str,
    field: &str,
    definitions: &mut Map<String, Value>,
) -> Value {
    let Value::Object(mut schema) = schema else { return schema };
    let with_description = |reference: Value, schema: &Map<String, Value>| {
        let mut reference = reference;
        if let Some(text) = schema.get("description") {
            reference["description"] = text.clone();
        }
        reference
    };
    if let Some(built_in_id) = built_in_definition(field, &schema) {
        return with_description(reference(built_in_id), &schema);
    }
    if let Some(items) = schema.remove("items") {
        let singular = if field == "conditions" { "condition" } else { field };
        schema.insert("items".to_owned(), extract_definitions(items, name, singular, definitions));
        return Value::Object(schema);
    }
    let Some(Value::Object(properties)) = schema.remove("properties") else { return Value::Object(schema) };
    let properties: Map<String, Value> = properties
        .into_iter()
        .map(|(field, schema)| {
            let inner = format!("{name}{}", capitalize(&field));
            let schema = extract_definitions(schema, &inner, &field, definitions);
            (field, schema)
        })
        .collect();
    schema.insert("properties".to_owned(), Value::Object(properties));
    schema.remove("x-kubernetes-validations");
    schema.remove("nullable");
    let out = with_description(reference(&id(name)), &schema);
    definitions.insert(id(name), Value::Object(schema));
    out
}

/// Returns the `k8s-openapi` definition for a field with this name, if there is one.
fn built_in_definition(field: &str, schema: &Map<String, Value>) -> Option<&'static str> {
    schema.get("properties")?;
    match field {
        "condition" => Some("io.k8s.apimachinery.pkg.apis.meta.v1.Condition"),
        "namespaceSelector" | "nodeSelector" | "serviceSelector" => {
            Some("io.k8s.apimachinery.pkg.apis.meta.v1.LabelSelector")
        }
        _ => None,
    }
}

fn reference(id: &str) -> Value {
    json!({"$ref": format!("#/definitions/{id}")})
}

fn capitalize(field: &str) -> String {
    let mut letters = field.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

    #[test]
    fn every_reference_resolves() {
        let mut definitions = super::super::definitions();
        add(&mut definitions);
        let text = serde_json::to_string(&definitions).unwrap();
        for reference in text.split("\"$ref\":\"").skip(1) {
            let id = reference.split('"').next().unwrap().rsplit('/').next().unwrap();
            assert!(definitions.contains_key(id), "{id}");
        }
        let pool = &definitions[&id("ServicePool")];
        assert!(pool["properties"]["metadata"]["$ref"].as_str().unwrap().starts_with('#'));
        assert!(
            pool["properties"]["metadata"]["$ref"].as_str().unwrap().ends_with(&format!("{META}.ObjectMeta"))
        );
        let selector = &definitions[&id("ServicePoolSpec")]["properties"]["serviceSelector"];
        assert!(selector["$ref"].as_str().unwrap().ends_with("LabelSelector"));
    }
}
