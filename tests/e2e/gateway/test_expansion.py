"""A stored configuration can multiply a later, small request. The fuzzer of test_amplification.py sends only single requests."""

import json

import pytest

from support.accounts import create_account
from support.harness import Cluster, until
from support.memory import MB, Peak, start_measurable
from support.principals import allow, create_role
from support.resources import create_queue
from support.workflows import create_connection

BUDGET = 64 * MB


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = f'[gateway]\nmax_body_memory = "{BUDGET // MB}MiB"\n'
    with start_measurable(Cluster(tmp_path_factory.mktemp("expansion"), options=options)) as cluster:
        yield cluster


@pytest.fixture
def red(cluster, name):
    return create_account(cluster, name[-40:])


def peak(cluster):
    return Peak(cluster.nodes("gateway")[0]["pid"])


def put_event(events, size):
    entry = {"Source": "test", "DetailType": "t", "Detail": json.dumps({"a": "x" * size})}
    assert events.put_events(Entries=[entry])["FailedEntryCount"] == 0


def first_message(sqs, url):
    members = {"QueueUrl": url, "WaitTimeSeconds": 1, "MessageAttributeNames": ["All"]}
    return until(lambda: sqs.receive_message(**members).get("Messages"), "a message arrives")[0]


def test_http_parameters_do_not_copy_an_event_for_each_header(cluster, red):
    events, sqs = red.client("events"), red.client("sqs")
    dead, dead_arn = create_queue(sqs, "dead", "events")
    endpoint = {"InvocationEndpoint": "https://127.0.0.1:1/", "HttpMethod": "POST"}
    destination = events.create_api_destination(Name="d", ConnectionArn=create_connection(red), **endpoint)
    target = {
        "Id": "t",
        "Arn": destination["ApiDestinationArn"],
        "RoleArn": create_role(red, "events", allow()),
        "HttpParameters": {"HeaderParameters": {f"h{number}": "$.detail" for number in range(1000)}},
        "DeadLetterConfig": {"Arn": dead_arn},
    }
    events.put_rule(Name="r", EventPattern='{"source": ["test"]}')
    events.put_targets(Rule="r", Targets=[target])

    memory = peak(cluster)
    put_event(events, 200_000)
    assert "too large" in first_message(sqs, dead)["MessageAttributes"]["ERROR_MESSAGE"]["StringValue"]
    assert memory.growth() < 16 * MB


def test_the_templates_of_many_rules_are_not_filled_at_once(cluster, red):
    events, (_, arn) = red.client("events"), create_queue(red.client("sqs"), "closed")
    transformer = {"InputPathsMap": {"a": "$.detail.a"}, "InputTemplate": json.dumps("<a>" * 500)}
    targets = [{"Id": f"t{number}", "Arn": arn, "InputTransformer": transformer} for number in range(5)]
    for number in range(24):
        events.put_rule(Name=f"r{number}", EventPattern='{"source": ["test"]}')
        events.put_targets(Rule=f"r{number}", Targets=targets)

    memory = peak(cluster)
    put_event(events, 1000)
    # The controller runs in the same process, and keeps the 60 MB of rejected deliveries.
    assert memory.growth() < 60 * MB + BUDGET


def test_the_template_of_a_pipe_does_not_multiply_its_batch(cluster, red):
    sqs = red.client("sqs")
    dead, dead_arn = create_queue(sqs, "dead")
    redrive = json.dumps({"deadLetterTargetArn": dead_arn, "maxReceiveCount": 1})
    url, source = create_queue(sqs, "source", VisibilityTimeout="6", RedrivePolicy=redrive)
    entries = [{"Id": str(number), "MessageBody": "x" * 1000} for number in range(10)]
    for _ in range(20):
        sqs.send_message_batch(QueueUrl=url, Entries=entries)

    memory = peak(cluster)
    red.client("pipes").create_pipe(
        Name="p",
        Source=source,
        Target=red.arn("lambda", "function:missing"),
        RoleArn=create_role(red, "pipes", allow()),
        SourceParameters={"SqsQueueParameters": {"BatchSize": 200, "MaximumBatchingWindowInSeconds": 2}},
        TargetParameters={"InputTemplate": "<$.body>" * 1000},
    )
    first_message(sqs, dead)
    assert memory.growth() < BUDGET


def test_running_stacks_hold_their_templates_within_the_share(cluster, red):
    """Each parsed template takes 3 MB, and its stack waits for a signal."""
    stacks = red.client("cloudformation")
    waiting = {"Type": "AWS::CloudFormation::WaitCondition", "Properties": {"Handle": {"Ref": "H"}, "Timeout": "600"}}
    resources = {"H": {"Type": "AWS::CloudFormation::WaitConditionHandle"}, "W": waiting}
    template = json.dumps({"Metadata": {"a": [{"": 0}] * 7000}, "Resources": resources}, separators=(",", ":"))

    memory = peak(cluster)
    for number in range(40):
        stacks.create_stack(StackName=f"s{number}", TemplateBody=template)
    # The log drops repeated lines, so it does not name each stack that waits.
    attempts = lambda: cluster.output().count('"error":"ThrottlingException"')
    before = attempts()
    until(lambda: attempts() > before, "stacks wait for memory after the last one was created")
    assert memory.growth() < BUDGET + 16 * MB
