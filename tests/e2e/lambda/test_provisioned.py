"""Provisioned concurrency: texts, status, sandboxes that are there before anybody asks, spilling over, and what it
outlives."""

import concurrent.futures
import os
import signal
import time

import botocore.exceptions
import pytest

from support.errors import refused
from support.harness import Cluster, create, invoke, nodes, until
from support.metrics import lambda_sum
from support.provisioned import wait_ready
from support.versions import arn, document, update

APP = """
import os, time, uuid
SANDBOX = uuid.uuid4().hex
def handler(event, context):
    time.sleep((event or {}).get("sleep", 0))
    return {"sandbox": SANDBOX, "kind": os.environ["AWS_LAMBDA_INITIALIZATION_TYPE"], "version": context.function_version}
"""


def put(client, name, qualifier, count):
    return client.put_provisioned_concurrency_config(
        FunctionName=name, Qualifier=qualifier, ProvisionedConcurrentExecutions=count
    )


def unreserved(client):
    return client.get_account_settings()["AccountLimit"]["UnreservedConcurrentExecutions"]


@pytest.fixture
def published(client, name):
    create(client, name, {"app.py": APP}, Publish=True, Timeout=20)
    yield name
    client.delete_function(FunctionName=name)


def at_once(client, name, count, **members):
    """As many invocations at a time; responses, and throttles by their reason."""

    def one(_):
        try:
            response, got = invoke(client, name, {"sleep": 1.5}, LogType="Tail", **members)
            return response, got
        except botocore.exceptions.ClientError as error:
            return error.response, None

    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        return list(pool.map(one, range(count)))


def test_a_provisioned_sandbox_is_there_before_anybody_asks(client, published):
    before = unreserved(client)
    made = document(put(client, published, "1", 2))
    last_modified = made.pop("LastModified")
    assert made == {
        "RequestedProvisionedConcurrentExecutions": 2,
        "AvailableProvisionedConcurrentExecutions": 0,
        "AllocatedProvisionedConcurrentExecutions": 0,
        "Status": "IN_PROGRESS",
    }
    ready = document(wait_ready(client, published, "1"))
    assert ready == {
        "RequestedProvisionedConcurrentExecutions": 2,
        "AvailableProvisionedConcurrentExecutions": 2,
        "AllocatedProvisionedConcurrentExecutions": 2,
        "Status": "READY",
        "LastModified": last_modified,
    }
    assert unreserved(client) == before - 2
    listed = client.list_provisioned_concurrency_configs(FunctionName=published)["ProvisionedConcurrencyConfigs"]
    assert listed == [{"FunctionArn": arn(client, published) + ":1", **ready}]
    response, got = invoke(client, published, {}, Qualifier="1", LogType="Tail")
    assert got["kind"] == "provisioned-concurrency" and got["version"] == "1"
    assert "REPORT" in response["Log"] and "Init Duration" not in response["Log"], "no cold start"
    response, got = invoke(client, published, {}, LogType="Tail")
    assert got["kind"] == "on-demand" and "Init Duration" in response["Log"], "$LATEST has none"
    assert client.delete_provisioned_concurrency_config(FunctionName=published, Qualifier="1")
    assert unreserved(client) == before
    assert refused(client.get_provisioned_concurrency_config, FunctionName=published, Qualifier="1") == (
        404,
        "ProvisionedConcurrencyConfigNotFoundException",
        "No Provisioned Concurrency Config found for this function",
    )


def test_invocations_over_the_provisioned_number_run_on_demand(cluster, client, published):
    put(client, published, "1", 2)
    wait_ready(client, published, "1")

    def spilled():
        # On a slow machine a provisioned one may be free again before one on demand has started.
        answers = at_once(client, published, 4, Qualifier="1")
        kinds = sorted(got["kind"] if got else "rejected" for _, got in answers)
        print(kinds)
        return (
            kinds == ["on-demand"] * 2 + ["provisioned-concurrency"] * 2
            and len({got["sandbox"] for _, got in answers}) == 4
        )

    until(spilled, "two provisioned ones and two on demand")
    for metric, least in {
        "ProvisionedConcurrencyInvocations": 2,
        "ProvisionedConcurrencySpilloverInvocations": 2,
        "ProvisionedConcurrentExecutions": 1,
        "ProvisionedConcurrencyUtilization": 0.5,
        "ConcurrentExecutions": 1,
    }.items():
        version = {"FunctionName": published, "Resource": f"{published}:1"}
        until(lambda: lambda_sum(cluster, metric, **version) >= least, metric, every=0.2)


