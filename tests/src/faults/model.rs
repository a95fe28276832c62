//! Runs random operations on Services over HTTP and checks them against a simple model. The model tracks which IP addresses and ports are
//! allocated, and predicts each response from those allocations. The ranges are small, so that they become full.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};

use ipnet::IpNet;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use crate::{
    case::{ServerOptions, field},
    replay::placeholder::{Placeholder, PortRange},
    servers::{
        http::{Client, HttpError},
        invariants,
        launch::{LaunchError, Launcher, Server},
    },
};

const CIDRS: [&str; 2] = ["10.20.0.32/27", "fd00:20::/124"];
const PORTS: PortRange = PortRange { first: 30000, last: 30023 };
const SERVICES: &str = "/api/v1/namespaces/default/services";
/// The number of Service names that the operations choose from. It exceeds the number of IP addresses, so that the ranges can fill up.
const NAMES: usize = 40;

/// A failure of the model test.
#[derive(Debug, thiserror::Error)]
pub enum ModelError {
    /// The server does not start.
    #[error(transparent)]
    Launch(#[from] LaunchError),
    /// A request got no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The server's behaviour differs from the model's prediction.
    #[error("operation {number} (seed {seed}), {operation}: {problem}")]
    Differs {
        /// The number of the operation, starting at 0.
        number: usize,
        /// The seed of the run.
        seed: u64,
        /// What was done.
        operation: String,
        /// What is wrong.
        problem: String,
    },
}

/// How often each outcome occurred. Tests use these counts to check that a run covered the hard cases, such as a full range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Creates and updates that succeeded.
    pub written: usize,
    /// Deletes.
    pub deleted: usize,
    /// Writes that were rejected because an IP address or port was already allocated.
    pub taken: usize,
    /// Writes that were rejected because a range was full.
    pub full: usize,
    /// Restarts.
    pub restarts: usize,
}

/// The desired spec of a Service.
#[derive(Debug, Clone, PartialEq)]
struct DesiredSpec {
    /// The Service's type, or the string `"None"` for a headless Service.
    service_type: &'static str,
    /// Whether the Service prefers dual-stack.
    dual_stack: bool,
    /// The requested cluster IP, if any.
    ip: Option<String>,
    /// The requested node port of each port, or `None` to let the server choose.
    ports: Vec<Option<u64>>,
    /// Whether a `LoadBalancer` Service has the external traffic policy `Local`.
    local_traffic: bool,
}

impl DesiredSpec {
    fn has_cluster_ip(&self) -> bool {
        !matches!(self.service_type, "None" | "ExternalName")
    }

    fn has_node_ports(&self) -> bool {
        matches!(self.service_type, "NodePort" | "LoadBalancer")
    }

    fn has_health_check(&self) -> bool {
        self.service_type == "LoadBalancer" && self.local_traffic
    }
}

/// The IP addresses and ports that a write must avoid, because they are allocated to other Services.
#[derive(Debug, Clone, Default, PartialEq)]
struct Allocated {
    ips: BTreeSet<String>,
    ports: BTreeSet<u64>,
}

/// The reasons why a write must be rejected. If both fields are false, the write must succeed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Prediction {
    /// A requested IP address or port is already allocated, which is a client error.
    taken: bool,
    /// A range is exhausted, which is a server error.
    full: bool,
}

/// Runs random operations on a server that has a data directory, and restarts the server periodically.
pub async fn run(
    launcher: &Launcher,
    data_dir: &Path,
    operations: usize,
    seed: u64,
) -> Result<Outcomes, ModelError> {
    let options = ServerOptions {
        service_cidrs: CIDRS.map(ToOwned::to_owned).to_vec(),
        node_port_range: format!("{}-{}", PORTS.first, PORTS.last),
    };
    let directory = data_dir.to_string_lossy().into_owned();
    let arguments = ["--controllers", "none", "--data-dir", &directory];
    let mut run = Run {
        server: launcher.start(&options, &arguments).await?,
        rng: StdRng::seed_from_u64(seed),
        expected: BTreeMap::new(),
        outcomes: Outcomes::default(),
    };
    run.record_kubernetes_service().await?;
    for number in 0..operations {
        let (operation, result) = run.run_random_operation().await;
        let differs = |problem| ModelError::Differs { number, seed, operation: operation.clone(), problem };
        result.map_err(differs)?;
        if number % 50 == 49 {
            let before = run.persistent_objects().await?;
            run.server.stop().await?;
            run.server = launcher.start(&options, &arguments).await?;
            run.outcomes.restarts += 1;
            run.record_kubernetes_service().await?;
            let after = run.persistent_objects().await?;
            if before != after {
                return Err(differs(format!("a restart changed {before:?} to {after:?}")));
            }
        }
    }
    run.server.stop().await?;
    Ok(run.outcomes)
}

