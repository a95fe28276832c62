//! Converts a log line about a Service into a [`Record`], which is one change on the Service's timeline.

use service_api::log_messages::SERVICE_REJECTED;
use service_controller::controller::ControllerId;
use service_controller::report::format::{
    FOUND_CHANGES, KEEPING_ENDPOINTS, LASTED_MS, MISSING_ENDPOINTS, NO_READY_ENDPOINT, POLICY,
    PORT_UNDECLARED, PORTS_CHANGED, SERVICE_DELETED, SLICE_EDITED, SLICE_REMOVED, SLICES_CHANGED,
    SLICES_CURRENT, STALE_ENDPOINTS, STATE_CHANGED, STOPPED_KEEPING, TRAFFIC_POLICY_CHANGED, WROTE_SLICES,
};
use tracing::Level;

use super::model::{ChangeKind, LogLine, Millis};
use super::older_triggers;
use super::report::{SliceReport, milliseconds};
use super::terms::TermTime;

/// The message of a line that replaces the first lines of an outage.
pub(crate) const EARLIER_LINES_DROPPED: &str = "the first lines of this outage were dropped";
/// The controllers that allocate addresses and ports. Their warnings mean that an allocation for a Service failed.
const ALLOCATORS: [ControllerId; 2] = [ControllerId::Allocation, ControllerId::LoadBalancer];
/// The messages for changes of a Service that move traffic without changing a slice.
const ROUTING_CHANGES: [&str; 2] = [TRAFFIC_POLICY_CHANGED, PORTS_CHANGED];

/// A change of the Service. It comes from a reconcile or from a single log line.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// When the line was logged, and in which term. A term is a period in which one process ran the controllers.
    pub(super) time: TermTime,
    pub(super) kind: ChangeKind,
    pub(super) summary: String,
    pub(super) lines: Vec<u64>,
    pub(super) effect: Effect,
    /// Whether endpoints were kept until this record.
    pub(super) ends_keeping: bool,
}

/// What a record shows about the Service's endpoints.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    None,
    Slices(Box<SliceReport>),
    Deleted(Box<SliceReport>),
    Staleness(Staleness),
    /// The line stands for earlier ones that were dropped.
    Cut,
}

/// What shadow mode has found by comparing the slices with the pods, and for how long that has been so.
#[derive(Clone, Copy, Debug)]
pub(super) enum Staleness {
    /// The slices have ready endpoints, but none of those pods is ready.
    HidesOutage(Millis),
    /// A pod is ready, but the slices have no ready endpoint.
    ProlongsOutage(Millis),
    Ended,
}

impl Effect {
    pub(super) fn read(line: &LogLine<'_>) -> Self {
        let report = || Box::new(SliceReport::read(line));
        let length = || milliseconds(line, LASTED_MS).unwrap_or(0);
        match line.message {
            WROTE_SLICES | FOUND_CHANGES | NO_READY_ENDPOINT | SLICE_EDITED | SLICE_REMOVED
            | SLICES_CHANGED | STATE_CHANGED => Self::Slices(report()),
            // Release 0.7.0 also logs these lines without versions, next to a write whose own line has the same counts.
            KEEPING_ENDPOINTS | STOPPED_KEEPING if line.field("newest").or(line.field("state")).is_some() => {
                Self::Slices(report())
            }
            SERVICE_DELETED => Self::Deleted(report()),
            STALE_ENDPOINTS => Self::Staleness(Staleness::HidesOutage(length())),
            MISSING_ENDPOINTS => Self::Staleness(Staleness::ProlongsOutage(length())),
            SLICES_CURRENT => Self::Staleness(Staleness::Ended),
            EARLIER_LINES_DROPPED => Self::Cut,
            _ => Self::None,
        }
    }
}

impl Record {
    /// Returns `None` for debug lines and dry runs. It also skips the Endpoints controller's info lines, because they repeat what the
    /// EndpointSlice controller logs.
    pub(super) fn read(line: &LogLine<'_>, time: TermTime) -> Option<Self> {
        let effect = Effect::read(line);
        let repeats_slices = matches!(effect, Effect::None)
            && line.level == Level::INFO
            && !ROUTING_CHANGES.contains(&line.message)
            && line.field("controller") == Some(ControllerId::Endpoints.name());
        if line.level > Level::INFO || repeats_slices || line.field("dry_run").is_some() {
            return None;
        }
        let kind = kind(line, &effect);
        let trigger = line.field("trigger").filter(|_| kind == ChangeKind::Service);
        let decision = line.field("decision").filter(|_| line.field("writes").is_some());
        let detail = ["decision", POLICY, "changed", "slices", "waiting"]
            .into_iter()
            .find_map(|name| line.field(name));
        let detail = line.field("state").filter(|_| line.message == STATE_CHANGED).or(detail);
        let summary = match (trigger.or_else(|| older_triggers::slice_deletion(line)).or(decision), detail) {
            (Some(summary), _) => summary.to_owned(),
            (None, Some(detail)) => format!("{}: {detail}", line.message),
            (None, None) => line.message.to_owned(),
        };
        let ends_keeping = line.message == STOPPED_KEEPING;
        Some(Self { time, kind, summary, lines: vec![line.number], effect, ends_keeping })
    }

    /// Whether this record only names waiting pods, and already describes the slices that result from `write`.
    pub(super) fn has_overtaken(&self, write: &Self) -> bool {
        let (Effect::Slices(this), Effect::Slices(write)) = (&self.effect, &write.effect) else {
            return false;
        };
        let (before, after) = write.versions;
        !this.has_changes && this.was.is_none() && before < after && this.versions.1 == after
    }

    pub(super) fn is_continued_by(&self, line: &LogLine<'_>) -> bool {
        matches!(&self.effect, Effect::Slices(report) if report.id.as_deref() == line.field("id") && !report.is_complete())
    }

    /// Adds a continuation line, which lists the endpoints that did not fit into the record's first line.
    pub(super) fn extend(&mut self, line: &LogLine<'_>) {
        if let Effect::Slices(report) = &mut self.effect {
            report.read_lists(line);
            self.lines.push(line.number);
        }
    }
}

fn kind(line: &LogLine<'_>, effect: &Effect) -> ChangeKind {
    let is_from_allocator =
        ALLOCATORS.into_iter().any(|allocator| line.field("controller") == Some(allocator.name()));
    let is_warning = line.level <= Level::WARN;
    match effect {
        Effect::Deleted(_) => ChangeKind::Service,
        Effect::Slices(report) if report.is_creation() || report.service_change().is_some() => {
            ChangeKind::Service
        }
        Effect::Slices(report) if report.edit.is_some() && !report.transitions.is_empty() => {
            ChangeKind::Warning
        }
        Effect::Slices(_)
            if is_warning
                || line.message == SLICE_REMOVED
                || older_triggers::slice_deletion(line).is_some() =>
        {
            ChangeKind::Warning
        }
        Effect::None if ROUTING_CHANGES.contains(&line.message) => ChangeKind::Service,
        Effect::None if line.message == SERVICE_REJECTED => ChangeKind::Rejection,
        Effect::None if is_warning && is_from_allocator && line.field("reason").is_some() => {
            ChangeKind::Rejection
        }
        Effect::Staleness(_) | Effect::None if is_warning || line.message == PORT_UNDECLARED => {
            ChangeKind::Warning
        }
        Effect::None if is_from_allocator || line.field("objects").is_some() => ChangeKind::Allocation,
        Effect::Slices(_) | Effect::Staleness(_) | Effect::Cut | Effect::None => ChangeKind::Endpoints,
    }
}
