"""Messages through queues, topics, buses, streams and Apache Kafka while a node is killed every three seconds: all
accepted ones arrive, in the promised order. Alarms go off in such a time too.

`make test SUITE=soak` runs the same with EVENTS=50000 of each kind. `make test SUITE=brokers` installs Kafka."""

import collections
import itertools
import json
import os
import random
import threading
import time

import botocore.exceptions
import pytest

from support.broker_servers import KAFKA, Kafka
from support.harness import Cluster, Threads, create, until, until_equal
from support.iam import TRUST, document
from support.resources import create_table

COUNT = int(os.environ.get("EVENTS", "150"))
KILL_EVERY_S = 3
GROUPS = 8
ERRORS = (botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError)
MSK = "arn:aws:kafka:us-east-1:000000000000:cluster/soak/751d2973-a626-431c-9d4e-d7975eb44dd7-2"
# It passes the records of a stream or a topic on to a queue. What it cannot send comes to it again.
APP = """
import base64, boto3, os
from botocore.config import Config
sqs = boto3.client("sqs", config=Config(connect_timeout=2, read_timeout=5, retries={"max_attempts": 8}))
def handler(event, context):
    images = [record["dynamodb"]["NewImage"] for record in event.get("Records", [])]
    texts = [image["id"]["S"] + " " + image["n"]["S"] for image in images]
    texts += [base64.b64decode(record["value"]).decode() for records in event.get("records", {}).values() for record in records]
    for text in texts:
        sqs.send_message(QueueUrl=os.environ["TO"], MessageBody=text, MessageGroupId=text.split()[0], MessageDeduplicationId=text.replace(" ", "-"))
"""


class Killer(Threads):
    """Kills a node every three seconds while it is entered."""

    def __init__(self, cluster, roles=("controller", "worker", "gateway")):
        super().__init__()
        self.roles = roles
        self.cluster, self.kills, self.chance = cluster, collections.Counter(), random.Random(COUNT)
        self.threads = [threading.Thread(target=self.run)]

    def run(self):
        while not self.stopping.wait(KILL_EVERY_S):
            node = self.chance.choice(
                [node for node in self.cluster.info["nodes"] if node["pid"] and node["role"] in self.roles]
            )
            try:
                self.cluster.kill(node)
                self.kills[node["role"]] += 1
            except ProcessLookupError:
                pass


class Traffic(Threads):
    """Senders of groups, each in order and each message until it is accepted, and consumers of a queue. The senders end
    after COUNT messages, but not before `enough` is set."""

    def __init__(self, cluster, send, url):
        super().__init__()
        self.cluster, self.send, self.url = cluster, send, url
        self.accepted, self.refused, self.enough = [], 0, threading.Event()
        self.received, self.order = collections.Counter(), collections.defaultdict(list)
        self.senders = [threading.Thread(target=self.send_group, args=(group,)) for group in range(GROUPS)]
        self.threads = self.senders + [threading.Thread(target=self.consume, args=(turn,)) for turn in range(3)]

    def clients(self, service):
        # Sockets of the supervisor's gateways stay the same when a gateway is started again.
        return [
            self.cluster.client(
                node["addr"] if "://" in node["addr"] else f"http://{node['addr']}", service, read_timeout=15
            )
            for node in self.cluster.nodes("gateway")
        ]

    def send_group(self, group):
        service, send = self.send
        clients, turn = self.clients(service), group
        for number in itertools.count(group, GROUPS):
            if number >= COUNT and (self.enough.wait(0.2) or self.stopping.is_set()):
                return
            while True:
                turn += 1
                try:
                    send(clients[turn % len(clients)], f"g{group}", number)
                    break
                except ERRORS:
                    self.refused += 1
                    time.sleep(0.05)
            with self.lock:
                self.accepted.append(f"g{group} {number}")

    def consume(self, turn):
        clients = self.clients("sqs")
        while not self.stopping.is_set():
            turn += 1
            client = clients[turn % len(clients)]
            try:
                messages = client.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10, WaitTimeSeconds=1).get(
                    "Messages", []
                )
            except ERRORS:
                time.sleep(0.05)
                continue
            with self.lock:
                for message in messages:
                    # EventBridge sends a text as JSON.
                    text = message["Body"].strip('"')
                    if not self.received[text]:
                        group, number = text.split(" ")
                        self.order[group].append(int(number))
                    self.received[text] += 1
            entries = [{"Id": str(n), "ReceiptHandle": message["ReceiptHandle"]} for n, message in enumerate(messages)]
            if entries:
                try:
                    client.delete_message_batch(QueueUrl=self.url, Entries=entries)
                except ERRORS:
                    pass

    def left(self):
        with self.lock:
            return [message for message in self.accepted if not self.received[message]]


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    """The server, where it is installed."""
    server = Kafka(tmp_path_factory.mktemp("kafka")).start() if KAFKA.exists() else None
    yield server
    if server:
        server.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, kafka):
    options = f'[gateway.brokers]\nsoak = {{ address = "127.0.0.1:{kafka.port}" }}\n' if kafka else ""
    with Cluster(tmp_path_factory.mktemp("sources"), 3, 2, 2, options=options) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def aws(cluster):
    return lambda service: cluster.client(service=service, retries=8)


