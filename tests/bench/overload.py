"""Ten times the load that a cluster can serve, and the time until it has recovered: overload.py [SECONDS]."""

import collections
import pathlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import report
import servers
from support.harness import create

SLEEPER = {"app.py": "import time\ndef handler(event, context):\n    time.sleep(0.1)\n    return event\n"}
# The number of sandboxes that fit into the worker's memory without overcommit, which limits the capacity.
SANDBOXES = 16
BURST_SECONDS = int(sys.argv[1]) if sys.argv[1:] else 60
# Clients hang up after this time.
TIMEOUT_SECONDS = 2
# A recovered cluster responds successfully to every request within this time.
RECOVERED_LATENCY_NS = 400e6

with servers.Servers() as started, ThreadPoolExecutor(1) as pool:
    cluster = started.cluster(memory_mib=SANDBOXES * 128, options="[worker]\nmemory_overcommit = 1.0\n")
    create(cluster.client(), "over", SLEEPER, MemorySize=128, Timeout=90)
    server = servers.gateway(cluster, servers.invocation(cluster.info["endpoint"], "over", servers.root_keys(cluster)))
    requests = [server.request(b"{}")]
    # The first round starts the sandboxes.
    closed = [load.closed(server, requests, SANDBOXES, seconds) for seconds in (6, 10)][-1]
    assert not closed["refused"], "requests failed at the capacity"
    capacity = closed["rate"]
    burst = pool.submit(load.opened, requests, round(capacity * 10), BURST_SECONDS, TIMEOUT_SECONDS)
    # The burst ends with its last request. Those that still wait then are part of the load to recover from.
    time.sleep(BURST_SECONDS)
    after_rate = round(capacity * 0.8)
    after = load.decoded(load.opened(requests, after_rate, 10, TIMEOUT_SECONDS))
    latencies = collections.defaultdict(list)
    for result in load.decoded(burst.result()):
        latencies[result["code"]].append(result["latency"] / 1e6)

at = lambda all, share: f"{sorted(all)[int((len(all) - 1) * share)]:.1f}"
rows = [[str(code or "no response"), f"{len(all):,}", at(all, 0.5), at(all, 0.99)] for code, all in latencies.items()]
print(report.table(["status in the burst", "requests", "p50, ms", "p99, ms"], sorted(rows)))
share = len(latencies[200]) / BURST_SECONDS / capacity
bad = [result["seq"] for result in after if result["code"] != 200 or result["latency"] > RECOVERED_LATENCY_NS]
recovery = (max(bad, default=-1) + 1) / after_rate
print(f"\nGoodput: {share:.1%} of the capacity of {capacity:.1f} requests a second. Recovered after {recovery:.2f} s.")
assert share <= 1.2, "the reference was not the capacity, so the goodput says nothing"
