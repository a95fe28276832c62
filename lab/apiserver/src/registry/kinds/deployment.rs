//! The defaults, validation and update rules of Deployment. The Deployment controller is in the `workloads` module.

use serde_json::{Value, json};
use service_api::errors::{self, BadValue, FieldErrors, Path};

use super::workload;
use crate::registry::fields::{
    bump_generation, copy_field, copy_metadata_field, default_fields, default_texts, set_generation, text,
};
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of Deployment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deployment;

/// The numeric fields of the status.
const NUMERIC_STATUS_FIELDS: [&str; 7] = [
    "observedGeneration",
    "replicas",
    "updatedReplicas",
    "readyReplicas",
    "availableReplicas",
    "unavailableReplicas",
    "collisionCount",
];

/// The status fields that count a subset of the replicas.
const REPLICA_COUNTS: [&str; 3] = ["updatedReplicas", "readyReplicas", "availableReplicas"];

impl Strategy for Deployment {
    fn default(&self, obj: &mut Value) {
        workload::default_common(obj);
        let Some(spec) = obj.get_mut("spec") else { return };
        default_fields(
            spec,
            [
                ("strategy", json!({})),
                ("revisionHistoryLimit", json!(10)),
                ("progressDeadlineSeconds", json!(600)),
            ],
        );
        let Some(strategy) = spec.get_mut("strategy") else { return };
        default_texts(strategy, [("type", "RollingUpdate")]);
        if text(strategy, "/type") == "RollingUpdate" {
            default_fields(strategy, [("rollingUpdate", json!({}))]);
            if let Some(rolling) = strategy.get_mut("rollingUpdate") {
                default_fields(rolling, [("maxUnavailable", json!("25%")), ("maxSurge", json!("25%"))]);
            }
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        obj["status"] = json!({});
        set_generation(obj, 1);
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = workload::create_errors(obj);
        field_errors.extend(strategy_errors(obj));
        field_errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, sub: Subresource) -> Vec<String> {
        // The simulator ignores this field, so any value other than the default gets a warning.
        let ignored = [("progressDeadlineSeconds", json!(600))];
        [workload::warnings(new, sub), workload::ignored_fields(new, sub, &ignored)].concat()
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        if sub == Subresource::Status {
            copy_field(new, old, "spec");
            copy_metadata_field(new, old, "labels");
            copy_metadata_field(new, old, "generation");
            return;
        }
        copy_field(new, old, "status");
        let annotations = |obj: &Value| obj.pointer("/metadata/annotations").cloned();
        let changed = new.get("spec") != old.get("spec") || annotations(new) != annotations(old);
        bump_generation(new, old, changed);
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        let mut field_errors =
            workload::update_errors(new, old, sub, &NUMERIC_STATUS_FIELDS, &REPLICA_COUNTS);
        if sub != Subresource::Status && new.get("spec") != old.get("spec") {
            field_errors.extend(strategy_errors(new));
        }
        field_errors
    }
}

/// Validates the strategy, the revision history limit and the progress deadline.
fn strategy_errors(obj: &Value) -> FieldErrors {
    let path = Path::root("spec").child("strategy");
    let mut field_errors = FieldErrors::new();
    let strategy = obj.pointer("/spec/strategy").unwrap_or(&Value::Null);
    let rolling = strategy.get("rollingUpdate").filter(|rolling| !rolling.is_null());
    match (text(strategy, "/type"), rolling) {
        ("Recreate", Some(_)) => {
            let detail = "may not be specified when strategy `type` is 'Recreate'";
            field_errors.push(errors::forbidden(path.child("rollingUpdate"), detail));
        }
        ("Recreate", None) => {}
        ("RollingUpdate", rolling) => {
            rolling_errors(rolling.unwrap_or(&Value::Null), &path.child("rollingUpdate"), &mut field_errors);
        }
        _ => {
            field_errors.push(errors::not_supported(
                path,
                BadValue::json(strategy),
                &["Recreate", "RollingUpdate"],
            ));
        }
    }
    let number = |field: &str| obj.pointer(&format!("/spec/{field}")).and_then(Value::as_i64);
    for field in ["revisionHistoryLimit", "progressDeadlineSeconds"] {
        if let Some(negative) = number(field).filter(|number| *number < 0) {
            let detail = "must be greater than or equal to 0";
            field_errors.push(errors::invalid(Path::root("spec").child(field), negative, detail));
        }
    }
    let min_ready_seconds = number("minReadySeconds").unwrap_or_default();
    if let Some(deadline) =
        number("progressDeadlineSeconds").filter(|deadline| *deadline <= min_ready_seconds)
    {
        let detail = "must be greater than minReadySeconds";
        field_errors.push(errors::invalid("spec.progressDeadlineSeconds", deadline, detail));
    }
    field_errors
}

fn rolling_errors(rolling: &Value, path: &Path, field_errors: &mut FieldErrors) {
    for field in ["maxUnavailable", "maxSurge"] {
        let path = path.child(field);
        match rolling.get(field) {
            Some(Value::String(text)) if percent(text).is_none() => {
                let detail = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or \
                           '93%', regex used for validation is '[0-9]+%')";
                field_errors.push(errors::invalid(path, BadValue::named(text), detail));
            }
            Some(value) => {
                if let Some(negative) = value.as_i64().filter(|number| *number < 0) {
                    field_errors.push(errors::invalid(path, negative, "must be greater than or equal to 0"));
                }
            }
            None => {}
        }
    }
    let bad_value = BadValue::json(&rolling["maxUnavailable"]);
    if is_zero(&rolling["maxUnavailable"]) && is_zero(&rolling["maxSurge"]) {
        let detail = "may not be 0 when `maxSurge` is 0";
        field_errors.push(errors::invalid(path.child("maxUnavailable"), bad_value.clone(), detail));
    }
    if rolling["maxUnavailable"].as_str().and_then(percent).is_some_and(|percent| percent > 100) {
        field_errors.push(errors::invalid(
            path.child("maxUnavailable"),
            bad_value,
            "must not be greater than 100%",
        ));
    }
}

