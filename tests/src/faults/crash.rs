//! Kills a server under write load, and compares the writes that it acknowledged with its state after a restart.
//!
//! Every writer has its own namespace, so the expected state follows from that writer's responses alone. An acknowledged write must be
//! persisted. A write that was in flight when the server died may or may not be persisted. Any other difference is a failure.

use std::{collections::BTreeMap, path::Path, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use crate::{
    case::{ServerOptions, field},
    servers::{
        http::{Client, HttpError, Target},
        invariants,
        launch::{LaunchError, Launcher},
    },
};

const WRITERS: usize = 6;
/// The number of Service names that each writer reuses.
const NAMES_PER_WRITER: usize = 12;
const LABEL: &str = "written-by";

/// A failure of the crash test.
#[derive(Debug, thiserror::Error)]
pub enum CrashError {
    /// The server failed to start or to stop.
    #[error(transparent)]
    Launch(#[from] LaunchError),
    /// A request to a running server got no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The stored state differs from the acknowledged writes.
    #[error("after kill {round}: {}", violations.join("\n"))]
    Lost {
        /// How many times the server had been killed.
        round: usize,
        /// What differs.
        violations: Vec<String>,
    },
    /// A writer panicked.
    #[error("a writer panicked: {0}")]
    Panicked(#[from] tokio::task::JoinError),
}

/// What happened in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// How often the server was killed.
    pub kills: usize,
    /// Writes that the server acknowledged.
    pub acknowledged: usize,
    /// Writes that were in flight when the server died.
    pub in_flight: usize,
    /// How many of the writes in flight were persisted.
    pub persisted: usize,
}

/// Kills and restarts a server `rounds` times on one data directory. The seed determines the writes and the time of each kill.
pub async fn run(
    launcher: &Launcher,
    data_dir: &Path,
    rounds: usize,
    seed: u64,
) -> Result<Tally, CrashError> {
    let options = ServerOptions {
        service_cidrs: vec!["10.96.0.0/16".into(), "fd00:10:96::/112".into()],
        node_port_range: "30000-32767".into(),
    };
    let directory = data_dir.to_string_lossy();
    let arguments = ["--controllers", "none", "--data-dir", &directory];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut writers: Vec<Writer> = (0..WRITERS).map(|number| Writer::new(number, rng.random())).collect();
    let mut tally = Tally::default();
    for round in 0..=rounds {
        let server = launcher.start(&options, &arguments).await?;
        let violations = find_violations(&server.target, &mut writers, &mut tally).await?;
        if !violations.is_empty() {
            return Err(CrashError::Lost { round, violations });
        }
        if round == rounds {
            server.stop().await?;
            break;
        }
        let mut writing = JoinSet::new();
        let (on_response, mut responses) = mpsc::unbounded_channel();
        for writer in writers.drain(..) {
            writing.spawn(writer.write(Client::new(server.target.clone()), on_response.clone()));
        }
        drop(on_response);
        // On a busy machine, the delay alone could end before the server has handled any write.
        for _ in 0..WRITERS {
            responses.recv().await;
        }
        sleep(Duration::from_millis(rng.random_range(20..300))).await;
        server.process.kill().await.map_err(LaunchError::from)?;
        tally.kills += 1;
        while let Some(writer) = writing.join_next().await {
            writers.push(writer?);
        }
        writers.sort_by_key(|writer| writer.number);
    }
    tally.acknowledged = writers.iter().map(|writer| writer.acknowledged).sum();
    Ok(tally)
}

/// A write that got no response.
#[derive(Debug, Clone, PartialEq)]
struct InFlight {
    name: String,
    /// The label that the write sets on the object, or `None` for a delete.
    label: Option<String>,
}

/// Writes Services in its own namespace, and records every response.
struct Writer {
    number: usize,
    rng: StdRng,
    /// The last acknowledged state of each Service, by name.
    expected: BTreeMap<String, Value>,
    in_flight: Option<InFlight>,
    acknowledged: usize,
    /// The error responses. Every request is valid, so any error response fails the test.
    rejections: Vec<String>,
    writes: usize,
    has_namespace: bool,
}

impl Writer {
    fn new(number: usize, seed: u64) -> Self {
        Self {
            number,
            rng: StdRng::seed_from_u64(seed),
            expected: BTreeMap::new(),
            in_flight: None,
            acknowledged: 0,
            rejections: Vec::new(),
            writes: 0,
            has_namespace: false,
        }
    }

    fn namespace(&self) -> String {
        format!("writer-{}", self.number)
    }

    /// Writes until a request gets no response, which means that the server was killed.
    async fn write(mut self, client: Client, on_response: mpsc::UnboundedSender<()>) -> Self {
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace()}});
        if !self.has_namespace {
            // The namespace may already exist, from a create that got no response.
            let created = client.call("POST", "/api/v1/namespaces", &namespace).await;
            let Ok((201 | 409, _)) = created else { return self };
            self.has_namespace = true;
        }
        loop {
            let name = format!("s-{}", self.rng.random_range(0..NAMES_PER_WRITER));
            self.writes += 1;
            let label = format!("{}-{}", self.number, self.writes);
            let (method, path, body) = self.next_write(&name, &label);
            let label = (method != "DELETE").then_some(label);
            self.in_flight = Some(InFlight { name: name.clone(), label: label.clone() });
            match client.call(method, &path, &body).await {
                Ok((200 | 201, response)) => {
                    self.acknowledged += 1;
                    match label {
                        Some(_) => self.expected.insert(name, without_managed_fields(response)),
                        None => self.expected.remove(&name),
                    };
                }
                Ok((code, response)) => self.rejections.push(format!("{method} {path}: {code} {response}")),
                Err(_) => return self,
            }
            self.in_flight = None;
            // The receiver outlives the writers.
            let _ = on_response.send(());
        }
    }

    fn next_write(&mut self, name: &str, label: &str) -> (&'static str, String, Value) {
        let path = format!("/api/v1/namespaces/{}/services", self.namespace());
        let Some(current) = self.expected.get(name) else {
            return ("POST", path, new_service(&mut self.rng, name, label));
        };
        let path = format!("{path}/{name}");
        match self.rng.random_range(0..3) {
            0 => ("DELETE", path, Value::Null),
            1 => ("PATCH", path, json!({"metadata": {"labels": {LABEL: label}}})),
            _ => {
                let mut changed = current.clone();
                changed["metadata"]["labels"][LABEL] = json!(label);
                if field(current, "spec.clusterIP") != Some(&json!("None")) {
                    change_type(&mut self.rng, &mut changed);
                }
                ("PUT", path, changed)
            }
        }
    }
}

