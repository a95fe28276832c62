// The test cases pass their JSON by value.
#![allow(clippy::needless_pass_by_value)]

use proptest::prelude::*;
use rstest::rstest;
use serde_json::json;

use super::*;
use crate::schema;

fn kind() -> &'static KindSchema {
    schema::find("", "v1", "Service").unwrap()
}

fn ctx(manager: &str, second: i64) -> ApplyContext<'_> {
    ApplyContext {
        manager,
        subresource: None,
        force: false,
        now: Timestamp::from_second(second).unwrap(),
        validation: FieldValidation::Strict,
    }
}

fn service(spec: Value) -> Vec<u8> {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}, "spec": spec})
        .to_string()
        .into_bytes()
}

/// Sets the defaults that these tests need. The server adds them after an apply, before it stores the object.
fn defaulted(mut object: Value) -> Value {
    for port in object["spec"]["ports"].as_array_mut().into_iter().flatten() {
        if port.get("protocol").is_none() {
            port["protocol"] = "TCP".into();
        }
        if port.get("targetPort").is_none() {
            port["targetPort"] = port["port"].clone();
        }
    }
    for (field, value) in [("type", "ClusterIP"), ("sessionAffinity", "None"), ("clusterIP", "10.96.0.10")] {
        if object["spec"].get(field).is_none() {
            object["spec"][field] = value.into();
        }
    }
    object
}

fn apply_with_defaults(
    live: Option<&Value>,
    spec: Value,
    ctx: &ApplyContext<'_>,
) -> Result<Value, Box<Status>> {
    apply(kind(), live, &service(spec), ctx).map(|applied| defaulted(applied.value))
}

#[test]
fn an_apply_that_creates_owns_the_applied_fields() {
    let created = apply_with_defaults(
        None,
        json!({"selector": {"x": "1"}, "ports": [{"port": 80}]}),
        &ctx("tool-a", 0),
    )
    .unwrap();
    assert_eq!(created["spec"]["ports"], json!([{"port": 80, "protocol": "TCP", "targetPort": 80}]));
    assert_eq!(
        created["metadata"]["managedFields"],
        json!([{
            "manager": "tool-a", "operation": "Apply", "apiVersion": "v1", "time": "1970-01-01T00:00:00Z",
            "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {
                "f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}, "f:selector": {}}}
        }])
    );
}

#[test]
fn applying_the_same_configuration_again_changes_nothing() {
    let spec = json!({"selector": {"x": "1"}, "ports": [{"port": 80}]});
    let created = apply_with_defaults(None, spec.clone(), &ctx("tool-a", 0)).unwrap();
    assert_eq!(apply_with_defaults(Some(&created), spec, &ctx("tool-a", 9)).unwrap(), created);
}

/// As in Kubernetes, validation then rejects the Service, because two of its ports have the same name.
#[test]
fn an_applied_port_is_added_to_another_managers_port_of_the_same_name() {
    let spec = |port: u16| json!({"ports": [{"name": "http", "port": port}]});
    let created = apply_with_defaults(None, spec(80), &ctx("a", 0)).unwrap();
    let forced = ApplyContext { force: true, ..ctx("b", 1) };
    let merged = apply_with_defaults(Some(&created), spec(8080), &forced).unwrap();
    let ports: Vec<_> =
        merged["spec"]["ports"].as_array().unwrap().iter().map(|port| &port["port"]).collect();
    assert_eq!(ports, [80, 8080]);
}

#[test]
fn fields_no_longer_applied_are_removed_unless_others_own_them() {
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 81, "protocol": "UDP"}]);
    let created = apply_with_defaults(
        None,
        json!({"type": "NodePort", "externalIPs": ["1.1.1.1"], "ports": ports}),
        &ctx("tool-a", 0),
    )
    .unwrap();
    let shared = apply_with_defaults(
        Some(&created),
        json!({"type": "NodePort", "ports": [{"name": "a", "port": 80}]}),
        &ctx("tool-b", 1),
    )
    .unwrap();
    let reduced_by_a = apply_with_defaults(
        Some(&shared),
        json!({"ports": [{"name": "b", "port": 81, "protocol": "UDP"}]}),
        &ctx("tool-a", 2),
    )
    .unwrap();
    assert_eq!(reduced_by_a["spec"]["type"], "NodePort");
    assert_eq!(reduced_by_a["spec"].get("externalIPs"), None);
    assert_eq!(reduced_by_a["spec"]["ports"].as_array().unwrap().len(), 2);
    let reduced_by_both = apply_with_defaults(
        Some(&reduced_by_a),
        json!({"ports": [{"name": "b", "port": 81, "protocol": "UDP"}]}),
        &ctx("tool-b", 3),
    )
    .unwrap();
    assert_eq!(reduced_by_both["spec"]["type"], "ClusterIP");
    assert_eq!(
        reduced_by_both["spec"]["ports"],
        json!([{"name": "b", "port": 81, "protocol": "UDP", "targetPort": 81}])
    );
}

