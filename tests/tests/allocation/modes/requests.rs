//! Generates valid and invalid requests for a few Services, and defines the ranges and pools that restrict those requests.
//!
//! The allocator chooses at random from the upper part of a range or from the free part of a pool. No request specifies an address or port
//! from those parts, so a request cannot collide with a random choice.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::{CRDS, Lab, NETWORKING};

/// The only Service that the ServicePool `gold` selects.
const POOL_MEMBER: &str = "gold";
/// The only Service that uses one port number for two protocols. It is never updated, because the two allocation modes would differ.
///
/// If an update adds such a pair of ports, the mode `transaction` allocates two node ports. In the mode `reconcile`, the controller cannot
/// distinguish that update from a create, so it allocates one node port for both.
const DNS: &str = "dns";
/// The only Service of the ServicePool with a cool-down. It is never updated, only recreated.
pub(super) const COOLED: &str = "cooled";
const NAMES: [&str; 6] = ["a", "b", "c", "d", POOL_MEMBER, DNS];

const VALID_IPV4: [&str; 3] = ["10.96.0.2", "10.96.0.3", "10.96.0.4"];
const VALID_IPV6: [&str; 3] = ["fd00::2", "fd00::3", "fd00::4"];
const INVALID_ADDRESSES: [&str; 11] = [
    "10.96.0.0",   // the network address
    "10.96.0.255", // the broadcast address
    "10.96.0.1",   // default/kubernetes
    "10.96.0.8",   // in an exclusive pool
    "10.96.0.9",   // reserved
    "10.96.0.12",  // held by a Gateway
    "10.200.0.5",  // in a terminating ServiceCIDR
    "192.168.7.7",
    "127.0.0.1",
    "fd01::5",
    "nonsense",
];
const VALID_PORTS: [i32; 5] = [30000, 30001, 30002, 30003, 30004];
const INVALID_PORTS: [i32; 7] = [
    30008, // in an exclusive pool
    30009, // reserved
    30010, // excluded
    30012, // held by a Gateway
    22, 70000, -1,
];

/// Creates ranges, pools and allocations, so that a request for an entry of `INVALID_ADDRESSES` or `INVALID_PORTS` is rejected.
pub(super) async fn define_rules(lab: &Lab) {
    let create = async |prefix: &str, resource: &str, name: &str, spec: Value| {
        let mut object = json!({"metadata": {"name": name}, "spec": spec});
        if resource == "servicecidrs" {
            object["metadata"]["finalizers"] = json!(["example.com/keep"]);
        }
        lab.call_ok("POST", &format!("{prefix}/{resource}"), &object).await;
    };
    create(NETWORKING, "servicecidrs", "old", json!({"cidrs": ["10.200.0.0/24"]})).await;
    lab.call_ok("DELETE", &format!("{NETWORKING}/servicecidrs/old"), &Value::Null).await;

    let range =
        |first: i32, last: i32, role: &str| json!({"firstPort": first, "lastPort": last, "role": role});
    create(CRDS, "nodeportranges", "static", range(30000, 30004, "StaticOnly")).await;
    create(CRDS, "nodeportranges", "excluded", range(30010, 30011, "Excluded")).await;

    let gateway =
        json!({"group": "example.com", "resource": "gateways", "namespace": "default", "name": "edge"});
    create(NETWORKING, "ipaddresses", "10.96.0.12", json!({"parentRef": gateway})).await;
    create(CRDS, "nodeports", "30012", json!({"parentRef": gateway, "protocols": ["TCP"]})).await;

    let unused = json!({
        "serviceSelector": {"matchLabels": {"app": "other"}}, "exclusive": true,
        "addresses": ["10.96.0.8/31"], "nodePorts": [{"firstPort": 30008, "lastPort": 30009}],
        "reservations": [
            {"namespace": "default", "name": "other", "address": "10.96.0.9"},
            {"namespace": "default", "name": "other", "nodePort": 30009},
        ],
    });
    create(CRDS, "servicepools", "unused", unused).await;
    let gold = json!({
        "serviceSelector": {"matchLabels": {"app": POOL_MEMBER}}, "exclusive": true, "fallback": "Forbidden",
        "addresses": ["10.96.0.128/26"], "nodePorts": [{"firstPort": 30150, "lastPort": 30199}],
    });
    create(CRDS, "servicepools", "gold", gold).await;
    let cooled = json!({
        "serviceSelector": {"matchLabels": {"app": COOLED}}, "exclusive": true, "coolDownSeconds": 3600,
        "addresses": ["10.96.0.192/28", "fd00::c0/124"], "nodePorts": [{"firstPort": 30140, "lastPort": 30149}],
        "reservations": [{"namespace": "default", "name": COOLED, "address": "fd00::c7"}],
    });
    create(CRDS, "servicepools", "cooled", cooled).await;
    // This range keeps the ports valid while the default range is deleted.
    create(CRDS, "nodeportranges", "migrated", range(30000, 30199, "Dynamic")).await;
}

/// The collection and the manifest of a range that can be created or deleted at any time.
pub(super) fn random_range(rng: &mut StdRng) -> (String, Value) {
    let ports = format!("{CRDS}/nodeportranges");
    let (collection, name, spec) = match rng.random_range(0..3) {
        0 => (ports, "kubernetes", json!({"firstPort": 30000, "lastPort": 30199})),
        1 => (ports, "closed", json!({"firstPort": 30020, "lastPort": 30079, "role": "Excluded"})),
        _ => (format!("{NETWORKING}/servicecidrs"), "extra", json!({"cidrs": ["10.96.1.0/25"]})),
    };
    (collection, json!({"metadata": {"name": name}, "spec": spec}))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Create,
    Replace,
    Patch,
    Apply,
    Delete,
}

