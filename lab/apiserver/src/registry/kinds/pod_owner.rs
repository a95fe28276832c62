//! StatefulSet, DaemonSet and Job: the defaults and checks that the simulator, kubectl and Helm rely on.

use serde_json::{Value, json};
use service_api::errors::{self, FieldErrors};

use super::generic::Generic;
use super::pod_spec::default_pod_spec;
use super::workload;
use crate::registry::fields::{default_fields, list, text};
use crate::registry::strategy::{Strategy, Subresource};

const GENERIC: Generic = Generic { namespaced: true, has_status: true };

/// A workload that owns its pods directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodOwner {
    StatefulSet,
    DaemonSet,
    Job,
}

impl PodOwner {
    /// Returns a copy of the object that the ReplicaSet validation can check. The copy has a volume for each claim template, and
    /// omits the pod settings that only a Job may have.
    fn as_replica_set(self, obj: &Value) -> Value {
        let mut set = obj.clone();
        let pod = &mut set["spec"]["template"]["spec"];
        let mut volumes = list(pod, "/volumes").to_vec();
        for claim in list(obj, "/spec/volumeClaimTemplates") {
            volumes.retain(|volume| volume["name"] != claim["metadata"]["name"]);
            volumes.push(json!({"name": claim["metadata"]["name"], "emptyDir": {}}));
        }
        pod["volumes"] = volumes.into();
        if self == Self::Job {
            pod["restartPolicy"] = json!("Always");
            pod["activeDeadlineSeconds"] = Value::Null;
        }
        set
    }
}

impl Strategy for PodOwner {
    fn default(&self, obj: &mut Value) {
        let spec = &mut obj["spec"];
        default_pod_spec(&mut spec["template"]["spec"]);
        let rolling_update = match self {
            Self::StatefulSet => {
                default_fields(
                    spec,
                    [("replicas", json!(1)), ("podManagementPolicy", json!("OrderedReady"))],
                );
                vec![("partition", json!(0))]
            }
            Self::DaemonSet => vec![("maxUnavailable", json!(1)), ("maxSurge", json!(0))],
            Self::Job => {
                if spec.get("parallelism").is_none() {
                    default_fields(spec, [("completions", json!(1))]);
                }
                return default_fields(spec, [("parallelism", json!(1)), ("backoffLimit", json!(6))]);
            }
        };
        let strategy = &mut spec["updateStrategy"];
        default_fields(strategy, [("type", json!("RollingUpdate"))]);
        if strategy["type"] == "RollingUpdate" {
            default_fields(strategy, [("rollingUpdate", json!({}))]);
            default_fields(&mut strategy["rollingUpdate"], rolling_update);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        GENERIC.prepare_create(obj);
        obj["status"] = json!({});
        if *self == Self::Job && obj["spec"]["manualSelector"] != true {
            let (name, uid) = (obj["metadata"]["name"].clone(), obj["metadata"]["uid"].clone());
            obj["spec"]["selector"] = json!({"matchLabels": {"batch.kubernetes.io/controller-uid": uid}});
            let labels = &mut obj["spec"]["template"]["metadata"]["labels"];
            for prefix in ["", "batch.kubernetes.io/"] {
                labels[format!("{prefix}job-name")] = name.clone();
                labels[format!("{prefix}controller-uid")] = uid.clone();
            }
        }
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = workload::create_errors(&self.as_replica_set(obj));
        if *self == Self::Job && text(obj, "/spec/template/spec/restartPolicy") == "Always" {
            field_errors.push(errors::required(
                "spec.template.spec.restartPolicy",
                r#"valid values: "OnFailure", "Never""#,
            ));
        }
        field_errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, sub: Subresource) -> Vec<String> {
        // The fields that the simulator ignores, each with the value that needs no warning.
        let ignored = match self {
            Self::StatefulSet => vec![
                ("minReadySeconds", json!(0)),
                ("updateStrategy.rollingUpdate.maxUnavailable", json!(1)),
                ("persistentVolumeClaimRetentionPolicy.whenDeleted", json!("Retain")),
                ("persistentVolumeClaimRetentionPolicy.whenScaled", json!("Retain")),
            ],
            Self::DaemonSet => {
                vec![("minReadySeconds", json!(0)), ("updateStrategy.rollingUpdate.maxSurge", json!(0))]
            }
            Self::Job => vec![
                ("completionMode", json!("NonIndexed")),
                ("activeDeadlineSeconds", Value::Null),
                ("podFailurePolicy", Value::Null),
                ("ttlSecondsAfterFinished", Value::Null),
            ],
        };
        [workload::warnings(new, sub), workload::ignored_fields(new, sub, &ignored)].concat()
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        GENERIC.prepare_update(new, old, sub);
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        let mut field_errors =
            workload::update_errors(&self.as_replica_set(new), &self.as_replica_set(old), sub, &[], &[]);
        let service = text(new, "/spec/serviceName");
        if service != text(old, "/spec/serviceName") {
            field_errors.push(errors::invalid("spec.serviceName", service, "field is immutable"));
        }
        field_errors
    }
}
