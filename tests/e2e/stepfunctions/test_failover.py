"""Workflows while nodes die. `make test SUITE=soak` runs the first test with 5,000 executions."""

import collections
import concurrent.futures
import itertools
import json
import os
import signal
import threading
import time

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from support.harness import Cluster, create, until, until_equal
from support.resources import create_queue
from support.workflows import Workflows, chain, check_history, task

EXECUTIONS = int(os.environ.get("EXECUTIONS", 60))
KILL_EVERY = 3
APP = "import time\ndef handler(event, context):\n    time.sleep(event.get('sleep', 0))\n    return event\n"
RETRY = [{"ErrorEquals": ["States.ALL"], "MaxAttempts": 100, "BackoffRate": 1}]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, controllers=3, workers=2, gateways=2) as cluster:
        yield cluster


class Persistent:
    """Calls an operation at one gateway after another, until one responds."""

    def __init__(self, cluster, service):
        endpoints = [f"http://{node['addr']}" for node in cluster.nodes("gateway")]
        self.clients = itertools.cycle([cluster.client(one, service, max_pool_connections=20) for one in endpoints])

    def __call__(self, operation, accepted=(), **members):
        def attempt():
            try:
                return getattr(next(self.clients), operation)(**members)
            except ClientError as error:
                code, status = error.response["Error"]["Code"], error.response["ResponseMetadata"]["HTTPStatusCode"]
                if code in accepted:
                    return {"accepted": code}
                assert status >= 500 or "Throttl" in code, error
            except BotoCoreError:
                pass

        return until(attempt, operation, 120, every=0.1)


