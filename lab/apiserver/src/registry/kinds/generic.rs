//! The rules of every built-in or custom kind that the lab stores but does not act on.

use serde_json::{Value, json};
use service_api::errors::FieldErrors;
use service_api::meta::Naming;
use service_api::names;

use super::{meta, resourcequota};
use crate::registry::fields::{bump_generation, copy_field, copy_metadata_field, set_generation, text};
use crate::registry::strategy::{Strategy, Subresource};

const RBAC: &str = "rbac.authorization.k8s.io";

/// Validates the metadata, increments the generation, and keeps updates of `status` separate from updates of the other fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Generic {
    pub(crate) namespaced: bool,
    /// Whether the kind has a status subresource.
    pub(crate) has_status: bool,
}

impl Strategy for Generic {
    fn prepare_create(&self, obj: &mut Value) {
        set_generation(obj, 1);
        if self.has_status {
            copy_field(obj, &json!({}), "status");
        }
        if group_kind(obj) == ("", "PersistentVolumeClaim") {
            // Mark the claim as bound at once, because `helm install --wait` waits for that phase.
            obj["status"] = json!({"phase": "Bound"});
        }
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let rule = if group_kind(obj).0 == RBAC { names::path_segment } else { names::dns_subdomain };
        meta::create_errors(obj, Naming { rule, namespaced: self.namespaced, ..Naming::SUBDOMAIN })
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, _sub: Subresource) -> Vec<String> {
        let (kinds, omission) = match group_kind(new) {
            (RBAC, _) => ("RBAC objects", "enforce them"),
            ("admissionregistration.k8s.io", _) => ("admission webhooks and policies", "enforce them"),
            ("networking.k8s.io", "NetworkPolicy") => ("NetworkPolicies", "enforce them"),
            ("networking.k8s.io", "Ingress") => ("Ingresses", "route traffic for them"),
            ("apiregistration.k8s.io", _) => ("APIServices", "forward requests to them"),
            ("policy", _) => ("PodDisruptionBudgets", "enforce them"),
            ("autoscaling", _) => ("HorizontalPodAutoscalers", "scale workloads"),
            ("batch", "CronJob") => ("CronJobs", "run them"),
            ("", "ReplicationController") => ("ReplicationControllers", "create their pods"),
            ("", "LimitRange") => ("LimitRanges", "enforce them"),
            ("", "ResourceQuota") if has_other_limits(new) => {
                ("ResourceQuotas", "enforce limits other than those on Services")
            }
            _ => return Vec::new(),
        };
        vec![format!("the lab stores {kinds} but does not {omission}")]
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        let fields = [&*new, old].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
        let changed: Vec<String> = fields
            .filter(|field| match field.as_str() {
                "apiVersion" | "metadata" => false,
                "status" if self.has_status => false,
                field => new.get(field) != old.get(field),
            })
            .cloned()
            .collect();
        if sub == Subresource::Status {
            for field in changed {
                copy_field(new, old, &field);
            }
            return copy_metadata_field(new, old, "generation");
        }
        if self.has_status {
            copy_field(new, old, "status");
        }
        bump_generation(new, old, !changed.is_empty());
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        meta::common_update_errors(new, old)
    }
}

fn has_other_limits(quota: &Value) -> bool {
    let mut limits = quota["spec"]["hard"].as_object().into_iter().flatten();
    limits.any(|(name, _)| !resourcequota::LIMITS.contains(&name.as_str()))
}

fn group_kind(object: &Value) -> (&str, &str) {
    (text(object, "/apiVersion").split_once('/').map_or("", |(group, _)| group), text(object, "/kind"))
}
