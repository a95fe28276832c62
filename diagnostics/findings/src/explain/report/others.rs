//! The types for explanations of objects other than Services.
//!
//! Like its parent module, this module defines only the structure and the field names.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Change, EndpointConditions, EndpointHints, EventSummary, LabelDifference, Origin, PodVerdict,
    SliceSummary, TruncatedList, Unknown,
};
use crate::explain::finding::Finding;

/// The explanation of a pod: whether it is an endpoint of each Service that selects it, and why.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `PodExplanation`.
    pub kind: &'static str,
    /// The pod.
    pub pod: PodSummary,
    /// Its findings.
    pub findings: Vec<Finding>,
    /// Every Service that selects it, with the pod's state in that Service.
    pub services: Vec<PodInService>,
    /// Services that nearly select it.
    pub near_services: Vec<NearService>,
    /// Who changed it and when, the latest change first.
    pub changes: Vec<Change>,
    /// Its Events, the latest first.
    pub events: Vec<EventSummary>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// The explanation of an EndpointSlice: its endpoints, and the reasons for their conditions.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SliceExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `EndpointSliceExplanation`.
    pub kind: &'static str,
    /// Its namespace.
    pub namespace: String,
    /// The slice, and the change that the controllers would make.
    pub slice: SliceSummary,
    /// The Service that its label names.
    pub service: String,
    /// Its findings.
    pub findings: Vec<Finding>,
    /// Its endpoints. The list is empty for a slice that a user or another controller manages.
    pub endpoints: Vec<SliceEndpoint>,
    /// Who changed it and when, the latest change first.
    pub changes: Vec<Change>,
    /// Its Events, the latest first.
    pub events: Vec<EventSummary>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// The properties of a pod that affect its endpoints.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PodFacts")]
pub struct PodSummary {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The node that it is bound to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Whether its condition Ready is True.
    pub ready: bool,
    /// Whether it is being deleted.
    pub terminating: bool,
    /// Its named ports, as `name:number/protocol`.
    pub named_ports: Vec<String>,
}

/// The state of a pod in a Service that selects it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PodInService {
    /// The Service's name.
    pub service: String,
    /// The pod's state in that Service, with the reason.
    pub verdict: PodVerdict,
}

/// A Service that nearly selects a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct NearService {
    /// The Service's name.
    pub service: String,
    /// Why the Service does not select the pod, as text.
    pub message: String,
    /// The label that differs.
    pub label: LabelDifference,
}

/// An endpoint of a slice.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SliceEndpoint {
    /// Its addresses.
    pub addresses: Vec<String>,
    /// The pod that it refers to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Its conditions.
    pub conditions: EndpointConditions,
    /// Its topology hints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hints: Option<EndpointHints>,
    /// The state of its pod in the Service. It is absent if the endpoint refers to no pod that the Service selects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<PodVerdict>,
}

/// The allocation state of an IP address or node port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = allow_unknown)]
#[schemars(rename = "Holding")]
pub enum AllocationState {
    /// A Service uses it, and the record of its allocation agrees.
    Held,
    /// A Service uses it, but no IPAddress or NodePort object records that.
    Unrecorded,
    /// An IPAddress or NodePort object records it for a Service that does not use it.
    Orphaned,
    /// Several Services use it, or it is recorded for another Service than the one that uses it.
    Contested,
    /// No Service is known to use it.
    Free,
    /// It cannot be allocated, for example because it is outside every range, excluded or reserved.
    Unavailable,
    /// It is the address of a pod.
    Pod,
}

/// The value of [`Unknown::kind`] when a cluster does not use the default node port range and its real range is unknown.
pub(crate) const PORT_RANGE: &str = "Node port range";

impl AllocationState {
    /// Whether this state is reliable even though the kinds in `unknown` are missing. An unreliable state is printed as `Unknown`.
    #[must_use]
    pub fn is_certain(self, unknown: &[Unknown]) -> bool {
        let lacks = |kind: &str| unknown.iter().any(|unknown| unknown.kind == kind);
        !matches!(self, Self::Free) || !(lacks("Service") || lacks("ServiceCIDR") || lacks(PORT_RANGE))
    }
}

fn allow_unknown(schema: &mut schemars::Schema) {
    if let Some(variants) = schema.get_mut("oneOf").and_then(serde_json::Value::as_array_mut) {
        variants.push(serde_json::json!({"description": "The input lacks the objects needed to determine this.", "type": "string", "const": "Unknown"}));
    }
}

/// The explanation of an IP address: where it comes from, and what uses it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AddressExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `AddressExplanation`.
    pub kind: &'static str,
    /// The address.
    pub address: String,
    /// Its allocation state.
    pub holding: AllocationState,
    /// That state as text.
    pub message: String,
    /// Where it comes from.
    pub origin: Origin,
    /// The Services that use it, each with the role of the address.
    pub services: Vec<String>,
    /// The pods that have it.
    pub pods: Vec<String>,
    /// How to free it, or how to request it.
    pub frees: String,
    /// The changes of its Service and of its allocation record, the latest first.
    pub changes: Vec<Change>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// The explanation of a node port: where it comes from, and what uses it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodePortExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `NodePortExplanation`.
    pub kind: &'static str,
    /// The port.
    pub port: u16,
    /// Its allocation state.
    pub holding: AllocationState,
    /// That state as text.
    pub message: String,
    /// Where it comes from.
    pub origin: Origin,
    /// The Services that use it, each with its Service port or health check.
    pub services: Vec<String>,
    /// Other possible uses of the port on a node, such as outgoing connections.
    pub clashes: Vec<String>,
    /// How to free it, or how to request it.
    pub frees: String,
    /// The changes of its Service and of its allocation record, the latest first.
    pub changes: Vec<Change>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// The explanation of a ServiceCIDR: its usage, and the Services that block its deletion.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CidrExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `ServiceCIDRExplanation`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// Whether addresses can be allocated from it.
    pub usable: bool,
    /// Its state as text.
    pub message: String,
    /// Its condition Ready as text, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Its deletion timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<String>,
    /// Its CIDRs.
    pub parts: Vec<CidrPart>,
    /// The Services that block its deletion, because no other range contains their addresses.
    pub blockers: TruncatedList<String>,
    /// What is needed to delete it.
    pub frees: String,
    /// Who changed it and when, the latest change first.
    pub changes: Vec<Change>,
    /// Its Events, the latest first.
    pub events: Vec<EventSummary>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// A CIDR of a ServiceCIDR.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CidrPart {
    /// The CIDR.
    pub cidr: String,
    /// The number of allocated addresses in the lower band, and the size of that band.
    pub lower: [u64; 2],
    /// The number of allocated addresses in the upper band, and the size of that band.
    pub upper: [u64; 2],
    /// Its overlaps with pod networks and node addresses.
    pub clashes: Vec<String>,
}
