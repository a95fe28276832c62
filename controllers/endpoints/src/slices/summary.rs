//! Describes the effect of successful slice writes in the log: which endpoints joined, left or changed, and how many are ready.

use std::collections::BTreeMap;
use std::sync::Arc;

use service_client::keys;
use service_client::text::Address;
use service_controllers_runtime::cache::{Endpoint, Ports, Slice};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::{Index, NOT_READY};
use service_controllers_runtime::line_of;
use service_controllers_runtime::reconcile::Attempt;
use service_controllers_runtime::report::format::{EndpointState, print_newest, print_transition};
use service_controllers_runtime::report::metrics::Planned;
use service_controllers_runtime::report::reconcile::EndpointChanges;
use service_controllers_runtime::report::trigger::Event;

use super::changes::{self, Change, Changed, Endpoints, endpoints_of};
use crate::logged::FailedWrite;
use crate::readiness::newest_version;
use crate::requests::slices::SliceWrite;
use crate::state::State;
use crate::target_ports;

/// Describes the effect of the `stored` writes in the reconcile's report. `before` has the slices before those writes.
pub(super) fn report(
    attempt: &Attempt,
    state: &mut State,
    before: &[Arc<Slice>],
    stored: &[SliceWrite],
    capacity: usize,
) {
    let key = attempt.key();
    // A failed write or another client can leave an endpoint in two slices, so all slices must then be compared. In other cases, it is
    // enough to compare the written slices.
    let may_have_duplicates = state.key_state(key).logged.failed_write.is_some()
        || !attempt.first_event().is_some_and(Event::is_of_pod);
    let after;
    let (old, new) = if may_have_duplicates && !stored.is_empty() {
        after = with_writes(before, stored);
        (endpoints_of(before.iter().map(Arc::as_ref)), endpoints_of(after.iter().map(Arc::as_ref)))
    } else {
        let written = stored.iter().map(SliceWrite::before_and_after);
        (
            endpoints_of(written.clone().filter_map(|(old, _)| old)),
            endpoints_of(written.filter_map(|(_, new)| new)),
        )
    };
    let changes = changes::between(&old, &new);
    if !stored.is_empty() {
        let mut log_entry = describe(attempt, state, before, &changes);
        log_entry.is_only_metadata =
            key.controller == Controller::Mirrors && stored.iter().all(is_only_metadata);
        attempt.changed_endpoints(log_entry);
        warn_of_missing_ports(&state.index, key, &changes);
    }

    let mut counts = BTreeMap::new();
    for changed in &changes {
        *counts.entry(changed.change).or_default() += 1;
    }
    let counts = counts.into_iter().map(|(change, count)| describe_count(change, count));
    let causes = describe_headless_label(stored).into_iter().chain(describe_ports(&old, &new));
    let parts: Vec<String> = causes.chain(counts).collect();
    attempt.wrote_slices(Planned::default(), capacity, (!parts.is_empty()).then(|| parts.join(", ")), None);
}

/// Records that a write of this reconcile failed. Remembers the slices as the log describes them: `before`, with the successful (`stored`)
/// writes applied.
pub(super) fn record_failure(
    attempt: &Attempt,
    state: &mut State,
    before: &[Arc<Slice>],
    stored: &[SliceWrite],
) {
    let failed_write = &mut state.key_state(attempt.key()).logged.failed_write;
    let since = failed_write.as_ref().map_or(attempt.started(), |earlier| earlier.since);
    *failed_write = Some(Box::new(FailedWrite { since, slices: with_writes(before, stored) }));
}

/// After a failed write, returns the changes of endpoints that the log has not reported yet. The failed write itself may have made these
/// changes, if the API server stored the write and only the response was lost.
pub(crate) fn unlogged_changes(
    attempt: &Attempt,
    state: &mut State,
    slices: &[Arc<Slice>],
) -> Option<EndpointChanges> {
    let failed_write = state.keys.get_mut(attempt.key())?.logged.failed_write.as_mut()?;
    if failed_write.slices.iter().map(Arc::as_ptr).eq(slices.iter().map(Arc::as_ptr)) {
        return None;
    }
    let (since, logged) = (failed_write.since, std::mem::replace(&mut failed_write.slices, slices.to_vec()));
    let (old, new) =
        (endpoints_of(logged.iter().map(Arc::as_ref)), endpoints_of(slices.iter().map(Arc::as_ref)));
    let changes = changes::between(&old, &new);
    (!changes.is_empty()).then(|| {
        let mut log_entry = describe(attempt, state, &logged, &changes);
        log_entry.unconfirmed = Some(since.elapsed());
        log_entry
    })
}

/// Returns the slices with `writes` applied. The written slices lack the metadata that the API server assigns.
fn with_writes(slices: &[Arc<Slice>], writes: &[SliceWrite]) -> Vec<Arc<Slice>> {
    let written = writes.iter().map(SliceWrite::before_and_after);
    let replaced: Vec<_> = written.clone().filter_map(|(old, _)| Some(&old?.name)).collect();
    let kept = slices.iter().filter(|slice| !replaced.contains(&&slice.name)).cloned();
    kept.chain(written.filter_map(|(_, new)| new.cloned().map(Arc::new))).collect()
}

