//! The fields that explanations read but the controllers do not need: pod status details, managed fields and Events.

use k8s_openapi::api::core::v1::{PodReadinessGate, PodStatus};
use serde::Deserialize;
use serde_json::Value;
use service_client::objects::list;

/// The fields of a pod that explain its readiness.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PodDetailWire {
    pub(crate) metadata: InvolvedWire,
    pub(crate) spec: PodSpecDetail,
    pub(crate) status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct PodSpecDetail {
    #[serde(deserialize_with = "list")]
    pub(crate) readiness_gates: Vec<PodReadinessGate>,
    #[serde(deserialize_with = "list")]
    pub(crate) containers: Vec<ContainerDetail>,
    #[serde(deserialize_with = "list")]
    pub(crate) init_containers: Vec<ContainerDetail>,
    pub(crate) termination_grace_period_seconds: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ContainerDetail {
    pub(crate) name: String,
    pub(crate) restart_policy: Option<String>,
    pub(crate) liveness_probe: Option<ProbeWire>,
    pub(crate) startup_probe: Option<ProbeWire>,
}

/// The timing of a probe, with the API server's defaults.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ProbeWire {
    pub(crate) initial_delay_seconds: i32,
    pub(crate) period_seconds: i32,
    pub(crate) timeout_seconds: i32,
    pub(crate) failure_threshold: i32,
    pub(crate) termination_grace_period_seconds: Option<i64>,
}

impl Default for ProbeWire {
    fn default() -> Self {
        Self {
            initial_delay_seconds: 0,
            period_seconds: 10,
            timeout_seconds: 1,
            failure_threshold: 3,
            termination_grace_period_seconds: None,
        }
    }
}

/// The metadata fields that record who changed an object.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct HistoryWire {
    pub(crate) uid: String,
    pub(crate) creation_timestamp: Option<String>,
    #[serde(deserialize_with = "list")]
    pub(crate) managed_fields: Vec<ManagerWire>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ManagerWire {
    pub(crate) manager: String,
    pub(crate) operation: String,
    pub(crate) subresource: String,
    pub(crate) time: Option<String>,
}

/// An Event in the format of the core API group. It may have been written through either of the two API groups that serve Events.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct EventWire {
    pub(crate) metadata: InvolvedWire,
    pub(crate) involved_object: InvolvedWire,
    pub(crate) r#type: String,
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) count: Option<i64>,
    pub(crate) last_timestamp: Option<String>,
    pub(crate) first_timestamp: Option<String>,
    pub(crate) event_time: Option<String>,
    pub(crate) series: Option<SeriesWire>,
}

/// The fields that identify an object, in a reference or in its metadata.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct InvolvedWire {
    pub(crate) field_path: String,
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SeriesWire {
    pub(crate) count: Option<i64>,
    pub(crate) last_observed_time: Option<String>,
}

/// Removes null fields. Templates often produce such fields, and the API server treats them as unset.
/// Also turns `80.0` into `80`, as kubectl does.
pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        Value::Number(number) if number.is_f64() => {
            if let Some(Ok(whole)) = number.to_string().strip_suffix(".0").map(str::parse::<i64>) {
                *number = whole.into();
            }
        }
        _ => {}
    }
}
