//! Follows the Kubernetes tutorials about Services, using `lab --network`. Each step must either work, or fail with a message that suggests
//! an alternative.

use serde_json::json;
use service_tests::{
    cli::user::{LabUser, has},
    eventually::eventually,
    servers::process::clear_settings,
};
use tokio::process::Command;

use crate::networked::{isolate_and_find_kubectl, until_prints};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const HOST: &str = "192.168.10.50";
const NODES: [&str; 2] = ["192.168.10.20", "192.168.10.21"];

async fn start(flags: &[&str]) -> LabUser {
    LabUser::start(BINARY, isolate_and_find_kubectl().await, &[&["--nodes=2", "--network"], flags].concat())
        .await
}

async fn field(lab: &LabUser, object: &str, path: &str) -> String {
    lab.ok(&format!("get {object} -o jsonpath={{{path}}}")).await
}

/// Runs a pod on the first node, and returns its address once it is ready.
async fn run_pod(lab: &LabUser, name: &str, flags: &str) -> String {
    lab.ok(&format!(r#"run {name} {flags} --overrides={{"spec":{{"nodeName":"k8s-node-1"}}}}"#)).await;
    lab.ok(&format!("wait --for=condition=Ready --timeout=1m pod/{name}")).await;
    field(lab, &format!("pod {name}"), ".status.podIP").await
}

/// Repeats a request from the host until the response contains `part`.
async fn until_responds(url: &str, part: &str) {
    let responds = async || {
        let output = Command::new("curl").args(["-sk", "-m2", "--noproxy", "*", url]).output().await.unwrap();
        String::from_utf8_lossy(&output.stdout).contains(part).then_some(())
    };
    eventually(&format!("{part:?} from {url}"), responds).await;
}

/// Repeats a command in a pod until it succeeds, and returns its output.
async fn exec(lab: &LabUser, pod: &str, command: &str) -> String {
    let line = format!("exec {pod} -- {command}");
    eventually(&line, async || Some(lab.run(&line, "").await).filter(|output| output.success)).await.out
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn an_application_is_found_and_reached_without_declaring_ports() {
    let lab = start(&[]).await;
    lab.ok("create deployment shop --image=nginx").await;
    lab.ok("rollout status deployment shop").await;
    has(&lab.ok("exec deploy/shop -- printenv").await, &["KUBERNETES_SERVICE_PORT_HTTPS=443"]);
    lab.ok("expose deployment shop --port=80,443").await;
    let ip = field(&lab, "service shop", ".spec.clusterIP").await;
    until_responds(&format!("http://{ip}"), "hello from shop-").await;
    until_responds(&format!("https://{ip}"), "hello from shop-").await;
    assert!(!lab.ok("exec deploy/shop -- printenv").await.contains("SHOP_"));

    // One pod starts after the Service is created, and another pod gets the Service's label only after it has started.
    run_pod(&lab, "later", "--image=nginx --labels=app=shop").await;
    assert_eq!(lab.ok("exec later -- printenv SHOP_SERVICE_HOST").await.trim(), ip);
    until_responds(&format!("http://{ip}"), "hello from later").await;
    let client = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": {
        "enableServiceLinks": false,
        "volumes": [{"name": "keys", "secret": {"secretName": "keys"}}],
        "containers": [{"name": "c", "image": "x", "volumeMounts": [{"name": "keys", "mountPath": "/keys"}]}],
    }});
    lab.ok_with("create -f -", &client.to_string()).await;
    lab.ok("wait --for=condition=Ready --timeout=1m pod/client").await;
    assert!(!lab.ok("exec client -- printenv").await.contains("SHOP_"));
    lab.ok("label pod client app=shop").await;
    until_responds(&format!("http://{ip}"), "hello from client").await;

    let verification_error =
        lab.refused("exec client -- curl -m5 --cacert /keys/tls.crt https://shop", "").await;
    has(&verification_error, &["does not mount the volume at /keys", "curl -k"]);
    has(&exec(&lab, "client", "curl -m2 -k https://shop").await, &["hello from"]);
    let patch_output = lab.run(r#"patch service shop -p {"spec":{"type":"LoadBalancer"}}"#, "").await;
    has(&patch_output.err, &["Warning", "--demo"]);
    lab.server.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn an_echo_server_shows_the_source_address_for_each_type_of_service() {
    let lab = start(&["--demo"]).await;
    let (_, client) = tokio::join!(
        run_pod(&lab, "echo", "--image=registry.example/echoserver:1.10"),
        run_pod(&lab, "client", "--image=busybox")
    );
    lab.ok("expose pod echo --port=80 --target-port=8080 --type=LoadBalancer").await;
    let source_line = |address: &str| format!("client_address={address}\n");
    has(&exec(&lab, "client", "ip addr").await, &[&client]);
    has(&exec(&lab, "client", "wget -T2 -qO - echo").await, &[&source_line(&client)]);
    let port = field(&lab, "service echo", ".spec.ports[0].nodePort").await;
    until_responds(&format!("{}:{port}", NODES[1]), &source_line(NODES[1])).await;

    lab.ok(r#"patch service echo -p {"spec":{"externalTrafficPolicy":"Local"}}"#).await;
    until_responds(&format!("{}:{port}", NODES[0]), &source_line(HOST)).await;
    let health = field(&lab, "service echo", ".spec.healthCheckNodePort").await;
    for (node, endpoints) in NODES.iter().zip([1, 0]) {
        until_responds(&format!("{node}:{health}/healthz"), &format!("\"localEndpoints\": {endpoints}"))
            .await;
    }
    let ingress = ".status.loadBalancer.ingress[0].ip";
    let assigned = async || Some(field(&lab, "service echo", ingress).await).filter(|ip| !ip.is_empty());
    until_responds(&eventually("a load balancer address", assigned).await, &source_line(HOST)).await;

    let node = format!("scm-lab-{}-k8s-node-1", lab.server.process.id().unwrap());
    let on_node = ["netns", "exec", &node, "curl", "-s", "--noproxy", "*", "localhost:10249/proxyMode"];
    // If the announcer writes its table during the proxy's first sync, the proxy leaves this port free for kube-proxy for a while.
    let responds = async || {
        Some(Command::new("ip").args(on_node).output().await.unwrap()).filter(|curl| curl.status.success())
    };
    assert_eq!(eventually("the proxy's metrics port", responds).await.stdout, b"nftables");
    lab.server.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn a_terminating_endpoint_serves_while_its_hook_sleeps() {
    let lab = start(&[]).await;
    let hook = json!({"preStop": {"exec": {"command": ["/bin/sh", "-c", "sleep 900"]}}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "slow", "labels": {"app": "web"}},
        "spec": {"terminationGracePeriodSeconds": 600, "containers": [{"name": "c", "image": "x", "lifecycle": hook}]}});
    lab.ok_with("create -f -", &pod.to_string()).await;
    run_pod(&lab, "quick", "--image=x --labels=app=web").await;
    lab.ok("expose pod slow --name=web --port=80").await;
    let ip = field(&lab, "service web", ".spec.clusterIP").await;
    until_responds(&ip, "hello from slow").await;

    // `slow` is deleted first, but its hook keeps it running after `quick` is gone.
    lab.ok("delete pod slow --wait=false").await;
    lab.ok("delete pod quick").await;
    let conditions = "get endpointslices -l kubernetes.io/service-name=web -o jsonpath={..conditions}";
    until_prints(&lab, conditions, r#"{"ready":false,"serving":true,"terminating":true}"#).await;
    until_responds(&ip, "hello from slow").await;
    lab.server.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn a_service_can_be_debugged_layer_by_layer() {
    let lab = start(&[]).await;
    let (pod, _) = tokio::join!(
        run_pod(&lab, "names", "--image=registry.example/serve_hostname"),
        run_pod(&lab, "client", "--image=busybox")
    );
    assert_eq!(exec(&lab, "client", &format!("wget -T2 -qO- {pod}:9376")).await, "names\n");
    lab.ok("expose pod names --port=80 --target-port=9376").await;
    let ip = field(&lab, "service names", ".spec.clusterIP").await;
    for name in ["names", "names.default", "names.default.svc.cluster.local"] {
        has(&exec(&lab, "client", &format!("nslookup {name}")).await, &[&ip]);
    }
    assert_eq!(exec(&lab, "client", "wget -T2 -qO- names.default").await, "names\n");
    assert_eq!(exec(&lab, "names", &format!("curl -s -m2 {ip}")).await, "names\n", "hairpin traffic");

    let mut probe = Command::new(BINARY);
    clear_settings(&mut probe).args(["probe", "names", "--kubeconfig"]).arg(&lab.kubectl.kubeconfig);
    let error = String::from_utf8(probe.output().await.unwrap().stderr).unwrap();
    assert!(error.contains("curl") && !error.contains("--network"), "{error}");
    lab.server.stop().await.unwrap();
}

/// Pods with the probes, ports and commands that are common in public charts.
const ORDINARY_PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  initContainers:
  - {name: sidecar, image: x, restartPolicy: Always, startupProbe: {periodSeconds: 1, failureThreshold: 60, grpc: {port: 9000}}}
  containers:
  - {name: web, image: x, ports: [{containerPort: 8443}], readinessProbe: {periodSeconds: 1, httpGet: {port: 8081}}}
  - {name: proxied, image: x, readinessProbe: {periodSeconds: 1, httpGet: {port: 8443, scheme: HTTPS}}}
  - {name: database, image: x, readinessProbe: {periodSeconds: 1, exec: {command: [sh, -c, /health/ready.sh]}}}
---
apiVersion: v1
kind: Pod
metadata: {name: agent}
spec:
  hostNetwork: true
  containers: [{name: c, image: x, readinessProbe: {periodSeconds: 1, httpGet: {host: localhost, port: 9099}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unready}
spec: {containers: [{name: c, image: x, readinessProbe: {periodSeconds: 1, exec: {command: ["false"]}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: script}
spec:
  restartPolicy: Never
  volumes: [{name: scripts, configMap: {name: scripts}}]
  containers: [{name: c, image: busybox, command: [sh, /scripts/run.sh], volumeMounts: [{name: scripts, mountPath: /scripts}]}]
"#;

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn ordinary_pods_become_ready_and_are_reached_through_aliases() {
    let lab = start(&[]).await;
    lab.ok("create service clusterip web --tcp=80:8443,443:8443,81:7000").await;
    lab.ok_with("create -f -", ORDINARY_PODS).await;
    for (name, target) in
        [("first", "second"), ("second", "web"), ("ping", "pong"), ("pong", "ping"), ("dangling", "absent")]
    {
        lab.ok(&format!(
            "create service externalname {name} --external-name={target}.default.svc.cluster.local"
        ))
        .await;
    }
    lab.ok("wait --for=condition=Ready --timeout=1m pod/web pod/agent").await;
    assert_eq!(lab.ok("logs web").await.matches("the lab does not open port 7000").count(), 1);
    // Containers that restart without a pause must get their ports back.
    let restarts = [0, 1, 2].map(|index| json!({"op": "add", "path": format!("/status/containerStatuses/{index}/restartCount"), "value": 1}));
    lab.ok(&format!("patch pod web --subresource=status --type=json -p {}", json!(restarts))).await;
    run_pod(&lab, "client", "--image=busybox").await;
    for url in ["http://web", "https://web", "http://first"] {
        has(&exec(&lab, "client", &format!("curl -sk -m2 {url}")).await, &["hello from web"]);
    }
    for (name, code) in [("ping", "SERVFAIL"), ("dangling", "NXDOMAIN")] {
        let lookup = lab.run(&format!("exec client -- nslookup {name}.default.svc.cluster.local."), "").await;
        has(&(lookup.out + &lookup.err), &[code]);
    }

    let failures = "get events --field-selector=involvedObject.name=unready,reason=Unhealthy -o jsonpath={.items[*].type}";
    until_prints(&lab, failures, "Warning").await;
    let log = lab.ok("logs web").await;
    assert!(!log.contains("failed to listen"), "{log}");
    until_prints(&lab, "get pod script -o jsonpath={.status.phase}", "Failed").await;
    has(&lab.ok("logs script").await, &["does not mount the volume at /scripts"]);
    lab.server.stop().await.unwrap();
}
