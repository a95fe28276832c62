#!/usr/bin/env python3
"""Compares `check -A` with one `explain` on generated dumps.

Usage: SCM_BINARY=path hack/bench/check.py [SERVICES...]

Each Service has ten pods, an EndpointSlice and an Endpoints object, and one selector in a hundred is wrong.
NAMESPACES (default 100) sets how many namespaces they are spread over, and FORMAT is json (default) or yaml,
as kubectl prints them. Prints CPU seconds and peak memory. A second input has manifests of a tenth as many teams,
each with a ServicePool, a LoadBalancerPool and a LoadBalancer Service.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from explain import FORMATS, facts, node, pod

NAMESPACES = int(os.environ.get("NAMESPACES", "100"))
FORMAT = FORMATS[os.environ.get("FORMAT", "json")]
PODS = 10


def application(number: int) -> Iterator[dict[str, Any]]:
    """The objects of one Service, pods first."""
    name, namespace = f"web-{number:03}", f"team-{number % NAMESPACES}"
    addresses, endpoints = [], []
    for index in range(number * PODS, (number + 1) * PODS):
        own = facts(index, number)
        body = pod(own, True, True)
        body["metadata"]["namespace"] = namespace
        yield body
        target = {"kind": "Pod", "namespace": namespace, "name": own["name"], "uid": own["uid"]}
        common = {"nodeName": own["node"], "targetRef": target}
        conditions = {"ready": True, "serving": True, "terminating": False}
        addresses.append({"ip": own["ip"], **common})
        endpoints.append({"addresses": [own["ip"]], "conditions": conditions, "zone": f"zone-{index % 50 % 3}", **common})
    meta = {"name": name, "namespace": namespace, "uid": f"uid-{number}", "resourceVersion": "1"}
    address = f"10.96.{number >> 8}.{number & 255}"
    ports = [{"name": "http", "port": 8080, "protocol": "TCP"}]
    selector = {"app": name, "tier": "back" if number % 100 == 99 else "front"}
    spec = {"clusterIP": address, "clusterIPs": [address], "selector": selector, "ports": ports}
    yield {"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec}
    yield {
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {**meta, "labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}},
        "subsets": [{"addresses": addresses, "ports": ports}],
    }
    labels = {
        "kubernetes.io/service-name": name,
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
    }
    owner = {"apiVersion": "v1", "kind": "Service", "name": name, "uid": meta["uid"], "controller": True}
    yield {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {**meta, "labels": labels, "ownerReferences": [owner]},
        "addressType": "IPv4",
        "endpoints": endpoints,
        "ports": ports,
    }


def team(number: int) -> Iterator[dict[str, Any]]:
    """The manifests of one team."""
    name = f"team-{number}"
    own = {"apiVersion": "service-control-plane.io/v1alpha1", "metadata": {"name": name}}
    selector = {"namespaceSelector": {"matchLabels": {"team": name}}}
    subnet = f"{number >> 4}.{(number & 15) << 4}/28"
    yield {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"team": name}}}
    yield {**own, "kind": "ServicePool", "spec": {**selector, "addresses": [f"10.97.{subnet}"]}}
    yield {**own, "kind": "LoadBalancerPool", "spec": {**selector, "addresses": [f"172.16.{subnet}"]}}
    spec = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False, "ports": [{"port": 80}]}
    yield {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": name}, "spec": spec}


def measure_pools(teams: int) -> None:
    with tempfile.NamedTemporaryFile("w") as manifests:
        manifests.writelines(json.dumps(item) + "\n" for number in range(teams) for item in team(number))
        manifests.flush()
        check, peak, report = measure(["check", "-A", "-f", manifests.name])
    if report["services"] != teams:
        sys.exit(f"unexpected result: {report['services']} Services of {teams} teams")
    print(f"{teams} pools of each kind: check {check:.2f} s, {peak:.0f} MiB")


def measure(arguments: list[str]) -> tuple[float, float, Any]:
    """CPU seconds, peak MiB and the output of a command."""
    with tempfile.TemporaryFile() as output:
        child = subprocess.Popen([os.environ["SCM_BINARY"], *arguments, "-o", "json"], stdout=output)
        _, _, usage = os.wait4(child.pid, 0)
        output.seek(0)
        return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, json.load(output)


def main() -> None:
    for services in map(int, sys.argv[1:] or ["2500", "5000", "10000"]):
        with tempfile.NamedTemporaryFile("w") as dump:
            dump.write(FORMAT["head"])
            for number in range(services):
                dump.writelines(FORMAT["item"](item) + FORMAT["between"] for item in application(number))
            dump.write(FORMAT["between"].join(FORMAT["item"](node(number)) for number in range(50)) + FORMAT["tail"])
            dump.flush()
            explain, _, _ = measure(["explain", "svc", "team-0/web-000", "--dump", dump.name])
            check, peak, report = measure(["check", "-A", "-f", dump.name])
        problems = sum(finding["severity"] == "Problem" for finding in report["findings"])
        if (report["services"], problems) != (services, services // 100):
            sys.exit(f"unexpected result: {problems} problems in {report['services']} Services")
        print(f"{services} Services: explain {explain:.2f} s, check {check:.2f} s ({check / explain:.2f}x), {peak:.0f} MiB")
        measure_pools(services // 10)


if __name__ == "__main__":
    main()
