"""Streams as event sources: those of the embedded DynamoDB, and Kinesis by a stand-in."""

import collections
import json
import time

import pytest

from support.harness import Cluster, create, until
from support.metrics import cloudwatch_maximum
from support.stand_in import ACCOUNT, Queue
from support.streams import APP, batches, read, wait


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, services):
    options = "".join(
        f'[gateway.endpoints.{service}]\nurl = "{services.url}"\naccess_key_id = "{ACCOUNT}"\nsecret_access_key = "secret"\n'
        for service in ("sqs", "kinesis")
    )
    with Cluster(tmp_path_factory.mktemp("streams"), gateways=2, options=options) as cluster:
        yield cluster.with_role()


class Table:
    """A table with a stream."""

    def __init__(self, cluster, name):
        self.client, self.name = cluster.client(service="dynamodb", retries=5), name
        keys = {
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        }
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
        made = self.client.create_table(
            TableName=name, BillingMode="PAY_PER_REQUEST", StreamSpecification=stream, **keys
        )
        self.arn = made["TableDescription"]["LatestStreamArn"]

    def put(self, *ids, **more):
        for id in ids:
            self.client.put_item(TableName=self.name, Item={"id": {"S": id}, **more})


def test_a_poisoned_record_is_found_by_halving_and_reported(cluster, client, services, name):
    create(client, name, {"app.py": APP})
    table, queue = Table(cluster, name), Queue(services, name)
    table.put("a", "b", "poison", "c", "left-out")
    pattern = json.dumps({"dynamodb": {"Keys": {"id": {"S": [{"anything-but": "left-out"}]}}}})
    uuid = read(
        client,
        name,
        table.arn,
        MaximumRetryAttempts=1,
        BisectBatchOnFunctionError=True,
        DestinationConfig={"OnFailure": {"Destination": queue.arn}},
        FilterCriteria={"Filters": [{"Pattern": pattern}]},
    )
    [failure] = queue.records()
    assert (failure["requestContext"]["condition"], failure["requestContext"]["approximateInvokeCount"]) == (
        "RetryAttemptsExhausted",
        2,
    )
    assert (failure["DDBStreamBatchInfo"]["batchSize"], failure["DDBStreamBatchInfo"]["streamArn"]) == (1, table.arn)
    # The last batch runs after the failure is reported.
    until(lambda: ["c"] in batches(cluster, name), "the record behind the failure")
    assert batches(cluster, name) == [
        ["a", "b", "poison", "c"],
        ["a", "b"],
        ["poison", "c"],
        ["poison"],
        ["poison"],
        ["c"],
    ]
    until(lambda: client.get_event_source_mapping(UUID=uuid)["LastProcessingResult"] == "OK", "the last result")
    [listed] = client.list_event_source_mappings(FunctionName=name)["EventSourceMappings"]
    assert listed["LastProcessingResult"] == "OK"


def test_records_that_are_reported_come_again_with_those_behind(cluster, client, name):
    create(client, name, {"app.py": APP})
    table = Table(cluster, name)
    table.put("a", "report", "b")
    read(client, name, table.arn, MaximumRetryAttempts=0, FunctionResponseTypes=["ReportBatchItemFailures"])
    until(
        lambda: batches(cluster, name) == [["a", "report", "b"], ["report", "b"]], "a batch from the reported record on"
    )


def test_each_record_is_counted_in_the_metrics_of_its_mapping(cluster, client, services, name):
    create(client, name, {"app.py": APP})
    table, letters, queue = Table(cluster, name), Queue(services, name), Queue(services, f"{name}-source")
    table.put("a", "poison", "left-out")
    queue.sqs.send_message(QueueUrl=queue.url, MessageBody="a")
    pattern = json.dumps({"dynamodb": {"Keys": {"id": {"S": [{"anything-but": "left-out"}]}}}})
    counted = {"MetricsConfig": {"Metrics": ["EventCount"]}}
    members = {"MaximumRetryAttempts": 0, "FilterCriteria": {"Filters": [{"Pattern": pattern}]}, **counted}
    dropping = read(client, name, table.arn, **members)
    create(client, f"{name}-2", {"app.py": APP})
    destination = {"OnFailure": {"Destination": letters.arn}}
    reporting = read(client, f"{name}-2", table.arn, DestinationConfig=destination, **members)
    create(client, f"{name}-3", {"app.py": "def handler(event, context): pass"})
    deleting = client.create_event_source_mapping(FunctionName=f"{name}-3", EventSourceArn=queue.arn, **counted)["UUID"]
    expected = {
        (dropping, "PolledEventCount"): 3,
        (dropping, "FilteredOutEventCount"): 1,
        (dropping, "InvokedEventCount"): 2,
        (dropping, "FailedInvokeEventCount"): 2,
        (dropping, "DroppedEventCount"): 2,
        (reporting, "OnFailureDestinationDeliveredEventCount"): 2,
        (reporting, "DroppedEventCount"): 0,
        (deleting, "PolledEventCount"): 1,
        (deleting, "DeletedEventCount"): 1,
    }

    def values():
        return {
            (uuid, metric): cloudwatch_maximum(cluster, "AWS/Lambda", metric, EventSourceMappingUUID=uuid)
            for uuid, metric in expected
        }

    until(lambda: values() == expected, "the metrics of the mappings", every=0.5)


