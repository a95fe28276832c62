#!/usr/bin/env python3
"""Measures how `logs` scales, and fails if ten times the input costs over twelve times the CPU, or more memory.

Usage: SCM_BINARY=path hack/bench/logs.py [LINES]    (default: 100000)

The lines are spread over four files, which `logs --object ADDRESS` merges: a plain log, journalctl's formats
short and json, and a CRI log in which every line is split. Each figure is the lowest of three runs.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

PODS = 101
START = datetime(2026, 1, 1, tzinfo=UTC)
MAX_CPU_RATIO = 12
MEMORY_NOISE_MIB = 1
WRAPPERS: dict[str, Callable[[str], str]] = {
    "plain": lambda line: line,
    "short": lambda line: f"Jan 01 00:00:00 cp-1 service-controller-manager[812]: {line}",
    "json": lambda line: json.dumps({"_HOSTNAME": "cp-1", "_PID": "812", "MESSAGE": line}),
    "cri": lambda line: f"{START:%FT%TZ} stderr P {line[:100]}\n{START:%FT%TZ} stderr F {line[100:]}",
}


def log_line(number: int) -> str:
    return (
        f'{START + timedelta(milliseconds=number):%FT%T.%fZ}  INFO wrote slices controller="endpointslice-controller" '
        f'namespace="shop" service="web" trigger="pod web-{number} not ready" decision="1 endpoint no longer ready" '
        f'left="web-{number} (not ready) at 10.1.0.{number % PODS} on node-a" writes=1 queued=87ms id={number:016x}'
    )


def run(files: list[Path], lines: int) -> tuple[float, float]:
    """The CPU seconds and peak MiB of one run, whose output must be complete and in order."""
    with tempfile.TemporaryFile() as output:
        command = [os.environ["SCM_BINARY"], "logs", "--object", "10.1.0.1:8080", "-o", "json", *map(str, files)]
        child = subprocess.Popen(command, stdout=output)
        # ru_maxrss would include this script's memory from before the exec. A process that has exited has no VmHWM.
        peak = 0.0
        while found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{child.pid}/status").read_text()):
            peak = int(found[1]) / 1024
            time.sleep(0.005)
        _, status, usage = os.wait4(child.pid, 0)
        output.seek(0)
        numbers = [int(json.loads(line)["fields"]["id"], 16) for line in output]
    if status != 0 or numbers != list(range(1, lines, PODS)):
        sys.exit(f"unexpected result: status {status}, and {len(numbers)} of {lines} lines")
    return usage.ru_utime + usage.ru_stime, peak


def measure(lines: int) -> tuple[float, float]:
    """Prints a row of the table, and returns its CPU seconds and peak MiB."""
    with tempfile.TemporaryDirectory() as directory:
        files = [Path(directory, name) for name in WRAPPERS]
        for first, file in enumerate(files):
            with file.open("w") as log:
                log.writelines(WRAPPERS[file.name](log_line(number)) + "\n" for number in range(first, lines, len(files)))
        runs = [run(files, lines) for _ in range(3)]
    cpu, peak = min(cpu for cpu, _ in runs), min(peak for _, peak in runs)
    print(f"| {lines:,} | {cpu:.2f} s | {peak:.1f} MiB |")
    return cpu, peak


def main() -> None:
    lines = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
    print("| Lines | CPU | Peak memory |\n| --- | --- | --- |")
    small_cpu, small_peak = measure(lines)
    large_cpu, large_peak = measure(10 * lines)
    print(f"| Ratio | {large_cpu / small_cpu:.1f} | {large_peak / small_peak:.2f} |")
    if large_cpu > MAX_CPU_RATIO * small_cpu or large_peak > small_peak + MEMORY_NOISE_MIB:
        sys.exit(f"ten times the input took over {MAX_CPU_RATIO} times the CPU, or more memory")


if __name__ == "__main__":
    main()
