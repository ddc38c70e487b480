"""Idle clusters, for each executable in turns: idle.py CASE EXECUTABLE...

The cases are their CPU time (cpu) and the cost of APIs without requests (apis)."""

import collections
import os
import pathlib
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import servers
from support.harness import create, invoke, running

SHAPES = {"`hearth up`": (1, 1, 1), "3/2/2 nodes": (3, 2, 2)}
FUNCTIONS = 5
# An account has at most 600 HTTP APIs.
APIS, WARM_UP_APIS = 500, 50
# Leaders move to their preferred controllers after ten seconds.
SETTLE_S, SPAN_S = 12, 10


def idle_percent(cluster):
    time.sleep(SETTLE_S)
    before = load.cpu_us(load.family([cluster.process.pid]))
    time.sleep(SPAN_S)
    return 100 * load.cpu_since(before, load.family([cluster.process.pid])) / 1e6 / SPAN_S


def cpu(executables):
    for _ in range(int(os.environ.get("ROUNDS", 1))):
        for label, shape in SHAPES.items():
            for executable in executables:
                with running(*shape, executable=executable) as cluster:
                    yield f"{label}, empty", executable, idle_percent(cluster)
                    client = cluster.client()
                    for name in (f"idle-{number}" for number in range(FUNCTIONS)):
                        create(client, name, {"app.py": "def handler(event, context):\n    print(event)\n"})
                        assert "FunctionError" not in invoke(client, name)[0]
                    yield f"{label}, after invocations of {FUNCTIONS} functions", executable, idle_percent(cluster)


def table(title, executables, samples):
    rows = collections.defaultdict(lambda: collections.defaultdict(list))
    for row, executable, value in samples:
        rows[row][executable].append(value)
    print(f"\n| {title}: median (highest) | {' | '.join(executables)} |\n|---|{'---|' * len(executables)}")
    for row, values in rows.items():
        cells = (f"{statistics.median(one):.2f} ({max(one):.2f})" for one in values.values())
        print(f"| {row} | {' | '.join(cells)} |", flush=True)


def add(make, count):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(make, range(count)))


def memory_kb(cluster):
    statuses = (pathlib.Path(f"/proc/{pid}/status") for pid in {node["pid"] for node in cluster.info["nodes"]})
    return sum(int(re.search(r"RssAnon:\s+(\d+)", status.read_text())[1]) for status in statuses)


def apis(executables):
    for executable in executables:
        with running(*map(int, os.environ.get("SHAPE", "").split()), executable=executable) as cluster:
            arn = create(cluster.client(), "idle", {"app.py": "def handler(event, context): pass"})["FunctionArn"]
            http, rest = (cluster.client(service=one, retries=5) for one in ("apigatewayv2", "apigateway"))
            kinds = {
                "HTTP": lambda number: servers.http_api(http, f"idle-{number}", arn),
                "REST": lambda number: servers.rest_api(rest, f"idle-{number}", arn),
            }
            for make in kinds.values():
                add(make, WARM_UP_APIS)
            yield f"% of a core with {2 * WARM_UP_APIS} APIs", executable, idle_percent(cluster)
            for name, make in kinds.items():
                before = memory_kb(cluster)
                add(make, APIS)
                yield f"% of a core with {APIS} more {name} APIs (wanted: no more)", executable, idle_percent(cluster)
                yield f"kB for each {name} API (wanted: 20)", executable, (memory_kb(cluster) - before) / APIS


CASES = {"cpu": ("% of a core, all processes", cpu), "apis": ("APIs without requests", apis)}

if __name__ == "__main__":
    (title, samples), paths = CASES[sys.argv[1]], sys.argv[2:]
    table(title, paths, samples(paths))
