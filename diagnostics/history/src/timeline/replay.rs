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

use service_controller::report::format::{Entry, Readiness, ServiceState};
use service_controller::report::reason::Kind;

use super::model::{
    Change, ChangeKind, Count, Ending, Millis, Period, Present, ReadyCount, Row, Span, State, Timeline,
};
use super::older;
use super::record::{Effect, Record};
use super::report::{SliceReport, SliceSource, Transition, family_of};
use super::spans::{self, Track};
use super::stretch::{MAX_ROUTINE_START, Stretch, kind_of};
use super::terms::Term;
use super::verdicts::{MAX_DELETION_DELAY, Verdicts};

/// An IP family, or `None` for a Service that only ever had one family.
type Family<'a> = Option<&'a str>;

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
        // The reason of a pod that was removed applies only at that moment.
        let last_seen = spans.last().map_or(timeline.end, |span| span.end);
        let reasons = self.reason.spans(timeline.end, &[], "").into_iter();
        let reasons: Vec<_> = reasons
            .map(|Span { start, end, value }| Span {
                start,
                end: end.min(last_seen.max(start)),
                value: value.to_owned(),
            })
            .collect();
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
        // The log's last line can be the one that begins to keep the endpoint.
        let last = Span { start: timeline.end, end: timeline.end, value: State::Kept };
        if timeline.kept.last().is_some_and(|kept| kept.start == last.start)
            && spans.last().is_some_and(|span| (span.end, span.value) == (last.end, State::Ready))
        {
            spans.push(last);
        }
        let mut row = Row {
            name: name.to_owned(),
            node: self.node.map(str::to_owned),
            endpoints: 1,
            unusual: !reasons.is_empty() || never_ready || was_last_to_leave,
            reason: None,
            reason_period: None,
            reason_is_current: false,
            reasons,
            starting_until,
            spans,
        };
        row.update_reason(timeline.end);
        row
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
    /// Whether the Service was deleted, and no line has reported a count since.
    is_deleted: bool,
    first_slice: Option<Millis>,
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
    /// The times at which the host's clock stepped back.
    clock_steps: Vec<Millis>,
    verdicts: Verdicts,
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
    let (mut terms, mut has_start) = (terms.iter().peekable(), false);
    for &(at, record) in records {
        while let Some(term) = terms.next_if(|term| term.start <= at) {
            replay.begin_term(term);
            has_start = term.has_start;
        }
        replay.verdicts.may_lack_lines |= !has_start && !matches!(record.effect, Effect::None);
        replay.was_keeping |= record.ends_keeping;
        match &record.effect {
            Effect::Slices(report) => replay.apply(at, report),
            Effect::Deleted(report) => replay.delete(at, report),
            Effect::Staleness(staleness) => replay.verdicts.note_staleness(at, *staleness),
            Effect::Cut => replay.verdicts.may_lack_lines = true,
            Effect::None => {}
        }
    }
    terms.for_each(|term| replay.begin_term(term));

    replay.finish(start, end, present, changes(records))
}

