"""Capacity providers: their documents, and functions that run on the workers they select and nowhere else."""

import concurrent.futures
import contextlib
import os

import botocore.exceptions
import pytest

from support.capacity_providers import OPERATOR, VPC, arn, on, provide, tags
from support.errors import refused
from support.harness import Cluster, active, create, invoke, nodes, processes, until
from support.provisioned import wait_ready
from support.versions import document

APP = """
import time
def handler(event, context):
    open("/tmp/" + context.function_name, "w").close()
    time.sleep((event or {}).get("sleep", 0))
    return context.function_name
"""
NOT_FOUND = (
    "Capacity provider not found: {}. Check that the ARN is correct and the capacity provider exists in this Region."
)


def test_documents_of_a_provider(client, name):
    scaling = {"MaxVCpuCount": 4}
    made = provide(client, name, CapacityProviderScalingConfig=scaling, PropagateTags=tags(gpu="yes"), Tags={"a": "b"})
    assert made["ResponseMetadata"]["HTTPStatusCode"] == 202
    said = {
        "CapacityProviderArn": arn(name),
        "State": "Pending",
        "VpcConfig": VPC,
        "PermissionsConfig": OPERATOR,
        "CapacityProviderScalingConfig": {**scaling, "ScalingMode": "Auto"},
        "PropagateTags": tags(gpu="yes"),
        "LastModified": made["CapacityProvider"]["LastModified"],
    }
    assert made["CapacityProvider"] == said
    assert client.get_capacity_provider(CapacityProviderName=arn(name))["CapacityProvider"] == {
        **said,
        "State": "Active",
    }
    assert client.list_tags(Resource=arn(name))["Tags"] == {"a": "b"}
    client.tag_resource(Resource=arn(name), Tags={"c": "d"})
    client.untag_resource(Resource=arn(name), TagKeys=["a"])
    assert client.list_tags(Resource=arn(name))["Tags"] == {"c": "d"}
    changed = client.update_capacity_provider(
        CapacityProviderName=name, CapacityProviderScalingConfig={"MaxVCpuCount": 8}
    )
    assert changed["CapacityProvider"]["CapacityProviderScalingConfig"] == {"MaxVCpuCount": 8, "ScalingMode": "Auto"}
    assert changed["CapacityProvider"]["PropagateTags"] == tags(gpu="yes")
    deleted = client.delete_capacity_provider(CapacityProviderName=name)["CapacityProvider"]
    assert deleted["State"] == "Deleting"
    assert refused(client.get_capacity_provider, CapacityProviderName=name) == (
        404,
        "ResourceNotFoundException",
        NOT_FOUND.format(arn(name)),
    )
    for call in (client.delete_capacity_provider, client.list_function_versions_by_capacity_provider):
        assert refused(call, CapacityProviderName=name)[2] == NOT_FOUND.format(name)


def test_rejections(client, name):
    provide(client, name)
    assert refused(provide, client=client, name=name)[:2] == (409, "ResourceConflictException")
    both = {"AllowedInstanceTypes": ["a"], "ExcludedInstanceTypes": ["b"]}
    policy = [{"PredefinedMetricType": "LambdaCapacityProviderAverageCPUUtilization", "TargetValue": 50}]
    for members, code in [
        ({"InstanceRequirements": both}, "InvalidParameterValueException"),
        ({"InstanceRequirements": {"AllowedInstanceTypes": ["m7i.large"] * 100}}, "InvalidParameterValueException"),
        (
            {"CapacityProviderScalingConfig": {"ScalingMode": "Auto", "ScalingPolicies": policy}},
            "InvalidParameterValueException",
        ),
        ({"InstanceRequirements": {"Architectures": ["z80"]}}, "ValidationException"),
        ({"CapacityProviderScalingConfig": {"MaxVCpuCount": 15_001}}, "ValidationException"),
    ]:
        assert refused(provide, client=client, name=f"{name}-x", **members)[:2] == (400, code), members
    assert refused(create, client=client, name=name, files={"app.py": APP}, CapacityProviderConfig=on("nobody")) == (
        404,
        "ResourceNotFoundException",
        NOT_FOUND.format(arn("nobody")),
    )
    create(client, name, {"app.py": APP})
    assert refused(client.update_function_configuration, FunctionName=name, CapacityProviderConfig=on(name)) == (
        400,
        "InvalidParameterValueException",
        "CapacityProviderConfig isn't supported for Lambda Default functions.",
    )


