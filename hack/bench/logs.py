#!/usr/bin/env python3
"""Measures how `logs` scales, and fails if ten times the input costs over twelve times the CPU, or more memory.

Usage: SCM_BINARY=path hack/bench/logs.py [LINES]    (default: 100000)

The lines are spread over four files, which `logs --object ADDRESS` merges: a plain log, journalctl's formats
short and json, and a CRI log in which every line is split. `--timeline` then draws a Service with a fixed number of
changes, and one that has all other lines, whose memory may grow. Another case reads the four logs as pods, from
a simulated API server on loopback. `--outages` reads a log in which 10,000 Services flap.
Each figure is the lowest of three runs, which alternate between the two sizes.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PODS = 101
QUIET_LINES = 200
SERVICES = 10_000
START = datetime(2026, 1, 1, tzinfo=UTC)
MAX_CPU_RATIO = 12
MEMORY_NOISE_MIB = 1
# The HTTP client's buffers grow up to a limit, which a short log does not reach.
RECEIVE_BUFFERS_MIB = 2
WRAPPERS: dict[str, Callable[[str], str]] = {
    "plain": lambda line: line,
    "short": lambda line: f"Jan 01 00:00:00 cp-1 service-controller-manager[812]: {line}",
    "json": lambda line: json.dumps({"_HOSTNAME": "cp-1", "_PID": "812", "MESSAGE": line}),
    "cri": lambda line: f"{START:%FT%TZ} stderr P {line[:100]}\n{START:%FT%TZ} stderr F {line[100:]}",
}
CASES = {
    "address": ["--object", "10.1.0.1:8080", "-o", "json"],
    "timeline, few changes": ["--object", "quiet", "--timeline"],
    "timeline, many changes": ["--object", "web", "--timeline"],
    "timeline, from a cluster": ["--object", "quiet", "--timeline", "--from-cluster"],
    "outages": ["--outages"],
}


def log_line(number: int) -> str:
    """The pods of a Service become ready one by one, then fail one by one, and so on."""
    pod, ready = f"web-{number % PODS}", number % PODS + 1
    place = f"at 10.1.0.{number % PODS} on node-a"
    if number // PODS % 2:
        ready = PODS - ready
        change = f'left="{pod} (not ready) {place}" transitions="{pod} (ready -> not ready) {place}"'
    else:
        change = f'joined="{pod} {place}" transitions="{pod} (not ready -> ready) {place}"'
    return (
        f'{START + timedelta(milliseconds=number):%FT%T.%fZ}  INFO wrote slices controller="endpointslice-controller" '
        f'namespace="shop" service="{"quiet" if number < QUIET_LINES else "web"}" trigger="pod {pod} changed" '
        f'decision="1 slice updated" endpoints="{ready} of {PODS} ready" {change} writes=1 '
        f'versions="{number}->{number + 1}" queued=87ms id={number:016x}'
    )


def outage_line(number: int) -> str:
    """All Services lose their only pod one by one, then recover one by one, and so on. A tenth lose it with its Node."""
    turn, service = divmod(number, SERVICES)
    pod, place = f"web-{service}-{turn // 2}", f"at 10.1.0.1 on node-{service % PODS}"
    if turn % 2:
        change = f'state="up" was="down" joined="{pod} {place}" transitions="{pod} (not ready -> ready) {place}"'
    else:
        reason = "not ready: OOMKilled" if service % 10 else "its Node is not ready"
        change = f'state="down" was="up" left="{pod} ({reason}) {place}" transitions="{pod} (ready -> not ready) {place}"'
    return (
        f'{START + timedelta(milliseconds=number):%FT%T.%fZ}  INFO wrote slices controller="endpointslice-controller" '
        f'namespace="shop" service="web-{service}" endpoints="{turn % 2} of 1 ready" {change} writes=1 '
        f'versions="{max(0, number - SERVICES + 1)}->{number + 1}" id={number:016x}\n'
    )


def write_logs(directory: Path, lines: int) -> None:
    directory.mkdir()
    with (directory / "outages").open("w") as log:
        log.writelines(map(outage_line, range(lines)))
    for first, (name, wrap) in enumerate(WRAPPERS.items()):
        with (directory / name).open("w") as log:
            log.writelines(wrap(log_line(number)) + "\n" for number in range(first, lines, len(WRAPPERS)))


def serve_logs(directory: Path) -> None:
    """Serves each log as that of a pod until the script exits, and writes a kubeconfig into the directory."""
    status = {"containerStatuses": [{"name": "service-controller-manager", "state": {"running": {}}}]}
    pods = [{"metadata": {"namespace": "kube-system", "name": name}, "status": status} for name in WRAPPERS]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            *_, parent, resource = self.path.split("?")[0].split("/")
            self.send_response_only(200)
            self.end_headers()
            if resource == "log" and parent in WRAPPERS:
                with (directory / parent).open("rb") as log:
                    shutil.copyfileobj(log, self.wfile)
            else:
                items = pods if resource == "pods" else []
                self.wfile.write(json.dumps({"apiVersion": "v1", "kind": "PodList", "items": items}).encode())

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    kubeconfig = {
        "current-context": "bench",
        "contexts": [{"name": "bench", "context": {"cluster": "bench"}}],
        "clusters": [{"name": "bench", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
    }
    (directory / "kubeconfig").write_text(json.dumps(kubeconfig))


def run(flags: list[str], directory: Path, lines: int) -> tuple[float, float]:
    """The CPU seconds and peak MiB of one run, whose output must be complete and in order."""
    with tempfile.TemporaryFile() as output:
        names = ["outages"] if "--outages" in flags else WRAPPERS
        files = [] if "--from-cluster" in flags else [str(directory / name) for name in names]
        command = [os.environ["SCM_BINARY"], "logs", f"--kubeconfig={directory}/kubeconfig", *flags, *files]
        child = subprocess.Popen(command, stdout=output)
        # ru_maxrss would include this script's memory from before the exec. A process that has exited has no VmHWM.
        peak = 0.0
        while found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{child.pid}/status").read_text()):
            peak = int(found[1]) / 1024
            time.sleep(0.005)
        _, status, usage = os.wait4(child.pid, 0)
        output.seek(0)
        if "--timeline" in flags:
            is_complete = b"web-1" in output.read()
        elif "--outages" in flags:
            is_complete = output.read().startswith(f"{min(lines, SERVICES)} Services were down".encode())
        else:
            is_complete = [int(json.loads(line)["fields"]["id"], 16) for line in output] == list(range(1, lines, PODS))
    if status != 0 or not is_complete:
        sys.exit(f"unexpected result of {flags} for {lines} lines, with status {status}")
    return usage.ru_utime + usage.ru_stime, peak


def measure(case: str, inputs: dict[int, Path]) -> None:
    """Prints the rows of one case. `inputs` has the directory for each number of lines."""
    rounds = [{lines: run(CASES[case], directory, lines) for lines, directory in inputs.items()} for _ in range(3)]
    figures = []
    for lines in inputs:
        cpu, peak = min(runs[lines][0] for runs in rounds), min(runs[lines][1] for runs in rounds)
        print(f"| {case} | {lines:,} | {cpu:.2f} s | {peak:.1f} MiB |")
        figures.append((cpu, peak))
    (small_cpu, small_peak), (large_cpu, large_peak) = figures
    print(f"| {case} | Ratio | {large_cpu / small_cpu:.1f} | {large_peak / small_peak:.2f} |")
    tolerance = MEMORY_NOISE_MIB + (RECEIVE_BUFFERS_MIB if "--from-cluster" in CASES[case] else 0)
    has_grown = large_peak > small_peak + tolerance and case != "timeline, many changes"
    if large_cpu > MAX_CPU_RATIO * small_cpu or has_grown:
        sys.exit(f"ten times the input took over {MAX_CPU_RATIO} times the CPU, or more memory")


def main() -> None:
    small = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
    print("| Case | Lines | CPU | Peak memory |\n| --- | --- | --- | --- |")
    with tempfile.TemporaryDirectory() as root:
        inputs = {lines: Path(root, str(lines)) for lines in (small, 10 * small)}
        for lines, directory in inputs.items():
            write_logs(directory, lines)
            serve_logs(directory)
        for case in CASES:
            measure(case, inputs)


if __name__ == "__main__":
    main()
