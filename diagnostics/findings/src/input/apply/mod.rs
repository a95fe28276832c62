//! Applies a batch of manifests to a snapshot.

mod arriving_pools;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use serde::Deserialize as _;
use service_allocators::admission::{Admitted, Refusal};
use service_allocators::pools::{self, UnmetRequirement};
use service_api::keys;
use service_client::objects::ObjectKind;
use service_client::objects::metadata::label;
use service_client::objects::{EndpointsWire, MetaWire, NodeWire, PodWire, partial};
use service_client::text::{Labels, Text};
use service_endpoints::objects::Pod;

use super::workload::{MAX_PODS, Workload, node, start_on_node};
use crate::explain::absence::{Absent, adjust_severity};
use crate::explain::admission::{ASSUMED_CIDRS, Admission, needs_ipv6, rejection};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::nodes::Node;
use crate::explain::related::{Key, ObjectId, selects};
use crate::explain::snapshot::is_redacted;
use crate::explain::{Snapshot, claims};
use crate::verdict::EndpointRules;
use crate::words::{counted, listed};

/// One node is simulated in each of these zones if the input has no nodes.
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

/// A small file can request a huge number of replicas. `MAX_ENDPOINTS` and `MAX_LABELS_AND_PORTS` limit the size of the simulated data.
/// Once either limit is reached, each remaining workload gets only one pod.
const MAX_ENDPOINTS: usize = 200_000;
const MAX_LABELS_AND_PORTS: usize = 2_000_000;

#[derive(Debug, Default)]
pub(crate) struct Manifests {
    /// The Services in the order of the input. That order decides which Service wins a conflict.
    pub(crate) services: Vec<(Key, Service)>,
    /// The file, the line and the position in `services` of each Service's last definition.
    pub(crate) service_locations: BTreeMap<Key, (Text, usize, usize)>,
    pub(crate) workloads: BTreeMap<ObjectId, Workload>,
    /// The file, line and hash of each object's last definition. Services are in `service_locations` instead. The boolean in the key is
    /// true if the definition has a UID.
    pub(crate) other_locations: BTreeMap<(ObjectId, bool), (Text, usize, u64)>,
    /// Objects that are stored as they are, in JSON.
    pub(crate) objects: Vec<(ObjectKind, Vec<u8>)>,
    /// Whether the batch is one of the edits of `simulate`. A later edit may undo its effects.
    pub(crate) is_edit: bool,
}

/// The effects of applying a batch. `simulate` reports them.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub(crate) allocated: Vec<(Key, pools::Value)>,
    pub(crate) notes: Vec<String>,
}

impl Manifests {
    pub(crate) fn is_empty(&self) -> bool {
        self.services.is_empty() && self.workloads.is_empty() && self.objects.is_empty()
    }

    /// Applies the batch.
    pub(crate) fn apply(self, snapshot: &mut Snapshot) -> Applied {
        let mut applied = Applied::default();
        if self.is_empty() {
            return applied;
        }
        let ready_counts: Vec<(Key, usize)> =
            snapshot.services.keys().map(|key| (key.clone(), ready_pods(snapshot, key).len())).collect();
        let (pools, objects): (Vec<_>, Vec<_>) = self
            .objects
            .into_iter()
            .partition(|(kind, _)| *kind == ObjectKind::Pools && snapshot.is_from_server);
        for (kind, json) in &objects {
            if let Err(error) = store(snapshot, *kind, json) {
                applied.notes.push(format!("{}: {error}", kind.name()));
            }
        }
        if pools.is_empty() {
            admit_services(snapshot, self.services, false, &mut applied);
        } else {
            arriving_pools::apply(snapshot, self.services, &pools, &mut applied);
        }
        simulate_pods(snapshot, &self.workloads, &mut applied.notes);
        for (key, before) in ready_counts {
            let has_selector =
                snapshot.index.service(&key.0, &key.1).is_some_and(|service| service.selects_pods());
            if before > 0 && ready_pods(snapshot, &key).is_empty() {
                let pods = counted(before, "ready pod");
                let message = if has_selector {
                    format!(
                        "The change removes every endpoint: the Service has {pods} now and would have none."
                    )
                } else {
                    format!(
                        "The Service selects {pods} now and would select none, so its endpoints would no longer follow its pods."
                    )
                };
                let finding = Code::RemovesAllEndpoints.problem_if(has_selector && !self.is_edit, message);
                snapshot.related.report(ObjectId::service(&key), finding);
            }
        }
        applied
    }
}

