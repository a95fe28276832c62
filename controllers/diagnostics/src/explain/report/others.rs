//! The types for explanations of objects other than Services.
//!
//! Like its parent module, this module defines only the structure and the field names.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Change, EndpointConditions, EndpointHints, EventFacts, LabelDifference, Many, Origin, PodVerdict, Unknown,
};
pub use crate::compat::{PodExplanation, SliceExplanation};

/// What a pod is, as far as endpoints depend on it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodFacts {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Labels.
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
    /// Its ports with names, as `name:number/protocol`.
    pub named_ports: Vec<String>,
}

/// What a pod is to a Service that selects it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PodInService {
    /// The Service's name.
    pub service: String,
    /// What the pod is there.
    pub verdict: PodVerdict,
}

/// A Service that nearly selects a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct NearService {
    /// The Service's name.
    pub service: String,
    /// What is missing, in words.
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
    /// The pod that it stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Its conditions.
    pub conditions: EndpointConditions,
    /// Whom it should serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hints: Option<EndpointHints>,
    /// What the pod is to the Service; none if it is not selected, or no pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<PodVerdict>,
}

/// Whether a value is taken, and by whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(transform = allow_unknown)]
pub enum Holding {
    /// A Service has it, and the object by which it is taken says so.
    Held,
    /// A Service has it, and no object says so.
    Unrecorded,
    /// An object says that it is taken, and the Service that it names does not have it.
    Orphaned,
    /// Several Services have it.
    Contested,
    /// No Service is known to use it.
    Free,
    /// Nobody can have it: it is in no range, or kept from all.
    Unavailable,
    /// It is the address of a pod.
    Pod,
}

/// The [`Unknown::kind`] for a cluster that does not use the default node port range.
pub(crate) const PORT_RANGE: &str = "Node port range";

impl Holding {
    /// Whether the result is reliable even though the kinds in `unknown` are missing. If not, it is printed as `Unknown`.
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

/// Where an address comes from and who has it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AddressExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `AddressExplanation`.
    pub kind: &'static str,
    /// The address.
    pub address: String,
    /// Whether it is taken.
    pub holding: Holding,
    /// The same in words.
    pub message: String,
    /// Where it comes from.
    pub origin: Origin,
    /// The Services that have it, and as what.
    pub services: Vec<String>,
    /// The pods that have it.
    pub pods: Vec<String>,
    /// What would free it, or how it can be had.
    pub frees: String,
    /// What is known of its past, the latest first.
    pub changes: Vec<Change>,
    /// What cannot be known.
    pub unknown: Vec<Unknown>,
}

/// Where a node port comes from and who has it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodePortExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `NodePortExplanation`.
    pub kind: &'static str,
    /// The port.
    pub port: u16,
    /// Whether it is taken.
    pub holding: Holding,
    /// The same in words.
    pub message: String,
    /// Where it comes from.
    pub origin: Origin,
    /// The Services that have it, and for what.
    pub services: Vec<String>,
    /// What else on a node may take it.
    pub clashes: Vec<String>,
    /// What would free it, or how it can be had.
    pub frees: String,
    /// What is known of its past, the latest first.
    pub changes: Vec<Change>,
    /// What cannot be known.
    pub unknown: Vec<Unknown>,
}

/// How full a ServiceCIDR is, and what holds it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CidrExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `ServiceCIDRExplanation`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// Whether addresses are given from it.
    pub usable: bool,
    /// The same in words.
    pub message: String,
    /// What its condition Ready says, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Since when it is being deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<String>,
    /// Its parts.
    pub parts: Vec<CidrPart>,
    /// The Services whose addresses are in it and in no other range: it cannot go before them.
    pub blockers: Many<String>,
    /// What would free it.
    pub frees: String,
    /// Who changed it, the latest first.
    pub changes: Vec<Change>,
    /// Events about it, the latest first.
    pub events: Vec<EventFacts>,
    /// What cannot be known.
    pub unknown: Vec<Unknown>,
}

/// A CIDR of a ServiceCIDR.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CidrPart {
    /// The CIDR.
    pub cidr: String,
    /// Taken addresses of the lower band, and all of that.
    pub lower: [u64; 2],
    /// Taken addresses of the upper band, and all of that.
    pub upper: [u64; 2],
    /// What it overlaps with.
    pub clashes: Vec<String>,
}
