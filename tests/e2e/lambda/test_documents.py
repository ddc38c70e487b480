"""Responses member by member and text by text: how functions are named, what is rejected and in which words."""

import concurrent.futures
import re
import socket
import urllib.parse

import botocore.exceptions
import pytest

from support.errors import refused
from support.harness import ROLE, active, create, zipped
from support.raw_requests import ask, signed

APP = {"app.py": "def handler(e, c):\n    return e\n"}
FUNCTIONS = "/2015-03-31/functions"
ARN = "arn:aws:lambda:us-east-1:000000000000:function:"
CONCURRENCY = "/2017-10-31/functions/{}/concurrency"
FUNCTIONS_ONLY = (
    "This operation is permitted on Lambda functions only. Aliases and versions do not support this operation. "
    "Please specify either a function name or an unqualified function ARN."
)
LATEST_ONLY = (
    "Current operation does not support versions other than $LATEST. "
    "Please set the version to $LATEST or do not set a version in your request."
)


@pytest.fixture(scope="module")
def function(client):
    create(client, "documents", APP)
    yield "documents"
    client.delete_function(FunctionName="documents")


@pytest.mark.parametrize(
    "form",
    [
        "{}",
        "function:{}",
        "000000000000:{}",
        "000000000000:function:{}",
        "us-east-1:000000000000:function:{}",
        ARN + "{}",
    ],
)
def test_every_form_of_a_name_names_the_function(cluster, function, form):
    path = f"{FUNCTIONS}/{form.format(function)}"
    status, _, document = ask(cluster, "GET", f"{path}/configuration")
    assert (status, document["FunctionArn"]) == (200, ARN + function)
    status, _, document = ask(cluster, "GET", f"{path}:%24LATEST/configuration")
    assert (status, document["FunctionArn"]) == (200, f"{ARN}{function}:$LATEST")


@pytest.mark.parametrize(
    "name", ["nobody", "nobody:7", "documents:7", "documents:01", "documents:live", "a.b", "x" * 65]
)
def test_the_error_names_a_missing_function_as_the_request_did(cluster, function, name):
    for method, path in (("GET", ""), ("GET", "/configuration"), ("POST", "/invocations")):
        response = ask(cluster, method, f"{FUNCTIONS}/{name}{path}")
        assert response == (
            404,
            "ResourceNotFoundException",
            {"Type": "User", "Message": f"Function not found: {ARN}{name}"},
        )


def test_versions_are_rejected_where_only_functions_are_meant(cluster, function):
    refused = (400, "InvalidParameterValueException", {"Type": "User", "message": FUNCTIONS_ONLY})
    for name in (f"{function}:1", f"{function}:live"):
        assert ask(cluster, "PUT", CONCURRENCY.format(name), {"ReservedConcurrentExecutions": 1}) == refused
    assert ask(cluster, "PUT", f"{FUNCTIONS}/{function}:live/configuration", {"Timeout": 4}) == refused
    refused[2]["message"] = LATEST_ONLY
    for part in ("configuration", "code"):
        assert ask(cluster, "PUT", f"{FUNCTIONS}/{function}:1/{part}", {}) == refused


ACCESS_POINT = "arn:aws:elasticfilesystem:us-east-1:000000000000:access-point/fsap-00000000000000000"


@pytest.mark.parametrize(
    ("members", "code", "text"),
    [
        (
            {"Layers": ["arn:aws:lambda:us-east-1:000000000000:layer:l:1"] * 6},
            "InvalidParameterValueException",
            "Cannot reference more than 5 layers.",
        ),
        (
            {"EphemeralStorage": {"Size": 10241}},
            "ValidationException",
            "1 validation error detected: Value '10241' at 'ephemeralStorage.size' failed to satisfy constraint: Member "
            "must have value less than or equal to 10240",
        ),
        (
            {"Runtime": "java8"},
            "InvalidParameterValueException",
            "The runtime parameter of java8 is no longer supported for creating or updating AWS Lambda functions. We "
            "recommend you use a supported runtime while creating or updating functions.",
        ),
        (
            {"Tags": {str(n): "" for n in range(51)}},
            "InvalidParameterValueException",
            "Number of tags exceeds resource tag limit.",
        ),
        (
            {"VpcConfig": {"SubnetIds": ["subnet-0"]}},
            "InvalidParameterValueException",
            "SubnetIds and SecurityIds must coexist or be both empty list.",
        ),
        (
            {"FileSystemConfigs": [{"Arn": ACCESS_POINT, "LocalMountPath": "/mnt/a"}]},
            "InvalidParameterValueException",
            f"Function must be configured to execute in a VPC to reference access point {ACCESS_POINT}",
        ),
        (
            {"DeadLetterConfig": {"TargetArn": "arn:aws:sqs:us-east-1:000000000000:q.fifo"}},
            "InvalidParameterValueException",
            "Invalid dead letter ARN: arn:aws:sqs:us-east-1:000000000000:q.fifo is neither a standard SQS queue nor a standard SNS topic.",
        ),
        (
            {"LoggingConfig": {"LogFormat": "Text", "ApplicationLogLevel": "DEBUG"}},
            "InvalidParameterValueException",
            'LogLevel is not supported when LogFormat is set to "Text". Remove LogLevel from your request or change the LogFormat '
            'to "Json" and try again.',
        ),
    ],
)
def test_rejections_of_a_new_function(client, name, members, code, text):
    request = {
        "FunctionName": name,
        "Runtime": "python3.11",
        "Role": ROLE,
        "Handler": "app.handler",
        "Code": {"ZipFile": zipped(APP)},
        **members,
    }
    assert refused(client.create_function, **request)[1:] == (code, text)


