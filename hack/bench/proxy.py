"""Measures one proxy at one size and prints a table row. proxy.sh runs it in an empty network namespace.

CPU and memory include child processes, because kube-proxy runs nft. "Repair" is the wall time from `nft flush ruleset` until the
last Service accepts a connection. Repair and restart are not measured for kube-proxy. "Kernel" is how much the whole machine's
kernel memory grows with the first sync, so it needs an otherwise idle machine.
"""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

from proxy_api import NODE_IP, Api, cluster_ip

POD_CIDR = "10.128.0.0/9"
CLIENT_IP = "10.255.0.1"
SYNCED = re.compile(r'the rules are in the kernel|SyncProxyRules complete" ipFamily="IPv4"')


def setting(name: str, default: int) -> int:
    return int(os.environ.get(name, default))


def memory_kib(pid: str, field: str) -> int:
    found = re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) if found else 0


def kernel_mib() -> float:
    """The kinds of kernel memory in which nftables keeps its objects."""
    time.sleep(3)  # The kernel frees transactions and the previous run's namespace in the background.
    sizes = re.findall(r"^(?:SUnreclaim|VmallocUsed|Percpu):\s*(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE)
    return sum(map(int, sizes)) / 1024


class Proxy:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self.log, self.peak_kib = process, log, 0

    def cpu_seconds(self) -> float:
        proc = Path(f"/proc/{self.process.pid}")
        children = sum(map(int, (proc / "stat").read_text().rsplit(") ", 1)[1].split()[13:15])) / os.sysconf("SC_CLK_TCK")
        # The process's CPU clock, as clock_getcpuclockid(3) numbers it. /proc has only 10 ms ticks.
        return time.clock_gettime(~self.process.pid << 3 | 2) + children

    def sample_memory(self) -> None:
        pid = str(self.process.pid)
        with contextlib.suppress(OSError):  # A child can exit in between.
            children = [child for task in Path(f"/proc/{pid}/task").iterdir() for child in (task / "children").read_text().split()]
            # Until it executes nft, a child shares its parent's memory.
            tools = [child for child in children if Path(f"/proc/{child}/comm").read_text() == "nft\n"]
            self.peak_kib = max(self.peak_kib, sum(memory_kib(each, "VmRSS") for each in [pid, *tools]))
        self.peak_kib = max(self.peak_kib, memory_kib(pid, "VmHWM"))

    def wait(self, done: Callable[[], bool], interval: float = 0.02) -> None:
        deadline = time.monotonic() + 1800
        while not done():
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"the proxy exited or timed out:\n{self.log.read_text()[-4000:]}")
            self.sample_memory()
            time.sleep(interval)
        self.sample_memory()


def own_flags(name: str) -> list[str]:
    """The flags for a layout, for `ipvs`, or for `ipvs-SCHEDULER`."""
    mode, _, scheduler = name.partition("-")
    return ["--proxy-mode=ipvs", f"--ipvs-scheduler={scheduler or 'rr'}"] if mode == "ipvs" else [f"--rule-layout={name}"]


@contextlib.contextmanager
def synced_proxy(name: str, api: Api) -> Iterator[Proxy]:
    with tempfile.TemporaryDirectory() as work:
        kubeconfig, log = Path(work, "kubeconfig"), Path(work, "log")
        kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "c", "users": [{"name": "u", "user": {}}],
            "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{api.server_port}"}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}]}))
        if name == "upstream":
            command = [os.environ["KUBE_PROXY_BINARY"], "-v=2"]
        else:
            command = [os.environ["SCM_BINARY"], "proxy", *own_flags(name)]
        if not name.startswith("ipvs"):
            command.append("--proxy-mode=nftables")
        command += ["--conntrack-max-per-core=0", "--hostname-override=node-0", f"--kubeconfig={kubeconfig}",
                    f"--cluster-cidr={POD_CIDR}"]
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
            try:
                proxy = Proxy(process, log)
                proxy.wait(lambda: bool(SYNCED.search(log.read_text())))
                yield proxy
            finally:
                process.kill()


def programmed_changes() -> int:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open("http://127.0.0.1:10249/metrics") as response:
        return max(map(int, re.findall(rb"network_programming_duration_seconds_count\S* (\d+)", response.read())), default=0)


def change_cpu_seconds(proxy: Proxy, api: Api, services: int) -> float:
    """Makes endpoints unready, then ready again."""
    flips, rate = setting("FLIPS", 500), setting("RATE", 50)
    proxy.wait(lambda: bool(api.watchers))
    before, start = proxy.cpu_seconds(), time.monotonic()
    for i in range(flips):
        time.sleep(max(0, start + i / rate - time.monotonic()))
        api.flip(i % min(services, (flips + 1) // 2))
    time.sleep(0.1)
    proxy.wait(lambda: programmed_changes() >= flips, interval=1)
    return (proxy.cpu_seconds() - before) / flips


def accepts_connection(listener: socket.socket, service: int) -> bool:
    with socket.socket() as client:
        client.settimeout(0.02)
        if client.connect_ex((cluster_ip(service), 80)):
            return False
        listener.accept()[0].close()
        return True


def main(name: str, services: int) -> None:
    if subprocess.check_output(["ip", "link", "show", "up"]).strip():
        sys.exit("this script flushes the ruleset and needs an empty network namespace; run proxy.sh")
    # All pod addresses are local, so one listener is every endpoint.
    for command in ["link set lo up", f"address add {NODE_IP} dev lo", f"address add {CLIENT_IP}/9 dev lo",
                    f"route add 10.96.0.0/12 dev lo src {CLIENT_IP}"]:
        subprocess.run(["ip", *command.split()], check=True)
    listener = socket.create_server(("", 8080))
    api = Api(services, setting("ENDPOINTS", 10), setting("AFFINITY_EVERY", 0))
    threading.Thread(target=api.serve_forever, daemon=True).start()
    repair = restart = "-"
    kernel_before = kernel_mib()
    with synced_proxy(name, api) as proxy:
        start = proxy.cpu_seconds()
        kernel = kernel_mib() - kernel_before
        change = change_cpu_seconds(proxy, api, services)
        peak = proxy.peak_kib / 1024
        if name != "upstream":
            subprocess.run(["nft", "flush ruleset"], check=True)
            flushed = time.monotonic()
            proxy.wait(lambda: accepts_connection(listener, services - 1), interval=0)
            repair = f"{time.monotonic() - flushed:.2f}"
    if name != "upstream":
        with synced_proxy(name, api) as proxy:
            restart = f"{proxy.cpu_seconds():.2f}"
    label = "kube-proxy" if name == "upstream" else f"`{' '.join(own_flags(name))}`"
    print(f"| {label} | {services:,} | {start:.2f} | {change * 1e3:.2f} | {peak:.0f} | {kernel:.1f} "
          f"| {repair} | {restart} |")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
