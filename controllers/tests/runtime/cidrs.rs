//! Tests the ServiceCIDR controller's queue metrics and log lines against a scripted API server.

use std::convert::Infallible;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use kube::client::Body;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use service_controllers::controller::Controller;
use service_controllers::report::metrics::{Metrics, exposition};
use service_controllers::runtime::{Settings, start};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower::service_fn;

type ResponseBody = UnsyncBoxBody<Bytes, Infallible>;

/// The API server's response to a JSON patch whose `test` operation fails.
const PATCH_TEST_FAILED: &str = r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"the server rejected our request due to an error in our request","reason":"Invalid","details":{},"code":422}"#;

fn response(code: u16, body: &str) -> Response<ResponseBody> {
    let body = Full::from(Bytes::from(body.to_owned())).boxed_unsync();
    Response::builder().status(code).body(body).unwrap()
}

/// An API server with ServiceCIDRs that lack their finalizer.
struct Server {
    /// The number of valid ServiceCIDRs (ranges). Each list also contains a ServiceCIDR that cannot be decoded.
    ranges: usize,
    /// Each patch consumes one permit before it gets its response, so a test can hold the responses back.
    patch_permits: Semaphore,
    /// How many patches fail before the first one succeeds. They fail as if another client had just changed the object.
    conflicts: usize,
    patch_count: AtomicUsize,
    /// The time of each list of ServiceCIDRs. These lists fail if `ranges` is zero.
    list_times: Mutex<Vec<Instant>>,
}

impl Server {
    fn new(ranges: usize, patch_permits: usize) -> Arc<Self> {
        Arc::new(Self::with_conflicts(ranges, patch_permits, 0))
    }

    fn with_conflicts(ranges: usize, patch_permits: usize, conflicts: usize) -> Self {
        let (patch_permits, patch_count, list_times) =
            (Semaphore::new(patch_permits), AtomicUsize::new(0), Mutex::default());
        Self { ranges, patch_permits, conflicts, patch_count, list_times }
    }

    fn client(self: &Arc<Self>) -> kube::Client {
        let server = Arc::clone(self);
        let service = service_fn(move |request: Request<Body>| {
            let server = Arc::clone(&server);
            let (method, uri) = (request.method().clone(), request.uri().clone());
            async move { Ok::<_, Infallible>(server.respond(&method, &uri).await) }
        });
        kube::Client::new(service, "default")
    }

    fn range(i: usize) -> String {
        format!(
            r#"{{"metadata":{{"name":"r{i}","uid":"u{i}","resourceVersion":"{i}"}},"spec":{{"cidrs":["10.{i}.0.0/24"]}}}}"#
        )
    }

