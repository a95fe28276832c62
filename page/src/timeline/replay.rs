//! Builds the timeline of a Service by applying its records (the changes that were parsed from the log) in order.
//!
//! A log line reports only changes, so the state of an endpoint is known only as long as the log is certain to contain every slice write.
//! Resource versions show whether a write is missing:
//!
//! * Each write is logged with the versions before and after it. A write is missing if one line's "before" differs from the previous
//!   line's "after".
//! * A controller logs the newest version of all slices when it starts. If an earlier line has that version, nothing was written
//!   in between. Otherwise the states are in doubt until the Service's next write.
//!
//! After a missing write, the number of endpoints is unknown until the next line, and the state of an endpoint is unknown until a line
//! names that endpoint. That next line also proves the numbers before it, which is how a log that begins during an outage shows it.

use std::collections::{BTreeMap, BTreeSet};

use service_controllers_runtime::index::is_probe_reason;
use service_controllers_runtime::report::format::{EndpointState, Entry, Readiness, parse_transition};

use super::model::{Change, Count, Ending, Millis, Period, Present, ReadyCount, Row, Span, State, Timeline};
use super::older;
use super::outages::{Family, MAX_ROUTINE_START, Outages, Shortage};
use super::record::{Effect, Record};
use super::report::{SliceReport, SliceSource, Transition, family_of, is_final, is_reusable, is_routine};
use super::spans::{self, Track};
use super::terms::Term;

/// The controller that wrote an endpoint, and its address.
type EndpointKey<'a> = (SliceSource, Option<&'a str>);

/// The endpoints of one pod. A pod has several endpoints if it has two IP families, changes its address or is mirrored.
#[derive(Default)]
struct Pod<'a> {
    /// The position of the pod's row in the timeline.
    position: usize,
    node: Option<&'a str>,
    /// Why the pod failed. A reason lasts until the next one, or until the pod is ready or gone.
    reason: Track<&'a str>,
    /// Whether the pod's first endpoint was added while it was not ready.
    was_added_unready: bool,
    /// When the pod was removed, if it may still run or be recreated. A missing write may then have added it again.
    may_return_after: Option<Millis>,
    endpoints: BTreeMap<EndpointKey<'a>, Track<State>>,
}

impl Pod<'_> {
    /// A pod has one address in each IP family. Once a line names it, the addresses that the pod had before a gap are known to be gone.
    fn end_unknown_addresses(&mut self, named: EndpointKey<'_>, at: Millis) {
        let group =
            |(source, address): EndpointKey<'_>| (source, address.map(|address| address.contains(':')));
        for (key, track) in &mut self.endpoints {
            if *key != named && group(*key) == group(named) && track.current() == Some(State::Unknown) {
                track.set(at, None);
            }
        }
    }

    fn row(&self, name: &str, timeline: &Timeline, kept: &[Period], was_last_to_leave: bool) -> Row {
        let tracks =
            self.endpoints.values().map(|track| track.spans(timeline.end, &timeline.unknown, State::Unknown));
        let spans = spans::best_of(tracks.collect());
        let had_state = |state| spans.iter().any(|span| span.value == state);
        let never_ready = had_state(State::NotReady) && !had_state(State::Ready);
        let reasons = self.reason.spans(timeline.end, &[], "").into_iter();
        let reasons: Vec<_> =
            reasons.map(|Span { start, end, value }| Span { start, end, value: value.to_owned() }).collect();
        let start = spans.iter().find(|span| span.value != State::Unknown).filter(|first| {
            let has_failed = reasons.first().is_some_and(|reason| reason.start < first.end);
            let is_open_ended =
                first.end == timeline.end && !timeline.present.is_some_and(Present::is_covered);
            self.was_added_unready
                && !has_failed
                && !is_open_ended
                && first.end - first.start <= MAX_ROUTINE_START
        });
        let starting_until = start.map(|span| span.end);
        let mut spans = spans::mark_kept(spans, kept);
        // The pod may have been added again while the log has a gap, even if no later write reveals that.
        if self.may_return_after.is_some() {
            let last_end = spans.last().map_or(timeline.start, |span| span.end);
            for gap in timeline.unknown.iter().filter(|gap| gap.end > last_end) {
                spans.push(Span { start: gap.start.max(last_end), end: gap.end, value: State::Unknown });
            }
        }
        // The log's last line can be the one that begins to keep the endpoint.
        let last = Span { start: timeline.end, end: timeline.end, value: State::Kept };
        if timeline.kept.last().is_some_and(|kept| kept.start == last.start)
            && spans.last().is_some_and(|span| (span.end, span.value) == (last.end, State::Ready))
        {
            spans.push(last);
        }
        Row {
            name: name.to_owned(),
            node: self.node.map(str::to_owned),
            endpoints: 1,
            unusual: !reasons.is_empty() || never_ready || was_last_to_leave,
            reason: reasons.last().map(|reason| reason.value.clone()),
            reasons,
            starting_until,
            removed_at: self.may_return_after,
            spans,
        }
    }
}

