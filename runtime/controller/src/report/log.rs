//! The log lines about failures: what failed, why, and when it is retried.
//!
//! The module `failures` decides which failures are logged, and the module `cause` has the messages. A subject is an operation that can
//! fail, such as a watch or the reconcile of one object. An incident is a series of failures with the same cause.

use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::cause::Cause;
use tokio::time::Instant;

use super::failures::{EndedIncident, Failures, LogAction, Span, Subject};
use super::lines::{Named, line_of};

/// The message for an incident that ends without a successful request.
const NO_LONGER_NEEDED: &str = "the failed request is no longer needed";
const OPTIONAL_DENIED: &str = "missing RBAC permission; only the affected part is off, and if you need it, allow list and watch of this resource in a ClusterRole";

/// The details of a failed request. Fields that are `None` are omitted from the log line.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestDetails<'a> {
    /// What triggered the request.
    pub(crate) trigger: Option<&'a str>,
    /// The API verb.
    pub(crate) verb: Option<&'static str>,
    /// The resource, and the name if it is known.
    pub(crate) object: Option<&'a str>,
}

/// One failed request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure<'a, E> {
    /// The request.
    pub(crate) details: RequestDetails<'a>,
    /// The category of the error.
    pub(crate) cause: &'a Cause,
    /// The server's message, or the error of the connection.
    pub(crate) why: &'a E,
}

/// The log of failures. All controllers of a process share one `FailureLog`, so that an outage is logged once.
#[derive(Debug, Default)]
pub struct FailureLog {
    failures: Mutex<Failures>,
    /// The resources that the process can do without.
    optional: &'static [&'static str],
}

impl FailureLog {
    /// Creates a log that warns only once if the watch of one of these resources is denied.
    #[must_use]
    pub fn with_optional(resources: &'static [&'static str]) -> Self {
        Self { optional: resources, ..Self::default() }
    }

    /// Records failed requests. `retry_in` is the time until they are retried.
    ///
    /// Returns whether the subject needs an Event, which is true at the start of an incident and periodically while the incident lasts.
    pub(crate) fn record_failure<E: Display>(
        &self,
        subject: &Subject,
        failures: &[Failure<'_, E>],
        retry_in: Option<Duration>,
    ) -> bool {
        let causes: Vec<Cause> = failures.iter().map(|failure| failure.cause.clone()).collect();
        let report = self.failures.lock().failed(subject, &causes, Instant::now());
        report.ended.iter().for_each(log_end);
        for (failure, action) in failures.iter().zip(report.log_actions) {
            let (action, message) = self.adjust_if_optional(subject, failure.cause, action);
            log_failure(subject, failure, action, message, retry_in);
        }
        report.needs_event
    }

    /// Returns how a failure is logged, and its message.
    fn adjust_if_optional(
        &self,
        subject: &Subject,
        cause: &Cause,
        action: LogAction,
    ) -> (LogAction, &'static str) {
        let is_optional = matches!(subject, Subject::Watch(resource, _) if self.optional.contains(resource));
        match (cause, action) {
            (Cause::Denied(_), LogAction::Start) if is_optional => (action, OPTIONAL_DENIED),
            (Cause::Denied(_), _) if is_optional => (LogAction::DebugOnly, OPTIONAL_DENIED),
            _ => (action, cause.messages().problem),
        }
    }

    /// Records that a request of a subject succeeded, and nothing is left to retry.
    pub(crate) fn record_success(&self, subject: &Subject) {
        let ended = self.failures.lock().record_success(subject, Instant::now());
        ended.iter().for_each(log_end);
    }

    /// Records that the server has responded, which ends an outage.
    pub(crate) fn record_response(&self) {
        let ended = self.failures.lock().record_response(Instant::now());
        ended.iter().for_each(log_end);
    }

    /// Records that a subject has no more requests to send.
    pub(crate) fn record_idle(&self, subject: &Subject) {
        let ended = self.failures.lock().record_idle(subject, Instant::now());
        ended.iter().for_each(log_end);
    }
}

