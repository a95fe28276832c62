//! The *rank* of a node, which says how well the node can serve an address. The election compares a node's rank with the rank of the
//! *holder*, which is the node that currently announces the address.
//!
//! Fields are compared in the order of their declaration, and greater is better.

use super::timers::{Millis, Timers};

/// How a node reaches the network of an address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Attachment {
    /// The node has no default route in the address's IP family, so it uses the interface of the other family's default route.
    OtherFamily,
    /// The node falls back to the interface of its default route.
    DefaultRoute,
    /// The node has an interface that is in the address's subnet, has a direct route to the address, or is named by the pool.
    #[default]
    Attached,
}

/// The part of a rank that is the same for all addresses of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Health {
    /// Whether the node's Service proxy passes its health check, or no check is configured.
    pub(crate) has_healthy_proxy: bool,
    /// Whether the node's watches of the API server work.
    pub(crate) has_fresh_cache: bool,
}

/// The part of a rank that follows from the cluster's objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    pub(crate) is_node_ready: bool,
    /// Whether no other candidate has serving endpoints for more ports of the address's `Local` Services.
    pub serves_most_ports: bool,
    /// How many of the address's Services have the `Local` policy and a ready endpoint on the node.
    pub(crate) ready_services: u8,
    pub(crate) is_schedulable: bool,
    /// The weight of MetalLB's `preferredNodeSelectors`.
    pub(crate) weight: i32,
}

/// The rank of a node for one address. A node takes the address over from a holder with a lower rank, but never from a holder with an equal
/// rank.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) attachment: Attachment,
    /// False if the node lacks an address of its own that its kernel needs on the address's link.
    pub(crate) can_serve_clients: bool,
    /// Frames from other hosts arrive on the address's link.
    pub(crate) receives_frames: bool,
    pub(crate) health: Health,
    pub(crate) placement: Placement,
}

impl Rank {
    /// How long a node must keep this rank before it replaces the holder. Returns `None` if the holder's rank is equal or higher.
    ///
    /// A difference that is often temporary, such as the restart of a proxy, has the longest delay.
    pub(crate) fn takeover_delay(self, holder: Self, timers: Timers) -> Option<Millis> {
        let own = self.placement;
        let other = holder.placement;
        let link = |rank: Self| (rank.attachment, rank.can_serve_clients, rank.receives_frames);
        let has_better_endpoints =
            own.ready_services > other.ready_services || (own.serves_most_ports && !other.serves_most_ports);
        if self <= holder {
            None
        } else if has_better_endpoints || (own.is_schedulable && !other.is_schedulable) {
            Some(0)
        } else if link(self) > link(holder) {
            Some(timers.idle_interval())
        } else {
            Some(timers.handover_timeout())
        }
    }
}

/// The result of the health check of this node's Service proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProxyState {
    Healthy,
    /// The proxy is starting or restarting, or the cluster has no proxy with a health check.
    Unknown,
    /// The proxy has responded before, and has now been unhealthy for longer than a restart takes.
    Failed,
}