#[test]
fn two_protocols_of_one_port_are_two_items() {
    let created =
        apply_with_defaults(None, json!({"ports": [{"name": "t", "port": 80}]}), &ctx("tool-a", 0)).unwrap();
    let both = json!({"ports": [{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP"}]});
    let created = apply_with_defaults(Some(&created), both, &ctx("tool-a", 1)).unwrap();
    assert_eq!(created["spec"]["ports"].as_array().unwrap().len(), 2);
}

#[test]
fn changing_a_field_of_another_manager_is_a_conflict() {
    let created = apply_with_defaults(
        None,
        json!({"selector": {"x": "1"}, "ports": [{"port": 80}]}),
        &ctx("tool-a", 0),
    )
    .unwrap();
    let other = json!({"selector": {"x": "2"}, "ports": [{"port": 80}]});
    let status = apply_with_defaults(Some(&created), other.clone(), &ctx("tool-b", 1)).unwrap_err();
    assert_eq!(status.code, Some(409));
    assert_eq!(
        status.message.as_deref(),
        Some("Apply failed with 1 conflict: conflict with \"tool-a\": .spec.selector")
    );
    let causes = status.details.unwrap().causes.unwrap();
    assert_eq!(causes[0].field.as_deref(), Some(".spec.selector"));
    assert_eq!(causes[0].reason.as_deref(), Some("FieldManagerConflict"));
    let forced =
        apply_with_defaults(Some(&created), other, &ApplyContext { force: true, ..ctx("tool-b", 1) })
            .unwrap();
    assert_eq!(forced["spec"]["selector"], json!({"x": "2"}));
    // The previous manager no longer owns the field, and applying the current value is not a conflict.
    let reapplied = apply_with_defaults(
        Some(&forced),
        json!({"selector": {"x": "2"}, "ports": [{"port": 80}]}),
        &ctx("tool-a", 2),
    )
    .unwrap();
    assert_eq!(reapplied["spec"], forced["spec"]);
}

#[test]
fn several_conflicts_are_listed_by_manager() {
    let mut created = apply_with_defaults(
        None,
        json!({"selector": {"x": "1"}, "ports": [{"port": 80, "targetPort": 1}]}),
        &ctx("tool-a", 0),
    )
    .unwrap();
    let old = created.clone();
    created["spec"]["type"] = "NodePort".into();
    let update = UpdateContext {
        manager: "kubectl-edit",
        subresource: None,
        now: Timestamp::from_second(60).unwrap(),
    };
    managed_fields::track_update(kind(), Some(&old), &mut created, &update);
    let other =
        json!({"type": "LoadBalancer", "selector": {"x": "2"}, "ports": [{"port": 80, "targetPort": 2}]});
    let status = apply_with_defaults(Some(&created), other, &ctx("tool-b", 61)).unwrap_err();
    assert_eq!(
        status.message.as_deref(),
        Some(
            "Apply failed with 3 conflicts: conflicts with \"kubectl-edit\" using v1:\n- .spec.type\n\
             conflicts with \"tool-a\":\n- .spec.selector\n- .spec.ports[port=80,protocol=\"TCP\"].targetPort"
        )
    );
}

#[rstest]
#[case(json!({"spec": {}}), "invalid object type: /, Kind=")]
#[case(json!({"apiVersion": "v1", "kind": "Pod"}), "invalid object type: /v1, Kind=Pod")]
#[case(json!({"apiVersion": "apps/v1", "kind": "Service"}), "invalid object type: apps/v1, Kind=Service")]
#[case(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"managedFields": [{}]}}), "metadata.managedFields must be nil")]
#[case(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"managedFields": []}}), "metadata.managedFields must be nil")]
#[case(json!([]), "error decoding YAML: error unmarshaling JSON: while decoding JSON: json: cannot unmarshal array into Go value of type map[string]interface {}")]
fn invalid_bodies_are_rejected(#[case] body: Value, #[case] message: &str) {
    let status = apply(kind(), None, body.to_string().as_bytes(), &ctx("t", 0)).unwrap_err();
    assert_eq!((status.code, status.message.as_deref()), (Some(400), Some(message)));
}

#[rstest]
#[case(json!({"colour": "red"}), ".spec.colour: field not declared in schema")]
#[case(json!({"ports": [{"port": "80"}]}), ".spec.ports[port=\"80\",protocol=\"TCP\"].port: expected numeric (int or float), got string")]
#[case(json!({"clusterIP": 5}), ".spec.clusterIP: expected string, got &value.valueUnstructured{Value:5}")]
#[case(json!({"ports": {"port": 80}}), ".spec.ports: expected list, got &{map[port:80]}")]
#[case(json!({"selector": "x"}), ".spec.selector: expected map, got &{x}")]
#[case(json!({"ports": [{"port": 80}, {"port": 80, "protocol": "TCP"}]}), ".spec.ports: duplicate entries for key [port=80,protocol=\"TCP\"]")]
#[case(json!({"a": 1, "b": 2}), "errors:\n  .spec.a: field not declared in schema\n  .spec.b: field not declared in schema")]
fn fields_that_violate_the_schema_are_rejected(#[case] spec: Value, #[case] faults: &str) {
    let status = apply_with_defaults(None, spec, &ctx("t", 0)).unwrap_err();
    assert_eq!((status.code, status.reason.as_deref()), (Some(422), Some("Invalid")));
    let causes = status.details.unwrap().causes.unwrap();
    assert!(causes.iter().all(|cause| cause.field.as_deref().is_some_and(|f| f.starts_with("spec."))));
    assert_eq!(
        status.message.unwrap(),
        format!("failed to create typed patch object (/a; /v1, Kind=Service): {faults}")
    );
}

#[test]
fn a_fraction_in_an_integer_field_is_rejected() {
    let status = apply_with_defaults(None, json!({"ports": [{"port": 80.5}]}), &ctx("t", 0)).unwrap_err();
    assert_eq!(status.code, Some(422));
    assert_eq!(
        status.details.as_ref().unwrap().causes.as_ref().unwrap()[0].field.as_deref(),
        Some("spec.ports.port")
    );
    assert_eq!(
        status.message.as_deref(),
        Some(
            "failed to convert new object (/a; /v1, Kind=Service) to proper version: unable to convert unstructured \
             object to /v1, Kind=Service: cannot convert float64 to int32"
        )
    );
}

#[test]
fn a_key_set_twice_is_an_error_or_a_warning() {
    let body = br#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"a"},"spec":{"type":"A","type":"NodePort"}}"#;
    let text = "line 1: key \"type\" already set in map";
    let status = apply(kind(), None, body, &ctx("t", 0)).unwrap_err();
    let strict = format!(
        "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  {text}"
    );
    assert_eq!(status.message, Some(strict));
    let warned =
        apply(kind(), None, body, &ApplyContext { validation: FieldValidation::Warn, ..ctx("t", 0) })
            .unwrap();
    assert_eq!(warned.warnings, [text]);
    assert_eq!(warned.value["spec"]["type"], "NodePort");
}

#[test]
fn a_yaml_body_is_read() {
    let body = b"apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec:\n  ports:\n  - port: 80\n";
    let created = apply(kind(), None, body, &ctx("t", 0)).unwrap().value;
    assert_eq!(created["spec"]["ports"], json!([{"port": 80}]));
}

#[test]
fn fields_of_an_object_without_managed_fields_conflict_with_a_placeholder_manager() {
    let live = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a", "uid": "u"},
        "spec": {"type": "NodePort", "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}]}, "status": {"loadBalancer": {}}});
    let status = apply_with_defaults(Some(&live), json!({"type": "ClusterIP"}), &ctx("t", 0)).unwrap_err();
    assert_eq!(
        status.message.as_deref(),
        Some("Apply failed with 1 conflict: conflict with \"before-first-apply\" using v1: .spec.type")
    );
}

#[test]
fn kubectl_takes_over_the_fields_of_its_client_side_apply() {
    let mut live = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "a", "annotations": {LAST_APPLIED: service(json!({"type": "NodePort"})).iter().map(|b| char::from(*b)).collect::<String>()}},
        "spec": {"type": "NodePort"}, "status": {"loadBalancer": {}}});
    let update =
        UpdateContext { manager: "kubectl-client-side-apply", subresource: None, now: Timestamp::UNIX_EPOCH };
    managed_fields::track_update(kind(), None, &mut live, &update);
    let spec = json!({"type": "ClusterIP"});
    assert!(apply_with_defaults(Some(&live), spec.clone(), &ctx("tool", 0)).is_err());
    let taken = apply_with_defaults(Some(&live), spec, &ctx("kubectl", 0)).unwrap();
    assert_eq!(taken["spec"]["type"], "ClusterIP");
    assert!(taken["metadata"]["annotations"][LAST_APPLIED].as_str().unwrap().contains("ClusterIP"));
}

#[test]
fn kubectl_still_conflicts_with_fields_that_others_changed() {
    let applied = service(json!({"type": "NodePort", "externalName": "a"}));
    let mut live = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "a", "annotations": {LAST_APPLIED: String::from_utf8(applied).unwrap()}},
        "spec": {"type": "NodePort", "externalName": "a"}, "status": {"loadBalancer": {}}});
    let update_by = |manager| UpdateContext { manager, subresource: None, now: Timestamp::UNIX_EPOCH };
    managed_fields::track_update(kind(), None, &mut live, &update_by("kubectl-client-side-apply"));
    let old = live.clone();
    live["spec"]["externalName"] = "b".into();
    managed_fields::track_update(kind(), Some(&old), &mut live, &update_by("other"));
    let status = apply_with_defaults(
        Some(&live),
        json!({"type": "ClusterIP", "externalName": "c"}),
        &ctx("kubectl", 0),
    )
    .unwrap_err();
    assert_eq!(
        status.message.as_deref(),
        Some("Apply failed with 1 conflict: conflict with \"other\" using v1: .spec.externalName")
    );
}

