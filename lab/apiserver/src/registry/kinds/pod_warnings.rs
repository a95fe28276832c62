//! Warnings about valid but suspicious pod specs, such as duplicate ports, port names and environment variables.
//!
//! They follow the warnings that kube-apiserver returns for pods and pod templates.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;
use service_api::errors::Path;

use crate::registry::fields::{list, text};

/// Texts for `Warning` headers about the spec at `path`.
pub(super) fn spec_warnings(spec: &Value, path: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    duplicate_warnings(spec, path, ("hostAliases", "ip"), &mut warnings);
    duplicate_warnings(spec, path, ("imagePullSecrets", "name"), &mut warnings);
    let containers = containers(spec, path);
    for (container, path) in &containers {
        duplicate_env_warnings(container, path, &mut warnings);
    }
    port_warnings(&containers, &mut warnings);
    port_name_warnings(&containers, &mut warnings);
    ignored_scheduling_warnings(spec, path, &mut warnings);
    warnings
}

/// Warns about scheduling fields that the lab ignores. Upstream has no such warnings. Scheduling matters here because the node
/// of a pod determines the pod's topology hints.
fn ignored_scheduling_warnings(spec: &Value, path: &Path, warnings: &mut Vec<String>) {
    for field in [
        "topologySpreadConstraints",
        "affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution",
        "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution",
    ] {
        if !list(spec, &format!("/{}", field.replace('.', "/"))).is_empty() {
            warnings.push(format!("{path}.{field}: the lab ignores this field and places pods round-robin"));
        }
    }
    let mut ports = list(spec, "/containers").iter().flat_map(|container| list(container, "/ports"));
    if ports.any(|port| spec["hostNetwork"] == true || port["hostPort"].as_u64() > Some(0)) {
        warnings.push(format!("{path}.containers: the lab ignores host ports when it places pods"));
    }
}

/// All containers in the order in which upstream visits them.
fn containers<'a>(spec: &'a Value, path: &Path) -> Vec<(&'a Value, Path)> {
    let kinds = ["initContainers", "containers", "ephemeralContainers"];
    let of_kind = |field: &'static str| {
        let all = list(spec, &format!("/{field}")).iter().enumerate();
        let path = path.child(field);
        all.map(move |(index, container)| (container, path.index(index))).collect::<Vec<_>>()
    };
    kinds.into_iter().flat_map(of_kind).collect()
}

fn duplicate_warnings(spec: &Value, path: &Path, (items, field): (&str, &str), warnings: &mut Vec<String>) {
    let mut seen = HashSet::new();
    for (index, item) in list(spec, &format!("/{items}")).iter().enumerate() {
        let value = text(item, &format!("/{field}"));
        if !seen.insert(value) {
            let path = path.child(items).index(index).child(field);
            warnings.push(format!("{path}: duplicate {field} {value:?}"));
        }
    }
}

fn duplicate_env_warnings(container: &Value, path: &Path, warnings: &mut Vec<String>) {
    let mut seen = HashSet::new();
    for (index, variable) in list(container, "/env").iter().enumerate() {
        let (name, value) = (text(variable, "/name"), text(variable, "/value"));
        if seen.insert(name) {
            continue;
        }
        // A repeated variable gets no warning if its value extends the earlier value through `$(NAME)`.
        let reference = format!("$({name})");
        let has_value_from = variable.get("valueFrom").is_some_and(|from| !from.is_null());
        if has_value_from || value == reference || !value.contains(&reference) {
            let path = path.child("env").index(index);
            warnings.push(format!(
                "{path}: hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
}

fn port_warnings(containers: &[(&Value, Path)], warnings: &mut Vec<String>) {
    // Maps a port number and protocol to the field path, host port and host IP of each such port.
    type Others<'a> = Vec<(Path, i64, &'a str)>;
    let mut seen: HashMap<(i64, &str), Others<'_>> = HashMap::new();
    for (container, path) in containers {
        for (index, port) in list(container, "/ports").iter().enumerate() {
            let path = path.child("ports").index(index);
            let number = |field: &str| port.get(field).and_then(Value::as_i64).unwrap_or_default();
            let (host_port, host_ip) = (number("hostPort"), text(port, "/hostIP"));
            let others = seen.entry((number("containerPort"), text(port, "/protocol"))).or_default();
            // Compare with only a few earlier ports, because thousands of equal ports would otherwise produce a flood of warnings.
            for (other, other_host_port, other_host_ip) in others.iter().take(MAX_COMPARED_PORTS) {
                let conflict = if (host_ip, host_port) == (*other_host_ip, *other_host_port) {
                    "duplicate"
                } else if host_port == 0 || *other_host_port == 0 {
                    "overlapping"
                } else if host_port == *other_host_port && (host_ip.is_empty() != other_host_ip.is_empty()) {
                    "dangerously ambiguous"
                } else {
                    continue;
                };
                warnings.push(format!("{path}: {conflict} port definition with {other}"));
            }
            others.push((path, host_port, host_ip));
        }
    }
}

/// Each port is compared with at most this many earlier ports that have the same number and protocol.
const MAX_COMPARED_PORTS: usize = 8;

fn port_name_warnings(containers: &[(&Value, Path)], warnings: &mut Vec<String>) {
    let mut seen: BTreeMap<&str, Path> = BTreeMap::new();
    for (container, path) in containers {
        for (index, port) in list(container, "/ports").iter().enumerate() {
            let (name, path) = (text(port, "/name"), path.child("ports").index(index));
            match seen.get(name) {
                _ if name.is_empty() => {}
                Some(other) => warnings.push(format!(
                    "{path}: duplicate port name {name:?} with {other}, services and probes that select ports by name \
                     will use {other}"
                )),
                None => {
                    seen.insert(name, path);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    #[rstest]
    #[case(json!({"containers": [{"ports": [{"containerPort": 80, "protocol": "TCP"}, {"containerPort": 80, "protocol": "TCP"}]}]}),
        &["spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]"])]
    #[case(json!({"containers": [{"ports": [{"containerPort": 80, "protocol": "TCP"}, {"containerPort": 80, "protocol": "UDP"}]}]}), &[])]
    #[case(json!({"containers": [{"ports": [{"containerPort": 80, "protocol": "TCP", "hostPort": 80}]},
        {"ports": [{"containerPort": 80, "protocol": "TCP"}]}]}),
        &["spec.containers[1].ports[0]: overlapping port definition with spec.containers[0].ports[0]",
          "spec.containers: the lab ignores host ports when it places pods"])]
    #[case(json!({"containers": [{"ports": [{"containerPort": 80, "name": "a"}]}, {"ports": [{"containerPort": 81, "name": "a"}]}]}),
        &["spec.containers[1].ports[0]: duplicate port name \"a\" with spec.containers[0].ports[0], services and probes that \
           select ports by name will use spec.containers[0].ports[0]"])]
    #[case(json!({"containers": [{"env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]}]}),
        &["spec.containers[0].env[1]: hides previous definition of \"A\", which may be dropped when using apply"])]
    #[case(json!({"containers": [{"env": [{"name": "A", "value": "1"}, {"name": "A", "value": "$(A)2"}]}]}), &[])]
    #[case(json!({"hostAliases": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.1"}]}),
        &["spec.hostAliases[1].ip: duplicate ip \"10.0.0.1\""])]
    fn suspicious_specs_produce_warnings(#[case] spec: Value, #[case] expected: &[&str]) {
        assert_eq!(spec_warnings(&spec, &Path::root("spec")), expected);
    }
}
