//! The layer between the product and the lab. It injects faults, prints the trace and checks each stored revision.
//!
//! The faults are those of kube-apiserver. A lagging server delays watches and serves old `resourceVersion=0` lists, but
//! its other reads are current.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use kube::Client;
use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use service_lab_apiserver::server::LabConfig;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tower::{BoxError, ServiceExt as _};

use super::history::{Change, History, Objects, each};

/// The annotation and the finalizer that mutating admission adds.
pub(super) const ADMITTED: &str = "example.com/admitted";
/// The annotation that other clients add.
const NOTE: &str = "example.com/note";

/// What must hold in a scenario.
pub(super) trait Invariants: Send {
    /// Checks a revision, which `objects` already includes.
    fn check(&mut self, objects: &Objects, change: &Change) -> Result<(), String>;
    /// Describes the work that the controllers have yet to do. A description changes when they make progress on it.
    fn pending(&self, objects: &Objects) -> BTreeSet<String>;
    /// Whether work may have to wait for another key, such as one that releases the last value of a pool.
    fn keys_depend_on_each_other(&self) -> bool {
        false
    }
    /// Summarizes an object for the trace.
    fn describe(&self, resource: &str, object: &Value) -> String;
}

/// A fault that lasts for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Window {
    /// No request gets through.
    Down,
    /// This process cannot reach the Lease.
    Partition(&'static str),
    /// Half of the requests get 429.
    Throttle,
    /// Admission rejects creates of this resource.
    Reject(&'static str),
    /// Admission takes a second for slices and Endpoints.
    Slow,
    /// Another client changes the object just before half of the writes.
    Conflict,
    /// Half of the writes are stored, but their response is lost.
    Lost,
}

#[derive(Clone)]
pub(crate) struct Server(Arc<Mutex<State>>);

pub(super) struct State {
    pub(super) objects: Objects,
    pub(super) invariants: Option<Box<dyn Invariants>>,
    /// Until then, the product may still act on the past that a restore discarded, and violations are only traced.
    pub(super) recovered_at: Instant,
    /// When the last change of anything but a Lease was stored.
    pub(super) changed_at: Instant,
    pub(super) windows: BTreeMap<Window, Instant>,
    /// By process and resource, the revision at which its server stopped, and when that catches up.
    pub(super) lags: BTreeMap<(&'static str, String), (u64, Instant)>,
    /// The revision of the last restore with a bump. As in etcd, watches from before it have expired.
    compacted: u64,
    /// Whether admission adds [`ADMITTED`] to new slices and Endpoints.
    pub(super) mutates: bool,
    /// Whether a policy forbids removing that annotation.
    pub(super) protects: bool,
    /// The next write whose body has this text gets 500.
    pub(super) fail_once: Option<String>,
    pub(super) history: History,
    connections: Vec<Arc<Connection>>,
    rng: StdRng,
    started: Instant,
}

/// The server's side of one process.
pub(crate) struct Connection {
    process: &'static str,
    /// Its writes, except of Events and Leases.
    pub(crate) writes: Mutex<Vec<String>>,
    /// By resource. Cancelling a token closes the watch, and later ones get 410 until the process has relisted.
    pub(crate) watches: Mutex<BTreeMap<String, CancellationToken>>,
    /// Cancelled when the process is killed. Nothing that it sends arrives after that.
    pub(crate) killed: CancellationToken,
}

/// A request, by the parts that faults depend on.
struct Call {
    parts: Parts,
    body: Bytes,
    resource: String,
    /// Absent for a collection.
    key: Option<String>,
}

impl Call {
    fn new(parts: Parts, body: Bytes) -> Self {
        let path = parts.uri.path();
        let segments: Vec<&str> =
            path.split('/').skip(if path.starts_with("/apis") { 4 } else { 3 }).collect();
        let (resource, key) = match segments[..] {
            ["namespaces", _, resource] | [resource] => (resource, None),
            ["namespaces", namespace, resource, name, ..] => (resource, Some(format!("{namespace}/{name}"))),
            [resource, name, ..] => (resource, Some(name.to_owned())),
            [] => ("", None),
        };
        Self { resource: resource.to_owned(), key, parts, body }
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.parts.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    fn writes(&self) -> bool {
        self.parts.method != Method::GET
    }

    fn writes_endpoints(&self) -> bool {
        self.writes() && matches!(&*self.resource, "endpoints" | "endpointslices")
    }

    fn is_watch(&self) -> bool {
        self.parameter("watch") == Some("true")
    }

    /// Whether it fills a cache, unlike a list of one object or a selection without pages.
    fn is_list(&self) -> bool {
        let selects = self.parameter("labelSelector").or(self.parameter("fieldSelector")).is_some();
        let is_lookup = self.parameter("limit").map_or(selects, |limit| limit == "1");
        let lists =
            if self.is_watch() { self.parameter("sendInitialEvents") == Some("true") } else { !is_lookup };
        lists && !self.writes() && self.key.is_none()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the simulated admission reads only JSON")
    }
}

fn status(code: u16, reason: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": "injected"})
}

fn rejection(code: u16, reason: &str) -> Response<Body> {
    let response = Response::builder().status(code).header("content-type", "application/json");
    let response = if code == 429 { response.header("retry-after", "1") } else { response };
    response.body(status(code, reason).to_string().into()).unwrap()
}

impl Server {
    pub(crate) fn new(config: LabConfig, seed: u64) -> Self {
        let now = Instant::now();
        let mut state = State {
            objects: Objects::default(),
            invariants: None,
            recovered_at: now,
            changed_at: now,
            windows: BTreeMap::new(),
            lags: BTreeMap::new(),
            compacted: 0,
            mutates: false,
            protects: false,
            fail_once: None,
            history: History::new(config),
            connections: Vec::new(),
            rng: StdRng::seed_from_u64(!seed),
            started: now,
        };
        state.observe(None);
        Self(Arc::new(Mutex::new(state)))
    }

    /// The state, with everything that has been stored so far.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock();
        state.observe(None);
        state
    }

    /// A client without faults, for the test's own requests until the next restore.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.0.lock().history.router.clone(), "default")
    }

    /// Sends a request of a user, and returns the status code and the body.
    pub(super) async fn send(&self, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(&method).uri(path).header("content-type", kind);
        let router = self.state().history.router.clone();
        let response = router.oneshot(request.body(Body::from(body.to_string())).unwrap()).await.unwrap();
        let code = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        self.state().trace(format_args!("user {method} {path} => {code}"));
        (code, serde_json::from_slice(&body).unwrap())
    }

    /// A client for a new process.
    pub(crate) fn connect(&self, process: &'static str) -> (Client, Arc<Connection>) {
        let (writes, watches, killed) = (Mutex::default(), Mutex::default(), CancellationToken::new());
        let connection = Arc::new(Connection { process, writes, watches, killed });
        self.0.lock().connections.push(Arc::clone(&connection));
        let shared = (self.clone(), Arc::clone(&connection));
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let (server, connection) = shared.clone();
            async move {
                let (parts, body) = request.into_parts();
                let call = Call::new(parts, body.collect().await?.to_bytes());
                let response = connection.killed.run_until_cancelled(server.serve(&connection, call)).await;
                response.unwrap_or_else(|| Err("the process was killed".into()))
            }
        });
        (Client::new(service, "default"), connection)
    }

    async fn serve(&self, connection: &Connection, mut call: Call) -> Result<Response<Body>, BoxError> {
        self.latency().await;
        if call.writes_endpoints() && self.0.lock().is_open(Window::Slow) {
            sleep(Duration::from_secs(1)).await;
        }
        let mut line = format!("{} {} {}", connection.process, call.parts.method, call.parts.uri);
        if call.writes() {
            if !matches!(&*call.resource, "events" | "leases") {
                connection.writes.lock().push(line.clone());
            }
            let mut hasher = DefaultHasher::new();
            call.body.hash(&mut hasher);
            line = format!("{line} #{:08x}", hasher.finish() >> 32);
        }
        let intercepted = self.state().intercept(connection, &mut call);
        let (outcome, response) = match intercepted {
            Some(intercepted) => intercepted,
            None => self.forward(connection, call).await,
        };
        self.0.lock().trace(format_args!("{line} -> {outcome}"));
        self.latency().await;
        response.ok_or_else(|| "connection reset by peer".into())
    }

    /// Returns the outcome for the trace, and the response unless it is lost.
    async fn forward(&self, connection: &Connection, call: Call) -> (String, Option<Response<Body>>) {
        let (watches, writes, router) =
            (call.is_watch(), call.writes(), self.0.lock().history.router.clone());
        if call.is_list() {
            let mut open = connection.watches.lock();
            let token = open.entry(call.resource.clone()).or_default();
            if token.is_cancelled() {
                *token = CancellationToken::new();
            }
        }
        let request = Request::from_parts(call.parts, Body::from(call.body));
        // Without a yield, the revisions that follow are those of this request.
        let response = tokio::task::unconstrained(router.oneshot(request)).await.unwrap();
        let (code, mut state) = (response.status().as_u16(), self.0.lock());
        state.observe(Some(connection.process));
        if writes && state.strikes(Window::Lost) {
            return (format!("lost {code}"), state.rng.random_bool(0.5).then(|| rejection(504, "Timeout")));
        }
        if !watches {
            return (code.to_string(), Some(response));
        }
        let mut open = connection.watches.lock();
        let closed = open.entry(call.resource.clone()).or_default().clone();
        // A watch from a revision that a restored server has not reached stays open and silent.
        let closed = if closed.is_cancelled() { CancellationToken::new() } else { closed };
        let (server, lag) = (self.clone(), (connection.process, call.resource));
        let delay = move |frame| {
            let (server, lag) = (server.clone(), lag.clone());
            async move {
                server.latency().await;
                while let Some((_, until)) = server.lag(&lag) {
                    sleep_until(until).await;
                }
                frame
            }
        };
        let frames = |body: Body| body.into_data_stream().then(delay).take_until(closed.cancelled_owned());
        (code.to_string(), Some(response.map(|body| Body::from_stream(frames(body)))))
    }

    fn lag(&self, key: &(&'static str, String)) -> Option<(u64, Instant)> {
        self.0.lock().lag(key)
    }

    /// Varies the order of concurrent responses and watch events.
    async fn latency(&self) {
        let millis = self.0.lock().rng.random_range(1..6);
        sleep(Duration::from_millis(millis)).await;
    }
}

