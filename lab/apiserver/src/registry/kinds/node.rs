//! The rules of Node: its capacity, taints and pod CIDRs.

use std::collections::HashSet;

use serde_json::{Value, json};
use service_api::address::{Cidr, Family, validate_cidr};
use service_api::errors::{self, BadValue, FieldErrors, Path};
use service_api::meta::Naming;
use service_api::names;

use super::meta;
use super::pod_validate::effect_errors;
use crate::registry::fields::{copy_field, default_fields, list, text};
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of Node. Unlike most kinds, a Node may be created with a status.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Node;

impl Strategy for Node {
    fn default(&self, obj: &mut Value) {
        default_fields(obj, [("spec", json!({})), ("status", json!({}))]);
        let capacity = obj.pointer("/status/capacity").cloned().filter(|capacity| !capacity.is_null());
        if let (Some(status), Some(capacity)) = (obj.get_mut("status"), capacity) {
            default_fields(status, [("allocatable", capacity)]);
        }
        sync_pod_cidrs(obj);
    }

    fn storage_prefix(&self) -> Option<&'static str> {
        Some("minions")
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = meta::create_errors(obj, Naming::CLUSTER_SUBDOMAIN);
        field_errors.extend(taint_errors(obj));
        field_errors.extend(pod_cidr_errors(obj));
        field_errors
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        copy_field(new, old, if sub == Subresource::Status { "spec" } else { "status" });
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        let mut field_errors = self.validate_create(new);
        field_errors.extend(meta::update_errors(new, old));
        field_errors.extend(address_errors(new));
        let (ranges, before) = (list(new, "/spec/podCIDRs"), list(old, "/spec/podCIDRs"));
        let detail = "node updates may not change podCIDR except from \"\" to valid";
        if !before.is_empty() && ranges.len() != before.len() {
            field_errors.push(errors::forbidden("spec.podCIDRs", detail));
        } else if !before.is_empty() {
            let changed = ranges.iter().zip(before).filter(|(now, before)| now != before);
            field_errors.extend(changed.map(|_| errors::forbidden("spec.podCIDRs", detail)));
        }
        let provider = |node: &Value| text(node, "/spec/providerID").to_owned();
        if !provider(old).is_empty() && provider(new) != provider(old) {
            let detail = "node updates may not change providerID except from \"\" to valid";
            field_errors.push(errors::forbidden("spec.providerID", detail));
        }
        field_errors.extend(taint_errors(new));
        field_errors
    }
}

/// Validates the taints. Upstream's errors use the path `metadata.taints`, although the taints are in the spec.
fn taint_errors(node: &Value) -> FieldErrors {
    let path = Path::root("metadata").child("taints");
    let mut field_errors = FieldErrors::new();
    let mut seen = HashSet::new();
    for (index, taint) in list(node, "/spec/taints").iter().enumerate() {
        let path = path.index(index);
        let (key, value, effect) = (text(taint, "/key"), text(taint, "/value"), text(taint, "/effect"));
        let reasons = names::qualified_name(key).into_iter();
        field_errors.extend(reasons.map(|detail| errors::invalid(path.child("key"), key, detail)));
        let reasons = names::label_value(value);
        if !reasons.is_empty() {
            field_errors.push(errors::invalid(path.child("value"), value, reasons.join(";")));
        }
        if effect.is_empty() {
            field_errors.push(errors::required(path.child("effect"), ""));
        }
        effect_errors(effect, &path.child("effect"), &mut field_errors);
        if !seen.insert((effect, key)) {
            let bad_value = PrintedTaint {
                key,
                value,
                effect,
                time_added: taint.get("timeAdded").cloned().unwrap_or_default(),
            };
            let mut error = errors::duplicate(path, BadValue::json(&bad_value));
            "taints must be unique by key and effect pair".clone_into(&mut error.detail);
            field_errors.push(error);
        }
    }
    field_errors
}

/// How upstream prints a taint.
#[derive(serde::Serialize)]
#[serde(rename_all = "PascalCase")]
struct PrintedTaint<'a> {
    key: &'a str,
    value: &'a str,
    effect: &'a str,
    time_added: Value,
}

/// Validates the pod CIDRs. A node has at most one pod CIDR for each IP family.
fn pod_cidr_errors(node: &Value) -> FieldErrors {
    let path = Path::root("spec").child("podCIDRs");
    let ranges: Vec<&str> = list(node, "/spec/podCIDRs").iter().filter_map(Value::as_str).collect();
    let each = ranges.iter().enumerate();
    let mut field_errors: FieldErrors =
        each.flat_map(|(index, range)| validate_cidr(&path.index(index), range, false)).collect();
    let families: Vec<Option<Family>> =
        ranges.iter().map(|range| Cidr::parse_lenient(range).map(|cidr| Family::of(cidr.ip))).collect();
    if ranges.len() > 2 || matches!(families[..], [Some(a), Some(b)] if a == b) {
        let detail = "may specify no more than one CIDR for each IP family";
        field_errors.push(errors::invalid(path, BadValue::json(&ranges), detail));
    }
    field_errors
}

