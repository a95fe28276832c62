//! What a client should know about an admitted request.

use std::net::IpAddr;

use service_api::service::spec_of;

use super::{Admitted, Choose, Refusal, Request, labels_of, prepared};
use crate::pools::{Kind, UnusedCause, UnusedReservation, Value, Violation, values_of};
use crate::{Family, MissingValue, ServicePrefix, families, missing_values};

/// A warning lists at most this many ranges.
const MAX_LISTED_RANGES: usize = 3;

/// A warning for the client.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Warning {
    /// The Service's pool has no value for it.
    #[error("{0}")]
    Shortage(String),
    /// At least 80 % of the Service's pool are used or withheld.
    #[error("{0}")]
    Filling(String),
    /// The request breaks a rule, but the Service is exempt.
    #[error(transparent)]
    Waived(Refusal),
    /// A value is outside the Service's pool, which allows that.
    #[error("{0}")]
    Fallback(Violation),
    /// The API server may still hold a value for a request that failed.
    #[error("{0}")]
    Leak(String),
    /// The Service does not get a value that is reserved for it.
    #[error("{}", .0.message)]
    UnusedReservation(UnusedReservation),
    /// A reserved node port may have gone to the wrong port.
    #[error("{0}")]
    AmbiguousReservation(String),
    /// The Service's pool has addresses, but the cluster has no ServiceCIDRs.
    #[error("ServicePool addresses are ignored: they need the ServiceCIDR API of Kubernetes 1.33 or later")]
    AddressesIgnored,
    /// kube-apiserver will refuse a requested address, without naming its ranges.
    #[error("{address} is not a usable address of any ServiceCIDR; usable ranges: {}", list(.ranges))]
    OutOfRange {
        /// The address.
        address: IpAddr,
        /// The ready ranges of its family.
        ranges: Vec<ServicePrefix>,
    },
    /// With its new labels, the Service breaks a rule by a value that it keeps.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Relabelled(Violation),
}

fn list(ranges: &[ServicePrefix]) -> String {
    let listed =
        ranges.iter().take(MAX_LISTED_RANGES).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match ranges.len().saturating_sub(MAX_LISTED_RANGES) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

impl Warning {
    /// Whether a dump of the cluster no longer shows the cause once the Service is stored.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Shortage(_) => true,
            Self::Waived(Refusal::Forbidden(violation)) => violation.is_cool_down(),
            _ => self.event_reason().is_some(),
        }
    }

    /// The reason of an Event for a warning that only the request itself shows. The audits find the others in the stored Service.
    pub fn event_reason(&self) -> Option<&'static str> {
        match self {
            Self::AmbiguousReservation(_) => Some("AmbiguousReservation"),
            Self::Filling(_) => Some("PoolFilling"),
            Self::Waived(refusal @ Refusal::PoolRequired(_)) => Some(refusal.rule()),
            _ => None,
        }
    }
}

impl Request<'_> {
    /// `has_chosen` is whether the Service lacked a value that the caller or kube-apiserver chooses now.
    pub(super) fn warnings(&self, admitted: &Admitted, choose: Choose<'_>, has_chosen: bool) -> Vec<Warning> {
        let Admitted { service, added, shortage, .. } = admitted;
        // A webhook has two stages, and only the second sees every update, with the values that kube-apiserver has chosen.
        if let Choose::Done { is_dry_run } = choose {
            let mut warnings = self.relabelling_warnings(admitted);
            if self.old.is_some() && (added.is_empty() || !is_dry_run) {
                let unused = self.policy().unused_reservations(service, self.old);
                warnings.extend(unused.into_iter().map(Warning::UnusedReservation));
            }
            return warnings;
        }
        let mut warnings =
            Vec::from_iter(shortage.as_ref().map(|shortage| Warning::Shortage(shortage.message.clone())));
        warnings.extend(
            self.policy().filling_warnings(self.membership(), added).into_iter().map(Warning::Filling),
        );
        warnings.extend(
            self.broken_rules(service, added).into_iter().filter(|_| self.is_exempt()).map(Warning::Waived),
        );
        warnings.extend(
            self.violations(service, added).into_iter().filter(Violation::is_fallback).map(Warning::Fallback),
        );
        if let Choose::Restricted { hints, .. } = choose {
            warnings.extend(added.iter().filter_map(|value| hints.leak_notice(*value)).map(Warning::Leak));
        }

        let mut unused = self.policy().unused_reservations(service, self.old);
        // The controller may still assign a reserved value.
        unused.retain(|unused| !(matches!(choose, Choose::Later) && unused.cause == UnusedCause::OtherValue));
        warnings.extend(unused.into_iter().map(Warning::UnusedReservation));
        let ambiguous = self.policy().ambiguous_reservations(service, self.old, &values_of(self.new));
        warnings.extend(ambiguous.into_iter().map(Warning::AmbiguousReservation));

        warnings.extend(self.ignores_addresses().then_some(Warning::AddressesIgnored));
        // The webhook may leave a second address to the server, and its second stage does not see an exempt Service.
        let is_webhook = matches!(choose, Choose::Restricted { .. });
        let allocates =
            || has_chosen || !added.is_empty() || (is_webhook && self.is_exempt() && self.gains_family());
        warnings.extend(self.unmet_requirement().filter(|_| allocates()).map(Warning::Waived));
        if is_webhook {
            warnings.extend(self.out_of_range());
        } else {
            warnings.extend(self.relabelling_warnings(admitted));
        }
        warnings
    }

    /// Whether the Service lacks an address once the API server has filled in its IP families.
    fn gains_family(&self) -> bool {
        let mut spec = prepared(self.new, self.old, false).spec.unwrap_or_default();
        families::fill_in(&mut spec, self.old.map(spec_of), self.tracker.ledger.families).is_ok()
            && missing_values(&spec).iter().any(|missing| matches!(missing, MissingValue::ClusterIp(_)))
    }

    fn ignores_addresses(&self) -> bool {
        self.old.is_none()
            && !self.knows_addresses()
            && [Kind::V4, Kind::V6].into_iter().any(|kind| self.membership().pool(kind).is_some())
    }

    fn out_of_range(&self) -> Option<Warning> {
        let addresses = &self.tracker.ledger.addresses;
        let address = super::added(self.new, self.old).into_iter().find_map(|value| match value {
            Value::Address(address) if !addresses.is_usable(address) => Some(address),
            _ => None,
        })?;
        let ready =
            addresses.usage().filter(|range| range.ready && range.prefix.family() == Family::of(address));
        let ranges: Vec<_> = ready.map(|range| range.prefix).collect();
        (!ranges.is_empty()).then_some(Warning::OutOfRange { address, ranges })
    }

    /// The violations that an update causes by changing the labels of a Service that is not exempt.
    fn relabelling_warnings(&self, Admitted { service, added, .. }: &Admitted) -> Vec<Warning> {
        let Some(old) = self.old.filter(|old| labels_of(old) != labels_of(service) && !self.is_exempt())
        else {
            return Vec::new();
        };
        let mut kept = values_of(service);
        kept.retain(|value| !added.contains(value));
        let (before, after) = (self.violations(old, &kept), self.violations(service, &kept));
        after.into_iter().filter(|violation| !before.contains(violation)).map(Warning::Relabelled).collect()
    }
}
