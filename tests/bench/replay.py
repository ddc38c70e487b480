"""Replays a production trace on two clusters at once, one of them with a keep-alive of 10 minutes:
replay.py EXECUTABLE TRACE MINUTES

docs/internals/benchmarks.md describes the file and the method."""

import bisect
import collections
import csv
import dataclasses
import gc
import heapq
import io
import json
import math
import pathlib
import random
import re
import statistics
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import report
import sdk_starts
import servers
from open_loop import Sampler, Target, failures, send
from support.harness import ROLE, active, zipped

WARM_UP_SECONDS = 120
KEEP_ALIVE_SECONDS = 600
# A sandbox holds its function's `memory_mb` divided by this.
MEMORY_DIVISOR = 32
# The second cluster gets each request later, so that the same start does not compete with itself for the CPU.
OFFSET_SECONDS = 0.37
# Run times are cut so long after the last minute.
OVERRUN_SECONDS = 10
TIMEOUT_SECONDS = 900


@dataclasses.dataclass(order=True, slots=True)
class Arrival:
    due: float
    function: str
    run_ms: int
    memory_kib: int


def run_time_ms(row, percentile):
    """Interpolates between the percentiles of the trace. The result is constant outside of them."""
    percentile = min(max(percentile, 25), 99)
    low, high = next(pair for pair in ((25, 50), (50, 75), (75, 99)) if percentile <= pair[1])
    low_ms, high_ms = (max(float(row[f"p{known}_ms"]), 1) for known in (low, high))
    return low_ms * (high_ms / low_ms) ** ((percentile - low) / (high - low))


def draw_arrivals(row, minutes):
    chance = random.Random(row["function"])
    counts = [int(count) for column, count in row.items() if re.fullmatch(r"m\d+", column)]
    assert minutes <= len(counts), f"the trace has only {len(counts)} minutes"
    phase, memory_kib = chance.random(), round(float(row["memory_mb"]) * 1024 / MEMORY_DIVISOR)
    for minute, count in enumerate(counts[:minutes]):
        for index in range(count):
            due = 60 * (minute + ((index + phase) / count if row["trigger"] == "timer" else chance.random()))
            limit_ms = 1e3 * min(60 * minutes + OVERRUN_SECONDS - due, TIMEOUT_SECONDS - 1)
            run_ms = round(min(run_time_ms(row, 100 * chance.random()), limit_ms))
            yield Arrival(due, row["function"], run_ms, memory_kib)


def ideal_cold_starts(arrivals, keep_alive_seconds):
    """The cold starts after the warm-up, if starts take no time, memory is unlimited and no request waits. A request
    takes the sandbox that became idle last."""
    pools, count = collections.defaultdict(list), 0
    for arrival in arrivals:
        idle_from = pools[arrival.function]
        index = bisect.bisect(idle_from, arrival.due) - 1
        if index >= 0 and arrival.due - idle_from[index] <= keep_alive_seconds:
            del idle_from[index]
        else:
            count += arrival.due >= WARM_UP_SECONDS
        bisect.insort(idle_from, arrival.due + arrival.run_ms / 1e3)
    return count


def outcome(call):
    """The reason of a throttle, or else the status."""
    return json.loads(call.body)["Reason"] if call.status == 429 else call.status or "running"


def deploy(cluster, names):
    """Returns the targets by name. Each function has its own package, so they share no cached code."""
    client, common = cluster.client(), zipped({"bootstrap": servers.RUST_SLEEP.read_bytes()})

    def create(name):
        package = io.BytesIO(common)
        with zipfile.ZipFile(package, "a") as archive:
            archive.writestr("name", name)
        members = {"Runtime": "provided.al2023", "Handler": "sleep", "MemorySize": 1024, "Timeout": TIMEOUT_SECONDS}
        client.create_function(FunctionName=name, Role=ROLE, Code={"ZipFile": package.getvalue()}, **members)
        active(client, name)
        return name, Target(cluster, name)

    with ThreadPoolExecutor(4) as pool:
        return dict(pool.map(create, names))


