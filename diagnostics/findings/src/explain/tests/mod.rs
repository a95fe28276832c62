//! Checks that an explanation and the EndpointSlice controller's planned writes agree on the slice, conditions and hints of every endpoint.

mod reference;
mod selected;

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};
use service_client::objects::ObjectKind;
use service_client::protobuf::ContentType;
use service_endpoints::requests::slices::{self, SliceWrite};

use super::planned::Planned;
use super::report::others::{
    AddressExplanation, CidrExplanation, NodePortExplanation, PodExplanation, SliceExplanation,
};
use super::report::{EndpointConditions, EndpointHints, PodState, ServiceExplanation, SliceState};
use super::*;

/// A pod of the namespace `n`.
#[derive(Clone, Debug)]
struct TestPod {
    selected: bool,
    ready: bool,
    terminating: bool,
    finished: bool,
    /// Whether the pod has an IPv4 address, and whether it has an IPv6 address.
    ips: [bool; 2],
    node: Option<usize>,
    named_port: bool,
}

/// The Service `n/s`, with its pods and nodes.
#[derive(Clone, Debug)]
struct Scenario {
    pods: Vec<TestPod>,
    families: Vec<&'static str>,
    publish_not_ready: bool,
    uses_named_port: bool,
    /// The values 0 to 2 choose a `trafficDistribution`, 3 sets the `topology-mode` annotation, and 4 requests no hints.
    hinting: usize,
    max_per_slice: usize,
    zones: [Option<usize>; 4],
}

fn scenario() -> impl Strategy<Value = Scenario> {
    let flags =
        (any::<bool>(), prop::bool::weighted(0.7), prop::bool::weighted(0.2), prop::bool::weighted(0.1));
    let pod = (flags, any::<[bool; 2]>(), prop::option::of(0..6usize), any::<bool>()).prop_map(
        |((selected, ready, terminating, finished), ips, node, named_port)| TestPod {
            selected,
            ready,
            terminating,
            finished,
            ips,
            node,
            named_port,
        },
    );
    let families = prop::sample::select(vec![vec!["IPv4"], vec!["IPv6"], vec!["IPv4", "IPv6"]]);
    let zones = prop::array::uniform4(prop::option::weighted(0.9, 0..3usize));
    (
        prop::collection::vec(pod, 0..12),
        families,
        prop::bool::weighted(0.2),
        any::<bool>(),
        0..5usize,
        1..5usize,
        zones,
    )
        .prop_map(
            |(pods, families, publish_not_ready, uses_named_port, hinting, max_per_slice, zones)| Scenario {
                pods,
                families,
                publish_not_ready,
                uses_named_port,
                hinting,
                max_per_slice,
                zones,
            },
        )
}

