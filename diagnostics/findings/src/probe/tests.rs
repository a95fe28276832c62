//! Tests of plans, manifests and verdicts on a simulated network. A separate test on a real cluster injects the same faults.

use std::time::Duration;

use rstest::rstest;
use serde_json::{Value, json};
use service_client::objects::ObjectKind;

use super::ClientKind::{Backend, Node, Outside, Pod};
use super::TargetKind::{ClusterIP, Endpoint, LoadBalancer, Name, NodePort, ServicePort};
use super::*;
use crate::explain::{Settings, Snapshot, Subject};
use crate::input::{Input, Object};

const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: default, uid: s}, spec: {type: NodePort, \
    selector: {app: web}, clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], ipFamilies: [IPv4], \
    ports: [{port: 80, targetPort: 8080, nodePort: 30080, protocol: TCP}]}, status: {}}";
// A string of the form `from => to` is a text replacement, which `Cluster::new` applies to `SERVICE`.
const LOAD_BALANCER: &[&str] =
    &["NodePort => LoadBalancer", "status: {} => status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}"];
const HEADLESS: &[&str] = &["NodePort => ClusterIP", "10.96.0.9 => None", ", nodePort: 30080 => "];
const EXTERNAL_NAME: &[&str] = &[
    "NodePort => ExternalName, externalName: db.example",
    "clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], => ",
];

/// The Service `default/web` in a cluster with the nodes `n1`, `n2` and so on. Pod `web-1` runs on `n1`, pod `web-2` on `n2`, and so on for
/// as many pods as the test requests.
struct Cluster {
    objects: Objects,
    options: Options,
    snapshot_objects: Vec<Value>,
}

