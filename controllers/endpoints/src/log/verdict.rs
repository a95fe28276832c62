//! Decides whether a Service is up. The log states this verdict, and its readers only list it. This module does no I/O.

use std::sync::Arc;

use service_client::keys::{MANAGED_BY, MIRROR_MANAGER};
use service_controllers_runtime::cache::{AddressType, Endpoint, Service, ServicePort, Slice, TargetPort};
use service_controllers_runtime::index::Index;
use service_controllers_runtime::report::format::{ServiceState, Verdict};
use service_controllers_runtime::verdict::EndpointRules;

/// Judges a Service by the `slices` of the EndpointSlice and the mirroring controller.
///
/// `has_external_endpoint` is whether a slice of any other manager has a ready endpoint. `is_kept` says whether an endpoint serves only
/// because it is kept during a node disruption.
pub(super) fn judge(
    service: &Service,
    slices: &[Arc<Slice>],
    has_external_endpoint: bool,
    is_kept: &dyn Fn(&Endpoint) -> bool,
) -> Verdict {
    if service.external_name {
        return ServiceState::External.into();
    }
    // In a foreground deletion, the garbage collector deletes the slices first.
    if service.deleting && slices.is_empty() && !has_external_endpoint {
        return ServiceState::Deleted.into();
    }
    let families = service.slice_families().iter().map(|&family| {
        let state = match state_in(family, service, slices, is_kept) {
            ServiceState::Down | ServiceState::NoneServing | ServiceState::PortMismatch
                if has_external_endpoint =>
            {
                ServiceState::External
            }
            state => state,
        };
        (Some(family).filter(|_| service.families.len() > 1), state)
    });
    // The API server gives both IP families to a headless Service without a selector, whichever addresses its endpoints have.
    let needs_one_family = service.families.is_empty() || (service.headless && !service.selects_pods());
    let verdict = if needs_one_family {
        families.map(|(_, state)| state).min().map(Verdict::from)
    } else {
        Verdict::worst_of(families)
    };
    verdict.unwrap_or_default()
}

pub(super) fn state_in(
    family: AddressType,
    service: &Service,
    slices: &[Arc<Slice>],
    is_kept: &dyn Fn(&Endpoint) -> bool,
) -> ServiceState {
    let ready = || endpoints_in(slices, family).filter(|endpoint| endpoint.is_ready());
    let is_served = |port| {
        slices_in(slices, family)
            .any(|slice| has_port(service, slice, port) && slice.endpoints.iter().any(Endpoint::is_ready))
    };
    if kept_in(family, service, slices, is_kept) > 0 {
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
/// a change has reached only one of the two watches.
fn has_port(service: &Service, slice: &Slice, port: &ServicePort) -> bool {
    let may_be_omitted =
        matches!(port.target, TargetPort::Name(_)) && slice.ports.iter().len() < service.ports.len();
    let is_mirror = || slice.labels.get(MANAGED_BY).is_some_and(|manager| **manager == *MIRROR_MANAGER);
    (service.selects_pods() && !may_be_omitted && !is_mirror())
        || slice.ports.iter().any(|other| other.name == port.name && other.protocol == port.protocol)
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
        let is_kept = |endpoint: &Endpoint| endpoint.hostname.is_some();
        assert_eq!(judge(&service, &slices, false, &is_kept).to_string(), expected);
        let with_external = judge(&service, &slices, true, &is_kept).state;
        assert!(with_external.is_ordinary() || expected == "kept", "{with_external:?}");
    }
}
