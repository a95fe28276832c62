//! Compares the shipped match conditions with what kube-apiserver allocates. `CONDITION_SEEDS` selects the generated Services.
//!
//! A request *gains* a value if the stored Service then has a cluster IP or a node port that it did not have before. Test webhooks with our
//! conditions admit everything and record their calls. A request that calls neither of them succeeds while our webhook is down.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rstest::rstest;
use service_tests::faults::seeds::seeds_in;

use super::*;

const UPDATES_OF_A_SERVICE: usize = 20;
const TYPES: [&str; 6] =
    ["ClusterIP", "NodePort", "NodePort", "LoadBalancer", "LoadBalancer", "ExternalName"];
const POLICIES: [&str; 4] = ["SingleStack", "PreferDualStack", "PreferDualStack", "RequireDualStack"];
/// The fields that kube-apiserver fills in, and that a manifest therefore omits.
const OPTIONAL: [&str; 7] = [
    "clusterIP",
    "clusterIPs",
    "ipFamilies",
    "ipFamilyPolicy",
    "healthCheckNodePort",
    "allocateLoadBalancerNodePorts",
    "externalTrafficPolicy",
];
const VERBS: [Verb; 4] = [Verb::Put, Verb::MergePatch, Verb::StrategicPatch, Verb::Apply];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verb {
    Create,
    Put,
    MergePatch,
    StrategicPatch,
    Apply,
}

/// A request that was stored.
struct Stored {
    spec: Value,
    gains: bool,
    /// The kinds of webhook that it called.
    calls: BTreeSet<&'static str>,
}

struct Rig {
    server: ApiServer,
    /// For each call, the kind of webhook and the version of the old Service.
    calls: Arc<Mutex<Vec<(&'static str, Value)>>>,
    is_dual_stack: bool,
    /// The number of stored requests, by their verb and by whether they gained a value.
    counts: BTreeMap<(Verb, bool), usize>,
    /// The requests for which the conditions were wrong.
    faults: Vec<String>,
}

fn single_stack() -> ServerOptions {
    ServerOptions { service_cidrs: vec![CIDRS[0].to_owned()], ..server_options(CIDRS) }
}

impl Rig {
    async fn start(variable: &str) -> Self {
        let server = ApiServer::real(require::variable(variable).into(), &single_stack()).await.unwrap();
        let (client, calls) = (&server.client, Arc::new(Mutex::new(Vec::new())));
        server
            .until("default", "/api/v1/namespaces/default", |seen| seen["kind"] == "Namespace")
            .await
            .unwrap();
        for (kind, shipped) in ["Mutating", "Validating"].into_iter().zip(configurations()) {
            let recorded = Arc::clone(&calls);
            let path = test_webhook::install(client, kind, "recorder", move |request| {
                recorded.lock().push((kind, request["oldObject"]["metadata"]["resourceVersion"].clone()));
                async { json!({"allowed": true}) }
            })
            .await;
            let mut configuration = call_ok(client, "GET", &path, &Value::Null).await;
            configuration["webhooks"][0]["matchConditions"] =
                shipped["webhooks"][0]["matchConditions"].clone();
            call_ok(client, "PUT", &path, &configuration).await;
        }
        let (path, headless) = (
            format!("{}?dryRun=All", services_path("default")),
            service("probe", &json!({"clusterIP": "None"})),
        );
        eventually("the conditions", async || {
            calls.lock().clear();
            call_ok(client, "POST", &path, &headless).await;
            calls.lock().is_empty().then_some(())
        })
        .await;
        Self { server, calls, is_dual_stack: false, counts: BTreeMap::new(), faults: Vec::new() }
    }