impl TestPod {
    fn json(&self, number: usize) -> Value {
        let ips: Vec<Value> = [format!("10.0.0.{}", number + 1), format!("fd00::{:x}", number + 1)]
            .into_iter()
            .zip(self.ips)
            .filter(|(_, has_address)| *has_address)
            .map(|(ip, _)| json!({"ip": ip}))
            .collect();
        let mut pod = json!({
            "metadata": {"name": format!("p{number:02}"), "namespace": "n", "uid": format!("pod-{number}"),
                "labels": {"app": if self.selected { "s" } else { "t" }, "tier": "x"}},
            "spec": {"containers": [{"ports": [{"name": if self.named_port { "http" } else { "other" }, "containerPort": 8080}]}]},
            "status": {"phase": if self.finished { "Failed" } else { "Running" }, "podIPs": ips,
                "conditions": [{"type": "Ready", "status": if self.ready { "True" } else { "False" }}]},
        });
        if let Some(node) = self.node {
            pod["spec"]["nodeName"] = format!("node-{node}").into();
        }
        if self.terminating {
            pod["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
        }
        pod
    }
}

impl Scenario {
    /// A snapshot with all objects except the slices. Pods may be bound to nodes 4 and 5, which do not exist.
    fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::new(Subject::Service { namespace: "n".into(), name: "s".into() });
        for (number, zone) in self.zones.iter().enumerate() {
            let labels = zone.map(|zone| json!({"topology.kubernetes.io/zone": format!("z{zone}")}));
            let node = json!({"metadata": {"name": format!("node-{number}"), "labels": labels},
                "status": {"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}]}});
            add(&mut snapshot, ObjectKind::Nodes, &node);
        }
        add(&mut snapshot, ObjectKind::Services, &self.service());
        for (number, pod) in self.pods.iter().enumerate() {
            add(&mut snapshot, ObjectKind::Pods, &pod.json(number));
        }
        snapshot.mark_known(ObjectKind::Pods);
        snapshot.mark_known(ObjectKind::Slices);
        snapshot
    }

    fn service(&self) -> Value {
        let distribution = ["PreferSameZone", "PreferSameNode", "PreferClose"].get(self.hinting);
        let mode = (self.hinting == 3).then(|| json!({"service.kubernetes.io/topology-mode": "Auto"}));
        json!({
            "metadata": {"name": "s", "namespace": "n", "uid": "service-uid", "annotations": mode},
            "spec": {"type": "ClusterIP", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"], "ipFamilies": self.families,
                "selector": {"app": "s", "tier": "x"}, "publishNotReadyAddresses": self.publish_not_ready,
                "trafficDistribution": distribution,
                "ports": [{"port": 80, "protocol": "TCP", "targetPort": if self.uses_named_port { json!("http") } else { json!(8080) }}]},
        })
    }

    fn settings(&self) -> Settings {
        Settings { max_endpoints_per_slice: self.max_per_slice, ..Settings::default() }
    }

    /// Like `snapshot`, but with the slices that the plan creates. Also returns those slices as JSON.
    fn with_written_slices(&self) -> (Snapshot, Vec<Value>) {
        let mut snapshot = self.snapshot();
        let service = snapshot.index.service("n", "s").unwrap().clone();
        let planned = Planned::of_pods(&snapshot, &service, self.max_per_slice, true);
        let mut written = Vec::new();
        for (number, write) in planned.plan.writes.iter().enumerate() {
            std::assert_matches!(write, SliceWrite::Create(_));
            let request = slices::request(ContentType::Json, &"n".into(), write).unwrap();
            let mut slice: Value = serde_json::from_slice(&request.body).unwrap();
            slice["metadata"]["name"] = format!("s-{number}").into();
            slice["metadata"]["uid"] = format!("slice-{number}").into();
            slice["metadata"]["resourceVersion"] = "7".into();
            add(&mut snapshot, ObjectKind::Slices, &slice);
            written.push(slice);
        }
        (snapshot, written)
    }
}

fn add(snapshot: &mut Snapshot, kind: ObjectKind, object: &Value) {
    snapshot.add(kind, &serde_json::to_vec(object).unwrap()).unwrap();
}

fn explain_scenario(snapshot: &Snapshot, scenario: &Scenario) -> ServiceExplanation {
    super::service(snapshot, "n", "s", &scenario.settings()).unwrap()
}

/// Maps an IP family and a pod name to the slice name, conditions and hints of the pod's endpoint.
type EndpointsByPod = BTreeMap<(String, String), (String, EndpointConditions, Option<EndpointHints>)>;

fn endpoints_in_slices(slices: &[Value]) -> EndpointsByPod {
    let mut by_pod = EndpointsByPod::new();
    for slice in slices {
        let name = slice["metadata"]["name"].as_str().unwrap();
        for endpoint in slice["endpoints"].as_array().unwrap() {
            let names = |list: &Value| -> Vec<String> {
                let all = list.as_array().into_iter().flatten();
                all.map(|entry| entry["name"].as_str().unwrap().to_owned()).collect()
            };
            let flag = |name: &str| endpoint["conditions"][name].as_bool();
            let conditions = EndpointConditions {
                ready: flag("ready"),
                serving: flag("serving"),
                terminating: flag("terminating"),
            };
            let hints = endpoint.get("hints").map(|hints| EndpointHints {
                zones: names(&hints["forZones"]),
                nodes: names(&hints["forNodes"]),
            });
            let pod = endpoint["targetRef"]["name"].as_str().unwrap().to_owned();
            let family = slice["addressType"].as_str().unwrap().to_owned();
            assert!(by_pod.insert((family, pod), (name.to_owned(), conditions, hints)).is_none());
        }
    }
    by_pod
}

fn endpoints_in_explanation(explanation: &ServiceExplanation) -> EndpointsByPod {
    let mut by_pod = EndpointsByPod::new();
    for pod in &explanation.pods {
        for family in &pod.families {
            assert_eq!(family.slice.is_some(), family.state != PodState::LeftOut, "{pod:?}");
            let (Some(slice), Some(conditions)) = (&family.slice, family.conditions) else { continue };
            assert_eq!(conditions.ready == Some(true), family.state == PodState::Ready, "{pod:?}");
            let key = (family.family.clone(), pod.name.clone());
            by_pod.insert(key, (slice.clone(), conditions, family.hints.clone()));
        }
    }
    by_pod
}

proptest! {
    #[test]
    fn the_explanation_matches_the_written_slices(scenario in scenario()) {
        let (snapshot, written) = scenario.with_written_slices();
        let explanation = explain_scenario(&snapshot, &scenario);
        prop_assert_eq!(endpoints_in_explanation(&explanation), endpoints_in_slices(&written));
        prop_assert_eq!(explanation.slices.len(), written.len());
        prop_assert!(explanation.slices.iter().all(|slice| slice.state == SliceState::Right), "{:?}", explanation.slices);
        prop_assert!(explanation.pods.iter().all(|pod| pod.families.iter().all(|family| family.pending.is_none())));
        let selected = scenario.pods.iter().filter(|pod| pod.selected).count();
        prop_assert_eq!((explanation.pods.len(), explanation.counts.selected), (selected, selected));
    }

    #[test]
    fn verdicts_are_the_same_before_and_after_slices_are_written(scenario in scenario()) {
        let (before, after) = (explain_scenario(&scenario.snapshot(), &scenario), explain_scenario(&scenario.with_written_slices().0, &scenario));
        for (before, after) in before.pods.iter().zip(&after.pods) {
            prop_assert_eq!((&before.name, before.state, before.reason), (&after.name, after.state, after.reason));
            for family in &before.families {
                prop_assert_eq!(family.pending.is_some(), family.state != PodState::LeftOut);
            }
        }
        prop_assert!(before.slices.iter().all(|slice| slice.state == SliceState::ToCreate));
    }

    #[test]
    fn each_reason_is_supported_by_the_objects(scenario in scenario()) {
        let explanation = explain_scenario(&scenario.with_written_slices().0, &scenario);
        for pod in &explanation.pods {
            let number: usize = pod.name[1..].parse().unwrap();
            let test_pod = &scenario.pods[number];
            let is_supported = match pod.reason {
                Reason::Ready => test_pod.ready && !test_pod.terminating,
                Reason::Published => scenario.publish_not_ready && (!test_pod.ready || test_pod.terminating),
                Reason::ConditionNotTrue => !test_pod.ready && !test_pod.terminating && !scenario.publish_not_ready,
                Reason::Terminating => test_pod.terminating,
                Reason::TerminalPhase => test_pod.finished,
                Reason::NoAddress => test_pod.ips == [false, false],
                Reason::NoAddressOfFamily => test_pod.ips != [true, true],
                Reason::NoNode => test_pod.node.is_none() && !scenario.publish_not_ready,
                Reason::NodeUnknown => test_pod.node.is_some_and(|node| node > 3) && !scenario.publish_not_ready,
                Reason::NamedPortMissing => scenario.uses_named_port && !test_pod.named_port,
                _ => false,
            };
            prop_assert!(is_supported, "{:?} of {:?}", pod, test_pod);
        }
    }
}

fn ipv4_scenario(pods: Vec<TestPod>) -> Scenario {
    Scenario {
        pods,
        families: vec!["IPv4"],
        publish_not_ready: false,
        uses_named_port: false,
        hinting: 4,
        max_per_slice: 100,
        zones: [Some(0); 4],
    }
}

fn ready_pod() -> TestPod {
    TestPod {
        selected: true,
        ready: true,
        terminating: false,
        finished: false,
        ips: [true, false],
        node: Some(0),
        named_port: true,
    }
}

#[test]
fn a_readiness_gate_is_distinguished_from_a_failing_condition() {
    for (condition, gate, reason, message) in [
        ("True", "example.com/lb", Reason::ReadinessGate, "readiness gate example.com/lb is not True"),
        (
            "False",
            "example.com/lb",
            Reason::ConditionNotTrue,
            "condition ContainersReady is False (Down: a is down)",
        ),
    ] {
        let mut snapshot = ipv4_scenario(Vec::new()).snapshot();
        let mut pod = TestPod { ready: false, ..ready_pod() }.json(0);
        pod["spec"]["readinessGates"] = json!([{"conditionType": gate}]);
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"},
            {"type": "ContainersReady", "status": condition, "reason": "Down", "message": "a is down"}]);
        add(&mut snapshot, ObjectKind::Pods, &pod);
        let explanation = service(&snapshot, "n", "s", &Settings::default()).unwrap();
        assert_eq!((explanation.pods[0].reason, explanation.pods[0].message.as_str()), (reason, message));
    }
}

#[test]
fn pods_that_almost_match_are_found() {
    let mut snapshot = ipv4_scenario(Vec::new()).snapshot();
    let mut one_label_off = ready_pod().json(0);
    one_label_off["metadata"]["labels"] = json!({"app": "s", "tier": "y"});
    let mut elsewhere = ready_pod().json(1);
    elsewhere["metadata"]["namespace"] = "other".into();
    let mut unrelated = ready_pod().json(2);
    unrelated["metadata"]["labels"] = json!({"app": "q"});
    for pod in [&one_label_off, &elsewhere, &unrelated] {
        add(&mut snapshot, ObjectKind::Pods, pod);
    }
    let explanation = service(&snapshot, "n", "s", &Settings::default()).unwrap();
    let found: Vec<(Reason, &str, usize)> = explanation
        .near_misses
        .iter()
        .map(|near| (near.reason, near.message.as_str(), near.pods.count))
        .collect();
    assert_eq!(
        found,
        [
            (Reason::OneLabelOff, "labeled tier=y instead of tier=x", 1),
            (Reason::OtherNamespace, "in namespace other; a Service selects only in its own namespace", 1),
        ]
    );
    assert_eq!(explanation.findings[0].reason, "NoPods");
}

#[test]
fn a_near_miss_names_the_first_service_that_selects_its_pods() {
    let mut snapshot = ipv4_scenario(Vec::new()).snapshot();
    let mut pod = ready_pod().json(0);
    pod["metadata"]["labels"] = json!({"app": "s", "tier": "y"});
    add(&mut snapshot, ObjectKind::Pods, &pod);
    for (namespace, name, selector) in [
        ("another", "a", json!({"tier": "y"})),
        ("n", "b", json!({"app": "s", "zone": "z"})),
        ("n", "c", json!({"tier": "y"})),
        ("n", "d", json!({"app": "s"})),
    ] {
        let other =
            json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"selector": selector}});
        add(&mut snapshot, ObjectKind::Services, &other);
    }
    let spec = json!({"type": "ExternalName", "externalName": "example.com", "selector": {"tier": "y"}});
    add(
        &mut snapshot,
        ObjectKind::Services,
        &json!({"metadata": {"namespace": "n", "name": "a"}, "spec": spec}),
    );
    let explanation = service(&snapshot, "n", "s", &Settings::default()).unwrap();
    assert_eq!(
        explanation.near_misses[0].message,
        "labeled tier=y instead of tier=x; already selected by Service n/c"
    );
}

