//! Runs the real kubectl against the lab, and checks kubectl's output.

use service_tests::cli::kubectl::program;
use service_tests::cli::user::{LabUser, has};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// The lab's flags. Deletions need these controllers, and rollouts need the nodes.
const CONTROLLERS: [&str; 4] =
    ["--controllers", "garbage-collector-controller,namespace-controller", "--nodes", "2"];

const HELLO: &str = "
apiVersion: v1
kind: Service
metadata:
  name: hello
  labels: {app: hello}
spec:
  type: NodePort
  selector: {app: hello}
  ports:
  - {name: http, port: 80, targetPort: http, nodePort: 30080}
";

async fn apply_and_get(user: &LabUser) {
    assert_eq!(user.ok_with("apply -f -", HELLO).await, "service/hello created\n");
    assert_eq!(user.ok_with("apply -f -", HELLO).await, "service/hello unchanged\n");
    let changed = HELLO.replace("port: 80,", "port: 81,");
    user.ok_with("diff -f -", HELLO).await;
    has(&user.kubectl.run(&["diff", "-f", "-"], &changed).await.unwrap().out, &["port: 81"]);
    assert_eq!(user.ok_with("apply -f -", &changed).await, "service/hello configured\n");
    let table = user.ok("get svc hello").await;
    has(
        &table,
        &[
            "NAME",
            "TYPE",
            "CLUSTER-IP",
            "EXTERNAL-IP",
            "PORT(S)",
            "AGE",
            "NodePort",
            "<none>",
            "81:30080/TCP",
        ],
    );
    has(&user.ok("get svc -o wide").await, &["SELECTOR", "app=hello", "kubernetes"]);
    has(&user.ok("get services -A").await, &["NAMESPACE", "default", "hello"]);
    has(
        &user.ok("get svc hello -o yaml").await,
        &["clusterIP: 10.", "nodePort: 30080", "last-applied-configuration"],
    );
    has(&user.ok("get svc hello -o json").await, &["\"nodePort\": 30080"]);
    assert_eq!(user.ok("get svc hello -o jsonpath={.spec.ports[0].nodePort}").await, "30080");
    assert_eq!(user.ok("get svc -l app=hello -o name").await, "service/hello\n");
    assert_eq!(user.ok("get svc --field-selector spec.type=NodePort -o name").await, "service/hello\n");
    has(&user.ok("get svc hello --show-labels").await, &["LABELS", "app=hello"]);
    has(&user.ok("get svc -o custom-columns=N:.metadata.name,T:.spec.type").await, &["hello", "NodePort"]);
    has(
        &user.ok("get servicecidrs").await,
        &["NAME", "CIDRS", "kubernetes", "10.96.0.0/12,fd00:10:96::/112"],
    );
    has(
        &user.ok("get ipaddresses").await,
        &["NAME", "PARENTREF", "10.96.0.1", "services/default/kubernetes"],
    );
    has(&user.refused("get svc nothing", "").await, &["services \"nothing\" not found"]);
}

async fn describe(user: &LabUser) {
    let text = user.ok("describe svc hello").await;
    has(
        &text,
        &[
            "Name:",
            "Namespace:",
            "Labels:",
            "app=hello",
            "Selector:",
            "IP Families:",
            "NodePort:",
            "30080/TCP",
        ],
    );
    // Use `get`, because `describe` in kubectl 1.32 requests a ServiceCIDR API version that Kubernetes 1.36 no longer serves.
    has(&user.ok("get servicecidr kubernetes -o yaml").await, &["- 10.96.0.0/12", "type: Ready"]);
    has(&user.ok("describe namespace default").await, &["Name:", "default", "Active"]);
}

