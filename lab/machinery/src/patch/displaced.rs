//! Removes a live Service port when a different port with the same name is applied. The removed port is called displaced.
//!
//! Server-side apply identifies ports by number and protocol. If a manager applies a port with a new number, and another manager owns the
//! old port, the merged Service has both ports. That Service would be invalid, because port names must be unique.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::schema::KindSchema;

/// Removes from `object` the live ports that the patch displaces. Returns a partial object that has only those ports.
pub(super) fn remove_ports(kind: &KindSchema, live: &Value, patch: &Value, object: &mut Value) -> Value {
    let Some(applied) = patch["spec"]["ports"].as_array().filter(|_| kind.kind == "Service") else {
        return Value::Null;
    };
    let live_ports = live["spec"]["ports"].as_array().into_iter().flatten();
    let names: HashSet<&str> = applied.iter().map(name).collect();
    let keys: HashSet<Key> = applied.iter().map(key).collect();
    let displaced: Vec<&Value> =
        live_ports.filter(|port| names.contains(name(port)) && !keys.contains(&key(port))).collect();
    if displaced.is_empty() {
        return Value::Null;
    }
    if let Some(ports) = object["spec"]["ports"].as_array_mut() {
        let displaced_keys: HashSet<Key> = displaced.iter().map(|port| key(port)).collect();
        ports.retain(|port| !displaced_keys.contains(&key(port)));
    }
    json!({"spec": {"ports": displaced}})
}

/// Returns a partial object with each displaced port that is also in `other`. Ports are matched by number and protocol, and the returned
/// ports keep all their fields.
pub(super) fn ports_also_in(displaced: &Value, other: &Value) -> Value {
    let ports = |object: &Value| object["spec"]["ports"].as_array().cloned().unwrap_or_default();
    let others = ports(other);
    let other_keys: HashSet<Key> = others.iter().map(key).collect();
    let common: Vec<Value> =
        ports(displaced).into_iter().filter(|port| other_keys.contains(&key(port))).collect();
    json!({"spec": {"ports": common}})
}

fn name(port: &Value) -> &str {
    port["name"].as_str().unwrap_or_default()
}

/// The identity of a port: its number and protocol.
type Key = (String, String);

fn key(port: &Value) -> Key {
    (port["port"].to_string(), port["protocol"].as_str().unwrap_or("TCP").to_owned())
}
