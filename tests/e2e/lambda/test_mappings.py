"""Event source mappings: documents by kind of source, lists, changes of state, rejections, tags."""

import uuid

import pytest

from support.errors import refused
from support.harness import create, until
from support.principals import allow, create_role
from support.raw_requests import ask
from support.versions import document

APP = {"app.py": "def handler(e, c):\n    return e\n"}
MISSING, INVALID = "ResourceNotFoundException", "InvalidParameterValueException"
NOT_FOUND = (404, MISSING, "The resource you requested does not exist.")


def arn(name):
    return f"arn:aws:lambda:us-east-1:000000000000:function:{name}"


@pytest.fixture(scope="module")
def role(cluster):
    """A role that may read all sources."""
    return create_role(cluster, "lambda", allow())


@pytest.fixture(scope="module")
def source(cluster):
    """Creates a source, and returns its ARN. Mappings of one source and function conflict."""

    def make(service):
        unique = uuid.uuid4().hex[:8]
        if service == "sqs":
            cluster.client(service="sqs").create_queue(QueueName=f"q-{unique}")
            return f"arn:aws:sqs:us-east-1:000000000000:q-{unique}"
        if service == "kinesis":
            cluster.client(service="kinesis").create_stream(StreamName=f"s-{unique}", ShardCount=1)
            return f"arn:aws:kinesis:us-east-1:000000000000:stream/s-{unique}"
        table = cluster.client(service="dynamodb").create_table(
            TableName=f"t-{unique}",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "k", "AttributeType": "S"}],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
        )
        return table["TableDescription"]["LatestStreamArn"]

    return make


@pytest.fixture
def function(client, name, role):
    create(client, name, APP, role=role)
    return name


def deleted(client, made):
    def is_deleted():
        try:
            client.get_event_source_mapping(UUID=made["UUID"])
        except client.exceptions.ResourceNotFoundException:
            return True
        return False

    until(is_deleted, "deleted")


def settled(client, made, state="Enabled"):
    return until(
        lambda: (lambda now: now["State"] == state and now)(client.get_event_source_mapping(UUID=made["UUID"])), state
    )


def test_a_mapping_of_a_queue(client, function, source):
    queue = source("sqs")
    made = client.create_event_source_mapping(FunctionName=function, EventSourceArn=queue, Tags={"a": "b"})
    assert made["ResponseMetadata"]["HTTPStatusCode"] == 202
    said = {
        "UUID": made["UUID"],
        "BatchSize": 10,
        "MaximumBatchingWindowInSeconds": 0,
        "EventSourceArn": queue,
        "FunctionArn": arn(function),
        "LastModified": made["LastModified"],
        "State": "Creating",
        "StateTransitionReason": "USER_INITIATED",
        "FunctionResponseTypes": [],
        "EventSourceMappingArn": f"arn:aws:lambda:us-east-1:000000000000:event-source-mapping:{made['UUID']}",
    }
    assert document(made) == said
    now = settled(client, made)
    assert document(now) == {**said, "State": "Enabled"}
    listed = client.list_event_source_mappings(EventSourceArn=queue)["EventSourceMappings"]
    assert listed == [document(now)]
    tags = made["EventSourceMappingArn"]
    assert client.list_tags(Resource=tags)["Tags"] == {"a": "b"}
    client.tag_resource(Resource=tags, Tags={"c": "d"})
    client.untag_resource(Resource=tags, TagKeys=["a"])
    assert client.list_tags(Resource=tags)["Tags"] == {"c": "d"}
    off = client.update_event_source_mapping(UUID=made["UUID"], Enabled=False, BatchSize=5)
    assert (off["ResponseMetadata"]["HTTPStatusCode"], off["State"], off["BatchSize"]) == (202, "Disabling", 5)
    assert settled(client, made, "Disabled")["StateTransitionReason"] == "USER_INITIATED"
    assert client.update_event_source_mapping(UUID=made["UUID"], Enabled=True)["State"] == "Enabling"
    settled(client, made)
    assert client.update_event_source_mapping(UUID=made["UUID"], BatchSize=6)["State"] == "Updating"
    settled(client, made)
    response = client.delete_event_source_mapping(UUID=made["UUID"])
    assert (response["ResponseMetadata"]["HTTPStatusCode"], response["State"], response["BatchSize"]) == (
        202,
        "Deleting",
        6,
    )
    deleted(client, made)
    for call in (
        client.get_event_source_mapping,
        client.delete_event_source_mapping,
        client.update_event_source_mapping,
    ):
        assert refused(call, UUID=made["UUID"]) == NOT_FOUND
    assert refused(client.list_tags, Resource=tags) == NOT_FOUND


