//! Names a value in log messages, either by its field in the Service or by its IPAddress or NodePort object.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use service_api::service::{needs_health_check, needs_node_port, ports, spec_of};

use super::Value;
use super::ports::assigned_node_port;
use crate::spec;

/// A field of a Service whose value is allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Field {
    /// `spec.clusterIP`, or the second address in `spec.clusterIPs`.
    ClusterIp,
    /// The `nodePort` of an item of `spec.ports`.
    NodePort,
    /// `spec.healthCheckNodePort`.
    HealthCheckNodePort,
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ClusterIp => "clusterIP",
            Self::NodePort => "nodePort",
            Self::HealthCheckNodePort => "healthCheckNodePort",
        })
    }
}

/// A value and its field, displayed like `clusterIP 10.96.0.5` or `nodePort 30125 (port https)`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldValue {
    /// The field that holds the value.
    pub field: Field,
    /// The cluster IP or node port.
    pub value: Value,
    /// For a `nodePort`, the names of the ports that use it. The list is empty if the Service has only one port.
    pub ports: Vec<String>,
}

impl FieldValue {
    const fn new(field: Field, value: Value) -> Self {
        Self { field, value, ports: Vec::new() }
    }
}

impl fmt::Display for FieldValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.field, self.value)?;
        match self.ports.as_slice() {
            [] => Ok(()),
            [port] => write!(f, " (port {port})"),
            ports => write!(f, " (ports {})", ports.join(" and ")),
        }
    }
}

/// The values of a Service with their fields: its cluster IPs, its node ports in the order of `spec.ports`, and its health check
/// node port.
pub fn fields_of(service: &Service) -> Vec<FieldValue> {
    let spec = spec_of(service);
    let mut fields: Vec<FieldValue> = spec::held_addresses(spec)
        .into_iter()
        .map(|address| FieldValue::new(Field::ClusterIp, Value::Address(address)))
        .collect();
    if needs_node_port(spec) {
        fields.extend(node_ports(spec));
    }
    if let Some(port) = assigned_node_port(spec.health_check_node_port).filter(|_| needs_health_check(spec)) {
        fields.push(FieldValue::new(Field::HealthCheckNodePort, Value::Port(port)));
    }
    fields
}

/// The name of a value's IPAddress or NodePort, in the form that the log field `objects` uses. The command `logs --object` finds log lines
/// by this name.
pub fn object_name(value: Value) -> String {
    match value {
        Value::Address(address) => format!("ipaddresses/{address}"),
        Value::Port(port) => format!("nodeports/{port}"),
    }
}

/// Lists each node port once, even if ports with different protocols share it.
fn node_ports(spec: &ServiceSpec) -> Vec<FieldValue> {
    let mut fields = Vec::new();
    let mut index_by_number = BTreeMap::new();
    for port in ports(spec) {
        let Some(number) = assigned_node_port(port.node_port) else { continue };
        let index = *index_by_number.entry(number).or_insert_with(|| {
            fields.push(FieldValue::new(Field::NodePort, Value::Port(number)));
            fields.len() - 1
        });
        if ports(spec).len() > 1 {
            fields[index].ports.push(spec::port_name(port));
        }
    }
    fields
}
