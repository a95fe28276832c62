//! Tests the log that an operator reads: a lasting failure is logged once, and not again for each retry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::{Mutex, MutexGuard};
use service_allocation::{self as allocation, load_balancer};
use service_controller::controller::ControllerId;
use service_controller::lease::Candidate;
use service_controller_manager::controllers::{ControllerSet, Settings};
use tokio::sync::Notify;

use crate::server::{Reply, Request, Server, connection_error, empty_list, list, respond, streamed};
use crate::setup::{Log, Running, candidate, ledger_settings};

/// A cluster with one Service that has no slices. Its API server can be made unreachable, or made to reject creates.
#[derive(Default)]
struct Cluster {
    is_unreachable: bool,
    denies_writes: bool,
    /// Whether the server rejects all credentials.
    unauthorized: bool,
    denies_events: bool,
    /// Whether this project's CRDs are missing from the server.
    lacks_crds: bool,
    /// Whether the server rejects every request for Leases.
    denies_leases: bool,
    /// Whether the Lease exists and names this replica.
    has_lease: bool,
    /// The items of a list of pods.
    pods: &'static str,
    /// The items of a list of slices.
    slices: &'static str,
    /// Pairs of a URL fragment and a status code. A request whose URL contains a fragment gets the corresponding status code.
    failing: Vec<(&'static str, u16)>,
    events: usize,
    watches: usize,
    disconnect: Arc<Notify>,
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

impl Cluster {
    fn reply(&mut self, request: &Request) -> Reply {
        if self.is_unreachable {
            return connection_error("Connection refused");
        }
        if let Some((_, code)) = self.failing.iter().find(|(part, _)| request.uri.to_string().contains(part))
        {
            return respond(*code, "");
        }
        let path = request.uri.path();
        match request.method {
            _ if self.lacks_crds && path.contains(CRD_GROUP_PATH) => respond(404, NOT_FOUND),
            _ if self.unauthorized => respond(401, UNAUTHORIZED),
            Method::POST if path.ends_with("/events") && self.denies_events => respond(403, EVENTS_FORBIDDEN),
            Method::POST if path.ends_with("/events") => {
                self.events += 1;
                respond(201, CREATED_SLICE)
            }
            Method::POST if self.denies_writes => respond(403, SLICES_FORBIDDEN),
            Method::POST | Method::PUT => respond(201, CREATED_SLICE),
            _ if path.contains("/leases") && self.denies_leases => respond(403, LEASES_FORBIDDEN),
            _ if path.contains("/leases/") && self.has_lease => {
                respond(200, r#"{"metadata":{"name":"lock"},"spec":{"holderIdentity":"me"}}"#)
            }
            _ if path.contains("/leases/") => respond(404, r#"{"code":404,"reason":"NotFound"}"#),
            _ if path.ends_with("/services/web") => respond(200, SERVICE),
            _ if path.contains("/ipaddresses/") => respond(404, NOT_FOUND),
            _ if request.is_watch() => {
                self.watches += 1;
                let disconnect = Arc::clone(&self.disconnect);
                streamed(futures::stream::once(async move {
                    disconnect.notified().await;
                    Err(io::Error::other("reset"))
                }))
            }
            _ => match request.last_segment() {
                "services" => list(5, &[SERVICE]),
                "pods" => list(5, &[self.pods]),
                "endpointslices" => list(5, &[self.slices]),
                "servicecidrs" => list(5, &[CIDR]),
                _ => empty_list(5),
            },
        }
    }
}

/// A set of controllers that runs against a [`Cluster`], and its log.
struct Run {
    cluster: Arc<Mutex<Cluster>>,
    log: Log,
    credentials_renewed: Arc<Notify>,
    controllers: Running,
}

impl Run {
    fn start(cluster: Cluster, leader_election: Option<Candidate>) -> Self {
        Self::start_with(cluster, leader_election, &[])
    }

    /// Runs the EndpointSlice controller and the controllers in `extra_controllers` in the same process.
    fn start_with(
        cluster: Cluster,
        leader_election: Option<Candidate>,
        extra_controllers: &[ControllerId],
    ) -> Self {
        let (cluster, log) = (Arc::new(Mutex::new(cluster)), Log::capture("info,kube_runtime=warn"));
        let shared = Arc::clone(&cluster);
        let server = Server::new(move |request| shared.lock().reply(request));
        let (ledger_controllers, extra_controllers): (Vec<ControllerId>, Vec<ControllerId>) =
            extra_controllers.iter().partition(|controller| ControllerId::LEDGER.contains(controller));
        let controllers = extra_controllers.into_iter().chain([ControllerId::Slices]).collect();
        let settings = Settings { controllers, leader_election, ..Settings::default() };
        let credentials_renewed = Arc::clone(&settings.renewed);
        let mut set = ControllerSet::new(settings);
        if !ledger_controllers.is_empty() {
            let mut ledger = ledger_settings(&ledger_controllers);
            ledger.repair = allocation::Repair::Report;
            set.ledger = Some(ledger);
        }
        Self { cluster, log, credentials_renewed, controllers: Running::start_set(server.client(), set) }
    }

    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock()
    }

    /// Breaks the connections of all open watches.
    fn disconnect(&self) {
        self.cluster().disconnect.notify_waiters();
    }

    fn begin_outage(&self) {
        self.cluster().is_unreachable = true;
        self.disconnect();
    }

    fn end_outage(&self) {
        self.cluster().is_unreachable = false;
    }

    /// Waits for `seconds`, and returns the lines that were logged in that time.
    async fn lines_during(&self, seconds: u64) -> Vec<String> {
        self.log.take();
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.log.take()
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_at_its_start_and_its_end() {
    let run = Run::start(Cluster::default(), None);
    assert!(run.lines_during(5).await.iter().any(|line| line.contains("wrote slice")));
    run.begin_outage();
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("WARN the API server cannot be reached"), "{lines:?}");
    for part in ["Connection refused", "again=", "watch=\""] {
        assert!(lines[0].contains(part), "{part} is not in {lines:?}");
    }
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "the failure is logged again after five minutes: {lines:#?}");
    assert!(lines[0].contains("WARN") && lines[0].contains("lasted=") && lines[0].contains("tries="));
    run.end_outage();
    let lines = run.lines_during(120).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("INFO the API server can be reached again lasted="), "{lines:?}");
}

#[rstest::rstest]
#[tokio::test(start_paused = true)]
async fn a_list_that_keeps_failing_logs_a_warning(
    #[values(200, 400, 401, 403, 404, 409, 410, 429, 500)] code: u16,
) {
    let run = Run::start(Cluster { failing: vec![("/pods?", code)], ..Cluster::default() }, None);
    let lines = run.lines_during(30).await;
    assert!(lines.iter().any(|line| line.contains("WARN") && line.contains("watch=\"pods\"")), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_endpoints_of_a_slice_that_another_client_deleted_first_are_logged_as_removed() {
    let slices = r#"{"metadata":{"name":"mirror","namespace":"n","uid":"m","resourceVersion":"4","labels":{"kubernetes.io/service-name":"web","endpointslice.kubernetes.io/managed-by":"endpointslicemirroring-controller.k8s.io"}},"addressType":"IPv4","endpoints":[{"addresses":["10.9.0.1"],"conditions":{"ready":true}}]}"#;
    let cluster = Cluster { slices, failing: vec![("/endpointslices/mirror", 404)], ..Cluster::default() };
    let lines = Run::start_with(cluster, None, &[ControllerId::Mirrors]).lines_during(30).await;
    let removals: Vec<_> = lines.iter().filter(|line| line.contains("10.9.0.1 (ready -> absent)")).collect();
    assert_eq!(removals.len(), 1, "{lines:#?}");
    for part in [r#"decision="-1 endpoint""#, "writes=0 failed=1"] {
        assert!(removals[0].contains(part), "{part} is not in {removals:?}");
    }
}

/// The endpoint controllers and the ledger's controllers have separate watches, but share one failure log. (The ledger tracks the allocated
/// IP addresses and node ports.)
#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_once_for_all_controllers() {
    let run = Run::start_with(Cluster::default(), None, &[ControllerId::Addresses, ControllerId::NodePorts]);
    run.lines_during(5).await;
    run.begin_outage();
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("WARN the API server cannot be reached"), "{lines:?}");
    run.end_outage();
    let lines = run.lines_during(120).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("INFO the API server can be reached again"), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn a_missing_kind_is_logged_once_and_again_when_it_is_installed() {
    let ledger_controllers = [ControllerId::Addresses, ControllerId::NodePorts];
    let run = Run::start_with(Cluster { lacks_crds: true, ..Cluster::default() }, None, &ledger_controllers);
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
    run.cluster().lacks_crds = false;
    let lines = run.lines_during(200).await;
    assert_eq!(count_lines(&lines, "INFO", "the API server now serves"), [1; 3], "{lines:#?}");
    assert_eq!(lines.len(), 3, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_first_response_after_an_outage_ends_the_backoff_of_all_watches() {
    let run = Run::start(Cluster::default(), None);
    run.lines_during(5).await;
    let watches = || run.cluster().watches;
    let initial_watches = watches();
    run.begin_outage();
    run.lines_during(400).await;
    run.end_outage();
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
    let run = Run::start(Cluster::default(), None);
    run.lines_during(5).await;
    let watches = || run.cluster().watches;
    let initial_watches = watches();
    run.cluster().unauthorized = true;
    run.disconnect();
    let lines = run.lines_during(200).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("does not accept the credentials"), "{lines:?}");
    run.cluster().unauthorized = false;
    run.credentials_renewed.notify_one();
    run.lines_during(1).await;
    assert_eq!(watches() - initial_watches, WATCHED_KINDS, "every watch has restarted");
}

#[tokio::test(start_paused = true)]
async fn the_backoff_of_a_watch_is_reset_after_an_outage() {
    let run = Run::start(Cluster::default(), None);
    run.lines_during(5).await;
    let watches = || run.cluster().watches;
    let initial_watches = watches();
    run.begin_outage();
    run.lines_during(400).await;
    run.end_outage();
    let start = tokio::time::Instant::now();
    while watches() < initial_watches + WATCHED_KINDS {
        assert!(start.elapsed() < Duration::from_mins(10), "the watches do not resume");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Within a second of its recovery, the server is briefly unreachable again.
    run.begin_outage();
    run.lines_during(1).await;
    run.end_outage();
    run.lines_during(3).await;
    assert_eq!(
        watches(),
        initial_watches + 2 * WATCHED_KINDS,
        "the watches restart without their backoff of up to a minute"
    );
}

#[tokio::test(start_paused = true)]
async fn failed_writes_of_events_are_logged_once() {
    let cluster = Cluster { denies_writes: true, denies_events: true, ..Cluster::default() };
    let run = Run::start(cluster, None);
    let lines = run.lines_during(100).await;
    let event_lines: Vec<&String> = lines.iter().filter(|line| line.contains("object=\"events\"")).collect();
    assert_eq!(event_lines.len(), 1, "{lines:#?}");
    assert!(
        event_lines[0].contains("WARN missing RBAC permission")
            && event_lines[0].contains("lacks=\"create events\"")
    );
}

#[rstest::rstest]
#[case("loadbalancerpools", r#""name":"lan""#)]
#[case("ipaddresspools", r#""name":"lan","namespace":"metallb-system""#)]
#[tokio::test(start_paused = true)]
async fn a_failed_write_names_the_kind_of_load_balancer_pool(
    #[case] resource: &'static str,
    #[case] name: &str,
) {
    let pool = format!(
        r#"{{"metadata":{{{name},"uid":"p","resourceVersion":"4"}},"spec":{{"addresses":["192.0.2.0/28"]}}}}"#
    );
    let server = Server::new(move |request| match request.last_segment() {
        _ if request.is_write() => respond(403, ""),
        _ if request.is_watch() => crate::server::idle_watch(),
        listed if listed == resource => list(5, &[&pool]),
        _ => empty_list(5),
    });
    let mut set = ControllerSet::new(Settings::default());
    let balancer = load_balancer::Settings {
        metallb_namespace: Some("metallb-system".to_owned()),
        ..Default::default()
    };
    set.optional
        .push((ControllerId::LoadBalancer, Box::new(|runtime| load_balancer::add_to(runtime, balancer))));
    let log = Log::capture("warn");
    let _controllers = Running::start_set(server.client(), set);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (lines, object) = (log.take(), format!("object=\"{resource}/lan\""));
    assert!(lines.iter().any(|line| line.contains(&object)), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_successful_reconnect_is_not_logged() {
    let run = Run::start(Cluster::default(), None);
    run.lines_during(5).await;
    run.disconnect();
    assert_eq!(run.lines_during(20).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_write_is_logged_in_one_line() {
    let run = Run::start(Cluster { denies_writes: true, ..Cluster::default() }, None);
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
    assert_eq!(run.cluster().events, 1, "the Service gets one Event");
    run.cluster().denies_writes = false;
    let lines = run.lines_during(100).await;
    assert!(lines[0].contains("wrote slice") && lines[0].contains("slices=\"web-1\""), "{lines:#?}");
    assert!(lines[1].contains("the RBAC permission was granted"), "{lines:#?}");
    assert_eq!(lines.len(), 2, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_failure_to_acquire_the_lease_is_logged_once() {
    let run = Run::start(Cluster { denies_leases: true, ..Cluster::default() }, Some(candidate()));
    let lines = run.lines_during(100).await;
    assert_eq!(lines.len(), 2, "{lines:#?}");
    assert!(lines[0].contains("caches are filled"), "{lines:?}");
    assert!(lines[1].contains("lease=\"lock\" verb=\"take\"") && lines[1].contains("again=2s"), "{lines:?}");
    run.cluster().denies_leases = false;
    let lines = run.lines_during(3).await;
    assert!(
        lines[0].contains("the RBAC permission was granted") && lines[1].contains("leading"),
        "{lines:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_unfilled_caches_does_not_take_the_lease() {
    let run = Run::start(Cluster { is_unreachable: true, ..Cluster::default() }, Some(candidate()));
    let lines = run.lines_during(100).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("watch=\"services\""), "the Lease is not requested: {lines:?}");
    run.end_outage();
    let lines = run.lines_during(100).await;
    let parts =
        ["can be reached again", "caches are filled", "leading", "started to publish pods", "wrote slice"];
    for (line, part) in lines.iter().zip(parts) {
        assert!(line.contains(part), "{part}: {lines:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_reach_the_server_logs_why_it_exits() {
    let run = Run::start(Cluster::default(), Some(candidate()));
    run.lines_during(5).await;
    run.begin_outage();
    let lines = run.lines_during(30).await;
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("cannot be reached"), "{lines:?}");
    let error = run.controllers.task.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("kube-system/lock was lost: it was not renewed within 10s"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_is_logged_periodically_and_its_end_immediately() {
    let run = Run::start(Cluster::default(), None);
    run.lines_during(5).await;
    run.begin_outage();
    let lines = run.lines_during(3600).await;
    assert!(lines[0].contains("the API server cannot be reached"), "{lines:?}");
    assert!(lines[1..].iter().all(|line| line.contains("lasted=")), "{lines:?}");
    assert!((8..=13).contains(&lines.len()), "one line every five minutes: {lines:?}");
    let watches = run.cluster().watches;
    run.end_outage();
    let lines = run.lines_during(5).await;
    let [line] = &lines[..] else { panic!("{lines:?}") };
    // The logged duration can be just under an hour, because the first failure occurs about 50 ms (a random backoff) after the disconnect.
    let lasted_an_hour = line.contains("lasted=360") || line.contains("lasted=3599.9s");
    assert!(line.contains("can be reached again") && lasted_an_hour, "{line}");
    let reopened = run.cluster().watches - watches;
    assert_eq!(reopened, WATCHED_KINDS, "all watches are open again");
}

fn count(lines: &[String], needle: &str) -> usize {
    lines.iter().filter(|line| line.contains(needle)).count()
}

#[tokio::test(start_paused = true)]
async fn the_cidr_controller_starts_once_servicecidrs_and_ipaddresses_are_served() {
    let failing = vec![("/ipaddresses", 404), ("/servicecidrs", 404)];
    let run = Run::start_with(Cluster { failing, ..Cluster::default() }, None, &[ControllerId::Cidrs]);
    let lines = run.lines_during(200).await;
    assert_eq!([count(&lines, "needs Kubernetes 1.33"), count(&lines, "wrote slice")], [2, 1], "{lines:#?}");
    run.cluster().failing.pop();
    let lines = run.lines_during(400).await;
    assert_eq!(count(&lines, "now serves ServiceCIDR"), 1, "{lines:#?}");
    assert_eq!(count(&lines, "service-cidr-controller") + count(&lines, "does not serve"), 0, "{lines:#?}");
    run.cluster().failing.clear();
    assert_ne!(count(&run.lines_during(35).await, "service-cidr-controller"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_standby_with_a_stale_cache_waits_before_it_takes_a_free_lease() {
    let run = Run::start(Cluster { denies_leases: true, ..Cluster::default() }, Some(candidate()));
    run.lines_during(5).await;
    run.cluster().failing.push(("/pods", 500));
    run.disconnect();
    run.cluster().denies_leases = false;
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
    let run = Run::start(Cluster { has_lease: true, ..Cluster::default() }, Some(candidate()));
    run.lines_during(5).await;
    run.cluster().failing.push(("/pods", code));
    run.disconnect();
    let lines = run.lines_during(200).await;
    assert!(!run.controllers.task.is_finished());
    assert_eq!(count(&lines, r#"watch="pods" affects="endpointslice-controller""#), 1, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_list_blocks_only_the_controllers_that_read_its_kind() {
    let cluster = Cluster { failing: vec![("/ipaddresses", 403)], ..Cluster::default() };
    let run = Run::start_with(cluster, Some(candidate()), &[ControllerId::Cidrs]);
    let lines = run.lines_during(20).await;
    assert_eq!(count(&lines, "wrote slices"), 1, "{lines:#?}");
    assert_eq!(count(&lines, r#"watch="ipaddresses" affects="service-cidr-controller""#), 1, "{lines:#?}");
    assert_eq!(count(&lines, "wrote service CIDR"), 0, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_403_from_a_starting_server_is_not_logged_as_an_rbac_error() {
    let run = Run::start(Cluster::default(), None);
    run.lines_during(5).await;
    run.begin_outage();
    run.lines_during(20).await;
    run.cluster().failing.push(("/pods", 403));
    run.end_outage();
    assert_eq!(count(&run.lines_during(5).await, "code 403"), 0);
    assert_eq!(count(&run.lines_during(30).await, "code 403"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_service_gets_one_event_when_the_server_keeps_failing_its_writes() {
    let failing = vec![("/n/endpointslices", 429)];
    let run = Run::start(Cluster { failing, ..Cluster::default() }, None);
    run.lines_during(2).await;
    assert_eq!(run.cluster().events, 0);
    run.lines_during(200).await;
    assert_eq!(run.cluster().events, 1);
}

#[tokio::test(start_paused = true)]
async fn an_event_is_retried() {
    let cluster = Cluster { denies_writes: true, failing: vec![("/events", 503)], ..Cluster::default() };
    let run = Run::start(cluster, None);
    run.lines_during(20).await;
    assert_eq!(run.cluster().events, 0);
    run.cluster().failing.clear();
    run.lines_during(60).await;
    assert_eq!(run.cluster().events, 1);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_warning_is_repeated_before_its_event_expires() {
    let pods = r#"{"metadata":{"name":"p","namespace":"n","uid":"p","resourceVersion":"2","labels":{"app":"web"}},
        "spec":{"nodeName":"missing"},"status":{"phase":"Running","podIP":"10.0.0.1","podIPs":[{"ip":"10.0.0.1"}]}}"#;
    // There are two warnings: the pod's Node does not exist, and the cluster IP has no IPAddress. Both are repeated after 30 minutes.
    let run = Run::start_with(Cluster { pods, ..Cluster::default() }, None, &[ControllerId::Addresses]);
    for events in [2, 4] {
        let lines = run.lines_during(25 * 60).await;
        assert_eq!(run.cluster().events, events, "{lines:#?}");
    }
}