def test_an_update_is_checked_beside_what_the_function_has(client, function):
    client.update_function_configuration(FunctionName=function, LoggingConfig={"LogFormat": "JSON"})
    active(client, function)
    shown = client.update_function_configuration(FunctionName=function, LoggingConfig={"ApplicationLogLevel": "DEBUG"})
    assert (shown["LoggingConfig"]["LogFormat"], shown["LoggingConfig"]["ApplicationLogLevel"]) == ("JSON", "DEBUG")
    active(client, function)
    client.update_function_configuration(FunctionName=function, LoggingConfig={"LogFormat": "Text"})
    active(client, function)
    text = refused(
        client.update_function_configuration, FunctionName=function, LoggingConfig={"SystemLogLevel": "WARN"}
    ).message
    assert text.startswith("LogLevel is not supported")


def test_an_update_of_the_network_leaves_what_it_does_not_name(cluster, client, name):
    ec2 = cluster.client(service="ec2")
    subnets = [subnet["SubnetId"] for subnet in ec2.describe_subnets()["Subnets"]]
    groups = [
        ec2.create_security_group(GroupName=f"{name}-{number}", Description="d")["GroupId"] for number in range(3)
    ]
    create(client, name, APP, VpcConfig={"SubnetIds": subnets[:1], "SecurityGroupIds": groups[:2]})

    def updated(**members):
        shown = client.update_function_configuration(FunctionName=name, VpcConfig=members)["VpcConfig"]
        active(client, name)
        return shown["SubnetIds"], shown["SecurityGroupIds"]

    assert updated(SecurityGroupIds=groups[2:]) == (subnets[:1], groups[2:])
    assert updated(SubnetIds=subnets[1:]) == (subnets[1:], groups[2:])
    assert updated(SubnetIds=[], SecurityGroupIds=[]) == ([], [])


def test_nothing_is_replicated_from_another_region(client, function):
    assert client.list_functions(MasterRegion="us-west-2", FunctionVersion="ALL")["Functions"] == []


def test_a_new_functions_name_takes_no_qualifier(client, name):
    code, text = refused(
        client.create_function,
        FunctionName=f"{ARN}{name}:1",
        Runtime="python3.11",
        Role=ROLE,
        Handler="app.handler",
        Code={"ZipFile": zipped(APP)},
    )[1:]
    assert code == "ValidationException" and "Member must satisfy regular expression pattern" in text


def test_an_image_is_not_for_a_zip_function(client, function):
    assert refused(client.update_function_code, FunctionName=function, ImageUri="x")[1:] == (
        "InvalidParameterValueException",
        "Please don't provide ImageUri when updating a function with packageType Zip.",
    )
    assert refused(client.update_function_code, FunctionName="nobody", ImageUri="x").code == "ResourceNotFoundException"


def test_tags_are_part_of_the_revision(client, function):
    def revision():
        return client.get_function_configuration(FunctionName=function)["RevisionId"]

    before = revision()
    client.tag_resource(Resource=ARN + function, Tags={"a": "b"})
    tagged = revision()
    client.untag_resource(Resource=ARN + function, TagKeys=["a"])
    assert len({before, tagged, revision()}) == 3
    with pytest.raises(
        client.exceptions.InvalidParameterValueException, match="An error occurred and the request cannot be processed."
    ):
        client.tag_resource(Resource=ARN + function, Tags={})


def test_the_first_missing_resource_is_reported(client, function):
    config = "arn:aws:lambda:us-east-1:000000000000:code-signing-config:csc-0123456789abcdef0"
    with pytest.raises(client.exceptions.CodeSigningConfigNotFoundException, match=config):
        client.put_function_code_signing_config(FunctionName="nobody", CodeSigningConfigArn=config)
    missing = client.exceptions.ResourceNotFoundException
    with pytest.raises(missing, match="Function not found: .*:function:nobody:1$"):
        client.create_alias(FunctionName="nobody", Name="a", FunctionVersion="1")
    with pytest.raises(missing, match="The resource you requested does not exist."):
        client.get_policy(FunctionName=function, Qualifier="42")
    with pytest.raises(missing, match="Layer version .*:layer:nothing:1 does not exist."):
        client.get_layer_version_policy(LayerName="nothing", VersionNumber=1)