def test_with_all_that_is_reserved_provisioned_nothing_spills(client, published):
    client.put_function_concurrency(FunctionName=published, ReservedConcurrentExecutions=2)
    put(client, published, "1", 2)
    wait_ready(client, published, "1")
    answers = []

    def two_served():
        # More are if some of the five come only when the first have their responses.
        now = at_once(client, published, 5, Qualifier="1")
        answers.extend(now)
        return sum(got is not None for _, got in now) == 2

    until(two_served, "two are served at a time")
    throttled = [response for response, got in answers if got is None]
    assert {got["kind"] for _, got in answers if got} == {"provisioned-concurrency"}
    assert {(t["ResponseMetadata"]["HTTPStatusCode"], t["Reason"]) for t in throttled} == {
        (429, "ReservedFunctionConcurrentInvocationLimitExceeded")
    }
    status, _, _ = refused(client.invoke, FunctionName=published)
    assert status == 429, "$LATEST has nothing left"


def test_raising_and_lowering_keeps_the_sandboxes_that_stay(client, published):
    put(client, published, "1", 1)
    wait_ready(client, published, "1")
    first = invoke(client, published, {}, Qualifier="1")[1]["sandbox"]
    put(client, published, "1", 3)
    wait_ready(client, published, "1")

    def three():
        sandboxes = {got["sandbox"] for _, got in at_once(client, published, 3, Qualifier="1") if got}
        return first in sandboxes and len(sandboxes) == 3

    until(three, "the first and two more")
    put(client, published, "1", 1)

    def lowered():
        now = client.get_provisioned_concurrency_config(FunctionName=published, Qualifier="1")
        return now["Status"] == "READY" and now["AllocatedProvisionedConcurrentExecutions"] == 1

    until(lowered, "lowered to one")


def test_an_alias_takes_its_provisioned_concurrency_along(client, published):
    update(client, published, "two", Publish=True)
    client.create_alias(FunctionName=published, Name="live", FunctionVersion="1")
    put(client, published, "live", 1)
    wait_ready(client, published, "live")
    got = invoke(client, published, {}, Qualifier="live")[1]
    assert (got["kind"], got["version"]) == ("provisioned-concurrency", "1")
    assert refused(put, client=client, name=published, qualifier="1", count=1) == (
        409,
        "ResourceConflictException",
        "Version is pointed by a Provisioned Concurrency alias",
    )
    client.update_alias(FunctionName=published, Name="live", FunctionVersion="2")
    wait_ready(client, published, "live")
    client.delete_alias(FunctionName=published, Name="live")
    assert client.list_provisioned_concurrency_configs(FunctionName=published)["ProvisionedConcurrencyConfigs"] == []
    put(client, published, "1", 1)
    wait_ready(client, published, "1")


def test_rejections_have_awss_texts(client, published):
    base = arn(client, published)
    client.create_alias(FunctionName=published, Name="latest", FunctionVersion="$LATEST")
    unpublished = "Provisioned Concurrency Configs cannot be applied to unpublished function versions."
    neither = "The function resource provided must be an alias or a published version."
    limit = client.get_account_settings()["AccountLimit"]["ConcurrentExecutions"]
    for qualifier, count, expected in (
        ("$LATEST", 1, (400, "InvalidParameterValueException", unpublished)),
        ("latest", 1, (400, "InvalidParameterValueException", unpublished)),
        ("9", 1, (404, "ResourceNotFoundException", f"Function not found: {base}:9")),
        ("gone", 1, (404, "ResourceNotFoundException", f"Cannot find alias arn: {base}:gone")),
        (
            "1",
            limit,
            (
                400,
                "InvalidParameterValueException",
                "Specified ConcurrentExecutions for function decreases account's UnreservedConcurrentExecution "
                "below its minimum value of [100].",
            ),
        ),
        (
            "1",
            limit + 1,
            (
                400,
                "InvalidParameterValueException",
                f"Specified ConcurrentExecutions for function is greater than account's unreserved concurrency [{limit}].",
            ),
        ),
    ):
        assert refused(put, client=client, name=published, qualifier=qualifier, count=count) == expected
    for call in (client.get_provisioned_concurrency_config, client.delete_provisioned_concurrency_config):
        assert refused(call, FunctionName=published, Qualifier="$LATEST") == (
            400,
            "InvalidParameterValueException",
            neither,
        )
    client.put_function_concurrency(FunctionName=published, ReservedConcurrentExecutions=2)
    assert refused(put, client=client, name=published, qualifier="1", count=3) == (
        400,
        "InvalidParameterValueException",
        "Requested Provisioned Concurrency should not be greater than the reservedConcurrentExecution for function",
    )
    put(client, published, "1", 2)
    status, code, _ = refused(client.put_function_concurrency, FunctionName=published, ReservedConcurrentExecutions=1)
    assert (status, code) == (400, "InvalidParameterValueException")


