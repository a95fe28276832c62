//! Tests how our proxy takes over a dual-stack node from a real kube-proxy in mode `ipvs`.
//!
//! After the takeover, our proxy drains IPVS: it keeps kube-proxy's virtual servers until their connections have closed or a timeout ends.

use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, TimedOut, WouldBlock};

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::{cli::user::has, servers::process::Process};

use super::{
    flows::{
        Flow,
        Protocol::{Tcp, Udp},
        failures, request, serve,
    },
    require_guest, until,
};
use crate::node::{BINARY, Node, SERVING, WAITING, get, in_namespace, sh, until_logged, until_status};

const NETWORK: &str = "
    modprobe nf_conntrack; sysctl -qw net.ipv6.conf.default.accept_dad=0 net.ipv6.conf.all.forwarding=1 net.ipv4.icmp_ratelimit=0
    attach() {
        ip netns add $1; ip netns exec $1 sysctl -qw net.ipv6.conf.default.accept_dad=0
        ip link add to-$1 up type veth peer eth0 netns $1; ip -n $1 link set eth0 up
        ip addr add $2.1/24 dev to-$1; ip -n $1 addr add $2.2/24 dev eth0; ip -n $1 route add default via $2.1
        ip addr add $3::1/64 dev to-$1; ip -n $1 addr add $3::2/64 dev eth0; ip -n $1 route add default via $3::1
    }
    attach server 10.244.1 fd00:244:0:1; attach pod 10.244.2 fd00:244:0:2; attach outside 192.0.2 2001:db8
    ip route add default via 192.0.2.2; ip route add default via 2001:db8::2";
/// This configuration has no `clusterCIDR`, so only the node's own connections to cluster IPs are masqueraded.
const IPVS_CONFIG: &str = "mode: ipvs\nipvs: {strictARP: true}";
const DRAINING: &str = "draining IPVS";
const DRAINED: &str = "removed kube-ipvs0";
const WEB: &str = "10.96.0.77:80";
const OTHER: &str = "10.96.0.78:80";
/// The clients of the Service `web`, and the addresses that they use.
const PATHS: [(&str, &str); 10] = [
    ("pod", WEB),
    ("pod", "[fd00:10:96::77]:80"),
    ("node", WEB),
    ("node", "[fd00:10:96::77]:80"),
    ("server", WEB),
    ("server", "[fd00:10:96::77]:80"),
    ("outside", "192.0.2.1:30077"),
    ("outside", "[2001:db8::1]:30077"),
    ("outside", "198.51.100.77:80"),
    ("outside", "[2001:db8:1::77]:80"),
];

/// A Service and its slices. `number` is the last part of its IP addresses and of its node port.
fn service(name: &str, number: u16) -> Vec<Value> {
    let protocols = [("t", "TCP"), ("u", "UDP")];
    let ports = protocols.map(|(name, protocol)| json!({"name": name, "protocol": protocol, "port": 80, "nodePort": 30000 + number}));
    let mut objects = vec![
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {
        "type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "ports": ports, "externalIPs": [format!("203.0.113.{number}")],
        "clusterIP": format!("10.96.0.{number}"), "clusterIPs": [format!("10.96.0.{number}"), format!("fd00:10:96::{number}")]}}),
    ];
    for (version, ip) in [(4, "10.244.1.2"), (6, "fd00:244:0:1::2")] {
        objects.push(json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": format!("{name}-{version}"), "labels": {"kubernetes.io/service-name": name}},
            "addressType": format!("IPv{version}"), "endpoints": [{"addresses": [ip], "nodeName": "n1"}],
            "ports": protocols.map(|(name, protocol)| json!({"name": name, "protocol": protocol, "port": 8080}))}));
    }
    objects
}

