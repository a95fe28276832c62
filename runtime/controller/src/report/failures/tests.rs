//! Tests which failures are logged. A subject is an operation that can fail, and an incident is a series of failures with one cause.
//!
//! `Cause::ServerError` is a server error, `Cause::Conflict` is a conflict, and `Cause::ConnectionClosed` is a broken connection.

use super::*;
use crate::controller::ControllerId;

const PODS: Subject = Subject::Watch("pods", None);
const NODES: Subject = Subject::Watch("nodes", None);

fn key(name: &str) -> Subject {
    Subject::Key(ControllerId::Slices, ObjectName::new("n", name))
}

fn denied() -> Cause {
    Cause::Denied("create endpointslices.discovery.k8s.io".into())
}

/// A failure tracker whose times are given in seconds since the start of the test.
struct Tracker {
    failures: Failures,
    begun: Instant,
}

impl Tracker {
    fn new() -> Self {
        Self { failures: Failures::default(), begun: Instant::now() }
    }

    fn at(&self, seconds: u64) -> Instant {
        self.begun + Duration::from_secs(seconds)
    }

    fn failed(&mut self, seconds: u64, subject: &Subject, cause: Cause) -> FailureReport {
        let now = self.at(seconds);
        self.failures.failed(subject, &[cause], now)
    }

    fn log_action_for(&mut self, seconds: u64, subject: &Subject, cause: Cause) -> LogAction {
        let report = self.failed(seconds, subject, cause);
        assert_eq!(report.ended, []);
        report.log_actions[0]
    }

    fn record_success(&mut self, seconds: u64, subject: &Subject) -> Vec<EndedIncident> {
        let now = self.at(seconds);
        self.failures.record_success(subject, now)
    }
}

#[test]
fn an_outage_is_logged_once_for_all_subjects_and_its_end_is_logged_with_the_duration() {
    let mut tracker = Tracker::new();
    assert_eq!(tracker.log_action_for(0, &PODS, Cause::Unreachable), LogAction::Start);
    for seconds in 1..40 {
        for subject in [&PODS, &NODES, &Subject::Lease("lock".into()), &key("web")] {
            assert_eq!(tracker.log_action_for(seconds, subject, Cause::Unreachable), LogAction::DebugOnly);
        }
    }
    let ended = tracker.record_success(43, &NODES);
    let span = Span { lasted: Duration::from_secs(43), tries: 157, affected: 4 };
    assert_eq!(ended, [EndedIncident { subject: None, succeeded: true, cause: Cause::Unreachable, span }]);
    assert_eq!(tracker.record_success(44, &PODS), []);
    assert_eq!(
        tracker.log_action_for(200, &PODS, Cause::Unreachable),
        LogAction::Start,
        "the next outage is logged again"
    );
}

#[test]
fn an_intermittent_failure_is_logged_once_and_then_summarized() {
    let mut tracker = Tracker::new();
    let server_error = || Cause::ServerError("etcdserver: request timed out".into());
    assert_eq!(tracker.log_action_for(0, &key("a"), server_error()), LogAction::Start);
    assert_eq!(tracker.record_success(1, &key("a")).len(), 1);
    for seconds in (20..300).step_by(20) {
        assert_eq!(tracker.log_action_for(seconds, &key("b"), server_error()), LogAction::DebugOnly);
        assert_eq!(tracker.record_success(seconds + 1, &key("b")), []);
    }
    let span = Span { lasted: Duration::from_mins(5), tries: 16, affected: 1 };
    assert_eq!(tracker.log_action_for(300, &key("c"), server_error()), LogAction::Reminder(span));
    assert_eq!(tracker.record_success(301, &key("c")), []);
}

#[test]
fn an_outage_soon_after_another_is_logged_if_it_lasts() {
    let mut tracker = Tracker::new();
    tracker.log_action_for(0, &PODS, Cause::Unreachable);
    assert_eq!(tracker.record_success(5, &PODS).len(), 1);
    assert_eq!(tracker.log_action_for(30, &PODS, Cause::Unreachable), LogAction::DebugOnly);
    assert_eq!(tracker.log_action_for(39, &NODES, Cause::Unreachable), LogAction::DebugOnly);
    assert_eq!(tracker.log_action_for(40, &PODS, Cause::Unreachable), LogAction::Start);
    let ended = tracker.record_success(70, &PODS);
    assert_eq!((ended.len(), ended[0].span.lasted), (1, Duration::from_secs(40)));
}

#[test]
fn a_denial_ends_an_outage_and_is_logged_if_it_lasts() {
    let mut tracker = Tracker::new();
    tracker.log_action_for(0, &PODS, Cause::Unreachable);
    let denied = Cause::Denied("list nodes".into());
    let report = tracker.failed(9, &NODES, denied.clone());
    assert_eq!(report.log_actions, [LogAction::DebugOnly], "a starting server denies every request");
    assert_eq!(report.ended.len(), 1);
    assert_eq!(report.ended[0].cause, Cause::Unreachable);
    assert_eq!(tracker.log_action_for(19, &NODES, denied), LogAction::Start);
}

