//! Finds the periods without a ready endpoint, and describes their causes.
//!
//! An endpoint "leaves" when it stops getting traffic. A waiting pod is a pod of the Service that is not ready yet during an outage.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use service_controllers_runtime::index::NOT_READY;
use service_controllers_runtime::report::format::{Entry, Readiness, reason};

use super::model::{Ending, Millis, Outage, Present, State};
use super::older;
use super::report::{SliceReport, Transition, family_of, is_node_failure, is_routine};

/// The maximum number of waiting pods that the description of an outage names.
const MAX_NAMED_PODS: usize = 3;
/// A replacement pod is expected to appear within this time, so a shorter period without pods is not reported.
const REPLACEMENT_DELAY: Millis = 2000;
/// A new Service or pod that stays unready for longer than this has failed to start.
pub(super) const MAX_ROUTINE_START: Millis = 60_000;

/// An IP family, or `None` for a Service that only ever had one family.
pub(super) type Family<'a> = Option<&'a str>;

/// Why the Service is not known to serve traffic.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Shortage {
    #[default]
    NoneReady,
    /// Every ready endpoint lacks a named `targetPort`.
    MissingPort,
    /// Traffic goes only to endpoints that are kept during a node disruption.
    Kept,
}

impl Shortage {
    pub(super) fn of(readiness: &Readiness) -> Option<Self> {
        match readiness.ready {
            _ if readiness.kept > 0 && readiness.total > 0 => Some(Self::Kept),
            0 => Some(Self::NoneReady),
            ready => (readiness.lacking == ready).then_some(Self::MissingPort),
        }
    }
}

/// Measures for how long a condition held during an outage.
#[derive(Default)]
struct Stopwatch {
    earlier: Millis,
    running_since: Option<Millis>,
}

impl Stopwatch {
    fn set(&mut self, at: Millis, holds: bool) {
        *self = Self { earlier: self.length(at), running_since: holds.then_some(at) };
    }

    fn length(&self, end: Millis) -> Millis {
        self.earlier + self.running_since.map_or(0, |since| (end - since).max(0))
    }
}

#[derive(Default)]
struct OpenOutage<'a> {
    shortage: Shortage,
    start: Millis,
    start_is_known: bool,
    cause: String,
    /// Whether the Service has another IP family.
    is_dual_stack: bool,
    is_new_service: bool,
    without_pods: Stopwatch,
    /// The time in which terminating endpoints were serving. Proxies use those as a last resort.
    serving: Stopwatch,
    waiting: Vec<(Millis, &'a Entry)>,
}

#[derive(Default)]
pub(super) struct Outages<'a> {
    open: BTreeMap<Family<'a>, OpenOutage<'a>>,
    /// The outages that have ended, each with its end time.
    ended: Vec<(Family<'a>, OpenOutage<'a>, Millis, Ending)>,
    /// The pods that were the last ready endpoint before an outage.
    last_to_leave: BTreeSet<&'a str>,
    /// The times at which the host's clock stepped back.
    clock_steps: BTreeSet<Millis>,
}

