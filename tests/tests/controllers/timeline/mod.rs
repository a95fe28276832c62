//! Computes the timeline of a Service's endpoints from the controllers' log, and compares it with the slices that the API server had.

mod cuts;
mod rig;
mod shadow;
mod signals;
mod unread_log;
mod verdicts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_history::logs::{Line, find_lines};
use service_history::timeline::{Builder, Ending, LogLine, Millis, Span, State, Timeline};
use service_tests::faults::seeds::seeds_in;
use service_tests::measure::ready_addresses::for_each_event;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::{ApiServer, ranges};
use service_tests::servers::external_controllers::{ExternalControllers, PODS, SERVICES, SLICES};
use service_tests::servers::http::{Client, request};
use service_tests::servers::lab::service;
use tokio::time::sleep;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const ARGUMENTS: [&str; 2] = ["--leader-elect=false", "--controllers=endpointslice-controller"];
/// Each seed has its own Service. This many share a server and a log, so that the log also has lines about other Services.
const SEEDS_PER_SERVER: usize = 20;
const PROCESSES: usize = 4;

async fn server_with_service() -> ApiServer {
    let server = ApiServer::start(BINARY).await.unwrap();
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.unwrap();
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    server.send("POST", SERVICES, &web).await.unwrap();
    server
}

async fn start(server: ApiServer) -> ExternalControllers {
    let controllers = ExternalControllers::on(server, BINARY, Account::Admin, &ARGUMENTS).await.unwrap();
    controllers.until_logged(&["started to publish pods"]).await.unwrap();
    controllers
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

async fn create_pod(server: &ApiServer, service: &str, number: u32) {
    create_pod_on(server, service, number, "n").await;
}

async fn create_pod_on(server: &ApiServer, service: &str, number: u32, node: &str) {
    let metadata = json!({"name": format!("{service}-{number}"), "labels": {"app": service}, "finalizers": ["example.test/hold"]});
    let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i", "ports": [{"name": "http", "containerPort": 80}]}]});
    server.send("POST", PODS, &json!({"metadata": metadata, "spec": spec})).await.unwrap();
}

async fn set_status(server: &ApiServer, service: &str, number: u32, status: Value) {
    server
        .send("PATCH", &format!("{PODS}/{service}-{number}/status"), &json!({"status": status}))
        .await
        .unwrap();
}

fn running(number: u32, is_ready: bool) -> Value {
    let (ip, ready) = (format!("10.1.0.{number}"), if is_ready { "True" } else { "False" });
    json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "conditions": [{"type": "Ready", "status": ready}]})
}

fn log_line(source: usize, line: &Line) -> LogLine<'_> {
    let (at, message, fields) = (line.time.as_millisecond(), line.message.as_str(), &line.fields[..]);
    LogLine { at, level: line.level, message, fields, source, number: 0 }
}

/// Builds a timeline from lines, each with the number of its file.
fn build<'a>(lines: impl IntoIterator<Item = (usize, &'a Line)>, namespace: &str, service: &str) -> Timeline {
    let mut builder = Builder::new(namespace, service);
    for (source, line) in lines {
        builder.push(&log_line(source, line));
    }
    builder.build(None)
}

fn timeline_of(log: &str, namespace: &str) -> Timeline {
    let lines: Vec<Line> = log.lines().flat_map(find_lines).collect();
    build(lines.iter().map(|line| (0, line)), namespace, "web")
}

/// Makes random changes to the Service and its pods.
struct Workload {
    service: String,
    random: StdRng,
    /// The number of each pod, and whether it is terminating.
    pods: Vec<(u32, bool)>,
}

impl Workload {
    async fn new(server: &ApiServer, seed: u64) -> Self {
        let name = format!("seed-{seed}");
        let spec = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
        server.send("POST", SERVICES, &service(&name, &spec)).await.unwrap();
        Self { service: name, random: StdRng::seed_from_u64(seed), pods: Vec::new() }
    }

    /// Sometimes annotates or deletes the Service's slice. The request may fail, because the watch can be behind.
    async fn edit_slice(&mut self, server: &ApiServer, watched: &Watched) {
        let annotation =
            json!({"metadata": {"annotations": {"edit": self.random.random::<u32>().to_string()}}});
        let (method, body) = match self.random.random_range(0..16) {
            0 => ("DELETE", Value::Null),
            1 | 2 => ("PATCH", annotation),
            _ => return,
        };
        let name =
            watched.lock().get(&self.service).and_then(|all| all.last()?.slices.keys().next().cloned());
        if let Some(name) = name {
            server.client.call(method, &server.at(&format!("{SLICES}/{name}")), &body).await.unwrap();
        }
    }

