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
/// The number of Service names that are reused. It exceeds the number of IP addresses.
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
    #[error("operation {number} (seed {seed}), {what}: {problem}")]
    Differs {
        /// The number of the operation, starting at 0.
        number: usize,
        /// The seed of the run.
        seed: u64,
        /// What was done.
        what: String,
        /// What is wrong.
        problem: String,
    },
}

/// How often each outcome occurred. A run that never fills a range proves little.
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
    kind: &'static str,
    dual: bool,
    /// The requested cluster IP, if any.
    ip: Option<String>,
    /// The requested node port of each port, or `None` to let the server choose.
    ports: Vec<Option<u64>>,
    local: bool,
}

impl DesiredSpec {
    fn has_cluster_ip(&self) -> bool {
        !matches!(self.kind, "None" | "ExternalName")
    }

    fn has_node_ports(&self) -> bool {
        matches!(self.kind, "NodePort" | "LoadBalancer")
    }

    fn has_health_check(&self) -> bool {
        self.kind == "LoadBalancer" && self.local
    }
}

/// The IP addresses and ports that are allocated to all Services except the one being written.
#[derive(Debug, Clone, Default, PartialEq)]
struct Taken {
    ips: BTreeSet<String>,
    ports: BTreeSet<u64>,
}

/// The reasons why a write must be rejected. It must succeed if neither reason applies.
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
        known: BTreeMap::new(),
        outcomes: Outcomes::default(),
    };
    run.record_kubernetes_service().await?;
    for number in 0..operations {
        let (what, result) = run.run_random_operation().await;
        let differs = |problem| ModelError::Differs { number, seed, what: what.clone(), problem };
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
    known: BTreeMap<String, Value>,
    outcomes: Outcomes,
}

impl Run {
    fn client(&self) -> Client {
        Client::new(self.server.target.clone())
    }

    async fn record_kubernetes_service(&mut self) -> Result<(), HttpError> {
        let (_, service) = self.client().get(&format!("{SERVICES}/kubernetes")).await?;
        self.known.insert("kubernetes".into(), service);
        Ok(())
    }

    /// Returns the resource version of the Service list, all Services and all IPAddresses.
    async fn listing(&self) -> Result<(Value, Vec<Value>, Vec<Value>), HttpError> {
        let client = self.client();
        let (_, services) = client.get("/api/v1/services").await?;
        let (_, addresses) = client.get("/apis/networking.k8s.io/v1/ipaddresses").await?;
        let items =
            |list: &Value| field(list, "items").and_then(Value::as_array).cloned().unwrap_or_default();
        Ok((services["metadata"]["resourceVersion"].clone(), items(&services), items(&addresses)))
    }

    /// Returns the objects that a restart must not change. That excludes the server's own Service, which targets the server's port.
    async fn persistent_objects(&self) -> Result<(Vec<Value>, Vec<Value>), HttpError> {
        let (_, mut services, addresses) = self.listing().await?;
        services.retain(|service| invariants::text(service, "metadata.name") != "kubernetes");
        Ok((services, addresses))
    }

    async fn run_random_operation(&mut self) -> (String, Result<(), String>) {
        let name = format!("s{}", self.rng.random_range(0..NAMES));
        let exists = self.known.contains_key(&name);
        let headless = self
            .known
            .get(&name)
            .is_some_and(|service| invariants::text(service, "spec.clusterIP") == "None");
        if headless || exists && self.rng.random_bool(0.25) {
            return (format!("DELETE {name}"), self.delete(&name).await);
        }
        let wanted = self.wanted(!exists);
        let dry_run = self.rng.random_bool(0.15);
        let what = format!("{} {name} {wanted:?} dry run {dry_run}", if exists { "PUT" } else { "POST" });
        (what, self.write(&name, &wanted, dry_run).await)
    }

