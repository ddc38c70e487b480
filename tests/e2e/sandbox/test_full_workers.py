"""Calls that nobody repeats, and messages of queues, wait while a worker is full (ADR 61)."""

import concurrent.futures
import contextlib
import json
import time
import urllib.parse
import urllib.request

import pytest

from support.accounts import accounts, create_account
from support.apigateway import send, uri
from support.harness import (
    Cluster,
    active,
    create,
    invoke_ok,
    is_frozen,
    log_messages,
    permit_service,
    processes,
    release,
    until,
    until_equal,
)
from support.principals import allow, create_role
from support.resources import create_queue
from support.stand_in import Queue
from support.workflows import Workflows, chain, task

# With `hold`, an invocation waits until the test removes its file of that name.
APP = """
import json, os, time
def handler(event, context):
    records = event if isinstance(event, list) else event.get("Records", [])
    for record in records:
        print("GOT", json.dumps([record["body"], int(record["attributes"]["ApproximateReceiveCount"])]))
    if records:
        event = {"hold": records[0]["body"]} if records[0]["body"].startswith("hold") else {}
    if "hold" in event:
        open("/tmp/" + event["hold"], "w").close()
        while os.path.exists("/tmp/" + event["hold"]):
            time.sleep(0.1)
    time.sleep(event.get("sleep", 0))
    return {"isAuthorized": True} if "routeArn" in event else {"statusCode": 200}
"""
WORKER_MB = 1024
# Without overcommit, one invocation of this size fills the worker.
OPTIONS = f"[worker]\nmemory_mib = {WORKER_MB}\nmemory_overcommit = 1\n"
VISIBILITY_S = 4
CDK_RETRIER = {
    "ErrorEquals": [
        "Lambda.ClientExecutionTimeoutException",
        "Lambda.ServiceException",
        "Lambda.AWSLambdaException",
        "Lambda.SdkClientException",
    ],
    "IntervalSeconds": 2,
    "MaxAttempts": 6,
    "BackoffRate": 2,
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("full"), options=OPTIONS) as cluster:
        yield cluster


@contextlib.contextmanager
def full(cluster, name):
    """A neighbour fills the worker during the block."""
    client, neighbour = cluster.client(read_timeout=300), f"{name}-n"
    create(client, neighbour, {"app.py": APP}, MemorySize=WORKER_MB, Timeout=300)
    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        call = threads.submit(invoke_ok, client, neighbour, {"hold": neighbour})
        until(lambda: processes(neighbour), "the neighbour runs")
        try:
            yield
        finally:
            release(neighbour)
        call.result()


def deploy(cluster, name, **members):
    """A function whose role has AWS's policy for queues, which lacks `sqs:ChangeMessageVisibility`."""
    role = create_role(cluster, "lambda", allow(["sqs:ReceiveMessage", "sqs:DeleteMessage", "sqs:GetQueueAttributes"]))
    members = {"Timeout": VISIBILITY_S, **members}
    return create(cluster.client(), name, {"app.py": APP}, role=role, **members)["FunctionArn"]


def deliveries(cluster, name):
    """The body and the receive count of each message that the function got, in order."""
    lines = log_messages(cluster.client(service="logs"), f"/aws/lambda/{name}", filterPattern="GOT")
    return [tuple(json.loads(line.split("GOT ", 1)[1])) for line in lines]


def counts(sqs, url):
    """The numbers of visible and of hidden messages."""
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"]
    return [int(attributes[name]) for name in names]


def map_of(state):
    return chain(All={"Type": "Map", "ItemProcessor": chain(One={**state, "Retry": [CDK_RETRIER]})})


@pytest.mark.parametrize("worker_mb", [19_456, pytest.param(WORKER_MB, marks=pytest.mark.long)])
def test_a_map_over_a_new_function_succeeds(tmp_path, name, worker_mb):
    with Cluster(tmp_path, options=f"[worker]\nmemory_mib = {worker_mb}\n") as cluster:
        deploy(cluster, name, MemorySize=1024, Timeout=60)
        flows, state = Workflows(cluster), task("lambda:invoke", {"FunctionName": name, "Payload.$": "$"})
        execution = flows.start(flows.create(map_of(state)), [{"sleep": 2}] * 40)
        assert len(flows.output(execution, 200)) == 40
        assert not [event for event in flows.history(execution) if event["type"] == "TaskFailed"]