#[test]
fn a_status_apply_owns_the_status() {
    let created = apply_with_defaults(None, json!({"ports": [{"port": 80}]}), &ctx("tool-a", 0)).unwrap();
    let body = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"},
        "status": {"conditions": [{"type": "Ready", "status": "True", "reason": "x", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
    let ctx = ApplyContext { subresource: Some("status"), ..ctx("tool-a", 1) };
    let value = apply(kind(), Some(&created), body.to_string().as_bytes(), &ctx).unwrap().value;
    let entries = value["metadata"]["managedFields"].as_array().unwrap();
    assert_eq!(entries.len(), 2);
    assert_eq!(entries[1]["subresource"], "status");
    assert!(entries[1]["fieldsV1"]["f:status"]["f:conditions"].get("k:{\"type\":\"Ready\"}").is_some());
}

/// Generates Service specs from a small set of values, so that two specs often overlap.
fn specs() -> impl Strategy<Value = Value> {
    let port = (80_u16..84, any::<bool>(), prop::option::of(1_u16..3));
    (
        prop::collection::btree_map(any::<bool>(), port, 0..3),
        prop::option::of("[ab]"),
        prop::option::of(prop::collection::btree_map("[xy]", "[12]", 0..3)),
        prop::option::of(prop::collection::vec("[pq]", 0..2)),
    )
        .prop_map(|(ports, external_name, selector, ips)| {
            let mut seen = std::collections::BTreeSet::new();
            let ports: Vec<Value> = ports
                .into_values()
                .filter(|(port, udp, _)| seen.insert((*port, *udp)))
                .map(|(port, udp, target)| {
                    let mut entry = json!({"port": port, "protocol": if udp { "UDP" } else { "TCP" }});
                    if let Some(target) = target {
                        entry["targetPort"] = target.into();
                    }
                    entry
                })
                .collect();
            let mut spec = json!({});
            if !ports.is_empty() {
                spec["ports"] = ports.into();
            }
            if let Some(external_name) = external_name {
                spec["externalName"] = external_name.into();
            }
            if let Some(selector) = selector {
                spec["selector"] = json!(selector);
            }
            if let Some(ips) = ips {
                spec["externalIPs"] = json!(ips);
            }
            spec
        })
}

fn force_apply(live: Option<&Value>, spec: &Value, ctx: &ApplyContext<'_>) -> Value {
    let forced = ApplyContext { force: true, ..*ctx };
    apply(kind(), live, &service(spec.clone()), &forced).unwrap().value
}

proptest! {
    #[test]
    fn apply_is_idempotent(a in specs(), b in specs()) {
        let live = force_apply(None, &a, &ctx("a", 0));
        let once = force_apply(Some(&live), &b, &ctx("b", 1));
        let twice = force_apply(Some(&once), &b, &ctx("b", 2));
        prop_assert_eq!(once, twice);
    }

    #[test]
    fn with_one_manager_the_object_depends_only_on_the_last_apply(a in specs(), b in specs()) {
        let direct = force_apply(None, &b, &ctx("a", 0));
        let after_earlier_apply = force_apply(Some(&force_apply(None, &a, &ctx("a", 0))), &b, &ctx("a", 0));
        prop_assert_eq!(managed_fields::clone_without_managed_fields(&direct), managed_fields::clone_without_managed_fields(&after_earlier_apply));
    }

    #[test]
    fn an_empty_apply_removes_the_managers_entry(a in specs(), b in specs()) {
        let live = force_apply(None, &a, &ctx("a", 0));
        let both = force_apply(Some(&live), &b, &ctx("b", 1));
        let empty_body = br#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"a"}}"#;
        let result = apply(kind(), Some(&both), empty_body, &ctx("b", 2)).unwrap().value;
        let managers: Vec<&Value> = result["metadata"]["managedFields"].as_array().into_iter().flatten().map(|e| &e["manager"]).collect();
        prop_assert!(!managers.contains(&&json!("b")));
    }
}
