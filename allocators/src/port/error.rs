//! Why a node port is rejected. The messages match kube-apiserver's messages.

use super::{PortRanges, Protocols, ServiceKey};
use crate::refusal::PoolRefusal;

/// Why a node port cannot be allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    /// The port is outside of the range.
    #[error("provided port is not in the valid range. The range of valid ports is {0}")]
    NotInRange(PortRanges),
    /// The port is allocated for exactly the requested protocol.
    #[error("provided port is already allocated")]
    Allocated,
    /// The port is allocated, for a set of protocols that differs from the request. The message names the port's holder.
    #[error("provided port is already allocated: Service {owner} holds it for {protocols}")]
    Held {
        /// The Service that holds it.
        owner: ServiceKey,
        /// The protocols it is held for.
        protocols: Protocols,
    },
    /// No port is left.
    #[error("range is full")]
    Full,
    /// A ServicePool withholds the port.
    #[error(transparent)]
    Pool(#[from] PoolRefusal),
}