def test_tasks_and_authorizers_wait_but_clients_are_throttled(cluster, name):
    client, flows, apis = cluster.client(), Workflows(cluster), cluster.client(service="apigatewayv2")
    arn = deploy(cluster, name)
    permit_service(client, name, "apigateway")
    api = apis.create_api(Name=name, ProtocolType="HTTP", Target=arn)["ApiId"]
    authorizer = apis.create_authorizer(
        ApiId=api,
        Name="a",
        AuthorizerType="REQUEST",
        AuthorizerUri=uri(arn),
        IdentitySource=[],
        AuthorizerPayloadFormatVersion="2.0",
        EnableSimpleResponses=True,
        AuthorizerResultTtlInSeconds=0,
    )["AuthorizerId"]
    (route,) = apis.get_routes(ApiId=api)["Items"]
    guarded = {"AuthorizationType": "CUSTOM", "AuthorizerId": authorizer}
    apis.create_route(ApiId=api, RouteKey="GET /guarded", Target=route["Target"], **guarded)
    until(lambda: send(cluster, api, "/guarded")[0] == 200, "the API is deployed")
    sdk = flows.create(map_of(task("aws-sdk:lambda:invoke", {"FunctionName": name, "Payload": "{}"})))
    express = flows.create(map_of(task(arn)), type="EXPRESS")
    impatient = flows.create(chain(One=task(arn, TimeoutSeconds=2)))

    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        with full(cluster, name):
            standard = flows.start(sdk, [{}] * 3)
            sync = threads.submit(flows.api.start_sync_execution, stateMachineArn=express, input="[{}, {}, {}]")
            requests = [threads.submit(send, cluster, api, path) for path in ["/", "/guarded"] * 3]
            assert flows.ended(flows.start(impatient))["error"] == "States.Timeout"
            with pytest.raises(client.exceptions.TooManyRequestsException) as throttle:
                client.invoke(FunctionName=name)
            assert throttle.value.response["Reason"] == "InsufficientMemory"
        assert [request.result()[0] for request in requests] == [200] * 6
        assert sync.result()["status"] == "SUCCEEDED"
    assert len(flows.output(standard)) == 3


def test_reserved_concurrency_still_throttles_a_task(cluster, name):
    flows, arn = Workflows(cluster), deploy(cluster, name, Timeout=60)
    cluster.client().put_function_concurrency(FunctionName=name, ReservedConcurrentExecutions=1)
    ended = flows.ended(flows.start(flows.create(map_of(task(arn))), [{"hold": name}] * 3))
    assert ended["error"] == "Lambda.TooManyRequestsException"
    until(lambda: not release(name), "no invocation is left")
    cluster.client().delete_function(FunctionName=name)


def test_a_waiting_task_does_not_begin_after_its_account_is_suspended(cluster, name):
    red = create_account(cluster, name)
    arn, states = deploy(red, name, Timeout=60), red.client("stepfunctions")
    definition, role = json.dumps(chain(One=task(arn))), create_role(red, "states", allow())
    machine = states.create_state_machine(name=name, definition=definition, roleArn=role)["stateMachineArn"]
    with full(cluster, name):
        execution = states.start_execution(stateMachineArn=machine, input=json.dumps({"hold": name}))["executionArn"]
        until(lambda: len(states.get_execution_history(executionArn=execution)["events"]) > 3, "the task has started")
        accounts(cluster, "suspend", name)
        time.sleep(3)
    time.sleep(3)
    assert not release(name)


def test_a_batch_that_completes_during_a_suspension_runs_once(cluster, name):
    red = create_account(cluster, name)
    sqs, held = red.client("sqs"), f"hold-{name}"
    deploy(red, name, Timeout=20)
    url = sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": "600"})["QueueUrl"]
    red.client("lambda").create_event_source_mapping(FunctionName=name, EventSourceArn=red.arn("sqs", name))
    sqs.send_message(QueueUrl=url, MessageBody=held)
    [pid, *_] = until(lambda: processes(held), "the invocation runs")

    accounts(cluster, "suspend", name)
    release(held)
    until(lambda: is_frozen(pid), "the invocation has ended")
    accounts(cluster, "resume", name)
    until_equal(lambda: counts(sqs, url), [0, 0], "the message is deleted")


def test_a_function_url_and_the_workflow_of_a_pipe_wait(cluster, name):
    client, sqs, arn = cluster.client(), cluster.client(service="sqs"), deploy(cluster, name)
    url = client.create_function_url_config(FunctionName=name, AuthType="NONE")["FunctionUrl"]
    for action in ("InvokeFunction", "InvokeFunctionUrl"):
        client.add_permission(FunctionName=name, StatementId=action, Action=f"lambda:{action}", Principal="*")
    address = urllib.parse.urlsplit(url)
    request = urllib.request.Request(f"http://127.0.0.1:{address.port}{address.path}", headers={"Host": address.netloc})
    get = lambda: urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).status
    until(lambda: get() == 200, "the URL is public")
    queue, source = create_queue(sqs, name, VisibilityTimeout=str(VISIBILITY_S))
    cluster.client(service="pipes").create_pipe(
        Name=name,
        Source=source,
        Target=Workflows(cluster).create(chain(One=task(arn)), type="EXPRESS"),
        RoleArn=create_role(cluster, "pipes", allow()),
    )

    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        with full(cluster, name):
            sqs.send_message(QueueUrl=queue, MessageBody="m")
            requests = [threads.submit(get) for _ in range(8)]
            time.sleep(2.5 * VISIBILITY_S)
        assert [request.result() for request in requests] == [200] * 8
    until_equal(lambda: counts(sqs, queue), [0, 0], "the message is deleted")
    until_equal(lambda: deliveries(cluster, name), [("m", 1)], "the message has run once")


