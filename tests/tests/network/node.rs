//! A node for our proxy and kube-proxy: the test's own network namespace, with pods and a client attached to it.

use std::{
    cell::RefCell,
    fs::File,
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::fd::AsFd as _,
    path::PathBuf,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use service_tests::{
    cli::{kubectl, user::LabUser},
    eventually::eventually,
    require,
    servers::process::Process,
};
use tokio::process::Command;

pub(super) const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
pub(super) const NETWORK: &str = "
    for peer in pod:10.244.1 client:192.0.2; do
        name=${peer%:*} net=${peer#*:}
        ip netns add $name; ip link add to-$name up type veth peer eth0 netns $name; ip addr add $net.1/24 dev to-$name
        ip -n $name addr add $net.2/24 dev eth0; ip -n $name link set eth0 up; ip -n $name route add default via $net.1
    done
    ip addr add 192.0.2.9/24 dev to-client; ip route add default via 192.0.2.2; echo 1 >/proc/sys/net/ipv4/ip_forward";
pub(super) const OBJECTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.77, ports: [{name: t, port: 80, nodePort: 30077}, {name: u, port: 53, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: t, port: 8080}, {name: u, port: 8080, protocol: UDP}]
endpoints: [{addresses: [10.244.1.2], nodeName: n1}]
---
apiVersion: v1
kind: Node
metadata: {name: n1}
status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
";
pub(super) const CLUSTER_IP: &str = "10.96.0.77:80";
pub(super) const NODE_PORT: &str = "192.0.2.1:30077";
pub(super) const METRICS: &str = "127.0.0.1:10249/metrics";
/// The message that our proxy logs after its first sync.
pub(super) const SERVING: &str = "the rules are in the kernel";
/// The message that our proxy logs while another proxy serves the node.
pub(super) const WAITING: &str = "waiting: another proxy serves this node";

pub(super) fn sh(script: &str) -> String {
    let output = std::process::Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Sends a GET request, and returns the body followed by the status code.
pub(super) fn get(url: &str) -> String {
    let (address, path) = url.split_once('/').unwrap_or((url, ""));
    let response = exchange(address, &format!("GET /{path} HTTP/1.0\r\n\r\n"), 2).unwrap_or_default();
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    format!("{body}# {}", head.split(' ').nth(1).unwrap_or("000"))
}

pub(super) async fn until(what: &str, holds: impl Fn() -> bool) {
    eventually(what, async || holds().then_some(())).await;
}

pub(super) async fn until_status(url: &str, status: &str) {
    until(&format!("{status} from {url}"), || get(url).ends_with(status)).await;
}

pub(super) fn in_namespace<T: Send + 'static>(
    namespace: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let file = File::open(format!("/run/netns/{namespace}")).unwrap();
    thread::spawn(move || {
        rustix::thread::move_into_link_name_space(file.as_fd(), None).unwrap();
        run()
    })
}

/// Connects to an address, and returns the source address that the pod sees.
pub(super) fn connect(address: &str) -> io::Result<String> {
    exchange(address, "", 2)
}

/// Sends a request and reads the whole response. `seconds` is the timeout for connecting.
pub(super) fn exchange(address: &str, request: &str, seconds: u64) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address.parse().unwrap(), Duration::from_secs(seconds))?;
    stream.write_all(request.as_bytes())?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut source = String::new();
    stream.read_to_string(&mut source).map(|_| source)
}

/// Like [`connect`], but from the namespace `client`. Returns `None` if the connection fails.
pub(super) fn from_client(address: &'static str) -> Option<String> {
    in_namespace("client", || connect(address).ok()).join().unwrap()
}

pub(super) struct Node {
    /// The local API server, and a kubectl that is configured for it.
    pub(super) lab: LabUser,
    pub(super) dir: tempfile::TempDir,
    /// The configuration file that the last call of [`Self::configure`] wrote.
    pub(super) configuration: RefCell<PathBuf>,
}

impl Node {
    /// A node with one pod, one client and the Service `web`.
    pub(super) async fn start() -> Self {
        let node = Self::with(NETWORK, OBJECTS).await;
        let listener = in_namespace("pod", || TcpListener::bind("10.244.1.2:8080").unwrap()).join().unwrap();
        thread::spawn(move || {
            while let Ok((mut stream, peer)) = listener.accept() {
                let _ = stream.write_all(peer.ip().to_string().as_bytes());
            }
        });
        node
    }

