"""The speed of the message log: `messages.py events`, or `messages.py sqs [NAME=URL...]` beside other servers."""

import base64
import json
import pathlib
import sys
import time
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import measure
import report
import servers
from support.harness import until

CONNECTIONS = (1, 16, 64)
BYTES = 1_024
# The number of functions or queues. All messages of one of them are in one Raft group.
TARGETS = 8
GROUPS = "[controller.messages]\ngroups = %d\n"


def event_counts(cluster):
    """The events that the gateway has accepted, and its attempts to run them."""
    with urllib.request.urlopen(f"http://{cluster.nodes('gateway')[0]['admin_addr']}/metrics") as page:
        values = dict(line.rpartition(" ")[::2] for line in page.read().decode().splitlines())
    return [float(values[f"hearth_gateway_{name}_total"]) for name in ("events_accepted", "event_attempts")]


def cells(one):
    assert not one["refused"] and not one["broken"], f"requests failed: {one}"
    return [f"{one['rate']:,.0f}", f"{one['p50'] / 1e3:.2f}", f"{one['p99'] / 1e3:.2f}"]


def events():
    """Each cluster runs alone, because its worker still runs events after the load has ended."""
    rows = []
    for groups in (1, 4):
        with servers.Servers() as started:
            cluster = started.cluster(shape=(3, 1, 1), options=GROUPS % groups)
            requests, route = [], "/2014-11-13/functions/{}/invoke-async/"
            for number in range(TARGETS):
                server = servers.function(cluster, "Hearth", f"events-{number}")
                sign = servers.invocation(
                    cluster.info["endpoint"], f"events-{number}", servers.root_keys(cluster), route
                )
                requests.append(sign(measure.text(BYTES)))
            begun = time.monotonic()
            rounds = {count: load.closed(server, requests, count, 3) for count in CONNECTIONS}
            until(lambda: (counts := event_counts(cluster))[1] >= counts[0], "every event has run")
            run_rate = event_counts(cluster)[1] / (time.monotonic() - begun)
            rows += [[str(groups), str(count), *cells(one), f"{run_rate:,.0f}"] for count, one in rounds.items()]
    print(report.table(["groups", "connections", "accepted a second", "p50, ms", "p99, ms", "run a second"], rows))


def queue_round(endpoint, keys, connections):
    """Sends to new queues for two seconds. Then receives up to 2,000 of the messages, and then deletes them."""
    sign = lambda name, **input: servers.sqs_operation(endpoint, keys, name)(input)
    call = lambda name, **input: json.loads(measure.answer(sign(name, **input)) or "{}")
    urls = [call("CreateQueue", QueueName=f"bench-{time.time_ns()}")["QueueUrl"] for _ in range(TARGETS)]
    sends = [sign("SendMessage", QueueUrl=url, MessageBody="x" * BYTES) for url in urls]
    sent = load.closed(servers.Server("", "", "", None, []), sends, connections, 2)
    # The margin keeps every queue from running empty.
    each = max(int(min(sent["rate"] * 1.5, 2_000)) // TARGETS, 1)
    receives = [sign("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=1) for url in urls]
    received, receive_seconds = load.each_once(receives * each, connections)
    deletions = [
        sign("DeleteMessage", QueueUrl=urls[int(result["url"].partition("#")[2]) % TARGETS], ReceiptHandle=receipt)
        for result in received
        for message in json.loads(base64.b64decode(result["body"])).get("Messages", [])
        for receipt in [message["ReceiptHandle"]]
    ]
    _, delete_seconds = load.each_once(deletions, connections)
    for url in urls:
        call("DeleteQueue", QueueUrl=url)
    return {**sent, "received": len(deletions) / (receive_seconds + delete_seconds)}


def sqs(*peers):
    with servers.Servers() as started:
        all, rows = {}, []
        for controllers, groups in ((1, 4), (3, 1), (3, 4)):
            cluster = started.cluster(shape=(controllers, 1, 1), options=GROUPS % groups)
            name = f"Hearth, controllers: {controllers}, groups: {groups}"
            all[name] = (cluster.info["endpoint"], servers.root_keys(cluster))
        # The peers do not check credentials.
        all |= {name: (url.rstrip("/"), ("test", "test")) for name, url in (peer.split("=", 1) for peer in peers)}
        for count in CONNECTIONS:
            print(f"connections: {count}", file=sys.stderr)
            rounds = [{name: queue_round(*all[name], count) for name in all} for _ in range(measure.round_count(3))]
            for name in all:
                one = measure.medians([round[name] for round in rounds])
                rows.append([name, str(count), *cells(one), f"{one['received']:,.0f}"])
    head = ["server", "connections", "sends a second", "p50, ms", "p99, ms", "receives with deletions a second"]
    print(report.table(head, rows))


if __name__ == "__main__":
    {"events": events, "sqs": sqs}[sys.argv[1]](*sys.argv[2:])
