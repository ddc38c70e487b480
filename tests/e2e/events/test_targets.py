"""Each source reaches each kind of target with large and dense records, and a role that trusts only its service."""

import contextlib
import functools
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.harness import create, log_messages, permit_service, until, until_equal
from support.principals import ACCOUNT, allow, create_role, error_of, policy
from support.resources import create_table

# Each record has an id that can be found in any text that contains the record.
ID = r"@[\w.-]+;"
HANDLER = {"app.py": f"import re\ndef handler(event, context):\n    print(*re.findall({ID!r}, str(event)))\n"}
# 100 dense values exceed the memory limit of a JSON parser, and 43 large ones exceed the event of a function.
DENSE = {"L": [{"N": str(number)} for number in range(250)]}
LARGE = {"S": "x" * 150_000}
POLLED = {"sqs": "SqsQueueParameters", "kinesis": "KinesisStreamParameters", "dynamodb": "DynamoDBStreamParameters"}


@pytest.fixture(scope="module")
def root(cluster):
    return functools.cache(lambda service: cluster.client(service=service, retries=5, max_pool_connections=20))


class Queue:
    """A queue that accepts messages from all services, and keeps those that were received."""

    def __init__(self, sqs, name):
        self.sqs, self.arn, self.bodies = sqs, f"arn:aws:sqs:{sqs.meta.region_name}:{ACCOUNT}:{name}", []
        attributes = {"Policy": policy(allow("sqs:SendMessage", self.arn, Principal="*"))}
        self.url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]

    def read(self):
        while messages := self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10).get("Messages"):
            self.bodies += [message["Body"] for message in messages]
        return self.bodies


def create_stream(kinesis, name):
    kinesis.create_stream(StreamName=name, ShardCount=1)
    describe = lambda: kinesis.describe_stream(StreamName=name)["StreamDescription"]
    until(lambda: describe()["StreamStatus"] == "ACTIVE", "the stream is active")
    return describe()