async fn change(user: &LabUser) {
    let patch = r#"{"spec":{"externalTrafficPolicy":"Local"}}"#;
    for kind in ["merge", "strategic"] {
        user.ok(&format!("patch svc hello --type {kind} -p {patch}")).await;
    }
    let json = r#"[{"op":"replace","path":"/spec/externalTrafficPolicy","value":"Cluster"}]"#;
    has(&user.ok(&format!("patch svc hello --type json -p {json}")).await, &["patched"]);
    assert_eq!(user.ok("label svc hello tier=web").await, "service/hello labeled\n");
    assert_eq!(user.ok("annotate svc hello note=x").await, "service/hello annotated\n");
    let edited = user.kubectl.run_with(
        &["edit", "svc", "hello"],
        "",
        &[("KUBE_EDITOR", "sed -i s/tier:.web/tier:\\ api/")],
    );
    let edited = edited.await.unwrap();
    assert!(edited.success, "{edited:?}");
    assert_eq!(user.ok("get svc hello -o jsonpath={.metadata.labels.tier}").await, "api", "{edited:?}");
    let exported_yaml = user.ok("get svc hello -o yaml").await;
    assert_eq!(
        user.ok_with("replace -f -", &exported_yaml.replace("tier: api", "tier: db")).await,
        "service/hello replaced\n"
    );
    let stale = exported_yaml.replace("tier: api", "tier: cache");
    has(
        &user.refused("replace -f -", &stale).await,
        &["the object has been modified; please apply your changes to the latest version"],
    );
    user.ok("set selector svc hello app=other").await;
    assert_eq!(user.ok("get svc hello -o jsonpath={.spec.selector.app}").await, "other");
}

async fn create_each_service_type(user: &LabUser) {
    assert_eq!(user.ok("create service clusterip c1 --tcp=80:8080").await, "service/c1 created\n");
    assert_eq!(user.ok("create service clusterip c2 --clusterip=None").await, "service/c2 created\n");
    assert_eq!(
        user.ok("create service nodeport n1 --tcp=80:8080 --node-port=30081").await,
        "service/n1 created\n"
    );
    assert_eq!(user.ok("create service loadbalancer l1 --tcp=443:8443").await, "service/l1 created\n");
    assert_eq!(
        user.ok("create service externalname e1 --external-name example.test").await,
        "service/e1 created\n"
    );
    let table = user.ok("get svc").await;
    has(
        &table,
        &[
            "ClusterIP",
            "None",
            "NodePort",
            "30081/TCP",
            "LoadBalancer",
            "<pending>",
            "ExternalName",
            "example.test",
        ],
    );
    assert_eq!(
        user.refused("create service clusterip bad --tcp=80:8080 --clusterip=10.200.0.10", "").await,
        "error: failed to create ClusterIP service: Service \"bad\" is invalid: spec.clusterIPs: Invalid value: \
         [\"10.200.0.10\"]: failed to allocate IP 10.200.0.10: the provided network does not match the current range\n"
    );
    let taken = HELLO.replace("name: hello\n", "name: hello-np2\n");
    has(
        &user.refused("create -f -", &taken).await,
        &[
            "The Service \"hello-np2\" is invalid: spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated",
        ],
    );
    has(
        &user.refused("create -f -", &taken.replace("30080", "20080")).await,
        &["provided port is not in the valid range. The range of valid ports is 30000-32767"],
    );
}

async fn expose(user: &LabUser) {
    let pod = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: c, image: 'registry.test/app:1', ports: [{containerPort: 8080}]}]}
";
    assert_eq!(user.ok_with("apply -f -", pod).await, "pod/web created\n");
    assert_eq!(user.ok("expose pod web --port 80 --target-port 8080").await, "service/web exposed\n");
    assert_eq!(
        user.ok("get svc web -o jsonpath={.spec.selector.app}:{.spec.ports[0].targetPort}").await,
        "web:8080"
    );
    assert_eq!(
        user.ok("expose svc web --name web2 --port 81 --type NodePort").await,
        "service/web2 exposed\n"
    );
}

async fn explain(user: &LabUser) {
    has(&user.ok("explain service.spec.clusterIP").await, &["KIND:       Service", "clusterIP <string>"]);
    has(&user.ok("explain svc --recursive").await, &["sessionAffinityConfig", "timeoutSeconds"]);
    has(&user.ok("explain endpointslices").await, &["GROUP:      discovery.k8s.io", "addressType"]);
    has(
        &user.ok("api-resources").await,
        &["services", "endpointslices", "ipaddresses", "servicecidrs", "svc"],
    );
    has(&user.ok("api-versions").await, &["v1", "discovery.k8s.io/v1", "networking.k8s.io/v1"]);
    has(&user.ok("version").await, &["Client Version", "Server Version: v1.36"]);
}

