//! Tests the ServiceCIDR controller's queue metrics and log lines against a scripted API server.

use std::time::Duration;

use http::Method;
use prometheus_client::registry::Registry;
use service_client::metrics::exposition;
use service_controller::controller::ControllerId;
use service_controller::report::metrics::Metrics;
use service_controller_manager::controllers::Settings;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::server::{Request, Server, after, empty_list, idle_watch, list, respond};
use crate::setup::{Log, Running, settings};

/// The API server's response to a JSON patch whose `test` operation fails.
const PATCH_TEST_FAILED: &str = r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"the server rejected our request due to an error in our request","reason":"Invalid","details":{},"code":422}"#;

fn range(i: usize) -> String {
    format!(
        r#"{{"metadata":{{"name":"r{i}","uid":"u{i}","resourceVersion":"{i}"}},"spec":{{"cidrs":["10.{i}.0.0/24"]}}}}"#
    )
}

/// An API server with ServiceCIDRs (ranges) that lack their finalizer.
///
/// * A list has `ranges` valid ServiceCIDRs and one that cannot be decoded. It fails if `ranges` is zero.
/// * The first `conflicts` patches fail as if another client had just changed the object.
/// * If there is a `release` token, the responses to patches are held back until it is cancelled.
fn server(ranges: usize, mut conflicts: usize, release: Option<CancellationToken>) -> Server {
    Server::new(move |request| match request.method {
        Method::PATCH if conflicts > 0 => {
            conflicts -= 1;
            respond(422, PATCH_TEST_FAILED)
        }
        Method::PATCH => {
            let name = request.uri.path().split('/').nth(5).unwrap();
            let patched = respond(200, range(name[1..].parse().unwrap()));
            match release.clone() {
                Some(release) => after(release.cancelled_owned(), patched),
                None => patched,
            }
        }
        Method::POST => respond(201, r#"{"metadata":{"name":"e","uid":"e","resourceVersion":"9"}}"#),
        _ if request.is_watch() => idle_watch(),
        _ if request.last_segment() != "servicecidrs" => empty_list(50),
        _ if ranges == 0 => respond(500, r#"{"kind":"Status","message":"no time","code":500}"#),
        _ => {
            let bad = r#"{"metadata":{"name":"bad","labels":7},"spec":{"cidrs":["10.99.0.0/24"]}}"#;
            list(50, &(1..=ranges).map(range).chain([bad.to_owned()]).collect::<Vec<_>>())
        }
    })
}

fn patch_count(server: &Server) -> usize {
    server.requests(|request| request.method == Method::PATCH).len()
}

#[tokio::test(start_paused = true)]
async fn queue_metrics_count_the_waiting_ranges() {
    let (release, mut registry) = (CancellationToken::new(), Registry::default());
    let server = server(7, 0, Some(release.clone()));
    let settings = Settings { metrics: Metrics::register(&mut registry), ..settings(&[ControllerId::Cidrs]) };
    let running = Running::start(server.client(), settings);
    let metric = |series: &str| {
        let series = format!("{series}{{name=\"ipaddresses\"}} ");
        let text = exposition(&registry).unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(&series));
        // Whole seconds are precise enough.
        let whole = value.and_then(|value| value.split('.').next());
        whole.unwrap_or_else(|| panic!("no {series} in {text}")).parse::<u64>().unwrap()
    };
    tokio::time::sleep(Duration::from_secs(3)).await;
    let text = exposition(&registry).unwrap();
    let unreadable = "service_controller_unreadable_objects_total{kind=\"servicecidrs\"} 1";
    assert!(text.contains(unreadable), "an undecodable range is counted, but not reconciled: {text}");
    // Five reconciles wait for the response to a write, and the other two keys wait in the queue.
    assert_eq!(patch_count(&server), 5);
    assert_eq!((metric("workqueue_depth"), metric("workqueue_adds_total")), (2, 7));
    assert_eq!(metric("workqueue_queue_duration_seconds_count"), 5);
    assert!(metric("workqueue_longest_running_processor_seconds") >= 2);
    release.cancel();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(
        patch_count(&server),
        7,
        "each range gets its finalizer, and nothing else is written until the watch delivers that change"
    );
    let adds = metric("workqueue_adds_total");
    assert!(adds >= 7, "{adds}");
    assert_eq!(metric("workqueue_depth"), 0);
    assert_eq!(metric("workqueue_queue_duration_seconds_count"), adds, "every added range was reconciled");
    assert_eq!(metric("workqueue_work_duration_seconds_count"), adds);
    running.stop().await;
}

/// Another leader may add the finalizer first. The API server then rejects our patch. That rejection is harmless and needs no warning.
#[tokio::test(start_paused = true)]
async fn a_conflict_over_the_finalizer_logs_no_warning() {
    let (server, log) = (server(1, 3, None), Log::capture("debug"));
    Running::start(server.client(), settings(&[ControllerId::Cidrs]))
        .stop_after(Duration::from_mins(1))
        .await;
    let lines = log.take();
    let is_patch_line = |line: &&String| line.contains("verb=\"patch\"");
    assert_eq!(lines.iter().filter(is_patch_line).count(), 3, "the write is retried: {lines:#?}");
    assert_eq!(patch_count(&server), 4, "the retries stop after a successful write");
    assert!(!lines.iter().filter(is_patch_line).any(|line| line.contains("WARN")), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_watch_is_retried_at_the_logged_time() {
    let (server, log) = (server(0, 0, None), Log::capture("debug"));
    Running::start(server.client(), settings(&[ControllerId::Cidrs]))
        .stop_after(Duration::from_mins(2))
        .await;
    let logged_delays: Vec<(Instant, Duration)> =
        log.take_timed().iter().filter_map(|(at, line)| parse_retry_delay(*at, line)).collect();
    let is_list = |request: &Request| request.last_segment() == "servicecidrs" && !request.is_watch();
    let list_times: Vec<Instant> = server.requests(is_list).iter().map(|request| request.time).collect();
    assert!(
        list_times.len() > 8 && logged_delays.len() == list_times.len(),
        "{} tries, {} lines",
        list_times.len(),
        logged_delays.len()
    );
    for ((at, wait), next) in logged_delays.iter().zip(&list_times[1..]) {
        let deviation = (*at + *wait).duration_since(*next).max(next.duration_since(*at + *wait));
        // Durations of a second or more are logged to a tenth of a second.
        assert!(
            deviation <= Duration::from_millis(101),
            "the logged delay was {wait:?}, but the actual delay was {:?}",
            next.duration_since(*at)
        );
    }
    let waits: Vec<Duration> = logged_delays.into_iter().map(|(_, wait)| wait).collect();
    assert!(waits[0] < Duration::from_millis(100) && waits[8] > Duration::from_secs(5), "{waits:?}");
}

/// Parses the log line of a failed ServiceCIDR watch. Returns the time of the line and the retry delay that it announces.
fn parse_retry_delay(at: Instant, line: &str) -> Option<(Instant, Duration)> {
    let rest = line.split("watch=\"servicecidrs\"").nth(1)?.split("again=").nth(1)?;
    let text = rest.split_whitespace().next()?;
    let wait = match text.strip_suffix("ms") {
        Some(text) => text.parse::<f64>().unwrap() / 1000.0,
        None => text.strip_suffix('s').unwrap().parse::<f64>().unwrap(),
    };
    Some((at, Duration::from_secs_f64(wait)))
}
