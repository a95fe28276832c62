//! Reproduces how Go stores and encodes objects: empty values count as absent, and some absent values are encoded anyway.
//!
//! [`Normalize`] works on typed objects; [`complete`] on JSON that is about to be sent.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    EndpointAddress, Endpoints, LoadBalancerStatus, ObjectReference, Service, ServiceSpec, ServiceStatus,
};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Map, Value, json};

use crate::versions::List;

/// Drops the values that Go's JSON encoder omits: empty strings, lists and maps, zeros and `false`, wherever the Go type cannot distinguish
/// them from an absent value.
pub trait Normalize {
    /// Brings `self` into the form it has after a round trip through Go.
    fn normalize(&mut self);
}

fn drop_empty_string(field: &mut Option<String>) {
    if field.as_ref().is_some_and(String::is_empty) {
        *field = None;
    }
}

fn drop_empty_list<T>(field: &mut Option<Vec<T>>) {
    if field.as_ref().is_some_and(Vec::is_empty) {
        *field = None;
    }
}

fn drop_empty_map(field: &mut Option<BTreeMap<String, String>>) {
    if field.as_ref().is_some_and(BTreeMap::is_empty) {
        *field = None;
    }
}

fn drop_zero<T: Default + PartialEq>(field: &mut Option<T>) {
    if field.as_ref() == Some(&T::default()) {
        *field = None;
    }
}

impl Normalize for ObjectMeta {
    fn normalize(&mut self) {
        for field in [
            &mut self.name,
            &mut self.generate_name,
            &mut self.namespace,
            &mut self.self_link,
            &mut self.uid,
            &mut self.resource_version,
        ] {
            drop_empty_string(field);
        }
        drop_zero(&mut self.generation);
        drop_empty_map(&mut self.labels);
        drop_empty_map(&mut self.annotations);
        drop_empty_list(&mut self.owner_references);
        drop_empty_list(&mut self.finalizers);
        drop_empty_list(&mut self.managed_fields);
        for entry in self.managed_fields.iter_mut().flatten() {
            for field in [
                &mut entry.manager,
                &mut entry.operation,
                &mut entry.api_version,
                &mut entry.fields_type,
                &mut entry.subresource,
            ] {
                drop_empty_string(field);
            }
        }
    }
}

impl Normalize for Service {
    fn normalize(&mut self) {
        self.metadata.normalize();
        if let Some(spec) = &mut self.spec {
            spec.normalize();
        }
        self.status.get_or_insert_default().normalize();
    }
}

impl Normalize for ServiceSpec {
    fn normalize(&mut self) {
        for field in [
            &mut self.cluster_ip,
            &mut self.type_,
            &mut self.session_affinity,
            &mut self.load_balancer_ip,
            &mut self.external_name,
            &mut self.external_traffic_policy,
        ] {
            drop_empty_string(field);
        }
        for field in [
            &mut self.cluster_ips,
            &mut self.external_ips,
            &mut self.ip_families,
            &mut self.load_balancer_source_ranges,
        ] {
            drop_empty_list(field);
        }
        drop_empty_list(&mut self.ports);
        drop_empty_map(&mut self.selector);
        drop_zero(&mut self.health_check_node_port);
        drop_zero(&mut self.publish_not_ready_addresses);
        for port in self.ports.iter_mut().flatten() {
            drop_empty_string(&mut port.name);
            drop_empty_string(&mut port.protocol);
            drop_zero(&mut port.node_port);
        }
    }
}

impl Normalize for ServiceStatus {
    fn normalize(&mut self) {
        drop_empty_list(&mut self.conditions);
        self.load_balancer.get_or_insert_default().normalize();
        for condition in self.conditions.iter_mut().flatten() {
            drop_zero(&mut condition.observed_generation);
        }
    }
}

impl Normalize for LoadBalancerStatus {
    fn normalize(&mut self) {
        drop_empty_list(&mut self.ingress);
        for entry in self.ingress.iter_mut().flatten() {
            drop_empty_string(&mut entry.ip);
            drop_empty_string(&mut entry.hostname);
            drop_empty_list(&mut entry.ports);
        }
    }
}