async fn server_side_apply(user: &LabUser) {
    let service = HELLO.replace("name: hello\n", "name: applied\n").replace(", nodePort: 30080", "");
    let applied = user.ok_with("apply --server-side -f -", &service).await;
    assert_eq!(applied, "service/applied serverside-applied\n");
    let other = service.replace("type: NodePort", "type: ClusterIP");
    has(
        &user.refused("apply --server-side --field-manager other -f -", &other).await,
        &["Apply failed with", "conflict with \"kubectl\"", ".spec.type"],
    );
    user.ok_with("apply --server-side --field-manager other --force-conflicts -f -", &other).await;
    assert_eq!(user.ok("get svc applied -o jsonpath={.spec.type}").await, "ClusterIP");
    has(
        &user.ok("get svc applied -o yaml --show-managed-fields").await,
        &["manager: other", "operation: Apply"],
    );
}

async fn dry_run_and_validation(user: &LabUser) {
    // Automatic allocation uses the lowest ports of the range last, so no earlier Service has port 30063.
    let service = HELLO.replace("name: hello\n", "name: dry\n").replace("30080", "30063");
    assert_eq!(
        user.ok_with("apply --dry-run=server -f -", &service).await,
        "service/dry created (server dry run)\n"
    );
    has(&user.ok_with("create --dry-run=server -o yaml -f -", &service).await, &["clusterIP: 10."]);
    has(&user.refused("get svc dry", "").await, &["not found"]);
    let unknown = service.replace("type: NodePort", "type: NodePort\n  colour: red");
    has(
        &user.refused("apply -f -", &unknown).await,
        &["strict decoding error: unknown field \"spec.colour\""],
    );
}

async fn wait_and_watch(user: &LabUser) {
    let mut watched = user.kubectl.watch(&["get", "svc", "-w", "-o", "name"]).unwrap();
    assert!(watched.line().await.unwrap().starts_with("service/"));
    user.ok("create service clusterip watched --tcp=80").await;
    while watched.line().await.unwrap() != "service/watched" {}
    user.ok("wait svc watched --for=jsonpath={.spec.type}=ClusterIP --timeout 10s").await;
    let waiting = user.kubectl.run(&["wait", "svc", "watched", "--for=delete", "--timeout", "20s"], "");
    let (waited, _) = tokio::join!(waiting, user.ok("delete svc watched"));
    let waited = waited.unwrap();
    // The Service may have been deleted before `kubectl wait` fetched it.
    assert!(waited.success || waited.err.contains("not found"), "{waited:?}");
    user.ok("wait servicecidr kubernetes --for=condition=Ready --timeout 10s").await;
}

async fn namespaces_and_deletion(user: &LabUser) {
    user.ok("create namespace demo").await;
    user.ok("-n demo create configmap c --from-literal=a=b").await;
    user.ok("-n demo create service clusterip inside --tcp=80").await;
    has(&user.ok("-n demo get all").await, &["service/inside"]);
    assert_eq!(
        user.ok("delete svc hello").await.lines().next().unwrap().split(" from ").next().unwrap(),
        "service \"hello\" deleted"
    );
    user.ok("delete svc c1 c2").await;
    user.ok("delete svc -l app=hello").await;
    user.ok("delete svc e1 --cascade=orphan").await;
    let remaining = user.ok("get svc -o name").await;
    assert!(!remaining.contains("service/hello\n") && !remaining.contains("service/c1\n"), "{remaining}");
    has(&user.ok("get ns").await, &["demo", "Active"]);
    user.ok("get events -A").await;
    assert!(user.ok("delete ns demo").await.contains("namespace \"demo\" deleted"));
    has(&user.refused("get ns demo", "").await, &["not found"]);
}

