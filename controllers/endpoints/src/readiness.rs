//! Builds the log fields that say how many of a Service's endpoints are ready. If none is ready, the log also names the waiting pods, which
//! are the selected pods that are not ready endpoints yet.
//!
//! The reason why a pod is waiting can change although no endpoint changes. The handler of the pod's watch event therefore logs the new
//! reason, and no reconcile is needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use service_controllers_runtime::cache::{AddressType, Endpoint, Pod, Service, Slice};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::{Index, NOT_READY};
use service_controllers_runtime::report::format::{
    Entry, NO_READY_ENDPOINT, Readiness, print_entries, print_newest, print_readiness,
};
use service_controllers_runtime::report::look::ReconcileId;
use service_controllers_runtime::report::reconcile::EndpointChanges;

use crate::logged::Outage;
use crate::state::State;
use crate::target_ports;

impl State {
    /// Returns the log field `endpoints`, which counts the ready endpoints in `slices`. Returns `None` if the controller in `key` does not
    /// publish the Service's endpoints.
    pub(crate) fn describe_readiness(&self, key: &Key, slices: &[Arc<Slice>]) -> Option<String> {
        let service = self.index.service(&key.namespace, &key.name)?;
        // If a Service has a selector, the EndpointSlice controller publishes its endpoints. Otherwise the mirroring controller does. If a
        // Service has neither a selector nor mirrored slices, any client may publish its endpoints.
        let publishes = match key.controller {
            Controller::Slices => service.selects_pods(),
            _ => !service.selects_pods() && !slices.is_empty(),
        };
        publishes.then(|| print_readiness(&count(service, slices)))
    }

    /// Records the start or the end of an outage, which is a period without ready endpoints. Returns the log field `waiting`, which
    /// says why pods are waiting. It omits the reasons that were already logged during this outage.
    ///
    /// `logged` has the reasons that the same log line already gives for the changed endpoints.
    pub(crate) fn waiting_pods(
        &mut self,
        key: &Key,
        slices: &[Arc<Slice>],
        logged: &[String],
    ) -> Option<String> {
        let outage = &mut self.keys.get_mut(key)?.logged.outage;
        let service = self.index.service(&key.namespace, &key.name);
        let Some(service) = service.filter(|service| {
            key.controller == Controller::Slices && service.selects_pods() && !has_ready_endpoint(slices)
        }) else {
            *outage = None;
            return None;
        };
        let outage = outage.get_or_insert_default();
        for reason in logged {
            outage.add_reason(reason);
        }
        if outage.selector == service.selector {
            return None;
        }
        outage.selector.clone_from(&service.selector);
        // Finished pods are skipped. They remain until they are garbage collected, but did not cause the outage.
        let pods = self.index.namespace(&key.namespace)?.pods.pods_of(&key.name).filter(|pod| !pod.finished);
        let entries: Vec<String> =
            pods.filter_map(|pod| describe_waiting(&self.index, service, pod, outage)).collect();
        (!entries.is_empty())
            .then(|| print_entries(&entries.iter().map(String::as_str).collect::<Vec<_>>(), 0))
    }

    /// Logs the waiting pods after a reconcile that wrote nothing.
    pub(crate) fn log_waiting_pods(&mut self, key: &Key, id: ReconcileId) {
        let slices = self.slices(key);
        if let Some(waiting) = self.waiting_pods(key, &slices, &[]) {
            self.log_outage(key, Some(id), waiting);
        }
    }

    /// Logs why a pod is waiting, for each of its Services that has no ready endpoint. A reason is logged only once during an outage.
    pub(crate) fn log_waiting_pod(&mut self, namespace: &str, name: &str) {
        let Some(objects) = self.index.namespace(namespace) else { return };
        let Some((pod, _)) = objects.pods.get(name) else { return };
        for service in objects.pods.services_of(name).iter().filter_map(|name| objects.services.get(name)) {
            let key = Key::new(Controller::Slices, &service.namespace, &service.name);
            if let Some(outage) = self.keys.get_mut(&key).and_then(|state| state.logged.outage.as_mut())
                && let Some(waiting) = describe_waiting(&self.index, service, pod, outage)
            {
                self.log_outage(&key, None, waiting);
            }
        }
    }

    fn log_outage(&self, key: &Key, id: Option<ReconcileId>, waiting: String) {
        let slices = self.slices(key);
        if !has_ready_endpoint(&slices) {
            let mut line = EndpointChanges::default();
            line.readiness = self.describe_readiness(key, &slices);
            line.newest = Some(print_newest(newest_version(&slices), newest_version(&slices)));
            line.waiting = Some(waiting);
            line.log(key, id, NO_READY_ENDPOINT);
        }
    }
}

/// The highest resource version of these slices, or 0 if there are none.
pub(crate) fn newest_version(slices: &[Arc<Slice>]) -> u64 {
    slices.iter().map(|slice| slice.version).max().unwrap_or(0)
}

fn has_ready_endpoint(slices: &[Arc<Slice>]) -> bool {
    slices.iter().any(|slice| !slice.deleting && slice.endpoints.iter().any(Endpoint::is_ready))
}

fn describe_waiting(index: &Index, service: &Service, pod: &Pod, outage: &mut Outage) -> Option<String> {
    // A pod that only waits for its readiness probe is logged as `NOT_READY`. Otherwise the log would suggest that an earlier reason, such
    // as ContainerCreating, still applies.
    let awaits_probe = pod.can_be_endpoint() && !pod.ready && !pod.terminating;
    let reason = index.why_waiting(service, pod).or_else(|| awaits_probe.then(|| NOT_READY.to_owned()));
    let reason = reason.filter(|reason| outage.add_reason(reason))?;
    let address = pod.ips.first().map(ToString::to_string);
    Some(Entry::new(&pod.name, Some(&reason), address.as_deref(), pod.node.as_deref()).to_string())
}

/// Counts the endpoints of each IP family.
fn count(service: &Service, slices: &[Arc<Slice>]) -> Vec<Readiness> {
    let has_named_ports = service.selects_pods() && !target_ports::all_by_number(service);
    let mut families: BTreeMap<AddressType, Readiness> = BTreeMap::new();
    // An IP family is listed even if a failed write has left it without a slice.
    if service.selects_pods() && service.families.len() > 1 {
        families.extend(service.families.iter().map(|family| (*family, Readiness::default())));
    }
    for slice in slices.iter().filter(|slice| !slice.deleting) {
        let counts = families.entry(slice.family).or_default();
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.is_ready()).count();
        counts.ready += ready;
        counts.total += slice.endpoints.len();
        if has_named_ports && slice.ports.iter().count() < service.ports.len() {
            // These endpoints lack one of the Service's named target ports.
            counts.lacking += ready;
        }
    }
    if families.is_empty() {
        return vec![Readiness::default()];
    }
    let has_several = families.len() > 1;
    let named = families.into_iter().map(|(family, mut counts)| {
        counts.family = has_several.then(|| family.name().to_owned());
        counts.is_mirrored = !service.selects_pods();
        counts
    });
    named.collect()
}
