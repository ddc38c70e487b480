"""Tables, queues and a web server, for tests that need a source or a target."""

import contextlib
import http.server
import json
import queue
import threading

from support.harness import until
from support.principals import allow, policy


def create_table(client, name, stream=None, **members):
    """Creates a table whose key is the string `id`. `stream` is the view type of its stream."""
    if stream:
        members["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": stream}
    return client.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        **members,
    )


def create_queue(sqs, name, sender=None, source=None, **attributes):
    """Returns the URL and the ARN of a new queue. The service `sender` may send to it, for the ARN `source` or for any."""
    url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    if sender:
        condition = {"Condition": {"ArnEquals": {"aws:SourceArn": source}}} if source else {}
        statement = allow("sqs:SendMessage", arn, Principal={"Service": f"{sender}.amazonaws.com"}, **condition)
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy(statement)})
    return url, arn


def receive(sqs, url, count=10):
    """Receives and deletes up to `count` messages, and returns their bodies."""
    messages = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=count, WaitTimeSeconds=2).get("Messages", [])
    for message in messages:
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    return [message["Body"] for message in messages]


def next_json(sqs, url, what="a message"):
    """Waits for one message, deletes it, and returns its parsed body."""
    return json.loads(until(lambda: receive(sqs, url, 1), what)[0])


@contextlib.contextmanager
def web_server(describe):
    """Yields a server's URL, and a queue that gets `describe(request, parsed body)` for each POST."""
    requests = queue.Queue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            requests.put(describe(self, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
