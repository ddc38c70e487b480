"""EventBridge Pipes: from queues and streams through filters and enrichments to targets."""

import json

import pytest

from support.harness import Cluster, create, log_messages, until
from support.principals import allow, create_role
from support.resources import create_queue, create_table, receive

APP = """
import json
def handler(event, context):
    print("GOT " + json.dumps(event))
    if "poison" in json.dumps(event):
        raise ValueError("as it should")
    return [{"order": json.loads(one["body"])["id"], "price": 7} for one in event if "body" in one]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("pipes")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def function(cluster):
    return create(cluster.client(), "prices", {"app.py": APP})["FunctionArn"]


def queue(cluster, name):
    sqs = cluster.client(service="sqs")
    return sqs, *create_queue(sqs, name, VisibilityTimeout="5")


def test_messages_are_filtered_enriched_and_sent_on(cluster, function):
    pipes = cluster.client(service="pipes")
    sqs, source, source_arn = queue(cluster, "orders")
    _, target, target_arn = queue(cluster, "priced")
    made = pipes.create_pipe(
        Name="orders",
        Source=source_arn,
        Enrichment=function,
        Target=target_arn,
        RoleArn=create_role(cluster, "pipes", allow(["sqs:*", "lambda:InvokeFunction"])),
        SourceParameters={"FilterCriteria": {"Filters": [{"Pattern": '{"body": {"paid": [true]}}'}]}},
        TargetParameters={"InputTemplate": '{"order": <$.order>, "text": "costs <$.price>"}'},
    )
    assert made["CurrentState"] == "CREATING"
    for number, paid in ((1, True), (2, False), (3, True)):
        sqs.send_message(QueueUrl=source, MessageBody=json.dumps({"id": number, "paid": paid}))
    got = []
    until(lambda: got.extend(receive(sqs, target)) or len(got) >= 2, "the target has both orders")
    assert sorted(json.loads(body)["order"] for body in got) == [1, 3]
    assert json.loads(got[0])["text"] == "costs 7"
    left = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    counts = lambda: sqs.get_queue_attributes(QueueUrl=source, AttributeNames=left)["Attributes"].values()
    until(lambda: set(counts()) == {"0"}, "the source is empty")

    pipes.stop_pipe(Name="orders")
    assert pipes.describe_pipe(Name="orders")["CurrentState"] == "STOPPED"
    pipes.delete_pipe(Name="orders")
    with pytest.raises(pipes.exceptions.NotFoundException):
        pipes.describe_pipe(Name="orders")


def test_failed_records_of_a_pipe_reach_the_dead_letter_queue(cluster, function):
    tables, pipes = cluster.client(service="dynamodb", retries=5), cluster.client(service="pipes")
    table = create_table(tables, "items", stream="NEW_IMAGE")["TableDescription"]
    sqs, letters, letters_arn = queue(cluster, "letters")
    arn = pipes.create_pipe(
        Name="items",
        Source=table["LatestStreamArn"],
        Target=function,
        RoleArn=create_role(cluster, "pipes", allow(["dynamodb:*", "lambda:InvokeFunction", "sqs:SendMessage"])),
        SourceParameters={
            "DynamoDBStreamParameters": {
                "StartingPosition": "TRIM_HORIZON",
                "BatchSize": 1,
                "MaximumRetryAttempts": 0,
                "DeadLetterConfig": {"Arn": letters_arn},
            }
        },
    )["Arn"]
    for key in ("one", "poison", "two"):
        tables.put_item(TableName="items", Item={"id": {"S": key}})
    got = []
    until(lambda: got.extend(receive(sqs, letters)) or got, "the dead-letter queue has the failure")
    letter = json.loads(got[0])
    assert letter["context"] == {"partnerResourceArn": arn, "condition": "RetryAttemptsExhausted"}
    assert letter["DDBStreamBatchInfo"]["batchSize"] == 1

    logs = cluster.client(service="logs")
    seen = lambda: [
        event["message"]
        for event in logs.filter_log_events(logGroupName="/aws/lambda/prices", filterPattern="GOT")["events"]
    ]
    until(lambda: any('"two"' in line for line in seen()), "the function has the records behind the failure")


def test_a_failure_is_written_to_the_log_group_of_the_pipe(cluster):
    logs = cluster.client(service="logs")
    logs.create_log_group(logGroupName="/pipes/failing")
    group = logs.describe_log_groups(logGroupNamePrefix="/pipes/failing")["logGroups"][0]["arn"]
    sqs, source, source_arn = queue(cluster, "failing")
    _, target, target_arn = queue(cluster, "failing-target")
    pipes = cluster.client(service="pipes")
    pipes.create_pipe(
        Name="failing",
        Source=source_arn,
        Target=target_arn,
        RoleArn=create_role(cluster, "pipes", allow("sqs:*")),
        LogConfiguration={"Level": "ERROR", "CloudwatchLogsLogDestination": {"LogGroupArn": group}},
    )
    sqs.delete_queue(QueueUrl=target)
    sqs.send_message(QueueUrl=source, MessageBody="a")
    line = json.loads(until(lambda: log_messages(logs, "/pipes/failing"), "a line in the pipe's log")[0])
    assert line["messageType"] == "ExecutionFailed" and "QueueDoesNotExist" in line["error"]["message"]
    pipes.delete_pipe(Name="failing")
