//! Computes the timeline of a Service's endpoints from the controllers' log, and compares it with the slices that the API server had.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_controller_manager::logs::parse;
use service_page::timeline::{Builder, LogLine, Millis, Span, State, Timeline};
use service_tests::faults::seeds::seeds_in;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::external_controllers::{ExternalControllers, PODS, SERVICES, SLICES};
use service_tests::servers::lab::service;
use tokio::time::sleep;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const ARGUMENTS: [&str; 2] = ["--leader-elect=false", "--controllers=endpointslice-controller"];
/// A pause that is longer than the time resolution of a timeline.
const SAMPLE_PAUSE: Duration = Duration::from_millis(3);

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

async fn create_pod(server: &ApiServer, number: u32) {
    let metadata = json!({"name": format!("web-{number}"), "labels": {"app": "web"}, "finalizers": ["example.test/hold"]});
    let spec = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i"}]});
    server.send("POST", PODS, &json!({"metadata": metadata, "spec": spec})).await.unwrap();
}

async fn set_status(server: &ApiServer, number: u32, status: Value) {
    server.send("PATCH", &format!("{PODS}/web-{number}/status"), &json!({"status": status})).await.unwrap();
}

fn running(number: u32, is_ready: bool) -> Value {
    let (ip, ready) = (format!("10.1.0.{number}"), if is_ready { "True" } else { "False" });
    json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "conditions": [{"type": "Ready", "status": ready}]})
}

fn timeline_of(log: &str, namespace: &str) -> Timeline {
    let mut builder = Builder::new(namespace, "web");
    for line in log.lines().filter_map(parse) {
        let (at, message, fields) = (line.time.as_millisecond(), line.message.as_str(), &line.fields[..]);
        builder.push(&LogLine { at, level: line.level, message, fields, source: 0, number: 0 });
    }
    builder.build(None)
}

/// Makes random changes to the Service and its pods.
struct Workload {
    random: StdRng,
    created: u32,
    /// The number of each pod, and whether it is terminating.
    pods: Vec<(u32, bool)>,
}

impl Workload {
    async fn change(&mut self, server: &ApiServer) {
        let (choice, coin_flip) = (self.random.random_range(0..10), self.random.random_bool(0.5));
        if choice < 2 || self.pods.is_empty() {
            self.created += 1;
            self.pods.push((self.created, false));
            create_pod(server, self.created).await;
            return set_status(server, self.created, running(self.created, coin_flip)).await;
        }
        let position = self.random.random_range(0..self.pods.len());
        let (number, is_terminating) = self.pods[position];
        let path = format!("{PODS}/web-{number}");
        let (method, path, body) = match choice {
            2 => {
                ("PATCH", format!("{SERVICES}/web"), json!({"spec": {"publishNotReadyAddresses": coin_flip}}))
            }
            3..6 if is_terminating => {
                self.pods.remove(position);
                ("PATCH", path, json!({"metadata": {"finalizers": null}}))
            }
            3..6 => {
                self.pods[position].1 = true;
                ("DELETE", format!("{path}?gracePeriodSeconds=0"), Value::Null)
            }
            _ => return set_status(server, number, running(number, coin_flip)).await,
        };
        server.send(method, &path, &body).await.unwrap();
    }
}

/// The resource version of the Service's slice, and the states of its endpoints.
async fn read_slice(server: &ApiServer) -> (String, BTreeMap<String, State>) {
    let list = server.send("GET", SLICES, &Value::Null).await.unwrap();
    let is_ours = |slice: &&Value| slice["metadata"]["labels"]["kubernetes.io/service-name"] == "web";
    let slice = list["items"].as_array().into_iter().flatten().find(is_ours).unwrap_or(&Value::Null);
    let states = slice["endpoints"].as_array().into_iter().flatten().map(|endpoint| {
        let state = match &endpoint["conditions"] {
            conditions if conditions["ready"] == true => State::Ready,
            conditions if conditions["terminating"] == true => State::Terminating,
            _ => State::NotReady,
        };
        (endpoint["targetRef"]["name"].as_str().unwrap().to_owned(), state)
    });
    (slice["metadata"]["resourceVersion"].as_str().unwrap_or("none").to_owned(), states.collect())
}