@pytest.mark.long
def test_each_execution_ends_once_while_nodes_are_killed(cluster):
    flows, sqs = Workflows(cluster), cluster.client(service="sqs")
    function = create(cluster.client(), "echo", {"app.py": APP})["FunctionArn"]
    (tokens, _), (effects, _) = (create_queue(sqs, name, VisibilityTimeout="10") for name in ("tokens", "effects"))
    callback = {"QueueUrl": tokens, "MessageBody.$": "$$.Task.Token"}
    once = task("sqs:sendMessage", {"QueueUrl": effects, "MessageBody.$": "$$.Execution.Name"}, Next="Sent")
    branches = [
        chain(
            Invoke=task(function, Retry=RETRY), Pause={"Type": "Wait", "Seconds": 2}, Again=task(function, Retry=RETRY)
        ),
        chain(Ask=task("sqs:sendMessage.waitForTaskToken", callback, Retry=RETRY)),
        chain(
            Once={**once, "Catch": [{"ErrorEquals": ["States.ALL"], "Next": "Unknown"}]},
            Sent={"Type": "Pass", "Result": "sent", "End": True},
            Unknown={"Type": "Pass", "Result": "unknown"},
        ),
    ]
    machine = flows.create(chain(All={"Type": "Parallel", "Branches": branches}))
    states, queues = Persistent(cluster, "stepfunctions"), Persistent(cluster, "sqs")
    sent, kills = collections.defaultdict(set), []

    def drain(url, handle):
        messages = queues("receive_message", QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=1).get(
            "Messages", []
        )
        for message in messages:
            handle(message)
        if messages:
            entries = [{"Id": str(n), "ReceiptHandle": one["ReceiptHandle"]} for n, one in enumerate(messages)]
            queues("delete_message_batch", QueueUrl=url, Entries=entries)
        return messages

    def respond():
        while not stopping.is_set():
            drain(
                tokens,
                lambda one: states("send_task_success", ["TaskTimedOut"], taskToken=one["Body"], output='"called"'),
            )

    def kill():
        nodes = [cluster.nodes(role) for role in ("gateway", "controller", "worker")]
        order = itertools.cycle(
            [nodes[0][0], nodes[1][0], nodes[2][0], nodes[0][1], nodes[1][1], nodes[2][1], nodes[1][2]]
        )
        while not stopping.wait(KILL_EVERY):
            wanted = next(order)
            if wanted["role"] == "controller":
                # On a busy machine, a restart takes longer than the pause. Further kills would leave no majority.
                until(lambda: all(one["ready"] for one in cluster.nodes("controller")), "all controllers", 120)
            node = next(one for one in cluster.nodes(wanted["role"]) if one["id"] == wanted["id"])
            if node["pid"]:
                cluster.kill(node)
                kills.append(node["role"])

    def start(number):
        # A repeated request finds that the first one has started the execution.
        states(
            "start_execution",
            ["ExecutionAlreadyExists"],
            stateMachineArn=machine,
            name=f"e{number}",
            input=json.dumps({"n": number}),
        )
        # The starts are spread over at least four kills.
        time.sleep(4 * 4 * KILL_EVERY / EXECUTIONS)

    stopping, began = threading.Event(), time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(9) as background, concurrent.futures.ThreadPoolExecutor(4) as pool:
        helpers = [background.submit(work) for work in (kill, *[respond] * 6)]
        try:
            list(pool.map(start, range(EXECUTIONS)))

            def running():
                """The name and the history of an execution that is still running."""
                page = states("list_executions", stateMachineArn=machine, statusFilter="RUNNING", maxResults=1)
                for one in page["executions"]:
                    events = states("get_execution_history", executionArn=one["executionArn"])["events"]
                    return one["name"], [
                        f"{event['timestamp']:%M:%S} {event['id']}<{event['previousEventId']} {event['type']}"
                        for event in events
                    ]
                return None

            until_equal(running, None, "the end of all executions", timeout=150 + EXECUTIONS / 5, every=0.5)
        finally:
            stopping.set()
        for helper in helpers:
            helper.result()
        seconds = time.monotonic() - began

        def is_drained():
            drain(effects, lambda one: sent[one["Body"]].add(one["MessageId"]))
            return set(
                queues("get_queue_attributes", QueueUrl=effects, AttributeNames=counts)["Attributes"].values()
            ) == {"0"}

        counts = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        until(is_drained, "all effects", 120 + EXECUTIONS / 20, every=0)

        def verify(number):
            arn = machine.replace(":stateMachine:", ":execution:") + f":e{number}"
            events = states("get_execution_history", executionArn=arn)["events"]
            check_history(events)
            exits = collections.Counter(
                one["stateExitedEventDetails"]["name"] for one in events if "stateExitedEventDetails" in one
            )
            assert set(exits.values()) == {1}, events
            *results, effect = json.loads(events[-1]["executionSucceededEventDetails"]["output"])
            assert results == [{"n": number}, "called"]
            assert len(sent[f"e{number}"]) in ({1} if effect == "sent" else {0, 1})
            return effect

        outcomes = collections.Counter(pool.map(verify, range(EXECUTIONS)))
    listed = [
        one["name"]
        for one in Workflows(cluster, retries=8).executions(stateMachineArn=machine, statusFilter="SUCCEEDED")
    ]
    assert sorted(listed) == sorted(f"e{number}" for number in range(EXECUTIONS))
    assert set(kills) == {"gateway", "controller", "worker"}
    print(
        f"{EXECUTIONS} executions in {seconds:.0f} s with {len(kills)} kills; the task without Retry: {dict(outcomes)}"
    )


def test_a_gateway_that_shuts_down_hands_over_its_executions(cluster):
    function = create(cluster.client(), "slow", {"app.py": APP}, Timeout=30)["FunctionArn"]
    first, second = cluster.nodes("gateway")
    flows = Workflows(cluster, retries=8)
    machine = flows.create(chain(A=task(function), B=task(function), C=task(function)))
    executions = [flows.start(machine, {"sleep": 2}) for _ in range(4)]
    for gateway, event in ((second, 4), (first, 9)):
        until(lambda event=event: len(flows.history(executions[-1])) >= event, "a running task")
        os.kill(gateway["pid"], signal.SIGTERM)
        cluster.wait_restarted(gateway)
    assert [flows.output(execution) for execution in executions] == [{"sleep": 2}] * 4
