//! The defaults, validation and update rules of ReplicaSet. The ReplicaSet controller is in the `workloads` module.

use serde_json::{Value, json};
use service_api::errors::FieldErrors;

use super::workload;
use crate::registry::fields::{bump_generation, copy_field, copy_metadata_field, set_generation};
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of ReplicaSet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaSet;

/// The numeric fields of the status.
const NUMERIC_STATUS_FIELDS: [&str; 5] =
    ["replicas", "fullyLabeledReplicas", "readyReplicas", "availableReplicas", "observedGeneration"];

/// The status fields that count a subset of the replicas.
const REPLICA_COUNTS: [&str; 3] = ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];

impl Strategy for ReplicaSet {
    fn default(&self, obj: &mut Value) {
        workload::default_common(obj);
    }

    fn prepare_create(&self, obj: &mut Value) {
        obj["status"] = json!({"replicas": 0});
        set_generation(obj, 1);
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        workload::create_errors(obj)
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, sub: Subresource) -> Vec<String> {
        workload::warnings(new, sub)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        if sub == Subresource::Status {
            copy_field(new, old, "spec");
            copy_metadata_field(new, old, "generation");
            return;
        }
        copy_field(new, old, "status");
        let changed = new.get("spec") != old.get("spec");
        bump_generation(new, old, changed);
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        workload::update_errors(new, old, sub, &NUMERIC_STATUS_FIELDS, &REPLICA_COUNTS)
    }
}
