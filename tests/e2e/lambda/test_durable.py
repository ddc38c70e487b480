"""Durable functions with AWS's own SDKs, unmodified: the function stops and goes on, whatever is killed meanwhile."""

import json
import pathlib
import re
import uuid

import aws_durable_execution_sdk_python as sdk
import botocore.exceptions
import pytest

from support.harness import Cluster, create, invoke, until
from support.principals import allow, create_role

PYTHON = """
import os, time
from aws_durable_execution_sdk_python import DurableContext, durable_execution
from aws_durable_execution_sdk_python.config import Duration, StepConfig
from aws_durable_execution_sdk_python.retries import RetryStrategyConfig, create_retry_strategy

SOON = StepConfig(retry_strategy=create_retry_strategy(RetryStrategyConfig(max_attempts=3, initial_delay=Duration.from_seconds(1))))

@durable_execution
def handler(event, context: DurableContext):
    if "fail" in event:
        raise ValueError(event["fail"])
    once = context.step(lambda _: time.time_ns(), name="once")
    tries = []

    def flaky(step):
        if step.attempt < 2:
            raise RuntimeError("not yet")
        return step.attempt

    tries = context.step(flaky, name="flaky", config=SOON)
    context.wait(Duration.from_seconds(1), name="pause")
    reply = context.create_callback(name="asked").result() if event.get("ask") else None
    chained = context.invoke(event["other"], {"n": 1}, name="other") if "other" in event else None
    both = context.parallel([lambda c: c.step(lambda _: 1), lambda c: c.step(lambda _: 2)]).get_results()
    again = context.step(lambda _: time.time_ns(), name="again")
    return {"took": again - once, "tries": tries, "reply": reply, "chained": chained, "both": both}
"""
JAVASCRIPT = """
const { withDurableExecution } = require("@aws/durable-execution-sdk-js");
exports.handler = withDurableExecution(async (event, context) => {
  const first = await context.step("first", async () => event.n + 1);
  await context.wait({ seconds: 1 });
  const [reply] = await context.createCallback("asked");
  return { first, reply: await reply };
});
"""
OTHER = "def handler(event, context):\n    return event['n'] + 1\n"
CONFIG = {"ExecutionTimeout": 120, "RetentionPeriodInDays": 1}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("durable"), workers=2, gateways=2) as cluster:
        yield cluster


def packed(folder, within=""):
    """The files of an installed package, for a function's code."""
    folder = pathlib.Path(folder)
    files = (
        path for path in folder.rglob("*") if path.suffix in (".py", ".js", ".json") and "dist-types" not in str(path)
    )
    return {f"{within}{folder.name}/{path.relative_to(folder)}": path.read_bytes() for path in files}


@pytest.fixture(scope="module")
def role(cluster):
    """A role as AWS's guide has it for durable functions. This one may also invoke others."""
    arn = create_role(cluster, "lambda", allow("lambda:InvokeFunction"), name="durable")
    managed = "arn:aws:iam::aws:policy/service-role/AWSLambdaBasicDurableExecutionRolePolicy"
    cluster.client(service="iam").attach_role_policy(RoleName="durable", PolicyArn=managed)
    return arn


@pytest.fixture(scope="module")
def function(cluster, role):
    name = f"durable-{uuid.uuid4().hex[:8]}"
    files = {"app.py": PYTHON, **packed(pathlib.Path(sdk.__file__).parent)}
    create(cluster.client(), name, files, role=role, Timeout=30, MemorySize=1024, DurableConfig=CONFIG)
    return f"{name}:$LATEST"


def start(client, function, event, **members):
    response, _ = invoke(client, function, event, InvocationType="Event", **members)
    return response["DurableExecutionArn"]


def ended(client, arn, timeout=120):
    def state():
        found = client.get_durable_execution(DurableExecutionArn=arn)
        return found if found["Status"] != "RUNNING" else None

    return until(state, f"the end of {arn}", timeout, every=0.1)


def events(client, arn):
    return client.get_durable_execution_history(DurableExecutionArn=arn)["Events"]


def callback(client, arn):
    """The id that the function got for the response that it waits for."""
    started = until(
        lambda: [e for e in events(client, arn) if e["EventType"] == "CallbackStarted"], "a callback", 120, every=0.1
    )
    return started[0]["CallbackStartedDetails"]["CallbackId"]


