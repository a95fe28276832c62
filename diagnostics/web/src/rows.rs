//! Converts objects to the rows that the browser receives, without I/O. A row omits the fields that are empty or have the API's default.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use serde_json::{Value, json};
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ASSIGNED_CONDITION, condition, ingress};
use service_allocators::prefix::ServicePrefix;
use service_api::crds::NodePortRange;
use service_api::keys::{SERVICE_NAME, ZONE};
use service_api::service::{cluster_ips, ports, spec_of};

/// What an endpoint's conditions mean for traffic, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Condition {
    Ready,
    /// The endpoint is terminating, and gets traffic only while no endpoint is ready.
    Serving,
    Terminating,
    Unready,
}

impl Condition {
    /// If unset, `ready` defaults to true, `serving` to the value of `ready`, and `terminating` to false.
    pub(crate) fn of(endpoint: &Endpoint) -> Self {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        match (conditions.ready, conditions.terminating, conditions.serving) {
            (None | Some(true), ..) => Self::Ready,
            (_, Some(true), Some(true)) => Self::Serving,
            (_, Some(true), _) => Self::Terminating,
            _ => Self::Unready,
        }
    }
}

/// The object behind an endpoint: `namespace/name` for a pod, and `kind/namespace/name` for any other object.
pub(crate) fn target(endpoint: &Endpoint) -> Option<String> {
    let target = endpoint.target_ref.as_ref()?;
    let parts = [
        target.kind.as_deref().filter(|kind| *kind != "Pod"),
        target.namespace.as_deref(),
        target.name.as_deref(),
    ];
    Some(parts.into_iter().flatten().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/"))
}

/// What is kept of an EndpointSlice.
#[derive(Debug, PartialEq)]
pub(crate) struct Slice {
    pub(crate) service: Option<String>,
    /// The target, or else the address, of each endpoint.
    backends: Vec<(String, Condition)>,
    pub(crate) row: String,
}

impl Slice {
    pub(crate) fn of(slice: &EndpointSlice) -> Self {
        let endpoints = || slice.endpoints.iter().flatten();
        let backend = |endpoint| {
            (target(endpoint).unwrap_or_else(|| endpoint.addresses.concat()), Condition::of(endpoint))
        };
        let backends: Vec<_> = endpoints().map(backend).collect();
        let addresses: Vec<_> = endpoints().flat_map(|endpoint| &endpoint.addresses).collect();
        let service = slice.labels().get(SERVICE_NAME).cloned();
        let fields = json!({"service": service, "family": slice.address_type, "counts": counts(&backends), "addresses": addresses});
        Self { service, backends, row: row(slice, fields) }
    }
}

/// The number of backends in each [`Condition`]. A pod has an endpoint for each IP family and set of ports, but counts once, by the best.
fn counts<'a>(backends: impl IntoIterator<Item = &'a (String, Condition)>) -> [usize; 4] {
    let mut best = BTreeMap::new();
    for (name, condition) in backends {
        best.entry(name)
            .and_modify(|best: &mut Condition| *best = *condition.min(best))
            .or_insert(*condition);
    }
    let mut counts = [0; 4];
    for condition in best.into_values() {
        counts[condition as usize] += 1;
    }
    counts
}

/// Returns a row with an object's name and version, and those of `fields` that are not empty.
pub(crate) fn row(object: &impl Resource, mut fields: Value) -> String {
    let meta = object.meta();
    (fields["ns"], fields["name"], fields["version"]) =
        (json!(meta.namespace), json!(meta.name), json!(meta.resource_version));
    without_empty(fields).to_string()
}

/// Removes the members that are null, false or empty.
pub(crate) fn without_empty(mut object: Value) -> Value {
    if let Value::Object(members) = &mut object {
        members.retain(|_, member| match member {
            Value::Null | Value::Bool(false) => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(members) => !members.is_empty(),
            _ => true,
        });
    }
    object
}