impl State {
    pub(super) fn trace(&self, line: impl Display) {
        println!("{:8.3} {line}", self.started.elapsed().as_secs_f64());
    }

    pub(super) fn put(&mut self, resource: &str, object: Value) {
        self.history.put(resource, object);
        self.observe(None);
    }

    pub(super) fn delete(&mut self, resource: &str, key: &str) {
        self.history.delete(resource, key);
        self.observe(None);
    }

    /// Changes an object, if it exists.
    pub(super) fn edit(&mut self, resource: &str, key: &str, edit: impl FnOnce(&mut Value)) {
        if let Some(mut object) = self.objects.get(resource, key).map(|object| Value::clone(object)) {
            edit(&mut object);
            self.put(resource, object);
        }
    }

    pub(super) fn annotate(&mut self, resource: &str, key: &str) {
        let note = self.history.revision().to_string();
        self.edit(resource, key, |object| object["metadata"]["annotations"][NOTE] = note.into());
    }

    /// Restores a snapshot, as etcd does: objects keep their old resource versions, and all watches end. With `bump`, the
    /// revision continues above the discarded ones.
    pub(super) fn restore(&mut self, snapshot: u64, bump: bool, mut invariants: Box<dyn Invariants>) {
        let revision = if bump { self.history.revision() + 10 } else { snapshot };
        self.compacted = if bump { revision } else { 0 };
        self.history = self.history.restored(snapshot, revision);
        self.objects = Objects::default();
        for change in &self.history.changes {
            self.objects.apply(change);
            // Each of them has been checked before.
            let _ = invariants.check(&self.objects, change);
        }
        (self.invariants, self.changed_at) = (Some(invariants), Instant::now());
        self.lags.clear();
        for connection in &self.connections {
            connection.watches.lock().values().for_each(CancellationToken::cancel);
        }
    }

