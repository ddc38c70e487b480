"""Functions that isolate tenants: what they are shown as, who shares a sandbox with whom, what is rejected."""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.errors import refused
from support.harness import Cluster, create, invoke, invoke_ok, until

APP = """
import logging, uuid
HERE, seen = uuid.uuid4().hex, set()
def handler(event, context):
    seen.add(context.tenant_id)
    logging.getLogger().warning("ran")
    return {"sandbox": HERE, "tenant": context.tenant_id, "seen": sorted(seen, key=str)}
"""
PER_TENANT = {"TenantIsolationMode": "PER_TENANT"}
INVALID = "InvalidParameterValueException"
# A sandbox is free only once its runtime has asked for the next event: on a busy machine another one may run that.
TRIES = 20
NEEDS_ONE = (
    400,
    INVALID,
    "The invoked function is enabled with tenancy configuration. Add a valid tenant ID in your request and try again.",
)


@pytest.fixture
def function(client, name):
    create(client, name, {"app.py": APP}, TenancyConfig=PER_TENANT)
    return name


def run(client, name, tenant):
    got = invoke_ok(client, name, {}, TenantId=tenant)
    assert got["tenant"] == tenant and got["seen"] == [tenant], got
    return got["sandbox"]


def test_the_mode_is_shown_with_the_function_and_stays(client, function, name):
    client.update_function_configuration(FunctionName=name, Description="changed")
    until(lambda: client.get_function_configuration(FunctionName=name)["LastUpdateStatus"] == "Successful", "updated")
    published = client.publish_version(FunctionName=name)
    listed = next(
        f
        for page in client.get_paginator("list_functions").paginate()
        for f in page["Functions"]
        if f["FunctionName"] == name
    )
    for document in (published, listed, client.get_function(FunctionName=name)["Configuration"]):
        assert document["TenancyConfig"] == PER_TENANT
    until(lambda: invoke(client, name, {}, TenantId="blue", Qualifier="1"), "the version runs")
    create(client, f"{name}-shared", {"app.py": APP})
    assert "TenancyConfig" not in client.get_function_configuration(FunctionName=f"{name}-shared")


def test_tenants_share_no_sandbox_and_keep_their_own(client, function):
    ran = {"blue": set(), "green / 2: a=b@c+d": set()}

    def is_warm(tenant):
        sandbox = run(client, function, tenant)
        known = sandbox in ran[tenant]
        ran[tenant].add(sandbox)
        return known

    assert any(all([is_warm(tenant) for tenant in ran]) for _ in range(TRIES)), ran
    assert set.isdisjoint(*ran.values()), ran


def test_a_tenant_is_named_where_they_are_isolated_and_nowhere_else(client, function, name):
    assert refused(client.invoke, FunctionName=name) == NEEDS_ONE
    assert refused(client.invoke, FunctionName=name, InvocationType="Event") == NEEDS_ONE
    assert refused(client.invoke_with_response_stream, FunctionName=name) == NEEDS_ONE
    assert refused(client.invoke, FunctionName=name, TenantId="a|b")[:2] == (400, "ValidationException")
    create(client, f"{name}-shared", {"app.py": APP})
    for kind in ("RequestResponse", "Event"):
        status, code, text = refused(client.invoke, FunctionName=f"{name}-shared", TenantId="blue", InvocationType=kind)
        assert (status, code) == (400, INVALID) and "not enabled with tenancy configuration" in text


def test_a_streamed_response_is_a_tenants_too(client, function):
    ran = set()

    def is_warm():
        ran.add(run(client, function, "blue"))
        events = list(client.invoke_with_response_stream(FunctionName=function, TenantId="blue")["EventStream"])
        got = json.loads(b"".join(event["PayloadChunk"]["Payload"] for event in events if "PayloadChunk" in event))
        assert (got["tenant"], got["seen"]) == ("blue", ["blue"]), got
        return got["sandbox"] in ran

    assert any(is_warm() for _ in range(TRIES)), ran


def test_features_that_would_mix_tenants_are_rejected(client, function, name):
    def text(what):
        return (400, INVALID, f"{what} is not supported for functions enabled with tenancy configuration.")

    client.publish_version(FunctionName=name)
    assert refused(client.create_function_url_config, FunctionName=name, AuthType="NONE") == text("Function URL")
    assert refused(
        client.put_provisioned_concurrency_config, FunctionName=name, Qualifier="1", ProvisionedConcurrentExecutions=1
    ) == text("Provisioned concurrency")
    assert refused(
        client.create_event_source_mapping, FunctionName=name, EventSourceArn="arn:aws:sqs:us-east-1:000000000000:q"
    ) == text("Event source mapping")
    snapshots = {"SnapStart": {"ApplyOn": "PublishedVersions"}}
    assert refused(client.update_function_configuration, FunctionName=name, **snapshots) == text("SnapStart")
    assert refused(
        lambda: create(client, f"{name}-snap", {"app.py": APP}, "python3.13", TenancyConfig=PER_TENANT, **snapshots)
    ) == text("SnapStart")


def test_an_event_runs_for_its_tenant_and_logs_in_json_say_so(cluster, client, name):
    create(client, name, {"app.py": APP}, TenancyConfig=PER_TENANT, LoggingConfig={"LogFormat": "JSON"})
    logs = cluster.client(service="logs")
    sent = {}
    for tenant in ("blue", "green"):
        response, _ = invoke(client, name, {}, InvocationType="Event", TenantId=tenant)
        sent[response["ResponseMetadata"]["RequestId"]] = tenant

    def said():
        events = logs.filter_log_events(logGroupName=f"/aws/lambda/{name}")["events"]
        lines = [json.loads(event["message"]) for event in events]
        platform = {
            line["record"]["requestId"]: line["record"]["tenantId"]
            for line in lines
            if line.get("type") == "platform.start"
        }
        printed = {line["requestId"]: line["tenantId"] for line in lines if line.get("message") == "ran"}
        return platform == printed == sent

    until(said, "what the platform and the function say of both")


def test_no_sandbox_sees_two_tenants_whoever_asks_for_it(tmp_path):
    """Two gateways that know nothing of each other, two workers, more tenants than sandboxes fit."""
    with Cluster(tmp_path, workers=2, gateways=2) as cluster:
        clients = [cluster.client(endpoint, retries=10) for endpoint in cluster.info["endpoints"]]
        create(clients[0], "f", {"app.py": APP}, TenancyConfig=PER_TENANT, Timeout=30)
        until(lambda: [run(client, "f", "first") for client in clients], "both gateways know it")
        tenants = [f"tenant-{n}" for n in range(8)]
        calls = list(itertools.islice(itertools.cycle(itertools.product(clients, tenants)), 320))
        with ThreadPoolExecutor(8) as pool:
            ran = list(pool.map(lambda call: (call[1], run(call[0], "f", call[1])), calls))
        by_sandbox = {}
        for tenant, sandbox in ran:
            by_sandbox.setdefault(sandbox, set()).add(tenant)
        assert all(len(tenants) == 1 for tenants in by_sandbox.values()), by_sandbox
