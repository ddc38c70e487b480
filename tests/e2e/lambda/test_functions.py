"""The life of a function through boto3 and the AWS CLI."""

import base64
import hashlib
import json
import re
import subprocess
import uuid

import botocore.exceptions
import pytest

from support.errors import code_of, refused
from support.harness import ROLE, ROOT, active, create, invoke, until, zipped

APP = {"app.py": "def handler(event, context):\n    return {'got': event}\n"}
SECOND = {"app.py": "def handler(event, context):\n    return 'second'\n"}


def test_create_returns_pending_and_becomes_active(client, name):
    package = zipped(APP)
    made = client.create_function(
        FunctionName=name,
        Runtime="python3.11",
        Role=ROLE,
        Handler="app.handler",
        Code={"ZipFile": package},
        Tags={"team": "core"},
    )
    assert made["ResponseMetadata"]["HTTPStatusCode"] == 201
    assert made["State"] == "Pending" and made["StateReasonCode"] == "Creating"
    assert "LastUpdateStatus" not in made
    assert made["CodeSha256"] == base64.b64encode(hashlib.sha256(package).digest()).decode()
    assert made["CodeSize"] == len(package)
    assert made["FunctionArn"] == f"arn:aws:lambda:us-east-1:000000000000:function:{name}"
    assert (made["Timeout"], made["MemorySize"], made["Version"]) == (3, 128, "$LATEST")
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}\+0000", made["LastModified"])
    assert "Environment" not in made and "Layers" not in made
    client.get_waiter("function_active_v2").wait(FunctionName=name)
    got = client.get_function(FunctionName=name)
    assert got["Configuration"]["State"] == "Active" and got["Configuration"]["LastUpdateStatus"] == "Successful"
    assert got["Configuration"]["RevisionId"] != made["RevisionId"]
    assert got["Tags"] == {"team": "core"}
    assert got["Code"]["RepositoryType"] == "S3" and got["Code"]["Location"].startswith("http")


def test_an_update_during_the_creation_is_a_conflict(client, name):
    def refusal():
        # One that is active already is updated: another.
        new = f"{name}-{uuid.uuid4().hex[:8]}"
        arn = create(client, new, APP, wait=False)["FunctionArn"]
        try:
            client.update_function_configuration(FunctionName=new, Timeout=9)
        except client.exceptions.ResourceConflictException as error:
            return arn, error.response["Error"]["Message"]
        return None

    arn, text = until(refusal, "a refusal of a function that is being created", every=0)
    assert text == (
        "The operation cannot be performed at this time. "
        f"The resource {arn} is currently in the following state: 'Pending'. StateReasonCode: 'Creating'"
    )


@pytest.mark.promise("the SDKs work unchanged")
def test_update_serves_the_new_code_when_successful(client, name):
    create(client, name, APP)
    before = client.get_function_configuration(FunctionName=name)
    response = client.update_function_code(FunctionName=name, ZipFile=zipped(SECOND))
    assert response["LastUpdateStatus"] == "InProgress"
    assert response["CodeSha256"] != before["CodeSha256"] and response["RevisionId"] != before["RevisionId"]

    def conflict():
        try:
            client.update_function_configuration(FunctionName=name, Timeout=9)
        except client.exceptions.ResourceConflictException:
            return True
        # The update was over already: another, and at once the question again.
        active(client, name)
        client.update_function_code(FunctionName=name, ZipFile=zipped(SECOND))
        return False

    until(conflict, "a refusal while an update is under way", every=0)
    client.get_waiter("function_updated_v2").wait(FunctionName=name)
    _, payload = invoke(client, name, {})
    assert payload == "second"


def test_configuration_changes_reach_the_function(client, name):
    create(
        client,
        name,
        {"app.py": "import os\ndef handler(e, c):\n    return [os.environ.get('GREET'), c.memory_limit_in_mb]\n"},
    )
    response = client.update_function_configuration(
        FunctionName=name, Environment={"Variables": {"GREET": "7"}}, MemorySize=256, Timeout=10
    )
    assert response["LastUpdateStatus"] == "InProgress" and response["MemorySize"] == 256
    active(client, name)
    _, payload = invoke(client, name, {})
    assert payload == ["7", "256"] or payload == ["7", 256]


def test_revision_id_guards_an_update(client, name):
    create(client, name, APP)
    assert (
        refused(client.update_function_code, FunctionName=name, ZipFile=zipped(SECOND), RevisionId="0" * 36).code
        == "PreconditionFailedException"
    )


