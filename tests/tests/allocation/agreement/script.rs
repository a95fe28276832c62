//! Generates the rules of a small cluster, and requests that often meet them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_allocators::Random;

pub(super) const CIDRS: [&str; 2] = ["10.96.0.0/26", "fd00:96::/123"];
pub(super) const PORTS: &str = "30000-30047";
/// A ServiceCIDR whose deletion a finalizer holds up.
pub(super) const SECOND_CIDR: &str = "second";
const NAMESPACES: [&str; 7] = ["red", "red", "red", "blue", "blue", "plain", "kube-system"];
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const PORT_NAMES: [&str; 3] = ["http", "https", "web"];

/// A create, or a PUT that replaces `old`.
pub(super) struct Request {
    pub(super) new: Value,
    pub(super) old: Option<Value>,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.new)?;
        let Some(old) = &self.old else { return Ok(()) };
        write!(f, "\n  which replaces {} {}", old["metadata"]["labels"], old["spec"])
    }
}

impl Request {
    pub(super) fn namespace(&self) -> &str {
        self.new["metadata"]["namespace"].as_str().unwrap()
    }

    pub(super) fn name(&self) -> &str {
        self.new["metadata"]["name"].as_str().unwrap()
    }

    /// Whether the health check of `stored` has the node port that a port had before, or the other way round.
    pub(super) fn moves_health_check_port(&self, stored: &Value) -> bool {
        let moves = |from: &Value, to: &Value| {
            let health_check = &from["spec"]["healthCheckNodePort"];
            let mut ports = to["spec"]["ports"].as_array().into_iter().flatten();
            !health_check.is_null() && ports.any(|port| port["nodePort"] == *health_check)
        };
        self.old.as_ref().is_some_and(|old| moves(old, stored) || moves(stored, old))
    }

    /// Whether a port of `stored` was given, without requesting it, the node port that a port of another name had before.
    pub(super) fn reuses_released_port(&self, stored: &Value) -> bool {
        let ports = |service: &Value| service["spec"]["ports"].as_array().cloned().unwrap_or_default();
        let is_requested =
            |old: &Value| ports(&self.new).iter().any(|new| new["nodePort"] == old["nodePort"]);
        self.old.iter().flat_map(ports).filter(|old| !old["nodePort"].is_null() && !is_requested(old)).any(
            |old| {
                ports(stored)
                    .iter()
                    .any(|new| new["nodePort"] == old["nodePort"] && new["name"] != old["name"])
            },
        )
    }

    /// The node port that each port requests, or keeps from the old port of its name.
    fn node_ports(&self) -> Vec<(u64, &str)> {
        fn ports(service: &Value) -> impl Iterator<Item = &Value> {
            service["spec"]["ports"].as_array().into_iter().flatten()
        }
        let node_port = |port: &Value| {
            let kept = self.old.iter().flat_map(ports).find(|old| old["name"] == port["name"]);
            port["nodePort"].as_u64().or_else(|| kept?["nodePort"].as_u64())
        };
        ports(&self.new)
            .filter_map(|port| Some((node_port(port)?, port["protocol"].as_str().unwrap_or("TCP"))))
            .collect()
    }

    /// Whether two ports have the same node port and protocol. The script makes a Service invalid in no other way.
    pub(super) fn is_invalid(&self) -> bool {
        matches!(self.node_ports()[..], [first, second] if first == second)
    }

    /// Whether the request names an address or a node port beyond the end of its range.
    pub(super) fn is_out_of_range(&self) -> bool {
        let host =
            self.new["spec"]["clusterIP"].as_str().and_then(|address| address.strip_prefix("10.96.0."));
        host.is_some_and(|host| host.parse::<u8>().unwrap() >= 63)
            || self.node_ports().iter().any(|(port, _)| *port > 30_047)
    }

    /// The same request, for exactly the values that another server has stored.
    pub(super) fn with_values_of(&self, stored: &Value) -> Self {
        let mut new = self.new.clone();
        new["spec"] = stored["spec"].clone();
        Self { new, old: self.old.clone() }
    }
}

pub(super) enum Step {
    Request(Request),
    /// A request to a cluster whose webhook runs in the Service's namespace.
    InWebhookNamespace(Request),
    Delete(Value),
}

pub(super) fn own_object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

pub(super) fn service(namespace: &str, name: &str, labels: &Value, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": namespace, "name": name, "labels": labels}, "spec": spec})
}

/// New Services that no reservation names, with every combination of labels. The first is in no team.
pub(super) fn strangers() -> Vec<Value> {
    let of_team = |team| {
        [json!({}), json!({"tier": "gold"})].map(|labels| service(team, "stranger", &labels, &json!({})))
    };
    ["free-plain", "free-red", "free-blue"].into_iter().flat_map(of_team).collect()
}

