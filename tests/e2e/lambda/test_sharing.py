"""Sandboxes that run several invocations at a time, and `$LATEST.PUBLISHED`."""

import glob
import json
import os
import pathlib
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.capacity_providers import OPERATOR, VPC, arn, limit_to_one_sandbox, provide, shared
from support.errors import refused
from support.harness import (
    ROLE,
    ROOT,
    Cluster,
    active,
    create,
    invoke,
    invoke_ok,
    log_messages,
    processes,
    until,
    zipped,
)
from support.stacks import ended

PUBLISHED = "$LATEST.PUBLISHED"
# An event with `hold` creates that file, and runs until the test deletes it. The result names the sandbox.
PYTHON = """
import logging, os, time
logging.getLogger().setLevel("INFO")
def handler(event, context):
    logging.info("says %s", event.get("say"))
    if "exit" in event:
        os._exit(event["exit"])
    if "hold" in event:
        open(path := "/tmp/" + event["hold"], "w").close()
        while os.path.exists(path):
            time.sleep(0.01)
    return [context.log_stream_name, event.get("say")]
"""
NODE = """
import { existsSync, writeFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
async function hold(event) {
  writeFileSync(`/tmp/${event.hold}`, "");
  while (existsSync(`/tmp/${event.hold}`)) await setTimeout(10);
}
export const handler = async (event, context) => {
  console.log("says", event.say);
  if (event.exit) process.exit(event.exit);
  if (event.raise) throw new RangeError("no way é");
  if (event.hold) await hold(event);
  return [context.logStreamName, event.say ?? null];
};
export const stream = awslambda.streamifyResponse(async (event, output) => {
  output.write("a");
  await hold(event);
  output.end("b");
});
"""
FILES = {"app.py": PYTHON, "app.mjs": NODE}
each_runtime = pytest.mark.parametrize("runtime", ["python3.11", "nodejs22.x"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sharing")) as cluster:
        yield cluster.with_role()


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client(max_pool_connections=32)


class HeldCalls:
    """Invocations that run until the test releases them."""

    def __init__(self, client, name):
        self.client, self.name, self.pool, self.count = client, name, ThreadPoolExecutor(32), 0

    def files(self):
        """One path for each running invocation."""
        paths = glob.glob(f"/proc/[0-9]*/root/tmp/{self.name}-*")
        return {os.path.basename(path): path for path in paths}

    def start(self, count, **members):
        """Returns the futures of the results, once all these invocations run."""
        numbers, self.count = range(self.count, self.count + count), self.count + count
        events = [{"hold": f"{self.name}-{number}", "say": f"call-{number}"} for number in numbers]
        futures = [self.pool.submit(invoke, self.client, self.name, event, **members) for event in events]

        def all_run():
            for future in futures:
                assert not future.done(), future.result()
            return self.files().keys() >= {event["hold"] for event in events}

        until(all_run, f"{count} invocations run at once")
        return futures

    def release(self):
        for path in self.files().values():
            os.unlink(path)

    def finish(self, futures):
        """Returns the results, which must be successes."""
        self.release()
        results = [future.result() for future in futures]
        assert not any("FunctionError" in response for response, _ in results), results
        return [result for _, result in results]


@pytest.fixture
def held(client, name):
    calls = HeldCalls(client, name)
    yield calls
    calls.release()
    calls.pool.shutdown()
    client.delete_function(FunctionName=name)


def deploy(client, name, runtime, slots, **members):
    """Creates a function with one sandbox, and returns the name of that sandbox."""
    create(client, name, FILES, runtime, **shared(slots), **{"Timeout": 30, **members})
    limit_to_one_sandbox(client, name)
    return invoke_ok(client, name, {})[0]


@pytest.mark.promise
@each_runtime
def test_one_sandbox_runs_many_invocations(client, name, held, runtime):
    sandbox = deploy(client, name, runtime, 8)
    assert held.finish(held.start(8)) == [[sandbox, f"call-{number}"] for number in range(8)]


def test_sandboxes_are_filled_before_more_start(client, name, held):
    create(client, name, FILES, "nodejs22.x", **shared(4), Timeout=30)
    sandboxes = [sandbox for sandbox, _ in held.finish(held.start(10))]
    assert sorted(map(sandboxes.count, set(sandboxes))) == [2, 4, 4]


def test_reserved_concurrency_counts_invocations(client, name, held):
    create(client, name, FILES, "nodejs22.x", **shared(16), Timeout=30)
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=3)
    running = held.start(3)
    assert refused(client.invoke, FunctionName=name, Payload=b"{}")[:2] == (429, "TooManyRequestsException")
    held.finish(running)


def test_tenants_do_not_share_a_sandbox(client, name, held):
    create(
        client, name, FILES, "nodejs22.x", **shared(8), Timeout=30, TenancyConfig={"TenantIsolationMode": "PER_TENANT"}
    )
    a, also_a, b = (sandbox for sandbox, _ in held.finish(held.start(2, TenantId="a") + held.start(1, TenantId="b")))
    assert a == also_a != b


@each_runtime
def test_a_timeout_fails_one_invocation_and_its_late_response_answers_no_other(client, name, held, runtime):
    sandbox = deploy(client, name, runtime, 4, Timeout=3)
    [late] = held.start(1)
    response, error = late.result()
    assert (response["FunctionError"], error["errorType"]) == ("Unhandled", "Sandbox.Timedout")
    assert held.finish(held.start(3)) == [[sandbox, f"call-{number}"] for number in (1, 2, 3)]
    assert {sandbox for sandbox, _ in held.finish(held.start(4))} == {sandbox}


def test_a_sandbox_with_stuck_slots_is_replaced(client, name, held):
    sandbox = deploy(client, name, "nodejs22.x", 4, Timeout=2)
    assert all("FunctionError" in stuck.result()[0] for stuck in held.start(3))
    assert sandbox not in {sandbox for sandbox, _ in held.finish(held.start(4))}


def test_a_crashed_process_fails_only_its_invocation_and_is_replaced(client, name, held):
    sandbox = deploy(client, name, "python3.11", 3)
    others = held.start(2)
    response, error = invoke(client, name, {"exit": 7})
    assert (response["FunctionError"], error["errorType"]) == ("Unhandled", "Runtime.ExitError")
    assert error["errorMessage"].endswith("exit status 7")
    assert {sandbox for sandbox, _ in held.finish(others + held.start(1))} == {sandbox}


def test_a_crashed_thread_fails_its_invocation_and_is_replaced(client, name, held):
    sandbox = deploy(client, name, "nodejs22.x", 4, Environment={"Variables": {"AWS_LAMBDA_NODEJS_WORKER_COUNT": "2"}})
    for _ in range(3):
        assert invoke(client, name, {"exit": 7})[1]["errorMessage"].endswith("exit status 7")
    assert {sandbox for sandbox, _ in held.finish(held.start(4))} == {sandbox}


@each_runtime
def test_a_dead_sandbox_fails_all_its_invocations(client, name, held, runtime):
    sandbox = deploy(client, name, runtime, 4)
    running = held.start(3)
    inside = processes(f"{name}-0")
    parents = {pid: int(pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")")[-1].split()[1]) for pid in inside}
    os.kill(next(pid for pid in inside if parents[pid] not in inside), signal.SIGKILL)
    assert [future.result()[1]["errorType"] for future in running] == ["Runtime.ExitError"] * 3
    assert invoke_ok(client, name, {})[0] != sandbox