#[test]
fn a_single_broken_connection_is_not_logged() {
    let mut tracker = Tracker::new();
    for seconds in [0, 60, 120] {
        assert_eq!(tracker.log_action_for(seconds, &PODS, Cause::ConnectionClosed), LogAction::DebugOnly);
        assert_eq!(tracker.record_success(seconds + 1, &PODS), []);
    }
    assert_eq!(tracker.log_action_for(180, &PODS, Cause::ConnectionClosed), LogAction::DebugOnly);
    assert_eq!(tracker.log_action_for(181, &PODS, Cause::ConnectionClosed), LogAction::Start);
}

#[test]
fn the_end_of_a_routine_failure_is_logged_only_if_it_lasted() {
    let mut tracker = Tracker::new();
    assert_eq!(tracker.log_action_for(0, &PODS, Cause::Expired), LogAction::Start);
    assert_eq!(tracker.record_success(1, &PODS), []);
    assert_eq!(tracker.log_action_for(2, &PODS, Cause::Expired), LogAction::Start);
    std::assert_matches!(tracker.log_action_for(302, &PODS, Cause::Expired), LogAction::Reminder(_));
    assert_eq!(tracker.record_success(303, &PODS).len(), 1);
}

#[test]
fn a_lasting_incident_is_logged_again_with_its_totals() {
    let mut tracker = Tracker::new();
    assert_eq!(tracker.log_action_for(0, &key("a"), denied()), LogAction::Start);
    assert_eq!(tracker.log_action_for(1, &key("b"), denied()), LogAction::DebugOnly);
    assert_eq!(tracker.log_action_for(299, &key("a"), denied()), LogAction::DebugOnly);
    let span = Span { lasted: Duration::from_mins(5), tries: 4, affected: 2 };
    assert_eq!(tracker.log_action_for(300, &key("b"), denied()), LogAction::Reminder(span));
    assert_eq!(tracker.log_action_for(301, &key("b"), denied()), LogAction::DebugOnly);
    assert_eq!(tracker.record_success(400, &key("a")), [], "another subject is still affected");
    assert_eq!(tracker.record_success(401, &key("b"))[0].span.affected, 2);
}

#[test]
fn a_new_cause_is_logged_immediately_for_each_subject() {
    let mut tracker = Tracker::new();
    let rejected = |text: &str| Cause::Rejected(text.into());
    assert_eq!(tracker.log_action_for(0, &key("a"), rejected("port")), LogAction::Start);
    assert_eq!(tracker.log_action_for(1, &key("a"), rejected("port")), LogAction::DebugOnly);
    assert_eq!(tracker.log_action_for(2, &key("a"), rejected("zone")), LogAction::Start);
    assert_eq!(tracker.log_action_for(3, &key("b"), rejected("name")), LogAction::Start);
    assert_eq!(tracker.log_action_for(4, &PODS, Cause::Expired), LogAction::Start);
    assert_eq!(tracker.log_action_for(4, &NODES, Cause::Expired), LogAction::Start);
    let ended = tracker.record_success(5, &key("a"));
    assert_eq!(
        (ended.len(), &ended[0].cause),
        (1, &rejected("zone")),
        "the incident of the first rejection has already ended"
    );
}

#[test]
fn an_outage_does_not_end_an_earlier_incident() {
    let mut tracker = Tracker::new();
    assert_eq!(tracker.log_action_for(0, &key("a"), denied()), LogAction::Start);
    assert_eq!(tracker.log_action_for(10, &key("a"), Cause::Unreachable), LogAction::Start);
    assert!(!tracker.failed(20, &key("a"), denied()).needs_event);
    assert_eq!(tracker.log_action_for(21, &key("a"), denied()), LogAction::DebugOnly);
}

#[test]
fn failures_of_concurrent_writes_count_as_one_attempt() {
    let mut tracker = Tracker::new();
    let now = tracker.begun;
    let causes = [denied(), Cause::Conflict, denied(), Cause::Conflict];
    let report = tracker.failures.failed(&key("a"), &causes, now);
    assert_eq!(
        report.log_actions,
        [LogAction::Start, LogAction::DebugOnly, LogAction::DebugOnly, LogAction::DebugOnly]
    );
    assert!(report.needs_event);
    for _ in 0..6 {
        let report = tracker.failures.failed(&key("a"), &causes, now);
        assert_eq!(report.log_actions, [LogAction::DebugOnly; 4]);
        assert!(!report.needs_event);
    }
    let report = tracker.failures.failed(&key("a"), &causes, now);
    assert_eq!(report.log_actions[1], LogAction::Start, "the eighth conflict is logged");
}

