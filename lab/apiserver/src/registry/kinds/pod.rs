//! The rules of Pod: the fields that a client may set, and the grace period of a deletion.
//!
//! These rules cover what the controllers, kubectl and the simulated nodes need. `pod_validate` lists the validated parts of the spec.

use std::collections::HashSet;

use serde_json::{Value, json};
use service_api::errors::{self, BadValue, FieldError, FieldErrors, Path};
use service_api::keys;
use service_api::meta::Naming;

use super::meta;
use super::pod_parts;
use super::pod_spec::{default_pod_spec, qos_class};
use super::pod_status;
use super::pod_validate::{self, SpecOwner};
use super::pod_warnings::spec_warnings;
use super::topology;
use crate::pod_annotations;
use crate::registry::error::ApiError;
use crate::registry::fields::{
    bump_generation, copy_field, copy_metadata_field, default_fields, each_mut, list, object_at,
    set_generation, text,
};
use crate::registry::strategy::{Context, Strategy, Subresource};
use crate::registry::{Registry, Tx};

/// The rules of Pod.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pod;

impl Strategy for Pod {
    fn default(&self, obj: &mut Value) {
        if let Some(spec) = obj.get_mut("spec") {
            default_pod_spec(spec);
            default_fields(spec, [("enableServiceLinks", json!(true))]);
        }
        sync_addresses(obj, "podIP", "podIPs");
        if list(obj, "/status/hostIPs").is_empty() {
            sync_addresses(obj, "hostIP", "hostIPs");
        }
    }