/// Whether an Endpoints object without server metadata is an excerpt rather than a manifest. An excerpt is an object that the controller
/// wrote and that someone trimmed, for example for a bug report.
fn is_excerpt(snapshot: &Snapshot, object: &EndpointsWire) -> bool {
    let MetaWire { namespace, name, .. } = &object.metadata;
    if snapshot.is_from_server || snapshot.index.endpoints(namespace, name).is_some() {
        return false;
    }
    let addresses = || {
        object.subsets.iter().flat_map(|subset| subset.addresses.iter().chain(&subset.not_ready_addresses))
    };
    let Some(service) = snapshot.index.service(namespace, name).filter(|service| service.selects_pods())
    else {
        return false;
    };
    let pod_ips: BTreeSet<String> =
        snapshot.selected_pods(service).flat_map(|pod| &pod.ips).map(ToString::to_string).collect();
    !snapshot.knows(ObjectKind::Pods)
        || addresses().next().is_none()
        || addresses().any(|address| address.target_ref.is_some() || pod_ips.contains(&address.ip))
}

fn store(snapshot: &mut Snapshot, kind: ObjectKind, json: &[u8]) -> Result<(), serde_json::Error> {
    let metadata: MetaWire = partial::metadata(json)?;
    if kind == ObjectKind::Endpoints && is_excerpt(snapshot, &serde_json::from_slice(json)?) {
        return snapshot.add(kind, json);
    }
    // The index ignores an object that is not newer than its current copy, and a manifest has no resource version. So the current copy is
    // removed first.
    let service = if kind == ObjectKind::Endpoints {
        snapshot.index.delete_endpoints(&metadata.namespace, &metadata.name);
        snapshot.related.manual_endpoints.insert((metadata.namespace.clone(), metadata.name.clone()));
        metadata.name.clone()
    } else if kind == ObjectKind::Slices && service_endpoints::objects::manager(&metadata).is_none() {
        label(&metadata, keys::SERVICE_NAME).unwrap_or_default().to_owned()
    } else {
        return snapshot.add(kind, json);
    };
    let backends = snapshot.related.manual_backends.entry(metadata.namespace.clone()).or_default();
    backends.push((format!("{} {}", kind.name(), metadata.name), service.clone()));
    // A manifest does not show which other Endpoints and slices its namespace has, so it must not add the namespace to `published_in`. The
    // exception is the API server's own Service `kubernetes`, whose endpoints indicate that the input is a dump.
    let is_dumped = service == "kubernetes" || snapshot.published_in.contains(&metadata.namespace);
    snapshot.add(kind, json)?;
    if !is_dumped {
        snapshot.published_in.remove(&metadata.namespace);
    }
    snapshot.related.changed.insert((metadata.namespace, service));
    Ok(())
}

/// The ready pods that serve at least one port of a Service.
pub(crate) fn ready_pods<'a>(snapshot: &'a Snapshot, (namespace, name): &Key) -> Vec<&'a Arc<Pod>> {
    let Some(service) = snapshot.index.service(namespace, name) else { return Vec::new() };
    let has_port = |pod: &Pod| {
        service.ports.is_empty()
            || service.ports.iter().any(|port| port.target_number(&pod.named_ports).is_some())
            || snapshot.related.gets_sidecars(&service.namespace, &pod.name)
    };
    let rules = EndpointRules::new(&snapshot.index, service);
    let is_ready = |pod: &Pod| rules.is_ready(pod, true) || (is_redacted(pod) && pod.ready);
    snapshot.selected_pods(service).filter(|pod| is_ready(pod) && has_port(pod)).collect()
}

