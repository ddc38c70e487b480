"""Hearth's own queues: both protocols, functions at both ends, order within groups, and controllers that restart."""

import json

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.httpsession import URLLib3Session

from support.harness import Cluster, create, until
from support.principals import allow, create_role, error_of
from support.resources import receive

APP = """
def handler(event, context):
    for record in event["Records"]:
        if record["body"] == "fails":
            raise ValueError("as it should")
        print("GOT " + record["body"])
"""
FAILS = "def handler(event, context): raise ValueError('as it should')"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("queues"), controllers=3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def functions(cluster):
    """The client of functions, whose role may use queues."""
    create_role(cluster, "lambda", allow("sqs:*"), name="demo")
    return cluster.client()


@pytest.fixture(scope="module")
def sqs(cluster):
    return cluster.client(service="sqs", retries=5)


def make(sqs, name, **attributes):
    url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    return url, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


def take(sqs, url, count):
    """The bodies of so many messages, which are deleted."""
    bodies = []

    def all_of_them():
        bodies.extend(receive(sqs, url))
        return len(bodies) >= count

    until(all_of_them, f"{count} messages")
    return bodies


def test_wildcards_select_the_attributes_of_a_message(sqs, name):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    sqs.send_message(
        QueueUrl=url,
        MessageBody="m",
        MessageAttributes={key: {"DataType": "String", "StringValue": "v"} for key in ("a.b", "c")},
    )
    for pattern, keys in [
        ("*", {"a.b", "c"}),
        (".*", {"a.b", "c"}),
        ("All", {"a.b", "c"}),
        ("a.*", {"a.b"}),
        ("c", {"c"}),
    ]:
        [message] = sqs.receive_message(
            QueueUrl=url, MessageAttributeNames=[pattern], VisibilityTimeout=0, WaitTimeSeconds=10
        )["Messages"]
        assert set(message["MessageAttributes"]) == keys, pattern


def test_a_purge_forgets_the_deduplication_ids(sqs, name):
    url, _ = make(sqs, f"{name}.fifo", FifoQueue="true")
    ids = {"QueueUrl": url, "MessageGroupId": "g", "MessageDeduplicationId": "d"}
    sqs.send_message(**ids, MessageBody="purged")
    sqs.purge_queue(QueueUrl=url)
    sqs.send_message(**ids, MessageBody="new")
    assert take(sqs, url, 1) == ["new"]


def test_older_clients_speak_the_query_protocol(cluster, sqs):
    url, _ = make(sqs, "forms")
    info = cluster.info

    def ask(form):
        request = AWSRequest("POST", url, data=form, headers={"Content-Type": "application/x-www-form-urlencoded"})
        SigV4Auth(Credentials(info["access_key_id"], info["secret_access_key"]), "sqs", info["region"]).add_auth(
            request
        )
        response = URLLib3Session().send(request.prepare())
        return response.status_code, response.text

    attribute = (
        "MessageAttribute.1.Name=a&MessageAttribute.1.Value.DataType=String&MessageAttribute.1.Value.StringValue=v"
    )
    status, text = ask(f"Action=SendMessage&Version=2012-11-05&MessageBody=hello&{attribute}")
    assert status == 200 and "<SendMessageResult><MD5OfMessageBody>5d41402abc4b2a76b9719d911017c592<" in text
    status, text = ask("Action=ReceiveMessage&Version=2012-11-05&MessageAttributeName.1=All&AttributeName.1=SenderId")
    assert status == 200 and "<Body>hello</Body><Attribute><Name>SenderId</Name><Value>" in text
    assert "<MessageAttribute><Name>a</Name><Value><StringValue>v</StringValue>" in text
    status, text = ask("Action=ReceiveMessage&QueueUrl=http://h/000000000000/none")
    assert status == 400 and "<Code>AWS.SimpleQueueService.NonExistentQueue</Code>" in text
    with pytest.raises(sqs.exceptions.QueueDoesNotExist) as refused:
        sqs.receive_message(QueueUrl=url + "-none")
    assert refused.value.response["Error"]["Code"] == "AWS.SimpleQueueService.NonExistentQueue"