impl Cluster {
    fn new(nodes: usize, pods: usize, edits: &[&str]) -> Self {
        let service = edits.iter().fold(SERVICE.to_owned(), |text, edit| {
            let (from, to) = edit.split_once(" => ").unwrap();
            assert!(text.contains(from), "{from}");
            text.replace(from, to)
        });
        let ip = |n: usize| format!("10.1.{}.{}", n / 250, n % 250);
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let node = |n| {
            let addresses = json!([{"type": "InternalIP", "address": ip(n).replace("10.1.", "10.0.")}]);
            json!({"metadata": {"name": format!("n{n}")}, "status": {"conditions": ready, "addresses": addresses}})
        };
        let pod = |n| {
            json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": format!("web-{n}"), "namespace": "default", "uid": "p", "labels": {"app": "web"}},
                "spec": {"nodeName": format!("n{n}"), "containers": [{"name": "c", "ports": [{"containerPort": 9}]}]},
                "status": {"phase": "Running", "hostIP": "10.0.0.1", "podIP": ip(n), "podIPs": [{"ip": ip(n)}], "conditions": ready}})
        };
        let endpoint = |n| json!({"addresses": [ip(n)], "nodeName": format!("n{n}"), "targetRef": {"kind": "Pod", "name": format!("web-{n}")}});
        let endpoints: Value = (1..=pods).map(endpoint).collect();
        let slice =
            json!({"metadata": {}, "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints});
        let objects = Objects {
            service: serde_saphyr::from_str(&service).unwrap(),
            slices: vec![serde_json::from_value(slice).unwrap()],
            nodes: Some(serde_json::from_value((1..=nodes).map(node).collect()).unwrap()),
            pods: serde_json::from_value((1..=pods).map(pod).collect()).unwrap(),
        };
        let snapshot_objects =
            (1..=pods).map(pod).chain([serde_json::to_value(&objects.service).unwrap()]).collect();
        Self { objects, options: Options::default(), snapshot_objects }
    }

    fn plan(&self) -> Plan {
        Plan::new(&self.objects, &self.options).unwrap()
    }

    fn nodes(&self) -> Vec<String> {
        self.plan().pods.into_iter().map(|task| task.client.node.unwrap_or_default()).collect()
    }

    fn set_node_spec(&mut self, node: usize, spec: Value) {
        self.objects.nodes.as_mut().unwrap()[node - 1].spec = serde_json::from_value(spec).unwrap();
    }

    /// Runs the plan on a simulated network. `network` returns the result line of `agent.sh` for a faulty connection, and `None` for a
    /// working connection. If `listeners` is set, a backend is inspected and has those sockets.
    fn probe(&self, listeners: Option<&str>, network: impl Fn(Path) -> Option<&'static str>) -> ProbeReport {
        self.probe_changing(listeners, &network, &network)
    }

    /// Like [`Self::probe`], but the faults change from `first` to `later` when the endpoints are tested again.
    fn probe_changing(&self, listeners: Option<&str>, first: Faults<'_>, later: Faults<'_>) -> ProbeReport {
        let plan = self.plan();
        let mut results = Results::default();
        let run = |results: &mut Results, task: &Task, network: Faults<'_>| {
            let number = |node: &Option<String>| node.as_ref().map_or(0, |name| name[1..].parse().unwrap());
            let address = plan.addresses.first().map_or("192.0.2.1".to_owned(), ToString::to_string);
            let line = |(index, target): (usize, &Target)| {
                let fault =
                    network((task.client.kind, number(&task.client.node), target.kind, number(&target.node)));
                format!("{index} {}", fault.unwrap_or(&format!("reached 1 0 {address}")))
            };
            let mut lines: Vec<_> = task.targets.iter().enumerate().map(line).collect();
            lines.extend(listeners.unwrap_or_default().split_whitespace().map(|socket| {
                socket.strip_suffix("/udp").map_or(format!("listen {socket}"), |udp| format!("udp {udp}"))
            }));
            results.read(&plan, task, &(lines.join("\n") + "\nend\n")).unwrap();
        };
        for task in plan.pods.iter().chain([&plan.outside]) {
            run(&mut results, task, first);
        }
        if let Some(task) = listeners.and_then(|_| plan.backend(&results.connections)) {
            run(&mut results, &task, first);
        }
        let mut recheck = Results::default();
        for task in plan.recheck(&results.connections) {
            run(&mut recheck, &task, later);
        }
        if !recheck.connections.is_empty() {
            results.add_recheck(recheck);
        }
        let subject = Subject::Service { namespace: "default".into(), name: "web".into() };
        let mut input = Input::new(Snapshot::of_server(subject), "default");
        for object in &self.snapshot_objects {
            let group = object["apiVersion"].as_str().unwrap().trim_end_matches("v1").trim_end_matches('/');
            input
                .add(Object::new(group, object["kind"].as_str().unwrap(), object.to_string().as_bytes()))
                .unwrap();
        }
        input.snapshot().mark_known(ObjectKind::Pods);
        report(&input.finish(0), &Settings::default(), &plan, results)
    }
}

/// The kind of client and its node number, then the kind of target and its node number. The number 0 means no node.
type Path = (ClientKind, usize, TargetKind, usize);
type Network = fn(Path) -> Option<&'static str>;
type Faults<'a> = &'a dyn Fn(Path) -> Option<&'static str>;

// A result line has the outcome, the number of successful attempts and the number of failed attempts.
const REFUSED: &str = "refused 0 2";
const TIMED_OUT: &str = "timeout 0 2";
const INTERMITTENT: &str = "timeout 3 2";

/// Asserts that the first finding matches `expected`, which is written as `Severity Code: part of the message`. Also asserts that no other
/// finding is a problem.
#[track_caller]
fn assert_cause(report: &ProbeReport, expected: &str) {
    let findings = &report.check.findings;
    let found: Vec<_> = findings
        .iter()
        .map(|finding| format!("{} {}: {}", finding.severity, finding.code, finding.message))
        .collect();
    let (label, part) = expected.split_once(": ").unwrap();
    assert!(
        found.first().is_some_and(|first| first.starts_with(label) && first.contains(part)),
        "{found:#?}"
    );
    assert!(!found[1..].iter().any(|other| other.starts_with("Problem")), "{found:#?}");
}