    async fn change(&mut self, server: &ApiServer) {
        let service = &self.service;
        let (choice, coin_flip) = (self.random.random_range(0..10), self.random.random_bool(0.5));
        if choice < 2 || self.pods.is_empty() {
            // Like a StatefulSet, this reuses the names of deleted pods.
            let number = (1..255).find(|number| self.pods.iter().all(|(used, _)| used != number)).unwrap();
            self.pods.push((number, false));
            create_pod(server, service, number).await;
            return set_status(server, service, number, running(number, coin_flip)).await;
        }
        let position = self.random.random_range(0..self.pods.len());
        let (number, is_terminating) = self.pods[position];
        let path = format!("{PODS}/{service}-{number}");
        let (method, path, body) = match choice {
            2 => (
                "PATCH",
                format!("{SERVICES}/{service}"),
                json!({"spec": {"publishNotReadyAddresses": coin_flip}}),
            ),
            3..6 if is_terminating => {
                self.pods.remove(position);
                ("PATCH", path, json!({"metadata": {"finalizers": null}}))
            }
            3..6 => {
                self.pods[position].1 = true;
                ("DELETE", format!("{path}?gracePeriodSeconds=0"), Value::Null)
            }
            _ => return set_status(server, service, number, running(number, coin_flip)).await,
        };
        server.send(method, &path, &body).await.unwrap();
    }
}

/// The slices of a Service after a watch event.
#[derive(Clone, Debug, Default)]
struct Snapshot {
    /// The resource version of each slice, and the states of its pods.
    slices: BTreeMap<String, (u64, BTreeMap<String, State>)>,
    objects: BTreeMap<String, Value>,
}

impl Snapshot {
    fn apply(&mut self, event: &Value) {
        let slice = &event["object"];
        let states = slice["endpoints"].as_array().into_iter().flatten().map(|endpoint| {
            let state = match &endpoint["conditions"] {
                conditions if conditions["ready"] == true && conditions["serving"] != false => State::Ready,
                conditions if conditions["ready"] != true && conditions["terminating"] == true => {
                    State::Terminating
                }
                _ => State::NotReady,
            };
            (endpoint["targetRef"]["name"].as_str().unwrap_or_default().to_owned(), state)
        });
        let [name, version] = ["name", "resourceVersion"].map(|key| slice["metadata"][key].as_str().unwrap());
        if event["type"] == "DELETED" {
            self.slices.remove(name);
            self.objects.remove(name);
        } else {
            self.objects.insert(name.to_owned(), slice.clone());
            self.slices.insert(name.to_owned(), (version.parse().unwrap(), states.collect()));
        }
    }

    fn version(&self) -> u64 {
        self.slices.values().map(|(version, _)| *version).max().unwrap_or(0)
    }

    fn states(&self) -> impl Iterator<Item = (&String, &State)> {
        self.slices.values().flat_map(|(_, states)| states)
    }

    fn ready(&self) -> usize {
        let endpoints = self.objects.values().flat_map(|slice| items(&slice["endpoints"]));
        endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true).count()
    }

    fn is_up(&self) -> bool {
        self.states().any(|(_, state)| *state == State::Ready)
    }
}

/// The snapshots of each Service, in order.
type Watched = Arc<Mutex<BTreeMap<String, Vec<Snapshot>>>>;

async fn watch_slices(server: &ApiServer) -> Watched {
    let watch =
        request("GET", &server.at(&format!("{SLICES}?watch=true&resourceVersion=0")), Bytes::new()).unwrap();
    let body = Client::new(server.target.clone()).open(watch).await.unwrap().into_body();
    let watched = Watched::default();
    let shared = Arc::clone(&watched);
    tokio::spawn(for_each_event(body, move |event| {
        let Some(service) = event["object"]["metadata"]["labels"]["kubernetes.io/service-name"].as_str()
        else {
            return;
        };
        let mut services = shared.lock();
        let snapshots = services.entry(service.to_owned()).or_insert_with(|| vec![Snapshot::default()]);
        let mut next = snapshots.last().unwrap().clone();
        next.apply(event);
        snapshots.push(next);
    }));
    watched
}

/// A snapshot with its start and end.
type Truth<'a> = (Millis, Millis, &'a Snapshot);

