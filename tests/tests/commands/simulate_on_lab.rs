//! Compares the predictions of `simulate` with what happens in a lab.
//!
//! `simulate` predicts the effects of a random sequence of edits. Then kubectl makes the same edits in the lab.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use rstest::rstest;
use serde_json::{Value, json};
use service_tests::{
    cli::{kubectl::program, user::LabUser},
    eventually::eventually,
    servers::{http::Client, process::clear_settings},
};
use tokio::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const EDITS: usize = 15;
const LABEL: &str = "app.kubernetes.io/name";
/// The kind and name of each workload. Each workload has a Service of the same name.
const WORKLOADS: [(&str, &str); 4] =
    [("Deployment", "web"), ("StatefulSet", "db"), ("DaemonSet", "agent"), ("Pod", "bare")];

/// The Service, the IP address and the node of an endpoint.
type Endpoint = (String, String, String);

#[derive(Debug)]
struct Edit {
    /// The edit as an argument of `simulate --set`.
    set: String,
    /// The same edit as kubectl commands.
    kubectl: Vec<String>,
    /// The number of steps that `simulate` prints for this edit.
    steps: usize,
    /// The node that this edit drains or deletes.
    retired_node: Option<String>,
}

fn node_edit(random: &mut StdRng, node: String) -> Edit {
    let (value, steps, kubectl) = if random.random() {
        ("drained", 2, vec![format!("drain {node} --ignore-daemonsets --force")])
    } else {
        // The second command deletes the node's pods, so that the test need not wait for the pod garbage collector.
        let pods = format!(
            "delete pods --force --wait=false --ignore-not-found --field-selector spec.nodeName={node}"
        );
        ("gone", 1, vec![format!("delete node {node}"), pods])
    };
    Edit { set: format!("node.{node}={value}"), kubectl, steps, retired_node: Some(node) }
}

fn service_edit(random: &mut StdRng) -> Edit {
    let service = ["web", "db"].choose(random).unwrap();
    let (path, value) = match random.random_range(0..6) {
        0 | 1 => ("type".to_owned(), json!(["ClusterIP", "NodePort"].choose(random))),
        2 => ("ports/0/nodePort".to_owned(), json!([30001, 30002, 99].choose(random))),
        3 => ("ports/0/targetPort".to_owned(), json!(random.random_range(8080..8090))),
        4 => ("ipFamilyPolicy".to_owned(), json!(["SingleStack", "RequireDualStack"].choose(random))),
        _ => (
            format!("selector/{}", LABEL.replace('/', "~1")),
            json!(["web", "db", "agent", "none"].choose(random)),
        ),
    };
    let field = path.replace('/', ".").replace("~1", "/");
    let patch = json!([{"op": "add", "path": format!("/spec/{path}"), "value": value}]);
    Edit {
        set: format!("service.default/{service}.{field}={value}"),
        kubectl: vec![format!("patch service {service} --type=json -p {patch}")],
        steps: 1,
        retired_node: None,
    }
}

/// Generates random edits from `seed`. Every fifth edit retires (drains or deletes) a node, so one of the four nodes remains at the end.
fn edits(seed: u64) -> Vec<Edit> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut nodes: Vec<String> = (1..=4).map(|number| format!("k8s-node-{number}")).collect();
    let edit = |index: usize| {
        if index % 5 == 2 {
            let node = nodes.remove(random.random_range(0..nodes.len()));
            node_edit(&mut random, node)
        } else {
            service_edit(&mut random)
        }
    };
    (0..EDITS).map(edit).collect()
}

fn workload_and_service((kind, name): (&str, &str)) -> [Value; 2] {
    let labels = json!({LABEL: name});
    let delays = json!({"lab.service-controller-manager.io/start-after": "0s", "lab.service-controller-manager.io/ends-after": "0s"});
    let pod = json!({"metadata": {"labels": labels, "annotations": delays}, "spec": {"containers": [{"name": "c", "image": "x"}]}});
    let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"selector": labels, "ports": [{"port": 80}]}});
    let mut workload =
        json!({"apiVersion": "apps/v1", "spec": {"selector": {"matchLabels": labels}, "template": pod}});
    match kind {
        "Pod" => {
            workload = pod;
            workload["apiVersion"] = json!("v1");
            workload["spec"]["nodeName"] = json!("k8s-node-1");
        }
        "DaemonSet" => service["spec"]["internalTrafficPolicy"] = json!("Local"),
        _ => {
            workload["spec"]["replicas"] = json!(3);
            service["spec"]["type"] = json!("NodePort");
            service["spec"]["ports"][0]["nodePort"] = json!(if name == "web" { 30001 } else { 30002 });
        }
    }
    workload["kind"] = json!(kind);
    workload["metadata"]["name"] = json!(name);
    [workload, service]
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

async fn json_report(user: &LabUser, arguments: &[String]) -> Value {
    let mut command = Command::new(BINARY);
    clear_settings(&mut command)
        .args(arguments)
        .args(["-o=json", "--kubeconfig"])
        .arg(&user.kubectl.kubeconfig);
    let output = command.output().await.unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

async fn ready_endpoints(client: &Client) -> Vec<Endpoint> {
    let (_, slices) = client.get("/apis/discovery.k8s.io/v1/endpointslices").await.unwrap();
    let mut found = Vec::new();
    for slice in elements(&slices["items"]) {
        let service = format!("default/{}", text(&slice["metadata"]["labels"]["kubernetes.io/service-name"]));
        let ready = elements(&slice["endpoints"])
            .filter(|endpoint| endpoint["nodeName"].is_string() && endpoint["conditions"]["ready"] == true);
        found.extend(
            ready.map(|endpoint| {
                (service.clone(), text(&endpoint["addresses"][0]), text(&endpoint["nodeName"]))
            }),
        );
    }
    found
}

/// The names of all IPAddress and NodePort objects.
async fn allocations(client: &Client) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for path in ["networking.k8s.io/v1/ipaddresses", "service-control-plane.io/v1alpha1/nodeports"] {
        let (_, list) = client.get(&format!("/apis/{path}")).await.unwrap();
        names.extend(elements(&list["items"]).map(|item| text(&item["metadata"]["name"])));
    }
    names
}

