//! Decides which failures are logged. This module does no I/O.
//!
//! Failures with the same cause form one incident. The start and the end of an incident are logged, and so is a periodic reminder while it
//! lasts. The metrics count every failure.
//!
//! A subject is an operation that can fail, such as a watch or the reconcile of one object. One incident can affect many subjects.
//!
//! Causes are classified by these methods: `has_no_response` (the server did not respond), `is_response` (the server responded) and `is_routine`
//! (a routine failure).

use std::time::Duration;

use foldhash::HashMap;
use service_client::cause::Cause;
use service_client::text::Text;
use service_client::watch::cache::ObjectName;
use service_client::watch::outage::SERVER_START;
use tokio::time::Instant;

use crate::controller::ControllerId;

/// A lasting incident is logged again after this time.
const REMINDER_INTERVAL: Duration = Duration::from_mins(5);
/// The Event for a lasting incident is emitted again after this time. An API server keeps an Event for an hour.
const EVENT_INTERVAL: Duration = Duration::from_mins(30);
/// For this long after an incident ends, a new failure with the same cause reopens it. This avoids a log line for every failure if a server
/// is intermittently busy, or if one of several servers does not respond.
const RECURRENCE_WINDOW: Duration = Duration::from_mins(1);
/// An incident that recurs within `RECURRENCE_WINDOW` is logged again if the recurrence lasts this long.
const MIN_RECURRENCE: Duration = Duration::from_secs(10);

/// The operation that fails.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    /// The watch of a resource, and the controllers that read it.
    Watch(&'static str, Option<Text>),
    /// The election, by the name of its Lease.
    Lease(Text),
    /// A controller's work on an object.
    Key(ControllerId, ObjectName),
    /// The writing of Events.
    Events,
}

/// How to log one failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogAction {
    /// An incident begins.
    Start,
    /// The incident has already been logged or is not worth logging yet, so the failure is logged only at the debug level.
    DebugOnly,
    /// The incident continues, and a reminder is due.
    Reminder(Span),
}

/// The extent of an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// How long it has lasted.
    pub(crate) lasted: Duration,
    /// How many attempts have failed.
    pub(crate) tries: u64,
    /// How many subjects are affected. For an incident that has ended, this is the peak number.
    pub(crate) affected: usize,
}

/// An incident that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndedIncident {
    /// The subject of the incident, or `None` if its cause is shared between subjects.
    pub(crate) subject: Option<Subject>,
    /// Whether the failed request succeeded in the end. If this is false, the request is no longer needed.
    pub(crate) succeeded: bool,
    /// Its cause.
    pub(crate) cause: Cause,
    /// Its extent.
    pub(crate) span: Span,
}

/// What to log after the failures of one attempt.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FailureReport {
    /// The incidents that have ended as a result of these failures. For example, a rejection ends an outage, because it shows that the
    /// server is reachable.
    pub(crate) ended: Vec<EndedIncident>,
    /// How to log each failure, in the order of the failures.
    pub(crate) log_actions: Vec<LogAction>,
    /// Whether the subject needs an Event. An Event is due when an incident first affects the subject, and again every `EVENT_INTERVAL`.
    pub(crate) needs_event: bool,
}

#[derive(Debug)]
struct Incident {
    /// When the incident first began. `total` counts the failures since then.
    first: Instant,
    total: u64,
    /// When the incident last began or recurred. `tries` counts the failures since then.
    since: Instant,
    tries: u64,
    /// Like `tries`, but the concurrent requests of one attempt count once.
    failed_rounds: u64,
    /// When the incident was last logged.
    logged: Option<Instant>,
    /// Whether the incident has been logged since it last began or recurred. If so, its end is logged too.
    is_start_logged: bool,
    /// When the incident ended, or `None` while it lasts.
    ended_at: Option<Instant>,
    /// Maps each affected subject to the time of its last Event.
    affected: HashMap<Subject, Instant>,
    max_affected: usize,
    /// Whether a request of an affected subject has succeeded.
    has_succeeded: bool,
}

impl Incident {
    fn new(now: Instant) -> Self {
        Self {
            first: now,
            total: 0,
            since: now,
            tries: 0,
            failed_rounds: 0,
            logged: None,
            is_start_logged: false,
            ended_at: None,
            affected: HashMap::default(),
            max_affected: 0,
            has_succeeded: false,
        }
    }

