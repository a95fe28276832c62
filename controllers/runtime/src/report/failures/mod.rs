//! Decides which failures are logged. Pure.
//!
//! Failures with the same cause are one incident. Its start and its end are logged, and so is a reminder while it lasts. The
//! metrics count every failure.

use std::time::Duration;

use foldhash::HashMap;
use service_client::watch::outage::SERVER_START;
use tokio::time::Instant;

use super::cause::Cause;
use crate::controller::{ControllerId, Key, ObjectName};
use crate::objects::ObjectKind;
use crate::text::Text;

/// A lasting incident is logged again after this time.
const REMIND: Duration = Duration::from_mins(5);
/// Its Event is emitted again after this time. An API server keeps an Event for an hour.
const NEWS: Duration = Duration::from_mins(30);
/// A failure this soon after the end of an incident continues it. So a server that is intermittently busy, or one of several
/// that does not respond, is not logged each time.
const CALM: Duration = Duration::from_mins(1);
/// Such a recurrence is logged if it lasts this long.
const AGAIN: Duration = Duration::from_secs(10);

/// The operation that fails.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// The watch of a kind.
    Watch(ObjectKind),
    /// One of the ledger's own watches.
    LedgerWatch(ObjectKind),
    /// The election, by the name of its lease.
    Lease(Text),
    /// A controller's work on an object.
    Key(Key),
    /// The writing of Events.
    Events,
}

/// A [`Subject`], extended to the controllers and kinds that the released enums lack.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    /// The watch of a resource, and the controllers that read it.
    Watch(&'static str, Option<Text>),
    Lease(Text),
    Key(ControllerId, ObjectName),
    Events,
}

impl From<&Subject> for Origin {
    fn from(subject: &Subject) -> Self {
        match subject {
            Subject::Watch(kind) => Self::Watch(kind.resource(), None),
            Subject::LedgerWatch(kind) => Self::Watch(kind.resource(), Some("the ledger".into())),
            Subject::Lease(name) => Self::Lease(name.clone()),
            Subject::Key(key) => Self::Key(key.controller.into(), key.clone().into()),
            Subject::Events => Self::Events,
        }
    }
}

/// How to log one failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// An incident begins.
    Begins,
    /// The incident is already known, so the failure is logged only at the debug level.
    Quiet,
    /// The incident continues, and a reminder is due.
    Lasts(Span),
}

/// The extent of an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// How long it has lasted.
    pub lasted: Duration,
    /// How many attempts have failed.
    pub tries: u64,
    /// How many subjects are affected, or were at most.
    pub affected: usize,
}

/// An incident that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Over {
    /// Its subject, unless several shared it.
    pub subject: Option<Origin>,
    /// Whether the failed request succeeded in the end. Otherwise it is no longer needed.
    pub carried_out: bool,
    /// Its cause.
    pub cause: Cause,
    /// Its extent.
    pub span: Span,
}

/// What to log after the failures of one attempt.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FailureReport {
    /// The incidents that these failures end. For example, a server that rejects a request is reachable.
    pub over: Vec<Over>,
    /// How to log each failure, in the order of the failures.
    pub lines: Vec<Line>,
    /// Whether the subject needs an Event, because the incident is new to it or its last Event is old.
    pub news: bool,
}

#[derive(Debug)]
struct Incident {
    /// When it first began, and the failures since then.
    first: Instant,
    total: u64,
    /// When it last began or recurred, and the failures since then.
    since: Instant,
    tries: u64,
    rounds: u64,
    /// When it was last logged.
    logged: Option<Instant>,
    /// Whether it was logged since it recurred. Then its end is logged too.
    open: bool,
    /// When the incident ended, or `None` while it lasts.
    rests: Option<Instant>,
    /// The affected subjects, and the time of each one's last Event.
    affected: HashMap<Origin, Instant>,
    most: usize,
    /// Whether a request of an affected subject has succeeded.
    ends_well: bool,
}

impl Incident {
    fn new(now: Instant) -> Self {
        Self {
            first: now,
            total: 0,
            since: now,
            tries: 0,
            rounds: 0,
            logged: None,
            open: false,
            rests: None,
            affected: HashMap::default(),
            most: 0,
            ends_well: false,
        }
    }

    /// Reopens the incident if it had ended.
    fn wake(&mut self, now: Instant) {
        if let Some(rests) = self.rests.take() {
            let known = now.duration_since(rests) < CALM;
            let Self { first, total, logged, .. } = *self;
            *self = Self::new(now);
            if known {
                (self.first, self.total, self.logged) = (first, total, logged);
            }
        }
    }

    /// Removes a subject, and returns whether it was the last.
    fn leaves(&mut self, subject: &Origin) -> bool {
        self.affected.remove(subject).is_some() && self.affected.is_empty()
    }

    fn is_news(&mut self, subject: &Origin, now: Instant) -> bool {
        let known = self.affected.get(subject).is_some_and(|logged| now.duration_since(*logged) < NEWS);
        if !known {
            self.affected.insert(subject.clone(), now);
            self.most = self.most.max(self.affected.len());
        }
        !known
    }

    fn next_line(&mut self, cause: &Cause, now: Instant) -> Line {
        let begins = match self.logged {
            None => self.rounds >= cause.worth_telling(),
            Some(_) => !self.open && now.duration_since(self.since) >= AGAIN,
        };
        if begins {
            (self.logged, self.open) = (Some(now), true);
            return Line::Begins;
        }
        if self.logged.is_none_or(|logged| now.duration_since(logged) < REMIND) {
            return Line::Quiet;
        }
        self.logged = Some(now);
        Line::Lasts(Span {
            lasted: now.duration_since(self.first),
            tries: self.total,
            affected: self.affected.len(),
        })
    }

