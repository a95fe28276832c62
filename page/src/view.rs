//! One Service as the browser shows it: the object, and its slices with every endpoint. The module does no I/O.

use serde::Serialize;
use serde_json::Value;
use service_client::keys::{MIRROR_MANAGER, SLICE_MANAGER};

use crate::kinds::{Endpoint, Kind, Slice, key_of};
use crate::redact;

/// The most endpoints that the API accepts in one slice.
const API_LIMIT: usize = 1000;

/// The most endpoints that the controllers put into one EndpointSlice. The web UI draws each slice relative to this limit.
#[derive(Debug, Clone, Copy)]
pub struct SliceLimits {
    with_selector: usize,
    mirrored: usize,
}

impl SliceLimits {
    /// The limits for the slices of Services with a selector, and for slices that mirror Endpoints.
    #[must_use]
    pub const fn new(with_selector: usize, mirrored: usize) -> Self {
        Self { with_selector, mirrored }
    }

    fn for_manager(self, manager: Option<&str>) -> usize {
        match manager {
            Some(SLICE_MANAGER) => self.with_selector,
            Some(MIRROR_MANAGER) => self.mirrored,
            _ => API_LIMIT,
        }
    }
}

/// A Service and its slices.
#[derive(Debug, Serialize)]
pub(crate) struct ServiceView {
    /// The visible fields of the Service, if it exists.
    object: Option<Value>,
    slices: Vec<SliceView>,
}

#[derive(Debug, Serialize)]
struct SliceView {
    name: String,
    family: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    manager: Option<String>,
    /// The most endpoints that the slice can hold.
    limit: usize,
    ports: Value,
    endpoints: Vec<EndpointView>,
    version: String,
}

/// An endpoint. Empty fields are omitted, because a Service may have many endpoints.
#[derive(Debug, Serialize)]
struct EndpointView {
    address: String,
    condition: crate::kinds::Condition,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    /// The target: `namespace/name` for a pod, and `kind/namespace/name` for any other object.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hostname: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "zones")]
    hinted_zones: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "nodes")]
    hinted_nodes: Vec<String>,
}

/// Builds the view. The slices are sorted by name.
pub(crate) fn service(object: Option<Value>, mut slices: Vec<Slice>, limits: SliceLimits) -> ServiceView {
    slices.sort_by_cached_key(|slice| key_of(&slice.metadata));
    let object = object.map(|object| redact::visible(Kind::Services.name(), object));
    ServiceView { object, slices: slices.into_iter().map(|slice| slice_view(slice, limits)).collect() }
}

fn slice_view(slice: Slice, limits: SliceLimits) -> SliceView {
    SliceView {
        manager: slice.manager().map(str::to_owned),
        limit: limits.for_manager(slice.manager()),
        ports: serde_json::to_value(&slice.ports).unwrap_or_default(),
        endpoints: slice.endpoints.into_iter().map(endpoint_view).collect(),
        name: slice.metadata.name.unwrap_or_default(),
        version: slice.metadata.resource_version.unwrap_or_default(),
        family: slice.address_type,
    }
}

fn endpoint_view(endpoint: Endpoint) -> EndpointView {
    let hints = endpoint.hints.unwrap_or_default();
    EndpointView {
        address: endpoint.addresses.into_iter().next().unwrap_or_default(),
        condition: endpoint.conditions.summarize(),
        zone: endpoint.zone,
        node: endpoint.node_name,
        target: endpoint.target_ref.map(|target| {
            let kind = target.kind.filter(|kind| kind != "Pod");
            let parts = [kind, target.namespace, target.name];
            parts.into_iter().flatten().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
        }),
        hostname: endpoint.hostname,
        hinted_zones: hints.zones().map(str::to_owned).collect(),
        hinted_nodes: hints.nodes().map(str::to_owned).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_shown_with_conditions_zones_and_hints() {
        let later = json!({"metadata": {"namespace": "demo", "name": "b"}, "addressType": "IPv6"});
        let first = json!({
            "metadata": {"namespace": "demo", "name": "a", "resourceVersion": "9",
                "labels": {"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"}},
            "addressType": "IPv4", "ports": [{"name": "http", "port": 80, "protocol": "TCP", "appProtocol": null}],
            "endpoints": [{
                "addresses": ["10.0.0.1"], "conditions": {"ready": true}, "zone": "a", "nodeName": "n1",
                "targetRef": {"kind": "Pod", "namespace": "demo", "name": "p"}, "hints": {"forZones": [{"name": "b"}], "forNodes": [{"name": "n2"}]}
            }, {"addresses": [], "targetRef": {"kind": "Machine", "name": "m"}}]
        });
        let slices = [later, first].map(|slice| serde_json::from_value(slice).unwrap());
        let object = json!({"metadata": {"name": "hello", "managedFields": []}});
        let view =
            serde_json::to_value(service(Some(object), slices.into(), SliceLimits::new(7, 9))).unwrap();
        assert_eq!(view["object"], json!({"metadata": {"name": "hello"}}));
        let expected = json!({
            "name": "a", "family": "IPv4", "manager": "endpointslice-controller.k8s.io", "version": "9", "limit": 7,
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
            "endpoints": [
                {"address": "10.0.0.1", "condition": "ready", "zone": "a", "node": "n1", "target": "demo/p", "zones": ["b"], "nodes": ["n2"]},
                {"address": "", "condition": "ready", "target": "Machine/m"}
            ]
        });
        assert_eq!(view["slices"][0], expected);
        assert_eq!(view["slices"][1]["name"], "b");
        assert_eq!(
            view["slices"][1]["limit"], API_LIMIT,
            "a slice of another manager should have the API's limit"
        );
    }
}