impl<'a> Outages<'a> {
    /// Starts or ends the outage of an IP family, based on the family's new number of ready endpoints. `was_known` is true if the log also
    /// shows the numbers of endpoints just before this report.
    pub(super) fn update(
        &mut self,
        family: Family<'a>,
        at: Millis,
        readiness: &Readiness,
        was_known: bool,
        report: &'a SliceReport,
        transitions: &[Transition<'a>],
    ) {
        let shortage = Shortage::of(readiness);
        let previous = self.open.get(&family).map(|open| open.shortage);
        if previous != shortage {
            self.end(family, at, Ending::Recovered);
        }
        let Some(shortage) = shortage else { return };
        self.open.entry(family).or_insert_with(|| {
            let left = last_to_leave(family, report, transitions);
            self.last_to_leave.extend(left.first().copied().map(|entry| entry.name.as_str()));
            let was_ready = transitions.iter().any(|transition| transition.from == Some(State::Ready));
            let start_is_logged = was_known || was_ready || report.is_creation();
            OpenOutage {
                shortage,
                start: at,
                start_is_known: start_is_logged
                    && (shortage == Shortage::Kept || late_publication_reason(report, &left).is_none()),
                cause: cause(previous, shortage, report, &left),
                is_dual_stack: readiness.family.is_some(),
                is_new_service: report.is_creation() || report.is_first_publication(),
                ..OpenOutage::default()
            }
        });
    }

    /// Starts the outage that a later line proves, if `readiness` is one. It began at `start` or earlier.
    pub(super) fn infer(&mut self, family: Family<'a>, start: Millis, readiness: &Readiness) {
        if let Some(shortage) = Shortage::of(readiness) {
            let cause = cause(None, shortage, &SliceReport::default(), &[]);
            let is_dual_stack = readiness.family.is_some();
            self.open.insert(
                family,
                OpenOutage { shortage, start, cause, is_dual_stack, ..OpenOutage::default() },
            );
        }
    }

    pub(super) fn is_keeping(&self) -> bool {
        self.open.values().any(|open| open.shortage == Shortage::Kept)
    }

    /// Records an outage for the time between the deletion of the Service and its next creation.
    pub(super) fn add_absence(&mut self, start: Millis, end: Millis) {
        let absence = OpenOutage {
            start,
            start_is_known: true,
            cause: "the Service was deleted".to_owned(),
            ..OpenOutage::default()
        };
        self.ended.push((None, absence, end, Ending::Recovered));
    }

    pub(super) fn note_clock_steps(&mut self, times: &[Millis]) {
        self.clock_steps.extend(times);
    }

    pub(super) fn note_waiting(&mut self, at: Millis, report: &'a SliceReport) {
        let starting =
            report.unready.iter().filter(|entry| !reason_of(entry).starts_with(reason::TERMINATING));
        for (family, open) in self.open.iter_mut().filter(|(_, open)| open.shortage == Shortage::NoneReady) {
            open.waiting.extend(starting.clone().chain(&report.waiting).map(|entry| (at, entry)));
            let has_no_pods = match report.selected {
                Some(selected) => selected == 0,
                None => open.waiting.is_empty() && older::has_no_pods(report),
            };
            open.without_pods.set(at, has_no_pods);
            let mut counts = report.readiness.iter().flatten();
            let is_empty = counts.any(|count| count.family.as_deref() == *family && count.total == 0);
            open.serving.set(at, report.serving.is_some() && !is_empty);
        }
    }

    pub(super) fn end(&mut self, family: Family<'a>, at: Millis, ending: Ending) {
        self.ended.extend(self.open.remove(&family).map(|open| (family, open, at, ending)));
    }

    pub(super) fn end_all(&mut self, at: Millis, ending: Ending) {
        let open = std::mem::take(&mut self.open);
        self.ended.extend(open.into_iter().map(|(family, open)| (family, open, at, ending)));
    }

    pub(super) fn was_last_to_leave(&self, pod: &str) -> bool {
        self.last_to_leave.contains(pod)
    }

    /// Returns the outages and the periods with kept endpoints, each in order. Those of two IP families are merged if they coincide.
    pub(super) fn finish(&mut self, present: Present) -> (Vec<Outage>, Vec<Outage>) {
        self.ended.sort_by_key(|(_, open, end, _)| (open.start, *end));
        let (mut outages, mut kept) = (Vec::new(), Vec::new());
        for families in self
            .ended
            .chunk_by(|a, b| a.0 != b.0 && (a.1.shortage, a.1.start, a.2) == (b.1.shortage, b.1.start, b.2))
        {
            let (family, open, end, ending) = &families[0];
            let family = family.filter(|_| open.is_dual_stack && families.len() == 1);
            let has_clock_step = self.clock_steps.range(open.start..).next().is_some_and(|at| at <= end);
            let list = if open.shortage == Shortage::Kept { &mut kept } else { &mut outages };
            list.push(open.close(family, *end, *ending, has_clock_step, present));
        }
        (outages, kept)
    }
}

impl OpenOutage<'_> {
    fn close(
        &self,
        family: Family<'_>,
        end: Millis,
        ending: Ending,
        has_clock_step: bool,
        present: Present,
    ) -> Outage {
        let end = end.max(self.start);
        let endpoint = family.map_or_else(|| "endpoint".to_owned(), |family| format!("{family} endpoint"));
        let subject = match self.shortage {
            Shortage::NoneReady => format!("no ready {endpoint}"),
            Shortage::MissingPort => format!("no ready {endpoint} with every targetPort"),
            Shortage::Kept => format!("only kept {endpoint}s"),
        };
        let is_open_ended = ending == Ending::Unknown || (ending == Ending::Ongoing && !present.is_covered());
        let length = describe_length(end - self.start);
        let length_is_exact =
            self.start_is_known && !has_clock_step && matches!(ending, Ending::Recovered | Ending::Deleted);
        let period = match ending {
            Ending::Ongoing if is_open_ended && end == self.start => "at the end of the log".to_owned(),
            Ending::Ongoing if is_open_ended => {
                format!("for at least {length}, and still at the end of the log")
            }
            Ending::Ongoing if self.start_is_known => format!("for {length} so far"),
            _ if length_is_exact => format!("for {length}"),
            _ if end == self.start => "for an unknown time".to_owned(),
            _ => format!("for at least {length}"),
        };
        let waiting = self.describe_waiting(end, ending);
        let explanations: Vec<&str> =
            std::iter::once(&self.cause).chain(&waiting).map(String::as_str).collect();
        let serving = match self.serving.length(end) {
            0 if self.serving.running_since.is_none() => String::new(),
            length if length >= end - self.start => "; terminating pods could still serve".to_owned(),
            length => format!("; terminating pods could still serve for {} of it", describe_length(length)),
        };
        let description = format!("{subject} {period}; {}{serving}", explanations.join("; then "));
        let is_routine = self.is_new_service
            && self.shortage == Shortage::NoneReady
            && !is_open_ended
            && end - self.start <= MAX_ROUTINE_START
            && self.waiting.iter().all(|(_, entry)| is_routine(reason_of(entry)));
        Outage {
            start: self.start,
            end,
            family: family.map(str::to_owned),
            start_is_known: self.start_is_known,
            is_routine,
            ending,
            description,
            cause: self.cause.clone(),
            waiting,
        }
    }