fn gaps(report: &ProbeReport) -> Vec<&str> {
    report.check.unknown.iter().map(|gap| gap.kind).collect()
}

#[rstest]
#[case(&[], &["Hairpin"])]
#[case(LOAD_BALANCER, &["Hairpin"])]
#[case(HEADLESS, &[])]
fn a_healthy_service_passes_and_disproves_suspected_faults(
    #[case] edits: &[&str],
    #[case] untested: &[&str],
) {
    let report = Cluster::new(2, 2, edits).probe(None, |_| None);
    assert!(
        report.check.findings.iter().all(|finding| finding.code == "HeadlessPortMapping"),
        "{:?}",
        report.check.findings
    );
    assert_eq!(gaps(&report), untested);
}

#[rstest]
#[case("Problem NotListening: or the process listens only on loopback; --inspect-backend", &[], |(_, _, to, _)| (to != Name).then_some(REFUSED))]
#[case("Problem NotListening: endpoint 10.1.0.2:8080 on n2 from", &[], |path| match path {
    (_, _, Endpoint, 2) => Some(REFUSED),
    (_, _, ClusterIP | NodePort, _) => Some("refused 1 2"),
    _ => None,
})]
#[case("Problem TrafficDropped: No NetworkPolicy applies", &[], |(_, _, to, _)| (to != Name).then_some(TIMED_OUT))]
#[case("Problem CrossNodeTrafficFails: from n1 to n2, from n2 to n1, from n3 to n1", &[], |path| match path {
    (_, from, Endpoint, to) if from != to => Some(TIMED_OUT),
    (_, _, ClusterIP | NodePort, _) => Some(INTERMITTENT),
    _ => None,
})]
#[case("Problem ProxyMissingOrStale: proxy on n2 is missing or stale, or pod traffic bypasses its rules; --host-network", &[], |path| match path {
    (_, 2, ClusterIP, _) => Some(TIMED_OUT),
    (_, _, NodePort, 2) => Some(REFUSED),
    _ => None,
})]
#[case("Problem ProxyMissingOrStale: proxy on n3 has a stale endpoint", &[], |path| matches!(path, (_, 3, ClusterIP, _)).then_some(INTERMITTENT))]
#[case("Problem ProxyMissingOrStale: nodePortAddresses", &[], |path| matches!(path, (_, _, NodePort, 1)).then_some(REFUSED))]
#[case("Problem DNSFails: Either cluster DNS is down", &[], |(_, _, to, _)| (to == Name).then_some("timeout 0 1"))]
#[case("Problem DNSFails: Other nodes resolve the name", &[], |path| matches!(path, (_, 2, Name, _)).then_some("timeout 0 1"))]
#[case("Problem DNSFails: has no record", HEADLESS, |(_, _, to, _)| (to == Name).then_some("unresolved 0 1"))]
#[case("Problem DNSFails: returns 10.96.0.1,", &[], |(_, _, to, _)| (to == Name).then_some("reached 1 0 10.96.0.1"))]
#[case("Problem DNSFails: db.example does not exist", EXTERNAL_NAME, |_| Some("unresolved 0 1"))]
#[case("Warning HeadlessPortMapping: Service port 10.1.0.1:80", HEADLESS, |(_, _, to, _)| (to == ServicePort).then_some(REFUSED))]
#[case("Problem NodePortBlocked: works inside the cluster", &[], |(from, _, _, _)| (from == Outside).then_some(TIMED_OUT))]
#[case("Problem NodePortBlocked: --host-network shows which", &[], |path| matches!(path, (_, _, NodePort, 1)).then_some(TIMED_OUT))]
#[case("Warning NodePortBlocked: Other clients reach the node port", &[], |path| matches!(path, (Pod, 2, NodePort, 1)).then_some(TIMED_OUT))]
#[case("Note NodePortBlocked: from this machine", LOAD_BALANCER, |path| matches!(path, (Outside, _, NodePort, _)).then_some(TIMED_OUT))]
#[case("Problem ExternalAddressUnreachable: 192.0.2.7:80", LOAD_BALANCER, |(from, _, _, _)| (from == Outside).then_some(TIMED_OUT))]
#[case("Warning ExternalAddressUnreachable: pods can use", LOAD_BALANCER, |path| matches!(path, (Pod, _, LoadBalancer, _)).then_some(TIMED_OUT))]
#[case("Warning ExternalAddressUnreachable: not in 10.9.0.0/16", &[LOAD_BALANCER[0], LOAD_BALANCER[1], "selector => loadBalancerSourceRanges: [10.9.0.0/16], selector"],
    |(_, _, to, _)| (to == LoadBalancer).then_some(TIMED_OUT))]
