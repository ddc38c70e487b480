"""The measurements. All servers of one measurement take turns, so that noise on the machine meets all of them."""

import json
import os
import random
import statistics
import sys
import time
import urllib.request

import load
import servers


def round_count(default):
    return int(os.environ.get("ROUNDS", default))


ROUNDS = round_count(5)
CONNECTIONS = (1, 8, 64)
SMALL = b'{"hello":"world","n":1234567890}'
FUNCTIONS = 1_000
# The open loops by name: requests a second, seconds of a round, and the sizes of the bodies in their order.
OPEN = {
    "200 requests a second; 90 % have 100 bytes, 9 % have 10 kB, 1 % has 1 MB": (
        200,
        2,
        [100] * 45 + [10_000] * 9 + [100] * 45 + [1_000_000],
    ),
    "Bursts of 200 requests in 50 ms": (4_000, 0.05, [100]),
}


def text(size):
    return b'"' + b"a" * (size - 2) + b'"'


def answer(request):
    with urllib.request.urlopen(
        urllib.request.Request(request.url, request.body, request.headers), timeout=60
    ) as opened:
        return opened.read()


def check(server, body=SMALL):
    """Fails unless the function responds with its input."""
    got = json.loads(answer(server.request(body)))
    # The Rust example has its input in the member `event`.
    assert json.loads(body) in (got, isinstance(got, dict) and got.get("event")), (
        f"{server.name} does not answer with its input"
    )


def all_rounds(what, cases, seconds, count, settle=0):
    """The rounds of closed loops. `cases` has a server, a function that makes the requests, and the connections, by
    any key."""
    rounds = {key: [] for key in cases}
    # The first round starts the sandboxes.
    for number in range(count + 1):
        print(f"{what}: round {number} of {count}", file=sys.stderr)
        for key, (server, requests, connections) in cases.items():
            rounds[key].append(load.closed(server, requests(), connections, seconds, settle))
            # A server may still work on the requests that wrk has left.
            time.sleep(0.05 + rounds[key][-1]["p99"] / 1e6)
    return {key: all[1:] for key, all in rounds.items()}


def medians(rounds):
    return {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}


def by_turns(what, cases, seconds=1):
    return {key: medians(all) for key, all in all_rounds(what, cases, seconds, ROUNDS).items()}


def one(server, connections, body=SMALL):
    return server, lambda: [server.request(body)], connections


def warm(all):
    """The results by server and number of connections."""
    for server in all:
        check(server)
    return by_turns("warm path", {(server, count): one(server, count) for count in CONNECTIONS for server in all})


def large(all):
    body = text(6_000_000)
    for server in all:
        check(server, body)
    return by_turns("6 MB", {server: one(server, 2, body) for server in all}, 2)


def streamed(all):
    """The results by server and number of connections."""
    for server in all:
        # Lambda's event stream adds a head to each part.
        assert len(answer(server.stream(SMALL))) >= servers.STREAMED_BYTES, (
            f"{server.name} does not stream its whole answer"
        )
    case = lambda server, count: (server, lambda: [server.stream(SMALL)], count)
    return by_turns(
        "streamed answers", {(server, count): case(server, count) for count in CONNECTIONS[:2] for server in all}
    )


def throttled(echo, clusters):
    cases = {echo.name: one(echo, 8)}
    for label, cluster in clusters.items():
        cases[label] = one(servers.function(cluster, label, "closed"), 8)
        cluster.client().put_function_concurrency(FunctionName="closed", ReservedConcurrentExecutions=0)
    found = by_turns("throttled requests", cases)
    assert all(found[label]["refused"] == 1 for label in clusters), found
    return found


def zipf(many):
    """The case in which the popularity of these functions follows Zipf's law with the exponent 1.1."""
    order = random.Random(1).choices(range(len(many)), [rank**-1.1 for rank in range(1, len(many) + 1)], k=20_000)
    for server in many:
        check(server)

    def drawn():
        requests = [server.request(SMALL) for server in many]
        return [requests[number] for number in order]

    return many[0], drawn, 8


def density(clusters):
    """The results by label and number of functions."""
    cases = {}
    for label, cluster in clusters.items():
        print(f"{label}: {FUNCTIONS} functions are deployed", file=sys.stderr)
        many = zipf(servers.functions(cluster, label, FUNCTIONS))
        cases[label, 1] = one(servers.function(cluster, label, "single"), 8)
        cases[label, FUNCTIONS] = many
    return by_turns("density", cases, 2)


def idle(executable):
    """The share of a core that all nodes of an idle cluster use together."""
    print("an idle cluster", file=sys.stderr)
    with servers.Servers() as started:
        cluster = started.cluster(executable, (3, 2, 2))
        servers.functions(cluster, "", FUNCTIONS)
        time.sleep(10)
        pids = [node["pid"] for node in cluster.info["nodes"]]
        before = load.cpu_us(pids)
        time.sleep(10)
        return load.cpu_since(before, pids) / 10e6


def open_loops(all):
    """The share of failures and the histogram, by load and server."""
    results = {(name, server): b"" for name in OPEN for server in all}
    for number in range(ROUNDS):
        print(f"open loops: round {number + 1} of {ROUNDS}", file=sys.stderr)
        for name, server in results:
            rate, seconds, sizes = OPEN[name]
            results[name, server] += load.opened([server.request(text(size)) for size in sizes], rate, seconds)
    return {key: load.histogram(all) for key, all in results.items()}