    async fn add_second_family(&mut self) {
        self.server.real_server().unwrap().restart_with(server_options(CIDRS)).await.unwrap();
        let spec = json!({"ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 80}]});
        eventually("the second family", async || {
            self.write(Verb::Create, "dual-stack", &Value::Null, &spec).await.ok().map(drop)
        })
        .await;
        self.is_dual_stack = true;
    }

    /// Tries to turn the spec `old` into `new`. Returns the message of a rejection, which must be the server's own.
    async fn write(&self, verb: Verb, name: &str, old: &Value, new: &Value) -> Result<Stored, String> {
        let (all, mut spec) = (services_path("default"), new.clone());
        if matches!(verb, Verb::MergePatch | Verb::StrategicPatch) {
            for field in old.as_object().unwrap().keys().filter(|field| new.get(field).is_none()) {
                spec[field] = Value::Null;
            }
        }
        let (method, path, content_type) = match verb {
            Verb::Create => ("POST", all, "json"),
            Verb::Put => ("PUT", format!("{all}/{name}"), "json"),
            Verb::MergePatch => ("PATCH", format!("{all}/{name}"), "merge-patch+json"),
            Verb::StrategicPatch => ("PATCH", format!("{all}/{name}"), "strategic-merge-patch+json"),
            Verb::Apply => {
                ("PATCH", format!("{all}/{name}?fieldManager=test&force=true"), "apply-patch+yaml")
            }
        };
        let mut request = request(method, &path, service(name, &spec).to_string().into()).unwrap();
        request.headers_mut().insert("content-type", format!("application/{content_type}").parse().unwrap());
        let (_, before) =
            self.server.client.get(&format!("{}/{name}", services_path("default"))).await.unwrap();
        self.calls.lock().clear();
        let mut response = self.server.client.send(request).await.unwrap().json();
        if let Some(message) = response["message"].as_str() {
            assert!(response["code"] != 403 && !message.contains("expression"), "{verb:?} {name}: {message}");
            return Err(message.to_owned());
        }
        let spec = response["spec"].take();
        // The server first tries an update on its cached Service. If that is outdated, it tries again, whatever a webhook has responded.
        let current = &before["metadata"]["resourceVersion"];
        let calls =
            self.calls.lock().iter().filter(|(_, base)| base == current).map(|(kind, _)| *kind).collect();
        Ok(Stored { gains: !values(&spec).is_subset(&values(old)), spec, calls })
    }

    /// Sends a request, and compares its calls with its effect. Returns the stored spec.
    async fn compare(&mut self, verb: Verb, name: &str, old: &Value, new: &Value) -> Option<Value> {
        let Stored { spec, gains, calls } = self.write(verb, name, old, new).await.ok()?;
        *self.counts.entry((verb, gains)).or_default() += 1;
        // A condition cannot know that the cluster has only one family.
        let would_gain_a_family = !self.is_dual_stack
            && spec["ipFamilyPolicy"] == "PreferDualStack"
            && !values(&spec).is_empty()
            && (matches!(verb, Verb::Apply)
                || ["type", "ipFamilyPolicy", "ipFamilies"].iter().any(|field| old[field] != new[field]));
        if calls.len() != if gains { 2 } else { 0 } && (gains || !would_gain_a_family) {
            self.faults
                .push(format!("{name}, {verb:?}, gains: {gains}, calls: {calls:?}\n {old}\n {new}\n {spec}"));
        }
        Some(spec)
    }

    /// Updates a Service repeatedly, and deletes it.
    async fn update(&mut self, name: &str, mut stored: Value, rng: &mut StdRng) {
        for _ in 0..UPDATES_OF_A_SERVICE {
            let (verb, new) = (*VERBS.choose(rng).unwrap(), edited(&stored, rng));
            stored = self.compare(verb, name, &stored, &new).await.unwrap_or(stored);
        }
        remove(&self.server.client, &format!("{}/{name}", services_path("default"))).await;
    }

    async fn create_and_update(&mut self, seed: u64) {
        let (name, rng) = (format!("seed-{seed}"), &mut StdRng::seed_from_u64(seed));
        loop {
            let new = edited(&json!({"type": TYPES.choose(rng), "ports": ports(2)}), rng);
            let verb = *[Verb::Create, Verb::Apply].choose(rng).unwrap();
            if let Some(stored) = self.compare(verb, &name, &Value::Null, &new).await {
                return self.update(&name, stored, rng).await;
            }
        }
    }
}

fn values(spec: &Value) -> BTreeSet<String> {
    let items = |field: &str| spec[field].as_array().cloned().unwrap_or_default();
    let node_ports = items("ports").into_iter().map(|port| port["nodePort"].clone());
    let all = items("clusterIPs").into_iter().chain(node_ports).chain([spec["healthCheckNodePort"].clone()]);
    // An ExternalName Service can name node ports, but they are not allocated.
    let is_value = |value: &Value| !value.is_null() && value != "None" && spec["type"] != "ExternalName";
    all.filter(is_value).map(|value| value.to_string()).collect()
}

/// Ports with names of the greatest length, which cost most to compare.
fn ports(count: usize) -> Value {
    (1..=count).map(|port| json!({"name": format!("p{port:062}"), "port": port})).collect()
}

fn omit(object: &mut Value, fields: &[&str]) {
    object.as_object_mut().unwrap().retain(|field, _| !fields.contains(&field.as_str()));
}

/// A spec with a few random edits. Most results are valid.
fn edited(stored: &Value, rng: &mut StdRng) -> Value {
    let mut spec = stored.clone();
    for _ in 0..rng.random_range(0..4) {
        match rng.random_range(0..20) {
            0..3 => spec["type"] = json!(TYPES.choose(rng)),
            3 | 4 => omit(&mut spec, &[*OPTIONAL.choose(rng).unwrap()]),
            5 => omit(&mut spec, &OPTIONAL[..rng.random_range(2..6)]),
            6 => spec["ipFamilyPolicy"] = json!(POLICIES.choose(rng)),
            7 => spec["externalTrafficPolicy"] = json!(["Local", "Local", "Cluster"].choose(rng)),
            8 => spec["allocateLoadBalancerNodePorts"] = json!(rng.random_bool(0.5)),
            9 => edit_rare_field(&mut spec, rng),
            _ => edit_ports(&mut spec, rng),
        }
    }
    // Only a Service without an address can become headless. kube-apiserver panics on some other attempts.
    if stored["clusterIP"].is_null() && rng.random_bool(0.25) {
        spec["clusterIP"] = json!("None");
    }
    if rng.random_bool(0.9) {
        fit_to_type(&mut spec);
    }
    spec
}

fn edit_rare_field(spec: &mut Value, rng: &mut StdRng) {
    match rng.random_range(0..5) {
        0 => spec["ipFamilies"] = json!(["IPv4", "IPv6"][..rng.random_range(1..3)]),
        1 => spec["clusterIPs"] = json!([spec["clusterIP"], format!("fd00:96::{}", rng.random_range(2..99))]),
        2 => spec["healthCheckNodePort"] = json!(rng.random_range(30000..32768)),
        3 => spec["selector"] = json!({"app": "web"}),
        _ => omit(spec, &["ports"]),
    }
}

fn edit_ports(spec: &mut Value, rng: &mut StdRng) {
    let mut ports = spec["ports"].as_array().cloned().unwrap_or_else(|| vec![json!({"port": 80})]);
    let [one, other] = [(); 2].map(|()| rng.random_range(0..ports.len()));
    let name = json!(["a", "b", "c", "d"].choose(rng));
    match rng.random_range(0..13) {
        0 | 1 => omit(&mut ports[one], &["nodePort"]),
        2 | 3 => ports.iter_mut().for_each(|port| omit(port, &["nodePort"])),
        4 => ports[one]["name"] = name,
        5 => ports[one]["targetPort"] = json!(rng.random_range(8000..9000)),
        6 => ports[one]["port"] = json!(rng.random_range(1..99)),
        7 => ports[one]["nodePort"] = json!(rng.random_range(30000..32768)),
        8 => ports.insert(one, json!({"name": name, "port": rng.random_range(1..99)})),
        9 => ports.push(with(ports[one].clone(), &json!({"name": name, "protocol": "UDP"}))),
        10 => {
            if let Some(moved) = ports[other].as_object_mut().unwrap().remove("nodePort") {
                ports[one]["nodePort"] = moved;
            }
        }
        11 if ports.len() > 1 => drop(ports.remove(one)),
        11 => omit(&mut ports[0], &["name"]),
        _ => ports.swap(one, other),
    }
    spec["ports"] = json!(ports);
}

/// Removes the fields that the type forbids.
fn fit_to_type(spec: &mut Value) {
    omit(spec, &["externalName"]);
    if spec["type"] == "ExternalName" {
        omit(spec, &OPTIONAL);
        spec["externalName"] = json!("example.test");
    }
    if spec["type"] != "LoadBalancer" {
        omit(spec, &["allocateLoadBalancerNodePorts"]);
    }
    if spec["type"] != "LoadBalancer" || spec["externalTrafficPolicy"] != "Local" {
        omit(spec, &["healthCheckNodePort"]);
    }
    if spec["type"] == "ClusterIP" {
        omit(spec, &["externalTrafficPolicy"]);
        let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
        ports.into_iter().flatten().for_each(|port| omit(port, &["nodePort"]));
    }
}

#[rstest]
#[case("KUBE_BIN")]
#[case("KUBE_BIN_1_30")]
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_request_calls_the_webhook_exactly_if_it_gains_a_value(#[case] server: &str) {
    let (mut rig, seeds) = (Rig::start(server).await, seeds_in("CONDITION_SEEDS", 30));
    // Only a Service from before the cluster had two families can prefer both and have one address.
    let mut older = Vec::new();
    for seed in seeds.clone() {
        rig.create_and_update(seed).await;
        let kind = TYPES[..5].choose(&mut StdRng::seed_from_u64(seed));
        let spec = json!({"type": kind, "ipFamilyPolicy": "PreferDualStack", "ports": ports(1)});
        older.push(rig.compare(Verb::Apply, &format!("older-{seed}"), &Value::Null, &spec).await.unwrap());
    }
    rig.add_second_family().await;
    for (seed, stored) in seeds.zip(older) {
        rig.create_and_update(seed).await;
        rig.update(&format!("older-{seed}"), stored, &mut StdRng::seed_from_u64(!seed)).await;
    }

    println!("stored requests: {:?}", rig.counts);
    assert!(rig.faults.is_empty(), "{} faults:\n{}", rig.faults.len(), rig.faults.join("\n"));
    for verb in VERBS {
        assert!(
            rig.counts.contains_key(&(verb, true)) && rig.counts.contains_key(&(verb, false)),
            "{verb:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_conditions_stay_within_their_cost_limit() {
    let rig = Rig::start("KUBEBUILDER_ASSETS").await;
    for count in [100, 101, 500, 2000] {
        let (name, mut stored) = (format!("ports-{count}"), Value::Null);
        let mut retargeted = ports(count);
        retargeted.as_array_mut().unwrap().reverse();
        retargeted[0]["targetPort"] = json!(8080);
        let balancer =
            |allocates: bool| json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": allocates});
        for (verb, fields, gains, calls) in [
            (Verb::Create, json!({"ports": ports(count)}), true, true),
            (Verb::Put, json!({"ports": retargeted}), false, false),
            (Verb::Put, balancer(false), false, false),
            (Verb::Put, balancer(true), true, true),
            (Verb::Put, json!({"selector": {"app": "web"}}), false, false),
            (Verb::Put, json!({"ports": ports(count)}), false, count > 100),
            (Verb::Put, json!({"ports": ports(count + 1)}), true, true),
        ] {
            let new = if stored.is_null() { fields } else { with(stored.clone(), &fields) };
            let result = rig.write(verb, &name, &stored, &new).await.unwrap();
            assert_eq!((result.gains, result.calls.len()), (gains, 2 * usize::from(calls)), "{count} ports");
            stored = result.spec;
        }
        // The server frees each port with a write of its own, so deleting the last Service can outlast the request's timeout.
        if count < 2000 {
            remove(&rig.server.client, &format!("{}/{name}", services_path("default"))).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_replaced_service_gets_its_second_address_from_its_pool() {
    let mut cluster = Cluster::start("KUBEBUILDER_ASSETS", 0).await;
    cluster.server.real_server().unwrap().restart_with(single_stack()).await.unwrap();
    cluster.fail_open().await;
    cluster.create_team_pool("voice", json!({"addresses": ["fd00:96::100/120"]})).await;
    let manifest = json!({"ipFamilyPolicy": "PreferDualStack", "ports": [{"port": 80}]});
    let omissions = [("all", json!({})), ("policy", json!({"ipFamilyPolicy": null, "ipFamilies": ["IPv4"]}))];
    for (name, _) in &omissions {
        assert_eq!(values(&cluster.create("voice", name, &manifest).await).len(), 1);
    }
    cluster.server.real_server().unwrap().restart_with(server_options(CIDRS)).await.unwrap();
    cluster.add_replica().await;
    cluster.wait_until_synced().await;

    for (name, fields) in omissions {
        let (path, body) = (format!("{}/{name}", services_path("voice")), with(manifest.clone(), &fields));
        let stored = call_ok(&cluster.server.client, "PUT", &path, &service(name, &body)).await;
        let second: std::net::Ipv6Addr = stored["spec"]["clusterIPs"][1].as_str().unwrap().parse().unwrap();
        assert_eq!(second.segments()[7] >> 8, 1, "{second} is outside the pool");
    }
}