struct Run {
    server: Server,
    rng: StdRng,
    /// The last acknowledged state of each Service, by name.
    expected: BTreeMap<String, Value>,
    outcomes: Outcomes,
}

impl Run {
    fn client(&self) -> Client {
        Client::new(self.server.target.clone())
    }

    async fn record_kubernetes_service(&mut self) -> Result<(), HttpError> {
        let (_, service) = self.client().get(&format!("{SERVICES}/kubernetes")).await?;
        self.expected.insert("kubernetes".into(), service);
        Ok(())
    }

    /// Returns three values: the Service list's resource version, all Services, and all IPAddresses.
    async fn listing(&self) -> Result<(Value, Vec<Value>, Vec<Value>), HttpError> {
        let client = self.client();
        let (_, services) = client.get("/api/v1/services").await?;
        let (_, addresses) = client.get("/apis/networking.k8s.io/v1/ipaddresses").await?;
        let items =
            |list: &Value| field(list, "items").and_then(Value::as_array).cloned().unwrap_or_default();
        Ok((services["metadata"]["resourceVersion"].clone(), items(&services), items(&addresses)))
    }

    /// Returns the objects that a restart must not change. The server's own Service is left out, because its target port can change.
    async fn persistent_objects(&self) -> Result<(Vec<Value>, Vec<Value>), HttpError> {
        let (_, mut services, addresses) = self.listing().await?;
        services.retain(|service| invariants::text(service, "metadata.name") != "kubernetes");
        Ok((services, addresses))
    }

    async fn run_random_operation(&mut self) -> (String, Result<(), String>) {
        let name = format!("s{}", self.rng.random_range(0..NAMES));
        let exists = self.expected.contains_key(&name);
        let headless = self
            .expected
            .get(&name)
            .is_some_and(|service| invariants::text(service, "spec.clusterIP") == "None");
        if headless || exists && self.rng.random_bool(0.25) {
            return (format!("DELETE {name}"), self.delete(&name).await);
        }
        let desired = self.random_spec(!exists);
        let dry_run = self.rng.random_bool(0.15);
        let operation =
            format!("{} {name} {desired:?} dry run {dry_run}", if exists { "PUT" } else { "POST" });
        (operation, self.write(&name, &desired, dry_run).await)
    }

    /// Generates a random spec. Only a new Service may be headless or request specific IP addresses or ports, because the rules for
    /// updating those fields are too complex for the model.
    fn random_spec(&mut self, is_new: bool) -> DesiredSpec {
        let types = ["ClusterIP", "NodePort", "LoadBalancer", "ExternalName", "None"];
        let types = if is_new { &types[..] } else { &types[..4] };
        let service_type = types.choose(&mut self.rng).copied().unwrap_or("ClusterIP");
        let dual_stack = self.rng.random_bool(0.4);
        let ip = (is_new && self.rng.random_bool(0.2))
            .then(|| format!("10.20.0.{}", self.rng.random_range(33..63)));
        let mut port = || {
            let port = u64::from(self.rng.random_range(PORTS.first..=PORTS.last));
            (is_new && self.rng.random_bool(0.15)).then_some(port)
        };
        let ports = [port(), port(), port()];
        let count = self.rng.random_range(1..=ports.len());
        DesiredSpec {
            service_type,
            dual_stack,
            ip,
            ports: ports[..count].to_vec(),
            local_traffic: self.rng.random_bool(0.5),
        }
    }

    async fn delete(&mut self, name: &str) -> Result<(), String> {
        let client = self.client();
        let response = client.call("DELETE", &format!("{SERVICES}/{name}"), &Value::Null).await;
        let (code, body) = response.map_err(|error| error.to_string())?;
        if code != 200 {
            return Err(format!("{code} {body}"));
        }
        self.expected.remove(name);
        self.outcomes.deleted += 1;
        self.check().await
    }

