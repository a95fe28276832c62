//! Tests for ports that share a number and differ in protocol.

use super::*;

fn tcp() -> Value {
    json!({"name": "t", "protocol": "TCP", "port": 80, "targetPort": 80})
}

fn udp() -> Value {
    json!({"name": "u", "protocol": "UDP", "port": 80, "targetPort": 80})
}

/// Returns the metadata with the last-applied annotation that `kubectl apply` sends.
fn last_applied_metadata(ports: &Value) -> Value {
    let object = json!({"apiVersion": "v1", "kind": "Service", "spec": {"ports": ports}});
    json!({"annotations": {"kubectl.kubernetes.io/last-applied-configuration": object.to_string()}})
}

/// Applies the strategic merge patch `spec` to a Service with the `existing` ports, and returns the resulting ports. If `wanted` is set,
/// the patch also has a last-applied annotation with those ports, like a patch from `kubectl apply`.
fn patched_ports(existing: Value, spec: Value, wanted: Option<Value>) -> Value {
    let metadata = wanted.map_or(json!({}), |wanted| last_applied_metadata(&wanted));
    let body = json!({"metadata": metadata, "spec": spec});
    run(&live(existing), PatchForm::Strategic, &body).unwrap()["spec"]["ports"].clone()
}

#[rstest]
#[case::with_last_applied(Some(json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP"}])))]
#[case::without_last_applied(None)]
fn the_second_protocol_is_added(#[case] wanted: Option<Value>) {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"name": "u", "port": 80, "protocol": "UDP"}]});
    let got = patched_ports(json!([tcp()]), spec, wanted);
    assert_eq!(got, json!([tcp(), {"name": "u", "port": 80, "protocol": "UDP"}]));
}

#[test]
fn a_tcp_port_is_added_alongside_a_udp_port() {
    let spec =
        json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}], "ports": [{"name": "t", "port": 80}]});
    let wanted = json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP"}]);
    let expected = json!([{"name": "t", "port": 80, "protocol": "TCP"}, udp()]);
    assert_eq!(patched_ports(json!([udp()]), spec, Some(wanted)), expected);
}

#[test]
fn a_patch_without_an_order_adds_a_port_of_another_name_and_protocol() {
    let got = patched_ports(json!([tcp()]), json!({"ports": [udp()]}), None);
    assert_eq!(got, json!([udp(), tcp()]));
    let both = patched_ports(json!([tcp()]), json!({"ports": [tcp(), udp()]}), None);
    assert_eq!(both, json!([tcp(), udp()]));
}

/// Validation can reject a duplicate port only if the merge keeps it.
#[rstest]
#[case::with_last_applied(Some(json!([{"name": "t", "port": 80}, {"name": "again", "port": 80}])))]
#[case::without_last_applied(None)]
fn a_duplicate_port_is_not_merged(#[case] wanted: Option<Value>) {
    let spec =
        json!({"ports": [{"name": "t", "port": 80}, {"name": "again", "port": 80, "protocol": "TCP"}]});
    let got = patched_ports(json!([tcp()]), spec, wanted);
    let names: Vec<&Value> = got.as_array().unwrap().iter().map(|port| &port["name"]).collect();
    assert_eq!(names, ["t", "again"]);
}

#[test]
fn an_entry_with_a_protocol_changes_only_that_port() {
    let got = patched_ports(
        json!([tcp(), udp()]),
        json!({"ports": [{"port": 80, "protocol": "UDP", "targetPort": 8080}]}),
        None,
    );
    let mut changed = udp();
    changed["targetPort"] = 8080.into();
    assert_eq!(got, json!([tcp(), changed]));
}

#[rstest]
#[case::tcp(json!([{"name": "t", "port": 80, "targetPort": 1}, {"name": "u", "port": 80, "protocol": "UDP"}]), 0)]
#[case::udp(json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP", "targetPort": 1}]), 1)]
fn a_change_without_a_protocol_follows_the_applied_configuration(#[case] wanted: Value, #[case] at: usize) {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}], "ports": [{"port": 80, "targetPort": 1}]});
    let got = patched_ports(json!([tcp(), udp()]), spec, Some(wanted));
    let mut expected = json!([tcp(), udp()]);
    expected[at]["targetPort"] = 1.into();
    assert_eq!(got, expected);
}