def queue(aws, name):
    """The URL and the ARN of a queue that all services may use."""
    arn = f"arn:aws:sqs:us-east-1:000000000000:{name}"
    allowed = {
        "Effect": "Allow",
        "Principal": {"Service": ["sns.amazonaws.com", "events.amazonaws.com"]},
        "Action": "sqs:*",
        "Resource": arn,
    }
    attributes = {"VisibilityTimeout": "5", "Policy": json.dumps({"Version": "2012-10-17", "Statement": [allowed]})}
    if name.endswith(".fifo"):
        attributes["FifoQueue"] = "true"
    return aws("sqs").create_queue(QueueName=name, Attributes=attributes)["QueueUrl"], arn


def of_queue(aws):
    url, _ = queue(aws, "plain")
    return url, ("sqs", lambda sqs, group, n: sqs.send_message(QueueUrl=url, MessageBody=f"{group} {n}"))


def of_fifo_queue(aws):
    url, _ = queue(aws, "ordered.fifo")

    def send(sqs, group, n):
        sqs.send_message(
            QueueUrl=url, MessageBody=f"{group} {n}", MessageGroupId=group, MessageDeduplicationId=f"{group}-{n}"
        )

    return url, ("sqs", send)


def of_topic(aws):
    url, arn = queue(aws, "subscribed")
    topic = aws("sns").create_topic(Name="t")["TopicArn"]
    aws("sns").subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
    return url, ("sns", lambda sns, group, n: sns.publish(TopicArn=topic, Message=f"{group} {n}"))


def of_bus(aws):
    url, arn = queue(aws, "targeted")
    aws("events").put_rule(Name="r", EventPattern=json.dumps({"source": ["soak"]}))
    transformer = {"InputPathsMap": {"text": "$.detail.text"}, "InputTemplate": "<text>"}
    aws("events").put_targets(Rule="r", Targets=[{"Id": "1", "Arn": arn, "InputTransformer": transformer}])

    def send(events, group, n):
        entry = {"Source": "soak", "DetailType": "d", "Detail": json.dumps({"text": f"{group} {n}"})}
        response = events.put_events(Entries=[entry])
        if response["FailedEntryCount"]:
            raise botocore.exceptions.BotoCoreError()

    return url, ("events", send)


def passes_on(aws, name, **mapping):
    """The URL of a queue that gets the records of a source by way of a function."""
    url, _ = queue(aws, f"{name}.fifo")
    iam = aws("iam")
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    iam.put_role_policy(RoleName=name, PolicyName="all", PolicyDocument=document(["sqs:*", "dynamodb:*", "logs:*"]))
    create(aws("lambda"), name, {"app.py": APP}, role=role, Timeout=60, Environment={"Variables": {"TO": url}})
    aws("lambda").create_event_source_mapping(FunctionName=name, StartingPosition="TRIM_HORIZON", **mapping)
    return url


