"""The cost of workflows: `workflows.py [tasks|waiting|map]`. Without a case, all three run."""

import concurrent.futures
import http.client
import json
import os
import pathlib
import statistics
import sys
import time
import urllib.parse

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import create, running, until
from support.metrics import metric
from support.workflows import Workflows, chain, distributed, task

TASKS, ROUNDS = 10, 200
WAITING, OBJECTS = int(os.environ.get("WAITING", 100_000)), int(os.environ.get("OBJECTS", 10_000))
APP = {"app.py": "def handler(event, context):\n    return event\n"}
ANY_KEY = ["--auth", "any"]


class Connection:
    """Unsigned requests on one connection, which cost the client far less than those of an SDK."""

    def __init__(self, cluster):
        self.http = http.client.HTTPConnection(urllib.parse.urlsplit(cluster.info["endpoint"]).netloc, timeout=120)

    def send(self, method, path, body, headers=None):
        self.http.request(method, path, body.encode(), headers or {})
        response = self.http.getresponse()
        text = response.read()
        assert response.status == 200, text
        return text

    def states(self, operation, **members):
        headers = {"X-Amz-Target": f"AWSStepFunctions.{operation}", "Content-Type": "application/x-amz-json-1.0"}
        return json.loads(self.send("POST", "/", json.dumps(members), headers))


def in_parallel(cluster, count, request, connections=32):
    def part(first):
        connection = Connection(cluster)
        for number in range(first, count, connections):
            request(connection, number)

    with concurrent.futures.ThreadPoolExecutor(connections) as pool:
        list(pool.map(part, range(connections)))


def seconds(work):
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def pids(cluster, *roles):
    return {node["pid"] for role in roles for node in cluster.nodes(role)}


def cpu_share(cluster, period):
    """The share of a core that the controller and the gateway use."""

    def ticks():
        fields = [
            pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            for pid in pids(cluster, "controller", "gateway")
        ]
        return sum(int(one[11]) + int(one[12]) for one in fields)

    before = ticks()
    time.sleep(period)
    return (ticks() - before) / os.sysconf("SC_CLK_TCK") / period


def memory_mib(cluster, role):
    status = pathlib.Path(f"/proc/{cluster.nodes(role)[0]['pid']}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) // 1024


def tasks():
    with running(extra=ANY_KEY) as cluster:
        flows, connection = Workflows(cluster), Connection(cluster)
        # With a whole core, the function is not throttled, which would hide the workflow's cost.
        function = create(cluster.client(), "echo", APP, MemorySize=1769)["FunctionArn"]
        definition = chain(**{f"T{number}": task(function) for number in range(TASKS)})
        express, standard = flows.create(definition, type="EXPRESS"), flows.create(definition)

        def direct():
            for _ in range(TASKS):
                connection.send("POST", "/2015-03-31/functions/echo/invocations", "{}")

        def run_express():
            assert connection.states("StartSyncExecution", stateMachineArn=express)["status"] == "SUCCEEDED"

        def run_standard():
            arn = connection.states("StartExecution", stateMachineArn=standard)["executionArn"]
            done = flows.ended(arn)
            assert done["status"] == "SUCCEEDED"
            return (done["stopDate"] - done["startDate"]).total_seconds()

        rounds = [(seconds(direct), seconds(run_express)) for _ in range(ROUNDS)]
        plain, fast = (statistics.median(column) for column in zip(*rounds, strict=True))
        controller = cluster.nodes("controller")[0]
        before = metric(controller, "hearth_raft_applied_index")
        durable = statistics.median(run_standard() for _ in range(ROUNDS // 2))
        commits = (metric(controller, "hearth_raft_applied_index") - before) / (ROUNDS // 2)
        print(f"{TASKS} direct invocations: {plain * 1e3:.1f} ms")
        print(f"Express: {fast * 1e3:.1f} ms, {fast / plain:.2f} times as long")
        print(f"Standard: {durable * 1e3:.1f} ms, {commits:.1f} commits of the store for {TASKS} tasks")


def waiting():
    with running(extra=ANY_KEY) as cluster:
        flows, client = Workflows(cluster), cluster.client()
        machine = flows.create(chain(Sleep={"Type": "Wait", "Seconds": 86_400}))

        def deployment(prefix):
            return statistics.median(seconds(lambda n=n: create(client, f"{prefix}{n}", APP)) for n in range(9))

        idle, deployed = cpu_share(cluster, 30), deployment("before")
        taken = seconds(
            lambda: in_parallel(cluster, WAITING, lambda one, _: one.states("StartExecution", stateMachineArn=machine))
        )
        until(lambda: cpu_share(cluster, 3) < 0.1, "the first steps of all executions", 1_800)
        print(
            f"{WAITING:,} starts: {WAITING / taken:,.0f} a second; the controller has {memory_mib(cluster, 'controller')} MiB"
        )
        # The period has a rebuild of the timers.
        print(
            f"CPU: {idle:.1%} of a core before, {cpu_share(cluster, int(os.environ.get('PERIOD', 300))):.1%} while they wait"
        )
        print(f"A deployment: {deployed * 1e3:.0f} ms before, {deployment('after') * 1e3:.0f} ms while they wait")


def map_():
    # With two workers, each node has its own process.
    with running(workers=2, extra=ANY_KEY) as cluster:
        flows, s3 = Workflows(cluster), cluster.client(service="s3")
        s3.create_bucket(Bucket="objects")
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda n: s3.put_object(Bucket="objects", Key=f"in/{n}", Body=b"x" * 1_000), range(OBJECTS)))
        state = distributed(
            chain(Read=task("aws-sdk:s3:getObject", {"Bucket": "objects", "Key.$": "$.Key"})),
            ItemReader={
                "Resource": "arn:aws:states:::s3:listObjectsV2",
                "Parameters": {"Bucket": "objects", "Prefix": "in/"},
            },
            ResultWriter={
                "Resource": "arn:aws:states:::s3:putObject",
                "Parameters": {"Bucket": "objects", "Prefix": "out"},
            },
        )
        execution, began, samples = flows.start(flows.create(chain(All=state))), time.monotonic(), []
        while flows.api.describe_execution(executionArn=execution)["status"] == "RUNNING":
            store = int(metric(cluster.nodes("controller")[0], "hearth_account_store_bytes")) >> 20
            samples.append([memory_mib(cluster, "gateway"), memory_mib(cluster, "controller"), store])
            time.sleep(0.5)
        run = flows.api.list_map_runs(executionArn=execution)["mapRuns"][0]["mapRunArn"]
        failed = flows.executions(mapRunArn=run, statusFilter="FAILED")
        assert not failed, flows.ended(failed[0]["executionArn"])
        counts = flows.api.describe_map_run(mapRunArn=run)["itemCounts"]
        assert counts["succeeded"] == counts["resultsWritten"] == OBJECTS
        print(f"A distributed Map over {OBJECTS:,} objects: {time.monotonic() - began:.0f} s")
        for role, column in zip(("gateway", "controller", "metadata store"), zip(*samples, strict=True), strict=True):
            peaks = [max(column[: len(column) * part // 8 + 1]) for part in range(9)]
            print(f"The {role}'s peak in MiB, at the start and after each eighth: {peaks}")


if __name__ == "__main__":
    for name, case in {"tasks": tasks, "waiting": waiting, "map": map_}.items():
        if name in sys.argv[1:] or len(sys.argv) == 1:
            case()
