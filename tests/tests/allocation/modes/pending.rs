//! Tests single requests to a lab with `--allocation=reconcile`, before and after the allocation controller has run.
//!
//! A value's *record* is an IPAddress or NodePort object. A Service is *pending* until the controller has allocated its values.

use rstest::rstest;
use serde_json::{Value, json};
use service_allocators::PortSharing;
use service_lab_apiserver::registry::Allocation;

use super::requests::{Request, Verb, define_rules};
use super::{CRDS, DUAL_STACK, Lab, SERVICES};
use crate::stored::wait_until_consistent;

fn lab(allocation: Allocation) -> Lab {
    Lab::new(allocation, &DUAL_STACK, PortSharing::WithinService)
}

/// Runs the controller until every Service has its cluster IPs and node ports.
async fn allocate(lab: &Lab) {
    let controller = crate::start_leader(lab.client.clone());
    wait_until_consistent(&lab.client).await;
    controller.abort();
}

/// Sends a request that must succeed, and returns the Service.
async fn accept(lab: &Lab, verb: Verb, name: &'static str, spec: Value) -> Value {
    let (code, service) = lab.send(&Request::new(verb, name, with_port(spec))).await;
    assert!(code.is_success(), "{service}");
    service
}

/// Sends a request that the lab must reject as invalid, and returns the error message.
async fn reject(lab: &Lab, verb: Verb, name: &'static str, spec: Value) -> String {
    let (code, status) = lab.send(&Request::new(verb, name, with_port(spec))).await;
    assert_eq!(code, 422, "{status}");
    status["message"].as_str().unwrap().to_owned()
}

fn with_port(mut spec: Value) -> Value {
    spec.as_object_mut().unwrap().entry("ports").or_insert(json!([{"port": 80}]));
    spec
}

fn node_port(number: i32) -> Value {
    json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]})
}

/// The spec of a LoadBalancer Service with a health check node port. If a port argument is 0, that port is allocated automatically.
fn local_load_balancer(number: i32, health_check: i32) -> Value {
    json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": health_check,
        "ports": [{"port": 80, "nodePort": number}],
    })
}

#[rstest]
#[case::port_out_of_range(node_port(22), "spec.ports[0].nodePort")]
#[case::excluded_port(node_port(30010), "spec.ports[0].nodePort")]
#[case::port_of_a_pool(node_port(30008), "spec.ports[0].nodePort")]
#[case::port_of_a_gateway(node_port(30012), "spec.ports[0].nodePort")]
#[case::health_check_out_of_range(local_load_balancer(0, 80), "spec.healthCheckNodePort")]
#[case::health_check_on_its_node_port(local_load_balancer(30001, 30001), "spec.healthCheckNodePort")]
#[case::one_node_port_for_two_service_ports(
    json!({"type": "NodePort", "ports": [
        {"name": "a", "port": 80, "nodePort": 30001}, {"name": "b", "port": 81, "protocol": "UDP", "nodePort": 30001},
    ]}),
    "spec.ports[1].nodePort"
)]
#[case::address_out_of_range(json!({"clusterIP": "192.168.7.7"}), "spec.clusterIPs")]
#[case::network_address(json!({"clusterIP": "10.96.0.0"}), "spec.clusterIPs")]
#[case::broadcast_address(json!({"clusterIP": "10.96.0.255"}), "spec.clusterIPs")]
#[case::terminating_range(json!({"clusterIP": "10.200.0.5"}), "spec.clusterIPs")]
#[case::reserved_address(json!({"clusterIP": "10.96.0.9"}), "spec.clusterIPs")]
#[tokio::test]
async fn create_rejects_a_bad_request_with_the_same_message_in_both_modes(
    #[case] spec: Value,
    #[case] field: &str,
) {
    let mut messages = Vec::new();
    for lab in [lab(Allocation::Transaction), lab(Allocation::Reconcile)] {
        define_rules(&lab).await;
        messages.push(reject(&lab, Verb::Create, "a", spec.clone()).await);
    }
    assert_eq!(messages[0], messages[1]);
    assert!(messages[0].contains(&format!("is invalid: {field}: ")), "{messages:?}");
}

#[tokio::test]
async fn create_is_accepted_although_no_port_is_free() {
    let lab = lab(Allocation::Reconcile);
    let spec = json!({"firstPort": 30000, "lastPort": 30199, "role": "Excluded"});
    lab.call_ok(
        "POST",
        &format!("{CRDS}/nodeportranges"),
        &json!({"metadata": {"name": "all"}, "spec": spec}),
    )
    .await;
    let service = accept(&lab, Verb::Create, "a", local_load_balancer(0, 0)).await;
    assert_eq!(service["spec"]["ports"][0].get("nodePort"), None);
}

