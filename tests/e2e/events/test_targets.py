"""Rules, schedules and pipes reach the same kinds of targets, each with a role that trusts only that service."""

import json

import pytest

from support.harness import create, until
from support.principals import ACCOUNT, allow, create_role, error_of, policy

SOURCES = ("events", "scheduler", "pipes")
HANDLER = {"app.py": "def handler(event, context):\n    return event\n"}


@pytest.fixture(scope="module")
def root(cluster):
    return lambda service: cluster.client(service=service)


class Queue:
    """A queue that accepts messages from all services, and keeps those that were received."""

    def __init__(self, sqs, name):
        self.sqs, self.arn, self.bodies = sqs, f"arn:aws:sqs:{sqs.meta.region_name}:{ACCOUNT}:{name}", ""
        self.url = sqs.create_queue(
            QueueName=name, Attributes={"Policy": policy(allow("sqs:SendMessage", self.arn, Principal="*"))}
        )["QueueUrl"]

    def read(self):
        self.bodies += "".join(
            message["Body"]
            for message in self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10).get("Messages", [])
        )
        return self.bodies


def create_targets(cluster, root, name):
    """Returns the ARN of each kind of target, and a function that reads what the target has received."""
    sqs, sns, events, s3, kinesis = map(root, ("sqs", "sns", "events", "s3", "kinesis"))
    queue, of_topic, of_bus = (Queue(sqs, f"{name}-{kind}") for kind in ("queue", "topic", "bus"))
    topic = sns.create_topic(Name=name, Attributes={"Policy": policy(allow("sns:Publish", Principal="*"))})["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=of_topic.arn)
    bus = events.create_event_bus(Name=name)["EventBusArn"]
    events.put_rule(Name=name, EventBusName=name, EventPattern=json.dumps({"account": [ACCOUNT]}))
    events.put_targets(Rule=name, EventBusName=name, Targets=[{"Id": "queue", "Arn": of_bus.arn}])
    bucket = name.lower().replace("_", "-")
    s3.create_bucket(Bucket=bucket)
    destination = {
        "RoleARN": create_role(cluster, "firehose", allow()),
        "BucketARN": f"arn:aws:s3:::{bucket}",
        "BufferingHints": {"IntervalInSeconds": 1, "SizeInMBs": 1},
    }
    firehose = root("firehose").create_delivery_stream(
        DeliveryStreamName=name, ExtendedS3DestinationConfiguration=destination
    )["DeliveryStreamARN"]
    kinesis.create_stream(StreamName=name, ShardCount=1)
    describe = lambda: kinesis.describe_stream(StreamName=name)["StreamDescription"]
    until(lambda: describe()["StreamStatus"] == "ACTIVE", "the stream is active")
    stream = describe()

    def objects():
        return str(
            [
                s3.get_object(Bucket=bucket, Key=one["Key"])["Body"].read()
                for one in s3.list_objects_v2(Bucket=bucket).get("Contents", [])
            ]
        )

    def records():
        start = kinesis.get_shard_iterator(
            StreamName=name, ShardId=stream["Shards"][0]["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )
        return str(kinesis.get_records(ShardIterator=start["ShardIterator"])["Records"])

    return {
        "queue": (queue.arn, queue.read),
        "topic": (topic, of_topic.read),
        "bus": (bus, of_bus.read),
        "firehose": (firehose, objects),
        "kinesis": (stream["StreamARN"], records),
    }


def test_each_source_reaches_each_kind_of_target(cluster, root, name):
    targets = create_targets(cluster, root, name)
    roles = {source: create_role(cluster, source, allow()) for source in SOURCES}
    body = lambda source: json.dumps({"from": f"via-{source}"})
    root("events").put_rule(Name=name, EventPattern=json.dumps({"source": [name]}))
    for kind, (arn, _) in targets.items():
        role = {"RoleArn": roles["events"]} if kind in ("bus", "firehose", "kinesis") else {}
        assert (
            root("events").put_targets(Rule=name, Targets=[{"Id": kind, "Arn": arn, **role}])["FailedEntryCount"] == 0
        )
        parameters = {
            "bus": {"EventBridgeParameters": {"Source": "test", "DetailType": "test"}},
            "kinesis": {"KinesisParameters": {"PartitionKey": "k"}},
        }
        root("scheduler").create_schedule(
            Name=f"{name}-{kind}",
            # A rate starts at once. A fixed time could pass before the schedule exists.
            ScheduleExpression="rate(1 day)",
            FlexibleTimeWindow={"Mode": "OFF"},
            Target={"Arn": arn, "RoleArn": roles["scheduler"], "Input": body("scheduler"), **parameters.get(kind, {})},
        )
        source = Queue(root("sqs"), f"{name}-to-{kind}")
        parameters = {"KinesisStreamParameters": {"PartitionKey": "k"}} if kind == "kinesis" else {}
        root("pipes").create_pipe(
            Name=f"{name}-{kind}", Source=source.arn, Target=arn, RoleArn=roles["pipes"], TargetParameters=parameters
        )
        source.sqs.send_message(QueueUrl=source.url, MessageBody=body("pipes"))
    root("events").put_events(Entries=[{"Source": name, "DetailType": "test", "Detail": body("events")}])
    for kind, (_, read) in targets.items():
        for source in SOURCES:
            until(lambda: f"via-{source}" in read(), f"{source} reaches the {kind}")
        root("pipes").delete_pipe(Name=f"{name}-{kind}")
        root("scheduler").delete_schedule(Name=f"{name}-{kind}")


def test_a_function_does_not_read_a_queue_with_a_role_that_trusts_only_pipes(cluster, client, root, name):
    queue = Queue(root("sqs"), name)
    create(client, name, HANDLER, role=create_role(cluster, "pipes", allow()))
    code, message = error_of(client.create_event_source_mapping, FunctionName=name, EventSourceArn=queue.arn)
    assert (code, message) == (
        "InvalidParameterValueException",
        "The provided execution role does not have permissions to call ReceiveMessage on SQS",
    )


def test_a_trust_policy_can_name_a_pipe_with_a_dot_in_its_name(cluster, root, name):
    source, target = Queue(root("sqs"), name), Queue(root("sqs"), f"{name}-target")
    role = create_role(cluster, "pipes", allow())
    condition = {"ArnEquals": {"aws:SourceArn": f"arn:aws:pipes:{cluster.info['region']}:{ACCOUNT}:pipe/{name}.v1"}}
    trust = policy(
        {
            "Effect": "Allow",
            "Principal": {"Service": "pipes.amazonaws.com"},
            "Action": "sts:AssumeRole",
            "Condition": condition,
        }
    )
    root("iam").update_assume_role_policy(RoleName=role.split("/")[-1], PolicyDocument=trust)
    root("pipes").create_pipe(Name=f"{name}.v1", Source=source.arn, Target=target.arn, RoleArn=role)
    source.sqs.send_message(QueueUrl=source.url, MessageBody="dotted")
    until(lambda: "dotted" in target.read(), "the message reaches the target")
    root("pipes").delete_pipe(Name=f"{name}.v1")
