//! Parses the log line in which a reconcile reports its changes to a Service's slices.

use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::report::format::{
    Entry, NO_READY_ENDPOINT, Readiness, parse_entries, parse_readiness, parse_versions,
};

use super::model::{LogLine, Millis, State};

/// The parsed fields of a log line about slices, including the fields of its continuation lines.
#[derive(Clone, Debug, Default)]
pub(super) struct SliceReport {
    pub(super) id: Option<String>,
    pub(super) source: SliceSource,
    /// False if the line only names the pods that are not ready yet.
    pub(super) has_changes: bool,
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
        let is_mirror = line.field("controller") == Some(Controller::Mirrors.name());
        let mut report = Self {
            id: line.field("id").map(str::to_owned),
            source: if is_mirror { SliceSource::Mirror } else { SliceSource::Pods },
            has_changes: line.message != NO_READY_ENDPOINT,
            trigger: text("trigger"),
            decision: text("decision"),
            readiness: line.field("endpoints").and_then(parse_readiness),
            versions: line.field("newest").or_else(|| line.field("versions")).map_or((0, 0), parse_versions),
            covers_all_slices: line.field("newest").is_some(),
            unconfirmed_ms: line
                .field("unconfirmed_ms")
                .and_then(|text| text.parse::<u32>().ok())
                .map(Millis::from),
            is_delayed: line.field("delayed").is_some(),
            ..Self::default()
        };
        report.read_lists(line);
        report
    }

    pub(super) fn read_lists(&mut self, line: &LogLine<'_>) {
        // `id` is the last field in the line about a write, so a line without it was truncated.
        let mut state =
            if self.has_changes && self.id.is_none() { ListStatus::Unreadable } else { ListStatus::Complete };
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
        !self.covers_all_slices && self.transitions.is_empty()
    }

    pub(super) fn is_creation(&self) -> bool {
        self.trigger.starts_with("service added")
    }

    pub(super) fn is_controller_start(&self) -> bool {
        self.trigger.starts_with("start of the controller")
    }

    /// Describes the change of the Service that triggered the reconcile, as in `the Service changed (selector app=a -> app=b)`.
    pub(super) fn service_change(&self) -> Option<String> {
        let detail = self.trigger.split_once(" (").and_then(|(_, rest)| rest.rsplit_once(')'));
        match detail {
            Some((detail, _)) => Some(format!("the Service changed ({detail})")),
            None => self.trigger.starts_with("service changed").then(|| "the Service changed".to_owned()),
        }
    }
}

/// The IP family of an entry's address.
pub(super) fn family_of(entry: &Entry) -> &'static str {
    if entry.address.as_ref().unwrap_or(&entry.name).contains(':') { "IPv6" } else { "IPv4" }
}

/// Whether the reason that was logged for a pod says that the pod's Node has failed or is gone.
pub(super) fn is_node_failure(reason: &str) -> bool {
    reason.starts_with("its Node")
}

/// Whether this reason is normal for pods during a rollout, and so indicates no failure.
pub(super) fn is_routine(reason: &str) -> bool {
    let (state, cause) = reason.split_once(": ").unwrap_or((reason, ""));
    let has_failed = matches!(state, "failed" | "completed") || is_node_failure(state);
    !has_failed && matches!(cause, "" | "ContainerCreating" | "PodInitializing")
}
