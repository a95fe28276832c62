//! Narrows a timeline to a shorter period, or merges its rows. A row shows one pod, and is ordinary unless [`Row::unusual`] is set.

use std::collections::BTreeSet;

use service_controller::report::format::ServiceState;

use super::model::{Ending, Millis, Outage, Period, Row, Span, State, Timeline};
use super::spans::best_of;

/// The ordinary rows are merged into at most this many groups, which is enough to show the progress of a rollout.
const MAX_GROUPS: usize = 6;
/// Changes belong to one group, such as a rollout, unless there is a longer pause between them.
const MAX_PAUSE_IN_GROUP: Millis = 60_000;
/// The least time that is shown before a group of changes, and after it.
const MIN_MARGINS: (Millis, Millis) = (2000, 20_000);

impl Timeline {
    /// Returns the part of the timeline between two times. An outage that overlaps this part keeps its own start and end. So does an
    /// earlier outage whose end is not in the log, if it is the last known state.
    #[must_use]
    pub fn between(mut self, start: Option<Millis>, end: Option<Millis>) -> Self {
        let (from, until) = (start.unwrap_or(Millis::MIN), end.unwrap_or(Millis::MAX));
        let last_known = self.states.iter().map(|span| span.start).filter(|start| *start <= from).max();
        let is_relevant = |outage: &Outage| {
            let may_last =
                matches!(outage.ending, Ending::Ongoing | Ending::Unknown) && last_known <= Some(outage.end);
            outage.start <= until && (from <= outage.end || may_last)
        };
        self.outages.retain(is_relevant);
        self.kept.retain(is_relevant);
        self.present = self.present.filter(|_| self.end <= until);
        self.start = self.start.max(from).min(self.end);
        self.end = self.end.min(until).max(self.start);
        self.ready.iter_mut().for_each(|count| clip(&mut count.spans, from, until));
        clip(&mut self.states, from, until);
        self.ready.retain(|count| !count.spans.is_empty());
        for row in &mut self.rows {
            clip(&mut row.spans, from, until);
            clip(&mut row.reasons, from, until);
            row.update_reason(self.end);
        }
        self.rows.retain(|row| !row.spans.is_empty());
        self.changes.retain(|change| (from..=until).contains(&change.at));
        self.unknown.retain_mut(|period| {
            period.start = period.start.max(from);
            period.end = period.end.min(until);
            period.start < period.end
        });
        self
    }

    /// Whether the log shows that the Service was up during the whole timeline. Only then may a reader deny an outage.
    #[must_use]
    pub fn is_always_up(&self) -> bool {
        let start = self.first_slice.map_or(self.start, |first_slice| first_slice.max(self.start));
        let up_until = self.states.iter().try_fold(start, |until, span| {
            (span.value == ServiceState::Up && span.start <= until).then_some(span.end.max(until))
        });
        !self.states.is_empty() && self.outages.is_empty() && up_until.is_some_and(|until| until >= self.end)
    }

    /// Returns the part of the timeline around the latest group of changes, with the whole of each outage that reaches into it.
    /// The lists of outages and of kept endpoints stay complete.
    #[must_use]
    pub fn latest_changes(self) -> Self {
        let mut groups = self.changes.chunk_by(|earlier, later| later.at - earlier.at <= MAX_PAUSE_IN_GROUP);
        let group = groups.next_back().unwrap_or_default();
        let (Some(first), Some(last)) = (group.first(), group.last()) else { return self };
        let (before, after) = MIN_MARGINS;
        let overlapping =
            self.outages.iter().filter(|outage| outage.start <= last.at && first.at <= outage.end);
        let (first, last) = overlapping.fold((first.at, last.at), |(first, last), outage| {
            (first.min(outage.start), last.max(outage.end))
        });
        let (start, end) = (first - before.max((last - first) / 10), last + after.max(last - first));
        let (outages, kept) = (self.outages.clone(), self.kept.clone());
        Self { outages, kept, ..self.between(Some(start), Some(end)) }
    }

    /// Merges rows until at most `limit` remain. Unusual pods keep their own rows if there is room. If there is not enough room for all of
    /// them, failed pods have priority.
    #[must_use]
    pub fn grouped(mut self, limit: usize) -> Self {
        let limit = limit.max(2);
        if self.rows.len() <= limit {
            return self;
        }
        let (mut unusual, ordinary): (Vec<Row>, Vec<Row>) =
            std::mem::take(&mut self.rows).into_iter().partition(|row| row.unusual);
        let max_unusual_rows = limit - (limit / 4).max(1).min(ordinary.len());
        if unusual.len() > max_unusual_rows {
            // A rare reason must not disappear among many pods with a common reason.
            let mut reasons = BTreeSet::new();
            let (first_of_each_reason, others): (Vec<Row>, Vec<Row>) = unusual
                .into_iter()
                .partition(|row| row.reason.is_some() && reasons.insert(row.reason.clone()));
            unusual = first_of_each_reason.into_iter().chain(others).collect();
            unusual.sort_by_key(|row| row.reason.is_none());
            let rest = unusual.split_off(max_unusual_rows - 1);
            unusual.push(group(&rest));
        }
        let groups = (limit - unusual.len()).clamp(1, MAX_GROUPS);
        self.rows = unusual;
        self.rows.extend(ordinary.chunks(ordinary.len().div_ceil(groups).max(1)).map(group));
        self.rows.sort_by_key(|row| row.spans.first().map(|span| span.start));
        self
    }
}

fn clip<T>(spans: &mut Vec<Span<T>>, from: Millis, until: Millis) {
    spans.retain_mut(|span| {
        let is_instant = span.start == span.end;
        span.start = span.start.max(from);
        span.end = span.end.min(until);
        span.start < span.end || (is_instant && span.start == span.end)
    });
}

fn group(rows: &[Row]) -> Row {
    if let [only] = rows {
        return only.clone();
    }
    let endpoints: usize = rows.iter().map(|row| row.endpoints).sum();
    let reason = rows.first().and_then(|row| row.reason.clone());
    let reason = reason.filter(|reason| rows.iter().all(|row| row.reason.as_ref() == Some(reason)));
    let only_started = |row: &Row| {
        row.spans.iter().all(|span| span.value != State::NotReady || Some(span.end) <= row.starting_until)
    };
    Row {
        starting_until: rows
            .iter()
            .filter_map(|row| row.starting_until)
            .max()
            .filter(|_| rows.iter().all(only_started)),
        reasons: rows.first().filter(|_| reason.is_some()).map_or_default(|row| row.reasons.clone()),
        name: format!("{endpoints} pods"),
        node: None,
        reason_period: rows
            .iter()
            .filter_map(|row| row.reason_period)
            .filter(|_| reason.is_some())
            .reduce(|a, b| Period { start: a.start.min(b.start), end: a.end.max(b.end) }),
        reason_is_current: reason.is_some() && rows.iter().any(|row| row.reason_is_current),
        endpoints,
        unusual: rows.iter().any(|row| row.unusual),
        reason,
        spans: best_of(rows.iter().map(|row| row.spans.clone()).collect()),
    }
}
