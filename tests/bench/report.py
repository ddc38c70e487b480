"""The results as tables of Markdown, and as charts."""

import statistics

from measure import CONNECTIONS, FUNCTIONS, OPEN, medians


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
        "answers a second",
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


def chart(all, warm, open_loops, file):
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "hearth", "font.size": 8})
    figure = Figure((12, 4.2), layout="constrained")
    rates, *latencies = figure.subplots(1, 1 + len(OPEN))
    for server in all:
        answers = [warm[server, count]["rate"] * (1 - warm[server, count]["refused"]) for count in CONNECTIONS]
        rates.plot(list(map(str, CONNECTIONS)), answers, marker="o", label=title(server))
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
    rates.set(title="closed loop (higher is better)", xlabel="connections", ylabel="answers a second", yscale="log")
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
