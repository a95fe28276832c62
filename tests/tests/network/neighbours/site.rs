//! A node with a proxy and one other program, and the test connections that show their combined effect on traffic.

use std::{collections::BTreeMap, io::Write as _, net::TcpListener, thread};

use service_tests::{require, servers::process::Process};
use tokio::process::Command;

use crate::node::{
    BINARY, CLUSTER_IP, NETWORK, NODE_PORT, Node, OBJECTS, SERVING, exchange, get, in_namespace, sh, until,
    until_logged, until_status,
};

const PROGRAMS: &str = include_str!("programs.sh");
const FLAGS: &str = "--probe-bind-address=127.0.0.1:10300";
pub(super) const BLOCKED: &str = "blocked";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Iptables,
    LegacyIptables,
    Nftables,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    ProgramFirst,
    ProxyFirst,
}

/// A test connection. It comes from another host, unless its name starts with `PodTo` or `NodeTo`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    ClusterIp,
    NodePort,
    LocalNodePort,
    LoadBalancer,
    HealthCheck,
    HostPort,
    PodIp,
    PodToClusterIp,
    NodeToClusterIp,
    NodeToLoadBalancer,
    NodeToLocalhost,
}

/// Each probe with its source host and its destination. The load balancer's address is on the node's interface, as it is with keepalived.
const PROBES: [(Probe, &str, &str); 11] = [
    (Probe::ClusterIp, "client", CLUSTER_IP),
    (Probe::NodePort, "client", NODE_PORT),
    (Probe::LocalNodePort, "client", "192.0.2.1:30078"),
    (Probe::LoadBalancer, "client", "192.0.2.9:80"),
    (Probe::HealthCheck, "client", "192.0.2.1:30079"),
    (Probe::HostPort, "client", "192.0.2.1:80"),
    (Probe::PodIp, "client", "10.244.1.2:8080"),
    (Probe::PodToClusterIp, "pod", CLUSTER_IP),
    (Probe::NodeToClusterIp, "node", CLUSTER_IP),
    (Probe::NodeToLoadBalancer, "node", "192.0.2.9:80"),
    (Probe::NodeToLocalhost, "node", "127.0.0.1:30077"),
];

/// For each probe, which server responded and which source address it saw, or [`BLOCKED`].
pub(super) type Outcomes = BTreeMap<Probe, String>;

pub(super) enum Proxy {
    Upstream(Process),
    Ours(Process),
}

impl Proxy {
    pub(super) fn log(&self) -> String {
        let (Self::Upstream(process) | Self::Ours(process)) = self;
        process.output()
    }
}

pub(super) struct Site {
    node: Node,
    mode: Mode,
}

impl Site {
    pub(super) async fn new(mode: Mode) -> Self {
        let objects = OBJECTS.replace("NodePort", "LoadBalancer");
        let local = objects.rsplit_once("---").unwrap().0.replace("web", "local").replace("77", "78");
        let local = local.replace("type:", "externalTrafficPolicy: Local, healthCheckNodePort: 30079, type:");
        // Mount a private `/run`, so that the firewalls cannot reach the host's locks and sockets.
        let network = format!("mount -t tmpfs tmpfs /run; ip netns attach node $$ {NETWORK}");
        let node = Node::with(&network, &format!("{local}---{objects}")).await;
        let status = r#"{"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.9"}]}}}"#;
        node.lab.ok(&format!("patch service web --subresource=status --type=merge -p {status}")).await;
        let name = if mode == Mode::Nftables { "nftables" } else { "iptables" };
        node.configure(&format!("clusterCIDR: 10.244.0.0/16\nmode: {name}\n{name}: {{syncPeriod: 1s}}"), "");
        // ufw and firewalld ignore `PATH`, so select the iptables variant with a bind mount.
        let variant = if mode == Mode::LegacyIptables { "legacy" } else { "nft" };
        sh(&format!("mount --bind $(command -v xtables-{variant}-multi) $(command -v iptables)"));
        serve("endpoint", "pod", 8080);
        serve("container", "pod", 8081);
        serve("node", "node", 80);
        Self { node, mode }
    }

    pub(super) async fn start_kube_proxy(&self) -> Proxy {
        Proxy::Upstream(self.node.start_kube_proxy().await)
    }

    pub(super) async fn start_our_proxy(&self) -> Proxy {
        Proxy::Ours(self.node.start_our_proxy(FLAGS).await)
    }

