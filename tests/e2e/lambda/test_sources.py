"""Event source mappings that are read: queues."""

import json

import pytest

from support.harness import Cluster, create, invoke, until
from support.stand_in import Queue

APP = """
import json
def handler(event, context):
    print("GOT " + json.dumps(event))
    failed = []
    for record in event["Records"]:
        body = record["body"]
        times = int(record["attributes"]["ApproximateReceiveCount"])
        if body == "fails":
            raise ValueError("as it should")
        if body == "first-fails" and times == 1:
            failed.append({"itemIdentifier": record["messageId"]})
    return {"batchItemFailures": failed}
"""

# What it prints is which version was given something.
VERSION_APP = """
import json
def handler(event, context):
    if "Records" in event:
        print("GOT " + json.dumps({"Records": [{"body": context.function_version}]}))
"""

# Readers say at each look that a function may not run.
LOG = "info,hearth_lambda::sources=debug"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, services):
    with Cluster(
        tmp_path_factory.mktemp("sources"),
        controllers=1,
        workers=1,
        gateways=2,
        extra=["--log", LOG],
        options=services.options(),
    ) as cluster:
        yield cluster.with_role()


@pytest.fixture
def queue(services, name):
    return Queue(services, name)


def hide(queue, seconds, **attributes):
    """What was received and not deleted comes again after so long: longer than a busy machine takes for a cold
    start."""
    queue.sqs.set_queue_attributes(QueueUrl=queue.url, Attributes={"VisibilityTimeout": str(seconds), **attributes})


class Seen:
    """What a function was given, as it printed it."""

    def __init__(self, cluster, name):
        self.logs = cluster.client(service="logs")
        self.group = f"/aws/lambda/{name}"

    def events(self):
        try:
            pages = self.logs.get_paginator("filter_log_events").paginate(logGroupName=self.group, filterPattern="GOT")
            lines = [event["message"] for page in pages for event in page["events"]]
        except self.logs.exceptions.ResourceNotFoundException:
            return []
        return [json.loads(line.split("GOT ", 1)[1]) for line in lines]

    def bodies(self):
        return [record["body"] for event in self.events() for record in event["Records"]]

    def wait(self, *bodies):
        return (
            until(lambda: sorted(self.bodies()) == sorted(bodies), f"the function was given {bodies}") and self.events()
        )


def read(client, name, queue, **members):
    """A mapping that is on."""
    made = client.create_event_source_mapping(FunctionName=name, EventSourceArn=queue.arn, **members)
    until(lambda: client.get_event_source_mapping(UUID=made["UUID"])["State"] == "Enabled", "the mapping is on")
    return made["UUID"]


def said(cluster, message, about):
    """What gateways say of a queue, by its ARN, or of a function."""
    logs = (cluster.data / "logs").glob("gateway-*.log")
    lines = (json.loads(line) for log in logs for line in log.read_text().splitlines() if about in line)
    return [line for line in lines if line["message"] == message]


def send(queue, *bodies, **members):
    for body in bodies:
        queue.sqs.send_message(QueueUrl=queue.url, MessageBody=body, **members)


def left(queue):
    """Messages that are in the queue, hidden ones included."""
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    return sum(
        int(n) for n in queue.sqs.get_queue_attributes(QueueUrl=queue.url, AttributeNames=names)["Attributes"].values()
    )


def test_messages_reach_the_function_and_leave_the_queue(cluster, client, name, queue):
    create(client, name, {"app.py": APP})
    uuid = read(client, name, queue)
    assert client.get_event_source_mapping(UUID=uuid)["StateTransitionReason"] == "USER_INITIATED"
    send(queue, "hello", MessageAttributes={"kind": {"DataType": "String", "StringValue": "test"}})
    [event] = Seen(cluster, name).wait("hello")
    [record] = event["Records"]
    assert (record["eventSource"], record["eventSourceARN"], record["awsRegion"]) == ("aws:sqs", queue.arn, "us-east-1")
    assert record["messageAttributes"]["kind"]["stringValue"] == "test"
    assert {"messageId", "receiptHandle", "attributes", "md5OfBody"} < set(record)
    until(lambda: left(queue) == 0, "the message is off the queue")