pub(crate) fn service<'a>(service: &Service, slices: impl Iterator<Item = &'a Slice>) -> String {
    let spec = spec_of(service);
    let ports = ports(spec).iter().map(|port| {
        without_empty(json!({"name": port.name, "protocol": port.protocol.as_deref().unwrap_or("TCP"), "port": port.port,
            "target": port.target_port, "node": port.node_port.filter(|port| *port > 0)}))
    });
    let ingress = ingress(service).iter().filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()));
    let unless = |value: &Option<String>, default: &str| value.clone().filter(|value| value != default);
    let announced = condition(service, ANNOUNCED_CONDITION);
    let fields = json!({
        "type": spec.type_.as_deref().unwrap_or("ClusterIP"),
        "ips": cluster_ips(spec),
        "ports": ports.collect::<Vec<_>>(),
        "selector": spec.selector,
        "externalName": spec.external_name,
        "ingress": ingress.collect::<Vec<_>>(),
        "externalIps": spec.external_ips,
        "assignment": condition(service, ASSIGNED_CONDITION).map(|condition| &condition.message),
        "announcement": announced.map(|condition| &condition.message),
        "announced": announced.is_some_and(|condition| condition.status == "True"),
        "health": spec.health_check_node_port.filter(|port| *port > 0),
        "internal": unless(&spec.internal_traffic_policy, "Cluster"),
        "external": unless(&spec.external_traffic_policy, "Cluster"),
        "distribution": spec.traffic_distribution,
        "notReadyToo": spec.publish_not_ready_addresses,
        "affinity": unless(&spec.session_affinity, "None"),
        "deleting": service.metadata.deletion_timestamp.is_some(),
        "counts": counts(slices.flat_map(|slice| &slice.backends)),
    });
    row(service, fields)
}

pub(crate) fn address(address: &IPAddress) -> String {
    json!({"ip": address.metadata.name, "holder": address.spec.parent_ref}).to_string()
}

pub(crate) fn cidr(cidr: &ServiceCIDR) -> String {
    let texts = cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    let prefixes = texts.filter_map(|text| text.parse::<ServicePrefix>().ok());
    let ranges =
        prefixes.map(|prefix| json!({"cidr": prefix.to_string(), "usable": prefix.usable().to_string()}));
    row(cidr, json!({"ranges": ranges.collect::<Vec<_>>()}))
}

pub(crate) fn port_range(range: &NodePortRange) -> String {
    row(range, json!({"first": range.spec.first_port, "last": range.spec.last_port, "role": range.spec.role}))
}

pub(crate) fn node(node: &Node) -> String {
    row(node, json!({"zone": node.labels().get(ZONE)}))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(json!({}), Condition::Ready)]
    #[case(json!({"ready": false}), Condition::Unready)]
    #[case(json!({"ready": false, "serving": true, "terminating": true}), Condition::Serving)]
    #[case(json!({"ready": false, "serving": false, "terminating": true}), Condition::Terminating)]
    // With publishNotReadyAddresses, the endpoint gets traffic regardless of its other conditions.
    #[case(json!({"ready": true, "serving": false, "terminating": true}), Condition::Ready)]
    fn conditions_are_summarized(#[case] given: Value, #[case] expected: Condition) {
        let endpoint = serde_json::from_value(json!({"addresses": [], "conditions": given})).unwrap();
        assert_eq!(Condition::of(&endpoint), expected);
    }

    #[test]
    fn a_service_row_omits_defaults_and_counts_each_pod_once() {
        let slice = |address: &str, ready: bool| {
            let endpoints = json!([{"addresses": [address], "conditions": {"ready": ready}, "targetRef": {"kind": "Pod", "name": "a"}}]);
            Slice::of(&serde_json::from_value(json!({"metadata": {}, "endpoints": endpoints})).unwrap())
        };
        let object = json!({"metadata": {"namespace": "demo", "name": "hello"},
            "spec": {"clusterIPs": ["10.96.0.7"], "internalTrafficPolicy": "Cluster", "sessionAffinity": "None"}});
        let row = service(
            &serde_json::from_value(object).unwrap(),
            [slice("10.1.0.1", false), slice("fd00::1", true)].iter(),
        );
        let expected = json!({"ns": "demo", "name": "hello", "type": "ClusterIP", "ips": ["10.96.0.7"], "counts": [1, 0, 0, 0]});
        assert_eq!(serde_json::from_str::<Value>(&row).unwrap(), expected);
    }
}
