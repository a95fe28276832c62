#!/usr/bin/env python3
"""Measures `announce` next to keepalived on three nodes in network namespaces. Needs root, ip, nft, kubectl and keepalived.

    SCM_BINARY=target/dist/service-controller-manager hack/bench/failover.py
    SCM_BINARY=target/dist/service-controller-manager hack/bench/failover.py --soak 600
    SCM_BINARY=target/dist/service-controller-manager hack/bench/failover.py --soak 600 --busy-loops 0 --broadcast-loss 20
    SCM_BINARY=target/dist/service-controller-manager hack/bench/failover.py --impaired

One node holds all addresses. A power loss unplugs it without a change of carrier, and kills its process. The gap lasts until a
client has had a UDP reply for every address. The API server is the lab; "down" means that its process is stopped. A connection
has failed if it is refused or takes over 0.5 s. One that is established at the moment of a move is reset, and counted apart.
"""

import argparse
import contextlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from failover_lan import NODES, Traffic, create_lan, dropping, fetch, holders, pin_neighbours, relay, serve_health, sh

BINARY = os.path.abspath(os.environ.get("SCM_BINARY", "target/release/service-controller-manager"))
IDLE_SECONDS = 10
HEALTH_PORT = 10256
Process = subprocess.Popen[bytes]


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"error: timed out waiting for {what}")
        time.sleep(0.1)


def addresses_of(count: int, subnet: int = 4) -> list[str]:
    return [f"10.0.{subnet + number // 256}.{number % 256}" for number in range(count)]


