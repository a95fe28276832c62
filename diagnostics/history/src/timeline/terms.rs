//! Finds the periods that a log covers, and corrects a clock that steps back.
//!
//! A term is the period in which one process runs the endpoint controllers, from the start of the controllers to the process's last line. A
//! source (a file or stream) can have the lines of several processes, one after the other or mixed. A process that does not run the
//! controllers, such as a standby replica or a webhook server, has no term.
//!
//! The lines of one process can also be spread over several sources, such as rotated files. Its reconcile IDs show which parts belong together.

use std::collections::BTreeMap;

use service_api::log_messages::LAB_SERVING;
use service_controller::clock::ReconcileId;
use service_controller::controller::ControllerId;
use service_controller::report::format::{
    INTERRUPTED, LEADING, LINES_DROPPED, LISTENING, SLICES_CHANGED, STARTED, WATCHING, WROTE_SLICES,
    parse_versions,
};

use super::model::{LogLine, Millis};
use super::report::milliseconds;

/// The controllers that publish endpoints.
const CONTROLLERS: [ControllerId; 3] = [ControllerId::Slices, ControllerId::Mirrors, ControllerId::Endpoints];
/// The messages that are logged when a process starts, when the lab starts, and when a replica takes the Lease.
const STARTUP_MESSAGES: [&str; 3] = [LISTENING, LAB_SERVING, LEADING];
/// The threads of a process can log this far out of order.
const MAX_LOG_REORDERING: Millis = 1000;

/// The time of a line, measured on the clock of the line's term. Unlike the host's clock, a term's clock never steps back.
#[derive(Clone, Copy, Debug)]
pub(super) struct TermTime {
    term: Option<usize>,
    at: Millis,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Term {
    pub(super) start: Millis,
    pub(super) end: Millis,
    /// The highest resource version of the slices that the controller found at its start. Release 0.5.0 does not log it.
    pub(super) version_at_start: Option<u64>,
    /// The highest resource version of the slices that the controller found or wrote.
    pub(super) newest_version: u64,
    /// The time and the resource version of the first line that has one. A slice with no higher version was written before that time.
    pub(super) first_version: Option<(Millis, u64)>,
    /// Whether shadow mode has declared the end of this term. Later lines of the process do not extend it.
    pub(super) is_interrupted: bool,
    /// Whether the start of the process is in the log. Otherwise the term may continue a term from another source.
    pub(super) has_start: bool,
    /// Whether the process dropped the lines before this term.
    follows_gap: bool,
    /// Whether the EndpointSlice controller has logged a line.
    has_slice_lines: bool,
    /// The latest reconcile ID, and the time of its line.
    last_id: Option<(ReconcileId, Millis)>,
    /// Whether two IDs came from one process. If so, the log was not edited, and an unrelated ID proves that another process follows.
    has_related_ids: bool,
    /// The times at which the host's clock stepped back. How much time really passed at each step is unknown.
    pub(super) clock_steps: Vec<Millis>,
    /// The previous term in the same source. It is set only if resource versions confirm the order of the two terms.
    predecessor: Option<usize>,
    /// The time of the controllers' latest line.
    clock: Millis,
    /// How far the host's clock has stepped back in total.
    stepped_back: Millis,
    /// The time of the previous line, if that time was behind `clock`.
    lagging_line_time: Option<Millis>,
}

impl Term {
    /// Advances the term's clock to the time of a line that the controllers logged. A step of the host's clock is assumed only after two
    /// consecutive lines are behind, because a single line may just have a wrong time.
    fn advance(&mut self, logged: Millis) -> Millis {
        let previous_lagging_time = self.lagging_line_time.take();
        if self.is_behind(logged) {
            if let Some(first) = previous_lagging_time {
                self.stepped_back += self.clock - first;
            } else {
                self.lagging_line_time = Some(logged + self.stepped_back);
                self.clock_steps.push(self.clock);
            }
        }
        self.clock = self.clock.max(logged + self.stepped_back);
        self.extend(self.clock);
        self.clock
    }

    fn extend(&mut self, until: Millis) {
        if !self.is_interrupted {
            self.end = self.end.max(until);
        }
    }

    fn is_continued_by(&self, later: &Self) -> bool {
        !later.has_start && !later.follows_gap && self.owns(later.last_id.map(|(id, _)| id)) != Some(false)
    }

    /// Whether this term's process generated the ID, or `None` if there is nothing to compare.
    fn owns(&self, id: Option<ReconcileId>) -> Option<bool> {
        Some(self.last_id?.0.is_from_same_process(id?))
    }

