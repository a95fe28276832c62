//! The environment variables that the kubelet gives a container for each Service. The module does no I/O.

use serde_json::Value;
use service_lab_apiserver::registry::object::meta;

/// Returns the environment variables for a Service. A Service without a cluster IP has no variables.
pub(crate) fn variables(service: &Value) -> Vec<(String, String)> {
    let spec = &service["spec"];
    let Some(ip) = spec["clusterIP"].as_str().filter(|ip| !matches!(*ip, "" | "None")) else {
        return Vec::new();
    };
    let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
    let mut variables = Vec::new();
    let mut set = |suffix: &str, value: &str| {
        let name = format!("{}_{suffix}", meta(service, "name"));
        variables.push((name.to_uppercase().replace('-', "_"), value.to_owned()));
    };
    set("SERVICE_HOST", ip);
    for (index, port) in spec["ports"].as_array().into_iter().flatten().enumerate() {
        let number = port["port"].to_string();
        let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
        let url = format!("{protocol}://{host}:{number}");
        if index == 0 {
            set("SERVICE_PORT", &number);
            set("PORT", &url);
        }
        if let Some(name) = port["name"].as_str() {
            set(&format!("SERVICE_PORT_{name}"), &number);
        }
        for (suffix, value) in [("", &*url), ("_PROTO", &protocol), ("_PORT", &number), ("_ADDR", ip)] {
            set(&format!("PORT_{number}_{protocol}{suffix}"), value);
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_with_a_cluster_ip_has_variables() {
        let lines = |ip: &str| -> Vec<String> {
            let spec = json!({"clusterIP": ip, "ports": [{"name": "a-b", "port": 53, "protocol": "UDP"}]});
            let service = json!({"metadata": {"name": "my-dns"}, "spec": spec});
            variables(&service).iter().map(|(name, value)| format!("{name}={value}")).collect()
        };
        let expected = [
            "MY_DNS_SERVICE_HOST=fd00::a",
            "MY_DNS_SERVICE_PORT=53",
            "MY_DNS_PORT=udp://[fd00::a]:53",
            "MY_DNS_SERVICE_PORT_A_B=53",
            "MY_DNS_PORT_53_UDP=udp://[fd00::a]:53",
            "MY_DNS_PORT_53_UDP_PROTO=udp",
            "MY_DNS_PORT_53_UDP_PORT=53",
            "MY_DNS_PORT_53_UDP_ADDR=fd00::a",
        ];
        assert_eq!(lines("fd00::a"), expected);
        assert!(lines("None").is_empty());
    }
}
