//! Warns if kube-apiserver would store other ports than the lab does, or if only one of the two accepts the ports of an update.
//!
//! The lab merges ports and keeps node ports more carefully than Kubernetes (see `docs/decisions/0002`), which would hide Kubernetes' traps
//! from someone who rehearses a change. This module therefore also computes Kubernetes' result, and describes the difference. Both results
//! are compared before allocation, when a port that is going to get a new node port has none.

use std::collections::{BTreeSet, HashMap, HashSet};

use k8s_openapi::api::core::v1::ServiceSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde::Deserialize as _;
use serde_json::{Value, json};
use service_api::cut::cut_to;
use service_api::errors::FieldErrors;
use service_api::service::{self, ports, spec_of};

use super::error::ApiError;
use super::kinds::service::read;
use super::object::meta;
use super::resource_info::ResourceInfo;
use super::strategy::Subresource;
use super::verbs::WriteOutcome;

/// The maximum length in bytes of the description of a difference.
const MAX_DESCRIPTION: usize = 400;
/// The number of containers that is enough to fill a description.
const MAX_CONTAINERS: usize = 10;

const NODE_PORT_ADVICE: &str = "to keep a node port, specify it in nodePort";
const STRATEGIC_ADVICE: &str = "Kubernetes matches ports by number alone, so replace the object, or use server-side apply if no other field manager owns the ports";
const APPLY_ADVICE: &str = "Kubernetes keeps an old port that another field manager owns, so remove that port first or replace the object";

/// What kube-apiserver would compute from the body of a request, before it applies the defaults.
pub(crate) enum Merge {
    /// The same object as the lab.
    Same,
    /// The result of a strategic merge patch.
    Strategic(Result<Value, Box<Status>>),
    /// The result of a server-side apply.
    Apply(Result<Value, Box<Status>>),
}

pub(crate) fn is_service(info: &ResourceInfo) -> bool {
    info.group.is_empty() && info.kind == "Service"
}

/// A warning that applies only if the lab answers the request as predicted.
pub(crate) struct Warning {
    text: String,
    is_for_rejection: bool,
}

/// Adds the warning to the result of the request, unless that failed for another reason.
pub(crate) fn add(
    mut result: Result<WriteOutcome, ApiError>,
    warning: Option<Warning>,
) -> Result<WriteOutcome, ApiError> {
    match (&mut result, warning) {
        (Ok(outcome), Some(Warning { text, is_for_rejection: false })) => outcome.warnings.push(text),
        (Err(error), Some(Warning { text, is_for_rejection: true })) if error.code() == 422 => {
            error.warnings.push(text);
        }
        _ => {}
    }
    result
}

/// Returns the warning for an update from `old` to `ours`, which has its defaults. The warning calls the request a `noun`.
pub(crate) fn warning(
    info: &ResourceInfo,
    noun: &str,
    old: &Value,
    ours: &Value,
    merge: Merge,
) -> Option<Warning> {
    let (merged, mut advice) = match merge {
        Merge::Same => (None, NODE_PORT_ADVICE),
        Merge::Strategic(result) => (Some(result), STRATEGIC_ADVICE),
        Merge::Apply(result) => (Some(result), APPLY_ADVICE),
    };
    let mut is_for_rejection = false;
    let effect = match merged.transpose() {
        Err(status) => format!("is rejected ({})", status.message.unwrap_or_default()),
        Ok(mut theirs) => {
            if let Some(theirs) = &mut theirs {
                info.strategy.default(theirs);
            }
            let Difference { effect, faults: [our_faults, their_faults] } = if is_service(info) {
                let theirs = theirs.as_ref().unwrap_or(ours);
                if theirs["spec"]["ports"] == ours["spec"]["ports"] {
                    advice = NODE_PORT_ADVICE;
                }
                service_difference(old, ours, theirs)?
            } else {
                workload_difference(info, old, ours, theirs?)?
            };
            // An error that both results have does not come from the ports. For example, allocation may still fill in the field.
            is_for_rejection = their_faults.is_empty() && !our_faults.is_empty();
            match their_faults.iter().find(|fault| !our_faults.contains(fault)) {
                Some(fault) => format!("is rejected ({fault})"),
                None if is_for_rejection => "is accepted".to_owned(),
                None => effect,
            }
        }
    };
    let (kind, name, effect) = (info.kind, meta(old, "name"), cut_to(&effect, MAX_DESCRIPTION));
    Some(Warning {
        text: format!("{kind} {name:?}: on Kubernetes, this {noun} {effect}; {advice}"),
        is_for_rejection,
    })
}

struct Difference {
    /// What Kubernetes does differently, such as "also removes 443/TCP".
    effect: String,
    /// The validation errors of the lab's result and of Kubernetes' result.
    faults: [FieldErrors; 2],
}

fn workload_difference(info: &ResourceInfo, old: &Value, ours: &Value, theirs: Value) -> Option<Difference> {
    let effect = container_differences(&old["spec"], &ours["spec"], &theirs["spec"]).join(", and ");
    if effect.is_empty() {
        return None;
    }
    let validate = |mut new| info.strategy.check_update(&mut new, old, Subresource::None).faults;
    Some(Difference { effect, faults: [ours.clone(), theirs].map(validate) })
}

