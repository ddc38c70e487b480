"""Memory is admitted by measured use, and a full worker keeps its promises (ADR 61 and 75)."""

import concurrent.futures
import contextlib
import json
import pathlib
import re
import subprocess
import time

import botocore.exceptions
import pytest

from support import overcommit
from support.accounts import create_account
from support.harness import HEARTH, Cluster, create, invoke, processes, until
from support.metrics import metric, series

# With `hold`, an invocation waits until the test removes its file of that name. Then it fills `fill` MB.
APP = """
import os, time
SANDBOX = os.urandom(8).hex()
def handler(event, context):
    if "hold" in event and not os.path.exists("/tmp/released"):
        open("/tmp/" + event["hold"], "w").close()
        while os.path.exists("/tmp/" + event["hold"]):
            time.sleep(0.2)
        open("/tmp/released", "w").close()
    filled = b"x" * (event.get("fill", 0) << 20)
    time.sleep(event.get("sleep", 0))
    return SANDBOX
"""
MB = 1 << 20


class Worker:
    """A cluster with one small worker, and the function `name`, which has run a few times."""

    def __init__(self, cluster, name, threads):
        self.cluster, self.name, self.threads = cluster, name, threads
        self.client = cluster.client(max_pool_connections=64, read_timeout=300)
        (self.node,) = cluster.nodes("worker")
        self.deploy(name, 512)
        for _ in range(3):
            self.call(name)

    def deploy(self, name, memory):
        create(self.client, name, {"app.py": APP}, MemorySize=memory, Timeout=300)

    def call(self, name, **event):
        """The id of the sandbox, or the error response."""
        try:
            response, body = invoke(self.client, name, event)
        except botocore.exceptions.ClientError as error:
            return error.response
        assert "FunctionError" not in response, body
        return body

    def hold(self, count, **event):
        return [self.threads.submit(self.call, self.name, hold=self.name, **event) for _ in range(count)]

    def send(self, count, **event):
        for _ in range(count):
            self.client.invoke(
                FunctionName=self.name, InvocationType="Event", Payload=json.dumps({"hold": self.name, **event})
            )

    def held(self):
        """The files of the waiting invocations. Each sandbox shows its file through two processes."""
        files = {}
        for pid in processes(self.name):
            with contextlib.suppress(OSError):
                namespace = pathlib.Path(f"/proc/{pid}/ns/mnt").readlink()
                files[namespace] = pathlib.Path(f"/proc/{pid}/root/tmp/{self.name}")
        return list(files.values())

    def release(self):
        for file in self.held():
            with contextlib.suppress(OSError):
                file.unlink()

    def results(self, calls):
        until(lambda: self.release() or all(call.done() for call in calls), "all calls complete", 200, 0.2)
        return [call.result() for call in calls]

    def memory(self, kind):
        return metric(self.node, f"hearth_worker_memory_{kind}_bytes") / MB

    def outcomes(self, outcome):
        return sum(series(self.node, "hearth_invocations_total", outcome=outcome))

    def reserve(self, name):
        self.deploy(name, 128)
        self.client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)
        until(lambda: self.memory("reserved") == 128, "memory is reserved for a function that never ran")


@pytest.fixture
def worker(request, tmp_path, name):
    options = "[worker]\nmemory_mib = 1024\n" + getattr(request, "param", "")
    with concurrent.futures.ThreadPoolExecutor(64) as threads:
        with Cluster(tmp_path, options=options) as cluster:
            yield Worker(cluster, name, threads)


@pytest.mark.promise("a machine runs many functions that use little of their memory")
def test_sandboxes_are_charged_their_measured_use(worker):
    calls = worker.hold(12)
    until(lambda: len(worker.held()) == 12, "six times the worker's memory runs at once")
    until(lambda: 12 < worker.memory("used") < worker.memory("charged") >= 12 * 32, "running ones have a margin")
    assert len(set(worker.results(calls))) == 12
    until(lambda: worker.memory("charged") < 12 * 24, "frozen ones count with what they hold")
    assert metric(worker.node, "hearth_sandboxes") >= 12


@pytest.mark.parametrize("worker", ["memory_overcommit = 1"], indirect=True)
def test_without_overcommit_a_throttle_names_the_memory(worker):
    calls = worker.hold(8)
    throttle = next(concurrent.futures.as_completed(calls, 60)).result()
    assert (throttle["Error"]["Code"], throttle["Reason"]) == ("TooManyRequestsException", "InsufficientMemory")
    until(lambda: len(worker.held()) == 2, "two limits fit")
    until(lambda: metric(worker.node, "hearth_worker_saturation") == 1, "the worker is saturated")
    assert len({result for result in worker.results(calls) if isinstance(result, str)}) == 2


def test_a_reservation_follows_an_update_and_blocks_no_large_function(worker):
    worker.reserve("reserved")
    for _ in range(3):
        worker.call("reserved")
    until(lambda: 0 < worker.memory("reserved") < 128, "the reservation has the measured size")
    worker.client.update_function_configuration(FunctionName="reserved", MemorySize=256)
    until(lambda: worker.memory("reserved") == 256, "the reservation has the new limit")
    worker.deploy("large", 1024)
    assert isinstance(worker.call("large"), str)


