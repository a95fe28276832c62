//! A network that is built from network namespaces. The test's own namespace acts as the switch.
//!
//! ```text
//! far (198.51.100.2) - router (.1) - bridge "lan", 192.0.2.0/24 and fd00:1::/64 - client (.2), n1 (.11), n2 (.12), ...
//! ```

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use service_tests::eventually::eventually;

use crate::node::{exchange, in_namespace, sh};

pub(super) const V4: &str = "192.0.2.100";
pub(super) const V6: &str = "fd00:1::100";
/// An address of the network that [`add_secondary_network`] creates.
pub(super) const SECONDARY_V4: &str = "203.0.113.100";

/// Shell functions that build the network. Neighbour entries on this network do not expire during a test, so traffic moves to another node
/// only after a gratuitous ARP or NDP packet.
const FUNCTIONS: &str = "
    host() {
        ip netns add $1; ip -n $1 link set lo up
        ip netns exec $1 sh -ec 'cd /proc/sys/net; echo 0 >ipv6/conf/default/accept_dad'
    }
    plug() { # host, interface, bridge, port, IPv4 address, IPv6 address
        ip link add $4 master $3 up type veth peer $2 netns $1
        ip netns exec $1 sh -ec \"for v in 4 6; do echo 3600000 >/proc/sys/net/ipv\\$v/neigh/$2/base_reachable_time_ms; done\"
        ip -n $1 addr add $5 dev $2; ip -n $1 addr add $6 dev $2; ip -n $1 link set $2 up
    }
    forward() { ip netns exec $1 sh -ec 'cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding'; }
";

/// Runs a script that may call the shell functions in `FUNCTIONS`.
pub(super) fn build(script: &str) {
    sh(&format!("{FUNCTIONS}\n{script}"));
}

/// Creates the network. Each node redirects port 80 of any address to a server that replies with the node's name.
pub(super) fn create(nodes: &[String]) {
    build(
        "for bridge in lan wan; do ip link add $bridge up type bridge; done
        for name in router client far; do host $name; done; forward router
        plug router eth0 lan router 192.0.2.1/24 fd00:1::1/64; plug client eth0 lan client 192.0.2.2/24 fd00:1::2/64
        plug router eth1 wan uplink 198.51.100.1/24 fd00:2::1/64; plug far eth0 wan far 198.51.100.2/24 fd00:2::2/64
        ip -n far route add default via 198.51.100.1; ip -n far route add default via fd00:2::1",
    );
    for node in nodes {
        let number = &node[1..];
        build(&format!(
            "host {node}; forward {node}; plug {node} eth0 lan {node} 192.0.2.1{number}/24 fd00:1::1{number}/64
            ip -n {node} route add default via 192.0.2.1; ip -n {node} route add default via fd00:1::1
            ip netns exec {node} nft 'table inet test {{ chain pre {{ type nat hook prerouting priority -150; tcp dport 80 redirect to :8000; }}; }}'"
        ));
        serve(node, 8000);
    }
}

/// Connects the client and some nodes to a second switch. `numbers` lists the nodes, as in `"1 2"` for n1 and n2.
pub(super) fn add_secondary_network(numbers: &str) {
    build(&format!(
        "ip link add side up type bridge; plug client eth1 side client-eth1 203.0.113.2/24 fd00:3::2/64
        for n in {numbers}; do plug n$n eth1 side n$n-eth1 203.0.113.1$n/24 fd00:3::1$n/64; done"
    ));
}

/// Starts a server on a node that replies to each connection with the node's name.
pub(super) fn serve(node: &str, port: u16) {
    let listener = in_namespace(node, move || TcpListener::bind(("::", port)).unwrap()).join().unwrap();
    let name = node.to_owned();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let _ = stream.write_all(name.as_bytes());
        }
    });
}

pub(super) fn socket(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}