#[rstest]
#[case::udp(json!([{"name": "t", "port": 80}]), json!([tcp()]))]
#[case::tcp(json!([{"name": "u", "port": 80, "protocol": "UDP"}]), json!([udp()]))]
fn one_of_two_protocols_is_deleted(#[case] wanted: Value, #[case] expected: Value) {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}], "ports": [{"$patch": "delete", "port": 80}]});
    assert_eq!(patched_ports(json!([tcp(), udp()]), spec, Some(wanted)), expected);
}

#[test]
fn a_delete_removes_all_protocols_unless_it_names_one() {
    let all = patched_ports(
        json!([tcp(), udp(), {"name": "x", "port": 1}]),
        json!({"ports": [{"$patch": "delete", "port": 80}]}),
        None,
    );
    assert_eq!(all, json!([{"name": "x", "port": 1}]));
    let one = patched_ports(
        json!([tcp(), udp()]),
        json!({"ports": [{"$patch": "delete", "port": 80, "protocol": "TCP"}]}),
        None,
    );
    assert_eq!(one, json!([udp()]));
}

#[test]
fn the_protocol_of_a_single_port_changes_in_place() {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}], "ports": [{"port": 80, "protocol": "UDP"}]});
    let got =
        patched_ports(json!([tcp()]), spec, Some(json!([{"name": "t", "port": 80, "protocol": "UDP"}])));
    assert_eq!(got, json!([{"name": "t", "protocol": "UDP", "port": 80, "targetPort": 80}]));
}

#[test]
fn ports_with_distinct_numbers_are_merged_by_number() {
    let https = json!({"name": "s", "protocol": "TCP", "port": 443, "targetPort": 443});
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 443}], "ports": [{"port": 80, "targetPort": 8080}]});
    let got = patched_ports(json!([tcp(), https]), spec, None);
    assert_eq!(got, json!([{"name": "t", "protocol": "TCP", "port": 80, "targetPort": 8080}, https]));
}

#[test]
fn a_field_is_removed_from_the_port_that_had_it() {
    let mut existing = live(json!([tcp(), {"name": "u", "protocol": "UDP", "port": 80, "targetPort": 5353}]));
    let before =
        json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP", "targetPort": 5353}]);
    existing["metadata"]["annotations"] = last_applied_metadata(&before)["annotations"].clone();
    let wanted = json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP"}]);
    let body = json!({"metadata": last_applied_metadata(&wanted), "spec": {"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"port": 80, "targetPort": null}]}});
    let got = run(&existing, PatchForm::Strategic, &body).unwrap();
    assert_eq!(got["spec"]["ports"], json!([tcp(), {"name": "u", "protocol": "UDP", "port": 80}]));
}

/// `kubectl` sorts by number, so it may send two entries with the same number in any order.
#[test]
fn entries_of_one_number_may_come_in_any_order() {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"name": "u", "port": 80, "protocol": "UDP"}, {"name": "t", "port": 80}]});
    let wanted = json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP"}]);
    let got = patched_ports(json!([tcp()]), spec, Some(wanted));
    assert_eq!(got, json!([tcp(), {"name": "u", "port": 80, "protocol": "UDP"}]));
}

#[test]
fn entries_that_contradict_the_order_list_are_rejected() {
    let body = json!({"spec": {"$setElementOrder/ports": [{"port": 80}, {"port": 81}],
        "ports": [{"port": 81, "name": "x"}, {"port": 80, "name": "y"}]}});
    let status = run(&live(two_ports()), PatchForm::Strategic, &body).unwrap_err();
    assert_eq!(
        status.message.as_deref(),
        Some(
            "The order in patch list:\n[map[name:x port:81] map[name:y port:80]]\n doesn't match \
              $setElementOrder list:\n[map[port:80] map[port:81]]\n"
        )
    );
}