@each_runtime
def test_an_init_error_reaches_each_caller(client, name, runtime):
    create(client, name, FILES, runtime, "app.missing", **shared(8))
    with ThreadPoolExecutor(3) as pool:
        errors = pool.map(lambda _: invoke(client, name, {})[1]["errorType"], range(3))
        assert list(errors) == ["Runtime.HandlerNotFound"] * 3


def test_errors_and_large_payloads_pass_the_node_client(client, name, held):
    sandbox = deploy(client, name, "nodejs22.x", 4)
    assert invoke(client, name, {"raise": True})[1]["errorMessage"] == "no way é"
    assert invoke_ok(client, name, {"say": "é" * 500_000}) == [sandbox, "é" * 500_000]


def test_one_thread_streams_several_responses(client, name, held):
    create(client, name, FILES, "nodejs22.x", "app.stream", **shared(4), Timeout=30)

    def read(number):
        event = json.dumps({"hold": f"{name}-{number}"})
        events = iter(client.invoke_with_response_stream(FunctionName=name, Payload=event)["EventStream"])
        return next(events)["PayloadChunk"]["Payload"], events

    streams = list(held.pool.map(read, range(3)))
    until(lambda: len(held.files()) == 3, "all streams wait")
    held.release()
    assert [first + next(rest)["PayloadChunk"]["Payload"] for first, rest in streams] == [b"ab"] * 3


