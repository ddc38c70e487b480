"""Layers: documents, lists, sharing, where they are kept, and what functions find under /opt."""

import base64
import hashlib
import json
import os
import urllib.request

from support.errors import refused
from support.harness import Cluster, active, create, invoke, zipped
from support.layers import account, publish
from support.stand_in import ACCOUNT, StandIn
from support.versions import document

APP = """
import os
def tree(root):
    return {os.path.join(at, name)[len(root) + 1:]: open(os.path.join(at, name)).read().strip()
            for at, _, names in os.walk(root) for name in names if not name.endswith(".pyc")}
def handler(event, context):
    if event and "import" in event:
        return __import__(event["import"]).VALUE
    if event and "write" in event:
        open("/opt/new", "w")
    return tree("/opt")
"""


def layered(client, name, *arns):
    create(client, name, {"app.py": APP}, Layers=list(arns))


def test_a_published_version_is_shown_alike_everywhere(client, name):
    archive = zipped({"python/lib.py": "VALUE = 1\n"})
    made = client.publish_layer_version(
        LayerName=name,
        Content={"ZipFile": archive},
        Description="of the layer",
        LicenseInfo="MIT",
        CompatibleRuntimes=["python3.11", "python3.12"],
        CompatibleArchitectures=["x86_64"],
    )
    assert made["ResponseMetadata"]["HTTPStatusCode"] == 201
    arn = made["LayerArn"]
    assert arn == f"arn:aws:lambda:us-east-1:000000000000:layer:{name}"
    content = made["Content"]
    assert content["CodeSize"] == len(archive)
    assert content["CodeSha256"] == base64.b64encode(hashlib.sha256(archive).digest()).decode()
    assert urllib.request.urlopen(content["Location"]).read() == archive
    said = {
        "Description": "of the layer",
        "LicenseInfo": "MIT",
        "Version": 1,
        "LayerVersionArn": f"{arn}:1",
        "CompatibleRuntimes": ["python3.11", "python3.12"],
        "CompatibleArchitectures": ["x86_64"],
        "CreatedDate": made["CreatedDate"],
    }
    assert document(made) == {**said, "LayerArn": arn, "Content": content}
    for got in (
        client.get_layer_version(LayerName=name, VersionNumber=1),
        client.get_layer_version(LayerName=arn, VersionNumber=1),
        client.get_layer_version_by_arn(Arn=f"{arn}:1"),
    ):
        got = document(got)
        assert got.pop("Content").keys() == content.keys() and got == {**said, "LayerArn": arn}
    publish(client, name, {"x": "2"})
    bare = document(client.get_layer_version(LayerName=name, VersionNumber=2))
    assert bare["Description"] == "" and not bare.keys() & {
        "LicenseInfo",
        "CompatibleRuntimes",
        "CompatibleArchitectures",
    }
    versions = client.list_layer_versions(LayerName=name)["LayerVersions"]
    assert [v["Version"] for v in versions] == [2, 1] and versions[1] == said
    assert [
        v["Version"]
        for v in client.list_layer_versions(LayerName=name, CompatibleRuntime="python3.12")["LayerVersions"]
    ] == [1]
    ours = [one for one in client.list_layers(CompatibleRuntime="python3.11")["Layers"] if one["LayerName"] == name]
    assert ours == [{"LayerName": name, "LayerArn": arn, "LatestMatchingVersion": said}]


def test_lists_come_in_pages(client, name):
    for _ in range(3):
        publish(client, name, {"x": "1"})
    first = client.list_layer_versions(LayerName=name, MaxItems=2)
    rest = client.list_layer_versions(LayerName=name, MaxItems=2, Marker=first["NextMarker"])
    assert [v["Version"] for v in first["LayerVersions"] + rest["LayerVersions"]] == [3, 2, 1]
    assert "NextMarker" not in rest
    for marker in ("", "Zi0x"):
        assert refused(client.list_layer_versions, LayerName=name, Marker=marker) == (
            400,
            "InvalidParameterValueException",
            f"Invalid marker: {marker}",
        )
    pages = client.get_paginator("list_layers").paginate(PaginationConfig={"PageSize": 1})
    names = [layer["LayerName"] for page in pages for layer in page["Layers"]]
    assert names == sorted(set(names)) and name in names