    /// Requires the pod's ServiceAccount. `default` always counts as present, because the controller that creates it may be off.
    fn admit_create(&self, obj: &Value, tx: &Tx<'_>, registry: &Registry) -> Result<(), String> {
        let (namespace, name) = (text(obj, "/metadata/namespace"), text(obj, "/spec/serviceAccountName"));
        let account = registry.id("", "serviceaccounts").and_then(|id| tx.get(id, namespace, name));
        if matches!(name, "" | "default") || account.is_some() {
            return Ok(());
        }
        Err(format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"))
    }

    fn begin_create(&self, obj: &mut Value, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
        let node = text(obj, "/spec/nodeName").to_owned();
        if !node.is_empty() {
            topology::copy_labels(obj, &node, tx, ctx.registry);
        }
        Ok(())
    }

    fn prepare_create(&self, obj: &mut Value) {
        set_generation(obj, 1);
        apply_admission_defaults(obj);
        obj["status"] = json!({"phase": "Pending", "qosClass": qos_class(obj)});
        if !list(obj, "/spec/schedulingGates").is_empty() {
            let now = obj.pointer("/metadata/creationTimestamp").cloned().unwrap_or_default();
            obj["status"]["conditions"] = json!([{
                "type": "PodScheduled", "status": "False", "lastProbeTime": null, "lastTransitionTime": now,
                "reason": "SchedulingGated", "message": "Scheduling is blocked due to non-empty scheduling gates",
            }]);
        }
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = meta::create_errors(obj, Naming::SUBDOMAIN);
        field_errors.extend(deletion_cost_errors(obj));
        field_errors.extend(spec_errors(obj));
        field_errors
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        match sub {
            Subresource::Status => {
                copy_field(new, old, "spec");
                copy_metadata_field(new, old, "ownerReferences");
                copy_metadata_field(new, old, "generation");
                if let Some(status) = object_at(new, &["status"]) {
                    status.insert("qosClass".to_owned(), json!(qos_class(old)));
                }
            }
            Subresource::Binding => bump_generation(new, old, false),
            _ => {
                copy_field(new, old, "status");
                match sub {
                    Subresource::EphemeralContainers => pod_parts::keep_only_ephemeral_changes(new, old),
                    Subresource::Resize => pod_parts::keep_only_resource_changes(new, old),
                    _ => reapply_admission_defaults(new, old),
                }
                let changed = new.get("spec") != old.get("spec");
                bump_generation(new, old, changed);
            }
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        let mut field_errors = meta::update_errors(new, old);
        if text(new, DELETION_COST_POINTER) != text(old, DELETION_COST_POINTER) {
            field_errors.extend(deletion_cost_errors(new));
        }
        match sub {
            Subresource::Status if new.get("status") != old.get("status") => {
                field_errors.extend(pod_status::validate(new));
            }
            Subresource::Status | Subresource::Binding => {}
            Subresource::EphemeralContainers => field_errors.extend(pod_parts::ephemeral_errors(new, old)),
            Subresource::Resize => field_errors.extend(pod_parts::resize_errors(new, old)),
            _ => field_errors.extend(spec_update_errors(new, old)),
        }
        field_errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, sub: Subresource) -> Vec<String> {
        if sub == Subresource::Status {
            return Vec::new();
        }
        let mut warnings = spec_warnings(&new["spec"], &Path::root("spec"));
        warnings.extend(pod_annotations::invalid_annotation_warnings(new));
        warnings
    }

    fn grace_seconds(&self, obj: &Value, requested: Option<i64>) -> Option<i64> {
        let wanted =
            requested.or_else(|| obj.pointer("/spec/terminationGracePeriodSeconds").and_then(Value::as_i64));
        let unscheduled = text(obj, "/spec/nodeName").is_empty();
        let has_terminated = matches!(text(obj, "/status/phase"), "Failed" | "Succeeded");
        match wanted.unwrap_or_default() {
            _ if unscheduled || has_terminated => Some(0),
            negative if negative < 0 => Some(1),
            seconds => Some(seconds),
        }
    }

    fn returns_deleted(&self) -> bool {
        true
    }
}

/// Applies the defaults of upstream's admission plugins: the priority, the ServiceAccount, and the tolerations of failed nodes.
fn apply_admission_defaults(pod: &mut Value) {
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    default_fields(
        spec,
        [
            ("serviceAccountName", json!("default")),
            ("serviceAccount", json!("default")),
            ("priority", json!(0)),
            ("preemptionPolicy", json!("PreemptLowerPriority")),
        ],
    );
    add_default_tolerations(spec);
}

/// Applies the admission defaults to an update too. When a client replaces a pod with its original manifest, the defaulted fields are
/// missing from the request.
fn reapply_admission_defaults(new: &mut Value, old: &Value) {
    let Some(spec) = new.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    let fields = ["serviceAccountName", "serviceAccount", "priority", "preemptionPolicy"];
    let old_values =
        fields.into_iter().filter_map(|field| Some((field, old.get("spec")?.get(field)?.clone())));
    default_fields(spec, old_values);
    add_default_tolerations(spec);
}

/// Adds five-minute tolerations of not-ready and unreachable nodes, unless the pod already tolerates those taints.
fn add_default_tolerations(spec: &mut Value) {
    let tolerated_keys: Vec<String> =
        list(spec, "/tolerations").iter().map(|toleration| text(toleration, "/key").to_owned()).collect();
    let tolerates_all = list(spec, "/tolerations").iter().any(|toleration| {
        text(toleration, "/key").is_empty() && matches!(text(toleration, "/effect"), "" | "NoExecute")
    });
    let missing: Vec<Value> = [keys::NOT_READY_TAINT, keys::UNREACHABLE_TAINT]
        .into_iter()
        .filter(|key| !tolerates_all && !tolerated_keys.iter().any(|tolerated| tolerated == key))
        .map(|key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}))
        .collect();
    if !missing.is_empty() {
        default_fields(spec, [("tolerations", json!([]))]);
        if let Some(tolerations) = spec.get_mut("tolerations").and_then(Value::as_array_mut) {
            tolerations.extend(missing);
        }
    }
}

