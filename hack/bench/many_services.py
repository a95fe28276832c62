#!/usr/bin/env python3
"""Measures three waits on a lab with many Services, each of which has an EndpointSlice.

Usage: hack/bench/many_services.py BINARY...

The first is the time until the first viewer of `run --page` has all rows. The second is that of `check` on kubectl's YAML dump of the
Services, next to `kubectl label --local`. The third is that of the first binary's `ranges --export`, next to `ranges`. The programs take
turns, and the first binary also serves the lab. SERVICES (default 5000) and RUNS (default 9) set the size and the number of runs, whose
medians are printed.
"""

import http.client
import json
import os
import re
import resource
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

SERVICES = int(os.environ.get("SERVICES", "5000"))
RUNS = int(os.environ.get("RUNS", "9"))
TOKEN = "many-services-token"
HEADERS = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}


@contextmanager
def running(command: list[str], log: Path, pattern: str) -> Iterator[tuple[int, int]]:
    """Runs a server, and yields its process ID and the port that `pattern` finds in its output."""
    with log.open("w") as file, subprocess.Popen([*command, "--secure-port=0"], stdout=file, stderr=file) as process:
        try:
            while not (found := re.search(pattern, log.read_text())):
                if process.poll() is not None:
                    sys.exit(log.read_text())
                time.sleep(0.05)
            yield process.pid, int(found[1])
        finally:
            process.terminate()


def connect(port: int) -> http.client.HTTPSConnection:
    return http.client.HTTPSConnection("127.0.0.1", port, context=ssl._create_unverified_context())


def send(connection: http.client.HTTPSConnection, path: str, body: object = None) -> http.client.HTTPResponse:
    connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, HEADERS)
    response = connection.getresponse()
    if response.status >= 300:
        sys.exit(f"{path}: {response.read().decode()}")
    return response


def populate(port: int) -> None:
    lab = connect(port)
    for number in range(SERVICES):
        name = f"service-{number}"
        spec = {"type": "ClusterIP" if number % 8 else "NodePort", "ports": [{"port": 80}], "selector": {"app": name}}
        send(lab, "/api/v1/namespaces/default/services", {"metadata": {"name": name, "labels": {"app": name}}, "spec": spec}).read()
        addresses = [f"10.{1 + number // 250}.{number % 250}.{host}" for host in range(1, 4)]
        endpoints = [{"addresses": [address], "conditions": {"ready": True}, "zone": "a"} for address in addresses]
        metadata = {"name": f"{name}-x", "labels": {"kubernetes.io/service-name": name}}
        body = {"metadata": metadata, "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints}
        send(lab, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", body).read()


def cpu_of(pid: int) -> float:
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def first_viewer(binary: str, directory: Path) -> tuple[float, float]:
    """Like a browser, loads the rows after each event `anew`, until no kind is still being read."""
    command = [binary, "run", "--page", "--controllers=none", "--leader-elect=false", f"--kubeconfig={directory}/kubeconfig"]
    with running(command, directory / "run.log", r"url=https://[\d.]+:(\d+)/page/") as (pid, port):
        time.sleep(1)
        start, cpu, rows = time.monotonic(), cpu_of(pid), connect(port)
        for line in send(connect(port), "/page/events"):
            if line.startswith(b"event: anew") and b'"reading"' not in send(rows, "/page/data").read()[:2000]:
                break
        return time.monotonic() - start, cpu_of(pid) - cpu


def timed(command: list[str]) -> tuple[float, float]:
    start, before = time.monotonic(), resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.monotonic() - start, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def compare(title: str, programs: dict[str, Callable[[], tuple[float, float]]]) -> None:
    runs = [{name: measure() for name, measure in programs.items()} for _ in range(RUNS)]
    print(f"| {title} | Time | CPU |\n| --- | --- | --- |")
    for name in programs:
        seconds, cpu = (statistics.median(run[name][column] for run in runs) for column in (0, 1))
        print(f"| {name} | {seconds:.3f} s | {cpu:.3f} s |")
    print(flush=True)


def main(binaries: list[str]) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        kubeconfig, dump = directory / "kubeconfig", directory / "dump.yaml"
        lab = [binaries[0], "lab", "--controllers=none", f"--token={TOKEN}", f"--kubeconfig-out={kubeconfig}"]
        with running(lab, directory / "lab.log", r"listens on https://[\d.]+:(\d+)\.") as (_, port):
            populate(port)
            dump.write_bytes(subprocess.check_output(["kubectl", f"--kubeconfig={kubeconfig}", "get", "services", "-A", "-oyaml"]))
            compare("First viewer", {binary: partial(first_viewer, binary, directory) for binary in binaries})
            ranges = [binaries[0], "ranges", f"--kubeconfig={kubeconfig}"]
            compare("Ranges", {"ranges": partial(timed, ranges), "ranges --export": partial(timed, [*ranges, "--export"])})
        commands = {binary: [binary, "check", "-A", "-f", str(dump)] for binary in binaries}
        commands["kubectl label --local"] = ["kubectl", "label", "--local", "-f", str(dump), "a=b", "-oname"]
        compare("YAML dump", {name: partial(timed, command) for name, command in commands.items()})


if __name__ == "__main__":
    main(sys.argv[1:] or sys.exit(__doc__))