def test_layers_lie_under_opt_in_their_order(client, name):
    one = publish(client, f"{name}-1", {"python/own.py": "VALUE = 'one'\n", "shared": "one", "bin/tool": "1"})
    two = publish(client, f"{name}-2", {"shared": "two", "extra/deep/file": "2"})
    arns = [one["LayerVersionArn"], two["LayerVersionArn"]]
    layered(client, name, *arns)
    shown = client.get_function_configuration(FunctionName=name)["Layers"]
    assert shown == [{"Arn": arn, "CodeSize": made["Content"]["CodeSize"]} for arn, made in zip(arns, (one, two))]
    assert invoke(client, name)[1] == {
        "python/own.py": "VALUE = 'one'",
        "shared": "two",
        "bin/tool": "1",
        "extra/deep/file": "2",
    }
    assert invoke(client, name, {"import": "own"})[1] == "one"
    assert "Read-only file system" in invoke(client, name, {"write": 1})[1]["errorMessage"]
    client.update_function_configuration(FunctionName=name, Layers=arns[::-1])
    active(client, name)
    assert invoke(client, name)[1]["shared"] == "one"
    # What functions have stays with them.
    client.delete_layer_version(LayerName=f"{name}-2", VersionNumber=1)
    client.delete_layer_version(LayerName=f"{name}-2", VersionNumber=1)
    assert refused(client.get_layer_version, LayerName=f"{name}-2", VersionNumber=1) == (
        404,
        "ResourceNotFoundException",
        "The resource you requested does not exist.",
    )
    client.update_function_configuration(FunctionName=name, Timeout=5)
    active(client, name)
    assert invoke(client, name)[1]["extra/deep/file"] == "2"
    assert publish(client, f"{name}-2", {"x": "3"})["Version"] == 2, "no number is given twice"
    client.update_function_configuration(FunctionName=name, Layers=[])
    active(client, name)
    assert "Layers" not in client.get_function_configuration(FunctionName=name)
    assert invoke(client, name)[1] == {}


def test_a_wrapper_of_a_layer_starts_the_runtime(client, name):
    # Options before the last argument, as in AWS's guide; a handler and modules of the wrapper's own, as OpenTelemetry
    # has them.
    script = """#!/bin/bash
export STARTED="$*" _HANDLER=app.other PYTHONPATH="/opt/own:$PYTHONPATH"
args=("${@:1:$#-1}" -X mine "${@: -1}")
exec "${args[@]}"
"""
    own = "import os\nos.environ['OWN'] = '1'\n"
    layer = publish(client, name, {"wrapper": script, "own/sitecustomize.py": own})["LayerVersionArn"]
    app = """
import os, subprocess, sys
def handler(event, context):
    return "the wrapper names another"
def other(event, context):
    python = subprocess.run(["python3", "-S", "-c", "print(1)"], capture_output=True, text=True).stdout
    return [os.environ["STARTED"], list(sys._xoptions), os.environ["OWN"], python]
"""

    def by(path):
        return {"Variables": {"AWS_LAMBDA_EXEC_WRAPPER": path}}

    create(client, name, {"app.py": app}, Layers=[layer], Environment=by("/opt/wrapper"))
    assert invoke(client, name)[1] == ["/usr/bin/python3.11 -S /var/runtime/bootstrap.py", ["mine"], "1", "1\n"]
    client.update_function_configuration(FunctionName=name, Environment=by("/opt/missing"))
    active(client, name)
    response, got = invoke(client, name)
    assert response["FunctionError"] == "Unhandled" and got["errorType"] == "Runtime.InvalidEntrypoint", got
    assert got["errorMessage"].endswith("fork/exec /opt/missing: no such file or directory"), got


def test_invalid_lists_of_layers_are_rejected_in_awss_words(client, name):
    made = publish(client, name, {"x": "1"})
    publish(client, name, {"x": "2"})
    arn = made["LayerArn"]
    create(client, name, {"app.py": APP})
    invalid = "InvalidParameterValueException"

    def update(*arns):
        return refused(client.update_function_configuration, FunctionName=name, Layers=list(arns))

    assert update(f"{arn}:9") == (400, invalid, f"Layer version {arn}:9 does not exist.")
    assert update(f"{arn}:1", f"{arn}:2") == (
        400,
        invalid,
        "Two different versions of the same layer are not allowed to be referenced in the same function. "
        f"{arn}:1 and {arn}:2 are versions of the same layer.",
    )
    elsewhere = f"{arn}:1".replace("us-east-1", "eu-west-1")
    assert update(elsewhere) == (
        400,
        invalid,
        "Layers are not in the same region as the function. Layers are expected to be in region us-east-1.",
    )
    foreign = elsewhere.replace("000000000000", "111111111111")
    assert update(foreign) == (
        403,
        "AccessDeniedException",
        f"User: arn:aws:iam::000000000000:root is not authorized to perform: lambda:GetLayerVersion on resource: {foreign} "
        "because no resource-based policy allows the lambda:GetLayerVersion action",
    )
    assert refused(client.get_layer_version, LayerName=elsewhere[:-2], VersionNumber=1) == (
        400,
        invalid,
        f"Invalid Layer name: {elsewhere[:-2]}",
    )
    assert refused(client.get_layer_version_by_arn, Arn=elsewhere) == (
        404,
        "ResourceNotFoundException",
        "The resource you requested does not exist.",
    )
    assert update(*[f"{arn}{n}:1" for n in range(6)])[:2] == (400, invalid)
    assert update(arn)[0] == 400
    assert refused(client.get_layer_version, LayerName=name, VersionNumber=0) == (
        400,
        invalid,
        "Layer Version Cannot be less than 1",
    )
    big = publish(client, f"{name}-big", {"zeros": b"\0" * 200_000_000})["LayerVersionArn"]
    large = {"zeros": b"\0" * 70_000_000}
    more = publish(client, f"{name}-more", large)["LayerVersionArn"]
    assert update(big, more) == (400, invalid, "Layers consume more than the available size of 262144000 bytes")
    assert refused(create, client=client, name=f"{name}-large", files=large, Layers=[big]) == (
        400,
        invalid,
        "Unzipped size must be smaller than 62144000 bytes",
    )
    assert refused(publish, client=client, name=name, files={})[:2] == (400, invalid)


