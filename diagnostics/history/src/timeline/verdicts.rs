//! Follows the verdicts of one Service through the log, and divides its history into [`Stretch`]es of one verdict each.
//!
//! The timeline and the list of all outages both use this module, so they agree. It keeps only the current stretch.
//!
//! A process logs every change of a verdict, so a stretch lasts for as long as that process's log does. After a gap, it is *in doubt*: it
//! continues only if the next line has the same verdict, and proves by its versions that the slices did not change.

use service_controller::report::format::{ServiceState, Verdict};

use super::model::{Ending, Millis, Present};
use super::older;
use super::record::Staleness;
use super::report::{SliceReport, SliceSource, Transition};
use super::stretch::{Past, Stretch};

/// Upstream writes the slices of two IP families one after the other, so a shorter difference between them is not a separate outage.
const MAX_FAMILY_DELAY: Millis = 1000;
/// The time of a line and its `was_ms` are from different clocks, and may disagree by this much.
const MAX_CLOCK_DIFFERENCE: Millis = 1000;
/// If a Service's deletion follows that of its slices within this time, both have the same cause.
pub(super) const MAX_DELETION_DELAY: Millis = 10_000;
/// The watches can deliver the two deletions this far out of order. The line about the slice may then blame an unrelated change.
const MAX_WATCH_DELAY: Millis = 1000;

#[derive(Clone, Debug, Default)]
pub(super) struct Verdicts {
    current: Option<Stretch>,
    /// The verdict and its start, if the current outage of both IP families has ended for one of them.
    narrowed: Option<(Verdict, Millis)>,
    /// The verdict of the slices, while they are out of date and hide the current outage.
    hidden: Option<Verdict>,
    past: Past,
    /// Whether the current verdict is from the field `state`, and not derived from the counts of an older release.
    is_stated: bool,
    /// The last time at which the current verdict is known to have held, or else the end of the previous stretch.
    known_at: Millis,
    is_in_doubt: bool,
    /// Whether lines about the Service may be missing before the next one, although their process logged them.
    pub(super) may_lack_lines: bool,
    /// The controller of the last line, and the resulting version of its slices.
    version: (SliceSource, u64),
    /// The stretches that have ended.
    pub(super) ended: Vec<Stretch>,
}

impl Verdicts {
    fn verdict(&self) -> Option<Verdict> {
        self.narrowed.map(|(verdict, _)| verdict).or_else(|| Some(self.current.as_ref()?.verdict))
    }

    pub(super) const fn is_known(&self) -> bool {
        self.current.is_some()
    }

    pub(super) const fn is_stated(&self) -> bool {
        self.is_stated
    }

    /// Records that the log has a gap from this time on.
    pub(super) fn doubt(&mut self, since: Millis) {
        if !std::mem::replace(&mut self.is_in_doubt, true) {
            self.known_at = self.known_at.max(since);
        }
    }

    /// Starts a stretch that a later line proves, if no verdict is known. It began at `since` or earlier.
    pub(super) fn infer(&mut self, since: Millis, verdict: Verdict) {
        if self.is_in_doubt {
            self.end(self.known_at, Ending::Unknown);
            self.hidden = None;
        }
        if self.current.is_none() {
            let stretch = Stretch::inferred(verdict, since.max(self.known_at));
            self.current = Some(Stretch { is_cut: self.may_lack_lines, ..stretch });
            self.is_in_doubt = false;
        }
    }