/// Parses a percentage such as `25%`.
fn percent(text: &str) -> Option<u64> {
    let digits = text.strip_suffix('%')?;
    let numeric = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    numeric.then(|| digits.parse().unwrap_or(u64::MAX))
}

/// Whether the value is 0 or 0%. A malformed value counts as 0.
fn is_zero(value: &Value) -> bool {
    value.as_i64().unwrap_or_default() == 0 && value.as_str().and_then(percent).unwrap_or_default() == 0
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": 1}}), &[])]
    #[case(json!({"type": "Recreate"}), &[])]
    #[case(json!({"type": "Recreate", "rollingUpdate": {}}),
        &["spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'"])]
    #[case(json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1, "maxSurge": "2Gi"}}),
        &["spec.strategy.rollingUpdate.maxSurge: Invalid value: \"2Gi\": a valid percent string must be a numeric string \
           followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')"])]
    #[case(json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "0%"}}),
        &["spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0"])]
    #[case(json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "101%", "maxSurge": -1}}),
        &["spec.strategy.rollingUpdate.maxSurge: Invalid value: -1: must be greater than or equal to 0",
          "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%"])]
    #[case(json!({"type": "X"}),
        &["spec.strategy: Unsupported value: {\"type\":\"X\"}: supported values: \"Recreate\", \"RollingUpdate\""])]
    fn invalid_strategies_are_rejected(#[case] strategy: Value, #[case] expected: &[&str]) {
        let field_errors = strategy_errors(&json!({"spec": {"strategy": strategy}}));
        let found: Vec<String> = field_errors.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    fn sample() -> Value {
        json!({
            "metadata": {"name": "d", "namespace": "n"},
            "spec": {
                "selector": {"matchLabels": {"a": "1"}},
                "template": {"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}}
            }
        })
    }

    #[test]
    fn a_rolling_update_is_the_default() {
        let mut object = sample();
        Deployment.default(&mut object);
        assert_eq!(
            object["spec"]["strategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"}})
        );
        assert_eq!(object["spec"]["replicas"], json!(1));
        assert_eq!(object["spec"]["template"]["spec"]["restartPolicy"], json!("Always"));
    }

    #[test]
    fn update_increments_the_generation_only_if_the_spec_changed() {
        let mut old = sample();
        Deployment.prepare_create(&mut old);
        let mut same = old.clone();
        Deployment.prepare_update(&mut same, &old, Subresource::None);
        assert_eq!(same["metadata"]["generation"], json!(1));
        let mut new = old.clone();
        new["spec"]["replicas"] = json!(5);
        Deployment.prepare_update(&mut new, &old, Subresource::Scale);
        assert_eq!(new["metadata"]["generation"], json!(2));
    }

    #[test]
    fn the_selector_is_immutable_and_must_match_the_template() {
        let mut old = sample();
        Deployment.default(&mut old);
        old["metadata"]["resourceVersion"] = json!("1");
        let mut new = old.clone();
        new["spec"]["selector"] = json!({"matchLabels": {"a": "2"}});
        assert_eq!(Deployment.validate_create(&old), []);
        let field_errors = |sub| Deployment.validate_update(&new, &old, sub);
        let fields: Vec<String> =
            field_errors(Subresource::None).into_iter().map(|error| error.field).collect();
        assert_eq!(fields, ["spec.template.metadata.labels", "spec.selector"]);
        assert_eq!(field_errors(Subresource::Status), []);
    }
}
