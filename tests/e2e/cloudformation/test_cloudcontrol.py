"""The Cloud Control API with boto3: resources of many services are created, read, changed and deleted in the same
way."""

import json

import pytest

from support.harness import until

ASSUME = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}],
}
KEY = {"AttributeName": "id", "KeyType": "HASH"}
# The type, its state, a property that is changed, and its new value.
RESOURCES = [
    ("AWS::ApiGatewayV2::Api", {"Name": "api", "ProtocolType": "HTTP"}, "Description", "new"),
    (
        "AWS::DynamoDB::Table",
        {
            "TableName": "control",
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [KEY],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        },
        None,
        None,
    ),
    (
        "AWS::IAM::Role",
        {
            "RoleName": "control",
            "AssumeRolePolicyDocument": ASSUME,
            "Tags": [{"Key": "a", "Value": "b"}],
            "Policies": [
                {
                    "PolicyName": "p",
                    "PolicyDocument": {**ASSUME, "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]},
                }
            ],
        },
        "Description",
        "new",
    ),
    (
        "AWS::Lambda::Function",
        {
            "FunctionName": "control",
            "Runtime": "python3.11",
            "Handler": "index.handler",
            "Role": "arn:aws:iam::000000000000:role/demo",
            "Code": {"ZipFile": "def handler(event, context): pass"},
            "MemorySize": 256,
            "Environment": {"Variables": {"name": "value"}},
        },
        "Timeout",
        7,
    ),
    ("AWS::Logs::LogGroup", {"LogGroupName": "control", "RetentionInDays": 7}, "RetentionInDays", 14),
    ("AWS::S3::Bucket", {"BucketName": "control", "VersioningConfiguration": {"Status": "Enabled"}}, None, None),
    ("AWS::SNS::Topic", {"TopicName": "control"}, "DisplayName", "new"),
    ("AWS::SQS::Queue", {"QueueName": "control", "DelaySeconds": 5}, "DelaySeconds", 6),
    ("AWS::SecretsManager::Secret", {"Name": "control", "Description": "old"}, "Description", "new"),
]


@pytest.fixture(scope="module")
def control(cluster):
    return cluster.client(service="cloudcontrol")


def ended(control, answer):
    """The last progress of a request."""
    token = answer["ProgressEvent"]["RequestToken"]

    def progress():
        event = control.get_resource_request_status(RequestToken=token)["ProgressEvent"]
        return event if event["OperationStatus"] != "IN_PROGRESS" else None

    event = until(progress, "the request is complete")
    assert event["OperationStatus"] == "SUCCESS", event
    return event


@pytest.mark.parametrize(("kind", "state", "changed", "value"), RESOURCES, ids=[kind for kind, *_ in RESOURCES])
def test_a_resource_is_created_read_changed_and_deleted(control, kind, state, changed, value):
    identifier = ended(control, control.create_resource(TypeName=kind, DesiredState=json.dumps(state)))["Identifier"]

    def found():
        return json.loads(
            control.get_resource(TypeName=kind, Identifier=identifier)["ResourceDescription"]["Properties"]
        )

    # Code is never read.
    state.pop("Code", None)
    assert {name: found().get(name) for name in state} == state
    pages = control.get_paginator("list_resources").paginate(TypeName=kind)
    listed = [one["Identifier"] for page in pages for one in page["ResourceDescriptions"]]
    assert identifier in listed
    if changed:
        patch = json.dumps([{"op": "add", "path": f"/{changed}", "value": value}])
        ended(control, control.update_resource(TypeName=kind, Identifier=identifier, PatchDocument=patch))
        assert found()[changed] == value
    ended(control, control.delete_resource(TypeName=kind, Identifier=identifier))
    with pytest.raises(control.exceptions.ResourceNotFoundException):
        found()
