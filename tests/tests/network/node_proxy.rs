//! Tests `proxy` as a separate process in a network namespace. The proxy reaches the lab through a TCP relay that the test opens and
//! closes.
//!
//! The tests cover an unreachable API server, a second proxy on the same node, a Node without an address, and shutdown.

use std::{
    fs::File,
    net::SocketAddr,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use service_tests::cli::user::LabUser;
use service_tests::{cli::kubectl::program, servers::process::Process};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    process::Command,
    task::JoinSet,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// How long a change may take to have its effect.
const TIMEOUT: Duration = Duration::from_mins(1);
const OBJECTS: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.77, ports: [{name: http, port: 80, nodePort: 30077}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: [{addresses: ["10.244.1.2"], conditions: {ready: true}}, {addresses: ["10.244.2.2"], conditions: {ready: true}}]
---
apiVersion: v1
kind: Node
metadata: {name: bare}
"#;

/// A network namespace. Dropping it deletes the namespace and everything in it.
struct Namespace(String);

impl Namespace {
    async fn new() -> Self {
        let namespace = Self(format!("scm-proxy-{}", std::process::id()));
        assert!(run("ip", &["netns", "add", &namespace.0]).await.1);
        assert!(run("ip", &["-n", &namespace.0, "link", "set", "lo", "up"]).await.1);
        namespace
    }

    /// Runs `nft` in the namespace, and returns its output.
    async fn nft(&self, args: &[&str]) -> String {
        run("ip", &[&["netns", "exec", &self.0, "nft"], args].concat()).await.0
    }

    /// Repeats an `nft` command until its output contains all of `present` and none of `absent`.
    async fn until(&self, args: &[&str], present: &[&str], absent: &[&str]) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = self.nft(args).await;
            let holds = present.iter().all(|part| text.contains(part))
                && !absent.iter().any(|part| text.contains(part));
            if holds {
                return text;
            }
            assert!(
                Instant::now() < deadline,
                "expected all of {present:?} and none of {absent:?} in\n{text}"
            );
        }
    }

    fn listen(&self, port: u16) -> std::net::TcpListener {
        let path = format!("/run/netns/{}", self.0);
        let bound = std::thread::spawn(move || {
            let file = File::open(path).unwrap();
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            std::net::TcpListener::bind(("127.0.0.1", port)).unwrap()
        });
        bound.join().unwrap()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = std::process::Command::new("ip").args(["netns", "del", &self.0]).status();
    }
}

async fn run(program: &str, arguments: &[&str]) -> (String, bool) {
    match Command::new(program).args(arguments).kill_on_drop(true).output().await {
        Ok(output) => (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success()),
        Err(_) => (String::new(), false),
    }
}

/// Relays connections from the namespace to the API server, until the result is dropped.
fn start_relay(namespace: &Namespace, port: u16) -> JoinSet<()> {
    let listener = namespace.listen(port);
    listener.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(listener).unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            connections.spawn(async move {
                let mut server = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).await.unwrap();
                let _ = copy_bidirectional(&mut client, &mut server).await;
            });
        }
    });
    tasks
}

fn start_proxy(
    namespace: &Namespace,
    kubeconfig: &Path,
    node: &str,
    extra_flags: &[&str],
    log: &Path,
) -> Process {
    let mut command = Command::new("ip");
    command.args([
        "netns",
        "exec",
        &namespace.0,
        BINARY,
        "proxy",
        "--proxy-mode=nftables",
        "--hostname-override",
        node,
        "--kubeconfig",
    ]);
    command.arg(kubeconfig).args(extra_flags);
    Process::start(command, log).unwrap()
}

async fn until_logged(process: &mut Process, text: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while !process.output().contains(text) {
        process.check_running().unwrap();
        assert!(Instant::now() < deadline, "{text:?} did not appear in\n{}", process.output());
        tokio::task::yield_now().await;
    }
}

/// Isolates the test from the host and returns kubectl.
async fn isolate_and_find_kubectl() -> PathBuf {
    service_tests::require::private_namespaces();
    service_tests::require::programs(&["nft", "setpriv"]);
    program().await
}

