//! The web UI's table rows for Services. A row has the fields that the Service list shows, including the IP addresses and ports.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString};
use serde::{Deserialize, Serialize};
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ASSIGNED_CONDITION};

use super::{Kind, TableObject, creation_millis, json_text, null_as_empty, trimmed_metadata};

/// The fields that are read from a Service.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Service {
    #[serde(deserialize_with = "trimmed_metadata")]
    pub(crate) metadata: ObjectMeta,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    r#type: Option<String>,
    #[serde(rename = "clusterIP")]
    cluster_ip: Option<String>,
    #[serde(rename = "clusterIPs", deserialize_with = "null_as_empty")]
    cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs", deserialize_with = "null_as_empty")]
    external_ips: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    ports: Vec<ServicePort>,
    selector: Option<BTreeMap<String, String>>,
    external_name: Option<String>,
    health_check_node_port: Option<i32>,
    internal_traffic_policy: Option<String>,
    external_traffic_policy: Option<String>,
    traffic_distribution: Option<String>,
    publish_not_ready_addresses: Option<bool>,
    session_affinity: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ServicePort {
    name: Option<String>,
    protocol: Option<String>,
    port: i32,
    target_port: Option<IntOrString>,
    node_port: Option<i32>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    load_balancer: LoadBalancer,
    #[serde(deserialize_with = "null_as_empty")]
    conditions: Vec<Condition>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
    message: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    #[serde(deserialize_with = "null_as_empty")]
    ingress: Vec<Ingress>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: Option<String>,
    hostname: Option<String>,
}

/// The row of a Service, as sent to the browser. An omitted field has the API's default.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    ns: &'a str,
    name: &'a str,
    r#type: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ips: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<PortRow<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    selector: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ingress: Vec<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    external_ips: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    /// The message of the condition that reports whether a load balancer address was assigned.
    assignment: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    /// The message of the condition that reports whether a node announces the load balancer address.
    announcement: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    announced: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "health")]
    health_check_node_port: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "internal")]
    internal_traffic_policy: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "external")]
    external_traffic_policy: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    distribution: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "notReadyToo")]
    publish_not_ready_addresses: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    affinity: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<i64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleting: bool,
}

#[derive(Serialize)]
struct PortRow<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    protocol: &'a str,
    port: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<&'a IntOrString>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "node")]
    node_port: Option<i32>,
}

impl TableObject for Service {
    const KIND: Kind = Kind::Services;

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn row(&self) -> String {
        let spec = &self.spec;
        let mut ips: Vec<&str> = spec.cluster_ips.iter().map(String::as_str).collect();
        if ips.is_empty() {
            ips.extend(spec.cluster_ip.as_deref().filter(|ip| !ip.is_empty()));
        }
        let ingress = self.status.load_balancer.ingress.iter();
        let condition = |name| self.status.conditions.iter().find(|candidate| candidate.r#type == name);
        let message = |name| condition(name).map(|candidate| candidate.message.as_str());
        json_text(&Row {
            ns: self.metadata.namespace.as_deref().unwrap_or_default(),
            name: self.metadata.name.as_deref().unwrap_or_default(),
            r#type: spec.r#type.as_deref().unwrap_or("ClusterIP"),
            ips,
            ports: spec.ports.iter().map(port).collect(),
            selector: spec.selector.as_ref().filter(|selector| !selector.is_empty()),
            external_name: spec.external_name.as_deref().filter(|name| !name.is_empty()),
            ingress: ingress.filter_map(|entry| entry.ip.as_deref().or(entry.hostname.as_deref())).collect(),
            external_ips: &spec.external_ips,
            assignment: message(ASSIGNED_CONDITION),
            announcement: message(ANNOUNCED_CONDITION),
            announced: condition(ANNOUNCED_CONDITION).is_some_and(|candidate| candidate.status == "True"),
            health_check_node_port: spec.health_check_node_port.filter(|port| *port > 0),
            internal_traffic_policy: non_default(spec.internal_traffic_policy.as_deref(), "Cluster"),
            external_traffic_policy: non_default(spec.external_traffic_policy.as_deref(), "Cluster"),
            distribution: spec.traffic_distribution.as_deref(),
            publish_not_ready_addresses: spec.publish_not_ready_addresses.unwrap_or_default(),
            affinity: non_default(spec.session_affinity.as_deref(), "None"),
            created: creation_millis(&self.metadata),
            deleting: self.metadata.deletion_timestamp.is_some(),
        })
    }
}

fn port(port: &ServicePort) -> PortRow<'_> {
    PortRow {
        name: port.name.as_deref().filter(|name| !name.is_empty()),
        protocol: port.protocol.as_deref().unwrap_or("TCP"),
        port: port.port,
        target: port.target_port.as_ref(),
        node_port: port.node_port.filter(|port| *port > 0),
    }
}

/// Returns the value, unless it is the default.
fn non_default<'a>(value: Option<&'a str>, default_value: &str) -> Option<&'a str> {
    value.filter(|value| *value != default_value)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn row(object: Value) -> Value {
        serde_json::from_str(&serde_json::from_value::<Service>(object).unwrap().row()).unwrap()
    }

    #[test]
    fn default_values_are_omitted() {
        let plain = json!({
            "metadata": {"namespace": "demo", "name": "hello", "managedFields": [{"manager": "kubectl"}]},
            "spec": {"clusterIP": "10.96.0.7", "ports": null, "internalTrafficPolicy": "Cluster", "sessionAffinity": "None"},
            "status": {"loadBalancer": {}}
        });
        let expected = json!({"ns": "demo", "name": "hello", "type": "ClusterIP", "ips": ["10.96.0.7"]});
        assert_eq!(row(plain), expected);
    }

    #[test]
    fn a_row_has_the_addresses_and_ports_of_its_service() {
        let all_fields = json!({
            "metadata": {"namespace": "demo", "name": "lb", "creationTimestamp": "2026-12-01T00:00:00Z", "deletionTimestamp": "2026-12-01T00:00:01Z"},
            "spec": {
                "type": "LoadBalancer", "clusterIPs": ["10.96.0.7", "fd00::7"], "selector": {"app": "lb"},
                "ports": [{"name": "http", "protocol": "TCP", "port": 80, "targetPort": "web", "nodePort": 30080}, {"port": 81}],
                "healthCheckNodePort": 30900, "externalTrafficPolicy": "Local", "trafficDistribution": "PreferSameZone",
                "publishNotReadyAddresses": true
            },
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"hostname": "lb.example"}]}, "conditions": [
                {"type": ASSIGNED_CONDITION, "message": "from lan"}, {"type": ANNOUNCED_CONDITION, "message": "by node-1"}]}
        });
        let expected = json!({
            "ns": "demo", "name": "lb", "type": "LoadBalancer", "ips": ["10.96.0.7", "fd00::7"],
            "ports": [{"name": "http", "protocol": "TCP", "port": 80, "target": "web", "node": 30080}, {"protocol": "TCP", "port": 81}],
            "selector": {"app": "lb"}, "ingress": ["192.0.2.1", "lb.example"], "health": 30900, "external": "Local",
            "assignment": "from lan", "announcement": "by node-1",
            "distribution": "PreferSameZone", "notReadyToo": true, "created": 1_796_083_200_000_i64, "deleting": true
        });
        assert_eq!(row(all_fields), expected);
    }
}