def test_environment_absent_empty_and_too_large(client, name):
    made = create(client, name, APP, Environment={})
    assert made["Environment"] == {"Variables": {}}
    code, text = refused(
        client.update_function_configuration, FunctionName=name, Environment={"Variables": {"BIG": "x" * 4096}}
    )[1:]
    assert code == "InvalidParameterValueException"
    assert text.endswith('exceeded the 4KB limit. String measured: {"BIG":"' + "x" * 4096 + '"}')


def test_of_parallel_creations_of_a_name_one_wins(cluster, name):
    client = cluster.client(max_pool_connections=25)
    package = zipped(APP)

    def one(_):
        try:
            client.create_function(
                FunctionName=name, Runtime="python3.11", Role=ROLE, Handler="app.handler", Code={"ZipFile": package}
            )
            return "made"
        except botocore.exceptions.ClientError as error:
            assert error.response["Error"]["Code"] == "ResourceConflictException"
            return error.response["Error"]["Message"]

    with concurrent.futures.ThreadPoolExecutor(25) as pool:
        answers = list(pool.map(one, range(100)))
    assert answers.count("made") == 1 and answers.count(f"Function already exist: {name}") == 99
    active(client, name)


def test_invocations_that_wait_for_a_deleted_function_get_a_response(cluster, client, name):
    """With 404, or with what the function says where a sandbox had been begun for the invocation."""
    create(client, name, {"app.py": "import time\ntime.sleep(4)\ndef handler(e, c):\n    return e\n"}, Timeout=20)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        path = f"{FUNCTIONS}/{name}/invocations"
        waiting = pool.submit(
            talk, cluster, head(cluster, "POST", path, {**signed(cluster, "POST", path), "connection": "close"})
        )
        with pytest.raises(concurrent.futures.TimeoutError):
            waiting.result(0.15)
        client.delete_function(FunctionName=name)
        top, body = waiting.result(60).split(b"\r\n\r\n")
        assert (top.split()[1], body) == (b"200", b"{}") or b" 404 " in top.splitlines()[0], (top, body)


def talk(cluster, *parts):
    """What the gateway says on one connection until it ends it."""
    host, port = urllib.parse.urlparse(cluster.info["endpoint"]).netloc.split(":")
    with socket.create_connection((host, int(port)), 20) as connection:
        connection.sendall(b"".join(parts))
        return b"".join(iter(lambda: connection.recv(65536), b""))


def head(cluster, method, path, headers):
    lines = [f"{method} {path} HTTP/1.1", f"host: {urllib.parse.urlparse(cluster.info['endpoint']).netloc}"]
    return "\r\n".join([*lines, *(f"{k}: {v}" for k, v in headers.items()), "", ""]).encode()


def test_pipelined_requests_get_responses_in_order(cluster, function):
    """The first, an invocation, takes longest; the others ask for functions that there are not. Each response names its
    request."""
    path, body = f"{FUNCTIONS}/{function}/invocations", b'"nobody-0"'
    sent = [
        head(cluster, "POST", path, {**signed(cluster, "POST", path, body), "content-length": str(len(body))}),
        body,
    ]
    for n in range(1, 5):
        path = f"{FUNCTIONS}/nobody-{n}"
        sent.append(
            head(
                cluster,
                "GET",
                path,
                {**signed(cluster, "GET", path), "connection": "close" if n == 4 else "keep-alive"},
            )
        )
    assert re.findall(rb"nobody-(\d)", talk(cluster, *sent)) == [b"0", b"1", b"2", b"3", b"4"]


def test_a_chunked_body_is_read(cluster, function):
    path = f"{FUNCTIONS}/{function}/invocations"
    headers = {k: v for k, v in signed(cluster, "POST", path, b'{"a":1}').items() if k.lower() != "content-length"}
    sent = head(cluster, "POST", path, {**headers, "transfer-encoding": "chunked", "connection": "close"})
    assert b'{"a": 1}' in talk(cluster, sent, b'3\r\n{"a\r\n4\r\n":1}\r\n0\r\n\r\n')


def test_a_rejected_client_is_not_asked_for_its_body(cluster, function):
    response = talk(cluster, head(cluster, "POST", FUNCTIONS, {"expect": "100-continue", "content-length": "7"}))
    assert response.startswith(b"HTTP/1.1 403"), response
    path = f"{FUNCTIONS}/{function}/invocations"
    headers = {k: v for k, v in signed(cluster, "POST", path).items() if k.lower() != "content-length"}
    response = talk(
        cluster, head(cluster, "POST", path, {**headers, "expect": "100-continue", "content-length": "7000000"})
    )
    assert response.startswith(b"HTTP/1.1 413"), response


def test_a_request_that_expects_100_continue_is_served(cluster, function):
    path = f"{FUNCTIONS}/{function}/invocations"
    headers = {k: v for k, v in signed(cluster, "POST", path, b"{}").items() if k.lower() != "content-length"}
    more = {"expect": "100-continue", "content-length": "2", "connection": "close"}
    response = talk(cluster, head(cluster, "POST", path, {**headers, **more}), b"{}")
    assert b"HTTP/1.1 200" in response, response