fn new_service(rng: &mut StdRng, name: &str, label: &str) -> Value {
    let spec = match rng.random_range(0..5) {
        0 => json!({"clusterIP": "None", "ports": [{"port": 80}]}),
        1 => {
            json!({"type": "NodePort", "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81, "protocol": "UDP"}]})
        }
        2 => json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]}),
        3 => json!({"ipFamilyPolicy": "PreferDualStack", "ports": [{"port": 80}]}),
        _ => json!({"ports": [{"port": 80}]}),
    };
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "labels": {LABEL: label}}, "spec": spec})
}

fn change_type(rng: &mut StdRng, service: &mut Value) {
    let service_types = ["ClusterIP", "NodePort", "LoadBalancer"];
    let spec = &mut service["spec"];
    spec["type"] = json!(service_types.choose(rng));
    // Omit the fields that belong to the old type, so that the server sets or clears them.
    if let Some(spec) = spec.as_object_mut() {
        for type_specific_field in
            ["healthCheckNodePort", "externalTrafficPolicy", "allocateLoadBalancerNodePorts"]
        {
            spec.remove(type_specific_field);
        }
    }
    for port in spec["ports"].as_array_mut().into_iter().flatten() {
        if let Some(port) = port.as_object_mut() {
            port.remove("nodePort");
        }
    }
}

fn without_managed_fields(mut service: Value) -> Value {
    crate::replay::normalise::remove_managed_fields(&mut service);
    service
}