async fn workloads(user: &LabUser) {
    assert_eq!(
        user.ok("create deployment site --image=registry.test/site:1 --replicas=2 --port=80").await,
        "deployment.apps/site created\n"
    );
    assert_eq!(user.ok("expose deployment site --port 80").await, "service/site exposed\n");
    has(&user.ok("rollout status deployment site --timeout 60s").await, &["successfully rolled out"]);
    assert_eq!(user.ok("scale deployment site --replicas=3").await, "deployment.apps/site scaled\n");
    has(&user.ok("rollout status deployment site --timeout 60s").await, &["successfully rolled out"]);
    assert_eq!(user.ok("get deployment site -o jsonpath={.status.readyReplicas}").await, "3");
    assert_eq!(
        user.ok("set image deployment/site site=registry.test/site:2").await,
        "deployment.apps/site image updated\n"
    );
    has(&user.ok("rollout status deployment site --timeout 60s").await, &["successfully rolled out"]);
    has(&user.ok("rollout history deployment site").await, &["REVISION", "1 ", "2 "]);
    assert_eq!(user.ok("rollout undo deployment site").await, "deployment.apps/site rolled back\n");
    has(&user.ok("rollout status deployment site --timeout 60s").await, &["successfully rolled out"]);
    let image = "get deployment site -o jsonpath={.spec.template.spec.containers[0].image}";
    assert_eq!(user.ok(image).await, "registry.test/site:1");
    has(&user.ok("describe deployment site").await, &["StrategyType:", "3 desired", "NewReplicaSet:"]);
    has(
        &user.ok("describe pod -l app=site").await,
        &["Status:", "Running", "Controlled By:", "ReplicaSet/site-"],
    );
    has(&user.ok("describe node").await, &["Addresses:", "InternalIP", "Ready", "Non-terminated Pods:"]);
    has(&user.ok("get deployment,rs,pod -o wide").await, &["UP-TO-DATE", "3/3", "DESIRED", "1/1", "Running"]);
    user.ok("delete deployment site --cascade=foreground --timeout 60s").await;
    has(&user.refused("get deployment site", "").await, &["not found"]);
}

async fn single_pods(user: &LabUser) {
    assert_eq!(
        user.ok("run one --image=registry.test/one:1 --port=80 --labels=app=one").await,
        "pod/one created\n"
    );
    user.ok("wait pod one --for=condition=Ready --timeout 60s").await;
    assert_eq!(user.ok("delete pod one --wait --timeout 60s").await.lines().count(), 1);
    let node = user.ok("get node -o name").await;
    let node = node.lines().next().unwrap();
    assert_eq!(user.ok(&format!("cordon {node}")).await, format!("{node} cordoned\n"));
    assert_eq!(user.ok(&format!("uncordon {node}")).await, format!("{node} uncordoned\n"));
    has(&user.ok(&format!("taint {} a=b:NoSchedule", node.replace('/', " "))).await, &["tainted"]);
    has(&user.ok(&format!("taint {} a-", node.replace('/', " "))).await, &["untainted"]);
}

/// Tests the commands that query permissions, identity, cluster health and Events.
async fn query_commands(user: &LabUser) {
    assert_eq!(user.ok("auth can-i create services").await, "yes\n");
    has(&user.ok("auth can-i --list").await, &["Resources", "*.*", "[*]"]);
    has(&user.ok("auth whoami").await, &["Username", "system:masters"]);
    has(&user.ok("cluster-info").await, &["Kubernetes control plane", "is running at", "https://127.0.0.1"]);
    assert_eq!(user.ok("get --raw /readyz").await, "ok");
    user.ok("events").await;
}

/// Creates ServiceAccounts, ConfigMaps and Namespaces, which kubectl sends as protobuf.
async fn create_other_kinds(user: &LabUser) {
    assert_eq!(user.ok("create serviceaccount bot").await, "serviceaccount/bot created\n");
    assert_eq!(
        user.ok("create configmap settings --from-literal=colour=ä").await,
        "configmap/settings created\n"
    );
    assert_eq!(user.ok("get configmap settings -o jsonpath={.data.colour}").await, "ä");
    has(&user.ok("describe configmap settings").await, &["colour:", "ä"]);
    has(&user.refused("create configmap settings", "").await, &["configmaps \"settings\" already exists"]);
    has(
        &user.refused("create namespace Bad_Name", "").await,
        &["Namespace \"Bad_Name\" is invalid: metadata.name"],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kubectl"]
async fn common_kubectl_commands_work() {
    let program = program().await;
    let user = LabUser::start(BINARY, program, &CONTROLLERS).await;
    apply_and_get(&user).await;
    describe(&user).await;
    change(&user).await;
    create_each_service_type(&user).await;
    create_other_kinds(&user).await;
    expose(&user).await;
    explain(&user).await;
    server_side_apply(&user).await;
    dry_run_and_validation(&user).await;
    wait_and_watch(&user).await;
    workloads(&user).await;
    single_pods(&user).await;
    query_commands(&user).await;
    namespaces_and_deletion(&user).await;
    user.server.stop().await.unwrap();
}