    async fn write(&mut self, name: &str, desired: &DesiredSpec, dry_run: bool) -> Result<(), String> {
        let failed = |error: HttpError| error.to_string();
        let taken = self.allocated_to_others(name);
        let old = self.expected.get(name);
        let prediction = predict(desired, old, &taken);
        // A dry run detects fewer allocation failures than a real write, so use a dry run only if the write should succeed.
        let dry_run = dry_run && prediction == Prediction::default();
        let before = self.listing().await.map_err(failed)?;
        let method = if old.is_some() { "PUT" } else { "POST" };
        let path = if old.is_some() { format!("{SERVICES}/{name}") } else { SERVICES.to_owned() };
        let path = if dry_run { format!("{path}?dryRun=All") } else { path };
        let body = body(name, desired, old);
        let (code, response) = self.client().call(method, &path, &body).await.map_err(failed)?;
        match (prediction, code) {
            (Prediction { taken: false, full: false }, 200 | 201) => {
                if !dry_run {
                    check_allocations(&response, desired, old, &taken)?;
                    self.expected.insert(name.to_owned(), response);
                    self.outcomes.written += 1;
                    return self.check().await;
                }
            }
            (Prediction { taken: true, .. }, 422) => self.outcomes.taken += 1,
            (Prediction { full: true, .. }, 500) => self.outcomes.full += 1,
            _ => return Err(format!("expected {prediction:?}, got {code} {response}")),
        }
        let after = self.listing().await.map_err(failed)?;
        if before == after {
            Ok(())
        } else {
            Err(format!("a rejected write or a dry run changed {before:?} to {after:?}"))
        }
    }

    /// Checks that the server has exactly the model's Services, and that every allocation belongs to exactly one Service.
    async fn check(&self) -> Result<(), String> {
        let (_, services, addresses) = self.listing().await.map_err(|error| error.to_string())?;
        let violations = invariants::violations(&services, &addresses);
        if !violations.is_empty() {
            return Err(violations.join("; "));
        }
        let name_and_spec =
            |service: &Value| (invariants::text(service, "metadata.name"), field(service, "spec").cloned());
        let stored: BTreeMap<_, _> = services.iter().map(name_and_spec).collect();
        let expected: BTreeMap<_, _> = self.expected.values().map(name_and_spec).collect();
        if stored == expected {
            Ok(())
        } else {
            Err(format!("the model has {expected:?}, but the server has {stored:?}"))
        }
    }

    fn allocated_to_others(&self, name: &str) -> Allocated {
        let mut taken = Allocated::default();
        for service in self.expected.iter().filter(|(other, _)| *other != name).map(|(_, service)| service) {
            taken.ips.extend(invariants::cluster_ips(service));
            taken.ports.extend(invariants::node_ports(service).into_iter().map(|(_, port)| port));
        }
        taken
    }
}

/// Builds the request body for a spec. An update carries the resource version of the existing Service.
fn body(name: &str, desired: &DesiredSpec, old: Option<&Value>) -> Value {
    let headless = desired.service_type == "None";
    let ports: Vec<Value> = desired
        .ports
        .iter()
        .enumerate()
        .map(|(index, node_port)| {
            let mut port = json!({"name": format!("p{index}"), "port": 80 + index});
            if let Some(node_port) = node_port.filter(|_| desired.has_node_ports()) {
                port["nodePort"] = json!(node_port);
            }
            port
        })
        .collect();
    let mut spec = json!({"type": if headless { "ClusterIP" } else { desired.service_type }, "ports": ports});
    if desired.service_type == "ExternalName" {
        spec["externalName"] = json!("example.test");
    } else {
        spec["ipFamilyPolicy"] = json!(if desired.dual_stack { "PreferDualStack" } else { "SingleStack" });
        if headless {
            spec["clusterIP"] = json!("None");
            spec["selector"] = json!({"app": name});
        } else if let Some(ip) = &desired.ip {
            spec["clusterIP"] = json!(ip);
        }
    }
    if desired.has_health_check() {
        spec["externalTrafficPolicy"] = json!("Local");
    }
    let mut body = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    if let Some(old) = old {
        body["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"].clone();
    }
    body
}

