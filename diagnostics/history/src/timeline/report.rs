//! Parses the log line in which a reconcile reports its changes to a Service's slices.

use service_controller::controller::ControllerId;
use service_controller::report::format::{
    EndpointState, Entry, KEEPING_ENDPOINTS, NO_READY_ENDPOINT, Readiness, SERVICE_DELETED, SLICE_DELETED,
    SLICE_EDITED, SLICE_REMOVED, SLICES_CHANGED, STATE_CHANGED, STOPPED_KEEPING, Verdict, WROTE_SLICES,
    event, parse_entries, parse_readiness, parse_transition, parse_versions,
};
use service_controller::report::reason;

use super::model::{LogLine, Millis, State};
use super::older_triggers;

/// A longer time in a field must be an error, and would overflow the calculations.
const MAX_LENGTH: u64 = 1 << 40;

/// The parsed fields of a log line about slices, including the fields of its continuation lines.
#[derive(Clone, Debug, Default)]
pub(super) struct SliceReport {
    pub(super) id: Option<String>,
    pub(super) source: SliceSource,
    /// False if the line only has a verdict, or the reasons of pods.
    pub(super) has_changes: bool,
    /// The fields `state`, `was` and `was_ms`, which releases up to 0.7.0 lack.
    pub(super) state: Option<Verdict>,
    pub(super) was: Option<Verdict>,
    pub(super) was_ms: Option<Millis>,
    /// Whether a slice was deleted, as happens when its Service is deleted.
    pub(super) removes_slice: bool,
    event: String,
    changed: Option<String>,
    /// Describes the edit, if another client made the changes.
    pub(super) edit: Option<String>,
    /// The number of terminating endpoints that are serving, while no endpoint is ready.
    pub(super) serving: Option<usize>,
    /// The number of selected pods, while no endpoint is ready.
    pub(super) selected: Option<usize>,
    /// This field and the next are sentences, which only the module `older` reads.
    pub(super) trigger: String,
    pub(super) decision: String,
    pub(super) readiness: Option<Vec<Readiness>>,
    /// The highest resource versions before and after the writes.
    pub(super) versions: (u64, u64),
    /// Whether `versions` covers all of the Service's slices, and not only the slices that were written.
    pub(super) covers_all_slices: bool,
    /// Set if the response to a write was lost. The API server may have stored the changes up to this long before the line was logged.
    pub(super) unconfirmed_ms: Option<Millis>,
    /// Whether earlier attempts to write the changes have failed.
    pub(super) is_delayed: bool,
    /// The endpoints that began to get traffic.
    pub(super) joined: Vec<Entry>,
    /// The endpoints that were added but are not ready.
    pub(super) unready: Vec<Entry>,
    /// The endpoints that stopped getting traffic or were removed.
    pub(super) left: Vec<Entry>,
    /// The pods that are not ready yet, while the Service has no ready endpoint.
    pub(super) waiting: Vec<Entry>,
    pub(super) transitions: Vec<Entry>,
    names_slice: bool,
    list_status: ListStatus,
}

/// Which controller writes a slice. A Service has slices from both controllers while its selector is added or removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SliceSource {
    #[default]
    /// The EndpointSlice controller, which builds slices from pods.
    Pods,
    /// The mirroring controller, which copies an Endpoints object into slices.
    Mirror,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum ListStatus {
    #[default]
    Complete,
    /// The lists continue in a line that has not been read yet.
    Continued,
    Unreadable,
}

/// A change of one endpoint. A state of `None` means that the endpoint is in no slice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transition<'a> {
    pub(super) entry: &'a Entry,
    pub(super) from: Option<State>,
    pub(super) to: Option<State>,
}