impl Normalize for ObjectReference {
    fn normalize(&mut self) {
        for field in [
            &mut self.api_version,
            &mut self.kind,
            &mut self.namespace,
            &mut self.name,
            &mut self.uid,
            &mut self.resource_version,
            &mut self.field_path,
        ] {
            drop_empty_string(field);
        }
    }
}

impl Normalize for EndpointAddress {
    fn normalize(&mut self) {
        drop_empty_string(&mut self.hostname);
        if let Some(target) = &mut self.target_ref {
            target.normalize();
        }
    }
}

impl Normalize for Endpoints {
    fn normalize(&mut self) {
        self.metadata.normalize();
        drop_empty_list(&mut self.subsets);
        for subset in self.subsets.iter_mut().flatten() {
            drop_empty_list(&mut subset.addresses);
            drop_empty_list(&mut subset.not_ready_addresses);
            drop_empty_list(&mut subset.ports);
            let addresses = subset.addresses.iter_mut().flatten();
            for address in addresses.chain(subset.not_ready_addresses.iter_mut().flatten()) {
                address.normalize();
            }
            for port in subset.ports.iter_mut().flatten() {
                drop_empty_string(&mut port.name);
                drop_empty_string(&mut port.protocol);
            }
        }
    }
}

impl Normalize for EndpointSlice {
    fn normalize(&mut self) {
        self.metadata.normalize();
        k8s_openapi::k8s_if_ge_1_36! {
            drop_empty_list(&mut self.endpoints);
        }
        drop_empty_list(&mut self.ports);
        for endpoint in self.endpoints.items_mut() {
            endpoint.normalize();
        }
    }
}

impl Normalize for Endpoint {
    fn normalize(&mut self) {
        self.conditions.get_or_insert_default();
        drop_empty_map(&mut self.deprecated_topology);
        if let Some(hints) = &mut self.hints {
            drop_empty_list(&mut hints.for_zones);
            drop_empty_list(&mut hints.for_nodes);
        }
        if let Some(target) = &mut self.target_ref {
            target.normalize();
        }
    }
}

impl Normalize for ServiceCIDR {
    fn normalize(&mut self) {
        self.metadata.normalize();
        self.spec.get_or_insert_default();
        let status = self.status.get_or_insert_default();
        drop_empty_list(&mut status.conditions);
        for condition in status.conditions.iter_mut().flatten() {
            drop_zero(&mut condition.observed_generation);
        }
    }
}

fn ensure_field<'a>(map: &'a mut Map<String, Value>, key: &str, default: Value) -> &'a mut Value {
    let slot = map.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = default;
    }
    slot
}

fn ensure_object<'a>(map: &'a mut Map<String, Value>, key: &str) -> Option<&'a mut Map<String, Value>> {
    ensure_field(map, key, json!({})).as_object_mut()
}

/// Adds the fields of `kind` that Go's encoder writes even if they are empty: structs that are not pointers
/// (`status: {"loadBalancer": {}}`), and lists without `omitempty` (`ports: null`).
///
/// `value` is the whole object as JSON. Kinds without such fields get only `metadata`.
pub fn complete(kind: &str, value: &mut Value) {
    let Some(map) = value.as_object_mut() else {
        return;
    };
    ensure_object(map, "metadata");
    match kind {
        "Service" => {
            ensure_object(map, "spec");
            if let Some(status) = ensure_object(map, "status") {
                ensure_object(status, "loadBalancer");
            }
        }
        "EndpointSlice" => complete_slice(map),
        "ServiceCIDR" | "Namespace" => {
            ensure_object(map, "spec");
            ensure_object(map, "status");
        }
        "IPAddress" | "Lease" => {
            ensure_object(map, "spec");
        }
        "Event" => complete_event(map),
        "Node" => complete_node(map),
        "Pod" => complete_pod(map),
        _ => {}
    }
}

fn complete_slice(map: &mut Map<String, Value>) {
    let endpoints = ensure_field(map, "endpoints", Value::Null);
    for endpoint in endpoints.as_array_mut().into_iter().flatten() {
        if let Some(endpoint) = endpoint.as_object_mut() {
            ensure_field(endpoint, "addresses", Value::Null);
            ensure_object(endpoint, "conditions");
        }
    }
    ensure_field(map, "ports", Value::Null);
    ensure_field(map, "addressType", json!(""));
}