class Replay:
    """The replay on one cluster."""

    def __init__(self, title, cluster, names):
        self.title, self.cluster, self.targets = title, cluster, deploy(cluster, names)
        self.starts, self.sandboxes = Sampler(cluster, "cold_starts_total"), Sampler(cluster, "sandboxes")
        # Pairs of an arrival and its call.
        self.sent = []

    def calls(self, arrivals, offset):
        """Signs each request shortly before it is due, and prints the progress each minute."""
        minute, reported = 0, 0
        for arrival in arrivals:
            if arrival.due // 60 > minute:
                minute, recent, reported = int(arrival.due // 60), self.sent[reported:], len(self.sent)
                statuses = dict(collections.Counter(outcome(call) for _, call in recent))
                starts = max(self.starts.values.values(), default=0)
                print(f"minute {minute}, {self.title}: {statuses}, {starts} starts so far", file=sys.stderr)
            target = self.targets[arrival.function]
            [call] = target.calls([arrival.due + offset], ms=arrival.run_ms, kib=arrival.memory_kib)
            self.sent.append((arrival, call))
            yield call

    def results(self):
        """Pairs of a result and its requirement, by name."""
        measured = [(arrival, call) for arrival, call in self.sent if arrival.due >= WARM_UP_SECONDS]
        ratios, cold = collections.defaultdict(list), 0
        for arrival, call in measured:
            if call.is_success:
                ratios[arrival.function].append(call.latency * 1e3 / arrival.run_ms)
                cold += json.loads(call.body)["cold"]
        names = {arrival.function for arrival, _ in measured}
        slowdowns = sorted(statistics.geometric_mean(ratios[name] or [math.inf]) for name in names)
        rejected, failed = failures([call for _, call in measured])
        early = max(count for second, count in self.starts.values.items() if second <= WARM_UP_SECONDS)
        return {
            "invocations": (f"{len(measured):,} of {len(names)} functions", ""),
            "rejected": (f"{rejected:,}", "0"),
            "other failures": (f"{failed:,}", "0"),
            "slowdown of the median function": (f"{statistics.median(slowdowns):.3f}", "at most 1.1"),
            "slowdown at the 75th percentile": (f"{slowdowns[len(slowdowns) * 3 // 4]:.3f}", ""),
            "cold starts (first invocations of sandboxes)": (f"{cold:,}", "fewer than with 10 minutes"),
            "sandboxes started": (f"{max(self.starts.values.values()) - early:,}", ""),
            "most sandboxes at a time": (f"{max(self.sandboxes.values.values()):,}", ""),
        }


def main(started, executable, trace, minutes):
    assert minutes * 60 > WARM_UP_SECONDS, "the first two minutes are not measured"
    rows = list(csv.DictReader(pathlib.Path(trace).read_text().splitlines()))
    arrivals = sorted(arrival for row in rows for arrival in draw_arrivals(row, minutes))
    print(f"deploying {len(rows)} functions on two clusters", file=sys.stderr)
    cases = {"default options": "", "keep-alive of 10 minutes": f'[worker]\nidle_timeout = "{KEEP_ALIVE_SECONDS}s"\n'}
    replays = [
        Replay(title, started.default_cluster(executable, options=options), [row["function"] for row in rows])
        for title, options in cases.items()
    ]
    sdk_starts.wait_until_idle([replay.cluster for replay in replays])
    default, fixed = replays
    calls = heapq.merge(default.calls(arrivals, 0), fixed.calls(arrivals, OFFSET_SECONDS), key=lambda call: call.due)
    # A full collection would pause the generator, and count as latency.
    gc.disable()
    with default.starts, default.sandboxes, fixed.starts, fixed.sandboxes:
        send(calls, 60 * minutes - arrivals[-1].due + OVERRUN_SECONDS + 15)
    baseline = fixed.results()
    lines = [[name, value, baseline[name][0], required] for name, (value, required) in default.results().items()]
    print(f"\nMinutes 3 to {minutes}. Each sandbox has 1,024 MB, and holds 1/{MEMORY_DIVISOR} of `memory_mb`.\n")
    print(report.table(["what", *cases, "required"], lines))
    ideal, unlimited = (ideal_cold_starts(arrivals, seconds) for seconds in (KEEP_ALIVE_SECONDS, math.inf))
    print(f"\nComputed cold starts: {ideal} with an ideal keep-alive of 10 minutes, {unlimited} with an unlimited one.")


if __name__ == "__main__":
    with servers.Servers() as started:
        main(started, sys.argv[1], sys.argv[2], int(sys.argv[3]))
