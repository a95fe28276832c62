//! Ready endpoints on Nodes that are silent or not ready.
//!
//! The node lifecycle controller marks the pods of a Node as unready only when it sees the Node's condition Ready change from True to
//! another status. If the kubelet itself reports False and then stops, the pods stay ready until they are evicted. Endpoints also stay
//! ready if their Service has `publishNotReadyAddresses`, or if their EndpointSlice is managed manually.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use service_endpoints::objects::{Service, Slice, SliceManager};

use super::Case;
use crate::explain::code::Code;
use crate::explain::details::ForeignSlice;
use crate::explain::finding::Finding;
use crate::explain::related::ObjectId;
use crate::explain::report::PodState;
use crate::explain::snapshot::Snapshot;
use crate::verdict::EndpointRules;
use crate::words::{counted, listed};

/// Kubernetes marks the pods of a silent Node as unready within this time, so an older Event about them is outdated.
const SILENCE_SECONDS: i64 = 60;

/// A ready endpoint on a Node that is not ready.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AffectedEndpoint {
    /// The name of the endpoint's pod, or the endpoint's address if it has no pod.
    endpoint: String,
    node_failure: String,
}

/// The finding for a Service. The endpoints are taken from the Service's pods if the pods are known, and otherwise from its slices.
pub(super) fn check(case: &Case<'_, '_>) -> Option<Finding> {
    let (snapshot, (namespace, name)) = (case.snapshot, case.key);
    let in_namespace = snapshot.index.namespace(namespace).filter(|_| !case.service.external_name)?;
    if let Some(kept) = kept_endpoints(snapshot, case.service) {
        return Some(kept);
    }
    let mut affected = Vec::new();
    let (mut ready_pods, mut on_silent_nodes) = (0, 0);
    if case.service.selects_pods() && snapshot.knows_state_of_pods(case.service) {
        let ready = case.explanation.pods.iter().filter(|pod| pod.state == PodState::Ready);
        affected.extend(ready.filter_map(|verdict| {
            let (pod, _) = in_namespace.pods.get(&verdict.name)?;
            ready_pods += 1;
            let node_failure = snapshot.node_failure_of(&case.service.namespace, pod)?;
            on_silent_nodes +=
                usize::from(pod.node.as_deref().is_some_and(|node| snapshot.index.is_silent(node)));
            Some(AffectedEndpoint { endpoint: verdict.name.clone(), node_failure })
        }));
    } else {
        for manager in [SliceManager::Slices, SliceManager::Mirrors] {
            affected.extend(
                in_namespace
                    .slices_of(manager, name)
                    .iter()
                    .flat_map(|slice| affected_in_slice(snapshot, slice)),
            );
        }
    }
    let names = snapshot.foreign_by_service.get(case.key).into_iter().flatten();
    let foreign = names.filter_map(|slice| snapshot.foreign.get(&(namespace.clone(), slice.clone())));
    affected.extend(
        foreign
            .filter(|slice| slice.service == *name)
            .flat_map(|slice| affected_in_foreign_slice(snapshot, slice)),
    );
    if on_silent_nodes > 0 {
        return Some(
            Code::EndpointsOnSilentNode.problem_if(on_silent_nodes == ready_pods, describe(affected)),
        );
    }
    finding(affected).or_else(|| recent_silence(case).filter(|_| ready_pods > 0))
}

/// The finding for a user who may not read the Nodes or their Events. The Service's own Event does not show when the silence ends.
fn recent_silence(case: &Case<'_, '_>) -> Option<Finding> {
    let code = Code::EndpointsOnSilentNode;
    let event = case.snapshot.last_warning(&ObjectId::service(case.key))?;
    let age = case.lookup.now - event.time.parse::<Timestamp>().ok()?.as_second();
    (event.reason == code.name() && age.abs() <= SILENCE_SECONDS && !case.snapshot.knows_silent_nodes())
        .then(|| code.warning(format!("Reported at {}: {}.", event.time, event.message)))
}

/// The finding for a Service whose endpoints are kept during a node disruption. It is a problem, because no pod is known to work.
pub(in crate::explain) fn kept_endpoints(snapshot: &Snapshot, service: &Service) -> Option<Finding> {
    let rules = EndpointRules::new(&snapshot.index, service);
    let (family, pods) = rules.kept().first()?;
    let is_partial = rules.kept().len() < service.slice_families().len();
    let scope = if is_partial { format!(" in {}", family.name()) } else { String::new() };
    Some(Code::EndpointsKept.problem(format!(
        "No pod of Service {} is known to be ready{scope}. Its traffic still goes to {} ({}), which may be dead: the kubelet has stopped reporting on {}.",
        service.name,
        counted(pods.len(), "pod"),
        listed(pods.iter().map(|pod| &pod.name)),
        listed(pods.iter().filter_map(|pod| pod.node.as_ref()))
    )))
}

/// The finding for a slice of the EndpointSlice controller or of the mirroring controller.
pub(in crate::explain) fn of_slice(snapshot: &Snapshot, slice: &Slice) -> Option<Finding> {
    finding(affected_in_slice(snapshot, slice))
}

/// The finding for a slice that a user or another controller wrote.
pub(in crate::explain) fn of_foreign_slice(snapshot: &Snapshot, slice: &ForeignSlice) -> Option<Finding> {
    finding(affected_in_foreign_slice(snapshot, slice))
}

fn affected_in_slice(snapshot: &Snapshot, slice: &Slice) -> Vec<AffectedEndpoint> {
    let ready = slice.endpoints.iter().filter(|endpoint| endpoint.is_ready());
    let affected = ready.filter_map(|endpoint| {
        let node_failure = snapshot.node_failure(endpoint.node.as_deref()?)?;
        let address = endpoint.addresses.first()?;
        Some(AffectedEndpoint {
            endpoint: endpoint.pod().map_or_else(|| address.to_string(), ToString::to_string),
            node_failure,
        })
    });
    affected.collect()
}

fn affected_in_foreign_slice(snapshot: &Snapshot, slice: &ForeignSlice) -> Vec<AffectedEndpoint> {
    let affected = slice.ready_on_nodes.iter().filter_map(|(address, node)| {
        Some(AffectedEndpoint { endpoint: address.clone(), node_failure: snapshot.node_failure(node)? })
    });
    affected.collect()
}

/// Builds the finding. It is only a warning, because the containers of a Node often keep running when the Node's kubelet fails.
fn finding(affected: Vec<AffectedEndpoint>) -> Option<Finding> {
    (!affected.is_empty()).then(|| Code::NodeNotReady.warning(describe(affected)))
}

fn describe(affected: Vec<AffectedEndpoint>) -> String {
    // A dual-stack pod is in two slices, so remove the duplicates.
    let affected = BTreeSet::from_iter(affected);
    format!(
        "Traffic to {} ({}) may be lost: {}.",
        counted(affected.len(), "ready endpoint"),
        listed(affected.iter().map(|entry| &entry.endpoint)),
        listed(affected.iter().map(|entry| &entry.node_failure))
    )
}
