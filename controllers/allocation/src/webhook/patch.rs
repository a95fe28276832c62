//! The JSON patch of a response, and how a reinvoked webhook recognises the values that it chose earlier.
//!
//! A reinvocation has a new UID and may reach another replica, so the object itself has to record which values we chose. A status
//! condition serves as that record: it passes through the other mutating webhooks, and the API server discards the status of a create or
//! update before it validates and stores the Service.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use serde::Serialize;
use serde_json::json;
use service_allocators::pools::Value;
use service_api::keys::CHOSEN_CONDITION;

/// One operation of a JSON patch.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Operation {
    op: &'static str,
    path: String,
    value: serde_json::Value,
}

impl Operation {
    /// Sets a field, whether it is there or not.
    pub(super) fn set(path: impl Into<String>, value: impl Into<serde_json::Value>) -> Self {
        Self { op: "add", path: path.into(), value: value.into() }
    }
}

/// Records that the webhook, not the user, put these values into `service`.
pub(super) fn mark(service: &Service, values: &[Value]) -> Operation {
    let mut status = service.status.clone().unwrap_or_default();
    status.conditions.get_or_insert_default().push(Condition {
        type_: CHOSEN_CONDITION.to_owned(),
        status: "True".to_owned(),
        reason: "Admission".to_owned(),
        message: values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        last_transition_time: Time(Timestamp::UNIX_EPOCH),
        observed_generation: None,
    });
    Operation::set("/status", json!(status))
}

/// The values that an earlier invocation of the webhook chose for the same request.
#[derive(Debug, Default)]
pub(super) struct Withdrawn {
    pub(super) values: Vec<Value>,
    /// The patch that removes those values from the object that the API server sent.
    pub(super) patch: Vec<Operation>,
}

/// Removes from `service` the values that an earlier invocation marked as chosen. If another webhook has replaced such a value, the
/// replacement stays.
pub(super) fn withdraw(service: &mut Service) -> Withdrawn {
    let conditions = service.status.as_mut().and_then(|status| status.conditions.as_mut());
    let marker = conditions.and_then(|all| {
        Some(all.remove(all.iter().position(|condition| condition.type_ == CHOSEN_CONDITION)?))
    });
    let (Some(marker), Some(spec)) = (marker, &mut service.spec) else { return Withdrawn::default() };
    let values: Vec<Value> = marker.message.split(' ').filter_map(Value::parse).collect();
    let is_ours = |text: &str| Value::parse(text).is_some_and(|value| values.contains(&value));
    let mut patch = vec![Operation::set("/status", json!(service.status))];

    // The primary address stays if another webhook added a second address.
    let addresses = spec.cluster_ips.get_or_insert_default();
    while addresses.pop_if(|last| is_ours(last)).is_some() {}
    patch.push(Operation::set("/spec/clusterIPs", addresses.as_slice()));
    if spec.cluster_ip.take_if(|address| is_ours(address) && !addresses.contains(address)).is_some() {
        patch.push(Operation::set("/spec/clusterIP", ""));
    }

    let ports = spec.ports.iter_mut().flatten().enumerate();
    let ports = ports.map(|(i, port)| (format!("/spec/ports/{i}/nodePort"), &mut port.node_port));
    for (path, port) in
        ports.chain([("/spec/healthCheckNodePort".to_owned(), &mut spec.health_check_node_port)])
    {
        if port.take_if(|port| is_ours(&port.to_string())).is_some() {
            patch.push(Operation::set(path, 0));
        }
    }
    Withdrawn { values, patch }
}