/// Keeps a single address field, such as `podIP`, consistent with its list, such as `podIPs`. If both are set and differ, the single
/// field takes precedence.
fn sync_addresses(pod: &mut Value, single: &str, plural: &str) {
    let Some(status) = pod.get_mut("status").and_then(Value::as_object_mut) else { return };
    let address = status.get(single).and_then(Value::as_str).unwrap_or_default().to_owned();
    let first =
        status.get(plural).and_then(|list| list.pointer("/0/ip")).and_then(Value::as_str).unwrap_or_default();
    if address.is_empty() && !first.is_empty() {
        let first = json!(first);
        status.insert(single.to_owned(), first);
    } else if !address.is_empty() && address != first {
        status.insert(plural.to_owned(), json!([{"ip": address}]));
    }
}

fn spec_errors(pod: &Value) -> FieldErrors {
    let path = Path::root("spec");
    let mut field_errors =
        pod_validate::spec_errors(pod.get("spec").unwrap_or(&Value::Null), &path, SpecOwner::Pod);
    if !list(pod, "/spec/ephemeralContainers").is_empty() {
        field_errors.push(errors::forbidden(path.child("ephemeralContainers"), "cannot be set on create"));
    }
    if !text(pod, "/spec/nodeName").is_empty() && !list(pod, "/spec/schedulingGates").is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        field_errors.push(errors::forbidden(path.child("nodeName"), detail));
    }
    field_errors
}

const IMMUTABLE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing \
    tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

fn spec_update_errors(new: &Value, old: &Value) -> FieldErrors {
    let (spec, before) = (new.get("spec").unwrap_or(&Value::Null), old.get("spec").unwrap_or(&Value::Null));
    if spec == before {
        // An unchanged spec is accepted even if it is not valid under the current rules.
        return FieldErrors::new();
    }
    let path = Path::root("spec");
    let mut field_errors = pod_validate::spec_errors(spec, &path, SpecOwner::Pod);
    for containers in ["containers", "initContainers"] {
        let pointer = format!("/{containers}");
        if list(spec, &pointer).len() != list(before, &pointer).len() {
            let detail = "pod updates may not add or remove containers";
            field_errors.push(errors::forbidden(path.child(containers), detail));
            return field_errors;
        }
    }
    if let Some(error) = deadline_error(spec, before) {
        field_errors.push(error);
        return field_errors;
    }
    for (index, gate) in list(spec, "/schedulingGates").iter().enumerate() {
        let name = text(gate, "/name");
        if !list(before, "/schedulingGates").iter().any(|old_gate| text(old_gate, "/name") == name) {
            let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
            field_errors
                .push(errors::forbidden(path.child("schedulingGates").index(index).child("name"), detail));
        }
    }
    let without_seconds = |toleration: &Value| {
        let mut toleration = toleration.clone();
        if let Some(fields) = toleration.as_object_mut() {
            fields.remove("tolerationSeconds");
        }
        toleration
    };
    let new_tolerations: HashSet<Value> = list(spec, "/tolerations").iter().map(without_seconds).collect();
    if !list(before, "/tolerations")
        .iter()
        .all(|toleration| new_tolerations.contains(&without_seconds(toleration)))
    {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        field_errors.push(errors::forbidden("spec.tolerations", detail));
    }
    // Reset the mutable fields to their old values. Any difference that remains is forbidden.
    let mut comparable = new.get("spec").cloned().unwrap_or_default();
    let before = before.clone();
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        copy_field(&mut comparable, &before, field);
    }
    if before.get("terminationGracePeriodSeconds").and_then(Value::as_i64).is_some_and(|seconds| seconds < 0)
    {
        copy_field(&mut comparable, &before, "terminationGracePeriodSeconds");
    }
    for containers in ["/containers", "/initContainers"] {
        let images: Vec<Value> = list(&before, containers).to_vec();
        for (container, before) in each_mut(&mut comparable, containers).zip(&images) {
            copy_field(container, before, "image");
        }
    }
    if comparable != before {
        field_errors.push(errors::forbidden("spec", IMMUTABLE));
    }
    field_errors
}

