//! Tests the `check` command, and the input handling that it shares with `explain` and `simulate`.

use std::fs;

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::servers::process::clean_command;
use service_tests::servers::{
    account::Account,
    external_controllers::{ENDPOINTS, ExternalControllers, PODS, SERVICES},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

pub(super) const WEB: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports:
  - port: 80
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: c, image: x, ports: [{containerPort: 80}]}]
";

/// Writes `manifests` to `web.yaml` in a new directory, and runs the command there. Returns the exit status and all output.
pub(super) async fn run(command: &str, manifests: &str, kubeconfig: &str) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("web.yaml"), manifests).unwrap();
    fs::write(dir.path().join("kubeconfig"), kubeconfig).unwrap();
    let output = clean_command(BINARY)
        .args(command.split(' '))
        .current_dir(&dir)
        .env("KUBECONFIG", "kubeconfig")
        .output()
        .await
        .unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

// Each pair is an edit of `WEB`: the text to find, and its replacement.
const UNCHANGED: [&str; 2] = ["", ""];
const SELECTOR_TYPO: [&str; 2] = ["selector: {app: web}", "selector: {app: wbe}"];
const WRONG_PORT: [&str; 2] = ["- port: 80", "- port: 81"];
const NO_SERVICE: [&str; 2] = ["kind: Service", "kind: Secret"];
const CONTROL_CHARACTERS: [&str; 2] = ["selector: {app: web}", "selector: {app: \"\\e[31mred\\nsecond\"}"];

#[rstest]
#[case("check", ["- port: 80", "- port: 81"], 0, "Checked 1 Service: 1 warning.")]
#[case("check", UNCHANGED, 0, "Checked 1 Service: no problems found.")]
#[case("check", SELECTOR_TYPO, 1, "Problem NoPods: Service default/web (web.yaml:5)")]
#[case("check -n shop -o json", SELECTOR_TYPO, 1, "\"namespace\": \"shop\"")]
#[case("check --fail-on never", SELECTOR_TYPO, 0, "1 problem")]
#[case("check", WRONG_PORT, 0, "1 warning")]
#[case("check --fail-on warning", WRONG_PORT, 1, "1 warning")]
#[case("check", ["- port: 80", "- port: 80\n    targetport: 80"], 1, "UnknownField: Service default/web (web.yaml:8)")]
#[case("check", ["- port: 80", "- port: [80]"], 2, "web.yaml:7")]
#[case("check", ["kind: Deployment", "kind: ControllerRevision"], 0, "no pods or workload manifests for 1 Service")]
#[case("check", ["---\n", ""], 1, "Problem MissingSeparator: Service default/web (web.yaml:8)")]
#[case("check", ["replicas: 1", "replicas: 0"], 0, "Fix: Scale the workload up")]
#[case("check", ["replicas: 1", "replicas: '2'"], 2, "web.yaml:13: Deployment \"web\": spec.replicas: invalid type: string \"2\", expected a non-negative integer")]
#[case("check", ["{containerPort: 80}", "80"], 2, "containers[0].ports[0]: invalid type: integer `80`, expected a map")]
#[case("check", ["- port: 80", "- port: 80.0"], 0, "no problems")]
#[case("check", [SELECTOR_TYPO[0], "selector: {matchLabels: {app: web}}"], 2, "a Service has no matchLabels")]
#[case("check", NO_SERVICE, 2, "no Services found; add their manifests")]
#[case("check -n shop", NO_SERVICE, 2, "no Services found; add their manifests")]
#[case("check --allow-empty", NO_SERVICE, 0, "No Services were checked.")]
#[case("check --allow-empty", [WEB, ""], 0, "No Services were checked.")]
#[case("check --ignore NoPods:default/web", SELECTOR_TYPO, 0, "1 silenced finding")]
#[case("check", ["kind: Deployment", "kind: ControllerRevision"], 0, "Not checked: 1 selector.")]
#[case("check", [SELECTOR_TYPO[0], "selector: {version: 1.0}"], 2, "put it in quotes: \"1.0\"")]
#[case("check", ["labels: {app: web}", "labels: {app: yes}"], 2, "put it in quotes: \"yes\"")]
#[case("explain svc web", UNCHANGED, 0, "service-controller-manager probe default/web\n\n")]
#[case(
    "simulate --set node.node-1=drained --fail-on warning",
    UNCHANGED,
    1,
    "Fix: Run replicas on at least two nodes"
)]
#[case("check", [WEB, ""], 2, "no Kubernetes objects")]
#[case("check", CONTROL_CHARACTERS, 1, "[31mred")]
#[case("explain svc web", CONTROL_CHARACTERS, 0, "[31mred")]
#[case("simulate", CONTROL_CHARACTERS, 0, "[31mred")]
#[case(
    "explain svc web",
    UNCHANGED,
    0,
    "default/web: ClusterIP, IPv4, selector app=web\n  Verdict: no problems"
)]
#[case("explain svc -A", SELECTOR_TYPO, 0, "Verdict: broken (NoPods)")]
#[case("explain svc -n shop -o json", SELECTOR_TYPO, 0, "\"fix\": ")]
#[case("explain node-port 30080", NO_SERVICE, 0, "Unknown: the input has no Services.")]
#[case("explain ip 10.0.0.1 -o json", UNCHANGED, 0, "\"holding\": \"Unknown\"")]
#[case("explain web", SELECTOR_TYPO, 0, "Verdict: broken (NoPods)")]
#[case("ranges", ["apps/v1\nkind: Deployment", "service-control-plane.io/v1alpha1\nkind: NODEPORTRANGE"], 0, "Did you mean kind NodePortRange with apiVersion service-control-plane.io/v1alpha1?\n")]
#[case("simulate -n shop", UNCHANGED, 0, "Create EndpointSlice shop/web-")]
#[case("simulate", SELECTOR_TYPO, 0, "Problem NoPods")]
#[case("simulate --fail-on problem", SELECTOR_TYPO, 1, "Problem NoPods")]
#[case("simulate", ["replicas: 1", "replicas: 2000000"], 1, "limit of 100000 simulated pods")]
#[tokio::test]
async fn each_command_reports_the_expected_result_for_edited_manifests(
    #[case] command: &str,
    #[case] edit: [&str; 2],
    #[case] status: i32,
    #[case] expected: &str,
) {
    for flag in ["-f", "--dump"] {
        let (code, text) =
            run(&format!("{command} {flag} web.yaml"), &WEB.replace(edit[0], edit[1]), "").await;
        assert!(code == status && text.contains(expected), "{code}: {text}");
        assert!(!text.contains('\u{1b}') && !text.contains("\nsecond"), "{text:?}");
    }
}

