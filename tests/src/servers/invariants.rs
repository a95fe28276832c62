//! Checks the invariants of Services and IPAddresses, which must hold after any sequence of operations:
//!
//! - No cluster IP or node port is allocated twice.
//! - Every cluster IP has an IPAddress that refers to its Service.
//! - Every IPAddress is the cluster IP of a Service. An IPAddress that breaks this rule has *leaked*.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::case::field;

/// The owner of an address or a port: `namespace/name` of a Service.
type Owner = String;

/// Returns the violations of the invariants. The two lists must contain all Services and all IPAddresses of the server.
pub fn violations(services: &[Value], addresses: &[Value]) -> Vec<String> {
    let mut violations_found = Vec::new();
    let mut ip_owners: BTreeMap<String, Owner> = BTreeMap::new();
    let mut ports: BTreeMap<u64, Owner> = BTreeMap::new();
    for service in services {
        let owner = owner_of(service);
        for address in cluster_ips(service) {
            if let Some(other) = ip_owners.insert(address.clone(), owner.clone()) {
                violations_found.push(format!("{address} belongs to {other} and {owner}"));
            }
        }
        let mut ports_of_service = BTreeSet::new();
        for (protocol, port) in node_ports(service) {
            // A Service may use the same port number for several protocols, but no other Service may use that number at all.
            let other = ports.insert(port, owner.clone()).filter(|other| *other != owner);
            if let Some(other) = other {
                violations_found.push(format!("node port {port} belongs to {other} and {owner}"));
            } else if !ports_of_service.insert((protocol.clone(), port)) {
                violations_found.push(format!("{owner} has node port {protocol}/{port} twice"));
            }
        }
    }
    let mut ips_with_ip_address = BTreeSet::new();
    for address in addresses {
        let name = text(address, "metadata.name");
        let parent =
            format!("{}/{}", text(address, "spec.parentRef.namespace"), text(address, "spec.parentRef.name"));
        match ip_owners.get(&name) {
            Some(owner) if *owner == parent => {}
            Some(owner) => {
                violations_found
                    .push(format!("{name} belongs to {owner}, but its IPAddress refers to {parent}"));
            }
            None => {
                violations_found.push(format!(
                    "{name} has leaked: its IPAddress refers to {parent}, but no Service has that cluster IP"
                ));
            }
        }
        ips_with_ip_address.insert(name);
    }
    for (address, owner) in ip_owners.iter().filter(|(address, _)| !ips_with_ip_address.contains(*address)) {
        violations_found.push(format!("{address} of {owner} has no IPAddress"));
    }
    violations_found
}

/// Returns the `namespace/name` of a Service.
pub fn owner_of(service: &Value) -> String {
    format!("{}/{}", text(service, "metadata.namespace"), text(service, "metadata.name"))
}

/// Returns the cluster IPs of a Service.
pub fn cluster_ips(service: &Value) -> Vec<String> {
    let list = field(service, "spec.clusterIPs").and_then(Value::as_array);
    list.into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .filter(|ip| *ip != "None")
        .map(ToOwned::to_owned)
        .collect()
}

/// Returns a Service's node ports, each with its protocol. The health check node port is reserved for all protocols.
pub fn node_ports(service: &Value) -> Vec<(String, u64)> {
    let number =
        |value: &Value, name: &str| field(value, name).and_then(Value::as_u64).filter(|number| *number > 0);
    let mut ports = Vec::new();
    for port in field(service, "spec.ports").and_then(Value::as_array).into_iter().flatten() {
        if let Some(number) = number(port, "nodePort") {
            ports.push((text(port, "protocol"), number));
        }
    }
    if let Some(number) = number(service, "spec.healthCheckNodePort") {
        ports.extend(["TCP", "UDP", "SCTP"].map(|protocol| (protocol.to_owned(), number)));
    }
    ports
}

/// Returns a string field, or an empty string if the field is missing or is not a string.
pub fn text(value: &Value, dotted: &str) -> String {
    field(value, dotted).and_then(Value::as_str).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service(name: &str, ip: &str, ports: &Value) -> Value {
        json!({"metadata": {"namespace": "d", "name": name}, "spec": {"clusterIPs": [ip], "ports": ports}})
    }

    fn address(ip: &str, name: &str) -> Value {
        json!({"metadata": {"name": ip}, "spec": {"parentRef": {"namespace": "d", "name": name}}})
    }

    #[test]
    fn a_consistent_state_has_no_violations() {
        let services = [
            service(
                "a",
                "10.0.0.1",
                &json!([{"protocol": "TCP", "nodePort": 30000}, {"protocol": "UDP", "nodePort": 30000}]),
            ),
            service("b", "None", &json!([])),
        ];
        assert_eq!(violations(&services, &[address("10.0.0.1", "a")]), Vec::<String>::new());
    }

    #[test]
    fn duplicates_leaks_and_missing_ip_addresses_are_found() {
        let node_port_30000 = json!([{"protocol": "TCP", "nodePort": 30000}]);
        let services = [
            service("a", "10.0.0.1", &node_port_30000),
            service("b", "10.0.0.1", &node_port_30000),
            service("c", "10.0.0.3", &json!([])),
        ];
        let violations_found = violations(&services, &[address("10.0.0.1", "a"), address("10.0.0.2", "x")]);
        assert_eq!(
            violations_found,
            [
                "10.0.0.1 belongs to d/a and d/b",
                "node port 30000 belongs to d/a and d/b",
                "10.0.0.1 belongs to d/b, but its IPAddress refers to d/a",
                "10.0.0.2 has leaked: its IPAddress refers to d/x, but no Service has that cluster IP",
                "10.0.0.3 of d/c has no IPAddress"
            ]
        );
    }

    #[test]
    fn a_health_check_port_is_not_shared() {
        let mut a = service("a", "None", &json!([{"protocol": "UDP", "nodePort": 30000}]));
        a["spec"]["healthCheckNodePort"] = json!(30000);
        assert_eq!(violations(&[a], &[]), ["d/a has node port UDP/30000 twice"]);
    }
}
