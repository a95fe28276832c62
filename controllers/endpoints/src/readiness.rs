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
    Entry, NO_READY_ENDPOINT, Readiness, print_entries, print_newest, print_readiness, reason,
};
use service_controllers_runtime::report::look::ReconcileId;
use service_controllers_runtime::report::reconcile::EndpointChanges;

use crate::logged::{Kept, Outage};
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
        let kept = self.keys.get(key).map(|state| &state.kept);
        publishes.then(|| print_readiness(&count(service, slices, kept)))
    }

    /// Sets the fields of a line that count endpoints and pods. Call [`Self::waiting_pods`] first, which records whether there is an outage.
    pub(crate) fn add_counts(&self, key: &Key, slices: &[Arc<Slice>], line: &mut EndpointChanges) {
        line.readiness = self.describe_readiness(key, slices);
        let Some(outage) = self.keys.get(key).and_then(|state| state.logged.outage.as_ref()) else { return };
        let endpoints = outage.families.iter().flat_map(|family| endpoints_in(slices, *family));
        let serving = endpoints.filter(|endpoint| endpoint.serving == Some(true)).count();
        line.serving = (serving > 0).then_some(serving);
        line.selected = Some(unfinished_pods(&self.index, key).count());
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
        let service =
            service.filter(|service| key.controller == Controller::Slices && service.selects_pods());
        let families = service.map(|service| families_in_outage(service, slices)).unwrap_or_default();
        let Some(service) = service.filter(|_| !families.is_empty()) else {
            *outage = None;
            return None;
        };
        let mut pods = unfinished_pods(&self.index, key).peekable();
        if pods.peek().is_none() {
            // The next pod is logged whatever its reason is, because it ends the time without pods.
            *outage = Some(Box::new(Outage::new(families)));
            return None;
        }
        outage.take_if(|outage| outage.families != families);
        let outage = outage.get_or_insert_with(|| Box::new(Outage::new(families)));
        for reason in logged {
            outage.add_reason(reason);
        }
        let pods: Vec<&Pod> = if outage.selector == service.selector {
            // The watch logs only unready pods. A ready pod can be waiting too, if it lacks the IP family.
            pods.filter(|pod| pod.ready && !pod.terminating).take(1).collect()
        } else {
            outage.selector.clone_from(&service.selector);
            pods.collect()
        };
        let entries: Vec<String> =
            pods.into_iter().filter_map(|pod| describe_waiting(&self.index, service, pod, outage)).collect();
        (!entries.is_empty())
            .then(|| print_entries(&entries.iter().map(String::as_str).collect::<Vec<_>>(), 0))
    }

    /// After a reconcile that wrote nothing, logs the waiting pods, or an outage that this process has not logged yet.
    pub(crate) fn log_waiting_pods(&mut self, key: &Key, id: ReconcileId) {
        let slices = self.slices(key);
        let was_logged = self.keys.get(key).is_some_and(|state| state.logged.outage.is_some());
        let waiting = self.waiting_pods(key, &slices, &[]);
        if waiting.is_some() || !was_logged {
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
                self.log_outage(&key, None, Some(waiting));
            }
        }
    }

    fn log_outage(&self, key: &Key, id: Option<ReconcileId>, waiting: Option<String>) {
        let slices = self.slices(key);
        let service = self.index.service(&key.namespace, &key.name).filter(|service| service.selects_pods());
        if service.is_some_and(|service| !families_in_outage(service, &slices).is_empty()) {
            let mut line = EndpointChanges::default();
            self.add_counts(key, &slices, &mut line);
            line.newest = Some(print_newest(newest_version(&slices), newest_version(&slices)));
            line.waiting = waiting;
            line.log(key, id, NO_READY_ENDPOINT);
        }
    }
}

/// The highest resource version of these slices, or 0 if there are none.
pub(crate) fn newest_version(slices: &[Arc<Slice>]) -> u64 {
    slices.iter().map(|slice| slice.version).max().unwrap_or(0)
}

fn endpoints_in(slices: &[Arc<Slice>], family: AddressType) -> impl Iterator<Item = &Endpoint> {
    let slices = slices.iter().filter(move |slice| !slice.deleting && slice.family == family);
    slices.flat_map(|slice| slice.endpoints.iter())
}

/// The IP families without a ready endpoint. If a Service names no family, an endpoint of either family is enough.
fn families_in_outage(service: &Service, slices: &[Arc<Slice>]) -> Vec<AddressType> {
    let is_down = |family: &AddressType| !endpoints_in(slices, *family).any(Endpoint::is_ready);
    if service.families.is_empty() && !service.slice_families().iter().all(is_down) {
        return Vec::new();
    }
    service.slice_families().iter().copied().filter(is_down).collect()
}

/// The selected pods. Finished pods remain until they are garbage collected, but did not cause the outage.
fn unfinished_pods<'a>(index: &'a Index, key: &'a Key) -> impl Iterator<Item = &'a Pod> {
    let pods =
        index.namespace(&key.namespace).into_iter().flat_map(|objects| objects.pods.pods_of(&key.name));
    pods.map(Arc::as_ref).filter(|pod| !pod.finished)
}

/// The reason for a pod that cannot end an outage that affects only one IP family of a dual-stack Service.
fn missing_address(service: &Service, pod: &Pod, outage: &Outage) -> Option<String> {
    let [family] = outage.families[..] else { return None };
    let is_missing =
        service.families.len() > 1 && pod.can_be_endpoint() && !pod.ips.iter().any(|ip| family.holds(ip));
    let reason = if family == AddressType::IPv4 { reason::NO_IPV4 } else { reason::NO_IPV6 };
    is_missing.then(|| reason.to_owned())
}

fn describe_waiting(index: &Index, service: &Service, pod: &Pod, outage: &mut Outage) -> Option<String> {
    // A pod that only waits for its readiness probe is logged as `NOT_READY`. Otherwise the log would suggest that an earlier reason, such
    // as ContainerCreating, still applies.
    let awaits_probe = pod.can_be_endpoint() && !pod.ready && !pod.terminating;
    let reason = missing_address(service, pod, outage)
        .or_else(|| index.why_waiting(service, pod))
        .or_else(|| awaits_probe.then(|| NOT_READY.to_owned()));
    let reason = reason.filter(|reason| outage.add_reason(reason))?;
    let address = pod.ips.first().map(ToString::to_string);
    Some(Entry::new(&pod.name, Some(&reason), address.as_deref(), pod.node.as_deref()).to_string())
}

/// Counts the endpoints of each IP family.
fn count(service: &Service, slices: &[Arc<Slice>], kept: Option<&Kept>) -> Vec<Readiness> {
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
        counts.kept = kept.map_or(0, |kept| kept.count(family));
        counts.is_mirrored = !service.selects_pods();
        counts
    });
    named.collect()
}
