"""Buses: from `PutEvents` and from the clock to a function, a queue, and a web server with credentials."""

import http.server
import json
import queue
import threading

import pytest

from support.harness import Cluster, create, until
from support.principals import allow, create_role

APP = """
import json
def handler(event, context):
    print("event", json.dumps(event))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("buses")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def events(cluster):
    return cluster.client(service="events")


@pytest.fixture(scope="module")
def sqs(cluster):
    return cluster.client(service="sqs")


@pytest.fixture(scope="module")
def web():
    """A web server, and the requests that it got."""
    got = queue.Queue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            got.put((self.path, self.headers["x-key"], json.loads(body)))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}", got
    server.shutdown()


def make_queue(sqs, name):
    """Creates a queue that EventBridge may send to. Returns its URL and its ARN."""
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "events.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": arn,
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy})
    return url, arn


def receive(sqs, url):
    def look():
        return sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1).get("Messages")

    message = until(look, "a message")[0]
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    return json.loads(message["Body"])


def rule(events, name, target, **settings):
    arn = events.put_rule(Name=name, **settings)["RuleArn"]
    assert events.put_targets(Rule=name, Targets=[{"Id": "1", **target}])["FailedEntryCount"] == 0
    return arn


def put(events, source, detail):
    entry = {"Source": source, "DetailType": "order", "Detail": json.dumps(detail)}
    assert events.put_events(Entries=[entry])["FailedEntryCount"] == 0


def test_an_event_reaches_a_function_and_a_queue(cluster, events, sqs):
    orders, orders_arn = make_queue(sqs, "orders")
    client = cluster.client()
    function = create(client, "taker", {"app.py": APP})["FunctionArn"]
    pattern = json.dumps({"source": ["shop"]})
    arn = rule(events, "to-function", {"Arn": function}, EventPattern=pattern)
    client.add_permission(
        FunctionName="taker",
        StatementId="s",
        Action="lambda:InvokeFunction",
        Principal="events.amazonaws.com",
        SourceArn=arn,
    )
    template = {"InputPathsMap": {"n": "$.detail.n"}, "InputTemplate": '{"number": <n>}'}
    rule(events, "to-queue", {"Arn": orders_arn, "InputTransformer": template}, EventPattern=pattern)
    put(events, "shop", {"n": 7})
    assert receive(sqs, orders) == {"number": 7}
    logs = cluster.client(service="logs")

    def printed():
        return logs.filter_log_events(logGroupName="/aws/lambda/taker", filterPattern="event")["events"]

    until(lambda: logs.describe_log_groups(logGroupNamePrefix="/aws/lambda/taker")["logGroups"], "a log group")
    event = json.loads(until(printed, "a line of the function")[0]["message"].removeprefix("event "))
    assert (event["detail-type"], event["detail"]) == ("order", {"n": 7})


def test_an_event_that_no_policy_allows_is_a_dead_letter(cluster, events, sqs):
    letters, letters_arn = make_queue(sqs, "letters")
    closed = sqs.create_queue(QueueName="closed")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=closed, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    target = {"Arn": arn, "DeadLetterConfig": {"Arn": letters_arn}}
    rule(events, "closed", target, EventPattern=json.dumps({"source": ["closed"]}))
    put(events, "closed", {"n": 1})
    assert receive(sqs, letters)["detail"] == {"n": 1}


def test_an_api_destination_gets_events_with_its_key(cluster, events, web):
    url, got = web
    key = {"ApiKeyAuthParameters": {"ApiKeyName": "x-key", "ApiKeyValue": "hush"}}
    connection = events.create_connection(Name="c", AuthorizationType="API_KEY", AuthParameters=key)["ConnectionArn"]
    destination = events.create_api_destination(
        Name="d", ConnectionArn=connection, InvocationEndpoint=f"{url}/orders", HttpMethod="POST"
    )["ApiDestinationArn"]
    role = create_role(cluster, "events", allow("events:InvokeApiDestination", destination))
    rule(
        events,
        "web",
        {"Arn": destination, "RoleArn": role, "InputPath": "$.detail"},
        EventPattern=json.dumps({"source": ["web"]}),
    )
    put(events, "web", {"n": 2})
    assert got.get(timeout=20) == ("/orders", "hush", {"n": 2})