/// Waits until a connection from a host reaches a node that `is_wanted` accepts, and returns that node.
pub(super) async fn until_reached(
    from: &'static str,
    address: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> String {
    until_reached_on_port(from, socket(address, 80), is_wanted).await
}

pub(super) async fn until_reached_on_port(
    from: &'static str,
    target: SocketAddr,
    is_wanted: impl Fn(&str) -> bool,
) -> String {
    eventually(&format!("a connection from {from} to {target} that reaches the expected node"), async || {
        let attempt = in_namespace(from, move || exchange(&target.to_string(), "", 1).ok());
        tokio::task::spawn_blocking(|| attempt.join().unwrap()).await.unwrap().filter(|node| is_wanted(node))
    })
    .await
}

/// Returns the switch ports from which the client gets an ARP or NDP reply when it resolves an address.
pub(super) async fn responders(address: &str) -> Vec<String> {
    let client = sh("ip netns exec client sh -c 'cat /sys/class/net/eth*/address' | paste -sd,");
    let response = match address.parse().unwrap() {
        IpAddr::V4(_) => "arp operation reply arp saddr ip",
        IpAddr::V6(_) => "icmpv6 type nd-neighbor-advert ip6 saddr",
    };
    sh(&format!(
        "nft 'table bridge watch; delete table bridge watch; table bridge watch {{ set ports {{ type ifname; flags dynamic; }}; \
         chain pre {{ type filter hook prerouting priority 0; ether daddr {{ {} }} {response} {address} add @ports {{ iifname }}; }}; }}'
        ip -n client neigh flush all",
        client.trim(),
    ));
    let target = socket(address, 9);
    in_namespace("client", move || UdpSocket::bind("[::]:0").unwrap().send_to(b"", target).unwrap())
        .join()
        .unwrap();
    tokio::time::sleep(Duration::from_millis(250)).await;
    sh("nft list set bridge watch ports").split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the switch port that answers for an address. Returns `None` if no port or more than one port answers.
pub(super) async fn sole_responder(address: &str) -> Option<String> {
    let [port] = responders(address).await.try_into().ok()?;
    Some(port)
}

/// Waits until only this switch port answers for an address, and checks that no other port starts to answer.
pub(super) async fn until_only_responder(address: &str, port: &str) {
    eventually(&format!("only {port} answering for {address}"), async || {
        (responders(address).await == [port]).then_some(())
    })
    .await;
    for _ in 0..3 {
        let ports = responders(address).await;
        assert!(ports.iter().all(|responder| responder == port), "{ports:?} answer for {address}");
    }
}

/// Starts to count the TCP and UDP packets to the pools' addresses, for [`counted_packets`]. The switch ends a loop after about
/// 20,000 packets, because it would stall the machine.
pub(super) fn count_packets() {
    sh("nft 'table bridge count { counter sent { }; counter passed_on { };
        chain count { iifname != \"n*\" counter name sent accept;
            counter name passed_on limit rate over 1000/second burst 20000 packets drop; };
        chain pre { type filter hook prerouting priority 0; meta l4proto != { tcp, udp } accept;
            ip daddr 192.0.2.100/31 jump count; ip6 daddr fd00:1::100/127 jump count; }; }'");
}

/// Returns how many packets the clients have sent and the nodes have passed on since the last call.
pub(super) fn counted_packets() -> [u64; 2] {
    ["sent", "passed_on"].map(|name| {
        let counter = sh(&format!("nft reset counter bridge count {name}"));
        counter.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap().parse().unwrap()
    })
}

/// A thread that opens new connections from the client, one after the other.
pub(super) struct Traffic(mpsc::Sender<()>, thread::JoinHandle<Vec<String>>);

impl Traffic {
    pub(super) fn start(address: &str, port: u16) -> Self {
        let (target, (stop, stopped)) = (socket(address, port), mpsc::channel());
        let connect = move || {
            let mut results = Vec::new();
            loop {
                let is_last =
                    stopped.recv_timeout(Duration::from_millis(5)) != Err(mpsc::RecvTimeoutError::Timeout);
                let mut name = String::new();
                let read = TcpStream::connect_timeout(&target, Duration::from_secs(30)).map(|mut stream| {
                    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                    stream.read_to_string(&mut name)
                });
                results.push(match read {
                    Ok(Ok(_)) => name,
                    Ok(Err(_)) => BROKEN.to_owned(),
                    Err(error) if error.kind() == ErrorKind::ConnectionReset => BROKEN.to_owned(),
                    Err(error) => error.to_string(),
                });
                if is_last {
                    return results;
                }
            }
        };
        Self(stop, in_namespace("client", connect))
    }

    /// Stops the traffic, and returns the names of the nodes that served it, in order. A failed attempt to connect appears in the list as
    /// its error message. Each move of the address may break one established connection. The method panics if more connections broke.
    pub(super) async fn finish(self) -> Vec<String> {
        drop(self.0);
        let results = tokio::task::spawn_blocking(|| self.1.join().unwrap()).await.unwrap();
        let (broken, mut nodes): (Vec<_>, Vec<_>) = results.into_iter().partition(|result| result == BROKEN);
        nodes.dedup();
        assert!(broken.len() < nodes.len(), "{} broken connections on {nodes:?}", broken.len());
        nodes
    }
}

const BROKEN: &str = "established, then broken";
