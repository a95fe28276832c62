//! The fault simulation's scenario and invariants for the allocation of cluster IPs and node ports. The *ledger* is the set of IPAddress
//! and NodePort objects that record those allocations.
//!
//! A run uses one of two setups. In the first, only the allocation controller allocates. In the second, two replicas of the webhook choose
//! the addresses and node ports, and the API server allocates them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use http::Method;
use ipnet::IpNet;
use parking_lot::Mutex;
use rand::RngExt as _;
use serde_json::{Value, json};
use service_allocation as allocation;
use service_allocation::ledger;
use service_allocation::webhook::{self, Replica, Stage, Webhook, WebhookMetrics};
use service_controller::controller::ControllerId;
use service_controller::report::metrics::WatchMetrics;
use service_controller_manager::controllers as runtime;
use service_lab_apiserver::registry::Allocation;
use service_lab_apiserver::server::LabConfig;
use service_tests::servers::external_controllers::OWN;
use service_tests::servers::lab::{SERVICE_CIDRS, SERVICES, service};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::faults::Fault;
use super::history::{Change, Objects, array_items};
use super::progress::{Work, WorkKind};
use super::registry::Registry;
use super::run::{Run, Scenario, Start};
use super::server::{Invariants, Server};
use crate::stored::Stored;

const STEPS: usize = 20;
const NODE_PORTS: &str = "30000-30019";
const WEBHOOKS: [&str; 2] = ["webhook-a", "webhook-b"];
/// The number of addresses in the ServicePool, and also its number of node ports.
const POOL_SIZE: usize = 4;
/// Two nested ServiceCIDRs, which are deleted during the run.
const NESTED: [(&str, &str); 2] = [("outer", "10.97.0.0/26"), ("inner", "10.97.0.0/28")];
/// The address of the Service `pinned`. It is inside both nested ServiceCIDRs from the start of the run.
const PINNED: &str = "10.97.0.9";
/// The resources that a controller must read before it can allocate.
const READ_RESOURCES: &[&str] =
    &["services", "ipaddresses", "nodeports", "servicecidrs", "nodeportranges", "servicepools"];

/// The running replicas of the webhook, by process.
type Replicas = Arc<Mutex<BTreeMap<&'static str, Replica>>>;

pub(super) async fn simulate(seed: u64, faults: Option<Vec<Fault>>) {
    let (mut rng, mut faults) = Run::seeded(seed, faults);
    let endpoint_faults =
        [Fault::Mutate, Fault::Backlog, Fault::SlowNamespace, Fault::BulkChange, Fault::ConflictingWriter];
    faults.retain(|fault| !endpoint_faults.contains(fault));
    let (with_webhook, replicas) = (rng.random::<bool>(), Replicas::default());
    let running = Arc::clone(&replicas);
    let scenario = Scenario {
        config: LabConfig {
            service_cidrs: vec!["10.96.0.0/27".parse().unwrap()],
            node_ports: NODE_PORTS.parse().unwrap(),
            allocation: if with_webhook { Allocation::Transaction } else { Allocation::Reconcile },
            ..LabConfig::local()
        },
        invariants: if with_webhook {
            || Box::new(AllocationInvariants { node_port_objects_may_lag: true })
        } else {
            || Box::new(AllocationInvariants { node_port_objects_may_lag: false })
        },
        program: Box::new(move |start| {
            if WEBHOOKS.contains(&start.name) {
                run_webhook(start, Arc::clone(&running)).boxed()
            } else {
                run_controllers(start, !with_webhook).boxed()
            }
        }),
        other_processes: if with_webhook { &WEBHOOKS } else { &[] },
        may_lag: &["services", "services", "ipaddresses", "nodeports", "servicecidrs"],
        may_be_unreadable: READ_RESOURCES,
        may_reject_creates: &["ipaddresses", "nodeports"],
    };
    let mut run = Run::new(rng, faults, scenario);
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": "gold"},
        "spec": {"serviceSelector": {"matchLabels": {"pool": "gold"}}, "exclusive": true, "fallback": "Forbidden",
            "addresses": ["10.96.0.20/30"], "nodePorts": [{"firstPort": 30016, "lastPort": 30019}]}});
    assert_eq!(run.server.send(Method::POST, &format!("{OWN}/servicepools"), &pool).await.0, 201);
    let deletions = add_nested_ranges(&mut run).await;
    run.start_processes();
    run.wait(Duration::from_secs(1)).await;
    let registry = with_webhook.then(|| Registry::new(run.server.clone()));
    let mut requests = JoinSet::new();
    for step in 0..STEPS {
        for (_, path) in deletions.iter().filter(|(at, _)| *at == step) {
            assert!(run.server.send(Method::DELETE, path, &json!({})).await.0 < 300);
        }
        let user = User {
            server: run.server.clone(),
            registry: registry.clone(),
            webhook: replicas.lock().get(run.pick(&WEBHOOKS).unwrap()).cloned(),
            delay_ms: run.pick(&[0, 0, 10, 1000]).unwrap(),
            hits_conflict: run.rng.random_bool(0.25),
        };
        // The pool selects at most `POOL_SIZE` Services, so it has an address and a node port for each of them.
        let (number, choice) = (run.rng.random_range(0..POOL_SIZE + 2), run.rng.random_range(0..4));
        requests.spawn(user.change(number, choice));
        run.step().await;
    }
    run.settle().await;
    assert!(std::iter::from_fn(|| requests.try_join_next()).count() == STEPS, "a request hangs");
    assert_eq!(
        Stored::read(&run.server.client()).await.violations(),
        [""; 0],
        "the final ledger does not match the Services"
    );
    if let Some(registry) = &registry {
        fill_the_pool(&mut run, registry, &replicas).await;
    }
    run.compare_with_a_fresh_process().await;
}

