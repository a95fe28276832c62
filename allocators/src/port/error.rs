//! Why a node port is rejected. The messages are those of kube-apiserver.

use super::{PortRanges, Protocols, ServiceKey};
use crate::refusal::PoolRefusal;

/// Why a node port cannot be allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    /// It is outside of the range.
    #[error("provided port is not in the valid range. The range of valid ports is {0}")]
    NotInRange(PortRanges),
    /// It is allocated for exactly the requested protocol.
    #[error("provided port is already allocated")]
    Allocated,
    /// It is allocated, but not only for the requested protocol. The message names its holder.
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
    /// A ServicePool withholds it.
    #[error(transparent)]
    Pool(#[from] PoolRefusal),
}