    /// Generates a random spec. Only a new Service is headless or requests specific IP addresses or ports, because the rules for updating
    /// those fields are too complex for the model.
    fn wanted(&mut self, is_new: bool) -> DesiredSpec {
        let kinds = ["ClusterIP", "NodePort", "LoadBalancer", "ExternalName", "None"];
        let kinds = if is_new { &kinds[..] } else { &kinds[..4] };
        let kind = kinds.choose(&mut self.rng).copied().unwrap_or("ClusterIP");
        let dual = self.rng.random_bool(0.4);
        let ip = (is_new && self.rng.random_bool(0.2))
            .then(|| format!("10.20.0.{}", self.rng.random_range(33..63)));
        let mut port = || {
            let port = u64::from(self.rng.random_range(PORTS.first..=PORTS.last));
            (is_new && self.rng.random_bool(0.15)).then_some(port)
        };
        let ports = [port(), port(), port()];
        let count = self.rng.random_range(1..=ports.len());
        DesiredSpec { kind, dual, ip, ports: ports[..count].to_vec(), local: self.rng.random_bool(0.5) }
    }

    async fn delete(&mut self, name: &str) -> Result<(), String> {
        let client = self.client();
        let response = client.call("DELETE", &format!("{SERVICES}/{name}"), &Value::Null).await;
        let (code, body) = response.map_err(|error| error.to_string())?;
        if code != 200 {
            return Err(format!("{code} {body}"));
        }
        self.known.remove(name);
        self.outcomes.deleted += 1;
        self.check().await
    }

    async fn write(&mut self, name: &str, wanted: &DesiredSpec, dry_run: bool) -> Result<(), String> {
        let failed = |error: HttpError| error.to_string();
        let taken = self.taken_by_others(name);
        let old = self.known.get(name);
        let prediction = predict(wanted, old, &taken);
        // A dry run detects fewer allocation failures than a real write, so use it only if the write should succeed.
        let dry_run = dry_run && prediction == Prediction::default();
        let before = self.listing().await.map_err(failed)?;
        let method = if old.is_some() { "PUT" } else { "POST" };
        let path = if old.is_some() { format!("{SERVICES}/{name}") } else { SERVICES.to_owned() };
        let path = if dry_run { format!("{path}?dryRun=All") } else { path };
        let body = body(name, wanted, old);
        let (code, response) = self.client().call(method, &path, &body).await.map_err(failed)?;
        match (prediction, code) {
            (Prediction { taken: false, full: false }, 200 | 201) => {
                if !dry_run {
                    check_allocations(&response, wanted, old, &taken)?;
                    self.known.insert(name.to_owned(), response);
                    self.outcomes.written += 1;
                    return self.check().await;
                }
            }
            (Prediction { taken: true, .. }, 422) => self.outcomes.taken += 1,
            (Prediction { full: true, .. }, 500) => self.outcomes.full += 1,
            _ => return Err(format!("expected {prediction:?}, got {code} {response}")),
        }
        let after = self.listing().await.map_err(failed)?;
        if before == after { Ok(()) } else { Err(format!("it changed {before:?} to {after:?}")) }
    }

    /// Checks that the server has exactly the model's Services, and that nothing is allocated twice or leaked.
    async fn check(&self) -> Result<(), String> {
        let (_, services, addresses) = self.listing().await.map_err(|error| error.to_string())?;
        let violations = invariants::violations(&services, &addresses);
        if !violations.is_empty() {
            return Err(violations.join("; "));
        }
        let named =
            |service: &Value| (invariants::text(service, "metadata.name"), field(service, "spec").cloned());
        let stored: BTreeMap<_, _> = services.iter().map(named).collect();
        let known: BTreeMap<_, _> = self.known.values().map(named).collect();
        if stored == known {
            Ok(())
        } else {
            Err(format!("the model has {known:?}, but the server has {stored:?}"))
        }
    }

    fn taken_by_others(&self, name: &str) -> Taken {
        let mut taken = Taken::default();
        for service in self.known.iter().filter(|(other, _)| *other != name).map(|(_, service)| service) {
            taken.ips.extend(invariants::cluster_ips(service));
            taken.ports.extend(invariants::node_ports(service).into_iter().map(|(_, port)| port));
        }
        taken
    }
}

