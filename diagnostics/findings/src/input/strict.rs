//! The mistakes in a manifest that `kubectl apply` rejects before validation: unknown kinds and unknown fields.

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Value};
use service_api::crds::{self, metallb};

use crate::explain::code::Code;
use crate::explain::finding::Finding;
pub(crate) use crate::explain::wire::drop_nulls;

/// The maximum number of unknown fields reported for one object.
pub(super) const MAX_UNKNOWN_FIELDS: usize = 20;

/// The kinds that findings depend on, with their `apiVersion`.
const KINDS: [(&str, &str); 10] = [
    ("Service", "v1"),
    ("Pod", "v1"),
    ("Endpoints", "v1"),
    ("EndpointSlice", "discovery.k8s.io/v1"),
    ("Deployment", "apps/v1"),
    ("StatefulSet", "apps/v1"),
    ("DaemonSet", "apps/v1"),
    ("ReplicaSet", "apps/v1"),
    ("Ingress", "networking.k8s.io/v1"),
    ("NetworkPolicy", "networking.k8s.io/v1"),
];

/// The custom kinds that findings depend on, with their group and version.
const CUSTOM_KINDS: [(&str, &str, &str); 7] = [
    ("ServicePool", crds::GROUP, crds::VERSION),
    ("LoadBalancerPool", crds::GROUP, crds::VERSION),
    ("NodePortRange", crds::GROUP, crds::VERSION),
    ("NodePort", crds::GROUP, crds::VERSION),
    ("IPAddressPool", metallb::GROUP, metallb::VERSION),
    ("L2Advertisement", metallb::GROUP, metallb::VERSION),
    ("BGPAdvertisement", metallb::GROUP, metallb::VERSION),
];

/// Whether Kubernetes reserves the API group.
pub(super) fn is_built_in(group: &str) -> bool {
    !group.contains('.') || group.ends_with(".k8s.io")
}

/// Returns a message if the kind or its API group looks like a misspelling of an entry in [`KINDS`].
pub(super) fn misspelled_kind(group: &str, kind: &str) -> Option<String> {
    let is_near = |name: &str| strsim::osa_distance(&name.to_lowercase(), &kind.to_lowercase()) <= 1;
    let (name, version) = KINDS.into_iter().find(|(name, _)| is_built_in(group) && is_near(name))?;
    // Old clusters served workloads and Ingresses from `extensions`.
    let right_group = group == version.split_once('/').map_or("", |(group, _)| group)
        || (group == "extensions" && version != "v1");
    (name != kind || !right_group).then(|| did_you_mean(group, kind, name, version))
}

/// Returns a message that suggests a custom kind in these cases:
///
/// - `group` is this project's API group, but that group does not have `kind`.
/// - `kind` or `group` looks like a misspelling of a custom kind that findings depend on.
#[must_use]
pub fn misspelled_custom_kind(group: &str, kind: &str) -> Option<String> {
    let is_near_group =
        |valid: &str| valid.len().abs_diff(group.len()) <= 2 && strsim::osa_distance(valid, group) <= 2;
    let candidates =
        CUSTOM_KINDS.into_iter().filter(|(_, valid, _)| group.is_empty() || is_near_group(valid));
    let distance = |name: &str| strsim::osa_distance(&name.to_lowercase(), &kind.to_lowercase());
    let (name, expected_group, version) = candidates.min_by_key(|(name, ..)| distance(name))?;
    let is_likely_intended = group == crds::GROUP || distance(name) <= 1;
    (is_likely_intended && (name, expected_group) != (kind, group))
        .then(|| did_you_mean(group, kind, name, &format!("{expected_group}/{version}")))
}

fn did_you_mean(group: &str, kind: &str, name: &str, version: &str) -> String {
    let group = if group.is_empty() { "core" } else { group };
    format!(
        "The {group} API group has no kind \"{kind}\". Did you mean kind {name} with apiVersion {version}?"
    )
}

