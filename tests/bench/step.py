"""Load B of scale.py: a step from no requests to a fixed rate, for a function that has never run."""

import dataclasses
import math
import os
import statistics
import sys
import time

import load
import report
import sdk_starts
from open_loop import Sampler, Target, failures, send, worker_total
from support.harness import until

SECONDS = int(os.environ.get("DURATION", 30))
WARM_SECONDS = 3
# The limit of the p50 relative to the warm one, and of the started sandboxes relative to the needed ones.
TOLERANCE = 1.5


@dataclasses.dataclass
class Second:
    """The requests that were due in one second, and the sandboxes at its end."""

    p50_ms: float
    rejected: int
    failed: int
    sandboxes: float


def p50_ms(calls):
    return statistics.median([call.latency * 1e3 for call in calls if call.is_success] or [math.nan])


def cpu_meter(cluster):
    """Returns a function that gives the CPU seconds of the nodes and the sandboxes since now."""
    pids = lambda: load.family([cluster.process.pid])
    before = load.cpu_us(pids())
    return lambda: load.cpu_since(before, pids()) / 1e6


class Step:
    def __init__(self, function, rate=500, sleep_ms=100):
        self.function = dataclasses.replace(function, memory_mib=int(os.environ.get("MEMORY", function.memory_mib)))
        self.rate, self.sleep_ms = int(os.environ.get("RATE", rate)), int(os.environ.get("SLEEP_MS", sleep_ms))
        self.title = f"{function.title}, {self.function.memory_mib:,} MB, {self.sleep_ms} ms, 0 to {self.rate:,}/s"
        # The seconds of each executable.
        self.timelines = {}

    def __call__(self, cluster):
        name, copy = (sdk_starts.deploy(cluster.client(), self.function) for _ in range(2))
        sdk_starts.wait_until_idle([cluster])
        target = Target(cluster, name)
        with Sampler(cluster, "sandboxes") as sandboxes:
            calls = self.send(target, SECONDS)
        sandboxes.values.setdefault(SECONDS, worker_total(cluster, "sandboxes"))
        started = worker_total(cluster, "cold_starts_total")
        timeline = self.record(cluster, calls, sandboxes.values)
        warm_text, warm_ms, free_cores = self.measure_warm(cluster, target)
        cluster.client().delete_function(FunctionName=name)
        start_cpu = self.measure_start(cluster, Target(cluster, copy))

        is_good = lambda second: not second.rejected + second.failed and second.p50_ms <= TOLERANCE * warm_ms
        holds_from = max((index + 1 for index, second in enumerate(timeline) if not is_good(second)), default=0)
        needed, (rejected, failed) = math.ceil(self.rate * warm_ms / 1e3), failures(calls)
        floor = f"{needed * start_cpu / free_cores:.1f} s" if free_cores > 0 else "none"
        last_third = SECONDS * 2 // 3
        parts = [
            f"holds from second {holds_from}" if holds_from < SECONDS else "never holds",
            f"{rejected / len(calls):.1%} rejected, {failed} failed",
            f"p50 from second {last_third}: {p50_ms(calls[last_third * self.rate :]):,.1f} ms",
            warm_text,
            f"{started} sandboxes started, {needed} needed",
            f"floor {floor} ({needed} x {start_cpu * 1e3:.0f} ms / {free_cores:.2f} cores)",
        ]
        return holds_from <= min(20, SECONDS - 1) and started <= TOLERANCE * needed, "; ".join(parts)

    def send(self, target, seconds):
        times = (index / self.rate for index in range(self.rate * seconds))
        return send(target.calls(times, ms=self.sleep_ms), 30 + self.sleep_ms / 1e3)

    def record(self, cluster, calls, sandboxes):
        timeline = self.timelines[cluster.executable] = []
        for index in range(SECONDS):
            part = calls[index * self.rate : (index + 1) * self.rate]
            timeline.append(Second(p50_ms(part), *failures(part), sandboxes.get(index + 1, math.nan)))
        if os.environ.get("TIMELINE"):
            rows = [[f"{n:.0f}" for n in (index, *dataclasses.astuple(one))] for index, one in enumerate(timeline)]
            table = report.table(["second", "p50, ms", "rejected", "failed", "sandboxes"], rows)
            print(f"\n{self.title}: {cluster.executable}\n{table}\n", file=sys.stderr)
        return timeline

    def measure_warm(self, cluster, target):
        """Repeats the load after the backlog is gone. Returns a text, the reference p50, and the cores that this load
        and its generator leave free."""
        cluster_cpu, before = cpu_meter(cluster), time.process_time()
        calls = self.send(target, WARM_SECONDS)
        cores, cpu = len(os.sched_getaffinity(0)), time.process_time() - before + cluster_cpu()
        successes, p50 = sum(call.is_success for call in calls), p50_ms(calls)
        # A pool that is still overloaded must not loosen its own requirement.
        if successes < len(calls) or p50 > TOLERANCE * self.sleep_ms + 5:
            return f"overloaded also when warm (p50 {p50:,.1f} ms)", self.sleep_ms, cores
        return f"warm p50 {p50:.1f} ms", p50, cores - cpu / WARM_SECONDS

    def measure_start(self, cluster, target):
        """The CPU seconds of one of the first starts of a copy, with the replacement of its prepared sandbox."""
        until(lambda: worker_total(cluster, "sandboxes") == 0, "the deleted function has no sandboxes")
        sdk_starts.wait_until_idle([cluster])
        before, cpu = worker_total(cluster, "cold_starts_total"), cpu_meter(cluster)
        calls = send(target.calls([0] * 3, ms=300), 30)
        assert any(call.is_success for call in calls), calls
        sdk_starts.wait_until_idle([cluster])
        return cpu() / (worker_total(cluster, "cold_starts_total") - before)


def chart(steps, file):
    """Draws a row of panels for each step. `steps` has them by title."""
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "hearth", "font.size": 8})
    figure, colors = Figure((10, 0.3 + 1.9 * len(steps)), layout="constrained"), {}
    for row, (title, step) in zip(figure.subfigures(len(steps), squeeze=False).flat, steps.items()):
        row.suptitle(title, fontweight="bold")
        latency, rejections, sandboxes = row.subplots(1, 3, subplot_kw={"xlabel": "second", "xlim": (0, SECONDS)})
        for executable, timeline in step.timelines.items():
            color = colors.setdefault(executable, f"C{len(colors)}")
            style = {"label": os.path.relpath(executable), "color": color, "marker": "."}
            latency.plot([one.p50_ms for one in timeline], **style)
            rejections.plot([100 * (one.rejected + one.failed) / step.rate for one in timeline], **style)
            sandboxes.plot([0, *(one.sandboxes for one in timeline)], **style)
        sandboxes.axhline(step.rate * step.sleep_ms / 1e3, color="gray", linestyle=":", label="rate x run time")
        latency.set(ylabel="p50 of successes, ms", yscale="log", ylim=(step.sleep_ms / 2, 40_000))
        latency.yaxis.set_major_formatter("{x:,.0f}")
        rejections.set(ylabel="rejected or failed, %", ylim=(-3, 103))
        sandboxes.set(ylabel="sandboxes", ylim=(0, None))
        rejections.legend(*sandboxes.get_legend_handles_labels(), frameon=False)
    figure.savefig(file, metadata={"Date": None})
