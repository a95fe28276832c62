//! The layer between the code under test and the lab. It injects faults, prints the trace and checks each stored revision.
//!
//! The faults imitate those of kube-apiserver. A lagging server delays watches and serves outdated `resourceVersion=0` lists, but its other
//! reads are current.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::StreamExt as _;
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

use super::call::{Call, expired_event, rejection};
use super::history::{Change, History, Objects, array_items};
use super::progress::{Progress, Scope, Work};
use super::published::SERVICE_NAME;

/// The annotation and the finalizer that mutating admission adds.
pub(super) const ADMITTED: &str = "example.com/admitted";
/// The annotation that other clients add.
const NOTE: &str = "example.com/note";
/// How long the code under test may take to notice a restore, counted from the end of any other fault that delays it.
pub(super) const RECOVERY: Duration = Duration::from_secs(30);
/// The namespace of [`TimedFault::SlowNamespace`].
pub(super) const SLOW_NAMESPACE: &str = "kube-public";
/// How many requests for the leader's Lease may fail at random between two renewals. client-go keeps its Lease through that many failures.
const LEASE_FAILURES: u8 = 4;
/// The most requests that one process may send in [`FLOOD_PERIOD`].
const MAX_REQUESTS: usize = 500;
const FLOOD_PERIOD: Duration = Duration::from_secs(10);

/// The invariants of a scenario.
pub(super) trait Invariants: Send {
    /// Checks a revision, which `objects` already includes.
    fn check(&mut self, objects: &Objects, change: &Change) -> Result<(), String>;
    /// Records that the revisions so far were restored from a snapshot.
    fn restored(&mut self) {}
    /// The work that the controllers have yet to do.
    fn pending(&self, objects: &Objects) -> BTreeSet<Work>;
    /// Summarizes an object for the trace.
    fn describe(&self, resource: &str, object: &Value) -> String;
}

