//! Tests NodePorts, NodePortRanges and ServicePools in the lab. The lab writes a NodePort object for each node port of a Service. Node port
//! ranges can be added while the lab runs.

use serde_json::{Value, json};
use service_tests::servers::lab::Lab;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CRD_API: &str = "/apis/service-control-plane.io/v1alpha1";

async fn lab(ports: &str) -> Lab {
    Lab::start(BINARY, &["10.96.0.0/24"], ports).await.unwrap_or_else(|error| panic!("{error}"))
}

fn node_port_spec(extra: &Value) -> Value {
    let mut port = json!({"name": "http", "port": 80});
    for (key, value) in extra.as_object().unwrap() {
        port[key] = value.clone();
    }
    json!({"type": "NodePort", "ports": [port]})
}

async fn list_names(lab: &Lab, resource: &str) -> Vec<String> {
    let items = lab.items(&format!("{CRD_API}/{resource}")).await.unwrap();
    items.iter().map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

async fn create_range(lab: &Lab, name: &str, first: u16, last: u16, role: &str) -> (u16, Value) {
    let body = json!({
        "apiVersion": "service-control-plane.io/v1alpha1", "kind": "NodePortRange", "metadata": {"name": name},
        "spec": {"firstPort": first, "lastPort": last, "role": role},
    });
    lab.client.call("POST", &format!("{CRD_API}/nodeportranges"), &body).await.unwrap()
}

#[tokio::test]
async fn a_node_port_object_is_created_and_deleted_with_its_service() {
    let lab = lab("30000-30009").await;
    let (code, _) = lab.create("web", &node_port_spec(&json!({"nodePort": 30005}))).await.unwrap();
    assert_eq!(code, 201);
    let (code, port) = lab.client.get(&format!("{CRD_API}/nodeports/30005")).await.unwrap();
    assert_eq!(code, 200, "{port}");
    let expected = json!({
        "parentRef": {"resource": "services", "namespace": "default", "name": "web"},
        "protocols": ["TCP"], "purpose": "ServicePort", "portNames": ["http"],
    });
    assert_eq!(port["spec"], expected);
    assert!(port["metadata"]["creationTimestamp"].is_string());

    let extra = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30001}});
    assert_eq!(lab.patch("web", &extra).await.unwrap().0, 200);
    assert_eq!(list_names(&lab, "nodeports").await, ["30001", "30005"]);
    let (_, health) = lab.client.get(&format!("{CRD_API}/nodeports/30001")).await.unwrap();
    assert_eq!(health["spec"]["purpose"], "HealthCheck");

    assert_eq!(
        lab.patch("web", &json!({"spec": {"type": "ClusterIP", "externalTrafficPolicy": null}}))
            .await
            .unwrap()
            .0,
        200
    );
    assert_eq!(list_names(&lab, "nodeports").await, [] as [&str; 0]);
    assert_eq!(lab.patch("web", &json!({"spec": {"type": "NodePort"}})).await.unwrap().0, 200);
    assert_eq!(list_names(&lab, "nodeports").await.len(), 1);
    lab.delete("web").await.unwrap();
    assert_eq!(list_names(&lab, "nodeports").await, [] as [&str; 0]);
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn a_rejected_service_leaks_no_port() {
    let lab = lab("30000-30009").await;
    let bad =
        json!({"type": "NodePort", "clusterIP": "10.1.1.1", "ports": [{"port": 80, "nodePort": 30003}]});
    assert_eq!(lab.create("web", &bad).await.unwrap().0, 422);
    let mut invalid_port = node_port_spec(&json!({"nodePort": 30003}));
    invalid_port["ports"][0]["port"] = json!(0);
    assert_eq!(lab.create("web", &invalid_port).await.unwrap().0, 422);
    assert_eq!(list_names(&lab, "nodeports").await, [] as [&str; 0]);
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn a_user_created_node_port_blocks_allocation() {
    let lab = lab("30000-30001").await;
    let gateway = json!({
        "apiVersion": "service-control-plane.io/v1alpha1", "kind": "NodePort", "metadata": {"name": "30000"},
        "spec": {"parentRef": {"group": "example.com", "resource": "gateways", "namespace": "a", "name": "b"}, "protocols": ["TCP"]},
    });
    let (code, created) = lab.client.call("POST", &format!("{CRD_API}/nodeports"), &gateway).await.unwrap();
    assert_eq!(code, 201, "{created}");
    let (code, rejected) =
        lab.create("explicit-port", &node_port_spec(&json!({"nodePort": 30000}))).await.unwrap();
    assert_eq!(code, 422, "{rejected}");
    assert_eq!(
        lab.create("automatic-port", &node_port_spec(&json!({}))).await.unwrap().1["spec"]["ports"][0]["nodePort"],
        30001
    );
    assert_eq!(lab.create("late", &node_port_spec(&json!({}))).await.unwrap().0, 500);
    lab.client.call("DELETE", &format!("{CRD_API}/nodeports/30000"), &Value::Null).await.unwrap();
    assert_eq!(
        lab.create("explicit-port", &node_port_spec(&json!({"nodePort": 30000}))).await.unwrap().0,
        201
    );
    // Deleting the NodePort object does not release the port while a Service still uses it.
    lab.client.call("DELETE", &format!("{CRD_API}/nodeports/30001"), &Value::Null).await.unwrap();
    assert_eq!(lab.create("late", &node_port_spec(&json!({"nodePort": 30001}))).await.unwrap().0, 422);
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn ranges_are_added_while_the_server_runs() {
    let lab = lab("30000-30000").await;
    assert_eq!(list_names(&lab, "nodeportranges").await, ["kubernetes"]);
    assert_eq!(lab.create("a", &node_port_spec(&json!({}))).await.unwrap().0, 201);
    assert_eq!(lab.create("b", &node_port_spec(&json!({}))).await.unwrap().0, 500);
    let (code, created) = create_range(&lab, "more", 31000, 31001, "Dynamic").await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(create_range(&lab, "fixed", 31001, 31005, "StaticOnly").await.0, 201);
    assert_eq!(create_range(&lab, "reserved", 31005, 31005, "Excluded").await.0, 201);
    assert_eq!(
        lab.create("b", &node_port_spec(&json!({}))).await.unwrap().1["spec"]["ports"][0]["nodePort"],
        31000
    );
    assert_eq!(
        lab.create("c", &node_port_spec(&json!({}))).await.unwrap().0,
        500,
        "StaticOnly and Excluded ports must not be allocated automatically"
    );
    assert_eq!(lab.create("c", &node_port_spec(&json!({"nodePort": 31002}))).await.unwrap().0, 201);
    let (code, rejected) = lab.create("d", &node_port_spec(&json!({"nodePort": 31005}))).await.unwrap();
    assert_eq!(code, 422);
    let message = rejected["message"].as_str().unwrap();
    assert!(message.contains("is excluded by NodePortRange reserved"), "{message}");
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn invalid_ranges_are_rejected() {
    let lab = lab("30000-30009").await;
    for (first, last) in [(0, 10), (31000, 30000)] {
        let (code, rejected) = create_range(&lab, "bad", first, last, "Dynamic").await;
        assert_eq!(code, 422, "{rejected}");
    }
    let (code, rejected) = create_range(&lab, "bad", 31000, 31001, "Sometimes").await;
    assert_eq!(code, 422, "{rejected}");
    assert!(rejected["message"].as_str().unwrap().contains("StaticOnly"), "{rejected}");
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn a_pool_allocates_its_addresses_and_ports_to_matching_services() {
    let lab = lab("30000-30099").await;
    let pool = json!({
        "apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": "gold"},
        "spec": {
            "addresses": ["10.96.0.128/30"], "nodePorts": [{"firstPort": 30050, "lastPort": 30051}], "exclusive": true,
            "fallback": "Forbidden", "serviceSelector": {"matchLabels": {"tier": "gold"}},
            "reservations": [{"address": "10.96.0.129", "namespace": "default", "name": "checkout"}],
        },
    });
    let (code, created) = lab.client.call("POST", &format!("{CRD_API}/servicepools"), &pool).await.unwrap();
    assert_eq!(code, 201, "{created}");
    let create = async |name: &str, spec: Value| {
        let body = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "labels": {"tier": "gold"}}, "spec": spec});
        lab.client.call("POST", service_tests::servers::lab::SERVICES, &body).await.unwrap()
    };
    let mut allocated = Vec::new();
    for name in ["a", "b", "c"] {
        let (code, service) = create(name, json!({"ports": [{"port": 80}]})).await;
        assert_eq!(code, 201, "{service}");
        allocated.push(service["spec"]["clusterIP"].as_str().unwrap().to_owned());
    }
    allocated.sort();
    assert_eq!(allocated, ["10.96.0.128", "10.96.0.130", "10.96.0.131"]);
    let (code, rejected) = create("d", json!({"ports": [{"port": 80}]})).await;
    assert!(
        code == 500 && rejected["message"].as_str().unwrap().contains("3 used, 1 reserved, 0 cooling down"),
        "{rejected}"
    );
    let (_, checkout) = create("checkout", node_port_spec(&json!({}))).await;
    assert_eq!(checkout["spec"]["clusterIP"], "10.96.0.129");
    assert!([30050, 30051].contains(&checkout["spec"]["ports"][0]["nodePort"].as_i64().unwrap()));
    let requested = json!({"clusterIP": "10.96.0.130", "ports": [{"port": 80}]});
    lab.delete("a").await.unwrap();
    let (code, rejected) =
        lab.create("other", &json!({"clusterIP": allocated[0], "ports": [{"port": 80}]})).await.unwrap();
    assert_eq!(code, 422, "{requested} {rejected}");
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn ports_and_ranges_survive_a_restart() {
    let lab = Lab::start_on_disk(BINARY, &["10.96.0.0/24"], "30000-30009").await.unwrap();
    lab.create("a", &node_port_spec(&json!({"nodePort": 30001}))).await.unwrap();
    create_range(&lab, "more", 31000, 31000, "Dynamic").await;
    let lab = lab.restart().await.unwrap();
    assert_eq!(list_names(&lab, "nodeports").await, ["30001"]);
    assert_eq!(lab.create("b", &node_port_spec(&json!({"nodePort": 30001}))).await.unwrap().0, 422);
    assert_eq!(lab.create("b", &node_port_spec(&json!({"nodePort": 31000}))).await.unwrap().0, 201);
    lab.stop().await.unwrap();
}