/// Compares the stored Services with the Services that each writer expects, and returns the differences. If a writer's unacknowledged
/// write was persisted, that write is applied to the expected Services before the comparison.
async fn find_violations(
    target: &Target,
    writers: &mut [Writer],
    tally: &mut Tally,
) -> Result<Vec<String>, HttpError> {
    let client = Client::new(target.clone());
    let (services, version) = list(&client, "/api/v1/services").await?;
    let (addresses, _) = list(&client, "/apis/networking.k8s.io/v1/ipaddresses").await?;
    let mut violations = invariants::violations(&services, &addresses);
    for writer in writers {
        violations.append(&mut writer.rejections);
        let namespace = writer.namespace();
        let stored: BTreeMap<String, Value> = services
            .iter()
            .filter(|service| invariants::text(service, "metadata.namespace") == namespace)
            .map(|service| (invariants::text(service, "metadata.name"), with_type_meta(service)))
            .collect();
        let pending = writer.in_flight.take();
        tally.in_flight += usize::from(pending.is_some());
        if let Some(pending) = pending {
            tally.persisted += usize::from(apply_if_persisted(&pending, &stored, &mut writer.expected));
        }
        for name in stored.keys().chain(writer.expected.keys()) {
            let (expected, found) = (writer.expected.get(name), stored.get(name));
            if expected != found {
                let describe = |value: Option<&Value>| value.map_or("nothing".to_owned(), Value::to_string);
                violations.push(format!(
                    "{namespace}/{name}: acknowledged {}, but stored {}",
                    describe(expected),
                    describe(found)
                ));
            }
        }
        let newest = writer
            .expected
            .values()
            .filter_map(|service| invariants::text(service, "metadata.resourceVersion").parse().ok());
        if let Some(newest) = newest.max().filter(|newest: &u64| *newest > version) {
            violations.push(format!(
                "{namespace}: version {newest} was acknowledged, but the server is at {version}"
            ));
        }
    }
    Ok(violations)
}

/// Checks whether an unacknowledged write was persisted. If so, applies the write to `expected` and returns true.
fn apply_if_persisted(
    pending: &InFlight,
    stored: &BTreeMap<String, Value>,
    expected: &mut BTreeMap<String, Value>,
) -> bool {
    let found = stored.get(&pending.name);
    let label =
        found.and_then(|service| field(service, "metadata.labels")).and_then(|labels| labels.get(LABEL));
    match (&pending.label, found) {
        (Some(wanted), Some(service)) if label.and_then(Value::as_str) == Some(wanted) => {
            expected.insert(pending.name.clone(), service.clone());
            true
        }
        (None, None) => expected.remove(&pending.name).is_some(),
        _ => false,
    }
}

/// Converts a listed Service to the form that a GET request returns.
fn with_type_meta(service: &Value) -> Value {
    let mut service = without_managed_fields(service.clone());
    service["kind"] = json!("Service");
    service["apiVersion"] = json!("v1");
    service
}

async fn list(client: &Client, path: &str) -> Result<(Vec<Value>, u64), HttpError> {
    let (_, list) = client.get(path).await?;
    let version = invariants::text(&list, "metadata.resourceVersion").parse().unwrap_or_default();
    Ok((field(&list, "items").and_then(Value::as_array).cloned().unwrap_or_default(), version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unacknowledged_write_is_applied_only_if_it_was_persisted() {
        let service = |label: &str| json!({"metadata": {"name": "a", "labels": {LABEL: label}}});
        let stored = BTreeMap::from([("a".to_owned(), service("1-2"))]);
        let pending =
            |label: Option<&str>| InFlight { name: "a".into(), label: label.map(ToOwned::to_owned) };
        let mut expected = BTreeMap::from([("a".to_owned(), service("1-1"))]);
        assert!(!apply_if_persisted(&pending(Some("1-3")), &stored, &mut expected));
        assert!(!apply_if_persisted(&pending(None), &stored, &mut expected));
        assert!(apply_if_persisted(&pending(Some("1-2")), &stored, &mut expected));
        assert_eq!(expected, stored);
        assert!(apply_if_persisted(&pending(None), &BTreeMap::new(), &mut expected));
        assert!(expected.is_empty());
    }
}