#[tokio::test]
async fn without_a_server_the_error_says_what_to_do() {
    let mut command = clean_command(BINARY);
    command.arg("check").env("KUBECONFIG", "/nonexistent").env_remove("KUBERNETES_SERVICE_HOST");
    let text = String::from_utf8(command.output().await.unwrap().stderr).unwrap();
    assert!(text.contains("with -f") && !text.contains("KUBERNETES_SERVICE_HOST"), "{text}");

    // A socket that is bound but does not listen refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let kubeconfig = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", socket.local_addr().unwrap())}}]});
    let (_, text) = run("explain demo/web -v 9", "", &kubeconfig.to_string()).await;
    assert!(text.contains("Connection refused") && !text.contains("waiting for the API server"), "{text}");
}

#[tokio::test]
async fn check_covers_a_live_cluster_and_proposed_changes_to_it() {
    let pod = json!({"metadata": {"name": "p", "labels": {"app": "web"}}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}});
    let objects = [("/api/v1/nodes", json!({"metadata": {"name": "n1"}})), (PODS, pod)];
    let cluster =
        ExternalControllers::start(BINARY, Account::Controllers, &objects, &["--leader-elect=false"])
            .await
            .unwrap();
    let status = json!({"status": {"phase": "Running", "podIP": "10.1.0.1", "conditions": [{"type": "Ready", "status": "True"}]}});
    cluster.send("PATCH", &format!("{PODS}/p/status"), &status).await.unwrap();
    let service = |name: &str, app: &str| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"type": "NodePort", "selector": {"app": app}, "ports": [{"port": 80, "nodePort": 30081}]}})
    };
    cluster.send("POST", SERVICES, &service("web", "web")).await.unwrap();
    let ready = |object: &Value| object["subsets"][0]["addresses"].is_array();
    cluster.until("Endpoints", &format!("{ENDPOINTS}/web"), ready).await.unwrap();
    let broken = json!({"metadata": {"name": "broken"}, "spec": {"selector": {"app": "none"}, "ports": [{"port": 80}]}});
    cluster.send("POST", SERVICES, &broken).await.unwrap();

    let (namespace, kubeconfig) = (&cluster.server.namespace, cluster.server.kubeconfig());
    let check_change = "check -f web.yaml --from-server";
    let ingress = |port: u16| {
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "edge"},
            "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": port}}}}})
    };
    let client = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client", "namespace": "elsewhere"},
        "spec": {"containers": [{"name": "c", "image": "i", "args": [format!("http://web.{namespace}.svc:81")]}]}});
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": "new"},
        "spec": {"nodePorts": [{"firstPort": 31000, "lastPort": 31099}], "fallback": "Forbidden"}});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    for (command, manifest, status, expected) in [
        (check_change, ingress(80), 0, "Checked 1 Service: no problems found"),
        (check_change, ingress(81), 1, "Problem IngressPortMissing"),
        // A note may follow, because kube-apiserver sometimes emits a warning Event about a new Service.
        (check_change, client, 0, "Checked 1 Service: 1 warning"),
        (check_change, secret, 2, "no Services found that the manifests define or affect"),
        (check_change, pool, 0, &format!("Warning OutsidePool: Service {namespace}/web")),
        ("check", Value::Null, 1, "Checked 2 Services: 1 problem"),
        ("check -A", Value::Null, 1, &format!("Problem NoPods: Service {namespace}/broken\n")),
        (check_change, service("web", "web"), 0, "Checked 1 Service: no problems"),
        (check_change, service("web", "oops"), 1, "Problem RemovesAllEndpoints"),
        (check_change, service("second", "web"), 1, &format!("Service {namespace}/web uses 30081")),
        ("simulate --from-server --with web.yaml", service("web", "oops"), 0, "- 10.1.0.1 p"),
    ] {
        let (code, text) =
            run(&format!("{command} -n {namespace}"), &manifest.to_string(), &kubeconfig).await;
        assert!(code == status && text.contains(expected), "{command}: {code}: {text}");
    }
    cluster.stop().await.unwrap();
}