/// The changes to list. If the deletion of the Service follows that of a slice before any write, the slice's deletion is not a problem.
fn changes(records: &[(Millis, &Record)]) -> Vec<Change> {
    let mut deleted_at = None;
    let latest_first = records.iter().rev().map(|&(at, record)| {
        let mut kind = record.kind;
        let precedes_deletion = deleted_at.is_some_and(|deleted_at| deleted_at - at <= MAX_DELETION_DELAY);
        match &record.effect {
            Effect::Deleted(_) => deleted_at = Some(at),
            Effect::Slices(report) if report.removes_slice && precedes_deletion => {
                kind = ChangeKind::Endpoints;
            }
            Effect::Slices(report) if report.has_changes => deleted_at = None,
            _ => {}
        }
        Change { at, kind, summary: record.summary.clone(), lines: record.lines.clone() }
    });
    let mut changes: Vec<Change> = latest_first.collect();
    changes.reverse();
    changes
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
        let is_keeping =
            self.counts.values().any(|track| track.current().flatten().is_some_and(|count| count.kept));
        if is_keeping && term.version_at_start.is_some() {
            self.uncertain_since = None;
            self.mark_unknown(covered_until.min(term.start), term.start);
        }
        self.first_version = term.first_version;
        if self.verdicts.is_stated() {
            self.verdicts.doubt(covered_until.min(term.start));
        }
        self.clock_steps.extend(&term.clock_steps);
        self.covered = (covered_until.max(term.end), newest_version.max(term.newest_version));
    }

    fn apply(&mut self, at: Millis, report: &'a SliceReport) {
        // A line that reports no changes can be logged out of order with the line of a concurrent write. Its number of endpoints is
        // therefore used only if the current number is unknown.
        let transitions = older::transitions(report);
        let is_certain = self.uncertain_since.is_none() && self.complete_since.is_some();
        if report.has_changes || report.was.is_some() || !is_certain {
            let before = report.readiness_before(&transitions).filter(|_| !self.is_deleted);
            let proven_since =
                self.unchanged_since(report).filter(|_| before.is_some()).map_or(at, |since| since.min(at));
            if let Some(since) = self.unknown_since(at, report, &transitions) {
                self.mark_unknown(since, proven_since);
            }
            if report.is_creation() && self.last_write.is_none() && report.versions.0 == 0 {
                self.history_start = at;
                self.first_slice = self.first_slice.or(self.counts.is_empty().then_some(at));
            }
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
            self.update_counts(at, report);
            self.versions.insert(report.source, report.versions.1);
            self.last_write = Some(at);
            self.uncertain_since = None;
            self.was_keeping = false;
        }
        self.verdicts.apply(at, report, &transitions);
        self.note_reasons(at, report);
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
    fn infer_counts(&mut self, since: Millis, report: &'a SliceReport, mut before: Vec<Readiness>) {
        self.history_start = self.history_start.min(since);
        self.complete_since = Some(since);
        let was_keeping = self.was_keeping || report.was.is_some_and(|was| was.state == ServiceState::Kept);
        for (after, before) in report.readiness.iter().flatten().zip(&mut before) {
            if was_keeping {
                before.kept = before.total;
            }
            self.set_count(after.family.as_deref().or(self.primary_family), since, before, report);
        }
        // A line with `was_ms` says itself since when the previous verdict held. An outage begins at its first line, as in the list.
        let verdict = match report.state {
            Some(state) if report.was.is_none() && !state.state.is_ordinary() => None,
            Some(state) => report.was_ms.is_none().then(|| report.was.unwrap_or(state)),
            None => older::verdict(&before),
        };
        if let Some(verdict) = verdict {
            self.verdicts.infer(since, verdict);
        }
    }

    fn set_count(&mut self, family: Family<'a>, at: Millis, readiness: &Readiness, report: &SliceReport) {
        let track = self.counts.entry(family).or_default();
        if self.last_write.is_none() && track.current().is_none() && !report.is_creation() {
            track.set(self.history_start, Some(None));
        }
        let number = |number| u32::try_from(number).unwrap_or(u32::MAX);
        let kept = readiness.kept > 0 && readiness.total > 0;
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
        // A stated verdict has its own proof of continuity.
        if !self.verdicts.is_stated() {
            self.verdicts.end(since, Ending::Unknown);
        }
        self.complete_since = None;
    }

    fn mark_endpoints_unknown(&mut self, at: Millis, is_affected: impl Fn(State) -> bool) {
        self.known_pods.retain(|name| {
            let mut is_known = false;
            let Some(pod) = self.pods.get_mut(name) else { return false };
            for track in pod.endpoints.values_mut() {
                if track.current().is_some_and(&is_affected) {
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
        let track = pod.endpoints.entry(key).or_default();
        if track.current().is_none() && from.is_some() {
            track.set(self.history_start, Some(State::Unknown));
        }
        // The log has no gap since `complete_since`, and no line in that time named the endpoint. The endpoint has therefore been in state
        // `from` since then.
        if track.current() == Some(State::Unknown) {
            track.set(complete_since, from);
        }
        track.set(at, to);
        self.known_pods.insert(entry.name.as_str());
    }

    fn update_counts(&mut self, at: Millis, report: &'a SliceReport) {
        if report.readiness.is_none() && self.counted_source != Some(report.source) {
            return;
        }
        self.counted_source = Some(report.source);
        self.is_deleted = false;
        let primary = self.primary_family;
        let family = |readiness: &'a Readiness| readiness.family.as_deref().or(primary);
        let families: BTreeMap<Family<'a>, &Readiness> =
            report.readiness.iter().flatten().map(|readiness| (family(readiness), readiness)).collect();
        for (_, track) in self.counts.iter_mut().filter(|(family, _)| !families.contains_key(*family)) {
            let is_count_unknown =
                report.readiness.is_none() && !report.is_complete() && track.current().is_some();
            track.set(at, is_count_unknown.then_some(None));
        }
        for (family, readiness) in families {
            self.set_count(family, at, readiness, report);
        }
    }

    /// Records the Node of each named pod, and why it failed.
    fn note_reasons(&mut self, at: Millis, report: &'a SliceReport) {
        let others = [&report.joined, &report.unready, &report.waiting].into_iter().flatten();
        for (entry, has_left) in
            report.left.iter().map(|entry| (entry, true)).chain(others.map(|entry| (entry, false)))
        {
            let Some(pod) = self.pods.get_mut(entry.name.as_str()) else { continue };
            pod.node = entry.node.as_deref().or(pod.node);
            // A pod that starts has not passed its readiness probe yet, which is no failure.
            if kind_of(entry).is_unusual() || (has_left && kind_of(entry) == Kind::Probe) {
                pod.reason.set(at, entry.why.as_deref());
            }
        }
    }

    fn delete(&mut self, at: Millis, report: &SliceReport) {
        if let Some(uncertain_since) = self.uncertain_since.take() {
            self.mark_unknown(uncertain_since, at);
        }
        for pod in self.pods.values_mut() {
            pod.endpoints.values_mut().for_each(|track| track.set(at, None));
        }
        self.counts.values_mut().for_each(|count| count.set(at, None));
        self.verdicts.delete(at, report);
        self.versions.clear();
        self.is_deleted = true;
        self.history_start = at;
        self.last_write = None;
        self.complete_since = None;
        self.counted_source = None;
    }

    fn finish(mut self, start: Millis, end: Millis, present: Present, changes: Vec<Change>) -> Timeline {
        if let Some(uncertain_since) = self.uncertain_since.filter(|_| present != Present::Confirmed) {
            self.mark_unknown(uncertain_since, end);
        }
        let covered_until = self.covered.0.min(end);
        self.verdicts.finish(covered_until, present == Present::Confirmed);
        self.unknown.push(Period { start: covered_until, end });
        let unknown = spans::union(self.unknown);
        let ready = self.counts.iter().map(|(family, track)| ReadyCount {
            family: family.map(str::to_owned),
            spans: track.spans(end, &unknown, None),
        });
        let ready = ready.collect();
        let stretches = self.verdicts.ended;
        let described = stretches.iter().filter_map(|stretch| stretch.describe(&self.clock_steps, present));
        let (kept, outages): (Vec<_>, _) = described.partition(|outage| outage.state == ServiceState::Kept);
        let states = stretches.iter().flat_map(|&Stretch { start, end, verdict, .. }| {
            spans::without(Span { start, end, value: verdict.state }, &unknown)
        });
        let states: Vec<_> = states.collect();
        let last_to_leave: BTreeSet<&str> = stretches.iter().filter_map(Stretch::last_to_leave).collect();
        let first_count = self.counts.values().filter_map(Track::start);
        let first_outage = outages.iter().chain(&kept).map(|outage| outage.start);
        let start = first_count.chain(first_outage).fold(start, Millis::min);
        let kept_periods = kept.iter().map(|kept| Period { start: kept.start, end: kept.end });
        let kept_periods = spans::union(kept_periods.collect());
        let mut timeline = Timeline {
            start,
            end,
            ready,
            rows: Vec::new(),
            changes,
            unknown,
            states,
            first_slice: self.first_slice,
            outages,
            kept,
            present: Some(present),
        };
        let mut pods: Vec<_> = self.pods.iter().collect();
        pods.sort_by_key(|(_, pod)| pod.position);
        let rows = pods
            .into_iter()
            .map(|(name, pod)| pod.row(name, &timeline, &kept_periods, last_to_leave.contains(name)));
        timeline.rows = rows.collect();
        timeline
    }
}