    /// Reopens the incident if it had ended.
    fn reopen(&mut self, now: Instant) {
        if let Some(ended_at) = self.ended_at.take() {
            let is_recurrence = now.duration_since(ended_at) < RECURRENCE_WINDOW;
            let Self { first, total, logged, .. } = *self;
            *self = Self::new(now);
            if is_recurrence {
                (self.first, self.total, self.logged) = (first, total, logged);
            }
        }
    }

    /// Removes a subject, and returns whether it was the last affected subject.
    fn remove_subject(&mut self, subject: &Subject) -> bool {
        self.affected.remove(subject).is_some() && self.affected.is_empty()
    }

    /// Returns whether the subject needs an Event, and if so records that the subject gets an Event now.
    fn claim_event(&mut self, subject: &Subject, now: Instant) -> bool {
        let has_recent_event =
            self.affected.get(subject).is_some_and(|logged| now.duration_since(*logged) < EVENT_INTERVAL);
        if !has_recent_event {
            self.affected.insert(subject.clone(), now);
            self.max_affected = self.max_affected.max(self.affected.len());
        }
        !has_recent_event
    }

    fn next_log_action(&mut self, cause: &Cause, now: Instant) -> LogAction {
        let min_failures_to_log = cause.warning_threshold();
        let should_log_start = match self.logged {
            None => self.failed_rounds >= min_failures_to_log,
            Some(_) => !self.is_start_logged && now.duration_since(self.since) >= MIN_RECURRENCE,
        };
        if should_log_start {
            (self.logged, self.is_start_logged) = (Some(now), true);
            return LogAction::Start;
        }
        if self.logged.is_none_or(|logged| now.duration_since(logged) < REMINDER_INTERVAL) {
            return LogAction::DebugOnly;
        }
        self.logged = Some(now);
        LogAction::Reminder(Span {
            lasted: now.duration_since(self.first),
            tries: self.total,
            affected: self.affected.len(),
        })
    }

    /// Ends the incident. If the end has to be logged, returns the incident's extent and whether a request succeeded. The end of a brief
    /// incident with a routine cause is not logged.
    fn end(&mut self, cause: &Cause, now: Instant) -> Option<(Span, bool)> {
        self.ended_at = Some(now);
        self.affected.clear();
        let lasted = now.duration_since(self.since);
        let should_log = self.is_start_logged && !(cause.is_routine() && lasted < REMINDER_INTERVAL);
        should_log
            .then_some((Span { lasted, tries: self.tries, affected: self.max_affected }, self.has_succeeded))
    }
}

/// The current and recent incidents.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The incidents that subjects share, such as an outage.
    shared: HashMap<Cause, Incident>,
    /// The incidents of single subjects. They are grouped by subject, so that handling one subject never scans the incidents of other
    /// subjects.
    per_subject: HashMap<Subject, HashMap<Cause, Incident>>,
    /// When each rejection was last logged. This avoids repeated lines when an admission policy rejects the writes of many Services with
    /// the same message.
    rejections: HashMap<Cause, Instant>,
    #[cfg(test)]
    scanned_incidents: usize,
}

