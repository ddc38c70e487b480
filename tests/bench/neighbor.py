"""The p99 of one account, alone and while another floods invocations, queues, logs and the store, with and without a quota
for its request rate. Fails only if a request of the first account fails.

neighbor.py [CONTROLLERS WORKERS GATEWAYS]. FLOOD_SECONDS is the total length of each phase, and FLOOD_RATE is the quota."""

import collections
import contextlib
import multiprocessing
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import report
from support.accounts import Flood, accounts, create_account, workload
from support.harness import running

SECONDS = int(os.environ.get("FLOOD_SECONDS", 30))
RATE = int(os.environ.get("FLOOD_RATE", 100))
ROUNDS = 3


def measure(calls, seconds, latencies):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for name, call in calls.items():
            start = time.perf_counter()
            call()
            latencies[name].append((time.perf_counter() - start) * 1000)


def p99(latencies):
    return sorted(latencies)[int((len(latencies) - 1) * 0.99)]


def flood(account, commands):
    # The flooding client has its own process and the lowest priority, as if it ran on another machine.
    os.nice(19)
    calls = workload(account, 100_000)
    commands.send("ready")
    while commands.recv():
        with Flood(calls, 8):
            commands.send("started")
            commands.recv()
        commands.send("stopped")


@contextlib.contextmanager
def flooding(commands):
    commands.send("start")
    commands.recv()
    yield
    commands.send("stop")
    commands.recv()


with running(*map(int, sys.argv[1:])) as cluster:
    quiet = workload(create_account(cluster, "quiet"), 100)
    noisy = create_account(cluster, "noisy", "--concurrency", 4, "--request-rate", RATE)
    processes = multiprocessing.get_context("fork")
    commands, theirs = processes.Pipe()
    processes.Process(target=flood, args=(noisy, theirs), daemon=True).start()
    theirs.close()
    commands.recv()
    warm_up, alone, limited, unlimited = (collections.defaultdict(list) for _ in range(4))
    measure(quiet, 2, warm_up)
    for _ in range(ROUNDS):
        measure(quiet, SECONDS / ROUNDS, alone)
        with flooding(commands):
            measure(quiet, SECONDS / ROUNDS, limited)
    # This comes last, because it leaves a backlog of events.
    accounts(cluster, "update", "noisy", "--request-rate", 0)
    with flooding(commands):
        measure(quiet, SECONDS, unlimited)

ratios = {name: [p99(beside[name]) / p99(alone[name]) for beside in (limited, unlimited)] for name in quiet}
rows = [[name, f"{p99(alone[name]):.1f}", *(f"{ratio:.2f}" for ratio in ratios[name])] for name in quiet]
print(report.table(["request", "p99 alone, ms", f"ratio, flood limited to {RATE}/s", "ratio, no limit"], rows))