/// Creates the nested ServiceCIDRs and the Service `pinned`. Returns each object's path, paired with the step that deletes it.
///
/// The step may be beyond the end of the run, in which case the object is never deleted.
async fn add_nested_ranges(run: &mut Run) -> Vec<(usize, String)> {
    let mut paths = vec![format!("{SERVICES}/pinned")];
    for (name, cidr) in NESTED {
        let range = json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}});
        assert_eq!(run.server.send(Method::POST, SERVICE_CIDRS, &range).await.0, 201);
        paths.push(format!("{SERVICE_CIDRS}/{name}"));
    }
    let pinned = service("pinned", &json!({"clusterIP": PINNED, "ports": [{"port": 80}]}));
    let (code, body) = run.server.send(Method::POST, SERVICES, &pinned).await;
    assert_eq!(code, 201, "{body}");
    paths.into_iter().map(|path| (run.rng.random_range(0..STEPS * 3 / 2), path)).collect()
}

/// Allocates all remaining addresses and node ports of the pool. The running webhook replicas must find exactly the free ones, as a freshly
/// started webhook would.
async fn fill_the_pool(run: &mut Run, registry: &Registry, replicas: &Replicas) {
    let mut requests = JoinSet::new();
    for number in 0..POOL_SIZE {
        let old = run.server.state().objects.get("services", &format!("default/s{number}")).cloned();
        if old.as_ref().is_none_or(|old| old["spec"]["type"] != "NodePort") {
            let webhook = replicas.lock().get(WEBHOOKS[number % 2]).cloned();
            let user = User {
                server: run.server.clone(),
                registry: Some(registry.clone()),
                webhook,
                delay_ms: 10,
                hits_conflict: false,
            };
            requests.spawn(async move { user.write(number, old, "NodePort").await });
        }
    }
    for outcome in requests.join_all().await {
        assert_eq!(outcome, Ok(true), "the webhook did not choose from the pool, although the pool has room");
    }
    run.settle().await;
}

