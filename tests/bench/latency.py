"""The time from a single event to the first line of its function, on an idle cluster: latency.py [CONTROLLERS WORKERS
GATEWAYS]"""

import json
import pathlib
import random
import re
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import ROLE, create, running, until
from support.resources import create_table

EVENTS = 200
# The function reads the same clock as the client.
APP = """
import time
def handler(event, context):
    print("AT", time.time(), event)
"""


def read(aws, name, source, **members):
    aws("lambda").create_event_source_mapping(FunctionName=name, EventSourceArn=source, **members)


def put_object(aws, name, arn):
    s3, rule = aws("s3"), {"LambdaFunctionArn": arn, "Events": ["s3:ObjectCreated:*"]}
    s3.create_bucket(Bucket="latency")
    s3.put_bucket_notification_configuration(
        Bucket="latency", NotificationConfiguration={"LambdaFunctionConfigurations": [rule]}
    )
    return lambda mark: s3.put_object(Bucket="latency", Key=mark, Body=b"x")


def put_item(aws, name, arn):
    tables = aws("dynamodb")
    table = create_table(tables, "latency", stream="NEW_IMAGE")
    read(aws, name, table["TableDescription"]["LatestStreamArn"], StartingPosition="TRIM_HORIZON")
    return lambda mark: tables.put_item(TableName="latency", Item={"id": {"S": mark}})


def put_record(aws, name, arn):
    kinesis = aws("kinesis")
    kinesis.create_stream(StreamName="latency", ShardCount=1)
    kinesis.get_waiter("stream_exists").wait(StreamName="latency")
    stream = kinesis.describe_stream_summary(StreamName="latency")["StreamDescriptionSummary"]["StreamARN"]
    read(aws, name, stream, StartingPosition="TRIM_HORIZON")
    return lambda mark: kinesis.put_record(StreamName="latency", Data=b"x", PartitionKey=mark)


def send_message(aws, name, arn):
    sqs = aws("sqs")
    url = sqs.create_queue(QueueName="latency")["QueueUrl"]
    read(aws, name, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"])
    return lambda mark: sqs.send_message(QueueUrl=url, MessageBody=mark)


def put_events(aws, name, arn):
    events = aws("events")
    events.put_rule(Name="latency", EventPattern=json.dumps({"source": ["latency"]}))
    events.put_targets(Rule="latency", Targets=[{"Id": "1", "Arn": arn}])
    return lambda mark: events.put_events(Entries=[{"Source": "latency", "DetailType": mark, "Detail": "{}"}])


def publish(aws, name, arn):
    sns = aws("sns")
    topic = sns.create_topic(Name="latency")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="lambda", Endpoint=arn)
    return lambda mark: sns.publish(TopicArn=topic, Message=mark)


def measure(aws, trigger):
    """The milliseconds from each call until the function runs, sorted."""
    name = trigger.__name__
    arn = create(aws("lambda"), name, {"app.py": APP})["FunctionArn"]
    for caller in ("s3", "sns", "events"):
        aws("lambda").add_permission(
            FunctionName=name, StatementId=caller, Action="lambda:InvokeFunction", Principal=f"{caller}.amazonaws.com"
        )
    send, logs, sent, seen = trigger(aws, name, arn), aws("logs"), {}, {}

    def all_seen():
        for page in logs.get_paginator("filter_log_events").paginate(
            logGroupName=f"/aws/lambda/{name}", filterPattern="AT"
        ):
            for event in page["events"]:
                for mark in re.findall(r"mark\d+x", event["message"]):
                    seen.setdefault(mark, float(event["message"].split()[1]))
        return seen and sent.keys() <= seen.keys()

    def is_warm():
        send("mark0x")
        time.sleep(0.5)
        return all_seen()

    until(is_warm, f"{name} reaches its function")
    for number in range(EVENTS):
        # The pauses differ, so that no poll of a source is in step with them.
        time.sleep(random.uniform(0.05, 0.2))
        mark = f"mark{number + 1}x"
        sent[mark] = time.time()
        send(mark)
    until(all_seen, f"every event of {name} is in the log", every=0.5)
    return sorted(1_000 * (seen[mark] - at) for mark, at in sent.items())


if __name__ == "__main__":
    with running(*map(int, sys.argv[1:])) as cluster:
        iam, trust = (
            cluster.client(service="iam"),
            {"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"},
        )
        role = ROLE.rpartition("/")[2]
        iam.create_role(
            RoleName=role, AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [trust]})
        )
        iam.attach_role_policy(RoleName=role, PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
        print(
            f"From a call to the first line of the function, {EVENTS} single events each (wanted: p50 below 50 ms, p99 below 250 ms)"
        )
        print("call           p50 ms  p99 ms  longest ms")
        for trigger in (put_object, put_item, put_record, send_message, put_events, publish):
            times = measure(lambda service: cluster.client(service=service, retries=5), trigger)
            print(
                f"{trigger.__name__:<13} {times[EVENTS // 2]:7.1f} {times[EVENTS * 99 // 100]:7.1f} {times[-1]:11.1f}",
                flush=True,
            )
