//! Uses kubectl to test the simulated nodes, pods and system objects of the lab. The tests cover IP families, readiness, failed nodes,
//! relabelled pods, the `kubernetes` Service and namespaces.

use std::time::{Duration, Instant};

use service_tests::cli::kubectl::program;
use service_tests::cli::user::{LabUser, has};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// How long the effect of a command may take to appear.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Repeats a kubectl command until its output satisfies `done`.
async fn until(user: &LabUser, line: &str, done: impl Fn(&str) -> bool) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let output = user.run(line, "").await;
        if done(&output.out) {
            return output.out;
        }
        assert!(
            Instant::now() < deadline,
            "kubectl {line} never printed the expected output:\n{}{}",
            output.out,
            output.err
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until a Service has `count` ready endpoints, and returns their addresses in sorted order.
async fn until_ready_endpoints(user: &LabUser, service: &str, count: usize) -> Vec<String> {
    let path = "{range.items[*].endpoints[?(@.conditions.ready==true)]}{.addresses[0]}{\"\\n\"}{end}";
    let line = format!("get endpointslices -l kubernetes.io/service-name={service} -o 'jsonpath={path}'");
    let text = until(user, &line, |text| text.lines().count() == count).await;
    let mut addresses: Vec<String> = text.lines().map(str::to_owned).collect();
    addresses.sort();
    addresses
}

#[tokio::test]
#[ignore = "needs kubectl"]
async fn endpoints_work_with_every_ip_family_configuration() {
    let program = program().await;
    let (v4, v6) = ("10.96.0.0/12", "fd00:10:96::/112");
    for (ranges, kind, address_prefix) in [
        (&[v6][..], "IPv6", "fd00:10:244:"),
        (&[v6, v4], "IPv6", "fd00:10:244:"),
        (&[v4, v6], "IPv4", "10.244."),
    ] {
        let user = LabUser::start_in(BINARY, program.clone(), ranges, &["--nodes", "2"]).await;
        user.ok("create deployment web --image=x --replicas=2 --port=80").await;
        user.ok("expose deployment web").await;
        let addresses = until_ready_endpoints(&user, "web", 2).await;
        assert!(
            addresses.iter().all(|address| address.starts_with(address_prefix)),
            "{ranges:?}: {addresses:?}"
        );
        let first = user.ok("get pods -l app=web -o jsonpath={.items[*].status.podIP}").await;
        assert!(first.split(' ').all(|address| address.starts_with(address_prefix)), "{ranges:?}: {first}");
        let internal = user
            .ok("get nodes -o jsonpath={.items[*].status.addresses[?(@.type==\"InternalIP\")].address}")
            .await;
        assert_eq!(internal.split(' ').count(), 2 * ranges.len(), "{ranges:?}: {internal}");
        let slice_family = user.ok("get endpointslice kubernetes -o jsonpath={.addressType}").await;
        let service = user.ok("get service kubernetes -o jsonpath={.spec.ipFamilies[0]}").await;
        assert_eq!((slice_family.as_str(), service.as_str()), (kind, kind), "{ranges:?}");
        let host = "{\"spec\":{\"hostNetwork\":true}}";
        user.ok(&format!("run host --image=x --labels=app=host --overrides={host}")).await;
        user.ok("expose pod host --port=80").await;
        assert_eq!(until_ready_endpoints(&user, "host", 1).await.len(), 1);
        user.server.stop().await.unwrap();
    }
}

const UNREADY_PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: gated, labels: {app: unready}}
spec:
  readinessGates: [{conditionType: example.com/lb-attached}]
  containers: [{name: c, image: x}]
---
apiVersion: v1
kind: Pod
metadata: {name: sidecar-not-ready, labels: {app: unready}}
spec:
  initContainers:
  - {name: proxy, image: x, restartPolicy: Always, readinessProbe: {httpGet: {path: /fail, port: 80}, periodSeconds: 1}}
  containers: [{name: c, image: x}]
---
apiVersion: v1
kind: Pod
metadata: {name: never-started, labels: {app: unready}}
spec:
  containers:
  - {name: c, image: x, startupProbe: {httpGet: {path: /fail, port: 80}, periodSeconds: 1, failureThreshold: 300}}
