//! Shadow mode: the controllers' reads reach the API server, and their writes are recorded and rejected with a 429.
//!
//! A controller plans again about a second after each rejection. A difference is persistent when the controller still
//! attempts the write after the grace period and, for an update, the same field has differed throughout.

mod describe;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::api::WITHHELD;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use kube::Client;
use kube::client::Body;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::Value;
use service_client::protobuf::ContentType;
use service_controllers_runtime::client::WritesWithheld;
use tokio::time::Instant;
use tower::{BoxError, service_fn};

pub use describe::describe;

/// A difference ends when its write has not been attempted for this long.
pub const OVER: Duration = Duration::from_secs(5);
const CONCURRENT_READS: usize = 8;

/// A write that was not sent.
#[derive(Debug, Clone, PartialEq)]
pub struct Withheld {
    /// `POST`, `PUT`, `PATCH` or `DELETE`.
    pub method: Method,
    /// The path of the object, or of the collection for a create.
    pub path: String,
    /// What would have been written.
    pub body: Value,
}

impl Withheld {
    /// Reads the object that the write would change.
    pub async fn live(&self, client: &Client) -> Option<Value> {
        if self.method == Method::POST {
            return None;
        }
        let path = self.path.strip_suffix("/status").unwrap_or(&self.path);
        get(client, path).await
    }

    /// Whether it is about an object in this namespace.
    pub fn is_in(&self, namespace: &str) -> bool {
        self.namespace() == Some(namespace)
    }

    fn namespace(&self) -> Option<&str> {
        self.path.split('/').skip_while(|part| *part != "namespaces").nth(1)
    }
}

#[derive(Debug)]
struct Difference {
    write: Withheld,
    first: Instant,
    last: Instant,
    reported: bool,
    /// Whether the write has changed since it was last compared with the live object.
    replanned: bool,
    /// The field changes common to all comparisons since `first`; `None` before the first comparison.
    fields: Option<BTreeSet<String>>,
    /// For a create, whether its namespace is terminating; `None` until that is read.
    terminating: Option<bool>,
}

impl Difference {
    fn new(write: Withheld, now: Instant) -> Self {
        Self {
            write,
            first: now,
            last: now,
            reported: false,
            replanned: false,
            fields: None,
            terminating: None,
        }
    }

    fn is_update(&self) -> bool {
        matches!(self.write.method, Method::PUT | Method::PATCH)
    }

    fn outlasted(&self, grace: Duration) -> bool {
        self.last.duration_since(self.first) >= grace
    }

    fn needs_comparison(&self, grace: Duration) -> bool {
        self.is_update() && (self.replanned || (self.outlasted(grace) && !self.reported))
    }
}

/// What the controllers would write, and do not.
#[derive(Debug, Default)]
pub struct Differences {
    all: Mutex<BTreeMap<String, Difference>>,
    now: Gauge,
    seen: Counter,
}

impl Differences {
    /// None yet; how many there are is shown in `registry`.
    pub fn register(registry: &mut Registry) -> Arc<Self> {
        let differences = Self::default();
        let help = "Current number of differences between plan and cluster that outlasted the grace period";
        registry.register("service_controller_shadow_differences", help, differences.now.clone());
        let help = "Total number of differences between plan and cluster that outlasted the grace period";
        registry.register("service_controller_shadow_differences_seen", help, differences.seen.clone());
        Arc::new(differences)
    }

    fn note(&self, write: Withheld, now: Instant) {
        let mut all = self.all.lock();
        match all.get_mut(&subject(&write)) {
            Some(known) => {
                known.replanned |= known.write != write;
                (known.write, known.last) = (write, now);
            }
            None => {
                all.insert(subject(&write), Difference::new(write, now));
            }
        }
    }

    /// Compares the updates that have changed, or are about to be reported, with the live objects.
    pub async fn verify(&self, client: &Client, grace: Duration) {
        stream::iter(self.take_unverified(grace))
            .for_each_concurrent(CONCURRENT_READS, |write| async move {
                if let Some(live) = write.live(client).await {
                    self.compare(&write, &live);
                }
            })
            .await;
        self.verify_namespaces(client, grace).await;
    }

    /// The API server rejects creates in a terminating namespace, so no controller could resolve those differences.
    async fn verify_namespaces(&self, client: &Client, grace: Duration) {
        let mut creates: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (subject, known) in self.all.lock().iter() {
            let is_due = known.terminating.is_none() || (known.outlasted(grace) && !known.reported);
            if let Some(namespace) =
                known.write.namespace().filter(|_| is_due && known.write.method == Method::POST)
            {
                creates.entry(namespace.to_owned()).or_default().push(subject.clone());
            }
        }
        stream::iter(creates)
            .for_each_concurrent(CONCURRENT_READS, |(namespace, subjects)| async move {
                let live = get(client, &format!("/api/v1/namespaces/{namespace}")).await;
                let terminating = live.is_some_and(|live| live["metadata"]["deletionTimestamp"].is_string());
                for subject in subjects {
                    if let Some(known) = self.all.lock().get_mut(&subject) {
                        known.terminating = Some(terminating);
                    }
                }
            })
            .await;
    }