/// Dates the snapshots by the lines of the complete log that have their versions, so that a slow watch cannot fail the test. A snapshot is
/// left out if no line has its start or its end, as when a process was killed during a write.
fn date<'a>(snapshots: &'a [Snapshot], log: &[(usize, Line)], service: &str) -> Vec<Truth<'a>> {
    let lines = log.iter().map(|(_, line)| line).filter(|line| line.field("service") == Some(service));
    let times: BTreeMap<_, _> =
        lines.filter_map(|line| Some((line.field("newest")?, line.time.as_millisecond()))).collect();
    let time = |old: &Snapshot, new: &Snapshot| {
        let time = times.get(format!("{}->{}", old.version(), new.version()).as_str());
        time.copied().filter(|_| old.version() != new.version())
    };
    let dated = snapshots
        .windows(3)
        .filter_map(|three| Some((time(&three[0], &three[1])?, time(&three[1], &three[2])?, &three[1])));
    dated.filter(|(start, end, _)| start < end).collect()
}

fn value_at<T: Copy>(spans: &[Span<T>], at: Millis) -> Option<T> {
    spans.iter().find(|span| (span.start..span.end).contains(&at)).map(|span| span.value)
}

/// Compares the first and the last instant of each snapshot with a timeline. Returns at how many instants the state is known.
fn compare(timeline: &Timeline, truths: &[Truth<'_>], context: &str) -> usize {
    let mut known = 0;
    for (at, truth) in truths.iter().flat_map(|(start, end, truth)| [(*start, truth), (end - 1, truth)]) {
        let check = |is_right: bool, what: &str| {
            assert!(is_right, "wrong {what} at {at}: {truth:?}\n{timeline:?}\n{context}");
        };
        let in_outage = timeline.outages.iter().any(|outage| (outage.start..outage.end).contains(&at));
        check(!in_outage || !truth.is_up(), "outage");
        check(
            truth.is_up() || !timeline.is_always_up() || !(timeline.start..timeline.end).contains(&at),
            "denial",
        );
        if let Some(count) = timeline.ready.first().and_then(|count| value_at(&count.spans, at)).flatten() {
            check(
                (count.ready as usize, count.total as usize) == (truth.ready(), truth.states().count()),
                "count",
            );
        }
        if let Some(state) = value_at(&timeline.states, at) {
            check((rig::word(state) == "up") == truth.is_up(), "state");
            check(in_outage || truth.is_up(), "list of outages");
            known += 1;
        }
        for row in timeline.rows.iter().filter(|_| (timeline.start..timeline.end).contains(&at)) {
            let drawn = value_at(&row.spans, at);
            let actual = truth.states().find(|(name, _)| **name == row.name).map(|(_, state)| *state);
            // A blank means "not in the log".
            check(matches!(drawn, None | Some(State::Unknown)) || drawn == actual, &row.name);
        }
    }
    known
}

/// Checks timelines from parts of `log`, in which each line has the number of its process. Returns how many instants of the complete log
/// have a known state, and how many there are.
fn check_parts(
    workload: &mut Workload,
    log: &[(usize, Line)],
    snapshots: &[Snapshot],
    namespace: &str,
) -> (usize, usize) {
    let Workload { service, random, .. } = workload;
    let truths = date(snapshots, log, service);
    let own_lines = log.iter().filter(|(_, line)| line.field("service").is_none_or(|name| name == service));
    // A verdict begins just before its line is written, by a time that depends on the load. `was_ms` refers to that earlier instant.
    let claimed = own_lines.clone().filter_map(|(_, line)| {
        Some(line.time.as_millisecond() - line.field("was_ms")?.parse::<Millis>().ok()?)
    });
    let last_certain =
        |start: Millis, end| claimed.clone().filter(|at| (start + 2..end).contains(at)).min().unwrap_or(end);
    let certain: Vec<_> =
        truths.iter().map(|&(start, end, truth)| (start, last_certain(start, end), truth)).collect();
    let context = own_lines
        .map(|line| format!("{} {line:?}", line.1.time.as_millisecond()))
        .collect::<Vec<_>>()
        .join("\n");
    let by_process = || log.iter().map(|(process, line)| (*process, line));
    for _ in 0..8 {
        // The whole log of one process may be lost. The rest is cut at both ends, and split into files.
        let lost = random.random_range(0..2 * PROCESSES);
        let lines: Vec<&Line> =
            by_process().filter(|(process, _)| *process != lost).map(|(_, line)| line).collect();
        let first = random.random_range(0..lines.len());
        let lines = &lines[first..=random.random_range(first..lines.len())];
        let timeline = build(lines.iter().map(|line| (0, *line)), namespace, service);
        let file_length = random.random_range(1..=lines.len());
        let files = lines.iter().enumerate().map(|(number, line)| (number / file_length, *line));
        assert_eq!(
            build(files, namespace, service),
            timeline,
            "{file_length} lines in each file of\n{context}"
        );
        compare(&timeline, &certain, &context);

        // A line that ends an outage proves that outage, even if it is the first line.
        for (_, end, _) in truths.iter().filter(|(.., truth)| !truth.is_up() && truth.version() > 0) {
            let is_proof = |line: &&Line| {
                line.time.as_millisecond() == *end
                    && line.field("service") == Some(service)
                    && line.field("writes").is_some()
            };
            let is_listed = timeline.outages.iter().any(|outage| (outage.start..=outage.end).contains(end));
            assert!(is_listed || !lines.iter().any(is_proof), "no outage at {end}: {timeline:?}\n{context}");
        }

        let since = random.random_range(timeline.start - 100..timeline.end + 100);
        let until = random.random_range(since..timeline.end + 200);
        compare(&timeline.clone().between(Some(since), Some(until)), &certain, &context);
        let later = timeline.clone().between(Some(timeline.end + 1), None);
        // An outage that begins with the Service's last line has no length, so it may have no span.
        let ends_in_outage = timeline.states.last().is_some_and(|span| rig::word(span.value) != "up")
            || timeline
                .outages
                .last()
                .is_some_and(|last| last.ending == Ending::Ongoing && last.start == last.end);
        assert_eq!(!later.outages.is_empty(), ends_in_outage, "{timeline:?}\n{context}");
    }

    // A rotation has removed the start of one process's log, so the rest must not be taken for its predecessor's.
    let writes: Vec<_> = by_process().filter(|(_, line)| line.field("id").is_some()).collect();
    let (rotated, first) = writes[random.random_range(0..writes.len())];
    let rest = by_process().filter(|(process, line)| *process != rotated || line.time >= first.time);
    compare(&build(rest, namespace, service), &certain, &context);
    (compare(&build(by_process(), namespace, service), &certain, &context), 2 * certain.len())
}

/// Controller processes run one after another, and each is killed. Pods also change between them.
#[tokio::test]
async fn a_timeline_of_any_part_of_the_log_agrees_with_a_watch() {
    let (mut known, mut instants) = (0, 0);
    for seeds in seeds_in("TIMELINE_SEEDS", 5).collect::<Vec<_>>().chunks(SEEDS_PER_SERVER) {
        let mut server = server_with_service().await;
        let watched = watch_slices(&server).await;
        let mut workloads = join_all(seeds.iter().map(|seed| Workload::new(&server, *seed))).await;
        let mut log = Vec::new();
        for process in 0..PROCESSES {
            let controllers = start(server).await;
            // This line has a reconcile ID, which identifies the process.
            controllers.until_logged(&[r#"service="web""#, "0 of 0 ready"]).await.unwrap();
            for _ in 0..8 {
                for workload in &mut workloads {
                    workload.edit_slice(&controllers.server, &watched).await;
                    workload.change(&controllers.server).await;
                }
                sleep(Duration::from_millis(60)).await;
            }
            log.extend(controllers.output().lines().flat_map(find_lines).map(|line| (process, line)));
            server = controllers.kill().await.unwrap();
            for workload in workloads.iter_mut().skip(process % 2).step_by(2) {
                workload.change(&server).await;
            }
        }
        log.sort_by_key(|(_, line)| line.time);
        let watched = watched.lock().clone();
        for workload in &mut workloads {
            let snapshots = &watched[&workload.service];
            let (known_here, instants_here) = check_parts(workload, &log, snapshots, &server.namespace);
            known += known_here;
            instants += instants_here;
        }
        server.stop().await.unwrap();
    }
    println!("the complete logs give the state at {known} of {instants} instants");
    assert!(known * 2 > instants);
}

#[tokio::test]
async fn an_edit_by_another_client_leaves_no_gap_and_a_deletion_is_named() {
    let server = server_with_service().await;
    create_pod(&server, "web", 1).await;
    set_status(&server, "web", 1, running(1, true)).await;
    let controllers = start(server).await;
    controllers.until_logged(&["1 of 1 ready"]).await.unwrap();
    let slices = controllers.send("GET", SLICES, &Value::Null).await.unwrap();
    let name = slices["items"][0]["metadata"]["name"].as_str().unwrap();
    let path = format!("{SLICES}/{name}");
    controllers.send("PATCH", &path, &json!({"metadata": {"annotations": {"a": "b"}}})).await.unwrap();
    controllers.send("DELETE", &path, &Value::Null).await.unwrap();
    controllers.until_logged(&["wrote slices", "deleted by another client"]).await.unwrap();

    let timeline = timeline_of(&controllers.output(), &controllers.server.namespace);
    assert!(timeline.unknown.is_empty(), "{}", controllers.output());
    assert_eq!(timeline.outages[0].cause, format!("another client deleted a slice ({name})"));
    assert!(timeline.outages[0].waiting.is_empty(), "{timeline:?}");
    controllers.stop().await.unwrap();
}

#[tokio::test]
async fn an_outage_names_a_missing_ip_family_and_pods_that_serve_while_terminating() {
    let mut ranges = ranges();
    ranges.service_cidrs.push("fd00:96::/112".to_owned());
    let controllers =
        start(ApiServer::lab_with_ranges(BINARY, &ranges, &["--controllers=none"]).await.unwrap()).await;
    let server = &controllers.server;
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.unwrap();
    let spec =
        json!({"ipFamilyPolicy": "RequireDualStack", "selector": {"app": "web"}, "ports": [{"port": 80}]});
    server.send("POST", SERVICES, &service("web", &spec)).await.unwrap();
    controllers.until_logged(&["0 of 0 ready in IPv4"]).await.unwrap();
    create_pod(server, "web", 1).await;
    set_status(server, "web", 1, running(1, true)).await;
    controllers.until_logged(&["1 of 1 ready in IPv4"]).await.unwrap();
    server.send("DELETE", &format!("{PODS}/web-1"), &Value::Null).await.unwrap();
    controllers.until_logged(&["ready -> terminating"]).await.unwrap();

    let timeline = timeline_of(&controllers.output(), &server.namespace);
    let [.., one_family, both] = &timeline.outages[..] else { panic!("{timeline:?}") };
    assert_eq!((one_family.family.as_deref(), both.family.as_deref()), (Some("IPv6"), None), "{timeline:?}");
    assert!(one_family.description.ends_with("web-1 (no IPv6 address)"), "{timeline:?}");
    assert!(both.description.ends_with("terminating pods could still serve"), "{timeline:?}");
    controllers.stop().await.unwrap();
}

#[tokio::test]
async fn an_outage_names_the_reasons_of_the_pod_that_left_and_of_its_replacement() {
    let controllers = start(server_with_service().await).await;
    let server = &controllers.server;
    let container = |state: Value| json!([{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state}]);
    create_pod(server, "web", 1).await;
    set_status(server, "web", 1, running(1, true)).await;
    controllers.until_logged(&["1 of 1 ready"]).await.unwrap();

    let mut killed = running(1, false);
    killed["containerStatuses"] =
        container(json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "a secret"}}));
    set_status(server, "web", 1, killed).await;
    controllers.until_logged(&[r#"left="web-1 (not ready: OOMKilled) at 10.1.0.1 on n""#]).await.unwrap();

    // None of the following pod changes affects a slice, because the pods have no address.
    for number in [2, 3] {
        create_pod(server, "web", number).await;
        let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "a secret"});
        set_status(server, "web", number, json!({"conditions": [unschedulable]})).await;
    }
    let creating = container(json!({"waiting": {"reason": "ContainerCreating"}}));
    set_status(server, "web", 2, json!({"conditions": null, "containerStatuses": creating})).await;
    controllers.until_logged(&["no ready endpoint", "web-2 (no address: ContainerCreating)"]).await.unwrap();
    set_status(server, "web", 2, running(2, true)).await;
    controllers.until_logged(&["1 of 2 ready"]).await.unwrap();

    let log = controllers.output();
    assert_eq!(
        ["OOMKilled", "Unschedulable", "secret"].map(|word| log.matches(word).count()),
        [1, 1, 0],
        "{log}"
    );
    let outage = timeline_of(&log, &server.namespace).outages.pop().unwrap();
    assert_eq!(outage.cause, "the last one left: web-1 (not ready: OOMKilled)");
    assert_eq!(outage.waiting, ["web-2 (no address: Unschedulable)"]);
    controllers.stop().await.unwrap();
}
