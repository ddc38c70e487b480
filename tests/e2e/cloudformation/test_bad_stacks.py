"""Bad templates and bad resources: each gets AWS's response, and leaves nothing that the stack does not know."""

import http.client
import json
import urllib.parse

import botocore.exceptions
import pytest

from support.harness import ROLE, create, permit_service, until
from support.stacks import settled

TRUST = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "lambda.amazonaws.com"}}],
}


def parameter(name, value="v", **more):
    return {"Type": "AWS::SSM::Parameter", "Properties": {"Name": name, "Type": "String", "Value": value}, **more}


def parameters(cluster, name):
    pages = cluster.client(service="ssm").get_paginator("get_parameters_by_path").paginate(Path=f"/{name}")
    return {one["Name"]: one["Value"] for page in pages for one in page["Parameters"]}


def ended(stacks, identifier):
    return settled(stacks, identifier, 180, every=0.1)["StackStatus"]


def reasons(stacks, identifier):
    events = stacks.describe_stack_events(StackName=identifier)["StackEvents"]
    return " ".join(event["ResourceStatusReason"] for event in events if event["ResourceStatus"] == "CREATE_FAILED")


@pytest.mark.parametrize(
    "resources, code, text",
    [
        ("Resources: [", "ValidationError", "Template format error"),
        (
            {"A": parameter("/a", DependsOn="B"), "B": parameter("/b", {"Ref": "A"})},
            "ValidationError",
            "Circular dependency between resources",
        ),
        (
            {"Role": {"Type": "AWS::IAM::Role", "Properties": {"AssumeRolePolicyDocument": TRUST}}},
            "InsufficientCapabilitiesException",
            "Requires capabilities : [CAPABILITY_IAM]",
        ),
        ({f"P{n}": {"Type": "AWS::SNS::Topic"} for n in range(501)}, "ValidationError", "500"),
    ],
    ids=["broken", "cycle", "capability", "too many resources"],
)
def test_a_bad_template_creates_no_stack(stacks, name, resources, code, text):
    body = resources if isinstance(resources, str) else json.dumps({"Resources": resources})
    with pytest.raises(botocore.exceptions.ClientError) as raised:
        stacks.create_stack(StackName=name, TemplateBody=body)
    error = raised.value.response["Error"]
    assert error["Code"] == code and text in error["Message"], error
    with pytest.raises(botocore.exceptions.ClientError, match="does not exist"):
        stacks.describe_stacks(StackName=name)


def test_a_taken_name_fails_the_stack_and_its_owner_keeps_it(cluster, stacks, name):
    cluster.client(service="ssm").put_parameter(Name=f"/{name}/taken", Type="String", Value="mine")
    body = json.dumps(
        {"Resources": {"Own": parameter(f"/{name}/own"), "Taken": parameter(f"/{name}/taken", DependsOn="Own")}}
    )
    identifier = stacks.create_stack(StackName=name, TemplateBody=body)["StackId"]
    assert ended(stacks, identifier) == "ROLLBACK_COMPLETE" and "already exists" in reasons(stacks, identifier)
    assert parameters(cluster, name) == {f"/{name}/taken": "mine"}
    with pytest.raises(stacks.exceptions.AlreadyExistsException):
        stacks.create_stack(StackName=name, TemplateBody=body)


@pytest.mark.parametrize(
    "code", ["raise ImportError('no start')", "def handler(event, context): pass"], ids=["no start", "no answer"]
)
def test_a_custom_resource_without_a_response_ends_at_its_timeout(cluster, client, stacks, name, code):
    body = json.dumps(
        {
            "Resources": {
                "Own": parameter(f"/{name}/own"),
                "Function": {
                    "Type": "AWS::Lambda::Function",
                    "Properties": {
                        "FunctionName": name,
                        "Runtime": "python3.11",
                        "Handler": "index.handler",
                        "Role": ROLE,
                        "Code": {"ZipFile": code},
                    },
                },
                "Custom": {
                    "Type": "Custom::Silent",
                    "DeletionPolicy": "Retain",
                    "Properties": {"ServiceToken": {"Fn::GetAtt": ["Function", "Arn"]}, "ServiceTimeout": 2},
                },
            }
        }
    )
    identifier = stacks.create_stack(StackName=name, TemplateBody=body)["StackId"]
    assert ended(stacks, identifier) == "ROLLBACK_COMPLETE"
    assert "did not receive a response from your Custom Resource" in reasons(stacks, identifier)
    assert parameters(cluster, name) == {}
    with pytest.raises(client.exceptions.ResourceNotFoundException):
        client.get_function(FunctionName=name)


