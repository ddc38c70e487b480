"""The p99 of one account, alone and while another floods invocations, queues, logs and the store. Fails if it more than
doubles, or on any error: neighbor.py [CONTROLLERS WORKERS GATEWAYS]. FLOOD_SECONDS is the length of each phase."""

import multiprocessing
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import report
from support.accounts import Flood, create_account, workload
from support.harness import running

SECONDS = int(os.environ.get("FLOOD_SECONDS", 30))
RATIO_MAX = 2


def p99s(calls, seconds):
    latencies, end = {name: [] for name in calls}, time.monotonic() + seconds
    while time.monotonic() < end:
        for name, call in calls.items():
            start = time.perf_counter()
            call()
            latencies[name].append((time.perf_counter() - start) * 1000)
    return {name: sorted(all)[int((len(all) - 1) * 0.99)] for name, all in latencies.items()}


def flood(account, started, stopping):
    # The flooding client has its own process and the lowest priority, as if it ran on another machine.
    os.nice(19)
    with Flood(workload(account, 100_000), 8):
        started.set()
        stopping.wait()


with running(*map(int, sys.argv[1:])) as cluster:
    quiet = workload(create_account(cluster, "quiet"), 100)
    alone = [p99s(quiet, seconds) for seconds in (2, SECONDS)][-1]
    processes = multiprocessing.get_context("fork")
    started, stopping = processes.Event(), processes.Event()
    noisy = create_account(cluster, "noisy", "--concurrency", 4)
    flooding = processes.Process(target=flood, args=(noisy, started, stopping))
    flooding.start()
    try:
        assert started.wait(60), "the flood did not start"
        beside = p99s(quiet, SECONDS)
    finally:
        stopping.set()
        flooding.join()

rows = [[name, f"{alone[name]:.1f}", f"{beside[name]:.1f}", f"{beside[name] / alone[name]:.2f}"] for name in quiet]
print(report.table(["request", "p99 alone, ms", "p99 beside the flood, ms", "ratio"], rows))
assert all(beside[name] <= RATIO_MAX * alone[name] for name in quiet), f"a ratio of at most {RATIO_MAX} is promised"
