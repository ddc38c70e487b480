"""Operations on stacks while nodes die: each ends in a state of its own, nothing is created twice, nothing is left
over."""

import errno
import json
import os
import random
import threading
import time

import pytest

from support.disks import fill, small_disk
from support.harness import Cluster, until

ROUNDS = int(os.environ.get("HEARTH_STACK_ROUNDS", "50"))
# Seconds between two deaths.
PAUSE = 3

FUNCTION = """
import cfnresponse

def handler(event, context):
    if "RequestType" in event:
        cfnresponse.send(event, context, cfnresponse.SUCCESS, {"Word": "said"}, "custom")
    return 1
"""


def template():
    """Four functions with versions, a table, an API, a custom resource and what needs them."""
    trust = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "lambda.amazonaws.com"}}
    resources = {
        "Role": {
            "Type": "AWS::IAM::Role",
            "Properties": {"AssumeRolePolicyDocument": {"Version": "2012-10-17", "Statement": [trust]}},
        },
        "Table": {
            "Type": "AWS::DynamoDB::Table",
            "Properties": {
                "BillingMode": "PAY_PER_REQUEST",
                "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
                "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            },
        },
        "Api": {
            "Type": "AWS::ApiGatewayV2::Api",
            "Properties": {"Name": {"Ref": "AWS::StackName"}, "ProtocolType": "HTTP"},
        },
        "Custom": {"Type": "Custom::Word", "Properties": {"ServiceToken": {"Fn::GetAtt": ["F0", "Arn"]}}},
        "Word": {
            "Type": "AWS::SSM::Parameter",
            "Properties": {"Type": "String", "Value": {"Fn::GetAtt": ["Custom", "Word"]}},
        },
    }
    for number in range(4):
        resources[f"F{number}"] = {
            "Type": "AWS::Lambda::Function",
            "Properties": {
                "Runtime": "python3.11",
                "Handler": "index.handler",
                "Role": {"Fn::GetAtt": ["Role", "Arn"]},
                "Code": {"ZipFile": FUNCTION},
            },
        }
        resources[f"V{number}"] = {
            "Type": "AWS::Lambda::Version",
            "Properties": {"FunctionName": {"Ref": f"F{number}"}},
        }
    return json.dumps({"Resources": resources})


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("stacks"), controllers=3, workers=2, gateways=3) as cluster:
        yield cluster


class Killer:
    """Ends a random node soon, and another one every few seconds, once the one before is back."""

    def __init__(self, cluster, seed):
        self.cluster, self.random, self.killed = cluster, random.Random(seed), []
        self.over = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def run(self):
        pause = self.random.uniform(0.1, 1.5)
        while not self.over.wait(pause):
            pause = PAUSE
            # Gateways carry out the operations, so half of the deaths are theirs.
            node = self.random.choice(
                self.cluster.nodes(self.random.choice(["gateway", "gateway", "controller", "worker"]))
            )
            if node["pid"]:
                self.cluster.kill(node)
                self.killed.append(f"{node['role']} {node['id']}")
                self.cluster.wait_restarted(node)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        self.thread.join()


def names(cluster, prefix):
    """What exists with the names that CloudFormation gives in a stack."""
    functions, tables, apis = (cluster.client(service=name) for name in ("lambda", "dynamodb", "apigatewayv2"))
    roles, settings = cluster.client(service="iam"), cluster.client(service="ssm")
    found = [
        one["FunctionName"]
        for page in functions.get_paginator("list_functions").paginate()
        for one in page["Functions"]
    ]
    found += tables.list_tables()["TableNames"]
    found += [one["RoleName"] for page in roles.get_paginator("list_roles").paginate() for one in page["Roles"]]
    found += [
        one["Name"] for page in settings.get_paginator("describe_parameters").paginate() for one in page["Parameters"]
    ]
    # The name of a parameter does not include its stack, but only one stack exists at a time.
    found = [name for name in found if name.startswith((f"{prefix}-", "CFN-"))]
    return sorted(found + [one["ApiId"] for one in apis.get_apis()["Items"] if one["Name"] == prefix])


def settled(cluster, stack):
    """The stack once no operation runs, by any gateway that responds."""

    def look():
        endpoint = random.choice(cluster.nodes("gateway"))["addr"]
        found = cluster.client(f"http://{endpoint}", service="cloudformation").describe_stacks(StackName=stack)[
            "Stacks"
        ][0]
        return not found["StackStatus"].endswith("_IN_PROGRESS") and found

    return until(look, f"{stack} settled", 240, every=0.3)


@pytest.mark.parametrize("number", range(ROUNDS))
def test_a_stack_survives_the_death_of_any_node(cluster, number):
    name = f"chaos{number}"
    body = template()
    with Killer(cluster, number) as killer:
        begun = time.monotonic()

        def created():
            stacks = cluster.client(service="cloudformation")
            try:
                return stacks.create_stack(StackName=name, TemplateBody=body, Capabilities=["CAPABILITY_IAM"])[
                    "StackId"
                ]
            except stacks.exceptions.AlreadyExistsException:
                return stacks.describe_stacks(StackName=name)["Stacks"][0]["StackId"]

        identifier = until(created, "the stack is asked for")
        status = settled(cluster, identifier)["StackStatus"]
        took = time.monotonic() - begun
    print(f"{name}: {status} after {took:.1f} s; killed {killer.killed}")
    assert status in ("CREATE_COMPLETE", "ROLLBACK_COMPLETE")
    until(lambda: all(node["ready"] for node in cluster.info["nodes"]), "all nodes ready")
    stacks = cluster.client(service="cloudformation", retries=3)
    own = [
        one["PhysicalResourceId"]
        for page in stacks.get_paginator("list_stack_resources").paginate(StackName=identifier)
        for one in page["StackResourceSummaries"]
        if not one["ResourceType"].startswith("Custom::")
        and one["ResourceType"] != "AWS::Lambda::Version"
        and not one["ResourceStatus"].startswith("DELETE")
    ]
    assert until(lambda: names(cluster, name) == sorted(own), "the stack has all that exists", 10), (
        names(cluster, name),
        own,
    )
    versions = cluster.client()
    for function in (one for one in own if one.startswith(f"{name}-F")):
        assert len(versions.list_versions_by_function(FunctionName=function)["Versions"]) == 2, function
    with Killer(cluster, 1_000 + number) as killer:
        until(
            lambda: cluster.client(service="cloudformation").delete_stack(StackName=name), "the deletion is asked for"
        )
        assert settled(cluster, identifier)["StackStatus"] == "DELETE_COMPLETE"
    print(f"{name}: deleted; killed {killer.killed}")
    assert until(lambda: names(cluster, name) == [], "nothing is left", 10)


def test_a_stack_ends_once_a_full_disk_has_room_again(tmp_path):
    cluster, disk = Cluster(tmp_path, controllers=1, workers=2, gateways=1), tmp_path / "data" / "controller-1"
    with small_disk(disk, 256):
        cluster.start()
        try:
            stacks = cluster.client(service="cloudformation")
            identifier = stacks.create_stack(
                StackName="full", TemplateBody=template(), Capabilities=["CAPABILITY_IAM"]
            )["StackId"]
            assert fill(disk) == errno.ENOSPC
            assert settled(cluster, identifier)["StackStatus"] in ("CREATE_COMPLETE", "ROLLBACK_COMPLETE")
            until(lambda: stacks.delete_stack(StackName="full"), "the deletion is asked for")
            assert settled(cluster, identifier)["StackStatus"] == "DELETE_COMPLETE"
            assert names(cluster, "full") == []
        finally:
            cluster.stop()
