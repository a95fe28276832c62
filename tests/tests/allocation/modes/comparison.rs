//! Sends the same random requests to two labs. The `transaction` lab allocates when it stores a Service, and the `reconcile` lab leaves the
//! allocation to a controller. The test compares the rejections, the final Services and their IPAddress and NodePort objects. `MODE_SEEDS`
//! selects the seeds, as a count or a range.
//!
//! The controller is paused for a few requests at a time. Those requests therefore run into Services that still wait for a value, and into
//! values that the controller has not released yet. In between, ranges come and go, and a Service of a pool with a cool-down is recreated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use futures::StreamExt as _;
use http::StatusCode;
use kube::Client;
use kube::client::Body;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use regex::{Captures, Regex};
use serde_json::{Value, json};
use service_allocation::Settings;
use service_allocators::PortSharing;
use service_allocators::pools::{self, values_of};
use service_lab_apiserver::registry::Allocation;
use service_tests::faults::seeds::{quick_or_full, seeds_in};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::requests::{COOLED, Request, Verb, define_rules, random_range};
use super::{CRDS, DUAL_STACK, Lab, NETWORKING, SERVICES};

const REQUESTS_PER_SEED: usize = 150;

/// An address or a node port of the labs' ranges.
static VALUE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(10\.96\.[01]\.\d+|fd00::[0-9a-f]+|30[01]\d\d)\b").unwrap());

/// Returns a placeholder for the range or pool from which an address or port was chosen at random.
///
/// Random choices come only from the upper part of a range. Any other value was requested explicitly, so this function returns `None`.
fn range_placeholder(value: &str) -> Option<&'static str> {
    match pools::Value::parse(value)? {
        pools::Value::Address(IpAddr::V4(address)) => match address.octets()[3] {
            128..=191 => Some("<pool IPv4>"),
            17..=254 => Some("<IPv4>"),
            _ => None,
        },
        pools::Value::Address(IpAddr::V6(address)) => (address.segments()[7] > 16).then_some("<IPv6>"),
        pools::Value::Port(30150..) => Some("<pool port>"),
        pools::Value::Port(30016..) => Some("<port>"),
        pools::Value::Port(_) => None,
    }
}

/// Converts `json` to text, and replaces each randomly chosen address or port with its `range_placeholder`.
fn masked(json: &Value) -> String {
    let replace = |found: &Captures<'_>| range_placeholder(&found[0]).unwrap_or(&found[0]).to_owned();
    VALUE.replace_all(&json.to_string(), replace).into_owned()
}

/// The cluster IPs and node ports of a Service.
fn values(service: &Value) -> Vec<String> {
    values_of(&serde_json::from_value(service.clone()).unwrap()).iter().map(ToString::to_string).collect()
}

/// The Services of a lab, and one line for each Service, field manager, IPAddress and NodePort.
async fn state(lab: &Lab) -> (BTreeMap<String, Value>, Vec<String>) {
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
    let services: BTreeMap<_, _> =
        lab.list(SERVICES).await.into_iter().map(|service| (name(&service), service)).collect();
    let mut lines = Vec::new();
    for (name, service) in &services {
        lines.push(masked(&json!([name, service["spec"]])));
        for entry in service["metadata"]["managedFields"].as_array().into_iter().flatten() {
            lines.push(json!([name, entry["manager"], entry["fieldsV1"]]).to_string());
        }
    }
    for path in [format!("{NETWORKING}/ipaddresses"), format!("{CRDS}/nodeports")] {
        for record in lab.list(&path).await {
            let (name, spec) = (name(&record), &record["spec"]);
            let value = name.split('-').next().unwrap().to_owned();
            let parent = spec["parentRef"]["name"].as_str().unwrap();
            let is_in_use = services.get(parent).is_some_and(|service| values(service).contains(&value));
            lines.push(masked(&json!([
                name,
                parent,
                is_in_use,
                spec["protocols"],
                spec["purpose"],
                spec["portNames"]
            ])));
        }
    }
    lines.sort();
    (services, lines)
}

/// Holds back a response while the controller is paused, so that a watch delivers several changes together.
fn gated_body(body: axum::body::Body, gate: watch::Receiver<bool>) -> axum::body::Body {
    axum::body::Body::from_stream(body.into_data_stream().then(move |chunk| {
        let mut gate = gate.clone();
        async move {
            let _ = gate.wait_for(|may_run| *may_run).await;
            chunk
        }
    }))
}

/// The two labs that one seed runs against: one lab for each allocation mode.
struct Labs {
    transaction: Lab,
    reconcile: Lab,
    controller: JoinHandle<()>,
    /// The controller's requests wait while this is false.
    may_run: watch::Sender<bool>,
    /// The Services of the `transaction` lab.
    stored: BTreeMap<String, Value>,
    /// The Services that are waiting for a value in the `reconcile` lab.
    pending: BTreeSet<&'static str>,
    /// The Services that have released an address since the controller last ran.
    releasing: BTreeSet<&'static str>,
    /// The requests that were sent so far. A failed assertion prints them.
    history: Vec<String>,
}

