use super::*;
use crate::controller::Controller;

const PODS: Origin = Origin::Watch("pods", None);
const NODES: Origin = Origin::Watch("nodes", None);

fn key(name: &str) -> Origin {
    Origin::Key(Controller::Slices.into(), ObjectName::new("n", name))
}

fn denied() -> Cause {
    Cause::Denied("create endpointslices.discovery.k8s.io".into())
}

/// A failure tracker whose times are given in seconds since the start of the test.
struct Story {
    failures: Failures,
    begun: Instant,
}

impl Story {
    fn new() -> Self {
        Self { failures: Failures::default(), begun: Instant::now() }
    }

    fn at(&self, seconds: u64) -> Instant {
        self.begun + Duration::from_secs(seconds)
    }

    fn failed(&mut self, seconds: u64, subject: &Origin, cause: Cause) -> FailureReport {
        let now = self.at(seconds);
        self.failures.failed(subject, &[cause], now)
    }

    fn says(&mut self, seconds: u64, subject: &Origin, cause: Cause) -> Line {
        let told = self.failed(seconds, subject, cause);
        assert_eq!(told.over, []);
        told.lines[0]
    }

    fn works(&mut self, seconds: u64, subject: &Origin) -> Vec<Over> {
        let now = self.at(seconds);
        self.failures.works(subject, now)
    }
}

#[test]
fn an_outage_is_logged_once_for_all_subjects_and_its_end_has_the_duration() {
    let mut story = Story::new();
    assert_eq!(story.says(0, &PODS, Cause::Unreachable), Line::Begins);
    for seconds in 1..40 {
        for subject in [&PODS, &NODES, &Origin::Lease("lock".into()), &key("web")] {
            assert_eq!(story.says(seconds, subject, Cause::Unreachable), Line::Quiet);
        }
    }
    let over = story.works(43, &NODES);
    let span = Span { lasted: Duration::from_secs(43), tries: 157, affected: 4 };
    assert_eq!(over, [Over { subject: None, carried_out: true, cause: Cause::Unreachable, span }]);
    assert_eq!(story.works(44, &PODS), []);
    assert_eq!(story.says(200, &PODS, Cause::Unreachable), Line::Begins, "the next one is told again");
}

#[test]
fn an_intermittent_failure_is_logged_once_and_then_summarized() {
    let mut story = Story::new();
    let unwell = || Cause::Unwell("etcdserver: request timed out".into());
    assert_eq!(story.says(0, &key("a"), unwell()), Line::Begins);
    assert_eq!(story.works(1, &key("a")).len(), 1);
    for seconds in (20..300).step_by(20) {
        assert_eq!(story.says(seconds, &key("b"), unwell()), Line::Quiet);
        assert_eq!(story.works(seconds + 1, &key("b")), []);
    }
    let span = Span { lasted: Duration::from_mins(5), tries: 16, affected: 1 };
    assert_eq!(story.says(300, &key("c"), unwell()), Line::Lasts(span));
    assert_eq!(story.works(301, &key("c")), []);
}

#[test]
fn an_outage_soon_after_another_is_logged_if_it_lasts() {
    let mut story = Story::new();
    story.says(0, &PODS, Cause::Unreachable);
    assert_eq!(story.works(5, &PODS).len(), 1);
    assert_eq!(story.says(30, &PODS, Cause::Unreachable), Line::Quiet);
    assert_eq!(story.says(39, &NODES, Cause::Unreachable), Line::Quiet);
    assert_eq!(story.says(40, &PODS, Cause::Unreachable), Line::Begins);
    let over = story.works(70, &PODS);
    assert_eq!((over.len(), over[0].span.lasted), (1, Duration::from_secs(40)));
}

#[test]
fn a_denial_ends_an_outage_and_is_logged_if_it_lasts() {
    let mut story = Story::new();
    story.says(0, &PODS, Cause::Unreachable);
    let denied = Cause::Denied("list nodes".into());
    let told = story.failed(9, &NODES, denied.clone());
    assert_eq!(told.lines, [Line::Quiet], "a server that starts denies every request");
    assert_eq!(told.over.len(), 1);
    assert_eq!(told.over[0].cause, Cause::Unreachable);
    assert_eq!(story.says(19, &NODES, denied), Line::Begins);
}

