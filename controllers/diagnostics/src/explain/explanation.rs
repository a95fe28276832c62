//! The explanations that have findings, as they are printed in JSON and YAML. Their parts are in [`report`](super::report).

use schemars::JsonSchema;
use serde::Serialize;

use super::finding::Finding;
use super::report::others::{NearService, PodFacts, PodInService, SliceEndpoint};
use super::report::{
    AddressFacts, Change, EndpointsFacts, EventFacts, HintFacts, NearMiss, PodCounts, PodVerdict,
    PolicyFacts, PortFacts, ServiceFacts, SliceFacts, Unknown,
};

/// Why the endpoints of a Service are what they are.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ServiceExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `ServiceExplanation`.
    pub kind: &'static str,
    /// What the Service asks for.
    pub service: ServiceFacts,
    /// What is worth knowing first, the most urgent before the rest.
    pub findings: Vec<Finding>,
    /// Its addresses, and where each comes from.
    pub addresses: Vec<AddressFacts>,
    /// Its ports, and where the node ports come from.
    pub ports: Vec<PortFacts>,
    /// How many pods there are in each state.
    pub counts: PodCounts,
    /// Every pod that its selector matches, by name.
    pub pods: Vec<PodVerdict>,
    /// Pods that it nearly selects.
    pub near_misses: Vec<NearMiss>,
    /// Its slices as they are, and what the controllers would change.
    pub slices: Vec<SliceFacts>,
    /// Whether endpoints have hints, family by family.
    pub hints: Vec<HintFacts>,
    /// The `Endpoints` object of its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoints: Option<EndpointsFacts>,
    /// Policies by which nodes without an endpoint of their own drop traffic.
    pub traffic_policies: Vec<PolicyFacts>,
    /// Who changed what, the latest first, as far as the objects tell.
    pub changes: Vec<Change>,
    /// Events about it, the latest first.
    pub events: Vec<EventFacts>,
    /// What cannot be known, and what that means for the rest.
    pub unknown: Vec<Unknown>,
}

/// Why a pod is an endpoint of Services, or is not.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PodExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `PodExplanation`.
    pub kind: &'static str,
    /// What the pod is.
    pub pod: PodFacts,
    /// What is worth knowing first.
    pub findings: Vec<Finding>,
    /// Every Service that selects it, and what it is there.
    pub services: Vec<PodInService>,
    /// Services that nearly select it.
    pub near_services: Vec<NearService>,
    /// Who changed it, the latest first.
    pub changes: Vec<Change>,
    /// Events about it, the latest first.
    pub events: Vec<EventFacts>,
    /// What cannot be known.
    pub unknown: Vec<Unknown>,
}

/// What is in a slice, and why.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SliceExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `EndpointSliceExplanation`.
    pub kind: &'static str,
    /// Namespace.
    pub namespace: String,
    /// The slice, and what the controllers would do with it.
    pub slice: SliceFacts,
    /// The Service that its label names.
    pub service: String,
    /// What is worth knowing first.
    pub findings: Vec<Finding>,
    /// Its endpoints; of a slice that is somebody else's none are shown.
    pub endpoints: Vec<SliceEndpoint>,
    /// Who changed it, the latest first.
    pub changes: Vec<Change>,
    /// Events about it, the latest first.
    pub events: Vec<EventFacts>,
    /// What cannot be known.
    pub unknown: Vec<Unknown>,
}
