//! Hand-written endpoints with several addresses. The field is a list, but proxies use only its first element.

use super::Case;
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::words::listed;

pub(super) fn check(case: &Case<'_, '_>) -> Option<Finding> {
    // Proxies ignore headless Services, ExternalNames and slices of host names.
    let is_proxied = !case.explanation.service.headless && !case.service.external_name;
    let names = case.snapshot.foreign_by_service.get(case.key).filter(|_| is_proxied)?;
    let mut slices =
        names.iter().filter_map(|name| case.snapshot.foreign.get(&(case.key.0.clone(), name.clone())));
    let slice = slices.find(|slice| !slice.extra_addresses.is_empty() && slice.summary.family != "FQDN")?;
    Some(Code::EndpointAddressesUnused.warning(format!(
        "EndpointSlice {} has an endpoint with several addresses. Proxies use only the first, and ignore {}.",
        slice.summary.name,
        listed(&slice.extra_addresses)
    )))
}