def test_lists_come_in_pages(client, name):
    """Whatever other tests leave: all providers are there once."""
    names = [f"{name}-{n}" for n in range(3)]
    for provider in names:
        provide(client, provider)
    pages = client.get_paginator("list_capacity_providers").paginate(PaginationConfig={"PageSize": 2})
    listed = [p["CapacityProviderArn"] for page in pages for p in page["CapacityProviders"]]
    assert len(set(listed)) == len(listed) and set(map(arn, names)) <= set(listed)
    assert client.list_capacity_providers(State="Failed")["CapacityProviders"] == []


def test_versions_of_a_provider(client, name):
    provide(client, name)
    made = create(client, name, {"app.py": APP}, CapacityProviderConfig=on(name), MemorySize=128, Publish=True)
    shown = made["CapacityProviderConfig"]["LambdaManagedInstancesCapacityProviderConfig"]
    assert shown == {
        "CapacityProviderArn": arn(name),
        "PerExecutionEnvironmentMaxConcurrency": 1,
        "ExecutionEnvironmentMemoryGiBPerVCpu": 2.0,
    }
    listed = document(client.list_function_versions_by_capacity_provider(CapacityProviderName=name))
    function = f"arn:aws:lambda:us-east-1:000000000000:function:{name}"
    assert listed == {
        "CapacityProviderArn": arn(name),
        "FunctionVersions": [
            {"FunctionArn": f"{function}:{version}", "State": "Active"} for version in ("$LATEST", "1")
        ],
    }
    first = client.list_function_versions_by_capacity_provider(CapacityProviderName=name, MaxItems=1)
    rest = client.list_function_versions_by_capacity_provider(CapacityProviderName=name, Marker=first["NextMarker"])
    assert first["FunctionVersions"] + rest["FunctionVersions"] == listed["FunctionVersions"]
    assert refused(client.delete_capacity_provider, CapacityProviderName=name) == (
        409,
        "ResourceConflictException",
        "The capacity provider is currently in use by 1 function. To delete this capacity provider, first remove its association "
        f"with {function}:1.",
    )
    client.delete_function(FunctionName=name)
    client.delete_capacity_provider(CapacityProviderName=name)


def test_nothing_is_kept_initialised_for_a_function_that_isolates_tenants(client, name):
    provide(client, name)
    create(
        client,
        name,
        {"app.py": APP},
        CapacityProviderConfig=on(name),
        MemorySize=128,
        Publish=True,
        TenancyConfig={"TenantIsolationMode": "PER_TENANT"},
    )
    version = {"FunctionName": name, "Qualifier": "1"}
    assert refused(
        client.put_function_scaling_config, **version, FunctionScalingConfig={"MinExecutionEnvironments": 1}
    ) == (
        400,
        "InvalidParameterValueException",
        "Provisioned concurrency is not supported for functions enabled with tenancy configuration.",
    )
    client.put_function_scaling_config(**version, FunctionScalingConfig={"MaxExecutionEnvironments": 1})


@pytest.fixture(scope="module")
def two(tmp_path_factory):
    """Two workers with different labels."""
    labels = [
        "--worker-label",
        "101:gpu=yes",
        "--worker-label",
        "102:gpu=no",
        "--worker-label",
        "102:instance-type=big",
    ]
    # An invocation that waited for a worker that never comes would wait longer than its client does.
    options = '[gateway]\nqueue_timeout = "5m"\n'
    with Cluster(tmp_path_factory.mktemp("labels"), workers=2, extra=labels, options=options) as cluster:
        client = cluster.client()
        provide(client, "gpu", PropagateTags=tags(gpu="yes"))
        provide(client, "big", InstanceRequirements={"AllowedInstanceTypes": ["bi*"]})
        yield cluster


