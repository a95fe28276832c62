//! Alternative fixes. Each finding code has a default fix. A finding gets one of the alternatives if the default does not suit its cause.

use service_allocators::pools::Kind as ValueKind;

use super::code::Code;

/// What to do about a finding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fix {
    Recreate,
    ScaleUp,
    MakeNodeEligible,
    CheckReplicas,
    InspectWorkload,
    InspectNode,
    InspectNodeOrController,
    NamePortInOtherPods,
    ReservePorts,
    UseSameNamespace,
    CheckOnCluster,
    CheckElection,
    AnnotateSlice,
    ConvertEndpoints,
    RepairHealthControllerPod,
    KeepIfAlternatives,
    RoutePort,
    SpreadReplicas,
    OneEnvironment,
    AddServiceCidr,
    AddNodePorts,
    EnlargePool,
    MeetRequirement,
    RepairSlices,
    DeleteAbandonedSlices,
    UnlabelEndpoints,
    UnlabelSlice,
    KeepOrUndoEdit,
}

impl Fix {
    /// The fix for ranges that have run out of IP addresses or node ports.
    pub(super) fn add_range(kind: ValueKind) -> Self {
        if kind == ValueKind::Port { Self::AddNodePorts } else { Self::AddServiceCidr }
    }

    /// The fix for a pod whose Node has failed, or that is only assumed to be withdrawn.
    pub(super) fn for_node(has_failed: bool, is_withdrawn: bool) -> Option<Self> {
        if has_failed {
            Some(Self::InspectNode)
        } else {
            is_withdrawn.then_some(Self::InspectNodeOrController)
        }
    }

    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Recreate => {
                "Keep the field's current value, or delete and recreate the object to change it."
            }
            Self::ScaleUp => "Scale the workload up. The selector is correct.",
            Self::MakeNodeEligible => {
                "Compare the DaemonSet's nodeSelector, affinity and tolerations with the Nodes' labels and taints. The Service's selector is correct."
            }
            Self::CheckReplicas => {
                "Check whether the workload was deleted, is scaled to 0 or cannot create pods. Change spec.selector only if the workload's pods have other labels."
            }
            Self::InspectWorkload => {
                "See the workload's conditions and Events in `kubectl describe`. The selector is correct."
            }
            Self::InspectNode => Code::NodeNotReady.fix(),
            Self::InspectNodeOrController => {
                "If `kubectl describe node` shows a recent Event NodeSilent, repair the Node. Otherwise check that an EndpointSlice controller is running."
            }
            Self::NamePortInOtherPods => {
                "Keep targetPort, because some selected pods have that port. Name the port in the other pods. If those pods are not meant to be backends, narrow spec.selector instead."
            }
            Self::ReservePorts => {
                "Keep node ports outside the nodes' ephemeral range, or list them in net.ipv4.ip_local_reserved_ports on every node."
            }
            Self::UseSameNamespace => {
                "Put the Service and its pods in the same namespace, or correct spec.selector."
            }
            Self::CheckOnCluster => "Run `check` on the cluster once the pods exist.",
            Self::CheckElection => {
                "Check the application's leader election, or the operator that sets the label. Keep the label in the selector, or traffic would reach pods with the wrong role."
            }
            Self::AnnotateSlice => {
                "Move the annotation to the Service's hand-written EndpointSlices. For pods, use a readiness probe."
            }
            Self::ConvertEndpoints => {
                "Write an EndpointSlice with the same addresses and the annotation, and then delete the Endpoints object."
            }
            Self::RepairHealthControllerPod => {
                "Give the pods of endpoint-health-controller an address of the endpoints' IP family, and enough memory and open files."
            }
            Self::KeepIfAlternatives => {
                "No fix is needed if the files are for different environments. Otherwise keep one definition."
            }
            Self::RoutePort => "Set the Route's spec.port.targetPort to the name of a Service port.",
            Self::SpreadReplicas => "Run replicas on at least two nodes, and add a PodDisruptionBudget.",
            Self::OneEnvironment => Code::DuplicateObject.fix(),
            Self::AddServiceCidr => {
                "Create another ServiceCIDR of that IP family, or delete unused Services."
            }
            Self::AddNodePorts => {
                "Widen the node port range (--service-node-port-range, or a NodePortRange), or delete unused NodePort and LoadBalancer Services."
            }
            Self::MeetRequirement => {
                "Create the ServicePool and make it select the Service, or correct the annotation."
            }
            Self::EnlargePool => {
                "Enlarge or correct the ServicePool, or free some of its addresses or ports. `ranges` shows the usage of every pool."
            }
            Self::RepairSlices => {
                "Run a current version of this project's endpointslice-controller, which removes the label. Alternatively, delete the slices so that their controller recreates them."
            }
            Self::DeleteAbandonedSlices => {
                "No controller updates these slices, because the Service has no selector. Delete them, or remove the label if their endpoints are still correct."
            }
            Self::UnlabelEndpoints => {
                "Remove the label from the Endpoints object, whose labels the mirrored EndpointSlices inherit."
            }
            Self::KeepOrUndoEdit => {
                "To keep the edit, remove spec.selector. To undo it now, delete the Endpoints object, which is then recreated."
            }
            Self::UnlabelSlice => Code::SliceLabeledHeadless.fix(),
        }
    }
}