def test_another_account_uses_a_layer_when_its_policy_says_so(tmp_path):
    with Cluster(tmp_path, extra=["--auth", "any"]) as cluster:
        owner, other = (account(cluster, n) for n in ("111111111111", "222222222222"))
        made = publish(owner, "shared", {"python/lib.py": "VALUE = 'shared'\n"})
        arn = made["LayerVersionArn"]
        by_number = {"LayerName": made["LayerArn"], "VersionNumber": 1}
        own = {"LayerName": "shared", "VersionNumber": 1}
        text = (
            f"User: arn:aws:iam::222222222222:root is not authorized to perform: lambda:GetLayerVersion on resource: "
            f"{arn} because no resource-based policy allows the lambda:GetLayerVersion action"
        )
        denied = (403, "AccessDeniedException", text)
        advice = f"If this is a public layer on AWS, an operator can add it with `hearth layers import {arn} FILE`."
        with_advice = (403, "AccessDeniedException", f"{text}. {advice}")
        assert refused(other.get_layer_version, **by_number) == denied
        create(other, "f", {"app.py": APP})
        assert refused(other.update_function_configuration, FunctionName="f", Layers=[arn]) == with_advice
        assert refused(owner.get_layer_version_policy, **own) == (
            404,
            "ResourceNotFoundException",
            "No policy is associated with the given resource.",
        )
        added = owner.add_layer_version_permission(
            **own, StatementId="s1", Action="lambda:GetLayerVersion", Principal="222222222222"
        )
        statement = {
            "Sid": "s1",
            "Effect": "Allow",
            "Principal": {"AWS": "arn:aws:iam::222222222222:root"},
            "Action": "lambda:GetLayerVersion",
            "Resource": arn,
        }
        assert json.loads(added["Statement"]) == statement
        policy = owner.get_layer_version_policy(**own)
        assert policy["RevisionId"] == added["RevisionId"]
        assert json.loads(policy["Policy"]) == {"Version": "2012-10-17", "Id": "default", "Statement": [statement]}
        assert refused(
            owner.add_layer_version_permission, **own, StatementId="s1", Action="lambda:GetLayerVersion", Principal="*"
        )[:2] == (409, "ResourceConflictException")
        assert refused(owner.remove_layer_version_permission, **own, StatementId="s2") == (
            404,
            "ResourceNotFoundException",
            "Statement s2 is not found in resource policy.",
        )
        assert refused(owner.remove_layer_version_permission, **own, StatementId="s1", RevisionId="old")[:2] == (
            412,
            "PreconditionFailedException",
        )
        assert other.get_layer_version(**by_number)["LayerVersionArn"] == arn
        other.update_function_configuration(FunctionName="f", Layers=[arn])
        active(other, "f")
        assert invoke(other, "f", {"import": "lib"})[1] == "shared"
        owner.remove_layer_version_permission(**own, StatementId="s1", RevisionId=policy["RevisionId"])
        assert refused(other.get_layer_version, **by_number) == denied
        assert invoke(other, "f", {"import": "lib"})[1] == "shared", "functions that have it keep it"
        assert refused(other.delete_layer_version, **by_number)[:2] == (403, "AccessDeniedException")


IN_S3 = """
[controller.blobs]
store = "s3"
[controller.blobs.s3]
endpoint = "{url}"
region = "us-east-1"
bucket = "code"
prefix = "blobs"
access_key_id = "{account}"
secret_access_key_file = "{secret}"
allow_http = true
"""


def test_code_and_layers_may_be_in_an_s3_store(tmp_path):
    services = StandIn(tmp_path)
    secret = tmp_path / "secret"
    secret.write_text("secret")
    try:
        s3 = services.client("s3")
        s3.create_bucket(Bucket="code")
        with Cluster(tmp_path / "c", options=IN_S3.format(url=services.url, account=ACCOUNT, secret=secret)) as cluster:
            client = cluster.client()
            layer = publish(client, "layer", {"python/lib.py": "VALUE = 7\n"})
            # More than one message between nodes has room for.
            create(client, "f", {"app.py": APP, "filler": os.urandom(1_000_000)}, Layers=[layer["LayerVersionArn"]])
            assert invoke(client, "f", {"import": "lib"})[1] == 7
        assert len(s3.list_objects_v2(Bucket="code", Prefix="blobs/")["Contents"]) >= 2
        assert not list((tmp_path / "c" / "data").glob("controller-*/blobs/??/*")), (
            "controllers keep nothing themselves"
        )
    finally:
        services.stop()
