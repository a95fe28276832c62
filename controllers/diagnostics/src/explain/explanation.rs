//! The explanations of a Service, a pod and an EndpointSlice, as they are printed in JSON and YAML. Most of the types of their fields are
//! defined in [`report`](super::report).

use schemars::JsonSchema;
use serde::Serialize;

use super::finding::Finding;
use super::report::others::{NearService, PodFacts, PodInService, SliceEndpoint};
use super::report::{
    AddressFacts, Change, EndpointsFacts, EventFacts, HintFacts, NearMiss, PodCounts, PodVerdict,
    PolicyFacts, PortFacts, ServiceFacts, SliceFacts, Unknown,
};

/// The explanation of a Service: its findings, addresses, pods and endpoints.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ServiceExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `ServiceExplanation`.
    pub kind: &'static str,
    /// The Service's settings.
    pub service: ServiceFacts,
    /// Its findings, the most severe first.
    pub findings: Vec<Finding>,
    /// Its addresses, and where each comes from.
    pub addresses: Vec<AddressFacts>,
    /// Its ports, and where the node ports come from.
    pub ports: Vec<PortFacts>,
    /// The number of selected pods in each state.
    pub counts: PodCounts,
    /// Every pod that its selector matches, sorted by name.
    pub pods: Vec<PodVerdict>,
    /// Pods that it nearly selects.
    pub near_misses: Vec<NearMiss>,
    /// Its current EndpointSlices, and the changes that the controllers would make.
    pub slices: Vec<SliceFacts>,
    /// Whether its endpoints have topology hints, for each IP family.
    pub hints: Vec<HintFacts>,
    /// Its `Endpoints` object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoints: Option<EndpointsFacts>,
    /// Its `Local` traffic policies, under which nodes without a local endpoint drop traffic.
    pub traffic_policies: Vec<PolicyFacts>,
    /// Who changed the Service and its endpoints according to their managed fields, the latest change first.
    pub changes: Vec<Change>,
    /// Its Events, the latest first.
    pub events: Vec<EventFacts>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// The explanation of a pod: whether it is an endpoint of each Service that selects it, and why.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PodExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `PodExplanation`.
    pub kind: &'static str,
    /// The pod.
    pub pod: PodFacts,
    /// Its findings.
    pub findings: Vec<Finding>,
    /// Every Service that selects it, with the pod's state in that Service.
    pub services: Vec<PodInService>,
    /// Services that nearly select it.
    pub near_services: Vec<NearService>,
    /// Who changed it and when, the latest change first.
    pub changes: Vec<Change>,
    /// Its Events, the latest first.
    pub events: Vec<EventFacts>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// The explanation of an EndpointSlice: its endpoints, and the reasons for their conditions.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SliceExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `EndpointSliceExplanation`.
    pub kind: &'static str,
    /// Its namespace.
    pub namespace: String,
    /// The slice, and the change that the controllers would make.
    pub slice: SliceFacts,
    /// The Service that its label names.
    pub service: String,
    /// Its findings.
    pub findings: Vec<Finding>,
    /// Its endpoints. The list is empty for a slice that a user or another controller manages.
    pub endpoints: Vec<SliceEndpoint>,
    /// Who changed it and when, the latest change first.
    pub changes: Vec<Change>,
    /// Its Events, the latest first.
    pub events: Vec<EventFacts>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}
