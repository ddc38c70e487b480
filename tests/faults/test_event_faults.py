"""Accepted events come to their end whatever is killed meanwhile: each exactly one end, at least once told.

`make test SUITE=soak` runs the same with EVENTS=50000 and a disk that fills once."""

import collections
import contextlib
import errno
import http.server
import json
import os
import random
import threading
import time

import botocore.exceptions
import pytest

from support.capacity_providers import on, provide, tags
from support.disks import fill, small_disk
from support.harness import Cluster, create, until
from support.metrics import metric

EVENTS = int(os.environ.get("EVENTS", "600"))
KILL_EVERY_S = 3
# A disk fills where there are so many that it is over before the last is sent.
FILLS = EVENTS >= 10_000
# Some of the first half are of a function that no worker may run, and come to their end by their age: those of a long
# run while the disk is full and before the last is sent, so that nobody waits for them.
AGE_S = 60
EXPIRING = range(1, EVENTS // 2 + 2, max(EVENTS // 40, 1))
APP = """
def handler(event, context):
    if event["n"] % 20 == 0:
        raise ValueError("as asked for")
    return event["n"]
"""


def wanted(n):
    """The one end of an event, whatever is killed."""
    if n in EXPIRING:
        return "EventAgeExceeded"
    return "RetriesExhausted" if n % 20 == 0 else "Success"


class Bus(http.server.ThreadingHTTPServer):
    """Takes what EventBridge would be sent, and keeps which event ended how."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.ends, self.lock = collections.defaultdict(list), threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """A gateway that was killed."""


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        for entry in body["Entries"]:
            context = json.loads(entry["Detail"])["requestContext"]
            with self.server.lock:
                self.server.ends[context["requestId"]].append(context["condition"])
        response = json.dumps({"FailedEntryCount": 0, "Entries": [{"EventId": "1"}]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_):
        pass


class Senders:
    """Clients that send events, each to one gateway after the other, until all are accepted."""

    def __init__(self, cluster, name, count, threads=8):
        self.cluster, self.name = cluster, name
        self.left, self.lock = iter(range(1, count + 1)), threading.Lock()
        self.accepted, self.refused, self.unknown, self.latencies = {}, 0, 0, []
        self.threads = [threading.Thread(target=self.send, args=(n,)) for n in range(threads)]

    def next(self):
        with self.lock:
            return next(self.left, None)

    def send(self, turn):
        clients = gateways(self.cluster)
        while (n := self.next()) is not None:
            name = nowhere(self.name) if n in EXPIRING else self.name
            while True:
                client = clients[turn % len(clients)]
                begun = time.monotonic()
                try:
                    response = client.invoke(FunctionName=name, InvocationType="Event", Payload=json.dumps({"n": n}))
                except botocore.exceptions.ClientError:
                    self.refused += 1
                except botocore.exceptions.BotoCoreError:
                    # It may have been accepted.
                    self.unknown += 1
                else:
                    with self.lock:
                        self.accepted[response["ResponseMetadata"]["RequestId"]] = n
                        self.latencies.append(time.monotonic() - begun)
                    break
                turn += 1
                time.sleep(0.05)

    def run(self, meanwhile):
        for thread in self.threads:
            thread.start()
        while any(thread.is_alive() for thread in self.threads):
            meanwhile()
        for thread in self.threads:
            thread.join()


def nowhere(name):
    """The function beside `name` that no worker may run."""
    return f"{name}-nowhere"


def create_nowhere(cluster, name):
    """Its capacity provider selects no worker any more, so that its events are tried again and again, and no attempt
    counts."""
    client = cluster.client()
    provide(client, name)
    create(client, nowhere(name), {"app.py": APP}, CapacityProviderConfig=on(name), MemorySize=128)
    client.update_capacity_provider(CapacityProviderName=name, PropagateTags=tags(zone="nowhere"))

    def is_refused(gateway):
        try:
            gateway.invoke(FunctionName=nowhere(name), Payload=b'{"n": 1}')
        except botocore.exceptions.ClientError as error:
            return error.response["Error"]["Code"] == "ServiceUnavailableException"
        return False

    for gateway in gateways(cluster):
        until(lambda: is_refused(gateway), "no worker runs it")


def gateways(cluster):
    """A client for each."""
    return [
        cluster.client(node["addr"] if "://" in node["addr"] else f"http://{node['addr']}", read_timeout=20)
        for node in cluster.nodes("gateway")
    ]


def is_settled(cluster):
    """Whether no event waits or runs: what was told and not written down is told once more before."""
    return not any(
        metric(node, f"hearth_events_{state}") for node in cluster.nodes("controller") for state in ("queued", "leased")
    )


@pytest.fixture
def cluster(tmp_path):
    bus = Bus()
    extra = ["--event-retry-base-delay", "200ms", "--endpoint-for", f"events=http://127.0.0.1:{bus.server_port}"]
    cluster = Cluster(tmp_path, 3, 2, 2, extra=extra)
    cluster.bus = bus
    disk = tmp_path / "data" / "controller-2"
    with small_disk(disk):
        cluster.disk = disk
        cluster.start().with_role()
        yield cluster
        cluster.stop()
    bus.shutdown()


def test_every_accepted_event_has_one_end(cluster, name):
    client = cluster.client()
    create(client, name, {"app.py": APP})
    bus = "arn:aws:events:us-east-1:000000000000:event-bus/default"
    create_nowhere(cluster, name)
    for function, members in [(name, {}), (nowhere(name), {"MaximumEventAgeInSeconds": AGE_S})]:
        client.put_function_event_invoke_config(
            FunctionName=function,
            MaximumRetryAttempts=2,
            **members,
            DestinationConfig={"OnSuccess": {"Destination": bus}, "OnFailure": {"Destination": bus}},
        )
    chance, kills = random.Random(EVENTS), collections.Counter()
    senders = Senders(cluster, name, EVENTS)
    filled = []

    def fault():
        if FILLS and len(senders.accepted) > EVENTS // 2 and not filled:
            filled.append(fill(cluster.disk))
            return
        # One whose disk is full, or was a moment ago, may not run.
        node = chance.choice(
            [node for role in ("controller", "worker", "gateway") for node in cluster.nodes(role) if node["pid"]]
        )
        with contextlib.suppress(ProcessLookupError):
            cluster.kill(node)
            kills[node["role"]] += 1
        time.sleep(KILL_EVERY_S)

    begun = time.monotonic()
    senders.run(fault)
    sent = time.monotonic() - begun
    ends = cluster.bus.ends
    until(
        lambda: all(request_id in ends for request_id in senders.accepted),
        "every event has an end",
        timeout=180,
        every=0.5,
    )
    until(lambda: is_settled(cluster), "no event waits or runs", timeout=180, every=0.5)
    settled = time.monotonic() - begun

    wrong = {
        request_id: ends[request_id]
        for request_id, n in senders.accepted.items()
        if set(ends[request_id]) != {wanted(n)}
    }
    counts = collections.Counter(wanted(n) for n in senders.accepted.values())
    twice = sum(len(ends[request_id]) > 1 for request_id in senders.accepted)
    latencies = sorted(senders.latencies)
    print(
        f"\n{len(senders.accepted)} accepted in {sent:.0f} s, all settled after {settled:.0f} s; kills {dict(kills)}, disk filled: "
        f"{bool(filled)}; ends {dict(counts)}; told twice {twice}; {senders.refused} refused, {senders.unknown} unknown; accept "
        f"p50 {latencies[len(latencies) // 2] * 1000:.1f} ms, p99 {latencies[len(latencies) * 99 // 100] * 1000:.0f} ms; wrong ends {len(wrong)}"
    )
    assert not wrong, wrong
    assert filled == [errno.ENOSPC] * FILLS