def seen(cluster, name, count):
    """What a function printed of so many messages, in order."""
    logs = cluster.client(service="logs")

    def all_of_them():
        events = logs.filter_log_events(logGroupName=f"/aws/lambda/{name}", filterPattern="GOT")["events"]
        bodies = [event["message"].split()[1] for event in events]
        return len(bodies) >= count and bodies

    return until(all_of_them, f"{name} got {count} messages")


def test_a_function_reads_queues_and_failures_go_to_others(cluster, functions, sqs):
    failed, failed_arn = make(sqs, "failed")
    dead, dead_arn = make(sqs, "dead")
    policy = json.dumps({"deadLetterTargetArn": dead_arn, "maxReceiveCount": 1})
    work, work_arn = make(sqs, "work", VisibilityTimeout="5", RedrivePolicy=policy)
    orders, orders_arn = make(sqs, "orders.fifo", FifoQueue="true", ContentBasedDeduplication="true")
    for name, arn in (("works", work_arn), ("orders", orders_arn)):
        create(functions, name, {"app.py": APP}, Timeout=5)
        functions.create_event_source_mapping(FunctionName=name, EventSourceArn=arn, BatchSize=1)
    for number in range(6):
        sqs.send_message(QueueUrl=orders, MessageBody=str(number), MessageGroupId="ab"[number % 2])
    sqs.send_message(QueueUrl=work, MessageBody="fails")
    create(functions, "fails", {"app.py": FAILS})
    functions.put_function_event_invoke_config(
        FunctionName="fails", MaximumRetryAttempts=0, DestinationConfig={"OnFailure": {"Destination": failed_arn}}
    )
    functions.invoke(FunctionName="fails", InvocationType="Event", Payload='{"order": 7}')

    numbers = seen(cluster, "orders", 6)
    assert [n for n in numbers if n in "024"] == list("024") and [n for n in numbers if n in "135"] == list("135")
    [record] = take(sqs, failed, 1)
    assert json.loads(record)["requestPayload"] == {"order": 7}
    assert take(sqs, dead, 1) == ["fails"]


def test_messages_outlive_the_controllers(cluster, sqs):
    url, _ = make(sqs, "kept")
    for number in range(20):
        sqs.send_message(QueueUrl=url, MessageBody=str(number))
    controllers = cluster.nodes("controller")
    for node in controllers:
        cluster.kill(node)
    for node in controllers:
        cluster.wait_restarted(node)
    assert sorted(take(sqs, url, 20), key=int) == [str(number) for number in range(20)]


def test_a_fifo_queue_has_large_batches_in_provisioned_mode(cluster, sqs, name):
    client, url = (
        cluster.client(),
        sqs.create_queue(
            QueueName=f"{name}.fifo", Attributes={"FifoQueue": "true", "ContentBasedDeduplication": "true"}
        )["QueueUrl"],
    )
    create(
        client,
        name,
        {"app.py": "def handler(event, context):\n    print('BATCH', len(event['Records']))\n"},
        role=create_role(cluster, "lambda", allow()),
    )
    for number in range(12):
        sqs.send_message(QueueUrl=url, MessageBody=str(number), MessageGroupId=str(number))
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    mapping = {"FunctionName": name, "EventSourceArn": arn, "BatchSize": 12, "MaximumBatchingWindowInSeconds": 20}
    assert (
        error_of(client.create_event_source_mapping, **mapping)[1]
        == "Batch size must be less than or equal to 10 for FIFO queues"
    )
    client.create_event_source_mapping(**mapping, ProvisionedPollerConfig={"MinimumPollers": 2, "MaximumPollers": 2})
    logs = cluster.client(service="logs")
    until(
        lambda: logs.filter_log_events(logGroupName=f"/aws/lambda/{name}", filterPattern='"BATCH 12"')["events"],
        "one batch with all messages",
    )
