//! Converts a log line about a Service into a [`Record`], which is one change on the Service's timeline.

use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::report::format::{
    FOUND_CHANGES, NO_READY_ENDPOINT, SERVICE_DELETED, WROTE_SLICES,
};
use tracing::Level;

use super::model::{ChangeKind, LogLine};
use super::report::SliceReport;
use super::terms::TermTime;

/// The controllers that allocate addresses and ports. Their warnings mean that an allocation for a Service failed.
const ALLOCATORS: [&str; 2] = ["service-allocation-controller", "load-balancer-controller"];

/// A change of the Service. It comes from a reconcile or from a single log line.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// When the line was logged, and in which term. A term is a period in which one process ran the controllers.
    pub(super) time: TermTime,
    pub(super) kind: ChangeKind,
    pub(super) summary: String,
    pub(super) lines: Vec<u64>,
    pub(super) effect: Effect,
}

/// What a record shows about the Service's endpoints.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    None,
    Slices(Box<SliceReport>),
    Deleted,
}

impl Record {
    /// Returns `None` for debug lines and dry runs. It also skips the Endpoints controller's info lines, because they repeat what the
    /// EndpointSlice controller logs.
    pub(super) fn read(line: &LogLine<'_>, time: TermTime) -> Option<Self> {
        let effect = match line.message {
            WROTE_SLICES | FOUND_CHANGES | NO_READY_ENDPOINT => {
                Effect::Slices(Box::new(SliceReport::read(line)))
            }
            SERVICE_DELETED => Effect::Deleted,
            _ => Effect::None,
        };
        let repeats_slices = matches!(effect, Effect::None)
            && line.level == Level::INFO
            && line.field("controller") == Some(Controller::Endpoints.name());
        if line.level > Level::INFO || repeats_slices || line.field("dry_run").is_some() {
            return None;
        }
        let kind = kind(line, &effect);
        let summary =
            match (line.field("trigger").filter(|_| kind == ChangeKind::Service), line.field("decision")) {
                (Some(trigger), _) => trigger.to_owned(),
                (None, Some(decision)) if line.field("writes").is_some() => decision.to_owned(),
                (None, decision) => match decision.or_else(|| line.field("waiting")) {
                    Some(detail) => format!("{}: {detail}", line.message),
                    None => line.message.to_owned(),
                },
            };
        Some(Self { time, kind, summary, lines: vec![line.number], effect })
    }

    pub(super) fn is_continued_by(&self, line: &LogLine<'_>) -> bool {
        matches!(&self.effect, Effect::Slices(report) if report.id.as_deref() == line.field("id"))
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
        line.field("controller").is_some_and(|controller| ALLOCATORS.contains(&controller));
    let is_warning = line.level <= Level::WARN;
    match effect {
        Effect::Deleted => ChangeKind::Service,
        Effect::Slices(report) if report.is_creation() || report.service_change().is_some() => {
            ChangeKind::Service
        }
        Effect::None if line.message == "rejected a Service" => ChangeKind::Refusal,
        Effect::None if is_warning && is_from_allocator && line.field("reason").is_some() => {
            ChangeKind::Refusal
        }
        Effect::None if is_warning => ChangeKind::Warning,
        Effect::None if is_from_allocator || line.field("objects").is_some() => ChangeKind::Allocation,
        Effect::Slices(_) | Effect::None => ChangeKind::Endpoints,
    }
}