    /// Starts the proxy and the program in the given order. Returns the proxy, and the process that keeps the program's daemons running.
    pub(super) async fn boot(
        &self,
        program: &str,
        order: Order,
        start_proxy: impl AsyncFn(&Self) -> Proxy,
    ) -> (Proxy, Process) {
        if order == Order::ProgramFirst {
            let daemons = self.run(program).await;
            return (start_proxy(self).await, daemons);
        }
        let proxy = start_proxy(self).await;
        let daemons = self.run_between_syncs(program, &proxy).await;
        (proxy, daemons)
    }

    /// Replaces kube-proxy with our proxy. Returns our proxy, and the log that it had written before kube-proxy was stopped.
    pub(super) async fn take_over(&self, upstream: Proxy) -> (Proxy, String) {
        let mut ours = self.node.spawn(BINARY, &format!("proxy {FLAGS}"));
        until_status("127.0.0.1:10300/startupz", "200").await;
        let log = ours.output();
        drop(upstream);
        until_logged(&mut ours, SERVING).await;
        (Proxy::Ours(ours), log)
    }

    /// The outcomes before and after a command.
    pub(super) async fn observe_around(&self, command: &str, proxy: &Proxy) -> [Outcomes; 2] {
        let before = self.observe(proxy).await;
        self.run_between_syncs(command, proxy).await;
        [before, self.observe(proxy).await]
    }

    pub(super) async fn observe(&self, proxy: &Proxy) -> Outcomes {
        self.until_settled(proxy).await;
        let attempts = PROBES.map(|(probe, host, address)| {
            let request = if probe == Probe::HealthCheck { "GET / HTTP/1.0\r\n\r\n" } else { "" };
            in_namespace(host, move || {
                let response = exchange(address, request, 1).unwrap_or_else(|_| BLOCKED.to_owned());
                (probe, response.lines().next().unwrap().to_owned())
            })
        });
        attempts.into_iter().map(|attempt| attempt.join().unwrap()).collect()
    }

    /// Waits until the proxy has reacted to the other program's changes.
    async fn until_settled(&self, proxy: &Proxy) {
        if matches!(proxy, Proxy::Ours(_)) {
            // The first resync may have begun before those changes.
            for _ in 0..2 {
                let before = last_resync();
                until("a resync", || last_resync() != before).await;
            }
        } else if self.mode != Mode::Nftables {
            until("kube-proxy has its rules", || {
                let rules = sh("iptables-save");
                rules.contains("KUBE-SVC") && rules.matches(":KUBE-PROXY-CANARY").count() == 3
            })
            .await;
        }
        until_status("192.0.2.1:30079", "200").await;
    }

    /// Runs a command, and pauses kube-proxy in the meantime. Otherwise kube-proxy can miss a flush that happens while it is restoring its
    /// rules after an earlier flush.
    async fn run_between_syncs(&self, command: &str, proxy: &Proxy) -> Process {
        let Proxy::Upstream(process) = proxy else { return self.run(command).await };
        self.until_settled(proxy).await;
        process.signal("STOP").await.unwrap();
        let daemons = self.run(command).await;
        process.signal("CONT").await.unwrap();
        daemons
    }

    /// Runs a command in a PID namespace, so that its daemons are killed when the result is dropped.
    async fn run(&self, command: &str) -> Process {
        require::programs(&["unshare", "bash"]);
        let mut shell = Command::new("unshare");
        shell.args(["--pid", "--kill-child", "bash", "-ec"]);
        shell.arg(format!("{PROGRAMS}\n{command}; echo the command succeeded; sleep 30m"));
        let mut process = Process::start(shell, &self.node.dir.path().join(command)).unwrap();
        until_logged(&mut process, "the command succeeded").await;
        process
    }
}

fn last_resync() -> String {
    let metrics = get("127.0.0.1:10300/metrics");
    let mut lines = metrics.lines();
    lines.find(|line| line.starts_with("kubeproxy_sync_proxy_rules_last_timestamp")).unwrap().to_owned()
}

fn serve(name: &'static str, host: &str, port: u16) {
    let listener = in_namespace(host, move || TcpListener::bind(("0.0.0.0", port)).unwrap()).join().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, peer)) = listener.accept() {
            let _ = write!(stream, "{name} sees {}", peer.ip());
        }
    });
}