/// Lists the changed endpoints with the reasons for their changes, and logs each change at DEBUG.
fn describe(
    attempt: &Attempt,
    state: &mut State,
    before: &[Arc<Slice>],
    changes: &[Changed<'_>],
) -> EndpointChanges {
    let key = attempt.key();
    let mut log_entry = EndpointChanges::default();
    let mut reasons = Vec::new();
    for &Changed { endpoint, change, from, to } in changes {
        let list = match change {
            Change::Added if !endpoint.is_ready() => Some(&mut log_entry.unready),
            Change::Added | Change::Ready | Change::Serving => Some(&mut log_entry.joined),
            Change::NotReady | Change::NotServing | Change::Removed => Some(&mut log_entry.left),
            _ => None,
        };
        let reason = why_changed(&state.index, key, endpoint, change);
        if let Some(list) = list {
            list.extend(EndpointChanges::entry(endpoint, reason.as_deref()));
        }
        if from != to {
            log_entry.transitions.extend(EndpointChanges::transition(endpoint, &print_transition(from, to)));
        }
        line_of!(
            key.controller,
            debug,
            controller = key.controller.name(),
            namespace = &*key.namespace,
            service = &*key.name,
            pod = endpoint.pod().map(|pod| &**pod),
            address = endpoint.addresses.first().map(Address::to_string),
            why = reason.as_deref(),
            id = %attempt.id(),
            "endpoint {}",
            change.as_str()
        );
        reasons.extend(reason);
    }
    let slices = state.slices(key);
    log_entry.waiting = state.waiting_pods(key, &slices, &reasons);
    state.add_counts(key, &slices, &mut log_entry);
    // The log omits the resource versions of mirrored slices. Some writes of those slices are only logged at DEBUG, so the logged
    // sequence of versions would have gaps.
    if key.controller == Controller::Slices {
        log_entry.newest = Some(print_newest(newest_version(before), newest_version(&slices)));
    }
    log_entry
}

/// Warns if pods that became ready endpoints lack a named `targetPort`.
fn warn_of_missing_ports(index: &Index, key: &Key, changes: &[Changed<'_>]) {
    if key.controller == Controller::Slices
        && let Some(service) = index.service(&key.namespace, &key.name)
        && !target_ports::all_by_number(service)
        && let Some(namespace) = index.namespace(&key.namespace)
    {
        let joined =
            changes.iter().filter(|changed| changed.to == EndpointState::Ready && changed.from != changed.to);
        let mut pods: Vec<_> =
            joined.filter_map(|changed| namespace.pods.pod_of(&key.name, changed.endpoint.pod()?)).collect();
        pods.dedup();
        target_ports::warn_of_missing(service, &pods);
    }
}

/// Whether a write changes nothing for proxies. Some clients renew an annotation of their Endpoints as a heartbeat.
fn is_only_metadata(write: &SliceWrite) -> bool {
    let SliceWrite::Update { old, new } = write else { return false };
    (&old.endpoints, &old.ports, &old.labels) == (&new.endpoints, &new.ports, &new.labels)
}

/// Says whether the headless label was added or removed. Proxies ignore a slice that has this label.
fn describe_headless_label(writes: &[SliceWrite]) -> Option<String> {
    let is_labelled = |slice: &Slice| slice.labels.get(keys::HEADLESS).is_some();
    writes.iter().find_map(|write| {
        let SliceWrite::Update { old, new } = write else { return None };
        match (is_labelled(old), is_labelled(new)) {
            (false, true) => Some("headless label added".to_owned()),
            (true, false) => Some("headless label removed".to_owned()),
            _ => None,
        }
    })
}

fn describe_count(change: Change, count: usize) -> String {
    let noun = if count == 1 { "endpoint" } else { "endpoints" };
    match change {
        Change::Added => format!("+{count} {noun}"),
        Change::Removed => format!("-{count} {noun}"),
        _ => format!("{count} {noun} {}", change.as_str()),
    }
}

/// The reason to log for a change. Returns `None` if the change needs no explanation, as when a ready pod is added.
fn why_changed(index: &Index, key: &Key, endpoint: &Endpoint, change: Change) -> Option<String> {
    match change {
        Change::Added | Change::Ready if endpoint.is_ready() && endpoint.serving == Some(false) => {
            Some("publishNotReadyAddresses".to_owned())
        }
        Change::Added if !endpoint.is_ready() => index.why_left(key, endpoint).filter(|why| why != NOT_READY),
        Change::Serving | Change::NotServing => Some(change.as_str().to_owned()),
        Change::NotReady => index.why_left(key, endpoint).or_else(|| Some(NOT_READY.to_owned())),
        Change::Removed => index.why_left(key, endpoint),
        _ => None,
    }
}

/// Reports that the ports of an endpoint changed, or that a new endpoint has no ports.
fn describe_ports(old: &Endpoints<'_>, new: &Endpoints<'_>) -> Option<String> {
    let list = |ports: &Ports| {
        let ports = ports.iter().map(|port| {
            let number = port.port.map_or_else(|| "all".to_owned(), |number| number.to_string());
            let separator = if port.name.is_empty() { "" } else { ":" };
            format!("{}{separator}{number}/{}", port.name, port.protocol.name())
        });
        ports.collect::<Vec<_>>().join(",")
    };
    new.iter().find_map(|(id, (_, ports))| match old.get(id) {
        Some((_, old)) if old == ports => None,
        Some((_, old)) if ports.is_empty() => Some(format!("the slice has no port (was {})", list(old))),
        Some((_, old)) if old.is_empty() => Some(format!("ports none -> {}", list(ports))),
        Some((_, old)) => Some(format!("ports {} -> {}", list(old), list(ports))),
        None => ports.is_empty().then(|| "the slice has no port".to_owned()),
    })
}
