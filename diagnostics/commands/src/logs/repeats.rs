//! Drops a write of Endpoints that repeats a write of slices.
//!
//! Either of the two can be logged first. A write of Endpoints is therefore held briefly, with the entries behind it to keep their order.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use service_history::logs::Entry;
use service_history::timeline::{LogLine, LoggedWrite, Millis};

/// How long an entry is held if the input is a stream that has fallen silent.
const MAX_DELAY: Duration = Duration::from_secs(1);
const MAX_HELD_ENTRIES: usize = 1024;

#[derive(Default)]
pub(super) struct Repeats {
    /// The last write of each Service's slices.
    slice_writes: HashMap<String, LoggedWrite>,
    held: VecDeque<Held>,
    last_line: Millis,
}

struct Held {
    entry: Entry,
    since: Instant,
    /// Set if the entry is a write of Endpoints.
    candidate: Option<LoggedWrite>,
}

impl Repeats {
    pub(super) fn push(&mut self, entry: Entry, now: Instant) {
        let mut candidate = None;
        if let Ok(line) = &entry {
            self.last_line = line.time.as_millisecond();
            match line.object().zip(LoggedWrite::of(&LogLine::of(line, 0))) {
                Some((service, write)) if !write.is_of_endpoints() => {
                    self.held.retain(|held| {
                        held.candidate.as_ref().is_none_or(|earlier| !earlier.repeats(&write))
                    });
                    self.slice_writes.insert(service, write);
                }
                Some((service, write))
                    if self.slice_writes.get(&service).is_some_and(|slices| write.repeats(slices)) =>
                {
                    return;
                }
                other => candidate = other.map(|(_, write)| write),
            }
        }
        self.held.push_back(Held { entry, since: now, candidate });
    }

    /// Returns the next entry that need not wait any longer. `now` is `None` at the end of the input.
    pub(super) fn pop(&mut self, now: Option<Instant>) -> Option<Entry> {
        let first = self.held.front()?;
        let must_wait = first
            .candidate
            .as_ref()
            .is_some_and(|write| (self.last_line - write.at).abs() <= LoggedWrite::MAX_DISTANCE)
            && now.is_some_and(|now| now < first.since + MAX_DELAY)
            && self.held.len() <= MAX_HELD_ENTRIES;
        if must_wait { None } else { self.held.pop_front().map(|held| held.entry) }
    }
}