async fn start_node() -> Node {
    require_guest();
    let mut objects = [service("web", 77), service("other", 78), service("idle", 79)].concat();
    let addresses =
        ["192.0.2.1", "2001:db8::1"].map(|address| json!({"type": "InternalIP", "address": address}));
    objects.push(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": {"addresses": addresses}}));
    let node = Node::with(NETWORK, &objects.iter().map(Value::to_string).collect::<String>()).await;
    let status =
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.77"}, {"ip": "2001:db8:1::77"}]}}});
    node.lab.ok(&format!("patch service web --subresource=status --type=merge -p {status}")).await;
    serve("server", "10.244.1.2:8080");
    serve("server", "[fd00:244:0:1::2]:8080");
    serve("node", "[::]:22");
    node.configure(IPVS_CONFIG, "");
    node
}

/// Starts kube-proxy and waits for its first sync. In mode `ipvs`, kube-proxy does not log its syncs, so this function checks its metrics.
async fn start_kube_proxy(node: &Node) -> Process {
    let mut process = node.spawn_kube_proxy();
    until_logged(&mut process, "Caches are synced").await;
    until("kube-proxy has its port", || get("127.0.0.1:10249/proxyMode").starts_with("ipvs")).await;
    until("kube-proxy has synced", || {
        get("127.0.0.1:10249/metrics").matches("rules_last_timestamp_seconds{").count() == 2
    })
    .await;
    process
}

async fn start_waiting_proxy(node: &Node, flags: &str) -> Process {
    let ours = node.spawn(BINARY, &format!("proxy --probe-bind-address=127.0.0.1:10300 {flags}"));
    until_status("127.0.0.1:10300/startupz", "200").await;
    ours
}

async fn take_over(node: &Node, upstream: Process, flags: &str) -> Process {
    let mut ours = start_waiting_proxy(node, flags).await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, SERVING).await;
    ours
}

fn start_flows() -> Vec<Flow> {
    PATHS
        .into_iter()
        .flat_map(|(host, to)| [Tcp, Udp].map(|protocol| Flow::start(host, protocol, to)))
        .collect()
}

fn assert_new_connections_work() {
    for (host, to) in PATHS {
        for protocol in [Tcp, Udp] {
            let source = request(host, protocol, to);
            // The Service's addresses end in 77. The source must not be such an address, because a pod on another node could not reply.
            assert!(
                source.as_ref().is_ok_and(|ip| !ip.ends_with("77")),
                "{protocol:?} from {host} to {to}: {source:?}"
            );
        }
    }
}

fn assert_node_is_closed_on_service_addresses() {
    for to in ["10.96.0.77:22", "[fd00:10:96::77]:22", "198.51.100.77:22", "[2001:db8:1::77]:22"] {
        assert_eq!(request("outside", Tcp, to), Err(ConnectionRefused), "{to}");
    }
    request("outside", Tcp, "192.0.2.1:22").unwrap();
}

fn assert_nothing_is_left(foreign_servers: &str) {
    assert_eq!(sh("ipvsadm -Sn | sort"), foreign_servers);
    assert_eq!(sh("ipset list -n"), "");
    let state = sh("ip link; nft list tables");
    assert!(!state.contains("ipvs"), "{state}");
}