def test_a_batch_is_waited_for_as_long_as_the_window(cluster, client, name, queue):
    create(client, name, {"app.py": APP})
    read(client, name, queue, BatchSize=5, MaximumBatchingWindowInSeconds=20)
    send(queue, *"abcde")
    events = Seen(cluster, name).wait(*"abcde")
    assert len(events) == 1


def test_a_window_ends_before_messages_come_again(cluster, client, name, queue):
    hide(queue, 15)
    create(client, name, {"app.py": APP})
    read(client, name, queue, BatchSize=5, MaximumBatchingWindowInSeconds=40)
    send(queue, "once")
    [event] = Seen(cluster, name).wait("once")
    assert event["Records"][0]["attributes"]["ApproximateReceiveCount"] == "1"
    until(lambda: left(queue) == 0, "the message is off the queue")


def test_messages_that_a_function_reports_as_failed_come_again(cluster, client, name, queue):
    hide(queue, 10)
    create(client, name, {"app.py": APP})
    read(client, name, queue, FunctionResponseTypes=["ReportBatchItemFailures"])
    send(queue, "good", "first-fails")
    Seen(cluster, name).wait("good", "first-fails", "first-fails")
    until(lambda: left(queue) == 0, "all are off the queue")


@pytest.mark.slow
def test_messages_that_always_fail_reach_the_dead_letter_queue(cluster, client, services, name, queue):
    ended = Queue(services, f"{name}-dead")
    policy = {"deadLetterTargetArn": ended.arn, "maxReceiveCount": 2}
    hide(queue, 10, RedrivePolicy=json.dumps(policy))
    create(client, name, {"app.py": APP})
    read(client, name, queue)
    send(queue, "fails")
    assert [message["Body"] for message in ended.wait()] == ["fails"]
    Seen(cluster, name).wait("fails", "fails")


def test_filters_let_some_through_and_drop_the_rest(cluster, client, name, queue):
    create(client, name, {"app.py": APP})
    pattern = json.dumps({"body": {"size": [{"numeric": [">", 10]}]}})
    read(client, name, queue, FilterCriteria={"Filters": [{"Pattern": pattern}]})
    send(queue, '{"size": 5}', '{"size": 50}', "no object")
    Seen(cluster, name).wait('{"size": 50}')
    until(lambda: left(queue) == 0, "the others are off the queue")
    assert Seen(cluster, name).bodies() == ['{"size": 50}']


def test_a_function_that_may_not_run_costs_no_message_a_time(cluster, client, name, queue):
    create(client, name, {"app.py": APP})
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=0)
    read(client, name, queue)

    def looks():
        return len(said(cluster, "the function cannot be invoked now", name))

    before = until(looks, "the reader knows it")
    send(queue, "patient")
    until(lambda: looks() > before + 1, "the reader looks again")
    hidden = "ApproximateNumberOfMessagesNotVisible"
    assert queue.sqs.get_queue_attributes(QueueUrl=queue.url, AttributeNames=[hidden])["Attributes"][hidden] == "0", (
        "nothing is taken"
    )
    client.put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)
    [event] = Seen(cluster, name).wait("patient")
    assert event["Records"][0]["attributes"]["ApproximateReceiveCount"] == "1"


def test_messages_go_to_the_version_that_the_alias_names_by_then(cluster, client, name, queue):
    create(client, name, {"app.py": VERSION_APP}, Publish=True)
    client.create_alias(FunctionName=name, Name="live", FunctionVersion="1")
    read(client, f"{name}:live", queue)
    send(queue, "x")
    Seen(cluster, name).wait("1")
    client.update_function_configuration(FunctionName=name, Description="another")
    until(
        lambda: client.get_function_configuration(FunctionName=name)["LastUpdateStatus"] == "Successful",
        "it is another",
    )
    client.publish_version(FunctionName=name)
    client.update_alias(FunctionName=name, Name="live", FunctionVersion="2")
    for endpoint in cluster.info["endpoints"]:
        gateway = cluster.client(endpoint)
        until(lambda: invoke(gateway, name, {}, Qualifier="live")[0]["ExecutedVersion"] == "2", "the gateway knows")
    # The reader may have waited for this one since before the change.
    send(queue, "y")
    Seen(cluster, name).wait("1", "2")