#[derive(Default)]
struct Replay<'a> {
    pods: BTreeMap<&'a str, Pod<'a>>,
    /// The pods that `mark_endpoints_unknown` visits. Every pod with an endpoint in a known state is in this set.
    known_pods: BTreeSet<&'a str>,
    counts: BTreeMap<Family<'a>, Track<Option<Count>>>,
    /// The controller whose slices are counted.
    counted_source: Option<SliceSource>,
    /// Counts are logged without an IP family while a Service is single-stack. If the Service was dual-stack at another time, such counts
    /// are assigned to this family.
    primary_family: Family<'a>,
    /// The resource version that resulted from each controller's last write.
    versions: BTreeMap<SliceSource, u64>,
    /// The start of the timeline, or the last creation or deletion of the Service.
    history_start: Millis,
    /// The time at which the Service was deleted. It is cleared by the next line that reports a count.
    deleted_at: Option<Millis>,
    last_write: Option<Millis>,
    /// The log has every write since this time. After a missing write, this is `None` until the next logged write.
    complete_since: Option<Millis>,
    /// Writes after this time may be missing from the log.
    uncertain_since: Option<Millis>,
    /// The latest end time and the highest resource version of the terms replayed so far. A term is a period in which the controllers ran.
    covered: (Millis, u64),
    /// The [`Term::first_version`] of the current term.
    first_version: Option<(Millis, u64)>,
    /// Whether a line has said that endpoints were kept until the next report.
    was_keeping: bool,
    unknown: Vec<Period>,
    outages: Outages<'a>,
}

pub(super) fn replay(
    records: &[(Millis, &Record)],
    terms: &[Term],
    end: Millis,
    present: Present,
) -> Timeline {
    let start = records.first().map_or(end, |(at, _)| *at);
    let primary_family = primary_family(records);
    let mut replay =
        Replay { history_start: start, covered: (start, 0), primary_family, ..Replay::default() };
    let mut terms = terms.iter().peekable();
    for &(at, record) in records {
        while let Some(term) = terms.next_if(|term| term.start <= at) {
            replay.begin_term(term);
        }
        replay.was_keeping |= record.ends_keeping;
        match &record.effect {
            Effect::Slices(report) => replay.apply(at, report),
            Effect::Deleted => replay.delete(at),
            Effect::None => {}
        }
    }
    terms.for_each(|term| replay.begin_term(term));

    let change = |&(at, record): &(Millis, &Record)| Change {
        at,
        kind: record.kind,
        summary: record.summary.clone(),
        lines: record.lines.clone(),
    };
    replay.finish(start, end, present, records.iter().map(change).collect())
}

/// For a Service that was dual-stack at some time, returns the IP family that it had while it was single-stack.
fn primary_family(records: &[(Millis, &Record)]) -> Family<'static> {
    let reports = records.iter().filter_map(|(_, record)| match &record.effect {
        Effect::Slices(report) => Some((report, report.readiness.as_ref()?.len() > 1)),
        _ => None,
    });
    let single = reports.clone().filter(|(_, is_dual)| !is_dual);
    let entry = single.flat_map(|(report, _)| report.joined.iter().chain(&report.unready)).next();
    reports.clone().any(|(_, is_dual)| is_dual).then(|| entry.map_or("IPv4", family_of))
}

fn transitions(report: &SliceReport) -> Vec<Transition<'_>> {
    if report.lacks_transitions() {
        return older::transitions(report);
    }
    let state = |state| match state {
        EndpointState::Absent => None,
        EndpointState::Ready => Some(State::Ready),
        EndpointState::NotReady => Some(State::NotReady),
        EndpointState::Terminating => Some(State::Terminating),
        _ => Some(State::Unknown),
    };
    let transitions = report.transitions.iter().map(|entry| {
        let states = entry.why.as_deref().and_then(parse_transition);
        let (from, to) = states
            .map_or((Some(State::Unknown), Some(State::Unknown)), |(from, to)| (state(from), state(to)));
        Transition { entry, from, to }
    });
    transitions.collect()
}

