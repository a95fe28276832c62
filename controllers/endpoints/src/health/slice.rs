//! An EndpointSlice as the controller caches it.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use service_api::keys;
use service_client::text::Text;
use service_client::watch::cache::ObjectName;
use service_controller::controller::ControllerId;

use crate::health::addresses::rejection;
use crate::health::annotation::{HEALTH_CHECK, ORIGINAL_CONDITIONS};

/// The cached form of a slice. Most slices have no health check, and matter only because they can add endpoints to a checked Service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Slice {
    pub(crate) name: Text,
    pub(crate) service: ObjectName,
    pub(crate) address_type: String,
    /// Whether it is generated from an Endpoints object.
    pub(crate) is_mirror: bool,
    /// The names of its ports, which link each port to a port of the Service.
    pub(crate) port_names: Vec<String>,
    /// The addresses of its ready endpoints that are inside `--health-check-cidrs`.
    pub(crate) ready_in_cidrs: Vec<IpAddr>,
    /// Whether the slice has a ready endpoint that is not in `ready_in_cidrs`.
    pub(crate) has_ready_outside_cidrs: bool,
    /// The whole object. It is kept only if the slice has a health check, or if this controller's metadata is left over from a removed
    /// check. That metadata is the annotation [`ORIGINAL_CONDITIONS`] or our entry in the managed fields.
    pub(crate) object: Option<Arc<EndpointSlice>>,
}

impl Slice {
    pub(crate) fn new(slice: EndpointSlice, allowed: &[IpNet]) -> Self {
        let ObjectName { namespace, name, .. } = ObjectName::of(&slice.metadata);
        let label = |key: &str| slice.metadata.labels.as_ref()?.get(key).map(String::as_str);
        let ready = || endpoints(&slice).iter().filter(|endpoint| is_ready(endpoint));
        let ready_in_cidrs: Vec<IpAddr> =
            ready().filter_map(address).filter(|address| rejection(*address, allowed).is_none()).collect();
        let is_relevant = annotation(&slice, HEALTH_CHECK).is_some()
            || annotation(&slice, ORIGINAL_CONDITIONS).is_some()
            || owns_endpoints(&slice);
        Self {
            service: ObjectName::new(namespace, label(keys::SERVICE_NAME).unwrap_or(&name)),
            name,
            address_type: slice.address_type.clone(),
            is_mirror: label(keys::MANAGED_BY) == Some(keys::MIRROR_MANAGER),
            port_names: slice
                .ports
                .iter()
                .flatten()
                .map(|port| port.name.clone().unwrap_or_default())
                .collect(),
            has_ready_outside_cidrs: ready().count() > ready_in_cidrs.len(),
            ready_in_cidrs,
            object: is_relevant.then(|| Arc::new(slice)),
        }
    }
}

pub(crate) fn annotation<'a>(slice: &'a EndpointSlice, key: &str) -> Option<&'a str> {
    slice.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether this controller is the field manager of the slice's endpoints, because it was the last to change them.
pub(crate) fn owns_endpoints(slice: &EndpointSlice) -> bool {
    slice.metadata.managed_fields.iter().flatten().any(|entry| {
        entry.manager.as_deref() == Some(ControllerId::EndpointHealth.name())
            && entry.fields_v1.as_ref().is_some_and(|fields| fields.0.get("f:endpoints").is_some())
    })
}

/// The endpoints of the manifest that was last applied, if the slice reveals them. A manifest that has [`ORIGINAL_CONDITIONS`] does not
/// count: it is a copy of the stored slice, and so contains this controller's conditions.
pub(crate) fn applied_endpoints(slice: &EndpointSlice) -> Vec<Endpoint> {
    let entries = slice.metadata.managed_fields.iter().flatten();
    let applies = entries.filter(|entry| entry.operation.as_deref() == Some("Apply"));
    // A server-side apply owns the list only until someone changes it.
    let is_unchanged = applies.filter_map(|entry| entry.fields_v1.as_ref()).any(|fields| {
        let originals = &fields.0["f:metadata"]["f:annotations"][format!("f:{ORIGINAL_CONDITIONS}")];
        fields.0.get("f:endpoints").is_some() && originals.is_null()
    });
    if is_unchanged {
        return endpoints(slice).to_vec();
    }
    annotation(slice, keys::LAST_APPLIED)
        .and_then(|text| serde_json::from_str::<EndpointSlice>(text).ok())
        .filter(|manifest| annotation(manifest, ORIGINAL_CONDITIONS).is_none())
        .and_then(|manifest| manifest.endpoints)
        .unwrap_or_default()
}

pub(crate) fn endpoints(slice: &EndpointSlice) -> &[Endpoint] {
    slice.endpoints.as_deref().unwrap_or_default()
}

/// Proxies use only the first address of an endpoint.
pub(crate) fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.addresses.first()?.parse().ok()
}

pub(crate) fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().is_none_or(|conditions| conditions.ready != Some(false))
}

pub(crate) fn is_terminating(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().is_some_and(|conditions| conditions.terminating == Some(true))
}

/// Whether proxies may send traffic to the endpoint. They use a terminating endpoint only if no endpoint is ready.
pub(crate) fn takes_traffic(endpoint: &Endpoint) -> bool {
    let is_serving = endpoint.conditions.as_ref().is_none_or(|conditions| conditions.serving != Some(false));
    if is_terminating(endpoint) { is_serving } else { is_ready(endpoint) }
}
