"""Queues, buckets, workflows, parameters and a whole application, beside the servers that people would use instead."""

import argparse
import contextlib
import dataclasses
import functools
import os
import pathlib
import random
import re
import sys
import time
import urllib.parse
from collections.abc import Callable

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import measure
import report
import servers
import service_peers
from support.harness import HEARTH, ROOT, create, permit_service, until
from support.metrics import metric
from support.namespaces import inside, linked
from support.workflows import Workflows, chain

BYTES, LARGE_BYTES = 1_024, 8 << 20
SECONDS = int(os.environ.get("DURATION", 2))
BATCH = 10
# The label of this tree's build.
NEW = "Hearth"
PRODUCER = """
import os, uuid, boto3
table, sqs = boto3.client("dynamodb"), boto3.client("sqs")
def handler(event, context):
    table.put_item(TableName="orders", Item={"id": {"S": str(uuid.uuid4())}, "text": {"S": event["body"]}})
    sqs.send_message(QueueUrl=os.environ["QUEUE"], MessageBody=event["body"])
    return {"statusCode": 201}
"""
EMPTY = {"app.py": "def handler(event, context):\n    pass\n"}


@dataclasses.dataclass
class Comparison:
    """One load. Each of its `cases` runs a round, and returns at least a rate and the CPU time of one unit of work.

    The goal is a ratio of Hearth's `figure` to that of the case `reference`: a minimum for rates, a maximum for others."""

    title: str
    cases: dict[str, Callable]
    reference: str | None = None
    goal: float | None = None
    figure: str = "rate"


class Hearth(service_peers.AwsServer):
    def __init__(self, started, executable, controllers=1):
        self.cluster = started.cluster(executable, (controllers, 1, 1)).with_role()
        super().__init__(self.cluster.info["endpoint"], servers.root_keys(self.cluster), [self.cluster.process.pid])

    def function(self, name, code, **members):
        create(self.client("lambda"), name, code, "python3.11", MemorySize=servers.ONE_CPU_MIB, Timeout=30, **members)

    def cpu_by_role(self, before, count):
        """The CPU time of each role for one unit of work, if each node is a process. The busiest controller leads."""
        used = lambda role: sorted(load.cpu_since(before, [node["pid"]]) / count for node in self.cluster.nodes(role))
        *followers, leader = used("controller")
        if not followers:
            return {}
        return {
            "gateway": sum(used("gateway")),
            "leader": leader,
            "follower": followers[0],
            "worker": sum(used("worker")),
        }


def clusters(started, builds, controllers=1):
    return {label: Hearth(started, executable, controllers) for label, executable in builds.items()}


def each(targets, run, *arguments):
    return {label: functools.partial(run, target, *arguments) for label, target in targets.items()}


def closed(target, requests, connections):
    before = load.cpu_us(load.family(target.server.roots))
    result = load.closed(target.server, requests, connections, SECONDS)
    return result | (target.cpu_by_role(before, result["count"]) if isinstance(target, Hearth) else {})


def per_unit(result, units):
    """Converts the result for requests into that for the units of work in them."""
    times = {name: result[name] / units for name in ("cpu", *report.ROLES) if name in result}
    return result | times | {"rate": result["rate"] * units}


