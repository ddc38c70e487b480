"""The results as tables of Markdown, and as charts."""

import datetime
import hashlib
import os
import pathlib
import platform
import re
import statistics
import subprocess

from measure import CONNECTIONS, FUNCTIONS, OPEN, medians
from support.harness import HEARTH, ROOT

ROLES = ("gateway", "leader", "follower", "worker")


def machine(rounds):
    cpu = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    memory_gb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    commit = subprocess.run(
        ["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True
    ).stdout.strip()
    digest = hashlib.sha256(HEARTH.read_bytes()).hexdigest()
    return (
        f"The run was on {datetime.date.today()}, at commit {commit}. The executable's SHA-256 starts with `{digest[:12]}`.\n"
        f"The machine had {os.cpu_count()} cores ({cpu[1] if cpu else platform.machine()}), {memory_gb:.0f} GB "
        f"and Linux {platform.release()}.\n"
        f"Its load average before the run was {os.getloadavg()[0]:.2f}. Each number is the median of {rounds} rounds."
    )


def write_parts(page, parts):
    """Replaces the text between `<!-- name -->` and `<!-- end -->` for each name in `parts`."""
    text = page.read_text()
    for name, part in parts.items():
        before, _, rest = text.partition(f"<!-- {name} -->\n")
        assert rest, f"{page} has no part {name}"
        text = f"{before}<!-- {name} -->\n{part}\n{rest[rest.index('<!-- end -->') :]}"
    page.write_text(text)


def table(head, rows):
    return "\n".join("| " + " | ".join(row) + " |" for row in [head, ["---"] * len(head), *rows])


def title(server):
    return f"{server.name}, {server.language}"


def ratios(rounds, reference, name):
    """The quartiles of a value relative to that of the reference. The speed of a shared machine changes within
    seconds, so each round is compared with its neighbour."""
    all = [one[name] / other[name] for one, other in zip(rounds, reference)]
    return statistics.quantiles(all, method="inclusive") if len(all) > 1 else all * 3


def relative(found):
    """The table of the rounds of each case, beside those of the first case."""
    first = next(iter(found.values()))

    def row(case, rounds):
        middle, cells = medians(rounds), [case]
        for name in ("platform", "rate", "p50"):
            cells += [f"{middle[name]:,.0f}", "{1:.3f} ({0:.3f} to {2:.3f})".format(*ratios(rounds, first, name))]
        return [*cells, f"{middle['p99']:,.0f}"]

    head = ["case", "CPU of the platform, µs", "ratio", "requests a second", "ratio", "p50, µs", "ratio", "p99, µs"]
    return table(head, [row(*item) for item in found.items()])


def overhead(builds, echo, proxy, floor, found):
    """The table of Hearth's overhead. `builds` has the Rust and the Python function of each build, by its label."""
    warm, large, throttled, density, idle = (found[name] for name in ("warm", "large", "throttled", "density", "idle"))
    cpu = lambda server: [warm[server, count]["platform"] / warm[floor, count]["platform"] for count in CONNECTIONS]
    # The columns of a row: the floor, which has only the Rust function, and each build.
    rust = [floor, *(rust for rust, _ in builds.values())]
    python = [None, *(python for _, python in builds.values())]
    labels = [None, *builds]
    # Each row has its text, its columns, and the function that gives the values of a column.
    all = [
        ("CPU time of gateway and worker / floor; Rust; 1, 8 and 64 connections", rust, cpu),
        (
            "requests a second at 64 / at 8 connections; Python",
            python,
            lambda one: [warm[one, 64]["rate"] / warm[one, 8]["rate"]],
        ),
        (
            f"CPU time with {FUNCTIONS:,} functions (Zipf 1.1) / with one",
            labels,
            lambda label: [density[label, FUNCTIONS]["platform"] / density[label, 1]["platform"]],
        ),
        ("6 MB each way: requests a second / nginx", rust, lambda one: [large[one]["rate"] / large[proxy]["rate"]]),
        (
            "CPU time of a throttled request / echo",
            labels,
            lambda label: [throttled[label]["platform"] / throttled[echo.name]["platform"]],
        ),
        (
            f"% of a core; 3 controllers, 2 workers and 2 gateways with {FUNCTIONS:,} idle functions",
            labels,
            lambda label: [idle[label] * 100],
        ),
    ]
    cell = lambda values, column: ", ".join(f"{value:.3g}" for value in values(column)) if column else ""
    rows = [[text, *(cell(values, column) for column in columns)] for text, columns, values in all]
    return table(["what", floor.name, *builds], rows)


def closed(all, warm):
    def row(server):
        rounds = [warm[server, count] for count in CONNECTIONS]
        each = lambda show: " / ".join(map(show, rounds))
        cpu = lambda name: f"{rounds[1][name]:.0f}" if rounds[1][name] else "unknown"
        return [
            title(server),
            server.isolation,
            each(lambda one: f"{one['rate'] * (1 - one['refused']):,.0f}"),
            each(lambda one: f"{one['p50'] / 1e3:.2f}"),
            each(lambda one: f"{one['p99'] / 1e3:.1f}"),
            cpu("platform"),
            cpu("cpu"),
            each(
                lambda one: f"{one['refused']:.0%}" + (f" and {one['broken']:.0f} connections" if one["broken"] else "")
            ),
        ]

    head = [
        "server",
        "isolation",
        "responses a second",
        "p50, ms",
        "p99, ms",
        "CPU of the platform, µs",
        "CPU with the function, µs",
        "failed",
    ]
    return table(head, map(row, all))


def streamed(all, found):
    def row(server):
        each = lambda show: " / ".join(show(found[server, count]) for count in CONNECTIONS[:2])
        return [
            title(server),
            each(lambda one: f"{one['rate'] * (1 - one['refused']):,.0f}"),
            each(lambda one: f"{one['p50'] / 1e3:.1f}"),
            each(lambda one: f"{one['p99'] / 1e3:.1f}"),
            each(lambda one: f"{one['refused']:.0%}"),
        ]

    return table(["server", "MiB a second", "p50, ms", "p99, ms", "failed"], map(row, all))


def opened(all, found):
    at = lambda points, share: f"{next(ms for percentile, ms in points if percentile >= share):.1f}"
    rows = lambda name: [
        [
            title(server),
            *(at(found[name, server][1], share) for share in (0.5, 0.9, 0.99, 1)),
            f"{found[name, server][0]:.1%}",
        ]
        for server in all
    ]
    return "\n\n".join(
        f"{name}:\n\n" + table(["server", "p50, ms", "p90, ms", "p99, ms", "longest, ms", "failed"], rows(name))
        for name in OPEN
    )


def comparisons(found, label):
    """The table of `services.py`. `found` has each comparison with the rounds of its cases, and `label` is Hearth's."""

    def verdict(comparison, rounds):
        if not comparison.reference:
            return ""
        ratio, goal = ratios(rounds[label], rounds[comparison.reference], comparison.figure)[1], comparison.goal
        is_rate = comparison.figure == "rate"
        text = f"{ratio:.2f} times the {'rate' if is_rate else 'CPU time'} of {comparison.reference} (goal: {goal})"
        return text if (ratio >= goal if is_rate else ratio <= goal) else f"**{text}**"

    rows = []
    for comparison, rounds in found:
        for case, one in ((case, medians(all)) for case, all in rounds.items()):
            latencies = [f"{one[name] / 1e3:.2f}" if name in one else "" for name in ("p50", "p99")]
            first, last = (comparison.title, verdict(comparison, rounds)) if case == label else ("", "")
            rows.append([first, case, f"{one['rate']:,.0f}", *latencies, f"{one['cpu']:,.0f}", last])
    return table(["load", "server", "a second", "p50, ms", "p99, ms", "CPU, µs", "Hearth has"], rows)


def roles(found, label):
    """The table of each role's CPU time, for the comparisons in which each node was a process."""
    results = [(comparison.title, medians(rounds[label])) for comparison, rounds in found]
    rows = [[title, *(f"{one[role]:,.0f}" for role in ROLES)] for title, one in results if ROLES[0] in one]
    return table(["load", *(f"{role}, µs" for role in ROLES)], rows)


def new_figure(size):
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "hearth", "font.size": 8})
    return Figure(size, layout="constrained")


