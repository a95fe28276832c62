//! Lists the changed endpoints in the fields of a log line. The module `format` defines the format of each field.

use std::collections::{BTreeSet, btree_set};
use std::time::Duration;

use service_client::text::Text;

use super::format::{MORE_ENDPOINTS, SLICE_DELETED, Verdict, print_entries};
use super::lines::{Named, line_of};
use super::trigger::Trigger;
use crate::clock::ReconcileId;
use crate::controller::{ControllerId, Key};

/// How many endpoints one log field names.
const NAMES_PER_LINE: usize = 20;

/// The endpoints that a reconcile changed. Each is stored as text, in the format of [`Entry`](super::format::Entry).
#[derive(Clone, Debug, Default)]
pub struct EndpointChanges {
    /// A description of how many endpoints of the Service are ready now.
    pub readiness: Option<String>,
    /// Whether the Service is up now.
    pub state: Option<Verdict>,
    /// The previous verdict, if it has changed.
    pub was: Option<Verdict>,
    /// For how long this process has seen the previous verdict.
    pub was_for: Option<Duration>,
    /// The field `event`, if it differs from the first event of the reconcile, or if there was no reconcile.
    pub event: Option<&'static str>,
    /// A changed selector or `targetPort`, if there was no reconcile.
    pub changed: Option<Text>,
    /// The endpoints that began to get traffic.
    pub joined: BTreeSet<String>,
    /// The endpoints that ceased to get traffic or were removed, each with the reason.
    pub left: BTreeSet<String>,
    /// The endpoints that were added, but are not ready.
    pub unready: BTreeSet<String>,
    /// The endpoints whose state changed, each with its old and new state.
    pub transitions: BTreeSet<String>,
    /// The pods that the Service is waiting for, each with the reason. This is set only if the Service has no ready endpoint.
    pub waiting: Option<String>,
    /// The number of terminating endpoints that are serving, if there are any in an IP family without a ready endpoint.
    pub serving: Option<usize>,
    /// The number of selected pods that have not finished. This is set only if the Service has no ready endpoint.
    pub selected: Option<usize>,
    /// The name of the slice, if another client made the changes.
    pub edited_slice: Option<String>,
    /// In shadow mode, whether that slice was deleted.
    pub is_slice_deleted: Option<bool>,
    /// The highest resource version of the Service's slices before and after the reconcile.
    pub newest: Option<String>,
    /// Set if the changes were discovered after a write that appeared to fail. They may have been stored up to this long ago.
    pub unconfirmed: Option<Duration>,
    /// Whether the writes only copied metadata, in which case they are logged at DEBUG.
    pub is_only_metadata: bool,
}

/// The fields `joined`, `left`, `unready` and `transitions` of one line.
pub(super) type Lists = [Option<String>; 4];

impl EndpointChanges {
    /// Splits the endpoints over as many log lines as are needed to name them all. Yields the [`Lists`] of each line.
    pub(super) fn lines(&self) -> impl Iterator<Item = Lists> {
        let mut lists = [&self.joined, &self.left, &self.unready, &self.transitions].map(BTreeSet::iter);
        std::iter::repeat_with(move || lists.each_mut().map(take_field))
            .take_while(|fields| fields.iter().any(Option::is_some))
    }

    /// Logs these endpoints on a separate line. This is for changes that do not appear in the log line of any write.
    pub fn log(&self, key: &Key, id: Option<ReconcileId>, message: &str) {
        let mut lines = self.lines();
        let [joined, left, unready, transitions] = lines.next().unwrap_or_default();
        line_of!(
            key.controller,
            info,
            controller = key.controller.name(),
            namespace = &*key.namespace,
            service = &*key.name,
            endpoints = self.readiness.as_deref(),
            joined,
            left,
            unready,
            waiting = self.waiting.as_deref(),
            transitions,
            newest = self.newest.as_deref(),
            serving = self.serving,
            selected = self.selected,
            state = self.state.map(|state| state.to_string()),
            was = self.was.map(|was| was.to_string()),
            was_ms = self.was_for.and_then(milliseconds),
            event = self.event,
            changed = self.changed.as_deref(),
            { SLICE_DELETED } = self.is_slice_deleted,
            slices = self.edited_slice.as_deref(),
            unconfirmed_ms = self.unconfirmed.and_then(milliseconds),
            id = id.map(tracing::field::display),
            "{message}"
        );
        log_more(key.controller, Named::of(key), None, id, lines);
    }
}

pub(super) fn milliseconds(time: Duration) -> Option<u64> {
    time.as_millis().try_into().ok()
}

/// Logs the endpoints that did not fit on the first line.
pub(super) fn log_more(
    controller: ControllerId,
    named: Named<'_>,
    trigger: Option<&Trigger>,
    id: Option<ReconcileId>,
    lines: impl Iterator<Item = Lists>,
) {
    for [joined, left, unready, transitions] in lines {
        line_of!(
            controller,
            info,
            controller = controller.name(),
            namespace = named.namespace,
            service = named.service,
            trigger = trigger.map(Trigger::to_string),
            joined,
            left,
            unready,
            transitions,
            id = id.map(tracing::field::display),
            "{MORE_ENDPOINTS}"
        );
    }
}

/// Formats one field from the next `NAMES_PER_LINE` names. The field also says how many names remain.
fn take_field(remaining: &mut btree_set::Iter<'_, String>) -> Option<String> {
    let named: Vec<&str> = remaining.take(NAMES_PER_LINE).map(String::as_str).collect();
    (!named.is_empty()).then(|| print_entries(&named, remaining.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_of_a_large_change_is_on_exactly_one_line() {
        let left = (0..5001).map(|number| format!("web-{number}")).collect();
        let changes =
            EndpointChanges { left, joined: ["new".to_owned()].into(), ..EndpointChanges::default() };
        let fields: Vec<String> = changes.lines().flatten().flatten().collect();
        assert!(fields[1].ends_with(" and 4981 more"), "{}", fields[1]);
        let named =
            fields.iter().flat_map(|field| field.split(", ")).filter_map(|entry| entry.split(' ').next());
        assert!(named.eq(changes.joined.iter().chain(&changes.left)));
    }
}