def test_a_flood_of_events_leaves_room_for_reservations_and_synchronous_calls(worker):
    worker.reserve("reserved")
    worker.deploy("ordinary", 128)
    worker.send(60)
    (gateway,) = worker.cluster.nodes("gateway")
    until(lambda: series(gateway, "hearth_function_throttles_total", reason="InsufficientMemory"), "the worker is full")
    for name in ("ordinary", worker.name, "reserved"):
        assert isinstance(worker.call(name), str), name
    until(lambda: worker.release() or worker.outcomes("Success") >= 3 + 3 + 60, "all events run", 120, 0.2)


def test_sandboxes_that_outgrow_the_worker_are_paused_and_guarantees_hold(worker):
    client = worker.client
    worker.reserve("reserved")
    warm = worker.call("reserved")
    worker.deploy("provisioned", 256)
    client.publish_version(FunctionName="provisioned")
    version = {"FunctionName": "provisioned", "Qualifier": "1"}
    client.put_provisioned_concurrency_config(**version, ProvisionedConcurrentExecutions=1)
    until(lambda: client.get_provisioned_concurrency_config(**version)["Status"] == "READY", "it is provisioned")

    def timed_call():
        response, _ = invoke(client, worker.name, {"hold": worker.name, "fill": 440, "sleep": 1}, LogType="Tail")
        assert "FunctionError" not in response
        return time.monotonic(), response

    calls = [worker.threads.submit(timed_call) for _ in range(4)]
    until(lambda: len(worker.held()) == 4, "the calls run")
    largest = worker.threads.submit(worker.call, "provisioned:1", fill=230, sleep=6)
    until(lambda: worker.memory("used") > 250, "the provisioned sandbox is the largest")
    released = time.monotonic()
    worker.release()
    until(lambda: metric(worker.node, "hearth_worker_paused_sandboxes"), "the worker is full")
    assert worker.call("reserved") == warm, "its idle sandbox is not evicted"
    assert isinstance(largest.result(), str)

    ended, last = max(worker.results(calls), key=lambda result: result[0])
    explanation = explained(worker.cluster, last, "memory pause")
    record = json.loads(why(worker.cluster, last, "--json"))["Invocation"]
    phases, billed_ms = record["Phases"], int(re.search(r"Billed Duration: (\d+)", last["Log"])[1])
    assert 1 < phases["MemoryPauseUs"] / 1e6 < ended - released, explanation
    unpaused_us = record["DurationUs"] - phases["MemoryPauseUs"]
    assert billed_ms == record["Sandbox"]["BilledMs"]
    assert 1000 <= billed_ms < unpaused_us / 1e3 + 500


def why(cluster, response, *options):
    command = [HEARTH, "why", response["ResponseMetadata"]["RequestId"], *options]
    return subprocess.check_output(command, env=cluster.env(), text=True)


def explained(cluster, response, words):
    return until(lambda: words in (text := why(cluster, response)) and text, f"`hearth why` says: {words}")


def test_a_new_version_is_charged_the_estimate_of_its_predecessor(worker):
    worker.client.update_function_configuration(FunctionName=worker.name, MemorySize=1024)
    calls = worker.hold(8)
    until(lambda: len(worker.held()) == 8, "eight times the worker's memory runs at once")
    assert len(set(worker.results(calls))) == 8


@contextlib.contextmanager
def full_worker(tmp_path, name, memory_mib):
    shell = lambda command: subprocess.check_output(command, shell=True, text=True)
    with Cluster(tmp_path, options=f"[worker]\nmemory_mib = {memory_mib}\n") as cluster:
        red, blue = cluster.client(max_pool_connections=16, read_timeout=300), create_account(cluster, "blue")
        with overcommit.FullWorker(memory_mib, shell, red, blue.client(), blue.role, name) as worker:
            yield cluster, worker


@pytest.mark.parametrize("case", overcommit.CASES, ids=lambda case: case.__name__)
def test_overcommit(tmp_path, name, case):
    with full_worker(tmp_path, name, overcommit.CASES[case]) as (_, worker):
        case(worker)


def test_a_timeout_after_a_pause_is_the_failure_of_the_platform(tmp_path, name):
    with full_worker(tmp_path, name, 512) as (cluster, worker):
        (node,), client = cluster.nodes("worker"), worker.red
        outcomes = lambda outcome: sum(series(node, "hearth_invocations_total", outcome=outcome))
        worker.deploy(client, 256)
        for suffix in ("-call", "-event"):
            worker.deploy(client, 256, timeout=5, suffix=suffix)
        client.put_function_event_invoke_config(FunctionName=f"{name}-event", MaximumRetryAttempts=0)
        holders = worker.start(client, 2, before="start", fill=190, after="end")
        worker.wait_at("start", 2)
        worker.open("start")
        worker.wait_at("end", 2)

        client.invoke(FunctionName=f"{name}-event", InvocationType="Event", Payload=json.dumps({"fill": 220}))
        until(lambda: outcomes("MemoryPressure") == 1, "the event reaches its deadline")
        with pytest.raises(client.exceptions.ServiceException) as failure:
            invoke(client, f"{name}-call", {"fill": 220})
        assert "memory pause" in explained(cluster, failure.value.response, "The worker ran out of memory")
        assert worker.results(holders, "end") == ["ok"] * 2
        until(lambda: outcomes("Success") == 9 + 2 + 1, "the event is retried", 120)
        assert not outcomes("Timeout")
