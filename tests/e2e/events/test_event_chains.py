"""Chains of events through queues, topics, buses and buckets: loops end, and operators see each event."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from support.harness import Cluster, create, hearth, invoke, log_messages, permit_service, until
from support.iam import TRUST, document
from support.metrics import metric

# The SDK hands on the trace of the event, as on AWS.
APP = """
import boto3, os
service, to = os.environ["SERVICE"], os.environ["TO"]
client = boto3.client(service)
def handler(event, context):
    print("RUN")
    if service == "sqs":
        client.send_message(QueueUrl=to, MessageBody="again")
    if service == "sns":
        client.publish(TopicArn=to, Message="again")
    if service == "events":
        client.put_events(Entries=[{"Source": to, "DetailType": "again", "Detail": "{}"}])
    if service == "s3":
        client.put_object(Bucket=to, Key=context.aws_request_id, Body=b"again")
"""
# It cannot start before its role works.
PROBE = """
import boto3
boto3.client("sqs").list_queues()
def handler(event, context):
    pass
"""
ACCOUNT = "000000000000"
ROLE_POLICY = document(["sqs:*", "sns:*", "events:*", "s3:*", "logs:*"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("chains"), options='[controller.messages]\nbytes = "8MiB"\n') as cluster:
        yield cluster


@pytest.fixture(scope="module")
def aws(cluster):
    return lambda service: cluster.client(service=service, retries=5)


@pytest.fixture(scope="module")
def role(aws):
    iam = aws("iam")
    arn = iam.create_role(RoleName="chains", AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    iam.put_role_policy(RoleName="chains", PolicyName="all", PolicyDocument=ROLE_POLICY)
    create(aws("lambda"), "probe", {"app.py": PROBE}, role=arn, Timeout=60, MemorySize=1769)
    until(lambda: "FunctionError" not in invoke(aws("lambda"), "probe")[0], "functions can use the role", every=0.2)
    return arn


def queue(aws, name, **attributes):
    """The URL and the ARN of a new queue."""
    url = aws("sqs").create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    return url, f"arn:aws:sqs:us-east-1:{ACCOUNT}:{name}"


def function(aws, role, service, to):
    """A function that responds to each event with the next one. The queue gets what is stopped."""
    client, name = aws("lambda"), f"loop-{service}"
    stopped, arn = queue(aws, f"{name}-stopped")
    made = create(
        client,
        name,
        {"app.py": APP},
        role=role,
        Timeout=60,
        MemorySize=1769,
        Environment={"Variables": {"SERVICE": service, "TO": to}},
    )
    client.put_function_event_invoke_config(
        FunctionName=name, MaximumRetryAttempts=0, DestinationConfig={"OnFailure": {"Destination": arn}}
    )
    for caller in ("sns", "events", "s3"):
        client.add_permission(
            FunctionName=name, StatementId=caller, Action="lambda:InvokeFunction", Principal=f"{caller}.amazonaws.com"
        )
    return made["FunctionArn"], stopped


def loop_of_queue(aws, role):
    url, arn = queue(aws, "loop", VisibilityTimeout="60")
    function(aws, role, "sqs", url)
    aws("lambda").create_event_source_mapping(FunctionName="loop-sqs", EventSourceArn=arn, BatchSize=1)
    aws("sqs").send_message(QueueUrl=url, MessageBody="begin")


def loop_of_topic(aws, role):
    topic = aws("sns").create_topic(Name="loop")["TopicArn"]
    arn, stopped = function(aws, role, "sns", topic)
    aws("sns").subscribe(TopicArn=topic, Protocol="lambda", Endpoint=arn)
    aws("sns").publish(TopicArn=topic, Message="begin")
    return stopped


def loop_of_bus(aws, role):
    arn, stopped = function(aws, role, "events", "loop")
    aws("events").put_rule(Name="loop", EventPattern=json.dumps({"source": ["loop"]}))
    aws("events").put_targets(Rule="loop", Targets=[{"Id": "1", "Arn": arn}])
    aws("events").put_events(Entries=[{"Source": "loop", "DetailType": "begin", "Detail": "{}"}])
    return stopped


def loop_of_bucket(aws, role):
    aws("s3").create_bucket(Bucket="loop")
    arn, stopped = function(aws, role, "s3", "loop")
    rule = {"LambdaFunctionArn": arn, "Events": ["s3:ObjectCreated:*"]}
    aws("s3").put_bucket_notification_configuration(
        Bucket="loop", NotificationConfiguration={"LambdaFunctionConfigurations": [rule]}
    )
    aws("s3").put_object(Bucket="loop", Key="begin", Body=b"begin")
    return stopped


LOOPS = {"sqs": loop_of_queue, "sns": loop_of_topic, "events": loop_of_bus, "s3": loop_of_bucket}


def runs(aws, name):
    return len(log_messages(aws("logs"), f"/aws/lambda/{name}", filterPattern="RUN"))


def test_loops_through_each_service_are_stopped_after_sixteen_runs(cluster, aws, role):
    with ThreadPoolExecutor() as pool:
        stopped = dict(zip(LOOPS, pool.map(lambda loop: loop(aws, role), LOOPS.values())))
    del stopped["sqs"]
    for service, url in stopped.items():
        found = until(
            lambda: aws("sqs").receive_message(QueueUrl=url, WaitTimeSeconds=1).get("Messages"),
            f"the loop of {service} ends",
            timeout=120,
        )
        assert json.loads(found[0]["Body"])["requestContext"]["condition"] == "RecursiveInvocation"
    # The message that would go on with the loop stays in its queue.
    text = "messages would continue a recursive loop"
    until(
        lambda: text in cluster.output(),
        "the loop of sqs ends",
        timeout=120,
    )
    for service in ("sqs", *stopped):
        until(lambda: runs(aws, f"loop-{service}") == 16, f"sixteen runs of {service}")
    # Each event says which rule, topic or bucket it came from.
    sources = {
        "sns": f"arn:aws:sns:us-east-1:{ACCOUNT}:loop",
        "events": f"arn:aws:events:us-east-1:{ACCOUNT}:rule/loop",
        "s3": "arn:aws:s3:::loop",
    }
    for service, source in sources.items():
        shown = json.loads(hearth(cluster, "events", "list", "--function", f"loop-{service}", "--json").stdout)
        assert len(shown) == 17 and {event["from"] for event in shown} == {source}
        assert len({event["trace_id"].split(";")[0] for event in shown}) == 1, "one chain"


def test_a_rejected_delivery_is_seen_and_attempted_again(cluster, aws, role):
    client, topic = aws("lambda"), aws("sns").create_topic(Name="refused")["TopicArn"]
    arn = create(client, "refuses", {"app.py": "def handler(event, context):\n    print('RUN')\n"}, role=role)[
        "FunctionArn"
    ]
    aws("sns").subscribe(TopicArn=topic, Protocol="lambda", Endpoint=arn)
    published = aws("sns").publish(TopicArn=topic, Message="m")["MessageId"]

    def failed():
        return json.loads(hearth(cluster, "events", "list", "--failed", "--service", "sns", "--json").stdout)

    [delivery] = until(failed, "the failure is listed")
    assert delivery["to"].startswith("refused/") and "AccessDenied" in delivery["phase"]["Settled"]["end"]["Delivered"]
    text = hearth(cluster, "events", "show", delivery["request_id"]).stdout
    assert "AccessDenied" in text and "service   sns" in text
    assert delivery["request_id"] in hearth(cluster, "events", "show", published).stdout
    aws("events").put_rule(Name="refused", EventPattern='{"source": ["refused"]}')
    aws("events").put_targets(Rule="refused", Targets=[{"Id": "1", "Arn": arn}])
    [put] = aws("events").put_events(Entries=[{"Source": "refused", "DetailType": "d", "Detail": "{}"}])["Entries"]
    until(
        lambda: "default/refused/1" in hearth(cluster, "events", "list", "--failed", "--service", "events").stdout,
        "the event has failed",
    )
    assert "AccessDenied" in hearth(cluster, "events", "show", put["EventId"]).stdout
    permit_service(client, "refuses", "sns")

    def is_run():
        # Other gateways and controllers know of the permission a moment later.
        hearth(cluster, "events", "redrive", "--service", "sns", check=False)
        return runs(aws, "refuses")

    until(is_run, "the function gets the message", every=0.5)


def test_a_batch_does_not_exceed_the_quota_of_its_queue(cluster):
    sqs = cluster.client(service="sqs")
    url = sqs.create_queue(QueueName="exact.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]

    def message(number):
        return {"MessageBody": "x" * 50_000, "MessageGroupId": "g", "MessageDeduplicationId": str(number)}

    with pytest.raises(ClientError, match="RequestThrottled"):
        for number in range(400):
            sqs.send_message(QueueUrl=url, **message(number))
    sqs.delete_message(QueueUrl=url, ReceiptHandle=sqs.receive_message(QueueUrl=url)["Messages"][0]["ReceiptHandle"])
    entries = [{"Id": str(number), **message(number)} for number in range(400, 410)]
    assert len(sqs.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]) == 1
    sqs.purge_queue(QueueUrl=url)


def test_full_queues_reject_messages_and_hold_up_nothing_else(cluster, aws, role):
    """Nobody receives their messages, as behind consumers that are paused."""
    sqs, (paused, _), (other, _) = cluster.client(service="sqs"), queue(aws, "paused"), queue(aws, "other")
    text = "x" * 200_000
    for url in (paused, other):
        sqs.send_message(QueueUrl=url, MessageBody=text)
        with pytest.raises(ClientError) as full:
            for _ in range(100):
                sqs.send_message(QueueUrl=url, MessageBody=text)
        error = full.value.response["Error"]
        assert (
            error["Code"] == "RequestThrottled"
            and "Receive and delete messages, or raise [messages] bytes" in error["Message"]
        )
    [controller, *_] = cluster.nodes("controller")
    until(lambda: metric(controller, "hearth_messages_used_percent") > 70, "HearthMessageLogFull has its condition")
    name = "goes-on"
    create(aws("lambda"), name, {"app.py": "def handler(event, context):\n    print('RUN')\n"}, role=role)
    cluster.client().invoke(FunctionName=name, InvocationType="Event", Payload=json.dumps(text))
    until(lambda: runs(aws, name), "the event is run")
    sqs.purge_queue(QueueUrl=paused)
    sqs.send_message(QueueUrl=paused, MessageBody=text)
