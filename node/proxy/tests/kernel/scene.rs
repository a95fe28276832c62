//! Clusters for tests: a few Services and slices as JSON, and a node that sees them.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use service_proxy::{
    config::{LocalTraffic, NodeView, RuleSettings},
    sync::PlanInputs,
    track::{Cluster, Touched, WatchEvent},
};

use crate::kube_proxy::with_api_defaults;

/// Objects by kind and name.
pub(crate) type Objects = BTreeMap<(&'static str, String), Value>;

/// A cluster as the node `one` sees it.
pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) node: NodeView,
    pub(crate) settings: RuleSettings,
    /// The objects that an API server would store.
    pub(crate) objects: Objects,
}

impl Fixture {
    /// Creates a cluster without Services. The node is at 192.168.7.1 and fd00:7::1, with pods in 10.7.0.0/16 and fd00:70::/64.
    pub(crate) fn new() -> Self {
        let mut cluster = Cluster::new("one");
        let cidr =
            json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/12", "fd00:96::/112"]}});
        let objects = [(("ServiceCIDR", "kubernetes".to_owned()), cidr.clone())].into();
        cluster.on_cidr(WatchEvent::Object(serde_json::from_value(cidr).unwrap()));
        let pods = ["10.7.0.0/16", "fd00:70::/64"].map(|net| net.parse().unwrap());
        let settings = RuleSettings {
            local_traffic: LocalTraffic::ClusterCidrs(pods.to_vec()),
            ..RuleSettings::default()
        };
        let mut fixture = Self { cluster, node: NodeView::default(), settings, objects };
        fixture.set_node_addresses(&["192.168.7.1", "fd00:7::1"]);
        fixture
    }

    /// Sets the addresses of the Node.
    pub(crate) fn set_node_addresses(&mut self, ips: &[&str]) {
        let addresses: Vec<_> = ips.iter().map(|ip| json!({"type": "InternalIP", "address": ip})).collect();
        let node = json!({"metadata": {"name": "one"}, "status": {"addresses": addresses}});
        self.store("Node", node.clone());
        self.cluster.on_node(WatchEvent::Object(serde_json::from_value(node).unwrap()));
        self.node.info = self.cluster.node().unwrap().clone();
    }

    fn store(&mut self, kind: &'static str, object: Value) {
        self.objects.insert((kind, object["metadata"]["name"].as_str().unwrap().to_owned()), object);
    }

    pub(crate) fn inputs(&self) -> PlanInputs<'_> {
        PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.settings }
    }

    /// Sets the Service `demo/NAME`. `spec` may also hold the Service's `status` and `annotations`.
    pub(crate) fn set_service(&mut self, name: &str, spec: &Value) -> Touched {
        let status = spec.get("status").cloned().unwrap_or_else(|| json!({}));
        let service = json!({"metadata": {"namespace": "demo", "name": name, "annotations": spec["annotations"]}, "spec": spec, "status": status});
        self.store("Service", with_api_defaults(&service));
        self.cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()))
    }

    /// Sets the slice of the Service `demo/NAME`, with the port `http` at 8080 and this protocol.
    pub(crate) fn set_slice(&mut self, name: &str, protocol: &str, endpoints: &Value) -> Touched {
        self.set_slice_with_port(name, protocol, 8080, endpoints)
    }

    pub(crate) fn set_slice_with_port(
        &mut self,
        name: &str,
        protocol: &str,
        port: u16,
        endpoints: &Value,
    ) -> Touched {
        let is_ipv6 = endpoints[0]["addresses"][0].as_str().is_some_and(|ip| ip.contains(':'));
        let (family, suffix) = if is_ipv6 { ("IPv6", "6") } else { ("IPv4", "4") };
        let slice = json!({"metadata": {"namespace": "demo", "name": format!("{name}-{suffix}"),
            "labels": {"kubernetes.io/service-name": name}}, "addressType": family,
            "ports": [{"name": "http", "protocol": protocol, "port": port}], "endpoints": endpoints});
        self.store("EndpointSlice", slice.clone());
        self.cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()))
    }

    /// Adds the Services `n0`, `n1` and so on, with two endpoints each.
    pub(crate) fn add_services(&mut self, count: usize) -> Touched {
        let mut touched = Touched::default();
        for n in 0..count {
            let (name, ip) = (format!("n{n}"), format!("10.97.{}.{}", n / 250, n % 250 + 1));
            self.set_service(&name, &json!({"clusterIPs": [ip], "ports": [{"name": "http", "port": 80}]}));
            touched.services.extend(
                self.set_slice(
                    &name,
                    "TCP",
                    &json!([ready_endpoint("10.7.0.2", "one"), ready_endpoint("10.7.1.2", "two")]),
                )
                .services,
            );
        }
        touched
    }

    pub(crate) fn delete_service(&mut self, name: &str) -> Touched {
        self.objects.remove(&("Service", name.to_owned()));
        let service = json!({"metadata": {"namespace": "demo", "name": name}});
        self.cluster
            .on_service(WatchEvent::Deleted(serde_json::from_value(service["metadata"].clone()).unwrap()))
    }
}