#[case("Problem LocalPolicyDrops: from a pod on n3", &["selector => internalTrafficPolicy: Local, selector"], |path| matches!(path, (_, 3, ClusterIP, _)).then_some(TIMED_OUT))]
#[case("Problem LocalPolicyDrops: 30080 on n3", &["selector => externalTrafficPolicy: Local, selector"], |path| matches!(path, (_, _, NodePort, 3)).then_some(TIMED_OUT))]
#[case("Problem ProxyMissingOrStale: n1", &["selector => internalTrafficPolicy: Local, selector"], |path| matches!(path, (_, 1, ClusterIP, _)).then_some(TIMED_OUT))]
#[case("Note LocalPolicyDrops: health check", &[LOAD_BALANCER[0], LOAD_BALANCER[1], "selector => externalTrafficPolicy: Local, healthCheckNodePort: 30081, selector"],
    |path| matches!(path, (_, _, NodePort, 3)).then_some(TIMED_OUT))]
#[case("Warning ConnectionFails: One connection", &[], |path| matches!(path, (_, 1, ClusterIP, _)).then_some("reached 20 1"))]
#[case("Warning ConnectionFails: One connection", LOAD_BALANCER, |path| match path {
    (Outside, _, NodePort, 1) => Some(TIMED_OUT),
    (Outside, _, LoadBalancer, _) => Some("reached 2 1"),
    _ => None,
})]
#[case("Warning ConnectionFails: 192.0.2.7:80 from this machine took a second", LOAD_BALANCER,
    |path| matches!(path, (Outside, _, LoadBalancer, _)).then_some("reached 6 0 late=3"))]
#[case("Warning NodePortBlocked: 30080 on n3", LOAD_BALANCER, |path| matches!(path, (_, _, NodePort, 3)).then_some(TIMED_OUT))]
#[case("Warning NodePortBlocked: FORWARD", LOAD_BALANCER, |path| matches!(path, (Outside, _, NodePort, 1)).then_some(INTERMITTENT))]
#[case("Problem ExternalAddressUnreachable: FORWARD", LOAD_BALANCER, |(from, _, _, _)| (from == Outside).then_some(INTERMITTENT))]
#[case("Problem ConnectionFails: not a refusal", &[], |path| matches!(path, (_, 1, ClusterIP, _)).then_some("failed 0 2"))]
fn a_probe_reports_the_root_cause_first_and_omits_its_effects(
    #[case] expected: &str,
    #[case] edits: &[&str],
    #[case] network: Network,
) {
    assert_cause(&Cluster::new(3, 2, edits).probe(None, network), expected);
}