    /// Checks the revisions since the last call, which `process` stored if it is given.
    fn observe(&mut self, process: Option<&str>) {
        for change in self.history.record(process.is_some()) {
            self.objects.apply(&change);
            if change.resource == "leases" {
                continue;
            }
            self.changed_at = Instant::now();
            let Some(invariants) = &mut self.invariants else { continue };
            let Change { revision, resource, key, new, .. } = &change;
            let summary = new.as_ref().map_or("deleted".to_owned(), |new| invariants.describe(resource, new));
            let checked = invariants.check(&self.objects, &change).and_then(|()| metadata_survives(&change));
            self.trace(format_args!(
                "  r{revision} by {}: {resource} {key} {summary}",
                process.unwrap_or("others")
            ));
            if let Err(violation) = checked {
                assert!(Instant::now() < self.recovered_at, "revision {revision}: {violation}");
                self.trace(format_args!("  tolerated just after a restore: {violation}"));
            }
        }
    }

    fn is_open(&self, window: Window) -> bool {
        self.windows.get(&window).is_some_and(|until| Instant::now() < *until)
    }

    fn strikes(&mut self, window: Window) -> bool {
        self.is_open(window) && self.rng.random_bool(0.5)
    }

    fn lag(&self, key: &(&'static str, String)) -> Option<(u64, Instant)> {
        self.lags.get(key).copied().filter(|(_, until)| Instant::now() < *until)
    }

    /// Changes a request on its way, or returns what the client gets instead of the lab's response.
    fn intercept(
        &mut self,
        connection: &Connection,
        call: &mut Call,
    ) -> Option<(String, Option<Response<Body>>)> {
        let reject = |code: u16, reason| Some((code.to_string(), Some(rejection(code, reason))));
        let partitioned = call.resource == "leases" && self.is_open(Window::Partition(connection.process));
        if partitioned || self.is_open(Window::Down) {
            return Some(("unreachable".to_owned(), None));
        }
        if self.strikes(Window::Throttle) {
            return reject(429, "TooManyRequests");
        }
        let version = call.parameter("resourceVersion").and_then(|version| version.parse::<u64>().ok());
        if call.is_list() {
            let lag = self.lag(&(connection.process, call.resource.clone()));
            if let (Some(0), Some((revision, _)), false) = (version, lag, call.is_watch()) {
                let uri = call.parts.uri.to_string().replace("&resourceVersionMatch=NotOlderThan", "");
                let exact = format!("resourceVersion={revision}&resourceVersionMatch=Exact");
                call.parts.uri = uri.replace("resourceVersion=0", &exact).parse().unwrap();
            }
        } else if call.is_watch() {
            let expired =
                connection.watches.lock().get(&call.resource).is_some_and(CancellationToken::is_cancelled);
            // A process may watch a resource twice, and one relist must not revive the other watch.
            let compacted = version.is_some_and(|version| (1..self.compacted).contains(&version));
            if compacted || (expired && version <= Some(self.history.revision())) {
                let event = json!({"type": "ERROR", "object": status(410, "Expired")});
                return Some(("410".to_owned(), Some(Response::new(format!("{event}\n").into()))));
            }
        }
        if !call.writes() {
            return None;
        }
        if self.fail_once.take_if(|text| String::from_utf8_lossy(&call.body).contains(&**text)).is_some() {
            return reject(500, "InternalError");
        }
        if let Some(key) = &call.key
            && call.resource != "leases"
            && self.strikes(Window::Conflict)
        {
            self.annotate(&call.resource, key);
        }
        if self.admit(call) { None } else { reject(403, "Forbidden") }
    }

    /// Mutating admission, then validating admission.
    fn admit(&self, call: &mut Call) -> bool {
        if call.parts.method == Method::POST {
            if self.mutates && call.writes_endpoints() {
                let mut object = call.json();
                object["metadata"]["annotations"][ADMITTED] = "true".into();
                object["metadata"]["finalizers"] = json!([ADMITTED]);
                call.body = object.to_string().into();
                call.parts.headers.remove("content-length");
            }
            let rejects = |window: &Window| matches!(window, Window::Reject(name) if *name == call.resource);
            return !self.windows.keys().any(|window| rejects(window) && self.is_open(*window));
        }
        let old = call.key.as_ref().and_then(|key| self.objects.get(&call.resource, key));
        let Some(old) =
            old.filter(|_| self.protects && call.writes_endpoints() && call.parts.method == Method::PUT)
        else {
            return true;
        };
        let (old, new) = (&old["metadata"], &call.json()["metadata"]);
        // A conflict is found before admission.
        new["resourceVersion"] != old["resourceVersion"]
            || new["annotations"][ADMITTED] == old["annotations"][ADMITTED]
    }
}

/// The product keeps the annotations and finalizers that others have added.
fn metadata_survives(change: &Change) -> Result<(), String> {
    let (Some(old), Some(new), true) = (&change.old, &change.new, change.by_product) else { return Ok(()) };
    let foreign = |object: &Value| {
        let (annotations, finalizers) =
            (&object["metadata"]["annotations"], &object["metadata"]["finalizers"]);
        json!([annotations[ADMITTED], annotations[NOTE], each(finalizers).any(|name| name == ADMITTED)])
    };
    let (old, new) = (foreign(old), foreign(new));
    // A mirrored slice has the annotations of its Endpoints, as upstream's does.
    let mirrored = change.new.as_deref().is_some_and(super::published::is_mirrored);
    if old == new || (mirrored && old[2] == new[2]) {
        return Ok(());
    }
    Err(format!("metadata of others was lost: {} {} had {old} and has {new}", change.resource, change.key))
}
