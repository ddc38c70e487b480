"""The warm path of Hearth, beside an earlier build and beside other servers. `make help` has the commands that call
this."""

import argparse
import contextlib
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import measure
import report
import servers
from support.harness import HEARTH, ROOT
from support.namespaces import inside, linked


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--base", metavar="LABEL=FILE", help="an earlier executable, which takes turns with that of this tree"
    )
    parser.add_argument(
        "--peers", action="store_true", help="also start and measure MiniStack, Knative's queue-proxy and workerd"
    )
    parser.add_argument(
        "--url",
        metavar="NAME=URL",
        action="append",
        default=[],
        help="one more server, which answers a POST with its JSON",
    )
    parser.add_argument(
        "--write",
        action="store_true",
        help="write docs/internals/benchmarks.md and its chart, instead of printing the tables",
    )
    return parser.parse_args()


def main(options):
    run = report.machine(measure.ROUNDS)
    executables = {
        **dict([options.base.split("=", 1)] if options.base else []),
        "Hearth": HEARTH,
    }
    with servers.Servers() as started:
        echo, proxy, floor = started.echo(), started.proxy(), started.floor()
        clusters = {label: started.cluster(executable) for label, executable in executables.items()}
        builds = {
            label: [servers.function(cluster, label, language, language) for language in ("Rust", "Python")]
            for label, cluster in clusters.items()
        }
        with servers.Servers() as others:
            peers = [others.ministack(), others.knative(), others.workerd()] if options.peers else []
            peers += [others.at(*url.split("=", 1)) for url in options.url]
            all = [echo, proxy, floor, *(server for both in builds.values() for server in both), *peers]
            found = {"warm": measure.warm(all)}
            shown = [echo, proxy, *builds["Hearth"], *peers]
            open_loops, streamed = None, ""
            if options.peers or options.write:
                open_loops = measure.open_loops(shown)
                streamers = [
                    servers.function(cluster, label, "streamer", "Node.js") for label, cluster in clusters.items()
                ]
                streamers += [server for server in peers if server.stream]
                streamed = report.streamed(streamers, measure.streamed(streamers))
        found["large"] = measure.large([proxy, floor, *(rust for rust, _ in builds.values())])
        found["throttled"] = measure.throttled(echo, clusters)
    with servers.Servers() as started:
        shape = (1, servers.workers_for(measure.FUNCTIONS), 2)
        found["density"] = measure.density({label: started.cluster(one, shape) for label, one in executables.items()})
    found["idle"] = {label: measure.idle(executable) for label, executable in executables.items()}
    parts = {
        "run": run,
        "overhead": report.overhead(builds, echo, proxy, floor, found),
        "closed": report.closed(all, found["warm"]),
        "open": report.opened(shown, open_loops) if open_loops else "",
        "streamed": streamed,
    }
    if not options.write:
        print("\n\n".join(parts.values()))
        return
    page = ROOT / "docs/internals/benchmarks.md"
    parts["chart"] = "![Responses a second, and latencies by percentile](benchmarks.svg)"
    report.write_parts(page, parts)
    report.chart(shown, found["warm"], open_loops, page.with_suffix(".svg"))
    print(f"written: {page}")


if __name__ == "__main__":
    options = arguments()
    with contextlib.ExitStack() as stack:
        # The queue-proxy listens on fixed ports of all addresses. Servers of `--url` are in the network of the host.
        if not options.url:
            stack.enter_context(inside(stack.enter_context(linked("peers"))[0]))
        main(options)