def test_a_runtime_that_takes_one_event_at_a_time_gets_more_sandboxes(client, name):
    files = {"bootstrap": (ROOT / "target/functions/rust/sleep").read_bytes()}
    create(client, name, files, "provided.al2023", **shared(8), MemorySize=128, Timeout=4)
    began = time.monotonic()
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda _: invoke_ok(client, name, {"ms": 3000}), range(6)))
    assert time.monotonic() - began < 15, "one sandbox would need 18 s"


@each_runtime
def test_logs_and_records_belong_to_their_request_and_the_time_is_billed_once(cluster, client, name, held, runtime):
    deploy(client, name, runtime, 4)
    began = time.monotonic()
    running = held.start(4, LogType="Tail")
    time.sleep(0.5)
    held.finish(running)
    busy_ms, api, billed_ms = (time.monotonic() - began) * 1e3, cluster.client(service="hearth"), 0
    for number, future in enumerate(running):
        response, _ = future.result()
        assert re.findall(r"call-\d", response["Log"]) == [f"call-{number}"]

        def explanation(request_id=response["ResponseMetadata"]["RequestId"]):
            try:
                found = api.get_invocation(RequestId=request_id)
            except api.exceptions.ResourceNotFoundException:
                return None
            return any("platform.report" in line["Message"] for line in found.get("Log", [])) and found

        found = until(explanation, "the record with its log", every=0.1)
        assert re.findall(r"call-\d", json.dumps(found["Log"])) == [f"call-{number}"]
        assert "SharedSandbox" in [advice["Kind"] for advice in found["Advice"]]
        billed_ms += found["Invocation"]["Sandbox"]["BilledMs"]
    assert 500 <= billed_ms <= busy_ms + 1
    messages = log_messages(cluster.client(service="logs"), f"/aws/lambda/{name}")
    assert all(json.loads(message) for message in messages)


def version_code(text):
    return {"app.py": f"def handler(event, context): return [{text!r}, context.function_version]"}


def test_calls_without_a_qualifier_reach_the_latest_published_version(client, name):
    create(client, name, version_code("a"), **shared(2))
    assert invoke_ok(client, name) == ["a", "$LATEST"]
    published = client.publish_version(FunctionName=name, PublishTo="LATEST_PUBLISHED")
    assert published["Version"] == PUBLISHED and published["FunctionArn"].endswith(f":{name}:{PUBLISHED}")
    client.update_function_code(FunctionName=name, ZipFile=zipped(version_code("b")))
    active(client, name)
    assert invoke_ok(client, name) == invoke_ok(client, name, Qualifier=PUBLISHED) == ["a", PUBLISHED]
    assert invoke_ok(client, name, Qualifier="$LATEST") == ["b", "$LATEST"]

    updated = client.update_function_code(
        FunctionName=name, ZipFile=zipped(version_code("c")), PublishTo="LATEST_PUBLISHED"
    )
    assert updated["Version"] == PUBLISHED and updated["CodeSha256"] != published["CodeSha256"]
    while (result := invoke_ok(client, name)) != ["c", PUBLISHED]:
        assert result == ["a", PUBLISHED]
    assert client.publish_version(FunctionName=name)["Version"] == "1"
    versions = client.get_paginator("list_versions_by_function").paginate(
        FunctionName=name, PaginationConfig={"PageSize": 1}
    )
    assert list(versions.search("Versions[].Version")) == ["$LATEST", "1", PUBLISHED]

    client.delete_function(FunctionName=name, Qualifier=PUBLISHED)
    assert invoke_ok(client, name) == ["c", "$LATEST"]


