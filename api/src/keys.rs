//! The names of labels, annotations, conditions and managers that several components read or write.
//!
//! This module defines only the names, and does not interpret their values.

/// Label of an `EndpointSlice`: the Service it belongs to (KEP-752).
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label of an `EndpointSlice`: the controller that manages it (KEP-752).
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Label of slices and `Endpoints` whose Service has no cluster IP.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// Label of a Service and its slices: the proxy that serves them in place of kube-proxy.
pub const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// Value of [`MANAGED_BY`] for slices made from pods.
pub const SLICE_MANAGER: &str = "endpointslice-controller.k8s.io";
/// Value of [`MANAGED_BY`] for slices mirrored from custom `Endpoints`.
pub const MIRROR_MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Label of `Endpoints` written by the Endpoints controller.
pub const ENDPOINTS_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// Value of [`ENDPOINTS_MANAGED_BY`].
pub const ENDPOINTS_MANAGER: &str = "endpoint-controller";
/// Annotation: the time of the change that triggered the latest write.
pub const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// Annotation of `Endpoints` that were truncated to 1000 addresses.
pub const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Label of `Endpoints` that must not be mirrored.
pub const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Annotation that marks an object as the lock of a leader election.
pub const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotation kept by `kubectl apply`.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Annotation of a Service that asks for topology hints (KEP-2433).
pub const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
/// The older name of [`TOPOLOGY_MODE`].
pub const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
/// Annotation of a Service: whether `--keep-endpoints-during-node-disruption` applies to it.
pub const KEEP_ENDPOINTS: &str = "service-control-plane.io/keep-endpoints";
/// Label of a node: its zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// Label of a node: its operating system.
pub const OS: &str = "kubernetes.io/os";
/// Label of a node: its host name.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// Taint of a node whose condition `Ready` is false.
pub const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
/// Taint of a node whose condition `Ready` is unknown.
pub const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
/// Label of a StatefulSet's pod: its name.
pub const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
/// Label of a StatefulSet's pod: its ordinal.
pub const POD_INDEX: &str = "apps.kubernetes.io/pod-index";
/// Annotation of a pod: a ReplicaSet that shrinks prefers to delete pods with a lower cost.
pub const POD_DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// Labels that exclude a node from the calculation of topology hints.
pub const CONTROL_PLANE_ROLES: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// Finalizer of a `ServiceCIDR` whose addresses may be in use (KEP-1880).
pub const SERVICE_CIDR_FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// Label of an `IPAddress`: the controller that manages it (KEP-1880).
pub const IPADDRESS_MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
/// Value of [`IPADDRESS_MANAGED_BY`] for addresses of Services.
pub const IPADDRESS_MANAGER: &str = "ipallocator.k8s.io";
/// Label of an `IPAddress`: `IPv4` or `IPv6`.
pub const IP_FAMILY: &str = "ipaddress.kubernetes.io/ip-family";
/// Annotation of an Event: the ID of the reconcile that emitted it, which also appears in the log.
pub const RECONCILE_ID: &str = "service-control-plane.io/reconcile-id";
/// Annotation of an `IPAddress` or a `NodePort` that the allocation controller made: the UID of its Service.
pub const SERVICE_UID: &str = "service-control-plane.io/service-uid";
/// Annotation of a Service: how the proxy chooses among its endpoints.
pub const SCHEDULER: &str = "service-control-plane.io/scheduler";
/// Condition of a Service: whether it has its addresses from a load balancer pool, or why not.
pub const ASSIGNED_CONDITION: &str = "service-control-plane.io/AddressAssigned";
/// Condition of a Service: which node announces its load balancer addresses, or why none does.
pub const ANNOUNCED_CONDITION: &str = "service-control-plane.io/Announced";
/// Condition of a Service that is being admitted: its message lists the values that the webhook chose.
/// `manifests/webhook/configuration.yaml` also uses this name.
pub const CHOSEN_CONDITION: &str = "service-control-plane.io/Chosen";
/// Label of a node that announces no load balancer address.
pub const EXCLUDE_FROM_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Label of any object: the application that it belongs to.
pub const APP_NAME: &str = "app.kubernetes.io/name";
/// Label of any object: the installation of its application, such as a Helm release.
pub const APP_INSTANCE: &str = "app.kubernetes.io/instance";
/// Annotation of a pod on the lab: how long its containers take to terminate.
pub const ENDS_AFTER: &str = "lab.service-controller-manager.io/ends-after";
/// Label of a Namespace: its name.
pub const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
/// Reason of an Event: its Node neither renews its Lease nor answers.
pub const NODE_SILENT: &str = "NodeSilent";
/// Reason of an Event: its Node is no longer silent.
pub const NODE_ANSWERS: &str = "NodeAnswers";

/// The name of upstream's controller manager, which is also its field manager.
pub const UPSTREAM_MANAGER: &str = "kube-controller-manager";
/// The user agent of all requests of the controllers.
pub const USER_AGENT: &str = "service-controller-manager";

/// Whether a slice label is reserved for the controller, and so is neither copied from the Service nor compared with the Service's labels.
#[must_use]
pub fn is_reserved(label: &str) -> bool {
    label == SERVICE_NAME || label == MANAGED_BY || label == HEADLESS
}