def test_a_caller_waits_for_the_whole_execution(cluster, function, name):
    client = cluster.client()
    create(client, name, {"app.py": OTHER})
    response, result = invoke(client, function, {"other": name}, DurableExecutionName="whole")
    assert "FunctionError" not in response, result
    assert result["took"] > 2e9 and (result["tries"], result["chained"], result["both"]) == (2, 2, [1, 2])
    arn = response["DurableExecutionArn"]
    again, same = invoke(client, function, {"other": name}, DurableExecutionName="whole")
    assert (again["DurableExecutionArn"], same) == (arn, result)
    with pytest.raises(
        client.exceptions.DurableExecutionAlreadyStartedException, match=re.escape(f"Execution already started: {arn}")
    ):
        invoke(client, function, {}, DurableExecutionName="whole")
    found = ended(client, arn)
    assert (found["Status"], json.loads(found["Result"]), json.loads(found["InputPayload"])) == (
        "SUCCEEDED",
        result,
        {"other": name},
    )
    kinds = [event["EventType"] for event in events(client, arn)]
    assert kinds[0] == "ExecutionStarted" and kinds[-1] == "ExecutionSucceeded"
    assert {"StepFailed", "WaitSucceeded", "ChainedInvokeSucceeded", "ContextSucceeded", "InvocationCompleted"} < set(
        kinds
    )
    [chained] = [
        event["ChainedInvokeStartedDetails"]
        for event in events(client, arn)
        if event["EventType"] == "ChainedInvokeStarted"
    ]
    assert chained["ExecutedVersion"] == "$LATEST"
    listed = client.list_durable_executions_by_function(FunctionName=function, Statuses=["SUCCEEDED"])[
        "DurableExecutions"
    ]
    assert arn in [one["DurableExecutionArn"] for one in listed]


def test_logs_are_json_by_default(cluster, function):
    assert (
        cluster.client().get_function_configuration(FunctionName=function.split(":")[0])["LoggingConfig"]["LogFormat"]
        == "JSON"
    )


def test_failures_and_rejections(cluster, function):
    client = cluster.client()
    response, error = invoke(client, function, {"fail": "as asked"})
    assert (response["FunctionError"], error["errorMessage"], error["errorType"]) == (
        "Unhandled",
        "as asked",
        "ValueError",
    )
    unqualified, _ = invoke(client, function.split(":")[0], {"fail": "by its plain name"})
    assert ":$LATEST/" in unqualified["DurableExecutionArn"]
    with pytest.raises(client.exceptions.InvalidParameterValueException, match="Invalid checkpoint token"):
        client.checkpoint_durable_execution(DurableExecutionArn=response["DurableExecutionArn"], CheckpointToken="bm8=")
    arn = start(client, function, {"ask": True})
    asked = callback(client, arn)
    client.pause_durable_execution(DurableExecutionArn=arn, Reason="lunch")
    until(lambda: client.get_durable_execution(DurableExecutionArn=arn)["Status"] == "PAUSED", "a pause")
    client.resume_durable_execution(DurableExecutionArn=arn)
    assert client.get_durable_execution(DurableExecutionArn=arn)["Status"] == "RUNNING"
    client.stop_durable_execution(DurableExecutionArn=arn)
    assert ended(client, arn)["Status"] == "STOPPED"
    with pytest.raises(client.exceptions.CallbackTimeoutException):
        client.send_durable_execution_callback_success(CallbackId=asked, Result=b"1")


@pytest.mark.slow
def test_an_execution_outlives_a_gateway_and_a_worker(cluster, function):
    client = cluster.client(retries=5)
    arns = [start(client, function, {"ask": True}) for _ in range(2)]
    asked = [callback(client, arn) for arn in arns]
    lost = cluster.nodes("gateway")[1], cluster.nodes("worker")[0]
    running = [start(client, function, {}) for _ in range(2)]
    for node in lost:
        cluster.kill(node)

    def answered(one):
        try:
            client.send_durable_execution_callback_success(CallbackId=one, Result=b"yes")
        except client.exceptions.CallbackTimeoutException:
            pass  # A response was lost on its way back.
        except botocore.exceptions.ClientError, botocore.exceptions.HTTPClientError:
            return False
        return True

    for one in asked:
        until(lambda: answered(one), "the answer")
    for arn in arns + running:
        found = ended(client, arn)
        assert found["Status"] == "SUCCEEDED", found
        assert json.loads(found["Result"])["reply"] == ("yes" if arn in arns else None)


def test_javascript(cluster, javascript, role, name):
    client = cluster.client()
    folder = pathlib.Path(javascript) / "node_modules" / "@aws" / "durable-execution-sdk-js"
    files = {"index.js": JAVASCRIPT, **packed(folder, "node_modules/@aws/")}
    create(
        client,
        name,
        files,
        runtime="nodejs22.x",
        handler="index.handler",
        role=role,
        Timeout=30,
        MemorySize=1024,
        DurableConfig=CONFIG,
    )
    arn = start(client, f"{name}:$LATEST", {"n": 1})
    client.send_durable_execution_callback_success(CallbackId=callback(client, arn), Result=b"yes")
    found = ended(client, arn)
    assert (found["Status"], json.loads(found.get("Result", "0"))) == ("SUCCEEDED", {"first": 2, "reply": "yes"}), found
