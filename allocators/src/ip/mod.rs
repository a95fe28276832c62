//! The ranges of all ServiceCIDRs, the allocated cluster IPs, and the choice of a free address.
//!
//! The set of addresses mirrors the names of the IPAddress objects, including addresses outside every range. The set does not record which
//! Service has an address.
//!
//! Each range has two *bands* (KEP-3070). The lower band is the first part of the range, and the upper band is the rest. Automatic
//! allocation uses the lower band last, to leave it for Services that request a specific address.

mod messages;
pub(crate) mod references;
mod space;

pub(crate) use space::bands_of;

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use rand::Rng;

use crate::bands::Band;
use crate::error::AddressError;
use crate::prefix::{Family, PrefixError, ServicePrefix};
use crate::segments::Segments;
use space::{AddressSpace, Update};

/// Whether addresses are allocated from a ServiceCIDR.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub enum RangeState {
    /// Its addresses may be requested, and are chosen automatically.
    Ready,
    /// Its Ready condition is not true.
    NotReady,
    /// It is being deleted, and waits for its last address to be released. No further addresses are allocated from it.
    Deleting,
}

impl RangeState {
    /// The state of a ServiceCIDR object. As in upstream, a ServiceCIDR without a Ready condition is ready, because the controller that
    /// writes the condition may not be running.
    pub fn of(cidr: &ServiceCIDR) -> Self {
        let conditions = cidr.status.as_ref().and_then(|s| s.conditions.as_ref());
        let ready = conditions.into_iter().flatten().find(|c| c.type_ == "Ready");
        if cidr.metadata.deletion_timestamp.is_some() {
            Self::Deleting
        } else if ready.is_none_or(|c| c.status == "True") {
            Self::Ready
        } else {
            Self::NotReady
        }
    }
}

/// The usage of one range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeUsage {
    /// The range.
    pub prefix: ServicePrefix,
    /// Whether any ready ServiceCIDR has this CIDR.
    pub ready: bool,
    /// The number of its usable addresses that are allocated.
    pub allocated: u64,
    /// The number of its usable addresses that are free.
    pub available: u64,
}

/// All ranges and all allocated addresses, of both IP families.
#[derive(Debug, Clone)]
pub struct AddressLedger {
    v4: AddressSpace,
    v6: AddressSpace,
}

impl Default for AddressLedger {
    fn default() -> Self {
        Self { v4: AddressSpace::new(Family::V4), v6: AddressSpace::new(Family::V6) }
    }
}

impl AddressLedger {
    /// A ledger without ranges or allocated addresses.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds or replaces the ServiceCIDR `name`, which has one or two CIDRs. Addresses that are already allocated count towards its usage
    /// immediately.
    ///
    /// A CIDR that is not a valid range is skipped and returned as the error. The other CIDRs are still used.
    pub fn set_range(&mut self, name: &str, cidrs: &[IpNet], state: RangeState) -> Result<(), PrefixError> {
        let checked = cidrs.iter().map(|net| ServicePrefix::new(*net));
        self.update(&[Update { name, prefixes: checked.clone().filter_map(Result::ok).collect(), state }]);
        first_error(checked)
    }

    /// Like [`Self::set_range`], with the name, the CIDRs and the state of a ServiceCIDR object.
    pub fn set_service_cidr(&mut self, cidr: &ServiceCIDR) -> Result<(), PrefixError> {
        self.set_service_cidrs([cidr]).pop().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Adds or replaces several ServiceCIDRs, at about the cost of one. Returns the name and the first error of each object that has an
    /// invalid CIDR. The other CIDRs are still used.
    pub fn set_service_cidrs<'a>(
        &mut self,
        cidrs: impl IntoIterator<Item = &'a ServiceCIDR>,
    ) -> Vec<(&'a str, PrefixError)> {
        let (mut updates, mut errors) = (Vec::new(), Vec::new());
        for cidr in cidrs {
            let name = cidr.metadata.name.as_deref().unwrap_or_default();
            let texts = cidr.spec.as_ref().and_then(|s| s.cidrs.as_deref()).unwrap_or_default();
            let parsed = texts.iter().map(|text| text.parse::<ServicePrefix>());
            let prefixes = parsed.clone().filter_map(Result::ok).collect();
            updates.push(Update { name, prefixes, state: RangeState::of(cidr) });
            errors.extend(first_error(parsed).err().map(|error| (name, error)));
        }
        self.update(&updates);
        errors
    }

    /// Removes the ServiceCIDR `name`. Its addresses stay allocated until they are removed.
    pub fn remove_range(&mut self, name: &str) {
        self.update(&[Update { name, prefixes: Vec::new(), state: RangeState::Deleting }]);
    }