def parent(pid):
    with open(f"/proc/{pid}/stat") as stat:
        return int(stat.read().rsplit(")", 1)[1].split()[1])


def workers_of(cluster, function, but=()):
    """Ids of the workers that have sandboxes in which the function ran, some processes left out."""
    ids = {node["pid"]: node["id"] for node in cluster.nodes("worker")}
    found = set()
    for pid in set(processes(function)) - set(but):
        try:
            while pid > 1 and pid not in ids:
                pid = parent(pid)
        except FileNotFoundError, ProcessLookupError:  # it ended meanwhile
            continue
        found.add(ids.get(pid))
    return found


def sandboxes_of(function):
    """How many sandboxes there are in which the function ran."""
    namespaces = set()
    for pid in processes(function):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it ended meanwhile
            namespaces.add(os.readlink(f"/proc/{pid}/ns/pid"))
    return len(namespaces)


def ask_at_once(client, name, count):
    """The responses to more invocations at a time than one sandbox can do."""
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        return [said for _, said in pool.map(lambda _: invoke(client, name, {"sleep": 0.3}), range(count))]


def at_once(client, name, count=8):
    assert ask_at_once(client, name, count) == [name] * count


def served(client, name, count):
    """The same, waiting until none is throttled: the permits of a pool that is new or has moved take up to a second to
    arrive."""
    assert until(lambda: ask_at_once(client, name, count), f"{count} of {name} at once") == [name] * count


def answers(client, name):
    """Its response, or None while there is no worker, or while its permits move to another one."""
    try:
        return invoke(client, name)[1]
    except botocore.exceptions.ClientError as error:
        expected = ("ServiceUnavailableException", "ServiceException", "TooManyRequestsException")
        assert error.response["Error"]["Code"] in expected, error
        return None


def test_a_function_runs_on_the_workers_of_its_provider_alone(two):
    client = two.client()
    assert nodes(two)["worker", 101]["labels"]["gpu"] == "yes"
    for name, provider, worker in [("on-gpu", "gpu", 101), ("on-big", "big", 102)]:
        create(client, name, {"app.py": APP}, CapacityProviderConfig=on(provider), MemorySize=128)
        for _ in range(3):
            at_once(client, name)
        assert workers_of(two, name) == {worker}
    client.publish_version(FunctionName="on-gpu")
    client.put_provisioned_concurrency_config(FunctionName="on-gpu", Qualifier="1", ProvisionedConcurrentExecutions=3)
    wait_ready(client, "on-gpu", "1")
    until(lambda: nodes(two)["worker", 101]["sandboxes"] >= 3, "the worker has said how many sandboxes it has")
    client.delete_provisioned_concurrency_config(FunctionName="on-gpu", Qualifier="1")
    # It may move; what is reserved for it moves too.
    client.put_function_concurrency(FunctionName="on-big", ReservedConcurrentExecutions=8)
    served(client, "on-big", 4)
    before = processes("on-big")  # those that are idle end when they are idle long enough
    client.update_function_configuration(FunctionName="on-big", CapacityProviderConfig=on("gpu"))
    active(client, "on-big")
    until(lambda: answers(client, "on-big"), "an answer where it is now")
    served(client, "on-big", 4)
    assert workers_of(two, "on-big", before) == {101}