/// `kubectl` matches old and new ports by number only. If two ports share a number, its patch is therefore ambiguous or incomplete.
#[rstest]
#[case::both_entries_are_identical(
    json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"nodePort": 30080, "port": 80}, {"nodePort": 30080, "port": 80}]}),
    json!([tcp(), udp()])
)]
#[case::patch_omits_one_of_two_new_ports(
    json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"name": "t", "port": 80, "protocol": "UDP", "nodePort": 30080}, {"$patch": "delete", "port": 53}]}),
    json!([{"name": "u", "port": 53, "protocol": "UDP"}])
)]
#[case::patch_has_no_entries(json!({}), json!([tcp()]))]
fn the_applied_ports_override_the_patch_that_kubectl_computed(#[case] spec: Value, #[case] existing: Value) {
    let wanted = json!([{"name": "t", "port": 80, "nodePort": 30080},
        {"name": "u", "port": 80, "protocol": "UDP", "nodePort": 30080}]);
    let mut live = live(existing.clone());
    live["metadata"]["annotations"] = last_applied_metadata(&existing)["annotations"].clone();
    let body = json!({"metadata": last_applied_metadata(&wanted), "spec": spec});
    let got = run(&live, PatchForm::Strategic, &body).unwrap();
    let summary = |port: &Value| (port["name"].clone(), port["protocol"].clone(), port["nodePort"].clone());
    let summary: Vec<_> = got["spec"]["ports"].as_array().unwrap().iter().map(summary).collect();
    assert_eq!(summary, [(json!("t"), json!("TCP"), json!(30080)), (json!("u"), json!("UDP"), json!(30080))]);
}

#[test]
fn two_changes_without_a_protocol_apply_to_two_ports() {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"nodePort": 30080, "port": 80}, {"nodePort": 30080, "port": 80}]});
    let got = patched_ports(json!([udp(), tcp()]), spec, None);
    let (mut udp_port, mut tcp_port) = (udp(), tcp());
    (udp_port["nodePort"], tcp_port["nodePort"]) = (30080.into(), 30080.into());
    assert_eq!(got, json!([udp_port, tcp_port]));
}

/// `kubectl edit` reverses the order of ports that have the same number.
#[test]
fn two_changes_from_kubectl_edit_apply_in_reverse_order() {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}],
        "ports": [{"targetPort": 2, "port": 80}, {"targetPort": 1, "port": 80}]});
    let got = patched_ports(json!([udp(), tcp()]), spec, None);
    assert_eq!((&got[0]["targetPort"], &got[1]["targetPort"]), (&json!(1), &json!(2)), "{got}");
}

/// These are the patches that `kubectl edit` sends when one of two ports is removed, or a second port is added after the first.
#[rstest]
#[case::udp_removed(json!([udp(), tcp()]), json!([{"port": 80}]), json!([{"$patch": "delete", "port": 80}]), json!([tcp()]))]
#[case::tcp_removed(json!([udp(), tcp()]), json!([{"port": 80}]),
    json!([{"name": "u", "port": 80, "protocol": "UDP"}, {"$patch": "delete", "port": 80}]), json!([udp()]))]
#[case::udp_added(json!([tcp()]), json!([{"port": 80}, {"port": 80}]),
    json!([{"name": "u", "port": 80, "protocol": "UDP"}, tcp()]), json!([tcp(), udp()]))]
fn kubectl_edit_adds_and_removes_the_intended_protocol(
    #[case] existing: Value,
    #[case] order: Value,
    #[case] entries: Value,
    #[case] expected: Value,
) {
    let spec = json!({"$setElementOrder/ports": order, "ports": entries});
    assert_eq!(patched_ports(existing, spec, None), expected);
}

