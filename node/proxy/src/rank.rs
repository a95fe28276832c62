//! Orders the claims of several Services to one frontend (an address and port, or a node port). The packet rules of both back ends and the
//! cleanup of conntrack entries must agree on this order.

/// The rank of a Service's claim to a frontend. The Service with the lowest rank owns the frontend, and the fields are compared in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Whether the address is not the Service's cluster IP.
    pub(crate) is_external: bool,
    pub(crate) outcome: Outcome,
    pub(crate) created: i64,
}

/// What this node does with traffic from outside to a port of a Service. A Service that cannot answer must not block one that can.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    #[default]
    Served,
    /// The traffic policy is `Local`, and only other nodes have usable endpoints.
    Dropped,
    /// No node has a usable endpoint.
    Rejected,
}