#[test]
fn unreadable_nodes_are_reported_as_unknown() {
    let scenario = ipv4_scenario(vec![ready_pod()]);
    let mut snapshot = Snapshot::new(Subject::Service { namespace: "n".into(), name: "s".into() });
    add(&mut snapshot, ObjectKind::Services, &scenario.service());
    add(&mut snapshot, ObjectKind::Pods, &scenario.pods[0].json(0));
    snapshot.mark_missing(ObjectKind::Nodes, "nodes is forbidden");
    snapshot.settle();
    let explanation = service(&snapshot, "n", "s", &Settings::default()).unwrap();
    assert_eq!(explanation.pods[0].reason, Reason::Ready);
    assert!(explanation.slices.is_empty());
    let unknown: Vec<(&str, &str)> = explanation.unknown.iter().map(|u| (u.kind, u.why.as_str())).collect();
    assert_eq!(unknown[0], ("Node", "nodes is forbidden"));
}

#[test]
fn similar_names_are_suggested_for_an_unknown_service() {
    let mut snapshot = ipv4_scenario(Vec::new()).snapshot();
    for (namespace, name) in [("n", "hello"), ("n", "hello-np"), ("n", "registry"), ("m", "helo")] {
        add(
            &mut snapshot,
            ObjectKind::Services,
            &json!({"metadata": {"name": name, "namespace": namespace}}),
        );
    }
    assert_eq!(near_services(&snapshot, "n", "helo"), ["hello", "m/helo"]);
    assert_eq!(near_services(&snapshot, "n", "zzzzz"), Vec::<String>::new());
}