/// Runs the controllers as the `run` command does, with one election for all.
async fn run_controllers(start: Start, allocates: bool) {
    let settings = runtime::Settings {
        controllers: [ControllerId::Cidrs].into(),
        leader_election: start.election,
        ..runtime::Settings::default()
    };
    let audits =
        [ControllerId::Addresses, ControllerId::NodePorts, ControllerId::PortRanges, ControllerId::Pools];
    let ledger_settings = allocation::Settings {
        controllers: audits.into_iter().chain(allocates.then_some(ControllerId::Allocation)).collect(),
        node_ports: NODE_PORTS.parse().unwrap(),
        ..crate::settings()
    };
    let mut controllers = runtime::ControllerSet::new(settings);
    controllers.ledger = Some(ledger_settings);
    println!("exit: {:?}", Box::pin(controllers.run(start.client, start.shutdown)).await);
}

async fn run_webhook(start: Start, replicas: Replicas) {
    let Start { name, client, shutdown, .. } = start;
    let mut registry = prometheus_client::registry::Registry::default();
    let (metrics, watches) = (WebhookMetrics::register(&mut registry), WatchMetrics::register(&mut registry));
    let settings =
        webhook::Settings { node_ports: NODE_PORTS.parse().unwrap(), ..webhook::Settings::default() };
    let webhook = Webhook::new(&settings, metrics);
    let (_, watching) =
        ledger::watch_cluster(&client, webhook.ledger(), None, watches, Arc::default(), shutdown);
    let (replica, serving_reviews) = Replica::new(webhook, client, "kube-system", "webhook");
    replicas.lock().insert(name, replica);
    tokio::join!(watching, serving_reviews);
}

fn new_service(number: usize) -> Value {
    let labels = json!({"pool": if number < POOL_SIZE { "gold" } else { "none" }});
    json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": "default", "name": format!("s{number}"), "labels": labels},
        "spec": {"ports": [{"port": 80, "protocol": "TCP"}]}})
}

fn path_of(service: &Value) -> String {
    format!("{SERVICES}/{}", service["metadata"]["name"].as_str().unwrap())
}

fn with_type(mut service: Value, kind: &str) -> Value {
    service["spec"]["type"] = kind.into();
    if kind == "ExternalName" {
        service["spec"] =
            json!({"type": kind, "externalName": "example.com", "ports": [{"port": 80, "protocol": "TCP"}]});
    } else if kind == "ClusterIP" {
        service["spec"]["externalTrafficPolicy"].take();
        service["spec"]["ports"][0]["nodePort"].take();
    }
    service
}

/// A client that changes Services, together with the admission chain that its requests pass through.
struct User {
    server: Server,
    /// The simulation of kube-apiserver's Service registry. Absent if the controller allocates.
    registry: Option<Registry>,
    webhook: Option<Replica>,
    /// Milliseconds between the webhook's choice and the write.
    delay_ms: u64,
    /// Whether another client changes the Service during the first attempt of an update.
    hits_conflict: bool,
}

impl User {
    /// Creates, deletes or recreates a Service, or changes its type. The random number `choice` selects the operation. Under faults, any of
    /// these requests may be rejected.
    async fn change(self, number: usize, choice: u8) {
        let old = self.server.state().objects.get("services", &format!("default/s{number}")).cloned();
        let outcome = match old {
            Some(old) if choice < 2 => {
                let kind = match old["spec"]["type"].as_str() {
                    Some("NodePort" | "ClusterIP") if choice == 1 && self.registry.is_some() => {
                        "ExternalName"
                    }
                    Some("NodePort") => "ClusterIP",
                    _ => "NodePort",
                };
                self.write(number, Some(old), kind).await
            }
            _ => {
                if let Some(old) = old {
                    self.delete(&old).await;
                    if choice == 2 {
                        return;
                    }
                }
                self.write(number, None, if choice == 0 { "ClusterIP" } else { "NodePort" }).await
            }
        };
        self.server.state().trace(format_args!("user's change of s{number}: {outcome:?}"));
    }

    async fn delete(&self, service: &Value) {
        if let Some(registry) = &self.registry {
            registry.delete(service).await;
        } else {
            self.server.send(Method::DELETE, &path_of(service), &json!({})).await;
        }
    }