/// If `can_wait` is true, returns the Services that wait for their required pool, instead of rejecting them.
fn admit_services(
    snapshot: &mut Snapshot,
    services: Vec<(Key, Service)>,
    can_wait: bool,
    applied: &mut Applied,
) -> Vec<(Key, Service)> {
    let mut waiting = Vec::new();
    if services.is_empty() {
        return waiting;
    }
    if !snapshot.knows_all_cidrs() {
        applied.notes.push(format!("the cluster's ServiceCIDR is unknown; assuming {}", ASSUMED_CIDRS[0]));
    }
    let mut admission = Admission::new(snapshot, services.iter().map(|(_, service)| service));
    for (key, mut manifest) in services {
        let id = ObjectId::service(&key);
        (manifest.metadata.namespace, manifest.metadata.name) = (Some(key.0.clone()), Some(key.1.clone()));
        let before = snapshot.services.get(&key).map(claims::values);
        if before.is_none() {
            snapshot.related.created.insert(key.clone());
        }
        let stored = match admission.admit(snapshot, &key, manifest.clone()) {
            Ok(Admitted { service, warnings, .. }) => {
                // The other warnings are about the stored Service, and have findings of their own.
                for warning in warnings
                    .iter()
                    .filter(|warning| snapshot.is_from_server && warning.is_transient())
                    .collect::<Vec<_>>()
                {
                    snapshot.related.report(
                        id.clone(),
                        Code::AdmissionWarning.note(format!("The client gets a warning: {warning}.")),
                    );
                }
                let requested = claims::values(&manifest);
                let (before, after) = (before.unwrap_or_default(), claims::values(&service));
                for value in before.difference(&after) {
                    applied.notes.push(format!("Service {}/{} releases {value}", key.0, key.1));
                    snapshot.release(*value);
                }
                for value in after.difference(&before) {
                    applied.allocated.push((key.clone(), *value));
                    snapshot.related.example_values.extend((!requested.contains(value)).then_some(*value));
                }
                snapshot.related.rejected.remove(&key);
                service
            }
            Err(rejected) if can_wait && matches!(rejected.refusal, Refusal::PoolRequired(_)) => {
                waiting.push((key, manifest));
                continue;
            }
            Err(rejected) => {
                let verb = if rejected.doubt.is_some() { "may" } else { "would" };
                applied
                    .notes
                    .push(format!("Service {}/{} {verb} be rejected: {}", key.0, key.1, rejected.reason));
                let mut finding = rejected.finding();
                if matches!(rejected.refusal, Refusal::PoolRequired(UnmetRequirement::Missing { .. })) {
                    finding = adjust_severity(snapshot, &id, Absent::Pool, finding);
                }
                snapshot.related.report(id, finding);
                if before.is_some() {
                    continue;
                }
                // The rejected Service is kept in the snapshot, so that its other mistakes are reported in the same run.
                snapshot.related.rejected.insert(key.clone());
                service_api::service::default(&mut manifest);
                manifest
                    .spec
                    .get_or_insert_default()
                    .ip_families
                    .get_or_insert_with(|| vec!["IPv4".to_owned()]);
                manifest
            }
        };
        if let Err(error) =
            serde_json::to_vec(&stored).and_then(|json| snapshot.add(ObjectKind::Services, &json))
        {
            applied.notes.push(format!("Service {}/{}: {error}", key.0, key.1));
        }
        snapshot.index.forget_assumed_nodes(&key.0, &key.1);
        snapshot.related.changed.insert(key);
    }
    waiting
}

/// The finding for a workload whose selector the API server would reject.
fn selector_error(snapshot: &Snapshot, id: &ObjectId, workload: &Workload) -> Option<Finding> {
    let selector = workload.selector.as_ref()?;
    if !selects(selector, &workload.labels) {
        return Some(rejection(
            &id.kind,
            "spec.template.metadata.labels: `selector` does not match template `labels`",
        ));
    }
    let stored = snapshot.related.templates.get(id)?.selector.as_ref()?;
    (stored != selector)
        .then(|| rejection(&id.kind, "spec.selector: field is immutable").with_fix(Fix::Recreate))
}

