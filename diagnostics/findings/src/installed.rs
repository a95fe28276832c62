//! Reads the settings of this project's components from their workloads.
//!
//! The API server does not publish its node port range, but the webhook and the ledger must be given it. So every command takes the range
//! from them, unless the user specifies it. Only the webhook's counts as a fact, because a wrong range does no harm in the ledger.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Service;
use serde::Deserialize;
use serde_json::Value;
use service_allocators::NodePortRange;
use service_allocators::pools::{self, values_of};
use service_allocators::port::DEFAULT_RANGE;
use service_api::crds::{self, ServicePool};
use service_api::names::dns_label;

/// The Deployments that are given the node port range, each with its subcommand. If they disagree, the first one counts, because it
/// chooses the ports.
pub const DEPLOYMENTS: [(&str, &str); 2] = [("service-webhook", "webhook"), ("service-ledger", "run")];

/// The API server's node port range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerRange {
    /// The ports.
    pub ports: NodePortRange,
    /// How they are known.
    pub source: Source,
}

/// Where a [`ServerRange`] comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The user has specified it.
    Flag,
    /// The NodePortRange `kubernetes` replaces it.
    Object,
    /// The webhook's Deployment, which has this namespace and name.
    Webhook(String),
    /// The ledger's Deployment.
    Ledger(String),
    /// Upstream's default, widened to the ports in use.
    Default,
}

impl ServerRange {
    /// Whether the API server may have another range.
    #[must_use]
    pub fn is_guess(&self) -> bool {
        matches!(self.source, Source::Ledger(_) | Source::Default)
    }

    /// Says where the range comes from, unless the user knows that or it does not matter.
    pub(crate) fn note(&self) -> Option<String> {
        let (assuming, is_default) = (
            format!("assuming that the API server's node port range is {}", self.ports),
            self.ports == NodePortRange::default(),
        );
        match &self.source {
            Source::Flag | Source::Object => None,
            Source::Webhook(name) => {
                (!is_default).then(|| format!("the node port range is taken from Deployment {name}"))
            }
            Source::Ledger(name) => Some(format!("{assuming}, as in Deployment {name}")),
            Source::Default if is_default => Some(assuming),
            Source::Default => Some(format!(
                "{assuming}, which is the default widened to the ports in use; set --service-node-port-range"
            )),
        }
    }
}

/// The node port ranges of the installed components, as far as their Deployments were seen.
#[derive(Debug, Clone, Default)]
pub struct InstalledRange {
    /// By the position in [`DEPLOYMENTS`] and the namespace.
    found: BTreeMap<(usize, String), NodePortRange>,
    /// A tenant can copy our Deployments, but cannot bind our ClusterRoles to its namespace.
    trusted: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Named {
    metadata: Names,
}

#[derive(Deserialize)]
struct Names {
    name: String,
    #[serde(default)]
    namespace: String,
}

impl InstalledRange {
    /// Reads one of [`DEPLOYMENTS`], or a ClusterRoleBinding of their roles. Other objects are ignored.
    pub fn add(&mut self, kind: &str, json: &[u8]) {
        match kind {
            "Deployment" => self.found.extend(read_deployment(json)),
            "ClusterRoleBinding" => {
                let binding: Value = serde_json::from_slice(json).unwrap_or_default();
                if DEPLOYMENTS.iter().any(|(name, _)| binding["roleRef"]["name"] == *name) {
                    self.trusted.extend(
                        items(&binding["subjects"])
                            .filter_map(|subject| Some(subject["namespace"].as_str()?.to_owned())),
                    );
                }
            }
            _ => {}
        }
    }

    /// Accepts the Deployments of a namespace without a binding.
    pub fn trust(&mut self, namespace: &str) {
        self.trusted.insert(namespace.to_owned());
    }

    /// Whether a Deployment counts only if its namespace has a binding.
    #[must_use]
    pub fn needs_bindings(&self) -> bool {
        self.found.keys().any(|(_, namespace)| !self.is_trusted(namespace))
    }

    fn is_trusted(&self, namespace: &str) -> bool {
        namespace == "kube-system" || self.trusted.contains(namespace)
    }

