//! Generates manifests of Services and Deployments, and changes of their ports.

use std::collections::BTreeSet;

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

const NUMBERS: [u16; 4] = [53, 80, 443, 8080];
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Returns the JSON pointer to the ports of an object.
fn pointer(object: &Value) -> &'static str {
    if object["kind"] == "Service" { "/spec/ports" } else { "/spec/template/spec/containers/0/ports" }
}

pub(super) fn ports(object: &Value) -> &[Value] {
    object.pointer(pointer(object)).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the number and protocol of each port, such as `443/TCP`.
pub(super) fn labels(object: &Value) -> BTreeSet<String> {
    let label = |port: &Value| {
        let number = port.get("port").unwrap_or(&port["containerPort"]);
        format!("{number}/{}", port["protocol"].as_str().unwrap_or("TCP"))
    };
    ports(object).iter().map(label).collect()
}

/// Returns a new manifest. Every fifth is a Deployment, and some have so many ports that clients sort them differently.
pub(super) fn new(index: u16, rng: &mut StdRng) -> Value {
    let (is_service, metadata) = (index % 5 != 4, json!({"name": format!("o{index}")}));
    let key = if is_service { "port" } else { "containerPort" };
    let count = if index.is_multiple_of(11) { 12 } else { 1 };
    let ports: Vec<Value> = (0..count).map(|at| json!({"name": format!("p{at}"), key: 443 + at})).collect();
    let mut object = if is_service {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"type": "NodePort", "ports": ports}})
    } else {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
            "selector": {"matchLabels": {"app": "a"}},
            "template": {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "a", "image": "a", "ports": ports}]}}}})
    };
    for _ in 0..3 {
        object = changed(&object, index, rng);
    }
    object
}

/// Returns a valid manifest with one or two edits.
pub(super) fn changed(object: &Value, index: u16, rng: &mut StdRng) -> Value {
    loop {
        let mut new = object.clone();
        for _ in 0..*[1, 1, 2].choose(rng).unwrap() {
            edit(&mut new, index, rng);
        }
        let (list, is_service) = (ports(&new), new["kind"] == "Service");
        let names: Vec<&str> = list.iter().filter_map(|port| port["name"].as_str()).collect();
        let has_valid_names = names.iter().collect::<BTreeSet<_>>().len() == names.len()
            && (names.len() == list.len() || list.len() == 1 || !is_service);
        if new != *object && has_valid_names && labels(&new).len() == list.len() {
            return new;
        }
    }
}

fn edit(object: &mut Value, index: u16, rng: &mut StdRng) {
    let is_service = object["kind"] == "Service";
    if is_service && rng.random_ratio(1, 12) {
        let kind = *["ClusterIP", "NodePort", "LoadBalancer", "LoadBalancer"].choose(rng).unwrap();
        object["spec"]["type"] = kind.into();
        let allocates = (kind == "LoadBalancer").then(|| rng.random_bool(0.5));
        set(&mut object["spec"], "allocateLoadBalancerNodePorts", json!(allocates));
        return;
    }
    let may_request_node_port = is_service && object["spec"]["type"] != "ClusterIP";
    let (key, target) = if is_service { ("port", "targetPort") } else { ("containerPort", "hostPort") };
    let protocol =
        json!([None, Some("TCP"), Some("TCP"), Some("UDP"), Some("UDP"), Some("SCTP")].choose(rng));
    let (name, number) = (json!(NAMES.choose(rng)), json!(NUMBERS.choose(rng)));
    let list = object.pointer_mut(pointer(object)).unwrap().as_array_mut().unwrap();
    let (at, other) = (rng.random_range(0..list.len()), rng.random_range(0..list.len()));
    match rng.random_range(0..16) {
        choice @ 0..4 => {
            let mut port = json!({"name": name, key: if choice == 0 { &number } else { &list[at][key] }});
            set(&mut port, "protocol", protocol);
            list.insert(rng.random_range(0..=list.len()), port);
        }
        4..8 if list.len() > 1 => drop(list.remove(at)),
        8 => list.swap(at, other),
        9 => list[at][key] = number,
        10 => set(&mut list[at], "protocol", protocol),
        11 => set(&mut list[at], target, json!(rng.random_bool(0.7).then(|| rng.random_range(9000..9003)))),
        // Each Service requests its own two node ports from the lower band, which the servers do not choose from.
        12 if may_request_node_port => {
            let node_port = rng.random_bool(0.7).then(|| 30000 + 2 * index + rng.random_range(0..2));
            set(&mut list[at], "nodePort", json!(node_port));
        }
        13 if is_service => set(&mut list[at], "appProtocol", json!(rng.random_bool(0.6).then_some("http"))),
        14 => set(&mut list[at], "name", Value::Null),
        _ => list[at]["name"] = name,
    }
}

/// Sets a field, or removes it if `value` is null.
fn set(object: &mut Value, field: &str, value: Value) {
    object[field] = value;
    object.as_object_mut().unwrap().retain(|_, value| !value.is_null());
}