#[test]
fn a_single_broken_connection_is_not_logged() {
    let mut story = Story::new();
    for seconds in [0, 60, 120] {
        assert_eq!(story.says(seconds, &PODS, Cause::Broken), Line::Quiet);
        assert_eq!(story.works(seconds + 1, &PODS), []);
    }
    assert_eq!(story.says(180, &PODS, Cause::Broken), Line::Quiet);
    assert_eq!(story.says(181, &PODS, Cause::Broken), Line::Begins);
}

#[test]
fn the_end_of_a_routine_failure_is_logged_only_if_it_lasted() {
    let mut story = Story::new();
    assert_eq!(story.says(0, &PODS, Cause::Expired), Line::Begins);
    assert_eq!(story.works(1, &PODS), []);
    assert_eq!(story.says(2, &PODS, Cause::Expired), Line::Begins);
    assert!(matches!(story.says(302, &PODS, Cause::Expired), Line::Lasts(_)));
    assert_eq!(story.works(303, &PODS).len(), 1);
}

#[test]
fn a_lasting_incident_is_logged_again_with_its_totals() {
    let mut story = Story::new();
    assert_eq!(story.says(0, &key("a"), denied()), Line::Begins);
    assert_eq!(story.says(1, &key("b"), denied()), Line::Quiet);
    assert_eq!(story.says(299, &key("a"), denied()), Line::Quiet);
    let span = Span { lasted: Duration::from_mins(5), tries: 4, affected: 2 };
    assert_eq!(story.says(300, &key("b"), denied()), Line::Lasts(span));
    assert_eq!(story.says(301, &key("b"), denied()), Line::Quiet);
    assert_eq!(story.works(400, &key("a")), [], "one of two is not the end");
    assert_eq!(story.works(401, &key("b"))[0].span.affected, 2);
}

#[test]
fn a_new_cause_is_logged_immediately_for_each_subject() {
    let mut story = Story::new();
    let rejected = |text: &str| Cause::Rejected(text.into());
    assert_eq!(story.says(0, &key("a"), rejected("port")), Line::Begins);
    assert_eq!(story.says(1, &key("a"), rejected("port")), Line::Quiet);
    assert_eq!(story.says(2, &key("a"), rejected("zone")), Line::Begins);
    assert_eq!(story.says(3, &key("b"), rejected("name")), Line::Begins);
    assert_eq!(story.says(4, &PODS, Cause::Expired), Line::Begins);
    assert_eq!(story.says(4, &NODES, Cause::Expired), Line::Begins);
    let over = story.works(5, &key("a"));
    assert_eq!((over.len(), &over[0].cause), (1, &rejected("zone")), "the other one was left before");
}

#[test]
fn an_outage_does_not_end_an_earlier_incident() {
    let mut story = Story::new();
    assert_eq!(story.says(0, &key("a"), denied()), Line::Begins);
    assert_eq!(story.says(10, &key("a"), Cause::Unreachable), Line::Begins);
    assert!(!story.failed(20, &key("a"), denied()).news);
    assert_eq!(story.says(21, &key("a"), denied()), Line::Quiet);
}

#[test]
fn concurrent_writes_count_as_one_round() {
    let mut story = Story::new();
    let now = story.begun;
    let causes = [denied(), Cause::Overtaken, denied(), Cause::Overtaken];
    let told = story.failures.failed(&key("a"), &causes, now);
    assert_eq!(told.lines, [Line::Begins, Line::Quiet, Line::Quiet, Line::Quiet]);
    assert!(told.news);
    for _ in 0..6 {
        let told = story.failures.failed(&key("a"), &causes, now);
        assert_eq!(told.lines, [Line::Quiet; 4]);
        assert!(!told.news);
    }
    let told = story.failures.failed(&key("a"), &causes, now);
    assert_eq!(told.lines[1], Line::Begins, "overtaken in eight rounds");
}