/// Helm describes the remaining port in the delete directive. A directive that describes no live port removes both, as upstream does.
#[rstest]
#[case::udp_removed(json!({"name": "t", "protocol": "TCP"}), json!([tcp()]))]
#[case::tcp_removed(json!({}), json!([udp()]))]
#[case::remaining_port_changed(json!({"name": "t", "protocol": "TCP", "targetPort": 1}), Value::Null)]
#[case::remaining_port_takes_the_other_name(json!({"protocol": "TCP"}), Value::Null)]
#[case::not_a_difference(json!({"protocol": "UDP"}), json!([tcp()]))]
fn helm_never_keeps_the_removed_protocol(#[case] mut directive: Value, #[case] expected: Value) {
    (directive["$patch"], directive["port"]) = ("delete".into(), 80.into());
    let spec = json!({"$setElementOrder/ports": [{"port": 80}], "ports": [directive]});
    assert_eq!(patched_ports(json!([tcp(), udp()]), spec, None), expected);
}

#[test]
fn a_bare_delete_in_a_long_list_removes_both_protocols() {
    let others: Vec<Value> = (1..12).map(|port| json!({"port": port})).collect();
    let order = [&[json!({"port": 80})], &others[..]].concat();
    let spec = json!({"$setElementOrder/ports": order, "ports": [{"$patch": "delete", "port": 80}]});
    assert_eq!(patched_ports([&[tcp(), udp()], &others[..]].concat().into(), spec, None), json!(others));
}

#[rstest]
#[case(json!({"name": "again", "port": 80, "protocol": "TCP", "targetPort": 1}))]
#[case(json!({"name": "again", "port": 80}))]
fn an_edit_that_adds_a_duplicate_port_is_not_merged(#[case] entry: Value) {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}], "ports": [entry]});
    let got = patched_ports(json!([tcp()]), spec, None);
    assert_eq!(got.as_array().unwrap().len(), 2, "{got}");
}

/// `kubectl edit` sends the changed fields of a port, but does not identify the port.
#[test]
fn a_change_that_could_refer_to_several_ports_is_rejected() {
    let body = |entry: Value| json!({"spec": {"$setElementOrder/ports": [{"port": 80}, {"port": 80}], "ports": [entry]}});
    let patched = |entry: Value| run(&live(json!([udp(), tcp()])), PatchForm::Strategic, &body(entry));
    let status = patched(json!({"name": "other", "port": 80})).unwrap_err();
    assert_eq!(status.code, Some(400));
    let message = status.message.unwrap_or_default();
    assert!(message.contains("may mean any of 80/UDP, 80/TCP"), "{message}");
    // The TCP port already has this name, so the change must refer to the UDP port.
    let renamed = patched(json!({"name": "t", "port": 80})).unwrap();
    assert_eq!(renamed["spec"]["ports"][0]["name"], "t");
    let named = patched(json!({"name": "other", "port": 80, "protocol": "UDP"})).unwrap();
    assert_eq!(named["spec"]["ports"][0]["name"], "other");
}

#[test]
fn ports_that_another_client_added_are_kept() {
    let existing = json!([tcp(), udp()]);
    let mut live = live(existing);
    live["metadata"]["annotations"] =
        last_applied_metadata(&json!([{"name": "t", "port": 80}]))["annotations"].clone();
    let wanted = json!([{"name": "t", "port": 80, "targetPort": 8080}]);
    let body = json!({"metadata": last_applied_metadata(&wanted), "spec": {"$setElementOrder/ports": [{"port": 80}],
        "ports": [{"port": 80, "targetPort": 8080}]}});
    let got = run(&live, PatchForm::Strategic, &body).unwrap();
    let mut changed = tcp();
    changed["targetPort"] = 8080.into();
    assert_eq!(got["spec"]["ports"], json!([changed, udp()]));
}

#[test]
fn two_protocols_of_one_port_can_be_reordered() {
    let spec = json!({"$setElementOrder/ports": [{"port": 80}, {"port": 80}]});
    let wanted = json!([{"name": "u", "port": 80, "protocol": "UDP"}, {"name": "t", "port": 80}]);
    assert_eq!(patched_ports(json!([tcp(), udp()]), spec, Some(wanted)), json!([udp(), tcp()]));
}