#[rstest]
#[case(
    "Problem ListensOnLoopback: only on 127.0.0.1:8080, [::1]:8080",
    "::ffff:127.0.0.1:8080 ::1:8080 0.0.0.0:9"
)]
#[case("Problem NotListening: listens on [::]:80 instead", ":::80")]
#[case("Problem NotListening: no TCP port", "")]
#[case("Problem ProtocolMismatch: 0.0.0.0:8080 with UDP", "0.0.0.0:9 0.0.0.0:8080/udp")]
#[case("Problem NotListening: UDP sockets on 0.0.0.0:53", "0.0.0.0:53/udp")]
#[case("Problem TrafficDropped: a firewall rejects", ":::8080")]
fn inspecting_backend_sockets_identifies_why_a_connection_is_refused(
    #[case] expected: &str,
    #[case] sockets: &str,
) {
    let network = |path| matches!(path, (_, _, Endpoint, 2) | (_, _, ClusterIP, _)).then_some(REFUSED);
    let report = Cluster::new(2, 2, &[]).probe(Some(sockets), network);
    assert_cause(&report, expected);
    assert!(report.check.findings[0].message.contains("Pod web-2"));
}

#[test]
fn one_late_handshake_is_ignored_and_several_from_a_backend_suggest_hairpin_traffic() {
    let cluster = Cluster::new(2, 2, &[]);
    let probe = |line| cluster.probe(Some(""), |(from, ..)| (from == Backend).then_some(line));
    assert!(probe("reached 50 0 late=1").check.findings.is_empty());
    assert_cause(&probe("reached 50 0 late=9"), "Warning HairpinFails: from backend web-1");
}

#[test]
fn a_failure_of_dns_does_not_hide_late_handshakes() {
    let report = Cluster::new(2, 2, &[]).probe(None, |path| match path {
        (_, _, Name, _) => Some("timeout 0 1"),
        (Outside, ..) => Some("reached 6 0 late=3"),
        _ => None,
    });
    assert_cause(&report, "Problem DNSFails: Either cluster DNS is down");
    assert!(report.check.findings.iter().any(|finding| finding.message.contains("took a second")));
}

#[test]
fn the_node_port_of_a_tainted_node_is_tested_if_all_other_nodes_have_endpoints() {
    let probe = |edits: &[&str]| {
        let mut cluster = Cluster::new(3, 2, edits);
        cluster.set_node_spec(3, json!({"taints": [{"key": "control-plane", "effect": "NoSchedule"}]}));
        assert_eq!(cluster.nodes(), ["n1", "n2"]);
        cluster.probe(None, |path| matches!(path, (_, _, NodePort, 3)).then_some(TIMED_OUT))
    };
    assert_cause(&probe(&[]), "Warning NodePortBlocked: 30080 on n3");
    assert_cause(&probe(LOAD_BALANCER), "Warning NodePortBlocked: 30080 on n3");
    assert!(probe(&["selector => externalTrafficPolicy: Local, selector"]).check.findings.is_empty());
}

#[test]
fn hairpin_traffic_is_tested_from_a_backend() {
    let network = |(from, ..): Path| (from == Backend).then_some(INTERMITTENT);
    let report = Cluster::new(2, 2, &[]).probe(Some(""), network);
    assert_cause(&report, "Problem HairpinFails: from backend web-1");
    assert!(gaps(&report).is_empty());
    let sticky = Cluster::new(2, 2, &["selector => sessionAffinity: ClientIP, selector"]);
    assert_eq!(gaps(&sticky.probe(Some(""), |_| None)), ["Hairpin"]);
}

#[rstest]
#[case("Problem ProxyMissingOrStale: br_netfilter", |path| matches!(path, (Pod, 2, ClusterIP, _)).then_some(TIMED_OUT))]
#[case("Problem ProxyMissingOrStale: is not running", |path| matches!(path, (_, 2, ClusterIP, _)).then_some(TIMED_OUT))]
#[case("Problem ProxyMissingOrStale: nodePortAddresses", |path| matches!(path, (_, _, NodePort, 2)).then_some(TIMED_OUT))]
#[case("Problem NodePortBlocked: a firewall", |(from, _, to, _)| (from != Node && to == NodePort).then_some(TIMED_OUT))]
#[case("Problem TrafficDropped: the application works", |(from, _, to, _)| (from != Node && to != Name).then_some(TIMED_OUT))]
fn probing_from_the_host_network_narrows_down_the_cause(#[case] expected: &str, #[case] network: Network) {
    let mut cluster = Cluster::new(2, 2, &[]);
    cluster.options.host_network = true;
    assert_cause(&cluster.probe(None, network), expected);
}