def test_a_mapping_takes_one_step_after_the_other(client, function, source):
    """While AWS shows a state that passes, it rejects changes."""
    made = client.create_event_source_mapping(FunctionName=function, EventSourceArn=source("sqs"))
    settled(client, made)

    def busy():
        client.update_event_source_mapping(UUID=made["UUID"], BatchSize=3)
        try:
            client.update_event_source_mapping(UUID=made["UUID"], BatchSize=4)
        except client.exceptions.ResourceInUseException as error:
            return error.response["Error"]["Message"]
        finally:
            settled(client, made)  # on a slow machine the step was over by then: once more

    assert until(busy, "refused") == "Cannot update the event source mapping because it is in use."
    client.delete_event_source_mapping(UUID=made["UUID"])
    deleted(client, made)


@pytest.mark.parametrize(
    "members",
    [
        {"ScalingConfig": {"MaximumConcurrency": 2}, "FilterCriteria": {"Filters": [{"Pattern": '{"a":["b"]}'}]}},
        {
            "ProvisionedPollerConfig": {"MinimumPollers": 2, "MaximumPollers": 4},
            "MetricsConfig": {"Metrics": ["EventCount"]},
        },
    ],
)
def test_members_removed_from_a_mapping_are_not_shown(client, function, source, members):
    made = client.create_event_source_mapping(FunctionName=function, EventSourceArn=source("sqs"), **members)
    assert {member: made[member] for member in members} == members
    settled(client, made)
    client.update_event_source_mapping(UUID=made["UUID"], **{member: {} for member in members})
    assert not members.keys() & settled(client, made).keys()


def test_an_update_does_not_change_what_is_read(cluster, client, function, source):
    made = client.create_event_source_mapping(FunctionName=function, EventSourceArn=source("sqs"))
    before = settled(client, made)
    path = f"/2015-03-31/event-source-mappings/{made['UUID']}"
    sent = {"SelfManagedEventSource": {}, "StartingPosition": "LATEST", "Topics": ["t"], "BatchSize": 3}
    assert ask(cluster, "PUT", path, sent)[0] == 202
    now = settled(client, made)
    assert document(now) == {**document(before), "BatchSize": 3, "LastModified": now["LastModified"]}


@pytest.mark.parametrize("service", ["kinesis", "dynamodb"])
def test_a_mapping_of_a_stream(client, function, source, service):
    client.publish_version(FunctionName=function)
    client.create_alias(FunctionName=function, Name="live", FunctionVersion="1")
    stream = source(service)
    pattern = '{"a":["b"]}'
    made = client.create_event_source_mapping(
        FunctionName=f"{function}:live",
        EventSourceArn=stream,
        StartingPosition="TRIM_HORIZON",
        Enabled=False,
        MaximumRetryAttempts=2,
        FilterCriteria={"Filters": [{"Pattern": pattern}]},
    )
    said = {
        "UUID": made["UUID"],
        "StartingPosition": "TRIM_HORIZON",
        "BatchSize": 100,
        "MaximumBatchingWindowInSeconds": 0,
        "ParallelizationFactor": 1,
        "EventSourceArn": stream,
        "FilterCriteria": {"Filters": [{"Pattern": pattern}]},
        "FunctionArn": f"{arn(function)}:live",
        "LastModified": made["LastModified"],
        "LastProcessingResult": "No records processed",
        "State": "Disabled",
        "StateTransitionReason": "User action",
        "DestinationConfig": {"OnFailure": {}},
        "MaximumRecordAgeInSeconds": -1,
        "BisectBatchOnFunctionError": False,
        "MaximumRetryAttempts": 2,
        "TumblingWindowInSeconds": 0,
        "FunctionResponseTypes": [],
        "EventSourceMappingArn": f"arn:aws:lambda:us-east-1:000000000000:event-source-mapping:{made['UUID']}",
    }
    assert document(made) == said, "a mapping that is made disabled takes no steps"
    assert (
        client.list_event_source_mappings(FunctionName=f"{function}:live")["EventSourceMappings"][0]["UUID"]
        == made["UUID"]
    )
    assert client.list_event_source_mappings(FunctionName=f"{function}:1")["EventSourceMappings"] == []
    assert client.update_event_source_mapping(UUID=made["UUID"], Enabled=True)["State"] == "Enabling"
    assert settled(client, made)["StateTransitionReason"] == "User action"


