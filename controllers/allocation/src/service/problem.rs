//! Why a Service cannot get a value, or cannot keep a value that it has. Each problem becomes a warning Event.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated.

use std::net::IpAddr;

use service_allocators::admission::Refusal;
use service_allocators::{AddressError, FailureCause, PortError};
use service_controller::controller::ControllerId;

use crate::ledger::{Record, RecordKind};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Problem {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// What identifies the problem, if its message has counts that vary while it lasts.
    pub(super) cause: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    ServiceCidrFull,
    PortRangeFull,
    /// The choice failed although no range is full, for example because the cluster lacks the requested IP family.
    AllocationFailed,
    /// The annotation `require-pool` does not hold.
    PoolRequired,
    ClusterIpOutOfRange,
    ClusterIpAlreadyAllocated,
    PortAlreadyAllocated,
}

impl Reason {
    /// The reason of the Event. A reason that Kubernetes also uses has the same spelling as in Kubernetes.
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::ServiceCidrFull => "ServiceCIDRFull",
            Self::PortRangeFull => "PortRangeFull",
            Self::AllocationFailed => "AllocationFailed",
            Self::PoolRequired => "PoolRequired",
            Self::ClusterIpOutOfRange => "ClusterIPOutOfRange",
            Self::ClusterIpAlreadyAllocated => "ClusterIPAlreadyAllocated",
            Self::PortAlreadyAllocated => "PortAlreadyAllocated",
        }
    }

    /// The audit controller that also finds this problem.
    pub(super) const fn audit(self) -> Option<ControllerId> {
        match self {
            Self::ClusterIpOutOfRange | Self::ClusterIpAlreadyAllocated => Some(ControllerId::Addresses),
            Self::PortAlreadyAllocated => Some(ControllerId::NodePorts),
            Self::ServiceCidrFull | Self::PortRangeFull | Self::AllocationFailed | Self::PoolRequired => None,
        }
    }
}

impl Problem {
    pub(super) fn of(refusal: &Refusal) -> Self {
        let cause = if let Refusal::NoFreeValue { cause, .. } = refusal { Some(cause) } else { None };
        let reason = match (refusal, cause) {
            (Refusal::PoolRequired(_), _) => Reason::PoolRequired,
            (_, Some(FailureCause::Address(_, AddressError::Full))) => Reason::ServiceCidrFull,
            (_, Some(FailureCause::Port(PortError::Full))) => Reason::PortRangeFull,
            _ => Reason::AllocationFailed,
        };
        Self { reason, message: refusal.to_string(), cause: cause.map(|cause| format!("{cause:?}")) }
    }

    /// The Service has a cluster IP that no ServiceCIDR contains.
    pub(super) fn out_of_range(address: IpAddr) -> Self {
        let message = format!(
            "Cluster IP {address} is not within any configured Service CIDR; please recreate service, or create a ServiceCIDR that contains it"
        );
        Self { reason: Reason::ClusterIpOutOfRange, message, cause: None }
    }

    /// A Service in `namespace` has a value whose record belongs to another object.
    pub(super) fn already_allocated(record: &Record, namespace: &str) -> Self {
        let (reason, noun, kind) = match record.kind {
            RecordKind::Address => (Reason::ClusterIpAlreadyAllocated, "Cluster IP", "IPAddress"),
            RecordKind::Port => (Reason::PortAlreadyAllocated, "Port", "NodePort"),
        };
        let holder = record.parent.as_ref().map_or_else(
            || format!("an object other than a Service (see spec.parentRef of the {kind})"),
            |holder| holder.seen_from(namespace).to_string(),
        );
        let message = format!("{noun} {} was assigned to {holder}; please recreate service", record.name);
        Self { reason, message, cause: None }
    }
}