/// A fault that lasts for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimedFault {
    /// No request gets through.
    Down,
    /// This process cannot reach the Lease.
    Partition(&'static str),
    /// Half of the requests get 429.
    Throttle,
    /// Every write gets 429, except writes of Leases, which have their own priority level.
    Overload,
    /// Every read of this resource gets this status code.
    Unreadable(&'static str, u16),
    /// Each request for the leader's Lease takes 3.6 s.
    SlowLease,
    /// Every request for the leader's Lease gets 500.
    LeaseOutage,
    /// Admission rejects creates of this resource.
    Reject(&'static str),
    /// Admission takes a second for slices and Endpoints.
    Slow,
    /// Admission takes this long for slices and Endpoints in [`SLOW_NAMESPACE`].
    SlowNamespace(Duration),
    /// Another client changes the object just before half of the writes.
    Conflict,
    /// Half of the writes are stored, but their response is lost.
    LostResponse,
}

#[derive(Clone)]
pub(crate) struct Server(Arc<Mutex<State>>);

pub(super) struct State {
    pub(super) objects: Objects,
    pub(super) invariants: Option<Box<dyn Invariants>>,
    /// Until this time, the code under test may still act on state that a restore discarded. So an earlier violation of the invariants is
    /// printed in the trace, but does not fail the run.
    pub(super) recovered_at: Instant,
    /// When an object last changed. Changes of Leases do not count.
    pub(super) changed_at: Instant,
    /// The number of stored changes and restores. Changes of Leases do not count.
    pub(super) changes: usize,
    /// The number of requests that the code under test has sent, except requests for Leases.
    pub(super) requests: usize,
    pub(super) progress: Progress,
    timed_faults: BTreeMap<TimedFault, Instant>,
    /// When the leader's Lease was last written successfully.
    renewed_at: Option<Instant>,
    /// The number of failures that were injected into requests for the leader's Lease since `renewed_at`.
    lease_failures: u8,
    /// For each lagging process and resource, the revision at which its API server is stuck, and the time at which that server catches up.
    pub(super) lags: BTreeMap<(&'static str, String), (u64, Instant)>,
    /// A restore can *bump* the revision counter: advance it past the discarded revisions. This is the revision after the last bump. As in
    /// etcd, a watch from an earlier revision has expired.
    compacted: u64,
    /// The revision numbers that the server uses twice, because a restore discarded them and did not bump the counter.
    reused: BTreeSet<u64>,
    /// Whether admission adds [`ADMITTED`] to new slices and Endpoints.
    pub(super) adds_metadata: bool,
    /// Whether a policy forbids removing that annotation.
    pub(super) protects_annotation: bool,
    /// The next write whose body contains this text gets 500.
    pub(super) fail_once: Option<String>,
    pub(super) history: History,
    connections: Vec<Arc<Connection>>,
    rng: StdRng,
    started: Instant,
}

/// The state that the server keeps about one process.
pub(crate) struct Connection {
    process: &'static str,
    /// The writes that the process has sent, except writes of Events and Leases.
    pub(crate) writes: Mutex<Vec<String>>,
    /// A token for each watched resource. Cancelling it closes the watch, and later watches get 410 until the process has relisted.
    pub(crate) watches: Mutex<BTreeMap<String, CancellationToken>>,
    /// The resource and revision of each list that the process has not yet followed with a watch. A restore clears these entries.
    lists: Mutex<Vec<(String, u64)>>,
    /// Cancelled when the process is killed. Nothing that it sends arrives after that.
    pub(crate) killed: CancellationToken,
    /// A write that the process abandoned while admission was still within kube-apiserver's time limit.
    pub(super) abandoned: Mutex<Option<String>>,
    /// The arrival times of the process's latest requests.
    recent: Mutex<VecDeque<Instant>>,
}

impl Connection {
    /// Returns whether a watch from this revision continues a list. If so, removes that list from `lists`.
    fn take_list(&self, resource: &str, revision: u64) -> bool {
        let mut lists = self.lists.lock();
        let position = lists.iter().position(|(listed, at)| listed == resource && *at == revision);
        position.map(|position| lists.remove(position)).is_some()
    }

    fn count_request(&self) {
        let mut recent = self.recent.lock();
        recent.push_back(Instant::now());
        while recent.pop_front_if(|sent| sent.elapsed() > FLOOD_PERIOD).is_some() {}
        assert!(
            recent.len() <= MAX_REQUESTS,
            "too many requests: {} sent over {MAX_REQUESTS} in {FLOOD_PERIOD:?}",
            self.process
        );
    }
}

/// Detects that a process abandons a write during admission. Dropping this guard while `line` is still set records the write as abandoned.
struct AdmissionGuard<'a> {
    connection: &'a Connection,
    line: Option<String>,
}

impl Drop for AdmissionGuard<'_> {
    fn drop(&mut self) {
        if let Some(line) = self.line.take() {
            *self.connection.abandoned.lock() = Some(line);
        }
    }
}

/// The response that the client receives.
struct Reply {
    /// A summary of the response, for the trace.
    outcome: String,
    /// Absent if the connection breaks.
    response: Option<Response<Body>>,
}

impl Reply {
    fn rejected(code: u16) -> Self {
        Self { outcome: code.to_string(), response: Some(rejection(code)) }
    }

    fn code(&self) -> Option<u16> {
        self.response.as_ref().map(|response| response.status().as_u16())
    }
}

impl Server {
    pub(crate) fn new(config: LabConfig, seed: u64) -> Self {
        let now = Instant::now();
        let mut state = State {
            objects: Objects::default(),
            invariants: None,
            recovered_at: now,
            changed_at: now,
            changes: 0,
            requests: 0,
            progress: Progress::default(),
            timed_faults: BTreeMap::new(),
            renewed_at: None,
            lease_failures: 0,
            lags: BTreeMap::new(),
            compacted: 0,
            reused: BTreeSet::new(),
            adds_metadata: false,
            protects_annotation: false,
            fail_once: None,
            history: History::new(config),
            connections: Vec::new(),
            rng: StdRng::seed_from_u64(!seed),
            started: now,
        };
        state.observe(None);
        Self(Arc::new(Mutex::new(state)))
    }

    /// Locks and returns the state, after bringing it up to date with all revisions that have been stored so far.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock();
        state.observe(None);
        state
    }

    /// A client without faults, for the test's own requests. It is valid until the next restore.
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
        let connection = Arc::new(Connection {
            process,
            writes: Mutex::default(),
            watches: Mutex::default(),
            lists: Mutex::default(),
            killed: CancellationToken::new(),
            abandoned: Mutex::default(),
            recent: Mutex::default(),
        });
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
        let mut line = format!("{} {} {}", connection.process, call.parts.method, call.parts.uri);
        connection.count_request();
        self.0.lock().requests += usize::from(!call.is_about_lease());
        self.latency().await;
        let delay = self.0.lock().delay(&call);
        if let Some(delay) = delay {
            let mut admitting =
                AdmissionGuard { connection, line: call.writes_endpoints().then(|| line.clone()) };
            sleep(delay).await;
            admitting.line = None;
        }
        if call.is_write() {
            if !matches!(&*call.resource, "events" | "leases") {
                connection.writes.lock().push(line.clone());
            }
            let mut hasher = DefaultHasher::new();
            call.body.hash(&mut hasher);
            line = format!("{line} #{:08x}", hasher.finish() >> 32);
        }
        let work_key = self.state().work_key(&call);
        let renews_lease = call.is_write() && is_for_leader_lease(&call);
        let intercepted = self.state().intercept(connection, &mut call);
        let reply = match intercepted {
            Some(reply) => reply,
            None => self.forward(connection, call).await,
        };
        self.0.lock().trace(format_args!("{line} -> {}", reply.outcome));
        self.0.lock().record_response(reply.code(), work_key, renews_lease);
        self.latency().await;
        reply.response.ok_or_else(|| "connection reset by peer".into())
    }

    async fn forward(&self, connection: &Connection, call: Call) -> Reply {
        let is_watch = call.is_watch();
        let is_lost = call.is_write() && self.0.lock().randomly_affects(TimedFault::LostResponse, &call);
        let router = self.0.lock().history.router.clone();
        if call.is_list() {
            let revision = self.0.lock().history.revision();
            connection.lists.lock().push((call.resource.clone(), revision));
            let mut open = connection.watches.lock();
            let token = open.entry(call.resource.clone()).or_default();
            if token.is_cancelled() {
                *token = CancellationToken::new();
            }
        }
        let request = Request::from_parts(call.parts, Body::from(call.body));
        // Do not yield to other tasks, because `observe` below attributes all new revisions to this request.
        let response = tokio::task::unconstrained(router.oneshot(request)).await.unwrap();
        let outcome = response.status().as_u16().to_string();
        let mut state = self.0.lock();
        state.observe(Some(connection.process));
        if is_lost {
            let response = state.rng.random_bool(0.5).then(|| rejection(504));
            return Reply { outcome: format!("lost {outcome}"), response };
        }
        if !is_watch {
            return Reply { outcome, response: Some(response) };
        }
        let mut open = connection.watches.lock();
        let closed = open.entry(call.resource.clone()).or_default().clone();
        // After a restore, a watch may start from a revision that the server has not reached yet. Such a watch stays open and silent.
        let closed = if closed.is_cancelled() { CancellationToken::new() } else { closed };
        let server = self.clone();
        let resource = call.resource.clone();
        let last_event = futures::stream::once(async move {
            server.0.lock().read_error_code(&resource).map(|_| Ok(expired_event()))
        });
        let server = self.clone();
        let lag = (connection.process, call.resource);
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
        let frames = |body: Body| {
            let events = body.into_data_stream().then(delay).take_until(closed.cancelled_owned());
            events.chain(last_event.filter_map(std::future::ready))
        };
        Reply { outcome, response: Some(response.map(|body| Body::from_stream(frames(body)))) }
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

    /// Restores a snapshot, as etcd does: objects keep their old resource versions, and all watches close. With `bump`, the revision
    /// counter continues above the discarded revisions.
    pub(super) fn restore(&mut self, snapshot: u64, bump: bool, mut invariants: Box<dyn Invariants>) {
        let revision = if bump { self.history.revision() + 10 } else { snapshot };
        // The snapshot keeps the compaction of an earlier restore.
        self.compacted = if bump { revision } else { self.compacted.min(snapshot) };
        if !bump {
            self.reused.extend(snapshot + 1..=self.history.revision());
        }
        self.history = self.history.restored(snapshot, revision);
        self.objects = Objects::default();
        for change in &self.history.changes {
            self.objects.apply(change);
            // Only rebuild the state of the invariants. Each change was already checked when it was first stored.
            let _ = invariants.check(&self.objects, change);
        }
        invariants.restored();
        self.invariants = Some(invariants);
        self.changed_at = Instant::now();
        self.changes += 1;
        self.lags.clear();
        for connection in &self.connections {
            connection.watches.lock().values().for_each(CancellationToken::cancel);
            connection.lists.lock().clear();
        }
    }

    /// Checks the revisions that were stored since the last call. `process` names the process that stored them, if any.
    fn observe(&mut self, process: Option<&str>) {
        for change in self.history.record(process.is_some()) {
            self.objects.apply(&change);
            if change.resource == "leases" {
                continue;
            }
            self.changed_at = Instant::now();
            self.changes += 1;
            let Some(invariants) = &mut self.invariants else { continue };
            let Change { revision, resource, key, new, .. } = &change;
            let summary = new.as_ref().map_or("deleted".to_owned(), |new| invariants.describe(resource, new));
            let checked = invariants
                .check(&self.objects, &change)
                .and_then(|()| check_foreign_metadata_is_kept(&change));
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

    pub(super) fn activate(&mut self, fault: TimedFault, length: Duration) {
        self.timed_faults.insert(fault, Instant::now() + length);
    }

    /// Permits the work in `scope` to be delayed until `until`. During the recovery from a restore, this also prolongs the recovery.
    pub(super) fn allow_delay(&mut self, scope: Scope, until: Instant) {
        self.progress.allow_delay(scope, until);
        if Instant::now() < self.recovered_at {
            self.recovered_at = self.recovered_at.max(until + RECOVERY);
            self.progress.allow_delay(Scope::Everything, self.recovered_at);
        }
    }

    /// Ends the watches of a resource, so that each process has to relist it.
    pub(super) fn expire_watches(&self, resource: &str) {
        for connection in &self.connections {
            connection.watches.lock().get(resource).inspect(|watch| watch.cancel());
        }
    }

    /// Whether the last renewal of the leader's Lease was on time, and no fault affects that Lease.
    pub(super) fn lease_is_healthy(&self) -> bool {
        let is_recent = self.renewed_at.is_some_and(|at| at.elapsed() < Duration::from_millis(2100));
        is_recent && self.lease_failures == 0 && !self.lease_is_disrupted()
    }

    fn lease_is_disrupted(&self) -> bool {
        self.is_active(TimedFault::SlowLease) || self.is_active(TimedFault::LeaseOutage)
    }

    fn active_faults(&self) -> impl Iterator<Item = TimedFault> {
        self.timed_faults.keys().copied().filter(|fault| self.is_active(*fault))
    }

    /// The status code that reads of a resource get, if they fail.
    fn read_error_code(&self, resource: &str) -> Option<u16> {
        self.active_faults().find_map(|fault| match fault {
            TimedFault::Unreadable(name, code) if name == resource => Some(code),
            _ => None,
        })
    }

    /// How long the active faults delay this request, if at all.
    fn delay(&mut self, call: &Call) -> Option<Duration> {
        if is_for_leader_lease(call) && self.is_active(TimedFault::SlowLease) {
            self.lease_failures = LEASE_FAILURES;
            return Some(Duration::from_millis(3600));
        }
        let delays = self.active_faults().filter_map(|fault| match fault {
            TimedFault::Slow => Some(Duration::from_secs(1)),
            TimedFault::SlowNamespace(delay) if call.namespace.as_deref() == Some(SLOW_NAMESPACE) => {
                Some(delay)
            }
            _ => None,
        });
        delays.max().filter(|_| call.writes_endpoints())
    }

    /// The resource and key of the [`Work`] that a write belongs to.
    fn work_key(&self, call: &Call) -> Option<(String, String)> {
        if !call.is_write() || matches!(&*call.resource, "events" | "leases") {
            return None;
        }
        let object = match &call.key {
            Some(key) if call.resource != "endpointslices" && call.namespace.is_some() => {
                return Some((call.resource.clone(), key.clone()));
            }
            Some(key) => self.objects.get(&call.resource, key).cloned().or_else(|| self.last_known(call))?,
            None => Arc::new(call.json()),
        };
        if let Some(parent) = object["spec"]["parentRef"]["name"].as_str() {
            return Some(("services".to_owned(), format!("default/{parent}")));
        }
        let metadata = &object["metadata"];
        let name = metadata["labels"][SERVICE_NAME].as_str().or(metadata["name"].as_str())?;
        let key = call.namespace.as_ref().map_or(name.to_owned(), |namespace| format!("{namespace}/{name}"));
        Some((call.resource.clone(), key))
    }

    /// The last state of the deleted object that a request names.
    fn last_known(&self, call: &Call) -> Option<Arc<Value>> {
        let mut changes = self.history.changes.iter().rev();
        changes
            .find(|change| change.resource == call.resource && Some(&change.key) == call.key.as_ref())?
            .old
            .clone()
    }

    /// Records the status code of a response, which is absent if the connection broke.
    fn record_response(&mut self, code: Option<u16>, work_key: Option<(String, String)>, renews_lease: bool) {
        match (code, work_key) {
            (Some(200..300), _) if renews_lease => {
                self.renewed_at = Some(Instant::now());
                self.lease_failures = 0;
            }
            (Some(200..300 | 429), _) | (_, None) => {}
            (_, Some((resource, key))) => self.progress.write_failed(&resource, key, Instant::now()),
        }
    }

    fn is_active(&self, fault: TimedFault) -> bool {
        self.timed_faults.get(&fault).is_some_and(|until| Instant::now() < *until)
    }

    /// Decides at random whether `fault` affects this request. While the fault is active, the chance is 50%.
    fn randomly_affects(&mut self, fault: TimedFault, call: &Call) -> bool {
        if !(self.is_active(fault) && self.rng.random_bool(0.5)) {
            return false;
        }
        if is_for_leader_lease(call) {
            if self.lease_failures >= LEASE_FAILURES || self.lease_is_disrupted() {
                return false;
            }
            self.lease_failures += 1;
        }
        true
    }

    fn lag(&self, key: &(&'static str, String)) -> Option<(u64, Instant)> {
        self.lags.get(key).copied().filter(|(_, until)| Instant::now() < *until)
    }

    /// Applies the active faults, which may modify the request. Returns a reply if the request must not reach the lab.
    fn intercept(&mut self, connection: &Connection, call: &mut Call) -> Option<Reply> {
        let partitioned = call.is_about_lease() && self.is_active(TimedFault::Partition(connection.process));
        if partitioned || self.is_active(TimedFault::Down) {
            return Some(Reply { outcome: "unreachable".to_owned(), response: None });
        }
        if is_for_leader_lease(call) && self.is_active(TimedFault::LeaseOutage) {
            self.lease_failures = LEASE_FAILURES;
            return Some(Reply::rejected(500));
        }
        let overloaded = call.is_write() && !call.is_about_lease() && self.is_active(TimedFault::Overload);
        if overloaded || self.randomly_affects(TimedFault::Throttle, call) {
            return Some(Reply::rejected(429));
        }
        if let Some(code) = self.read_error_code(&call.resource).filter(|_| !call.is_write()) {
            return Some(Reply::rejected(code));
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
            // A process may watch a resource twice. A relist for one watch must not make the other, outdated watch valid again.
            let compacted = version.is_some_and(|version| (1..self.compacted).contains(&version));
            // After a restore without a bump, the server uses some resource versions a second time. A client that resumes a watch from such
            // a version cannot detect the restore, so the server has to expire the watch.
            let follows_list = version.is_some_and(|version| connection.take_list(&call.resource, version));
            let is_ambiguous = !follows_list && version.is_some_and(|version| self.reused.contains(&version));
            if compacted || ((expired || is_ambiguous) && version <= Some(self.history.revision())) {
                let response = Response::new(expired_event().into());
                return Some(Reply { outcome: "410".to_owned(), response: Some(response) });
            }
        }
        if !call.is_write() {
            return None;
        }
        if self.fail_once.take_if(|text| String::from_utf8_lossy(&call.body).contains(&**text)).is_some() {
            return Some(Reply::rejected(500));
        }
        if let Some(key) = &call.key
            && !call.is_about_lease()
            && self.randomly_affects(TimedFault::Conflict, call)
        {
            self.annotate(&call.resource, key);
        }
        (!self.admit(call)).then(|| Reply::rejected(403))
    }

    /// Runs mutating admission and then validating admission. Returns whether the request is allowed.
    fn admit(&self, call: &mut Call) -> bool {
        if call.parts.method == Method::POST {
            if self.adds_metadata && call.writes_endpoints() {
                let mut object = call.json();
                object["metadata"]["annotations"][ADMITTED] = "true".into();
                object["metadata"]["finalizers"] = json!([ADMITTED]);
                call.body = object.to_string().into();
                call.parts.headers.remove("content-length");
            }
            let rejects = |fault| matches!(fault, TimedFault::Reject(name) if name == call.resource);
            return !self.active_faults().any(rejects);
        }
        let old = call.key.as_ref().and_then(|key| self.objects.get(&call.resource, key));
        let Some(old) = old.filter(|_| {
            self.protects_annotation && call.writes_endpoints() && call.parts.method == Method::PUT
        }) else {
            return true;
        };
        let (old, new) = (&old["metadata"], &call.json()["metadata"]);
        // Let a write with a stale resource version pass, because the API server reports the conflict before it runs admission.
        new["resourceVersion"] != old["resourceVersion"]
            || new["annotations"][ADMITTED] == old["annotations"][ADMITTED]
    }
}

/// Whether a request is for the Lease of leader election, rather than the webhook's Lease.
fn is_for_leader_lease(call: &Call) -> bool {
    call.is_about_lease() && call.key.as_deref() == Some("default/leader")
}

/// Checks that the code under test keeps the annotations and finalizers that other clients have added.
fn check_foreign_metadata_is_kept(change: &Change) -> Result<(), String> {
    let (Some(old), Some(new), true) = (&change.old, &change.new, change.by_code_under_test) else {
        return Ok(());
    };
    let foreign = |object: &Value| {
        let (annotations, finalizers) =
            (&object["metadata"]["annotations"], &object["metadata"]["finalizers"]);
        json!([
            annotations[ADMITTED],
            annotations[NOTE],
            array_items(finalizers).any(|name| name == ADMITTED)
        ])
    };
    let (old, new) = (foreign(old), foreign(new));
    // As in upstream, a mirrored slice copies the annotations of its Endpoints object, so only its finalizer is compared.
    let mirrored = change.new.as_deref().is_some_and(super::published::is_mirrored);
    if old == new || (mirrored && old[2] == new[2]) {
        return Ok(());
    }
    Err(format!(
        "metadata that another client added was lost: {} {} had {old} and has {new}",
        change.resource, change.key
    ))
}