#[rstest]
#[case("Either NetworkPolicy deny or a firewall", json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Ingress"]}))]
#[case("Either NetworkPolicy deny or a firewall", json!({"podSelector": {}, "policyTypes": ["Egress"]}))]
#[case("No NetworkPolicy applies", json!({"podSelector": {"matchLabels": {"app": "db"}}, "policyTypes": ["Ingress", "Egress"]}))]
fn a_network_policy_is_reported_if_it_selects_the_client_or_the_backend(
    #[case] expected: &str,
    #[case] spec: Value,
) {
    let mut cluster = Cluster::new(2, 2, &[]);
    let metadata = json!({"name": "deny", "namespace": "default", "uid": "n"});
    cluster.snapshot_objects.push(json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}));
    let report = cluster.probe(None, |(_, _, to, _)| (to != Name).then_some(TIMED_OUT));
    assert_cause(&report, &format!("Problem TrafficDropped: {expected}"));
}

/// The backend's accept queue may fill up after any number of connections, so the test tries each number. It also rotates the order in
/// which the clients connect.
#[test]
fn a_hanging_backend_is_not_mistaken_for_a_proxy_or_network_fault() {
    let mut cluster = Cluster::new(2, 1, LOAD_BALANCER);
    cluster.options.host_network = true;
    let paths = std::cell::RefCell::new(Vec::new());
    cluster.probe(Some(""), |path| {
        paths.borrow_mut().extend((path.2 != Name && path.0 != Outside).then_some(path));
        None
    });
    let mut paths = paths.into_inner();
    let full_queue = |(_, _, to, _): Path| (to != Name).then_some(TIMED_OUT);
    for _ in 0..paths.len() {
        paths.rotate_left(1);
        for (position, last) in paths.iter().enumerate() {
            let accepted = &paths[..position];
            let filling_queue = |path: Path| match path {
                _ if accepted.contains(&path) => None,
                (_, _, ClusterIP, _) if path == *last => Some(INTERMITTENT),
                _ => full_queue(path),
            };
            let report = cluster.probe_changing(Some(""), &filling_queue, &full_queue);
            let was_reached = accepted.iter().any(|path| path.2 == Endpoint);
            let expected = if was_reached {
                "Problem NotAccepting: "
            } else {
                "Problem TrafficDropped: backend that hangs"
            };
            assert_cause(&report, expected);
        }
    }
}

#[rstest]
#[case(TIMED_OUT, false)]
#[case(INTERMITTENT, true)]
fn intermittent_timeouts_mention_a_slow_backend_as_a_possible_cause(
    #[case] line: &'static str,
    #[case] mentions_hanging_backend: bool,
) {
    let report =
        Cluster::new(2, 1, &[]).probe(None, |path| matches!(path, (_, 2, ClusterIP, _)).then_some(line));
    assert_cause(&report, "Problem ProxyMissingOrStale: n2");
    assert_eq!(report.check.findings[0].message.contains("backend that hangs"), mentions_hanging_backend);
}

#[test]
fn timeouts_to_a_host_network_backend_are_attributed_to_the_node_firewall() {
    let mut cluster = Cluster::new(2, 1, &[]);
    cluster.objects.slices[0].endpoints.as_mut().unwrap()[0].addresses = vec!["10.0.0.1".into()];
    let report = cluster.probe(None, |(_, from, to, _)| (from == 2 && to != Name).then_some(TIMED_OUT));
    assert_cause(&report, "Problem TrafficDropped: firewall on or in front of n1 drops port 8080");
}