def test_only_a_function_with_a_provider_has_the_larger_limits(client, name):
    large = {"MemorySize": 32_768, "Timeout": 5_400}
    for member, value in large.items():
        assert refused(create, client=client, name=name, files=FILES, **{member: value})[1] == "ValidationException"
    assert refused(create, client=client, name=name, files=FILES, PublishTo="LATEST_PUBLISHED")[0] == 400
    snapshots = {"SnapStart": {"ApplyOn": "PublishedVersions"}}
    assert "SnapStart" in refused(create, client=client, name=name, files=FILES, **shared(), **snapshots)[2]

    create(client, name, FILES, **shared())
    assert client.update_function_configuration(FunctionName=name, **large).items() >= large.items()
    client.delete_function(FunctionName=name)
    create(client, name, FILES)
    assert (
        refused(client.update_function_configuration, FunctionName=name, MemorySize=32_768)[1] == "ValidationException"
    )
    assert refused(client.publish_version, FunctionName=name, PublishTo="LATEST_PUBLISHED")[0] == 400


def test_the_default_provider_exists_without_being_created(client):
    assert client.get_capacity_provider(CapacityProviderName="default")["CapacityProvider"]["State"] == "Active"
    assert "built-in" in refused(client.delete_capacity_provider, CapacityProviderName="default")[2]
    assert provide(client, "default")["CapacityProvider"]["CapacityProviderArn"] == arn("default")
    assert refused(provide, client=client, name="default")[0] == 409


def test_a_sam_template_creates_a_provider_and_publishes_its_function(client, stacks, name):
    def template(text, **scaling):
        provider = {
            "VpcConfig": {**VPC, "SecurityGroupIds": ["sg-0"]},
            "OperatorRole": OPERATOR["CapacityProviderOperatorRoleArn"],
        }
        function = {
            "FunctionName": name,
            "Role": ROLE,
            "Runtime": "python3.11",
            "Handler": "index.handler",
            "InlineCode": version_code(text)["app.py"],
            "CapacityProviderConfig": {"Arn": {"Fn::GetAtt": ["P", "Arn"]}, "PerExecutionEnvironmentMaxConcurrency": 2},
            "FunctionScalingConfig": scaling,
        }
        resources = {
            "P": {"Type": "AWS::Serverless::CapacityProvider", "Properties": provider},
            "F": {"Type": "AWS::Serverless::Function", "Properties": function},
        }
        body = json.dumps({"Transform": "AWS::Serverless-2016-10-31", "Resources": resources})
        return {"StackName": name, "TemplateBody": body, "Capabilities": ["CAPABILITY_AUTO_EXPAND", "CAPABILITY_IAM"]}

    for call, status, text, maximum in [
        (stacks.create_stack, "CREATE", "a", 2),
        (stacks.update_stack, "UPDATE", "b", 3),
    ]:
        scaling = {"MinExecutionEnvironments": 1, "MaxExecutionEnvironments": maximum}
        call(**template(text, **scaling))
        ended(stacks, name, f"{status}_COMPLETE")
        assert invoke_ok(client, name) == [text, PUBLISHED]
        found = client.get_function_scaling_config(FunctionName=name, Qualifier=PUBLISHED)
        assert found["RequestedFunctionScalingConfig"] == scaling
    detection = stacks.detect_stack_resource_drift
    assert {
        detection(StackName=name, LogicalResourceId=one)["StackResourceDrift"]["StackResourceDriftStatus"]
        for one in "PF"
    } == {"IN_SYNC"}
    stacks.delete_stack(StackName=name)
    until(
        lambda: name not in json.dumps(client.list_capacity_providers()["CapacityProviders"]), "the provider is deleted"
    )
