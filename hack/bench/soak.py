#!/usr/bin/env python3
"""Measures whether memory depends on history. Needs root, and runs in a private network namespace.

Objects are created and deleted ten at a time, while `run` with every controller and the web UI, the webhook, the proxy and the announcer
follow a lab. Each workload runs twice with new processes: with ever-new names, and with ten repeating names as the control. The table
shows how much each process's anonymous memory grows after a warm-up with the repeating names. Histories that are limited by time or
size, such as the lab's watch events, grow in both rows.

  nodes     a Node
  services  a namespace, a ServicePool, an admission request, a load balancer Service, and a pod with a named port
"""

import argparse
import contextlib
import http.client
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

Json = dict[str, Any]
Processes = dict[str, subprocess.Popen[bytes]]

LIVE = 10
LAB_PORT, WEBHOOK_PORT, RUN_PORT = 6443, 9443, 10270
TOKEN = "soak"
CORE = "/api/v1"
GROUP = "service-control-plane.io/v1alpha1"
OPTIONAL_CONTROLLERS = [
    "service-allocation", "ip-address-audit", "node-port-audit", "node-port-range", "service-pool", "load-balancer", "endpoint-health",
]  # fmt: skip
NETWORK = """link set lo up
link add lan type veth peer name peer
address add 192.0.2.1/24 dev lan
link set lan up
link set peer up
"""


class Server:
    """A connection to one of the processes that this script started."""

    def __init__(self, port: int) -> None:
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=60)

    def send(self, method: str, path: str, body: Json | None = None, tolerated: int = 0) -> Json | None:
        """Returns the response, or None if it has the tolerated status. Any other failure exits."""
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        self.connection.request(method, path, json.dumps(body) if body else None, headers)
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status == tolerated:
            return None
        if response.status >= 300:
            sys.exit(f"error: {method} {path}: {response.status} {text}")
        result: Json = json.loads(text)
        return result

    def follow(self, path: str) -> None:
        """Reads a stream in the background. The web UI has tables only while it has a viewer."""
        self.connection.request("GET", path, headers={"Authorization": f"Bearer {TOKEN}"})
        response = self.connection.getresponse()
        if response.status != 200:
            sys.exit(f"error: GET {path}: {response.status} {response.read().decode()}")

        def discard() -> None:
            with contextlib.suppress(OSError, http.client.HTTPException):  # The server exits first.
                while response.read1():
                    pass

        threading.Thread(target=discard, daemon=True).start()

    def create(self, path: str, body: Json) -> None:
        """Waits for the deletion of a predecessor with the same name, if there is one."""
        wait_for(f"a free name in {path}", lambda: self.send("POST", path, body, tolerated=409))

    def await_endpoint(self, namespace: str) -> None:
        path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
        wait_for(f"an endpoint in {namespace}", lambda: any(item.get("endpoints") for item in (self.send("GET", path) or {})["items"]))


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"error: timed out waiting for {what}")
        time.sleep(0.01)


def manifest(api_version: str, kind: str, name: str, labels: dict[str, str], **fields: Json) -> Json:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "labels": labels}, **fields}