/// How many requests had each outcome.
#[derive(Debug, Default)]
struct Tally {
    accepted: usize,
    accepted_while_pending: usize,
    same_rejection: usize,
    /// Rejections that have the same status code in both labs, but different messages.
    same_code: usize,
}

impl Labs {
    async fn start(seed: u64) -> Self {
        let sharing = if seed % 4 == 1 { PortSharing::PerProtocol } else { PortSharing::WithinService };
        let cidrs = if seed % 4 == 2 { &DUAL_STACK[..1] } else { &DUAL_STACK };
        let transaction = Lab::new(Allocation::Transaction, cidrs, sharing);
        let reconcile = Lab::new(Allocation::Reconcile, cidrs, sharing);
        define_rules(&transaction).await;
        define_rules(&reconcile).await;

        let (may_run, gate) = watch::channel(true);
        let router = crate::unauthenticated_router(&reconcile.server);
        let gated = tower::service_fn(move |request: http::Request<Body>| {
            let (mut gate, router) = (gate.clone(), router.clone());
            async move {
                let _ = gate.wait_for(|may_run| *may_run).await;
                let response = router.oneshot(request).await;
                let pauses_watches = seed.is_multiple_of(2);
                response.map(|response| {
                    if pauses_watches { response.map(|body| gated_body(body, gate)) } else { response }
                })
            }
        });
        let settings = Settings { sharing, ..crate::settings() };
        let controller = crate::run_ledger(Client::new(gated, "default"), settings, CancellationToken::new());
        Self {
            transaction,
            reconcile,
            controller: tokio::spawn(controller),
            may_run,
            stored: BTreeMap::new(),
            pending: BTreeSet::new(),
            releasing: BTreeSet::new(),
            history: vec![format!("seed {seed}")],
        }
    }

    /// Lets the controller run until both labs are in the same state.
    async fn settle(&mut self) {
        self.history.push("the controller runs".to_owned());
        let (stored, expected) = state(&self.transaction).await;
        self.may_run.send_replace(true);
        // The clock is paused, so these waits take no real time.
        let mut actual = Vec::new();
        for exponent in 0..16 {
            tokio::time::sleep(Duration::from_millis(10 << exponent)).await;
            actual = state(&self.reconcile).await.1;
            if actual == expected {
                break;
            }
        }
        let missing: Vec<_> = expected.iter().filter(|line| !actual.contains(line)).collect();
        let extra: Vec<_> = actual.iter().filter(|line| !expected.contains(line)).collect();
        assert!(
            actual == expected,
            "{}\ntransaction: {missing:#?}\nreconcile: {extra:#?}",
            self.history.join("\n")
        );
        self.may_run.send_replace(false);
        self.stored = stored;
        self.pending.clear();
        self.releasing.clear();
    }

    /// Deletes the range from both labs if it exists, and otherwise creates it.
    async fn toggle_range(&mut self, collection: &str, range: &Value) {
        self.settle().await;
        self.history.push(format!("toggle {range}"));
        let path = format!("{collection}/{}", range["metadata"]["name"].as_str().unwrap());
        for lab in [&self.transaction, &self.reconcile] {
            if !lab.call("DELETE", &path, "application/json", &Value::Null).await.0.is_success() {
                lab.call_ok("POST", collection, range).await;
            }
        }
        self.settle().await;
    }

    /// Deletes a Service and creates it again before the controller runs. It must keep its values in both labs.
    async fn recreate(&mut self, create: &Request, tally: &mut Tally) {
        let before = self.values_of(create.name).await;
        self.send(&Request { verb: Verb::Delete, ..create.clone() }, tally).await;
        self.send(create, tally).await;
        self.settle().await;
        assert_eq!(self.values_of(create.name).await, before, "{}", self.history.join("\n"));
    }

    async fn values_of(&self, name: &str) -> [Vec<String>; 2] {
        let path = format!("{SERVICES}/{name}");
        [
            values(&self.transaction.call_ok("GET", &path, &Value::Null).await),
            values(&self.reconcile.call_ok("GET", &path, &Value::Null).await),
        ]
    }

