//! Checks that a simulation reaches the same state as the controllers would, so that planning again produces no writes.

use rstest::rstest;
use serde_json::{Value, json};

use super::*;
use crate::explain::Subject;
use crate::input::apply::{Manifests, ready_pods};
use crate::input::workload::{node, start_on_node};

fn add(simulator: &mut Simulator, group: &str, kind: &str, object: &Value) {
    simulator.add(Object::new(group, kind, &serde_json::to_vec(object).unwrap())).unwrap();
}

fn empty_cluster(edits: Vec<Edit>, max_endpoints_per_slice: usize) -> Simulator {
    Simulator::new(Input::new(Snapshot::new(Subject::All), "default"), edits, max_endpoints_per_slice)
}

fn edits(texts: &[&str]) -> Vec<Edit> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

/// Three nodes in two zones, and six ready pods of a ReplicaSet behind the Service `demo/web`.
fn cluster(edit_texts: &[&str]) -> Simulator {
    let mut simulator = empty_cluster(edits(edit_texts), 4);
    for (name, zone) in [("n1", "z1"), ("n2", "z1"), ("n3", "z2")] {
        add(&mut simulator, "", "Node", &node(name, zone, 4000));
    }
    let cidr =
        json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/20", "fd00:10::/112"]}});
    add(&mut simulator, "networking.k8s.io", "ServiceCIDR", &cidr);
    let web = json!({"metadata": {"name": "web", "namespace": "demo", "uid": "web"}, "spec": {"type": "ClusterIP",
        "clusterIP": "10.96.8.1", "clusterIPs": ["10.96.8.1"], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
        "selector": {"app": "web"}, "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
        "ports": [{"port": 80, "targetPort": 8080, "protocol": "TCP"}]}});
    add(&mut simulator, "", "Service", &web);
    for number in 0..6_usize {
        let mut pod = json!({"metadata": {"namespace": "demo", "labels": {"app": "web"}, "ownerReferences": [
            {"kind": "ReplicaSet", "name": "web", "uid": "rs", "apiVersion": "apps/v1", "controller": true}]}, "spec": {}});
        let node = format!("n{}", number % 3 + 1);
        start_on_node(&mut pod, &format!("web-{number}"), &node, number + 100, &[false, true]);
        add(&mut simulator, "", "Pod", &pod);
    }
    simulator
}

/// Returns the verb and the kind of every write, grouped by step.
fn writes(simulation: &Simulation) -> Vec<Vec<(&str, &str)>> {
    let steps = simulation.steps.iter();
    steps.map(|step| step.writes.iter().map(|write| (write.verb, write.kind)).collect()).collect()
}

const SLICE: &str = "EndpointSlice";

#[test]
fn missing_slices_are_created_and_sent_to_every_node() {
    let simulation = cluster(&[]).run(&ServiceFilter::default(), 0, &|| {}).0;
    assert_eq!(writes(&simulation), [[("Create", SLICE), ("Create", SLICE), ("Create", "Endpoints")]]);
    let totals = &simulation.steps[0].totals;
    assert_eq!((totals.writes, totals.events_to_nodes), (3, 6));
    assert!(totals.bytes_to_nodes > 0 && simulation.steps[0].writes[0].lines[0].starts_with("+ 100.64.0."));
}

#[rstest]
#[case::field("service.demo/web.trafficDistribution=PreferSameZone", &["Update EndpointSlice, Update EndpointSlice"])]
#[case::external("service.demo/web=external-name:db.example", &[""])]
#[case::dual("service.demo/web=dual-stack", &["Create IPAddress, Create EndpointSlice, Create EndpointSlice"])]
#[case::drained("node.n3=drained", &[
    "Update EndpointSlice, Update EndpointSlice, Update Endpoints",
    "Update EndpointSlice, Update EndpointSlice, Update Endpoints",
])]
#[case::node_port("service.demo/web.type=NodePort", &["Create NodePort"])]
#[case::no_selector("service.demo/web.selector=null", &["Create EndpointSlice"])]
#[case::zone("zone.z3=2", &[""])]
fn each_edit_causes_the_expected_writes(#[case] edit: &str, #[case] expected: &[&str]) {
    let simulation = cluster(&[edit]).run(&ServiceFilter::default(), 0, &|| {}).0;
    let summarize = |step: &Vec<(&str, &str)>| {
        let writes: Vec<String> = step.iter().map(|(verb, kind)| format!("{verb} {kind}")).collect();
        writes.join(", ")
    };
    let after: Vec<String> = writes(&simulation)[1..].iter().map(summarize).collect();
    assert_eq!(after, expected, "{simulation:#?}");
}

