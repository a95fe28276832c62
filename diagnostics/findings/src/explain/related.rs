//! Information that the findings need but the controllers do not read, such as workloads, Ingresses, NetworkPolicies, and the file that
//! each object came from.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use k8s_openapi::api::networking::v1::NetworkPolicyPort;
use service_allocators::admission::Enforcer;
use service_allocators::pools::Value;
use service_allocators::{NodePortRange, Random};
use service_api::labels::Selector;
use service_client::objects::IntOrText;
use service_client::text::{Labels, Text};
use service_endpoints::objects::NamedPort;

use super::finding::Finding;
use super::operators::Operators;
use super::pools::PoolObjects;
use super::profile::{ConfigMaps, Profile};

/// Namespace and name.
pub(crate) type Key = (String, String);

/// An object of any kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ObjectId {
    pub(crate) kind: String,
    pub(crate) key: Key,
}

impl ObjectId {
    pub(crate) fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), key: (namespace.to_owned(), name.to_owned()) }
    }

    /// Identifies an object from a description of the form `Kind name`.
    pub(crate) fn described(namespace: &str, description: &str) -> Self {
        let (kind, name) = description.split_once(' ').unwrap_or_default();
        Self::new(kind, namespace, name)
    }

    pub(crate) fn service(key: &Key) -> Self {
        Self { kind: "Service".to_owned(), key: key.clone() }
    }
}

/// The location of an object in the input, and the finding codes listed in its ignore annotation.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// The path of the file. Empty for an object from an API server.
    pub(crate) file: Text,
    pub(crate) line: usize,
    /// The lines of the fields that findings point to.
    pub(crate) fields: Vec<(&'static str, usize)>,
    pub(crate) ignored: String,
    /// Whether the object's namespace is a guess, because its manifest specifies none.
    pub(crate) assumes_namespace: bool,
}

/// The pod template of a workload.
#[derive(Debug)]
pub(crate) struct Template {
    pub(crate) uid: Option<String>,
    pub(crate) labels: Labels,
    pub(crate) selector: Option<Selector>,
    pub(crate) ports: Vec<NamedPort>,
    pub(crate) replicas: Option<usize>,
    /// Whether the status of a DaemonSet says that it wants no pods.
    pub(crate) lacks_nodes: bool,
    /// The message of a `ReplicaFailure` condition.
    pub(crate) failure: Option<String>,
    /// Whether the workload comes from a cluster or a dump, rather than from a manifest.
    pub(crate) stored: bool,
    /// Whether an update stops all pods first.
    pub(crate) recreates: bool,
}

/// A reference to a Service: the backend of a route or a webhook, or a StatefulSet's `serviceName`.
#[derive(Debug)]
pub(crate) struct Reference {
    pub(crate) service: Key,
    pub(crate) port: Option<IntOrText>,
    /// Whether the backend is expected to speak TLS, if that is known.
    pub(crate) tls: Option<bool>,
}

/// A ServiceMonitor of the Prometheus operator.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) selector: Selector,
    pub(crate) description: String,
    /// The namespaces in which the monitor selects Services. The empty name stands for all namespaces.
    pub(crate) namespaces: Vec<String>,
    /// Names of Service ports.
    pub(crate) ports: Vec<String>,
    /// Names of container ports.
    pub(crate) target_ports: Vec<String>,
}

/// An ingress or egress rule. An empty list of ports or peers allows all ports or all peers.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) ports: Vec<NetworkPolicyPort>,
    pub(crate) peers: Vec<Peer>,
}

impl Rule {
    pub(crate) fn admits(&self, matches: impl Fn(&Peer) -> bool) -> bool {
        self.peers.is_empty() || self.peers.iter().any(matches)
    }
}

/// A peer in a NetworkPolicy rule. An IP block has neither selector.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) pods: Option<Selector>,
    pub(crate) namespaces: Option<Selector>,
    pub(crate) description: String,
}

/// A NetworkPolicy, with rules for each direction in which it isolates pods.
#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) selector: Selector,
    /// One label that every selected pod has, for indexing.
    pub(crate) label: Option<(String, String)>,
    pub(crate) ingress: Option<Vec<Rule>>,
    pub(crate) egress: Option<Vec<Rule>>,
}