/// The pods that a workload already has. A pod counts if it has the workload's labels and a name that the workload would generate.
fn existing_pods<'a>(
    snapshot: &'a Snapshot,
    id: &ObjectId,
    workload: &Workload,
) -> Vec<(&'a Arc<Pod>, &'a Labels)> {
    /// A workload name that is longer than this is truncated in the names of its pods.
    const LONG_NAME: usize = 47;
    let Some(in_namespace) = snapshot.index.namespace(&id.key.0) else { return Vec::new() };
    let name = id.key.1.as_str();
    if id.kind == "Pod" {
        return in_namespace.pods.get(name).into_iter().collect();
    }
    let suffixes = if matches!(id.kind.as_str(), "StatefulSet" | "DaemonSet" | "ReplicaSet") { 1 } else { 2 };
    let has_generated_name = |pod: &str| match name.get(..LONG_NAME) {
        Some(prefix) => pod.starts_with(prefix),
        None => pod
            .strip_prefix(name)
            .is_some_and(|rest| rest.starts_with('-') && rest.matches('-').count() <= suffixes),
    };
    let matches = |labels: &Labels| match &workload.selector {
        Some(selector) => selects(selector, labels),
        None => labels.contain_all(&workload.labels),
    };
    let sets = in_namespace.pods.by_labels().filter(|(labels, _)| matches(labels));
    let pods = sets.flat_map(|(labels, pods)| pods.map(move |pod| (pod, labels)));
    pods.filter(|(pod, _)| !pod.finished && has_generated_name(&pod.name)).collect()
}

/// Returns the names of the pods to delete, and the number of pods to start (`None` for one pod per node).
///
/// The whole result is `None` if the workload's pods stay as they are.
fn rollout(snapshot: &Snapshot, id: &ObjectId, workload: &Workload) -> Option<(Vec<Text>, Option<usize>)> {
    let pods = existing_pods(snapshot, id, workload);
    let is_scaled_externally = workload.replicas == Some(0) && snapshot.related.scaled_by_others.contains(id);
    if pods.is_empty() {
        return Some((Vec::new(), if is_scaled_externally { Some(1) } else { workload.replicas }));
    }
    let replicas =
        if workload.autoscaled || is_scaled_externally { Some(pods.len()) } else { workload.replicas };
    let namespace = Text::from(id.key.0.as_str());
    let same_template = snapshot.related.templates.get(id).is_none_or(|old| old.labels == workload.labels);
    let is_current = |(pod, labels): &(&Arc<Pod>, &Labels)| {
        pod.ready
            && labels.contain_all(&workload.labels)
            && snapshot.ports_of(&namespace, pod) == workload.ports
            && snapshot.profile_of(&namespace, pod).is_none_or(|profile| profile.includes(&workload.profile))
    };
    let unchanged = same_template && replicas == Some(pods.len()) && pods.iter().all(is_current);
    (workload.rolls_out && !unchanged)
        .then(|| (pods.iter().map(|(pod, _)| Arc::clone(&pod.name)).collect(), replicas))
}