def comparison_chart(found, label, file, columns=3):
    """Draws the rates of each comparison that has another server."""
    found = [(comparison, rounds) for comparison, rounds in found if comparison.reference]
    rows = -(-len(found) // columns)
    figure = new_figure((12, 1.15 * rows + 0.3))
    for number, (comparison, rounds) in enumerate(found, 1):
        axes, rates = figure.add_subplot(rows, columns, number), [medians(all)["rate"] for all in rounds.values()]
        bars = axes.barh(list(rounds), rates, color=["#d9480f" if case == label else "#adb5bd" for case in rounds])
        axes.bar_label(bars, fmt="{:,.0f}", padding=3)
        axes.set(xlim=(0, max(rates) * 1.2), xticks=[])
        axes.set_title(comparison.title, loc="left", fontsize=8)
        axes.invert_yaxis()
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    figure.suptitle("Requests or messages a second, on one machine (longer is better)")
    figure.savefig(file, metadata={"Date": None}, bbox_inches="tight")


def chart(all, warm, open_loops, file):
    figure = new_figure((12, 4.2))
    rates, *latencies = figure.subplots(1, 1 + len(OPEN))
    for server in all:
        responses = [warm[server, count]["rate"] * (1 - warm[server, count]["refused"]) for count in CONNECTIONS]
        rates.plot(list(map(str, CONNECTIONS)), responses, marker="o", label=title(server))
        for axes, name in zip(latencies, OPEN):
            axes.plot(
                *zip(
                    *[
                        (1 / (1 - percentile), ms)
                        for percentile, ms in open_loops[name, server][1]
                        if percentile <= 0.999
                    ]
                )
            )
    rates.set(title="closed loop (higher is better)", xlabel="connections", ylabel="responses a second", yscale="log")
    for axes, name in zip(latencies, OPEN):
        axes.set(
            title=f"{name.partition(';')[0]} (lower is better)",
            xlabel="percentile",
            ylabel="ms",
            xscale="log",
            yscale="log",
        )
        axes.set_xticks([2, 10, 100, 1_000], ["50", "90", "99", "99.9"])
    figure.legend(loc="outside lower center", ncols=4)
    figure.savefig(file, metadata={"Date": None})