/// Whether a document of the kind Service is meant for a tool other than Kubernetes. A document without an `apiVersion` is read as `v1`, so
/// its spec must be checked for the fields of a Kubernetes Service.
pub(super) fn is_foreign_service(object: &Value) -> bool {
    const FIELDS: [&str; 5] = ["ports", "selector", "type", "clusterIP", "externalName"];
    let spec = object["spec"].as_object().filter(|spec| !spec.is_empty());
    object["apiVersion"].is_null()
        && spec.is_some_and(|spec| FIELDS.iter().all(|field| !spec.contains_key(*field)))
}

pub(super) fn unknown_field(path: &str) -> Finding {
    Code::UnknownField.problem(format!("kubectl apply would fail: unknown field \"{path}\"."))
}

/// Parses an object without its null fields.
pub(super) fn parse(json: &[u8]) -> Result<Value, Error> {
    let mut value = serde_json::from_slice(json)?;
    drop_nulls(&mut value);
    Ok(value)
}

/// Decodes the field at `path`, or returns the default value if the field is absent. An error starts with the path of the offending value.
pub(super) fn field<T: DeserializeOwned + Default>(object: &Value, path: &[&str]) -> Result<T, Error> {
    let value = path.iter().fold(object, |value, name| &value[name]);
    if value.is_null() {
        return Ok(T::default());
    }
    serde_path_to_error::deserialize(value).map_err(|error| {
        let path = format!("{}.{}", path.join("."), error.path()).replace(".[", "[");
        Error::custom(format!("{}: {}", path.trim_end_matches('.'), error.inner()))
    })
}

/// The paths of the fields that are in `written` but not in `round_tripped`. `round_tripped` is the result of decoding `written`
/// into the API type and encoding it again, which drops unknown fields.
pub(crate) fn unknown_fields(written: &Value, round_tripped: &Value) -> Vec<String> {
    fn walk(path: &str, written: &Value, round_tripped: &Value, found: &mut Vec<String>) {
        for (name, field) in written.as_object().into_iter().flatten() {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            match round_tripped.get(name) {
                Some(round_tripped) => walk(&path, field, round_tripped, found),
                None => found.push(path),
            }
        }
        for (index, item) in written.as_array().into_iter().flatten().enumerate() {
            walk(&format!("{path}[{index}]"), item, &round_tripped[index], found);
        }
    }
    let mut found = Vec::new();
    walk("", written, round_tripped, &mut found);
    found
}

/// The fields of `written` that the API type `T` does not have. The result is empty if `written` cannot be decoded as a `T` at all.
pub(super) fn unknown_fields_of<T: DeserializeOwned + Serialize>(written: &Value) -> Vec<String> {
    let round_tripped = T::deserialize(written).and_then(serde_json::to_value);
    round_tripped.map_or_default(|round_tripped| unknown_fields(written, &round_tripped))
}

/// Returns the port fields and label fields that are misspelled or misplaced. `template` is the path of the pod template to examine.
pub(super) fn unknown_port_fields(object: &Value, template: &[&str]) -> Vec<String> {
    const FIELDS: [&str; 5] = ["name", "containerPort", "protocol", "hostPort", "hostIP"];
    let path = [template, &["spec", "containers"]].concat();
    let containers = path.iter().fold(object, |value, name| &value[name]);
    let mut found = Vec::new();
    for misplaced in [&["labels"][..], &["metadata", "label"], &["spec", "labels"], &["spec", "ports"]] {
        let path = [template, misplaced].concat();
        if !path.iter().fold(object, |value, name| &value[name]).is_null() {
            found.push(path.join("."));
        }
    }
    for (index, container) in containers.as_array().into_iter().flatten().enumerate() {
        let misplaced = ["port", "Ports", "containerPort", "containerPorts", "targetPort"]
            .into_iter()
            .filter(|name| container.get(name).is_some());
        found.extend(misplaced.map(|name| format!("{}[{index}].{name}", path.join("."))));
        for (position, port) in container["ports"].as_array().into_iter().flatten().enumerate() {
            let unknown =
                port.as_object().into_iter().flatten().filter(|(name, _)| !FIELDS.contains(&name.as_str()));
            found.extend(
                unknown.map(|(name, _)| format!("{}[{index}].ports[{position}].{name}", path.join("."))),
            );
        }
    }
    found
}
