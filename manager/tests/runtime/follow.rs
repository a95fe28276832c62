//! Tests how a watch recovers from failures, by running it against a scripted API server and checking the events that it delivers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, stream};
use parking_lot::Mutex;
use service_client::api::WatchError;
use service_client::objects::{Lenient, ObjectKind, PodWire, Read, SliceWire, Watched};
use service_client::watch::guard::{Guard, Observer};
use service_client::watch::outage::Outage;
use service_client::watch::stream::{Selectors, WatchEvent, follow};
use tokio::sync::Notify;

use crate::server::{Request, Server, empty_list, event, hang, respond, streamed};

/// An API server that sends a fixed sequence of responses. After the last response, requests hang. A request for the current resource
/// version does not consume a response.
struct Script {
    server: Server,
    exhausted: Arc<Notify>,
}

impl Script {
    fn new(responses: &[(u16, &str)]) -> Self {
        Self::with_current_version(None, responses)
    }

    /// The first request for the server's current resource version gets `version`. After that, the version is `u32::MAX`.
    fn with_current_version(mut version: Option<u32>, responses: &[(u16, &str)]) -> Self {
        let mut replies: VecDeque<_> = responses.iter().map(|(code, body)| respond(*code, body)).collect();
        let exhausted = Arc::new(Notify::new());
        let notify = Arc::clone(&exhausted);
        let server = Server::new(move |request| {
            if request.is_version_check() {
                return empty_list(version.take().unwrap_or(u32::MAX));
            }
            replies.pop_front().unwrap_or_else(|| {
                notify.notify_one();
                hang()
            })
        });
        Self { server, exhausted }
    }

    /// The queries of the lists and watches, without their timeouts.
    fn queries(&self) -> Vec<String> {
        let query = |request: &Request| {
            let kept = request.query().split('&').filter(|part| !part.starts_with("timeoutSeconds"));
            kept.collect::<Vec<_>>().join("&")
        };
        self.server.requests(|request| !request.is_version_check()).iter().map(query).collect()
    }

    async fn follow_pods(&self) -> Vec<String> {
        follow_script::<PodWire>(self).await
    }
}

/// Records the failures that a watch reports.
#[derive(Clone, Default)]
struct FailureRecorder(Arc<Mutex<Vec<String>>>);

impl Observer for FailureRecorder {
    fn on_failure(&self, _: ObjectKind, error: &WatchError, _: Duration) {
        self.0.lock().push(format!("failed: {error}"));
    }
}

/// Runs a watch until the script is exhausted, and returns a description of each event and failure.
async fn follow_script<K: Watched>(script: &Script) -> Vec<String> {
    let observed = FailureRecorder::default();
    let log = Arc::clone(&observed.0);
    let record_event = move |event: WatchEvent<Lenient<K>>| {
        let named = |object: &Lenient<K>, action: &str| match &object.read {
            Read::Unreadable(unreadable) => {
                format!("unreadable {}/{}", unreadable.0.namespace, unreadable.0.name)
            }
            Read::Whole(_) => format!("{action} {}", object.version()),
        };
        log.lock().push(match &event {
            WatchEvent::ListBegins => "list".to_owned(),
            WatchEvent::Restored => "restored".to_owned(),
            WatchEvent::ListEnds => "end".to_owned(),
            WatchEvent::Seen(object) => named(object, "seen"),
            WatchEvent::Gone(object) => named(object, "gone"),
        });
    };
    let guard = Guard::new(K::KIND, Arc::new(observed.clone()));
    let (outage, client) = (Outage::default(), script.server.client());
    let all = Selectors::default();
    tokio::select! {
        () = follow(&client, &guard, &outage, &all, record_event) => {}
        () = script.exhausted.notified() => {}
    }
    let observed = observed.0.lock();
    observed.clone()
}

/// An empty list with a newer resource version than [`EMPTY_LIST`].
const NEWER_EMPTY_LIST: &str = r#"{"metadata":{"resourceVersion":"20"},"items":null}"#;
const EMPTY_LIST: &str = r#"{"metadata":{"resourceVersion":"5"},"items":null}"#;

