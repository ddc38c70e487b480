"""The gRPC API over TLS: its methods, and the same decisions and audit records as over HTTP."""

import json
import re
import subprocess
import sys

import grpc
import pytest
from botocore.exceptions import ClientError

from support import namespaces
from support.grpc_api import METHODS, Client, basic, error_code, root_keys, tls_channel
from support.harness import ROLE, ROOT, Cluster, create, hearth, until, zipped
from support.principals import ACCOUNT, Principal, allow, create_role, create_user, deny, policy
from support.sdks import STREAM, run

APP = {"app.py": "def handler(event, context):\n    print('seen', event)\n    return event\n"}
CODE = zipped(APP)
ARN = f"arn:aws:lambda:us-east-1:{ACCOUNT}:function:"
# The function does not exist, so an allowed call changes nothing and is told apart by its error.
BY_NAME, FUNCTION, AWS = {"name": "x"}, {"function_name": "x"}, {"FunctionName": "x"}
ALIAS = {**FUNCTION, "name": "a"}, {**AWS, "Name": "a"}
QUALIFIED = {**FUNCTION, "qualifier": "1"}, {**AWS, "Qualifier": "1"}
# Each method's fields, the members of the same request over HTTP, and its operation if that has another name.
CASES = {
    "CreateFunction": (
        {"name": "x", "runtime": "python3.11", "handler": "a.b", "role": ROLE, "zip_file": b"no"},
        {**AWS, "Runtime": "python3.11", "Handler": "a.b", "Role": ROLE, "Code": {"ZipFile": b"no"}},
    ),
    "GetFunction": (BY_NAME, AWS),
    "ListFunctions": ({}, {}),
    "UpdateFunctionCode": ({**BY_NAME, "zip_file": CODE}, {**AWS, "ZipFile": CODE}),
    "UpdateFunctionConfiguration": ({**BY_NAME, "role": ROLE}, {**AWS, "Role": ROLE}),
    "DeleteFunction": (BY_NAME, AWS),
    "PublishVersion": (FUNCTION, AWS),
    "ListVersionsByFunction": (FUNCTION, AWS),
    "CreateAlias": ({**ALIAS[0], "function_version": "1"}, {**ALIAS[1], "FunctionVersion": "1"}),
    "GetAlias": ALIAS,
    "ListAliases": (FUNCTION, AWS),
    "UpdateAlias": ALIAS,
    "DeleteAlias": ALIAS,
    "PutFunctionConcurrency": ({**BY_NAME, "reserved_concurrency": 0}, {**AWS, "ReservedConcurrentExecutions": 0}),
    "GetFunctionConcurrency": (FUNCTION, AWS),
    "DeleteFunctionConcurrency": (FUNCTION, AWS),
    "PutProvisionedConcurrencyConfig": (
        {**QUALIFIED[0], "provisioned_concurrency": 1},
        {**QUALIFIED[1], "ProvisionedConcurrentExecutions": 1},
    ),
    "GetProvisionedConcurrencyConfig": QUALIFIED,
    "ListProvisionedConcurrencyConfigs": (FUNCTION, AWS),
    "DeleteProvisionedConcurrencyConfig": QUALIFIED,
    "Invoke": QUALIFIED,
    "InvokeEvent": (FUNCTION, {**AWS, "InvocationType": "Event"}, "Invoke"),
    "InvokeStream": (FUNCTION, AWS, "InvokeWithResponseStream"),
    "FilterLogEvents": ({"log_group": "x"}, {"logGroupName": "x"}),
    "TailLogs": ({"log_groups": ["x"]}, {"logGroupIdentifiers": ["x"]}, "StartLiveTail"),
}


@pytest.fixture(scope="module")
def channel(cluster):
    with tls_channel(cluster) as channel:
        yield channel


@pytest.fixture(scope="module")
def root(cluster, channel):
    return Client(channel, root_keys(cluster))


def session(cluster, *statements):
    role = create_role(cluster, {"AWS": ACCOUNT}, allow())
    assume = cluster.client(service="sts").assume_role
    assumed = until(lambda: assume(RoleArn=role, RoleSessionName="grpc", Policy=policy(*statements)), "a session")
    return Principal(cluster, assumed["Credentials"])


def over_grpc(client, method):
    """Returns the error's code and request id."""
    try:
        response = getattr(client, method)(**CASES[method][0])
        if METHODS[method].server_streaming:
            next(response)
    except grpc.RpcError as error:
        return error_code(error), dict(error.trailing_metadata()).get("hearth-request-id")
    return "", None