#[test]
fn an_address_that_is_not_announced_is_not_reported_as_a_routing_fault() {
    let status = "status: {} => status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}, conditions: [{type: \
        service-control-plane.io/Announced, status: 'False', reason: r, message: m, lastTransitionTime: '2026-01-01T00:00:00Z'}]}";
    let cluster = Cluster::new(2, 2, &[LOAD_BALANCER[0], status]);
    assert_cause(
        &cluster.probe(None, |(_, _, to, _)| (to == LoadBalancer).then_some(TIMED_OUT)),
        "Problem AddressNotAnnounced: ",
    );
}

#[test]
fn a_timeout_to_a_node_without_a_probe_pod_reports_both_possible_causes() {
    let mut cluster = Cluster::new(2, 1, &[]);
    cluster.options.nodes = vec!["n2".into()];
    let report = cluster.probe(None, |(_, _, to, _)| (to != Name).then_some(TIMED_OUT));
    assert_cause(
        &report,
        "Problem TrafficDropped: traffic between nodes may be failing. To test that, run again with --node n1",
    );
}

#[test]
fn a_problem_that_explain_already_found_is_not_reported_twice() {
    let network = |(_, _, to, _): Path| (to != Name).then_some(REFUSED);
    assert_cause(&Cluster::new(2, 0, &[]).probe(None, network), "Problem NoPods: ");
    let mut unpublished = Cluster::new(2, 2, &[]);
    unpublished.objects.slices.clear();
    assert_cause(&unpublished.probe(None, network), "Problem NoReadyEndpoint: EndpointSlices");
}

#[test]
fn every_failure_and_pair_of_failures_is_reported() {
    let mut cluster = Cluster::new(2, 1, LOAD_BALANCER);
    cluster.options.host_network = true;
    let paths = std::cell::RefCell::new(Vec::new());
    let healthy = cluster.probe(Some(""), |path| {
        paths.borrow_mut().push(path);
        None
    });
    assert!(healthy.check.findings.is_empty());
    let paths = paths.into_inner();
    for (index, first) in paths.iter().enumerate() {
        for second in &paths[index..] {
            let report =
                cluster.probe(Some(""), |path| (path == *first || path == *second).then_some(TIMED_OUT));
            assert!(
                report.check.findings.iter().any(|finding| finding.message.starts_with("Cannot")),
                "{first:?} {second:?}"
            );
        }
    }
}

#[test]
fn the_size_of_a_plan_is_bounded() {
    let size = |nodes| {
        let plan = Cluster::new(nodes, nodes / 2, LOAD_BALANCER).plan();
        let targets = plan.pods.iter().chain([&plan.outside]).flat_map(|task| &task.targets);
        (plan.pods.len(), targets.map(|target| target.samples).sum::<u32>())
    };
    assert_eq!([size(30), size(3000)], [(4, 314); 2]);
    let report = Cluster::new(30, 15, &[]).probe(None, |_| None);
    assert_eq!(gaps(&report), ["Node", "Endpoint", "Hairpin"]);
}

#[test]
fn the_sample_has_usable_nodes_with_and_without_endpoints() {
    let mut cluster = Cluster::new(9, 4, &[]);
    let reserved = json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]});
    cluster.set_node_spec(1, json!({"unschedulable": true}));
    cluster.set_node_spec(2, reserved.clone());
    cluster.set_node_spec(5, reserved);
    cluster.set_node_spec(
        6,
        json!({"taints": [{"key": "node.kubernetes.io/disk-pressure", "effect": "NoSchedule"}]}),
    );
    assert_eq!(cluster.nodes(), ["n2", "n3", "n7", "n8"]);
    assert_eq!(
        Template::default().pod(0, &cluster.plan().pods[0], None)["spec"]["tolerations"][0]["key"],
        "gpu"
    );
    cluster.objects.nodes = None;
    assert_eq!(cluster.nodes(), ["n1", "n2", "n3", "n4"]);
    cluster.objects.pods.clear();
    assert_eq!(cluster.nodes(), [""]);
}