class Bench:
    """The processes and files of a run, with an API server and load-balancer-controller."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[Process] = []
        self.kubeconfig = str(directory / "kubeconfig")
        self.services = 0

    def spawn(self, log: str, *command: str) -> Process:
        with (self.directory / log).open("ab") as output:
            self.processes.append(subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True))
        return self.processes[-1]

    def close(self) -> None:
        for process in reversed(self.processes):
            kill(process)

    def create(self, *objects: object) -> None:
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.kubectl("create", "--validate=false", "-f", "-", text=text)

    def kubectl(self, *arguments: str, text: str = "") -> None:
        command = ["kubectl", "--kubeconfig", self.kubeconfig, "--cache-dir", str(self.directory / "cache"), *arguments]
        subprocess.run(command, input=text.encode(), stdout=subprocess.DEVNULL, check=True)

    def start_api(self) -> Process:
        flags = ["--controllers=none", "--secure-port=6443", "--kubeconfig-out", self.kubeconfig]
        server = self.spawn("lab", BINARY, "lab", *flags)
        until("the API server", lambda: os.path.exists(self.kubeconfig))
        for node in NODES:
            relay(node, 6443)
        definition = str(Path(__file__).parents[2] / "manifests/load-balancer/crd.yaml")
        self.kubectl("apply", "--validate=false", "-f", definition)
        self.kubectl("wait", "--for=condition=Established", "-f", definition)
        pool = {"apiVersion": "service-control-plane.io/v1alpha1", "kind": "LoadBalancerPool"}
        self.create(
            pool | {"metadata": {"name": "lan"}, "spec": {"addresses": ["10.0.4.0/22"]}},
            *({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node}} for node in NODES),
        )
        flags = ["--controllers=load-balancer-controller", "--leader-elect=false", "--kube-api-qps=1000", "--secure-port=0"]
        self.spawn("controller", BINARY, "run", "--kubeconfig", self.kubeconfig, *flags)
        return server

    def grow_to(self, addresses: list[str]) -> None:
        spec = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False, "ports": [{"port": 80}]}
        self.create(
            *(
                {"apiVersion": "v1", "kind": "Service", "metadata": {"name": f"s{n}"}, "spec": spec | {"loadBalancerIP": one}}
                for n, one in enumerate(addresses)
                if n >= self.services
            )
        )
        self.services = len(addresses)


def kill(process: Process) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Group:
    """One implementation on all nodes."""

    name: str

    def __init__(self, bench: Bench, addresses: list[str]) -> None:
        self.bench = bench
        self.addresses = addresses
        self.running: dict[str, Process] = {}

    def launch(self, node: str) -> Process:
        raise NotImplementedError

    def wait_joined(self, node: str) -> None:
        raise NotImplementedError

    def start(self, *nodes: str) -> None:
        self.running |= {node: self.launch(node) for node in nodes}
        for node in nodes:
            self.wait_joined(node)

    def stop(self, *nodes: str) -> None:
        for node in nodes:
            self.running[node].terminate()
        for node in nodes:
            self.running.pop(node).wait()

    def gather(self) -> None:
        """Leaves all addresses on the first node, and the others on standby."""
        first, *others = NODES
        self.stop(*(node for node in others if node in self.running))
        if first not in self.running:
            self.start(first)
        pin_neighbours(self.addresses, first)
        until("all addresses on the first node", lambda: self.held(first) == len(self.addresses))
        self.start(*others)

    def held(self, node: str) -> int:
        raise NotImplementedError

    def power_loss(self) -> tuple[float, int]:
        """The gap in milliseconds, and how many addresses have moved again by the time the node has returned."""
        self.gather()
        time.sleep(random.random())
        with self.outage():
            start = time.monotonic()
            sh(f"ip link set {NODES[0]} nomaster")
            kill(self.running.pop(NODES[0]))
            after = holders(self.addresses, other_than=NODES[0])
            gap = (time.monotonic() - start) * 1000
        sh(f"ip -n {NODES[0]} addr flush dev eth0 to 10.0.4.0/22; ip link set {NODES[0]} master lan")
        self.start(NODES[0])
        return gap, sum(node != after[address] for address, node in holders(self.addresses).items())

    def outage(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def planned_move(self) -> str:
        self.gather()
        traffic = Traffic(self.addresses[-1])
        self.stop(NODES[0])
        return traffic.finish()

    def usage(self) -> str:
        """The resident memory and the idle CPU time of the holder, with its child processes."""
        pid = self.running[NODES[0]].pid
        pids = [str(pid), *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

        def nanoseconds() -> int:
            files = (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))
            return sum(int(file.read_text().split()[0]) for file in files)

        before = nanoseconds()
        time.sleep(IDLE_SECONDS)
        percent = (nanoseconds() - before) / IDLE_SECONDS / 1e7
        status = "".join(Path(f"/proc/{pid}/status").read_text() for pid in pids)
        total, anonymous = (sum(map(int, re.findall(rf"{key}:\s+(\d+)", status))) / 1024 for key in ("VmRSS", "RssAnon"))
        return f"{total:.1f} MiB ({anonymous:.1f} anonymous), {percent:.2f}% of a core"


class Announcers(Group):
    name = "announce"
    stopped_in_failover: Process | None = None
    flags: tuple[str, ...] = ()

    def launch(self, node: str) -> Process:
        flags = ["--kubeconfig", self.bench.kubeconfig, "--authorization-always-allow-paths=/metrics", *self.flags]
        return self.bench.spawn(node, "ip", "netns", "exec", node, BINARY, "announce", "--node-name", node, *flags)

    def metric(self, node: str, pattern: str) -> int:
        return sum(int(value) for value in re.findall(rf"^{pattern} (\d+)$", fetch(node, 10267, "/metrics"), re.M))

    def wait_joined(self, node: str) -> None:
        known = r'service_announcer_addresses{state="(?:announced|standby)"}'
        until(f"the announcer of {node}", lambda: self.metric(node, known) == len(self.addresses))
        time.sleep(0.5)

    def held(self, node: str) -> int:
        return self.metric(node, 'service_announcer_addresses{state="announced"}')

    def writes(self) -> int:
        return sum(self.metric(node, r'rest_client_requests_total{.*method="(?!GET).*}') for node in self.running)

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        if self.stopped_in_failover:
            self.stopped_in_failover.send_signal(signal.SIGSTOP)
        yield
        if self.stopped_in_failover:
            self.stopped_in_failover.send_signal(signal.SIGCONT)

    def upgrade(self) -> str:
        self.gather()
        traffic, log = Traffic(self.addresses[-1]), self.bench.directory / NODES[0]
        joined = log.read_text().count("joined the election")
        new = self.launch(NODES[0])
        until("the new announcer", lambda: log.read_text().count("joined the election") > joined)
        self.stop(NODES[0])
        self.running[NODES[0]] = new
        moved = sum(node != NODES[0] for node in holders(self.addresses).values())
        return f"{traffic.finish()}; {moved} addresses moved"

    def idle(self) -> str:
        def is_quiet() -> bool:
            before = self.writes()
            time.sleep(2)
            return self.writes() == before

        # Announcements are repeated for 5 s.
        time.sleep(3)
        until("the end of the writes", is_quiet)
        before = self.writes()
        usage = self.usage()
        return f"{usage}, {self.writes() - before} API writes (after {before} earlier ones)"


class Keepalived(Group):
    def __init__(self, bench: Bench, addresses: list[str], interval: float) -> None:
        super().__init__(bench, addresses)
        self.name = f"keepalived, {interval * 1000:.0f} ms"
        self.interval = interval

    def launch(self, node: str) -> Process:
        path = self.bench.directory / f"keepalived-{node}"
        for left_by_kill in self.bench.directory.glob(f"{path.name}*.pid"):
            left_by_kill.unlink()
        first, *others = self.addresses
        lines = ["vrrp_instance lan {", "version 3", "interface eth0", "virtual_router_id 1", f"advert_int {self.interval}"]
        lines += ["virtual_ipaddress {", first, "}", "virtual_ipaddress_excluded {", *others, "}", "}", ""]
        path.with_suffix(".conf").write_text("\n".join(lines))
        files = ["-f", f"{path}.conf", "-p", f"{path}.pid", "-r", f"{path}.vrrp.pid"]
        return self.bench.spawn(path.name, "ip", "netns", "exec", node, "keepalived", "-nlGP", *files)

    def wait_joined(self, node: str) -> None:
        until(f"keepalived on {node}", lambda: "224.0.0.18" in sh(f"ip -n {node} maddr"))
        time.sleep(0.3 + self.interval / 2)

    def held(self, node: str) -> int:
        return len(set(self.addresses) & set(re.findall(r"[\d.]+(?=/32)", sh(f"ip -n {node} -br addr"))))


def row(group: Group, what: str, result: str) -> None:
    print(f"| {group.name} | {len(group.addresses)} | {what} | {result} |", flush=True)


def power_losses(group: Group, what: str, trials: int) -> None:
    gaps, moved = zip(*(group.power_loss() for _ in range(trials)), strict=True)
    row(group, what, f"{min(gaps):.0f}-{max(gaps):.0f} ms; {sum(moved)} addresses moved again")


def compare(bench: Bench, server: Process, trials: int) -> None:
    for addresses in addresses_of(1), addresses_of(1000):
        is_large = len(addresses) > 1
        bench.grow_to(addresses)
        ours = Announcers(bench, addresses)
        power_losses(ours, "Power loss", trials)
        ours.stopped_in_failover = server
        power_losses(ours, "Power loss, API server down", trials)
        if is_large:
            row(ours, "Planned move", ours.planned_move())
            row(ours, "Upgrade", ours.upgrade())
            row(ours, f"Holder, idle for {IDLE_SECONDS} s", ours.idle())
        for process in ours.running.values():
            kill(process)
        for interval in 1, 0.1:
            theirs = Keepalived(bench, addresses, interval)
            power_losses(theirs, "Power loss", trials)
            if is_large and interval < 1:
                row(theirs, "Planned move", theirs.planned_move())
                theirs.gather()
                row(theirs, f"Holder, idle for {IDLE_SECONDS} s", theirs.usage())
            theirs.stop(*theirs.running)


def impaired(bench: Bench, trials: int) -> None:
    """Measures how long a holder keeps its address if it is still heard, but has lost its proxy or the API server."""
    ours = Announcers(bench, addresses_of(1))
    ours.flags = (f"--proxy-healthz-address=127.0.0.1:{HEALTH_PORT}",)
    bench.grow_to(ours.addresses)
    for node in NODES:
        serve_health(node, HEALTH_PORT)
    faults = {
        "Dead proxy": f"tcp dport {HEALTH_PORT} reject with tcp reset",
        "API connection hangs": "tcp dport 6443 drop; tcp sport 6443 drop",
    }
    for what, rules in faults.items():
        gaps = []
        for _ in range(trials):
            ours.gather()
            with dropping(NODES[0], "inet", "hook input priority 0", rules):
                start = time.monotonic()
                until("a successor", lambda: holders(ours.addresses)[ours.addresses[0]] != NODES[0])
                gaps.append(time.monotonic() - start)
            ours.stop(*NODES)
        row(ours, what, f"moved after {min(gaps):.1f}-{max(gaps):.1f} s")


def soak(bench: Bench, seconds: int, busy_loops: int, broadcast_loss: int) -> None:
    ours, theirs = Announcers(bench, addresses_of(30)), Keepalived(bench, addresses_of(30, subnet=8), 0.1)
    bench.grow_to(ours.addresses)
    theirs.start(*NODES)
    ours.start(*NODES)
    time.sleep(5)

    def counts() -> tuple[int, int]:
        logs = "".join((bench.directory / f"keepalived-{node}").read_text() for node in NODES)
        return sum(ours.metric(node, "service_announcer_takeovers_total") for node in NODES), logs.count("Entering MASTER")

    before = counts()
    for _ in range(busy_loops):
        bench.spawn("busy", "sh", "-c", "while :; do :; done")
    with contextlib.ExitStack() as losses:
        # Each node loses its own share. Multicast counts too, because keepalived uses it.
        rule = f"ether daddr & 01:00:00:00:00:00 == 01:00:00:00:00:00 numgen random mod 100 < {broadcast_loss} drop"
        if broadcast_loss:
            losses.enter_context(dropping(None, "bridge", "hook forward priority 0", rule))
        time.sleep(seconds)
        after = counts()
    what = f"False failovers in {seconds} s, load average {os.getloadavg()[1]:.1f}, {broadcast_loss}% of broadcasts lost"
    row(ours, what, f"{after[0] - before[0]} addresses taken over")
    row(theirs, what, f"{after[1] - before[1]} changes of master")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trials", type=int, default=2, help="power losses for each row")
    parser.add_argument("--soak", type=int, metavar="SECONDS", help="count false failovers instead")
    parser.add_argument("--busy-loops", type=int, default=os.cpu_count(), help="the load that --soak adds")
    parser.add_argument("--broadcast-loss", type=int, default=0, metavar="PERCENT", help="the loss that --soak adds")
    parser.add_argument("--impaired", action="store_true", help="time the move from a holder without a proxy or API server instead")
    arguments = parser.parse_args()
    if "FAILOVER_UNSHARED" not in os.environ:
        command = ["unshare", "--net", "--mount", sys.executable, "-B", *sys.argv]
        os.execvpe(command[0], command, os.environ | {"FAILOVER_UNSHARED": "1"})
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    create_lan()
    with tempfile.TemporaryDirectory() as directory, contextlib.closing(Bench(Path(directory))) as bench:
        server = bench.start_api()
        print("| Implementation | Addresses | Scenario | Result |\n| --- | --- | --- | --- |")
        if arguments.soak:
            soak(bench, arguments.soak, arguments.busy_loops, arguments.broadcast_loss)
        elif arguments.impaired:
            impaired(bench, arguments.trials)
        else:
            compare(bench, server, arguments.trials)


if __name__ == "__main__":
    main()