    /// Whether this update has a different result before and after the controller has run. These cases are documented.
    fn depends_on_timing(&self, request: &Request) -> bool {
        let sets = |field: &str| request.spec.get(field).is_some();
        // While a Service waits for its values, an update can still set fields that become immutable after the allocation. And if the
        // update turns off `allocateLoadBalancerNodePorts`, the waiting Service has no node ports that it could keep.
        let value_dependent_fields =
            ["clusterIP", "clusterIPs", "healthCheckNodePort", "allocateLoadBalancerNodePorts"];
        let affects_pending =
            self.pending.contains(request.name) && value_dependent_fields.into_iter().any(sets);
        // If a Service needs an address again, it gets its previous address back as long as the controller has not released that address.
        let affects_releasing = self.releasing.contains(request.name);
        // A client still owns a value that it requested after a change of type has cleared it. A replacement that omits the value ends that
        // ownership only if the field has been filled in again.
        let has_owned_value = |service: &Value| {
            let owned = service["metadata"]["managedFields"].to_string();
            ["f:clusterIP", "f:nodePort", "f:healthCheckNodePort"].iter().any(|field| owned.contains(field))
        };
        let affects_ownership = request.verb == Verb::Replace
            && self.pending.contains(request.name)
            && self.stored.get(request.name).is_some_and(has_owned_value);
        !matches!(request.verb, Verb::Create | Verb::Delete)
            && (affects_pending || affects_releasing || affects_ownership)
    }

    /// Sends a request to both labs, and compares the responses.
    async fn send(&mut self, request: &Request, tally: &mut Tally) {
        let (code, expected) = self.transaction.send(request).await;
        let (actual_code, actual) = self.reconcile.send(request).await;
        let Request { verb, name, spec, dry_run } = request;
        self.history.push(format!("{verb:?} {name} {spec}, dry run: {dry_run} -> {code}"));
        let report = || format!("{}\ntransaction: {expected}\nreconcile: {actual}", self.history.join("\n"));
        assert!(code == actual_code, "{}", report());

        let was_pending = self.pending.contains(name);
        if code.is_success() {
            tally.accepted += 1;
            tally.accepted_while_pending += usize::from(was_pending && *verb != Verb::Delete);
            if !dry_run {
                self.record(request, expected, &actual);
            }
        } else if masked(&expected) == masked(&actual) {
            tally.same_rejection += 1;
        } else {
            // The messages may differ only because the `reconcile` lab cannot quote an address or port that it has not allocated yet.
            let quotes_missing_value = was_pending || self.quotes_new_choice(name, &expected);
            assert!(code == StatusCode::UNPROCESSABLE_ENTITY && quotes_missing_value, "{}", report());
            tally.same_code += 1;
        }
    }

    /// Whether a rejection quotes an address or port that the `transaction` lab chose while it handled the rejected request.
    fn quotes_new_choice(&self, name: &str, status: &Value) -> bool {
        let stored = self.stored.get(name).map_or_default(values);
        let quoted = VALUE.find_iter(status["message"].as_str().unwrap());
        quoted
            .map(|found| found.as_str().to_owned())
            .any(|value| range_placeholder(&value).is_some() && !stored.contains(&value))
    }

    /// Records an accepted write. `allocated` is the `transaction` lab's response, and `deferred` is the `reconcile` lab's response.
    fn record(&mut self, request: &Request, allocated: Value, deferred: &Value) {
        let name = request.name;
        self.pending.remove(name);
        if request.verb == Verb::Delete {
            self.stored.remove(name);
            self.releasing.remove(name);
            return;
        }
        if masked(&allocated["spec"]) != masked(&deferred["spec"]) {
            self.pending.insert(name);
        }
        let addresses = |service: &Value| service["spec"]["clusterIPs"].as_array().map_or(0, Vec::len);
        if self.stored.get(name).is_some_and(|old| addresses(old) > addresses(&allocated)) {
            self.releasing.insert(name);
        }
        self.stored.insert(name.to_owned(), allocated);
    }
}

#[tokio::test(start_paused = true)]
async fn random_requests_have_the_same_result_in_both_modes() {
    let mut tally = Tally::default();
    for seed in seeds_in("MODE_SEEDS", quick_or_full(1, 3)) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut labs = Labs::start(seed).await;
        let spec = json!({"type": "NodePort", "ipFamilyPolicy": "PreferDualStack", "ports": [{"port": 80}]});
        let cooled = Request::new(Verb::Create, COOLED, spec);
        labs.send(&cooled, &mut tally).await;
        labs.settle().await;
        for _ in 0..REQUESTS_PER_SEED {
            if rng.random_bool(0.04) {
                labs.recreate(&cooled, &mut tally).await;
            }
            if rng.random_bool(0.04) {
                let (collection, range) = random_range(&mut rng);
                labs.toggle_range(&collection, &range).await;
            }
            let request = Request::random(&mut rng, |name| labs.stored.contains_key(name));
            if rng.random_bool(0.1) || labs.depends_on_timing(&request) {
                labs.settle().await;
            }
            labs.send(&request, &mut tally).await;
        }
        labs.settle().await;
        let events = labs.reconcile.list("/api/v1/events").await;
        assert!(
            events.is_empty(),
            "{}\nthe controller disagreed with the lab: {events:#?}",
            labs.history.join("\n")
        );
        labs.controller.abort();
    }
    println!("{tally:?}");
    assert!(tally.accepted_while_pending > 0 && tally.same_rejection > 5 * tally.same_code, "{tally:?}");
}