    fn update(&mut self, updates: &[Update<'_>]) {
        self.v4.set_ranges(updates);
        self.v6.set_ranges(updates);
    }

    /// The distinct CIDRs that cover `address`, largest first, each with whether a ready ServiceCIDR has it. A CIDR also covers its
    /// network and broadcast addresses.
    pub fn covering(&self, address: IpAddr) -> impl Iterator<Item = (ServicePrefix, bool)> + '_ {
        self.space(Family::of(address)).covering(address)
    }

    /// Whether any ServiceCIDR, in whatever state, has a range of this family.
    pub fn has_ranges(&self, family: Family) -> bool {
        !self.space(family).ranges().is_empty()
    }

    /// Chooses a free address of `family`, without allocating it. Every free address in the upper band of a ready range is equally likely.
    /// If the upper bands are full, the address is chosen from the lower bands in the same way.
    ///
    /// An address that is in the lower band of any ready range counts as a lower-band address.
    pub fn choose(&self, family: Family, rng: &mut impl Rng) -> Result<IpAddr, AddressError> {
        self.space(family).choose(rng).ok_or(AddressError::Full)
    }

    /// Checks that a Service may request `address`, without allocating it.
    pub fn check(&self, address: IpAddr) -> Result<(), AddressError> {
        self.space(Family::of(address)).check(address)
    }

    /// The address that a dry run returns in place of an automatic choice: the network address of the first ready range.
    pub fn placeholder(&self, family: Family) -> Result<IpAddr, AddressError> {
        self.space(family).ready_prefixes().next().map(ServicePrefix::base).ok_or(AddressError::Full)
    }

    /// Checks a requested address as a dry run does: it must be usable in a ready range, but it may already be allocated.
    pub fn check_dry_run(&self, address: IpAddr) -> Result<(), AddressError> {
        let space = self.space(Family::of(address));
        let first = space.ready_prefixes().next().ok_or(AddressError::NotReady)?;
        space.is_usable(address).ok_or(AddressError::NotInRange(first))
    }

    /// Whether `address` is allocated, inside or outside the ranges.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.space(Family::of(address)).contains(address)
    }

    /// Whether `address` is a usable address of any ServiceCIDR, in whatever state.
    pub fn is_in_range(&self, address: IpAddr) -> bool {
        self.space(Family::of(address)).is_in_range(address)
    }

    /// Whether `address` is a usable address of a ready range, even if it is allocated.
    pub fn is_usable(&self, address: IpAddr) -> bool {
        self.space(Family::of(address)).is_usable(address)
    }

    /// All allocated addresses, inside or outside the ranges, with IPv4 before IPv6.
    pub fn iter(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.v4.iter().chain(self.v6.iter())
    }

    /// The range and the band to report for `address`, or `None` if `address` is not usable in any range. The band is `None` if the range
    /// has only an upper band.
    ///
    /// Among overlapping ranges, this prefers a ready range, then a range whose lower band contains the address, and then the smallest
    /// range.
    pub(crate) fn range_of(&self, address: IpAddr) -> Option<(ServicePrefix, Option<Band>)> {
        self.space(Family::of(address)).range_of(address)
    }

    /// The disjoint segments that make up the ranges of `family`.
    pub(crate) fn segments(&self, family: Family) -> &Segments {
        self.space(family).segments()
    }

    /// Allocates `address`, even outside the ranges. Returns whether it was free.
    pub fn insert(&mut self, address: IpAddr) -> bool {
        self.space_mut(Family::of(address)).insert(address)
    }

    /// Releases `address`. Returns whether it was allocated.
    pub fn remove(&mut self, address: IpAddr) -> bool {
        self.space_mut(Family::of(address)).remove(address)
    }

    /// The usage of each distinct CIDR, with IPv4 before IPv6 and otherwise in the order in which the CIDRs were added. The cost does
    /// not depend on the number of addresses.
    pub fn usage(&self) -> impl Iterator<Item = RangeUsage> + '_ {
        self.v4.usage().chain(self.v6.usage())
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.v4.heap_bytes() + self.v6.heap_bytes()
    }

    fn space(&self, family: Family) -> &AddressSpace {
        match family {
            Family::V4 => &self.v4,
            Family::V6 => &self.v6,
        }
    }

    fn space_mut(&mut self, family: Family) -> &mut AddressSpace {
        match family {
            Family::V4 => &mut self.v4,
            Family::V6 => &mut self.v6,
        }
    }
}

fn first_error<T, E>(mut results: impl Iterator<Item = Result<T, E>>) -> Result<(), E> {
    results.find_map(Result::err).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
