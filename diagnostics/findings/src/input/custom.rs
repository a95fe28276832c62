//! Finds the mistakes that would make an API server reject a custom resource. This covers the project's own CRDs and the MetalLB kinds that
//! the project reads.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize as _;
use serde_json::Value;
use service_api::crds::metallb::{self, IPAddressPoolSpec, L2AdvertisementSpec};
use service_api::crds::{self, NodePortRange, ServicePool, nodeportrange, servicepool};
use service_api::errors::aggregate;

use super::strict;
use crate::explain::admission::rejection;
use crate::explain::finding::Finding;

/// The top-level fields that any object may have. The contents of `metadata` and `status` are not checked.
const TOP_LEVEL: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];

/// The OpenAPI schema of `spec`, by kind.
static SCHEMAS: LazyLock<BTreeMap<String, Value>> = LazyLock::new(|| {
    let definitions = crds::definitions().into_iter().chain([crds::load_balancer_definition()]);
    let schemas = definitions.filter_map(|definition| {
        let schema = serde_json::to_value(&definition.spec.versions.first()?.schema).ok()?;
        Some((definition.spec.names.kind, schema["openAPIV3Schema"]["properties"]["spec"].clone()))
    });
    schemas.collect()
});

/// Whether [`findings`] covers the kind.
pub(super) fn is_checked(group: &str, kind: &str) -> bool {
    match group {
        crds::GROUP => SCHEMAS.contains_key(kind),
        metallb::GROUP => matches!(kind, "IPAddressPool" | "L2Advertisement"),
        _ => false,
    }
}

/// Returns each finding with the path of its field. A field of the wrong type is not reported here, but by the code that decodes the kind.
pub(super) fn findings(kind: &str, object: &Value) -> Vec<(Finding, String)> {
    let mut mistakes = Mistakes::default();
    let fields = object.as_object().into_iter().flatten().map(|(name, _)| name);
    mistakes.unknown.extend(fields.filter(|name| !TOP_LEVEL.contains(&name.as_str())).cloned());
    let spec = &object["spec"];
    let unknown_metallb_fields = match kind {
        "IPAddressPool" => strict::unknown_fields_of::<IPAddressPoolSpec>(spec),
        "L2Advertisement" => strict::unknown_fields_of::<L2AdvertisementSpec>(spec),
        _ => Vec::new(),
    };
    mistakes.unknown.extend(unknown_metallb_fields.iter().map(|path| format!("spec.{path}")));
    if let Some(schema) = SCHEMAS.get(kind) {
        mistakes.compare("spec", spec, schema);
    }
    if !mistakes.unknown.is_empty() {
        let paths = mistakes.unknown.into_iter().take(strict::MAX_UNKNOWN_FIELDS);
        return paths.map(|path| (strict::unknown_field(&path), path)).collect();
    }
    let invalid = validate(kind, object).map(|reason| (reason, "spec".to_owned())).or(mistakes.out_of_bounds);
    invalid.map(|(reason, path)| (rejection(kind, &reason), path)).into_iter().collect()
}

fn validate(kind: &str, object: &Value) -> Option<String> {
    let errors = match kind {
        "ServicePool" => servicepool::validate_create(&ServicePool::deserialize(object).ok()?),
        "NodePortRange" => nodeportrange::validate_create(&NodePortRange::deserialize(object).ok()?),
        _ => return None,
    };
    (!errors.is_empty()).then(|| aggregate(&errors))
}

#[derive(Default)]
struct Mistakes {
    /// The paths of unknown fields.
    unknown: Vec<String>,
    /// The first value outside its schema's bounds: a message and its path.
    out_of_bounds: Option<(String, String)>,
}

impl Mistakes {
    fn compare(&mut self, path: &str, value: &Value, schema: &Value) {
        if let Some(reason) = exceeded_bound(value, schema) {
            self.out_of_bounds.get_or_insert_with(|| (format!("{path}: {reason}"), path.to_owned()));
        }
        if let Some(properties) = schema["properties"].as_object() {
            for (name, field) in value.as_object().into_iter().flatten() {
                let path = format!("{path}.{name}");
                match properties.get(name) {
                    Some(schema) => self.compare(&path, field, schema),
                    None => self.unknown.push(path),
                }
            }
        }
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            self.compare(&format!("{path}[{index}]"), item, &schema["items"]);
        }
    }
}

fn exceeded_bound(value: &Value, schema: &Value) -> Option<String> {
    let size = |size: usize| u32::try_from(size).map_or(f64::MAX, f64::from);
    let (measure, least, most, unit) = match value {
        Value::Number(number) => (number.as_f64()?, "minimum", "maximum", ""),
        Value::String(text) => (size(text.chars().count()), "minLength", "maxLength", " characters long"),
        Value::Array(items) => (size(items.len()), "minItems", "maxItems", " items long"),
        _ => return None,
    };
    if let Some(least) = schema[least].as_f64().filter(|least| measure < *least) {
        return Some(format!("must be at least {least}{unit}"));
    }
    let most = schema[most].as_f64().filter(|most| measure > *most)?;
    Some(format!("must be at most {most}{unit}"))
}