    /// Describes why the outage continued. It lists the waiting pods that had an unusual reason, in order of time.
    ///
    /// If all reasons were routine, such as `ContainerCreating`, the description names a single pod. If the Service recovered, this is the
    /// pod whose reason stayed the same for the longest time. Otherwise it is the pod that was logged last.
    fn describe_waiting(&self, end: Millis, ending: Ending) -> Vec<String> {
        let mut next_change = BTreeMap::new();
        let mut ranked = Vec::new();
        for (position, &(at, entry)) in self.waiting.iter().enumerate().rev() {
            let length = next_change.insert(entry.name.as_str(), at).unwrap_or(end) - at;
            ranked.push((length, position, entry));
        }
        ranked.sort_by_key(|(length, ..)| Reverse(*length));
        // The latest reason matters most in an outage that has not ended, even if that reason has lasted only briefly.
        let latest = self.waiting.iter().enumerate().next_back().filter(|_| ending != Ending::Recovered);
        let latest = latest.map(|(position, &(_, entry))| (position, entry));
        let ranked = ranked.iter().map(|&(_, position, entry)| (position, entry));
        let unusual = ranked.clone().filter(|(_, entry)| !is_routine(reason_of(entry)));
        let mut reasons = BTreeSet::new();
        let distinct =
            latest.into_iter().chain(unusual).filter(|&(_, entry)| reasons.insert(reason_of(entry)));
        let mut named_pods: BTreeMap<usize, &Entry> = distinct.take(MAX_NAMED_PODS).collect();
        if named_pods.is_empty() {
            named_pods.extend(ranked.take(1));
        }
        let mut clauses: Vec<String> =
            named_pods.into_values().map(|entry| describe_pod(entry, NOT_READY)).collect();
        let ends_without_pods = self.without_pods.running_since.is_some();
        let length = self.without_pods.length(end);
        if length >= REPLACEMENT_DELAY {
            let position = if ends_without_pods { clauses.len() } else { 0 };
            clauses.insert(position, format!("the Service had no pods for {}", describe_length(length)));
        } else if ends_without_pods && ending == Ending::Ongoing {
            clauses.push("the Service had no pods".to_owned());
        }
        clauses
    }
}

