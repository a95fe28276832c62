#!/usr/bin/env python3
"""Measures what --withdraw-unreachable-nodes costs with 500 and with 5,000 Nodes. Needs root, and runs in a private network namespace.

Usage: SCM_BINARY=path hack/bench/silent_nodes.py

Each simulated Node renews its Lease on a lab every 10 s, and one listener stands for all kubelets. The controllers run twice at the same
time, with and without the flag. The kernel's work for both ends of a check counts as that of the controllers.
"""

import contextlib
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from soak import CORE, LAB_PORT, TOKEN, Json, Server, listens, manifest, node, process, wait_for

KUBELET_PORT = 10250
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
RENEWAL_SECONDS = 10
WARM_UP_ROUNDS, MEASURED_ROUNDS = 1, 3
NETWORK = "link set lo up\nroute add local 10.1.0.0/16 dev lo\n"


def create_node(lab: Server, number: int) -> Json:
    """Returns the Node's Lease."""
    name = f"node-{number}"
    new = node(name)
    new["status"]["addresses"][0]["address"] = f"10.1.{number // 250}.{number % 250 + 1}"
    new["status"]["daemonEndpoints"] = {"kubeletEndpoint": {"Port": KUBELET_PORT}}
    uid = (lab.send("POST", f"{CORE}/nodes", new) or {})["metadata"]["uid"]
    lease = manifest("coordination.k8s.io/v1", "Lease", name, {}, spec={"holderIdentity": name, "leaseDurationSeconds": 40})
    lease["metadata"]["ownerReferences"] = [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}]
    return lab.send("POST", LEASES, lease) or {}


def renew(lab: Server, leases: list[Json], rounds: int) -> None:
    start = time.monotonic()
    for turn in range(rounds * len(leases)):
        time.sleep(max(0, start + turn * RENEWAL_SECONDS / len(leases) - time.monotonic()))
        lease = leases[turn % len(leases)]
        lease["spec"]["renewTime"] = f"{datetime.now(UTC):%FT%T.%fZ}"
        lease.update(lab.send("PUT", f"{LEASES}/{lease['metadata']['name']}", lease) or {})
    if time.monotonic() - start > 1.05 * rounds * RENEWAL_SECONDS:
        sys.exit("error: the renewals fell behind; use a release build on an idle machine")


def cpu_seconds(pid: int) -> float:
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def peak_mib(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def connections_opened() -> int:
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith("Tcp:"))
    return int(values[names.index("ActiveOpens")])


def measure(binary: str, nodes: int) -> None:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        kubeconfig = Path(directory, "kubeconfig")
        flags = [f"--kubeconfig-out={kubeconfig}", "--controllers=none", f"--secure-port={LAB_PORT}", f"--token={TOKEN}"]
        stack.enter_context(process([binary, "lab", *flags], Path(directory, "lab")))
        wait_for("the lab", lambda: kubeconfig.exists() and listens(LAB_PORT))
        lab = Server(LAB_PORT)
        leases = [create_node(lab, number) for number in range(nodes)]
        run = [binary, "run", f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        log = Path(directory, "with")
        pids = [
            stack.enter_context(process(run, Path(directory, "without"))).pid,
            stack.enter_context(process([*run, "--withdraw-unreachable-nodes"], log)).pid,
        ]
        renew(lab, leases, WARM_UP_ROUNDS)
        start, opened, before = time.monotonic(), connections_opened(), [cpu_seconds(pid) for pid in pids]
        renew(lab, leases, MEASURED_ROUNDS)
        seconds, checks = time.monotonic() - start, connections_opened() - opened
        if checks < 0.95 * MEASURED_ROUNDS * nodes or "WARN" in log.read_text():
            sys.exit(f"error: expected a check after each renewal and no warning, but got {checks} checks:\n{log.read_text()[-2000:]}")
        cpu = [f"{(cpu_seconds(pid) - used) / seconds:.1%}" for pid, used in zip(pids, before, strict=True)]
        print(f"| {nodes:,} | {' | '.join(cpu)} | {' | '.join(f'{peak_mib(pid):.1f} MiB' for pid in pids)} |", flush=True)


def main() -> None:
    # Python 3.11 has no os.unshare, so the script starts itself again.
    if not os.environ.get("SILENT_NODES_UNSHARED"):
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], {**os.environ, "SILENT_NODES_UNSHARED": "1"})
    subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)
    print(f"| Nodes | Share of a core without the flag | With it | Peak memory without the flag | With it |\n|{' --- |' * 5}")
    with socket.create_server(("", KUBELET_PORT), backlog=4096):
        for nodes in (500, 5000):
            measure(os.environ["SCM_BINARY"], nodes)


if __name__ == "__main__":
    main()
