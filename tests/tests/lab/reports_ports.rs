//! Tests node ports and `spec.ports` for the problem reports P05, P06, P11 and P14 in `tests/reports`. The comment on a test says which
//! report and steps it covers.

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::servers::{
    http::request,
    invariants,
    lab::{Lab, SERVICES, service},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

async fn lab() -> Lab {
    Lab::start(BINARY, &["10.96.0.0/16"], "30000-32767").await.unwrap_or_else(|error| panic!("{error}"))
}

fn node_port(service: &Value, index: usize) -> u64 {
    service["spec"]["ports"][index]["nodePort"].as_u64().unwrap_or_default()
}

/// Sends a body with a content type.
async fn send(lab: &Lab, method: &str, path: &str, content_type: &str, body: &Value) -> (u16, Value) {
    let mut request = request(method, path, body.to_string().into()).unwrap();
    request.headers_mut().insert("content-type", content_type.parse().unwrap());
    let response = lab.client.send(request).await.unwrap();
    (response.code, response.json())
}

const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// P05: a Service can use one node port for both TCP and UDP. Another Service cannot use that node port, and the error names the Service
/// that holds it.
#[tokio::test]
async fn p05_one_node_port_can_serve_tcp_and_udp() {
    let lab = lab().await;
    let dns = |extra: Value| {
        let mut ports = json!([{"name": "t", "port": 53, "protocol": "TCP"}, {"name": "u", "port": 53, "protocol": "UDP"}]);
        for port in ports.as_array_mut().unwrap() {
            port.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        }
        json!({"type": "NodePort", "ports": ports})
    };
    let (code, automatic) = lab.create("automatic", &dns(json!({}))).await.unwrap();
    assert_eq!(code, 201, "{automatic}");
    assert_eq!(node_port(&automatic, 0), node_port(&automatic, 1));
    let (code, holder) = lab.create("holder", &dns(json!({"nodePort": 30053}))).await.unwrap();
    assert_eq!(code, 201, "{holder}");
    let udp_only =
        json!({"type": "NodePort", "ports": [{"port": 5353, "protocol": "UDP", "nodePort": 30053}]});
    let (code, status) = lab.create("rival", &udp_only).await.unwrap();
    assert_eq!(code, 422);
    let message = invariants::text(&status, "message");
    for part in ["spec.ports[0].nodePort", "provided port is already allocated", "default/holder", "UDP"] {
        assert!(message.contains(part), "{part} is not in {message}");
    }
    let patch = json!({"spec": {"ports": [{"name": "t", "port": 53, "protocol": "TCP", "nodePort": 30053}]}});
    assert_eq!(lab.patch("holder", &patch).await.unwrap().0, 200);
    assert_eq!(
        lab.create("rival", &udp_only).await.unwrap().0,
        422,
        "a Service port still uses the node port"
    );
    assert_eq!(lab.delete("holder").await.unwrap().0, 200);
    assert_eq!(lab.create("rival", &udp_only).await.unwrap().0, 201);
    let duplicate_ports = json!({"type": "NodePort", "ports": [{"name": "a", "port": 80, "nodePort": 30060}, {"name": "b", "port": 80, "nodePort": 30060}]});
    let (code, status) = lab.create("duplicate", &duplicate_ports).await.unwrap();
    assert_eq!(
        (code, &status["details"]["causes"][0]["reason"]),
        (422, &json!("FieldValueDuplicate")),
        "{status}"
    );
    lab.stop().await.unwrap();
}

/// P05 with `--node-port-sharing protocol`: if one Service holds a node port only for TCP, another Service can use it for UDP.
#[tokio::test]
async fn p05_services_with_different_protocols_may_share_a_node_port() {
    let extra_flags = ["--controllers", "none", "--node-port-sharing", "protocol"];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/16"], "30000-32767", &extra_flags).await.unwrap();
    let port = |name: &str, protocol: &str| json!({"name": name, "port": 53, "protocol": protocol, "nodePort": 30053});
    let node_port_spec = |ports: &[Value]| json!({"type": "NodePort", "ports": ports});
    let (code, holder) =
        lab.create("holder", &node_port_spec(&[port("t", "TCP"), port("u", "UDP")])).await.unwrap();
    assert_eq!(code, 201, "{holder}");
    let udp = node_port_spec(&[port("u", "UDP")]);
    assert_eq!(lab.create("rival", &udp).await.unwrap().0, 422, "holder uses the node port for UDP");
    let patch = json!({"spec": {"ports": [port("t", "TCP")]}});
    assert_eq!(lab.patch("holder", &patch).await.unwrap().0, 200);
    let (code, rival) = lab.create("rival", &udp).await.unwrap();
    assert_eq!(code, 201, "{rival}");
    assert_eq!(
        lab.create("tcp-rival", &node_port_spec(&[port("t", "TCP")])).await.unwrap().0,
        422,
        "holder uses the node port for TCP"
    );
    assert_eq!(lab.delete("holder").await.unwrap().0, 200);
    assert_eq!(lab.create("tcp-rival", &node_port_spec(&[port("t", "TCP")])).await.unwrap().0, 201);
    lab.stop().await.unwrap();
}

/// P06, steps 1 to 3: a client-side apply that adds a second protocol loses a port, as in Kubernetes, but not in silence.
#[tokio::test]
async fn p06_a_second_protocol_is_not_lost_in_silence() {
    let lab = lab().await;
    lab.create("web", &json!({"ports": [{"name": "t", "port": 80, "protocol": "TCP"}]})).await.unwrap();
    let patch = json!({"spec": {
        "$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"name": "u", "port": 80, "protocol": "UDP"}, {"name": "t", "port": 80, "protocol": "TCP"}],
    }});
    let mut request = request("PATCH", &format!("{SERVICES}/web"), patch.to_string().into()).unwrap();
    request.headers_mut().insert("content-type", STRATEGIC.parse().unwrap());
    let response = lab.client.send(request).await.unwrap();
    assert_eq!(
        response.json()["spec"]["ports"],
        json!([{"name": "t", "port": 80, "protocol": "TCP", "targetPort": 80}])
    );
    assert!(
        response.warnings().concat().contains("loses a port with the number 80"),
        "{:?}",
        response.warnings()
    );
    lab.stop().await.unwrap();
}

/// P06, steps 4 and 5: server-side apply keeps the entries of both protocols. As in Kubernetes, a strategic merge patch
/// changes the first entry with the number, and is rejected if that repeats the other entry.
#[tokio::test]
async fn p06_server_side_apply_keeps_both_protocols() {
    let lab = lab().await;
    let path = format!("{SERVICES}/web");
    let apply = format!("{path}?fieldManager=me");
    let tcp = json!({"name": "t", "port": 80, "protocol": "TCP"});
    let udp = json!({"name": "u", "port": 80, "protocol": "UDP"});
    assert_eq!(send(&lab, "PATCH", &apply, APPLY, &service("web", &json!({"ports": [tcp]}))).await.0, 201);
    let (code, both) =
        send(&lab, "PATCH", &apply, APPLY, &service("web", &json!({"ports": [tcp, udp]}))).await;
    assert_eq!((code, both["spec"]["ports"].as_array().unwrap().len()), (200, 2), "{both}");
    let patch = json!({"spec": {"ports": [{"port": 80, "protocol": "UDP", "targetPort": 8080}]}});
    let (code, patched) = send(&lab, "PATCH", &path, STRATEGIC, &patch).await;
    assert_eq!(
        (code, &patched["details"]["causes"][0]["reason"]),
        (422, &json!("FieldValueDuplicate")),
        "{patched}"
    );
    assert_eq!(lab.service("web").await.unwrap().1, both);
    lab.stop().await.unwrap();
}

/// P06, step 6: if each port number has one protocol, the number alone works as the merge key, as old clients expect.
#[tokio::test]
async fn p06_a_port_number_alone_still_works_as_the_merge_key() {
    let lab = lab().await;
    let ports =
        json!([{"name": "a", "port": 80, "protocol": "TCP"}, {"name": "b", "port": 443, "protocol": "TCP"}]);
    lab.create("web", &json!({"ports": ports})).await.unwrap();
    let patch = json!({"spec": {"$setElementOrder/ports": [{"port": 80}, {"port": 443}], "ports": [{"port": 80, "targetPort": 8080}]}});
    let (code, patched) = send(&lab, "PATCH", &format!("{SERVICES}/web"), STRATEGIC, &patch).await;
    assert_eq!(code, 200, "{patched}");
    assert_eq!(
        patched["spec"]["ports"],
        json!([{"name": "a", "port": 80, "protocol": "TCP", "targetPort": 8080},
            {"name": "b", "port": 443, "protocol": "TCP", "targetPort": 443}])
    );
    lab.stop().await.unwrap();
}

/// P11, steps 1 to 5: the node ports of a LoadBalancer Service can be released.
#[tokio::test]
async fn p11_node_ports_can_be_released() {
    let lab = lab().await;
    let (_, lb) = lab.create("lb", &json!({"type": "LoadBalancer", "ports": [{"port": 80}]})).await.unwrap();
    let number = node_port(&lb, 0);
    let patch = json!({"spec": {"allocateLoadBalancerNodePorts": false}});
    let (_, kept) = lab.patch("lb", &patch).await.unwrap();
    assert_eq!(node_port(&kept, 0), number);
    let remove = json!([{"op": "remove", "path": "/spec/ports/0/nodePort"}]);
    let (code, dropped) = send(&lab, "PATCH", &format!("{SERVICES}/lb"), JSON_PATCH, &remove).await;
    assert_eq!((code, node_port(&dropped, 0)), (200, 0), "{dropped}");
    let other = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]});
    assert_eq!(lab.create("other", &other).await.unwrap().0, 201);
    let without_node_ports = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "externalTrafficPolicy": "Local",
        "ports": [{"port": 80}]});
    let (code, balancer) = lab.create("balancer", &without_node_ports).await.unwrap();
    assert_eq!((code, node_port(&balancer, 0)), (201, 0));
    assert!(balancer["spec"]["healthCheckNodePort"].as_u64().unwrap() >= 30000);
    lab.stop().await.unwrap();
}