/// A ready endpoint on a node.
pub(crate) fn ready_endpoint(ip: &str, node: &str) -> Value {
    json!({"addresses": [ip], "nodeName": node})
}

/// Ready endpoints of another node, in 10.8.0.0/16.
pub(crate) fn remote_endpoints(numbers: std::ops::Range<u16>) -> Value {
    numbers.map(|n| ready_endpoint(&format!("10.8.{}.{}", n / 250, n % 250 + 1), "two")).collect()
}

/// A fixture with one Service of each kind.
pub(crate) fn sample_fixture() -> Fixture {
    let mut fixture = Fixture::new();
    let port = |node_port: u16| json!([{"name": "http", "port": 80, "nodePort": node_port}]);
    let dual = |n: u8| json!([format!("10.96.0.{n}"), format!("fd00:96::{n}")]);
    let mut with_endpoints = |name: &str, spec: Value| {
        fixture.set_service(name, &spec);
        fixture.set_slice(
            name,
            "TCP",
            &json!([ready_endpoint("10.7.0.2", "one"), ready_endpoint("10.7.1.2", "two")]),
        );
        fixture.set_slice(
            name,
            "TCP",
            &json!([ready_endpoint("fd00:70::2", "one"), ready_endpoint("fd00:70::1:2", "two")]),
        );
    };
    with_endpoints("plain", json!({"clusterIPs": dual(1), "ports": [{"name": "http", "port": 80}]}));
    with_endpoints("np", json!({"type": "NodePort", "clusterIPs": dual(2), "ports": port(30080)}));
    with_endpoints(
        "np-local",
        json!({"type": "NodePort", "clusterIPs": dual(3), "ports": port(30081), "externalTrafficPolicy": "Local"}),
    );
    with_endpoints(
        "ext",
        json!({"clusterIPs": dual(4), "externalIPs": ["192.0.2.4", "2001:db8::4"],
        "ports": [{"name": "http", "port": 80}], "internalTrafficPolicy": "Local"}),
    );
    with_endpoints(
        "lb",
        json!({"type": "LoadBalancer", "clusterIPs": dual(5), "ports": port(30082),
        "loadBalancerSourceRanges": ["192.168.7.0/24", "192.168.9.0/25", "2001:db8:1::/48"],
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.5"}, {"ip": "2001:db8::5"}]}}}),
    );
    with_endpoints(
        "sticky",
        json!({"clusterIPs": dual(6), "ports": [{"name": "http", "port": 80}],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 7200}}}),
    );
    fixture.set_service("empty", &json!({"type": "NodePort", "clusterIPs": dual(7), "ports": port(30083)}));
    fixture.set_service(
        "away",
        &json!({"clusterIPs": dual(8), "ports": [{"name": "http", "port": 80, "protocol": "UDP"}],
        "internalTrafficPolicy": "Local"}),
    );
    fixture.set_slice("away", "UDP", &json!([ready_endpoint("10.7.1.2", "two")]));
    fixture
}