def test_a_function_that_does_not_initialise_says_so(client, name):
    create(client, name, {"app.py": "raise RuntimeError('never')\n"}, Publish=True)
    put(client, name, "1", 1)

    def failed():
        now = client.get_provisioned_concurrency_config(FunctionName=name, Qualifier="1")
        return now["Status"] == "FAILED" and now

    now = until(failed, "the allocation fails")
    assert now["StatusReason"] == "FUNCTION_ERROR_INIT_FAILURE"
    assert (now["AllocatedProvisionedConcurrentExecutions"], now["AvailableProvisionedConcurrentExecutions"]) == (0, 0)
    client.delete_function(FunctionName=name)


def test_invocations_are_served_on_demand_while_provisioned_sandboxes_fail(client, name):
    failing = "import os\nassert os.environ['AWS_LAMBDA_INITIALIZATION_TYPE'] == 'on-demand'\n"
    create(client, name, {"app.py": failing + APP}, Publish=True, Timeout=20)
    put(client, name, "1", 1)
    assert invoke(client, name, {}, Qualifier="1")[1]["kind"] == "on-demand"

    def failed():
        return client.get_provisioned_concurrency_config(FunctionName=name, Qualifier="1")["Status"] == "FAILED"

    until(failed, "the allocation fails")
    answers = [got for _, got in at_once(client, name, 3, Qualifier="1")]
    assert {got["kind"] for got in answers} == {"on-demand"}
    client.delete_function(FunctionName=name)


def test_a_sandbox_that_ends_is_created_again(client, name):
    create(
        client,
        name,
        {"app.py": APP.replace("time.sleep(", "os._exit(1) if (event or {}).get('exit') else time.sleep(")},
        Publish=True,
    )
    put(client, name, "1", 1)
    wait_ready(client, name, "1")
    first = invoke(client, name, {}, Qualifier="1")[1]["sandbox"]
    assert "FunctionError" in invoke(client, name, {"exit": True}, Qualifier="1")[0]

    def again():
        got = invoke(client, name, {}, Qualifier="1")[1]
        return got["kind"] == "provisioned-concurrency" and got["sandbox"] != first

    until(again, "another provisioned sandbox")
    client.delete_function(FunctionName=name)


def test_it_outlives_workers_and_controllers(tmp_path):
    """Two workers share four; one is killed and its share goes to whoever lives; every controller is killed, and what
    was there goes on."""
    with Cluster(tmp_path, controllers=3, workers=2) as cluster:
        client = cluster.client(retries=8)
        create(client, "f", {"app.py": APP}, Publish=True, Timeout=5)
        put(client, "f", "1", 4)
        wait_ready(client, "f", "1")

        def spread():
            # Also if a worker was silent while the shares were given: what lies unevenly moves.
            seen = [node["sandboxes"] for (role, _), node in nodes(cluster).items() if role == "worker"]
            return seen == [2, 2]

        def all_four():
            # Four at a time are four sandboxes, unless one of them comes late or a gateway does not know of all yet.
            answers = [got for _, got in at_once(client, "f", 4, Qualifier="1") if got]
            sandboxes = {got["sandbox"] for got in answers if got["kind"] == "provisioned-concurrency"}
            return len(sandboxes) == 4 and sandboxes

        until(spread, "two on each worker")
        wait_ready(client, "f", "1")
        before = until(all_four, "four provisioned sandboxes")
        victim = cluster.nodes("worker")[0]
        os.kill(victim["pid"], signal.SIGKILL)
        killed = time.monotonic()

        def lost():
            # Or it is made up for already: the worker is back.
            now = client.get_provisioned_concurrency_config(FunctionName="f", Qualifier="1")
            worker = next(node for node in cluster.nodes("worker") if node["id"] == victim["id"])
            return (
                now["AvailableProvisionedConcurrentExecutions"] < 4
                or worker["pid"] != victim["pid"]
                and worker["ready"]
            )

        until(lost, "the loss is noticed")
        wait_ready(client, "f", "1")
        print(f"ready again {time.monotonic() - killed:.1f} s after the kill of a worker")
        until(spread, "two on each worker")
        wait_ready(client, "f", "1")
        after = until(all_four, "four provisioned sandboxes again")
        assert len(before & after) == 2, "those of the other worker are the same"
        controllers = cluster.nodes("controller")
        for node in controllers:
            cluster.kill(node)
        got = invoke(client, "f", {}, Qualifier="1")[1]
        assert got["kind"] == "provisioned-concurrency" and got["sandbox"] in after
        for node in controllers:
            cluster.wait_restarted(node)
        wait_ready(client, "f", "1", 90)
        assert until(all_four, "four provisioned sandboxes still") == after, "none was made anew"
