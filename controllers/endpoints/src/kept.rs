//! Reports the endpoints that are kept during a node disruption. [`EndpointRules`] decides which those are.
//!
//! Their pods may really be dead, so the Service must not look healthy: it gets a log line, a warning Event and a place in a gauge.

use service_controllers_runtime::reconcile::Attempt;
use service_controllers_runtime::report::format::{KEEPING_ENDPOINTS, STOPPED_KEEPING, print_newest};

use crate::cache::{AddressType, Endpoint};
use crate::controller::{Controller, Key};
use crate::index::Index;
use crate::keys::KEEP_ENDPOINTS;
use crate::readiness::newest_version;
use crate::report::note::Note;
use crate::state::State;
use crate::verdict::EndpointRules;

const TARGET: &str = Controller::Slices.names().target;

/// Warns of kept endpoints, and of an invalid annotation.
pub(crate) fn warn(attempt: &Attempt, index: &Index, rules: &EndpointRules<'_>) {
    let service = rules.service;
    let warn = |reason, message| attempt.warn(Note::on(service, Controller::Slices, reason, message), ());
    if let Some(pod) = rules.kept().iter().find_map(|(_, pods)| pods.first()) {
        let (name, node) = (&pod.name, pod.node.as_deref().unwrap_or_default());
        warn(
            "EndpointsKept",
            format!(
                "No pod is known to be ready, so traffic still goes to pods whose kubelets have stopped reporting, such as Pod {name} \
                 on Node {node}. They may be dead; repair or delete their Nodes"
            ),
        );
    }
    let details = index.service_details(&service.namespace, &service.name);
    if index.options.keep_during_node_disruption
        && details.is_some_and(|details| matches!(details.keep_endpoints, Some(Err(_))))
    {
        warn(
            "InvalidKeepEndpoints",
            format!(
                "The annotation {KEEP_ENDPOINTS} must be \"true\" or \"false\"; until then, no endpoint is kept"
            ),
        );
    }
}

/// Counts the Services whose endpoints are kept.
pub(crate) fn count_services(state: &State) -> usize {
    let index = &state.index;
    let node_exists = |node: &str| state.may_lack_nodes() || index.nodes.contains_key(node);
    let services = index.namespaces.values().flat_map(|namespace| namespace.services.values());
    services
        .filter(|service| !EndpointRules::with_nodes(index, service, node_exists).kept().is_empty())
        .count()
}

impl State {
    /// Logs that a stored plan began or stopped keeping endpoints. Either can happen without a write, as in a Service with one pod.
    pub(crate) fn log_kept_endpoints(&mut self, attempt: &Attempt, has_writes: bool) {
        let key = attempt.key();
        let kept = &mut self.key_state(key).kept;
        let is_kept = kept.is_planned();
        if std::mem::replace(&mut kept.is_logged, is_kept) == is_kept {
            return;
        }
        let slices = self.slices(key);
        let endpoints = self.describe_readiness(key, &slices);
        // The line about the writes has their versions.
        let newest = (!has_writes).then(|| print_newest(newest_version(&slices), newest_version(&slices)));
        let (controller, namespace, service) = (key.controller.name(), &*key.namespace, &*key.name);
        let id = attempt.id().to_string();
        if is_kept {
            tracing::warn!(target: TARGET, controller, namespace, service, endpoints, newest, id, "{KEEPING_ENDPOINTS}");
        } else {
            tracing::info!(target: TARGET, controller, namespace, service, endpoints, newest, id, "{STOPPED_KEEPING}");
        }
    }

    /// Whether the stored slices send all traffic of an IP family to kept endpoints.
    pub(crate) fn depends_on_kept_endpoints(&self, key: &Key) -> bool {
        let Some(namespace) = self.index.namespace(&key.namespace) else { return false };
        let Some(service) = namespace.services.get(&key.name) else { return false };
        let rules = EndpointRules::new(&self.index, service);
        let is_kept = |endpoint: &Endpoint| {
            let pod = endpoint.pod().and_then(|pod| namespace.pods.pod_of(&key.name, pod));
            pod.is_some_and(|pod| rules.can_be_kept(pod))
        };
        let slices = self.slices(key);
        let serving = |family: AddressType| {
            let usable = slices.iter().filter(move |slice| {
                slice.family == family && (!slice.ports.is_empty() || service.ports.is_empty())
            });
            usable.flat_map(|slice| slice.endpoints.iter()).filter(|endpoint| endpoint.serving == Some(true))
        };
        let mut families = service.slice_families().iter();
        families.any(|family| serving(*family).next().is_some() && serving(*family).all(is_kept))
    }
}