/// Predicts the outcome of a write, given the allocations of the other Services.
fn predict(desired: &DesiredSpec, old: Option<&Value>, taken: &Allocated) -> Prediction {
    let mut prediction = Prediction::default();
    let old_ips = old.map_or_default(invariants::cluster_ips);
    if desired.has_cluster_ip() {
        for (index, cidr) in CIDRS.iter().enumerate().take(if desired.dual_stack { 2 } else { 1 }) {
            match desired.ip.as_ref().filter(|_| index == 0) {
                Some(ip) => prediction.taken |= taken.ips.contains(ip),
                None if old_ips.len() > index => {}
                None => prediction.full |= usable_addresses(cidr).all(|ip| taken.ips.contains(&ip)),
            }
        }
    }
    if desired.has_node_ports() {
        let explicit: Vec<u64> = desired.ports.iter().flatten().copied().collect();
        let mut used: BTreeSet<u64> = explicit.iter().copied().collect();
        prediction.taken |= used.len() < explicit.len() || used.iter().any(|port| taken.ports.contains(port));
        let retained = old.map_or_default(|old| retained_ports(desired, old));
        let needed =
            desired.ports.len() + usize::from(desired.has_health_check()) - explicit.len() - retained.len();
        used.extend(retained);
        let free = all_ports().filter(|port| !used.contains(port) && !taken.ports.contains(port)).count();
        prediction.full |= free < needed;
    }
    prediction
}

/// Returns the node ports that a Service keeps if an update specifies no node ports. A port keeps its node port if its name is
/// unchanged. The health check node port is kept if it is still needed.
fn retained_ports(desired: &DesiredSpec, old: &Value) -> Vec<u64> {
    let number =
        |value: &Value, name: &str| field(value, name).and_then(Value::as_u64).filter(|number| *number > 0);
    let names: BTreeSet<String> = (0..desired.ports.len()).map(|index| format!("p{index}")).collect();
    let old_ports = field(old, "spec.ports").and_then(Value::as_array).into_iter().flatten();
    let kept = old_ports.filter(|port| names.contains(&invariants::text(port, "name")));
    let mut retained: Vec<u64> = kept.filter_map(|port| number(port, "nodePort")).collect();
    if desired.has_health_check() {
        retained.extend(number(old, "spec.healthCheckNodePort"));
    }
    retained
}

fn usable_addresses(cidr: &str) -> impl Iterator<Item = String> + use<> {
    let cidr: Option<IpNet> = cidr.parse().ok();
    let first = cidr.map(|cidr| cidr.network());
    cidr.into_iter()
        .flat_map(|cidr| cidr.hosts())
        .filter(move |ip| Some(*ip) != first)
        .map(|ip: IpAddr| ip.to_string())
}

fn all_ports() -> impl Iterator<Item = u64> {
    (PORTS.first..=PORTS.last).map(u64::from)
}

/// Checks that the IP addresses and ports in a response were free. Also checks that the server chose from the lower (static) band of a
/// range only when the upper (dynamic) band was full.
fn check_allocations(
    response: &Value,
    desired: &DesiredSpec,
    old: Option<&Value>,
    taken: &Allocated,
) -> Result<(), String> {
    let ips = invariants::cluster_ips(response);
    let ports: Vec<u64> = invariants::node_ports(response).into_iter().map(|(_, port)| port).collect();
    if let Some(ip) = ips.iter().find(|ip| taken.ips.contains(*ip)) {
        return Err(format!("{ip} is already allocated to another Service"));
    }
    if let Some(port) = ports.iter().find(|port| taken.ports.contains(port)) {
        return Err(format!("node port {port} is already allocated to another Service"));
    }
    let count = if desired.has_cluster_ip() { 1 + usize::from(desired.dual_stack) } else { 0 };
    if ips.len() != count {
        return Err(format!("expected {count} cluster IPs, got {ips:?}"));
    }
    let old_ips = old.map_or_default(invariants::cluster_ips);
    for (ip, cidr) in ips.iter().zip(CIDRS) {
        let is_upper = |ip: &str| in_upper_band(&Value::from(ip), &format!("$ip:{cidr}:upper"));
        let chosen_by_server = !old_ips.contains(ip) && desired.ip.as_ref() != Some(ip);
        if chosen_by_server
            && !is_upper(ip)
            && usable_addresses(cidr).any(|other| is_upper(&other) && !taken.ips.contains(&other))
        {
            return Err(format!("{ip} is in the lower band, although the upper band has room"));
        }
    }
    let old_ports: Vec<u64> =
        old.map_or_default(invariants::node_ports).into_iter().map(|(_, port)| port).collect();
    let is_upper = |port: u64| in_upper_band(&Value::from(port), "$port:upper");
    // The Service's previous ports become free only after the update.
    let held = |port: &u64| taken.ports.contains(port) || ports.contains(port) || old_ports.contains(port);
    let upper_band_has_room = all_ports().any(|port| is_upper(port) && !held(&port));
    let chosen_by_server = |port: &u64| !old_ports.contains(port) && !desired.ports.contains(&Some(*port));
    match ports
        .iter()
        .find(|port| chosen_by_server(port) && !is_upper(**port))
        .filter(|_| upper_band_has_room)
    {
        Some(port) => Err(format!("node port {port} is in the lower band, although the upper band has room")),
        None => Ok(()),
    }
}

