//! The kinds of objects that explanations are built from, and the checks that are skipped if a kind is missing.

use service_client::objects::ObjectKind;

/// The kinds that a snapshot holds, in the order in which the missing ones are reported.
pub const KINDS: [ObjectKind; 11] = [
    ObjectKind::Services,
    ObjectKind::Pods,
    ObjectKind::Nodes,
    ObjectKind::Slices,
    ObjectKind::Endpoints,
    ObjectKind::Events,
    ObjectKind::Addresses,
    ObjectKind::Cidrs,
    ObjectKind::NodePorts,
    ObjectKind::NodePortRanges,
    ObjectKind::Pools,
];

/// Returns the one of [`KINDS`] that has this API group and name.
pub(crate) fn kind_named(group: &str, name: &str) -> Option<ObjectKind> {
    KINDS.into_iter().find(|kind| kind.name() == name && kind.group() == group)
}

/// Describes the consequence for the diagnosis if the objects of this kind are unavailable.
pub(crate) const fn without(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::Services => "Services are not checked",
        ObjectKind::Pods => "selectors, target ports and readiness are not checked",
        ObjectKind::Nodes => "nodes are assumed to exist and to be ready, and their networks are not checked",
        ObjectKind::Slices => "published slices are not compared with pods",
        ObjectKind::Endpoints => "Endpoints objects are not checked",
        ObjectKind::Events => "probe failures and load balancer errors are not shown",
        ObjectKind::Addresses => "address ownership is inferred from Services",
        ObjectKind::Cidrs => "cluster IPs are not checked against ranges",
        ObjectKind::NodePorts => "node port ownership is inferred from Services",
        ObjectKind::NodePortRanges => "a single node port range is assumed",
        ObjectKind::Pools => "pools are not checked",
        _ => "objects of this kind are not checked",
    }
}
