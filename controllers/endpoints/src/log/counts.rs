//! Counts the endpoints of a Service for the log field `endpoints`. This module does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use service_controller::report::format::Readiness;

use super::verdict::kept_in;
use crate::objects::{AddressType, Endpoint, Service, Slice, target_ports};

/// Counts the endpoints of each IP family.
pub(super) fn count(
    service: &Service,
    slices: &[Arc<Slice>],
    is_kept: &dyn Fn(&Endpoint) -> bool,
) -> Vec<Readiness> {
    let has_named_ports = service.selects_pods() && !target_ports::all_by_number(service);
    let mut families: BTreeMap<AddressType, Readiness> = BTreeMap::new();
    // An IP family is listed even if a failed write has left it without a slice.
    if service.selects_pods() && service.families.len() > 1 {
        families.extend(service.families.iter().map(|family| (*family, Readiness::default())));
    }
    for slice in slices.iter().filter(|slice| !slice.deleting) {
        let counts = families.entry(slice.family).or_default();
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.is_ready()).count();
        counts.ready += ready;
        counts.total += slice.endpoints.len();
        if has_named_ports && slice.ports.iter().count() < service.ports.len() {
            // These endpoints lack one of the Service's named target ports.
            counts.lacking += ready;
        }
    }
    if families.is_empty() {
        families.insert(AddressType::IPv4, Readiness::default());
    }
    let has_several = families.len() > 1;
    let named = families.into_iter().map(|(family, mut counts)| {
        counts.family = has_several.then(|| family.name().to_owned());
        counts.kept = kept_in(family, service, slices, is_kept);
        counts.is_mirrored = !service.selects_pods();
        counts
    });
    named.collect()
}
