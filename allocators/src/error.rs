//! Why an address, a port or a whole Service is rejected. The messages match the messages that clients get from kube-apiserver.

use std::fmt;
use std::net::IpAddr;

use service_api::errors::{FieldErrors, aggregate};

use crate::prefix::ServicePrefix;
use crate::refusal::PoolRefusal;

/// Why an address cannot be allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address is not in any ready range.
    #[error("the provided network does not match the current range")]
    MismatchedNetwork,
    /// The address is the network or broadcast address of a ready range.
    #[error(
        "provided IP cannot be allocated to a Service; the usable addresses of {prefix} are {first} to {last}"
    )]
    NotUsable {
        /// The range.
        prefix: ServicePrefix,
        /// Its first usable address.
        first: IpAddr,
        /// Its last usable address.
        last: IpAddr,
    },
    /// The address is not a usable address of a ready range. Only a dry run returns this error.
    #[error("provided IP is not in the valid range. The range of valid IPs is {0}")]
    NotInRange(ServicePrefix),
    /// The address is already allocated.
    #[error("provided IP is already allocated")]
    Allocated,
    /// No address is left.
    #[error("range is full")]
    Full,
    /// No range is ready.
    #[error("allocator not ready")]
    NotReady,
    /// A ServicePool does not let this Service have the address.
    #[error("{}", .0.rejection())]
    Pool(#[from] PoolRefusal),
}

/// Why a Service is rejected. Nothing has been allocated.
#[derive(Debug, Clone, PartialEq)]
pub enum PlanError {
    /// An HTTP 422 response with these causes, in upstream's order.
    Invalid(FieldErrors),
    /// An HTTP 500 `InternalError` response, for a problem that is not the user's mistake, such as a full range.
    ///
    /// The string is the response's only cause. In the response's message, it follows `Internal error occurred: `.
    Internal(String),
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(errors) => f.write_str(&aggregate(errors)),
            Self::Internal(text) => write!(f, "Internal error occurred: {text}"),
        }
    }
}

impl std::error::Error for PlanError {}
