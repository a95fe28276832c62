//! Tests every hand-over of a node from kube-proxy to our proxy, from our proxy to kube-proxy, and between variants of our proxy.
//!
//! Each sequence of hand-overs has its own node, and the sequences run concurrently.

use std::{io::Write as _, net::TcpListener, sync::mpsc, thread, time::Duration};

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::{require, servers::process::Process};

use crate::node::{
    BINARY, Node, SERVING, WAITING, connect, exchange, get, in_namespace, sh, until, until_logged,
    until_status,
};

const NETWORK: &str = "
    sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
    for peer in a,10.244.1.,fd00:244:0:1:: b,10.244.2.,fd00:244:0:2:: client,192.0.2.,2001:db8::; do
        IFS=,; set -- $peer; unset IFS
        ip netns add $1; ip netns exec $1 sysctl -qw net.ipv6.conf.default.accept_dad=0
        ip link add to-$1 up type veth peer eth0 netns $1; ip -n $1 link set eth0 up
        ip addr add ${2}1/24 dev to-$1; ip -n $1 addr add ${2}2/24 dev eth0; ip -n $1 route add default via ${2}1
        ip addr add ${3}1/64 dev to-$1; ip -n $1 addr add ${3}2/64 dev eth0; ip -n $1 route add default via ${3}1
    done
    ip route add default via 192.0.2.2; ip route add default via 2001:db8::2";
const PODS: [&str; 2] = ["a", "b"];
/// Each test Service is identified by a number, which ends its cluster IPs and its node port. The endpoints of `STEADY` never change.
const STEADY: u16 = 11;
const PLAIN: u16 = 12;
const STICKY: u16 = 13;
const LOCAL: u16 = 14;
const HEALTH_CHECK: u16 = 15;

struct Family {
    name: &'static str,
    cluster_ip_prefix: &'static str,
    pods: [&'static str; 2],
    node: &'static str,
    client: &'static str,
}

const FAMILIES: [Family; 2] = [
    Family {
        name: "IPv4",
        cluster_ip_prefix: "10.96.0.",
        pods: ["10.244.1.2", "10.244.2.2"],
        node: "192.0.2.1",
        client: "192.0.2.2",
    },
    Family {
        name: "IPv6",
        cluster_ip_prefix: "fd00:10:96::",
        pods: ["fd00:244:0:1::2", "fd00:244:0:2::2"],
        node: "2001:db8::1",
        client: "2001:db8::2",
    },
];

impl Family {
    fn cluster_ip(&self, service: u16) -> String {
        address(&format!("{}{service}", self.cluster_ip_prefix), 80)
    }

    fn node_port(&self, service: u16) -> String {
        address(self.node, 30_000 + service)
    }

    fn slice(&self, service: u16, pod: usize, node: &str) -> Value {
        let name = format!("s{service}");
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": self.name,
            "metadata": {"name": format!("{name}-{}", self.name.to_lowercase()), "labels": {"kubernetes.io/service-name": name}},
            "ports": [{"name": "", "port": 8080}], "endpoints": [{"addresses": [self.pods[pod]], "nodeName": node}]})
    }
}

fn address(ip: &str, port: u16) -> String {
    std::net::SocketAddr::new(ip.parse().unwrap(), port).to_string()
}

fn list(items: impl IntoIterator<Item = Value>) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": items.into_iter().collect::<Vec<_>>()}).to_string()
}

fn node_status(families: &[Family]) -> Value {
    let addresses: Vec<_> =
        families.iter().map(|family| json!({"type": "InternalIP", "address": family.node})).collect();
    json!({"addresses": addresses})
}