def of_stream(aws):
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    made = create_table(aws("dynamodb"), "soak", StreamSpecification=stream)
    # Keys keep their order in several batches at a time.
    url = passes_on(
        aws, "streamed", EventSourceArn=made["TableDescription"]["LatestStreamArn"], ParallelizationFactor=4
    )
    return url, (
        "dynamodb",
        lambda table, group, n: table.put_item(TableName="soak", Item={"id": {"S": group}, "n": {"S": str(n)}}),
    )


def of_kafka(aws, kafka):
    from kafka import KafkaProducer

    kafka.create("soak", partitions=4)
    url = passes_on(aws, "from-kafka", EventSourceArn=MSK, Topics=["soak"])
    producer = KafkaProducer(bootstrap_servers=f"127.0.0.1:{kafka.port}", acks="all")
    return url, ("sqs", lambda _, group, n: producer.send("soak", f"{group} {n}".encode(), key=group.encode()).get(30))


@pytest.mark.parametrize(
    "kind", [of_queue, of_fifo_queue, of_topic, of_bus, of_stream], ids=lambda kind: kind.__name__[3:]
)
def test_accepted_messages_arrive(cluster, aws, kind):
    check(cluster, kind.__name__[3:], *kind(aws))


def test_accepted_records_of_kafka_arrive(cluster, aws, kafka):
    if not kafka:
        pytest.skip("Apache Kafka is not installed: make test SUITE=brokers")
    check(cluster, "kafka", *of_kafka(aws, kafka))


def test_no_alarm_is_missed(cluster, aws):
    """Each alarm has one period of 10 seconds over its threshold. Each must go off, although the nodes that evaluate it
    are killed."""
    cloudwatch, sqs, names = aws("cloudwatch"), aws("sqs"), {f"spike{number}" for number in range(9)}
    url, arn = queue(aws, "alarmed")
    topic = aws("sns").create_topic(Name="alarms")["TopicArn"]
    aws("sns").subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
    for name in names:
        cloudwatch.put_metric_alarm(
            AlarmName=name,
            Namespace="soak",
            MetricName=name,
            Statistic="Sum",
            Period=10,
            EvaluationPeriods=1,
            Threshold=5,
            ComparisonOperator="GreaterThanThreshold",
            TreatMissingData="notBreaching",
            AlarmActions=[topic],
        )
    with Killer(cluster, ("controller", "gateway")) as killer:
        for name in sorted(names):
            values = [{"MetricName": name, "Value": 9, "StorageResolution": 1}]
            until(lambda: cloudwatch.put_metric_data(Namespace="soak", MetricData=values), "the value is accepted")
            killer.stopping.wait(10)
    seen = set()

    def missing():
        messages = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=1).get("Messages", [])
        seen.update(json.loads(message["Body"])["AlarmName"] for message in messages)
        return seen ^ names

    until_equal(missing, set(), "every alarm goes off", timeout=300)
    print(f"\nalarms: {len(seen)} of {len(names)} went off; kills {dict(killer.kills)}")


def check(cluster, kind, url, send):
    begun = time.monotonic()
    with Traffic(cluster, send, url) as traffic:
        with Killer(cluster) as killer:
            until(lambda: sum(killer.kills.values()) >= 2, "two nodes are killed", every=0.1)
            traffic.enough.set()
            for sender in traffic.senders:
                sender.join()
            sent = time.monotonic() - begun
        until(lambda: not traffic.left(), "every accepted message arrives", timeout=180 + COUNT / 50, every=0.2)
        settled = time.monotonic() - begun
    twice = sum(count > 1 for count in traffic.received.values())
    print(
        f"\n{kind}: {len(traffic.accepted)} accepted in {sent:.0f} s, all received after {settled:.0f} s; kills {dict(killer.kills)}; "
        f"{traffic.refused} sent again, {twice} received twice"
    )
    assert len(traffic.accepted) >= COUNT
    if url.endswith(".fifo"):
        late = {group: order for group, order in traffic.order.items() if order != sorted(order)}
        assert not late, late