    /// Creates a Service of the type `kind`, or changes `old` to that type. Returns whether the webhook chose an address or port, or an
    /// error if the request is rejected.
    async fn write(&self, number: usize, mut old: Option<Arc<Value>>, kind: &str) -> Result<bool, Value> {
        let key = format!("default/s{number}");
        let mut hits_conflict = self.hits_conflict;
        loop {
            let mut new = with_type(old.as_deref().cloned().unwrap_or_else(|| new_service(number)), kind);
            let Some(registry) = &self.registry else {
                return self.write_to_lab(old.is_some(), &new).await.map(|()| false);
            };
            let webhook_chose = self.review(Stage::Mutate, old.as_deref(), &mut new).await?;
            // Other webhooks run both before and after the allocation.
            sleep(Duration::from_millis(self.delay_ms / 2)).await;
            let allocated = registry.allocate(old.as_deref(), &mut new)?;
            self.review(Stage::Validate, old.as_deref(), &mut new)
                .await
                .inspect_err(|_| registry.undo(&allocated))?;
            sleep(Duration::from_millis(self.delay_ms / 2)).await;
            let Some(base) = &old else { return registry.create(new, &allocated).map(|()| webhook_chose) };
            if std::mem::take(&mut hits_conflict) {
                self.server.state().annotate("services", &key);
            }
            if registry.update(base, new, &allocated).await {
                return Ok(webhook_chose);
            }
            old = Some(
                self.server.state().objects.get("services", &key).cloned().ok_or("the Service is gone")?,
            );
        }
    }

    async fn write_to_lab(&self, exists: bool, service: &Value) -> Result<(), Value> {
        sleep(Duration::from_millis(self.delay_ms)).await;
        let (method, path) =
            if exists { (Method::PUT, path_of(service)) } else { (Method::POST, SERVICES.to_owned()) };
        let (code, body) = self.server.send(method, &path, service).await;
        if code < 300 { Ok(()) } else { Err(body["message"].clone()) }
    }

    /// Calls the webhook and applies its patch to `new`. Returns whether there was a patch.
    ///
    /// A failed call is ignored, as with the `failurePolicy` `Ignore`.
    async fn review(&self, stage: Stage, old: Option<&Value>, new: &mut Value) -> Result<bool, Value> {
        let Some(webhook) = &self.webhook else { return Ok(false) };
        let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
            "uid": rand::random::<u64>().to_string(), "userInfo": {}, "dryRun": false,
            "kind": {"group": "", "version": "v1", "kind": "Service"},
            "resource": {"group": "", "version": "v1", "resource": "services"},
            "namespace": "default", "name": new["metadata"]["name"],
            "operation": if old.is_some() { "UPDATE" } else { "CREATE" }, "object": new, "oldObject": old}});
        let Ok(body) = webhook.review(stage, review.to_string().as_bytes(), Duration::from_secs(10)).await
        else {
            return Ok(false);
        };
        let response = serde_json::from_slice::<Value>(&body).unwrap()["response"].take();
        if response["allowed"] != true {
            return Err(response["status"]["message"].clone());
        }
        let Some(patch) = response["patch"].as_str() else { return Ok(false) };
        let patch: json_patch::Patch = serde_json::from_slice(&STANDARD.decode(patch).unwrap()).unwrap();
        json_patch::patch(new, &patch).unwrap();
        Ok(true)
    }
}

/// The invariants of allocation:
///
/// - No two Services have the same address or port.
/// - The IPAddress or NodePort object names the Service that has the address or port.
/// - A ServiceCIDR is not removed while an address needs it.
struct AllocationInvariants {
    /// Whether NodePort objects only record the ports that the API server has allocated. If so, they lag behind the Services, and have to
    /// be correct only at the end of the run.
    node_port_objects_may_lag: bool,
}

/// Returns a pair of resource and name for each address and node port of a Service, such as `("nodeports", "30001")`. The pair identifies
/// the IPAddress or NodePort object that records the allocation.
fn allocations(service: &Value) -> Vec<(&'static str, String)> {
    let addresses = array_items(&service["spec"]["clusterIPs"])
        .map(|ip| ("ipaddresses", ip.as_str().unwrap().to_owned()));
    let ports = array_items(&service["spec"]["ports"]).filter_map(|port| port["nodePort"].as_u64());
    addresses.chain(ports.map(|port| ("nodeports", port.to_string()))).collect()
}

