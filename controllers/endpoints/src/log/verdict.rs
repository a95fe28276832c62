//! Decides whether a Service is up. The log states this verdict, and its readers only list it. This module does no I/O.

use std::sync::Arc;

use service_api::keys::{MANAGED_BY, MIRROR_MANAGER};
use service_controller::report::format::{ServiceState, Verdict};

use crate::cache::Index;
use crate::cache::verdict::EndpointRules;
use crate::objects::{AddressType, Endpoint, Service, ServicePort, Slice, TargetPort};

/// Everything that decides the state of a Service, apart from the slices of one controller. The log and the gauge both use it.
pub(super) struct Judge<'a> {
    pub(super) service: &'a Service,
    /// The resource version of the Service's last change, if that came during a port mismatch.
    pub(super) changed_during_mismatch: Option<u64>,
    /// The slices of the other controller, which is the EndpointSlice or the mirroring controller.
    pub(super) other_slices: Vec<Arc<Slice>>,
    /// Whether a slice of any other manager has a ready endpoint.
    pub(super) has_external_endpoint: bool,
    /// Says whether an endpoint serves only because it is kept during a node disruption.
    pub(super) is_kept: Box<dyn Fn(&Endpoint) -> bool + 'a>,
}

impl Judge<'_> {
    /// The state of each IP family.
    pub(super) fn states(&self, own_slices: &[Arc<Slice>]) -> Vec<(AddressType, ServiceState)> {
        let slices = [own_slices, &self.other_slices].concat();
        let state = |family| match self.state_in(family, &slices) {
            ServiceState::Down | ServiceState::NoneServing | ServiceState::PortMismatch
                if self.has_external_endpoint =>
            {
                ServiceState::External
            }
            state => state,
        };
        self.service.slice_families().iter().map(|&family| (family, state(family))).collect()
    }

    pub(super) fn verdict(&self, own_slices: &[Arc<Slice>]) -> Verdict {
        let service = self.service;
        if service.external_name {
            return ServiceState::External.into();
        }
        // In a foreground deletion, the garbage collector deletes the slices first.
        let has_slices = !own_slices.is_empty() || !self.other_slices.is_empty();
        if service.deleting && !has_slices && !self.has_external_endpoint {
            return ServiceState::Deleted.into();
        }
        let states = self.states(own_slices).into_iter();
        // The API server gives both IP families to a headless Service without a selector, whichever addresses its endpoints have.
        let needs_one_family = service.families.is_empty() || (service.headless && !service.selects_pods());
        let verdict = if needs_one_family {
            states.map(|(_, state)| state).min().map(Verdict::from)
        } else {
            let is_dual_stack = service.families.len() > 1;
            Verdict::worst_of(
                states.map(|(family, state)| (family.family().filter(|_| is_dual_stack), state)),
            )
        };
        verdict.unwrap_or_default()
    }

    fn state_in(&self, family: AddressType, slices: &[Arc<Slice>]) -> ServiceState {
        let service = self.service;
        let ready = || endpoints_in(slices, family).filter(|endpoint| endpoint.is_ready());
        let is_served = |port| {
            slices_in(slices, family)
                .any(|slice| self.has_port(slice, port) && slice.endpoints.iter().any(Endpoint::is_ready))
        };
        if kept_in(family, service, slices, &self.is_kept) > 0 {
            ServiceState::Kept
        } else if ready().next().is_none() {
            ServiceState::Down
        } else if ready().all(|endpoint| endpoint.serving == Some(false)) {
            ServiceState::NoneServing
        } else if service.headless || service.ports.iter().all(is_served) {
            // The name of a headless Service resolves to its endpoints, whichever ports they have.
            ServiceState::Up
        } else {
            ServiceState::PortMismatch
        }
    }

    /// Proxies match the port of a slice by its name and protocol.
    ///
    /// The slices of pods follow the Service's ports, and omit only a named `targetPort` that the pods lack. Any other difference means that
    /// a change has reached only one of the two watches. A slice that is older than the change cannot end a mismatch, however.
    fn has_port(&self, slice: &Slice, port: &ServicePort) -> bool {
        let service = self.service;
        let is_outdated = self.changed_during_mismatch.is_some_and(|version| slice.version < version);
        let may_be_omitted =
            matches!(port.target, TargetPort::Name(_)) && slice.ports.iter().len() < service.ports.len();
        let is_mirror = || slice.labels.get(MANAGED_BY).is_some_and(|manager| **manager == *MIRROR_MANAGER);
        (service.selects_pods() && !may_be_omitted && !is_outdated && !is_mirror())
            || slice.ports.iter().any(|other| other.name == port.name && other.protocol == port.protocol)
    }
}

/// The number of kept endpoints if they get all traffic of an IP family, and otherwise 0.
pub(crate) fn kept_in(
    family: AddressType,
    service: &Service,
    slices: &[Arc<Slice>],
    is_kept: &dyn Fn(&Endpoint) -> bool,
) -> usize {
    let usable =
        slices_in(slices, family).filter(|slice| !slice.ports.is_empty() || service.ports.is_empty());
    let mut serving =
        usable.flat_map(|slice| slice.endpoints.iter()).filter(|endpoint| endpoint.serving == Some(true));
    serving.try_fold(0, |count, endpoint| is_kept(endpoint).then_some(count + 1)).unwrap_or(0)
}