fn simulate_pods(snapshot: &mut Snapshot, workloads: &BTreeMap<ObjectId, Workload>, notes: &mut Vec<String>) {
    let mut rollouts = Vec::new();
    for (id, workload) in workloads {
        if let Some(rejected) = selector_error(snapshot, id, workload) {
            snapshot.related.report(id.clone(), rejected);
            if snapshot.related.templates.contains_key(id) {
                continue;
            }
        }
        rollouts.extend(rollout(snapshot, id, workload).map(|rollout| (id, workload, rollout)));
        snapshot.related.templates.insert(id.clone(), workload.template());
        snapshot.related.has_templates = true;
    }
    if rollouts.is_empty() {
        return;
    }
    let (all_nodes, schedulable) = (ensure_nodes(snapshot, notes), schedulable_nodes(snapshot));
    // One entry for each IP family of the pods: false for IPv4 and true for IPv6.
    let families: &[bool] = if snapshot.services.values().any(needs_ipv6)
        || snapshot.families().is_some_and(service_allocators::ClusterFamilies::is_dual)
    {
        &[false, true]
    } else {
        &[false]
    };
    let first = snapshot.related.predicted_pods.len();
    let (mut number, mut endpoints, mut fields) = (first, 0, 0);
    for (id, workload, (old, replicas)) in &rollouts {
        let (namespace, description) = snapshot.index.names(&id.key.0, &format!("{} {}", id.kind, id.key.1));
        let mut was_ready = old.is_empty();
        for name in old {
            let fact = snapshot.index.delete_pod(&namespace, name);
            snapshot.mark_changed(&fact);
            was_ready |= fact.change.old.is_some_and(|pod| pod.ready);
        }
        if !was_ready {
            let message = "None of the current pods is ready. Their replacements may fail in the same way.";
            snapshot.related.report(ObjectId::clone(id), Code::PodsNotReady.warning(message));
        }
        let nodes = if id.kind == "DaemonSet" || schedulable.is_empty() { &all_nodes } else { &schedulable };
        let wanted = replicas.unwrap_or(nodes.len());
        for replica in 0..wanted {
            // `MAX_PODS` is checked again here, because DaemonSets and stored workloads were not counted when the input was read.
            if replica > 0
                && (number >= MAX_PODS || endpoints >= MAX_ENDPOINTS || fields >= MAX_LABELS_AND_PORTS)
            {
                notes.push(format!("size limit reached: {description} gets {replica} of {wanted} pods"));
                break;
            }
            fields += workload.labels.iter().len() + workload.ports.len();
            let ordinal = workload.first_ordinal + replica;
            let mut name =
                if id.kind == "Pod" { id.key.1.clone() } else { format!("{}-{ordinal}", id.key.1) };
            if snapshot
                .index
                .namespace(&namespace)
                .is_some_and(|in_namespace| in_namespace.pods.get(&name).is_some())
            {
                name = format!("{name}-sim{number}");
            }
            let mut pod = workload.pod(id, &name, ordinal);
            start_on_node(&mut pod, &name, &nodes[number % nodes.len()], number, families);
            if let Ok(wire) = PodWire::deserialize(&pod) {
                endpoints += snapshot.predict_pod(&wire, &description);
            }
            let key = (Arc::clone(&namespace), Text::from(name));
            snapshot.related.first_replicas.extend((replica == 0).then(|| key.clone()));
            snapshot.related.profiles.insert(key, Arc::clone(&workload.profile));
            number += 1;
        }
    }
    let names = listed(rollouts.iter().map(|(id, ..)| &id.key.1));
    notes.push(format!("simulating {} for {names}", counted(number - first, "ready pod")));
}

/// Returns the names of all nodes, after adding simulated nodes if there are none.
fn ensure_nodes(snapshot: &mut Snapshot, notes: &mut Vec<String>) -> Vec<Text> {
    if snapshot.index.nodes.is_empty() {
        notes.push(format!("the input has no Nodes; simulating {0} in {0} zones", ZONES.len()));
        snapshot.related.predicted_nodes = true;
        for (number, zone) in (1..).zip(ZONES) {
            let wire = NodeWire::deserialize(&node(&format!("node-{number}"), zone, 4000));
            snapshot.index.apply_node(&wire.unwrap_or_default());
        }
    }
    let mut names: Vec<Text> = snapshot.index.nodes.keys().cloned().collect();
    names.sort();
    names
}

/// The sorted names of the nodes that accept new pods.
pub(crate) fn schedulable_nodes(snapshot: &Snapshot) -> Vec<Text> {
    let mut names: Vec<Text> = snapshot.index.nodes.keys().cloned().collect();
    names.retain(|name| snapshot.related.pools.nodes.get(&**name).is_none_or(Node::is_schedulable));
    names.sort();
    names
}
