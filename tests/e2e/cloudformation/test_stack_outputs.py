"""`Fn::GetStackOutput`, and what else a request reads with its stack's role."""

import json

import pytest

from support.principals import allow, create_role, create_user, deny, error_of
from support.stack_cases import ref, resource
from support.stacks import Services, Stack, ended

CREATED, UPDATED, ROLLED_BACK = "CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"


@pytest.fixture(scope="module")
def api(cluster):
    return Services(cluster)


def producing(value):
    return {"Resources": {"Q": resource("SQS::Queue")}, "Outputs": {"Out": {"Value": value}}}


def consuming(more=None, **members):
    """A template with a parameter whose value is the output of the stack with the suffix -data."""
    argument = {"StackName": {"Fn::Sub": "${AWS::StackName}-data"}, "OutputName": "Out", "Region": ref("AWS::Region")}
    value = {"Fn::Join": ["", ["is ", {"Fn::GetStackOutput": argument | members}]]}
    return {"Resources": {"P": resource("SSM::Parameter", Type="String", Value=value), **(more or {})}}


def value_of(api, stack):
    return api("ssm").get_parameter(Name=stack.ids()["P"])["Parameter"]["Value"]


def test_an_output_is_read_at_each_update_and_locks_nothing(api, name):
    producer, consumer = Stack(api, f"{name}-data"), Stack(api, name)
    producer.expect(producing("first"), CREATED)
    consumer.expect(consuming(), CREATED)
    producer.expect(producing("second"), UPDATED)
    assert (value_of(api, consumer), consumer.drift()) == ("is first", {})

    broken = {**resource("SSM::Parameter", Type="Wrong", Value="x"), "DependsOn": "P"}
    consumer.expect(consuming({"Broken": broken}), ROLLED_BACK)
    assert value_of(api, consumer) == "is first"
    consumer.expect(consuming(), UPDATED)
    assert value_of(api, consumer) == "is second"
    assert [producer.delete(), consumer.delete()] == ["DELETE_COMPLETE"] * 2


def test_a_nested_stack_and_a_template_of_sam_read_outputs(cluster, api, name):
    Stack(api, f"{name}-data").expect(producing("first"), CREATED)
    api("s3").create_bucket(Bucket=name)
    api("s3").put_object(Bucket=name, Key="child", Body=json.dumps(consuming(StackName=f"{name}-data")))
    child = resource("CloudFormation::Stack", TemplateURL=f"{cluster.info['endpoint']}/{name}/child")
    parent = Stack(api, name)
    parent.expect({"Transform": "AWS::Serverless-2016-10-31", **consuming({"Child": child})}, CREATED)

    nested = Stack(api, parent.ids()["Child"].split("/")[1])
    nested.id = parent.ids()["Child"]
    assert [value_of(api, parent), value_of(api, nested)] == ["is first"] * 2


def test_a_change_set_reads_outputs_when_it_is_executed(api, name):
    calls, consumer = api("cloudformation"), Stack(api, name)
    request = {"StackName": name, "ChangeSetName": "c"}
    consumer.id = calls.create_change_set(**request, ChangeSetType="CREATE", TemplateBody=json.dumps(consuming()))[
        "StackId"
    ]
    Stack(api, f"{name}-data").expect(producing("late"), CREATED)
    calls.execute_change_set(**request)
    assert (consumer.settled(), value_of(api, consumer)) == (CREATED, "is late")


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ({"StackName": "absent"}, "output Out of the stack absent was not found"),
        ({"OutputName": "Absent"}, "output Absent of the stack"),
        ({"OutputName": ""}, "requires OutputName"),
        ({"Region": "eu-west-1"}, "only the region us-east-1"),
        ({"RoleArn": "arn:aws:iam::111111111111:role/reader"}, "RoleArn is not supported"),
        ({"Account": "111111111111"}, "unknown member Account"),
    ],
)
def test_a_wrong_reference_fails_with_its_reason(api, name, members, reason):
    Stack(api, f"{name}-data").expect(producing("first"), CREATED)
    consumer = Stack(api, name)
    assert consumer.deploy(consuming(**members)) == "ROLLBACK_COMPLETE"
    assert reason in " ".join(consumer.failures())


def test_an_output_needs_the_permission_to_describe_its_stack(cluster, api, name):
    Stack(api, f"{name}-data").expect(producing("first"), CREATED)
    denial = deny("cloudformation:DescribeStacks", f"arn:aws:cloudformation:*:*:stack/{name}-data/*")
    user, request = create_user(cluster, allow(), denial), {"StackName": name, "TemplateBody": json.dumps(consuming())}
    assert "DescribeStacks" in error_of(user.cloudformation.create_stack, **request)[1]
    limited = create_role(cluster, "cloudformation", allow(), denial)
    assert "DescribeStacks" in error_of(api("cloudformation").create_stack, **request, RoleARN=limited)[1]

    user.cloudformation.create_stack(**request, RoleARN=create_role(cluster, "cloudformation", allow()))
    ended(api("cloudformation"), name, CREATED)


def test_an_import_reads_its_resource_with_the_role_of_the_stack(cluster, api, name):
    """As in `cdk import`, whose caller may only use CloudFormation."""
    url = api("sqs").create_queue(QueueName=name)["QueueUrl"]
    calls = create_user(cluster, allow(["cloudformation:*", "iam:PassRole"])).cloudformation
    template = {"Resources": {"Q": {**resource("SQS::Queue", QueueName=name), "DeletionPolicy": "Retain"}}}
    request = {
        "StackName": name,
        "ChangeSetName": "c",
        "ChangeSetType": "IMPORT",
        "TemplateBody": json.dumps(template),
        "ResourcesToImport": [
            {"ResourceType": "AWS::SQS::Queue", "LogicalResourceId": "Q", "ResourceIdentifier": {"QueueUrl": url}}
        ],
    }
    assert "sqs:GetQueueAttributes" in error_of(calls.create_change_set, **request)[1]
    calls.create_change_set(**request, RoleARN=create_role(cluster, "cloudformation", allow()))
    calls.execute_change_set(StackName=name, ChangeSetName="c")
    ended(api("cloudformation"), name, "IMPORT_COMPLETE")