def test_the_iterator_age_is_the_time_that_a_record_waited(cluster, client, name):
    table, before = Table(cluster, name), time.time()
    table.put("a")
    written = time.time()
    create(client, name, {"app.py": APP})
    waited = time.time() - written
    read(client, name, table.arn)
    age_ms = until(
        lambda: cloudwatch_maximum(cluster, "AWS/Lambda", "IteratorAge", FunctionName=name), "the age", every=0.5
    )
    # DynamoDB may round a record's time down to the minute.
    assert waited - 1 <= age_ms / 1000 <= time.time() - before + 60


def test_a_stream_that_is_not_there_is_rejected(cluster, client, name):
    create(client, name, {"app.py": APP})
    arn = f"arn:aws:dynamodb:us-east-1:{ACCOUNT}:table/none/stream/2025-02-22T03:03:25.490"
    with pytest.raises(client.exceptions.InvalidParameterValueException, match=f"Stream not found: {arn}"):
        read(client, name, arn)


def test_keys_of_kinesis_keep_their_order_in_all_shards(cluster, client, services, name):
    kinesis = services.client("kinesis")
    kinesis.create_stream(StreamName=name, ShardCount=2)
    until(lambda: kinesis.describe_stream(StreamName=name)["StreamDescription"]["StreamStatus"] == "ACTIVE", "a stream")
    create(client, name, {"app.py": APP})
    read(
        client,
        name,
        f"arn:aws:kinesis:us-east-1:{ACCOUNT}:stream/{name}",
        StartingPosition="LATEST",
        ParallelizationFactor=2,
        BatchSize=10,
    )
    texts = [f"{key}:{number:02}" for number in range(20) for key in "abcd"]
    for text in texts:
        kinesis.put_record(StreamName=name, Data=text.encode(), PartitionKey=text[0])
    seen = collections.defaultdict(list)
    for text in (text for batch in wait(cluster, name, texts, "all records") for text in batch):
        seen[text[0]].append(text)
    assert all(found == sorted(found) and len(found) == 20 for found in seen.values()), seen


def test_another_gateway_reads_on_without_a_gap(cluster, client, name):
    create(client, name, {"app.py": APP})
    table = Table(cluster, name)
    uuid = read(client, name, table.arn, StartingPosition="LATEST", BatchSize=5)
    texts = [f"{number:03}" for number in range(60)]
    table.put(*texts[:20])
    wait(cluster, name, texts[:20], "the first records")

    def reader():
        logs = (cluster.data / "logs").glob("gateway-*.log")
        lines = [line for log in logs for line in log.read_text().splitlines() if table.arn in line]
        found = [json.loads(line) for line in lines]
        return next(one["node"] for one in found if one["message"] == "this gateway reads a stream")

    gateway = next(node for node in cluster.nodes("gateway") if node["id"] == reader())
    # The writer uses the gateway that stays: its retries end sooner than a slow restart.
    other = next(node for node in cluster.nodes("gateway") if node["id"] != gateway["id"])
    table.client = cluster.client(f"http://{other['addr']}", service="dynamodb", retries=5)
    table.put(*texts[20:40])
    cluster.kill(gateway)
    table.put(*texts[40:])
    wait(cluster, name, texts, "the records from before and after the loss")
    first = list(dict.fromkeys(text for batch in batches(cluster, name) for text in batch))
    assert first == texts, "each record comes first in its order"
    client.delete_event_source_mapping(UUID=uuid)