def test_listing_pages_through_all(client, name):
    names = [f"{name}-{n}" for n in range(5)]
    for one in names:
        create(client, one, APP, wait=False)
    found = [
        f["FunctionName"]
        for page in client.get_paginator("list_functions").paginate(PaginationConfig={"PageSize": 2})
        for f in page["Functions"]
    ]
    assert set(names) <= set(found) and len(found) == len(set(found))


def test_delete_ends_it(client, name):
    create(client, name, APP)
    assert client.delete_function(FunctionName=name)["ResponseMetadata"]["HTTPStatusCode"] == 204
    for call in (client.get_function, client.delete_function, client.invoke):
        with pytest.raises(botocore.exceptions.ClientError) as error:
            call(FunctionName=name)
        assert code_of(error) == "ResourceNotFoundException"
        assert f":function:{name}" in error.value.response["Error"]["Message"]


def test_a_deleted_name_can_be_taken_again_with_other_code(client, name):
    create(client, name, APP)
    assert invoke(client, name, 1)[1] == {"got": 1}
    client.delete_function(FunctionName=name)
    create(client, name, SECOND)
    assert invoke(client, name, 1)[1] == "second"


def test_tags(client, name):
    arn = create(client, name, APP)["FunctionArn"]
    client.tag_resource(Resource=arn, Tags={"a": "1", "b": "2"})
    client.untag_resource(Resource=arn, TagKeys=["a"])
    assert client.list_tags(Resource=arn)["Tags"] == {"b": "2"}


def test_reserved_concurrency(client, name):
    arn = create(client, name, APP)["FunctionArn"]
    assert (
        client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=5)[
            "ReservedConcurrentExecutions"
        ]
        == 5
    )
    assert client.get_function_concurrency(FunctionName=name)["ReservedConcurrentExecutions"] == 5
    assert client.get_function(FunctionName=name)["Concurrency"] == {"ReservedConcurrentExecutions": 5}
    assert "Concurrency" not in client.get_function(FunctionName=name, Qualifier="$LATEST")
    settings = client.get_account_settings()
    assert settings["AccountLimit"]["ConcurrentExecutions"] == 1000
    assert settings["AccountLimit"]["UnreservedConcurrentExecutions"] <= 995
    with pytest.raises(botocore.exceptions.ClientError) as error:
        client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=901)
    assert code_of(error) == "InvalidParameterValueException"
    assert "[100]" in error.value.response["Error"]["Message"]
    # The reservation is the function's, and `$LATEST` is a version.
    assert refused(
        client.put_function_concurrency, FunctionName=f"{arn}:$LATEST", ReservedConcurrentExecutions=0
    ).message == (
        "This operation is permitted on Lambda functions only. Aliases and versions do not support this operation. Please "
        "specify either a function name or an unqualified function ARN."
    )
    assert client.get_function_concurrency(FunctionName=name)["ReservedConcurrentExecutions"] == 5
    client.delete_function_concurrency(FunctionName=name)
    assert "ReservedConcurrentExecutions" not in client.get_function_concurrency(FunctionName=name)


def throttle(client, name):
    """Lets a function run no more; the response to a call that is rejected."""
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=0)

    def throttled():
        try:
            invoke(client, name, {})
        except client.exceptions.TooManyRequestsException as error:
            return error.response
        return None

    return until(throttled, "a throttle")


def test_reserved_zero_throttles(client, name):
    create(client, name, APP)
    response = throttle(client, name)
    assert response["Reason"] == "ReservedFunctionConcurrentInvocationLimitExceeded"
    client.delete_function_concurrency(FunctionName=name)
    until(lambda: invoke(client, name, {})[0]["StatusCode"] == 200, "invocations after the reservation is gone")


def test_boto3_repeats_a_throttled_call(cluster, client, name):
    create(client, name, APP)
    throttle(client, name)
    patient, refusals = cluster.client(retries=20), []

    def relieve(response, **_):
        if response and response[0].status_code == 429:
            refusals.append(response)
            if len(refusals) == 2:
                client.delete_function_concurrency(FunctionName=name)

    patient.meta.events.register("needs-retry.lambda.Invoke", relieve)
    answer, got = invoke(patient, name, 1)
    assert got == {"got": 1} and answer["ResponseMetadata"]["RetryAttempts"] >= 2