def node(name: str) -> Json:
    labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": "a"}
    status = {"conditions": [{"type": "Ready", "status": "True"}], "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}
    return manifest("v1", "Node", name, labels, status=status)


def replace_nodes(lab: Server, _webhook: Server, numbers: Sequence[int]) -> None:
    for number in numbers:
        lab.create(f"{CORE}/nodes", node(f"node-{number}"))
    for number in numbers:
        lab.send("DELETE", f"{CORE}/nodes/node-{number}")


def create_service(lab: Server, webhook: Server, number: int) -> None:
    name = f"app-{number}"
    labels, namespace = {"app": name}, f"{CORE}/namespaces/{name}"
    lab.create(f"{CORE}/namespaces", manifest("v1", "Namespace", name, labels))
    pool = {"addresses": [f"10.96.{16 + number % LIVE}.0/24"], "serviceSelector": {"matchLabels": labels}}
    lab.create(f"/apis/{GROUP}/servicepools", manifest(GROUP, "ServicePool", name, labels, spec=pool))

    spec = {"type": "LoadBalancer", "selector": labels, "trafficDistribution": "PreferSameNode", "ports": [{"port": 80, "targetPort": "web"}]}
    service = manifest("v1", "Service", name, labels, spec=spec)
    # The lab calls no webhooks, so the request is sent here. It is a dry run, because its result is not stored.
    request = {"uid": name, "name": name, "namespace": name, "operation": "CREATE", "object": service, "dryRun": True}
    request["resource"] = {"group": "", "version": "v1", "resource": "services"}
    webhook.send("POST", "/mutate", {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request})
    lab.create(f"{namespace}/services", service)

    container = {"name": "app", "image": "app", "ports": [{"name": "web", "containerPort": 1024 + number % 64000}]}
    pod = manifest("v1", "Pod", name, labels, spec={"nodeName": "local", "containers": [container]})
    lab.create(f"{namespace}/pods", pod)
    address = f"10.244.{number // 250 % 256}.{number % 250 + 1}"
    pod["status"] = {"phase": "Running", "podIP": address, "conditions": [{"type": "Ready", "status": "True"}]}
    lab.send("PUT", f"{namespace}/pods/{name}/status", pod)


def replace_services(lab: Server, webhook: Server, numbers: Sequence[int]) -> None:
    names = [f"app-{number}" for number in numbers]
    for number in numbers:
        create_service(lab, webhook, number)
    for name in names:
        lab.await_endpoint(name)
    for name in names:
        lab.send("DELETE", f"{CORE}/namespaces/{name}/pods/{name}?gracePeriodSeconds=0")
        lab.send("DELETE", f"{CORE}/namespaces/{name}/services/{name}")
        lab.send("DELETE", f"{CORE}/namespaces/{name}")
        lab.send("DELETE", f"/apis/{GROUP}/servicepools/{name}")


WORKLOADS = {"nodes": replace_nodes, "services": replace_services}


@contextlib.contextmanager
def process(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as started:
        try:
            yield started
        finally:
            if started.poll() is not None:
                print(f"{log.name} exited:\n{log.read_text()[-2000:]}", file=sys.stderr)
            started.terminate()


def listens(port: int) -> bool:
    return bool(re.search(rf":{port:04X} 0+:0000 0A", Path("/proc/net/tcp").read_text()))


@contextlib.contextmanager
def components(binary: str) -> Iterator[Processes]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        kubeconfig = Path(directory, "kubeconfig")
        processes: Processes = {}

        def start(name: str, *flags: str) -> None:
            connection = f"--kubeconfig-out={kubeconfig}" if name == "lab" else f"--kubeconfig={kubeconfig}"
            processes[name] = stack.enter_context(process([binary, name, connection, *flags], Path(directory, name)))

        start("lab", "--controllers=garbage-collector-controller,namespace-controller", f"--secure-port={LAB_PORT}", f"--token={TOKEN}",
              "--event-ttl=1s", "--service-cluster-ip-range=10.96.0.0/16")  # fmt: skip
        wait_for("the lab", kubeconfig.exists)
        subprocess.run([binary, "install-crds", "--load-balancer", f"--kubeconfig={kubeconfig}"], check=True, stdout=subprocess.DEVNULL)
        lab = Server(LAB_PORT)
        lab.create(f"{CORE}/nodes", node("local"))
        pool = manifest(GROUP, "LoadBalancerPool", "lan", {}, spec={"addresses": ["192.0.2.128/26"]})
        lab.create(f"/apis/{GROUP}/loadbalancerpools", pool)

        controllers = ",".join(["*", *(f"{name}-controller" for name in OPTIONAL_CONTROLLERS)])
        start("run", f"--controllers={controllers}", "--health-check-cidrs=10.244.0.0/16", "--kube-api-qps=0", "--page",
              f"--secure-port={RUN_PORT}", "--bind-address=127.0.0.1")  # fmt: skip
        start("webhook", f"--webhook-port={WEBHOOK_PORT}", "--bind-address=127.0.0.1", "--shutdown-delay-duration=0s")
        start("proxy", "--proxy-mode=nftables", "--hostname-override=local", "--conntrack-max-per-core=0", "--cluster-cidr=10.244.0.0/16")
        start("announce", "--node-name=local")
        wait_for("run and the webhook", lambda: listens(RUN_PORT) and listens(WEBHOOK_PORT))
        Server(RUN_PORT).follow("/page/events")
        yield processes


def anonymous_kib(processes: Processes) -> list[int]:
    time.sleep(3)  # The watches catch up, and the allocator returns free pages.
    sizes = []
    for name, each in processes.items():
        found = each.poll() is None and re.search(r"Anonymous:\s*(\d+)", Path(f"/proc/{each.pid}/smaps_rollup").read_text())
        sizes.append(int(found[1]) if found else sys.exit(f"error: {name} exited"))
    return sizes


def measure(binary: str, workload: str, count: int, warm_up: int, has_new_names: bool) -> list[int]:
    with components(binary) as processes:

        def replace(objects: int, step: int) -> None:
            lab, webhook = Server(LAB_PORT), Server(WEBHOOK_PORT)
            for batch in range(1, objects // LIVE + 1):
                WORKLOADS[workload](lab, webhook, range(batch * step, batch * step + LIVE))

        replace(warm_up, step=0)
        before = anonymous_kib(processes)
        replace(count, step=LIVE if has_new_names else 0)
        return [after - size for size, after in zip(before, anonymous_kib(processes), strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--workload", choices=WORKLOADS, help="default: both")
    parser.add_argument("--count", type=int, default=10_000, help="replacements that are measured (default: %(default)s)")
    parser.add_argument("--warm-up", type=int, default=1_000, help="replacements before that (default: %(default)s)")
    args = parser.parse_args()
    # Python 3.11 has no os.unshare, so the script starts itself again.
    if not os.environ.get("SOAK_UNSHARED"):
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], {**os.environ, "SOAK_UNSHARED": "1"})
    subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)

    print(f"| Growth in KiB for {args.count:,} | Names | lab | run | webhook | proxy | announce |\n|{' --- |' * 7}")
    for workload in [args.workload] if args.workload else WORKLOADS:
        for names, has_new_names in [("repeating", False), ("new", True)]:
            growth = measure(args.binary, workload, args.count, args.warm_up, has_new_names)
            print(f"| {workload} | {names} | {' | '.join(f'{kib:+,}' for kib in growth)} |", flush=True)


if __name__ == "__main__":
    main()
