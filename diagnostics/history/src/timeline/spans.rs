//! Operations on values over time.

use std::collections::BTreeMap;

use super::model::{Millis, Period, Span, State};

/// The history of one value, such as an endpoint's state or a Service's number of endpoints. Each item has a time and the new value.
/// `None` means that there is no value, for example because the endpoint was removed.
#[derive(Clone, Debug)]
pub(super) struct Track<T>(Vec<(Millis, Option<T>)>);

impl<T> Default for Track<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Copy + PartialEq> Track<T> {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn start(&self) -> Option<Millis> {
        self.0.first().map(|(at, _)| *at)
    }

    pub(super) fn current(&self) -> Option<T> {
        self.0.last()?.1
    }

    /// Sets the value from `at` on. If `at` is before the previous change, the value starts at the time of that change instead.
    pub(super) fn set(&mut self, at: Millis, value: Option<T>) {
        if self.is_empty() || self.current() != value {
            let at = self.0.last().map_or(at, |(previous, _)| at.max(*previous));
            self.0.push((at, value));
        }
    }

    /// Converts the history up to `end` into spans. During `gaps`, the value is `unknown`. The gaps must be sorted and must not overlap.
    pub(super) fn spans(&self, end: Millis, gaps: &[Period], unknown: T) -> Vec<Span<T>> {
        let mut spans = Vec::new();
        let mut add = |start, end, value| {
            if start < end || value != unknown {
                append(&mut spans, Span { start, end, value });
            }
        };
        let ends = self.0.iter().skip(1).map(|(at, _)| *at).chain([end]);
        for (&(mut start, value), end) in self.0.iter().zip(ends) {
            let Some(value) = value else { continue };
            let first = gaps.partition_point(|gap| gap.end <= start);
            let mut ends_in_gap = false;
            for gap in gaps[first..].iter().take_while(|gap| gap.start < end) {
                // A gap can begin right after the line that set the value. The value is then kept as a span of length 0.
                if start <= gap.start {
                    add(start, gap.start, value);
                }
                add(start.max(gap.start), gap.end.min(end), unknown);
                start = gap.end;
                ends_in_gap = gap.end >= end;
            }
            if !ends_in_gap {
                add(start, end, value);
            }
        }
        spans
    }
}

fn append<T: PartialEq>(spans: &mut Vec<Span<T>>, span: Span<T>) {
    match spans.last_mut() {
        Some(last) if last.end == span.start && last.value == span.value => last.end = span.end,
        _ => spans.push(span),
    }
}

/// Merges the spans of several endpoints. At each time, the result has the best of their states, in the order that [`State`] defines.
pub(super) fn best_of(mut lists: Vec<Vec<Span<State>>>) -> Vec<Span<State>> {
    lists.dedup();
    if lists.len() <= 1 {
        return lists.pop().unwrap_or_default();
    }
    let edges = |span: &Span<State>| [(span.start, span.value, 1), (span.end, span.value, -1)];
    let mut edges: Vec<(Millis, State, i32)> = lists.iter().flatten().flat_map(edges).collect();
    edges.sort_by_key(|(at, ..)| *at);
    let mut counts: BTreeMap<State, i32> = BTreeMap::new();
    let mut spans = Vec::new();
    for (&(start, state, step), &(end, ..)) in edges.iter().zip(edges.iter().skip(1)) {
        *counts.entry(state).or_default() += step;
        let states = counts.iter().filter(|(_, count)| start < end && **count > 0).map(|(state, _)| *state);
        // No endpoint is ready while others are kept, so `Kept` is then the best state.
        if let Some(value) = states.min_by_key(|state| *state != State::Kept) {
            append(&mut spans, Span { start, end, value });
        }
    }
    spans
}

/// Marks a ready endpoint as kept during the periods `kept`, which must be sorted and must not overlap.
pub(super) fn mark_kept(spans: Vec<Span<State>>, kept: &[Period]) -> Vec<Span<State>> {
    let mut marked = Vec::new();
    for span in spans {
        if span.value != State::Ready {
            marked.push(span);
            continue;
        }
        marked.extend(Track(vec![(span.start, Some(State::Ready))]).spans(span.end, kept, State::Kept));
    }
    marked
}

/// Removes `gaps` from a span.
pub(super) fn without<T: Copy + PartialEq>(span: Span<T>, gaps: &[Period]) -> impl Iterator<Item = Span<T>> {
    let parts = Track(vec![(span.start, Some(Some(span.value)))]).spans(span.end, gaps, None);
    parts.into_iter().filter_map(|Span { start, end, value }| Some(Span { start, end, value: value? }))
}

/// Sorts periods, joins the periods that touch or overlap, and drops empty periods.
pub(super) fn union(mut periods: Vec<Period>) -> Vec<Period> {
    periods.retain(|period| period.length() > 0);
    join(periods)
}

/// Like [`union`], but keeps empty periods.
pub(super) fn join(mut periods: Vec<Period>) -> Vec<Period> {
    periods.sort_by_key(|period| period.start);
    let mut joined: Vec<Period> = Vec::new();
    for period in periods {
        match joined.last_mut() {
            Some(last) if period.start <= last.end => last.end = last.end.max(period.end),
            _ => joined.push(period),
        }
    }
    joined
}