#[test]
fn planning_fails_for_invalid_options_or_without_nodes() {
    let error = |nodes: &[&str], ports: &[u16]| {
        let options = Options {
            nodes: nodes.iter().map(|name| (*name).into()).collect(),
            ports: ports.into(),
            ..Options::default()
        };
        Plan::new(&Cluster::new(0, 0, &[]).objects, &options).unwrap_err()
    };
    assert_eq!(error(&[], &[]), PlanError::NoNodes);
    assert_eq!(error(&["n9"], &[]), PlanError::UnknownNode("n9".into()));
    assert_eq!(error(&["a", "b", "c", "d", "e"], &[]), PlanError::TooMany("--node", 4));
    assert_eq!(error(&[], &[8080]), PlanError::UnknownPort(8080));
}

#[rstest]
#[case("clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], => ")]
#[case("[IPv4] => [IPv4, IPv6]")]
fn a_pending_service_is_not_probed_as_headless(#[case] edit: &str) {
    let cluster = Cluster::new(1, 1, &[edit]);
    assert_eq!(Plan::new(&cluster.objects, &cluster.options).unwrap_err(), PlanError::NoClusterIp);
}

#[test]
fn only_the_services_own_tcp_addresses_are_targets() {
    let edits = [
        "NodePort => LoadBalancer",
        "[10.96.0.9], ipFamilies: [IPv4] => [10.96.0.9, 'fd00::9'], ipFamilies: [IPv4, IPv6]",
        "TCP}] => TCP}, {name: dns, port: 53, protocol: UDP}]",
        "status: {} => status: {loadBalancer: {ingress: [{hostname: '$(reboot)'}, {hostname: '-e'}, {hostname: lb.example}, {ip: 127.0.0.1}]}}",
    ];
    let mut cluster = Cluster::new(1, 1, &edits);
    let targets = |task: &Task| task.targets.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let plan = cluster.plan();
    assert_eq!(
        targets(&plan.pods[0]),
        "endpoint 10.1.0.1:8080 on n1, cluster IP 10.96.0.9:80, node port 10.0.0.1:30080 on n1, load balancer lb.example:80, \
         cluster IP [fd00::9]:80, DNS name web"
    );
    assert_eq!(
        targets(&plan.outside),
        "node port 10.0.0.1:30080 on n1, load balancer lb.example:80, load balancer 127.0.0.1:80"
    );
    assert!(plan.untested[0].why.starts_with("53/UDP"));
    cluster.options.in_cluster_only = true;
    assert!(cluster.plan().outside.targets.is_empty());
    assert_eq!(targets(&Cluster::new(1, 1, EXTERNAL_NAME).plan().pods[0]), "DNS name web");
}

#[test]
fn a_probe_pod_has_no_labels_and_gets_its_targets_as_arguments() {
    let template =
        Template { name: "probe".into(), deadline: Duration::from_secs(70), ..Template::default() };
    let pod = template.pod(0, &Cluster::new(1, 0, HEADLESS).plan().pods[0], Some("uid"));
    assert!(pod["metadata"]["labels"].is_null());
    assert_eq!(pod["metadata"]["ownerReferences"][0]["name"], template.job()["metadata"]["name"]);
    let container = &pod["spec"]["containers"][0];
    assert_eq!(container["command"][2], include_str!("agent.sh"));
    assert_eq!(container["args"], json!(["2", "name", "web", "0", "1"]));
}

#[rstest]
#[case("")]
#[case("0 reached 1 0\n")]
#[case("end\n")]
#[case("0 reached\nend\n")]
fn reading_an_incomplete_termination_message_fails(#[case] message: &str) {
    let plan = Cluster::new(1, 0, HEADLESS).plan();
    assert_eq!(Results::default().read(&plan, &plan.pods[0], message), Err(Incomplete));
}

#[test]
fn a_plan_is_outdated_after_the_endpoints_change() {
    let plan = Cluster::new(2, 2, &[]).plan();
    assert!(plan.is_current(&Cluster::new(2, 2, &[]).objects.slices));
    assert!(!plan.is_current(&Cluster::new(2, 1, &[]).objects.slices));
}