class Queue:
    """A queue that is deleted at the end of a `with` block."""

    def __init__(self, target):
        self.target, self.sqs = target, target.client("sqs")
        self.url = self.sqs.create_queue(QueueName=f"bench-{time.time_ns()}")["QueueUrl"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        has_messages = self.depth() > 0
        self.sqs.delete_queue(QueueUrl=self.url)
        if has_messages:
            # Hearth deletes them in the background, starting within a second.
            wait_until_idle(period=1.2)

    def attributes(self):
        return self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["All"])["Attributes"]

    def depth(self):
        counts = self.attributes()
        return sum(int(counts[f"ApproximateNumberOfMessages{state}"]) for state in ("", "NotVisible"))

    def wait_for_depth(self, depth):
        """Waits until at most so many messages are left. Unlike `until`, it checks at a fixed rate, for exact times."""
        end = time.monotonic() + 300
        while self.depth() > depth:
            assert time.monotonic() < end, "the function does not get the messages"
            time.sleep(0.05)

    def send_request(self, count=1):
        entry = {"MessageBody": "x" * BYTES}
        input = entry if count == 1 else {"Entries": [{"Id": str(n), **entry} for n in range(count)]}
        operation = "SendMessage" if count == 1 else "SendMessageBatch"
        return self.target.json_request("sqs", f"AmazonSQS.{operation}", {"QueueUrl": self.url, **input})

    @contextlib.contextmanager
    def read_by(self, function, batch_size):
        client = self.target.client("lambda")
        source = {"EventSourceArn": self.attributes()["QueueArn"], "BatchSize": batch_size}
        mapping = client.create_event_source_mapping(FunctionName=function, **source)
        yield
        client.delete_event_source_mapping(UUID=mapping["UUID"])


def send_round(target, connections, count=1):
    """Counts the messages that the queue has, so that an entry of a batch which failed does not count."""
    with Queue(target) as queue:
        result = closed(target, [queue.send_request(count)], connections)
        return per_unit(result, min(count, queue.depth() / result["count"]))


def backlog_round(hearth, batch_size):
    """The rate at which a backlog shrinks, from its first deletion to its last."""
    with Queue(hearth) as queue:
        while (backlog := queue.depth()) < 4_000 * SECONDS * min(batch_size, 4):
            load.closed(hearth.server, [queue.send_request(BATCH)], 16, 1)
        wait_until_idle()
        with queue.read_by("empty", batch_size):
            queue.wait_for_depth(backlog - 1)
            pids = functools.partial(load.family, hearth.server.roots)
            count, begun, before = queue.depth(), time.monotonic(), load.cpu_us(pids())
            queue.wait_for_depth(0)
            rate, cpu = count / (time.monotonic() - begun), load.cpu_since(before, pids()) / count
            return {"rate": rate, "cpu": cpu, **hearth.cpu_by_role(before, count)}


def sends(started, builds):
    three = clusters(started, builds, 3)
    etcd, nats = service_peers.etcd(started, BYTES), service_peers.nats(started, BYTES)
    peers = lambda count: {"etcd": lambda: etcd(count, SECONDS), "NATS": lambda: nats(count, SECONDS)}
    yield Comparison("SendMessage, three copies, 1 connection", each(three, send_round, 1))
    for count in (16, 64, 256):
        cases = each(three, send_round, count) | peers(count)
        yield Comparison(f"SendMessage, three copies, {count} connections", cases, "etcd", 1)
    cases = each(three, send_round, 64, BATCH) | {"etcd": peers(64)["etcd"]}
    yield Comparison(f"SendMessageBatch of {BATCH}, three copies, 64 connections", cases, "etcd", 3)


def backlogs(started, builds):
    three = clusters(started, builds, 3)
    for hearth in three.values():
        hearth.function("empty", EMPTY)
    invoke = servers.invocation(three[NEW].endpoint, "empty", three[NEW].keys)
    direct = {"direct invocations": lambda: closed(three[NEW], [invoke(measure.text(BYTES))], 32)}
    for size, goal in ((1, 0.5), (BATCH, 2.5)):
        cases = each(three, backlog_round, size) | direct
        yield Comparison(f"A backlog reaches a function, three copies, batch size {size}", cases, *direct, goal)


def single_node(started, builds):
    elasticmq = service_peers.elasticmq(started)
    # The JVM compiles its code under load.
    for _ in range(10):
        send_round(elasticmq, 64)
    cases = each(clusters(started, builds) | {"ElasticMQ": elasticmq}, send_round, 64)
    yield Comparison("SendMessage, one node, 64 connections", cases, "ElasticMQ", 1)