impl Failures {
    /// Records that a subject has failed. There are several causes if it sent several requests concurrently.
    pub(crate) fn failed(&mut self, subject: &Subject, causes: &[Cause], now: Instant) -> FailureReport {
        let mut report = FailureReport::default();
        if causes.iter().any(|cause| !cause.has_no_response()) {
            if causes.iter().any(Cause::is_response) {
                report.ended = self.record_response(now);
            }
            // If the server now returns a different error, the subject's earlier incidents are over. A request without a response says
            // nothing about those incidents, so they stay open.
            let is_superseded = |cause: &Cause, incident: &mut Incident| {
                !causes.contains(cause) && incident.remove_subject(subject)
            };
            report.ended.extend(
                self.end(Some(subject), now, is_superseded).into_iter().filter(|ended| ended.succeeded),
            );
        }
        let outage_ended = self.shared.get(&Cause::Unreachable).and_then(|outage| outage.ended_at);
        let is_starting = outage_ended.is_some_and(|ended| now.duration_since(ended) < SERVER_START);
        for (i, cause) in causes.iter().enumerate() {
            let incidents = if cause.is_shared() {
                &mut self.shared
            } else {
                self.per_subject.entry(subject.clone()).or_default()
            };
            let incident = incidents.entry(cause.clone()).or_insert_with(|| Incident::new(now));
            incident.reopen(now);
            incident.tries += 1;
            incident.total += 1;
            if causes[..i].contains(cause) {
                report.log_actions.push(LogAction::DebugOnly);
                continue;
            }
            incident.failed_rounds += 1;
            report.needs_event |= incident.claim_event(subject, now);
            let is_recent = |logged: &Instant| now.duration_since(*logged) < REMINDER_INTERVAL;
            let is_repeat = self.rejections.get(cause).is_some_and(is_recent);
            // An API server that has just restarted denies every request for a moment.
            let is_denied_at_startup = is_starting && matches!(cause, Cause::Denied(_));
            let action = if is_repeat || is_denied_at_startup {
                LogAction::DebugOnly
            } else {
                incident.next_log_action(cause, now)
            };
            if action != LogAction::DebugOnly && matches!(cause, Cause::Rejected(_)) {
                if self.rejections.len() == self.rejections.capacity() {
                    self.rejections.retain(|_, logged| is_recent(logged));
                }
                self.rejections.insert(cause.clone(), now);
            }
            report.log_actions.push(action);
        }
        report
    }

    /// Records that a request of a subject succeeded, and nothing is left to retry.
    #[must_use = "the end of an incident has to be logged"]
    pub(crate) fn record_success(&mut self, subject: &Subject, now: Instant) -> Vec<EndedIncident> {
        self.end(Some(subject), now, |cause, incident| {
            let was_affected = incident.affected.contains_key(subject);
            incident.has_succeeded |= was_affected || cause.has_no_response();
            cause.has_no_response() || incident.remove_subject(subject)
        })
    }

    /// Records that the server has responded, which ends an outage.
    #[must_use = "the end of an incident has to be logged"]
    pub(crate) fn record_response(&mut self, now: Instant) -> Vec<EndedIncident> {
        self.end(None, now, |cause, incident| {
            incident.has_succeeded |= cause.has_no_response();
            cause.has_no_response()
        })
    }

    /// Records that a subject has no more requests to send.
    #[must_use = "the end of an incident has to be logged"]
    pub(crate) fn record_idle(&mut self, subject: &Subject, now: Instant) -> Vec<EndedIncident> {
        // An outage does not end when its last subject stops sending requests. Only a response ends it.
        self.end(Some(subject), now, |cause, incident| {
            incident.remove_subject(subject) && !cause.has_no_response()
        })
    }

    /// Ends each incident for which `is_over` returns true, among the shared incidents and the incidents of `subject`. Returns the ended
    /// incidents that have to be logged. A shared incident is remembered for a while, in case it recurs.
    #[must_use = "the end of an incident has to be logged"]
    fn end(
        &mut self,
        subject: Option<&Subject>,
        now: Instant,
        mut is_over: impl FnMut(&Cause, &mut Incident) -> bool,
    ) -> Vec<EndedIncident> {
        let mut ended = Vec::new();
        let per_subject = subject.and_then(|subject| self.per_subject.get_mut(subject));
        #[cfg(test)]
        {
            self.scanned_incidents +=
                self.shared.len() + per_subject.as_ref().map_or(0, |per_subject| per_subject.len());
        }
        let mut is_retained = |cause: &Cause, incident: &mut Incident| {
            if let Some(ended_at) = incident.ended_at {
                return now.duration_since(ended_at) < RECURRENCE_WINDOW;
            }
            if !is_over(cause, incident) {
                return true;
            }
            let shared = cause.is_shared();
            if let Some((span, succeeded)) = incident.end(cause, now) {
                let subject = subject.filter(|_| !shared).cloned();
                ended.push(EndedIncident { subject, succeeded, cause: cause.clone(), span });
            }
            shared
        };
        self.shared.retain(&mut is_retained);
        if let Some(per_subject) = per_subject {
            per_subject.retain(is_retained);
            if per_subject.is_empty()
                && let Some(subject) = subject
            {
                self.per_subject.remove(subject);
            }
        }
        for incident in &ended {
            self.rejections.remove(&incident.cause);
        }
        ended
    }
}

#[cfg(test)]
mod tests;