#[test]
fn shrinking_a_range_reports_the_services_outside_it() {
    let simulation =
        cluster(&["servicecidr.kubernetes=10.96.0.0/24"]).run(&ServiceFilter::default(), 0, &|| {}).0;
    assert_eq!(simulation.steps[1].notes, ["outside every range: demo/web (10.96.8.1)"]);
}

#[test]
fn an_invalid_edit_is_reported_and_later_edits_still_run() {
    let simulation = cluster(&[
        "node.n9=drained",
        "service.demo/missing=dual-stack",
        "service.demo/web.spec.type=Odd",
        "zone.z3=1",
    ])
    .run(&ServiceFilter::default(), 0, &|| {})
    .0;
    let summaries: Vec<&str> = simulation.steps[1..4].iter().map(|step| step.notes[0].as_str()).collect();
    assert_eq!(summaries[..2], ["Node n9 not found", "Service demo/missing not found"]);
    assert!(summaries[2].contains("would be rejected"), "{summaries:?}");
    assert_eq!(simulation.steps[4].name, "zone z3 with 1 node");
}

#[test]
fn manifests_get_addresses_ports_and_pods() {
    let mut simulator = empty_cluster(Vec::new(), 100);
    let service = json!({"metadata": {"name": "web"}, "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]}});
    add(&mut simulator, "", "Service", &service);
    let deployment = json!({"metadata": {"name": "web"}, "spec": {"replicas": 5, "template": {
        "metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    add(&mut simulator, "apps", "Deployment", &deployment);
    let simulation = simulator.run(&ServiceFilter::default(), 0, &|| {}).0;
    let kinds: Vec<&str> = simulation.steps[0].writes.iter().map(|write| write.kind).collect();
    assert_eq!(kinds, ["IPAddress", "NodePort", SLICE, "Endpoints"]);
    assert_eq!(simulation.steps[0].writes[2].lines.len(), 5);
    assert!(simulation.steps[0].notes.iter().any(|note| note.contains("simulating 5 ready pods for web")));
}

#[test]
fn planning_again_after_the_edits_produces_no_writes() {
    let edits = ["node.n1=drained", "service.demo/web=dual-stack", "max-endpoints-per-slice=2"];
    for count in 0..=edits.len() {
        let (_, mut world) = cluster(&edits[..count]).simulate(&ServiceFilter::default(), &|| {});
        world.step("again", Manifests::default());
        assert_eq!(world.steps[0].writes, [], "{count}");
    }
}

#[rstest]
#[case("ports.0.targetPort=81", "")]
#[case("ports.x.port=81", "spec.ports.x.port: there is no field or index x")]
#[case("type.a.b=1", "spec.type.a.b: there is no field or index a")]
#[case("selector.app.kubernetes.io/name=web", "")]
#[case(r"selector.app\.kubernetes\.io/version=2", "")]
#[case("metadata.labels.example.com/public=true", "")]
#[case("metadata.name=other", "metadata.name: field is immutable")]
#[case("selctor.app=x", "unknown field \"spec.selctor\"")]
fn a_field_path_is_followed_or_rejected(#[case] edit: &str, #[case] note: &str) {
    let step =
        &cluster(&[&format!("service.demo/web.{edit}")]).run(&ServiceFilter::default(), 0, &|| {}).0.steps[1];
    assert_eq!((step.notes.concat().as_str(), step.writes.is_empty()), (note, !note.is_empty()));
}

#[test]
fn writes_are_filtered_by_namespace_and_selector() {
    let count_writes = |namespace: Option<&str>, selector: Option<&str>| {
        let filter = ServiceFilter {
            namespace: namespace.map(ToOwned::to_owned),
            selector: selector.map(|text| Selector::parse(text).unwrap()),
        };
        let mut simulator = cluster(&[]);
        let other = json!({"metadata": {"name": "other", "namespace": "demo", "uid": "o", "labels": {"tier": "db"}}, "spec": {
            "type": "ClusterIP", "clusterIP": "10.96.8.2", "clusterIPs": ["10.96.8.2"], "ipFamilies": ["IPv4"],
            "selector": {"app": "web"}, "ports": [{"port": 80, "protocol": "TCP"}]}});
        add(&mut simulator, "", "Service", &other);
        let simulation = simulator.run(&filter, 0, &|| {}).0;
        simulation.steps[0].totals.writes
    };
    assert_eq!(count_writes(None, None), 6);
    assert_eq!(count_writes(Some("demo"), None), 6);
    assert_eq!(count_writes(Some("shop"), None), 0);
    assert_eq!(count_writes(None, Some("tier=db")), 3);
    assert_eq!(count_writes(Some("demo"), Some("tier!=db")), 3);
    assert_eq!(count_writes(Some("shop"), Some("tier=db")), 0);
}

/// The workload starts with one pod on node `a`, or with one pod on each node if it is a DaemonSet. Node `c` is cordoned. `edit_list` has
/// the edits, and `expected` lists the nodes that have a ready pod afterwards.
#[rstest]
#[case("Deployment", "node.a=gone node.b=gone", "d")]
#[case("Deployment", "node.a=drained node.b=drained", "d")]
#[case("StatefulSet", "node.b=drained node.a=gone", "d")]
#[case("Deployment", "node.a=drained node.b=gone node.d=drained", "")]
#[case("Deployment", "node.a=drained node.b=gone node.d=drained zone.z=1", "z-0")]
#[case("Deployment", "node.c=zone:z node.b=gone node.a=gone", "d")]
#[case("DaemonSet", "node.a=drained", "a b c d")]
#[case("DaemonSet", "node.a=drained node.a=gone", "b c d")]
#[case("DaemonSet", "zone.z=1 zone.z=1 node.z-0=drained", "a b c d z-0 z-1")]
fn each_edit_starts_from_the_current_pods_and_nodes(
    #[case] kind: &str,
    #[case] edit_list: &str,
    #[case] expected: &str,
) {
    let mut simulator = empty_cluster(edits(&edit_list.split(' ').collect::<Vec<_>>()), 100);
    for name in ["a", "b", "c", "d"] {
        let mut node = node(name, "zone", 4000);
        node["spec"] = json!({"unschedulable": name == "c"});
        add(&mut simulator, "", "Node", &node);
    }
    let object = |spec: Value| json!({"metadata": {"name": "web"}, "spec": spec});
    add(&mut simulator, "", "Service", &object(json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})));
    add(&mut simulator, "apps", kind, &object(json!({"template": {"metadata": {"labels": {"app": "web"}}}})));
    let (_, world) = simulator.simulate(&ServiceFilter::default(), &|| {});
    let pods = ready_pods(&world.snapshot, &("default".into(), "web".into()));
    let mut nodes: Vec<&str> = pods.iter().filter_map(|pod| pod.node.as_deref()).collect();
    nodes.sort_unstable();
    assert_eq!(nodes.join(" "), expected);
}

fn final_ready_pod_count(simulator: Simulator) -> usize {
    let (_, world) = simulator.simulate(&ServiceFilter::default(), &|| {});
    ready_pods(&world.snapshot, &("demo".into(), "web".into())).len()
}

#[rstest]
#[case("NoSchedule", 0)]
#[case("PreferNoSchedule", 6)]
fn replacement_pods_avoid_a_node_with_a_no_schedule_taint(#[case] effect: &str, #[case] ready: usize) {
    let mut simulator = cluster(&["node.n1=drained", "node.n2=gone", "node.n3=drained"]);
    let mut tainted_node = node("n4", "z1", 4000);
    tainted_node["spec"] =
        json!({"taints": [{"key": "node-role.kubernetes.io/control-plane", "effect": effect}]});
    add(&mut simulator, "", "Node", &tainted_node);
    assert_eq!(final_ready_pod_count(simulator), ready);
}

#[rstest]
#[case("True", 6)]
#[case("Unknown", 7)]
fn an_unready_pod_recovers_only_by_leaving_an_unready_node(
    #[case] node_status: &str,
    #[case] ready: usize,
    #[values("node.n4=drained", "node.n4=gone")] edit: &str,
) {
    let mut simulator = cluster(&[edit]);
    let mut host = node("n4", "z1", 4000);
    host["status"]["conditions"] = json!([{"type": "Ready", "status": node_status}]);
    add(&mut simulator, "", "Node", &host);
    let mut pod = json!({"metadata": {"namespace": "demo", "labels": {"app": "web"}, "ownerReferences": [
        {"kind": "ReplicaSet", "name": "web", "uid": "rs", "apiVersion": "apps/v1", "controller": true}]}});
    start_on_node(&mut pod, "unready", "n4", 200, &[false]);
    pod["status"]["conditions"] = json!([]);
    add(&mut simulator, "", "Pod", &pod);
    assert_eq!(final_ready_pod_count(simulator), ready);
}
