"""Warm invocations beside the echo server and the floor, or of the Rust function on each of these executables:
invoke.py [EXECUTABLE...]"""

import os
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import measure
import report
import servers


def print_costs(what, cases, rounds):
    """Measures the cases by turns, and prints them beside the first."""
    # A worker writes logs and usage shortly after the responses.
    found = measure.all_rounds(what, cases, 1, measure.round_count(rounds), 0.1)
    for name, all in found.items():
        assert not any(one["refused"] or one["broken"] for one in all), f"requests failed: {name}"
    print(f"\n{what}; medians, and ratios to the first row in the same round with their quartiles\n")
    print(report.relative(found), flush=True)


def main(started, paths):
    shape = tuple(map(int, (os.environ.get("SHAPE") or "1 1 2").split()))
    if paths:
        all = [servers.function(started.cluster(one, shape), f"{n}. {one}", "echo") for n, one in enumerate(paths, 1)]
    else:
        cluster = started.cluster(shape=shape)
        functions = [servers.function(cluster, "Hearth", language, language) for language in ("Rust", "Python")]
        all = [started.echo(), started.floor(), *functions]
    for server in all:
        measure.check(server)
    for count in measure.CONNECTIONS:
        cases = {report.title(server): measure.one(server, count) for server in all}
        print_costs(f"Warm path, connections: {count}", cases, 15 if paths else 5)


if __name__ == "__main__":
    with servers.Servers() as started:
        main(started, sys.argv[1:])