/// Builds the request body for a spec. An update carries the resource version of the existing Service.
fn body(name: &str, wanted: &DesiredSpec, old: Option<&Value>) -> Value {
    let headless = wanted.kind == "None";
    let ports: Vec<Value> = wanted
        .ports
        .iter()
        .enumerate()
        .map(|(index, node_port)| {
            let mut port = json!({"name": format!("p{index}"), "port": 80 + index});
            if let Some(node_port) = node_port.filter(|_| wanted.has_node_ports()) {
                port["nodePort"] = json!(node_port);
            }
            port
        })
        .collect();
    let mut spec = json!({"type": if headless { "ClusterIP" } else { wanted.kind }, "ports": ports});
    if wanted.kind == "ExternalName" {
        spec["externalName"] = json!("example.test");
    } else {
        spec["ipFamilyPolicy"] = json!(if wanted.dual { "PreferDualStack" } else { "SingleStack" });
        if headless {
            spec["clusterIP"] = json!("None");
            spec["selector"] = json!({"app": name});
        } else if let Some(ip) = &wanted.ip {
            spec["clusterIP"] = json!(ip);
        }
    }
    if wanted.has_health_check() {
        spec["externalTrafficPolicy"] = json!("Local");
    }
    let mut body = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    if let Some(old) = old {
        body["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"].clone();
    }
    body
}

/// Predicts the outcome of a write, given the allocations of the other Services.
fn predict(wanted: &DesiredSpec, old: Option<&Value>, taken: &Taken) -> Prediction {
    let mut prediction = Prediction::default();
    let old_ips = old.map(invariants::cluster_ips).unwrap_or_default();
    if wanted.has_cluster_ip() {
        for (index, cidr) in CIDRS.iter().enumerate().take(if wanted.dual { 2 } else { 1 }) {
            match wanted.ip.as_ref().filter(|_| index == 0) {
                Some(ip) => prediction.taken |= taken.ips.contains(ip),
                None if old_ips.len() > index => {}
                None => prediction.full |= usable_addresses(cidr).all(|ip| taken.ips.contains(&ip)),
            }
        }
    }
    if wanted.has_node_ports() {
        let explicit: Vec<u64> = wanted.ports.iter().flatten().copied().collect();
        let mut used: BTreeSet<u64> = explicit.iter().copied().collect();
        prediction.taken |= used.len() < explicit.len() || used.iter().any(|port| taken.ports.contains(port));
        let retained = old.map(|old| retained_ports(wanted, old)).unwrap_or_default();
        let needed =
            wanted.ports.len() + usize::from(wanted.has_health_check()) - explicit.len() - retained.len();
        used.extend(retained);
        let free = all_ports().filter(|port| !used.contains(port) && !taken.ports.contains(port)).count();
        prediction.full |= free < needed;
    }
    prediction
}