def over_http(caller, method):
    _, members, operation = (*CASES[method], method)[:3]
    client = caller.logs if "Log" in method else caller.lambda_
    try:
        getattr(client, re.sub(r"(?<!^)(?=[A-Z])", "_", operation).lower())(**members)
    except ClientError as error:
        return error.response["Error"]["Code"], error.response["ResponseMetadata"]["RequestId"]
    return "", None


def audit_records(cluster, request_id):
    lines = [line for line in cluster.output().splitlines() if "control call" in line and request_id in line]
    return [re.findall(r"(caller|service|operation|source|status)\W+([^\s\",]+)", line) for line in lines]


def test_all_methods_have_the_decisions_and_audit_records_of_http(cluster, channel):
    assert set(METHODS) == {*CASES, "Status"}
    elsewhere = {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    callers = {
        "root": Principal(cluster, root_keys(cluster)),
        "nothing": create_user(cluster),
        "reader": create_user(cluster, allow(["lambda:Get*", "lambda:List*", "logs:Filter*"])),
        "unqualified": create_user(cluster, allow("lambda:*", ARN + "x")),
        "denied": create_user(cluster, allow(), deny(["lambda:InvokeFunction", "iam:PassRole"])),
        "local": create_user(cluster, allow(), deny(Condition=elsewhere)),
        "session": session(cluster, allow(["lambda:*Alias*", "logs:StartLiveTail"])),
        "wrong": Principal(cluster, {**root_keys(cluster), "SecretAccessKey": "wrong"}),
        "unknown": Principal(cluster, {"AccessKeyId": "AKIAUNKNOWN", "SecretAccessKey": "wrong"}),
    }
    ids = []
    for method in CASES:
        codes = set()
        for who, caller in callers.items():
            code, ours = over_grpc(Client(channel, caller.credentials), method)
            expected, theirs = over_http(caller, method)
            assert code == expected, (method, who)
            codes.add(code)
            ids += [(ours, theirs)] if code else []
        assert "AccessDeniedException" in codes and len(codes) >= 4, (method, codes)
    until(lambda: audit_records(cluster, ids[-1][1]), "the last audit record")
    for ours, theirs in ids:
        assert audit_records(cluster, ours) == audit_records(cluster, theirs)


def test_only_the_operator_reads_the_status(cluster, channel, root):
    assert root.Status().nodes
    with pytest.raises(grpc.RpcError) as raised:
        Client(channel, create_user(cluster, allow()).credentials).Status()
    assert raised.value.code() == grpc.StatusCode.PERMISSION_DENIED


def test_versions_aliases_and_concurrency(client, root, name):
    create(client, name, APP)
    function = {"function_name": name}
    assert root.PublishVersion(**function).function.version == "1"
    root.UpdateFunctionConfiguration(name=name, timeout_s=9)
    until(lambda: root.PublishVersion(**function).function.version == "2", "the second version")
    first = root.ListVersionsByFunction(**function, page_size=2)
    rest = root.ListVersionsByFunction(**function, page_token=first.next_page_token)
    assert [v.version for v in (*first.versions, *rest.versions)] == ["$LATEST", "1", "2"]
    weights = {"additional_version_weights": {"2": 0.25}}
    root.CreateAlias(**function, name="live", function_version="1", routing_config=weights)
    assert root.GetAlias(**function, name="live").alias.routing_config.additional_version_weights == {"2": 0.25}
    root.UpdateAlias(**function, name="live", function_version="2", routing_config={})
    assert [alias.function_version for alias in root.ListAliases(**function).aliases] == ["2"]
    assert root.GetFunction(name=f"{name}:live").timeout_s == 9
    live = {**function, "qualifier": "live"}
    assert root.PutProvisionedConcurrencyConfig(**live, provisioned_concurrency=1).config.requested == 1
    until(lambda: root.GetProvisionedConcurrencyConfig(**live).config.status == "READY", "provisioned")
    assert root.ListProvisionedConcurrencyConfigs(**function).configs[0].function_arn == f"{ARN}{name}:live"
    response = root.Invoke(**live, payload=b"7", log_tail=True)
    assert (response.payload, response.executed_version) == (b"7", "2") and "seen 7" in response.log_tail
    root.DeleteProvisionedConcurrencyConfig(**live)
    root.DeleteAlias(**function, name="live")
    root.PutFunctionConcurrency(name=name, reserved_concurrency=0)
    assert root.GetFunctionConcurrency(**function).HasField("reserved_concurrency")
    root.DeleteFunctionConcurrency(**function)
    assert not root.GetFunctionConcurrency(**function).HasField("reserved_concurrency")
    root.DeleteFunction(name=f"{name}:1")
    assert len(root.ListVersionsByFunction(**function).versions) == 2


def test_logs_are_followed_until_the_permission_is_removed(cluster, client, channel, root, name):
    create(client, name, APP)
    root.Invoke(function_name=name, payload=b"1")
    group, user = root.GetFunction(name=name).log_group, create_user(cluster, allow("logs:StartLiveTail"))
    until(lambda: root.FilterLogEvents(log_group=group, filter_pattern="seen").events, "the stored line")
    tail = Client(channel, user.credentials).TailLogs(log_groups=[group], filter_pattern="seen")
    assert not next(tail).events
    root.InvokeEvent(function_name=name, payload=b"2")
    assert next(e for update in tail for e in update.events if "seen 2" in e.message).log_group == group
    cluster.client(service="iam").delete_user_policy(UserName=user.credentials["UserName"], PolicyName="own")
    with pytest.raises(grpc.RpcError) as raised:
        list(tail)
    assert raised.value.code() == grpc.StatusCode.PERMISSION_DENIED


def test_a_response_is_streamed_until_the_key_is_deleted(cluster, client, channel, name):
    create(client, name, {"index.mjs": STREAM}, "nodejs22.x", "index.handler", Timeout=120, MemorySize=256)
    keys = create_user(cluster, allow("lambda:InvokeFunction")).credentials
    stream = lambda **event: Client(channel, keys).InvokeStream(function_name=name, payload=json.dumps(event).encode())
    *parts, last = stream(what="fails")
    assert [part.payload for part in parts] == [b"begun;"] and "no way" in last.end.error_details
    parts = stream(what="parts", count=1000, pause=100)
    assert next(parts).payload.startswith(b"part 0;")
    cluster.client(service="iam").delete_access_key(UserName=keys["UserName"], AccessKeyId=keys["AccessKeyId"])
    with pytest.raises(grpc.RpcError) as raised:
        list(parts)
    assert raised.value.code() == grpc.StatusCode.UNAUTHENTICATED


def test_a_secret_is_rejected_in_clear_from_another_address(tmp_path):
    with namespaces.linked("g") as (machine, _), namespaces.inside(machine):
        with Cluster(tmp_path) as cluster:
            port = cluster.info["endpoint"].rsplit(":", 1)[1]
            curl = ["curl", "-si", "--http2-prior-knowledge", "--noproxy", "*", "-X", "POST", "-H"]
            curl += ["content-type: application/grpc", "-H", f"authorization: {basic(root_keys(cluster))}"]
            curl += [f"http://127.0.0.1:{port}/hearth.v1.Functions/ListFunctions", "--interface"]
            send = lambda *more: subprocess.run([*curl, *more], input=bytes(5), capture_output=True, timeout=60).stdout
            assert b"grpc-status: 0" in send("127.0.0.1", "--data-binary", "@-")
            # curl discards a response that arrives before it has sent the body, so this request has none.
            assert b"grpc-status: 16" in send("192.0.2.1")


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
def test_reflection_lists_the_services(channel, version):
    call = channel.stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
    listed = next(call(iter([b"\x3a\x00"]), timeout=30))  # The field `list_services`.
    assert all(method.containing_service.full_name.encode() in listed for method in METHODS.values())


@pytest.fixture
def example_env(cluster, tmp_path):
    """The environment of a role's session, as the examples expect it."""
    (tmp_path / "ca.crt").write_text(hearth(cluster, "ca", "export").stdout)
    keys = session(cluster, allow()).credentials
    return {
        **cluster.env(),
        "AWS_ENDPOINT_URL": cluster.info["endpoint"].replace("http://127.0.0.1", "https://localhost"),
        "AWS_CA_BUNDLE": str(tmp_path / "ca.crt"),
        "AWS_ACCESS_KEY_ID": keys["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"],
        "AWS_SESSION_TOKEN": keys["SessionToken"],
    }


EXAMPLES = {
    "python": [sys.executable, "client.py"],
    "go": ["sh", "-c", 'go generate && go run . "$@"', "-"],
    "java": ["sh", "-c", 'mvn -q compile exec:java -Dexec.args="$*"', "-"],
}


@pytest.mark.parametrize(
    "language",
    [
        pytest.param("python", marks=pytest.mark.promise("clients can use gRPC")),
        *(pytest.param(one, marks=pytest.mark.slow) for one in ("go", "java")),
    ],
)
def test_example_clients(client, example_env, name, language):
    create(client, name, APP)
    output = run([*EXAMPLES[language], name, "42"], 900, env=example_env, cwd=ROOT / "examples/grpc" / language)
    assert "response: 42" in output and "streamed: 42" in output and "log: seen 42" in output