    fn take_unverified(&self, grace: Duration) -> Vec<Withheld> {
        let mut writes = Vec::new();
        for difference in self.all.lock().values_mut().filter(|known| known.needs_comparison(grace)) {
            difference.replanned = false;
            writes.push(difference.write.clone());
        }
        writes
    }

    /// Ends a difference if plan and object agree, and restarts it if they now differ only in other fields.
    fn compare(&self, write: &Withheld, live: &Value) {
        let mut timeless = write.clone();
        remove_transition_times(&mut timeless.body);
        let fields: BTreeSet<String> = describe::changed_fields(&timeless, Some(live)).into_iter().collect();
        let mut all = self.all.lock();
        if fields.is_empty() {
            all.remove(&subject(write));
        } else if let Some(known) = all.get_mut(&subject(write)) {
            match &mut known.fields {
                Some(earlier) if earlier.is_disjoint(&fields) => {
                    *earlier = fields;
                    (known.first, known.reported) = (known.last, false);
                }
                Some(earlier) => earlier.retain(|field| fields.contains(field)),
                None => known.fields = Some(fields),
            }
        }
    }

    /// Whether a difference is older than `grace` but has been neither confirmed by another attempt nor ended.
    pub fn any_undecided(&self, grace: Duration, now: Instant) -> bool {
        self.all.lock().values().any(|known| {
            now.duration_since(known.first) >= grace
                && now.duration_since(known.last) < OVER
                && !known.outlasted(grace)
        })
    }

    /// How many there are now, whether they have lasted or not.
    pub fn count(&self) -> usize {
        self.all.lock().len()
    }

    /// Differences that have lasted for `grace` and were not given before.
    pub fn lasting(&self, grace: Duration, now: Instant) -> Vec<Withheld> {
        let mut all = self.all.lock();
        all.retain(|_, difference| now.duration_since(difference.last) < OVER);
        let mut lasting = Vec::new();
        let mut count = 0;
        for difference in
            all.values_mut().filter(|known| known.outlasted(grace) && known.terminating != Some(true))
        {
            count += 1;
            if !std::mem::replace(&mut difference.reported, true) {
                self.seen.inc();
                lasting.push(difference.write.clone());
            }
        }
        self.now.set(count);
        lasting
    }