/// Compares two Services after each has received its omitted node ports from `old`.
fn service_difference(old: &Value, ours: &Value, theirs: &Value) -> Option<Difference> {
    let their_ports = &theirs["spec"]["ports"];
    let omits_node_port = items(their_ports).iter().any(|port| port["nodePort"].is_null());
    if *their_ports == ours["spec"]["ports"] && (!omits_node_port || old["spec"]["type"] == "ClusterIP") {
        return None;
    }
    let (old, mut ours) = (read(old).ok()?, read(ours).ok()?);
    service::prepare_update(&mut ours, &old);
    let mut theirs = ours.clone();
    let spec = theirs.spec.get_or_insert_default();
    spec.ports = Option::deserialize(their_ports).ok()?;
    carry_over_by_name(spec, spec_of(&old));
    service::drop_type_dependent(&mut theirs, &old);
    let [old_ports, our_ports, their_ports] = [&old, &ours, &theirs].map(|it| json!(ports(spec_of(it))));
    let effect = describe(&old_ports, &our_ports, &their_ports, allocates_node_ports(spec_of(&ours)))?;
    Some(Difference { effect, faults: [ours, theirs].map(|new| service::validate_update(&new, &old)) })
}

/// Fills in the omitted node ports as Kubernetes does: from the old port with the same name, unless another port requests that node port.
fn carry_over_by_name(new: &mut ServiceSpec, old: &ServiceSpec) {
    if !allocates_node_ports(old) || !allocates_node_ports(new) {
        return;
    }
    let requested: HashSet<_> = ports(new).iter().map(|port| port.node_port).collect();
    let available = ports(old).iter().filter(|port| !requested.contains(&port.node_port));
    let by_name: HashMap<_, _> = available.map(|port| (&port.name, port.node_port)).collect();
    for port in new.ports.iter_mut().flatten() {
        port.node_port = port.node_port.or_else(|| *by_name.get(&port.name)?);
    }
}

fn allocates_node_ports(spec: &ServiceSpec) -> bool {
    service::needs_node_port(spec)
        && (service::type_of(spec) == "NodePort" || spec.allocate_load_balancer_node_ports != Some(false))
}

/// Searches three versions of a value for the containers whose ports differ, and describes each difference.
fn container_differences(old: &Value, ours: &Value, theirs: &Value) -> Vec<String> {
    match ours {
        Value::Array(our_items) => {
            let differing = our_items.iter().zip(items(theirs)).filter(|(ours, theirs)| ours != theirs);
            let describe_container = |(ours, theirs): (&Value, &Value)| {
                let old = items(old).iter().find(|old| old["name"] == ours["name"]).unwrap_or(&Value::Null);
                let difference = describe(&old["ports"], &ours["ports"], &theirs["ports"], false)?;
                Some(format!("{difference} in the container {}", ours["name"]))
            };
            differing.take(MAX_CONTAINERS).filter_map(describe_container).collect()
        }
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(field, ours)| container_differences(&old[field], ours, &theirs[field]))
            .collect(),
        _ => Vec::new(),
    }
}

/// Describes what Kubernetes does differently to a list of ports. Returns `None` if the results are equal.
fn describe(old: &Value, ours: &Value, theirs: &Value, allocates_node_ports: bool) -> Option<String> {
    if items(ours) == items(theirs) {
        return None;
    }
    let [old_ports, our_ports, their_ports] = [old, ours, theirs]
        .map(|list| items(list).iter().map(|port| (label(port), port)).collect::<HashMap<_, _>>());
    let mut effects = Vec::new();
    for label in our_ports.keys().chain(their_ports.keys()).collect::<BTreeSet<_>>() {
        match (our_ports.get(label), their_ports.get(label), old_ports.contains_key(label)) {
            (_, None, true) => effects.push(format!("also removes {label}")),
            (_, None, false) => effects.push(format!("does not add {label}")),
            (None, _, true) => effects.push(format!("keeps {label}")),
            (None, _, false) => effects.push(format!("also adds {label}")),
            (Some(ours), Some(theirs), _) => {
                let fields: BTreeSet<_> = [ours, theirs]
                    .into_iter()
                    .filter_map(|port| port.as_object())
                    .flat_map(|port| port.keys())
                    .collect();
                let differing = fields.into_iter().filter(|field| ours[field] != theirs[field]);
                effects.extend(differing.map(|field| match &theirs[field] {
                    Value::Null if field == "nodePort" && allocates_node_ports => {
                        format!("gives {label} a new node port")
                    }
                    Value::Null => format!("leaves {label} without {field}"),
                    value => format!("leaves {label} with {field} {value}"),
                }));
            }
        }
    }
    if effects.is_empty() {
        let labels: Vec<String> = items(theirs).iter().map(label).collect();
        return Some(format!("orders the ports as {}", labels.join(", ")));
    }
    Some(effects.join(" and "))
}

/// Returns the number and protocol of a Service's or a container's port, such as `443/TCP`.
fn label(port: &Value) -> String {
    let number = port.get("port").unwrap_or(&port["containerPort"]);
    format!("{number}/{}", port["protocol"].as_str().unwrap_or("TCP"))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
