//! Why a node port is rejected. The messages match kube-apiserver's messages.

use super::{PortRanges, Protocols};
use crate::OtherService;
use crate::refusal::PoolRefusal;

/// Why a node port cannot be allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    /// The port is outside of the range.
    #[error("provided port is not in the valid range. The range of valid ports is {0}")]
    NotInRange(PortRanges),
    /// The port is already allocated, for the same protocols as in the request.
    #[error("provided port is already allocated")]
    Allocated,
    /// The port is already allocated, but its protocols differ from the requested protocols. The message names the port's holder.
    #[error("provided port is already allocated: {owner} holds it for {protocols}")]
    Held {
        /// The Service that holds it.
        owner: OtherService,
        /// The protocols it is held for.
        protocols: Protocols,
    },
    /// No port is left.
    #[error("range is full")]
    Full,
    /// A ServicePool does not let this Service have the port.
    #[error("{}", .0.rejection())]
    Pool(#[from] PoolRefusal),
}