    /// Appends a later term if it is another part of the same process's log. Returns whether it is.
    fn join(&mut self, later: &Self) -> bool {
        let is_same_process = self.is_continued_by(later);
        if is_same_process {
            self.extend(later.end);
            self.is_interrupted |= later.is_interrupted;
            self.newest_version = self.newest_version.max(later.newest_version);
            self.first_version = self.first_version.or(later.first_version);
            self.last_id = later.last_id.or(self.last_id);
            self.clock_steps.extend(&later.clock_steps);
        }
        is_same_process
    }

    const fn is_behind(&self, logged: Millis) -> bool {
        logged + self.stepped_back < self.clock - MAX_LOG_REORDERING
    }
}

#[derive(Clone, Debug, Default)]
struct Source {
    /// The index of the source's latest term.
    term: Option<usize>,
    /// When a new process may have started to write to this source: at the source's first line, or at its latest startup message.
    /// The field is cleared when the controllers log a line.
    other_process_start: Option<Millis>,
    /// Whether `other_process_start` is the time of a startup message.
    has_startup_message: bool,
    last_line: Millis,
    /// The highest resource version of the slice writes that this source logged, or 0.
    written_version: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Terms {
    all: Vec<Term>,
    sources: BTreeMap<usize, Source>,
    /// The start of the first term. [`Self::aligned`] does not move it.
    pub(super) start: Option<Millis>,
}

impl Terms {
    pub(super) fn observe(&mut self, line: &LogLine<'_>) -> TermTime {
        let new_source = Source { other_process_start: Some(line.at), ..Source::default() };
        let source = self.sources.entry(line.source).or_insert(new_source);
        source.last_line = line.at;
        if STARTUP_MESSAGES.contains(&line.message) {
            source.other_process_start = Some(line.at);
            source.has_startup_message = true;
        }
        let unconfirmed = milliseconds(line, "unconfirmed_ms").unwrap_or(0);
        if line.message == LINES_DROPPED {
            if let Some(start) = &mut source.other_process_start {
                (*start, source.has_startup_message) = (line.at, false);
            } else if let Some(term) = source.term.map(|index| &mut self.all[index])
                && !term.is_interrupted
            {
                term.extend(line.at + term.stepped_back - unconfirmed);
                let (start, end, clock) = (line.at, line.at, line.at);
                source.term = Some(self.all.len());
                self.all.push(Term {
                    start,
                    end,
                    clock,
                    follows_gap: true,
                    has_slice_lines: true,
                    ..Term::default()
                });
            }
        }
        let controller = line.field("controller");
        if !CONTROLLERS.into_iter().any(|candidate| controller == Some(candidate.name())) {
            let index = source.term.filter(|_| source.other_process_start.is_none());
            let Some(term) = index.map(|index| &mut self.all[index]) else {
                return TermTime { term: None, at: line.at };
            };
            let at = line.at + term.stepped_back;
            if line.field("webhook").is_none() {
                term.extend(at);
            }
            return TermTime { term: index, at };
        }

        let is_start = matches!(line.message, STARTED | WATCHING);
        let version_at_start = line
            .field("newest")
            .filter(|_| is_start)
            .and_then(|newest_version| newest_version.parse::<u64>().ok());
        let versions = match line.message {
            WROTE_SLICES => line.field("versions"),
            SLICES_CHANGED => line.field("newest"),
            _ => None,
        };
        let written_version = versions.map_or(0, |versions| parse_versions(versions).1);
        let other_process_start = source.other_process_start.take();
        let has_start = std::mem::take(&mut source.has_startup_message) || is_start;
        let id = line.field("id").and_then(ReconcileId::parse);
        // The other two controllers can run in another process at the same time.
        let is_slice_line = controller == Some(ControllerId::Slices.name());
        let slice_id = id.filter(|_| is_slice_line);
        // The mirroring controller can state its first verdicts before the EndpointSlice controller logs the start.
        let is_early_verdict = !is_slice_line && line.field("state").is_some() && line.field("was").is_none();
        let continued_term = source.term.filter(|index| {
            let term = &mut self.all[*index];
            if !has_start && term.has_related_ids && term.owns(slice_id) == Some(false) {
                // The start of this process is missing, so the lines after the previous ID may belong to either process.
                term.end = term.last_id.map_or(term.end, |(_, at)| at);
                return false;
            }
            // A term without `version_at_start` comes from release 0.5.0, and any startup message after it counts as a restart. Later
            // releases log `STARTED` at every restart, so a startup message without `STARTED` must come from another process.
            let is_restart = match other_process_start {
                Some(_) => is_start || is_early_verdict || term.version_at_start.is_none(),
                None => is_start && (term.has_slice_lines || term.is_interrupted),
            };
            // `kubectl logs` prints the logs of several pods in any order. Resource versions never decrease, so a line with both an
            // earlier time and a lower version belongs to the log of an earlier pod.
            let is_earlier_log =
                term.is_behind(line.at) && (1..term.newest_version).contains(&written_version);
            !is_restart && !is_earlier_log
        });
        let index = continued_term.unwrap_or_else(|| {
            let start = other_process_start
                .filter(|_| !is_start)
                .map_or(line.at, |other_process_start| other_process_start.min(line.at));
            let saw_previous_writes = version_at_start
                .is_some_and(|version_at_start| (1..=version_at_start).contains(&source.written_version));
            let predecessor = source.term.filter(|_| saw_previous_writes);
            self.all.push(Term {
                start,
                end: start,
                clock: start,
                version_at_start,
                predecessor,
                has_start,
                ..Term::default()
            });
            self.all.len() - 1
        });
        source.term = Some(index);
        source.written_version = source.written_version.max(written_version);
        let term = &mut self.all[index];
        term.has_slice_lines |= is_slice_line;
        term.has_start |= is_start;
        term.version_at_start = term.version_at_start.or(version_at_start);
        let at = term.advance(line.at);
        self.start = self.start.into_iter().chain([term.start - term.stepped_back]).min();
        if line.message == INTERRUPTED {
            term.end = (at - unconfirmed).max(term.start);
            term.is_interrupted = true;
        }
        let found_version = line.field("newest").map_or(0, |versions| parse_versions(versions).1);
        let version = version_at_start.unwrap_or(written_version.max(found_version));
        term.newest_version = term.newest_version.max(version);
        if is_start || written_version > 0 {
            term.first_version.get_or_insert((at, version));
        }
        term.has_related_ids |= term.owns(slice_id) == Some(true);
        if slice_id.is_some() || term.last_id.is_none() {
            term.last_id = id.map(|id| (id, at));
        }
        TermTime { term: Some(index), at }
    }

