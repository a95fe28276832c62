//! Tests `lab --network`, the local cluster whose nodes and pods are network namespaces. Packets must reach Services, pod logs must show
//! each request's source address, commands must run in pods, and the lab must clean up after itself.

use std::{
    process::Stdio,
    time::{Duration, Instant},
};

use service_tests::cli::kubectl::program;
use service_tests::cli::user::{LabUser, has};
use service_tests::eventually::eventually;
use tokio::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// How long a command may take to have its effect.
const TIMEOUT: Duration = Duration::from_mins(2);
const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: one, labels: {app: web}}
spec: {nodeName: k8s-node-1, containers: [{name: c, image: x, ports: [{name: http, containerPort: 8080}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: two, labels: {app: web, pod: two}}
spec: {nodeName: k8s-node-2, containers: [{name: c, image: x, ports: [{name: http, containerPort: 8080}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec: {nodeName: k8s-node-1, containers: [{name: c, image: x}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.77, selector: {app: web}, ports: [{port: 80, targetPort: http, nodePort: 30077}]}
";

/// A user-defined LoadBalancerPool, and a dual-stack Service that only the second node can serve.
const LOAD_BALANCER: &str = r#"
apiVersion: service-control-plane.io/v1alpha1
kind: LoadBalancerPool
metadata: {name: own}
spec: {addresses: [192.168.10.100, "fd00:192:168:10::100"], priority: 1}
---
apiVersion: v1
kind: Service
metadata: {name: outside}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  externalTrafficPolicy: Local
  selector: {pod: two}
  ports: [{port: 80, targetPort: http}]
"#;

/// Runs a program on the host, and returns its standard output and exit status.
async fn run(program: &str, arguments: &[&str]) -> (String, Option<i32>) {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    match command.output().await {
        Ok(output) => (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.code()),
        Err(_) => (String::new(), None),
    }
}

pub(crate) async fn curl(url: &str) -> (String, Option<i32>) {
    run("curl", &["-s", "-m", "5", url]).await
}

/// Repeats a request until each of the `wanted` responses has been received at least once.
pub(crate) async fn until_responses(url: &str, wanted: &[&str]) {
    let deadline = Instant::now() + TIMEOUT;
    let mut missing: Vec<&str> = wanted.to_vec();
    while !missing.is_empty() {
        let (response, code) = curl(url).await;
        missing.retain(|wanted| response.trim() != *wanted);
        assert!(
            Instant::now() < deadline,
            "{url}: {response:?}, curl exited with {code:?}; missing responses: {missing:?}"
        );
    }
}

async fn network_resources(id: u32) -> Vec<String> {
    let names = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut resources: Vec<String> =
        names.filter(|name| name.starts_with(&format!("scm-lab-{id}-"))).collect();
    let (links, _) = run("ip", &["-o", "link", "show", "type", "bridge"]).await;
    resources.extend(links.lines().filter(|line| line.contains(&format!("scm{id}:"))).map(str::to_owned));
    resources
}

/// Isolates the test from the host and returns kubectl.
pub(crate) async fn isolate_and_find_kubectl() -> std::path::PathBuf {
    service_tests::require::private_namespaces();
    service_tests::require::programs(&["curl", "setpriv"]);
    program().await
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn services_carry_traffic_and_nothing_is_left_behind() {
    let program = isolate_and_find_kubectl().await;
    let lab = LabUser::start(BINARY, program.clone(), &["--nodes", "2", "--network", "--demo"]).await;
    let id = lab.server.process.id().unwrap();
    lab.ok_with("apply -f -", PODS).await;
    // The host is not a pod: its requests to the cluster IP reach both pods, which see a node's address as the source.
    until_responses("http://10.96.0.77/", &["hello from one", "hello from two"]).await;
    // A pod's requests keep their source address, and the pod can resolve Services by name.
    let client_ip = lab.ok("get pod client -o jsonpath={.status.podIP}").await;
    let body = lab.ok("exec client -- curl -s -m 5 http://web/").await;
    has(&body, &["hello from"]);
    let logs = lab.ok("logs one").await + &lab.ok("logs two").await;
    has(&logs, &["GET /", &client_ip, "192.168.10.2"]);
    // With the policy Local, a node that has a pod responds, and the pod sees the host's own address.
    lab.ok(r#"patch service web -p '{"spec":{"externalTrafficPolicy":"Local"}}'"#).await;
    until_responses("http://192.168.10.21:30077/", &["hello from two"]).await;
    let deadline = Instant::now() + TIMEOUT;
    while !lab.ok("logs two --tail=1").await.contains("192.168.10.50") {
        assert!(Instant::now() < deadline, "the pod never saw the host's address");
        curl("http://192.168.10.21:30077/").await;
    }
    // The last command that the demo suggests works. A pool that the user creates also works.
    let suggestion = "curl 'http://192.168.10.200:80/'";
    eventually(suggestion, async || lab.server.process.output().contains(suggestion).then_some(())).await;
    let demo_responds =
        async || curl("http://192.168.10.200:80/").await.0.starts_with("hello from hello-").then_some(());
    eventually("a response from the demo's load balancer", demo_responds).await;
    lab.ok_with("apply -f -", LOAD_BALANCER).await;
    until_responses("http://192.168.10.100/", &["hello from two"]).await;
    until_responses("http://[fd00:192:168:10::100]/", &["hello from two"]).await;
    // `exec` passes on a command's exit status and standard input.
    has(&lab.refused("exec client -- sh -c 'exit 7'", "").await, &["exit code 7"]);
    assert_eq!(lab.ok_with("exec -i client -- cat", "sample input").await, "sample input");
    assert_eq!(lab.ok("exec client -- hostname").await.trim(), "client");
    assert!(!network_resources(id).await.is_empty());
    lab.server.stop().await.unwrap();
    assert_eq!(network_resources(id).await, Vec::<String>::new());

    // After a lab is killed, the next lab removes the network resources that the killed lab left behind.
    let killed = LabUser::start(BINARY, program.clone(), &["--nodes", "1", "--network"]).await;
    let id = killed.server.process.id().unwrap();
    killed.server.process.kill().await.unwrap();
    assert!(!network_resources(id).await.is_empty());
    let next = LabUser::start(BINARY, program, &["--nodes", "1", "--network"]).await;
    assert_eq!(network_resources(id).await, Vec::<String>::new());
    next.server.stop().await.unwrap();
}

/// Runs a lab that cannot create its network, asserts that it fails, and returns its standard error. `wrapper` is a command, such as
/// `setpriv`, through which the lab is started.
async fn failed_lab_stderr(wrapper: &[&str]) -> String {
    let lab = ["lab", "--nodes", "1", "--network", "--secure-port", "0"];
    let words = [wrapper, &[BINARY], &lab].concat();
    let mut command = Command::new(words[0]);
    service_tests::servers::process::clear_settings(&mut command);
    command.args(&words[1..]).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap().unwrap();
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn a_lab_that_cannot_create_its_network_exits_with_an_error() {
    isolate_and_find_kubectl().await;
    let as_nobody = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"];
    has(&failed_lab_stderr(&as_nobody).await, &["error: --network requires root"]);
    // Simulate a host whose network already uses the lab's addresses.
    let name = format!("scm-taken-{}", std::process::id());
    let ip = async |line: &str| run("ip", &line.split(' ').collect::<Vec<_>>()).await.1 == Some(0);
    assert!(ip(&format!("netns add {name}")).await);
    let linked = ip(&format!("-n {name} link set lo up")).await
        && ip(&format!("-n {name} link add home type veth peer name other")).await
        && ip(&format!("-n {name} address add 192.168.10.7/24 dev home")).await
        && ip(&format!("-n {name} link set home up")).await;
    let output =
        if linked { failed_lab_stderr(&["ip", "netns", "exec", &name]).await } else { String::new() };
    ip(&format!("netns del {name}")).await;
    has(
        &output,
        &["error: --network needs 192.168.10.0/24, but the host already has a route to 192.168.10.0/24"],
    );
}

const PODS_WITH_COMMANDS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: server}
spec: {nodeName: k8s-node-1, containers: [{name: c, image: agnhost, args: [netexec, --http-port=8443, --tls-cert-file=/localhost.crt]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: probed}
spec:
  nodeName: k8s-node-1
  containers:
  - {name: c, image: agnhost, args: [netexec, --http-port=8443, --tls-cert-file=/localhost.crt],
     readinessProbe: {periodSeconds: 1, httpGet: {scheme: HTTPS, path: /healthz, port: 8443}}}
---
apiVersion: v1
kind: Pod
metadata: {name: done}
spec:
  nodeName: k8s-node-1
  restartPolicy: Never
  containers: [{name: c, image: busybox, command: [sh, -c, "echo $MESSAGE; touch /etc/changed || echo kept"], env: [{name: MESSAGE, value: it ran}]}]
---
apiVersion: v1
kind: Pod
metadata: {name: suffix}
spec: {nodeName: k8s-node-1, restartPolicy: Never, containers: [{name: c, image: agnhost, args: [dns-suffix]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: failing}
spec: {nodeName: k8s-node-1, restartPolicy: OnFailure, containers: [{name: c, image: busybox, args: [sh, -c, "exit 3"]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  nodeName: k8s-node-1
  containers:
  - {name: c, image: agnhost, command: [/bin/sh, -c, "dd if=/dev/zero of=file bs=1M count=10; sleep 10077"],
     resources: {limits: {ephemeral-storage: 5Mi}}}
"#;

/// Repeats a kubectl command until it prints `wanted`.
pub(crate) async fn until_prints(lab: &LabUser, line: &str, wanted: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let output = lab.ok(line).await;
        if output.trim() == wanted {
            return;
        }
        assert!(Instant::now() < deadline, "kubectl {line}\n{output}\nnot {wanted}");
    }
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn pods_run_the_commands_in_their_spec() {
    let program = isolate_and_find_kubectl().await;
    let lab = LabUser::start(BINARY, program, &["--nodes", "1", "--network"]).await;
    lab.ok_with("apply -f -", PODS_WITH_COMMANDS).await;
    let phase = |pod: &str| format!("get pod {pod} -o jsonpath={{.status.phase}}");
    // Commands run to completion, and cannot change the host.
    until_prints(&lab, &phase("done"), "Succeeded").await;
    let log = lab.ok("logs done").await;
    has(&log, &["it ran", "kept"]);
    assert!(!std::path::Path::new("/etc/changed").exists());
    until_prints(&lab, &phase("suffix"), "Succeeded").await;
    has(&lab.ok("logs suffix").await, &["default.svc.cluster.local,svc.cluster.local,cluster.local"]);
    let code = "get pod failing -o jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}";
    until_prints(&lab, code, "3").await;
    until_prints(&lab, "get pod greedy -o jsonpath={.status.phase}/{.status.reason}", "Failed/Evicted").await;
    let survivors = run("pgrep", &["-f", "sleep 10077"]).await.0;
    assert_eq!(survivors, "", "the evicted pod's processes should have exited");

    // A pod serves TLS to clients that do not verify its name, both directly and through the API server's proxy.
    let ready = "get pod probed -o jsonpath={.status.containerStatuses[0].ready}";
    until_prints(&lab, ready, "true").await;
    until_prints(&lab, &phase("server"), "Running").await;
    let ip = lab.ok("get pod server -o jsonpath={.status.podIP}").await;
    let url = format!("https://{ip}:8443");
    assert_eq!(run("curl", &["-sk", "-m", "5", &format!("{url}/hostname")]).await.0, "server");
    let raw = "get --raw /api/v1/namespaces/default/pods/https:server:8443/proxy/hostname";
    assert_eq!(lab.ok(raw).await.trim(), "server");
    let form = ["-sk", "-m", "5", "-F", "file=@-", &format!("{url}/upload")];
    let mut send =
        Command::new("curl").args(form).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut send.stdin.take().unwrap(), b"sample input").await.unwrap();
    let sent = String::from_utf8(send.wait_with_output().await.unwrap().stdout).unwrap();
    assert_eq!(sent, r#"{"output":"/uploads/upload1"}"#);
    assert_eq!(lab.ok("exec server -- cat /uploads/upload1").await, "sample input");
    let dial = format!("{url}/dial?host={ip}&port=8081&request=echo%20it&protocol=udp&tries=2");
    assert_eq!(run("curl", &["-sk", "-m", "5", &dial]).await.0, r#"{"responses":["it","it"]}"#);

    // kubectl before 1.31 uses SPDY.
    let spdy_env = [("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false")];
    let exec =
        lab.kubectl.run_with(&["exec", "-i", "server", "--", "cat"], "over SPDY", &spdy_env).await.unwrap();
    assert_eq!((exec.out.as_str(), exec.success), ("over SPDY", true), "{}", exec.err);
    let failing = ["exec", "server", "--", "sh", "-c", "echo error-output >&2; exit 7"];
    let failed = lab.kubectl.run_with(&failing, "", &spdy_env).await.unwrap();
    has(&failed.err, &["error-output", "exit code 7"]);
    for env in [&spdy_env[..], &[]] {
        check_attach(&lab, env, &url).await;
    }

    // A container that exits is restarted.
    run("curl", &["-sk", "-m", "5", &format!("{url}/exit?code=5&timeout=1s")]).await;
    let code = "get pod server -o jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}";
    until_prints(&lab, code, "5").await;
    lab.server.stop().await.unwrap();
}

/// Checks that `kubectl attach` shows a container's new output.
async fn check_attach(lab: &LabUser, env: &[(&str, &str)], url: &str) {
    let mut command = Command::new(&lab.kubectl.program);
    command
        .arg("--kubeconfig")
        .arg(&lab.kubectl.kubeconfig)
        .args(["attach", "server"])
        .envs(env.iter().copied());
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines =
        tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(child.stdout.take().unwrap()));
    // Nothing signals when kubectl has attached, so repeat the request until its log line appears.
    let send_requests = async {
        loop {
            run("curl", &["-sk", "-m", "5", &format!("{url}/clientip")]).await;
        }
    };
    let seen = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.contains("GET /clientip") {
                return;
            }
        }
        panic!("attach ended");
    };
    tokio::select! {
        () = send_requests => {}
        seen = tokio::time::timeout(TIMEOUT, seen) => seen.unwrap(),
    }
}
