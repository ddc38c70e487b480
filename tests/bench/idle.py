"""Idle clusters, for each executable in turns: idle.py CASE EXECUTABLE...

The cases are their CPU time (cpu), the time of a failover (failover), and the cost of APIs without requests (apis)."""

import collections
import contextlib
import json
import os
import pathlib
import random
import re
import signal
import statistics
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support import failover
from support.harness import create, invoke, running, until

SHAPES = {"`hearth up`": (1, 1, 1), "3/2/2 nodes": (3, 2, 2)}
FUNCTIONS = 5
# An account has at most 600 HTTP APIs.
APIS, WARM_UP_APIS = 500, 50
# Leaders move to their preferred controllers after ten seconds.
SETTLE_S, SPAN_S = 12, 10


def cpu_seconds(pid):
    """The CPU time of a process and of each of its descendants, by pid."""
    try:
        # The id of a process's CPU clock, as in clock_getcpuclockid(3). /proc/PID/stat is too coarse.
        seconds = {pid: time.clock_gettime(~pid << 3 | 2)}
    except OSError:
        return {}
    for children in pathlib.Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            for child in children.read_text().split():
                seconds |= cpu_seconds(int(child))
    return seconds


def idle_percent(cluster):
    time.sleep(SETTLE_S)
    before = cpu_seconds(cluster.process.pid)
    time.sleep(SPAN_S)
    after = cpu_seconds(cluster.process.pid)
    return 100 * sum(seconds - before.get(pid, 0) for pid, seconds in after.items()) / SPAN_S


def cpu(executables):
    for _ in range(int(os.environ.get("ROUNDS", 1))):
        for label, shape in SHAPES.items():
            for executable in executables:
                with running(*shape, executable=executable) as cluster:
                    yield f"{label}, empty", executable, idle_percent(cluster)
                    client = cluster.client()
                    for name in (f"idle-{number}" for number in range(FUNCTIONS)):
                        create(client, name, {"app.py": "def handler(event, context):\n    print(event)\n"})
                        assert "FunctionError" not in invoke(client, name)[0]
                    yield f"{label}, after invocations of {FUNCTIONS} functions", executable, idle_percent(cluster)


def milliseconds_until(condition):
    begun = time.monotonic()
    until(condition, "the failover", every=0.005)
    return 1000 * (time.monotonic() - begun)


def has_ejected_worker(cluster):
    with urllib.request.urlopen(f"http://{cluster.nodes('gateway')[0]['admin_addr']}/metrics", timeout=5) as page:
        return any(b"ejected" in line and line.endswith(b" 1\n") for line in page)


def lose_nodes(cluster, fault):
    """Loses the leader of an idle cluster. Before that, a worker is stopped until a gateway avoids it."""
    client, sqs = cluster.client(), cluster.client(service="sqs")
    failover.settled(cluster)
    queues = until(lambda: [sqs.create_queue(QueueName=f"queue-{n}")["QueueUrl"] for n in range(8)], "queues")
    time.sleep(3 + random.random())
    worker = cluster.nodes("worker")[0]["pid"]
    os.kill(worker, signal.SIGSTOP)
    yield "worker stopped: until it is avoided", milliseconds_until(lambda: has_ejected_worker(cluster))
    os.kill(worker, signal.SIGCONT)
    time.sleep(3 + random.random())
    leader = until(cluster.leader, "a leader")
    os.kill(leader["pid"], signal.SIGKILL if fault == "killed" else signal.SIGSTOP)

    def send(url):
        return milliseconds_until(lambda: sqs.send_message(QueueUrl=url, MessageBody="text"))

    with ThreadPoolExecutor(len(queues)) as pool:
        sends = pool.map(send, queues)
        yield f"leader {fault}: next write", 1000 * failover.next_write(client, str(time.time()))[0]
        yield f"leader {fault}: next message, slowest of {len(queues)} queues", max(sends)
    if fault == "killed":
        cluster.wait_restarted(leader)
    else:
        os.kill(leader["pid"], signal.SIGCONT)


def failovers(executables):
    with contextlib.ExitStack() as stack:
        clusters = {one: stack.enter_context(running(3, 2, 2, executable=one)) for one in executables}
        for cluster in clusters.values():
            failover.create_written_function(cluster)
        time.sleep(SETTLE_S)
        for fault in ["killed", "stopped"] * int(os.environ.get("ROUNDS", 5)):
            for executable, cluster in clusters.items():
                for row, value in lose_nodes(cluster, fault):
                    yield row, executable, value


def table(title, executables, samples, digits):
    rows = collections.defaultdict(lambda: collections.defaultdict(list))
    for row, executable, value in samples:
        rows[row][executable].append(value)
    print(f"\n| {title}: median (highest) | {' | '.join(executables)} |\n|---|{'---|' * len(executables)}")
    for row, values in rows.items():
        cells = (f"{statistics.median(one):.{digits}f} ({max(one):.{digits}f})" for one in values.values())
        print(f"| {row} | {' | '.join(cells)} |", flush=True)


def http_api(aws, arn):
    apis = aws("apigatewayv2")
    return lambda number: apis.create_api(Name=f"idle-{number}", ProtocolType="HTTP", Target=arn)


def rest_api(aws, arn):
    apis = aws("apigateway")
    uri = f"arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{arn}/invocations"
    method = {
        "responses": {},
        "x-amazon-apigateway-integration": {"type": "aws_proxy", "httpMethod": "POST", "uri": uri},
    }

    def make(number):
        document = {
            "swagger": "2.0",
            "info": {"title": f"idle-{number}", "version": "1"},
            "paths": {"/{proxy+}": {"x-amazon-apigateway-any-method": method}},
        }
        apis.create_deployment(restApiId=apis.import_rest_api(body=json.dumps(document))["id"], stageName="dev")

    return make


def add(make, count):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(make, range(count)))


def memory_kb(cluster):
    statuses = (pathlib.Path(f"/proc/{pid}/status") for pid in {node["pid"] for node in cluster.info["nodes"]})
    return sum(int(re.search(r"RssAnon:\s+(\d+)", status.read_text())[1]) for status in statuses)


def apis(executables):
    for executable in executables:
        with running(*map(int, os.environ.get("SHAPE", "").split()), executable=executable) as cluster:
            arn = create(cluster.client(), "idle", {"app.py": "def handler(event, context): pass"})["FunctionArn"]
            aws = lambda service: cluster.client(service=service, retries=5)
            kinds = {"HTTP": http_api(aws, arn), "REST": rest_api(aws, arn)}
            for make in kinds.values():
                add(make, WARM_UP_APIS)
            yield f"% of a core with {2 * WARM_UP_APIS} APIs", executable, idle_percent(cluster)
            for name, make in kinds.items():
                before = memory_kb(cluster)
                add(make, APIS)
                yield f"% of a core with {APIS} more {name} APIs (wanted: no more)", executable, idle_percent(cluster)
                yield f"kB for each {name} API (wanted: 20)", executable, (memory_kb(cluster) - before) / APIS


CASES = {
    "cpu": ("% of a core, all processes", cpu, 2),
    "failover": ("failover, ms", failovers, 0),
    "apis": ("APIs without requests", apis, 2),
}

if __name__ == "__main__":
    (title, samples, digits), paths = CASES[sys.argv[1]], sys.argv[2:]
    table(title, paths, samples(paths), digits)
