//! The explanations of release 0.4.0, whose types cannot gain a field. They are converted from the current ones.

use schemars::JsonSchema;
use serde::Serialize;
use service_api::labels::Selector;

use crate::explain::code::Code;
use crate::explain::report::others::{NearService, PodFacts, PodInService, SliceEndpoint};
use crate::explain::report::{
    AddressFacts, Change, EndpointsFacts, EventFacts, HintFacts, NearMiss, PodCounts, PodVerdict,
    PolicyFacts, PortFacts, ServiceFacts, Severity, SliceFacts, Unknown,
};
use crate::explain::{self, Settings, Snapshot, explanation, finding};

/// Explains a Service, if it exists.
#[must_use]
pub fn service(
    snapshot: &Snapshot,
    namespace: &str,
    name: &str,
    settings: &Settings,
) -> Option<ServiceExplanation> {
    explain::of_service(snapshot, namespace, name, settings).map(Into::into)
}

/// Explains a pod, if it exists.
#[must_use]
pub fn pod(snapshot: &Snapshot, namespace: &str, name: &str, settings: &Settings) -> Option<PodExplanation> {
    explain::of_pod(snapshot, namespace, name, settings).map(Into::into)
}

/// Explains an EndpointSlice, if it exists.
#[must_use]
pub fn slice(
    snapshot: &Snapshot,
    namespace: &str,
    name: &str,
    settings: &Settings,
) -> Option<SliceExplanation> {
    explain::of_slice(snapshot, namespace, name, settings).map(Into::into)
}

/// Explains every Service of the snapshot's subject whose labels match `selector`.
#[must_use]
pub fn services(snapshot: &Snapshot, selector: &Selector, settings: &Settings) -> Vec<ServiceExplanation> {
    explain::of_services(snapshot, selector, settings).into_iter().map(Into::into).collect()
}

/// Something wrong with an object, or worth knowing about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(into = "FindingWithFix")]
#[schemars(with = "FindingWithFix")]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// The stable code.
    pub reason: &'static str,
    /// The cause.
    pub message: String,
}

/// Something wrong with an object, or worth knowing about it.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct FindingWithFix {
    /// The severity.
    severity: Severity,
    /// The stable code.
    reason: &'static str,
    /// The cause.
    message: String,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    fix: Option<&'static str>,
}

impl From<Finding> for FindingWithFix {
    fn from(finding: Finding) -> Self {
        Self {
            fix: finding.fix(),
            severity: finding.severity,
            reason: finding.reason,
            message: finding.message,
        }
    }
}

impl Finding {
    /// The usual fix of its code. [`finding::Finding`] has the fix for the particular cause.
    #[must_use]
    pub fn fix(&self) -> Option<&'static str> {
        Code::from_name(self.reason).map(Code::fix).filter(|fix| !fix.is_empty())
    }
}

impl From<finding::Finding> for Finding {
    fn from(current: finding::Finding) -> Self {
        Self { severity: current.severity, reason: current.reason, message: current.message }
    }
}

/// The explanation of a Service: its findings, addresses, pods and endpoints.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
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

impl From<explanation::ServiceExplanation> for ServiceExplanation {
    fn from(current: explanation::ServiceExplanation) -> Self {
        Self {
            api_version: current.api_version,
            kind: current.kind,
            service: current.service,
            findings: current.findings.into_iter().map(Finding::from).collect(),
            addresses: current.addresses,
            ports: current.ports,
            counts: current.counts,
            pods: current.pods,
            near_misses: current.near_misses,
            slices: current.slices,
            hints: current.hints,
            endpoints: current.endpoints,
            traffic_policies: current.traffic_policies,
            changes: current.changes,
            events: current.events,
            unknown: current.unknown,
        }
    }
}

impl From<explanation::PodExplanation> for PodExplanation {
    fn from(current: explanation::PodExplanation) -> Self {
        Self {
            api_version: current.api_version,
            kind: current.kind,
            pod: current.pod,
            findings: current.findings.into_iter().map(Finding::from).collect(),
            services: current.services,
            near_services: current.near_services,
            changes: current.changes,
            events: current.events,
            unknown: current.unknown,
        }
    }
}

impl From<explanation::SliceExplanation> for SliceExplanation {
    fn from(current: explanation::SliceExplanation) -> Self {
        Self {
            api_version: current.api_version,
            kind: current.kind,
            namespace: current.namespace,
            slice: current.slice,
            service: current.service,
            findings: current.findings.into_iter().map(Finding::from).collect(),
            endpoints: current.endpoints,
            changes: current.changes,
            events: current.events,
            unknown: current.unknown,
        }
    }
}
