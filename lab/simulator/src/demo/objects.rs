//! The objects of the demo: a Deployment, a Service of every type, and the endpoints of the Service without a selector.

use ipnet::IpNet;
use serde_json::{Value, json};
use service_api::keys;

fn labels(name: &str) -> Value {
    json!({keys::APP_NAME: name, keys::APP_INSTANCE: name})
}

/// A Deployment whose pods have a port named `http`.
pub(super) fn deployment(name: &str, replicas: usize) -> Value {
    json!({
        "metadata": {"name": name, "labels": labels(name)},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": labels(name)},
            "template": {
                "metadata": {"labels": labels(name), "annotations": {keys::ENDS_AFTER: "3s"}},
                "spec": {"containers": [{
                    "name": "hello", "image": "registry.test/hello:1", "ports": [{"name": "http", "containerPort": 8080}],
                }]},
            },
        },
    })
}

/// One Service of every type. The NodePort Service requests a specific node port.
pub(super) fn services() -> [Value; 6] {
    let ports = json!([{"name": "http", "port": 80, "targetPort": "http", "protocol": "TCP"}]);
    let numeric_ports = json!([{"name": "http", "port": 80, "targetPort": 8080, "protocol": "TCP"}]);
    let service = |name: &str, spec: Value| json!({"metadata": {"name": name, "labels": labels("hello")}, "spec": spec});
    let mut hello = service(
        "hello",
        json!({"selector": labels("hello"), "ports": ports, "trafficDistribution": "PreferSameZone"}),
    );
    hello["metadata"]["labels"]["pool"] = json!("demo");
    [
        hello,
        service(
            "hello-np",
            json!({"type": "NodePort", "selector": labels("hello"), "ports": [
                {"name": "http", "port": 80, "targetPort": "http", "protocol": "TCP", "nodePort": 30080}
            ]}),
        ),
        service(
            "hello-lb",
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "selector": labels("hello"), "ports": ports}),
        ),
        service("hello-headless", json!({"clusterIP": "None", "selector": labels("hello"), "ports": ports})),
        json!({"metadata": {"name": "registry"}, "spec": {"type": "ExternalName", "externalName": "ghcr.io"}}),
        json!({"metadata": {"name": "legacy-api"}, "spec": {"ports": numeric_ports}}),
    ]
}

/// A Deployment with more pods than fit in one EndpointSlice. The pods have their addresses a second before they are ready.
pub(super) fn large_deployment(replicas: usize) -> Value {
    json!({
        "metadata": {"name": "large"},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "large"}},
            "template": {
                "metadata": {"labels": {"app": "large"}, "annotations": {"lab.service-controller-manager.io/ready-after": "1s"}},
                "spec": {"containers": [{"name": "hello", "image": "registry.test/hello:1", "ports": [{"containerPort": 8080}]}]},
            },
        },
    })
}

pub(super) fn large_service() -> Value {
    json!({"metadata": {"name": "large"}, "spec": {"selector": {"app": "large"}, "ports": [{"port": 80, "targetPort": 8080}]}})
}

/// A LoadBalancerPool. Its addresses are on the nodes' network, so that the host can reach them when the lab runs with `--network`.
pub(super) fn pool(has_ipv6: bool) -> Value {
    let mut addresses = vec!["192.168.10.200-192.168.10.249"];
    addresses.extend(has_ipv6.then_some("fd00:192:168:10::200/120"));
    json!({"metadata": {"name": "demo"}, "spec": {"addresses": addresses}})
}

/// A ServicePool that sets `addresses` aside for the Service `hello`.
pub(super) fn service_pool(addresses: IpNet) -> Value {
    json!({"metadata": {"name": "demo"}, "spec": {
        "serviceSelector": {"matchLabels": {"pool": "demo"}}, "addresses": [addresses.to_string()],
        "lowerBand": {"addresses": 0}, "exclusive": true,
    }})
}

/// A Service whose selector misspells the Deployment `hallo`, for `explain` to find.
pub(super) fn broken_service() -> Value {
    json!({"metadata": {"name": "broken"}, "spec": {
        "selector": {keys::APP_NAME: "helo"}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}],
    }})
}

/// The endpoints of the Service without a selector, in the Service's IP family.
pub(super) fn legacy_slice(ipv6: bool) -> Value {
    let (family, addresses) = if ipv6 {
        ("IPv6", ["fd00:192:168:10::40", "fd00:192:168:10::41"])
    } else {
        ("IPv4", ["192.168.10.40", "192.168.10.41"])
    };
    json!({
        "metadata": {"name": "legacy-api-1", "labels": {
            keys::SERVICE_NAME: "legacy-api", keys::MANAGED_BY: "demo.example.com",
        }},
        "addressType": family,
        "endpoints": addresses.map(|address| json!({"addresses": [address], "conditions": {"ready": true}})),
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
    })
}