def test_a_version_has_as_many_sandboxes_as_it_is_scaled_to(two):
    client = two.client()
    create(
        client, "scaled", {"app.py": APP}, CapacityProviderConfig=on("gpu"), MemorySize=128, Timeout=20, Publish=True
    )
    version = {"FunctionName": "scaled", "Qualifier": "1"}

    def scaling(**wanted):
        assert document(client.put_function_scaling_config(**version, FunctionScalingConfig=wanted)) == {
            "FunctionState": "Active"
        }

    def shown():
        return document(client.get_function_scaling_config(**version))

    named = {"FunctionArn": "arn:aws:lambda:us-east-1:000000000000:function:scaled:1"}
    assert shown() == named
    wanted = {"MinExecutionEnvironments": 2, "MaxExecutionEnvironments": 3}
    scaling(**wanted)
    whole = {**named, "RequestedFunctionScalingConfig": wanted, "AppliedFunctionScalingConfig": wanted}
    assert until(lambda: shown() == whole, "two sandboxes are kept")
    wait_ready(client, "scaled", "1")

    def answer(_):
        try:
            # So long that the last one comes before the first has ended.
            return client.invoke(**version, Payload=b'{"sleep": 4}')["StatusCode"]
        except client.exceptions.TooManyRequestsException as error:
            return error.response["Error"]["Code"]

    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        answers = list(pool.map(answer, range(12)))
    # Three at work, and one waiting for each.
    assert 3 <= answers.count(200) <= 6 and set(answers) == {200, "TooManyRequestsException"}, answers
    assert sandboxes_of("scaled") <= 3
    scaling(MaxExecutionEnvironments=0)
    assert until(lambda: answer(None) == "TooManyRequestsException", "it is stopped")
    assert refused(
        client.put_function_scaling_config,
        **version,
        FunctionScalingConfig={"MinExecutionEnvironments": 2, "MaxExecutionEnvironments": 1},
    )[:2] == (400, "InvalidParameterValueException")
    missing = "Function not found: arn:aws:lambda:us-east-1:000000000000:function:scaled:"
    for call in (client.put_function_scaling_config, client.get_function_scaling_config):
        for qualifier in ("7", "$LATEST.PUBLISHED"):
            assert refused(call, FunctionName="scaled", Qualifier=qualifier) == (
                404,
                "ResourceNotFoundException",
                missing + qualifier,
            )
    client.put_function_scaling_config(**version)
    assert shown() == named
    assert until(lambda: ask_at_once(client, "scaled:1", 4), "four at once") == ["scaled"] * 4


def test_it_comes_back_with_its_worker(two):
    client = two.client()
    create(client, "comes-back", {"app.py": APP}, CapacityProviderConfig=on("gpu"), MemorySize=128)
    at_once(client, "comes-back", 2)
    worker = next(node for node in two.nodes("worker") if node["id"] == 101)
    two.kill(worker)
    two.wait_restarted(worker)
    until(lambda: answers(client, "comes-back"), "an answer after the restart")
    served(client, "comes-back", 4)
    # Sandboxes of the killed worker, which are nobody's now, end a moment after it.
    assert until(lambda: (lambda now: None not in now and now)(workers_of(two, "comes-back")), "those are gone") == {
        101
    }


def test_without_a_worker_it_says_so(two):
    client = two.client()
    provide(client, "moon", PropagateTags=tags(zone="moon"))
    create(client, "too-far", {"app.py": APP}, wait=False, CapacityProviderConfig=on("moon"), MemorySize=128)
    failed = until(
        lambda: (lambda now: now["State"] == "Failed" and now)(
            client.get_function_configuration(FunctionName="too-far")
        ),
        "failed",
    )
    assert failed["StateReasonCode"] == "InsufficientCapacity" and "zone=moon" in failed["StateReason"]
    # One that ran, and whose provider selects nobody any more.
    provide(client, "moving", PropagateTags=tags(gpu="no"))
    create(client, "left-alone", {"app.py": APP}, CapacityProviderConfig=on("moving"), MemorySize=128)
    assert invoke(client, "left-alone")[1] == "left-alone"
    client.update_capacity_provider(CapacityProviderName="moving", PropagateTags=tags(zone="moon"))

    def refusal():
        try:
            invoke(client, "left-alone")
        except botocore.exceptions.ClientError as error:
            return error.response
        return None

    response = until(refusal, "refused")
    assert response["Error"]["Code"] == "ServiceUnavailableException"
    assert arn("moving") in response["Error"]["Message"] and "zone=moon" in response["Error"]["Message"]
    client.update_capacity_provider(CapacityProviderName="moving", PropagateTags=tags(gpu="yes"))
    until(lambda: answers(client, "left-alone"), "an answer from another worker")
    served(client, "left-alone", 2)
    assert 101 in workers_of(two, "left-alone")