#[test]
fn an_event_is_repeated_before_the_previous_one_expires() {
    let mut tracker = Tracker::new();
    let mut events = (0..=60).filter(|minute| tracker.failed(minute * 60, &key("a"), denied()).needs_event);
    assert_eq!((events.next(), events.next(), events.next()), (Some(0), Some(30), Some(60)));
}

#[test]
fn deleting_a_service_does_not_count_as_a_recovery() {
    let mut tracker = Tracker::new();
    tracker.log_action_for(0, &key("a"), denied());
    tracker.log_action_for(0, &key("b"), denied());
    tracker.log_action_for(0, &key("b"), Cause::Unreachable);
    let now = tracker.at(1);
    assert_eq!(tracker.failures.record_idle(&key("a"), now), []);
    let abandoned = tracker.failures.record_idle(&key("b"), now);
    std::assert_matches!(&abandoned[..], [EndedIncident { succeeded: false, cause: Cause::Denied(_), .. }]);
    let ended = tracker.record_success(2, &PODS);
    assert_eq!((ended.len(), &ended[0].cause), (1, &Cause::Unreachable), "only a response ends an outage");
}

#[test]
fn a_subject_scans_only_its_own_incidents_and_drops_them_when_idle() {
    const SUBJECTS: usize = 1000;
    let mut tracker = Tracker::new();
    let names: Vec<String> = (0..SUBJECTS).map(|i| format!("web-{i}")).collect();
    for name in &names {
        assert_eq!(
            tracker.log_action_for(0, &key(name), Cause::Rejected(format!("quota of {name}"))),
            LogAction::Start
        );
    }
    tracker.failures.scanned_incidents = 0;
    assert_eq!(tracker.record_success(1, &key("healthy")), []);
    assert_eq!(tracker.failures.record_response(tracker.begun), []);
    assert_eq!(tracker.failures.scanned_incidents, 0);
    assert_eq!(tracker.record_success(1, &key("web-7")).len(), 1);
    assert_eq!(tracker.failures.scanned_incidents, 1);
    for name in &names {
        let now = tracker.at(2);
        let abandoned = tracker.failures.record_idle(&key(name), now);
        assert!(
            abandoned.iter().all(|ended| !ended.succeeded) && abandoned.len() == usize::from(name != "web-7")
        );
    }
    assert!(tracker.failures.per_subject.is_empty() && tracker.failures.shared.is_empty());
}

#[test]
fn an_incident_is_logged_as_ended_when_its_last_subject_fails_for_another_cause() {
    let mut tracker = Tracker::new();
    assert_eq!(tracker.log_action_for(0, &key("a"), denied()), LogAction::Start);
    assert_eq!(tracker.log_action_for(0, &key("b"), denied()), LogAction::DebugOnly);
    assert_eq!(tracker.record_success(1, &key("a")), [], "another subject is still affected");
    let report = tracker.failed(2, &key("b"), Cause::Rejected("port".into()));
    let span = Span { lasted: Duration::from_secs(2), tries: 2, affected: 2 };
    assert_eq!(report.ended, [EndedIncident { subject: None, succeeded: true, cause: denied(), span }]);
    assert_eq!(report.log_actions, [LogAction::Start]);
}

#[test]
fn deleted_subjects_are_dropped_during_an_outage() {
    let mut tracker = Tracker::new();
    for i in 0..100 {
        let (subject, now) = (key(&format!("web-{i}")), tracker.at(i));
        tracker.failed(i, &subject, Cause::Unreachable);
        assert_eq!(tracker.failures.record_idle(&subject, now), []);
    }
    assert!(tracker.failures.shared[&Cause::Unreachable].affected.is_empty());
    assert_eq!(tracker.record_success(100, &PODS).len(), 1, "the outage lasted until this response");
}

#[test]
fn a_policy_that_rejects_many_services_is_logged_once_and_each_service_gets_an_event() {
    let mut tracker = Tracker::new();
    let policy = || Cause::Rejected("ValidatingAdmissionPolicy denied request".into());
    assert_eq!(tracker.log_action_for(0, &key("a"), policy()), LogAction::Start);
    for name in ["b", "c"] {
        let report = tracker.failed(1, &key(name), policy());
        assert_eq!((report.log_actions[0], report.needs_event), (LogAction::DebugOnly, true));
    }
    assert_eq!(
        tracker.log_action_for(300, &key("c"), policy()),
        LogAction::Start,
        "the rejection is logged again after five minutes"
    );
    assert_eq!(tracker.log_action_for(301, &key("a"), policy()), LogAction::DebugOnly);
    assert_eq!(
        tracker.record_success(302, &key("b")),
        [],
        "the end of an incident is logged only if its start was logged"
    );
}