def object_round(store, method, size, connections):
    """Each key has two contents, because a store may skip a write that changes nothing."""
    keys = [f"/data/{size}-{n}" for n in range(250 if size == BYTES else 4)]
    sign = functools.partial(servers.signed, store.endpoint, store.keys, "s3")
    if method == "GET":
        return closed(store, [sign(key, {}, b"", method) for key in keys], connections)
    return closed(store, [sign(key, {}, random.randbytes(size), method) for key in keys * 2], connections)


def objects(started, builds):
    stores = clusters(started, builds)
    for store in stores.values():
        store.client("s3").create_bucket(Bucket="data")
    stores |= {"MinIO": service_peers.minio(started), "SeaweedFS": service_peers.seaweedfs(started)}
    for size, name, connections, goal in ((BYTES, "1 kB", 32, 1), (LARGE_BYTES, "8 MB", 4, 0.8)):
        # The puts come first, because they write the objects.
        for method in ("PUT", "GET"):
            cases = each(stores, object_round, method, size, connections)
            yield Comparison(f"{method.title()}Object of {name}, {connections} connections", cases, "MinIO", goal)


def base_label(builds):
    return next(label for label in builds if label != NEW) if len(builds) > 1 else None


def start_round(hearth, workflows):
    """The rate is that of the starts. The CPU times are those of whole executions with one state."""
    machine = workflows.create(chain(Only={"Type": "Pass"}))
    input = {"stateMachineArn": machine, "input": measure.text(BYTES).decode()}
    before = load.cpu_us(load.family(hearth.server.roots))
    result = closed(hearth, [hearth.json_request("states", "AWSStepFunctions.StartExecution", input)], 32)
    running = lambda: workflows.api.list_executions(stateMachineArn=machine, statusFilter="RUNNING", maxResults=1)
    until(lambda: not running()["executions"], "all executions have ended", 300, every=0.5)
    cpu = load.cpu_since(before, load.family(hearth.server.roots)) / result["count"]
    return {**result, "cpu": cpu, **hearth.cpu_by_role(before, result["count"])}


def executions(started, builds):
    all = clusters(started, builds)
    cases = {label: functools.partial(start_round, one, Workflows(one.cluster)) for label, one in all.items()}
    yield Comparison("StartExecution, 32 connections", cases, base_label(builds), 2)


def parameter_case(hearth):
    """Returns the function that runs a round of reads of 200 parameters."""
    names, ssm = [f"/bench/{n}" for n in range(200)], hearth.client("ssm")
    for name in names:
        ssm.put_parameter(Name=name, Value="x" * BYTES, Type="String")
    request = lambda name: hearth.json_request("ssm", "AmazonSSM.GetParameter", {"Name": name}, "1.1")

    def run():
        result = closed(hearth, list(map(request, names)), 32)
        # Each read has a CloudTrail event. To drop it would be cheaper.
        assert not metric(hearth.cluster.nodes("gateway")[0], "hearth_gateway_audit_dropped_total")
        return result

    return run


def parameters(started, builds):
    cases, proxy = {label: parameter_case(one) for label, one in clusters(started, builds).items()}, started.proxy()

    def forward_round():
        result = load.closed(proxy, [proxy.request(measure.text(BYTES))], 32, SECONDS)
        return {**result, "cpu": result["platform"]}

    yield Comparison("GetParameter, 32 connections", cases | {"nginx": forward_round}, "nginx", 6, "cpu")


def roles(started, builds):
    """The loads that are measured on one node above, with a process for each role."""
    hearth = Hearth(started, builds[NEW], 3)
    hearth.function("empty", EMPTY)
    invoke, workflows = servers.invocation(hearth.endpoint, "empty", hearth.keys), Workflows(hearth.cluster)
    for name, case in {
        "Invoke": lambda: closed(hearth, [invoke(measure.text(BYTES))], 32),
        "GetParameter": parameter_case(hearth),
        "StartExecution": lambda: start_round(hearth, workflows),
    }.items():
        yield Comparison(f"{name}, three controllers, 32 connections", {NEW: case})


