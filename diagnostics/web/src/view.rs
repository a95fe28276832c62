//! One Service as the browser shows it: the object, and its slices with every endpoint. The module does no I/O.

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use service_api::keys::{MANAGED_BY, MIRROR_MANAGER, SLICE_MANAGER};

use crate::redact;
use crate::rows::{Condition, target, without_empty};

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

/// Returns the visible fields of the Service, if it exists, and its slices in the order of their names.
pub(crate) fn service(object: Option<Value>, mut slices: Vec<EndpointSlice>, limits: SliceLimits) -> Value {
    slices.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    let slices = slices.iter().map(|slice| {
        let manager = slice.labels().get(MANAGED_BY).map(String::as_str);
        let ports = slice.ports.iter().flatten();
        let ports = ports.map(|port| {
            without_empty(json!({"name": port.name, "protocol": port.protocol, "port": port.port}))
        });
        json!({
            "name": slice.metadata.name,
            "family": slice.address_type,
            "manager": manager,
            "limit": limits.for_manager(manager),
            "ports": ports.collect::<Vec<_>>(),
            "endpoints": slice.endpoints.iter().flatten().map(endpoint).collect::<Vec<_>>(),
            "version": slice.metadata.resource_version,
        })
    });
    json!({"object": object.map(|object| redact::visible("services", object)), "slices": slices.collect::<Vec<_>>()})
}

/// Empty fields are omitted, because a Service may have many endpoints.
fn endpoint(endpoint: &Endpoint) -> Value {
    let hints = endpoint.hints.clone().unwrap_or_default();
    let mut view = without_empty(json!({
        "condition": Condition::of(endpoint),
        "zone": endpoint.zone,
        "node": endpoint.node_name,
        "target": target(endpoint),
        "hostname": endpoint.hostname,
        "zones": hints.for_zones.iter().flatten().map(|zone| &zone.name).collect::<Vec<_>>(),
        "nodes": hints.for_nodes.iter().flatten().map(|node| &node.name).collect::<Vec<_>>(),
    }));
    view["address"] = endpoint.addresses.first().map_or("", String::as_str).into();
    view
}

#[cfg(test)]
mod tests {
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
        let view = service(Some(object), slices.into(), SliceLimits::new(7, 9));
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