def test_a_broken_archive_is_rejected(client, name):
    with pytest.raises(botocore.exceptions.ClientError) as error:
        client.create_function(
            FunctionName=name, Runtime="python3.11", Role=ROLE, Handler="a.b", Code={"ZipFile": b"not a zip"}
        )
    assert code_of(error) == "InvalidParameterValueException"
    assert "Could not unzip uploaded file" in error.value.response["Error"]["Message"]


def test_model_constraints_give_the_exact_text(client, name):
    with pytest.raises(botocore.exceptions.ClientError) as error:
        client.update_function_configuration(FunctionName=name, MemorySize=100000)
    assert code_of(error) == "ValidationException"
    assert error.value.response["Error"]["Message"] == (
        "1 validation error detected: Value '100000' at 'memorySize' failed to satisfy constraint: "
        "Member must have value less than or equal to 32768"
    )


def test_other_operations_say_that_they_are_not_there(client, name):
    with pytest.raises(botocore.exceptions.ClientError) as error:
        client.get_layer(LayerName=name)
    assert error.value.response["ResponseMetadata"]["HTTPStatusCode"] == 501
    assert "GetLayer" in error.value.response["Error"]["Message"]


def aws_cli(cluster, *words, **env):
    command = [str(ROOT / ".venv/bin/aws"), "--endpoint-url", cluster.info["endpoint"], "lambda", *words]
    return subprocess.run(command, env={**cluster.env(), **env}, capture_output=True, text=True, timeout=120)


@pytest.mark.promise("the AWS CLI works unchanged")
def test_aws_cli_deploys_and_invokes(cluster, name, tmp_path):
    (tmp_path / "app.zip").write_bytes(zipped(APP))

    def run(*words):
        done = aws_cli(cluster, *words)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout) if done.stdout.strip() else None

    made = run(
        "create-function",
        "--function-name",
        name,
        "--runtime",
        "python3.11",
        "--handler",
        "app.handler",
        "--role",
        ROLE,
        "--zip-file",
        f"fileb://{tmp_path}/app.zip",
    )
    assert made["FunctionName"] == name
    run("wait", "function-active-v2", "--function-name", name)
    response = run("invoke", "--function-name", name, "--payload", '{"k": "ü"}', str(tmp_path / "out.json"))
    assert response["StatusCode"] == 200 and response["ExecutedVersion"] == "$LATEST"
    assert json.loads((tmp_path / "out.json").read_text()) == {"got": {"k": "ü"}}
    (tmp_path / "app.zip").write_bytes(zipped(SECOND))
    run("update-function-code", "--function-name", name, "--zip-file", f"fileb://{tmp_path}/app.zip")
    run("wait", "function-updated-v2", "--function-name", name)
    run("invoke", "--function-name", name, str(tmp_path / "out.json"))
    assert json.loads((tmp_path / "out.json").read_text()) == "second"
    assert any(f["FunctionName"] == name for f in run("list-functions")["Functions"])
    run("delete-function", "--function-name", name)


def test_aws_cli_asks_for_all_pages(cluster, client, name):
    names = {f"{name}-{n}" for n in range(3)}
    for one in names:
        create(client, one, APP)
    done = aws_cli(cluster, "list-functions", "--page-size", "1", "--debug")
    assert done.returncode == 0, done.stderr
    found = [function["FunctionName"] for function in json.loads(done.stdout)["Functions"]]
    assert names <= set(found) and len(found) == len(set(found))
    # One request for each function.
    assert done.stderr.count("Making request for OperationModel(name=ListFunctions)") >= len(found)


def test_aws_cli_repeats_a_throttled_call(cluster, client, name, tmp_path):
    create(client, name, APP)
    throttle(client, name)
    done = aws_cli(cluster, "invoke", "--function-name", name, str(tmp_path / "out.json"), AWS_MAX_ATTEMPTS="3")
    assert done.returncode != 0
    assert "(TooManyRequestsException) when calling the Invoke operation (reached max retries: 2)" in done.stderr


def test_code_can_be_downloaded_from_its_location(client, name):
    import urllib.request

    package = zipped(APP)
    client.create_function(
        FunctionName=name, Runtime="python3.11", Role=ROLE, Handler="app.handler", Code={"ZipFile": package}
    )
    location = client.get_function(FunctionName=name)["Code"]["Location"]
    with urllib.request.urlopen(location, timeout=10) as response:
        assert response.read() == package
