//! Builds the reason and message of a finding's Event, and a key that identifies the finding across audits. This module does no I/O.
//!
//! A *finding* is an inconsistency that an audit has found in the allocation of a cluster IP or node port.

use service_allocators::Finding;

use crate::ledger::LedgerCache;

/// The reason of a finding's Event, as upstream names it.
pub(crate) fn reason(cache: &LedgerCache, finding: &Finding) -> &'static str {
    match finding {
        Finding::AddressLeaked { parent, .. } if cache.service(parent).is_some() => "IPAddressWrongReference",
        finding => finding.reason(),
    }
}

/// The message of a finding's Event. It describes the repair only if the audit will make that repair.
pub(crate) fn message(cache: &LedgerCache, finding: &Finding, will_repair: bool) -> String {
    let message = if will_repair || finding.remedy().is_none() {
        finding.repair_message()
    } else {
        format!("{finding}; use --repair=safe to repair it")
    };
    if let Finding::AddressNotAllocated { service, address } = finding
        && let Some(spelling) =
            cache.service(service).and_then(|cached| cached.non_canonical_spelling(*address))
    {
        return format!(
            "{message}. The Service writes the address as {spelling:?}, so kube-apiserver keeps deleting the IPAddress; \
             recreate the Service with the canonical form {address}"
        );
    }
    message
}

/// The identity of a finding: two findings about a Service are the same if their identities are equal. The identity omits the list of
/// ranges, which may change while the finding persists.
pub(crate) fn identity(finding: &Finding) -> String {
    match finding {
        Finding::PortOutOfRange { port, .. } => format!("{} {port}", finding.reason()),
        finding => finding.to_string(),
    }
}