/// The endpoints of a family that were ready until this write, sorted so that endpoints with an unusual reason come first.
fn last_to_leave<'a>(
    family: Family<'_>,
    report: &'a SliceReport,
    transitions: &[Transition<'a>],
) -> Vec<&'a Entry> {
    let could_be_ready =
        |transition: &&Transition<'a>| matches!(transition.from, Some(State::Ready | State::Unknown));
    let ready: BTreeSet<&str> =
        transitions.iter().filter(could_be_ready).map(|candidate| candidate.entry.name.as_str()).collect();
    let left = report.left.iter().filter(|entry| ready.contains(entry.name.as_str()));
    let mut left: Vec<&Entry> =
        left.filter(|entry| family.is_none_or(|family| family == family_of(entry))).collect();
    left.sort_by_key(|entry| is_routine(reason_of(entry)));
    left
}

fn cause(previous: Option<Shortage>, shortage: Shortage, report: &SliceReport, left: &[&Entry]) -> String {
    if shortage == Shortage::Kept {
        return "their kubelets had stopped reporting, so the pods may have been dead".to_owned();
    }
    let mut clauses: Vec<String> = report.edit.iter().cloned().collect();
    if report.is_creation() {
        clauses.push("the Service was created".to_owned());
    } else if report.is_first_publication() {
        clauses.push("the Service had no slices when the controller started".to_owned());
    }
    clauses.extend(report.service_change());
    clauses.extend(match (shortage, left) {
        (Shortage::MissingPort, _) => Some("the ready pods lack a named port".to_owned()),
        (_, []) => (previous == Some(Shortage::Kept)).then(|| "the endpoints were no longer kept".to_owned()),
        (_, [only]) => Some(format!("the last one left: {}", describe_pod(only, "removed"))),
        (_, [first, ..]) => {
            Some(format!("the last {} left, such as {}", left.len(), describe_pod(first, "removed")))
        }
    });
    clauses.extend(late_publication_reason(report, left).map(str::to_owned));
    if clauses.is_empty() {
        "the start of the outage is not in the log".to_owned()
    } else {
        clauses.join("; ")
    }
}

/// The pods in `left` may have become unreachable some time before the slices were updated. Returns the reason to suspect such a delay, if
/// there is any.
fn late_publication_reason(report: &SliceReport, left: &[&Entry]) -> Option<&'static str> {
    let first = left.first()?;
    let reasons = [
        (report.is_controller_start(), "the controller only saw the change when it started"),
        (report.is_delayed, "failed writes delayed that change"),
        (is_node_failure(reason_of(first)), "the Node may have failed earlier"),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

fn reason_of(entry: &Entry) -> &str {
    entry.why.as_deref().unwrap_or_default()
}

/// Describes a pod, as in `web-1 (not ready: OOMKilled)`. The description names the Node if the Node is the cause.
fn describe_pod(entry: &Entry, default_reason: &str) -> String {
    let reason = entry.why.as_deref().unwrap_or(default_reason);
    Entry::new(&entry.name, Some(reason), None, entry.node.as_deref().filter(|_| is_node_failure(reason)))
        .to_string()
}

/// Describes a length of time, as in `340 ms`, `2.5 s`, `21 s`, `4 min 5 s` or `2 h 3 min`.
#[must_use]
pub fn describe_length(length: Millis) -> String {
    let (tenths, seconds) = ((length + 50) / 100, (length + 500) / 1000);
    match seconds {
        _ if length < 1000 => format!("{length} ms"),
        _ if tenths < 100 && tenths % 10 != 0 => format!("{}.{} s", tenths / 10, tenths % 10),
        ..120 => format!("{seconds} s"),
        120..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}