@pytest.mark.slow
def test_the_largest_template_is_deployed_and_a_larger_one_rejected(cluster, stacks, name):
    files = cluster.client(service="s3")
    files.create_bucket(Bucket=name)

    def uploaded(length):
        body = json.dumps({"Resources": {f"P{n}": parameter(f"/{name}/{n}", "v" * length) for n in range(500)}})
        files.put_object(Bucket=name, Key=str(length), Body=body)
        return len(body), f"https://{name}.s3.amazonaws.com/{length}"

    size, url = uploaded(2_100)
    assert size > 2**20
    with pytest.raises(botocore.exceptions.ClientError, match="ValidationError"):
        stacks.create_stack(StackName=name, TemplateURL=url)
    size, url = uploaded(1_870)
    assert 980_000 < size <= 1_000_000
    identifier = stacks.create_stack(StackName=name, TemplateURL=url)["StackId"]
    assert ended(stacks, identifier) == "CREATE_COMPLETE" and len(parameters(cluster, name)) == 500
    stacks.delete_stack(StackName=name)
    assert ended(stacks, identifier) == "DELETE_COMPLETE" and parameters(cluster, name) == {}


def test_urls_of_templates_select_a_version(cluster, stacks, name):
    files = cluster.client(service="s3")
    files.create_bucket(Bucket=name)
    files.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})

    def older(key, document):
        """Stores two versions of an object, and returns the key with the query for the first one."""
        first = files.put_object(Bucket=name, Key=key, Body=json.dumps(document("old")))["VersionId"]
        files.put_object(Bucket=name, Key=key, Body=json.dumps(document("new")))
        return f"{key}?versionId={urllib.parse.quote(first, safe='')}"

    base = f"https://{name}.s3.amazonaws.com"
    child = older("child", lambda value: {"Resources": {"P": parameter(f"/{name}/child", value)}})
    part = older("part", lambda value: parameter(f"/{name}/part", value)["Properties"])
    include = {"Fn::Transform": {"Name": "AWS::Include", "Parameters": {"Location": f"s3://{name}/{part}"}}}
    others = {
        "Nested": {"Type": "AWS::CloudFormation::Stack", "Properties": {"TemplateURL": f"{base}/{child}"}},
        "Included": {"Type": "AWS::SSM::Parameter", "Properties": include},
    }
    root = older("root", lambda value: {"Resources": {"P": parameter(f"/{name}/root", value), **others}})
    with pytest.raises(botocore.exceptions.ClientError, match="'version' is not supported"):
        stacks.create_stack(StackName=name, TemplateURL=f"{base}/root?version=1")
    identifier = stacks.create_stack(
        StackName=name, TemplateURL=f"{base}/{root}&X-Amz-Expires=60", Capabilities=["CAPABILITY_AUTO_EXPAND"]
    )["StackId"]
    assert ended(stacks, identifier) == "CREATE_COMPLETE", reasons(stacks, identifier)
    assert parameters(cluster, name) == {f"/{name}/{key}": "old" for key in ("root", "child", "part")}
    stacks.delete_stack(StackName=name)


def test_a_body_that_is_too_large_for_a_function_or_an_api_is_rejected(cluster, client, name):
    arn = create(client, name, {"app.py": "def handler(event, context): return len(event['body'])"})["FunctionArn"]
    permit_service(client, name, "apigateway")
    api = cluster.client(service="apigatewayv2").create_api(Name=name, ProtocolType="HTTP", Target=arn)["ApiId"]

    def post(size, sent):
        connection = http.client.HTTPConnection(urllib.parse.urlsplit(cluster.info["endpoint"]).netloc, timeout=60)
        headers = {"Host": f"{api}.execute-api.localhost", "Content-Type": "text/plain", "Content-Length": str(size)}
        connection.request("POST", "/", b"x" * sent, headers)
        response = connection.getresponse()
        return response.status, response.read()

    until(lambda: post(5 << 20, 5 << 20) == (200, b"5242880"), "the API answers")
    assert post(10 << 20, 10 << 20)[0] == 413, "an API takes it, and a function does not"
    assert post((10 << 20) + 1, 0)[0] == 413