fn objects(families: &[Family]) -> String {
    // kube-proxy reacts to this label with another sync, even for an IP family that has no Services.
    let labels = json!({"topology.kubernetes.io/zone": "z"});
    let mut items = vec![
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": labels}, "status": node_status(families)}),
    ];
    for service in [STEADY, PLAIN, STICKY, LOCAL] {
        let ips: Vec<_> =
            families.iter().map(|family| format!("{}{service}", family.cluster_ip_prefix)).collect();
        let mut spec = json!({"type": "NodePort", "clusterIP": ips[0], "clusterIPs": ips,
            "ipFamilyPolicy": if families.len() == 1 { "SingleStack" } else { "RequireDualStack" },
            "sessionAffinity": if service == STICKY { "ClientIP" } else { "None" },
            "ports": [{"port": 80, "nodePort": 30_000 + service}]});
        if service == LOCAL {
            spec["type"] = json!("LoadBalancer");
            spec["externalTrafficPolicy"] = json!("Local");
            spec["healthCheckNodePort"] = json!(30_000 + HEALTH_CHECK);
        }
        items.push(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{service}")}, "spec": spec}));
        items.extend(families.iter().map(|family| family.slice(service, 0, "n1")));
    }
    list(items)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proxy {
    KubeProxy(&'static str),
    Ours(&'static str),
}

const OURS: [Proxy; 3] = [
    Proxy::Ours("--rule-layout=kube-proxy"),
    Proxy::Ours("--rule-layout=shared"),
    Proxy::Ours("--backend=iptables"),
];

impl Proxy {
    fn uses_iptables(self) -> bool {
        matches!(self, Self::KubeProxy("iptables") | Self::Ours("--backend=iptables"))
    }
}

struct Fixture {
    node: Node,
    families: &'static [Family],
    /// The index in `PODS` of the pod that is currently the Services' endpoint.
    pod: usize,
}

impl Fixture {
    async fn start(families: &'static [Family]) -> Self {
        let node = Node::with(NETWORK, &objects(families)).await;
        for name in PODS {
            let listener = in_namespace(name, || TcpListener::bind("[::]:8080").unwrap()).join().unwrap();
            thread::spawn(move || {
                while let Ok((mut stream, peer)) = listener.accept() {
                    let _ = write!(stream, "{name} {}", peer.ip().to_canonical());
                }
            });
        }
        Self { node, families, pod: 0 }
    }

    /// Starts a proxy, and waits until kube-proxy has synced once or until our proxy has logged `awaited_message`.
    async fn launch(&self, proxy: Proxy, awaited_message: &str) -> Process {
        let mode = if proxy.uses_iptables() { "iptables" } else { "nftables" };
        self.node.configure(
            &format!(
                "clusterCIDR: 10.244.0.0/16,fd00:244::/56\nmode: {mode}\n{mode}: {{minSyncPeriod: 10ms}}"
            ),
            "",
        );
        match proxy {
            Proxy::KubeProxy(_) => {
                // On the single-stack nodes, our proxy can see kube-proxy's process. On the dual-stack nodes, it can see only kube-proxy's
                // ports.
                match self.families.len() {
                    1 => self.node.start_kube_proxy_as(&require::variable("KUBE_PROXY_BINARY")).await,
                    _ => self.node.start_kube_proxy().await,
                }
            }
            Proxy::Ours(flag) => {
                let mut process = self.node.spawn(BINARY, &format!("proxy {flag}"));
                until_logged(&mut process, awaited_message).await;
                process
            }
        }
    }

    /// Replaces the proxy `from` with `to`. With `overlap`, the new proxy starts before the old proxy stops.
    async fn hand_over(&self, mut old: Process, from: Proxy, to: Proxy, overlap: bool) -> Process {
        if !overlap {
            old.terminate().await.unwrap();
            return self.launch(to, SERVING).await;
        }
        let mut new = self.launch(to, WAITING).await;
        if let Proxy::KubeProxy(_) = to {
            until_logged(&mut old, WAITING).await;
        }
        self.check_health(200).await;
        assert!(!new.output().contains(SERVING), "{}", new.output());
        assert!(old.terminate().await.unwrap().success() || matches!(from, Proxy::KubeProxy(_)));
        if let Proxy::Ours(_) = to {
            until_logged(&mut new, SERVING).await;
        }
        new
    }

    async fn set_node_addresses(&self, families: &[Family]) {
        let patch = json!({"status": node_status(families)}).to_string();
        let command = "patch node n1 --subresource=status --type=merge --patch-file=/dev/stdin";
        self.node.lab.ok_with(command, &patch).await;
    }

    /// Opens a connection to `STEADY` every 20 ms until the sender is dropped. The thread returns the number of connections that failed.
    fn traffic(&self) -> (mpsc::Sender<()>, thread::JoinHandle<usize>) {
        let targets: Vec<_> = self
            .families
            .iter()
            .flat_map(|family| [family.cluster_ip(STEADY), family.node_port(STEADY)])
            .collect();
        let (stop, stopped) = mpsc::channel();
        let failures = in_namespace("client", move || {
            let mut attempts = Vec::new();
            for target in targets.into_iter().cycle() {
                attempts.push(thread::spawn(move || exchange(&target, "", 10).is_err()));
                if stopped.recv_timeout(Duration::from_millis(20)) != Err(mpsc::RecvTimeoutError::Timeout) {
                    break;
                }
            }
            attempts.into_iter().filter_map(|attempt| attempt.join().unwrap().then_some(())).count()
        });
        (stop, failures)
    }

    async fn until_reaches(&self, from: &str, target: String, source: &str) {
        let expected = format!("{} {source}", PODS[self.pod]);
        until(&format!("{expected:?} from {target} to {from}"), || {
            let target = target.clone();
            in_namespace(from, move || connect(&target))
                .join()
                .unwrap()
                .is_ok_and(|response| response.starts_with(&expected))
        })
        .await;
    }

    async fn check_traffic(&self) {
        for family in self.families {
            for service in [PLAIN, STICKY] {
                self.until_reaches("client", family.node_port(service), "").await;
                self.until_reaches(PODS[1 - self.pod], family.cluster_ip(service), family.pods[1 - self.pod])
                    .await;
                self.until_reaches(PODS[self.pod], family.cluster_ip(service), "").await;
            }
            self.until_reaches("client", family.node_port(LOCAL), family.client).await;
        }
    }

    async fn check_health(&self, status: u16) {
        for family in self.families {
            until_status(&family.node_port(HEALTH_CHECK), &status.to_string()).await;
        }
    }

    /// Moves the endpoints of all Services except `STEADY` to the other pod. The endpoint of `LOCAL` is first assigned to another node, and
    /// then to this node again.
    async fn change_endpoints(&mut self) {
        self.pod = 1 - self.pod;
        for (node, status) in [("n2", 503), ("n1", 200)] {
            let slices = self.families.iter().flat_map(|family| {
                [(PLAIN, "n1"), (STICKY, "n1"), (LOCAL, node)]
                    .map(|(service, node)| family.slice(service, self.pod, node))
            });
            self.node.lab.ok_with("replace --validate=false -f -", &list(slices)).await;
            self.check_health(status).await;
        }
    }
}

/// Runs seven hand-overs that involve the variant `OURS[index]`. Together, the three variants cover all 21 hand-overs to or from our
/// proxy.
async fn run_hand_overs(families: &'static [Family], overlap: bool, index: usize) {
    let (ours, other) = (OURS[index], OURS[(index + 1) % OURS.len()]);
    let [iptables, nftables] = ["iptables", "nftables"].map(Proxy::KubeProxy);
    let mut fixture = Fixture::start(families).await;
    let (mut from, mut process) = (iptables, fixture.launch(iptables, "").await);
    fixture.check_traffic().await;
    for to in [ours, ours, nftables, ours, other, ours, iptables] {
        println!("{from:?} to {to:?}, overlapping: {overlap}");
        // If kube-proxy starts in another mode than the previous proxy used, it deletes the old rules before it writes its own. Traffic is
        // interrupted in between, so it is not checked.
        let seamless = matches!(to, Proxy::Ours(_)) || from.uses_iptables() == to.uses_iptables();
        let traffic = seamless.then(|| fixture.traffic());
        process = fixture.hand_over(process, from, to, overlap).await;
        if let Some((stop, failures)) = traffic {
            drop(stop);
            // Any commit of new rules can lose one packet that is in flight. A period without rules would make more connections fail.
            let failures = failures.join().unwrap();
            assert!(failures <= 1, "{failures} connections failed from {from:?} to {to:?}");
        }
        let rules = sh("nft list ruleset");
        assert_eq!(rules.contains("kube-proxy {"), !to.uses_iptables(), "from {from:?} to {to:?}:\n{rules}");
        assert_eq!(rules.contains("KUBE-SVC-"), to.uses_iptables(), "from {from:?} to {to:?}:\n{rules}");
        assert!(!(overlap && to == nftables && rules.contains("map endpoints")), "{rules}");
        fixture.check_traffic().await;
        fixture.change_endpoints().await;
        fixture.check_traffic().await;
        for path in ["10256/healthz", "10256/livez", "10249/metrics"] {
            until_status(&format!("127.0.0.1:{path}"), "200").await;
        }
        assert_eq!(get("127.0.0.1:10256/readyz").ends_with("200"), matches!(to, Proxy::Ours(_)));
        let failed = process.output().contains("Sync failed") || process.output().contains("failed to sync");
        assert!(!failed, "from {from:?} to {to:?}:\n{}", process.output());
        from = to;
    }
}

#[rstest]
#[case::single_stack(&FAMILIES[..1])]
#[case::dual_stack(&FAMILIES)]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
fn every_hand_over_keeps_traffic_and_health_ports(#[case] families: &'static [Family]) {
    thread::scope(|scope| {
        for (overlap, index) in
            [false, true].into_iter().flat_map(|overlap| (0..OURS.len()).map(move |index| (overlap, index)))
        {
            let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let thread = thread::Builder::new().name(format!("{:?}, overlapping: {overlap}", OURS[index]));
            thread
                .spawn_scoped(scope, move || runtime().block_on(run_hand_overs(families, overlap, index)))
                .unwrap();
        }
    });
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_takeover_keeps_the_node_ports_of_a_family_that_the_node_does_not_list(
    #[values(OURS[0], OURS[1])] ours: Proxy,
) {
    let fixture = Fixture::start(&FAMILIES).await;
    sh("ip addr add 2001:db8::3/64 dev to-client nodad");
    let secondary = address("2001:db8::3", 30_000 + PLAIN);
    fixture.set_node_addresses(&FAMILIES[..1]).await;
    let upstream = Proxy::KubeProxy("nftables");
    let process = fixture.launch(upstream, "").await;
    fixture.check_traffic().await;
    fixture.until_reaches("client", secondary.clone(), "").await;

    // kube-proxy serves no health check node port in the IP family that the Node does not list. So use a hand-over without overlap, which
    // does not check that port.
    let _process = fixture.hand_over(process, upstream, ours, false).await;
    fixture.check_traffic().await;
    fixture.check_health(200).await;
    fixture.until_reaches("client", secondary.clone(), "").await;

    fixture.set_node_addresses(&FAMILIES).await;
    until("only the primary address serves node ports", || {
        let target = secondary.clone();
        in_namespace("client", move || connect(&target)).join().unwrap().is_err()
    })
    .await;
    fixture.check_traffic().await;
    fixture.check_health(200).await;

    fixture.set_node_addresses(&FAMILIES[..1]).await;
    fixture.until_reaches("client", secondary, "").await;
}