#[derive(Debug, Default)]
pub(crate) struct Related {
    /// All container ports of each pod that has an unnamed port, by namespace and pod name.
    pub(crate) ports: HashMap<(Text, Text), Arc<[NamedPort]>>,
    /// The listeners, probes and client settings that were inferred from each pod's spec, by namespace and pod name.
    pub(crate) profiles: HashMap<(Text, Text), Arc<Profile>>,
    /// The namespace and name of one pod for each distinct entry of `profiles`. The replicas of a workload share an entry.
    pub(crate) first_replicas: Vec<(Text, Text)>,
    /// The restart counts of ready pods that restart often, by namespace and name.
    pub(crate) restarts: HashMap<(Text, Text), usize>,
    pub(crate) config_maps: ConfigMaps,
    /// The names and pod labels of Helm hooks other than tests, by namespace.
    pub(crate) hooks: HashMap<String, Vec<(String, Labels)>>,
    pub(crate) monitors: BTreeMap<ObjectId, Monitor>,
    /// The namespace and name of each Endpoints manifest.
    pub(crate) manual_endpoints: BTreeSet<Key>,
    /// The Endpoints and EndpointSlice manifests, by namespace. Each entry has the manifest's `Kind name` and the name of its Service.
    pub(crate) manual_backends: HashMap<String, Vec<(String, String)>>,
    /// The pods that do not exist yet but are predicted from a manifest. The value is the kind and name of that manifest.
    pub(crate) predicted_pods: HashMap<(Text, Text), Text>,
    /// Whether the input has a workload or Pod manifest. A workload with no replicas counts too.
    pub(crate) has_templates: bool,
    /// Whether the Nodes are made up for the predicted pods, rather than read from the input.
    pub(crate) predicted_nodes: bool,
    /// Example cluster IPs and node ports, used in place of the values that the API server would choose at random.
    pub(crate) example_values: HashSet<Value>,
    /// Services that are defined by a manifest, or whose pods are changed by a manifest.
    pub(crate) changed: BTreeSet<Key>,
    /// Services that exist only as manifests.
    pub(crate) created: BTreeSet<Key>,
    /// Services that have an earlier definition with a different selector. The earlier definition is not checked.
    pub(crate) redefined: BTreeSet<Key>,
    /// The subset of `created` that the API server would reject.
    pub(crate) rejected: BTreeSet<Key>,
    /// Findings made while reading and applying manifests. A finding has a line number if it points to a line other than the object's first
    /// line.
    pub(crate) findings: BTreeMap<ObjectId, Vec<(Finding, Option<usize>)>>,
    pub(crate) sources: HashMap<ObjectId, Source>,
    pub(crate) templates: BTreeMap<ObjectId, Template>,
    pub(crate) references: BTreeMap<ObjectId, Vec<Reference>>,
    pub(crate) policies: BTreeMap<Key, Policy>,
    pub(crate) namespace_labels: HashMap<String, BTreeMap<String, String>>,
    /// The annotations `require-pool`, by the name of their Namespace.
    pub(crate) required_pools: BTreeMap<String, NamespaceRequirement>,
    /// What enforces that annotation, if that is known.
    pub(crate) enforcer: Enforcer,
    /// Replaces the generator with which the addresses and ports of manifests are chosen.
    pub(crate) random: Option<Random>,
    /// Whether the webhook's Service is known to have no ready endpoint.
    pub(crate) is_webhook_down: bool,
    pub(crate) operators: Operators,
    pub(crate) pools: PoolObjects,
    /// The objects in `pools`, by `Kind name`.
    pub(crate) pool_ids: HashMap<String, ObjectId>,
    /// The findings for the pool objects that cannot be decoded.
    pub(crate) pool_errors: BTreeMap<ObjectId, Finding>,
    /// Whether a manifest defines a load balancer pool or an advertisement.
    pub(crate) has_pool_manifests: bool,
    /// Workloads that are scaled by another resource, such as an Argo Rollout or a KEDA ScaledObject.
    pub(crate) scaled_by_others: HashSet<ObjectId>,
    /// Namespaces that enable sidecar injection for their pods.
    pub(crate) injected_namespaces: HashSet<String>,
    /// The kind and name of a policy that is specific to a network plugin, by namespace. The empty namespace stands for all namespaces.
    pub(crate) other_policies: HashMap<String, String>,
    /// The namespaces and selectors of the existing NetworkPolicies that are replaced by manifests.
    pub(crate) replaced_policies: Vec<(String, Selector)>,
    /// Workload manifests that run `kubectl label`, by namespace and as `Kind name`.
    pub(crate) self_labeling: HashSet<(String, String)>,
    /// The API server's `--service-node-port-range`, if the user gave it.
    pub(crate) node_ports: Option<NodePortRange>,
    pub(crate) published_range: crate::server_range::PublishedRange,
    /// Related kinds that could not be listed, and why.
    pub(crate) unreadable: Vec<(&'static str, String)>,
    /// Whether a manifest defines a ServicePool or a NodePortRange.
    pub(crate) has_allocation_policy_manifests: bool,
    /// Whether the cluster is known to have no pod of the announcer, the node agent that announces load balancer addresses.
    pub(crate) lacks_announcers: bool,
    /// One of the input paths that were not read.
    pub(crate) unread: Option<String>,
    /// For each folder with unparsable manifests, the path of one such manifest.
    pub(crate) unparsable_by_folder: HashMap<PathBuf, String>,
    pub(crate) view: View,
}

/// A repository of manifests may be checked as several snapshots. A `View` describes how one snapshot relates to the others.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// The files whose objects are checked in another snapshot, and are here only as the targets of references.
    pub(crate) context: HashSet<String>,
    /// The objects that are ambiguous targets of a reference. Each has several definitions that are equally near to the referring object
    /// in the folder tree.
    pub(crate) ambiguous: HashSet<ObjectId>,
    /// Whether another snapshot checks the same objects. The objects are then counted only in that other snapshot.
    pub(crate) is_repeat: bool,
}