/// Returns a time and the states of the endpoints at that time. Returns `None` if the slice's last write is not logged yet, or if the slice
/// changes during this call.
async fn sample(controllers: &ExternalControllers) -> Option<(Millis, BTreeMap<String, State>)> {
    let (version, states) = read_slice(&controllers.server).await;
    let log = controllers.output();
    let is_logged = log.contains(&format!("->{version}\"")) || log.contains(&format!("newest={version}\n"));
    sleep(SAMPLE_PAUSE).await;
    let at = Timestamp::now().as_millisecond();
    sleep(SAMPLE_PAUSE).await;
    (is_logged && read_slice(&controllers.server).await.0 == version).then_some((at, states))
}

fn value_at<T: Copy>(spans: &[Span<T>], at: Millis) -> Option<T> {
    spans.iter().find(|span| (span.start..span.end).contains(&at)).map(|span| span.value)
}

/// Five controller processes run one after another, and each is killed. The log of one process is left out of the timeline's input.
#[tokio::test]
async fn a_timeline_has_no_wrong_state_outside_its_unknown_periods() {
    for seed in seeds_in("TIMELINE_SEEDS", 1) {
        let mut server = server_with_service().await;
        let mut workload = Workload { random: StdRng::seed_from_u64(seed), created: 0, pods: Vec::new() };
        let (mut log, mut samples) = (String::new(), Vec::new());
        let process_with_lost_log = workload.random.random_range(1..4);
        for process in 0..5 {
            let controllers = start(server).await;
            for _ in 0..15 {
                workload.change(&controllers.server).await;
                sleep(Duration::from_millis(workload.random.random_range(0..60))).await;
                samples.extend(sample(&controllers).await);
            }
            if process != process_with_lost_log {
                log += &(controllers.output() + "\n");
            }
            server = controllers.kill().await.unwrap();
            for _ in 0..workload.random.random_range(0..3) {
                workload.change(&server).await;
            }
        }

        let timeline = timeline_of(&log, &server.namespace);
        let mut covered = 0;
        for (at, states) in samples.iter().filter(|(at, _)| (timeline.start..timeline.end).contains(at)) {
            let context = format!("seed {seed} at {}:\n{log}", Timestamp::from_millisecond(*at).unwrap());
            if let Some(count) = value_at(&timeline.ready[0].spans, *at).unwrap() {
                let ready = states.values().filter(|state| **state == State::Ready).count();
                assert_eq!((count.ready as usize, count.total as usize), (ready, states.len()), "{context}");
                let in_outage = timeline.outages.iter().any(|outage| (outage.start..outage.end).contains(at));
                assert_eq!(in_outage, ready == 0, "{context}");
                covered += 1;
            }
            for row in &timeline.rows {
                let drawn = value_at(&row.spans, *at);
                let is_right = drawn == Some(State::Unknown) || drawn == states.get(&row.name).copied();
                assert!(is_right, "the timeline wrongly shows {} as {drawn:?}; {context}", row.name);
            }
        }
        assert!(
            covered * 3 > samples.len(),
            "the timeline covers only {covered} of {} samples with seed {seed}:\n{log}",
            samples.len()
        );
        server.stop().await.unwrap();
    }
}

#[tokio::test]
async fn an_outage_names_the_reasons_of_the_pod_that_left_and_of_its_replacement() {
    let controllers = start(server_with_service().await).await;
    let server = &controllers.server;
    let container = |state: Value| json!([{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state}]);
    create_pod(server, 1).await;
    set_status(server, 1, running(1, true)).await;
    controllers.until_logged(&["1 of 1 ready"]).await.unwrap();

    let mut killed = running(1, false);
    killed["containerStatuses"] =
        container(json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "a secret"}}));
    set_status(server, 1, killed).await;
    controllers.until_logged(&[r#"left="web-1 (not ready: OOMKilled) at 10.1.0.1 on n""#]).await.unwrap();

    // None of the following pod changes affects a slice, because the pods have no address.
    for number in [2, 3] {
        create_pod(server, number).await;
        let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "a secret"});
        set_status(server, number, json!({"conditions": [unschedulable]})).await;
    }
    let creating = container(json!({"waiting": {"reason": "ContainerCreating"}}));
    set_status(server, 2, json!({"conditions": null, "containerStatuses": creating})).await;
    controllers.until_logged(&["no ready endpoint", "web-2 (no address: ContainerCreating)"]).await.unwrap();
    set_status(server, 2, running(2, true)).await;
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