fn address_errors(node: &Value) -> FieldErrors {
    let mut seen: HashSet<(&str, &str)> = HashSet::new();
    let all = list(node, "/status/addresses").iter().enumerate();
    let duplicates =
        all.filter(|(_, address)| !seen.insert((text(address, "/type"), text(address, "/address"))));
    let error = |(index, address): (usize, &Value)| {
        let bad_value = format!(
            "{{\"Type\":{},\"Address\":{}}}",
            Value::from(text(address, "/type")),
            Value::from(text(address, "/address"))
        );
        errors::duplicate(Path::root("status").child("addresses").index(index), BadValue::Json(bad_value))
    };
    duplicates.map(error).collect()
}

/// Keeps `podCIDR` and the first entry of `podCIDRs` equal.
fn sync_pod_cidrs(node: &mut Value) {
    let pod_cidr = text(node, "/spec/podCIDR").to_owned();
    let first = list(node, "/spec/podCIDRs").first().and_then(Value::as_str).unwrap_or_default().to_owned();
    if pod_cidr.is_empty() && !first.is_empty() {
        node["spec"]["podCIDR"] = json!(first);
    } else if !pod_cidr.is_empty() && first != pod_cidr {
        node["spec"]["podCIDRs"] = json!([pod_cidr]);
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn messages(field_errors: &FieldErrors) -> Vec<String> {
        field_errors.iter().map(ToString::to_string).collect()
    }

    #[rstest]
    #[case(json!([{"key": "a", "effect": "NoSchedule"}, {"key": "a", "effect": "NoExecute"}]), &[])]
    #[case(json!([{"key": "a"}]), &["metadata.taints[0].effect: Required value"])]
    #[case(json!([{"key": "", "effect": "NoSchedule"}]), &["metadata.taints[0].key: Invalid value: \"\"", "metadata.taints[0].key"])]
    #[case(json!([{"key": "a", "value": "-", "effect": "X"}]),
        &["metadata.taints[0].value: Invalid value: \"-\"", "metadata.taints[0].effect: Unsupported value: \"X\""])]
    #[case(json!([{"key": "a", "effect": "NoSchedule"}, {"key": "a", "value": "v", "effect": "NoSchedule"}]),
        &["metadata.taints[1]: Duplicate value: {\"Key\":\"a\",\"Value\":\"v\",\"Effect\":\"NoSchedule\",\"TimeAdded\":null}: \
           taints must be unique by key and effect pair"])]
    fn invalid_taints_are_rejected(#[case] listed: Value, #[case] expected: &[&str]) {
        let found = messages(&taint_errors(&json!({"spec": {"taints": listed}})));
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found}");
        }
    }

    #[rstest]
    #[case(json!(["10.244.0.0/24", "fd00::/64"]), 0)]
    #[case(json!(["10.244.0.0/24", "10.245.0.0/24"]), 1)]
    #[case(json!(["bad"]), 1)]
    fn invalid_pod_cidrs_are_rejected(#[case] ranges: Value, #[case] count: usize) {
        assert_eq!(pod_cidr_errors(&json!({"spec": {"podCIDRs": ranges}})).len(), count);
    }

    #[test]
    fn pod_cidrs_and_provider_id_are_immutable() {
        let node = |ranges: Value, provider: &str| {
            json!({"metadata": {"name": "n", "resourceVersion": "1"},
                "spec": {"podCIDRs": ranges, "podCIDR": ranges[0], "providerID": provider}})
        };
        let old = node(json!(["10.244.0.0/24"]), "a");
        let fields = |new: &Value| -> Vec<String> {
            Node.validate_update(new, &old, Subresource::None).into_iter().map(|error| error.field).collect()
        };
        assert_eq!(fields(&old), Vec::<String>::new());
        assert_eq!(fields(&node(json!(["10.245.0.0/24"]), "b")), ["spec.podCIDRs", "spec.providerID"]);
        assert_eq!(fields(&node(json!(["10.244.0.0/24", "fd00::/64"]), "a")), ["spec.podCIDRs"]);
        assert_eq!(fields(&node(json!([]), "a")), ["spec.podCIDRs"]);
    }

    #[test]
    fn allocatable_and_pod_cidrs_are_defaulted() {
        let mut node = json!({"status": {"capacity": {"cpu": "4"}}, "spec": {"podCIDR": "10.244.1.0/24"}});
        Node.default(&mut node);
        assert_eq!(node["status"]["allocatable"], json!({"cpu": "4"}));
        assert_eq!(node["spec"]["podCIDRs"], json!(["10.244.1.0/24"]));
    }

    #[test]
    fn spec_and_status_are_updated_separately() {
        let old = json!({"spec": {"unschedulable": true}, "status": {"capacity": {"cpu": "4"}}});
        let sent = json!({"spec": {}, "status": {}});
        let mut new = sent.clone();
        Node.prepare_update(&mut new, &old, Subresource::None);
        assert_eq!(new, json!({"spec": {}, "status": {"capacity": {"cpu": "4"}}}));
        let mut new = sent;
        Node.prepare_update(&mut new, &old, Subresource::Status);
        assert_eq!(new, json!({"spec": {"unschedulable": true}, "status": {}}));
    }
}