    /// Ends the incident. If that has to be logged, it returns the extent and whether a request succeeded. The quick end of a
    /// routine failure is not logged.
    fn end(&mut self, cause: &Cause, now: Instant) -> Option<(Span, bool)> {
        self.rests = Some(now);
        self.affected.clear();
        let lasted = now.duration_since(self.since);
        let worth = self.open && !(cause.is_usual() && lasted < REMIND);
        worth.then_some((Span { lasted, tries: self.tries, affected: self.most }, self.ends_well))
    }
}

/// The current and recent incidents.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The incidents that subjects share, such as an outage.
    shared: HashMap<Cause, Incident>,
    /// The incidents of single subjects. Their number does not affect the cost for other subjects.
    own: HashMap<Origin, HashMap<Cause, Incident>>,
    /// When each rejection was last logged. An admission policy rejects the writes of many Services with one message.
    rejections: HashMap<Cause, Instant>,
    #[cfg(test)]
    visited: usize,
}

impl Failures {
    /// Records that a subject has failed. There are several causes if it sent several requests concurrently.
    pub(crate) fn failed(&mut self, subject: &Origin, causes: &[Cause], now: Instant) -> FailureReport {
        let mut report = FailureReport::default();
        if causes.iter().any(|cause| !cause.is_silence()) {
            if causes.iter().any(Cause::is_answer) {
                report.over = self.answered(now);
            }
            // A response with another cause ends the subject's earlier incidents. A missing response does not.
            let left =
                |cause: &Cause, incident: &mut Incident| !causes.contains(cause) && incident.leaves(subject);
            report
                .over
                .extend(self.end(Some(subject), now, left).into_iter().filter(|over| over.carried_out));
        }
        let outage_ended = self.shared.get(&Cause::Unreachable).and_then(|outage| outage.rests);
        let is_starting = outage_ended.is_some_and(|ended| now.duration_since(ended) < SERVER_START);
        for (i, cause) in causes.iter().enumerate() {
            let incidents = if cause.is_shared() {
                &mut self.shared
            } else {
                self.own.entry(subject.clone()).or_default()
            };
            let incident = incidents.entry(cause.clone()).or_insert_with(|| Incident::new(now));
            incident.wake(now);
            incident.tries += 1;
            incident.total += 1;
            if causes[..i].contains(cause) {
                report.lines.push(Line::Quiet);
                continue;
            }
            incident.rounds += 1;
            report.news |= incident.is_news(subject, now);
            let is_recent = |logged: &Instant| now.duration_since(*logged) < REMIND;
            let is_repeat = self.rejections.get(cause).is_some_and(is_recent);
            let is_premature = is_starting && matches!(cause, Cause::Denied(_));
            let line = if is_repeat || is_premature { Line::Quiet } else { incident.next_line(cause, now) };
            if line != Line::Quiet && matches!(cause, Cause::Rejected(_)) {
                if self.rejections.len() == self.rejections.capacity() {
                    self.rejections.retain(|_, logged| is_recent(logged));
                }
                self.rejections.insert(cause.clone(), now);
            }
            report.lines.push(line);
        }
        report
    }

    /// A request of a subject succeeded, and nothing is left to retry.
    #[must_use = "the end of an incident has to be logged"]
    pub(crate) fn works(&mut self, subject: &Origin, now: Instant) -> Vec<Over> {
        self.end(Some(subject), now, |cause, incident| {
            let had = incident.affected.contains_key(subject);
            incident.ends_well |= had || cause.is_silence();
            cause.is_silence() || incident.leaves(subject)
        })
    }

    /// The server has responded, which ends an outage.
    #[must_use = "the end of an incident has to be logged"]
    pub(crate) fn answered(&mut self, now: Instant) -> Vec<Over> {
        self.end(None, now, |cause, incident| {
            incident.ends_well |= cause.is_silence();
            cause.is_silence()
        })
    }

    /// Records that a subject has no more requests to send.
    #[must_use = "the end of an incident has to be logged"]
    pub(crate) fn rests(&mut self, subject: &Origin, now: Instant) -> Vec<Over> {
        // An outage continues, even if this subject no longer notices it.
        self.end(Some(subject), now, |cause, incident| incident.leaves(subject) && !cause.is_silence())
    }

    /// Ends the shared incidents and those of `subject` for which `is_over` holds, and returns the ones to log. A shared
    /// incident is remembered for a while, in case it recurs.
    #[must_use = "the end of an incident has to be logged"]
    fn end(
        &mut self,
        subject: Option<&Origin>,
        now: Instant,
        mut is_over: impl FnMut(&Cause, &mut Incident) -> bool,
    ) -> Vec<Over> {
        let mut over = Vec::new();
        let own = subject.and_then(|subject| self.own.get_mut(subject));
        #[cfg(test)]
        {
            self.visited += self.shared.len() + own.as_ref().map_or(0, |own| own.len());
        }
        let mut stays = |cause: &Cause, incident: &mut Incident| {
            if let Some(rests) = incident.rests {
                return now.duration_since(rests) < CALM;
            }
            if !is_over(cause, incident) {
                return true;
            }
            let shared = cause.is_shared();
            if let Some((span, carried_out)) = incident.end(cause, now) {
                let subject = subject.filter(|_| !shared).cloned();
                over.push(Over { subject, carried_out, cause: cause.clone(), span });
            }
            shared
        };
        self.shared.retain(&mut stays);
        if let Some(own) = own {
            own.retain(stays);
            if own.is_empty()
                && let Some(subject) = subject
            {
                self.own.remove(subject);
            }
        }
        for ended in &over {
            self.rejections.remove(&ended.cause);
        }
        over
    }
}

#[cfg(test)]
mod tests;
