//! Decides whether a selected pod is an endpoint of its Service, and with which conditions. This module does no I/O.
//!
//! The controllers and the diagnostic commands both call [`EndpointRules::conditions`], so they always reach the same verdict about a pod.

mod rules;

use service_client::text::Address;

pub use self::rules::{EndpointOptions, EndpointRules};
use crate::objects::{AddressType, Pod, Service};

/// Every reason for which a selected pod is not an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LeftOut {
    /// Its phase is Succeeded or Failed.
    TerminalPhase,
    /// It has no address yet, or no longer has one.
    NoAddress,
    /// It is not bound to a Node.
    NoNode,
    /// The node that it is bound to does not exist.
    NodeUnknown,
    /// It has no address in this IP family.
    NoAddressOfFamily,
    /// It is being deleted. Unlike slices, Endpoints objects omit such pods.
    Terminating,
    /// It has none of the Service's named target ports. Unlike slices, Endpoints objects omit such pods.
    NamedPortMissing,
}

impl LeftOut {
    /// The reasons that apply to slices.
    pub(crate) const OF_SLICES: [Self; 5] =
        [Self::TerminalPhase, Self::NoAddress, Self::NoAddressOfFamily, Self::NoNode, Self::NodeUnknown];

    /// Its name in metric labels and explanations.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::TerminalPhase => "TerminalPhase",
            Self::NoAddress => "NoAddress",
            Self::NoNode => "NoNode",
            Self::NodeUnknown => "NodeUnknown",
            Self::NoAddressOfFamily => "NoAddressOfFamily",
            Self::Terminating => "Terminating",
            Self::NamedPortMissing => "NamedPortMissing",
        }
    }
}

/// The conditions of an endpoint (KEP-1672).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Conditions {
    /// The pod is serving and not terminating, or the Service has `publishNotReadyAddresses`.
    pub ready: bool,
    /// The pod is Ready, even if it is terminating.
    pub serving: bool,
    /// The pod is being deleted.
    pub terminating: bool,
}

/// The IP family of a Service's `Endpoints`, which is the Service's primary family.
#[must_use]
pub fn endpoints_family(service: &Service) -> AddressType {
    service.families.first().copied().unwrap_or(AddressType::IPv4)
}

/// The address of a pod in a Service's `Endpoints`. As in upstream, a Service without IP families gets the pod's primary address.
#[must_use]
pub(crate) fn endpoints_address<'a>(service: &Service, pod: &'a Pod) -> Option<&'a Address> {
    pod.ips.iter().find(|ip| service.families.first().is_none_or(|family| family.holds(ip)))
}
