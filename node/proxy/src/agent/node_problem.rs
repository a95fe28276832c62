//! Detects problems of the Node that keep the proxy from serving the node, even though the proxy can write rules. No I/O.

use service_api::address::Family;

use crate::{config::NodePortAddresses, sync::PlanInputs};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum NodeProblem {
    #[error(
        "the Node was not found; node ports and Local traffic policies may not work; check --hostname-override"
    )]
    NotFound,
    #[error("the Node has no address; node ports are unreachable until it has one")]
    NoAddress,
    #[error(
        "no {0} address of this node is selected for node ports, so node ports are unreachable; check --nodeport-addresses \
         (nodePortAddresses)"
    )]
    NoSelectedAddress(Family),
}

impl NodeProblem {
    /// Returns the Node's problem, if any. Call this only after Nodes have been listed.
    pub(super) fn of(PlanInputs { cluster, node, settings }: PlanInputs<'_>) -> Option<Self> {
        if cluster.node().is_none() {
            return Some(Self::NotFound);
        }
        let Some(address) = node.info.addresses.first() else {
            return (settings.node_port_addresses == NodePortAddresses::Primary).then_some(Self::NoAddress);
        };
        let family = Family::of(*address);
        node.node_port_ips(settings, family)?.is_empty().then_some(Self::NoSelectedAddress(family))
    }

    /// Whether the problem makes the proxy unready. `NoSelectedAddress` does not, because an operator may select no address on purpose, to
    /// have node ports only on some nodes.
    pub(super) const fn fails_readiness(self) -> bool {
        matches!(self, Self::NotFound | Self::NoAddress)
    }
}
