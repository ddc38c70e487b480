"""Loads that fill a cluster or start from zero: scale.py EXECUTABLE...

Each row gets a new cluster with default options. docs/internals/benchmarks.md explains the rows and the variables."""

import contextlib
import dataclasses
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import report
import sdk_starts
import servers
import step
from open_loop import Target, failures, send, worker_total
from support.harness import ROOT, alive, create
from support.metrics import metric, series

CHART = ROOT / "target" / "scale.svg"
SANDBOXES = int(os.environ.get("SANDBOXES", 150))
SPIKE_MIB = int(os.environ.get("MEMORY", 1024))
# With the interpreter, this function uses about 20 MB.
SLEEP = """import os, time
memory, count = os.urandom(12 << 20), 0
def handler(event, context):
    global count
    count, began = count + 1, time.time()
    time.sleep(event["ms"] / 1e3)
    return {"cold": count == 1, "began": began, "ended": time.time()}
"""
PYTHON_SDK = """import time, boto3
client = boto3.client("dynamodb")
def handler(event, context):
    time.sleep(event["ms"] / 1e3)
"""
NODE_SDK = """import { DynamoDBClient } from "@aws-sdk/client-dynamodb";
const client = new DynamoDBClient();
export const handler = (event) => new Promise((resolve) => setTimeout(resolve, event.ms));
"""
NEW_CLIENT = """import { ListQueuesCommand, SQSClient } from "@aws-sdk/client-sqs";
let count = 0;
export const handler = async () => {
  await new SQSClient().send(new ListQueuesCommand());
  return ++count;
};
"""
# Each connection sends one request, as those in the pool of an SDK have.
IDLE_CONNECTIONS = """import socket, time
held = []
def handler(event, context):
    address = socket.gethostbyname("sqs.us-east-1.amazonaws.com")
    while len(held) < event["connections"]:
        held.append(socket.create_connection((address, 80), 5))
        held[-1].sendall(b"GET / HTTP/1.1\\r\\nHost: sqs.us-east-1.amazonaws.com\\r\\n\\r\\n")
"""


def deploy(cluster, name, source=SLEEP, memory_mib=1024):
    create(cluster.client(), name, {"app.py": source}, MemorySize=memory_mib, Timeout=120)
    return Target(cluster, name)


def deploy_reserved(cluster):
    target = deploy(cluster, "reserved")
    cluster.client().put_function_concurrency(FunctionName="reserved", ReservedConcurrentExecutions=5)
    target.call(ms=0)
    return target


def deploy_sdk_caller(cluster):
    create(cluster.client(), "caller", {"app.mjs": NEW_CLIENT}, "nodejs22.x", MemorySize=1024, Timeout=5)
    return Target(cluster, "caller")


def send_events(cluster, name, events):
    client = cluster.client()
    for event in events:
        client.invoke(FunctionName=name, InvocationType="Event", Payload=json.dumps(event))


def summary(calls):
    latencies = [call.latency for call in calls if call.is_success]
    slowest = f", the slowest in {max(latencies) * 1e3:,.0f} ms" if latencies else ""
    return f"{len(latencies)} of {len(calls)} calls succeed{slowest}"


def concurrency(cluster):
    target = deploy(cluster, "large")
    for _ in range(5):
        target.call(ms=300)
    calls = send(target.calls([0] * SANDBOXES, ms=10_000), 25)
    spans = [json.loads(call.body) for call in calls if call.is_success]
    peak = max((sum(other["began"] <= one["began"] < other["ended"] for other in spans) for one in spans), default=0)
    return peak == SANDBOXES, "{} at once; {} rejected, {} failed".format(peak, *failures(calls))


def reservation(cluster):
    reserved = deploy_reserved(cluster)
    deploy(cluster, "batch")
    send_events(cluster, "batch", [{"ms": 40_000}] * 100)
    # The events get three seconds to fill the worker.
    calls = send(reserved.calls(range(3, 13), ms=0), 5)
    running = worker_total(cluster, "invocations_in_flight")
    return running > 0 and not any(failures(calls)), f"{summary(calls)}; {running} events run"


