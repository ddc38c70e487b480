"""A gateway that shuts down completes the invocations for which no client waits."""

import os
import signal

import pytest

from support.harness import Cluster, create, invoke, log_messages, until
from support.resources import create_queue

APP = """
import os, time
def handler(event, context):
    print("began")
    time.sleep(int(os.environ["SECONDS"]))
    print("ended")
"""
OPTIONS = '[gateway]\nshutdown_timeout = "2m"\ndrain_grace = "1s"\n'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("shutdown"), gateways=2, options=OPTIONS) as cluster:
        yield cluster.with_role()


def restart_gateways_during_invocation(cluster, name):
    """Returns the function's log lines. The gateway without the invocation is back at once, and could repeat it."""
    logs, gateways = cluster.client(service="logs"), cluster.nodes("gateway")
    lines = lambda: [line.strip() for line in log_messages(logs, f"/aws/lambda/{name}", filterPattern="?began ?ended")]
    until(lines, "the invocation begins")
    for gateway in gateways:
        os.kill(gateway["pid"], signal.SIGTERM)
    for gateway in gateways:
        cluster.wait_restarted(gateway)
    until(lambda: "ended" in lines(), "the invocation ends")
    return lines()


def test_an_event_that_outlasts_its_lease_runs_once(cluster, name):
    create(cluster.client(), name, {"app.py": APP}, Timeout=60, Environment={"Variables": {"SECONDS": "38"}})
    invoke(cluster.client(), name, InvocationType="Event")
    assert restart_gateways_during_invocation(cluster, name) == ["began", "ended"]


def test_a_batch_is_deleted_from_its_queue(cluster, sqs, name):
    create(cluster.client(), name, {"app.py": APP}, Timeout=60, Environment={"Variables": {"SECONDS": "10"}})
    url, arn = create_queue(sqs, name, VisibilityTimeout="600")
    cluster.client().create_event_source_mapping(FunctionName=name, EventSourceArn=arn)
    sqs.send_message(QueueUrl=url, MessageBody="hello")
    assert restart_gateways_during_invocation(cluster, name) == ["began", "ended"]
    attributes = lambda: sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    until(lambda: attributes()["ApproximateNumberOfMessagesNotVisible"] == "0", "the message is deleted")