    /// The API server's range, unless the user has specified it as `flag`. An installed range is ignored if a stored Service has a port
    /// outside it.
    pub(crate) fn server_range<'a>(
        &self,
        flag: Option<NodePortRange>,
        services: impl Iterator<Item = &'a Service>,
        objects: &[crds::NodePortRange],
        pools: &[ServicePool],
    ) -> ServerRange {
        if objects.iter().any(|object| object.metadata.name.as_deref() == Some(DEFAULT_RANGE)) {
            return ServerRange { ports: flag.unwrap_or_default(), source: Source::Object };
        }
        if let Some(ports) = flag {
            return ServerRange { ports, source: Source::Flag };
        }
        let (mut in_use, mut stored) = (BTreeSet::new(), BTreeSet::new());
        for service in services {
            for value in values_of(service) {
                let pools::Value::Port(port) = value else { continue };
                in_use.insert(port);
                stored.extend(service.metadata.uid.is_some().then_some(port));
            }
        }
        let is_consistent = |ports: NodePortRange| {
            stored.first().into_iter().chain(stored.last()).all(|port| ports.contains(*port))
        };
        let installed = self
            .found
            .iter()
            .find(|((_, namespace), ports)| self.is_trusted(namespace) && is_consistent(**ports));
        let Some(((position, namespace), ports)) = installed else {
            return ServerRange { ports: assumed_range(in_use, pools), source: Source::Default };
        };
        let source = if *position == 0 { Source::Webhook } else { Source::Ledger };
        ServerRange { ports: *ports, source: source(format!("{namespace}/{}", DEPLOYMENTS[*position].0)) }
    }
}

fn read_deployment(json: &[u8]) -> Option<((usize, String), NodePortRange)> {
    let Names { name, namespace } = serde_json::from_slice::<Named>(json).ok()?.metadata;
    let position = DEPLOYMENTS.iter().position(|(ours, _)| *ours == name)?;
    let workload: Value = serde_json::from_slice(json).ok()?;
    // Another program's Deployment may have the same name.
    let is_ours = words(&workload["spec"]["template"]).any(|word| word == DEPLOYMENTS[position].1);
    let is_running = is_ours && workload["spec"]["replicas"] != 0 && dns_label(&namespace).is_empty();
    Some(((position, namespace), node_port_range(&workload).filter(|_| is_running)?))
}

/// The `--service-node-port-range` of a workload of the webhook or the ledger, unless its manifest does not show it.
#[must_use]
pub fn node_port_range(workload: &Value) -> Option<NodePortRange> {
    let default = NodePortRange::default().to_string();
    flag_of(&workload["spec"]["template"], "service-node-port-range", &default)?.parse().ok()
}

/// The range that is assumed if nothing shows the real one: upstream's default, widened to include the ports in use.
///
/// It also includes a pool's range that is evidently usable: one of its ports outside the default is in use, or it lies outside the
/// default although the pool is ready.
fn assumed_range(mut outside: BTreeSet<u16>, pools: &[ServicePool]) -> NodePortRange {
    let default = NodePortRange::default();
    outside.retain(|port| !default.contains(*port));
    let mut included: Vec<u16> = outside.iter().copied().collect();
    for pool in pools {
        let mut conditions = pool.status.iter().flat_map(|status| &status.conditions);
        let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
        let is_usable = |ports: &NodePortRange| {
            outside.range(ports.first()..=ports.last()).next().is_some()
                || (is_ready && !ports.overlaps(default))
        };
        let listed = (pool.spec.node_ports.iter())
            .filter_map(|span| NodePortRange::from_fields(span.first_port, span.last_port))
            .filter(|ports| *ports != NodePortRange::ALL);
        included.extend(listed.filter(is_usable).flat_map(|ports| [ports.first(), ports.last()]));
    }
    included.into_iter().fold(default, |range, port| {
        NodePortRange::new(range.first().min(port), range.last().max(port)).unwrap_or(range)
    })
}

/// Reads a flag or its variable from a pod or a pod template. Returns `None` if the manifest does not show the setting, for example because
/// it comes from a ConfigMap.
#[must_use]
pub fn flag_of<'a>(pod: &'a Value, name: &str, default: &'a str) -> Option<&'a str> {
    let container = &pod["spec"]["containers"][0];
    let flag = words(pod).skip_while(|word| word.strip_prefix("--") != Some(name)).nth(1);
    let variable_name = format!("SCM_{}", name.to_uppercase().replace('-', "_"));
    match items(&container["env"]).find(|variable| variable["name"] == variable_name) {
        Some(variable) => flag.or(variable["value"].as_str()),
        None => flag.or(container["envFrom"].is_null().then_some(default)),
    }
}

/// The command line of a pod's first container. `--flag=value` counts as two words.
fn words(pod: &Value) -> impl Iterator<Item = &str> {
    let container = &pod["spec"]["containers"][0];
    let arguments = items(&container["command"]).chain(items(&container["args"]));
    arguments.filter_map(Value::as_str).flat_map(|argument| argument.split('='))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