def placement(cluster):
    targets = [deploy(cluster, f"turn-{number}", memory_mib=512) for number in range(20)]
    calls = send([target.calls([turn * 0.3], ms=0)[0] for turn, target in enumerate(targets * 2)], 12)
    cold = sum(json.loads(call.body)["cold"] for call in calls[20:] if call.is_success)
    empty = sum(metric(node, "hearth_sandboxes") == 0 for node in cluster.nodes("worker"))
    failed = sum(failures(calls))
    return cold + failed == 0, f"{cold} of 20 repeat invocations are cold, {failed} failed; {empty} workers are empty"


def new_clients(cluster):
    target = deploy_sdk_caller(cluster)
    # A call that follows a response at once may get a second sandbox, so one sandbox needs more than 900 calls.
    for number in range(1, 3_000):
        [call] = send(target.calls([0]), 20)
        if not call.is_success:
            return False, f"invocation {number} fails after {call.latency:.1f} s"
        if int(call.body) == 900:
            break
    return int(call.body) == 900, f"{number} invocations succeed, {int(call.body)} of them in the last sandbox"


def idle_connections(cluster):
    caller = deploy_sdk_caller(cluster)
    holders = [deploy(cluster, f"holder-{number}", IDLE_CONNECTIONS, 128) for number in range(55)]
    for holder in holders:
        holder.call(connections=0)
    before = [caller.call() for _ in range(3)][-1].latency
    # All connections must be open before the gateway closes the first idle one.
    opened = send([holder.calls([turn * 0.1], connections=50)[0] for turn, holder in enumerate(holders)], 40)
    assert not any(failures(opened)), summary(opened)
    [call] = send(caller.calls([2]), 10)
    result = f"takes {call.latency * 1e3:,.0f} ms" if call.is_success else f"fails after {call.latency:.1f} s"
    return call.is_success and call.latency < before + 0.1, f"the call {result}; {before * 1e3:.0f} ms without them"


def completed_events(sqs, queue):
    """Counts the distinct events in a destination. It waits long enough for each paused one to fill its memory."""
    seen, deadline = set(), time.monotonic() + 500
    while len(seen) < SANDBOXES and time.monotonic() < deadline:
        response = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=1, VisibilityTimeout=600)
        seen |= {json.loads(message["Body"])["requestPayload"]["id"] for message in response.get("Messages", [])}
    return len(seen)


def memory_spike(cluster):
    pids = {cluster.storage_pid(), *(node["pid"] for node in cluster.info["nodes"])}
    files = {"bootstrap": servers.RUST_SLEEP.with_name("spike").read_bytes()}
    create(cluster.client(), "spike", files, "provided.al2023", MemorySize=SPIKE_MIB, Timeout=900)
    reserved, target, sqs = deploy_reserved(cluster), Target(cluster, "spike"), cluster.client(service="sqs")
    queue = sqs.create_queue(QueueName="completed")["QueueUrl"]
    destinations = {"OnSuccess": {"Destination": "arn:aws:sqs:us-east-1:000000000000:completed"}}
    cluster.client().put_function_event_invoke_config(FunctionName="spike", DestinationConfig=destinations)
    for _ in range(5):
        target.call(begin=time.time() + 0.3, end=0)
    begin = time.time() + 15
    times = {"begin": begin, "end": begin + 20}
    send_events(cluster, "spike", ({"id": number, **times} for number in range(SANDBOXES)))
    time.sleep(max(begin - 0.5 - time.time(), 0))
    running = worker_total(cluster, "invocations_in_flight")
    # Filling the memory can take minutes, and the neighbour is called for all that time.
    with ThreadPoolExecutor(1) as pool:
        counting, calls, paused = pool.submit(completed_events, sqs, queue), [], 0
        while not counting.done():
            calls += send(reserved.calls([1], ms=0), 12)
            paused = max(paused, worker_total(cluster, "worker_paused_sandboxes"))
    completed, exited = counting.result(), sum(not alive(pid) for pid in pids)
    [worker] = cluster.nodes("worker")
    terminated = sum(series(worker, "hearth_invocations_total", outcome="MemoryPressure"))
    parts = [
        f"{running} run before the spike, up to {paused} are paused, {terminated:.0f} are terminated",
        f"{exited} nodes exited",
        summary(calls),
        f"{completed} of {SANDBOXES} events completed after {time.time() - begin:.0f} s",
    ]
    is_full = running == SANDBOXES and paused + terminated > 0
    return is_full and completed == SANDBOXES and not exited and not any(failures(calls)), "; ".join(parts)