/// Returns one line of a watch response: an event of the type `kind` for a pod.
fn pod_event(kind: &str, name: &str, version: u32) -> String {
    event(
        kind,
        format!(r#"{{"metadata":{{"name":"{name}","namespace":"n","resourceVersion":"{version}"}}}}"#),
    )
}

#[tokio::test(start_paused = true)]
async fn a_watch_resumes_from_a_paged_list() {
    let script = Script::new(&[
        (
            200,
            r#"{"metadata":{"resourceVersion":"7","continue":"a+b=="},"items":[{"metadata":{"name":"a","resourceVersion":"3"}}]}"#,
        ),
        (
            200,
            r#"{"metadata":{"resourceVersion":"7"},"items":[{"metadata":{"name":"b","resourceVersion":"4"}}]}"#,
        ),
        (200, &(pod_event("ADDED", "c", 8) + &pod_event("DELETED", "a", 9))),
    ]);
    assert_eq!(script.follow_pods().await, ["list", "seen 3", "seen 4", "end", "seen 8", "gone 9"]);
    assert_eq!(
        script.queries(),
        [
            "limit=200",
            "limit=200&continue=a%2Bb%3D%3D",
            "watch=true&allowWatchBookmarks=true&resourceVersion=7",
            "watch=true&allowWatchBookmarks=true&resourceVersion=9",
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_bookmark_only_advances_the_version() {
    let bookmark = r#"{"type":"BOOKMARK","object":{"kind":"Pod","apiVersion":"v1","metadata":{"resourceVersion":"90"},"spec":{"containers":null}}}"#;
    let script = Script::new(&[(200, EMPTY_LIST), (200, &format!("{bookmark}\n"))]);
    assert_eq!(script.follow_pods().await, ["list", "end"]);
    assert_eq!(script.queries().last().unwrap(), "watch=true&allowWatchBookmarks=true&resourceVersion=90");
}

#[tokio::test(start_paused = true)]
async fn an_expired_version_triggers_a_relist() {
    let expired_error =
        r#"{"type":"ERROR","object":{"kind":"Status","code":410,"reason":"Expired","message":"too old"}}"#;
    let script = Script::new(&[
        (200, EMPTY_LIST),
        (200, &format!("{expired_error}\n")),
        (200, EMPTY_LIST),
        (410, r#"{"kind":"Status","code":410,"reason":"Expired","message":"too old as well"}"#),
        (200, EMPTY_LIST),
    ]);
    assert_eq!(
        script.follow_pods().await,
        [
            "list",
            "end",
            "failed: resource version expired: too old",
            "list",
            "end",
            "failed: resource version expired: too old as well",
            "list",
            "end",
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_list_after_an_outage_is_not_delayed() {
    let mut responses = vec![(500, ""); 10];
    responses[0] = (200, EMPTY_LIST);
    responses[9] = (410, r#"{"kind":"Status","code":410,"reason":"Expired","message":"too old"}"#);
    responses.push((200, EMPTY_LIST));
    let script = Script::new(&responses);
    let begun = tokio::time::Instant::now();
    assert_eq!(script.follow_pods().await.last().unwrap(), "end");
    // The backoffs grow from 50 ms to 6.4 s, with up to 25% of jitter. One more backoff would add at least 75% of 12.8 s.
    assert!(begun.elapsed().as_secs() < 17, "{:?}", begun.elapsed());
}

#[rstest::rstest]
#[tokio::test(start_paused = true)]
async fn a_watch_that_keeps_being_rejected_falls_back_to_relisting(#[values(403, 500)] code: u16) {
    let mut responses = vec![(200, EMPTY_LIST)];
    responses.extend([(code, ""); 5]);
    responses.extend([(200, NEWER_EMPTY_LIST), (code, ""), (200, NEWER_EMPTY_LIST)]);
    let observed = Script::new(&responses).follow_pods().await;
    assert_eq!(observed.iter().filter(|event| *event == "end").count(), 3, "{observed:?}");
}

/// The server sends `objects` events on each watch, and an error event `delay` seconds later.
#[rstest::rstest]
#[case::undecryptable(500, 0, 0, true)]
#[case::slow_to_fail(500, 3, 0, true)]
#[case::unavailable(503, 0, 0, true)]
#[case::without_a_code(0, 0, 0, true)]
#[case::throttled(429, 0, 0, false)]
#[case::advancing(500, 3, 1, false)]
#[tokio::test(start_paused = true)]
async fn a_watch_that_cannot_get_past_an_error_event_falls_back_to_lists(
    #[case] code: u16,
    #[case] delay: u64,
    #[case] objects: usize,
    #[case] falls_back: bool,
) {
    let mut version = 5;
    let server = Server::new(move |request| {
        version += 1;
        if !request.is_watch() {
            return empty_list(version);
        }
        let error =
            event("ERROR", serde_json::json!({"kind": "Status", "code": code, "message": "cannot decrypt"}));
        let chunks = [(0, pod_event("ADDED", "a", version).repeat(objects)), (delay, error)];
        streamed(futures::StreamExt::then(stream::iter(chunks), |(delay, chunk)| {
            tokio::time::sleep(Duration::from_secs(delay)).map(|()| Ok(chunk))
        }))
    });
    let script = Script { server, exhausted: Arc::default() };
    tokio::time::timeout(Duration::from_mins(5), script.follow_pods()).await.unwrap_err();
    let relists = script.queries().iter().filter(|query| !query.contains("watch=true")).count() - 1;
    let expected = if falls_back { 8..25 } else { 0..1 };
    assert!(expected.contains(&relists), "{relists} relists");
}

const FIRST_PAGE: (u16, &str) = (200, r#"{"metadata":{"resourceVersion":"7","continue":"x"},"items":[]}"#);
const EXPIRED: (u16, &str) = (410, r#"{"kind":"Status","code":410,"reason":"Expired","message":"old"}"#);
const LIST_EXPIRED: &str = "failed: rejected with code 410: the list expired before it was complete: old";

#[tokio::test(start_paused = true)]
async fn a_list_that_expires_once_is_repeated_with_pages() {
    let cycle = [FIRST_PAGE, EXPIRED, (200, NEWER_EMPTY_LIST), EXPIRED];
    let script = Script::new(&cycle.repeat(2));
    script.follow_pods().await;
    let queries = script.queries();
    assert_eq!([&queries[2], &queries[6]], ["limit=200"; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_list_that_expires_twice_is_repeated_once_without_pages() {
    let script = Script::new(&[FIRST_PAGE, EXPIRED, FIRST_PAGE, EXPIRED, (200, NEWER_EMPTY_LIST), EXPIRED]);
    let observed = script.follow_pods().await;
    assert_eq!(observed[..6], ["list", LIST_EXPIRED, "list", LIST_EXPIRED, "list", "end"]);
    let watch = "watch=true&allowWatchBookmarks=true&resourceVersion=20";
    assert_eq!(script.queries()[2..], ["limit=200", "limit=200&continue=x", "", watch, "limit=200"]);
}

#[rstest::rstest]
#[case::throttled(429, "")]
#[case::timed_out(504, "limit=200")]
#[tokio::test(start_paused = true)]
async fn a_failed_unpaged_list_is_retried_unpaged_only_if_it_was_throttled(
    #[case] code: u16,
    #[case] next: &str,
) {
    let script = Script::new(&[FIRST_PAGE, EXPIRED, FIRST_PAGE, EXPIRED, (code, "")]);
    script.follow_pods().await;
    assert_eq!(script.queries()[4..], ["", next]);
}

#[tokio::test(start_paused = true)]
async fn a_list_restarts_if_it_expires_before_its_first_page() {
    let script = Script::new(&[EXPIRED, EXPIRED, (200, EMPTY_LIST)]);
    let observed = script.follow_pods().await;
    assert_eq!(observed, ["list", LIST_EXPIRED, "list", LIST_EXPIRED, "list", "end"]);
    assert_eq!(script.queries()[..3], ["limit=200"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_very_long_retry_after_is_capped() {
    let long_delay = r#"{"message":"too many","details":{"retryAfterSeconds":1000000000}}"#;
    // The server asks for the delay before a list, between its pages, and on opening a watch.
    let script = Script::new(&[
        (429, long_delay),
        FIRST_PAGE,
        (429, long_delay),
        (200, EMPTY_LIST),
        (503, long_delay),
    ]);
    let begun = tokio::time::Instant::now();
    assert_eq!(script.follow_pods().await.last().unwrap(), "failed: server unavailable: too many");
    assert!(begun.elapsed() < Duration::from_mins(20), "{:?}", begun.elapsed());
    assert!(begun.elapsed() > Duration::from_mins(15), "the server's retry delay applies, up to a limit");
}

#[tokio::test(start_paused = true)]
async fn a_list_retries_only_the_page_that_was_throttled() {
    let script = Script::new(&[
        FIRST_PAGE,
        (429, r#"{"message":"too many","details":{"retryAfterSeconds":30}}"#),
        (429, "Too many requests, please try again later.\n"),
        (200, EMPTY_LIST),
    ]);
    let observed = script.follow_pods().await;
    let failed = |message: &str| format!("failed: server unavailable: {message}");
    let text = "Too many requests, please try again later.";
    assert_eq!(observed, ["list".to_owned(), failed("too many"), failed(text), "end".to_owned()]);
    assert_eq!(script.queries()[1..4], ["limit=200&continue=x"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_failed_watch_is_reported_and_resumes_after_a_backoff() {
    let script = Script::new(&[
        (500, "boom"),
        (200, "no list"),
        (200, EMPTY_LIST),
        (200, "no event\n"),
        (429, r#"{"message":"too many","details":{"retryAfterSeconds":30}}"#),
        (200, ""),
        (200, &pod_event("ADDED", "a", 6)),
    ]);
    let begun = tokio::time::Instant::now();
    let observed = script.follow_pods().await;
    assert_eq!(observed.iter().filter(|event| event.starts_with("failed")).count(), 5, "{observed:?}");
    assert_eq!(observed.last().unwrap(), "seen 6");
    assert!(begun.elapsed().as_secs() >= 30, "the server asked for 30 s");
    let queries = script.queries();
    assert!(queries[3..7].iter().all(|query| query.ends_with("resourceVersion=5")), "{queries:?}");
}

#[tokio::test(start_paused = true)]
async fn an_undecodable_object_is_reported_by_name_and_skipped() {
    let undecodable = r#"{"type":"MODIFIED","object":{"metadata":{"name":"odd","namespace":"n","resourceVersion":"8"},"status":{"conditions":7}}}"#;
    let list = r#"{"metadata":{"resourceVersion":"5"},"items":[{"metadata":{"name":"bad","namespace":"n"},"spec":7},{"metadata":{"name":"a","resourceVersion":"3"}}]}"#;
    let events = format!("{undecodable}\n") + &pod_event("ADDED", "b", 9);
    // The list is requested a second time, to decode each object separately.
    let script = Script::new(&[(200, list), (200, list), (200, &events)]);
    let mut observed = script.follow_pods().await;
    let failure = observed.remove(1);
    assert!(failure.starts_with("failed: invalid response: invalid type: integer `7`"), "{failure}");
    assert_eq!(observed, ["list", "list", "unreadable n/bad", "seen 3", "end", "unreadable n/odd", "seen 9"]);
}

#[tokio::test(start_paused = true)]
async fn an_undecodable_event_is_requested_again_and_reported_by_name() {
    let undecodable = r#"{"type":"MODIFIED","object":{"metadata":{"name":"odd","namespace":"n","resourceVersion":"8"},"status":{"conditions":7}}}"#;
    let events = format!("{undecodable}\n") + &pod_event("ADDED", "b", 9);
    let script = Script::new(&[
        (200, EMPTY_LIST),
        (200, &(pod_event("ADDED", "a", 6) + &events)),
        (200, &events),
        (200, &undecodable.replace('8', "10")),
    ]);
    let mut observed = script.follow_pods().await;
    let failure = observed.remove(3);
    assert!(failure.starts_with("failed: invalid response"), "{failure}");
    assert_eq!(observed, ["list", "end", "seen 6", "unreadable n/odd", "seen 9", "unreadable n/odd"]);
    let queries = script.queries();
    assert!(
        queries[2].ends_with("resourceVersion=6"),
        "the watch resumes from the last decodable event: {queries:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_event_is_decoded_if_its_object_precedes_its_type() {
    let object_first = |kind: &str, version: u32| {
        let metadata = format!(r#"{{"name":"a","namespace":"n","resourceVersion":"{version}"}}"#);
        format!(r#"{{"object":{{"metadata":{metadata}}},"type":"{kind}"}}"#) + "\n"
    };
    let bookmark =
        r#"{"object":{"kind":"Pod","apiVersion":"v1","metadata":{"resourceVersion":"9"}},"type":"BOOKMARK"}"#;
    let expired_error = r#"{"object":{"kind":"Status","code":410,"message":"too old"},"type":"ERROR"}"#;
    let events = object_first("ADDED", 6) + &pod_event("MODIFIED", "a", 7) + &object_first("DELETED", 8);
    let script = Script::new(&[
        (200, EMPTY_LIST),
        (200, &format!("{events}{bookmark}\n")),
        (200, &format!("{expired_error}\n")),
        (200, NEWER_EMPTY_LIST),
    ]);
    let observed = script.follow_pods().await;
    let failed = "failed: resource version expired: too old";
    assert_eq!(observed, ["list", "end", "seen 6", "seen 7", "gone 8", failed, "list", "end"]);
    assert!(script.queries()[2].ends_with("resourceVersion=9"), "the watch resumes from the bookmark");
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_an_invalid_line_and_resumes_from_the_last_event() {
    for line in [
        r#"{"type":"MOVED","object":{}}"#,
        r#"{"object":{},"type":"MOVED"}"#,
        r#"{"type":"ADDED"}"#,
        r#"{"kind":"Pod","metadata":{"name":"a"}}"#,
        "{}",
        "[]",
        "7",
        "<html>",
    ] {
        let next_event = pod_event("ADDED", "b", 7);
        let script = Script::new(&[
            (200, EMPTY_LIST),
            (200, &(pod_event("ADDED", "a", 6) + line + "\n" + &next_event)),
            (200, &next_event),
        ]);
        let observed = script.follow_pods().await;
        assert!(observed[3].starts_with("failed: invalid response: "), "{line}: {observed:?}");
        // After the watch resumes, the server sends the next event again. It does not repeat the invalid line, which was not a watch event.
        assert_eq!(
            observed.iter().filter(|event| !event.starts_with("failed")).collect::<Vec<_>>(),
            ["list", "end", "seen 6", "seen 7"],
            "{line}"
        );
        let queries = script.queries();
        assert!(queries[2].ends_with("resourceVersion=6"), "{line}: {queries:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_ignores_a_truncated_last_line() {
    for truncated in [r#"{"type":"ADDED","obj"#, r#"{"object":{"metadata":{"name":"b""#, r#"{"ty"#] {
        let next_event = pod_event("ADDED", "b", 7);
        let script = Script::new(&[
            (200, EMPTY_LIST),
            (200, &(pod_event("ADDED", "a", 6) + truncated)),
            (200, &next_event),
        ]);
        let observed = script.follow_pods().await;
        assert_eq!(observed, ["list", "end", "seen 6", "seen 7"], "{truncated}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_limits_the_length_of_a_line() {
    let endless = "x".repeat((64 << 20) + 1);
    let script = Script::new(&[(200, EMPTY_LIST), (200, &endless), (200, &pod_event("ADDED", "a", 6))]);
    let observed = script.follow_pods().await;
    assert!(observed[2].ends_with("a watch event exceeds 64 MiB"), "{observed:?}");
    assert_eq!(observed.last().unwrap(), "seen 6");
}

#[tokio::test(start_paused = true)]
async fn an_error_without_a_code_is_reported_by_its_message() {
    let error = |rest: &str| format!(r#"{{"type":"ERROR","object":{{"kind":"Status",{rest}}}}}"#) + "\n";
    let other = error(r#""message":"etcd is unreachable""#);
    let expired_error = error(r#""reason":"Expired","message":"too old""#);
    let empty = r#"{"type":"ERROR","object":{}}"#.to_owned() + "\n";
    let script = Script::new(&[
        (200, EMPTY_LIST),
        (200, &other),
        (200, &pod_event("ADDED", "b", 6)),
        (200, &empty),
        (200, &pod_event("ADDED", "a", 7)),
        (200, &expired_error),
        (200, NEWER_EMPTY_LIST),
    ]);
    let observed = script.follow_pods().await;
    assert!(
        observed.iter().any(|event| event.starts_with("failed") && event.ends_with("etcd is unreachable")),
        "{observed:?}"
    );
    assert!(observed.iter().any(|event| event == "seen 7"), "{observed:?}");
    let expired = "failed: resource version expired: too old";
    assert_eq!(observed[observed.len() - 3..], [expired, "list", "end"], "{observed:?}");
    assert_eq!(observed.iter().filter(|event| **event == expired).count(), 1, "{observed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_response_without_a_version_is_not_an_empty_list() {
    let script = Script::new(&[(200, "{}"), (200, r#"{"kind":"Status","metadata":{}}"#), (200, EMPTY_LIST)]);
    let observed = script.follow_pods().await;
    let failed = "failed: invalid response: the list has no resourceVersion";
    assert_eq!(observed, ["list", failed, "list", failed, "list", "end"]);
}

#[tokio::test(start_paused = true)]
async fn relists_back_off_if_every_version_has_expired() {
    let expired_error = (410, r#"{"kind":"Status","code":410,"reason":"Expired","message":"too old"}"#);
    let script = Script::new(&[(200, EMPTY_LIST), expired_error].repeat(10));
    let begun = tokio::time::Instant::now();
    script.follow_pods().await;
    assert!(
        begun.elapsed().as_secs() >= 15,
        "ten relists took only {:?}, so they did not back off",
        begun.elapsed()
    );
}

/// Returns a list with the resource version `version`. It contains one EndpointSlice, whose resource version is `slice`.
fn slice_list(version: u32, slice: u32, ip: &str) -> String {
    let metadata = format!(
        r#"{{"name":"s","namespace":"n","uid":"u","resourceVersion":"{slice}","labels":{{"kubernetes.io/service-name":"web","endpointslice.kubernetes.io/managed-by":"endpointslice-controller.k8s.io"}}}}"#
    );
    let item =
        format!(r#"{{"metadata":{metadata},"addressType":"IPv4","endpoints":[{{"addresses":["{ip}"]}}]}}"#);
    format!(r#"{{"metadata":{{"resourceVersion":"{version}"}},"items":[{item}]}}"#)
}

#[tokio::test(start_paused = true)]
async fn a_restored_server_is_relisted() {
    let (before, restored) = (slice_list(90, 80, "10.0.0.1"), slice_list(50, 40, "10.0.0.2"));
    let script = Script::with_current_version(Some(50), &[(200, &before), (200, ""), (200, &restored)]);
    let observed = follow_script::<SliceWire>(&script).await;
    assert_eq!(
        observed,
        [
            "list",
            "seen 80",
            "end",
            "failed: connection closed: the watch closed immediately",
            "failed: resource version went back from 90 to 50",
            "list",
            "restored",
            "seen 40",
            "end",
        ]
    );
    // An event with an older resource version may be the only sign of a restore.
    let script = Script::new(&[(200, EMPTY_LIST), (200, &pod_event("ADDED", "a", 4)), (200, EMPTY_LIST)]);
    let observed = script.follow_pods().await;
    let failed = "failed: resource version went back from 5 to 4";
    assert_eq!(observed, ["list", "end", "seen 4", failed, "list", "end"]);
}

#[tokio::test(start_paused = true)]
async fn watches_have_different_timeouts_and_resume_without_a_list() {
    let watch_timeout = |request: &Request| {
        let mut parameters = request.query().split('&');
        let timeout = parameters.find_map(|pair| pair.strip_prefix("timeoutSeconds=")?.parse::<u64>().ok());
        timeout.filter(|_| request.is_watch())
    };
    let server = Server::new(move |request| {
        let body = if request.is_watch() { "" } else { EMPTY_LIST };
        let timeout = tokio::time::sleep(Duration::from_secs(watch_timeout(request).unwrap_or(0)));
        streamed(stream::once(timeout.map(move |()| Ok(body.to_owned()))))
    });
    let (client, outage) = (server.client(), Outage::default());
    let guard = Guard::new(ObjectKind::Pods, Arc::new(()));
    let all = Selectors::default();
    let following = follow::<Lenient<PodWire>>(&client, &guard, &outage, &all, drop);
    tokio::time::timeout(Duration::from_hours(1), following).await.unwrap_err();

    let watches: Vec<_> = server.requests(|_| true)[1..].iter().map(watch_timeout).collect();
    assert!(watches.iter().all(|timeout| matches!(timeout, Some(145..=290))), "{watches:?}");
    assert!(watches.iter().any(|timeout| *timeout != watches[0]), "{watches:?}");
}