#[test]
fn an_event_is_repeated_before_the_previous_one_expires() {
    let mut story = Story::new();
    let mut told = (0..=60).filter(|minute| story.failed(minute * 60, &key("a"), denied()).news);
    assert_eq!((told.next(), told.next(), told.next()), (Some(0), Some(30), Some(60)));
}

#[test]
fn deleting_a_service_does_not_count_as_a_recovery() {
    let mut story = Story::new();
    story.says(0, &key("a"), denied());
    story.says(0, &key("b"), denied());
    story.says(0, &key("b"), Cause::Unreachable);
    let now = story.at(1);
    assert_eq!(story.failures.rests(&key("a"), now), []);
    let moot = story.failures.rests(&key("b"), now);
    assert!(matches!(&moot[..], [Over { carried_out: false, cause: Cause::Denied(_), .. }]), "{moot:?}");
    let over = story.works(2, &PODS);
    assert_eq!((over.len(), &over[0].cause), (1, &Cause::Unreachable), "only an answer ends an outage");
}

#[test]
fn incidents_of_one_subject_are_not_scanned_for_others_and_are_dropped_with_it() {
    const MANY: usize = 1000;
    let mut story = Story::new();
    let names: Vec<String> = (0..MANY).map(|i| format!("web-{i}")).collect();
    for name in &names {
        assert_eq!(story.says(0, &key(name), Cause::Rejected(format!("quota of {name}"))), Line::Begins);
    }
    story.failures.visited = 0;
    assert_eq!(story.works(1, &key("well")), []);
    assert_eq!(story.failures.answered(story.begun), []);
    assert_eq!(story.failures.visited, 0);
    assert_eq!(story.works(1, &key("web-7")).len(), 1);
    assert_eq!(story.failures.visited, 1);
    for name in &names {
        let now = story.at(2);
        let moot = story.failures.rests(&key(name), now);
        assert!(moot.iter().all(|over| !over.carried_out) && moot.len() == usize::from(name != "web-7"));
    }
    assert!(story.failures.own.is_empty() && story.failures.shared.is_empty());
}

#[test]
fn an_incident_is_logged_as_ended_when_its_last_subject_fails_for_another_cause() {
    let mut story = Story::new();
    assert_eq!(story.says(0, &key("a"), denied()), Line::Begins);
    assert_eq!(story.says(0, &key("b"), denied()), Line::Quiet);
    assert_eq!(story.works(1, &key("a")), [], "one of two is not the end");
    let told = story.failed(2, &key("b"), Cause::Rejected("port".into()));
    let span = Span { lasted: Duration::from_secs(2), tries: 2, affected: 2 };
    assert_eq!(told.over, [Over { subject: None, carried_out: true, cause: denied(), span }]);
    assert_eq!(told.lines, [Line::Begins]);
}

#[test]
fn deleted_subjects_are_dropped_during_an_outage() {
    let mut story = Story::new();
    for i in 0..100 {
        let (subject, now) = (key(&format!("web-{i}")), story.at(i));
        story.failed(i, &subject, Cause::Unreachable);
        assert_eq!(story.failures.rests(&subject, now), []);
    }
    assert!(story.failures.shared[&Cause::Unreachable].affected.is_empty());
    assert_eq!(story.works(100, &PODS).len(), 1, "the silence was there until now");
}

#[test]
fn a_policy_that_rejects_many_services_is_logged_once_and_each_service_gets_an_event() {
    let mut story = Story::new();
    let policy = || Cause::Rejected("ValidatingAdmissionPolicy denied request".into());
    assert_eq!(story.says(0, &key("a"), policy()), Line::Begins);
    for name in ["b", "c"] {
        let report = story.failed(1, &key(name), policy());
        assert_eq!((report.lines[0], report.news), (Line::Quiet, true));
    }
    assert_eq!(story.says(300, &key("c"), policy()), Line::Begins, "a reminder");
    assert_eq!(story.says(301, &key("a"), policy()), Line::Quiet);
    assert_eq!(story.works(302, &key("b")), [], "its beginning was not logged");
}