pub(super) struct Script {
    rng: StdRng,
    /// What [`Self::random`] returns during the present step.
    draw: Arc<AtomicU64>,
    /// The values that a rule concerns.
    addresses: Vec<String>,
    ports: Vec<u16>,
}

fn draw(seed: u64) -> u64 {
    StdRng::seed_from_u64(!seed).random()
}

impl Script {
    pub(super) fn new(seed: u64) -> Self {
        let draw = Arc::new(AtomicU64::new(draw(seed)));
        Self { rng: StdRng::seed_from_u64(seed), draw, addresses: Vec::new(), ports: Vec::new() }
    }

    /// The generator of all deciders. It returns one number throughout a step, so they choose the same values, however often each draws.
    pub(super) fn random(&self) -> Random {
        let draw = Arc::clone(&self.draw);
        Random::new(move || draw.load(Ordering::Relaxed))
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.rng).unwrap().clone()
    }

    /// The namespaces, ranges, NodePorts and pools.
    pub(super) fn rules(&mut self) -> Vec<Value> {
        let mut objects = Vec::new();
        for team in ["red", "blue", "plain"] {
            // The namespaces of the strangers require no pool.
            for name in [team.to_owned(), format!("free-{team}")] {
                let mut metadata = json!({"name": name, "labels": {"team": team}});
                if name == team && self.chance(0.15) {
                    metadata["annotations"] = self.requirement();
                }
                objects.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
            }
        }
        objects.push(json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": SECOND_CIDR, "finalizers": ["example.com/hold"]}, "spec": {"cidrs": ["10.97.0.0/29"]}}));
        for (name, role) in [("excluded", "Excluded"), ("static", "StaticOnly")] {
            if self.chance(0.3) {
                let mut spec = self.span();
                spec["role"] = json!(role);
                objects.push(own_object("NodePortRange", name, &spec));
            }
        }
        if self.chance(0.4) {
            let port = self.rng.random_range(30_000..30_048);
            self.ports.extend([port; 3]);
            let parent = self.pick(&[
                json!({"group": "example.com", "resource": "gateways", "name": "edge"}),
                json!({"group": "", "resource": "services", "namespace": "red", "name": "a"}),
            ]);
            objects.push(own_object(
                "NodePort",
                &port.to_string(),
                &json!({"parentRef": parent, "protocols": ["TCP"]}),
            ));
        }
        let last_or_first = self.pick(&[-10, -10, -10, 10]);
        for (name, probability, spec) in [
            (
                "red",
                0.8,
                json!({"namespaceSelector": {"matchLabels": {"team": "red"}}, "priority": self.rng.random_range(0..3)}),
            ),
            ("gold", 0.6, json!({"serviceSelector": {"matchLabels": {"tier": "gold"}}, "priority": 1})),
            ("blue", 0.5, json!({"namespaceSelector": {"matchLabels": {"team": "blue"}}})),
            ("all", 0.25, json!({"priority": last_or_first})),
        ] {
            if self.chance(probability) {
                objects.push(self.pool(name, spec));
            }
        }
        if self.chance(0.5) {
            let (port, host) = (self.rng.random_range(30_000..30_048), self.rng.random_range(8..56));
            self.ports.push(port);
            self.addresses.push(format!("10.96.0.{host}"));
            let reservations = [
                self.reservation("nodePort", json!(port)),
                self.reservation("address", json!(format!("10.96.0.{host}"))),
            ];
            objects.push(own_object("ServicePool", "a-pin", &json!({"reservations": reservations})));
        }
        // This leaves no address to a Service without a pool. The pool `gold` can take all of its members.
        if self.chance(0.35) {
            let spec = json!({"serviceSelector": {"matchLabels": {"tier": "gold"}}, "priority": -20, "exclusive": true,
                "addresses": ["0.0.0.0/0"]});
            objects.push(own_object("ServicePool", "rest", &spec));
        }
        objects
    }

    fn requirement(&mut self) -> Value {
        json!({"service-control-plane.io/require-pool": self.pick(&["red", "red", "gold", "missing"])})
    }

    fn span(&mut self) -> Value {
        let first = self.rng.random_range(30_000..30_042);
        let last = first + self.rng.random_range(1..7);
        self.ports.extend(first..=last);
        json!({"firstPort": first, "lastPort": last})
    }

    fn pool(&mut self, name: &str, mut spec: Value) -> Value {
        spec["exclusive"] = json!(self.chance(0.5));
        spec["fallback"] = json!(self.pick(&["Allowed", "Forbidden"]));
        spec["coolDownSeconds"] = json!(self.pick(&[0, 3600]));
        let (mut addresses, mut reservations, mut ties) = (Vec::new(), Vec::new(), String::new());
        if self.chance(0.8) {
            let (size, length) = self.pick(&[(4, 30), (8, 29)]);
            let first = 8 * self.rng.random_range(1..7);
            addresses.push(format!("10.96.0.{first}/{length}"));
            self.addresses.extend((first..first + size).map(|host| format!("10.96.0.{host}")));
            if self.chance(0.5) {
                reservations.push(self.reservation("address", json!(format!("10.96.0.{}", first + 1))));
            }
        }
        if self.chance(0.3) {
            // Each of the first three pools has its own, so that its members can get a cluster IP when `views` requests a node port.
            let own = ["red", "gold", "blue"].iter().position(|first| *first == name);
            addresses.extend(own.map(|number| format!("fd00:96::{:x}/125", 8 * (number + 1))));
        }
        if addresses.is_empty() || self.chance(0.8) {
            let span = self.span();
            if self.chance(0.6) {
                reservations.push(self.reservation("nodePort", span["lastPort"].clone()));
                if self.chance(0.5) {
                    ties = format!("{}={}", span["lastPort"], self.pick(&PORT_NAMES));
                }
            }
            spec["nodePorts"] = json!([span]);
        }
        (spec["addresses"], spec["reservations"]) = (json!(addresses), json!(reservations));
        let mut pool = own_object("ServicePool", name, &spec);
        pool["metadata"]["annotations"] = json!({"service-control-plane.io/reserved-ports": ties});
        pool
    }

    fn reservation(&mut self, field: &str, value: Value) -> Value {
        let mut reservation = json!({"namespace": self.pick(&NAMESPACES), "name": self.pick(&NAMES)});
        reservation[field] = value;
        reservation
    }

    /// The next step for a cluster that has these Services.
    pub(super) fn step(&mut self, services: &[Value]) -> Step {
        self.draw.update(Ordering::Relaxed, Ordering::Relaxed, draw);
        let (namespace, name) = (self.pick(&NAMESPACES), self.pick(&NAMES));
        let is_named = |service: &&Value| {
            service["metadata"]["namespace"] == namespace && service["metadata"]["name"] == name
        };
        let old = services.iter().find(is_named).cloned();
        let spec = match &old {
            Some(old) if self.chance(0.35) => return Step::Delete(old.clone()),
            Some(old) if self.chance(0.3) => old["spec"].clone(),
            _ => self.spec(old.is_none()),
        };
        let labels = self.pick(&[json!({}), json!({}), json!({"tier": "gold"})]);
        let mut new = service(namespace, name, &labels, &spec);
        if self.chance(0.05) {
            new["metadata"]["annotations"] = self.requirement();
        }
        let request = Request { new, old };
        if self.chance(0.1) { Step::InWebhookNamespace(request) } else { Step::Request(request) }
    }

    fn spec(&mut self, is_create: bool) -> Value {
        let kind =
            self.pick(&["ClusterIP", "NodePort", "NodePort", "NodePort", "LoadBalancer", "LoadBalancer"]);
        if self.chance(0.04) {
            return json!({"type": "ExternalName", "externalName": "example.com"});
        }
        let first_name = self.pick(&[0, 0, 1]);
        let mut ports = vec![json!({"name": PORT_NAMES[first_name], "port": 80})];
        if self.chance(0.35) {
            let (number, protocol) = self.pick(&[(443, "TCP"), (443, "TCP"), (80, "UDP")]);
            ports.push(json!({"name": PORT_NAMES[first_name + 1], "port": number, "protocol": protocol}));
        }
        for port in ports.iter_mut().filter(|_| kind != "ClusterIP") {
            if self.chance(0.25) {
                port["nodePort"] = json!(self.node_port());
            }
        }
        let mut spec = json!({"type": kind, "ports": ports, "selector": {"app": "web"}});
        if is_create && self.chance(0.25) {
            spec["clusterIP"] = json!(self.address());
        }
        if self.chance(0.25) {
            spec["ipFamilyPolicy"] =
                json!(self.pick(&["SingleStack", "PreferDualStack", "RequireDualStack"]));
        }
        if kind == "LoadBalancer" {
            spec["externalTrafficPolicy"] = json!(self.pick(&["Cluster", "Local"]));
            spec["allocateLoadBalancerNodePorts"] = json!(self.chance(0.8));
        }
        spec
    }

    fn node_port(&mut self) -> u16 {
        if self.ports.is_empty() || self.chance(0.3) {
            return self.rng.random_range(30_000..30_050);
        }
        self.pick(&self.ports.clone())
    }

    fn address(&mut self) -> String {
        if self.addresses.is_empty() || self.chance(0.3) {
            return format!("10.96.0.{}", self.rng.random_range(1..68));
        }
        self.pick(&self.addresses.clone())
    }
}