def test_waiting_for_capacity_never_counts_as_a_receive(cluster, name):
    client, sqs = cluster.client(), cluster.client(service="sqs")
    bodies, queues = [str(number) for number in range(20)], {}
    # The single message would run twice. The backlogs would become dead letters.
    for kind in ("single", "backlog", "ordered", "pipe"):
        function, suffix = f"{name}-{kind}", ".fifo" * (kind == "ordered")
        attributes = {"VisibilityTimeout": str(VISIBILITY_S), **({"FifoQueue": "true"} if suffix else {})}
        if kind != "single":
            _, dead = create_queue(sqs, f"{function}-dead{suffix}", **attributes)
            attributes["RedrivePolicy"] = json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": 1})
        queues[kind], source = create_queue(sqs, function + suffix, **attributes)
        arn = deploy(cluster, function)
        if kind == "pipe":
            role = create_role(cluster, "pipes", allow(["sqs:*", "lambda:InvokeFunction"]))
            cluster.client(service="pipes").create_pipe(Name=name, Source=source, Target=arn, RoleArn=role)
        else:
            client.create_event_source_mapping(FunctionName=function, EventSourceArn=source, BatchSize=2)
    expected = {kind: bodies[: 1 if kind == "single" else None] for kind in queues}

    with full(cluster, name):
        for kind, url in queues.items():
            for body in expected[kind]:
                order = {"MessageGroupId": "g", "MessageDeduplicationId": body} if kind == "ordered" else {}
                sqs.send_message(QueueUrl=url, MessageBody=body, **order)
        until(lambda: all(counts(sqs, url)[1] for url in queues.values()), "each reader holds messages")
        time.sleep(2.5 * VISIBILITY_S)
        assert counts(sqs, queues["backlog"])[0] > 0, "the reader leaves the rest in the queue"

    for kind, url in queues.items():
        until_equal(lambda url=url: counts(sqs, url), [0, 0], f"the queue {kind} is empty")
        once = [(body, 1) for body in expected[kind]]
        order = list if kind == "ordered" else sorted
        until_equal(lambda k=kind, o=order: o(deliveries(cluster, f"{name}-{k}")), order(once), kind, timeout=20)


def test_a_function_that_outlasts_the_visibility_timeout_gets_its_message_again(cluster, name):
    client, sqs = cluster.client(), cluster.client(service="sqs")
    deploy(cluster, name, Timeout=2)
    url, source = create_queue(sqs, name, VisibilityTimeout="2")
    mapping = client.create_event_source_mapping(FunctionName=name, EventSourceArn=source)["UUID"]
    client.update_function_configuration(FunctionName=name, Timeout=60)
    active(client, name)
    sqs.send_message(QueueUrl=url, MessageBody=f"hold-{name}")
    until(lambda: (f"hold-{name}", 2) in deliveries(cluster, name), "the message is received again", 40)
    client.delete_event_source_mapping(UUID=mapping)
    sqs.delete_queue(QueueUrl=url)
    until(lambda: not release(f"hold-{name}"), "no invocation is left")


@pytest.mark.long
def test_messages_of_an_external_queue_stay_invisible(tmp_path, services, name):
    with Cluster(tmp_path, options=OPTIONS + services.options()) as cluster:
        queue = Queue(services, name)
        queue.sqs.set_queue_attributes(QueueUrl=queue.url, Attributes={"VisibilityTimeout": str(VISIBILITY_S)})
        deploy(cluster, name)
        cluster.client().create_event_source_mapping(FunctionName=name, EventSourceArn=queue.arn)
        with full(cluster, name):
            queue.sqs.send_message(QueueUrl=queue.url, MessageBody="one")
            until(lambda: counts(queue.sqs, queue.url) == [0, 1], "the reader holds the message")
            assert "Messages" not in queue.sqs.receive_message(QueueUrl=queue.url, WaitTimeSeconds=2 * VISIBILITY_S)
        until_equal(lambda: counts(queue.sqs, queue.url), [0, 0], "the queue is empty")
        until_equal(lambda: deliveries(cluster, name), [("one", 1)], "the message ran once")