/// Logs a line about a subject. The arguments are the level, the subject, more fields and the message.
macro_rules! log_about {
    ($level:ident, $subject:expr, [$($more:tt)*], $message:expr) => {{
        let (kind, lease, key) = match $subject {
            Some(Subject::Watch(kind, _)) => (Some(*kind), None, None),
            Some(Subject::Lease(name)) => (None, Some(&**name), None),
            Some(Subject::Key(controller, object)) => (None, None, Some((*controller, object))),
            Some(Subject::Events) | None => (None, None, None),
        };
        let affects = if let Some(Subject::Watch(_, readers)) = $subject { readers.as_deref() } else { None };
        let named = key.map(|(controller, object)| Named::of_object(controller, object)).unwrap_or_default();
        match key {
            Some((controller, _)) => line_of!(
                controller,
                $level,
                controller = controller.name(),
                namespace = named.namespace,
                service = named.service,
                servicecidr = named.servicecidr,
                nodeportrange = named.nodeportrange,
                servicepool = named.servicepool,
                pool = named.pool,
                $($more)*
                "{}",
                $message
            ),
            None => tracing::$level!(watch = kind, affects, lease, $($more)* "{}", $message),
        }
    }};
}

fn log_failure<E: Display>(
    subject: &Subject,
    failure: &Failure<'_, E>,
    action: LogAction,
    message: &str,
    retry_in: Option<Duration>,
) {
    let Failure { details, cause, why } = failure;
    // The log field `again` holds the time until the retry.
    let again = retry_in.map(rounded).map(tracing::field::debug);
    let span = if let LogAction::Reminder(span) = action { Some(span) } else { None };
    macro_rules! log_at {
        ($level:ident) => {
            log_about!(
                $level,
                Some(subject),
                [
                    trigger = details.trigger,
                    verb = details.verb,
                    object = details.object,
                    lacks = cause.missing_permission(),
                    why = %why,
                    again,
                    lasted = span.map(|span| tracing::field::debug(rounded(span.lasted))),
                    tries = span.map(|span| span.tries),
                    affected = span.map(|span| span.affected),
                ],
                message
            )
        };
    }
    match action {
        LogAction::DebugOnly => log_at!(debug),
        LogAction::Start if cause.is_routine() => log_at!(info),
        LogAction::Start | LogAction::Reminder(_) => log_at!(warn),
    }
}

fn log_end(incident: &EndedIncident) {
    let EndedIncident { subject, succeeded, cause, span: Span { lasted, tries, affected } } = incident;
    log_about!(
        info,
        subject.as_ref(),
        [lacked = cause.missing_permission(), lasted = ?rounded(*lasted), tries, affected,],
        if *succeeded { cause.messages().resolved } else { NO_LONGER_NEEDED }
    );
}

/// Rounds down to milliseconds, or to tenths of a second if the time is at least one second.
fn rounded(time: Duration) -> Duration {
    let milliseconds = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(if milliseconds < 1000 { milliseconds } else { milliseconds / 100 * 100 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_denial_of_an_optional_resource_gets_no_reminder() {
        let (log, denied) = (FailureLog::with_optional(&["servicecidrs"]), Cause::Denied("list".into()));
        let reminder = LogAction::Reminder(Span { lasted: Duration::from_mins(5), tries: 9, affected: 1 });
        let action =
            |resource, action| log.adjust_if_optional(&Subject::Watch(resource, None), &denied, action).0;
        assert_eq!(action("servicecidrs", LogAction::Start), LogAction::Start);
        assert_eq!(action("servicecidrs", reminder), LogAction::DebugOnly);
        assert_eq!(action("pods", reminder), reminder);
    }

    #[test]
    fn durations_are_rounded() {
        let text = |micros| format!("{:?}", rounded(Duration::from_micros(micros)));
        assert_eq!(text(49_137), "49ms");
        assert_eq!(text(15_427_508), "15.4s");
        assert_eq!(text(300_000_123), "300s");
    }
}