fn parent_key(entry: &Value) -> String {
    format!("default/{}", entry["spec"]["parentRef"]["name"].as_str().unwrap())
}

fn contains(range: &Value, address: &str) -> bool {
    let address: IpAddr = address.parse().unwrap();
    array_items(&range["spec"]["cidrs"])
        .any(|cidr| cidr.as_str().unwrap().parse::<IpNet>().unwrap().contains(&address))
}

/// Checks that a ServiceCIDR still contains the address of the Service `pinned`.
///
/// Other addresses are not checked. They may be allocated just before a ServiceCIDR is deleted, so a lagging controller cannot see them.
fn check_pinned_address_has_a_range(objects: &Objects) -> Result<(), String> {
    let has_range = objects.all("servicecidrs").any(|(_, range)| contains(range, PINNED));
    if has_range || objects.get("services", "default/pinned").is_none() {
        return Ok(());
    }
    Err(format!("an address lost its range: no ServiceCIDR has {PINNED}"))
}

impl Invariants for AllocationInvariants {
    fn check(&mut self, objects: &Objects, change: &Change) -> Result<(), String> {
        if change.resource == "servicecidrs" && change.new.is_none() {
            check_pinned_address_has_a_range(objects)?;
        }
        let mut owners = BTreeMap::new();
        for (key, service) in objects.all("services") {
            for allocation in allocations(service) {
                if let Some(other) = owners.insert(allocation.clone(), key) {
                    return Err(format!("two owners: {other} and {key} have {}", allocation.1));
                }
            }
        }
        // The lab changes a Service and its IPAddress and NodePort objects in one transaction of several revisions, so they may disagree in
        // the middle of that transaction.
        if !change.by_code_under_test || (self.node_port_objects_may_lag && change.resource == "nodeports") {
            return Ok(());
        }
        let changed = match (change.resource, &change.new) {
            ("services", Some(new)) => {
                let held = change.old.as_deref().map_or_default(allocations);
                allocations(new).into_iter().filter(|allocation| !held.contains(allocation)).collect()
            }
            _ => vec![(change.resource, change.key.clone())],
        };
        for allocation in changed {
            let recorded = objects.get(allocation.0, &allocation.1);
            if let Some(owner) = owners.get(&allocation)
                && recorded.is_none_or(|entry| parent_key(entry) != **owner)
            {
                let recorded = recorded.map(|entry| parent_key(entry));
                return Err(format!(
                    "two owners: {owner} has {}, but the ledger has {recorded:?}",
                    allocation.1
                ));
            }
        }
        Ok(())
    }

    fn pending(&self, objects: &Objects) -> BTreeSet<Work> {
        let incomplete = objects.all("services").filter(|(_, service)| {
            let needed = match service["spec"]["type"].as_str() {
                Some("ExternalName") => 0,
                Some("NodePort") => 2,
                _ => 1,
            };
            allocations(service).len() < needed
        });
        let allocations = incomplete.map(|(key, service)| Work {
            kind: WorkKind::Change,
            resource: "services",
            key: key.clone(),
            goal: format!("{} lacks an allocation", service["metadata"]["uid"]),
            inputs: READ_RESOURCES,
        });
        let unused = objects.all("servicecidrs").filter(|(_, range)| {
            range["metadata"]["deletionTimestamp"].is_string()
                && !objects.all("ipaddresses").any(|(address, _)| contains(range, address))
        });
        let removals = unused.map(|(name, _)| Work {
            kind: WorkKind::RangeRemoval,
            resource: "servicecidrs",
            key: name.clone(),
            goal: "the finalizer remains".to_owned(),
            inputs: READ_RESOURCES,
        });
        allocations.chain(removals).collect()
    }

    fn describe(&self, resource: &str, object: &Value) -> String {
        match resource {
            "services" => format!("{} {:?}", object["spec"]["type"], allocations(object)),
            "ipaddresses" | "nodeports" => parent_key(object),
            _ => String::new(),
        }
    }
}