fn seconds_left(proxy: &Process) -> u32 {
    let log = proxy.output();
    log.split_once("seconds_left=").expect(&log).1.split_whitespace().next().unwrap().parse().unwrap()
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn connections_survive_until_the_drain_timeout_and_are_then_reset() {
    let node = start_node().await;
    let upstream = start_kube_proxy(&node).await;
    let mut flows = start_flows();
    flows.extend([OTHER, "192.0.2.1:30078"].map(|to| Flow::start("pod", Tcp, to)));
    let flows_to_deleted_service = [Flow::start("node", Udp, OTHER)];
    let first = take_over(&node, upstream, "--rule-layout=shared").await;
    assert_eq!(failures(&flows).await, []);
    assert_new_connections_work();
    assert_node_is_closed_on_service_addresses();
    assert!(!sh("ip addr; ipvsadm -Sn").contains("10.96.0.79"), "an idle Service leaves IPVS immediately");

    // These virtual servers belong to another program. The first uses the node's address, the second uses a Service's address, and the
    // third uses the same port number as a node port.
    sh("for server in 192.0.2.1:6443 198.51.100.77:6443 192.0.2.50:30077; do
        ipvsadm -A -t $server -s rr; ipvsadm -a -t $server -r 10.244.1.2:8080 -m; done");
    let foreign = sh("ipvsadm -Sn | grep -e :6443 -e 192.0.2.50 | sort");

    // The Service `other` is deleted while no proxy runs, so the next proxy process never sees it.
    let limit = seconds_left(&first);
    first.kill().await.unwrap();
    node.lab.ok("delete service other").await;
    let second = node.start_our_proxy("").await;
    assert!(seconds_left(&second) < limit, "a restart does not extend the drain");
    for (host, to) in [("node", OTHER), ("node", "192.0.2.1:30078"), ("outside", "192.0.2.1:30078")] {
        assert!(request(host, Tcp, to).is_err(), "from {host} to {to}");
    }
    assert_eq!(failures(&flows_to_deleted_service).await.len(), 1);
    assert_eq!(failures(&flows).await, []);

    flows.truncate(PATHS.len() * 2);
    // Pause the flows, because a datagram can be lost while its virtual server is being deleted.
    flows.iter().for_each(Flow::pause);
    second.terminate().await.unwrap();
    let third = node.start_our_proxy("--ipvs-drain-timeout=1s").await;
    has(&third.output(), &["before all connections have closed", DRAINED]);
    for (flow, error) in failures(&flows).await {
        let was_reset = matches!(error, ConnectionReset | ConnectionAborted);
        // An aborted UDP socket is no longer connected, so sending fails. That error has no `ErrorKind` of its own.
        let cannot_send = flow.starts_with("Udp from node") && error != WouldBlock;
        assert!(was_reset || cannot_send, "{flow}: {error}");
    }
    assert_nothing_is_left(&foreign);
    assert_new_connections_work();
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn the_drain_follows_changes_and_ends_with_the_last_connection() {
    let node = start_node().await;
    let upstream = start_kube_proxy(&node).await;
    sh("ipvsadm --set 900 5 10");
    let flows = [
        Flow::start("pod", Udp, WEB),
        Flow::start("outside", Udp, "198.51.100.77:80"),
        Flow::start("node", Tcp, OTHER),
    ];
    let excluded = sh("ipvsadm -Sn | grep 203.0.113.79 | sort");
    let mut ours = take_over(&node, upstream, "--ipvs-exclude-cidrs=203.0.113.79/32").await;
    has(&ours.output(), &["such as those on 203.0.113.79"]);

    node.lab.ok("delete endpointslice other-4").await;
    until("the empty Service is refused", || request("node", Tcp, OTHER) == Err(ConnectionRefused)).await;
    node.lab
        .ok(r#"patch service idle -p {"spec":{"externalTrafficPolicy":"Local","healthCheckNodePort":30100}}"#)
        .await;
    until("a health check on a load balancer address", || {
        in_namespace("outside", || get("198.51.100.77:30100")).join().unwrap().ends_with("200")
    })
    .await;
    sh("nft delete table ip ipvs-drain");
    until("the table ipvs-drain blocks the node's ports again", || {
        request("outside", Tcp, "10.96.0.77:22").is_err()
    })
    .await;
    assert_eq!(failures(&flows).await, []);

    // This connection does not pass through IPVS. It must still delay the end of the drain, because its source address is on kube-ipvs0.
    let late = [Flow::start("node", Tcp, WEB)];
    drop(flows);
    // IPVS remembers a closed connection for two minutes. The sleep is cheap, because the virtual machine skips idle time.
    tokio::time::sleep(std::time::Duration::from_mins(2)).await;
    until("IPVS is idle", || sh("ipvsadm -Sn | sort") == excluded).await;
    assert_eq!(failures(&late).await, []);
    drop(late);
    until_logged(&mut ours, DRAINED).await;
    assert!(!ours.output().contains("before all connections"), "{}", ours.output());
    assert_nothing_is_left(&excluded);
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn exactly_the_virtual_servers_of_kube_proxy_are_removed() {
    let node = start_node().await;
    sh("ip addr add 192.0.2.100/32 dev to-outside");
    node.configure("mode: ipvs\nnodePortAddresses: [192.0.2.0/24, 198.51.100.0/24]", "");
    let upstream = start_kube_proxy(&node).await;
    // kube-proxy treats the Service addresses as addresses of the node only from its second sync onwards, so trigger another sync.
    node.lab.ok("delete endpointslice idle-4").await;
    until("a node port on a load balancer address", || sh("ipvsadm -Sn").contains("198.51.100.77:30078"))
        .await;
    // IPVS remembers this flow for five minutes.
    request("outside", Udp, "192.0.2.100:30077").unwrap();
    request("pod", Udp, WEB).unwrap();
    let mut ours = take_over(&node, upstream, "--ipvs-drain-timeout=30s").await;
    assert!(!ours.output().contains("another program has IPVS"), "{}", ours.output());

    // A floating address leaves the node, and another load balancer serves a Service's new address.
    sh("ip addr delete 192.0.2.100/32 dev to-outside; ipvsadm -A -t 203.0.113.1:80 -s rr");
    node.lab.ok(r#"patch service idle -p {"spec":{"externalIPs":["203.0.113.1"]}}"#).await;
    until_logged(&mut ours, DRAINED).await;
    assert_nothing_is_left("-A -t 203.0.113.1:80 -s rr\n");
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn an_external_address_is_removed_from_the_node_when_its_service_stops_using_it() {
    let node = start_node().await;
    let upstream = start_kube_proxy(&node).await;
    let addresses = ["198.51.100.77:80", "[2001:db8:1::77]:80", "203.0.113.78:80"];
    let _flows_to_removed_addresses =
        addresses.map(|to| ["pod", "node"].map(|host| Flow::start(host, Tcp, to)));
    let kept = [WEB, OTHER, "203.0.113.77:80"].map(|to| Flow::start("pod", Tcp, to));
    let _ours = take_over(&node, upstream, "").await;

    node.lab.ok("delete service other").await;
    let ingress = ["198.51.100.77", "2001:db8:1::77"].map(|ip| json!({"ip": ip, "ipMode": "Proxy"}));
    let status = json!({"status": {"loadBalancer": {"ingress": ingress}}});
    node.lab.ok(&format!("patch service web --subresource=status --type=merge -p {status}")).await;
    sh("for ip in 198.51.100.77 2001:db8:1::77 203.0.113.78; do ip -n outside addr add $ip dev lo; done
        ip -n outside link set lo up");
    serve("outside", "[::]:80");
    until("the addresses have left the node", || {
        let local = sh("ip addr; ipvsadm -Sn");
        ["198.51.100.77", "2001:db8:1::77", "203.0.113.78"].iter().all(|ip| !local.contains(ip))
    })
    .await;
    for (host, to) in addresses.into_iter().flat_map(|to| [("pod", to), ("node", to)]) {
        assert!(request(host, Tcp, to).is_ok(), "from {host} to {to}");
    }
    assert_eq!(failures(&kept).await, []);
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn pods_bypass_the_local_policy_in_mode_ipvs_and_other_modes_warn_of_the_difference() {
    let node = start_node().await;
    node.lab.ok(r#"patch service web -p {"spec":{"externalTrafficPolicy":"Local"}}"#).await;
    let remote = json!([{"op": "replace", "path": "/endpoints/0/nodeName", "value": "n2"}]);
    node.lab.ok(&format!("patch endpointslice web-4 --type=json -p {remote}")).await;
    let upstream = start_kube_proxy(&node).await;
    request("pod", Tcp, "198.51.100.77:80").unwrap();
    let warning = "default/web have externalTrafficPolicy: Local";
    let ours = take_over(&node, upstream, "--proxy-mode=nftables").await;
    assert_eq!(request("pod", Tcp, "198.51.100.77:80"), Err(TimedOut));
    has(ours.output().split_once("taking over").unwrap().0, &[warning, "clusterCIDR"]);

    ours.terminate().await.unwrap();
    let ours = node.start_our_proxy("").await;
    assert!(!ours.output().contains(warning), "{}", ours.output());
    request("pod", Tcp, "198.51.100.77:80").unwrap();
}

#[rstest]
#[case::nftables("", "nft")]
#[case::iptables("--backend=iptables", "nft")]
#[case::legacy("--backend=iptables --sync-period=5s", "legacy")]
#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn starting_kube_proxy_reverses_the_drain(#[case] flags: &str, #[case] variant: &str) {
    let node = start_node().await;
    node.use_iptables(variant);
    node.configure("mode: ipvs\nipvs: {syncPeriod: 10s}", "");
    let upstream = start_kube_proxy(&node).await;
    let servers = sh("ipvsadm -Sn | sort");
    let mut flows = start_flows();
    let ours = take_over(&node, upstream, flags).await;
    has(&ours.output(), &[DRAINING]);
    assert_node_is_closed_on_service_addresses();
    for to in ["198.51.100.77:30078", "[2001:db8:1::77]:30078"] {
        assert_eq!(request("outside", Tcp, to), Err(TimedOut), "a node port on {to}");
    }
    flows.extend(start_flows());

    let upstream = start_kube_proxy(&node).await;
    until("the proxy waits again", || ours.output().matches(WAITING).count() == 2).await;
    until("our tables are gone", || sh("nft list tables | grep -e kube-proxy -e ipvs || true").is_empty())
        .await;
    assert_eq!(sh("ipvsadm -Sn | sort"), servers);
    assert_new_connections_work();
    assert_eq!(failures(&flows).await, []);
    assert!(!ours.output().contains("firewall restored"), "{}", ours.output());

    upstream.terminate().await.unwrap();
    until("a new drain", || ours.output().matches("seconds_left=3600").count() == 2).await;
    assert_eq!(failures(&flows).await, []);
    ours.terminate().await.unwrap();
    assert!(node.spawn(BINARY, "proxy --cleanup").ended().await.unwrap().0.success());
    assert_eq!(sh("ipvsadm -Sn; (ip link; nft list tables) | grep ipvs || true"), "");
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn behaviour_that_only_ipvs_provides_is_reported_before_the_takeover() {
    let node = start_node().await;
    sh("iptables -P FORWARD DROP
        nft 'add table inet own; add chain inet own through { type filter hook forward priority 0; policy drop; }
            add rule inet own through ct state established accept'");
    let upstream = start_kube_proxy(&node).await;
    request("pod", Tcp, WEB).unwrap();
    let ours = start_waiting_proxy(&node, "--proxy-mode=nftables").await;
    let remedy = "iptables -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT";
    has(&ours.output(), &[remedy, "inet own through", "br_netfilter", "ip_forward", "10.244.2.1"]);
    ours.terminate().await.unwrap();

    sh(&format!("{remedy}; nft add rule inet own through ct status dnat accept"));
    let flows = start_flows();
    sh("iptables -A INPUT -p tcp --dport 30078 -j DROP");
    assert_eq!(request("outside", Tcp, "192.0.2.1:30078"), Err(TimedOut));
    let ours = take_over(&node, upstream, "--ignore-takeover-checks=ipvs-firewall").await;
    request("outside", Tcp, "192.0.2.1:30078").unwrap();
    has(ours.output().split_once("taking over").unwrap().0, &["a takeover opens the node ports"]);
    assert_new_connections_work();
    assert_eq!(failures(&flows).await, []);
}

/// Returns the takeover checks that `--preflight` fails.
async fn failed_checks(node: &Node) -> Vec<String> {
    let (status, log) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
    let names =
        log.split("the takeover check ").skip(1).map(|rest| rest.split(' ').next().unwrap().to_owned());
    let names: Vec<String> = names.collect();
    assert_eq!(status.success(), names.is_empty(), "{log}");
    names
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn a_firewall_in_the_input_hook_fails_a_takeover_check() {
    let node = start_node().await;
    sh("iptables -P FORWARD DROP; iptables -N KUBE-FIREWALL; iptables -A INPUT -j KUBE-FIREWALL; iptables -A INPUT -i lo -j ACCEPT
        iptables -A KUBE-FIREWALL ! -s 127.0.0.0/8 -d 127.0.0.0/8 -j DROP");
    let _upstream = start_kube_proxy(&node).await;
    sh(
        "iptables -A INPUT -p 4 -j DROP; iptables -A INPUT -p tcp --dport 22 -j DROP; iptables -A INPUT -i cali+ -j DROP",
    );
    assert_new_connections_work();
    assert_eq!(failed_checks(&node).await, [""; 0]);
    for name in ["iptables-legacy-save", "iptables-legacy-restore"] {
        std::os::unix::fs::symlink("/sbin/xtables-legacy-multi", node.dir.path().join(name)).unwrap();
    }
    let native = |rule: &str| {
        format!(
            "echo 'table inet own {{ chain zone {{ {rule}; }}; chain in {{ type filter hook input priority 0; jump zone; }}; }}' | nft -f -"
        )
    };
    for (add, remove) in [
        (
            "ip6tables -N zone; ip6tables -A zone -s 2001:db8::2 -j REJECT; ip6tables -A INPUT -i to-outside -j zone",
            "ip6tables -F zone",
        ),
        ("xtables-legacy-multi iptables -A INPUT -p udp -j DROP", "xtables-legacy-multi iptables -F INPUT"),
        (&native("tcp dport 30078 reject"), "nft delete table inet own"),
        (&native("tcp dport vmap { 30078 : drop }"), "nft delete table inet own"),
    ] {
        sh(add);
        assert_eq!(failed_checks(&node).await, ["ipvs-firewall"], "{add}");
        sh(remove);
    }

    // A waiting proxy follows the firewall.
    let _ours = start_waiting_proxy(&node, "--sync-period=5s").await;
    sh("iptables -P INPUT DROP");
    until("the check fails", || get("127.0.0.1:10300/startupz").contains("ip filter INPUT")).await;
    sh("iptables -P INPUT ACCEPT");
    until("the check passes", || get("127.0.0.1:10300/startupz").ends_with("200")).await;
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn a_blocked_node_port_stays_blocked_while_kube_proxy_restarts() {
    let node = start_node().await;
    sh("iptables -A INPUT -p tcp --dport 30078 -j REJECT");
    let upstream = start_kube_proxy(&node).await;
    let mut ours = node.spawn(BINARY, "proxy");
    until_logged(&mut ours, ":30078/tcp of default/other").await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, "kube-proxy has stopped while a takeover check failed").await;
    assert_new_connections_work();
    assert_eq!(request("outside", Tcp, "192.0.2.1:30078"), Err(ConnectionRefused));
    let _upstream = start_kube_proxy(&node).await;
    assert_new_connections_work();
    assert!(!ours.output().contains("taking over"), "{}", ours.output());
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn node_ports_that_ipvs_keeps_closed_need_a_setting() {
    let node = start_node().await;
    sh("ip addr add 192.0.2.9/24 dev to-outside");
    let kubeconfig = node.lab.kubectl.kubeconfig.display();
    let preflight = || {
        sh(&format!(
            "{BINARY} proxy --preflight --hostname-override=n1 --kubeconfig={kubeconfig} 2>&1 || true"
        ))
    };
    node.configure(&format!("{IPVS_CONFIG}\nnodePortAddresses: [primary]"), "");
    let upstream = start_kube_proxy(&node).await;
    assert!(request("outside", Tcp, "192.0.2.9:30077").is_err());
    has(&preflight(), &["proxy-mode failed", "192.0.2.9"]);
    upstream.terminate().await.unwrap();

    node.configure(IPVS_CONFIG, "");
    let _upstream = start_kube_proxy(&node).await;
    has(&preflight(), &["the proxy can run"]);
}

/// The guest has no programs with the names of legacy iptables.
#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn an_unreadable_firewall_is_named_and_the_rules_of_the_drain_load() {
    let node = start_node().await;
    node.use_iptables("legacy");
    let upstream = start_kube_proxy(&node).await;
    let (status, log) = node.spawn(BINARY, "proxy --preflight").ended().await.unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    has(&log, &["check legacy-iptables failed", "ipvs-firewall cannot read"]);

    let _flows = start_flows();
    let _ours = take_over(&node, upstream, "--ignore-takeover-checks=legacy-iptables").await;
    sh("ip netns add boot; nft list ruleset | ip netns exec boot nft -f -");
    has(&sh("ip netns exec boot nft list tables"), &["ip ipvs-drain", "ip6 ipvs-drain"]);
}

#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn a_local_route_for_an_external_address_fails_a_takeover_check() {
    let node = start_node().await;
    // IPVS does not close the ports of an address on one of the node's interfaces, and only marked packets use a transparent proxy's table.
    sh("ip addr add 203.0.113.79/32 dev to-outside; ip route add local 203.0.113.0/24 dev lo table 100");
    let upstream = start_kube_proxy(&node).await;
    request("outside", Tcp, "203.0.113.79:22").unwrap();
    assert_eq!(failed_checks(&node).await, [""; 0]);
    sh("ip route add local 2001:db8:1::/64 dev lo");
    assert_eq!(failed_checks(&node).await, ["ipvs-local-addresses"]);
    sh("ip route delete local 2001:db8:1::/64 dev lo; ip route append local 198.51.100.77 dev to-outside");
    assert_node_is_closed_on_service_addresses();
    assert_eq!(failed_checks(&node).await, ["ipvs-local-addresses"]);

    // Accepting the finding has the effect that it describes.
    let mut ours =
        take_over(&node, upstream, "--ignore-takeover-checks=ipvs-local-addresses --ipvs-drain-timeout=0s")
            .await;
    has(ours.output().split_once("taking over").unwrap().0, &["external addresses such as 198.51.100.77"]);
    until_logged(&mut ours, DRAINED).await;
    request("outside", Tcp, "198.51.100.77:22").unwrap();
    assert_eq!(failed_checks(&node).await, [""; 0]);
}

/// An administrator may have deleted only the interface kube-ipvs0.
#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn virtual_servers_without_their_interface_are_removed() {
    let node = start_node().await;
    start_kube_proxy(&node).await.terminate().await.unwrap();
    sh("ip link delete kube-ipvs0");
    node.lab.ok("delete service other").await;
    let _ours = node.start_our_proxy("").await;
    assert_nothing_is_left("");
}

/// The baseline for the other tests: without our proxy's drain, a change of mode breaks some of the same flows.
#[tokio::test]
#[ignore = "needs hack/guest.sh"]
async fn kube_proxy_breaks_connections_when_it_changes_its_own_mode() {
    let node = start_node().await;
    let upstream = start_kube_proxy(&node).await;
    let flows = start_flows();
    upstream.terminate().await.unwrap();
    node.configure("mode: nftables", "");
    let _upstream = node.start_kube_proxy().await;
    let broken = failures(&flows).await;
    println!("kube-proxy interrupted {} of {} flows: {broken:?}", broken.len(), flows.len());
    assert!(!broken.is_empty());
}
