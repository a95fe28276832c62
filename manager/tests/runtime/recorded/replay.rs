//! Applies the requests of a recorded conformance case to the in-memory store. The controllers then run on the result in shadow mode, which
//! reports their writes instead of sending them.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use service_commands::shadow::{Differences, Withheld};
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::Settings;

use super::store::{Store, split_path};
use crate::server::{Server, hang, respond};
use crate::setup::Running;

pub(crate) type Bindings = BTreeMap<String, Value>;

/// Replaces each `${key}` in the text with the value that is bound to the key.
pub(crate) fn substitute_text(text: &str, bindings: &Bindings) -> Value {
    if let Some(key) = text.strip_circumfix("${", '}')
        && let Some(value) = bindings.get(key)
    {
        return value.clone();
    }
    let mut out = text.to_owned();
    for (key, value) in bindings {
        let shown = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        out = out.replace(&format!("${{{key}}}"), &shown);
    }
    json!(out)
}

pub(crate) fn substitute(value: &Value, bindings: &Bindings) -> Value {
    match value {
        Value::String(text) => substitute_text(text, bindings),
        Value::Array(list) => list.iter().map(|v| substitute(v, bindings)).collect(),
        Value::Object(map) => {
            Value::Object(map.iter().map(|(k, v)| (k.clone(), substitute(v, bindings))).collect())
        }
        other => other.clone(),
    }
}

pub(crate) struct Replay {
    pub(crate) store: Store,
    pub(crate) enabled: Vec<ControllerId>,
    arguments: Value,
    pub(crate) bindings: Bindings,
    /// How many names and UIDs were generated.
    pub(crate) generated: u32,
}

impl Replay {
    /// Returns the state of a case before its first step.
    pub(crate) fn of(case: &Value) -> Self {
        let names = case["controllers"].as_array().unwrap();
        let enabled = ControllerId::UPSTREAM
            .into_iter()
            .filter(|controller| names.contains(&controller.name().into()))
            .collect();
        let mut store = Store::default();
        store.cidrs =
            case["server"]["serviceCidrs"].as_array().unwrap().iter().map(ToString::to_string).collect();
        Self {
            store,
            enabled,
            arguments: case["controllerArgs"].clone(),
            bindings: Bindings::new(),
            generated: 0,
        }
    }

    /// The writes that controllers in shadow mode would report if they started now.
    pub(crate) async fn shadow_writes(&self) -> Vec<Withheld> {
        let number =
            |flag: &str| self.arguments[flag].as_u64().map(|number| usize::try_from(number).unwrap());
        let settings = Settings {
            controllers: self.enabled.iter().copied().collect(),
            max_endpoints_per_slice: number("max-endpoints-per-slice").unwrap_or(100),
            mirroring_max_endpoints_per_subset: number("mirroring-max-endpoints-per-subset").unwrap_or(1000),
            ..Settings::default()
        };
        let differences = Differences::new(&mut Registry::default(), Duration::from_secs(5));
        let client = differences.withhold(&self.server().client());
        Running::start(client, settings).stop_after(Duration::from_secs(1)).await;
        differences.lasting(Duration::ZERO)
    }

    /// A server that serves the current objects, and whose watches deliver nothing.
    fn server(&self) -> Server {
        let store = self.store.clone();
        Server::new(move |request| {
            if request.is_watch() {
                return hang();
            }
            let found = store.read(&request.uri.to_string());
            respond(if found.is_some() { 200 } else { 404 }, json!(found))
        })
    }

    /// Applies a request step. A step with `"for": {"i": [from, to]}` is repeated for each `i`. The variables `i.hi` and `i.lo` split `i`
    /// into two bytes for use in an IP address.
    pub(crate) fn step(&mut self, step: &Value) -> Result<(), String> {
        let Some((key, range)) = step["for"].as_object().and_then(|f| f.iter().next()) else {
            return self.request(step);
        };
        let (from, to) = (range[0].as_u64().unwrap(), range[1].as_u64().unwrap());
        for i in from..=to {
            self.bindings.insert(key.clone(), json!(i));
            self.bindings.insert(format!("{key}.hi"), json!(i / 250));
            self.bindings.insert(format!("{key}.lo"), json!(i % 250 + 1));
            self.request(step)?;
        }
        Ok(())
    }

    fn request(&mut self, step: &Value) -> Result<(), String> {
        let path = substitute(&step["path"], &self.bindings);
        let body = substitute(&step["body"], &self.bindings);
        let (plural, namespace, name, sub, query) = split_path(path.as_str().unwrap());
        let (code, response) = match step["method"].as_str().unwrap() {
            "POST" if sub == "binding" => {
                let patch = json!({"spec": {"nodeName": body["target"]["name"]}});
                let (_, response) = self.store.patch(&plural, &namespace, &name, "", &patch);
                (201, response)
            }
            "POST" => self.store.create(&plural, &namespace, &body),
            "PUT" => self.store.update(&plural, &namespace, &name, body),
            "PATCH" => {
                let kind = step["contentType"].as_str().unwrap();
                self.store.patch(&plural, &namespace, &name, kind, &body)
            }
            "DELETE" => (self.store.delete(&plural, &namespace, &name, &query), Value::Null),
            _ => (200, self.store.get(&plural, &namespace, &name).cloned().unwrap_or_default()),
        };
        if step["expect"]["code"] != json!(code) {
            return Err(format!("code {} expected, {code} found", step["expect"]["code"]));
        }
        for (name, field) in step["bind"].as_object().into_iter().flatten() {
            let pointer = format!("/{}", field.as_str().unwrap().replace('.', "/"));
            self.bindings.insert(name.clone(), response.pointer(&pointer).cloned().unwrap_or_default());
        }
        Ok(())
    }
}
