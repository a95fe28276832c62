//! Tests the log that an operator reads: a lasting failure is logged once, and not again for each retry.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, Uri};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use kube::client::Body;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use service_allocators::PortSharing;
use service_controllers::allocation;
use service_controllers::controller::Controller;
use service_controllers::error::Error;
use service_controllers::lease::Candidate;
use service_controllers::runtime::{Settings, start};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tower::service_fn;
use tracing::subscriber::DefaultGuard;

/// The captured log.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

type ResponseBody = UnsyncBoxBody<Bytes, io::Error>;

/// An API server with one Service that has no slices. It can be made unreachable, or made to reject creates.
#[derive(Default)]
struct Server {
    is_unreachable: AtomicBool,
    denies_writes: AtomicBool,
    /// Whether the server rejects all credentials.
    unauthorized: AtomicBool,
    denies_events: AtomicBool,
    /// Whether this project's CRDs are missing from the server.
    lacks_crds: AtomicBool,
    /// Whether the server rejects every request for Leases.
    denies_leases: AtomicBool,
    /// Whether the Lease exists and names this replica.
    has_lease: AtomicBool,
    /// The items of a list of pods.
    pods: &'static str,
    /// The items of a list of slices.
    slices: &'static str,
    /// Pairs of a URL fragment and a status code. A request whose URL contains a fragment gets the corresponding status code.
    failing: Mutex<Vec<(&'static str, u16)>>,
    events: AtomicUsize,
    watches: AtomicUsize,
    disconnect: tokio::sync::Notify,
}

/// The number of kinds that are watched.
const WATCHED_KINDS: usize = 4;
const SERVICE: &str = r#"{"metadata":{"name":"web","namespace":"n","uid":"u","resourceVersion":"3"},"spec":{"type":"ClusterIP","clusterIP":"10.96.0.9","clusterIPs":["10.96.0.9"],"ipFamilies":["IPv4"],"selector":{"app":"web"},"ports":[{"port":80}]}}"#;
const CIDR: &str =
    r#"{"metadata":{"name":"range","uid":"c","resourceVersion":"4"},"spec":{"cidrs":["10.96.0.0/24"]}}"#;
const CREATED_SLICE: &str = r#"{"metadata":{"name":"web-1","uid":"s","resourceVersion":"7"}}"#;
const SLICES_FORBIDDEN: &str = r#"{"kind":"Status","status":"Failure","reason":"Forbidden","code":403,"message":"endpointslices.discovery.k8s.io is forbidden: User \"u\" cannot create resource \"endpointslices\" in API group \"discovery.k8s.io\" in the namespace \"n\""}"#;

const UNAUTHORIZED: &str =
    r#"{"kind":"Status","status":"Failure","reason":"Unauthorized","code":401,"message":"Unauthorized"}"#;
const EVENTS_FORBIDDEN: &str = r#"{"kind":"Status","status":"Failure","reason":"Forbidden","code":403,"message":"events is forbidden: User \"u\" cannot create resource \"events\" in API group \"\" in the namespace \"n\""}"#;
const CRD_GROUP_PATH: &str = "/apis/service-control-plane.io/";
const NOT_FOUND: &str = r#"{"kind":"Status","status":"Failure","reason":"NotFound","code":404,"message":"the server could not find the requested resource"}"#;
const LEASES_FORBIDDEN: &str = r#"{"kind":"Status","status":"Failure","reason":"Forbidden","code":403,"message":"leases.coordination.k8s.io \"lock\" is forbidden: User \"u\" cannot get resource \"leases\" in API group \"coordination.k8s.io\" in the namespace \"kube-system\""}"#;

impl Server {
    fn respond(self: &Arc<Self>, method: &Method, uri: &Uri) -> io::Result<Response<ResponseBody>> {
        if self.is_unreachable.load(Ordering::Relaxed) {
            return Err(io::Error::other("Connection refused"));
        }
        if let Some((_, code)) = self.failing.lock().iter().find(|(part, _)| uri.to_string().contains(part)) {
            return Ok(Response::builder().status(*code).body(ResponseBody::default()).unwrap());
        }
        let query = uri.query().unwrap_or_default();
        let (code, body) = match *method {
            _ if self.lacks_crds.load(Ordering::Relaxed) && uri.path().contains(CRD_GROUP_PATH) => {
                (404, NOT_FOUND.to_owned())
            }
            _ if self.unauthorized.load(Ordering::Relaxed) => (401, UNAUTHORIZED.to_owned()),
            Method::POST if uri.path().ends_with("/events") && self.denies_events.load(Ordering::Relaxed) => {
                (403, EVENTS_FORBIDDEN.to_owned())
            }
            Method::POST if uri.path().ends_with("/events") => {
                self.events.fetch_add(1, Ordering::Relaxed);
                (201, CREATED_SLICE.to_owned())
            }
            Method::POST if self.denies_writes.load(Ordering::Relaxed) => (403, SLICES_FORBIDDEN.to_owned()),
            Method::POST | Method::PUT => (201, CREATED_SLICE.to_owned()),
            _ if uri.path().contains("/leases") && self.denies_leases.load(Ordering::Relaxed) => {
                (403, LEASES_FORBIDDEN.to_owned())
            }
            _ if uri.path().contains("/leases/") && self.has_lease.load(Ordering::Relaxed) => {
                (200, r#"{"metadata":{"name":"lock"},"spec":{"holderIdentity":"me"}}"#.to_owned())
            }
            _ if uri.path().contains("/leases/") => (404, r#"{"code":404,"reason":"NotFound"}"#.to_owned()),
            _ if uri.path().ends_with("/services/web") => (200, SERVICE.to_owned()),
            _ if uri.path().contains("/ipaddresses/") => (404, NOT_FOUND.to_owned()),
            _ if query.contains("watch=true") => {
                let server = Arc::clone(self);
                server.watches.fetch_add(1, Ordering::Relaxed);
                let disconnect = futures::stream::once(async move {
                    server.disconnect.notified().await;
                    Err::<Frame<Bytes>, _>(io::Error::other("reset"))
                });
                return Ok(Response::new(ResponseBody::new(StreamBody::new(disconnect))));
            }
            _ => {
                let items = match uri.path().rsplit('/').next() {
                    Some("services") => SERVICE,
                    Some("pods") => self.pods,
                    Some("endpointslices") => self.slices,
                    Some("servicecidrs") => CIDR,
                    _ => "",
                };
                (200, format!(r#"{{"metadata":{{"resourceVersion":"5"}},"items":[{items}]}}"#))
            }
        };
        Ok(Response::builder()
            .status(code)
            .body(ResponseBody::new(Full::from(body).map_err(|never| match never {})))
            .unwrap())
    }
}

/// A set of controllers that runs against the scripted server, and its log.
struct Running {
    server: Arc<Server>,
    lines: Lines,
    shutdown: CancellationToken,
    credentials_renewed: Arc<Notify>,
    task: JoinHandle<Result<(), Error>>,
    _log: DefaultGuard,
}

impl Running {
    fn start(server: Server, leader_election: Option<Candidate>) -> Self {
        Self::start_with(server, leader_election, &[])
    }

    /// Runs the EndpointSlice controller and the controllers in `extra_controllers` in the same process.
    fn start_with(
        server: Server,
        leader_election: Option<Candidate>,
        extra_controllers: &[Controller],
    ) -> Self {
        let (server, lines, shutdown) = (Arc::new(server), Lines::default(), CancellationToken::new());
        let written = lines.clone();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .without_time()
            .with_target(false)
            .with_writer(move || written.clone())
            .with_env_filter("info,kube_runtime=warn")
            .finish();
        let log = crate::capture_log(log);
        let shared = Arc::clone(&server);
        let service = service_fn(move |request: Request<Body>| {
            let server = Arc::clone(&shared);
            let (method, uri) = (request.method().clone(), request.uri().clone());
            async move { server.respond(&method, &uri) }
        });
        let (ledger_controllers, extra_controllers): (Vec<Controller>, Vec<Controller>) =
            extra_controllers.iter().partition(|controller| Controller::OF_THE_LEDGER.contains(controller));
        let controllers = extra_controllers.into_iter().chain([Controller::Slices]).collect();
        let settings = Settings { controllers, leader_election, ..Settings::default() };
        let credentials_renewed = Arc::clone(&settings.renewed);
        let client = kube::Client::new(service, "default");
        if !ledger_controllers.is_empty() {
            let ledger = ledger_settings(&settings, &ledger_controllers);
            tokio::spawn(allocation::start(client.clone(), ledger, shutdown.clone()));
        }
        let task = tokio::spawn(start(client, settings, shutdown.clone()));
        Self { server, lines, shutdown, credentials_renewed, task, _log: log }
    }

    /// Waits for `seconds`, and returns the lines that were logged in that time.
    async fn lines_during(&self, seconds: u64) -> Vec<String> {
        self.lines.0.lock().clear();
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        String::from_utf8(self.lines.0.lock().clone()).unwrap().lines().map(ToOwned::to_owned).collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_at_its_start_and_its_end() {
    let run = Running::start(Server::default(), None);
    assert!(run.lines_during(5).await.iter().any(|line| line.contains("wrote slice")));
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("WARN the API server cannot be reached"), "{lines:?}");
    for part in ["Connection refused", "again=", "watch=\""] {
        assert!(lines[0].contains(part), "{part} is not in {lines:?}");
    }
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "the failure is logged again after five minutes: {lines:#?}");
    assert!(lines[0].contains("WARN") && lines[0].contains("lasted=") && lines[0].contains("tries="));
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    let lines = run.lines_during(120).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("INFO the API server can be reached again lasted="), "{lines:?}");
}

#[rstest::rstest]
#[tokio::test(start_paused = true)]
async fn a_list_that_keeps_failing_logs_a_warning(
    #[values(200, 400, 401, 403, 404, 409, 410, 429, 500)] code: u16,
) {
    let run = Running::start(Server { failing: vec![("/pods?", code)].into(), ..Server::default() }, None);
    let lines = run.lines_during(30).await;
    assert!(lines.iter().any(|line| line.contains("WARN") && line.contains("watch=\"pods\"")), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_endpoints_of_a_slice_that_another_client_deleted_first_are_logged_as_removed() {
    let slices = r#"{"metadata":{"name":"mirror","namespace":"n","uid":"m","resourceVersion":"4","labels":{"kubernetes.io/service-name":"web","endpointslice.kubernetes.io/managed-by":"endpointslicemirroring-controller.k8s.io"}},"addressType":"IPv4","endpoints":[{"addresses":["10.9.0.1"],"conditions":{"ready":true}}]}"#;
    let server =
        Server { slices, failing: vec![("/endpointslices/mirror", 404)].into(), ..Server::default() };
    let lines = Running::start_with(server, None, &[Controller::Mirrors]).lines_during(30).await;
    let removals: Vec<_> = lines.iter().filter(|line| line.contains("10.9.0.1 (ready -> absent)")).collect();
    assert_eq!(removals.len(), 1, "{lines:#?}");
    for part in [r#"decision="-1 endpoint""#, "writes=0 failed=1"] {
        assert!(removals[0].contains(part), "{part} is not in {removals:?}");
    }
}

fn ledger_settings(base: &Settings, controllers: &[Controller]) -> allocation::Settings {
    allocation::Settings {
        controllers: controllers.iter().copied().collect(),
        node_ports: "30000-32767".parse().unwrap(),
        sharing: PortSharing::WithinService,
        leadership: base.leadership.clone(),
        kube_api_qps: 0.0,
        kube_api_burst: 0,
        metrics: base.metrics.clone(),
        readiness: base.readiness.clone(),
        repair: allocation::Repair::Report,
        protect: false,
        gauges: allocation::Gauges::register(&mut Registry::default()),
        // `told` holds the listeners that receive the reports of reconciles.
        told: base.told.clone(),
        failures: Arc::clone(&base.failures),
    }
}

/// The endpoint controllers and the ledger's controllers have separate watches, but share one failure log. (The ledger tracks the allocated
/// IP addresses and node ports.)
#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_once_for_all_controllers() {
    let run = Running::start_with(Server::default(), None, &[Controller::Addresses, Controller::NodePorts]);
    run.lines_during(5).await;
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("WARN the API server cannot be reached"), "{lines:?}");
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    let lines = run.lines_during(120).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("INFO the API server can be reached again"), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn a_missing_kind_is_logged_once_and_again_when_it_is_installed() {
    let ledger_controllers = [Controller::Addresses, Controller::NodePorts];
    let run = Running::start_with(
        Server { lacks_crds: true.into(), ..Server::default() },
        None,
        &ledger_controllers,
    );
    let lines = run.lines_during(200).await;
    assert!(
        lines.iter().any(|line| line.contains("wrote slice")),
        "the EndpointSlice controller works without the CRDs: {lines:#?}"
    );
    let count_lines = |lines: &[String], level: &str, needle: &str| {
        let count_for_kind = |kind: &&str| {
            let watch = format!("watch=\"{kind}\"");
            lines.iter().filter(|line| [level, needle, &watch].iter().all(|part| line.contains(part))).count()
        };
        ["nodeports", "nodeportranges", "servicepools"].iter().map(count_for_kind).collect::<Vec<_>>()
    };
    assert_eq!(count_lines(&lines, "WARN", "kubectl apply -k manifests/crds"), [1; 3], "{lines:#?}");
    run.server.lacks_crds.store(false, Ordering::Relaxed);
    let lines = run.lines_during(200).await;
    assert_eq!(count_lines(&lines, "INFO", "the API server now serves"), [1; 3], "{lines:#?}");
    assert_eq!(lines.len(), 3, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_first_response_after_an_outage_ends_the_backoff_of_all_watches() {
    let run = Running::start(Server::default(), None);
    run.lines_during(5).await;
    let watches = || run.server.watches.load(Ordering::Relaxed);
    let initial_watches = watches();
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    run.lines_during(400).await;
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    // An unreachable server is probed every two seconds.
    run.lines_during(3).await;
    assert_eq!(
        (initial_watches, watches() - initial_watches),
        (WATCHED_KINDS, WATCHED_KINDS),
        "every watch has restarted, despite a backoff of up to a minute"
    );
}

#[tokio::test(start_paused = true)]
async fn new_credentials_end_the_backoff_of_all_watches() {
    let run = Running::start(Server::default(), None);
    run.lines_during(5).await;
    let watches = || run.server.watches.load(Ordering::Relaxed);
    let initial_watches = watches();
    run.server.unauthorized.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("does not accept the credentials"), "{lines:?}");
    run.server.unauthorized.store(false, Ordering::Relaxed);
    run.credentials_renewed.notify_one();
    run.lines_during(1).await;
    assert_eq!(watches() - initial_watches, WATCHED_KINDS, "every watch has restarted");
}

#[tokio::test(start_paused = true)]
async fn the_backoff_of_a_watch_is_reset_after_an_outage() {
    let run = Running::start(Server::default(), None);
    run.lines_during(5).await;
    let watches = || run.server.watches.load(Ordering::Relaxed);
    let initial_watches = watches();
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    run.lines_during(400).await;
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    while watches() < initial_watches + WATCHED_KINDS {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Within a second of its recovery, the server is briefly unreachable again.
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    run.lines_during(1).await;
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    run.lines_during(3).await;
    assert_eq!(
        watches(),
        initial_watches + 2 * WATCHED_KINDS,
        "the watches restart without their backoff of up to a minute"
    );
}

#[tokio::test(start_paused = true)]
async fn failed_writes_of_events_are_logged_once() {
    let server = Server { denies_writes: true.into(), denies_events: true.into(), ..Server::default() };
    let run = Running::start(server, None);
    let lines = run.lines_during(100).await;
    let event_lines: Vec<&String> = lines.iter().filter(|line| line.contains("object=\"events\"")).collect();
    assert_eq!(event_lines.len(), 1, "{lines:#?}");
    assert!(
        event_lines[0].contains("WARN missing RBAC permission")
            && event_lines[0].contains("lacks=\"create events\"")
    );
}

#[tokio::test(start_paused = true)]
async fn a_successful_reconnect_is_not_logged() {
    let run = Running::start(Server::default(), None);
    run.lines_during(5).await;
    run.server.disconnect.notify_waiters();
    assert_eq!(run.lines_during(20).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_write_is_logged_in_one_line() {
    let run = Running::start(Server { denies_writes: true.into(), ..Server::default() }, None);
    let lines = run.lines_during(100).await;
    let is_startup_line = |line: &str| line.contains("caches") || line.contains("started to publish pods");
    let lines: Vec<_> =
        lines.iter().filter(|line| line.contains("slice") && !is_startup_line(line)).collect();
    assert_eq!(lines.len(), 2, "{lines:#?}");
    assert!(lines[1].contains("state=\"down\""), "a Service without a slice is down: {lines:#?}");
    for part in [
        "WARN missing RBAC permission",
        "controller=\"endpointslice-controller\" namespace=\"n\" service=\"web\" trigger=\"start of the controller\"",
        "verb=\"create\" object=\"endpointslices\" lacks=\"create endpointslices.discovery.k8s.io\"",
        "why=rejected with code 403",
        "again=",
    ] {
        assert!(lines[0].contains(part), "{part} is not in {lines:?}");
    }
    assert_eq!(run.server.events.load(Ordering::Relaxed), 1, "the Service gets one Event");
    run.server.denies_writes.store(false, Ordering::Relaxed);
    let lines = run.lines_during(100).await;
    assert!(lines[0].contains("wrote slice") && lines[0].contains("slices=\"web-1\""), "{lines:#?}");
    assert!(lines[1].contains("the RBAC permission was granted"), "{lines:#?}");
    assert_eq!(lines.len(), 2, "{lines:#?}");
}

fn candidate() -> Candidate {
    Candidate {
        namespace: "kube-system".into(),
        name: "lock".into(),
        identity: "me".into(),
        duration: Duration::from_secs(15),
        renew_deadline: Duration::from_secs(10),
        retry_period: Duration::from_secs(2),
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_to_acquire_the_lease_is_logged_once() {
    let run = Running::start(Server { denies_leases: true.into(), ..Server::default() }, Some(candidate()));
    let lines = run.lines_during(100).await;
    assert_eq!(lines.len(), 2, "{lines:#?}");
    assert!(lines[0].contains("caches are filled"), "{lines:?}");
    assert!(lines[1].contains("lease=\"lock\" verb=\"take\"") && lines[1].contains("again=2s"), "{lines:?}");
    run.server.denies_leases.store(false, Ordering::Relaxed);
    let lines = run.lines_during(3).await;
    assert!(
        lines[0].contains("the RBAC permission was granted") && lines[1].contains("leading"),
        "{lines:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_unfilled_caches_does_not_take_the_lease() {
    let run = Running::start(Server { is_unreachable: true.into(), ..Server::default() }, Some(candidate()));
    let lines = run.lines_during(100).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("watch=\"services\""), "the Lease is not requested: {lines:?}");
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    let lines = run.lines_during(100).await;
    let parts =
        ["can be reached again", "caches are filled", "leading", "started to publish pods", "wrote slice"];
    for (line, part) in lines.iter().zip(parts) {
        assert!(line.contains(part), "{part}: {lines:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_reach_the_server_logs_why_it_exits() {
    let mut run = Running::start(Server::default(), Some(candidate()));
    run.lines_during(5).await;
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    let lines = run.lines_during(30).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("cannot be reached"), "{lines:?}");
    let error = (&mut run.task).await.unwrap().unwrap_err().to_string();
    assert!(error.contains("kube-system/lock was lost: it was not renewed within 10s"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_is_logged_periodically_and_its_end_immediately() {
    let run = Running::start(Server::default(), None);
    run.lines_during(5).await;
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    let lines = run.lines_during(3600).await;
    assert!(lines[0].contains("the API server cannot be reached"), "{lines:?}");
    assert!(lines[1..].iter().all(|line| line.contains("lasted=")), "{lines:?}");
    assert!((8..=13).contains(&lines.len()), "one line every five minutes: {lines:?}");
    let watches = run.server.watches.load(Ordering::Relaxed);
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    let lines = run.lines_during(5).await;
    let [line] = &lines[..] else { panic!("{lines:?}") };
    // The logged duration can be just under an hour, because the first failure occurs about 50 ms (a random backoff) after the disconnect.
    let lasted_an_hour = line.contains("lasted=360") || line.contains("lasted=3599.9s");
    assert!(line.contains("can be reached again") && lasted_an_hour, "{line}");
    let reopened = run.server.watches.load(Ordering::Relaxed) - watches;
    assert_eq!(reopened, WATCHED_KINDS, "all watches are open again");
}

fn count(lines: &[String], needle: &str) -> usize {
    lines.iter().filter(|line| line.contains(needle)).count()
}

#[tokio::test(start_paused = true)]
async fn the_cidr_controller_starts_once_servicecidrs_and_ipaddresses_are_served() {
    let failing = vec![("/ipaddresses", 404), ("/servicecidrs", 404)].into();
    let run = Running::start_with(Server { failing, ..Server::default() }, None, &[Controller::Cidrs]);
    let lines = run.lines_during(200).await;
    assert_eq!([count(&lines, "needs Kubernetes 1.33"), count(&lines, "wrote slice")], [2, 1], "{lines:#?}");
    run.server.failing.lock().pop();
    let lines = run.lines_during(400).await;
    assert_eq!(count(&lines, "now serves ServiceCIDR"), 1, "{lines:#?}");
    assert_eq!(count(&lines, "service-cidr-controller") + count(&lines, "does not serve"), 0, "{lines:#?}");
    run.server.failing.lock().clear();
    assert_ne!(count(&run.lines_during(35).await, "service-cidr-controller"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_standby_with_a_stale_cache_waits_before_it_takes_a_free_lease() {
    let run = Running::start(Server { denies_leases: true.into(), ..Server::default() }, Some(candidate()));
    run.lines_during(5).await;
    run.server.failing.lock().push(("/pods", 500));
    run.server.disconnect.notify_waiters();
    run.server.denies_leases.store(false, Ordering::Relaxed);
    assert_eq!(
        count(&run.lines_during(4).await, "leading"),
        0,
        "the standby leaves the Lease free for two retry periods"
    );
    assert_eq!(count(&run.lines_during(4).await, "leading"), 1);
}

#[rstest::rstest]
#[tokio::test(start_paused = true)]
async fn a_leader_with_a_stale_cache_keeps_leading(#[values(403, 429, 500)] code: u16) {
    let run = Running::start(Server { has_lease: true.into(), ..Server::default() }, Some(candidate()));
    run.lines_during(5).await;
    run.server.failing.lock().push(("/pods", code));
    run.server.disconnect.notify_waiters();
    let lines = run.lines_during(200).await;
    assert!(!run.task.is_finished());
    assert_eq!(count(&lines, r#"watch="pods" affects="endpointslice-controller""#), 1, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_list_blocks_only_the_controllers_that_read_its_kind() {
    let server = Server { failing: vec![("/ipaddresses", 403)].into(), ..Server::default() };
    let run = Running::start_with(server, Some(candidate()), &[Controller::Cidrs]);
    let lines = run.lines_during(20).await;
    assert_eq!(count(&lines, "wrote slices"), 1, "{lines:#?}");
    assert_eq!(count(&lines, r#"watch="ipaddresses" affects="service-cidr-controller""#), 1, "{lines:#?}");
    assert_eq!(count(&lines, "wrote service CIDR"), 0, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_403_from_a_starting_server_is_not_logged_as_an_rbac_error() {
    let run = Running::start(Server::default(), None);
    run.lines_during(5).await;
    run.server.is_unreachable.store(true, Ordering::Relaxed);
    run.server.disconnect.notify_waiters();
    run.lines_during(20).await;
    run.server.failing.lock().push(("/pods", 403));
    run.server.is_unreachable.store(false, Ordering::Relaxed);
    assert_eq!(count(&run.lines_during(5).await, "code 403"), 0);
    assert_eq!(count(&run.lines_during(30).await, "code 403"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_service_gets_one_event_when_the_server_keeps_failing_its_writes() {
    let failing = vec![("/n/endpointslices", 429)].into();
    let run = Running::start(Server { failing, ..Server::default() }, None);
    run.lines_during(2).await;
    assert_eq!(run.server.events.load(Ordering::Relaxed), 0);
    run.lines_during(200).await;
    assert_eq!(run.server.events.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn an_event_is_retried() {
    let server =
        Server { denies_writes: true.into(), failing: vec![("/events", 503)].into(), ..Server::default() };
    let run = Running::start(server, None);
    run.lines_during(20).await;
    assert_eq!(run.server.events.load(Ordering::Relaxed), 0);
    run.server.failing.lock().clear();
    run.lines_during(60).await;
    assert_eq!(run.server.events.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_warning_is_repeated_before_its_event_expires() {
    let pods = r#"{"metadata":{"name":"p","namespace":"n","uid":"p","resourceVersion":"2","labels":{"app":"web"}},
        "spec":{"nodeName":"missing"},"status":{"phase":"Running","podIP":"10.0.0.1","podIPs":[{"ip":"10.0.0.1"}]}}"#;
    // There are two warnings: the pod's Node does not exist, and the cluster IP has no IPAddress. Both are repeated after 30 minutes.
    let run = Running::start_with(Server { pods, ..Server::default() }, None, &[Controller::Addresses]);
    for events in [2, 4] {
        let lines = run.lines_during(25 * 60).await;
        assert_eq!(run.server.events.load(Ordering::Relaxed), events, "{lines:#?}");
    }
}
