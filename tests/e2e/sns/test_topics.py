"""Topics and schedules: from `Publish` and from the clock to a function, a queue and a web server."""

import base64
import http.server
import json
import queue
import threading
import urllib.request

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding

from support.harness import Cluster, create, until

APP = """
import json
def handler(event, context):
    print(json.dumps(event))
"""
TRUST = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Principal": {"Service": "scheduler.amazonaws.com"}, "Action": "sts:AssumeRole"}],
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("topics")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def sqs(cluster):
    return cluster.client(service="sqs")


@pytest.fixture(scope="module")
def web():
    """A web server, and the messages that it got."""
    got = queue.Queue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            got.put((self.headers["x-amz-sns-message-type"], json.loads(body)))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}/", got
    server.shutdown()


def make_queue(sqs, name, topic=None):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    if topic:
        statement = {
            "Effect": "Allow",
            "Principal": {"Service": "sns.amazonaws.com"},
            "Action": "sqs:SendMessage",
            "Resource": arn,
            "Condition": {"ArnEquals": {"aws:SourceArn": topic}},
        }
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy})
    return url, arn


def receive(sqs, url, what):
    def one():
        found = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=5, MaxNumberOfMessages=1).get("Messages", [])
        for message in found:
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        return found and json.loads(found[0]["Body"])

    return until(one, what)


def check_signature(message):
    with urllib.request.urlopen(message["SigningCertURL"]) as response:
        certificate = x509.load_pem_x509_certificate(response.read())
    names = ["Message", "MessageId", "Subject", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"]
    signed = "".join(f"{name}\n{message[name]}\n" for name in names if name in message)
    signature = base64.b64decode(message["Signature"])
    certificate.public_key().verify(signature, signed.encode(), padding.PKCS1v15(), hashes.SHA1())


def test_a_message_reaches_a_function_a_queue_and_a_web_server(cluster, sqs, web):
    functions, sns = cluster.client(), cluster.client(service="sns")
    topic = sns.create_topic(Name="orders")["TopicArn"]
    queued, queue_arn = make_queue(sqs, "queued", topic)
    function = create(functions, "ship", {"app.py": APP})["FunctionArn"]
    functions.add_permission(
        FunctionName="ship",
        StatementId="sns",
        Action="lambda:InvokeFunction",
        Principal="sns.amazonaws.com",
        SourceArn=topic,
    )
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
    assert receive(sqs, queued, "the queue has a message")["Message"] == "size 7"
    logs = cluster.client(service="logs")

    def events():
        lines = logs.filter_log_events(logGroupName="/aws/lambda/ship", filterPattern="Records")["events"]
        return [json.loads(line["message"])["Records"][0]["Sns"]["Message"] for line in lines]

    until(lambda: sorted(events()) == ["size 1", "size 7"], "the function has its events")
    messages = [got.get(timeout=30)[1] for _ in range(2)]
    assert sorted(message["Message"] for message in messages) == ["size 1", "size 7"]
    check_signature(messages[0])


def test_a_schedule_calls_with_its_role_and_goes(cluster, sqs):
    iam, scheduler = cluster.client(service="iam"), cluster.client(service="scheduler")
    ticks, arn = make_queue(sqs, "ticks")
    role = iam.create_role(RoleName="ticker", AssumeRolePolicyDocument=json.dumps(TRUST))["Role"]["Arn"]
    allowed = {"Effect": "Allow", "Action": "sqs:SendMessage", "Resource": arn}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
    iam.put_role_policy(RoleName="ticker", PolicyName="send", PolicyDocument=policy)
    target = {"Arn": arn, "RoleArn": role, "Input": '{"of": "<aws.scheduler.schedule-arn>"}'}
    made = scheduler.create_schedule(
        Name="tick", ScheduleExpression="rate(1 minute)", Target=target, FlexibleTimeWindow={"Mode": "OFF"}
    )
    assert receive(sqs, ticks, "the schedule began at once") == {"of": made["ScheduleArn"]}
    scheduler.delete_schedule(Name="tick")
    assert scheduler.list_schedules()["Schedules"] == []