    /// Applies a line about the Service's slices.
    pub(super) fn apply(&mut self, at: Millis, report: &SliceReport, transitions: &[Transition<'_>]) {
        let verdict = report.state.or_else(|| older::verdict(report.readiness.as_deref()?));
        let Some(verdict) = verdict else {
            // The line of an older release has no count if it removes the last slice of its controller.
            if !self.is_stated && report.has_changes && self.version.0 == report.source && !self.is_deleted()
            {
                self.end(at, Ending::Unknown);
            }
            return self.current.iter_mut().for_each(|current| current.note(at, report));
        };
        // The watch of pods can log between a write and the line about that write.
        let is_early = !report.has_changes && report.was.is_none() && !report.is_creation();
        if is_early
            && !self.is_in_doubt
            && !self.is_deleted()
            && self.verdict().is_some_and(|known| known != verdict)
        {
            return;
        }
        self.check_continuity(at, verdict, report);
        if self.verdict() != Some(verdict) {
            self.change(at, verdict, report, transitions);
        }
        if let Some(current) = &mut self.current {
            current.note(at, report);
        }
        if report.has_changes || report.covers_all_slices {
            self.version = (report.source, report.versions.1);
        }
        self.is_stated = report.state.is_some();
        self.may_lack_lines = false;
        self.known_at = at;
    }

    fn is_deleted(&self) -> bool {
        self.verdict() == Some(ServiceState::Deleted.into())
    }

    /// Ends the current stretch if lines are missing before `report`, and adds the stretch that `report` itself proves.
    fn check_continuity(&mut self, at: Millis, verdict: Verdict, report: &SliceReport) {
        self.end_hidden_outage(at);
        let since = report.was_ms.map(|length| at - length);
        let previous = report.state.map(|_| report.was.unwrap_or(verdict));
        let matches = previous.is_none_or(|previous| self.verdict() == Some(previous));
        let is_unchanged = (report.source, report.versions.0) == self.version && self.version.1 > 0;
        let continues = match since {
            Some(since) => {
                matches
                    && since <= self.known_at + MAX_CLOCK_DIFFERENCE
                    && (is_unchanged || !self.is_in_doubt)
            }
            None if self.is_in_doubt => matches && is_unchanged,
            None if self.is_deleted() => report.is_creation() || report.state.is_some(),
            None => matches,
        };
        if !continues {
            self.end(self.known_at, Ending::Unknown);
        } else if let Some(current) = &mut self.current {
            current.is_cut |= self.is_in_doubt && self.may_lack_lines;
        }
        self.is_in_doubt = false;
        match (&mut self.current, report.was) {
            (None, Some(was)) => self.infer(since.unwrap_or(at), was),
            (Some(current), _) if current.is_first && !current.start_is_known => {
                current.is_cut |= since.is_some_and(|since| since < current.start - MAX_CLOCK_DIFFERENCE);
                current.start = current.start.min(since.unwrap_or(at));
            }
            _ => {}
        }
    }

    fn change(&mut self, at: Millis, verdict: Verdict, report: &SliceReport, transitions: &[Transition<'_>]) {
        let is_first = self.current.is_none() && self.known_at == 0;
        let previous = self.verdict();
        if let Some(current) = self.current.as_mut().filter(|current| current.verdict.state == verdict.state)
        {
            match (self.narrowed.take(), current.verdict.family) {
                (None, None) => return self.narrowed = Some((verdict, at)),
                (None, Some(_)) if verdict.family.is_none() && at - current.start < MAX_FAMILY_DELAY => {
                    return current.verdict = verdict;
                }
                // One family has really recovered in between, however briefly.
                (Some((narrow, since)), _) => {
                    current.past = self.past;
                    let rest = current.split_off(narrow, since);
                    self.ended.push(std::mem::replace(current, rest));
                }
                (None, Some(_)) => {}
            }
        }
        self.end(
            at,
            if verdict.state == ServiceState::Deleted { Ending::Deleted } else { Ending::Recovered },
        );
        if report.is_creation() {
            self.past = self.past.max(Past::Created);
        }
        let mut next = Stretch {
            is_first,
            ..Stretch::begin(at, previous, verdict, report, transitions, self.may_lack_lines)
        };
        // With `publishNotReadyAddresses`, a routine start has a second step, in which the published pod waits for its probe.
        if verdict.state == ServiceState::NoneServing
            && let Some((earlier, cause)) = self.ended.last().zip(next.cause.as_mut())
            && earlier.describe(&[], Present::Unknown).is_some_and(|outage| outage.is_routine)
        {
            (cause.is_new_service, next.is_cut) = (true, earlier.is_cut);
            cause.event = earlier.cause.as_ref().and_then(|cause| cause.event.clone());
        }
        self.current = Some(next);
    }

    /// Applies the line about the Service's deletion.
    pub(super) fn delete(&mut self, at: Millis, report: &SliceReport) {
        let deleted = ServiceState::Deleted.into();
        if !self.is_deleted() || self.is_in_doubt {
            self.check_continuity(at, deleted, report);
            self.end(at, Ending::Deleted);
            let start = self.fold_lost_slices(at);
            self.current = Some(Stretch { start_is_known: true, ..Stretch::inferred(deleted, start) });
        }
        self.is_stated = report.state.is_some();
        self.may_lack_lines = false;
        self.known_at = at;
        self.version = Default::default();
    }

    /// Removes the last stretches if they only show that the slices went before their Service. Returns when the deletion began.
    fn fold_lost_slices(&mut self, deleted_at: Millis) -> Millis {
        let mut start = deleted_at;
        while let Some(stretch) = self.ended.pop_if(|stretch| {
            let delay = deleted_at - stretch.start;
            let is_near =
                if stretch.is_explained() { delay < MAX_WATCH_DELAY } else { delay <= MAX_DELETION_DELAY };
            stretch.only_lost_its_slices && stretch.end == start && is_near
        }) {
            start = stretch.start;
        }
        start
    }

    /// Takes the stretches that have ended, unless a deletion of the Service may still remove them.
    pub(super) fn take_ended(&mut self) -> Vec<Stretch> {
        let may_be_deleted = self.current.as_ref().is_some_and(|current| current.only_lost_its_slices);
        if may_be_deleted { Vec::new() } else { std::mem::take(&mut self.ended) }
    }

    /// Applies a line in which shadow mode compares the slices with the pods.
    pub(super) fn note_staleness(&mut self, at: Millis, staleness: Staleness) {
        let since = match staleness {
            Staleness::HidesOutage(length) => {
                self.infer(at - length, ServiceState::Up.into());
                if let Some(current) =
                    self.current.as_ref().filter(|current| current.verdict.state.is_ordinary())
                {
                    let start = current.start.max(at - length);
                    self.hidden = Some(current.verdict);
                    self.replace_current(start, ServiceState::Down.into());
                }
                self.is_stated = true;
                Some(at - length)
            }
            Staleness::ProlongsOutage(length) => Some(at - length),
            Staleness::Ended => None,
        };
        if let Some(current) = self.current.as_mut().filter(|_| !self.is_in_doubt) {
            current
                .cause
                .get_or_insert_default()
                .stale
                .set(since.unwrap_or(at).max(current.start), since.is_some());
            self.known_at = at;
        }
        if since.is_none() {
            self.end_hidden_outage(at);
        }
    }

    /// Returns to the verdict of the slices, which the following lines refer to.
    fn end_hidden_outage(&mut self, at: Millis) {
        if let Some(verdict) = self.hidden.take().filter(|_| !self.is_in_doubt) {
            self.replace_current(at, verdict);
        }
    }

    fn replace_current(&mut self, at: Millis, verdict: Verdict) {
        self.end(at, Ending::Recovered);
        self.current = Some(Stretch::inferred(verdict, at));
    }

    /// Ends the last stretch at the end of the log. `is_confirmed` is whether the current slices prove that it continued.
    pub(super) fn finish(&mut self, end: Millis, is_confirmed: bool) {
        if self.is_in_doubt && !is_confirmed {
            self.end(self.known_at, Ending::Unknown);
        }
        self.end(end, Ending::Ongoing);
    }

    pub(super) fn end(&mut self, at: Millis, ending: Ending) {
        let narrowed = self.narrowed.take();
        let Some(mut stretch) = self.current.take() else { return };
        if stretch.verdict.state.is_ordinary() {
            self.past = Past::WasUp;
        }
        stretch.past = self.past;
        let is_separate =
            |(_, since): &(Verdict, Millis)| at - since >= MAX_FAMILY_DELAY || ending != Ending::Recovered;
        if let Some((verdict, since)) = narrowed.filter(is_separate) {
            let rest = stretch.split_off(verdict, since);
            self.ended.push(std::mem::replace(&mut stretch, rest));
        }
        stretch.end = at.max(stretch.start);
        stretch.ending = ending;
        self.known_at = stretch.end;
        self.ended.push(stretch);
    }
}
