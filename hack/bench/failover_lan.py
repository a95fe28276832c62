"""The network of failover.py: three nodes and a client on a bridge. Each node replies with its name on port 80 of any address."""

import contextlib
import ctypes
import http.client
import select
import socket
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

NODES = ["n1", "n2", "n3"]
# How many addresses the client asks at a time.
WINDOW = 32


def sh(script: str, text: str = "") -> str:
    return subprocess.run(["sh", "-ec", script], input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


@contextlib.contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves the calling thread into a network namespace. Sockets stay where they were created."""
    setns = ctypes.CDLL(None, use_errno=True).setns
    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{namespace}") as other:
        if setns(other.fileno(), 0):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")
        try:
            yield
        finally:
            setns(own.fileno(), 0)


def background(run: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=run, args=arguments, daemon=True)
    thread.start()
    return thread


def create_lan() -> None:
    sh("mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns; ip link set lo up; ip link add lan up type bridge")
    for number, name in enumerate([*NODES, "client"], start=1):
        sh(f"""ip netns add {name}; ip link add {name} master lan up type veth peer eth0 netns {name}
            ip -n {name} addr add 10.0.0.{number}/16 dev eth0; ip -n {name} link set eth0 up; ip -n {name} link set lo up""")
    sh("ip netns exec client sh -c 'echo 3600000 >/proc/sys/net/ipv4/neigh/eth0/base_reachable_time_ms'")
    for node in NODES:
        rules = "type nat hook prerouting priority -100; meta l4proto { tcp, udp } th dport 80 redirect to :8000;"
        sh(f"ip netns exec {node} nft 'table ip bench {{ chain pre {{ {rules} }}; }}'")
        with inside(node):
            datagrams, streams = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("", 8000))
        datagrams.bind(("", 8000))
        background(serve_datagrams, datagrams, node.encode())
        background(serve_streams, streams, node.encode())


def serve_datagrams(server: socket.socket, name: bytes) -> None:
    while True:
        server.sendto(name, server.recvfrom(1)[1])


def serve_streams(server: socket.socket, name: bytes) -> None:
    while True:
        with contextlib.suppress(OSError), server.accept()[0] as stream:
            stream.sendall(name)


def serve_health(node: str, port: int) -> None:
    """Answers the health checks of a Service proxy."""

    def respond(server: socket.socket) -> None:
        while True:
            with contextlib.suppress(OSError), server.accept()[0] as stream:
                stream.recv(1024)
                stream.sendall(b"HTTP/1.0 200 OK\r\n\r\n")

    with inside(node):
        background(respond, socket.create_server(("127.0.0.1", port)))


@contextlib.contextmanager
def dropping(node: str | None, family: str, hook: str, rules: str) -> Iterator[None]:
    """Applies nftables rules on a node, or else on the switch."""
    nft = f"ip netns exec {node} nft" if node else "nft"
    sh(f"{nft} 'table {family} fault {{ chain fault {{ type filter {hook}; {rules}; }}; }}'")
    try:
        yield
    finally:
        sh(f"{nft} delete table {family} fault")


def relay(node: str, port: int) -> None:
    """Makes a port of this namespace's loopback interface available on that of a node."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def accept(server: socket.socket) -> None:
        while True:
            near, far = server.accept()[0], socket.create_connection(("127.0.0.1", port))
            background(copy, near, far)
            background(copy, far, near)

    with inside(node):
        server = socket.create_server(("127.0.0.1", port))
    background(accept, server)


def fetch(node: str, port: int, path: str) -> str:
    """What a node serves on its loopback interface, or nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=10)
    with inside(node), contextlib.closing(connection), contextlib.suppress(OSError):
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    return ""


def pin_neighbours(addresses: list[str], node: str) -> None:
    """Points the client at a node. Only announcements change these entries, which the machine's limit of 1,024 does not count."""
    mac = sh(f"ip netns exec {node} cat /sys/class/net/eth0/address").strip()
    lines = (f"neigh replace {address} lladdr {mac} dev eth0 nud reachable extern_learn\n" for address in addresses)
    sh("ip -n client -batch -", "".join(lines))


def holders(addresses: list[str], other_than: str = "") -> dict[str, str]:
    """Asks until each address has replied, and returns the nodes that did."""
    pending, found, deadline = dict.fromkeys(addresses), {}, time.monotonic() + 60
    with inside("client"), socket.socket(type=socket.SOCK_DGRAM) as client:
        while pending:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{len(pending)} addresses do not reply")
            asked = list(pending)[:WINDOW]
            for address in asked:
                client.sendto(b"?", (address, 80))
            for _ in asked:
                if not select.select([client], [], [], 0.002)[0]:
                    break
                name, (address, _) = client.recvfrom(16)
                if name.decode() != other_than:
                    found[address] = name.decode()
                    pending.pop(address, None)
    return found


class Traffic:
    """New TCP connections from the client, one after the other."""

    def __init__(self, address: str) -> None:
        self.counts: Counter[str] = Counter()
        self.stop = threading.Event()
        self.thread = background(self.connect, address)
        time.sleep(0.2)

    def connect(self, address: str) -> None:
        with inside("client"):
            while not self.stop.wait(0.001):
                outcome = "failed"
                try:
                    with socket.create_connection((address, 80), timeout=0.5) as stream:
                        outcome = "reset"
                        outcome = "served" if stream.recv(16) else outcome
                except ConnectionResetError:
                    outcome = "reset"
                except OSError:
                    pass
                self.counts[outcome] += 1

    def finish(self) -> str:
        time.sleep(1)
        self.stop.set()
        self.thread.join()
        return f"{self.counts['failed']} failed and {self.counts['reset']} reset of {self.counts.total()} connections"