/// P11, step 6: a LoadBalancer Service that becomes a ClusterIP Service releases all its node ports.
#[tokio::test]
async fn p11_a_type_change_releases_all_node_ports() {
    let lab = lab().await;
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]});
    let (_, balancer) = lab.create("balancer", &spec).await.unwrap();
    let numbers = [node_port(&balancer, 0), balancer["spec"]["healthCheckNodePort"].as_u64().unwrap()];
    let (code, plain) = lab.patch("balancer", &json!({"spec": {"type": "ClusterIP"}})).await.unwrap();
    assert_eq!(code, 200, "{plain}");
    for cleared in ["healthCheckNodePort", "externalTrafficPolicy", "allocateLoadBalancerNodePorts"] {
        assert_eq!(plain["spec"].get(cleared), None, "{cleared}");
    }
    assert_eq!(node_port(&plain, 0), 0);
    for number in numbers {
        let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]});
        assert_eq!(lab.create(&format!("n{number}"), &spec).await.unwrap().0, 201);
    }
    lab.stop().await.unwrap();
}

/// P14: if an update omits a node port, the Service keeps that node port. Where the webhook would choose the node ports, as it does
/// for a pool, old and new ports are matched by name or by number.
#[tokio::test]
async fn p14_an_omitted_node_port_is_kept() {
    let lab = lab().await;
    let pool = json!({"metadata": {"name": "all"}, "spec": {"serviceSelector": {}, "nodePorts": [{"firstPort": 31000, "lastPort": 31099}]}});
    let pools = "/apis/service-control-plane.io/v1alpha1/servicepools";
    assert_eq!(lab.client.call("POST", pools, &pool).await.unwrap().0, 201);
    let (_, mut stored) = lab
        .create("web", &json!({"type": "NodePort", "ports": [{"name": "web", "port": 80}]}))
        .await
        .unwrap();
    let number = node_port(&stored, 0);
    let path = format!("{SERVICES}/web");
    let one_port = |name: &str, port: u16| json!([{"name": name, "port": port, "targetPort": 80}]);
    let two_ports = json!([{"name": "http", "port": 8080}, {"name": "admin", "port": 9090}]);
    let zeroed_node_ports = json!([{"name": "http", "port": 8080, "nodePort": 0}, {"name": "admin", "port": 9090, "nodePort": 0}]);
    let mut admin_node_port = None;
    for ports in [one_port("web", 8080), one_port("http", 8080), two_ports.clone(), zeroed_node_ports] {
        stored["spec"]["ports"] = ports.clone();
        let (code, response) = lab.client.call("PUT", &path, &stored).await.unwrap();
        assert_eq!(code, 200, "{response}");
        assert_eq!(node_port(&response, 0), number, "{ports}");
        if ports.as_array().unwrap().len() == 2 {
            let second = node_port(&response, 1);
            assert_eq!(*admin_node_port.get_or_insert(second), second);
            assert!(second >= 30000 && second != number);
        }
        stored = response;
    }
    let before = stored.clone();
    let without_allocated_fields = service("web", &json!({"type": "NodePort", "ports": two_ports}));
    let (code, after) = lab.client.call("PUT", &path, &without_allocated_fields).await.unwrap();
    assert_eq!(code, 200, "{after}");
    for kept in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        assert_eq!(after["spec"][kept], before["spec"][kept], "{kept}");
    }
    assert_eq!((node_port(&after, 0), Some(node_port(&after, 1))), (number, admin_node_port));
    lab.stop().await.unwrap();
}

/// P14, last step: if an update omits the health check node port, the Service keeps that port.
#[rstest]
#[case(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]}))]
#[tokio::test]
async fn p14_an_omitted_health_check_port_is_kept(#[case] spec: Value) {
    let lab = lab().await;
    let (_, before) = lab.create("lb", &spec).await.unwrap();
    let (code, after) =
        lab.client.call("PUT", &format!("{SERVICES}/lb"), &service("lb", &spec)).await.unwrap();
    assert_eq!(code, 200, "{after}");
    assert_eq!(after["spec"], before["spec"]);
    lab.stop().await.unwrap();
}