impl<'a> Replay<'a> {
    fn begin_term(&mut self, term: &Term) {
        let (covered_until, newest_version) = self.covered;
        self.unknown.push(Period { start: covered_until, end: term.start });
        let last_written_version =
            self.counted_source.and_then(|source| self.versions.get(&source)).copied().unwrap_or(0);
        let is_unchanged = term.version_at_start.is_some_and(|version_at_start| {
            (last_written_version..=newest_version).contains(&version_at_start)
        });
        if !is_unchanged && self.last_write.is_some() {
            self.uncertain_since.get_or_insert(covered_until.min(term.start));
        }
        // Keeping can end without a write, so versions do not prove that it continued. A new leader logs it again.
        if self.outages.is_keeping() && term.version_at_start.is_some() {
            self.uncertain_since = None;
            self.mark_unknown(covered_until.min(term.start), term.start);
        }
        self.first_version = term.first_version;
        self.outages.note_clock_steps(&term.clock_steps);
        self.covered = (covered_until.max(term.end), newest_version.max(term.newest_version));
    }

    fn apply(&mut self, at: Millis, report: &'a SliceReport) {
        // A line that reports no changes can be logged out of order with the line of a concurrent write. Its number of endpoints is
        // therefore used only if the current number is unknown.
        if report.has_changes || self.uncertain_since.is_some() || self.complete_since.is_none() {
            let transitions = if report.is_complete() { transitions(report) } else { Vec::new() };
            let before = report.readiness_before(&transitions).filter(|_| self.deleted_at.is_none());
            let proven_since =
                self.unchanged_since(report).filter(|_| before.is_some()).map_or(at, |since| since.min(at));
            if let Some(since) = self.unknown_since(at, report, &transitions) {
                self.mark_unknown(since, proven_since);
            }
            self.note_creation(at, report);
            if let Some(before) = before.filter(|_| !self.has_count()) {
                self.infer_counts(proven_since, report, before);
            }
            if !report.is_complete() {
                self.mark_endpoints_unknown(at, |_| true);
                self.complete_since = None;
            } else if report.lacks_transitions() && older::hides_termination(report) {
                self.mark_endpoints_unknown(at, |state| state == State::NotReady);
            }
            let complete_since = *self.complete_since.get_or_insert(at);
            for transition in &transitions {
                self.apply_transition(at, complete_since, report, transition);
            }
            self.update_counts(at, report, &transitions);
            self.versions.insert(report.source, report.versions.1);
            (self.last_write, self.uncertain_since, self.was_keeping) = (Some(at), None, false);
        }
        self.outages.note_waiting(at, report);
        self.note_reasons(at, report);
    }

    fn note_creation(&mut self, at: Millis, report: &SliceReport) {
        if report.is_creation() {
            if self.last_write.is_none() && report.versions.0 == 0 {
                self.history_start = at;
            }
        } else if let Some(deleted_at) = self.deleted_at.filter(|_| report.readiness.is_some()) {
            // The Service was created again during a gap, possibly with the same pods.
            self.mark_endpoints_unknown(deleted_at, |_| true);
        }
    }

    fn has_count(&self) -> bool {
        self.counts.values().any(|track| track.current().flatten().is_some())
    }

    /// If `report` is the Service's first in this term, returns the time since which versions prove that its slices had not changed.
    fn unchanged_since(&self, report: &SliceReport) -> Option<Millis> {
        let (since, version) = self.first_version?;
        let is_first = self.last_write.is_none_or(|last_write| last_write < since);
        (is_first && report.covers_all_slices && report.versions.0 <= version).then_some(since)
    }

    /// Records the counts that held from `since` until `report`. `before` has the same IP families as the report.
    fn infer_counts(&mut self, since: Millis, report: &'a SliceReport, before: Vec<Readiness>) {
        self.history_start = self.history_start.min(since);
        self.complete_since = Some(since);
        for (after, mut before) in report.readiness.iter().flatten().zip(before) {
            if self.was_keeping {
                before.kept = before.total;
            }
            let family = after.family.as_deref().or(self.primary_family);
            self.set_count(family, since, &before, report);
            self.outages.infer(family, since, &before);
        }
    }

    fn set_count(&mut self, family: Family<'a>, at: Millis, readiness: &Readiness, report: &SliceReport) {
        let track = self.counts.entry(family).or_default();
        if self.last_write.is_none() && track.current().is_none() && !report.is_creation() {
            track.set(self.history_start, Some(None));
        }
        let number = |number| u32::try_from(number).unwrap_or(u32::MAX);
        let kept = Shortage::of(readiness) == Some(Shortage::Kept);
        track.set(
            at,
            Some(Some(Count { ready: number(readiness.ready), total: number(readiness.total), kept })),
        );
    }

