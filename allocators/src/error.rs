//! Why an address, a port or a whole Service is rejected. The messages match the messages that clients get from kube-apiserver.

use std::fmt;
use std::net::IpAddr;

use service_api::errors::{FieldErrors, aggregate};

use crate::port::PortError;
use crate::prefix::{Family, ServicePrefix};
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

/// Why a [`Source`](crate::plan::Source) could not choose a value. `E` is [`AddressError`] or [`PortError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChoiceError<E> {
    /// The kind of failure.
    pub cause: E,
    /// A message that replaces the message of `cause`, if the source knows more, such as which values a pool withholds.
    pub details: Option<String>,
}

impl<E> From<E> for ChoiceError<E> {
    fn from(cause: E) -> Self {
        Self { cause, details: None }
    }
}

impl<E: fmt::Display> fmt::Display for ChoiceError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.details {
            Some(details) => f.write_str(details),
            None => self.cause.fmt(f),
        }
    }
}

impl<E: std::error::Error> std::error::Error for ChoiceError<E> {}

/// The kind of value that a plan could not choose, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureCause {
    /// A cluster IP of this family.
    Address(Family, AddressError),
    /// A node port or the health check node port.
    Port(PortError),
}

/// Why a Service is rejected. Nothing has been allocated.
#[derive(Debug, Clone, PartialEq)]
pub enum PlanError {
    /// An HTTP 422 response with these causes, in upstream's order.
    Invalid(FieldErrors),
    /// An HTTP 500 `InternalError` response, for a problem that is not the user's mistake, such as a full range.
    Internal {
        /// The response's only cause. In the response's message, it follows `Internal error occurred: `.
        message: String,
        /// The value that could not be chosen.
        cause: FailureCause,
    },
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(errors) => f.write_str(&aggregate(errors)),
            Self::Internal { message, .. } => write!(f, "Internal error occurred: {message}"),
        }
    }
}

impl std::error::Error for PlanError {}