/// Returns the node ports that a Service keeps if an update specifies no node ports. These are the node port of each port whose name stays
/// the same, and the health check node port.
fn retained_ports(wanted: &DesiredSpec, old: &Value) -> Vec<u64> {
    let number =
        |value: &Value, name: &str| field(value, name).and_then(Value::as_u64).filter(|number| *number > 0);
    let names: BTreeSet<String> = (0..wanted.ports.len()).map(|index| format!("p{index}")).collect();
    let old_ports = field(old, "spec.ports").and_then(Value::as_array).into_iter().flatten();
    let kept = old_ports.filter(|port| names.contains(&invariants::text(port, "name")));
    let mut retained: Vec<u64> = kept.filter_map(|port| number(port, "nodePort")).collect();
    if wanted.has_health_check() {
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

/// Checks that the IP addresses and ports in a response were free, and that the server chose no address or port from the lower band of a
/// range while the upper band had room.
fn check_allocations(
    response: &Value,
    wanted: &DesiredSpec,
    old: Option<&Value>,
    taken: &Taken,
) -> Result<(), String> {
    let ips = invariants::cluster_ips(response);
    let ports: Vec<u64> = invariants::node_ports(response).into_iter().map(|(_, port)| port).collect();
    if let Some(ip) = ips.iter().find(|ip| taken.ips.contains(*ip)) {
        return Err(format!("{ip} is taken"));
    }
    if let Some(port) = ports.iter().find(|port| taken.ports.contains(port)) {
        return Err(format!("node port {port} is taken"));
    }
    let count = if wanted.has_cluster_ip() { 1 + usize::from(wanted.dual) } else { 0 };
    if ips.len() != count {
        return Err(format!("expected {count} cluster IPs, got {ips:?}"));
    }
    let old_ips = old.map(invariants::cluster_ips).unwrap_or_default();
    for (ip, cidr) in ips.iter().zip(CIDRS) {
        let upper = |ip: &str| in_upper_band(&Value::from(ip), &format!("$ip:{cidr}:upper"));
        let chosen = !old_ips.contains(ip) && wanted.ip.as_ref() != Some(ip);
        if chosen
            && !upper(ip)
            && usable_addresses(cidr).any(|other| upper(&other) && !taken.ips.contains(&other))
        {
            return Err(format!("{ip} is in the lower band, although the upper band has room"));
        }
    }
    let old_ports: Vec<u64> =
        old.map(invariants::node_ports).unwrap_or_default().into_iter().map(|(_, port)| port).collect();
    let upper = |port: u64| in_upper_band(&Value::from(port), "$port:upper");
    // The Service's previous ports become free only after the update.
    let held = |port: &u64| taken.ports.contains(port) || ports.contains(port) || old_ports.contains(port);
    let upper_band_has_room = all_ports().any(|port| upper(port) && !held(&port));
    let chosen = |port: &u64| !old_ports.contains(port) && !wanted.ports.contains(&Some(*port));
    match ports.iter().find(|port| chosen(port) && !upper(**port)).filter(|_| upper_band_has_room) {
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

    fn wanted(kind: &'static str, dual: bool, ports: &[Option<u64>]) -> DesiredSpec {
        DesiredSpec { kind, dual, ip: None, ports: ports.to_vec(), local: true }
    }

    #[test]
    fn full_ranges_and_conflicts_are_predicted() {
        let everything =
            Taken { ips: usable_addresses(CIDRS[0]).collect(), ports: all_ports().skip(2).collect() };
        let prediction_for = |wanted: &DesiredSpec| predict(wanted, None, &everything);
        assert_eq!(
            prediction_for(&wanted("ClusterIP", false, &[None])),
            Prediction { taken: false, full: true }
        );
        assert_eq!(prediction_for(&wanted("None", false, &[None])), Prediction::default());
        let ports_only = Taken { ips: BTreeSet::new(), ..everything };
        let prediction_for = |wanted: &DesiredSpec| predict(wanted, None, &ports_only);
        assert_eq!(prediction_for(&wanted("NodePort", true, &[None, Some(30000)])), Prediction::default());
        assert_eq!(
            prediction_for(&wanted("LoadBalancer", true, &[None, Some(30000)])),
            Prediction { taken: false, full: true }
        );
        assert_eq!(
            prediction_for(&wanted("NodePort", true, &[Some(30002)])),
            Prediction { taken: true, full: false }
        );
        assert_eq!(
            prediction_for(&wanted("NodePort", true, &[Some(30000), Some(30000)])),
            Prediction { taken: true, full: false }
        );
    }

    #[test]
    fn an_update_keeps_its_cluster_ip_and_node_ports() {
        let old = json!({"spec": {"clusterIPs": ["10.20.0.40"], "healthCheckNodePort": 30001,
            "ports": [{"name": "p0", "nodePort": 30000}]}});
        let full = Taken { ips: usable_addresses(CIDRS[0]).collect(), ports: all_ports().skip(2).collect() };
        assert_eq!(predict(&wanted("LoadBalancer", true, &[None]), Some(&old), &full), Prediction::default());
        assert!(predict(&wanted("LoadBalancer", true, &[None, None]), Some(&old), &full).full);
    }

    #[test]
    fn a_lower_band_address_is_rejected_while_the_upper_band_has_room() {
        let response = |ip: &str| json!({"spec": {"clusterIPs": [ip]}});
        let check = |ip, taken: &Taken| {
            check_allocations(&response(ip), &wanted("ClusterIP", false, &[]), None, taken)
        };
        assert_eq!(check("10.20.0.62", &Taken::default()), Ok(()));
        assert!(check("10.20.0.34", &Taken::default()).is_err());
        let upper = usable_addresses(CIDRS[0]).skip(16).collect();
        assert_eq!(check("10.20.0.34", &Taken { ips: upper, ports: BTreeSet::new() }), Ok(()));
    }
}
