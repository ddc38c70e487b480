"""Functions with shared sandboxes, beside the same ones without: sharing.py EXECUTABLE

Each cell gets a new cluster with default options. docs/internals/benchmarks.md explains the rows."""

import dataclasses
import os
import pathlib
import re
import signal
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import measure
import report
import scale
import sdk_starts
import servers
import step
from open_loop import Target, failures, send, worker_total

CONCURRENT = 1_000
NODE = sdk_starts.Row("Node.js with the SDK", None, "nodejs22.x", {"app.mjs": scale.NODE_SDK}, memory_mib=2048)
JAVA = sdk_starts.Row(
    "Java with the SDK", None, sdk_starts.JAVA, {}, sdk_starts.build_java_classes, "Sleep::handleRequest", 2048
)
PYTHON = sdk_starts.Row("Python with boto3", None, "python3.11", {"app.py": scale.PYTHON_SDK}, memory_mib=2048)
ECHO = dataclasses.replace(NODE, sources={"app.mjs": "export const handler = async (event) => event;"})


def memory_mib(cluster):
    """The memory of all processes of the cluster, with shared pages counted once."""
    total = 0
    for pid in load.family([cluster.process.pid]):
        try:
            total += int(re.search(r"^Pss:\s+(\d+)", pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text(), re.M)[1])
        except OSError, TypeError:
            continue
    return total / 1024


def concurrency(cluster, function):
    """The calls arrive within 10 s, and each waits for 30 s."""
    target, peak = Target(cluster, sdk_starts.deploy(cluster.client(), function)), []
    names = ("invocations_in_flight", "sandboxes")
    timer = threading.Timer(
        25, lambda: peak.extend([*(worker_total(cluster, name) for name in names), memory_mib(cluster)])
    )
    timer.start()
    calls = send(target.calls((10 * index / CONCURRENT for index in range(CONCURRENT)), ms=30_000), 70)
    timer.join()
    text = "{:,} at once in {} sandboxes, {:,.0f} MB with the cluster; {} rejected, {} failed"
    return True, text.format(*peak, *failures(calls))


def closed_loop(connections, event):
    def measure_rate(cluster, function):
        name = sdk_starts.deploy(cluster.client(), function)
        server = servers.gateway(
            cluster, servers.invocation(cluster.info["endpoint"], name, servers.root_keys(cluster))
        )
        requests = [server.request(event)]
        load.closed(server, requests, connections, 15)
        time.sleep(1)
        seen = measure.medians([load.closed(server, requests, connections, 3) for _ in range(measure.round_count(3))])
        rate = seen["rate"] * (1 - seen["refused"])
        return True, f"{rate:,.0f}/s, {seen['cpu']:,.0f} us of CPU each, {seen['refused']:.1%} rejected"

    return measure_rate


def from_zero(cluster, function):
    return step.Step(function)(cluster)


ROWS = [
    (f"{CONCURRENT:,} concurrent invocations", NODE, concurrency),
    *(("0 to 500/s of 100 ms", function, from_zero) for function in (NODE, JAVA, PYTHON)),
    ("200 connections, 100 ms", NODE, closed_loop(200, b'{"ms": 100}')),
    ("32 connections, no waiting", dataclasses.replace(ECHO, title="Node.js"), closed_loop(32, b"{}")),
]


def main(executable):
    signal.signal(signal.SIGALRM, scale.on_alarm)
    print(report.table(["load", "sandboxes", "result"], []), flush=True)
    for load_title, function, measure_cell in ROWS:
        for mode in ("one slot", "shared"):
            title = f"{function.title}, {load_title}"
            if re.search(os.environ.get("ROWS", ""), f"{title}, {mode}"):
                variant = dataclasses.replace(function, is_shared=mode == "shared")
                row = scale.Row(title, "", lambda cluster, run=measure_cell, one=variant: run(cluster, one))
                print(f"| {title} | {mode} | {scale.run(row, executable)[1]} |", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