impl Related {
    /// Why a related kind could not be listed.
    pub(crate) fn why_unreadable(&self, kind: &str) -> Option<&str> {
        self.unreadable.iter().find(|(unreadable, _)| *unreadable == kind).map(|(_, why)| why.as_str())
    }

    pub(crate) fn is_from_file(&self, id: &ObjectId) -> bool {
        self.sources.get(id).is_some_and(|source| !source.file.is_empty())
    }

    /// The directory of an object's file.
    pub(crate) fn directory_of(&self, id: &ObjectId) -> Option<&Path> {
        Path::new(&*self.sources.get(id)?.file).parent()
    }

    /// Whether two objects are in the same folder or kustomization.
    pub(crate) fn are_in_same_folder(&self, one: &ObjectId, other: &ObjectId) -> bool {
        self.directory_of(one) == self.directory_of(other)
    }

    pub(crate) fn assumes_namespace(&self, id: &ObjectId) -> bool {
        self.sources.get(id).is_some_and(|source| source.assumes_namespace)
    }

    pub(crate) fn is_context(&self, id: &ObjectId) -> bool {
        self.sources.get(id).is_some_and(|source| self.view.context.contains(&*source.file))
    }

    /// Returns a workload's `Kind name`, followed by its file if the kind and name alone are ambiguous.
    pub(crate) fn unambiguous_name(&self, namespace: &str, workload: &str) -> String {
        let id = ObjectId::described(namespace, workload);
        let source = self.sources.get(&id).filter(|_| self.view.ambiguous.contains(&id));
        source.map_or_else(|| workload.to_owned(), |source| format!("{workload} ({})", source.file))
    }

    /// Whether a webhook is expected to add containers to a pod that is predicted from a manifest.
    pub(crate) fn gets_sidecars(&self, namespace: &Text, pod: &Text) -> bool {
        let key = (Arc::clone(namespace), Arc::clone(pod));
        self.predicted_pods.contains_key(&key)
            && self.profiles.get(&key).is_some_and(|profile| {
                profile.injection.unwrap_or_else(|| self.injected_namespaces.contains(&**namespace))
            })
    }

    pub(crate) fn report(&mut self, object: ObjectId, finding: Finding) {
        self.findings.entry(object).or_default().push((finding, None));
    }

    /// Records where an object is defined.
    ///
    /// All findings of the object are shown with this file. If a finding comes from an earlier definition in another file, the earlier
    /// location is appended to its message.
    pub(crate) fn set_source(&mut self, object: &ObjectId, source: Source) {
        let file = Arc::clone(&source.file);
        let earlier = self.sources.insert(object.clone(), source);
        let Some(earlier) = earlier.filter(|earlier| !earlier.file.is_empty() && earlier.file != file) else {
            return;
        };
        for (finding, line) in self.findings.get_mut(object).into_iter().flatten() {
            if let Some(line) = line.take() {
                finding.message = format!(
                    "{} This is in an earlier definition, at {}:{line}.",
                    finding.message, earlier.file
                );
            }
        }
    }
}

/// Whether `selector` matches `labels`.
pub(crate) fn selects(selector: &Selector, labels: &Labels) -> bool {
    selector.requirements.iter().all(|term| term.holds(labels.get(&term.key).map(|value| &**value)))
}

/// The annotation `require-pool` of a Namespace.
#[derive(Debug)]
pub(crate) struct NamespaceRequirement {
    pub(crate) pool: String,
    pub(crate) is_from_file: bool,
}