/// Adds and removes endpoints according to the diff that `simulate` printed for one write.
fn apply(endpoints: &mut Vec<Endpoint>, write: &Value) {
    let service = text(&write["service"]);
    for line in elements(&write["lines"]).map(text) {
        match line.split([' ', ',']).collect::<Vec<_>>()[..] {
            ["+", address, _, "on", node, ..] => {
                endpoints.push((service.clone(), address.into(), node.into()));
            }
            ["-", address, ..] => {
                let position =
                    endpoints.iter().position(|endpoint| endpoint.0 == service && endpoint.1 == address);
                endpoints.remove(position.expect(&line));
            }
            _ => assert!(line.starts_with('~'), "{line}"),
        }
    }
}

/// Counts endpoints by Service, IP family (`true` for IPv6) and node. Only `retired` (drained or deleted) nodes are counted separately.
/// The other nodes share the key `None`, because the scheduler may put a pod on any of them.
fn count_endpoints(
    endpoints: &[Endpoint],
    retired: &BTreeSet<String>,
) -> BTreeMap<(String, bool, Option<String>), usize> {
    let mut counts = BTreeMap::new();
    for (service, address, node) in endpoints {
        *counts.entry((service.clone(), address.contains(':'), retired.get(node).cloned())).or_default() += 1;
    }
    counts
}

/// The problems and warnings about the final state. Findings about an edit, such as its rejection, are left out.
fn final_state_findings(report: &Value) -> BTreeSet<(String, String)> {
    elements(&report["findings"])
        .filter(|finding| {
            finding["severity"] != "Note"
                && finding["code"] != "Rejected"
                && finding["code"] != "RemovesAllEndpoints"
        })
        .map(|finding| (text(&finding["name"]), text(&finding["code"])))
        .collect()
}

/// Waits until the lab reaches the predicted state. Prints each state that it sees on the way, so that a failure shows the difference.
async fn until_equal<T: PartialEq + Debug>(predicted: T, actual: impl AsyncFn() -> T) {
    let mut last = None;
    let is_equal = async || {
        let state = Some(actual().await);
        if state != last {
            println!("lab: {state:?}");
            last = state;
        }
        (last.as_ref() == Some(&predicted)).then_some(())
    };
    eventually(&format!("{predicted:?}"), is_equal).await;
}

#[rstest]
#[case::quick(0..2)]
#[case::more_seeds(2..20)]
#[tokio::test]
#[ignore = "needs kubectl"]
async fn the_lab_does_what_was_predicted(#[case] seeds: std::ops::Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        compare(edits(seed)).await;
    }
}

async fn compare(edits: Vec<Edit>) {
    let user = LabUser::start(BINARY, program().await, &["--nodes=4", "--zones=a,b"]).await;
    let client = Client::new(user.server.target.clone());
    let list =
        json!({"apiVersion": "v1", "kind": "List", "items": WORKLOADS.map(workload_and_service).concat()});
    user.ok_with("create --validate=false -f -", &list.to_string()).await;
    // Wait for the pods of the four `WORKLOADS`.
    until_equal(3 + 3 + 4 + 1, async || ready_endpoints(&client).await.len()).await;

    let mut arguments = vec!["simulate".to_owned(), "--from-server".to_owned()];
    arguments.extend(edits.iter().map(|edit| format!("--set={}", edit.set)));
    let simulation = json_report(&user, &arguments).await;
    let mut steps = elements(&simulation["steps"]).skip(1);
    let (mut endpoints, mut retired) = (ready_endpoints(&client).await, BTreeSet::new());
    for edit in edits {
        println!("{}", edit.set);
        let steps: Vec<&Value> = steps.by_ref().take(edit.steps).collect();
        let writes: Vec<&Value> = steps.iter().flat_map(|step| elements(&step["writes"])).collect();
        let count_notes =
            |part: &str| elements(&steps[0]["notes"]).filter(|note| text(note).contains(part)).count();

        let before = allocations(&client).await;
        for line in &edit.kubectl {
            let output = user.run(line, "").await;
            assert_eq!(output.success, count_notes("would be rejected") == 0, "{output:?} {steps:?}");
        }
        let after = allocations(&client).await;
        let allocated =
            writes.iter().filter(|write| write["kind"] == "IPAddress" || write["kind"] == "NodePort");
        assert_eq!(allocated.count(), after.difference(&before).count(), "{steps:?}");
        assert_eq!(count_notes("releases"), before.difference(&after).count(), "{steps:?}");

        for write in writes {
            apply(&mut endpoints, write);
        }
        retired.extend(edit.retired_node);
        let actual = async || count_endpoints(&ready_endpoints(&client).await, &retired);
        until_equal(count_endpoints(&endpoints, &retired), actual).await;
    }
    let checked = async || final_state_findings(&json_report(&user, &["check".to_owned()]).await);
    until_equal(final_state_findings(&simulation), checked).await;
    user.server.stop().await.unwrap();
}