#[test]
fn the_schema_is_current() {
    let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let all = json!({
        "ServiceExplanation": schemars::schema_for!(ServiceExplanation),
        "PodExplanation": schemars::schema_for!(PodExplanation),
        "EndpointSliceExplanation": schemars::schema_for!(SliceExplanation),
        "AddressExplanation": schemars::schema_for!(AddressExplanation),
        "NodePortExplanation": schemars::schema_for!(NodePortExplanation),
        "ServiceCIDRExplanation": schemars::schema_for!(CidrExplanation),
        "RangeExplanation": schemars::schema_for!(super::range::RangeExplanation),
        "CheckReport": schemars::schema_for!(crate::check::CheckReport),
        "ProbeReport": schemars::schema_for!(crate::probe::ProbeReport),
        "Simulation": schemars::schema_for!(crate::simulate::report::Simulation),
    });
    let schema = serde_json::to_string_pretty(&all).unwrap() + "\n";
    let file = docs.join("reference/explain.schema.json");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, &schema).unwrap();
    }
    let stored = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        stored == schema,
        "docs/reference/explain.schema.json is not current: UPDATE_DOCS=1 cargo test -p service-findings explain"
    );
}

/// A snapshot for explaining an address, a node port or a ServiceCIDR. Its Service `n/s` has 10.96.0.9 and the node port 30080.
fn snapshot_with_allocations(subject: Subject) -> Snapshot {
    let mut snapshot = Snapshot::new(subject);
    let mut object = ipv4_scenario(Vec::new()).service();
    object["spec"]["type"] = "NodePort".into();
    object["spec"]["ports"][0]["nodePort"] = 30080.into();
    add(&mut snapshot, ObjectKind::Services, &object);
    let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/24"]}});
    add(&mut snapshot, ObjectKind::Cidrs, &cidr);
    for (ip, holder) in [("10.96.0.9", "s"), ("10.96.0.77", "gone")] {
        let labels = json!({"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io", "ipaddress.kubernetes.io/ip-family": "IPv4"});
        let address = json!({"metadata": {"name": ip, "labels": labels},
            "spec": {"parentRef": {"resource": "services", "namespace": "n", "name": holder}}});
        add(&mut snapshot, ObjectKind::Addresses, &address);
    }
    snapshot
}