    /// If `report` reveals a write that was not logged, returns the time from which the endpoints' states are unknown.
    fn unknown_since(
        &mut self,
        at: Millis,
        report: &SliceReport,
        transitions: &[Transition<'_>],
    ) -> Option<Millis> {
        let last_write = self.last_write?;
        if let Some(unconfirmed_ms) = report.unconfirmed_ms {
            // The response to a write was lost. The line names all changes, but does not show when the API server stored them.
            self.unknown.push(Period { start: last_write.max(at - unconfirmed_ms), end: at });
            return self.uncertain_since;
        }
        let follows_last_write =
            self.versions.get(&report.source).map(|version| *version == report.versions.0);
        let contradicts_known_state = !report.lacks_transitions()
            && transitions.iter().any(|transition| {
                let track = self.track(report.source, transition.entry);
                track
                    .map(Track::current)
                    .is_some_and(|state| state != Some(State::Unknown) && state != transition.from)
            });
        match self.uncertain_since {
            Some(uncertain_since) => {
                // Version 0 means that there was no slice, which can have been so more than once.
                (follows_last_write != Some(true) || report.versions.0 == 0 || contradicts_known_state)
                    .then_some(uncertain_since)
            }
            None => ((report.covers_all_slices && follows_last_write == Some(false))
                || contradicts_known_state)
                .then_some(last_write),
        }
    }

    fn track(&self, source: SliceSource, entry: &Entry) -> Option<&Track<State>> {
        let mut endpoints = self.pods.get(entry.name.as_str())?.endpoints.iter();
        endpoints.find(|(key, _)| **key == (source, entry.address.as_deref())).map(|(_, track)| track)
    }

    fn mark_unknown(&mut self, since: Millis, until: Millis) {
        self.unknown.push(Period { start: since, end: until });
        self.mark_endpoints_unknown(since, |_| true);
        for count in self.counts.values_mut().filter(|count| count.current().is_some()) {
            count.set(since, Some(None));
        }
        self.outages.end_all(since, Ending::Unknown);
        self.complete_since = None;
    }

    fn mark_endpoints_unknown(&mut self, at: Millis, is_affected: impl Fn(State) -> bool) {
        self.known_pods.retain(|name| {
            let mut is_known = false;
            let Some(pod) = self.pods.get_mut(name) else { return false };
            for track in pod.endpoints.values_mut() {
                if track.current().map_or(pod.may_return_after.is_some(), &is_affected) {
                    track.set(at, Some(State::Unknown));
                }
                is_known |= track.current().is_some_and(|state| state != State::Unknown);
            }
            is_known
        });
    }

    fn apply_transition(
        &mut self,
        at: Millis,
        complete_since: Millis,
        report: &SliceReport,
        transition: &Transition<'a>,
    ) {
        let Transition { entry, from, to } = *transition;
        let position = self.pods.len();
        let was_added_unready = (from, to) == (None, Some(State::NotReady));
        let pod = self.pods.entry(entry.name.as_str()).or_insert_with(|| Pod {
            position,
            was_added_unready,
            ..Pod::default()
        });
        if matches!(to, None | Some(State::Ready)) || matches!(from, None | Some(State::Ready)) {
            pod.reason.set(at, None);
        }
        let key = (report.source, entry.address.as_deref());
        pod.end_unknown_addresses(key, complete_since);
        // An earlier pod of this name may have left during a gap.
        let may_be_reused = pod.endpoints.is_empty() && is_reusable(&entry.name);
        let track = pod.endpoints.entry(key).or_default();
        let is_new_track = track.is_empty() && from.is_none();
        if track.current().is_none() && (from.is_some() || may_be_reused) {
            track.set(self.history_start, Some(State::Unknown));
        }
        // The log has no gap since `complete_since`, and no line in that time named the endpoint. The endpoint has therefore been in state
        // `from` since then.
        if track.current() == Some(State::Unknown) {
            track.set(complete_since, from);
        }
        // A slice that replaces a deleted one adds pods that may have been endpoints before.
        let is_new_service =
            report.is_creation() || (report.is_first_publication() && self.last_write.is_none());
        if is_new_track && report.covers_all_slices && report.versions.0 == 0 && !is_new_service {
            track.set(self.history_start, Some(State::Unknown));
        }
        track.set(at, to);
        pod.may_return_after = pod.endpoints.values().all(|track| track.current().is_none()).then_some(at);
        self.known_pods.insert(entry.name.as_str());
    }

    fn update_counts(&mut self, at: Millis, report: &'a SliceReport, transitions: &[Transition<'a>]) {
        if report.readiness.is_none() && self.counted_source != Some(report.source) {
            return;
        }
        self.counted_source = Some(report.source);
        if let Some(deleted_at) = self.deleted_at.take().filter(|_| report.is_creation()) {
            self.outages.add_absence(deleted_at, at);
        }
        let was_known = self.has_count();
        let primary = self.primary_family;
        let family = |readiness: &'a Readiness| readiness.family.as_deref().or(primary);
        let families: BTreeMap<Family<'a>, &Readiness> =
            report.readiness.iter().flatten().map(|readiness| (family(readiness), readiness)).collect();
        for (family, track) in self.counts.iter_mut().filter(|(family, _)| !families.contains_key(*family)) {
            let is_count_unknown =
                report.readiness.is_none() && !report.is_complete() && track.current().is_some();
            track.set(at, is_count_unknown.then_some(None));
            self.outages.end(*family, at, Ending::Unknown);
        }
        for (family, readiness) in families {
            self.set_count(family, at, readiness, report);
            self.outages.update(family, at, readiness, was_known, report, transitions);
        }
    }

