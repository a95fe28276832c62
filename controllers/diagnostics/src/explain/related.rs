//! Evidence that the controllers do not read: workloads, Ingresses, NetworkPolicies, and where objects came from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use k8s_openapi::api::networking::v1::NetworkPolicyIngressRule;
use service_allocators::NodePortRange;
use service_allocators::pools::Value;
use service_api::labels::Selector;

use super::loopback::Loopback;
use super::report::Finding;
use crate::cache::NamedPort;
use crate::objects::IntOrText;
use crate::text::{Labels, Text};

/// Namespace and name.
pub(crate) type Key = (String, String);

/// An object of any kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ObjectId {
    pub kind: String,
    pub key: Key,
}

impl ObjectId {
    pub(crate) fn service(key: &Key) -> Self {
        Self { kind: "Service".to_owned(), key: key.clone() }
    }
}

/// The place of an object in the input, and the codes that it silences.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// Empty for an object from an API server.
    pub file: Text,
    pub line: usize,
    /// The lines of the fields that findings point to.
    pub fields: Vec<(&'static str, usize)>,
    pub ignored: String,
}

/// The pod template of a workload.
#[derive(Debug)]
pub(crate) struct Template {
    pub labels: Labels,
    pub selector: Option<Selector>,
    pub replicas: Option<usize>,
    /// The message of a `ReplicaFailure` condition.
    pub failure: Option<String>,
    pub stored: bool,
}

/// An Ingress backend or a StatefulSet's `serviceName`.
#[derive(Debug)]
pub(crate) struct Reference {
    pub service: String,
    pub port: Option<IntOrText>,
}

/// A NetworkPolicy that isolates pods for ingress.
#[derive(Debug)]
pub(crate) struct Policy {
    pub selector: Selector,
    /// One label that every selected pod has, for indexing.
    pub label: Option<(String, String)>,
    pub rules: Vec<NetworkPolicyIngressRule>,
}

#[derive(Debug, Default)]
pub(crate) struct Related {
    /// All container ports of each pod that has an unnamed one, by namespace and name.
    pub ports: HashMap<(Text, Text), Arc<[NamedPort]>>,
    /// Loopback listeners by namespace and pod name.
    pub loopback: HashMap<(Text, Text), Arc<[Loopback]>>,
    /// Pods that are predicted from a manifest, with the kind and name of that manifest.
    pub predicted_pods: HashMap<(Text, Text), Text>,
    /// Whether the input has a workload or Pod manifest, even one with no replicas.
    pub has_templates: bool,
    pub predicted_nodes: bool,
    /// Cluster IPs and node ports that stand in for the API server's random choice.
    pub example_values: HashSet<Value>,
    /// Services that a manifest defines or whose pods it changes.
    pub changed: BTreeSet<Key>,
    /// Services that exist only as manifests.
    pub created: BTreeSet<Key>,
    /// The subset of `created` that the API server would reject.
    pub rejected: BTreeSet<Key>,
    /// Findings made while reading and applying manifests, with their line if it is not the object's.
    pub findings: BTreeMap<ObjectId, Vec<(Finding, Option<usize>)>>,
    pub sources: HashMap<ObjectId, Source>,
    pub templates: BTreeMap<ObjectId, Template>,
    pub references: BTreeMap<ObjectId, Vec<Reference>>,
    pub policies: BTreeMap<Key, Policy>,
    pub namespace_labels: HashMap<String, BTreeMap<String, String>>,
    /// By namespace, a custom resource from which an operator may create pods.
    pub operated: HashMap<String, String>,
    /// Workload manifests that run `kubectl label`, by namespace and as `Kind name`.
    pub self_labeling: HashSet<(String, String)>,
    /// The API server's `--service-node-port-range`, if the user gave it.
    pub node_ports: Option<NodePortRange>,
    /// Related kinds that could not be listed, and why.
    pub unreadable: Vec<(&'static str, String)>,
}

impl Related {
    pub(crate) fn report(&mut self, object: ObjectId, finding: Finding) {
        self.findings.entry(object).or_default().push((finding, None));
    }
}

/// Whether `selector` matches `labels`.
pub(crate) fn selects(selector: &Selector, labels: &Labels) -> bool {
    selector.requirements.iter().all(|term| term.holds(labels.get(&term.key).map(|value| &**value)))
}