#[rstest]
#[case::deleted(&[(Verb::Delete, json!({}))])]
#[case::recreated(&[(Verb::Delete, json!({})), (Verb::Create, json!({"type": "NodePort"}))])]
#[case::updated(&[(Verb::Replace, json!({"type": "ExternalName", "externalName": "example.com"}))])]
#[tokio::test(start_paused = true)]
async fn create_can_request_released_values_whose_records_still_exist(#[case] release: &[(Verb, Value)]) {
    let lab = lab(Allocation::Reconcile);
    let mut spec = local_load_balancer(30001, 30002);
    spec["clusterIP"] = json!("10.96.0.5");
    accept(&lab, Verb::Create, "a", spec.clone()).await;
    // Service `a` holds its address and ports both before and after the controller records them in IPAddress and NodePort objects.
    reject(&lab, Verb::Create, "b", spec.clone()).await;
    allocate(&lab).await;
    reject(&lab, Verb::Create, "b", spec.clone()).await;
    for (verb, spec) in release {
        accept(&lab, *verb, "a", spec.clone()).await;
    }
    accept(&lab, Verb::Create, "b", spec).await;
    allocate(&lab).await;
    let record = lab.call_ok("GET", &format!("{CRDS}/nodeports/30002"), &Value::Null).await;
    assert_eq!(record["spec"]["parentRef"]["name"], "b");
}

#[rstest]
#[case::downgrade(json!({"ipFamilyPolicy": "RequireDualStack"}), json!({"ipFamilyPolicy": "SingleStack"}), "IPv4")]
#[case::omitted_family(json!({"ipFamilies": ["IPv6"]}), json!({}), "IPv6")]
#[tokio::test]
async fn update_of_a_pending_service_keeps_its_primary_family(
    #[case] old: Value,
    #[case] new: Value,
    #[case] family: &str,
    #[values(Verb::Patch, Verb::Replace)] verb: Verb,
) {
    let lab = lab(Allocation::Reconcile);
    accept(&lab, Verb::Create, "a", old).await;
    assert_eq!(accept(&lab, verb, "a", new).await["spec"]["ipFamilies"], json!([family]));
}

#[tokio::test]
async fn update_of_a_pending_service_may_request_only_valid_values() {
    let lab = lab(Allocation::Reconcile);
    accept(&lab, Verb::Create, "a", local_load_balancer(0, 0)).await;
    for (spec, error) in [
        (json!({"clusterIP": "192.168.7.7"}), "does not match the current range"),
        (json!({"clusterIP": "10.96.0.1"}), "already allocated"),
        (json!({"clusterIP": "fd00::5"}), "expected an IPv4 value"),
        (json!({"type": "ClusterIP", "clusterIP": "None"}), "may not change once set"),
        (json!({"ipFamilies": ["IPv6"]}), "may not change once set"),
        (json!({"healthCheckNodePort": 80}), "not in the valid range"),
    ] {
        let message = reject(&lab, Verb::Patch, "a", spec).await;
        assert!(message.contains(error), "{message}");
    }
    accept(&lab, Verb::Patch, "a", json!({"clusterIP": "10.96.0.5", "healthCheckNodePort": 30002})).await;
    let message = reject(&lab, Verb::Patch, "a", json!({"healthCheckNodePort": 30003})).await;
    assert!(message.contains("field is immutable"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn apply_can_replace_a_node_port_that_the_controller_chose() {
    let lab = lab(Allocation::Reconcile);
    let spec = json!({"type": "NodePort", "ipFamilyPolicy": "RequireDualStack", "clusterIP": ""});
    let pending = accept(&lab, Verb::Apply, "a", spec.clone()).await;
    allocate(&lab).await;
    let allocated = lab.call_ok("GET", &format!("{SERVICES}/a"), &Value::Null).await;
    assert_eq!(allocated["metadata"]["managedFields"], pending["metadata"]["managedFields"]);
    let replaced = accept(&lab, Verb::Apply, "a", node_port(30011)).await;
    assert_eq!(replaced["spec"]["ports"][0]["nodePort"], 30011);
}

/// In a Service that was stored by release 0.5.0, `managedFields` lists the controller as the owner of the allocated addresses and ports.
#[tokio::test(start_paused = true)]
async fn apply_does_not_conflict_with_an_old_managed_fields_entry_of_the_controller() {
    let (lab, path) = (lab(Allocation::Reconcile), format!("{SERVICES}/a"));
    accept(&lab, Verb::Apply, "a", json!({"type": "NodePort"})).await;
    allocate(&lab).await;
    let mut service = lab.call_ok("GET", &path, &Value::Null).await;
    service["metadata"]["managedFields"].as_array_mut().unwrap().push(json!({
        "manager": "service-allocation-controller", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1",
        "fieldsV1": {"f:spec": {"f:ports": {r#"k:{"port":80,"protocol":"TCP"}"#: {"f:nodePort": {}}}}},
    }));
    let managers = |service: Value| service["metadata"]["managedFields"].as_array().unwrap().len();
    assert_eq!(managers(lab.call_ok("PUT", &path, &service).await), 2);
    assert_eq!(managers(accept(&lab, Verb::Apply, "a", node_port(30011)).await), 1);
}
