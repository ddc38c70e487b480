"""Samples the resources of test machines, finds those that do not level off, and draws them."""

import collections
import contextlib
import csv
import os

ROLES = ("controller", "worker", "gateway", "storage")
# The panels of the chart, with the growth of a series that is noise whatever its level.
NOISE = {
    "memory, MiB": 24,
    "descriptors": 60,
    "mounts": 12,
    "cgroups": 12,
    "disk, MiB": 64,
    "files": 150,
    "p50, ms": 25,
}
GROWTH_MAX = 1.1


def disk_usage(folder):
    """Returns the MiB and the number of the files and folders below a folder."""
    blocks = []
    for parent, folders, files in os.walk(folder):
        for name in folders + files:
            with contextlib.suppress(FileNotFoundError):
                blocks.append(os.lstat(f"{parent}/{name}").st_blocks)
    return sum(blocks) / 2048, len(blocks)


def sample(pids):
    """Returns the sums over all machines, by panel and series. `pids` has the process of each role on each machine."""
    values = collections.Counter()
    for machine, processes in pids.items():
        for role, pid in processes.items():
            process = machine.file(f"/proc/{pid}")
            values["memory, MiB", role] += int((process / "status").read_text().split("RssAnon:")[1].split()[0]) / 1024
            values["descriptors", role] += len(os.listdir(process / "fd"))
            values["mounts", role] += (process / "mountinfo").read_text().count("\n")
        for name in (*ROLES, "database"):
            mib, files = disk_usage(machine.path / "data" / name)
            values.update({("disk, MiB", name): mib, ("files", name): files})
        values["cgroups", "largest hierarchy"] += max(len(list(os.walk(root))) for root in machine.cgroups)
    return values


def growing(samples):
    """Returns the series whose lowest and highest values are both higher in the last third than in the second."""
    third, found = len(samples) // 3, {}
    for key in samples[-1]:
        before, after = (
            [one[key] for one in part if key in one] for part in (samples[-2 * third : -third], samples[-third:])
        )
        if all(level(after) > max(level(before) * GROWTH_MAX, level(before) + NOISE[key[0]]) for level in (min, max)):
            found[key] = round(max(before)), round(max(after))
    return found


def draw(samples, minutes, file):
    """Writes the chart, and its values to a CSV file beside it."""
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "hearth", "font.size": 8})
    figure = Figure((11, 5.5), layout="constrained")
    panels = {title: figure.add_subplot(2, 4, n + 1, title=title, xlabel="minute") for n, title in enumerate(NOISE)}
    for title, name in samples[-1]:
        panels[title].plot(minutes, [one.get((title, name)) for one in samples], label=name)
    for panel in panels.values():
        panel.set_ylim(0, None)
        panel.legend(frameon=False)
    figure.savefig(file, metadata={"Date": None})
    with file.with_suffix(".csv").open("w") as table:
        rows = [[minute, *map(one.get, samples[-1])] for minute, one in zip(minutes, samples, strict=True)]
        csv.writer(table).writerows([["minute", *map(": ".join, samples[-1])], *rows])
