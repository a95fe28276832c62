//! Removes a live Service port when a different port with the same name is applied. The removed port is called displaced.
//!
//! Server-side apply identifies ports by number and protocol. A port that is applied with a new number would therefore be added alongside
//! the port of the same name that another manager set, and a Service cannot have two ports with the same name.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::schema::KindSchema;

/// Removes from `object` the live ports that the patch displaces. Returns a partial object that has only those ports.
pub(super) fn take(kind: &KindSchema, live: &Value, patch: &Value, object: &mut Value) -> Value {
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

/// Returns a partial object with the displaced ports whose number and protocol also occur in `other`. The ports keep all their fields.
pub(super) fn also_in(displaced: &Value, other: &Value) -> Value {
    let ports = |object: &Value| object["spec"]["ports"].as_array().cloned().unwrap_or_default();
    let others = ports(other);
    let known: HashSet<Key> = others.iter().map(key).collect();
    let common: Vec<Value> = ports(displaced).into_iter().filter(|port| known.contains(&key(port))).collect();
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
