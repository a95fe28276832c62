//! The finding for a stored Service that is waiting for a cluster IP or a node port, with the cause.

use super::Case;
use crate::explain::capacity::Shortage;
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::kind::Kind;
use crate::explain::pending::{MissingValue, missing_values};
use crate::explain::related::ObjectId;
use crate::words::listed;

/// One finding for all missing values. They are allocated together, so a shortage of one kind also holds back the others.
pub(super) fn check(case: &Case<'_, '_>) -> Option<Finding> {
    // A manifest has no UID, and gets its values when it is applied.
    case.object.metadata.uid.as_ref()?;
    let missing = missing_values(case.spec());
    let code = if missing.first()?.is_cluster_ip() { Code::NoClusterIP } else { Code::NoNodePort };
    let waiting = format!("The Service is waiting for its {}.", listed(&missing));

    let labels = case.snapshot.labels_for_pools(&case.key.0);
    let in_known_ranges =
        missing.iter().filter(|value| !value.is_cluster_ip() || case.snapshot.knows_all_cidrs());
    let counted = case.lookup.capacity().shortage(case.object, labels.as_ref(), in_known_ranges.copied());
    let is_count_complete = labels.is_some() && missing.iter().all(|value| knows_usage(case, *value));
    // An Event can outlast its cause, so it is used only if the objects are inconclusive.
    let shortage = if is_count_complete { counted } else { counted.or_else(|| reported_shortage(case)) };
    Some(match shortage {
        Some(Shortage { message, fix }) => code.problem(format!("{waiting} {message}")).with_fix(fix),
        None if is_count_complete => code.problem(format!(
            "{waiting} Enough values are free, so probably no allocator is running, unless the Service's Events show \
             another cause."
        )),
        None => code.problem(waiting),
    })
}

/// Whether the input has the ranges of this kind of value, and the records of all allocations from them.
fn knows_usage(case: &Case<'_, '_>, value: MissingValue<'_>) -> bool {
    let snapshot = case.snapshot;
    if value.is_cluster_ip() {
        snapshot.knows_all_cidrs() && snapshot.knows(Kind::IpAddress)
    } else {
        !snapshot.assumes_port_range() && snapshot.knows(Kind::NodePort)
    }
}

/// The full range that the allocator has reported in the Service's last warning Event.
fn reported_shortage(case: &Case<'_, '_>) -> Option<Shortage> {
    let event = case.snapshot.warnings.get(&ObjectId::service(case.key))?;
    let fix = match event.reason.as_str() {
        "ServiceCIDRFull" => Fix::AddServiceCidr,
        "PortRangeFull" => Fix::AddNodePorts,
        _ => return None,
    };
    Some(Shortage { message: format!("The allocator reports a full range ({}).", event.reason), fix })
}
