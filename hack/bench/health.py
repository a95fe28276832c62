#!/usr/bin/env python3
"""Measures endpoint-health-controller against the lab, in a private network namespace. Needs root and kubectl.

Usage: hack/bench/health.py BINARY
"""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from pathlib import Path

SLICES, ENDPOINTS, IDLE_SECONDS, TRIALS = 500, 10, 30, 6
ANNOTATION = "service-control-plane.io/health-check"


def output(*command: str, stdin: str = "") -> str:
    return subprocess.run(command, input=stdin, check=True, text=True, capture_output=True).stdout


def endpoint_slice(name: str, addresses: list[str], **check: int) -> dict[str, object]:
    probe = json.dumps({"tcpSocket": {"port": 8080}, **check})
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}, "annotations": {ANNOTATION: probe}},
        "addressType": "IPv4",
        "ports": [{"port": 8080}],
        "endpoints": [{"addresses": [address]} for address in addresses],
    }


def serve(listener: socket.socket) -> None:
    while True:
        listener.accept()[0].close()


def cpu_seconds(pid: int) -> float:
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def versions() -> str:
    return output("kubectl", "get", "endpointslices,events", "-o", "jsonpath={.items[*].metadata.resourceVersion}")


def await_readiness(watch: Iterable[str], is_ready: bool) -> None:
    """Skips writes that leave the readiness as it is. An unset condition means ready."""
    if not any((line != "false\n") == is_ready for line in watch):
        sys.exit("error: the watch of the slice ended")


def measure_removal(verdict: str) -> float:
    """The longest time from the death of an endpoint until the watch shows it as not ready."""
    command = ["kubectl", "get", "endpointslice", "db", "--watch-only", "-o", r'jsonpath={.endpoints[0].conditions.ready}{"\n"}']
    times = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
        assert watch.stdout
        for _ in range(TRIALS):
            time.sleep(1 + random.random())
            output("nft", f"add rule ip bench input ip daddr 10.201.0.1 tcp dport 8080 {verdict}")
            died = time.monotonic()
            await_readiness(watch.stdout, is_ready=False)
            times.append(time.monotonic() - died)
            output("nft", "flush chain ip bench input")
            await_readiness(watch.stdout, is_ready=True)
        watch.terminate()
    return max(times)


def measure(pid: int) -> None:
    slices = [endpoint_slice("db", ["10.201.0.1", "10.201.0.2"], periodSeconds=1, failureThreshold=2)]
    for number in range(SLICES):
        addresses = [f"10.200.{host // 250}.{host % 250 + 1}" for host in range(number * ENDPOINTS, (number + 1) * ENDPOINTS)]
        slices.append(endpoint_slice(f"s{number}", addresses))
    output("kubectl", "create", "--validate=false", "-f", "-", stdin="\n".join(map(json.dumps, slices)))
    time.sleep(11)
    stored, cpu = versions(), cpu_seconds(pid)
    time.sleep(IDLE_SECONDS)
    share = (cpu_seconds(pid) - cpu) / IDLE_SECONDS
    print(f"{SLICES * ENDPOINTS} endpoints every 10 s: {share:.1%} of a core, {'no' if versions() == stored else 'SOME'} writes")
    for name, verdict in [("refuses connections", "reject with tcp reset"), ("drops packets", "drop")]:
        print(f"an endpoint that {name} leaves after at most {measure_removal(verdict):.2f} s (period 1 s, threshold 2)")


def main(binary: str) -> None:
    output("ip", "-batch", "-", stdin="link set lo up\nroute add local 10.200.0.0/15 dev lo src 127.0.0.1")
    output("nft", "add table ip bench; add chain ip bench input { type filter hook input priority 0; }")
    threading.Thread(target=serve, args=[socket.create_server(("", 8080), backlog=4096)], daemon=True).start()
    with tempfile.TemporaryDirectory() as directory:
        kubeconfig = Path(directory, "kubeconfig")
        os.environ.update(KUBECONFIG=str(kubeconfig), HOME=directory)
        lab = subprocess.Popen([binary, "lab", "--controllers=none", f"--kubeconfig-out={kubeconfig}"], stdout=subprocess.DEVNULL)
        while not kubeconfig.exists() and lab.poll() is None:
            time.sleep(0.1)
        flags = ["--controllers=endpoint-health-controller", "--leader-elect=false", "--health-check-cidrs=10.200.0.0/15"]
        controller = subprocess.Popen([binary, "run", *flags], stderr=subprocess.DEVNULL)
        try:
            measure(controller.pid)
        finally:
            for process in [controller, lab]:
                process.terminate()
                process.wait()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--unshared", path]:
            main(path)
        case [path] if not path.startswith("-"):
            os.execvp("unshare", ["unshare", "--net", sys.executable, __file__, "--unshared", path])
        case _:
            sys.exit(__doc__)