#[test]
fn addresses_and_node_ports_are_explained_with_their_holder() {
    use super::report::others::AllocationState;
    for (ip, holding, fragment) in [
        (
            "10.96.0.9",
            AllocationState::Held,
            "a cluster IP of Service n/s; in the lower band of 10.96.0.0/24 (ServiceCIDR kubernetes)",
        ),
        ("10.96.0.77", AllocationState::Orphaned, "assigns it to services/n/gone, which does not use it"),
        ("10.96.0.50", AllocationState::Free, "in the upper band of 10.96.0.0/24 (ServiceCIDR kubernetes)"),
        ("10.96.0.0", AllocationState::Unavailable, "never allocated"),
        ("10.9.9.9", AllocationState::Unavailable, "not in any ServiceCIDR"),
    ] {
        let ip: std::net::IpAddr = ip.parse().unwrap();
        let found = address(&snapshot_with_allocations(Subject::Address(ip)), ip);
        assert_eq!(found.holding, holding, "{found:?}");
        assert!(found.message.contains(fragment), "{found:?}");
    }
    for (port, holding, fragment) in [
        (30080, AllocationState::Unrecorded, "a node port of Service n/s"),
        (30500, AllocationState::Free, "not used by any Service"),
        (8080, AllocationState::Unavailable, "not in any node port range"),
    ] {
        let found = node_port(&snapshot_with_allocations(Subject::NodePort(port)), port);
        assert_eq!(found.holding, holding, "{found:?}");
        assert!(found.message.contains(fragment), "{found:?}");
    }
    let found = cidr(
        &snapshot_with_allocations(Subject::Cidr("kubernetes".into())),
        "kubernetes",
        &Settings::default(),
    )
    .unwrap();
    assert_eq!((found.usable, found.blockers.count), (true, 2));
}