---
apiVersion: v1
kind: Pod
metadata: {name: one-of-two, labels: {app: unready}}
spec:
  containers:
  - {name: a, image: x}
  - {name: b, image: x, readinessProbe: {httpGet: {path: /fail, port: 80}, periodSeconds: 1}}
";

async fn check_unready_pods(user: &LabUser) {
    user.ok_with("apply -f -", UNREADY_PODS).await;
    user.ok("expose pod gated --name unready --port 80 --selector app=unready").await;
    until(user, "get pods -l app=unready", |table| table.matches("Running").count() == 4).await;
    let table = until(user, "get pods -l app=unready -o wide", |table| {
        table.lines().filter(|line| line.contains("1/2")).count() == 2
    })
    .await;
    let line = |name: &str| table.lines().find(|line| line.starts_with(name)).unwrap();
    has(line("gated"), &["1/1", "0/1"]);
    has(line("never-started"), &["0/1"]);
    for (pod, reason) in [
        ("gated", "ReadinessGatesNotReady"),
        ("sidecar-not-ready", "ContainersNotReady"),
        ("never-started", "ContainersNotReady"),
        ("one-of-two", "ContainersNotReady"),
    ] {
        let path = "{.status.conditions[?(@.type==\"Ready\")].reason}";
        assert_eq!(user.ok(&format!("get pod {pod} -o jsonpath={path}")).await, reason, "{pod}");
    }
    has(
        &until(user, "get events --field-selector involvedObject.name=never-started", |text| {
            text.contains("Unhealthy")
        })
        .await,
        &["Startup probe failed"],
    );
    assert!(until_ready_endpoints(user, "unready", 0).await.is_empty());
    let patch = "{\"status\":{\"conditions\":[{\"type\":\"example.com/lb-attached\",\"status\":\"True\"}]}}";
    user.ok(&format!("patch pod gated --subresource=status --type=strategic -p {patch}")).await;
    assert_eq!(until_ready_endpoints(user, "unready", 1).await.len(), 1);
    user.ok("delete pods -l app=unready --now").await;
}

async fn check_relabelled_pod(user: &LabUser) {
    user.ok("create deployment relabel --image=x --replicas=2 --port=80").await;
    user.ok("expose deployment relabel").await;
    until_ready_endpoints(user, "relabel", 2).await;
    let pods = user.ok("get pods -l app=relabel -o name").await;
    let pod = pods.lines().next().unwrap();
    user.ok(&format!("label {pod} app=debug --overwrite")).await;
    until(user, "get pods -l app=relabel -o name", |text| text.lines().count() == 2).await;
    assert_eq!(until_ready_endpoints(user, "relabel", 2).await.len(), 2);
    assert_eq!(user.ok(&format!("get {pod} -o jsonpath={{.metadata.ownerReferences}}")).await, "");
    user.ok("scale deployment relabel --replicas=1").await;
    assert_eq!(until_ready_endpoints(user, "relabel", 1).await.len(), 1);
    has(&user.ok("get pods -l app=debug -o name").await, &[pod]);
    user.ok("delete deployment,service relabel").await;
    user.ok(&format!("delete {pod} --now")).await;
}

async fn check_kubernetes_service(user: &LabUser) {
    for line in [
        "label endpointslice kubernetes a=b",
        "annotate endpointslice kubernetes a=b",
        "label endpoints kubernetes a=b",
        "annotate endpoints kubernetes a=b",
    ] {
        user.ok(line).await;
    }
    let dumped = user.ok("get endpointslice kubernetes -o yaml").await;
    user.ok_with("replace -f -", &dumped).await;
    let addresses = "get endpoints kubernetes -o jsonpath={.subsets[*].addresses[*].ip}";
    let get_slice_addresses = "get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[*]}";
    let original_addresses = user.ok(addresses).await;
    assert_eq!(user.ok(get_slice_addresses).await, original_addresses);
    let subsets = "{\"subsets\":[{\"notReadyAddresses\":[{\"ip\":\"192.0.2.3\"}],\"ports\":[{\"name\":\"https\",\"port\":1}]}]}";
    user.ok(&format!("patch endpoints kubernetes --type=merge -p {subsets}")).await;
    user.ok("patch endpointslice kubernetes --type=merge -p {\"endpoints\":[]}").await;
    until(user, addresses, |text| text == original_addresses).await;
    until(user, get_slice_addresses, |text| text == original_addresses).await;
    assert_eq!(user.ok("get endpointslice kubernetes -o jsonpath={.metadata.labels.a}").await, "b");
}

