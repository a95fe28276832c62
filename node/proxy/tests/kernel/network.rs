//! The test network. It has a node with two pods (a server and a client), a pod of another node, and a machine outside the cluster. Each
//! has its own network namespace, and veth pairs connect them.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use crate::namespace::Namespace;

/// How long to wait before concluding that a packet was dropped.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(700);
/// How long an expected response may take on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The namespaces.
pub(crate) struct Network {
    pub(crate) node: Namespace,
    pub(crate) pod: Namespace,
    pub(crate) client: Namespace,
    pub(crate) remote: Namespace,
    pub(crate) outside: Namespace,
}

impl Network {
    pub(crate) fn new() -> Self {
        let [node, pod, client, remote, outside] = std::array::from_fn(|_| Namespace::new());
        // Duplicate address detection would delay the first IPv6 packets, and the rate limit would delay rejections.
        for namespace in [&node, &pod, &client, &remote, &outside] {
            namespace
                .run("sysctl", &["-qw", "net.ipv6.conf.default.accept_dad=0", "net.ipv4.icmp_ratemask=0"]);
        }
        node.run("sysctl", &["-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"]);
        for (peer, link, v4, v6) in [
            (&pod, "pod", "10.7.0.2", "fd00:70::2"),
            (&client, "client", "10.7.0.9", "fd00:70::9"),
            (&remote, "remote", "10.7.1.2", "fd00:70::1:2"),
            (&outside, "outside", "203.0.113.9", "2001:db8:9::9"),
        ] {
            node.ip(&["link", "add", link, "type", "veth", "peer", "name", "up0", "netns", peer.name()]);
            for (link_namespace, link, v4, v6) in
                [(&node, link, "192.168.7.1", "fd00:7::1"), (peer, "up0", v4, v6)]
            {
                link_namespace.ip(&["link", "set", link, "up"]);
                link_namespace.ip(&["address", "add", &format!("{v4}/32"), "dev", link]);
                link_namespace.ip(&["address", "add", &format!("{v6}/128"), "dev", link, "nodad"]);
            }
            node.ip(&["route", "add", v4, "dev", link]);
            node.ip(&["-6", "route", "add", v6, "dev", link]);
            peer.ip(&["route", "add", "192.168.7.1", "dev", "up0"]);
            peer.ip(&["-6", "route", "add", "fd00:7::1", "dev", "up0"]);
            peer.ip(&["route", "add", "default", "via", "192.168.7.1"]);
            peer.ip(&["-6", "route", "add", "default", "via", "fd00:7::1"]);
        }
        // The node's own packets to Services need a route before they are rewritten.
        node.ip(&["route", "add", "default", "dev", "outside"]);
        node.ip(&["-6", "route", "add", "default", "dev", "outside"]);
        let network = Self { node, pod, client, remote, outside };
        for (namespace, name) in
            [(&network.pod, "pod"), (&network.client, "client"), (&network.remote, "remote")]
        {
            serve(namespace, name);
        }
        network
    }
}

/// Starts a TCP and UDP server on port 8080 that responds with its name and the client's address. It runs until the test process exits.
fn serve(namespace: &Namespace, name: &'static str) {
    let (tcp, udp) =
        namespace.enter(|| (TcpListener::bind("[::]:8080").unwrap(), UdpSocket::bind("[::]:8080").unwrap()));
    thread::spawn(move || {
        for stream in tcp.incoming() {
            let Ok(mut stream) = stream else { continue };
            let Ok(peer) = stream.peer_addr() else { continue };
            let _ = stream.write_all(format!("{name} from {}", canonical(peer)).as_bytes());
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 64];
        while let Ok((_, peer)) = udp.recv_from(&mut buffer) {
            let _ = udp.send_to(format!("{name} from {}", canonical(peer)).as_bytes(), peer);
        }
    });
}

fn canonical(peer: SocketAddr) -> IpAddr {
    peer.ip().to_canonical()
}

/// Connects from a namespace, and returns the server's response, or `rejected`, or `nothing` after a timeout.
pub(crate) fn request(from: &Namespace, to: &str) -> String {
    request_within(from, to, RESPONSE_TIMEOUT)
}

/// Like [`request`], with a short timeout. Use it if the packets are expected to be dropped.
pub(crate) fn request_with_short_timeout(from: &Namespace, to: &str) -> String {
    request_within(from, to, SILENCE_TIMEOUT)
}

fn request_within(from: &Namespace, to: &str, timeout: Duration) -> String {
    let to: SocketAddr = to.parse().unwrap();
    from.enter(|| match TcpStream::connect_timeout(&to, timeout) {
        Ok(mut stream) => {
            let mut response = String::new();
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
            stream.read_to_string(&mut response).unwrap();
            response
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => "refused".to_owned(),
        Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => {
            "nothing".to_owned()
        }
        Err(error) => error.to_string(),
    })
}

/// Sends requests from a UDP socket until a response or an error contains `desired`. The socket may already have a conntrack entry.
pub(crate) fn wait_for_udp_response(socket: &UdpSocket, to: &str, desired: &str) -> Result<(), String> {
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let mut last = "nothing".to_owned();
    for _ in 0..200 {
        let mut buffer = [0; 64];
        let sent = socket.send_to(b"?", to);
        match sent.and_then(|_| socket.recv_from(&mut buffer)) {
            Ok((length, _)) => last = String::from_utf8_lossy(&buffer[..length]).into_owned(),
            Err(error) => last = error.to_string(),
        }
        if last.contains(desired) {
            return Ok(());
        }
        // Conntrack entries are deleted in the background, without a notification.
        thread::sleep(Duration::from_millis(50));
    }
    Err(last)
}