/// `activeDeadlineSeconds` may only be set or reduced.
fn deadline_error(spec: &Value, before: &Value) -> Option<FieldError> {
    let deadline = |spec: &Value| spec.get("activeDeadlineSeconds").and_then(Value::as_i64);
    let path = Path::root("spec").child("activeDeadlineSeconds");
    match (deadline(spec), deadline(before)) {
        (Some(new_deadline), Some(old_deadline)) if new_deadline > old_deadline => {
            Some(errors::invalid(path, new_deadline, "must be less than or equal to previous value"))
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            Some(errors::invalid(path, BadValue::Null, detail))
        }
        _ => None,
    }
}

/// The JSON pointer of the annotation that tells a ReplicaSet the cost of deleting the pod.
const DELETION_COST_POINTER: &str = "/metadata/annotations/controller.kubernetes.io~1pod-deletion-cost";

/// Validates that the deletion cost is a 32-bit integer in canonical form.
fn deletion_cost_errors(pod: &Value) -> FieldErrors {
    let cost = text(pod, DELETION_COST_POINTER);
    let canonical = cost.parse::<i32>().is_ok_and(|number| number.to_string() == cost);
    if cost.is_empty() || canonical {
        return FieldErrors::new();
    }
    let path = Path::root("metadata").child("annotations").key(keys::POD_DELETION_COST);
    vec![errors::invalid(path, cost, "must be a 32bit integer")].into()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn pod(status: &Value) -> Value {
        json!({
            "metadata": {"name": "p", "namespace": "default"},
            "spec": {"containers": [{"name": "c", "image": "i:1"}], "nodeName": "n1", "terminationGracePeriodSeconds": 30},
            "status": status
        })
    }

    #[rstest]
    #[case::list_from_single(json!({"podIP": "10.0.0.1"}), json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]}))]
    #[case::single_from_list(json!({"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}),
        json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}))]
    #[case::single_wins(json!({"podIP": "10.0.0.2", "podIPs": [{"ip": "10.0.0.1"}]}),
        json!({"podIP": "10.0.0.2", "podIPs": [{"ip": "10.0.0.2"}]}))]
    fn defaulting_keeps_pod_ip_and_pod_ips_consistent(#[case] before: Value, #[case] after: Value) {
        let mut object = pod(&before);
        Pod.default(&mut object);
        assert_eq!(object["status"], after);
    }

    #[rstest]
    #[case::default(json!({"phase": "Running"}), None, 30)]
    #[case::requested(json!({"phase": "Running"}), Some(5), 5)]
    #[case::negative(json!({"phase": "Running"}), Some(-1), 1)]
    #[case::terminated(json!({"phase": "Succeeded"}), Some(5), 0)]
    fn the_grace_period_depends_on_the_request_and_the_phase(
        #[case] status: Value,
        #[case] requested: Option<i64>,
        #[case] seconds: i64,
    ) {
        assert_eq!(Pod.grace_seconds(&pod(&status), requested), Some(seconds));
    }

    #[test]
    fn an_unscheduled_pod_has_no_grace_period() {
        let mut object = pod(&json!({"phase": "Pending"}));
        object["spec"]["nodeName"] = json!("");
        assert_eq!(Pod.grace_seconds(&object, None), Some(0));
    }

    #[test]
    fn create_resets_the_status() {
        let mut object = pod(&json!({"phase": "Running", "podIP": "10.0.0.1"}));
        Pod.prepare_create(&mut object);
        assert_eq!(object["status"], json!({"phase": "Pending", "qosClass": "BestEffort"}));
        assert_eq!(object["spec"]["tolerations"].as_array().unwrap().len(), 2);
    }

    /// Covers a second `kubectl apply`, or a `replace`, of a manifest with and without its own tolerations.
    #[rstest]
    #[case(json!({}))]
    #[case(json!({"tolerations": [{"key": "a", "operator": "Exists", "effect": "NoSchedule"}]}))]
    #[case(json!({"tolerations": [{"operator": "Exists"}]}))]
    fn admission_defaults_are_reapplied_on_update(#[case] spec: Value) {
        let mut manifest = pod(&json!({}));
        for (field, value) in spec.as_object().unwrap() {
            manifest["spec"][field] = value.clone();
        }
        Pod.default(&mut manifest);
        let mut old = manifest.clone();
        Pod.prepare_create(&mut old);
        let mut new = manifest;
        Pod.prepare_update(&mut new, &old, Subresource::None);
        assert_eq!(new["spec"], old["spec"]);
        assert_eq!(spec_update_errors(&new, &old), []);
    }

    #[rstest]
    #[case::container(json!({"containers": []}), "spec.containers")]
    #[case::init(json!({"initContainers": [{"name": "i", "image": "i:1"}]}), "spec.initContainers")]
    #[case::longer_deadline(json!({"activeDeadlineSeconds": 50}), "spec.activeDeadlineSeconds")]
    #[case::deadline_removed(json!({"activeDeadlineSeconds": null}), "spec.activeDeadlineSeconds")]
    #[case::gate(json!({"schedulingGates": [{"name": "old"}, {"name": "new"}]}), "spec.schedulingGates[1].name")]
    fn forbidden_spec_updates_are_rejected(#[case] change: Value, #[case] field: &str) {
        let mut old = pod(&json!({}));
        old["spec"]["nodeName"] = json!("");
        old["spec"]["activeDeadlineSeconds"] = json!(5);
        old["spec"]["schedulingGates"] = json!([{"name": "old"}]);
        Pod.default(&mut old);
        let mut new = old.clone();
        for (name, value) in change.as_object().unwrap() {
            new["spec"][name] = value.clone();
        }
        let field_errors = spec_update_errors(&new, &old);
        assert_eq!(field_errors.iter().last().unwrap().field, field);
    }

    #[rstest]
    #[case("-5", true)]
    #[case("0", true)]
    #[case("abc", false)]
    #[case("+1", false)]
    #[case("01", false)]
    #[case("2147483648", false)]
    fn the_deletion_cost_must_be_a_canonical_integer(#[case] cost: &str, #[case] is_valid: bool) {
        let annotations = json!({"controller.kubernetes.io/pod-deletion-cost": cost});
        assert_eq!(
            deletion_cost_errors(&json!({"metadata": {"annotations": annotations}})).is_empty(),
            is_valid
        );
    }

    #[test]
    fn a_gated_pod_gets_the_scheduling_gated_condition() {
        let mut object = pod(&json!({}));
        object["spec"]["schedulingGates"] = json!([{"name": "a"}]);
        Pod.prepare_create(&mut object);
        assert_eq!(object["status"]["conditions"][0]["reason"], json!("SchedulingGated"));
    }

    #[test]
    fn only_the_seconds_of_a_toleration_may_change() {
        let mut old = pod(&json!({}));
        Pod.default(&mut old);
        Pod.prepare_create(&mut old);
        let mut new = old.clone();
        new["spec"]["tolerations"][0]["tolerationSeconds"] = json!(5);
        assert_eq!(spec_update_errors(&new, &old), []);
        new["spec"]["tolerations"][0]["effect"] = json!("NoSchedule");
        new["spec"]["tolerations"][0]["tolerationSeconds"] = Value::Null;
        assert_eq!(spec_update_errors(&new, &old)[0].field, "spec.tolerations");
    }

    #[test]
    fn update_may_change_the_image_and_deadline_but_not_the_node() {
        let mut old = pod(&json!({}));
        Pod.default(&mut old);
        let mut new = old.clone();
        new["spec"]["containers"][0]["image"] = json!("i:2");
        new["spec"]["activeDeadlineSeconds"] = json!(5);
        assert_eq!(spec_update_errors(&new, &old), []);
        new["spec"]["nodeName"] = json!("n2");
        assert_eq!(spec_update_errors(&new, &old).len(), 1);
    }
}