async fn check_namespace_lifecycle(user: &LabUser) {
    user.ok("create namespace shop").await;
    for object in ["serviceaccount default", "configmap kube-root-ca.crt"] {
        until(user, &format!("-n shop get {object} -o name"), |text| !text.is_empty()).await;
    }
    has(
        &user.ok("-n shop get configmap kube-root-ca.crt -o 'jsonpath={.data.ca\\.crt}'").await,
        &["BEGIN CERTIFICATE"],
    );
    user.ok("-n shop create configmap held --from-literal=a=b").await;
    user.ok(
        "-n shop patch configmap held --type=merge -p {\"metadata\":{\"finalizers\":[\"example.com/hold\"]}}",
    )
    .await;
    user.ok("delete namespace shop --wait=false").await;
    let path = "{range.status.conditions[*]}{.type}={.status}:{.reason}:{.message}{\"\\n\"}{end}";
    let line = format!("get namespace shop -o 'jsonpath={path}'");
    let text = until(user, &line, |text| text.contains("SomeFinalizersRemain")).await;
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(
        lines,
        [
            "NamespaceDeletionDiscoveryFailure=False:ResourcesDiscovered:All resources successfully discovered",
            "NamespaceDeletionGroupVersionParsingFailure=False:ParsedGroupVersions:All legacy kube types successfully parsed",
            "NamespaceDeletionContentFailure=False:ContentDeleted:All content successfully deleted, may be waiting on finalization",
            "NamespaceContentRemaining=True:SomeResourcesRemain:Some resources are remaining: configmaps. has 1 resource instances",
            "NamespaceFinalizersRemaining=True:SomeFinalizersRemain:Some content in the namespace has finalizers remaining: \
             example.com/hold in 1 resource instances",
        ]
    );
    user.ok("-n shop patch configmap held --type=merge -p {\"metadata\":{\"finalizers\":null}}").await;
    until(user, "get namespace shop --ignore-not-found", str::is_empty).await;
}

/// This must run last, because it deletes nodes.
async fn check_node_loss(user: &LabUser) {
    user.ok("create deployment web --image=x --replicas=3 --port=80").await;
    user.ok("expose deployment web").await;
    until_ready_endpoints(user, "web", 3).await;
    has(&user.ok("drain k8s-node-2 --ignore-daemonsets --force --timeout 60s").await, &["drained"]);
    user.ok("uncordon k8s-node-2").await;
    until_ready_endpoints(user, "web", 3).await;
    let down = "{\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"Unknown\"}]}}";
    user.ok(&format!("patch node k8s-node-3 --subresource=status --type=strategic -p {down}")).await;
    let count = user
        .ok("get pods -l app=web --field-selector spec.nodeName=k8s-node-3 -o name")
        .await
        .lines()
        .count();
    assert_eq!(until_ready_endpoints(user, "web", 3 - count).await.len(), 3 - count);
    user.ok("delete node k8s-node-3 k8s-node-1").await;
    has(&user.refused("get node k8s-node-3", "").await, &["not found"]);
    until(user, "get pods -l app=web -o jsonpath={.items[*].spec.nodeName}", |text| {
        text == "k8s-node-2 k8s-node-2 k8s-node-2"
    })
    .await;
    assert_eq!(until_ready_endpoints(user, "web", 3).await.len(), 3);
}

#[tokio::test]
#[ignore = "needs kubectl"]
async fn the_simulated_cluster_works_with_kubectl() {
    let program = program().await;
    let extra_flags = ["--nodes", "3", "--zones", "a,b"];
    let user = LabUser::start(BINARY, program, &extra_flags).await;
    check_unready_pods(&user).await;
    check_relabelled_pod(&user).await;
    check_kubernetes_service(&user).await;
    check_namespace_lifecycle(&user).await;
    check_node_loss(&user).await;
    user.server.stop().await.unwrap();
}
