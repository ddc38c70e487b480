"""Topics and schedules: from `Publish` and from the clock to a function, a queue and a web server."""

import base64
import json
import urllib.request

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding

from support.harness import create, permit_service, until
from support.principals import allow, create_role
from support.resources import create_queue, next_json, web_server

APP = """
import json
def handler(event, context):
    print(json.dumps(event))
"""


@pytest.fixture(scope="module")
def web():
    with web_server(lambda request, body: (request.headers["x-amz-sns-message-type"], body)) as (url, messages):
        yield f"{url}/", messages


def check_signature(message):
    with urllib.request.urlopen(message["SigningCertURL"]) as response:
        certificate = x509.load_pem_x509_certificate(response.read())
    names = ["Message", "MessageId", "Subject", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"]
    signed = "".join(f"{name}\n{message[name]}\n" for name in names if name in message)
    signature = base64.b64decode(message["Signature"])
    certificate.public_key().verify(signature, signed.encode(), padding.PKCS1v15(), hashes.SHA1())


@pytest.mark.promise("topics")
def test_a_message_reaches_a_function_a_queue_and_a_web_server(cluster, sqs, web):
    functions, sns = cluster.client(), cluster.client(service="sns")
    topic = sns.create_topic(Name="topic-orders")["TopicArn"]
    queued, queue_arn = create_queue(sqs, "topic-queued", "sns", topic)
    function = create(functions, "topic-ship", {"app.py": APP})["FunctionArn"]
    permit_service(functions, "topic-ship", "sns", SourceArn=topic)
    address, got = web
    sns.subscribe(TopicArn=topic, Protocol="lambda", Endpoint=function)
    sns.subscribe(
        TopicArn=topic,
        Protocol="sqs",
        Endpoint=queue_arn,
        Attributes={"FilterPolicy": '{"size": [{"numeric": [">", 3]}]}'},
    )
    assert sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=address)["SubscriptionArn"] == "pending confirmation"
    kind, asked = got.get(timeout=30)
    assert kind == "SubscriptionConfirmation"
    check_signature(asked)
    with urllib.request.urlopen(asked["SubscribeURL"]) as response:
        assert "ConfirmSubscriptionResult" in response.read().decode()

    for size in (1, 7):
        attributes = {"size": {"DataType": "Number", "StringValue": str(size)}}
        sns.publish(TopicArn=topic, Message=f"size {size}", Subject="an order", MessageAttributes=attributes)
    assert next_json(sqs, queued, "the queue has a message")["Message"] == "size 7"
    logs = cluster.client(service="logs")

    def events():
        lines = logs.filter_log_events(logGroupName="/aws/lambda/topic-ship", filterPattern="Records")["events"]
        return [json.loads(line["message"])["Records"][0]["Sns"]["Message"] for line in lines]

    until(lambda: sorted(events()) == ["size 1", "size 7"], "the function has its events")
    messages = [got.get(timeout=30)[1] for _ in range(2)]
    assert sorted(message["Message"] for message in messages) == ["size 1", "size 7"]
    check_signature(messages[0])


@pytest.mark.promise("schedules")
def test_a_schedule_calls_with_its_role_and_goes(cluster, sqs):
    scheduler = cluster.client(service="scheduler")
    ticks, arn = create_queue(sqs, "schedule-ticks")
    role = create_role(cluster, "scheduler", allow("sqs:SendMessage", arn))
    target = {"Arn": arn, "RoleArn": role, "Input": '{"of": "<aws.scheduler.schedule-arn>"}'}
    made = scheduler.create_schedule(
        Name="topic-tick", ScheduleExpression="rate(1 minute)", Target=target, FlexibleTimeWindow={"Mode": "OFF"}
    )
    assert next_json(sqs, ticks, "the schedule began at once") == {"of": made["ScheduleArn"]}
    scheduler.delete_schedule(Name="topic-tick")
    assert scheduler.list_schedules(NamePrefix="topic-tick")["Schedules"] == []