    /// Turns the calling thread's network namespace into a node. It runs the script `network`, starts an API server for the node, and
    /// creates `objects` on that server.
    pub(super) async fn with(network: &str, objects: &str) -> Self {
        require::private_namespaces();
        require::programs(&["nft", "iptables", "conntrack"]);
        sh(network);
        let lab = LabUser::start(BINARY, kubectl::program().await, &[]).await;
        lab.ok_with("create -f -", objects).await;
        let node = Self { lab, dir: tempfile::tempdir().unwrap(), configuration: RefCell::default() };
        node.configure("", "");
        node
    }

    /// Writes the configuration file for proxies that start later. `maxPerCore: 0` stops both proxies from changing the machine-wide
    /// conntrack limits.
    pub(super) fn configure(&self, fields: &str, conntrack: &str) {
        let text = format!(
            "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nhostnameOverride: N1\n\
             clientConnection: {{kubeconfig: {}}}\nconntrack: {{maxPerCore: 0, {conntrack}}}\n{fields}\n",
            self.lab.kubectl.kubeconfig.display()
        );
        // Write a new file each time, because a running proxy would exit if its file changed.
        let (mut file, path) = tempfile::NamedTempFile::new_in(&self.dir).unwrap().keep().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        self.configuration.replace(path);
    }

    /// Starts a program with the current configuration file. Programs in `self.dir` come first on `PATH`.
    pub(super) fn spawn(&self, program: &str, arguments: &str) -> Process {
        let (dir, mut command) = (self.dir.path(), Command::new(program));
        command.args(arguments.split_whitespace()).arg("--config").arg(&*self.configuration.borrow());
        command.env("PATH", format!("{}:{}", dir.display(), require::variable("PATH")));
        Process::start(command, &dir.join(format!("log-{}", dir.read_dir().unwrap().count()))).unwrap()
    }

    /// Starts our proxy through `hack/kernel-without.py`, which simulates a kernel without these parts of nftables.
    pub(super) fn spawn_without(&self, parts: &str, flags: &str) -> Process {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../hack/kernel-without.py");
        self.spawn(script, &format!("{parts} {BINARY} proxy {flags}"))
    }

    /// Makes the iptables commands on `PATH` use `variant`, which is "nft" or "legacy".
    pub(super) fn use_iptables(&self, variant: &str) {
        sh(&format!(
            "for t in iptables ip6tables; do for s in '' -save -restore; do ln -s $(command -v xtables-{variant}-multi) {}/$t$s; done; done",
            self.dir.path().display()
        ));
    }

    pub(super) async fn start_our_proxy(&self, flags: &str) -> Process {
        let mut process = self.spawn(BINARY, &format!("proxy {flags}"));
        until_logged(&mut process, SERVING).await;
        process
    }

    pub(super) async fn start_kube_proxy(&self) -> Process {
        until_synced(self.spawn_kube_proxy()).await
    }

    /// Starts kube-proxy without waiting for a sync.
    pub(super) fn spawn_kube_proxy(&self) -> Process {
        // Start kube-proxy under another name, so that our proxy cannot find its process. This simulates production, where our
        // proxy runs in a pod and cannot see the processes of other pods.
        let link = self.dir.path().join("upstream");
        let _ = std::os::unix::fs::symlink(require::variable("KUBE_PROXY_BINARY"), &link);
        self.spawn(link.to_str().unwrap(), "--v=2")
    }

    pub(super) async fn start_kube_proxy_as(&self, program: &str) -> Process {
        until_synced(self.spawn(program, "--v=2")).await
    }
}

async fn until_synced(mut kube_proxy: Process) -> Process {
    // The first letter of the message is omitted, so that it matches in upper or lower case.
    for family in ["IPv4", "IPv6"] {
        until_logged(&mut kube_proxy, &format!("yncProxyRules complete\" ipFamily=\"{family}\"")).await;
    }
    kube_proxy
}

pub(super) async fn until_logged(process: &mut Process, text: &str) {
    let deadline = Instant::now() + Duration::from_mins(2);
    while !process.output().contains(text) {
        process.check_running().unwrap();
        assert!(Instant::now() < deadline, "{text:?} is not in:\n{}", process.output());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