/// One request for a Service.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) verb: Verb,
    pub(super) name: &'static str,
    pub(super) spec: Value,
    pub(super) dry_run: bool,
}

impl Request {
    pub(super) fn new(verb: Verb, name: &'static str, spec: Value) -> Self {
        Self { verb, name, spec, dry_run: false }
    }

    pub(super) fn manifest(&self) -> Value {
        let metadata = json!({"name": self.name, "labels": {"app": self.name}});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": self.spec})
    }

    /// A random request. `exists` returns whether a Service of that name is stored.
    pub(super) fn random(rng: &mut StdRng, exists: impl Fn(&str) -> bool) -> Self {
        use Verb::{Apply, Create, Delete, Patch, Replace};
        let name = pick(rng, &NAMES);
        let verb = match (exists(name), name) {
            (false, _) => pick(rng, &[Create, Apply]),
            (true, DNS) => pick(rng, &[Create, Delete, Delete]),
            (true, _) => {
                pick(rng, &[Create, Replace, Replace, Patch, Patch, Patch, Apply, Apply, Delete, Delete])
            }
        };
        let mut spec = random_spec(rng, name);
        if verb == Patch {
            spec.as_object_mut().unwrap().retain(|_, _| rng.random());
        }
        Self { verb, name, spec, dry_run: verb != Delete && rng.random_bool(0.05) }
    }
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

fn random_spec(rng: &mut StdRng, name: &str) -> Value {
    let service_type =
        pick(rng, &["ExternalName", "ClusterIP", "NodePort", "NodePort", "LoadBalancer", "LoadBalancer"]);
    let has_node_ports = matches!(service_type, "NodePort" | "LoadBalancer");
    // A few requests set fields that the type of the Service does not allow.
    let sets_forbidden_fields = rng.random_bool(0.05);
    let mut spec = json!({"type": service_type, "ports": random_ports(rng, name, has_node_ports || sets_forbidden_fields)});
    if service_type == "ExternalName" {
        spec["externalName"] = json!("example.com");
    }
    if service_type != "ExternalName" || sets_forbidden_fields {
        add_address_fields(rng, &mut spec);
    }
    if service_type == "LoadBalancer" || sets_forbidden_fields {
        spec["externalTrafficPolicy"] = json!(pick(rng, &["Cluster", "Local", "Local"]));
        if rng.random_bool(0.25) {
            spec["healthCheckNodePort"] = json!(random_node_port(rng));
        }
        if rng.random_bool(0.15) {
            spec["allocateLoadBalancerNodePorts"] = json!(false);
        }
    }
    if rng.random_bool(0.03) {
        spec["sessionAffinity"] = json!("Invalid");
    }
    spec
}

fn add_address_fields(rng: &mut StdRng, spec: &mut Value) {
    if rng.random_bool(0.5) {
        spec["selector"] = json!({"app": "web"});
    }
    if rng.random_bool(0.5) {
        spec["ipFamilyPolicy"] = json!(pick(rng, &["SingleStack", "PreferDualStack", "RequireDualStack"]));
    }
    if rng.random_bool(0.2) {
        let families: [&[&str]; 4] = [&["IPv4"], &["IPv6"], &["IPv4", "IPv6"], &["IPv6", "IPv4"]];
        spec["ipFamilies"] = json!(pick(rng, &families));
    }
    let (ipv4, ipv6) = (random_address(rng, &VALID_IPV4), random_address(rng, &VALID_IPV6));
    match rng.random_range(0..20) {
        0 => spec["clusterIP"] = json!("None"),
        1..=3 => spec["clusterIP"] = json!(ipv4),
        4 => spec["clusterIP"] = json!(ipv6),
        5 => {
            spec["clusterIP"] = json!(ipv4);
            spec["clusterIPs"] = json!([ipv4, ipv6]);
        }
        _ => {}
    }
}

fn random_ports(rng: &mut StdRng, name: &str, may_request: bool) -> Vec<Value> {
    let mut ports = vec![("http", 80, "TCP"), ("https", 443, "TCP"), ("syslog", 514, "UDP")];
    ports.rotate_left(rng.random_range(0..3));
    ports.truncate(rng.random_range(1..=3));
    if name == DNS {
        ports = vec![("tcp", 53, "TCP"), ("udp", 53, "UDP")];
    }
    let port = |(name, number, protocol)| {
        let mut port = json!({"name": name, "port": number, "protocol": protocol});
        if may_request && rng.random_bool(0.25) {
            port["nodePort"] = json!(random_node_port(rng));
        }
        port
    };
    ports.into_iter().map(port).collect()
}

fn random_address(rng: &mut StdRng, valid: &[&'static str]) -> &'static str {
    if rng.random_bool(0.7) { pick(rng, valid) } else { pick(rng, &INVALID_ADDRESSES) }
}

fn random_node_port(rng: &mut StdRng) -> i32 {
    if rng.random_bool(0.75) { pick(rng, &VALID_PORTS) } else { pick(rng, &INVALID_PORTS) }
}