#[test]
fn a_pod_explanation_lists_selecting_and_nearly_selecting_services() {
    let mut snapshot = Snapshot::new(Subject::Pod { namespace: "n".into(), name: "p00".into() });
    let scenario = ipv4_scenario(vec![TestPod { ready: false, ..ready_pod() }]);
    add(&mut snapshot, ObjectKind::Nodes, &json!({"metadata": {"name": "node-0"}}));
    add(&mut snapshot, ObjectKind::Services, &scenario.service());
    let mut near = scenario.service();
    near["metadata"]["name"] = "near".into();
    near["spec"]["selector"] = json!({"app": "s", "tier": "y"});
    add(&mut snapshot, ObjectKind::Services, &near);
    add(&mut snapshot, ObjectKind::Pods, &scenario.pods[0].json(0));
    let found = pod(&snapshot, "n", "p00", &Settings::default()).unwrap();
    let services: Vec<(&str, Reason)> =
        found.services.iter().map(|entry| (entry.service.as_str(), entry.verdict.reason)).collect();
    assert_eq!(services, [("s", Reason::ConditionNotTrue)]);
    assert_eq!((found.near_services.len(), found.near_services[0].service.as_str()), (1, "near"));
}

#[test]
fn a_pod_with_undecodable_container_statuses_is_still_read() {
    for subject in [Subject::NodePort(30080), Subject::Pod { namespace: "n".into(), name: "p".into() }] {
        let mut snapshot = Snapshot::new(subject);
        let mut pod =
            json!({"metadata": {"namespace": "n", "name": "p"}, "status": {"containerStatuses": "edited"}});
        snapshot.add(ObjectKind::Pods, pod.to_string().as_bytes()).unwrap();
        assert!(snapshot.index.namespace("n").unwrap().pods.get("p").is_some());
        pod["status"]["podIP"] = json!(7);
        assert!(snapshot.add(ObjectKind::Pods, pod.to_string().as_bytes()).is_err());
    }
}
