//! Explanations of objects that are selected by labels, and the change history of objects.

use serde_json::{Value, json};

use super::*;

/// An object gets the same explanation whether it is selected by labels or by name, regardless of the order in which objects are added.
#[test]
fn selecting_by_labels_gives_the_same_explanation_as_by_name() {
    let with_manager = |object: &Value, manager: &str, time: &str| {
        let mut object = object.clone();
        object["metadata"]["managedFields"] =
            json!([{"manager": manager, "operation": "Update", "time": time}]);
        object
    };
    let scenario = ipv4_scenario(vec![ready_pod(), TestPod { ready: false, ..ready_pod() }]);
    let (_, slices) = scenario.with_written_slices();
    let mut objects = vec![
        (ObjectKind::Nodes, json!({"metadata": {"name": "node-0"}})),
        (ObjectKind::Events, event("Service", "s", "Repaired")),
        (ObjectKind::Events, event("Service", "t", "Broken")),
        (ObjectKind::Events, event("Pod", "p01", "Unhealthy")),
    ];
    for name in ["s", "t", "u"] {
        let mut object = scenario.service();
        object["metadata"]["name"] = name.into();
        object["metadata"]["labels"] = json!({"team": if name == "u" { "b" } else { "a" }});
        objects.push((ObjectKind::Services, with_manager(&object, name, "2026-01-01T00:00:00Z")));
    }
    let slices = slices
        .iter()
        .map(|slice| (ObjectKind::Slices, with_manager(slice, "slicer", "2026-01-02T00:00:00Z")));
    objects.extend(slices);
    let pods = scenario.pods.iter().enumerate();
    objects.extend(
        pods.map(|(n, pod)| {
            (ObjectKind::Pods, with_manager(&pod.json(n), "kubelet", "2026-01-03T00:00:00Z"))
        }),
    );
    let snapshot = |subject: Subject, reversed: bool| {
        let mut snapshot = Snapshot::new(subject);
        let mut objects: Vec<_> = objects.iter().collect();
        if reversed {
            objects.reverse();
        }
        for (kind, object) in objects {
            add(&mut snapshot, *kind, object);
        }
        snapshot
    };
    let selected = |kind, selector: &str, reversed| {
        let selector = service_api::labels::Selector::parse(selector).unwrap();
        snapshot(Subject::Selected { kind, namespace: "n".into(), selector }, reversed)
    };
    let settings = Settings::default();
    let text = |explanation: Option<Value>| serde_json::to_string_pretty(&explanation.unwrap()).unwrap();
    for reversed in [false, true] {
        let by_labels = selected(ObjectKind::Services, "team=a", reversed);
        assert_eq!(by_labels.selected(), ["s", "t"]);
        for name in ["s", "t"] {
            let by_name = snapshot(Subject::Service { namespace: "n".into(), name: name.into() }, false);
            let explanation_from =
                |from: &Snapshot| text(service(from, "n", name, &settings).map(|e| json!(e)));
            assert_eq!(explanation_from(&by_labels), explanation_from(&by_name));
        }
        let by_labels = selected(ObjectKind::Pods, "app=s,tier in (x, y)", reversed);
        assert_eq!(by_labels.selected(), ["p00", "p01"]);
        for name in ["p00", "p01"] {
            let by_name = snapshot(Subject::Pod { namespace: "n".into(), name: name.into() }, false);
            let explanation_from = |from: &Snapshot| text(pod(from, "n", name, &settings).map(|e| json!(e)));
            assert_eq!(explanation_from(&by_labels), explanation_from(&by_name));
        }
        assert!(selected(ObjectKind::Services, "team=c", reversed).selected().is_empty());
        assert!(selected(ObjectKind::Pods, "app!=s", reversed).selected().is_empty());
    }
}

fn event(kind: &str, name: &str, reason: &str) -> Value {
    json!({"metadata": {"name": reason, "namespace": "n"}, "reason": reason, "message": "", "type": "Warning",
        "lastTimestamp": "2026-01-04T00:00:00Z", "involvedObject": {"kind": kind, "namespace": "n", "name": name}})
}

#[test]
fn the_history_of_an_address_or_port_includes_its_service() {
    let mut holder = ipv4_scenario(Vec::new()).service();
    holder["spec"]["ports"][0]["nodePort"] = 30080.into();
    holder["metadata"]["managedFields"] =
        json!([{"manager": "kubectl", "operation": "Update", "time": "2026-01-01T00:00:00Z"}]);
    let mut other = holder.clone();
    other["metadata"]["name"] = "other".into();
    other["spec"]["clusterIPs"] = json!(["10.96.0.10"]);
    other["spec"]["clusterIP"] = "10.96.0.10".into();
    other["spec"]["ports"][0]["nodePort"] = 30081.into();
    let changed_objects =
        |changes: Vec<report::Change>| changes.into_iter().map(|change| change.object).collect::<Vec<_>>();
    let ip: std::net::IpAddr = "10.96.0.9".parse().unwrap();
    let mut snapshot = Snapshot::new(Subject::Address(ip));
    for object in [&holder, &other] {
        add(&mut snapshot, ObjectKind::Services, object);
    }
    assert_eq!(changed_objects(address(&snapshot, ip).changes), ["Service n/s"]);
    let mut snapshot = Snapshot::new(Subject::NodePort(30080));
    for object in [&holder, &other] {
        add(&mut snapshot, ObjectKind::Services, object);
    }
    assert_eq!(changed_objects(node_port(&snapshot, 30080).changes), ["Service n/s"]);
}

/// kubectl omits `managedFields` from a dump by default, but an API server always returns them.
#[test]
fn missing_managed_fields_are_reported_only_for_a_dump() {
    let unknown = |mut snapshot: Snapshot| {
        let object = json!({"metadata": {"name": "30080", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"parentRef": {"resource": "services", "namespace": "n", "name": "s"}, "protocols": ["TCP"]}});
        add(&mut snapshot, ObjectKind::NodePorts, &object);
        node_port(&snapshot, 30080).unknown.iter().map(|unknown| unknown.kind).collect::<Vec<_>>()
    };
    assert_eq!(unknown(Snapshot::new(Subject::NodePort(30080))), ["managedFields"]);
    assert_eq!(unknown(Snapshot::of_server(Subject::NodePort(30080))), Vec::<&str>::new());
}