    /// Corrects for a clock that stepped back between two terms. If a term appears to end after its successor started, the term is moved
    /// back in time.
    pub(super) fn aligned(mut self) -> Self {
        for index in (0..self.all.len()).rev() {
            let Term { start, stepped_back, predecessor, .. } = self.all[index];
            let start = start - stepped_back;
            if let Some(earlier) = predecessor.map(|index| &mut self.all[index])
                && earlier.clock - earlier.stepped_back > start + MAX_LOG_REORDERING
            {
                earlier.stepped_back = earlier.end - start;
                earlier.clock_steps.push(earlier.end);
            }
        }
        self
    }

    /// Converts a time from its term's clock to the host's clock. If the host's clock stepped back, the lines from before the step are
    /// moved back by the same amount.
    pub(super) fn resolve(&self, time: TermTime) -> Millis {
        time.at - time.term.map_or(0, |index| self.all[index].stepped_back)
    }

    /// If the log has a gap between two lines, returns its start. Without `later`, the second line is the last of the log.
    pub(super) fn gap_between(&self, earlier: TermTime, later: Option<TermTime>) -> Option<Millis> {
        let (first, last) = (earlier.term?, later.map_or(Some(self.all.len() - 1), |later| later.term)?);
        let mut term = self.all[first].clone();
        let is_continuous =
            self.all.get(first + 1..=last).is_some_and(|later| later.iter().all(|later| term.join(later)));
        (!is_continuous).then_some(term.end - term.stepped_back)
    }

    /// Whether the log has a line's term from its beginning.
    pub(super) fn has_start(&self, time: TermTime) -> bool {
        time.term.is_some_and(|index| self.all[index].has_start)
    }

    /// The times at which the host's clock stepped back during a line's term.
    pub(super) fn clock_steps(&self, time: TermTime) -> Vec<Millis> {
        let term = time.term.map(|index| &self.all[index]);
        term.iter().flat_map(|term| term.clock_steps.iter().map(|at| at - term.stepped_back)).collect()
    }

    pub(super) fn last_line(&self) -> Option<Millis> {
        self.sources.values().map(|source| source.last_line).max()
    }

    /// The terms in order. If `now` is given, the last term lasts until then.
    pub(super) fn in_order(&self, now: Option<Millis>) -> Vec<Term> {
        let resolve = |term: &Term| Term {
            start: term.start - term.stepped_back,
            end: term.end - term.stepped_back,
            clock_steps: term.clock_steps.iter().map(|at| at - term.stepped_back).collect(),
            first_version: term.first_version.map(|(at, version)| (at - term.stepped_back, version)),
            ..term.clone()
        };
        let mut terms: Vec<Term> = self.all.iter().map(resolve).collect();
        terms.sort_by_key(|term| term.start);
        terms.dedup_by(|later, earlier| earlier.join(later));
        if let Some((term, now)) = terms.last_mut().zip(now) {
            term.extend(now);
        }
        terms
    }
}