    /// Records the Node of each named pod, why it failed, and whether it has left for good.
    fn note_reasons(&mut self, at: Millis, report: &'a SliceReport) {
        let failed =
            report.left.iter().map(|entry| (entry, entry.why.as_deref().is_some_and(is_probe_reason)));
        let others = [&report.joined, &report.unready, &report.waiting].into_iter().flatten();
        for (entry, failed_probe) in failed.chain(others.map(|entry| (entry, false))) {
            let Some(pod) = self.pods.get_mut(entry.name.as_str()) else { continue };
            if entry.why.as_deref().is_some_and(is_final) && !is_reusable(&entry.name) {
                pod.may_return_after = None;
            }
            pod.node = entry.node.as_deref().or(pod.node);
            if let Some(reason) = entry.why.as_deref().filter(|reason| failed_probe || !is_routine(reason)) {
                pod.reason.set(at, Some(reason));
            }
        }
    }

    fn delete(&mut self, at: Millis) {
        if let Some(uncertain_since) = self.uncertain_since.take() {
            self.mark_unknown(uncertain_since, at);
        }
        for (name, pod) in &mut self.pods {
            for track in pod.endpoints.values_mut().filter(|track| track.current().is_some()) {
                track.set(at, None);
                pod.may_return_after.get_or_insert(at);
                self.known_pods.insert(name);
            }
        }
        self.counts.values_mut().for_each(|count| count.set(at, None));
        self.outages.end_all(at, Ending::Deleted);
        self.versions.clear();
        self.deleted_at = Some(at);
        (self.history_start, self.last_write, self.complete_since, self.counted_source) =
            (at, None, None, None);
    }

    fn finish(mut self, start: Millis, end: Millis, present: Present, changes: Vec<Change>) -> Timeline {
        if let Some(uncertain_since) = self.uncertain_since.filter(|_| present != Present::Confirmed) {
            self.mark_unknown(uncertain_since, end);
        }
        let covered_until = self.covered.0.min(end);
        self.outages.end_all(covered_until, Ending::Ongoing);
        self.unknown.push(Period { start: covered_until, end });
        let unknown = spans::union(self.unknown);
        let ready = self.counts.iter().map(|(family, track)| ReadyCount {
            family: family.map(str::to_owned),
            spans: track.spans(end, &unknown, None),
        });
        let ready = ready.collect();
        let (outages, kept) = self.outages.finish(present);
        let first_count = self.counts.values().filter_map(Track::start);
        let start = first_count.fold(start, Millis::min);
        let kept_periods = kept.iter().map(|kept| Period { start: kept.start, end: kept.end });
        let kept_periods = spans::union(kept_periods.collect());
        let mut timeline = Timeline {
            start,
            end,
            ready,
            rows: Vec::new(),
            changes,
            unknown,
            outages,
            kept,
            present: Some(present),
        };
        let mut pods: Vec<_> = self.pods.iter().collect();
        pods.sort_by_key(|(_, pod)| pod.position);
        let rows = pods
            .into_iter()
            .map(|(name, pod)| pod.row(name, &timeline, &kept_periods, self.outages.was_last_to_leave(name)));
        timeline.rows = rows.collect();
        timeline
    }
}