def test_a_mapping_of_a_kafka_cluster_of_ones_own(client, function):
    cluster = {"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": [f"{function}:9092"]}}
    access = [{"Type": "BASIC_AUTH", "URI": "arn:aws:secretsmanager:us-east-1:000000000000:secret:s"}]
    request = {"FunctionName": function, "SelfManagedEventSource": cluster, "Topics": ["topic"]}
    assert refused(client.create_event_source_mapping, **request) == (
        400,
        INVALID,
        "Required 'sourceAccessConfigurations' parameter is missing.",
    )
    made = client.create_event_source_mapping(**request, SourceAccessConfigurations=access)
    assert (made["SelfManagedEventSource"], made["SourceAccessConfigurations"]) == (cluster, access)
    assert made["SelfManagedKafkaEventSourceConfig"] == {"ConsumerGroupId": made["UUID"]}
    assert "EventSourceArn" not in made and made["BatchSize"] == 100


def test_lists_come_in_pages(client, function, source):
    made = [
        client.create_event_source_mapping(FunctionName=function, EventSourceArn=source("sqs"))["UUID"]
        for _ in range(3)
    ]
    first = client.list_event_source_mappings(FunctionName=function, MaxItems=2)
    rest = client.list_event_source_mappings(FunctionName=function, MaxItems=2, Marker=first["NextMarker"])
    assert "NextMarker" not in rest
    assert [m["UUID"] for m in first["EventSourceMappings"] + rest["EventSourceMappings"]] == sorted(made)


def test_rejections_in_awss_words(client, function, source):
    queue, stream, table = source("sqs"), source("kinesis"), source("dynamodb")

    def add(**members):
        return refused(client.create_event_source_mapping, **{"FunctionName": function, **members})

    assert add() == (400, INVALID, "Unrecognized event source.")
    rule = "arn:aws:events:us-east-1:000000000000:rule/r"
    assert add(EventSourceArn=rule) == (400, INVALID, f"Unrecognized event source. Unsupported source arn : {rule}")
    # A missing function is reported before anything about the queue, and after wrong members.
    missing = (400, INVALID, "Function does not exist")
    foreign = "arn:aws:sqs:us-east-1:111111111111:somequeue"
    assert add(EventSourceArn=queue, FunctionName="nobody") == missing
    assert add(EventSourceArn=foreign, FunctionName="nobody") == missing
    unsupported = (400, INVALID, "Unsupported DestinationConfig parameter for given event source mapping type.")
    assert (
        add(EventSourceArn=foreign, FunctionName="nobody", DestinationConfig={"OnSuccess": {"Destination": queue}})
        == unsupported
    )
    assert add(EventSourceArn=stream) == (
        400,
        INVALID,
        "1 validation error detected: Value null at 'startingPosition' failed to satisfy constraint: Member must "
        "not be null.",
    )
    assert add(EventSourceArn=table, StartingPosition="AT_TIMESTAMP", StartingPositionTimestamp=1) == (
        400,
        INVALID,
        f"Unsupported starting position for arn type: {table}",
    )
    assert add(EventSourceArn=stream, StartingPosition="invalid")[1] == "ValidationException"
    assert add(EventSourceArn=queue, BatchSize=11) == (
        400,
        INVALID,
        "Maximum batch window in seconds must be greater than 0 if maximum batch size is greater than 10",
    )
    assert add(EventSourceArn=queue, FilterCriteria={"Filters": [{"Pattern": '{"a":"b"}'}]}) == (
        400,
        INVALID,
        "Invalid filter pattern definition.",
    )
    assert (
        add(EventSourceArn=stream, StartingPosition="LATEST", DestinationConfig={"OnSuccess": {"Destination": queue}})
        == unsupported
    )
    made = client.create_event_source_mapping(FunctionName=function, EventSourceArn=queue)
    settled(client, made)
    assert (
        refused(
            client.update_event_source_mapping,
            UUID=made["UUID"],
            DestinationConfig={"OnFailure": {"Destination": queue}},
        )
        == unsupported
    )
    assert add(EventSourceArn=queue) == (
        409,
        "ResourceConflictException",
        f'An event source mapping with SQS arn (" {queue} ") and function (" {function} ") already exists. Please update or '
        f"delete the existing mapping with UUID {made['UUID']}",
    )
    made = client.create_event_source_mapping(FunctionName=function, EventSourceArn=stream, StartingPosition="LATEST")
    settled(client, made)
    assert add(EventSourceArn=stream, StartingPosition="LATEST") == (
        409,
        "ResourceConflictException",
        f'The event source arn (" {stream} ") and function (" {function} ") provided mapping already exists. Please update or '
        f"delete the existing mapping with UUID {made['UUID']}",
    )
    assert refused(client.update_event_source_mapping, UUID=made["UUID"], FunctionName="nobody") == (
        400,
        INVALID,
        "Function does not exist",
    )
    assert refused(client.get_event_source_mapping, UUID=str(uuid.uuid4())) == NOT_FOUND
    assert add(EventSourceArn=queue, Tags={str(n): "" for n in range(51)}) == (
        400,
        INVALID,
        "Number of tags exceeds resource tag limit.",
    )
