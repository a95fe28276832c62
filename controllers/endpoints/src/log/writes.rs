//! Describes the effect of successful slice writes in the log: which endpoints joined, left or changed, and how many are ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use service_api::keys;
use service_client::text::Address;
use service_controller::controller::{ControllerId, Key};
use service_controller::line_of;
use service_controller::reconcile::Attempt;
use service_controller::report::format::EndpointState;
use service_controller::report::metrics::Planned;
use service_controller::report::reason::NOT_READY;
use service_controller::report::reconcile::EndpointChanges;
use service_controller::report::trigger::Event;
use tokio::time::Instant;

use super::changes::{self, Change, Changed, Endpoints, endpoints_of};
use super::states::Described;
use super::{Logger, Mode};
use crate::cache::Index;
use crate::objects::{Ports, Slice, target_ports};
use crate::requests::slices::SliceWrite;

/// Records that a write has failed, and that no reconcile has succeeded since. The API server may have stored the write nevertheless.
#[derive(Debug)]
pub(super) struct FailedWrite {
    controller: ControllerId,
    /// When the first reconcile with a failed write began.
    since: Instant,
    /// The slices, as the log has last reported them.
    slices: Vec<Arc<Slice>>,
}

impl Logger<'_> {
    /// Describes the effect of the `stored` writes in the reconcile's report. `before` has the slices before those writes.
    pub(crate) fn wrote(
        &mut self,
        attempt: &Attempt,
        before: &[Arc<Slice>],
        stored: &[SliceWrite],
        capacity: usize,
    ) {
        let key = attempt.key();
        // A failed write or another client can leave an endpoint in two slices, so all slices must then be compared. In other cases, it is
        // enough to compare the written slices.
        let may_have_duplicates =
            self.failed_write(key).is_some() || !attempt.first_event().is_some_and(Event::is_of_pod);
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
        if stored.is_empty() {
            // A change of the verdict has waited for this write.
            self.await_slices((key.namespace.clone(), key.name.clone()));
        } else {
            let mut line = self.describe(attempt, before, &changes);
            line.is_only_metadata = key.controller == ControllerId::Mirrors
                && (line.was, line.event) == (None, None)
                && stored.iter().all(is_only_metadata);
            attempt.changed_endpoints(line);
            warn_of_missing_ports(self.index, key, &changes);
        }

        let mut counts = BTreeMap::new();
        for changed in &changes {
            *counts.entry(changed.change).or_default() += 1;
        }
        let counts = counts.into_iter().map(|(change, count)| describe_count(change, count));
        let causes = describe_headless_label(stored).into_iter().chain(describe_ports(&old, &new));
        let parts: Vec<String> = causes.chain(counts).collect();
        attempt.wrote_slices(
            Planned::default(),
            capacity,
            (!parts.is_empty()).then(|| parts.join(", ")),
            None,
        );
    }

    pub(super) fn failed_write(&mut self, key: &Key) -> Option<&mut FailedWrite> {
        self.service(key)?.failed_writes.iter_mut().find(|failed| failed.controller == key.controller)
    }

    /// Records that a write of this reconcile failed. Remembers the slices as the log describes them: `before`, with the successful
    /// (`stored`) writes applied.
    pub(crate) fn write_failed(&mut self, attempt: &Attempt, before: &[Arc<Slice>], stored: &[SliceWrite]) {
        let (key, slices) = (attempt.key(), with_writes(before, stored));
        if let Some(earlier) = self.failed_write(key) {
            earlier.slices = slices;
        } else if let Some(logged) = self.service(key) {
            logged.failed_writes.push(FailedWrite {
                controller: key.controller,
                since: attempt.started(),
                slices,
            });
        }
    }

    /// Records that the last plan of a key was stored completely.
    pub(crate) fn synced(&mut self, key: &Key) {
        if let Some(logged) = self.service(key) {
            logged.failed_writes.retain(|failed| failed.controller != key.controller);
        }
    }

    /// After a failed write, returns the changes of endpoints that the log has not reported yet. The failed write itself may have made
    /// these changes, if the API server stored the write and only the response was lost.
    pub(crate) fn unlogged_changes(
        &mut self,
        attempt: &Attempt,
        slices: &[Arc<Slice>],
    ) -> Option<EndpointChanges> {
        let failed_write = self.failed_write(attempt.key())?;
        if failed_write.slices.iter().map(Arc::as_ptr).eq(slices.iter().map(Arc::as_ptr)) {
            return None;
        }
        let (since, logged) =
            (failed_write.since, std::mem::replace(&mut failed_write.slices, slices.to_vec()));
        let (old, new) =
            (endpoints_of(logged.iter().map(Arc::as_ref)), endpoints_of(slices.iter().map(Arc::as_ref)));
        let changes = changes::between(&old, &new);
        (!changes.is_empty()).then(|| {
            let mut line = self.describe(attempt, &logged, &changes);
            line.unconfirmed = Some(since.elapsed());
            line
        })
    }

    /// Lists the changed endpoints with the reasons for their changes, and logs each change at DEBUG.
    fn describe(
        &mut self,
        attempt: &Attempt,
        before: &[Arc<Slice>],
        changes: &[Changed<'_>],
    ) -> EndpointChanges {
        let key = attempt.key();
        let mut line = changes::describe(changes, |changed| {
            let &Changed { endpoint, change, .. } = changed;
            let fallback = || (change != Change::Removed).then(|| NOT_READY.to_owned());
            let reason = changed.reason(|| self.index.why_left(key, endpoint).or_else(fallback));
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
            reason
        });
        if self.log.mode == Mode::Writing {
            self.complete(key, &mut line, &Described { before: Some(before), ..Described::default() });
        }
        line
    }
}

/// Returns the slices with `writes` applied. The written slices lack the metadata that the API server assigns.
fn with_writes(slices: &[Arc<Slice>], writes: &[SliceWrite]) -> Vec<Arc<Slice>> {
    let written = writes.iter().map(SliceWrite::before_and_after);
    let replaced: BTreeSet<_> = written.clone().filter_map(|(old, _)| Some(&old?.name)).collect();
    let kept = slices.iter().filter(|slice| !replaced.contains(&slice.name)).cloned();
    kept.chain(written.filter_map(|(_, new)| new.cloned().map(Arc::new))).collect()
}

/// Warns if pods that became ready endpoints lack a named `targetPort`.
fn warn_of_missing_ports(index: &Index, key: &Key, changes: &[Changed<'_>]) {
    if key.controller == ControllerId::Slices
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