def deploy_application(hearth, stack):
    """Deploys an HTTP API whose function writes to a table and to a queue, which a second function reads. Returns the
    function that runs a round, which ends when that queue is empty."""
    hearth.client("dynamodb").create_table(
        TableName="orders",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )
    queue, functions = stack.enter_context(Queue(hearth)), hearth.client("lambda")
    hearth.function("producer", {"app.py": PRODUCER}, Environment={"Variables": {"QUEUE": queue.url}})
    hearth.function("consumer", EMPTY)
    permit_service(functions, "producer", "apigateway")
    arn = functions.get_function_configuration(FunctionName="producer")["FunctionArn"]
    api = hearth.client("apigatewayv2").create_api(Name="orders", ProtocolType="HTTP", Target=arn)
    stack.enter_context(queue.read_by("consumer", BATCH))
    url = urllib.parse.urlsplit(api["ApiEndpoint"])
    request = servers.plain(url.netloc, "/orders")(measure.text(BYTES))

    def run():
        result, ended = closed(hearth, [request], 16), time.monotonic()
        queue.wait_for_depth(0)
        return {**result, "rate": result["count"] / (result["count"] / result["rate"] + time.monotonic() - ended)}

    return run


def application(started, builds):
    cases = {label: deploy_application(hearth, started) for label, hearth in clusters(started, builds).items()}
    # Sandboxes that load boto3 need longer than one round to start.
    for run in [*cases.values()] * 2:
        run()
    yield Comparison(
        "HTTP API, function, PutItem, SendMessage, function; 16 connections", cases, base_label(builds), 1.5
    )


GROUPS = [sends, backlogs, single_node, objects, executions, parameters, application, roles]


def wait_until_idle(period=0.3, limit=30):
    """Waits until the servers have completed what a round left behind, such as compactions and deletions."""
    pids, end = load.family([os.getpid()]), time.monotonic() + limit
    while time.monotonic() < end:
        before = load.cpu_us(pids)
        time.sleep(period)
        if load.cpu_since(before, pids) < period * 0.2e6:
            return


def run(comparison):
    """Returns the rounds of each case. The cases take turns, and the first round is not counted."""
    rounds = {label: [] for label in comparison.cases}
    for number in range(measure.round_count(3) + 1):
        for label, case in comparison.cases.items():
            wait_until_idle()
            result = case()
            print(f"{comparison.title}: round {number}: {label}: {result['rate']:,.0f} a second", file=sys.stderr)
            assert not result.get("refused") and not result.get("broken"), f"requests to {label} failed: {result}"
            rounds[label].append(result)
    return {label: all[1:] for label, all in rounds.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", metavar="LABEL=FILE", action="append", default=[], help="an earlier executable")
    parser.add_argument("--write", action="store_true", help="write docs/internals/benchmarks.md and its chart")
    options = parser.parse_args()
    builds = {NEW: HEARTH, **dict(base.split("=", 1) for base in options.base)}
    description, found = report.machine(measure.round_count(3)), []
    for group in GROUPS:
        if re.search(os.environ.get("ROWS", ""), group.__name__):
            with servers.Servers() as started:
                found += [(comparison, run(comparison)) for comparison in group(started, builds)]
    parts = {"services_run": description, "services": report.comparisons(found, NEW)}
    parts["roles"] = report.roles(found, NEW)
    print("\n\n".join(parts.values()))
    if options.write:
        report.write_parts(ROOT / "docs/internals/benchmarks.md", parts)
        report.comparison_chart(found, NEW, ROOT / "docs/internals/services.svg")


if __name__ == "__main__":
    # Some peers open further ports on all addresses.
    with linked("services") as namespaces, inside(namespaces[0]):
        main()