fn in_upper_band(value: &Value, placeholder: &str) -> bool {
    Placeholder::parse(placeholder)
        .ok()
        .flatten()
        .is_some_and(|placeholder| placeholder.kind.accepts(value, PORTS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn desired_spec(service_type: &'static str, dual_stack: bool, ports: &[Option<u64>]) -> DesiredSpec {
        DesiredSpec { service_type, dual_stack, ip: None, ports: ports.to_vec(), local_traffic: true }
    }

    #[test]
    fn full_ranges_and_conflicts_are_predicted() {
        let all_ips_allocated =
            Allocated { ips: usable_addresses(CIDRS[0]).collect(), ports: all_ports().skip(2).collect() };
        let prediction_for = |desired: &DesiredSpec| predict(desired, None, &all_ips_allocated);
        assert_eq!(
            prediction_for(&desired_spec("ClusterIP", false, &[None])),
            Prediction { taken: false, full: true }
        );
        assert_eq!(prediction_for(&desired_spec("None", false, &[None])), Prediction::default());
        let only_ports_allocated = Allocated { ips: BTreeSet::new(), ..all_ips_allocated };
        let prediction_for = |desired: &DesiredSpec| predict(desired, None, &only_ports_allocated);
        assert_eq!(
            prediction_for(&desired_spec("NodePort", true, &[None, Some(30000)])),
            Prediction::default()
        );
        assert_eq!(
            prediction_for(&desired_spec("LoadBalancer", true, &[None, Some(30000)])),
            Prediction { taken: false, full: true }
        );
        assert_eq!(
            prediction_for(&desired_spec("NodePort", true, &[Some(30002)])),
            Prediction { taken: true, full: false }
        );
        assert_eq!(
            prediction_for(&desired_spec("NodePort", true, &[Some(30000), Some(30000)])),
            Prediction { taken: true, full: false }
        );
    }

    #[test]
    fn an_update_keeps_its_cluster_ip_and_node_ports() {
        let old = json!({"spec": {"clusterIPs": ["10.20.0.40"], "healthCheckNodePort": 30001,
            "ports": [{"name": "p0", "nodePort": 30000}]}});
        let full =
            Allocated { ips: usable_addresses(CIDRS[0]).collect(), ports: all_ports().skip(2).collect() };
        assert_eq!(
            predict(&desired_spec("LoadBalancer", true, &[None]), Some(&old), &full),
            Prediction::default()
        );
        assert!(predict(&desired_spec("LoadBalancer", true, &[None, None]), Some(&old), &full).full);
    }

    #[test]
    fn a_lower_band_address_is_rejected_while_the_upper_band_has_room() {
        let response = |ip: &str| json!({"spec": {"clusterIPs": [ip]}});
        let check = |ip, taken: &Allocated| {
            check_allocations(&response(ip), &desired_spec("ClusterIP", false, &[]), None, taken)
        };
        assert_eq!(check("10.20.0.62", &Allocated::default()), Ok(()));
        assert!(check("10.20.0.34", &Allocated::default()).is_err());
        let upper_band = usable_addresses(CIDRS[0]).skip(16).collect();
        assert_eq!(check("10.20.0.34", &Allocated { ips: upper_band, ports: BTreeSet::new() }), Ok(()));
    }
}