def test_a_mapping_that_is_off_reads_nothing(cluster, client, name, queue):
    create(client, name, {"app.py": APP})
    uuid = read(client, name, queue)
    send(queue, "one")
    Seen(cluster, name).wait("one")
    client.update_event_source_mapping(UUID=uuid, Enabled=False)
    until(lambda: client.get_event_source_mapping(UUID=uuid)["State"] == "Disabled", "the mapping is off")
    # The reader hears of it within a second or two: from then on nothing is taken.
    until(lambda: said(cluster, "this gateway no longer reads a queue", queue.arn), "the reader has stopped")
    send(queue, "two")
    assert queue.wait()[0]["Body"] == "two"


def readers(cluster, queue):
    """The gateways that read a queue."""
    begun, ended = (
        [line["node"] for line in said(cluster, text, queue.arn)]
        for text in ("this gateway reads a queue", "this gateway no longer reads a queue")
    )
    return [node for node in set(begun) if begun.count(node) > ended.count(node)]


def test_a_gateway_that_is_lost_holds_no_queue_up(cluster, client, name, queue):
    hide(queue, 10)
    create(client, name, {"app.py": APP})
    read(client, name, queue)
    send(queue, "one")
    Seen(cluster, name).wait("one")
    # It is printed before it is taken off the queue; a reader that is lost in between has it come again.
    until(lambda: left(queue) == 0, "the first is off the queue")
    [reader] = until(lambda: len(now := readers(cluster, queue)) == 1 and now, "one gateway reads")
    lost = next(node for node in cluster.nodes("gateway") if node["id"] == reader)
    cluster.kill(lost)
    send(queue, "two")
    Seen(cluster, name).wait("one", "two")
    cluster.wait_restarted(lost)


def test_a_queue_that_cannot_be_read_is_rejected_at_once(client, queue, name):
    hide(queue, 3)
    create(client, name, {"app.py": APP}, Timeout=60)

    def refused(arn):
        with pytest.raises(client.exceptions.InvalidParameterValueException) as error:
            client.create_event_source_mapping(FunctionName=name, EventSourceArn=arn)
        return error.value.response["Error"]["Message"]

    assert refused(queue.arn) == "Queue visibility timeout: 3 seconds is less than Function timeout: 60 seconds"
    assert refused(f"{queue.arn}-nowhere") == (
        "Error occurred while ReceiveMessage. SQS Error Code: AWS.SimpleQueueService.NonExistentQueue. "
        "SQS Error Message: The specified queue does not exist for this wsdl version."
    )
    # Nor may a mapping go over to such a function.
    create(client, f"{name}-quick", {"app.py": APP})
    uuid = client.create_event_source_mapping(FunctionName=f"{name}-quick", EventSourceArn=queue.arn, Enabled=False)[
        "UUID"
    ]
    with pytest.raises(
        client.exceptions.InvalidParameterValueException, match="less than Function timeout: 60 seconds"
    ):
        client.update_event_source_mapping(UUID=uuid, FunctionName=name)
    # The stand-in sees one key, whoever asks.
    foreign = queue.arn.replace("000000000000", "111111111111")
    text = f"{foreign} is of another account than the function. That takes as_role in the table endpoints.sqs of the options"
    assert refused(foreign) == text
    with pytest.raises(client.exceptions.InvalidParameterValueException, match="of another account"):
        client.put_function_event_invoke_config(
            FunctionName=name, DestinationConfig={"OnFailure": {"Destination": foreign}}
        )
    with pytest.raises(client.exceptions.InvalidParameterValueException, match="of another account"):
        client.update_function_configuration(FunctionName=name, DeadLetterConfig={"TargetArn": foreign})