def create_targets(cluster, root, name):
    """Returns the ARN of each kind of target, and a function that reads what the target has received."""
    sqs, sns, events, s3, kinesis, logs = map(root, ("sqs", "sns", "events", "s3", "kinesis", "logs"))
    queue, of_topic, of_bus = (Queue(sqs, f"{name}-{kind}") for kind in ("queue", "topic", "bus"))
    topic = sns.create_topic(Name=name, Attributes={"Policy": policy(allow("sns:Publish", Principal="*"))})["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=of_topic.arn, Attributes={"RawMessageDelivery": "true"})
    bus = events.create_event_bus(Name=name)["EventBusArn"]
    events.put_rule(Name=name, EventBusName=name, EventPattern=json.dumps({"account": [ACCOUNT]}))
    events.put_targets(Rule=name, EventBusName=name, Targets=[{"Id": "queue", "Arn": of_bus.arn}])
    bucket = name.lower().replace("_", "-")
    s3.create_bucket(Bucket=bucket)
    destination = {
        "RoleARN": create_role(cluster, "firehose", allow("s3:PutObject", f"arn:aws:s3:::{bucket}/*")),
        "BucketARN": f"arn:aws:s3:::{bucket}",
        "BufferingHints": {"IntervalInSeconds": 1, "SizeInMBs": 1},
    }
    firehose = root("firehose").create_delivery_stream(
        DeliveryStreamName=name, ExtendedS3DestinationConfiguration=destination
    )["DeliveryStreamARN"]
    stream = create_stream(kinesis, name)
    function = create(root("lambda"), name, HANDLER, role=create_role(cluster, "lambda", allow()), Timeout=20)
    rule = f"arn:aws:events:{events.meta.region_name}:{ACCOUNT}:rule/{name}-function"
    permit_service(root("lambda"), name, "events", SourceArn=rule)
    logs.create_log_group(logGroupName=name)
    group = f"arn:aws:logs:{logs.meta.region_name}:{ACCOUNT}:log-group:{name}"

    def objects():
        listed = s3.list_objects_v2(Bucket=bucket).get("Contents", [])
        return [s3.get_object(Bucket=bucket, Key=one["Key"])["Body"].read() for one in listed]

    def records():
        start = kinesis.get_shard_iterator(
            StreamName=name, ShardId=stream["Shards"][0]["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )
        page, found = {"NextShardIterator": start["ShardIterator"]}, []
        while (page := kinesis.get_records(ShardIterator=page["NextShardIterator"]))["Records"]:
            found += page["Records"]
        return found

    return {
        "queue": (queue.arn, queue.read),
        "topic": (topic, of_topic.read),
        "bus": (bus, of_bus.read),
        "firehose": (firehose, objects),
        "kinesis": (stream["StreamARN"], records),
        "logs": (group, lambda: log_messages(logs, name)),
        "function": (function["FunctionArn"], lambda: log_messages(logs, f"/aws/lambda/{name}")),
    }


def fill(root, source, name, items):
    """Creates a queue, a stream or a table with the items. Returns its ARN, and its settings for the largest batch."""
    chunks = [items[start : start + 5] for start in range(0, len(items), 5)]
    settings = {"BatchSize": 10_000, "MaximumBatchingWindowInSeconds": 1}
    if source == "sqs":
        queue = Queue(root("sqs"), name)
        for chunk in chunks:
            entries = [{"Id": str(index), "MessageBody": json.dumps(item)} for index, item in enumerate(chunk)]
            until(
                lambda: not queue.sqs.send_message_batch(QueueUrl=queue.url, Entries=entries).get("Failed"),
                "the source accepts all",
            )
        return queue.arn, settings
    if source == "kinesis":
        arn = create_stream(root("kinesis"), name)["StreamARN"]
        for chunk in chunks:
            records = [{"PartitionKey": item["id"]["S"], "Data": json.dumps(item)} for item in chunk]
            until(
                lambda: not root("kinesis").put_records(StreamName=name, Records=records)["FailedRecordCount"],
                "the source accepts all",
            )
    else:
        arn = create_table(root("dynamodb"), name, stream="NEW_IMAGE")["TableDescription"]["LatestStreamArn"]
        for chunk in chunks:
            writes = {name: [{"PutRequest": {"Item": item}} for item in chunk]}
            until(
                lambda: not root("dynamodb").batch_write_item(RequestItems=writes)["UnprocessedItems"],
                "the source accepts all",
            )
    return arn, {**settings, "StartingPosition": "TRIM_HORIZON"}


@pytest.mark.promise("queues, streams, tables, rules, schedules and pipes trigger functions")
def test_each_source_reaches_each_kind_of_target(cluster, root, name):
    targets = create_targets(cluster, root, name)
    roles = {service: create_role(cluster, service, allow()) for service in ("events", "scheduler", "pipes")}
    # Creating a client is not thread-safe, so the last one is also created here.
    events, scheduler, pipes, _ = map(root, (*roles, "dynamodb"))
    sent = {kind: {} for kind in targets}

    def items(source, kind, dense=1, large=1):
        values = {f"@{source}-{number};": value for number, value in enumerate([DENSE] * dense + [LARGE] * large)}
        sent[kind] |= values
        return [{"id": {"S": key}, "value": value} for key, value in values.items()]

    def rule(kind, arn):
        own = f"{name}-{kind}"
        role = {"RoleArn": roles["events"]} if kind in ("bus", "firehose", "kinesis") else {}
        events.put_rule(Name=own, EventPattern=json.dumps({"source": [own]}))
        assert not events.put_targets(Rule=own, Targets=[{"Id": kind, "Arn": arn, **role}])["FailedEntryCount"]
        entries = [{"Source": own, "DetailType": "test", "Detail": json.dumps(item)} for item in items("rule", kind)]
        until(lambda: not events.put_events(Entries=entries)["FailedEntryCount"], "the source accepts all")

    def schedule(kind, arn):
        target = {
            "bus": {"EventBridgeParameters": {"Source": "test", "DetailType": "test"}},
            "kinesis": {"KinesisParameters": {"PartitionKey": "k"}},
        }.get(kind, {})
        scheduler.create_schedule(
            Name=f"{name}-{kind}",
            # A rate starts at once. A fixed time could pass before the schedule exists.
            ScheduleExpression="rate(1 day)",
            FlexibleTimeWindow={"Mode": "OFF"},
            Target={
                "Arn": arn,
                "RoleArn": roles["scheduler"],
                "Input": json.dumps({"all": items("schedule", kind)}),
                **target,
            },
        )
        cleanup.callback(scheduler.delete_schedule, Name=f"{name}-{kind}")

    def pipe(source, member, kind, arn):
        own = f"{name}-{source}-{kind}"
        # 11 records exceed the entries of a request to a queue, a topic or a bus, and two large ones its bytes.
        records = items(source, kind, 100 if kind == "queue" else 9, 2)
        source_arn, settings = fill(root, source, own, records)
        pipes.create_pipe(
            Name=own,
            Source=source_arn,
            SourceParameters={member: settings},
            Target=arn,
            TargetParameters={"KinesisStreamParameters": {"PartitionKey": "k"}} if kind == "kinesis" else {},
            RoleArn=roles["pipes"],
        )
        cleanup.callback(pipes.delete_pipe, Name=own)

    def mapping(source):
        arn, settings = fill(root, source, f"{name}-{source}", items(f"mapping-{source}", "function", 1, 43))
        created = root("lambda").create_event_source_mapping(FunctionName=name, EventSourceArn=arn, **settings)
        cleanup.callback(root("lambda").delete_event_source_mapping, UUID=created["UUID"])

    with contextlib.ExitStack() as cleanup:
        with ThreadPoolExecutor(2) as threads:
            jobs = [threads.submit(mapping, source) for source in POLLED]
            for kind, (arn, _) in targets.items():
                jobs += [threads.submit(pipe, source, member, kind, arn) for source, member in POLLED.items()]
                jobs.append(threads.submit(rule, kind, arn))
                if kind != "logs":
                    jobs.append(threads.submit(schedule, kind, arn))
        for job in jobs:
            job.result()
        for kind, (_, read) in targets.items():
            missing = lambda: sorted(sent[kind].keys() - re.findall(ID, str(read())))
            until_equal(missing, [], f"the {kind} has each record", timeout=120, every=0.3)
    images = [json.loads(body)["dynamodb"]["NewImage"] for body in targets["queue"][1]() if "@dynamodb" in body]
    assert all(image["value"] == sent["queue"][image["id"]["S"]] for image in images)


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
    until(lambda: "dotted" in str(target.read()), "the message reaches the target")
    root("pipes").delete_pipe(Name=f"{name}.v1")