#[tokio::test]
#[ignore = "needs root, kubectl, nft and setpriv"]
async fn rules_stay_while_the_api_server_is_unreachable() {
    let program = isolate_and_find_kubectl().await;
    let lab = LabUser::start(BINARY, program, &["--nodes", "1"]).await;
    lab.ok_with("apply -f -", OBJECTS).await;
    let (namespace, kubeconfig) = (Namespace::new().await, lab.kubectl.kubeconfig.clone());
    let url = lab.ok("config view -o jsonpath={.clusters[0].cluster.server}").await;
    let port: u16 = url.rsplit(':').next().unwrap().parse().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let relay = start_relay(&namespace, port);
    // A hundredth of the default sync period, so that many resyncs happen while the API server is unreachable.
    let flags = ["--cluster-cidr", "10.244.0.0/16", "--sync-period", "300ms"];
    let mut ours = start_proxy(&namespace, &kubeconfig, "k8s-node-1", &flags, &dir.path().join("ours"));
    let table = ["list", "table", "ip", "kube-proxy"];
    let expected_rules =
        ["10.244.1.2 . 8080", "10.244.2.2 . 8080", "10.96.0.77 . tcp . 80", "tcp . 30077", "192.168.10.20"];
    namespace.until(&table, &expected_rules, &[]).await;

    // The API server stays unreachable for many resyncs. Each resync repairs the rules that another program has changed, and keeps the
    // other rules.
    drop(relay);
    until_logged(&mut ours, "cannot be reached").await;
    for _ in 0..3 {
        namespace.nft(&["flush", "map", "ip", "kube-proxy", "service-ips"]).await;
        namespace.until(&table, &expected_rules, &[]).await;
    }
    until_logged(&mut ours, "repaired rules that another program changed").await;

    // When the API server is reachable again, the proxy applies the changes that it missed.
    lab.ok(r#"patch endpointslice web-1 --type=json -p='[{"op":"remove","path":"/endpoints/1"}]'"#).await;
    let _relay = start_relay(&namespace, port);
    namespace.until(&table, &["10.244.1.2 . 8080"], &["10.244.2.2 . 8080"]).await;

    // A second proxy, whose Node has no address, reports the missing address and does not change the table.
    let other_flags = ["--cluster-cidr", "10.245.0.0/16"];
    let mut other = start_proxy(&namespace, &kubeconfig, "bare", &other_flags, &dir.path().join("other"));
    until_logged(&mut other, "the Node has no address; node ports are unreachable until it has one").await;
    until_logged(&mut other, crate::node::WAITING).await;
    other.terminate().await.unwrap();

    // The rules stay after the proxy exits, until `--cleanup` removes them.
    namespace.until(&table, &["ip saddr != 10.244.0.0/16"], &["10.245.0.0/16"]).await;
    ours.terminate().await.unwrap();
    assert!(namespace.nft(&table).await.contains("10.244.1.2 . 8080"));
    let cleanup =
        ["netns", "exec", &namespace.0, BINARY, "proxy", "--cleanup", "--hostname-override", "k8s-node-1"];
    assert!(run("ip", &cleanup).await.1);
    assert_eq!(namespace.nft(&["list", "tables"]).await, "");
    lab.server.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root, kubectl, nft and setpriv"]
async fn the_proxy_exits_with_an_error_without_root() {
    let as_nobody = ["--reuid", "65534", "--regid", "65534", "--clear-groups", BINARY];
    isolate_and_find_kubectl().await;
    // The proxy must fail before it needs the API server, so the kubeconfig points to a closed port.
    let config = serde_json::json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:1"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "users": [{"name": "u", "user": {}}]});
    let mut file = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut file, config.to_string().as_bytes()).unwrap();
    let world_readable = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(file.path(), world_readable).unwrap();
    let flags = ["proxy", "--hostname-override", "x", "--kubeconfig", file.path().to_str().unwrap()];
    let mut command = Command::new("setpriv");
    command.args(as_nobody).args(flags).kill_on_drop(true);
    let ended = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap().unwrap();
    assert!(!ended.status.success());
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert!(stderr.contains("requires root or CAP_NET_ADMIN"), "{stderr}");
}