@dataclasses.dataclass
class Row:
    title: str
    required: str
    # Takes a cluster. Returns whether the requirement is met, and the result as text.
    measure: Callable
    workers: int = 1
    deadline_seconds: int = 180


def step_rows():
    python = sdk_starts.Row("Python with boto3", None, "python3.11", {"app.py": PYTHON_SDK})
    node = sdk_starts.Row("Node.js with the SDK", None, "nodejs22.x", {"app.mjs": NODE_SDK})
    java = sdk_starts.Row(
        "Java with the SDK", None, sdk_starts.JAVA, {}, sdk_starts.build_java_classes, "Sleep::handleRequest", 512
    )
    rust = sdk_starts.Row("Rust", None, "provided.al2023", {"bootstrap": servers.RUST_SLEEP.read_bytes()})
    steps = [
        (step.Step(python), 1),
        (step.Step(node), 1),
        (step.Step(java), 1),
        (step.Step(dataclasses.replace(python, memory_mib=1024)), 1),
        (step.Step(python), 3),
        (step.Step(rust, 2_000, 10), 1),
    ]
    required = "from second 20: no rejection, p50 at most 1.5 x warm; at most 1.5 x the needed sandboxes"
    for number, (one, workers) in enumerate(steps, 1):
        title = f"B{number}. {one.title}" + (f", {workers} workers" if workers > 1 else "")
        yield Row(title, required, one, workers, step.SECONDS + 150)


def rows():
    return [
        Row("A. concurrent invocations of a 1,024 MB function that uses 20 MB", f"{SANDBOXES}", concurrency),
        *step_rows(),
        Row("C. a reserved function beside 100 events of 40 s", "all succeed", reservation),
        Row("D. 20 functions of 512 MB in turn, 8 workers", "0 cold", placement, 8),
        Row("E. a new SDK client in each invocation", "900 succeed in one sandbox", new_clients),
        Row("F. a call beside 55 x 50 idle connections", "no delay (under 100 ms)", idle_connections),
        Row(
            f"G. {SANDBOXES} sandboxes suddenly use {SPIKE_MIB:,} MB each",
            "no node exits, all reserved calls succeed, all events complete",
            memory_spike,
            deadline_seconds=600,
        ),
    ]


class DeadlineExceeded(BaseException):
    """It is no `Exception`, because `until` and the SDK would retry after one."""


def on_alarm(*_):
    raise DeadlineExceeded


def run(row, executable):
    """Returns whether the requirement is met, and the result. A failure does not stop the other rows."""
    with servers.Servers() as started:
        cluster = started.default_cluster(executable, row.workers, os.environ.get("CLUSTER_MEMORY"))
        signal.alarm(row.deadline_seconds)
        try:
            return row.measure(cluster)
        except (Exception, DeadlineExceeded) as error:
            print(traceback.format_exc(), cluster.output()[-2_000:], file=sys.stderr)
            return False, f"no result: {type(error).__name__}"
        finally:
            signal.alarm(0)
            # This makes the signal of `Cluster.stop` the second one, which does not wait for running invocations.
            cluster.process.send_signal(signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                cluster.process.wait(3)


def main(executables):
    signal.signal(signal.SIGALRM, on_alarm)
    print(report.table(["load", "executable", "result", "required", "verdict"], []), flush=True)
    steps = {}
    for row in rows():
        if not re.search(os.environ.get("ROWS", ""), row.title):
            continue
        for executable in executables:
            is_met, result = run(row, executable)
            verdict = "reached" if is_met else "**missed**"
            print(f"| {row.title} | {executable} | {result} | {row.required} | {verdict} |", flush=True)
        if isinstance(row.measure, step.Step):
            steps[row.title] = row.measure
    if steps:
        step.chart(steps, CHART)
        print(f"\nThe chart is {CHART}")


if __name__ == "__main__":
    main(sys.argv[1:])