impl SliceReport {
    pub(super) fn read(line: &LogLine<'_>) -> Self {
        let text = |name| line.field(name).unwrap_or_default().to_owned();
        let is_mirror = line.field("controller") == Some(ControllerId::Mirrors.name());
        let number = |name| line.field(name).and_then(|text| text.parse().ok());
        let (event, changed) = event_and_change(line);
        let edited_slice =
            line.field("slices").filter(|_| matches!(line.message, SLICE_EDITED | SLICE_REMOVED));
        let state = line.field("state").map(Verdict::parse);
        let versions = line.field("newest").or_else(|| line.field("versions")).map_or((0, 0), parse_versions);
        let has_changes = match line.message {
            NO_READY_ENDPOINT | STATE_CHANGED | SERVICE_DELETED => false,
            KEEPING_ENDPOINTS | STOPPED_KEEPING => state.is_none(),
            _ => true,
        };
        let removes_slice = match line.message {
            SLICE_REMOVED => true,
            // Release 0.8.0 lacks the field. Its versions reveal only the deletion of the newest slice.
            SLICES_CHANGED => line
                .field(SLICE_DELETED)
                .map_or(!is_mirror && versions.1 < versions.0, |value| value == "true"),
            // The API server deletes the Endpoints object together with its Service, and that event can arrive first.
            WROTE_SLICES => is_mirror && versions.0 > 0 && versions.1 == 0,
            _ => false,
        };
        let mut report = Self {
            state,
            was: line.field("was").map(Verdict::parse),
            was_ms: milliseconds(line, "was_ms"),
            removes_slice,
            event: event.to_owned(),
            changed: changed.map(str::to_owned),
            edit: edited_slice.map(|slice| format!("{} ({slice})", line.message)),
            names_slice: edited_slice.is_some()
                || (line.message == SLICES_CHANGED && line.field("slices").is_some()),
            serving: number("serving"),
            selected: number("selected"),
            id: line.field("id").map(str::to_owned),
            source: if is_mirror { SliceSource::Mirror } else { SliceSource::Pods },
            has_changes,
            trigger: text("trigger"),
            decision: text("decision"),
            readiness: line.field("endpoints").and_then(parse_readiness),
            versions,
            covers_all_slices: line.field("newest").is_some(),
            unconfirmed_ms: milliseconds(line, "unconfirmed_ms"),
            is_delayed: line.field("delayed").is_some(),
            ..Self::default()
        };
        report.read_lists(line);
        report
    }

    pub(super) fn read_lists(&mut self, line: &LogLine<'_>) {
        // The line about a write ends with `id`, and the line about another client's write ends with the slice.
        let is_truncated = self.has_changes && self.id.is_none() && !self.names_slice;
        let mut state = if is_truncated { ListStatus::Unreadable } else { ListStatus::Complete };
        for (name, list) in [
            ("joined", &mut self.joined),
            ("unready", &mut self.unready),
            ("left", &mut self.left),
            ("waiting", &mut self.waiting),
            ("transitions", &mut self.transitions),
        ] {
            match line.field(name).map(parse_entries) {
                Some(Some((entries, more))) => {
                    list.extend(entries);
                    state = state.max(if more > 0 { ListStatus::Continued } else { ListStatus::Complete });
                }
                Some(None) => state = ListStatus::Unreadable,
                None => {}
            }
        }
        if self.list_status != ListStatus::Unreadable {
            self.list_status = state;
        }
    }

    /// Whether the lists name every endpoint that changed.
    pub(super) fn is_complete(&self) -> bool {
        self.list_status == ListStatus::Complete
    }

    /// Whether the line may come from release 0.5.0, which logged neither `newest` nor `transitions`.
    pub(super) const fn lacks_transitions(&self) -> bool {
        self.state.is_none() && !self.covers_all_slices && self.transitions.is_empty()
    }

    pub(super) fn is_creation(&self) -> bool {
        self.event == event::SERVICE_ADDED
    }

    /// Whether the line shows that the Service has no pods, or no endpoints if it does not count pods.
    pub(super) fn is_empty(&self) -> bool {
        let endpoints =
            self.readiness.as_ref().map(|families| families.iter().map(|family| family.total).sum());
        let has_no_slices = self.covers_all_slices && self.versions.1 == 0;
        self.selected.or(endpoints).map_or(has_no_slices, |count| count == 0)
    }

