//! Reports a Service that exists in the cluster but is still waiting for a cluster IP or a node port, and explains why it is waiting.

use service_allocators::admission::Refusal;
use service_allocators::{FailureCause, MissingValue, missing_values};
use service_client::objects::ObjectKind;

use super::Case;
use crate::explain::admission::Admission;
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::ObjectId;
use crate::words::listed;

/// Returns one finding for all missing cluster IPs and node ports. They are allocated together, so a shortage of node ports also delays
/// the cluster IP, and vice versa.
pub(super) fn check(case: &Case<'_, '_>) -> Option<Finding> {
    // Skip manifests, which have no UID. A manifest gets its cluster IPs and node ports when it is applied.
    case.object.metadata.uid.as_ref()?;
    let missing = missing_values(case.spec());
    let code = if missing.first()?.is_cluster_ip() { Code::NoClusterIP } else { Code::NoNodePort };
    let waiting = format!("The Service is waiting for its {}.", listed(&missing));

    let admission = case.lookup.admission.get_or_init(|| Admission::new(case.snapshot, []));
    let refused = admission.refusal_of_pending(case.snapshot, case.object).map(|refusal| match &refusal {
        Refusal::NoFreeValue { cause, shortage: None, .. } => {
            let fix =
                if matches!(cause, FailureCause::Port(_)) { Fix::AddNodePorts } else { Fix::AddServiceCidr };
            (format!("Allocation fails: {refusal}."), fix)
        }
        Refusal::PoolRequired(_) => (format!("Allocation waits: {refusal}."), Fix::MeetRequirement),
        Refusal::Invalid(_) => (format!("Allocation fails: {refusal}."), Fix::Recreate),
        _ => (format!("Allocation fails: {refusal}."), Fix::EnlargePool),
    });
    let is_count_complete = case.snapshot.labels_for_pools(&case.key.0).is_some()
        && missing.iter().all(|value| knows_usage(case, *value));
    // An Event can outlast its cause, so Events are used only if the input is too incomplete to count the free addresses and ports.
    Some(match refused.or_else(|| reported_shortage(case).filter(|_| !is_count_complete)) {
        Some((message, fix)) => code.problem(format!("{waiting} {message}")).with_fix(fix),
None if is_count_complete => code.problem(format!(
            "{waiting} The ranges have enough room, so probably no allocator is running. The Service's Events may show \
             another cause."
        )),
        None => code.problem(waiting),
    })
}

/// Whether the input has the ranges from which `value` would be allocated, and the IPAddress or NodePort objects for those ranges.
fn knows_usage(case: &Case<'_, '_>, value: MissingValue<'_>) -> bool {
    let snapshot = case.snapshot;
    if value.is_cluster_ip() {
        snapshot.knows_all_cidrs() && snapshot.knows(ObjectKind::Addresses)
    } else {
        !case.lookup.origins.server_range.is_guess() && snapshot.knows(ObjectKind::NodePorts)
    }
}

/// The shortage that the allocator has reported, if the Service's last warning Event says that a range is full.
fn reported_shortage(case: &Case<'_, '_>) -> Option<(String, Fix)> {
    let event = case.snapshot.last_warning(&ObjectId::service(case.key))?;
    let fix = match event.reason.as_str() {
        "ServiceCIDRFull" => Fix::AddServiceCidr,
        "PortRangeFull" => Fix::AddNodePorts,
        _ => return None,
    };
    Some((
        format!("The allocator reports a full range ({}){}.", event.reason, case.snapshot.age_of(event)),
        fix,
    ))
}