/// Whether an endpoint that serves does so only because it is kept, or although its Node is silent.
pub(crate) fn can_be_kept(index: &Index, rules: &EndpointRules<'_>, endpoint: &Endpoint) -> bool {
    let pod = endpoint.pod().zip(index.namespace(&rules.service.namespace));
    pod.and_then(|(pod, objects)| objects.pods.pod_of(&rules.service.name, pod)).is_some_and(|pod| {
        rules.can_be_kept(pod) || pod.node.as_deref().is_some_and(|node| index.is_silent(node))
    })
}

fn slices_in(slices: &[Arc<Slice>], family: AddressType) -> impl Iterator<Item = &Arc<Slice>> {
    slices.iter().filter(move |slice| !slice.deleting && slice.family == family)
}

pub(super) fn endpoints_in(slices: &[Arc<Slice>], family: AddressType) -> impl Iterator<Item = &Endpoint> {
    slices_in(slices, family).flat_map(|slice| slice.endpoints.iter())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[rstest::rstest]
    #[case(json!({}), json!({}), "up")]
    #[case(json!({}), json!({"endpoints": []}), "down")]
    #[case(json!({}), json!({"addressType": "IPv6"}), "down")]
    #[case(json!({}), json!({"endpoints": [{"conditions": {"ready": false, "serving": true}}]}), "down")]
    #[case(json!({}), json!({"endpoints": [{"conditions": {"ready": true, "serving": false}}]}), "none-serving")]
    #[case(json!({}), json!({"endpoints": [{"conditions": {"ready": false, "serving": true}, "hostname": "kept"}]}), "kept")]
    #[case(json!({"type": "ExternalName"}), json!({"endpoints": []}), "external")]
    #[case(json!({"ipFamilies": ["IPv4", "IPv6"]}), json!({}), "down in IPv6")]
    #[case(json!({"ipFamilies": ["IPv4", "IPv6"], "clusterIP": "None"}), json!({"ports": []}), "up")]
    #[case(json!({}), json!({"ports": [{"name": "renamed"}]}), "port-mismatch")]
    #[case(json!({}), json!({"ports": [{"name": "sql", "protocol": "UDP"}]}), "port-mismatch")]
    #[case(json!({"selector": {"a": "b"}}), json!({"ports": []}), "port-mismatch")]
    #[case(json!({"selector": {"a": "b"}}), json!({"ports": [{"name": "renamed"}]}), "up")]
    #[case(json!({"selector": {"a": "b"}}), json!({"ports": [{}], "metadata": {"labels": {MANAGED_BY: MIRROR_MANAGER}}}), "port-mismatch")]
    fn a_service_is_judged_by_its_slices(#[case] spec: Value, #[case] slice: Value, #[case] expected: &str) {
        let merge = |mut base: Value, changes: Value| {
            base.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            base
        };
        let spec =
            merge(json!({"ipFamilies": ["IPv4"], "ports": [{"name": "sql", "targetPort": "db"}]}), spec);
        let slice =
            merge(json!({"addressType": "IPv4", "ports": [{"name": "sql"}], "endpoints": [{}]}), slice);
        let shared = &mut Index::default().shared;
        let service = Service::read(&from_value(json!({"spec": spec})).unwrap(), shared);
        let slices = [Arc::new(Slice::read(from_value(slice).unwrap(), shared))];
        let verdict = |has_external_endpoint| {
            let is_kept = Box::new(|endpoint: &Endpoint| endpoint.hostname.is_some());
            Judge {
                service: &service,
                changed_during_mismatch: None,
                other_slices: Vec::new(),
                has_external_endpoint,
                is_kept,
            }
            .verdict(&slices)
        };
        assert_eq!(verdict(false).to_string(), expected);
        let with_external = verdict(true).state;
        assert!(with_external.is_ordinary() || expected == "kept", "{with_external:?}");
    }

    #[rstest::rstest]
    #[case(9, "port-mismatch")]
    #[case(11, "up")]
    fn only_a_slice_that_is_newer_than_the_service_ends_a_mismatch(
        #[case] version: u64,
        #[case] expected: &str,
    ) {
        let spec = json!({"ipFamilies": ["IPv4"], "selector": {"a": "b"}, "ports": [{"name": "sql", "targetPort": 5432}]});
        let metadata = json!({"resourceVersion": version.to_string()});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": [{"name": "other"}], "endpoints": [{}]});
        let shared = &mut Index::default().shared;
        let judge = Judge {
            service: &Service::read(&from_value(json!({"spec": spec})).unwrap(), shared),
            changed_during_mismatch: Some(10),
            other_slices: Vec::new(),
            has_external_endpoint: false,
            is_kept: Box::new(|_| false),
        };
        let slices = [Arc::new(Slice::read(from_value(slice).unwrap(), shared))];
        assert_eq!(judge.verdict(&slices).to_string(), expected);
    }
}
