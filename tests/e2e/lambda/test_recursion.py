"""Functions that invoke themselves, directly or through destinations, are stopped after sixteen times."""

import re

import pytest

from support.async_invoke import destinations, send
from support.errors import refused
from support.harness import Cluster, create, invoke, until
from support.metrics import lambda_sum
from support.stand_in import Queue

APP = """
import os
def handler(event, context):
    return os.environ["_X_AMZN_TRACE_ID"]
"""
TEXT = (
    "Lambda has detected your function being invoked in a recursive loop with other Amazon Web Services resources and stopped your "
    "function's invocation."
)
STOPPED = (400, "RecursiveInvocationException", TEXT)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, services):
    with Cluster(tmp_path_factory.mktemp("loops"), options=services.options()) as cluster:
        yield cluster.with_role()


@pytest.fixture
def inside(monkeypatch):
    """What botocore does within a function, done here: it hands on the trace that the function was given."""
    monkeypatch.setenv("AWS_LAMBDA_FUNCTION_NAME", "any")

    def of(trace):
        monkeypatch.setenv("_X_AMZN_TRACE_ID", trace)
        return trace

    return of


def runs(client, name, inside, times):
    """The trace of the last of so many invocations, each caused by the one before."""
    for _ in range(times):
        trace = inside(invoke(client, name, {})[1])
    return trace


def test_a_function_that_invokes_itself_is_stopped_after_sixteen_times(cluster, client, name, inside):
    create(client, name, {"app.py": APP})
    create(client, f"{name}-other", {"app.py": APP})
    inside("")
    trace = runs(client, name, inside, 16)
    assert re.fullmatch(r"Root=1-[0-9a-f]{8}-[0-9a-f]{24};Parent=[0-9a-f]{16};Sampled=0;Lineage=[0-9a-f]{8}:16", trace)
    assert refused(client.invoke, FunctionName=name) == STOPPED
    assert refused(client.invoke_with_response_stream, FunctionName=name) == STOPPED
    # Two functions are told apart, and what an SDK quotes is read.
    both = runs(client, f"{name}-other", inside, 2)
    assert re.search(r"Lineage=[0-9a-f]{8}:16\|[0-9a-f]{8}:2$", both)
    assert refused(client.invoke, FunctionName=name) == STOPPED
    client.put_function_recursion_config(FunctionName=name, RecursiveLoop="Allow")
    until(lambda: runs(client, name, inside, 1), "it may now")
    inside("")
    until(lambda: lambda_sum(cluster, "RecursiveInvocationsDropped", FunctionName=name) >= 3, "the metric", every=0.2)
    client.put_function_recursion_config(FunctionName=name, RecursiveLoop="Terminate")
    runs(client, name, inside, 1)


def test_an_event_that_would_go_on_with_a_loop_is_a_failed_one(client, name, services, inside):
    failed, letters = Queue(services, f"{name}-failed"), Queue(services, f"{name}-letters")
    create(client, name, {"app.py": APP}, Timeout=30, DeadLetterConfig={"TargetArn": letters.arn})
    destinations(client, name, OnFailure=failed.arn)
    inside("")
    runs(client, name, inside, 16)
    request_id = send(client, name, {"n": 17})
    inside("")
    [record] = failed.records(timeout=90)
    context = record["requestContext"]
    assert (context["requestId"], context["condition"], context["approximateInvokeCount"]) == (
        request_id,
        "RecursiveInvocation",
        0,
    )
    assert "responseContext" not in record and record["requestPayload"] == {"n": 17}
    [letter] = letters.wait(timeout=90)
    attributes = {key: value["StringValue"] for key, value in letter["MessageAttributes"].items()}
    assert attributes == {"RequestID": request_id, "ErrorCode": "400", "ErrorMessage": TEXT}


def test_a_loop_through_destinations_ends(cluster, client, name, services):
    """Each tells the other of its success, and of its failure too."""
    queue = Queue(services, name)
    names = [name, f"{name}-other"]
    for each in names:
        # Nothing is run twice because it took three seconds once.
        create(client, each, {"app.py": APP}, Timeout=30)
    arns = [client.get_function(FunctionName=each)["Configuration"]["FunctionArn"] for each in names]
    destinations(client, names[0], OnSuccess=arns[1], OnFailure=queue.arn)
    destinations(client, names[1], OnSuccess=arns[0], OnFailure=arns[0])
    send(client, name, {"n": 0})
    [record] = queue.records(timeout=90)
    assert record["requestContext"]["condition"] == "RecursiveInvocation"
    assert record["requestPayload"]["requestContext"]["functionArn"].startswith(arns[1]), "what the other one told"
    logs = cluster.client(service="logs")

    def started(each):
        pages = logs.get_paginator("filter_log_events").paginate(
            logGroupName=f"/aws/lambda/{each}", filterPattern='"START RequestId"'
        )
        return sum(len(page["events"]) for page in pages)

    until(lambda: [started(each) for each in names] == [16, 16], "sixteen of each")


def test_two_that_tell_each_other_of_their_failures_end_too(cluster, client, name):
    """Nobody is left to be told when both are stopped."""
    names = [name, f"{name}-other"]
    for each in names:
        create(client, each, {"app.py": "def handler(event, context):\n    raise ValueError\n"})
    arns = [client.get_function(FunctionName=each)["Configuration"]["FunctionArn"] for each in names]
    for each, other in zip(names, reversed(arns)):
        destinations(client, each, retries=0, OnFailure=other)
    send(client, name, {"n": 0})
    text = "it is a part of the recursive loop that was stopped"
    until(lambda: text in cluster.output(), "its end is said")