    async fn respond(&self, method: &Method, uri: &Uri) -> Response<ResponseBody> {
        let (path, query) = (uri.path(), uri.query().unwrap_or_default());
        if *method == Method::PATCH {
            let earlier_patches = self.patch_count.fetch_add(1, Ordering::Relaxed);
            self.patch_permits.acquire().await.unwrap().forget();
            if earlier_patches < self.conflicts {
                return response(422, PATCH_TEST_FAILED);
            }
            let name = path.split('/').nth(5).unwrap();
            return response(200, &Self::range(name[1..].parse().unwrap()));
        }
        if *method == Method::POST {
            return response(201, r#"{"metadata":{"name":"e","uid":"e","resourceVersion":"9"}}"#);
        }
        if query.contains("watch=true") {
            return Response::new(StreamBody::new(futures::stream::pending()).boxed_unsync());
        }
        if path.ends_with("/servicecidrs") {
            self.list_times.lock().push(Instant::now());
            if self.ranges == 0 {
                return response(500, r#"{"kind":"Status","message":"no time","code":500}"#);
            }
            let bad = r#"{"metadata":{"name":"bad","labels":7},"spec":{"cidrs":["10.99.0.0/24"]}}"#;
            let items = (1..=self.ranges).map(Self::range).chain([bad.to_owned()]);
            let items = items.collect::<Vec<_>>().join(",");
            return response(200, &format!(r#"{{"metadata":{{"resourceVersion":"50"}},"items":[{items}]}}"#));
        }
        response(200, r#"{"metadata":{"resourceVersion":"50"},"items":[]}"#)
    }
}

fn settings(metrics: Metrics) -> Settings {
    Settings { controllers: [Controller::Cidrs].into(), metrics, ..Settings::default() }
}

#[tokio::test(start_paused = true)]
async fn queue_metrics_count_the_waiting_ranges() {
    let (server, shutdown, mut registry) = (Server::new(7, 0), CancellationToken::new(), Registry::default());
    let settings = settings(Metrics::register(&mut registry));
    let running = tokio::spawn(start(server.client(), settings, shutdown.clone()));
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
    assert_eq!(server.patch_count.load(Ordering::Relaxed), 5);
    assert_eq!((metric("workqueue_depth"), metric("workqueue_adds_total")), (2, 7));
    assert_eq!(metric("workqueue_queue_duration_seconds_count"), 5);
    assert!(metric("workqueue_longest_running_processor_seconds") >= 2);
    server.patch_permits.add_permits(1000);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(
        server.patch_count.load(Ordering::Relaxed),
        7,
        "each range gets its finalizer, and nothing else is written until the watch delivers that change"
    );
    let adds = metric("workqueue_adds_total");
    assert!(adds >= 7, "{adds}");
    assert_eq!(metric("workqueue_depth"), 0);
    assert_eq!(metric("workqueue_queue_duration_seconds_count"), adds, "every added range was reconciled");
    assert_eq!(metric("workqueue_work_duration_seconds_count"), adds);
    shutdown.cancel();
    running.await.unwrap().unwrap();
}

/// The log lines, each with the time at which it was written.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<(Instant, String)>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().push((Instant::now(), String::from_utf8_lossy(bytes).into_owned()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Captures the log until the guard is dropped.
fn capture_lines() -> (Lines, tracing::subscriber::DefaultGuard) {
    let lines = Lines::default();
    let written = lines.clone();
    let log = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::DEBUG)
        .with_ansi(false)
        .with_writer(move || written.clone())
        .finish();
    (lines, crate::capture_log(log))
}

/// Another leader may add the finalizer first. The API server then rejects our patch. That rejection is harmless and needs no warning.
#[tokio::test(start_paused = true)]
async fn a_conflict_over_the_finalizer_logs_no_warning() {
    let server = Arc::new(Server::with_conflicts(1, 1000, 3));
    let (shutdown, (lines, _log)) = (CancellationToken::new(), capture_lines());
    let running = tokio::spawn(start(server.client(), settings(Metrics::default()), shutdown.clone()));
    tokio::time::sleep(Duration::from_mins(1)).await;
    shutdown.cancel();
    running.await.unwrap().unwrap();
    let lines: Vec<String> = lines.0.lock().iter().map(|(_, line)| line.clone()).collect();
    let is_patch_line = |line: &&String| line.contains("verb=\"patch\"");
    assert_eq!(lines.iter().filter(is_patch_line).count(), 3, "the write is retried: {lines:#?}");
    assert_eq!(server.patch_count.load(Ordering::Relaxed), 4, "the retries stop after a successful write");
    assert!(!lines.iter().filter(is_patch_line).any(|line| line.contains("WARN")), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_watch_is_retried_at_the_logged_time() {
    let (server, shutdown, (lines, _log)) = (Server::new(0, 0), CancellationToken::new(), capture_lines());
    let running = tokio::spawn(start(server.client(), settings(Metrics::default()), shutdown.clone()));
    tokio::time::sleep(Duration::from_mins(2)).await;
    shutdown.cancel();
    running.await.unwrap().unwrap();
    let logged_delays: Vec<(Instant, Duration)> =
        lines.0.lock().iter().filter_map(|(at, line)| parse_retry_delay(*at, line)).collect();
    let list_times = server.list_times.lock().clone();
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
