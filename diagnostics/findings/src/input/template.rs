//! Mistakes in a workload manifest that leave its Services without ready pods.

use serde_json::Value;
use service_api::names;

use super::workload;
use crate::explain::admission;
use crate::explain::code::Code;
use crate::explain::finding::Finding;

/// The maximum number of findings reported for one workload.
const MAX_FINDINGS: usize = 20;

/// Returns each finding with the path of its field.
pub(super) fn findings(kind: &str, object: &Value) -> Vec<(Finding, String)> {
    let mut found = Vec::from_iter(removed_version(kind, object));
    if object["apiVersion"] == "apps/v1" {
        found.extend(
            selector_error(kind, &object["spec"]).map(|finding| (finding, "spec.selector".to_owned())),
        );
    }
    let path = [workload::template_path(kind), &["spec", "containers"]].concat();
    let containers = path.iter().fold(object, |value, name| &value[name]);
    for (index, container) in containers.as_array().into_iter().flatten().enumerate() {
        let path = format!("{}[{index}]", path.join("."));
        let ports = || container["ports"].as_array().into_iter().flatten();
        let invalid = ports().enumerate().filter_map(|(position, port)| {
            let (field, reason) = port_error(port)?;
            let path = format!("{path}.ports[{position}].{field}");
            Some((
                admission::rejection(kind, &format!("{path}: Invalid value: {}: {reason}", port[field])),
                path,
            ))
        });
        found.extend(invalid.take(MAX_FINDINGS));
        found.extend(unquoted_variables(kind, container, &path).take(MAX_FINDINGS));
        for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
            for action in ["httpGet", "tcpSocket"] {
                // The kubelet resolves the name in the probed container only.
                if let Some(name) = container[probe][action]["port"].as_str()
                    && !ports().any(|port| port["name"] == name)
                {
                    let message =
                        format!("The {probe} uses port \"{name}\", which its container does not declare");
                    let finding = if probe == "livenessProbe" {
                        Code::ProbePortMissing.note(format!("{message}, so the probe never runs."))
                    } else {
                        Code::ProbePortMissing.problem(format!("{message}, so the pods never become ready."))
                    };
                    found.push((finding, format!("{path}.{probe}.{action}.port")));
                }
            }
        }
        found.truncate(MAX_FINDINGS);
    }
    found
}

/// Reports environment variables whose value is a number or a boolean instead of a string. The message omits the value, which may be a
/// password.
fn unquoted_variables(kind: &str, container: &Value, path: &str) -> impl Iterator<Item = (Finding, String)> {
    let variables = container["env"].as_array().into_iter().flatten().enumerate();
    let unquoted =
        variables.filter(|(_, variable)| matches!(variable["value"], Value::Number(_) | Value::Bool(_)));
    unquoted.map(move |(position, _)| {
        let path = format!("{path}.env[{position}].value");
        (admission::rejection(kind, &format!("{path}: must be a string; put it in quotes")), path)
    })
}

/// Reports a beta `apiVersion` that clusters no longer serve. Returns the finding with the path of its field.
pub(super) fn removed_version(kind: &str, object: &Value) -> Option<(Finding, String)> {
    let version = object["apiVersion"].as_str()?;
    let release = match (version, kind) {
        ("extensions/v1beta1" | "networking.k8s.io/v1beta1", "Ingress") => "1.22",
        ("extensions/v1beta1" | "apps/v1beta1" | "apps/v1beta2", _) => "1.16",
        ("batch/v1beta1", _) => "1.25",
        _ => return None,
    };
    let message = format!("Kubernetes {release} and later reject this {kind} with apiVersion {version}.");
    Some((Code::RemovedApiVersion.warning(message), "apiVersion".to_owned()))
}

fn selector_error(kind: &str, spec: &Value) -> Option<Finding> {
    let Some(selector) = spec["selector"].as_object() else {
        // A manifest that has neither a selector nor pod labels is probably a kustomize patch, so it is not reported.
        let message =
            format!("The {kind} would be rejected, unless kustomize adds the required spec.selector.");
        return spec["template"]["metadata"]["labels"].is_object().then(|| Code::Rejected.warning(message));
    };
    let key = selector.keys().find(|key| !matches!(key.as_str(), "matchLabels" | "matchExpressions"))?;
    Some(Code::UnknownField.problem(format!("kubectl apply would fail: unknown field \"spec.selector.{key}\". The labels belong under matchLabels.")))
}

/// The first invalid field of a container port, and the rule that it breaks.
fn port_error(port: &Value) -> Option<(&'static str, String)> {
    let text = |field: &str| port[field].as_str().filter(|text| !text.is_empty());
    if text("protocol").is_some_and(|protocol| !["SCTP", "TCP", "UDP"].contains(&protocol)) {
        return Some(("protocol", r#"supported values: "SCTP", "TCP", "UDP""#.to_owned()));
    }
    if let Some(reason) = text("name").and_then(|name| names::port_name(name).pop()) {
        return Some(("name", reason));
    }
    let number = i32::try_from(port["containerPort"].as_i64()?).unwrap_or_default();
    Some(("containerPort", names::port_number(number).pop()?))
}