    /// A client that reads through `client` and withholds what writes. Events are dropped: they are about what is done.
    #[must_use]
    pub fn withhold(self: &Arc<Self>, client: &Client) -> Client {
        let (differences, inner) = (Arc::clone(self), client.clone());
        let service = service_fn(move |request: Request<Body>| {
            let (differences, inner) = (Arc::clone(&differences), inner.clone());
            async move {
                if request.method() == Method::GET {
                    let mut response = inner.send(request).await?;
                    response.extensions_mut().insert(WritesWithheld::default());
                    return Ok(response);
                }
                let (parts, body) = request.into_parts();
                let body: Bytes = body.collect().await?.to_bytes();
                // Differences are computed in JSON, which the controllers send once a read has shown them the extension.
                if ContentType::of(&body) == ContentType::Protobuf {
                    return rejection(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType");
                }
                let path = parts.uri.path().to_owned();
                if !path.ends_with("/events") {
                    let body = serde_json::from_slice(&body).unwrap_or_default();
                    differences.note(Withheld { method: parts.method, path, body }, Instant::now());
                }
                rejection(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests")
            }
        });
        Client::new(service, client.default_namespace())
    }
}

/// Each plan gives a new condition the current time, which would make it look like another difference.
fn remove_transition_times(body: &mut Value) {
    let conditions = body.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        condition.remove("lastTransitionTime");
    }
}

async fn get(client: &Client, path: &str) -> Option<Value> {
    let read = client.request(Request::get(path).body(Vec::new()).ok()?);
    tokio::time::timeout(OVER, read).await.ok()?.ok()
}

/// What a difference is about: the object; for a create without a name, whose slice it would be.
fn subject(write: &Withheld) -> String {
    let of = |pointer: &str| write.body.pointer(pointer).and_then(Value::as_str);
    let owner = of("/metadata/name")
        .or_else(|| of("/metadata/labels/kubernetes.io~1service-name"))
        .or_else(|| of("/metadata/generateName"));
    match owner.filter(|_| write.method == Method::POST) {
        Some(owner) => format!("{} {}/{owner}", write.method, write.path),
        None => format!("{} {}", write.method, write.path),
    }
}

fn rejection(code: StatusCode, reason: &str) -> Result<Response<Body>, BoxError> {
    let status = serde_json::json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": reason, "code": code.as_u16(),
        "message": WITHHELD, "details": {"retryAfterSeconds": 1},
    });
    let response = Response::builder().status(code).header(header::RETRY_AFTER, "1");
    Ok(response
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(status.to_string().into_bytes()))?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn write(path: &str) -> Withheld {
        Withheld { method: Method::PUT, path: path.to_owned(), body: json!({}) }
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_lasts_is_a_difference_and_each_is_one() {
        let differences = Differences::default();
        let grace = Duration::from_secs(10);
        for second in 0..30 {
            differences.note(write("/lasts"), Instant::now());
            if second < 3 {
                differences.note(write("/passes"), Instant::now());
            }
            let lasting = differences.lasting(grace, Instant::now());
            let paths: Vec<&str> = lasting.iter().map(|write| write.path.as_str()).collect();
            assert_eq!(paths, if second == 10 { &["/lasts"][..] } else { &[] }, "{second}");
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!((differences.now.get(), differences.seen.get()), (1, 1));
        tokio::time::advance(OVER).await;
        assert_eq!(differences.lasting(grace, Instant::now()), []);
        assert_eq!(differences.now.get(), 0);
    }

    /// Counts the reports in a minute during which `state` gives each second's planned and live object.
    fn reports(state: impl Fn(u64) -> (Value, Value)) -> u64 {
        let (differences, grace, start) = (Differences::default(), Duration::from_secs(10), Instant::now());
        for second in 0..60 {
            let ((body, live), now) = (state(second), start + Duration::from_secs(second));
            differences.note(Withheld { body, ..write("/slice") }, now);
            for write in differences.take_unverified(grace) {
                differences.compare(&write, &live);
            }
            differences.lasting(grace, now);
        }
        differences.seen.get()
    }

    #[test]
    fn a_series_of_brief_differences_is_not_reported() {
        assert_eq!(reports(|second| (json!({"pod": second + 1}), json!({"pod": second}))), 0);
    }

    #[test]
    fn an_empty_diff_is_not_reported() {
        assert_eq!(reports(|_| (json!({"pod": 1}), json!({"pod": 1}))), 0);
    }

    #[test]
    fn a_persistent_difference_in_a_busy_object_is_reported_once() {
        assert_eq!(
            reports(|second| (json!({"pod": second + 1, "port": 1}), json!({"pod": second, "port": 2}))),
            1
        );
    }

    #[test]
    fn a_single_attempt_does_not_outlast_a_short_grace_period() {
        let (differences, grace, start) = (Differences::default(), Duration::from_secs(1), Instant::now());
        differences.note(write("/once"), start);
        assert_eq!(differences.lasting(grace, start + 2 * grace), []);
        assert!(differences.any_undecided(grace, start + 2 * grace));
        assert!(!differences.any_undecided(grace, start + OVER));
    }

    #[tokio::test]
    async fn a_create_in_a_terminating_namespace_is_not_a_difference() {
        let server = service_fn(|request: Request<Body>| async move {
            let deleted =
                (request.uri().path() == "/api/v1/namespaces/old").then_some("2026-01-01T00:00:00Z");
            let body = json!({"metadata": {"deletionTimestamp": deleted}}).to_string();
            Ok::<_, std::convert::Infallible>(Response::new(Body::from(body.into_bytes())))
        });
        let create = |namespace| Withheld {
            method: Method::POST,
            ..write(&format!("/api/v1/namespaces/{namespace}/endpoints"))
        };
        let (differences, now) = (Differences::default(), Instant::now());
        differences.note(create("old"), now);
        differences.note(create("new"), now);
        differences.verify(&Client::new(server, "default"), Duration::ZERO).await;
        assert_eq!(differences.lasting(Duration::ZERO, now), [create("new")]);
    }

    #[test]
    fn the_namespace_is_that_of_the_object() {
        assert!(write("/api/v1/namespaces/demo/endpoints/hello").is_in("demo"));
        for path in [
            "/api/v1/namespaces/other/endpoints/demo",
            "/apis/networking.k8s.io/v1/servicecidrs/demo",
            "/api/v1/namespaces/demo2/endpoints",
        ] {
            assert!(!write(path).is_in("demo"), "{path}");
        }
    }

    #[tokio::test]
    async fn nothing_that_writes_is_sent() {
        let sent = service_fn(|request: Request<Body>| async move {
            assert_eq!(request.method(), Method::GET);
            Ok::<_, std::convert::Infallible>(Response::new(Body::from(b"{}".to_vec())))
        });
        let differences = Arc::new(Differences::default());
        let client = differences.withhold(&Client::new(sent, "default"));
        for (method, path) in [
            ("GET", "/a"),
            ("POST", "/b"),
            ("PUT", "/b/c"),
            ("PATCH", "/b/c"),
            ("DELETE", "/b/d"),
            ("POST", "/x/events"),
        ] {
            let request =
                Request::builder().method(method).uri(path).body(Body::from(b"{}".to_vec())).unwrap();
            let code = client.send(request).await.unwrap().status().as_u16();
            assert_eq!(code, if method == "GET" { 200 } else { 429 }, "{method} {path}");
        }
        let all = differences.all.lock();
        assert_eq!(
            all.keys().map(String::as_str).collect::<Vec<_>>(),
            ["DELETE /b/d", "PATCH /b/c", "POST /b", "PUT /b/c"]
        );
    }
}