    /// Whether the Service had no slices when the controller started, as if it was created just before.
    pub(super) fn is_first_publication(&self) -> bool {
        self.is_controller_start() && self.versions.0 == 0
    }

    pub(super) fn is_controller_start(&self) -> bool {
        self.event == event::START
    }

    /// Describes the change of the Service that triggered the reconcile, as in `the Service changed (selector app=a -> app=b)`.
    pub(super) fn service_change(&self) -> Option<String> {
        match &self.changed {
            Some(detail) => Some(format!("the Service changed ({detail})")),
            None => (self.event == event::SERVICE_CHANGED).then(|| "the Service changed".to_owned()),
        }
    }

    /// Derives the counts before the writes by undoing the transitions. Returns `None` if the line does not prove them.
    pub(super) fn readiness_before(&self, transitions: &[Transition<'_>]) -> Option<Vec<Readiness>> {
        let had_slices = self.versions.0 > 0 && !self.is_creation();
        // If another client deleted the slice during our write, the counts include that, but the transitions do not.
        let hides_deletion = self.versions.1 == 0 && !self.names_slice;
        // Such an endpoint is counted as ready, but drawn as unready.
        let mut states = self.transitions.iter().filter_map(|entry| parse_transition(entry.why.as_deref()?));
        let hides_readiness = states.any(|(from, to)| [from, to].contains(&EndpointState::NotServing));
        if !had_slices
            || hides_deletion
            || hides_readiness
            || !self.is_complete()
            || self.unconfirmed_ms.is_some()
        {
            return None;
        }
        let may_change_spec = self.is_controller_start() || self.service_change().is_some();
        let undo = |after: &Readiness| {
            let in_family = transitions.iter().filter(|transition| {
                after.family.as_deref().is_none_or(|family| family == family_of(transition.entry))
            });
            let count = |test: fn(&&Transition<'_>) -> bool| in_family.clone().filter(test).count();
            let mut before = after.clone();
            before.ready = (after.ready + count(|one| one.from == Some(State::Ready)))
                .checked_sub(count(|one| one.to == Some(State::Ready)))?;
            before.total =
                (after.total + count(|one| one.to.is_none())).checked_sub(count(|one| one.from.is_none()))?;
            let is_ambiguous =
                count(|one| one.from == Some(State::Unknown) && one.to != Some(State::Ready)) > 0;
            // The line does not say which IP families and ports the Service had before, or since when endpoints are kept.
            let depends_on_family = may_change_spec && after.family.is_some();
            let depends_on_ports = before.ready > 0 && (may_change_spec || after.lacking > 0);
            (!is_ambiguous && !depends_on_family && !depends_on_ports && after.kept == 0).then_some(before)
        };
        self.readiness.as_ref()?.iter().map(undo).collect()
    }
}

/// Reads a field that has a length of time.
pub(super) fn milliseconds(line: &LogLine<'_>, name: &str) -> Option<Millis> {
    line.field(name)?.parse::<u64>().ok().map(|length| length.min(MAX_LENGTH).cast_signed())
}

/// The fields `event` and `changed` of a line from any release.
pub(super) fn event_and_change<'a>(line: &LogLine<'a>) -> (&'a str, Option<&'a str>) {
    match (line.field("event"), line.field("changed")) {
        (None, None) => older_triggers::event_and_change(line),
        // Shadow mode knows the change, but no event.
        (event, changed) => (event.unwrap_or_default(), changed),
    }
}

/// The IP family of an entry's address.
pub(super) fn family_of(entry: &Entry) -> &'static str {
    if entry.address.as_ref().unwrap_or(&entry.name).contains(':') { "IPv6" } else { "IPv4" }
}

/// The pod's reason, without the prefix of a pod that runs to completion.
pub(super) fn reason_of(entry: &Entry) -> &str {
    entry.why.as_deref().map_or("", |why| reason::of_batch_pod(why).unwrap_or(why))
}
