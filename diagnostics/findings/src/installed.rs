//! Reads the settings of this project's components from their workloads.
//!
//! The API server does not publish its node port range, but the webhook and the ledger must be given it. So every command takes the range
//! from them, unless the user specifies it.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;
use service_allocators::{NodePortRange, pools};
use service_api::crds::ServicePool;
use service_api::names::dns_label;

/// The Deployments that are given the node port range, each with its subcommand. If they disagree, the first one counts, because it
/// chooses the ports.
pub const DEPLOYMENTS: [(&str, &str); 2] = [("service-webhook", "webhook"), ("service-ledger", "run")];

/// The node port range of the installed components, as far as their Deployments were seen.
#[derive(Debug, Clone, Default)]
pub struct InstalledRange(Option<Found>);

#[derive(Debug, Clone)]
struct Found {
    /// The smallest rank wins: the position in [`DEPLOYMENTS`], after whether the namespace differs from the default one.
    rank: (bool, usize),
    range: NodePortRange,
    deployment: String,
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
    /// Reads a Deployment. It is ignored unless it is one of [`DEPLOYMENTS`], and shows its range.
    pub fn add_deployment(&mut self, json: &[u8]) {
        let found = Found::read(json);
        if found.as_ref().is_some_and(|new| self.0.as_ref().is_none_or(|old| new.rank <= old.rank)) {
            self.0 = found;
        }
    }

    /// The range, if a Deployment has shown it.
    #[must_use]
    pub fn range(&self) -> Option<NodePortRange> {
        self.0.as_ref().map(|found| found.range)
    }

    /// The namespace and name of that Deployment.
    #[must_use]
    pub fn deployment(&self) -> Option<&str> {
        self.0.as_ref().map(|found| found.deployment.as_str())
    }
}

impl Found {
    fn read(json: &[u8]) -> Option<Self> {
        let Names { name, namespace } = serde_json::from_slice::<Named>(json).ok()?.metadata;
        let position = DEPLOYMENTS.iter().position(|(ours, _)| *ours == name)?;
        let workload: Value = serde_json::from_slice(json).ok()?;
        // Another program's Deployment may have the same name.
        words(&workload["spec"]["template"]).find(|word| *word == DEPLOYMENTS[position].1)?;
        // `npm run` passes that test too. Outside the default namespace, only the setting itself shows that the program is ours.
        let range = if namespace == "kube-system" {
            node_port_range(&workload)?
        } else {
            flag_of(&workload["spec"]["template"], "service-node-port-range", "")?.parse().ok()?
        };
        let deployment = if dns_label(&namespace).is_empty() { format!("{namespace}/{name}") } else { name };
        Some(Self { rank: (namespace != "kube-system", position), range, deployment })
    }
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
#[must_use]
pub(crate) fn assumed_range(
    in_use: impl Iterator<Item = pools::Value>,
    pools: &[ServicePool],
) -> NodePortRange {
    let default = NodePortRange::default();
    let mut outside = BTreeSet::new();
    for value in in_use {
        if let pools::Value::Port(port) = value {
            outside.extend((!default.contains(port)).then_some(port));
        }
    }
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