fn complete_event(map: &mut Map<String, Value>) {
    ensure_object(map, "involvedObject");
    ensure_object(map, "source");
    ensure_field(map, "firstTimestamp", Value::Null);
    ensure_field(map, "lastTimestamp", Value::Null);
    ensure_field(map, "eventTime", Value::Null);
    ensure_field(map, "reportingComponent", json!(""));
    ensure_field(map, "reportingInstance", json!(""));
}

fn complete_node(map: &mut Map<String, Value>) {
    ensure_object(map, "spec");
    let Some(status) = ensure_object(map, "status") else {
        return;
    };
    if let Some(endpoints) = ensure_object(status, "daemonEndpoints") {
        let kubelet = ensure_object(endpoints, "kubeletEndpoint");
        if let Some(kubelet) = kubelet {
            ensure_field(kubelet, "Port", json!(0));
        }
    }
    if let Some(info) = ensure_object(status, "nodeInfo") {
        for field in [
            "machineID",
            "systemUUID",
            "bootID",
            "kernelVersion",
            "osImage",
            "containerRuntimeVersion",
            "kubeletVersion",
            "kubeProxyVersion",
            "operatingSystem",
            "architecture",
        ] {
            ensure_field(info, field, json!(""));
        }
    }
}

fn complete_pod(map: &mut Map<String, Value>) {
    if let Some(spec) = ensure_object(map, "spec") {
        for list in ["containers", "initContainers"] {
            let containers = spec.get_mut(list).and_then(Value::as_array_mut);
            for container in containers.into_iter().flatten() {
                if let Some(container) = container.as_object_mut() {
                    ensure_object(container, "resources");
                }
            }
        }
        ensure_field(spec, "containers", Value::Null);
    }
    ensure_object(map, "status");
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn normalized<T>(value: Value) -> Value
    where
        T: Normalize + serde::Serialize + serde::de::DeserializeOwned,
    {
        let mut object: T = serde_json::from_value(value).unwrap();
        object.normalize();
        serde_json::to_value(&object).unwrap()
    }

    #[test]
    fn normalize_drops_the_empty_values_of_a_service() {
        let spec = json!({
            "clusterIP": "", "type": "", "ports": [{"port": 80, "nodePort": 0, "name": ""}],
            "selector": {}, "externalIPs": [], "healthCheckNodePort": 0,
            "publishNotReadyAddresses": false, "sessionAffinityConfig": {},
            "allocateLoadBalancerNodePorts": false, "internalTrafficPolicy": "",
        });
        let value = json!({"metadata": {"name": "a", "labels": {}, "generation": 0}, "spec": spec});
        assert_eq!(
            normalized::<Service>(value),
            json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": {"name": "a"},
                "spec": {
                    "ports": [{"port": 80}], "sessionAffinityConfig": {},
                    "allocateLoadBalancerNodePorts": false, "internalTrafficPolicy": "",
                },
                "status": {"loadBalancer": {}},
            })
        );
    }

    #[test]
    fn normalize_keeps_empty_list_items_for_validation() {
        let value = json!({"spec": {"clusterIPs": [""]}});
        assert_eq!(normalized::<Service>(value)["spec"]["clusterIPs"], json!([""]));
    }

    #[rstest]
    #[case("Service", json!({}), json!({"metadata": {}, "spec": {}, "status": {"loadBalancer": {}}}))]
    #[case(
        "EndpointSlice",
        json!({"metadata": {}, "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}]}),
        json!({"metadata": {}, "addressType": "IPv4", "ports": null, "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {}}]})
    )]
    #[case("EndpointSlice", json!({"addressType": "IPv4"}), json!({"metadata": {}, "addressType": "IPv4", "ports": null, "endpoints": null}))]
    #[case("ConfigMap", json!({"data": {}}), json!({"metadata": {}, "data": {}}))]
    fn complete_adds_the_empty_fields_that_go_encodes(
        #[case] kind: &str,
        #[case] value: Value,
        #[case] expected: Value,
    ) {
        let mut value = value;
        complete(kind, &mut value);
        assert_eq!(value, expected);
    }
}
